//! Recovery state shared by all cores: scan results, the replay decision and progress.
//!
//! In each phase, a core publishes its result and waits for the others.

use super::NodeIdentity;
use super::error::RecoveryError;
use super::inventory::Inventory;
use super::log_scan::ScanResult;
use super::report::{ReplayReport, correction_marker, repair_marker};
use crate::mesh::slot_map::{CoreId, SlotMap};
use shards::Db;
use shards::replay::Divergence;
use shards::wal::{Entry, Lsn, PARTITION_ALL, StreamId};
use std::collections::{HashMap, HashSet};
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
    meeting: Mutex<Coordination>,
}

/// The results that the cores exchange.
#[derive(Default)]
struct Coordination {
    home: Option<Arc<Inventory>>,
    /// By attempt: one for each snapshot that is tried.
    rounds: Vec<Round>,
    birth: Option<NodeIdentity>,
    ready: HashSet<CoreId>,
    refusal: Option<RecoveryError>,
    report: ReplayReport,
}

/// One attempt, with one snapshot or with none.
#[derive(Default)]
struct Round {
    surveyed: Vec<ScanResult>,
    /// Cores that have scanned their WALs.
    surveys_done: u16,
    decision: Option<Arc<Decision>>,
    /// Cores that have finished loading the snapshot, successfully or not.
    placed: u16,
    spoiled: Option<RecoveryError>,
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
    /// Namespaces whose entries are skipped from this LSN on, because their base snapshot is missing.
    pub(crate) gaps: Vec<(StreamId, Db, Lsn)>,
}

impl Decision {
    /// Whether replay corrects inaccurate timestamps in a WAL. It must not if a server has already started without the corrections and
    /// logged more, because those later entries depend on the uncorrected state.
    pub(crate) fn corrects(&self, stream: StreamId) -> bool {
        self.dropped.contains(&correction_marker(stream))
            || !self.ends.iter().any(|(later, end)| later.generation > stream.generation && *end > Lsn(1))
    }

    /// Whether `repair` has run since this WAL was written.
    pub(crate) fn is_repaired(&self, stream: StreamId) -> bool {
        self.dropped.iter().any(|marker| marker.0.generation > stream.generation && *marker == repair_marker(marker.0.generation))
    }

    /// Whether an entry does not count: its command is not whole, or its namespace goes on from what is gone. What empties a
    /// namespace counts all the same.
    pub(crate) fn leaves_out(&self, stream: StreamId, lsn: Lsn, entry: &Entry<'_>) -> bool {
        entry.part.is_some_and(|part| self.dropped.contains(&(stream, part.origin, part.number)))
            || (entry.partition != PARTITION_ALL && self.gaps.iter().any(|(of, db, from)| (*of, *db) == (stream, entry.db) && lsn >= *from))
    }
}

impl RecoveryState {
    /// For a server that has nothing to load.
    pub(crate) fn none() -> RecoveryState {
        RecoveryState {
            served: AtomicBool::new(true),
            bytes_total: AtomicU64::new(0),
            bytes_done: AtomicU64::new(0),
            entries_done: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            log_bytes: AtomicU64::new(0),
            meeting: Mutex::default(),
        }
    }

    /// There is something to load. Every core says so before it begins.
    pub(crate) fn begin(&self) {
        self.served.store(false, Ordering::Release);
    }

    /// Whether clients are served: every core has its data, and its log.
    pub fn is_over(&self) -> bool {
        self.served.load(Ordering::Acquire)
    }

    /// Bytes of snapshot and log applied, and those there are. The second is zero until they are known.
    pub fn progress(&self) -> (u64, u64) {
        (self.bytes_done.load(Ordering::Relaxed), self.bytes_total.load(Ordering::Relaxed))
    }

    /// Entries and records applied.
    pub fn entries_done(&self) -> u64 {
        self.entries_done.load(Ordering::Relaxed)
    }

    /// Bytes of log that were applied.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// Keys that were there when recovery ended.
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// Why the directory cannot be served, if it cannot.
    pub fn refusal(&self) -> Option<RecoveryError> {
        self.meeting().refusal.clone()
    }

    /// The entries that did not replay as they were executed.
    pub fn report(&self) -> ReplayReport {
        self.meeting().report.clone()
    }

    pub(crate) fn note_divergence(&self, stream: StreamId, lsn: Lsn, divergence: Divergence) {
        self.meeting().report.add(stream, lsn, divergence);
    }

    fn meeting(&self) -> MutexGuard<'_, Coordination> {
        self.meeting.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Ends recovery on all cores. The first reason counts.
    pub(crate) fn refuse(&self, why: RecoveryError) {
        self.meeting().refusal.get_or_insert(why);
    }

    pub(crate) fn note_progress(&self, bytes: u64, entries: u64) {
        self.bytes_done.fetch_add(bytes, Ordering::Relaxed);
        self.entries_done.fetch_add(entries, Ordering::Relaxed);
    }

    pub(crate) fn begin_progress(&self, base_bytes: u64, log_bytes: u64) {
        self.log_bytes.store(log_bytes, Ordering::Relaxed);
        self.bytes_done.store(0, Ordering::Relaxed);
        self.entries_done.store(0, Ordering::Relaxed);
        self.bytes_total.store(base_bytes + log_bytes, Ordering::Relaxed);
    }

    /// Whether it takes but a moment, as far as anybody knows: nothing was found that has to be read.
    pub(crate) fn is_short(&self) -> bool {
        let meeting = self.meeting();
        meeting.refusal.is_none() && meeting.home.as_ref().is_none_or(|home| home.is_new())
    }

    pub(crate) fn tell_home(&self, home: Inventory) {
        self.meeting().home = Some(Arc::new(home));
    }

    /// What core 0 found in the directory.
    pub(crate) fn home(&self) -> Option<Result<Arc<Inventory>, Refused>> {
        let meeting = self.meeting();
        said(&meeting, meeting.home.clone())
    }

    /// One core has looked at its streams.
    pub(crate) fn tell_surveyed(&self, attempt: usize, surveyed: Vec<ScanResult>) {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        round.surveyed.extend(surveyed);
        round.surveys_done += 1;
    }

    /// All cores' streams, once all have looked; for the one core that decides.
    pub(crate) fn take_surveyed(&self, attempt: usize, placement: SlotMap) -> Option<Result<Vec<ScanResult>, Refused>> {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        let all = (round.surveys_done == placement.core_count()).then(|| std::mem::take(&mut round.surveyed));
        said(&meeting, all)
    }

    pub(crate) fn tell_decision(&self, attempt: usize, decision: Decision) {
        self.meeting().round(attempt).decision = Some(Arc::new(decision));
    }

    pub(crate) fn decision(&self, attempt: usize) -> Option<Result<Arc<Decision>, Refused>> {
        let mut meeting = self.meeting();
        let decision = meeting.round(attempt).decision.clone();
        said(&meeting, decision)
    }

    /// One core has put its share of the snapshot in place, or found why it cannot be.
    pub(crate) fn tell_placed(&self, attempt: usize, spoiled: Option<RecoveryError>) {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        round.placed += 1;
        round.spoiled = round.spoiled.take().or(spoiled);
    }

    /// Why the snapshot cannot be used, if it cannot, once all cores have tried.
    pub(crate) fn placed(&self, attempt: usize, placement: SlotMap) -> Option<Result<Option<RecoveryError>, Refused>> {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        let spoiled = (round.placed == placement.core_count()).then(|| round.spoiled.clone());
        said(&meeting, spoiled)
    }

    /// One core has applied its share of the log; `clock_ms` is the latest clock it met.
    pub(crate) fn tell_applied(&self, attempt: usize, clock_ms: u64) {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        round.applied += 1;
        round.clock_ms = round.clock_ms.max(clock_ms);
    }

    /// The latest clock that any core met, once all have applied.
    pub(crate) fn applied(&self, attempt: usize, placement: SlotMap) -> Option<Result<u64, Refused>> {
        let mut meeting = self.meeting();
        let round = meeting.round(attempt);
        let clock_ms = (round.applied == placement.core_count()).then_some(round.clock_ms);
        said(&meeting, clock_ms)
    }

    /// The new generation has begun: it is durable that it has.
    pub(crate) fn tell_birth(&self, birth: NodeIdentity) {
        self.meeting().birth = Some(birth);
    }

    pub(crate) fn birth(&self) -> Option<Result<NodeIdentity, Refused>> {
        let meeting = self.meeting();
        said(&meeting, meeting.birth.clone())
    }

    /// One core has its data, so many keys, and its log. With the last one, all serve.
    pub(crate) fn tell_ready(&self, core: CoreId, keys: u64, placement: SlotMap) {
        self.keys.fetch_add(keys, Ordering::Relaxed);
        let mut meeting = self.meeting();
        meeting.ready.insert(core);
        if meeting.ready.len() == usize::from(placement.core_count()) {
            self.served.store(true, Ordering::Release);
        }
    }
}

/// Recovery was aborted. The failing core has recorded the error.
#[derive(Debug)]
pub(crate) struct Refused;

fn said<T>(meeting: &Coordination, what: Option<T>) -> Option<Result<T, Refused>> {
    if meeting.refusal.is_some() { Some(Err(Refused)) } else { what.map(Ok) }
}

impl Coordination {
    fn round(&mut self, attempt: usize) -> &mut Round {
        if self.rounds.len() <= attempt {
            self.rounds.resize_with(attempt + 1, Round::default);
        }
        &mut self.rounds[attempt]
    }
}
