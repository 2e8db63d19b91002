//! Replies and messages that wait for a commit, because they reveal a write that a crash could still lose.
//!
//! A connection's own replies wait in the connection (see [`Pending`]); the queue holds its ID while the first of them waits.

use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::scatter_gather::ShardResponse;
use crate::mesh::slot_map::CoreId;
use crate::net::connection::{Connection, Pending};
use crate::persistence::commit::CommitLog;
use crate::pubsub::Publication;
use crate::scripting::functions::Sources;
use crate::txn::locks::{LockReply, TxnId};
use crate::txn::multi::Outcome;
use netio::ConnId;
use shards::wal::Lsn;

/// Bytes of answers to other cores that may wait before no more is taken from them.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// One thing that waits.
pub(crate) enum CommitWaiter {
    /// A connection whose first pending reply waits.
    Conn(ConnId),
    /// A reply whose place in its connection's order was reserved before.
    Reply(ReplyHandle, Vec<u8>),
    /// The answer to another core's request.
    Answer(CoreId, ReplyHandle, Vec<u8>),
    /// What another core's client has waited for.
    Served(CoreId, ReplyHandle, Vec<u8>),
    /// What came of a transaction of another core's connection.
    Outcome(CoreId, ReplyHandle, Box<Outcome>),
    /// The answer to a question that every core is asked.
    Finding(CoreId, ReplyHandle, Box<ShardResponse>),
    /// A message about what was done; with a ticket, its publisher waits for the count.
    Publication(Option<ReplyHandle>, Publication),
    /// News for another core's client, behind the answers that it may belong to.
    Stale(CoreId, Box<MeshMessage>),
    /// Libraries of functions, and which edition of them.
    Libraries(u64, Sources),
    /// A grant that shows keys.
    Held(Box<LockReply>),
    /// A part of a command over several cores.
    Settled(TxnId, Vec<u8>),
}

/// Everything that waits on one core. Bounded by what it is for: connections have a bound for pending replies, other cores are
/// not listened to while [`CommitQueue::is_full`], and of the rest there is one per command over several cores.
#[derive(Default)]
pub(crate) struct CommitQueue {
    waiting: Vec<(Lsn, CommitWaiter)>,
    answer_bytes: usize,
    /// Responses that also wait for other cores to log their parts of cross-shard writes.
    deferred: Vec<DeferredResponse>,
}

/// An answer that has seen parts of commands over several cores, of which other cores may not have theirs yet.
pub(crate) struct DeferredResponse {
    pub(crate) parts: Vec<TxnId>,
    pub(crate) from: CoreId,
    pub(crate) ticket: ReplyHandle,
    pub(crate) finding: Box<ShardResponse>,
    pub(crate) until: Lsn,
}

impl CommitQueue {
    /// Waits until the log is durable up to `until`.
    pub(crate) fn park(&mut self, log: &mut impl CommitLog, until: Lsn, parked: CommitWaiter) {
        log.request_commit(until);
        self.answer_bytes += parked.answer_bytes();
        self.waiting.push((until, parked));
    }

    /// Takes a connection's name if its first pending reply waits for the log.
    pub(crate) fn park_connection(&mut self, log: &mut impl CommitLog, conn: &mut Connection) {
        if let Some(Pending::Parked(until, _)) = conn.pending.back() {
            log.request_commit(*until);
        }
        if let Some(until) = conn.waits_until().filter(|_| !conn.parked) {
            conn.parked = true;
            self.park(log, until, CommitWaiter::Conn(conn.id));
        }
    }

    /// Holds a response until every cross-shard write that it has seen is complete.
    pub(crate) fn defer(&mut self, response: DeferredResponse) {
        self.deferred.push(response);
    }

    /// Takes the responses for which `txn` was the last incomplete write.
    pub(crate) fn release_deferred(&mut self, txn: TxnId) -> Vec<DeferredResponse> {
        self.deferred.iter_mut().for_each(|response| response.parts.retain(|part| *part != txn));
        self.deferred.extract_if(.., |response| response.parts.is_empty()).collect()
    }

    /// Whether nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// How much waits.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether so much waits for other cores that no more should be taken from them. Ends with a sync, not with a lane.
    pub(crate) fn is_full(&self) -> bool {
        self.answer_bytes > ANSWER_BYTES_MAX
    }

    /// Bytes it holds.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.waiting.capacity() * size_of::<(Lsn, CommitWaiter)>() + self.answer_bytes
    }

    /// Takes out what waits no longer, in the order in which it came. Looks at everything: each sync ends about half of the waiting.
    pub(crate) fn release(&mut self, log: &impl CommitLog) -> Vec<CommitWaiter> {
        let committed = log.committed();
        let mut released = Vec::new();
        if self.waiting.is_empty() {
            return released;
        }
        for (until, parked) in std::mem::take(&mut self.waiting) {
            if until <= committed {
                self.answer_bytes -= parked.answer_bytes();
                released.push(parked);
            } else {
                self.waiting.push((until, parked));
            }
        }
        released
    }
}

impl CommitWaiter {
    fn answer_bytes(&self) -> usize {
        match self {
            CommitWaiter::Answer(_, _, bytes) | CommitWaiter::Served(_, _, bytes) => bytes.len() + size_of::<CommitWaiter>(),
            CommitWaiter::Outcome(_, _, outcome) => outcome.bytes() + size_of::<CommitWaiter>(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conn(index: u32) -> CommitWaiter {
        CommitWaiter::Conn(ConnId { index, generation: 0 })
    }

    #[test]
    fn each_leaves_when_what_it_tells_of_is_durable_and_not_before() {
        let mut parking = CommitQueue::default();
        for (index, until) in [(0, 7), (1, 3), (2, 7), (3, 9)] {
            parking.park(Lsn(until), conn(index));
        }
        assert_eq!(parking.wanted(), Lsn(9));
        let released = |parking: &mut CommitQueue, synced| {
            let all = parking.release(Lsn(synced));
            all.iter().map(|parked| if let CommitWaiter::Conn(id) = parked { id.index } else { u32::MAX }).collect::<Vec<_>>()
        };
        assert_eq!(released(&mut parking, 2), [0; 0]);
        assert_eq!(released(&mut parking, 7), [0, 1, 2]);
        assert_eq!(released(&mut parking, 9), [3]);
        assert!(parking.is_empty());
    }

    #[test]
    fn answers_that_wait_have_a_bound() {
        let mut parking = CommitQueue::default();
        let ticket = ReplyHandle { conn: ConnId { index: 0, generation: 0 }, sequence: 0 };
        while !parking.is_full() {
            parking.park(Lsn(1), CommitWaiter::Answer(CoreId(1), ticket, vec![0; 1000]));
        }
        assert!(parking.memory_bytes() < 2 * ANSWER_BYTES_MAX + (1 << 20));
        parking.release(Lsn(1));
        assert!(!parking.is_full() && parking.is_empty());
    }
}
