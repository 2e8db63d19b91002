//! Function libraries, which all cores share and which are as durable as keys.

use crate::durable::{self, DISK, SLOW, answered_within, disk, lose_power};
use crate::scripts::ask;
use netio::sim::Rng;
use simulation::{Client, World};
use std::time::Duration;

/// A library with one function of the same name, which returns `result`.
fn library(name: &str, result: u64) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)")
}

/// Names and sources of all libraries, as one line.
fn list_libraries(world: &mut World, client: &mut Client) -> String {
    ask(world, client, &["FUNCTION", "LIST", "WITHCODE"])
}

#[test]
fn libraries_survive_power_loss_and_core_changes() {
    for seed in 1..=16 {
        let cores = 1 + seed as u16 % 4;
        let mut world = durable::world(
            seed,
            cores,
            ["batch", "batch 3=none", "every:1", "none 1=batch"][seed as usize / 4 % 4],
        );
        let mut clients: Vec<Client> = (0..5).map(|_| world.client()).collect();
        let mut rng = Rng::new(seed);
        let mut round = |world: &mut World| {
            for number in 0..30 {
                let client = &mut clients[rng.below(5) as usize];
                let name = format!("f{}", rng.below(6));
                let args: Vec<String> = match rng.below(12) {
                    0..7 => vec!["LOAD".into(), "REPLACE".into(), library(&name, number)],
                    7..10 => vec!["DELETE".into(), name],
                    10 => vec!["FLUSH".into()],
                    _ => vec!["RESTORE".into(), "no payload".into()],
                };
                let args: Vec<&str> = ["FUNCTION"]
                    .into_iter()
                    .chain(args.iter().map(String::as_str))
                    .collect();
                ask(world, client, &args);
            }
            ask(
                world,
                &mut clients[0],
                &["FUNCTION", "LOAD", "REPLACE", &library("last", 7)],
            );
            list_libraries(world, &mut clients[3])
        };
        let before = round(&mut world);
        lose_power(&mut world, 1 + (seed as u16 + 1) % 4);
        let mut client = world.client();
        assert_eq!(
            list_libraries(&mut world, &mut client),
            before,
            "seed {seed}"
        );
        assert_eq!(world.ask(&mut client, "FCALL last 0").to_string(), ":7");
        // Repeat, recovering from snapshots and the WAL after them.
        clients = (0..5).map(|_| world.client()).collect();
        let mut round = |world: &mut World| {
            for number in 0..12 {
                let name = format!("f{}", number % 5);
                ask(
                    world,
                    &mut clients[number % 5],
                    &[
                        "FUNCTION",
                        "LOAD",
                        "REPLACE",
                        &library(&name, number as u64 + 100),
                    ],
                );
                if number % 4 == 1 {
                    assert_eq!(world.ask(&mut clients[0], "SAVE").to_string(), "+OK");
                }
            }
            assert_eq!(
                world.ask(&mut clients[1], "FUNCTION DELETE f0").to_string(),
                "+OK"
            );
            list_libraries(world, &mut clients[3])
        };
        let before = round(&mut world);
        lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            list_libraries(&mut world, &mut client),
            before,
            "seed {seed}"
        );
        assert_eq!(world.ask(&mut client, "FCALL f1 0").to_string(), ":111");
        assert_eq!(
            world.ask(&mut client, "FCALL f0 0").to_string(),
            "-ERR Function not found"
        );
    }
}

#[test]
fn function_is_invisible_until_durable() {
    for cores in [1, 3] {
        let mut world = durable::world(5, cores, "batch");
        let mut clients: Vec<Client> = (0..6).map(|_| world.client()).collect();
        ask(
            &mut world,
            &mut clients[0],
            &["FUNCTION", "LOAD", &library("old", 1)],
        );
        disk(&world).set_options(SLOW);
        let args = ["FUNCTION", "LOAD", &library("new", 2)].map(|arg| arg.as_bytes().to_vec());
        clients[0].send_words(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
        assert_eq!(
            answered_within(&mut world, &mut clients[0], "PING", 5),
            None,
            "the disk takes 20 ms"
        );
        for client in &mut clients[1..] {
            for (line, answer) in [
                ("FCALL new 0", "-ERR Function not found"),
                ("FCALL old 0", ":1"),
                ("FUNCTION LIST LIBRARYNAME new", "[]"),
            ] {
                assert_eq!(
                    answered_within(&mut world, client, line, 2).as_deref(),
                    Some(answer),
                    "{line}, {cores} cores"
                );
            }
        }
        // A change that fails because of the new library must not reveal it early either.
        let before = world.net.now().monotonic;
        let refused = ask(
            &mut world,
            &mut clients[1],
            &["FUNCTION", "LOAD", &library("new", 3)],
        );
        assert_eq!(refused, "-ERR Library 'new' already exists");
        assert!(world.net.now().monotonic.since(before) > 5_000_000);
        assert_eq!(world.reply(&mut clients[0]).to_string(), "\"new\"");
        assert_eq!(world.reply(&mut clients[0]).to_string(), "+PONG");
        for client in &mut clients {
            assert_eq!(world.ask(client, "FCALL new 0").to_string(), ":2");
        }
    }
}

#[test]
fn function_restore_is_atomic_across_a_crash() {
    let mut seen = [0, 0];
    for seed in 1..=30 {
        let mut world = durable::world(seed, 2, "batch");
        let mut client = world.client();
        for name in ["a", "b", "c"] {
            ask(
                &mut world,
                &mut client,
                &["FUNCTION", "LOAD", &library(name, 1)],
            );
        }
        client.send("FUNCTION DUMP");
        let payload = world.reply(&mut client).bytes().to_vec();
        world.ask(&mut client, "FUNCTION FLUSH");
        ask(
            &mut world,
            &mut client,
            &["FUNCTION", "LOAD", &library("d", 1)],
        );
        let before = list_libraries(&mut world, &mut client);
        disk(&world).crash_at(1 + seed % 3);
        client.send_words(&[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
        durable::until_crashed(&mut world);
        client.pump();
        let acknowledged = client.take_reply().is_some();
        disk(&world).set_options(DISK);
        lose_power(&mut world, 1 + seed as u16 % 3);
        let mut client = world.client();
        let after = list_libraries(&mut world, &mut client);
        let is_whole = ["name=a", "name=b", "name=c"]
            .iter()
            .all(|name| after.contains(name))
            && !after.contains("name=d");
        assert!(
            is_whole || (!acknowledged && after == before),
            "{after}; seed {seed}, acknowledged: {acknowledged}"
        );
        seen[usize::from(is_whole)] += 1;
    }
    assert!(
        seen.iter().all(|count| *count > 0),
        "{seen:?}: the crash was always before or always after the restore"
    );
}

#[test]
fn base_snapshot_includes_existing_libraries() {
    for cores in [1, 3] {
        let mut world = durable::world(3, cores, "none");
        let mut client = world.client();
        ask(
            &mut world,
            &mut client,
            &["FUNCTION", "LOAD", &library("early", 1)],
        );
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET durability batch")
                .to_string(),
            "+OK"
        );
        world.pass(Duration::from_secs(3));
        ask(
            &mut world,
            &mut client,
            &["FUNCTION", "LOAD", &library("late", 2)],
        );
        lose_power(&mut world, 2);
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, "FCALL early 0").to_string(), ":1");
        assert_eq!(world.ask(&mut client, "FCALL late 0").to_string(), ":2");
    }
}

/// All copies of the libraries, one per core plus two, may use a quarter of `maxmemory`.
#[test]
fn library_memory_is_limited() {
    let mut world = durable::world(3, 2, "none");
    let mut client = world.client();
    world.ask(&mut client, "CONFIG SET maxmemory 64mb");
    let large = |name: &str| format!("{}\n--{}", library(name, 1), "x".repeat(3 << 20));
    assert_eq!(
        ask(&mut world, &mut client, &["FUNCTION", "LOAD", &large("a")]),
        "\"a\""
    );
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(
        ask(&mut world, &mut client, &["FUNCTION", "LOAD", &large("b")]),
        refused
    );
    assert_eq!(
        ask(&mut world, &mut client, &["SET", "k", &large("b")]),
        "+OK",
        "keys still fit"
    );
    assert_eq!(world.ask(&mut client, "FCALL a 0").to_string(), ":1");
}

#[test]
fn changing_one_library_does_not_recompile_the_others() {
    simulation::check(
        r##"
        a> FUNCTION LOAD "#!lua name=counter\nlocal n = 0 redis.register_function('count', function() n = n + 1 return n end)"
        = "counter"
        a> FUNCTION LOAD "#!lua name=old\nredis.register_function('f', function() return 1 end)"
        = "old"
        a> FCALL count 1 a
        = :1
        a> FUNCTION DELETE old
        = +OK
        a> FUNCTION LOAD "#!lua name=new\nredis.register_function('f', function() return 2 end)"
        = "new"
        a> FCALL f 1 a
        = :2
        a> FCALL count 1 a
        = :2
        a> INFO memory
        = …number_of_functions:2…
        "##,
    );
}
