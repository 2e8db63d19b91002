//! The stored forms of values. Both formats are persistent: add tags, but never change one.
//!
//! A **key** compares bytewise as its value does, and no key is a prefix of another. Equal values
//! have equal keys, so a key loses the scale of a numeric and the padding of a string and cannot be
//! decoded.
//!
//! A **row** is a sequence of values. Each is a tag, then nothing, a zigzag varint, or a varint
//! length and that many bytes.

mod borrowed;
pub(crate) mod record;

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::{BigInt, Sign};

pub use self::borrowed::{Borrowed, encode_scaled_key, take_borrowed};
use crate::error::error;
use crate::limits::check_depth;
use crate::{Datum, Error, Interval, Json, Letters, Numeric, Result};

mod tag {
    // No payload.
    pub(super) const NULL: u8 = 0;
    pub(super) const FALSE: u8 = 1;
    pub(super) const TRUE: u8 = 2;
    pub(super) const NEGATIVE_INFINITY: u8 = 3;
    pub(super) const INFINITY: u8 = 4;
    pub(super) const NAN: u8 = 5;
    // A varint.
    pub(super) const INT: u8 = 16;
    pub(super) const DATE: u8 = 17;
    pub(super) const TIME: u8 = 18;
    pub(super) const TIMESTAMP: u8 = 19;
    pub(super) const FLOAT: u8 = 20;
    // A length and bytes.
    pub(super) const TEXT: u8 = 32;
    pub(super) const BPCHAR: u8 = 33;
    pub(super) const BYTEA: u8 = 34;
    pub(super) const NUMERIC: u8 = 35;
    pub(super) const INTERVAL: u8 = 36;
    pub(super) const UUID: u8 = 37;
    pub(super) const JSONB: u8 = 38;
    pub(super) const ARRAY: u8 = 39;
    pub(super) const RECORD: u8 = 40;
    pub(super) const UNICODE_CITEXT: u8 = 41;
}

const KEY_NULL_FIRST: u8 = 0x00;
const KEY_NULL_LAST: u8 = 0xfe;
/// Integer keys start with this byte plus their length, or, if negative, with the byte before it
/// minus their length.
const KEY_INT_ZERO: u8 = 0x80;
const KEY_END: u8 = 0x00;
/// Ends the items of an array that has its dimensions after them.
const KEY_SHAPE: u8 = 0x01;

/// Appends the index key of a value. Its first byte is 0x00 or 0xFE for NULL, and between those
/// otherwise.
pub fn encode_key(value: &Datum, descending: bool, nulls_first: bool, out: &mut Vec<u8>) {
    let start = out.len();
    match value {
        Datum::Null => {
            return out.push(if nulls_first {
                KEY_NULL_FIRST
            } else {
                KEY_NULL_LAST
            });
        }
        Datum::Int(number) => int_key(*number, out),
        Datum::Bool(flag) => out.extend([tag::TRUE, u8::from(*flag)]),
        Datum::Date(days) => int_key((*days).into(), tagged(tag::DATE, out)),
        Datum::Time(micros) => int_key(*micros, tagged(tag::TIME, out)),
        Datum::Timestamp(micros) => int_key(*micros, tagged(tag::TIMESTAMP, out)),
        Datum::Float(number) => {
            let magnitude = number.abs().to_bits() as i64;
            let rank = if *number < 0.0 { -magnitude } else { magnitude };
            int_key(
                if number.is_nan() { i64::MAX } else { rank },
                tagged(tag::FLOAT, out),
            );
        }
        Datum::Numeric(number) if let Some((digits, scale)) = number.as_scaled() => {
            encode_scaled_key(digits, scale, out)
        }
        Datum::Numeric(number) => numeric_key(number, tagged(tag::NUMERIC, out)),
        Datum::Text(text) => bytes_key(text.as_bytes(), tagged(tag::TEXT, out)),
        Datum::Bpchar(text) => bytes_key(
            text.trim_end_matches(' ').as_bytes(),
            tagged(tag::BPCHAR, out),
        ),
        Datum::Bytea(bytes) => bytes_key(bytes, tagged(tag::BYTEA, out)),
        Datum::Interval(interval) => {
            tagged(tag::INTERVAL, out).extend((interval.span() ^ i128::MIN).to_be_bytes())
        }
        Datum::Uuid(bytes) => tagged(tag::UUID, out).extend(bytes),
        // PostgreSQL sorts an empty top-level array before all other documents.
        Datum::Jsonb(json) if **json == Json::Array(Vec::new()) => {
            out.extend([tag::JSONB, KEY_END])
        }
        Datum::Jsonb(json) => json_key(json, tagged(tag::JSONB, out)),
        Datum::Array(items) => list_key(items.iter(), tagged(tag::ARRAY, out)),
        Datum::ShapedArray(array) => {
            out.push(tag::ARRAY);
            for item in array.items.iter() {
                encode_key(item, false, false, out);
            }
            encode_key(&record::shape(array), false, false, tagged(KEY_SHAPE, out));
        }
        Datum::Citext(text) => citext_key(text, Letters::Ascii, out),
        Datum::UnicodeCitext(text) => citext_key(text, Letters::Unicode, out),
        Datum::Record(fields) => list_key(
            fields.iter().map(|field| &field.value),
            tagged(tag::RECORD, out),
        ),
    }
    if descending {
        invert(&mut out[start..]);
    }
}

fn tagged(tag: u8, out: &mut Vec<u8>) -> &mut Vec<u8> {
    out.push(tag);
    out
}

fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

fn int_key(value: i64, out: &mut Vec<u8>) {
    let length = value.max(!value).cast_unsigned().bit_width().div_ceil(8) as u8;
    out.push(if value < 0 {
        KEY_INT_ZERO - 1 - length
    } else {
        KEY_INT_ZERO + length
    });
    out.extend_from_slice(&value.to_be_bytes()[8 - usize::from(length)..]);
}

/// Escapes 0 and 1 as `1 1` and `1 2`, which frees 0 to be the terminator.
fn bytes_key(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + 1);
    for &byte in bytes {
        if byte <= 1 {
            out.extend([1, byte + 1])
        } else {
            out.push(byte)
        }
    }
    out.push(KEY_END);
}

fn citext_key(text: &str, letters: Letters, out: &mut Vec<u8>) {
    out.extend([tag::RECORD, tag::TEXT]);
    bytes_key(letters.lower(text).as_bytes(), out);
    out.push(KEY_END);
}

fn list_key<'a>(items: impl Iterator<Item = &'a Datum>, out: &mut Vec<u8>) {
    items.for_each(|item| encode_key(item, false, false, out));
    out.push(KEY_END);
}

/// Writes the rank of the number's class, its exponent and its significant digits.
fn numeric_key(number: &Numeric, out: &mut Vec<u8>) {
    let (digits, scale) = match number {
        Numeric::NegativeInfinity => return out.push(0),
        Numeric::Finite(value) if value.sign() == Sign::NoSign => return out.push(2),
        Numeric::Finite(value) => value.as_bigint_and_scale(),
        Numeric::Infinity => return out.push(4),
        Numeric::NaN => return out.push(5),
    };
    let negative = digits.sign() == Sign::Minus;
    out.push(if negative { 1 } else { 3 });
    let start = out.len();
    let digits = digits.magnitude().to_string();
    int_key(digits.len() as i64 - scale, out);
    bytes_key(digits.trim_end_matches('0').as_bytes(), out);
    if negative {
        invert(&mut out[start..]);
    }
}

/// Documents sort by kind, then by number of entries, then by content.
fn json_key(json: &Json, out: &mut Vec<u8>) {
    match json {
        Json::Null => out.push(1),
        Json::String(text) => bytes_key(text.as_bytes(), tagged(2, out)),
        Json::Number(number) => numeric_key(number, tagged(3, out)),
        Json::Bool(flag) => out.extend([4, u8::from(*flag)]),
        Json::Array(items) => {
            int_key(items.len() as i64, tagged(5, out));
            items.iter().for_each(|item| json_key(item, out));
        }
        Json::Object(members) => {
            int_key(members.len() as i64, tagged(6, out));
            for (key, value) in members {
                bytes_key(key.as_bytes(), out);
                json_key(value, out);
            }
        }
    }
}

/// Appends the values of a row.
pub fn encode_row(row: &[Datum], out: &mut Vec<u8>) {
    row.iter().for_each(|value| encode_value(value, out));
}

/// Appends one value in the row format.
pub fn encode_value(value: &Datum, out: &mut Vec<u8>) {
    match value {
        Datum::Null => out.push(tag::NULL),
        Datum::Bool(flag) => out.push(if *flag { tag::TRUE } else { tag::FALSE }),
        Datum::Int(number) => put_varint(*number, tagged(tag::INT, out)),
        Datum::Date(days) => put_varint((*days).into(), tagged(tag::DATE, out)),
        Datum::Time(micros) => put_varint(*micros, tagged(tag::TIME, out)),
        Datum::Timestamp(micros) => put_varint(*micros, tagged(tag::TIMESTAMP, out)),
        // Round numbers end in zero bytes, which the swap turns into a short varint.
        Datum::Float(number) => put_varint(
            number.to_bits().swap_bytes() as i64,
            tagged(tag::FLOAT, out),
        ),
        Datum::Numeric(Numeric::NegativeInfinity) => out.push(tag::NEGATIVE_INFINITY),
        Datum::Numeric(Numeric::Infinity) => out.push(tag::INFINITY),
        Datum::Numeric(Numeric::NaN) => out.push(tag::NAN),
        Datum::Numeric(number) if let Some((digits, scale)) = number.as_scaled() => {
            put_nested(tag::NUMERIC, out, |out| {
                put_varint(scale.into(), out);
                // Two's complement, without the bytes that only repeat the sign.
                out.extend_from_slice(&digits.to_le_bytes());
                out.truncate(out.len() - (digits.max(!digits).leading_zeros() as usize - 1) / 8);
            })
        }
        Datum::Numeric(Numeric::Finite(number)) => put_nested(tag::NUMERIC, out, |out| {
            let (digits, scale) = number.as_bigint_and_scale();
            put_varint(scale, out);
            out.extend(digits.to_signed_bytes_le());
        }),
        Datum::Text(text) => put_bytes(text.as_bytes(), tagged(tag::TEXT, out)),
        Datum::Bpchar(text) => put_nested(tag::BPCHAR, out, |out| {
            let padding = text
                .bytes()
                .rev()
                .take_while(|byte| *byte == b' ')
                .count()
                .min(u16::MAX.into());
            put_varint(padding as i64, out);
            out.extend_from_slice(&text.as_bytes()[..text.len() - padding]);
        }),
        Datum::Bytea(bytes) => put_bytes(bytes, tagged(tag::BYTEA, out)),
        Datum::Uuid(bytes) => put_bytes(bytes, tagged(tag::UUID, out)),
        Datum::Jsonb(json) => put_bytes(json.to_string().as_bytes(), tagged(tag::JSONB, out)),
        Datum::Interval(interval) => put_nested(tag::INTERVAL, out, |out| {
            [
                interval.months.into(),
                interval.days.into(),
                interval.micros,
            ]
            .into_iter()
            .for_each(|part| put_varint(part, out));
        }),
        Datum::Array(items) => put_nested(tag::ARRAY, out, |out| encode_row(items, out)),
        Datum::Record(fields) => record::put_row(fields, out),
        Datum::Citext(text) => record::put_citext(text, out),
        Datum::UnicodeCitext(text) => put_bytes(text.as_bytes(), tagged(tag::UNICODE_CITEXT, out)),
        Datum::ShapedArray(array) => record::put_shaped_array(array, out),
    }
}

/// Zigzag LEB128. `integer-encoding` writes the same bytes, but through a buffer, which takes over
/// twice as long.
fn put_varint(value: i64, out: &mut Vec<u8>) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}

/// Writes a payload after its length, which usually takes one byte.
fn put_nested(tag: u8, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend([tag, 0]);
    let start = out.len();
    write(out);
    let length = out.len() - start;
    put_varint(length as i64, out);
    out[start - 1] = out.pop().expect("a varint has at least one byte");
    if out.len() > start + length {
        out[start - 1..].rotate_left(length + 1);
    }
}

/// Decodes all values of a row.
pub fn decode_row(bytes: &[u8]) -> Result<Vec<Datum>> {
    take_all(bytes, |input| take_value(input, 0)).ok_or_else(corrupt)
}

/// Decodes the first value and advances past it.
pub fn decode_value(input: &mut &[u8]) -> Result<Datum> {
    take_value(input, 0).ok_or_else(corrupt)
}

/// Advances past the first value without decoding it.
#[inline]
pub fn skip_value(input: &mut &[u8]) -> Result<()> {
    let skipped = input.split_off_first().and_then(|&tag| match tag {
        ..tag::INT => Some(()),
        tag::INT..tag::TEXT => take_varint::<i64>(input).map(drop),
        tag::TEXT.. => take_bytes(input).map(drop),
    });
    skipped.ok_or_else(corrupt)
}

fn corrupt() -> Error {
    error!(DATA_CORRUPTED, "a stored row is malformed")
}

fn take_value(input: &mut &[u8], depth: usize) -> Option<Datum> {
    Some(match *input.split_off_first()? {
        tag::NULL => Datum::Null,
        tag::FALSE => false.into(),
        tag::TRUE => true.into(),
        tag::NEGATIVE_INFINITY => Numeric::NegativeInfinity.into(),
        tag::INFINITY => Numeric::Infinity.into(),
        tag::NAN => Numeric::NaN.into(),
        tag::INT => Datum::Int(take_varint(input)?),
        tag::DATE => Datum::Date(take_varint(input)?),
        tag::TIME => Datum::Time(take_varint(input)?),
        tag::TIMESTAMP => Datum::Timestamp(take_varint(input)?),
        tag::FLOAT => f64::from_bits(take_varint::<i64>(input)?.swap_bytes() as u64).into(),
        tag => decode_payload(tag, &mut take_bytes(input)?, depth)?,
    })
}

fn decode_payload(tag: u8, payload: &mut &[u8], depth: usize) -> Option<Datum> {
    check_depth(depth).ok()?;
    Some(match tag {
        tag::TEXT => str::from_utf8(payload).ok()?.into(),
        tag::BPCHAR => {
            let spaces = take_varint::<u16>(payload)?.into();
            Datum::padded(str::from_utf8(payload).ok()?, spaces)
        }
        tag::UNICODE_CITEXT => Datum::UnicodeCitext(str::from_utf8(payload).ok()?.into()),
        tag::BYTEA => (*payload).into(),
        tag::NUMERIC => {
            let scale: u16 = take_varint(payload)?;
            Numeric::new(BigDecimal::new(
                BigInt::from_signed_bytes_le(payload),
                scale.into(),
            ))
            .ok()?
            .into()
        }
        tag::INTERVAL => Interval {
            months: take_varint(payload)?,
            days: take_varint(payload)?,
            micros: take_varint(payload)?,
        }
        .into(),
        tag::UUID => Datum::Uuid((*payload).try_into().ok()?),
        tag::JSONB => Json::parse(str::from_utf8(payload).ok()?).ok()?.into(),
        tag::ARRAY => take_all(payload, |input| take_value(input, depth + 1))?.into(),
        tag::RECORD => record::take(payload, depth)?,
        _ => return None,
    })
}

fn take_all<T>(mut input: &[u8], take: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!input.is_empty()).then(|| take(&mut input))).collect()
}

#[inline]
fn take_varint<T: TryFrom<i64>>(input: &mut &[u8]) -> Option<T> {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return ((value >> 1) as i64 ^ -((value & 1) as i64))
                .try_into()
                .ok();
        }
        shift += 7;
    }
}

#[inline]
fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length: usize = take_varint(input)?;
    input.split_off(..length)
}
