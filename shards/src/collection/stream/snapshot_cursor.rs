//! Incremental point-in-time serialization of a stream: entries node by node, then consumer groups in name order.
//!
//! Each part is a self-contained packed stream, which the reader merges with [`Stream::take_in`].

use super::group::{Left, Was};
use super::{EntryId, Group, Moments, Stream};
use crate::collection::snapshot_cursor::Budget;
use std::collections::BTreeMap;
use std::ops::Bound;

/// What remains of a stream after a part. It decreases with each part, compared by nodes, then groups, then the group's contents.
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
    /// Whether that was all.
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
    /// Remaining groups, including the current one.
    groups: usize,
    /// Groups whose names sort before this have been emitted.
    from: Box<[u8]>,
    /// Saved state of the remaining groups that have changed.
    changed: BTreeMap<Box<[u8]>, GroupWas>,
    /// Memory used by `changed`.
    kept_bytes: usize,
    /// Saved state that has been emitted and is waiting to be freed.
    gone: Option<Box<Stream>>,
}

/// How a group has changed since the snapshot began.
enum GroupWas {
    /// The group did not exist, so a live group with this name is skipped.
    Missing,
    /// The saved state, or `None` while the live group holds it to record further changes.
    Changed(Option<Box<Was>>),
    /// The group was destroyed. A live group with this name is a different one.
    Removed(Box<Group>),
}

impl GroupWas {
    /// Memory, about.
    fn bytes(&self) -> usize {
        size_of::<GroupWas>()
            + match self {
                GroupWas::Missing | GroupWas::Changed(None) => 0,
                GroupWas::Changed(Some(was)) => was.kept_bytes(),
                GroupWas::Removed(group) => group.bytes(),
            }
    }
}

impl SnapshotCursor {
    /// A group is about to change.
    pub(super) fn lend(&mut self, name: &[u8], group: &mut Group) {
        if name < &*self.from {
            return;
        }
        match self.changed.get_mut(name) {
            None => {
                group.begin_leaving();
                self.keep(name, GroupWas::Changed(None));
            }
            Some(GroupWas::Changed(was)) => {
                group.was = was.take();
                self.kept_bytes -= group.was.as_ref().map_or(0, |was| was.kept_bytes());
            }
            Some(GroupWas::Missing | GroupWas::Removed(_)) => {}
        }
    }

    /// It has.
    pub(super) fn take_back(&mut self, name: &[u8], group: &mut Group) {
        if let Some(changes) = group.was.take()
            && let Some(GroupWas::Changed(was)) = self.changed.get_mut(name)
        {
            self.kept_bytes += changes.kept_bytes();
            *was = Some(changes);
        }
    }

    /// A group was added.
    pub(super) fn note_new(&mut self, name: &[u8]) {
        if name >= &*self.from && !self.changed.contains_key(name) {
            self.keep(name, GroupWas::Missing);
        }
    }

    /// A group was removed. It comes back unless it is still to leave.
    pub(super) fn keep_removed(&mut self, name: &[u8], mut group: Group) -> Option<Group> {
        self.lend(name, &mut group);
        if group.was.is_none() {
            return Some(group);
        }
        self.forget(name);
        self.keep(name, GroupWas::Removed(Box::new(group)));
        None
    }

    fn keep(&mut self, name: &[u8], was: GroupWas) {
        self.kept_bytes += name.len() + was.bytes();
        self.changed.insert(name.into(), was);
    }

    fn forget(&mut self, name: &[u8]) -> Option<GroupWas> {
        let was = self.changed.remove(name)?;
        self.kept_bytes -= name.len() + was.bytes();
        Some(was)
    }
}

impl Stream {
    /// Whether there is more in it.
    pub(crate) fn is_longer_than(&self, len: usize, bytes: usize) -> bool {
        self.entries.len() > len || self.entries.buffer_bytes() + self.group_bytes > bytes
    }

    /// Begins to leave as it is now. O(1).
    pub(crate) fn begin_leaving(&mut self) {
        self.entries.begin_leaving();
        self.leaving = Some(Box::new(SnapshotCursor {
            last: self.last,
            last_removed: self.last_removed,
            added: self.added,
            groups: self.groups.len(),
            from: Box::default(),
            changed: BTreeMap::new(),
            kept_bytes: 0,
            gone: None,
        }));
    }

    /// Ends that, whatever has left. What was kept for it comes back, to be taken apart later.
    #[must_use]
    pub(crate) fn end_leaving(&mut self) -> Option<Box<Stream>> {
        let leaving = self.leaving.take()?;
        let mut gone = leaving.gone.unwrap_or_default();
        gone.entries = self.entries.end_leaving();
        for (name, was) in leaving.changed {
            match was {
                GroupWas::Removed(group) => gone.add_group(&name, *group),
                GroupWas::Changed(was) => gone.add_group(&name, Group::of_was(was)),
                GroupWas::Missing => {}
            }
        }
        Some(gone)
    }

    /// Bytes that are kept beside the stream to leave; `None` if it does not leave.
    pub(crate) fn early_bytes(&self) -> Option<usize> {
        self.leaving.as_ref().map(|leaving| self.entries.kept_bytes() + leaving.kept_bytes)
    }

    /// Gives the next part that leaves: a node of entries, or some of a group. There may be none though there is more.
    pub(crate) fn leave(&mut self, budget: Budget) -> Option<Part> {
        let leaving = self.leaving.as_mut()?;
        let (last, last_removed, added) = (leaving.last, leaving.last_removed, leaving.added);
        let mut part = Stream { last, last_removed, added, ..Stream::default() };
        let mut rest = StreamRest { groups: leaving.groups as u64, ..StreamRest::default() };
        if self.entries.leaving_len() > 0 {
            part.entries = self.entries.leave();
            rest.nodes = self.entries.leaving_len() as u64;
        } else {
            let (name, group, left) = self.leave_group(budget)?;
            part.groups.insert(name, group);
            rest = StreamRest { groups: rest.groups - 1, consumers: left.consumers as u64, pending: left.pending as u64, ..rest };
        }
        let len = part.weight() + part.groups.values().map(|group| group.consumers().len()).sum::<usize>();
        Some(Part { packed: part.pack(Moments::Told), len, rest })
    }

    /// Some of the next group, and how much of it is still to leave.
    fn leave_group(&mut self, budget: Budget) -> Option<(Box<[u8]>, Group, Left)> {
        let leaving = self.leaving.as_mut()?;
        let here = self.groups.range_mut::<[u8], _>((Bound::Included(&*leaving.from), Bound::Unbounded)).next();
        let name = here.iter().map(|(name, _)| *name).chain(leaving.changed.keys().next()).min()?.clone();
        let here = here.filter(|(other, _)| **other == name).map(|(_, group)| group);
        let mut removed = None;
        let was = leaving.forget(&name);
        let is_removed = matches!(was, Some(GroupWas::Removed(_)));
        let group = match was {
            Some(GroupWas::Missing) => {
                leaving.from = behind(name);
                return None;
            }
            Some(GroupWas::Removed(group)) => removed.insert(*group),
            Some(GroupWas::Changed(was)) => {
                let group = here.expect("it has changed and was not removed");
                group.was = was;
                group
            }
            None => {
                let group = here.expect("nothing has become of it");
                group.begin_leaving();
                group
            }
        };
        let before = group.left();
        let part = group.leave(budget);
        let left = group.left();
        let was = if is_removed { None } else { group.was.take() };
        if left.is_over() {
            leaving.groups -= 1;
            leaving.from = behind(name.clone());
            let gone = removed.unwrap_or_else(|| Group::of_was(was));
            leaving.gone.get_or_insert_default().add_group(&name, gone);
        } else if let Some(group) = removed {
            leaving.keep(&name, GroupWas::Removed(Box::new(group)));
        } else {
            leaving.keep(&name, GroupWas::Changed(was));
        }
        // Without progress there is nothing to say, unless the group had nothing at all.
        (left != before || left.is_over()).then_some((name, part, left))
    }

    /// What has left and was kept for it, to be taken apart later.
    pub(crate) fn take_gone(&mut self) -> Option<Box<Stream>> {
        self.leaving.as_mut()?.gone.take()
    }
}

/// The first name behind another: none is between the two.
fn behind(name: Box<[u8]>) -> Box<[u8]> {
    let mut next = name.into_vec();
    next.push(0);
    next.into()
}
