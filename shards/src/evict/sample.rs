//! Finds the next key to evict.
//!
//! A sample is a few neighbouring buckets at a random position or, under a volatile policy, entries
//! of the timer wheel. The best candidates of all samples so far wait in a pool. The choice depends
//! only on the shard's seed and history.

use super::Eviction;
use super::access::{AccessClock, Tracking, idle_minutes};
use crate::expire::handle_of;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::rng::Rng;
use crate::scan::DRAWS_MAX;
use crate::shard::Shard;
use crate::storage::heap::Heap;
use crate::storage::record::{self, Record};
use crate::storage::table::{Entry, Place, Sample};

/// Keys sampled per eviction.
const SAMPLE: usize = 16;
/// The same under plain LRU, whose hit ratio gains little from more.
const SAMPLE_LRU: usize = 5;
/// Positions sampled at once, so that their cache misses overlap. Fewer if the pool could not hold
/// the victims that they pay for.
const POSITIONS_AT_ONCE: usize = 4;
/// Maximum buckets sampled per position: enough for two evictions, as most have five to seven of
/// their eight slots filled.
const SAMPLE_BUCKETS: usize = 5;
/// Maximum positions until a sample is complete. Small tables need several.
const SAMPLE_TABLES: usize = 8;
/// The same under a volatile policy, where eligible keys may be rare.
const SAMPLE_TABLES_TIMED: usize = 64;
/// Wheel positions sampled, and chunks read from each.
const SAMPLE_PLACES: usize = 16;
const SAMPLE_CHUNKS: usize = 64;
/// Samples of the wheel before the tables are tried. A wheel that has shrunk is mostly empty
/// chunks.
const SAMPLE_ATTEMPTS: usize = 4;
/// Among this many keys, one is so seldom sampled twice that the pool is not searched for it.
const KEYS_WITHOUT_REPEATS: usize = 1 << 14;
/// The number of candidates kept from earlier samples.
const POOL: usize = 16;
/// Random keys that are tried before all count as pinned.
const PINNED_DRAWS_MAX: usize = 128;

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
        if self.candidates.len() < POOL {
            0
        } else {
            self.candidates[0].score.saturating_add(1)
        }
    }

    /// Offers the keys of a sample that `score` accepts, and returns their number.
    #[inline(never)]
    fn offer_sample(
        &mut self,
        heap: &Heap,
        sample: Sample<'_>,
        (db, partition): (Option<Db>, PartitionId),
        may_repeat: bool,
        score: impl Fn(Record<'_>) -> Option<u64>,
    ) -> usize {
        let (mut count, mut score_min) = (0, self.score_min());
        sample.visit(
            #[inline(always)]
            |entry| {
                let Some(score) = score(Record::trusted(heap.bytes(entry.handle))) else {
                    return;
                };
                count += 1;
                if score >= score_min {
                    let candidate = Candidate {
                        score,
                        key: Sampled {
                            entry,
                            partition,
                            db,
                        },
                    };
                    if may_repeat {
                        self.offer(candidate)
                    } else {
                        self.insert(candidate)
                    }
                    score_min = self.score_min();
                }
            },
        );
        count
    }

    #[inline(never)]
    fn offer(&mut self, candidate: Candidate) {
        // A key that is here with an older score only wastes a place.
        if !self.candidates.iter().any(|other| {
            other.score == candidate.score && other.key.entry.handle == candidate.key.entry.handle
        }) {
            self.insert(candidate);
        }
    }

    #[inline(always)]
    fn insert(&mut self, candidate: Candidate) {
        let at = self
            .candidates
            .partition_point(|other| other.score < candidate.score);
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
    #[inline(always)]
    pub(super) fn next_victim(&mut self, only_db: Option<Db>, now: u64) -> Option<Victim> {
        if only_db.is_none() && !self.tracks_changes() {
            let victim = self.victim_from_pool(None, self.eviction, now)?;
            if !self.has_undelivered_messages(self.raw_record(victim.entry.handle)) {
                return Some(victim);
            }
        }
        self.restricted_victim(only_db, now)
    }

    /// Skips pinned keys: inboxes with messages, and the keys that the change index needs. If the
    /// policy keeps choosing those, it takes any other.
    fn restricted_victim(&mut self, only_db: Option<Db>, now: u64) -> Option<Victim> {
        // The shard-wide pool does not apply to a single database.
        let pool = only_db.map(|_| std::mem::take(&mut self.pool));
        let policy = only_db.map_or(self.eviction, |db| self.eviction_of(db));
        let random = if policy.spares_lasting() {
            Eviction::VolatileRandom
        } else {
            Eviction::AllKeysRandom
        };
        let mut victim = None;
        for eviction in
            std::iter::repeat_n(policy, POOL).chain(std::iter::repeat_n(random, PINNED_DRAWS_MAX))
        {
            victim = self.victim_from_pool(only_db, eviction, now);
            let Some(Victim { db, entry, .. }) = victim else {
                break;
            };
            let key = self
                .tracks_changes()
                .then(|| self.raw_record(entry.handle).key().to_vec());
            let is_inbox = self.has_undelivered_messages(self.raw_record(entry.handle));
            if !is_inbox && !key.is_some_and(|key| self.is_pinned(db, &key, now)) {
                break;
            }
            victim = None;
        }
        pool.into_iter().for_each(|pool| self.pool = pool);
        victim
    }

    /// Returns a victim to the pool. Random policies keep no candidates.
    pub(super) fn return_to_pool(&mut self, victim: &Victim) {
        if !self.eviction.is_random() {
            let key = Sampled {
                entry: victim.entry,
                partition: victim.partition,
                db: Some(victim.db),
            };
            self.pool.offer(Candidate {
                score: victim.score,
                key,
            });
            self.pool.credit += 1;
        }
    }

    #[inline(always)]
    fn victim_from_pool(
        &mut self,
        only_db: Option<Db>,
        eviction: Eviction,
        now: u64,
    ) -> Option<Victim> {
        // Pooled candidates may have been accessed or removed since they were sampled. Stale ones
        // are skipped, and a fresh sample follows.
        let mut attempt = 0;
        loop {
            if self.pool.credit > 0
                && let Some(Candidate { score, key }) = self.pool.candidates.pop()
            {
                let Some((db, place)) = self.find_sampled(key) else {
                    continue;
                };
                let record = self.raw_record(key.entry.handle);
                let current = self.score(eviction, record, self.access.clock(now), now);
                if (current >= score || eviction.is_random()) && self.is_evictable(db, record) {
                    self.pool.credit -= 1;
                    return Some(Victim {
                        db,
                        partition: key.partition,
                        place,
                        entry: key.entry,
                        score: current,
                    });
                }
            } else if attempt <= SAMPLE_ATTEMPTS && eviction != Eviction::NoEviction {
                self.refill_pool(only_db, eviction, attempt, now);
                attempt += 1;
            } else {
                return None;
            }
        }
    }

    #[inline(never)]
    fn refill_pool(&mut self, only_db: Option<Db>, eviction: Eviction, attempt: usize, now: u64) {
        // The wheel finds rare volatile keys, but only the tables give the uniform sample that a
        // random policy needs.
        let uses_tables = attempt
            == if eviction.is_random() {
                0
            } else {
                SAMPLE_ATTEMPTS
            };
        let (mut pool, mut rng, clock) = (
            std::mem::take(&mut self.pool),
            self.rng.clone(),
            self.access.clock(now),
        );
        let keys_per_eviction =
            if (eviction, self.access.tracking) == (Eviction::AllKeysLru, Tracking::Recency) {
                SAMPLE_LRU
            } else {
                SAMPLE
            };
        let mut sampler = Sampler {
            shard: self,
            pool: &mut pool,
            rng: &mut rng,
            only_db,
            eviction,
            keys_per_eviction,
        };
        let score = |record: Record<'_>| self.score(eviction, record, clock, now);
        let sampled = match (eviction, self.access.tracking) {
            _ if only_db.is_none()
                && eviction.spares_lasting()
                && !uses_tables
                && self.has_few_volatile_keys() =>
            {
                sampler.sample_wheel(score)
            }
            // The most common policies get their own loops.
            (Eviction::AllKeysLru, Tracking::Recency) => {
                sampler.sample_tables(move |record| Some(clock.idle_ms(record.access())))
            }
            (Eviction::AllKeysLru, _) => {
                sampler.sample_tables(move |record| Some(clock.weighted_idle_ms(record.access())))
            }
            _ => sampler.sample_tables(|record| {
                (!eviction.spares_lasting() || record.deadline().is_some()).then(|| score(record))
            }),
        };
        pool.credit = (sampled / keys_per_eviction).max(1);
        (self.pool, self.rng) = (pool, rng);
    }

    /// Whether the wheel is the better source of volatile keys. Each of its entries costs several
    /// times as much as one of a table.
    fn has_few_volatile_keys(&self) -> bool {
        let (timed, all) = self.dbs.iter().fold((0, 0), |(timed, all), keyspace| {
            (timed + keyspace.timed(), all + keyspace.len())
        });
        timed < all / 2
    }

    /// Where a sampled key is now, unless it was removed.
    #[inline(always)]
    fn find_sampled(
        &self,
        Sampled {
            entry,
            partition,
            db,
        }: Sampled,
    ) -> Option<(Db, Place)> {
        match db {
            Some(db) => self.find_entry(db, partition, entry),
            None => (0..self.db_count()).find_map(|db| self.find_entry(Db(db), partition, entry)),
        }
    }

    #[inline(always)]
    fn find_entry(&self, db: Db, partition: PartitionId, entry: Entry) -> Option<(Db, Place)> {
        let (place, _) = self.dbs[usize::from(db.0)]
            .table(partition)?
            .find(entry.hash, |other| other == entry.handle)?;
        Some((db, place))
    }

    /// Whether the policy of the record's database allows evicting it.
    #[inline(always)]
    pub(crate) fn is_evictable(&self, db: Db, record: Record<'_>) -> bool {
        let eviction = self.eviction_of(db);
        eviction != Eviction::NoEviction
            && (record.deadline().is_some() || !eviction.spares_lasting())
    }

    /// Orders records for spilling, whatever the policy. The highest is the least used.
    pub(crate) fn coldness(&self, record: Record<'_>, now: u64) -> u64 {
        self.score(Eviction::AllKeysLru, record, self.access.clock(now), now)
    }

    /// A record's eviction score. Higher scores are evicted first.
    #[inline(always)]
    fn score(&self, eviction: Eviction, record: Record<'_>, clock: AccessClock, now: u64) -> u64 {
        let access = record.access();
        match self.access.tracking {
            _ if eviction == Eviction::VolatileTtl => {
                u64::MAX - record.deadline().map_or(u64::MAX, |deadline| deadline.0)
            }
            Tracking::Recency => clock.idle_ms(access),
            Tracking::Adaptive => clock.weighted_idle_ms(access),
            // Among equal frequencies, evict the longest idle first.
            Tracking::Frequency => {
                u64::from(255 - self.access.decayed_counter(access, now)) << 16
                    | u64::from(idle_minutes(access, now))
            }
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
    keys_per_eviction: usize,
}

impl Sampler<'_> {
    /// Samples neighbouring entries at random positions in any table, or in those of `only_db`.
    /// `score` returns `None` for a key that may not be evicted. Returns the number of the others.
    #[inline(never)]
    fn sample_tables(&mut self, score: impl Fn(Record<'_>) -> Option<u64> + Copy) -> usize {
        let Sampler {
            shard,
            only_db,
            eviction,
            ..
        } = *self;
        let is_eligible = |db: Db| {
            only_db.map_or_else(
                || shard.eviction_of(db) != Eviction::NoEviction,
                |only_db| db == only_db,
            )
        };
        let dbs: Vec<(Db, &Keyspace)> = (0..)
            .map(Db)
            .zip(&shard.dbs)
            .filter(|(db, keyspace)| keyspace.len() > 0 && is_eligible(*db))
            .collect();
        let len: usize = dbs.iter().map(|(_, keyspace)| keyspace.len()).sum();
        if len == 0
            || (eviction.spares_lasting() && dbs.iter().all(|(_, keyspace)| keyspace.timed() == 0))
        {
            return 0;
        }
        let draw_table = |rng: &mut Rng| {
            let (db, keyspace, nth) = keyspace_of_nth(&dbs, rng.below(len));
            let partition = keyspace
                .partition_of_nth(nth)
                .expect("the index is below the key count");
            (
                Some(db),
                partition,
                keyspace
                    .table(partition)
                    .expect("a partition with keys has a table"),
            )
        };
        let tables_max = if eviction.spares_lasting() {
            SAMPLE_TABLES_TIMED
        } else {
            SAMPLE_TABLES
        };
        if eviction.is_random() {
            let picked = (0..tables_max).find_map(|_| {
                let (db, partition, table) = draw_table(self.rng);
                let entry = (0..DRAWS_MAX).find_map(|_| table.pick(self.rng.next()))?;
                Some(Candidate {
                    score: score(shard.raw_record(entry.handle))?,
                    key: Sampled {
                        entry,
                        partition,
                        db,
                    },
                })
            });
            return picked
                .into_iter()
                .map(|candidate| self.pool.offer(candidate))
                .count();
        }
        let (mut sampled, at_once) = (
            0,
            if only_db.is_some() {
                1
            } else {
                (self.keys_per_eviction / 2).min(POSITIONS_AT_ONCE)
            },
        );
        for _ in 0..tables_max / at_once {
            let mut positions = [None; POSITIONS_AT_ONCE];
            for position in &mut positions[..at_once] {
                let (db, partition, table) = draw_table(self.rng);
                *position = table
                    .sample(self.rng.next(), SAMPLE_BUCKETS)
                    .map(|sample| (db, partition, sample));
            }
            positions
                .iter()
                .flatten()
                .for_each(|(_, _, sample)| prefetch_records(&shard.heap, *sample));
            for &(db, partition, sample) in positions.iter().flatten() {
                sampled += self.pool.offer_sample(
                    &shard.heap,
                    sample,
                    (db, partition),
                    len < KEYS_WITHOUT_REPEATS,
                    score,
                );
            }
            if sampled >= SAMPLE {
                break;
            }
        }
        sampled
    }

    /// Samples keys with a TTL from the timer wheel. Returns their number.
    fn sample_wheel(&mut self, score: impl Fn(Record<'_>) -> u64) -> usize {
        let (shard, limit) = (
            self.shard,
            if self.eviction.is_random() { 1 } else { SAMPLE },
        );
        let mut handles = Vec::with_capacity(limit);
        for _ in 0..SAMPLE_PLACES {
            let mut left = 2;
            shard
                .wheel
                .sample(self.rng.next(), SAMPLE_CHUNKS, &mut |id| {
                    let handle = handle_of(id);
                    if !record::is_dead(shard.heap.bytes(handle))
                        && shard.raw_record(handle).deadline().is_some()
                    {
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
            let score = score(shard.raw_record(handle));
            if score >= self.pool.score_min() {
                let key = shard.key(shard.raw_record(handle).key());
                let key = Sampled {
                    entry: Entry {
                        hash: key.hash,
                        handle,
                    },
                    partition: key.partition(),
                    db: None,
                };
                self.pool.offer(Candidate { score, key });
            }
        }
        handles.len()
    }
}

#[inline(never)]
fn prefetch_records(heap: &Heap, sample: Sample<'_>) {
    sample.visit(|entry| heap.prefetch_head(entry.handle));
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
