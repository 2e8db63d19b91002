//! Bit strings. A value is its text, a string of `0` and `1`, which also sorts correctly.

use crate::error::{ensure, error};
use crate::{Datum, Result, Type};

/// Reads binary digits, or hexadecimal ones after `x`.
pub(crate) fn parse(text: &str) -> Result<Datum> {
    let (digits, width, base) = match text.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4, "hexadecimal"),
        None => (text.trim_prefix(['b', 'B']), 1, "binary"),
    };
    let read = |digit: char| {
        digit.to_digit(1 << width).ok_or_else(|| {
            error!(
                INVALID_TEXT_REPRESENTATION,
                "\"{digit}\" is not a valid {base} digit"
            )
        })
    };
    digits
        .chars()
        .map(|digit| Ok(format!("{:0width$b}", read(digit)?)))
        .collect::<Result<String>>()
        .map(Datum::from)
}

/// Enforces a declared length. An explicit cast cuts or pads on the right.
pub(crate) fn fit(bits: &str, ty: Type, length: usize, explicit: bool) -> Result<Datum> {
    let head = &bits[..length.min(bits.len())];
    if ty == Type::VarBit {
        ensure!(
            explicit || head == bits,
            STRING_DATA_RIGHT_TRUNCATION,
            "bit string too long for type bit varying({length})"
        );
        return Ok(head.into());
    }
    ensure!(
        explicit || bits.len() == length,
        STRING_DATA_LENGTH_MISMATCH,
        "bit string length {} does not match type bit({length})",
        bits.len()
    );
    Ok([head, &"0".repeat(length - head.len())].concat().into())
}

pub(crate) fn to_integer(bits: &str, ty: Type) -> Result<Datum> {
    ensure!(
        bits.len() <= 8 * ty.size() as usize,
        NUMERIC_VALUE_OUT_OF_RANGE,
        "{ty} out of range"
    );
    let number = bits
        .bytes()
        .fold(0, |number: i64, digit| number << 1 | i64::from(digit & 1));
    Ok(if ty == Type::Int4 {
        (number as i32).into()
    } else {
        number.into()
    })
}

/// The lowest bits of an integer, extended by its sign.
pub(crate) fn of_integer(number: i64, length: usize) -> Datum {
    (0..length)
        .rev()
        .map(|position| {
            if number >> position.min(63) & 1 == 1 {
                '1'
            } else {
                '0'
            }
        })
        .collect::<String>()
        .into()
}

pub(crate) fn write_binary(bits: &str, out: &mut Vec<u8>) {
    out.extend((bits.len() as i32).to_be_bytes());
    out.extend(bits.as_bytes().chunks(8).map(|digits| {
        digits.iter().fold(0, |byte, digit| byte << 1 | digit & 1) << (8 - digits.len())
    }));
}

pub(crate) fn read_binary(length: i32, bytes: &[u8]) -> Result<Datum> {
    ensure!(
        length >= 0 && (length as usize).div_ceil(8) == bytes.len(),
        INVALID_BINARY_REPRESENTATION,
        "invalid length in external bit string"
    );
    Ok(bytes
        .iter()
        .map(|byte| format!("{byte:08b}"))
        .collect::<String>()[..length as usize]
        .into())
}
