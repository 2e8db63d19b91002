//! `RENAME` and `COPY` do not log a large value, and recovery still finds it.

use crate::script_shards::Server;
use base::fault_injection::{Bug, with_bug};
use netio::sim::Rng;
use simulation::{Client, Recipe, World};
use std::collections::BTreeMap;
use std::time::Duration;

/// Enough elements for a value to be logged by reference.
const ELEMENTS: usize = 700;
const TYPES: [&str; 6] = ["string", "list", "set", "hash", "zset", "stream"];

fn server(seed: u64, cores: u16) -> Server {
    let recipe = Recipe::new(seed, cores).with_directory("/data");
    Server::new(recipe.set("durability", "batch"))
}

/// Creates a value of about 100 KiB.
fn create(world: &mut World, client: &mut Client, kind: &str, key: &str) {
    let script = "for n = 1, tonumber(ARGV[2]) do
        local text = string.rep(n .. ' ', 40)
        local arguments = {
            string = {'APPEND', KEYS[1], text},
            list = {'RPUSH', KEYS[1], text},
            set = {'SADD', KEYS[1], text},
            hash = {'HSET', KEYS[1], n, text},
            zset = {'ZADD', KEYS[1], n, text},
            stream = {'XADD', KEYS[1], n, 'field', text},
        }
        redis.call(unpack(arguments[ARGV[1]]))
    end
    return 0";
    let words = ["EVAL", script, "1", key, kind, &ELEMENTS.to_string()];
    client.send_words(&words.map(str::as_bytes));
    assert_eq!(world.reply(client).to_string(), ":0");
}

/// The type, expiry time and contents of a key, as text that does not depend on its encoding.
fn describe(world: &mut World, client: &mut Client, key: &str) -> String {
    let kind = world.ask(client, &format!("TYPE {key}")).to_string();
    let read = match kind.as_str() {
        "+list" => format!("LRANGE {key} 0 -1"),
        "+set" => format!("SORT {key} ALPHA"),
        "+hash" => format!("HMGET {key} 1 {ELEMENTS} changed"),
        "+zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        "+stream" => format!("XRANGE {key} - +"),
        _ => format!("GET {key}"),
    };
    let expiry = world.ask(client, &format!("PEXPIRETIME {key}"));
    format!("{kind} {expiry} {}", world.ask(client, &read))
}

#[test]
fn a_large_value_of_any_type_is_not_logged_again() {
    for (cores, later_cores) in [(1, 4), (4, 1), (16, 3)] {
        let mut server = server(1, cores);
        let mut expected = BTreeMap::new();
        for kind in TYPES {
            create(&mut server.world, &mut server.client, kind, kind);
            server.ask(&format!("EXPIRE {kind} 100000"));
            let value = describe(&mut server.world, &mut server.client, kind);
            let logged = server.count("log_payload_bytes", |server| {
                assert_eq!(server.ask(&format!("RENAME {kind} {kind}:a")), "+OK");
                assert_eq!(server.ask(&format!("RENAMENX {kind}:a {kind}:b")), ":1");
                assert_eq!(server.ask(&format!("COPY {kind}:b {kind}:c")), ":1");
            });
            assert!(logged < 1024, "{kind} on {cores} cores: {logged} bytes");
            expected.insert(format!("{kind}:b"), value.clone());
            expected.insert(format!("{kind}:c"), value);
        }
        let world = &mut server.world;
        for cores in [later_cores, cores] {
            world.power_cycle(cores);
            let mut client = world.client();
            assert_eq!(world.ask(&mut client, "DBSIZE").to_string(), ":12");
            for (key, value) in &expected {
                assert!(describe(world, &mut client, key) == *value, "{key}");
            }
        }
    }
}

#[test]
fn a_large_string_moves_between_shards_without_a_copy() {
    let mut server = server(2, 4);
    let [source, target] = server.far_keys();
    create(&mut server.world, &mut server.client, "string", &source);
    let value = describe(&mut server.world, &mut server.client, &source);
    let copied = server.count("cross_shard_bytes", |server| {
        assert_eq!(server.ask(&format!("RENAME {source} {target}")), "+OK");
    });
    assert!(copied < 1024, "{copied} bytes");
    assert!(describe(&mut server.world, &mut server.client, &target) == value);
}

/// Renames, copies and changes hashes at random while snapshots are taken. Returns whether every
/// key is unchanged after each power loss.
fn survives_snapshots(seed: u64) -> bool {
    const KEYS: u64 = 8;
    let mut rng = Rng::new(seed);
    let mut world = server(seed, 4).world;
    let mut client = world.client();
    for key in 0..KEYS / 2 {
        create(&mut world, &mut client, "hash", &format!("key:{key}"));
    }
    let describe_all = |world: &mut World, client: &mut Client| -> Vec<_> {
        let keys = (0..KEYS).map(|key| format!("key:{key}"));
        keys.map(|key| describe(world, client, &key)).collect()
    };
    for cores in [2, 7, 1] {
        for step in 0..40 {
            let [source, target] = [(); 2].map(|()| format!("key:{}", rng.below(KEYS)));
            let line = match rng.below(8) {
                _ if step == 10 => "BGSAVE".to_string(),
                0 | 1 => format!("COPY {source} {target} REPLACE"),
                2 => format!("HINCRBY {source} changed 1"),
                _ => format!("RENAME {source} {target}"),
            };
            client.send(&line);
        }
        for _ in 0..40 {
            world.reply(&mut client);
        }
        world.pass(Duration::from_millis(300));
        let before = describe_all(&mut world, &mut client);
        world.power_cycle(cores);
        client = world.client();
        if describe_all(&mut world, &mut client) != before {
            return false;
        }
    }
    true
}

#[test]
fn renames_during_snapshots_survive_power_losses() {
    for seed in 0..8 {
        assert!(survives_snapshots(seed), "seed {seed}");
    }
}

#[test]
fn a_reference_across_a_snapshot_is_detected() {
    let is_detected = (0..30).any(|seed| {
        let bug = Bug::ReferenceAcrossSnapshot;
        let run = || with_bug(bug, || survives_snapshots(seed));
        // Recovery may refuse the directory instead.
        !std::panic::catch_unwind(run).unwrap_or(false)
    });
    assert!(is_detected);
}
