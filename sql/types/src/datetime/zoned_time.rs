//! `time with time zone`. A value is stored as bytes that sort as it does: by the time in UTC, and
//! then from east to west.

use super::parse::OFFSET_HOURS_MAX;
use super::{DAY, SECOND, format_offset, format_time};
use crate::error::{ensure, error};
use crate::format::Format;
use crate::{Datum, Error, Result, Type};

#[derive(Clone, Copy)]
pub(crate) struct ZonedTime {
    /// Microseconds since the local midnight.
    pub(crate) time: i64,
    /// Seconds east of UTC.
    pub(crate) offset: i64,
}

pub(crate) const FORMAT: Format = Format {
    parse: |text, env| super::parse(text, Type::TimeTz, env),
    print: |value, _| Ok(ZonedTime::of(value)?.format(false)),
    receive: |reader| {
        let time = reader.long()?;
        let offset = -i64::from(reader.int()?);
        ensure!(
            (0..=DAY).contains(&time),
            DATETIME_FIELD_OVERFLOW,
            "time out of range"
        );
        if offset.abs() / 3600 > OFFSET_HOURS_MAX {
            return Err(error!(
                INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                "time zone displacement out of range"
            ));
        }
        Ok(ZonedTime { time, offset }.into())
    },
    send: |value, out| {
        let own = ZonedTime::of(value)?;
        out.extend(own.time.to_be_bytes());
        out.extend((-own.offset as i32).to_be_bytes());
        Ok(())
    },
};

impl ZonedTime {
    pub(crate) fn of(value: &Datum) -> Result<Self> {
        if let Datum::Bytea(bytes) = value
            && let ([utc, west], []) = bytes.as_chunks()
        {
            let offset = -(i64::from_be_bytes(*west) ^ i64::MIN);
            let time = (i64::from_be_bytes(*utc) ^ i64::MIN) + offset * SECOND;
            return Ok(Self { time, offset });
        }
        Err(Error::internal("a value is not a time with time zone"))
    }

    /// Microseconds since midnight in UTC, which may be outside the day.
    pub(crate) fn utc(self) -> i64 {
        self.time - self.offset * SECOND
    }

    pub(crate) fn format(self, for_json: bool) -> String {
        format_time(self.time.unsigned_abs()) + &format_offset(self.offset, for_json)
    }
}

impl From<ZonedTime> for Datum {
    fn from(value: ZonedTime) -> Self {
        let parts = [value.utc(), -value.offset].map(|part| (part ^ i64::MIN).to_be_bytes());
        parts.as_flattened().into()
    }
}
