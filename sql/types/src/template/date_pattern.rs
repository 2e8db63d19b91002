//! The syntax of templates for dates and times.

use super::{check_length, take_literal, take_pattern};
use crate::Result;

/// None comes after one of its own prefixes.
const PATTERNS: &str = "A.D. A.M. AD AM B.C. BC CC DAY DDD DD DY D FF1 FF2 FF3 FF4 FF5 FF6 FX HH24 \
    HH12 HH IDDD ID IW IYYY IYY IY I J MI MM MONTH MON MS OF P.M. PM Q RM SSSSS SSSS SS TZH TZM TZ \
    US WW W Y,YYY YYYY YYY YY Y";
/// The patterns that also have a form with only a capital initial.
const CAPITALIZED: [(&str, &str); 4] = [
    ("Day", "DAY"),
    ("Dy", "DY"),
    ("Month", "MONTH"),
    ("Mon", "MON"),
];

pub(super) enum Token<'a> {
    Pattern(Pattern<'a>),
    /// A space or punctuation outside quotes.
    Separator(char),
    Text(char),
    /// A character in quotes.
    Quoted(char),
}

#[derive(Clone, Copy)]
pub(super) struct Pattern<'a> {
    /// In upper case.
    pub(super) name: &'static str,
    pub(super) written: &'a str,
    /// It follows `FM`.
    pub(super) is_unpadded: bool,
    /// It follows `TM`.
    pub(super) is_translated: bool,
    /// `TH` or `th`, if that follows it.
    pub(super) ordinal: Option<&'a str>,
}

impl Pattern<'_> {
    pub(super) fn is_number(&self) -> bool {
        !self.name.contains('.')
            && !"AD AM BC PM DAY DY MONTH MON RM OF TZ TZH FX"
                .split(' ')
                .any(|word| word == self.name)
    }
}

pub(super) fn is_separator(character: char) -> bool {
    character.is_ascii_punctuation() || character.is_ascii_whitespace()
}

pub(super) fn tokenize(mut rest: &str) -> Result<Vec<Token<'_>>> {
    check_length(rest)?;
    let mut tokens = Vec::new();
    while !rest.is_empty() {
        let is_unpadded = take_pattern(&mut rest, "FM").is_some();
        let is_translated = !is_unpadded && take_pattern(&mut rest, "TM").is_some();
        let Some((name, written)) = take_name(&mut rest) else {
            let (text, is_quoted) = take_literal(&mut rest);
            tokens.extend(text.chars().map(|character| match character {
                _ if is_quoted => Token::Quoted(character),
                _ if is_separator(character) => Token::Separator(character),
                _ => Token::Text(character),
            }));
            continue;
        };
        let ordinal = take_pattern(&mut rest, "TH");
        // PostgreSQL accepts the suffix for spelling out a number, and ignores it.
        if ordinal.is_none() {
            rest = rest.trim_prefix("SP");
        }
        tokens.push(Token::Pattern(Pattern {
            name,
            written,
            is_unpadded,
            is_translated,
            ordinal,
        }));
    }
    Ok(tokens)
}

fn take_name<'a>(rest: &mut &'a str) -> Option<(&'static str, &'a str)> {
    if !rest.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return None;
    }
    for (written, name) in CAPITALIZED {
        if let Some(tail) = rest.strip_prefix(written) {
            *rest = tail;
            return Some((name, written));
        }
    }
    PATTERNS
        .split(' ')
        .find_map(|name| Some((name, take_pattern(rest, name)?)))
}
