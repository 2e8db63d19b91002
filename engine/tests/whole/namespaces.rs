//! Namespaces: databases with a name, limits and key retention rules.

mod erasure;

use simulation::{Client, Recipe, Value, World, check, play};
use std::time::Duration;

#[test]
fn create_select_configure_and_drop() {
    check(
        "
        a> NAMESPACE CREATE shop max-keys 100
        = :1
        a> NAMESPACE CREATE shop DB 5
        = -ERR namespace 1 is already named shop
        a> NAMESPACE CREATE other DB 1
        = -ERR namespace 1 is already named shop
        a> SELECT shop
        = +OK
        a> SET key value
        = +OK
        b> SELECT 1
        = +OK
        b> GET key
        = \"value\"
        b> NAMESPACE CONFIG shop max-keys 5 max-colours 2
        = -ERR unknown namespace setting 'max-colours'; valid settings are name, …
        b> NAMESPACE CONFIG shop name store max-memory 1mb
        = +OK
        b> CONFIG GET namespaces
        = [\"namespaces\" \"1 name=store max-memory=1048576 max-keys=100\"]
        a> SELECT shop
        = -ERR value is not an integer or out of range
        a> SELECT store
        = +OK
        b> NAMESPACE INFO store
        = [\"number\" :1 \"keys\" :1 \"expiring\" :0 \"ttl-ms-mean\" :0 \"memory\" :… \"clients\" \
         :2 …
        b> NAMESPACE DROP nobody
        = -ERR there is no namespace 'nobody'
        b> NAMESPACE DROP store
        = +OK
        a> DBSIZE
        = :0
        b> NAMESPACE LIST
        = []
        b> CONFIG SET namespaces \"3 name=x durability=batch\"
        = -ERR CONFIG SET failed (possibly related to argument 'namespaces') - persistence \
         requires a data directory; …
        ",
    );
}

#[test]
fn full_namespace_rejects_only_its_own_writes() {
    for (seed, cores) in [(1, 1), (2, 3)] {
        // Cores that write in sequence each round up their share of the remaining quota.
        let keys_max = 10 + usize::from(cores) - 1;
        let mut world = World::new(
            Recipe::new(seed, cores)
                .set("namespaces", "1 name=small max-keys=10 max-value-size=100"),
        );
        let mut client = world.client();
        world.ask(&mut client, "SELECT small");
        let mut replies: Vec<String> = Vec::new();
        for number in 0..20 {
            replies.push(
                world
                    .ask(&mut client, &format!("SET key:{number} x"))
                    .to_string(),
            );
            world.pass(Duration::from_millis(200));
        }
        let accepted = replies.iter().filter(|reply| *reply == "+OK").count();
        assert!(
            (10..=keys_max).contains(&accepted),
            "{replies:?}; seed {seed}"
        );
        assert!(
            replies[19].starts_with("-OOM") && replies[19].contains("max-keys"),
            "{}",
            replies[19]
        );
        if cores > 1 {
            continue;
        }
        play(
            &mut world,
            "
            a> SELECT small
            = +OK
            a> SET key:0 again
            = +OK
            a> MSET key:1 y other:1 z
            = -OOM …
            a> GET key:1
            = \"x\"
            a> MULTI
            = +OK
            a> SET key:1 z
            = +QUEUED
            a> SET other:2 z
            = +QUEUED
            a> EXEC
            = -… command not allowed when the namespace has reached 'max-keys'.
            a> MULTI
            = +OK
            a> RENAME key:1 other:2
            = +QUEUED
            a> SET key:1 x
            = +QUEUED
            a> EXEC
            = -… command not allowed when the namespace has reached 'max-keys'.
            a> MULTI
            = +OK
            a> RENAME key:1 other:2
            = +QUEUED
            a> RENAME other:2 key:1
            = +QUEUED
            a> EXEC
            = [+OK +OK]
            a> EVAL \"return redis.call('SET', KEYS[1], 'x')\" 1 other:3
            = -OOM …
            a> DBSIZE
            = :10
            a> DEL key:1
            = :1
            a> SET other:1 z
            = +OK
            b> SET free x
            = +OK
            b> MOVE free 1
            = -OOM …
            ",
        );
        for (line, is_refused) in [
            (format!("SET key:0 {}", "v".repeat(101)), true),
            (format!("SET key:0 {}", "v".repeat(100)), false),
            ("APPEND key:0 x".to_owned(), true),
            ("SETRANGE key:0 99 xx".to_owned(), true),
            ("SETBIT key:0 799 1".to_owned(), false),
            ("SETBIT key:0 800 1".to_owned(), true),
            (format!("MSET key:0 x key:2 {}", "v".repeat(101)), true),
        ] {
            let reply = world.ask(&mut client, &line).to_string();
            assert_eq!(
                reply.contains("max-value-size"),
                is_refused,
                "{line}: {reply}; seed {seed}"
            );
        }
    }
}

#[test]
fn cross_core_rename_does_not_bypass_max_keys() {
    let mut world = World::new(Recipe::new(11, 2).set("namespaces", "1 max-keys=3"));
    let mut client = world.client();
    world.ask(&mut client, "SELECT 1");
    for number in 0..50 {
        world.ask(&mut client, "SET a 1");
        world.ask(&mut client, &format!("RENAME a z{number}"));
    }
    let key_count = world.ask(&mut client, "DBSIZE").integer();
    assert!(
        (3..=4).contains(&key_count),
        "{key_count}: each core rounds up its share of the remaining quota"
    );
}

/// Here, shard ownership is transferred to a transaction, or to a script whose first write needs
/// free quota.
#[test]
fn transactions_and_scripts_do_not_bypass_max_keys() {
    for cores in [2, 3] {
        for attempt in [
            "MULTI; RENAME a z{n}; EXEC; SET a 1",
            "MULTI; RENAMENX a z{n}; EXEC; SET a 1",
            "MULTI; COPY a z{n}; EXEC",
            "EVAL \"return redis.call('RENAME', 'a', 'z{n}')\" 0; SET a 1",
            "EVAL \"return redis.call('COPY', 'a', 'z{n}')\" 0",
            "EVAL \"return redis.call('BITOP', 'NOT', 'z{n}', 'a')\" 0",
        ] {
            let mut world = World::new(Recipe::new(11, cores).set("namespaces", "1 max-keys=3"));
            let mut client = world.client();
            for line in ["SELECT 1", "SET a 1"] {
                world.ask(&mut client, line);
            }
            for number in 0..50 {
                for line in attempt.split("; ") {
                    world.ask(&mut client, &line.replace("{n}", &number.to_string()));
                }
            }
            let key_count = world.ask(&mut client, "DBSIZE").integer();
            assert!(
                (3..3 + i64::from(cores)).contains(&key_count),
                "{attempt}: {key_count} keys; each core rounds up its share of the remaining quota"
            );
        }
    }
}

#[test]
fn a_script_exceeds_max_keys_only_by_the_reserve() {
    let bodies = [
        "'SET', 'k' .. i, 1",
        "'SET', '{a}' .. i, 1",
        "'MSET', 'k' .. i, 1, 'l' .. i, 1",
        "'RPUSH', 'k' .. i, 1",
    ];
    for (cores, body, eviction) in [1, 3]
        .into_iter()
        .flat_map(|cores| bodies.map(|body| (cores, body)))
        .flat_map(|(cores, body)| {
            ["noeviction", "allkeys-lru"].map(|eviction| (cores, body, eviction))
        })
    {
        let mut world = World::new(
            Recipe::new(11, cores).set("namespaces", &format!("1 max-keys=50 eviction={eviction}")),
        );
        let mut client = world.client();
        world.ask(&mut client, "SELECT 1");
        let reply = world
            .ask(
                &mut client,
                &format!("EVAL \"for i = 1, 1500 do redis.call({body}) end\" 0"),
            )
            .to_string();
        let key_count = world.ask(&mut client, "DBSIZE").integer();
        let context = format!("{body}; {cores} cores, {eviction}: {reply}");
        assert_eq!(
            reply.contains("max-keys"),
            eviction == "noeviction",
            "{context}"
        );
        // A core does not see the keys of the other cores' last commands.
        assert!(
            key_count <= 1050 + 2 * i64::from(cores - 1)
                && (key_count >= 1048 || eviction != "noeviction"),
            "{key_count} keys; {context}"
        );
    }
}

#[test]
fn a_burst_between_two_ticks_stays_near_the_quota() {
    const WRITES_IN_QUOTA: usize = 320;
    const ENTRY_BYTES: usize = 8192;
    let limits = [
        format!("1 max-keys={WRITES_IN_QUOTA}"),
        format!("1 max-memory={}", WRITES_IN_QUOTA * ENTRY_BYTES),
    ];
    let value = "x".repeat(ENTRY_BYTES - 64);
    for limit in limits {
        for cores in [2, 4, 8] {
            let mut world = World::new(Recipe::new(14, cores).set("namespaces", &limit));
            let mut client = world.client();
            world.ask(&mut client, "SELECT 1");
            for number in 0..2 * WRITES_IN_QUOTA {
                world.ask(&mut client, &format!("SET key:{number} {value}"));
            }
            let key_count = world.ask(&mut client, "DBSIZE").integer() as usize;
            // Each core may have a step and a write that the others have not seen.
            let keys_max = WRITES_IN_QUOTA + WRITES_IN_QUOTA / 32 + 2 * usize::from(cores);
            assert!(
                (WRITES_IN_QUOTA * 9 / 10..=keys_max).contains(&key_count),
                "{key_count} keys; {limit}, {cores} cores"
            );
        }
    }
}

#[test]
fn smove_to_a_new_set_needs_quota() {
    for (seed, cores) in [(12, 1), (13, 3)] {
        let mut world = World::new(Recipe::new(seed, cores).set("namespaces", "1 max-keys=3"));
        let mut client = world.client();
        world.ask(&mut client, "SELECT 1");
        for number in 0..100 {
            world.ask(&mut client, &format!("SADD from {number}"));
            world.ask(&mut client, &format!("SMOVE from to{number} {number}"));
            for line in [
                "MULTI".to_owned(),
                format!("SADD from {number}"),
                format!("SMOVE from also{number} {number}"),
                "EXEC".to_owned(),
            ] {
                world.ask(&mut client, &line);
            }
        }
        let key_count = world.ask(&mut client, "DBSIZE").integer();
        assert!(
            (3..3 + i64::from(cores)).contains(&key_count),
            "{key_count}: each core rounds up its share of the remaining quota"
        );
        // Existing sets still accept members.
        assert_eq!(world.ask(&mut client, "SADD to0 a").to_string(), ":1");
        assert_eq!(
            world.ask(&mut client, "SMOVE to0 also0 a").to_string(),
            ":1"
        );
    }
}

#[test]
fn a_namespace_evicts_its_own_keys_only() {
    let mut world =
        World::new(Recipe::new(3, 2).set("namespaces", "1 max-keys=50 eviction=allkeys-lru"));
    let mut client = world.client();
    for number in 0..100 {
        world.ask(&mut client, &format!("SET key:{number} x"));
    }
    world.ask(&mut client, "SELECT 1");
    for number in 0..300 {
        assert_eq!(
            world
                .ask(&mut client, &format!("SET key:{number} x"))
                .to_string(),
            "+OK"
        );
        world.pass(Duration::from_millis(20));
    }
    let key_count = world.ask(&mut client, "DBSIZE").integer();
    assert!((40..=52).contains(&key_count), "{key_count}");
    world.ask(&mut client, "SELECT 0");
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 100);
}

#[test]
fn max_clients_limits_select() {
    check(
        "
        a> NAMESPACE CREATE few max-clients 1
        = :1
        a> SELECT few
        = +OK
        b> SELECT few
        = -ERR max number of clients reached for namespace few
        b> SELECT 1
        = -ERR max number of clients reached for namespace few
        a> SELECT 0
        = +OK
        b> SELECT few
        = +OK
        b> QUIT
        = +OK
        b> PING
        = CLOSED
        a> SELECT few
        = +OK
        a> RESET
        = +RESET
        c> SELECT few
        = +OK
        ",
    );
}

/// Measures the `PING` replies per second that flooding clients receive over `duration`.
fn answered_per_second(world: &mut World, clients: &mut [Client], duration: Duration) -> u64 {
    let began = world.net.now().monotonic;
    let mut bytes = 0;
    while world.net.now().monotonic.since(began) < duration.as_nanos() as u64 {
        // Time jumps to the next event, which may be more than a millisecond away.
        world.pass(Duration::from_millis(1));
        for client in &mut *clients {
            client.pump();
            bytes += client.take_bytes().len();
        }
    }
    let count = (bytes / b"+PONG\r\n".len()) as u64;
    count * 1_000_000_000 / world.net.now().monotonic.since(began)
}

#[test]
fn max_ops_throttles_without_dropping_requests() {
    let mut world = World::new(Recipe::new(4, 1).set("namespaces", "1 max-ops=1000"));
    let mut flood = [world.client()];
    let mut other = world.client();
    assert_eq!(world.ask(&mut flood[0], "SELECT 1").to_string(), "+OK");
    flood[0].queue_bytes(&b"*1\r\n$4\r\nPING\r\n".repeat(20_000));
    answered_per_second(&mut world, &mut flood, Duration::from_millis(100));
    let rate = answered_per_second(&mut world, &mut flood, Duration::from_secs(2));
    assert!((950..=1050).contains(&rate), "{rate} per second");
    assert_eq!(world.ask(&mut other, "PING").to_string(), "+PONG");
    // Without the limit, all remaining requests are answered.
    assert_eq!(
        world
            .ask(&mut other, "NAMESPACE CONFIG 1 max-ops 0")
            .to_string(),
        "+OK"
    );
    let rate = answered_per_second(&mut world, &mut flood, Duration::from_millis(500));
    assert!(rate > 30_000, "{rate} per second");
    assert_eq!(world.ask(&mut flood[0], "PING").to_string(), "+PONG");
}

#[test]
fn max_ops_applies_across_all_cores() {
    let mut world = World::new(Recipe::new(5, 3).set("namespaces", "1 max-ops=3000"));
    let mut floods: Vec<Client> = (0..9).map(|_| world.client()).collect();
    for flood in &mut floods {
        assert_eq!(world.ask(flood, "SELECT 1").to_string(), "+OK");
        flood.queue_bytes(&b"*1\r\n$4\r\nPING\r\n".repeat(20_000));
    }
    // The cores must first learn of each other's load.
    answered_per_second(&mut world, &mut floods, Duration::from_millis(500));
    let rate = answered_per_second(&mut world, &mut floods, Duration::from_secs(1));
    assert!((2700..=3400).contains(&rate), "{rate} per second");
}

#[test]
fn default_ttl_and_retention_apply_to_keys() {
    for (seed, cores) in [(6, 1), (7, 3)] {
        let mut world = World::new(
            Recipe::new(seed, cores).set("namespaces", "1 default-ttl=100 retention=user::10"),
        );
        play(
            &mut world,
            "
            a> SELECT 1
            = +OK
            a> SET a x
            = +OK
            a> TTL a
            = :100
            a> SET b x EX 500
            = +OK
            a> TTL b
            = :500
            a> PERSIST b
            = :1
            a> APPEND b y
            = :2
            a> TTL b
            = :-1
            a> RPUSH l 1 2
            = :2
            a> MSET m:1 x m:2 y
            = +OK
            a> TTL m:2
            = :100
            a> TTL l
            = :100
            a> COPY b user:2
            = :1
            a> TTL user:2
            = :10
            a> SET user:1 x EX 500
            = +OK
            a> PERSIST user:1
            = :1
            a> TTL user:1
            = :10
            b> SET user:3 x
            = +OK
            b> TTL user:3
            = :-1
            b> MOVE user:3 1
            = :1
            a> TTL user:3
            = :10
            ",
        );
        world.pass(Duration::from_secs(11));
        let mut client = world.client();
        world.ask(&mut client, "SELECT 1");
        assert_eq!(
            world
                .ask(&mut client, "EXISTS user:1 user:2 user:3 a")
                .integer(),
            1,
            "seed {seed}"
        );
    }
}

#[test]
fn retention_applies_to_existing_keys() {
    let mut world = World::new(Recipe::new(8, 2));
    let mut client = world.client();
    for number in 0..50 {
        world.ask(&mut client, &format!("SET user:{number} x"));
        world.ask(&mut client, &format!("SET kept:{number} x"));
    }
    assert_eq!(
        world
            .ask(&mut client, "NAMESPACE CONFIG 0 retention user::5")
            .to_string(),
        "+OK"
    );
    world.pass(Duration::from_secs(7));
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 50);
}

/// A field of a report.
fn field(report: &Value, name: &str) -> String {
    let Value::Array(parts) = report else {
        panic!("{report}")
    };
    let at = parts
        .as_chunks::<2>()
        .0
        .iter()
        .find(|pair| pair[0].text() == name)
        .unwrap_or_else(|| panic!("no {name} in {report}"));
    at[1].to_string()
}

#[test]
fn erase_reports_deleted_keys() {
    for (seed, cores) in [(9, 1), (10, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        for number in 0..2000 {
            client.send(&format!("SET user:42:{number} x"));
            client.send(&format!("SET user:43:{number} x"));
        }
        client.send("RPUSH user:42:list 1 2 3");
        for _ in 0..4001 {
            world.reply(&mut client);
        }
        let report = world.ask(&mut client, "NAMESPACE ERASE 0 user:42:");
        let counts =
            ["keys", "string", "list", "hash", "complete"].map(|name| field(&report, name));
        assert_eq!(
            counts,
            [":2001", ":2000", ":1", ":0", ":1"],
            "{report}; seed {seed}"
        );
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 2000);
        let again = world.ask(&mut client, "NAMESPACE ERASE 0 user:42:");
        assert_eq!(
            (field(&again, "keys"), field(&again, "passes")),
            (":0".to_owned(), ":1".to_owned())
        );
    }
}
