//! A node of a stream: consecutive entries in one buffer.
//!
//! `names of the first entry's fields | entry | entry ...`, where each entry is
//! `length | ms | seq | names | values`. `ms` is relative to the node's first ID, and so is `seq`
//! within that same millisecond. Most entries have the same fields as the first, and store a zero
//! for `names`; others store the count and the names. Names and values are `length | bytes`, and
//! all numbers are varints.

mod fill;

use super::id::EntryId;
use crate::collection::pack::take_element;
use crate::rdb::listpack::{EMPTY_BYTES, number_bytes, text_bytes};
use crate::storage::heap::Relocation;
use crate::wal::varint;

/// Minimum buffer size, which fits a stream with one short entry.
const BUFFER_BYTES_MIN: usize = 64;

/// Consecutive stream entries in one buffer.
#[derive(Clone)]
pub(super) struct Node {
    /// The first ID ever stored in this node. Other IDs are relative to it.
    base: EntryId,
    bytes: Vec<u8>,
    /// The size and number of the shared field names at the start.
    names_bytes: u32,
    names_count: u32,
    /// Byte offsets of the first and last entry.
    first_at: u32,
    last_at: u32,
    len: u32,
    /// The number of entries that were removed.
    removed: u32,
    /// See [`Node::redis_bytes`].
    redis_bytes: u32,
}

/// One entry, read in place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) id: EntryId,
    pub(crate) fields: Fields<'a>,
}

/// An entry's fields and values, in order. A field may repeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a> {
    /// The number of remaining fields.
    count: usize,
    names: &'a [u8],
    values: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Wraps `count` encoded names and values.
    pub(super) fn new(count: usize, names: &'a [u8], values: &'a [u8]) -> Fields<'a> {
        Fields {
            count,
            names,
            values,
        }
    }

    /// The encoded names. Equal names have equal encodings.
    pub(crate) fn names(&self) -> &'a [u8] {
        self.names
    }

    /// The encoded values.
    pub(super) fn values(&self) -> &'a [u8] {
        self.values
    }

    /// The values alone.
    #[inline]
    pub(crate) fn into_values(mut self) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || take_element(&mut self.values))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        self.count = self.count.checked_sub(1)?;
        Some((
            take_element(&mut self.names)?,
            take_element(&mut self.values)?,
        ))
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
        let mut names_count = 0;
        let mut redis_bytes = 0;
        for (name, _) in fields {
            put_element(name, &mut bytes);
            redis_bytes += text_bytes(name);
            names_count += 1;
        }
        // Redis stores the live, deleted and field counts before the names, and a zero after them.
        let redis_bytes = (EMPTY_BYTES
            + redis_bytes
            + 3 * number_bytes(0)
            + number_bytes(i64::from(names_count))) as u32;
        let end = bytes.len() as u32;
        Node {
            base: id,
            bytes,
            names_bytes: end,
            names_count,
            first_at: end,
            last_at: end,
            len: 0,
            removed: 0,
            redis_bytes,
        }
    }

    /// A lower bound on every ID ever stored in this node.
    #[inline]
    pub(super) fn base(&self) -> EntryId {
        self.base
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// The number of entries ever added, including removed ones.
    #[inline]
    pub(super) fn added_len(&self) -> usize {
        (self.len + self.removed) as usize
    }

    /// The size that Redis' encoding of all entries ever added would have. Nodes split by this
    /// size, as in Redis, so that an approximate trim keeps the same number of entries.
    #[inline]
    pub(super) fn redis_bytes(&self) -> usize {
        self.redis_bytes as usize
    }

    /// The allocated size.
    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// The last entry's ID.
    #[inline]
    pub(super) fn last_id(&self) -> EntryId {
        self.entry_at(self.last_at as usize).0.id
    }

    /// Appends an entry.
    #[inline]
    pub(super) fn push<'f>(
        &mut self,
        id: EntryId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let start = self.bytes.len();
        let has_same_names = self.has_names(fields.clone());
        let bytes = &mut self.bytes;
        bytes.push(0);
        let ms = id.ms - self.base.ms;
        varint::put(ms, bytes);
        varint::put(
            if ms == 0 {
                id.seq - self.base.seq
            } else {
                id.seq
            },
            bytes,
        );
        let count = fields.len() as i64;
        // Redis stores the flags, the ID and a trailing element count.
        let mut redis_bytes = number_bytes(0)
            + number_bytes(ms as i64)
            + number_bytes(id.seq.wrapping_sub(self.base.seq) as i64);
        if has_same_names {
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

    /// The encoded names that entries can omit.
    #[inline]
    pub(super) fn shared_names(&self) -> &[u8] {
        &self.bytes[..self.names_bytes as usize]
    }

    #[inline]
    fn has_names<'f>(
        &self,
        mut fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])>,
    ) -> bool {
        let mut names = self.shared_names();
        fields.len() == self.names_count as usize
            && fields.all(|(name, _)| take_element(&mut names) == Some(name))
    }

    /// The entries, in order.
    #[inline]
    pub(super) fn entries(&self) -> Entries<'_> {
        Entries {
            node: self,
            at: self.first_at as usize,
        }
    }

    /// Removes an entry. Returns whether it existed.
    pub(super) fn remove(&mut self, id: EntryId) -> bool {
        let mut at = self.first_at as usize;
        let mut before = self.first_at as usize;
        while at < self.bytes.len() {
            let (entry, after) = self.entry_at(at);
            if entry.id >= id {
                if entry.id > id {
                    return false;
                }
                self.cut(at, before, after);
                return true;
            }
            before = at;
            at = after;
        }
        false
    }

    fn cut(&mut self, at: usize, before: usize, after: usize) {
        if at == self.first_at as usize {
            // Bytes before the first entry stay until the node is freed.
            self.first_at = after as u32;
        } else {
            self.bytes.drain(at..after);
            self.last_at = if at == self.last_at as usize {
                before as u32
            } else {
                self.last_at - (after - at) as u32
            };
        }
        self.len -= 1;
        self.removed += 1;
    }

    /// Removes entries from the front while `should_remove` holds. Returns the number removed.
    pub(super) fn cut_front(&mut self, mut should_remove: impl FnMut(EntryId) -> bool) -> usize {
        let len = self.len;
        while self.len > 0 {
            let (entry, after) = self.entry_at(self.first_at as usize);
            if !should_remove(entry.id) {
                break;
            }
            self.first_at = after as u32;
            self.len -= 1;
            self.removed += 1;
        }
        (len - self.len) as usize
    }

    /// A copy without the entries after `last`. At least one entry must remain.
    pub(super) fn until(&self, last: EntryId) -> Node {
        let first_at = self.first_at as usize;
        let mut at = first_at;
        let mut last_at = first_at;
        let mut len = self.len;
        if self.last_id() <= last {
            at = self.bytes.len();
            last_at = self.last_at as usize;
        } else {
            len = 0;
            while at < self.bytes.len() {
                let (entry, after) = self.entry_at(at);
                if entry.id > last {
                    break;
                }
                last_at = at;
                at = after;
                len += 1;
            }
        }
        // Omit the dead bytes before the first entry.
        let bytes = [self.shared_names(), &self.bytes[first_at..at]].concat();
        let last_at = (last_at - first_at) as u32 + self.names_bytes;
        Node {
            bytes,
            first_at: self.names_bytes,
            last_at,
            len,
            removed: 0,
            ..*self
        }
    }

    /// Releases spare capacity once no more entries will be added.
    pub(super) fn close(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// The entry at a byte offset, and the offset of the next one.
    #[inline(always)]
    fn entry_at(&self, at: usize) -> (Entry<'_>, usize) {
        let mut rest = &self.bytes[at..];
        let length = take_number(&mut rest) as usize;
        let after = self.bytes.len() - rest.len() + length;
        let mut rest = &rest[..length];
        let ms = take_number(&mut rest);
        let seq = take_number(&mut rest);
        let id = EntryId {
            ms: self.base.ms + ms,
            seq: if ms == 0 { self.base.seq + seq } else { seq },
        };
        let fields = match take_number(&mut rest) as usize {
            0 => Fields::new(self.names_count as usize, self.shared_names(), rest),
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

    /// Asserts that the node decodes consistently.
    ///
    /// # Panics
    /// If it does not.
    pub(super) fn check(&self) {
        assert!(self.len > 0, "an empty node");
        let mut last = None;
        for entry in self.entries() {
            assert!(
                last.is_none_or(|last| last < entry.id) && entry.id >= self.base,
                "entries in order"
            );
            assert!(
                entry.fields.len() > 0 && entry.fields.count() == entry.fields.len(),
                "complete fields"
            );
            last = Some(entry.id);
        }
        assert_eq!(
            (self.entries().count(), last),
            (self.len(), Some(self.last_id()))
        );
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

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        if self.at >= self.node.bytes.len() {
            return None;
        }
        let (entry, after) = self.node.entry_at(self.at);
        self.at = after;
        Some(entry)
    }
}

/// Takes a varint from trusted node bytes.
#[inline]
fn take_number(rest: &mut &[u8]) -> u64 {
    match **rest {
        // Most are small.
        [number @ ..0x80, ref after @ ..] => {
            *rest = after;
            u64::from(number)
        }
        _ => varint::take(rest).expect("a node holds valid varints"),
    }
}

/// Appends a name or a value.
#[inline]
pub(super) fn put_element(element: &[u8], out: &mut Vec<u8>) {
    varint::put(element.len() as u64, out);
    out.extend_from_slice(element);
}

/// Expands the one byte reserved for an entry's length into a multi-byte varint.
#[cold]
fn put_long_length(bytes: &mut Vec<u8>, start: usize, length: usize) {
    let mut head = Vec::with_capacity(varint::VARINT_BYTES_MAX);
    varint::put(length as u64, &mut head);
    // A large entry fills its buffer exactly, which would then double for these few bytes.
    bytes.reserve_exact(head.len() - 1);
    bytes.splice(start..=start, head);
}
