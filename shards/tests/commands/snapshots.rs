//! A snapshot scan of large collections under concurrent writes yields their state at its start, in
//! small steps.

use super::script::Session;
use proptest::prelude::*;
use shards::snapshot::{SnapshotItem, Step, Tally};
use shards::{Db, KeySeed, PartitionId, Shard, ShardConfig, Slot};

const DBS: u16 = 16;

/// The scan budget of one event-loop iteration.
const STEP_RECORDS: usize = 256;
const STEP_BYTES: usize = 64 * 1024;

fn partition() -> PartitionId {
    PartitionId::of(Slot::of(b"w"))
}

/// Elements of varied length. A few are larger than a list node or an in-page record.
fn element(number: usize) -> Vec<u8> {
    let length = match number % 97 {
        0 => 5000,
        1..8 => 300,
        _ => 0,
    };
    [format!("e{number}").into_bytes(), vec![b'.'; length]].concat()
}

/// Expands a request template: `%` is a key of the command's type, `$` an element, `@` a stream
/// entry ID, `&` a group and `^` a consumer.
fn request(line: &str, keys: usize, elements: &[usize]) -> Vec<Vec<u8>> {
    let mut elements = elements.iter();
    let kind = match line.as_bytes()[0] {
        b'L' | b'R' if !line.starts_with("RENAME") => "list",
        b'S' => "set",
        b'H' => "hash",
        b'Z' => "zset",
        b'X' => "stream",
        _ => ["list", "set", "hash", "zset", "stream"][keys / 2 % 5],
    };
    let mut key = keys;
    line.split(' ')
        .map(|argument| match argument {
            "%" => {
                key += 1;
                format!("{{w}}{kind}{}", key % 2).into_bytes()
            }
            "$" => element(*elements.next().expect("one element per placeholder")),
            "@" => entry_id(*elements.next().expect("one element per placeholder")),
            "&" => format!(
                "g{}",
                elements.next().expect("one element per placeholder") % 3
            )
            .into_bytes(),
            "^" => format!(
                "c{}",
                elements.next().expect("one element per placeholder") % 5
            )
            .into_bytes(),
            "#" => (*elements.next().expect("one element per placeholder") as i64 - 600)
                .to_string()
                .into_bytes(),
            _ => argument.as_bytes().to_vec(),
        })
        .collect()
}

/// Commands that modify elements.
const CHANGES: &[&str] = &[
    "LPUSH % $ $ $",
    "RPUSH % $ $ $",
    "LPOP % 1",
    "RPOP % 1",
    "LPOP % 70",
    "RPOP % 70",
    "LSET % # $",
    "LSET % # $",
    "LINSERT % BEFORE $ $",
    "LINSERT % AFTER $ $",
    "LREM % 1 $",
    "LREM % -1 $",
    "LREM % 0 e9",
    "LTRIM % 20 -20",
    "LTRIM % # -1",
    "LMOVE % % LEFT RIGHT",
    "SADD % $ $ $",
    "SREM % $ $ $",
    "SPOP % 5",
    "SMOVE % % $",
    "HSET % $ $ $ $",
    "HSET % $ new",
    "HDEL % $ $ $",
    "HINCRBY % n 1",
    "HPEXPIRE % 25 FIELDS 2 $ $",
    "HEXPIRE % 1000 FIELDS 2 $ $",
    "HPERSIST % FIELDS 1 $",
    "XADD % * f $",
    "XADD % * f $ other $",
    "XDEL % @ @ @",
    "XDEL % @",
    "XTRIM % MAXLEN 150",
    "XTRIM % MAXLEN ~ 300",
    "XTRIM % MINID @",
    "XTRIM % MAXLEN 0",
    "XSETID % @",
    "XGROUP CREATE % & 0",
    "XGROUP CREATE % & @",
    "XGROUP SETID % & @",
    "XGROUP DESTROY % &",
    "XGROUP CREATECONSUMER % & ^",
    "XGROUP DELCONSUMER % & ^",
    "XREADGROUP GROUP & ^ COUNT 70 STREAMS % >",
    "XREADGROUP GROUP & ^ COUNT 70 STREAMS % >",
    "XREADGROUP GROUP & ^ COUNT 20 STREAMS % 0",
    "XACK % & @ @ @ @",
    "XACK % & @ @ @ @",
    "XCLAIM % & ^ 0 @ @ @",
    "XCLAIM % & ^ 0 @ @ FORCE",
    "XAUTOCLAIM % & ^ 0 @ COUNT 30",
    "ZADD % # $ # $",
    "ZADD % 1e300 $",
    "ZINCRBY % # $",
    "ZREM % $ $ $",
    "ZPOPMIN % 5",
    "ZPOPMAX % 5",
    "ZREMRANGEBYRANK % 30 40",
    "ZRANGESTORE % % 0 500",
];

/// Commands that modify whole keys.
const KEY_CHANGES: &[&str] = &[
    "DEL %",
    "RENAME % %",
    "COPY % % REPLACE",
    "COPY % % DB 1 REPLACE",
    "PEXPIRE % 40",
    "PERSIST %",
    "EXPIRE % 1000",
];

/// Writes to a long string, and others that a savepoint treats specially.
const SAVEPOINT_CHANGES: &[&str] = &[
    "SETRANGE {w}text 9000 $",
    "SETRANGE {w}text # $",
    "APPEND {w}text $",
    "SETBIT {w}text # 1",
    "BITFIELD {w}text SET i64 # -1 INCRBY u13 #70 #",
    "EXPIRE {w}text #",
    "PERSIST {w}text",
    "PFADD {w}sketch $",
    "PFCOUNT {w}sketch",
    "MOVE % 1",
    "SORT % ALPHA STORE {w}list0",
    "LTRIM % 1 0",
    "ZREMRANGEBYRANK % 0 -1",
    "XADD % @ f $",
];

/// Commands that modify whole databases.
const DB_CHANGES: &[&str] = &["FLUSHDB", "SWAPDB 0 1"];

#[derive(Clone, Debug)]
enum Event {
    Send {
        request: Vec<Vec<u8>>,
    },
    AdvanceClock {
        ms: u64,
    },
    Evict,
    Savepoint {
        requests: Vec<Vec<Vec<u8>>>,
        rolls_back: bool,
    },
    Step {
        records: usize,
        bytes: usize,
    },
}

fn event() -> impl Strategy<Value = Event> {
    let send = |lines: &'static [&'static str]| {
        (
            prop::sample::select(lines),
            0..10usize,
            prop::collection::vec(0..1200usize, 6),
        )
            .prop_map(|(line, keys, elements)| {
                let request = request(line, keys, &elements);
                Event::Send { request }
            })
    };
    let line = prop::sample::select([CHANGES, KEY_CHANGES, SAVEPOINT_CHANGES].concat());
    let any = (line, 0..10usize, prop::collection::vec(0..1200usize, 6))
        .prop_map(|(line, keys, elements)| request(line, keys, &elements));
    let savepoint = (prop::collection::vec(any, 1..60), prop::bool::weighted(0.8));
    prop_oneof![
        8 => savepoint.prop_map(|(requests, rolls_back)| Event::Savepoint { requests, rolls_back }),
        300 => send(CHANGES),
        30 => send(KEY_CHANGES),
        2 => send(DB_CHANGES),
        8 => (0..30u64).prop_map(|ms| Event::AdvanceClock { ms }),
        2 => Just(Event::Evict),
        200 => (1..300usize, prop_oneof![1..2000usize, Just(STEP_BYTES)])
            .prop_map(|(records, bytes)| Event::Step { records, bytes }),
    ]
}

fn entry_id(number: usize) -> Vec<u8> {
    format!("1-{}", number + 1).into_bytes()
}

/// Fills both streams with `len` entries, most of which are delivered to two groups.
fn fill_streams(session: &mut Session, len: usize) {
    for key in 0..2 {
        for number in 0..len {
            let mut args = request("XADD % @ f $", key, &[number, number]);
            if number % 3 == 0 {
                args.extend([b"more".to_vec(), b"x".to_vec()]);
            }
            assert_eq!(session.send(&args)[0], b'$');
        }
        for group in 0..2 {
            session.send(&request("XGROUP CREATE % & 0", key, &[group]));
            for from in (0..len * 3 / 4).step_by(50) {
                session.send(&request(
                    "XREADGROUP GROUP & ^ COUNT 50 STREAMS % >",
                    key,
                    &[group, from / 50],
                ));
            }
        }
    }
}

/// Fills both keys of every other type with about `len` elements.
fn fill(session: &mut Session, len: usize) {
    for (name, step) in [("RPUSH", 1), ("SADD", 1), ("HSET", 2), ("ZADD", 2)] {
        for key in 0..2 {
            for from in (0..len).step_by(100) {
                let mut args = request(&format!("{name} %"), key, &[]);
                for number in from..len.min(from + 100) {
                    match (name, step) {
                        ("ZADD", _) => args.extend([
                            (number * 7919 % 1000).to_string().into_bytes(),
                            element(number),
                        ]),
                        ("HSET", _) => {
                            args.extend([element(number), number.to_string().into_bytes()])
                        }
                        _ => args.push(element(number)),
                    }
                }
                assert_eq!(session.send(&args)[0], b':');
            }
        }
    }
}

/// A running snapshot scan and its expected result.
struct Scan {
    digests: Vec<u64>,
    count: u64,
    clock_ms: u64,
    streams: Vec<Option<Vec<u8>>>,
    out: Vec<u8>,
}

/// The digest of each database. All test keys are in the scanned partition.
fn digests(shard: &Shard, now: u64) -> Vec<u64> {
    (0..DBS).map(|db| shard.digest(Db(db), now)).collect()
}

/// The exact bytes of the streams, because digests omit consumers' seen times.
fn streams(shard: &Shard, now: u64) -> Vec<Option<Vec<u8>>> {
    let keys = (0..2).flat_map(|db| [(db, &b"{w}stream0"[..]), (db, b"{w}stream1")]);
    keys.map(|(db, key)| {
        let mut record = shard.export(Db(db), &shard.key(key), now)?;
        // Ignore the access metadata.
        record[1..4].fill(0);
        Some(record)
    })
    .collect()
}

impl Scan {
    fn begin(session: &mut Session) -> Scan {
        session.with_shard_mut(|shard, now| {
            shard.snapshot_begin(partition(), now);
            let mut count = 0;
            for db in 0..DBS {
                shard.scan_keys(
                    Db(db),
                    shards::shard::Cursor::default(),
                    1000,
                    now,
                    &mut |_| count += 1,
                );
            }
            Scan {
                digests: digests(shard, now),
                count,
                clock_ms: now,
                streams: streams(shard, now),
                out: Vec::new(),
            }
        })
    }

    fn check(self, count: u64, digest: u64) {
        assert_eq!(count, self.count);
        let mut loaded = Shard::new(ShardConfig {
            key_seed: KeySeed::new(3),
            chance_seed: 3,
            db_count: DBS,
        });
        let mut tally = Tally::default();
        let mut left = &self.out[..];
        while let Some(item) = SnapshotItem::take(&mut left).unwrap() {
            if let Some(record) = tally.add(&item).unwrap() {
                loaded.load(&record, None, self.clock_ms).unwrap();
            }
        }
        tally
            .add(&SnapshotItem::SectionEnd {
                partition: partition().0,
                count,
                digest,
            })
            .unwrap();
        assert_eq!(digests(&loaded, self.clock_ms), self.digests);
        assert!(
            streams(&loaded, self.clock_ms) == self.streams,
            "the loaded streams differ"
        );
        loaded.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn snapshot_captures_initial_state(
        len in 200..1200usize,
        events in prop::collection::vec(event(), 50..400)
    ) {
        let mut session = Session::new();
        fill(&mut session, len);
        fill_streams(&mut session, len);
        session.with_shard_mut(|shard, _| {
            shard.set_eviction(shards::Eviction::AllKeysRandom, shards::Lfu::default())
        });
        let mut scan = Scan::begin(&mut session);
        let end = Event::Step {
            records: 100,
            bytes: STEP_BYTES,
        };
        let mut completed = 0;
        for event in events.iter().chain(std::iter::repeat_n(&end, 2000)) {
            session.with_shard_mut(|shard, _| {
                if !shard.defrag_step(100) {
                    shard.defrag_begin();
                }
            });
            match event {
                Event::Send { request } => {
                    session.send(request);
                }
                Event::Savepoint {
                    requests,
                    rolls_back,
                } => {
                    let state = |shard: &Shard, now| (digests(shard, now), streams(shard, now));
                    session.send(&["SETRANGE", "{w}text", "5000", "x"]);
                    let before = session.with_shard(state);
                    let savepoint = session.send_after_savepoint(requests);
                    if *rolls_back {
                        session.with_shard_mut(|shard, now| savepoint.roll_back(shard, now));
                        prop_assert!(
                            session.with_shard(state) == before,
                            "the rollback changed the data"
                        );
                    } else {
                        session.with_shard_mut(|shard, _| savepoint.release(shard));
                    }
                }
                Event::AdvanceClock { ms } => {
                    session.directive(&format!("+{ms}"));
                    session.with_shard_mut(|shard, now| shard.tick(now, 50));
                }
                Event::Evict => session.with_shard_mut(|shard, now| {
                    shard.set_memory_budget(Some(shard.used_bytes() * 31 / 32));
                    shard.make_room(now);
                    shard.set_memory_budget(None);
                }),
                Event::Step { records, bytes } => {
                    match session.with_shard_mut(|shard, _| {
                        shard.snapshot_step(*records, *bytes, &mut scan.out)
                    }) {
                        Step::More => continue,
                        Step::Restart => {}
                        Step::Done { count, digest } => {
                            scan.check(count, digest);
                            completed += 1;
                            prop_assert_eq!(
                                session.with_shard(|shard, _| shard.snapshot_bytes()),
                                0
                            );
                        }
                    }
                    scan = Scan::begin(&mut session);
                    if completed > 2 {
                        break;
                    }
                }
            }
        }
        prop_assert!(completed > 0, "no scan completed");
        session.with_shard_mut(|shard, _| shard.snapshot_abort());
        session.tick_until_idle();
        session.with_shard(|shard, _| shard.check());
    }
}

/// However large a collection is, a step stays within its budget and a write forces only the
/// changed part to be serialized.
#[test]
fn work_is_independent_of_collection_size() {
    const LEN: usize = 6_000;
    for (kind, change) in [
        ("list", "LSET % # x"),
        ("set", "SREM % $"),
        ("hash", "HSET % $ x"),
        ("hash", "HEXPIRE % 1000 FIELDS 1 $"),
        ("zset", "ZADD % 5 $"),
        ("stream", "XDEL % @"),
        ("stream", "XACK % g0 @"),
        ("stream", "XADD % * f $"),
    ] {
        for (removal, is_scanning) in [
            ("DEL %", false),
            ("DEL %", true),
            ("RENAME % %", true),
            ("SET % x", true),
            ("PEXPIRE % 1", true),
        ] {
            let mut session = Session::new();
            if kind == "stream" {
                fill_streams(&mut session, LEN)
            } else {
                fill(&mut session, LEN)
            }
            let numbered = |line: &str, number| {
                let mut args = request(line, 0, &[number]);
                args.iter_mut()
                    .filter(|argument| argument.starts_with(b"{w}"))
                    .for_each(|argument| {
                        *argument =
                            [b"{w}", kind.as_bytes(), &argument[argument.len() - 1..]].concat();
                    });
                args
            };
            let mut scan = Scan::begin(&mut session);
            let mut step = |session: &mut Session| {
                let before = scan.out.len();
                let step = session.with_shard_mut(|shard, _| {
                    shard.snapshot_step(STEP_RECORDS, STEP_BYTES, &mut scan.out)
                });
                // A list node is serialized whole: 4 KiB of elements, each with one more byte in
                // the record.
                let limit = STEP_BYTES + 3 * 5100;
                assert!(
                    scan.out.len() - before < limit,
                    "{} bytes in one step",
                    scan.out.len() - before
                );
                step
            };
            if is_scanning {
                (0..12).for_each(|_| assert_eq!(step(&mut session), Step::More));
            }
            let buffered =
                |session: &Session| session.with_shard(|shard, _| shard.snapshot_bytes());
            for number in 0..100 {
                let before = buffered(&session);
                session.send(&numbered(change, 1000 + 45 * number));
                let growth = buffered(&session) - before;
                assert!(
                    growth < 2 * 5100,
                    "{kind}: {change} serialized {growth} bytes"
                );
            }
            let before = buffered(&session);
            session.send(&numbered(removal, 0));
            session.directive("+10");
            session.with_shard_mut(|shard, now| shard.tick(now, 100));
            assert!(
                buffered(&session) < before + 1000,
                "{kind}: {removal} serialized {} bytes",
                buffered(&session) - before
            );
            let mut steps = 0;
            let (count, digest) = loop {
                steps += 1;
                if let Step::Done { count, digest } = step(&mut session) {
                    break (count, digest);
                }
            };
            assert!(steps > LEN / STEP_RECORDS, "{steps} steps");
            scan.check(count, digest);
        }
    }
}

/// An aborted scan releases its memory.
#[test]
fn aborted_scan_releases_memory() {
    let mut session = Session::new();
    let empty = session.with_shard(|shard, _| shard.used_bytes());
    fill(&mut session, 2000);
    fill_streams(&mut session, 2000);
    for _ in 0..3 {
        let mut scan = Scan::begin(&mut session);
        for _ in 0..20 {
            let step = session.with_shard_mut(|shard, _| {
                shard.snapshot_step(STEP_RECORDS, STEP_BYTES, &mut scan.out)
            });
            assert_eq!(step, Step::More);
        }
        for number in 0..400 {
            for line in [
                "LSET % # x",
                "SADD % $",
                "HSET % $ y",
                "HEXPIRE % 1000 FIELDS 1 $",
                "ZADD % 5 $",
                "XDEL % @",
                "XACK % g1 @",
            ] {
                session.send(&request(line, number, &[600 + number]));
            }
        }
        session.send(&request("XGROUP DESTROY % g0", 0, &[]));
        session.send(&request("XTRIM % MAXLEN 900", 0, &[]));
        session.with_shard_mut(|shard, _| shard.snapshot_abort());
        session.with_shard(|shard, _| shard.check());
    }
    let mut scan = Scan::begin(&mut session);
    for key in 0..2 {
        for keys in 0..5 {
            assert_eq!(
                session.send(&request("DEL %", 2 * keys + key, &[])),
                b":1\r\n"
            );
        }
    }
    session.tick_until_idle();
    assert!(
        session.with_shard(|shard, _| shard.used_bytes()) > 100_000,
        "deleted data must be retained until it is serialized"
    );
    let (count, digest) = loop {
        let step = session.with_shard_mut(|shard, _| {
            shard.snapshot_step(STEP_RECORDS, STEP_BYTES, &mut scan.out)
        });
        if let Step::Done { count, digest } = step {
            break (count, digest);
        }
    };
    scan.check(count, digest);
    session.tick_until_idle();
    let left = session.with_shard(|shard, _| shard.used_bytes());
    assert!(left <= empty + 100_000, "{left} bytes instead of {empty}");
}
