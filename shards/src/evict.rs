//! Eviction when memory is short: the policies, and how much is evicted when.
//!
//! `access` tracks the use of records, `sample` chooses victims, `inbox` exempts undelivered
//! messages, and `ledger` shares one limit between shards.

mod access;
mod history;
mod inbox;
mod ledger;
mod sample;

pub(crate) use access::{AccessClock, AccessTracker};
pub(crate) use history::History;
pub(crate) use ledger::Membership;
pub use ledger::MemoryLedger;
pub(crate) use sample::Pool;

use crate::collection::LargeId;
use crate::key::Db;
use crate::keyspace::Keyspace;
use crate::modified_keys::Fate;
use crate::shard::Shard;
use crate::storage::heap::RECORD_BYTES_MIN;
use crate::storage::record::Record;
use access::Tracking;
use sample::Victim;

/// Redis' eight eviction policies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// Evict nothing, and reject commands that need memory.
    #[default]
    NoEviction,
    /// The least recently used key.
    AllKeysLru,
    /// The least frequently used key.
    AllKeysLfu,
    /// A random key.
    AllKeysRandom,
    /// The least recently used key with a TTL.
    VolatileLru,
    /// The least frequently used key with a TTL.
    VolatileLfu,
    /// A random key with a TTL.
    VolatileRandom,
    /// The key that expires soonest.
    VolatileTtl,
}

impl Eviction {
    /// All policies, in the order in which Redis lists them.
    pub const ALL: [Eviction; 8] = [
        Eviction::VolatileLru,
        Eviction::VolatileLfu,
        Eviction::VolatileRandom,
        Eviction::VolatileTtl,
        Eviction::AllKeysLru,
        Eviction::AllKeysLfu,
        Eviction::AllKeysRandom,
        Eviction::NoEviction,
    ];

    /// The name used by `maxmemory-policy`.
    pub const fn name(self) -> &'static str {
        match self {
            Eviction::NoEviction => "noeviction",
            Eviction::AllKeysLru => "allkeys-lru",
            Eviction::AllKeysLfu => "allkeys-lfu",
            Eviction::AllKeysRandom => "allkeys-random",
            Eviction::VolatileLru => "volatile-lru",
            Eviction::VolatileLfu => "volatile-lfu",
            Eviction::VolatileRandom => "volatile-random",
            Eviction::VolatileTtl => "volatile-ttl",
        }
    }

    /// Looks up a policy by name, ignoring case.
    pub fn named(name: &str) -> Option<Eviction> {
        Eviction::ALL
            .into_iter()
            .find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    /// Whether this is an LFU policy.
    pub fn counts_uses(self) -> bool {
        matches!(self, Eviction::AllKeysLfu | Eviction::VolatileLfu)
    }

    /// Whether only keys with a TTL may be evicted.
    pub fn spares_lasting(self) -> bool {
        matches!(
            self,
            Eviction::VolatileLru
                | Eviction::VolatileLfu
                | Eviction::VolatileRandom
                | Eviction::VolatileTtl
        )
    }

    /// The closest policy that works with the access data, LRU or LFU, that `other` stores in
    /// records.
    pub(crate) fn compatible_with(self, other: Eviction) -> Eviction {
        match (self, other.counts_uses()) {
            (Eviction::AllKeysLru, true) => Eviction::AllKeysLfu,
            (Eviction::VolatileLru, true) => Eviction::VolatileLfu,
            (Eviction::AllKeysLfu, false) => Eviction::AllKeysLru,
            (Eviction::VolatileLfu, false) => Eviction::VolatileLru,
            _ => self,
        }
    }

    fn is_random(self) -> bool {
        matches!(self, Eviction::AllKeysRandom | Eviction::VolatileRandom)
    }
}

impl Eviction {
    /// The policy names, in the order of [`Eviction::ALL`].
    pub const NAMES: [&'static str; 8] = {
        let mut names = [""; 8];
        let mut index = 0;
        while index < names.len() {
            names[index] = Eviction::ALL[index].name();
            index += 1;
        }
        names
    };
}

/// The growth and decay of the LFU counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lfu {
    /// `lfu-log-factor`: higher values need more accesses to saturate the counter.
    pub log_factor: u32,
    /// `lfu-decay-time`: idle minutes per decrement of the counter; zero disables decay.
    pub decay_minutes: u32,
}

impl Default for Lfu {
    fn default() -> Lfu {
        Lfu {
            log_factor: 10,
            decay_minutes: 1,
        }
    }
}

/// Evictions per tick or millisecond, up to 0.7 ms of CPU when the sampled keys are not in the
/// CPU's cache.
const EVICTIONS_PER_ITERATION: usize = 512;
/// An eviction under a volatile policy counts as this many, because it samples more keys.
const VOLATILE_EVICTION_COST: usize = 2;
/// What one command may evict of those, and what it may evict even if none are left.
const EVICTIONS_PER_CALL_MAX: usize = 128;
const EVICTIONS_PER_CALL_MIN: usize = 4;
/// Once writes have outrun eviction by `budget / LAG_DIVISOR`, each evicts as much as it added,
/// however long that takes.
const LAG_DIVISOR: usize = 16;
/// Eviction frees this much more than it must, so that small writes share its fixed cost.
const SLACK_DIVISOR: usize = 8192;
const SLACK_BYTES_MAX: usize = 512;
/// Wheel entries swept per eviction while a sweep is running, so that it keeps up with them.
const SWEEP_PER_EVICTION: usize = 16;
/// Records of flushed databases that are freed before anything is evicted, and how many of them
/// cost as much as one eviction.
const FREED_PER_EVICTION: usize = 8;

/// Spreads a large excess over event-loop iterations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// Evictions left at the time `at_ms`.
    allowance: usize,
    at_ms: u64,
    /// The smallest excess since memory was last within the budget. Set while eviction has work
    /// left.
    excess_bytes_min: Option<usize>,
}

impl Pace {
    pub(crate) fn renew(&mut self, now: u64) {
        (self.allowance, self.at_ms) = (EVICTIONS_PER_ITERATION, now);
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.excess_bytes_min.is_some()
    }

    /// How many keys a command may evict now.
    fn victims_max(&mut self, now: u64) -> usize {
        if now != self.at_ms {
            self.renew(now);
        }
        self.allowance
            .clamp(EVICTIONS_PER_CALL_MIN, EVICTIONS_PER_CALL_MAX)
    }
}

/// Expired or evicted keys that have not been reported yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Victims {
    is_enabled: bool,
    /// Each key's database and length. The keys are concatenated in `keys`.
    lens: Vec<(Db, usize)>,
    keys: Vec<u8>,
}

impl Victims {
    pub(crate) fn noted(is_enabled: bool) -> Victims {
        Victims {
            is_enabled,
            ..Victims::default()
        }
    }

    #[inline]
    pub(crate) fn note(&mut self, db: Db, key: &[u8]) {
        if self.is_enabled {
            self.lens.push((db, key.len()));
            self.keys.extend_from_slice(key);
        }
    }

    #[inline]
    pub(crate) fn drain(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        if self.lens.is_empty() {
            return;
        }
        let mut keys = &self.keys[..];
        for (db, len) in self.lens.drain(..) {
            let (key, rest) = keys.split_at(len);
            take(db, key);
            keys = rest;
        }
        self.keys.clear();
    }
}

impl Shard {
    /// Sets whether evicted keys are buffered for [`Shard::drain_victims`]. If enabled, the caller
    /// must drain after every [`Shard::make_room`] and [`Shard::tick`], each of which usually adds
    /// at most a thousand.
    pub fn note_victims(&mut self, noted: bool) {
        self.victims = Victims::noted(noted);
    }

    /// Whether any evicted key, expired key or expired field has yet to be drained.
    #[doc(hidden)]
    #[inline]
    pub fn has_removals(&self) -> bool {
        [&self.victims, &self.expired, &self.expired_fields]
            .iter()
            .any(|removed| !removed.lens.is_empty())
    }

    /// Reports each evicted key once, in order. Evictions must be logged because they depend on
    /// reads, which are not.
    #[inline]
    pub fn drain_victims(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.victims.drain(take);
    }

    /// Sets the memory limit in bytes; `None` for no limit.
    pub fn set_memory_budget(&mut self, bytes: Option<usize>) {
        if self.budget_bytes != bytes {
            // A lower limit is not growth.
            self.pace.excess_bytes_min = self.pace.excess_bytes_min.and(Some(usize::MAX));
        }
        self.budget_bytes = bytes;
    }

    /// Sets the eviction policy. After a switch between LRU and LFU, existing access bits are
    /// reinterpreted and correct themselves with use.
    pub fn set_eviction(&mut self, eviction: Eviction, lfu: Lfu) {
        self.set_policy(
            eviction,
            if eviction.counts_uses() {
                Tracking::Frequency
            } else {
                Tracking::Recency
            },
            lfu,
        );
    }

    /// Sets the `allkeys-adaptive` policy: LRU in which keys that are seldom used age faster.
    /// [`Shard::eviction`] reports it as LRU.
    #[doc(hidden)]
    pub fn set_adaptive_eviction(&mut self) {
        self.set_policy(Eviction::AllKeysLru, Tracking::Adaptive, self.access.lfu);
    }

    fn set_policy(&mut self, eviction: Eviction, tracking: Tracking, lfu: Lfu) {
        (
            self.eviction,
            self.access.tracking,
            self.access.lfu,
            self.pool,
        ) = (eviction, tracking, lfu, Pool::default());
        if tracking != Tracking::Adaptive {
            self.heap
                .note_directory(std::mem::take(&mut self.history).bytes(), 0);
        }
    }

    /// The current policy.
    pub fn eviction(&self) -> Eviction {
        self.eviction
    }

    /// Whether memory use exceeds the budget or nears the shard's address space limit.
    #[inline]
    pub fn is_over_budget(&self) -> bool {
        self.budget_bytes
            .is_some_and(|budget| self.used_bytes() > budget)
            || self.heap.is_almost_full()
    }

    /// Evicts by the policy until memory use is within the budget. Returns `false` if nothing can
    /// be evicted, in which case the command must be rejected. Work per call is bounded: if some
    /// remains, it returns `true` and later calls and ticks continue.
    #[inline]
    pub fn make_room(&mut self, now: u64) -> bool {
        !self.is_over_budget() || self.reclaim(now)
    }

    /// Continues eviction between commands, with what they have left of the allowance.
    pub(crate) fn evict_in_background(&mut self, now: u64) {
        while self.is_over_budget() {
            let allowance = self.pace.allowance;
            if !self.reclaim(now) || self.pace.allowance >= allowance || self.pace.allowance == 0 {
                break;
            }
        }
        if !self.is_over_budget() {
            self.pace.excess_bytes_min = None;
        }
        self.pace.renew(now);
    }

    /// The slow path of [`Shard::make_room`], for a shard with a limit of its own.
    fn reclaim_alone(&mut self, now: u64) -> bool {
        let victims_max = self.pace.victims_max(now);
        let budget_bytes = self.budget_bytes;
        self.budget_bytes =
            budget_bytes.map(|budget| budget - (budget / SLACK_DIVISOR).min(SLACK_BYTES_MAX));
        let has_room = self.evict(0, victims_max, now);
        self.budget_bytes = budget_bytes;
        let has_room = has_room || self.meets_budget();
        let Some(budget) = self.budget_bytes.filter(|budget| {
            has_room && self.used_bytes() > *budget && self.retained_bytes() > *budget
        }) else {
            self.pace.excess_bytes_min = None;
            return has_room;
        };
        let excess_min = self
            .pace
            .excess_bytes_min
            .unwrap_or(usize::MAX)
            .min(self.retained_bytes() - budget);
        self.pace.excess_bytes_min = Some(excess_min);
        self.budget_bytes = Some(budget + excess_min + budget / LAG_DIVISOR);
        if self.is_over_budget() {
            self.evict(0, usize::MAX, now);
        }
        self.budget_bytes = Some(budget);
        true
    }

    /// Evicts up to `victims_max` keys towards the budget, stopping at the first victim whose rank
    /// is below `floor`.
    fn evict(&mut self, floor: u64, victims_max: usize, now: u64) -> bool {
        let mut has_removed = false;
        if !self.pending_free.is_empty() || self.larges.has_pending_free() {
            let budget = victims_max.min(EVICTIONS_PER_CALL_MAX) * FREED_PER_EVICTION;
            let freed = self.free_pending_larges(budget) + self.free_pending_dbs(budget);
            self.pace.allowance = self
                .pace
                .allowance
                .saturating_sub(freed / FREED_PER_EVICTION);
            has_removed = !self.pending_free.is_empty() || self.larges.has_pending_free();
        }
        let mut has_evicted = false;
        for _ in 0..victims_max {
            if self.meets_budget() {
                return true;
            }
            let Some(victim) = self.next_victim(None, now) else {
                break;
            };
            if floor > 0 && self.eviction.rank(victim.score, now) < floor {
                self.return_to_pool(&victim);
                break;
            }
            self.remove_victim(&victim);
            has_evicted = true;
            let mut cost = if self.eviction.spares_lasting() {
                VOLATILE_EVICTION_COST
            } else {
                1
            };
            if self.wheel.is_sweeping() {
                self.sweep(SWEEP_PER_EVICTION);
                cost += 1;
            }
            self.pace.allowance = self.pace.allowance.saturating_sub(cost);
        }
        has_evicted || (has_removed && self.may_hold_more())
    }

    /// Whether one more key could fit once all deleted data is freed. The exact usage is unknown,
    /// so this uses the minimum size of the remaining keys.
    fn may_hold_more(&self) -> bool {
        let keys: usize = self.dbs.iter().map(Keyspace::len).sum();
        self.budget_bytes
            .is_none_or(|budget| (keys + 1) * RECORD_BYTES_MIN <= budget)
    }

    /// Whether the budget is met, or will be once deleted data is freed. A large collection is
    /// freed later, and only after any snapshot of it. No keys are evicted for that memory, or for
    /// the stores' uncharged memory.
    #[inline]
    fn meets_budget(&self) -> bool {
        self.budget_bytes
            .is_none_or(|budget| self.retained_bytes() <= budget)
            && !self.heap.is_almost_full()
    }

    /// Evicts the best candidate of all databases by the shard's policy, or of `only_db` by its
    /// own. Returns `false` if there is none.
    pub(crate) fn evict_one(&mut self, only_db: Option<Db>, now: u64) -> bool {
        let Some(victim) = self.next_victim(only_db, now) else {
            return false;
        };
        self.remove_victim(&victim);
        true
    }

    #[inline(always)]
    fn remove_victim(&mut self, victim: &Victim) {
        let Victim {
            db,
            partition,
            place,
            entry,
            ..
        } = *victim;
        let handle = entry.handle;
        if self.access.tracking == Tracking::Adaptive {
            if self.history.bytes() == 0
                || self
                    .counts
                    .evicted
                    .is_multiple_of(EVICTIONS_PER_ITERATION as u64)
            {
                let before = self.history.bytes();
                self.history.fit(self.dbs.iter().map(Keyspace::len).sum());
                self.heap.note_directory(before, self.history.bytes());
            }
            self.history
                .remember(db, partition, entry.hash, self.raw_record(handle).access());
        }
        let record = self.raw_record(handle);
        if record.tag().is_large() {
            let bytes = self.larges.get(LargeId::of(record)).bytes(&self.heap);
            self.note_large_removed(db, bytes);
        }
        if self.indexing.is_on() {
            self.deduct_index_bytes(db, handle);
        }
        self.counts.evicted += 1;
        if self.victims.is_enabled || self.touches_noted {
            let key = Record::trusted(self.heap.bytes(handle)).key();
            self.victims.note(db, key);
            if self.touches_noted {
                self.touched.note(db, key, Some(Fate::Evicted));
            }
        }
        self.remove_at(db, partition, place, handle);
    }
}

#[cfg(test)]
mod tests;
