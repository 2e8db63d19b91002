//! A run of a stream's entries, one behind the other in one buffer.
//!
//! `names of the first entry's fields | entry | entry ...`, each entry `length | ms | seq | names | values`. Its `ms` counts from the
//! node's first identifier, and so does its `seq` within that millisecond. Most entries have the same fields: then only a zero
//! stands for the names, else their number and they themselves. Names and values are `length | bytes`; all numbers are varints.

use super::id::EntryId;
use crate::collection::pack::take_element;
use crate::rdb::listpack::{EMPTY_BYTES, number_bytes, text_bytes};
use crate::storage::heap::Relocation;
use crate::wal::varint;

/// Bytes of the smallest buffer: a stream of one short entry takes no more.
const BUFFER_BYTES_MIN: usize = 64;

/// See the head of this file.
#[derive(Clone)]
pub(super) struct Node {
    /// The first that an entry here had: what the others are counted from.
    base: EntryId,
    bytes: Vec<u8>,
    /// Of the names in front.
    names_bytes: u32,
    names_count: u32,
    /// Where the first entry is, and the last.
    first_at: u32,
    last_at: u32,
    len: u32,
    /// How many there were besides.
    removed: u32,
    /// Bytes that Redis' form of all it was given would take; see [`Node::redis_bytes`].
    redis_bytes: u32,
}

/// One entry, read in place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) id: EntryId,
    pub(crate) fields: Fields<'a>,
}

/// The fields of an entry with their values, in order. A field may come more than once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a> {
    /// How many there are still.
    count: usize,
    names: &'a [u8],
    values: &'a [u8],
}

impl<'a> Fields<'a> {
    /// So many, the names behind each other, and the values.
    pub(super) fn new(count: usize, names: &'a [u8], values: &'a [u8]) -> Fields<'a> {
        Fields { count, names, values }
    }

    /// The names as they are kept.
    pub(super) fn names(&self) -> &'a [u8] {
        self.names
    }

    /// The values as they are kept.
    pub(super) fn values(&self) -> &'a [u8] {
        self.values
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        self.count = self.count.checked_sub(1)?;
        Some((take_element(&mut self.names)?, take_element(&mut self.values)?))
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Fields<'_> {}

impl Node {
    /// A node whose first entry will be this one.
    pub(super) fn new<'f>(id: EntryId, fields: impl Iterator<Item = (&'f [u8], &'f [u8])>) -> Node {
        let mut bytes = Vec::with_capacity(BUFFER_BYTES_MIN);
        let (mut names_count, mut redis_bytes) = (0, 0);
        for (name, _) in fields {
            put_element(name, &mut bytes);
            redis_bytes += text_bytes(name);
            names_count += 1;
        }
        // In front of the names it counts the entries, those that were removed, and the names; behind them is a zero.
        let redis_bytes = (EMPTY_BYTES + redis_bytes + 3 * number_bytes(0) + number_bytes(i64::from(names_count))) as u32;
        let end = bytes.len() as u32;
        Node { base: id, bytes, names_bytes: end, names_count, first_at: end, last_at: end, len: 0, removed: 0, redis_bytes }
    }

    /// No entry here was ever before it.
    #[inline]
    pub(super) fn base(&self) -> EntryId {
        self.base
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// How many entries it was given, those included that are not there any more.
    #[inline]
    pub(super) fn given(&self) -> usize {
        (self.len + self.removed) as usize
    }

    /// Bytes that Redis' form of all it was given would take. By them nodes end where they do there, so that a rough trim leaves as many
    /// entries.
    #[inline]
    pub(super) fn redis_bytes(&self) -> usize {
        self.redis_bytes as usize
    }

    /// Bytes of memory.
    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// The last entry's identifier.
    #[inline]
    pub(super) fn last_id(&self) -> EntryId {
        self.entry_at(self.last_at as usize).0.id
    }

    /// Adds an entry behind all others.
    #[inline]
    pub(super) fn push<'f>(&mut self, id: EntryId, fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone) {
        let start = self.bytes.len();
        let is_alike = self.has_names(fields.clone());
        let bytes = &mut self.bytes;
        bytes.push(0);
        let ms = id.ms - self.base.ms;
        varint::put(ms, bytes);
        varint::put(if ms == 0 { id.seq - self.base.seq } else { id.seq }, bytes);
        let count = fields.len() as i64;
        // Its flags, its identifier, and at the end how many parts it has.
        let mut redis_bytes = number_bytes(0) + number_bytes(ms as i64) + number_bytes(id.seq.wrapping_sub(self.base.seq) as i64);
        if is_alike {
            bytes.push(0);
            redis_bytes += number_bytes(count + 3);
        } else {
            varint::put(fields.len() as u64, bytes);
            redis_bytes += number_bytes(count) + number_bytes(2 * count + 4);
            fields.clone().for_each(|(name, _)| {
                put_element(name, bytes);
                redis_bytes += text_bytes(name);
            });
        }
        fields.for_each(|(_, value)| {
            put_element(value, bytes);
            redis_bytes += text_bytes(value);
        });
        self.redis_bytes = self.redis_bytes.saturating_add(redis_bytes as u32);
        let length = bytes.len() - start - 1;
        if length < 0x80 {
            bytes[start] = length as u8;
        } else {
            put_long_length(bytes, start, length);
        }
        self.last_at = start as u32;
        self.len += 1;
    }

    #[inline]
    fn has_names<'f>(&self, mut fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])>) -> bool {
        let mut names = &self.bytes[..self.names_bytes as usize];
        fields.len() == self.names_count as usize && fields.all(|(name, _)| take_element(&mut names) == Some(name))
    }

    /// Its entries, in order.
    #[inline]
    pub(super) fn entries(&self) -> Entries<'_> {
        Entries { node: self, at: self.first_at as usize }
    }

    /// Removes an entry. Whether it was there.
    pub(super) fn remove(&mut self, id: EntryId) -> bool {
        let (mut at, mut before) = (self.first_at as usize, self.first_at as usize);
        while at < self.bytes.len() {
            let (entry, after) = self.entry_at(at);
            if entry.id >= id {
                if entry.id > id {
                    return false;
                }
                self.cut(at, before, after);
                return true;
            }
            (before, at) = (at, after);
        }
        false
    }

    fn cut(&mut self, at: usize, before: usize, after: usize) {
        if at == self.first_at as usize {
            // What is in front of the others stays where it is until the node goes.
            self.first_at = after as u32;
        } else {
            self.bytes.drain(at..after);
            self.last_at = if at == self.last_at as usize { before as u32 } else { self.last_at - (after - at) as u32 };
        }
        self.len -= 1;
        self.removed += 1;
    }

    /// Removes entries from the first on while `goes` says so. How many.
    pub(super) fn cut_front(&mut self, mut goes: impl FnMut(EntryId) -> bool) -> usize {
        let len = self.len;
        while self.len > 0 {
            let (entry, after) = self.entry_at(self.first_at as usize);
            if !goes(entry.id) {
                break;
            }
            self.first_at = after as u32;
            self.len -= 1;
            self.removed += 1;
        }
        (len - self.len) as usize
    }

    /// A copy without the entries behind this one. It must have others.
    pub(super) fn until(&self, last: EntryId) -> Node {
        let first_at = self.first_at as usize;
        let (mut at, mut last_at, mut len) = (first_at, first_at, self.len);
        if self.last_id() <= last {
            (at, last_at) = (self.bytes.len(), self.last_at as usize);
        } else {
            len = 0;
            while at < self.bytes.len() {
                let (entry, after) = self.entry_at(at);
                if entry.id > last {
                    break;
                }
                (last_at, at, len) = (at, after, len + 1);
            }
        }
        // What was in front of the first entry is left out.
        let bytes = [&self.bytes[..self.names_bytes as usize], &self.bytes[first_at..at]].concat();
        let last_at = (last_at - first_at) as u32 + self.names_bytes;
        Node { bytes, first_at: self.names_bytes, last_at, len, removed: 0, ..*self }
    }

    /// Gives back what it will not need: nothing more is added.
    pub(super) fn close(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// The entry at a place, and where the next one is.
    #[inline]
    fn entry_at(&self, at: usize) -> (Entry<'_>, usize) {
        let mut rest = &self.bytes[at..];
        let length = take_number(&mut rest) as usize;
        let after = self.bytes.len() - rest.len() + length;
        let mut rest = &rest[..length];
        let (ms, seq) = (take_number(&mut rest), take_number(&mut rest));
        let id = EntryId { ms: self.base.ms + ms, seq: if ms == 0 { self.base.seq + seq } else { seq } };
        let fields = match take_number(&mut rest) as usize {
            0 => Fields::new(self.names_count as usize, &self.bytes[..self.names_bytes as usize], rest),
            count => {
                let names = rest;
                (0..count).for_each(|_| {
                    take_element(&mut rest);
                });
                Fields::new(count, &names[..names.len() - rest.len()], rest)
            }
        };
        (Entry { id, fields }, after)
    }

    /// Proves that it reads as it was written.
    ///
    /// # Panics
    /// If it does not.
    pub(super) fn check(&self) {
        assert!(self.len > 0, "an empty node");
        let mut last = None;
        for entry in self.entries() {
            assert!(last.is_none_or(|last| last < entry.id) && entry.id >= self.base, "entries in order");
            assert!(entry.fields.len() > 0 && entry.fields.count() == entry.fields.len(), "whole fields");
            last = Some(entry.id);
        }
        assert_eq!((self.entries().count(), last), (self.len(), Some(self.last_id())));
    }

    pub(super) fn reallocate(&mut self, pass: &mut Relocation) {
        pass.reallocate_vec(&mut self.bytes);
    }
}

/// See [`Node::entries`].
pub(super) struct Entries<'a> {
    node: &'a Node,
    at: usize,
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        if self.at >= self.node.bytes.len() {
            return None;
        }
        let (entry, after) = self.node.entry_at(self.at);
        self.at = after;
        Some(entry)
    }
}

/// Takes a number that was written here.
#[inline]
fn take_number(rest: &mut &[u8]) -> u64 {
    match **rest {
        // Most are small.
        [number @ ..0x80, ref after @ ..] => {
            *rest = after;
            u64::from(number)
        }
        _ => varint::take(rest).expect("a node holds whole numbers"),
    }
}

/// Appends a name or a value.
#[inline]
pub(super) fn put_element(element: &[u8], out: &mut Vec<u8>) {
    varint::put(element.len() as u64, out);
    out.extend_from_slice(element);
}

/// Makes room for the length of a long entry, behind the one byte that was kept for it.
#[cold]
fn put_long_length(bytes: &mut Vec<u8>, start: usize, length: usize) {
    let mut head = Vec::with_capacity(varint::VARINT_BYTES_MAX);
    varint::put(length as u64, &mut head);
    bytes.splice(start..=start, head);
}
