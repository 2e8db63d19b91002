//! Floating-point numbers with a 64-bit mantissa, like C's `long double` on x86.
//!
//! `INCRBYFLOAT` is defined by this arithmetic: with 53 bits, 10.5 + 0.1 would not print as 10.6.
//! The implementation uses integers only, so every machine, replay and replica produces the same
//! bytes. Every operation rounds to nearest, ties to even. NaN is never parsed or returned.
//!
//! `rustc_apfloat` converts long and hexadecimal numbers. Short ones and sums are computed here,
//! because they are on the path of a request.

use rustc_apfloat::Float;
use rustc_apfloat::ieee::X87DoubleExtended;
use std::cmp::Ordering;
use std::fmt;
use wire::number::parse_u64;

/// `mantissa * 2^exponent`, with the mantissa's top bit set unless the value is zero or infinite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongDouble {
    negative: bool,
    mantissa: u64,
    exponent: i32,
}

/// Exponent of both infinities; their mantissa is zero.
const EXPONENT_INFINITE: i32 = i32::MAX;
/// Finite values lie below `2^TOP_BIT_MAX`.
const TOP_BIT_MAX: i32 = 16_384;
/// Values below `2^TOP_BIT_MIN` underflow to zero.
const TOP_BIT_MIN: i32 = -16_445;
/// The maximum length of the input, which is the size of Redis's parse buffer.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// Decimal exponents beyond this overflow or underflow regardless of the digits.
const DECIMAL_EXPONENT_MAX: i64 = 5_000;

impl LongDouble {
    /// Zero.
    pub const ZERO: LongDouble = LongDouble {
        negative: false,
        mantissa: 0,
        exponent: 0,
    };

    /// Parses all of `text` like `strtold`: decimal or hexadecimal with an optional exponent, or
    /// `inf`. Returns `None` for other input, for NaN, and on overflow or underflow.
    pub fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, unsigned) = match text.split_first()? {
            (b'-', rest) => (true, rest),
            (b'+', rest) => (false, rest),
            _ => (false, text),
        };
        if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            return Some(LongDouble {
                negative,
                mantissa: 0,
                exponent: EXPONENT_INFINITE,
            });
        }
        let magnitude = match unsigned {
            [b'0', b'x' | b'X', digits @ ..] => parse_hexadecimal(digits)?,
            digits => parse_decimal(digits)?,
        };
        magnitude.is_finite().then_some(LongDouble {
            negative,
            ..magnitude
        })
    }

    /// The sum, or `None` if it is not finite.
    pub fn sum(self, other: LongDouble) -> Option<LongDouble> {
        if !self.is_finite() || !other.is_finite() {
            return None;
        }
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { other } else { self });
        }
        let (large, small) = if (self.exponent, self.mantissa) < (other.exponent, other.mantissa) {
            (other, self)
        } else {
            (self, other)
        };
        // Use 62 guard bits. Any bits of the smaller operand below those can only break a tie.
        const GUARD_BITS: u32 = 62;
        let distance = (large.exponent - small.exponent) as u32;
        let wide_large = u128::from(large.mantissa) << GUARD_BITS;
        let wide_small = u128::from(small.mantissa) << GUARD_BITS;
        let shifted = wide_small.checked_shr(distance).unwrap_or(0);
        let sticky = distance > 0 && (distance >= u128::BITS || shifted << distance != wide_small);
        let exponent = large.exponent - GUARD_BITS as i32;
        let sum = if large.negative == small.negative {
            rounded(wide_large + shifted, sticky, exponent)
        } else {
            // Subtracting the dropped bits borrows one and leaves a nonzero remainder.
            rounded(wide_large - shifted - u128::from(sticky), sticky, exponent)
        };
        sum.is_finite().then_some(LongDouble {
            negative: large.negative && sum.mantissa != 0,
            ..sum
        })
    }

    /// The largest finite value.
    pub(crate) const MAX: LongDouble = LongDouble {
        negative: false,
        mantissa: u64::MAX,
        exponent: TOP_BIT_MAX - u64::BITS as i32,
    };

    pub(crate) fn negated(self) -> LongDouble {
        LongDouble {
            negative: !self.negative,
            ..self
        }
    }

    /// Whether it is less than `other`. The two zeros are equal.
    pub(crate) fn is_below(self, other: LongDouble) -> bool {
        let rank = |number: LongDouble| {
            if number.mantissa == 0 && number.is_finite() {
                return (0, 0, 0);
            }
            let sign: i8 = if number.negative { -1 } else { 1 };
            let exponent = i64::from(sign) * i64::from(number.exponent);
            let mantissa = i128::from(sign) * i128::from(number.mantissa);
            (sign, exponent, mantissa)
        };
        rank(self) < rank(other)
    }

    /// The nearest `f64`. `None` if that is infinite, or if a nonzero value underflows to zero.
    pub fn to_f64(self) -> Option<f64> {
        // Scale in two steps, because the power of two alone may underflow where the product does
        // not.
        let half = self.exponent / 2;
        let rest = self.exponent - self.exponent / 2;
        let value = self.mantissa as f64 * 2f64.powi(half) * 2f64.powi(rest);
        let is_representable =
            self.is_finite() && value.is_finite() && (value != 0.0 || self.mantissa == 0);
        is_representable.then_some(if self.negative { -value } else { value })
    }

    /// Whether the value is finite.
    pub(crate) fn is_finite(self) -> bool {
        self.exponent != EXPONENT_INFINITE
    }
}

/// Parses decimal digits with an optional point and an optional decimal exponent.
fn parse_decimal(text: &[u8]) -> Option<LongDouble> {
    let (digits, exponent) = split_number(text, u8::is_ascii_digit, b'e')?;
    let magnitude = digits.significant.len() as i64 + exponent - digits.after_point;
    if digits.significant.is_empty() {
        return Some(LongDouble::ZERO);
    }
    if !(-DECIMAL_EXPONENT_MAX..=DECIMAL_EXPONENT_MAX).contains(&magnitude) {
        return None;
    }
    let power = exponent - digits.after_point;
    scale_short(&digits.significant, power).or_else(|| scale_long(&digits.significant, power))
}

/// `digits * 10^power`, computed in 128 bits. `None` unless both factors fit in 64 bits. The first
/// digit must not be zero.
fn scale_short(digits: &[u8], power: i64) -> Option<LongDouble> {
    let number = u128::from(parse_u64(digits)?);
    let factor = u128::from(10u64.checked_pow(u32::try_from(power.unsigned_abs()).ok()?)?);
    if power >= 0 {
        return Some(rounded(number * factor, false, 0));
    }
    // The numerator gets 128 bits and the factor has at most 64, so the quotient has at least 64.
    // Rounding needs one more, which a second division gives. A factor of ten leaves space for it.
    let shift = number.leading_zeros();
    let numerator = number << shift;
    let remainder = (numerator % factor) << 1;
    let quotient = (numerator / factor) << 1 | (remainder / factor);
    let is_inexact = !remainder.is_multiple_of(factor);
    Some(rounded(quotient, is_inexact, -(shift as i32) - 1))
}

/// `digits * 10^power`, for any number of digits.
fn scale_long(digits: &[u8], power: i64) -> Option<LongDouble> {
    parse_normalized(&format!("{}e{power}", digits.escape_ascii()))
}

/// Parses hexadecimal digits with an optional point and an optional binary exponent.
fn parse_hexadecimal(text: &[u8]) -> Option<LongDouble> {
    let (digits, exponent) = split_number(text, u8::is_ascii_hexdigit, b'p')?;
    if digits.significant.is_empty() {
        return Some(LongDouble::ZERO);
    }
    let power = exponent - 4 * digits.after_point;
    parse_normalized(&format!("0x{}p{power}", digits.significant.escape_ascii()))
}

/// Parses a positive number that has no point. `None` on overflow or underflow.
fn parse_normalized(text: &str) -> Option<LongDouble> {
    let value: X87DoubleExtended = text.parse().ok()?;
    if !value.is_finite_non_zero() {
        return None;
    }
    let exponent = value.ilogb() + 1 - u64::BITS as i32;
    let mantissa = value.scalbn(-exponent).to_u128(u64::BITS as usize).value;
    Some(rounded(mantissa, false, exponent))
}

struct Digits {
    /// The digits, without the point and leading zeros.
    significant: Vec<u8>,
    /// The number of digits after the point in the input.
    after_point: i64,
}

/// `digits[.digits][MARK[sign]digits]`, at least one digit before the mark.
fn split_number(text: &[u8], is_digit: fn(&u8) -> bool, mark: u8) -> Option<(Digits, i64)> {
    let mark_at = text
        .iter()
        .position(|byte| byte.eq_ignore_ascii_case(&mark));
    let (number, power) = match mark_at {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let point_at = number.iter().position(|byte| *byte == b'.');
    let (before, after): (&[u8], &[u8]) = match point_at {
        Some(at) => (&number[..at], &number[at + 1..]),
        None => (number, b""),
    };
    if before.len() + after.len() == 0 || !before.iter().chain(after).all(is_digit) {
        return None;
    }
    let significant = before
        .iter()
        .chain(after)
        .copied()
        .skip_while(|digit| *digit == b'0')
        .collect();
    let exponent = match power {
        None => 0,
        Some(power) => {
            let (negative, digits) = match power.split_first()? {
                (b'-', rest) => (true, rest),
                (b'+', rest) => (false, rest),
                _ => (false, power),
            };
            if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
                return None;
            }
            // The cap is far outside the finite range, yet cannot overflow when the digit count is
            // added.
            let value = digits.iter().fold(0i64, |value, digit| {
                (value * 10 + i64::from(digit - b'0')).min(1_000_000_000)
            });
            if negative { -value } else { value }
        }
    };
    Some((
        Digits {
            significant,
            after_point: after.len() as i64,
        },
        exponent,
    ))
}

/// Rounds the non-negative `value * 2^exponent`. `sticky` means that nonzero bits were dropped
/// below `value`.
fn rounded(value: u128, sticky: bool, exponent: i32) -> LongDouble {
    if value == 0 {
        return LongDouble::ZERO;
    }
    let bits = value.bit_width();
    let (mut mantissa, mut exponent) = if bits <= u64::BITS {
        (
            (value as u64) << (u64::BITS - bits),
            exponent - (u64::BITS - bits) as i32,
        )
    } else {
        let dropped = bits - u64::BITS;
        let retained = (value >> dropped) as u64;
        let low = value & ((1 << dropped) - 1);
        let half = 1u128 << (dropped - 1);
        let up = match low.cmp(&half) {
            Ordering::Less => false,
            Ordering::Equal => sticky || retained % 2 == 1,
            Ordering::Greater => true,
        };
        let exponent = exponent + dropped as i32;
        match retained.checked_add(u64::from(up)) {
            Some(mantissa) => (mantissa, exponent),
            None => (1 << 63, exponent + 1),
        }
    };
    let top_bit = exponent + u64::BITS as i32;
    if top_bit > TOP_BIT_MAX {
        mantissa = 0;
        exponent = EXPONENT_INFINITE;
    } else if top_bit < TOP_BIT_MIN {
        mantissa = 0;
        exponent = 0;
    }
    LongDouble {
        negative: false,
        mantissa,
        exponent,
    }
}

/// Formats like C's `%.17Lf`, without trailing zeros in the fraction.
impl fmt::Display for LongDouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        const FRACTION_DIGITS: usize = 17;
        const SCALE: u128 = 10u128.pow(FRACTION_DIGITS as u32);
        if !self.is_finite() {
            return out.write_str(if self.negative { "-inf" } else { "inf" });
        }
        if self.mantissa == 0 {
            // Negative zero also prints without a sign.
            return out.write_str("0");
        }
        let sign = if self.negative { "-" } else { "" };
        if self.exponent >= 0 {
            // With this precision and padding, every digit is written, and no exponent.
            const DIGITS: usize = DECIMAL_EXPONENT_MAX as usize;
            let mantissa = X87DoubleExtended::from_u128(self.mantissa.into()).value;
            return write!(
                out,
                "{sign}{:DIGITS$.DIGITS$}",
                mantissa.scalbn(self.exponent)
            );
        }
        let scaled = u128::from(self.mantissa) * SCALE;
        let dropped = self.exponent.unsigned_abs();
        let (retained, low, half) = match dropped {
            0..128 => (
                scaled >> dropped,
                scaled & ((1 << dropped) - 1),
                1u128 << (dropped - 1),
            ),
            _ => (0, 0, 1),
        };
        let retained = retained + u128::from(low > half || (low == half && retained % 2 == 1));
        if retained == 0 {
            return out.write_str("0");
        }
        write!(out, "{sign}{}", retained / SCALE)?;
        let fraction = format!("{:017}", retained % SCALE);
        match fraction.trim_end_matches('0') {
            "" => Ok(()),
            digits => write!(out, ".{digits}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn short_scaling_matches_the_library(
            bits in any::<u64>(),
            dropped in 0..64u32,
            power in -19..=19i64,
        ) {
            for number in [1, u64::MAX, (bits >> dropped).max(1)] {
                let digits = number.to_string().into_bytes();
                prop_assert_eq!(scale_short(&digits, power), scale_long(&digits, power));
            }
        }
    }

    /// The expected values were printed by C's `long double` on x86.
    #[test]
    fn sums_match_c_long_double() {
        for (left, right, sum) in CASES {
            let text = match (
                LongDouble::parse(left.as_bytes()),
                LongDouble::parse(right.as_bytes()),
            ) {
                (Some(left), Some(right)) => left
                    .sum(right)
                    .map_or("infinite".to_string(), |sum| sum.to_string()),
                _ => "invalid".to_string(),
            };
            assert_eq!(&text, sum, "{left} + {right}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        let long = "1".repeat(TEXT_BYTES_MAX + 1);
        for text in [
            "",
            " 1",
            "1 ",
            "-",
            "+",
            ".",
            "e5",
            "1e",
            "1e+",
            "0x",
            "0xg",
            "0x.p1",
            "1.2.3",
            "nan",
            "-nan",
            "1_0",
            "infinit",
            "--1",
            "1e5000",
            "1e-5000",
            "3.5e9223372036854775807",
            "3.5e-9223372036854775808",
            "0x1p9223372036854775807",
            "0x1p-99999999999999999999",
            &long,
        ] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[rustfmt::skip]
    const CASES: &[(&str, &str, &str)] = &[
        ("10.50", "0.1", "10.6"),
        ("3000", "0.1", "3000.10000000000000009"),
        ("1e20", "0.1", "100000000000000000000"),
        ("0.1", "0.2", "0.3"),
        ("1", "-1", "0"),
        ("-0", "-0", "0"),
        ("-0.0", "0", "0"),
        ("-0.000000000000000001", "0", "0"),
        ("9223372036854775807", "1", "9223372036854775808"),
        ("18446744073709551615", "1", "18446744073709551616"),
        ("18446744073709551616", "-0.5", "18446744073709551616"),
        ("1e4932", "1.2e4932", "invalid"),
        ("5.0e3", "2.0e2", "5200"),
        ("0x1.8p1", ".5", "3.5"),
        ("3.6e-4951", "0", "0"),
        ("1", "5e-20", "1"),
        ("1", "-5e-20", "1"),
        ("9007199254740993", "0.5", "9007199254740993.5"),
        ("0.5", "0.00000000000000000499", "0.5"),
        ("1e-4940", "1", "1"),
        ("0x6623765e7e423.c9ca1p-54", "24", "24.09974465324154579"),
        ("-0x7f.156efp-46", "7940689387715.585658e-27", "-0.00000000000179803"),
        ("0x12bcae9844f476.c9739p-67", "53.0", "53.00003573806592037"),
        ("4.1029", "+0x55c045b669f7.1650dp-13", "11509312951.41431200876832008"),
        ("555.6", "0x12f52887.ed32fp-75", "555.60000000000000842"),
        ("-9167949531585.940498e-14", "0x19d96de3dda.60d87p-26", "26469.6253533303076324"),
        ("6891596485540985.80467e0", "+inf", "infinite"),
        ("6392.46", "+inf", "infinite"),
        ("+e", "3265.23960779", "invalid"),
        ("424372.3", "0x", "invalid"),
        ("73.613984e-5", "-8.296", "-8.29526386016"),
        ("+1350317716114554168.536800e-4", "+62.657788", "135031771611518.07464599609375"),
        ("+9301452452530798.24217e-17", "3.617524590090106e+16", "36175245900901060.09375"),
        ("37247.759332e9", "61860682946631313.769499e14", "6186068294663131414312588935168"),
        ("10.419474e28", "0x14b835e8a534145e87.1954ep25", "117019534248416744896441876480"),
        ("351083648659277.696705e16", "+453.111", "3510836486592776966943558074368"),
        ("-89.1341", "0.000000000000006187509738963655", "-89.13409999999999381"),
        ("-8758.639434", "-0.000000068991818828718712981633", "-8758.63943406899181809"),
        (
            "0.000000000000000000032798268349",
            "-53778945.775813e21",
            "-53778945775812999999316295680",
        ),
        ("-8.261552518152211", "-513.9608", "-522.22235251815221097"),
        ("-791.68", "8.614", "-783.066"),
        ("3.70", "3657", "3660.69999999999999996"),
        ("9353", "-9.6101", "9343.38989999999999991"),
        ("0.000000000000000000000000000860", "+1064.4", "1064.40000000000000002"),
        ("+94.6519", "2.53907779", "97.19097779"),
        ("-0.000681138828182492734056475312", "699.3871367", "699.38645556117181751"),
        ("85e-381", "+0.000000000000000000000000000058", "0"),
    ];
}
