//! Snapshot state shared by all cores: requests, progress and the last result.

use super::Coverage;
use super::writer::Written;
use base::slot_map::SlotMap;
use config::durability::DurabilityPolicy;
use config::settings::Settings;
use shards::wal::{Generation, Lsn, Manifest, StreamId};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Snapshot state shared by all cores.
#[derive(Default)]
pub struct Snapshots {
    /// The number of snapshots started. Every core takes part in each.
    begun: AtomicU64,
    /// The number of snapshots finished or failed.
    ended: AtomicU64,
    /// Mirrors `Progress::failure`, so that the request path needs no lock.
    failed: AtomicBool,
    cancelled: AtomicBool,
    wanted: AtomicBool,
    /// The requested snapshot is a WAL rewrite.
    rewrites: AtomicBool,
    /// A client or a shutdown has asked for the requested snapshot.
    is_save: AtomicBool,
    /// See [`Snapshots::holds_unlogged_data`].
    holds_unlogged_data: AtomicBool,
    /// The base snapshot needed after logging was enabled on existing data: its number, `u64::MAX`
    /// until it is requested, or 0 if none is needed.
    base: AtomicU64,
    /// The replication shard has asked for a snapshot.
    compaction: AtomicBool,
    coordination: Mutex<Coordination>,
}

/// The results that the cores exchange.
#[derive(Default)]
struct Coordination {
    /// The data directory has been recovered.
    open: bool,
    current: Option<InProgress>,
    /// Retained snapshots, oldest first.
    kept: Vec<Arc<RetainedSnapshot>>,
    id_next: u64,
    progress: Progress,
}

/// The snapshot that is being made.
#[derive(Default)]
struct InProgress {
    id: u64,
    /// The snapshot is a WAL rewrite.
    rewrites: bool,
    /// See [`Coverage::Unlogged`].
    has_cut: bool,
    /// Cores that wait for the cut.
    ready_for_cut: u16,
    prepared: Vec<(StreamId, Lsn)>,
    written: Vec<Written>,
    failure: Option<String>,
    /// Cores whose part failed or was cancelled.
    given_up: u16,
    /// The oldest retained snapshot, set when this one commits.
    floor: Option<Arc<RetainedSnapshot>>,
    /// Cores that have removed their obsolete WAL segments.
    compacted: u16,
    /// The Raft log refers to the snapshot.
    is_recorded: bool,
    /// A command has cancelled it, which is no failure of the disk.
    is_withdrawn: bool,
}

/// The output of all cores.
pub(crate) struct CoreOutputs {
    pub(crate) files: Vec<Written>,
    /// The LSN at which each WAL continues the snapshot.
    pub(crate) log_start: Vec<(StreamId, Lsn)>,
}

/// The metadata of a retained snapshot that compaction needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetainedSnapshot {
    pub(crate) id: u64,
    pub(crate) generation: Generation,
    pub(crate) log_start: Vec<(StreamId, Lsn)>,
}

/// Snapshot status for `INFO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The time of the last successful snapshot in Unix milliseconds, or 0.
    pub saved_ms: u64,
    /// The start of the snapshot in progress, on the entry clock.
    pub begun_ms: Option<u64>,
    /// How long the last one took.
    pub took_ms: Option<u64>,
    /// Why the last one failed, if it did.
    pub failure: Option<String>,
    /// Snapshots completed since startup.
    pub count: u64,
}

impl RetainedSnapshot {
    /// Extracts the metadata from a manifest.
    pub(crate) fn of(manifest: &Manifest) -> RetainedSnapshot {
        RetainedSnapshot {
            id: manifest.id,
            generation: crate::recovery::generation_of(manifest),
            log_start: manifest.log_start.clone(),
        }
    }
}

impl Snapshots {
    fn coordination(&self) -> MutexGuard<'_, Coordination> {
        self.coordination
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Enables snapshots after recovery. `found` lists the retained ones, newest first, and
    /// `id_next` is the next ID.
    pub(crate) fn open(&self, found: &[Manifest], id_next: u64) {
        let mut coordination = self.coordination();
        coordination.open = true;
        coordination.kept = found
            .iter()
            .rev()
            .map(|manifest| Arc::new(RetainedSnapshot::of(manifest)))
            .collect();
        coordination.id_next = id_next;
        coordination.progress.saved_ms = found.first().map_or(0, |newest| newest.created_ms);
    }

    /// Requests a snapshot and returns its number, counted from 1 since startup. `None` if one is
    /// already requested or in progress, or there is no data directory.
    pub fn want(&self, rewrites: bool) -> Option<u64> {
        self.request(rewrites, !rewrites)
    }

    /// Like [`Snapshots::want`], for a snapshot that no client has asked for.
    pub(super) fn want_automatic(&self) {
        self.request(false, false);
    }

    fn request(&self, rewrites: bool, is_save: bool) -> Option<u64> {
        let coordination = self.coordination();
        if !coordination.open
            || coordination.current.is_some()
            || self.wanted.load(Ordering::Acquire)
        {
            return None;
        }
        self.rewrites.store(rewrites, Ordering::Release);
        self.is_save.store(is_save, Ordering::Release);
        self.wanted.store(true, Ordering::Release);
        Some(self.begun() + 1)
    }

    /// Schedules another snapshot if the current one is of the other kind (save or WAL rewrite),
    /// and returns whether it is. One that has not started yet serves as both.
    pub fn want_next(&self, rewrites: bool) -> bool {
        let coordination = self.coordination();
        let purpose = match &coordination.current {
            Some(current) => current.rewrites,
            None if self.wanted.load(Ordering::Acquire) => self.rewrites.load(Ordering::Acquire),
            None => return false,
        };
        if purpose == rewrites {
            return false;
        }
        self.is_save.fetch_or(!rewrites, Ordering::AcqRel);
        if coordination.current.is_some() {
            self.rewrites.store(rewrites, Ordering::Release);
            self.wanted.store(true, Ordering::Release);
        }
        true
    }

    /// Notes that logging was enabled on unlogged data. The WAL is usable only once a base snapshot
    /// contains that data.
    pub fn need_base(&self) {
        self.base.store(u64::MAX, Ordering::Release);
    }

    /// Whether a base snapshot is still needed.
    pub fn needs_base(&self) -> bool {
        self.base.load(Ordering::Acquire) != 0
    }

    /// Whether a base snapshot is needed but not yet requested.
    pub(crate) fn has_no_base(&self) -> bool {
        self.base.load(Ordering::Acquire) == u64::MAX
    }

    /// Requests the base snapshot, once every core logs. A snapshot in progress started too early
    /// to serve as one.
    pub fn want_base(&self) {
        let coordination = self.coordination();
        let is_unannounced = coordination.current.is_some() && self.begun() == self.ended();
        self.base.store(
            self.begun() + 1 + u64::from(is_unannounced),
            Ordering::Release,
        );
        self.rewrites.store(true, Ordering::Release);
        self.wanted.store(true, Ordering::Release);
    }

    /// The number of snapshots started.
    pub fn begun(&self) -> u64 {
        self.begun.load(Ordering::Acquire)
    }

    /// The number of snapshots finished or failed.
    pub fn ended(&self) -> u64 {
        self.ended.load(Ordering::Acquire)
    }

    /// Whether snapshot `number`, which has begun, has finished or failed.
    pub(super) fn has_ended(&self, number: u64) -> bool {
        // `end` can advance both counters, and holds the lock meanwhile.
        let _coordination = self.coordination();
        self.ended() >= number
    }

    /// Fails the snapshot in progress, unless all its files are complete.
    pub fn cancel(&self, why: &str) {
        if let Some(current) = &mut self.coordination().current {
            current.failure.get_or_insert_with(|| why.to_owned());
            self.cancelled.store(true, Ordering::Release);
        }
    }

    /// Cancels a save in progress, for `BGSAVE CANCEL`. Returns whether there was one. A WAL
    /// rewrite goes on.
    pub fn withdraw(&self) -> bool {
        let mut coordination = self.coordination();
        let current = coordination.current.as_mut();
        let Some(save) = current.filter(|current| !current.rewrites && current.floor.is_none())
        else {
            return false;
        };
        self.withdraw_because(save, "cancelled by BGSAVE CANCEL");
        true
    }

    fn withdraw_because(&self, current: &mut InProgress, why: &str) {
        current.is_withdrawn |= current.failure.is_none();
        current.failure.get_or_insert_with(|| why.to_owned());
        self.cancelled.store(true, Ordering::Release);
    }

    /// Fails the snapshot in progress, whose cut one core has lost.
    pub(super) fn note_cut_lost(&self) {
        if let Some(current) = &mut self.coordination().current {
            self.withdraw_because(
                current,
                "a large database was flushed, swapped or moved meanwhile",
            );
        }
    }

    /// Call when a namespace gains or loses its WAL. A snapshot without a cut relies on that.
    pub fn note_logging_changed(&self) {
        let mut coordination = self.coordination();
        if let Some(current) = coordination
            .current
            .as_mut()
            .filter(|current| !current.has_cut)
        {
            self.withdraw_because(
                current,
                "the durability of a namespace was changed meanwhile",
            );
        }
    }

    /// Whether a start would load data into a namespace that has no WAL. That data is outdated
    /// unless a shutdown saves it again.
    pub(super) fn holds_unlogged_data(&self) -> bool {
        self.holds_unlogged_data.load(Ordering::Acquire)
    }

    pub(crate) fn note_unlogged_data(&self) {
        self.holds_unlogged_data.store(true, Ordering::Release);
    }

    /// Whether the snapshot in progress has a cut.
    pub(super) fn has_cut(&self) -> bool {
        self.coordination()
            .current
            .as_ref()
            .is_some_and(|current| current.has_cut)
    }

    /// Reports that one core waits for the cut. Returns whether it is the last.
    pub(super) fn report_ready_for_cut(&self, placement: SlotMap) -> bool {
        self.coordination().current.as_mut().is_some_and(|current| {
            current.ready_for_cut += 1;
            current.ready_for_cut == placement.core_count()
        })
    }

    /// Asks for a snapshot so that the Raft log can be purged.
    pub fn request_compaction(&self) {
        self.compaction
            .store(!self.is_in_progress(), Ordering::Release);
    }

    pub(super) fn take_compaction_request(&self) -> bool {
        self.compaction.swap(false, Ordering::AcqRel)
    }

    /// Notes that the Raft log refers to the snapshot in progress.
    pub fn set_recorded(&self) {
        if let Some(current) = &mut self.coordination().current {
            current.is_recorded = true;
        }
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.coordination()
            .current
            .as_ref()
            .is_some_and(|current| current.is_recorded)
    }

    /// Notes that a member has loaded the snapshot at a log index. IDs continue after the index, so
    /// that backups do not see one reused after an installed snapshot has replaced all local ones.
    pub fn note_loaded(&self, index: u64, created_ms: u64) {
        let mut coordination = self.coordination();
        coordination.id_next = coordination.id_next.max(index + 1);
        coordination.progress.saved_ms = created_ms;
    }

    /// Whether the snapshot in progress is cancelled.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
    }

    /// Whether `stop-writes-on-bgsave-error` currently rejects writes.
    #[inline]
    pub fn blocks_writes(&self, settings: &Settings) -> bool {
        settings.stops_writes_on_save_error
            && self.failed.load(Ordering::Acquire)
            && !settings.is_async_group()
            && (settings.snapshots_unlogged_data() || self.needs_base())
    }

    /// Whether a snapshot is in progress.
    pub fn is_in_progress(&self) -> bool {
        self.coordination().current.is_some()
    }

    /// The status for `INFO`.
    pub fn progress(&self) -> Progress {
        self.coordination().progress.clone()
    }

    /// Starts the requested snapshot, if any, and returns its ID. It is announced once its
    /// directory exists. `policy` is that of the log on the disk.
    pub(crate) fn begin(
        &self,
        now_ms: u64,
        policy: &DurabilityPolicy,
        settings: &Settings,
    ) -> Option<(u64, Coverage)> {
        if !self.wanted.load(Ordering::Acquire) {
            return None;
        }
        let mut coordination = self.coordination();
        self.wanted.store(false, Ordering::Release);
        let id = coordination.id_next;
        coordination.id_next += 1;
        let rewrites = self.rewrites.load(Ordering::Acquire);
        // Without a log to rewrite, that command can only mean a save.
        let is_save = self.is_save.swap(false, Ordering::AcqRel) || (rewrites && !policy.logs());
        // A snapshot that only shortens the WAL must not make a cache return after a crash.
        let has_cut = !policy.logs_all()
            && (is_save
                || settings.is_async_group()
                || settings.snapshots_unlogged_data()
                || self.holds_unlogged_data());
        coordination.current = Some(InProgress {
            id,
            rewrites,
            has_cut,
            ..InProgress::default()
        });
        coordination.progress.begun_ms = Some(now_ms);
        self.cancelled.store(false, Ordering::Release);
        Some((
            id,
            if has_cut {
                Coverage::Unlogged
            } else {
                Coverage::Logged
            },
        ))
    }

    /// Makes every core join the snapshot. Its directory must exist.
    pub(crate) fn announce(&self) {
        self.begun.fetch_add(1, Ordering::Release);
    }

    /// Whether the snapshot in progress is a WAL rewrite.
    pub(super) fn is_rewrite(&self) -> bool {
        self.coordination()
            .current
            .as_ref()
            .is_some_and(|current| current.rewrites)
    }

    /// The ID of the snapshot in progress.
    pub(crate) fn id(&self) -> Option<u64> {
        Some(self.coordination().current.as_ref()?.id)
    }

    /// Reports that one core's WAL has no incomplete cross-shard write before `from`.
    pub(crate) fn report_prepared(&self, stream: StreamId, from: Lsn) {
        if let Some(current) = &mut self.coordination().current {
            current.prepared.push((stream, from));
        }
    }

    /// Whether every core is prepared.
    pub(crate) fn all_prepared(&self, placement: SlotMap) -> bool {
        self.coordination()
            .current
            .as_ref()
            .is_some_and(|current| current.prepared.len() == usize::from(placement.core_count()))
    }

    /// Reports that one core's file is complete, and that all writes in it are durable in the WAL.
    pub(crate) fn report_written(&self, written: Written) {
        if let Some(current) = &mut self.coordination().current {
            current.written.push(written);
        }
    }

    /// Reports that one core's file failed or was cancelled. The first reason is kept.
    pub(crate) fn give_up(&self, why: Option<String>) {
        if let Some(current) = &mut self.coordination().current {
            current.given_up += 1;
            current.failure = current.failure.take().or(why);
        }
        self.cancelled.store(true, Ordering::Release);
    }

    /// Once every core has finished or given up, takes the files and WAL start positions, or
    /// returns the failure.
    pub(crate) fn take_written(&self, placement: SlotMap) -> Option<Result<CoreOutputs, String>> {
        let mut coordination = self.coordination();
        let current = coordination.current.as_mut()?;
        let cores = usize::from(placement.core_count());
        if current.written.len() + usize::from(current.given_up) < cores {
            return None;
        }
        match &current.failure {
            Some(why) => Some(Err(why.clone())),
            None => Some(Ok(CoreOutputs {
                files: std::mem::take(&mut current.written),
                log_start: std::mem::take(&mut current.prepared),
            })),
        }
    }

    /// Records a durable snapshot, retains the newest `keep`, and publishes the oldest of those to
    /// all cores.
    pub(crate) fn commit(&self, manifest: &Manifest, keep: usize) -> Arc<RetainedSnapshot> {
        let mut coordination = self.coordination();
        coordination
            .kept
            .push(Arc::new(RetainedSnapshot::of(manifest)));
        let over = coordination.kept.len().saturating_sub(keep.max(1));
        coordination.kept.drain(..over);
        let floor = coordination
            .kept
            .first()
            .expect("one was just pushed")
            .clone();
        if let Some(current) = &mut coordination.current {
            current.floor = Some(floor.clone());
            self.holds_unlogged_data
                .fetch_or(current.has_cut, Ordering::AcqRel);
        }
        coordination.progress.saved_ms = manifest.created_ms;
        coordination.progress.count += 1;
        if self.begun() >= self.base.load(Ordering::Acquire) {
            self.base.store(0, Ordering::Release);
        }
        floor
    }

    /// The oldest retained snapshot, once the one in progress is durable.
    pub(crate) fn floor(&self) -> Option<Arc<RetainedSnapshot>> {
        self.coordination().current.as_ref()?.floor.clone()
    }

    /// Reports that one core has deleted its obsolete WAL segments.
    pub(crate) fn report_compacted(&self) {
        if let Some(current) = &mut self.coordination().current {
            current.compacted += 1;
        }
    }

    /// Whether every core has deleted its obsolete WAL segments.
    pub(crate) fn all_compacted(&self, placement: SlotMap) -> bool {
        self.coordination()
            .current
            .as_ref()
            .is_some_and(|current| current.compacted == placement.core_count())
    }

    /// Ends the snapshot in progress. `announced` is whether the other cores knew of it.
    pub(crate) fn end(&self, failure: Option<String>, announced: bool, now_ms: u64) {
        let mut coordination = self.coordination();
        let ended = coordination.current.take();
        let begun_ms = coordination.progress.begun_ms.take().unwrap_or(now_ms);
        coordination.progress.took_ms = Some(now_ms.saturating_sub(begun_ms));
        if failure.is_none() || !ended.is_some_and(|ended| ended.is_withdrawn) {
            self.failed.store(failure.is_some(), Ordering::Release);
        }
        coordination.progress.failure = failure;
        if !announced {
            self.begun.fetch_add(1, Ordering::Release);
        }
        self.ended.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(snapshots: &Snapshots) -> Option<u64> {
        let begun = snapshots.begin(0, &DurabilityPolicy::default(), &Settings::default());
        begun.map(|(id, _)| id)
    }

    #[test]
    fn a_withdrawn_save_is_no_disk_failure() {
        let snapshots = Snapshots::default();
        snapshots.open(&[], 1);
        assert!(!snapshots.withdraw());
        snapshots.want(false);
        begin(&snapshots);
        assert!(snapshots.withdraw() && snapshots.is_cancelled());
        snapshots.end(Some("cancelled".to_owned()), true, 0);
        assert!(!snapshots.failed.load(Ordering::Acquire));
        snapshots.want(true);
        begin(&snapshots);
        assert!(!snapshots.withdraw(), "a WAL rewrite goes on");
    }

    #[test]
    fn second_snapshot_is_scheduled_only_for_the_other_kind() {
        let save = false;
        let rewrite = true;
        let snapshots = Snapshots::default();
        assert!(
            snapshots.want(save).is_none() && !snapshots.want_next(rewrite),
            "there is no directory"
        );
        snapshots.open(&[], 1);
        assert_eq!(snapshots.want(save), Some(1));
        assert!(
            snapshots.want_next(rewrite),
            "the pending snapshot serves as both"
        );
        assert_eq!(begin(&snapshots), Some(1));
        assert!(begin(&snapshots).is_none());
        assert!(!snapshots.want_next(save) && snapshots.want(save).is_none());
        assert!(
            snapshots.want_next(rewrite) && snapshots.want_next(rewrite),
            "scheduled after the snapshot in progress"
        );
        snapshots.end(None, true, 0);
        assert_eq!(begin(&snapshots), Some(2));
        assert!(
            !snapshots.want_next(rewrite) && snapshots.want(rewrite).is_none(),
            "a rewrite is already in progress"
        );
        assert!(snapshots.want_next(save));
    }
}
