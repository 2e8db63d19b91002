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
use shards::{KeySeed, ShardConfig};
use std::sync::Arc;
use telemetry::latency::LatencyMonitor;
use telemetry::metrics::Metrics;
use telemetry::slowlog::Slowlog;
use wire::{Proto, Span, split_words};

const NOW: u64 = 1_700_000_000_000;

/// A single-core executor with propagation enabled.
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
    executor.effects.turn_on(&executor.shard);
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
