//! The figures that `INFO` and the metrics report for spill logs.

use telemetry::metrics::Latency;

/// The statistics of one log, or their sum. Counters count from the start of the process.
#[derive(Clone, Default)]
pub struct SpillStats {
    /// Live entries, and their size on disk.
    pub entries: u64,
    pub live_bytes: u64,
    /// The size of the files.
    pub file_bytes: u64,
    /// The table of entries and the I/O buffers.
    pub memory_bytes: u64,
    /// Asynchronous reads of one entry, and how long they took.
    pub reads: u64,
    pub read_latency: Latency,
    /// Reads that stopped their core.
    pub blocking_reads: u64,
    /// The size of the values that have left memory.
    pub spilled_bytes: u64,
    /// Bytes written to the files, including headers, padding and compaction.
    pub written_bytes: u64,
    /// Segments compacted.
    pub compactions: u64,
    /// Segments that may still hold erased data.
    pub unerased_segments: u64,
    /// Failures to create or write a segment.
    pub write_errors: u64,
    /// The last attempt to create or write a segment failed.
    pub is_failing: bool,
    /// The disk limit is reached.
    pub is_full: bool,
}

impl SpillStats {
    /// Adds another log's statistics.
    pub fn merge(&mut self, other: &SpillStats) {
        self.entries += other.entries;
        self.live_bytes += other.live_bytes;
        self.file_bytes += other.file_bytes;
        self.memory_bytes += other.memory_bytes;
        self.reads += other.reads;
        self.read_latency.merge(&other.read_latency);
        self.blocking_reads += other.blocking_reads;
        self.spilled_bytes += other.spilled_bytes;
        self.written_bytes += other.written_bytes;
        self.compactions += other.compactions;
        self.unerased_segments += other.unerased_segments;
        self.write_errors += other.write_errors;
        self.is_failing |= other.is_failing;
        self.is_full |= other.is_full;
    }

    /// Bytes written per byte spilled, or zero before the first.
    pub fn write_amplification(&self) -> f64 {
        if self.spilled_bytes == 0 {
            0.0
        } else {
            self.written_bytes as f64 / self.spilled_bytes as f64
        }
    }
}
