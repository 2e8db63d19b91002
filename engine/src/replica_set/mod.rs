//! The data path of a replica set member. The `replication` crate runs Raft; this module follows
//! its events on every core.
//!
//! A leader executes commands as a standalone server does, and its replies wait for a quorum
//! instead of an fsync. A follower replays committed batches. `runtime::features::replica_set` runs
//! the steps that involve other subsystems.
//! See `docs/internals/replica-data-path.md`.

mod access;
mod capacity;
mod clock;
mod context;
mod digest;
mod follower;
mod fork;
mod gate;
mod health;
mod member;
mod roles;
mod stream;
mod wait;

pub(crate) use access::{Access, sets_replicated_setting};
pub(crate) use context::Context;
pub(crate) use follower::Replay;
pub(crate) use gate::{Client, OUTDATED_LEVEL, Refusal};
pub(crate) use member::Member;
pub use persistence::raft_log::{ApplyError, LogCodec, StandaloneWal};
pub(crate) use roles::{Clients, Step};
pub(crate) use wait::WaitTarget;

use base::slot_map::CoreId;
use replication::{Diagnosis, Handle, Stream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

/// Reads the clock of the leader lease, in nanoseconds.
pub type LeaseClock = fn() -> u64;

/// The replica set state that all cores share. It is unused on a standalone server.
pub struct ReplicaSet {
    link: OnceLock<(Handle, Option<LeaseClock>)>,
    codec: Arc<LogCodec>,
    initial_snapshot: OnceLock<String>,
    cores: Box<[CoreProgress]>,
    /// When a key last expired on any core of this leader.
    expired_ms: AtomicU64,
    /// The number of the last transition in which a core had uncommitted changes.
    dirty_transition: AtomicU64,
    /// Incremented when core 0 has published replicated users, namespaces or settings.
    definitions_version: AtomicU64,
    /// How many batches have a place in the request order.
    batches_ordered: AtomicU64,
    /// Disconnected once the leadership transfer before shutdown has ended.
    resignation: OnceLock<flume::Receiver<()>>,
    fork_signal: fork::ForkSignal,
}

/// What one core publishes for the others.
#[derive(Default)]
#[repr(align(128))]
struct CoreProgress {
    /// The last rendezvous that it reached.
    rendezvous: AtomicU64,
    /// The first log index that its shard lacks, or 0 while the shard is not usable.
    next_index: AtomicU64,
    /// How many batches it has replayed or is ready to replay.
    batches_offered: AtomicU64,
    is_leading: AtomicBool,
    /// The latest timestamp in its partitions' log, as of the last promotion.
    logged_ms: AtomicU64,
    /// Its shard's memory at the promotion, or when a larger voter became unavailable after that.
    held_bytes: AtomicU64,
}

impl ReplicaSet {
    pub(crate) fn new(core_count: u16) -> ReplicaSet {
        ReplicaSet {
            link: OnceLock::new(),
            codec: Arc::default(),
            initial_snapshot: OnceLock::new(),
            cores: (0..core_count).map(|_| CoreProgress::default()).collect(),
            expired_ms: AtomicU64::new(0),
            dirty_transition: AtomicU64::new(0),
            definitions_version: AtomicU64::new(0),
            batches_ordered: AtomicU64::new(0),
            resignation: OnceLock::new(),
            fork_signal: fork::ForkSignal::default(),
        }
    }

    /// Makes this server a member. Call it before the cores are created. Without `lease_clock`, the
    /// replication shard must run on the kernel's monotonic clock.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn attach(&self, handle: Handle, lease_clock: Option<LeaseClock>) {
        assert!(
            self.link.set((handle, lease_clock)).is_ok(),
            "a server has one replication shard"
        );
    }

    /// The replication shard, or `None` on a standalone server.
    pub fn handle(&self) -> Option<&Handle> {
        self.link.get().map(|(handle, _)| handle)
    }

    /// The replication shard of a member.
    pub(crate) fn raft(&self) -> &Handle {
        self.handle().expect("only members run this code")
    }

    /// Whether this server is configured as a member of a replica set.
    pub fn is_member(&self) -> bool {
        self.link.get().is_some()
    }

    /// The stream, if this server is a member of an asynchronous group.
    pub(crate) fn stream(&self) -> Option<&Stream> {
        self.handle()?.stream().map(|stream| &**stream)
    }

    /// The codec for the Raft log. It follows the server's keys and compression setting.
    pub fn codec(&self) -> Arc<LogCodec> {
        self.codec.clone()
    }

    /// Founds the replica set on this snapshot of standalone data. `dir` is relative to the data
    /// directory.
    pub fn set_initial_snapshot(&self, dir: String) {
        self.initial_snapshot.get_or_init(|| dir);
    }

    pub(crate) fn initial_snapshot(&self) -> Option<&str> {
        self.initial_snapshot.get().map(String::as_str)
    }

    /// Whether every core serves as the leader.
    pub fn is_leading(&self) -> bool {
        self.cores.iter().all(|core| core.is_leading.load(SeqCst))
    }

    /// Whether this member is loading a snapshot, or replaying the log that makes it consistent.
    pub fn is_loading(&self) -> bool {
        self.is_member()
            && self
                .cores
                .iter()
                .any(|core| core.next_index.load(SeqCst) == 0)
    }

    fn progress(&self, core: CoreId) -> &CoreProgress {
        &self.cores[usize::from(core.0)]
    }

    /// Whether every core has reached this rendezvous or a later one.
    fn all_reached(&self, rendezvous: u64) -> bool {
        self.cores
            .iter()
            .all(|core| core.rendezvous.load(SeqCst) >= rendezvous)
    }

    /// The members' health, or `None` on a standalone server.
    pub(crate) fn diagnosis(&self) -> Option<Arc<Diagnosis>> {
        self.link
            .get()
            .map(|(handle, clock)| handle.diagnosis(clock.map(|now_ns| now_ns())))
    }

    fn knows_other_leader(&self) -> bool {
        let status = self.raft().status();
        status.leader.is_some_and(|leader| leader != status.id)
    }

    /// The latest timestamp in the log, once every core has begun its promotion.
    pub(crate) fn logged_ms(&self) -> u64 {
        self.cores
            .iter()
            .map(|core| core.logged_ms.load(SeqCst))
            .max()
            .unwrap_or(0)
    }

    /// The highest log index that any core knows to be committed. In an asynchronous group, the end
    /// of the stream.
    pub(crate) fn commit_index(&self) -> u64 {
        if let Some(stream) = self.stream() {
            return stream.position().sequence;
        }
        self.cores
            .iter()
            .map(|core| core.next_index.load(SeqCst))
            .max()
            .unwrap_or(0)
            .saturating_sub(1)
    }

    /// Excuses a core that has stopped from all further rendezvous.
    pub(crate) fn leave(&self, core: CoreId) {
        self.progress(core).rendezvous.store(u64::MAX, SeqCst);
    }
}
