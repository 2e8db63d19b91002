//! Publish and subscribe: what is told, to whom, in which order, on how many cores.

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
fn a_listener_may_do_little_in_resp2_and_everything_in_resp3() {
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

/// Several publishers, listeners on all cores: each hears all of each publisher, once and in order, and the publisher is told how many.
#[test]
fn every_listener_hears_every_publisher_in_order() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut chance = Rng::new(seed);
        let mut listeners: Vec<Client> = (0..12).map(|_| world.client()).collect();
        for (index, listener) in listeners.iter_mut().enumerate() {
            let line = if index % 3 == 0 { "PSUBSCRIBE ch:*" } else { "SUBSCRIBE ch:0 ch:1 ch:2" };
            world.ask(listener, line);
            (1..if index % 3 == 0 { 1 } else { 3 }).for_each(|_| drop(world.reply(listener)));
        }
        let mut publishers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        for number in 0..100 {
            for (index, publisher) in publishers.iter_mut().enumerate() {
                publisher.send(&format!("PUBLISH ch:{} {index}:{number}", chance.below(3)));
            }
        }
        for publisher in &mut publishers {
            (0..100).for_each(|_| assert_eq!(world.reply(publisher).integer(), 12, "seed {seed}"));
        }
        for listener in &mut listeners {
            let mut next = [0; 4];
            for _ in 0..400 {
                let told = world.reply(listener);
                let Value::Bulk(text) = told.parts().last().expect("a message") else { panic!("{told}") };
                let text = String::from_utf8(text.clone()).expect("our own text");
                let (publisher, number) = text.split_once(':').expect("publisher:number");
                let expected = &mut next[publisher.parse::<usize>().expect("a publisher")];
                assert_eq!(number.parse::<usize>().ok(), Some(*expected), "seed {seed}, {cores} cores");
                *expected += 1;
            }
            assert_eq!(world.ask(listener, "PING").to_string(), "[\"pong\" \"\"]", "nothing is heard twice");
        }
    }
}

/// Whoever has read that it listens hears what is published from then on, and nothing after it has read that it does so no longer. What is
/// published while it waits for either answer comes before or after it, or not at all, but the publisher is told which.
#[test]
fn who_was_told_that_it_listens_hears_everything_after_that() {
    for seed in 1..=12 {
        let mut world = World::new(Recipe::new(seed, [2, 3, 5][(seed % 3) as usize]));
        let (mut listener, mut first, mut second) = (world.client(), world.client(), world.client());
        for round in 0..30 {
            let (word, say) = [("SUBSCRIBE", "PUBLISH"), ("PSUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")][round % 3];
            // An answer from another core may be due before.
            listener.send(&format!("INCR k:{round}"));
            listener.send(&format!("{word} ch:{round}"));
            first.send(&format!("{say} ch:{round} early"));
            assert_eq!(world.reply(&mut listener).integer(), 1);
            let answer = world.reply(&mut listener).to_string();
            assert!(answer.starts_with(&format!("[\"{}\"", word.to_lowercase())), "{answer}, seed {seed}");
            assert_eq!(world.ask(&mut second, &format!("{say} ch:{round} then")).integer(), 1, "{word}, seed {seed}");
            listener.send(&format!("{} ch:{round}", word.replace("SUB", "UNSUB")));
            second.send(&format!("{say} ch:{round} late"));
            let heard = 1 + world.reply(&mut first).integer() + world.reply(&mut second).integer();
            for _ in 0..heard {
                let told = world.reply(&mut listener).to_string();
                assert!(told.contains("message\""), "{told}, seed {seed}");
            }
            assert!(world.reply(&mut listener).to_string().contains("unsubscribe\""), "seed {seed}");
            assert_eq!(world.ask(&mut second, &format!("{say} ch:{round} after")).integer(), 0, "{word}, seed {seed}");
            assert_eq!(world.ask(&mut listener, "PING").to_string(), "+PONG");
        }
    }
}

/// `SET k …` and `PUBLISH` in one pipeline: whoever hears of it finds it done, whichever cores have the key, the publisher, the listener.
#[test]
fn what_was_asked_for_before_a_message_is_done_when_it_is_heard() {
    for (seed, cores) in [(5, 2), (6, 3), (7, 4)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let (mut publisher, mut reader) = (world.client(), world.client());
        world.ask(&mut reader, "HELLO 3");
        world.ask(&mut reader, "SUBSCRIBE news");
        for number in 0..60 {
            publisher.send(&format!("SET k:{number} {number}"));
            publisher.send(&format!("PUBLISH news k:{number}"));
            assert_eq!(world.reply(&mut reader).to_string(), format!(">[\"message\" \"news\" \"k:{number}\"]"), "seed {seed}");
            assert_eq!(world.ask(&mut reader, &format!("GET k:{number}")).to_string(), format!("\"{number}\""), "seed {seed}");
            assert_eq!(world.reply(&mut publisher).to_string(), "+OK");
            assert_eq!(world.reply(&mut publisher).integer(), 1);
        }
    }
}

#[test]
fn a_listener_that_does_not_read_is_closed_at_its_limit_and_holds_up_nobody() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(8, cores).set("client-output-buffer-limit", "pubsub 1000000 0 0"));
        let (mut deaf, mut good, mut publisher) = (world.client(), world.client(), world.client());
        for client in [&mut deaf, &mut good] {
            world.ask(client, "SUBSCRIBE news");
        }
        let message = "x".repeat(10_000);
        let mut heard = 0;
        for _ in 0..1000 {
            heard += world.ask(&mut publisher, &format!("PUBLISH news {message}")).integer();
            assert_eq!(world.reply(&mut good).parts().len(), 3);
        }
        assert!((1100..1900).contains(&heard), "{heard}: closed some time after its socket was full, and after a million bytes more");
        world.closed(&mut deaf);
        let told = world.ask(&mut publisher, "INFO stats").to_string();
        assert!(told.contains("client_output_buffer_limit_disconnections:1"), "{told}");
        assert_eq!(world.ask(&mut publisher, "PUBSUB NUMSUB news").to_string(), "[\"news\" :1]");
    }
}

#[test]
fn who_listens_is_shown() {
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
        for field in ["pubsub_clients:6", "pubsub_channels:1", "pubsub_patterns:1", "pubsubshard_channels:1"] {
            assert!(info.contains(field), "{field} on {cores} cores");
        }
        let list = world.ask(&mut other, "CLIENT LIST TYPE pubsub").to_string();
        assert_eq!(list.matches(" flags=P db=0 sub=1 psub=1 ssub=1 ").count(), 6, "{list}");
        assert_eq!(world.ask(&mut other, "CLIENT KILL TYPE pubsub").integer(), 6);
        clients.iter_mut().for_each(|client| world.closed(client));
        assert_eq!(world.ask(&mut other, "PUBSUB CHANNELS").to_string(), "[]");
    }
}

#[test]
fn a_cores_own_port_sends_shard_channels_to_the_core_of_their_slot() {
    let mut world = World::new(Recipe::new(10, 2).with_cluster_ports());
    // The slot of `foo` is 12182, which the second of two cores has.
    let (mut first, mut second, mut anybody) = (world.client_of_core(0), world.client_of_core(1), world.client());
    for line in ["SSUBSCRIBE foo", "SPUBLISH foo x", "SUNSUBSCRIBE foo"] {
        assert_eq!(world.ask(&mut first, line).to_string(), "-MOVED 12182 10.0.0.1:7001", "{line}");
    }
    assert_eq!(world.ask(&mut second, "SSUBSCRIBE foo bar").to_string(), "-CROSSSLOT Keys in request don't hash to the same slot");
    assert_eq!(world.ask(&mut second, "SSUBSCRIBE {foo}1 foo").to_string(), "[\"ssubscribe\" \"{foo}1\" :1]");
    world.reply(&mut second);
    assert_eq!(world.ask(&mut anybody, "SSUBSCRIBE foo").to_string(), "[\"ssubscribe\" \"foo\" :1]");
    let mut publisher = world.client_of_core(1);
    assert_eq!(world.ask(&mut publisher, "SPUBLISH foo x").integer(), 2);
    assert_eq!(world.reply(&mut second).to_string(), "[\"smessage\" \"foo\" \"x\"]");
    assert_eq!(world.reply(&mut anybody).to_string(), "[\"smessage\" \"foo\" \"x\"]");
    assert_eq!(world.ask(&mut first, "SUBSCRIBE foo").to_string(), "[\"subscribe\" \"foo\" :1]", "ordinary channels are everywhere");
}

/// The next replies and messages of a client, as text.
fn next_of(world: &mut World, client: &mut Client, count: usize) -> Vec<String> {
    (0..count).map(|_| world.reply(client).to_string()).collect()
}

/// On one core and on several, with listeners on all of them: the answers do not tell how many there are.
#[test]
fn what_a_transaction_publishes_is_heard_behind_its_reply() {
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut others: Vec<Client> = (0..4).map(|_| world.client()).collect();
        others.iter_mut().for_each(|other| drop(world.ask(other, "SUBSCRIBE foo")));
        let mut client = world.client();
        world.ask(&mut client, "HELLO 3");
        world.ask(&mut client, "SUBSCRIBE foo");
        ["MULTI", "PUBLISH foo bar", "PING x", "PUBLISH foo baz", "EXEC", "PING end"].iter().for_each(|line| client.send(line));
        let got = next_of(&mut world, &mut client, 8);
        let told = [">[\"message\" \"foo\" \"bar\"]", ">[\"message\" \"foo\" \"baz\"]"];
        assert_eq!(got[4..], ["[:5 \"x\" :5]", told[0], told[1], "\"end\""], "seed {seed}, {cores} cores");
    }
}

/// Commands of a transaction that are answered later leave its reply unfinished for a while. Whatever the client is told in that time, of what it
/// has done itself or by others, stays out of it.
#[test]
fn no_message_comes_between_the_parts_of_a_reply() {
    let commands = ["WAIT 0 0", "PUBSUB NUMSUB foo", "PUBSUB CHANNELS", "PUBSUB NUMPAT", "CLIENT LIST", "INFO", "SLOWLOG GET"];
    for (seed, cores) in (1..=12).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        let mut world = World::new(Recipe::new(seed, cores).set("notify-keyspace-events", "E$"));
        let (mut client, mut other) = (world.client(), world.client());
        for line in ["HELLO 3", "CLIENT TRACKING ON", "SUBSCRIBE __keyevent@0__:set"] {
            world.ask(&mut client, line);
        }
        for command in commands.iter().chain(&["CONFIG SET slowlog-max-len 100"]) {
            for key in ["a", "b", "c"] {
                world.ask(&mut client, &format!("GET {key}"));
                ["MULTI", &format!("SET {key} 1"), command, "PING x", "EXEC"].iter().for_each(|line| client.send(line));
                other.send("PUBLISH __keyevent@0__:set other");
                let (told, got): (Vec<_>, Vec<_>) = next_of(&mut world, &mut client, 8).into_iter().partition(|text| text.starts_with('>'));
                assert_eq!((told.len(), got.len()), (3, 5), "{command}, seed {seed}, {cores} cores: {got:?}");
                assert!(got[4].ends_with(" \"x\"]") && !got[4].contains(">["), "{command}, seed {seed}, {cores} cores: {}", got[4]);
            }
        }
    }
}

/// What a client hears while it waits for a key was said before it is served. On several cores that is so where one of them has the key, and
/// does everything else as well.
#[test]
fn who_waits_for_a_key_is_told_first_what_was_said_first() {
    let cases: &[(&str, &[&str], &str)] = &[
        ("BLPOP foo 5", &["PUBLISH ch mess", "LPUSH foo job"], "\"mess\""),
        ("BLPOP foo 5", &["MULTI", "PUBLISH ch mess", "LPUSH foo job", "EXEC"], "\"mess\""),
        ("BLPOP foo 5", &["SET {foo}k v", "LPUSH foo job"], "\"__keyevent@0__:set\" \"{foo}k\""),
        ("BLPOP foo 5", &["SET {foo}copy v", "LPUSH foo job"], "\"invalidate\" [\"{foo}copy\"]"),
        ("XREAD BLOCK 5000 STREAMS foo $", &["PUBLISH ch mess", "XADD foo 1-1 work job"], "\"mess\""),
    ];
    for (seed, cores) in (1..=24).map(|seed| (seed, [1, 2, 3][seed as usize % 3])) {
        for (waits, lines, first) in cases {
            let mut world = World::new(Recipe::new(seed, cores).with_cluster_ports().set("notify-keyspace-events", "E$"));
            // The last core has the slot of `foo`.
            let (mut client, mut other) = (world.client(), world.client_of_core(cores - 1));
            world.ask(&mut client, "HELLO 3");
            if first.contains("invalidate") {
                world.ask(&mut client, "CLIENT TRACKING ON");
                world.ask(&mut client, "GET {foo}copy");
            }
            world.ask(&mut client, if first.contains("keyevent") { "SUBSCRIBE __keyevent@0__:set" } else { "SUBSCRIBE ch" });
            client.send(waits);
            world.pass(Duration::from_millis(5));
            lines.iter().for_each(|line| other.send(line));
            let got = next_of(&mut world, &mut client, 2);
            assert!(got[0].contains(first) && got[1].contains("\"job\""), "{lines:?}, seed {seed}, {cores} cores: {got:?}");
        }
    }
}
