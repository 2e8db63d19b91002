//! The snapshot coordinator on core 0: commits the cores' files with a manifest, applies retention
//! and deletes obsolete files.

use super::Coverage;
use super::coordination::{CoreOutputs, RetainedSnapshot};
use crate::data_dir::DataDir;
use crate::recovery::delete_snapshot;
use crate::server::Server;
use crate::spill::note_snapshots;
use crate::task::TaskContext;
use base::slot_map::SlotMap;
use netio::FileFailure;
use shards::wal::{
    Generation, MANIFEST_NAME, Manifest, NodeId, opening_generation, segment_of, snapshot_id,
    snapshot_name,
};
use std::sync::Arc;

/// The inputs of one snapshot's coordinator task.
pub(super) struct Coordinator {
    pub(super) ctx: TaskContext,
    pub(super) server: Arc<dyn Server>,
    pub(super) directory: DataDir,
    pub(super) placement: SlotMap,
    pub(super) node: NodeId,
    pub(super) generation: Generation,
    pub(super) id: u64,
    pub(super) created_ms: u64,
    pub(super) keep: usize,
    pub(super) coverage: Coverage,
}

impl Coordinator {
    /// Takes the snapshot, deletes the files it replaces and publishes the result.
    pub(super) async fn make(self) {
        let announced = match self.begin().await {
            Ok(()) => {
                self.server.snapshots().announce();
                true
            }
            Err(failure) => {
                self.end(Some(failure.to_string()), false);
                return;
            }
        };
        let written = self
            .ctx
            .until(|| self.server.snapshots().take_written(self.placement))
            .await;
        let committed = match written {
            Ok(outputs) => self
                .commit(outputs)
                .await
                .map_err(|failure| failure.to_string()),
            Err(why) => Err(why),
        };
        let failure = match committed {
            Ok(manifest) => {
                let floor = self.server.snapshots().commit(&manifest, self.keep);
                if let Err(failure) = self.compact(&floor).await {
                    // The leftover files only waste space. The next snapshot tries again.
                    tracing::warn!(
                        "cannot delete the files replaced by snapshot {}: {failure}",
                        self.id
                    );
                }
                self.ctx
                    .until(|| {
                        self.server
                            .snapshots()
                            .all_compacted(self.placement)
                            .then_some(())
                    })
                    .await;
                self.sync_log().await;
                None
            }
            Err(why) => {
                self.undo().await;
                Some(why)
            }
        };
        if !self.server.is_member() {
            note_snapshots(&self.ctx, &self.directory.snapshots()).await;
        } else if failure.is_none() {
            note_snapshots(&self.ctx, &self.directory.snapshot(self.id)).await;
        }
        self.end(failure, announced);
    }

    fn end(&self, failure: Option<String>, announced: bool) {
        if let Some(why) = &failure {
            tracing::warn!("snapshot {} failed: {why}", self.id);
        }
        self.server
            .snapshots()
            .end(failure, announced, self.ctx.now_ms());
    }

    async fn begin(&self) -> Result<(), FileFailure> {
        self.ctx
            .make_directory(&self.directory.snapshot(self.id))
            .await?;
        self.ctx.sync_directory(&self.directory.snapshots()).await
    }

    /// Writes the manifest. Every core's file must be durable and verified, and all writes in it
    /// durable in every WAL.
    async fn commit(&self, outputs: CoreOutputs) -> Result<Manifest, FileFailure> {
        let CoreOutputs {
            mut files,
            mut log_start,
        } = outputs;
        files.sort_by_key(|file| file.core);
        log_start.sort_unstable();
        let raft = self.server.raft();
        if raft.is_some() {
            log_start.clear();
        }
        let mut sections: Vec<_> = files
            .iter()
            .flat_map(|file| file.sections.iter().cloned())
            .collect();
        sections.sort_by_key(|section| section.partition);
        let manifest = Manifest {
            id: self.id,
            node: self.node,
            created_ms: self.created_ms,
            clock_ms: files.iter().map(|file| file.clock_ms).max().unwrap_or(0),
            files: files.iter().map(|file| (file.core, file.bytes)).collect(),
            sections,
            log_start,
        };
        let links = files
            .iter_mut()
            .filter_map(|file| file.links.take())
            .reduce(|mut all, links| {
                all.has_unlogged_data |= links.has_unlogged_data;
                all.live_bytes += links.live_bytes;
                all.segments.extend(links.segments);
                all
            });
        self.mark_if(Coverage::Logged).await?;
        self.ctx
            .write_file(
                &self.directory.manifest(self.id),
                &manifest.to_bytes_with(links.as_ref()),
            )
            .await?;
        self.mark_if(Coverage::Unlogged).await?;
        self.ctx.sync_directory(&self.directory.snapshots()).await?;
        let dir = format!("snap/{}", snapshot_name(self.id));
        if let Some(raft) = self.server.data_log() {
            let snapshot = replication::Snapshot {
                dir,
                start_index: files.iter().map(|file| file.indexes.0).min().unwrap_or(0),
                end_index: files.iter().map(|file| file.indexes.1).max().unwrap_or(0),
            };
            raft.send(0, replication::Request::SnapshotFinished(snapshot));
            self.ctx
                .until(|| self.server.snapshots().is_recorded().then_some(()))
                .await;
        } else if let Some(raft) = raft {
            raft.offer_snapshot(dir, self.created_ms);
        }
        Ok(manifest)
    }

    async fn mark_if(&self, coverage: Coverage) -> Result<(), FileFailure> {
        // A member never falls back to an older snapshot.
        if coverage != self.coverage || self.server.is_member() {
            return Ok(());
        }
        let folder = self.directory.snapshot(self.id);
        self.ctx
            .create(&folder.join(coverage.file_name()), 0)
            .await?;
        self.ctx.sync_directory(&folder).await
    }

    /// Deletes the snapshots older than `floor`, and the files of generations before it.
    async fn compact(&self, floor: &RetainedSnapshot) -> Result<(), FileFailure> {
        if self.server.data_log().is_some() {
            // The replication shard does this, because it may still be sending an older snapshot.
            return Ok(());
        }
        let listed = self.ctx.list(&self.directory.snapshots()).await?;
        for old in listed
            .iter()
            .filter_map(|entry| snapshot_id(&entry.name))
            .filter(|id| *id < floor.id)
        {
            let folder = self.directory.snapshot(old);
            if self
                .ctx
                .list(&folder)
                .await?
                .iter()
                .any(|file| file.name == MANIFEST_NAME)
            {
                self.ctx.unlink(&self.directory.manifest(old)).await?;
                // Remove the manifest durably first, so that a crash cannot leave a valid snapshot
                // with a missing file.
                self.ctx.sync_directory(&folder).await?;
            }
            delete_snapshot(&self.ctx, &self.directory, old).await?;
        }
        if self.server.is_member() {
            // Only a directory that was standalone has a WAL. Its first load deletes that.
            return Ok(());
        }
        let oldest = floor.generation;
        for file in self.ctx.list(&self.directory.log()).await? {
            let is_over = match (segment_of(&file.name), opening_generation(&file.name)) {
                (Some((stream, _)), _) => stream.generation < oldest,
                // The current generation's manifest is needed. The others only record decisions
                // about the generations before them.
                (_, Some(generation)) => generation <= oldest && generation != self.generation,
                _ => false,
            };
            if is_over {
                self.ctx
                    .retire_wal_file(
                        &self.directory.log().join(&file.name),
                        self.server.archive().is_on(),
                    )
                    .await?;
            }
        }
        Ok(())
    }

    async fn sync_log(&self) {
        if let Err(failure) = self.ctx.sync_directory(&self.directory.log()).await {
            tracing::warn!("cannot sync the deletion of old WAL segments: {failure}");
        }
    }

    /// Deletes the files of a failed snapshot. Any that remain are deleted at the next start.
    async fn undo(&self) {
        let folder = self.directory.snapshot(self.id);
        let delete = async {
            // In this order, or a start could take what is left for a damaged snapshot.
            for name in [Coverage::Unlogged.file_name(), MANIFEST_NAME] {
                self.ctx.unlink_if_present(&folder.join(name)).await?;
                self.ctx.sync_directory(&folder).await?;
            }
            delete_snapshot(&self.ctx, &self.directory, self.id).await
        };
        if let Err(failure) = delete.await {
            tracing::warn!("cannot delete incomplete snapshot {}: {failure}", self.id);
        }
    }
}
