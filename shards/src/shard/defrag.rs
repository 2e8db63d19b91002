//! Lends the shard's memory to [`crate::defrag`].

use super::Shard;
use crate::defrag::{Context, DefragCounts};

impl Shard {
    /// Starts a defragmentation cycle, replacing the current one.
    pub fn defrag_begin(&mut self) {
        self.defrag.begin(&mut self.expirer, false);
    }

    /// Like [`Shard::defrag_begin`], for a cheaper cycle that only frees [`Shard::gap_bytes`].
    pub fn drain_begin(&mut self) {
        self.defrag.begin(&mut self.expirer, true);
    }

    /// The memory between the records in their pages.
    pub fn gap_bytes(&self) -> usize {
        self.heap.gap_bytes() + self.expirer.dead_bytes()
    }

    /// Abandons the current cycle.
    pub fn defrag_abort(&mut self) {
        self.defrag.abort();
    }

    /// Visits about `budget` allocations, or fewer large ones. Returns whether the cycle has more
    /// work.
    pub fn defrag_step(&mut self, budget: usize) -> bool {
        // The copies of compressed values are found by the address of their record.
        self.residency.drop_copies();
        let mut context = Context {
            heap: &mut self.heap,
            dbs: &mut self.dbs,
            larges: &mut self.larges,
            expirer: &mut self.expirer,
            indexing: &mut self.indexing,
            stores: &mut self.store_host.stores,
            key_seed: &self.config.key_seed,
        };
        self.defrag.step(&mut context, budget)
    }

    /// The defragmentation counters.
    pub fn defrag_counts(&self) -> DefragCounts {
        self.defrag.counts()
    }
}
