//! Decides whether a write may go in one hop, where no participant can reject it.
//!
//! A core that would reject writes announces that in a shared counter, and writes then use locks
//! until that ends. The counter is only a hint: a write that is already in flight is applied
//! regardless, and may exceed `maxmemory` by its own size.

use crate::exec::admission::shard::Demand;
use crate::exec::executor::Executor;
use crate::txn::Transactions;
use crate::txn::shard_transfer::ShardTransfer;
use crate::txn::split::SplitPlan;
use shards::command::Flags;
use shards::headroom::SMALL_WRITE_BYTES_MAX;
use std::sync::atomic::{AtomicU16, Ordering};

/// The number of cores that may reject a write, because of memory, disk space or a long-running
/// script.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WriteAdmission(AtomicU16);

impl Transactions {
    /// Whether no participant is expected to reject the plan.
    pub(super) fn admits(
        &self,
        plan: &SplitPlan,
        executor: &mut Executor,
        transfer: &ShardTransfer,
        shared: &WriteAdmission,
        now: u64,
    ) -> bool {
        if !plan.has(Flags::WRITE) {
            return true;
        }
        // Only the owners know how much of a large write replaces existing values.
        let bytes = plan.request_bytes();
        if bytes > SMALL_WRITE_BYTES_MAX && bytes > executor.shard.server_headroom_bytes() {
            return false;
        }
        // This core's own state may be newer than what it has published.
        let may_fail = executor.may_refuse_writes()
            || self.rejects_writes(executor, transfer)
            || shared.0.load(Ordering::Acquire) > 0;
        let may_allocate = plan.has(Flags::DENYOOM) || plan.has(Flags::MAY_GROW);
        if may_fail {
            return false;
        }
        if !may_allocate {
            return true;
        }
        // `maxmemory` is one limit, so this core's shard can check it for all, if it is here.
        !transfer.is_transferred() && executor.admit(Demand::Memory, now).is_ok()
    }

    fn rejects_writes(&self, executor: &Executor, transfer: &ShardTransfer) -> bool {
        let is_full = self.one_hop.cannot_evict && executor.shard.is_over_budget();
        is_full || executor.journal.refuses_all() || self.has_suspended() || transfer.is_busy()
    }

    /// Publishes whether this core may reject writes. Call before this iteration's messages are
    /// sent.
    #[inline]
    pub(crate) fn publish_write_admission(
        &mut self,
        executor: &Executor,
        transfer: &ShardTransfer,
        shared: &WriteAdmission,
    ) {
        let rejects = self.rejects_writes(executor, transfer);
        self.one_hop.cannot_evict &= rejects;
        let was_counted = std::mem::replace(&mut self.one_hop.rejects_writes, rejects);
        match (was_counted, rejects) {
            (false, true) => _ = shared.0.fetch_add(1, Ordering::Release),
            (true, false) => _ = shared.0.fetch_sub(1, Ordering::Release),
            _ => {}
        }
    }
}
