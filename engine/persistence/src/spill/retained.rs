//! Accounts for the segments that only snapshots keep. They are outside the disk limit.

use super::SpillLog;
use crate::task::TaskContext;
use shards::wal::LinkedSegment;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The file size of each segment in a snapshot, by its ID.
#[derive(Default)]
pub(super) struct Retained(Mutex<BTreeMap<u64, u64>>);

impl Retained {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records the segments in `folder` and its subfolders as all that snapshots have. What cannot be
/// listed counts as empty.
pub(crate) async fn note_snapshots(task: &TaskContext, folder: &Path) {
    let Some(log) = task.with_shard(|state| SpillLog::of(state.shard)).await else {
        return;
    };
    let mut folders: Vec<PathBuf> = vec![folder.to_owned()];
    let mut segments = BTreeMap::new();
    while let Some(next) = folders.pop() {
        for file in task.list(&next).await.unwrap_or_default() {
            if let Some(segment) = LinkedSegment::of_name(&file.name) {
                segments.insert(segment.id, file.bytes);
            }
            // Snapshots have no deeper folders.
            if file.is_directory && next == folder {
                folders.push(next.join(file.name));
            }
        }
    }
    *log.lock().space.retained.lock() = segments;
}

/// The size of the segments that are in a snapshot but in none of the server's `logs`.
pub fn snapshot_only_bytes<'a>(
    space: &super::SpillSpace,
    logs: impl Iterator<Item = &'a SpillLog>,
) -> u64 {
    let mut segments = space.retained.lock().clone();
    for log in logs {
        for segment in log.lock().segments.values() {
            segments.remove(&segment.id);
        }
    }
    segments.values().sum()
}
