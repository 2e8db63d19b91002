//! The occurrences of a cron expression in a time zone, as Unix milliseconds. The zone database is
//! compiled in.

use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use std::fmt::Display;
use store::{Error, Result};

/// The year 4970. `croner` gives up in the year 5000, so a search from here covers a full 28-year
/// calendar cycle and then stops.
const LAST_CYCLE_MS: u64 = 94_670_856_000_000;

pub(crate) struct Cron<'a> {
    expression: &'a str,
    pattern: croner::Cron,
    zone: TimeZone,
}

impl<'a> Cron<'a> {
    pub(crate) fn parse(expression: &'a str, zone: &str) -> Result<Cron<'a>> {
        if !expression
            .bytes()
            .all(|byte| byte.is_ascii_graphic() || matches!(byte, b' ' | b'\t'))
        {
            return Err(invalid(expression, "expected printable ASCII"));
        }
        if !expression.trim_start().starts_with('@')
            && !matches!(expression.split_whitespace().count(), 5 | 6)
        {
            return Err(invalid(
                expression,
                "expected the fields [second] minute hour day month weekday",
            ));
        }
        let parser = CronParser::builder()
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let pattern = parser
            .parse(expression)
            .map_err(|error| invalid(expression, error))?;
        let unknown = || {
            Error::new(
                "BADZONE",
                format!("unknown time zone {zone:?}; expected an IANA name such as Europe/Berlin"),
            )
        };
        let zone = TimeZone::get(zone)
            .ok()
            .filter(|zone| !zone.is_unknown())
            .ok_or_else(unknown)?;
        Ok(Cron {
            expression,
            pattern,
            zone,
        })
    }

    /// Rejects an expression such as February 30 without searching three thousand years.
    pub(crate) fn check_recurs(&self) -> Result<()> {
        self.after(LAST_CYCLE_MS).map(drop)
    }

    /// The first occurrence after `time_ms`.
    pub(crate) fn after(&self, time_ms: u64) -> Result<u64> {
        self.search(time_ms, |start| {
            self.pattern.find_next_occurrence(start, false).ok()
        })
    }

    /// The last occurrence up to `time_ms`.
    pub(crate) fn latest(&self, time_ms: u64) -> Result<u64> {
        self.search(time_ms, |start| {
            self.pattern.find_previous_occurrence(start, true).ok()
        })
    }

    fn search(
        &self,
        time_ms: u64,
        find: impl FnOnce(&ZonedDateTime) -> Option<ZonedDateTime>,
    ) -> Result<u64> {
        let start = Timestamp::from_second((time_ms / 1000) as i64).ok();
        let found = start.and_then(|start| {
            find(&start.to_zoned_datetime(self.zone.clone()))?
                .timestamp()
                .as_millisecond()
                .try_into()
                .ok()
        });
        found.ok_or_else(|| invalid(self.expression, "it never occurs"))
    }
}

fn invalid(expression: &str, reason: impl Display) -> Error {
    Error::new(
        "BADCRON",
        format!("invalid cron expression {expression:?}: {reason}"),
    )
}
