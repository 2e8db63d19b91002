//! Passes replication messages between this core and the coordinator.

use super::connection::Sent;
use super::effects::Piece;
use super::full_sync::FullSync;
use super::{COORDINATOR_CORE, PsyncMessage, Replication, ShutdownPhase, SyncRequest};
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::commit::CommitLog;

impl<K: Kernel> Core<K> {
    /// Runs the primary's replication work, once per event-loop iteration.
    pub(crate) fn replicate(&mut self) {
        if !self.executor.effects.is_empty() && self.can_send_to(COORDINATOR_CORE) {
            let pieces = self.executor.effects.take();
            self.send_psync_after_commit(COORDINATOR_CORE, PsyncMessage::Effects(pieces));
        }
        self.step_full_sync();
        while self.has_committed_psync()
            && let Some((_, to, message)) = self.replication.uncommitted.pop_front()
        {
            self.send_psync(to, message);
        }
        if let Some(coordinator) = &mut self.replication.coordinator {
            coordinator.poll(self.now.monotonic);
            self.empty_outbox();
        }
        self.feed_replicas();
    }

    /// The periodic replication tick, ten times per second.
    pub(crate) fn replica_tick(&mut self) {
        if let Some(coordinator) = &mut self.replication.coordinator {
            coordinator.round(self.now.monotonic);
            let following = coordinator.following(self.now.monotonic, self.executor.settings.replicas_lag_max_s);
            self.shared.publish_replicas(self.id, following + self.responsive_members());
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

    /// Whether the next iteration has replication work.
    pub(crate) fn has_replica_work(&self) -> bool {
        let Replication { coordinator, full_sync, .. } = &self.replication;
        !self.executor.effects.is_empty()
            || self.has_committed_psync()
            || full_sync.as_ref().is_some_and(FullSync::has_work)
            || coordinator.as_ref().is_some_and(|coordinator| coordinator.has_work())
    }

    /// Call at shutdown, after the last write. Returns whether the event loop must keep running to flush the stream to replicas.
    pub(crate) fn must_flush_to_replicas(&mut self) -> bool {
        if !self.executor.effects.is_recording() {
            return false;
        }
        let all_sent = self.executor.effects.is_empty() && self.replication.uncommitted.is_empty() && self.shared.publish_said(self.id);
        self.replication.shutdown_phase = match self.replication.shutdown_phase {
            ShutdownPhase::Sending if all_sent => ShutdownPhase::Sent,
            ShutdownPhase::Sent => match &self.replication.coordinator {
                Some(coordinator) if coordinator.has_work() => ShutdownPhase::Sent,
                Some(coordinator) => {
                    self.shared.pass_on(coordinator.status().offset);
                    ShutdownPhase::Forwarded
                }
                None if self.shared.is_passed_on() => ShutdownPhase::Forwarded,
                None => ShutdownPhase::Sent,
            },
            ShutdownPhase::Forwarded => return !self.replicas_are_flushed(),
            shutdown_phase => shutdown_phase,
        };
        true
    }

    /// Sends a message to a core, which may be this one.
    pub(crate) fn send_psync(&mut self, to: CoreId, message: PsyncMessage) {
        self.send_message(to, Channel::Ask, MeshMessage::Replica(Box::new(message)));
    }

    /// Queues a message that reveals this shard's data, until a client could see that data too.
    pub(super) fn send_psync_after_commit(&mut self, to: CoreId, message: PsyncMessage) {
        let journal = &mut self.executor.journal;
        let until = journal.park_until(journal.ladder().strongest(), journal.last());
        journal.request_commit(until);
        self.replication.uncommitted.push_back((until, to, message));
    }

    fn has_committed_psync(&self) -> bool {
        self.replication.uncommitted.front().is_some_and(|(until, ..)| *until <= self.executor.journal.committed())
    }

    fn can_send_to(&mut self, to: CoreId) -> bool {
        to == self.id || self.mesh.has_room(to)
    }

    /// Sends the coordinator's messages while the mesh queues have capacity.
    fn empty_outbox(&mut self) {
        for core in self.placement.cores() {
            while self.can_send_to(core) {
                let Some(message) = self.replication.coordinator.as_mut().and_then(|coordinator| coordinator.next(core)) else { break };
                self.send_psync(core, message);
            }
        }
    }

    /// Handles a replication message from any core, including this one.
    pub(crate) fn on_psync(&mut self, from: CoreId, message: PsyncMessage) {
        if self.transfer.is_transferred() {
            return self.transfer.defer_psync_message(from, message);
        }
        match message {
            PsyncMessage::Prepare(number) => {
                self.executor.shard.note_victims(true);
                self.executor.shard.note_expired(true);
                let first = self.placement.partitions_of(self.id).start;
                self.executor.effects.prepare(number, first);
            }
            PsyncMessage::Go { number, to, walks, libraries } => {
                self.executor.effects.note_stream_started();
                let mut partitions = self.placement.partitions_of(self.id);
                if !walks {
                    partitions.start = partitions.end;
                }
                let mut full_sync = FullSync::new(number, to, partitions);
                if libraries {
                    // Only one core holds libraries. Later changes to them are propagated.
                    full_sync.add_libraries(self.executor.shard.libraries());
                }
                self.replication.full_sync = Some(full_sync);
            }
            PsyncMessage::Cancel(_) => self.cancel_share(),
            PsyncMessage::Off => {
                self.executor.effects.turn_off();
                self.executor.shard.note_expired(self.wal.exists());
                // The WAL still needs evictions.
                self.executor.shard.note_victims(self.wal.exists());
            }
            PsyncMessage::Begin { conn, id, offset } => self.begin_rdb(conn, &id, offset),
            PsyncMessage::Continue { conn, id, chunks } => self.continue_stream(conn, &id, chunks),
            PsyncMessage::Stream { conn, bytes } => self.on_stream(conn, bytes),
            PsyncMessage::Drop { conn, why } => self.drop_replica(conn, why),
            PsyncMessage::Leaf { conn, number, bytes, is_open, is_last } => {
                self.on_fragment(conn, Sent { from, number, bytes, is_open }, is_last);
            }
            PsyncMessage::Taken(number, bytes) => self.on_fragment_written(number, bytes),
            PsyncMessage::Mark(handle) => self.executor.effects.push(Piece::Mark(from, handle)),
            PsyncMessage::Reached { ticket: handle, replicas, is_enough } => {
                self.set_timeout_reply(handle, format!(":{replicas}\r\n").into_bytes(), is_enough);
            }
            for_coordinator => self.on_psync_as_coordinator(from, for_coordinator),
        }
    }

    fn on_psync_as_coordinator(&mut self, from: CoreId, message: PsyncMessage) {
        let mut random = || self.kernel.entropy();
        let Some(coordinator) = &mut self.replication.coordinator else { unreachable!("only core 0 receives {message:?}") };
        match message {
            PsyncMessage::Wish(mut request) => {
                request.known.take_if(|(_, offset)| *offset < self.replication.resume_offset_min);
                coordinator.on_sync_request(request, format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32));
            }
            PsyncMessage::Acked(id, offset) => coordinator.on_ack(id, offset),
            PsyncMessage::Gone(id) => coordinator.on_disconnect(id),
            PsyncMessage::Effects(pieces) => coordinator.on_pieces(from, pieces),
            PsyncMessage::Wait(handle, replicas) => coordinator.on_wait(from, handle, replicas),
            PsyncMessage::Unwait(handle) => coordinator.on_unwait(from, handle),
            other => unreachable!("not a coordinator message: {other:?}"),
        }
    }

    /// Completes a `WAIT` through [`Core::set_timeout_reply`] once `replicas` replicas have all earlier writes of all cores.
    pub(crate) fn wait_for_replicas(&mut self, handle: ReplyHandle, replicas: u64) {
        self.replication.waiting.push(handle);
        for core in self.placement.cores() {
            self.send_psync(core, PsyncMessage::Mark(handle));
        }
        self.send_psync(COORDINATOR_CORE, PsyncMessage::Wait(handle, replicas));
    }

    /// Cancels the coordinator's waiters whose clients no longer wait.
    fn forget_waits(&mut self) {
        let mut waiting = std::mem::take(&mut self.replication.waiting);
        let over: Vec<ReplyHandle> = waiting.extract_if(.., |handle| !self.commands.is_gathering(handle)).collect();
        self.replication.waiting = waiting;
        over.into_iter().for_each(|handle| self.send_psync(COORDINATOR_CORE, PsyncMessage::Unwait(handle)));
    }

    /// Forwards a replica's sync request to the coordinator.
    pub(crate) fn request_sync(&mut self, request: SyncRequest) {
        self.send_psync(COORDINATOR_CORE, PsyncMessage::Wish(request));
    }

    /// Removes the replication state of a closed connection.
    pub(crate) fn forget_replica(&mut self, conn: ConnId) {
        let Replication { handshakes, replicas, .. } = &mut self.replication;
        handshakes.remove(&conn);
        if let Some(position) = replicas.iter().position(|replica| replica.conn == conn) {
            let id = replicas.swap_remove(position).id(self.id);
            tracing::info!("replica disconnected");
            self.send_psync(COORDINATOR_CORE, PsyncMessage::Gone(id));
        }
    }
}
