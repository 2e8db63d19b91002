//! Scripts with keys on one core, keys on several cores, and undeclared keys.

use crate::durable;
use netio::sim::Rng;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Checks that each command gets its expected reply, whatever the number of cores.
#[track_caller]
fn check(script: &[(&[&str], &str)]) {
    for cores in [1, 2, 3, 5] {
        let mut world = World::new(Recipe::new(cores.into(), cores));
        let mut client = world.client();
        for (args, expected) in script {
            let got = ask(&mut world, &mut client, args);
            assert_eq!(got, *expected, "{args:?}; {cores} cores");
        }
    }
}

pub(crate) fn ask(world: &mut World, client: &mut Client, args: &[&str]) -> String {
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    client.send_words(&args);
    world.reply(client).to_string()
}

#[test]
fn a_script_runs_commands_and_answers() {
    check(&[
        (&["EVAL", "return 1", "0"], ":1"),
        (
            &[
                "EVAL",
                "return {1, 'a', KEYS[1], ARGV[2], false}",
                "1",
                "k",
                "x",
                "y",
            ],
            "[:1 \"a\" \"k\" \"y\" nil]",
        ),
        (
            &[
                "EVAL",
                "return redis.call('SET', KEYS[1], ARGV[1])",
                "1",
                "k",
                "v",
            ],
            "+OK",
        ),
        (
            &["EVAL", "return redis.call('GET', KEYS[1])", "1", "k"],
            "\"v\"",
        ),
        (
            &[
                "EVAL",
                "for i = 1, 10 do redis.call('INCR', KEYS[1]) end return redis.call('GET', \
                 KEYS[1])",
                "1",
                "n",
            ],
            "\"10\"",
        ),
        (
            &["EVAL", "return redis.call('SET', KEYS[1], 1)", "2", "k"],
            "-ERR Number of keys can't be greater than number of args",
        ),
        (
            &["EVAL", "return 1", "-1"],
            "-ERR Number of keys can't be negative",
        ),
        (
            &["EVAL", "return 1", "x"],
            "-ERR value is not an integer or out of range",
        ),
        (
            &["EVALSHA", "ffffffffffffffffffffffffffffffffffffffff", "0"],
            "-NOSCRIPT No matching script. Please use EVAL.",
        ),
        (
            &["SCRIPT", "LOAD", "return 1"],
            "\"e0e1f9fabfc9d4800c877a703b823ac0578ff8db\"",
        ),
    ]);
}

#[test]
fn transactions_share_the_global_script_cache() {
    check(&[
        (&["MULTI"], "+OK"),
        (&["SCRIPT", "LOAD", "return {KEYS[1],7}"], "+QUEUED"),
        (
            &[
                "EVALSHA",
                "7bd46c31021464127f9f54f6f4516c0e2ce4f193",
                "1",
                "k",
            ],
            "+QUEUED",
        ),
        (&["EVAL", "return 8", "0"], "+QUEUED"),
        (
            &[
                "SCRIPT",
                "EXISTS",
                "c2db959528781f82a78b455e9842f46a02a43b61",
            ],
            "+QUEUED",
        ),
        (
            &["EXEC"],
            "[\"7bd46c31021464127f9f54f6f4516c0e2ce4f193\" [\"k\" :7] :8 [:1]]",
        ),
        (
            &["EVALSHA", "c2db959528781f82a78b455e9842f46a02a43b61", "0"],
            ":8",
        ),
        (&["EVAL", "return 9", "1", "k"], ":9"),
        (&["SCRIPT", "FLUSH"], "+OK"),
        (&["MULTI"], "+OK"),
        (
            &[
                "EVALSHA",
                "09b143ac1d8426a09f24496a390fd0d70cafdc7c",
                "1",
                "k",
            ],
            "+QUEUED",
        ),
        (
            &["EXEC"],
            "[-NOSCRIPT No matching script. Please use EVAL.]",
        ),
    ]);
}

#[test]
fn script_commands_are_timed_from_their_start() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut client = world.client();
        world.pass(Duration::from_secs(1));
        ask(
            &mut world,
            &mut client,
            &[
                "EVAL",
                "for i = 1, 5 do redis.call('INCR', KEYS[1]) end",
                "1",
                "n",
            ],
        );
        assert_eq!(
            ask(&mut world, &mut client, &["SLOWLOG", "LEN"]),
            ":0",
            "no command is timed from server startup"
        );
        let stats = ask(&mut world, &mut client, &["INFO", "commandstats"]);
        assert!(stats.contains("cmdstat_incr:calls=5,usec=0,"), "{stats}");
    }
}

#[test]
fn evalsha_works_on_every_core() {
    for cores in [1, 4] {
        let mut world = World::new(Recipe::new(3, cores));
        let mut clients: Vec<Client> = (0..8).map(|_| world.client()).collect();
        let digest = ask(
            &mut world,
            &mut clients[0],
            &["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"],
        );
        let digest = digest.trim_matches('"');
        for (number, client) in clients.iter_mut().enumerate() {
            let key = format!("k{number}");
            assert_eq!(
                ask(&mut world, client, &["EVALSHA", digest, "1", &key]),
                ":1"
            );
            assert_eq!(
                ask(
                    &mut world,
                    client,
                    &["EVALSHA", &digest.to_uppercase(), "1", &key]
                ),
                ":2"
            );
            assert_eq!(
                ask(&mut world, client, &["SCRIPT", "EXISTS", digest, "no"]),
                "[:1 :0]"
            );
        }
        assert_eq!(
            ask(&mut world, &mut clients[3], &["SCRIPT", "FLUSH"]),
            "+OK"
        );
        for client in &mut clients {
            assert!(
                ask(&mut world, client, &["EVALSHA", digest, "1", "k"]).starts_with("-NOSCRIPT")
            );
        }
    }
}

#[test]
fn cross_shard_and_undeclared_keys_work() {
    const MOVE: &str = "local got = redis.call('GET', ARGV[1])
        redis.call('SET', KEYS[1], got or 'none')
        redis.call('DEL', ARGV[1])
        redis.call('RPUSH', ARGV[2], ARGV[1])
        return redis.call('EXISTS', KEYS[1], ARGV[1], ARGV[2])";
    check(&[
        (&["MSET", "a", "1", "b", "2", "c", "3", "d", "4"], "+OK"),
        (
            &[
                "EVAL",
                "return redis.call('MGET', unpack(KEYS))",
                "4",
                "a",
                "b",
                "c",
                "d",
            ],
            "[\"1\" \"2\" \"3\" \"4\"]",
        ),
        (&["EVAL", MOVE, "1", "x", "a", "seen"], ":2"),
        (&["EVAL", MOVE, "1", "y", "b", "seen"], ":2"),
        (&["EVAL", MOVE, "1", "z", "c", "seen"], ":2"),
        (
            &["MGET", "a", "b", "c", "d", "x", "y", "z"],
            "[nil nil nil \"4\" \"1\" \"2\" \"3\"]",
        ),
        (&["LRANGE", "seen", "0", "-1"], "[\"a\" \"b\" \"c\"]"),
        (
            &[
                "EVAL",
                "return #redis.call('KEYS', '*') + redis.call('DBSIZE')",
                "0",
            ],
            ":10",
        ),
        (
            &[
                "EVAL",
                "redis.call('FLUSHALL') return redis.call('DBSIZE')",
                "0",
            ],
            ":0",
        ),
    ]);
}

#[test]
fn scripts_are_part_of_transactions() {
    check(&[
        (&["MULTI"], "+OK"),
        (&["SET", "a", "1"], "+QUEUED"),
        (
            &[
                "EVAL",
                "return redis.call('INCRBY', KEYS[1], ARGV[1])",
                "1",
                "a",
                "5",
            ],
            "+QUEUED",
        ),
        (&["GET", "a"], "+QUEUED"),
        (&["EXEC"], "[+OK :6 \"6\"]"),
    ]);
}

#[test]
fn script_can_query_server_state() {
    check(&[
        (
            &[
                "EVAL",
                "return redis.call('INFO', 'server'):match('redis_version:7') ~= nil",
                "0",
            ],
            ":1",
        ),
        (
            &[
                "EVAL",
                "return #redis.call('COMMAND', 'INFO', 'GET')[1] >= 6",
                "0",
            ],
            ":1",
        ),
        (
            &["EVAL", "return redis.call('PUBSUB', 'NUMSUB', 'a')", "0"],
            "[\"a\" :0]",
        ),
        (
            &[
                "EVAL",
                "return #redis.call('OBJECT', 'HELP') > 5 and redis.call('LASTSAVE') > 0",
                "0",
            ],
            ":1",
        ),
        (
            &["EVAL", "return redis.pcall('CONFIG', 'GET', '*').err", "0"],
            "\"ERR This Redis command is not allowed from script\"",
        ),
    ]);
}

#[test]
fn forbidden_script_commands_are_rejected() {
    check(&[
        (
            &[
                "EVAL_RO",
                "return redis.pcall('SET', KEYS[1], 1)['err']",
                "1",
                "a",
            ],
            "\"ERR Write commands are not allowed from read-only scripts.\"",
        ),
        (
            &["EVAL", "return redis.pcall('MULTI')['err']", "0"],
            "\"ERR This Redis command is not allowed from script\"",
        ),
        (
            &["EVAL", "return redis.pcall('NONSENSE')['err']", "0"],
            "\"ERR Unknown Redis command called from script\"",
        ),
        (
            &["EVAL", "return redis.pcall('GET')['err']", "0"],
            "\"ERR Wrong number of args calling Redis command from script\"",
        ),
        (
            &[
                "EVAL",
                "redis.call('SELECT', 3) redis.call('SET', 'a', 'b') return redis.call('PING')",
                "0",
            ],
            "+PONG",
        ),
        (&["EXISTS", "a"], ":0"),
        (
            &["SCRIPT", "KILL"],
            "-NOTBUSY No scripts in execution right now.",
        ),
        (&["FCALL", "none", "x"], "-ERR Function not found"),
        (
            &["MIGRATE", "127.0.0.1", "1", "", "0", "10", "KEYS"],
            "+NOKEY",
        ),
        (&["MIGRATE", "127.0.0.1", "1", "", "0", "10"], "+NOKEY"),
    ]);
}

#[test]
fn script_after_a_writing_script_is_killable() {
    let mut world = World::new(Recipe::new(5, 1));
    let mut client = world.client();
    let mut other = world.client();
    client.send("MULTI");
    client.send_words(&[b"EVAL", b"return redis.call('SET', KEYS[1], 1)", b"1", b"a"]);
    client.send_words(&[b"EVAL", b"while true do end", b"0"]);
    client.send("EXEC");
    for _ in 0..4 {
        world.turn_all();
        world.net.advance(Duration::from_millis(1));
    }
    assert_eq!(world.ask(&mut other, "SCRIPT KILL").to_string(), "+OK");
    assert_eq!(world.ask(&mut other, "GET a").to_string(), "\"1\"");
}

/// Scripts transfer an amount between two accounts, declared or not. Every reader must see the same
/// total.
#[test]
fn scripts_are_atomic() {
    const MOVE: &str = "local from, to = KEYS[1], KEYS[2] or ARGV[1]
        redis.call('DECRBY', from, 3)
        if redis.call('EXISTS', to) == 1 then redis.call('INCRBY', to, 3) else \
        redis.call('INCRBY', from, 3) end
        return redis.call('GET', from)";
    const SUM: &str = "local sum = 0 for _, key in ipairs({'a', 'b', 'c', 'd', 'e'}) do sum = sum \
        + redis.call('GET', key) end return sum";
    for (seed, cores) in [(41, 1), (42, 2), (43, 3), (44, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut clients: Vec<(Client, Vec<bool>)> =
            (0..6).map(|_| (world.client(), Vec::new())).collect();
        assert_eq!(
            ask(
                &mut world,
                &mut clients[0].0,
                &[
                    "MSET", "a", "100", "b", "100", "c", "100", "d", "100", "e", "100"
                ]
            ),
            "+OK"
        );
        for _ in 0..40 {
            for (client, sums) in &mut clients {
                let mut keys = ["a", "b", "c", "d", "e"];
                rng.shuffle(&mut keys);
                let args: Vec<&str> = match rng.below(4) {
                    0 => vec!["EVAL", MOVE, "2", keys[0], keys[1]],
                    1 => vec!["EVAL", MOVE, "1", keys[0], keys[1]],
                    2 => vec!["EVAL", SUM, "0"],
                    _ => vec!["MGET", "a", "b", "c", "d", "e"],
                };
                let is_sum = args[0] == "MGET" || args[1] == SUM;
                client.send_words(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
                sums.push(is_sum);
            }
        }
        for (client, sums) in &mut clients {
            for is_sum in sums.iter() {
                let got = world.reply(client);
                let text = got.to_string();
                assert!(!text.starts_with('-'), "{text}; seed {seed}");
                if !is_sum {
                    continue;
                }
                let number = |text: &str| {
                    text.trim_matches(['"', ':'])
                        .parse::<i64>()
                        .expect("a number")
                };
                let sum = if text.starts_with('[') {
                    got.parts()
                        .iter()
                        .map(|part| number(&part.to_string()))
                        .sum()
                } else {
                    number(&text)
                };
                assert!(sum == 500, "{text}; seed {seed}, {cores} cores");
            }
        }
    }
}

#[test]
fn functions_are_shared_and_restorable() {
    const LIBRARY: &str = "#!lua name=bank\nredis.register_function('put', function(keys, args) \
        return redis.call('SET', keys[1], args[1]) end)
        redis.register_function{function_name='see', callback=function(keys) return \
        redis.call('GET', keys[1]) end, flags={'no-writes'}}";
    for cores in [1, 4] {
        let mut world = World::new(Recipe::new(3, cores));
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        assert_eq!(
            ask(&mut world, &mut clients[0], &["FUNCTION", "LOAD", LIBRARY]),
            "\"bank\""
        );
        assert_eq!(
            ask(&mut world, &mut clients[1], &["FUNCTION", "LOAD", LIBRARY]),
            "-ERR Library 'bank' already exists"
        );
        assert_eq!(
            ask(
                &mut world,
                &mut clients[1],
                &["FUNCTION", "LOAD", "REPLACE", LIBRARY]
            ),
            "\"bank\""
        );
        for (number, client) in clients.iter_mut().enumerate() {
            let key = format!("k{number}");
            assert_eq!(
                ask(&mut world, client, &["FCALL", "put", "1", &key, "7"]),
                "+OK"
            );
            assert_eq!(
                ask(&mut world, client, &["FCALL_RO", "see", "1", &key]),
                "\"7\""
            );
            assert_eq!(
                ask(&mut world, client, &["FCALL_RO", "put", "1", &key, "8"]),
                "-ERR Can not execute a script with write flag using *_ro command."
            );
        }
        let listed = ask(
            &mut world,
            &mut clients[2],
            &["FUNCTION", "LIST", "LIBRARYNAME", "BA*"],
        );
        assert!(
            listed.contains("\"see\"")
                && listed.contains("no-writes")
                && !listed.contains("register"),
            "{listed}"
        );
        clients[2].send_words(&[b"FUNCTION", b"DUMP"]);
        world.pass(Duration::from_millis(20));
        clients[2].pump();
        let dump = clients[2].take_bytes();
        let payload = &dump[dump
            .windows(2)
            .position(|pair| pair == b"\r\n")
            .expect("a bulk")
            + 2..dump.len() - 2];
        assert_eq!(
            ask(&mut world, &mut clients[3], &["FUNCTION", "FLUSH"]),
            "+OK"
        );
        assert_eq!(
            ask(&mut world, &mut clients[4], &["FCALL", "see", "1", "k0"]),
            "-ERR Function not found"
        );
        clients[5].send_words(&[b"FUNCTION", b"RESTORE", payload]);
        assert_eq!(world.reply(&mut clients[5]).to_string(), "+OK");
        assert_eq!(
            ask(&mut world, &mut clients[4], &["FCALL", "see", "1", "k0"]),
            "\"7\""
        );
        assert_eq!(
            ask(&mut world, &mut clients[4], &["FUNCTION", "DELETE", "bank"]),
            "+OK"
        );
        assert_eq!(
            ask(&mut world, &mut clients[1], &["FUNCTION", "DELETE", "bank"]),
            "-ERR Library not found"
        );
    }
}

/// A loop long enough to yield at least once.
const LONG: &str = "for _ = 1, 12000000 do end";

#[test]
fn long_script_replies_once_durable() {
    for cores in [1, 3] {
        let mut world = durable::world(7, cores, "batch");
        let mut client = world.client();
        let script =
            format!("redis.call('INCR', KEYS[1]) {LONG} return redis.call('INCR', KEYS[1])");
        for (key, number) in [("a", 2), ("b", 2), ("a", 4)] {
            assert_eq!(
                ask(&mut world, &mut client, &["EVAL", &script, "1", key]),
                format!(":{number}"),
                "{cores} cores"
            );
        }
        durable::lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "MGET a b").to_string(),
            "[\"4\" \"2\"]"
        );
    }
}

/// Sends `SHUTDOWN NOSAVE` and waits for all cores to stop.
#[track_caller]
fn shut_down(world: &mut World, stopper: &mut Client) {
    stopper.send("SHUTDOWN NOSAVE");
    for _ in 0..10_000 {
        if world.cores.iter().all(|core| core.is_stopped()) {
            return;
        }
        world.turn_all();
        world.net.advance(Duration::from_millis(1));
    }
    panic!("the server does not stop; {} cores", world.cores.len());
}

#[test]
fn shutdown_interrupts_an_endless_writing_script() {
    for cores in [1, 3] {
        let mut world = durable::world(7, cores, "batch");
        let mut client = world.client();
        let mut stopper = world.client();
        client.send_words(&[
            b"EVAL",
            b"redis.call('PUBLISH', 'c', 'm') redis.call('INCR', KEYS[1]) while true do end",
            b"1",
            b"a",
        ]);
        for _ in 0..4 {
            world.turn_all();
            world.net.advance(Duration::from_millis(1));
        }
        shut_down(&mut world, &mut stopper);
        durable::lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "GET a").to_string(),
            "nil",
            "{cores} cores"
        );
    }
}

#[test]
fn script_interrupted_by_shutdown_has_no_effect() {
    for cores in [1, 2, 3] {
        let mut world = durable::world(7, cores, "batch");
        let mut client = world.client();
        let mut stopper = world.client();
        let mut waiters: Vec<Client> = (0..4).map(|_| world.client()).collect();
        client.send("MULTI");
        client.send_words(&[
            b"EVAL",
            b"redis.call('SET', KEYS[1], 10) redis.call('SET', KEYS[2], 10) while true do end",
            b"2",
            b"a",
            b"b",
        ]);
        client.send("SET c 1");
        client.send("EXEC");
        for turn in 0..8 {
            world.turn_all();
            world.net.advance(Duration::from_millis(1));
            if turn == 4 {
                let lines = [
                    "INCR a",
                    "EVAL \"return(redis.call('INCR','b'))\" 0",
                    "MGET a b",
                    "MSET b 5 c 5 d 5",
                ];
                waiters
                    .iter_mut()
                    .zip(lines)
                    .for_each(|(waiter, line)| waiter.send(line));
            }
        }
        shut_down(&mut world, &mut stopper);
        client.pump();
        let result = std::iter::from_fn(|| client.take_reply())
            .nth(3)
            .map(|reply| reply.to_string())
            .unwrap_or_default();
        assert!(
            result.is_empty() || result.starts_with("-EXECABORT"),
            "{result}; {cores} cores"
        );
        for (nth, waiter) in waiters.iter_mut().enumerate() {
            waiter.pump();
            let result = waiter
                .take_reply()
                .map(|reply| reply.to_string())
                .unwrap_or_default();
            assert!(
                result.is_empty() || result.starts_with("-BUSY"),
                "waiter {nth} got {result}; {cores} cores"
            );
        }
        durable::lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "MGET a b c d").to_string(),
            "[nil nil nil nil]",
            "{cores} cores"
        );
    }
}

/// This includes cross-shard commands: they lock each of their shards, and the script's shard
/// cannot be locked.
#[test]
fn commands_needing_a_busy_shard_get_busy() {
    const BUSY: &str =
        "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
    let mut world = World::new(Recipe::new(5, 3));
    let mut client = world.client();
    let mut other = world.client();
    let mut waiter = world.client();
    let mut early = world.client();
    assert_eq!(
        world
            .ask(&mut other, "CONFIG SET busy-reply-threshold 100")
            .to_string(),
        "+OK"
    );
    // Each of these keys is on a different core.
    waiter.send("BLMOVE a b LEFT LEFT 0");
    world.pass(Duration::from_millis(10));
    client.send_words(&[b"EVAL", b"while true do end", b"1", b"a"]);
    (0..2).for_each(|_| world.turn_all());
    early.send("MSET a 1 b 2 c 3");
    for _ in 0..3 {
        world.turn_all();
        world.net.advance(Duration::from_millis(100));
    }
    assert_eq!(
        world.reply(&mut early).to_string(),
        BUSY,
        "it was sent before the script counted as busy"
    );
    for (line, expected) in [
        ("RENAME b a", BUSY),
        ("FLUSHALL", BUSY),
        ("SET b 1", BUSY),
        ("PING", BUSY),
        ("SCRIPT KILL", "+OK"),
    ] {
        assert_eq!(world.ask(&mut other, line).to_string(), expected, "{line}");
    }
    assert!(world.reply(&mut client).to_string().contains("killed"));
    assert_eq!(world.ask(&mut other, "RPUSH a x").to_string(), ":1");
    assert_eq!(
        world.reply(&mut waiter).to_string(),
        "\"x\"",
        "the blocked client kept waiting"
    );
}

/// The blocked client disconnects while a script occupies the core of one of its keys. A later push
/// must stay in the list.
#[test]
fn client_that_disconnects_during_a_script_pops_nothing() {
    for line in ["BLPOP a b 0", "BLMPOP 0 2 a b LEFT"] {
        let mut world = World::new(Recipe::new(5, 3));
        let mut waiter = world.client();
        let mut client = world.client();
        let mut other = world.client();
        let run_briefly = |world: &mut World| {
            for _ in 0..4 {
                world.turn_all();
                world.net.advance(Duration::from_millis(1));
            }
        };
        client.send_words(&[
            b"EVAL",
            b"for _ = 1, 60 do for _ = 1, 1000000 do end end",
            b"1",
            b"a",
        ]);
        run_briefly(&mut world);
        waiter.send(line);
        run_briefly(&mut world);
        waiter.close();
        run_briefly(&mut world);
        assert_eq!(
            world.ask(&mut other, "RPUSH b x").to_string(),
            ":1",
            "{line}"
        );
        world.reply(&mut client);
        assert_eq!(
            world.ask(&mut other, "LRANGE b 0 -1").to_string(),
            "[\"x\"]",
            "{line}"
        );
    }
}

#[test]
fn client_reply_skip_applies_to_scripts() {
    for cores in [1, 2, 3, 5] {
        let mut world = World::new(Recipe::new(cores.into(), cores));
        let mut client = world.client();
        for key in ["a", "b", "c", "d", "e"] {
            client.send("CLIENT REPLY SKIP");
            client.send_words(&[
                b"EVAL",
                b"return redis.call('SET', KEYS[1], 'skipped')",
                b"1",
                key.as_bytes(),
            ]);
            assert_eq!(
                world.ask(&mut client, &format!("GET {key}")).to_string(),
                "\"skipped\"",
                "{cores} cores"
            );
        }
    }
}

#[test]
fn pause_delays_writing_scripts_and_transactions() {
    for (cores, mode) in [(1, "WRITE"), (3, "WRITE"), (3, "ALL")] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut writer = world.client();
        let mut script = world.client();
        let mut other = world.client();
        assert_eq!(world.ask(&mut writer, "MULTI").to_string(), "+OK");
        assert_eq!(world.ask(&mut writer, "SET a 1").to_string(), "+QUEUED");
        assert_eq!(
            world
                .ask(&mut other, &format!("CLIENT PAUSE 500 {mode}"))
                .to_string(),
            "+OK"
        );
        writer.send("EXEC");
        script.send_words(&[b"EVAL", b"return redis.call('SET', KEYS[1], 1)", b"1", b"b"]);
        world.pass(Duration::from_millis(200));
        writer.pump();
        script.pump();
        assert!(
            writer.take_reply().is_none() && script.take_reply().is_none(),
            "{mode}; {cores} cores"
        );
        world.pass(Duration::from_millis(500));
        assert_eq!(world.reply(&mut writer).to_string(), "[+OK]");
        assert_eq!(world.reply(&mut script).to_string(), "+OK");
    }
}

/// A script is always waiting for the shards. Informational commands must still be answered.
#[test]
fn info_is_answered_during_continuous_shard_transfers() {
    for (seed, cores) in [(1, 2), (2, 4)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut writers: Vec<Client> = (0..8).map(|_| world.client()).collect();
        let mut observer = world.client();
        assert_eq!(world.ask(&mut observer, "PING").to_string(), "+PONG");
        for writer in &mut writers {
            for _ in 0..300 {
                writer.send_words(&[
                    b"EVAL",
                    b"return redis.call('MSET', KEYS[1], 1, KEYS[2], 1, KEYS[3], 1)",
                    b"3",
                    b"a",
                    b"b",
                    b"c",
                ]);
                // This keeps the scripts from sharing a few rounds.
                writer.send("PING");
            }
        }
        (0..40).for_each(|_| world.turn_all());
        assert!(
            world
                .ask(&mut observer, "INFO clients")
                .text()
                .contains("connected_clients:9")
        );
        let mut completed = 0;
        for writer in &mut writers {
            writer.pump();
            while let Some(reply) = writer.take_reply() {
                completed += usize::from(reply.to_string() == "+OK");
            }
        }
        assert!(
            completed < 1200,
            "{completed} scripts ran before INFO was answered; seed {seed}"
        );
    }
}

#[test]
fn script_flags_are_honored() {
    const WRITE: &str = "return redis.call('SET', KEYS[1], 1)";
    let with = |flags: &str| format!("#!lua {flags}\n{WRITE}");
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.";
    check(&[
        (&["XREAD", "BLOCK", "1", "STREAMS", "s", "$"], "nil[]"),
        (
            &[
                "EVAL",
                "return redis.pcall('XREAD', 'BLOCK', 0, 'STREAMS', KEYS[1], '$')",
                "1",
                "s",
            ],
            "nil",
        ),
        (
            &["EVAL_RO", "return redis.pcall('PUBLISH', 'c', 'm')", "0"],
            "-ERR Write commands are not allowed from read-only scripts.",
        ),
        (
            &["EVAL", "return {big_number = '1\\r\\n2'}", "0"],
            "\"1  2\"",
        ),
        (
            &[
                "MSET", "c", "1", "d", "1", "e", "1", "f", "1", "g", "1", "h", "1", "i", "1", "j",
                "1", "k", "1", "l", "1",
            ],
            "+OK",
        ),
        (&["CONFIG", "SET", "maxmemory", "1"], "+OK"),
        (&["EVAL", &with("flags="), "1", "a"], refused),
        (&["EVAL", "#!lua\nreturn 1", "0"], refused),
        (&["EVAL", "#!lua flags=no-writes\nreturn 1", "0"], ":1"),
        (&["EVAL", "return 1", "0"], ":1"),
        (&["EVAL", &with("flags=allow-oom"), "1", "a"], "+OK"),
        (&["CONFIG", "SET", "maxmemory", "0"], "+OK"),
    ]);
}

/// An error counts once, however it is propagated.
#[test]
fn script_error_is_counted_once() {
    check(&[
        (&["CONFIG", "RESETSTAT"], "+OK"),
        (&["SET", "word", "x"], "+OK"),
        (
            &["EVAL", "return redis.pcall('INCR', KEYS[1])", "1", "word"],
            "-ERR value is not an integer or out of range",
        ),
        (
            &["EVAL", "return redis.pcall('SELECT', 99)", "0"],
            "-ERR DB index is out of range",
        ),
        (
            &["EVAL", "return redis.pcall('MULTI')", "0"],
            "-ERR This Redis command is not allowed from script",
        ),
    ]);
    let mut world = World::new(Recipe::new(3, 1));
    let mut client = world.client();
    for script in [
        "return redis.pcall('SELECT', 99)",
        "return redis.pcall('NONSENSE')",
        "return redis.pcall('MULTI')",
    ] {
        ask(&mut world, &mut client, &["EVAL", script, "0"]);
    }
    let info = world.ask(&mut client, "INFO everything").text();
    assert!(
        info.contains("errorstat_ERR:count=3\r\n") && info.contains("total_error_replies:3\r\n"),
        "{info}"
    );
    assert!(
        info.contains("cmdstat_multi:calls=0")
            && info.contains("rejected_calls=1,failed_calls=0\r\n"),
        "{info}"
    );
}

#[test]
fn script_flags_persist_after_yielding() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut client = world.client();
        let script =
            "#!lua flags=no-writes\nfor i = 1, 3e7 do end return redis.pcall('SET', KEYS[1], 1)";
        let error = ask(&mut world, &mut client, &["EVAL", script, "1", "a"]);
        assert_eq!(
            error, "-ERR Write commands are not allowed from read-only scripts.",
            "{cores} cores"
        );
    }
}

#[test]
fn write_pause_allows_read_scripts_but_delays_publish() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut reader = world.client();
        let mut publisher = world.client();
        let mut other = world.client();
        assert_eq!(
            world.ask(&mut other, "CLIENT PAUSE 500 WRITE").to_string(),
            "+OK"
        );
        assert_eq!(
            ask(
                &mut world,
                &mut reader,
                &["EVAL", "#!lua flags=no-writes\nreturn 1", "0"]
            ),
            ":1"
        );
        assert_eq!(
            ask(
                &mut world,
                &mut reader,
                &["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "a"]
            ),
            "nil"
        );
        assert_eq!(world.ask(&mut reader, "MULTI").to_string(), "+OK");
        assert_eq!(
            ask(
                &mut world,
                &mut reader,
                &["EVAL", "#!lua flags=no-writes\nreturn 1", "0"]
            ),
            "+QUEUED"
        );
        assert_eq!(world.ask(&mut reader, "EXEC").to_string(), "[:1]");
        publisher.send("PUBLISH c m");
        world.pass(Duration::from_millis(200));
        publisher.pump();
        assert!(publisher.take_reply().is_none(), "{cores} cores");
        world.pass(Duration::from_millis(500));
        assert_eq!(world.reply(&mut publisher).to_string(), ":0");
    }
}

/// During an endless function, `EXEC` fails and discards its transaction. Only `FUNCTION KILL` ends
/// the function.
#[test]
fn busy_error_names_the_right_kill_command() {
    let mut world = World::new(Recipe::new(5, 1));
    let mut client = world.client();
    let mut other = world.client();
    let mut runner = world.client();
    ask(
        &mut world,
        &mut client,
        &[
            "FUNCTION",
            "LOAD",
            "#!LUA name=l\nredis.register_function('Endless', function() while true do end end)",
        ],
    );
    assert_eq!(world.ask(&mut other, "MULTI").to_string(), "+OK");
    assert_eq!(world.ask(&mut other, "SET a 1").to_string(), "+QUEUED");
    assert_eq!(
        world
            .ask(&mut client, "CONFIG SET busy-reply-threshold 2")
            .to_string(),
        "+OK"
    );
    runner.send("FCALL endless 0");
    // While the function runs, no event advances simulated time.
    for _ in 0..4 {
        world.turn_all();
        world.net.advance(Duration::from_millis(200));
    }
    let error = world.ask(&mut other, "EXEC").to_string();
    assert!(
        error.starts_with("-EXECABORT Transaction discarded because of: BUSY "),
        "{error}"
    );
    assert!(
        world
            .ask(&mut other, "FUNCTION STATS")
            .to_string()
            .contains("\"command\" [\"FCALL\" \"endless\" \"0\"] \"duration_ms\"")
    );
    assert!(
        world
            .ask(&mut other, "SCRIPT KILL")
            .to_string()
            .contains("You can only call FUNCTION KILL")
    );
    assert_eq!(world.ask(&mut other, "FUNCTION KILL").to_string(), "+OK");
    world.reply(&mut runner);
    assert_eq!(world.ask(&mut other, "GET a").to_string(), "nil");
}

#[test]
fn blocking_commands_return_immediately() {
    const CALL: &str = "return redis.pcall(unpack(ARGV))";
    check(&[
        (&["RPUSH", "a", "x", "y"], ":2"),
        (
            &["EVAL", CALL, "0", "BLPOP", "b", "a", "0"],
            "[\"a\" \"x\"]",
        ),
        (
            &["EVAL", CALL, "0", "BLMOVE", "a", "b", "LEFT", "LEFT", "0"],
            "\"y\"",
        ),
        (&["EVAL", CALL, "0", "BZPOPMIN", "a", "0"], "nil"),
        (&["EVAL", CALL, "0", "WAIT", "1", "0"], ":0"),
        (&["EVAL", CALL, "0", "WAITAOF", "0", "1", "0"], "[:0 :0]"),
    ]);
}

#[test]
fn script_restart_does_not_lose_stream_entries() {
    const READ: &str = "local read = redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'a', \
        '>') redis.call('GET', 'b') return #read";
    check(&[
        (&["XADD", "a", "1", "f", "v"], "\"1-0\""),
        (&["XGROUP", "CREATE", "a", "g", "0"], "+OK"),
        (&["EVAL", READ, "1", "a"], ":1"),
    ]);
}
