//! The status of continuous WAL archiving. The binary uploads on a background thread, so no core
//! waits for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Archive status for `INFO`, written by the archiving thread.
#[derive(Debug, Default)]
pub struct Archive {
    on: AtomicBool,
    until_ms: AtomicU64,
    kept_bytes: AtomicU64,
    rounds: AtomicU64,
    failures: AtomicU64,
    gaps: AtomicU64,
    last_gap: Mutex<Option<Gap>>,
    failure: Mutex<Option<String>>,
}

/// A deletion of unarchived WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// When it happened, in Unix milliseconds.
    pub time_ms: u64,
    /// The archive has no backup from after it yet.
    pub is_open: bool,
}

/// A copy of the values in an [`Archive`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStats {
    /// The entry clock up to which the archive is complete, in Unix milliseconds; 0 before the
    /// first run.
    pub until_ms: u64,
    /// Bytes of files that the server no longer needs and the archive does not have.
    pub kept_bytes: u64,
    /// Successful runs.
    pub rounds: u64,
    /// Failed runs.
    pub failures: u64,
    /// How often unarchived files were deleted because of the retention limit or for lack of space.
    pub gaps: u64,
    /// The last run's error, if any.
    pub failure: Option<String>,
}

impl Archive {
    /// Enables archiving: compaction now retains WAL files for the archive.
    pub fn begin(&self) {
        self.on.store(true, Ordering::Release);
    }

    /// Whether archiving is enabled.
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Records the result of a run: the timestamp up to which the archive is complete, or the
    /// error.
    pub fn note_round(&self, round: Result<u64, String>) {
        let count = if round.is_ok() {
            &self.rounds
        } else {
            &self.failures
        };
        count.fetch_add(1, Ordering::Relaxed);
        if let Ok(until_ms) = round {
            self.until_ms.fetch_max(until_ms, Ordering::Relaxed);
        }
        *self.failure.lock().expect("the lock is not poisoned") = round.err();
    }

    /// Records the size of the files waiting to be archived.
    pub fn note_kept(&self, bytes: u64) {
        self.kept_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records that unarchived files were deleted.
    pub fn note_gap(&self) {
        self.gaps.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the last gap, which may be from before the server started.
    pub fn set_last_gap(&self, gap: Gap) {
        *self.last_gap.lock().expect("the lock is not poisoned") = Some(gap);
    }

    /// The last gap, if there was one.
    pub fn last_gap(&self) -> Option<Gap> {
        *self.last_gap.lock().expect("the lock is not poisoned")
    }

    /// The current status; `None` if archiving is disabled.
    pub fn stats(&self) -> Option<ArchiveStats> {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        self.is_on().then(|| ArchiveStats {
            until_ms: read(&self.until_ms),
            kept_bytes: read(&self.kept_bytes),
            rounds: read(&self.rounds),
            failures: read(&self.failures),
            gaps: read(&self.gaps),
            failure: self
                .failure
                .lock()
                .expect("the lock is not poisoned")
                .clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_run_keeps_earlier_progress() {
        let archive = Archive::default();
        archive.note_round(Ok(5));
        assert_eq!(archive.stats(), None);
        archive.begin();
        archive.note_round(Err("away".into()));
        let stats = archive.stats().unwrap();
        assert_eq!(
            (
                stats.until_ms,
                stats.rounds,
                stats.failures,
                stats.failure.as_deref()
            ),
            (5, 1, 1, Some("away"))
        );
        archive.note_round(Ok(6));
        assert_eq!(archive.stats().unwrap().failure, None);
    }
}
