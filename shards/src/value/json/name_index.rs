//! Finds the block that holds a member of a large object, in four bytes per slot.
//!
//! The table uses linear probing and never deletes. A lookup searches each candidate block for the
//! name, so stale slots cost only time. The owner rebuilds the table when it is full or mostly
//! empty.

/// Block IDs must be below this.
pub(super) const BLOCKS_MAX: usize = 1 << 24;

/// No object owns block 0.
const EMPTY: u32 = 0;

#[derive(Clone, Default)]
pub(super) struct NameIndex {
    /// A block ID, above eight bits of the name's hash.
    slots: Box<[u32]>,
    used: usize,
}

impl NameIndex {
    pub(super) fn with_capacity(names: usize) -> NameIndex {
        NameIndex {
            slots: vec![EMPTY; names * 13 / 8 + 8].into(),
            used: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }

    /// Whether an object with this many members must rebuild the index before its next lookup.
    pub(super) fn needs_rebuild(&self, names: usize) -> bool {
        self.is_full() || self.slots.len() > 3 * names + 8
    }

    fn is_full(&self) -> bool {
        self.used * 16 >= self.slots.len() * 13
    }

    /// Does nothing if the index is full.
    pub(super) fn insert(&mut self, hash: u32, block: u32) {
        if self.is_full() {
            return;
        }
        let slot = block << 8 | hash & 0xFF;
        let mut at = self.first_slot(hash);
        while self.slots[at] != EMPTY && self.slots[at] != slot {
            at = self.next_slot(at);
        }
        self.used += usize::from(std::mem::replace(&mut self.slots[at], slot) == EMPTY);
    }

    /// Calls `search` with each block that may hold the name, until it succeeds.
    #[inline(always)]
    pub(super) fn find<T>(&self, hash: u32, mut search: impl FnMut(u32) -> Option<T>) -> Option<T> {
        let mut at = self.first_slot(hash);
        while self.slots[at] != EMPTY {
            if self.slots[at] as u8 == hash as u8
                && let Some(found) = search(self.slots[at] >> 8)
            {
                return Some(found);
            }
            at = self.next_slot(at);
        }
        None
    }

    #[inline(always)]
    fn first_slot(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.slots.len() as u64) >> 32) as usize
    }

    #[inline(always)]
    fn next_slot(&self, at: usize) -> usize {
        if at + 1 == self.slots.len() {
            0
        } else {
            at + 1
        }
    }
}
