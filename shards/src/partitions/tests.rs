//! Tests of copying a partition between shards.

use super::*;
use crate::command::test_support::{command_of, spans_of};
use crate::command::{Call, Handler};
use crate::rng::Rng;
use crate::wal::Entry;
use crate::wal::{PARTITION_ALL, Words};
use crate::{KeySeed, ShardConfig, Slot};
use wire::{Args, Proto, Reply};

const NOW: u64 = 1_000_000;

/// The partition of the coordination store and of the keys tagged `{kv}`.
fn partition() -> PartitionId {
    PartitionId::of(Slot::of(b"kv"))
}

fn shard(seed: u64) -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(seed),
        chance_seed: seed,
        db_count: 2,
    })
}

/// Runs a command in database 0, and logs it to `tail`.
fn run(shard: &mut Shard, tail: &mut Tail, line: &str) {
    let spans = spans_of(line);
    let args = Args::new(line.as_bytes(), &spans);
    let mut reply = Vec::new();
    let mut encoded_args = Vec::new();
    let Handler::Shard(handler) = command_of(args).handler else {
        panic!("{line}")
    };
    let key = shard.key(args.get(1));
    handler(
        shard,
        &mut Call {
            args,
            key,
            db: Db(0),
            now: NOW,
            reply: Reply::new(&mut reply, Proto::Resp2),
        },
    );
    assert_ne!(reply[0], b'-', "{line}");
    let (partition, body) = match &line[..3] {
        "KV." => (
            partition().0,
            Body::StoreChange {
                name: b"kv",
                effects: &shard.stores().effects()[0].1,
            },
        ),
        "SWA" | "FLU" => (
            PARTITION_ALL,
            Body::Command(Words::write(args, &mut encoded_args)),
        ),
        _ => (
            key.partition().0,
            Body::Command(Words::write(args, &mut encoded_args)),
        ),
    };
    tail.push(
        &Entry {
            partition,
            db: Db(0),
            clock_ms: NOW,
            in_group: false,
            part: None,
            body,
        },
        3000,
    );
}

fn write_every_type(shard: &mut Shard, tail: &mut Tail, n: usize) {
    let lines = "SET {kv}# v PX 50,INCR {kv}n,RPUSH {kv}l #,SADD {kv}s m#,ZADD {kv}z # #,HSET \
        {kv}h # v,HPEXPIRE {kv}h 70 FIELDS 1 #,XADD {kv}x #-1 f v,PFADD {kv}p #,KV.PUT k# v";
    lines
        .replace('#', &n.to_string())
        .split(',')
        .for_each(|line| run(shard, tail, line));
}

fn replay(shard: &mut Shard, change: Change<'_>) -> Result<(), LogError> {
    let mut result = Ok(());
    change.encode(|body| {
        let entry = Entry {
            partition: partition().0,
            db: PARTITIONS_DB,
            clock_ms: NOW,
            in_group: false,
            part: None,
            body,
        };
        result = shard.replay(&entry, &|_| true);
    });
    result
}

/// Exports a partition with `size` elements per collection while it is being written. `last` runs
/// after the snapshot.
fn export(source: &mut Shard, size: usize, last: &str) -> Vec<Vec<u8>> {
    (0..size).for_each(|n| write_every_type(source, &mut Tail::new(partition()), n));
    let mut export = Export::begin(source, partition(), NOW);
    let mut tail = Tail::new(partition());
    let mut chunks = Vec::new();
    while !export.is_in_tail() {
        write_every_type(source, &mut tail, size + chunks.len());
        export.append(&mut tail);
        chunks.push(export.read(source, 4001).unwrap());
    }
    run(source, &mut tail, last);
    export.append(&mut tail);
    export.end(source.stores_digest(partition()));
    while !export.is_caught_up() {
        chunks.push(export.read(source, 333).unwrap());
    }
    chunks
}

fn digests(shard: &Shard, now: u64) -> [u64; 3] {
    shard.check();
    [
        shard.digest(Db(0), now),
        shard.digest(Db(1), now),
        shard.stores_digest(partition()),
    ]
}

#[test]
fn a_copy_is_hidden_until_adopted_and_then_equals_the_source() {
    for last in ["PERSIST {kv}0", "SWAPDB 0 1", "FLUSHALL SYNC"] {
        let mut source = shard(1);
        let mut target = shard(2);
        run(
            &mut source,
            &mut Tail::new(partition()),
            "SETRANGE {kv}long 1100000 x",
        );
        replay(&mut target, Change::Begin).unwrap();
        for chunk in export(&mut source, 600, last) {
            assert!(replay(&mut target, Change::Adopt(7)).is_err());
            target.note_touched(true);
            replay(&mut target, Change::Append(&chunk)).unwrap();
            // The target's clock is past every expiry time.
            target.tick(NOW + 100, usize::MAX);
            assert!(
                !target.has_touched() && target.partition_usage(partition()) == Usage::default()
            );
            target.note_touched(false);
            target.clear(Db(0));
        }
        assert_eq!(digests(&target, NOW), [0; 3]);
        replay(&mut target, Change::Adopt(7)).unwrap();
        assert_eq!(digests(&target, NOW), digests(&source, NOW), "{last}");

        let [expected, actual] = [&mut source, &mut target].map(|shard| {
            shard.tick(NOW + 1000, usize::MAX);
            (
                digests(shard, NOW + 1000),
                shard.partition_usage(partition()).keys,
            )
        });
        assert_eq!(actual, expected, "{last}");

        run(&mut source, &mut Tail::new(partition()), "SET other v");
        replay(
            &mut source,
            Change::Set(Ownership {
                epoch: 7,
                state: State::Moved(1),
            }),
        )
        .unwrap();
        source.check();
        assert_eq!(
            (source.partition_usage(partition()), source.len(Db(0))),
            (Usage::default(), 1)
        );
    }
}

#[test]
fn a_damaged_stream_is_never_adopted_and_leaks_nothing() {
    let stream = export(&mut shard(1), 3, "DEL {kv}0").concat();
    let mut rng = Rng::new(1);
    let mut target = shard(2);
    for _ in 0..1000 {
        let mut damaged = stream.clone();
        damaged[rng.below(stream.len())] ^= 1 << rng.below(8);
        let changes = [Change::Begin, Change::Append(&damaged), Change::Adopt(1)];
        assert!(
            changes
                .into_iter()
                .try_for_each(|change| replay(&mut target, change))
                .is_err()
        );
        replay(&mut target, Change::Discard).unwrap();
        target.tick(NOW, usize::MAX);
    }
    target.tick(NOW, usize::MAX);
    assert_eq!(
        (digests(&target, NOW), target.memory().records),
        ([0; 3], target.memory().dead)
    );
}

#[test]
fn the_ownership_layout_is_fixed() {
    let ownership = Ownership {
        epoch: 5,
        state: State::Frozen(0x102),
    };
    let bytes = *b"\x01\x02\x01\x05\0\0\0\0\0\0\0";
    assert_eq!(
        (ownership.to_bytes(), Ownership::from_bytes(bytes)),
        (bytes.to_vec(), Some(ownership))
    );
}
