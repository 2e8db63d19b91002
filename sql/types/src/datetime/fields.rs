//! Splits the input of a date or time into fields, and knows the words that it can contain.

use super::{MONTHS, Unit, WEEKDAYS};

/// A piece of the input, in lower case. Its shape decides the variant, and its context the meaning.
#[derive(Clone, Copy)]
pub(super) enum Field<'a> {
    /// Digits, with at most one point.
    Number(&'a str),
    /// Digits with a colon.
    Clock(&'a str),
    /// Parts joined by punctuation: a date, a zone name, or a compact time with an offset.
    Compound(&'a str),
    /// What follows a sign, and whether that is a minus.
    Offset(&'a str, bool),
    Word(&'a str),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Keyword {
    Month(i64),
    Weekday,
    IsPm(bool),
    IsBc(bool),
    /// Days from today.
    RelativeDay(i64),
    Now,
    /// `allballs`
    MidnightUtc,
    Epoch,
    /// Whether it is negative.
    Infinity(bool),
    DaylightSaving,
    /// Names the unit of the next number, as in `J2451187`.
    Label(Unit),
    /// The `T` of ISO 8601.
    TimeFollows,
    Filler,
}

impl Keyword {
    pub(super) fn parse(word: &str) -> Option<Self> {
        let position = |names: &[&str]| {
            names.iter().position(|name| {
                name.eq_ignore_ascii_case(word) || name[..3].eq_ignore_ascii_case(word)
            })
        };
        Some(match word {
            "am" | "pm" => Self::IsPm(word == "pm"),
            "ad" | "bc" => Self::IsBc(word == "bc"),
            "yesterday" => Self::RelativeDay(-1),
            "today" => Self::RelativeDay(0),
            "tomorrow" => Self::RelativeDay(1),
            "now" => Self::Now,
            "allballs" => Self::MidnightUtc,
            "epoch" => Self::Epoch,
            "infinity" | "-infinity" => Self::Infinity(word != "infinity"),
            "dst" => Self::DaylightSaving,
            "y" => Self::Label(Unit::Year),
            "m" => Self::Label(Unit::Month),
            "d" => Self::Label(Unit::Day),
            "h" => Self::Label(Unit::Hour),
            "mm" => Self::Label(Unit::Minute),
            "s" => Self::Label(Unit::Second),
            "j" | "jd" | "julian" => Self::Label(Unit::Julian),
            "t" => Self::TimeFollows,
            "at" | "on" => Self::Filler,
            "sept" => Self::Month(9),
            "tues" | "weds" | "thur" | "thurs" => Self::Weekday,
            _ if position(&WEEKDAYS).is_some() => Self::Weekday,
            _ => Self::Month(position(&MONTHS)? as i64 + 1),
        })
    }
}

/// Removes the longest prefix whose characters pass the test.
pub(crate) fn take_while<'a>(input: &mut &'a str, test: impl Fn(char) -> bool) -> &'a str {
    let (head, rest) = input.split_at(input.find(|c| !test(c)).unwrap_or(input.len()));
    *input = rest;
    head
}

pub(super) fn split_fields(mut rest: &str) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while let Some(first) = rest.chars().next() {
        let start = rest;
        let consumed = |rest: &str| &start[..start.len() - rest.len()];
        match first {
            '0'..='9' => fields.push(numeric_field(&mut rest)),
            '.' => {
                rest = &rest[1..];
                take_while(&mut rest, |c| c.is_ascii_digit());
                fields.push(Field::Number(consumed(rest)));
            }
            'a'..='z' => {
                let word = take_while(&mut rest, |c| c.is_ascii_lowercase());
                // `est5edt` is one name, but `j2451187` is a label and a number.
                let continues_name = rest.starts_with(|c: char| c == '+' || c.is_ascii_digit())
                    && Keyword::parse(word).is_none();
                if continues_name || rest.starts_with(['-', '/', '.']) {
                    take_while(&mut rest, |c| {
                        c.is_ascii_alphanumeric() || "+-/_.:".contains(c)
                    });
                    fields.push(Field::Compound(consumed(rest)));
                } else {
                    fields.push(Field::Word(word));
                }
            }
            '+' | '-' => {
                rest = rest[1..].trim_ascii_start();
                if rest.starts_with(|c: char| c.is_ascii_digit()) {
                    let digits = take_while(&mut rest, |c| c.is_ascii_digit() || ":.-".contains(c));
                    fields.push(Field::Offset(digits, first == '-'));
                } else {
                    let word = take_while(&mut rest, |c| c.is_ascii_lowercase());
                    (first == '-' && word == "infinity").then_some(())?;
                    fields.push(Field::Word("-infinity"));
                }
            }
            ' ' | '\t'..='\r' => rest = &rest[1..],
            _ if first.is_ascii_punctuation() => rest = &rest[1..],
            _ => return None,
        }
    }
    Some(fields)
}

fn numeric_field<'a>(rest: &mut &'a str) -> Field<'a> {
    let start = *rest;
    take_while(rest, |c| c.is_ascii_digit());
    let shape: fn(&'a str) -> Field<'a> = match rest.chars().next() {
        Some(':') => {
            take_while(rest, |c| c.is_ascii_digit() || matches!(c, ':' | '.'));
            Field::Clock
        }
        Some(separator @ ('-' | '/' | '.')) => {
            *rest = &rest[1..];
            if take_while(rest, |c| c.is_ascii_digit()).is_empty() {
                take_while(rest, |c| c.is_ascii_alphanumeric() || c == separator);
                Field::Compound
            } else if separator == '.' && !rest.starts_with('.') {
                Field::Number
            } else {
                if rest.starts_with(separator) {
                    take_while(rest, |c| c.is_ascii_digit() || c == separator);
                }
                Field::Compound
            }
        }
        _ => Field::Number,
    };
    shape(&start[..start.len() - rest.len()])
}
