//! Enforces `maxmemory` across the cores, and schedules defragmentation.

pub(crate) mod allocator;
#[doc(hidden)]
pub mod capacity_forecast;
mod defrag;
pub(crate) mod prefault;
pub(crate) mod pressure;
pub(crate) mod reserve;

#[doc(hidden)]
pub use crate::compat::in_memory::*;
#[doc(hidden)]
pub use allocator::Allocator;
#[doc(hidden)]
pub use base::host_memory::{available_bytes, default_bytes_max, free_bytes, machine_bytes, resident_bytes};
pub(crate) use defrag::DefragSignals;
pub use defrag::DefragStats;
use defrag::Defragmenter;
use shards::Shard;

/// Closing a client of this size updates the budget immediately. Smaller ones wait for the periodic tick.
const CLIENT_BYTES_LARGE: usize = 16 * 1024;

/// The process-wide state that the background threads read and update.
pub(crate) trait Server: Send + Sync + 'static {
    /// The memory of all cores, as of their last periodic ticks.
    fn used_bytes(&self) -> u64;
    /// The size of the data in the spill logs.
    fn cold_bytes(&self) -> u64;
    fn is_running(&self) -> bool;
    fn defrag(&self) -> &DefragSignals;
    fn forecast(&self) -> &capacity_forecast::CapacityForecast;
}

/// A core's memory use outside its shard, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUsage {
    /// Connections and their buffers, excluding replicas.
    pub connections: u64,
    /// Rings and receive buffers.
    pub kernel: u64,
    /// Mesh queues and message batches.
    pub lanes: u64,
    /// WAL buffers, commit waiters, and the spill log's table and buffers.
    pub log: u64,
    /// The replication backlog.
    pub backlog: u64,
    /// Replica output. Excluded from `maxmemory`, because propagating evictions would increase it.
    pub replicas: u64,
}

impl MemoryUsage {
    /// What counts under `maxmemory`.
    pub(crate) fn limited(&self) -> u64 {
        self.connections + self.kernel + self.lanes + self.log + self.backlog
    }

    /// Adds another core's usage.
    pub(crate) fn merge(&mut self, other: &MemoryUsage) {
        self.connections += other.connections;
        self.kernel += other.kernel;
        self.lanes += other.lanes;
        self.log += other.log;
        self.backlog += other.backlog;
        self.replicas += other.replicas;
    }
}

/// One core's memory management state.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    /// Memory used outside the shard, as of the last periodic tick.
    pub(crate) overhead_bytes: usize,
    pub(crate) defrag: Defragmenter,
}

impl MemoryBudget {
    /// This core's current usage.
    pub(crate) fn used_bytes(&self, shard: &Shard) -> u64 {
        (shard.used_bytes() + self.overhead_bytes) as u64
    }

    /// Releases the memory of a closed client. Returns whether the budget changed.
    pub(crate) fn release_client(&mut self, bytes: usize) -> bool {
        let is_large = bytes >= CLIENT_BYTES_LARGE;
        if is_large {
            self.overhead_bytes = self.overhead_bytes.saturating_sub(bytes);
        }
        is_large
    }
}
