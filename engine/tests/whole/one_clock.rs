//! A command, transaction or script sees one time on all shards, although the cores' clocks differ.

use simulation::{Client, Recipe, World};
use std::time::Duration;
use wire::Value;

const DRIFT_MS: u64 = 8;
const KEYS: [&str; 4] = ["{a}k", "{b}k", "{c}k", "{d}k"];

fn drifting(seed: u64, cores: u16) -> World {
    let world = World::new(Recipe::new(seed, cores));
    // The jump keeps the lag from looking like a clock that was set back.
    world.net.move_wall_clock(DRIFT_MS as i64);
    world.net.set_clock_drift(DRIFT_MS);
    world
}

/// Runs the commands in a transaction, each once per key, and returns the replies to the last.
fn exec(world: &mut World, client: &mut Client, commands: &[&str]) -> Vec<Value> {
    world.ask(client, "MULTI");
    for command in commands {
        KEYS.iter()
            .for_each(|key| _ = world.ask(client, &command.replace("$key", key)));
    }
    let Value::Array(mut replies) = world.ask(client, "EXEC") else {
        panic!("the transaction failed")
    };
    replies.split_off(replies.len() - KEYS.len())
}

fn are_equal(replies: &[Value]) -> bool {
    replies.iter().all(|reply| *reply == replies[0])
}

#[test]
fn equal_ttls_give_equal_expiry_times() {
    for (cores, watches) in [(2, false), (4, false), (2, true), (4, true)] {
        let mut world = drifting(cores.into(), cores);
        for _ in 0..40 {
            let mut client = world.client();
            if watches {
                world.ask(&mut client, "WATCH {b}other");
            }
            let times = exec(
                &mut world,
                &mut client,
                &["SET $key 1 PX 60000", "PEXPIRETIME $key"],
            );
            assert!(
                are_equal(&times),
                "{cores} cores, WATCH {watches}: {times:?}"
            );
            world.net.advance(Duration::from_micros(700));
        }
    }
}

#[test]
fn keys_with_one_expiry_time_vanish_together() {
    let keys = KEYS.join(" ");
    let reads = [
        (format!("EXISTS {keys}"), [":4", ":0"]),
        (format!("SUNIONSTORE {{a}}out {keys}"), [":4", ":0"]),
        (
            format!("EVAL \"return redis.call('exists', unpack(KEYS))\" 4 {keys}"),
            [":4", ":0"],
        ),
    ];
    for (cores, (read, [alive, expired])) in [2, 4]
        .into_iter()
        .flat_map(|cores| reads.iter().map(move |read| (cores, read)))
    {
        let mut world = drifting(cores.into(), cores);
        for _ in 0..12 {
            let mut client = world.client();
            let at_ms = world.net.now().wall.0 + 3;
            exec(
                &mut world,
                &mut client,
                &["SADD $key $key", &format!("PEXPIREAT $key {at_ms}")],
            );
            while let reply = world.ask(&mut client, read).to_string()
                && reply != *expired
            {
                assert_eq!(reply, *alive, "{read} on {cores} cores");
                world.net.advance(Duration::from_micros(400));
            }
        }
    }
}

#[test]
fn script_time_is_frozen_and_matches_its_ttls() {
    const SCRIPT: &str = "local first = redis.call('TIME')
        local start = os.clock()
        while os.clock() < start + 0.02 do end
        redis.call('SET', KEYS[1], 1, 'PX', 1000)
        local last = redis.call('TIME')
        return {last[1] - first[1], last[2] - first[2], redis.call('PEXPIRETIME', KEYS[1]) - \
        last[1] * 1000 - math.floor(last[2] / 1000)}";
    let mut world = drifting(1, 2);
    let mut client = world.client();
    client.send_words(&[b"EVAL", SCRIPT.as_bytes(), b"1", b"k"]);
    let reply = (0..1000).find_map(|_| {
        world.turn_all();
        world.net.advance(Duration::from_millis(5));
        client.pump();
        client.take_reply()
    });
    assert_eq!(reply.expect("the script ends").to_string(), "[:0 :0 :1000]");
}

/// Rate limiters use the time as a unique member of a sorted set.
#[test]
fn scripts_in_one_iteration_see_different_microseconds() {
    let mut world = World::new(Recipe::new(1, 1));
    let mut client = world.client();
    (0..20).for_each(|_| {
        client.send(
            "EVAL \"return redis.call('SADD', KEYS[1], table.concat(redis.call('TIME'), '.'))\" 1 \
             times",
        )
    });
    assert!((0..20).all(|_| world.reply(&mut client).to_string() == ":1"));
}

#[test]
fn rerun_script_logs_its_cached_count() {
    let mut world = World::new(Recipe::new(1, 2).with_directory("/data"));
    world.recover();
    let mut client = world.client();
    world.ask(&mut client, "PFADD {a}visitors 1 2 3");
    world.ask(
        &mut client,
        "EVAL \"redis.call('pfcount', KEYS[1]) return redis.call('get', '{b}other')\" 1 \
         {a}visitors",
    );
    let live = world.ask(&mut client, "GET {a}visitors");
    world.pass(Duration::from_millis(300));
    world.power_cycle(2);
    let mut client = world.client();
    assert_eq!(world.ask(&mut client, "GET {a}visitors"), live);
}
