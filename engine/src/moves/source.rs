//! The source's steps: reading the partition, freezing it, and releasing or keeping it.

use super::protocol::{Call, Chunk, Outcome, encode};
use super::sender::Sender;
use super::worker::{Action, Context, Moves, Response, attempt_is_over};
use super::{MoveMessage, Step};
use netio::{Kernel, MonotonicNs};
use persistence::records::cluster_map::Move;
use persistence::scan_lock::Scanner;
use replication::{CallError, GroupId, Responder};
use shards::PartitionId;
use shards::partitions::{Change, Export, Ownership, State};
use shards::stores::Stores;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Each side handles a chunk within one iteration, so its size bounds the delay that clients see.
const SNAPSHOT_CHUNK_BYTES: u64 = 64 << 10;
const TAIL_CHUNK_BYTES: usize = 512 << 10;
/// The most writes that may wait for the snapshot to be sent.
const TAIL_BYTES_MAX: usize = 256 << 20;
/// How long admitted requests, such as a slow script, may delay the freeze.
const DRAIN_NS_MAX: u64 = 1_000_000_000;
/// How long the coordinator's call waits for the outcome.
const POLL_NS: u64 = 1_000_000_000;
const SCAN_RETRY_NS: u64 = 1_000_000;

/// An attempt to move one of this core's partitions.
pub(super) struct Outgoing {
    partition: PartitionId,
    to: GroupId,
    epoch: u64,
    /// The sender stops when this is dropped.
    token: Arc<u64>,
    bytes_per_second: u64,
    phase: Phase,
    export: Option<Export>,
    held_since: Option<MonotonicNs>,
    /// The coordinator's call, and when it arrived.
    caller: Option<(Responder, MonotonicNs)>,
}

enum Phase {
    Copying,
    Draining {
        missing_fences: u16,
        responder: Responder,
    },
    /// The digest is taken by the first read after the freeze has committed, when the tail is
    /// complete.
    Frozen {
        stores_digest: Option<u64>,
    },
}

impl Outgoing {
    pub(super) fn as_move(&self, from: GroupId) -> Move {
        Move {
            partition: self.partition.0,
            from,
            to: self.to,
            epoch: self.epoch,
        }
    }

    pub(super) fn draining(&self) -> Option<PartitionId> {
        matches!(self.phase, Phase::Draining { .. }).then_some(self.partition)
    }
}

fn attempt(outgoing: &mut Option<Box<Outgoing>>, token: u64) -> Result<&mut Outgoing, CallError> {
    outgoing
        .as_deref_mut()
        .filter(|outgoing| *outgoing.token == token)
        .ok_or_else(attempt_is_over)
}

impl Moves {
    /// Counts a core's fence, after everything before it in the request order has executed here.
    /// Returns whether the move awaited it.
    pub(crate) fn count_fence(&mut self, token: u64) -> bool {
        let Ok(Outgoing {
            phase: Phase::Draining { missing_fences, .. },
            ..
        }) = attempt(&mut self.outgoing, token)
        else {
            return false;
        };
        *missing_fences -= 1;
        true
    }
}

impl<K: Kernel> Context<'_, K> {
    /// The logged ownership, or the initial one.
    pub(super) fn ownership(&self, partition: PartitionId) -> Ownership {
        let logged = self.shard.partitions().ownership(partition);
        logged.unwrap_or_else(|| self.initial_ownership())
    }

    pub(super) fn initial_ownership(&self) -> Ownership {
        let is_first = self
            .groups
            .view()
            .is_none_or(|view| view.own == GroupId::FIRST);
        Ownership {
            epoch: 0,
            state: if is_first {
                State::Owned
            } else {
                State::Moved(GroupId::FIRST.0)
            },
        }
    }

    pub(super) fn start_move(
        &mut self,
        partition: PartitionId,
        to: GroupId,
        epoch: u64,
        bytes_per_second: u64,
        responder: &Responder,
    ) -> Result<Response, CallError> {
        let ownership = self.ownership(partition);
        let outcome = match (ownership.state, ownership.epoch >= epoch) {
            (State::Moved(_), true) => Some(Outcome::Moved),
            (State::Moved(_), false) => Some(Outcome::Refused("the source does not own it".into())),
            (State::Owned, true) => {
                let last = self
                    .state
                    .last_outcome
                    .clone()
                    .filter(|(last, outcome)| *last == epoch && *outcome != Outcome::Moved);
                Some(last.map_or_else(|| attempt_is_over().into(), |(_, outcome)| outcome))
            }
            (State::Owned, false) | (State::Frozen(_), _) => None,
        };
        if outcome.is_some() {
            return Ok(Response::AfterCommit(encode(&outcome, &[])));
        }
        if self.state.outgoing.is_none() && ownership.state == State::Owned {
            self.begin_outgoing(partition, to, epoch, Phase::Copying);
            self.shared.record(Step::Start);
        }
        let outgoing = self
            .state
            .outgoing
            .as_mut()
            .filter(|outgoing| (outgoing.partition, outgoing.epoch) == (partition, epoch));
        let outgoing =
            outgoing.ok_or_else(|| CallError::Unavailable("another move is in progress".into()))?;
        outgoing.bytes_per_second = bytes_per_second;
        outgoing.caller = Some((responder.clone(), self.now.monotonic));
        Ok(Response::Deferred)
    }

    fn begin_outgoing(&mut self, partition: PartitionId, to: GroupId, epoch: u64, phase: Phase) {
        let Some(view) = self.groups.view() else {
            return;
        };
        let token = Arc::new(self.kernel.entropy());
        let shard = &*self.shard;
        let begin = Call::Begin {
            epoch,
            bytes: shard.partition_usage(partition).bytes,
            databases: shard.db_count(),
        };
        let begin = matches!(phase, Phase::Copying).then_some(begin);
        let sender = Sender {
            partition: partition.0,
            from: view.own,
            to,
            epoch,
            token: Arc::downgrade(&token),
            begin,
        };
        self.actions.push(Action::Spawn(sender));
        let outgoing = Outgoing {
            partition,
            to,
            epoch,
            token,
            bytes_per_second: 0,
            phase,
            export: None,
            held_since: None,
            caller: None,
        };
        self.state.outgoing = Some(Box::new(outgoing));
    }

    pub(super) fn read_chunk(&mut self, token: u64) -> Result<Response, CallError> {
        let outgoing = attempt(&mut self.state.outgoing, token)?;
        let clock_ms = self.now.wall.0;
        let log = self.wal.replicated_mut();
        if outgoing.export.is_none()
            && matches!(outgoing.phase, Phase::Copying)
            && self.scan_lock.enter(Scanner::Move)
        {
            outgoing.export = Some(Export::begin(self.shard, outgoing.partition, clock_ms));
            log.begin_tail(outgoing.partition, self.journal);
        }
        let Some((export, tail)) = outgoing.export.as_mut().zip(log.tail()) else {
            return Ok(Response::Now(encode(
                &Chunk {
                    clock_ms,
                    is_caught_up: false,
                    duration_ns: SCAN_RETRY_NS,
                },
                &[],
            )));
        };
        export.append(tail);
        if let Phase::Frozen { stores_digest } = &mut outgoing.phase
            && let Some(digest) = stores_digest.take()
        {
            export.end(digest);
        }
        // The tail is exempt from the rate limit, because it must outrun the clients.
        let (rate, bytes_max) = match outgoing.bytes_per_second {
            _ if export.is_in_tail() => (0, TAIL_CHUNK_BYTES),
            0 => (0, SNAPSHOT_CHUNK_BYTES as usize),
            rate => (rate, (rate / 10).clamp(1, SNAPSHOT_CHUNK_BYTES) as usize),
        };
        let bytes = export.read(self.shard, bytes_max);
        if !export.is_scanning() {
            self.scan_lock.leave(Scanner::Move);
        }
        let bytes = bytes.map_err(|_| {
            CallError::Unavailable("a database was flushed or swapped during the copy".into())
        })?;
        self.shared.record(Step::Read);
        self.shared
            .sent_bytes
            .fetch_add(bytes.len() as u64, Relaxed);
        let duration_ns = (bytes.len() as u64 * 1_000_000_000)
            .checked_div(rate)
            .unwrap_or(0);
        Ok(Response::Now(encode(
            &Chunk {
                clock_ms,
                is_caught_up: export.is_caught_up(),
                duration_ns,
            },
            &bytes,
        )))
    }

    pub(super) fn begin_freeze(
        &mut self,
        token: u64,
        responder: &Responder,
    ) -> Result<Response, CallError> {
        let outgoing = attempt(&mut self.state.outgoing, token)?;
        if !matches!(outgoing.phase, Phase::Copying) {
            return Err(attempt_is_over());
        }
        outgoing.phase = Phase::Draining {
            missing_fences: self.placement.core_count(),
            responder: responder.clone(),
        };
        outgoing.held_since = Some(self.now.monotonic);
        self.shard.suspend_stores(outgoing.partition);
        self.publish_ownership();
        self.actions
            .push(Action::Broadcast(MoveMessage::Drain(token)));
        self.shared.record(Step::Drain);
        Ok(Response::Deferred)
    }

    pub(super) fn advance_outgoing(&mut self) {
        if self.state.needs_recovery {
            self.resume_frozen();
        }
        let (Some(outgoing), now) = (&mut self.state.outgoing, self.now.monotonic) else {
            return;
        };
        if let Some((responder, _)) = outgoing
            .caller
            .take_if(|(_, since)| now.since(*since) >= POLL_NS)
        {
            responder.send(Ok(encode(&None::<Outcome>, &[])));
        }
        if let Some((export, tail)) = outgoing
            .export
            .as_mut()
            .zip(self.wal.replicated_mut().tail())
        {
            export.append(tail);
        }
        match &outgoing.phase {
            Phase::Copying
                if outgoing
                    .export
                    .as_ref()
                    .is_some_and(|export| export.tail_bytes() > TAIL_BYTES_MAX) =>
            {
                let why = format!(
                    "over {} MiB were written to it during the copy; raise the rate limit",
                    TAIL_BYTES_MAX >> 20
                );
                self.end_outgoing(Outcome::Refused(why));
            }
            Phase::Draining {
                missing_fences: 0,
                responder,
            } => {
                let responder = responder.clone();
                let Outgoing {
                    partition,
                    to,
                    epoch,
                    ..
                } = &**outgoing;
                let partition = *partition;
                let frozen = Ownership {
                    epoch: *epoch,
                    state: State::Frozen(to.0),
                };
                outgoing.phase = Phase::Frozen {
                    stores_digest: Some(self.shard.stores_digest(partition)),
                };
                // Eviction may still change this copy, but no client can see that unless the move
                // is aborted.
                self.wal.replicated_mut().end_tail(self.journal);
                self.log_step(partition, Change::Set(frozen));
                self.shared.record(Step::Freeze);
                self.actions
                    .push(Action::RespondWhenCommitted(responder, encode(&(), &[])));
            }
            Phase::Draining { .. }
                if outgoing
                    .held_since
                    .is_some_and(|since| now.since(since) >= DRAIN_NS_MAX) =>
            {
                self.end_outgoing(Outcome::Interrupted(
                    "a slow command delayed the freeze".into(),
                ));
            }
            _ => {}
        }
    }

    /// Asks the target about a partition that an earlier leader froze.
    fn resume_frozen(&mut self) {
        let frozen = self
            .placement
            .partitions_of(self.id)
            .map(PartitionId)
            .find_map(|partition| {
                let Ownership {
                    epoch,
                    state: State::Frozen(to),
                } = self.shard.partitions().ownership(partition)?
                else {
                    return None;
                };
                Some((partition, GroupId(to), epoch))
            });
        if let Some((partition, to, epoch)) = frozen {
            self.begin_outgoing(
                partition,
                to,
                epoch,
                Phase::Frozen {
                    stores_digest: None,
                },
            );
            self.shard.suspend_stores(partition);
        }
        self.state.needs_recovery = frozen.is_some() && self.state.outgoing.is_none();
    }

    pub(super) fn finish_move(
        &mut self,
        token: u64,
        outcome: Outcome,
    ) -> Result<Response, CallError> {
        attempt(&mut self.state.outgoing, token)?;
        self.end_outgoing(outcome);
        Ok(Response::Now(encode(&(), &[])))
    }

    /// Logs the outcome. An abort uses up the epoch too, so that a late call cannot start the move
    /// again.
    fn end_outgoing(&mut self, outcome: Outcome) {
        let Some(Outgoing {
            partition,
            to,
            epoch,
            held_since,
            caller,
            ..
        }) = self.take_outgoing()
        else {
            return;
        };
        let (state, step) = match &outcome {
            Outcome::Moved => (State::Moved(to.0), Step::Release),
            Outcome::Interrupted(why) | Outcome::Refused(why) => {
                tracing::warn!(
                    "partition {} did not move to group {to}: {why}",
                    partition.0
                );
                (State::Owned, Step::Abort)
            }
        };
        self.log_step(partition, Change::Set(Ownership { epoch, state }));
        self.publish_ownership();
        let stats = self.shared;
        let held_ns =
            held_since.map_or(0, |since| self.kernel.precise_now().monotonic.since(since));
        stats.record(step);
        stats.frozen_ns_total.fetch_add(held_ns, Relaxed);
        stats.frozen_ns_max.fetch_max(held_ns, Relaxed);
        if let Some((responder, _)) = caller {
            self.actions.push(Action::RespondWhenCommitted(
                responder,
                encode(&Some(&outcome), &[]),
            ));
        }
        self.state.last_outcome = Some((epoch, outcome));
    }

    pub(super) fn cancel_outgoing(&mut self, partition: PartitionId) {
        if self
            .state
            .outgoing
            .as_ref()
            .is_some_and(|outgoing| outgoing.partition == partition)
        {
            self.take_outgoing();
        }
    }

    /// Ends the attempt without logging anything.
    pub(super) fn take_outgoing(&mut self) -> Option<Outgoing> {
        let outgoing = *self.state.outgoing.take()?;
        if outgoing.export.as_ref().is_some_and(Export::is_scanning) {
            self.shard.snapshot_abort();
        }
        self.shard.change_stores(Stores::end_suspension);
        self.scan_lock.leave(Scanner::Move);
        self.wal.replicated_mut().drop_tail();
        Some(outgoing)
    }
}
