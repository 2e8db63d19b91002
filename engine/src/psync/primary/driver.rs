//! Passes replication messages between this core and the coordinator.

use super::connection::Sent;
use super::effects::Piece;
use super::full_sync::FullSync;
use super::{KEEPER, PsyncMessage, Replication, ShutdownPhase, SyncRequest};
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::persistence::commit::CommitLog;
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};

impl<K: Kernel> Core<K> {
    /// What there is to do for replicas once a turn.
    pub(crate) fn replicate(&mut self) {
        if !self.executor.effects.is_empty() && self.has_room_for_note(KEEPER) {
            let pieces = self.executor.effects.take();
            self.send_psync_after_commit(KEEPER, PsyncMessage::Effects(pieces));
        }
        self.walk_share();
        while self.has_committed_psync()
            && let Some((_, to, message)) = self.replication.uncommitted.pop_front()
        {
            self.send_psync(to, message);
        }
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

    /// Whether the next turn has something to do for replicas.
    pub(crate) fn has_replica_work(&self) -> bool {
        let Replication { keeper, share, .. } = &self.replication;
        !self.executor.effects.is_empty()
            || self.has_committed_psync()
            || share.as_ref().is_some_and(FullSync::has_work)
            || keeper.as_ref().is_some_and(|keeper| keeper.has_work())
    }

    /// This core stops and says nothing more. Whether it must go on turning until replicas have been told the last of it.
    pub(crate) fn owes_replicas(&mut self) -> bool {
        if !self.executor.effects.is_heard() {
            return false;
        }
        let all_said = self.executor.effects.is_empty() && self.replication.uncommitted.is_empty() && self.shared.publish_said(self.id);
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
            PsyncMessage::Wish(mut wish) => {
                wish.known.take_if(|(_, offset)| *offset < self.replication.resume_offset_min);
                keeper.take_wish(wish, format!("{:016x}{:016x}{:08x}", half(), half(), half() as u32));
            }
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
