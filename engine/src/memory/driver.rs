//! Sums this core's memory and sets its shard's share of `maxmemory`.

use super::{CLIENT_BYTES_LARGE, MemoryUsage, SHARE_NS};
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use netio::Kernel;

impl<K: Kernel> Core<K> {
    /// Tells the others how much memory this core holds, and takes its part of what is left.
    pub(crate) fn share_memory(&mut self) {
        self.memory.overhead_bytes = self.memory_usage().limited() as usize;
        self.take_share();
    }

    /// What this core holds beside its shard.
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

    /// What the kernel interface holds. A rest of output on its way is counted with its client.
    pub(crate) fn kernel_bytes(&self) -> usize {
        let rests: usize = self.clients.iter().map(|conn| conn.sending_bytes).sum();
        self.kernel.memory_bytes().saturating_sub(rests)
    }

    /// Before keys go because there is no room: somebody may have given some back since the last round.
    #[inline]
    pub(crate) fn check_memory(&mut self) {
        if self.executor.shard.is_over_budget() && self.now.monotonic.since(self.memory.taken) >= SHARE_NS {
            self.take_share();
        }
    }

    /// A client has gone that held so much.
    pub(crate) fn give_back(&mut self, bytes: usize) {
        if bytes >= CLIENT_BYTES_LARGE {
            self.memory.overhead_bytes = self.memory.overhead_bytes.saturating_sub(bytes);
            self.take_share();
        }
    }

    fn take_share(&mut self) {
        if !self.transfer.is_at_hand() {
            return;
        }
        self.memory.taken = self.now.monotonic;
        let shard = self.executor.shard.used_bytes();
        let total = self.shared.publish_memory(self.id, (shard + self.memory.overhead_bytes) as u64);
        // Who follows holds what its leader holds, and removes nothing by itself.
        let max = if self.executor.settings.origin.is_none() { self.executor.settings.memory_bytes_max } else { 0 };
        // What nobody uses is divided evenly; what is used stays where it is. So skewed keys do not waste memory.
        let spare = (max as i64 - total as i64) / i64::from(self.placement.core_count());
        let budget = (shard as i64 + spare).max(0) as usize;
        self.executor.shard.set_memory_budget(Some(budget).filter(|_| max > 0));
    }
}
