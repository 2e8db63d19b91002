//! A stream: entries ordered by ID, and the read positions of its consumer groups.
//!
//! In its shard a stream is always a large collection, however small ([`row`], [`group`]).
//! Everywhere else it is packed ([`packed`]). An empty stream is not deleted, because it must
//! remember its last ID.

pub(crate) mod group;
pub(crate) mod id;
mod loader;
mod node;
mod packed;
pub(crate) mod producers;
pub(crate) mod row;
mod snapshot_cursor;
#[cfg(test)]
mod tests;
mod undo;
mod value;

pub(crate) use group::{ConsumerId, Group, Pending};
pub(crate) use id::EntryId;
pub(crate) use loader::{EntrySource, Loader};
pub(crate) use node::Entry;
pub(crate) use packed::ConsumerTimes;
pub(crate) use row::{Keep, NodeLimits, ReadOrder, Row, Trim};
pub(crate) use snapshot_cursor::Part;
pub use snapshot_cursor::StreamRest;
pub(crate) use value::StreamType;

use super::Large;
use super::undo::UndoLog;
use crate::storage::heap::Heap;
use producers::{Message, Producers, Window};
use snapshot_cursor::SnapshotCursor;
use std::collections::BTreeMap;
use std::sync::Arc;
use undo::Undo;

/// A stream's entries, metadata and consumer groups.
#[derive(Default)]
pub(crate) struct Stream {
    entries: Row,
    /// The highest ID ever used.
    last: EntryId,
    /// The highest ID of an individually deleted entry.
    last_removed: EntryId,
    /// The number of entries ever added.
    added: u64,
    groups: BTreeMap<Box<[u8]>, Group>,
    group_bytes: usize,
    /// `None` until it is first used. A snapshot in progress shares it until the next change.
    producers: Option<Arc<Producers>>,
    snapshot: Option<Box<SnapshotCursor>>,
    undo: UndoLog<Undo>,
}

impl Stream {
    /// A copy with the same nodes and groups. The caller accounts for its memory.
    pub(super) fn duplicate(&self) -> Stream {
        let mut copy = Stream {
            entries: self.entries.duplicate(),
            last: self.last,
            last_removed: self.last_removed,
            added: self.added,
            producers: self.producers.clone(),
            ..Stream::default()
        };
        for (name, group) in self.groups() {
            copy.add_group(name, group.copy());
        }
        copy
    }

    pub(crate) fn entries(&self) -> &Row {
        &self.entries
    }

    #[inline]
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    pub(crate) fn last_removed(&self) -> EntryId {
        self.last_removed
    }

    pub(crate) fn added(&self) -> u64 {
        self.added
    }

    /// Memory used, all outside the heap.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let producer_bytes = self.producers().map_or(0, Producers::bytes);
        size_of::<Stream>() + self.entries.bytes() + self.group_bytes + producer_bytes
    }

    /// Appends an entry. Its ID must be greater than the last.
    #[inline]
    pub(crate) fn push<'f>(
        &mut self,
        limits: NodeLimits,
        id: EntryId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        debug_assert!(id > self.last);
        self.entries.push(limits, id, fields);
        self.last = id;
        self.added += 1;
    }

    /// Removes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, id: EntryId) -> bool {
        let was_there = self.entries.remove(id);
        if was_there {
            self.last_removed = self.last_removed.max(id);
        }
        was_there
    }

    /// Removes the oldest entries. Returns their number and, if there are many, the entries
    /// themselves to be freed later.
    #[must_use]
    pub(crate) fn trim(&mut self, trim: &Trim) -> (usize, Option<Stream>) {
        let (removed, cut) = self.entries.trim(trim);
        (
            removed,
            cut.map(|entries| Stream {
                entries,
                last: self.last,
                ..Stream::default()
            }),
        )
    }

    /// Applies `XSETID`.
    pub(crate) fn set_last(
        &mut self,
        last: EntryId,
        added: Option<u64>,
        last_removed: Option<EntryId>,
    ) {
        self.last = last;
        self.entries.note_last(last);
        self.added = added.unwrap_or(self.added);
        self.last_removed = last_removed.unwrap_or(self.last_removed);
    }

    #[inline]
    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// Remembers the entry that a producer's message has.
    pub(crate) fn record_message(&mut self, message: Message<'_>, entry: EntryId) {
        if self.producers.is_none() {
            self.set_producers(Producers::default());
        }
        let producers = self.producers.as_mut().expect("it was just created");
        Arc::make_mut(producers).record(message, entry, &mut self.undo);
    }

    /// Counts a message that was not added again.
    pub(crate) fn count_duplicate(&mut self) {
        if let Some(producers) = &mut self.producers {
            let counts = &mut Arc::make_mut(producers).counts;
            counts.duplicates = counts.duplicates.saturating_add(1);
        }
    }

    /// Changes the window, and forgets all messages.
    pub(crate) fn set_window(&mut self, window: Window) {
        let counts = self.producers().map(|producers| producers.counts);
        self.set_producers(Producers::new(window, counts.unwrap_or_default()));
    }

    pub(crate) fn set_producers(&mut self, producers: Producers) {
        let before = self.producers.replace(Arc::new(producers));
        self.undo.record(|| Undo::Producers(before));
    }

    /// All groups, by name.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    #[inline]
    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Modifies an existing group. `edit` also gets read access to the entries.
    pub(crate) fn edit_group<T>(
        &mut self,
        name: &[u8],
        edit: impl FnOnce(&mut Group, Reading<'_>) -> T,
    ) -> T {
        let Stream {
            entries,
            last,
            last_removed,
            added,
            groups,
            group_bytes,
            snapshot,
            undo,
            ..
        } = self;
        let group = groups.get_mut(name).expect("the group exists");
        let reading = Reading {
            entries,
            last: *last,
            last_removed: *last_removed,
            added: *added,
        };
        if let Some(snapshot) = snapshot {
            snapshot.before_group_edit(name, group);
        }
        *group_bytes -= group.bytes();
        if undo.is_active() {
            group.begin_undo();
        }
        let result = edit(group, reading);
        undo.record(|| Undo::EditGroup(name.into(), group.end_undo()));
        *group_bytes += group.bytes();
        if let Some(snapshot) = snapshot {
            snapshot.after_group_edit(name, group);
        }
        result
    }

    /// Adds a group. The name must be unused.
    pub(crate) fn add_group(&mut self, name: &[u8], group: Group) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.note_new(name);
        }
        self.group_bytes += group.bytes() + name.len();
        self.groups.insert(name.into(), group);
        self.undo.record(|| Undo::RemoveGroup(name.into()));
    }

    /// Removes a group. Returns a stream that holds it, to be freed later; that stream is empty if
    /// a snapshot still needs the group.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> Option<Stream> {
        let group = self.groups.remove(name)?;
        self.undo
            .record(|| Undo::AddGroup(name.into(), Box::new(group.copy())));
        self.group_bytes -= group.bytes() + name.len();
        let group = match &mut self.snapshot {
            Some(snapshot) => snapshot.preserve_removed(name, group),
            None => Some(group),
        };
        let mut garbage = Stream::default();
        if let Some(group) = group {
            garbage.add_group(name, group);
        }
        Some(garbage)
    }

    /// The read-only view that consumer groups use.
    pub(crate) fn reading(&self) -> Reading<'_> {
        Reading {
            entries: &self.entries,
            last: self.last,
            last_removed: self.last_removed,
            added: self.added,
        }
    }

    /// The number of entries plus pending entries.
    pub(crate) fn weight(&self) -> usize {
        self.entries.len() + self.groups.values().map(Group::pending_len).sum::<usize>()
    }

    /// Frees about `budget` entries and pending entries. Returns the number freed, or zero when
    /// nothing is left.
    pub(crate) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = self.entries.free_some(budget);
        freed += usize::from(self.producers.take().is_some());
        while freed < budget
            && let Some((name, mut group)) = self.groups.pop_last()
        {
            let before = group.bytes();
            freed += group.free_some(budget - freed);
            if freed < budget {
                // The group is fully freed.
                self.group_bytes -= before + name.len();
                freed += 1;
            } else {
                self.group_bytes = self.group_bytes + group.bytes() - before;
                self.groups.insert(name, group);
            }
        }
        freed
    }

    /// Asserts the internal invariants.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check(&self) {
        self.entries.check();
        self.groups.values().for_each(Group::check);
        assert!(
            self.entries.last_id().is_none_or(|id| id <= self.last),
            "an entry's ID exceeds the last ID"
        );
        assert_eq!(
            self.groups
                .iter()
                .map(|(name, group)| group.bytes() + name.len())
                .sum::<usize>(),
            self.group_bytes
        );
    }

    /// Modifies the stream and accounts for its change in size.
    #[inline]
    pub(crate) fn account<T>(
        &mut self,
        heap: &mut Heap,
        change: impl FnOnce(&mut Stream) -> T,
    ) -> T {
        let before = self.bytes();
        let result = change(self);
        heap.note_directory(before, self.bytes());
        result
    }
}

/// A stream's entries and counters, as a consumer group sees them.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'s> {
    pub(crate) entries: &'s Row,
    last: EntryId,
    last_removed: EntryId,
    added: u64,
}

impl Reading<'_> {
    /// Whether an entry at or after `id` may have been deleted individually.
    fn has_gap_from(&self, id: EntryId) -> bool {
        self.entries.len() > 0 && self.last_removed > EntryId::MIN && id <= self.last_removed
    }

    /// The number of entries ever added up to `id`, if it can be determined.
    pub(crate) fn count_to(&self, id: EntryId) -> Option<u64> {
        let first = self.entries.first().map(|entry| entry.id);
        if self.added == 0 {
            return Some(0);
        }
        if first.is_none() && id <= self.last {
            return Some(self.added);
        }
        if id > EntryId::MIN && id < self.last_removed {
            return None;
        }
        if id >= self.last {
            return (id == self.last).then_some(self.added);
        }
        let first = first?;
        let len = self.entries.len() as u64;
        let has_no_gaps = self.last_removed == EntryId::MIN || self.last_removed < first;
        match id.cmp(&first) {
            _ if !has_no_gaps => None,
            std::cmp::Ordering::Less => Some(self.added.saturating_sub(len)),
            std::cmp::Ordering::Equal => Some(self.added.saturating_sub(len) + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// The number of entries that a group has not read, if it can be determined.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.added == 0 => return Some(0),
            Some(read) if !self.has_gap_from(group.last) => read,
            _ => self.count_to(group.last)?,
        };
        Some((self.added as i64).wrapping_sub(read as i64))
    }

    /// Advances a group's read position to a delivered entry, unless it is already past it.
    pub(crate) fn advance(&self, group: &mut Group, id: EntryId) {
        if id <= group.last {
            return;
        }
        let first = self.entries.first().map_or(EntryId::MIN, |entry| entry.id);
        if let Some(read) = group.read
            && group.last >= first
            && !self.has_gap_from(group.last)
        {
            group.read = Some(read + 1);
        } else if self.added > 0 {
            group.read = self.count_to(id);
        }
        group.last = id;
    }
}

/// Unwraps a large collection that is a stream.
#[inline]
pub(crate) fn stream_of(large: &Large) -> &Stream {
    match large {
        Large::Stream(stream) => stream,
        _ => unreachable!("the record is tagged as a stream"),
    }
}
