//! Requests and records snapshots, purges the log behind them, and deletes superseded files.

use super::Node;
use crate::log::record::StoredSnapshot;
use crate::platform::File;
use crate::runtime::now;
use crate::{Error, Event, Health, LOG_DIR, Snapshot};
use shards::wal::LinkedSegment;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

/// Starts the directory names of received snapshots.
pub(crate) const RECEIVED_PREFIX: &str = "snap-";

#[derive(Default)]
pub(crate) struct Compaction {
    purge_target: Cell<u64>,
    /// Snapshot directories to delete.
    garbage: RefCell<BTreeSet<String>>,
    /// The directory of a snapshot that could not be sent.
    damaged: RefCell<Option<String>>,
}

impl Compaction {
    /// Entries up to this index are purged, or will be once no replication stream needs them.
    pub(crate) fn purge_target(&self) -> u64 {
        self.purge_target.get()
    }
}

impl Node {
    /// Each file's name, handle and length.
    pub(crate) async fn open_snapshot(
        &self,
        snapshot: &StoredSnapshot,
    ) -> Result<Vec<(String, Box<dyn File>, u64)>, Error> {
        let disk = self.platform.disk();
        let mut files = Vec::new();
        let Some(dir) = snapshot.dir.as_ref().map(|dir| self.config.dir.join(dir)) else {
            return Ok(files);
        };
        for name in disk.list(&dir).await.map_err(Error::io("list", &dir))? {
            let path = dir.join(&name);
            let (file, length) = disk.open(&path).await.map_err(Error::io("open", &path))?;
            files.push((name, file, length));
        }
        Ok(files)
    }

    /// Has the cores replace a snapshot.
    pub(crate) fn note_damage(&self, snapshot: &StoredSnapshot, why: &str) {
        if snapshot.dir == self.snapshot().dir
            && self.compaction.damaged.replace(snapshot.dir.clone()) != snapshot.dir
        {
            tracing::error!(
                "replacing the damaged snapshot {}: {why}",
                snapshot.dir.as_deref().unwrap_or_default()
            );
        }
    }

    pub(crate) fn has_damaged_snapshot(&self) -> bool {
        let damaged = self.compaction.damaged.borrow();
        damaged.is_some() && *damaged == self.log.state().hard.snapshot.dir
    }

    /// Schedules a directory for deletion, unless it holds the current snapshot.
    pub(crate) fn discard_snapshot(&self, dir: Option<String>) {
        if dir != self.snapshot().dir {
            self.compaction.garbage.borrow_mut().extend(dir);
        }
    }

    /// Finds what an interrupted transfer or deletion left behind.
    pub(super) async fn discard_stale_snapshots(&self) -> Result<(), Error> {
        let dir = self.config.dir.join(LOG_DIR);
        for name in self
            .platform
            .disk()
            .list(&dir)
            .await
            .map_err(Error::io("list", &dir))?
        {
            self.discard_snapshot(
                name.starts_with(RECEIVED_PREFIX)
                    .then(|| format!("{LOG_DIR}/{name}")),
            );
        }
        Ok(())
    }

    pub(crate) async fn replace_snapshot(&self, snapshot: StoredSnapshot) {
        let previous = self.snapshot().dir;
        self.log.update(|hard| hard.snapshot = snapshot);
        self.log.sync().await;
        self.discard_snapshot(previous);
    }

    pub(super) async fn record_snapshot(self: Rc<Self>, core: u16, snapshot: Snapshot) {
        let dir = Some(snapshot.dir.clone());
        let end_index = snapshot.end_index.max(snapshot.start_index);
        let usable = self.snapshot().index().max(1)..=self.log.state().commit;
        let checkpoint = self
            .log
            .state()
            .checkpoint(snapshot.start_index)
            .filter(|_| usable.contains(&snapshot.start_index));
        match checkpoint {
            // A snapshot of data that is still being replayed includes whatever the loaded one did.
            Some(checkpoint) => {
                self.replace_snapshot(StoredSnapshot {
                    checkpoint,
                    end_index: end_index.max(self.snapshot().end_index),
                    dir,
                })
                .await
            }
            None => self.discard_snapshot(dir),
        }
        self.publish_status();
        self.cores.send(core, Event::SnapshotRecorded(snapshot));
    }

    /// The snapshot's index, or an earlier one from which a member that is not dead can catch up
    /// within the limit.
    fn purgeable_index(&self, catch_up_bytes: u64) -> u64 {
        let base = self.log.state().base().index;
        let snapshot = self.log.stats().snapshot_index;
        let bytes_max = self.log.bytes_after(snapshot) + catch_up_bytes;
        let membership = self.membership();
        let peers = membership
            .nodes
            .keys()
            .filter(|&&id| self.health(id) != Health::Dead)
            .filter_map(|&id| self.peers.observed(id));
        let positions =
            peers.map(|observed| observed.progress.synced_index.max(observed.snapshot_index));
        positions
            .filter(|&index| {
                (base..snapshot).contains(&index) && self.log.bytes_after(index) <= bytes_max
            })
            .min()
            .unwrap_or(snapshot)
    }

    /// Whether to compact before the log has reached its limits, while the next snapshot and
    /// segment still fit.
    async fn is_short_of_space(&self, snapshot_bytes: u64) -> bool {
        if self.log.stats().disk_full {
            return true;
        }
        // A snapshot that does not fit would only take the log's space until it fails.
        let Some(spare_bytes) = self.log.free_bytes().await.checked_sub(snapshot_bytes) else {
            return false;
        };
        // The data may have grown by the size of the log.
        spare_bytes < self.log.disk_bytes() + self.log.preallocated_bytes()
    }

    async fn delete_snapshot(&self, dir: &str) -> io::Result<()> {
        let disk = self.platform.disk();
        let dir = self.config.dir.join(dir);
        // In reverse order the manifest goes first.
        for name in disk.list(&dir).await?.iter().rev() {
            disk.remove(&dir.join(name)).await?;
        }
        disk.remove(&dir).await
    }

    pub(super) async fn compact(&self) -> Result<(), Error> {
        let mut measured = None;
        let mut snapshot_bytes = 0;
        let mut next_request = now();
        let mut checked_syncs = 0;
        let mut is_short = false;
        loop {
            self.next_tick().await;
            if self.awaits_backup() {
                continue;
            }
            let writer = self.log.stats();
            // An idle node does not poll the file system.
            if writer.syncs != checked_syncs || writer.disk_full {
                checked_syncs = writer.syncs;
                is_short = self.is_short_of_space(snapshot_bytes).await;
            }
            let purgeable = self.purgeable_index(if is_short {
                0
            } else {
                self.config.limits.catch_up_bytes
            });
            if purgeable > self.log.state().base().index && self.raft().purge(purgeable).await {
                self.compaction
                    .purge_target
                    .update(|target| target.max(purgeable));
            }
            self.log
                .remove_obsolete_segments(self.shared.retain_files.load(Relaxed))
                .await?;
            // The cores may be loading a snapshot that has since been replaced.
            if self.cores.any(|core| core.loading) {
                continue;
            }
            for dir in self.compaction.garbage.take() {
                if let Some(error) = self
                    .delete_snapshot(&dir)
                    .await
                    .err()
                    .filter(|error| error.kind() != ErrorKind::NotFound)
                {
                    tracing::warn!("cannot delete the snapshot {dir}: {error}");
                }
            }
            let snapshot = self.snapshot();
            if measured != snapshot.dir {
                let files = self.open_snapshot(&snapshot).await.unwrap_or_default();
                // The next snapshot does not write spill segments again.
                snapshot_bytes = files
                    .iter()
                    .filter(|file| LinkedSegment::of_name(&file.0).is_none())
                    .map(|file| file.2)
                    .sum();
                measured.clone_from(&snapshot.dir);
            }
            self.shared
                .has_damaged_snapshot
                .store(self.has_damaged_snapshot(), Relaxed);
            let is_due = self.log.bytes_after(snapshot.index())
                > self.config.limits.snapshot_after_bytes.max(snapshot_bytes);
            let frees_space = is_short
                && self.log.obsolete_bytes(self.cores.applied())
                    > self.log.obsolete_bytes(snapshot.index());
            if (is_due || frees_space || self.has_damaged_snapshot())
                && now() >= next_request
                // An asynchronous group compacts its log without the cores.
                && self.asynchronous.is_none()
                && self.cores.are_ready()
            {
                self.cores.send(0, Event::SnapshotWanted);
                next_request = now() + self.call_timeout();
            }
        }
    }
}
