//! Keeps a wrong system clock out of the log, and resets a logged clock that is ahead.
//!
//! Expiry is derived from logged timestamps, and nodes free expired keys at different moments. If the clock simply went back, a key
//! would come back to life on some nodes only. A reset therefore logs a `Tick` for each single partition, which removes everything in
//! it that has expired. Later entries may have any timestamp.

use crate::replica_set::member::Role;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::PartitionId;
use std::sync::atomic::Ordering::SeqCst;

/// A smaller lead is not worth a scan of all keys.
const RESET_LEAD_MS_MIN: u64 = 1000;

impl<K: Kernel> Core<K> {
    /// How far this core's clock is ahead of the system's.
    fn clock_lead_ms(&self) -> u64 {
        self.now.wall.0.saturating_sub(self.kernel.now().wall.0)
    }

    /// Runs in every iteration. A follower's clock only hides keys from reads, so it may return to a system clock that was corrected.
    pub(super) fn guard_clock(&mut self) {
        self.limit_clock(self.raft().clock_ceiling_ms());
        let is_passive = matches!(self.member.role, Role::Unloaded | Role::CatchingUp | Role::Follower) && self.transfer.is_available();
        if is_passive && self.clock_lead_ms() > self.raft().clock_skew_ms() {
            self.rewind_clock();
            self.executor.shard.rewind_expiry();
        }
    }

    /// Sets the clocks for a new term, whose timestamps continue from `logged_ms`.
    pub(super) fn begin_term_clock(&mut self, logged_ms: u64) {
        self.guard_clock();
        self.raise_clock(logged_ms);
        self.raft().report_progress(self.id.0, self.now.wall.0);
        // These remember this node's last term, which may have preceded a reset.
        self.shared.replica_set.expired_ms.store(0, SeqCst);
        if self.executor.journal.clock_ms() > self.now.wall.0 {
            self.executor.journal.rewind_clock();
        }
    }

    /// Sets the clock of a drained leader back to the system's.
    pub(super) fn reset_clock(&mut self) {
        if self.clock_lead_ms() < RESET_LEAD_MS_MIN {
            return;
        }
        if self.shared.snapshots.is_in_progress() || self.shared.groups.view().is_some_and(|view| view.map.is_moving()) {
            return self.raft().refuse_clock_reset();
        }
        let now_ms = self.now.wall.0;
        for partition in self.placement.partitions_of(self.id).map(PartitionId) {
            self.executor.shard.expire_partition(partition, now_ms);
            self.executor.tell_removed(now_ms);
            self.executor.journal.log_partition_expiry(partition, now_ms);
        }
        self.run_key_hooks();
        self.rewind_clock();
        self.shared.replica_set.expired_ms.store(0, SeqCst);
        self.executor.journal.rewind_clock();
        self.executor.journal.log_clock(self.now.wall.0);
        // A backup whose log contains the old timestamps would restore them.
        self.shared.snapshots.request_compaction();
    }
}
