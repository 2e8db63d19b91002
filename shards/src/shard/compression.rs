//! The shard's side of [value compression](crate::cold::compression). Reads of compressed values
//! take the path in `residency`, without the wait for the disk.

use super::Shard;
use crate::cold::compression::{
    CompressionOptions, CompressionPlan, CompressionStats, Estimation, Trained, Training,
};
use crate::key::Db;

impl Shard {
    /// Applies `value-compression`. Values that are already compressed stay so until they are used.
    pub fn set_compression(&mut self, options: CompressionOptions) {
        self.residency.configure_compression(options);
    }

    /// Retires the dictionaries of one database, or of all. Call it after an erasure.
    pub fn retire_dictionaries(&mut self, db: Option<Db>) {
        if self.compresses() {
            self.residency.compressor_mut().retire(&mut self.heap, db);
        }
    }

    /// Samples a database's values. The caller must run the result on another thread.
    pub fn sample_compression(&mut self, db: Db) -> Estimation {
        self.with_cold_context(0, |residency, cx, _| residency.sample_database(cx, db))
    }

    /// Whether values are compressed, or may have been. The other methods here need that.
    #[inline(always)]
    pub fn compresses(&self) -> bool {
        self.residency.compresses()
    }

    pub fn set_compression_plan(&mut self, plan: CompressionPlan) {
        let used_bytes = self.used_bytes();
        self.residency.compressor_mut().set_plan(plan, used_bytes);
    }

    /// Call in every event-loop iteration, between commands.
    #[inline]
    pub fn poll_compression(&mut self) {
        self.residency
            .compressor_mut()
            .begin_iteration(self.changes);
    }

    /// Call about ten times per second.
    pub fn tick_compression(&mut self) {
        let used_bytes = self.used_bytes();
        let compressor = self.residency.compressor_mut();
        compressor.tick(&mut self.heap, used_bytes, self.changes);
    }

    /// Whether [`Shard::compress_step`] is due.
    #[inline]
    pub fn has_compression_work(&self) -> bool {
        self.residency.compressor().has_work(self.used_bytes())
    }

    /// Compresses a few values, in 0.1 to 0.5 ms unless one is much larger than others. Returns
    /// whether it found plenty.
    pub fn compress_step(&mut self, now: u64) -> bool {
        let used_bytes = self.used_bytes();
        self.with_cold_context(now, |residency, cx, selection| {
            residency.compress_step(cx, selection, used_bytes)
        })
    }

    /// Takes a step if one is due, and returns whether it found plenty. Spilling can then wait.
    pub fn compress_before_spilling(&mut self, now: u64) -> bool {
        self.compresses() && self.has_compression_work() && self.compress_step(now)
    }

    /// Has every value considered again, once memory is short.
    pub fn hurry_compression(&mut self) {
        self.residency.compressor_mut().hurry();
    }

    /// Whether there may be many values left to compress.
    pub fn is_compression_eager(&self) -> bool {
        self.residency.compressor().is_eager()
    }

    /// A training that is due. No other follows until [`Shard::adopt_dictionary`].
    pub fn take_training(&mut self) -> Option<Training> {
        self.residency.compressor_mut().take_training()
    }

    /// Ends the training. `None` if it could not run.
    pub fn adopt_dictionary(&mut self, trained: Option<Trained>) {
        self.residency
            .compressor_mut()
            .adopt(&mut self.heap, trained);
    }

    pub fn compression_stats(&self) -> CompressionStats {
        self.residency.compressor().stats()
    }
}

impl Shard {
    /// Compresses for a write that finds memory full. Returns whether that will free enough, so
    /// that nothing should be evicted or refused.
    #[inline(never)]
    pub(super) fn compress_for_write(&mut self, now: u64) -> bool {
        let is_rich = self.has_compression_work() && self.compress_step(now);
        is_rich || self.residency.compressor().has_relief(self.used_bytes())
    }
}
