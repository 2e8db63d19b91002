//! Limits the obsolete segments that wait for the archive, by their size and by the free space of
//! the data volume.
//!
//! This has its own thread, because an upload to an unavailable store can block for minutes. All
//! waiting segments are deleted together, since WAL after a gap is useless.

use super::gap;
use crate::backup::collect::{Capture, Scope};
use crate::backup::wal_reader::names;
use crate::{ToolError, now_ms};
use config::archive::ArchiveConfig;
use persistence::archive::Gap;
use persistence::data_dir::KEPT;
use persistence::server::Server;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The WAL needs this fraction of the volume to be free, up to the maximum.
const HEADROOM_DIVISOR: u64 = 4;
const HEADROOM_BYTES_MAX: u64 = 1 << 30;
/// A store that has not failed counts as unavailable once segments have waited this long on a
/// volume that is short of space.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Retention {
    dir: PathBuf,
    kept_bytes_max: u64,
    server: Arc<dyn Server>,
    /// Locked while segments are listed or deleted, so that a capture sees all of them or none.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Segments were lost since the last capture.
    has_gap: bool,
    /// Since when segments have waited on a volume that is short of space.
    short_since: Option<Instant>,
}

impl Retention {
    pub(super) fn new(config: &ArchiveConfig, server: Arc<dyn Server>) -> Retention {
        match gap::read(&config.dir) {
            Ok(Some(gap)) => server.archive().set_last_gap(gap),
            Ok(None) => {}
            Err(error) => tracing::warn!(
                "cannot read {}: {error}",
                config.dir.join(gap::FILE_NAME).display()
            ),
        }
        Retention {
            dir: config.dir.clone(),
            kept_bytes_max: config.kept_bytes_max,
            server,
            state: Mutex::default(),
        }
    }

    /// Enforces the limits until the sender of `running` is dropped.
    pub(super) fn run(&self, running: &Receiver<()>) {
        let mut is_failing = false;
        while running.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let outcome = self.enforce_limits();
            if !is_failing && let Err(error) = &outcome {
                tracing::warn!("cannot check the unarchived WAL segments: {error}");
            }
            is_failing = outcome.is_err();
        }
    }

    /// Lists the files to upload, and returns whether segments were lost since the last call.
    pub(super) fn capture(&self, scope: &Scope) -> Result<(Capture, bool), ToolError> {
        let mut state = self.lock();
        Ok((
            Capture::of(&self.dir, scope)?,
            std::mem::take(&mut state.has_gap),
        ))
    }

    /// Whether the waiting segments should be uploaded before the interval has passed.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.lock().short_since.is_some()
    }

    /// Deletes the waiting segments with these names.
    pub(super) fn delete_archived(&self, archived: &BTreeSet<String>) -> Result<(), ToolError> {
        let mut state = self.lock();
        state.short_since = None;
        self.waiting()?
            .iter()
            .filter(|(name, _)| archived.contains(name))
            .try_for_each(|(_, path)| delete(path))
    }

    pub(super) fn enforce_limits(&self) -> Result<(), ToolError> {
        let mut state = self.lock();
        let archive = self.server.archive();
        let waiting = self.waiting()?;
        let bytes: u64 = waiting.iter().map(|(_, path)| file_bytes(path)).sum();
        archive.note_kept(bytes);
        let is_short = bytes > 0 && self.lacks_headroom()?;
        state.short_since = is_short.then(|| state.short_since.unwrap_or_else(Instant::now));
        let has_failed = archive.stats().is_some_and(|stats| stats.failure.is_some());
        let cause = if has_failed && bytes > self.kept_bytes_max {
            "which exceeded --archive-kept-bytes"
        } else if state
            .short_since
            .is_some_and(|since| has_failed || since.elapsed() > UPLOAD_TIMEOUT)
        {
            "because the data volume is nearly full"
        } else {
            return Ok(());
        };
        *state = State {
            has_gap: true,
            short_since: None,
        };
        archive.note_gap();
        // First, so that a crash cannot hide the deletion.
        self.record(Gap {
            time_ms: now_ms(),
            is_open: true,
        });
        waiting.iter().try_for_each(|(_, path)| delete(path))?;
        tracing::error!(
            "deleted {bytes} bytes of unarchived WAL, {cause}: the archive has a gap up to the \
             newest snapshot"
        );
        archive.note_kept(0);
        Ok(())
    }

    /// Call when a new backup is complete. It closes the last gap, unless that is later than its
    /// capture.
    pub(super) fn close_gap(&self) {
        let state = self.lock();
        if let Some(gap) = self
            .server
            .archive()
            .last_gap()
            .filter(|gap| gap.is_open && !state.has_gap)
        {
            self.record(Gap {
                is_open: false,
                ..gap
            });
        }
    }

    /// A failure to save the gap stops nothing: the WAL needs the space more urgently.
    fn record(&self, gap: Gap) {
        self.server.archive().set_last_gap(gap);
        if let Err(error) = gap::write(&self.dir, gap) {
            tracing::warn!(
                "cannot write {}: {error}",
                self.dir.join(gap::FILE_NAME).display()
            );
        }
    }

    /// Whether the next snapshot would leave too little space for the WAL.
    fn lacks_headroom(&self) -> Result<bool, ToolError> {
        let space = netio::disk_space(&self.dir).map_err(ToolError::step(format!(
            "cannot measure {}",
            self.dir.display()
        )))?;
        let headroom_bytes = (space.total_bytes / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX);
        Ok(space.free_bytes < headroom_bytes + self.snapshot_bytes()?)
    }

    /// The size of the largest snapshot, without the spill files that the next one shares.
    fn snapshot_bytes(&self) -> Result<u64, ToolError> {
        let snapshots = self.dir.join("snap");
        let mut largest_bytes = 0;
        for folder in names(&snapshots)?
            .iter()
            .map(|name| snapshots.join(name))
            .filter(|path| path.is_dir())
        {
            let bytes: u64 = names(&folder)?
                .iter()
                .filter(|name| name.ends_with(".snap"))
                .map(|name| file_bytes(&folder.join(name)))
                .sum();
            largest_bytes = bytes.max(largest_bytes);
        }
        Ok(largest_bytes)
    }

    /// The original name and current path of each waiting segment.
    fn waiting(&self) -> Result<Vec<(String, PathBuf)>, ToolError> {
        let folder = if self.server.is_member() {
            replication::LOG_DIR
        } else {
            "log"
        };
        let log = self.dir.join(folder);
        let all = names(&log)?.into_iter();
        Ok(all
            .filter_map(|name| {
                Some((
                    format!("{folder}/{}", name.strip_suffix(KEPT)?),
                    log.join(&name),
                ))
            })
            .collect())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Zero if the file was deleted meanwhile.
fn file_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |data| data.len())
}

fn delete(path: &Path) -> Result<(), ToolError> {
    fs::remove_file(path).map_err(ToolError::step(format!("cannot delete {}", path.display())))
}
