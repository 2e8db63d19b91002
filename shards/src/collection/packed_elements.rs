//! Finds and changes elements in the packed form of a set or a hash.

use crate::collection::pack::{Pack, take_element};
use crate::wal::varint;
use std::ops::Range;

/// Spare capacity in an edited copy of packed bytes, so that adding one element does not
/// reallocate.
const SPARE_BYTES: usize = 144;

/// The position of an element in packed bytes.
pub(crate) struct ElementSpan {
    pub(crate) start: usize,
    /// The length-prefixed value. In a set, the empty range after the member.
    pub(crate) value: Range<usize>,
}

#[inline]
pub(crate) fn find(pack: &Pack<'_>, is_paired: bool, member: &[u8]) -> Option<ElementSpan> {
    let elements = pack.elements();
    let mut rest = elements;
    loop {
        let start = elements.len() - rest.len();
        let element = take_element(&mut rest)?;
        let value_start = elements.len() - rest.len();
        if is_paired {
            take_element(&mut rest)?;
        }
        if element == member {
            return Some(ElementSpan {
                start,
                value: value_start..elements.len() - rest.len(),
            });
        }
    }
}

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

    /// Copies elements that have no count prefix.
    pub(crate) fn with(count: usize, elements: &[u8]) -> Packed {
        let mut packed = Packed::empty();
        packed.bytes.extend_from_slice(elements);
        Packed { count, ..packed }
    }

    #[inline]
    pub(crate) fn elements(&self) -> &[u8] {
        &self.bytes[self.head_bytes..]
    }

    #[inline]
    pub(crate) fn pack(&self) -> Pack<'_> {
        Pack::of(self.count, self.elements())
    }

    /// Replaces the byte range `at` of the elements with length-prefixed `parts`. `count` is the
    /// new element count.
    pub(crate) fn splice(&mut self, at: Range<usize>, parts: &[&[u8]], count: usize) {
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
        put_length(self.count, head);
        if head.len() == self.head_bytes {
            self.bytes[..head.len()].copy_from_slice(head);
        } else {
            self.bytes.splice(..self.head_bytes, head.iter().copied());
        }
        self.bytes
    }
}

/// The encoded size of `parts`, including length prefixes.
pub(crate) fn bytes_of(parts: &[&[u8]]) -> usize {
    parts
        .iter()
        .map(|part| varint::len(part.len() as u64) + part.len())
        .sum()
}

/// Writes length-prefixed parts, which must fill `target` exactly.
pub(crate) fn write_parts(parts: &[&[u8]], mut target: &mut [u8]) {
    for part in parts {
        let (length, following) = target.split_at_mut(varint::len(part.len() as u64));
        put_length(part.len(), length);
        let (content, following) = following.split_at_mut(part.len());
        content.copy_from_slice(part);
        target = following;
    }
}

/// Writes a varint that fills `target` exactly.
pub(crate) fn put_length(mut number: usize, target: &mut [u8]) {
    let last = target.len() - 1;
    for byte in &mut target[..last] {
        *byte = (number & 0x7F) as u8 | 0x80;
        number >>= 7;
    }
    target[last] = number as u8; // At most seven bits remain.
}
