//! Key locks with PostgreSQL's four row-lock modes, FIFO queues and deadlock detection.
//!
//! The locks that a transaction takes between two savepoints form a group. Releasing a group only
//! removes it from `owners`, so that any number of locks is released at once. Their entries are
//! swept in slices.

use crate::BATCH_KEYS_MAX;
use crate::layout::TransactionId;
use crate::lock_runs::{Run, Runs};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use store::{Error, Result, Revision};

pub(crate) const TRANSACTIONS_MAX: usize = 65_536;
const BYTES_MAX: usize = 1 << 30;
/// A memory limit lowers [`BYTES_MAX`] no further than this.
const BYTES_MIN: usize = 16 << 20;
/// What a transaction may lock even when others have reached the limit.
const GUARANTEED_BYTES: usize = 256 << 10;
/// Estimated memory of a lock beside its key.
const LOCK_BYTES: usize = 192;
/// A waiter that has not repeated its request for this long is ignored.
const WAITER_TIMEOUT_MS: u64 = 2000;

type Key = Arc<[u8]>;
type GroupId = u64;

/// From weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

impl Mode {
    fn conflicts_with(self, other: Mode) -> bool {
        matches!(
            (self.min(other), self.max(other)),
            (_, Mode::Update) | (Mode::Share | Mode::NoKeyUpdate, Mode::NoKeyUpdate)
        )
    }
}

/// A transaction's request for one lock.
#[derive(Clone, Copy)]
pub(crate) struct Claim<'a> {
    pub(crate) id: TransactionId,
    pub(crate) key: &'a [u8],
    pub(crate) mode: Mode,
    pub(crate) now: u64,
}

struct Group {
    id: GroupId,
    savepoint: u64,
    /// A run is listed by its first key.
    keys: Vec<Key>,
    bytes: usize,
}

struct Waiter {
    key: Key,
    mode: Mode,
    seen_ms: u64,
    /// The snapshot in which the row was found.
    snapshot: Option<Revision>,
}

#[derive(Default)]
pub(crate) struct LockTable {
    transactions: BTreeMap<TransactionId, Vec<Group>>,
    owners: BTreeMap<GroupId, TransactionId>,
    grants: BTreeMap<Key, Vec<(GroupId, Mode)>>,
    runs: Runs<(GroupId, Mode)>,
    waiters: BTreeMap<TransactionId, Waiter>,
    queues: BTreeMap<Key, Vec<TransactionId>>,
    /// The keys of released groups.
    garbage: Vec<Vec<Key>>,
    last_group: GroupId,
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
        self.transactions
            .range(TransactionId { client, number: 0 }..)
            .map(|(id, _)| *id)
            .take_while(|id| id.client == client)
            .collect()
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Grants the lock if nothing is in its way. The transaction must be registered. `bytes_max` is
    /// what the memory limits allow.
    pub(crate) fn try_acquire(
        &mut self,
        claim: Claim<'_>,
        savepoint: u64,
        bytes_max: usize,
    ) -> Result<bool> {
        let (mut held, mut is_blocked) = (None, false);
        for (id, mode) in self.holders(claim.key) {
            if id == claim.id {
                held = held.max(Some(mode))
            } else {
                is_blocked |= mode.conflicts_with(claim.mode)
            }
        }
        if held >= Some(claim.mode) {
            return Ok(true);
        }
        // An upgrade skips the queue, and so does a request that would otherwise deadlock in it.
        let must_queue = || {
            held.is_none()
                && self.queued_before(claim).next().is_some()
                && !self.closes_cycle(claim, true)
        };
        if is_blocked || must_queue() {
            return Ok(false);
        }
        let (group, key) = self.add_to_group(claim, savepoint, 0, bytes_max)?;
        self.grants
            .entry(key)
            .or_insert_with(|| Vec::with_capacity(1))
            .push((group, claim.mode));
        Ok(true)
    }

    /// Locks all keys of a run, unless any key from its first to its last has a lock or a queue.
    /// The claim's own key is ignored.
    pub(crate) fn try_acquire_run(
        &mut self,
        claim: Claim<'_>,
        run: Run,
        savepoint: u64,
        bytes_max: usize,
    ) -> Result<bool> {
        let span = (Bound::Included(run.first()), Bound::Included(run.last()));
        let has_locks =
            self.grants.range::<[u8], _>(span).next().is_some() || self.runs.overlaps(&run);
        if has_locks || self.queues.range::<[u8], _>(span).next().is_some() {
            return Ok(false);
        }
        let (group, _) = self.add_to_group(
            Claim {
                key: run.first(),
                ..claim
            },
            savepoint,
            run.bytes(),
            bytes_max,
        )?;
        self.runs.insert(run, (group, claim.mode));
        Ok(true)
    }

    fn add_to_group(
        &mut self,
        claim: Claim<'_>,
        savepoint: u64,
        extra_bytes: usize,
        bytes_max: usize,
    ) -> Result<(GroupId, Key)> {
        let groups = self
            .transactions
            .get_mut(&claim.id)
            .expect("the transaction is registered");
        let bytes_max = bytes_max.clamp(BYTES_MIN, BYTES_MAX);
        if self.bytes >= bytes_max
            && groups.iter().map(|group| group.bytes).sum::<usize>() >= GUARANTEED_BYTES
        {
            return Err(Error::too_large(format!(
                "row locks exceed {} MiB; change fewer rows in one transaction",
                bytes_max >> 20
            )));
        }
        if groups
            .last()
            .is_none_or(|group| group.savepoint < savepoint)
        {
            self.last_group += 1;
            self.owners.insert(self.last_group, claim.id);
            groups.push(Group {
                id: self.last_group,
                savepoint,
                keys: Vec::new(),
                bytes: 0,
            });
        }
        let (group, key) = (
            groups.last_mut().expect("a group was just added"),
            Key::from(claim.key),
        );
        self.bytes += LOCK_BYTES + key.len() + extra_bytes;
        group.bytes += LOCK_BYTES + key.len() + extra_bytes;
        group.keys.push(key.clone());
        Ok((group.id, key))
    }

    /// Whether another transaction holds a conflicting lock.
    pub(crate) fn is_blocked(&self, claim: Claim<'_>) -> bool {
        self.blockers(claim).next().is_some()
    }

    /// The snapshot that was passed to the transaction's current [`LockTable::wait`].
    pub(crate) fn snapshot_before_wait(&self, id: TransactionId) -> Option<Revision> {
        self.waiters.get(&id)?.snapshot
    }

    /// Joins the key's queue or stays in it. Fails if the wait could never end.
    pub(crate) fn wait(&mut self, claim: Claim<'_>, snapshot: Option<Revision>) -> Result<()> {
        if self
            .claim_of(claim.id, claim.now)
            .is_none_or(|known| (known.key, known.mode) != (claim.key, claim.mode))
        {
            self.stop_waiting(claim.id);
            if self.closes_cycle(claim, false) {
                return Err(Error::new("DEADLOCK", "deadlock detected"));
            }
            self.queues
                .entry(claim.key.into())
                .or_default()
                .push(claim.id);
        }
        self.waiters.insert(
            claim.id,
            Waiter {
                key: claim.key.into(),
                mode: claim.mode,
                seen_ms: claim.now,
                snapshot,
            },
        );
        Ok(())
    }

    /// Each waiter with the holders in its way. One that only waits its turn has the first in its
    /// way in the queue.
    pub(crate) fn waits(&self, now: u64) -> impl Iterator<Item = (TransactionId, TransactionId)> {
        self.waiters
            .keys()
            .filter_map(move |id| self.claim_of(*id, now))
            .flat_map(|claim| {
                let queued = self
                    .queued_before(claim)
                    .take(usize::from(!self.is_blocked(claim)));
                self.blockers(claim)
                    .chain(queued)
                    .map(move |other| (claim.id, other))
            })
    }

    pub(crate) fn is_waiting(&self, id: TransactionId) -> bool {
        self.waiters.contains_key(&id)
    }

    pub(crate) fn stop_waiting(&mut self, id: TransactionId) {
        if let Some(Waiter { key, .. }) = self.waiters.remove(&id)
            && let Some(queue) = self.queues.get_mut(&key)
        {
            queue.retain(|other| *other != id);
            if queue.is_empty() {
                self.queues.remove(&key);
            }
        }
    }

    /// Releases the locks taken since a savepoint. Zero also removes the transaction.
    pub(crate) fn release(&mut self, id: TransactionId, savepoint: u64) {
        self.stop_waiting(id);
        let Some(groups) = self.transactions.get_mut(&id) else {
            return;
        };
        while let Some(group) = groups.pop_if(|group| group.savepoint >= savepoint) {
            self.owners.remove(&group.id);
            self.garbage.push(group.keys);
        }
        if savepoint == 0 {
            self.transactions.remove(&id);
        }
        self.sweep();
    }

    /// Frees some released locks. Returns whether more are left.
    pub(crate) fn sweep(&mut self) -> bool {
        for _ in 0..2 * BATCH_KEYS_MAX {
            let Some(key) = self.garbage.last_mut().and_then(Vec::pop) else {
                break;
            };
            self.garbage.pop_if(|keys| keys.is_empty());
            let is_held = |(group, _): &(GroupId, Mode)| self.owners.contains_key(group);
            self.bytes -= LOCK_BYTES
                + key.len()
                + self
                    .runs
                    .remove_if(&key, |grant| !is_held(grant))
                    .map_or(0, |run| run.bytes());
            if let Entry::Occupied(mut grants) = self.grants.entry(key) {
                grants.get_mut().retain(is_held);
                if grants.get().is_empty() {
                    grants.remove();
                }
            }
        }
        !self.garbage.is_empty()
    }

    /// Whether the claim waits, directly or not, for its own transaction.
    fn closes_cycle(&self, claim: Claim<'_>, through_queues: bool) -> bool {
        let (mut pending, mut seen) = (vec![claim], BTreeSet::new());
        while let Some(next) = pending.pop() {
            for id in self.blockers(next).chain(
                through_queues
                    .then(|| self.queued_before(next))
                    .into_iter()
                    .flatten(),
            ) {
                if id == claim.id {
                    return true;
                }
                if seen.insert(id) {
                    pending.extend(self.claim_of(id, claim.now));
                }
            }
        }
        false
    }

    fn claim_of(&self, id: TransactionId, now: u64) -> Option<Claim<'_>> {
        let waiter = self
            .waiters
            .get(&id)
            .filter(|waiter| now < waiter.seen_ms + WAITER_TIMEOUT_MS)?;
        Some(Claim {
            id,
            key: &waiter.key,
            mode: waiter.mode,
            now,
        })
    }

    fn holders(&self, key: &[u8]) -> impl Iterator<Item = (TransactionId, Mode)> {
        let grants = self
            .grants
            .get(key)
            .into_iter()
            .flatten()
            .chain(self.runs.get(key));
        grants.filter_map(|(group, mode)| Some((*self.owners.get(group)?, *mode)))
    }

    pub(crate) fn blockers(&self, claim: Claim<'_>) -> impl Iterator<Item = TransactionId> {
        self.holders(claim.key)
            .filter(move |(id, mode)| *id != claim.id && mode.conflicts_with(claim.mode))
            .map(|(id, _)| id)
    }

    fn queued_before(&self, claim: Claim<'_>) -> impl Iterator<Item = TransactionId> {
        let earlier = self
            .queues
            .get(claim.key)
            .into_iter()
            .flatten()
            .copied()
            .take_while(move |id| *id != claim.id);
        earlier.filter(move |id| {
            self.claim_of(*id, claim.now)
                .is_some_and(|other| other.mode.conflicts_with(claim.mode))
        })
    }
}
