//! Small requests that ask for far more memory than the data takes.

use simulation::{Client, Recipe, Value, World};

const VALUE_BYTES: usize = 1 << 20;
/// Enough repetitions to pass the limit of one shard.
const TIMES: usize = 150;

/// One large value of each type, in a namespace with a quota. The server's own data is much larger,
/// and must not raise the limit.
fn start(cores: u16) -> (World, Client) {
    let mut world = World::new(Recipe::new(1, cores));
    let mut client = world.client();
    for line in [
        "SETRANGE {k}neighbor 40000000 x",
        "NAMESPACE CONFIG 1 max-memory 32mb",
        "SELECT 1",
    ] {
        assert!(
            !matches!(world.ask(&mut client, line), Value::Error(_)),
            "{line}"
        );
    }
    let value = "v".repeat(VALUE_BYTES);
    for head in [
        "SET {k}",
        "HSET {k}h f",
        "SADD {k}s",
        "ZADD {k}z 1",
        "XADD {k}x * f",
    ] {
        assert!(
            !matches!(
                call(&mut world, &mut client, &format!("{head} {value}")),
                Value::Error(_)
            ),
            "{head}"
        );
    }
    world.pass(std::time::Duration::from_millis(250));
    (world, client)
}

fn call(world: &mut World, client: &mut Client, line: &str) -> Value {
    client.send_words(
        &line
            .split_whitespace()
            .map(str::as_bytes)
            .collect::<Vec<_>>(),
    );
    world.reply(client)
}

fn is_error(reply: &Value, text: &str) -> bool {
    matches!(reply, Value::Error(_)) && reply.to_string().contains(text)
}

#[test]
fn a_command_cannot_repeat_data_without_limit() {
    for cores in [1, 3] {
        let (mut world, mut client) = start(cores);
        let requests = |times: usize| {
            let repeat = |text: &str| format!("{text} ").repeat(times);
            [
                format!("MGET a b c d {}", repeat("{k}")),
                format!("HMGET {{k}}h {}", repeat("f")),
                format!("HGETEX {{k}}h EX 1000 FIELDS {times} {}", repeat("f")),
                format!("HRANDFIELD {{k}}h -{times} WITHVALUES"),
                format!("SRANDMEMBER {{k}}s -{times}"),
                format!("ZRANDMEMBER {{k}}z -{times} WITHSCORES"),
                format!("SORT_RO {{k}}s ALPHA {}", repeat("GET #")),
                format!("SORT {{k}}s ALPHA {} STORE {{k}}sorted", repeat("GET #")),
                format!("XREAD STREAMS {}{}", repeat("{k}x"), repeat("0")),
            ]
        };
        for line in requests(TIMES) {
            assert!(
                is_error(
                    &call(&mut world, &mut client, &line),
                    "the result is larger than 64 MiB"
                ),
                "{cores} cores: {line:.40}"
            );
        }
        assert_eq!(world.ask(&mut client, "EXISTS {k}sorted").integer(), 0);
        assert_eq!(
            world.ask(&mut client, "HTTL {k}h FIELDS 1 f").parts()[0].integer(),
            -1
        );
        for line in requests(2) {
            assert!(
                !matches!(call(&mut world, &mut client, &line), Value::Error(_)),
                "{cores} cores: {line:.40}"
            );
        }
        assert!(is_error(
            &world.ask(&mut client, "ZRANDMEMBER {k}z -2000000000"),
            "out of range"
        ));
    }
}

#[test]
fn a_value_larger_than_a_memory_limit_is_refused_before_it_is_allocated() {
    for (cores, limit) in [
        (1, "CONFIG SET maxmemory 32mb"),
        (3, "CONFIG SET maxmemory 32mb"),
        (3, "NAMESPACE CONFIG 0 max-memory 32mb"),
    ] {
        let mut world = World::new(Recipe::new(1, cores));
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, limit).to_string(), "+OK");
        for line in [
            "SETRANGE k 40000000 x",
            "SETBIT k 320000000 1",
            "BITFIELD k GET u8 0 SET u8 320000000 1",
            "BITFIELD k INCRBY i64 #5000000 1",
        ] {
            assert!(
                is_error(&world.ask(&mut client, line), "OOM"),
                "{limit}: {line}"
            );
        }
        assert_eq!(
            world
                .ask(&mut client, "BITFIELD k GET u8 320000000")
                .parts()[0]
                .integer(),
            0
        );
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 0);
        assert_eq!(
            world.ask(&mut client, "SETRANGE k 999999 x").integer(),
            1_000_000
        );
    }
}

/// An evicting server and a client in database 1 whose neighbor has 100 keys. `setting` gets a
/// limit of `free_bytes` beyond what they use.
fn beside_a_cache(cores: u16, setting: &str, free_bytes: u64) -> (World, Client) {
    let mut world = World::new(Recipe::new(1, cores).set("maxmemory-policy", "allkeys-lru"));
    let mut client = world.client();
    (0..100).for_each(|key| _ = world.ask(&mut client, &format!("SET {key} v")));
    world.pass(std::time::Duration::from_millis(300));
    let info = world.ask(&mut client, "INFO memory").text();
    let field = |name| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
            .expect(name)
    };
    let used_bytes = if setting.ends_with(" maxmemory") {
        field("used_memory:") - field("mem_not_counted_for_evict:")
    } else {
        0
    };
    for line in [
        &format!("{setting} {}", used_bytes + free_bytes),
        "SELECT 1",
    ] {
        assert_eq!(world.ask(&mut client, line).to_string(), "+OK");
    }
    (world, client)
}

fn assert_nothing_was_evicted(world: &mut World) {
    world.pass(std::time::Duration::from_millis(300));
    assert!(
        world
            .cores
            .iter()
            .all(|core| core.shard().counts().evicted == 0)
    );
}

#[test]
fn a_write_larger_than_maxmemory_evicts_nothing() {
    for cores in [1, 3] {
        let (mut world, mut client) = beside_a_cache(cores, "CONFIG SET maxmemory", 2 << 20);
        let part = "v".repeat(700_000);
        for line in [
            format!("SET k {part}{part}{part}"),
            format!("MSET a {part} b {part} c {part}"),
            format!("RPUSH list {part} {part} {part}"),
            "SETRANGE k 3000000 x".to_owned(),
        ] {
            assert!(
                is_error(&call(&mut world, &mut client, &line), "OOM"),
                "{cores} cores: {line:.20}"
            );
        }
        let script =
            "redis.call('SET', KEYS[1], 1); redis.call('SET', KEYS[1], string.rep('v', 3000000))";
        client.send_words(&[b"EVAL", script.as_bytes(), b"1", b"k"]);
        assert!(is_error(&world.reply(&mut client), "OOM"), "{cores} cores");

        world.ask(&mut client, "MULTI");
        let queued = ["a", "b", "c"].map(|key| {
            is_error(
                &call(&mut world, &mut client, &format!("SET {key} {part}")),
                "OOM",
            )
        });
        assert_eq!(queued, [false, false, true]);
        assert!(is_error(&world.ask(&mut client, "EXEC"), "EXECABORT"));

        assert_eq!(
            call(&mut world, &mut client, &format!("SET k {part}{part}")).to_string(),
            "+OK"
        );
        assert_nothing_was_evicted(&mut world);
    }
}

#[test]
fn a_json_write_is_admitted_by_all_its_copies() {
    let document = format!("[{}]", [r#"{"text":"","list":[]}"#; 1000].join(","));
    let value = format!("\"{}\"", "v".repeat(5000));
    let writes = [
        "JSON.SET k $[*].text",
        "JSON.MERGE k $[*].text",
        "JSON.MSET other $ 1 k $[*].text",
        "JSON.STRAPPEND k $..text",
        "JSON.ARRAPPEND k $..list",
        "JSON.ARRINSERT k $..list 0",
    ];
    for cores in [1, 3] {
        for limit in ["CONFIG SET maxmemory", "NAMESPACE CONFIG 1 max-memory"] {
            let (mut world, mut client) = beside_a_cache(cores, limit, 4 << 20);
            call(&mut world, &mut client, &format!("JSON.SET k $ {document}"));
            for write in writes {
                let line = format!("{write} {value}");
                assert!(
                    is_error(&call(&mut world, &mut client, &line), "OOM"),
                    "{cores} cores, {limit}: {write}"
                );
                world.ask(&mut client, "MULTI");
                // Depending on the limit and on the document's core, it is refused when queued, at
                // `EXEC`, or when it runs.
                let queued = call(&mut world, &mut client, &line);
                let executed = world.ask(&mut client, "EXEC");
                let replies = format!("{queued} {executed}");
                assert!(
                    replies.contains("OOM"),
                    "{cores} cores, {limit}: {write} in MULTI: {replies}"
                );
            }
            assert_eq!(world.ask(&mut client, "JSON.GET k").text(), document);
            // Only the matches that receive a copy count.
            assert!(!matches!(
                call(
                    &mut world,
                    &mut client,
                    &format!("JSON.ARRAPPEND k $..text {value}")
                ),
                Value::Error(_)
            ));
            assert_eq!(
                call(
                    &mut world,
                    &mut client,
                    &format!("JSON.SET k $[:100].text {value}")
                )
                .to_string(),
                "+OK"
            );
            assert_nothing_was_evicted(&mut world);
        }
    }
}

#[test]
fn a_write_larger_than_its_namespace_is_refused_whole() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(1, cores));
        let mut client = world.client();
        assert_eq!(
            world
                .ask(&mut client, "NAMESPACE CONFIG 0 max-memory 1mb")
                .to_string(),
            "+OK"
        );
        let pairs = ["a", "b", "c", "d"].map(|key| format!("{key} {}", "v".repeat(300_000)));
        assert!(is_error(
            &call(
                &mut world,
                &mut client,
                &format!("MSET {}", pairs.join(" "))
            ),
            "max-memory"
        ));
        world.ask(&mut client, "MULTI");
        let queued = pairs.map(|pair| {
            is_error(
                &call(&mut world, &mut client, &format!("SET {pair}")),
                "max-memory",
            )
        });
        assert_eq!(queued, [false, false, false, true]);
        assert!(is_error(&world.ask(&mut client, "EXEC"), "EXECABORT"));
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 0);
    }
}

/// A writable replica's client stands in for its primary, whose writes are already committed.
#[test]
fn a_replica_does_not_refuse_writes_for_their_size() {
    let mut world = World::new(Recipe::new(1, 1));
    let mut client = world.client();
    for line in [
        "NAMESPACE CONFIG 0 max-memory 1mb",
        "CONFIG SET maxmemory 32mb replica-read-only no",
        "REPLICAOF primary 6379",
        "MULTI",
    ] {
        assert_eq!(world.ask(&mut client, line).to_string(), "+OK");
    }
    for key in ["a", "b", "c", "d"] {
        assert_eq!(
            call(
                &mut world,
                &mut client,
                &format!("SET {key} {}", "v".repeat(300_000))
            )
            .to_string(),
            "+QUEUED"
        );
    }
    assert_eq!(world.ask(&mut client, "EXEC").parts().len(), 4);
    assert_eq!(
        world.ask(&mut client, "SETRANGE k 39999999 x").integer(),
        40_000_000
    );
}
