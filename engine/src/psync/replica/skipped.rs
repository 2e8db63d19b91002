//! Counts what a replica could not apply, for `INFO`, metrics and `corewheel doctor`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Shared between the link thread, which counts, and the cores, which report.
#[derive(Clone, Debug, Default)]
pub(crate) struct SkipCounters(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    total: AtomicU64,
    since_full_sync: AtomicU64,
}

impl SkipCounters {
    /// Keys and commands that were skipped since the server started.
    pub(crate) fn total(&self) -> u64 {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Those of them that can make the current dataset differ from the primary's.
    pub(crate) fn since_full_sync(&self) -> u64 {
        self.0.since_full_sync.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self) {
        self.0.total.fetch_add(1, Ordering::Relaxed);
        self.0.since_full_sync.fetch_add(1, Ordering::Relaxed);
    }

    /// Call when the dataset has been deleted, or no longer copies another.
    pub(crate) fn reset(&self) {
        self.0.since_full_sync.store(0, Ordering::Relaxed);
    }
}
