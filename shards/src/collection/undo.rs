//! Element-level undo logs of large collections, for [`crate::savepoint`].
//!
//! While its log is active, a collection records the inverse of each change and is not freed if its key is deleted. Undoing uses
//! the ordinary write methods where possible, so a snapshot in progress treats it like any other change.

use super::members::Members;
use super::{Large, LargeId, Larges};
use crate::storage::heap::Heap;
use crate::storage::record::{Deadline, Tag};

/// Inverse operations, oldest first.
#[derive(Debug)]
#[allow(clippy::box_collection, reason = "an inactive log takes one word in every collection")]
pub(super) struct UndoLog<T>(Option<Box<Vec<T>>>);

impl<T> Default for UndoLog<T> {
    fn default() -> UndoLog<T> {
        UndoLog(None)
    }
}

impl<T> UndoLog<T> {
    /// Starts an empty log, or discards it.
    pub(super) fn set_active(&mut self, is_active: bool) {
        self.0 = is_active.then(Box::default);
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Appends an entry if the log is active.
    #[inline]
    pub(super) fn record(&mut self, entry: impl FnOnce() -> T) {
        #[cold]
        fn append<T>(entries: &mut Vec<T>, entry: impl FnOnce() -> T) {
            entries.push(entry());
        }
        if let Some(entries) = &mut self.0 {
            append(entries, entry);
        }
    }

    /// Deactivates the log and returns its entries, newest first.
    pub(super) fn take(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.0.take().into_iter().flat_map(|entries| *entries).rev()
    }
}

/// A member of a set, hash or sorted set before a change.
pub(super) struct OldMember {
    pub(super) name: Box<[u8]>,
    /// `None` if the member did not exist.
    pub(super) value: Option<(Box<[u8]>, Option<Deadline>)>,
}

impl Large {
    fn set_undo_active(&mut self, is_active: bool) {
        match self {
            Large::Set(members) | Large::Hash(members) => members.undo.set_active(is_active),
            Large::TimedHash(timed) => timed.members_mut().undo.set_active(is_active),
            Large::SortedSet(ranked) => ranked.undo_log().set_active(is_active),
            Large::List(list) => list.set_undo_active(is_active),
            Large::Stream(stream) => stream.set_undo_active(is_active),
        }
    }

    pub(super) fn is_undo_active(&self) -> bool {
        match self {
            Large::Set(members) | Large::Hash(members) => members.undo.is_active(),
            Large::TimedHash(timed) => timed.members().undo.is_active(),
            Large::SortedSet(ranked) => ranked.members().undo.is_active(),
            Large::List(list) => list.is_undo_active(),
            Large::Stream(stream) => stream.is_undo_active(),
        }
    }
}

impl Larges {
    pub(crate) fn begin_undo(&mut self, id: LargeId) {
        self.get_mut(id).set_undo_active(true);
    }

    /// Discards the logs, and frees the collections that no key refers to any more.
    pub(crate) fn end_undo(&mut self, ids: impl Iterator<Item = LargeId>) {
        ids.for_each(|id| self.get_mut(id).set_undo_active(false));
        for id in std::mem::take(&mut self.held) {
            if self.db_of(id).is_none() {
                self.free_later(id);
            }
        }
    }

    /// Reverts a collection to its state at [`Larges::begin_undo`], when its record had `tag`.
    pub(crate) fn undo(&mut self, heap: &mut Heap, id: LargeId, tag: Tag) {
        let large = self.get_mut(id);
        match large {
            Large::Set(members) | Large::Hash(members) => {
                for OldMember { name, value } in members.undo.take() {
                    match value {
                        Some((value, _)) => members.set(heap, &name, &value),
                        None => members.remove(heap, &name),
                    };
                }
            }
            Large::TimedHash(timed) => {
                for OldMember { name, value } in timed.members_mut().undo.take() {
                    match value {
                        Some((value, deadline)) => timed.set(heap, &name, &value, deadline),
                        None => timed.remove(heap, &name),
                    };
                }
                if !tag.is_timed() {
                    heap.note_directory(timed.directory_bytes(), timed.members().directory_bytes());
                    let empty = Members::new(&timed.members().seed());
                    *large = Large::Hash(std::mem::replace(timed.members_mut(), empty));
                }
            }
            Large::SortedSet(ranked) => {
                for OldMember { name, value } in ranked.undo_log().take() {
                    if let Some((score, _)) = value {
                        ranked.set(heap, &name, super::ranked::score_of(&score));
                    } else {
                        ranked.remove(heap, &name);
                    }
                }
            }
            Large::List(list) => list.undo(heap),
            Large::Stream(stream) => {
                let before = stream.bytes();
                stream.undo();
                heap.note_directory(before, stream.bytes());
            }
        }
    }
}
