//! Merges the writes of all cores into one replication stream and schedules full syncs, one at a
//! time. Runs on core 0.
//!
//! Writes are ordered per core. A command on the whole keyspace is a barrier: it is emitted once
//! every core has executed its part. The [`Backlog`] allows partial resynchronization. Outgoing
//! messages are queued per core, up to each replica's output limit.

use super::effects::{Chunk, Piece, put_array};
use super::{PsyncMessage, ReplicaId, SyncRequest};
use base::request::{ReplyHandle, TxnId};
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::Db;
use shards::number::Digits;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Maximum number of replicas, including those queued for a full sync.
const REPLICAS_MAX: usize = 32;

/// Maximum bytes queued at a barrier while other cores have yet to reach it.
const BEHIND_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Memory overhead per backlog entry.
const PIECE_BYTES: usize = 48;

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
    behind: Option<TxnId>,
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
    /// Cores whose [`Piece::Mark`] has not arrived.
    unmarked: u16,
    /// The required number of replicas, once known.
    wanted: Option<u64>,
    /// The replica count last reported to the client's core.
    reported: u64,
    /// The offset that replicas must acknowledge. Set when all marks have arrived.
    offset: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    pieces: VecDeque<Arc<[u8]>>,
    bytes: usize,
}

impl Backlog {
    fn push(&mut self, piece: Arc<[u8]>, bytes_max: usize) {
        self.bytes += piece.len();
        self.pieces.push_back(piece);
        while self.bytes + self.pieces.len() * PIECE_BYTES > bytes_max {
            let Some(oldest) = self.pieces.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
        }
    }

    /// The last `bytes` bytes, which the backlog must hold.
    fn newest(&self, bytes: usize) -> Vec<Arc<[u8]>> {
        let mut skip = self.bytes - bytes;
        let mut newest = Vec::new();
        for piece in &self.pieces {
            if skip >= piece.len() {
                skip -= piece.len();
            } else {
                newest.push(if skip == 0 {
                    piece.clone()
                } else {
                    piece[skip..].into()
                });
                skip = 0;
            }
        }
        newest
    }
}

/// The replication stream and its replicas.
#[derive(Debug)]
pub(super) struct Coordinator {
    core_count: u16,
    limits: Limits,
    /// Whether cores record their writes.
    on: bool,
    id: String,
    /// The replication offset, excluding `unflushed`.
    offset: u64,
    /// Stream bytes not yet in the backlog or the outbox.
    unflushed: Vec<u8>,
    /// The stream's selected database. `None` forces a `SELECT`, which a new replica needs.
    db: Option<Db>,
    backlog: Backlog,
    inboxes: Vec<Inbox>,
    /// The number of cores that have reached each barrier.
    arrived: HashMap<TxnId, u16>,
    followers: Vec<ReplicaStatus>,
    sync: Option<Sync>,
    sync_number: u64,
    waiters: Vec<Waiter>,
    /// A `REPLCONF GETACK` is due.
    needs_getack: bool,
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
            id,
            offset: 0,
            unflushed: Vec::new(),
            db: None,
            backlog: Backlog::default(),
            inboxes: (0..core_count).map(|_| Inbox::default()).collect(),
            arrived: HashMap::new(),
            followers: Vec::new(),
            sync: None,
            sync_number: 0,
            waiters: Vec::new(),
            needs_getack: false,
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

    /// Whether the next event-loop iteration has work even without a new message.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.unflushed.is_empty() || self.needs_getack || self.outbox.len > 0
    }

    /// Like [`Coordinator::has_work`], without the messages for cores that cannot take them.
    pub(super) fn can_progress(&self, mut can_send_to: impl FnMut(CoreId) -> bool) -> bool {
        let mut queues = (0..).map(CoreId).zip(&self.outbox.queues);
        let has_sendable = self.outbox.len > 0
            && queues.any(|(core, queue)| !queue.is_empty() && can_send_to(core));
        !self.unflushed.is_empty() || self.needs_getack || has_sendable
    }

    /// Whether [`Coordinator::poll`] has work. If not, this only advances the clock.
    #[inline]
    pub(super) fn needs_poll(&mut self, now: MonotonicNs) -> bool {
        let has_work = self.has_work();
        if !has_work {
            self.now = now;
        }
        has_work
    }

    /// The number of online replicas that acknowledged within `lag_max_s` seconds.
    pub(super) fn following(&self, now: MonotonicNs, lag_max_s: u32) -> usize {
        let lag_max_ns = (u64::from(lag_max_s) + 1) * 1_000_000_000;
        let is_in_sync = |follower: &&ReplicaStatus| {
            follower.stage == Stage::Online && now.since(follower.acked_at) < lag_max_ns
        };
        self.followers.iter().filter(is_in_sync).count()
    }

    /// The replication status.
    pub(super) fn status(&self) -> PrimaryStatus {
        PrimaryStatus {
            id: self.id.clone(),
            offset: self.end_offset(),
            is_kept: self.on,
            kept_bytes: self.backlog.bytes as u64,
            followers: self.followers.clone(),
            counts: self.counts,
        }
    }

    /// Memory used by queued writes and the backlog.
    pub(super) fn memory_bytes(&self) -> usize {
        let behind: usize = self.inboxes.iter().map(|inbox| inbox.bytes).sum();
        behind
            + self.unflushed.capacity()
            + self.backlog.bytes
            + self.backlog.pieces.len() * PIECE_BYTES
    }

    /// Pops the oldest message for a core.
    pub(super) fn next(&mut self, core: CoreId) -> Option<PsyncMessage> {
        let message = self.outbox.queues[usize::from(core.0)].pop_front()?;
        self.outbox.len -= 1;
        if let PsyncMessage::Stream { conn, bytes } = &message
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
            known,
        } = request;
        if self.followers.len() >= REPLICAS_MAX {
            return self.send(
                id.home,
                PsyncMessage::Drop {
                    conn: id.conn,
                    why: "there are too many replicas",
                },
            );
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
        };
        if let Some((name, from)) = known {
            self.flush();
            let missing = (self.on && name == self.id)
                .then(|| self.offset.checked_sub(from))
                .flatten();
            if let Some(missing) = missing.filter(|missing| *missing <= self.backlog.bytes as u64) {
                self.counts.partial += 1;
                follower.stage = Stage::Online;
                follower.acked = from;
                self.followers.push(follower);
                let chunks = self.backlog.newest(missing as usize);
                return self.send(
                    id.home,
                    PsyncMessage::Continue {
                        conn: id.conn,
                        id: self.id.clone(),
                        chunks,
                    },
                );
            }
            self.counts.partial_refused += 1;
        }
        self.followers.push(follower);
        if !self.on {
            self.id = fresh_id;
        }
        self.begin_sync();
    }

    /// Records a replica's acknowledged offset.
    pub(super) fn on_ack(&mut self, id: ReplicaId, offset: u64) {
        let now = self.now;
        let end_offset = self.end_offset();
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) {
            follower.stage = Stage::Online;
            follower.acked = offset.min(end_offset).max(follower.acked);
            follower.acked_at = now;
        }
        self.answer_waiters();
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
        self.waiter(client_core, handle).wanted = Some(replicas);
        self.answer_waiters();
    }

    /// Cancels a `WAIT`.
    pub(super) fn on_unwait(&mut self, client_core: CoreId, handle: ReplyHandle) {
        self.waiters
            .retain(|waiter| (waiter.client_core, waiter.handle) != (client_core, handle));
    }

    fn waiter(&mut self, client_core: CoreId, handle: ReplyHandle) -> &mut Waiter {
        let found = self
            .waiters
            .iter()
            .position(|waiter| (waiter.client_core, waiter.handle) == (client_core, handle));
        let index = found.unwrap_or_else(|| {
            self.waiters.push(Waiter {
                client_core,
                handle,
                unmarked: self.core_count,
                wanted: None,
                reported: 0,
                offset: 0,
            });
            self.waiters.len() - 1
        });
        &mut self.waiters[index]
    }

    /// Merges a core's pieces into the stream.
    pub(super) fn on_pieces(&mut self, from: CoreId, pieces: Vec<Piece>) {
        let inbox = &mut self.inboxes[usize::from(from.0)];
        inbox.bytes += pieces.iter().map(Piece::bytes).sum::<usize>();
        inbox.pieces.extend(pieces);
        // Draining one inbox may complete a barrier and unblock earlier ones.
        while (0..self.inboxes.len()).any(|index| self.drain_inbox(index)) {}
        if self.inboxes.iter().map(|inbox| inbox.bytes).sum::<usize>() > BEHIND_BYTES_MAX {
            self.abort_stream("a core is too far behind the others");
        }
    }

    /// Processes one core's pieces until its inbox is empty or at a barrier. Returns whether there
    /// were any.
    fn drain_inbox(&mut self, index: usize) -> bool {
        let mut any = false;
        while self.inboxes[index].behind.is_none() {
            let Some(piece) = self.inboxes[index].pieces.pop_front() else {
                break;
            };
            any = true;
            self.inboxes[index].bytes -= piece.bytes();
            match piece {
                Piece::Commands(chunk) => self.append(&chunk),
                Piece::Everywhere {
                    joint: None,
                    swaps,
                    chunk,
                } => self.append_global(swaps, &chunk),
                Piece::Everywhere {
                    joint: Some(txn),
                    swaps,
                    chunk,
                } => self.reach_barrier(index, txn, swaps, &chunk),
                Piece::Mark(client_core, handle) => self.mark(client_core, handle),
                Piece::Prepared(number) => self.note_prepared(number),
                Piece::Walked(number) => self.note_scanned(number),
                Piece::Failed(number, why) => self.fail_sync(number, why),
                Piece::Broken(why) => self.abort_stream(why),
            }
        }
        any
    }

    /// Records that a core has reached a barrier. The last core releases it.
    fn reach_barrier(&mut self, index: usize, txn: TxnId, swaps: bool, chunk: &Chunk) {
        self.inboxes[index].behind = Some(txn);
        let arrived = self.arrived.entry(txn).or_default();
        *arrived += 1;
        if *arrived < self.core_count {
            return;
        }
        self.arrived.remove(&txn);
        self.inboxes
            .iter_mut()
            .filter(|inbox| inbox.behind == Some(txn))
            .for_each(|inbox| inbox.behind = None);
        self.append_global(swaps, chunk);
    }

    fn append_global(&mut self, swaps: bool, chunk: &Chunk) {
        if swaps && let Some(sync) = &self.sync {
            self.fail_sync(sync.number, "SWAPDB during full sync");
        }
        self.append(chunk);
    }

    fn append(&mut self, chunk: &Chunk) {
        if !self.on {
            return;
        }
        if self.db != Some(chunk.first) {
            put_array(
                &[b"SELECT", Digits::of_u64(chunk.first.0.into()).as_bytes()],
                &mut self.unflushed,
            );
        }
        self.unflushed.extend_from_slice(&chunk.bytes);
        self.db = Some(chunk.last);
    }

    fn end_offset(&self) -> u64 {
        self.offset + self.unflushed.len() as u64
    }

    fn mark(&mut self, client_core: CoreId, handle: ReplyHandle) {
        let end_offset = self.end_offset();
        let waiter = self.waiter(client_core, handle);
        waiter.unmarked = waiter.unmarked.saturating_sub(1);
        if waiter.unmarked == 0 {
            waiter.offset = end_offset;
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
            let Some(wanted) = waiter.wanted.filter(|_| waiter.unmarked == 0) else {
                return true;
            };
            let has_it = |follower: &&ReplicaStatus| {
                follower.stage == Stage::Online && follower.acked >= waiter.offset
            };
            let replicas = followers.iter().filter(has_it).count() as u64;
            let is_enough = replicas >= wanted;
            if is_enough || replicas != waiter.reported {
                waiter.reported = replicas;
                outbox.push(
                    waiter.client_core,
                    PsyncMessage::Reached {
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
            return self.start_scan();
        }
        self.on = true;
        self.send_all(PsyncMessage::Prepare);
    }

    fn note_prepared(&mut self, number: u64) {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.number == number) else {
            return;
        };
        sync.preparing -= 1;
        if sync.preparing == 0 {
            self.start_scan();
        }
    }

    /// Starts the replica's stream at the current offset, then tells the cores to scan.
    fn start_scan(&mut self) {
        let Some(Sync { to, .. }) = self.sync else {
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
        let walks = !follower.no_keys;
        let libraries = !follower.no_libraries;
        self.send(
            to.home,
            PsyncMessage::Begin {
                conn: to.conn,
                id: self.id.clone(),
                offset: self.offset,
            },
        );
        self.send_all(|number| PsyncMessage::Go {
            number,
            to,
            walks,
            libraries,
        });
    }

    fn note_scanned(&mut self, number: u64) {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.number == number) else {
            return;
        };
        sync.scanning -= 1;
        if sync.scanning == 0 {
            self.sync = None;
            self.begin_sync();
        }
    }

    /// Disconnects the replica of a failed full sync.
    fn fail_sync(&mut self, number: u64, why: &'static str) {
        let Some(Sync { to, .. }) = self.sync.as_ref().filter(|sync| sync.number == number) else {
            return;
        };
        self.drop_follower(*to, why);
    }

    fn end_sync(&mut self) {
        self.send_all(PsyncMessage::Cancel);
        self.sync = None;
        self.begin_sync();
    }

    fn drop_follower(&mut self, id: ReplicaId, why: &'static str) {
        self.send(id.home, PsyncMessage::Drop { conn: id.conn, why });
        self.on_disconnect(id);
    }

    /// Handles a gap in the stream: every replica must do a full sync.
    fn abort_stream(&mut self, why: &'static str) {
        let (kept, dropped): (Vec<ReplicaStatus>, Vec<ReplicaStatus>) = self
            .followers
            .drain(..)
            .partition(|follower| follower.keys_only);
        self.followers = kept;
        self.turn_off();
        dropped.iter().for_each(|ReplicaStatus { id, .. }| {
            self.send(id.home, PsyncMessage::Drop { conn: id.conn, why })
        });
        if self
            .sync
            .as_ref()
            .is_some_and(|sync| dropped.iter().any(|follower| follower.id == sync.to))
        {
            self.end_sync();
        }
    }

    fn turn_off(&mut self) {
        self.on = false;
        self.unflushed.clear();
        self.backlog = Backlog::default();
        for inbox in &mut self.inboxes {
            // Control messages are processed even without replicas.
            inbox
                .pieces
                .retain(|piece| !matches!(piece, Piece::Commands(_)));
            inbox.bytes = inbox.pieces.iter().map(Piece::bytes).sum();
        }
        self.send_all(|_| PsyncMessage::Off);
    }

    /// Moves new stream bytes to the backlog and the outbox, batched into about one chunk per
    /// iteration.
    fn flush(&mut self) {
        if self.unflushed.is_empty() {
            return;
        }
        let bytes: Arc<[u8]> = std::mem::take(&mut self.unflushed).into();
        self.offset += bytes.len() as u64;
        self.backlog.push(bytes.clone(), self.limits.backlog_bytes);
        let mut slow = Vec::new();
        for follower in &mut self.followers {
            if follower.keys_only || follower.stage == Stage::Waiting {
                continue;
            }
            follower.waiting_bytes += bytes.len();
            if self.limits.waiting_bytes_max > 0
                && follower.waiting_bytes > self.limits.waiting_bytes_max
            {
                slow.push(follower.id);
            }
            let message = PsyncMessage::Stream {
                conn: follower.id.conn,
                bytes: bytes.clone(),
            };
            self.outbox.push(follower.id.home, message);
        }
        slow.into_iter()
            .for_each(|id| self.drop_follower(id, "its core fell behind the replication stream"));
    }

    /// Runs once per event-loop iteration.
    pub(super) fn poll(&mut self, now: MonotonicNs) {
        self.now = now;
        if std::mem::take(&mut self.needs_getack)
            && self.has_streaming_replicas()
            && !self.waiters.is_empty()
        {
            put_array(&[b"REPLCONF", b"GETACK", b"*"], &mut self.unflushed);
        }
        self.flush();
    }

    /// The periodic tick, ten times per second: sends pings and expires the backlog.
    pub(super) fn round(&mut self, now: MonotonicNs) {
        self.now = now;
        let after_s = |since: MonotonicNs, s: u32| now.since(since) >= u64::from(s) * 1_000_000_000;
        if self.has_streaming_replicas() && after_s(self.pinged_at, self.limits.ping_s) {
            self.pinged_at = now;
            put_array(&[b"PING"], &mut self.unflushed);
        }
        if self.followers.iter().any(|follower| !follower.keys_only) {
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
                .any(|follower| !follower.keys_only && follower.stage != Stage::Waiting)
    }

    fn send(&mut self, core: CoreId, message: PsyncMessage) {
        self.outbox.push(core, message);
    }

    fn send_all(&mut self, message: impl Fn(u64) -> PsyncMessage) {
        let number = self.sync.as_ref().map_or(0, |sync| sync.number);
        (0..self.outbox.queues.len() as u16)
            .for_each(|core| self.send(CoreId(core), message(number)));
    }
}

/// The messages for each core. Every iteration tests their total.
#[derive(Debug)]
struct Outbox {
    queues: Vec<VecDeque<PsyncMessage>>,
    len: usize,
}

impl Outbox {
    fn push(&mut self, core: CoreId, message: PsyncMessage) {
        self.queues[usize::from(core.0)].push_back(message);
        self.len += 1;
    }
}

#[cfg(test)]
mod tests;
