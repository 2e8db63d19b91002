//! The stored forms of values. Both formats are persistent.
//!
//! A **key** compares bytewise as its value does, and cannot be decoded. A **row** is a sequence of
//! values.

use super::{Released, all_from_internal, all_to_internal};
pub use crate::codec::skip_value;
use crate::{Datum, Result, codec};

/// Appends the index key of a value. Its first byte is 0x00 or 0xFE for NULL, and between those
/// otherwise.
pub fn encode_key(value: &Datum, descending: bool, nulls_first: bool, out: &mut Vec<u8>) {
    codec::encode_key(&value.to_internal(), descending, nulls_first, out);
}

/// Appends the values of a row.
pub fn encode_row(row: &[Datum], out: &mut Vec<u8>) {
    codec::encode_row(&all_to_internal(row), out);
}

/// Appends one value in the row format.
pub fn encode_value(value: &Datum, out: &mut Vec<u8>) {
    codec::encode_value(&value.to_internal(), out);
}

/// Decodes all values of a row.
pub fn decode_row(bytes: &[u8]) -> Result<Vec<Datum>> {
    Ok(all_from_internal(&codec::decode_row(bytes)?))
}

/// Decodes the first value and advances past it.
pub fn decode_value(input: &mut &[u8]) -> Result<Datum> {
    Ok(Datum::from_internal(&codec::decode_value(input)?))
}
