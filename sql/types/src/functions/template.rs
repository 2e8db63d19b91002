//! `to_char`, `to_date` and `to_timestamp`. Template patterns that are not implemented are refused.

use std::collections::HashMap;

use bigdecimal::RoundingMode;

use super::Call;
use super::datetime::{local, zone};
use super::extract::date_field;
use super::registry::{Body, Registry};
use crate::datetime::{
    HOUR, MINUTE, MONTHS, SECOND, Unit, WEEKDAYS, check_date, days_from_civil, format_offset,
    is_finite, split, time_of_day, timestamp,
};
use crate::error::{ensure, error};
use crate::internal::{Datum, Error, Result, Type};

/// All of PostgreSQL's date patterns. None comes after one of its own prefixes.
const PATTERNS: &str = "A.D. A.M. AD AM B.C. BC CC DAY DDD DD DY Day Dy D FF1 FF2 FF3 FF4 FF5 FF6 \
    FM FX HH24 HH12 HH IDDD ID IW IYYY IYY IY I J MI MM MONTH MON MS Month Mon OF P.M. PM Q RM \
    SSSSS SSSS SS TM TZH TZM TZ US WW W Y,YYY YYYY YYY YY Y";
const MAX_TEMPLATE_BYTES: usize = 1000;

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "to_char(T, text) text stable for timestamp timestamptz",
        format_timestamp,
    );
    r.scalar(
        "to_char(T, text) text stable for int4 int8 numeric float8",
        format_number,
    );
    r.add(
        "to_char(T, text) text for interval float4",
        Body::Unsupported,
    );
    r.scalar("to_date(text, text) date stable", |c| {
        check_date(parse(c)?.0).map(Datum::Date)
    });
    r.scalar("to_timestamp(text, text) timestamptz stable", |c| {
        let (days, time) = parse(c)?;
        c.env
            .time_zone()
            .to_utc(timestamp(days, time)?)
            .map(Datum::Timestamp)
    });
}

fn unsupported(pattern: &str) -> Error {
    Error::unsupported(format_args!("template pattern \"{pattern}\""))
}

fn template<'a>(c: &Call<'a>) -> Result<&'a str> {
    ensure!(
        c.text(1)?.len() <= MAX_TEMPLATE_BYTES,
        PROGRAM_LIMIT_EXCEEDED,
        "template is longer than {MAX_TEMPLATE_BYTES} bytes"
    );
    c.text(1)
}

#[derive(Clone, Copy)]
enum Token<'a> {
    Literal(char),
    /// `padded` is false after the `FM` prefix.
    Pattern {
        spelling: &'a str,
        padded: bool,
    },
}

fn tokenize(mut rest: &str) -> Result<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut quoted = false;
    let mut padded = true;
    while let Some(next) = rest.chars().next() {
        let starts_here = |pattern: &&str| {
            rest.starts_with(pattern) || rest.starts_with(&pattern.to_ascii_lowercase())
        };
        let pattern = PATTERNS.split(' ').find(starts_here).filter(|_| !quoted);
        let (spelling, tail) = rest.split_at(pattern.map_or(next.len_utf8(), str::len));
        match (pattern, next) {
            (Some(_), _) if matches!(tail.get(..2), Some("TH" | "th" | "SP")) => {
                return Err(unsupported(&tail[..2]));
            }
            (Some("FM"), _) => {}
            (Some(_), _) => tokens.push(Token::Pattern { spelling, padded }),
            (None, '\\') => return Err(unsupported(spelling)),
            (None, '"') => quoted = !quoted,
            (None, _) => tokens.push(Token::Literal(next)),
        }
        rest = tail;
        padded = pattern != Some("FM");
    }
    Ok(tokens)
}

fn format_timestamp(c: &Call) -> Result<Datum> {
    if !is_finite(c.micros(0)?) || template(c)?.is_empty() {
        return Ok(Datum::Null);
    }
    let pieces = tokenize(template(c)?)?
        .into_iter()
        .map(|token| match token {
            Token::Literal(character) => Ok(character.into()),
            Token::Pattern { spelling, padded } => format_field(c, spelling, padded),
        });
    Ok(pieces.collect::<Result<String>>()?.into())
}

fn format_field(c: &Call, spelling: &str, padded: bool) -> Result<String> {
    let (days, time) = split(local(c, 0)?);
    let field = |unit| date_field(days, unit).unwrap_or(0);
    let number = |value: i64, width: usize| format!("{value:00$}", if padded { width } else { 0 });
    let word = |name: &str, width: usize| {
        format!(
            "{:1$}",
            match_case(name, spelling),
            if padded { width } else { 0 }
        )
    };
    let month = MONTHS[field(Unit::Month) as usize - 1];
    let weekday = WEEKDAYS[field(Unit::DayOfWeek) as usize];
    Ok(match spelling.to_ascii_uppercase().as_str() {
        "YYYY" => number(field(Unit::Year).abs(), 4),
        "YYY" | "YY" | "Y" => number(
            field(Unit::Year).abs() % 10i64.pow(spelling.len() as u32),
            spelling.len(),
        ),
        "IYYY" => number(field(Unit::IsoYear).abs(), 4),
        "AD" | "BC" => word(if field(Unit::Year) < 0 { "BC" } else { "AD" }, 0),
        "Q" => number(field(Unit::Quarter), 0),
        "MM" => number(field(Unit::Month), 2),
        "MONTH" => word(month, 9),
        "MON" => word(&month[..3], 0),
        "IW" => number(field(Unit::Week), 2),
        "WW" => number((field(Unit::DayOfYear) + 6) / 7, 2),
        "W" => number((field(Unit::Day) + 6) / 7, 0),
        "DDD" => number(field(Unit::DayOfYear), 3),
        "DD" => number(field(Unit::Day), 2),
        "D" => number(field(Unit::DayOfWeek) + 1, 0),
        "ID" => number(field(Unit::IsoDayOfWeek), 0),
        "J" => number(field(Unit::Julian), 0),
        "DAY" => word(weekday, 9),
        "DY" => word(&weekday[..3], 0),
        "HH24" => number(time / HOUR, 2),
        "HH12" | "HH" => number((time / HOUR + 11) % 12 + 1, 2),
        "AM" | "PM" => word(if time < 12 * HOUR { "AM" } else { "PM" }, 0),
        "MI" => number(time % HOUR / MINUTE, 2),
        "SS" => number(time % MINUTE / SECOND, 2),
        "SSSS" | "SSSSS" => number(time / SECOND, 0),
        "MS" | "FF3" => format!("{:03}", time % SECOND / 1000),
        "US" | "FF6" => format!("{:06}", time % SECOND),
        "TZ" if c.ty(0) == Type::Timestamp => String::new(),
        "TZ" => word(&zone(c, 0).abbreviation_at(c.micros(0)?), 0),
        "TZH" => format_offset(zone(c, 0).offset_at(c.micros(0)?), true)[..3].to_owned(),
        "TZM" => format!("{:02}", zone(c, 0).offset_at(c.micros(0)?).abs() / 60 % 60),
        "OF" if padded => format_offset(zone(c, 0).offset_at(c.micros(0)?) / 60 * 60, false),
        _ => return Err(unsupported(spelling)),
    })
}

fn match_case(word: &str, spelling: &str) -> String {
    match spelling.as_bytes() {
        [b'a'..=b'z', ..] => word.to_ascii_lowercase(),
        [.., b'A'..=b'Z'] => word.to_ascii_uppercase(),
        _ => word.into(),
    }
}

/// Returns the date and the time. Fields after the end of the input get their lowest value.
fn parse(c: &Call) -> Result<(i64, i64)> {
    let text = c.text(0)?;
    let tokens = tokenize(template(c)?)?;
    let mut rest = text;
    let mut fields = HashMap::new();
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            _ if rest.is_empty() => break,
            Token::Literal(literal) => {
                rest = rest
                    .strip_prefix(|next: char| {
                        literal.is_alphanumeric() || next.is_ascii_punctuation() || next == ' '
                    })
                    .unwrap_or(rest)
            }
            Token::Pattern { spelling, padded } => {
                let is_fixed_width =
                    padded && matches!(tokens.get(index + 1), Some(Token::Pattern { .. }));
                rest = rest.trim_ascii_start();
                let (name, value) = parse_field(&mut rest, spelling, is_fixed_width)?;
                ensure!(
                    *fields.entry(name).or_insert(value) == value,
                    INVALID_DATETIME_FORMAT,
                    "conflicting values for \"{spelling}\" field"
                );
            }
        }
    }
    let field = |name| fields.get(name).copied().unwrap_or(0);
    let mut hour = field("HH24") + field("HH12");
    if fields.contains_key("HH12") || fields.contains_key("PM") {
        ensure!(
            (1..=12).contains(&hour),
            INVALID_DATETIME_FORMAT,
            "hour \"{hour}\" is invalid for the 12-hour clock"
        );
        hour = hour % 12 + 12 * field("PM");
    }
    let time = time_of_day(hour, field("MI"), field("SS") * SECOND + field("US"))
        .filter(|_| hour < 24 && field("SS") < 60 && field("US") < SECOND);
    let days = days_from_civil(field("YYYY"), field("MM").max(1), field("DD").max(1));
    days.zip(time).ok_or_else(|| {
        error!(
            DATETIME_FIELD_OVERFLOW,
            "date/time field value out of range: \"{text}\""
        )
    })
}

fn parse_field(
    input: &mut &str,
    spelling: &str,
    is_fixed_width: bool,
) -> Result<(&'static str, i64)> {
    let text = *input;
    let invalid = || {
        error!(
            INVALID_DATETIME_FORMAT,
            "invalid value \"{text}\" for \"{spelling}\""
        )
    };
    let mut choose = |words: &[&str]| -> Result<i64> {
        let index = words
            .iter()
            .position(|word| {
                text.get(..word.len())
                    .is_some_and(|head| head.eq_ignore_ascii_case(word))
            })
            .ok_or_else(invalid)?;
        *input = &text[words[index].len()..];
        Ok(index as i64)
    };
    let (name, width) = match spelling.to_ascii_uppercase().as_str() {
        "MONTH" => return Ok(("MM", choose(&MONTHS)? + 1)),
        "MON" => return Ok(("MM", choose(&MONTHS.map(|month| &month[..3]))? + 1)),
        "AM" | "PM" => return Ok(("PM", choose(&["AM", "PM"])?)),
        "YYYY" | "YY" => ("YYYY", spelling.len()),
        "HH" => ("HH12", 2),
        "MS" => ("US", 3),
        "US" => ("US", 6),
        other => (
            ["MM", "DD", "HH24", "HH12", "MI", "SS"]
                .into_iter()
                .find(|name| *name == other)
                .ok_or_else(|| unsupported(spelling))?,
            2,
        ),
    };
    let available = text.bytes().take_while(u8::is_ascii_digit).count();
    let length = if is_fixed_width { width } else { available };
    let value = text[..available]
        .get(..length)
        .and_then(|digits| digits.parse::<i32>().ok())
        .map(i64::from)
        .ok_or_else(invalid)?;
    *input = &text[length..];
    match (name, width, length) {
        ("US", ..) => Ok((name, value * 10i64.pow(6 - length.min(width) as u32))),
        ("YYYY", 2, ..=2) => Ok((name, value + if value < 70 { 2000 } else { 1900 })),
        ("YYYY", 2, 3) => Err(invalid()),
        _ => Ok((name, value)),
    }
}

/// Supports `9`, `0`, group separators, a decimal point and the `FM` prefix.
fn format_number(c: &Call) -> Result<Datum> {
    let normalized = template(c)?
        .to_ascii_uppercase()
        .replace('G', ",")
        .replace('D', ".");
    let (mask, padded) = normalized
        .strip_prefix("FM")
        .map_or((&*normalized, true), |mask| (mask, false));
    let (whole_mask, fraction_mask) = mask.split_once('.').unwrap_or((mask, ""));
    let is_digit = |character| matches!(character, '9' | '0');
    if !(mask.starts_with(is_digit)
        && mask.ends_with(is_digit)
        && whole_mask
            .replace(',', "")
            .chars()
            .chain(fraction_mask.chars())
            .all(is_digit))
    {
        return Err(unsupported(c.text(1)?));
    }
    let text = fixed_point(c, fraction_mask.len())?;
    let (sign, magnitude) = text
        .strip_prefix('-')
        .map_or(("", &*text), |magnitude| ("-", magnitude));
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let body = if whole.len() > whole_mask.matches(is_digit).count() {
        mask.replace(is_digit, "#")
    } else if fraction.is_empty() {
        group_digits(whole, whole_mask)
    } else {
        let required = fraction
            .trim_end_matches('0')
            .len()
            .max(fraction_mask.trim_end_matches('9').len());
        let fraction = if padded {
            fraction
        } else {
            &fraction[..required]
        };
        format!(
            "{}.{fraction}",
            group_digits(
                if whole == "0" && !fraction.is_empty() {
                    ""
                } else {
                    whole
                },
                whole_mask
            )
        )
    };
    Ok(format!(
        "{:>1$}",
        [sign, &body].concat(),
        if padded { mask.len() + 1 } else { 0 }
    )
    .into())
}

fn fixed_point(c: &Call, decimals: usize) -> Result<String> {
    match (&c.args[0], c.cast(0, Type::Numeric)?) {
        (Datum::Float(value), _)
            if value.abs().max(1.0) + 0.5 < 10f64.powi(f64::DIGITS as i32 - decimals as i32)
                && !value.is_nan() =>
        {
            Ok(format!("{value:.decimals$}"))
        }
        (Datum::Int(_) | Datum::Numeric(_), Datum::Numeric(value)) if value.finite().is_some() => {
            Ok(value
                .round(decimals as i64, RoundingMode::HalfUp)?
                .to_string())
        }
        _ => Err(Error::unsupported(
            "to_char of NaN, infinity or more than 15 digits of a float",
        )),
    }
}

/// Fills the mask from the right, with zeros up to its leftmost `0`.
fn group_digits(digits: &str, mask: &str) -> String {
    let mut digits = format!(
        "{digits:0>0$}",
        mask.replace(',', "").trim_start_matches('9').len()
    );
    let reversed: Vec<_> = mask
        .chars()
        .rev()
        .map_while(|slot| {
            if slot == ',' && !digits.is_empty() {
                Some(slot)
            } else {
                digits.pop()
            }
        })
        .collect();
    reversed.iter().rev().collect()
}
