//! The snapshot that precedes a shutdown.

use netio::sim::DiskOptions;
use simulation::{Recipe, World, play};

fn snapshot_only(seed: u64, cores: u16) -> Recipe {
    Recipe::new(seed, cores)
        .with_directory("/data")
        .set("appendonly", "no")
        .set("save", "3600 1")
}

fn start(recipe: Recipe) -> World {
    let mut world = World::new(recipe);
    world.recover();
    world
}

#[test]
fn shutdown_saves_according_to_its_options_and_the_settings() {
    for (interval, option, keys) in [
        ("3600", "", 3),
        ("3600", "NOSAVE", 0),
        ("0", "", 0),
        ("0", "SAVE", 3),
    ] {
        let mut world = start(snapshot_only(1, 3).set("snapshot-interval-s", interval));
        play(
            &mut world,
            &format!("a> MSET a 1 b 2 c 3\n= +OK\na> SHUTDOWN {option}\n= CLOSED"),
        );
        world.power_cycle(2);
        assert_eq!(
            world.ask(&mut world.client(), "DBSIZE").integer(),
            keys,
            "SHUTDOWN {option}, interval {interval}"
        );
    }
}

#[test]
fn writes_acknowledged_during_a_shutdown_are_saved() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3)] {
        let mut world = start(snapshot_only(seed, cores));
        let mut writer = world.client();
        let mut operator = world.client();
        let mut acknowledged = 0;
        world.ask(&mut operator, "BGSAVE");
        operator.send("SHUTDOWN");
        writer.send("MSET a0 1 b0 1");
        world.run_until("the shutdown", |_| {
            writer.pump();
            if writer.take_reply().is_some() {
                acknowledged += 1;
                writer.send(&format!("MSET a{acknowledged} 1 b{acknowledged} 1"));
            }
            writer.is_closed()
        });
        world.power_cycle(cores);
        assert!(acknowledged > 0);
        assert_eq!(
            world.ask(&mut world.client(), "DBSIZE").integer(),
            2 * acknowledged,
            "{cores} cores"
        );
    }
}

#[test]
fn failed_save_cancels_shutdown_unless_forced() {
    let mut world = start(snapshot_only(1, 3));
    world.net.disk(0).set_options(DiskOptions {
        capacity_bytes: 0,
        ..DiskOptions::default()
    });
    play(
        &mut world,
        "a> INCR k
        = :1
        a> SHUTDOWN
        = -ERR Errors trying to SHUTDOWN. Check logs.
        a> INCR k
        = :2
        a> SHUTDOWN FORCE
        = CLOSED",
    );
}

#[test]
fn abort_cancels_a_shutdown_that_is_saving() {
    let mut world = start(snapshot_only(1, 2));
    let mut first = world.client();
    let mut second = world.client();
    first.send("SHUTDOWN FORCE");
    world.pass(std::time::Duration::from_millis(5));
    assert_eq!(world.ask(&mut second, "SHUTDOWN ABORT").to_string(), "+OK");
    assert_eq!(
        world.reply(&mut first).to_string(),
        "-ERR Errors trying to SHUTDOWN. Check logs."
    );
    assert_eq!(world.ask(&mut first, "INCR k").integer(), 1);
}

#[test]
fn unpaused_commands_neither_cancel_shutdown_nor_lose_writes() {
    for cores in [1, 3] {
        let (mut world, writes, _) = shut_down_during(cores, |_| "CLIENT UNPAUSE".to_owned());
        assert_eq!(
            world.ask(&mut world.client(), "INCRBY k 0").integer(),
            writes,
            "{cores} cores"
        );
        let (mut world, _, users) =
            shut_down_during(cores, |number| format!("ACL SETUSER u{number}"));
        assert_eq!(
            world
                .ask(&mut world.client(), &format!("ACL DELUSER u{}", users - 1))
                .integer(),
            1,
            "{cores} cores"
        );
    }
}

/// Shuts down while one client repeats `INCR k` and another `command`. Returns the restarted server
/// and both clients' reply counts.
fn shut_down_during(cores: u16, command: impl Fn(i64) -> String) -> (World, i64, i64) {
    let mut world = start(snapshot_only(1, cores));
    let mut operator = world.client();
    let mut writer = world.client();
    let mut admin = world.client();
    let mut writes = 0;
    let mut commands = 0;
    let mut next_ns = 0;
    operator.send("SHUTDOWN");
    writer.send("INCR k");
    admin.send(&command(0));
    world.run_until("the shutdown", |net| {
        for client in [&mut operator, &mut writer, &mut admin] {
            client.pump();
        }
        assert!(
            operator.take_reply().is_none(),
            "{} cancelled the shutdown",
            command(0)
        );
        if writer.take_reply().is_some() {
            writes += 1;
            writer.send("INCR k");
        }
        // Paced, so that the simulated clock can skip ahead.
        if (net.now().monotonic.0 >= next_ns || admin.is_closed()) && admin.take_reply().is_some() {
            next_ns = net.now().monotonic.0 + 5_000_000;
            commands += 1;
            admin.send(&command(commands));
        }
        writer.is_closed() && admin.is_closed()
    });
    world.power_cycle(cores);
    (world, writes, commands)
}
