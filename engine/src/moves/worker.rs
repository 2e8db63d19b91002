//! A core's part in moves: answering calls, logging steps, and publishing the status of its
//! partitions.

use super::drain::Drain;
use super::gate::Gate;
use super::protocol::{Call, Outcome, decode};
use super::sender::Sender;
use super::source::Outgoing;
use super::target::{Import, Incoming};
use super::{MoveMessage, SharedMoves, Status};
use crate::groups::Groups;
use base::slot_map::{CoreId, SlotMap};
use netio::{Kernel, Now};
use persistence::asynchronous::definitions;
use persistence::commit::CommitLog;
use persistence::scan_lock::ScanLock;
use persistence::wal::Wal;
use persistence::wal::buffer::WalBuffer;
use replication::{CallError, Definitions, Responder};
use shards::partitions::Change;
use shards::wal::Lsn;
use shards::{PartitionId, Shard};

/// The polling interval while a partition's requests wait for this core.
const POLL_NS: u64 = 250_000;

/// One core's state for moves. Only what the shard has logged survives a change of leader.
#[derive(Default)]
pub(crate) struct Moves {
    pub(super) gate: Gate,
    pub(super) drain: Option<Drain>,
    pub(super) outgoing: Option<Box<Outgoing>>,
    pub(super) incoming: Option<Incoming>,
    /// A partition that is served once its adoption, at this LSN, has committed.
    pub(super) adopting: Option<(PartitionId, Lsn)>,
    /// The epoch and outcome of the last outgoing move.
    pub(super) last_outcome: Option<(u64, Outcome)>,
    /// The shard's ownership version that the other cores can see.
    published_version: u64,
    /// The previous leader may have left a move unfinished.
    pub(super) needs_recovery: bool,
}

impl Moves {
    /// How long the event loop may sleep.
    pub(crate) fn wait_ns(&self) -> u64 {
        if self.drain.is_some() || self.adopting.is_some() {
            POLL_NS
        } else {
            u64::MAX
        }
    }

    /// Whether [`Context::advance`] has anything to do.
    #[inline]
    pub(crate) fn has_work(&self, shard: &Shard) -> bool {
        self.is_moving() || self.published_version != shard.partitions().version()
    }

    #[inline]
    fn is_moving(&self) -> bool {
        self.outgoing.is_some()
            || self.incoming.is_some()
            || self.adopting.is_some()
            || self.needs_recovery
    }
}

/// What the event loop lends to the steps of a move for one call.
pub(crate) struct Context<'a, K> {
    pub(crate) state: &'a mut Moves,
    pub(crate) shared: &'a SharedMoves,
    pub(crate) groups: &'a Groups,
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) kernel: &'a mut K,
    pub(crate) shard: &'a mut Shard,
    pub(crate) journal: &'a mut WalBuffer,
    pub(crate) scan_lock: &'a mut ScanLock,
    pub(crate) wal: &'a mut Wal,
    pub(crate) now: Now,
    pub(crate) is_following: bool,
    pub(crate) is_stopping: bool,
    /// Whether the node leads, and neither it nor its WAL is shutting down.
    pub(crate) may_log: bool,
    pub(crate) actions: Vec<Action>,
}

/// What the event loop must do right after a call, in order.
pub(crate) enum Action {
    /// Send this reply once everything logged so far is committed. A step logs nothing after it.
    RespondWhenCommitted(Responder, Vec<u8>),
    /// Invalidate the watched and tracked keys of a partition, because this node will not see the
    /// next write to them.
    Invalidate(PartitionId),
    /// Send this to all cores, including this one, in the request order.
    Broadcast(MoveMessage),
    /// Run this task on the replication shard.
    Spawn(Sender),
}

/// When a call is answered.
pub(super) enum Response {
    Now(Vec<u8>),
    AfterCommit(Vec<u8>),
    /// A later step responds.
    Deferred,
}

impl<K: Kernel> Context<'_, K> {
    /// Takes the steps that are due, and publishes changes of ownership. The shard must be on this
    /// core.
    pub(crate) fn advance(&mut self) {
        if self.state.is_moving() {
            if self.is_following {
                self.reset(false);
            } else if self.may_log {
                self.advance_incoming();
                self.advance_outgoing();
            }
        }
        if self.state.published_version != self.shard.partitions().version() {
            self.publish_ownership();
        }
    }

    /// Forgets the moves of an earlier term.
    pub(crate) fn reset(&mut self, is_promoted: bool) {
        self.take_outgoing();
        self.state.incoming = None;
        self.state.adopting = None;
        self.state.needs_recovery = is_promoted;
        self.publish_ownership();
    }

    /// On the new leader of an asynchronous group, makes the shard agree with the ownership that
    /// Raft has committed. Its data may be from before or after that, or it may have none.
    pub(crate) fn restore_ownership(&mut self, committed: &Definitions) {
        for partition in self.placement.partitions_of(self.id).map(PartitionId) {
            let ownership = definitions::ownership(committed, partition);
            if ownership != self.shard.partitions().ownership(partition) {
                let ownership = ownership.unwrap_or_else(|| self.initial_ownership());
                self.log_step(partition, Change::Set(ownership));
            }
        }
    }

    /// Handles a call, or returns it if it needs memory first.
    pub(crate) fn on_call<'r>(
        &mut self,
        partition: PartitionId,
        body: &'r [u8],
        responder: &Responder,
    ) -> Option<Import<'r>> {
        let mut import = None;
        let mut defer = |checked| {
            import = Some(checked);
            Response::Deferred
        };
        let response = decode(body).and_then(|(call, chunk)| match call {
            _ if !self.may_log || self.state.needs_recovery || self.groups.view().is_none() => Err(
                CallError::Unavailable("the leader is starting or stopping".into()),
            ),
            Call::Move {
                to,
                epoch,
                bytes_per_second,
            } => self.start_move(partition, to, epoch, bytes_per_second, responder),
            Call::Read { token } => self.read_chunk(token),
            Call::Freeze { token } => self.begin_freeze(token, responder),
            Call::Finish { token, outcome } => self.finish_move(token, outcome),
            Call::Begin {
                epoch,
                bytes,
                databases,
            } => self
                .check_begin(partition, epoch, bytes, databases)
                .map(&mut defer),
            Call::Append {
                token,
                clock_ms,
                is_last,
            } => self
                .check_append(token, clock_ms, is_last, chunk)
                .map(&mut defer),
            Call::Resolve { epoch } => Ok(self.resolve_move(partition, epoch)),
        });
        self.respond(responder.clone(), response);
        import
    }

    pub(super) fn respond(&mut self, responder: Responder, response: Result<Response, CallError>) {
        match response {
            Ok(Response::Now(reply)) => responder.send(Ok(reply)),
            Ok(Response::AfterCommit(reply)) => self
                .actions
                .push(Action::RespondWhenCommitted(responder, reply)),
            Ok(Response::Deferred) => {}
            Err(error) => responder.send(Err(error)),
        }
    }

    /// Applies and logs a step that does not depend on the source's data.
    pub(super) fn log_step(&mut self, partition: PartitionId, change: Change<'_>) {
        self.try_log_step(partition, change)
            .expect("only appending and adopting can fail");
    }

    pub(super) fn try_log_step(
        &mut self,
        partition: PartitionId,
        change: Change<'_>,
    ) -> Result<(), CallError> {
        let applied = self.shard.change_partition(partition, change);
        applied.map_err(|error| CallError::Refused(error.why.into_owned()))?;
        self.journal
            .record_partition_change(partition, change, self.now.wall.0);
        if matches!(change, Change::Set(_)) {
            self.journal.request_commit(self.journal.last());
        }
        Ok(())
    }

    pub(super) fn publish_ownership(&mut self) {
        self.state.published_version = self.shard.partitions().version();
        let draining = self
            .state
            .outgoing
            .as_ref()
            .and_then(|outgoing| outgoing.draining());
        let mut has_changed = false;
        for partition in self.placement.partitions_of(self.id).map(PartitionId) {
            let status = match self.state.adopting {
                Some((adopting, _)) if adopting == partition => Status::Frozen,
                _ if draining == Some(partition) => Status::Draining,
                _ => Status::of(self.shard.partitions().ownership(partition)),
            };
            if self.shared.publish(partition, status) {
                has_changed = true;
                if matches!(status, Status::Frozen | Status::Moved { .. }) {
                    self.actions.push(Action::Invalidate(partition));
                }
            }
        }
        if has_changed && !self.is_stopping {
            self.actions.push(Action::Broadcast(MoveMessage::Wake));
        }
    }
}

pub(super) fn attempt_is_over() -> CallError {
    CallError::Unavailable("the attempt timed out, or a leader changed".into())
}
