//! Client-side caching: a client with a stale value gets an invalidation, and never before the
//! value itself.

use netio::sim::Rng;
use simulation::{Client, Recipe, Value, World, check};
use std::collections::HashMap;

#[test]
fn changed_key_is_invalidated_once() {
    check(
        r#"
        a> HELLO 3
        = {…}
        a> CLIENT TRACKING ON
        = +OK
        a> GET k
        = null
        a> MGET m n o p
        = [null null null null]
        b> SET k 1
        = +OK
        a> PING
        = >["invalidate" ["k"]]
        = +PONG
        b> SET k 2
        = +OK
        a> SET m 1
        = +OK
        = >["invalidate" ["m"]]
        a> MULTI
        = +OK
        a> GET q
        = +QUEUED
        a> EXEC
        = [null]
        b> SET q 1
        = +OK
        a> PING
        = >["invalidate" ["q"]]
        = +PONG
        a> CLIENT TRACKING ON NOLOOP
        = +OK
        a> GET k
        = "2"
        a> SET k 3
        = +OK
        a> GET k
        = "3"
        b> FLUSHALL
        = +OK
        a> PING
        = >["invalidate" null]
        = +PONG
        a> CLIENT TRACKING OFF
        = +OK
        a> GET k
        = null
        b> SET k 1
        = +OK
        a> PING
        = +PONG
        "#,
    );
}

/// Holds on one core and on several, in a transaction and in a script, and with `NOLOOP`.
#[test]
fn read_after_own_write_is_tracked() {
    let script = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1) return \
        redis.call('GET', KEYS[1])";
    for (cores, options) in [(1, "ON"), (1, "ON NOLOOP"), (3, "ON"), (3, "ON NOLOOP")] {
        for by_script in [false, true] {
            let mut world = World::new(Recipe::new(4, cores));
            let mut tracker = world.client();
            let mut other = world.client();
            world.ask(&mut tracker, "HELLO 3");
            world.ask(&mut tracker, &format!("CLIENT TRACKING {options}"));
            if by_script {
                tracker.send_words(&[b"EVAL", script.as_bytes(), b"2", b"a", b"b"]);
                tracker.send("PING");
            } else {
                ["MULTI", "SET a 1", "SET b 1", "GET a", "EXEC", "PING"]
                    .iter()
                    .for_each(|line| tracker.send(line));
            }
            while world.reply(&mut tracker).to_string() != "+PONG" {}
            world.ask(&mut other, "SET a 2");
            world.pass(std::time::Duration::from_millis(5));
            tracker.pump();
            let push = tracker.take_reply().map(|push| push.to_string());
            assert_eq!(
                push.as_deref(),
                Some(">[\"invalidate\" [\"a\"]]"),
                "{cores} cores, {options}, by script: {by_script}"
            );
        }
    }
}

#[test]
fn transaction_invalidations_follow_its_reply() {
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        for line in [
            "HELLO 3",
            "CLIENT TRACKING ON",
            "GET a",
            "GET b",
            "MULTI",
            "SET a 1",
            "SET b 1",
        ] {
            world.ask(&mut client, line);
        }
        assert_eq!(
            world.ask(&mut client, "EXEC").to_string(),
            "[+OK +OK]",
            "seed {seed}, {cores} cores"
        );
        let mut pushes = [
            world.reply(&mut client).to_string(),
            world.reply(&mut client).to_string(),
        ];
        pushes.sort();
        assert_eq!(
            pushes,
            [">[\"invalidate\" [\"a\"]]", ">[\"invalidate\" [\"b\"]]"],
            "seed {seed}, {cores} cores"
        );
    }
}

#[test]
fn tracking_options_are_validated_and_reported() {
    check(
        r#"
        a> CLIENT TRACKINGINFO
        = ["flags" ["off"] "redirect" :-1 "prefixes" []]
        a> CLIENT TRACKING ON PREFIX a
        = -ERR PREFIX option requires BCAST mode to be enabled
        a> CLIENT TRACKING ON BCAST OPTIN
        = -ERR OPTIN and OPTOUT are not compatible with BCAST
        a> CLIENT TRACKING ON REDIRECT 99999
        = -ERR The client ID you want redirect to does not exist
        a> CLIENT TRACKING ON BCAST PREFIX b PREFIX a
        = +OK
        a> CLIENT TRACKING ON BCAST PREFIX ab
        = -ERR Prefix 'ab' overlaps with an existing prefix 'a'. Prefixes for a single client must not overlap.
        a> CLIENT TRACKINGINFO
        = ["flags" ["on" "bcast"] "redirect" :0 "prefixes" ["a" "b"]]
        a> CLIENT TRACKING ON
        = -ERR You can't switch BCAST mode on/off …
        a> CLIENT CACHING YES
        = -ERR CLIENT CACHING can be called only when …
        a> CLIENT TRACKING OFF
        = +OK
        a> HELLO 3
        = {…}
        a> CLIENT TRACKING ON OPTIN
        = +OK
        a> GET x
        = null
        a> CLIENT CACHING YES
        = +OK
        a> GET y
        = null
        b> MSET x 1 y 1
        = +OK
        a> PING
        = >["invalidate" ["y"]]
        = +PONG
        a> CLIENT CACHING NO
        = -ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.
        "#,
    );
}

#[test]
fn bcast_invalidates_keys_never_read() {
    check(
        r#"
        a> HELLO 3
        = {…}
        a> CLIENT TRACKING ON BCAST PREFIX user:
        = +OK
        b> SET user:1 x
        = +OK
        b> SET other:1 x
        = +OK
        a> PING
        = >["invalidate" ["user:1"]]
        = +PONG
        a> CLIENT TRACKING OFF
        = +OK
        b> SET user:1 y
        = +OK
        a> PING
        = +PONG
        "#,
    );
}

#[test]
fn invalidations_can_be_redirected() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut target = world.client();
        let mut reader = world.client();
        let mut writer = world.client();
        let target_id = world.ask(&mut target, "CLIENT ID").integer();
        world.ask(&mut target, "SUBSCRIBE __redis__:invalidate");
        assert_eq!(
            world
                .ask(
                    &mut reader,
                    &format!("CLIENT TRACKING ON REDIRECT {target_id}")
                )
                .to_string(),
            "+OK",
            "seed {seed}"
        );
        assert_eq!(
            world.ask(&mut reader, "CLIENT GETREDIR").integer(),
            target_id
        );
        for number in 0..10 {
            world.ask(&mut reader, &format!("GET k:{number}"));
            world.ask(&mut writer, &format!("SET k:{number} v"));
            assert_eq!(
                world.reply(&mut target).to_string(),
                format!("[\"message\" \"__redis__:invalidate\" [\"k:{number}\"]]")
            );
        }
        world.ask(&mut reader, "HELLO 3");
        world.ask(&mut reader, "GET k:0");
        target.close();
        world.pass(std::time::Duration::from_millis(50));
        world.ask(&mut writer, "SET k:0 w");
        assert_eq!(
            world.reply(&mut reader).to_string(),
            format!(">[\"tracking-redir-broken\" :{target_id}]"),
            "seed {seed}"
        );
    }
}

/// Clients read and write at random, one command at a time, and cache what they read. Once the
/// server is idle, no cached value is stale.
#[test]
fn no_cached_value_stays_stale() {
    for (seed, cores) in (1..=12).zip([1, 2, 3, 5].into_iter().cycle()) {
        let mut world = World::new(Recipe::new(seed, cores).set("tracking-table-max-keys", "12"));
        let mut rng = Rng::new(seed);
        let mut clients: Vec<(Client, HashMap<String, String>)> =
            (0..5).map(|_| (world.client(), HashMap::new())).collect();
        for (client, _) in &mut clients {
            world.ask(client, "HELLO 3");
            world.ask(client, "CLIENT TRACKING ON");
        }
        for _ in 0..60 {
            // All clients send at once, so that reads and writes of a key race.
            let mut sent = Vec::new();
            for (client, _) in &mut clients {
                let keys: Vec<String> = (0..1 + rng.below(4))
                    .map(|_| format!("k:{}", rng.below(20)))
                    .collect();
                let line = match rng.below(6) {
                    0 => format!("SET {} {}", keys[0], rng.below(1000)),
                    1 => format!(
                        "MSET {}",
                        keys.iter()
                            .map(|key| format!("{key} {}", rng.below(1000)))
                            .collect::<Vec<_>>()
                            .join(" ")
                    ),
                    2 => format!("DEL {}", keys.join(" ")),
                    3 if rng.one_in(10) => "FLUSHALL".to_owned(),
                    _ => format!("MGET {}", keys.join(" ")),
                };
                client.send(&line);
                sent.push((line.starts_with("MGET"), keys));
            }
            for ((client, cache), (is_read, keys)) in clients.iter_mut().zip(sent) {
                let answer = loop {
                    match world.reply(client) {
                        Value::Push(parts) => invalidate(cache, &parts),
                        answer => break answer,
                    }
                };
                if is_read {
                    cache.extend(
                        keys.into_iter()
                            .zip(answer.parts().iter().map(Value::to_string)),
                    );
                }
            }
        }
        world.pass(std::time::Duration::from_millis(100));
        let mut reader = world.client();
        world.ask(&mut reader, "HELLO 3");
        let mut checked = 0;
        for (client, cache) in &mut clients {
            client.pump();
            while let Some(Value::Push(parts)) = client.take_reply() {
                invalidate(cache, &parts);
            }
            for (key, cached) in cache {
                checked += 1;
                assert_eq!(
                    world.ask(&mut reader, &format!("GET {key}")).to_string(),
                    *cached,
                    "{key}, seed {seed}, {cores} cores"
                );
            }
        }
        assert!(
            checked > 0,
            "every value was invalidated, so nothing was tested"
        );
    }
}

fn invalidate(cache: &mut HashMap<String, String>, push: &[Value]) {
    assert_eq!(push[0].text(), "invalidate");
    match &push[1] {
        Value::Null => cache.clear(),
        keys => keys
            .parts()
            .iter()
            .for_each(|key| drop(cache.remove(&key.text()))),
    }
}

#[test]
fn per_core_flush_invalidates_every_client() {
    let mut world = World::new(Recipe::new(9, 3).with_cluster_ports());
    let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
    for client in &mut clients {
        world.ask(client, "HELLO 3");
        world.ask(client, "CLIENT TRACKING ON");
        world.ask(client, "MGET a b c d e f");
    }
    let mut node = world.client_of_core(1);
    assert_eq!(world.ask(&mut node, "FLUSHALL").to_string(), "+OK");
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(world.reply(client).to_string(), ">[\"invalidate\" null]"));
}

/// One message covers all keys with the same prefix in an iteration. Keys read before `BCAST` was
/// enabled are no longer tracked.
#[test]
fn bcast_sends_one_message_per_iteration() {
    let mut world = World::new(Recipe::new(3, 1));
    let mut client = world.client();
    let mut other = world.client();
    for line in [
        "HELLO 3",
        "CLIENT TRACKING ON",
        "GET b",
        "CLIENT TRACKING OFF",
        "CLIENT TRACKING ON BCAST",
    ] {
        world.ask(&mut client, line);
    }
    assert_eq!(world.ask(&mut other, "MSET b 1 a 1 b 2").to_string(), "+OK");
    assert_eq!(
        world.reply(&mut client).to_string(),
        ">[\"invalidate\" [\"a\" \"b\"]]"
    );
    assert_eq!(world.ask(&mut client, "PING").to_string(), "+PONG");
}

#[test]
fn script_tracks_read_keys_not_declared_keys() {
    // The loop makes the script outlast its time slice.
    for (seed, cores, prologue) in [
        (1, 1, ""),
        (2, 3, ""),
        (3, 1, "for i = 1, 5e6 do end"),
        (4, 3, "for i = 1, 5e6 do end"),
    ] {
        let mut world = World::new(Recipe::new(seed, cores));
        for (declared, read) in [("a", "{a}1"), ("b", "{b}1"), ("c", "{c}1"), ("a", "b")] {
            let script = format!(
                r#"
                a> HELLO 3
                = …
                a> CLIENT TRACKING ON
                = +OK
                a> EVAL "redis.call('SET', '{read}', 1) {prologue} return redis.call('GET', '{read}')" 1 {declared}
                = "1"
                b> SET {declared} 1
                = +OK
                a> SET {read} 2
                = +OK
                = >["invalidate" ["{read}"]]
                a> EVAL "redis.call('GET', '{read}') return redis.call('INCR', '{read}')" 1 {declared}
                = :3
                = >["invalidate" ["{read}"]]
                "#
            );
            simulation::play(&mut world, &script);
        }
    }
}

#[test]
fn commands_with_a_key_count_are_tracked() {
    simulation::check(
        r#"
        a> HELLO 3
        = …
        a> CLIENT TRACKING ON
        = +OK
        a> SINTERCARD 2 a b
        = :0
        a> SADD b 1
        = :1
        = >["invalidate" ["b"]]
        "#,
    );
}
