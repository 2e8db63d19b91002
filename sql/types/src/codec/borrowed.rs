//! Reads the row format without allocating, for code that works on whole columns.

use super::{KEY_END, int_key, invert, tag, take_bytes, take_varint};

/// One value of a row.
#[derive(Debug)]
pub enum Borrowed<'a> {
    /// NULL.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer, date, time or timestamp.
    Int(i64),
    /// A float.
    Float(f64),
    /// A string or `bytea`, and the number of spaces that follow it.
    Bytes(&'a [u8], u16),
    /// A numeric that is `digits / 10^scale`.
    Scaled(i64, u8),
    /// Any other value.
    Other,
}

/// Reads the first value and advances past it. Returns `None` if it is malformed.
#[inline]
pub fn take_borrowed<'a>(input: &mut &'a [u8]) -> Option<Borrowed<'a>> {
    Some(match *input.split_off_first()? {
        tag::NULL => Borrowed::Null,
        tag::FALSE => Borrowed::Bool(false),
        tag::TRUE => Borrowed::Bool(true),
        tag::FLOAT => Borrowed::Float(f64::from_bits(
            take_varint::<i64>(input)?.swap_bytes() as u64
        )),
        tag::INT..tag::TEXT => Borrowed::Int(take_varint(input)?),
        tag::TEXT | tag::BYTEA => Borrowed::Bytes(take_bytes(input)?, 0),
        tag::BPCHAR => {
            let mut text = take_bytes(input)?;
            let padding = take_varint(&mut text)?;
            Borrowed::Bytes(text, padding)
        }
        tag::NUMERIC => {
            let mut digits = take_bytes(input)?;
            match (u8::try_from(take_varint::<u16>(&mut digits)?), digits) {
                (Ok(scale), [rest @ .., high]) if rest.len() < 8 => Borrowed::Scaled(
                    rest.iter().rev().fold(i64::from(*high as i8), |sum, byte| {
                        sum << 8 | i64::from(*byte)
                    }),
                    scale,
                ),
                _ => Borrowed::Other,
            }
        }
        tag::TEXT.. => take_bytes(input).map(|_| Borrowed::Other)?,
        _ => Borrowed::Other,
    })
}

/// Appends the ascending index key of the numeric `digits / 10^scale`.
pub fn encode_scaled_key(digits: i64, scale: u8, out: &mut Vec<u8>) {
    out.extend([tag::NUMERIC, (digits.signum() + 2) as u8]);
    if digits == 0 {
        return;
    }
    let start = out.len();
    let mut rest = digits.unsigned_abs();
    let mut text = [0; 20];
    let text = &mut text[..=rest.ilog10() as usize];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    int_key(text.len() as i64 - i64::from(scale), out);
    out.extend_from_slice(
        &text[..text
            .iter()
            .rposition(|digit| *digit != b'0')
            .map_or(0, |last| last + 1)],
    );
    out.push(KEY_END);
    if digits < 0 {
        invert(&mut out[start..]);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::{encode_value, numeric_key};
    use super::*;
    use crate::Numeric;

    #[test]
    fn scaled_numerics_agree_with_the_general_encodings() {
        for (digits, scale) in [
            0,
            1,
            -1,
            127,
            128,
            -128,
            -129,
            1500,
            -1500,
            i64::MAX,
            i64::MIN,
        ]
        .into_iter()
        .zip([0, 2, 40].repeat(4))
        {
            let number = Numeric::from_scaled(digits.into(), scale);
            let mut row = Vec::new();
            let mut expected = vec![tag::NUMERIC];
            let mut key = Vec::new();
            numeric_key(&number, &mut expected);
            encode_scaled_key(digits, scale, &mut key);
            assert_eq!(key, expected, "{number}");
            encode_value(&number.into(), &mut row);
            assert_matches!(
                take_borrowed(&mut &row[..]),
                Some(Borrowed::Scaled(a, b)) if (a, b) == (digits, scale)
            );
        }
    }
}
