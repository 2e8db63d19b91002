//! The engine's ends of the channels to the replication shard.

use crate::{
    AdminError, AdminReply, AdminRequest, CoreInput, DefinitionUpdate, Directory, Event, GroupId,
    Intervention, MemberId, Network, Request, Status, Stream, Topology,
};
use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most bytes in one broadcast message, and in each queue of them.
pub const BROADCAST_BYTES_MAX: usize = 16 << 20;

/// Wakes the core with this number. It is called on the replication shard's thread.
pub type WakeCore = Box<dyn Fn(u16)>;

pub(crate) type AdminCallback = Box<dyn FnOnce(Result<AdminReply, AdminError>) + Send>;

pub(crate) enum Input {
    Core(u16, Request),
    /// See [`Handle::define`].
    Define(u16, DefinitionUpdate),
    Admin(AdminRequest, AdminCallback),
    Intervene(Intervention, AdminCallback),
    Broadcast(Vec<u8>),
    Resign(AdminCallback),
    Tunnel(MemberId, UnixStream),
    GroupTunnel(GroupId, UnixStream),
    Directory(Directory, Vec<u16>),
    Spawn(Box<dyn FnOnce(Network) + Send>),
    Start(Option<String>),
    Stop,
}

/// Counts the bytes in a queue of broadcast messages.
#[derive(Default)]
pub(crate) struct QueueBudget(AtomicUsize);

impl QueueBudget {
    const MESSAGE_OVERHEAD: usize = 64;

    pub(crate) fn reserve(&self, message: &[u8]) -> bool {
        let add = |used: usize| {
            (used + message.len() <= BROADCAST_BYTES_MAX)
                .then_some(used + message.len() + Self::MESSAGE_OVERHEAD)
        };
        self.0.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(crate) fn release(&self, message: &[u8]) {
        self.0
            .fetch_sub(message.len() + Self::MESSAGE_OVERHEAD, Relaxed);
    }
}

/// The lease has its own cache line, because every core reads it in every event-loop iteration.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct Lease {
    term: AtomicU64,
    until_ns: AtomicU64,
}

impl Lease {
    /// The lease of an earlier term must have been revoked.
    pub(crate) fn extend(&self, term: u64, until_ns: u64) {
        self.term.store(term, SeqCst);
        self.until_ns.fetch_max(until_ns, SeqCst);
    }

    #[inline]
    pub(crate) fn is_valid(&self, term: u64, now_ns: u64) -> bool {
        // The term is read last, so a later term's expiry is never attributed to `term`.
        now_ns < self.until_ns.load(SeqCst) && self.term.load(SeqCst) == term
    }

    pub(crate) fn revoke(&self) {
        self.until_ns.store(0, SeqCst);
    }
}

/// The last synced index of this node and of each other member.
#[derive(Default)]
pub(crate) struct Positions {
    pub(crate) local: u64,
    pub(crate) replicas: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) lease: Lease,
    /// Until when a follower's data is within its bound on staleness, if it has one.
    pub(crate) fresh_until_ns: Option<AtomicU64>,
    pub(crate) status: Mutex<Arc<Status>>,
    pub(crate) topologies: Mutex<BTreeMap<GroupId, Arc<Topology>>>,
    pub(crate) positions: Mutex<Positions>,
    pub(crate) outgoing: QueueBudget,
    pub(crate) incoming: QueueBudget,
    pub(crate) dropped_broadcasts: AtomicU64,
    pub(crate) retain_files: AtomicBool,
    pub(crate) has_damaged_snapshot: AtomicBool,
    pub(crate) levels: crate::node::levels::KnownLevels,
    /// Present in an asynchronous group.
    pub(crate) stream: Option<Arc<Stream>>,
    pub(crate) stored: super::definitions::Stored,
    pub(crate) providers: super::providers::Providers,
    pub(crate) health_signals: super::supervision::HealthSignals,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Which nodes have synced a log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    /// Whether this node has.
    pub local: bool,
    /// How many other members have, including learners.
    pub replicas: usize,
}

/// Access to the replication shard from any thread. No method waits for the shard.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inbox: flume::Sender<Input>,
    pub(crate) events: Arc<[flume::Receiver<CoreInput>]>,
}

impl Handle {
    /// Lets the shard open its log. The caller holds the lock on the data directory.
    ///
    /// `initial_snapshot` is a directory, relative to the data directory, with a complete snapshot
    /// of standalone data. This node then founds the replica set, and refuses to join another. It
    /// is ignored once the node belongs to a replica set.
    pub fn start(&self, initial_snapshot: Option<String>) {
        let _ = self.inbox.send(Input::Start(initial_snapshot));
    }

    /// Connects `socket` to the leader's `Config::accept_tunnel`. The socket is closed on failure,
    /// and soon after `member` stops leading.
    pub fn tunnel(&self, member: MemberId, socket: UnixStream) {
        let _ = self.inbox.send(Input::Tunnel(member, socket));
    }

    /// Like [`Handle::tunnel`], to the leader of another group.
    pub fn tunnel_to_group(&self, group: GroupId, socket: UnixStream) {
        let _ = self.inbox.send(Input::GroupTunnel(group, socket));
    }

    /// Announces the groups of the cluster. `cores` has the core that owns each partition on this
    /// node.
    pub fn set_directory(&self, directory: Directory, cores: Vec<u16>) {
        let _ = self.inbox.send(Input::Directory(directory, cores));
    }

    /// What another group last reported.
    pub fn topology(&self, group: GroupId) -> Option<Arc<Topology>> {
        lock(&self.shared.topologies).get(&group).cloned()
    }

    /// Runs a task on the shard's thread, where it must not block. It is dropped if the shard is
    /// not running.
    pub fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce(Network) -> F + Send + 'static,
    ) {
        let _ = self.inbox.send(Input::Spawn(Box::new(|network| {
            crate::runtime::spawn(task(network))
        })));
    }

    /// Sends a request from `core`. It is dropped if the shard has stopped.
    pub fn send(&self, core: u16, request: Request) {
        let _ = self.inbox.send(Input::Core(core, request));
    }

    /// Takes the next event for `core`, or the next message of an asynchronous group.
    pub fn next_input(&self, core: u16) -> Option<CoreInput> {
        let input = self.events[usize::from(core)].try_recv().ok()?;
        if let CoreInput::Event(Event::Broadcast(message)) = &input {
            self.shared.incoming.release(message);
        }
        Some(input)
    }

    /// Whether no later leader can exist at `now_ns`, which must be read from the shard's clock
    /// after the request arrived.
    #[inline]
    pub fn lease_is_valid(&self, term: u64, now_ns: u64) -> bool {
        self.shared.lease.is_valid(term, now_ns)
    }

    /// Whether a follower's data may be older than its bound allows. `now_ns` reads the shard's
    /// clock.
    pub fn is_stale(&self, now_ns: impl FnOnce() -> u64) -> bool {
        self.shared
            .fresh_until_ns
            .as_ref()
            .is_some_and(|until| now_ns() >= until.load(SeqCst))
    }

    /// The latest status.
    pub fn status(&self) -> Arc<Status> {
        lock(&self.shared.status).clone()
    }

    /// On the leader, which nodes have synced the index of an [`Event::Commit`].
    pub fn synced(&self, index: u64) -> Synced {
        let positions = lock(&self.shared.positions);
        Synced {
            local: positions.local >= index,
            replicas: positions
                .replicas
                .iter()
                .filter(|&&synced| synced >= index)
                .count(),
        }
    }

    /// Starts a request. `done` runs on the shard's thread, or is dropped if the shard stops first.
    pub fn admin(
        &self,
        request: AdminRequest,
        done: impl FnOnce(Result<AdminReply, AdminError>) + Send + 'static,
    ) {
        let _ = self.inbox.send(Input::Admin(request, Box::new(done)));
    }

    /// Prepares for shutdown: stops campaigning, and transfers leadership if this node leads and
    /// another voter is available. The cores must handle events until `done` runs or is dropped.
    pub fn resign(&self, done: impl FnOnce(Result<AdminReply, AdminError>) + Send + 'static) {
        let _ = self.inbox.send(Input::Resign(Box::new(done)));
    }

    /// Sends an unlogged message to every other member of every group, in order and at most once.
    pub fn broadcast(&self, message: Vec<u8>) {
        if self.shared.outgoing.reserve(&message) {
            let _ = self.inbox.send(Input::Broadcast(message));
        } else {
            self.shared.dropped_broadcasts.fetch_add(1, Relaxed);
        }
    }

    /// While set, compaction renames log segments to `.kept` for the archiver instead of deleting
    /// them.
    pub fn retain_for_archive(&self, retain: bool) {
        self.shared.retain_files.store(retain, Relaxed);
    }

    /// Whether the current snapshot is damaged, so that the next one must verify the files that
    /// they share.
    pub fn has_damaged_snapshot(&self) -> bool {
        self.shared.has_damaged_snapshot.load(Relaxed)
    }

    /// Asks the shard to sync its log and stop.
    pub fn stop(&self) {
        let _ = self.inbox.send(Input::Stop);
    }
}
