//! Tests for the exact commands that writes are propagated as.

use super::*;
use crate::exec::executor::{Executor, TimingBatch};
use crate::txn::locks::KeyLocks;
use base::slot_map::CoreId;
use config::settings::Settings;
use persistence::scan_lock::ScanLock;
use persistence::wal::buffer::WalBuffer;
use shards::command::{COMMANDS_BY_NUMBER, Resolved, keys_of, resolve};
use shards::wal::Lsn;
use shards::{KeySeed, PartitionId, ShardConfig, Slot};
use std::sync::Arc;
use telemetry::latency::LatencyMonitor;
use telemetry::metrics::Metrics;
use telemetry::slowlog::Slowlog;
use wire::{Proto, Span, split_words};

const NOW: u64 = 1_700_000_000_000;

/// A single-core executor with propagation enabled and no full sync in progress.
fn executor() -> Executor {
    let mut executor = Executor {
        shard: Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 4,
        }),
        journal: WalBuffer::default(),
        effects: Effects::default(),
        turnstile: ScanLock::default(),
        granted: false,
        may_wait: false,
        streak: TimingBatch::default(),
        depends: Lsn(0),
        holds: KeyLocks::default(),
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
    };
    executor.shard.note_expired(true);
    executor.effects.prepare(1, 0);
    executor.effects.end_scan();
    propagated(&mut executor);
    executor
}

/// Runs a command line in a database, `after_ms` after [`NOW`].
fn run(executor: &mut Executor, db: u16, line: &str, after_ms: u64) {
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
        now: NOW + after_ms,
        no_touch: false,
    };
    executor.run(&job, &mut out, 0, || 0);
}

/// Takes everything propagated since the last call, with commands separated by semicolons.
fn propagated(executor: &mut Executor) -> String {
    let mut text = String::new();
    for piece in executor.effects.take() {
        let (Piece::Commands(chunk) | Piece::Everywhere { chunk, .. }) = piece else {
            text += &format!("{piece:?}; ");
            continue;
        };
        text += &format!("[{}] ", chunk.first.0);
        let bytes = String::from_utf8(chunk.bytes).expect("text");
        let mut lines = bytes.split("\r\n");
        while let Some(count) = lines.next().and_then(|head| head.strip_prefix('*')) {
            let arguments: Vec<&str> = (0..count.parse().expect("a number"))
                .filter_map(|_| lines.nth(1))
                .collect();
            text += &(arguments.join(" ") + "; ");
        }
    }
    text
}

#[track_caller]
fn check(executor: &mut Executor, db: u16, line: &str, expected: &str) {
    run(executor, db, line, 0);
    let got = propagated(executor)
        .replace(&(NOW + 50).to_string(), "<soon>")
        .replace(&(NOW + 60_000).to_string(), "<later>");
    assert_eq!(got.trim_end_matches("; "), expected, "{line}");
}

#[test]
fn time_dependent_and_nonstandard_commands_propagate_their_result() {
    let mut executor = executor();
    for (line, expected) in [
        ("SET a 1", "[0] SET a 1"),
        ("GET a", ""),
        ("SET a 2 PX 50", "[0] SET a 2 PXAT <soon>"),
        ("SET a 3 NX", ""),
        ("SET a 3 KEEPTTL", "[0] SET a 3 PXAT <soon>"),
        ("SET a 4 IFEQ 9", ""),
        ("SET a 4 IFEQ 3", "[0] SET a 4"),
        ("INCR a", "[0] INCR a"),
        ("INCRBYFLOAT a 0.5", "[0] SET a 5.5"),
        ("EXPIRE a 60", "[0] PEXPIREAT a <later>"),
        ("GETEX a PERSIST", "[0] PERSIST a"),
        ("PERSIST a", ""),
        ("APPEND a x", "[0] APPEND a x"),
        ("SETRANGE a 2 yy", "[0] SETRANGE a 2 yy"),
        ("DELIFEQ a no", ""),
        ("DELIFEQ a 5.yyx", ""),
        ("RENAME a b", "[0] MULTI; DEL a; SET b 5.yy; EXEC"),
        ("COPY b c DB 2", "[2] SET c 5.yy"),
        ("MOVE b 3", "[0] MULTI; DEL b; SELECT 3; SET b 5.yy; EXEC"),
        ("MSET k 1 l 2", "[0] MSET k 1 l 2"),
        ("MSETNX k 1 m 2", ""),
        ("MSETNX m 1 n 2", "[0] MULTI; SET m 1; SET n 2; EXEC"),
        ("DEL k nothing", "[0] DEL k nothing"),
        ("DEL nothing", ""),
        ("PEXPIRE l -1", "[0] DEL l"),
        ("SETBIT bits 1 1", "[0] SETBIT bits 1 1"),
        ("BITOP AND m m n", "[0] SET m 0"),
        ("GETDEL m", "[0] DEL m"),
        ("SWAPDB 0 1", "[0] SWAPDB 0 1"),
        ("FLUSHALL ASYNC", "[0] FLUSHALL ASYNC"),
    ] {
        check(&mut executor, 0, line, expected);
    }
}

#[test]
fn field_expiry_is_propagated_outside_transactions() {
    let mut executor = executor();
    for (line, expected) in [
        ("HSET h a 1 b 2 c 3", "[0] HSET h a 1 b 2 c 3"),
        (
            "HEXPIRE h 60 FIELDS 3 a b x",
            "[0] HPEXPIREAT h <later> FIELDS 2 a b",
        ),
        (
            "HPEXPIRE h 50 NX FIELDS 2 a c",
            "[0] HPEXPIREAT h <soon> FIELDS 1 c",
        ),
        ("HEXPIRE h 60 NX FIELDS 1 a", ""),
        ("HPERSIST h FIELDS 1 b", "[0] HPERSIST h FIELDS 1 b"),
        ("HINCRBY h a 1", "[0] HINCRBY h a 1"),
        (
            "HINCRBYFLOAT h a 0.5",
            "[0] HSET h a 2.5; HPEXPIREAT h <later> FIELDS 1 a",
        ),
        (
            "HSETEX h EX 60 FIELDS 2 d 4 e 5",
            "[0] HSET h d 4 e 5; HPEXPIREAT h <later> FIELDS 2 d e",
        ),
        (
            "HSETEX h KEEPTTL FIELDS 2 d 4 b 5",
            "[0] HSET h d 4 b 5; HPEXPIREAT h <later> FIELDS 1 d",
        ),
        ("HGETEX h FIELDS 1 a", ""),
        ("HGETEX h PERSIST FIELDS 2 a b", "[0] HPERSIST h FIELDS 1 a"),
        ("HGETDEL h FIELDS 3 a b x", "[0] HDEL h a b"),
        ("HEXPIRE h 0 FIELDS 1 e", "[0] HDEL h e"),
        (
            "RENAME h i",
            "[0] MULTI; DEL h; DEL i; HSET i c 3 d 4; EXEC; HPEXPIREAT i <soon> FIELDS 1 c; \
             HPEXPIREAT i <later> FIELDS 1 d",
        ),
    ] {
        check(&mut executor, 0, line, expected);
    }
    // In a transaction, the resulting expiry times follow `EXEC`.
    executor.effects.begin_group();
    for line in [
        "HPEXPIRE i 50 FIELDS 1 d",
        "HSET i d 5 e 6 f 7",
        "HEXPIRE i 60 FIELDS 3 d e f",
        "HPERSIST i FIELDS 1 e",
        "HDEL i f",
    ] {
        run(&mut executor, 0, line, 0);
    }
    executor.effects.end_group(&executor.shard, NOW);
    let later = NOW + 60_000;
    let expected = format!(
        "[0] MULTI; HSET i d 5 e 6 f 7; HDEL i f; EXEC; HPEXPIREAT i {later} FIELDS 1 d; HPERSIST \
         i FIELDS 1 e; "
    );
    assert_eq!(propagated(&mut executor), expected);
    // An expired field is propagated as `HDEL`, for both lazy and active expiry.
    run(&mut executor, 0, "HINCRBY i c 1", 50);
    assert_eq!(propagated(&mut executor), "[0] HDEL i c; HINCRBY i c 1; ");
    executor.shard.tick(NOW + 60_000, 100);
    executor.report_removals(NOW + 60_000);
    assert_eq!(propagated(&mut executor), "[0] HDEL i d; ");
}

#[test]
fn expiry_is_propagated_before_the_next_write_to_the_key() {
    let mut executor = executor();
    for line in ["SET a 1 PX 10", "SET b 1 PX 10", "SET c 1 PX 10"] {
        run(&mut executor, 1, line, 0);
    }
    propagated(&mut executor);
    run(&mut executor, 1, "APPEND a x", 20);
    run(&mut executor, 1, "GET b", 20);
    executor.shard.tick(NOW + 20, 100);
    executor.report_removals(NOW + 20);
    assert_eq!(
        propagated(&mut executor),
        "[1] DEL a; APPEND a x; DEL b; DEL c; "
    );
}

#[test]
fn writes_to_unscanned_partitions_propagate_the_resulting_value() {
    let mut executor = executor();
    let long = "l".repeat(VALUE_BYTES_LONG);
    run(&mut executor, 0, &format!("SET long {long}"), 0);
    propagated(&mut executor);
    executor.effects.prepare(2, 0);
    check(&mut executor, 0, "INCR n", "Prepared(2); [0] SET n 1");
    // Until the replica's stream starts, no propagated value counts as known to it.
    check(
        &mut executor,
        0,
        "APPEND long x",
        &format!("[0] SET long {long}x"),
    );
    check(
        &mut executor,
        0,
        "APPEND long x",
        &format!("[0] SET long {long}xx"),
    );
    executor.effects.note_stream_started();
    check(&mut executor, 0, "INCR n", "[0] SET n 2");
    check(
        &mut executor,
        0,
        "APPEND long x",
        &format!("[0] SET long {long}xxx"),
    );
    check(&mut executor, 0, "APPEND long y", "[0] APPEND long y");
    check(
        &mut executor,
        0,
        "EXPIRE long 60",
        "[0] PEXPIREAT long <later>",
    );
    let PartitionId(partition) = PartitionId::of(Slot::of(b"n"));
    executor.effects.note_scanned(partition - 1);
    check(&mut executor, 0, "INCR n", "[0] SET n 3");
    executor.effects.note_scanned(partition);
    check(&mut executor, 0, "INCR n", "[0] INCR n");
    executor.effects.end_scan();
    check(&mut executor, 0, "DECR n", "[0] DECR n");
}

#[test]
fn field_expiry_in_an_unscanned_partition_rewrites_the_hash() {
    let mut executor = executor();
    let fields: String = (0..5000).map(|number| format!(" f{number} v")).collect();
    for line in [
        "HSET small a 1 b 2",
        "HPEXPIRE small 50 FIELDS 1 a",
        &format!("HSET large{fields}"),
        "HPEXPIRE large 90 FIELDS 2 f7 f8",
    ] {
        run(&mut executor, 0, line, 0);
    }
    executor.effects.prepare(2, 0);
    propagated(&mut executor);
    let mut propagated_at = |after_ms: u64| {
        executor.shard.tick(NOW + after_ms, 100);
        executor.report_removals(NOW + after_ms);
        propagated(&mut executor)
    };
    // The snapshot may hold a string for a key that is still a hash here.
    assert_eq!(
        propagated_at(50),
        "[0] MULTI; DEL small; HSET small b 2; EXEC; "
    );
    // The same applies to a large hash. It is rewritten once, however many fields expired.
    let sent = propagated_at(90);
    assert!(
        sent.starts_with("[0] MULTI; DEL large; HSET large ")
            && sent.ends_with("; EXEC; ")
            && !sent.contains("HDEL"),
        "{sent}"
    );
    assert_eq!(
        (
            sent.matches("DEL").count(),
            sent.matches(" f7 ").count(),
            sent.matches(" f9 ").count()
        ),
        (1, 0, 1)
    );
}

#[test]
fn write_to_an_expired_field_is_not_propagated_twice() {
    let mut executor = executor();
    let long = "l".repeat(VALUE_BYTES_LONG);
    for line in [
        &format!("HSET h a {long} n 1 m 1"),
        "HPEXPIRE h 50 FIELDS 2 n m",
    ] {
        run(&mut executor, 0, line, 0);
    }
    executor.effects.prepare(2, 0);
    executor.effects.note_stream_started();
    propagated(&mut executor);
    run(&mut executor, 0, "HINCRBY h n 5", 60);
    let sent = propagated(&mut executor);
    assert!(
        !sent.contains("HINCRBY") && sent.trim_end_matches("; EXEC; ").ends_with("n 5"),
        "{sent}"
    );
    run(&mut executor, 0, "HINCRBY h n 5", 60);
    assert_eq!(propagated(&mut executor), "[0] HINCRBY h n 5; ");
}

#[test]
fn buffer_overflow_stops_propagation() {
    let mut executor = executor();
    let value = vec![b'v'; 1 << 20];
    for number in 0..WAITING_BYTES_MAX >> 20 {
        executor.effects.record_removal(Db(0), &value);
        assert!(executor.effects.is_on(), "{number} MiB fit in the buffer");
    }
    executor.effects.push(Piece::Walked(7));
    executor.effects.record_removal(Db(0), &value);
    executor.effects.record_removal(Db(0), &value);
    assert_eq!(
        propagated(&mut executor),
        "Walked(7); Broken(\"the propagation buffer overflowed\"); "
    );
    check(&mut executor, 0, "SET a 1", "");
}
