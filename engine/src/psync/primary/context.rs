//! What the primary side borrows from its core, and how it passes messages between that core and
//! the coordinator.

use super::connection::Sent;
use super::{
    COORDINATOR_CORE, Connections, Effects, Piece, PsyncMessage, Replication, SyncRequest,
};
use base::request::ReplyHandle;
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::{ConnId, Kernel, Now};
use persistence::commit::CommitLog;
use persistence::scan_lock::ScanLock;
use persistence::wal::buffer::WalBuffer;
use shards::Shard;
use telemetry::metrics::Metrics;

/// The queues to the other cores. Their capacity decides what is sent next, so sends cannot be
/// actions.
pub(crate) trait Queues {
    fn has_capacity(&mut self, to: CoreId) -> bool;
    fn send(&mut self, to: CoreId, message: PsyncMessage);
}

/// What the event loop must do after a call.
pub(crate) enum Action {
    Close(ConnId),
    /// Deliver a message from this sender again once the shard is back.
    Defer(CoreId, PsyncMessage),
    /// Update the reply of a `WAIT`, and send it now if enough replicas have the writes.
    ReportReplicas {
        handle: ReplyHandle,
        replicas: u64,
        is_enough: bool,
    },
}

/// One core's part of the primary side, for the duration of a call.
pub(crate) struct Context<'a, K, C> {
    pub(crate) state: &'a mut Replication,
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) now: Now,
    pub(crate) kernel: &'a mut K,
    pub(crate) clients: &'a mut C,
    pub(crate) queues: &'a mut dyn Queues,
    pub(crate) shard: &'a mut Shard,
    pub(crate) effects: &'a mut Effects,
    pub(crate) wal: &'a mut WalBuffer,
    pub(crate) scan_lock: &'a mut ScanLock,
    pub(crate) metrics: &'a mut Metrics,
    pub(crate) settings: &'a Settings,
    /// The version that RDB files announce.
    pub(crate) redis_version: &'static str,
    pub(crate) has_wal: bool,
    /// Another core has the shard and its effects.
    pub(crate) is_shard_transferred: bool,
    /// The shard is here and may be scanned.
    pub(crate) is_shard_available: bool,
    pub(crate) actions: Vec<Action>,
}

impl<K: Kernel, C: Connections> Context<'_, K, C> {
    /// Runs the primary's replication work, once per event-loop iteration.
    #[inline(never)]
    pub(crate) fn poll(&mut self) {
        if !self.effects.is_empty() && self.can_send_to(COORDINATOR_CORE) {
            let pieces = self.effects.take();
            self.send_after_commit(COORDINATOR_CORE, PsyncMessage::Effects(pieces));
        }
        self.step_full_sync();
        while self.state.has_committed_message(self.wal)
            && let Some((_, to, message)) = self.state.uncommitted.pop_front()
        {
            self.send(to, message);
        }
        if let Some(coordinator) = &mut self.state.coordinator {
            coordinator.poll(self.now.monotonic);
            self.empty_outbox();
        }
        self.feed_replicas();
    }

    /// Sends a message to a core, or handles it directly if that is this core.
    pub(super) fn send(&mut self, to: CoreId, message: PsyncMessage) {
        if to == self.id {
            self.on_message(to, message)
        } else {
            self.queues.send(to, message)
        }
    }

    /// Queues a message that reveals this shard's data, until a client could see that data too.
    pub(super) fn send_after_commit(&mut self, to: CoreId, message: PsyncMessage) {
        let until = self
            .wal
            .lsn_to_await(self.wal.durability_policy().strongest(), self.wal.last());
        self.wal.request_commit(until);
        self.state.uncommitted.push_back((until, to, message));
    }

    fn can_send_to(&mut self, to: CoreId) -> bool {
        to == self.id || self.queues.has_capacity(to)
    }

    /// Sends the coordinator's messages while the mesh queues have capacity.
    fn empty_outbox(&mut self) {
        for core in self.placement.cores() {
            while self.can_send_to(core) {
                let Some(message) = self
                    .state
                    .coordinator
                    .as_mut()
                    .and_then(|coordinator| coordinator.next(core))
                else {
                    break;
                };
                self.send(core, message);
            }
        }
    }

    /// Handles a replication message from any core, including this one.
    pub(crate) fn on_message(&mut self, from: CoreId, message: PsyncMessage) {
        if self.is_shard_transferred {
            return self.actions.push(Action::Defer(from, message));
        }
        match message {
            PsyncMessage::Prepare(number) => {
                self.shard.note_victims(true);
                self.shard.note_expired(true);
                let first = self.placement.partitions_of(self.id).start;
                self.effects.prepare(number, first);
            }
            PsyncMessage::Go {
                number,
                to,
                walks,
                libraries,
            } => self.begin_full_sync(number, to, walks, libraries),
            PsyncMessage::Cancel(_) => self.cancel_full_sync(),
            PsyncMessage::Off => {
                self.effects.turn_off();
                self.shard.note_expired(self.has_wal);
                // The WAL still needs evictions.
                self.shard.note_victims(self.has_wal);
            }
            PsyncMessage::Begin { conn, id, offset } => self.begin_rdb(conn, &id, offset),
            PsyncMessage::Continue { conn, id, chunks } => self.continue_stream(conn, &id, chunks),
            PsyncMessage::Stream { conn, bytes } => self.on_stream(conn, bytes),
            PsyncMessage::Drop { conn, why } => self.drop_replica(conn, why),
            PsyncMessage::Leaf {
                conn,
                number,
                bytes,
                is_open,
                is_last,
            } => {
                self.on_fragment(
                    conn,
                    Sent {
                        from,
                        number,
                        bytes,
                        is_open,
                    },
                    is_last,
                );
            }
            PsyncMessage::Taken(number, bytes) => self.on_fragment_written(number, bytes),
            PsyncMessage::Mark(handle) => self.effects.push(Piece::Mark(from, handle)),
            PsyncMessage::Reached {
                ticket: handle,
                replicas,
                is_enough,
            } => {
                self.actions.push(Action::ReportReplicas {
                    handle,
                    replicas,
                    is_enough,
                });
            }
            for_coordinator => self.on_coordinator_message(from, for_coordinator),
        }
    }

    fn on_coordinator_message(&mut self, from: CoreId, message: PsyncMessage) {
        let mut random = || self.kernel.entropy();
        let Some(coordinator) = &mut self.state.coordinator else {
            unreachable!("only core 0 receives {message:?}")
        };
        match message {
            PsyncMessage::Wish(mut request) => {
                request
                    .known
                    .take_if(|(_, offset)| *offset < self.state.resume_offset_min);
                coordinator.on_sync_request(
                    request,
                    format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32),
                );
            }
            PsyncMessage::Acked(id, offset) => coordinator.on_ack(id, offset),
            PsyncMessage::Gone(id) => coordinator.on_disconnect(id),
            PsyncMessage::Effects(pieces) => coordinator.on_pieces(from, pieces),
            PsyncMessage::Wait(handle, replicas) => coordinator.on_wait(from, handle, replicas),
            PsyncMessage::Unwait(handle) => coordinator.on_unwait(from, handle),
            other => unreachable!("not a coordinator message: {other:?}"),
        }
    }

    /// Completes a `WAIT` through [`Action::ReportReplicas`] once `replicas` replicas have all
    /// earlier writes of all cores.
    pub(crate) fn wait_for_replicas(&mut self, handle: ReplyHandle, replicas: u64) {
        self.state.waiting.push(handle);
        for core in self.placement.cores() {
            self.send(core, PsyncMessage::Mark(handle));
        }
        self.send(COORDINATOR_CORE, PsyncMessage::Wait(handle, replicas));
    }

    /// Cancels the coordinator's waiter for a client that no longer waits.
    pub(crate) fn cancel_wait(&mut self, handle: ReplyHandle) {
        self.send(COORDINATOR_CORE, PsyncMessage::Unwait(handle));
    }

    /// Forwards a replica's sync request to the coordinator.
    pub(crate) fn request_sync(&mut self, request: SyncRequest) {
        self.send(COORDINATOR_CORE, PsyncMessage::Wish(request));
    }
}
