//! The `numeric` type. `bigdecimal` does the arithmetic; this module picks the scale of each result
//! as PostgreSQL does.

mod transcendental;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bigdecimal::num_bigint::{BigInt, Sign};
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive, Zero};

use crate::error::{ensure, error};
use crate::text::invalid_input;
use crate::{Error, Result, Type};

const MAX_INTEGER_DIGITS: i64 = 131_072;
const MAX_SCALE: i64 = 16_383;
/// An inexact result has about this many significant digits, or more if its inputs do.
const SIGNIFICANT_DIGITS: i64 = 16;
const MAX_INEXACT_SCALE: i64 = 1000;

/// An arbitrary-precision decimal. The variants are in sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Numeric {
    /// `-Infinity`
    NegativeInfinity,
    /// A number whose scale, which is never negative, is the count of decimals to display.
    Finite(Arc<BigDecimal>),
    /// `Infinity`
    Infinity,
    /// `NaN`
    NaN,
}

use Numeric::Finite;

fn overflow() -> Error {
    error!(NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format")
}

fn power_of_ten(exponent: i64) -> BigInt {
    BigInt::from(10).pow(exponent.max(0) as u32)
}

/// `value * 10^scale`, truncated.
fn scaled(value: &BigDecimal, scale: i64) -> BigInt {
    value.with_scale(scale).into_bigint_and_scale().0
}

/// The exponent in scientific notation; 0 for zero.
fn exponent(value: &BigDecimal) -> i64 {
    if value.is_zero() {
        0
    } else {
        value.digits() as i64 - value.fractional_digit_count() - 1
    }
}

/// The position and value of the first digit in base 10000, from which PostgreSQL estimates
/// magnitudes.
fn leading_group(value: &BigDecimal) -> (i64, BigInt) {
    let weight = exponent(value).div_euclid(4);
    (weight, scaled(&value.abs(), -4 * weight))
}

/// The scale of an inexact result of about `10^exponent`.
fn inexact_scale(exponent: i64, input_scale: i64) -> i64 {
    (SIGNIFICANT_DIGITS - exponent)
        .max(input_scale)
        .clamp(0, MAX_INEXACT_SCALE)
}

/// `a / b`, truncated to `scale` decimals.
fn quotient(a: &BigDecimal, b: &BigDecimal, scale: i64) -> Result<BigDecimal> {
    let (divisor, divisor_scale) = b.as_bigint_and_scale();
    let digits = scaled(a, scale + divisor_scale)
        .checked_div(&divisor)
        .ok_or_else(Error::division_by_zero)?;
    Ok(BigDecimal::new(digits, scale))
}

fn rounded(value: &BigDecimal, scale: i64) -> Result<Numeric> {
    Numeric::new(value.with_scale_round(scale, RoundingMode::HalfUp))
}

impl Numeric {
    pub(crate) fn new(value: BigDecimal) -> Result<Self> {
        let (digits, scale) = value.as_bigint_and_scale();
        // Counting digits is slow, so a bound from the bit length comes first.
        let may_overflow = digits.bits() as i64 / 3 - scale >= MAX_INTEGER_DIGITS;
        if scale > MAX_SCALE || (may_overflow && exponent(&value) >= MAX_INTEGER_DIGITS) {
            return Err(overflow());
        }
        Ok(Finite(Arc::new(if scale < 0 {
            value.with_scale(0)
        } else {
            value
        })))
    }

    /// `digits / 10^scale`
    pub fn from_scaled(digits: i128, scale: u8) -> Self {
        Finite(Arc::new(BigDecimal::new(
            i64::try_from(digits).map_or_else(|_| digits.into(), BigInt::from),
            scale.into(),
        )))
    }

    /// The arguments of [`Self::from_scaled`], if they are small.
    pub fn as_scaled(&self) -> Option<(i64, u8)> {
        let (digits, scale) = self.finite()?.as_bigint_and_scale();
        Some((digits.to_i64()?, scale.try_into().ok()?))
    }

    /// The digits of two small values at the larger of their scales, and that scale. Their sum
    /// cannot overflow.
    #[inline]
    pub fn align((a, scale_a): (i64, u8), (b, scale_b): (i64, u8)) -> Option<(i128, i128, u8)> {
        let shifted = |digits: i64, places: u8| {
            Some(i128::from(digits) * i128::from(10_i64.checked_pow(places.into())?))
        };
        match scale_a.cmp(&scale_b) {
            Ordering::Equal => Some((a.into(), b.into(), scale_a)),
            Ordering::Less => Some((shifted(a, scale_b - scale_a)?, b.into(), scale_b)),
            Ordering::Greater => Some((a.into(), shifted(b, scale_a - scale_b)?, scale_a)),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        if let Some(value) = Self::parse_small(text.as_bytes()) {
            return Ok(value);
        }
        let invalid = || invalid_input(Type::Numeric, text);
        let lower = text.trim_ascii().to_ascii_lowercase();
        let unsigned = lower.trim_prefix(['+', '-']);
        let negative = lower.starts_with('-');
        if lower == "nan" {
            return Ok(Self::NaN);
        } else if matches!(unsigned, "inf" | "infinity") {
            return Ok(if negative {
                Self::NegativeInfinity
            } else {
                Self::Infinity
            });
        }
        let (mantissa, exponent) = unsigned.split_once('e').unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent: i128 = exponent.parse().map_err(|_| invalid())?;
        let digits = [whole, fraction].concat();
        if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        } else if digits.len() as i64 > MAX_INTEGER_DIGITS + MAX_SCALE
            || exponent.unsigned_abs() >= 1 << 30
        {
            return Err(overflow());
        }
        let digits: BigInt = digits.parse().map_err(|_| invalid())?;
        Self::new(BigDecimal::new(
            if negative { -digits } else { digits },
            fraction.len() as i64 - exponent as i64,
        ))
    }

    /// Reads `[-]digits[.digits]` if it fits in 64 bits.
    fn parse_small(text: &[u8]) -> Option<Self> {
        let (sign, unsigned) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, rest));
        unsigned
            .first()
            .filter(|first| first.is_ascii_digit() && unsigned.len() <= 18)?;
        let mut digits = 0_i64;
        let mut scale = None;
        for (position, byte) in unsigned.iter().enumerate() {
            match byte {
                b'0'..=b'9' => digits = digits * 10 + i64::from(byte - b'0'),
                b'.' if scale.is_none() => scale = Some((unsigned.len() - position - 1) as u8),
                _ => return None,
            }
        }
        Some(Self::from_scaled(
            (sign * digits).into(),
            scale.unwrap_or(0),
        ))
    }

    /// Converts a float, keeping `digits` significant digits.
    pub(crate) fn from_float(value: f64, digits: u32) -> Result<Self> {
        Self::parse(&format!("{value:.*e}", digits as usize - 1))?.trim_scale()
    }

    /// The nearest float, or an infinity if it is out of range.
    pub(crate) fn to_float(&self) -> f64 {
        self.to_string().parse().unwrap_or(f64::NAN)
    }

    /// The nearest integer, if it fits.
    pub(crate) fn to_int(&self) -> Option<i64> {
        self.finite()?
            .with_scale_round(0, RoundingMode::HalfUp)
            .to_i64()
    }

    pub(crate) fn finite(&self) -> Option<&BigDecimal> {
        if let Finite(value) = self {
            Some(value)
        } else {
            None
        }
    }

    pub(crate) fn scale(&self) -> i64 {
        self.finite().map_or(0, BigDecimal::fractional_digit_count)
    }

    /// An estimate that also covers the text form.
    pub(crate) fn memory_size(&self) -> usize {
        let digits = self
            .finite()
            .map_or(0, |value| value.as_bigint_and_scale().0.bits() / 3);
        size_of::<BigDecimal>() + (digits as usize).max(self.scale() as usize)
    }

    /// -1, 0 or 1 for finite values, and the matching float otherwise. Operations on special values
    /// follow IEEE 754 on these.
    pub(crate) fn class(&self) -> f64 {
        match self.finite().map(BigDecimal::sign) {
            Some(Sign::Minus) => -1.0,
            Some(Sign::NoSign) => 0.0,
            Some(Sign::Plus) => 1.0,
            None => self.to_float(),
        }
    }

    /// Applies an integer operation to both values at the larger of their scales.
    fn aligned(
        &self,
        other: &Self,
        exact: fn(BigInt, BigInt) -> BigInt,
        special: fn(f64, f64) -> f64,
    ) -> Result<Self> {
        let (Finite(a), Finite(b)) = (self, other) else {
            return Self::from_float(special(self.class(), other.class()), 1);
        };
        let scale = self.scale().max(other.scale());
        Self::new(BigDecimal::new(
            exact(scaled(a, scale), scaled(b, scale)),
            scale,
        ))
    }

    pub(crate) fn add(&self, other: &Self) -> Result<Self> {
        match self
            .as_scaled()
            .zip(other.as_scaled())
            .and_then(|(a, b)| Self::align(a, b))
        {
            Some((a, b, scale)) => Ok(Self::from_scaled(a + b, scale)),
            None => self.aligned(other, |a, b| a + b, |a, b| a + b),
        }
    }

    pub(crate) fn sub(&self, other: &Self) -> Result<Self> {
        match self
            .as_scaled()
            .zip(other.as_scaled())
            .and_then(|(a, b)| Self::align(a, b))
        {
            Some((a, b, scale)) => Ok(Self::from_scaled(a - b, scale)),
            None => self.aligned(other, |a, b| a - b, |a, b| a - b),
        }
    }

    pub(crate) fn neg(&self) -> Result<Self> {
        Self::from(0).sub(self)
    }

    pub(crate) fn abs(&self) -> Result<Self> {
        if self.class() < 0.0 {
            self.neg()
        } else {
            Ok(self.clone())
        }
    }

    pub(crate) fn mul(&self, other: &Self) -> Result<Self> {
        if let Some(((a, scale_a), (b, scale_b))) = self.as_scaled().zip(other.as_scaled())
            && let Some(scale) = scale_a.checked_add(scale_b)
        {
            return Ok(Self::from_scaled(i128::from(a) * i128::from(b), scale));
        }
        let (Finite(a), Finite(b)) = (self, other) else {
            return Self::from_float(self.class() * other.class(), 1);
        };
        rounded(
            &(&**a * &**b),
            (self.scale() + other.scale()).min(MAX_SCALE),
        )
    }

    /// `self + a * b` with all its decimals, which may be more than a value can have. It is only
    /// for intermediate results.
    pub(crate) fn add_product(&self, a: &Self, b: &Self) -> Result<Self> {
        let (Finite(sum), Finite(x), Finite(y)) = (self, a, b) else {
            return self.add(&a.mul(b)?);
        };
        Ok(Finite(Arc::new(
            (&**sum + &**x * &**y).with_scale(self.scale().max(a.scale() + b.scale())),
        )))
    }

    fn check_divisor(&self, divisor: &Self) -> Result<()> {
        if divisor.class() == 0.0 && *self != Self::NaN {
            Err(Error::division_by_zero())
        } else {
            Ok(())
        }
    }

    pub(crate) fn div(&self, other: &Self) -> Result<Self> {
        self.check_divisor(other)?;
        let (Finite(a), Finite(b)) = (self, other) else {
            return Self::from_float(self.class() / other.class(), 1);
        };
        let (weight_a, first_a) = leading_group(a);
        let (weight_b, first_b) = leading_group(b);
        let weight = weight_a - weight_b - i64::from(first_a <= first_b);
        let scale = inexact_scale(4 * weight, self.scale().max(other.scale()));
        rounded(&quotient(a, b, scale + 1)?, scale)
    }

    /// The quotient, truncated to an integer.
    pub(crate) fn div_trunc(&self, other: &Self) -> Result<Self> {
        let (Finite(a), Finite(b)) = (self, other) else {
            return self.div(other);
        };
        Self::new(quotient(a, b, 0)?)
    }

    pub(crate) fn rem(&self, other: &Self) -> Result<Self> {
        self.check_divisor(other)?;
        if self.finite().is_some() && other.class().is_infinite() {
            return Ok(self.clone());
        }
        self.aligned(other, |a, b| a % b, |a, b| a % b)
    }

    pub(crate) fn round(&self, scale: i64, mode: RoundingMode) -> Result<Self> {
        let Finite(value) = self else {
            return Ok(self.clone());
        };
        Self::new(value.with_scale_round(scale.clamp(-MAX_INTEGER_DIGITS - 1, MAX_SCALE), mode))
    }

    pub(crate) fn trim_scale(&self) -> Result<Self> {
        self.finite()
            .map_or_else(|| Ok(self.clone()), |value| Self::new(value.normalized()))
    }

    /// Rounds to `numeric(precision, scale)`.
    pub(crate) fn fit(self, precision: i32, scale: i32) -> Result<Self> {
        if let Some((digits, own_scale)) = self.as_scaled()
            && let Ok(added @ ..=18) = u32::try_from(scale - i32::from(own_scale))
            && let Ok(scale) = u8::try_from(scale)
            && digits
                .unsigned_abs()
                .checked_ilog10()
                .is_none_or(|exponent| ((exponent + added) as i32) < precision)
        {
            return Ok(if added == 0 {
                self
            } else {
                Self::from_scaled(i128::from(digits) * i128::from(10_i64.pow(added)), scale)
            });
        }
        ensure!(
            !self.class().is_infinite(),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "numeric field overflow"
        );
        let result = self.round(scale.into(), RoundingMode::HalfUp)?;
        let limit = precision - scale;
        if result
            .finite()
            .is_some_and(|value| !value.is_zero() && exponent(value) >= limit.into())
        {
            let detail = format!(
                "A field with precision {precision}, scale {scale} must round to an absolute value \
                 less than 10^{limit}."
            );
            return Err(
                error!(NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow").with_detail(detail)
            );
        }
        Ok(result)
    }
}

impl From<i64> for Numeric {
    fn from(value: i64) -> Self {
        Self::from_scaled(value.into(), 0)
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NegativeInfinity => f.write_str("-Infinity"),
            Finite(value) => value.write_plain_string(f),
            Self::Infinity => f.write_str("Infinity"),
            Self::NaN => f.write_str("NaN"),
        }
    }
}
