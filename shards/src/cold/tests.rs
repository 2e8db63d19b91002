//! A shard that spills everything is compared with one that spills nothing.

use super::{SpillOptions, SpillStep};
use crate::command::test_support::{execute, run};
use crate::key::{Db, KeySeed, PartitionId};
use crate::rng::Rng;
use crate::savepoint::Savepoint;
use crate::shard::{Shard, ShardConfig};
use crate::snapshot::Step;
use std::sync::Arc;
use store::testing::MemorySpill;

const NOW: u64 = 1_700_000_000_000;

/// `K` and `J` stand for keys, `V` for a value and `N` for a small number.
const COMMANDS: &str = "SET K V, SET K V PX N0, SET K V GET, SET K V KEEPTTL, GET K, GETEX K PX N00, GETDEL K, APPEND K V, STRLEN K, \
    SETRANGE K N V, GETRANGE K N N0, SETBIT K N 1, BITCOUNT K, BITOP OR K J K, PFADD K V, PFCOUNT K, INCR K, MGET K J, LCS K J LEN, \
    HSET K N V, HDEL K N, HGETALL K, HINCRBY K N 1, HPEXPIRE K N00 FIELDS 1 N, SADD K V, SREM K V, SMOVE K J V, SCARD K, \
    RPUSH K V, LPOP K, LMOVE K J LEFT RIGHT, LRANGE K 0 -1, SORT K ALPHA, ZADD K N V, ZPOPMIN K, ZUNIONSTORE K 2 K J, \
    JSON.SET K $ [N,N], JSON.NUMINCRBY K $[0] N, JSON.ARRAPPEND K $ N, JSON.GET K, RENAME K J, COPY K J REPLACE, DUMP K, \
    OBJECT ENCODING K, DEL K, DEL K J, EXISTS K, TYPE K, PEXPIRE K N00, PERSIST K, PTTL K, KV.PUT K V, KV.GET K, KV.DEL K";

fn shards() -> (Shard, Shard, Arc<MemorySpill>) {
    let [mut cold, hot] = [(); 2].map(|()| Shard::new(ShardConfig { key_seed: KeySeed::new(1), chance_seed: 1, db_count: 2 }));
    let log = Arc::new(MemorySpill::default());
    cold.attach_spill(log.clone(), SpillOptions { spills_all: true, copies_bytes_max: 1000 });
    (cold, hot, log)
}

fn spill_all(shard: &mut Shard) {
    shard.drop_cold_copies();
    while shard.spill(usize::MAX, NOW) != SpillStep::LapOver {}
}

fn random_command(rng: &mut Rng) -> String {
    let commands: Vec<&str> = COMMANDS.split(", ").collect();
    let (name, arguments) = commands[rng.below(commands.len())].split_once(' ').unwrap();
    let number = (1 + rng.below(9)).to_string();
    let word = |word: &str| match word {
        "K" | "J" => format!("{{tag}}{}", rng.below(12)),
        "V" => number.repeat(1 + rng.below(3) * 20),
        _ if word.starts_with(['N', '[']) => word.replace('N', &number),
        _ => word.to_owned(),
    };
    format!("{name} {}", arguments.split(' ').map(word).collect::<Vec<_>>().join(" "))
}

#[test]
fn replies_snapshots_and_digests_do_not_depend_on_residency() {
    for seed in 0..20 {
        let ((mut cold, mut hot, log), mut rng) = (shards(), Rng::new(seed));
        let (partition, mut expected) = (cold.key(b"{tag}").partition(), None);
        for now in NOW..NOW + 2000 {
            let line = random_command(&mut rng);
            assert_eq!(
                execute(&mut cold, &line, now).escape_ascii().to_string(),
                execute(&mut hot, &line, now).escape_ascii().to_string(),
                "{line}"
            );
            if rng.below(4) > 0 {
                spill_all(&mut cold);
            }
            match (expected, rng.below(8)) {
                (None, 0) => {
                    [&mut cold, &mut hot].into_iter().for_each(|shard| shard.snapshot_begin(partition, now));
                    expected = Some(hot.snapshot_step(usize::MAX, usize::MAX, &mut Vec::new()));
                    assert_eq!(cold.digest(Db(0), now), hot.digest(Db(0), now));
                    assert_eq!(cold.stores().digest(|_| true), hot.stores().digest(|_| true));
                    cold.check();
                }
                (Some(done), _) => match cold.snapshot_step(1, 1, &mut Vec::new()) {
                    Step::More => {}
                    step => (expected, _) = (None, assert_eq!(step, done, "seed {seed}")),
                },
                _ => _ = [&mut cold, &mut hot].map(|shard| shard.tick(now, 100)),
            }
        }
        assert!(log.reads() > 500 && cold.promotions() > 50);
        cold.snapshot_abort();
        cold.clear(Db(0));
        cold.clear_stores();
        cold.change_stores(|stores| stores.free_garbage());
        (0..1000).for_each(|_| _ = cold.tick(NOW + 2000, 1000));
        assert_eq!(log.entries(), 0);
    }
}

#[test]
fn metadata_needs_no_read_and_counts_the_whole_value() {
    let (mut cold, mut hot, log) = shards();
    for line in [format!("SET a {}", "v".repeat(3000)), "JSON.SET b $ [1]".to_owned(), "SET c v".to_owned()] {
        [&mut cold, &mut hot].into_iter().for_each(|shard| run(shard, &line, NOW));
    }
    spill_all(&mut cold);
    assert!(cold.used_bytes() + 2900 < hot.used_bytes());
    let lines = "MEMORY USAGE a, TYPE b, EXISTS a, TOUCH a, EXPIRE a 9, TTL a, PERSIST a, SETNX a v, SCAN 0 TYPE ReJSON-RL, SET c w, DEL b";
    for line in lines.split(", ") {
        assert_eq!(execute(&mut cold, line, NOW), execute(&mut hot, line, NOW), "{line}");
        assert!(cold.bytes_of_db(Db(0)).abs_diff(hot.bytes_of_db(Db(0))) < 16, "{line}");
    }
    assert_eq!((log.reads(), log.entries()), (0, 1));
}

#[test]
fn a_rollback_restores_a_cold_value() {
    let (mut shard, _, _) = shards();
    run(&mut shard, &format!("SET a {}", "v".repeat(5000)), NOW);
    let digest = shard.digest(Db(0), NOW);
    for line in ["APPEND a w", "DEL a", "RENAME a b"] {
        spill_all(&mut shard);
        let mut savepoint = Savepoint::new(&shard);
        crate::command::test_support::with_args(line, |args| {
            savepoint.prepare(&mut shard, crate::command::test_support::command_of(args), args, Db(0), NOW)
        });
        run(&mut shard, line, NOW);
        spill_all(&mut shard);
        savepoint.roll_back(&mut shard, NOW);
        assert_eq!(shard.digest(Db(0), NOW), digest, "{line}");
    }
}

#[test]
fn a_string_stays_in_memory_while_a_snapshot_slices_it() {
    let (mut shard, _, log) = shards();
    run(&mut shard, "SETRANGE a 3000000 v", NOW);
    shard.snapshot_begin(PartitionId::of(shard.key(b"a").slot), NOW);
    assert_eq!(shard.snapshot_step(1, 1, &mut Vec::new()), Step::More);
    spill_all(&mut shard);
    assert_eq!(log.entries(), 0);
    assert!(matches!(shard.snapshot_step(usize::MAX, usize::MAX, &mut Vec::new()), Step::Done { count: 1, .. }));
    spill_all(&mut shard);
    assert_eq!(log.entries(), 1);
}
