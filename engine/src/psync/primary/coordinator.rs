//! Merges the writes of all cores into one replication stream and schedules full syncs, one at a
//! time. Runs on core 0.
//!
//! Writes are ordered per core. A cross-shard write, a command on the whole keyspace, a fence and
//! the cut of a full sync are barriers: each is handled once all its cores have reached it. Writes
//! wait in an [`Interval`] for the next barrier of all cores. The [`History`] allows partial
//! resynchronization. Outgoing messages are queued per core, up to each replica's output limit.

mod failover;
mod fence;
mod interval;
mod node_streams;
mod parts;
mod roles;

pub(crate) use failover::FailoverOptions;
pub(super) use roles::Event;

use super::effects::{Chunk, Piece, put_array};
use super::history::History;
use super::{Message, RdbContents, ReplicaId, SyncPlan, SyncRequest};
use crate::psync::notes::{DefinitionChanges, Note};
use base::request::{ReplyHandle, TxnId};
use base::slot_map::CoreId;
use failover::Failover;
use fence::{AfterFence, Fences};
use interval::Interval;
use netio::MonotonicNs;
use node_streams::NodeStream;
use roles::Demotion;
use shards::Db;
use shards::number::Digits;
use shards::system::Records;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Maximum number of replicas, including those queued for a full sync.
const REPLICAS_MAX: usize = 32;

/// Maximum bytes that wait for a core to reach a barrier, unless more may wait for a replica.
const BEHIND_BYTES_MAX: usize = 64 * 1024 * 1024;

const GETACK: &[&[u8]] = &[b"REPLCONF", b"GETACK", b"*"];

/// Replication settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) backlog_bytes: usize,
    pub(super) backlog_ttl_s: u32,
    pub(super) ping_s: u32,
    /// Maximum bytes queued for one replica; 0 for no limit.
    pub(super) waiting_bytes_max: usize,
}

/// Synchronization counters for `INFO`.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncCounts {
    /// Full syncs.
    pub full: u64,
    /// Accepted partial resyncs.
    pub partial: u64,
    /// Rejected partial resyncs.
    pub partial_refused: u64,
}

/// Replication status for `INFO` and `ROLE`.
#[derive(Clone, Debug)]
pub struct PrimaryStatus {
    /// The replication ID.
    pub id: String,
    /// The replication offset.
    pub offset: u64,
    /// Whether the backlog is active.
    pub is_kept: bool,
    /// The backlog's length.
    pub kept_bytes: u64,
    /// The connected replicas.
    pub followers: Vec<ReplicaStatus>,
    /// Whether this server has data that its replicas do not get.
    pub has_omission: bool,
    /// Synchronization counters.
    pub counts: SyncCounts,
}

/// One replica.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    pub(super) id: ReplicaId,
    /// The replica's address.
    pub address: String,
    /// The announced listening port.
    pub port: u16,
    /// The synchronization state.
    pub stage: Stage,
    /// The last acknowledged offset.
    pub acked: u64,
    /// The time of the last acknowledgement.
    pub acked_at: MonotonicNs,
    /// Wants only the RDB file, without the stream.
    keys_only: bool,
    /// The RDB file omits keys.
    no_keys: bool,
    /// The RDB file omits function libraries.
    no_libraries: bool,
    /// Stream bytes queued in the outbox for this replica.
    waiting_bytes: usize,
    /// It uses the notes in the stream.
    reads_notes: bool,
    /// It gets [`Coordinator::relayed`] instead of this server's own stream.
    is_relayed: bool,
    /// Added to the offsets that it reports, because a promotion has renumbered the stream.
    offset_shift: i64,
    /// Its stream, if it has connected to a per-core port.
    node: Option<NodeStream>,
}

impl ReplicaStatus {
    /// Whether it is a replica, rather than a client that fetches an RDB file.
    pub(crate) fn wants_stream(&self) -> bool {
        !self.keys_only
    }

    /// Whether new stream bytes are sent to it.
    fn is_streaming(&self) -> bool {
        !self.keys_only && self.stage != Stage::Waiting
    }

    /// Whether it has all keys and gets all writes.
    fn is_complete(&self) -> bool {
        self.stage == Stage::Online && self.node.is_none()
    }
}

/// A replica's synchronization state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Queued behind another full sync, or waiting for all cores to start recording writes.
    Waiting,
    /// Receiving the RDB file.
    Sending,
    /// Receiving the replication stream.
    Online,
}

/// One core's writes that wait at a barrier.
#[derive(Debug, Default)]
struct Inbox {
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// The barrier at which this core waits.
    behind: Option<Barrier>,
}

/// A point in the writes of every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Barrier {
    /// A command on the whole keyspace.
    Command(TxnId),
    /// The cut of the full sync with this number.
    Cut(u64),
    /// The fence in flight.
    Fence,
}

/// The full sync in progress.
#[derive(Debug)]
struct Sync {
    number: u64,
    to: ReplicaId,
    /// Cores that have not prepared.
    preparing: u16,
    /// Cores that have not finished their scan.
    scanning: u16,
}

/// A client blocked in `WAIT`.
#[derive(Debug)]
struct Waiter {
    client_core: CoreId,
    handle: ReplyHandle,
    /// The required number of replicas.
    wanted: u64,
    /// The replica count last reported to the client's core.
    reported: u64,
    /// The offset that replicas must acknowledge. `None` until its fence is complete.
    offset: Option<u64>,
}

/// The replication stream and its replicas.
#[derive(Debug)]
pub(super) struct Coordinator {
    core_count: u16,
    limits: Limits,
    /// Whether cores record their writes.
    on: bool,
    /// The stream of this server's writes, without `unflushed`.
    own: History,
    /// On a replica, its primary's stream, byte for byte.
    relayed: Option<History>,
    /// Stream bytes not yet in the backlog or the outbox.
    unflushed: Vec<u8>,
    interval: Interval,
    /// The selected database after `interval`. `None` forces a `SELECT`, which a new replica needs.
    db: Option<Db>,
    /// The definitions that the stream has carried. `None` until a replica that uses notes
    /// connects.
    definitions: Option<Records>,
    /// See [`Piece::Omission`].
    has_omission: bool,
    fences: Fences,
    demotion: Option<Demotion>,
    failover: Option<Failover>,
    events: Vec<Event>,
    inboxes: Vec<Inbox>,
    /// At least the size of the largest piece that waits for a barrier. One value may exceed the
    /// limit on those.
    largest_piece_bytes: usize,
    /// The number of cores that have reached each barrier.
    arrived: HashMap<Barrier, u16>,
    followers: Vec<ReplicaStatus>,
    sync: Option<Sync>,
    sync_number: u64,
    waiters: Vec<Waiter>,
    /// A `REPLCONF GETACK` is due.
    needs_getack: bool,
    /// The end of the last write, once a stopping server has asked its replicas for it.
    final_offset: Option<u64>,
    /// Indexed by destination core.
    outbox: Outbox,
    counts: SyncCounts,
    now: MonotonicNs,
    /// When a replica was last connected.
    last_replica_at: MonotonicNs,
    pinged_at: MonotonicNs,
}

impl Coordinator {
    pub(super) fn new(
        core_count: u16,
        id: String,
        now: MonotonicNs,
        limits: Limits,
    ) -> Coordinator {
        Coordinator {
            core_count,
            limits,
            on: false,
            own: History::new(id, 0),
            relayed: None,
            unflushed: Vec::new(),
            interval: Interval::default(),
            db: None,
            definitions: None,
            has_omission: false,
            fences: Fences::default(),
            demotion: None,
            failover: None,
            events: Vec::new(),
            inboxes: (0..core_count).map(|_| Inbox::default()).collect(),
            largest_piece_bytes: 0,
            arrived: HashMap::new(),
            followers: Vec::new(),
            sync: None,
            sync_number: 0,
            waiters: Vec::new(),
            needs_getack: false,
            final_offset: None,
            outbox: Outbox {
                queues: (0..core_count).map(|_| VecDeque::new()).collect(),
                len: 0,
            },
            counts: SyncCounts::default(),
            now,
            last_replica_at: now,
            pinged_at: now,
        }
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Whether something has yet to be sent, also if it waits for a fence.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        let held = self.unflushed.len() | self.interval.len() | self.outbox.len;
        held != 0 || self.needs_getack || self.fences.is_active()
    }

    /// When that work can go on even without a new message.
    #[inline(never)]
    pub(super) fn due(&self, mut can_send_to: impl FnMut(CoreId) -> bool) -> Option<MonotonicNs> {
        let mut queues = (0..).map(CoreId).zip(&self.outbox.queues);
        let has_sendable = self.outbox.len > 0
            && queues.any(|(core, queue)| !queue.is_empty() && can_send_to(core));
        if !self.unflushed.is_empty() || self.needs_getack || has_sendable {
            return Some(MonotonicNs(0));
        }
        self.fence_due()
    }

    /// Whether [`Coordinator::poll`] has work.
    pub(super) fn needs_poll(&self) -> bool {
        // The link thread's updates arrive without a message.
        self.has_work() || self.relayed.is_some()
    }

    pub(super) fn set_time(&mut self, now: MonotonicNs) {
        self.now = now;
    }

    /// The number of online replicas that acknowledged within `lag_max_s` seconds.
    pub(super) fn following(&self, now: MonotonicNs, lag_max_s: u32) -> usize {
        let lag_max_ns = (u64::from(lag_max_s) + 1) * 1_000_000_000;
        let is_in_sync = |follower: &&ReplicaStatus| {
            follower.is_complete() && now.since(follower.acked_at) < lag_max_ns
        };
        self.followers.iter().filter(is_in_sync).count()
    }

    /// The replication status.
    pub(super) fn status(&self) -> PrimaryStatus {
        let history = self.relayed.as_ref().unwrap_or(&self.own);
        // Clients compare offsets to see whether a replica has their writes.
        let own_offset = self.end_offset() + self.interval.len() as u64;
        PrimaryStatus {
            id: history.id().to_owned(),
            offset: self.relayed.as_ref().map_or(own_offset, History::offset),
            is_kept: self.on || self.relayed.is_some(),
            kept_bytes: history.backlog_bytes() as u64,
            followers: self.followers.clone(),
            has_omission: self.has_omission,
            counts: self.counts,
        }
    }

    /// Memory used by queued writes and the backlog.
    pub(super) fn memory_bytes(&self) -> usize {
        self.behind_bytes()
            + self.unflushed.capacity()
            + self.fences.publication_bytes()
            + self.own.memory_bytes()
            + self.relayed.as_ref().map_or(0, History::memory_bytes)
    }

    /// The size of the writes that wait for a barrier.
    fn behind_bytes(&self) -> usize {
        self.interval.len() + self.inboxes.iter().map(|inbox| inbox.bytes).sum::<usize>()
    }

    /// Pops the oldest message for a core.
    pub(super) fn next(&mut self, core: CoreId) -> Option<Message> {
        let message = self.outbox.queues[usize::from(core.0)].pop_front()?;
        self.outbox.len -= 1;
        if let Message::Stream { conn, bytes } = &message
            && let Some(follower) = self
                .followers
                .iter_mut()
                .find(|follower| (follower.id.home, follower.id.conn) == (core, *conn))
        {
            follower.waiting_bytes -= bytes.len();
        }
        Some(message)
    }

    /// Handles `SYNC` or `PSYNC`. `fresh_id` becomes the replication ID if this starts a new
    /// stream.
    pub(super) fn on_sync_request(&mut self, request: SyncRequest, fresh_id: String) {
        let SyncRequest {
            id,
            address,
            port,
            keys_only,
            no_keys,
            no_libraries,
            reads_notes,
            is_for_node,
            known,
        } = request;
        let refusal = if self.followers.len() >= REPLICAS_MAX {
            Some("there are too many replicas")
        } else {
            // The command checks this too, but the request may have been on its way.
            (self.failover.is_some() || self.demotion.is_some())
                .then_some("this server is becoming a replica")
        };
        if let Some(why) = refusal {
            return self.send(id.home, Message::Drop { conn: id.conn, why });
        }
        let mut follower = ReplicaStatus {
            id,
            address,
            port,
            stage: Stage::Waiting,
            acked: 0,
            acked_at: self.now,
            keys_only,
            no_keys,
            no_libraries,
            waiting_bytes: 0,
            reads_notes,
            is_relayed: false,
            offset_shift: 0,
            node: None,
        };
        if is_for_node {
            // The server's own stream may get `fresh_id` too, and the two must not be confused.
            follower.node = Some(NodeStream::new(id.home, fresh_id.chars().rev().collect()));
        } else if let Some((known_id, from)) = known {
            self.flush();
            let relayed = self.relayed.iter().map(|history| (history, true));
            let own = self.on.then_some((&self.own, false));
            let resumed = relayed.chain(own).find_map(|(history, is_relayed)| {
                let message = Message::Continue {
                    conn: id.conn,
                    id: history.id().to_owned(),
                    chunks: history.after(&known_id, from)?,
                };
                Some((message, is_relayed))
            });
            if let Some((message, is_relayed)) = resumed {
                self.counts.partial += 1;
                follower.stage = Stage::Online;
                follower.acked = from;
                follower.is_relayed = is_relayed;
                self.followers.push(follower);
                self.send(id.home, message);
                if reads_notes && !is_relayed {
                    self.restate_notes();
                }
                return;
            }
            self.counts.partial_refused += 1;
        }
        self.followers.push(follower);
        if !self.on {
            self.own = History::new(fresh_id, self.own.offset());
        }
        self.begin_sync();
    }

    /// Whether [`Coordinator::set_definitions`] must be called when they change.
    pub(super) fn sends_notes(&self) -> bool {
        self.definitions.is_some()
    }

    /// Propagates the changes since the last call.
    pub(super) fn set_definitions(&mut self, definitions: Records) {
        let changes = self.definitions.as_ref();
        let changes = changes.map(|before| DefinitionChanges::between(before, &definitions));
        if let Some(changes) = changes.filter(|changes| !changes.records.is_empty()) {
            self.put_note(&Note::Definitions(changes));
        }
        self.definitions = Some(definitions);
    }

    /// Repeats the state that notes convey, for a replica that has just connected.
    fn restate_notes(&mut self) {
        if self.has_omission {
            self.put_note(&Note::Omission);
        }
        if let Some(definitions) = &self.definitions {
            self.put_note(&Note::Definitions(DefinitionChanges::complete(definitions)));
        }
    }

    fn put_note(&mut self, note: &Note) {
        if self.on && self.sends_notes() {
            note.put(&mut self.unflushed);
        }
    }

    /// Records a replica's acknowledged offset.
    pub(super) fn on_ack(&mut self, id: ReplicaId, offset: u64) {
        let now = self.now;
        let own_offset = self.end_offset();
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) {
            let relayed = self.relayed.as_ref().filter(|_| follower.is_relayed);
            let end_offset = match &follower.node {
                Some(stream) => stream.offset,
                None => relayed.map_or(own_offset, History::offset),
            };
            let offset = offset.saturating_add_signed(follower.offset_shift);
            follower.stage = Stage::Online;
            follower.acked = offset.min(end_offset).max(follower.acked);
            follower.acked_at = now;
        }
        self.answer_waiters();
        self.advance_failover();
    }

    /// Whether the replicas have acknowledged the last write of a stopping server. Closing a socket
    /// can discard what it has yet to deliver.
    pub(super) fn confirm_final_offset(&mut self) -> bool {
        let offset = self.final_offset.unwrap_or(self.end_offset());
        let is_behind = |follower: &ReplicaStatus| {
            let acknowledges = follower.id.rdb != RdbContents::Plain && follower.wants_stream();
            acknowledges
                && follower.is_complete()
                && !follower.is_relayed
                && follower.acked < offset
        };
        let is_confirmed = !self.followers.iter().any(is_behind);
        if !is_confirmed && self.final_offset.replace(offset).is_none() {
            put_array(GETACK, &mut self.unflushed);
        }
        is_confirmed
    }

    /// Removes a disconnected replica.
    pub(super) fn on_disconnect(&mut self, id: ReplicaId) {
        self.followers.retain(|follower| follower.id != id);
        self.last_replica_at = self.now;
        if self.sync.as_ref().is_some_and(|sync| sync.to == id) {
            self.end_sync();
        }
    }

    /// Registers a `WAIT`.
    pub(super) fn on_wait(&mut self, client_core: CoreId, handle: ReplyHandle, replicas: u64) {
        self.waiters.push(Waiter {
            client_core,
            handle,
            wanted: replicas,
            reported: 0,
            offset: None,
        });
        self.after_fence(AfterFence::Wait(client_core, handle));
    }

    /// Cancels a `WAIT`.
    pub(super) fn on_unwait(&mut self, client_core: CoreId, handle: ReplyHandle) {
        self.waiters
            .retain(|waiter| (waiter.client_core, waiter.handle) != (client_core, handle));
    }

    /// Merges a core's pieces into the stream.
    pub(super) fn on_pieces(&mut self, from: CoreId, pieces: Vec<Piece>) {
        let inbox = &mut self.inboxes[usize::from(from.0)];
        inbox.bytes += pieces.iter().map(Piece::bytes).sum::<usize>();
        let largest = pieces.iter().map(Piece::bytes).max().unwrap_or(0);
        self.largest_piece_bytes = self.largest_piece_bytes.max(largest);
        inbox.pieces.extend(pieces);
        // Draining one inbox may complete a barrier and unblock earlier ones.
        while (0..self.inboxes.len()).any(|index| self.drain_inbox(index))
            || self.append_entangled_parts()
        {}
        let bytes_max = BEHIND_BYTES_MAX.max(self.limits.waiting_bytes_max);
        if self.behind_bytes().saturating_sub(self.largest_piece_bytes) > bytes_max {
            self.abort_stream("a core is too far behind the others");
        }
        self.largest_piece_bytes = self.largest_piece_bytes.min(self.behind_bytes());
    }

    /// Processes one core's pieces until its inbox is empty or at a barrier. Returns whether there
    /// were any.
    fn drain_inbox(&mut self, index: usize) -> bool {
        let core = CoreId(index as u16);
        let mut any = false;
        while self.inboxes[index].behind.is_none() {
            if let Some(Piece::Part(..)) = self.inboxes[index].pieces.front() {
                if !self.append_first_parts(index) {
                    break;
                }
                any = true;
                continue;
            }
            let Some(piece) = self.inboxes[index].pieces.pop_front() else {
                break;
            };
            any = true;
            self.inboxes[index].bytes -= piece.bytes();
            match piece {
                Piece::Commands(chunk) => {
                    self.hold(core, &chunk);
                    self.append_to_nodes(Some(core), &chunk);
                }
                Piece::Everywhere {
                    joint: None,
                    swaps,
                    chunk,
                } => self.append_global(core, swaps, &chunk),
                Piece::Everywhere {
                    joint: Some(txn),
                    swaps,
                    chunk,
                } => {
                    if self.reach_barrier(index, Barrier::Command(txn)) {
                        self.append_global(core, swaps, &chunk);
                        // Every core has just run it, so this is a cut too.
                        self.close_interval();
                    }
                }
                Piece::Part(..) => unreachable!("a part leaves its inbox with the others"),
                Piece::Cut(number) => {
                    if self.reach_barrier(index, Barrier::Cut(number)) {
                        self.start_stream(number);
                    }
                }
                Piece::Omission if self.has_omission => {}
                Piece::Omission => {
                    self.has_omission = true;
                    self.put_note(&Note::Omission);
                }
                Piece::Fenced => {
                    if self.reach_barrier(index, Barrier::Fence) {
                        self.finish_fence();
                    }
                }
                Piece::Prepared(number) => self.note_prepared(number),
                Piece::Walked(number) => self.note_scanned(number),
                Piece::Failed(number, why) => self.fail_sync(number, why),
                Piece::Broken(why) => self.abort_stream(why),
            }
        }
        any
    }

    /// Records that a core has reached a barrier. The last core releases it and the writes before
    /// it, and gets `true`.
    fn reach_barrier(&mut self, index: usize, barrier: Barrier) -> bool {
        self.inboxes[index].behind = Some(barrier);
        let arrived = self.arrived.entry(barrier).or_default();
        *arrived += 1;
        if *arrived < self.core_count {
            return false;
        }
        self.arrived.remove(&barrier);
        self.inboxes
            .iter_mut()
            .filter(|inbox| inbox.behind == Some(barrier))
            .for_each(|inbox| inbox.behind = None);
        self.close_interval();
        true
    }

    /// Adds a command that concerns the replicas of every per-core port.
    fn append_global(&mut self, from: CoreId, swaps: bool, chunk: &Chunk) {
        let is_receiving = |follower: &ReplicaStatus, sync: &Sync| {
            follower.id == sync.to && follower.is_streaming()
        };
        if swaps
            && let Some(sync) = &self.sync
            && self
                .followers
                .iter()
                .any(|follower| is_receiving(follower, sync))
        {
            self.fail_sync(sync.number, "SWAPDB during full sync");
        }
        self.hold(from, chunk);
        self.append_to_nodes(None, chunk);
    }

    /// Adds a core's writes to the interval.
    fn hold(&mut self, from: CoreId, chunk: &Chunk) {
        if !self.on || chunk.bytes.is_empty() {
            return;
        }
        // The order of the only core needs no cuts.
        if self.core_count == 1 {
            return put_chunk(chunk, &mut self.db, &mut self.unflushed);
        }
        let mut select = Vec::new();
        put_select(chunk, &mut self.db, &mut select);
        self.interval.push(from, &select);
        self.interval.push(from, &chunk.bytes);
    }

    /// Call when every core has passed on its writes up to one point of the request order.
    fn close_interval(&mut self) {
        std::mem::take(&mut self.interval).close(self.sends_notes(), &mut self.unflushed);
    }

    fn end_offset(&self) -> u64 {
        self.own.offset() + self.unflushed.len() as u64
    }

    /// Makes a `WAIT` wait for the stream so far, unless it was cancelled.
    fn set_wait_offset(&mut self, client_core: CoreId, handle: ReplyHandle) {
        let offset = self.end_offset();
        let is_it =
            |waiter: &&mut Waiter| (waiter.client_core, waiter.handle) == (client_core, handle);
        if let Some(waiter) = self.waiters.iter_mut().find(is_it) {
            waiter.offset = Some(offset);
            self.needs_getack = true;
            self.answer_waiters();
        }
    }

    /// Reports to each waiter how many replicas have reached its offset, if that count changed or
    /// is sufficient.
    fn answer_waiters(&mut self) {
        let Coordinator {
            waiters,
            followers,
            outbox,
            ..
        } = self;
        waiters.retain_mut(|waiter| {
            let Some(offset) = waiter.offset else {
                return true;
            };
            let has_it =
                |follower: &&ReplicaStatus| follower.is_complete() && follower.acked >= offset;
            let replicas = followers.iter().filter(has_it).count() as u64;
            let is_enough = replicas >= waiter.wanted;
            if is_enough || replicas != waiter.reported {
                waiter.reported = replicas;
                outbox.push(
                    waiter.client_core,
                    Message::Reached {
                        ticket: waiter.handle,
                        replicas,
                        is_enough,
                    },
                );
            }
            !is_enough
        });
    }

    /// Starts the next queued full sync, unless one is in progress.
    fn begin_sync(&mut self) {
        let is_next = |follower: &&ReplicaStatus| follower.stage == Stage::Waiting;
        if self.sync.is_some() {
            return;
        }
        let Some(follower) = self.followers.iter().find(is_next) else {
            return;
        };
        let to = follower.id;
        let keys_only = follower.keys_only;
        self.sync_number += 1;
        let preparing = if keys_only { 0 } else { self.core_count };
        self.sync = Some(Sync {
            number: self.sync_number,
            to,
            preparing,
            scanning: self.core_count,
        });
        if keys_only {
            return self.request_cut();
        }
        self.on = true;
        self.send_all(Message::Prepare);
    }

    fn note_prepared(&mut self, number: u64) {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.number == number) else {
            return;
        };
        sync.preparing -= 1;
        if sync.preparing == 0 {
            self.request_cut();
        }
    }

    fn request_cut(&mut self) {
        let Some(Sync { to, number, .. }) = self.sync else {
            return;
        };
        let Some(follower) = self.followers.iter().find(|follower| follower.id == to) else {
            return;
        };
        self.events.push(Event::Cut(SyncPlan {
            number,
            to,
            has_keys: !follower.no_keys,
            has_libraries: !follower.no_libraries,
            only_core: follower.node.as_ref().map(|stream| stream.core),
        }));
    }

    /// Starts the replica's stream at the current offset, which is that of the cut.
    fn start_stream(&mut self, number: u64) {
        let Some(&Sync { to, .. }) = self.sync.as_ref().filter(|sync| sync.number == number) else {
            return;
        };
        // Earlier bytes are not for this replica: its stream starts at the offset sent below.
        self.flush();
        self.db = None;
        self.counts.full += 1;
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == to) else {
            return;
        };
        follower.stage = Stage::Sending;
        follower.acked_at = self.now;
        let reads_notes = follower.reads_notes;
        let (id, offset) = match &follower.node {
            Some(stream) => (stream.id.clone(), stream.offset),
            None => (self.own.id().to_owned(), self.own.offset()),
        };
        let conn = to.conn;
        self.send(to.home, Message::Begin { conn, id, offset });
        if reads_notes {
            self.restate_notes();
        }
    }

    fn note_scanned(&mut self, number: u64) {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.number == number) else {
            return;
        };
        sync.scanning -= 1;
        if sync.scanning == 0 {
            self.begin_next_sync();
        }
    }

    fn begin_next_sync(&mut self) {
        self.sync = None;
        self.begin_sync();
    }

    /// Disconnects the replica of a failed full sync.
    fn fail_sync(&mut self, number: u64, why: &'static str) {
        let Some(Sync { to, .. }) = self.sync.as_ref().filter(|sync| sync.number == number) else {
            return;
        };
        self.drop_follower(*to, why);
    }

    fn end_sync(&mut self) {
        self.send_all(Message::Cancel);
        self.begin_next_sync();
    }

    fn drop_follower(&mut self, id: ReplicaId, why: &'static str) {
        self.send(id.home, Message::Drop { conn: id.conn, why });
        self.on_disconnect(id);
    }

    /// Disconnects the replicas that `is_dropped` selects.
    fn drop_followers(&mut self, why: &'static str, is_dropped: impl Fn(&ReplicaStatus) -> bool) {
        // All are removed first, so that ending one's full sync starts no other's.
        let dropped: Vec<ReplicaId> = self
            .followers
            .extract_if(.., |follower| is_dropped(follower))
            .map(|follower| follower.id)
            .collect();
        dropped
            .into_iter()
            .for_each(|id| self.drop_follower(id, why));
    }

    /// Handles a gap in the stream: every replica must do a full sync.
    fn abort_stream(&mut self, why: &'static str) {
        self.turn_off();
        self.drop_followers(why, |follower| !follower.keys_only && !follower.is_relayed);
    }

    fn turn_off(&mut self) {
        self.on = false;
        self.unflushed.clear();
        self.interval = Interval::default();
        self.own = History::new(self.own.id().to_owned(), self.own.offset());
        self.definitions = None;
        self.has_omission = false;
        for inbox in &mut self.inboxes {
            // Control messages are processed even without replicas.
            inbox
                .pieces
                .retain(|piece| !matches!(piece, Piece::Commands(_)));
            inbox.bytes = inbox.pieces.iter().map(Piece::bytes).sum();
        }
        self.send_all(|_| Message::Off);
    }

    /// Moves new stream bytes to the backlog and the outbox, batched into about one chunk per
    /// iteration.
    fn flush(&mut self) {
        if self.unflushed.is_empty() {
            return;
        }
        let bytes: Arc<[u8]> = std::mem::take(&mut self.unflushed).into();
        self.own.push(bytes.clone(), self.limits.backlog_bytes);
        self.flush_nodes();
        self.send_stream(&bytes, false);
    }

    /// Queues bytes for the replicas of the relayed stream, or for those of this server's own.
    fn send_stream(&mut self, bytes: &Arc<[u8]>, is_relayed: bool) {
        let mut slow = Vec::new();
        for follower in &mut self.followers {
            if !follower.is_streaming() || follower.is_relayed != is_relayed {
                continue;
            }
            if follower.node.is_none() {
                follower.waiting_bytes += bytes.len();
                let message = Message::Stream {
                    conn: follower.id.conn,
                    bytes: bytes.clone(),
                };
                self.outbox.push(follower.id.home, message);
            }
            if self.limits.waiting_bytes_max > 0
                && follower.waiting_bytes > self.limits.waiting_bytes_max
            {
                slow.push(follower.id);
            }
        }
        slow.into_iter()
            .for_each(|id| self.drop_follower(id, "its core fell behind the replication stream"));
    }

    /// Runs once per event-loop iteration.
    pub(super) fn poll(&mut self, now: MonotonicNs) {
        self.now = now;
        if std::mem::take(&mut self.needs_getack)
            && self.has_streaming_replicas()
            && (!self.waiters.is_empty() || self.failover.is_some())
        {
            put_array(GETACK, &mut self.unflushed);
        }
        self.flush();
    }

    /// The periodic tick, ten times per second: sends pings and expires the backlog.
    pub(super) fn round(&mut self, now: MonotonicNs) {
        self.now = now;
        let after_s = |since: MonotonicNs, s: u32| now.since(since) >= u64::from(s) * 1_000_000_000;
        // A ping would take this server's offset beyond that of its successor.
        let is_stepping_down = self.failover.is_some() || self.demotion.is_some();
        let is_ping_due = after_s(self.pinged_at, self.limits.ping_s);
        if self.has_streaming_replicas() && is_ping_due && !is_stepping_down {
            self.pinged_at = now;
            put_array(&[b"PING"], &mut self.unflushed);
            self.ping_nodes();
        }
        self.advance_failover();
        self.expire_demotion();
        let uses_own_stream =
            |follower: &ReplicaStatus| !follower.keys_only && !follower.is_relayed;
        if self.followers.iter().any(uses_own_stream) {
            self.last_replica_at = now;
        } else if self.on
            && self.limits.backlog_ttl_s > 0
            && after_s(self.last_replica_at, self.limits.backlog_ttl_s)
        {
            tracing::info!(
                "replication backlog freed after {} s without replicas",
                self.limits.backlog_ttl_s
            );
            self.turn_off();
        }
    }

    fn has_streaming_replicas(&self) -> bool {
        self.on
            && self
                .followers
                .iter()
                .any(|follower| follower.is_streaming() && !follower.is_relayed)
    }

    fn send(&mut self, core: CoreId, message: Message) {
        self.outbox.push(core, message);
    }

    fn send_all(&mut self, message: impl Fn(u64) -> Message) {
        let number = self.sync.as_ref().map_or(0, |sync| sync.number);
        (0..self.outbox.queues.len() as u16)
            .for_each(|core| self.send(CoreId(core), message(number)));
    }
}

/// Appends commands to a stream whose selected database is `db`.
fn put_chunk(chunk: &Chunk, db: &mut Option<Db>, stream: &mut Vec<u8>) {
    put_select(chunk, db, stream);
    stream.extend_from_slice(&chunk.bytes);
}

/// Appends the `SELECT` that a chunk needs, if any, and sets `db` to the database after the chunk.
fn put_select(chunk: &Chunk, db: &mut Option<Db>, stream: &mut Vec<u8>) {
    if db.replace(chunk.last) != Some(chunk.first) {
        let number = Digits::of_u64(chunk.first.0.into());
        put_array(&[b"SELECT", number.as_bytes()], stream);
    }
}

/// The messages for each core. Every iteration tests their total.
#[derive(Debug)]
struct Outbox {
    queues: Vec<VecDeque<Message>>,
    len: usize,
}

impl Outbox {
    fn push(&mut self, core: CoreId, message: Message) {
        self.queues[usize::from(core.0)].push_back(message);
        self.len += 1;
    }
}

#[cfg(test)]
mod tests;
