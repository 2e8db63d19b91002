//! Finds the next key to evict.
//!
//! A sample is a few neighbouring buckets at a random position or, under a volatile policy, entries
//! of the timer wheel. The best candidates of all samples so far wait in a pool. The choice depends
//! only on the shard's seed and history.

use super::{AccessClock, AccessTracker, Eviction, Evictor, Policies};
use crate::collection::{LargeId, Larges};
use crate::expire::handle_of;
use crate::key::{Db, Key, KeySeed, PartitionId};
use crate::keyspace::Keyspace;
use crate::rng::Rng;
use crate::storage::heap::Heap;
use crate::storage::record::{self, Record};
use crate::storage::table::{DRAWS_MAX, Entry, Place, Sample};
use crate::wheel::Wheel;

/// Keys sampled per eviction.
const SAMPLE: usize = 16;
/// The same under plain LRU, whose hit ratio gains little from more.
const SAMPLE_LRU: usize = 5;
/// The same while hardly any key is read. A better choice of victims then gains no hits.
const SAMPLE_FLOOD: usize = 4;
/// Writes flood the cache if this many evictions pass with fewer than [`FLOOD_HITS_MAX`] hits.
const FLOOD_PERIOD: u64 = 1024;
const FLOOD_HITS_MAX: u64 = FLOOD_PERIOD / 64;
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
/// Wheel positions sampled, and the keys taken and chunks read from each.
const SAMPLE_PLACES: usize = 16;
const SAMPLE_PER_PLACE: u32 = 2;
const SAMPLE_CHUNKS: usize = 64;
/// Samples of the wheel before the tables are tried. A wheel that has shrunk is mostly empty
/// chunks.
const SAMPLE_ATTEMPTS: usize = 4;
/// Among this many keys, one is so seldom sampled twice that the pool is not searched for it.
const KEYS_WITHOUT_REPEATS: usize = 1 << 14;
/// The number of candidates kept from earlier samples.
pub(super) const POOL: usize = 16;
/// The best candidates so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    /// In ascending order of score.
    candidates: Vec<Candidate>,
    /// Evictions that the samples so far have paid for.
    credit: usize,
    /// The shard's counts at the start of the current [`FLOOD_PERIOD`].
    period_start: Counts,
    is_flooded: bool,
}

/// How sampled keys enter the pool.
#[derive(Clone, Copy)]
enum Insertion {
    /// One by one, unless they are there already.
    InPlace,
    /// At the end, until [`Pool::keep_best`]. That mispredicts far fewer branches.
    Append { score_min: u64 },
}

/// A shard's counters, which `CONFIG RESETSTAT` may lower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) hits: u64,
    pub(crate) evictions: u64,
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
pub(crate) struct Victim {
    pub(crate) db: Db,
    pub(crate) partition: PartitionId,
    pub(crate) place: Place,
    pub(crate) entry: Entry,
    pub(super) score: u64,
    /// See [`Preference::target`](super::Preference::target).
    pub(super) is_last_resort: bool,
}

/// The parts of a shard from which victims are chosen.
pub(crate) struct Context<'a> {
    pub(crate) heap: &'a Heap,
    pub(crate) dbs: &'a [Keyspace],
    /// Flushed databases that are being freed.
    pub(crate) flushed_dbs: &'a [Keyspace],
    pub(crate) larges: &'a Larges,
    pub(crate) wheel: &'a Wheel,
    pub(crate) key_seed: &'a KeySeed,
    pub(crate) access: &'a AccessTracker,
    pub(crate) rng: &'a mut Rng,
    pub(crate) counts: Counts,
    /// Such keys are sampled only after several samples have found no other.
    pub(crate) spares_keys_on_disk: bool,
}

impl Pool {
    /// How many sampled keys pay for one eviction.
    #[inline(never)]
    fn keys_per_eviction(&mut self, eviction: Eviction, counts: Counts) -> usize {
        if counts.hits.abs_diff(self.period_start.hits) >= FLOOD_HITS_MAX {
            self.is_flooded = false;
            self.period_start = counts;
        } else if counts.evictions.abs_diff(self.period_start.evictions) >= FLOOD_PERIOD {
            self.is_flooded = true;
            self.period_start = counts;
        }
        match eviction {
            Eviction::AllKeysLru | Eviction::AllKeysLrm => SAMPLE_LRU,
            Eviction::AllKeysAdaptive if self.is_flooded => SAMPLE_FLOOD,
            _ => SAMPLE,
        }
    }

    /// Makes the next eviction take a new sample.
    pub(super) fn expire_credit(&mut self) {
        self.credit = 0;
    }

    /// The lowest score that would enter the pool.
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
        insertion: Insertion,
        score: impl Fn(Record<'_>) -> Option<u64>,
    ) -> usize {
        let mut count = 0;
        let mut score_min = match insertion {
            Insertion::InPlace => self.score_min(),
            Insertion::Append { score_min } => score_min,
        };
        sample.visit(
            #[inline(always)]
            |entry| {
                let Some(score) = score(heap.record(entry.handle)) else {
                    return;
                };
                count += 1;
                if score < score_min {
                    return;
                }
                let key = Sampled {
                    entry,
                    partition,
                    db,
                };
                if let Insertion::InPlace = insertion {
                    self.offer(Candidate { score, key });
                    score_min = self.score_min();
                } else {
                    self.candidates.push(Candidate { score, key });
                }
            },
        );
        count
    }

    /// Restores the order and the size of the pool after [`Insertion::Append`].
    #[inline(never)]
    fn keep_best(&mut self) {
        let candidates = &mut self.candidates;
        if candidates.len() > POOL {
            let surplus = candidates.len() - POOL;
            candidates.select_nth_unstable_by_key(surplus, |it| it.score);
            candidates.drain(..surplus);
        }
        candidates.sort_unstable_by_key(|it| it.score);
    }

    /// Inserts a single candidate in its place.
    #[inline(never)]
    fn offer(&mut self, candidate: Candidate) {
        let at = self
            .candidates
            .partition_point(|other| other.score < candidate.score);
        // A key that is here with an older score only wastes a place.
        let is_present = self.candidates[at..]
            .iter()
            .take_while(|other| other.score == candidate.score)
            .any(|other| other.key.entry.handle == candidate.key.entry.handle);
        if is_present {
            return;
        }
        if self.candidates.len() < POOL {
            self.candidates.insert(at, candidate);
        } else if at > 0 {
            self.candidates.copy_within(1..at, 0);
            self.candidates[at - 1] = candidate;
        }
    }

    /// Prefetches what evicting the next victims writes to. A new record then takes their slot.
    fn prefetch_victims(&self, heap: &Heap, access: &AccessTracker) {
        for Candidate { key, .. } in self.candidates.iter().rev().take(self.credit) {
            heap.prefetch(key.entry.handle);
            if let Some(db) = key.db.filter(|_| access.bytes() > 0) {
                access.prefetch_history(db, key.partition, key.entry.hash);
            }
        }
    }
}

impl Evictor {
    /// Takes the best candidate by `eviction`, of all databases or of `only_db`.
    #[inline(always)]
    pub(super) fn victim_from_pool(
        &mut self,
        cx: &mut Context<'_>,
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
                let Some((db, place)) = key.locate(cx.dbs) else {
                    continue;
                };
                let record = cx.heap.record(key.entry.handle);
                // An earlier search may have left it in the pool.
                if cx.spares_keys_on_disk && attempt <= SAMPLE_ATTEMPTS && record.is_on_disk() {
                    continue;
                }
                let current = score_of(cx.access, eviction, record, cx.access.clock(now), now);
                if (current >= score || eviction.is_random()) && self.policies.allow(db, record) {
                    self.pool.credit -= 1;
                    return Some(Victim {
                        db,
                        partition: key.partition,
                        place,
                        entry: key.entry,
                        score: current,
                        is_last_resort: false,
                    });
                }
            } else if attempt <= SAMPLE_ATTEMPTS && eviction != Eviction::NoEviction {
                let keys_per_eviction = self.pool.keys_per_eviction(eviction, cx.counts);
                let mut sampler = Sampler {
                    heap: cx.heap,
                    dbs: cx.dbs,
                    wheel: cx.wheel,
                    key_seed: cx.key_seed,
                    policies: &self.policies,
                    pool: &mut self.pool,
                    rng: cx.rng,
                    only_db,
                    eviction,
                    keys_per_eviction,
                    spares_keys_on_disk: cx.spares_keys_on_disk && attempt < SAMPLE_ATTEMPTS,
                    has_many_keys: false,
                };
                sampler.refill_pool(cx.access, attempt, now);
                attempt += 1;
            } else {
                return None;
            }
        }
    }

    /// Returns a victim to the pool. Random policies keep no candidates.
    pub(super) fn return_to_pool(&mut self, victim: &Victim) {
        if !self.policies.shard.is_random() {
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
}

impl Context<'_> {
    #[inline(always)]
    pub(super) fn has_flushed_dbs(&self) -> bool {
        !self.flushed_dbs.is_empty()
    }

    /// Whether a flushed database or a deleted collection has yet to be freed.
    #[inline(always)]
    pub(super) fn has_deleted_data(&self) -> bool {
        self.has_flushed_dbs() || self.larges.has_pending_free()
    }

    /// About what evicting the victim frees.
    #[inline]
    pub(super) fn bytes_of(&self, victim: &Victim) -> usize {
        let record = self.heap.record(victim.entry.handle);
        let element_bytes = if record.tag().is_large() {
            self.larges.get(LargeId::of(record)).element_bytes()
        } else {
            0
        };
        self.heap.bytes_of(victim.entry.handle) + element_bytes
    }
}

impl Sampled {
    /// Where the key is now, unless it was removed.
    #[inline(always)]
    fn locate(self, dbs: &[Keyspace]) -> Option<(Db, Place)> {
        match self.db {
            Some(db) => self.locate_in(dbs, db),
            None => (0..dbs.len() as u16).find_map(|db| self.locate_in(dbs, Db(db))),
        }
    }

    #[inline(always)]
    fn locate_in(self, dbs: &[Keyspace], db: Db) -> Option<(Db, Place)> {
        let table = dbs[usize::from(db.0)].table(self.partition)?;
        let (place, _) = table.find(self.entry.hash, |other| other == self.entry.handle)?;
        Some((db, place))
    }
}

/// A record's eviction score. Higher scores are evicted first.
#[inline(always)]
fn score_of(
    access: &AccessTracker,
    eviction: Eviction,
    record: Record<'_>,
    clock: AccessClock,
    now: u64,
) -> u64 {
    match eviction {
        Eviction::VolatileTtl => {
            u64::MAX - record.deadline().map_or(u64::MAX, |deadline| deadline.0)
        }
        // The access bits may also have use counts, for another database's policy.
        Eviction::AllKeysLru
        | Eviction::VolatileLru
        | Eviction::AllKeysLrm
        | Eviction::VolatileLrm => clock.idle_ms(record.access()),
        _ => access.coldness(record.access(), clock, now),
    }
}

/// Offers random keys to a pool.
struct Sampler<'a> {
    heap: &'a Heap,
    dbs: &'a [Keyspace],
    wheel: &'a Wheel,
    key_seed: &'a KeySeed,
    policies: &'a Policies,
    pool: &'a mut Pool,
    rng: &'a mut Rng,
    only_db: Option<Db>,
    eviction: Eviction,
    keys_per_eviction: usize,
    spares_keys_on_disk: bool,
    /// Set by a sample of tables with [`KEYS_WITHOUT_REPEATS`]. Fewer keys fit in the CPU's cache.
    has_many_keys: bool,
}

impl Sampler<'_> {
    /// Takes a new sample. `attempt` counts the earlier ones that yielded no victim.
    #[inline(never)]
    fn refill_pool(&mut self, access: &AccessTracker, attempt: usize, now: u64) {
        let eviction = self.eviction;
        // The wheel finds rare volatile keys, but only the tables give the uniform sample that a
        // random policy needs.
        let attempt_with_tables = if eviction.is_random() {
            0
        } else {
            SAMPLE_ATTEMPTS
        };
        let clock = access.clock(now);
        let score = |record: Record<'_>| score_of(access, eviction, record, clock, now);
        let uses_wheel = self.only_db.is_none()
            && eviction.spares_lasting()
            && attempt != attempt_with_tables
            && self.has_few_volatile_keys();
        let sampled = match eviction {
            _ if self.spares_keys_on_disk => self.sample_tables(|record| {
                let is_eligible = !eviction.spares_lasting() || record.deadline().is_some();
                (is_eligible && !record.is_on_disk()).then(|| score(record))
            }),
            _ if uses_wheel => self.sample_wheel(score),
            // The most common policies get their own loops.
            Eviction::AllKeysLru | Eviction::AllKeysLrm => {
                self.sample_tables(move |record| Some(clock.idle_ms(record.access())))
            }
            Eviction::AllKeysAdaptive => {
                self.sample_tables(move |record| Some(clock.weighted_idle_ms(record.access())))
            }
            _ => self.sample_tables(|record| {
                (!eviction.spares_lasting() || record.deadline().is_some()).then(|| score(record))
            }),
        };
        self.pool.credit = (sampled / self.keys_per_eviction).max(1);
        if self.has_many_keys {
            self.pool.prefetch_victims(self.heap, access);
        }
    }

    /// Whether the wheel is the better source of volatile keys. Each of its entries costs several
    /// times as much as one of a table.
    fn has_few_volatile_keys(&self) -> bool {
        let mut volatile_keys = 0;
        let mut all_keys = 0;
        for keyspace in self.dbs {
            volatile_keys += keyspace.timed();
            all_keys += keyspace.len();
        }
        volatile_keys < all_keys / 2
    }

    /// Samples neighbouring entries at random positions in any table, or in those of `only_db`.
    /// `score` returns `None` for a key that may not be evicted. Returns the number of the others.
    #[inline(never)]
    fn sample_tables(&mut self, score: impl Fn(Record<'_>) -> Option<u64> + Copy) -> usize {
        let Sampler {
            heap,
            policies,
            only_db,
            eviction,
            ..
        } = *self;
        let is_eligible = |db: Db| {
            only_db.map_or_else(
                || policies.of(db) != Eviction::NoEviction,
                |only_db| db == only_db,
            )
        };
        let dbs: Vec<(Db, &Keyspace)> = (0..)
            .map(Db)
            .zip(self.dbs)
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
        let tables_max = if eviction.spares_lasting() || self.spares_keys_on_disk {
            SAMPLE_TABLES_TIMED
        } else {
            SAMPLE_TABLES
        };
        if eviction.is_random() {
            let picked = (0..tables_max).find_map(|_| {
                let (db, partition, table) = draw_table(self.rng);
                let entry = (0..DRAWS_MAX).find_map(|_| table.pick(self.rng.next()))?;
                Some(Candidate {
                    score: score(heap.record(entry.handle))?,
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
        let at_once = if only_db.is_some() {
            1
        } else {
            (self.keys_per_eviction / 2).min(POSITIONS_AT_ONCE)
        };
        self.has_many_keys = len >= KEYS_WITHOUT_REPEATS;
        let mut sampled = 0;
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
                .for_each(|(_, _, sample)| prefetch_records(heap, *sample));
            let pool = &mut *self.pool;
            let insertion = if self.has_many_keys {
                Insertion::Append {
                    score_min: pool.score_min(),
                }
            } else {
                Insertion::InPlace
            };
            for &(db, partition, sample) in positions.iter().flatten() {
                sampled += pool.offer_sample(heap, sample, (db, partition), insertion, score);
            }
            if let Insertion::Append { .. } = insertion {
                pool.keep_best();
            }
            if sampled >= SAMPLE {
                break;
            }
        }
        sampled
    }

    /// Samples keys with a TTL from the timer wheel. Returns their number.
    fn sample_wheel(&mut self, score: impl Fn(Record<'_>) -> u64) -> usize {
        let heap = self.heap;
        let limit = if self.eviction.is_random() { 1 } else { SAMPLE };
        let mut handles = Vec::with_capacity(limit);
        for _ in 0..SAMPLE_PLACES {
            let mut left = SAMPLE_PER_PLACE;
            self.wheel
                .sample(self.rng.next(), SAMPLE_CHUNKS, &mut |id| {
                    let handle = handle_of(id);
                    if !record::is_dead(heap.bytes(handle))
                        && heap.record(handle).deadline().is_some()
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
            let score = score(heap.record(handle));
            if score >= self.pool.score_min() {
                let key = Key::new(heap.record(handle).key(), self.key_seed);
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
