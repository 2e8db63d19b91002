//! Sums this core's memory, evicts on behalf of other cores, and runs defragmentation steps.

use super::pressure::Scope;
use super::{CLIENT_BYTES_LARGE, MemoryUsage};
use crate::exec::executor::Executor;
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use netio::Kernel;

impl<K: Kernel> Core<K> {
    /// Measures this core's overhead and applies the memory settings.
    pub(crate) fn share_memory(&mut self) {
        self.mesh.trim_spare();
        self.memory.overhead_bytes = self.memory_usage().limited() as usize;
        self.apply_memory_settings();
    }

    /// Publishes this core's usage and renews the allowances of its stores. `is_urgent` after a change of settings.
    pub(crate) fn update_memory_pressure(&mut self, is_urgent: bool) {
        if self.transfer.is_available() {
            let Executor { shard, settings, .. } = &mut self.executor;
            self.shared.memory_pressure.update(self.id, shard, self.memory.overhead_bytes, settings, self.now.monotonic, is_urgent);
            self.executor.quotas.reserves().retain(|scope| self.free_bytes(scope).is_some_and(|free| free < 0));
        }
    }

    /// Whether writes that need memory are refused in a scope. A follower reports what its leader would do with the same data.
    pub(crate) fn is_memory_full(&self, scope: Scope) -> bool {
        self.shared.memory_pressure.is_full(scope, &self.executor.settings, self.free_bytes(scope).map(|free| free.max(0) as usize))
    }

    /// The memory left in a scope on all cores, negative above its limit. `None` if this node enforces no limit on it.
    fn free_bytes(&self, scope: Scope) -> Option<isize> {
        scope.map_or_else(|| self.executor.shard.free_bytes_under_limit(), |db| self.executor.quotas.free_bytes(db))
    }

    /// This core's memory use outside its shard.
    pub(crate) fn memory_usage(&self) -> MemoryUsage {
        let (mut connections, mut replicas) = (self.clients.table_bytes(), self.replication.waiting_bytes());
        for conn in self.clients.iter() {
            *if conn.modes.has(Modes::REPLICA) { &mut replicas } else { &mut connections } += conn.memory_bytes();
        }
        MemoryUsage {
            connections: (connections + self.pubsub.memory_bytes()) as u64,
            kernel: self.kernel_bytes() as u64,
            lanes: self.mesh.memory_bytes() as u64,
            log: (self.wal.memory_bytes(&self.executor.journal) + self.commit_queue.memory_bytes()) as u64,
            backlog: (self.executor.effects.memory_bytes() + self.replication.backlog_bytes()) as u64,
            replicas: replicas as u64,
        }
    }

    /// Memory used by the I/O backend. Output that is still being sent is counted with its client instead.
    pub(crate) fn kernel_bytes(&self) -> usize {
        let rests: usize = self.clients.iter().map(|conn| conn.sending_bytes).sum();
        self.kernel.memory_bytes().saturating_sub(rests)
    }

    /// Exchanges usage and eviction debt with the other cores. Runs before and after the requests of an iteration.
    #[inline]
    pub(crate) fn check_memory(&mut self) {
        if self.placement.core_count() > 1 && self.transfer.is_available() {
            self.balance_memory();
        }
    }

    fn balance_memory(&mut self) {
        let now = self.now_ms();
        self.executor.shard.sync_ledger(now);
        if self.executor.shard.is_over_budget() && self.may_reclaim_memory() {
            self.executor.has_room(now);
            self.run_key_hooks();
        }
        while let Some(debtor) = self.executor.shard.take_new_debtor() {
            self.mesh.put(CoreId(debtor as u16), Channel::Ask, MeshMessage::Relieve);
        }
    }

    /// Runs a defragmentation step if one is due.
    #[inline]
    pub(crate) fn defragment(&mut self) {
        if self.memory.defrag.due().is_some_and(|due| due <= self.now.monotonic) && self.may_reclaim_memory() {
            let started_ns = self.kernel.stamp_ns();
            let has_more = self.executor.shard.defrag_step(self.executor.settings.defrag.step_len);
            let step_ns = self.kernel.stamp_ns().saturating_sub(started_ns);
            self.memory.defrag.after_step(has_more, step_ns, &self.shared.defrag, self.now.monotonic);
        }
    }

    /// How long the event loop may sleep before eviction or defragmentation has work.
    #[inline]
    pub(crate) fn memory_wait_ns(&self) -> u64 {
        let due = if self.executor.shard.has_ledger_work() { Some(self.now.monotonic) } else { self.memory.defrag.due() };
        due.filter(|_| self.may_reclaim_memory()).map_or(u64::MAX, |due| due.since(self.now.monotonic))
    }

    /// Whether background work may change the shard, and evictions can be logged.
    fn may_reclaim_memory(&self) -> bool {
        self.transfer.is_available()
            && !self.is_loading()
            && !self.wal.is_closing()
            && self.clients.pause().is_none()
            && !self.shared.pending_pauses.is_held()
            && self.member.is_steady()
    }

    /// Releases the memory of a closed client from the budget.
    pub(crate) fn give_back(&mut self, bytes: usize) {
        if bytes >= CLIENT_BYTES_LARGE {
            self.memory.overhead_bytes = self.memory.overhead_bytes.saturating_sub(bytes);
            self.apply_memory_settings();
        }
    }

    /// Publishes this core's current usage, and returns the server's.
    pub(crate) fn publish_memory_usage(&self) -> u64 {
        self.shared.publish_memory(self.id, (self.executor.shard.used_bytes() + self.memory.overhead_bytes) as u64)
    }

    fn apply_memory_settings(&mut self) {
        if !self.transfer.is_available() {
            return;
        }
        let (now, overhead_bytes) = (self.now_ms(), self.memory.overhead_bytes);
        // A replica keeps what its primary keeps, and never evicts.
        let max = if self.is_replica() { 0 } else { self.executor.settings.memory_bytes_max };
        let (total, shard) = (self.publish_memory_usage(), &mut self.executor.shard);
        shard.share_limit(&self.shared.ledger, usize::from(self.id.0), (max > 0).then_some(max as usize), overhead_bytes, now);
        if !self.is_loading() {
            let shard = &mut self.executor.shard;
            self.memory.defrag.plan(shard, &self.executor.settings.defrag, &self.shared.defrag, total, self.now.monotonic);
        }
    }
}
