//! Edits a list that is packed in its record.

use super::End;
use crate::collection::pack::Pack;
use crate::wal::varint;
use std::ops::Range;

/// An editable copy of a packed list.
pub(crate) struct PackedList {
    bytes: Vec<u8>,
    len: usize,
    /// Encoded length of the count prefix.
    head_bytes: usize,
}

impl PackedList {
    /// Wraps a record's value, or starts an empty list.
    pub(crate) fn of(bytes: Option<Vec<u8>>) -> PackedList {
        let bytes = bytes.unwrap_or_else(|| vec![0]);
        let len = Pack::trusted(&bytes).len();
        PackedList {
            head_bytes: varint::len(len as u64),
            bytes,
            len,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The new record value.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The elements.
    #[inline]
    pub(crate) fn pack(&self) -> Pack<'_> {
        Pack::trusted(&self.bytes)
    }

    /// Pushes each element in turn at one end.
    pub(crate) fn push<'e>(&mut self, end: End, elements: impl Iterator<Item = &'e [u8]> + Clone) {
        let (count, more) = elements.clone().fold((0, 0), |(count, bytes), element| {
            (count + 1, bytes + packed_bytes(element.len()))
        });
        let at = self.splice(
            if end == End::Head {
                0..0
            } else {
                self.len..self.len
            },
            count,
            more,
        );
        let mut rest = &mut self.bytes[at..at + more];
        for element in elements {
            let bytes = packed_bytes(element.len());
            let (target, after) = match end {
                End::Tail => rest.split_at_mut(bytes),
                // Each is pushed in front of the one before.
                End::Head => {
                    let (after, target) = rest.split_at_mut(rest.len() - bytes);
                    (target, after)
                }
            };
            write(target, element);
            rest = after;
        }
    }

    /// Replaces `cut` elements at `index` with `element`.
    pub(crate) fn replace(&mut self, index: usize, cut: usize, element: &[u8]) {
        let bytes = packed_bytes(element.len());
        let at = self.splice(index..index + cut, 1, bytes);
        write(&mut self.bytes[at..at + bytes], element);
    }

    /// Removes up to `count` elements from one end, passing each to `visit` in pop order.
    pub(crate) fn pop(&mut self, end: End, count: usize, visit: &mut dyn FnMut(&[u8])) {
        let count = count.min(self.len);
        let popped = match end {
            End::Head => 0..count,
            End::Tail => self.len - count..self.len,
        };
        let cut = self.byte_range(popped);
        let elements = Pack::of(count, &self.bytes[cut.clone()]).iter();
        match end {
            End::Tail if count > 1 => elements
                .collect::<Vec<_>>()
                .into_iter()
                .rev()
                .for_each(visit),
            _ => elements.for_each(visit),
        }
        self.splice_bytes(cut, self.len - count, 0);
    }

    /// Removes up to `limit` occurrences of `element`, starting at one end. Returns the number
    /// removed.
    pub(crate) fn remove_equal(&mut self, element: &[u8], limit: usize, from: End) -> usize {
        let matches = self.pack().iter().filter(|other| *other == element).count();
        let to_remove = matches.min(limit);
        if to_remove == 0 {
            return 0;
        }
        let skip = if from == End::Head {
            0
        } else {
            matches - to_remove
        };
        let mut retained = Vec::with_capacity(self.bytes.len());
        let mut seen = 0;
        varint::put((self.len - to_remove) as u64, &mut retained);
        self.head_bytes = retained.len();
        for other in self.pack().iter() {
            let is_equal = other == element;
            seen += usize::from(is_equal);
            if !is_equal || seen <= skip || seen > skip + to_remove {
                varint::put(other.len() as u64, &mut retained);
                retained.extend_from_slice(other);
            }
        }
        self.bytes = retained;
        self.len -= to_remove;
        to_remove
    }

    /// Keeps only the elements in `keep`.
    pub(crate) fn trim(&mut self, keep: Range<usize>) {
        self.splice(keep.end..self.len, 0, 0);
        self.splice(0..keep.start, 0, 0);
    }

    /// Replaces the elements in `cut` with a gap of `gap_bytes` for `count` elements. Returns the
    /// gap's byte offset.
    fn splice(&mut self, cut: Range<usize>, count: usize, gap_bytes: usize) -> usize {
        let len = self.len - cut.len() + count;
        self.splice_bytes(self.byte_range(cut), len, gap_bytes)
    }

    /// Like [`PackedList::splice`], for a range of bytes. `len` is the new number of elements.
    fn splice_bytes(&mut self, cut: Range<usize>, len: usize, gap_bytes: usize) -> usize {
        let Range { start: at, end } = cut;
        self.len = len;
        let head_bytes = varint::len(self.len as u64);
        // Layout: count, prefix, gap, suffix. Each piece shifts by the growth of those before it.
        let from = at - self.head_bytes + head_bytes;
        let suffix = end..self.bytes.len();
        let suffix_to = from + gap_bytes;
        let bytes = suffix_to + suffix.len();
        self.bytes.resize(bytes.max(self.bytes.len()), 0);
        // Move first the piece that would otherwise be overwritten.
        if suffix_to >= end {
            self.bytes.copy_within(suffix, suffix_to);
            self.bytes.copy_within(self.head_bytes..at, head_bytes);
        } else {
            self.bytes.copy_within(self.head_bytes..at, head_bytes);
            self.bytes.copy_within(suffix, suffix_to);
        }
        self.bytes.truncate(bytes);
        write_varint(&mut self.bytes[..head_bytes], self.len);
        self.head_bytes = head_bytes;
        from
    }

    /// The bytes of a range of elements. Scans the list at most once.
    fn byte_range(&self, elements: Range<usize>) -> Range<usize> {
        let total = self.bytes.len();
        if elements.start == self.len {
            return total..total;
        }
        let start = self.skip(self.head_bytes, elements.start);
        if elements.end == self.len {
            start..total
        } else {
            start..self.skip(start, elements.len())
        }
    }

    /// The byte offset after `count` elements that start at the offset `at`.
    fn skip(&self, mut at: usize, count: usize) -> usize {
        for _ in 0..count {
            match self.bytes[at] {
                // Most elements are short, with a one-byte length.
                length @ ..0x80 => at += 1 + usize::from(length),
                _ => {
                    let mut rest = Pack::of(1, &self.bytes[at..]).iter();
                    rest.next();
                    at = self.bytes.len() - rest.bytes();
                }
            }
        }
        at
    }
}

/// The encoded size of an element in a pack.
#[inline]
pub(crate) fn packed_bytes(element_bytes: usize) -> usize {
    varint::len(element_bytes as u64) + element_bytes
}

/// Writes an element that fills `target` exactly.
fn write(target: &mut [u8], element: &[u8]) {
    let frame = target.len() - element.len();
    write_varint(&mut target[..frame], element.len());
    target[frame..].copy_from_slice(element);
}

/// Writes a varint that fills `target` exactly.
fn write_varint(target: &mut [u8], mut number: usize) {
    let last = target.len() - 1;
    for (index, byte) in target.iter_mut().enumerate() {
        // Seven bits in each byte, the lowest first; the top bit says that more follow.
        *byte = (number & 0x7F) as u8 | if index < last { 0x80 } else { 0 };
        number >>= 7;
    }
}
