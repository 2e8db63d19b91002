//! Blocking commands, with the key, the blocked client and the writer on any combination of cores.

use netio::sim::Rng;
use simulation::{Client, Recipe, Value, World, check};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Runs the server until `count` clients are blocked.
#[track_caller]
fn until_blocked(world: &mut World, count: usize) {
    let mut watcher = world.client();
    loop {
        let info = world.ask(&mut watcher, "INFO clients").to_string();
        if info.contains(&format!("blocked_clients:{count}")) {
            return watcher.close();
        }
        world.pass(Duration::from_millis(1));
    }
}

/// Sends a command on a new connection and returns its reply.
fn ask_on_new_connection(world: &mut World, line: &str) -> Value {
    let mut client = world.client();
    let reply = world.ask(&mut client, line);
    client.close();
    reply
}

/// Lets the server go idle, then returns the client's next reply, or an empty string if there is
/// none.
fn reply_when_idle(world: &mut World, client: &mut Client) -> String {
    world.pass(Duration::from_millis(50));
    client.pump();
    client
        .take_reply()
        .map_or_else(String::new, |reply| reply.to_string())
}

/// The reader must wake when a pending entry has been idle long enough, although nothing touches
/// the key.
#[test]
fn blocked_claim_wakes_when_entry_becomes_idle() {
    for (seed, cores) in [(1, 1), (2, 3), (3, 4)] {
        let mut world = World::new(Recipe::new(seed, cores));
        for line in [
            "XADD a 1-1 f v",
            "XGROUP CREATE a g 0",
            "XGROUP CREATE b g 0 MKSTREAM",
            "XREADGROUP GROUP g x STREAMS a >",
        ] {
            ask_on_new_connection(&mut world, line);
        }
        let mut waiting = world.client();
        let start = world.net.now().monotonic;
        waiting.send("XREADGROUP GROUP g y BLOCK 0 CLAIM 2000 STREAMS a b > >");
        assert_eq!(
            world.reply(&mut waiting).parts()[0].parts()[1].parts()[0].parts()[3].integer(),
            1,
            "delivered once before"
        );
        let ms = world.net.now().monotonic.since(start) / 1_000_000;
        assert!((1900..2200).contains(&ms), "{ms} ms, {cores} cores");
    }
}

#[test]
fn available_elements_are_popped_without_blocking() {
    check(
        r#"
        a> RPUSH l 1 2 3 4
        = :4
        a> BLPOP none l 0
        = ["l" "1"]
        a> BRPOP l none 0
        = ["l" "4"]
        a> BLMPOP 0 3 none other l LEFT COUNT 5
        = ["l" ["2" "3"]]
        a> RPUSH l 1
        = :1
        a> BLMOVE l m LEFT LEFT 0
        = "1"
        a> BRPOPLPUSH m n 0
        = "1"
        a> LRANGE n 0 -1
        = ["1"]
        a> ZADD z 1 a 2 b 3 c
        = :3
        a> BZPOPMIN none z 0
        = ["z" "a" "1"]
        a> BZPOPMAX z none 0
        = ["z" "c" "3"]
        a> BZMPOP 0 2 none z MIN
        = ["z" [["b" "2"]]]
        a> BLPOP none n x
        = -ERR timeout is not a float or out of range
        a> BLPOP none n -1
        = -ERR timeout is negative
        a> SET s 1
        = +OK
        a> BLPOP none s n 0
        = -WRONGTYPE …
        a> BLPOP none other 0.01
        = nil[]
        a> BLMOVE none n LEFT LEFT 0.01
        = nil[]
        a> LLEN n
        = :1
        "#,
    );
}

#[test]
fn moves_and_multi_key_pops_work_across_cores() {
    check(
        r#"
        a> RPUSH a 1 2 3
        = :3
        a> SET s word
        = +OK
        a> LMOVE a b LEFT RIGHT
        = "1"
        a> LMOVE a c RIGHT LEFT
        = "3"
        a> LMOVE a d LEFT LEFT
        = "2"
        a> LMOVE a d LEFT LEFT
        = nil
        a> RPOPLPUSH d e
        = "2"
        a> EXISTS a d
        = :0
        a> LMOVE b s LEFT RIGHT
        = -WRONGTYPE …
        a> LMOVE s b LEFT RIGHT
        = -WRONGTYPE …
        a> LMOVE none s LEFT RIGHT
        = nil
        a> LMOVE b c UP RIGHT
        = -ERR syntax error
        a> BLMOVE b c LEFT RIGHT x
        = -ERR timeout is not a float or out of range
        a> LMPOP 4 a d b c LEFT COUNT 5
        = ["b" ["1"]]
        a> LMPOP 4 a d b c UP
        = -ERR syntax error
        a> LMPOP 4 a s e c LEFT
        = -WRONGTYPE …
        a> LMPOP 3 a b d LEFT
        = nil[]
        a> ZADD z 1 m
        = :1
        a> ZMPOP 3 none z a MAX
        = ["z" [["m" "1"]]]
        a> LRANGE c 0 -1
        = ["3"]
        a> LRANGE e 0 -1
        = ["2"]
        "#,
    );
}

#[test]
fn blocked_clients_are_served_in_fifo_order() {
    for (seed, cores, keys) in [
        (1, 1, "l"),
        (2, 2, "l"),
        (3, 3, "l"),
        (4, 1, "a b l"),
        (5, 4, "{l}a {l}b l"),
        (6, 3, "a l b c d"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        for (index, client) in clients.iter_mut().enumerate() {
            client.send(&format!("BLPOP {keys} 0"));
            until_blocked(&mut world, index + 1);
        }
        let mut pusher = world.client();
        assert_eq!(world.ask(&mut pusher, "RPUSH l 0 1 2").integer(), 3);
        assert_eq!(
            world.ask(&mut pusher, "RPUSH l 3").integer(),
            1,
            "the earlier elements were already popped"
        );
        world.ask(&mut pusher, "RPUSH l 4 5 6");
        for (index, client) in clients.iter_mut().enumerate() {
            assert_eq!(
                world.reply(client).to_string(),
                format!("[\"l\" \"{index}\"]"),
                "seed {seed}"
            );
        }
        assert_eq!(
            world.ask(&mut pusher, "LRANGE l 0 -1").to_string(),
            "[\"6\"]"
        );
        until_blocked(&mut world, 0);
    }
}

#[test]
fn timed_out_client_pops_nothing() {
    for (seed, cores, keys) in [
        (1, 1, "l"),
        (2, 3, "l"),
        (3, 3, "a l b c"),
        (4, 2, "a l b c"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        world.ask(&mut client, "PING");
        let start = world.net.now().monotonic;
        assert_eq!(
            world
                .ask(&mut client, &format!("BRPOP {keys} 0.25"))
                .to_string(),
            "nil[]"
        );
        let ms = world.net.now().monotonic.since(start) / 1_000_000;
        assert!((250..300).contains(&ms), "{ms} ms; seed {seed}");
        world.ask(&mut client, "RPUSH l x");
        assert_eq!(world.ask(&mut client, "LLEN l").integer(), 1);
        until_blocked(&mut world, 0);
    }
}

#[test]
fn disconnected_blocked_client_is_not_listed() {
    for (seed, cores, keys) in [
        (1, 1, "l"),
        (2, 3, "l"),
        (3, 3, "a l b c"),
        (4, 2, "a l b c"),
        (5, 3, "k"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        let mut other = world.client();
        world.ask(&mut other, "PING");
        client.send(&format!("BLPOP {keys} 0"));
        until_blocked(&mut world, 1);
        client.close();
        other.send("CLIENT LIST");
        // The disconnect and the request both arrive before the next event-loop iteration.
        world.net.advance(Duration::from_millis(1));
        assert_eq!(
            world.reply(&mut other).text().lines().count(),
            1,
            "seed {seed}"
        );
        until_blocked(&mut world, 0);
    }
}

#[test]
fn client_unblock_ends_a_wait() {
    for (seed, cores, keys) in [
        (1, 1, "l"),
        (2, 3, "l"),
        (3, 3, "a l b c"),
        (4, 2, "a l b c"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        let mut other = world.client();
        let id = world.ask(&mut client, "CLIENT ID").integer();
        assert_eq!(
            world
                .ask(&mut other, &format!("CLIENT UNBLOCK {id}"))
                .integer(),
            0
        );
        for (how, reply) in [
            ("", "nil[]"),
            ("TIMEOUT", "nil[]"),
            ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ] {
            client.send(&format!("BLPOP {keys} 0"));
            until_blocked(&mut world, 1);
            let list = world
                .ask(&mut other, &format!("CLIENT LIST ID {id}"))
                .to_string();
            assert!(list.contains("flags=b"), "{list}");
            assert_eq!(
                world
                    .ask(&mut other, &format!("CLIENT UNBLOCK {id} {how}"))
                    .integer(),
                1
            );
            assert_eq!(world.reply(&mut client).to_string(), reply, "seed {seed}");
        }
        assert_eq!(
            world
                .ask(&mut other, &format!("CLIENT UNBLOCK {id}"))
                .integer(),
            0
        );
        world.ask(&mut other, "RPUSH l x");
        assert_eq!(world.ask(&mut other, "LLEN l").integer(), 1);
    }
}

#[test]
fn nothing_is_popped_for_disconnected_clients() {
    for (seed, cores, keys) in [
        (1, 1, "l"),
        (2, 3, "l"),
        (3, 3, "a l b c"),
        (4, 2, "a l b c"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut other = world.client();
        let mut disconnected = world.client();
        let mut killed = world.client();
        let mut remaining = world.client();
        let id = world.ask(&mut killed, "CLIENT ID").integer();
        for (index, client) in [&mut disconnected, &mut killed, &mut remaining]
            .into_iter()
            .enumerate()
        {
            client.send(&format!("BLPOP {keys} 0"));
            until_blocked(&mut world, index + 1);
        }
        disconnected.close();
        until_blocked(&mut world, 2);
        assert_eq!(
            world
                .ask(&mut other, &format!("CLIENT KILL ID {id}"))
                .integer(),
            1
        );
        world.ask(&mut other, "RPUSH l x y");
        assert_eq!(
            world.reply(&mut remaining).to_string(),
            "[\"l\" \"x\"]",
            "seed {seed}"
        );
        assert_eq!(
            world.ask(&mut other, "LRANGE l 0 -1").to_string(),
            "[\"y\"]"
        );
    }
}

#[test]
fn half_close_while_blocked_drops_later_requests() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 2), (4, 2), (5, 3), (6, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        client.send("BLPOP l 0");
        until_blocked(&mut world, 1);
        client.send("SET k v");
        world.pass(Duration::from_millis(1));
        client.finish();
        world.closed(&mut client);
        client.pump();
        assert_eq!(
            client.take_reply(),
            None,
            "the client would mistake it for the reply to BLPOP; seed {seed}"
        );
        let mut other = world.client();
        assert_eq!(world.ask(&mut other, "EXISTS k").integer(), 0);
    }
}

#[test]
fn blmove_wakes_a_chain_of_blocked_clients() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 4), (5, 4)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut clients: Vec<Client> = (0..5).map(|_| world.client()).collect();
        for (index, client) in clients.iter_mut().enumerate() {
            client.send(&format!(
                "BLMOVE k{} k{} LEFT RIGHT 0",
                4 - index,
                5 - index
            ));
            until_blocked(&mut world, index + 1);
        }
        let mut pusher = world.client();
        world.ask(&mut pusher, "RPUSH k0 x");
        for client in &mut clients {
            assert_eq!(world.reply(client).to_string(), "\"x\"", "seed {seed}");
        }
        assert_eq!(
            world.ask(&mut pusher, "LRANGE k5 0 -1").to_string(),
            "[\"x\"]"
        );
    }
}

#[test]
fn a_json_document_does_not_unblock_a_stream_reader() {
    let mut world = World::new(Recipe::new(1, 2));
    let mut reader = world.client();
    let mut writer = world.client();
    reader.send("XREAD BLOCK 0 STREAMS k $");
    until_blocked(&mut world, 1);
    assert_eq!(world.ask(&mut writer, "JSON.SET k $ 1").text(), "OK");
    assert_eq!(reply_when_idle(&mut world, &mut reader), "");
    world.ask(&mut writer, "DEL k");
    world.ask(&mut writer, "XADD k 1-1 field value");
    assert!(world.reply(&mut reader).to_string().contains("1-1"));
}

#[test]
fn only_the_matching_type_unblocks() {
    for (seed, cores) in [(1, 1), (2, 3), (3, 2)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut list = world.client();
        let mut set = world.client();
        let mut mover = world.client();
        let mut other = world.client();
        list.send("BLPOP k 0");
        set.send("BZPOPMAX k 0");
        until_blocked(&mut world, 2);
        for line in ["SET k 1", "DEL k", "SADD k x", "DEL k", "ZADD k 1 a 2 b"] {
            world.ask(&mut other, line);
        }
        assert_eq!(world.reply(&mut set).to_string(), "[\"k\" \"b\" \"2\"]");
        assert_eq!(reply_when_idle(&mut world, &mut list), "");
        world.ask(&mut other, "RPUSH source x");
        world.ask(&mut other, "RENAME source k");
        assert_eq!(world.reply(&mut list).to_string(), "[\"k\" \"x\"]");
        // If the destination is not a list, the element stays in the source.
        world.ask(&mut other, "SET k word");
        mover.send("BLMOVE source k LEFT LEFT 0");
        until_blocked(&mut world, 1);
        world.ask(&mut other, "RPUSH source y");
        assert!(
            world
                .reply(&mut mover)
                .to_string()
                .starts_with("-WRONGTYPE")
        );
        assert_eq!(world.ask(&mut other, "LLEN source").integer(), 1);
    }
}

#[test]
fn swapdb_unblocks_clients() {
    for (seed, cores) in [(1, 1), (2, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut waiter = world.client();
        let mut other = world.client();
        waiter.send("BLPOP k 0");
        until_blocked(&mut world, 1);
        for line in [
            "SELECT 1",
            "RPUSH k x",
            "FLUSHDB",
            "RPUSH k y",
            "SWAPDB 0 1",
        ] {
            world.ask(&mut other, line);
        }
        assert_eq!(world.reply(&mut waiter).to_string(), "[\"k\" \"y\"]");
    }
}

#[test]
fn requests_behind_a_blocked_command_wait() {
    for (seed, cores) in [(1, 1), (2, 3), (3, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        let mut other = world.client();
        for line in [
            "SET a 1",
            "BLPOP k l 0",
            "GET a",
            "BLPOP k 0.01",
            "ECHO end",
        ] {
            client.send(line);
        }
        assert_eq!(world.reply(&mut client).to_string(), "+OK");
        until_blocked(&mut world, 1);
        assert_eq!(reply_when_idle(&mut world, &mut client), "");
        world.ask(&mut other, "SET a 2");
        world.ask(&mut other, "LPUSH l x");
        for expected in ["[\"l\" \"x\"]", "\"2\"", "nil[]", "\"end\""] {
            assert_eq!(
                world.reply(&mut client).to_string(),
                expected,
                "seed {seed}"
            );
        }
    }
}

/// Clients push, move and pop elements. They block on one core or several, with or without a
/// timeout, and are occasionally unblocked. Each element must be popped exactly once or still be in
/// a list.
#[test]
fn elements_are_neither_lost_nor_duplicated() {
    const KEYS: u64 = 5;
    for seed in 0..40 {
        let cores = 1 + seed as u16 % 4;
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut consumers: Vec<(Client, i64)> = (0..8).map(|_| (world.client(), 0)).collect();
        for (client, id) in &mut consumers {
            *id = world.ask(client, "CLIENT ID").integer();
        }
        let mut other = world.client();
        let mut idle: BTreeSet<usize> = (0..consumers.len()).collect();
        let mut pushed: u64 = 0;
        let mut taken: BTreeMap<String, usize> = BTreeMap::new();
        let mut record = |reply: Value| {
            // A pop returns the key and the element. A move returns only the element, which is
            // counted later.
            if let Value::Array(parts) = reply {
                *taken.entry(parts[1].to_string()).or_default() += 1;
            }
        };
        for _ in 0..400 {
            let key = |rng: &mut Rng| format!("k{}", rng.below(KEYS));
            match rng.below(10) {
                0..4 => {
                    let elements: Vec<String> = (0..1 + rng.below(3))
                        .map(|nth| format!("e{}", pushed + nth))
                        .collect();
                    pushed += elements.len() as u64;
                    other.send(&format!("RPUSH {} {}", key(&mut rng), elements.join(" ")));
                }
                4 => other.send(&format!(
                    "LMOVE {} {} LEFT RIGHT",
                    key(&mut rng),
                    key(&mut rng)
                )),
                5 => other.send(&format!(
                    "CLIENT UNBLOCK {}",
                    consumers[rng.below(8) as usize].1
                )),
                _ => {
                    let Some(index) = idle.pop_first() else {
                        continue;
                    };
                    let limit = ["0", "0", "0.002", "0.03"][rng.below(4) as usize];
                    let line = match rng.below(4) {
                        0 => format!(
                            "BLMOVE {} {} LEFT RIGHT {limit}",
                            key(&mut rng),
                            key(&mut rng)
                        ),
                        1 => format!("BLPOP {} {limit}", key(&mut rng)),
                        _ => format!(
                            "BRPOP {} {} {} {limit}",
                            key(&mut rng),
                            key(&mut rng),
                            key(&mut rng)
                        ),
                    };
                    consumers[index].0.send(&line);
                }
            }
            if rng.one_in(3) {
                world.pass(Duration::from_micros(rng.below(3000)));
            }
            for (index, (client, _)) in consumers
                .iter_mut()
                .enumerate()
                .filter(|(index, _)| !idle.contains(index))
                .collect::<Vec<_>>()
            {
                client.pump();
                if let Some(reply) = client.take_reply() {
                    record(reply);
                    idle.insert(index);
                }
            }
        }
        // Wait for the last requests, which could otherwise move elements during the count.
        other.send("ECHO done");
        while world.reply(&mut other).to_string() != "\"done\"" {}
        for index in (0..consumers.len()).filter(|index| !idle.contains(index)) {
            let (client, id) = &mut consumers[index];
            // The client may not have blocked yet, or may already have been served.
            loop {
                ask_on_new_connection(&mut world, &format!("CLIENT UNBLOCK {id}"));
                client.pump();
                if let Some(reply) = client.take_reply() {
                    break record(reply);
                }
            }
        }
        let mut left = 0;
        for key in 0..KEYS {
            let list = ask_on_new_connection(&mut world, &format!("LRANGE k{key} 0 -1"));
            left += list.parts().len();
            list.parts()
                .iter()
                .for_each(|element| *taken.entry(element.to_string()).or_default() += 1);
        }
        assert!(
            taken.len() as u64 == pushed && taken.values().all(|times| *times == 1),
            "{left} left; {taken:?}; seed {seed}"
        );
        until_blocked(&mut world, 0);
    }
}

/// Reading from `$` returns entries added during the wait and no older ones, on any number of
/// cores.
#[test]
fn stream_readers_block_for_new_entries() {
    for cores in [1, 2, 3, 5] {
        let mut world = World::new(Recipe::new(77, cores));
        let mut reader = world.client();
        let mut writer = world.client();
        world.ask(&mut writer, "XADD a 1-1 old 1");
        reader.send("XREAD BLOCK 0 STREAMS a b c $ $ $");
        world.pass(Duration::from_millis(20));
        reader.pump();
        assert!(reader.take_reply().is_none());
        world.ask(&mut writer, "XADD b 5-5 new 2");
        assert_eq!(
            world.reply(&mut reader).to_string(),
            "[[\"b\" [[\"5-5\" [\"new\" \"2\"]]]]]",
            "{cores} cores"
        );
        world.ask(&mut writer, "XGROUP CREATE a group $");
        reader.send("XREADGROUP GROUP group me BLOCK 0 STREAMS a >");
        world.ask(&mut writer, "XADD a 2-1 more 3");
        assert_eq!(
            world.reply(&mut reader).to_string(),
            "[[\"a\" [[\"2-1\" [\"more\" \"3\"]]]]]",
            "{cores} cores"
        );
        reader.send("XREADGROUP GROUP group me BLOCK 0 STREAMS a >");
        world.pass(Duration::from_millis(20));
        world.ask(&mut writer, "DEL a");
        assert!(
            world.reply(&mut reader).to_string().starts_with("-NOGROUP"),
            "{cores} cores"
        );
        world.ask(&mut writer, "XGROUP CREATE a group $ MKSTREAM");
        reader.send("XREADGROUP GROUP group me BLOCK 0 STREAMS a >");
        world.pass(Duration::from_millis(20));
        world.ask(&mut writer, "SET a text");
        assert!(
            world
                .reply(&mut reader)
                .to_string()
                .starts_with("-WRONGTYPE"),
            "{cores} cores"
        );
        world.ask(&mut writer, "DEL a");
        assert_eq!(
            world
                .ask(&mut reader, "XREAD BLOCK 10 STREAMS a b $ $")
                .to_string(),
            "nil[]"
        );
    }
}
