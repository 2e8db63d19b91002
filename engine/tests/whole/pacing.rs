//! Work that grows with the data or the clients is spread over iterations, shared or avoided.

use netio::sim::{Rng, SimOptions};
use simulation::{Client, Recipe, World};
use std::collections::BTreeSet;
use std::time::Duration;

/// Sends `command` with the arguments that `item` gives for each number below `count`.
fn fill(
    world: &mut World,
    client: &mut Client,
    command: &str,
    count: usize,
    item: impl Fn(usize) -> String,
) {
    for first in (0..count).step_by(500) {
        let items: Vec<String> = (first..count.min(first + 500)).map(&item).collect();
        assert!(
            !world
                .ask(client, &format!("{command} {}", items.join(" ")))
                .to_string()
                .starts_with('-')
        );
    }
}

fn texts(world: &mut World, client: &mut Client, line: &str) -> Vec<String> {
    world
        .ask(client, line)
        .parts()
        .iter()
        .map(|part| part.text())
        .collect()
}

/// A network without delays, so that a reply takes as many iterations as the server needs.
fn instant(cores: u16) -> World {
    let network = SimOptions {
        delay_ns: 0..=0,
        short_one_in: 0,
        socket_bytes_max: 16 << 20,
        segment_bytes_max: 16 << 20,
        ..SimOptions::default()
    };
    World::new(Recipe {
        network,
        ..Recipe::new(1, cores)
    })
}

/// Returns the reply to `line`, and how many pings another client completed meanwhile.
fn ask_beside_pings(
    world: &mut World,
    client: &mut Client,
    line: &str,
) -> (simulation::Value, usize) {
    let mut other = world.client();
    world.ask(&mut other, "PING");
    client.send(line);
    for pings in 0.. {
        world.ask(&mut other, "PING");
        client.pump();
        if let Some(reply) = client.take_reply() {
            other.close();
            return (reply, pings);
        }
    }
    unreachable!()
}

#[test]
fn keys_lets_other_clients_run_and_lists_each_key_once() {
    for cores in [1, 3] {
        let mut world = instant(cores);
        let mut client = world.client();
        fill(&mut world, &mut client, "MSET", 100_000, |number| {
            format!("key:{number} v")
        });
        let (reply, pings) = ask_beside_pings(&mut world, &mut client, "KEYS *7");
        let keys: BTreeSet<String> = reply.parts().iter().map(|key| key.text()).collect();
        assert_eq!((reply.parts().len(), keys.len()), (10_000, 10_000));
        assert!(
            keys.iter().all(|key| key.ends_with('7')) && pings >= 5,
            "{pings} pings"
        );
        // A client's own writes stay in order with it.
        client.send_bytes(b"SET new:1 v\r\nKEYS new:*\r\nSET new:2 v\r\nDEL new:1\r\n");
        assert_eq!(
            [(); 4].map(|()| world.reply(&mut client).to_string()),
            ["+OK", "[\"new:1\"]", "+OK", ":1"]
        );
    }
}

#[test]
fn keys_is_atomic_in_transactions_and_scripts() {
    for cores in [1, 3] {
        let mut world = instant(cores);
        let mut client = world.client();
        let mut renamer = world.client();
        fill(&mut world, &mut client, "MSET", 30_000, |number| {
            format!("key:{number} v")
        });
        world.ask(&mut client, "SET moving:0 v");
        let mut renames = 0;
        for _ in 0..4 {
            client.send_bytes(b"MULTI\r\nKEYS moving:*\r\nEXEC\r\n");
            client.send("EVAL \"return {redis.call('KEYS', 'moving:*')}\" 0");
            let mut replies = Vec::new();
            while replies.len() < 4 {
                world.ask(
                    &mut renamer,
                    &format!("RENAME moving:{renames} moving:{}", renames + 1),
                );
                renames += 1;
                client.pump();
                replies.extend(std::iter::from_fn(|| client.take_reply()));
            }
            assert_eq!(
                [2, 3].map(|at| replies[at].parts()[0].parts().len()),
                [1, 1],
                "{cores} cores"
            );
        }
    }
}

#[test]
fn client_list_lets_other_clients_run() {
    for cores in [1, 2] {
        let mut world = instant(cores);
        let mut clients: Vec<Client> = (0..3000).map(|_| world.client()).collect();
        world.pass(Duration::from_millis(200));
        let (reply, pings) = ask_beside_pings(&mut world, &mut clients[0], "CLIENT LIST");
        let list = reply.text();
        let ids: BTreeSet<&str> = list
            .lines()
            .map(|line| line.split(' ').next().unwrap())
            .collect();
        assert_eq!((list.lines().count(), ids.len()), (3001, 3001));
        assert!(pings >= 3, "{pings} pings");
    }
}

#[test]
fn periodic_work_and_info_visit_no_idle_connection() {
    let mut world = World::new(
        Recipe::new(1, 2)
            .set("timeout", "600")
            .set("maxmemory-clients", "100mb"),
    );
    let mut clients: Vec<Client> = (0..1000).map(|_| world.client()).collect();
    for (index, client) in clients.iter_mut().enumerate() {
        client.send(
            [
                "PING",
                "SUBSCRIBE news",
                "CLIENT TRACKING ON",
                "WATCH k",
                "BLPOP queue 0",
            ][index % 5],
        );
    }
    world.pass(Duration::from_secs(5));
    assert_eq!(world.reply(&mut clients[0]).to_string(), "+PONG");
    let visits = |world: &World| {
        world
            .cores
            .iter()
            .map(|core| core.work_counts().connection_visits)
            .sum::<u64>()
    };
    let before = visits(&world);
    world.pass(Duration::from_secs(60));
    let info = world.ask(&mut clients[0], "INFO everything").text();
    assert!(
        visits(&world) - before < 50,
        "{} visits",
        visits(&world) - before
    );
    for field in [
        "connected_clients:1000",
        "pubsub_clients:200",
        "tracking_clients:200",
        "watching_clients:200",
        "blocked_clients:200",
    ] {
        assert!(info.lines().any(|line| line == field), "{field}");
    }
}

#[test]
fn a_copied_collection_is_independent_of_its_source() {
    type Item = fn(usize) -> String;
    let kinds: [(&str, Item, &str, &str); 4] = [
        (
            "SADD",
            |number| format!("m{number}"),
            "SREM # m5 m2500",
            "SMEMBERS #",
        ),
        (
            "HSET",
            |number| format!("m{number} v{number}"),
            "HSET # m5 changed m2500 x5000",
            "HGETALL #",
        ),
        (
            "ZADD",
            |number| format!("{number} m{number}"),
            "ZADD # 9999 m5 -1 m2500",
            "ZRANGE # 0 -1 WITHSCORES",
        ),
        (
            "RPUSH",
            |number| format!("m{number}"),
            "LSET # 2500 changed",
            "LRANGE # 0 -1",
        ),
    ];
    for (cores, (add, item, change, read)) in [1, 3]
        .into_iter()
        .flat_map(|cores| kinds.map(|kind| (cores, kind)))
    {
        let mut world = World::new(
            Recipe::new(1, cores)
                .with_directory("/data")
                .set("durability", "batch"),
        );
        world.recover();
        let mut client = world.client();
        let sorted = |world: &mut World, client: &mut Client, key: &str| {
            BTreeSet::from_iter(texts(world, client, &read.replace('#', key)))
        };
        fill(
            &mut world,
            &mut client,
            &format!("{add} source"),
            5000,
            item,
        );
        world.ask(&mut client, "EXPIRE source 1000");
        let original = sorted(&mut world, &mut client, "source");
        for copy in ["{source}a", "b", "c", "d"] {
            assert_eq!(
                world
                    .ask(&mut client, &format!("COPY source {copy}"))
                    .integer(),
                1
            );
        }
        for key in ["source", "b"] {
            world.ask(&mut client, &change.replace('#', key));
        }
        let changed = sorted(&mut world, &mut client, "source");
        assert!(changed != original, "{add}");
        world.ask(&mut client, "DEL source");
        for _ in 0..2 {
            for (key, expected) in [
                ("{source}a", &original),
                ("b", &changed),
                ("c", &original),
                ("d", &original),
            ] {
                assert!(
                    sorted(&mut world, &mut client, key) == *expected,
                    "{add} {key}, {cores} cores"
                );
                assert!(world.ask(&mut client, &format!("TTL {key}")).integer() > 900);
            }
            world.cores.iter().for_each(|core| core.shard().check());
            world.power_cycle(cores);
            client = world.client();
        }
    }
}

#[test]
fn a_large_range_is_gone_before_its_members_are_freed() {
    for removal in [
        "ZREMRANGEBYRANK z 100 39899",
        "ZREMRANGEBYSCORE z 100 39899",
    ] {
        let mut world = instant(1);
        let mut client = world.client();
        fill(&mut world, &mut client, "ZADD z", 40_000, |number| {
            format!("{number} m{number}")
        });
        let full = world.cores[0].shard().used_bytes();
        let script = [
            (removal, ":39800"),
            ("ZCARD z", ":200"),
            ("ZSCORE z m20000", "nil"),
            ("ZREM z m20001", ":0"),
            ("ZADD z XX 1 m20002", ":0"),
            ("ZADD z 500 m20003", ":1"),
            ("ZINCRBY z 600 m39899", "\"600\""),
            ("ZRANK z m39900", ":102"),
            (
                "ZRANGE z 99 102",
                "[\"m99\" \"m20003\" \"m39899\" \"m39900\"]",
            ),
            ("COPY z copy", ":1"),
            ("ZINTERCARD 2 z copy", ":202"),
            ("ZUNIONSTORE union 1 z", ":202"),
        ];
        client.send_bytes(
            script
                .map(|(line, _)| format!("{line}\r\n"))
                .concat()
                .as_bytes(),
        );
        for (line, expected) in script {
            assert_eq!(world.reply(&mut client).to_string(), expected, "{line}");
        }
        assert_eq!(
            world.ask(&mut client, "ZSCAN z 0 COUNT 100000").parts()[1]
                .parts()
                .len(),
            2 * 202
        );
        assert_eq!(
            texts(&mut world, &mut client, "ZRANDMEMBER z 1000").len(),
            202
        );
        world.pass(Duration::from_secs(1));
        assert_eq!(
            texts(&mut world, &mut client, "ZRANGE z 0 -1"),
            texts(&mut world, &mut client, "ZRANGE copy 0 -1")
        );
        assert!(world.cores[0].shard().used_bytes() < full / 2);
        world.cores[0].shard().check();
    }
}

#[test]
fn range_deletes_match_a_model_through_snapshots_and_power_losses() {
    for seed in 0..6 {
        let cores = 1 + seed as u16 % 2;
        let mut world = World::new(
            Recipe::new(seed, cores)
                .with_directory("/data")
                .set("durability", "batch"),
        );
        world.recover();
        let mut client = world.client();
        let mut rng = Rng::new(seed);
        fill(&mut world, &mut client, "ZADD z", 20_000, |number| {
            format!("{number} {number}")
        });
        let mut model: BTreeSet<u64> = (0..20_000).collect();
        for _ in 0..3 {
            // One pipeline, so that later commands meet the members that earlier ones have yet to
            // free.
            let mut pipeline = String::new();
            let mut expected = Vec::new();
            for _ in 0..2 {
                let low = rng.below(18_000);
                let len = 1024 + rng.below(2000);
                pipeline += &format!("ZREMRANGEBYSCORE z {low} ({}\r\n", low + len);
                expected.push(model.extract_if(low..low + len, |_| true).count());
                for member in [(); 20].map(|()| low + rng.below(len)) {
                    pipeline += &format!("ZADD z {member} {member}\r\nZRANK z {member}\r\n");
                    expected.extend([model.insert(member).into(), model.range(..member).count()]);
                }
            }
            client.send_bytes((pipeline + "BGSAVE\r\n").as_bytes());
            let replies: Vec<usize> = expected
                .iter()
                .map(|_| world.reply(&mut client).integer() as usize)
                .collect();
            assert_eq!(replies, expected, "seed {seed}");
            assert!(world.reply(&mut client).to_string().starts_with('+'));
            world.cores.iter().for_each(|core| core.shard().check());
            world.pass(Duration::from_secs(2));
            world.power_cycle(cores);
            client = world.client();
            assert!(
                texts(&mut world, &mut client, "ZRANGE z 0 -1")
                    .into_iter()
                    .eq(model.iter().map(u64::to_string)),
                "seed {seed}"
            );
        }
    }
}

/// Commands that create a collection of `LONG` elements, and reads of all or most of it.
const LONG: usize = 30_000;
const LONG_READS: [(&str, &[&str]); 4] = [
    ("HSET", &["HGETALL k", "HKEYS k", "HVALS k"]),
    ("SADD", &["SMEMBERS k"]),
    ("RPUSH", &["LRANGE k 0 -1", "LRANGE k 77 -78"]),
    (
        "ZADD",
        &[
            "ZRANGE k 0 -1 WITHSCORES",
            "ZREVRANGE k 5 -9",
            "ZRANGE k +inf (10 BYSCORE REV LIMIT 3 25000 WITHSCORES",
        ],
    ),
];

fn fill_long(world: &mut World, client: &mut Client, command: &str) {
    let count = if matches!(command, "HSET" | "ZADD") {
        LONG
    } else {
        LONG / 2
    };
    fill(world, client, &format!("{command} k"), count, |number| {
        format!("{number} element:{number}")
    });
}

#[test]
fn a_long_reply_lets_other_clients_run_and_equals_the_unsliced_one() {
    for (cores, protocol) in [(1, 2), (3, 3), (4, 2)] {
        for (command, reads) in LONG_READS {
            let mut world = instant(cores);
            let mut client = world.client();
            world.ask(&mut client, &format!("HELLO {protocol}"));
            fill_long(&mut world, &mut client, command);
            for read in reads {
                world.ask(&mut client, "CONFIG RESETSTAT");
                let (reply, pings) = ask_beside_pings(&mut world, &mut client, read);
                assert!(pings >= 3, "{read} on {cores} cores: {pings} pings");
                let stats = world.ask(&mut client, "INFO stats commandstats").text();
                let name = read.split(' ').next().unwrap().to_lowercase();
                assert!(stats.contains("keyspace_hits:1\r"), "{stats}");
                assert!(stats.contains(&format!("_{name}:calls=1,")), "{stats}");

                world.ask(&mut client, "MULTI");
                world.ask(&mut client, read);
                let unsliced = world.ask(&mut client, "EXEC");
                assert!(
                    reply.to_string() == unsliced.parts()[0].to_string(),
                    "{read}"
                );
            }
        }
    }
}

#[test]
fn long_replies_have_the_right_elements() {
    let mut world = instant(1);
    let mut client = world.client();
    let element = |number| format!("element:{number}");
    fill(&mut world, &mut client, "RPUSH list", LONG, element);
    fill(&mut world, &mut client, "SADD set", LONG, element);
    fill_long(&mut world, &mut client, "ZADD");
    let middle: Vec<_> = (5..LONG - 8).map(element).collect();
    assert!(texts(&mut world, &mut client, "LRANGE list 5 -9") == middle);
    let mut descending = texts(&mut world, &mut client, "ZREVRANGE k 8 -6");
    descending.reverse();
    assert!(descending == middle);
    let members = texts(&mut world, &mut client, "SMEMBERS set");
    assert_eq!(members.len(), LONG);
    assert!(BTreeSet::from_iter(members) == (0..LONG).map(element).collect());
}

#[test]
fn a_long_reply_shows_one_state_and_keeps_its_place_in_the_pipeline() {
    for cores in [1, 3] {
        let mut world = instant(cores);
        let mut reader = world.client();
        let mut writer = world.client();
        fill(&mut world, &mut reader, "RPUSH k", LONG, |n| n.to_string());
        for _ in 0..3 {
            reader.send_bytes(b"RPUSH k end\r\nLRANGE k 0 -2\r\nLREM k 1 end\r\n");
            let mut replies = Vec::new();
            while replies.len() < 3 {
                // A rotation between two slices would repeat or omit an element.
                world.ask(&mut writer, "LMOVE k k LEFT RIGHT");
                reader.pump();
                replies.extend(std::iter::from_fn(|| reader.take_reply()));
            }
            let elements: BTreeSet<_> = replies[1].parts().iter().map(|part| part.text()).collect();
            assert_eq!((replies[1].parts().len(), elements.len()), (LONG, LONG));
            assert_eq!(replies[2].to_string(), ":1");
        }
    }
}

#[test]
fn a_key_that_expires_during_its_long_reply_is_missing() {
    let mut world = instant(1);
    let mut client = world.client();
    fill_long(&mut world, &mut client, "HSET");
    world.ask(&mut client, "PEXPIRE k 1000");
    client.send("HGETALL k");
    for _ in 0..5 {
        client.pump();
        world.turn_all();
    }
    world.net.advance(Duration::from_secs(2));
    assert_eq!(world.reply(&mut client).to_string(), "[]");
    assert_eq!(world.ask(&mut client, "SET k v").to_string(), "+OK");
}
