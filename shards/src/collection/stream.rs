//! A stream: entries in the order of their identifiers, and how far groups of consumers have read them.
//!
//! In its shard it is always a structure of its own, however small ([`row`], [`group`]); everywhere else it is packed ([`packed`]). An
//! empty one stays: it remembers what its last identifier was.

pub(crate) mod group;
pub(crate) mod id;
mod node;
mod packed;
pub(crate) mod row;
mod snapshot_cursor;
#[cfg(test)]
mod tests;
mod undo;

pub(crate) use group::{ConsumerId, Group, Pending};
pub(crate) use id::EntryId;
pub(crate) use node::Entry;
pub(crate) use packed::Moments;
pub(crate) use row::{Keep, NodeLimits, Row, Toward, Trim};
pub(crate) use snapshot_cursor::Part;
pub use snapshot_cursor::StreamRest;

use super::undo::UndoLog;
use super::{Large, LargeId, WrongKind};
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::shard::Shard;
use crate::storage::heap::{Handle, Relocation};
use crate::storage::record::Kind;
use snapshot_cursor::SnapshotCursor;
use std::collections::BTreeMap;
use undo::Undo;

/// See the head of this file.
#[derive(Default)]
pub(crate) struct Stream {
    entries: Row,
    /// The greatest identifier that was ever used here.
    last: EntryId,
    /// The greatest of the entries that were removed one by one.
    last_removed: EntryId,
    /// How many entries there ever were.
    added: u64,
    groups: BTreeMap<Box<[u8]>, Group>,
    group_bytes: usize,
    leaving: Option<Box<SnapshotCursor>>,
    undo: UndoLog<Undo>,
}

impl Stream {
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

    /// Memory, all of it outside of the heap.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Stream>() + self.entries.bytes() + self.group_bytes
    }

    /// Adds an entry. Its identifier must be above the last.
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

    /// Removes an entry. Whether it was there.
    pub(crate) fn remove(&mut self, id: EntryId) -> bool {
        let was_there = self.entries.remove(id);
        if was_there {
            self.last_removed = self.last_removed.max(id);
        }
        was_there
    }

    /// Removes the oldest entries. How many, and those that are so much that they are better taken apart later.
    #[must_use]
    pub(crate) fn trim(&mut self, trim: &Trim) -> (usize, Option<Stream>) {
        let (removed, cut) = self.entries.trim(trim);
        (removed, cut.map(|entries| Stream { entries, last: self.last, ..Stream::default() }))
    }

    /// What `XSETID` says.
    pub(crate) fn set_last(&mut self, last: EntryId, added: Option<u64>, last_removed: Option<EntryId>) {
        self.last = last;
        self.entries.note_last(last);
        self.added = added.unwrap_or(self.added);
        self.last_removed = last_removed.unwrap_or(self.last_removed);
    }

    /// All groups, by name.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    #[inline]
    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Changes a group that there is. What is read of the entries meanwhile is lent.
    pub(crate) fn edit_group<T>(&mut self, name: &[u8], edit: impl FnOnce(&mut Group, Reading<'_>) -> T) -> T {
        let Stream { entries, last, last_removed, added, groups, group_bytes, leaving, undo } = self;
        let group = groups.get_mut(name).expect("the caller has seen it");
        let reading = Reading { entries, last: *last, last_removed: *last_removed, added: *added };
        if let Some(leaving) = leaving {
            leaving.lend(name, group);
        }
        *group_bytes -= group.bytes();
        if undo.is_active() {
            group.begin_undo();
        }
        let result = edit(group, reading);
        undo.record(|| Undo::EditGroup(name.into(), group.end_undo()));
        *group_bytes += group.bytes();
        if let Some(leaving) = leaving {
            leaving.take_back(name, group);
        }
        result
    }

    /// Adds a group, whose name none has.
    pub(crate) fn add_group(&mut self, name: &[u8], group: Group) {
        if let Some(leaving) = &mut self.leaving {
            leaving.note_new(name);
        }
        self.group_bytes += group.bytes() + name.len();
        self.groups.insert(name.into(), group);
        self.undo.record(|| Undo::RemoveGroup(name.into()));
    }

    /// Removes a group. What it has not acknowledged comes back, to be taken apart later: nothing if it is still to leave.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> Option<Stream> {
        let group = self.groups.remove(name)?;
        self.undo.record(|| Undo::AddGroup(name.into(), Box::new(group.copy())));
        self.group_bytes -= group.bytes() + name.len();
        let group = match &mut self.leaving {
            Some(leaving) => leaving.keep_removed(name, group),
            None => Some(group),
        };
        let mut gone = Stream::default();
        if let Some(group) = group {
            gone.add_group(name, group);
        }
        Some(gone)
    }

    /// What its counts say, for a group that reads it.
    pub(crate) fn reading(&self) -> Reading<'_> {
        Reading { entries: &self.entries, last: self.last, last_removed: self.last_removed, added: self.added }
    }

    /// Entries, and pending ones.
    pub(crate) fn weight(&self) -> usize {
        self.entries.len() + self.groups.values().map(Group::pending_len).sum::<usize>()
    }

    /// Frees about so many entries and pending ones. How many; none when nothing is left.
    pub(crate) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = self.entries.free_some(budget);
        while freed < budget
            && let Some((name, mut group)) = self.groups.pop_last()
        {
            let before = group.bytes();
            freed += group.free_some(budget - freed);
            if freed < budget {
                // Nothing is left of it.
                self.group_bytes -= before + name.len();
                freed += 1;
            } else {
                self.group_bytes = self.group_bytes + group.bytes() - before;
                self.groups.insert(name, group);
            }
        }
        freed
    }

    /// Proves what the rest relies on.
    ///
    /// # Panics
    /// If something is not as it must be.
    pub(crate) fn check(&self) {
        self.entries.check();
        self.groups.values().for_each(Group::check);
        assert!(self.entries.last_id().is_none_or(|id| id <= self.last), "an entry behind the last");
        assert_eq!(self.groups.iter().map(|(name, group)| group.bytes() + name.len()).sum::<usize>(), self.group_bytes);
    }

    /// See [`Large::defrag`](crate::collection::Large::defrag).
    pub(super) fn defrag(&mut self, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        self.entries.defrag(pass, cursor)
    }
}

/// A stream as a group reads it.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'s> {
    pub(crate) entries: &'s Row,
    last: EntryId,
    last_removed: EntryId,
    added: u64,
}

impl Reading<'_> {
    /// Whether an entry behind this one, or it itself, may have been removed from between others.
    fn has_gap_from(&self, id: EntryId) -> bool {
        self.entries.len() > 0 && self.last_removed > EntryId::MIN && id <= self.last_removed
    }

    /// How many entries there ever were up to this one, if that can be said.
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
        let (first, len) = (first?, self.entries.len() as u64);
        let is_whole = self.last_removed == EntryId::MIN || self.last_removed < first;
        match id.cmp(&first) {
            _ if !is_whole => None,
            std::cmp::Ordering::Less => Some(self.added.saturating_sub(len)),
            std::cmp::Ordering::Equal => Some(self.added.saturating_sub(len) + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// How many entries a group has not read, if that can be said.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.added == 0 => return Some(0),
            Some(read) if !self.has_gap_from(group.last) => read,
            _ => self.count_to(group.last)?,
        };
        Some((self.added as i64).wrapping_sub(read as i64))
    }

    /// A group is given this entry: it has read up to there, if it had not read further.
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

/// A stream of a shard, found for changing. Good until its key changes in another way.
#[derive(Clone, Copy)]
pub(crate) struct FoundStream {
    handle: Handle,
    id: LargeId,
}

impl Shard {
    /// Finds a stream. `None` if there is no such key.
    ///
    /// # Errors
    /// If the key holds something else.
    #[inline]
    pub(crate) fn find_stream(&self, db: Db, key: &Key<'_>, now: u64) -> Result<Option<FoundStream>, WrongKind> {
        self.locate_live(db, key, now).map(|(_, handle)| self.stream_at(handle)).transpose()
    }

    fn stream_at(&self, handle: Handle) -> Result<FoundStream, WrongKind> {
        let record = self.record(handle);
        if record.kind() == Kind::Stream { Ok(FoundStream { handle, id: LargeId::of(record) }) } else { Err(WrongKind) }
    }

    /// One that was found.
    #[inline]
    pub(crate) fn stream(&self, found: FoundStream) -> &Stream {
        stream_of(self.larges.get(found.id))
    }

    /// Reads a stream for a client: counts a hit or a miss and marks it as used.
    ///
    /// # Errors
    /// If the key holds something else.
    pub(crate) fn read_stream(&mut self, db: Db, key: &Key<'_>, now: u64) -> Result<Option<&Stream>, WrongKind> {
        Ok(self.look_up_stream(db, key, now)?.map(|found| self.stream(found)))
    }

    /// The same for who reads it and changes what its groups know.
    ///
    /// # Errors
    /// If the key holds something else.
    pub(crate) fn look_up_stream(&mut self, db: Db, key: &Key<'_>, now: u64) -> Result<Option<FoundStream>, WrongKind> {
        self.read_handle(db, key, now).map(|handle| self.stream_at(handle)).transpose()
    }

    /// Starts an empty stream at a key that is not there.
    pub(crate) fn start_stream(&mut self, db: Db, key: &Key<'_>, now: u64) -> FoundStream {
        let stream = Box::new(Stream::default());
        self.heap.note_directory(0, stream.bytes());
        self.close_as_large(db, key, Kind::Stream, Large::Stream(stream), now);
        match self.find_stream(db, key, now) {
            Ok(Some(found)) => found,
            _ => unreachable!("it was put there"),
        }
    }

    /// Changes a stream. Whoever has changed something that a log must know of tells so with [`Shard::note_stream_change`].
    #[inline]
    pub(crate) fn edit_stream<T>(&mut self, db: Db, key: &Key<'_>, found: FoundStream, edit: impl FnOnce(&mut Stream) -> T) -> T {
        self.leave_before_change(db, key);
        let (Large::Stream(stream), heap) = self.large_mut(found.id) else { unreachable!("its record says that it is a stream") };
        let before = stream.bytes();
        let result = edit(stream);
        heap.note_directory(before, stream.bytes());
        result
    }

    /// A stream that was found has changed.
    #[inline]
    pub(crate) fn note_stream_change(&mut self, db: Db, key: &Key<'_>, found: FoundStream, now: u64) {
        self.note_change_at(db, key, found.handle, Fate::Written, now);
    }

    /// The same where its entries are as they were.
    pub(crate) fn note_stream_kept(&mut self, db: Db, key: &Key<'_>, found: FoundStream, now: u64) {
        self.note_change_at(db, key, found.handle, Fate::Kept, now);
    }
}

/// The stream that a large collection is.
#[inline]
pub(crate) fn stream_of(large: &Large) -> &Stream {
    match large {
        Large::Stream(stream) => stream,
        _ => unreachable!("its record says that it is a stream"),
    }
}
