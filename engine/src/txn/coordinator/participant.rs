//! A shard's side of a cross-shard operation under locks.

use crate::exec::admission::shard::Demand;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::pubsub::group::PushGroup;
use crate::runtime::core::Core;
use crate::txn::barrier::begin_part;
use crate::txn::locks::{Commit, KeyView, LockOutcome, LockReply, LockRequest, ReadKind, Work};
use crate::txn::runner::Runner;
use crate::txn::split::framed;
use base::request::{DbKey, TxnId};
use netio::Kernel;
use shards::Slot;
use shards::partitions::RELEASED;
use shards::wal::Lsn;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Answers a lock request that conflicts with nothing. The answer never waits for a commit,
    /// because a barrier may be waiting for this operation.
    pub(in crate::txn) fn grant(&mut self, lock: &LockRequest) {
        self.merge_clock(lock.now);
        let outcome = if self.transfer.is_busy() {
            LockOutcome::InScript
        } else {
            self.lock_and_read(lock)
        };
        let reply = LockReply {
            joint: lock.joint,
            core: self.id,
            outcome,
        };
        self.send_message(
            lock.joint.core,
            Channel::RESPONSES,
            CoreMessage::LockReply(Box::new(reply)),
        );
    }

    fn lock_and_read(&mut self, lock: &LockRequest) -> LockOutcome {
        let now = self.now_ms();
        self.executor
            .holds
            .try_lock(lock.joint, &lock.extent)
            .expect("the scheduler found no conflict");
        if let Some(rejection) = self.rejection(lock, now) {
            self.wake_waiters(lock.joint);
            return rejection;
        }
        if lock.may_write() {
            self.executor.holds.mark_writer(lock.joint);
        }
        LockOutcome::Granted(match &lock.look {
            ReadKind::Loan(_) => {
                let transcript = self.executor.journal.transcript();
                KeyView::Loan(self.transfer.begin(
                    &mut self.executor,
                    transcript,
                    self.shared.key_seed,
                    self.now,
                ))
            }
            ReadKind::Excerpts(_, command) => KeyView::Excerpts(self.executor.excerpts(
                &command.requests[0],
                lock.extent.keys(),
                now,
            )),
            _ => KeyView::Nothing,
        })
    }

    /// Why this shard cannot execute the operation. After the grant, it must.
    fn rejection(&mut self, lock: &LockRequest, now: u64) -> Option<LockOutcome> {
        let transaction = match &lock.look {
            ReadKind::Admission(_, transaction)
            | ReadKind::Excerpts(_, transaction)
            | ReadKind::Loan(transaction) => Some(transaction),
            _ => None,
        };
        if transaction
            .is_some_and(|transaction| transaction.has_released_keys(&self.executor.shard))
        {
            return Some(LockOutcome::NoRoom(RELEASED));
        }
        let slots = self.placement;
        let id = self.id;
        let requests = transaction
            .filter(|_| lock.adds)
            .map_or(&[][..], |transaction| &transaction.requests);
        let demand = Demand::Part {
            requests,
            owner: Some((slots, id)),
            writes: lock.write,
            needs_memory: lock.room,
        };
        let rejection = self
            .executor
            .admit(demand, now)
            .err()
            .map(LockOutcome::NoRoom);
        let Some(transaction) = transaction else {
            return rejection;
        };
        // Eviction may have removed a watched key.
        self.run_key_hooks();
        let is_mine = |key: &[u8]| slots.core_of(Slot::of(key)) == id;
        rejection.or_else(|| {
            transaction
                .has_changed_watch(&self.executor, &self.watches, is_mine, now)
                .then_some(LockOutcome::Changed)
        })
    }

    /// Executes this shard's work and unlocks. Acknowledges once everything that the operation
    /// wrote or read here is committed.
    pub(crate) fn on_commit(&mut self, commit: Commit, pushes: Option<Arc<PushGroup>>) {
        let Commit {
            joint: txn,
            work,
            cores,
            part,
            now,
            loan: transferred_shard,
            read,
        } = commit;
        let merged = self.merge_clock(now);
        let was_transferred = transferred_shard.is_some();
        // Commands on a transferred shard have already run, at the coordinator's time.
        let now = if was_transferred { now } else { merged };
        let is_tagged = part
            .map(|tag| begin_part(&mut self.executor.journal, tag, now))
            .is_some();
        if let Some(shard) = transferred_shard {
            self.reinstall_shard(*shard);
        }
        let (output, written) = self.runner().apply_granted(txn, cores, &work, now);
        if is_tagged {
            self.executor.journal.end_part(now);
        }
        let keys = self.executor.holds.unlock(txn);
        let clock_ms = self.now_ms();
        let until = written.max(if was_transferred {
            self.executor.read_barrier_lsn(clock_ms)
        } else {
            self.executor.reply_lsn(&keys, clock_ms)
        });
        if until > Lsn(0)
            && self.executor.notices.is_on()
            && matches!(work, Work::Store(_) | Work::Edit(_))
        {
            // The coordinator publishes these events, which must not overtake those of earlier
            // transactions.
            self.after_commit(until, CommitWaiter::HeldPushes(keys));
        }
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
        if was_transferred {
            self.run_deferred_work();
        }
        self.run_key_hooks();
        self.resume_blocked();
        match (work, until) {
            (Work::Nothing, _) => {}
            (_, Lsn(0)) => self.send_message(
                txn.core,
                Channel::RESPONSES,
                CoreMessage::Committed { txn, output },
            ),
            _ => self.after_commit(until, CommitWaiter::Settled(txn, output)),
        }
    }
}

impl<K: Kernel> Runner<'_, K> {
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
                framed(&mut output, |out| {
                    self.run_timed_part(request, self.id == txn.core, now, out)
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
        keys.iter()
            .for_each(|(db, key)| journal.observe_key(shard, *db, &shard.key(key), now));
        let fresh = |(db, key): &DbKey| {
            journal.park_until(
                journal.ladder().level(*db),
                journal.fresh_of(&shard.key(key)),
            )
        };
        keys.iter().map(fresh).max().unwrap_or_default()
    }

    /// The LSN that a reply must wait for if it may reveal any key of this shard.
    pub(crate) fn read_barrier_lsn(&mut self, now: u64) -> Lsn {
        let Executor { shard, journal, .. } = self;
        journal.observe_all(shard, now);
        if journal.is_on() {
            journal.park_until(journal.ladder().strongest(), journal.last())
        } else {
            Lsn(0)
        }
    }
}
