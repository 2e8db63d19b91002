//! Dates, times and timestamps in the proleptic Gregorian calendar, and their ISO output.
//!
//! Years are astronomical: year 0 is 1 BC.

mod abbreviations;
mod fields;
mod interval;
mod parse;
mod style;
mod unit;
mod zone;
mod zoned_time;

use chrono::{Datelike, NaiveDate, TimeDelta};

pub(crate) use fields::take_while;
pub use interval::Interval;
pub(crate) use parse::{OFFSET_HOURS_MAX, parse};
use style::DateOrder;
pub use style::{DateStyle, IntervalStyle};
pub(crate) use unit::Unit;
pub use zone::TimeZone;
pub(crate) use zone::format_offset;
pub(crate) use zoned_time::{FORMAT as ZONED_TIME_FORMAT, ZonedTime};

pub(crate) use self::zone::{abbreviations_at, zones_at};
use crate::Result;
use crate::error::ensure;

pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;
/// 1970-01-01 as a timestamp.
pub(crate) const UNIX_EPOCH: i64 = -10_957 * DAY;
/// 4714-11-24 BC, Julian day 0, is the first date and timestamp.
pub(crate) const FIRST_DAY: i64 = -2_451_545;
/// 5874898-01-01
const DATE_END: i64 = 2_145_031_949;
/// 294277-01-01
const TIMESTAMP_END: i64 = 106_751_983 * DAY;
const DAYS_PER_400_YEARS: i64 = 146_097;
const EPOCH: NaiveDate = NaiveDate::from_ymd_opt(2000, 1, 1).unwrap();

pub(crate) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(crate) const WEEKDAYS: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];

/// The current time as a timestamp.
pub fn now() -> i64 {
    chrono::Utc::now().timestamp_micros() + UNIX_EPOCH
}

/// A calendar date.
pub(crate) struct Civil {
    pub(crate) year: i64,
    pub(crate) month: i64,
    pub(crate) day: i64,
    /// The same day of the 400-year cycle that starts in 2000. SQL has more years than `chrono`
    /// does.
    pub(crate) in_cycle: NaiveDate,
}

impl Civil {
    pub(crate) fn from_days(days: i64) -> Self {
        let in_cycle = EPOCH + TimeDelta::days(days.rem_euclid(DAYS_PER_400_YEARS));
        let year = i64::from(in_cycle.year()) + 400 * days.div_euclid(DAYS_PER_400_YEARS);
        Self {
            year,
            month: in_cycle.month().into(),
            day: in_cycle.day().into(),
            in_cycle,
        }
    }

    pub(crate) fn iso_year(&self) -> i64 {
        self.year + i64::from(self.in_cycle.iso_week().year() - self.in_cycle.year())
    }

    /// The year as it is printed, and the suffix for its era.
    fn year_of_era(&self) -> (i64, &'static str) {
        if self.year > 0 {
            (self.year, "")
        } else {
            (1 - self.year, " BC")
        }
    }

    fn format(&self, time: &str) -> String {
        let (year, era) = self.year_of_era();
        format!("{year:04}-{:02}-{:02}{time}{era}", self.month, self.day)
    }
}

/// Days since 2000-01-01, if the date exists.
pub(crate) fn days_from_civil(year: i64, month: i64, day: i64) -> Option<i64> {
    let year = i32::try_from(year).ok()?;
    let in_cycle = NaiveDate::from_ymd_opt(
        2000 + year.rem_euclid(400),
        month.try_into().ok()?,
        day.try_into().ok()?,
    )?;
    Some((in_cycle - EPOCH).num_days() + i64::from(year.div_euclid(400) - 5) * DAYS_PER_400_YEARS)
}

/// Microseconds since midnight, if the time exists. A leap second and 24:00:00 do.
pub(crate) fn time_of_day(hour: i64, minute: i64, micros: i64) -> Option<i64> {
    matches!((hour, minute, micros), (0..=24, 0..60, 0..=MINUTE))
        .then(|| hour * HOUR + minute * MINUTE + micros)
        .filter(|&time| time <= DAY)
}

pub(crate) fn is_finite(timestamp: i64) -> bool {
    !matches!(timestamp, i64::MIN | i64::MAX)
}

pub(crate) fn check_date(days: i64) -> Result<i32> {
    ensure!(
        (FIRST_DAY..DATE_END).contains(&days),
        DATETIME_FIELD_OVERFLOW,
        "date out of range"
    );
    Ok(days as i32)
}

pub(crate) fn check_timestamp(micros: i128) -> Result<i64> {
    ensure!(
        (i128::from(FIRST_DAY * DAY)..TIMESTAMP_END.into()).contains(&micros),
        DATETIME_FIELD_OVERFLOW,
        "timestamp out of range"
    );
    Ok(micros as i64)
}

pub(crate) fn timestamp(days: i64, micros: i64) -> Result<i64> {
    check_timestamp(i128::from(days) * i128::from(DAY) + i128::from(micros))
}

/// Splits a timestamp into a date and a time.
pub(crate) fn split(timestamp: i64) -> (i64, i64) {
    (timestamp.div_euclid(DAY), timestamp.rem_euclid(DAY))
}

/// The start of a date, which may be infinite.
pub(crate) fn midnight(days: i32) -> Result<i64> {
    match days {
        i32::MIN => Ok(i64::MIN),
        i32::MAX => Ok(i64::MAX),
        _ => timestamp(days.into(), 0),
    }
}

pub(crate) fn format_date(days: i32) -> String {
    match days {
        i32::MIN => "-infinity".into(),
        i32::MAX => "infinity".into(),
        _ => Civil::from_days(days.into()).format(""),
    }
}

pub(crate) fn format_time(micros: u64) -> String {
    let seconds = micros / SECOND as u64;
    let fraction = micros % SECOND as u64;
    let text = format!(
        "{:02}:{:02}:{:02}.{fraction:06}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );
    text.trim_end_matches('0').trim_end_matches('.').into()
}

/// JSON puts a `T` before the time, and always shows the minutes of the offset.
pub(crate) fn format_timestamp(micros: i64, zone: Option<TimeZone>, for_json: bool) -> String {
    if !is_finite(micros) {
        return format_date(if micros < 0 { i32::MIN } else { i32::MAX });
    }
    let offset = zone.map(|zone| zone.offset_at(micros));
    let (days, time) = split(micros.saturating_add(offset.unwrap_or(0) * SECOND));
    let offset = offset
        .map(|offset| format_offset(offset, for_json))
        .unwrap_or_default();
    Civil::from_days(days).format(&format!(
        "{}{}{offset}",
        if for_json { 'T' } else { ' ' },
        format_time(time as u64)
    ))
}
