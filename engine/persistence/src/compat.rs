//! The released names of methods that have been renamed. New code must not use them.

use crate::wal::buffer::WalBuffer;
use config::durability::DurabilityPolicy;
use config::durability::Level;
use netio::MonotonicNs;
use shards::Key;
use shards::wal::Lsn;

impl WalBuffer {
    pub fn begin_turn(&mut self, now: MonotonicNs) {
        self.begin_iteration(now)
    }

    pub fn draw_line(&mut self) -> Option<Lsn> {
        self.place_barrier()
    }

    pub fn line_due(&self) -> Option<MonotonicNs> {
        self.barrier_due()
    }

    pub fn pass_line(&mut self) {
        self.complete_barrier()
    }

    pub fn park_until(&self, level: Level, observed: Lsn) -> Lsn {
        self.lsn_to_await(level, observed)
    }

    pub fn fresh_of(&self, key: &Key<'_>) -> Lsn {
        self.last_write_of(key)
    }

    pub fn set_ladder(&mut self, policy: DurabilityPolicy) {
        self.set_durability_policy(policy)
    }

    pub fn ladder(&self) -> &DurabilityPolicy {
        self.durability_policy()
    }
}
