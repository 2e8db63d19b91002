//! Recovery from the data directory.
//!
//! Every core runs the same [`Task`], synchronizing through [`coordination`]:
//!
//! 1. Core 0 lists the directory ([`inventory`]).
//! 2. The cores scan the WALs in parallel ([`log_scan`]), and core 0 decides where each ends.
//! 3. Each core loads and replays its partitions, which may differ from those it owned before ([`snapshot_load`], [`replay`]).
//! 4. Core 0 records the decision in a new generation manifest. Only then are new entries written.
//!
//! Files of earlier generations are never modified.

mod chunks;
mod coordination;
mod dry_run;
mod error;
mod inventory;
mod log_scan;
mod member;
mod plan;
mod replay;
mod report;
mod snapshot_load;
mod system_records;

pub use coordination::RecoveryState;
pub(crate) use dry_run::{DB_COUNT, dry_run_task};
pub use report::{FAILED_ENTRY_ADVICE, ReplayReport, repair_marker};

pub(crate) use chunks::Chunks;
pub use error::{Damage, Loss, RecoveryError};
pub(crate) use inventory::delete_snapshot;
pub use log_scan::cut_text;
pub(crate) use member::{delete_superseded, load_snapshot};
pub use plan::{History, Missing, RequiredStream, generation_of};

use crate::config::args::human_bytes;
use crate::exec::context::WorkerContext;
use crate::exec::executor::Executor;
use crate::fault_injection::{Bug, planted};
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::persistence::data_dir::DataDir;
use crate::persistence::keyring::Keyring;
use crate::persistence::snapshot::Snapshotter;
use crate::persistence::task::{Outcome, Rest, Task, TaskContext};
use crate::persistence::wal::FileOwner;
use crate::shared_state::SharedState;
use coordination::{Decision, Refused};
use inventory::{Inventory, refuse_missing};
use log_scan::{Reader, ScanResult, Torn};
use netio::{Kernel, MonotonicNs};
use replay::ReplayScope;
use shards::Db;
use shards::wal::{FeatureLevel, Generation, GenerationManifest, Lsn, Manifest, NodeId, Plan, StreamId};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The identity under which a core writes after recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Whose directory it is.
    pub node: NodeId,
    /// The new generation.
    pub generation: Generation,
    /// The lower bound of the entry clock.
    pub clock_ms: u64,
}

/// The result of one core's recovery.
struct Recovered {
    birth: NodeIdentity,
    /// The shard's change counter after loading the snapshot.
    changes_placed: u64,
}

/// One core's recovery under way.
pub(crate) struct Recovery {
    task: Task<Result<Recovered, Refused>>,
    /// Set once the task has finished and the WAL is being opened.
    birth: Option<NodeIdentity>,
    /// This core's WAL is writable. Other cores may not be ready yet.
    is_ready: bool,
    /// When core 0 next logs progress.
    line_next: MonotonicNs,
    started: MonotonicNs,
    /// Requests are delayed instead of getting `LOADING`.
    makes_wait: bool,
    /// Whether this worker has adopted the stored users and namespaces.
    knows_users: bool,
}

/// The interval between progress log lines.
const LINE_NS: u64 = 1_000_000_000;

/// How long requests wait at most for a recovery that seemed to be short.
const WAIT_NS_MAX: u64 = 1_000_000_000;

/// The polling interval while waiting for other cores.
const OTHERS_NS: u64 = 500_000;

/// The inputs of the recovery task.
struct Start {
    desk: TaskContext,
    me: CoreId,
    placement: SlotMap,
    board: Arc<SharedState>,
    directory: DataDir,
    keys: Keyring,
    /// Random bytes for the node ID of a new directory.
    chance: [u8; 16],
    now_ms: u64,
}

impl Recovery {
    /// Begins to recover `directory` on one core of those in `placement`. `chance` names the directory if it is new.
    pub(crate) fn new(
        me: CoreId,
        placement: SlotMap,
        board: Arc<SharedState>,
        directory: DataDir,
        keys: Keyring,
        chance: [u8; 16],
        now: netio::Now,
    ) -> Recovery {
        let task = Task::new(FileOwner::Load, |desk| {
            let start = Start { desk, me, placement, board, directory, keys, chance, now_ms: now.wall.0 };
            async move {
                let loading = start.board.clone();
                start.recover().await.map_err(|failed| match failed {
                    Failed::Here(refusal) => {
                        loading.loading.refuse(refusal);
                        Refused
                    }
                    Failed::There(refused) => refused,
                })
            }
        });
        Recovery {
            task,
            birth: None,
            is_ready: false,
            line_next: MonotonicNs(now.monotonic.0 + LINE_NS),
            started: now.monotonic,
            makes_wait: true,
            knows_users: false,
        }
    }
}

/// Why a core's recovery failed.
enum Failed {
    /// This core hit an error.
    Here(RecoveryError),
    /// Another core hit an error.
    There(Refused),
}

impl From<RecoveryError> for Failed {
    fn from(refusal: RecoveryError) -> Failed {
        Failed::Here(refusal)
    }
}

impl From<Refused> for Failed {
    fn from(refused: Refused) -> Failed {
        Failed::There(refused)
    }
}

impl Start {
    async fn recover(self) -> Result<Recovered, Failed> {
        let loading = &self.board.loading;
        if self.is_first() {
            let level = if self.board.replica_set.is_member() { FeatureLevel::OLDEST } else { FeatureLevel::LATEST };
            let home = Inventory::find(&self.desk, &self.directory, self.chance, self.now_ms, level).await?;
            if !self.board.replica_set.is_member() {
                self.refuse_member_directory().await?;
            }
            loading.tell_home(home);
        }
        let home = self.desk.until(|| loading.home()).await?;
        if self.board.replica_set.is_member() {
            return self.prepare_member(&home).await;
        }
        let reader = Reader { desk: self.desk.clone(), directory: self.directory.clone(), node: home.node, keys: self.keys.clone() };
        let mut attempt = 0;
        let mut spoiled = None;
        let (base, decision, share) = loop {
            let base = home.snapshots.get(attempt);
            let decision = self.decide(attempt, &home, base, spoiled.clone(), &reader).await?;
            self.restore_system_records_early(&reader, base, &decision).await?;
            let share = ReplayScope::new(self.placement.partitions_of(self.me), base);
            let Some(manifest) = base else { break (base, decision, share) };
            let placed = share.place(&reader, manifest, loading).await;
            if let Err(other @ (RecoveryError::Machine(_) | RecoveryError::InUse(_) | RecoveryError::Key { .. })) = placed {
                return Err(other.into());
            }
            loading.tell_placed(attempt, placed.err());
            spoiled = self.desk.until(|| loading.placed(attempt, self.placement)).await?;
            let Some(why) = &spoiled else { break (base, decision, share) };
            if self.is_first() {
                tracing::warn!("snapshot {} is unusable, falling back to the previous one: {why}", manifest.id);
            }
            self.desk.act(clear_shard).await;
            attempt += 1;
        };
        let changes_placed = self.desk.act(|executor| executor.shard.changes()).await;
        let clock_ms = share.apply(&reader, &decision, loading).await?;
        self.restore_system_records().await?;
        loading.tell_applied(attempt, clock_ms);
        let applied_ms = self.desk.until(|| loading.applied(attempt, self.placement)).await?;
        if self.is_first() {
            let surveyed_ms = decision.streams.iter().map(|stream| stream.clock_ms).max().unwrap_or(0);
            let base_ms = base.map_or(0, |base| base.clock_ms);
            let clock_ms = applied_ms.max(surveyed_ms).max(base_ms).max(home.clock_ms());
            // A killed process may have left a snapshot whose name no crash of the machine would leave: it counts among the kept now.
            for kept in &home.snapshots[attempt..] {
                self.desk.sync_directory(&self.directory.snapshot(kept.id)).await.map_err(RecoveryError::from)?;
            }
            home.upgrade_format(&self.desk, &self.directory).await?;
            self.open_generation(&home, &decision, clock_ms).await?;
            self.delete_namespace_file().await?;
            for id in &home.unfinished {
                delete_snapshot(&self.desk, &self.directory, *id).await.map_err(RecoveryError::from)?;
            }
            // A newer one that could not be used is none.
            self.board.snapshots.open(&home.snapshots[attempt..], home.snapshot_next);
            loading.tell_birth(NodeIdentity { node: home.node, generation: home.generation, clock_ms });
        }
        let birth = self.desk.until(|| loading.birth()).await?;
        Ok(Recovered { birth, changes_placed })
    }

    /// Whether this is the core that decides for all.
    fn is_first(&self) -> bool {
        self.me == CoreId(0)
    }

    /// Reads all that is needed, divided over the cores, and decides where it ends.
    async fn decide(
        &self,
        attempt: usize,
        home: &Inventory,
        base: Option<&Manifest>,
        spoiled: Option<RecoveryError>,
        reader: &Reader,
    ) -> Result<Arc<Decision>, Failed> {
        let loading = &self.board.loading;
        let needed = home.needed(&self.directory, base, spoiled.clone())?;
        let mut mine = Vec::new();
        for stream in needed.iter().skip(usize::from(self.me.0)).step_by(usize::from(self.placement.core_count())) {
            mine.push(reader.survey(stream).await?);
        }
        loading.tell_surveyed(attempt, mine);
        if self.is_first() {
            let surveyed = self.desk.until(|| loading.take_surveyed(attempt, self.placement)).await?;
            if let Some(missing) = home.history.robbed(surveyed.iter().map(|stream| (stream.id, stream.end))) {
                return Err(refuse_missing(&self.directory, missing).into());
            }
            if let Some(loss) = without_base(home, &needed, &surveyed) {
                let why = "the WAL depends on a snapshot that is missing or unreadable";
                let lost = || RecoveryError::lost(self.directory.root(), self.directory.snapshots(), 0, why, loss);
                return Err(spoiled.unwrap_or_else(lost).into());
            }
            let decision = Decision::of(home, &needed, surveyed);
            decision.tell(&self.directory);
            let readers =
                |stream: &ScanResult| self.placement.cores().filter(|core| stream.meets(&self.placement.partitions_of(*core))).count();
            let log_bytes: u64 = decision.streams.iter().map(|stream| stream.bytes * readers(stream) as u64).sum();
            let base_bytes: u64 = base.iter().flat_map(|base| &base.files).map(|(_, bytes)| bytes).sum();
            loading.begin_progress(base_bytes, log_bytes);
            loading.tell_decision(attempt, decision);
        }
        Ok(self.desk.until(|| loading.decision(attempt)).await?)
    }

    /// Writes down what was decided. From here on no later start decides it differently.
    async fn open_generation(&self, home: &Inventory, decision: &Decision, clock_ms: u64) -> Result<(), RecoveryError> {
        let mut ends: Vec<(StreamId, Lsn)> = home.ends().collect();
        ends.extend(decision.streams.iter().filter(|stream| !stream.is_decided).map(|stream| (stream.id, decision.ends[&stream.id])));
        ends.sort_unstable();
        let mut dropped: Vec<(StreamId, u16, u64)> = decision.dropped.iter().copied().collect();
        let report = self.board.loading.report();
        report.lines().for_each(|line| tracing::warn!("{line}"));
        dropped.extend(report.markers());
        dropped.sort_unstable();
        dropped.dedup();
        let opening = GenerationManifest {
            node: home.node,
            generation: home.generation,
            core_count: self.placement.core_count(),
            plan: Plan { ends, dropped },
            clock_ms,
            created_ms: self.now_ms,
        };
        Ok(self.desk.write_file(&self.directory.opening(home.generation), &opening.to_bytes()).await?)
    }
}

/// Discards everything recovered so far.
fn clear_shard(Executor { shard, .. }: &mut Executor) {
    (0..shard.db_count()).for_each(|db| shard.clear(Db(db)));
    shard.forget_libraries();
    shard.clear_system_records();
    shard.clear_ownership();
    shard.clear_stores();
}

/// What would be lost because a stream goes on from a snapshot, was relied on, and the snapshot is not the one at hand.
fn without_base(home: &Inventory, needed: &[RequiredStream], surveyed: &[ScanResult]) -> Option<Loss> {
    surveyed.iter().find_map(|stream| {
        let needed = needed.iter().find(|needed| needed.id == stream.id)?;
        let gap = home.history.without_base(needed, stream.end, &stream.parts)?;
        Some(Loss { stream: stream.id, from: gap.lsn, known: Lsn(stream.end.0 - 1) })
    })
}

impl Decision {
    fn of(home: &Inventory, needed: &[RequiredStream], mut surveyed: Vec<ScanResult>) -> Decision {
        surveyed.sort_by_key(|stream| stream.id);
        let open = || surveyed.iter().filter(|stream| !stream.is_decided);
        let starts: Vec<(StreamId, Lsn)> = needed.iter().map(|stream| (stream.id, stream.replay_from)).collect();
        let parts: Vec<_> = open().filter(|_| !planted(Bug::HalfTransactionKept)).flat_map(|stream| stream.parts.iter().cloned()).collect();
        let plan = Plan::since(&starts, open().map(|stream| (stream.id, stream.end)).collect(), &parts);
        let mut ends: HashMap<StreamId, Lsn> = surveyed.iter().map(|stream| (stream.id, stream.end)).collect();
        ends.extend(plan.ends);
        let dropped: HashSet<_> = home.dropped().chain(plan.dropped).collect();
        let gaps = surveyed.iter().flat_map(|stream| &stream.parts).filter(|part| dropped.contains(&part.name()));
        let gaps = gaps.filter_map(|part| Some((part.stream, part.gap_db()?, part.lsn))).collect();
        Decision { streams: surveyed, ends, dropped, gaps }
    }

    /// Says what a crash took.
    fn tell(&self, directory: &DataDir) {
        for stream in &self.streams {
            if let Some(Torn { seq, at, bytes }) = stream.torn {
                let file = directory.segment(stream.id, seq);
                tracing::warn!(
                    "{}: discarding a torn write that was never reported durable: {bytes} bytes at offset {at}, after entry {}",
                    file.display(),
                    stream.end.0 - 1
                );
            }
            let end = self.ends[&stream.id];
            for (_, db, from) in self.gaps.iter().filter(|(of, ..)| *of == stream.id && !stream.is_decided) {
                tracing::warn!(
                    "{}: discarding writes to namespace {} from entry {}: its WAL had just been enabled, and the base snapshot \
                     was incomplete",
                    stream.id,
                    db.0,
                    from.0
                );
            }
            if end < stream.end {
                let is_gap = stream.parts.iter().any(|part| part.is_gap() && part.lsn == end);
                let why = if is_gap {
                    "the WAL had just been enabled, and the base snapshot was incomplete"
                } else {
                    "they follow an incomplete cross-shard command"
                };
                tracing::warn!("{}: discarding entries {} to {}: {why}", stream.id, end.0, stream.end.0 - 1);
            }
        }
    }
}

/// The result of [`Recovery::step`].
pub(crate) enum RecoveryStep {
    /// Nothing new.
    Pending,
    /// The shard is loaded. The caller must now open the WAL under this identity.
    Loaded(NodeIdentity, Box<Snapshotter>),
    /// This core or another one failed; the reason is in [`RecoveryState`].
    Failed,
}

impl Recovery {
    /// Loads the next slice of this core's data.
    pub(crate) fn step<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) -> RecoveryStep {
        if self.birth.is_some() {
            return RecoveryStep::Pending;
        }
        match self.task.step(cx.kernel, cx.executor, cx.now.wall.0) {
            Some(Ok(Recovered { birth, changes_placed })) => {
                let directory = DataDir::new(cx.executor.settings.dir.clone().expect("recovery needs a directory"));
                let snapshotter =
                    Snapshotter::new(directory, birth.clone(), cx.shared.loading.log_bytes(), changes_placed, cx.now.monotonic);
                self.birth = Some(birth.clone());
                RecoveryStep::Loaded(birth, Box::new(snapshotter))
            }
            Some(Err(Refused)) => RecoveryStep::Failed,
            None => RecoveryStep::Pending,
        }
    }

    /// Reports this core as ready once its WAL is open. Returns whether all cores are ready.
    pub(crate) fn poll_ready<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>, wal_is_open: bool) -> bool {
        if self.birth.is_some() && !self.is_ready && wal_is_open {
            self.is_ready = true;
            let shard = &cx.executor.shard;
            let keys = (0..shard.db_count()).map(|db| shard.len(Db(db)) as u64).sum();
            cx.shared.loading.tell_ready(cx.id, keys, cx.placement);
        }
        let is_over = cx.shared.loading.is_over();
        if cx.id == CoreId(0) && (is_over || cx.now.monotonic >= self.line_next) {
            self.line_next = MonotonicNs(cx.now.monotonic.0 + LINE_NS);
            self.log_progress(cx, is_over);
        }
        self.makes_wait &= !is_over && cx.now.monotonic.since(self.started) < WAIT_NS_MAX && cx.shared.loading.is_short();
        is_over
    }

    /// Whether this worker has adopted the stored users and namespaces.
    pub(crate) fn knows_users(&self) -> bool {
        self.knows_users
    }

    /// Returns true once, when the stored users and namespaces have become available. The caller must then adopt them.
    pub(crate) fn poll_system_records(&mut self, shared: &SharedState) -> bool {
        shared.system.is_restored() && !std::mem::replace(&mut self.knows_users, true)
    }

    /// Whether recovery is expected to be so short that requests wait for it instead of getting `LOADING`.
    pub(crate) fn delays_requests(&self) -> bool {
        self.makes_wait
    }

    /// One line that says how far all cores are.
    fn log_progress<K: Kernel>(&self, cx: &mut WorkerContext<'_, K>, is_over: bool) {
        let loading = &cx.shared.loading;
        let (done, total) = loading.progress();
        let seconds = cx.now.monotonic.since(self.started) as f64 / 1e9;
        let entries = loading.entries_done();
        if is_over {
            tracing::info!("serving: loaded {entries} entries ({}) in {seconds:.1} s", human_bytes(done));
        } else {
            // While the log is surveyed, the total is not known.
            let percent = (done.min(total) * 100).checked_div(total).unwrap_or(0);
            tracing::info!("loading: {percent} % of {}, {entries} entries, {seconds:.0} s", human_bytes(total));
        }
    }

    /// How long a turn may wait while recovery is under way, in nanoseconds.
    pub(crate) fn wait_ns(&self) -> u64 {
        match (self.birth.is_some(), self.task.rest()) {
            (false, Rest::Turn) => 0,
            (false, Rest::Files) if self.makes_wait => WAIT_NS_MAX,
            (false, Rest::Files) => u64::MAX,
            (true, _) | (_, Rest::Others) => OTHERS_NS,
        }
    }

    /// Takes the completion of a file request.
    pub(crate) fn take_file(&mut self, number: u64, outcome: Outcome) {
        self.task.take(number, outcome);
    }
}
