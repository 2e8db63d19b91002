//! A follower's work: loading a snapshot, applying batches and freeing expired keys.
//!
//! Between these steps the shard is passive: reads hide what has expired by the local clock, but change nothing.

use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::replica_set::member::{Role, Transition};
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::data_dir::DataDir;
use persistence::raft_log::{Changed, apply};
use persistence::recovery::{RecoveryError, delete_superseded, load_snapshot};
use persistence::task::Task;
use persistence::wal::FileOwner;
use persistence::wal::replicated::Position;
use replication::{Event, Request, Snapshot};
use shards::wal::Manifest;
use std::sync::atomic::Ordering::SeqCst;

/// Batches are applied until they add up to this size, then the event loop continues.
const APPLY_BYTES: usize = 256 << 10;
/// Keys freed per iteration. Enough to keep up with [`APPLY_BYTES`] of short-lived keys.
const EXPIRY_BUDGET: usize = 8192;
/// If catching up stalls for this long, the users replayed so far take effect, so that an operator can log in.
const STALLED_NS: u64 = 2_000_000_000;
const REPLACE_ADVICE: &str = "to replace this node, empty its data directory and start it again";

impl<K: Kernel> Core<K> {
    pub(super) fn begin_load(&mut self, snapshot: Option<Snapshot>) -> Transition {
        self.cancel_share();
        self.raft_log().index = snapshot.as_ref().map_or(0, |snapshot| snapshot.start_index);
        let directory = DataDir::new(self.executor.settings.dir.clone().expect("a member has a data directory"));
        let folder = snapshot.map(|snapshot| directory.root().join(snapshot.dir));
        let (partitions, shared) = (self.placement.partitions_of(self.id), self.shared.clone());
        // Later on, the replication shard may be sending an older snapshot, and deletes it itself.
        let cleans_up = folder.is_some() && !std::mem::replace(&mut self.member.has_loaded, true) && self.id == CoreId(0);
        let task = Task::new(FileOwner::Load, |task| async move {
            let manifest = load_snapshot(&task, &directory, folder.as_deref(), partitions, &shared.loading).await?;
            if let Some(folder) = folder.filter(|_| cleans_up && shared.snapshots.begun() == 0)
                && let Err(error) = delete_superseded(&task, &directory, &folder).await
            {
                tracing::warn!("cannot delete superseded files: {error}");
            }
            Ok(manifest)
        });
        Transition::Load(task.numbered_from((self.member.transitions % (1 << 23) + 1) << 32))
    }

    /// Loads the next slice. Returns whether the task has ended.
    pub(super) fn step_load(&mut self, task: &mut Task<Result<Option<Manifest>, RecoveryError>>) -> bool {
        match self.apply_as_leader(|core| task.step(&mut core.kernel, &mut core.executor.shard_state(), core.now.wall.0)) {
            None => return false,
            Some(Ok(manifest)) => {
                let log = self.wal.replicated_mut();
                log.positions.borrow_mut().applied = Position::all_after(manifest.as_ref());
                self.shared.snapshots.note_loaded(log.index, manifest.map_or(0, |manifest| manifest.created_ms));
                self.member.changed = Changed { system_records: true, cluster_map: true, libraries: true, databases: true, clock: false };
                // The snapshot may be from after a reset of the clock.
                self.executor.shard.rewind_expiry();
                self.member.progress_at = self.now.monotonic;
                self.set_role(Role::CatchingUp);
                self.send_to_raft(Request::Loaded);
            }
            Some(Err(RecoveryError::Damaged(damage))) => {
                self.wal.fail(format!("{} is damaged at byte {}: {}; {REPLACE_ADVICE}", damage.file.display(), damage.at, damage.why));
            }
            Some(Err(error)) => self.wal.fail(error.to_string()),
        }
        true
    }

    /// Reports the batches at the front of the queue as ready. The last core to do so gives them a place in the global request
    /// order, so that a read of several shards sees each batch on all of them or on none.
    pub(super) fn offer_batches(&mut self) {
        let (mut offered, mut bytes) = (self.member.batches_applied, 0);
        let mut events = self.member.events.iter();
        while let Some(Event::Apply(batch)) = events.next().filter(|_| bytes < APPLY_BYTES) {
            bytes += batch.payloads.iter().map(|payload| payload.bytes.len()).sum::<usize>();
            offered += 1;
        }
        if std::mem::replace(&mut self.member.batches_offered, offered) == offered || self.is_draining() {
            return;
        }
        let set = &self.shared.replica_set;
        set.progress(self.id).batches_offered.store(offered, SeqCst);
        let total = set.cores.iter().map(|core| core.batches_offered.load(SeqCst)).min().unwrap_or(0);
        if set.batches_ordered.fetch_max(total, SeqCst) < total {
            self.placement.cores().for_each(|core| self.mesh.put(core, Channel::Ask, MeshMessage::Replay(total)));
        }
    }

    /// Applies offered batches until `total` have been applied.
    pub(crate) fn apply_batches(&mut self, total: u64) {
        if total <= self.member.batches_applied || !self.transfer.is_available() {
            return;
        }
        let (partitions, slots) = (self.placement.partitions_of(self.id), self.placement.slots_of(self.id));
        while let Some(Event::Apply(batch)) = self.member.events.front().filter(|_| self.member.batches_applied < total).cloned() {
            let applied = self.apply_as_leader(|core| {
                let positions = &mut core.wal.replicated_mut().positions.borrow_mut().applied;
                let (shard, limits) = (&mut core.executor.shard, core.executor.settings.pack_limits);
                apply(&batch, shard, limits, &partitions, positions, &mut core.member.changed)
            });
            if let Err(error) = applied {
                self.set_role(Role::Unloaded);
                return self.wal.fail(format!("{error}; {REPLACE_ADVICE}"));
            }
            self.member.events.pop_front();
            self.member.batches_applied += 1;
            self.raft_log().index = batch.index;
            for payload in batch.payloads.iter().filter(|payload| slots.contains(&payload.slots.start)) {
                self.raft_log().count(payload);
                if self.member.is_loading() {
                    self.shared.loading.note_progress(payload.bytes.len() as u64, payload.last_lsn.0 + 1 - payload.first_lsn.0);
                }
            }
        }
        if self.member.role == Role::Unloaded {
            self.set_role(Role::CatchingUp);
        }
        (self.member.progress_at, self.member.has_expiry_work) = (self.now.monotonic, true);
        let index = self.raft_log().index;
        self.send_to_raft(Request::Applied(index));
    }

    pub(super) fn poll_follower(&mut self) {
        if self.wal.replicated_mut().discard(&mut self.executor.journal) {
            return self.wal.fail("a follower executed a write; restart it to reload the replicated data".to_owned());
        }
        self.release_committed();
        self.abort_scripts_if_elected();
        if self.member.role == Role::Unloaded || !self.transfer.is_available() {
            self.member.has_expiry_work &= self.member.role != Role::Unloaded;
            return;
        }
        if self.raft_log().index >= self.member.ready_index {
            self.publish_changes();
            self.publish_index();
            if self.member.role == Role::CatchingUp && !self.shared.replica_set.is_loading() {
                self.set_role(Role::Follower);
            }
        } else if self.now.monotonic.since(self.member.progress_at) >= STALLED_NS {
            self.publish_changes();
        }
        if self.member.has_expiry_work {
            self.free_expired();
        }
    }

    /// Frees what has expired by the leader's logged clock, and flushed databases.
    fn free_expired(&mut self) {
        let (clock_ms, _) = self.replayed_clocks();
        let expired = |core: &Core<K>| core.executor.shard.counts().expired + core.executor.shard.counts().expired_fields;
        let before = (expired(self), self.executor.shard.backlog());
        self.apply_as_leader(|core| core.executor.shard.tick(clock_ms, EXPIRY_BUDGET));
        let shard = &self.executor.shard;
        self.member.has_expiry_work = (expired(self), shard.backlog()) != before || shard.next_deadline().is_some();
    }

    /// The earliest and latest logged clock of this core's partitions.
    pub(super) fn replayed_clocks(&mut self) -> (u64, u64) {
        let partitions = self.placement.partitions_of(self.id);
        let positions = self.raft_log().positions.borrow();
        let clocks = partitions.map(|partition| positions.applied[usize::from(partition)].clock_ms);
        clocks.fold((u64::MAX, 0), |(earliest, latest), clock_ms| (earliest.min(clock_ms), latest.max(clock_ms)))
    }

    /// Runs `change` with the shard behaving as the leader's did, then notifies the observers of changed keys.
    fn apply_as_leader<R>(&mut self, change: impl FnOnce(&mut Core<K>) -> R) -> R {
        self.executor.shard.set_passive(false);
        self.executor.shard.heed_retold(false);
        let result = change(self);
        let shard = &mut self.executor.shard;
        shard.set_passive(true);
        shard.drain_expired(&mut |_, _| {});
        shard.drain_expired_fields(&mut |_| {});
        self.run_key_hooks();
        result
    }

    /// Puts replayed users, namespaces, settings and functions in force.
    pub(super) fn publish_changes(&mut self) {
        let changed = std::mem::take(&mut self.member.changed);
        if changed.databases {
            self.invalidate_all();
        }
        if changed.clock {
            self.shared.snapshots.request_compaction();
        }
        if changed.libraries {
            self.open_libraries();
        }
        if changed.system_records && self.owns_system_records() {
            persistence::counter_floor::adopt(&self.executor.shard);
            let configured = self.member.startup_settings.as_ref().expect("a member keeps them");
            if let Err(error) = self.shared.follow_system_records(self.executor.shard.system_records(), configured) {
                self.wal.fail(error.to_string());
            }
            if !self.executor.shard.system_records().is_empty() {
                self.shared.replica_set.definitions_version.fetch_add(1, SeqCst);
            }
        }
        if changed.system_records || changed.cluster_map {
            self.publish_stored_view();
        }
    }

    /// Puts the map and definitions in force that this leader has copied from another group.
    pub(crate) fn publish_copied(&mut self, system_records: bool, libraries: bool) {
        self.member.changed = Changed { system_records, cluster_map: true, libraries, ..Changed::default() };
        self.publish_changes();
    }

    /// Adopts the users, namespaces and settings that core 0 has published.
    pub(super) fn adopt_definitions(&mut self) {
        let version = self.shared.replica_set.definitions_version.load(SeqCst);
        if version != self.member.definitions_version && self.transfer.is_available() && self.knows_users() {
            self.member.definitions_version = version;
            self.reapply_settings();
        }
    }

    pub(super) fn reapply_settings(&mut self) {
        self.apply_settings(self.shared.settings.get(&self.executor.settings));
    }
}
