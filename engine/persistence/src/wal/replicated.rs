//! One core's end of the Raft log, or of an asynchronous group's stream. It replaces the WAL files.
//!
//! In each term, a partition belongs to one core of the leader, and that core numbers its entries
//! from 1. The pair of term and LSN therefore orders a partition's entries in the same way on every
//! node. Snapshot sections record it, with the term as their generation, so replay can skip what a
//! section already contains.

use super::LogCounts;
use super::buffer::WalBuffer;
use super::streamed::Streamed;
use crate::commit::CommitLog;
use base::fault_injection::{Bug, is_injected};
use netio::MonotonicNs;
use replication::{BarrierScope, Handle, Payload, Request};
use shards::PartitionId;
use shards::key::PARTITION_COUNT;
use shards::partitions::Tail;
use shards::wal::{Body, Generation, Lsn, Manifest, appended};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// Uncommitted bytes that one core may have sent. Beyond this, entries stay in the WAL buffer,
/// which applies backpressure.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// Entries that no reply waits for are sent at this size or age, because every batch costs an fsync
/// on each node.
const SEND_BYTES: usize = 64 << 10;
const SEND_AGE_NS: u64 = 3_000_000;
/// The same in an asynchronous group, where a failover loses what has not been sent.
const STREAM_AGE_NS: u64 = 1_000_000;

/// How long entries stay on their core if no reply waits for them.
pub(super) fn send_age_ns(is_streamed: bool) -> u64 {
    if is_streamed {
        STREAM_AGE_NS
    } else {
        SEND_AGE_NS
    }
}

/// Splits a payload into its entries and the `hll-sparse-max-bytes` that they ran with, which
/// determines their result.
pub(crate) fn split_payload(payload: &Payload) -> Option<(&[u8], usize)> {
    let (entries, trailer) = payload.bytes.split_last_chunk()?;
    Some((entries, u32::from_le_bytes(*trailer) as usize))
}

/// How much of the log one partition contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The term and LSN of the first entry that it lacks.
    pub(crate) next: (Generation, Lsn),
    /// No later entry has an earlier timestamp.
    pub clock_ms: u64,
}

impl Position {
    /// The position of every partition after loading `snapshot`. A standalone server's snapshot
    /// precedes the whole log.
    pub fn all_after(snapshot: Option<&Manifest>) -> Vec<Position> {
        let mut positions = vec![Position::default(); usize::from(PARTITION_COUNT)];
        let Some(manifest) = snapshot else {
            return positions;
        };
        for section in &manifest.sections {
            let next = if manifest.log_start.is_empty() {
                section.as_of
            } else {
                Position::default().next
            };
            positions[usize::from(section.partition)] = Position {
                next,
                clock_ms: section.clock_ms,
            };
        }
        positions
    }
}

/// A term in which this node leads.
#[derive(Clone, Copy)]
struct Term {
    number: u64,
    /// The WAL buffer's last LSN before the term. The buffer's own numbering never restarts.
    base: Lsn,
}

impl Term {
    fn position(self, buffer: &WalBuffer) -> Position {
        Position {
            next: (
                Generation(self.number),
                Lsn(buffer.last().0 - self.base.0 + 1),
            ),
            clock_ms: buffer.clock_ms(),
        }
    }
}

/// The log positions of a core's partitions, shared with its snapshot task.
pub struct Positions {
    /// Indexed by partition. Not maintained during a term.
    pub applied: Vec<Position>,
    term: Option<Term>,
}

impl Positions {
    /// The position of a snapshot section that starts now. The section omits expired keys, so a
    /// leader logs its clock first.
    pub(crate) fn begin_section(
        &self,
        partition: u16,
        buffer: &mut WalBuffer,
        now_ms: u64,
    ) -> Position {
        let Some(term) = self.term else {
            return self.applied[usize::from(partition)];
        };
        buffer.log_clock(now_ms);
        term.position(buffer)
    }
}

/// Sends one core's WAL entries to the replication shard and tracks their commits.
pub struct ReplicatedLog {
    handle: Handle,
    /// Present in an asynchronous group.
    streamed: Option<Streamed>,
    core: u16,
    slots: Range<u16>,
    pub positions: Rc<RefCell<Positions>>,
    /// The shard contains every batch up to this log index, or every cut up to this sequence
    /// number.
    pub index: u64,
    /// The last LSN that a quorum has. The WAL buffer also counts discarded entries as synced.
    committed: Lsn,
    /// The term is over, but commands may still be finishing.
    is_deposed: bool,
    /// The last LSN and size of each uncommitted payload.
    in_flight: VecDeque<(Lsn, usize)>,
    in_flight_bytes: usize,
    /// One for each barrier that the buffer has yet to report.
    barrier_scopes: Vec<BarrierScope>,
    hll_sparse_bytes: u32,
    /// Gets a copy of the entries with these LSNs as they are sent.
    tail: Option<(Tail, Range<u64>)>,
    pub(super) is_closing: bool,
    pub(super) counts: LogCounts,
}

impl ReplicatedLog {
    pub(super) fn new(handle: Handle, core: u16, slots: Range<u16>) -> ReplicatedLog {
        ReplicatedLog {
            streamed: handle.stream().cloned().map(Streamed::new),
            handle,
            core,
            slots,
            positions: Rc::new(RefCell::new(Positions {
                applied: Position::all_after(None),
                term: None,
            })),
            index: 0,
            committed: Lsn(0),
            is_deposed: false,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            barrier_scopes: Vec::new(),
            hll_sparse_bytes: 0,
            tail: None,
            is_closing: false,
            counts: LogCounts::default(),
        }
    }

    fn term(&self) -> Option<Term> {
        self.positions.borrow().term
    }

    /// Starts to replicate the entries appended from now on.
    pub fn begin_term(&mut self, number: u64, buffer: &mut WalBuffer) {
        self.discard(buffer);
        self.positions.borrow_mut().term = Some(Term {
            number,
            base: buffer.last(),
        });
        self.committed = buffer.last();
        buffer.set_follower(false);
    }

    /// Stops sending and refuses further writes. Uncommitted entries stay uncommitted until
    /// [`ReplicatedLog::discard`].
    ///
    /// An asynchronous group may continue from this node's data, so there the commands in progress
    /// finish and are sent.
    pub fn depose(&mut self, buffer: &mut WalBuffer) {
        if self.streamed.is_none() {
            self.is_deposed = true;
            buffer.set_follower(true);
        }
    }

    /// Ends the term. Returns whether the shard has changes that did not commit. Expiry counts too:
    /// the next leader's clock may be behind this one.
    pub fn end_term(&mut self, buffer: &mut WalBuffer) -> bool {
        buffer.log_expiry_clock();
        self.discard(buffer);
        self.is_deposed = false;
        buffer.set_follower(true);
        let mut positions = self.positions.borrow_mut();
        let Some(term) = positions.term.take() else {
            return false;
        };
        positions.applied.fill(term.position(buffer));
        self.streamed.is_none() && buffer.last() > self.committed
    }

    /// Drops the uncommitted entries and marks them as synced, so that whatever waits for them
    /// ends. No client may be waiting. Returns whether any unsent entry was a write.
    pub fn discard(&mut self, buffer: &mut WalBuffer) -> bool {
        if self.streamed.is_some() {
            // During a term, this leaves nothing to drop.
            self.send(buffer, buffer.last());
        }
        if let Some(streamed) = &mut self.streamed {
            streamed.settle(buffer.last());
        }
        let mut had_writes = false;
        while let Some(payload) = buffer.take_payload() {
            had_writes |= appended(&payload.bytes, payload.count, payload.clock_ms)
                .flatten()
                .any(|(_, entry)| entry.body != Body::Tick);
        }
        buffer.take_barriers();
        self.barrier_scopes.clear();
        buffer.note_synced(buffer.last());
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        had_writes
    }

    /// Records a commit. `lsn` is relative to the term.
    pub fn commit(&mut self, index: u64, lsn: Lsn, buffer: &mut WalBuffer) {
        let term = self.term();
        if let Some(streamed) = &mut self.streamed {
            streamed.settle(term.map_or(Lsn(0), |term| Lsn(term.base.0 + lsn.0)));
            return;
        }
        self.index = self.index.max(index);
        let Some(term) = self
            .term()
            .filter(|term| term.base.0 + lsn.0 > self.committed.0)
        else {
            return;
        };
        self.committed = Lsn(term.base.0 + lsn.0);
        self.counts.syncs += 1;
        let committed = self.committed;
        buffer.note_synced(committed);
        self.release_in_flight(|last| last <= committed);
    }

    /// Stops counting the oldest payloads, as long as `is_done` holds for their last LSN.
    fn release_in_flight(&mut self, is_done: impl Fn(Lsn) -> bool) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| is_done(*last)) {
            self.in_flight_bytes -= bytes;
        }
    }

    /// In an asynchronous group, commits what has been sent and waits for no majority.
    pub fn commit_streamed(&mut self, buffer: &mut WalBuffer) {
        if let Some(streamed) = &self.streamed {
            buffer.note_synced(streamed.committed(buffer));
        }
    }

    /// Sends the buffered entries under the old value, because a payload has only one.
    pub(super) fn set_hll_sparse_bytes(&mut self, bytes: usize, buffer: &mut WalBuffer) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if bytes != self.hll_sparse_bytes {
            self.send(buffer, buffer.last());
            self.hll_sparse_bytes = bytes;
        }
    }

    /// Call for each barrier that is placed in the buffer.
    pub(super) fn note_barrier(&mut self, scope: BarrierScope, buffer: &mut WalBuffer) {
        self.barrier_scopes.push(scope);
        // The entries before the barrier may count as committed already. The cores must not
        // complete it before the stream knows of it.
        if self.streamed.is_some() {
            self.send(buffer, buffer.last());
        }
    }

    /// When there is something to send or to commit.
    pub(super) fn due(&self, buffer: &WalBuffer) -> Option<MonotonicNs> {
        let streamed = self.streamed.as_ref();
        if streamed.is_some_and(|streamed| streamed.committed(buffer) > buffer.synced()) {
            return Some(MonotonicNs(0));
        }
        self.send_due(buffer)
    }

    fn send_due(&self, buffer: &WalBuffer) -> Option<MonotonicNs> {
        if self.is_deposed {
            return None;
        }
        if buffer.has_new_barriers() {
            return Some(MonotonicNs(0));
        }
        let since = buffer
            .waiting_since()
            .filter(|_| self.in_flight_bytes < IN_FLIGHT_BYTES_MAX)?;
        let is_urgent = buffer.requested() > buffer.taken() || buffer.waiting_bytes() >= SEND_BYTES;
        let age_ns = send_age_ns(self.streamed.is_some());
        Some(MonotonicNs(if is_urgent { 0 } else { since.0 + age_ns }))
    }

    /// Sends the entries and barriers that are due.
    pub(super) fn flush(&mut self, buffer: &mut WalBuffer, now: MonotonicNs) {
        if self.streamed.is_some() {
            // The stream holds a payload back until its barrier, which a long script can delay.
            self.release_in_flight(|last| buffer.has_committed_parts_before(Lsn(last.0 + 1)));
        }
        if self.send_due(buffer).is_some_and(|due| due <= now) {
            // Payloads in flight may be waiting for the barrier, so the limit does not apply before
            // it.
            self.send(buffer, buffer.last_barrier().1);
        }
    }

    /// Sends the entries up to `required`, and later ones within the limit.
    fn send(&mut self, buffer: &mut WalBuffer, required: Lsn) {
        let Some(Term { number: term, base }) = self.term().filter(|_| !self.is_deposed) else {
            return;
        };
        while (self.in_flight_bytes < IN_FLIGHT_BYTES_MAX || buffer.taken() < required)
            && let Some(frame) = buffer.take_payload()
        {
            let payload = Payload {
                core: self.core,
                slots: self.slots.clone(),
                first_lsn: Lsn(frame.first.0 - base.0),
                last_lsn: Lsn(frame.last().0 - base.0),
                clock_ms: frame.clock_ms,
                bytes: [&frame.bytes[..], &self.hll_sparse_bytes.to_le_bytes()].concat(),
            };
            if let Some((tail, lsns)) = &mut self.tail {
                let entries =
                    appended(&frame.bytes, frame.count, frame.clock_ms).zip(frame.first.0..);
                for (entry, _) in entries.filter(|(_, lsn)| lsns.contains(lsn)) {
                    let (_, entry) = entry.expect("this core encoded it");
                    if !(is_injected(Bug::MoveTailDropped)
                        && matches!(entry.body, Body::Command(_)))
                    {
                        tail.push(&entry, self.hll_sparse_bytes);
                    }
                }
            }
            self.count(&payload);
            let barrier = buffer.barrier_for(frame.first).unwrap_or(0);
            // The stream passes a payload on at once, unless a barrier holds it or an earlier one.
            if self.streamed.is_none() || barrier > 0 || !self.in_flight.is_empty() {
                self.in_flight.push_back((frame.last(), frame.bytes.len()));
                self.in_flight_bytes += frame.bytes.len();
            }
            if let Some(streamed) = &mut self.streamed {
                let last_lsn = payload.last_lsn;
                streamed.stream.append(term, payload, barrier);
                if buffer.may_have_definitions(&frame) {
                    streamed.define(&self.handle, self.core, term, &frame, last_lsn);
                }
            } else {
                let request = Request::Append {
                    term,
                    payload,
                    barrier,
                };
                self.handle.send(self.core, request);
            }
            buffer.recycle(frame.bytes);
        }
        let barriers = buffer.take_barriers();
        assert_eq!(barriers.len(), self.barrier_scopes.len());
        for ((barrier, _), scope) in barriers.into_iter().zip(self.barrier_scopes.drain(..)) {
            match &self.streamed {
                Some(streamed) => streamed
                    .stream
                    .reach_barrier(self.core, term, barrier, scope),
                None => self.handle.send(
                    self.core,
                    Request::Barrier {
                        term,
                        barrier,
                        scope,
                    },
                ),
            }
        }
    }

    /// Collects the entries that are appended from now on for a partition that is moving.
    pub fn begin_tail(&mut self, partition: PartitionId, buffer: &WalBuffer) {
        self.tail = Some((Tail::new(partition), buffer.last().0 + 1..u64::MAX));
    }

    /// Excludes later entries. The tail is complete once the earlier ones have committed.
    pub fn end_tail(&mut self, buffer: &WalBuffer) {
        self.tail
            .iter_mut()
            .for_each(|(_, lsns)| lsns.end = buffer.last().0 + 1);
    }

    pub fn tail(&mut self) -> Option<&mut Tail> {
        self.tail.as_mut().map(|(tail, _)| tail)
    }

    pub fn drop_tail(&mut self) {
        self.tail = None;
    }

    /// Counts a payload for `INFO` and `snapshot-log-bytes`.
    pub fn count(&mut self, payload: &Payload) {
        self.counts.frames += 1;
        self.counts.bytes += payload.bytes.len() as u64;
        self.counts.payload_bytes += payload.bytes.len() as u64;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.in_flight_bytes
    }
}
