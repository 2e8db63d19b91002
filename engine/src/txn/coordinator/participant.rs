//! A shard's side of a cross-shard operation under locks.
//!
//! [`Core::grant`] makes every check that could reject the operation. [`Core::on_commit`] makes
//! none, because other participants may have executed their work by then.

use crate::exec::admission::shard::Demand;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::exec::executor::read_through::Needs;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::KeysRead;
use crate::runtime::core::Core;
use crate::txn::locks::{Commit, KeyView, LockOutcome, LockReply, LockRequest, ReadKind, Work};
use crate::txn::runner::Runner;
use crate::txn::scheduler::holder_of;
use crate::txn::split::framed;
use base::request::{DbKey, TxnId};
use netio::Kernel;
use shards::Slot;
use shards::partitions::RELEASED;
use shards::wal::Lsn;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Responds to a lock request that conflicts with nothing. The response never waits for a
    /// commit, because a barrier may be waiting for this operation.
    pub(in crate::txn) fn grant(&mut self, lock: &LockRequest) {
        let id = lock.joint;
        self.merge_clock(lock.now);
        let outcome = if self.transfer.is_busy() {
            LockOutcome::InScript
        } else {
            self.lock_and_read(lock)
        };
        debug_assert_eq!(
            self.executor.holds.is_holder(id),
            matches!(outcome, LockOutcome::Granted(_)),
            "only a grant leaves anything locked"
        );
        let reply = LockReply {
            joint: id,
            core: self.id,
            outcome,
        };
        self.send_message(
            id.core,
            Channel::RESPONSES,
            CoreMessage::LockReply(Box::new(reply)),
        );
    }

    fn lock_and_read(&mut self, lock: &LockRequest) -> LockOutcome {
        let id = lock.joint;
        let now = self.now_ms();
        // Before the checks, which run key hooks: those must not serve blocked clients from these
        // keys.
        self.executor
            .holds
            .try_lock_as(id, &lock.extent, lock.mode())
            .expect("the scheduler found no conflict");
        if let Some(rejection) = self.rejection(lock, now) {
            self.release_locks(id);
            return rejection;
        }
        if lock.may_write() {
            self.executor.holds.mark_writer(id);
        }
        let view = match &lock.look {
            ReadKind::Loan(_) => {
                let transcript = self.executor.journal.transcript();
                let key_seed = self.shared.key_seed;
                let mut shard =
                    self.transfer
                        .begin(&mut self.executor, transcript, key_seed, self.now);
                shard.set_has_blocked_clients(self.blocked.listens());
                KeyView::Loan(shard)
            }
            ReadKind::Excerpts(_, transaction) => {
                let request = &transaction.requests[0];
                KeyView::Excerpts(self.executor.excerpts(request, lock.extent.keys(), now))
            }
            _ => KeyView::Nothing,
        };
        LockOutcome::Granted(view)
    }

    /// Why this shard cannot execute the operation. After the grant, it must.
    fn rejection(&mut self, lock: &LockRequest, now: u64) -> Option<LockOutcome> {
        let transaction = lock.look.transaction();
        if let Some(transaction) = transaction
            && transaction.has_released_keys(&self.executor.shard)
        {
            return Some(LockOutcome::NoRoom(RELEASED));
        }
        let slots = self.placement;
        let core = self.id;
        if let Some(transaction) = transaction.filter(|_| self.executor.shard.reads_through()) {
            let needs = Needs::of(&transaction.requests);
            let holder = holder_of(lock.joint);
            if let Err(error) = needs.admit(&mut self.executor.shard, Some(holder), now) {
                return Some(LockOutcome::NoRoom(error));
            }
        }
        // Quotas are checked against the requests, and only if they add data here.
        let requests = match transaction {
            Some(transaction) if lock.adds => &transaction.requests[..],
            _ => &[],
        };
        let demand = Demand::Part {
            requests,
            owner: Some((slots, core)),
            writes: lock.write,
            needs_memory: lock.room,
        };
        let admitted = self.executor.admit(demand, now);
        let Some(transaction) = transaction else {
            return admitted.err().map(LockOutcome::NoRoom);
        };
        // Admission may have evicted a watched key, which the hooks report.
        self.run_key_hooks();
        if let Err(error) = admitted {
            return Some(LockOutcome::NoRoom(error));
        }
        let is_local = |key: &[u8]| slots.core_of(Slot::of(key)) == core;
        let is_changed =
            transaction.has_changed_watch(&self.executor, &self.watches, is_local, now);
        is_changed.then_some(LockOutcome::Changed)
    }

    /// Executes this shard's work and unlocks. Responds once everything that the operation wrote or
    /// read here is committed.
    pub(crate) fn on_commit(&mut self, commit: Commit, pushes: Option<Arc<PushGroup>>) {
        let Commit {
            joint: id,
            work,
            cores: core_count,
            part,
            propagated_with,
            now: operation_ms,
            loan: transferred_shard,
            read,
        } = commit;
        debug_assert!(self.executor.holds.is_holder(id), "work follows a grant");
        let shard_ms = self.merge_clock(operation_ms);
        let was_transferred = transferred_shard.is_some();
        // Commands on a transferred shard have already run, at the coordinator's time.
        let now = if was_transferred {
            operation_ms
        } else {
            shard_ms
        };

        let is_part = part.is_some();
        if let Some(tag) = part {
            let wal = &mut self.executor.journal;
            self.txn.barriers.begin_part(self.id, wal, tag, now);
        }
        match transferred_shard {
            // Its part began with the transfer.
            Some(shard) => self.reinstall_shard(*shard),
            None if propagated_with.is_some() => self.executor.effects.begin_part(),
            None => {}
        }
        let (output, written_lsn) = self.runner().apply_granted(id, core_count, &work, now);
        if is_part {
            self.executor.journal.end_part(now);
        }
        if let Some(cores) = propagated_with {
            self.executor.effects.end_part(id, cores);
        }

        // Unlocking before the commit is safe: whatever builds on this part follows it in the WAL,
        // and so commits with the same barrier or a later one.
        let keys = self.executor.holds.unlock(id);
        self.executor.shard.unpin_keys(holder_of(id));
        let clock_ms = self.now_ms();
        let read_lsn = if was_transferred {
            self.executor.read_barrier_lsn(clock_ms)
        } else {
            self.executor.reply_lsn(&keys, clock_ms)
        };
        let until = written_lsn.max(read_lsn);
        let is_dependent_write = matches!(work, Work::Store(_) | Work::Edit(_));
        if until > Lsn(0) && self.executor.notices.is_on() && is_dependent_write {
            // The coordinator publishes these events, which must not overtake those of earlier
            // transactions.
            self.after_commit(until, CommitWaiter::HeldPushes(keys));
        }

        self.notify_observers(read, pushes);
        if was_transferred {
            self.run_deferred_work();
        }
        self.run_key_hooks();
        self.resume_blocked();

        if matches!(work, Work::Nothing) {
            return;
        }
        if until > Lsn(0) {
            self.after_commit(until, CommitWaiter::Committed(id, output));
        } else {
            let message = CoreMessage::Committed { txn: id, output };
            self.send_message(id.core, Channel::RESPONSES, message);
        }
    }

    /// Reports the work's changes in the operation's group of pushes, and then tracks the keys that
    /// its client has read.
    fn notify_observers(&mut self, read: Option<KeysRead>, pushes: Option<Arc<PushGroup>>) {
        let author = read.as_ref().map(|(client, _)| *client);
        self.tracking.defer_reads(read);
        if let Some(group) = pushes {
            self.run_key_hooks_in(group, author);
        }
        if let Some(client) = author {
            // The client's own writes must not invalidate what it read after them.
            self.run_key_hooks_for(client.core, client.conn);
            self.track_deferred_reads();
        }
    }
}

impl<K: Kernel> Runner<'_, K> {
    /// Executes work that was admitted with its lock, and so bypasses the limits now.
    fn apply_granted(
        &mut self,
        txn: TxnId,
        core_count: usize,
        work: &Work,
        now: u64,
    ) -> (Vec<u8>, Lsn) {
        self.executor.granted = true;
        let result = match work {
            Work::Run(request) if request.empties() => {
                // Replicas and statistics see one command.
                let mut output = Vec::new();
                self.executor.effects.set_joint(Some((txn, core_count)));
                let is_counted = self.id == txn.core;
                framed(&mut output, |out| {
                    self.run_timed_part(request, is_counted, now, out)
                });
                self.executor.effects.set_joint(None);
                (output, self.executor.take_depends())
            }
            _ => self.apply_work(self.id, work, now),
        };
        self.executor.granted = false;
        result
    }
}

impl Executor {
    /// The LSN that a reply must wait for if it reveals these keys.
    pub(crate) fn reply_lsn(&mut self, keys: &[DbKey], now: u64) -> Lsn {
        let Executor { shard, journal, .. } = self;
        for (db, key) in keys {
            journal.observe_key(shard, *db, &shard.key(key), now);
        }
        let mut until = Lsn(0);
        for (db, key) in keys {
            let level = journal.durability_policy().level(*db);
            let last_write = journal.last_write_of(&shard.key(key));
            until = until.max(journal.lsn_to_await(level, last_write));
        }
        until
    }

    /// The LSN that a reply must wait for if it may reveal any key of this shard.
    pub(crate) fn read_barrier_lsn(&mut self, now: u64) -> Lsn {
        let Executor { shard, journal, .. } = self;
        journal.observe_all(shard, now);
        if journal.is_on() {
            journal.lsn_to_await(journal.durability_policy().strongest(), journal.last())
        } else {
            Lsn(0)
        }
    }
}
