//! Changes elements in the packed form of a set or a hash.

use crate::collection::compact::{self, Compact, write_varint};
use crate::collection::element::Element;
use crate::collection::pack::Pack;
use crate::wal::varint;
use std::ops::Range;

/// Spare capacity in an edited copy of packed bytes, so that adding one element does not
/// reallocate.
pub(crate) const SPARE_BYTES: usize = 144;

/// An editable copy of packed elements.
pub(crate) struct Packed {
    /// The original count, then the elements.
    bytes: Vec<u8>,
    count: usize,
    /// Encoded length of the original count.
    head_bytes: usize,
}

impl Packed {
    pub(crate) fn empty() -> Packed {
        let mut bytes = Vec::with_capacity(SPARE_BYTES);
        bytes.push(0);
        Packed {
            bytes,
            count: 0,
            head_bytes: 1,
        }
    }

    /// Copies a record's value.
    pub(crate) fn copy(value: &[u8]) -> Packed {
        let count = Pack::trusted(value).len();
        let mut bytes = Vec::with_capacity(value.len() + SPARE_BYTES);
        bytes.extend_from_slice(value);
        Packed {
            bytes,
            count,
            head_bytes: varint::len(count as u64),
        }
    }

    #[inline]
    pub(crate) fn elements(&self) -> &[u8] {
        &self.bytes[self.head_bytes..]
    }

    #[inline]
    pub(crate) fn compact(&self) -> Compact<'_> {
        Compact::of(self.count, self.elements())
    }

    /// The elements, if all were given as text.
    #[inline]
    pub(crate) fn pack(&self) -> Pack<'_> {
        Pack::of(self.count, self.elements())
    }

    /// Replaces the byte range `at` of the elements with `parts`. `count` is the new element count.
    pub(crate) fn splice(&mut self, at: Range<usize>, parts: &[Element<'_>], count: usize) {
        let start = self.head_bytes + at.start;
        let end = self.head_bytes + at.end;
        let len = self.bytes.len();
        let rest = start + bytes_of(parts);
        let new_len = len - end + rest;
        if new_len > len {
            self.bytes.resize(new_len, 0);
        }
        self.bytes.copy_within(end..len, rest);
        self.bytes.truncate(new_len);
        write_parts(parts, &mut self.bytes[start..rest]);
        self.count = count;
    }

    /// The value of a record.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        let mut head = [0; varint::VARINT_BYTES_MAX];
        let head = &mut head[..varint::len(self.count as u64)];
        write_varint(self.count, head);
        if head.len() == self.head_bytes {
            self.bytes[..head.len()].copy_from_slice(head);
        } else {
            self.bytes.splice(..self.head_bytes, head.iter().copied());
        }
        self.bytes
    }
}

/// The encoded size of `parts`.
#[inline]
pub(crate) fn bytes_of(parts: &[Element<'_>]) -> usize {
    parts.iter().copied().map(compact::bytes_of).sum()
}

/// Writes parts that fill `target` exactly.
#[inline]
pub(crate) fn write_parts(parts: &[Element<'_>], mut target: &mut [u8]) {
    for part in parts {
        let (own, following) = target.split_at_mut(compact::bytes_of(*part));
        compact::write(*part, own);
        target = following;
    }
}
