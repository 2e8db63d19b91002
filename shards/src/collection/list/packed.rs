//! Edits a list that is packed in its record.

use super::End;
use crate::collection::compact::{self, Compact, Layout, write_varint};
use crate::collection::element::{Element, Needle};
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
        let len = Compact::trusted(&bytes).len();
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
    pub(crate) fn pack(&self) -> Compact<'_> {
        Compact::trusted(&self.bytes)
    }

    /// Pushes each of `count` elements in turn at one end. They take `bytes` in all.
    pub(crate) fn push<'e>(
        &mut self,
        end: End,
        elements: impl Iterator<Item = Element<'e>>,
        count: usize,
        bytes: usize,
    ) {
        let index = if end == End::Head { 0 } else { self.len };
        let at = self.splice(index..index, count, bytes);
        let mut rest = &mut self.bytes[at..at + bytes];
        for element in elements {
            let bytes = compact::bytes_of(element);
            let (target, after) = match end {
                End::Tail => rest.split_at_mut(bytes),
                // Each is pushed in front of the one before.
                End::Head => {
                    let (after, target) = rest.split_at_mut(rest.len() - bytes);
                    (target, after)
                }
            };
            compact::write(element, target);
            rest = after;
        }
    }

    /// Replaces `cut` elements at `index` with `element`.
    pub(crate) fn replace(&mut self, index: usize, cut: usize, element: Element<'_>) {
        let bytes = compact::bytes_of(element);
        let at = self.splice(index..index + cut, 1, bytes);
        compact::write(element, &mut self.bytes[at..at + bytes]);
    }

    /// Removes up to `count` elements from one end, passing each to `visit` in pop order.
    pub(crate) fn pop(&mut self, end: End, count: usize, visit: &mut dyn FnMut(&[u8])) {
        let count = count.min(self.len);
        let popped = match end {
            End::Head => 0..count,
            End::Tail => self.len - count..self.len,
        };
        let cut = self.byte_range(popped);
        let elements = Compact::of(count, &self.bytes[cut.clone()]).iter();
        let visit = |element: Element<'_>| element.read(&mut *visit);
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
    pub(crate) fn remove_equal(&mut self, sought: &Needle<'_>, limit: usize, from: End) -> usize {
        let Some(first) = self.pack().find(Layout::Plain, sought) else {
            return 0;
        };
        let later_bytes = &self.pack().elements()[first.value.end..];
        let later = Compact::of(self.len - first.index - 1, later_bytes);
        let matches = 1 + later.occurrences(sought).count();
        if matches == 1 && limit > 0 {
            let cut = self.head_bytes + first.start..self.head_bytes + first.value.end;
            self.splice_bytes(cut, self.len - 1, 0);
            return 1;
        }
        let to_remove = matches.min(limit);
        let skip = if from == End::Head {
            0
        } else {
            matches - to_remove
        };
        let mut retained = Vec::with_capacity(self.bytes.len());
        let mut seen = 0;
        varint::put((self.len - to_remove) as u64, &mut retained);
        let head_bytes = retained.len();
        for other in self.pack().iter() {
            let is_equal = sought.matches(other);
            seen += usize::from(is_equal);
            if !is_equal || seen <= skip || seen > skip + to_remove {
                compact::put(other, &mut retained);
            }
        }
        self.head_bytes = head_bytes;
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
        write_varint(self.len, &mut self.bytes[..head_bytes]);
        self.head_bytes = head_bytes;
        from
    }

    /// The bytes of a range of elements. Scans the list at most once.
    fn byte_range(&self, elements: Range<usize>) -> Range<usize> {
        let from_start = self.pack().after(Layout::Plain, elements.start);
        let from_end = from_start.after(Layout::Plain, elements.len());
        let offset_of = |rest: Compact<'_>| self.bytes.len() - rest.elements().len();
        offset_of(from_start)..offset_of(from_end)
    }
}
