//! Time zones. Offsets are in seconds east of UTC.

use std::fmt;

use chrono::{DateTime, Datelike, NaiveDate, Offset, TimeZone as _};
use chrono_tz::{TZ_VARIANTS, Tz, TzOffset};

use super::{
    Civil, DAY, EPOCH, SECOND, UNIX_EPOCH, abbreviations, check_timestamp, is_finite, split,
};
use crate::error::error;
use crate::{Env, Result, Type};

/// `chrono-tz` lists transitions up to this year.
const LAST_LISTED_YEAR: i32 = 2099;
const MAX_OFFSET_HOURS: i64 = 167;

/// A zone of the IANA database, or a fixed offset. The default is UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeZone {
    rules: Option<Tz>,
    fixed_offset: i64,
}

impl TimeZone {
    /// Whether its offset has depended on the date.
    pub(super) fn varies(self) -> bool {
        self.rules
            .is_some_and(|rules| rules.name().contains('/') && !rules.name().starts_with("Etc/"))
    }

    /// Parses the `TimeZone` setting: a name, a number of hours east, or a POSIX offset, which
    /// counts west.
    pub fn parse(text: &str) -> Result<Self> {
        let hours = text
            .parse::<f64>()
            .ok()
            .filter(|hours| hours.abs() <= MAX_OFFSET_HOURS as f64);
        hours.map_or_else(
            || Self::from_name(text),
            |hours| Ok(Self::fixed((hours * 3600.0) as i64)),
        )
    }

    /// Parses a zone in a value or in `AT TIME ZONE`, where abbreviations take precedence.
    pub(crate) fn lookup(text: &str) -> Result<Self> {
        match abbreviations::fixed_offset(text) {
            Some(offset) => Ok(Self::fixed(offset)),
            None => Self::from_name(abbreviations::zone_name(text).unwrap_or(text)),
        }
    }

    pub(super) fn from_name(text: &str) -> Result<Self> {
        let rules = text.parse().ok().or_else(|| {
            TZ_VARIANTS
                .iter()
                .copied()
                .find(|zone| zone.name().eq_ignore_ascii_case(text))
        });
        if rules.is_some() {
            return Ok(Self {
                rules,
                fixed_offset: 0,
            });
        }
        let offset = text.split_once('>').map_or(
            text.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
            |(_, offset)| offset,
        );
        let west = parse_offset(offset, MAX_OFFSET_HOURS).ok_or_else(|| {
            error!(
                INVALID_PARAMETER_VALUE,
                "time zone \"{text}\" not recognized"
            )
        })?;
        Ok(Self::fixed(-west))
    }

    pub(crate) fn fixed(offset: i64) -> Self {
        Self {
            rules: None,
            fixed_offset: offset,
        }
    }

    /// The session's zone, if values of `ty` are displayed in it.
    pub(crate) fn of(ty: Type, env: &dyn Env) -> Option<Self> {
        (ty == Type::TimestampTz).then(|| env.time_zone())
    }

    fn rule_at(self, utc: i64) -> Option<TzOffset> {
        let rules = self.rules?;
        let (mut days, time) = split(utc);
        let date = Civil::from_days(days);
        if date.year > LAST_LISTED_YEAR.into() {
            // Use the last listed year in which this date falls on the same weekday.
            let mut candidates = (2000..=LAST_LISTED_YEAR)
                .rev()
                .filter_map(|year| date.in_cycle.with_year(year));
            let equivalent: NaiveDate =
                candidates.find(|other| other.weekday() == date.in_cycle.weekday())?;
            days = (equivalent - EPOCH).num_days();
        }
        let instant = DateTime::from_timestamp_micros(days.checked_mul(DAY)? + time - UNIX_EPOCH)?;
        Some(rules.offset_from_utc_datetime(&instant.naive_utc()))
    }

    pub(crate) fn offset_at(self, utc: i64) -> i64 {
        self.rule_at(utc).map_or(self.fixed_offset, |rule| {
            rule.fix().local_minus_utc().into()
        })
    }

    pub(crate) fn abbreviation_at(self, utc: i64) -> String {
        match self.rule_at(utc) {
            Some(rule) => rule.to_string(),
            None if self.fixed_offset == 0 => "UTC".into(),
            None => format_offset(self.fixed_offset, false),
        }
    }

    /// The wall-clock time, which may be slightly outside the range of timestamps.
    pub(crate) fn to_local(self, utc: i64) -> i64 {
        if is_finite(utc) {
            utc.saturating_add(self.offset_at(utc) * SECOND)
        } else {
            utc
        }
    }

    /// A repeated wall-clock time gets the offset after the transition, and a skipped one the
    /// offset before it.
    pub(crate) fn to_utc(self, local: i64) -> Result<i64> {
        if !is_finite(local) {
            return Ok(local);
        }
        let after = self.offset_at(local.saturating_add(DAY));
        let offset = if self.offset_at(local.saturating_sub(after * SECOND)) == after {
            after
        } else {
            self.offset_at(local - DAY)
        };
        check_timestamp(i128::from(local) - i128::from(offset * SECOND))
    }
}

impl fmt::Display for TimeZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.rules, self.fixed_offset) {
            (Some(rules), _) => f.write_str(rules.name()),
            (None, 0) => f.write_str("UTC"),
            (None, offset) => write!(
                f,
                "<{}>{}",
                format_offset(offset, false),
                format_offset(-offset, false)
            ),
        }
    }
}

/// Parses `[+-]hours[:minutes[:seconds]]`.
pub(super) fn parse_offset(text: &str, max_hours: i64) -> Option<i64> {
    let parts =
        text.trim_prefix(['+', '-'])
            .splitn(3, ':')
            .zip([(3600, max_hours), (60, 59), (1, 59)]);
    let seconds: Option<i64> = parts
        .map(|(part, (unit, max))| {
            Some(part.parse::<i64>().ok().filter(|n| (0..=max).contains(n))? * unit)
        })
        .sum();
    Some(if text.starts_with('-') {
        -seconds?
    } else {
        seconds?
    })
}

pub(crate) fn format_offset(offset: i64, with_minutes: bool) -> String {
    let sign = if offset < 0 { '-' } else { '+' };
    match (
        offset.abs() / 3600,
        offset.abs() / 60 % 60,
        offset.abs() % 60,
    ) {
        (hours, 0, 0) if !with_minutes => format!("{sign}{hours:02}"),
        (hours, minutes, 0) => format!("{sign}{hours:02}:{minutes:02}"),
        (hours, minutes, seconds) => format!("{sign}{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

/// The rows of `pg_timezone_abbrevs` at this time. Whether one means summer time is not recorded.
pub(crate) fn abbreviations_at(utc: i64) -> Vec<Vec<crate::Datum>> {
    let describe = |name: &str| {
        let micros = TimeZone::lookup(name).ok()?.offset_at(utc) * SECOND;
        let offset = crate::Interval {
            months: 0,
            days: 0,
            micros,
        };
        Some(vec![
            name.to_uppercase().into(),
            offset.into(),
            crate::Datum::Null,
        ])
    };
    super::abbreviations::all().filter_map(describe).collect()
}

/// The rows of `pg_timezone_names` at this time.
pub(crate) fn zones_at(utc: i64) -> Vec<Vec<crate::Datum>> {
    use chrono_tz::OffsetComponents;
    let time = DateTime::from_timestamp_micros(utc - UNIX_EPOCH).unwrap_or_default();
    let describe = |zone: &Tz| {
        let offset = zone.offset_from_utc_datetime(&time.naive_utc());
        let micros = i64::from(offset.fix().local_minus_utc()) * SECOND;
        let interval = crate::Interval {
            months: 0,
            days: 0,
            micros,
        };
        vec![
            zone.name().into(),
            offset.to_string().into(),
            interval.into(),
            (!offset.dst_offset().is_zero()).into(),
        ]
    };
    TZ_VARIANTS.iter().map(describe).collect()
}
