//! Input of dates, times and timestamps, in every form that PostgreSQL reads.

use super::fields::{Field, Keyword, split_fields, take_while};
use super::zone::parse_offset;
use super::{
    Civil, DAY, DateOrder, FIRST_DAY, HOUR, MINUTE, SECOND, TimeZone, UNIX_EPOCH, Unit, ZonedTime,
    check_date, check_timestamp, days_from_civil, split, time_of_day, timestamp,
};
use crate::error::error;
use crate::{Datum, Env, Result, Type, cast};

pub(super) const MAX_INPUT_BYTES: usize = 256;
pub(crate) const OFFSET_HOURS_MAX: i64 = 15;

pub(crate) fn parse(text: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
    if let Some(value) = parse_canonical(text.as_bytes(), ty, env) {
        return Ok(value);
    }
    let mut reader = Reader {
        env,
        ty,
        parts: Parts::default(),
    };
    reader.read(text).map_err(|fault| match fault {
        Fault::Syntax => error!(
            INVALID_DATETIME_FORMAT,
            "invalid input syntax for type {ty}: \"{text}\""
        ),
        Fault::Overflow => error!(
            DATETIME_FIELD_OVERFLOW,
            "date/time field value out of range: \"{text}\""
        ),
        Fault::Displacement => error!(
            INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
            "time zone displacement out of range: \"{text}\""
        ),
        Fault::Other(error) => error,
    })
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

enum Fault {
    Syntax,
    Overflow,
    Displacement,
    Other(crate::Error),
}

impl From<crate::Error> for Fault {
    fn from(error: crate::Error) -> Self {
        Self::Other(error)
    }
}

type Outcome<T = ()> = Result<T, Fault>;

fn require(condition: bool) -> Outcome {
    condition.ok_or(Fault::Syntax)
}

/// Each part of a value can be given once.
fn set<T>(part: &mut Option<T>, value: T) -> Outcome {
    require(part.replace(value).is_none())
}

fn integer(digits: &str) -> Outcome<i64> {
    require(!digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    let number = digits.parse::<i32>().map_err(|_| Fault::Overflow)?;
    Ok(number.into())
}

/// The digits before the point, and the value of what follows them.
fn split_fraction(number: &str) -> (&str, f64) {
    let (whole, fraction) = number.split_at(number.find('.').unwrap_or(number.len()));
    (whole, format!("0{fraction}").parse().unwrap_or(0.0))
}

fn fraction_micros(fraction: f64) -> i64 {
    (fraction * SECOND as f64).round_ties_even() as i64
}

#[derive(Default)]
struct Parts {
    year: Option<i64>,
    /// The year has at most two digits, and so lacks its century.
    is_year_short: bool,
    /// The year was computed, and so has no era.
    is_year_astronomical: bool,
    month: Option<i64>,
    is_month_named: bool,
    day: Option<i64>,
    /// `day` counts from the start of the year.
    is_day_of_year: bool,
    hour: Option<i64>,
    minute: Option<i64>,
    micros: Option<i64>,
    is_pm: Option<bool>,
    is_bc: Option<bool>,
    weekday: Option<()>,
    zone: Option<TimeZone>,
    daylight_saving: Option<()>,
    /// An infinity or the epoch.
    constant: Option<i64>,
    /// The word that describes the next field.
    label: Option<Keyword>,
}

struct Reader<'a> {
    env: &'a dyn Env,
    ty: Type,
    parts: Parts,
}

impl Reader<'_> {
    fn read(&mut self, text: &str) -> Outcome<Datum> {
        require(text.len() <= MAX_INPUT_BYTES)?;
        let lower = text.to_ascii_lowercase();
        let fields = split_fields(&lower).ok_or(Fault::Syntax)?;
        // A time can follow a date, which only a zone name needs.
        let starts_with_date = matches!(
            fields[..],
            [_, Field::Clock(_), ..] | [_, .., Field::Compound(_)]
        );
        for (position, field) in fields.iter().enumerate() {
            let may_be_date = !self.is_time() || (position == 0 && starts_with_date);
            match (*field, self.parts.label.take()) {
                (Field::Number(number), Some(label)) => self.labelled(label, number)?,
                (Field::Number(number), None) => self.number(number, may_be_date)?,
                (Field::Compound(text), label) => self.compound(text, label, may_be_date)?,
                (Field::Clock(text), None | Some(Keyword::TimeFollows)) => {
                    let (hour, minute, micros) = parse_clock(text).ok_or(Fault::Syntax)?;
                    time_of_day(hour, minute, micros).ok_or(Fault::Overflow)?;
                    self.set_time(hour, minute, micros)?;
                }
                (Field::Offset(digits, is_west), None) => self.offset(digits, is_west)?,
                (Field::Word(word), None) => self.word(word)?,
                _ => return Err(Fault::Syntax),
            }
        }
        require(self.parts.label.is_none())?;
        self.finish()
    }

    fn is_time(&self) -> bool {
        matches!(self.ty, Type::Time | Type::TimeTz)
    }

    fn has_date(&self) -> bool {
        self.parts.year.is_some() && self.parts.month.is_some() && self.parts.day.is_some()
    }

    fn has_no_date(&self) -> bool {
        self.parts
            .year
            .or(self.parts.month)
            .or(self.parts.day)
            .is_none()
    }

    fn set_date(&mut self, days: i64) -> Outcome {
        let date = Civil::from_days(days);
        self.parts.is_year_astronomical = true;
        set(&mut self.parts.year, date.year)?;
        set(&mut self.parts.month, date.month)?;
        set(&mut self.parts.day, date.day)
    }

    fn set_time(&mut self, hour: i64, minute: i64, micros: i64) -> Outcome {
        set(&mut self.parts.hour, hour)?;
        set(&mut self.parts.minute, minute)?;
        set(&mut self.parts.micros, micros)
    }

    fn set_time_of_day(&mut self, time: i64) -> Outcome {
        self.set_time(time / HOUR, time % HOUR / MINUTE, time % MINUTE)
    }

    fn today(&self) -> i64 {
        split(self.env.time_zone().to_local(self.env.transaction_time())).0
    }

    fn labelled(&mut self, label: Keyword, number: &str) -> Outcome {
        let Keyword::Label(unit) = label else {
            return self.compact_time(number);
        };
        let (whole, fraction) = split_fraction(number);
        let value = integer(whole)?;
        let has_fraction = whole != number;
        let parts = &mut self.parts;
        match unit {
            Unit::Julian => {
                self.set_date(value + FIRST_DAY)?;
                if has_fraction {
                    self.set_time_of_day((fraction * DAY as f64) as i64)?;
                }
                Ok(())
            }
            Unit::Second => set(
                &mut parts.micros,
                value * SECOND + fraction_micros(fraction),
            ),
            _ if has_fraction => Err(Fault::Syntax),
            Unit::Year => set(&mut parts.year, value),
            Unit::Month if parts.month.and(parts.hour).is_none() => set(&mut parts.month, value),
            Unit::Day => set(&mut parts.day, value),
            Unit::Hour => set(&mut parts.hour, value),
            _ => set(&mut parts.minute, value),
        }
    }

    fn number(&mut self, number: &str, may_be_date: bool) -> Outcome {
        let has_point = number.contains('.');
        if has_point && may_be_date && self.has_no_date() {
            self.date(number)
        } else if has_point || self.is_time() {
            self.compact_time(number)
        } else if self.has_date() {
            integer(number)?;
            self.compact_time(number)
        } else if number.len() >= 6 && self.has_no_date() {
            let (year, rest) = number.split_at(number.len() - 4);
            self.parts.is_year_short = year.len() == 2;
            set(&mut self.parts.year, integer(year)?)?;
            set(&mut self.parts.month, integer(&rest[..2])?)?;
            set(&mut self.parts.day, integer(&rest[2..])?)
        } else {
            self.date_number(number)
        }
    }

    /// `HHMM` or `HHMMSS`, with an optional fraction.
    fn compact_time(&mut self, number: &str) -> Outcome {
        let (digits, fraction) = split_fraction(number);
        require(matches!(digits.len(), 4 | 6))?;
        let seconds = integer(&format!("0{}", &digits[4..]))?;
        self.set_time(
            integer(&digits[..2])?,
            integer(&digits[2..4])?,
            seconds * SECOND + fraction_micros(fraction),
        )
    }

    /// Takes a number as the year, month or day, going by those before it and by `DateStyle`.
    fn date_number(&mut self, digits: &str) -> Outcome {
        let value = integer(digits)?;
        let order = self.env.output_style().date.order;
        let is_long = digits.len() >= 3;
        let may_be_year = is_long || order == DateOrder::Ymd;
        let parts = &mut self.parts;
        let unit = match (parts.year, parts.month, parts.day) {
            (Some(_), None, None) if digits.len() == 3 && (1..=366).contains(&value) => {
                parts.is_day_of_year = true;
                parts.month = Some(1);
                Unit::Day
            }
            (None, None, None) if may_be_year => Unit::Year,
            (None, None, None) if order == DateOrder::Dmy => Unit::Day,
            (None, None, _) | (Some(_), None, None) => Unit::Month,
            (None, Some(_), None) if parts.is_month_named && may_be_year => Unit::Year,
            // In `08-Jan-1999`, the first number was not the year after all.
            (Some(first), Some(_), None)
                if parts.is_month_named && is_long && parts.is_year_short =>
            {
                parts.day = Some(first);
                Unit::Year
            }
            (_, Some(_), None) => Unit::Day,
            (None, Some(_), Some(_)) => Unit::Year,
            (Some(_), _, Some(_)) => return Err(Fault::Syntax),
        };
        match unit {
            Unit::Year => {
                parts.year = Some(value);
                parts.is_year_short = !is_long;
            }
            Unit::Month => parts.month = Some(value),
            _ => parts.day = Some(value),
        }
        Ok(())
    }

    fn compound(&mut self, text: &str, label: Option<Keyword>, may_be_date: bool) -> Outcome {
        let lacks_day = self.parts.month.and(self.parts.day).is_none();
        if label.is_none() && may_be_date && lacks_day {
            return self.date(text);
        } else if label.is_none() && !text.starts_with(|c: char| c.is_ascii_digit()) {
            return set(&mut self.parts.zone, TimeZone::from_name(text)?);
        }
        // A western offset has joined the number before it.
        let (number, offset) = text.split_once('-').ok_or(Fault::Syntax)?;
        require(self.parts.hour.is_none())?;
        self.offset(offset, true)?;
        self.labelled(label.unwrap_or(Keyword::TimeFollows), number)
    }

    /// A whole date in one field. A month's name is read first, wherever it stands.
    fn date(&mut self, mut rest: &str) -> Outcome {
        require(self.parts.hour.is_none() && self.parts.weekday.is_none())?;
        let mut numbers = Vec::new();
        while !rest.is_empty() {
            take_while(&mut rest, |c| !c.is_ascii_alphanumeric());
            let digits = take_while(&mut rest, |c| c.is_ascii_digit());
            if digits.is_empty() {
                let word = take_while(&mut rest, |c| c.is_ascii_lowercase());
                let Some(Keyword::Month(month)) = Keyword::parse(word) else {
                    return Err(Fault::Syntax);
                };
                self.parts.is_month_named = true;
                set(&mut self.parts.month, month)?;
            } else {
                numbers.push(digits);
            }
            rest = rest.get(1..).unwrap_or_default();
        }
        for digits in numbers {
            self.date_number(digits)?;
        }
        require(self.has_date())
    }

    fn offset(&mut self, digits: &str, is_west: bool) -> Outcome {
        require(!digits.contains(['.', '-']))?;
        let mut digits = digits.to_owned();
        if digits.len() > 2 && !digits.contains(':') {
            digits.insert(digits.len() - 2, ':');
        }
        let seconds = parse_offset(&digits, OFFSET_HOURS_MAX).ok_or(Fault::Displacement)?;
        let east = if is_west { -seconds } else { seconds };
        set(&mut self.parts.zone, TimeZone::fixed(east))
    }

    fn word(&mut self, word: &str) -> Outcome {
        let Some(keyword) = Keyword::parse(word) else {
            let zone = TimeZone::lookup(word).map_err(|_| Fault::Syntax)?;
            return set(&mut self.parts.zone, zone);
        };
        let is_time = self.is_time();
        let parts = &mut self.parts;
        match keyword {
            Keyword::Filler => Ok(()),
            Keyword::IsPm(is_pm) => set(&mut parts.is_pm, is_pm),
            Keyword::IsBc(is_bc) => set(&mut parts.is_bc, is_bc),
            Keyword::DaylightSaving => set(&mut parts.daylight_saving, ()),
            Keyword::Label(_) | Keyword::TimeFollows => {
                parts.label = Some(keyword);
                require(keyword != Keyword::TimeFollows || is_time || self.has_date())
            }
            Keyword::MidnightUtc => {
                set(&mut parts.zone, TimeZone::default())?;
                self.set_time_of_day(0)
            }
            Keyword::Now => {
                let now = self.env.transaction_time();
                let zone = TimeZone::fixed(self.env.time_zone().offset_at(now));
                let (days, time) = split(zone.to_local(now));
                set(&mut parts.zone, zone)?;
                self.set_date(days)?;
                self.set_time_of_day(time)
            }
            _ if is_time => Err(Fault::Syntax),
            Keyword::Weekday => set(&mut parts.weekday, ()),
            Keyword::Epoch => set(&mut parts.constant, UNIX_EPOCH),
            Keyword::Infinity(true) => set(&mut parts.constant, i64::MIN),
            Keyword::Infinity(false) => set(&mut parts.constant, i64::MAX),
            Keyword::RelativeDay(days) => self.set_date(self.today() + days),
            Keyword::Month(month) => {
                // In `8 Jan`, the first number was not the month after all.
                if !parts.is_month_named && parts.day.is_none() {
                    parts.day = parts.month.take_if(|first| (1..=31).contains(first));
                }
                parts.is_month_named = true;
                set(&mut parts.month, month)
            }
        }
    }

    /// The date, if it is complete.
    fn days(&self) -> Outcome<Option<i64>> {
        let parts = &self.parts;
        let year = match parts.year {
            None => None,
            Some(year) if parts.is_year_astronomical => Some(year),
            Some(year) if parts.is_year_short && parts.is_bc != Some(true) => {
                Some(year + if year < 70 { 2000 } else { 1900 })
            }
            Some(0) => return Err(Fault::Overflow),
            Some(year) if parts.is_bc == Some(true) => Some(1 - year),
            Some(year) => Some(year),
        };
        let days = match (year, parts.month, parts.day) {
            (Some(year), _, Some(day)) if parts.is_day_of_year => {
                days_from_civil(year, 1, 1).map(|first| first + day - 1)
            }
            (Some(year), Some(month), Some(day)) => days_from_civil(year, month, day),
            (_, None | Some(1..=12), None | Some(1..=31)) => return Ok(None),
            _ => None,
        };
        days.map(Some).ok_or(Fault::Overflow)
    }

    fn time(&self) -> Outcome<i64> {
        let hour = match (self.parts.hour.unwrap_or(0), self.parts.is_pm) {
            (hour, None) => hour,
            (hour @ ..=12, Some(is_pm)) => hour % 12 + 12 * i64::from(is_pm),
            _ => return Err(Fault::Overflow),
        };
        let minute = self.parts.minute.unwrap_or(0);
        time_of_day(hour, minute, self.parts.micros.unwrap_or(0)).ok_or(Fault::Overflow)
    }

    fn zone(&self) -> Outcome<TimeZone> {
        match (self.parts.zone, self.parts.daylight_saving) {
            (zone, None) => Ok(zone.unwrap_or_else(|| self.env.time_zone())),
            (Some(zone), _) if !zone.varies() => Ok(TimeZone::fixed(zone.offset_at(0) + 3600)),
            _ => Err(Fault::Syntax),
        }
    }

    fn finish(&self) -> Outcome<Datum> {
        let days = self.days()?;
        let time = self.time()?;
        let zone = self.zone()?;
        if let Some(micros) = self.parts.constant {
            let from = match self.ty {
                Type::Date => Type::Timestamp,
                ty => ty,
            };
            return Ok(cast(Datum::Timestamp(micros), from, self.ty, self.env)?);
        } else if self.is_time() {
            return self.finish_time(days, time, zone);
        }
        let days = days.ok_or(Fault::Syntax)?;
        Ok(match self.ty {
            Type::Date => Datum::Date(check_date(days)?),
            Type::Timestamp => Datum::Timestamp(timestamp(days, time)?),
            // The local time can be out of range while the instant is not.
            _ => {
                let local = i128::from(days) * i128::from(DAY) + i128::from(time);
                let is_near_range = i64::try_from(local.abs() + i128::from(2 * DAY)).is_ok();
                if !is_near_range {
                    check_timestamp(local)?;
                }
                Datum::Timestamp(zone.to_utc(local as i64)?)
            }
        })
    }

    fn finish_time(&self, days: Option<i64>, time: i64, zone: TimeZone) -> Outcome<Datum> {
        let parts = &self.parts;
        require(parts.hour.and(parts.minute).and(parts.micros).is_some())?;
        require(days.is_some() || self.has_no_date())?;
        require(days.is_some() || !parts.zone.is_some_and(TimeZone::varies))?;
        if self.ty == Type::Time {
            return Ok(Datum::Time(time));
        }
        let local = timestamp(days.unwrap_or_else(|| self.today()), time)?;
        let offset = (local - zone.to_utc(local)?) / SECOND;
        Ok(ZonedTime { time, offset }.into())
    }
}
