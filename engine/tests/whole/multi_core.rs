//! Several cores and clients: replies stay in order, and multi-key commands are atomic.

use netio::sim::Rng;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Requests to pipeline, each with the expected prefix of its reply.
const REQUESTS: &[(&str, &str)] = &[
    ("SET k:1 x", "+OK"),
    ("GET k:2", ""),
    ("MGET k:1 k:2 k:3 k:4 k:5", "["),
    ("MSET k:1 a k:2 b k:3 c k:4 d", "+OK"),
    ("EXISTS k:1 k:2 k:3 k:4", ":"),
    ("DBSIZE", ":"),
    ("CLIENT ID", ":"),
    ("CONFIG GET timeout", "[\"timeout\""),
    ("CONFIG GET TimeOut", "[\"TimeOut\""),
    ("INFO server", "\"# Server"),
    ("SLOWLOG LEN", ":"),
    ("KEYS nothing*", "[]"),
    ("SCAN 0 COUNT 1", "["),
    ("RENAME k:none k:other", "-ERR no such key"),
    ("WAIT 0 x", "-ERR timeout is not an integer or out of range"),
    ("NONSENSE", "-ERR unknown command 'NONSENSE'"),
    ("GET", "-ERR wrong number of arguments for 'get' command"),
];

#[test]
fn replies_are_sent_in_request_order() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 5), (6, 1)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut clients: Vec<(Client, Vec<String>)> =
            (0..4).map(|_| (world.client(), Vec::new())).collect();
        for (index, (client, expected)) in clients.iter_mut().enumerate() {
            for number in 0..300 {
                let (request, reply_prefix) = REQUESTS[rng.below(REQUESTS.len() as u64) as usize];
                client.send(request);
                expected.push(reply_prefix.to_owned());
                if rng.one_in(2) {
                    client.send(&format!("ECHO {index}:{number}"));
                    expected.push(format!("\"{index}:{number}\""));
                }
            }
        }
        for (client, expected) in &mut clients {
            for (position, prefix) in expected.iter().enumerate() {
                let got = world.reply(client).to_string();
                assert!(
                    got.starts_with(prefix.as_str()),
                    "reply {position}: wanted {prefix}, got {got}; seed {seed}, {cores} cores"
                );
            }
        }
    }
}

/// The error is the one that checking the streams sequentially would find first.
#[test]
fn cross_shard_xread_reports_the_first_error() {
    const BAD_ID: &str = "-ERR Invalid stream ID";
    const BAD_SIGN: &str = "-ERR The > ID can be specified only";
    for cores in 1..=5 {
        let mut world = World::new(Recipe::new(7, cores));
        let mut client = world.client();
        for number in 0..4 {
            world.ask(&mut client, &format!("XADD s{number} 1-1 f v"));
            world.ask(&mut client, &format!("SET text{number} x"));
        }
        for number in 0..4 {
            for (line, prefix) in [
                (
                    format!("XREAD STREAMS s0 text{number} s1 0 0 x"),
                    "-WRONGTYPE",
                ),
                (format!("XREAD STREAMS s0 s{number} text1 0 x 0"), BAD_ID),
                (format!("XREAD STREAMS s1 text{number} s2 x 0 0"), BAD_ID),
                (
                    format!("XREAD STREAMS s1 text{number} s2 0 x >"),
                    "-WRONGTYPE",
                ),
                (format!("XREAD STREAMS s{number} s1 s2 > $ x"), BAD_SIGN),
                (
                    format!("XREAD BLOCK 0 STREAMS s{number} s1 s2 $ x >"),
                    BAD_ID,
                ),
                (format!("XREAD STREAMS s{number} s1 s2 $ + 1-1"), "["),
            ] {
                let got = world.ask(&mut client, &line).to_string();
                assert!(got.starts_with(prefix), "{line}: {got}; {cores} cores");
            }
        }
    }
}

/// Pipelines often repeat a command on one key. The parser handles such a request by comparing it
/// with the previous one.
#[test]
fn similar_pipelined_requests_match_sequential_execution() {
    const FORMS: [&str; 16] = [
        "RPUSH list #",
        "RPUSH list # #",
        "RPUSH list",
        "rpush list #",
        "LPOP list",
        "LPOP list 2",
        "HSET hash f# #",
        "HSET hash f#",
        "HGET hash f#",
        "HINCRBY hash n #",
        "SADD set #",
        "APPEND text #",
        "APPEND text2 #",
        "GET text",
        "LPUSH text #",
        "COPY text text# REPLACE",
    ];
    for (seed, cores) in [(21, 1), (22, 1), (23, 3), (24, 3)] {
        let mut rng = Rng::new(seed);
        let mut lines = Vec::new();
        while lines.len() < 2000 {
            let form = FORMS[rng.below(FORMS.len() as u64) as usize];
            for _ in 0..=rng.below(8) {
                let argument = "7".repeat(1 + rng.below(12) as usize);
                lines.push(form.replace('#', &argument));
            }
        }
        let mut together = World::new(Recipe::new(seed, cores));
        let mut alone = World::new(Recipe::new(seed, cores));
        let mut pipelined = together.client();
        let mut sequential = alone.client();
        lines.iter().for_each(|line| pipelined.send(line));
        for (position, line) in lines.iter().enumerate() {
            let got = together.reply(&mut pipelined).to_string();
            let wanted = alone.ask(&mut sequential, line).to_string();
            assert_eq!(
                got, wanted,
                "reply {position}, to {line}; seed {seed}, {cores} cores"
            );
        }
    }
}

#[test]
fn requests_before_a_half_close_are_answered() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(8, cores));
        for round in 1..=20 {
            let mut in_pieces = world.client();
            let mut pipelined = world.client();
            in_pieces.send_bytes(b"*2\r\n$4\r\nINCR\r\n$6\r\npie");
            world.pass(Duration::from_millis(1));
            in_pieces.send_bytes(b"ces\r\n");
            in_pieces.finish();
            assert_eq!(
                world.reply(&mut in_pieces).to_string(),
                format!(":{round}"),
                "{cores} cores"
            );
            for line in ["INCR hasty", "CLIENT GETNAME", "PING", "GET hasty"] {
                pipelined.send(line);
            }
            pipelined.finish();
            for reply in [
                &format!(":{round}"),
                "nil",
                "+PONG",
                &format!("\"{round}\""),
            ] {
                assert_eq!(
                    world.reply(&mut pipelined).to_string(),
                    reply,
                    "{cores} cores"
                );
            }
            world.closed(&mut in_pieces);
            world.closed(&mut pipelined);
        }
    }
}

#[test]
fn pipelined_handshake_is_answered_in_order() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(7, cores));
        let mut client = world.client();
        for line in [
            "hello 3",
            "client SETINFO LIB-NAME ioredis",
            "info",
            "PING",
            "SLOWLOG LEN",
            "DBSIZE",
            "GET none",
        ] {
            client.send(line);
        }
        let prefixes = [
            "{\"server\"",
            "+OK",
            "=txt:# Server",
            "+PONG",
            ":0",
            ":0",
            "null",
        ];
        for prefix in prefixes {
            let got = world.reply(&mut client).to_string();
            assert!(
                got.starts_with(prefix),
                "wanted {prefix}, got {got}; {cores} cores"
            );
        }
    }
}

/// Writers set all keys to one unique value, and readers must never see two different values.
/// Meanwhile, clients also count, delete and conditionally set the same keys, and flush or swap
/// databases.
#[test]
fn multi_key_commands_are_atomic() {
    const KEYS: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
    for (seed, cores) in [(11, 2), (12, 3), (13, 3), (14, 7), (15, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut clients: Vec<(Client, Vec<Expect>)> =
            (0..8).map(|_| (world.client(), Vec::new())).collect();
        for round in 0..60 {
            for (index, (client, expectations)) in clients.iter_mut().enumerate() {
                let mut keys = KEYS;
                rng.shuffle(&mut keys);
                let (line, expectation) = match (index % 2, rng.below(8)) {
                    (0, 0) => (format!("DEL {}", keys.join(" ")), Expect::NoneOrAll),
                    (0, 1) => {
                        let pairs: Vec<String> = keys
                            .iter()
                            .map(|key| format!("{key} n{index}:{round}"))
                            .collect();
                        (format!("MSETNX {}", pairs.join(" ")), Expect::Number)
                    }
                    (0, 2) => (
                        ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"][rng.below(3) as usize].to_owned(),
                        Expect::Ok,
                    ),
                    (0, _) => {
                        let pairs: Vec<String> = keys
                            .iter()
                            .map(|key| format!("{key} w{index}:{round}"))
                            .collect();
                        (format!("MSET {}", pairs.join(" ")), Expect::Ok)
                    }
                    (_, 0) => (format!("EXISTS {}", keys.join(" ")), Expect::NoneOrAll),
                    _ => (format!("MGET {}", keys.join(" ")), Expect::SameValue),
                };
                client.send(&line);
                expectations.push(expectation);
            }
        }
        for (client, expectations) in &mut clients {
            for expectation in expectations.iter() {
                let got = world.reply(client);
                let is_expected = match expectation {
                    Expect::Ok => got.to_string() == "+OK",
                    Expect::Number => matches!(got.integer(), 0 | 1),
                    Expect::NoneOrAll => got.integer() == 0 || got.integer() == KEYS.len() as i64,
                    Expect::SameValue => got.parts().iter().all(|part| *part == got.parts()[0]),
                };
                assert!(is_expected, "{got}; seed {seed}, {cores} cores");
            }
        }
    }
}

/// A request on two keys of one core waits because the first key is locked. The same client's next
/// request, on only the second key, must not overtake it.
#[test]
fn request_waiting_for_a_lock_is_not_overtaken() {
    for (seed, cores) in [(21, 2), (22, 3), (23, 4), (24, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut others: Vec<Client> = (0..4).map(|_| world.client()).collect();
        // Enough clients that some are on the core that owns the keys and some are not.
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        for round in 0..80 {
            for (index, other) in others.iter_mut().enumerate() {
                other.send(&format!("MSET {{x}}1 o{index}:{round} a o b o c o d o"));
            }
            for (index, client) in clients.iter_mut().enumerate() {
                client.send(&format!(
                    "MSET {{x}}1 {index}:{round} {{x}}own{index} {round}"
                ));
                client.send(&format!("GET {{x}}own{index}"));
            }
        }
        for client in &mut clients {
            for round in 0..80 {
                assert_eq!(world.reply(client).to_string(), "+OK");
                assert_eq!(
                    world.reply(client).to_string(),
                    format!("\"{round}\""),
                    "seed {seed}, {cores} cores"
                );
            }
        }
        others.iter_mut().for_each(|other| {
            (0..80).for_each(|_| assert_eq!(world.reply(other).to_string(), "+OK"))
        });
    }
}

/// What a reply must look like.
enum Expect {
    Ok,
    Number,
    NoneOrAll,
    SameValue,
}

#[test]
fn keys_move_between_cores_intact() {
    for (seed, cores) in [(21, 2), (22, 3), (23, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut a = world.client();
        world.ask(&mut a, "SET from value PX 100000");
        for number in 0..20 {
            let from = if number == 0 {
                "from".to_owned()
            } else {
                format!("to:{}", number - 1)
            };
            let to = format!("to:{number}");
            assert_eq!(
                world
                    .ask(&mut a, &format!("RENAME {from} {to}"))
                    .to_string(),
                "+OK"
            );
            assert_eq!(
                world.ask(&mut a, &format!("GET {to}")).to_string(),
                "\"value\""
            );
            assert!(world.ask(&mut a, &format!("PTTL {to}")).integer() > 90_000);
            assert_eq!(world.ask(&mut a, &format!("EXISTS {from}")).integer(), 0);
        }
        assert_eq!(world.ask(&mut a, "COPY to:19 copy").integer(), 1);
        assert_eq!(world.ask(&mut a, "COPY to:19 copy").integer(), 0);
        assert_eq!(world.ask(&mut a, "COPY to:19 copy DB 3").integer(), 1);
        assert_eq!(world.ask(&mut a, "BITOP NOT inverse copy").integer(), 5);
        assert_eq!(
            world
                .ask(&mut a, "BITOP XOR both inverse copy to:19")
                .integer(),
            5
        );
        assert_eq!(
            world.ask(&mut a, "GET both").to_string(),
            "\"\\x89\\x9e\\x93\\x8a\\x9a\""
        );
        assert_eq!(world.ask(&mut a, "DBSIZE").integer(), 4);
    }
}

#[test]
fn simulation_is_deterministic() {
    let history = |seed| {
        let mut world = World::new(Recipe::new(seed, 3));
        let mut clients: Vec<Client> = (0..5).map(|_| world.client()).collect();
        let mut rng = Rng::new(seed);
        for _ in 0..200 {
            let client = &mut clients[rng.below(5) as usize];
            let key = rng.below(50);
            world.ask(client, &format!("SET k:{key} {}", rng.below(1000)));
            world.ask(client, "MGET k:1 k:2 k:3 k:4");
        }
        world.net.digest()
    };
    assert_eq!(history(31), history(31));
    assert_ne!(history(31), history(32));
}

#[test]
fn mset_without_a_value_is_rejected() {
    let mut world = World::new(Recipe::new(41, 3));
    let mut client = world.client();
    for line in [
        "MSET k7 k1 v k0 v",
        "MSET a 1 b",
        "MSETNX a 1 b 2 c",
        "MSET a 1 b 2 c 3 d",
    ] {
        let got = world.ask(&mut client, line).to_string();
        assert!(
            got.starts_with("-ERR wrong number of arguments for 'mset"),
            "{line}: {got}"
        );
    }
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 0);
}

#[test]
fn per_core_flush_is_local_and_ordered() {
    let mut world = World::new(Recipe::new(42, 3).with_cluster_ports());
    let mut client = world.client();
    for number in 0..50 {
        assert_eq!(
            world
                .ask(&mut client, &format!("SET k:{number} v"))
                .to_string(),
            "+OK"
        );
    }
    let mut node = world.client_of_core(1);
    let own = world.ask(&mut node, "DBSIZE").integer();
    assert!(own > 0, "fifty keys are on all cores");
    node.send_bytes(b"PING\r\nFLUSHALL\r\nDBSIZE\r\nFLUSHDB nonsense\r\nPING\r\n");
    for expected in ["+PONG", "+OK", ":0", "-ERR syntax error", "+PONG"] {
        assert_eq!(world.reply(&mut node).to_string(), expected);
    }
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 50 - own);
    client.send_bytes(b"PING\r\nSWAPDB 0 99\r\nFLUSHALL\r\nDBSIZE\r\n");
    for expected in ["+PONG", "-ERR DB index is out of range", "+OK", ":0"] {
        assert_eq!(world.reply(&mut client).to_string(), expected);
    }
}
