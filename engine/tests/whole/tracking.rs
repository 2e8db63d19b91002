//! Clients that keep copies of keys: whoever's copy is out of date hears of it, and never before it has the copy.

use netio::sim::Rng;
use simulation::{Client, Recipe, Value, World, check};
use std::collections::HashMap;

#[test]
fn a_copy_is_told_of_once_when_its_key_changes() {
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

/// On one core and on several, in a transaction and in a script, also where the client does not want to hear of its own writes.
#[test]
fn what_a_client_writes_and_then_reads_at_once_is_a_copy_like_any_other() {
    let script = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1) return redis.call('GET', KEYS[1])";
    for (cores, wish) in [(1, "ON"), (1, "ON NOLOOP"), (3, "ON"), (3, "ON NOLOOP")] {
        for by_script in [false, true] {
            let mut world = World::new(Recipe::new(4, cores));
            let (mut keeper, mut other) = (world.client(), world.client());
            world.ask(&mut keeper, "HELLO 3");
            world.ask(&mut keeper, &format!("CLIENT TRACKING {wish}"));
            if by_script {
                keeper.send_words(&[b"EVAL", script.as_bytes(), b"2", b"a", b"b"]);
                keeper.send("PING");
            } else {
                ["MULTI", "SET a 1", "SET b 1", "GET a", "EXEC", "PING"].iter().for_each(|line| keeper.send(line));
            }
            while world.reply(&mut keeper).to_string() != "+PONG" {}
            world.ask(&mut other, "SET a 2");
            world.pass(std::time::Duration::from_millis(5));
            keeper.pump();
            let told = keeper.take_reply().map(|told| told.to_string());
            assert_eq!(told.as_deref(), Some(">[\"invalidate\" [\"a\"]]"), "{cores} cores, {wish}, by script: {by_script}");
        }
    }
}

#[test]
fn what_a_transaction_changes_is_told_behind_its_reply() {
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        for line in ["HELLO 3", "CLIENT TRACKING ON", "GET a", "GET b", "MULTI", "SET a 1", "SET b 1"] {
            world.ask(&mut client, line);
        }
        assert_eq!(world.ask(&mut client, "EXEC").to_string(), "[+OK +OK]", "seed {seed}, {cores} cores");
        let mut told = [world.reply(&mut client).to_string(), world.reply(&mut client).to_string()];
        told.sort();
        assert_eq!(told, [">[\"invalidate\" [\"a\"]]", ">[\"invalidate\" [\"b\"]]"], "seed {seed}, {cores} cores");
    }
}

#[test]
fn wishes_are_checked_and_shown() {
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
fn who_listens_to_beginnings_hears_of_keys_it_never_read() {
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
fn another_connection_may_be_told_instead() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let (mut ear, mut reader, mut writer) = (world.client(), world.client(), world.client());
        let ear_id = world.ask(&mut ear, "CLIENT ID").integer();
        world.ask(&mut ear, "SUBSCRIBE __redis__:invalidate");
        assert_eq!(world.ask(&mut reader, &format!("CLIENT TRACKING ON REDIRECT {ear_id}")).to_string(), "+OK", "seed {seed}");
        assert_eq!(world.ask(&mut reader, "CLIENT GETREDIR").integer(), ear_id);
        for number in 0..10 {
            world.ask(&mut reader, &format!("GET k:{number}"));
            world.ask(&mut writer, &format!("SET k:{number} v"));
            assert_eq!(world.reply(&mut ear).to_string(), format!("[\"message\" \"__redis__:invalidate\" [\"k:{number}\"]]"));
        }
        world.ask(&mut reader, "HELLO 3");
        world.ask(&mut reader, "GET k:0");
        ear.close();
        world.pass(std::time::Duration::from_millis(50));
        world.ask(&mut writer, "SET k:0 w");
        assert_eq!(world.reply(&mut reader).to_string(), format!(">[\"tracking-redir-broken\" :{ear_id}]"), "seed {seed}");
    }
}

/// Clients read and write by chance, one command after the other, and believe their copies. When all is quiet no copy is wrong.
#[test]
fn no_copy_stays_wrong() {
    for (seed, cores) in (1..=12).zip([1, 2, 3, 5].into_iter().cycle()) {
        let mut world = World::new(Recipe::new(seed, cores).set("tracking-table-max-keys", "12"));
        let mut chance = Rng::new(seed);
        let mut clients: Vec<(Client, HashMap<String, String>)> = (0..5).map(|_| (world.client(), HashMap::new())).collect();
        for (client, _) in &mut clients {
            world.ask(client, "HELLO 3");
            world.ask(client, "CLIENT TRACKING ON");
        }
        for _ in 0..60 {
            // All at once, so that reads and writes of a key meet.
            let mut asked = Vec::new();
            for (client, _) in &mut clients {
                let keys: Vec<String> = (0..1 + chance.below(4)).map(|_| format!("k:{}", chance.below(20))).collect();
                let line = match chance.below(6) {
                    0 => format!("SET {} {}", keys[0], chance.below(1000)),
                    1 => format!("MSET {}", keys.iter().map(|key| format!("{key} {}", chance.below(1000))).collect::<Vec<_>>().join(" ")),
                    2 => format!("DEL {}", keys.join(" ")),
                    3 if chance.one_in(10) => "FLUSHALL".to_owned(),
                    _ => format!("MGET {}", keys.join(" ")),
                };
                client.send(&line);
                asked.push((line.starts_with("MGET"), keys));
            }
            for ((client, copies), (is_read, keys)) in clients.iter_mut().zip(asked) {
                let answer = loop {
                    match world.reply(client) {
                        Value::Push(parts) => forget(copies, &parts),
                        answer => break answer,
                    }
                };
                if is_read {
                    copies.extend(keys.into_iter().zip(answer.parts().iter().map(Value::to_string)));
                }
            }
        }
        world.pass(std::time::Duration::from_millis(100));
        let mut reader = world.client();
        world.ask(&mut reader, "HELLO 3");
        let mut kept = 0;
        for (client, copies) in &mut clients {
            client.pump();
            while let Some(Value::Push(parts)) = client.take_reply() {
                forget(copies, &parts);
            }
            for (key, copy) in copies {
                kept += 1;
                assert_eq!(world.ask(&mut reader, &format!("GET {key}")).to_string(), *copy, "{key}, seed {seed}, {cores} cores");
            }
        }
        assert!(kept > 0, "every copy was given up, and nothing was tested");
    }
}

fn forget(copies: &mut HashMap<String, String>, told: &[Value]) {
    assert_eq!(told[0].text(), "invalidate");
    match &told[1] {
        Value::Null => copies.clear(),
        keys => keys.parts().iter().for_each(|key| drop(copies.remove(&key.text()))),
    }
}

#[test]
fn a_flush_through_a_cores_own_port_reaches_every_client() {
    let mut world = World::new(Recipe::new(9, 3).with_cluster_ports());
    let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
    for client in &mut clients {
        world.ask(client, "HELLO 3");
        world.ask(client, "CLIENT TRACKING ON");
        world.ask(client, "MGET a b c d e f");
    }
    let mut node = world.client_of_core(1);
    assert_eq!(world.ask(&mut node, "FLUSHALL").to_string(), "+OK");
    clients.iter_mut().for_each(|client| assert_eq!(world.reply(client).to_string(), ">[\"invalidate\" null]"));
}

/// One message for all keys of a turn that begin alike; what was read before that counts no more.
#[test]
fn who_listens_to_beginnings_hears_once_a_turn() {
    let mut world = World::new(Recipe::new(3, 1));
    let (mut client, mut other) = (world.client(), world.client());
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET b", "CLIENT TRACKING OFF", "CLIENT TRACKING ON BCAST"] {
        world.ask(&mut client, line);
    }
    assert_eq!(world.ask(&mut other, "MSET b 1 a 1 b 2").to_string(), "+OK");
    assert_eq!(world.reply(&mut client).to_string(), ">[\"invalidate\" [\"a\" \"b\"]]");
    assert_eq!(world.ask(&mut client, "PING").to_string(), "+PONG");
}

/// All keys that a script declares count as read if it has read anything.
#[test]
fn the_keys_that_a_script_reads_are_tracked_instead_of_those_it_declares() {
    // The loop makes the script outlast its time slice.
    for (seed, cores, prologue) in [(1, 1, ""), (2, 3, ""), (3, 1, "for i = 1, 5e6 do end"), (4, 3, "for i = 1, 5e6 do end")] {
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
