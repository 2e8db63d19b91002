//! Defragmentation frees pages and changes no data. `snapshots` runs it during snapshots and
//! writes.

use super::script::Session;
use shards::Db;

const COUNT: usize = 12_000;

/// Runs commands with `#` replaced by a number, `%` by one of a few scores, and `$` by a long
/// unique string.
fn run(session: &mut Session, commands: &str, number: usize) {
    for command in commands.split("; ") {
        let expand = |argument| match argument {
            "#" => number.to_string(),
            "%" => (number % 7).to_string(),
            "$" => number.to_string() + &"x".repeat(1000),
            _ => argument.to_owned(),
        };
        let reply = session.send(&command.split(' ').map(expand).collect::<Vec<_>>());
        assert_ne!(reply[0], b'-', "{command}");
    }
}

#[test]
fn survivors_of_every_type_are_compacted() {
    for (add, remove, expires) in [
        ("SET # $", "DEL #", false),
        ("SET # $ EX 1000", "DEL #", true),
        ("HSET # field $", "DEL #", false),
        ("SADD key $", "SREM key $", false),
        ("HSET key # $", "HDEL key #", false),
        (
            "HSET key # $; HEXPIRE key 1000 FIELDS 1 #",
            "HDEL key #",
            true,
        ),
        ("ZADD key % $", "ZREM key $", false),
    ] {
        let mut session = Session::new();
        (0..COUNT).for_each(|number| run(&mut session, add, number));
        (0..COUNT)
            .filter(|number| number % 20 != 0)
            .for_each(|number| run(&mut session, remove, number));
        session.tick_until_idle();
        session.with_shard_mut(|shard, now| {
            let resident = shard.memory().resident;
            let digest = shard.digest(Db(0), now);
            let changes = shard.changes();
            shard.defrag_begin();
            let mut hits = 0;
            while shard.defrag_step(50) {
                let before = std::mem::replace(&mut hits, shard.defrag_counts().hits);
                assert!(hits - before < 100, "{add}: a step exceeded its budget");
            }
            shard.check();
            assert_eq!(
                (shard.digest(Db(0), now), shard.changes()),
                (digest, changes),
                "{add}"
            );
            assert!(
                shard.memory().resident < resident / 8,
                "{add}: from {resident} to {:?}",
                shard.memory()
            );
        });
        session.directive("+1000000");
        session.tick_until_idle();
        assert_eq!(
            session.with_shard(|shard, _| shard.len(Db(0)) == 0),
            expires,
            "{add}"
        );
    }
}

#[test]
fn a_drain_frees_pages_by_moving_only_what_the_emptiest_hold() {
    for add in ["SET # $", "SET # $ EX 1000"] {
        let mut session = Session::new();
        (0..COUNT).for_each(|number| run(&mut session, add, number));
        (0..COUNT)
            .step_by(4)
            .for_each(|number| run(&mut session, "DEL #", number));
        let gap_bytes = session.with_shard_mut(|shard, _| {
            shard.drain_begin();
            while shard.defrag_counts().hits == 0 {
                assert!(shard.defrag_step(50));
            }
            shard.gap_bytes()
        });
        // With a TTL, these leave dead slots in the pages that are being emptied.
        (1..COUNT)
            .step_by(100)
            .for_each(|number| run(&mut session, "DEL #", number));
        session.with_shard_mut(|shard, now| {
            let digest = shard.digest(Db(0), now);
            while shard.defrag_step(50) {}
            shard.check();
            assert_eq!(shard.digest(Db(0), now), digest);
            assert!(
                shard.gap_bytes() < gap_bytes / 8,
                "{add}: {}",
                shard.gap_bytes()
            );
            assert!(shard.defrag_counts().key_hits < COUNT as u64 / 4, "{add}");
        });
    }
}
