//! Per-core hot-key and big-key statistics.
//!
//! They come from request sampling and an incremental scan on each periodic tick. Memory use is
//! bounded, and an unsampled request costs one subtraction.

use crate::key_costs::KeyCosts;
use shards::command::{Command, Flags, keys_of};
use shards::key::PARTITION_COUNT;
use shards::shard::Cursor;
use shards::stores::ServiceCommand;
use shards::{Db, Key, PartitionId, Shard};
use wire::Args;

/// The number of hot keys, and of big keys, to retain.
const KEYS_MAX: usize = 64;
/// Longer key names are ignored.
const NAME_BYTES_MAX: usize = 1024;
/// Maximum keys sampled per request.
const KEYS_PER_SAMPLE: usize = 8;
/// This many bytes count as one more request for sampling, so that large writes are likely to be
/// seen.
const REQUEST_BYTES: usize = 4096;
/// The decay factor per second, which gives a window of about eight seconds.
const DECAY: f32 = 0.875;
/// Counts below this are dropped.
const COUNT_MIN: f32 = 1.0;
/// Keys scanned per [`KeyStats::advance_scan`]: about ten thousand per second.
const KEYS_PER_SCAN: usize = 1024;

/// A frequently accessed key.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    /// The database.
    pub db: Db,
    /// Its name.
    pub key: Box<[u8]>,
    /// Estimated reads per second over about the last eight seconds.
    pub reads: f32,
    /// Estimated writes per second.
    pub writes: f32,
}

/// A key that takes much memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BigKey {
    /// The database.
    pub db: Db,
    /// Its name.
    pub key: Box<[u8]>,
    /// The memory that deleting the key would free.
    pub bytes: usize,
    /// The name that `TYPE` returns.
    pub kind: &'static str,
}

/// One core's key statistics.
#[derive(Debug, Default)]
pub struct KeyStats {
    /// The countdown to the next sample.
    left: u32,
    /// The sampling interval in requests; 0 disables sampling.
    every: u32,
    /// Whether samples update the key statistics, or only drive tracing.
    records_keys: bool,
    rng: u32,
    hot: Vec<HotKey>,
    hot_index: HotIndex,
    /// The decayed request count of each partition, and of the samples behind them. Empty before
    /// the first sample.
    partitions: Vec<f32>,
    samples: f32,
    big: Vec<SizedKey>,
    /// The size needed to enter the big-key list; zero until the list is full.
    big_bytes_min: usize,
    /// The next big key to measure again.
    big_next: usize,
    /// The scan cursor.
    cursor: (Db, Cursor),
    pub costs: KeyCosts,
}

/// A big key, ranked by value size. Its memory use is computed on demand, since that is slower for
/// large collections.
#[derive(Debug)]
struct SizedKey {
    db: Db,
    key: Box<[u8]>,
    value_bytes: usize,
}

/// The hot keys' hashes and weights, in arrays parallel to the key list for fast searching.
#[derive(Debug)]
struct HotIndex {
    hashes: [u32; KEYS_MAX],
    /// Each key's request count, including that of the key it replaced.
    weights: [f32; KEYS_MAX],
}

impl Default for HotIndex {
    fn default() -> HotIndex {
        HotIndex {
            hashes: [0; KEYS_MAX],
            weights: [0.0; KEYS_MAX],
        }
    }
}

impl HotIndex {
    /// The first index at or after `from` with this hash.
    fn find(&self, hash: u32, from: usize) -> Option<usize> {
        const STEP: usize = 16;
        // Tests a whole chunk without a branch per element.
        let is_in = |part: &[u32]| {
            part.iter()
                .fold(false, |found, other| found | (*other == hash))
        };
        let begin = (from..KEYS_MAX)
            .step_by(STEP)
            .find(|at| is_in(&self.hashes[*at..KEYS_MAX.min(at + STEP)]))?;
        (begin..KEYS_MAX).find(|at| self.hashes[*at] == hash)
    }

    /// The index of the lowest weight.
    fn least(&self) -> usize {
        // Non-negative floats sort like their bit patterns, and integer comparisons vectorize.
        let least = self.weights.iter().fold(i32::MAX, |least, weight| {
            least.min(weight.to_bits().cast_signed())
        });
        self.weights
            .iter()
            .position(|weight| weight.to_bits().cast_signed() == least)
            .expect("the minimum is in the array")
    }
}

impl KeyStats {
    /// Samples one request in `sample`, or one in `traced` if that is more frequent. Zero disables
    /// either.
    pub fn configure(&mut self, sample: u32, traced: u32) {
        let every = [sample, traced]
            .into_iter()
            .filter(|every| *every > 0)
            .min()
            .unwrap_or(0);
        let records_keys = sample > 0;
        if (every, records_keys) != (self.every, self.records_keys) {
            *self = KeyStats {
                every,
                records_keys,
                costs: std::mem::take(&mut self.costs),
                ..KeyStats::default()
            };
        }
        self.reset_countdown();
    }

    /// The sampling interval in requests.
    pub fn every(&self) -> u32 {
        self.every
    }

    /// Forces the next request to be sampled.
    pub fn force_sample(&mut self) {
        self.left = 0;
    }

    /// Advances the countdown by a request of this size, and returns whether to sample it.
    #[inline]
    pub fn is_due(&mut self, request_bytes: usize) -> bool {
        let weight = weight_of(request_bytes);
        let is_due = weight > self.left;
        self.left = self.left.wrapping_sub(weight);
        is_due
    }

    /// Samples a request after its execution.
    #[cold]
    pub fn sample(&mut self, shard: &Shard, command: &Command, args: Args<'_>, db: Db, now: u64) {
        self.reset_countdown();
        let count = keys_of(command, args).count();
        if let Some(service) = ServiceCommand::of(command).filter(|_| self.records_keys)
            && let Some(slot) = shard.layouts().slot(service, args, db)
        {
            self.count_partition(PartitionId::of(slot), self.every as f32);
        }
        if !self.records_keys || count == 0 {
            return;
        }
        // For a request with many keys, sample a consecutive run from a random start.
        let from = self.rng as usize % count;
        let taken = count.min(KEYS_PER_SAMPLE);
        let requests = (self.every as f32 / weight_of(args.size_bytes()) as f32).max(1.0)
            * count as f32
            / taken as f32;
        for (number, index) in keys_of(command, args).enumerate() {
            let name = args.get(index);
            if (number + count - from) % count < taken && name.len() <= NAME_BYTES_MAX {
                let key = shard.key(name);
                self.count(db, &key, requests, command.flags.has(Flags::WRITE));
                self.count_partition(key.partition(), requests);
                self.measure(shard, db, &key, now);
            }
        }
    }

    /// Advances the incremental scan, which finds big keys that are never accessed.
    pub fn advance_scan(&mut self, shard: &Shard, now: u64) {
        if !self.records_keys {
            return;
        }
        self.remeasure(shard, now);
        let (db, from) = self.cursor;
        // Skip values too small for the big-key list. A multi-part collection or a cold value
        // appears empty, and may have any size.
        let least = self.big_bytes_min;
        let mut found: Vec<Box<[u8]>> = Vec::new();
        let next = shard.scan_keys(db, from, KEYS_PER_SCAN, now, &mut |record| {
            let is_candidate = record.value.is_empty() || record.value.len() > least;
            if is_candidate && record.key.len() <= NAME_BYTES_MAX {
                found.push(record.key.into());
            }
        });
        found
            .iter()
            .for_each(|name| self.measure(shard, db, &shard.key(name), now));
        self.cursor = if next == Cursor::default() {
            (Db((db.0 + 1) % shard.db_count()), next)
        } else {
            (db, next)
        };
    }

    /// Decays all counts. Call it once per second.
    pub fn decay(&mut self) {
        for count in self.partitions.iter_mut().chain([&mut self.samples]) {
            *count = if *count < COUNT_MIN / 100.0 {
                0.0
            } else {
                *count * DECAY
            };
        }
        for at in (0..self.hot.len()).rev() {
            self.hot_index.weights[at] *= DECAY;
            self.hot[at].reads *= DECAY;
            self.hot[at].writes *= DECAY;
            if self.hot_index.weights[at] <= COUNT_MIN {
                // The last entry, which has already been decayed, moves here.
                self.hot.swap_remove(at);
                self.hot_index.weights[at] = self.hot_index.weights[self.hot.len()];
                self.hot_index.hashes[at] = self.hot_index.hashes[self.hot.len()];
            }
        }
    }

    /// The estimated requests per second of each partition, and the number of recent samples.
    pub fn partition_loads(&self) -> (Vec<f32>, f32) {
        (
            self.partitions
                .iter()
                .map(|count| count * (1.0 - DECAY))
                .collect(),
            self.samples,
        )
    }

    fn count_partition(&mut self, partition: PartitionId, requests: f32) {
        self.partitions.resize(usize::from(PARTITION_COUNT), 0.0);
        self.partitions[usize::from(partition.0)] += requests;
        self.samples += 1.0;
    }

    /// The most accessed keys, in descending order.
    pub fn hottest(&self, count_max: usize) -> Vec<HotKey> {
        let rate = |count: f32| count * (1.0 - DECAY);
        let mut hottest = self.hot.clone();
        hottest.iter_mut().for_each(|hot| {
            hot.reads = rate(hot.reads);
            hot.writes = rate(hot.writes);
        });
        hottest.sort_by(|a, b| (b.reads + b.writes).total_cmp(&(a.reads + a.writes)));
        hottest.truncate(count_max);
        hottest
    }

    /// The keys that currently use the most memory, in descending order.
    pub fn biggest(&self, shard: &Shard, now: u64, count_max: usize) -> Vec<BigKey> {
        let describe = |SizedKey { db, key, .. }: &SizedKey| {
            let hashed = shard.key(key);
            let (inspected, kind) = shard
                .inspect(*db, &hashed, now)
                .zip(shard.type_name(*db, &hashed, now))?;
            Some(BigKey {
                db: *db,
                key: key.clone(),
                bytes: inspected.memory_bytes,
                kind,
            })
        };
        let mut biggest: Vec<BigKey> = self.big.iter().filter_map(describe).collect();
        biggest.sort_by_key(|big| std::cmp::Reverse(big.bytes));
        biggest.truncate(count_max);
        biggest
    }

    /// Picks the distance to the next sample. It is random, so that sampling cannot lock onto a
    /// pattern in a pipeline.
    fn reset_countdown(&mut self) {
        // Marsaglia's xorshift. The state must not be zero, which is a fixed point.
        let mut rng = self.rng.max(1);
        rng ^= rng << 13;
        rng ^= rng >> 17;
        rng ^= rng << 5;
        self.rng = rng;
        self.left = if self.every == 0 {
            u32::MAX
        } else {
            rng % (self.every.saturating_mul(2) - 1)
        };
    }

    fn count(&mut self, db: Db, key: &Key<'_>, requests: f32, writes: bool) {
        let at = self.known(db, key).unwrap_or_else(|| {
            let hot = HotKey {
                db,
                key: key.bytes.into(),
                reads: 0.0,
                writes: 0.0,
            };
            let at = if self.hot.len() < KEYS_MAX {
                self.hot.push(hot);
                self.hot_index.weights[self.hot.len() - 1] = 0.0;
                self.hot.len() - 1
            } else {
                // Space-Saving: a new key replaces the lightest and inherits its weight. A hot key
                // then rises; a cold one is evicted next.
                let least = self.hot_index.least();
                self.hot[least] = hot;
                least
            };
            self.hot_index.hashes[at] = key.hash;
            at
        });
        self.hot_index.weights[at] += requests;
        let hot = &mut self.hot[at];
        *(if writes {
            &mut hot.writes
        } else {
            &mut hot.reads
        }) += requests;
    }

    /// The index of a key in the hot-key list.
    fn known(&self, db: Db, key: &Key<'_>) -> Option<usize> {
        let mut from = 0;
        while let Some(at) = self.hot_index.find(key.hash, from) {
            if self
                .hot
                .get(at)
                .is_some_and(|hot| hot.db == db && *hot.key == *key.bytes)
            {
                return Some(at);
            }
            from = at + 1;
        }
        None
    }

    /// Measures a key, and adds it to the big-key list if it qualifies.
    fn measure(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        let value_bytes = shard.value_bytes(db, key, now);
        if value_bytes <= self.big_bytes_min {
            return;
        }
        if let Some(known) = self
            .big
            .iter_mut()
            .find(|big| big.db == db && *big.key == *key.bytes)
        {
            known.value_bytes = value_bytes;
        } else {
            if self.big.len() == KEYS_MAX {
                let least = (0..KEYS_MAX)
                    .min_by_key(|index| self.big[*index].value_bytes)
                    .expect("the list is full");
                self.big.swap_remove(least);
            }
            self.big.push(SizedKey {
                db,
                key: key.bytes.into(),
                value_bytes,
            });
        }
        self.update_big_threshold();
    }

    /// Measures the next big key again, since it may have shrunk or been deleted. Each is revisited
    /// every few seconds.
    fn remeasure(&mut self, shard: &Shard, now: u64) {
        self.big_next = if self.big_next < self.big.len() {
            self.big_next
        } else {
            0
        };
        let Some(big) = self.big.get_mut(self.big_next) else {
            return;
        };
        big.value_bytes = shard.value_bytes(big.db, &shard.key(&big.key), now);
        if big.value_bytes == 0 {
            self.big.swap_remove(self.big_next);
        } else {
            self.big_next += 1;
        }
        self.update_big_threshold();
    }

    fn update_big_threshold(&mut self) {
        let least = self
            .big
            .iter()
            .map(|big| big.value_bytes)
            .min()
            .filter(|_| self.big.len() == KEYS_MAX);
        self.big_bytes_min = least.unwrap_or(0);
    }
}

#[inline]
fn weight_of(request_bytes: usize) -> u32 {
    1 + (request_bytes / REQUEST_BYTES) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::command::{COMMANDS_BY_NUMBER, Resolved, resolve};
    use shards::shard::{Expiry, Kind};
    use shards::{KeySeed, ShardConfig};
    use wire::Span;

    struct Bench {
        stats: KeyStats,
        shard: Shard,
    }

    impl Bench {
        fn new(every: u32) -> Bench {
            let mut stats = KeyStats::default();
            stats.configure(every, 0);
            Bench {
                stats,
                shard: Shard::new(ShardConfig {
                    key_seed: KeySeed::new(1),
                    chance_seed: 1,
                    db_count: 2,
                }),
            }
        }

        fn put(&mut self, db: u16, name: &str, bytes: usize) {
            let key = self.shard.key(name.as_bytes());
            self.shard.put(
                Db(db),
                &key,
                Kind::String,
                &vec![b'x'; bytes],
                Expiry::Never,
                0,
            );
        }

        fn run(&mut self, line: &str) {
            let mut bytes = Vec::new();
            let mut spans = Vec::new();
            for word in line.split(' ') {
                spans.push(Span {
                    start: bytes.len() as u32,
                    len: word.len() as u32,
                });
                bytes.extend_from_slice(word.as_bytes());
            }
            let args = Args::new(&bytes, &spans);
            let Resolved::Command(number) = resolve(args) else {
                panic!("{line}")
            };
            if self.stats.is_due(args.size_bytes()) {
                self.stats.sample(
                    &self.shard,
                    COMMANDS_BY_NUMBER[usize::from(number)],
                    args,
                    Db(0),
                    0,
                );
            }
        }
    }

    #[test]
    fn trace_only_sampling_records_no_keys() {
        let mut bench = Bench::new(0);
        bench.stats.configure(0, 5);
        assert_eq!(bench.stats.every(), 5);
        (0..1000).for_each(|_| bench.run("GET key"));
        assert!(bench.stats.hottest(10).is_empty());
        bench.stats.configure(256, 5);
        assert_eq!(
            bench.stats.every(),
            5,
            "the shorter tracing interval applies"
        );
        bench.stats.configure(256, 10_000);
        assert_eq!(bench.stats.every(), 256);
    }

    #[test]
    fn hot_keys_are_found_among_many_and_their_rates_are_about_right() {
        let mut bench = Bench::new(16);
        for second in 0..60 {
            for number in 0..4000 {
                bench.run("GET hot");
                bench.run(&format!("GET cold:{}", second * 4000 + number));
                if number % 4 == 0 {
                    bench.run("SET warm x");
                }
            }
            bench.stats.decay();
        }
        let hottest = bench.stats.hottest(2);
        assert_eq!([&*hottest[0].key, &*hottest[1].key], [&b"hot"[..], b"warm"]);
        assert!(
            (3000.0..4000.0).contains(&hottest[0].reads) && hottest[0].writes == 0.0,
            "{hottest:?}"
        );
        assert!(
            (700.0..1100.0).contains(&hottest[1].writes) && hottest[1].reads == 0.0,
            "{hottest:?}"
        );
        assert!(bench.stats.hot.len() <= KEYS_MAX);
        (0..200).for_each(|_| bench.stats.decay());
        assert_eq!(bench.stats.hottest(10), []);
    }

    #[test]
    fn keys_with_the_same_hash_are_distinguished() {
        let mut bench = Bench::new(1);
        let key = bench.shard.key(b"a");
        for requests in 1..=3 {
            // The same name has the same hash in every database.
            (0..2).for_each(|db| {
                bench
                    .stats
                    .count(Db(db), &key, 10.0 * f32::from(requests * (db + 1)), false)
            });
        }
        let weights: Vec<f32> = bench.stats.hot.iter().map(|hot| hot.reads).collect();
        assert_eq!(weights, [60.0, 120.0]);
    }

    #[test]
    fn requests_with_many_keys_count_for_each() {
        let mut bench = Bench::new(1);
        for _ in 0..300 {
            bench.run("MGET a b c d e f g h i j k l m n o p q r s t");
        }
        let hottest = bench.stats.hottest(64);
        assert_eq!(hottest.len(), 20);
        let mean = hottest.iter().map(|hot| hot.reads).sum::<f32>() / 20.0;
        assert!(
            (mean / (300.0 * (1.0 - DECAY)) - 1.0).abs() < 0.01,
            "{hottest:?}"
        );
    }

    #[test]
    fn big_keys_are_sampled_on_write_and_report_their_current_size() {
        let mut bench = Bench::new(64);
        bench.put(0, "large", 600_000);
        bench.run(&format!("SET large {}", "x".repeat(600_000)));
        let describe = |bench: &mut Bench| {
            let biggest = bench.stats.biggest(&bench.shard, 0, 10);
            biggest
                .iter()
                .map(|big| {
                    (
                        String::from_utf8_lossy(&big.key).into_owned(),
                        big.bytes / 100_000,
                        big.kind,
                    )
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(describe(&mut bench), [("large".to_owned(), 6, "string")]);
        bench.put(0, "large", 300_000);
        assert_eq!(describe(&mut bench)[0].1, 3);
        let key = bench.shard.key(b"large");
        bench.shard.delete(Db(0), &key, 0);
        assert_eq!(describe(&mut bench), []);
    }

    #[test]
    fn scan_finds_big_keys_that_are_never_accessed() {
        let mut bench = Bench::new(64);
        (0..5000).for_each(|number| bench.put(0, &format!("small:{number}"), 10));
        bench.put(1, "other", 50_000);
        bench.put(0, "large", 40_000);
        (0..20).for_each(|_| bench.stats.advance_scan(&bench.shard, 0));
        let biggest = bench.stats.biggest(&bench.shard, 0, 2);
        assert_eq!(
            [
                (biggest[0].db, &*biggest[0].key),
                (biggest[1].db, &*biggest[1].key)
            ],
            [(Db(1), &b"other"[..]), (Db(0), b"large")]
        );
    }

    #[test]
    fn shrunken_big_keys_are_replaced() {
        let mut bench = Bench::new(64);
        (0..KEYS_MAX).for_each(|number| bench.put(0, &format!("large:{number}"), 10_000));
        bench.stats.advance_scan(&bench.shard, 0);
        (0..KEYS_MAX).for_each(|number| bench.put(0, &format!("large:{number}"), 10 + number % 2));
        bench.put(0, "medium", 1000);
        (0..=KEYS_MAX).for_each(|_| bench.stats.advance_scan(&bench.shard, 0));
        assert_eq!(&*bench.stats.biggest(&bench.shard, 0, 1)[0].key, b"medium");
        assert_eq!(bench.stats.big.len(), KEYS_MAX);
    }

    #[test]
    fn disabled_sampling_records_nothing() {
        let mut bench = Bench::new(1);
        bench.run("GET a");
        bench.stats.configure(0, 0);
        bench.put(0, "a", 10);
        bench.run("GET a");
        bench.stats.advance_scan(&bench.shard, 0);
        assert!(
            bench.stats.hottest(1).is_empty() && bench.stats.biggest(&bench.shard, 0, 1).is_empty()
        );
    }
}
