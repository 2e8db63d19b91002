//! Reads a date and time by a template, for `to_date`, `to_timestamp` and `jsonpath`.

use chrono::Datelike;

use super::date_output::fraction_digits;
use super::date_pattern::{Pattern, Token, is_separator, tokenize};
use super::roman;
use crate::datetime::{
    Civil, FIRST_DAY, MONTHS, OFFSET_HOURS_MAX, SECOND, WEEKDAYS, days_from_civil, take_while,
    time_of_day,
};
use crate::error::{ensure, error};
use crate::{Error, Result};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Strictness {
    /// Separators need not match, and spaces are skipped.
    Loose,
    /// After `FX`, each character of the template takes one of the input.
    Fixed,
    /// The SQL standard: those characters must be equal, and nothing may be left over.
    Standard,
}

pub(crate) struct Parsed {
    /// Since 2000-01-01.
    pub(crate) days: i64,
    pub(crate) time: i64,
    /// Seconds east of UTC.
    pub(crate) offset: Option<i64>,
    /// The decimals of a second to which `FF1` to `FF6` round.
    pub(crate) precision: Option<i32>,
    /// Whether the template has patterns for a date.
    pub(crate) has_date: bool,
    pub(crate) has_time: bool,
}

/// What the input gave. As in PostgreSQL, zero counts as not given.
#[derive(Default)]
struct Fields {
    year: i64,
    /// The year has at most two digits, so `century` can complete it.
    is_year_short: bool,
    century: i64,
    is_bc: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// 1 is Sunday.
    weekday: i64,
    week: i64,
    week_of_month: i64,
    julian: i64,
    /// Whether the date is one of ISO weeks. It cannot be of both kinds.
    is_iso: Option<bool>,
    hour: i64,
    is_12_hour_clock: bool,
    is_pm: i64,
    minute: i64,
    second: i64,
    second_of_day: i64,
    millis: i64,
    micros: i64,
    precision: Option<i32>,
    zone_sign: i64,
    zone_hours: i64,
    zone_minutes: i64,
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
    strictness: Strictness,
    /// Characters that were skipped beyond those that the template has.
    skipped: i64,
    fields: Fields,
}

fn invalid(message: impl std::fmt::Display) -> Error {
    error!(INVALID_DATETIME_FORMAT, "{message}")
}

pub(crate) fn parse_timestamp(
    text: &str,
    template: &str,
    strictness: Strictness,
) -> Result<Parsed> {
    let tokens = tokenize(template)?;
    let is_standard = strictness == Strictness::Standard;
    let mut reader = Reader {
        text,
        rest: text,
        strictness,
        skipped: 0,
        fields: Fields::default(),
    };
    let (mut has_date, mut has_time) = (false, false);
    for (position, token) in tokens.iter().enumerate() {
        if reader.rest.is_empty() {
            ensure!(
                !is_standard,
                INVALID_DATETIME_FORMAT,
                "input string is too short for datetime format"
            );
            break;
        }
        let Token::Pattern(pattern) = *token else {
            if position == 0 {
                reader.skip_spaces();
            }
            reader.literal(token)?;
            continue;
        };
        if pattern.name == "FX" {
            reader.strictness = if is_standard {
                strictness
            } else {
                Strictness::Fixed
            };
            continue;
        }
        let is_followed_by_digits = match tokens.get(position + 1) {
            Some(Token::Pattern(next)) => next.is_number(),
            Some(Token::Text(next) | Token::Quoted(next)) => next.is_ascii_digit(),
            _ => false,
        };
        let is_time = ["HH", "MI", "SS", "MS", "US", "FF", "AM", "PM", "A.M", "P.M"]
            .iter()
            .any(|prefix| pattern.name.starts_with(prefix));
        has_time |= is_time;
        has_date |= !is_time && !pattern.name.starts_with("TZ");
        reader.skip_spaces();
        reader.pattern(pattern, is_followed_by_digits)?;
        reader.skipped = 0;
        reader.skip_spaces();
    }
    ensure!(
        !is_standard || reader.rest.trim_ascii().is_empty(),
        INVALID_DATETIME_FORMAT,
        "trailing characters remain in input string after datetime format"
    );
    let fields = reader.fields;
    let out_of_range = || {
        error!(
            DATETIME_FIELD_OVERFLOW,
            "date/time field value out of range: \"{text}\""
        )
    };
    let time = fields.time()?;
    Ok(Parsed {
        days: fields.days()?.ok_or_else(out_of_range)?,
        time: time.ok_or_else(out_of_range)?,
        offset: fields.offset(text)?,
        precision: fields.precision,
        has_date,
        has_time,
    })
}

impl Reader<'_> {
    fn skip_spaces(&mut self) {
        if self.strictness == Strictness::Loose {
            self.skipped += take_while(&mut self.rest, |c| c.is_ascii_whitespace()).len() as i64;
        }
    }

    fn skip_character(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let skipped = chars.next();
        self.rest = chars.as_str();
        skipped
    }

    fn literal(&mut self, token: &Token) -> Result<()> {
        match (self.strictness, token) {
            (Strictness::Standard, Token::Separator(next) | Token::Text(next))
                if !"-./,':; ".contains(*next) =>
            {
                return Err(invalid(format_args!(
                    "invalid datetime format separator: \"{next}\""
                )));
            }
            (Strictness::Standard, Token::Separator(next) | Token::Quoted(next)) => {
                if self.skip_character() != Some(*next) {
                    return Err(invalid(format_args!(
                        "unmatched format character \"{next}\""
                    )));
                }
            }
            (Strictness::Loose, Token::Separator(_)) if !self.rest.starts_with(is_separator) => {
                self.skipped -= 1;
            }
            // A space that was skipped stands for this character.
            (Strictness::Loose, Token::Text(_) | Token::Quoted(_)) if self.skipped > 0 => {
                self.skipped -= 1;
            }
            _ => _ = self.skip_character(),
        }
        Ok(())
    }

    fn pattern(&mut self, pattern: Pattern, is_followed_by_digits: bool) -> Result<()> {
        let name = pattern.name;
        let is_iso = match name {
            "IDDD" | "ID" | "IW" | "IYYY" | "IYY" | "IY" | "I" => Some(true),
            "DDD" | "DD" | "D" | "MM" | "MONTH" | "MON" | "RM" | "WW" | "W" => Some(false),
            _ => name.starts_with('Y').then_some(false),
        };
        if is_iso.is_some_and(|is_iso| *self.fields.is_iso.get_or_insert(is_iso) != is_iso) {
            return Err(invalid("invalid combination of date conventions"));
        }
        let has_fixed_width =
            is_followed_by_digits && !pattern.is_unpadded && pattern.ordinal.is_none();
        let value = self.value(pattern, has_fixed_width)?;
        if pattern.ordinal.is_some() && pattern.is_number() {
            self.skip_character();
            self.skip_character();
        }
        let fields = &mut self.fields;
        fields.is_12_hour_clock |= matches!(name, "HH" | "HH12" | "AM" | "PM" | "A.M." | "P.M.");
        let field = match name {
            "Q" => return Ok(()),
            "AM" | "PM" | "A.M." | "P.M." => &mut fields.is_pm,
            "AD" | "BC" | "A.D." | "B.C." => &mut fields.is_bc,
            "HH" | "HH12" | "HH24" => &mut fields.hour,
            "MI" => &mut fields.minute,
            "SS" => &mut fields.second,
            "SSSS" | "SSSSS" => &mut fields.second_of_day,
            "MS" => &mut fields.millis,
            "US" => &mut fields.micros,
            _ if name.starts_with("FF") => {
                fields.precision = Some(fraction_digits(name) as i32);
                &mut fields.micros
            }
            "TZH" => &mut fields.zone_hours,
            "TZM" => {
                fields.zone_sign |= 1;
                &mut fields.zone_minutes
            }
            "MONTH" | "MON" | "MM" | "RM" => &mut fields.month,
            "DAY" | "DY" | "D" | "ID" => &mut fields.weekday,
            "DDD" | "IDDD" => &mut fields.day_of_year,
            "DD" => &mut fields.day,
            "WW" | "IW" => &mut fields.week,
            "W" => &mut fields.week_of_month,
            "CC" => &mut fields.century,
            "J" => &mut fields.julian,
            _ => {
                fields.is_year_short = name.len() <= 2;
                &mut fields.year
            }
        };
        ensure!(
            *field == 0 || *field == value,
            INVALID_DATETIME_FORMAT,
            "conflicting values for \"{}\" field in formatting string",
            pattern.written
        );
        *field = value;
        Ok(())
    }

    fn value(&mut self, pattern: Pattern, has_fixed_width: bool) -> Result<i64> {
        let name = pattern.name;
        let width = match name {
            "AM" | "PM" => return self.word(pattern, &["am", "pm"]),
            "A.M." | "P.M." => return self.word(pattern, &["a.m.", "p.m."]),
            "AD" | "BC" => return self.word(pattern, &["ad", "bc"]),
            "A.D." | "B.C." => return self.word(pattern, &["a.d.", "b.c."]),
            "MONTH" => return Ok(self.word(pattern, &MONTHS)? + 1),
            "MON" => return Ok(self.word(pattern, &MONTHS.map(|name| &name[..3]))? + 1),
            "DAY" => return Ok(self.word(pattern, &WEEKDAYS)? + 1),
            "DY" => return Ok(self.word(pattern, &WEEKDAYS.map(|name| &name[..3]))? + 1),
            "RM" => return Ok(self.word(pattern, &Vec::from_iter((1..=12).map(roman)))? + 1),
            "Y,YYY" => return self.year_with_comma(),
            "TZ" | "OF" => {
                return Err(error!(
                    FEATURE_NOT_SUPPORTED,
                    "formatting field \"{}\" is only supported in to_char", pattern.written
                ));
            }
            "TZH" => {
                self.zone_sign();
                2
            }
            "HH12" | "HH24" | "TZM" => 2,
            "IDDD" => 3,
            "ID" => 1,
            "MS" | "US" => fraction_digits(name),
            _ if name.starts_with("FF") => fraction_digits(name),
            _ => name.len(),
        };
        let before = self.rest.len();
        let value = self.integer(pattern, has_fixed_width.then_some(width))?;
        let length = (before - self.rest.len()) as u32;
        Ok(match name {
            "MS" => value * 10_i64.pow(3_u32.saturating_sub(length)),
            _ if name == "US" || name.starts_with("FF") => {
                value * 10_i64.pow(6_u32.saturating_sub(length))
            }
            "ID" if value >= 7 => 1,
            "ID" => value + 1,
            // A partial year is the one nearest to 2020.
            "YYY" | "YY" | "Y" | "IYY" | "IY" | "I" if length < 4 => match value {
                ..70 | 100..520 => value + 2000,
                70..100 => value + 1900,
                _ => value + 1000,
            },
            _ => value,
        })
    }

    fn zone_sign(&mut self) {
        // A minus may have been taken for a separator.
        let consumed = &self.text[..self.text.len() - self.rest.len()];
        let is_west = if self.rest.starts_with(['+', '-', ' ']) {
            self.skip_character() == Some('-')
        } else {
            self.skipped > 0 && consumed.ends_with('-')
        };
        self.fields.zone_sign = if is_west { -1 } else { 1 };
    }

    /// The position of the longest word with which the input starts.
    fn word(&mut self, pattern: Pattern, words: &[impl AsRef<str>]) -> Result<i64> {
        let starts_with = |word: &str| {
            let start = self.rest.get(..word.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        let found = (0..)
            .zip(words.iter().map(AsRef::as_ref))
            .filter(|(_, word)| starts_with(word))
            .max_by_key(|(_, word)| word.len());
        let (position, word) = found.ok_or_else(|| self.invalid_value(pattern))?;
        self.rest = &self.rest[word.len()..];
        Ok(position)
    }

    fn invalid_value(&self, pattern: Pattern) -> Error {
        let value = self.rest.split(' ').next().unwrap_or_default();
        invalid(format_args!(
            "invalid value \"{value}\" for \"{}\"",
            pattern.written
        ))
    }

    fn integer(&mut self, pattern: Pattern, width: Option<usize>) -> Result<i64> {
        self.rest = self.rest.trim_ascii_start();
        let sign = usize::from(self.rest.starts_with(['+', '-']));
        let digits = self.rest[sign..].bytes().take_while(u8::is_ascii_digit);
        let available = sign + digits.count();
        let length = width.unwrap_or(available);
        if length > available || length == sign {
            return Err(self.invalid_value(pattern));
        }
        let (number, rest) = self.rest.split_at(length);
        self.rest = rest;
        number.parse::<i32>().map(i64::from).map_err(|_| {
            error!(
                DATETIME_FIELD_OVERFLOW,
                "value for \"{}\" in source string is out of range", pattern.written
            )
        })
    }

    fn year_with_comma(&mut self) -> Result<i64> {
        let mut read = || {
            let thousands = take_while(&mut self.rest, |c| c.is_ascii_digit());
            let rest = self.rest.strip_prefix(',')?;
            let length = rest.bytes().take(3).take_while(u8::is_ascii_digit).count();
            self.rest = &rest[length..];
            Some(
                i64::from(thousands.parse::<i32>().ok()?) * 1000
                    + rest[..length].parse::<i64>().ok()?,
            )
        };
        read().ok_or_else(|| invalid("invalid input string for \"Y,YYY\""))
    }
}

fn given(value: i64) -> Option<i64> {
    (value != 0).then_some(value)
}

impl Fields {
    /// `None` if a field is out of range.
    fn time(&self) -> Result<Option<i64>> {
        let mut hour = given(self.hour).unwrap_or(self.second_of_day / 3600);
        let minute = given(self.minute).unwrap_or(self.second_of_day / 60 % 60);
        let second = given(self.second).unwrap_or(self.second_of_day % 60);
        let fraction = self.millis * 1000 + self.micros;
        if self.is_12_hour_clock {
            ensure!(
                (1..=12).contains(&hour),
                INVALID_DATETIME_FORMAT,
                "hour \"{hour}\" is invalid for the 12-hour clock"
            );
            hour = hour % 12 + 12 * self.is_pm;
        }
        let is_in_range = hour < 24 && (0..60).contains(&second) && (0..SECOND).contains(&fraction);
        Ok(time_of_day(hour, minute, second * SECOND + fraction).filter(|_| is_in_range))
    }

    /// Year 0, which is 1 BC, if none is given.
    fn astronomical_year(&self) -> i64 {
        let era = if self.is_bc == 0 { 1 } else { -1 };
        let century = self.century * era;
        let year = if century == 0 || (self.year != 0 && !self.is_year_short) {
            self.year * era
        } else if self.year == 0 {
            century * 100 - if century > 0 { 99 } else { 0 }
        } else {
            let year_of_century = given(self.year % 100).unwrap_or(100);
            century.signum() * ((century.abs() - 1) * 100 + year_of_century)
        };
        year + i64::from(year < 0)
    }

    /// `None` if a field is out of range.
    fn days(&self) -> Result<Option<i64>> {
        let is_iso = self.is_iso == Some(true);
        let year = self.astronomical_year();
        let iso_start = days_from_civil(year, 1, 4).map(|days| {
            days - i64::from(
                Civil::from_days(days)
                    .in_cycle
                    .weekday()
                    .num_days_from_monday(),
            )
        });
        let mut day_of_year = given(self.day_of_year);
        let mut computed = given(self.julian).map(|julian| julian + FIRST_DAY);
        match given(self.week) {
            Some(week) if is_iso => {
                let from_monday = given(self.weekday).map_or(0, |day| (day + 5) % 7);
                computed = iso_start.map(|start| start + (week - 1) * 7 + from_monday);
                day_of_year = None;
            }
            Some(week) => day_of_year = Some((week - 1) * 7 + 1),
            None => {}
        }
        let (year, month, day) = computed
            .map(Civil::from_days)
            .map_or((year, 1, 1), |date| (date.year, date.month, date.day));
        let mut month = given(self.month).unwrap_or(month);
        let week_start = given(self.week_of_month).map(|week| (week - 1) * 7 + 1);
        let mut day = week_start.or(given(self.day)).unwrap_or(day);
        if let Some(day_of_year) = day_of_year.filter(|_| month <= 1 || day <= 1) {
            ensure!(
                year != 0 || self.is_bc != 0,
                INVALID_DATETIME_FORMAT,
                "cannot calculate day of year without year information"
            );
            if is_iso {
                return Ok(iso_start.map(|start| start + day_of_year - 1));
            }
            let date = days_from_civil(year, 1, 1)
                .map(|first| Civil::from_days(first + day_of_year - 1))
                .filter(|date| date.year == year);
            let Some(date) = date else { return Ok(None) };
            month = if month <= 1 { date.month } else { month };
            day = if day <= 1 { date.day } else { day };
        }
        Ok(days_from_civil(year, month, day))
    }

    fn offset(&self, text: &str) -> Result<Option<i64>> {
        ensure!(
            (0..=OFFSET_HOURS_MAX).contains(&self.zone_hours)
                && (0..60).contains(&self.zone_minutes),
            INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
            "time zone displacement out of range: \"{text}\""
        );
        Ok(
            given(self.zone_sign)
                .map(|sign| sign * (self.zone_hours * 60 + self.zone_minutes) * 60),
        )
    }
}
