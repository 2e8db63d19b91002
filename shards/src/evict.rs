//! Access tracking, and eviction when memory is short.
//!
//! Each record has 24 access bits. Depending on the policy, they hold the second of its last use, or a minute and Redis' logarithmic
//! counter. Eviction samples a few neighbouring buckets at random, or timer wheel entries under a volatile policy, and evicts the best
//! candidate among those and earlier samples. The choice depends only on the shard's seed and history.
//!
//! Freed memory is credited immediately, but the slot of a key with a TTL may stay allocated until the wheel drops its entry. Eviction
//! sweeps the wheel as it goes, so that such dead slots remain a small fraction.

mod ledger;

pub(crate) use ledger::Membership;
pub use ledger::MemoryLedger;

use crate::collection::LargeId;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::modified_keys::Fate;
use crate::rng::Rng;
use crate::scan::DRAWS_MAX;
use crate::shard::Shard;
use crate::storage::heap::{Handle, RECORD_BYTES_MIN};
use crate::storage::record::Record;
use crate::storage::table::{Entry, Place};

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
        Eviction::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    /// Whether this is an LFU policy.
    pub fn counts_uses(self) -> bool {
        matches!(self, Eviction::AllKeysLfu | Eviction::VolatileLfu)
    }

    /// Whether only keys with a TTL may be evicted.
    pub fn spares_lasting(self) -> bool {
        matches!(self, Eviction::VolatileLru | Eviction::VolatileLfu | Eviction::VolatileRandom | Eviction::VolatileTtl)
    }

    /// The closest policy that works with the access data, LRU or LFU, that `other` stores in records.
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
        Lfu { log_factor: 10, decay_minutes: 1 }
    }
}

/// A new key's counter, high enough for the key to survive until its second access.
const COUNTER_START: u8 = 5;

const CLOCK_MASK: u32 = (1 << 24) - 1;

/// Seconds, in 24 bits: wraps after 194 days.
#[inline]
pub(crate) fn clock_s(now: u64) -> u32 {
    (now / 1000) as u32 & CLOCK_MASK
}

/// The time elapsed since a 24-bit clock value.
#[inline]
pub(crate) fn idle_ms(access: u32, now: u64) -> u64 {
    u64::from(clock_s(now).wrapping_sub(access) & CLOCK_MASK) * 1000
}

/// Packs the current minute and an LFU counter into 24 bits.
#[inline]
pub(crate) fn lfu_access(counter: u8, now: u64) -> u32 {
    ((now / 60_000) as u32 & 0xFFFF) << 8 | u32::from(counter)
}

/// The LFU counter after decay.
#[inline]
pub(crate) fn decayed_counter(access: u32, now: u64, lfu: Lfu) -> u8 {
    let minutes = ((now / 60_000) as u32).wrapping_sub(access >> 8) & 0xFFFF;
    let lost = minutes.checked_div(lfu.decay_minutes).unwrap_or(0);
    (access as u8).saturating_sub(lost.min(255) as u8)
}

impl Eviction {
    /// The access bits of a new record.
    #[inline]
    pub(crate) fn access_new(self, now: u64) -> u32 {
        if self.counts_uses() { lfu_access(COUNTER_START, now) } else { clock_s(now) }
    }

    /// The access bits after one more access.
    #[inline]
    pub(crate) fn access_used(self, access: u32, now: u64, lfu: Lfu, rng: &mut Rng) -> u32 {
        if !self.counts_uses() {
            return clock_s(now);
        }
        let counter = decayed_counter(access, now, lfu);
        let above = u32::from(counter.saturating_sub(COUNTER_START));
        // Increment with probability 1 / (above * factor + 1), so that the counter grows logarithmically.
        let step = counter < 255 && rng.below((above * lfu.log_factor + 1) as usize) == 0;
        lfu_access(counter + u8::from(step), now)
    }
}

/// Keys sampled per eviction. Redis samples five.
const SAMPLE: usize = 16;
/// Maximum buckets sampled per table. Most buckets have five to seven of their eight slots filled.
const SAMPLE_BUCKETS: usize = 4;
/// Maximum tables sampled.
const SAMPLE_TABLES: usize = 4;
/// Maximum tables sampled under a volatile policy, where eligible keys may be rare.
const SAMPLE_TABLES_TIMED: usize = 64;
/// Wheel positions sampled, and chunks read from each.
const SAMPLE_PLACES: usize = 16;
const SAMPLE_CHUNKS: usize = 64;
/// Samples of the wheel before the tables are tried. A wheel that has shrunk is mostly empty chunks.
const SAMPLE_ATTEMPTS: usize = 4;
/// The number of candidates kept from earlier samples.
const POOL: usize = 16;
/// Maximum evictions per call. A command rarely needs more than a few, and ticks do the rest.
const EVICTIONS_PER_CALL: usize = 128;
/// Wheel entries swept per eviction while there are dead slots, which keeps those at about a sixteenth.
const SWEEP_PER_EVICTION: usize = 16;
/// Records of flushed databases that are freed before anything is evicted.
const FREED_PER_CALL: usize = 1024;

/// The best candidates so far, in ascending order of score.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pool(Vec<Candidate>);

#[derive(Clone, Copy, Debug)]
struct Candidate {
    /// Higher scores are evicted first.
    score: u64,
    hash: u32,
    handle: Handle,
    partition: PartitionId,
}

/// A candidate that still exists, with its current score. Valid until the shard changes.
struct Victim {
    db: Db,
    place: Place,
    candidate: Candidate,
}

impl Pool {
    fn offer(&mut self, candidate: Candidate) {
        if self.0.iter().any(|other| other.handle == candidate.handle) {
            return;
        }
        let at = self.0.partition_point(|other| other.score < candidate.score);
        if self.0.len() < POOL {
            self.0.insert(at, candidate);
        } else if at > 0 {
            self.0[..at].rotate_left(1);
            self.0[at - 1] = candidate;
        }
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
        Victims { is_enabled, ..Victims::default() }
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
    /// Sets whether evicted keys are buffered for [`Shard::drain_victims`]. If enabled, the caller must drain after every
    /// [`Shard::make_room`] and [`Shard::tick`], each of which adds at most a few hundred.
    pub fn note_victims(&mut self, noted: bool) {
        self.victims = Victims::noted(noted);
    }

    /// Whether any evicted key, expired key or expired field has yet to be drained.
    #[doc(hidden)]
    #[inline]
    pub fn has_removals(&self) -> bool {
        [&self.victims, &self.expired, &self.expired_fields].iter().any(|removed| !removed.lens.is_empty())
    }

    /// Reports each evicted key once, in order. Evictions must be logged because they depend on reads, which are not.
    #[inline]
    pub fn drain_victims(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.victims.drain(take);
    }

    /// Sets the memory limit in bytes; `None` for no limit.
    pub fn set_memory_budget(&mut self, bytes: Option<usize>) {
        self.budget_bytes = bytes;
    }

    /// Sets the eviction policy. After a switch between LRU and LFU, existing access bits are reinterpreted and correct themselves with
    /// use.
    pub fn set_eviction(&mut self, eviction: Eviction, lfu: Lfu) {
        (self.eviction, self.lfu) = (eviction, lfu);
        self.pool.0.clear();
    }

    /// The current policy.
    pub fn eviction(&self) -> Eviction {
        self.eviction
    }

    /// Whether memory use exceeds the budget or nears the shard's address space limit.
    #[inline]
    pub fn is_over_budget(&self) -> bool {
        self.budget_bytes.is_some_and(|budget| self.used_bytes() > budget) || self.heap.is_almost_full()
    }

    /// Evicts by the policy until memory use is within the budget. Returns `false` if nothing can be evicted, in which case the command
    /// must be rejected. Work per call is bounded: if some remains, it returns `true` and later calls and ticks continue.
    #[inline]
    pub fn make_room(&mut self, now: u64) -> bool {
        !self.is_over_budget() || self.reclaim(now)
    }

    /// Evicts one slice of keys towards the budget, stopping at the first victim whose rank is below `floor`, or once
    /// [`Shard::live_bytes`] is down to `live_bytes_min`.
    fn evict(&mut self, floor: u64, live_bytes_min: usize, now: u64) -> bool {
        self.free_pending_larges(FREED_PER_CALL);
        self.free_pending_dbs(FREED_PER_CALL);
        let has_removed = !self.pending_free.is_empty() || self.larges.has_pending_free();
        let mut has_evicted = false;
        for _ in 0..EVICTIONS_PER_CALL {
            if !self.is_over_budget() || self.has_enough_pending_free() {
                return true;
            }
            let Some(victim) = self.next_victim(None, now) else { break };
            if self.eviction.rank(victim.candidate.score, now) < floor {
                self.return_to_pool(&victim);
                break;
            }
            self.remove_victim(&victim);
            has_evicted = true;
            if self.dead.count > 0 {
                self.wheel.start_sweep();
                self.sweep(SWEEP_PER_EVICTION);
                if self.live_bytes() <= live_bytes_min {
                    break;
                }
            }
        }
        has_evicted || ((has_removed || self.sweep_for_memory()) && self.may_hold_more())
    }

    /// Whether one more key could fit once all deleted data is freed. The exact usage is unknown, so this uses the minimum size of the
    /// remaining keys.
    fn may_hold_more(&self) -> bool {
        let keys: usize = self.dbs.iter().map(Keyspace::len).sum();
        self.budget_bytes.is_none_or(|budget| (keys + 1) * RECORD_BYTES_MIN <= budget)
    }

    /// Whether freeing already deleted data will meet the budget. A large collection is freed later, and only after any snapshot of it. No
    /// keys are evicted for that memory, or for the stores' uncharged memory.
    fn has_enough_pending_free(&self) -> bool {
        self.budget_bytes.is_some_and(|budget| self.retained_bytes() <= budget) && !self.heap.is_almost_full()
    }

    /// Sweeps dead slots when nothing can be evicted. Returns whether that met the budget or more dead slots remain.
    fn sweep_for_memory(&mut self) -> bool {
        if self.dead.count == 0 {
            return false;
        }
        self.wheel.start_sweep();
        self.sweep(FREED_PER_CALL);
        self.dead.count > 0 || !self.is_over_budget()
    }

    /// Evicts the best candidate of all databases by the shard's policy, or of `only_db` by its own. Returns `false` if there is none.
    pub(crate) fn evict_one(&mut self, only_db: Option<Db>, now: u64) -> bool {
        let Some(victim) = self.next_victim(only_db, now) else { return false };
        self.remove_victim(&victim);
        true
    }

    fn next_victim(&mut self, only_db: Option<Db>, now: u64) -> Option<Victim> {
        let eviction = only_db.map_or(self.eviction, |db| self.eviction_of(db));
        // The shard-wide pool does not apply to a single database.
        let mut pool = if only_db.is_none() { std::mem::take(&mut self.pool) } else { Pool::default() };
        let victim = self.victim_from(&mut pool, only_db, eviction, now);
        if only_db.is_none() {
            self.pool = pool;
        }
        victim
    }

    fn victim_from(&mut self, pool: &mut Pool, only_db: Option<Db>, eviction: Eviction, now: u64) -> Option<Victim> {
        // Pooled candidates may have been accessed or removed since they were sampled. Stale ones are skipped, and a fresh sample follows.
        for attempt in 0..=SAMPLE_ATTEMPTS {
            // The wheel finds rare volatile keys, but only the tables give the uniform sample that a random policy needs.
            let uses_tables = attempt == if eviction.is_random() { 0 } else { SAMPLE_ATTEMPTS };
            match only_db {
                _ if eviction == Eviction::NoEviction => return None,
                None if eviction.spares_lasting() && !uses_tables => self.sample_wheel(pool, eviction, now),
                _ => self.sample_tables(pool, only_db, eviction, now),
            }
            while let Some(candidate) = pool.0.pop() {
                let Candidate { score, hash, handle, partition } = candidate;
                let found = self.dbs.iter().enumerate().find_map(|(db, keyspace)| {
                    let (place, _) = keyspace.table(partition)?.find(hash, |other| other == handle)?;
                    Some((Db(db as u16), place))
                });
                let Some((db, place)) = found else { continue };
                let record = self.record(handle);
                let current = self.score(eviction, record, now);
                if (current >= score || eviction.is_random()) && self.is_evictable(db, record) {
                    return Some(Victim { db, place, candidate: Candidate { score: current, ..candidate } });
                }
            }
        }
        None
    }

    /// Returns a victim to the pool. Random policies keep no candidates.
    fn return_to_pool(&mut self, victim: &Victim) {
        if !self.eviction.is_random() {
            self.pool.offer(victim.candidate);
        }
    }

    fn remove_victim(&mut self, victim: &Victim) {
        let Victim { db, place, candidate: Candidate { handle, partition, .. } } = *victim;
        let record = self.record(handle);
        if record.tag().is_large() {
            let bytes = self.larges.get(LargeId::of(record)).bytes(&self.heap);
            self.note_large_removed(db, bytes);
        }
        self.counts.evicted += 1;
        let key = Record::trusted(self.heap.bytes(handle)).key();
        self.victims.note(db, key);
        if self.touches_noted {
            self.touched.note(db, key, Some(Fate::Evicted));
        }
        self.remove_at(db, partition, place, handle);
    }

    /// Whether the policy of the record's database allows evicting it.
    fn is_evictable(&self, db: Db, record: Record<'_>) -> bool {
        let eviction = self.eviction_of(db);
        eviction != Eviction::NoEviction && (record.deadline().is_some() || !eviction.spares_lasting())
    }

    /// A record's eviction score. Higher scores are evicted first.
    fn score(&self, eviction: Eviction, record: Record<'_>, now: u64) -> u64 {
        let access = record.access();
        match eviction {
            Eviction::AllKeysLfu | Eviction::VolatileLfu => {
                // Among equal frequencies, evict the longest idle first.
                let idle_minutes = ((now / 60_000) as u32).wrapping_sub(access >> 8) & 0xFFFF;
                u64::from(255 - decayed_counter(access, now, self.lfu)) << 16 | u64::from(idle_minutes)
            }
            Eviction::VolatileTtl => u64::MAX - record.deadline().map_or(u64::MAX, |deadline| deadline.0),
            _ => idle_ms(access, now),
        }
    }

    /// Samples neighbouring entries at a random position in any table, or in those of `only_db`. Small tables need several positions.
    fn sample_tables(&mut self, pool: &mut Pool, only_db: Option<Db>, eviction: Eviction, now: u64) {
        let limit = if eviction.is_random() { 1 } else { SAMPLE };
        let is_eligible = |db: usize| match only_db {
            Some(only_db) => db == usize::from(only_db.0),
            None => self.eviction_of(Db(db as u16)) != Eviction::NoEviction,
        };
        let eligible_dbs: Vec<&Keyspace> = self
            .dbs
            .iter()
            .enumerate()
            .filter(|(db, keyspace)| keyspace.len() > 0 && is_eligible(*db))
            .map(|(_, keyspace)| keyspace)
            .collect();
        let len: usize = eligible_dbs.iter().map(|keyspace| keyspace.len()).sum();
        let spares_lasting = eviction.spares_lasting();
        let tables = if spares_lasting { SAMPLE_TABLES_TIMED } else { SAMPLE_TABLES };
        if len == 0 || (spares_lasting && eligible_dbs.iter().all(|keyspace| keyspace.timed() == 0)) {
            return;
        }
        let (heap, rng) = (&self.heap, &mut self.rng);
        let mut sampled = Vec::with_capacity(SAMPLE);
        for _ in 0..tables {
            if sampled.len() >= limit {
                break;
            }
            let nth = rng.below(len);
            let (keyspace, nth) = keyspace_of_nth(&eligible_dbs, nth);
            let partition = keyspace.partition_of_nth(nth).expect("the index is below the key count");
            let table = keyspace.table(partition).expect("a partition with keys has a table");
            let is_evictable = |entry: &Entry| !spares_lasting || Record::trusted(heap.bytes(entry.handle)).deadline().is_some();
            if eviction.is_random() {
                let picked = (0..DRAWS_MAX).find_map(|_| table.pick(rng.next())).filter(is_evictable);
                sampled.extend(picked.map(|entry| (partition, entry)));
                continue;
            }
            table.visit_near(rng.next(), SAMPLE_BUCKETS, &mut |entry| {
                heap.prefetch(entry.handle);
                if is_evictable(&entry) {
                    sampled.push((partition, entry));
                }
                sampled.len() < SAMPLE
            });
        }
        for (partition, Entry { hash, handle }) in sampled {
            let score = self.score(eviction, self.record(handle), now);
            pool.offer(Candidate { score, hash, handle, partition });
        }
    }

    /// Samples keys with a TTL from the timer wheel.
    fn sample_wheel(&mut self, pool: &mut Pool, eviction: Eviction, now: u64) {
        let mut sampled: Vec<Handle> = Vec::with_capacity(SAMPLE);
        let limit = if eviction.is_random() { 1 } else { SAMPLE };
        for _ in 0..SAMPLE_PLACES {
            let (random, heap) = (self.rng.next(), &self.heap);
            let mut left = 2;
            self.wheel.sample(random, SAMPLE_CHUNKS, &mut |id| {
                let handle = crate::expire::handle_of(id);
                if !crate::storage::record::is_dead(heap.bytes(handle)) && Record::trusted(heap.bytes(handle)).deadline().is_some() {
                    sampled.push(handle);
                    left -= 1;
                }
                left > 0 && sampled.len() < limit
            });
            if sampled.len() >= limit {
                break;
            }
        }
        for handle in sampled {
            let record = self.record(handle);
            let key = self.key(record.key());
            let (hash, partition, score) = (key.hash, key.partition(), self.score(eviction, record, now));
            pool.offer(Candidate { score, hash, handle, partition });
        }
    }
}

/// The database that holds the `nth` key overall, and the key's index within it.
fn keyspace_of_nth<'a>(dbs: &[&'a Keyspace], mut nth: usize) -> (&'a Keyspace, usize) {
    for keyspace in dbs {
        match nth.checked_sub(keyspace.len()) {
            None => return (keyspace, nth),
            Some(rest) => nth = rest,
        }
    }
    unreachable!("the index is below the key count")
}

#[cfg(test)]
mod tests;
