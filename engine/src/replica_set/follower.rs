//! A follower's work: loading a snapshot, applying batches and freeing expired keys.
//!
//! Between these steps the shard is passive: reads hide what has expired by the local clock, but
//! change nothing.

use super::member::{Role, Transition};
use super::{Context, Member, ReplicaSet};
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::asynchronous::SectionLoader;
use persistence::data_dir::DataDir;
use persistence::raft_log::{Changed, apply, prefetch};
use persistence::recovery::{RecoveryError, delete_superseded, load_snapshot};
use persistence::server::{Server, ShardState};
use persistence::task::Task;
use persistence::wal::FileOwner;
use persistence::wal::replicated::Position;
use replication::{Batch, CoreInput, Event, Request, StreamInput};
use shards::Shard;
use shards::wal::Manifest;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// Batches are applied until they add up to this size, then the event loop continues.
const APPLY_BYTES: usize = 256 << 10;
/// Keys freed per iteration. Enough to keep up with [`APPLY_BYTES`] of short-lived keys.
const EXPIRY_BUDGET: usize = 8192;
/// If catching up stalls for this long, the users replayed so far take effect, so that an operator
/// can log in.
const STALLED_NS: u64 = 2_000_000_000;
const REPLACE_ADVICE: &str = "to replace this node, empty its data directory and start it again";

/// How far a follower's shard has replayed the log that makes its snapshot consistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replay {
    Behind,
    /// It has been behind without progress for [`STALLED_NS`].
    Stalled,
    Consistent,
}

/// One replay in the request order.
pub(crate) struct ReplayProgress {
    /// It ends when this many batches have been applied since startup.
    total: u64,
    inputs: usize,
    bytes: usize,
}

/// Whether a queued input is data, rather than a change of role.
pub(super) fn is_replayed(input: &CoreInput) -> bool {
    matches!(
        input,
        CoreInput::Event(Event::Apply(_)) | CoreInput::Stream(_)
    )
}

/// Whether it is a batch: all cores get it, and replay it at one place in the request order.
fn is_ordered(input: &CoreInput) -> bool {
    match input {
        CoreInput::Stream(input) => matches!(input, StreamInput::Cut { .. }),
        _ => true,
    }
}

fn input_bytes(input: &CoreInput) -> usize {
    match input {
        CoreInput::Event(Event::Apply(batch)) => {
            let payloads = batch.payloads.iter();
            payloads.map(|payload| payload.bytes.len()).sum()
        }
        CoreInput::Stream(input) => input.bytes(),
        _ => 0,
    }
}

/// Starts to read the cold values that an input needs. Returns whether they are all there.
fn prefetch_input(input: &CoreInput, shard: &Shard, partitions: &Range<u16>) -> bool {
    match input {
        CoreInput::Event(Event::Apply(batch)) => prefetch(&batch.payloads, shard, partitions),
        CoreInput::Stream(StreamInput::Cut { payloads, .. }) => {
            prefetch(payloads.iter().map(|each| &each.payload), shard, partitions)
        }
        _ => true,
    }
}

impl Context<'_> {
    /// Turns an unload into the load of its snapshot.
    pub(crate) fn begin_load(&mut self, server: Arc<impl Server>) {
        let Some(Transition::Unload(snapshot)) = self.member.transition.take() else {
            unreachable!("a load follows an unload")
        };
        self.member.sections.cancel(&mut self.state);
        self.wal.replicated_mut().index =
            snapshot.as_ref().map_or(0, |snapshot| snapshot.start_index);
        let directory = DataDir::new(
            self.state
                .settings
                .dir
                .clone()
                .expect("a member has a data directory"),
        );
        let folder = snapshot.map(|snapshot| directory.root().join(snapshot.dir));
        let partitions = self.placement.partitions_of(self.id);
        // Later on, the replication shard may be sending an older snapshot, and deletes it itself.
        let cleans_up = folder.is_some()
            && !std::mem::replace(&mut self.member.has_loaded, true)
            && self.id == CoreId(0);
        let task = Task::new(FileOwner::Load, |task| async move {
            let manifest = load_snapshot(
                &task,
                &directory,
                folder.as_deref(),
                partitions,
                server.recovery(),
            )
            .await?;
            if let Some(folder) = folder.filter(|_| cleans_up && server.snapshots().begun() == 0)
                && let Err(error) = delete_superseded(&task, &directory, &folder).await
            {
                tracing::warn!("cannot delete superseded files: {error}");
            }
            Ok(manifest)
        });
        self.member.transition = Some(Transition::Load(
            task.numbered_from((self.member.transitions % (1 << 23) + 1) << 32),
        ));
    }

    /// Loads the next slice. Returns the result once the task has ended.
    pub(crate) fn step_load(
        &mut self,
        kernel: &mut impl Kernel,
    ) -> Option<Result<Option<Manifest>, RecoveryError>> {
        let Some(Transition::Load(task)) = &mut self.member.transition else {
            unreachable!("only a load has this step")
        };
        as_leader(&mut self.state, |state| {
            task.step(kernel, state, self.now.wall.0)
        })
    }

    /// Takes the result of [`Context::step_load`], and starts to catch up.
    pub(crate) fn finish_load(&mut self, loaded: Result<Option<Manifest>, RecoveryError>) {
        match loaded {
            Ok(manifest) => {
                let log = self.wal.replicated_mut();
                log.positions.borrow_mut().applied = Position::all_after(manifest.as_ref());
                if !self.member.is_async || manifest.is_some() {
                    self.snapshots.note_loaded(
                        log.index,
                        manifest.map_or(0, |manifest| manifest.created_ms),
                    );
                }
                if self.member.is_async {
                    let first = self.placement.partitions_of(self.id).start;
                    self.member.full_sync = Some(SectionLoader::starting_at(first));
                    self.member.has_new_definitions = true;
                }
                self.member.changed = Changed {
                    system_records: true,
                    cluster_map: true,
                    libraries: true,
                    databases: true,
                    clock: false,
                };
                // The snapshot may be from after a reset of the clock.
                self.state.shard.rewind_expiry();
                self.member.progress_at = self.now.monotonic;
                self.set_role(Role::CatchingUp);
                self.send(Request::Loaded);
            }
            Err(RecoveryError::Damaged(damage)) => {
                self.wal.fail(format!(
                    "{} is damaged at byte {}: {}; {REPLACE_ADVICE}",
                    damage.file.display(),
                    damage.at,
                    damage.why
                ));
            }
            Err(error) => self.wal.fail(error.to_string()),
        }
    }

    /// Reports the batches at the front of the queue as ready. The last core to do so gets their
    /// total, and must give them a place in the global request order, so that a read of several
    /// shards sees each batch on all of them or on none.
    pub(crate) fn offer_batches(&mut self) -> Option<u64> {
        self.member.awaits_disk = false;
        if self.member.transition.is_some() || self.member.events.is_empty() {
            return None;
        }
        let mut offered = self.member.batches_applied;
        let mut bytes = 0;
        let mut is_ready = true;
        for input in self.member.replayable() {
            if bytes >= APPLY_BYTES {
                break;
            }
            bytes += input_bytes(input);
            // An offer is never withdrawn. A batch that needs the disk holds up those after it,
            // whose reads start too.
            is_ready &= offered < self.member.batches_offered || self.is_ready_for(input);
            offered += u64::from(is_ready && is_ordered(input));
        }
        self.member.awaits_disk = !is_ready;
        if std::mem::replace(&mut self.member.batches_offered, offered) == offered
            || self.is_stopping
        {
            return None;
        }
        self.set
            .progress(self.id)
            .batches_offered
            .store(offered, SeqCst);
        let total = self
            .set
            .cores
            .iter()
            .map(|core| core.batches_offered.load(SeqCst))
            .min()
            .unwrap_or(0);
        (self.set.batches_ordered.fetch_max(total, SeqCst) < total).then_some(total)
    }

    /// Whether replaying an input needs no wait for the disk. Starts the reads that it needs.
    fn is_ready_for(&self, input: &CoreInput) -> bool {
        let shard = &*self.state.shard;
        let partitions = self.placement.partitions_of(self.id);
        !shard.spills() || (prefetch_input(input, shard, &partitions) && !shard.is_spill_behind())
    }

    /// If the next input concerns only this core and is ready, returns the total with which the
    /// caller must schedule a replay here. No other core takes part.
    pub(crate) fn claim_own_replay(&mut self) -> Option<u64> {
        let next = self.member.replayable().next()?;
        let may_replay = !is_ordered(next)
            && !self.member.is_replay_scheduled
            && self.member.transition.is_none()
            && !self.is_stopping
            && self.is_ready_for(next);
        self.member.is_replay_scheduled |= may_replay;
        may_replay.then_some(self.member.batches_applied)
    }

    /// Starts a replay of the inputs up to the batch number `total`.
    pub(crate) fn begin_replay(&mut self, total: u64) -> ReplayProgress {
        self.member.is_replay_scheduled = false;
        ReplayProgress {
            total,
            inputs: 0,
            bytes: 0,
        }
    }

    /// Applies the next input, if it belongs to this replay. Returns whether it did; the event loop
    /// must then run the key hooks.
    pub(crate) fn apply_next(&mut self, progress: &mut ReplayProgress) -> bool {
        let Some(next) = self.member.replayable().next() else {
            return false;
        };
        // Inputs of this core alone may follow the last batch, within the budget.
        let is_included = self.member.batches_applied < progress.total
            || !is_ordered(next) && progress.bytes < APPLY_BYTES && self.is_ready_for(next);
        if !is_included || !self.has_shard || self.member.transition.is_some() {
            return false;
        }
        let input = self.member.events.pop_front().expect("it was inspected");
        let applied = match &input {
            CoreInput::Event(Event::Apply(batch)) => self.apply_batch(batch),
            CoreInput::Stream(input) => self
                .apply_stream(input)
                .map_err(|why| format!("cannot replay the leader's stream: {why}")),
            _ => unreachable!("it is not replayed"),
        };
        if let Err(error) = applied {
            self.set_role(Role::Unloaded);
            self.member.events.clear();
            let advice = match self.member.is_async {
                true => "start it again for a full sync",
                false => REPLACE_ADVICE,
            };
            self.wal.fail(format!(
                "{error}; upgrade this node if the leader is newer; otherwise, {advice}"
            ));
            progress.inputs = 0;
            return false;
        }
        self.member.batches_applied += u64::from(is_ordered(&input));
        progress.inputs += 1;
        progress.bytes += input_bytes(&input);
        true
    }

    fn apply_batch(&mut self, batch: &Batch) -> Result<(), String> {
        let partitions = self.placement.partitions_of(self.id);
        let log = self.wal.replicated_mut();
        let applied = as_leader(&mut self.state, |state| {
            apply(
                batch,
                state.shard,
                state.settings.pack_limits,
                &partitions,
                &mut log.positions.borrow_mut().applied,
                &mut self.member.changed,
            )
        });
        applied.map_err(|error| error.to_string())?;
        let slots = self.placement.slots_of(self.id);
        log.index = batch.index;
        for payload in batch
            .payloads
            .iter()
            .filter(|payload| slots.contains(&payload.slots.start))
        {
            log.count(payload);
            if self.member.is_loading() {
                self.loading.note_progress(
                    payload.bytes.len() as u64,
                    payload.last_lsn.0 + 1 - payload.first_lsn.0,
                );
            }
        }
        Ok(())
    }

    /// Reports what a replay has applied to the replication shard or the stream.
    pub(crate) fn finish_replay(&mut self, progress: ReplayProgress) {
        if progress.inputs == 0 {
            return;
        }
        if self.member.role == Role::Unloaded {
            self.set_role(Role::CatchingUp);
        }
        self.member.progress_at = self.now.monotonic;
        self.member.has_expiry_work = true;
        let index = self.wal.replicated_mut().index;
        match self.set.stream() {
            Some(stream) => stream.note_applied(self.id.0, progress.inputs),
            None => self.send(Request::Applied(index)),
        }
    }

    /// Drops what this follower has logged. Returns false if that included a write, which is fatal.
    pub(crate) fn discard_log(&mut self) -> bool {
        let had_writes = self.wal.replicated_mut().discard(self.state.wal_buffer);
        if had_writes {
            self.wal.fail(
                "a follower executed a write; restart it to reload the replicated data".to_owned(),
            );
        }
        !had_writes
    }

    /// `None` while the shard is unloaded or transferred.
    pub(crate) fn poll_replay(&mut self) -> Option<Replay> {
        if self.member.role == Role::Unloaded || !self.has_shard {
            self.member.has_expiry_work &= self.member.role != Role::Unloaded;
            None
        } else if self.wal.replicated_mut().index >= self.member.ready_index {
            Some(Replay::Consistent)
        } else {
            Some(
                if self.now.monotonic.since(self.member.progress_at) >= STALLED_NS {
                    Replay::Stalled
                } else {
                    Replay::Behind
                },
            )
        }
    }

    /// Publishes the index of a consistent shard, and ends catching up once all cores have.
    pub(crate) fn publish_consistent(&mut self) {
        self.publish_index();
        if self.member.role == Role::CatchingUp && !self.set.is_loading() {
            self.set_role(Role::Follower);
        }
    }

    /// Frees what has expired by the leader's logged clock, and flushed databases. Returns whether
    /// it ran.
    pub(crate) fn free_expired(&mut self) -> bool {
        if !self.member.has_expiry_work {
            return false;
        }
        let (clock_ms, _) = self.replayed_clocks();
        let before = (self.expired_count(), self.state.shard.backlog());
        as_leader(&mut self.state, |state| {
            state.shard.tick(clock_ms, EXPIRY_BUDGET)
        });
        let shard = &self.state.shard;
        self.member.has_expiry_work =
            (self.expired_count(), shard.backlog()) != before || shard.next_deadline().is_some();
        true
    }

    /// The earliest and latest logged clock of this core's partitions.
    pub(super) fn replayed_clocks(&mut self) -> (u64, u64) {
        let positions = self.wal.replicated_mut().positions.borrow();
        let clocks = self
            .placement
            .partitions_of(self.id)
            .map(|partition| positions.applied[usize::from(partition)].clock_ms);
        clocks.fold((u64::MAX, 0), |(earliest, latest), clock_ms| {
            (earliest.min(clock_ms), latest.max(clock_ms))
        })
    }
}

impl ReplicaSet {
    /// Announces that core 0 has published replicated users, namespaces or settings.
    pub(crate) fn announce_definitions(&self) {
        self.definitions_version.fetch_add(1, SeqCst);
    }
}

impl Member {
    /// The queued inputs before the next change of role.
    fn replayable(&self) -> impl Iterator<Item = &CoreInput> {
        self.events.iter().take_while(|input| is_replayed(input))
    }

    /// Whether replay up to `total` batches must wait for cold values. Starts their reads.
    ///
    /// The values were in memory when this core offered the batches, but some may have been spilled
    /// while it waited for the other cores.
    pub(crate) fn replay_awaits_disk(
        &self,
        total: u64,
        shard: &Shard,
        partitions: &Range<u16>,
    ) -> bool {
        let mut unapplied = total.saturating_sub(self.batches_applied);
        let mut is_ready = true;
        for input in self.replayable() {
            if unapplied == 0 {
                break;
            }
            is_ready &= prefetch_input(input, shard, partitions);
            unapplied -= u64::from(is_ordered(input));
        }
        !is_ready
    }

    /// Whether definitions were announced since the last call. The caller must then apply the
    /// newest settings.
    pub(crate) fn adopts_definitions(&mut self, set: &ReplicaSet) -> bool {
        let version = set.definitions_version.load(SeqCst);
        std::mem::replace(&mut self.definitions_version, version) != version
    }
}

/// Runs `change` with the shard behaving as the leader's did. The event loop must run the key hooks
/// next.
pub(super) fn as_leader<R>(
    state: &mut ShardState<'_>,
    change: impl FnOnce(&mut ShardState<'_>) -> R,
) -> R {
    state.shard.set_passive(false);
    state.shard.record_propagation(false);
    let result = change(state);
    state.shard.set_passive(true);
    state.shard.drain_expired(&mut |_, _| {});
    state.shard.drain_expired_fields(&mut |_| {});
    result
}
