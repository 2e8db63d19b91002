//! Big collections change shards without being copied, and their memory is accounted to the new
//! owner.

use super::script::Session;
use shards::snapshot::{SnapshotItem, Step, Tally};
use shards::{Db, PartitionId, Slot};

const COUNT: usize = 2500;

/// Commands that add and remove the element `$`.
const KINDS: [(&str, &str); 4] = [
    ("SADD key $", "SREM key $"),
    ("HSET key $ $", "HDEL key $"),
    ("HSET key $ v; HEXPIRE key 1000 FIELDS 1 $", "HDEL key $"),
    ("ZADD key 1 $", "ZREM key $"),
];

fn run(session: &mut Session, commands: &str, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        let element =
            number.to_string() + &"x".repeat(if number % 500 == 0 { 9000 } else { number % 5 });
        for command in commands.replace('$', &element).split("; ") {
            assert!(
                session
                    .send(&command.split(' ').collect::<Vec<_>>())
                    .ends_with(b":1\r\n"),
                "{command}"
            );
        }
    }
}

/// Moves `key` as a cross-shard `RENAME` does, and returns the bytes copied.
fn move_key(source: &mut Session, target: &mut Session) -> usize {
    target.send(&["SET", "key", ""]);
    source.with_shard_mut(|source, now| {
        let key = source.key(b"key");
        let digest = source.digest(Db(0), now);
        target.with_shard_mut(|target, _| {
            let placeholder = target.export(Db(0), &key, now).unwrap();
            let copied = target.carry_from(source, [(Db(0), key); 2], &placeholder, true, now);
            assert!(source.delete(Db(0), &key, now));
            assert_eq!(target.digest(Db(0), now), digest);
            source.check();
            target.check();
            copied
        })
    })
}

fn data_bytes(session: &mut Session) -> usize {
    session.tick_until_idle();
    let memory = session.with_shard(|shard, _| shard.memory());
    memory.records - memory.dead + memory.buckets
}

#[test]
fn a_moved_collection_outlives_its_first_shard() {
    for (add, remove) in KINDS {
        let mut source = Session::new();
        let mut target = Session::new();
        run(&mut source, add, 0..COUNT);
        let bytes = data_bytes(&mut source);
        assert_eq!(move_key(&mut source, &mut target), 0, "{add}");
        assert_eq!(
            (data_bytes(&mut source), data_bytes(&mut target)),
            (0, bytes),
            "{add}"
        );
        drop(source);
        // The first cycle compacts the pool, and the second returns the rest to the shard's heap.
        for removed in [
            |number: &usize| !number.is_multiple_of(5),
            |number: &usize| number.is_multiple_of(5) && *number >= 50,
        ] {
            run(&mut target, remove, (0..COUNT).filter(removed));
            target.with_shard_mut(|shard, _| {
                shard.defrag_begin();
                while shard.defrag_step(50) {}
                shard.check();
            });
        }
        let mut last = Session::new();
        assert!(
            move_key(&mut target, &mut last) > 0,
            "{add}: a shrunken collection must be copied"
        );
        run(&mut last, remove, (0..50).step_by(5));
        assert_eq!(
            (data_bytes(&mut target), data_bytes(&mut last)),
            (0, 0),
            "{add}"
        );
    }
}

#[test]
fn move_copies_only_during_a_snapshot() {
    for ((add, _), scanned) in KINDS
        .into_iter()
        .flat_map(|kind| [(kind, "key"), (kind, "other")])
    {
        let mut source = Session::new();
        let mut out = Vec::new();
        run(&mut source, add, 0..800);
        let digest = source.with_shard_mut(|shard, now| {
            shard.snapshot_begin(PartitionId::of(Slot::of(scanned.as_bytes())), now);
            assert!(
                scanned != "key" || shard.snapshot_step(300, usize::MAX, &mut out) == Step::More
            );
            shard.digest(Db(0), now)
        });
        // It is detached in the middle of the snapshot.
        run(&mut source, add, 800..COUNT);
        assert_eq!(
            move_key(&mut source, &mut Session::new()) > 0,
            scanned == "key",
            "{add}"
        );
        source.with_shard_mut(|shard, _| {
            while shard.snapshot_step(300, usize::MAX, &mut out) == Step::More {}
        });
        Session::new().with_shard_mut(|loaded, now| {
            let mut tally = Tally::default();
            let mut rest = &out[..];
            while let Some(item) = SnapshotItem::take(&mut rest).unwrap() {
                if let Some(record) = tally.add(&item).unwrap() {
                    loaded.load(&record, None, now).unwrap();
                }
            }
            assert_eq!(
                loaded.digest(Db(0), now) == digest,
                scanned == "key",
                "{add}"
            );
        });
    }
}
