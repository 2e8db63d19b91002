//! Writes that fit a limit, but not what is left of it.

use simulation::{Client, Recipe, Value, World};
use std::time::Duration;

const MB: usize = 1_000_000;

/// A tenant in database 1, whose neighbor in database 0 has 100 keys with a TTL.
struct Server {
    world: World,
    tenant: Client,
    neighbor: Client,
}

impl Server {
    fn new(recipe: Recipe, policy: &str) -> Server {
        let mut world = World::new(recipe.set("maxmemory-policy", policy));
        world.recover();
        let mut server = Server {
            tenant: world.client(),
            neighbor: world.client(),
            world,
        };
        (0..100).for_each(|key| {
            _ = server
                .world
                .ask(&mut server.neighbor, &format!("SET {key} v EX 9000"))
        });
        server.run("SELECT 1");
        server.world.pass(Duration::from_millis(200));
        server
    }

    fn call_args(&mut self, args: &[&[u8]]) -> Value {
        self.tenant.send_words(args);
        self.world.reply(&mut self.tenant)
    }

    fn call(&mut self, line: &str) -> Value {
        self.call_args(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn run(&mut self, line: &str) {
        let reply = self.call(line);
        assert!(
            !matches!(reply, Value::Error(_)),
            "{line:.50}: {reply}; {} cores",
            self.world.cores.len()
        );
    }

    fn assert_refuses(&mut self, line: &str) {
        let reply = self.call(line).to_string();
        assert!(
            reply.contains("OOM"),
            "{line:.50}: {reply}; {} cores",
            self.world.cores.len()
        );
    }

    fn leave_free(&mut self, bytes: usize) {
        let info = self.call("INFO memory").text();
        let field = |name| {
            info.lines()
                .find_map(|line| line.strip_prefix(name)?.parse::<usize>().ok())
                .expect(name)
        };
        self.run(&format!(
            "CONFIG SET maxmemory {}",
            field("used_memory:") - field("mem_not_counted_for_evict:") + bytes
        ));
    }

    fn tenant_bytes(&self) -> usize {
        self.world
            .cores
            .iter()
            .map(|core| core.shard().bytes_by_db()[1])
            .sum()
    }

    fn assert_neighbor_is_intact(&mut self) {
        self.world.pass(Duration::from_millis(200));
        assert_eq!(
            self.world.ask(&mut self.neighbor, "DBSIZE").integer(),
            100,
            "{} cores",
            self.world.cores.len()
        );
    }
}

#[test]
fn a_write_beyond_the_headroom_changes_nothing() {
    let half = "v".repeat(MB * 8 / 10);
    let value = half.repeat(2);
    for (cores, policy) in [
        (1, "allkeys-lru"),
        (3, "allkeys-lru"),
        (3, "volatile-lru"),
        (1, "noeviction"),
    ] {
        let mut server = Server::new(Recipe::new(1, cores), policy);
        for head in ["SET {a}string", "SADD {a}set", "GEOADD {a}zset 1 1"] {
            server.run(&format!("{head} {value}"));
        }
        // A TTL keeps the database from being protected as a whole.
        server.run("SET {a}volatile v EX 9000");
        let dump = server.call("DUMP {a}set");
        if policy == "allkeys-lru" {
            server.run(&format!(
                "NAMESPACE CONFIG 1 eviction noeviction max-memory {}",
                server.tenant_bytes() + MB / 2
            ));
        }
        server.leave_free(MB / 2);
        for key in ["{a}new", "{b}new"] {
            for line in [
                format!("SET {key} {value}"),
                format!("MSET {key} {half} {{c}}new {half}"),
                format!("JSON.SET {key} $ \"{value}\""),
                format!("SETRANGE {key} 1600000 x"),
                format!("SETBIT {key} 12800000 1"),
                format!("COPY {{a}}string {key}"),
                format!("COPY {{a}}set {key}"),
                format!("BITOP OR {key} {{a}}string"),
                format!("SUNIONSTORE {key} {{a}}set"),
                format!("ZUNIONSTORE {key} 1 {{a}}zset"),
                format!("ZRANGESTORE {key} {{a}}zset 0 -1"),
                format!("GEOSEARCHSTORE {key} {{a}}zset FROMLONLAT 1 1 BYRADIUS 1 km"),
                format!("SORT {{a}}set ALPHA STORE {key}"),
                format!(
                    "EVAL redis.call('DEL',KEYS[1]);redis.call('SET',KEYS[1],ARGV[1]) 1 {key} \
                     {value}"
                ),
                format!(
                    "EVAL redis.call('DEL',KEYS[1]);redis.call('COPY',KEYS[2],KEYS[1]) 2 {key} \
                     {{a}}set"
                ),
            ] {
                server.assert_refuses(&line);
            }
            [
                "MULTI",
                &format!("SET {key} {half}"),
                &format!("SET {{a}}other {half}"),
            ]
            .into_iter()
            .for_each(|line| server.run(line));
            server.assert_refuses("EXEC");
        }
        server.assert_refuses(&format!("APPEND {{a}}string {value}"));
        assert!(
            server
                .call_args(&[b"RESTORE", b"new", b"0", dump.bytes()])
                .to_string()
                .contains("OOM")
        );
        assert_eq!(server.call("DBSIZE").integer(), 4);

        // Replacing a value adds nothing, and memory that one core frees is available to the others
        // at once.
        server.run(&format!("SET {{a}}string {value}"));
        server.run("SDIFFSTORE {b}new {a}set {a}set");
        server.run("DEL {a}set");
        server.run("COPY {a}string {b}new");
        // This also lets the shards divide the quota anew. One that is over its part refuses every
        // write.
        server.assert_neighbor_is_intact();
        server.run("COPY {a}string {b}new REPLACE");
        server.run("FLUSHDB");
        server.run("SETRANGE {c}new 3000000 x");
    }
}

#[test]
fn small_elements_count_with_their_overhead() {
    let writes = [
        ("SADD k", "#", 150_000),
        ("HSET k", "# 1", 140_000),
        ("ZADD k", "1 #", 70_000),
        ("GEOADD k", "1 1 #", 70_000),
        ("MSET", "# 1", 150_000),
    ];
    for (head, element, len) in writes {
        let line = |len: usize| {
            (0..len).fold(head.to_owned(), |line, number| {
                line + " " + &element.replace('#', &format!("e{number}"))
            })
        };
        let mut server = Server::new(Recipe::new(1, 1), "allkeys-lru");
        server.run(&format!("NAMESPACE CONFIG 1 max-memory {}", 3 * MB));
        server.leave_free(4 * MB);
        // The request itself is smaller than the quota.
        server.assert_refuses(&line(len));
        server.run(&line(20_000));
        server.assert_neighbor_is_intact();
    }
}

#[test]
fn many_shards_do_not_multiply_a_quota() {
    for (policy, bytes) in [
        ("noeviction", 3 * MB),
        ("noeviction", MB / 2),
        ("allkeys-lru", 3 * MB),
        ("allkeys-lru", MB / 2),
    ] {
        let mut server = Server::new(Recipe::new(1, 16), "allkeys-lru");
        server.run(&format!(
            "NAMESPACE CONFIG 1 eviction {policy} max-memory {}",
            4 * MB
        ));
        server.leave_free(6 * MB);
        let is_stored = |key: &usize| {
            !matches!(
                server.call(&format!("SETRANGE key{key} {bytes} x")),
                Value::Error(_)
            )
        };
        let stored = (0..32).filter(is_stored).count();
        assert_eq!(
            stored == 32,
            policy == "allkeys-lru",
            "{stored} of {bytes} bytes"
        );
        server.assert_neighbor_is_intact();
        assert!(
            (2 * MB..11 * MB / 2).contains(&server.tenant_bytes()),
            "{policy}, {bytes}: {}",
            server.tenant_bytes()
        );
    }
}

#[test]
fn a_volatile_policy_evicts_only_for_a_write_that_then_fits() {
    let mut server = Server::new(Recipe::new(1, 2), "volatile-lru");
    (0..1000).for_each(|key| server.run(&format!("SETRANGE persistent{key} 4000 x")));
    (0..200)
        .for_each(|key| server.run(&format!("SET volatile{key} {} EX 9000", "v".repeat(10_000))));
    server.leave_free(MB / 10);
    server.assert_refuses("SETRANGE large 3500000 x");
    server.assert_neighbor_is_intact();
    server.run("SETRANGE large 1500000 x");
}

#[test]
fn a_key_from_another_namespace_must_fit() {
    let mut server = Server::new(Recipe::new(1, 1), "noeviction");
    server.run("NAMESPACE CONFIG 2 max-memory 1mb");
    server.run("SETRANGE key 3000000 x");
    server.assert_refuses("MOVE key 2");
    server.assert_refuses("COPY key key DB 2");
    server.leave_free(MB / 10);
    assert_eq!(server.call("MOVE key 3").integer(), 1);
}

#[test]
fn replay_stores_what_no_longer_fits() {
    let mut server = Server::new(
        Recipe::new(1, 1)
            .with_directory("/data")
            .set("durability", "batch"),
        "noeviction",
    );
    server.run("SETRANGE {a}source 2000000 x");
    server.run("COPY {a}source {a}copy");
    server.world.settings_mut().memory_bytes_max = 3 * MB as u64;
    server.world.power_cycle(1);
    server.tenant = server.world.client();
    server.run("SELECT 1");
    assert_eq!(server.call("STRLEN {a}copy").integer(), 2_000_001);
}
