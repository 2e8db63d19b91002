//! A core's part in moves: answering calls, logging steps, and publishing the status of its partitions.

mod assign;
mod drain;
mod gate;
mod source;
mod target;

use super::protocol::{Call, Outcome, decode};
use super::{MoveMessage, Status};
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::runtime::core::Core;
use crate::txn::locks::Waiter;
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::commit::CommitLog;
use replication::{CallError, GroupRequest};
use shards::partitions::Change;
use shards::wal::Lsn;
use shards::{PartitionId, Slot};

/// The polling interval while a partition's requests wait for this core.
const POLL_NS: u64 = 250_000;

/// One core's state for moves. Only what the shard has logged survives a change of leader.
#[derive(Default)]
pub(crate) struct Moves {
    gate: gate::Gate,
    drain: Option<drain::Drain>,
    outgoing: Option<Box<source::Outgoing>>,
    incoming: Option<target::Incoming>,
    /// A partition that is served once its adoption, at this LSN, has committed.
    adopting: Option<(PartitionId, Lsn)>,
    /// The epoch and outcome of the last outgoing move.
    last_outcome: Option<(u64, Outcome)>,
    /// The shard's ownership version that the other cores can see.
    published_version: u64,
    /// The previous leader may have left a move unfinished.
    needs_recovery: bool,
}

impl Moves {
    /// How long the event loop may sleep.
    pub(crate) fn wait_ns(&self) -> u64 {
        if self.drain.is_some() || self.adopting.is_some() { POLL_NS } else { u64::MAX }
    }
}

/// When a call is answered.
enum Response {
    Now(Vec<u8>),
    AfterCommit(Vec<u8>),
    /// The handler has kept the responder.
    Deferred,
}

impl<K: Kernel> Core<K> {
    /// Runs on members in each iteration, before new requests are parsed.
    #[inline(never)]
    pub(crate) fn poll_moves(&mut self) {
        if self.transfer.is_available() {
            self.advance_moves();
        }
        self.poll_partition_gate();
        self.poll_drain();
    }

    /// The part of [`Core::poll_moves`] that needs the shard.
    pub(crate) fn advance_moves(&mut self) {
        let moves = &self.moves;
        if moves.outgoing.is_some() || moves.incoming.is_some() || moves.adopting.is_some() || moves.needs_recovery {
            if self.member.is_following() {
                self.reset_moves(false);
            } else if self.may_log_moves() {
                self.advance_incoming();
                self.advance_outgoing();
            }
        }
        if self.moves.published_version != self.executor.shard.partitions().version() {
            self.publish_ownership();
        }
    }

    /// Forgets the moves of an earlier term.
    pub(crate) fn reset_moves(&mut self, is_promoted: bool) {
        self.take_outgoing();
        (self.moves.incoming, self.moves.adopting, self.moves.needs_recovery) = (None, None, is_promoted);
        self.publish_ownership();
    }

    pub(crate) fn on_move_request(&mut self, request: GroupRequest) {
        match self.handle_move_request(&request) {
            Ok(Response::Now(reply)) => request.responder.send(Ok(reply)),
            Ok(Response::AfterCommit(reply)) => self.respond_when_committed(request.responder, Ok(reply)),
            Ok(Response::Deferred) => {}
            Err(error) => request.responder.send(Err(error)),
        }
    }

    fn handle_move_request(&mut self, request: &GroupRequest) -> Result<Response, CallError> {
        let (partition, (call, chunk)) = (PartitionId(request.partition), decode(&request.body)?);
        if !self.may_log_moves() || self.moves.needs_recovery || self.shared.groups.view().is_none() {
            return Err(CallError::Unavailable("the leader is starting or stopping".into()));
        }
        match call {
            Call::Move { to, epoch, bytes_per_second } => self.start_move(partition, to, epoch, bytes_per_second, &request.responder),
            Call::Read { token } => self.read_chunk(token),
            Call::Freeze { token } => self.begin_freeze(token, &request.responder),
            Call::Finish { token, outcome } => self.finish_move(token, outcome),
            Call::Begin { epoch, bytes, databases } => self.begin_import(partition, epoch, bytes, databases),
            Call::Append { token, clock_ms, is_last } => self.append_chunk(token, clock_ms, is_last, chunk),
            Call::Resolve { epoch } => Ok(self.resolve_move(partition, epoch)),
        }
    }

    pub(crate) fn on_move_message(&mut self, from: CoreId, message: MoveMessage) {
        match message {
            MoveMessage::Wake => {}
            MoveMessage::Drain(token) => self.moves.drain = Some(drain::Drain::new(from, token)),
            MoveMessage::Fence(token) => self.schedule(Waiter::Fence(token)),
        }
    }

    fn may_log_moves(&self) -> bool {
        self.is_leading() && !self.is_draining() && !self.wal.is_closing()
    }

    /// Applies and logs a step that does not depend on the source's data.
    fn log_step(&mut self, partition: PartitionId, change: Change<'_>) {
        self.try_log_step(partition, change).expect("only appending and adopting can fail");
    }

    fn try_log_step(&mut self, partition: PartitionId, change: Change<'_>) -> Result<(), CallError> {
        let applied = self.executor.shard.change_partition(partition, change);
        applied.map_err(|error| CallError::Refused(error.why.into_owned()))?;
        let journal = &mut self.executor.journal;
        journal.record_partition_change(partition, change, self.now.wall.0);
        if matches!(change, Change::Set(_)) {
            journal.request_commit(journal.last());
        }
        Ok(())
    }

    fn publish_ownership(&mut self) {
        self.moves.published_version = self.executor.shard.partitions().version();
        let draining = self.moves.outgoing.as_ref().and_then(|outgoing| outgoing.draining());
        let mut has_changed = false;
        for partition in self.placement.partitions_of(self.id).map(PartitionId) {
            let status = match self.moves.adopting {
                Some((adopting, _)) if adopting == partition => Status::Frozen,
                _ if draining == Some(partition) => Status::Draining,
                _ => Status::of(self.executor.shard.partitions().ownership(partition)),
            };
            if self.shared.moves.publish(partition, status) {
                has_changed = true;
                if matches!(status, Status::Frozen | Status::Moved { .. }) {
                    // This node will not see the next write to these keys.
                    let is_affected = |key: &[u8]| PartitionId::of(Slot::of(key)) == partition;
                    self.watches.invalidate(is_affected);
                    self.invalidate_matching(is_affected);
                    self.invalidate_broadcast_clients();
                }
            }
        }
        if has_changed && !self.is_draining() {
            self.send_to_all_cores(MoveMessage::Wake);
        }
    }

    fn send_to_all_cores(&mut self, message: MoveMessage) {
        self.placement.cores().for_each(|core| self.mesh.put(core, Channel::Ask, MeshMessage::Move(message)));
    }
}

fn attempt_is_over() -> CallError {
    CallError::Unavailable("the attempt timed out, or a leader changed".into())
}
