//! Pub/sub: delivery, ordering and counts, on any number of cores.

use netio::sim::Rng;
use simulation::{Client, Recipe, Value, World, check};
use std::time::Duration;

#[test]
fn subscriptions_are_answered_one_by_one_and_counted() {
    check(
        r#"
        a> SUBSCRIBE x y x
        = ["subscribe" "x" :1]
        = ["subscribe" "y" :2]
        = ["subscribe" "x" :2]
        a> PSUBSCRIBE x*
        = ["psubscribe" "x*" :3]
        a> SSUBSCRIBE x
        = ["ssubscribe" "x" :1]
        b> PUBLISH x hello
        = :2
        a> PING
        = ["message" "x" "hello"]
        = ["pmessage" "x*" "x" "hello"]
        = ["pong" ""]
        b> SPUBLISH x shard
        = :1
        a> PING again
        = ["smessage" "x" "shard"]
        = ["pong" "again"]
        b> PUBSUB NUMSUB x y z
        = ["x" :1 "y" :1 "z" :0]
        b> PUBSUB CHANNELS
        = ["x" "y"]
        b> PUBSUB CHANNELS [^x]
        = ["y"]
        b> PUBSUB NUMPAT
        = :1
        b> PUBSUB SHARDCHANNELS
        = ["x"]
        b> PUBSUB SHARDNUMSUB x y
        = ["x" :1 "y" :0]
        b> PUBSUB CHANNELS a b
        = -ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.
        a> UNSUBSCRIBE none
        = ["unsubscribe" "none" :3]
        a> UNSUBSCRIBE
        = ["unsubscribe" "x" :2]
        = ["unsubscribe" "y" :1]
        a> UNSUBSCRIBE
        = ["unsubscribe" nil :1]
        b> PUBLISH x pattern
        = :1
        a> PUNSUBSCRIBE x*
        = ["pmessage" "x*" "x" "pattern"]
        = ["punsubscribe" "x*" :0]
        a> SUNSUBSCRIBE
        = ["sunsubscribe" "x" :0]
        a> GET x
        = nil
        b> PUBLISH x nobody
        = :0
        "#,
    );
}

#[test]
fn subscriber_commands_are_restricted_only_in_resp2() {
    check(
        r#"
        a> SUBSCRIBE x
        = ["subscribe" "x" :1]
        a> GET x
        = -ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context
        a> CLIENT LIST
        = -ERR Can't execute 'client|list': only …
        a> MSET a 1 b 2 c 3 d 4
        = -ERR Can't execute 'mset': only …
        a> RESET
        = +RESET
        a> SET k v
        = +OK
        a> HELLO 3
        = {…}
        a> SUBSCRIBE x
        = >["subscribe" "x" :1]
        a> GET k
        = "v"
        a> PUBLISH x me
        = :1
        = >["message" "x" "me"]
        a> CLIENT REPLY OFF
        a> SUBSCRIBE y
        = >["subscribe" "y" :2]
        a> PUBLISH y hidden
        = >["message" "y" "hidden"]
        a> CLIENT REPLY ON
        = +OK
        a> HELLO 2
        = […]
        a> GET k
        = -ERR Can't execute 'get': only …
        a> QUIT
        = +OK
        = CLOSED
        b> PUBSUB NUMSUB x y
        = ["x" :0 "y" :0]
        "#,
    );
}

/// With subscribers on all cores, each receives every publisher's messages once and in order.
/// `PUBLISH` returns the subscriber count.
#[test]
fn every_subscriber_receives_every_publisher_in_order() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut rng = Rng::new(seed);
        let mut subscribers: Vec<Client> = (0..12).map(|_| world.client()).collect();
        for (index, subscriber) in subscribers.iter_mut().enumerate() {
            let line = if index % 3 == 0 {
                "PSUBSCRIBE ch:*"
            } else {
                "SUBSCRIBE ch:0 ch:1 ch:2"
            };
            world.ask(subscriber, line);
            (1..if index % 3 == 0 { 1 } else { 3 }).for_each(|_| drop(world.reply(subscriber)));
        }
        let mut publishers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        for number in 0..100 {
            for (index, publisher) in publishers.iter_mut().enumerate() {
                publisher.send(&format!("PUBLISH ch:{} {index}:{number}", rng.below(3)));
            }
        }
        for publisher in &mut publishers {
            (0..100).for_each(|_| assert_eq!(world.reply(publisher).integer(), 12, "seed {seed}"));
        }
        for subscriber in &mut subscribers {
            let mut next = [0; 4];
            for _ in 0..400 {
                let message = world.reply(subscriber);
                let Value::Bulk(text) = message.parts().last().expect("a message") else {
                    panic!("{message}")
                };
                let text = String::from_utf8(text.clone()).expect("the message is UTF-8");
                let (publisher, number) = text.split_once(':').expect("publisher:number");
                let expected = &mut next[publisher.parse::<usize>().expect("a publisher")];
                assert_eq!(
                    number.parse::<usize>().ok(),
                    Some(*expected),
                    "seed {seed}, {cores} cores"
                );
                *expected += 1;
            }
            assert_eq!(
                world.ask(subscriber, "PING").to_string(),
                "[\"pong\" \"\"]",
                "no message arrives twice"
            );
        }
    }
}

/// A subscriber receives everything published after its subscribe confirmation, and nothing after
/// its unsubscribe confirmation. A message published while either is pending may or may not be
/// delivered, but the publisher's count says which.
#[test]
fn confirmed_subscriber_receives_all_later_messages() {
    for seed in 1..=12 {
        let mut world = World::new(Recipe::new(seed, [2, 3, 5][(seed % 3) as usize]));
        let mut subscriber = world.client();
        let mut first = world.client();
        let mut second = world.client();
        for round in 0..30 {
            let (subscribe, publish) = [
                ("SUBSCRIBE", "PUBLISH"),
                ("PSUBSCRIBE", "PUBLISH"),
                ("SSUBSCRIBE", "SPUBLISH"),
            ][round % 3];
            // A reply from another core may still be pending before the confirmation.
            subscriber.send(&format!("INCR k:{round}"));
            subscriber.send(&format!("{subscribe} ch:{round}"));
            first.send(&format!("{publish} ch:{round} early"));
            assert_eq!(world.reply(&mut subscriber).integer(), 1);
            let answer = world.reply(&mut subscriber).to_string();
            assert!(
                answer.starts_with(&format!("[\"{}\"", subscribe.to_lowercase())),
                "{answer}, seed {seed}"
            );
            assert_eq!(
                world
                    .ask(&mut second, &format!("{publish} ch:{round} then"))
                    .integer(),
                1,
                "{subscribe}, seed {seed}"
            );
            subscriber.send(&format!("{} ch:{round}", subscribe.replace("SUB", "UNSUB")));
            second.send(&format!("{publish} ch:{round} late"));
            let delivered =
                1 + world.reply(&mut first).integer() + world.reply(&mut second).integer();
            for _ in 0..delivered {
                let message = world.reply(&mut subscriber).to_string();
                assert!(message.contains("message\""), "{message}, seed {seed}");
            }
            assert!(
                world
                    .reply(&mut subscriber)
                    .to_string()
                    .contains("unsubscribe\""),
                "seed {seed}"
            );
            assert_eq!(
                world
                    .ask(&mut second, &format!("{publish} ch:{round} after"))
                    .integer(),
                0,
                "{subscribe}, seed {seed}"
            );
            assert_eq!(world.ask(&mut subscriber, "PING").to_string(), "+PONG");
        }
    }
}

/// With `SET` and `PUBLISH` in one pipeline, a subscriber sees the write, whichever cores have the
/// key, publisher and subscriber.
#[test]
fn earlier_writes_are_visible_when_a_message_arrives() {
    for (seed, cores) in [(5, 2), (6, 3), (7, 4)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut publisher = world.client();
        let mut reader = world.client();
        world.ask(&mut reader, "HELLO 3");
        world.ask(&mut reader, "SUBSCRIBE news");
        for number in 0..60 {
            publisher.send(&format!("SET k:{number} {number}"));
            publisher.send(&format!("PUBLISH news k:{number}"));
            assert_eq!(
                world.reply(&mut reader).to_string(),
                format!(">[\"message\" \"news\" \"k:{number}\"]"),
                "seed {seed}"
            );
            assert_eq!(
                world
                    .ask(&mut reader, &format!("GET k:{number}"))
                    .to_string(),
                format!("\"{number}\""),
                "seed {seed}"
            );
            assert_eq!(world.reply(&mut publisher).to_string(), "+OK");
            assert_eq!(world.reply(&mut publisher).integer(), 1);
        }
    }
}

#[test]
fn slow_subscriber_is_closed_without_blocking_others() {
    for cores in [1, 3] {
        let mut world = World::new(
            Recipe::new(8, cores).set("client-output-buffer-limit", "pubsub 1000000 0 0"),
        );
        let mut stalled = world.client();
        let mut healthy = world.client();
        let mut publisher = world.client();
        for client in [&mut stalled, &mut healthy] {
            world.ask(client, "SUBSCRIBE news");
        }
        let message = "x".repeat(10_000);
        let mut delivered = 0;
        for _ in 0..1000 {
            delivered += world
                .ask(&mut publisher, &format!("PUBLISH news {message}"))
                .integer();
            assert_eq!(world.reply(&mut healthy).parts().len(), 3);
        }
        assert!(
            (1100..1900).contains(&delivered),
            "{delivered}: expected a close after the socket filled and a million more bytes were \
             queued"
        );
        world.closed(&mut stalled);
        let info = world.ask(&mut publisher, "INFO stats").to_string();
        assert!(
            info.contains("client_output_buffer_limit_disconnections:1"),
            "{info}"
        );
        assert_eq!(
            world.ask(&mut publisher, "PUBSUB NUMSUB news").to_string(),
            "[\"news\" :1]"
        );
    }
}

#[test]
fn subscribers_appear_in_info_and_client_list() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(9, cores));
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        for client in &mut clients {
            world.ask(client, "SUBSCRIBE same");
            world.ask(client, "PSUBSCRIBE *");
            world.ask(client, "SSUBSCRIBE s");
        }
        let mut other = world.client();
        let info = world.ask(&mut other, "INFO").to_string();
        for field in [
            "pubsub_clients:6",
            "pubsub_channels:1",
            "pubsub_patterns:1",
            "pubsubshard_channels:1",
        ] {
            assert!(info.contains(field), "{field} on {cores} cores");
        }
        let list = world.ask(&mut other, "CLIENT LIST TYPE pubsub").to_string();
        assert_eq!(
            list.matches(" flags=P db=0 sub=1 psub=1 ssub=1 ").count(),
            6,
            "{list}"
        );
        assert_eq!(
            world.ask(&mut other, "CLIENT KILL TYPE pubsub").integer(),
            6
        );
        clients.iter_mut().for_each(|client| world.closed(client));
        assert_eq!(world.ask(&mut other, "PUBSUB CHANNELS").to_string(), "[]");
    }
}

#[test]
fn per_core_port_redirects_shard_channels() {
    let mut world = World::new(Recipe::new(10, 2).with_cluster_ports());
    // `foo` is in slot 12182, which belongs to the second of two cores.
    let mut first = world.client_of_core(0);
    let mut second = world.client_of_core(1);
    let mut main_client = world.client();
    for line in ["SSUBSCRIBE foo", "SPUBLISH foo x", "SUNSUBSCRIBE foo"] {
        assert_eq!(
            world.ask(&mut first, line).to_string(),
            "-MOVED 12182 10.0.0.1:7001",
            "{line}"
        );
    }
    assert_eq!(
        world.ask(&mut second, "SSUBSCRIBE foo bar").to_string(),
        "-CROSSSLOT Keys in request don't hash to the same slot"
    );
    assert_eq!(
        world.ask(&mut second, "SSUBSCRIBE {foo}1 foo").to_string(),
        "[\"ssubscribe\" \"{foo}1\" :1]"
    );
    world.reply(&mut second);
    assert_eq!(
        world.ask(&mut main_client, "SSUBSCRIBE foo").to_string(),
        "[\"ssubscribe\" \"foo\" :1]"
    );
    let mut publisher = world.client_of_core(1);
    assert_eq!(world.ask(&mut publisher, "SPUBLISH foo x").integer(), 2);
    assert_eq!(
        world.reply(&mut second).to_string(),
        "[\"smessage\" \"foo\" \"x\"]"
    );
    assert_eq!(
        world.reply(&mut main_client).to_string(),
        "[\"smessage\" \"foo\" \"x\"]"
    );
    assert_eq!(
        world.ask(&mut first, "SUBSCRIBE foo").to_string(),
        "[\"subscribe\" \"foo\" :1]",
        "regular channels work on every core"
    );
}

/// The next replies and messages of a client, as text.
fn next_replies(world: &mut World, client: &mut Client, count: usize) -> Vec<String> {
    (0..count)
        .map(|_| world.reply(client).to_string())
        .collect()
}

/// The replies are the same on one core and on several with subscribers on each.
#[test]
fn transaction_messages_follow_its_reply() {
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut others: Vec<Client> = (0..4).map(|_| world.client()).collect();
        others
            .iter_mut()
            .for_each(|other| drop(world.ask(other, "SUBSCRIBE foo")));
        let mut client = world.client();
        world.ask(&mut client, "HELLO 3");
        world.ask(&mut client, "SUBSCRIBE foo");
        [
            "MULTI",
            "PUBLISH foo bar",
            "PING x",
            "PUBLISH foo baz",
            "EXEC",
            "PING end",
        ]
        .iter()
        .for_each(|line| client.send(line));
        let got = next_replies(&mut world, &mut client, 8);
        let pushes = [
            ">[\"message\" \"foo\" \"bar\"]",
            ">[\"message\" \"foo\" \"baz\"]",
        ];
        assert_eq!(
            got[4..],
            ["[:5 \"x\" :5]", pushes[0], pushes[1], "\"end\""],
            "seed {seed}, {cores} cores"
        );
    }
}

/// Asynchronous commands leave a transaction's reply incomplete for a while. Pushes in that time,
/// whether caused by this client or another, must not land inside it.
#[test]
fn pushes_never_split_a_reply() {
    let commands = [
        "WAIT 0 0",
        "PUBSUB NUMSUB foo",
        "PUBSUB CHANNELS",
        "PUBSUB NUMPAT",
        "CLIENT LIST",
        "INFO",
        "SLOWLOG GET",
    ];
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores).set("notify-keyspace-events", "E$"));
        let mut client = world.client();
        let mut other = world.client();
        for line in [
            "HELLO 3",
            "CLIENT TRACKING ON",
            "SUBSCRIBE __keyevent@0__:set",
        ] {
            world.ask(&mut client, line);
        }
        for command in commands.iter().chain(&["CONFIG SET slowlog-max-len 100"]) {
            for key in ["a", "b", "c"] {
                world.ask(&mut client, &format!("GET {key}"));
                ["MULTI", &format!("SET {key} 1"), command, "PING x", "EXEC"]
                    .iter()
                    .for_each(|line| client.send(line));
                other.send("PUBLISH __keyevent@0__:set other");
                let (pushes, got): (Vec<_>, Vec<_>) = next_replies(&mut world, &mut client, 8)
                    .into_iter()
                    .partition(|text| text.starts_with('>'));
                assert_eq!(
                    (pushes.len(), got.len()),
                    (3, 5),
                    "{command}, seed {seed}, {cores} cores: {got:?}"
                );
                assert!(
                    got[4].ends_with(" \"x\"]") && !got[4].contains(">["),
                    "{command}, seed {seed}, {cores} cores: {}",
                    got[4]
                );
            }
        }
    }
}

/// A push sent before a blocked client is served arrives before its reply. With several cores, this
/// holds when the core that owns the key also runs the other commands.
#[test]
fn blocked_client_gets_earlier_pushes_first() {
    let cases: &[(&str, &[&str], &str)] = &[
        (
            "BLPOP foo 5",
            &["PUBLISH ch mess", "LPUSH foo job"],
            "\"mess\"",
        ),
        (
            "BLPOP foo 5",
            &["MULTI", "PUBLISH ch mess", "LPUSH foo job", "EXEC"],
            "\"mess\"",
        ),
        (
            "BLPOP foo 5",
            &["SET {foo}k v", "LPUSH foo job"],
            "\"__keyevent@0__:set\" \"{foo}k\"",
        ),
        (
            "BLPOP foo 5",
            &["SET {foo}copy v", "LPUSH foo job"],
            "\"invalidate\" [\"{foo}copy\"]",
        ),
        (
            "XREAD BLOCK 5000 STREAMS foo $",
            &["PUBLISH ch mess", "XADD foo 1-1 work job"],
            "\"mess\"",
        ),
    ];
    for (seed, cores) in (1..=24).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        for (blocking_command, lines, first) in cases {
            let mut world = World::new(
                Recipe::new(seed, cores)
                    .with_cluster_ports()
                    .set("notify-keyspace-events", "E$"),
            );
            // The last core owns the slot of `foo`.
            let mut client = world.client();
            let mut other = world.client_of_core(cores - 1);
            world.ask(&mut client, "HELLO 3");
            if first.contains("invalidate") {
                world.ask(&mut client, "CLIENT TRACKING ON");
                world.ask(&mut client, "GET {foo}copy");
            }
            world.ask(
                &mut client,
                if first.contains("keyevent") {
                    "SUBSCRIBE __keyevent@0__:set"
                } else {
                    "SUBSCRIBE ch"
                },
            );
            client.send(blocking_command);
            world.pass(Duration::from_millis(5));
            lines.iter().for_each(|line| other.send(line));
            let got = next_replies(&mut world, &mut client, 2);
            assert!(
                got[0].contains(first) && got[1].contains("\"job\""),
                "{lines:?}, seed {seed}, {cores} cores: {got:?}"
            );
        }
    }
}
