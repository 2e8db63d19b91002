//! The packed encoding of a stream, used in the WAL, in snapshots and between cores.
//!
//! `entries | last | added | last removed`, then each entry, the number of groups, and each group.
//! IDs are `ms | seq`, and an entry's ID is relative to the previous one. Field names are omitted
//! if they equal the previous entry's. All numbers are varints, and names and values are
//! `length | bytes`. The encoding is canonical, and any other form is rejected.
//!
//! | item | after its ID or name |
//! | --- | --- |
//! | an entry | number of fields, or 0 if the names repeat; names; values |
//! | a group | last delivered ID; entries read plus one, or 0; consumers; pending entries |
//! | a consumer | seen time; active time plus one, or 0 |
//! | a pending entry | consumer index; delivery time; delivery count |
//! | a producer | number of messages; the name and entry ID of each, oldest first |
//!
//! From feature level 6, a stream with [producers](super::producers) goes on with the window's
//! seconds and length, the counts of added messages and of duplicates, the number of producers, and
//! each producer.

use super::group::{ConsumerId, Group, Pending};
use super::id::EntryId;
use super::node::{Fields, put_element};
use super::producers::{Counts, Message, Producers, Window};
use super::row::NodeLimits;
use super::{Entry, Stream};
use crate::collection::pack::take_element;
use crate::wal::varint;

/// Whether to include consumers' seen and active times and producers' statistics, which change
/// without counting as a modification.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsumerTimes {
    Included,
    Omitted,
}

impl Stream {
    /// Packs the whole stream. O(n).
    pub(crate) fn pack(&self, times: ConsumerTimes) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.entries.bytes() + 64);
        varint::put(self.entries.len() as u64, &mut out);
        put_id(self.last, &mut out);
        varint::put(self.added, &mut out);
        put_id(self.last_removed, &mut out);
        let mut before: EntryId = EntryId::MIN;
        let mut names: &[u8] = &[];
        self.entries.for_each(|Entry { id, fields }| {
            put_delta(before, id, &mut out);
            if fields.names() == names {
                out.push(0);
            } else {
                varint::put(fields.len() as u64, &mut out);
                out.extend_from_slice(fields.names());
            }
            out.extend_from_slice(fields.values());
            before = id;
            names = fields.names();
        });
        varint::put(self.groups.len() as u64, &mut out);
        for (name, group) in &self.groups {
            put_element(name, &mut out);
            put_group(group, times, &mut out);
        }
        if let Some(producers) = self.producers() {
            put_producers(producers, times, &mut out);
        }
        out
    }

    /// Decodes a packed stream. `None` unless the bytes are complete and canonical. O(n).
    pub(crate) fn unpack(bytes: &[u8], limits: NodeLimits) -> Option<Stream> {
        let mut stream = Stream::default();
        stream.append_part(bytes, limits)?;
        Some(stream)
    }

    /// Appends the next part from [`Stream::emit_next`]. Returns `None` if it is invalid, which
    /// leaves the stream unusable. O(n) in the part.
    pub(crate) fn append_part(&mut self, bytes: &[u8], limits: NodeLimits) -> Option<()> {
        let mut rest = bytes;
        let rest = &mut rest;
        let count = take_count(rest)?;
        self.last = take_id(rest)?;
        self.added = varint::take(rest)?;
        self.last_removed = take_id(rest)?;
        let top = self.entries.last_id().unwrap_or_default();
        let mut before: EntryId = EntryId::MIN;
        let mut names: &[u8] = &[];
        let mut names_count: usize = 0;
        for _ in 0..count {
            let id = take_delta(before, rest)?;
            let field_count = take_count(rest)?;
            if field_count > 0 {
                let own = take_elements(field_count, rest)?;
                if own == names {
                    return None;
                }
                names = own;
                names_count = field_count;
            }
            let values = take_elements(names_count, rest)?;
            if names_count == 0 || id > self.last || id <= top {
                return None;
            }
            self.entries
                .push(limits, id, Fields::new(names_count, names, values));
            before = id;
        }
        let mut group_before: Option<&[u8]> = None;
        for _ in 0..take_count(rest)? {
            let name = take_element(rest)?;
            if group_before.is_some_and(|before| before >= name) {
                return None;
            }
            if !self.groups.contains_key(name) {
                self.add_group(name, Group::default());
            }
            self.edit_group(name, |group, _| take_group(group, rest))?;
            group_before = Some(name);
        }
        if !rest.is_empty() {
            self.set_producers(take_producers(rest)?);
        }
        rest.is_empty().then_some(())
    }
}

fn put_producers(producers: &Producers, times: ConsumerTimes, out: &mut Vec<u8>) {
    let counts = match times {
        ConsumerTimes::Included => producers.counts,
        ConsumerTimes::Omitted if producers.has_effect() => Counts::default(),
        ConsumerTimes::Omitted => return,
    };
    let window = producers.window();
    for number in [window.seconds, window.len, counts.added, counts.duplicates] {
        varint::put(number, out);
    }
    varint::put(producers.iter().len() as u64, out);
    for (producer, messages) in producers.iter() {
        put_element(producer, out);
        varint::put(messages.len() as u64, out);
        for (name, entry) in messages {
            put_element(name, out);
            put_id(entry, out);
        }
    }
}

fn take_producers(rest: &mut &[u8]) -> Option<Producers> {
    let window = Window {
        seconds: varint::take(rest)?,
        len: varint::take(rest)?,
    };
    let counts = Counts {
        added: varint::take(rest)?,
        duplicates: varint::take(rest)?,
    };
    let mut producers = window.is_valid().then(|| Producers::new(window, counts))?;
    let mut producer_before = None;
    for _ in 0..take_count(rest)? {
        let producer = take_element(rest)?;
        let count = take_count(rest)?;
        if count == 0 || producer_before.replace(producer) >= Some(producer) {
            return None;
        }
        let mut message_before = None;
        for _ in 0..count {
            let name = take_element(rest)?;
            let entry = take_id(rest)?;
            let is_in_order = message_before.replace((entry, name)) < Some((entry, name));
            if !is_in_order || !producers.load(Message { producer, name }, entry) {
                return None;
            }
        }
    }
    Some(producers)
}

fn put_group(group: &Group, times: ConsumerTimes, out: &mut Vec<u8>) {
    put_id(group.last, out);
    varint::put(group.read.map_or(0, |read| read + 1), out);
    varint::put(group.consumers().len() as u64, out);
    let mut numbers = Vec::new();
    for (number, (id, consumer)) in group.consumers().enumerate() {
        let (seen_ms, active_ms) = if times == ConsumerTimes::Included {
            (consumer.seen_ms, consumer.active_ms)
        } else {
            (0, None)
        };
        put_element(consumer.name(), out);
        varint::put(seen_ms, out);
        varint::put(active_ms.map_or(0, |at| at + 1), out);
        numbers.push((id, number as u64));
    }
    numbers.sort_unstable_by_key(|(id, _)| id.index());
    varint::put(group.pending_len() as u64, out);
    let mut before = EntryId::MIN;
    for (entry, pending) in group.pending_from(EntryId::MIN) {
        put_delta(before, entry, out);
        let at = numbers
            .binary_search_by_key(&pending.consumer.index(), |(id, _)| id.index())
            .expect("a consumer of this group");
        varint::put(numbers[at].1, out);
        varint::put(pending.at_ms, out);
        varint::put(u64::from(pending.count), out);
        before = entry;
    }
}

/// Merges a packed group into `group`. Its pending entries must be new.
fn take_group(group: &mut Group, rest: &mut &[u8]) -> Option<()> {
    group.last = take_id(rest)?;
    group.read = varint::take(rest)?.checked_sub(1);
    let mut consumers: Vec<ConsumerId> = Vec::new();
    let mut name_before: Option<&[u8]> = None;
    for _ in 0..take_count(rest)? {
        let name = take_element(rest)?;
        if name_before.is_some_and(|before| before >= name) {
            return None;
        }
        let seen_ms = varint::take(rest)?;
        let id = group.find(name).unwrap_or_else(|| group.add(name, seen_ms));
        group.consumer_mut(id).active_ms = varint::take(rest)?.checked_sub(1);
        consumers.push(id);
        name_before = Some(name);
    }
    let mut before = EntryId::MIN;
    let len = group.pending_len();
    let count = take_count(rest)?;
    for _ in 0..count {
        let entry = take_delta(before, rest)?;
        let consumer = *consumers.get(usize::try_from(varint::take(rest)?).ok()?)?;
        let at_ms = varint::take(rest)?;
        let count = u32::try_from(varint::take(rest)?).ok()?;
        group.give(
            entry,
            Pending {
                consumer,
                count,
                at_ms,
            },
        );
        before = entry;
    }
    (group.pending_len() == len + count).then_some(())
}

fn put_id(id: EntryId, out: &mut Vec<u8>) {
    varint::put(id.ms, out);
    varint::put(id.seq, out);
}

fn take_id(rest: &mut &[u8]) -> Option<EntryId> {
    Some(EntryId {
        ms: varint::take(rest)?,
        seq: varint::take(rest)?,
    })
}

/// Encodes an ID relative to a smaller one.
fn put_delta(before: EntryId, id: EntryId, out: &mut Vec<u8>) {
    let ms = id.ms - before.ms;
    varint::put(ms, out);
    varint::put(if ms == 0 { id.seq - before.seq } else { id.seq }, out);
}

/// Decodes a relative ID, or `None` unless it is greater than `before`. The smallest possible
/// result follows [`EntryId::MIN`].
fn take_delta(before: EntryId, rest: &mut &[u8]) -> Option<EntryId> {
    let ms = varint::take(rest)?;
    let seq = varint::take(rest)?;
    match (ms, seq) {
        (0, 0) => None,
        (0, seq) => Some(EntryId {
            ms: before.ms,
            seq: before.seq.checked_add(seq)?,
        }),
        (ms, seq) => Some(EntryId {
            ms: before.ms.checked_add(ms)?,
            seq,
        }),
    }
}

/// Takes a count of items that each need at least one byte, so a bogus count cannot cause a large
/// allocation.
fn take_count(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(varint::take(rest)?)
        .ok()
        .filter(|count| *count <= rest.len())
}

/// Takes `count` elements without decoding them.
fn take_elements<'a>(count: usize, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let from = *rest;
    for _ in 0..count {
        take_element(rest)?;
    }
    Some(&from[..from.len() - rest.len()])
}
