//! Recovery on a member of a replica set. It only prepares the directory; the replication shard
//! then names the snapshot to load and supplies the log after it.

use super::chunks::read_whole;
use super::inventory::{Inventory, delete_snapshot, has_every_partition};
use super::log_scan::Reader;
use super::replay::ReplayScope;
use super::{Failed, NodeIdentity, Recovered, RecoveryError, RecoveryState, Start, clear_shard};
use crate::data_dir::DataDir;
use crate::server::ShardState;
use crate::task::TaskContext;
use netio::FileFailure;
use shards::system::SYSTEM_PARTITION;
use shards::wal::{
    Generation, MANIFEST_NAME, Manifest, opening_generation, segment_of, snapshot_id, snapshot_name,
};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Records freed before yielding to the event loop.
const FREE_BUDGET: usize = 8192;

impl Start {
    pub(super) async fn prepare_member(&self, inventory: &Inventory) -> Result<Recovered, Failed> {
        if self.is_first() {
            inventory.upgrade_format(&self.ctx, &self.directory).await?;
            self.remember_disk_limit().await?;
            self.server.snapshots().open(&[], inventory.snapshot_next);
            self.restore_waiting_users().await;
            // The directory is locked now, so the replication shard may open its log.
            if let Some(raft) = self.server.raft() {
                if let Some(stream) = raft.stream() {
                    let settings = self.ctx.with_shard(|state| state.settings.clone()).await;
                    stream.configure(settings.stream_settings(self.placement));
                    if let Some(newest) = inventory.snapshots.first() {
                        let dir = format!("snap/{}", snapshot_name(newest.id));
                        raft.offer_snapshot(dir, newest.created_ms);
                        self.server.snapshots().note_unlogged_data();
                    }
                }
                raft.start(self.server.initial_snapshot().map(str::to_owned));
            }
        }
        Ok(Recovered {
            identity: NodeIdentity {
                node: inventory.node,
                generation: Generation(0),
                clock_ms: 0,
            },
            changes_placed: 0,
        })
    }

    /// Restored data may wait for its place in a cluster indefinitely, and is loaded only then.
    /// This reads its users, so that an operator can log in meanwhile. The full load meets any
    /// error again, and reports it.
    async fn restore_waiting_users(&self) {
        let Some(folder) = self
            .server
            .initial_snapshot()
            .map(|dir| self.directory.root().join(dir))
        else {
            return;
        };
        if !self
            .ctx
            .with_shard(|state| state.settings.joins_cluster())
            .await
        {
            return;
        }
        let partitions = SYSTEM_PARTITION.0..SYSTEM_PARTITION.0 + 1;
        let progress = RecoveryState::none();
        if load_snapshot(
            &self.ctx,
            &self.directory,
            Some(&folder),
            partitions,
            &progress,
        )
        .await
        .is_ok()
        {
            let server = self.server.clone();
            let _ = self
                .ctx
                .with_shard(move |state| {
                    server.follow_records(state.shard.system_records(), state.settings)
                })
                .await;
        }
        self.ctx.with_shard(clear_shard).await;
    }

    /// Fails if the directory has a Raft log. A standalone server would ignore the writes in it.
    pub(super) async fn refuse_member_directory(&self) -> Result<(), RecoveryError> {
        let root = self.directory.root();
        let has_folder = self
            .ctx
            .list(root)
            .await?
            .iter()
            .any(|entry| entry.name == replication::LOG_DIR);
        if !has_folder
            || !self
                .ctx
                .list(&root.join(replication::LOG_DIR))
                .await?
                .iter()
                .any(|file| file.name.ends_with(".log"))
        {
            return Ok(());
        }
        let advice = "for a standalone copy of its data, back it up and restore the backup";
        Err(RecoveryError::Machine(format!(
            "{} belongs to a replica set, so the server needs --peer-listen; {advice}",
            root.display()
        )))
    }
}

/// Replaces the shard's contents with its `partitions` of the snapshot in `folder`, which any node
/// may have written.
pub async fn load_snapshot(
    task: &TaskContext,
    directory: &DataDir,
    folder: Option<&Path>,
    partitions: Range<u16>,
    progress: &RecoveryState,
) -> Result<Option<Manifest>, RecoveryError> {
    task.with_shard(clear_shard).await;
    // Free the old data first, so that a reload needs no extra memory.
    while task.with_shard(free_some).await {}
    let Some(folder) = folder else {
        return Ok(None);
    };
    let path = folder.join(MANIFEST_NAME);
    let damaged = |at, why: &str| RecoveryError::damaged(directory.root(), path.clone(), at, why);
    let manifest = Manifest::read(&read_whole(task, &path).await?)
        .map_err(|error| damaged(error.place, &error.why))?;
    if !has_every_partition(&manifest) {
        return Err(damaged(0, "it does not list every partition exactly once"));
    }
    if partitions.start == 0 {
        crate::spill::note_snapshots(task, folder).await;
        progress.begin_progress(manifest.files.iter().map(|(_, bytes)| bytes).sum(), 0);
    }
    let keys = task.with_shard(|state| state.settings.keys.clone()).await;
    let reader = Reader {
        ctx: task.clone(),
        directory: directory.clone(),
        node: manifest.node,
        keys,
        journal: Arc::default(),
    };
    ReplayScope::new(partitions, None)
        .place_from(&reader, folder, &manifest, progress)
        .await?;
    Ok(Some(manifest))
}

/// Returns whether there is more to free.
fn free_some(ShardState { shard, .. }: &mut ShardState<'_>) -> bool {
    let before = shard.backlog();
    shard.tick(0, FREE_BUDGET);
    shard.backlog() < before
}

/// Deletes what the snapshot in `current` supersedes: other local snapshots, and the WAL of a
/// formerly standalone directory.
pub async fn delete_superseded(
    task: &TaskContext,
    directory: &DataDir,
    current: &Path,
) -> Result<(), FileFailure> {
    for file in task.list(&directory.log()).await? {
        if segment_of(&file.name).is_some() || opening_generation(&file.name).is_some() {
            task.unlink(&directory.log().join(file.name)).await?;
        }
    }
    let listed = task.list(&directory.snapshots()).await?;
    for id in listed
        .iter()
        .filter_map(|entry| snapshot_id(&entry.name))
        .filter(|id| directory.snapshot(*id) != current)
    {
        if task
            .list(&directory.snapshot(id))
            .await?
            .iter()
            .any(|file| file.name == MANIFEST_NAME)
        {
            task.unlink(&directory.manifest(id)).await?;
        }
        delete_snapshot(task, directory, id).await?;
    }
    task.sync_directory(&directory.log()).await
}
