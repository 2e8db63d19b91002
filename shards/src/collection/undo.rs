//! Element-level undo logs of large collections, for [`crate::savepoint`].
//!
//! While its log is active, a collection records the inverse of each change and is not freed if its
//! key is deleted. Undoing uses the ordinary write methods where possible, so a snapshot in
//! progress treats it like any other change.

use super::{LargeId, Larges};
use crate::storage::heap::Heap;
use crate::storage::record::{Deadline, Tag};
use crate::value::{LargeValue, with_large};

/// Inverse operations, oldest first.
#[derive(Debug)]
#[allow(
    clippy::box_collection,
    reason = "an inactive log takes one word in every collection"
)]
pub(crate) struct UndoLog<T>(Option<Box<Vec<T>>>);

impl<T> Default for UndoLog<T> {
    fn default() -> UndoLog<T> {
        UndoLog(None)
    }
}

impl<T> UndoLog<T> {
    /// Starts an empty log, or discards it.
    pub(crate) fn set_active(&mut self, is_active: bool) {
        self.0 = is_active.then(Box::default);
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Appends an entry if the log is active.
    #[inline]
    pub(crate) fn record(&mut self, entry: impl FnOnce() -> T) {
        #[cold]
        fn append<T>(entries: &mut Vec<T>, entry: impl FnOnce() -> T) {
            entries.push(entry());
        }
        if let Some(entries) = &mut self.0 {
            append(entries, entry);
        }
    }

    /// Deactivates the log and returns its entries, newest first.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.0.take().into_iter().flat_map(|entries| *entries).rev()
    }
}

/// A member of a set, hash or sorted set before a change.
pub(super) struct OldMember {
    pub(super) name: Box<[u8]>,
    /// `None` if the member did not exist.
    pub(super) value: Option<(Box<[u8]>, Option<Deadline>)>,
}

impl Larges {
    pub(crate) fn begin_undo(&mut self, id: LargeId) {
        with_large!(self.get_mut(id), large => large.set_undo_active(true));
    }

    /// Discards the logs, and frees the collections that no key refers to any more.
    pub(crate) fn end_undo(&mut self, ids: impl Iterator<Item = LargeId>) {
        ids.for_each(|id| with_large!(self.get_mut(id), large => large.set_undo_active(false)));
        for id in std::mem::take(&mut self.pinned) {
            if self.db_of(id).is_none() {
                self.free_later(id);
            }
        }
    }

    /// Reverts a collection to its state at [`Larges::begin_undo`], when its record had `tag`.
    pub(crate) fn undo(&mut self, heap: &mut Heap, id: LargeId, tag: Tag) {
        let large = self.get_mut(id);
        with_large!(large, large => LargeValue::undo(large, heap));
        if !tag.is_timed() {
            large.revert_timed(heap);
        }
    }
}
