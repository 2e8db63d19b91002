//! Input of dates, times and timestamps: ISO 8601, `month/day/year`, and dates with English month
//! names.

use super::zone::parse_offset;
use super::{
    HOUR, MONTHS, SECOND, TimeZone, UNIX_EPOCH, WEEKDAYS, check_date, days_from_civil, split,
    time_of_day, timestamp,
};
use crate::error::error;
use crate::internal::{Datum, Env, Error, Result, Type, cast};

pub(super) const MAX_INPUT_BYTES: usize = 256;

pub(crate) fn parse(text: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
    if let Some(value) = parse_canonical(text.as_bytes(), ty, env) {
        return Ok(value);
    }
    let lower = text.trim_ascii().to_ascii_lowercase();
    let special = |micros| {
        cast(
            Datum::Timestamp(micros),
            if ty == Type::Date {
                Type::Timestamp
            } else {
                ty
            },
            ty,
            env,
        )
    };
    match (lower.as_str(), ty == Type::Time) {
        ("now", _) => cast(
            Datum::Timestamp(env.transaction_time()),
            Type::TimestampTz,
            ty,
            env,
        ),
        ("allballs", true) => Ok(Datum::Time(0)),
        ("infinity", false) => special(i64::MAX),
        ("-infinity", false) => special(i64::MIN),
        ("epoch", false) => special(UNIX_EPOCH),
        _ => {
            let mut parser = Parser {
                text,
                ty,
                env,
                rest: &lower,
                fields: Fields::default(),
            };
            while !parser.rest.is_empty() {
                parser.token()?;
            }
            parser.finish()
        }
    }
}

/// Reads, without allocating, the usual form of what is printed for a date or timestamp:
/// `YYYY-MM-DD[ HH:MM:SS[.ffffff][+HH]]`.
fn parse_canonical(text: &[u8], ty: Type, env: &dyn Env) -> Option<Datum> {
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0, |sum, digit| {
            digit
                .is_ascii_digit()
                .then(|| sum * 10 + i64::from(digit - b'0'))
        })
    };
    let ([y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1], rest) = text.split_first_chunk()? else {
        return None;
    };
    let days = days_from_civil(
        number(&[*y0, *y1, *y2, *y3]).filter(|year| *year > 0)?,
        number(&[*m0, *m1])?,
        number(&[*d0, *d1])?,
    )?;
    if ty == Type::Date && rest.is_empty() {
        return Some(Datum::Date(days as i32));
    }
    let ([b' ', h0, h1, b':', m0, m1, b':', s0, s1], rest) = rest.split_first_chunk()? else {
        return None;
    };
    let (fraction, offset) = match rest {
        [fraction @ .., sign @ (b'+' | b'-'), tens, ones] => (
            fraction,
            Some(
                number(&[*tens, *ones]).filter(|hours| *hours <= 15)?
                    * if *sign == b'+' { HOUR } else { -HOUR },
            ),
        ),
        _ => (rest, None),
    };
    let micros = match fraction {
        [] => 0,
        [b'.', digits @ ..] if (1..=6).contains(&digits.len()) => {
            number(digits)? * 10i64.pow(6 - digits.len() as u32)
        }
        _ => return None,
    };
    let time = time_of_day(
        number(&[*h0, *h1])?,
        number(&[*m0, *m1])?,
        number(&[*s0, *s1])? * SECOND + micros,
    )?;
    let local = timestamp(days, time).ok()?;
    match (ty, offset) {
        (Type::Timestamp, _) => Some(Datum::Timestamp(local)),
        (Type::TimestampTz, Some(offset)) => Some(Datum::Timestamp(local - offset)),
        (Type::TimestampTz, None) => env.time_zone().to_utc(local).ok().map(Datum::Timestamp),
        _ => None,
    }
}

/// Removes the longest prefix whose characters pass the test.
pub(super) fn take_while<'a>(input: &mut &'a str, test: impl Fn(char) -> bool) -> &'a str {
    let (head, rest) = input.split_at(input.find(|c| !test(c)).unwrap_or(input.len()));
    *input = rest;
    head
}

/// Parses `h:m`, `h:m:s[.f]` or `m:s.f` into hours, minutes and microseconds.
pub(super) fn parse_clock(text: &str) -> Option<(i64, i64, i64)> {
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let micros =
        (format!("0{fraction}").parse::<f64>().ok()? * SECOND as f64).round_ties_even() as i64;
    let parts: Vec<i64> = whole
        .split(':')
        .map(|part| part.parse::<u32>().ok().map(i64::from))
        .collect::<Option<_>>()?;
    match parts[..] {
        [hours, minutes] if fraction.is_empty() => Some((hours, minutes, 0)),
        [minutes, seconds] => Some((0, minutes, seconds * SECOND + micros)),
        [hours, minutes, seconds] => Some((hours, minutes, seconds * SECOND + micros)),
        _ => None,
    }
}

#[derive(Default)]
struct Fields<'a> {
    /// The numeric parts of the date, in input order.
    numbers: Vec<&'a str>,
    named_month: Option<i64>,
    /// Days from today.
    relative_day: Option<i64>,
    time: Option<i64>,
    is_pm: Option<bool>,
    is_bc: Option<bool>,
    zone: Option<TimeZone>,
}

impl Fields<'_> {
    fn has_date(&self) -> bool {
        self.relative_day.is_some()
            || self.numbers.len() + usize::from(self.named_month.is_some()) >= 3
    }
}

struct Parser<'a> {
    text: &'a str,
    ty: Type,
    env: &'a dyn Env,
    rest: &'a str,
    fields: Fields<'a>,
}

impl Parser<'_> {
    fn invalid(&self) -> Error {
        error!(
            INVALID_DATETIME_FORMAT,
            "invalid input syntax for type {}: \"{}\"", self.ty, self.text
        )
    }

    fn out_of_range(&self) -> Error {
        error!(
            DATETIME_FIELD_OVERFLOW,
            "date/time field value out of range: \"{}\"", self.text
        )
    }

    fn require(&self, condition: bool) -> Result<()> {
        if condition {
            Ok(())
        } else {
            Err(self.invalid())
        }
    }

    fn token(&mut self) -> Result<()> {
        self.require(self.text.len() <= MAX_INPUT_BYTES)?;
        let inside_date = !self.fields.has_date()
            && (!self.fields.numbers.is_empty() || self.fields.named_month.is_some());
        match self.rest.as_bytes() {
            [b'0'..=b'9', ..] => return self.number(),
            [b'a'..=b'z', ..] => return self.word(),
            [b'-' | b'/' | b'.', ..] if inside_date && self.fields.time.is_none() => {}
            [b'+' | b'-', b'0'..=b'9', ..] => return self.offset(),
            [b' ' | b'\t'..=b'\r' | b',', ..] => {}
            _ => return Err(self.invalid()),
        }
        self.rest = &self.rest[1..];
        Ok(())
    }

    fn number(&mut self) -> Result<()> {
        let digits = take_while(&mut self.rest, |c| c.is_ascii_digit());
        let is_separated = self.rest.starts_with(['-', '/']);
        let expects_time = self.fields.has_date()
            || (self.ty == Type::Time && self.fields.numbers.is_empty() && !is_separated);
        let clock = match digits.len() {
            _ if self.rest.starts_with(':') => digits.to_owned(),
            4 | 6 if expects_time => {
                format!("{}:{}:0{}", &digits[..2], &digits[2..4], &digits[4..])
            }
            length @ 6.. if self.fields.numbers.is_empty() && !is_separated => {
                self.fields.named_month = digits[length - 4..length - 2].parse().ok();
                self.fields.numbers = vec![&digits[length - 2..], &digits[..length - 4]];
                return Ok(());
            }
            _ => {
                self.fields.numbers.push(digits);
                return Ok(());
            }
        };
        let clock = clock + take_while(&mut self.rest, |c| matches!(c, '0'..='9' | ':' | '.'));
        let (hour, minute, micros) = parse_clock(&clock)
            .filter(|_| self.fields.time.is_none())
            .ok_or_else(|| self.invalid())?;
        self.fields.time =
            Some(time_of_day(hour, minute, micros).ok_or_else(|| self.out_of_range())?);
        Ok(())
    }

    fn offset(&mut self) -> Result<()> {
        self.require(self.fields.zone.is_none())?;
        let mut offset = [
            take_while(&mut self.rest, |c| matches!(c, '+' | '-')),
            take_while(&mut self.rest, |c| matches!(c, '0'..='9' | ':')),
        ]
        .concat();
        if offset.len() > 3 && !offset.contains(':') {
            offset.insert(offset.len() - 2, ':');
        }
        let out_of_range = || {
            error!(
                INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                "time zone displacement out of range: \"{}\"", self.text
            )
        };
        self.fields.zone = Some(TimeZone::fixed(
            parse_offset(&offset, 15).ok_or_else(out_of_range)?,
        ));
        Ok(())
    }

    fn word(&mut self) -> Result<()> {
        let word = take_while(&mut self.rest, |c| c.is_ascii_lowercase());
        let position = |names: &[&str]| {
            names.iter().position(|name| {
                name.eq_ignore_ascii_case(word) || name[..3].eq_ignore_ascii_case(word)
            })
        };
        let is_new = match (word, position(&MONTHS)) {
            (_, Some(month)) => self.fields.named_month.replace(month as i64 + 1).is_none(),
            ("sept", _) => self.fields.named_month.replace(9).is_none(),
            ("am" | "pm", _) => self.fields.is_pm.replace(word == "pm").is_none(),
            ("ad" | "bc", _) => self.fields.is_bc.replace(word == "bc").is_none(),
            ("yesterday", _) => self.fields.relative_day.replace(-1).is_none(),
            ("today", _) => self.fields.relative_day.replace(0).is_none(),
            ("tomorrow", _) => self.fields.relative_day.replace(1).is_none(),
            _ if matches!(word, "t" | "at" | "on") || position(&WEEKDAYS).is_some() => true,
            _ => {
                let name = [word, take_while(&mut self.rest, |c| c != ' ')].concat();
                let zone = TimeZone::lookup(&name).map_err(|unknown| {
                    if name.contains('/') {
                        unknown
                    } else {
                        self.invalid()
                    }
                })?;
                self.fields.zone.replace(zone).is_none()
            }
        };
        self.require(is_new)
    }

    fn date(&self) -> Result<i64> {
        let number = |digits: &str| {
            digits
                .parse::<i32>()
                .map(i64::from)
                .map_err(|_| self.out_of_range())
        };
        let (year, month, day) = match (
            &self.fields.numbers[..],
            self.fields.named_month,
            self.fields.relative_day,
        ) {
            ([], None, Some(days)) => {
                return Ok(
                    split(self.env.time_zone().to_local(self.env.transaction_time())).0 + days,
                );
            }
            (&[year, month, day], None, None) if year.len() > 2 => (year, number(month)?, day),
            (&[month, day, year], None, None) => (year, number(month)?, day),
            (&[year, day], Some(month), None) if year.len() > 2 => (year, month, day),
            (&[day, year], Some(month), None) => (year, month, day),
            _ => return Err(self.invalid()),
        };
        let year = match (number(year)?, self.fields.is_bc == Some(true)) {
            (short, false) if year.len() <= 2 => short + if short < 70 { 2000 } else { 1900 },
            (0, _) => return Err(self.out_of_range()),
            (year, true) => 1 - year,
            (year, false) => year,
        };
        days_from_civil(year, month, number(day)?).ok_or_else(|| self.out_of_range())
    }

    fn finish(&self) -> Result<Datum> {
        let time = match (self.fields.time.unwrap_or(0), self.fields.is_pm) {
            (time, None) => time,
            (time, Some(is_pm)) if time < 13 * HOUR => {
                time % (12 * HOUR) + i64::from(is_pm) * 12 * HOUR
            }
            _ => return Err(self.out_of_range()),
        };
        match self.ty {
            Type::Time if self.fields.time.is_none() => Err(self.invalid()),
            Type::Time
                if self.fields.numbers.is_empty()
                    && self.fields.zone.is_some_and(TimeZone::varies) =>
            {
                Err(self.invalid())
            }
            Type::Time if self.fields.numbers.is_empty() => Ok(Datum::Time(time)),
            Type::Time => self.date().map(|_| Datum::Time(time)),
            Type::Date => check_date(self.date()?).map(Datum::Date),
            Type::Timestamp => timestamp(self.date()?, time).map(Datum::Timestamp),
            _ => self
                .fields
                .zone
                .unwrap_or_else(|| self.env.time_zone())
                .to_utc(timestamp(self.date()?, time)?)
                .map(Datum::Timestamp),
        }
    }
}
