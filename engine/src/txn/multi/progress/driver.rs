//! Runs a transaction step by step, and resumes suspended scripts.

use super::{ABORTED_BY_SHUTDOWN, Pause, Progress, ReplyTarget, Suspended};
use crate::exec::admission::shard::Demand;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use crate::scripting::host::{ScriptScope, log_restart};
use crate::txn::locks::LockScope;
use crate::txn::multi::{Outcome, Ran, Transaction, Undo, counters, is_script, visible_shards};
use crate::txn::shard_transfer::TransferredShard;
use base::request::{DbKey, Request, TxnId};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::wal::buffer::WalBuffer;
use shards::Shard;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Runs a transaction on this core's shard. The caller has begun the atomic group.
    pub(crate) fn begin_progress(&mut self, transaction: Transaction, now: u64, tracker: Option<TrackingClient>) -> Ran {
        let mut progress = Progress::new(transaction, now, Vec::new(), tracker.is_some());
        if self.placement.core_count() > 1 && progress.transaction.has_script() {
            progress.scope.undo = Some(Undo::new(&self.executor.shard));
        }
        match self.advance(&mut progress) {
            Pause::Done => {
                self.executor.end_group(now);
                if let Some(tracker) = tracker {
                    self.remember_script_reads(tracker, &progress.replies);
                }
                Ran::Through(Outcome::Done(progress.replies), progress.until)
            }
            Pause::Roams => {
                let transcript = self.executor.journal.detach_group();
                let removed_keys = self.executor.effects.forget_group();
                Ran::Through(self.roll_back(&progress.transaction, progress.scope, &transcript, &removed_keys, now), Lsn(0))
            }
            Pause::Suspended => {
                let hold = TxnId { core: self.id, number: self.txn.next_number() };
                self.executor.holds.hold(hold, &LockScope::Whole).expect("the caller checked for conflicting locks");
                progress.transferred_shards.push((self.id, self.transfer_shard_in_group()));
                Ran::Partly(Box::new(Suspended {
                    progress,
                    hold: Some(hold),
                    target: ReplyTarget::CrossShard(0),
                    yielded: None,
                    busy: None,
                }))
            }
        }
    }

    /// Runs a transaction on transferred shards, and passes the result to the cross-shard operation `number`.
    pub(crate) fn begin_on_transferred(
        &mut self,
        number: u64,
        conn: ConnId,
        transaction: Transaction,
        transferred_shards: Vec<(CoreId, Box<TransferredShard>)>,
        now: u64,
    ) {
        let mut progress = Progress::new(transaction, now, transferred_shards, self.read_tracker(conn).is_some());
        TransferredShard::begin_groups(&mut progress.transferred_shards);
        self.resume(Suspended { progress, hold: None, target: ReplyTarget::CrossShard(number), yielded: None, busy: None });
    }

    /// Queues a suspended script to resume in the next iteration.
    pub(crate) fn keep_suspended(&mut self, mut suspended: Suspended, target: ReplyTarget) {
        suspended.target = target;
        suspended.yielded.get_or_insert_with(|| self.shared.suspended_scripts.clone());
        self.txn.suspended.push(suspended);
    }

    /// Resumes every suspended script for one time slice.
    pub(crate) fn resume_scripts(&mut self) {
        for suspended in std::mem::take(&mut self.txn.suspended) {
            self.resume(suspended);
        }
    }

    fn resume(&mut self, mut suspended: Suspended) {
        // A script that is unfinished at shutdown is aborted, and its writes are discarded.
        let is_aborted = self.is_draining() && suspended.progress.run.is_some();
        if is_aborted {
            suspended.progress.scope.is_killed = true;
            // The entries up to this LSN are discarded, so nothing may wait for them.
            suspended.progress.until = Lsn(0);
            // The commands after the script do not run.
            let Progress { transaction, replies, .. } = &mut suspended.progress;
            transaction.requests = transaction.requests[..=replies.count()].into();
        }
        let pause = self.advance(&mut suspended.progress);
        if pause == Pause::Suspended {
            if self.transfer.is_busy() {
                suspended.busy.get_or_insert_with(|| self.shared.busy_scripts.clone());
            }
            let target = suspended.target;
            return self.keep_suspended(suspended, target);
        }
        let Suspended { progress, hold, target, .. } = suspended;
        let Progress { transaction, replies, now, until, mut transferred_shards, scope, .. } = progress;
        if is_aborted {
            transferred_shards.iter_mut().for_each(|(_, transferred)| transferred.forget_group());
        }
        let Some(hold) = hold else {
            let ReplyTarget::CrossShard(number) = target else { unreachable!("a cross-shard operation holds the locks") };
            transferred_shards.iter_mut().for_each(|(_, transferred)| transferred.end_group(now));
            return self.return_shards(number, transferred_shards, (!is_aborted).then_some(replies));
        };
        let ReplyTarget::Connection(conn_core, handle) = target else {
            unreachable!("the reply target is set when the script is suspended")
        };
        let (_, mut transferred) = transferred_shards.pop().expect("a suspended transaction holds the local shard");
        let (outcome, until) = if is_aborted {
            transferred.end_group(now);
            self.reinstall_shard(*transferred);
            (Outcome::Refused(ABORTED_BY_SHUTDOWN), Lsn(0))
        } else if pause == Pause::Done {
            transferred.end_group(now);
            self.reinstall_shard(*transferred);
            (Outcome::Done(replies), until.max(self.read_barrier_lsn()))
        } else {
            let (transcript, removed_keys) = self.reinstall_for_rollback(*transferred);
            (self.roll_back(&transaction, scope, &transcript, &removed_keys, now), Lsn(0))
        };
        if let Outcome::Done(replies) = &outcome {
            self.remember_script_reads(TrackingClient { core: conn_core, conn: handle.conn }, replies);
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
        self.executor.slowlog.begin_deferring(&mut progress.replies.slow);
        let pause = self.run_remaining(progress);
        self.executor.slowlog.end_deferring(&mut progress.replies.slow);
        pause
    }

    fn run_remaining(&mut self, progress: &mut Progress) -> Pause {
        let requests = progress.transaction.requests.clone();
        let mut stamp_ns = self.kernel.stamp_ns();
        while let Some(request) = requests.get(progress.replies.count()) {
            let bytes_max = match &mut progress.transferred_shards[..] {
                [] => self.executor.shard.reply_bytes_max(request.db),
                transferred_shards => {
                    transferred_shards.iter_mut().map(|(_, transferred)| transferred.shard().reply_bytes_max(request.db)).sum()
                }
            };
            progress.replies.limit.get_or_insert_default().raise(bytes_max);
            if let Some(reads) = &mut progress.scope.reads {
                reads.record_write(request);
            }
            if is_script(request) {
                match self.run_script(progress, request) {
                    Pause::Done => stamp_ns = self.kernel.stamp_ns(),
                    pause => return pause,
                }
                continue;
            }
            if !self.prepare_undo(&mut progress.scope, &mut progress.transferred_shards, request, progress.now) {
                return Pause::Roams;
            }
            let (before, index) = (counters(&self.executor.metrics, request.command), progress.replies.count());
            if progress.transferred_shards.is_empty() {
                let Core { executor, kernel, .. } = self;
                executor.granted = true;
                stamp_ns = progress.replies.push(|out| executor.run_request(request, progress.now, out, stamp_ns, || kernel.stamp_ns()));
                executor.granted = false;
                progress.until = progress.until.max(executor.take_depends());
            } else if COMMANDS_BY_NUMBER[usize::from(request.command)].flags.has(Flags::AMPLIFIES)
                && let Err(why) = self.admit_on_shards(request, Demand::Reserve, &mut progress.transferred_shards, progress.now)
            {
                progress.replies.push(|out| out.extend_from_slice(why));
            } else {
                let transferred_shards = visible_shards(progress.transaction.node, request, &mut progress.transferred_shards);
                progress.replies.push(|out| self.run_on_transferred(request, transferred_shards, progress.now, true, out));
            }
            if let Some(undo) = &mut progress.scope.undo {
                undo.note_counted(&self.executor.metrics, request.command, before, progress.replies.get(index));
            }
        }
        if let Some(undo) = progress.scope.undo.take() {
            let monitored = self.with_own_shard(&mut progress.transferred_shards, |shard| undo.commit(shard));
            monitored.iter().for_each(|request| self.monitors.record(self.now, "lua", request));
        }
        for publication in std::mem::take(&mut progress.scope.publications) {
            self.publish_after(progress.until, publication);
        }
        progress.replies.script_reads = progress.scope.reads.take().unwrap_or_default();
        Pause::Done
    }

    /// See [`Undo::prepare`]. Always true for a transaction that is never rolled back.
    pub(crate) fn prepare_undo(
        &mut self,
        scope: &mut ScriptScope,
        transferred_shards: &mut [(CoreId, Box<TransferredShard>)],
        request: &Request,
        now: u64,
    ) -> bool {
        scope.undo.as_mut().is_none_or(|undo| self.with_own_shard(transferred_shards, |shard| undo.prepare(shard, request, now)))
    }

    /// Accesses the shard of a single-shard transaction, which is in `transferred_shards` if the transaction was suspended.
    fn with_own_shard<R>(&mut self, transferred_shards: &mut [(CoreId, Box<TransferredShard>)], access: impl FnOnce(&mut Shard) -> R) -> R {
        match transferred_shards.first_mut() {
            None => access(&mut self.executor.shard),
            Some((_, transferred)) => transferred.with(&mut self.executor, |executor| access(&mut executor.shard)),
        }
    }

    fn roll_back(&mut self, transaction: &Transaction, scope: ScriptScope, transcript: &WalBuffer, removed: &[DbKey], now: u64) -> Outcome {
        scope.undo.expect("a transaction with all shards never restarts").roll_back(&mut self.executor, transcript, removed, now);
        self.run_key_hooks();
        if let Some(owner) = scope.first_owner.filter(|owner| *owner != self.id && transaction.is_unplaced(self.placement)) {
            return Outcome::RerunOn(owner);
        }
        self.executor.metrics.script_restarts += 1;
        if self.executor.metrics.script_restarts == 1 {
            transaction.requests.iter().filter(|request| is_script(request)).take(1).for_each(log_restart);
        }
        Outcome::Roams
    }
}
