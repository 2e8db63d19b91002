//! The adaptive policy's memory of evicted keys, at two bytes per cached key.
//!
//! A key that returns soon after its eviction resumes its use count, so that it stays longer the
//! second time. Each entry holds 14 bits of a key's hash and the count. A later eviction overwrites
//! the entry, and a false match only misjudges one key.

use super::access::USES_MASK;
use crate::key::{Db, PartitionId};
use crate::storage::heap::prefetch;

/// The table is replaced, and its contents lost, when the number of keys differs from its length by
/// this factor.
const RESIZE_FACTOR: usize = 2;
const LEN_MIN: usize = 256;
/// Entries cleared per eviction. Clearing a large table at once would stall the core.
const CLEARED_PER_EVICTION: usize = 64;

/// The table's length is the vector's capacity. Entries beyond the vector's length have not been
/// cleared yet, and count as empty.
#[derive(Default)]
pub(super) struct History(Vec<u16>);

impl History {
    pub(super) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<u16>()
    }

    /// Sizes the table for a cache of `keys`.
    pub(super) fn fit(&mut self, keys: usize) {
        let len = keys.max(LEN_MIN);
        if len > self.0.capacity() * RESIZE_FACTOR || len < self.0.capacity() / RESIZE_FACTOR {
            self.0 = Vec::with_capacity(len);
        }
    }

    #[inline]
    pub(super) fn remember(&mut self, db: Db, partition: PartitionId, hash: u32, access: u32) {
        if self.0.len() < self.0.capacity() {
            self.0.resize(
                self.0.capacity().min(self.0.len() + CLEARED_PER_EVICTION),
                0,
            );
        }
        let (index, fingerprint) = self.position(db, partition, hash);
        if let Some(entry) = self.0.get_mut(index) {
            *entry = fingerprint | (access & USES_MASK) as u16;
        }
    }

    /// Prefetches for [`History::initial_uses`].
    #[inline]
    pub(super) fn prefetch(&self, db: Db, partition: PartitionId, hash: u32) {
        let (index, _) = self.position(db, partition, hash);
        prefetch(self.0.as_ptr().wrapping_add(index).cast());
    }

    /// The use count with which a new key starts.
    #[inline]
    pub(super) fn initial_uses(&self, db: Db, partition: PartitionId, hash: u32) -> u32 {
        if self.0.is_empty() {
            return 0;
        }
        let (index, fingerprint) = self.position(db, partition, hash);
        let Some(entry) = self.0.get(index) else {
            return 0;
        };
        let difference = u32::from(entry ^ fingerprint);
        if difference <= USES_MASK {
            (difference + 1).min(USES_MASK)
        } else {
            0
        }
    }

    #[inline]
    fn position(&self, db: Db, partition: PartitionId, hash: u32) -> (usize, u16) {
        let mixed = (u64::from(db.0) << 48 | u64::from(partition.0) << 32 | u64::from(hash))
            .wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (
            ((u128::from(mixed) * self.0.capacity() as u128) >> 64) as usize,
            hash as u16 & !(USES_MASK as u16),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_table_is_cleared_in_steps() {
        let mut history = History::default();
        let keys = 100_000;
        history.fit(keys);
        for evictions in 1..=keys.div_ceil(CLEARED_PER_EVICTION) {
            assert_eq!(history.initial_uses(Db(0), PartitionId(0), 0x1234), 0);
            history.remember(Db(0), PartitionId(0), 0x5678, 1);
            assert_eq!(
                (history.0.len(), history.bytes()),
                (keys.min(evictions * CLEARED_PER_EVICTION), 2 * keys)
            );
        }
        assert_eq!(history.initial_uses(Db(0), PartitionId(0), 0x5678), 2);
    }
}
