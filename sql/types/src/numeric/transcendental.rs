//! Roots, logarithms and powers of numerics, computed in fixed point with guard digits and then
//! rounded.

use std::f64::consts::{LN_10, LOG10_2, LOG10_E};

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive, Zero};

use super::Numeric::{self, Finite};
use super::{
    MAX_INEXACT_SCALE, MAX_INTEGER_DIGITS, exponent, inexact_scale, leading_group, overflow,
    power_of_ten, quotient, rounded, scaled,
};
use crate::Result;
use crate::error::ensure;

const GUARD_DIGITS: i64 = 30;
/// `exp` overflows at this argument.
const MAX_EXP_ARGUMENT: f64 = 6000.0;
/// Bounds the time that a series takes, since a function call cannot be cancelled.
const MAX_WORKING_SCALE: i64 = 5000;
/// Arguments are reduced by this many square roots, so that a series converges quickly.
const REDUCTIONS: u32 = 20;

/// `ln(x)` to `scale` decimals, from `ln(m * 10^e) = ln(m) + e * ln(10)` and the series of `atanh`.
fn ln(x: &BigDecimal, scale: i64) -> Result<BigDecimal> {
    ensure!(
        scale <= MAX_WORKING_SCALE,
        PROGRAM_LIMIT_EXCEEDED,
        "logarithm needs more than {MAX_WORKING_SCALE} digits"
    );
    let scale = scale.max(0) + GUARD_DIGITS;
    let one = power_of_ten(scale);
    let series = |mantissa: BigInt| {
        let root = (0..REDUCTIONS).fold(mantissa, |root, _| (root * &one).sqrt());
        let mut power = (&root - &one) * &one / (&root + &one);
        let square = &power * &power / &one;
        let mut sum = BigInt::ZERO;
        let mut divisor = 1u32;
        while !power.is_zero() {
            sum += &power / divisor;
            power = power * &square / &one;
            divisor += 2;
        }
        sum << (REDUCTIONS + 1)
    };
    let exponent = exponent(x);
    Ok(BigDecimal::new(
        series(scaled(x, scale - exponent)) + series(&one * 10u32) * exponent,
        scale,
    ))
}

/// `exp(x)` to `scale` decimals, from the Taylor series of `x / 2^n` squared `n` times.
///
/// Each step is rounded to the precision that PostgreSQL uses, which decides the last digit of a
/// result near a tie.
fn exp(x: &BigDecimal, estimate: f64, scale: i64) -> Result<Numeric> {
    let round =
        |value: BigDecimal, scale: i64| value.with_scale_round(scale.max(0), RoundingMode::HalfUp);
    let mut reduced = x.clone();
    let mut halvings = 0;
    while estimate.abs() > 0.01 * 2f64.powi(halvings) {
        reduced = reduced.half();
        halvings += 1;
    }
    let digits = (1 + (estimate * LOG10_E) as i64 + scale + (f64::from(halvings) * LOG10_2) as i64)
        .max(0)
        + 8;
    let reduced = round(reduced, digits + GUARD_DIGITS);
    let mut sum = BigDecimal::from(1);
    let mut term = reduced.clone();
    let mut index = 1u32;
    while !term.is_zero() {
        sum += &term;
        index += 1;
        term = round(
            quotient(&round(term * &reduced, digits - 1), &index.into(), digits)?,
            digits - 1,
        );
    }
    rounded(
        &(0..halvings).fold(sum, |value, _| {
            round(value.square(), digits - 8 * leading_group(&value).0)
        }),
        scale,
    )
}

/// An estimate of `ln(x)` that also works beyond the range of floats.
fn estimate_ln(x: &BigDecimal) -> f64 {
    let exponent = exponent(x);
    (scaled(x, 15 - exponent).to_f64().unwrap_or(f64::NAN) / 1e15).ln() + exponent as f64 * LN_10
}

/// An estimate of the decimal exponent of `ln(x)`.
fn ln_exponent(x: &BigDecimal) -> i64 {
    let distance = (x - BigDecimal::from(1)).abs();
    if distance <= BigDecimal::new(1.into(), 1) {
        exponent(&distance)
    } else {
        estimate_ln(x).abs().log10() as i64
    }
}

/// `base ^ power` by repeated squaring, for a positive base.
fn integer_power(base: &BigDecimal, power: i32, scale: i64) -> Result<Numeric> {
    let magnitude = (estimate_ln(base) * LOG10_E * f64::from(power)) as i64;
    if magnitude > MAX_INTEGER_DIGITS {
        return Err(overflow());
    } else if magnitude < -scale - 1 {
        return rounded(&BigDecimal::zero(), scale);
    }
    let precision = (magnitude + scale + GUARD_DIGITS) as u64;
    let mut result = BigDecimal::from(1);
    for bit in (0..u32::BITS).rev() {
        result = result.square();
        if (power.unsigned_abs() >> bit) & 1 == 1 {
            result *= base;
        }
        if result.digits() > precision {
            result = result.with_prec(precision);
        }
    }
    rounded(
        &if power < 0 {
            quotient(&1.into(), &result, scale + 1)?
        } else {
            result
        },
        scale,
    )
}

/// `base ^ power` through the logarithm, for a positive base.
fn real_power(base: &BigDecimal, power: &BigDecimal, input_scale: i64) -> Result<Numeric> {
    // The rounding of this estimate decides the scale of a result near a power of ten.
    let rough_scale = 8 - ln_exponent(base);
    let rough_ln = ln(base, rough_scale)?.with_scale_round(rough_scale, RoundingMode::HalfUp);
    let estimate = rounded(&(rough_ln * power), rough_scale)?.to_float();
    if estimate >= MAX_EXP_ARGUMENT {
        return Err(overflow());
    } else if estimate <= -MAX_EXP_ARGUMENT {
        return rounded(&BigDecimal::zero(), MAX_INEXACT_SCALE);
    }
    let magnitude = (estimate * LOG10_E) as i64;
    let scale = inexact_scale(magnitude, input_scale);
    let digits = scale + magnitude.max(0);
    exp(
        &(ln(base, digits + exponent(power))? * power),
        estimate,
        scale,
    )
}

impl Numeric {
    pub(crate) fn sqrt(&self) -> Result<Self> {
        let weight = self.finite().map_or(0, |value| leading_group(value).0);
        self.sqrt_to_scale(inexact_scale(2 * weight + 1, self.scale()))
    }

    pub(crate) fn sqrt_to_scale(&self, scale: i64) -> Result<Self> {
        ensure!(
            *self >= 0.into(),
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "cannot take square root of a negative number"
        );
        let Finite(value) = self else {
            return Ok(self.clone());
        };
        rounded(
            &BigDecimal::new(scaled(value, 2 * (scale + 1)).sqrt(), scale + 1),
            scale,
        )
    }

    pub(crate) fn exp(&self) -> Result<Self> {
        let estimate = self.to_float();
        let Finite(value) = self else {
            return Self::from_float(estimate.exp(), 1);
        };
        if estimate >= MAX_EXP_ARGUMENT {
            return Err(overflow());
        } else if estimate <= -MAX_EXP_ARGUMENT {
            return rounded(&BigDecimal::zero(), MAX_INEXACT_SCALE);
        }
        let magnitude = (estimate * LOG10_E) as i64;
        let scale = inexact_scale(magnitude, self.scale());
        exp(value, estimate, scale)
    }

    fn check_logarithm(&self) -> Result<()> {
        ensure!(
            self.class() != 0.0,
            INVALID_ARGUMENT_FOR_LOGARITHM,
            "cannot take logarithm of zero"
        );
        ensure!(
            *self > 0.into(),
            INVALID_ARGUMENT_FOR_LOGARITHM,
            "cannot take logarithm of a negative number"
        );
        Ok(())
    }

    pub(crate) fn ln(&self) -> Result<Self> {
        self.check_logarithm()?;
        let Finite(value) = self else {
            return Ok(self.clone());
        };
        let scale = inexact_scale(ln_exponent(value), self.scale());
        rounded(&ln(value, scale)?, scale)
    }

    pub(crate) fn log(&self, base: &Self) -> Result<Self> {
        if [self, base].contains(&&Self::NaN) {
            return Ok(Self::NaN);
        }
        base.check_logarithm().and(self.check_logarithm())?;
        let (Finite(x), Finite(b)) = (self, base) else {
            return self.div(base);
        };
        let scale = inexact_scale(
            ln_exponent(x) - ln_exponent(b),
            self.scale().max(base.scale()),
        );
        let working_scale = scale + 2 * ln_exponent(b).abs();
        rounded(
            &quotient(&ln(x, working_scale)?, &ln(b, working_scale)?, scale + 1)?,
            scale,
        )
    }

    pub(crate) fn pow(&self, power: &Self) -> Result<Self> {
        let is_integer = power.finite().is_none_or(BigDecimal::is_integer);
        ensure!(
            self.class() != 0.0 || *power >= 0.into(),
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "zero raised to a negative power is undefined"
        );
        ensure!(
            *self >= 0.into() || is_integer,
            INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "a negative number raised to a non-integer power yields a complex result"
        );
        let base = self.abs()?;
        let magnitude = match (&base, power) {
            (Finite(x), Finite(y)) => match y.to_i32().filter(|_| is_integer) {
                Some(_) if x.is_zero() => rounded(
                    &u8::from(y.is_zero()).into(),
                    inexact_scale(0, self.scale()),
                ),
                None if x.is_zero() => rounded(x, inexact_scale(0, 0)),
                Some(y) => integer_power(x, y, inexact_scale(0, self.scale())),
                None => real_power(x, y, self.scale().max(power.scale())),
            },
            (_, Self::NaN) if *self != 1.into() => Ok(Self::NaN),
            _ => Self::from_float(base.to_float().powf(power.class()), 1),
        }?;
        let is_odd = power.finite().is_some_and(|power| scaled(power, 0).bit(0));
        if self.class() < 0.0 && is_odd {
            magnitude.neg()
        } else {
            Ok(magnitude)
        }
    }
}
