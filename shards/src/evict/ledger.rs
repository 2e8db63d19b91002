//! One memory limit for several shards, so that they evict like a single cache.
//!
//! Each shard publishes its usage and the *rank* of its next victim. It may grow by at most one
//! *quantum* before it reads the ledger again, so most writes only compare two local numbers. A
//! shard that finds the total over the limit assigns the excess as *debt* to the shards with the
//! coldest victims, possibly itself, and admits the write. A debtor evicts until it has paid, or
//! until its victims are no longer among the coldest; the remainder is then reassigned.
//!
//! All values are hints with relaxed ordering. A lost update is corrected by the next shard that
//! adds up the accounts.

use super::{EVICTIONS_PER_CALL_MAX, Eviction};
use crate::collection::LargeId;
use crate::key::Db;
use crate::shard::Shard;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

/// The quanta of all shards add up to `limit / QUANTUM_DIVISOR`, within these bounds per shard.
const QUANTUM_DIVISOR: usize = 1024;
const QUANTUM_BYTES_MIN: usize = 256;
const QUANTUM_BYTES_MAX: usize = 32 << 10;

/// A large excess is assigned in this many parts, so that equally cold shards share it.
const DEBT_PARTS: usize = 64;

/// If debtors fall behind by `limit / LAG_DIVISOR` (at least `LAG_BYTES_MIN`), a writer evicts its
/// own keys regardless of rank. A writer without evictable keys rejects writes at
/// `LAG_REJECT_FACTOR` times that.
const LAG_DIVISOR: usize = 32;
const LAG_BYTES_MIN: usize = 16 << 20;
const LAG_REJECT_FACTOR: usize = 4;

/// Ranks order victims across shards; the highest is evicted first.
const RANK_NONE: u64 = 0;
const RANK_KEY_MIN: u64 = 1;
/// A flushed database is still being freed.
const RANK_FLUSHED: u64 = u64::MAX;

/// Victims whose idle time or TTL differs by less than one part in this many are equally cold.
const RANK_TOLERANCE: u64 = 16;

/// The memory accounts of all shards of a server.
pub struct MemoryLedger {
    accounts: Box<[Account]>,
    /// Writes are being rejected, so no shard may use the rest of its quantum.
    is_exhausted: AtomicBool,
}

/// One shard's published state. Other shards write only `debt_bytes`.
#[derive(Default)]
#[repr(align(128))]
struct Account {
    used_bytes: AtomicUsize,
    debt_bytes: AtomicUsize,
    rank: AtomicU64,
    evictable_keys: AtomicUsize,
    /// Moving average of the size of sampled victims.
    victim_bytes: AtomicUsize,
}

/// A shard's link to the ledger. It moves with the shard during a shard transfer.
pub(crate) struct Membership {
    ledger: Arc<MemoryLedger>,
    index: usize,
    limit_bytes: usize,
    overhead_bytes: usize,
    /// The smallest excess since the total was last within the limit. Growth beyond it shows that
    /// debtors are falling behind.
    excess_bytes_min: usize,
    new_debtors: Vec<usize>,
    /// [`Shard::used_bytes`] at the last [`Shard::sync_ledger`].
    synced_bytes: usize,
}

impl MemoryLedger {
    /// A ledger with an empty account for each shard.
    pub fn new(shard_count: usize) -> MemoryLedger {
        MemoryLedger {
            accounts: (0..shard_count).map(|_| Account::default()).collect(),
            is_exhausted: AtomicBool::new(false),
        }
    }

    fn sum(&self, field: impl Fn(&Account) -> &AtomicUsize) -> usize {
        self.accounts
            .iter()
            .map(|account| field(account).load(Relaxed))
            .sum()
    }
}

impl Membership {
    #[inline]
    fn account(&self) -> &Account {
        &self.ledger.accounts[self.index]
    }

    fn quantum_bytes(&self) -> usize {
        (self.limit_bytes / QUANTUM_DIVISOR / self.ledger.accounts.len())
            .clamp(QUANTUM_BYTES_MIN, QUANTUM_BYTES_MAX)
    }

    fn total_bytes(&self) -> usize {
        self.ledger.sum(|account| &account.used_bytes)
    }

    /// The total once all debts are paid.
    fn projected_bytes(&self) -> usize {
        self.total_bytes()
            .saturating_sub(self.ledger.sum(|account| &account.debt_bytes))
    }

    fn highest_other_rank(&self) -> u64 {
        let others = self
            .ledger
            .accounts
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != self.index);
        others
            .map(|(_, account)| account.rank.load(Relaxed))
            .max()
            .unwrap_or(RANK_NONE)
    }
}

impl Eviction {
    /// Converts a victim's score to a rank. Idle times become timestamps, so that ranks published
    /// at different times compare.
    pub(super) fn rank(self, score: u64, now: u64) -> u64 {
        match self {
            Eviction::AllKeysLru | Eviction::VolatileLru => {
                RANK_FLUSHED - 1 - now.saturating_sub(score)
            }
            Eviction::AllKeysLfu | Eviction::VolatileLfu => RANK_KEY_MIN + score,
            Eviction::VolatileTtl => score.clamp(RANK_KEY_MIN, RANK_FLUSHED - 1),
            Eviction::AllKeysRandom | Eviction::VolatileRandom | Eviction::NoEviction => {
                RANK_KEY_MIN
            }
        }
    }

    /// The lowest rank that counts as equally cold.
    fn rank_floor(self, rank: u64, now: u64) -> u64 {
        if rank <= RANK_KEY_MIN || rank == RANK_FLUSHED {
            return rank;
        }
        let age = if self.counts_uses() {
            (rank - RANK_KEY_MIN) & 0xFFFF
        } else {
            (RANK_FLUSHED - rank).abs_diff(now)
        };
        rank.saturating_sub(age / RANK_TOLERANCE).max(RANK_KEY_MIN)
    }
}

impl Shard {
    /// Makes this shard number `index` of those that share `limit_bytes`; `None` disables the limit
    /// and eviction. `overhead_bytes` is memory outside the shard that counts too. Call it
    /// periodically, because reads change which keys are cold.
    pub fn share_limit(
        &mut self,
        ledger: &Arc<MemoryLedger>,
        index: usize,
        limit_bytes: Option<usize>,
        overhead_bytes: usize,
        now: u64,
    ) {
        let previous = self.membership.take();
        let Some(limit_bytes) = limit_bytes.filter(|_| ledger.accounts.len() > 1) else {
            let account = &ledger.accounts[index];
            account
                .used_bytes
                .store(self.used_bytes() + overhead_bytes, Relaxed);
            account.rank.store(RANK_NONE, Relaxed);
            account.debt_bytes.store(0, Relaxed);
            return self
                .set_memory_budget(limit_bytes.map(|limit| limit.saturating_sub(overhead_bytes)));
        };
        let (excess_bytes_min, new_debtors) = match previous {
            Some(previous) if previous.limit_bytes == limit_bytes => {
                (previous.excess_bytes_min, previous.new_debtors)
            }
            _ => (usize::MAX, Vec::new()),
        };
        let member = Box::new(Membership {
            ledger: ledger.clone(),
            index,
            limit_bytes,
            overhead_bytes,
            excess_bytes_min,
            new_debtors,
            synced_bytes: 0,
        });
        self.publish_usage(&member);
        self.pool.expire_credit();
        self.publish_victim(&member, now);
        self.pace.excess_bytes_min = None;
        self.budget_bytes = Some(0);
        self.membership = Some(member);
    }

    /// Publishes this shard's usage and takes note of its debt. Call it before and after each batch
    /// of commands, and then [`Shard::make_room`] if [`Shard::is_over_budget`].
    pub fn sync_ledger(&mut self, now: u64) {
        let Some(mut member) = self.membership.take() else {
            return;
        };
        member.synced_bytes = self.used_bytes();
        let rank = member.account().rank.load(Relaxed);
        let may_have_first_victim = self.publish_usage(&member) && rank < RANK_KEY_MIN;
        if may_have_first_victim || (rank == RANK_FLUSHED) == self.pending_free.is_empty() {
            self.publish_victim(&member, now);
        }
        let must_check = member.account().debt_bytes.load(Relaxed) > 0
            || member.ledger.is_exhausted.load(Relaxed);
        // Other shards may now use what this one has freed.
        let budget = if must_check {
            0
        } else {
            self.used_bytes() + QUANTUM_BYTES_MAX.min(member.limit_bytes / QUANTUM_DIVISOR)
        };
        self.budget_bytes = self.budget_bytes.min(Some(budget));
        self.membership = Some(member);
    }

    /// Whether [`Shard::sync_ledger`] may have anything to do, provided that only single keys have
    /// changed since its last call.
    #[doc(hidden)]
    #[inline]
    pub fn needs_ledger_sync(&self) -> bool {
        let is_stale = |member: &Membership| {
            member.synced_bytes != self.used_bytes() || member.ledger.is_exhausted.load(Relaxed)
        };
        self.membership.as_deref().is_some_and(is_stale) || self.has_ledger_work()
    }

    /// Takes the index of a shard that was assigned debt. The caller must wake that shard's owner.
    pub fn take_new_debtor(&mut self) -> Option<usize> {
        self.membership.as_mut()?.new_debtors.pop()
    }

    /// Whether there is debt to pay or a debtor to wake.
    #[inline(always)]
    pub fn has_ledger_work(&self) -> bool {
        self.membership.as_ref().is_some_and(|member| {
            !member.new_debtors.is_empty() || member.account().debt_bytes.load(Relaxed) > 0
        })
    }

    /// The slow path of [`Shard::make_room`].
    #[inline(never)]
    pub(super) fn reclaim(&mut self, now: u64) -> bool {
        if self.has_relief() && !self.heap.is_almost_full() {
            self.defer_to_spilling();
            return true;
        }
        if self.awaits_quota_debt() && !self.heap.is_almost_full() {
            return true;
        }
        let Some(mut member) = self.membership.take() else {
            return self.reclaim_alone(now);
        };
        self.budget_bytes = None;
        let has_addresses =
            !self.heap.is_almost_full() || self.evict(RANK_NONE, EVICTIONS_PER_CALL_MAX, now);
        let has_memory = self.balance(&mut member, now);
        if member.ledger.is_exhausted.load(Relaxed) == has_memory {
            member.ledger.is_exhausted.store(!has_memory, Relaxed);
        }
        let grant = member
            .limit_bytes
            .saturating_sub(member.projected_bytes())
            .min(member.quantum_bytes());
        let is_settled = has_memory && member.account().debt_bytes.load(Relaxed) == 0;
        self.budget_bytes = Some(if is_settled {
            self.used_bytes() + grant
        } else {
            0
        });
        self.membership = Some(member);
        has_addresses && has_memory
    }

    /// Evicts nothing, and drops any debt.
    #[cold]
    fn defer_to_spilling(&mut self) {
        self.pace.excess_bytes_min = None;
        let Some(member) = &self.membership else {
            return;
        };
        self.publish_usage(member);
        member.account().debt_bytes.store(0, Relaxed);
        member.ledger.is_exhausted.store(false, Relaxed);
        self.budget_bytes = Some(self.used_bytes() + member.quantum_bytes());
    }

    /// Assigns the excess and pays a slice of this shard's debt. Returns whether a write may
    /// proceed.
    fn balance(&mut self, member: &mut Membership, now: u64) -> bool {
        self.publish_usage(member);
        self.publish_victim(member, now);
        self.assign_debt(member, now);
        // Two shards may have assigned the same excess, or deletions may have removed it.
        let needed =
            (member.total_bytes() + member.quantum_bytes()).saturating_sub(member.limit_bytes);
        let debt = member.account().debt_bytes.load(Relaxed);
        if debt > 0 {
            let floor = self.eviction.rank_floor(member.highest_other_rank(), now);
            let victims_max = self.pace.victims_max(now);
            let freed = self.free_bytes(member, debt.min(needed), floor, victims_max, now);
            let can_continue =
                freed < needed && member.account().rank.load(Relaxed) >= floor.max(RANK_KEY_MIN);
            member
                .account()
                .debt_bytes
                .fetch_sub(if can_continue { freed.min(debt) } else { debt }, Relaxed);
            self.assign_debt(member, now);
        }
        // Read before the total, because a debtor may evict its last key in between.
        let others_can_free = member.highest_other_rank() != RANK_NONE;
        let excess = member.total_bytes().saturating_sub(member.limit_bytes);
        if excess == 0 {
            member.excess_bytes_min = usize::MAX;
            return true;
        }
        member.excess_bytes_min = member.excess_bytes_min.min(excess);
        let (lag, lag_max) = (
            excess - member.excess_bytes_min,
            (member.limit_bytes / LAG_DIVISOR).max(LAG_BYTES_MIN),
        );
        let can_free = member.account().rank.load(Relaxed) != RANK_NONE;
        if can_free && lag > lag_max {
            self.free_bytes(member, lag - lag_max, RANK_NONE, usize::MAX, now);
        }
        member.overhead_bytes < member.limit_bytes
            && (can_free || (others_can_free && lag <= lag_max * LAG_REJECT_FACTOR))
    }

    /// Evicts victims of rank `floor` or higher, up to `bytes` and `victims_max`. Returns the bytes
    /// freed.
    fn free_bytes(
        &mut self,
        member: &Membership,
        bytes: usize,
        floor: u64,
        victims_max: usize,
        now: u64,
    ) -> usize {
        let before = self.retained_bytes();
        self.budget_bytes = Some(before.saturating_sub(bytes));
        self.evict(floor, victims_max, now);
        self.publish_usage(member);
        self.publish_victim(member, now);
        before.saturating_sub(self.retained_bytes())
    }

    /// Distributes the unassigned excess over the coldest shards, so that each of their keys is
    /// equally likely to be evicted.
    fn assign_debt(&mut self, member: &mut Membership, now: u64) {
        let excess = member.projected_bytes().saturating_sub(member.limit_bytes);
        if excess == 0 {
            return;
        }
        let highest = member
            .highest_other_rank()
            .max(member.account().rank.load(Relaxed));
        let floor = self.eviction.rank_floor(highest, now).max(RANK_KEY_MIN);
        let part = excess.div_ceil(DEBT_PARTS).max(member.quantum_bytes());
        let (mut total_weight, mut debtors) = (0, Vec::new());
        for (index, account) in member
            .ledger
            .accounts
            .iter()
            .enumerate()
            .filter(|(_, account)| account.rank.load(Relaxed) >= floor)
        {
            let victims_per_part = part.div_ceil(account.victim_bytes.load(Relaxed).max(1));
            total_weight += 1 + account.evictable_keys.load(Relaxed) * (part / victims_per_part);
            debtors.push((total_weight, index));
        }
        if debtors.is_empty() {
            return;
        }
        for _ in 0..excess.div_ceil(part) {
            let draw = (self.rng.next() % total_weight as u64) as usize;
            let (_, index) = debtors[debtors.partition_point(|(weight, _)| *weight <= draw)];
            let had_debt = member.ledger.accounts[index]
                .debt_bytes
                .fetch_add(part, Relaxed)
                > 0;
            if !had_debt && index != member.index && !member.new_debtors.contains(&index) {
                member.new_debtors.push(index);
            }
        }
    }

    /// The memory left under the limit of all shards, negative above it. `None` without a limit.
    #[doc(hidden)]
    pub fn free_bytes_under_limit(&self) -> Option<isize> {
        let Some(member) = &self.membership else {
            return Some(self.budget_bytes? as isize - self.retained_bytes() as isize);
        };
        let others = member
            .total_bytes()
            .saturating_sub(member.account().used_bytes.load(Relaxed));
        Some(
            member.limit_bytes as isize
                - (others + member.overhead_bytes + self.retained_bytes()) as isize,
        )
    }

    /// Whether a key may be evicted at the quota of a database or, given `None`, at the server's
    /// limit.
    #[doc(hidden)]
    pub fn can_evict(&self, db: Option<Db>) -> bool {
        let Some(db) = db else {
            return self.evictable_keys() > 0 || self.has_relief();
        };
        let (keyspace, eviction) = (&self.dbs[usize::from(db.0)], self.eviction_of(db));
        eviction != Eviction::NoEviction
            && if eviction.spares_lasting() {
                keyspace.timed() > 0
            } else {
                keyspace.len() > 0
            }
    }

    /// Used memory without deleted collections that are still being freed, the stores' uncharged
    /// memory and what is about to be spilled.
    #[inline(always)]
    pub(crate) fn retained_bytes(&self) -> usize {
        self.used_bytes().saturating_sub(
            self.larges.removed_bytes()
                + self.stores().uncharged_bytes()
                + self.disk_credit_bytes(),
        )
    }

    /// Returns whether the usage changed.
    fn publish_usage(&self, member: &Membership) -> bool {
        let (published, bytes) = (
            &member.account().used_bytes,
            self.retained_bytes() + member.overhead_bytes,
        );
        let has_changed = published.load(Relaxed) != bytes;
        if has_changed {
            published.store(bytes, Relaxed);
        }
        has_changed
    }

    /// Samples the next victim without evicting it.
    fn publish_victim(&mut self, member: &Membership, now: u64) {
        let (account, keys) = (member.account(), self.evictable_keys());
        let mut rank = RANK_NONE;
        if keys > 0
            && let Some(victim) = self.next_victim(None, now)
        {
            let record = self.raw_record(victim.entry.handle);
            let element_bytes = if record.tag().is_large() {
                self.larges.get(LargeId::of(record)).element_bytes()
            } else {
                0
            };
            let bytes = self.heap.bytes_of(victim.entry.handle) + element_bytes;
            let mean = account.victim_bytes.load(Relaxed);
            account.victim_bytes.store(
                if mean == 0 {
                    bytes
                } else {
                    (7 * mean + bytes) / 8
                },
                Relaxed,
            );
            rank = self.eviction.rank(victim.score, now);
            self.return_to_pool(&victim);
        }
        account.evictable_keys.store(keys, Relaxed);
        account.rank.store(
            if self.pending_free.is_empty() {
                rank
            } else {
                RANK_FLUSHED
            },
            Relaxed,
        );
    }

    fn evictable_keys(&self) -> usize {
        if self.eviction == Eviction::NoEviction {
            return 0;
        }
        let counts =
            self.dbs
                .iter()
                .zip(0..)
                .map(|(keyspace, db)| match self.eviction_of(Db(db)) {
                    Eviction::NoEviction => 0,
                    own if own.spares_lasting() || self.eviction.spares_lasting() => {
                        keyspace.timed()
                    }
                    _ => keyspace.len(),
                });
        counts.sum()
    }
}

#[cfg(test)]
mod tests;
