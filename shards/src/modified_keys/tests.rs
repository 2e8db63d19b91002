//! Tests that each command reports exactly the keys it modifies, and nothing when there are no
//! observers.

use super::*;
use crate::command::test_support::run;
use crate::key::KeySeed;
use crate::shard::Shard;
use crate::shard::ShardConfig;

fn events(shard: &mut Shard) -> String {
    let touched = shard.take_touched();
    let mut events: Vec<String> = touched
        .iter()
        .map(|touch| match touch {
            Touch::Key(_, key, fate) => format!("{} {fate:?}", String::from_utf8_lossy(key)),
            Touch::Database(db) => format!("database {}", db.0),
        })
        .collect();
    events.dedup();
    shard.recycle_touched(touched);
    events.join(", ")
}

#[test]
fn commands_report_exactly_their_changes() {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 2,
        db_count: 2,
    });
    run(&mut shard, "set early 1", 1);
    assert!(!shard.has_touched(), "recording is off");
    shard.note_touched(true);
    for (line, expected) in [
        ("set a 1", "a Written"),
        ("get a", ""),
        ("del none", ""),
        ("del a none early", "a Removed, early Removed"),
        ("setnx s v", "s Written"),
        ("setnx s w", ""),
        ("append s w", "s Written"),
        ("pexpire s 10", "s Written"),
        ("persist s", "s Written"),
        ("persist s", ""),
        ("rpush l 1 2", "l Written"),
        ("ltrim l 0 -1", "l Written"),
        ("lpop l", "l Written"),
        ("lpop l", "l Removed"),
        ("lpop l", ""),
        ("setbit b 1 1", "b Written"),
        ("bitfield b set u8 0 64", ""),
        ("bitfield b set u8 8 0", "b Written"),
        ("xadd e 1-1 f v", "e Written"),
        ("xsetid e 1-1", "e Kept"),
        ("xgroup create e g 0", "e Kept"),
        ("xreadgroup group g me streams e >", "e Joined, e Kept"),
        ("xack e g 1-1", "e Kept"),
        ("xdel e 1-1", "e Written"),
        ("sadd m x", "m Written"),
        ("sadd m x", ""),
        ("hset h f v", "h Written"),
        ("zadd z 1 m", "z Written"),
        ("rename z y", "y Written, z Removed"),
        ("flushdb", "database 0"),
        ("swapdb 0 1", "database 0, database 1"),
    ] {
        run(&mut shard, line, 1);
        assert_eq!(events(&mut shard), expected, "{line}");
    }
}

#[test]
fn expiry_is_reported() {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 2,
        db_count: 1,
    });
    shard.note_touched(true);
    for key in ["a", "b", "c"] {
        run(&mut shard, &format!("set {key} v px 10"), 1);
    }
    events(&mut shard);
    run(&mut shard, "get a", 20);
    assert_eq!(events(&mut shard), "a Expired");
    run(&mut shard, "set b new", 20);
    assert_eq!(events(&mut shard), "b Expired, b Written");
    shard.tick(20, usize::MAX);
    assert_eq!(events(&mut shard), "c Expired");
}
