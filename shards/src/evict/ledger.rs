//! One memory limit for several shards, so that they evict like a single cache.
//!
//! Each shard publishes its usage and the *rank* of its next victim. It may grow by at most one
//! *quantum* before it reads the ledger again, so most writes only compare two local numbers. A
//! shard that finds the total over the limit assigns the excess as *debt* to the shards with the
//! coldest victims, possibly itself, and admits the write. A debtor evicts until it has paid, or
//! until its victims are no longer among the coldest; the remainder is then reassigned.
//!
//! This file has the shared accounts, and [`super::balance`] the steps that a shard takes.
//!
//! All values are hints with relaxed ordering. A lost update is corrected by the next shard that
//! adds up the accounts. That reads a cache line of every other core, so a shard makes all of its
//! decisions from one [`OtherShards`], and reads the accounts again only after it has evicted.

use super::shares::ShareLedger;
use super::{Eviction, Shares, Victim};
use crate::rng::Rng;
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
/// own keys regardless of rank.
const LAG_DIVISOR: usize = 32;
const LAG_BYTES_MIN: usize = 16 << 20;

/// Ranks order victims across shards; the highest is evicted first.
pub(super) const RANK_NONE: u64 = 0;
/// A key outside the [`Target`](super::Target), however cold it is.
pub(super) const RANK_LAST_RESORT: u64 = 1;
pub(super) const RANK_KEY_MIN: u64 = 2;
/// A flushed database is still being freed.
pub(super) const RANK_FLUSHED: u64 = u64::MAX;

/// Victims whose idle time or TTL differs by less than one part in this many are equally cold.
const RANK_TOLERANCE: u64 = 16;

/// The newest victim has one part in this many of the mean victim size.
const VICTIM_SIZE_SMOOTHING: usize = 8;

/// The memory accounts of all shards of a server.
pub struct MemoryLedger {
    accounts: Box<[Account]>,
    /// Writes are being rejected, so no shard may use the rest of its quantum.
    is_exhausted: AtomicBool,
    shares: Arc<ShareLedger>,
    #[cfg(test)]
    scan_count: AtomicUsize,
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

/// The accounts of all shards but one, added up in one scan.
pub(super) struct OtherShards {
    used_bytes: usize,
    /// Includes what the shard has assigned to them since the scan.
    debt_bytes: usize,
    highest_rank: u64,
}

impl OtherShards {
    /// The rank of their coldest victim.
    pub(super) fn highest_rank(&self) -> u64 {
        self.highest_rank
    }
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
    /// The shard's used bytes at its last [`super::sync_ledger`].
    synced_bytes: usize,
}

impl MemoryLedger {
    /// A ledger with an empty account for each shard.
    pub fn new(shard_count: usize) -> MemoryLedger {
        MemoryLedger {
            accounts: (0..shard_count).map(|_| Account::default()).collect(),
            is_exhausted: AtomicBool::new(false),
            shares: Arc::default(),
            #[cfg(test)]
            scan_count: AtomicUsize::new(0),
        }
    }

    pub(super) fn shard_count(&self) -> usize {
        self.accounts.len()
    }

    /// Links the [`Shares`] of shard number `index` with those of the others.
    pub(crate) fn link_shares(&self, shares: &mut Shares, index: usize, limit_bytes: usize) {
        shares.join(&self.shares, (index, self.shard_count()), limit_bytes);
    }

    /// Publishes the usage of a shard that does not share a limit. It takes no debt.
    pub(super) fn publish_alone(&self, index: usize, used_bytes: usize) {
        let account = &self.accounts[index];
        account.used_bytes.store(used_bytes, Relaxed);
        account.rank.store(RANK_NONE, Relaxed);
        account.debt_bytes.store(0, Relaxed);
    }

    /// Every account with its index.
    fn scan(&self) -> impl Iterator<Item = (usize, &Account)> {
        #[cfg(test)]
        self.scan_count.fetch_add(1, Relaxed);
        self.accounts.iter().enumerate()
    }
}

// The shard's own account.
impl Membership {
    /// Continues `previous` if the limit is the same.
    pub(super) fn new(
        ledger: &Arc<MemoryLedger>,
        index: usize,
        limit_bytes: usize,
        overhead_bytes: usize,
        previous: Option<Box<Membership>>,
    ) -> Membership {
        let mut member = Membership {
            ledger: ledger.clone(),
            index,
            limit_bytes,
            overhead_bytes,
            excess_bytes_min: usize::MAX,
            new_debtors: Vec::new(),
            synced_bytes: 0,
        };
        if let Some(previous) = previous
            && previous.limit_bytes == limit_bytes
        {
            member.excess_bytes_min = previous.excess_bytes_min;
            member.new_debtors = previous.new_debtors;
        }
        member
    }

    #[inline]
    fn account(&self) -> &Account {
        &self.ledger.accounts[self.index]
    }

    /// Whether the shard has changed since it last read the ledger, or writes are being rejected.
    #[inline(always)]
    pub(crate) fn is_stale(&self, used_bytes: usize) -> bool {
        self.synced_bytes != used_bytes || self.ledger.is_exhausted.load(Relaxed)
    }

    pub(super) fn set_synced_bytes(&mut self, used_bytes: usize) {
        self.synced_bytes = used_bytes;
    }

    /// Whether there is debt to pay or a debtor to wake.
    #[inline(always)]
    pub(crate) fn has_work(&self) -> bool {
        !self.new_debtors.is_empty() || self.account().debt_bytes.load(Relaxed) > 0
    }

    #[inline]
    pub(super) fn take_new_debtor(&mut self) -> Option<usize> {
        self.new_debtors.pop()
    }

    #[inline]
    pub(super) fn debt_bytes(&self) -> usize {
        self.account().debt_bytes.load(Relaxed)
    }

    pub(super) fn reduce_debt(&self, bytes: usize) {
        self.account().debt_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Drops the shard's debt, and lets all shards accept writes.
    pub(super) fn cancel_debt(&self) {
        self.account().debt_bytes.store(0, Relaxed);
        self.ledger.is_exhausted.store(false, Relaxed);
    }

    /// The published rank of the shard's next victim.
    #[inline]
    pub(super) fn rank(&self) -> u64 {
        self.account().rank.load(Relaxed)
    }

    /// Returns whether the usage changed.
    #[inline]
    pub(super) fn publish_usage(&self, retained_bytes: usize) -> bool {
        let published = &self.account().used_bytes;
        let bytes = retained_bytes + self.overhead_bytes;
        // A needless store would take the cache line from the shards that read it.
        let has_changed = published.load(Relaxed) != bytes;
        if has_changed {
            published.store(bytes, Relaxed);
        }
        has_changed
    }

    pub(super) fn publish_victim_bytes(&self, bytes: usize) {
        let published = &self.account().victim_bytes;
        let mean = match published.load(Relaxed) {
            0 => bytes,
            mean => ((VICTIM_SIZE_SMOOTHING - 1) * mean + bytes) / VICTIM_SIZE_SMOOTHING,
        };
        published.store(mean, Relaxed);
    }

    pub(super) fn publish_rank(&self, rank: u64, evictable_keys: usize) {
        let account = self.account();
        account.evictable_keys.store(evictable_keys, Relaxed);
        account.rank.store(rank, Relaxed);
    }
}

// All shards together.
impl Membership {
    pub(super) fn read_others(&self) -> OtherShards {
        let mut others = OtherShards {
            used_bytes: 0,
            debt_bytes: 0,
            highest_rank: RANK_NONE,
        };
        for (_, account) in self.ledger.scan().filter(|(index, _)| *index != self.index) {
            // The rank comes first. A debtor may evict its last key in between, and must not then
            // appear both over the limit and unable to evict.
            others.highest_rank = others.highest_rank.max(account.rank.load(Relaxed));
            others.used_bytes += account.used_bytes.load(Relaxed);
            others.debt_bytes += account.debt_bytes.load(Relaxed);
        }
        others
    }

    pub(super) fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// Lets shards that had only last resorts be assigned debt, so that they look again.
    pub(super) fn raise_last_resorts(&self) {
        for (_, Account { rank, .. }) in self.ledger.scan() {
            // On failure the shard has another rank, which stays.
            let _ = rank.compare_exchange(RANK_LAST_RESORT, RANK_KEY_MIN, Relaxed, Relaxed);
        }
    }

    #[inline]
    pub(super) fn is_exhausted(&self) -> bool {
        self.ledger.is_exhausted.load(Relaxed)
    }

    pub(super) fn set_exhausted(&self, is_exhausted: bool) {
        // Every shard reads this flag often, so it is written only when it changes.
        if self.is_exhausted() != is_exhausted {
            self.ledger.is_exhausted.store(is_exhausted, Relaxed);
        }
    }

    /// Whether the memory outside the shard leaves any for data.
    pub(super) fn has_capacity_for_data(&self) -> bool {
        self.overhead_bytes < self.limit_bytes
    }

    /// The memory left under the limit, negative above it, with this shard's current usage.
    pub(super) fn free_bytes(&self, retained_bytes: usize) -> isize {
        let others_bytes = self.read_others().used_bytes;
        self.limit_bytes as isize - (others_bytes + self.overhead_bytes + retained_bytes) as isize
    }

    pub(super) fn quantum_bytes(&self) -> usize {
        (self.limit_bytes / QUANTUM_DIVISOR / self.ledger.accounts.len())
            .clamp(QUANTUM_BYTES_MIN, QUANTUM_BYTES_MAX)
    }

    /// At least any shard's quantum, and cheaper to compute.
    pub(super) fn quantum_bytes_max(&self) -> usize {
        QUANTUM_BYTES_MAX.min(self.limit_bytes / QUANTUM_DIVISOR)
    }

    /// How much the shard may grow before it reads the ledger again.
    pub(super) fn grant_bytes(&self, others: &OtherShards) -> usize {
        let free_bytes = self
            .limit_bytes
            .saturating_sub(self.projected_bytes(others));
        free_bytes.min(self.quantum_bytes())
    }

    /// What must be freed for one quantum to fit under the limit.
    pub(super) fn needed_bytes(&self, others: &OtherShards) -> usize {
        (self.total_bytes(others) + self.quantum_bytes()).saturating_sub(self.limit_bytes)
    }

    /// By how much the excess has grown since it was smallest. `None` if there is no excess.
    pub(super) fn measure_lag_bytes(&mut self, others: &OtherShards) -> Option<usize> {
        let excess_bytes = self.total_bytes(others).saturating_sub(self.limit_bytes);
        if excess_bytes == 0 {
            self.excess_bytes_min = usize::MAX;
            return None;
        }
        self.excess_bytes_min = self.excess_bytes_min.min(excess_bytes);
        Some(excess_bytes - self.excess_bytes_min)
    }

    pub(super) fn lag_bytes_max(&self) -> usize {
        (self.limit_bytes / LAG_DIVISOR).max(LAG_BYTES_MIN)
    }

    fn total_bytes(&self, others: &OtherShards) -> usize {
        others.used_bytes + self.account().used_bytes.load(Relaxed)
    }

    /// The total once all debts are paid.
    fn projected_bytes(&self, others: &OtherShards) -> usize {
        self.total_bytes(others)
            .saturating_sub(others.debt_bytes + self.debt_bytes())
    }

    /// Distributes the unassigned excess over the coldest shards, so that each of their keys is
    /// equally likely to be evicted.
    pub(super) fn assign_debt(
        &mut self,
        others: &mut OtherShards,
        eviction: Eviction,
        rng: &mut Rng,
        now: u64,
    ) {
        let excess = self
            .projected_bytes(others)
            .saturating_sub(self.limit_bytes);
        if excess == 0 {
            return;
        }
        let highest = others.highest_rank.max(self.rank());
        let floor = eviction.rank_floor(highest, now).max(RANK_LAST_RESORT);
        let part = excess.div_ceil(DEBT_PARTS).max(self.quantum_bytes());

        // Each candidate with the sum of the weights up to and including its own.
        let mut debtors = Vec::new();
        let mut total_weight = 0;
        for (index, account) in self.ledger.scan() {
            if account.rank.load(Relaxed) < floor {
                continue;
            }
            let victims_per_part = part.div_ceil(account.victim_bytes.load(Relaxed).max(1));
            total_weight += 1 + account.evictable_keys.load(Relaxed) * (part / victims_per_part);
            debtors.push((total_weight, index));
        }
        if debtors.is_empty() {
            return;
        }

        for _ in 0..excess.div_ceil(part) {
            let draw = (rng.next() % total_weight as u64) as usize;
            let (_, index) = debtors[debtors.partition_point(|(weight, _)| *weight <= draw)];
            let earlier_debt = self.ledger.accounts[index]
                .debt_bytes
                .fetch_add(part, Relaxed);
            if index == self.index {
                continue;
            }
            others.debt_bytes += part;
            // A shard that already had debt has been woken for it.
            if earlier_debt == 0 && !self.new_debtors.contains(&index) {
                self.new_debtors.push(index);
            }
        }
    }
}

impl Victim {
    #[inline]
    pub(super) fn rank(&self, eviction: Eviction, now: u64) -> u64 {
        if self.is_last_resort {
            RANK_LAST_RESORT
        } else {
            eviction.rank(self.score, now)
        }
    }
}

impl Eviction {
    /// Converts a victim's score to a rank. Idle times become timestamps, so that ranks published
    /// at different times compare.
    // Inlined, its branches would be prepared before every eviction, even on a single shard.
    #[inline(never)]
    pub(super) fn rank(self, score: u64, now: u64) -> u64 {
        match self {
            Eviction::AllKeysLru
            | Eviction::VolatileLru
            | Eviction::AllKeysAdaptive
            | Eviction::AllKeysLrm
            | Eviction::VolatileLrm => RANK_FLUSHED - 1 - now.saturating_sub(score),
            Eviction::AllKeysLfu | Eviction::VolatileLfu => RANK_KEY_MIN + score,
            Eviction::VolatileTtl => score.clamp(RANK_KEY_MIN, RANK_FLUSHED - 1),
            Eviction::AllKeysRandom | Eviction::VolatileRandom | Eviction::NoEviction => {
                RANK_KEY_MIN
            }
        }
    }

    /// The lowest rank that counts as equally cold.
    pub(super) fn rank_floor(self, rank: u64, now: u64) -> u64 {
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

#[cfg(test)]
mod tests;
