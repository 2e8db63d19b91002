//! Stream behavior that replies alone do not show: trimming of whole nodes, propagated commands,
//! and blocking reads.

use super::script::Session;
use shards::command::streams::pinned;
use shards::{Db, NodeLimits, PackLimits};
use wire::{Args, Span};

/// Passes `arguments` to `inspect` as a request.
fn with_args<T>(arguments: &[&str], inspect: impl FnOnce(Args<'_>) -> T) -> T {
    let bytes = arguments.concat();
    let mut start = 0;
    let spans: Vec<Span> = arguments
        .iter()
        .map(|argument| {
            let span = Span {
                start,
                len: argument.len() as u32,
            };
            start += argument.len() as u32;
            span
        })
        .collect();
    inspect(Args::new(bytes.as_bytes(), &spans))
}

/// The rewritten commands that the last command propagates, one per line.
fn propagated(session: &Session) -> Vec<String> {
    let join = |args: Args<'_>| {
        args.iter_from(0)
            .map(|argument| String::from_utf8_lossy(argument).into_owned())
            .collect::<Vec<_>>()
            .join(" ")
    };
    session.with_shard(|shard, _| {
        shard
            .propagation()
            .map_or(vec![], |retold| retold.commands().map(join).collect())
    })
}

#[test]
fn approximate_trim_removes_nodes_and_propagates_length() {
    let mut session = Session::new();
    let stream = NodeLimits {
        bytes: 0,
        entries: 10,
    };
    session.with_shard_mut(|shard, _| {
        shard.set_pack_limits(PackLimits {
            stream,
            ..PackLimits::default()
        })
    });
    for _ in 0..100 {
        session.send(&["XADD", "s", "*", "f", "v"]);
    }
    assert_eq!(propagated(&session), ["XADD s 2000000000000-99 f v"]);
    assert_eq!(
        session.send(&["XTRIM", "s", "MAXLEN", "~", "85"]),
        b":10\r\n"
    );
    assert_eq!(propagated(&session), ["XTRIM s MAXLEN = 90"]);
    assert_eq!(
        session.send(&["XTRIM", "s", "MAXLEN", "~", "0", "LIMIT", "25"]),
        b":20\r\n"
    );
    assert_eq!(
        session.send(&["XTRIM", "s", "MINID", "~", "2000000000000-45"]),
        b":10\r\n"
    );
    session.send(&[
        "XADD", "s", "MAXLEN", "~", "55", "LIMIT", "0", "*", "f", "v",
    ]);
    assert_eq!(
        propagated(&session),
        ["XADD s MAXLEN = 61 2000000000000-100 f v"]
    );
    assert_eq!(session.send(&["XLEN", "s"]), b":61\r\n");
}

/// The expected lengths come from redis-server 7.0.15.
#[test]
fn approximate_trim_lengths_match_redis() {
    for (bytes, count, left) in [
        (300, 60, [(30, 34), (12, 21), (1, 8)]),
        (100, 200, [(100, 128), (40, 56), (1, 20)]),
        (1000, 20, [(10, 12), (4, 4), (1, 4)]),
        (5000, 6, [(3, 3), (1, 1), (1, 1)]),
    ] {
        let mut session = Session::new();
        let value = "x".repeat(bytes);
        (1..=count).for_each(|number| {
            _ = session.send(&["XADD", "s", &format!("{number}-0"), "f", &value])
        });
        for (wanted, left) in left {
            session.send(&["XTRIM", "s", "MAXLEN", "~", &wanted.to_string()]);
            assert_eq!(
                session.send(&["XLEN", "s"]),
                format!(":{left}\r\n").into_bytes(),
                "{count} of {bytes} bytes, down to {wanted}"
            );
        }
    }
    // Integers are encoded more compactly than their digits.
    let mut session = Session::new();
    for number in 1..=300 {
        session.send(&[
            "XADD",
            "s",
            &format!("{number}-0"),
            "name",
            &(number * 7919).to_string(),
            "other",
            &"y".repeat(30),
        ]);
    }
    assert_eq!(
        session.send(&["XTRIM", "s", "MAXLEN", "~", "10"]),
        b":270\r\n"
    );
}

#[test]
fn time_dependent_commands_propagate_their_effects() {
    let mut session = Session::new();
    for id in ["1-1", "2-1", "3-1"] {
        session.send(&["XADD", "s", id, "f", "v"]);
    }
    session.send(&["XGROUP", "CREATE", "s", "g", "0"]);
    session.send(&[
        "XREADGROUP",
        "GROUP",
        "g",
        "a",
        "BLOCK",
        "5",
        "COUNT",
        "2",
        "STREAMS",
        "s",
        ">",
    ]);
    assert_eq!(
        propagated(&session),
        ["XREADGROUP GROUP g a COUNT 2 STREAMS s >"]
    );
    session.send(&["XREADGROUP", "GROUP", "g", "b", "STREAMS", "s", "0"]);
    assert_eq!(propagated(&session), ["XGROUP CREATECONSUMER s g b"]);
    let changes = session.with_shard(|shard, _| shard.changes());
    session.send(&["XREADGROUP", "GROUP", "g", "b", "STREAMS", "s", "0"]);
    assert_eq!(
        session.with_shard(|shard, _| shard.changes()),
        changes,
        "an empty read must not count as a change"
    );
    session.directive("+500");
    session.send(&["XAUTOCLAIM", "s", "g", "b", "400", "0", "JUSTID"]);
    assert_eq!(
        propagated(&session),
        ["XCLAIM s g b 0 1-1 2-1 TIME 2000000000500 JUSTID"]
    );
    session.send(&["XCLAIM", "s", "g", "c", "0", "3-1", "LASTID", "3-1"]);
    assert_eq!(
        propagated(&session),
        [
            "XGROUP CREATECONSUMER s g c",
            "XGROUP SETID s g 3-1 ENTRIESREAD 2"
        ]
    );
    session.directive("+100");
    session.send(&["XADD", "s", "4-1", "f", "v"]);
    session.send(&[
        "XREADGROUP",
        "GROUP",
        "g",
        "d",
        "CLAIM",
        "100",
        "STREAMS",
        "s",
        ">",
    ]);
    assert_eq!(
        propagated(&session),
        [
            "XCLAIM s g d 0 1-1 2-1 TIME 2000000000600",
            "XREADGROUP GROUP g d COUNT 1 STREAMS s >"
        ]
    );
}

#[test]
fn blocking_read_pins_the_last_id() {
    let mut session = Session::new();
    session.send(&["XADD", "s", "5-1", "a", "1"]);
    let arguments = [
        "XREAD", "BLOCK", "0", "STREAMS", "s", "none", "s", "s", "$", "$", "+", "7",
    ];
    with_args(&arguments, |args| {
        let pinned = session.with_shard(|shard, now| pinned(shard, Db(0), args, now));
        let actual: Vec<_> = pinned
            .iter()
            .map(|argument| String::from_utf8_lossy(argument))
            .collect();
        assert_eq!(
            actual,
            [
                "XREAD", "BLOCK", "0", "STREAMS", "s", "none", "s", "s", "5-1", "0-0", "+", "7"
            ]
        );
    });
}
