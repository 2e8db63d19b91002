//! Replication to Redis replicas while keys change type: a replica must never receive a hash
//! command for a string.

use crate::replicas::{Hashes, Replica, assert_same};
use base::slot_map::SlotMap;
use netio::sim::Rng;
use shards::{PartitionId, Slot};
use simulation::{Client, Recipe, World};
use std::collections::BTreeMap;
use std::time::Duration;

#[test]
fn field_expiry_during_full_sync_respects_type_changes() {
    let placement = SlotMap::new(3);
    for seed in 1..=3 {
        let mut world = World::new(Recipe::new(seed, 3));
        let mut writer = world.client();
        // More data than can be in flight to an unread socket, so the hashes in the last partitions
        // are sent later.
        let value = "v".repeat(100_000);
        for number in 0..100 {
            world.ask(&mut writer, &format!("SET k:{number} {value}"));
        }
        let last_of = |core| PartitionId(placement.partitions_of(core).end - 1);
        let hash_of = |core| {
            (0..)
                .map(|n| format!("h:{n}"))
                .find(|key| PartitionId::of(Slot::of(key.as_bytes())) == last_of(core))
        };
        let hashes: Vec<String> = placement.cores().filter_map(hash_of).collect();
        world.ask(&mut writer, "DEBUG SET-ACTIVE-EXPIRE 0");
        for hash in &hashes {
            world.ask(&mut writer, &format!("HSET {hash} stays v"));
            for from in (0..20_000).step_by(1000) {
                let fields: Vec<String> = (from..from + 1000)
                    .map(|field| format!("{field} v"))
                    .collect();
                world.ask(
                    &mut writer,
                    &format!("HSETEX {hash} PX 5 FIELDS 1000 {}", fields.join(" ")),
                );
            }
        }
        world.pass(Duration::from_millis(50));
        let mut client = world.client();
        let mut is_first = true;
        let mut replica = Replica::full_sync(&mut world, &mut client, |world| {
            if std::mem::take(&mut is_first) {
                // Fields expire in batches over many iterations.
                world.ask(&mut writer, "DEBUG SET-ACTIVE-EXPIRE 1");
                while !world
                    .ask(&mut writer, "INFO replication")
                    .text()
                    .contains("state=send_bulk")
                {}
                hashes
                    .iter()
                    .for_each(|hash| drop(world.ask(&mut writer, &format!("SET {hash} v"))));
            }
        });
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
    }
}

/// The string keys of database 0.
type Strings = BTreeMap<Vec<u8>, Vec<u8>>;

/// A random command on a few keys that alternate between strings, small hashes and large hashes.
fn command(rng: &mut Rng, round: u64) -> String {
    let key = |rng: &mut Rng| format!("k:{}", rng.below(12));
    let a = key(rng);
    let b = key(rng);
    let field = rng.below(30);
    let ttl_ms = 1 + rng.below(60);
    // A field too long for a listpack, which forces the large hash encoding.
    let long = "l".repeat(if rng.one_in(4) { 100 } else { 1 });
    match rng.below(16) {
        0 => format!("SET {a} {round}"),
        1 => format!("SET {a} {round} PX {ttl_ms}"),
        2 => format!("DEL {a}"),
        3 => format!("RENAME {a} {b}"),
        4 => format!("COPY {a} {b} REPLACE"),
        5 => format!("MSET {a} {round} {b} {round}"),
        6 => format!("PEXPIRE {a} {ttl_ms}"),
        7 => format!("HPEXPIRE {a} {ttl_ms} FIELDS 2 {field} count"),
        8 => format!("HSETEX {a} PX {ttl_ms} FIELDS 2 {field} {round} more {long}"),
        9 => format!("HDEL {a} {field} count"),
        10 => format!("HINCRBY {a} count 1"),
        11 => format!("HGETDEL {a} FIELDS 1 {field}"),
        12 => format!(
            "EVAL \"redis.call('HSET', KEYS[1], 'more', 1) return redis.call('DEL', ARGV[1])\" 1 \
             {a} {b}"
        ),
        13 => format!("SET {a} {}", "s".repeat(2000)),
        _ => format!("HSET {a} {field} {round} count {round} {long} {round}"),
    }
}

/// Reads all strings and hashes of database 0, key by key.
fn contents(world: &mut World, client: &mut Client) -> (Strings, Hashes) {
    let mut strings = Strings::new();
    let mut hashes = Hashes::new();
    for key in world.ask(client, "KEYS *").parts().to_vec() {
        let key = key.text();
        if world.ask(client, &format!("TYPE {key}")).to_string() == "+string" {
            strings.insert(
                key.as_bytes().to_vec(),
                world.ask(client, &format!("GET {key}")).text().into_bytes(),
            );
            continue;
        }
        let arguments: Vec<Vec<u8>> = world
            .ask(client, &format!("HGETALL {key}"))
            .parts()
            .iter()
            .map(|argument| argument.text().into_bytes())
            .collect();
        hashes.insert(
            (0, key.into_bytes()),
            arguments
                .chunks(2)
                .map(|pair| (pair[0].clone(), pair[1].clone()))
                .collect(),
        );
    }
    (strings, hashes)
}

/// Lowers `maxmemory` far enough to force evictions.
fn limit_memory(world: &mut World) {
    let mut client = world.client();
    // By then, every core has reported its memory usage.
    world.pass(Duration::from_millis(300));
    let info = world.ask(&mut client, "INFO memory").text();
    let field = |name| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
            .expect(name)
    };
    let used = field("used_memory:") - field("mem_not_counted_for_evict:");
    world.ask(
        &mut client,
        &format!("CONFIG SET maxmemory {}", used + 20_000),
    );
}

#[test]
fn full_sync_survives_concurrent_type_changes() {
    let mut evicted = 0;
    for seed in 1..=40 {
        let mut rng = Rng::new(seed);
        let mut world = World::new(
            Recipe::new(seed, [1, 3, 2, 5][(seed % 4) as usize])
                .set("maxmemory-policy", "allkeys-random"),
        );
        let mut writers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        let mut round = 0;
        let mut write = |world: &mut World| {
            round += 1;
            let writer = &mut writers[rng.below(4) as usize];
            writer.send(&command(&mut rng, round));
            if rng.one_in(30) {
                world.pass(Duration::from_millis(rng.below(20)));
            }
            writer.pump();
            while writer.take_reply().is_some() {}
        };
        (0..300).for_each(|_| write(&mut world));
        // A replica that is already online must receive the same changes as one that is syncing.
        let mut clients = [world.client(), world.client()];
        let first = Replica::full_sync(&mut world, &mut clients[0], &mut write);
        if seed % 3 == 0 {
            limit_memory(&mut world);
        }
        let mut replicas = [
            first,
            Replica::full_sync(&mut world, &mut clients[1], &mut write),
        ];
        for _ in 0..400 {
            write(&mut world);
            replicas[1].receive(&mut world, &mut clients[1]);
            replicas[1].apply_received(&mut clients[1]);
        }
        // Let the TTLs expire and the deletions propagate.
        world.pass(Duration::from_millis(200));
        let mut reader = world.client();
        reader.send("WAIT 2 0");
        while reader.take_reply().is_none() {
            for (replica, client) in replicas.iter_mut().zip(&mut clients) {
                replica.receive(&mut world, client);
                replica.apply_received(client);
                assert!(
                    !client.is_closed(),
                    "the replica was disconnected; seed {seed}"
                );
            }
            reader.pump();
        }
        let expected = contents(&mut world, &mut reader);
        for (which, replica) in ["first replica", "second replica"].iter().zip(replicas) {
            let strings = replica
                .keys
                .into_iter()
                .map(|((_, key), (value, _))| (key, value))
                .collect();
            assert_eq!((strings, replica.hashes), expected, "{which}, seed {seed}");
        }
        let info = world.ask(&mut reader, "INFO stats").text();
        evicted += info
            .lines()
            .find_map(|line| line.strip_prefix("evicted_keys:")?.parse::<u64>().ok())
            .expect("a count");
    }
    assert!(evicted > 0, "no keys were evicted");
}
