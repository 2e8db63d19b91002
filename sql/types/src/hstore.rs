//! The text format of `hstore`. A value is a `jsonb` object of strings and nulls, whose keys have
//! the same order.

use crate::error::error;
use crate::internal::{Datum, Json, Result};

/// Of several pairs with one key, the first counts.
pub(crate) fn build(pairs: impl IntoIterator<Item = (String, Option<String>)>) -> Datum {
    let mut members: Vec<_> = pairs
        .into_iter()
        .map(|(key, value)| (key, value.map_or(Json::Null, Json::String)))
        .collect();
    members.reverse();
    Json::object(members).into()
}

pub(crate) fn pairs(json: &Json) -> impl ExactSizeIterator<Item = (&str, Option<&str>)> {
    let members = if let Json::Object(members) = json {
        &members[..]
    } else {
        &[]
    };
    members.iter().map(|(key, value)| {
        (
            key.as_str(),
            if let Json::String(text) = value {
                Some(text.as_str())
            } else {
                None
            },
        )
    })
}

pub(crate) fn parse(text: &str) -> Result<Datum> {
    let mut rest = text.trim_ascii_start();
    let mut pairs = Vec::new();
    while !rest.is_empty() {
        pairs.push(take_pair(&mut rest).ok_or_else(|| {
            error!(
                SYNTAX_ERROR,
                "syntax error in hstore at position {}",
                text.len() - rest.len()
            )
        })?);
    }
    Ok(build(pairs))
}

fn take_pair(rest: &mut &str) -> Option<(String, Option<String>)> {
    let key = take_word(rest, '=')?;
    *rest = rest.strip_prefix("=>")?.trim_ascii_start();
    let is_quoted = rest.starts_with('"');
    let value = take_word(rest, ',')?;
    *rest = rest
        .strip_prefix(',')
        .or(rest.is_empty().then_some(""))?
        .trim_ascii_start();
    Some((
        key,
        (is_quoted || !value.eq_ignore_ascii_case("null")).then_some(value),
    ))
}

/// Reads a word that is quoted, or else ends before `stop` or a space, and the spaces after it.
fn take_word(rest: &mut &str, stop: char) -> Option<String> {
    let is_quoted = rest.starts_with('"');
    let mut chars = rest[usize::from(is_quoted)..].chars();
    let mut word = String::new();
    while is_quoted
        || chars
            .as_str()
            .starts_with(|next: char| next != stop && !next.is_ascii_whitespace())
    {
        match chars.next()? {
            '\\' => word.push(chars.next()?),
            '"' if is_quoted => break,
            next => word.push(next),
        }
    }
    *rest = chars.as_str().trim_ascii_start();
    (is_quoted || !word.is_empty()).then_some(word)
}

pub(crate) fn format(json: &Json) -> String {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    pairs(json)
        .map(|(key, value)| format!("{}=>{}", quote(key), value.map_or("NULL".to_owned(), quote)))
        .collect::<Vec<_>>()
        .join(", ")
}
