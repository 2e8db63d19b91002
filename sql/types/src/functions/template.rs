//! `to_char`, `to_date`, `to_timestamp` and `to_number`.

use super::registry::Registry;
use crate::datetime::{check_date, is_finite, timestamp};
use crate::template::{
    Strictness, format_interval, format_number, format_timestamp, parse_number, parse_timestamp,
};
use crate::{Datum, NO_TYPMOD, TimeZone, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "to_char(T, text) text stable for timestamp timestamptz",
        |c| {
            if c.text(1)?.is_empty() || !is_finite(c.micros(0)?) {
                return Ok(Datum::Null);
            }
            let zone = TimeZone::of(c.ty(0), c.env);
            Ok(format_timestamp(c.micros(0)?, zone, c.text(1)?)?.into())
        },
    );
    r.scalar(
        "to_char(T, text) text stable for int4 int8 numeric float8",
        number_to_text,
    );
    r.scalar("to_date(text, text) date stable", |c| {
        let parsed = parse_timestamp(c.text(0)?, c.text(1)?, Strictness::Loose)?;
        check_date(parsed.days).map(Datum::Date)
    });
    r.scalar("to_timestamp(text, text) timestamptz stable", |c| {
        let parsed = parse_timestamp(c.text(0)?, c.text(1)?, Strictness::Loose)?;
        let zone = parsed.offset.map_or(c.env.time_zone(), TimeZone::fixed);
        let instant = zone.to_utc(timestamp(parsed.days, parsed.time)?)?;
        let typmod = parsed.precision.unwrap_or(NO_TYPMOD);
        Datum::Timestamp(instant).apply_typmod(Type::TimestampTz, typmod, true)
    });
    r.scalar("to_char(float4, text) text stable", number_to_text);
    r.scalar("to_char(interval, text) text stable", |c| {
        if c.text(1)?.is_empty() {
            return Ok(Datum::Null);
        }
        Ok(format_interval(c.interval(0)?, c.text(1)?)?.into())
    });
    r.scalar("to_number(text, text) numeric stable", |c| {
        if c.text(1)?.is_empty() {
            return Ok(Datum::Null);
        }
        Ok(parse_number(c.text(0)?, c.text(1)?)?.into())
    });
}

fn number_to_text(c: &super::Call) -> crate::Result<Datum> {
    Ok(format_number(&c.args[0], c.ty(0), c.text(1)?)?.into())
}
