//! The columnar form of `numeric`.
//!
//! A column is a binary view array. A value whose digits fit in 64 bits is stored in its view, as a
//! marker, its scale and those digits. Any other is in the row encoding, which never starts with
//! the marker.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryViewArray};
use arrow::buffer::NullBuffer;

/// The digits and scale of a small value.
pub(crate) type Scaled = (i64, u8);

/// The length of the inline bytes, and the marker.
const HEADER: u64 = 12 | 0xff << 32;
const HEADER_BITS: u32 = 40;

#[inline]
pub(crate) fn pack((digits, scale): Scaled) -> u128 {
    u128::from(digits as u64) << 64 | u128::from(u64::from(scale) << HEADER_BITS | HEADER)
}

/// Reads a small value. The empty view that builders write for NULL reads as zero.
#[inline]
pub(crate) fn unpack(view: u128) -> Option<Scaled> {
    let header = view as u64 & ((1 << HEADER_BITS) - 1);
    (header == HEADER || header == 0).then_some(((view >> 64) as i64, (view >> HEADER_BITS) as u8))
}

/// A column of small values, unless one is missing.
pub(crate) fn array(
    values: impl Iterator<Item = Option<Scaled>>,
    nulls: Option<NullBuffer>,
) -> Option<ArrayRef> {
    let mut is_complete = true;
    let views = Vec::from_iter(values.map(|value| {
        is_complete &= value.is_some();
        pack(value.unwrap_or_default())
    }));
    Some(Arc::new(
        is_complete
            .then(|| BinaryViewArray::try_new(views.into(), Vec::new(), nulls))?
            .ok()?,
    ))
}
