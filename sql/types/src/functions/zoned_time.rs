//! Functions and operators on `time with time zone`.

use super::Call;
use super::datetime::named_zone;
use super::registry::Registry;
use crate::datetime::{DAY, SECOND, TimeZone, ZonedTime, is_finite, midnight, timestamp};
use crate::{Datum, Result, Type, cast};

pub(super) fn register(r: &mut Registry) {
    r.scalar("current_time(int4?) timetz stable", |c| {
        let now = Datum::Timestamp(c.env.transaction_time());
        let digits = c.optional_int(0).unwrap_or(6).min(6) as i32;
        cast(now, Type::TimestampTz, Type::TimeTz, c.env)?.apply_typmod(Type::TimeTz, digits, true)
    });
    r.scalar("+(timetz, interval) timetz", |c| {
        shift(c, 0, c.interval(1)?.micros % DAY)
    });
    r.scalar("+(interval, timetz) timetz", |c| {
        shift(c, 1, c.interval(0)?.micros % DAY)
    });
    r.scalar("-(timetz, interval) timetz", |c| {
        shift(c, 0, -(c.interval(1)?.micros % DAY))
    });
    r.scalar("+ timestamptz(date, timetz) timestamptz", |c| {
        on_date(c, 0, 1)
    });
    r.scalar("+(timetz, date) timestamptz", |c| on_date(c, 1, 0));
    r.scalar(
        "timezone(text, timetz) timetz stable; timezone(interval, timetz) timetz",
        |c| in_zone(c, named_zone(c)?),
    );
}

fn shift(c: &Call, index: usize, micros: i64) -> Result<Datum> {
    let own = ZonedTime::of(&c.args[index])?;
    let time = (own.time + micros).rem_euclid(DAY);
    Ok(ZonedTime { time, ..own }.into())
}

fn on_date(c: &Call, date: usize, time: usize) -> Result<Datum> {
    let start = midnight(c.date(date)?)?;
    if !is_finite(start) {
        return Ok(Datum::Timestamp(start));
    }
    timestamp(start / DAY, ZonedTime::of(&c.args[time])?.utc()).map(Datum::Timestamp)
}

/// A time has no date, so the zone has today's offset.
fn in_zone(c: &Call, zone: TimeZone) -> Result<Datum> {
    let offset = zone.offset_at(c.env.transaction_time());
    let time = (ZonedTime::of(&c.args[1])?.utc() + offset * SECOND).rem_euclid(DAY);
    Ok(ZonedTime { time, offset }.into())
}
