//! Replies and messages that wait for a commit, because they reveal a write that a crash could
//! still lose.
//!
//! A connection's own replies wait in the connection (see [`Pending`]); the queue holds its ID
//! while the first of them waits.

use crate::mesh::scatter_gather::CoreResponse;
use crate::net::connection::{Connection, Pending};
use crate::pubsub::Publication;
use crate::pubsub::group::{KeyPush, PushGroup};
use crate::scripting::functions::Sources;
use crate::txn::multi::outcome::Outcome;
use base::request::{DbKey, ReplyHandle, TxnId};
use base::slot_map::CoreId;
use netio::ConnId;
use persistence::commit::CommitLog;
use shards::wal::Lsn;

/// Limit on queued response bytes. Above it, no requests are accepted from other cores.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// Output that waits for a commit.
pub(crate) enum CommitWaiter {
    /// A connection whose first pending reply waits.
    Conn(ConnId),
    /// A reply with a reserved slot.
    Reply(ReplyHandle, Vec<u8>),
    /// The answer to another core's request.
    Answer(CoreId, ReplyHandle, Vec<u8>),
    /// The result of another core's transaction.
    Outcome(CoreId, ReplyHandle, Box<Outcome>),
    /// A scatter-gather response.
    Finding(CoreId, ReplyHandle, Box<CoreResponse>),
    /// A pub/sub message that reveals a write. With a handle, the publisher awaits the receiver
    /// count.
    Publication(Option<ReplyHandle>, Publication),
    /// Keyspace notifications, with their group if they are part of a cross-shard transaction.
    Notifications(Option<std::sync::Arc<PushGroup>>, Vec<KeyPush>),
    /// Keys whose held pushes must be sent before the next waiter.
    HeldPushes(Vec<DbKey>),
    /// Changed users, which take effect then.
    Users(std::sync::Arc<auth::Users>),
    /// Function libraries and their version.
    Libraries(u64, Sources),
    /// This core's output for the one-hop transaction in a slot of the given core.
    Part(CoreId, usize, Vec<u8>),
    /// This core's part of a cross-shard reply.
    Committed(TxnId, Vec<u8>),
}

/// One core's commit waiters. Bounded indirectly: connections limit their pending replies, requests
/// from other cores stop while [`CommitQueue::is_full`], and a cross-shard operation adds one
/// waiter.
#[derive(Default)]
pub(crate) struct CommitQueue {
    waiting: Vec<(Lsn, CommitWaiter)>,
    answer_bytes: usize,
}

impl CommitQueue {
    /// Waits until the log is durable up to `until`.
    pub(crate) fn enqueue(&mut self, log: &mut impl CommitLog, until: Lsn, waiter: CommitWaiter) {
        log.request_commit(until);
        self.answer_bytes += waiter.answer_bytes();
        self.waiting.push((until, waiter));
    }

    /// Queues the connection if its first pending reply waits for a commit.
    pub(crate) fn queue_for_commit(&mut self, log: &mut impl CommitLog, conn: &mut Connection) {
        if let Some(Pending::Parked(until, _)) = conn.pending.back() {
            log.request_commit(*until);
        }
        if let Some(until) = conn.waits_until().filter(|_| !conn.parked) {
            conn.parked = true;
            self.enqueue(log, until, CommitWaiter::Conn(conn.id));
        }
    }

    /// Whether nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Drops the waiters that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(&CommitWaiter) -> bool) {
        self.waiting.retain(|(_, waiter)| keep(waiter));
        self.answer_bytes = self
            .waiting
            .iter()
            .map(|(_, waiter)| waiter.answer_bytes())
            .sum();
    }

    /// The number of waiters.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether to stop accepting requests from other cores, because this queue or the WAL is full.
    /// Only a commit clears this, so it does not depend on the mesh.
    #[inline]
    pub(crate) fn has_backpressure(&self, wal: &impl CommitLog) -> bool {
        self.answer_bytes > ANSWER_BYTES_MAX || wal.is_backlogged()
    }

    /// Memory used, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.waiting.capacity() * size_of::<(Lsn, CommitWaiter)>() + self.answer_bytes
    }

    /// Removes the committed waiters in arrival order. A linear scan suffices, since each sync
    /// releases about half of them.
    pub(crate) fn release(&mut self, log: &impl CommitLog) -> Vec<CommitWaiter> {
        let committed = log.committed();
        let mut released = Vec::new();
        if self.waiting.is_empty() {
            return released;
        }
        for (until, waiter) in std::mem::take(&mut self.waiting) {
            if until <= committed {
                self.answer_bytes -= waiter.answer_bytes();
                released.push(waiter);
            } else {
                self.waiting.push((until, waiter));
            }
        }
        released
    }
}

impl CommitWaiter {
    fn answer_bytes(&self) -> usize {
        match self {
            CommitWaiter::Answer(_, _, bytes)
            | CommitWaiter::Part(_, _, bytes)
            | CommitWaiter::Reply(_, bytes) => bytes.len() + size_of::<CommitWaiter>(),
            CommitWaiter::Outcome(_, _, outcome) => outcome.bytes() + size_of::<CommitWaiter>(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use persistence::wal::buffer::WalBuffer;

    fn conn(index: u32) -> CommitWaiter {
        CommitWaiter::Conn(ConnId {
            index,
            generation: 0,
        })
    }

    #[test]
    fn a_waiter_is_released_once_its_lsn_is_committed() {
        let mut queue = CommitQueue::default();
        let mut log = WalBuffer::default();
        for (index, until) in [(0, 7), (1, 3), (2, 7), (3, 9)] {
            queue.enqueue(&mut log, Lsn(until), conn(index));
        }
        assert_eq!(log.requested(), Lsn(9));
        let mut released = |queue: &mut CommitQueue, synced| {
            log.note_synced(Lsn(synced));
            let all = queue.release(&log);
            all.iter()
                .map(|waiter| {
                    if let CommitWaiter::Conn(id) = waiter {
                        id.index
                    } else {
                        u32::MAX
                    }
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(released(&mut queue, 2), [0; 0]);
        assert_eq!(released(&mut queue, 7), [0, 1, 2]);
        assert_eq!(released(&mut queue, 9), [3]);
        assert!(queue.is_empty());
    }

    #[test]
    fn answers_that_wait_have_a_bound() {
        let mut queue = CommitQueue::default();
        let mut log = WalBuffer::default();
        let handle = ReplyHandle {
            conn: ConnId {
                index: 0,
                generation: 0,
            },
            sequence: 0,
        };
        while !queue.has_backpressure(&log) {
            queue.enqueue(
                &mut log,
                Lsn(1),
                CommitWaiter::Answer(CoreId(1), handle, vec![0; 1000]),
            );
        }
        assert!(queue.memory_bytes() < 2 * ANSWER_BYTES_MAX + (1 << 20));
        log.note_synced(Lsn(1));
        queue.release(&log);
        assert!(!queue.has_backpressure(&log) && queue.is_empty());
    }
}
