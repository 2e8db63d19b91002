//! Tests of the document's storage and limits. `shards/tests/commands/scripts/json.script` has the
//! replies of each command.

mod fuzz;
mod model;

use super::*;
use crate::command::test_support::execute;
use crate::key::{Db, KeySeed};
use crate::shard::{Shard, ShardConfig};

const DB: Db = Db(0);
const NOW: u64 = 1000;

fn new_shard(seed: u64) -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(seed),
        chance_seed: 1,
        db_count: 1,
    })
}

/// Runs a command whose arguments have no spaces, and returns the last line of its reply.
fn run(shard: &mut Shard, line: &str) -> String {
    String::from_utf8(execute(shard, line, NOW))
        .unwrap()
        .lines()
        .last()
        .unwrap()
        .to_owned()
}

fn shard_with(text: &str) -> Shard {
    let mut shard = new_shard(1);
    assert_eq!(run(&mut shard, &format!("JSON.SET k $ {text}")), "+OK");
    shard
}

fn array(len: usize, element: impl Fn(usize) -> String) -> String {
    format!("[{}]", (0..len).map(element).collect::<Vec<_>>().join(","))
}

fn object(len: usize, value: impl Fn(usize) -> String) -> String {
    format!(
        "{{{}}}",
        (0..len)
            .map(|n| format!(r#""k{n}":{}"#, value(n)))
            .collect::<Vec<_>>()
            .join(",")
    )
}

fn string(len: usize) -> String {
    format!(r#""{}""#, "x".repeat(len))
}

fn nested(depth: usize, inner: &str) -> String {
    format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth))
}

#[track_caller]
fn assert_compact(shard: &mut Shard, overhead_bytes: usize) {
    shard.check();
    let text = run(shard, "JSON.GET k");
    let bytes = shard
        .inspect(DB, &shard.key(b"k"), NOW)
        .unwrap()
        .memory_bytes;
    assert!(
        bytes <= 2 * text.len() + overhead_bytes,
        "{bytes} bytes for the {} of {text:.60}",
        text.len()
    );
}

#[test]
fn packed_form_is_stable() {
    let packed =
        Document::parse(format!(r#"{{"a":[null,-1.50,"\n"],"b":{}}}"#, string(30)).as_bytes())
            .unwrap()
            .packed;
    assert_eq!(
        packed,
        [
            &b"\xF5\x33\0\x0Aa\x6C\x20null\x29-1.50\x0B\n\x0Ab\xF2\x1E\0"[..],
            &[b'x'; 30]
        ]
        .concat()
    );
}

#[test]
fn dump_is_the_module_value_of_redis() {
    let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let name = b"ReJSON-RL".iter().fold(0, |id, letter| {
        id << 6 | letters.iter().position(|known| known == letter).unwrap() as u64
    });
    let payload = Document::parse(br#"{ "a": 1.0 }"#).unwrap().dump();
    assert!(
        payload.starts_with(
            &[
                &b"\x07\x81"[..],
                &(name << 10 | 3).to_be_bytes(),
                b"\x05\x09{\"a\":1.0}\0"
            ]
            .concat()
        )
    );
    for text in [
        "7",
        "null",
        &string(100),
        &object(300, |n| nested(n % 5, "1e5")),
    ] {
        let payload = Document::parse(text.as_bytes()).unwrap().dump();
        let Ok(crate::rdb::Decoded::Json(document)) = crate::rdb::decode(&payload) else {
            panic!("not a document: {text}");
        };
        assert_eq!(document.root().to_json(), text);
    }
}

#[test]
fn memory_is_at_most_twice_the_text() {
    let record = |n: usize| format!(r#"{{"id":{n},"name":"user{n}","tags":["a","b"],"ok":true}}"#);
    for len in [10, 100, 150, 520, 1000, 10_000] {
        for text in [
            array(len, |_| "1".into()),
            array(len, |_| "[]".into()),
            array(len, record),
            object(len, |_| "1".into()),
            object(len, record),
            array(len / 100, |_| object(150, |_| "1".into())),
            array(len / 100, |_| nested(100, &string(1100))),
        ] {
            assert_compact(&mut shard_with(&text), 32);
        }
    }
}

#[test]
fn memory_follows_growth_and_deletion() {
    let mut shard = shard_with(r#"{"list":[],"map":{}}"#);
    for n in 0..5000 {
        run(
            &mut shard,
            &format!("JSON.ARRINSERT k $.list {} {n}", n / 3),
        );
        run(
            &mut shard,
            &format!("JSON.SET k $.map.field{n} {}", string(20)),
        );
    }
    assert_compact(&mut shard, 0);
    for n in (0..5000).filter(|n| n % 50 != 0) {
        assert_eq!(run(&mut shard, &format!("JSON.DEL k $.map.field{n}")), ":1");
    }
    assert_eq!(run(&mut shard, "JSON.DEL k $.list[?(@>99)]"), ":4900");
    assert_compact(&mut shard, 0);
}

/// The WAL of 0.2.0 holds these commands, so they must replay as they ran there.
#[test]
fn redis_rules_apply_except_in_replay() {
    let start = r#"{"a":[{"t":[1,2]},{"t":[3]}]}"#;
    #[rustfmt::skip]
    let cases = [
        ("JSON.DEL k $.a", "$-1", "{}"),
        (r#"JSON.MERGE k $.b {"x":null}"#,
            r#"{"a":[{"t":[1,2]},{"t":[3]}],"b":{"x":null}}"#, r#"{"a":[{"t":[1,2]},{"t":[3]}],"b":{}}"#),
        ("JSON.SET k $.a[?(@.t[*]>1)] 0", r#"{"a":[0,0]}"#, r#"{"a":[{"t":[1,2]},0]}"#),
        ("JSON.DEL k $.a[-9]", r#"{"a":[{"t":[3]}]}"#, start),
        ("JSON.MSET k $.a[-9] 1 k $.b.c 2", r#"{"a":[1,{"t":[3]}]}"#, start),
    ];
    for (command, as_in_redis, as_logged) in cases {
        let mut live = shard_with(start);
        live.record_propagation(true);
        run(&mut live, command);
        let rewrite = live.propagation().expect("the result takes its place");
        let mut replayed = shard_with(start);
        replayed.json_rules = Rules::Logged;
        for args in rewrite.commands() {
            let words = Vec::from_iter(args.iter_from(0).map(String::from_utf8_lossy));
            run(&mut replayed, &words.join(" "));
        }
        let mut released = shard_with(start);
        released.json_rules = Rules::Logged;
        run(&mut released, command);
        let documents = [live, replayed, released].map(|mut shard| run(&mut shard, "JSON.GET k"));
        assert_eq!(
            documents,
            [as_in_redis, as_in_redis, as_logged],
            "{command}"
        );
    }
}

#[test]
fn a_refused_write_changes_nothing() {
    let large = string(SIZE_MAX / 3);
    let mut shard = shard_with(&format!(
        r#"{{"a":{large},"b":{large},"n":[1,1e308],"deep":{}}}"#,
        nested(127, "")
    ));
    let before = run(&mut shard, "JSON.GET k");
    let changes = shard.changes();
    for (line, error) in [
        (format!("JSON.SET k $.c {large}"), "would be larger"),
        (
            format!("JSON.SET k $.n[*] {}", string(SIZE_MAX / 5)),
            "would be larger",
        ),
        (
            format!("JSON.STRAPPEND k $.* {}", string(SIZE_MAX / 5)),
            "would be larger",
        ),
        (
            format!("JSON.ARRAPPEND k $..* {}", string(SIZE_MAX / 100)),
            "would be larger",
        ),
        (
            format!(r#"JSON.MERGE k $ {{"n":null,"c":{large}}}"#),
            "would be larger",
        ),
        (
            format!(
                "JSON.MSET other $ 1 k $.n[0] {0} k $.n[1] {0}",
                string(SIZE_MAX / 5)
            ),
            "would be larger",
        ),
        (
            format!("JSON.MSET k $ [{large},{large},1] k $[2] {large}"),
            "would be larger",
        ),
        (
            format!("JSON.SET k $ {}", string(SIZE_MAX)),
            "is larger than",
        ),
        (
            format!("JSON.SET k $ {}", nested(129, "")),
            "128 levels of nesting at line 1 column 129",
        ),
        (
            format!("JSON.SET k $.n {}", nested(128, "")),
            "128 levels deep",
        ),
        (
            format!(r#"JSON.MERGE k $ {{"a":1,"c":{}}}"#, nested(128, "")),
            "128 levels",
        ),
        ("JSON.ARRAPPEND k $..* []".into(), "128 levels deep"),
        ("JSON.NUMMULTBY k $.n[*] 2".into(), "not a number"),
        ("JSON.DEL k $..*..*..*..*".into(), "steps"),
        ("JSON.DEL k $[?(@=~'x{50}y')]".into(), "steps"),
        (format!("JSON.DEL k $[?{}@]", "!".repeat(40)), "32 levels"),
        (
            format!("JSON.DEL k $[?@=={}]", array(600, |_| "1".into())),
            "1 KiB",
        ),
        (format!("JSON.DEL k ${}", ".a".repeat(9000)), "16 KiB"),
    ] {
        let reply = run(&mut shard, &line);
        assert!(
            reply.starts_with("-ERR") && reply.contains(error),
            "{line:.60}: {reply:.200}"
        );
    }
    assert!(shard.changes() == changes && run(&mut shard, "JSON.GET k") == before);
    assert_eq!(
        run(
            &mut shard,
            &format!("JSON.SET k $.a {}", string(SIZE_MAX / 2))
        ),
        "+OK",
        "the old value's size is available"
    );
}

#[test]
fn replies_cannot_repeat_a_document_without_limit() {
    let mut shard = shard_with(&format!(r#"[{{{}:1}}]"#, string(SIZE_MAX - 100)));
    let repeats = format!("$[0{}]", ",0".repeat(80));
    for line in ["GET", "MGET", "RESP", "OBJKEYS"].map(|name| format!("JSON.{name} k {repeats}")) {
        assert!(
            execute(&mut shard, &line, NOW).starts_with(b"-ERR the result is larger"),
            "{line:.20}"
        );
    }
    let mut shard = shard_with(&nested(128, "1"));
    assert!(
        run(
            &mut shard,
            &format!("JSON.GET k INDENT {}", "-".repeat(10_000))
        )
        .starts_with("-ERR the result is larger")
    );
}

#[test]
fn writes_reach_the_index_feed() {
    for padding in [1, 5000] {
        let mut shard = shard_with(&format!(r#"{{"n":1,"pad":{}}}"#, string(padding)));
        shard.set_indexed_prefixes(vec![(DB, b"k".to_vec())]);
        let path = Path::parse(b"$.n").unwrap();
        for (line, expected) in [
            ("JSON.SET k $.n 2", Some(2.0)),
            ("JSON.NUMINCRBY k $.n 10", Some(12.0)),
            ("JSON.DEL k $.n", None),
            ("JSON.DEL k", None),
        ] {
            run(&mut shard, line);
            let mut seen = Vec::new();
            shard.drain_indexed_changes(|shard, _| {
                let view = shard.json_view(DB, b"k", NOW);
                seen.push(view.and_then(|view| {
                    path.select(view.root, &mut Budget::default())
                        .unwrap()
                        .pop()?
                        .as_f64()
                }));
            });
            assert_eq!(seen.last(), Some(&expected), "{line}");
        }
    }
}

#[test]
fn large_document_is_freed_incrementally() {
    let mut shard = shard_with(&array(300, |_| object(100, |_| string(10))));
    run(&mut shard, "DEL k");
    let ticks = (0..)
        .take_while(|_| shard.tick(NOW, 100) > 0 || shard.removed_large_now() > 0)
        .count();
    assert!(ticks >= 10, "{ticks}");
    assert_eq!(
        (shard.removed_large_now(), shard.larges().directory_bytes()),
        (0, 0)
    );
    shard.check();
}
