//! Connects [value compression](crate::memory::compression) to the event loop.

use crate::memory::compression::Pressure;
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use netio::Kernel;

impl<K: Kernel> Core<K> {
    /// Call at the end of an iteration, if compression is on.
    #[inline(never)]
    pub(crate) fn poll_compression(&mut self) {
        if !self.transfer.is_available() {
            return self.memory.compression.pause();
        }
        if self.memory.compression.needs_plan(&self.executor.shard) {
            self.plan_compression();
        }
        let is_loading = self.is_loading();
        let driver = &mut self.memory.compression;
        if !driver.poll(&mut self.executor.shard, is_loading, self.now.wall.0) {
            return;
        }
        if driver.has_work() {
            // A quiet iteration would not notice that.
            self.timers.end_quiet();
        } else {
            self.publish_compression_stats();
        }
    }

    /// Call on the periodic tick, if the shard is here.
    pub(crate) fn tick_compression(&mut self) {
        if self.memory.compression.is_on() {
            self.plan_compression();
            let is_loading = self.is_loading();
            self.memory
                .compression
                .tick(&mut self.executor.shard, is_loading);
            self.publish_compression_stats();
        }
    }

    /// Call in each iteration of loading, and once after it.
    pub(crate) fn compress_while_loading(&mut self) {
        if !self.transfer.is_available() {
            return;
        }
        let pressure = self.compression_pressure();
        let (shard, settings) = (&mut self.executor.shard, &self.executor.settings);
        if self.memory.compression.imply(shard, settings, pressure) && self.id == CoreId(0) {
            tracing::warn!(
                "the data exceeds maxmemory, so it is compressed while it is loaded; set \
                 value-compression to auto to go on with that, or to off to prevent it"
            );
        }
        if self.memory.compression.is_on() {
            self.memory.compression.plan(shard, pressure);
        }
    }

    pub(crate) fn publish_compression_stats(&self) {
        if self.executor.shard.compresses() && self.transfer.is_available() {
            let stats = self.executor.shard.compression_stats();
            self.shared.compression.publish(self.id.0, stats);
        }
    }

    fn plan_compression(&mut self) {
        let pressure = self.compression_pressure();
        self.memory
            .compression
            .plan(&mut self.executor.shard, pressure);
    }

    fn compression_pressure(&self) -> Pressure {
        let settings = &self.executor.settings;
        let is_loading = self.is_loading();
        let enforces_limit = !is_loading && !self.member.is_replica(settings);
        let limit_bytes = settings.memory_bytes_max as usize;
        let charged_bytes = self.publish_charged_memory() as usize;
        Pressure {
            limit_bytes: (limit_bytes > 0).then_some(limit_bytes),
            // Spilling counts more, and would otherwise keep memory below the threshold.
            total_bytes: charged_bytes.max(self.shared.spill.memory_bytes()),
            core_count: self.placement.core_count().into(),
            enforces_limit,
            is_loading,
        }
    }
}
