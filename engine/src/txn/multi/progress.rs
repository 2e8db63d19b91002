//! Runs transactions and suspends long scripts.
//!
//! A script that exceeds its time slice is suspended. It keeps ownership of its shards, including
//! this core's, and resumes for one slice per event-loop iteration.

use super::{Outcome, Ran, Replies, Transaction, Undo, counters, is_script, visible_shards};
use crate::condition::Condition;
use crate::exec::admission::shard::Demand;
use crate::exec::executor::Executor;
use crate::exec::script::{self, ScriptScope};
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use crate::scripting::host::log_restart;
use crate::scripting::reads::ScriptReads;
use crate::shared_state::SharedState;
use crate::txn::Transactions;
use crate::txn::locks::LockScope;
use crate::txn::shard_transfer::{BUSY, CoreShard, TransferredShard};
use base::request::{DbKey, ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::wal::buffer::WalBuffer;
use scripts::Run;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::partitions::RELEASED;
use shards::wal::Lsn;

/// The error for a script aborted by shutdown.
pub(crate) const ABORTED_BY_SHUTDOWN: &[u8] =
    b"-ERR the server is stopping: the script was aborted and its writes were discarded\r\n";

/// The execution state of a transaction.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) transaction: Transaction,
    pub(crate) replies: Replies,
    /// The timestamp of all its WAL entries.
    pub(crate) now: u64,
    /// The LSN that the reply must wait for.
    pub(crate) until: Lsn,
    /// The transferred shards; empty when running directly on the local shard.
    pub(crate) transferred_shards: Vec<CoreShard>,
    /// The current script's state.
    pub(crate) scope: ScriptScope,
    /// The suspended script.
    pub(crate) run: Option<Run>,
}

/// Why execution returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The transaction finished.
    Done,
    /// The script used up its time slice.
    Suspended,
    /// The script accessed another shard's keys.
    Roams,
}

/// A transaction with a suspended script.
#[derive(Debug)]
pub(crate) struct Suspended {
    pub(crate) progress: Progress,
    /// The lock on the local shard; `None` if a cross-shard operation holds the locks.
    hold: Option<TxnId>,
    target: ReplyTarget,
    /// Makes `PING` wait on all cores, once the script has yielded.
    yielded: Option<Condition>,
    /// Makes all cores reply `BUSY`, once the script has exceeded the threshold.
    busy: Option<Condition>,
}

/// Where to send the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyTarget {
    /// The connection's core.
    Connection(CoreId, ReplyHandle),
    /// The cross-shard operation with this number.
    CrossShard(u64),
}

impl Progress {
    fn new(
        transaction: Transaction,
        now: u64,
        transferred_shards: Vec<CoreShard>,
        is_tracked: bool,
    ) -> Progress {
        let mut scope = ScriptScope::default();
        scope.reads = is_tracked.then(ScriptReads::default);
        Progress {
            transaction,
            replies: Replies::default(),
            now,
            until: Lsn(0),
            transferred_shards,
            scope,
            run: None,
        }
    }
}

impl Suspended {
    fn new(progress: Progress, hold: Option<TxnId>, target: ReplyTarget) -> Suspended {
        Suspended {
            progress,
            hold,
            target,
            yielded: None,
            busy: None,
        }
    }

    /// A transaction that has yet to start on transferred shards. Its result goes to the
    /// cross-shard operation `number`.
    pub(crate) fn on_transferred(
        number: u64,
        transaction: Transaction,
        mut shards: Vec<CoreShard>,
        now: u64,
        is_tracked: bool,
    ) -> Suspended {
        TransferredShard::begin_groups(&mut shards);
        Suspended::new(
            Progress::new(transaction, now, shards, is_tracked),
            None,
            ReplyTarget::CrossShard(number),
        )
    }
}

impl Transactions {
    /// Queues a suspended script to resume in the next iteration.
    pub(super) fn keep_suspended(
        &mut self,
        mut suspended: Suspended,
        target: ReplyTarget,
        shared: &SharedState,
    ) {
        suspended.target = target;
        suspended
            .yielded
            .get_or_insert_with(|| shared.suspended_scripts.clone());
        self.suspended.push(suspended);
    }
}

impl Executor {
    /// See [`Undo::prepare`]. Always true for a transaction that is never rolled back.
    pub(crate) fn prepare_undo(
        &mut self,
        undo: &mut Option<Undo>,
        shards: &mut [CoreShard],
        request: &Request,
        now: u64,
    ) -> bool {
        undo.as_mut().is_none_or(|undo| {
            self.with_own_shard(shards, |executor| {
                undo.prepare(&mut executor.shard, request, now)
            })
        })
    }

    /// Accesses the shard of a single-shard transaction, which is in `transferred_shards` if the
    /// transaction was suspended.
    fn with_own_shard<R>(
        &mut self,
        transferred_shards: &mut [CoreShard],
        access: impl FnOnce(&mut Executor) -> R,
    ) -> R {
        match transferred_shards.first_mut() {
            None => access(self),
            Some((_, transferred)) => transferred.with(self, access),
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Runs a transaction on this core's shard. It must not conflict with a lock.
    pub(super) fn run_transaction(
        &mut self,
        transaction: &Transaction,
        tracker: Option<TrackingClient>,
    ) -> Ran {
        let now = self.now_ms();
        if self.transfer.is_busy() {
            return Ran::Through(Outcome::Refused(BUSY), Lsn(0));
        }
        if transaction.has_released_keys(&self.executor.shard) {
            return Ran::Through(Outcome::Refused(RELEASED), Lsn(0));
        }
        if transaction.has_changed_watch(&self.executor, &self.watches, |_| true, now) {
            return Ran::Through(Outcome::Changed, Lsn(0));
        }
        if let Err(why) = self
            .executor
            .admit(Demand::part(&transaction.requests, None), now)
        {
            return Ran::Through(Outcome::Refused(why), Lsn(0));
        }
        self.executor.begin_group();
        let mut progress = Progress::new(transaction.clone(), now, Vec::new(), tracker.is_some());
        if self.placement.core_count() > 1 && progress.transaction.has_script() {
            progress.scope.undo = Some(Undo::new(&self.executor.shard));
        }
        match self.advance(&mut progress) {
            Pause::Done => {
                self.executor.end_group(now);
                if let Some(tracker) = tracker {
                    self.tracking
                        .defer_reads(Some((tracker, progress.replies.script_reads.keys())));
                }
                Ran::Through(Outcome::Done(progress.replies), progress.until)
            }
            Pause::Roams => {
                let transcript = self.executor.journal.detach_group();
                let removed_keys = self.executor.effects.forget_group();
                Ran::Through(
                    self.roll_back(
                        &progress.transaction,
                        progress.scope,
                        &transcript,
                        &removed_keys,
                        now,
                    ),
                    Lsn(0),
                )
            }
            Pause::Suspended => {
                let hold = TxnId {
                    core: self.id,
                    number: self.txn.next_number(),
                };
                self.executor
                    .holds
                    .try_lock(hold, &LockScope::Whole)
                    .expect("the caller checked for conflicting locks");
                // The atomic group moves with the shard.
                let transcript = self.executor.journal.detach_group();
                let transferred = self.transfer.begin(
                    &mut self.executor,
                    transcript,
                    self.shared.key_seed,
                    self.now,
                );
                progress.transferred_shards.push((self.id, transferred));
                Ran::Partly(Box::new(Suspended::new(
                    progress,
                    Some(hold),
                    ReplyTarget::CrossShard(0),
                )))
            }
        }
    }

    /// Resumes every suspended script for one time slice.
    pub(crate) fn resume_scripts(&mut self) {
        for suspended in std::mem::take(&mut self.txn.suspended) {
            self.resume(suspended);
        }
    }

    /// Runs a transaction on transferred shards for one time slice, and delivers its result if it
    /// ends.
    pub(in crate::txn) fn resume(&mut self, mut suspended: Suspended) {
        // A script that is unfinished at shutdown is aborted, and its writes are discarded.
        let is_aborted = self.is_draining() && suspended.progress.run.is_some();
        if is_aborted {
            suspended.progress.scope.is_killed = true;
            // The entries up to this LSN are discarded, so nothing may wait for them.
            suspended.progress.until = Lsn(0);
            // The commands after the script do not run.
            let Progress {
                transaction,
                replies,
                ..
            } = &mut suspended.progress;
            transaction.requests = transaction.requests[..=replies.count()].into();
        }
        let pause = self.advance(&mut suspended.progress);
        if pause == Pause::Suspended {
            if self.transfer.is_busy() {
                suspended
                    .busy
                    .get_or_insert_with(|| self.shared.busy_scripts.clone());
            }
            let target = suspended.target;
            return self.txn.keep_suspended(suspended, target, &self.shared);
        }
        let Suspended {
            progress,
            hold,
            target,
            ..
        } = suspended;
        let Progress {
            transaction,
            replies,
            now,
            until,
            mut transferred_shards,
            scope,
            ..
        } = progress;
        if is_aborted {
            transferred_shards
                .iter_mut()
                .for_each(|(_, transferred)| transferred.forget_group());
        }
        let Some(hold) = hold else {
            let ReplyTarget::CrossShard(number) = target else {
                unreachable!("a cross-shard operation holds the locks")
            };
            transferred_shards
                .iter_mut()
                .for_each(|(_, transferred)| transferred.end_group(now));
            return self.return_shards(
                number,
                transferred_shards,
                (!is_aborted).then_some(replies),
            );
        };
        let ReplyTarget::Connection(conn_core, handle) = target else {
            unreachable!("the reply target is set when the script is suspended")
        };
        let (_, mut transferred) = transferred_shards
            .pop()
            .expect("a suspended transaction holds the local shard");
        let (outcome, until) = if is_aborted {
            transferred.end_group(now);
            self.reinstall_shard(*transferred);
            (Outcome::Refused(ABORTED_BY_SHUTDOWN), Lsn(0))
        } else if pause == Pause::Done {
            transferred.end_group(now);
            self.reinstall_shard(*transferred);
            (
                Outcome::Done(replies),
                until.max(self.executor.read_barrier_lsn(self.now.wall.0)),
            )
        } else {
            let removed_keys = transferred.forget_effects();
            let transcript = self.swap_shard_in(*transferred);
            (
                self.roll_back(&transaction, scope, &transcript, &removed_keys, now),
                Lsn(0),
            )
        };
        if let Outcome::Done(replies) = &outcome {
            self.tracking.defer_reads(Some((
                TrackingClient {
                    core: conn_core,
                    conn: handle.conn,
                },
                replies.script_reads.keys(),
            )));
            self.run_key_hooks_for(conn_core, handle.conn);
            self.track_deferred_reads();
        }
        // Record the outcome before the scripts that wait for this shard run.
        self.txn.interrupted.note(conn_core, handle.conn, &outcome);
        self.run_deferred_work();
        self.wake_waiters(hold);
        self.send_outcome(conn_core, handle, outcome, until);
    }

    /// Runs the rest of a transaction until it finishes, is suspended or needs other shards.
    fn advance(&mut self, progress: &mut Progress) -> Pause {
        self.executor
            .slowlog
            .begin_deferring(&mut progress.replies.slow);
        let pause = self.run_remaining(progress);
        self.executor
            .slowlog
            .end_deferring(&mut progress.replies.slow);
        pause
    }

    fn run_remaining(&mut self, progress: &mut Progress) -> Pause {
        let requests = progress.transaction.requests.clone();
        let mut stamp_ns = self.kernel.stamp_ns();
        while let Some(request) = requests.get(progress.replies.count()) {
            let bytes_max = match &mut progress.transferred_shards[..] {
                [] => self.executor.shard.reply_bytes_max(request.db),
                shards => shards
                    .iter_mut()
                    .map(|(_, transferred)| transferred.shard().reply_bytes_max(request.db))
                    .sum(),
            };
            progress
                .replies
                .limit
                .get_or_insert_default()
                .raise(bytes_max);
            if let Some(reads) = &mut progress.scope.reads {
                reads.record_write(request);
            }
            if is_script(request) {
                match script::run(self, progress, request) {
                    Pause::Done => stamp_ns = self.kernel.stamp_ns(),
                    pause => return pause,
                }
                continue;
            }
            if !self.executor.prepare_undo(
                &mut progress.scope.undo,
                &mut progress.transferred_shards,
                request,
                progress.now,
            ) {
                return Pause::Roams;
            }
            let before = counters(&self.executor.metrics, request.command);
            let index = progress.replies.count();
            if progress.transferred_shards.is_empty() {
                let Core {
                    executor, kernel, ..
                } = self;
                executor.granted = true;
                stamp_ns = progress.replies.push(|out| {
                    executor.run_request(request, progress.now, out, stamp_ns, || kernel.stamp_ns())
                });
                executor.granted = false;
                progress.until = progress.until.max(executor.take_depends());
            } else if COMMANDS_BY_NUMBER[usize::from(request.command)]
                .flags
                .has(Flags::AMPLIFIES)
                && let Err(why) = self.executor.admit_on_shards(
                    self.placement,
                    request,
                    Demand::Reserve,
                    &mut progress.transferred_shards,
                    progress.now,
                )
            {
                progress.replies.push(|out| out.extend_from_slice(why));
            } else {
                let transferred_shards = visible_shards(
                    progress.transaction.node,
                    request,
                    &mut progress.transferred_shards,
                );
                progress.replies.push(|out| {
                    self.runner().run_on_transferred(
                        request,
                        transferred_shards,
                        progress.now,
                        true,
                        out,
                    )
                });
            }
            if let Some(undo) = &mut progress.scope.undo {
                undo.note_counted(
                    &self.executor.metrics,
                    request.command,
                    before,
                    progress.replies.get(index),
                );
            }
        }
        if let Some(undo) = progress.scope.undo.take() {
            let commit = |executor: &mut Executor| {
                executor.indexed(progress.now, |executor| undo.commit(&mut executor.shard))
            };
            let monitored = self
                .executor
                .with_own_shard(&mut progress.transferred_shards, commit);
            monitored
                .iter()
                .for_each(|request| self.monitors.record(self.now, "lua", request));
        }
        for publication in std::mem::take(&mut progress.scope.publications) {
            self.with_pubsub(|pubsub| pubsub.publish_after(progress.until, publication));
        }
        if !progress.scope.metrics.is_empty() {
            self.shared
                .custom_metrics
                .record(progress.scope.metrics.drain(..));
        }
        progress.replies.script_reads = progress.scope.reads.take().unwrap_or_default();
        Pause::Done
    }

    fn roll_back(
        &mut self,
        transaction: &Transaction,
        scope: ScriptScope,
        transcript: &WalBuffer,
        removed: &[DbKey],
        now: u64,
    ) -> Outcome {
        scope
            .undo
            .expect("a transaction with all shards never restarts")
            .roll_back(&mut self.executor, transcript, removed, now);
        self.run_key_hooks();
        if let Some(owner) = scope
            .first_owner
            .filter(|owner| *owner != self.id && transaction.is_unplaced(self.placement))
        {
            return Outcome::RerunOn(owner);
        }
        self.executor.metrics.script_restarts += 1;
        if self.executor.metrics.script_restarts == 1 {
            transaction
                .requests
                .iter()
                .filter(|request| is_script(request))
                .take(1)
                .for_each(log_restart);
        }
        Outcome::Roams
    }
}
