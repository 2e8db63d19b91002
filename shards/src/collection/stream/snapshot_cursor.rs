//! Incremental point-in-time serialization of a stream: entries node by node, then consumer groups
//! in name order.
//!
//! Each part is a self-contained packed stream, which the reader merges with
//! [`Stream::append_part`].

use super::group::{Remaining, SavedGroup};
use super::producers::Producers;
use super::{ConsumerTimes, EntryId, Group, Stream};
use crate::collection::snapshot_cursor::Budget;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// What remains of a stream after a part. It decreases with each part, compared by nodes, then
/// groups, then the group's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamRest {
    /// Remaining nodes. Each is one part.
    pub nodes: u64,
    /// Remaining groups, excluding the one in this part.
    pub groups: u64,
    /// Remaining consumers of this part's group, excluding those in this part.
    pub consumers: u64,
    /// Remaining pending entries of that group.
    pub pending: u64,
}

impl StreamRest {
    /// Whether nothing remains.
    pub fn is_over(&self) -> bool {
        *self == StreamRest::default()
    }
}

/// A packed part of a stream and the counts of what follows it.
pub(crate) struct Part {
    pub(crate) packed: Vec<u8>,
    /// Number of entries, or of consumers and pending entries.
    pub(crate) len: usize,
    pub(crate) rest: StreamRest,
}

/// Serialization progress of a stream's metadata and consumer groups.
pub(super) struct SnapshotCursor {
    last: EntryId,
    last_removed: EntryId,
    added: u64,
    /// They go into the first part.
    producers: Option<Arc<Producers>>,
    /// Remaining groups, including the current one.
    groups: usize,
    /// Groups whose names sort before this have been emitted.
    from: Box<[u8]>,
    /// Saved state of the remaining groups that have changed.
    changed: BTreeMap<Box<[u8]>, GroupChange>,
    /// Memory used by `changed`.
    saved_bytes: usize,
    /// Saved state that has been emitted and is waiting to be freed.
    garbage: Option<Box<Stream>>,
}

/// How a group has changed since the snapshot began.
enum GroupChange {
    /// The group did not exist, so a live group with this name is skipped.
    Missing,
    /// The saved state, or `None` while the live group holds it to record further changes.
    Changed(Option<Box<SavedGroup>>),
    /// The group was destroyed. A live group with this name is a different one.
    Removed(Box<Group>),
}

impl GroupChange {
    /// Approximate memory used.
    fn bytes(&self) -> usize {
        size_of::<GroupChange>()
            + match self {
                GroupChange::Missing | GroupChange::Changed(None) => 0,
                GroupChange::Changed(Some(saved)) => saved.saved_bytes(),
                GroupChange::Removed(group) => group.bytes(),
            }
    }
}

impl SnapshotCursor {
    /// Call before a group changes. Attaches its snapshot state, so that it records the change.
    pub(super) fn before_group_edit(&mut self, name: &[u8], group: &mut Group) {
        if name < &*self.from {
            return;
        }
        match self.changed.get_mut(name) {
            None => {
                group.begin_snapshot();
                self.insert_change(name, GroupChange::Changed(None));
            }
            Some(GroupChange::Changed(saved)) => {
                group.saved = saved.take();
                self.saved_bytes -= group.saved.as_ref().map_or(0, |saved| saved.saved_bytes());
            }
            Some(GroupChange::Missing | GroupChange::Removed(_)) => {}
        }
    }

    /// Call after a group has changed. Detaches its snapshot state.
    pub(super) fn after_group_edit(&mut self, name: &[u8], group: &mut Group) {
        if let Some(changes) = group.saved.take()
            && let Some(GroupChange::Changed(saved)) = self.changed.get_mut(name)
        {
            self.saved_bytes += changes.saved_bytes();
            *saved = Some(changes);
        }
    }

    /// Call after adding a group.
    pub(super) fn note_new(&mut self, name: &[u8]) {
        if name >= &*self.from && !self.changed.contains_key(name) {
            self.insert_change(name, GroupChange::Missing);
        }
    }

    /// Call after removing a group. Returns the group unless the snapshot still needs it.
    pub(super) fn preserve_removed(&mut self, name: &[u8], mut group: Group) -> Option<Group> {
        self.before_group_edit(name, &mut group);
        if group.saved.is_none() {
            return Some(group);
        }
        self.remove_change(name);
        self.insert_change(name, GroupChange::Removed(Box::new(group)));
        None
    }

    fn insert_change(&mut self, name: &[u8], saved: GroupChange) {
        self.saved_bytes += name.len() + saved.bytes();
        self.changed.insert(name.into(), saved);
    }

    fn remove_change(&mut self, name: &[u8]) -> Option<GroupChange> {
        let saved = self.changed.remove(name)?;
        self.saved_bytes -= name.len() + saved.bytes();
        Some(saved)
    }
}

impl Stream {
    /// Whether the stream exceeds `len` entries or `bytes` bytes.
    pub(crate) fn is_longer_than(&self, len: usize, bytes: usize) -> bool {
        self.entries.len() > len || self.entries.buffer_bytes() + self.group_bytes > bytes
    }

    /// Starts a snapshot of the current contents. O(1).
    pub(crate) fn begin_snapshot(&mut self) {
        self.entries.begin_snapshot();
        self.snapshot = Some(Box::new(SnapshotCursor {
            last: self.last,
            last_removed: self.last_removed,
            added: self.added,
            producers: self.producers.clone(),
            groups: self.groups.len(),
            from: Box::default(),
            changed: BTreeMap::new(),
            saved_bytes: 0,
            garbage: None,
        }));
    }

    /// Ends the snapshot, finished or not. Returns the saved state, to be freed later.
    #[must_use]
    pub(crate) fn end_snapshot(&mut self) -> Option<Box<Stream>> {
        let snapshot = self.snapshot.take()?;
        let mut garbage = snapshot.garbage.unwrap_or_default();
        garbage.entries = self.entries.end_snapshot();
        for (name, saved) in snapshot.changed {
            match saved {
                GroupChange::Removed(group) => garbage.add_group(&name, *group),
                GroupChange::Changed(saved) => garbage.add_group(&name, Group::from_saved(saved)),
                GroupChange::Missing => {}
            }
        }
        Some(garbage)
    }

    /// Memory saved for the snapshot, or `None` if there is none in progress.
    pub(crate) fn snapshot_saved_bytes(&self) -> Option<usize> {
        self.snapshot
            .as_ref()
            .map(|snapshot| self.entries.saved_bytes() + snapshot.saved_bytes)
    }

    /// Emits the next part: a node of entries, or part of a group. `None` does not imply that the
    /// snapshot is complete.
    pub(crate) fn emit_next(&mut self, budget: Budget) -> Option<Part> {
        let snapshot = self.snapshot.as_mut()?;
        let last = snapshot.last;
        let last_removed = snapshot.last_removed;
        let added = snapshot.added;
        let mut part = Stream {
            last,
            last_removed,
            added,
            ..Stream::default()
        };
        let mut rest = StreamRest {
            groups: snapshot.groups as u64,
            ..StreamRest::default()
        };
        if self.entries.unemitted_nodes() > 0 {
            part.entries = self.entries.emit_next();
            rest.nodes = self.entries.unemitted_nodes() as u64;
        } else {
            let (name, group, remaining) = self.emit_group(budget)?;
            part.groups.insert(name, group);
            rest = StreamRest {
                groups: rest.groups - 1,
                consumers: remaining.consumers as u64,
                pending: remaining.pending as u64,
                ..rest
            };
        }
        part.producers = self.snapshot.as_mut()?.producers.take();
        let len = part.weight()
            + part
                .groups
                .values()
                .map(|group| group.consumers().len())
                .sum::<usize>();
        Some(Part {
            packed: part.pack(ConsumerTimes::Included),
            len,
            rest,
        })
    }

    /// Emits part of the next group, with the counts of what remains of it.
    fn emit_group(&mut self, budget: Budget) -> Option<(Box<[u8]>, Group, Remaining)> {
        let snapshot = self.snapshot.as_mut()?;
        let live = self
            .groups
            .range_mut::<[u8], _>((Bound::Included(&*snapshot.from), Bound::Unbounded))
            .next();
        let name = live
            .iter()
            .map(|(name, _)| *name)
            .chain(snapshot.changed.keys().next())
            .min()?
            .clone();
        let live = live
            .filter(|(other, _)| **other == name)
            .map(|(_, group)| group);
        let mut removed = None;
        let saved = snapshot.remove_change(&name);
        let is_removed = matches!(saved, Some(GroupChange::Removed(_)));
        let group = match saved {
            Some(GroupChange::Missing) => {
                snapshot.from = successor(name);
                return None;
            }
            Some(GroupChange::Removed(group)) => removed.insert(*group),
            Some(GroupChange::Changed(saved)) => {
                let group = live.expect("a changed group is still live");
                group.saved = saved;
                group
            }
            None => {
                let group = live.expect("an unchanged group is still live");
                group.begin_snapshot();
                group
            }
        };
        let before = group.remaining();
        let part = group.emit_next(budget);
        let remaining = group.remaining();
        let saved = if is_removed { None } else { group.saved.take() };
        if remaining.is_over() {
            snapshot.groups -= 1;
            snapshot.from = successor(name.clone());
            let garbage = removed.unwrap_or_else(|| Group::from_saved(saved));
            snapshot
                .garbage
                .get_or_insert_default()
                .add_group(&name, garbage);
        } else if let Some(group) = removed {
            snapshot.insert_change(&name, GroupChange::Removed(Box::new(group)));
        } else {
            snapshot.insert_change(&name, GroupChange::Changed(saved));
        }
        // Emit nothing without progress, unless the group was empty.
        (remaining != before || remaining.is_over()).then_some((name, part, remaining))
    }

    /// Takes the saved state that has been emitted, to be freed later.
    pub(crate) fn take_garbage(&mut self) -> Option<Box<Stream>> {
        self.snapshot.as_mut()?.garbage.take()
    }
}

/// The next possible name in byte order.
fn successor(name: Box<[u8]>) -> Box<[u8]> {
    let mut next = name.into_vec();
    next.push(0);
    next.into()
}
