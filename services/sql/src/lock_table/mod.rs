//! Key locks with PostgreSQL's [modes](Mode) and FIFO queues.
//!
//! The locks that a transaction takes between two savepoints form a group. Releasing a group only
//! removes it from `owners`, so that any number of locks is released at once. Their entries are
//! swept in slices.
//!
//! A transaction's first locks are entries of one shared map. Further ones, and runs, go to its own
//! [`KeySet`], so the number of locks never fails a request.
//!
//! Invariants:
//!
//! - No two transactions hold a key in conflicting modes. A coarsened span does not hold its keys:
//!   it only keeps others from acquiring them.
//! - A transaction waits for at most one key, and is then in exactly that key's queue.
//! - Only a registered transaction holds locks or waits.

mod deadlock;
mod key_set;
mod mode;
mod run;
#[cfg(test)]
mod tests;

use self::deadlock::Edges;
use self::key_set::KeySet;
pub(crate) use self::mode::Mode;
pub(crate) use self::run::Run;
use crate::BATCH_KEYS_MAX;
use crate::layout::TransactionId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;
use store::{Error, Result};

pub(crate) const TRANSACTIONS_MAX: usize = 65_536;
/// The savepoint before all locks. Releasing to it also removes the transaction from the table.
pub(crate) const END_TRANSACTION: u64 = 0;
/// Beyond this, the key sets that grow are coarsened.
const BYTES_MAX: usize = 1 << 30;
/// A memory limit lowers [`BYTES_MAX`] no further than this.
const BYTES_MIN: usize = 16 << 20;
/// The memory of a transaction's locks in the shared map, which is about a thousand of them. It may
/// use as much again for a key set, which stays exact even when others have reached the limit.
const GUARANTEED_BYTES: usize = 256 << 10;
/// Estimated memory of a group, and how many a transaction may have when the limit is reached.
const GROUP_BYTES: usize = 128;
const GUARANTEED_GROUPS: usize = GUARANTEED_BYTES / GROUP_BYTES;
/// Estimated memory of a lock beside its key.
const LOCK_BYTES: usize = 192;
/// A waiter that has not repeated its request for this long is ignored.
const WAITER_TIMEOUT_MS: u64 = 2000;
/// A transaction sweeps when it begins and when it ends, which keeps up with one request's locks.
/// Maintenance frees those of larger transactions.
const SWEPT_KEYS_MAX: usize = BATCH_KEYS_MAX / 2;

type Key = Arc<[u8]>;
type GroupId = u64;

/// A transaction's request for one lock.
#[derive(Clone, Copy)]
pub(crate) struct Claim<'a> {
    pub(crate) id: TransactionId,
    pub(crate) key: &'a [u8],
    pub(crate) mode: Mode,
    pub(crate) now: u64,
    /// As in PostgreSQL, a row lock that is compatible with the row's holders joins them at once,
    /// ahead of any queue. A table or advisory lock does not.
    pub(crate) is_for_row: bool,
}

/// The bounds of a request's new locks, in time and in memory.
#[derive(Clone, Copy)]
pub(crate) struct LockLimits {
    /// Rolling back to this savepoint releases them.
    pub(crate) savepoint: u64,
    /// What the memory limits allow for the whole table.
    pub(crate) bytes_max: usize,
}

impl LockLimits {
    fn is_reached_by(self, bytes: usize) -> bool {
        bytes >= self.bytes_max.clamp(BYTES_MIN, BYTES_MAX)
    }
}

/// It counts only while its group has an owner.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Grant {
    group: GroupId,
    mode: Mode,
}

struct Group {
    id: GroupId,
    savepoint: u64,
    /// Those in the shared map.
    keys: Vec<Key>,
    /// Their memory, with that of the transaction's earlier groups.
    total_bytes: usize,
    /// Whether it or an earlier group has locks in the transaction's key set.
    uses_key_set: bool,
}

/// A transaction that has a key locked.
#[derive(Clone, Copy)]
struct Holder {
    id: TransactionId,
    mode: Mode,
    /// Otherwise the key only lies in one of its coarsened spans.
    is_exact: bool,
}

struct Waiter {
    key: Key,
    mode: Mode,
    is_for_row: bool,
    /// When it last repeated its request.
    seen_ms: u64,
    /// The snapshot in which the row was found.
    snapshot: Option<u64>,
}

#[derive(Default)]
pub(crate) struct LockTable {
    /// The registered transactions, with their groups in the order of their savepoints.
    transactions: BTreeMap<TransactionId, Vec<Group>>,
    owners: BTreeMap<GroupId, TransactionId>,
    grants: BTreeMap<Key, Vec<Grant>>,
    key_sets: BTreeMap<TransactionId, KeySet>,
    waiters: BTreeMap<TransactionId, Waiter>,
    /// In the order of arrival. None is empty.
    queues: BTreeMap<Key, Vec<TransactionId>>,
    /// The keys of released groups.
    garbage: Vec<Vec<Key>>,
    released_sets: Vec<KeySet>,
    last_group: GroupId,
    /// Includes the garbage.
    bytes: usize,
}

impl LockTable {
    pub(crate) fn register(&mut self, id: TransactionId) -> Result<()> {
        if self.transactions.len() >= TRANSACTIONS_MAX && !self.contains(id) {
            return Err(Error::too_large(format!(
                "a database has at most {TRANSACTIONS_MAX} open write transactions"
            )));
        }
        self.transactions.entry(id).or_default();
        self.sweep();
        Ok(())
    }

    pub(crate) fn contains(&self, id: TransactionId) -> bool {
        self.transactions.contains_key(&id)
    }

    pub(crate) fn transactions_of(&self, client: u64) -> Vec<TransactionId> {
        let first = TransactionId { client, number: 0 };
        let ids = self.transactions.range(first..).map(|(id, _)| *id);
        ids.take_while(|id| id.client == client).collect()
    }

    /// Grants the lock if nothing is in its way. The transaction must be registered.
    pub(crate) fn try_acquire(&mut self, claim: Claim<'_>, limits: LockLimits) -> bool {
        let mut is_blocked = false;
        let mut is_held = false;
        let mut skips_queue = false;
        for Holder { id, mode, is_exact } in self.holders(claim.key) {
            let is_own = id == claim.id;
            is_held |= is_own && is_exact && mode.covers(claim.mode);
            is_blocked |= !is_own && mode.conflicts_with(claim.mode);
            // An upgrade skips the queue, where others may be waiting for its weaker lock.
            skips_queue |= is_own || claim.is_for_row;
        }
        if is_held {
            debug_assert!(
                !is_blocked || !self.key_sets.is_empty(),
                "two transactions hold conflicting locks"
            );
            return true;
        }
        if is_blocked || (!skips_queue && self.must_queue(claim)) {
            return false;
        }

        let group = self.group_for(claim.id, limits);
        if group.total_bytes >= GUARANTEED_BYTES {
            self.add_to_key_set(claim.id, &[claim.key], claim.mode, limits);
            return true;
        }
        let key = Key::from(claim.key);
        let bytes = LOCK_BYTES + key.len();
        group.total_bytes += bytes;
        group.keys.push(key.clone());
        let group = group.id;
        self.bytes += bytes;
        // Most keys have only one holder.
        let grants = self
            .grants
            .entry(key)
            .or_insert_with(|| Vec::with_capacity(1));
        grants.push(Grant {
            group,
            mode: claim.mode,
        });
        true
    }

    /// Whether a claim that no holder blocks must still let earlier ones go first. Otherwise a
    /// stream of shared locks could starve an exclusive one.
    fn must_queue(&self, claim: Claim<'_>) -> bool {
        // Going first harms nobody if the alternative is a deadlock.
        self.queued_before(claim).next().is_some()
            && !self.closes_cycle(claim, Edges::HoldersAndQueues)
    }

    /// Locks all keys of a run, unless any key from its first to its last has a lock or a queue.
    pub(crate) fn try_acquire_run(
        &mut self,
        id: TransactionId,
        run: &Run<'_>,
        mode: Mode,
        limits: LockLimits,
    ) -> bool {
        let span = (Bound::Included(run.first()), Bound::Included(run.last()));
        // Released locks that have not been swept count too, which only costs the shortcut.
        if self.grants.range::<[u8], _>(span).next().is_some()
            || self
                .key_sets
                .values()
                .any(|set| set.overlaps(run.first(), run.last()))
            || self.queues.range::<[u8], _>(span).next().is_some()
        {
            return false;
        }
        self.add_to_key_set(id, run.keys(), mode, limits);
        true
    }

    /// The transaction's group for new locks.
    fn group_for(&mut self, id: TransactionId, limits: LockLimits) -> &mut Group {
        let groups = self
            .transactions
            .get_mut(&id)
            .expect("the transaction is registered");
        let last = groups.last();
        // Adding to an earlier group only keeps a lock for longer than necessary.
        let is_exhausted = groups.len() >= GUARANTEED_GROUPS && limits.is_reached_by(self.bytes);
        if last.is_none_or(|last| last.savepoint < limits.savepoint) && !is_exhausted {
            self.last_group += 1;
            self.owners.insert(self.last_group, id);
            self.bytes += GROUP_BYTES;
            groups.push(Group {
                id: self.last_group,
                savepoint: limits.savepoint,
                keys: Vec::new(),
                total_bytes: last.map_or(0, |last| last.total_bytes),
                uses_key_set: last.is_some_and(|last| last.uses_key_set),
            });
        }
        groups.last_mut().expect("the transaction has a group")
    }

    fn add_to_key_set(
        &mut self,
        id: TransactionId,
        keys: &[&[u8]],
        mode: Mode,
        limits: LockLimits,
    ) {
        let group = self.group_for(id, limits);
        group.uses_key_set = true;
        let grant = Grant {
            group: group.id,
            mode,
        };
        let set = self.key_sets.entry(id).or_default();
        let is_held = |group| self.owners.contains_key(&group);
        let other_bytes = self.bytes - set.bytes();
        for key in keys {
            let has_grown = set.insert(key, grant, &is_held);
            if has_grown
                && set.bytes() > GUARANTEED_BYTES
                && limits.is_reached_by(other_bytes + set.bytes())
            {
                set.coarsen(&is_held);
            }
        }
        self.bytes = other_bytes + set.bytes();
    }

    fn holders(&self, key: &[u8]) -> impl Iterator<Item = Holder> {
        let in_map = self.grants.get(key).into_iter().flatten();
        let in_map = in_map.map(|grant| (*grant, true));
        let in_sets = self.key_sets.values().flat_map(move |set| set.get(key));
        let in_sets = in_sets.map(|found| (found.grant, found.is_exact));
        in_map.chain(in_sets).filter_map(|(grant, is_exact)| {
            Some(Holder {
                id: *self.owners.get(&grant.group)?,
                mode: grant.mode,
                is_exact,
            })
        })
    }

    /// The transactions other than `id` that hold a conflicting lock.
    pub(crate) fn blockers(
        &self,
        id: TransactionId,
        key: &[u8],
        mode: Mode,
    ) -> impl Iterator<Item = TransactionId> {
        self.holders(key)
            .filter(move |holder| holder.id != id && holder.mode.conflicts_with(mode))
            .map(|holder| holder.id)
    }

    pub(crate) fn is_blocked(&self, claim: Claim<'_>) -> bool {
        self.blockers(claim.id, claim.key, claim.mode)
            .next()
            .is_some()
    }

    /// Joins the key's queue or stays in it. Returns the transaction whose signal to wait for, or
    /// fails if the wait could never end.
    pub(crate) fn wait(
        &mut self,
        claim: Claim<'_>,
        snapshot: Option<u64>,
    ) -> Result<TransactionId> {
        debug_assert!(self.contains(claim.id));
        if !self.is_queued_for(claim) {
            self.stop_waiting(claim.id);
            // Only a new wait can close a cycle, so its transaction is the one to fail.
            if self.closes_cycle(claim, Edges::Holders) {
                return Err(Error::new("DEADLOCK", "deadlock detected"));
            }
            let queue = self.queues.entry(claim.key.into()).or_default();
            debug_assert!(!queue.contains(&claim.id));
            queue.push(claim.id);
        }
        let waiter = Waiter {
            key: claim.key.into(),
            mode: claim.mode,
            is_for_row: claim.is_for_row,
            seen_ms: claim.now,
            snapshot,
        };
        self.waiters.insert(claim.id, waiter);
        Ok(self.last_in_the_way(claim))
    }

    /// Each waiter waits for its predecessor, so that a release wakes only the head of a queue.
    fn last_in_the_way(&self, claim: Claim<'_>) -> TransactionId {
        let may_skip_queue = |holder: Holder| {
            holder.id == claim.id || (claim.is_for_row && !holder.mode.conflicts_with(claim.mode))
        };
        let blocker = self.blockers(claim.id, claim.key, claim.mode).next();
        let found = if blocker.is_some() && self.holders(claim.key).any(may_skip_queue) {
            blocker
        } else {
            self.queued_before(claim).next_back().or(blocker)
        };
        found.expect("a claim waits only for a holder or for its turn")
    }

    pub(crate) fn is_queued_for(&self, claim: Claim<'_>) -> bool {
        self.waiting_claim(claim.id, claim.now)
            .is_some_and(|known| known.key == claim.key && known.mode == claim.mode)
    }

    /// Whether it is in a queue, and has not been granted that lock.
    pub(crate) fn is_waiting_for_unheld_lock(&self, id: TransactionId) -> bool {
        self.waiters.get(&id).is_some_and(|waiter| {
            let mut holders = self.holders(&waiter.key);
            !holders
                .any(|holder| holder.id == id && holder.is_exact && holder.mode.covers(waiter.mode))
        })
    }

    pub(crate) fn stop_waiting(&mut self, id: TransactionId) {
        let Some(waiter) = self.waiters.remove(&id) else {
            return;
        };
        let queue = self
            .queues
            .get_mut(&waiter.key)
            .expect("a waiter is in its key's queue");
        queue.retain(|other| *other != id);
        if queue.is_empty() {
            self.queues.remove(&waiter.key);
        }
    }

    /// The snapshot that was passed to the transaction's current [`LockTable::wait`].
    pub(crate) fn snapshot_before_wait(&self, id: TransactionId) -> Option<u64> {
        self.waiters.get(&id)?.snapshot
    }

    /// What a transaction waits for, unless its client has stopped asking.
    fn waiting_claim(&self, id: TransactionId, now: u64) -> Option<Claim<'_>> {
        let waiter = self.waiters.get(&id)?;
        if now >= waiter.seen_ms + WAITER_TIMEOUT_MS {
            return None;
        }
        Some(Claim {
            id,
            key: &waiter.key,
            mode: waiter.mode,
            now,
            is_for_row: waiter.is_for_row,
        })
    }

    /// The waiters that are ahead of this claim, which need not be queued.
    fn queue_before(&self, claim: Claim<'_>) -> &[TransactionId] {
        let queue = self.queues.get(claim.key).map_or(&[][..], Vec::as_slice);
        let position = queue.iter().position(|id| *id == claim.id);
        &queue[..position.unwrap_or(queue.len())]
    }

    /// Those of them whose claims conflict with it.
    fn queued_before(&self, claim: Claim<'_>) -> impl DoubleEndedIterator<Item = TransactionId> {
        self.queue_before(claim).iter().copied().filter(move |id| {
            self.waiting_claim(*id, claim.now)
                .is_some_and(|other| other.mode.conflicts_with(claim.mode))
        })
    }

    /// Releases the locks taken since a savepoint.
    pub(crate) fn release(&mut self, id: TransactionId, savepoint: u64) {
        self.stop_waiting(id);
        let Some(groups) = self.transactions.get_mut(&id) else {
            return;
        };
        while let Some(group) = groups.pop_if(|group| group.savepoint >= savepoint) {
            let owner = self.owners.remove(&group.id);
            debug_assert_eq!(owner, Some(id));
            self.bytes -= GROUP_BYTES;
            // The sweep would stop at an empty list.
            if !group.keys.is_empty() {
                self.garbage.push(group.keys);
            }
        }
        if !groups.last().is_some_and(|last| last.uses_key_set) {
            self.released_sets.extend(self.key_sets.remove(&id));
        }
        if savepoint == END_TRANSACTION {
            self.transactions.remove(&id);
        }
        self.sweep();
    }

    /// Frees some released locks. Returns whether more are left.
    pub(crate) fn sweep(&mut self) -> bool {
        for _ in 0..SWEPT_KEYS_MAX {
            let Some(key) = self.garbage.last_mut().and_then(Vec::pop) else {
                break;
            };
            self.garbage.pop_if(|keys| keys.is_empty());
            self.bytes -= LOCK_BYTES + key.len();
            // Others may have locked the key since, or hold it in a shared mode.
            let is_held = |grant: &Grant| self.owners.contains_key(&grant.group);
            if let Entry::Occupied(mut grants) = self.grants.entry(key) {
                grants.get_mut().retain(is_held);
                if grants.get().is_empty() {
                    grants.remove();
                }
            }
        }
        for _ in 0..SWEPT_KEYS_MAX {
            let Some(set) = self.released_sets.last_mut() else {
                break;
            };
            self.bytes -= set.bytes();
            if set.free_chunk() {
                self.bytes += set.bytes();
            } else {
                self.released_sets.pop();
            }
        }
        let has_garbage = !self.garbage.is_empty() || !self.released_sets.is_empty();
        let is_unused = self.owners.is_empty() && !has_garbage;
        debug_assert!(!is_unused || self.bytes == 0, "every lock is freed once");
        has_garbage
    }
}
