//! A stream outside of its shard: in a log, a snapshot, on the way to another core.
//!
//! `entries | last | added | last removed`, then each entry, the number of groups, and each group. Identifiers are `ms | seq`; an
//! entry's count from the one before it. Names of fields that are those of the entry before are left out. All numbers are varints, names and
//! values `length | bytes`. There is one form for each stream, and every other is refused.
//!
//! | of | after its identifier or name |
//! | --- | --- |
//! | an entry | number of fields, or 0 if they are named alike; names; values |
//! | a group | last entry given; how many were read, plus one, or 0; consumers; pending entries |
//! | a consumer | when it was seen; when it was active, plus one, or 0 |
//! | a pending entry | its consumer's number; when it was given; how often |

use super::group::{ConsumerId, Group, Pending};
use super::id::EntryId;
use super::node::{Fields, put_element};
use super::row::{NodeLimits, Toward};
use super::{Entry, Stream};
use crate::collection::pack::take_element;
use crate::wal::varint;
use std::ops::ControlFlow;

/// Whether the moments at which consumers were seen are told: they change without a trace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moments {
    Told,
    Left,
}

impl Stream {
    /// All of it. O(n).
    pub(crate) fn pack(&self, moments: Moments) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.entries.bytes() + 64);
        varint::put(self.entries.len() as u64, &mut out);
        put_id(self.last, &mut out);
        varint::put(self.added, &mut out);
        put_id(self.last_removed, &mut out);
        let (mut before, mut names): (EntryId, &[u8]) = (EntryId::MIN, &[]);
        self.entries.visit(EntryId::MIN, EntryId::MAX, Toward::Newer, &mut |Entry { id, fields }| {
            put_step(before, id, &mut out);
            if fields.names() == names {
                out.push(0);
            } else {
                varint::put(fields.len() as u64, &mut out);
                out.extend_from_slice(fields.names());
            }
            out.extend_from_slice(fields.values());
            (before, names) = (id, fields.names());
            ControlFlow::Continue(())
        });
        varint::put(self.groups.len() as u64, &mut out);
        for (name, group) in &self.groups {
            put_element(name, &mut out);
            put_group(group, moments, &mut out);
        }
        out
    }

    /// The stream that was packed. `None` if the bytes are not one, whole and in its one form. O(n).
    pub(crate) fn unpack(bytes: &[u8], limits: NodeLimits) -> Option<Stream> {
        let mut stream = Stream::default();
        stream.take_in(bytes, limits)?;
        Some(stream)
    }

    /// Adds a part that left behind what is here ([`Stream::leave`]). `None` if it is none: what is here is of no use then. O(n) in the
    /// part.
    pub(crate) fn take_in(&mut self, bytes: &[u8], limits: NodeLimits) -> Option<()> {
        let mut rest = bytes;
        let rest = &mut rest;
        let count = take_count(rest)?;
        (self.last, self.added, self.last_removed) = (take_id(rest)?, varint::take(rest)?, take_id(rest)?);
        let top = self.entries.last_id().unwrap_or_default();
        let (mut before, mut names, mut names_count): (EntryId, &[u8], usize) = (EntryId::MIN, &[], 0);
        for _ in 0..count {
            let id = take_step(before, rest)?;
            let said = take_count(rest)?;
            if said > 0 {
                let own = take_elements(said, rest)?;
                if own == names {
                    return None;
                }
                (names, names_count) = (own, said);
            }
            let values = take_elements(names_count, rest)?;
            if names_count == 0 || id > self.last || id <= top {
                return None;
            }
            self.entries.push(limits, id, Fields::new(names_count, names, values));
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
        rest.is_empty().then_some(())
    }
}

fn put_group(group: &Group, moments: Moments, out: &mut Vec<u8>) {
    put_id(group.last, out);
    varint::put(group.read.map_or(0, |read| read + 1), out);
    varint::put(group.consumers().len() as u64, out);
    let mut numbers = Vec::new();
    for (number, (id, consumer)) in group.consumers().enumerate() {
        let (seen_ms, active_ms) = if moments == Moments::Told { (consumer.seen_ms, consumer.active_ms) } else { (0, None) };
        put_element(consumer.name(), out);
        varint::put(seen_ms, out);
        varint::put(active_ms.map_or(0, |at| at + 1), out);
        numbers.push((id, number as u64));
    }
    numbers.sort_unstable_by_key(|(id, _)| id.index());
    varint::put(group.pending_len() as u64, out);
    let mut before = EntryId::MIN;
    for (entry, pending) in group.pending_from(EntryId::MIN) {
        put_step(before, entry, out);
        let at = numbers.binary_search_by_key(&pending.consumer.index(), |(id, _)| id.index()).expect("a consumer of this group");
        varint::put(numbers[at].1, out);
        varint::put(pending.at_ms, out);
        varint::put(u64::from(pending.count), out);
        before = entry;
    }
}

/// Adds to a group what was packed of one. What is pending there must be new.
fn take_group(group: &mut Group, rest: &mut &[u8]) -> Option<()> {
    (group.last, group.read) = (take_id(rest)?, varint::take(rest)?.checked_sub(1));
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
    let (mut before, len) = (EntryId::MIN, group.pending_len());
    let count = take_count(rest)?;
    for _ in 0..count {
        let entry = take_step(before, rest)?;
        let consumer = *consumers.get(usize::try_from(varint::take(rest)?).ok()?)?;
        let (at_ms, count) = (varint::take(rest)?, u32::try_from(varint::take(rest)?).ok()?);
        group.give(entry, Pending { consumer, count, at_ms });
        before = entry;
    }
    (group.pending_len() == len + count).then_some(())
}

fn put_id(id: EntryId, out: &mut Vec<u8>) {
    varint::put(id.ms, out);
    varint::put(id.seq, out);
}

fn take_id(rest: &mut &[u8]) -> Option<EntryId> {
    Some(EntryId { ms: varint::take(rest)?, seq: varint::take(rest)? })
}

/// An identifier behind another one.
fn put_step(before: EntryId, id: EntryId, out: &mut Vec<u8>) {
    let ms = id.ms - before.ms;
    varint::put(ms, out);
    varint::put(if ms == 0 { id.seq - before.seq } else { id.seq }, out);
}

/// `None` also if it is not behind the other one. The first there can be is that behind [`EntryId::MIN`].
fn take_step(before: EntryId, rest: &mut &[u8]) -> Option<EntryId> {
    let (ms, seq) = (varint::take(rest)?, varint::take(rest)?);
    match (ms, seq) {
        (0, 0) => None,
        (0, seq) => Some(EntryId { ms: before.ms, seq: before.seq.checked_add(seq)? }),
        (ms, seq) => Some(EntryId { ms: before.ms.checked_add(ms)?, seq }),
    }
}

/// How many of something follow, each of which takes a byte at least: a count that lies reserves nothing.
fn take_count(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(varint::take(rest)?).ok().filter(|count| *count <= rest.len())
}

/// So many elements as they are.
fn take_elements<'a>(count: usize, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let from = *rest;
    for _ in 0..count {
        take_element(rest)?;
    }
    Some(&from[..from.len() - rest.len()])
}
