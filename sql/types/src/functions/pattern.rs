//! `LIKE`, `SIMILAR TO` and the regular expression functions.

use std::rc::Rc;

use super::Call;
use super::regex::Regex;
use super::registry::{Body, Registry};
use super::submatch::Captures;
use crate::env::Progress;
use crate::error::{ensure, error};
use crate::internal::{Datum, Result};
use crate::limits::check_size;

pub(super) fn register(r: &mut Registry) {
    r.scalar("~~ !~~(T, text) bool for text bpchar name", |c| {
        outcome(c, like(c, c.text(0)?, c.text(1)?)?)
    });
    r.scalar("~~* !~~*(T, text) bool for text bpchar name", |c| {
        outcome(
            c,
            like(
                c,
                &c.text(0)?.to_ascii_lowercase(),
                &c.text(1)?.to_ascii_lowercase(),
            )?,
        )
    });
    r.scalar(
        "~ !~(T, text) bool for text bpchar name; regexp_like(text, text, text?) bool",
        |c| outcome(c, single(c)?.is_match(c.text(0)?, c.env)?),
    );
    r.scalar("~* !~*(T, text) bool for text bpchar name", |c| {
        outcome(
            c,
            Regex::cached(c.text(1)?, "i")?.is_match(c.text(0)?, c.env)?,
        )
    });
    r.scalar("~~ !~~ ~~* !~~*(citext, T) bool for citext text", |c| {
        let [text, pattern] =
            [0, 1].map(|index| c.output(index).unwrap_or_default().to_ascii_lowercase());
        outcome(c, like(c, &text, &pattern)?)
    });
    r.scalar("~ !~ ~* !~*(citext, T) bool for citext text", |c| {
        outcome(
            c,
            Regex::cached(&c.output(1).unwrap_or_default(), "i")?
                .is_match(c.args[0].as_citext().unwrap_or_default(), c.env)?,
        )
    });
    r.scalar("like_escape(text, text) text", like_escape);
    r.scalar("similar_to_escape(text, text?) text", similar_to_regex);
    r.scalar("substring(text, text) text", |c| {
        let text = c.text(0)?;
        Ok(single(c)?
            .matches(text, c.env)
            .next()
            .transpose()?
            .and_then(|found| groups(text, &found).next())
            .into())
    });
    r.scalar("regexp_match(text, text, text?) _text", |c| {
        let text = c.text(0)?;
        single(c)?
            .matches(text, c.env)
            .next()
            .map_or(Ok(Datum::Null), |found| {
                Datum::collect(groups(text, &found?).map(Ok))
            })
    });
    r.set("regexp_matches(text, text, text?) _text", |c| {
        let text = c.text(0)?;
        let regex = Regex::cached(c.text(1)?, c.optional_text(2).unwrap_or(""))?;
        Ok(super::array::unnest(Datum::collect(
            regex
                .matches(text, c.env)
                .map(|found| Datum::collect(groups(text, &found?).map(Ok))),
        )?))
    });
    r.scalar("regexp_count(text, text) int4", |c| {
        Ok(global(c)?
            .matches(c.text(0)?, c.env)
            .map(|found| found.map(|_| 1))
            .sum::<Result<i64>>()?
            .into())
    });
    r.scalar("regexp_replace(text, text, text, text?) text", replace);
    r.scalar("regexp_split_to_array(text, text, text?) _text", split);
    r.set("regexp_split_to_table(text, text, text?) text", |c| {
        split(c).map(super::array::unnest)
    });
    r.add(
        "~~ !~~(bytea, bytea) bool; substring(text, text, text) text; regexp_count(text, text, \
         int4, text?) int4",
        Body::Unsupported,
    );
    r.add(
        "regexp_replace(text, text, text, int4, int4?, text?) text; like_escape(bytea, bytea) \
         bytea",
        Body::Unsupported,
    );
}

/// Negates the result for operators that start with `!`.
fn outcome(c: &Call, matched: bool) -> Result<Datum> {
    Ok((matched != c.function.name.starts_with('!')).into())
}

/// On a mismatch only the latest `%` needs to consume more text.
fn like(c: &Call, text: &str, pattern: &str) -> Result<bool> {
    let mut text = text.chars();
    let mut pattern = pattern.chars();
    let mut retry = None;
    let mut progress = Progress::new(c.env);
    loop {
        progress.step()?;
        let matched = match pattern.next() {
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                true
            }
            next if text.as_str().is_empty() => return Ok(next.is_none()),
            Some('_') => text.next().is_some(),
            Some('\\') => {
                text.next()
                    == Some(pattern.next().ok_or_else(|| {
                        error!(
                            INVALID_ESCAPE_SEQUENCE,
                            "LIKE pattern must not end with escape character"
                        )
                    })?)
            }
            literal => text.next() == literal,
        };
        if !matched {
            let Some((start, rest)) = &mut retry else {
                return Ok(false);
            };
            start.next();
            text = start.clone();
            pattern = rest.clone();
        }
    }
}

fn escape_character(c: &Call) -> Result<Option<char>> {
    let escape = c.optional_text(1).unwrap_or("\\");
    ensure!(
        escape.chars().count() <= 1,
        INVALID_ESCAPE_SEQUENCE,
        "invalid escape string"
    );
    Ok(escape.chars().next())
}

/// Rewrites a pattern to use the backslash as its escape character.
fn like_escape(c: &Call) -> Result<Datum> {
    let escape = escape_character(c)?;
    let mut chars = c.text(0)?.chars();
    let mut out = String::new();
    while let Some(next) = chars.next() {
        match next {
            _ if Some(next) == escape => out.extend(['\\'].into_iter().chain(chars.next())),
            '\\' => out.push_str("\\\\"),
            _ => out.push(next),
        }
    }
    Ok(out.into())
}

fn similar_to_regex(c: &Call) -> Result<Datum> {
    let escape = escape_character(c)?;
    let mut chars = c.text(0)?.chars();
    let mut out = String::new();
    let mut open_brackets = 0;
    while let Some(next) = chars.next() {
        match next {
            _ if Some(next) == escape => {
                if chars.as_str().starts_with('"') {
                    return Err(crate::Error::unsupported("a capture marker in SIMILAR TO"));
                }
                out.extend(chars.next().into_iter().flat_map(|escaped| ['\\', escaped]));
            }
            '\\' => out.push_str("\\\\"),
            _ if open_brackets > 0 || next == '[' => {
                open_brackets += i32::from(next == '[') - i32::from(next == ']');
                out.push(next);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '.' | '^' | '$' => out.extend(['\\', next]),
            _ => out.push(next),
        }
    }
    Ok(format!("^(?:{out})$").into())
}

/// The flags of a function that decides by itself how many matches it uses.
fn flags<'a>(c: &Call<'a>) -> Result<&'a str> {
    let flags = c.optional_text(2).unwrap_or("");
    ensure!(
        !flags.contains('g'),
        INVALID_PARAMETER_VALUE,
        "{}() does not support the \"global\" option",
        c.function.name
    );
    Ok(flags)
}

fn single(c: &Call) -> Result<Rc<Regex>> {
    Regex::cached(c.text(1)?, flags(c)?)
}

fn global(c: &Call) -> Result<Rc<Regex>> {
    Regex::cached(c.text(1)?, &format!("g{}", flags(c)?))
}

/// The captured groups, or the whole match if the pattern has none.
fn groups(text: &str, found: &Captures) -> impl Iterator<Item = Datum> {
    found
        .iter()
        .skip((found.len() > 1).into())
        .map(|span| span.clone().map(|span| &text[span]).into())
}

fn replace(c: &Call) -> Result<Datum> {
    let text = c.text(0)?;
    let mut out = String::new();
    let mut copied = 0;
    for found in Regex::cached(c.text(1)?, c.optional_text(3).unwrap_or(""))?.matches(text, c.env) {
        let found = found?;
        let Some(whole) = &found[0] else { continue };
        out.push_str(&text[copied..whole.start]);
        copied = whole.end;
        let mut chars = c.text(2)?.chars().peekable();
        while let Some(next) = chars.next() {
            match chars.next_if(|escaped| next == '\\' && matches!(escaped, '1'..='9' | '&' | '\\'))
            {
                None | Some('\\') => out.push(next),
                Some(group) => out.extend(
                    found
                        .get(group.to_digit(10).unwrap_or(0) as usize)
                        .cloned()
                        .flatten()
                        .map(|span| &text[span]),
                ),
            }
            check_size(out.len())?;
        }
    }
    Ok((out + &text[copied..]).into())
}

/// Empty matches do not split at either end, or directly after another match.
fn split(c: &Call) -> Result<Datum> {
    let text = c.text(0)?;
    let mut parts = Vec::<Datum>::new();
    let mut start = 0;
    for found in global(c)?.matches(text, c.env) {
        if let Some(span) = found?[0]
            .take()
            .filter(|span| span.start < text.len() && span.end > start)
        {
            parts.push(text[start..span.start].into());
            start = span.end;
            check_size(size_of_val(&parts[..]))?;
        }
    }
    parts.push(text[start..].into());
    Ok(parts.into())
}
