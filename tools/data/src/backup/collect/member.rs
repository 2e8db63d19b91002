//! Captures the directory of a replica set member: its Raft log and its snapshots.
//!
//! Only the log says which snapshot is current and how much is committed, and reading that needs
//! the encryption key. So everything is captured, and `restore` decides.

use super::{Capture, Scope, complete_snapshot, read_present};
use crate::backup::catalog::FileKind;
use crate::backup::wal_reader::names;
use crate::{ToolError, now_ms};
use persistence::data_dir::{DataDir, KEPT};
use replication::{LOG_DIR, offline};
use shards::wal::{MANIFEST_NAME, Manifest};
use std::thread;
use std::time::Duration;

/// Several times as long as a member takes to learn and record the commit index.
const SETTLE: Duration = Duration::from_millis(500);

impl Capture {
    /// Returns false if compaction interfered.
    pub(super) fn link_member(
        &mut self,
        directory: &DataDir,
        scope: &Scope,
    ) -> Result<bool, ToolError> {
        self.clock_ms = now_ms();
        thread::sleep(SETTLE);
        let snapshots = complete_snapshots(directory)?;
        // IDs do not identify a snapshot here, because other nodes assign some of them.
        self.snapshot_ms = snapshots
            .iter()
            .map(|(_, manifest, _)| manifest.created_ms)
            .max();
        self.snapshot = self.snapshot_ms;
        // Only a member of an asynchronous group has unlogged data.
        if self.unlogged.is_some() && self.snapshot_ms.is_none() {
            return Err(ToolError::new(
                "this member of an asynchronous group has no data on disk; back it up while it runs"
                    .to_owned(),
            ));
        }
        let mut is_complete = self.add(directory, "node", "node")?;
        let is_known = scope.snapshot == self.snapshot;
        for (folder, _, files) in snapshots.iter().filter(|_| !is_known) {
            for file in files {
                let name = format!("{folder}/{file}");
                is_complete &= self.add(directory, &name, &name)?;
            }
        }
        for file in names(&directory.root().join(LOG_DIR))? {
            let from = format!("{LOG_DIR}/{file}");
            let name = from
                .strip_suffix(KEPT)
                .filter(|_| scope.includes_retained)
                .unwrap_or(&from);
            if matches!(FileKind::of(name), Some(FileKind::RaftSegment(_)))
                && !scope.known.contains(name)
            {
                is_complete &= self.add(directory, &from, name)?;
            }
        }
        is_complete &= complete_snapshots(directory)? == snapshots;
        for file in self
            .files
            .iter_mut()
            .filter(|file| matches!(FileKind::of(&file.name), Some(FileKind::RaftSegment(_))))
        {
            file.bytes = offline::valid_bytes(&file.path)
                .map_err(|error| ToolError::new(error.to_string()))?;
        }
        Ok(is_complete)
    }
}

/// The local and installed snapshots that have all their files, by relative path and with the names
/// of those.
fn complete_snapshots(
    directory: &DataDir,
) -> Result<Vec<(String, Manifest, Vec<String>)>, ToolError> {
    let mut snapshots = Vec::new();
    for parent in ["snap", LOG_DIR] {
        let folders = names(&directory.root().join(parent))?
            .into_iter()
            .map(|name| format!("{parent}/{name}"));
        for folder in
            folders.filter(|folder| FileKind::of(&format!("{folder}/{MANIFEST_NAME}")).is_some())
        {
            let path = directory.root().join(&folder);
            let Some(bytes) =
                read_present(&path.join(MANIFEST_NAME))?.filter(|bytes| !bytes.is_empty())
            else {
                continue;
            };
            snapshots.extend(
                complete_snapshot(&path, &bytes)?
                    .map(|(manifest, files)| (folder, manifest, files)),
            );
        }
    }
    Ok(snapshots)
}
