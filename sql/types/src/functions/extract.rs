//! `extract`, `date_part` and `date_trunc`.

use bigdecimal::ToPrimitive;
use chrono::Datelike;

use super::Call;
use super::datetime::zone;
use super::registry::Registry;
use crate::datetime::{
    Civil, DAY, FIRST_DAY, HOUR, MINUTE, SECOND, UNIX_EPOCH, Unit, ZonedTime, check_timestamp,
    days_from_civil, is_finite, midnight, split, timestamp,
};
use crate::error::error;
use crate::{Datum, Error, Interval, Numeric, Result, TimeZone};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "extract(text, T) numeric for date time timetz timestamp interval; extract(text, \
         timestamptz) numeric stable",
        |c| Ok(extract(c, &c.args[1])?.into()),
    );
    r.scalar(
        "date_part(text, T) float8 for date time timetz timestamp interval; date_part(text, \
         timestamptz) float8 stable",
        date_part,
    );
    r.scalar(
        "date_trunc(text, timestamp) timestamp; date_trunc(text, timestamptz) timestamptz stable",
        |c| truncate(c, zone(c, 1)),
    );
    r.scalar("date_trunc(text, timestamptz, text) timestamptz", |c| {
        truncate(c, TimeZone::lookup(c.text(2)?)?)
    });
    r.scalar("date_trunc(text, interval) interval", |c| {
        let unit = unit(c)?;
        let interval = c.interval(1)?;
        Ok(Datum::Interval(match (unit.micros(), unit.months()) {
            (Some(length), _) => Interval {
                micros: interval.micros / length * length,
                ..interval
            },
            (_, Some(length)) => Interval::new(i64::from(interval.months) / length * length, 0, 0)?,
            _ if unit == Unit::Day => Interval {
                micros: 0,
                ..interval
            },
            _ => return Err(unsupported_unit(c)),
        }))
    });
}

fn unit(c: &Call) -> Result<Unit> {
    let name = c.text(0)?;
    let is_extract_only = |unit: &Unit| {
        matches!(
            unit,
            Unit::DayOfWeek
                | Unit::IsoDayOfWeek
                | Unit::DayOfYear
                | Unit::IsoYear
                | Unit::Julian
                | Unit::Epoch
        )
    };
    let unit =
        Unit::parse(name).filter(|unit| c.function.name != "date_trunc" || !is_extract_only(unit));
    unit.ok_or_else(|| {
        error!(
            INVALID_PARAMETER_VALUE,
            "unit \"{name}\" not recognized for type {}",
            c.ty(1)
        )
    })
}

fn unsupported_unit(c: &Call) -> Error {
    error!(
        FEATURE_NOT_SUPPORTED,
        "unit \"{}\" not supported for type {}",
        c.optional_text(0).unwrap_or(""),
        c.ty(1)
    )
}

fn extract(c: &Call, value: &Datum) -> Result<Option<Numeric>> {
    let unit = unit(c)?;
    let field = match *value {
        Datum::Date(days @ (i32::MIN | i32::MAX)) if date_field(0, unit).is_some() => {
            return Ok(infinite_field(days > 0, unit));
        }
        Datum::Timestamp(micros) if !is_finite(micros) => {
            return Ok(infinite_field(micros > 0, unit));
        }
        Datum::Date(days) => date_field(days.into(), unit).map(Numeric::from),
        Datum::Time(micros) => time_field(micros, unit),
        Datum::Bytea(_) => {
            let own = ZonedTime::of(value)?;
            let time = if unit == Unit::Epoch {
                own.utc()
            } else {
                own.time
            };
            zone_field(own.offset, unit).or_else(|| time_field(time, unit))
        }
        Datum::Timestamp(micros) => timestamp_field(micros, TimeZone::of(c.ty(1), c.env), unit),
        _ => interval_field(c.interval(1)?, unit),
    };
    field.map(Some).ok_or_else(|| unsupported_unit(c))
}

/// Fractional fields are summed in the order that PostgreSQL uses, which decides their last digit.
fn date_part(c: &Call) -> Result<Datum> {
    let value = if let Datum::Date(days) = c.args[1] {
        Datum::Timestamp(midnight(days)?)
    } else {
        c.args[1].clone()
    };
    let Some(field) = extract(c, &value)? else {
        return Ok(Datum::Null);
    };
    let Some(digits) = field
        .finite()
        .and_then(|field| field.as_bigint_and_scale().0.to_f64())
    else {
        return Ok(field.to_float().into());
    };
    Ok(Datum::Float(match (unit(c)?, value) {
        (
            Unit::Epoch,
            Datum::Interval(Interval {
                months,
                days,
                micros,
            }),
        ) => {
            let parts = [
                f64::from(months / 12) * 365.25,
                f64::from(months % 12 * 30),
                days.into(),
            ];
            parts
                .iter()
                .fold(micros as f64 / 1e6, |sum, days| sum + days * 86_400.0)
        }
        (Unit::Epoch, zoned @ Datum::Bytea(_)) => {
            let own = ZonedTime::of(&zoned)?;
            own.time as f64 / 1e6 - own.offset as f64
        }
        (Unit::Epoch, _) => digits / 1e6,
        (Unit::Second, _) => (digits / 1e6).trunc() + digits % 1e6 / 1e6,
        (Unit::Millisecond, _) => (digits / 1e6).trunc() * 1e3 + digits % 1e6 / 1e3,
        _ => field.to_float(),
    }))
}

/// Fields that grow without bound are infinite, and cyclic ones are NULL.
fn infinite_field(is_positive: bool, unit: Unit) -> Option<Numeric> {
    let grows =
        unit.months() >= Some(12) || matches!(unit, Unit::IsoYear | Unit::Julian | Unit::Epoch);
    grows.then_some(if is_positive {
        Numeric::Infinity
    } else {
        Numeric::NegativeInfinity
    })
}

pub(super) fn date_field(days: i64, unit: Unit) -> Option<i64> {
    let date = Civil::from_days(days);
    let skip_zero = |count: i64| if count > 0 { count } else { count - 1 };
    Some(match unit {
        Unit::Day => date.day,
        Unit::Week => date.in_cycle.iso_week().week().into(),
        Unit::Month => date.month,
        Unit::Quarter => (date.month + 2) / 3,
        Unit::Decade => date.year.div_euclid(10),
        Unit::Year | Unit::Century | Unit::Millennium => {
            skip_zero((date.year - 1).div_euclid(unit.months()? / 12) + 1)
        }
        Unit::DayOfWeek => date.in_cycle.weekday().num_days_from_sunday().into(),
        Unit::IsoDayOfWeek => date.in_cycle.weekday().number_from_monday().into(),
        Unit::DayOfYear => date.in_cycle.ordinal().into(),
        Unit::IsoYear => skip_zero(date.iso_year()),
        Unit::Julian => days - FIRST_DAY,
        Unit::Epoch => days * (DAY / SECOND) - UNIX_EPOCH / SECOND,
        _ => return None,
    })
}

fn time_field(micros: i64, unit: Unit) -> Option<Numeric> {
    let (digits, scale) = match unit {
        Unit::Microsecond => (micros % MINUTE, 0),
        Unit::Millisecond => (micros % MINUTE, 3),
        Unit::Second => (micros % MINUTE, 6),
        Unit::Minute => (micros % HOUR / MINUTE, 0),
        Unit::Hour => (micros / HOUR, 0),
        Unit::Epoch => (micros, 6),
        _ => return None,
    };
    Some(Numeric::from_scaled(digits.into(), scale))
}

fn timestamp_field(micros: i64, zone: Option<TimeZone>, unit: Unit) -> Option<Numeric> {
    let (days, time) = split(zone.unwrap_or_default().to_local(micros));
    match unit {
        Unit::Epoch => Some(Numeric::from_scaled(
            i128::from(micros) - i128::from(UNIX_EPOCH),
            6,
        )),
        Unit::Julian => Numeric::from(time)
            .div(&DAY.into())
            .ok()?
            .add(&date_field(days, unit)?.into())
            .ok(),
        Unit::Zone | Unit::ZoneHour | Unit::ZoneMinute => zone_field(zone?.offset_at(micros), unit),
        _ => time_field(time, unit).or_else(|| date_field(days, unit).map(Numeric::from)),
    }
}

fn zone_field(offset: i64, unit: Unit) -> Option<Numeric> {
    match unit {
        Unit::Zone => Some(offset.into()),
        Unit::ZoneHour => Some((offset / 3600).into()),
        Unit::ZoneMinute => Some((offset / 60 % 60).into()),
        _ => None,
    }
}

fn interval_field(interval: Interval, unit: Unit) -> Option<Numeric> {
    let months = i64::from(interval.months);
    match unit {
        // A year has 365.25 days here, which is 5.25 more than twelve months.
        Unit::Epoch => Some(Numeric::from_scaled(
            interval.span() + i128::from(months / 12) * i128::from(DAY * 21 / 4),
            6,
        )),
        Unit::Day => Some(i64::from(interval.days).into()),
        Unit::Month => Some((months % 12).into()),
        Unit::Quarter => Some((months % 12 / 3 + 1).into()),
        _ => unit
            .months()
            .map(|length| (months / length).into())
            .or_else(|| time_field(interval.micros, unit)),
    }
}

fn truncate(c: &Call, zone: TimeZone) -> Result<Datum> {
    let instant = c.micros(1)?;
    if !is_finite(instant) {
        return Ok(Datum::Timestamp(instant));
    }
    let unit = unit(c)?;
    let (days, time) = split(zone.to_local(instant));
    if let Some(length) = unit.micros() {
        return check_timestamp((instant - time % length).into()).map(Datum::Timestamp);
    }
    let Civil {
        year,
        month,
        in_cycle,
        ..
    } = Civil::from_days(days);
    let start = match (unit, unit.months()) {
        (Unit::Day, _) => Some(days),
        (Unit::Week, _) => Some(days - i64::from(in_cycle.weekday().num_days_from_monday())),
        (Unit::Decade, _) => days_from_civil(year - year.rem_euclid(10), 1, 1),
        (_, Some(length @ ..12)) => days_from_civil(year, month - (month - 1) % length, 1),
        (_, length) => length
            .and_then(|length| days_from_civil(year - (year - 1).rem_euclid(length / 12), 1, 1)),
    };
    zone.to_utc(timestamp(start.ok_or_else(|| unsupported_unit(c))?, 0)?)
        .map(Datum::Timestamp)
}
