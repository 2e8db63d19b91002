//! The types of the `ltree` extension. Each is stored as its canonical text. A dot sorts before
//! every character of a label, so paths sort label by label.

mod pattern;
mod search;

use std::fmt;

pub(crate) use self::pattern::Pattern;
pub(crate) use self::search::Search;
use crate::datetime::take_while;
use crate::error::{ensure, error};
use crate::format::{Format, receive_versioned_text, send_versioned_text, stored_text};
use crate::{Datum, Env, Error, Result, Type};

const LABEL_CHARACTERS_MAX: usize = 255;
const LEVELS_MAX: usize = 65_535;

pub(crate) const PATH_FORMAT: Format = Format {
    parse: |text, _| parse_path(text),
    print,
    receive: |reader| receive_versioned_text(reader, Type::Ltree),
    send,
};

pub(crate) const PATTERN_FORMAT: Format = Format {
    parse: |text, _| Ok(Pattern::parse(text)?.to_string().into()),
    print,
    receive: |reader| receive_versioned_text(reader, Type::Lquery),
    send,
};

pub(crate) const SEARCH_FORMAT: Format = Format {
    parse: |text, _| Ok(Search::parse(text)?.to_string().into()),
    print,
    receive: |reader| receive_versioned_text(reader, Type::LtxtQuery),
    send,
};

fn print(value: &Datum, _: &dyn Env) -> Result<String> {
    Ok(stored_text(value).into())
}

fn send(value: &Datum, out: &mut Vec<u8>) -> Result<()> {
    send_versioned_text(stored_text(value), out)
}

pub(crate) fn labels(path: &str) -> Vec<&str> {
    path.split_terminator('.').collect()
}

pub(crate) fn parse_path(text: &str) -> Result<Datum> {
    let mut rest = text;
    let mut levels = 0;
    while !text.is_empty() {
        take_label(&mut rest, Type::Ltree)?;
        levels += 1;
        match rest.strip_prefix('.') {
            Some(tail) => rest = tail,
            None if rest.is_empty() => break,
            None => return Err(syntax_error(Type::Ltree, rest)),
        }
    }
    check_levels(levels).map(|()| text.into())
}

fn check_levels(levels: usize) -> Result<()> {
    ensure!(
        levels <= LEVELS_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "number of labels ({levels}) exceeds the maximum allowed ({LEVELS_MAX})"
    );
    Ok(())
}

fn syntax_error(ty: Type, rest: &str) -> Error {
    match rest.chars().next() {
        Some(next) => error!(SYNTAX_ERROR, "{ty} syntax error at \"{next}\""),
        None => error!(SYNTAX_ERROR, "{ty} syntax error at the end of the input"),
    }
}

fn take_label<'a>(rest: &mut &'a str, ty: Type) -> Result<&'a str> {
    let label = take_while(rest, |next| next.is_alphanumeric() || next == '_');
    if label.is_empty() {
        return Err(syntax_error(ty, rest));
    }
    ensure!(
        label.chars().count() <= LABEL_CHARACTERS_MAX,
        NAME_TOO_LONG,
        "label string is longer than {LABEL_CHARACTERS_MAX} characters"
    );
    Ok(label)
}

/// What a label is compared with.
struct Word {
    text: String,
    /// `%`: each of its parts between underscores must be a part of the label.
    is_by_parts: bool,
    /// `@`
    ignores_case: bool,
    /// `*`
    is_prefix: bool,
}

impl Word {
    fn take(rest: &mut &str, ty: Type) -> Result<Self> {
        let text = take_label(rest, ty)?.into();
        let modifiers = take_while(rest, |next| "%@*".contains(next));
        Ok(Self {
            text,
            is_by_parts: modifiers.contains('%'),
            ignores_case: modifiers.contains('@'),
            is_prefix: modifiers.contains('*'),
        })
    }

    fn matches(&self, label: &str) -> bool {
        let fits =
            |own: &str, other: &str| other == own || (self.is_prefix && other.starts_with(own));
        let is_same = |own: &str, other: &str| {
            fits(own, other)
                || (self.ignores_case && fits(&own.to_lowercase(), &other.to_lowercase()))
        };
        if !self.is_by_parts {
            return is_same(&self.text, label);
        }
        let mut parts = self.text.split('_').filter(|part| !part.is_empty());
        parts.all(|own| label.split('_').any(|other| is_same(own, other)))
    }
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.text)?;
        [
            (self.is_by_parts, "%"),
            (self.ignores_case, "@"),
            (self.is_prefix, "*"),
        ]
        .into_iter()
        .filter(|(is_set, _)| *is_set)
        .try_for_each(|(_, modifier)| f.write_str(modifier))
    }
}
