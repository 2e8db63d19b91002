//! Configuration and status of continuous WAL archiving. The binary uploads on a background thread, so no core waits for it.

use crate::config::args::ConfigError;
use crate::config::settings::parse_bytes;
use clap::Args;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The default archiving interval.
const EVERY_S: u32 = 60;

/// The default limit on WAL retained for the archive.
const KEPT_BYTES_MAX: u64 = 16 << 30;

/// The flags of a server that is archived.
#[derive(Args, Clone, Debug, Default)]
pub struct ArchiveOptions {
    /// Archive the WAL continuously for point-in-time recovery, to a directory or s3://BUCKET/PREFIX.
    #[arg(long = "archive", value_name = "STORE")]
    pub store: Option<String>,

    /// Archiving interval. More recent writes may be missing from the archive. Default: 60.
    #[arg(long = "archive-every-s", value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub every_s: Option<u32>,

    /// Maximum WAL retained while the archive is unreachable. Exceeding it leaves a gap in the archive.
    /// Default: 16gb.
    #[arg(long = "archive-kept-bytes", value_name = "BYTES")]
    pub kept_bytes: Option<String>,
}

/// The archive's source, destination and interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// The data directory.
    pub dir: PathBuf,
    /// The store's address.
    pub store: String,
    /// The archiving interval.
    pub every: Duration,
    /// The limit on WAL retained for the archive.
    pub kept_bytes_max: u64,
}

impl ArchiveOptions {
    /// Builds the configuration for the data directory `dir`; `None` without `--archive`.
    ///
    /// # Errors
    /// If there is no data directory, or another archive flag is given without `--archive`.
    pub fn into_config(self, dir: Option<PathBuf>) -> Result<Option<ArchiveConfig>, ConfigError> {
        let ArchiveOptions { store, every_s, kept_bytes } = self;
        let Some(store) = store else {
            let alone = every_s.is_some() || kept_bytes.is_some();
            return if alone {
                Err(ConfigError::Conflict("--archive-every-s and --archive-kept-bytes need --archive".into()))
            } else {
                Ok(None)
            };
        };
        let dir = dir.ok_or_else(|| ConfigError::Conflict("--archive requires a data directory; start the server with --dir".into()))?;
        let kept_bytes_max = kept_bytes.map_or(Ok(KEPT_BYTES_MAX), |text| parse_bytes(&text));
        let kept_bytes_max = kept_bytes_max.map_err(|why| ConfigError::syntax("--archive-kept-bytes", why))?;
        Ok(Some(ArchiveConfig { dir, store, every: Duration::from_secs(every_s.unwrap_or(EVERY_S).into()), kept_bytes_max }))
    }
}

/// Archive status for `INFO`, written by the archiving thread.
#[derive(Debug, Default)]
pub struct Archive {
    on: AtomicBool,
    until_ms: AtomicU64,
    kept_bytes: AtomicU64,
    rounds: AtomicU64,
    failures: AtomicU64,
    gaps: AtomicU64,
    failure: Mutex<Option<String>>,
}

/// A copy of the values in an [`Archive`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStats {
    /// The entry clock up to which the archive is complete, in Unix milliseconds; 0 before the first run.
    pub until_ms: u64,
    /// Bytes of files that the server no longer needs and the archive does not have.
    pub kept_bytes: u64,
    /// Successful runs.
    pub rounds: u64,
    /// Failed runs.
    pub failures: u64,
    /// How often unarchived files were deleted because of the retention limit.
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

    /// Records the result of a run: the timestamp up to which the archive is complete, or the error.
    pub fn note_round(&self, round: Result<u64, String>) {
        let count = if round.is_ok() { &self.rounds } else { &self.failures };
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

    /// The current status; `None` if archiving is disabled.
    pub fn stats(&self) -> Option<ArchiveStats> {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        self.is_on().then(|| ArchiveStats {
            until_ms: read(&self.until_ms),
            kept_bytes: read(&self.kept_bytes),
            rounds: read(&self.rounds),
            failures: read(&self.failures),
            gaps: read(&self.gaps),
            failure: self.failure.lock().expect("the lock is not poisoned").clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(store: Option<&str>, kept_bytes: Option<&str>, dir: Option<&str>) -> Result<Option<ArchiveConfig>, String> {
        let options = ArchiveOptions { store: store.map(Into::into), every_s: None, kept_bytes: kept_bytes.map(Into::into) };
        options.into_config(dir.map(Into::into)).map_err(|unusable| unusable.to_string())
    }

    #[test]
    fn archive_flags_are_validated() {
        assert_eq!(config(None, None, None), Ok(None));
        assert!(config(None, Some("1gb"), Some("/d")).unwrap_err().contains("need --archive"));
        assert!(config(Some("/a"), None, None).unwrap_err().contains("--dir"));
        assert!(config(Some("/a"), Some("much"), Some("/d")).unwrap_err().contains("--archive-kept-bytes"));
        let whole = config(Some("/a"), Some("1gb"), Some("/d")).unwrap().unwrap();
        assert_eq!((whole.every, whole.kept_bytes_max), (Duration::from_secs(60), 1 << 30));
    }

    #[test]
    fn failed_run_keeps_earlier_progress() {
        let archive = Archive::default();
        archive.note_round(Ok(5));
        assert_eq!(archive.stats(), None);
        archive.begin();
        archive.note_round(Err("away".into()));
        let stats = archive.stats().unwrap();
        assert_eq!((stats.until_ms, stats.rounds, stats.failures, stats.failure.as_deref()), (5, 1, 1, Some("away")));
        archive.note_round(Ok(6));
        assert_eq!(archive.stats().unwrap().failure, None);
    }
}
