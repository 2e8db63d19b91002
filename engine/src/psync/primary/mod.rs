//! The primary side of `SYNC` and `PSYNC`.
//!
//! Each core records its writes ([`effects`]) and scans its keys ([`full_sync`]). Core 0 merges the
//! writes into one replication stream ([`coordinator`]). The core that owns a replica's
//! [`connection`] sends the RDB file and then the stream. Nothing forks or blocks: a replica that
//! exceeds its buffer limit is disconnected. Without replicas, a write pays for one branch.

mod connection;
mod context;
mod coordinator;
mod effects;
mod full_sync;
mod history;
mod message;

pub(crate) use connection::{Connections, Handshake, Socket};
pub(crate) use context::{Action, Context, Queues};
pub(crate) use coordinator::FailoverOptions;
pub use coordinator::{PrimaryStatus, ReplicaStatus, Stage, SyncCounts};
pub use effects::{Chunk, Effects};
pub use full_sync::SyncPlan;
pub(crate) use message::Message;

use base::mesh::core_set::CoreSet;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::namespaces::Namespaces;
use config::settings::{ClientClass, Settings};
use connection::Replica;
use coordinator::{Coordinator, Limits};
use full_sync::FullSync;
use netio::{ConnId, MonotonicNs};
use persistence::commit::CommitLog;
use persistence::wal::buffer::WalBuffer;
use shards::wal::Lsn;
use std::collections::{HashMap, VecDeque};

/// A replica's connection, and the core it is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaId {
    pub(crate) home: CoreId,
    pub(crate) conn: ConnId,
    /// See [`Handshake::replica_id`].
    rdb: RdbContents,
}

/// What a full sync's RDB file holds. The rest follows as commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RdbContents {
    /// With the state of streams that Redis 7.4 cannot read. Only for Corewheel's own tools.
    Whole,
    Everything,
    WithoutFieldTtls,
    WithoutFieldTtlsAndAmbiguousStreams,
    /// For `SYNC`, whose client may keep the file and ignore the commands.
    Plain,
}

/// A replica's `SYNC` or `PSYNC` request.
#[derive(Debug)]
pub struct SyncRequest {
    pub(crate) id: ReplicaId,
    pub(crate) address: String,
    pub(crate) port: u16,
    /// Wants only the RDB file, without the stream.
    pub(crate) keys_only: bool,
    /// The RDB file omits keys.
    pub(crate) no_keys: bool,
    /// The RDB file omits function libraries.
    pub(crate) no_libraries: bool,
    /// It uses the [notes](crate::psync::notes) in the stream.
    pub(crate) reads_notes: bool,
    /// It has connected to a per-core port, and gets only that core's keys.
    pub(crate) is_for_node: bool,
    /// The replication ID and offset to resume from.
    pub(crate) known: Option<(String, u64)>,
}

/// One core's replication state.
pub(crate) struct Replication {
    /// Anything here needs polling. This spares every iteration of the event loop the checks.
    is_active: bool,
    /// Only on core 0.
    coordinator: Option<Box<Coordinator>>,
    full_sync: Option<FullSync>,
    /// The newest full sync that was cancelled. Its cut may still be waiting on this shard.
    cancelled: u64,
    /// The `REPLCONF` options of clients that may become replicas.
    handshakes: HashMap<ConnId, Handshake>,
    replicas: Vec<Replica>,
    /// Clients that wait for replicas.
    waiting: Vec<ReplyHandle>,
    shutdown_phase: ShutdownPhase,
    /// Messages with data, each with the LSN that must commit before it is sent. WAL backpressure
    /// bounds them.
    uncommitted: VecDeque<(Lsn, CoreId, Message)>,
    /// A replica may resume only from this offset on.
    resume_offset_min: u64,
    /// Whether the coordinator has a stream. [`Effects`] has it too, but leaves with the shard.
    is_streaming: bool,
    /// `PUBLISH` commands that have yet to be sent to the coordinator.
    publications: Vec<u8>,
    drain: Option<Drain>,
    /// On core 0, the catalog's version and the namespaces that the coordinator last got.
    seen_definitions: Option<(u64, Namespaces)>,
}

/// A [`Message::Drain`] that this core has yet to answer.
struct Drain {
    number: u64,
    /// The requests that were admitted earlier. `None` until this core refuses writes.
    unfinished: Option<Vec<ReplyHandle>>,
}

/// Progress of flushing the replication stream at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShutdownPhase {
    #[default]
    Sending,
    /// Every core has sent its last writes. Messages in the mesh arrive by the next iteration.
    Sent,
    /// The coordinator has forwarded them. Messages in the mesh arrive by the next iteration.
    Forwarded,
}

/// The part of that progress that all cores share.
pub(crate) trait SharedShutdown {
    /// Reports that `core` has sent its last writes. Returns whether all cores have.
    fn publish_sent(&self, core: CoreId) -> bool;
    /// Whether the replicas must acknowledge them.
    fn awaits_replicas(&self) -> bool;
    /// Reports that the coordinator has forwarded them, up to stream offset `offset`.
    fn publish_forwarded(&self, offset: u64);
    fn is_forwarded(&self) -> bool;
}

impl Replication {
    /// Whether [`Context::poll`] must run in this iteration.
    #[inline]
    pub(crate) fn needs_poll(&self, effects: &Effects) -> bool {
        self.is_active || !effects.is_empty()
    }

    /// Call after anything that may have given this core work.
    pub(crate) fn update_activity(&mut self) {
        self.is_active = self.full_sync.is_some()
            || !self.uncommitted.is_empty()
            || !self.replicas.is_empty()
            || !self.publications.is_empty()
            || self
                .coordinator
                .as_deref()
                .is_some_and(Coordinator::needs_poll);
    }

    /// When there is replication work even without a new message.
    #[inline]
    pub(crate) fn due(
        &self,
        me: CoreId,
        effects: &Effects,
        wal: &WalBuffer,
        queues: &mut impl Queues,
    ) -> Option<MonotonicNs> {
        if !self.needs_poll(effects) {
            return None;
        }
        // Without capacity, this core is woken when there is some again.
        let mut can_send_to = |core| core == me || queues.has_capacity(core);
        let has_unsent = !effects.is_empty() || !self.publications.is_empty();
        if (has_unsent && can_send_to(COORDINATOR_CORE))
            || self.has_committed_message(wal)
            || self.full_sync.as_ref().is_some_and(FullSync::has_work)
        {
            return Some(MonotonicNs(0));
        }
        let coordinator = self.coordinator.as_ref();
        coordinator
            .filter(|coordinator| coordinator.has_work())?
            .due(can_send_to)
    }

    #[inline]
    fn has_committed_message(&self, wal: &WalBuffer) -> bool {
        self.uncommitted
            .front()
            .is_some_and(|(until, ..)| *until <= wal.committed())
    }

    /// The `cores` of a write as a set, if replicas must get their parts together.
    #[inline]
    pub(crate) fn joins_parts(&self, cores: &[CoreId]) -> Option<CoreSet> {
        (self.is_streaming && cores.len() > 1).then(|| cores.iter().copied().collect())
    }

    /// Queues a `PUBLISH` or `SPUBLISH` for the replicas, if there are any. Like a slow
    /// subscriber's messages, it is dropped if too many are waiting.
    #[inline]
    pub(crate) fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        if self.is_streaming && self.publications.len() < PUBLICATION_BYTES_MAX {
            let command: &[u8] = if is_sharded { b"SPUBLISH" } else { b"PUBLISH" };
            effects::put_array(&[command, channel, message], &mut self.publications);
            self.is_active = true;
        }
    }

    /// Whether this core waits for its admitted requests, or the coordinator for the link thread.
    /// Neither wakes the core.
    pub(crate) fn is_changing_role(&self) -> bool {
        let coordinator = self.coordinator.as_deref();
        self.drain.is_some() || coordinator.is_some_and(Coordinator::is_failing_over)
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    /// Ends the drain if its requests have finished, and returns its number. The first call lists
    /// them with `admitted`, so this core must refuse writes by then.
    pub(crate) fn finish_drain(
        &mut self,
        admitted: impl FnOnce() -> Vec<ReplyHandle>,
        is_running: impl Fn(&ReplyHandle) -> bool,
    ) -> Option<u64> {
        let unfinished = self.drain.as_mut()?.unfinished.get_or_insert_with(admitted);
        unfinished.retain(is_running);
        if !unfinished.is_empty() {
            return None;
        }
        self.drain.take().map(|drain| drain.number)
    }

    /// Ends a drain whose failover or demotion was cancelled.
    pub(crate) fn cancel_drain(&mut self) {
        self.drain = None;
    }

    /// Runs the coordinator's periodic tick, if it is on this core. Returns the number of replicas
    /// that are in sync.
    pub(crate) fn tick(&mut self, now: MonotonicNs, settings: &Settings) -> Option<usize> {
        let coordinator = self.coordinator.as_mut()?;
        coordinator.round(now);
        Some(coordinator.following(now, settings.replicas_lag_max_s))
    }

    /// Removes the clients in `WAIT` that `has_ended` selects. Each needs a
    /// [`Context::cancel_wait`].
    pub(crate) fn take_waits(
        &mut self,
        has_ended: impl Fn(&ReplyHandle) -> bool,
    ) -> Vec<ReplyHandle> {
        self.waiting
            .extract_if(.., |handle| has_ended(handle))
            .collect()
    }

    /// Call at shutdown, after the last write. Returns whether the event loop must keep running to
    /// flush the stream to replicas.
    pub(crate) fn must_flush(
        &mut self,
        id: CoreId,
        effects: &Effects,
        clients: &mut impl Connections,
        shared: &impl SharedShutdown,
    ) -> bool {
        if !effects.is_recording() {
            return false;
        }
        let all_sent = effects.is_empty() && self.uncommitted.is_empty() && shared.publish_sent(id);
        self.shutdown_phase = match self.shutdown_phase {
            ShutdownPhase::Sending if all_sent => ShutdownPhase::Sent,
            ShutdownPhase::Sent => match &mut self.coordinator {
                Some(coordinator) => {
                    if coordinator.has_work()
                        || (shared.awaits_replicas() && !coordinator.confirm_final_offset())
                    {
                        self.update_activity();
                        return true;
                    }
                    shared.publish_forwarded(coordinator.status().offset);
                    ShutdownPhase::Forwarded
                }
                None if shared.is_forwarded() => ShutdownPhase::Forwarded,
                None => ShutdownPhase::Sent,
            },
            ShutdownPhase::Forwarded => {
                return !self
                    .replicas
                    .iter()
                    .all(|replica| replica.is_flushed(clients));
            }
            shutdown_phase => shutdown_phase,
        };
        true
    }

    /// What a connection has announced with `REPLCONF`.
    pub(crate) fn handshake(&self, id: ConnId) -> Handshake {
        self.handshakes.get(&id).cloned().unwrap_or_default()
    }

    pub(crate) fn set_handshake(&mut self, id: ConnId, handshake: Handshake) {
        self.handshakes.insert(id, handshake);
    }

    pub(crate) fn new(
        id: CoreId,
        core_count: u16,
        stream_id: String,
        now: MonotonicNs,
        settings: &Settings,
    ) -> Replication {
        let coordinator = (id == COORDINATOR_CORE).then(|| {
            Box::new(Coordinator::new(
                core_count,
                stream_id,
                now,
                limits(settings),
            ))
        });
        Replication {
            is_active: false,
            coordinator,
            full_sync: None,
            cancelled: 0,
            handshakes: HashMap::new(),
            replicas: Vec::new(),
            waiting: Vec::new(),
            shutdown_phase: ShutdownPhase::default(),
            uncommitted: VecDeque::new(),
            resume_offset_min: 0,
            is_streaming: false,
            publications: Vec::new(),
            drain: None,
            seen_definitions: None,
        }
    }

    /// Forces earlier replicas into a full sync, because the stream lacks the writes of other
    /// leaders.
    pub(crate) fn invalidate_backlog(&mut self) {
        self.resume_offset_min = self.status().map_or(0, |status| status.offset + 1);
    }

    /// The replication status, if this core runs the coordinator.
    pub(crate) fn status(&self) -> Option<PrimaryStatus> {
        self.coordinator
            .as_ref()
            .map(|coordinator| coordinator.status())
    }

    /// Applies changed settings.
    pub(crate) fn apply(&mut self, settings: &Settings) {
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.set_limits(limits(settings));
        }
    }

    /// Bytes buffered for this core's replicas. Shared chunks count once per replica.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.replicas.iter().map(Replica::memory_bytes).sum()
    }

    /// Memory used by the backlog and by writes not yet merged into it.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.coordinator
            .as_ref()
            .map_or(0, |coordinator| coordinator.memory_bytes())
    }
}

/// The core that runs the coordinator.
pub(crate) const COORDINATOR_CORE: CoreId = CoreId(0);
/// The limit on `PUBLISH` commands that wait on a core, and at the coordinator.
const PUBLICATION_BYTES_MAX: usize = 64 << 20;
/// As in Redis, a smaller `repl-backlog-size` is accepted and has this effect.
const BACKLOG_BYTES_MIN: usize = 16 << 10;

fn limits(settings: &Settings) -> Limits {
    Limits {
        backlog_bytes: settings.backlog_bytes.max(BACKLOG_BYTES_MIN),
        backlog_ttl_s: settings.backlog_ttl_s,
        ping_s: settings.replica_ping_s,
        waiting_bytes_max: settings.output_limit(ClientClass::Replica).hard_bytes,
    }
}
