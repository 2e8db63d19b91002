//! Converts between numbers of bytes and sizes with a unit.

use bigdecimal::RoundingMode;

use super::Call;
use super::registry::Registry;
use crate::cast::fit_integer;
use crate::error::error;
use crate::{Datum, Numeric, Result, Type};

/// Each is 1,024 times the one before.
const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];

pub(super) fn register(r: &mut Registry) {
    r.scalar("pg_size_pretty(int8) text", |c| pretty(&c.int(0)?.into()));
    r.scalar("pg_size_pretty(numeric) text", |c| pretty(c.numeric(0)?));
    r.scalar("pg_size_bytes(text) int8", bytes);
}

fn unit_bytes(power: usize) -> Numeric {
    Numeric::from(1 << (10 * power))
}

/// Uses the first unit in which the rounded size is below 10240.
fn pretty(bytes: &Numeric) -> Result<Datum> {
    let mut size = bytes.clone();
    let mut power = 0;
    while size.abs()? >= 10_240.into() && power + 1 < UNITS.len() {
        power += 1;
        let halves = bytes.mul(&2.into())?.div_trunc(&unit_bytes(power))?;
        size = halves
            .mul(&Numeric::from_scaled(5, 1))?
            .round(0, RoundingMode::HalfUp)?;
    }
    Ok(format!("{size} {}", UNITS[power]).into())
}

fn bytes(c: &Call) -> Result<Datum> {
    let text = c.text(0)?.trim_ascii();
    let invalid = || error!(INVALID_PARAMETER_VALUE, "invalid size: \"{text}\"");
    let number = text.trim_end_matches(|last: char| last.is_ascii_alphabetic());
    let power = match &text[number.len()..] {
        "" => Some(0),
        unit => UNITS
            .iter()
            .position(|known| known.eq_ignore_ascii_case(unit)),
    };
    let number = Numeric::parse(number).map_err(|_| invalid())?;
    let unit = unit_bytes(power.ok_or_else(invalid)?);
    fit_integer(number.mul(&unit)?.to_int(), Type::Int8)
}
