//! Compares eviction with a model of Redis' algorithm, and tests each policy's guarantees.

use super::pace::{EVICTIONS_PER_CALL_MAX, EVICTIONS_PER_ITERATION};
use super::*;
use crate::key::{Db, KeySeed};
use crate::rng::Rng;
use crate::shard::{Expiry, Shard, ShardConfig};
use crate::storage::heap::Heap;
use crate::storage::record::{Deadline, Kind};
use std::collections::BTreeMap;

const START: u64 = 1_700_000_000_000;

fn shard(seed: u64, eviction: Eviction, budget: usize) -> Shard {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(seed),
        chance_seed: seed,
        db_count: 2,
    });
    shard.set_eviction(eviction, Lfu::default());
    shard.set_memory_budget(Some(budget));
    shard
}

fn tracker(tracking: Tracking) -> AccessTracker {
    let mut tracker = AccessTracker::default();
    tracker.set_tracking(&mut Heap::new(), tracking, Lfu::default());
    tracker
}

fn key_bytes(index: usize) -> [u8; 16] {
    let mut bytes = *b"key:000000000000";
    bytes[8..].copy_from_slice(&(index as u64).to_be_bytes());
    bytes
}

/// Ranks drawn by Zipf's law with exponent 0.99.
struct Zipf(Vec<f64>);

impl Zipf {
    fn new(count: usize) -> Zipf {
        let mut sum = 0.0;
        Zipf(
            (1..=count)
                .map(|rank| {
                    sum += (rank as f64).powf(-0.99);
                    sum
                })
                .collect(),
        )
    }

    fn draw(&self, rng: &mut Rng) -> usize {
        let point = (rng.next() >> 11) as f64 / (1u64 << 53) as f64 * self.0[self.0.len() - 1];
        self.0.partition_point(|sum| *sum < point)
    }
}

/// Redis' algorithm: sample five keys into a pool of sixteen, and evict the best.
struct Redis {
    tracker: AccessTracker,
    capacity: usize,
    keys: Vec<usize>,
    access: BTreeMap<usize, (usize, u32)>,
    pool: Vec<(u64, usize)>,
    rng: Rng,
}

impl Redis {
    fn new(eviction: Eviction, capacity: usize) -> Redis {
        let tracker = tracker(if eviction.counts_uses() {
            Tracking::Frequency
        } else {
            Tracking::Recency
        });
        Redis {
            tracker,
            capacity,
            keys: Vec::new(),
            access: BTreeMap::new(),
            pool: Vec::new(),
            rng: Rng::new(5),
        }
    }

    fn use_key(&mut self, key: usize, now: u64) -> bool {
        if let Some((_, access)) = self.access.get_mut(&key) {
            *access = self.tracker.used(*access, now, &mut self.rng);
            return true;
        }
        while self.keys.len() >= self.capacity {
            self.evict(now);
        }
        self.access
            .insert(key, (self.keys.len(), self.tracker.created_with(0, now)));
        self.keys.push(key);
        false
    }

    fn evict(&mut self, now: u64) {
        for _ in 0..5 {
            let key = self.keys[self.rng.below(self.keys.len())];
            let access = self.access[&key].1;
            let score = if self.tracker.tracking() == Tracking::Frequency {
                u64::from(255 - self.tracker.decayed_counter(access, now))
            } else {
                self.tracker.clock(now).idle_ms(access)
            };
            if !self.pool.iter().any(|(_, other)| *other == key) {
                self.pool.push((score, key));
            }
        }
        self.pool.sort_unstable();
        let over = self.pool.len().saturating_sub(16);
        self.pool.drain(..over);
        while let Some((_, key)) = self.pool.pop() {
            if let Some((place, _)) = self.access.remove(&key) {
                self.keys.swap_remove(place);
                if let Some(moved) = self.keys.get(place) {
                    self.access.get_mut(moved).unwrap().0 = place;
                }
                return;
            }
        }
    }
}

/// The hit ratios of the shard and the Redis model on the same requests, with capacity for about a
/// tenth of the keys.
fn hit_ratios(eviction: Eviction, requests: usize) -> (f64, f64) {
    const KEYS: usize = 20_000;
    let zipf = Zipf::new(KEYS);
    let mut ours = shard(9, eviction, 170_000);
    let run = |rng: &mut Rng, hit: &mut dyn FnMut(usize, u64) -> bool| {
        let mut hits = 0;
        for step in 0..requests {
            // Ranks are scattered over the key names, and requests are one millisecond apart.
            let key = zipf.draw(rng) * 7919 % KEYS;
            let is_hit = hit(key, START + step as u64);
            hits += usize::from(is_hit && step >= requests / 2);
        }
        hits as f64 / (requests - requests / 2) as f64
    };
    let our_ratio = run(&mut Rng::new(1), &mut |index, now| {
        let bytes = key_bytes(index);
        let key = ours.key(&bytes);
        if ours.read_key(Db(0), &key, now).is_some() {
            return true;
        }
        assert!(ours.make_room(now));
        ours.put(Db(0), &key, Kind::String, &bytes, Expiry::Never, now);
        false
    });
    let capacity = ours.len(Db(0));
    assert!(
        (KEYS / 12..KEYS / 8).contains(&capacity),
        "{capacity} keys fit"
    );
    ours.check();
    let mut redis = Redis::new(eviction, capacity);
    let redis_ratio = run(&mut Rng::new(1), &mut |index, now| {
        redis.use_key(index, now)
    });
    (our_ratio, redis_ratio)
}

#[test]
fn lfu_hits_at_least_as_often_as_redis() {
    let (ours, redis) = hit_ratios(Eviction::AllKeysLfu, 400_000);
    assert!(ours >= redis, "{ours} against {redis}");
}

#[test]
fn lru_hits_at_least_as_often_as_redis() {
    let (ours, redis) = hit_ratios(Eviction::AllKeysLru, 200_000);
    assert!(ours >= redis - 0.001, "{ours} against {redis}");
}

#[test]
fn policies_respect_budget_and_eligibility() {
    for eviction in Eviction::ALL {
        let budget = 400_000;
        let mut shard = shard(3, eviction, budget);
        let mut refused = 0;
        let mut used_max = 0;
        for index in 0..30_000 {
            let now = START + index as u64 / 10;
            let bytes = key_bytes(index);
            let key = shard.key(&bytes);
            // A third of the keys have no TTL; the others expire days ahead.
            let expiry = if index % 3 == 0 {
                Expiry::Never
            } else {
                Expiry::At(Deadline(
                    START + 86_400_000 + (index as u64 * 7919) % 86_400_000,
                ))
            };
            if index % 3 == 0 && index >= 3000 {
                continue;
            }
            if shard.make_room(now) {
                shard.put(
                    Db(index as u16 % 2),
                    &key,
                    Kind::String,
                    &bytes,
                    expiry,
                    now,
                );
            } else {
                refused += 1;
            }
            used_max = used_max.max(shard.used_bytes());
        }
        shard.check();
        let name = eviction.name();
        // A wheel page and a segment's growth may be allocated after the budget check.
        assert!(used_max < budget + (70 << 10), "{name}: {used_max} used");
        assert_eq!(
            refused > 0,
            eviction == Eviction::NoEviction,
            "{name}: {refused} refused"
        );
        assert_eq!(
            shard.counts().evicted > 0,
            eviction != Eviction::NoEviction,
            "{name}"
        );
        let persistent: usize = [Db(0), Db(1)]
            .into_iter()
            .map(|db| shard.len(db) - shard.len_with_deadline(db))
            .sum();
        if name.starts_with("volatile") {
            assert_eq!(persistent, 1000, "{name} evicted a key without a TTL");
        }
    }
}

#[test]
fn writes_fail_only_while_nothing_is_evictable() {
    let mut shard = shard(4, Eviction::VolatileLru, 100_000);
    let mut index = 0;
    while shard.make_room(START) {
        let bytes = key_bytes(index);
        let key = shard.key(&bytes);
        shard.put(Db(0), &key, Kind::String, &[7; 100], Expiry::Never, START);
        index += 1;
    }
    assert!(index > 100);
    assert!(!shard.make_room(START), "no key has a TTL");
    shard.clear(Db(0));
    while shard.is_over_budget() {
        assert!(shard.make_room(START));
    }
}

/// Memory that is about to be freed lets writes proceed, unless it cannot be enough.
#[test]
fn pending_frees_count_only_if_sufficient() {
    for (budget, is_admitted) in [(1, false), (100 * 16, false), (10_000, true)] {
        let mut shard = shard(6, Eviction::NoEviction, usize::MAX);
        for index in 0..20_000 {
            let bytes = key_bytes(index);
            let key = shard.key(&bytes);
            shard.put(
                Db(u16::from(index >= 100)),
                &key,
                Kind::String,
                b"v",
                Expiry::Never,
                START,
            );
        }
        shard.clear(Db(1));
        shard.set_memory_budget(Some(budget));
        assert_eq!(shard.make_room(START), is_admitted, "{budget}");
        assert!(shard.backlog() > 0, "the rest is still to be freed");
    }
}

#[test]
fn volatile_ttl_evicts_soonest_expiry_first() {
    let mut shard = shard(5, Eviction::VolatileTtl, 300_000);
    let deadline = |index: usize| START + 10_000 + (index * 7919 % 20_000) as u64 * 1000;
    for index in 0..20_000 {
        assert!(shard.make_room(START));
        let bytes = key_bytes(index);
        let key = shard.key(&bytes);
        shard.put(
            Db(0),
            &key,
            Kind::String,
            b"v",
            Expiry::At(Deadline(deadline(index))),
            START,
        );
    }
    let mean = shard.ttl_ms_mean(Db(0), START);
    let all = (0..20_000)
        .map(|index| deadline(index) - START)
        .sum::<u64>()
        / 20_000;
    // Keeping the right half would give one and a half times the mean.
    assert!(mean > all * 5 / 4, "{mean} of {all}");
}

#[test]
fn one_seed_evicts_the_same_keys() {
    let run = |seed| {
        let mut shard = shard(seed, Eviction::AllKeysLfu, 200_000);
        for index in 0..10_000 {
            assert!(shard.make_room(START + index as u64));
            let bytes = key_bytes(index);
            let key = shard.key(&bytes);
            shard.put(
                Db(0),
                &key,
                Kind::String,
                b"v",
                Expiry::Never,
                START + index as u64,
            );
            let used = key_bytes(index / 2);
            let key = shard.key(&used);
            shard.read_key(Db(0), &key, START + index as u64);
        }
        shard.digest(Db(0), START)
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

#[test]
fn lfu_counter_grows_logarithmically_and_decays() {
    let mut rng = Rng::new(1);
    let mut lfu = tracker(Tracking::Frequency);
    let mut access = lfu.created_with(0, START);
    let mut after = Vec::new();
    for uses in 1..=1_000_000 {
        access = lfu.used(access, START, &mut rng);
        if [100, 1000, 100_000, 1_000_000].contains(&uses) {
            after.push(lfu.decayed_counter(access, START));
        }
    }
    // Redis documents 10, 18, 142 and 255 for factor 10.
    assert!(
        (8..14).contains(&after[0]) && (15..23).contains(&after[1]),
        "{after:?}"
    );
    assert!(
        (130..155).contains(&after[2]) && after[3] == 255,
        "{after:?}"
    );
    assert_eq!(lfu.decayed_counter(access, START + 60_000 * 55), 200);
    assert_eq!(lfu.decayed_counter(access, START + 60_000 * 1000), 0);
    let without_decay = Lfu {
        decay_minutes: 0,
        ..Lfu::default()
    };
    lfu.set_tracking(&mut Heap::new(), Tracking::Frequency, without_decay);
    assert_eq!(lfu.decayed_counter(access, START + 60_000 * 1000), 255);
}

/// Reads a key and writes it if it is missing. Returns whether it was a hit.
fn look_aside(shard: &mut Shard, index: usize, expiry: Expiry, now: u64) -> bool {
    let bytes = key_bytes(index);
    let key = shard.key(&bytes);
    let is_hit = shard.read_key(Db(0), &key, now).is_some();
    if !is_hit {
        assert!(shard.make_room(now));
        shard.put(Db(0), &key, Kind::String, &bytes, expiry, now);
    }
    is_hit
}

fn idle_ms(shard: &Shard, index: usize, now: u64) -> u64 {
    let bytes = key_bytes(index);
    match shard.inspect(Db(0), &shard.key(&bytes), now).unwrap().usage {
        Usage::IdleMs(idle_ms) => idle_ms,
        Usage::Frequency(_) => panic!("the policy tracks no times"),
    }
}

/// The hit ratio on Zipf keys at 50 requests per millisecond, among as many keys that are used only
/// once.
fn hit_ratio_with_scan(eviction: Eviction, has_fine_clock: bool) -> f64 {
    let mut shard = shard(9, eviction, 170_000);
    let zipf = Zipf::new(20_000);
    let mut rng = Rng::new(1);
    let mut hits = 0;
    for step in 0..50_000 {
        let now = START + step as u64 / 25;
        if has_fine_clock && step % 2500 == 0 {
            shard.age_access_times(now);
        }
        hits += usize::from(look_aside(
            &mut shard,
            zipf.draw(&mut rng),
            Expiry::Never,
            now,
        ));
        look_aside(&mut shard, 100_000 + step, Expiry::Never, now);
    }
    shard.check();
    hits as f64 / 50_000.0
}

#[test]
fn the_fine_clock_and_the_adaptive_policy_each_raise_the_hit_ratio() {
    let coarse = hit_ratio_with_scan(Eviction::AllKeysLru, false);
    let fine = hit_ratio_with_scan(Eviction::AllKeysLru, true);
    let adaptive = hit_ratio_with_scan(Eviction::AllKeysAdaptive, true);
    assert!(
        fine > coarse + 0.02 && adaptive > fine + 0.05,
        "{coarse}, {fine}, {adaptive}"
    );
}

#[test]
fn idle_times_stay_right_while_the_fine_clock_wraps() {
    // The second start is an hour before the coarse clock enters its next range.
    for start in [
        START,
        (START / 1000).next_multiple_of(1 << 21) * 1000 - 3_600_000,
    ] {
        let mut shard = shard(1, Eviction::AllKeysLru, usize::MAX);
        look_aside(&mut shard, 0, Expiry::Never, start - 5000);
        shard.age_access_times(start);
        (1..500).for_each(|index| _ = look_aside(&mut shard, index, Expiry::Never, start));
        assert_eq!(
            [0, 1].map(|index| idle_ms(&shard, index, start + 50)),
            [5000, 50]
        );
        for elapsed_ms in (0..3 * 3_600_000).step_by(1000) {
            shard.age_access_times(start + elapsed_ms);
            let idle_ms = idle_ms(
                &shard,
                1 + elapsed_ms as usize / 1000 % 499,
                start + elapsed_ms,
            );
            assert!(
                idle_ms.abs_diff(elapsed_ms) <= 1000,
                "{idle_ms} ms after {elapsed_ms}"
            );
        }
    }
}

#[test]
fn each_write_to_a_full_cache_with_ttls_evicts_about_one_key() {
    for eviction in Eviction::ALL
        .into_iter()
        .filter(|eviction| *eviction != Eviction::NoEviction)
    {
        let mut shard = shard(2, eviction, 2_000_000);
        let mut burst_max = 0;
        for batch in 0..1000 {
            let now = START + batch as u64;
            let before = shard.counts().evicted;
            shard.age_access_times(now);
            (0..100).for_each(|index| {
                _ = look_aside(
                    &mut shard,
                    batch * 100 + index,
                    Expiry::At(Deadline(now + 3_600_000)),
                    now,
                )
            });
            shard.tick(now, 1000);
            burst_max = burst_max.max(shard.counts().evicted - before);
        }
        shard.check();
        assert!(
            (100..=2 * EVICTIONS_PER_ITERATION as u64).contains(&burst_max),
            "{}: {burst_max}",
            eviction.name()
        );
        assert!(
            shard.len(Db(0)) > 20_000,
            "{}: {} keys",
            eviction.name(),
            shard.len(Db(0))
        );
    }
}

#[test]
fn volatile_policies_spare_persistent_keys_whether_those_are_few_or_most() {
    for (eviction, persistent_count) in [Eviction::VolatileLru, Eviction::VolatileTtl]
        .into_iter()
        .flat_map(|e| [(e, 1000), (e, 15_000)])
    {
        let mut shard = shard(3, eviction, usize::MAX);
        let expiry = |index: usize| {
            if index < persistent_count {
                Expiry::Never
            } else {
                Expiry::At(Deadline(START + 3_600_000))
            }
        };
        (0..20_000).for_each(|index| _ = look_aside(&mut shard, index, expiry(index), START));
        shard.set_memory_budget(Some(shard.used_bytes()));
        (20_000..30_000).for_each(|index| {
            _ = look_aside(&mut shard, index, expiry(index), START + index as u64)
        });
        assert!(
            (9000..11_500).contains(&shard.counts().evicted),
            "{}: {}",
            eviction.name(),
            shard.counts().evicted
        );
        assert!(
            (0..persistent_count).all(|index| look_aside(
                &mut shard,
                index,
                Expiry::Never,
                START + 30_000
            )),
            "{}",
            eviction.name()
        );
    }
}

#[test]
fn a_lowered_limit_is_reached_in_bounded_steps() {
    for (eviction, cost) in [(Eviction::AllKeysLru, 1), (Eviction::VolatileLru, 3)] {
        let mut shard = shard(2, eviction, usize::MAX);
        (0..50_000).for_each(|index| {
            _ = look_aside(
                &mut shard,
                index,
                Expiry::At(Deadline(START + 3_600_000)),
                START,
            )
        });
        shard.set_memory_budget(Some(shard.used_bytes() / 2));
        for step in 1..200 * cost {
            let before = shard.counts().evicted;
            look_aside(
                &mut shard,
                50_000 + step,
                Expiry::Never,
                START + step as u64,
            );
            shard.tick(START + step as u64, 1000);
            assert!(
                shard.counts().evicted - before
                    <= (EVICTIONS_PER_ITERATION / cost + EVICTIONS_PER_CALL_MAX) as u64
            );
        }
        assert!(!shard.is_over_budget());
        shard.check();
    }
}

#[test]
fn eviction_frees_little_more_than_it_must() {
    let mut shard = shard(2, Eviction::AllKeysLru, usize::MAX);
    (0..150_000).for_each(|index| _ = look_aside(&mut shard, index, Expiry::Never, START));
    let budget = shard.used_bytes() - 1;
    let record_bytes = shard.used_bytes() / 150_000;
    let slack_bytes = budget / 8192;
    shard.set_memory_budget(Some(budget));
    assert!(shard.make_room(START));
    assert!(
        (slack_bytes..slack_bytes + record_bytes).contains(&(budget - shard.used_bytes())),
        "{} bytes",
        budget - shard.used_bytes()
    );
}

/// An evicted large collection is freed later, possibly after a snapshot. No other key is evicted
/// meanwhile.
#[test]
fn no_eviction_while_pending_frees_suffice() {
    for has_snapshot in [false, true] {
        let mut shard = shard(1, Eviction::AllKeysLru, usize::MAX);
        let large = shard.key(b"large");
        let mut editor = shard.edit_set(Db(0), large, START).unwrap();
        (0..20_000).for_each(|index| assert!(editor.add(&key_bytes(index))));
        editor.close();
        for index in 0..1000 {
            let bytes = key_bytes(index);
            shard.put(
                Db(0),
                &shard.key(&bytes),
                Kind::String,
                b"v",
                Expiry::Never,
                START + 100_000,
            );
        }
        if has_snapshot {
            shard.snapshot_begin(large.partition(), START);
        }
        shard.set_memory_budget(Some(shard.used_bytes() - 100_000));
        while shard.peek_key(Db(0), &large, START + 100_000).is_some() {
            assert!(shard.make_room(START + 100_000));
        }
        let evicted = shard.counts().evicted;
        assert!(
            evicted < 200,
            "{evicted} keys were evicted before the oldest one"
        );
        for _ in 0..10 {
            assert!(shard.make_room(START + 100_000));
        }
        assert_eq!(shard.counts().evicted, evicted);
        shard.snapshot_abort();
        while shard.backlog() > 0 {
            shard.tick(START + 100_000, 1000);
        }
        assert!(!shard.is_over_budget());
        shard.check();
    }
}
