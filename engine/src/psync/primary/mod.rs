//! The primary side of `SYNC` and `PSYNC`.
//!
//! Each core records its writes ([`effects`]) and scans its keys ([`full_sync`]). Core 0 merges the writes into one replication stream
//! ([`coordinator`]). The core that owns a replica's [`connection`] sends the RDB file and then the stream. Nothing forks or blocks: a
//! replica that exceeds its buffer limit is disconnected. Without replicas, a write pays for one branch.

mod connection;
mod coordinator;
mod effects;
mod full_sync;

pub use coordinator::{PrimaryStatus, ReplicaStatus, Stage, SyncCounts};
pub use effects::{Chunk, Effects, Piece};

use crate::config::settings::{ClientClass, Settings};
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::runtime::core::Core;
use connection::Sent;
pub(crate) use connection::{Handshake, Replica};
use coordinator::{Coordinator, Limits};
use full_sync::FullSync;
use netio::{ConnId, Kernel, MonotonicNs};
use std::collections::HashMap;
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
        }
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

impl<K: Kernel> Core<K> {
    /// What there is to do for replicas once a turn.
    pub(crate) fn replicate(&mut self) {
        if !self.executor.effects.is_empty() && self.has_room_for_note(KEEPER) {
            let pieces = self.executor.effects.take();
            self.send_psync(KEEPER, PsyncMessage::Effects(pieces));
        }
        self.walk_share();
        if let Some(keeper) = &mut self.replication.keeper {
            keeper.turn(self.now.monotonic);
            self.empty_outbox();
        }
        self.feed_replicas();
    }

    /// The same ten times a second.
    pub(crate) fn replica_tick(&mut self) {
        if let Some(keeper) = &mut self.replication.keeper {
            keeper.round(self.now.monotonic);
            let following = keeper.following(self.now.monotonic, self.executor.settings.replicas_lag_max_s);
            self.shared.publish_replicas(self.id, following);
        }
        self.check_replicas();
        self.forget_waits();
    }

    /// Whether there are fewer replicas than `min-replicas-to-write` wants.
    #[inline]
    pub(crate) fn lacks_replicas(&self) -> bool {
        let wanted = self.executor.settings.replicas_min;
        wanted > 0 && self.shared.replicas_following() < u64::from(wanted)
    }

    /// Whether the next turn has something to do for replicas.
    pub(crate) fn has_replica_work(&self) -> bool {
        let Replication { keeper, share, .. } = &self.replication;
        !self.executor.effects.is_empty()
            || share.as_ref().is_some_and(FullSync::has_work)
            || keeper.as_ref().is_some_and(|keeper| keeper.has_work())
    }

    /// This core stops and says nothing more. Whether it must go on turning until replicas have been told the last of it.
    pub(crate) fn owes_replicas(&mut self) -> bool {
        if !self.executor.effects.is_heard() {
            return false;
        }
        let all_said = self.executor.effects.is_empty() && self.shared.publish_said(self.id);
        self.replication.parting = match self.replication.parting {
            ShutdownPhase::Saying if all_said => ShutdownPhase::Said,
            ShutdownPhase::Said => match &self.replication.keeper {
                Some(keeper) if keeper.has_work() => ShutdownPhase::Said,
                Some(keeper) => {
                    self.shared.pass_on(keeper.standing().offset);
                    ShutdownPhase::PassedOn
                }
                None if self.shared.is_passed_on() => ShutdownPhase::PassedOn,
                None => ShutdownPhase::Said,
            },
            ShutdownPhase::PassedOn => return !self.replicas_are_fed(),
            parting => parting,
        };
        true
    }

    /// Tells a core something, which may be this one.
    pub(crate) fn send_psync(&mut self, to: CoreId, note: PsyncMessage) {
        self.send_message(to, Channel::Ask, MeshMessage::Replica(Box::new(note)));
    }

    fn has_room_for_note(&mut self, to: CoreId) -> bool {
        to == self.id || self.mesh.has_room(to)
    }

    /// Sends what the keeper has to say, as far as lanes have room.
    fn empty_outbox(&mut self) {
        for core in self.placement.cores() {
            while self.has_room_for_note(core) {
                let Some(note) = self.replication.keeper.as_mut().and_then(|keeper| keeper.next(core)) else { break };
                self.send_psync(core, note);
            }
        }
    }

    /// Another core, or this one, has something to tell.
    pub(crate) fn on_psync(&mut self, from: CoreId, note: PsyncMessage) {
        if self.transfer.is_out() {
            return self.transfer.note_later(from, note);
        }
        match note {
            PsyncMessage::Prepare(number) => {
                self.executor.shard.note_victims(true);
                self.executor.shard.note_expired(true);
                let first = self.placement.partitions_of(self.id).start;
                self.executor.effects.prepare(number, first);
            }
            PsyncMessage::Go { number, to, walks, libraries } => {
                self.executor.effects.note_heard();
                let mut partitions = self.placement.partitions_of(self.id);
                if !walks {
                    partitions.start = partitions.end;
                }
                let mut share = FullSync::new(number, to, partitions);
                if libraries {
                    // Only one core has any. What becomes of them from now on is said.
                    share.add_libraries(self.executor.shard.libraries());
                }
                self.replication.share = Some(share);
            }
            PsyncMessage::Cancel(_) => self.cancel_share(),
            PsyncMessage::Off => {
                self.executor.effects.turn_off();
                self.executor.shard.note_expired(self.wal.exists());
                // A log still wants to know who was evicted.
                self.executor.shard.note_victims(self.wal.exists());
            }
            PsyncMessage::Begin { conn, id, offset } => self.begin_keys(conn, &id, offset),
            PsyncMessage::Continue { conn, id, chunks } => self.continue_stream(conn, &id, chunks),
            PsyncMessage::Stream { conn, bytes } => self.take_stream(conn, bytes),
            PsyncMessage::Drop { conn, why } => self.drop_replica(conn, why),
            PsyncMessage::Leaf { conn, number, bytes, is_open, is_last } => {
                self.take_leaf(conn, Sent { from, number, bytes, is_open }, is_last);
            }
            PsyncMessage::Taken(number, bytes) => self.take_taken(number, bytes),
            PsyncMessage::Mark(ticket) => self.executor.effects.push(Piece::Mark(from, ticket)),
            PsyncMessage::Reached { ticket, replicas, is_enough } => {
                self.set_timeout_reply(ticket, format!(":{replicas}\r\n").into_bytes(), is_enough);
            }
            for_keeper => self.on_psync_as_coordinator(from, for_keeper),
        }
    }

    fn on_psync_as_coordinator(&mut self, from: CoreId, note: PsyncMessage) {
        let mut half = || self.kernel.entropy();
        let Some(keeper) = &mut self.replication.keeper else { unreachable!("only core 0 is told this: {note:?}") };
        match note {
            PsyncMessage::Wish(wish) => keeper.take_wish(wish, format!("{:016x}{:016x}{:08x}", half(), half(), half() as u32)),
            PsyncMessage::Acked(id, offset) => keeper.take_ack(id, offset),
            PsyncMessage::Gone(id) => keeper.take_gone(id),
            PsyncMessage::Effects(pieces) => keeper.take_pieces(from, pieces),
            PsyncMessage::Wait(ticket, replicas) => keeper.take_wait(from, ticket, replicas),
            PsyncMessage::Unwait(ticket) => keeper.take_unwait(from, ticket),
            other => unreachable!("not for the keeper: {other:?}"),
        }
    }

    /// Tells a client that waits, see [`Core::set_timeout_reply`], when so many replicas have what was written before, on any core.
    pub(crate) fn wait_for_replicas(&mut self, ticket: ReplyHandle, replicas: u64) {
        self.replication.waiting.push(ticket);
        for core in self.placement.cores() {
            self.send_psync(core, PsyncMessage::Mark(ticket));
        }
        self.send_psync(KEEPER, PsyncMessage::Wait(ticket, replicas));
    }

    /// The keeper need not remember those that wait no more.
    fn forget_waits(&mut self) {
        let mut waiting = std::mem::take(&mut self.replication.waiting);
        let over: Vec<ReplyHandle> = waiting.extract_if(.., |ticket| !self.commands.is_gathering(ticket)).collect();
        self.replication.waiting = waiting;
        over.into_iter().for_each(|ticket| self.send_psync(KEEPER, PsyncMessage::Unwait(ticket)));
    }

    /// A replica asks for what it may have.
    pub(crate) fn wish(&mut self, wish: SyncRequest) {
        self.send_psync(KEEPER, PsyncMessage::Wish(wish));
    }

    /// A connection is closed.
    pub(crate) fn forget_replica(&mut self, conn: ConnId) {
        let Replication { introductions, replicas, .. } = &mut self.replication;
        introductions.remove(&conn);
        if let Some(position) = replicas.iter().position(|replica| replica.conn == conn) {
            let id = replicas.swap_remove(position).id(self.id);
            tracing::info!("replica disconnected");
            self.send_psync(KEEPER, PsyncMessage::Gone(id));
        }
    }
}
