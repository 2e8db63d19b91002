//! Finds the next key to evict.
//!
//! A sample is a few neighbouring buckets at a random position or, under a volatile policy, entries of the timer wheel. The best
//! candidates of all samples so far wait in a pool. The choice depends only on the shard's seed and history.

use super::Eviction;
use super::access::{AccessClock, Tracking, idle_minutes};
use crate::expire::handle_of;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::scan::DRAWS_MAX;
use crate::shard::Shard;
use crate::storage::record::{self, Record};
use crate::storage::table::{Entry, Place};

/// Keys sampled per eviction. Redis samples five.
const SAMPLE: usize = 16;
/// Samples taken at once, for as many evictions, so that their cache misses overlap.
const SAMPLES_AT_ONCE: usize = 4;
/// Maximum buckets sampled per table. Most buckets have five to seven of their eight slots filled.
const SAMPLE_BUCKETS: usize = 4;
/// Maximum tables per sample.
const SAMPLE_TABLES: usize = 4;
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
    /// Reused between samples.
    sampled: Vec<Sampled>,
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

    fn offer(&mut self, candidate: Candidate) {
        if self.candidates.iter().any(|other| other.key.entry.handle == candidate.key.entry.handle) {
            return;
        }
        let at = self.candidates.iter().take_while(|other| other.score < candidate.score).count();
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
    pub(super) fn next_victim(&mut self, only_db: Option<Db>, now: u64) -> Option<Victim> {
        let Some(db) = only_db else {
            let mut pool = std::mem::take(&mut self.pool);
            let victim = self.victim_from(&mut pool, None, self.eviction, now);
            self.pool = pool;
            return victim;
        };
        // The shard-wide pool does not apply to a single database.
        self.victim_from(&mut Pool::default(), only_db, self.eviction_of(db), now)
    }

    /// Returns a victim to the pool. Random policies keep no candidates.
    pub(super) fn return_to_pool(&mut self, victim: &Victim) {
        if !self.eviction.is_random() {
            let key = Sampled { entry: victim.entry, partition: victim.partition, db: Some(victim.db) };
            self.pool.offer(Candidate { score: victim.score, key });
            self.pool.credit += 1;
        }
    }

    fn victim_from(&mut self, pool: &mut Pool, only_db: Option<Db>, eviction: Eviction, now: u64) -> Option<Victim> {
        if eviction == Eviction::NoEviction {
            return None;
        }
        let clock = self.access.clock(now);
        // Pooled candidates may have been accessed or removed since they were sampled. Stale ones are skipped, and a fresh sample follows.
        for attempt in 0..=SAMPLE_ATTEMPTS {
            if pool.credit == 0 || pool.candidates.is_empty() {
                // The wheel finds rare volatile keys, but only the tables give the uniform sample that a random policy needs.
                let uses_tables = attempt == if eviction.is_random() { 0 } else { SAMPLE_ATTEMPTS };
                pool.credit = if only_db.is_some() || eviction.is_random() { 1 } else { SAMPLES_AT_ONCE };
                match only_db {
                    None if eviction.spares_lasting() && !uses_tables => self.sample_wheel(pool, eviction),
                    _ => self.sample_tables(pool, only_db, eviction),
                }
                self.offer_sampled(pool, eviction, clock, now);
            }
            while let Some(Candidate { score, key }) = pool.candidates.pop() {
                let Some((db, place)) = self.find_sampled(key) else { continue };
                let record = self.record(key.entry.handle);
                let current = self.score(eviction, record, clock, now);
                if (current >= score || eviction.is_random()) && self.is_evictable(db, record) {
                    pool.credit -= 1;
                    return Some(Victim { db, partition: key.partition, place, entry: key.entry, score: current });
                }
            }
        }
        None
    }

    fn offer_sampled(&self, pool: &mut Pool, eviction: Eviction, clock: AccessClock, now: u64) {
        let mut sampled = std::mem::take(&mut pool.sampled);
        let mut offer_all = |score: &dyn Fn(Record<'_>) -> u64| {
            let mut score_min = pool.score_min();
            for key in &sampled {
                let score = score(self.record(key.entry.handle));
                if score >= score_min {
                    pool.offer(Candidate { score, key: *key });
                    score_min = pool.score_min();
                }
            }
        };
        if eviction != Eviction::VolatileTtl && self.access.tracking == Tracking::Recency {
            offer_all(&|record| clock.idle_ms(record.access()));
        } else {
            offer_all(&|record| self.score(eviction, record, clock, now));
        }
        sampled.clear();
        pool.sampled = sampled;
    }

    /// Where a sampled key is now, unless it was removed.
    fn find_sampled(&self, Sampled { entry, partition, db }: Sampled) -> Option<(Db, Place)> {
        let find = |db: Db| {
            let (place, _) = self.dbs[usize::from(db.0)].table(partition)?.find(entry.hash, |other| other == entry.handle)?;
            Some((db, place))
        };
        db.map_or_else(|| (0..self.db_count()).map(Db).find_map(find), find)
    }

    /// Whether the policy of the record's database allows evicting it.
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

    /// Samples neighbouring entries at random positions in any table, or in those of `only_db`. Small tables need several positions.
    fn sample_tables(&mut self, pool: &mut Pool, only_db: Option<Db>, eviction: Eviction) {
        let is_eligible = |db: Db| only_db.map_or_else(|| self.eviction_of(db) != Eviction::NoEviction, |only_db| db == only_db);
        let dbs: Vec<(Db, &Keyspace)> =
            (0..).map(Db).zip(&self.dbs).filter(|(db, keyspace)| keyspace.len() > 0 && is_eligible(*db)).collect();
        let len: usize = dbs.iter().map(|(_, keyspace)| keyspace.len()).sum();
        let spares_lasting = eviction.spares_lasting();
        if len == 0 || (spares_lasting && dbs.iter().all(|(_, keyspace)| keyspace.timed() == 0)) {
            return;
        }
        let (heap, rng, sampled) = (&self.heap, &mut self.rng, &mut pool.sampled);
        let is_evictable = |entry: &Entry| !spares_lasting || Record::trusted(heap.bytes(entry.handle)).deadline().is_some();
        let limit = if eviction.is_random() { 1 } else { SAMPLE * pool.credit };
        for _ in 0..if spares_lasting { SAMPLE_TABLES_TIMED } else { SAMPLE_TABLES * pool.credit } {
            if sampled.len() >= limit {
                break;
            }
            let (db, keyspace, nth) = keyspace_of_nth(&dbs, rng.below(len));
            let partition = keyspace.partition_of_nth(nth).expect("the index is below the key count");
            let (table, db) = (keyspace.table(partition).expect("a partition with keys has a table"), Some(db));
            if eviction.is_random() {
                let picked = (0..DRAWS_MAX).find_map(|_| table.pick(rng.next())).filter(is_evictable);
                sampled.extend(picked.map(|entry| Sampled { entry, partition, db }));
                continue;
            }
            let end = sampled.len() + SAMPLE;
            table.visit_near(rng.next(), SAMPLE_BUCKETS, |entry| {
                heap.prefetch_head(entry.handle);
                if is_evictable(&entry) {
                    sampled.push(Sampled { entry, partition, db });
                }
                sampled.len() < end
            });
        }
    }

    /// Samples keys with a TTL from the timer wheel.
    fn sample_wheel(&mut self, pool: &mut Pool, eviction: Eviction) {
        let limit = if eviction.is_random() { 1 } else { SAMPLE * pool.credit };
        for _ in 0..SAMPLE_PLACES * pool.credit {
            let (random, mut left) = (self.rng.next(), 2);
            self.wheel.sample(random, SAMPLE_CHUNKS, &mut |id| {
                let handle = handle_of(id);
                if !record::is_dead(self.heap.bytes(handle)) && self.record(handle).deadline().is_some() {
                    let key = self.key(self.record(handle).key());
                    pool.sampled.push(Sampled { entry: Entry { hash: key.hash, handle }, partition: key.partition(), db: None });
                    left -= 1;
                }
                left > 0 && pool.sampled.len() < limit
            });
            if pool.sampled.len() >= limit {
                break;
            }
        }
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
