//! Recovery state shared by all cores: scan results, the replay decision and progress.
//!
//! In each phase, a core publishes its result and waits for the others.

use super::NodeIdentity;
use super::error::RecoveryError;
use super::handovers::Handovers;
use super::inventory::Inventory;
use super::log_scan::ScanResult;
use super::report::{ReplayReport, correction_marker, repair_marker};
use base::slot_map::{CoreId, SlotMap};
use shards::Db;
use shards::replay::Divergence;
use shards::wal::{Entry, Lsn, PARTITION_ALL, StreamId};
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Recovery progress, shared by all cores.
pub struct RecoveryState {
    /// Requests are answered with `LOADING` until this is set.
    served: AtomicBool,
    bytes_total: AtomicU64,
    bytes_done: AtomicU64,
    entries_done: AtomicU64,
    keys: AtomicU64,
    log_bytes: AtomicU64,
    coordination: Mutex<Coordination>,
}

/// The results that the cores exchange.
#[derive(Default)]
struct Coordination {
    inventory: Option<Arc<Inventory>>,
    /// By attempt: one for each snapshot that is tried.
    attempts: Vec<Attempt>,
    identity: Option<NodeIdentity>,
    ready: HashSet<CoreId>,
    refusal: Option<RecoveryError>,
    report: ReplayReport,
    /// In a dry run, whether each spill segment that was read is intact.
    verified: HashMap<PathBuf, bool>,
}

/// One attempt, with one snapshot or with none.
#[derive(Default)]
struct Attempt {
    scans: Vec<ScanResult>,
    /// Cores that have scanned their WALs.
    scans_done: u16,
    decision: Option<Arc<Decision>>,
    /// Cores that have finished loading the snapshot, successfully or not.
    placed: u16,
    snapshot_error: Option<RecoveryError>,
    /// Cores that have finished replay, and the newest timestamp they saw.
    applied: u16,
    clock_ms: u64,
}

/// Which WAL entries to replay.
pub(crate) struct Decision {
    /// The WALs in replay order.
    pub(crate) streams: Vec<ScanResult>,
    /// The exclusive end LSN of each WAL.
    pub(crate) ends: HashMap<StreamId, Lsn>,
    /// Parts of incomplete cross-shard writes: WAL, coordinating core and transaction number.
    pub(crate) dropped: HashSet<(StreamId, u16, u64)>,
    /// Namespaces whose entries are skipped from this LSN on, because their base snapshot is
    /// missing.
    pub(crate) gaps: Vec<(StreamId, Db, Lsn)>,
    /// The values that the cores pass to each other while they replay these entries.
    pub(crate) handovers: Arc<Handovers>,
}

impl Decision {
    /// Whether replay corrects inaccurate timestamps in a WAL. It must not if a server has already
    /// started without the corrections and logged more, because those later entries depend on the
    /// uncorrected state.
    pub(crate) fn corrects(&self, stream: StreamId) -> bool {
        self.dropped.contains(&correction_marker(stream))
            || !self
                .ends
                .iter()
                .any(|(later, end)| later.generation > stream.generation && *end > Lsn(1))
    }

    /// Whether `repair` has run since this WAL was written.
    pub(crate) fn is_repaired(&self, stream: StreamId) -> bool {
        self.dropped.iter().any(|marker| {
            marker.0.generation > stream.generation && *marker == repair_marker(marker.0.generation)
        })
    }

    /// Whether replay skips an entry: its cross-shard write is incomplete, or its namespace lacks a
    /// base snapshot. Entries that flush a namespace still apply.
    pub(crate) fn skips(&self, stream: StreamId, lsn: Lsn, entry: &Entry<'_>) -> bool {
        entry
            .part
            .is_some_and(|part| self.dropped.contains(&(stream, part.origin, part.number)))
            || (entry.partition != PARTITION_ALL
                && self
                    .gaps
                    .iter()
                    .any(|(of, db, from)| (*of, *db) == (stream, entry.db) && lsn >= *from))
    }
}

impl RecoveryState {
    /// For a server that has nothing to load.
    pub fn none() -> RecoveryState {
        RecoveryState {
            served: AtomicBool::new(true),
            bytes_total: AtomicU64::new(0),
            bytes_done: AtomicU64::new(0),
            entries_done: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            log_bytes: AtomicU64::new(0),
            coordination: Mutex::default(),
        }
    }

    /// Marks recovery as in progress. Every core calls this before it starts.
    pub fn begin(&self) {
        self.served.store(false, Ordering::Release);
    }

    /// Whether clients are served: every core has loaded its data and opened its WAL.
    pub fn is_over(&self) -> bool {
        self.served.load(Ordering::Acquire)
    }

    /// The applied and total bytes of snapshot and WAL. The total is zero until it is known.
    pub fn progress(&self) -> (u64, u64) {
        (
            self.bytes_done.load(Ordering::Relaxed),
            self.bytes_total.load(Ordering::Relaxed),
        )
    }

    /// Entries and records applied.
    pub fn entries_done(&self) -> u64 {
        self.entries_done.load(Ordering::Relaxed)
    }

    /// The WAL bytes replayed.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// The number of keys at the end of recovery.
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// The error that stopped recovery, if any.
    pub fn refusal(&self) -> Option<RecoveryError> {
        self.coordination().refusal.clone()
    }

    /// The entries that did not replay as they were executed.
    pub fn report(&self) -> ReplayReport {
        self.coordination().report.clone()
    }

    pub(crate) fn note_divergence(&self, stream: StreamId, lsn: Lsn, divergence: Divergence) {
        self.coordination().report.add(stream, lsn, divergence);
    }

    /// The result of `verify`, or of the first call for this file.
    pub(crate) async fn verify_once<E>(
        &self,
        path: &Path,
        verify: impl Future<Output = Result<bool, E>>,
    ) -> Result<bool, E> {
        if let Some(is_intact) = self.coordination().verified.get(path) {
            return Ok(*is_intact);
        }
        verify.await.inspect(|is_intact| {
            _ = self
                .coordination()
                .verified
                .insert(path.to_owned(), *is_intact)
        })
    }

    fn coordination(&self) -> MutexGuard<'_, Coordination> {
        self.coordination
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Aborts recovery on all cores. The first error is kept.
    pub(crate) fn refuse(&self, why: RecoveryError) {
        self.coordination().refusal.get_or_insert(why);
    }

    pub fn note_progress(&self, bytes: u64, entries: u64) {
        self.bytes_done.fetch_add(bytes, Ordering::Relaxed);
        self.entries_done.fetch_add(entries, Ordering::Relaxed);
    }

    pub(crate) fn begin_progress(&self, base_bytes: u64, log_bytes: u64) {
        self.log_bytes.store(log_bytes, Ordering::Relaxed);
        self.bytes_done.store(0, Ordering::Relaxed);
        self.entries_done.store(0, Ordering::Relaxed);
        self.bytes_total
            .store(base_bytes + log_bytes, Ordering::Relaxed);
    }

    /// Whether recovery is expected to be brief: nothing to load has been found so far.
    pub(crate) fn is_short(&self) -> bool {
        let coordination = self.coordination();
        coordination.refusal.is_none()
            && coordination
                .inventory
                .as_ref()
                .is_none_or(|inventory| inventory.is_new())
    }

    pub(crate) fn publish_inventory(&self, inventory: Inventory) {
        self.coordination().inventory = Some(Arc::new(inventory));
    }

    /// What core 0 found in the directory.
    pub(crate) fn inventory(&self) -> Option<Result<Arc<Inventory>, Refused>> {
        let coordination = self.coordination();
        unless_aborted(&coordination, coordination.inventory.clone())
    }

    /// Publishes one core's WAL scan results.
    pub(crate) fn publish_scans(&self, attempt: usize, scans: Vec<ScanResult>) {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        attempt_state.scans.extend(scans);
        attempt_state.scans_done += 1;
    }

    /// Takes all scan results once every core has published its own. Only core 0 calls this.
    pub(crate) fn take_scans(
        &self,
        attempt: usize,
        placement: SlotMap,
    ) -> Option<Result<Vec<ScanResult>, Refused>> {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        let all = (attempt_state.scans_done == placement.core_count())
            .then(|| std::mem::take(&mut attempt_state.scans));
        unless_aborted(&coordination, all)
    }

    pub(crate) fn publish_decision(&self, attempt: usize, decision: Decision) {
        self.coordination().attempt_state(attempt).decision = Some(Arc::new(decision));
    }

    pub(crate) fn decision(&self, attempt: usize) -> Option<Result<Arc<Decision>, Refused>> {
        let mut coordination = self.coordination();
        let decision = coordination.attempt_state(attempt).decision.clone();
        unless_aborted(&coordination, decision)
    }

    /// Reports that one core has loaded its part of the snapshot, or why it could not.
    pub(crate) fn report_loaded(&self, attempt: usize, snapshot_error: Option<RecoveryError>) {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        attempt_state.placed += 1;
        attempt_state.snapshot_error = attempt_state.snapshot_error.take().or(snapshot_error);
    }

    /// Once all cores have tried to load the snapshot, the error that makes it unusable, if any.
    pub(crate) fn placed(
        &self,
        attempt: usize,
        placement: SlotMap,
    ) -> Option<Result<Option<RecoveryError>, Refused>> {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        let snapshot_error = (attempt_state.placed == placement.core_count())
            .then(|| attempt_state.snapshot_error.clone());
        unless_aborted(&coordination, snapshot_error)
    }

    /// Reports that one core has finished replay. `clock_ms` is the newest timestamp it saw.
    pub(crate) fn report_replayed(&self, attempt: usize, clock_ms: u64) {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        attempt_state.applied += 1;
        attempt_state.clock_ms = attempt_state.clock_ms.max(clock_ms);
    }

    /// The newest timestamp that any core saw, once all have finished replay.
    pub(crate) fn applied(
        &self,
        attempt: usize,
        placement: SlotMap,
    ) -> Option<Result<u64, Refused>> {
        let mut coordination = self.coordination();
        let attempt_state = coordination.attempt_state(attempt);
        let clock_ms =
            (attempt_state.applied == placement.core_count()).then_some(attempt_state.clock_ms);
        unless_aborted(&coordination, clock_ms)
    }

    /// Publishes the new generation, whose manifest is durable.
    pub(crate) fn publish_identity(&self, identity: NodeIdentity) {
        self.coordination().identity = Some(identity);
    }

    pub(crate) fn identity(&self) -> Option<Result<NodeIdentity, Refused>> {
        let coordination = self.coordination();
        unless_aborted(&coordination, coordination.identity.clone())
    }

    /// Reports that one core has loaded `keys` keys and opened its WAL. Serving starts when the
    /// last core reports.
    pub(crate) fn report_ready(&self, core: CoreId, keys: u64, placement: SlotMap) {
        self.keys.fetch_add(keys, Ordering::Relaxed);
        let mut coordination = self.coordination();
        coordination.ready.insert(core);
        if coordination.ready.len() == usize::from(placement.core_count()) {
            // It may hold a large journal.
            coordination.inventory = None;
            self.served.store(true, Ordering::Release);
        }
    }
}

/// Recovery was aborted. The failing core has recorded the error.
#[derive(Debug)]
pub(crate) struct Refused;

fn unless_aborted<T>(coordination: &Coordination, what: Option<T>) -> Option<Result<T, Refused>> {
    if coordination.refusal.is_some() {
        Some(Err(Refused))
    } else {
        what.map(Ok)
    }
}

impl Coordination {
    fn attempt_state(&mut self, attempt: usize) -> &mut Attempt {
        if self.attempts.len() <= attempt {
            self.attempts.resize_with(attempt + 1, Attempt::default);
        }
        &mut self.attempts[attempt]
    }
}
