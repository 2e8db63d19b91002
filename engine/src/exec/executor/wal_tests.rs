//! Tests that logged entries reproduce exactly what the commands did.

use crate::exec::executor::{Executor, TimingBatch};
use crate::txn::locks::KeyLocks;
use base::request::{Job, TxnId};
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::MonotonicNs;
use persistence::wal::buffer::{PartTag, Payload, WalBuffer};
use proptest::prelude::*;
use shards::command::properties::properties_of;
use shards::command::{COMMANDS_BY_NUMBER, Resolved, find, keys_of, resolve};
use shards::wal::{Body, FeatureLevel, FrameFlags, FrameHeader, Lsn, PartMode, entries};
use shards::{Db, KeySeed, PartitionId, Shard, ShardConfig, Slot};
use std::sync::Arc;
use telemetry::latency::LatencyMonitor;
use telemetry::metrics::Metrics;
use telemetry::slowlog::Slowlog;
use wire::{Args, Proto, Span, split_words};

const CLOCK: u64 = 1_700_000_000_000;

fn shard(seed: u64) -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(seed),
        chance_seed: seed,
        db_count: 4,
    })
}

/// An executor whose WAL buffer is open with this policy.
fn executor(policy: &str) -> Executor {
    let mut journal = WalBuffer::default();
    journal.set_durability_policy(policy.parse().expect("a valid policy"));
    journal.open(0);
    Executor {
        shard: shard(1),
        journal,
        effects: crate::psync::primary::Effects::default(),
        turnstile: persistence::scan_lock::ScanLock::default(),
        depends: Lsn(0),
        holds: KeyLocks::default(),
        granted: false,
        may_wait: false,
        streak: TimingBatch::default(),
        metrics: Metrics::default(),
        slowlog: Slowlog::new(CoreId(0), Arc::default()),
        latency: LatencyMonitor::default(),
        heat: Default::default(),
        tracer: Default::default(),
        noticed: None,
        notices_next: false,
        times_requests: false,
        slow_ns: u64::MAX,
        notices: Default::default(),
        settings: Settings::default().into(),
        quotas: Default::default(),
    }
}

/// Runs a command and returns the LSN that its reply waits for.
fn run(executor: &mut Executor, db: u16, line: &str, now: u64) -> Lsn {
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    let mut out = Vec::new();
    for argument in split_words(line.as_bytes()).expect("balanced quotes") {
        spans.push(Span {
            start: bytes.len() as u32,
            len: argument.len() as u32,
        });
        bytes.extend_from_slice(&argument);
    }
    let args = Args::new(&bytes, &spans);
    let Resolved::Command(command) = resolve(args) else {
        panic!("{line} is a command")
    };
    let index = keys_of(COMMANDS_BY_NUMBER[usize::from(command)], args).next();
    let key = executor
        .shard
        .key(index.map_or(b"", |index| args.get(index)));
    let job = Job {
        command,
        args,
        key,
        db: Db(db),
        proto: Proto::Resp2,
        now,
        no_touch: false,
    };
    executor.run(&job, &mut out, 0, || 0);
    executor.take_depends()
}

fn header(payload: &Payload) -> FrameHeader {
    FrameHeader {
        at: 0,
        first_lsn: payload.first,
        synced_lsn: Lsn(0),
        clock_ms: payload.clock_ms,
        entry_count: payload.count,
        stored_bytes: 0,
        raw_bytes: 0,
        flags: FrameFlags::ENTRIES,
        key_number: 0,
    }
}

/// Takes all buffered entries as text, each prefixed with its LSN.
fn take_logged(journal: &mut WalBuffer) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(payload) = journal.take_payload() {
        for entry in entries(&payload.bytes, &header(&payload)) {
            let (lsn, entry) = entry.expect("a valid entry");
            let body = match entry.body {
                Body::Command(arguments) => arguments
                    .iter()
                    .map(String::from_utf8_lossy)
                    .collect::<Vec<_>>()
                    .join(" "),
                Body::Store { key, record } => {
                    format!(
                        "{} {}",
                        if record.is_some() { "store" } else { "remove" },
                        String::from_utf8_lossy(key)
                    )
                }
                Body::Evict { key } => format!("evict {}", String::from_utf8_lossy(key)),
                Body::StoreChange { .. } => "store change".to_owned(),
                Body::Tick => "tick".to_owned(),
                Body::Cut(_) => "cut".to_owned(),
            };
            let part = entry
                .part
                .map_or(String::new(), |part| format!(" part {}", part.number));
            all.push(format!(
                "{} {body}{}{part}",
                lsn.0,
                if entry.in_group { " &" } else { "" }
            ));
        }
    }
    all
}

#[test]
fn no_op_commands_are_not_logged() {
    let mut executor = executor("batch");
    for line in [
        "GET a",
        "SET a 1",
        "SETNX a 2",
        "DEL b",
        "EXPIRE b 10",
        "PERSIST a",
        "DBSIZE",
        "APPEND a 2",
    ] {
        run(&mut executor, 0, line, CLOCK);
    }
    assert_eq!(
        take_logged(&mut executor.journal),
        ["1 SET a 1", "2 APPEND a 2"]
    );
}

#[test]
fn transcript_starts_at_the_wal_clock() {
    let mut executor = executor("batch");
    run(&mut executor, 0, "SET a 1", 1_000_000);
    assert_eq!(
        executor.journal.transcript().clock_ms(),
        executor.journal.clock_ms()
    );
}

#[test]
fn a_command_on_several_partitions_is_one_group() {
    let mut executor = executor("batch");
    run(&mut executor, 0, "MSET {a}1 x {b}1 y {a}2 z", CLOCK);
    run(&mut executor, 0, "RENAME {a}1 {b}2", CLOCK);
    run(&mut executor, 0, "RENAME {a}2 {a}3", CLOCK);
    run(&mut executor, 0, "DEL {a}3 {b}1 {b}2", CLOCK);
    run(&mut executor, 0, "FLUSHALL", CLOCK);
    let partition = |tag: &[u8]| PartitionId::of(Slot::of(tag));
    assert!(partition(b"b") < partition(b"a"));
    assert_eq!(
        take_logged(&mut executor.journal),
        [
            "1 MSET {b}1 y &",
            "2 MSET {a}1 x {a}2 z",
            "3 remove {a}1 &",
            "4 store {b}2",
            "5 RENAME {a}2 {a}3",
            "6 DEL {b}1 {b}2 &",
            "7 DEL {a}3",
            "8 FLUSHALL"
        ]
    );
}

#[test]
fn oversized_writes_are_rejected_before_execution() {
    let mut executor = executor("batch");
    executor.journal.limit_command_bytes(3 << 20);
    run(
        &mut executor,
        0,
        &format!("SET {{a}}1 {}", "x".repeat(2 << 20)),
        CLOCK,
    );
    run(
        &mut executor,
        0,
        &format!("SADD {{a}}s {}", "x".repeat(2 << 20)),
        CLOCK,
    );
    run(
        &mut executor,
        0,
        &format!("SADD {{c}}s {}", "y".repeat(2 << 20)),
        CLOCK,
    );
    take_logged(&mut executor.journal);
    run(&mut executor, 0, "SUNIONSTORE u {a}s {c}s", CLOCK);
    assert!(take_logged(&mut executor.journal).is_empty());
    run(&mut executor, 0, "RENAME {a}1 {a}2", CLOCK);
    executor.begin_group();
    run(&mut executor, 0, "SUNIONSTORE b {a}s", CLOCK);
    run(&mut executor, 0, "SUNIONSTORE c {a}s", CLOCK);
    run(&mut executor, 0, "COPY {a}2 {a}3", CLOCK);
    executor.end_group(CLOCK);
    assert_eq!(
        take_logged(&mut executor.journal),
        ["4 RENAME {a}1 {a}2", "5 store b &", "6 COPY {a}2 {a}3"]
    );
    assert_eq!(
        executor
            .metrics
            .commands
            .iter()
            .map(|counts| counts.rejected)
            .sum::<u64>(),
        2
    );
}

#[test]
fn collection_effects_are_logged_per_partition() {
    let mut executor = executor("batch");
    for line in [
        "RPUSH {a}l 1 2",
        "LMOVE {a}l {b}l RIGHT LEFT",
        "LMPOP 2 {b}l {a}l LEFT COUNT 9",
        "SADD {a}s m",
        "SMOVE {a}s {b}s m",
        "SPOP {b}s",
        "ZUNIONSTORE {a}z 1 {b}s",
        "GEOADD {a}g 1 2 m",
        "ZUNIONSTORE {b}z 1 {a}g",
        "GEORADIUS {a}g 1 2 9 km STORE {b}x",
        "GEORADIUS {a}g 1 2 9 km",
        "HINCRBYFLOAT {a}h f 1.5",
    ] {
        run(&mut executor, 0, line, CLOCK);
    }
    assert_eq!(
        take_logged(&mut executor.journal),
        [
            "1 RPUSH {a}l 1 2",
            "2 RPOP {a}l &",
            "3 LPUSH {b}l 2",
            "4 LPOP {b}l 9",
            "5 SADD {a}s m",
            "6 SREM {a}s m &",
            "7 SADD {b}s m",
            "8 DEL {b}s",
            "9 GEOADD {a}g 1 2 m",
            "10 store {b}z",
            "11 store {b}x",
            "12 HSET {a}h f 1.5"
        ]
    );
}

#[test]
fn part_tags_every_entry_and_is_logged_even_if_empty() {
    let mut executor = executor("batch");
    let tag = |number| PartTag {
        joint: TxnId {
            core: CoreId(1),
            number,
        },
        mode: PartMode::Held,
        participants: [CoreId(0), CoreId(1)].as_slice().into(),
        line: 0,
    };
    executor.journal.begin_part(tag(7));
    run(&mut executor, 0, "MSET {a}1 x {b}1 y", CLOCK);
    assert_eq!(executor.journal.end_part(CLOCK), Lsn(2));
    executor.journal.begin_part(tag(8));
    run(&mut executor, 0, "DEL none", CLOCK);
    assert_eq!(executor.journal.end_part(CLOCK), Lsn(3));
    run(&mut executor, 0, "SET c z", CLOCK);
    assert_eq!(
        take_logged(&mut executor.journal),
        [
            "1 MSET {b}1 y & part 7",
            "2 MSET {a}1 x part 7",
            "3 tick part 8",
            "4 SET c z"
        ]
    );
}

#[test]
fn synced_part_is_uncommitted_until_a_barrier() {
    let mut executor = executor("periodic:40");
    let cut = |executor: &mut Executor, number| {
        let txn = TxnId {
            core: CoreId(1),
            number,
        };
        let participants = [CoreId(0), CoreId(1)].as_slice().into();
        executor.journal.begin_part(PartTag {
            joint: txn,
            mode: PartMode::Cut,
            participants,
            line: 0,
        });
        run(executor, 0, "SET a 1", CLOCK);
        executor.journal.end_part(CLOCK)
    };
    run(&mut executor, 0, "SET a 1", CLOCK);
    executor.journal.begin_iteration(MonotonicNs(1_000_000));
    assert_eq!(
        (cut(&mut executor, 7), executor.journal.barrier_due()),
        (Lsn(2), Some(MonotonicNs(16_000_000)))
    );
    run(&mut executor, 0, "SET b 1", CLOCK);
    executor.journal.take_payload().expect("three entries");
    executor.journal.note_synced(Lsn(3));
    assert_eq!(
        (executor.journal.synced(), executor.journal.safe()),
        (Lsn(3), Lsn(1))
    );

    // Everything is synced locally but still overdue, because another core's part may be missing.
    executor.journal.begin_iteration(MonotonicNs(41_000_000));
    assert_eq!(run(&mut executor, 0, "SET b 2", CLOCK), Lsn(4));

    // A barrier does not commit the parts after it.
    assert_eq!(executor.journal.place_barrier(), Some(Lsn(4)));
    assert_eq!(cut(&mut executor, 8), Lsn(5));
    executor.journal.note_synced(Lsn(5));
    assert_eq!(executor.journal.safe(), Lsn(1));
    executor.journal.complete_barrier();
    assert_eq!(
        (executor.journal.safe(), executor.journal.has_open_cut()),
        (Lsn(4), true)
    );
    assert_eq!(executor.journal.place_barrier(), Some(Lsn(5)));
    executor.journal.complete_barrier();
    assert_eq!(
        (
            executor.journal.safe(),
            executor.journal.barrier_due(),
            executor.journal.place_barrier()
        ),
        (Lsn(5), None, None)
    );
}

#[test]
fn stronger_level_waits_for_uncommitted_parts() {
    let mut executor = executor("periodic:40");
    let txn = TxnId {
        core: CoreId(1),
        number: 1,
    };
    let participants = [CoreId(0), CoreId(1)].as_slice().into();
    executor.journal.begin_part(PartTag {
        joint: txn,
        mode: PartMode::Cut,
        participants,
        line: 0,
    });
    run(&mut executor, 0, "SET a 1", CLOCK);
    executor.journal.end_part(CLOCK);
    executor
        .journal
        .set_durability_policy("batch".parse().expect("a valid policy"));
    assert_eq!(run(&mut executor, 0, "SET b 1", CLOCK), Lsn(2));
    executor.journal.take_payload().expect("two entries");
    executor.journal.note_synced(Lsn(2));
    assert_eq!(
        run(&mut executor, 0, "GET b", CLOCK),
        Lsn(2),
        "synced, but truncated if another part is missing"
    );
    assert_eq!(
        executor.journal.barrier_due(),
        Some(MonotonicNs(0)),
        "a reply is waiting"
    );
}

#[test]
fn reply_waits_for_the_writes_it_reveals() {
    let mut executor = executor("batch");
    assert_eq!(run(&mut executor, 0, "GET a", CLOCK), Lsn(0));
    assert_eq!(run(&mut executor, 0, "SET a 1", CLOCK), Lsn(1));
    assert_eq!(run(&mut executor, 0, "SET b 1", CLOCK), Lsn(2));
    assert_eq!(run(&mut executor, 0, "GET a", CLOCK), Lsn(1));
    assert_eq!(
        run(&mut executor, 0, "SETNX a 2", CLOCK),
        Lsn(1),
        "the reply reveals the existing value"
    );
    assert_eq!(run(&mut executor, 0, "MGET none a b", CLOCK), Lsn(2));
    assert_eq!(run(&mut executor, 0, "DBSIZE", CLOCK), Lsn(2));
    assert_eq!(executor.journal.taken(), Lsn(0));
    executor.journal.take_payload().expect("two entries");
    assert_eq!(executor.journal.taken(), Lsn(2));
    executor.journal.note_synced(Lsn(1));
    assert_eq!(run(&mut executor, 0, "GET a", CLOCK), Lsn(0));
    assert_eq!(run(&mut executor, 0, "GET b", CLOCK), Lsn(2));
    assert_eq!(run(&mut executor, 0, "FLUSHALL", CLOCK), Lsn(3));
    assert_eq!(
        run(&mut executor, 0, "GET other", CLOCK),
        Lsn(3),
        "the flush may have deleted it"
    );
}

#[test]
fn level_limits_how_far_replies_run_ahead_of_sync() {
    let depends = |policy: &str, count: u64| {
        let mut executor = executor(policy);
        (0..count)
            .map(|_| run(&mut executor, 0, "SET a 1", CLOCK))
            .last()
            .expect("at least one")
    };
    assert_eq!(depends("every:3", 2), Lsn(0));
    assert_eq!(depends("every:3", 3), Lsn(1));
    assert_eq!(depends("periodic:10", 9), Lsn(0));
    assert_eq!(depends("none", 9), Lsn(0));
    assert_eq!(depends("none 1=batch", 9), Lsn(0));
    let mut late = executor("periodic:10");
    run(&mut late, 0, "SET a 1", CLOCK);
    late.journal.begin_iteration(MonotonicNs(9_999_999));
    assert_eq!(run(&mut late, 0, "SET a 2", CLOCK), Lsn(0));
    late.journal.begin_iteration(MonotonicNs(10_000_000));
    assert_eq!(run(&mut late, 0, "SET a 3", CLOCK), Lsn(3));
    assert_eq!(
        run(&mut late, 0, "GET a", CLOCK),
        Lsn(0),
        "reads do not wait"
    );
}

#[test]
fn only_logged_namespaces_produce_entries() {
    let mut executor = executor("none 1=batch");
    for (db, line) in [
        (0, "SET a 1"),
        (1, "SET b 1"),
        (1, "MOVE b 0"),
        (0, "MOVE a 1"),
        (1, "COPY a c DB 0"),
        (0, "COPY c d DB 1"),
        (0, "DEL c"),
        (1, "DEL a"),
    ] {
        run(&mut executor, db, line, CLOCK);
    }
    assert_eq!(
        take_logged(&mut executor.journal),
        [
            "1 SET b 1",
            "2 remove b",
            "3 store a",
            "4 store d",
            "5 DEL a"
        ]
    );
}

fn line() -> impl Strategy<Value = String> {
    let key = || prop::sample::select(vec!["a", "b", "c", "{a}2", "{b}2"]);
    prop_oneof![
        (key(), 0..100u32).prop_map(|(key, value)| format!("SET {key} {value}")),
        (key(), 1..400u32).prop_map(|(key, ms)| format!("SET {key} brief PX {ms}")),
        (key(), 1..400u32).prop_map(|(key, ms)| format!("PEXPIRE {key} {ms}")),
        key().prop_map(|key| format!("APPEND {key} x")),
        key().prop_map(|key| format!("GETDEL {key}")),
        key().prop_map(|key| format!("GET {key}")),
        (key(), key(), key()).prop_map(|(a, b, c)| format!("MSET {a} 1 {b} 2 {c} 3")),
        (key(), key()).prop_map(|(a, b)| format!("MSETNX {a} 1 {b} 2")),
        (key(), key(), key()).prop_map(|(a, b, c)| format!("DEL {a} {b} {c}")),
        (key(), key()).prop_map(|(a, b)| format!("RENAME {a} {b}")),
        (key(), key(), 0..4u16).prop_map(|(a, b, db)| format!("COPY {a} {b} DB {db} REPLACE")),
        (key(), 0..4u16).prop_map(|(a, db)| format!("MOVE {a} {db}")),
        (key(), key(), key()).prop_map(|(a, b, c)| format!("BITOP XOR {a} {b} {c}")),
        (0..4u16, 0..4u16).prop_map(|(a, b)| format!("SWAPDB {a} {b}")),
        Just("FLUSHDB".to_owned()),
    ]
}

proptest! {
    #[test]
    fn replay_reproduces_the_data(
        lines in prop::collection::vec((0..4u16, line(), 0..50u64), 1..80)
    ) {
        let mut executor = executor("batch");
        let mut now = CLOCK;
        for (db, line, ms) in &lines {
            now += ms;
            run(&mut executor, *db, line, now);
        }
        let mut again = shard(2);
        let mut last = Lsn(0);
        let mut clock = 0;
        while let Some(payload) = executor.journal.take_payload() {
            for entry in entries(&payload.bytes, &header(&payload)) {
                let (lsn, entry) = entry.expect("a valid entry");
                prop_assert_eq!(lsn, Lsn(last.0 + 1));
                prop_assert!(entry.clock_ms >= clock && entry.part.is_none());
                last = lsn;
                clock = entry.clock_ms;
                again.replay(&entry, &|_| true).expect("a valid entry");
            }
        }
        prop_assert_eq!(last, executor.journal.last());
        for db in (0..4).map(Db) {
            prop_assert_eq!(
                again.digest(db, now),
                executor.shard.digest(db, now),
                "namespace {}",
                db.0
            );
        }
    }
}

#[test]
fn barrier_framing_separates_the_entries_that_need_a_barrier() {
    let mut executor = executor("periodic:40");
    executor.journal.set_barrier_framing(0);
    for number in 0..2 {
        run(&mut executor, 0, "SET a 1", CLOCK);
        let txn = TxnId {
            core: CoreId(1),
            number,
        };
        let participants = [CoreId(0), CoreId(1)].into();
        executor.journal.begin_part(PartTag {
            joint: txn,
            mode: PartMode::Cut,
            participants,
            line: 0,
        });
        executor.journal.end_part(CLOCK);
        run(&mut executor, 0, "SET b 1", CLOCK);
        if number == 0 {
            executor.journal.place_barrier();
        }
    }
    let wal = &mut executor.journal;
    let frames: Vec<_> = std::iter::from_fn(|| {
        wal.take_payload()
            .map(|frame| (frame.first.0, wal.barrier_for(frame.first)))
    })
    .collect();
    assert_eq!(frames, [(1, None), (2, Some(1)), (4, None), (5, Some(2))]);
    assert_eq!(
        (wal.take_barriers(), wal.has_new_barriers()),
        (vec![(1, Lsn(3))], false)
    );
    assert_eq!(
        (wal.needs_barrier_from(), wal.barrier_due()),
        (Some(Lsn(5)), Some(MonotonicNs(0)))
    );
}

#[test]
fn writes_above_the_feature_level_are_refused() {
    let mut executor = executor("batch");
    let required = properties_of(find(b"set").expect("a command").0).level;
    executor
        .shard
        .stores()
        .level()
        .set(FeatureLevel(required.0 - 1));
    assert_eq!(
        (
            run(&mut executor, 0, "SET a 1", CLOCK),
            executor.shard.len(Db(0))
        ),
        (Lsn(0), 0)
    );
    executor.shard.stores().level().set(required);
    assert_eq!(
        (
            run(&mut executor, 0, "SET a 1", CLOCK),
            executor.shard.len(Db(0))
        ),
        (Lsn(1), 1)
    );
}
