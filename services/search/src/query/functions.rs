//! The functions of expressions. Times are Unix seconds, in UTC.

use super::partial::check_size;
use super::row::{Budget, Cell, Value};
use crate::args::at_most;
use crate::geo::Point;
use crate::limits::{DOCUMENT_BYTES_MAX, FIELDS_MAX, PROCESSING_FACTOR, UNIT_BYTES};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::TimeZone;
use std::borrow::Cow;
use store::{Error, Result};

const TIME_FORMAT_DEFAULT: &[u8] = b"%FT%TZ";
const TIME_FORMAT_BYTES_MAX: usize = 256;

/// A name, the least and the most arguments, and the implementation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Function(
    &'static str,
    usize,
    usize,
    fn(&Arguments<'_>) -> Option<Value<'static>>,
);

const FUNCTIONS: &[Function] = &[
    Function("exists", 1, 1, |args| {
        Some(Cell::flag(!matches!(args.0[0], Cell::Missing)))
    }),
    Function("case", 3, 3, |args| {
        Some(args.0[if args.0[0].is_true() { 1 } else { 2 }].map(|bytes| bytes.to_vec().into()))
    }),
    Function("to_number", 1, 1, |args| number(args.number(0)?)),
    Function("to_str", 1, 1, |args| text(args.text(0)?)),
    Function("abs", 1, 1, |args| number(args.number(0)?.abs())),
    Function("ceil", 1, 1, |args| number(args.number(0)?.ceil())),
    Function("floor", 1, 1, |args| number(args.number(0)?.floor())),
    Function("exp", 1, 1, |args| number(args.number(0)?.exp())),
    Function("log", 1, 1, |args| number(args.number(0)?.ln())),
    Function("log2", 1, 1, |args| number(args.number(0)?.log2())),
    Function("sqrt", 1, 1, |args| number(args.number(0)?.sqrt())),
    Function("upper", 1, 1, |args| {
        text(String::from_utf8_lossy(&args.text(0)?).to_uppercase())
    }),
    Function("lower", 1, 1, |args| {
        text(String::from_utf8_lossy(&args.text(0)?).to_lowercase())
    }),
    Function("strlen", 1, 1, |args| number(args.text(0)?.len() as f64)),
    Function("startswith", 2, 2, |args| {
        Some(Cell::flag(args.text(0)?.starts_with(&args.text(1)?)))
    }),
    Function("contains", 2, 2, |args| {
        number(memchr::memmem::find_iter(&args.text(0)?, &args.text(1)?).count() as f64)
    }),
    Function("substr", 3, 3, substring),
    Function("format", 1, FIELDS_MAX, format),
    Function("split", 1, 3, split),
    Function("timefmt", 1, 2, |args| {
        text(
            strtime::format(
                args.time_format()?,
                &args.timestamp()?.to_zoned_datetime(TimeZone::UTC),
            )
            .ok()?,
        )
    }),
    Function("parsetime", 1, 2, parse_time),
    Function("minute", 1, 1, |args| args.round_down(60.0)),
    Function("hour", 1, 1, |args| args.round_down(3600.0)),
    Function("day", 1, 1, |args| args.round_down(86_400.0)),
    Function("month", 1, 1, |args| {
        seconds(args.time()?.first_of_month().start_of_day())
    }),
    Function("year", 1, 1, |args| number(args.time()?.year())),
    Function("monthofyear", 1, 1, |args| number(args.time()?.month() - 1)),
    Function("dayofyear", 1, 1, |args| {
        number(args.time()?.day_of_year() - 1)
    }),
    Function("dayofmonth", 1, 1, |args| number(args.time()?.day())),
    Function("dayofweek", 1, 1, |args| {
        number(args.time()?.weekday().to_sunday_zero_offset())
    }),
    Function("geodistance", 2, 4, geodistance),
];

impl Function {
    pub(super) fn named(name: &[u8]) -> Option<Function> {
        FUNCTIONS
            .iter()
            .copied()
            .find(|function| function.0.as_bytes().eq_ignore_ascii_case(name))
    }

    pub(super) fn check_arity(self, count: usize) -> Result<()> {
        let Function(name, min, max, _) = self;
        let range = if min == max {
            min.to_string()
        } else {
            format!("{min} to {max}")
        };
        if (min..=max).contains(&count) {
            Ok(())
        } else {
            Err(Error::syntax(format!(
                "{name} takes {range} arguments, not {count}"
            )))
        }
    }

    pub(super) fn call(
        self,
        arguments: Vec<Value<'_>>,
        budget: &mut Budget,
    ) -> Result<Value<'static>> {
        let bytes = arguments.iter().map(Cell::bytes).sum();
        // Any function can test for a large value, but computing with one would take too long
        // between two pauses.
        if !["exists", "strlen"].contains(&self.0) {
            at_most(
                bytes,
                2 * DOCUMENT_BYTES_MAX,
                "bytes in the arguments of a function",
            )?;
            budget.spend(PROCESSING_FACTOR * (bytes / (2 * UNIT_BYTES)))?;
        }
        let value = self.3(&Arguments(arguments)).unwrap_or(Cell::Missing);
        check_size(value.bytes()).map(|()| value)
    }
}

struct Arguments<'a>(Vec<Value<'a>>);

impl Arguments<'_> {
    fn number(&self, at: usize) -> Option<f64> {
        self.0.get(at)?.number()
    }

    fn text(&self, at: usize) -> Option<Cow<'_, [u8]>> {
        self.0.get(at)?.text()
    }

    fn timestamp(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.number(0)?.floor() as i64).ok()
    }

    fn time(&self) -> Option<DateTime> {
        self.timestamp()
            .map(|timestamp| TimeZone::UTC.to_datetime(timestamp))
    }

    fn time_format(&self) -> Option<Cow<'_, [u8]>> {
        Some(self.text(1).unwrap_or(TIME_FORMAT_DEFAULT.into()))
            .filter(|format| format.len() <= TIME_FORMAT_BYTES_MAX)
    }

    fn round_down(&self, seconds: f64) -> Option<Value<'static>> {
        number((self.number(0)? / seconds).floor() * seconds)
    }
}

fn number(number: impl Into<f64>) -> Option<Value<'static>> {
    Some(Cell::computed(Some(number.into())))
}

fn text(text: impl Into<Vec<u8>>) -> Option<Value<'static>> {
    Some(Cell::Bytes(text.into().into()))
}

fn seconds(time: DateTime) -> Option<Value<'static>> {
    number(TimeZone::UTC.to_timestamp(time).ok()?.as_second() as f64)
}

/// Counts bytes. A negative offset is from the end, and a count of -1 reaches the end.
fn substring(args: &Arguments<'_>) -> Option<Value<'static>> {
    let whole = args.text(0)?;
    let offset = args.number(1)?.trunc();
    let count = args.number(2)?.trunc();
    let rest = &whole[(if offset < 0.0 {
        whole.len() as f64 + offset
    } else {
        offset
    } as usize)
        .min(whole.len())..];
    text(
        &rest[..(if count < 0.0 {
            rest.len() as f64 + count + 1.0
        } else {
            count
        } as usize)
            .min(rest.len())],
    )
}

fn format(args: &Arguments<'_>) -> Option<Value<'static>> {
    let template = args.text(0)?;
    let mut out = Vec::new();
    let mut values = args.0[1..].iter();
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => {
                out.extend_from_slice(&values.next()?.text().unwrap_or(b"(null)".into()))
            }
            Some(_) => return None,
        }
    }
    text(out)
}

fn split(args: &Arguments<'_>) -> Option<Value<'static>> {
    let [is_separator, is_stripped] = [(1, b","), (2, b" ")].map(|(at, default)| {
        let mut set = [false; 256];
        args.text(at)
            .unwrap_or(default.into())
            .iter()
            .for_each(|byte| set[usize::from(*byte)] = true);
        move |byte: &u8| set[usize::from(*byte)]
    });
    let whole = args.text(0)?;
    let parts = whole.split(is_separator).filter_map(|part| {
        let is_kept = |byte: &u8| !is_stripped(byte);
        Some(&part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?])
    });
    Some(Cell::list(parts))
}

fn parse_time(args: &Arguments<'_>) -> Option<Value<'static>> {
    let parsed = BrokenDownTime::parse(args.time_format()?, args.text(0)?).ok()?;
    parsed.to_timestamp().map_or_else(
        |_| seconds(parsed.to_datetime().ok()?),
        |timestamp| number(timestamp.as_second() as f64),
    )
}

/// Each point is `longitude,latitude` or two numbers. The meters are rounded to two decimals, as in
/// Redis.
fn geodistance(args: &Arguments<'_>) -> Option<Value<'static>> {
    let mut values = args.0.iter();
    let mut point = || match values.next()? {
        value if value.number().is_some() => Point::new(value.number()?, values.next()?.number()?),
        value => Point::parse(&value.text()?),
    };
    number((point()?.meters_to(point()?) * 100.0).round() / 100.0)
}
