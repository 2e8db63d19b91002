//! The primary side of `SYNC` and `PSYNC`.
//!
//! Each core records its writes ([`effects`]) and scans its keys ([`full_sync`]). Core 0 merges the writes into one replication stream
//! ([`coordinator`]). The core that owns a replica's [`connection`] sends the RDB file and then the stream. Nothing forks or blocks: a
//! replica that exceeds its buffer limit is disconnected. Without replicas, a write pays for one branch.

mod connection;
mod coordinator;
mod driver;
mod effects;
mod full_sync;

pub use coordinator::{PrimaryStatus, ReplicaStatus, Stage, SyncCounts};
pub use effects::{Chunk, Effects, Piece};

use crate::config::settings::{ClientClass, Settings};
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
pub(crate) use connection::{Handshake, Replica};
use coordinator::{Coordinator, Limits};
use full_sync::FullSync;
use netio::{ConnId, MonotonicNs};
use shards::wal::Lsn;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// A replica's connection, and the core it is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaId {
    pub(crate) home: CoreId,
    pub(crate) conn: ConnId,
    /// See [`Handshake::replica_id`].
    defers_streams: bool,
}

/// A replica's `SYNC` or `PSYNC` request.
#[derive(Debug)]
pub struct SyncRequest {
    pub(crate) id: ReplicaId,
    pub(crate) address: String,
    pub(crate) port: u16,
    /// The keys and nothing else.
    pub(crate) keys_only: bool,
    /// No keys.
    pub(crate) no_keys: bool,
    /// No libraries of functions.
    pub(crate) no_libraries: bool,
    /// The stream that it followed, and up to where.
    pub(crate) known: Option<(String, u64)>,
}

/// Replication messages between cores.
#[derive(Debug)]
pub enum PsyncMessage {
    /// To the keeper: a replica asks.
    Wish(SyncRequest),
    /// A replica is there.
    Acked(ReplicaId, u64),
    /// A replica's connection is closed.
    Gone(ReplicaId),
    /// What a core has said.
    Effects(Vec<Piece>),
    /// A client waits for so many replicas.
    Wait(ReplyHandle, u64),
    /// It does not any more.
    Unwait(ReplyHandle),

    /// To every core, from the keeper: a replica will be given the keys, and needs to be told everything.
    Prepare(u64),
    /// Its keys are to be sent.
    Go {
        /// Of the synchronisation.
        number: u64,
        /// Where to.
        to: ReplicaId,
        /// Whether it wants any.
        walks: bool,
        /// Whether it wants libraries of functions.
        libraries: bool,
    },
    /// They are not.
    Cancel(u64),
    /// Nobody listens any more.
    Off,

    /// To a replica's core, from the keeper: it listens from here on, and its keys will come.
    Begin {
        /// Which connection.
        conn: ConnId,
        /// The stream's name.
        id: String,
        /// How much had been said.
        offset: u64,
    },
    /// It goes on where it was.
    Continue {
        /// Which connection.
        conn: ConnId,
        /// The stream's name.
        id: String,
        /// What it missed.
        chunks: Vec<Arc<[u8]>>,
    },
    /// What was said.
    Stream {
        /// Which connection.
        conn: ConnId,
        /// The next bytes.
        bytes: Arc<[u8]>,
    },
    /// It cannot be served, and why.
    Drop {
        /// Which connection.
        conn: ConnId,
        /// For people.
        why: &'static str,
    },
    /// From any core: some of its keys.
    Leaf {
        /// Which connection.
        conn: ConnId,
        /// Of the synchronisation.
        number: u64,
        /// A piece of an RDB file.
        bytes: Vec<u8>,
        /// Its last key goes on in this core's next one: nothing of other cores may come between.
        is_open: bool,
        /// That core has no more.
        is_last: bool,
    },
    /// To the core that sent keys: so many bytes of them were passed on.
    Taken(u64, usize),

    /// To every core, from one whose client waits: all that it had written before is to be said first.
    Mark(ReplyHandle),
    /// To that core, from the keeper: so many replicas have it.
    Reached {
        /// Whose client.
        ticket: ReplyHandle,
        /// How many.
        replicas: u64,
        /// Whether it wanted no more.
        is_enough: bool,
    },
}

/// One core's replication state.
pub(crate) struct Replication {
    /// Core 0's.
    keeper: Option<Box<Coordinator>>,
    share: Option<FullSync>,
    /// What clients have said of themselves that may become replicas.
    introductions: HashMap<ConnId, Handshake>,
    replicas: Vec<Replica>,
    /// Clients that wait for replicas.
    waiting: Vec<ReplyHandle>,
    /// This core has seen that every core has said its last, or that the keeper has passed all of it on.
    parting: ShutdownPhase,
    /// Messages with data, each with the LSN that must commit before it is sent. WAL backpressure bounds them.
    uncommitted: VecDeque<(Lsn, CoreId, PsyncMessage)>,
    /// A replica may resume only from this offset on.
    resume_offset_min: u64,
}

/// Progress of flushing the replication stream at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShutdownPhase {
    #[default]
    Saying,
    /// Every core has; what is on lanes arrives by the next turn.
    Said,
    /// The keeper has passed it on; what is on lanes arrives by the next turn.
    PassedOn,
}

impl Replication {
    /// What a connection has announced with `REPLCONF`.
    pub(crate) fn handshake(&self, id: ConnId) -> Handshake {
        self.introductions.get(&id).cloned().unwrap_or_default()
    }

    pub(crate) fn set_handshake(&mut self, id: ConnId, handshake: Handshake) {
        self.introductions.insert(id, handshake);
    }

    pub(crate) fn new(id: CoreId, core_count: u16, stream_id: String, now: MonotonicNs, settings: &Settings) -> Replication {
        let keeper = (id == KEEPER).then(|| Box::new(Coordinator::new(core_count, stream_id, now, terms(settings))));
        Replication {
            keeper,
            share: None,
            introductions: HashMap::new(),
            replicas: Vec::new(),
            waiting: Vec::new(),
            parting: ShutdownPhase::default(),
            uncommitted: VecDeque::new(),
            resume_offset_min: 0,
        }
    }

    /// Forces earlier replicas into a full sync, because the stream lacks the writes of other leaders.
    pub(crate) fn invalidate_backlog(&mut self) {
        self.resume_offset_min = self.standing().map_or(0, |status| status.offset + 1);
    }

    /// How replication stands, if this core knows.
    pub(crate) fn standing(&self) -> Option<PrimaryStatus> {
        self.keeper.as_ref().map(|keeper| keeper.standing())
    }

    /// Takes what an operator set.
    pub(crate) fn apply(&mut self, settings: &Settings) {
        if let Some(keeper) = &mut self.keeper {
            keeper.set_terms(terms(settings));
        }
    }

    /// Bytes that wait here for replicas; pieces that are kept for others as well count here too.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.replicas.iter().map(Replica::memory_bytes).sum()
    }

    /// Bytes of the stream that are kept, and those that are to become part of it.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.keeper.as_ref().map_or(0, |keeper| keeper.memory_bytes())
    }
}

/// The core that keeps the stream.
const KEEPER: CoreId = CoreId(0);

fn terms(settings: &Settings) -> Limits {
    Limits {
        backlog_bytes: settings.backlog_bytes,
        backlog_ttl_s: settings.backlog_ttl_s,
        ping_s: settings.replica_ping_s,
        waiting_bytes_max: settings.output_limit(ClientClass::Replica).hard_bytes,
    }
}
