//! `to_char` of timestamps and intervals.

use chrono::Datelike;

use super::date_pattern::{Pattern, Token, tokenize};
use super::{in_case_of, ordinal_suffix, roman};
use crate::datetime::{
    Civil, FIRST_DAY, HOUR, MINUTE, MONTHS, SECOND, WEEKDAYS, days_from_civil, split,
};
use crate::error::error;
use crate::{Interval, Result, TimeZone};

/// The fields of a timestamp, or the counts of an interval, which may be negative.
struct Fields {
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    time: i64,
    /// Days since 2000-01-01. An interval is taken for a date.
    days: i64,
    is_interval: bool,
    /// Seconds east of UTC, and the abbreviation.
    zone: (i64, String),
}

/// The timestamp must be finite.
pub(crate) fn format_timestamp(
    micros: i64,
    zone: Option<TimeZone>,
    template: &str,
) -> Result<String> {
    let (days, time) = split(zone.unwrap_or_default().to_local(micros));
    let date = Civil::from_days(days);
    let zone = zone.map(|zone| (zone.offset_at(micros), zone.abbreviation_at(micros)));
    let fields = Fields {
        year: date.year,
        month: date.month,
        day: date.day,
        day_of_year: date.in_cycle.ordinal().into(),
        time,
        days,
        is_interval: false,
        zone: zone.unwrap_or_default(),
    };
    fields.format(template)
}

pub(crate) fn format_interval(interval: Interval, template: &str) -> Result<String> {
    let months = i64::from(interval.months);
    let day = i64::from(interval.days);
    let first_day = days_from_civil(
        (months - 1).div_euclid(12),
        (months - 1).rem_euclid(12) + 1,
        1,
    );
    let fields = Fields {
        year: months / 12,
        month: months % 12,
        day,
        day_of_year: months * 30 + day,
        time: interval.micros,
        days: first_day.unwrap_or(0) + day - 1,
        is_interval: true,
        zone: Default::default(),
    };
    fields.format(template)
}

impl Fields {
    fn format(&self, template: &str) -> Result<String> {
        let mut out = String::new();
        for token in tokenize(template)? {
            match token {
                Token::Separator(next) | Token::Text(next) | Token::Quoted(next) => out.push(next),
                Token::Pattern(pattern) if let Some(digits) = self.number(pattern) => {
                    out += &digits;
                    out.extend(pattern.ordinal.map(|case| ordinal_suffix(&digits, case)));
                }
                Token::Pattern(pattern) => out += &self.word(pattern)?,
            }
        }
        Ok(out)
    }

    /// There is no year 0 in a date.
    fn printed_year(&self, year: i64) -> i64 {
        if self.is_interval || year > 0 {
            year
        } else {
            1 - year
        }
    }

    fn number(&self, pattern: Pattern) -> Option<String> {
        let name = pattern.name;
        let date = Civil::from_days(self.days);
        let weekday = date.in_cycle.weekday();
        let iso_week = i64::from(date.in_cycle.iso_week().week());
        let hours = self.time / HOUR;
        // The digits of `whole` decide whether the width has room for a minus.
        let signed = |value: i64, width: usize, whole: i64| (value, width + usize::from(whole < 0));
        let plain = |value: i64, width: usize| signed(value, width, value);
        let (value, width) = match name {
            "HH" | "HH12" if hours % 12 == 0 => signed(12, 2, hours),
            "HH" | "HH12" => plain(hours % 12, 2),
            "HH24" => plain(hours, 2),
            "MI" => plain(self.time % HOUR / MINUTE, 2),
            "SS" => plain(self.time % MINUTE / SECOND, 2),
            "SSSS" | "SSSSS" => (self.time / SECOND, 0),
            "MS" | "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
                let digits = fraction_digits(name);
                let fraction = self.time % SECOND / 10_i64.pow(6 - digits as u32);
                return Some(format!("{fraction:0digits$}"));
            }
            "MM" => plain(self.month, 2),
            "DDD" => (self.day_of_year, 3),
            "IDDD" => (
                (iso_week - 1) * 7 + i64::from(weekday.number_from_monday()),
                3,
            ),
            "DD" => (self.day, 2),
            "D" if !self.is_interval => (weekday.number_from_sunday().into(), 0),
            "ID" if !self.is_interval => (weekday.number_from_monday().into(), 0),
            "WW" => ((self.day_of_year - 1) / 7 + 1, 2),
            "IW" => (iso_week, 2),
            "W" => ((self.day - 1) / 7 + 1, 0),
            "Q" if self.month != 0 => ((self.month - 1) / 3 + 1, 0),
            "J" => (self.days - FIRST_DAY, 0),
            "CC" if self.is_interval => plain(self.year / 100, 2),
            "CC" if self.year > 0 => plain((self.year - 1) / 100 + 1, 2),
            "CC" => plain(self.year / 100 - 1, 2),
            "Y,YYY" => {
                let year = self.printed_year(self.year);
                return Some(format!("{},{:03}", year / 1000, year % 1000));
            }
            "YYYY" | "YYY" | "YY" | "Y" | "IYYY" | "IYY" | "IY" | "I" => {
                let calendar_year = self.printed_year(self.year);
                let year = if name.starts_with('I') {
                    self.printed_year(date.iso_year())
                } else {
                    calendar_year
                };
                match name.len() {
                    1 => (year % 10, 0),
                    4 => signed(year, 4, calendar_year),
                    digits => signed(year % 10_i64.pow(digits as u32), digits, calendar_year),
                }
            }
            _ => return None,
        };
        let width = if pattern.is_unpadded { 0 } else { width };
        Some(format!("{value:0width$}"))
    }

    fn word(&self, pattern: Pattern) -> Result<String> {
        let is_pm = self.time / HOUR % 24 >= 12;
        let (offset, abbreviation) = &self.zone;
        let sign = if *offset < 0 { '-' } else { '+' };
        let zone_hours = offset.abs() / 3600;
        let zone_minutes = offset.abs() / 60 % 60;
        let weekday = Civil::from_days(self.days).in_cycle.weekday();
        let weekday = WEEKDAYS[weekday.num_days_from_sunday() as usize];
        let month = MONTHS[(self.month - 1).rem_euclid(12) as usize];
        let name_width = if pattern.is_translated { 0 } else { 9 };
        let choice = |is_second: bool, words: [&str; 2]| (words[usize::from(is_second)].into(), 0);
        let (word, width): (String, usize) = match pattern.name {
            "FX" | "Q" => Default::default(),
            "AM" | "PM" => choice(is_pm, ["AM", "PM"]),
            "A.M." | "P.M." => choice(is_pm, ["A.M.", "P.M."]),
            "RM" => match (self.month, self.year) {
                (0, 0) => Default::default(),
                (0, ..0) => (roman(1), 4),
                (0, _) => (roman(12), 4),
                (month @ ..0, _) => (roman(13 + month), 4),
                (month, _) => (roman(month), 4),
            },
            _ if self.is_interval => {
                return Err(error!(
                    INVALID_DATETIME_FORMAT,
                    "invalid format specification for an interval value"
                )
                .with_hint("Intervals are not tied to specific calendar dates."));
            }
            "AD" | "BC" => choice(self.year <= 0, ["AD", "BC"]),
            "A.D." | "B.C." => choice(self.year <= 0, ["A.D.", "B.C."]),
            "MONTH" => (month.into(), name_width),
            "MON" => (month[..3].into(), 0),
            "DAY" => (weekday.into(), name_width),
            "DY" => (weekday[..3].into(), 0),
            "TZ" => (abbreviation.clone(), 0),
            "TZH" => (format!("{sign}{zone_hours:02}"), 0),
            "TZM" => (format!("{zone_minutes:02}"), 0),
            _ => {
                let digits = if pattern.is_unpadded { 0 } else { 2 };
                let mut text = format!("{sign}{zone_hours:0digits$}");
                text.extend((offset % 3600 != 0).then(|| format!(":{zone_minutes:02}")));
                (text, 0)
            }
        };
        let width = if pattern.is_unpadded { 0 } else { width };
        Ok(format!("{:width$}", in_case_of(&word, pattern.written)))
    }
}

/// The decimals of a second that `MS`, `US` or `FF1` to `FF6` stands for.
pub(super) fn fraction_digits(name: &str) -> usize {
    match name.as_bytes() {
        b"MS" => 3,
        [b'F', b'F', digit] => usize::from(digit - b'0'),
        _ => 6,
    }
}
