//! Rolls back a script that needs a shard that it does not have, or a key that must be loaded.
//!
//! It cannot simply wait for that shard: two scripts that have each written their own shard and
//! then read the other's have no serial order. Each shard is restored from a [`Savepoint`];
//! statistics and `MONITOR` output show only the final run.

use crate::exec::executor::{Executor, error_prefix};
use crate::txn::shard_transfer::CoreShard;
use base::fault_injection::{Bug, is_injected};
use base::request::{DbKey, Request};
use base::slot_map::SlotMap;
use persistence::wal::buffer::WalBuffer;
use shards::command::COMMANDS_BY_NUMBER;
use shards::savepoint::Savepoint;
use shards::{Shard, Slot};
use telemetry::metrics::Metrics;

/// The limit on a script's write commands and `MONITOR` lines. Beyond it, the script restarts on
/// all shards and needs no undo log.
const BYTES_MAX: usize = 256 << 20;
/// What each argument counts toward that limit, besides its length.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;

/// What is needed to revert a transaction.
#[derive(Debug)]
pub(crate) struct Undo {
    /// One for each of its shards, in their order.
    savepoints: Vec<Savepoint>,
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
    /// For a transaction on this core's shard.
    pub(crate) fn new(shard: &Shard) -> Undo {
        Undo::from_savepoints(vec![Savepoint::new(shard)])
    }

    /// For a transaction on transferred shards.
    pub(crate) fn of_transferred(shards: &mut [CoreShard]) -> Undo {
        let savepoints = shards
            .iter_mut()
            .map(|(_, transferred)| Savepoint::new(transferred.shard()));
        Undo::from_savepoints(savepoints.collect())
    }

    fn from_savepoints(savepoints: Vec<Savepoint>) -> Undo {
        Undo {
            savepoints,
            bytes: 0,
            counted: Vec::new(),
            monitored: Vec::new(),
        }
    }

    /// Call before a request runs on the `transferred` shards or, if there are none, on `own`.
    /// Returns `false` if it must not, because it could not be reverted.
    pub(crate) fn prepare(
        &mut self,
        own: &mut Shard,
        transferred: &mut [CoreShard],
        placement: SlotMap,
        request: &Request,
        now: u64,
    ) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if !Savepoint::must_prepare(command) {
            return true;
        }
        if !self.charge(request) {
            return false;
        }
        let args = request.args();
        if transferred.is_empty() {
            return self.savepoints[0].prepare(own, command, args, request.db, now);
        }
        debug_assert_eq!(self.savepoints.len(), transferred.len());
        let mut parts = self.savepoints.iter_mut().zip(transferred);
        parts.all(|(savepoint, (core, shard))| {
            let is_owned = |key: &[u8]| placement.core_of(Slot::of(key)) == *core;
            savepoint.prepare_part(shard.shard(), command, args, request.db, now, is_owned)
        })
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

    /// Keeps the changes on the `transferred` shards or, if there are none, on the executor's.
    /// Returns the commands to show to monitors.
    pub(crate) fn commit(
        self,
        executor: &mut Executor,
        transferred: &mut [CoreShard],
        now: u64,
    ) -> Vec<Request> {
        let mut transferred = transferred.iter_mut();
        for savepoint in self.savepoints {
            let release = |executor: &mut Executor, savepoint: Savepoint| {
                executor.indexed(now, |executor| savepoint.release(&mut executor.shard))
            };
            let Some((_, held)) = transferred.next() else {
                release(executor, savepoint);
                continue;
            };
            // Only the change index needs the executor, and with it a swap.
            if held.shard().tracks_changes() {
                held.with(executor, |executor| release(executor, savepoint));
            } else {
                savepoint.release(held.shard());
            }
        }
        self.monitored
    }

    /// Reverts the changes to the executor's shard. `transcript` has the discarded WAL entries, and
    /// `removed` the discarded removals for replicas.
    pub(crate) fn roll_back(
        mut self,
        executor: &mut Executor,
        transcript: &WalBuffer,
        removed: &[DbKey],
        now: u64,
    ) {
        let savepoint = self.savepoints.pop().expect("it has one shard");
        debug_assert!(self.savepoints.is_empty());
        restore(savepoint, executor, transcript, removed, now);
        self.forget_run(executor);
    }

    /// Reverts the changes to transferred shards.
    pub(crate) fn roll_back_transferred(
        mut self,
        executor: &mut Executor,
        shards: &mut [CoreShard],
        now: u64,
    ) {
        let savepoints = std::mem::take(&mut self.savepoints);
        debug_assert_eq!(savepoints.len(), shards.len());
        for (nth, (savepoint, (_, shard))) in savepoints.into_iter().zip(shards).enumerate() {
            let removed = shard.forget_effects();
            let transcript = shard.take_entries();
            if nth > 0 && is_injected(Bug::OnlyFirstShardRolledBack) {
                savepoint.release(shard.shard());
                continue;
            }
            shard.with(executor, |executor| {
                restore(savepoint, executor, &transcript, &removed, now)
            });
        }
        self.forget_run(executor);
    }

    /// Drops the run's keyspace events and statistics.
    fn forget_run(self, executor: &mut Executor) {
        executor.notices.take();
        for (counted, times) in self.counted {
            counted.subtract_from(&mut executor.metrics, times);
        }
    }
}

/// Restores the executor's shard. Keys that stay evicted or expired are recorded again, for the WAL
/// and for replicas.
fn restore(
    savepoint: Savepoint,
    executor: &mut Executor,
    transcript: &WalBuffer,
    removed: &[DbKey],
    now: u64,
) {
    let Executor {
        shard,
        journal,
        effects,
        ..
    } = executor;
    savepoint.roll_back(shard, now);
    let is_gone = |(db, key): &&DbKey| shard.peek_metadata(*db, &shard.key(key), now).is_none();
    for (db, key) in transcript.evicted().iter().filter(is_gone) {
        journal.evict(*db, &shard.key(key), now);
    }
    for (db, key) in removed.iter().filter(is_gone) {
        effects.record_removal(*db, key);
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
