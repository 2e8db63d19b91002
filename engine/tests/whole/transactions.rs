//! `MULTI`, `EXEC` and `WATCH`: atomicity with keys on the client's core, on another core, and on
//! several.

use crate::durable;
use netio::sim::Rng;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Checks that each command gets its expected reply, whatever the number of cores.
#[track_caller]
fn check(script: &[(&str, &str)]) {
    for cores in [1, 2, 3, 5] {
        let mut world = World::new(Recipe::new(cores.into(), cores));
        let mut client = world.client();
        for (line, expected) in script {
            let got = world.ask(&mut client, line).to_string();
            assert_eq!(got, *expected, "{line}; {cores} cores");
        }
    }
}

#[test]
fn commands_are_queued_and_run_in_order() {
    check(&[
        ("EXEC", "-ERR EXEC without MULTI"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("MULTI", "+OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("SET a 1", "+QUEUED"),
        ("INCR a", "+QUEUED"),
        ("SET b x", "+QUEUED"),
        ("MGET a b c", "+QUEUED"),
        ("RENAME a d", "+QUEUED"),
        ("LPUSH b y", "+QUEUED"),
        ("DEL a b c d", "+QUEUED"),
        (
            "EXEC",
            "[+OK :2 +OK [\"2\" \"x\" nil] +OK -WRONGTYPE Operation against a key holding the \
             wrong kind of value :2]",
        ),
        ("GET d", "nil"),
        ("MULTI", "+OK"),
        ("EXEC", "[]"),
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("DISCARD", "+OK"),
        ("GET a", "nil"),
    ]);
}

#[test]
fn rejected_command_aborts_the_transaction() {
    check(&[
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("SET a", "-ERR wrong number of arguments for 'set' command"),
        ("SET b 1", "+QUEUED"),
        (
            "EXEC",
            "-EXECABORT Transaction discarded because of previous errors.",
        ),
        ("EXISTS a b", ":0"),
        ("MULTI", "+OK"),
        (
            "EXEC foo",
            "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' \
             command",
        ),
        ("EXEC", "-ERR EXEC without MULTI"),
        ("MULTI", "+OK"),
        ("WATCH a", "-ERR WATCH inside MULTI is not allowed"),
        ("SET a 1", "+QUEUED"),
        ("EXEC", "[+OK]"),
    ]);
}

#[test]
fn server_command_replies_keep_their_position() {
    check(&[
        ("MULTI", "+OK"),
        ("PING", "+QUEUED"),
        ("SET a 1", "+QUEUED"),
        ("SELECT 3", "+QUEUED"),
        ("SET a 3", "+QUEUED"),
        ("CONFIG GET databases", "+QUEUED"),
        ("GET a", "+QUEUED"),
        ("ECHO end", "+QUEUED"),
        (
            "EXEC",
            "[+PONG +OK +OK +OK [\"databases\" \"16\"] \"3\" \"end\"]",
        ),
        ("GET a", "\"3\""),
        ("SELECT 0", "+OK"),
        ("GET a", "\"1\""),
    ]);
}

#[test]
fn transaction_finishes_after_its_client_is_killed() {
    for iterations in 0..24 {
        let mut world = World::new(Recipe::new(iterations, 3));
        let mut subscriber = world.client();
        let mut publisher = world.client();
        let mut killer = world.client();
        world.ask(&mut subscriber, "SUBSCRIBE news");
        world.ask(&mut killer, "PING");
        [
            "MULTI",
            "SET done 1",
            "CLIENT LIST",
            "PUBLISH news done",
            "EXEC",
        ]
        .iter()
        .for_each(|line| publisher.send(line));
        (0..iterations).for_each(|_| world.turn_all());
        world.ask(&mut killer, "CLIENT KILL TYPE normal");
        let is_done = world.ask(&mut killer, "EXISTS done").to_string() == ":1";
        world.ask(&mut killer, "PUBLISH news last");
        let expected = if is_done {
            "[\"message\" \"news\" \"done\"]"
        } else {
            "[\"message\" \"news\" \"last\"]"
        };
        assert_eq!(
            world.reply(&mut subscriber).to_string(),
            expected,
            "killed after {iterations} iterations"
        );
    }
}

#[test]
fn nothing_blocks_inside_a_transaction() {
    check(&[
        ("MULTI", "+OK"),
        ("CLIENT UNPAUSE", "+QUEUED"),
        ("WAIT 1 0", "+QUEUED"),
        ("BLPOP none 0", "+QUEUED"),
        ("WAIT x 0", "+QUEUED"),
        ("CLIENT UNPAUSE", "+QUEUED"),
        (
            "EXEC",
            "[+OK :0 nil[] -ERR value is not an integer or out of range +OK]",
        ),
        ("PING", "+PONG"),
    ]);
}

#[test]
fn whole_keyspace_commands_join_the_transaction() {
    check(&[
        ("MSET a 1 b 2 c 3 d 4", "+OK"),
        ("MULTI", "+OK"),
        ("DBSIZE", "+QUEUED"),
        ("DEL a b", "+QUEUED"),
        ("DBSIZE", "+QUEUED"),
        ("FLUSHALL", "+QUEUED"),
        ("KEYS *", "+QUEUED"),
        ("SET e 5", "+QUEUED"),
        ("KEYS *", "+QUEUED"),
        ("RANDOMKEY", "+QUEUED"),
        ("SWAPDB 0 1", "+QUEUED"),
        ("DBSIZE", "+QUEUED"),
        ("EXEC", "[:4 :2 :2 +OK [] +OK [\"e\"] \"e\" +OK :0]"),
        ("SELECT 1", "+OK"),
        ("GET e", "\"5\""),
    ]);
}

#[test]
fn modified_watched_key_aborts_the_transaction() {
    for cores in [1, 2, 3] {
        for (touch, aborts) in [
            ("SET b 1", true),
            ("DEL a", true),
            ("DEL none", false),
            ("GET a", false),
            ("EXPIRE a 100", true),
            ("FLUSHALL", true),
            ("SWAPDB 0 1", true),
            ("SET other 1", false),
            ("RENAME a x", true),
            ("RENAME x b", true),
            ("BITOP OR a a none", true),
            ("BITOP OR other a none", false),
            // As in redis-server 7.0.15, any trim modifies a list, but a stream is modified only if
            // its entries change.
            ("LTRIM list 0 -1", true),
            ("LTRIM none 0 -1", false),
            ("BITFIELD a SET u8 0 49", false),
            ("BITFIELD a SET u8 0 50", true),
            ("XGROUP CREATE stream new 0", false),
            ("XSETID stream 1-1", false),
            ("XADD stream 1-2 f v", true),
            // Delivering entries to a group is not a modification, whichever cores own the streams.
            (
                "XREADGROUP GROUP g c STREAMS stream more further > > >",
                false,
            ),
            (
                "XREADGROUP GROUP g c NOACK STREAMS stream more further > > >",
                false,
            ),
            (
                "XREADGROUP GROUP g c STREAMS stream more further 0 0 0",
                false,
            ),
            (
                "XREADGROUP GROUP end c STREAMS stream more further > > >",
                false,
            ),
        ] {
            let mut world = World::new(Recipe::new(5, cores));
            let mut client = world.client();
            let mut other = world.client();
            for line in ["MSET a 1 x 1", "RPUSH list 1"] {
                world.ask(&mut client, line);
            }
            for stream in ["stream", "more", "further"] {
                for line in [
                    format!("XADD {stream} 1-1 f v"),
                    format!("XGROUP CREATE {stream} g 0"),
                    format!("XGROUP CREATE {stream} end $"),
                ] {
                    world.ask(&mut client, &line);
                }
            }
            assert_eq!(
                world
                    .ask(&mut client, "WATCH a b none list stream more further")
                    .to_string(),
                "+OK"
            );
            // Updating a key's access time is not a modification.
            world.pass(Duration::from_secs(5));
            world.ask(&mut other, touch);
            for line in ["MULTI", "SET done 1", "EXISTS a b"] {
                world.ask(&mut client, line);
            }
            let got = world.ask(&mut client, "EXEC").to_string();
            assert_eq!(got == "nil[]", aborts, "{touch} gave {got}; {cores} cores");
            // One `EXEC` clears the watches.
            world.ask(&mut client, "MULTI");
            world.ask(&mut other, "SET a 2");
            assert_eq!(world.ask(&mut client, "EXEC").to_string(), "[]");
        }
    }
}

/// Clients increment keys on several cores together, using optimistic locking.
#[test]
fn watch_prevents_lost_updates() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        world.ask(&mut clients[0], "MSET p 0 q 0 r 0");
        let mut counted = 0;
        let mut failed = 0;
        for _ in 0..40 {
            let mut seen = Vec::new();
            for client in &mut clients {
                client.send("WATCH p q r");
                client.send("GET q");
            }
            for client in &mut clients {
                assert_eq!(world.reply(client).to_string(), "+OK");
                seen.push(
                    world
                        .reply(client)
                        .to_string()
                        .trim_matches('"')
                        .parse::<i64>()
                        .expect("a number"),
                );
            }
            for (client, seen) in clients.iter_mut().zip(&seen) {
                let next = seen + 1;
                for line in [
                    "MULTI".to_owned(),
                    format!("SET p {next}"),
                    format!("SET q {next}"),
                    format!("SET r {next}"),
                    "EXEC".to_owned(),
                ] {
                    client.send(&line);
                }
            }
            for client in &mut clients {
                (0..4).for_each(|_| drop(world.reply(client)));
                match world.reply(client).to_string().as_str() {
                    "nil[]" => failed += 1,
                    "[+OK +OK +OK]" => counted += 1,
                    other => panic!("{other}; seed {seed}"),
                }
            }
        }
        let last = world.ask(&mut clients[0], "MGET p q r").to_string();
        assert_eq!(
            last,
            format!("[\"{counted}\" \"{counted}\" \"{counted}\"]"),
            "seed {seed}"
        );
        assert!(
            counted >= 40 && failed > 0,
            "{counted} and {failed}; seed {seed}"
        );
    }
}

/// Cross-shard transactions race with multi-key and single commands. No reader may see two
/// different values.
#[test]
fn transactions_are_atomic() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    for (seed, cores) in [(31, 1), (32, 2), (33, 3), (34, 4), (35, 7)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut clients: Vec<(Client, Vec<bool>)> =
            (0..8).map(|_| (world.client(), Vec::new())).collect();
        for round in 0..50 {
            for (index, (client, replies)) in clients.iter_mut().enumerate() {
                let mut keys = KEYS;
                rng.shuffle(&mut keys);
                let value = format!("w{index}:{round}");
                // `true` where the reply shows the keys.
                let mut send = |line: String, shows: bool| {
                    client.send(&line);
                    replies.push(shows);
                };
                match rng.below(5) {
                    0 => send(
                        format!(
                            "MSET {}",
                            keys.map(|key| format!("{key} {value}")).join(" ")
                        ),
                        false,
                    ),
                    1 => send(format!("MGET {}", keys.join(" ")), true),
                    2 => {
                        send("MULTI".to_owned(), false);
                        keys.iter()
                            .for_each(|key| send(format!("GET {key}"), false));
                        send("EXEC".to_owned(), true);
                    }
                    kind => {
                        send("MULTI".to_owned(), false);
                        keys.iter()
                            .for_each(|key| send(format!("SET {key} {value}"), false));
                        if kind == 3 {
                            send(format!("RENAME {} aside", keys[0]), false);
                            send(format!("RENAME aside {}", keys[0]), false);
                        }
                        send("EXEC".to_owned(), false);
                    }
                }
            }
        }
        for (client, replies) in &mut clients {
            for shows in replies.iter() {
                let got = world.reply(client);
                assert!(!got.to_string().starts_with('-'), "{got}; seed {seed}");
                assert!(
                    !shows || got.parts().iter().all(|part| *part == got.parts()[0]),
                    "{got}; seed {seed}, {cores} cores"
                );
            }
        }
    }
}

/// Transactions write one value to keys on all cores, and the power fails at a random time.
/// Afterwards, all keys must hold the same value. At `batch`, it must not be older than the last
/// acknowledged one.
#[test]
fn transaction_is_atomic_across_power_loss() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    let mut acknowledged = 0;
    let mut interrupted = 0;
    for seed in 1..=40 {
        let cores = 1 + seed as u16 % 4;
        let durability = ["batch", "periodic:20", "every:3", "batch"][seed as usize / 4 % 4];
        let mut world = durable::world(seed, cores, durability);
        let mut client = world.client();
        let mut rng = Rng::new(seed);
        let mut acked = 0;
        for number in 1..=30 {
            client.send("MULTI");
            let mut keys = KEYS;
            rng.shuffle(&mut keys);
            keys.iter()
                .for_each(|key| client.send(&format!("SET {key} {number}")));
            if rng.one_in(3) {
                client.send(&format!("RENAME {} aside", keys[0]));
                client.send(&format!("RENAME aside {}", keys[0]));
            }
            client.send(&format!("INCR count:{}", number % 7));
            client.send("EXEC");
        }
        for _ in 0..rng.below(80) {
            world.turn_all();
            world.net.advance(Duration::from_micros(50));
            client.pump();
            while let Some(reply) = client.take_reply() {
                acked += i32::from(reply.to_string().starts_with("[+OK"));
            }
        }
        durable::lose_power(&mut world, 1 + (seed as u16 + 1) % 3);
        let mut client = world.client();
        let got = world.ask(&mut client, "MGET a b c d e aside");
        let values = got.parts();
        assert!(
            values[..5].iter().all(|value| *value == values[0]),
            "{got}; seed {seed} at {durability}"
        );
        let recovered = values[0].to_string().trim_matches('"').parse().unwrap_or(0);
        assert!(
            durability != "batch" || recovered >= acked,
            "{recovered} recovered, {acked} acknowledged; seed {seed}"
        );
        let counted: i64 = (0..7)
            .map(|key| {
                world
                    .ask(&mut client, &format!("INCRBY count:{key} 0"))
                    .integer()
            })
            .sum();
        assert_eq!(counted, i64::from(recovered), "seed {seed} at {durability}");
        acknowledged += acked;
        interrupted += i32::from(recovered > 0 && recovered < 30);
    }
    assert!(
        acknowledged > 100 && interrupted > 10,
        "{acknowledged} acknowledged, {interrupted} runs interrupted midway"
    );
}

#[test]
fn monitor_shows_transaction_commands() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut client = world.client();
        let mut monitor = world.client();
        assert_eq!(world.ask(&mut monitor, "MONITOR").to_string(), "+OK");
        world.pass(Duration::from_millis(200));
        for line in [
            "MULTI",
            "SET a 1",
            "PING",
            "EXEC",
            "EVAL return(redis.call([[GET]],KEYS[1])) 1 a",
        ] {
            world.ask(&mut client, line);
        }
        for shown in [
            "\"MULTI\"",
            "\"SET\" \"a\" \"1\"",
            "\"PING\"",
            "\"EXEC\"",
            "\"1\" \"a\"",
            "[0 lua] \"GET\" \"a\"",
        ] {
            let line = world.reply(&mut monitor).to_string();
            assert!(
                line.ends_with(shown),
                "{line} where {shown} was expected; {cores} cores"
            );
        }
    }
}

#[test]
fn per_core_port_sees_only_its_own_keys() {
    let scripts = [
        "return redis.call('FLUSHALL')",
        "return redis.call('FLUSHDB')",
    ];
    let empties: [&[&str]; 3] = [
        &["FLUSHALL"],
        &["EVAL", scripts[0], "0"],
        &["EVAL", scripts[1], "1", "c"],
    ];
    for empty in empties {
        let mut world = World::new(Recipe::new(5, 3).with_cluster_ports());
        let mut client = world.client();
        // Their slots are 15495, 3300 and 7365: one on each core.
        world.ask(&mut client, "MSET a 1 b 2 c 3 {c}2 4");
        let mut node = world.client_of_core(1);
        let queued: [&[&str]; 6] = [
            &["MULTI"],
            &["DBSIZE"],
            &["SCAN", "0", "COUNT", "100"],
            empty,
            &["KEYS", "*"],
            &["SET", "c", "5"],
        ];
        for args in queued {
            node.send_words(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
            assert!(
                ["+OK", "+QUEUED"].contains(&world.reply(&mut node).to_string().as_str()),
                "{args:?}"
            );
        }
        let ran = world.ask(&mut node, "EXEC");
        let parts = ran.parts();
        assert_eq!(parts[0].to_string(), ":2", "{empty:?}");
        assert_eq!(
            (
                parts[1].parts()[0].text(),
                parts[1].parts()[1].parts().len()
            ),
            ("0".to_owned(), 2),
            "{empty:?}"
        );
        assert_eq!(
            [&parts[2], &parts[3], &parts[4]].map(ToString::to_string),
            ["+OK", "[]", "+OK"],
            "{empty:?}"
        );
        assert_eq!(
            world.ask(&mut client, "MGET a b c {c}2").to_string(),
            "[\"1\" \"2\" \"5\" nil]",
            "{empty:?}"
        );
    }
}

#[test]
fn distinct_watched_keys_and_queued_commands_are_counted() {
    simulation::check(
        "
        a> WATCH a a
        = +OK
        a> WATCH b a b
        = +OK
        a> MULTI
        = +OK
        a> GET a
        = +QUEUED
        b> CLIENT LIST
        = …multi=1 watch=2…
        b> INFO clients
        = …watching_clients:1…total_watched_keys:2…
        ",
    );
}
