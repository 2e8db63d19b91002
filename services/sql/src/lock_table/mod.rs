//! Key locks with PostgreSQL's [modes](Mode) and FIFO queues.
//!
//! The locks that a transaction takes between two savepoints form a group. Releasing a group only
//! removes it from `owners`, so that any number of locks is released at once. Their entries are
//! swept in slices.
//!
//! Invariants:
//!
//! - No two transactions hold a key in conflicting modes.
//! - A transaction waits for at most one key, and is then in exactly that key's queue.
//! - Only a registered transaction holds locks or waits.

mod deadlock;
mod mode;
mod runs;

use self::deadlock::Edges;
pub(crate) use self::mode::Mode;
pub(crate) use self::runs::Run;
use self::runs::Runs;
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
const BYTES_MAX: usize = 1 << 30;
/// A memory limit lowers [`BYTES_MAX`] no further than this.
const BYTES_MIN: usize = 16 << 20;
/// What a transaction may lock even when others have reached the limit.
const GUARANTEED_BYTES: usize = 256 << 10;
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

/// It counts only while its group has an owner.
#[derive(Clone, Copy)]
struct Grant {
    group: GroupId,
    mode: Mode,
}

struct Group {
    id: GroupId,
    savepoint: u64,
    /// Never empty. A run is listed by its first key.
    keys: Vec<Key>,
    bytes: usize,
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
    runs: Runs,
    waiters: BTreeMap<TransactionId, Waiter>,
    /// In the order of arrival. None is empty.
    queues: BTreeMap<Key, Vec<TransactionId>>,
    /// The keys of released groups.
    garbage: Vec<Vec<Key>>,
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
    pub(crate) fn try_acquire(&mut self, claim: Claim<'_>, limits: LockLimits) -> Result<bool> {
        let mut is_blocked = false;
        let mut is_held = false;
        let mut skips_queue = false;
        for (holder, mode) in self.holders(claim.key) {
            let is_own = holder == claim.id;
            is_held |= is_own && mode.covers(claim.mode);
            is_blocked |= !is_own && mode.conflicts_with(claim.mode);
            // An upgrade skips the queue, where others may be waiting for its weaker lock.
            skips_queue |= is_own || claim.is_for_row;
        }
        if is_held {
            debug_assert!(!is_blocked, "two transactions hold conflicting locks");
            return Ok(true);
        }
        if is_blocked || (!skips_queue && self.must_queue(claim)) {
            return Ok(false);
        }

        let key = Key::from(claim.key);
        let group = self.add_to_group(claim.id, &key, 0, limits)?;
        // Most keys have only one holder.
        let grants = self
            .grants
            .entry(key)
            .or_insert_with(|| Vec::with_capacity(1));
        grants.push(Grant {
            group,
            mode: claim.mode,
        });
        Ok(true)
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
        run: Run,
        mode: Mode,
        limits: LockLimits,
    ) -> Result<bool> {
        let span = (Bound::Included(run.first()), Bound::Included(run.last()));
        // Released locks that have not been swept count too, which only costs the shortcut.
        if self.grants.range::<[u8], _>(span).next().is_some()
            || self.runs.overlaps(&run)
            || self.queues.range::<[u8], _>(span).next().is_some()
        {
            return Ok(false);
        }
        let group = self.add_to_group(id, &Key::from(run.first()), run.bytes(), limits)?;
        self.runs.insert(run, Grant { group, mode });
        Ok(true)
    }

    /// Charges a new lock to the transaction's group for the savepoint.
    fn add_to_group(
        &mut self,
        id: TransactionId,
        key: &Key,
        run_bytes: usize,
        limits: LockLimits,
    ) -> Result<GroupId> {
        let groups = self
            .transactions
            .get_mut(&id)
            .expect("the transaction is registered");
        let bytes_max = limits.bytes_max.clamp(BYTES_MIN, BYTES_MAX);
        if self.bytes >= bytes_max {
            let held_bytes: usize = groups.iter().map(|group| group.bytes).sum();
            if held_bytes >= GUARANTEED_BYTES {
                return Err(Error::too_large(format!(
                    "row locks exceed {} MiB; change fewer rows in one transaction",
                    bytes_max >> 20
                )));
            }
        }

        if groups
            .last()
            .is_none_or(|last| last.savepoint < limits.savepoint)
        {
            self.last_group += 1;
            self.owners.insert(self.last_group, id);
            groups.push(Group {
                id: self.last_group,
                savepoint: limits.savepoint,
                keys: Vec::new(),
                bytes: 0,
            });
        }
        let group = groups.last_mut().expect("the transaction has a group");
        let bytes = LOCK_BYTES + key.len() + run_bytes;
        self.bytes += bytes;
        group.bytes += bytes;
        group.keys.push(key.clone());
        Ok(group.id)
    }

    fn holders(&self, key: &[u8]) -> impl Iterator<Item = (TransactionId, Mode)> {
        let single_locks = self.grants.get(key).into_iter().flatten();
        let grants = single_locks.chain(self.runs.get(key));
        grants.filter_map(|grant| Some((*self.owners.get(&grant.group)?, grant.mode)))
    }

    /// The transactions other than `id` that hold a conflicting lock.
    pub(crate) fn blockers(
        &self,
        id: TransactionId,
        key: &[u8],
        mode: Mode,
    ) -> impl Iterator<Item = TransactionId> {
        self.holders(key)
            .filter(move |(holder, held)| *holder != id && held.conflicts_with(mode))
            .map(|(holder, _)| holder)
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
        let may_skip_queue = |(holder, mode): (TransactionId, Mode)| {
            holder == claim.id || (claim.is_for_row && !mode.conflicts_with(claim.mode))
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
            !holders.any(|(holder, mode)| holder == id && mode.covers(waiter.mode))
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
            // The sweep would stop at an empty list.
            debug_assert!(!group.keys.is_empty());
            self.garbage.push(group.keys);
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
            if let Some(run) = self.runs.remove_unless(&key, is_held) {
                self.bytes -= run.bytes();
            }
            if let Entry::Occupied(mut grants) = self.grants.entry(key) {
                grants.get_mut().retain(is_held);
                if grants.get().is_empty() {
                    grants.remove();
                }
            }
        }
        let is_unused = self.owners.is_empty() && self.garbage.is_empty();
        debug_assert!(!is_unused || self.bytes == 0, "every lock is freed once");
        !self.garbage.is_empty()
    }
}
