//! Rolls back a script that started on one shard and then needs another.
//!
//! It cannot simply wait for that shard: two scripts that have each written their own shard and
//! then read the other's have no serial order. The data is restored from a [`Savepoint`];
//! statistics and `MONITOR` output show only the final run.

use crate::exec::executor::{Executor, error_prefix};
use base::request::{DbKey, Request};
use persistence::wal::buffer::WalBuffer;
use shards::Shard;
use shards::command::COMMANDS_BY_NUMBER;
use shards::savepoint::Savepoint;
use telemetry::metrics::Metrics;

/// The limit on a script's write commands and `MONITOR` lines. Beyond it, the script restarts on
/// all shards and needs no undo log.
const BYTES_MAX: usize = 256 << 20;
/// What each argument counts toward that limit, besides its length.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;

/// What is needed to revert a transaction.
#[derive(Debug)]
pub(crate) struct Undo {
    savepoint: Savepoint,
    bytes: usize,
    /// Each distinct contribution to the command statistics, and how often it was made.
    counted: Vec<(Counted, u64)>,
    /// Commands to show to monitors if the transaction completes.
    monitored: Vec<Request>,
}

#[derive(Debug, PartialEq, Eq)]
struct Counted {
    command: u16,
    /// Changes of [`counters`].
    added: [u64; 3],
    error: Option<Box<str>>,
}

/// A command's numbers of calls, failures and rejections.
pub(crate) fn counters(metrics: &Metrics, command: u16) -> [u64; 3] {
    let count = &metrics.commands[usize::from(command)];
    [count.calls, count.failed, count.rejected]
}

impl Undo {
    pub(crate) fn new(shard: &Shard) -> Undo {
        Undo {
            savepoint: Savepoint::new(shard),
            bytes: 0,
            counted: Vec::new(),
            monitored: Vec::new(),
        }
    }

    /// Call before a request runs. Returns `false` if it must not, because it could not be
    /// reverted.
    pub(crate) fn prepare(&mut self, shard: &mut Shard, request: &Request, now: u64) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        !Savepoint::must_prepare(command)
            || (self.charge(request)
                && self
                    .savepoint
                    .prepare(shard, command, request.args(), request.db, now))
    }

    /// Holds back a `MONITOR` line. Returns `false` at the size limit.
    pub(crate) fn monitor(&mut self, request: &Request) -> bool {
        self.monitored.push(request.clone());
        self.charge(request)
    }

    fn charge(&mut self, request: &Request) -> bool {
        self.bytes += request.bytes.len() + request.spans.len() * ARGUMENT_OVERHEAD_BYTES;
        self.bytes <= BYTES_MAX
    }

    /// Records what a command has added to the statistics, given its [`counters`] from before.
    pub(crate) fn note_counted(
        &mut self,
        metrics: &Metrics,
        command: u16,
        before: [u64; 3],
        reply: &[u8],
    ) {
        let after = counters(metrics, command);
        let new = Counted {
            command,
            added: std::array::from_fn(|index| after[index] - before[index]),
            error: error_prefix(reply),
        };
        match self.counted.iter_mut().find(|(known, _)| *known == new) {
            Some((_, times)) => *times += 1,
            None => self.counted.push((new, 1)),
        }
    }

    /// Keeps the changes, and returns the commands to show to monitors.
    pub(crate) fn commit(self, shard: &mut Shard) -> Vec<Request> {
        self.savepoint.release(shard);
        self.monitored
    }

    /// Reverts the changes. Of the discarded WAL entries (`transcript`) and removals for replicas
    /// (`removed`), those for keys that stay evicted or expired are recorded again.
    pub(crate) fn roll_back(
        self,
        executor: &mut Executor,
        transcript: &WalBuffer,
        removed: &[DbKey],
        now: u64,
    ) {
        let Executor {
            shard,
            journal,
            effects,
            metrics,
            notices,
            ..
        } = executor;
        self.savepoint.roll_back(shard, now);
        notices.take();
        let is_gone = |(db, key): &&DbKey| shard.peek_metadata(*db, &shard.key(key), now).is_none();
        for (db, key) in transcript.evicted().iter().filter(is_gone) {
            journal.evict(*db, &shard.key(key), now);
        }
        for (db, key) in removed.iter().filter(is_gone) {
            effects.record_removal(*db, key);
        }
        for (counted, times) in self.counted {
            counted.subtract_from(metrics, times);
        }
    }
}

impl Counted {
    /// Takes this contribution out of the statistics `times` times.
    fn subtract_from(self, metrics: &mut Metrics, times: u64) {
        let count = &mut metrics.commands[usize::from(self.command)];
        let [calls, failed, rejected] = self.added;
        count.calls = count.calls.saturating_sub(calls * times);
        count.failed = count.failed.saturating_sub(failed * times);
        count.rejected = count.rejected.saturating_sub(rejected * times);
        let Some(error) = self.error else { return };
        let entry = metrics
            .errors
            .iter_mut()
            .find(|(name, _)| name == error.as_bytes());
        if let Some((_, count)) = entry {
            *count = count.saturating_sub(times);
            metrics.errors_total = metrics.errors_total.saturating_sub(times);
        }
    }
}
