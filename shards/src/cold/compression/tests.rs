//! Which values are compressed, and the life of dictionaries. `cold/tests.rs` compares replies.

use super::{CompressionOptions, CompressionPlan};
use crate::command::test_support::{execute, run};
use crate::evict::{Eviction, Lfu};
use crate::key::{Db, KeySeed};
use crate::rng::Rng;
use crate::shard::{Expiry, Kind, Shard, ShardConfig};

const NOW: u64 = 1_700_000_000_000;
const KEYS: usize = 4000;

pub(in crate::cold) fn start_compressing(shard: &mut Shard, compresses_all: bool) {
    shard.set_compression(CompressionOptions {
        databases: vec![true, true, false],
        compresses_all,
        stopwatch_ns: || 0,
    });
    shard.set_compression_plan(CompressionPlan {
        over_limit_bytes: usize::MAX,
        ..CompressionPlan::default()
    });
}

/// Works until nothing is left to do, and trains on the way.
pub(in crate::cold) fn compress_all(shard: &mut Shard) {
    shard.poll_compression();
    while shard.has_compression_work() {
        shard.compress_step(NOW + 10_000);
        if let Some(training) = shard.take_training() {
            shard.adopt_dictionary(Some(training.run()));
        }
    }
    shard.tick_compression();
}

fn shard() -> Shard {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 1,
        db_count: 3,
    });
    shard.set_eviction(Eviction::AllKeysLru, Lfu::default());
    start_compressing(&mut shard, false);
    shard
}

/// Values that have much in common, and little to compress by themselves.
fn value(theme: u64, number: usize) -> Vec<u8> {
    let mut common = Rng::new(theme);
    let mut own = Rng::new(number as u64);
    let fields =
        (0..12).map(|_| format!("{:x}{:x}={},", common.next(), common.next(), own.below(99)));
    fields.collect::<String>().into_bytes()
}

fn put(shard: &mut Shard, db: u16, number: usize, value: &[u8]) {
    let name = number.to_string();
    let key = shard.key(name.as_bytes());
    shard.put(Db(db), &key, Kind::String, value, Expiry::Never, NOW);
}

fn fill(shard: &mut Shard, db: u16, theme: u64) {
    (0..KEYS).for_each(|number| put(shard, db, number, &value(theme, number)));
}

fn assert_values(shard: &mut Shard, db: u16, theme: u64) {
    for number in 0..KEYS {
        let name = number.to_string();
        let found = shard.peek_key(Db(db), &shard.key(name.as_bytes()), NOW);
        assert_eq!(found.unwrap().value, value(theme, number));
        shard.limit_cold_copies();
    }
    shard.check();
}

fn is_plain(shard: &Shard, db: u16, number: usize) -> bool {
    let name = number.to_string();
    let record = shard.live_raw_record(Db(db), &shard.key(name.as_bytes()), NOW);
    !record.unwrap().is_stub()
}

#[test]
fn the_most_used_values_stay_plain_and_quotas_see_no_change() {
    const HOT: usize = 10;
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    fill(&mut shard, 2, 1);
    (0..HOT).for_each(|number| run(&mut shard, &format!("GET {number}"), NOW + 5000));
    let (bytes_by_db, digest) = (shard.bytes_by_db(), shard.digest(Db(0), NOW));
    compress_all(&mut shard);
    let stats = shard.compression_stats();
    assert!(stats.values > KEYS as u64 * 9 / 10, "{stats:?}");
    assert!(stats.original_bytes > 5 * stats.frame_bytes, "{stats:?}");
    assert!(
        (0..HOT)
            .filter(|number| is_plain(&shard, 0, *number))
            .count()
            >= HOT * 7 / 10
    );
    assert!((0..KEYS).all(|number| is_plain(&shard, 2, number)));
    assert_eq!(
        (shard.bytes_by_db(), shard.digest(Db(0), NOW)),
        (bytes_by_db, digest)
    );
    assert_values(&mut shard, 0, 1);
}

#[test]
fn a_scan_promotes_little_and_a_second_read_promotes() {
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    compress_all(&mut shard);
    (0..KEYS).for_each(|number| run(&mut shard, &format!("GET {number}"), NOW));
    assert!(shard.compression_stats().promotions <= KEYS as u64 / 50);
    let cold = (0..KEYS)
        .find(|number| !is_plain(&shard, 0, *number))
        .unwrap();
    (0..2).for_each(|_| run(&mut shard, &format!("GET {cold}"), NOW));
    assert!(is_plain(&shard, 0, cold));
}

#[test]
fn once_it_is_off_reads_promote_only_into_free_memory() {
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    compress_all(&mut shard);
    shard.set_compression(CompressionOptions {
        databases: vec![false; 3],
        compresses_all: false,
        stopwatch_ns: || 0,
    });
    (0..3).for_each(|_| assert_values(&mut shard, 0, 1));
    assert_eq!(shard.compression_stats().promotions, 0);
}

#[test]
fn busy_collections_keep_only_a_part_of_the_memory_and_only_while_they_are_busy() {
    const LISTS: u64 = 20;
    let mut shard = shard();
    let push = format!(" {}", "v".repeat(100)).repeat(3000);
    for number in 0..LISTS {
        // `compress_all` runs at this time.
        run(&mut shard, &format!("RPUSH {number}{push}"), NOW + 10_000);
    }
    compress_all(&mut shard);
    let compressed = shard.compression_stats().values;
    assert!((LISTS * 3 / 4..LISTS).contains(&compressed), "{compressed}");

    for _ in 0..100 {
        shard.tick_compression();
        while shard.has_compression_work() {
            shard.compress_step(NOW + 20_000);
        }
    }
    assert!(shard.compression_stats().values > compressed);
}

#[test]
fn random_values_are_not_even_tried() {
    let mut shard = shard();
    let mut rng = Rng::new(1);
    for number in 0..KEYS {
        put(
            &mut shard,
            0,
            number,
            &Vec::from_iter((0..400).map(|_| rng.next() as u8)),
        );
    }
    compress_all(&mut shard);
    let stats = shard.compression_stats();
    assert!(
        stats.values == 0 && stats.compressions < KEYS as u64 / 20,
        "{stats:?}"
    );
    assert!(!shard.has_compression_work() || !shard.is_compression_eager());
}

#[test]
fn writes_compress_before_they_evict() {
    let mut shard = shard();
    shard.set_memory_budget(Some(1 << 20));
    for number in 0..KEYS {
        assert!(shard.make_room(NOW));
        put(&mut shard, 0, number, &[b'v'; 1000]);
    }
    assert_eq!((shard.len(Db(0)), shard.counts().evicted), (KEYS, 0));
    assert!(shard.used_bytes() < 1100 << 10);
}

#[test]
fn after_a_cut_dictionaries_evict_nothing_but_writes_do() {
    let mut shard = shard();
    let mut rng = Rng::new(1);
    let mut fill_randomly = |shard: &mut Shard, db| {
        for number in 0..KEYS / 10 {
            let value = Vec::from_iter((0..400).map(|_| rng.next() as u8));
            put(shard, db, number, &value);
        }
    };
    fill_randomly(&mut shard, 0);
    // Another shard's dictionary has put the server over what it tolerates.
    let plan = CompressionPlan {
        is_catching_up: true,
        ..CompressionPlan::default()
    };
    shard.set_compression_plan(plan);
    shard.set_memory_budget(Some(shard.used_bytes() / 2));
    compress_all(&mut shard);
    let used_bytes = shard.used_bytes();
    assert!(shard.make_room(NOW));
    assert_eq!(shard.used_bytes(), used_bytes);

    fill_randomly(&mut shard, 1);
    shard.set_compression_plan(plan);
    let used_bytes = shard.used_bytes();
    assert!(shard.make_room(NOW));
    assert!(shard.used_bytes() < used_bytes - 4000);
}

#[test]
fn each_database_has_its_own_dictionary_and_an_erasure_frees_it() {
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    fill(&mut shard, 1, 1);
    compress_all(&mut shard);
    let current = |shard: &Shard| {
        let dictionaries = &shard.residency().compressor().dictionaries;
        [Db(0), Db(1)].map(|db| dictionaries.current(db).0)
    };
    let [first, second] = current(&shard);
    assert!(first > 0 && second > 0 && first != second);
    shard.swap(Db(0), Db(1));
    assert_eq!(current(&shard), [second, first]);

    // Erased data must go even if memory is not short, and compression is off by now.
    shard.set_compression(CompressionOptions {
        databases: vec![false; 3],
        compresses_all: false,
        stopwatch_ns: || 0,
    });
    shard.set_compression_plan(CompressionPlan {
        compress_above_bytes: usize::MAX,
        ..CompressionPlan::default()
    });
    shard.retire_dictionaries(Some(Db(1)));
    assert_eq!(shard.compression_stats().retired_dictionaries, 1);
    compress_all(&mut shard);
    let stats = shard.compression_stats();
    assert_eq!((stats.dictionaries, stats.retired_dictionaries), (1, 0));
    assert_eq!(current(&shard), [second, 0]);
    assert_values(&mut shard, 1, 1);

    shard.clear(Db(0));
    (0..100).for_each(|_| _ = shard.tick(NOW, 1000));
    shard.tick_compression();
    assert_eq!(shard.compression_stats().dictionaries, 0);
    shard.check();
}

#[test]
fn a_training_on_erased_values_is_dropped() {
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    let mut steps = (0..1000).filter_map(|_| {
        shard.compress_step(NOW);
        shard.take_training()
    });
    let training = steps.next().expect("the sample is complete");
    shard.retire_dictionaries(Some(Db(0)));
    shard.adopt_dictionary(Some(training.run()));
    assert_eq!(shard.compression_stats().dictionaries, 0);
}

#[test]
fn changed_contents_get_a_new_dictionary_but_at_most_four() {
    const KEYS_PER_THEME: usize = 2000;
    let mut shard = shard();
    start_compressing(&mut shard, true);
    for theme in 0..7 {
        for number in theme * KEYS_PER_THEME..(theme + 1) * KEYS_PER_THEME {
            put(&mut shard, 0, number, &value(theme as u64, number));
        }
        compress_all(&mut shard);
        assert!(shard.compression_stats().dictionaries <= 4);
    }
    assert_eq!(shard.compression_stats().dictionaries, 4);
    let mut expected = format!("${}\r\n", value(0, 7).len()).into_bytes();
    expected.extend(value(0, 7).into_iter().chain(*b"\r\n"));
    assert_eq!(execute(&mut shard, "GET 7", NOW), expected);
    shard.check();
}

#[test]
fn the_estimate_is_close_to_the_result() {
    let mut shard = shard();
    fill(&mut shard, 0, 1);
    let estimate = shard.sample_compression(Db(0)).run();
    let overhead = |shard: &Shard| shard.compression_stats().overhead_bytes as usize;
    let before_bytes = shard.used_bytes() - overhead(&shard);
    compress_all(&mut shard);
    let actual_gain = before_bytes as f64 / (shard.used_bytes() - overhead(&shard)) as f64;
    let estimated_gain = estimate.plain_bytes as f64 / estimate.compressed_bytes as f64;
    assert!(
        (0.6..1.6).contains(&(estimated_gain / actual_gain)),
        "{estimated_gain} {actual_gain}"
    );
}
