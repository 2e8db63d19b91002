//! Finds the next key to evict.
//!
//! A sample is a few neighbouring buckets at a random position or, under a volatile policy, entries of the timer wheel. The best
//! candidates of all samples so far wait in a pool. The choice depends only on the shard's seed and history.

use super::Eviction;
use super::access::{AccessClock, Tracking, idle_minutes};
use crate::expire::handle_of;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::rng::Rng;
use crate::scan::DRAWS_MAX;
use crate::shard::Shard;
use crate::storage::heap::prefetch;
use crate::storage::record::{self, Record};
use crate::storage::table::{Entry, Place};

/// Keys sampled per eviction. Redis samples five.
const SAMPLE: usize = 16;
/// The same under plain LRU, whose hit ratio gains little from more.
const SAMPLE_LRU: usize = 8;
/// Positions sampled at once, so that their cache misses overlap.
const POSITIONS_AT_ONCE: usize = 4;
/// Maximum buckets sampled per position: enough for two evictions, as most have five to seven of their eight slots filled.
const SAMPLE_BUCKETS: usize = 5;
/// Maximum positions until a sample is complete. Small tables need several.
const SAMPLE_TABLES: usize = 8;
/// The same under a volatile policy, where eligible keys may be rare.
const SAMPLE_TABLES_TIMED: usize = 64;
/// Wheel positions sampled, and chunks read from each.
const SAMPLE_PLACES: usize = 16;
const SAMPLE_CHUNKS: usize = 64;
/// Samples of the wheel before the tables are tried. A wheel that has shrunk is mostly empty chunks.
const SAMPLE_ATTEMPTS: usize = 4;
/// The number of candidates kept from earlier samples.
const POOL: usize = 16;

/// The best candidates so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pool {
    /// In ascending order of score.
    candidates: Vec<Candidate>,
    /// Evictions that the samples so far have paid for.
    credit: usize,
}

#[derive(Clone, Copy, Debug)]
struct Sampled {
    entry: Entry,
    partition: PartitionId,
    /// Unknown for an entry of the timer wheel.
    db: Option<Db>,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    /// Higher scores are evicted first.
    score: u64,
    key: Sampled,
}

/// A candidate that still exists, with its current score. Valid until the shard changes.
pub(super) struct Victim {
    pub(super) db: Db,
    pub(super) partition: PartitionId,
    pub(super) place: Place,
    pub(super) entry: Entry,
    pub(super) score: u64,
}

impl Pool {
    /// Makes the next eviction take a new sample.
    pub(super) fn expire_credit(&mut self) {
        self.credit = 0;
    }

    /// The lowest score that [`Pool::offer`] accepts.
    #[inline]
    fn score_min(&self) -> u64 {
        if self.candidates.len() < POOL { 0 } else { self.candidates[0].score.saturating_add(1) }
    }

    #[inline(never)]
    fn offer(&mut self, candidate: Candidate) {
        let at = self.candidates.partition_point(|other| other.score < candidate.score);
        // A key that is here with an older score only wastes a place.
        let mut equals = self.candidates[at..].iter().take_while(|other| other.score == candidate.score);
        if equals.any(|other| other.key.entry.handle == candidate.key.entry.handle) {
            return;
        }
        if self.candidates.len() < POOL {
            self.candidates.insert(at, candidate);
        } else if at > 0 {
            self.candidates.copy_within(1..at, 0);
            self.candidates[at - 1] = candidate;
        }
    }
}

impl Shard {
    /// The best candidate of all databases by the shard's policy, or of `only_db` by its own.
    #[inline]
    pub(super) fn next_victim(&mut self, only_db: Option<Db>, now: u64) -> Option<Victim> {
        let Some(db) = only_db else {
            return self.victim_from_pool(None, self.eviction, now);
        };
        // The shard-wide pool does not apply to a single database.
        let pool = std::mem::take(&mut self.pool);
        let victim = self.victim_from_pool(only_db, self.eviction_of(db), now);
        self.pool = pool;
        victim
    }

    /// Returns a victim to the pool. Random policies keep no candidates.
    pub(super) fn return_to_pool(&mut self, victim: &Victim) {
        if !self.eviction.is_random() {
            let key = Sampled { entry: victim.entry, partition: victim.partition, db: Some(victim.db) };
            self.pool.offer(Candidate { score: victim.score, key });
            self.pool.credit += 1;
        }
    }

    fn victim_from_pool(&mut self, only_db: Option<Db>, eviction: Eviction, now: u64) -> Option<Victim> {
        if eviction == Eviction::NoEviction {
            return None;
        }
        let clock = self.access.clock(now);
        // Pooled candidates may have been accessed or removed since they were sampled. Stale ones are skipped, and a fresh sample follows.
        for attempt in 0..=SAMPLE_ATTEMPTS {
            if self.pool.credit == 0 || self.pool.candidates.is_empty() {
                // The wheel finds rare volatile keys, but only the tables give the uniform sample that a random policy needs.
                let uses_tables = attempt == if eviction.is_random() { 0 } else { SAMPLE_ATTEMPTS };
                self.refill_pool(only_db, eviction, uses_tables, now);
            }
            while let Some(Candidate { score, key }) = self.pool.candidates.pop() {
                let Some((db, place)) = self.find_sampled(key) else { continue };
                let record = self.record(key.entry.handle);
                let current = self.score(eviction, record, clock, now);
                if (current >= score || eviction.is_random()) && self.is_evictable(db, record) {
                    self.pool.credit -= 1;
                    return Some(Victim { db, partition: key.partition, place, entry: key.entry, score: current });
                }
            }
        }
        None
    }

    #[inline(never)]
    fn refill_pool(&mut self, only_db: Option<Db>, eviction: Eviction, uses_tables: bool, now: u64) {
        let (mut pool, mut rng, clock) = (std::mem::take(&mut self.pool), self.rng.clone(), self.access.clock(now));
        let mut sampler = Sampler { shard: self, pool: &mut pool, rng: &mut rng, only_db, eviction };
        let score = |record: Record<'_>| self.score(eviction, record, clock, now);
        let sampled = match (eviction, self.access.tracking) {
            _ if only_db.is_none() && eviction.spares_lasting() && !uses_tables => sampler.sample_wheel(score),
            // The most common policies get their own loops.
            (Eviction::AllKeysLru, Tracking::Recency) => sampler.sample_tables(|record| Some(clock.idle_ms(record.access()))),
            (Eviction::AllKeysLru, _) => sampler.sample_tables(|record| Some(clock.weighted_idle_ms(record.access()))),
            _ => sampler.sample_tables(|record| (!eviction.spares_lasting() || record.deadline().is_some()).then(|| score(record))),
        };
        let is_plain_lru = (eviction, self.access.tracking) == (Eviction::AllKeysLru, Tracking::Recency);
        pool.credit = (sampled / if is_plain_lru { SAMPLE_LRU } else { SAMPLE }).max(1);
        (self.pool, self.rng) = (pool, rng);
    }

    /// Where a sampled key is now, unless it was removed.
    #[inline(always)]
    fn find_sampled(&self, Sampled { entry, partition, db }: Sampled) -> Option<(Db, Place)> {
        let find = |db: Db| {
            let (place, _) = self.dbs[usize::from(db.0)].table(partition)?.find(entry.hash, |other| other == entry.handle)?;
            Some((db, place))
        };
        db.map_or_else(|| (0..self.db_count()).map(Db).find_map(find), find)
    }

    /// Whether the policy of the record's database allows evicting it.
    #[inline(always)]
    fn is_evictable(&self, db: Db, record: Record<'_>) -> bool {
        let eviction = self.eviction_of(db);
        eviction != Eviction::NoEviction && (record.deadline().is_some() || !eviction.spares_lasting())
    }

    /// A record's eviction score. Higher scores are evicted first.
    #[inline]
    fn score(&self, eviction: Eviction, record: Record<'_>, clock: AccessClock, now: u64) -> u64 {
        let access = record.access();
        match self.access.tracking {
            _ if eviction == Eviction::VolatileTtl => u64::MAX - record.deadline().map_or(u64::MAX, |deadline| deadline.0),
            Tracking::Recency => clock.idle_ms(access),
            Tracking::Adaptive => clock.weighted_idle_ms(access),
            // Among equal frequencies, evict the longest idle first.
            Tracking::Frequency => u64::from(255 - self.access.decayed_counter(access, now)) << 16 | u64::from(idle_minutes(access, now)),
        }
    }
}

/// Offers random keys to a pool.
struct Sampler<'a> {
    shard: &'a Shard,
    pool: &'a mut Pool,
    rng: &'a mut Rng,
    only_db: Option<Db>,
    eviction: Eviction,
}

impl Sampler<'_> {
    /// Samples neighbouring entries at random positions in any table, or in those of `only_db`. `score` returns `None` for a key that
    /// may not be evicted. Returns the number of the others.
    #[inline(never)]
    fn sample_tables(&mut self, score: impl Fn(Record<'_>) -> Option<u64>) -> usize {
        let Sampler { shard, only_db, eviction, .. } = *self;
        let is_eligible = |db: Db| only_db.map_or_else(|| shard.eviction_of(db) != Eviction::NoEviction, |only_db| db == only_db);
        let dbs: Vec<(Db, &Keyspace)> =
            (0..).map(Db).zip(&shard.dbs).filter(|(db, keyspace)| keyspace.len() > 0 && is_eligible(*db)).collect();
        let len: usize = dbs.iter().map(|(_, keyspace)| keyspace.len()).sum();
        if len == 0 || (eviction.spares_lasting() && dbs.iter().all(|(_, keyspace)| keyspace.timed() == 0)) {
            return 0;
        }
        let draw_table = |rng: &mut Rng| {
            let (db, keyspace, nth) = keyspace_of_nth(&dbs, rng.below(len));
            let partition = keyspace.partition_of_nth(nth).expect("the index is below the key count");
            (Some(db), partition, keyspace.table(partition).expect("a partition with keys has a table"))
        };
        let tables_max = if eviction.spares_lasting() { SAMPLE_TABLES_TIMED } else { SAMPLE_TABLES };
        if eviction.is_random() {
            let picked = (0..tables_max).find_map(|_| {
                let (db, partition, table) = draw_table(self.rng);
                let entry = (0..DRAWS_MAX).find_map(|_| table.pick(self.rng.next()))?;
                Some(Candidate { score: score(shard.record(entry.handle))?, key: Sampled { entry, partition, db } })
            });
            return picked.into_iter().map(|candidate| self.pool.offer(candidate)).count();
        }
        let (mut sampled, at_once) = (0, if only_db.is_some() { 1 } else { POSITIONS_AT_ONCE });
        let mut records = Vec::with_capacity(at_once * SAMPLE_BUCKETS * 8);
        for _ in 0..tables_max / at_once {
            let mut positions = [None; POSITIONS_AT_ONCE];
            for position in &mut positions[..at_once] {
                let (db, partition, table) = draw_table(self.rng);
                *position = table.sample(self.rng.next(), SAMPLE_BUCKETS).map(|sample| (db, partition, sample));
            }
            records.clear();
            for &(db, partition, sample) in positions.iter().flatten() {
                sample.visit(|entry| {
                    let bytes = shard.heap.bytes(entry.handle);
                    prefetch(bytes.as_ptr());
                    records.push((bytes, Sampled { entry, partition, db }));
                });
            }
            let mut score_min = self.pool.score_min();
            for (bytes, key) in &records {
                let Some(score) = score(Record::trusted(bytes)) else { continue };
                sampled += 1;
                if score >= score_min {
                    self.pool.offer(Candidate { score, key: *key });
                    score_min = self.pool.score_min();
                }
            }
            if sampled >= SAMPLE {
                break;
            }
        }
        sampled
    }

    /// Samples keys with a TTL from the timer wheel. Returns their number.
    fn sample_wheel(&mut self, score: impl Fn(Record<'_>) -> u64) -> usize {
        let (shard, limit) = (self.shard, if self.eviction.is_random() { 1 } else { SAMPLE });
        let mut handles = Vec::with_capacity(limit);
        for _ in 0..SAMPLE_PLACES {
            let mut left = 2;
            shard.wheel.sample(self.rng.next(), SAMPLE_CHUNKS, &mut |id| {
                let handle = handle_of(id);
                if !record::is_dead(shard.heap.bytes(handle)) && shard.record(handle).deadline().is_some() {
                    handles.push(handle);
                    left -= 1;
                }
                left > 0 && handles.len() < limit
            });
            if handles.len() >= limit {
                break;
            }
        }
        for &handle in &handles {
            let score = score(shard.record(handle));
            if score >= self.pool.score_min() {
                let key = shard.key(shard.record(handle).key());
                let key = Sampled { entry: Entry { hash: key.hash, handle }, partition: key.partition(), db: None };
                self.pool.offer(Candidate { score, key });
            }
        }
        handles.len()
    }
}

/// The database that holds the `nth` key overall, and the key's index within it.
fn keyspace_of_nth<'a>(dbs: &[(Db, &'a Keyspace)], mut nth: usize) -> (Db, &'a Keyspace, usize) {
    for &(db, keyspace) in dbs {
        match nth.checked_sub(keyspace.len()) {
            None => return (db, keyspace, nth),
            Some(rest) => nth = rest,
        }
    }
    unreachable!("the index is below the key count")
}
