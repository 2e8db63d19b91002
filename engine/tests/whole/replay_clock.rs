//! Replay reproduces execution when the cores' clocks drift and when the system clock is set back.

use shards::replay::{Resolution, StreamReplay};
use shards::wal::{Body, Cores, Entry, Part, PartMode, Words};
use shards::{Db, KeySeed, Shard, ShardConfig};
use simulation::{Recipe, World, drift, play};
use std::time::Duration;
use wire::{Args, Span};

#[test]
fn replayed_state_equals_live_state_under_clock_drift() {
    for seed in 1..=24 {
        let run = drift::compare(seed);
        assert!(
            run.live == run.replayed && run.report.is_empty(),
            "seed {seed}: {run:?}"
        );
    }
}

#[test]
fn observed_expiry_survives_restart_with_earlier_clock() {
    let reads = [
        "GET a",
        "PERSIST a",
        "MGET a b c",
        "KEYS a",
        "HGET h f",
        "COPY a b",
        "MULTI;GET a;GET b;GET c;EXEC",
    ];
    for (seed, read) in (1..).zip(reads) {
        for (cores, active_expiry) in [(1, 1), (3, 0), (3, 1)] {
            let mut world = World::new(Recipe::new(seed, cores).with_directory("/data"));
            world.recover();
            let mut client = world.client();
            let mut run = |world: &mut World, lines: &str| {
                lines
                    .split(';')
                    .map(|line| world.ask(&mut client, line).to_string())
                    .collect::<Vec<_>>()
            };
            run(
                &mut world,
                &format!(
                    "DEBUG SET-ACTIVE-EXPIRE {active_expiry};SET a 1 EX 60;HSET h f 1 g 2;HEXPIRE \
                     h 60 FIELDS 1 f"
                ),
            );
            world.net.move_wall_clock(61_000);
            world.turn_all();
            let before = run(&mut world, read);
            world.net.move_wall_clock(-61_000);
            world.power_cycle(cores);
            world.pass(Duration::from_millis(1));
            let mut client = world.client();
            let after: Vec<_> = read
                .split(';')
                .map(|line| world.ask(&mut client, line).to_string())
                .collect();
            assert_eq!(
                after, before,
                "{read} on {cores} cores, active expiry {active_expiry}"
            );
        }
    }
}

#[test]
fn replayed_single_element_rotation_keeps_the_ttl() {
    let mut world = World::new(Recipe::new(1, 2).with_directory("/data"));
    play(
        &mut world,
        "a> RPUSH l x\n= :1\na> EXPIRE l 100\n= :1\na> RPOPLPUSH l l\n= \"x\"",
    );
    world.power_cycle(2);
    play(&mut world, "a> LLEN l\n= :1\na> PERSIST l\n= :1");
}

/// Replays `setup` at time 1000, a cross-shard part at 1020 and then `last`. Returns the
/// resolution, and whether `k` is left for good.
fn replay_skewed(corrects: bool, setup: &str, last: &str) -> (Option<Resolution>, bool) {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 1,
        db_count: 1,
    });
    let mut replay = StreamReplay::new(corrects);
    let mut cores = Vec::new();
    let key = shard.key(b"k");
    let part = Part {
        origin: 1,
        number: 0,
        mode: PartMode::Held,
        participants: Cores::write([0, 1], &mut cores),
    };
    let mut apply = |line: &str, clock_ms, part| {
        let span = |argument: &str| Span {
            start: (argument.as_ptr().addr() - line.as_ptr().addr()) as u32,
            len: argument.len() as u32,
        };
        let spans: Vec<Span> = line.split(' ').map(span).collect();
        let mut arguments = Vec::new();
        let body = Body::Command(Words::write(
            Args::new(line.as_bytes(), &spans),
            &mut arguments,
        ));
        let entry = Entry {
            partition: key.partition().0,
            db: Db(0),
            clock_ms,
            in_group: false,
            part,
            body,
        };
        replay
            .apply(&mut shard, &entry, &|_| true)
            .unwrap()
            .map(|divergence| divergence.resolution)
    };
    setup
        .split(';')
        .for_each(|line| assert_eq!(apply(line, 1000, None), None));
    assert_eq!(apply("INCR {k}count", 1020, Some(part)), None);
    (
        apply(last, 1020, None),
        shard.peek_key(Db(0), &key, 9000).is_some(),
    )
}

#[test]
fn skewed_entries_are_recovered_when_unambiguous() {
    for (setup, last) in [
        ("SET k 1 PX 10", "PERSIST k"),
        ("SET k 1 PX 10", "EXPIRE k 100"),
        ("SET k 1 PX 10", "SET k 2 XX"),
        (
            "HSET k f 1 g 2;HPEXPIRE k 10 FIELDS 1 f;HPEXPIRE k 500 FIELDS 1 g",
            "HPERSIST k FIELDS 1 f",
        ),
        ("SET k 1 PX 30", "SETNX k 2"),
        ("SET k 1 PX 30", "RPUSH k x"),
    ] {
        assert_eq!(
            replay_skewed(true, setup, last),
            (Some(Resolution::Recovered), true),
            "{last}"
        );
    }
    assert_eq!(
        replay_skewed(true, "SET k 1 PX 10", "INCR k"),
        (Some(Resolution::Ambiguous), true)
    );
    assert_eq!(
        replay_skewed(true, "SET k 1 PX 10", "SET k 2"),
        (None, true)
    );
    std::assert_matches!(
        replay_skewed(true, "RPUSH k x", "LSET k 5 y"),
        (Some(Resolution::Skipped(_)), true)
    );
    std::assert_matches!(
        replay_skewed(false, "SET k 1 PX 10", "PERSIST k"),
        (Some(Resolution::Skipped(_)), false)
    );
}
