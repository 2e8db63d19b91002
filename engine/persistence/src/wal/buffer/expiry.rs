//! Durability of observed expiry.
//!
//! Expiry writes no WAL entry of its own. A key stays expired after a crash because the clock
//! restarts no earlier than the latest timestamp in the WAL. Where reads wait for durability, a
//! reply that shows a key as expired must therefore wait for an entry with a late enough timestamp.
//! Any write provides one. A `Tick` entry is appended only when such a reply finds none, so reads
//! of other keys never wait for expiry.

use super::{LAST_WRITE_SLOTS, WalBuffer};
use base::request::Job;
use shards::command::{Command, Flags, Keys, keys_of};
use shards::wal::{Body, Lsn, PARTITION_ALL};
use shards::{Db, Key, PartitionId, Shard};

/// How far the WAL's clock covers the expiry on its shard.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// When a key or field was last found expired.
    latest_ms: u64,
    /// Commands up to this time need no check: everything due has been removed, and the WAL has a
    /// timestamp that covers it.
    pub(super) settled_ms: u64,
}

impl WalBuffer {
    /// Records that a key, or a field of it, is expired at `now`.
    pub fn note_expired(&mut self, key: &Key<'_>, now: u64) {
        let lsn = self.note_expiry_at(now);
        if let Some(fresh) = self.fresh.get_mut(key.hash as usize % LAST_WRITE_SLOTS) {
            *fresh = lsn;
        }
    }

    /// Takes over the expiry that happened while the shard was on another core.
    pub(super) fn adopt_expiry(&mut self, transcript: &WalBuffer) {
        if transcript.expiry.latest_ms > 0 {
            self.fresh_all = self.note_expiry_at(transcript.expiry.latest_ms);
        }
    }

    /// Returns the LSN that makes expiry at `now` durable. It may be the next one to be assigned.
    fn note_expiry_at(&mut self, now: u64) -> Lsn {
        self.expiry = Expiry {
            latest_ms: self.expiry.latest_ms.max(now),
            settled_ms: 0,
        };
        Lsn(self.last.0 + u64::from(now > self.clock_ms))
    }

    /// Makes the reply to a command depend on any expiry that it may show.
    #[cold]
    pub(super) fn observe_command(&mut self, shard: &Shard, job: &Job<'_>, command: &Command) {
        if !self.reads_await_commit
            || (self.expiry.latest_ms <= self.clock_ms && !has_due_keys(shard, job.now))
        {
            self.expiry.settled_ms = job.now;
        } else if command.keys == Keys::None || command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS) {
            self.observe_all(shard, job.now);
            self.note_key(&job.key);
        } else {
            keys_of(command, job.args).for_each(|index| {
                self.observe_key(shard, job.db, &shard.key(job.args.get(index)), job.now)
            });
        }
    }

    /// Makes [`WalBuffer::last_write_of`] cover the expiry of this key.
    pub fn observe_key(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        if !self.reads_await_commit {
            return;
        }
        if shard.first_expiry(db, key).is_some_and(|at| at <= now) && !shard.keeps_expired() {
            self.note_expired(key, now);
        }
        if self.fresh[key.hash as usize % LAST_WRITE_SLOTS].max(self.fresh_all) > self.last {
            self.log_observed_expiry();
        }
    }

    /// Makes [`WalBuffer::last`] cover the expiry of every key.
    pub fn observe_all(&mut self, shard: &Shard, now: u64) {
        if has_due_keys(shard, now) {
            self.note_expiry_at(now);
        }
        self.log_observed_expiry();
    }

    fn log_observed_expiry(&mut self) {
        // Reads stay available when the disk is full.
        if self.reads_await_commit && !self.refuses {
            self.log_expiry_clock();
        }
    }

    /// Makes the WAL's clock cover every key that has been found expired.
    pub fn log_expiry_clock(&mut self) {
        self.log_clock(self.expiry.latest_ms);
    }

    /// Logs that [`Shard::expire_partition`] ran.
    pub fn log_partition_expiry(&mut self, partition: PartitionId, now: u64) {
        self.append(partition.0, Db(0), now, Body::Tick, false);
    }

    /// Forgets the timestamps logged so far, after a replica set's clock was reset.
    pub fn rewind_clock(&mut self) {
        self.clock_ms = 0;
        self.expiry = Expiry::default();
    }

    /// Appends a `Tick` unless the WAL's clock has reached `now`. It belongs to no cross-shard
    /// command and is not a write.
    pub fn log_clock(&mut self, now: u64) {
        if self.on && now > self.clock_ms {
            let part = self.part.take();
            let appended = self.appended;
            self.append(PARTITION_ALL, Db(0), now, Body::Tick, false);
            self.part = part;
            self.appended = appended;
        }
    }
}

/// Whether the shard may hold expired keys or fields that active expiry has not removed yet.
fn has_due_keys(shard: &Shard, now: u64) -> bool {
    shard.next_expiry().is_some_and(|at| at <= now)
}
