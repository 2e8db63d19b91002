//! Trigonometry in degrees, inverse hyperbolic functions, and number theory.

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;

use super::{Call, Registry};
use crate::error::ensure;
use crate::{Datum, Numeric, Result};

/// The factorial of the next number has more digits than a `numeric`.
const FACTORIAL_ARGUMENT_MAX: i64 = 32_177;

pub(super) fn register(r: &mut Registry) {
    r.scalar("sind cosd tand cotd(float8) float8", |c| {
        let degrees = in_domain(c, |x| x.is_finite())?;
        let (sine, cosine) = sine_and_cosine(degrees);
        // Dividing by the value at 45 degrees makes the result exact there. Adding zero removes
        // the sign of a zero.
        let (sine_45, cosine_45) = sine_and_cosine(45.0);
        Ok(Datum::Float(match c.function.name {
            "sind" => sine,
            "cosd" => cosine,
            "tand" => sine / cosine / (sine_45 / cosine_45) + 0.0,
            _ => cosine / sine / (cosine_45 / sine_45) + 0.0,
        }))
    });
    r.scalar("asind(float8) float8", |c| {
        let x = in_domain(c, |x| x.abs() <= 1.0)?;
        Ok(arcsine(x.abs()).copysign(x).into())
    });
    r.scalar("acosd(float8) float8", |c| {
        let x = in_domain(c, |x| x.abs() <= 1.0)?;
        Ok(Datum::Float(match x {
            ..0.0 => 90.0 + arcsine(-x),
            ..=0.5 => 90.0 - arcsine(x),
            _ => x.acos() / 0.5_f64.acos() * 60.0,
        }))
    });
    r.scalar("atand(float8) float8", |c| {
        Ok((c.float(0)?.atan() / 1_f64.atan() * 45.0).into())
    });
    r.scalar("atan2d(float8, float8) float8", |c| {
        Ok((c.float(0)?.atan2(c.float(1)?) / 1_f64.atan() * 45.0).into())
    });
    r.scalar("asinh(float8) float8", |c| Ok(c.float(0)?.asinh().into()));
    r.scalar("acosh(float8) float8", |c| {
        Ok(in_domain(c, |x| x >= 1.0)?.acosh().into())
    });
    r.scalar("atanh(float8) float8", |c| {
        Ok(in_domain(c, |x| x.abs() <= 1.0)?.atanh().into())
    });
    r.scalar("factorial(int8) numeric", |c| {
        let count = c.int(0)?;
        ensure!(
            (0..=FACTORIAL_ARGUMENT_MAX).contains(&count),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "factorial is defined from 0 to {FACTORIAL_ARGUMENT_MAX}"
        );
        Ok(Numeric::new(BigDecimal::from((1..=count).product::<BigInt>()))?.into())
    });
    r.scalar("min_scale(numeric) int4", |c| {
        let trimmed = c.numeric(0)?.trim_scale()?;
        Ok(trimmed.finite().map(|_| trimmed.scale()).into())
    });
    r.scalar("gcd lcm(numeric, numeric) numeric", |c| {
        Ok(divisor_or_multiple(c)?.into())
    });
    r.scalar(
        "width_bucket(anycompatible, anycompatiblearray) int4 ordered",
        |c| {
            let bounds = c.array(1)?;
            ensure!(
                crate::array::dimensions(&c.args[1], c.ty(1)).len() <= 1,
                ARRAY_SUBSCRIPT_ERROR,
                "thresholds must be one-dimensional array"
            );
            ensure!(
                !bounds.iter().any(Datum::is_null),
                NULL_VALUE_NOT_ALLOWED,
                "thresholds array must not contain NULLs"
            );
            Ok((bounds.partition_point(|bound| *bound <= c.args[0]) as i64).into())
        },
    );
}

fn in_domain(c: &Call, test: fn(f64) -> bool) -> Result<f64> {
    let x = c.float(0)?;
    ensure!(
        x.is_nan() || test(x),
        NUMERIC_VALUE_OUT_OF_RANGE,
        "input is out of range"
    );
    Ok(x)
}

/// Both are scaled to be exact at multiples of 30 degrees, where they are rational.
fn sine_and_cosine(degrees: f64) -> (f64, f64) {
    let small_sine = |x: f64| x.to_radians().sin() / 30_f64.to_radians().sin() / 2.0;
    let small_cosine =
        |x: f64| 1.0 - (1.0 - x.to_radians().cos()) / (1.0 - 60_f64.to_radians().cos()) / 2.0;
    let turn = degrees % 360.0;
    let half_turn = turn.abs().min(360.0 - turn.abs());
    let acute = half_turn.min(180.0 - half_turn);
    let sine = if acute <= 30.0 {
        small_sine(acute)
    } else {
        small_cosine(90.0 - acute)
    };
    let cosine = if acute <= 60.0 {
        small_cosine(acute)
    } else {
        small_sine(90.0 - acute)
    };
    (
        if (turn < 0.0) != (turn.abs() > 180.0) {
            -sine
        } else {
            sine
        },
        if half_turn > 90.0 { -cosine } else { cosine },
    )
}

/// In degrees, for `x` from 0 to 1.
fn arcsine(x: f64) -> f64 {
    if x <= 0.5 {
        x.asin() / 0.5_f64.asin() * 30.0
    } else {
        90.0 - x.acos() / 0.5_f64.acos() * 60.0
    }
}

fn divisor_or_multiple(c: &Call) -> Result<Numeric> {
    let left = c.numeric(0)?.abs()?;
    let right = c.numeric(1)?.abs()?;
    if left.finite().and(right.finite()).is_none() {
        return Ok(Numeric::NaN);
    }
    let mut divisor = left.clone();
    let mut remainder = right.clone();
    while remainder.class() != 0.0 {
        c.env.check_interrupt()?;
        (remainder, divisor) = (divisor.rem(&remainder)?, remainder);
    }
    let result = if c.function.name == "gcd" || divisor.class() == 0.0 {
        divisor
    } else {
        left.div_trunc(&divisor)?.mul(&right)?
    };
    result.round(
        left.scale().max(right.scale()),
        bigdecimal::RoundingMode::Down,
    )
}
