//! Keyspace notifications: which events are sent, to whom, and when.

use simulation::{Client, Recipe, World, check, play};
use std::time::Duration;

#[test]
fn notifications_are_off_by_default() {
    check(
        r#"
        l> PSUBSCRIBE __key*
        = ["psubscribe" "__key*" :1]
        w> SET a 1
        = +OK
        w> CONFIG GET notify-keyspace-events
        = ["notify-keyspace-events" ""]
        w> CONFIG SET notify-keyspace-events q
        = -ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtmdnocSTIV'.
        w> CONFIG SET notify-keyspace-events KEA
        = +OK
        w> CONFIG GET notify-keyspace-events
        = ["notify-keyspace-events" "AKE"]
        w> SET a 2
        = +OK
        l> PING
        = ["pmessage" "__key*" "__keyspace@0__:a" "set"]
        = ["pmessage" "__key*" "__keyevent@0__:set" "a"]
        = ["pong" ""]
        "#,
    );
}

/// Holds whichever cores own the keys, and whether the command runs on one of them, on a scratch
/// shard or in a transaction.
#[test]
fn each_key_is_notified_once() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores).set("notify-keyspace-events", "EA"));
        let mut subscriber = world.client();
        let mut writer = world.client();
        world.ask(&mut subscriber, "PSUBSCRIBE __keyevent@*");
        for (lines, expected) in [
            (
                &["MSET a 1 b 2 c 3 d 4"][..],
                &["set a", "set b", "set c", "set d"][..],
            ),
            (&["RENAME a e"], &["rename_from a", "rename_to e"]),
            (&["DEL b c none"], &["del b", "del c"]),
            (
                &["RPUSH l 1 2", "RPUSH m 3", "LMOVE l m LEFT RIGHT"],
                &["rpush l", "rpush m", "rpush m", "lpop l"],
            ),
            (
                &["SADD s x", "SADD t y", "SUNIONSTORE u s t"],
                &["sadd s", "sadd t", "sunionstore u"],
            ),
            (
                &["MULTI", "SET x 1", "INCR y", "EXEC"],
                &["set x", "incrby y"],
            ),
            (&["GET x", "DBSIZE", "FLUSHALL"], &[]),
        ] {
            for line in lines {
                let reply = world.ask(&mut writer, line).to_string();
                assert!(!reply.starts_with('-'), "{line}: {reply}");
            }
            let mut events: Vec<String> = Vec::new();
            for _ in expected {
                let message = world.reply(&mut subscriber);
                let event = message.parts()[2].text();
                events.push(format!(
                    "{} {}",
                    event.trim_start_matches("__keyevent@0__:"),
                    message.parts()[3].text()
                ));
            }
            // Events from different cores arrive in any order.
            let mut expected: Vec<&str> = expected.to_vec();
            events.sort_unstable();
            expected.sort_unstable();
            assert_eq!(events, expected, "{lines:?}, seed {seed}, {cores} cores");
            assert_eq!(
                world.ask(&mut subscriber, "PING").to_string(),
                "[\"pong\" \"\"]",
                "{lines:?}: nothing more"
            );
        }
    }
}

#[test]
fn key_expiry_is_notified_on_time() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores).set("notify-keyspace-events", "Ex"));
        let mut subscriber = world.client();
        let mut writer = world.client();
        world.ask(&mut subscriber, "SUBSCRIBE __keyevent@0__:expired");
        for number in 0..20 {
            world.ask(
                &mut writer,
                &format!("SET k:{number} v PX {}", 1000 + 10 * number),
            );
        }
        let start = world.net.now().monotonic;
        for number in 0..20 {
            assert_eq!(
                world.reply(&mut subscriber).parts()[2].text(),
                format!("k:{number}"),
                "{cores} cores"
            );
        }
        let ms = world.net.now().monotonic.since(start) / 1_000_000;
        assert!(
            (1000..1300).contains(&ms),
            "{ms} ms, without any access to the keys"
        );
    }
}

/// When its last field expires, the hash is deleted with a `del` event.
#[test]
fn field_expiry_is_notified_on_time() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores).set("notify-keyspace-events", "EA"));
        let mut subscriber = world.client();
        let mut writer = world.client();
        for line in [
            "HSET h a 1 b 2 c 3",
            "HPEXPIRE h 1000 FIELDS 1 a",
            "HPEXPIRE h 2000 FIELDS 2 b c",
            "HSET k a 1 b 2",
            "PEXPIRE k 3000",
        ] {
            assert!(
                !world.ask(&mut writer, line).to_string().starts_with('-'),
                "{line}"
            );
        }
        world.ask(&mut subscriber, "PSUBSCRIBE __keyevent@*");
        let start = world.net.now().monotonic;
        for (event, key, ms) in [
            ("hexpired", "h", 1000),
            ("hexpired", "h", 2000),
            ("del", "h", 2000),
            ("expired", "k", 3000),
        ] {
            let message = world.reply(&mut subscriber);
            assert_eq!(
                (message.parts()[2].text(), message.parts()[3].text()),
                (format!("__keyevent@0__:{event}"), key.to_owned())
            );
            let passed_ms = world.net.now().monotonic.since(start) / 1_000_000;
            assert!(
                (ms - 5..ms + 100).contains(&passed_ms),
                "{event} after {passed_ms} ms, {cores} cores"
            );
        }
        // Fields that expire lazily on access are notified too.
        world.ask(&mut writer, "DEBUG SET-ACTIVE-EXPIRE 0");
        world.ask(&mut writer, "HSETEX h PX 10 FIELDS 1 a 1");
        world.ask(&mut writer, "HSET h b 2");
        world.pass(Duration::from_millis(50));
        world.ask(&mut writer, "HSET h c 3");
        while world.reply(&mut subscriber).parts()[2].text() != "__keyevent@0__:hexpired" {}
        assert_eq!(
            world.reply(&mut subscriber).parts()[2].text(),
            "__keyevent@0__:hset"
        );
    }
}

#[test]
fn writer_gets_its_notification_after_the_reply() {
    let script = r#"
        a> HELLO 3
        = {…}
        a> PSUBSCRIBE __keyevent@*
        = >["psubscribe" "__keyevent@*" :1]
        a> SET k v
        = +OK
        = >["pmessage" "__keyevent@*" "__keyevent@0__:set" "k"]
        a> GET none
        = null
        = >["pmessage" "__keyevent@*" "__keyevent@0__:keymiss" "none"]
    "#;
    play(
        &mut World::new(Recipe::new(6, 1).set("notify-keyspace-events", "EAm")),
        script,
    );
}

/// As in redis-server 7.0.15, `XREAD` looks up a stream twice, and moving an element does not count
/// as a read.
#[test]
fn reads_of_missing_keys_notify_keymiss() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(7, cores).set("notify-keyspace-events", "Em"));
        let mut subscriber = world.client();
        let mut reader = world.client();
        let mut writer = world.client();
        world.ask(&mut subscriber, "SUBSCRIBE __keyevent@0__:keymiss");
        for (line, expected) in [
            ("GET a", "a"),
            ("XREAD STREAMS a b c 0 $ 0", "a a b b c c"),
            ("XREADGROUP GROUP g c STREAMS a >", "a"),
            ("XACK a g 1-1", "a"),
            ("XCLAIM a g c 0 1-1", "a"),
            ("XAUTOCLAIM a g c 0 0", "a"),
            ("XPENDING a g", "a"),
            ("XTRIM a MAXLEN 0", ""),
            ("LMOVE a b LEFT LEFT", ""),
            ("RPOPLPUSH b c", ""),
        ] {
            world.ask(&mut reader, line);
            assert_eq!(
                missed(&mut world, &mut subscriber),
                expected,
                "{line}, {cores} cores"
            );
        }
        // A woken reader does not report its misses again.
        reader.send("XREAD BLOCK 0 STREAMS a b c 0 0 0");
        world.pass(Duration::from_millis(10));
        assert_eq!(
            missed(&mut world, &mut subscriber),
            "a a b b c c",
            "{cores} cores"
        );
        world.ask(&mut writer, "XADD b 1-1 f v");
        assert!(world.reply(&mut reader).to_string().contains("1-1"));
        assert_eq!(missed(&mut world, &mut subscriber), "", "{cores} cores");
    }
}

/// The keys notified since the last call, sorted.
fn missed(world: &mut World, subscriber: &mut Client) -> String {
    world.pass(Duration::from_millis(10));
    subscriber.pump();
    let mut keys: Vec<String> = std::iter::from_fn(|| subscriber.take_reply())
        .map(|message| message.parts()[2].text())
        .collect();
    keys.sort_unstable();
    keys.join(" ")
}

/// Every notified write survives a power loss, whether or not its writer got a reply.
#[test]
fn only_durable_writes_are_notified() {
    let mut notified = 0;
    for seed in 1..=12 {
        let mut world = crate::durable::world(seed, 1 + seed as u16 % 3, "batch");
        let mut subscriber = world.client();
        let mut writer = world.client();
        world.ask(&mut writer, "CONFIG SET notify-keyspace-events EA");
        world.ask(&mut subscriber, "SUBSCRIBE __keyevent@0__:set");
        (0..200).for_each(|number| writer.send(&format!("SET k:{number} v")));
        world.pass(Duration::from_micros(200 + 150 * seed));
        subscriber.pump();
        let mut events = Vec::new();
        while let Some(message) = subscriber.take_reply() {
            events.push(message.parts()[2].text());
        }
        notified += events.len();
        crate::durable::lose_power(&mut world, 2);
        let mut reader = world.client();
        for key in events {
            assert_eq!(
                world.ask(&mut reader, &format!("GET {key}")).to_string(),
                "\"v\"",
                "{key}, seed {seed}"
            );
        }
    }
    assert!(
        notified > 100,
        "{notified}: the power failed before enough notifications were sent"
    );
}
