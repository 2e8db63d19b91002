//! Arithmetic and mathematical functions.

mod geometry;
mod special;

use std::f64::consts::PI;
use std::iter::successors;

use bigdecimal::RoundingMode;

use super::cbrt::cbrt;
use super::registry::{Body, Registry, Scalar};
use super::{Call, Rows, single_column};
use crate::cast::{fit_float, fit_integer};
use crate::error::ensure;
use crate::{Datum, Error, Numeric, Result, Type};

const INTEGER_PAIRS: &[&str] = &[
    "(T, T) T for int4 int8 int2",
    "(T, int2) T for int4 int8",
    "(int2, T) T for int4 int8",
    "(int4, int8) int8",
    "(int8, int4) int8",
];
const FLOAT_PAIRS: &[&str] = &[
    "(T, T) T for float4 float8",
    "(float4, float8) float8",
    "(float8, float4) float8",
];

pub(super) fn register(r: &mut Registry) {
    geometry::register(r);
    register_integers(r);
    register_floats(r);
    register_numerics(r);
    r.scalar("+(T) T for int2 int4 int8 float4 float8 numeric", |c| {
        Ok(c.args[0].clone())
    });
}

fn operator(r: &mut Registry, symbol: &'static str, signatures: &[&'static str], body: Scalar) {
    signatures
        .iter()
        .for_each(|signature| r.add_named(symbol, signature, Body::Scalar(body)));
}

fn register_integers(r: &mut Registry) {
    operator(r, "+", INTEGER_PAIRS, |c| {
        fit_integer(c.int(0)?.checked_add(c.int(1)?), c.ret())
    });
    operator(r, "-", INTEGER_PAIRS, |c| {
        fit_integer(c.int(0)?.checked_sub(c.int(1)?), c.ret())
    });
    operator(r, "*", INTEGER_PAIRS, |c| {
        fit_integer(c.int(0)?.checked_mul(c.int(1)?), c.ret())
    });
    operator(r, "/", INTEGER_PAIRS, |c| {
        fit_integer(c.int(0)?.checked_div(divisor(c.int(1)?)?), c.ret())
    });
    r.scalar("% mod(T, T) T for int2 int4 int8", |c| {
        Ok(c.int(0)?.wrapping_rem(divisor(c.int(1)?)?).into())
    });
    r.scalar("-(T) T for int2 int4 int8", |c| {
        fit_integer(c.int(0)?.checked_neg(), c.ret())
    });
    r.scalar("@ abs(T) T for int2 int4 int8", |c| {
        fit_integer(c.int(0)?.checked_abs(), c.ret())
    });
    r.scalar("&(T, T) T for int2 int4 int8", |c| {
        Ok((c.int(0)? & c.int(1)?).into())
    });
    r.scalar("|(T, T) T for int2 int4 int8", |c| {
        Ok((c.int(0)? | c.int(1)?).into())
    });
    r.scalar("#(T, T) T for int2 int4 int8", |c| {
        Ok((c.int(0)? ^ c.int(1)?).into())
    });
    r.scalar("~(T) T for int2 int4 int8", |c| Ok((!c.int(0)?).into()));
    r.scalar("<<(T, int4) T for int2 int4 int8", |c| {
        shift(c, i64::wrapping_shl)
    });
    r.scalar(">>(T, int4) T for int2 int4 int8", |c| {
        shift(c, i64::wrapping_shr)
    });
    r.scalar("gcd(T, T) T for int4 int8", |c| {
        fit_integer(gcd(c.int(0)?, c.int(1)?).checked_abs(), c.ret())
    });
    r.scalar("lcm(T, T) T for int4 int8", |c| {
        let a = c.int(0)?;
        let b = c.int(1)?;
        let multiple = (i128::from(a) * i128::from(b))
            .checked_div(gcd(a, b).into())
            .unwrap_or(0);
        fit_integer(multiple.abs().try_into().ok(), c.ret())
    });
    r.set("generate_series(T, T, T?) T for int4 int8", |c| {
        let step = c.optional_int(2).unwrap_or(1);
        series(
            c,
            step.signum(),
            successors(Some(c.int(0)?), move |value| value.checked_add(step))
                .map(|value| Ok(value.into())),
        )
    });
}

/// Yields `values` until one passes the call's second argument in the given direction.
pub(super) fn series(
    c: &Call,
    direction: i64,
    values: impl Iterator<Item = Result<Datum>> + Send + 'static,
) -> Result<Rows> {
    ensure!(
        direction != 0,
        INVALID_PARAMETER_VALUE,
        "step size cannot equal zero"
    );
    let end = c.args[1].clone();
    Ok(single_column(values.take_while(move |value| {
        !value
            .as_ref()
            .is_ok_and(|value| value.cmp(&end) == direction.cmp(&0))
    })))
}

pub(super) fn divisor<T: Default + PartialEq>(value: T) -> Result<T> {
    if value == T::default() {
        Err(Error::division_by_zero())
    } else {
        Ok(value)
    }
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { gcd(b, a.wrapping_rem(b)) }
}

/// Shifts wrap around, and the distance is taken modulo the register width.
fn shift(c: &Call, op: fn(i64, u32) -> i64) -> Result<Datum> {
    let bits = 8 * c.ret().size() as u32;
    Ok((op(c.int(0)?, c.int(1)? as u32 % bits.max(32)) << (64 - bits) >> (64 - bits)).into())
}

/// Checks a float result for overflow and underflow.
pub(super) fn float_result(c: &Call, value: f64, may_be_zero: bool) -> Result<Datum> {
    let has_infinite_input = c
        .args
        .iter()
        .any(|arg| matches!(arg, Datum::Float(number) if number.is_infinite()));
    fit_float(
        value,
        c.ret(),
        has_infinite_input,
        may_be_zero || has_infinite_input,
    )
}

fn register_floats(r: &mut Registry) {
    operator(r, "+", FLOAT_PAIRS, |c| {
        float_result(c, c.float(0)? + c.float(1)?, true)
    });
    operator(r, "-", FLOAT_PAIRS, |c| {
        float_result(c, c.float(0)? - c.float(1)?, true)
    });
    operator(r, "*", FLOAT_PAIRS, |c| {
        float_result(c, c.float(0)? * c.float(1)?, c.args.contains(&0.0.into()))
    });
    operator(r, "/", FLOAT_PAIRS, |c| match c.float(0)? {
        dividend if dividend.is_nan() => Ok(dividend.into()),
        dividend => float_result(c, dividend / divisor(c.float(1)?)?, dividend == 0.0),
    });
    r.scalar("-(T) T for float4 float8", |c| unary(c, |x| -x));
    r.scalar("@ abs(T) T for float4 float8", |c| unary(c, f64::abs));
    r.scalar("ceil ceiling(float8) float8", |c| unary(c, f64::ceil));
    r.scalar("floor(float8) float8", |c| unary(c, f64::floor));
    r.scalar("round(float8) float8", |c| unary(c, f64::round_ties_even));
    r.scalar("trunc(float8) float8", |c| unary(c, f64::trunc));
    r.scalar("sign(float8) float8", |c| {
        unary(c, |x| f64::from(x > 0.0) - f64::from(x < 0.0))
    });
    r.scalar("|/ sqrt(float8) float8", |c| {
        ensure!(
            c.args[0] >= 0.0.into(),
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "cannot take square root of a negative number"
        );
        unary(c, f64::sqrt)
    });
    r.scalar("||/ cbrt(float8) float8", |c| unary(c, cbrt));
    r.scalar("exp(float8) float8", |c| {
        float_result(c, c.float(0)?.exp(), false)
    });
    r.scalar("ln(float8) float8", |c| logarithm(c, f64::ln));
    r.scalar("log log10(float8) float8", |c| logarithm(c, f64::log10));
    r.scalar("^ pow power(float8, float8) float8", |c| {
        let base = c.float(0)?;
        let power = c.float(1)?;
        let is_undefined = base == 0.0 && power < 0.0;
        let is_complex = base < 0.0 && power.floor() < power;
        ensure!(
            !is_undefined,
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "zero raised to a negative power is undefined"
        );
        ensure!(
            !is_complex,
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "a negative number raised to a non-integer power yields a complex result"
        );
        float_result(c, base.powf(power), base == 0.0)
    });
    r.scalar("sin(float8) float8", |c| unary(c, f64::sin));
    r.scalar("cos(float8) float8", |c| unary(c, f64::cos));
    r.scalar("tan(float8) float8", |c| unary(c, f64::tan));
    r.scalar("cot(float8) float8", |c| unary(c, |x| 1.0 / x.tan()));
    r.scalar("asin(float8) float8", |c| unary(c, f64::asin));
    r.scalar("acos(float8) float8", |c| unary(c, f64::acos));
    r.scalar("atan(float8) float8", |c| unary(c, f64::atan));
    r.scalar("sinh(float8) float8", |c| unary(c, f64::sinh));
    r.scalar("cosh(float8) float8", |c| unary(c, f64::cosh));
    r.scalar("tanh(float8) float8", |c| unary(c, f64::tanh));
    r.scalar("atan2(float8, float8) float8", |c| {
        Ok(c.float(0)?.atan2(c.float(1)?).into())
    });
    r.scalar("degrees(float8) float8", |c| {
        float_result(c, c.float(0)? / (PI / 180.0), true)
    });
    r.scalar("radians(float8) float8", |c| {
        float_result(c, c.float(0)?.to_radians(), c.float(0)? == 0.0)
    });
    r.scalar("pi() float8", |_| Ok(PI.into()));
    r.scalar("random() float8 volatile", |c| Ok(c.env.random().into()));
}

fn unary(c: &Call, op: fn(f64) -> f64) -> Result<Datum> {
    let result = op(c.float(0)?);
    ensure!(
        !result.is_nan() || c.float(0)?.is_nan(),
        NUMERIC_VALUE_OUT_OF_RANGE,
        "input is out of range"
    );
    Ok(result.into())
}

fn logarithm(c: &Call, op: fn(f64) -> f64) -> Result<Datum> {
    ensure!(
        c.float(0)? != 0.0,
        INVALID_ARGUMENT_FOR_LOGARITHM,
        "cannot take logarithm of zero"
    );
    ensure!(
        c.args[0] > 0.0.into(),
        INVALID_ARGUMENT_FOR_LOGARITHM,
        "cannot take logarithm of a negative number"
    );
    unary(c, op)
}

fn register_numerics(r: &mut Registry) {
    r.scalar("+(numeric, numeric) numeric", |c| binary(c, Numeric::add));
    r.scalar("-(numeric, numeric) numeric", |c| binary(c, Numeric::sub));
    r.scalar("*(numeric, numeric) numeric", |c| binary(c, Numeric::mul));
    r.scalar("/(numeric, numeric) numeric", |c| binary(c, Numeric::div));
    r.scalar("% mod(numeric, numeric) numeric", |c| {
        binary(c, Numeric::rem)
    });
    r.scalar("div(numeric, numeric) numeric", |c| {
        binary(c, Numeric::div_trunc)
    });
    r.scalar("^ pow power(numeric, numeric) numeric", |c| {
        binary(c, Numeric::pow)
    });
    r.scalar("log(numeric, numeric) numeric", |c| {
        binary(c, |base, x| x.log(base))
    });
    r.scalar("-(numeric) numeric", |c| Ok(c.numeric(0)?.neg()?.into()));
    r.scalar("@ abs(numeric) numeric", |c| {
        Ok(c.numeric(0)?.abs()?.into())
    });
    r.scalar("sign(numeric) numeric", |c| {
        Ok(Numeric::from_float(c.numeric(0)?.class().clamp(-1.0, 1.0), 1)?.into())
    });
    r.scalar("sqrt(numeric) numeric", |c| {
        Ok(c.numeric(0)?.sqrt()?.into())
    });
    r.scalar("exp(numeric) numeric", |c| Ok(c.numeric(0)?.exp()?.into()));
    r.scalar("ln(numeric) numeric", |c| Ok(c.numeric(0)?.ln()?.into()));
    r.scalar("log log10(numeric) numeric", |c| {
        Ok(c.numeric(0)?.log(&10.into())?.into())
    });
    r.scalar("round(numeric, int4?) numeric", |c| {
        round(c, RoundingMode::HalfUp)
    });
    r.scalar("trunc(numeric, int4?) numeric", |c| {
        round(c, RoundingMode::Down)
    });
    r.scalar("ceil ceiling(numeric) numeric", |c| {
        round(c, RoundingMode::Ceiling)
    });
    r.scalar("floor(numeric) numeric", |c| round(c, RoundingMode::Floor));
    r.scalar("scale(numeric) int4", |c| {
        Ok(c.numeric(0)?
            .finite()
            .map(|value| value.fractional_digit_count())
            .into())
    });
    r.scalar("trim_scale(numeric) numeric", |c| {
        Ok(c.numeric(0)?.trim_scale()?.into())
    });
    r.scalar(
        "width_bucket(numeric, numeric, numeric, int4) int4",
        width_bucket,
    );
    r.scalar(
        "width_bucket(float8, float8, float8, int4) int4",
        width_bucket,
    );
    special::register(r);
    r.set("generate_series(numeric, numeric, numeric?) numeric", |c| {
        let step = if c.args.len() > 2 {
            c.numeric(2)?.clone()
        } else {
            1.into()
        };
        ensure!(
            c.args.iter().all(|arg| class(arg).is_finite()),
            INVALID_PARAMETER_VALUE,
            "the bounds and step of a series must be finite"
        );
        let direction = step.class() as i64;
        series(
            c,
            direction,
            successors(Some(c.numeric(0)?.clone()), move |value| {
                value.add(&step).ok()
            })
            .map(|value| Ok(value.into())),
        )
    });
}

/// A float that is finite, infinite or NaN as the number is.
fn class(number: &Datum) -> f64 {
    match number {
        Datum::Numeric(number) => number.class(),
        Datum::Float(number) => *number,
        _ => 0.0,
    }
}

fn binary(c: &Call, op: fn(&Numeric, &Numeric) -> Result<Numeric>) -> Result<Datum> {
    op(c.numeric(0)?, c.numeric(1)?).map(Datum::Numeric)
}

fn round(c: &Call, mode: RoundingMode) -> Result<Datum> {
    c.numeric(0)?
        .round(c.optional_int(1).unwrap_or(0), mode)
        .map(Datum::Numeric)
}

fn width_bucket(c: &Call) -> Result<Datum> {
    let value = &c.args[0];
    let start = &c.args[1];
    let end = &c.args[2];
    let count = c.int(3)?;
    let is_valid = count > 0
        && start != end
        && !class(value).is_nan()
        && class(start).is_finite()
        && class(end).is_finite();
    ensure!(
        is_valid,
        INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
        "width_bucket needs a number, distinct finite bounds and a positive count"
    );
    let preceding = if value.cmp(start) == start.cmp(end) {
        Some(-1)
    } else if value.cmp(end) != start.cmp(end) {
        Some(count)
    } else if c.ty(0) == Type::Float8 {
        Some(
            ((count as f64 * (c.float(0)? - c.float(1)?) / (c.float(2)? - c.float(1)?)) as i64)
                .min(count),
        )
    } else {
        c.numeric(0)?
            .sub(c.numeric(1)?)?
            .mul(&count.into())?
            .div_trunc(&c.numeric(2)?.sub(c.numeric(1)?)?)?
            .to_int()
    };
    fit_integer(preceding.map(|buckets| buckets + 1), Type::Int4)
}
