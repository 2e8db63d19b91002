//! Compares servers with one core and with several, and counts the messages between cores.

use crate::scripts::ask;
use base::mesh::batch::BATCH_BYTES_TARGET;
use base::slot_map::{CoreId, SlotMap};
use engine::mesh::channels::{Channel, Mesh};
use engine::mesh::message::CoreMessage;
use netio::sim::{Rng, SimNet, SimOptions, SimWaker};
use netio::{Kernel, Options};
use simulation::{Client, Recipe, World};
use std::time::Duration;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const ZADD: &str = r#"EVAL "return redis.call('ZADD', KEYS[1], 1, 'm')" 1 a"#;

/// A server and three RESP3 clients, with a record of all that they receive.
struct Session {
    world: World,
    clients: Vec<Client>,
    transcript: Vec<String>,
}

impl Session {
    fn new(seed: u64, cores: u16) -> Session {
        Session::of(World::new(Recipe::new(seed, cores)))
    }

    fn of(mut world: World) -> Session {
        let mut clients: Vec<Client> = (0..3).map(|_| world.client()).collect();
        clients
            .iter_mut()
            .for_each(|client| drop(world.ask(client, "HELLO 3")));
        Session {
            world,
            clients,
            transcript: Vec::new(),
        }
    }

    /// Pipelines the commands, separated by semicolons, and records replies and pushes up to a
    /// final `ECHO`.
    fn run(&mut self, client: usize, commands: &str) {
        commands
            .split_terminator("; ")
            .chain(["ECHO end"])
            .for_each(|line| self.clients[client].send(line));
        let replies =
            std::iter::repeat_with(|| self.world.reply(&mut self.clients[client]).to_string());
        let replies: Vec<String> = replies.take_while(|reply| reply != "\"end\"").collect();
        self.transcript
            .push(format!("{client}> {commands} => {}", replies.join(" ")));
    }

    /// Records the `INFO` lines with these prefixes, without timings.
    fn info(&mut self, prefixes: &[&str]) {
        let info = self
            .world
            .ask(&mut self.clients[2], "INFO everything")
            .text();
        for prefix in prefixes {
            let line = info
                .lines()
                .find(|line| line.starts_with(prefix))
                .unwrap_or_else(|| panic!("no {prefix} in {info}"));
            self.transcript.push(
                line.split(',')
                    .filter(|field| !field.starts_with("usec"))
                    .collect(),
            );
        }
    }

    fn counter(&mut self, name: &str) -> u64 {
        let info = self
            .world
            .ask(&mut self.clients[2], "INFO everything")
            .text();
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok())
            .expect("a counter")
    }

    /// The messages between cores that these commands cause.
    fn messages(&mut self, commands: &str) -> u64 {
        let [_, first, second] = [(); 3].map(|()| self.counter("mesh_messages"));
        self.run(0, commands);
        assert!(
            !self.transcript.concat().contains("-ERR"),
            "{:?}",
            self.transcript
        );
        self.counter("mesh_messages") - second - (second - first)
    }
}

/// Asserts that a scenario has the same transcript on any number of cores.
#[track_caller]
fn compare(scenario: impl Fn(&mut Session, &mut Rng)) {
    compare_on(Session::new, scenario);
}

/// A server whose replies and notifications wait for fsync.
fn durable(seed: u64, cores: u16) -> Session {
    let mut world = World::new(
        Recipe::new(seed, cores)
            .with_directory("/data")
            .set("durability", "batch"),
    );
    world.recover();
    Session::of(world)
}

#[track_caller]
fn compare_on(start: fn(u64, u16) -> Session, scenario: impl Fn(&mut Session, &mut Rng)) {
    for (seed, cores) in [(1, 2), (2, 2), (3, 3), (4, 5), (5, 8)] {
        let [one, several] = [1, cores].map(|cores| {
            let mut session = start(seed, cores);
            scenario(&mut session, &mut Rng::new(seed));
            session.transcript
        });
        one.iter()
            .zip(&several)
            .for_each(|(one, several)| assert_eq!(one, several, "seed {seed}, {cores} cores"));
    }
}

/// A pipeline of random templates, with a random key for each `%`.
fn pipeline(rng: &mut Rng, templates: &[&str], len: usize) -> String {
    let mut pick = |from: &[&str]| from[rng.below(from.len() as u64) as usize].to_owned();
    let text = (0..len)
        .map(|_| pick(templates))
        .collect::<Vec<_>>()
        .join("; ");
    text.chars()
        .map(|letter| {
            if letter == '%' {
                pick(&KEYS)
            } else {
                letter.to_string()
            }
        })
        .collect()
}

#[test]
fn pipelined_undeclared_key_scripts_run_once_in_order() {
    const TEMPLATES: &[&str] = &[
        r#"EVAL "return redis.call('RPUSH', KEYS[1], '%')" 1 a"#,
        r#"EVAL "return redis.call('RPOP', KEYS[1])" 1 a"#,
        r#"EVAL "return redis.call('LPUSH', '%', redis.call('LPOP', KEYS[1]))" 1 a"#,
        r#"EVAL "redis.pcall('INCR', KEYS[1]) redis.pcall('LLEN') return redis.call('LLEN', KEYS[1]) + redis.call('LLEN', '%')" 1 %"#,
        r#"EVAL "return redis.call('RPUSH', '%', redis.call('RPOP', '%'))" 0"#,
        r#"EVAL "return redis.call('INCR', KEYS[1])" 1 %"#,
        r#"EVAL "return {err='MINE failed'}" 1 a"#,
        r#"MULTI; LPOP a; EVAL "return redis.call('PUBLISH', 'c', '%')" 0; EVAL "return redis.call('RPOP', '%')" 0; EXEC"#,
        "EVALSHA unknown 1 a",
        "LRANGE % -2 -1",
    ];
    compare(|session, rng| {
        session.run(1, "CONFIG SET list-max-listpack-size 4; SUBSCRIBE c");
        session.run(
            0,
            r#"EVAL "for i = 1, 1000 do redis.call('RPUSH', KEYS[i % 5 + 1], i) end" 5 a b c d e"#,
        );
        for _ in 0..12 {
            session.run(0, &pipeline(rng, TEMPLATES, 12));
            session.run(1, "");
        }
        KEYS.iter()
            .for_each(|key| session.run(0, &format!("LRANGE {key} 0 -1")));
        session.info(&[
            "cmdstat_eval:",
            "cmdstat_lpop:",
            "cmdstat_llen:",
            "cmdstat_incr:",
            "errorstat_WRONGTYPE",
            "errorstat_MINE",
        ]);
        session.info(&[
            "total_error_replies",
            "keyspace_hits",
            "total_commands_processed",
        ]);
    });
}

#[test]
fn script_restarted_after_yielding_is_not_overtaken() {
    const SLOW: &str = r#"EVAL "redis.call('INCR', KEYS[1]) for _ = 1, 2e6 do end return redis.call('INCRBY', 'b', redis.call('INCR', KEYS[1]))" 1 a"#;
    const FAST: &str = r#"EVAL "return redis.call('INCR', KEYS[1])" 1 a"#;
    compare(|session, _| session.run(0, &[FAST, SLOW, FAST, FAST, "GET b"].join("; ")));
}

#[test]
fn scripts_see_the_whole_server() {
    compare(|session, _| {
        session.run(
            1,
            "MSET a 1 b 1 c 1; SUBSCRIBE x y; PSUBSCRIBE x*; SSUBSCRIBE x",
        );
        session.run(2, "SUBSCRIBE x");
        for call in [
            "('PUBLISH', 'x', 'm')",
            "('SPUBLISH', 'x', 'm')",
            "('PUBSUB', 'NUMSUB', 'x', 'y')",
            "('PUBSUB', 'CHANNELS')",
            "('PUBSUB', 'NUMPAT')",
            "('INFO', 'keyspace')",
            "('INFO', 'clients'):match('connected_clients:%d+')",
            "('SLOWLOG', 'LEN')",
            "('DBSIZE')",
        ] {
            session.run(
                0,
                &format!(r#"EVAL "return {{redis.call('INCR', KEYS[1]), redis.call{call}}}" 1 d"#),
            );
            session.run(1, "");
        }
    });
}

#[test]
fn invalidations_keep_their_place_among_replies() {
    const TEMPLATES: &[&str] = &[
        "GET %",
        "GET %",
        "MGET % %",
        "INCR %",
        "DEL %",
        "PING",
        r#"EVAL "return redis.call('INCR', KEYS[1])" 1 %"#,
    ];
    compare(|session, rng| {
        session.run(0, "CLIENT TRACKING ON");
        session.run(2, "CLIENT TRACKING ON BCAST PREFIX x");
        for _ in 0..30 {
            session.run(0, &pipeline(rng, TEMPLATES, 6));
            session.run(1, &pipeline(rng, &["INCR %; INCR x%"], 1));
            session.run(2, "");
        }
    });
}

#[test]
fn transaction_invalidates_only_reads_before_its_writes() {
    const TEMPLATES: &[&str] = &[
        "MULTI; INCR a; GET a; EXEC",
        "MULTI; GET b; INCR b; EXEC",
        "MULTI; GET %; INCR %; MGET % %; MSET % 1 % 1; GET %; EXEC",
        "MULTI; GET %; COPY % % REPLACE; INCR %; GET %; EXEC",
        r#"MULTI; GET a; EVAL "redis.call('INCR', '%')" 1 a; GET a; EXEC"#,
    ];
    compare(|session, rng| {
        session.run(0, "CLIENT TRACKING ON");
        for template in TEMPLATES.iter().cycle().take(30) {
            session.run(0, &pipeline(rng, &[template], 1));
            session.run(1, &pipeline(rng, &["MSET % 1 % 1 % 1"], 1));
        }
        for (list, other) in [("l{a}", "n{a}"), ("l{b}", "n{b}"), ("l{a}", "n{b}")] {
            session.clients[1].send(&format!("BLPOP {list} 0"));
            while session.counter("blocked_clients") == 0 {
                session.clients[1].pump();
            }
            session.run(
                0,
                &format!("MULTI; RPUSH {list} v; INCR {other}; LLEN {list}; EXEC"),
            );
            assert!(
                session.transcript.last().unwrap().contains("invalidate"),
                "the pop follows the read"
            );
        }
    });
}

#[test]
fn notifications_precede_replies_to_later_requests() {
    compare(|session, rng| {
        session.run(0, "CONFIG SET notify-keyspace-events KA; PSUBSCRIBE *");
        for round in 0..40 {
            session.run(
                round % 3,
                &pipeline(rng, &["INCR %; PING", "DEL %", "PUBLISH % m"], 1),
            );
        }
    });
}

#[test]
fn unblocked_reply_precedes_its_own_invalidation() {
    compare(|session, _| {
        session.run(0, "CLIENT TRACKING ON");
        for (source, target) in [("s{a}", "a"), ("s{b}", "b"), ("s{a}", "b"), ("s{b}", "a")] {
            session.run(0, &format!("LLEN {target}; GET c"));
            session.clients[0].send(&format!("BLMOVE {source} {target} LEFT LEFT 0"));
            session.world.pass(Duration::from_millis(50));
            session.run(1, "INCR c");
            assert!(
                session
                    .world
                    .reply(&mut session.clients[0])
                    .to_string()
                    .contains("invalidate"),
                "it is sent while blocked"
            );
            session.run(1, &format!("RPUSH {source} x"));
            session.run(0, "");
        }
        session.run(0, "XADD d 1 f v; XREAD BLOCK 0 STREAMS d 0; DEL d");
        assert!(
            session
                .transcript
                .last()
                .is_some_and(|replies| replies.contains("invalidate")),
            "a blocking read is tracked"
        );
    });
}

#[test]
fn tracking_table_limit_is_server_wide() {
    compare(|session, _| {
        session.run(
            0,
            "CONFIG SET tracking-table-max-keys 1; CLIENT TRACKING ON",
        );
        KEYS.iter()
            .for_each(|key| session.clients[0].send(&format!("GET {key}")));
        session.world.pass(Duration::from_millis(50));
        assert_eq!(session.counter("tracking_total_keys"), 1);
    });
}

#[test]
fn tracking_table_limit_holds_with_skewed_shards() {
    compare(|session, _| {
        session.run(
            0,
            "CONFIG SET tracking-table-max-keys 64; CLIENT TRACKING ON",
        );
        (0..64).for_each(|key| session.run(0, &format!("GET {{a}}{key}")));
        for key in 0..4 {
            session.run(0, &format!("GET {{b}}{key}"));
            assert_eq!(session.counter("tracking_total_keys"), 64);
        }
        session.transcript.clear();
    });
}

/// One of each execution strategy. The digits keep the keys of a command distinct.
const CROSS_SHARD_WRITES: &[&str] = &[
    "MSET %1 v %2 v %3 v %4 v",
    "DEL %4 %2 %3 %1",
    "MSETEX 4 %3 v %1 v %4 v %2 v KEEPTTL",
    "MULTI; SET %1 v; MSET %3 v %2 v; DEL %1 %4; APPEND %2 v; EXEC",
    "WATCH %; MULTI; SET %2 v; DEL %3 %1; SET %4 v; EXEC",
    "RENAME %1 %2",
    "LMOVE %5 %6 LEFT LEFT",
    "MULTI; RPUSH %5 v; RENAME %3 %2; MSET %4 v %1 v %3 v; RPUSH %5 v; EXEC",
    r#"EVAL "redis.call('SET', '%2', 1) redis.call('DEL', '%3', '%1', '%4') redis.call('SET', '%1', 1)" 0"#,
];

fn read_all_keys() -> String {
    KEYS.iter()
        .flat_map(|key| (1..=6).map(move |digit| format!(" {key}{digit}")))
        .fold("EXISTS".to_owned(), |line, key| line + &key)
}

#[test]
fn cross_shard_pushes_keep_single_shard_order() {
    for start in [Session::new, durable] {
        compare_on(start, |session, rng| {
            session.run(
                1,
                "CONFIG SET notify-keyspace-events KAn; CLIENT TRACKING ON; PSUBSCRIBE *",
            );
            session.run(2, "CLIENT TRACKING ON BCAST");
            for template in CROSS_SHARD_WRITES.iter().cycle().take(36) {
                session.run(1, &read_all_keys());
                session.run(0, &pipeline(rng, &[template], 1));
                session.run(2, "");
            }
        });
    }
}

#[test]
fn overlapping_commands_keep_per_key_notification_order() {
    for start in [Session::new, durable] {
        compare_on(start, |session, rng| {
            session.run(1, "CONFIG SET notify-keyspace-events KA; PSUBSCRIBE *");
            session.run(
                0,
                &pipeline(
                    rng,
                    &[
                        "MSET % 1 %1 1",
                        "DEL % %1",
                        "INCR %",
                        "APPEND %1 1",
                        "COPY %1 % REPLACE",
                    ],
                    150,
                ),
            );
            session.run(1, "");
            let pushes = session.transcript.pop().unwrap();
            let mut events: Vec<Vec<&str>> = pushes
                .split("__:")
                .skip(1)
                .map(|push| push.split('"').take(3).collect())
                .collect();
            events.sort_by_key(|event| event[0]);
            assert!(events.len() > 100, "{pushes}");
            session.transcript.push(events.concat().concat());
        });
    }
}

#[test]
fn redirected_invalidation_bypasses_the_tracking_clients_core() {
    let mut cases = 0;
    for seed in 1..=12 {
        let mut session = Session::new(seed, 8);
        let ids = [0, 1, 2].map(|client| {
            session
                .world
                .ask(&mut session.clients[client], "CLIENT ID")
                .integer()
        });
        let [stalled, target, writer] = ids.map(|id| (id as usize - 1) % 8);
        if [
            target,
            writer,
            SlotMap::new(8).core_of(shards::Slot::of(b"a")).0.into(),
        ]
        .contains(&stalled)
        {
            continue;
        }
        session.run(0, &format!("CLIENT TRACKING ON REDIRECT {}; GET a", ids[1]));
        session.clients[2].send("SET a 1");
        for core in (0..8).cycle().take(800).filter(|core| *core != stalled) {
            session.world.net.advance(Duration::from_millis(1));
            session.world.cores[core].turn(netio::Wait::Poll).unwrap();
            session.clients.iter_mut().for_each(|client| client.pump());
        }
        assert!(
            session.clients[1]
                .take_reply()
                .is_some_and(|push| push.to_string().contains("invalidate")),
            "seed {seed}"
        );
        cases += 1;
    }
    assert!(cases > 0);
}

#[test]
fn slowlog_and_statistics_show_each_command_once() {
    const OTHERS: &[&str] = &[
        "KEYS none",
        "SCAN 0 MATCH none COUNT 9999",
        "SCAN 0 COUNT x",
        "DBSIZE",
        "MGET a b c",
        "RPUSH a 1 2 3",
        "BLPOP a 0",
        "BLPOP b a 0",
        "LMPOP 2 b a LEFT",
        "MULTI; INCR a; INCR a; EXEC",
        "MULTI; DBSIZE; FLUSHDB; EXEC",
        "FLUSHALL",
        "FLUSHALL x",
        "RANDOMKEY",
        "SWAPDB 1 2",
    ];
    compare(|session, rng| {
        session.run(
            0,
            "CLIENT SETNAME app; CONFIG SET slowlog-log-slower-than 0",
        );
        for template in CROSS_SHARD_WRITES.iter().chain(OTHERS) {
            session.run(0, "SLOWLOG RESET");
            session.run(0, &pipeline(rng, &[template], 1));
            for entry in session
                .world
                .ask(&mut session.clients[0], "SLOWLOG GET -1")
                .parts()
            {
                let [.., command, addr, name] = entry.parts() else {
                    panic!("{entry}")
                };
                assert!(addr.text().contains(':') && name.text() == "app", "{entry}");
                session
                    .transcript
                    .extend(Some(command.to_string()).filter(|command| !command.contains("ECHO")));
            }
        }
        session.info(&[
            "cmdstat_keys:",
            "cmdstat_scan:",
            "cmdstat_dbsize:",
            "cmdstat_flushdb:",
            "cmdstat_flushall:",
            "total_error_replies",
        ]);
    });
}

#[test]
fn second_pause_waits_and_never_shortens_one() {
    compare(|session, _| {
        let start = session.world.net.now().monotonic;
        let elapsed_s =
            |session: &Session| session.world.net.now().monotonic.since(start) / 1_000_000_000;
        session
            .world
            .ask(&mut session.clients[0], "CLIENT PAUSE 2000 ALL");
        session.run(1, "CLIENT PAUSE 4000 WRITE; CLIENT PAUSE 0 WRITE");
        (0..3).for_each(|client| session.run(client, "GET a"));
        assert_eq!(elapsed_s(session), 2);
        session.run(2, "SET a 1");
        assert_eq!(elapsed_s(session), 6);
    });
}

#[test]
fn blocked_command_is_reauthorized_when_served() {
    compare(|session, _| {
        session.run(0, "ACL SETUSER app on nopass +@all ~*; AUTH app x");
        for (keys, key) in [("a", "a"), ("b", "b"), ("a b", "b")] {
            for (rules, is_denied) in [
                ("resetkeys", true),
                ("-blpop", true),
                ("resetkeys; ACL SETUSER app ~*", false),
            ] {
                session.run(1, "DEL a b; ACL SETUSER app resetkeys +@all ~*");
                session.clients[0].send(&format!("BLPOP {keys} 0"));
                while session.counter("blocked_clients") == 0 {
                    session.clients[0].pump();
                }
                session.run(1, &format!("ACL SETUSER app {rules}; RPUSH {key} v"));
                session.run(0, "");
                assert_eq!(
                    session.transcript.last().unwrap().contains("-NOPERM"),
                    is_denied,
                    "{:?}",
                    session.transcript
                );
                assert_eq!(
                    session
                        .world
                        .ask(&mut session.clients[1], &format!("LLEN {key}"))
                        .integer(),
                    i64::from(is_denied)
                );
            }
        }
        session.info(&[
            "cmdstat_blpop:",
            "errorstat_NOPERM",
            "acl_access_denied_key",
        ]);
    });
}

#[test]
fn ping_waits_for_a_long_script() {
    compare(|session, _| {
        session.run(0, "CONFIG SET busy-reply-threshold 2000");
        let Session { world, clients, .. } = session;
        for (line, ticks, expected) in [("SCRIPT KILL", 8, "+PONG"), ("ECHO x", 25, "-BUSY")] {
            for (client, line, ticks) in [
                (0, "EVAL 'while true do end' 1 a", 6),
                (1, "PING", 6),
                (2, line, ticks),
            ] {
                assert_eq!(clients[1].take_reply(), None);
                clients[client].send(line);
                for _ in 0..ticks {
                    world.turn_all();
                    world.net.advance(Duration::from_millis(100));
                    clients.iter_mut().for_each(|client| client.pump());
                }
            }
            assert!(
                world
                    .reply(&mut clients[1])
                    .to_string()
                    .starts_with(expected)
            );
        }
    });
}

#[test]
fn nothing_is_evicted_before_a_transaction_pauses_clients() {
    compare(|session, _| {
        session.run(
            0,
            "MSET a 1 b 1 c 1; MULTI; CONFIG SET maxmemory-policy allkeys-random maxmemory 1; \
             CLIENT PAUSE 5000 WRITE; EXEC",
        );
        session.run(0, "EXISTS a b c");
    });
}

#[test]
fn busy_script_fails_health_checks_on_every_core() {
    let Session {
        mut world,
        mut clients,
        ..
    } = Session::new(3, 3);
    world.ask(&mut clients[0], "CONFIG SET busy-reply-threshold 10");
    // Simulated time does not advance by itself while a script runs.
    let mut pass = || {
        for _ in 0..8 {
            world.turn_all();
            world.net.advance(Duration::from_millis(100));
        }
    };
    clients[0].send(r#"EVAL "while true do end" 0"#);
    pass();
    let lines = ["PING", "CONFIG SET lua-time-limit 10", "GET a", "GET b"];
    lines
        .into_iter()
        .chain(["SCRIPT KILL"])
        .for_each(|line| clients[1].send(line));
    pass();
    lines.iter().for_each(|line| {
        assert!(
            world
                .reply(&mut clients[1])
                .to_string()
                .starts_with("-BUSY"),
            "{line}"
        )
    });
    assert!(world.reply(&mut clients[0]).to_string().contains("killed"));
    assert_eq!(world.ask(&mut clients[0], "PING").to_string(), "+PONG");
}

#[test]
fn messages_per_request_do_not_grow_with_cores() {
    const TOUCH: &str =
        r#"EVAL "redis.call('ZADD', KEYS[1], 2, 'm') return redis.call('INCR', ARGV[1])" 1 a"#;
    for cores in [2, 8, 32] {
        let mut session = Session::new(7, cores);
        ask(
            &mut session.world,
            &mut session.clients[0],
            &[
                "EVAL",
                "for i = 1, 2000 do redis.call('ZADD', KEYS[1], i, i) end",
                "1",
                "a",
            ],
        );
        session.run(0, &format!("{TOUCH} b"));
        for (commands, messages_max) in [
            ("SET b 1", 2),
            ("MSET b 1 d 1", 10),
            ("MGET b d", 6),
            ("PUBLISH c m", 0),
            ("INFO server cpu modules cluster", 0),
            ("INFO replication", 2),
            (ZADD, 2),
            (&format!("{TOUCH} {{a}}n"), 2),
            (&format!("MULTI; ZCARD a; {ZADD}; EXEC"), 2),
            (r#"EVAL "return redis.call('ZREM', 'a', 1)" 0"#, 2),
            (
                r#"EVAL "return redis.call('XADD', KEYS[1], '*', 'f', 'v')" 1 s"#,
                2,
            ),
        ] {
            let messages = session.messages(&[commands; 8].join("; "));
            assert!(
                messages <= 8 * messages_max,
                "{messages} messages for 8 times {commands}; {cores} cores"
            );
        }
        assert_eq!(session.counter("script_restarts"), 1);
    }
}

#[test]
fn pipelined_scripts_share_one_round_trip() {
    for (owner, tag) in [(0, "b"), (1, "a")] {
        let Session {
            mut world,
            mut clients,
            ..
        } = Session::new(1, 2);
        (0..8).for_each(|key| {
            clients[0].send(&format!(
                r#"EVAL "return redis.call('INCR', KEYS[1])" 1 {{{tag}}}{key}"#
            ))
        });
        for core in [1 - owner, owner] {
            for _ in 0..100 {
                world.net.advance(Duration::from_millis(10));
                world.cores[core]
                    .turn(netio::Wait::Poll)
                    .expect("no fault is injected");
            }
        }
        assert!(
            world.cores[owner].shard().len(shards::Db(0)) > 1,
            "each script waited for the previous reply"
        );
    }
}

#[test]
fn script_waits_for_unrelated_locks_on_its_shard() {
    let mut session = Session::new(2, 8);
    session.run(0, "SET {a}x 1");
    (0..50).for_each(|_| session.clients[1].send("COPY {a}x b REPLACE"));
    (0..50).for_each(|_| session.run(0, ZADD));
    session.run(1, "");
    assert_eq!(
        (
            session.counter("cross_shard_ops"),
            session.counter("script_restarts")
        ),
        (50, 0),
        "only the copies span shards"
    );
}

#[test]
fn polling_is_fair_and_has_a_budget() {
    let net = SimNet::new(1, SimOptions::default());
    let mut kernel = net.kernel(Options::default());
    let mut meshes = Mesh::all(SlotMap::new(70));
    let wakers = vec![kernel.waker(); meshes.len()];
    for channel in [Channel::Ask, Channel::Answer] {
        for sender in (1..70).chain(1..70) {
            meshes[sender].set_wakers(&wakers);
            meshes[sender]
                .outbox(CoreId(0), channel)
                .put_external(CoreMessage::Flushed, BATCH_BYTES_TARGET);
            meshes[sender].publish(&mut kernel, None);
        }
        let receiver = &mut meshes[0];
        let mut senders = Vec::new();
        while receiver.has_work() {
            let before = senders.len();
            while let Some((from, _)) = if channel == Channel::Ask {
                receiver.next_requests()
            } else {
                receiver.next_responses()
            } {
                senders.push(from.0);
            }
            assert!(
                (1..=32).contains(&(senders.len() - before)),
                "an iteration takes some batches, but not all"
            );
            receiver.publish(&mut kernel, None);
        }
        assert_eq!(senders, (1..70).chain(1..70).collect::<Vec<_>>());
    }
}

#[test]
fn large_outgoing_batches_count_only_up_to_their_target_size() {
    let mut meshes = Mesh::<SimWaker>::all(SlotMap::new(2));
    let before = meshes[1].memory_bytes();
    meshes[1]
        .outbox(CoreId(0), Channel::Answer)
        .put_external(CoreMessage::Flushed, 100 * BATCH_BYTES_TARGET);
    assert_eq!(meshes[1].memory_bytes() - before, BATCH_BYTES_TARGET);
}
