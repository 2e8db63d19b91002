//! Incremental point-in-time serialization of a large collection under concurrent writes.
//!
//! Each element is emitted once: when the cursor reaches it, or earlier if it is about to be
//! changed or removed. The cursor must then skip elements that were emitted early or added later.
//! Sets, hashes and sorted sets *mark* these in the unused access bits of the element's record;
//! lists track them per node ([`super::list`]). Work per step is thus independent of the
//! collection's size, and extra memory is proportional to the changes not yet written.
//!
//! Each scan uses a new mark. An aborted scan leaves stale marks, which the next complete scan
//! clears. They could be misread only after sixteen million consecutive aborted scans.
//!
//! Streams are serialized like lists, followed by their consumer groups ([`super::stream`]).

use super::pack::Packer;
use super::{LargeId, Larges};
use crate::storage::heap::Heap;
use crate::value::{LargeValue, ValueType, with_large};
use std::collections::VecDeque;

/// Marks range from 1 to this value, because they have 24 bits.
pub(crate) const MARK_MAX: u32 = (1 << 24) - 1;

/// A collection with more elements or bytes than this is emitted in parts.
pub(crate) const WHOLE_LEN_MAX: usize = 256;
pub(crate) const WHOLE_BYTES_MAX: usize = 64 * 1024;

/// Elements emitted early start a new pack after this many bytes.
const EARLY_PACK_BYTES: usize = 32 * 1024;

/// Output limits for one serialization step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Maximum number of elements, or of field-value pairs for a hash.
    pub(crate) len: usize,
    /// Byte limit. The last element may exceed it.
    pub(crate) bytes: usize,
}

impl Budget {
    /// Whether the step's output is full. A step always emits at least one element.
    #[inline]
    pub(crate) fn is_spent(&self, out: &Packer) -> bool {
        out.len() > 0 && (out.len() >= self.len || out.bytes() >= self.bytes)
    }
}

/// Elements emitted before the cursor reached them, in packs that each fit one step.
#[derive(Debug, Default)]
pub(crate) struct Early {
    packs: VecDeque<Packer>,
    closed_bytes: usize,
}

impl Early {
    /// The pack that receives the next element.
    pub(crate) fn pack(&mut self) -> &mut Packer {
        let full_bytes = self.packs.back().map_or(EARLY_PACK_BYTES, Packer::bytes);
        if full_bytes >= EARLY_PACK_BYTES {
            self.closed_bytes += self.packs.back().map_or(0, Packer::bytes);
            self.packs.push_back(Packer::default());
        }
        self.packs.back_mut().expect("a pack was just added")
    }

    /// Moves the oldest pack to `out`. Returns whether there was one.
    pub(crate) fn pop_into(&mut self, out: &mut Packer) -> bool {
        let Some(pack) = self.packs.pop_front() else {
            return false;
        };
        if !self.packs.is_empty() {
            self.closed_bytes -= pack.bytes();
        }
        *out = pack;
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.closed_bytes + self.packs.back().map_or(0, Packer::bytes)
    }
}

impl Larges {
    /// Starts an incremental snapshot of a collection, isolated from later changes until
    /// [`Larges::end_snapshot`]. Returns the number of elements or stream entries, or `None`
    /// without starting if it must be packed at once. O(1).
    pub(crate) fn begin_snapshot(&mut self, id: LargeId) -> Option<usize> {
        with_large!(
            self.get_mut(id),
            large: T => if large.needs_parts() { T::begin_snapshot(large) } else { None }
        )
    }

    /// Emits the next part of a collection other than a stream. Returns whether it was the last.
    pub(crate) fn emit_next(
        &mut self,
        heap: &mut Heap,
        id: LargeId,
        budget: Budget,
        out: &mut Packer,
    ) -> bool {
        with_large!(self.get_mut(id), large => LargeValue::emit_next(large, heap, budget, out))
    }

    /// Ends the snapshot, finished or not. A collection that was deleted meanwhile can now be
    /// freed.
    pub(crate) fn end_snapshot(&mut self, heap: &mut Heap, id: LargeId) {
        let garbage = with_large!(self.get_mut(id), large => LargeValue::end_snapshot(large));
        self.adopt_and_free_later(heap, garbage);
        if let Some(index) = self.pinned.iter().position(|pinned| *pinned == id) {
            self.pinned.swap_remove(index);
            self.free_later(id);
        }
    }

    /// Whether a snapshot of the collection is in progress.
    pub(crate) fn is_in_snapshot(&self, id: LargeId) -> bool {
        with_large!(self.get(id), large => LargeValue::snapshot_saved_bytes(large)).is_some()
    }

    /// See [`LargeValue::snapshot_saved_bytes`].
    pub(crate) fn snapshot_saved_bytes(&self, id: LargeId) -> usize {
        with_large!(self.get(id), large => LargeValue::snapshot_saved_bytes(large)).unwrap_or(0)
    }
}
