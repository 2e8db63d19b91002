//! A shard that spills or compresses everything is compared with one whose values are all plain.

use super::compression::tests::{compress_all, start_compressing};
use super::{Contents, Spill, SpillId, SpillOptions, SpillStep};
use crate::command::test_support::{command_of, execute, run, with_args};
use crate::key::{Db, KeySeed, PartitionId};
use crate::rng::Rng;
use crate::savepoint::Savepoint;
use crate::shard::{Shard, ShardConfig};
use crate::snapshot::incremental::Item;
use crate::snapshot::{SnapshotItem, Step, Tally};
use std::sync::Arc;
use store::testing::MemorySpill;

const NOW: u64 = 1_700_000_000_000;

/// `K` and `J` stand for keys, `V` for a value and `N` for a small number.
const COMMANDS: &str = "SET K V, SET K V PX N0, SET K V GET, SET K V KEEPTTL, GET K, GETEX K PX \
    N00, GETDEL K, APPEND K V, STRLEN K, SETRANGE K N V, GETRANGE K N N0, SETBIT K N 1, BITCOUNT \
    K, BITOP OR K J K, PFADD K V, PFCOUNT K, INCR K, MGET K J, LCS K J LEN, HSET K N V, HDEL K N, \
    HGETALL K, HINCRBY K N 1, HPEXPIRE K N00 FIELDS 1 N, SADD K V, SREM K V, SMOVE K J V, SCARD K, \
    RPUSH K V, LPOP K, LMOVE K J LEFT RIGHT, LRANGE K 0 -1, SORT K ALPHA, ZADD K N V, ZPOPMIN K, \
    ZUNIONSTORE K 2 K J, JSON.SET K $ [N,N], JSON.NUMINCRBY K $[0] N, JSON.ARRAPPEND K $ N, \
    JSON.GET K, RENAME K J, COPY K J REPLACE, DUMP K, OBJECT ENCODING K, DEL K, DEL K J, EXISTS K, \
    TYPE K, PEXPIRE K N00, PERSIST K, PTTL K, KV.PUT K V, KV.GET K, KV.DEL K";

fn shards() -> (Shard, Shard, Arc<MemorySpill>) {
    let [mut cold, hot] = [(); 2].map(|()| {
        Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 2,
        })
    });
    let log = Arc::new(MemorySpill::default());
    cold.residency_mut().attach(
        log.clone(),
        SpillOptions {
            spills_all: true,
            copies_bytes_max: 1000,
        },
    );
    (cold, hot, log)
}

fn spill_all(shard: &mut Shard) {
    shard.drop_cold_copies();
    while shard.spill(usize::MAX, NOW) != SpillStep::LapOver {}
}

fn random_command(rng: &mut Rng) -> String {
    command_from(COMMANDS, rng)
}

fn command_from(commands: &str, rng: &mut Rng) -> String {
    let commands: Vec<&str> = commands.split(", ").collect();
    let (name, arguments) = commands[rng.below(commands.len())].split_once(' ').unwrap();
    let number = (1 + rng.below(9)).to_string();
    let argument = |argument: &str| match argument {
        "K" | "J" => format!("{{tag}}{}", rng.below(12)),
        "V" => number.repeat(1 + rng.below(3) * 20),
        _ if argument.starts_with(['N', '[']) => argument.replace('N', &number),
        _ => argument.to_owned(),
    };
    format!(
        "{name} {}",
        arguments
            .split(' ')
            .map(argument)
            .collect::<Vec<_>>()
            .join(" ")
    )
}

#[test]
fn replies_snapshots_and_digests_do_not_depend_on_residency() {
    for seed in 0..20 {
        let (mut cold, mut hot, log) = shards();
        let compresses = seed % 2 == 1;
        if compresses {
            start_compressing(&mut cold, true);
        }
        let mut rng = Rng::new(seed);
        let partition = cold.key(b"{tag}").partition();
        let mut expected = None;
        for now in NOW..NOW + 2000 {
            let line = random_command(&mut rng);
            assert_eq!(
                execute(&mut cold, &line, now).escape_ascii().to_string(),
                execute(&mut hot, &line, now).escape_ascii().to_string(),
                "{line}"
            );
            if compresses && rng.below(4) > 0 {
                compress_all(&mut cold);
            }
            if rng.below(4) > 2 * usize::from(compresses) {
                spill_all(&mut cold);
            }
            match (expected, rng.below(8)) {
                (None, 0) => {
                    [&mut cold, &mut hot]
                        .into_iter()
                        .for_each(|shard| shard.snapshot_begin(partition, now));
                    expected = Some(hot.snapshot_step(usize::MAX, usize::MAX, &mut Vec::new()));
                    assert_eq!(cold.digest(Db(0), now), hot.digest(Db(0), now));
                    assert_eq!(
                        cold.stores().digest(|_| true),
                        hot.stores().digest(|_| true)
                    );
                    cold.check();
                }
                (Some(done), _) => match cold.snapshot_step(1, 1, &mut Vec::new()) {
                    Step::More => {}
                    step => {
                        assert_eq!(step, done, "seed {seed}");
                        expected = None;
                    }
                },
                _ => _ = [&mut cold, &mut hot].map(|shard| shard.tick(now, 100)),
            }
        }
        if compresses {
            assert!(cold.compression_stats().expansions > 200 && log.reads() > 200);
        } else {
            assert!(log.reads() > 500 && cold.residency().promotions() > 50);
        }
        cold.snapshot_abort();
        cold.clear(Db(0));
        cold.clear_stores();
        cold.change_stores(|stores| stores.free_garbage());
        (0..1000).for_each(|_| _ = cold.tick(NOW + 2000, 1000));
        assert_eq!(log.entries(), 0);
        assert!(!compresses || cold.compression_stats().frame_bytes == 0);
    }
}

/// Like [`COMMANDS`], for large collections. No reply depends on the order of a hash table.
const LARGE_COMMANDS: &str = "HSET h N V, HDEL h N, HGET h N, HLEN h, HINCRBY h N0 1, HPEXPIRE t \
    N0 FIELDS 1 N, HSET t N V, SADD s V, SREM s V, SISMEMBER s V, SINTERCARD 2 s r, SMOVE s r V, \
    SUNIONSTORE r s r, SORT s ALPHA, ZADD z N V, ZRANK z V, ZRANGE z 0 -1 WITHSCORES, ZPOPMIN z, \
    RPUSH l V, LPOP l, LINDEX l N, LRANGE l 0 -1, JSON.ARRAPPEND j $ N, JSON.NUMINCRBY j $[0] N, \
    JSON.GET j, COPY h c REPLACE, RENAME c h, OBJECT ENCODING h, OBJECT ENCODING z, OBJECT \
    ENCODING l, OBJECT ENCODING s, TYPE j, PEXPIRE h N0000, PERSIST h";

#[test]
fn large_collections_move_whole_and_keep_their_form() {
    for seed in 0..6 {
        let (mut cold, mut hot, log) = shards();
        start_compressing(&mut cold, true);
        let mut rng = Rng::new(seed);
        let long = "x".repeat(if seed < 3 { 9000 } else { 20_000 });
        let first = ["HSET h a", "HSET t a", "SADD s", "ZADD z 99", "RPUSH l"];
        let first = first.map(|start| format!("{start} {long}"));
        let document = format!(r#"JSON.SET j $ [1,"{long}"]"#);
        for line in first.iter().chain([&document]) {
            run(&mut cold, line, NOW);
            run(&mut hot, line, NOW);
        }
        spill_all(&mut cold);
        assert!(log.entries() == 6 && !cold.has_larges());
        for now in NOW..NOW + 1000 {
            let line = command_from(LARGE_COMMANDS, &mut rng);
            let mut savepoint = (rng.below(8) == 0).then(|| Savepoint::new(&cold));
            if let Some(savepoint) = &mut savepoint {
                with_args(&line, |args| {
                    savepoint.prepare(&mut cold, command_of(args), args, Db(0), now)
                });
            }
            let reply = execute(&mut cold, &line, now);
            match seed % 3 {
                0 => spill_all(&mut cold),
                1 => compress_all(&mut cold),
                _ if rng.below(4) == 0 => spill_all(&mut cold),
                _ => compress_all(&mut cold),
            }
            match savepoint {
                Some(savepoint) => savepoint.roll_back(&mut cold, now),
                None => assert_eq!(reply, execute(&mut hot, &line, now), "{line}"),
            }
            if now % 50 == 0 {
                assert_eq!(cold.digest(Db(0), now), hot.digest(Db(0), now), "{line}");
                cold.check();
                _ = [&mut cold, &mut hot].map(|shard| shard.tick(now, 100));
            }
        }
    }
}

#[test]
fn a_collection_that_was_loaded_cold_becomes_large_when_it_changes() {
    let (mut source, _, source_log) = shards();
    run(&mut source, &format!("HSET h a {}", "x".repeat(100)), NOW);
    spill_all(&mut source);
    source.snapshot_begin(source.key(b"h").partition(), NOW);
    source.snapshot_set_incremental();
    let mut items = Vec::new();
    while source.snapshot_step(usize::MAX, usize::MAX, &mut items) == Step::More {}
    for seed in 0..8 {
        let read = |offset| source_log.read(SpillId(offset));
        let (mut loaded, _) = load_items(&items, &mut Rng::new(seed), read).unwrap();
        run(&mut loaded, "HSET h b 1", NOW);
        assert!(loaded.has_larges() && !loaded.residency().has_large_stubs());
        loaded.check();
    }
}

#[test]
fn metadata_needs_no_read_and_counts_the_whole_value() {
    let (mut cold, mut hot, log) = shards();
    for line in [
        format!("SET a {}", "v".repeat(3000)),
        "JSON.SET b $ [1]".to_owned(),
        "SET c v".to_owned(),
    ] {
        [&mut cold, &mut hot]
            .into_iter()
            .for_each(|shard| run(shard, &line, NOW));
    }
    spill_all(&mut cold);
    assert!(cold.used_bytes() + 2900 < hot.used_bytes());
    let lines = "MEMORY USAGE a, TYPE b, EXISTS a, TOUCH a, EXPIRE a 9, TTL a, PERSIST a, SETNX a \
        v, SCAN 0 TYPE ReJSON-RL, SET c w, DEL b";
    for line in lines.split(", ") {
        assert_eq!(
            execute(&mut cold, line, NOW),
            execute(&mut hot, line, NOW),
            "{line}"
        );
        assert!(
            cold.bytes_of_db(Db(0)).abs_diff(hot.bytes_of_db(Db(0))) < 16,
            "{line}"
        );
    }
    assert_eq!((log.reads(), log.entries()), (0, 1));
}

#[test]
fn a_promoted_value_counts_as_much_as_before() {
    for bytes in [300, 3000, 60_000, 300_000] {
        let (mut shard, _, log) = shards();
        run(&mut shard, &format!("SETRANGE a {bytes} v"), NOW);
        run(
            &mut shard,
            &format!("APPEND a {}", "v".repeat(bytes / 3)),
            NOW,
        );
        let usage = |shard: &mut Shard| {
            (
                execute(shard, "MEMORY USAGE a", NOW),
                shard.bytes_of_db(Db(0)),
            )
        };
        let before = usage(&mut shard);
        spill_all(&mut shard);
        assert_eq!(log.entries(), 1);
        (0..2).for_each(|_| _ = execute(&mut shard, "GET a", NOW));
        assert_eq!((log.entries(), usage(&mut shard)), (0, before), "{bytes}");
        shard.check();
    }
}

#[test]
fn a_rollback_restores_a_cold_value() {
    let (mut shard, _, _) = shards();
    run(&mut shard, &format!("SET a {}", "v".repeat(5000)), NOW);
    let digest = shard.digest(Db(0), NOW);
    for line in ["APPEND a w", "DEL a", "RENAME a b"] {
        spill_all(&mut shard);
        let mut savepoint = Savepoint::new(&shard);
        with_args(line, |args| {
            savepoint.prepare(&mut shard, command_of(args), args, Db(0), NOW)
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
    std::assert_matches!(
        shard.snapshot_step(usize::MAX, usize::MAX, &mut Vec::new()),
        Step::Done { count: 1, .. }
    );
    spill_all(&mut shard);
    assert_eq!(log.entries(), 1);
}

/// A shard with random cold data, and the items of its incremental snapshot.
fn incremental_snapshot(rng: &mut Rng, rows: usize) -> (Shard, Arc<MemorySpill>, Vec<u8>) {
    let (mut shard, _, log) = shards();
    let mut items = Vec::new();
    (0..300).for_each(|_| _ = execute(&mut shard, &random_command(rng), NOW));
    (0..rows).for_each(|_| {
        _ = execute(
            &mut shard,
            &format!("KV.PUT {} {}", rng.below(rows), "v".repeat(2000)),
            NOW,
        )
    });
    (0..rows).for_each(|_| _ = execute(&mut shard, &format!("KV.DEL {}", rng.below(rows)), NOW));
    spill_all(&mut shard);
    shard.snapshot_begin(shard.key(b"{tag}").partition(), NOW);
    shard.snapshot_set_incremental();
    while shard.snapshot_step(usize::MAX, usize::MAX, &mut items) == Step::More {}
    let mut stores = shard.stores().snapshot(|_| true);
    stores.set_incremental();
    while let Some((id, chunk, location)) = stores.next_chunk() {
        let item = SnapshotItem::Store {
            db: Db(id.db),
            name: &id.name,
            chunk: &chunk,
        };
        location
            .map_or(Item::Plain(item), |location| Item::Cold(location, item))
            .encode(&mut items);
    }
    (shard, log, items)
}

/// Loads items into a new shard, and leaves three quarters of the cold ones cold. `read` returns
/// the entry at an offset.
fn load_items(
    mut items: &[u8],
    rng: &mut Rng,
    read: impl Fn(u32) -> Vec<u8>,
) -> Option<(Shard, Arc<MemorySpill>)> {
    let (mut shard, _, log) = shards();
    while let Some(item) = Item::take(&mut items).ok()? {
        match item {
            Item::Cold(location, item) => {
                let bytes = read(location.offset);
                let contents = if rng.below(4) == 0 {
                    Contents::Bytes(&bytes)
                } else {
                    Contents::Entry(log.append(&bytes)?)
                };
                shard.load_cold(&item, contents, NOW).ok()?;
            }
            Item::Plain(SnapshotItem::Store { db, name, chunk }) => {
                shard.load_store(db, name, chunk).ok()?
            }
            other => shard
                .load(&Tally::default().add(other.inner()?).ok()??, None, NOW)
                .ok()?,
        }
    }
    Some((shard, log))
}

#[test]
fn an_incremental_snapshot_loads_to_the_same_data() {
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let (mut source, source_log, items) = incremental_snapshot(&mut rng, 1500);
        let (mut loaded, log) =
            load_items(&items, &mut rng, |offset| source_log.read(SpillId(offset))).unwrap();
        assert!(
            log.entries() > 100 && log.reads() == 0,
            "{} entries, {} reads",
            log.entries(),
            log.reads()
        );
        loaded.check();
        assert_eq!(loaded.digest(Db(0), NOW), source.digest(Db(0), NOW));
        for line in (0..1500).flat_map(|key| {
            [
                format!("KV.GET {key}"),
                format!("KV.DEL {key}"),
                random_command(&mut rng),
            ]
        }) {
            assert_eq!(
                execute(&mut loaded, &line, NOW),
                execute(&mut source, &line, NOW),
                "{line}"
            );
        }
        assert_eq!(
            loaded.stores().digest(|_| true),
            source.stores().digest(|_| true)
        );
    }
}

#[test]
fn mutated_incremental_snapshots_do_not_panic() {
    let mut rng = Rng::new(1);
    let (_source, log, items) = incremental_snapshot(&mut rng, 0);
    let read = |offset| log.read(SpillId(offset % log.entries() as u32));
    let mut rejected = 0;
    for _ in 0..3000 {
        let mut mutated = items.clone();
        mutated[rng.below(items.len())] = rng.below(256) as u8;
        rejected += usize::from(load_items(&mutated, &mut rng, read).is_none());
    }
    assert!(rejected > 300, "{rejected}");
}

#[test]
fn an_incremental_snapshot_names_no_deleted_row() {
    let (mut shard, _, _) = shards();
    (1000..2000).for_each(|key| {
        _ = execute(
            &mut shard,
            &format!(
                "KV.PUT {key}-{} {}",
                ["kept", "gone"][key % 2],
                "v".repeat(500 + key % 7 * 90)
            ),
            NOW,
        )
    });
    (1001..2000)
        .step_by(2)
        .for_each(|key| _ = execute(&mut shard, &format!("KV.DEL {key}-gone"), NOW));
    spill_all(&mut shard);
    let mut stores = shard.stores().snapshot(|_| true);
    stores.set_incremental();
    // Table 0 has the current rows.
    let leaves = std::iter::from_fn(|| stores.next_chunk())
        .filter(|(_, chunk, location)| chunk[0] == 0 && location.is_some());
    let text: String = leaves
        .map(|(_, chunk, _)| chunk.escape_ascii().to_string())
        .collect();
    assert!(text.contains("kept") && !text.contains("gone"));
}
