//! Compares several shards under one limit with a single shard.

use super::*;
use crate::evict::Lfu;
use crate::evict::balance::LAG_REJECT_FACTOR;
use crate::key::{Db, KeySeed};
use crate::shard::{Deadline, Expiry, Kind, Shard, ShardConfig};

const LIMIT: usize = 4 << 20;
const HOUR_MS: u64 = 3_600_000;

struct Cache {
    ledger: Arc<MemoryLedger>,
    shards: Vec<Shard>,
    now: u64,
    /// A shard whose core does not run.
    stalled: Option<usize>,
}

impl Cache {
    fn new(count: usize, policy: Eviction) -> Cache {
        let config = |chance_seed| ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed,
            db_count: 1,
        };
        let mut shards: Vec<Shard> = (0..count as u64).map(config).map(Shard::new).collect();
        shards
            .iter_mut()
            .for_each(|shard| shard.set_eviction(policy, Lfu::default()));
        let mut cache = Cache {
            ledger: Arc::new(MemoryLedger::new(count)),
            shards,
            now: 1_700_000_000_000,
            stalled: None,
        };
        cache.advance(0);
        cache
    }

    fn advance(&mut self, ms: u64) {
        self.now += ms;
        for (index, shard) in self.shards.iter_mut().enumerate() {
            shard.share_limit(&self.ledger, index, Some(LIMIT), 0, self.now);
        }
    }

    /// Runs one core, and those it wakes, until all are idle.
    fn run(&mut self, index: usize) {
        let mut awake = vec![index];
        while let Some(index) = awake.pop().filter(|index| Some(*index) != self.stalled) {
            let shard = &mut self.shards[index];
            shard.sync_ledger(self.now);
            shard.tick(self.now, 64);
            awake.extend(std::iter::from_fn(|| shard.take_new_debtor()));
            awake.extend(shard.has_ledger_work().then_some(index));
        }
    }

    /// Writes a group of keys, all on one shard. Returns how many were accepted.
    fn fill(&mut self, group: usize, count: usize, bytes: usize, ttl_ms: Option<u64>) -> usize {
        let index = group % self.shards.len();
        let value = vec![0; bytes];
        let expiry = ttl_ms.map_or(Expiry::Never, |ms| Expiry::At(Deadline(self.now + ms)));
        let accepted = (0..count).filter(|number| {
            let shard = &mut self.shards[index];
            let name = format!("{group}:{number}");
            shard.sync_ledger(self.now);
            let can_write = shard.make_room(self.now);
            if can_write {
                shard.put(
                    Db(0),
                    &shard.key(name.as_bytes()),
                    Kind::String,
                    &value,
                    expiry,
                    self.now,
                );
            }
            self.run(index);
            can_write
        });
        accepted.count()
    }

    fn retained_percent(&self, group: usize, count: usize) -> usize {
        let shard = &self.shards[group % self.shards.len()];
        let exists = |number: &usize| {
            shard
                .peek_key(
                    Db(0),
                    &shard.key(format!("{group}:{number}").as_bytes()),
                    self.now,
                )
                .is_some()
        };
        (0..count).filter(exists).count() * 100 / count
    }

    fn used_bytes(&self) -> usize {
        self.shards.iter().map(Shard::used_bytes).sum()
    }
}

#[test]
fn every_policy_keeps_the_same_keys_as_one_shard() {
    const GROUPS: [(usize, usize); 3] = [(3000, 800), (150, 8000), (1000, 1600)];
    for policy in Eviction::ALL {
        let [one, two, eight] = [1, 2, 8].map(|shard_count| {
            let mut cache = Cache::new(shard_count, policy);
            for (group, (count, bytes)) in GROUPS.into_iter().enumerate() {
                let accepted = cache.fill(group, count, bytes, Some(HOUR_MS << group));
                assert!(
                    accepted == count || policy == Eviction::NoEviction,
                    "{policy:?} on {shard_count}: {accepted} of {count}"
                );
                cache.advance(120_000);
            }
            assert!(
                (LIMIT * 9 / 10..LIMIT * 101 / 100).contains(&cache.used_bytes()),
                "{policy:?}: {}",
                cache.used_bytes()
            );
            [0, 1, 2].map(|group| cache.retained_percent(group, GROUPS[group].0))
        });
        for several in [two, eight] {
            assert!(
                one.iter()
                    .zip(several)
                    .all(|(one, several)| one.abs_diff(several) <= 15),
                "{policy:?}: {one:?} and {several:?}"
            );
        }
    }
}

#[test]
fn persistent_keys_displace_volatile_keys_of_another_shard() {
    for policy in Eviction::ALL
        .into_iter()
        .filter(|policy| policy.spares_lasting())
    {
        let mut cache = Cache::new(4, policy);
        cache.fill(0, 2000, 1900, Some(HOUR_MS));
        let accepted = cache.fill(1, 3000, 1900, None);
        assert!((2000..2200).contains(&accepted), "{policy:?}: {accepted}");
        assert_eq!(cache.shards[0].len(Db(0)), 0);
    }
}

#[test]
fn a_value_larger_than_a_share_displaces_older_keys() {
    let mut cache = Cache::new(8, Eviction::AllKeysLru);
    for group in 0..7 {
        cache.fill(group, 300, 1900, None);
    }
    cache.advance(5000);
    assert_eq!(cache.fill(7, 1, LIMIT * 3 / 4, None), 1);
    assert_eq!(cache.retained_percent(7, 1), 100);
    assert!((LIMIT * 9 / 10..=LIMIT).contains(&cache.used_bytes()));
}

#[test]
fn all_shards_see_exhaustion_and_freed_memory_at_once() {
    let mut cache = Cache::new(4, Eviction::NoEviction);
    assert_eq!(cache.fill(1, 1, 10, None), 1);
    assert_eq!(cache.fill(0, 5, LIMIT / 4, None), 4);
    assert_eq!(cache.fill(1, 1, 10, None), 0);
    cache.shards[0].clear(Db(0));
    cache.shards[0].sync_ledger(cache.now);
    assert_eq!(cache.fill(1, 5, LIMIT / 4, None), 4);
}

#[test]
fn a_writer_scans_the_accounts_twice_to_assign_debt() {
    let mut cache = Cache::new(16, Eviction::AllKeysLru);
    cache.fill(0, 4, LIMIT / 5, None);
    cache.advance(5000);
    cache.stalled = Some(1);
    cache.fill(1, 1, LIMIT / 4, None);

    let scans_before = cache.ledger.scan_count.load(Relaxed);
    assert!(cache.shards[1].make_room(cache.now));
    assert_eq!(cache.shards[1].take_new_debtor(), Some(0));
    assert_eq!(cache.ledger.scan_count.load(Relaxed) - scans_before, 2);
}

#[test]
fn a_stalled_debtor_cannot_cause_unbounded_growth() {
    for (policy, lag_max) in [
        (Eviction::AllKeysLru, LAG_BYTES_MIN),
        (Eviction::VolatileLru, LAG_BYTES_MIN * LAG_REJECT_FACTOR),
    ] {
        let mut cache = Cache::new(2, policy);
        cache.fill(0, 100, 30_000, Some(HOUR_MS));
        cache.advance(5000);
        cache.stalled = Some(0);
        assert_eq!(
            cache.fill(1, 100, 1 << 20, None) == 100,
            policy == Eviction::AllKeysLru
        );
        assert!(cache.used_bytes() < 2 * LIMIT + lag_max);
    }
}
