//! Lists of IDs in fixed-size chunks, so that a list costs four bytes per ID and no spare capacity
//! per timer slot.
//!
//! Lists concatenate in O(1). Chunks come from the wheel's own arena, which releases pages when
//! they become empty. A chunk's index determines its address.

use crate::storage::arena::{PageSize, Slab, Unit};

/// IDs per chunk. With its two header words, a chunk is 256 bytes.
const IDS: usize = 62;
const NONE: u32 = u32::MAX;
/// IDs that a sample takes from one chunk.
const SAMPLE_IDS: usize = 2;
/// Capacity for twice as many IDs as a shard can have.
const PAGES_MAX: u32 = 1 << 18;

#[derive(Clone, Copy)]
struct Chunk {
    next: u32,
    len: u32,
    ids: [u32; IDS],
}
const _: () = assert!(size_of::<Chunk>() == 256);

impl Unit for Chunk {
    const BLANK: Chunk = Chunk {
        next: NONE,
        len: 0,
        ids: [0; IDS],
    };

    fn link(&self) -> u32 {
        self.next
    }

    fn set_link(&mut self, link: u32) {
        self.next = link;
    }
}

/// An unordered list of IDs.
#[derive(Clone, Copy)]
pub(super) struct List {
    first: u32,
    last: u32,
}

impl List {
    pub(super) const EMPTY: List = List {
        first: NONE,
        last: NONE,
    };

    pub(super) fn is_empty(self) -> bool {
        self.first == NONE
    }
}

/// The chunk storage for all lists of one wheel.
pub(super) struct Chunks(Slab<Chunk>);

impl Default for Chunks {
    fn default() -> Chunks {
        // Lists are read sequentially and appended to at few places, so small pages suffice, and
        // they fault in without a pause.
        Chunks(Slab::new(PAGES_MAX, PageSize::Small))
    }
}

impl Chunks {
    pub(super) fn push(&mut self, list: &mut List, id: u32) {
        if list.is_empty() || self.0.get_mut(list.first).len as usize == IDS {
            let index = self.0.take();
            self.0.get_mut(index).next = list.first;
            if list.is_empty() {
                list.last = index;
            }
            list.first = index;
        }
        let chunk = self.0.get_mut(list.first);
        chunk.ids[chunk.len as usize] = id;
        chunk.len += 1;
    }

    pub(super) fn pop(&mut self, list: &mut List) -> Option<u32> {
        if list.is_empty() {
            return None;
        }
        let index = list.first;
        let chunk = self.0.get_mut(index);
        chunk.len -= 1;
        let id = chunk.ids[chunk.len as usize];
        if chunk.len == 0 {
            list.first = chunk.next;
            if list.first == NONE {
                *list = List::EMPTY;
            }
            self.0.free(index);
        }
        Some(id)
    }

    /// Moves all of `source` to `target`.
    pub(super) fn join(&mut self, target: &mut List, source: &mut List) {
        if source.is_empty() {
            return;
        }
        if target.is_empty() {
            *target = *source;
        } else {
            self.0.get_mut(source.last).next = target.first;
            target.first = source.first;
        }
        *source = List::EMPTY;
    }

    /// Visits a few IDs from each of up to `chunks` consecutive chunks, starting at a position
    /// chosen by `random`, until `visit` returns false.
    pub(super) fn sample(&self, random: u64, chunks: usize, visit: &mut dyn FnMut(u32) -> bool) {
        let count = self.0.end() as usize;
        let start = ((u128::from(random) * count as u128) >> 64) as usize;
        for step in 0..chunks.min(count) {
            let index = ((start + step) % count) as u32;
            if !self.0.has(index) {
                continue;
            }
            // A free chunk has no ids.
            let chunk = self.0.get(index);
            let len = chunk.len as usize;
            // IDs in one chunk are due at about the same time, so taking more than a few would bias
            // the sample.
            for step in 0..len.min(SAMPLE_IDS) {
                if !visit(
                    chunk.ids[(random as usize % len + step * (len / SAMPLE_IDS).max(1)) % len],
                ) {
                    return;
                }
            }
        }
    }

    pub(super) fn update_at(&mut self, cursor: u64, update: impl FnOnce(&mut u32)) -> Option<u64> {
        let index = (cursor / IDS as u64) as u32;
        let at = cursor as usize % IDS;
        if self.0.has(index) && at < self.0.get(index).len as usize {
            update(&mut self.0.get_mut(index).ids[at]);
            return Some(cursor + 1);
        }
        (index < self.0.end()).then(|| u64::from(index + 1) * IDS as u64)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.bytes()
    }

    pub(super) fn bytes_used(&self) -> usize {
        self.0.bytes_used()
    }
}
