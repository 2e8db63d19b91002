//! Enforces `maxmemory` across the cores, and schedules compression and defragmentation.

pub(crate) mod allocator;
pub mod capacity_forecast;
pub(crate) mod compression;
mod defrag;
mod limit_cut;
pub(crate) mod prefault;
pub(crate) mod pressure;
pub(crate) mod reserve;
pub(crate) mod sql;
pub(crate) mod transient;

pub use allocator::Allocator;
pub use base::host_memory::{
    available_bytes, default_bytes_max, free_bytes, machine_bytes, resident_bytes,
};
use defrag::Defragmenter;
pub use defrag::{DefragSignals, DefragStats};
use shards::Shard;

/// The process-wide state that the background threads read and update.
pub trait Server: Send + Sync + 'static {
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
    /// Replica output.
    pub replicas: u64,
}

impl MemoryUsage {
    /// All of it but the replicas' output.
    pub(crate) fn without_replicas(&self) -> u64 {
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
    /// The part of it that counts toward `maxmemory`. The rest is [transient].
    pub(crate) fixed_bytes: usize,
    /// The part of it that spilling must make up for: the fixed part, and data on its way to or
    /// from the disk.
    pub(crate) storage_bytes: usize,
    /// The least that the I/O backend has used. The rest depends on the traffic.
    kernel_bytes_min: Option<usize>,
    pub(crate) defrag: Defragmenter,
    pub(crate) compression: compression::CompressionDriver,
}

impl MemoryBudget {
    /// Takes a new measurement. The spill log's table and the retained backlog follow from the data
    /// and the settings, not the traffic.
    pub(crate) fn update(
        &mut self,
        usage: &MemoryUsage,
        spill_table_bytes: usize,
        backlog_bytes: usize,
    ) {
        let kernel_bytes = self
            .kernel_bytes_min
            .unwrap_or(usize::MAX)
            .min(usage.kernel as usize);
        self.kernel_bytes_min = Some(kernel_bytes);
        self.overhead_bytes = usage.without_replicas() as usize;
        self.fixed_bytes = kernel_bytes + backlog_bytes + spill_table_bytes;
        self.storage_bytes = kernel_bytes + backlog_bytes + usage.log as usize;
    }

    /// This core's current usage.
    pub(crate) fn used_bytes(&self, shard: &Shard) -> u64 {
        (shard.used_bytes() + self.overhead_bytes) as u64
    }
}
