//! Runs transactions and suspends long scripts.
//!
//! A script that exceeds its time slice is suspended, and resumes for one slice per event-loop
//! iteration. Nothing else may use its shards meanwhile. So a script that started directly on this
//! core's shard then locks it and takes it out of the executor, as if it had been
//! [transferred](crate::txn::shard_transfer). One that has only other cores' shards is rerun with
//! this core's too. A suspended script thus always holds its core's shard, and a core has at most
//! one.
//!
//! | A transaction ends because | Its changes |
//! | --- | --- |
//! | All commands have run | Are logged as one atomic group |
//! | A script needs another shard or a load | Are [rolled back](super::undo), and it runs again |
//! | The server stops | Are not logged, and the shard serves nothing more |

use super::outcome::{Outcome, ShardSet};
use super::{Ran, Replies, Transaction, Undo, counters, is_script, visible_shards};
use crate::condition::Condition;
use crate::exec::admission::shard::Demand;
use crate::exec::executor::read_through::Needs;
use crate::exec::script::{self, ScriptScope};
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use crate::scripting::host::log_restart;
use crate::scripting::reads::ScriptReads;
use crate::shared_state::SharedState;
use crate::txn::Transactions;
use crate::txn::locks::LockScope;
use crate::txn::shard_transfer::{BUSY, CoreShard, DemandOf, TransferredShard};
use base::request::{DbKey, ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::wal::buffer::WalBuffer;
use scripts::Run;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::partitions::RELEASED;
use shards::read_through::Holder;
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
    /// The script needs a shard that it does not have; see [`ScriptScope::needed`].
    NeedsOtherShard,
}

/// A transaction with a suspended script.
#[derive(Debug)]
pub(crate) struct Suspended {
    pub(crate) progress: Progress,
    owner: Owner,
    /// Makes `PING` wait on all cores, once the script has yielded.
    yielded: Option<Condition>,
    /// Makes all cores reply `BUSY`, once the script has exceeded the threshold.
    busy: Option<Condition>,
}

/// Who holds the locks of a suspended transaction, and gets its result.
#[derive(Clone, Copy, Debug)]
enum Owner {
    /// A connection of the given core. The transaction has locked this core's shard itself.
    Connection {
        core: CoreId,
        handle: ReplyHandle,
        lock: TxnId,
    },
    /// The cross-shard operation with this number.
    CrossShard(u64),
}

/// A single-shard transaction that has just yielded for the first time, and has no reply slot yet.
pub(crate) struct Yielded {
    progress: Progress,
    /// Its lock on this core's shard.
    lock: TxnId,
}

impl Yielded {
    /// Sends the result to this reply slot of a connection of `core`.
    pub(super) fn replying_to(self, core: CoreId, handle: ReplyHandle) -> Suspended {
        let lock = self.lock;
        Suspended::new(self.progress, Owner::Connection { core, handle, lock })
    }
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

    /// Kills the suspended script, even if it has written.
    fn abort(&mut self) {
        self.scope.is_killed = true;
        // The entries up to this LSN are discarded, so nothing may wait for them.
        self.until = Lsn(0);
        // The commands after the script do not run.
        self.transaction.requests = self.transaction.requests[..=self.replies.count()].into();
    }
}

impl Suspended {
    pub(in crate::txn) fn has_only_own_shard(&self) -> bool {
        matches!(self.owner, Owner::Connection { .. })
    }

    fn new(progress: Progress, owner: Owner) -> Suspended {
        Suspended {
            progress,
            owner,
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
        may_rerun: bool,
    ) -> Suspended {
        TransferredShard::begin_groups(&mut shards);
        let undo = may_rerun.then(|| Undo::of_transferred(&mut shards));
        let mut progress = Progress::new(transaction, now, shards, is_tracked);
        progress.scope.undo = undo;
        Suspended::new(progress, Owner::CrossShard(number))
    }
}

impl Transactions {
    /// Queues a suspended script to resume in the next iteration.
    pub(super) fn keep_suspended(&mut self, mut suspended: Suspended, shared: &SharedState) {
        suspended
            .yielded
            .get_or_insert_with(|| shared.suspended_scripts.clone());
        self.suspended.push(suspended);
    }
}

impl<K: Kernel> Core<K> {
    /// Runs a transaction on this core's shard. It must not conflict with a lock.
    pub(super) fn run_transaction(
        &mut self,
        transaction: &Transaction,
        tracker: Option<TrackingClient>,
    ) -> Ran {
        if !self.executor.shard.reads_through() {
            return self.run_on_known_keys(transaction, tracker);
        }
        let now = self.now_ms();
        let needs = Needs::of(&transaction.requests);
        if let Err(why) = needs.admit(&mut self.executor.shard, Some(Holder::Transaction), now) {
            return Ran::Finished(Outcome::Refused(why), Lsn(0));
        }
        let ran = self.run_on_known_keys(transaction, tracker);
        // A script that has yielded has taken the shard, and with it the pins.
        self.executor.shard.unpin_keys(Holder::Transaction);
        ran
    }

    #[inline]
    fn run_on_known_keys(
        &mut self,
        transaction: &Transaction,
        tracker: Option<TrackingClient>,
    ) -> Ran {
        let now = self.now_ms();
        if self.transfer.is_busy() {
            return Ran::Finished(Outcome::Refused(BUSY), Lsn(0));
        }
        if transaction.has_released_keys(&self.executor.shard) {
            return Ran::Finished(Outcome::Refused(RELEASED), Lsn(0));
        }
        if transaction.has_changed_watch(&self.executor, &self.watches, |_| true, now) {
            return Ran::Finished(Outcome::Changed, Lsn(0));
        }
        if let Err(why) = self
            .executor
            .admit(Demand::part(&transaction.requests, None), now)
        {
            return Ran::Finished(Outcome::Refused(why), Lsn(0));
        }
        self.executor.begin_group();
        let mut progress = Progress::new(transaction.clone(), now, Vec::new(), tracker.is_some());
        // Only a script can turn out to need another shard or a load.
        let may_need_more = self.placement.core_count() > 1 || self.executor.shard.reads_through();
        if may_need_more && progress.transaction.has_script() {
            progress.scope.undo = Some(Undo::new(&self.executor.shard));
        }
        match self.advance(&mut progress) {
            Pause::Done => {
                self.executor.end_group(now);
                if let Some(tracker) = tracker {
                    self.tracking
                        .defer_reads(Some((tracker, progress.replies.script_reads.keys())));
                }
                Ran::Finished(Outcome::Done(progress.replies), progress.until)
            }
            Pause::NeedsOtherShard => {
                let transcript = self.executor.journal.detach_group();
                let removed_keys = self.executor.effects.forget_group();
                let Progress {
                    transaction, scope, ..
                } = progress;
                let outcome = self.roll_back(&transaction, scope, &transcript, &removed_keys, now);
                Ran::Finished(outcome, Lsn(0))
            }
            Pause::Suspended => Ran::Yielded(Box::new(self.take_own_shard(progress))),
        }
    }

    /// Locks this core's shard for a script that has yielded, and moves it into the transaction.
    fn take_own_shard(&mut self, mut progress: Progress) -> Yielded {
        let lock = self.txn.next_id(self.id);
        self.executor
            .holds
            .try_lock(lock, &LockScope::Whole)
            .expect("the caller checked for conflicting locks");
        // The atomic group moves with the shard.
        let transcript = self.executor.journal.detach_group();
        let key_seed = self.shared.key_seed;
        let shard = self
            .transfer
            .begin(&mut self.executor, transcript, key_seed, self.now);
        progress.transferred_shards.push((self.id, shard));
        Yielded { progress, lock }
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
            suspended.progress.abort();
        }
        let pause = self.advance(&mut suspended.progress);
        if pause == Pause::Suspended {
            if let Owner::CrossShard(number) = suspended.owner {
                self.txn.note_long_script(number);
            }
            if self.transfer.is_busy() {
                suspended
                    .busy
                    .get_or_insert_with(|| self.shared.busy_scripts.clone());
            }
            return self.txn.keep_suspended(suspended, &self.shared);
        }
        // The other fields keep their conditions in force until this function returns.
        let Suspended {
            mut progress,
            owner,
            ..
        } = suspended;
        if is_aborted {
            for (_, transferred) in &mut progress.transferred_shards {
                transferred.forget_group();
            }
        }
        match owner {
            Owner::CrossShard(number) if pause == Pause::NeedsOtherShard && !is_aborted => {
                let mut shards = progress.transferred_shards;
                let unknown_keys = std::mem::take(&mut progress.scope.unknown_keys);
                let (undo, needed) = progress.scope.into_rollback();
                undo.roll_back_transferred(&mut self.executor, &mut shards, progress.now);
                self.count_restart(&progress.transaction);
                self.rerun_transferred(number, shards, needed, unknown_keys);
            }
            Owner::CrossShard(number) => {
                let mut shards = progress.transferred_shards;
                for (_, transferred) in &mut shards {
                    transferred.end_group(progress.now);
                }
                let replies = (!is_aborted).then_some(progress.replies);
                self.end_transferred(number, shards, replies);
            }
            Owner::Connection { core, handle, lock } => {
                let (outcome, until) = self.return_own_shard(progress, pause, is_aborted);
                self.executor.shard.unpin_keys(Holder::Transaction);
                if let Outcome::Done(replies) = &outcome {
                    let client = TrackingClient {
                        core,
                        conn: handle.conn,
                    };
                    self.tracking
                        .defer_reads(Some((client, replies.script_reads.keys())));
                    self.run_key_hooks_for(core, handle.conn);
                    self.track_deferred_reads();
                }
                // Record the outcome before the scripts that wait for this shard run.
                self.txn.interrupted.note(core, handle.conn, &outcome);
                self.run_deferred_work();
                self.release_locks(lock);
                self.send_outcome(core, handle, outcome, until);
            }
        }
    }

    /// Puts this core's shard back after a single-shard transaction that had yielded. Returns its
    /// outcome, and the LSN that the reply must wait for.
    fn return_own_shard(
        &mut self,
        mut progress: Progress,
        pause: Pause,
        is_aborted: bool,
    ) -> (Outcome, Lsn) {
        let now = progress.now;
        let (_, mut transferred) = progress
            .transferred_shards
            .pop()
            .expect("a suspended transaction holds the local shard");
        if !is_aborted && pause == Pause::NeedsOtherShard {
            let removed_keys = transferred.forget_effects();
            let transcript = self.swap_shard_in(*transferred);
            let Progress {
                transaction, scope, ..
            } = progress;
            let outcome = self.roll_back(&transaction, scope, &transcript, &removed_keys, now);
            return (outcome, Lsn(0));
        }
        transferred.end_group(now);
        self.reinstall_shard(*transferred);
        if is_aborted {
            return (Outcome::Refused(ABORTED_BY_SHUTDOWN), Lsn(0));
        }
        // Its entries have only now got their LSNs, so the reply waits for the whole WAL.
        let until = progress
            .until
            .max(self.executor.read_barrier_lsn(self.now.wall.0));
        (Outcome::Done(progress.replies), until)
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
            if let Some(undo) = &mut progress.scope.undo
                && !undo.prepare(
                    &mut self.executor.shard,
                    &mut progress.transferred_shards,
                    self.placement,
                    request,
                    progress.now,
                )
            {
                progress.scope.needed = Some(ShardSet::All);
                return Pause::NeedsOtherShard;
            }
            stamp_ns = self.run_command(progress, request, stamp_ns);
        }
        self.finish_transaction(progress);
        Pause::Done
    }

    /// Runs one command of a transaction, which is not a script, and appends its reply. Returns the
    /// start time for the next command.
    #[inline]
    fn run_command(
        &mut self,
        progress: &mut Progress,
        request: &Request,
        mut stamp_ns: u64,
    ) -> u64 {
        let now = progress.now;
        let before = counters(&self.executor.metrics, request.command);
        let index = progress.replies.count();
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        let shards = &mut progress.transferred_shards;
        // The transaction was admitted as a whole, and must not fail halfway for a limit. The
        // exception is a command whose result can be far larger than its arguments.
        if shards.is_empty() {
            let Core {
                executor, kernel, ..
            } = self;
            executor.granted = true;
            stamp_ns = progress.replies.push(|out| {
                executor.run_request(request, now, out, stamp_ns, || kernel.stamp_ns())
            });
            executor.granted = false;
            progress.until = progress.until.max(executor.take_depends());
        } else {
            let demand = flags
                .has(Flags::AMPLIFIES)
                .then_some::<DemandOf<'_>>(Demand::Reserve);
            let shards = visible_shards(progress.transaction.node, request, shards);
            progress.replies.push(|out| {
                let mut runner = self.runner();
                let ran = runner.run_on_transferred(request, demand, shards, now, true, out);
                ran.unwrap_or_else(|why| out.extend_from_slice(why));
            });
        }
        if let Some(undo) = &mut progress.scope.undo {
            let reply = progress.replies.get(index);
            undo.note_counted(&self.executor.metrics, request.command, before, reply);
        }
        stamp_ns
    }

    /// Makes visible what was held back in case the transaction had to be rolled back.
    #[inline]
    fn finish_transaction(&mut self, progress: &mut Progress) {
        if let Some(undo) = progress.scope.undo.take() {
            let shards = &mut progress.transferred_shards;
            let monitored = undo.commit(&mut self.executor, shards, progress.now);
            for request in &monitored {
                self.monitors.record(self.now, "lua", request);
            }
        }
        for publication in std::mem::take(&mut progress.scope.publications) {
            let (is_sharded, channel, message) = publication.parts();
            self.replication.publish(is_sharded, channel, message);
            self.with_pubsub(|pubsub| pubsub.publish_after(progress.until, publication));
        }
        if !progress.scope.metrics.is_empty() {
            self.shared
                .custom_metrics
                .record(progress.scope.metrics.drain(..));
        }
        progress.replies.script_reads = progress.scope.reads.take().unwrap_or_default();
    }

    /// Reverts a transaction whose script needs another shard or a load, and decides where it runs
    /// next. Only a run on transferred shards can wait for a load, and it finds the key again.
    fn roll_back(
        &mut self,
        transaction: &Transaction,
        scope: ScriptScope,
        transcript: &WalBuffer,
        removed: &[DbKey],
        now: u64,
    ) -> Outcome {
        let first_owner = scope.first_owner;
        let (undo, needed) = scope.into_rollback();
        undo.roll_back(&mut self.executor, transcript, removed, now);
        self.run_key_hooks();
        // A script without declared keys ran here only because its connection is here. The owner of
        // its first key may have all that it needs, which is much cheaper than transferring shards.
        if let Some(owner) = first_owner
            && owner != self.id
            && transaction.is_unplaced(self.placement)
        {
            return Outcome::RerunOn(owner);
        }
        self.count_restart(transaction);
        Outcome::RerunWith(needed.with([self.id]))
    }

    fn count_restart(&mut self, transaction: &Transaction) {
        self.executor.metrics.script_restarts += 1;
        let is_first_restart = self.executor.metrics.script_restarts == 1;
        if is_first_restart
            && let Some(script) = transaction
                .requests
                .iter()
                .find(|request| is_script(request))
        {
            log_restart(script);
        }
    }
}
