//! The `interval` type: arithmetic, input in the PostgreSQL, SQL and ISO 8601 styles, and output.

use std::fmt;

use super::fields::take_while;
use super::parse::{MAX_INPUT_BYTES, parse_clock};
use super::{
    Civil, DAY, HOUR, IntervalStyle, MINUTE, SECOND, TimeZone, Unit, check_timestamp,
    days_from_civil, format_time, is_finite, split, timestamp,
};
use crate::cast::float_to_int;
use crate::error::error;
use crate::{Error, Result};

/// A span of time. The parts are independent, because months and days vary in length.
#[derive(Clone, Copy, Debug, Default)]
pub struct Interval {
    /// Calendar months.
    pub months: i32,
    /// Calendar days.
    pub days: i32,
    /// Microseconds.
    pub micros: i64,
}

fn out_of_range() -> Error {
    error!(DATETIME_FIELD_OVERFLOW, "interval out of range")
}

impl Interval {
    pub(crate) fn new(
        months: impl TryInto<i32>,
        days: impl TryInto<i32>,
        micros: impl TryInto<i64>,
    ) -> Result<Self> {
        match (months.try_into(), days.try_into(), micros.try_into()) {
            (Ok(months), Ok(days), Ok(micros)) => Ok(Self {
                months,
                days,
                micros,
            }),
            _ => Err(out_of_range()),
        }
    }

    pub(crate) fn from_micros(micros: i64) -> Self {
        Self {
            micros,
            ..Self::default()
        }
    }

    /// The length in microseconds with 30-day months, by which intervals compare.
    pub fn span(self) -> i128 {
        (i128::from(self.months) * 30 + i128::from(self.days)) * i128::from(DAY)
            + i128::from(self.micros)
    }

    fn combine(self, other: Self, op: fn(i128, i128) -> i128) -> Result<Self> {
        Self::new(
            op(self.months.into(), other.months.into()),
            op(self.days.into(), other.days.into()),
            op(self.micros.into(), other.micros.into()),
        )
    }

    pub(crate) fn add(self, other: Self) -> Result<Self> {
        self.combine(other, |a, b| a + b)
    }

    pub(crate) fn sub(self, other: Self) -> Result<Self> {
        self.combine(other, |a, b| a - b)
    }

    pub(crate) fn neg(self) -> Result<Self> {
        Self::default().sub(self)
    }

    /// Multiplies or divides each part. Fractions of months carry into days, and fractions of days
    /// into the time.
    pub(crate) fn scale(self, op: impl Fn(f64) -> f64) -> Result<Self> {
        let round = |value: f64| (value * 1e6).round_ties_even() / 1e6;
        let int = |value: f64| float_to_int(value).ok_or_else(out_of_range);
        let months = op(self.months.into());
        let days = op(self.days.into());
        let carried_days = round(months.fract() * 30.0);
        let seconds = round((days.fract() + carried_days - carried_days.trunc()) * 86_400.0);
        let days = days.trunc() + carried_days.trunc() + (seconds / 86_400.0).trunc();
        Self::new(
            int(months.trunc())?,
            int(days)?,
            int(op(self.micros as f64) + seconds % 86_400.0 * 1e6)?,
        )
    }

    /// Adds the months and days on the wall clock of `zone`, and then the elapsed time.
    pub(crate) fn add_to(self, mut instant: i64, zone: TimeZone) -> Result<i64> {
        if !is_finite(instant) {
            return Ok(instant);
        }
        if self.months != 0 {
            let (days, time) = split(zone.to_local(instant));
            let date = Civil::from_days(days);
            let months = date.year * 12 + date.month - 1 + i64::from(self.months);
            // A day that the target month lacks becomes its last day.
            let days = (1..=date.day).rev().find_map(|day| {
                days_from_civil(months.div_euclid(12), months.rem_euclid(12) + 1, day)
            });
            instant = zone.to_utc(timestamp(days.ok_or_else(out_of_range)?, time)?)?;
        }
        if self.days != 0 {
            instant = zone.to_utc(timestamp(self.days.into(), zone.to_local(instant))?)?;
        }
        check_timestamp(i128::from(instant) + i128::from(self.micros))
    }

    pub(crate) fn to_iso_8601(self) -> String {
        let part = |count: i64, unit| {
            if count == 0 {
                String::new()
            } else {
                format!("{count}{unit}")
            }
        };
        let date = part((self.months / 12).into(), 'Y')
            + &part((self.months % 12).into(), 'M')
            + &part(self.days.into(), 'D');
        let mut time = part(self.micros / HOUR, 'H') + &part(self.micros % HOUR / MINUTE, 'M');
        if self.micros % MINUTE != 0 || (date.is_empty() && time.is_empty()) {
            time += &format!("{}S", (self.micros % MINUTE) as f64 / 1e6);
        }
        format!("P{date}{}{time}", if time.is_empty() { "" } else { "T" })
    }

    pub(crate) fn parse(text: &str, style: IntervalStyle) -> Result<Self> {
        let mut parts = Parts::default();
        let parsed = match text.strip_prefix('P') {
            _ if text.len() > MAX_INPUT_BYTES => None,
            Some(iso) => parts.parse_iso(iso),
            None => parts.parse_units(&text.to_ascii_lowercase(), style),
        };
        if parts.ago {
            for part in [
                &mut parts.years,
                &mut parts.months,
                &mut parts.days,
                &mut parts.micros,
            ] {
                *part = -*part;
            }
        }
        if parts.overflowed || Self::new(parts.months, parts.days, parts.micros).is_err() {
            return Err(error!(
                INTERVAL_FIELD_OVERFLOW,
                "interval field value out of range: \"{text}\""
            ));
        } else if parsed.is_none() || parts.units.is_empty() {
            return Err(error!(
                INVALID_DATETIME_FORMAT,
                "invalid input syntax for type interval: \"{text}\""
            ));
        }
        Self::new(parts.years * 12 + parts.months, parts.days, parts.micros)
    }
}

/// An interval being parsed. The methods return `None` on a syntax error.
#[derive(Default)]
struct Parts {
    years: i128,
    months: i128,
    days: i128,
    micros: i128,
    ago: bool,
    overflowed: bool,
    /// Each unit may occur once.
    units: Vec<Unit>,
}

impl Parts {
    fn parse_iso(&mut self, text: &str) -> Option<()> {
        let (date, time) = text.split_once('T').unwrap_or((text, ""));
        for (section, designators) in [(date, "YMWD"), (time, "HMS")] {
            if !section.is_empty() && !section.contains(|c| designators.contains(c)) {
                self.parse_iso_positional(section, designators == "HMS")?;
                continue;
            }
            for item in section.split_inclusive(|c| designators.contains(c)) {
                let number = item.strip_suffix(|c| designators.contains(c))?;
                let unit = Unit::parse(&item[number.len()..])?;
                self.add(
                    number,
                    if unit == Unit::Minute && designators != "HMS" {
                        Unit::Month
                    } else {
                        unit
                    },
                )?;
            }
        }
        Some(())
    }

    /// The form without designators: `P0001-02-03T04:05:06` or `P00010203T040506`.
    fn parse_iso_positional(&mut self, section: &str, is_time: bool) -> Option<()> {
        let (units, separator, first_digits) = if is_time {
            ([Unit::Hour, Unit::Minute, Unit::Second], ':', 2)
        } else {
            ([Unit::Year, Unit::Month, Unit::Day], '-', 4)
        };
        let is_compact = section.bytes().take_while(u8::is_ascii_digit).count() == first_digits + 4;
        let numbers = if is_compact {
            let (first, rest) = section.split_at(first_digits);
            vec![first, &rest[..2], &rest[2..]]
        } else {
            section.splitn(3, separator).collect()
        };
        numbers
            .into_iter()
            .zip(units)
            .try_for_each(|(number, unit)| self.add(number, unit))
    }

    fn parse_units(&mut self, mut rest: &str, style: IntervalStyle) -> Option<()> {
        let mut tokens = Vec::new();
        loop {
            take_while(&mut rest, |c| {
                c.is_ascii_whitespace() || matches!(c, '@' | ',')
            });
            let sign = take_while(&mut rest, |c| matches!(c, '+' | '-' | ' ')).trim();
            let token = match rest.chars().next() {
                None if sign.is_empty() => break,
                Some('a'..='z') => take_while(&mut rest, |c| c.is_ascii_lowercase()),
                Some('0'..='9' | '.') => {
                    take_while(&mut rest, |c| matches!(c, '0'..='9' | '.' | ':' | '-'))
                }
                _ => return None,
            };
            tokens.push([sign, token].concat());
        }
        // In the SQL standard, a leading sign that is the only one applies to all parts.
        if style == IntervalStyle::SqlStandard
            && let [first, others @ ..] = &mut tokens[..]
            && first.starts_with('-')
            && !others.iter().any(|token| token.starts_with(['+', '-']))
        {
            let numbers = others
                .iter_mut()
                .filter(|token| !token.starts_with(char::is_alphabetic));
            numbers.for_each(|number| number.insert(0, '-'));
        }
        // Units follow their numbers, so the tokens are read backwards. A bare number before a time
        // counts days.
        let mut unit = Unit::Second;
        for token in tokens.iter().rev() {
            let unsigned = token.trim_prefix(['+', '-']);
            let sign = if token.starts_with('-') { -1 } else { 1 };
            if token == "ago" {
                self.ago = true;
            } else if let Some(named) = Unit::parse(token) {
                unit = named;
            } else if token.contains(':') {
                let (hours, minutes, micros) = parse_clock(unsigned)?;
                [
                    Unit::Hour,
                    Unit::Minute,
                    Unit::Second,
                    Unit::Millisecond,
                    Unit::Microsecond,
                ]
                .into_iter()
                .try_for_each(|unit| self.mark(unit))?;
                self.overflowed |= minutes > 59 || micros > MINUTE + SECOND;
                // As in PostgreSQL, this discards the fraction of a day that is written after the
                // time.
                self.micros = sign
                    * (i128::from(hours) * i128::from(HOUR)
                        + i128::from(minutes * MINUTE + micros));
                unit = Unit::Day;
            } else if let Some((years, months)) = unsigned.split_once('-') {
                let years = years.parse::<u64>().ok()?;
                let months = months.parse::<u64>().ok()?;
                self.overflowed |= months > 11;
                self.months += sign * (i128::from(years) * 12 + i128::from(months));
                unit = Unit::Month;
                self.mark(unit)?;
            } else {
                self.add(token, unit)?;
                unit = if unit == Unit::Hour { Unit::Day } else { unit };
            }
        }
        Some(())
    }

    fn mark(&mut self, unit: Unit) -> Option<()> {
        (!self.units.contains(&unit)).then(|| self.units.push(unit))
    }

    fn add(&mut self, number: &str, unit: Unit) -> Option<()> {
        let unsigned = number.trim_prefix(['+', '-']);
        if unsigned.is_empty()
            || !unsigned
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'.'))
        {
            return None;
        }
        let sign = &number[..number.len() - unsigned.len()];
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let fraction: f64 = format!("{sign}0.{fraction}").parse().ok()?;
        let whole = i128::from(
            format!("{sign}0{whole}")
                .parse::<i64>()
                .inspect_err(|_| self.overflowed = true)
                .ok()?,
        );
        if unit == Unit::Second && fraction != 0.0 {
            self.mark(Unit::Millisecond)?;
            self.mark(Unit::Microsecond)?;
        }
        match (unit, unit.micros()) {
            (_, Some(length)) => {
                self.add_micros(whole * i128::from(length), fraction * length as f64)
            }
            (Unit::Day, _) => self.add_days(whole, fraction),
            (Unit::Week, _) => self.add_days(whole * 7, fraction * 7.0),
            (Unit::Month, _) => {
                self.months += whole;
                self.add_days(0, fraction * 30.0);
            }
            _ => {
                let years = unit.months().filter(|_| unit != Unit::Quarter)? / 12;
                self.years += whole * i128::from(years);
                self.overflowed |= i32::try_from(self.years).is_err();
                self.months += (fraction * years as f64 * 12.0).round_ties_even() as i128;
            }
        }
        self.mark(unit)
    }

    fn add_days(&mut self, whole: i128, more: f64) {
        self.days += whole + more as i128;
        self.add_micros(0, more.fract() * DAY as f64);
    }

    fn add_micros(&mut self, whole: i128, more: f64) {
        self.micros += whole + more as i128 + more.fract().round_ties_even() as i128;
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A positive part shows its sign after a negative one.
        let mut separator = "";
        let mut plus = "";
        for (count, unit) in [
            (self.months / 12, "year"),
            (self.months % 12, "mon"),
            (self.days, "day"),
        ] {
            if count != 0 {
                write!(
                    f,
                    "{separator}{}{count} {unit}{}",
                    if count > 0 { plus } else { "" },
                    if count == 1 { "" } else { "s" }
                )?;
                separator = " ";
                plus = if count < 0 { "+" } else { "" };
            }
        }
        if self.micros != 0 || separator.is_empty() {
            write!(
                f,
                "{separator}{}{}",
                if self.micros < 0 { "-" } else { plus },
                format_time(self.micros.unsigned_abs())
            )?;
        }
        Ok(())
    }
}
