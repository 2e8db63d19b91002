//! The interface for waiting until an LSN is committed.
//!
//! A command executes first and replies later. Whatever reveals its effect (a reply, a
//! notification, a lock grant) is held back until [`CommitLog::committed`] reaches the command's
//! LSN. Callers do not know what a commit takes: for the local WAL it is an fsync and, after a
//! cross-shard write, a durability barrier; a replicated log waits for a quorum.

use shards::wal::Lsn;

/// One core's log, as seen by code that waits for commits.
pub trait CommitLog {
    /// The LSN of the newest entry.
    fn appended(&self) -> Lsn;

    /// The LSN up to which entries survive any failure that the log protects against. It never
    /// decreases. After it advances, the event loop must release the commit queue.
    fn committed(&self) -> Lsn;

    /// Asks the log to commit up to `lsn` now, without waiting for its sync period.
    fn request_commit(&mut self, lsn: Lsn);

    /// The highest LSN passed to [`CommitLog::request_commit`].
    fn requested(&self) -> Lsn;

    /// Backpressure: whether so much is uncommitted that no more commands should run.
    fn is_backlogged(&self) -> bool;
}
