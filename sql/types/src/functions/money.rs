//! Arithmetic on `money`.

use super::Call;
use super::math::divisor;
use super::registry::Registry;
use crate::cast::float_to_int;
use crate::money::checked;
use crate::{Datum, Error, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar("+(money, money) money", |c| {
        checked(c.int(0)?.checked_add(c.int(1)?))
    });
    r.scalar("-(money, money) money", |c| {
        checked(c.int(0)?.checked_sub(c.int(1)?))
    });
    r.scalar("*(money, T) money for int2 int4 int8 float4 float8", |c| {
        multiply(c, 0, 1)
    });
    r.scalar("*(T, money) money for int2 int4 int8 float4 float8", |c| {
        multiply(c, 1, 0)
    });
    r.scalar("/(money, T) money for int2 int4 int8", |c| {
        match c.int(1)? {
            0 => Err(Error::division_by_zero()),
            parts => checked(c.int(0)?.checked_div(parts)),
        }
    });
    r.scalar("/(money, T) money for float4 float8", |c| {
        checked(float_to_int(c.int(0)? as f64 / divisor(c.float(1)?)?))
    });
    r.scalar("/(money, money) float8", |c| {
        Ok((c.int(0)? as f64 / divisor(c.int(1)? as f64)?).into())
    });
}

fn multiply(c: &Call, money: usize, factor: usize) -> Result<Datum> {
    let cents = c.int(money)?;
    checked(match c.args[factor] {
        Datum::Float(factor) => float_to_int(cents as f64 * factor),
        _ => cents.checked_mul(c.int(factor)?),
    })
}
