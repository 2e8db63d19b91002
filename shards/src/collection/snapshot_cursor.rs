//! Incremental point-in-time serialization of a large collection under concurrent writes.
//!
//! Each element is emitted once: when the cursor reaches it, or earlier if it is about to be changed or removed. The cursor must then
//! skip elements that were emitted early or added later. Sets, hashes and sorted sets *mark* these in the unused access bits of the
//! element's record; lists track them per node ([`super::list`]). Work per step is thus independent of the collection's size, and
//! extra memory is proportional to the changes not yet written.
//!
//! Each scan uses a new mark. An aborted scan leaves stale marks, which the next complete scan clears. They could be misread only
//! after sixteen million consecutive aborted scans.
//!
//! Streams are serialized like lists, followed by their consumer groups ([`super::stream`]).

use super::members::Elements;
use super::pack::Packer;
use super::stream::{Part, Stream};
use super::{Large, LargeId, Larges};
use crate::storage::heap::Heap;
use std::collections::VecDeque;

/// Marks range from 1 to this value, because they have 24 bits.
pub(crate) const MARK_MAX: u32 = (1 << 24) - 1;

/// A collection with more elements or bytes than this is emitted in parts.
const WHOLE_LEN_MAX: usize = 256;
const WHOLE_BYTES_MAX: usize = 64 * 1024;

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
        let Some(pack) = self.packs.pop_front() else { return false };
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

impl Large {
    /// Whether the collection is too big to pack in one step.
    fn needs_parts(&self) -> bool {
        match self {
            Large::Stream(stream) => stream.is_longer_than(WHOLE_LEN_MAX, WHOLE_BYTES_MAX),
            _ => self.len() > WHOLE_LEN_MAX || self.element_bytes() > WHOLE_BYTES_MAX,
        }
    }

    fn begin_snapshot(&mut self) {
        match self {
            Large::Set(members) => members.begin_snapshot(Elements::Members),
            Large::Hash(members) => members.begin_snapshot(Elements::Pairs),
            Large::TimedHash(timed) => timed.members_mut().begin_snapshot(Elements::Timed),
            Large::Stream(stream) => stream.begin_snapshot(),
            Large::List(list) => list.begin_snapshot(),
            Large::SortedSet(ranked) => ranked.begin_snapshot(),
        }
    }

    /// Ends the snapshot. Returns a stream's saved state, which is no longer needed.
    fn end_snapshot(&mut self) -> Option<Box<Stream>> {
        match self {
            Large::Set(members) | Large::Hash(members) => members.end_snapshot(),
            Large::TimedHash(timed) => timed.members_mut().end_snapshot(),
            Large::Stream(stream) => return stream.end_snapshot(),
            Large::List(list) => list.end_snapshot(),
            Large::SortedSet(ranked) => ranked.end_snapshot(),
        }
        None
    }

    /// Memory saved for the snapshot, or `None` if there is none in progress.
    fn snapshot_saved_bytes(&self) -> Option<usize> {
        match self {
            Large::Set(members) | Large::Hash(members) => members.snapshot_saved_bytes(),
            Large::TimedHash(timed) => timed.members().snapshot_saved_bytes(),
            Large::Stream(stream) => stream.snapshot_saved_bytes(),
            Large::List(list) => list.snapshot_saved_bytes(),
            Large::SortedSet(ranked) => ranked.snapshot_saved_bytes(),
        }
    }

    /// Emits the next elements: a list's in order, others in any order. Returns whether the snapshot is complete.
    fn emit_next(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        match self {
            Large::Set(members) | Large::Hash(members) => members.emit_next(heap, budget, out),
            Large::TimedHash(timed) => timed.members_mut().emit_next(heap, budget, out),
            Large::Stream(_) => unreachable!("streams are emitted by emit_stream_part"),
            Large::List(list) => list.emit_next(budget, out),
            Large::SortedSet(ranked) => ranked.emit_next(heap, budget, out),
        }
    }
}

impl Larges {
    /// Starts an incremental snapshot of a collection, isolated from later changes until [`Larges::end_snapshot`]. Returns the number of
    /// elements or stream entries, or `None` without starting if it is small enough to pack at once. O(1).
    pub(crate) fn begin_snapshot(&mut self, id: LargeId) -> Option<usize> {
        let large = self.get_mut(id);
        large.needs_parts().then(|| {
            large.begin_snapshot();
            match large {
                Large::Stream(stream) => stream.entries().len(),
                _ => large.len(),
            }
        })
    }

    /// Emits the next part of a collection other than a stream. Returns whether it was the last.
    pub(crate) fn emit_next(&mut self, heap: &mut Heap, id: LargeId, budget: Budget, out: &mut Packer) -> bool {
        self.get_mut(id).emit_next(heap, budget, out)
    }

    /// Emits the next part of a stream. `None` does not imply that the snapshot is complete.
    pub(crate) fn emit_stream_part(&mut self, heap: &mut Heap, id: LargeId, budget: Budget) -> Option<Part> {
        let Large::Stream(stream) = self.get_mut(id) else { unreachable!("the record is tagged as a stream") };
        let (part, garbage) = (stream.emit_next(budget), stream.take_garbage());
        self.free_stream_later(heap, garbage);
        part
    }

    /// Ends the snapshot, finished or not. A collection that was deleted meanwhile can now be freed.
    pub(crate) fn end_snapshot(&mut self, heap: &mut Heap, id: LargeId) {
        let garbage = self.get_mut(id).end_snapshot();
        self.free_stream_later(heap, garbage);
        if let Some(index) = self.held.iter().position(|held| *held == id) {
            self.held.swap_remove(index);
            self.free_later(id);
        }
    }

    /// Schedules a stream's saved snapshot state to be freed.
    fn free_stream_later(&mut self, heap: &mut Heap, garbage: Option<Box<Stream>>) {
        if let Some(garbage) = garbage {
            heap.note_directory(0, garbage.bytes());
            self.pending_free.push(Large::Stream(garbage));
        }
    }

    /// Whether a snapshot of the collection is in progress.
    pub(crate) fn is_in_snapshot(&self, id: LargeId) -> bool {
        self.get(id).snapshot_saved_bytes().is_some()
    }

    /// See [`Large::snapshot_saved_bytes`].
    pub(crate) fn snapshot_saved_bytes(&self, id: LargeId) -> usize {
        self.get(id).snapshot_saved_bytes().unwrap_or(0)
    }
}
