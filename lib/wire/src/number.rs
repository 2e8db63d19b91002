//! Numbers as RESP text, parsed and formatted exactly as Redis does.
//!
//! Integers are parsed strictly (no `+`, whitespace or leading zeros), so every accepted string is
//! the canonical text of its value.

mod decimal;

use decimal::Decimal;

/// The maximum length of an `i64` as text: a sign and 19 digits.
pub const I64_BYTES_MAX: usize = 20;

/// Parses an `i64` like Redis's `string2ll`: an optional `-`, and no `+`, whitespace or leading
/// zeros.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] => Some(0),
        [b'-', digits @ ..] => match parse_magnitude(digits)? {
            magnitude if magnitude <= i64::MIN.unsigned_abs() => {
                Some((magnitude as i64).wrapping_neg())
            }
            _ => None,
        },
        digits => i64::try_from(parse_magnitude(digits)?).ok(),
    }
}

/// Parses a non-negative integer, such as a cursor.
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    if text == b"0" {
        Some(0)
    } else {
        parse_magnitude(text)
    }
}

/// Parses digits without a leading zero.
#[inline]
fn parse_magnitude(digits: &[u8]) -> Option<u64> {
    /// Any number with this many digits fits in a `u64`.
    const DIGITS_SAFE: usize = 19;
    if digits.is_empty() || digits[0] == b'0' || digits.len() > DIGITS_SAFE + 1 {
        return None;
    }
    if digits.len() <= size_of::<u64>()
        && let (Some(head), Some(tail)) = (digits.first_chunk(), digits.last_chunk())
    {
        return parse_word(*head, *tail, digits.len());
    }
    let (safe, last) = digits.split_at(digits.len().min(DIGITS_SAFE));
    let mut value = 0u64;
    for &byte in safe {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    match last {
        [] => Some(value),
        [byte] if byte.is_ascii_digit() => {
            value.checked_mul(10)?.checked_add(u64::from(byte - b'0'))
        }
        _ => None,
    }
}

/// Parses four to eight digits in one word. `head` and `tail` are the first four and the last four.
#[inline]
fn parse_word(head: [u8; 4], tail: [u8; 4], len: usize) -> Option<u64> {
    const EACH_BYTE: u64 = u64::MAX / 0xFF;
    let values = |text| u64::from(u32::from_le_bytes(text) ^ u32::from_le_bytes(*b"0000"));
    // The last digit goes to the highest byte, so the unused low bytes are leading zeros.
    let unused_bits = 8 * (size_of::<u64>() - len);
    let digits = (values(head) << unused_bits) | (values(tail) << 32);
    // Adding this sets the top bit of a byte above nine.
    let raised = digits.wrapping_add((0x80 - 10) * EACH_BYTE);
    if (digits | raised) & (0x80 * EACH_BYTE) != 0 {
        return None;
    }
    let pairs = (digits * 10 + (digits >> 8)) & 0x00FF_00FF_00FF_00FF;
    let quads = (pairs * 100 + (pairs >> 16)) & 0x0000_FFFF_0000_FFFF;
    Some((quads & 0xFFFF_FFFF) * 10_000 + (quads >> 32))
}

/// The decimal text of an integer, stored on the stack.
#[derive(Clone, Copy)]
pub struct Digits {
    bytes: [u8; I64_BYTES_MAX],
    start: u8,
}

impl Digits {
    /// The digits of `value`.
    #[inline]
    pub fn of_u64(mut value: u64) -> Digits {
        let mut bytes = [0; I64_BYTES_MAX];
        let mut start = I64_BYTES_MAX;
        while value >= 100 {
            let pair = (value % 100) as usize;
            value /= 100;
            start -= 2;
            bytes[start..start + 2].copy_from_slice(&PAIRS[pair]);
        }
        if value >= 10 {
            start -= 2;
            bytes[start..start + 2].copy_from_slice(&PAIRS[value as usize]);
        } else {
            start -= 1;
            bytes[start] = b'0' + value as u8;
        }
        Digits {
            bytes,
            start: start as u8,
        }
    }

    /// The digits of `value`, with its sign.
    #[inline]
    pub fn of_i64(value: i64) -> Digits {
        let mut digits = Digits::of_u64(value.unsigned_abs());
        if value < 0 {
            digits.start -= 1;
            digits.bytes[usize::from(digits.start)] = b'-';
        }
        digits
    }

    /// The text.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[usize::from(self.start)..]
    }
}

/// Appends the text of `value`.
#[inline]
pub fn write_u64(out: &mut Vec<u8>, value: u64) {
    write_between(out, &[], value, &[]);
}

/// Appends the text of `value`.
#[inline]
pub fn write_i64(out: &mut Vec<u8>, value: i64) {
    if value < 0 {
        write_between(out, b"-", value.unsigned_abs(), &[])
    } else {
        write_between(out, &[], value as u64, &[])
    }
}

/// Appends `before`, the text of `value`, and `after`.
///
/// The digits are written in place. Copying them from a temporary buffer would cause a
/// store-forwarding stall, which costs more than the divisions.
#[inline]
pub fn write_between<const BEFORE: usize, const AFTER: usize>(
    out: &mut Vec<u8>,
    before: &[u8; BEFORE],
    mut value: u64,
    after: &[u8; AFTER],
) {
    /// The size of the word in which short numbers are assembled with their prefix and suffix.
    const WORD_BYTES: usize = size_of::<u128>();
    const { assert!(BEFORE + 8 + AFTER <= WORD_BYTES) };
    if let Some((text, digits)) = short_text(value) {
        let word = |bytes: &[u8]| {
            bytes
                .iter()
                .rev()
                .fold(0u128, |word, byte| (word << 8) | u128::from(*byte))
        };
        let whole = word(before)
            | (u128::from(text) << (8 * BEFORE))
            | (word(after) << (8 * (BEFORE + digits)));
        let from = out.len();
        out.extend_from_slice(&whole.to_le_bytes());
        return out.truncate(from + BEFORE + digits + AFTER);
    }
    /// Space for the longest output, appended with one fixed-size copy.
    const RESERVED_BYTES: usize = 32;
    const { assert!(BEFORE + I64_BYTES_MAX + AFTER <= RESERVED_BYTES) };
    let digits = value.checked_ilog10().unwrap_or(0) as usize + 1;
    let from = out.len();
    out.extend_from_slice(&[b'0'; RESERVED_BYTES]);
    out.truncate(from + BEFORE + digits + AFTER);
    let (head, rest) = out[from..].split_at_mut(BEFORE);
    head.copy_from_slice(before);
    let (text, tail) = rest.split_at_mut(digits);
    tail.copy_from_slice(after);
    let mut pairs = text.rchunks_exact_mut(2);
    for pair in &mut pairs {
        pair.copy_from_slice(&PAIRS[(value % 100) as usize]);
        value /= 100;
    }
    if let [first] = pairs.into_remainder() {
        *first = b'0' + value as u8;
    }
}

/// The text of a number of up to eight digits, with the first digit in the lowest byte, and the
/// digit count. `None` for larger numbers.
#[inline(always)]
pub fn short_text(value: u64) -> Option<(u64, usize)> {
    if value >= 100_000_000 {
        return None;
    }
    // Splits into groups of four, two and one digits. Each step divides all groups at once,
    // multiplying by a rounded-up reciprocal.
    let halves = (value / 10_000) | ((value % 10_000) << 32);
    let high = ((halves * 10_486) >> 20) & 0x0000_007F_0000_007F;
    let quarters = high | ((halves - 100 * high) << 16);
    let high = ((quarters * 103) >> 10) & 0x000F_000F_000F_000F;
    let digits = high | ((quarters - 10 * high) << 8);
    let zeros = (digits.trailing_zeros() / 8).min(7);
    Some((
        (digits | 0x3030_3030_3030_3030) >> (8 * zeros),
        8 - zeros as usize,
    ))
}

/// Appends the shortest text that round-trips to `value`, formatted like Redis 7.4: integers
/// without a point, `1e+20`, `1.5e-7`, `inf`, `-inf`, `nan`, `-0`.
pub fn write_f64(out: &mut Vec<u8>, value: f64) {
    /// Larger integers are formatted like any other float.
    const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;
    if value.is_nan() {
        return out.extend_from_slice(b"nan");
    }
    if value.is_infinite() {
        return out.extend_from_slice(if value > 0.0 { b"inf" } else { b"-inf" });
    }
    if value == 0.0 {
        return out.extend_from_slice(if value.is_sign_negative() {
            b"-0"
        } else {
            b"0"
        });
    }
    if value.abs() <= INTEGER_MAX && value as i64 as f64 == value {
        return write_i64(out, value as i64);
    }
    let Decimal { significand, scale } = Decimal::shortest(value.abs());
    let digits = Digits::of_u64(significand);
    let digits = digits.as_bytes();
    if value < 0.0 {
        out.push(b'-');
    }
    let exponent = scale + digits.len() as i32 - 1;
    let magnitude = exponent.abs();
    if scale >= 0 && magnitude < digits.len() as i32 + 7 {
        out.extend_from_slice(digits);
        out.resize(out.len() + scale as usize, b'0');
    } else if scale < 0 && (scale > -7 || magnitude < 4) {
        match usize::try_from(exponent) {
            Ok(before_point) => {
                let (whole, fraction) = digits.split_at(before_point + 1);
                out.extend_from_slice(whole);
                out.push(b'.');
                out.extend_from_slice(fraction);
            }
            Err(_) => {
                out.extend_from_slice(b"0.");
                out.resize(out.len() + magnitude as usize - 1, b'0');
                out.extend_from_slice(digits);
            }
        }
    } else {
        out.push(digits[0]);
        if digits.len() > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        write_u64(out, magnitude as u64);
    }
}

const PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut index = 0;
    while index < 100 {
        pairs[index] = [b'0' + (index / 10) as u8, b'0' + (index % 10) as u8];
        index += 1;
    }
    pairs
};

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn integers_are_parsed_strictly() {
        for (text, value) in [
            ("0", Some(0)),
            ("-0", None),
            ("00", None),
            ("01", None),
            ("+1", None),
            (" 1", None),
            ("1 ", None),
            ("", None),
            ("-", None),
            ("1", Some(1)),
            ("-1", Some(-1)),
            ("12a", None),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("-9223372036854775808", Some(i64::MIN)),
            ("-9223372036854775809", None),
            ("18446744073709551615", None),
            ("99999999999999999999", None),
            ("100000000000000000000000", None),
        ] {
            assert_eq!(parse_i64(text.as_bytes()), value, "{text}");
        }
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"-1"), None);
    }

    #[test]
    fn every_byte_at_every_place_parses_as_in_the_standard_library() {
        for (len, filler) in (2..=10).flat_map(|len| [(len, b'1'), (len, b'9')]) {
            for (place, byte) in (1..len).flat_map(|place| (0..=255).map(move |it| (place, it))) {
                let mut text = vec![filler; len];
                text[place] = byte;
                let expected = str::from_utf8(&text).ok().and_then(|it| it.parse().ok());
                assert_eq!(parse_i64(&text), expected, "{}", text.escape_ascii());
            }
        }
    }

    #[test]
    fn integers_are_written_with_prefix_and_suffix() {
        let check = |value: u64| {
            let mut out = b"before".to_vec();
            write_between(&mut out, b":", value, b"\r\n");
            assert_eq!(
                String::from_utf8(out).unwrap(),
                format!("before:{value}\r\n")
            );
        };
        (0..20_000)
            .chain((0..1_000_000_000).step_by(99_991))
            .for_each(check);
        for power in (1..20).map(|digits| 10u64.pow(digits)) {
            (power - 2..power + 2).for_each(check);
        }
        check(u64::MAX);
        let mut out = Vec::new();
        write_i64(&mut out, i64::MIN);
        assert_eq!(out, b"-9223372036854775808");
    }

    #[test]
    fn float_formatting_matches_redis() {
        for (value, text) in [
            (3.0, "3"),
            (-2.0, "-2"),
            (3.5, "3.5"),
            (0.1, "0.1"),
            (-0.0, "-0"),
            (0.0001, "0.0001"),
            (0.000001, "0.000001"),
            (0.0000001, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (0.00012345678901, "1.2345678901e-4"),
            (0.0012345678901, "0.0012345678901"),
            (1e17, "100000000000000000"),
            (1e20, "1e+20"),
            (5e18, "5e+18"),
            (1.2345e22, "1.2345e+22"),
            (1.7976931348623157e308, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (3.0e-108, "3e-108"),
            (123456.789, "123456.789"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            let mut out = Vec::new();
            write_f64(&mut out, value);
            assert_eq!(String::from_utf8(out).unwrap(), text);
        }
    }

    proptest! {
        #[test]
        fn integers_round_trip(value: i64, magnitude: u64) {
            prop_assert_eq!(parse_i64(Digits::of_i64(value).as_bytes()), Some(value));
            prop_assert_eq!(
                parse_u64(Digits::of_u64(magnitude).as_bytes()),
                Some(magnitude)
            );
            let text = value.to_string();
            prop_assert!(Digits::of_i64(value).as_bytes() == text.as_bytes());
            let mut out = Vec::new();
            for value in [value, 0, i64::MIN, i64::MAX] {
                write_i64(&mut out, value);
            }
            write_u64(&mut out, magnitude);
            prop_assert_eq!(
                String::from_utf8(out).unwrap(),
                format!("{value}0{}{}{magnitude}", i64::MIN, i64::MAX)
            );
        }
    }
}
