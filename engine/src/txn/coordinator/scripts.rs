//! Runs transactions on transferred shards, and the scripts of a [shared round](super::rounds) one
//! after another.
//!
//! Each script stays a transaction of its own for replicas, and is rolled back alone. The shards
//! return early if a script needs another shard or may have served a blocked client, or when the
//! time is up. The remaining scripts then go first in the next round.

use super::rounds::{LockSet, Member};
use super::{CrossShardOp, Origin, Strategy};
use crate::runtime::core::Core;
use crate::txn::Transactions;
use crate::txn::multi::outcome::{Outcome, ShardSet};
use crate::txn::multi::{ABORTED_BY_SHUTDOWN, Replies, Start, Suspended, Transaction};
use crate::txn::shard_transfer::CoreShard;
use base::request::{DbKey, ReplyHandle};
use base::slot_map::CoreId;
use netio::Kernel;
use std::sync::Arc;

/// No further script of a round starts after this time, since the shards' owners are waiting.
const ROUND_NS_MAX: u64 = 200_000;

impl CrossShardOp {
    /// Makes `next` the current transaction, and returns the previous one.
    fn switch_to(&mut self, next: Member) -> Member {
        Member {
            handle: std::mem::replace(&mut self.handle, next.handle),
            transaction: std::mem::replace(&mut self.transaction, next.transaction),
        }
    }

    fn hold(&mut self, shards: Vec<CoreShard>) {
        debug_assert!(
            self.locked.keys().eq(shards.iter().map(|(core, _)| core)),
            "every shard returns to its owner"
        );
        for (core, shard) in shards {
            self.locked.insert(core, Some(shard));
        }
    }
}

impl Transactions {
    /// Makes a script a member of a later round on the shards of these cores.
    pub(in crate::txn) fn queue_script(
        &mut self,
        cores: Arc<[CoreId]>,
        handle: ReplyHandle,
        transaction: Transaction,
    ) {
        self.rounds.queue(LockSet::Shards(cores)).push_back(Member {
            handle,
            transaction,
        });
    }

    /// Starts no further script in this operation's round.
    fn close_round(&mut self, op: &mut CrossShardOp) {
        let unstarted = std::mem::take(&mut op.round.members);
        self.rounds.close(&mut op.round, unstarted);
    }

    /// Call when the script of operation `number` is suspended. Other scripts then wait at the
    /// shards, which tell them if it takes too long.
    pub(in crate::txn) fn note_long_script(&mut self, number: u64) {
        let mut op = self.take_operation(number);
        self.close_round(&mut op);
        self.operations.insert(number, op);
    }
}

impl<K: Kernel> Core<K> {
    /// Starts a transaction with a script on the shards of these cores.
    pub(super) fn begin_script(
        &mut self,
        handle: ReplyHandle,
        transaction: Transaction,
        cores: Vec<CoreId>,
    ) {
        // A round checks no watched keys, and registers no reads of a tracking client.
        let may_share = transaction.requests.len() == 1
            && transaction.watched.is_empty()
            && self.clients.tracking(handle.conn).is_none();
        if may_share {
            let cores = cores.into();
            self.clients.open_script_round(handle.conn, &cores);
            return self.txn.queue_script(cores, handle, transaction);
        }
        let strategy = Strategy::Transfer(cores);
        self.request_locks(handle, transaction, Origin::Transaction, strategy);
    }

    /// Starts the transaction on the participants' shards. It ends in [`Core::end_transferred`],
    /// which may be many iterations later.
    pub(super) fn execute_transferred(&mut self, mut op: CrossShardOp) {
        if let Some(first) = op.round.members.pop_front() {
            op.switch_to(first);
            op.round.started_ns = self.kernel.stamp_ns();
        }
        // This core's Lua VM is in use. The suspended script holds this core's shard, so asking for
        // that waits for its end.
        if self.txn.has_suspended() && op.transaction.has_script() {
            return self.widen(op, ShardSet::Cores(vec![self.id]));
        }
        let shards: Vec<_> = op
            .locked
            .iter_mut()
            .map(|(core, shard)| (*core, shard.take().expect("granted with the lock")))
            .collect();
        // Time must not go backwards on any of the shards.
        let clocks_ms = shards.iter().map(|(_, shard)| shard.clock_ms());
        op.now = clocks_ms.fold(op.now.max(self.now_ms()), u64::max);
        if shards.iter().any(|(core, _)| *core == self.id) {
            self.merge_clock(op.now);
        }
        self.run_current(op, shards);
    }

    fn run_current(&mut self, op: CrossShardOp, mut shards: Vec<CoreShard>) {
        if self
            .clients
            .must_leave_round(op.handle.conn, op.transaction.start)
        {
            let rerun = Outcome::RerunWith(ShardSet::Cores(Vec::new()));
            return self.end_member(op, shards, rerun);
        }
        let number = op.id.number;
        let is_tracked = self.clients.read_tracker(self.id, op.handle.conn).is_some();
        let may_need_shards = shards.len() < usize::from(self.placement.core_count());
        let may_need_loads = !op.is_irreversible
            && shards
                .iter_mut()
                .any(|(_, held)| held.shard().reads_through());
        let may_rerun = (may_need_shards || may_need_loads) && op.transaction.has_script();
        let suspended = Suspended::on_transferred(
            number,
            op.transaction.clone(),
            shards,
            op.now,
            is_tracked,
            may_rerun,
        );
        self.txn.operations.insert(number, op);
        self.resume(suspended);
    }

    /// A transaction has run on transferred shards. Runs the next, or returns the shards. `replies`
    /// is `None` if a shutdown aborted it.
    pub(in crate::txn) fn end_transferred(
        &mut self,
        number: u64,
        shards: Vec<CoreShard>,
        replies: Option<Replies>,
    ) {
        let mut op = self.txn.take_operation(number);
        if op.transaction.has_script() && shards.len() < usize::from(self.placement.core_count()) {
            self.txn.script_shards.note_success(&op.transaction);
        }
        op.events.extend(self.executor.notices.take());
        let outcome = replies.map_or(Outcome::Refused(ABORTED_BY_SHUTDOWN), Outcome::Done);
        self.end_member(op, shards, outcome);
    }

    fn end_member(&mut self, mut op: CrossShardOp, mut shards: Vec<CoreShard>, outcome: Outcome) {
        if let Some(next) = self.next_script(&mut op, &mut shards) {
            self.count_further_members(1);
            let finished = op.switch_to(next);
            op.round.finished.push((finished, outcome));
            for (_, transferred) in &mut shards {
                transferred.keep_changes();
            }
            return self.run_current(op, shards);
        }
        op.outcome = Some(outcome);
        op.hold(shards);
        self.return_shards(op);
    }

    /// The script that may follow on these shards. A round whose script was suspended has none.
    fn next_script(&mut self, op: &mut CrossShardOp, shards: &mut [CoreShard]) -> Option<Member> {
        op.round.members.front()?;
        // The pause may have been acknowledged, and another round would then write during it.
        if self.clients.pause().is_some() {
            return op.round.members.pop_front();
        }
        let elapsed_ns = self.kernel.stamp_ns().saturating_sub(op.round.started_ns);
        // No command may run between a push and the blocked pop that it serves.
        let may_unblock = shards.iter_mut().any(|(_, shard)| shard.may_unblock());
        if elapsed_ns >= ROUND_NS_MAX || may_unblock {
            return None;
        }
        op.round.members.pop_front()
    }

    fn return_shards(&mut self, mut op: CrossShardOp) {
        self.txn.close_round(&mut op);
        let mut shards = op.locked.values().flatten();
        let is_logged = self.executor.journal.is_on() && shards.any(|shard| shard.was_changed());
        self.send_work(op, is_logged);
    }

    /// Returns the shards of a script that was rolled back, and starts it again with what it
    /// lacked: the `unknown_keys` or, if there are none, the `needed` shards.
    pub(in crate::txn) fn rerun_transferred(
        &mut self,
        number: u64,
        shards: Vec<CoreShard>,
        needed: ShardSet,
        unknown_keys: Vec<DbKey>,
    ) {
        let mut op = self.txn.take_operation(number);
        op.hold(shards);
        let cores: Vec<CoreId> = op.locked.keys().copied().collect();
        if !unknown_keys.is_empty() {
            if let Err(error) = op.loads.add(unknown_keys) {
                op.outcome = Some(Outcome::Refused(error));
                return self.return_shards(op);
            }
        } else if cores.len() == usize::from(self.placement.core_count()) {
            // It had an undo log only in case of a load, and needs to go without one.
            assert!(!op.is_irreversible, "such a run is the last");
            op.is_irreversible = true;
        } else {
            return self.widen(op, needed);
        }
        self.rerun_on(op, cores);
    }

    fn widen(&mut self, op: CrossShardOp, needed: ShardSet) {
        let needed = needed.with(op.locked.keys().copied());
        let script_shards = &mut self.txn.script_shards;
        let cores = script_shards.after_rollback(&op.transaction, needed, self.placement);
        assert!(cores.len() > op.locked.len(), "a rerun adds a shard");
        self.rerun_on(op, cores);
    }

    /// Every shard is released first: waiting for another while holding one would wait for later
    /// work, and a load needs its shard.
    fn rerun_on(&mut self, mut op: CrossShardOp, cores: Vec<CoreId>) {
        let loads = std::mem::take(&mut op.loads);
        let is_irreversible = op.is_irreversible;
        let origin = op.origin;
        // A script that has to leave anyway stays a pipelined one, and finds that out next time.
        if !self
            .clients
            .must_leave_round(op.handle.conn, op.transaction.start)
        {
            self.clients.interrupt_script_round(op.handle.conn);
            op.transaction.start = Start::Declared;
        }
        let rerun = if let Some((previous, outcome)) = op.round.finished.pop() {
            // The operation goes on without this script, to commit the earlier ones.
            let rerun = op.switch_to(previous);
            op.outcome = Some(outcome);
            self.return_shards(op);
            rerun
        } else {
            self.txn.close_round(&mut op);
            self.unlock_all(&mut op);
            Member {
                handle: op.handle,
                transaction: op.transaction,
            }
        };
        let strategy = Strategy::Transfer(cores);
        let admitted = loads.added_to(&rerun.transaction);
        let next = self.request_locks(rerun.handle, admitted, origin, strategy);
        next.transaction = rerun.transaction;
        next.loads = loads;
        next.is_irreversible = is_irreversible;
    }
}
