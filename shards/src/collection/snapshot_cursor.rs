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

/// Marks are numbers from 1 to this one: there are 24 bits for them.
pub(crate) const MARK_MAX: u32 = (1 << 24) - 1;

/// A collection of more elements, or more bytes, leaves in parts.
const WHOLE_LEN_MAX: usize = 256;
const WHOLE_BYTES_MAX: usize = 64 * 1024;

/// Bytes after which elements that leave early are put into another pack.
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
    /// Whether this is as much as one step gives. One element always leaves.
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
    /// Where the next one goes.
    pub(crate) fn pack(&mut self) -> &mut Packer {
        let full_bytes = self.packs.back().map_or(EARLY_PACK_BYTES, Packer::bytes);
        if full_bytes >= EARLY_PACK_BYTES {
            self.closed_bytes += self.packs.back().map_or(0, Packer::bytes);
            self.packs.push_back(Packer::default());
        }
        self.packs.back_mut().expect("there is one now")
    }

    /// Gives the oldest ones, if there are any.
    pub(crate) fn give(&mut self, out: &mut Packer) -> bool {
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
    /// Whether it is too much to be packed in one turn.
    fn leaves_in_parts(&self) -> bool {
        match self {
            Large::Stream(stream) => stream.is_longer_than(WHOLE_LEN_MAX, WHOLE_BYTES_MAX),
            _ => self.len() > WHOLE_LEN_MAX || self.element_bytes() > WHOLE_BYTES_MAX,
        }
    }

    fn begin_leaving(&mut self) {
        match self {
            Large::Set(members) => members.begin_leaving(Elements::Members),
            Large::Hash(members) => members.begin_leaving(Elements::Pairs),
            Large::TimedHash(timed) => timed.members_mut().begin_leaving(Elements::Timed),
            Large::Stream(stream) => stream.begin_leaving(),
            Large::List(list) => list.begin_leaving(),
            Large::SortedSet(ranked) => ranked.begin_leaving(),
        }
    }

    /// What comes back was kept for that, and is of no use any more.
    fn end_leaving(&mut self) -> Option<Box<Stream>> {
        match self {
            Large::Set(members) | Large::Hash(members) => members.end_leaving(),
            Large::TimedHash(timed) => timed.members_mut().end_leaving(),
            Large::Stream(stream) => return stream.end_leaving(),
            Large::List(list) => list.end_leaving(),
            Large::SortedSet(ranked) => ranked.end_leaving(),
        }
        None
    }

    /// Bytes that wait to leave beside the collection; `None` if it does not leave.
    fn early_bytes(&self) -> Option<usize> {
        match self {
            Large::Set(members) | Large::Hash(members) => members.early_bytes(),
            Large::TimedHash(timed) => timed.members().early_bytes(),
            Large::Stream(stream) => stream.early_bytes(),
            Large::List(list) => list.early_bytes(),
            Large::SortedSet(ranked) => ranked.early_bytes(),
        }
    }

    /// Gives the next elements that leave: those of a list in order, others in any. Whether those were the last.
    fn leave(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        match self {
            Large::Set(members) | Large::Hash(members) => members.leave(heap, budget, out),
            Large::TimedHash(timed) => timed.members_mut().leave(heap, budget, out),
            Large::Stream(_) => unreachable!("its parts are not made of elements alone"),
            Large::List(list) => list.leave(budget, out),
            Large::SortedSet(ranked) => ranked.leave(heap, budget, out),
        }
    }
}

impl Larges {
    /// Lets a collection leave part by part as it is now, whatever becomes of it, until [`Larges::end_leaving`]. How many
    /// elements it has, or entries; `None`, and nothing happens, if it is short enough to be packed at once. O(1).
    pub(crate) fn begin_leaving(&mut self, id: LargeId) -> Option<usize> {
        let large = self.get_mut(id);
        large.leaves_in_parts().then(|| {
            large.begin_leaving();
            match large {
                Large::Stream(stream) => stream.entries().len(),
                _ => large.len(),
            }
        })
    }

    /// The next part of one that leaves and is no stream. Whether that was the last.
    pub(crate) fn leave(&mut self, heap: &mut Heap, id: LargeId, budget: Budget, out: &mut Packer) -> bool {
        self.get_mut(id).leave(heap, budget, out)
    }

    /// The next part of a stream that leaves. There may be none though there is more.
    pub(crate) fn leave_stream(&mut self, heap: &mut Heap, id: LargeId, budget: Budget) -> Option<Part> {
        let Large::Stream(stream) = self.get_mut(id) else { unreachable!("its record says that it is a stream") };
        let (part, gone) = (stream.leave(budget), stream.take_gone());
        self.doom_stream(heap, gone);
        part
    }

    /// Ends that, whatever has left. One whose record is gone is taken apart from now on.
    pub(crate) fn end_leaving(&mut self, heap: &mut Heap, id: LargeId) {
        let gone = self.get_mut(id).end_leaving();
        self.doom_stream(heap, gone);
        if let Some(index) = self.held.iter().position(|held| *held == id) {
            self.held.swap_remove(index);
            self.doom(id);
        }
    }

    /// What was kept beside a stream is of no use any more.
    fn doom_stream(&mut self, heap: &mut Heap, gone: Option<Box<Stream>>) {
        if let Some(gone) = gone {
            heap.note_directory(0, gone.bytes());
            self.doomed.push(Large::Stream(gone));
        }
    }

    /// Whether somebody still wants to see it as it was.
    pub(crate) fn is_leaving(&self, id: LargeId) -> bool {
        self.get(id).early_bytes().is_some()
    }

    /// See [`Large::early_bytes`].
    pub(crate) fn early_bytes(&self, id: LargeId) -> usize {
        self.get(id).early_bytes().unwrap_or(0)
    }
}
