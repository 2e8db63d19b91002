//! Date and time arithmetic, constructors and clocks.

use std::iter::successors;

use super::math::{divisor, series};
use super::registry::Registry;
use super::{Call, Rows};
use crate::cast::float_to_int;
use crate::datetime::{
    Civil, DAY, HOUR, MINUTE, SECOND, UNIX_EPOCH, check_date, check_timestamp, days_from_civil,
    format_timestamp, is_finite, midnight, now, split, time_of_day, timestamp,
};
use crate::error::{ensure, error};
use crate::{Datum, Interval, Result, TimeZone, Type, cast};

pub(super) fn register(r: &mut Registry) {
    register_operators(r);
    register_constructors(r);
    r.scalar(
        "overlaps(T, T, T, T) bool nullable for time timetz timestamp timestamptz;
        overlaps(T, interval, T, interval) bool nullable for time timestamp;
        overlaps(T, T, T, interval) bool nullable for time timestamp;
        overlaps(T, interval, T, T) bool nullable for time timestamp;
        overlaps(T, interval, T, interval) bool nullable stable for timestamptz;
        overlaps(T, T, T, interval) bool nullable stable for timestamptz;
        overlaps(T, interval, T, T) bool nullable stable for timestamptz",
        overlaps,
    );
    r.scalar(
        "timestamp(date, time) timestamp; timestamptz(date, time) timestamptz stable",
        |c| {
            let local = shift(c, 0, Interval::from_micros(c.micros(1)?))?;
            cast(local, Type::Timestamp, c.ret(), c.env)
        },
    );
    r.scalar("timeofday() text volatile", |c| {
        let template = "Dy Mon DD HH24:MI:SS.US YYYY TZ";
        crate::template::format_timestamp(now(), Some(c.env.time_zone()), template).map(Datum::from)
    });
    r.scalar(
        "pg_sleep_for(interval) void volatile; pg_sleep_until(timestamptz) void volatile",
        |c| c.env.call(c.function.name, c.args),
    );
    r.scalar(
        "now current_timestamp transaction_timestamp() timestamptz stable; current_date() date \
         stable; localtimestamp() timestamp stable; localtime() time stable; \
         current_timestamp(int4) timestamptz stable; localtimestamp(int4) timestamp stable; \
         localtime(int4) time stable",
        |c| {
            let now = cast(
                Datum::Timestamp(c.env.transaction_time()),
                Type::TimestampTz,
                c.ret(),
                c.env,
            )?;
            now.apply_typmod(c.ret(), c.optional_int(0).unwrap_or(6).min(6) as i32, true)
        },
    );
    r.scalar("statement_timestamp() timestamptz stable", |c| {
        Ok(Datum::Timestamp(c.env.statement_time()))
    });
    r.scalar("clock_timestamp() timestamptz volatile", |_| {
        Ok(Datum::Timestamp(now()))
    });
    r.scalar(
        "timezone(T, timestamp) timestamptz for text interval",
        |c| named_zone(c)?.to_utc(c.micros(1)?).map(Datum::Timestamp),
    );
    r.scalar(
        "timezone(T, timestamptz) timestamp for text interval",
        |c| {
            TimeZone::default()
                .to_utc(named_zone(c)?.to_local(c.micros(1)?))
                .map(Datum::Timestamp)
        },
    );
    r.scalar(
        "isfinite(T) bool for date timestamp timestamptz interval",
        |c| {
            Ok((!matches!(
                c.args[0],
                Datum::Date(i32::MIN | i32::MAX) | Datum::Timestamp(i64::MIN | i64::MAX)
            ))
            .into())
        },
    );
    r.scalar(
        "age(timestamp, timestamp) interval; age(timestamptz, timestamptz) interval stable",
        |c| age(c.micros(0)?, c.micros(1)?, zone(c, 0)),
    );
    r.scalar("age(T) interval stable for timestamp timestamptz", |c| {
        let (today, _) = split(c.env.time_zone().to_local(c.env.transaction_time()));
        age(zone(c, 0).to_utc(today * DAY)?, c.micros(0)?, zone(c, 0))
    });
    r.scalar("justify_hours(interval) interval", |c| {
        Ok(justify_hours(c.interval(0)?)?.into())
    });
    r.scalar("justify_days(interval) interval", |c| {
        let interval = c.interval(0)?;
        let days = i64::from(interval.months) * 30 + i64::from(interval.days);
        Ok(Interval::new(days / 30, days % 30, interval.micros)?.into())
    });
    r.scalar("justify_interval(interval) interval", |c| {
        let span = c.interval(0)?.span();
        let day = i128::from(DAY);
        Ok(Interval::new(span / day / 30, span / day % 30, span % day)?.into())
    });
    r.scalar(
        "date_bin(interval, T, T) T for timestamp timestamptz",
        date_bin,
    );
    r.set(
        "generate_series(T, T, interval) T stable for timestamp timestamptz",
        timestamp_series,
    );
}

fn register_operators(r: &mut Registry) {
    r.scalar("+(date, int4) date", |c| add_days(c.date(0)?, c.int(1)?));
    r.scalar("+(int4, date) date", |c| add_days(c.date(1)?, c.int(0)?));
    r.scalar("-(date, int4) date", |c| add_days(c.date(0)?, -c.int(1)?));
    r.scalar("-(date, date) int4", |c| {
        Ok((check_date(c.date(0)?.into())? - check_date(c.date(1)?.into())?).into())
    });
    r.scalar("+(date, time) timestamp", |c| {
        shift(c, 0, Interval::from_micros(c.micros(1)?))
    });
    r.scalar("+(time, date) timestamp", |c| {
        shift(c, 1, Interval::from_micros(c.micros(0)?))
    });
    r.scalar(
        "+(date, interval) timestamp; +(T, interval) T for time timestamp; +(timestamptz, \
         interval) timestamptz stable",
        |c| shift(c, 0, c.interval(1)?),
    );
    r.scalar(
        "+(interval, date) timestamp; +(interval, T) T for time timestamp; +(interval, \
         timestamptz) timestamptz stable",
        |c| shift(c, 1, c.interval(0)?),
    );
    r.scalar(
        "-(date, interval) timestamp; -(T, interval) T for time timestamp; -(timestamptz, \
         interval) timestamptz stable",
        |c| shift(c, 0, c.interval(1)?.neg()?),
    );
    r.scalar("-(time, time) interval", |c| {
        Ok(Interval::from_micros(c.micros(0)? - c.micros(1)?).into())
    });
    r.scalar("-(T, T) interval for timestamp timestamptz", |c| {
        let end = c.micros(0)?;
        let start = c.micros(1)?;
        ensure!(
            is_finite(end) && is_finite(start),
            DATETIME_FIELD_OVERFLOW,
            "cannot subtract infinite timestamps"
        );
        Ok(justify_hours(Interval::new(0, 0, i128::from(end) - i128::from(start))?)?.into())
    });
    r.scalar("+(interval, interval) interval", |c| {
        Ok(c.interval(0)?.add(c.interval(1)?)?.into())
    });
    r.scalar("-(interval, interval) interval", |c| {
        Ok(c.interval(0)?.sub(c.interval(1)?)?.into())
    });
    r.scalar("-(interval) interval", |c| Ok(c.interval(0)?.neg()?.into()));
    r.scalar("*(interval, float8) interval", |c| {
        multiply(c.interval(0)?, c.float(1)?)
    });
    r.scalar("*(float8, interval) interval", |c| {
        multiply(c.interval(1)?, c.float(0)?)
    });
    r.scalar("/(interval, float8) interval", |c| {
        let divisor = divisor(c.float(1)?)?;
        Ok(c.interval(0)?.scale(|part| part / divisor)?.into())
    });
}

fn register_constructors(r: &mut Registry) {
    r.scalar(
        "date(T) date for date timestamp; date(T) date stable for timestamptz text",
        |c| c.cast(0, Type::Date),
    );
    r.scalar("make_date(int4, int4, int4) date", |c| {
        check_date(make_date(c)?).map(Datum::Date)
    });
    r.scalar("make_time(int4, int4, float8) time", |c| {
        make_time(c, 0).map(Datum::Time)
    });
    r.scalar(
        "make_timestamp(int4, int4, int4, int4, int4, float8) timestamp",
        |c| timestamp(make_date(c)?, make_time(c, 3)?).map(Datum::Timestamp),
    );
    r.scalar(
        "make_timestamptz(int4, int4, int4, int4, int4, float8, text?) timestamptz stable",
        |c| {
            let local = timestamp(make_date(c)?, make_time(c, 3)?)?;
            let local = format_timestamp(local, None, false);
            let zone = c
                .optional_text(6)
                .map_or(Ok(""), |zone| TimeZone::lookup(zone).map(|_| zone))?;
            Datum::from_text(&format!("{local} {zone}"), Type::TimestampTz, c.env)
        },
    );
    r.scalar(
        "make_interval(int4?, int4?, int4?, int4?, int4?, int4?, float8?) interval",
        |c| {
            let [years, months, weeks, days, hours, minutes] =
                std::array::from_fn(|index| c.optional_int(index).unwrap_or(0));
            let micros = if c.args.len() > 6 {
                seconds_to_micros(c.float(6)?)?
            } else {
                0
            };
            Ok(Interval::new(
                years * 12 + months,
                weeks * 7 + days,
                i128::from(hours * HOUR + minutes * MINUTE) + i128::from(micros),
            )?
            .into())
        },
    );
    r.scalar("to_timestamp(float8) timestamptz", |c| {
        match c.float(0)? + (UNIX_EPOCH / SECOND) as f64 {
            seconds if seconds.is_infinite() => Ok(Datum::Timestamp(seconds as i64)),
            seconds => check_timestamp(seconds_to_micros(seconds)?.into()).map(Datum::Timestamp),
        }
    });
}

/// The zone on whose wall clock an argument is read.
pub(super) fn zone(c: &Call, index: usize) -> TimeZone {
    TimeZone::of(c.ty(index), c.env).unwrap_or_default()
}

pub(super) fn named_zone(c: &Call) -> Result<TimeZone> {
    let Datum::Interval(offset) = c.args[0] else {
        return TimeZone::lookup(c.text(0)?);
    };
    let is_valid =
        offset.months == 0 && offset.days == 0 && i32::try_from(offset.micros / SECOND).is_ok();
    ensure!(
        is_valid,
        INVALID_PARAMETER_VALUE,
        "interval \"{offset}\" is not a time zone offset"
    );
    Ok(TimeZone::fixed(offset.micros / SECOND))
}

fn add_days(date: i32, days: i64) -> Result<Datum> {
    Ok(Datum::Date(if matches!(date, i32::MIN | i32::MAX) {
        date
    } else {
        check_date(i64::from(date) + days)?
    }))
}

fn shift(c: &Call, index: usize, by: Interval) -> Result<Datum> {
    let start = match c.args[index] {
        Datum::Time(time) => return Ok(Datum::Time((time + by.micros % DAY).rem_euclid(DAY))),
        Datum::Date(days) => midnight(days)?,
        _ => c.micros(index)?,
    };
    by.add_to(start, zone(c, index)).map(Datum::Timestamp)
}

/// A period includes its start but not its end. One with a single known end still contains that.
fn overlaps(c: &Call) -> Result<Datum> {
    let period = |first: usize| {
        let start = c.args[first].clone();
        let end = match c.args[first + 1] {
            Datum::Interval(_) if start.is_null() => Datum::Null,
            Datum::Interval(length) => shift(c, first, length)?,
            ref end => end.clone(),
        };
        // NULL sorts last.
        Result::Ok(if start <= end {
            [start, end]
        } else {
            [end, start]
        })
    };
    let mut periods = [period(0)?, period(2)?];
    periods.sort();
    let [[first_start, first_end], [second_start, second_end]] = periods;
    if second_start.is_null() || first_end.is_null() {
        return Ok(Datum::Null);
    } else if first_start != second_start && second_start < first_end {
        return Ok(true.into());
    }
    Ok((!second_end.is_null())
        .then(|| first_start == second_start)
        .into())
}

fn multiply(interval: Interval, factor: f64) -> Result<Datum> {
    interval.scale(|part| part * factor).map(Datum::Interval)
}

fn justify_hours(interval: Interval) -> Result<Interval> {
    let span = Interval {
        months: 0,
        ..interval
    }
    .span();
    Interval::new(
        interval.months,
        span / i128::from(DAY),
        span % i128::from(DAY),
    )
}

/// Subtracts field by field. A borrowed month has the length of the earlier date's month.
///
/// The instants decide which is earlier, as in PostgreSQL, even where a clock change puts their
/// local times in the other order.
fn age(end: i64, start: i64, zone: TimeZone) -> Result<Datum> {
    ensure!(
        is_finite(end) && is_finite(start),
        DATETIME_FIELD_OVERFLOW,
        "timestamp out of range"
    );
    let (later, later_time) = split(zone.to_local(end.max(start)));
    let (earlier, earlier_time) = split(zone.to_local(end.min(start)));
    let later = Civil::from_days(later);
    let earlier = Civil::from_days(earlier);
    let (borrowed_days, time) = split(later_time - earlier_time);
    let mut days = later.day - earlier.day + borrowed_days;
    let mut months = (later.year - earlier.year) * 12 + later.month - earlier.month;
    if days < 0 {
        days += i64::from(chrono::Datelike::num_days_in_month(&earlier.in_cycle));
        months -= 1;
    }
    let age = Interval::new(months, days, time)?;
    Ok(if end < start { age.neg()? } else { age }.into())
}

fn date_bin(c: &Call) -> Result<Datum> {
    let stride = c.interval(0)?;
    let value = c.micros(1)?;
    let origin = c.micros(2)?;
    if !is_finite(value) {
        return Ok(Datum::Timestamp(value));
    }
    ensure!(
        is_finite(origin),
        DATETIME_FIELD_OVERFLOW,
        "origin out of range"
    );
    ensure!(
        stride.months == 0,
        FEATURE_NOT_SUPPORTED,
        "timestamps cannot be binned into intervals containing months or years"
    );
    ensure!(
        stride.span() > 0,
        DATETIME_FIELD_OVERFLOW,
        "stride must be greater than zero"
    );
    let value = i128::from(value);
    check_timestamp(value - (value - i128::from(origin)).rem_euclid(stride.span()))
        .map(Datum::Timestamp)
}

fn timestamp_series(c: &Call) -> Result<Rows> {
    let step = c.interval(2)?;
    let zone = zone(c, 0);
    let values = successors(Some(c.micros(0)), move |previous| {
        Some(step.add_to(*previous.as_ref().ok()?, zone))
    });
    series(
        c,
        step.span().signum() as i64,
        values.map(|value| value.map(Datum::Timestamp)),
    )
}

fn seconds_to_micros(seconds: f64) -> Result<i64> {
    float_to_int(seconds * SECOND as f64)
        .ok_or_else(|| error!(DATETIME_FIELD_OVERFLOW, "number of seconds out of range"))
}

fn make_date(c: &Call) -> Result<i64> {
    let year = c.int(0)?;
    let month = c.int(1)?;
    let day = c.int(2)?;
    let days = days_from_civil(year + i64::from(year < 0), month, day).filter(|_| year != 0);
    days.ok_or_else(|| {
        error!(
            DATETIME_FIELD_OVERFLOW,
            "date field value out of range: {year}-{month:02}-{day:02}"
        )
    })
}

fn make_time(c: &Call, first: usize) -> Result<i64> {
    let hour = c.int(first)?;
    let minute = c.int(first + 1)?;
    let seconds = c.float(first + 2)?;
    time_of_day(hour, minute, seconds_to_micros(seconds)?).ok_or_else(|| {
        error!(
            DATETIME_FIELD_OVERFLOW,
            "time field value out of range: {hour}:{minute:02}:{seconds:02}"
        )
    })
}
