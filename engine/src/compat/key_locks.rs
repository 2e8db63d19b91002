//! Released methods of the lock table that the engine no longer calls.

use super::messages::{Waiter, current_task, released_waiter};
use crate::txn::locks::{Busy, KeyLocks, LockRequest, LockScope};
use crate::txn::task::ShardTask;
use ::base::request::{DbKey, ForwardedRequest, Request, TxnId};
use ::base::slot_map::CoreId;
use netio::ConnId;
use shards::Db;
use std::collections::VecDeque;

impl KeyLocks {
    pub fn hold(&mut self, txn: TxnId, scope: &LockScope) -> Result<(), Busy> {
        self.try_lock(txn, scope)
    }

    pub fn wait(&mut self, _db: Db, key: &[u8], waiter: Waiter) {
        self.enqueue_for_key(key, current_task(waiter));
    }

    pub fn wait_to_hold(&mut self, _conflict: &Busy, lock: LockRequest) {
        self.enqueue(ShardTask::Lock(Box::new(lock)));
    }

    pub fn wait_to_answer(
        &mut self,
        from: CoreId,
        header: ForwardedRequest,
        _db: Db,
        key: &[u8],
        request: Request,
    ) {
        self.enqueue_for_key(key, ShardTask::Request(from, header, request));
    }

    pub fn in_the_way<'a>(
        &'a self,
        from: CoreId,
        conn: ConnId,
        held: Option<(Db, &'a [u8])>,
    ) -> Option<(Db, &'a [u8])> {
        let awaited = |task: &'a ShardTask| match task {
            ShardTask::Request(core, header, _) if (*core, header.ticket.conn) == (from, conn) => {
                Some((header.db, task.footprint().keys.pop()?))
            }
            _ => None,
        };
        self.queued().find_map(awaited).or(held)
    }

    pub fn is_asking(&self, from: CoreId, conn: ConnId) -> bool {
        self.queued()
            .any(|task| task.footprint().client == Some((from, conn)))
    }

    /// Not needed: a request stops counting as waiting when it leaves the queue.
    pub fn asked_again(&mut self, _from: CoreId, _conn: ConnId) {}

    pub fn release(&mut self, txn: TxnId) -> VecDeque<Waiter> {
        self.unlock(txn);
        self.extract(|locks, task| !locks.conflicts(&task.footprint()))
    }

    pub fn narrow(&mut self, txn: TxnId, keys: Vec<DbKey>) -> VecDeque<Waiter> {
        let waiters = self.release(txn);
        self.try_lock(txn, &LockScope::Keys(keys))
            .expect("the operation held the whole shard");
        waiters
    }

    pub fn take_impatient(&mut self) -> Vec<Waiter> {
        self.extract(|_, task| !matches!(task, ShardTask::Lock(lock) if lock.patient))
            .into()
    }

    /// Always `None`: `release` returns whole-shard requests like any other waiter.
    pub fn drained(&mut self) -> Option<LockRequest> {
        None
    }

    fn extract(&mut self, is_taken: impl Fn(&KeyLocks, &ShardTask) -> bool) -> VecDeque<Waiter> {
        let mut taken = VecDeque::new();
        for task in self.take_waiters() {
            if is_taken(self, &task) {
                taken.push_back(released_waiter(task))
            } else {
                self.enqueue(task)
            }
        }
        taken
    }
}
