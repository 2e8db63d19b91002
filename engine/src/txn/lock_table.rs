//! One shard's key locks, and the FIFO queue of work that waits for them or for its data.
//!
//! Work arrives in the request order (see [`base::mesh`]). It waits if it conflicts with a lock or
//! with an earlier waiter, and then *reserves* its own keys. Execution is therefore equivalent to
//! that order, and since work only ever waits for earlier work, there is no deadlock or starvation.
//!
//! For example, while a `RENAME` holds the lock on `a`, different clients send:
//!
//! | Request | Result |
//! | --- | --- |
//! | `MSET a 1 b 1` | Waits for the lock, and reserves `a` and `b` |
//! | `GET b` | Waits behind the `MSET`, although `b` is not locked |
//! | `GET c` | Runs at once |
//!
//! The `GET b` must wait because the `MSET` may have a part on another shard. Its client may have
//! seen that part already.
//!
//! Operations that only read share their locks with each other. They still wait behind any waiter
//! for their keys, so a series of them starves nobody.
//!
//! A [load](shards::read_through) depends on another server, so fewer requests wait behind one.
//! Whole-shard reads and single-shard scripts pass it, unless they name its keys. That cannot
//! deadlock, since neither holds a lock elsewhere.

use crate::txn::locks::{Busy, LockScope};
use crate::txn::task::{ShardTask, ordering_keys};
use base::fault_injection::{Bug, is_injected};
use base::hashing::{HashMap, HashSet};
use base::request::{DbKey, ReplyHandle, TxnId};
use base::slot_map::CoreId;
use netio::ConnId;
use shards::Db;
use std::collections::VecDeque;
use wire::Args;

/// One core's lock table.
#[derive(Default)]
pub struct KeyLocks {
    /// Each key's locks, with their databases.
    locked: HashMap<Box<[u8]>, Vec<(Db, LockMode)>>,
    /// The keys of each holder. The holder of the whole-shard lock has none.
    holders: HashMap<TxnId, Vec<DbKey>>,
    /// The holder of the whole-shard lock.
    whole: Option<TxnId>,
    /// Holders that may log a part of a cross-shard write.
    writers: HashSet<TxnId>,
    /// Bounded by the connections' reply windows.
    queue: VecDeque<ShardTask>,
    reserved: Reservations,
    /// Some waiter may be able to run.
    needs_retry: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LockMode {
    #[default]
    Exclusive,
    Shared,
}

impl LockMode {
    fn excludes(self, other: LockMode) -> bool {
        self == LockMode::Exclusive || other == LockMode::Exclusive
    }
}

/// The union of the waiters' footprints.
#[derive(Default)]
struct Reservations {
    /// In all databases.
    keys: HashSet<Box<[u8]>>,
    /// Some of them are reserved by a waiter that is not behind a load.
    has_prompt_keys: bool,
    /// The part of `keys` and `clients` that waits for loads, directly or behind other waiters.
    load_keys: HashSet<Box<[u8]>>,
    load_clients: HashSet<(CoreId, ConnId)>,
    /// Some waiter may use any key.
    whole: bool,
    clients: HashSet<(CoreId, ConnId)>,
    /// Some waiter may log a part of a cross-shard write.
    part: bool,
    /// A durability barrier is waiting.
    barrier: bool,
}

/// What a unit of work must stay in order with.
#[derive(Default)]
pub(crate) struct Footprint<'a> {
    /// In any database, since `MOVE` and `COPY` use two.
    pub(crate) keys: Vec<&'a [u8]>,
    pub(crate) reach: Reach,
    /// The locks on `keys` that it can run beside.
    pub(crate) mode: LockMode,
    /// A connection's requests run in order, even on different keys.
    pub(crate) client: Option<(CoreId, ConnId)>,
    /// It may log a part of a cross-shard write, so it must stay on its side of a barrier.
    pub(crate) logs_part: bool,
}

impl Footprint<'_> {
    /// A footprint without keys or a client.
    pub(crate) fn of(reach: Reach) -> Self {
        Footprint {
            reach,
            ..Footprint::default()
        }
    }
}

/// The part of the shard that a unit of work uses.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only the listed keys.
    #[default]
    Keys,
    /// Reads any key.
    ReadsAll,
    /// Reads and writes any key.
    WritesAll,
    /// The same, but it passes the waiters for loads that use none of the listed keys.
    Script,
    /// A durability barrier, which does not use the shard.
    Barrier,
    /// Both [`Reach::ReadsAll`] and [`Reach::Barrier`].
    Cut,
}

impl KeyLocks {
    /// Whether nothing is locked or waiting. The only check on the fast path.
    #[inline]
    pub fn is_empty(&self) -> bool {
        (self.holders.len() | self.queue.len()) == 0
    }

    /// The number of waiters.
    pub fn waiters(&self) -> usize {
        self.queue.len()
    }

    /// Whether the key is locked, or reserved by a waiter.
    pub fn is_held(&self, db: Db, key: &[u8]) -> bool {
        self.is_held_whole() || self.is_locked(db, key) || self.reserved.keys.contains(key)
    }

    /// Whether the whole shard is locked, or reserved by a waiter.
    pub fn is_held_whole(&self) -> bool {
        self.whole.is_some() || self.reserved.whole
    }

    /// Whether a command names a key that is locked or reserved in any database.
    #[inline(never)]
    pub(crate) fn blocks(&self, command: u16, args: Args<'_>) -> bool {
        self.is_held_whole() || ordering_keys(command, args).any(|key| self.is_contended(key))
    }

    /// Whether an earlier request of this connection is waiting.
    pub(crate) fn has_waiter_of(&self, core: CoreId, conn: ConnId) -> bool {
        self.reserved.clients.contains(&(core, conn))
    }

    fn is_contended(&self, key: &[u8]) -> bool {
        self.locked.contains_key(key) || self.reserved.keys.contains(key)
    }

    fn is_locked(&self, db: Db, key: &[u8]) -> bool {
        self.locks_of(key).any(|(locked, _)| locked == db)
    }

    fn locks_of(&self, key: &[u8]) -> impl Iterator<Item = (Db, LockMode)> {
        self.locked.get(key).into_iter().flatten().copied()
    }

    /// Locks all of `scope`, or nothing if another lock conflicts. The caller must have checked for
    /// earlier waiters.
    pub(crate) fn try_lock(&mut self, txn: TxnId, scope: &LockScope) -> Result<(), Busy> {
        self.try_lock_as(txn, scope, LockMode::Exclusive)
    }

    /// Like [`KeyLocks::try_lock`]. The lock of a whole shard is exclusive in any mode.
    pub(crate) fn try_lock_as(
        &mut self,
        txn: TxnId,
        scope: &LockScope,
        mode: LockMode,
    ) -> Result<(), Busy> {
        if self.whole.is_some() {
            return Err(Busy::Whole);
        }
        let is_locked = |(db, key): &&DbKey| {
            self.locks_of(key)
                .any(|(locked, held)| locked == *db && held.excludes(mode))
        };
        if let Some(key) = scope.keys().iter().find(is_locked) {
            return Err(Busy::Key(key.clone()));
        }
        match scope {
            LockScope::Whole if !self.holders.is_empty() => return Err(Busy::Keys),
            LockScope::Whole => self.whole = Some(txn),
            LockScope::Keys(keys) => {
                for (db, key) in keys {
                    self.locked
                        .entry(key.clone())
                        .or_default()
                        .push((*db, mode));
                }
            }
        }
        let earlier = self.holders.insert(txn, scope.keys().to_vec());
        assert!(earlier.is_none(), "an operation locks once per shard");
        Ok(())
    }

    /// Makes barriers and whole-shard reads wait until this holder unlocks.
    pub(crate) fn mark_writer(&mut self, txn: TxnId) {
        debug_assert!(self.is_holder(txn));
        self.writers.insert(txn);
    }

    /// Whether an operation holds a lock on this shard.
    pub(crate) fn is_holder(&self, txn: TxnId) -> bool {
        self.holders.contains_key(&txn)
    }

    /// Releases an operation's locks and returns its keys.
    pub(crate) fn unlock(&mut self, txn: TxnId) -> Vec<DbKey> {
        debug_assert!(
            self.whole.is_none() || self.holders.len() == 1,
            "the whole-shard lock is exclusive"
        );
        if self.whole == Some(txn) {
            self.whole = None;
        }
        self.writers.remove(&txn);
        self.request_retry();
        let keys = self.holders.remove(&txn).unwrap_or_default();
        for (db, key) in &keys {
            let Some(locks) = self.locked.get_mut(key) else {
                continue;
            };
            // Several locks in one database are all shared, so any of them will do.
            if let Some(index) = locks.iter().position(|(locked, _)| locked == db) {
                locks.swap_remove(index);
            }
            if locks.is_empty() {
                self.locked.remove(key);
            }
        }
        keys
    }

    /// Whether work with this footprint must wait.
    pub(crate) fn conflicts(&self, footprint: &Footprint<'_>) -> bool {
        let reserved = &self.reserved;
        let conflicts_on_keys = match footprint.reach {
            // A barrier must follow every earlier cross-shard write, on all shards alike. It waits
            // for nothing else, since it uses no key.
            Reach::Barrier => {
                return (reserved.part || !self.writers.is_empty())
                    && !is_injected(Bug::BarrierOvertakesWrites);
            }
            _ if self.is_held_whole() => return true,
            Reach::Keys => footprint.keys.iter().any(|key| {
                let excludes = |(_, held): (Db, LockMode)| held.excludes(footprint.mode);
                self.locks_of(key).any(excludes) || reserved.keys.contains(*key)
            }),
            // A holder that only reads cannot change what this sees.
            Reach::ReadsAll => !self.writers.is_empty() || reserved.has_prompt_keys,
            Reach::Cut => !self.writers.is_empty() || reserved.has_prompt_keys || reserved.part,
            Reach::Script => {
                !self.holders.is_empty()
                    || reserved.has_prompt_keys
                    || self.is_behind_load(footprint.keys.iter().copied())
            }
            Reach::WritesAll => !self.holders.is_empty() || !reserved.keys.is_empty(),
        };
        let would_overtake_barrier = footprint.logs_part && reserved.barrier;
        let has_earlier_request = |client| reserved.clients.contains(&client);
        conflicts_on_keys
            || would_overtake_barrier
            || footprint.client.is_some_and(has_earlier_request)
    }

    /// Whether one of these keys is reserved until a load has ended.
    pub(crate) fn is_behind_load<'k>(&self, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let load_keys = &self.reserved.load_keys;
        !load_keys.is_empty() && keys.any(|key| load_keys.contains(key))
    }

    /// Appends a waiter and reserves its footprint.
    pub(crate) fn enqueue(&mut self, waiter: ShardTask) {
        let footprint = waiter.footprint();
        let has_loading_client = |client| self.reserved.load_clients.contains(&client);
        if self.is_behind_load(footprint.keys.iter().copied())
            || footprint.client.is_some_and(has_loading_client)
        {
            return self.enqueue_for_load(waiter);
        }
        self.reserve(footprint);
        self.queue.push_back(waiter);
    }

    /// Like [`KeyLocks::enqueue`], for a task that waits for a load.
    pub(crate) fn enqueue_for_load(&mut self, waiter: ShardTask) {
        let mut footprint = waiter.footprint();
        // It has had no effect anywhere yet, so requests for other keys may go first.
        if matches!(footprint.reach, Reach::ReadsAll | Reach::Script) {
            footprint.reach = Reach::Keys;
        }
        let reserved = &mut self.reserved;
        let keys = footprint.keys.iter().copied().map(Box::from);
        reserved.load_keys.extend(keys);
        reserved.load_clients.extend(footprint.client);
        let has_prompt_keys = reserved.has_prompt_keys;
        self.reserve(footprint);
        self.reserved.has_prompt_keys = has_prompt_keys;
        self.queue.push_back(waiter);
    }

    /// Like [`KeyLocks::enqueue`], for a task that waits for the disk.
    pub(crate) fn enqueue_for_disk(&mut self, waiter: ShardTask) {
        self.reserve(waiter.footprint_while_reading());
        self.queue.push_back(waiter);
    }

    fn reserve(&mut self, footprint: Footprint<'_>) {
        let reserved = &mut self.reserved;
        reserved.part |= footprint.logs_part;
        reserved.barrier |= matches!(footprint.reach, Reach::Barrier | Reach::Cut);
        reserved.whole |= !matches!(footprint.reach, Reach::Keys | Reach::Barrier);
        // Behind a reservation of the whole shard, everything waits anyway.
        if !reserved.whole && !is_injected(Bug::WaitersOvertaken) {
            reserved.has_prompt_keys |= !footprint.keys.is_empty();
            reserved.clients.extend(footprint.client);
            reserved
                .keys
                .extend(footprint.keys.into_iter().map(Box::from));
        }
    }

    /// Queues a waiter that has found this key held.
    pub(crate) fn enqueue_for_key(&mut self, key: &[u8], waiter: ShardTask) {
        self.reserved.keys.insert(key.into());
        self.enqueue(waiter);
    }

    /// Has the event loop schedule all waiters again.
    pub(crate) fn request_retry(&mut self) {
        self.needs_retry = !self.queue.is_empty();
    }

    #[inline]
    pub(crate) fn needs_retry(&self) -> bool {
        self.needs_retry
    }

    /// Removes all waiters and their reservations. The caller must schedule them again, in order,
    /// before any other work.
    pub(crate) fn take_waiters(&mut self) -> VecDeque<ShardTask> {
        self.reserved = Reservations::default();
        self.needs_retry = false;
        std::mem::take(&mut self.queue)
    }

    /// Whether the request for this reply slot is waiting. `from` is `None` for a connection of
    /// this core.
    pub fn has_request(&self, from: Option<CoreId>, handle: ReplyHandle) -> bool {
        self.queue.iter().any(|waiter| match waiter {
            ShardTask::Blocking(own, ..) => from.is_none() && *own == handle,
            ShardTask::Request(core, request, _) => from == Some(*core) && request.ticket == handle,
            _ => false,
        })
    }

    /// The waiters, oldest first.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &ShardTask> {
        self.queue.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::locks::{LockRequest, ReadKind};

    fn txn(number: u64) -> TxnId {
        TxnId {
            core: CoreId(0),
            number,
        }
    }

    fn keys(names: &str) -> LockScope {
        LockScope::Keys(
            names
                .split(' ')
                .map(|name| (Db(0), name.as_bytes().into()))
                .collect(),
        )
    }

    fn waiter(extent: LockScope, write: bool) -> ShardTask {
        ShardTask::Lock(Box::new(LockRequest {
            joint: txn(9),
            extent,
            wait: true,
            room: false,
            adds: false,
            write,
            patient: false,
            look: ReadKind::Nothing,
            now: 0,
        }))
    }

    #[test]
    fn all_keys_are_locked_or_none() {
        let mut locks = KeyLocks::default();
        locks.try_lock(txn(1), &keys("a b")).unwrap();
        assert_eq!(
            locks.try_lock(txn(2), &keys("c b")),
            Err(Busy::Key((Db(0), b"b".as_slice().into())))
        );
        assert_eq!(locks.try_lock(txn(2), &LockScope::Whole), Err(Busy::Keys));
        assert!(!locks.is_held(Db(0), b"c") && !locks.is_held(Db(1), b"a"));
        locks.unlock(txn(1));
        assert!(locks.is_empty() && !locks.needs_retry());
    }

    #[test]
    fn readers_share_a_key_until_a_writer_waits_for_it() {
        let mut locks = KeyLocks::default();
        let conflicts =
            |locks: &KeyLocks, write| locks.conflicts(&waiter(keys("a"), write).footprint());
        for number in [1, 2] {
            assert!(!conflicts(&locks, false));
            let locked = locks.try_lock_as(txn(number), &keys("a"), LockMode::Shared);
            assert!(locked.is_ok());
        }
        locks.unlock(txn(1));
        assert!(conflicts(&locks, true) && locks.try_lock(txn(3), &keys("a")).is_err());
        locks.enqueue(waiter(keys("a"), true));
        assert!(conflicts(&locks, false));
        locks.unlock(txn(2));
        locks.take_waiters();
        assert!(locks.is_empty() && !locks.is_held(Db(0), b"a"));
    }

    #[test]
    fn a_waiter_reserves_its_keys_until_it_is_retried() {
        let mut locks = KeyLocks::default();
        locks.try_lock(txn(1), &keys("a")).unwrap();
        locks.enqueue(waiter(keys("a b"), false));
        locks.unlock(txn(1));
        assert!(locks.needs_retry() && locks.is_held(Db(0), b"b") && !locks.is_held(Db(0), b"c"));
        locks.enqueue(waiter(LockScope::Whole, false));
        assert!(locks.is_held(Db(0), b"c"));
        assert_eq!(locks.take_waiters().len(), 2);
        assert!(locks.is_empty() && !locks.is_held(Db(0), b"b"));
    }

    #[test]
    fn a_barrier_is_ordered_only_with_cross_shard_writes() {
        let mut locks = KeyLocks::default();
        locks.try_lock(txn(1), &keys("a")).unwrap();
        assert!(!locks.conflicts(&ShardTask::Barrier(None).footprint()));
        locks.enqueue(waiter(keys("a"), true));
        assert!(locks.conflicts(&ShardTask::Barrier(None).footprint()));
        locks.enqueue(ShardTask::Barrier(None));
        assert!(
            locks.conflicts(&waiter(keys("b"), true).footprint())
                && !locks.conflicts(&waiter(keys("b"), false).footprint())
        );
    }
}
