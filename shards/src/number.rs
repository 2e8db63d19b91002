//! The numbers in a command's arguments and replies, with Redis's rules.
//!
//! [`wire::number`] has integers and formatting. `INCRBYFLOAT` needs more than a 64-bit float and
//! uses [`crate::long_double`].

use crate::long_double::LongDouble;
pub use wire::number::{
    Digits, I64_BYTES_MAX, parse_i64, parse_u64, write_between, write_f64, write_i64, write_u64,
};

/// Fast path for digit strings short enough to be exact in an `f64`, which covers most scores.
#[inline]
fn parse_exact(text: &[u8]) -> Option<f64> {
    const DIGITS_MAX: usize = 15;
    if text.is_empty() || text.len() > DIGITS_MAX {
        return None;
    }
    let mut value = 0u64;
    for &byte in text {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    Some(value as f64)
}

/// Parses a float like Redis's `getDoubleFromObject`: `strtod` must consume all input, and leading
/// whitespace and NaN are rejected. Infinity is accepted only by name (`inf`, `+infinity`);
/// overflow and underflow are rejected.
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    if let Some(whole) = parse_exact(text) {
        return Some(whole);
    }
    if let [b'0', b'x' | b'X', ..] | [b'+' | b'-', b'0', b'x' | b'X', ..] = text {
        return LongDouble::parse(text)?.to_f64();
    }
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let named = text.iter().any(|byte| matches!(byte, b'i' | b'I'));
    let has_nonzero_digit = || {
        text.iter()
            .take_while(|byte| !matches!(byte, b'e' | b'E'))
            .any(|byte| matches!(byte, b'1'..=b'9'))
    };
    if value.is_nan() || (value.is_infinite() && !named) || (value == 0.0 && has_nonzero_digit()) {
        None
    } else {
        Some(value)
    }
}

/// The text of `format!("{value:.PLACES$}")`. Computed exactly in 128 bits, if the digits fit in a
/// `u64`.
pub(crate) fn fixed_text<const PLACES: usize>(value: f64) -> Vec<u8> {
    let Some(units) = rounded_product(value.abs(), const { 10u64.pow(PLACES as u32) }) else {
        return format!("{value:.PLACES$}").into_bytes();
    };
    let digits = Digits::of_u64(units);
    let digits = digits.as_bytes();
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(PLACES));
    let mut text = Vec::with_capacity(I64_BYTES_MAX + "-0.".len());
    if value.is_sign_negative() {
        text.push(b'-');
    }
    text.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
    text.push(b'.');
    text.resize(text.len() + PLACES - fraction.len(), b'0');
    text.extend_from_slice(fraction);
    text
}

/// The integer nearest to `value * factor`, with ties to even. `None` if it is too large, or if
/// `value` is not between `2^-75` and `2^52`.
fn rounded_product(value: f64, factor: u64) -> Option<u64> {
    const STORED_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    // The value is `mantissa / 2^fraction_bits`.
    let mantissa = value.to_bits() & ((1 << STORED_BITS) - 1) | 1 << STORED_BITS;
    let fraction_bits = 1075_u32.checked_sub((value.to_bits() >> STORED_BITS) as u32)?;
    if !(1..u128::BITS).contains(&fraction_bits) {
        return None;
    }
    let product = u128::from(mantissa) * u128::from(factor);
    let whole = product >> fraction_bits;
    let remainder = product - (whole << fraction_bits);
    let half = 1 << (fraction_bits - 1);
    let rounds_up = remainder > half || (remainder == half && whole % 2 == 1);
    u64::try_from(whole + u128::from(rounds_up)).ok()
}

/// Truncates `text` at its first NUL, like a C string.
pub fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn float_parsing_consumes_all_input() {
        for (text, value) in [
            ("1.5", Some(1.5)),
            ("+1.5", Some(1.5)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("1e3", Some(1000.0)),
            ("0", Some(0.0)),
            ("-0", Some(-0.0)),
            ("000000123456", Some(123_456.0)),
            ("999999999999999", Some(999_999_999_999_999.0)),
            ("9007199254740993", Some(9_007_199_254_740_992.0)),
            ("12345678901234a", None),
            ("-inf", Some(f64::NEG_INFINITY)),
            ("+Infinity", Some(f64::INFINITY)),
            ("nan", None),
            ("0x10", Some(16.0)),
            ("-0X1.8p-1", Some(-0.75)),
            ("0x1p-1060", Some(f64::from_bits(1 << 14))),
            ("0x1p-1080", None),
            ("0x1p1024", None),
            ("0x", None),
            ("0x1g", None),
            ("1e400", None),
            ("1e-400", None),
            ("0e-400", Some(0.0)),
            (" 1", None),
            ("1 ", None),
            ("", None),
            ("abc", None),
            (".", None),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), value, "{text}");
        }
    }

    fn check_fixed_text(value: f64) {
        assert_eq!(fixed_text::<4>(value), format!("{value:.4}").as_bytes());
        assert_eq!(fixed_text::<17>(value), format!("{value:.17}").as_bytes());
    }

    #[test]
    fn fixed_text_matches_formatting_of_special_values() {
        for value in [
            0.0,
            0.99995,
            180.0,
            185.0,
            5e-324,
            f64::MAX,
            f64::INFINITY,
            f64::NAN,
        ] {
            check_fixed_text(value);
            check_fixed_text(-value);
        }
    }

    proptest! {
        #[test]
        fn fixed_text_matches_formatting(
            degrees in -180.0..180.0f64,
            exponent in -90..60,
            numerator in 0..10_000_000u32,
        ) {
            check_fixed_text(degrees);
            check_fixed_text(degrees * 2f64.powi(exponent));
            // Ties at four and at 17 places.
            check_fixed_text(f64::from(numerator) / f64::from(1 << 5));
            check_fixed_text(f64::from(numerator) / f64::from(1 << 18));
        }

        #[test]
        fn floats_round_trip(fraction: f64) {
            if !fraction.is_nan() {
                let mut out = Vec::new();
                write_f64(&mut out, fraction);
                prop_assert_eq!(parse_f64(&out).map(f64::to_bits), Some(fraction.to_bits()));
            }
        }
    }
}
