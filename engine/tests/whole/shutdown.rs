//! The snapshot that precedes a shutdown.

use netio::sim::DiskOptions;
use simulation::{Recipe, World, play};

fn snapshot_only(seed: u64, cores: u16) -> Recipe {
    Recipe::new(seed, cores).with_directory("/data").set("appendonly", "no").set("save", "3600 1")
}

fn start(recipe: Recipe) -> World {
    let mut world = World::new(recipe);
    world.recover();
    world
}

#[test]
fn shutdown_saves_according_to_its_options_and_the_settings() {
    for (interval, option, keys) in [("3600", "", 3), ("3600", "NOSAVE", 0), ("0", "", 0), ("0", "SAVE", 3)] {
        let mut world = start(snapshot_only(1, 3).set("snapshot-interval-s", interval));
        play(&mut world, &format!("a> MSET a 1 b 2 c 3\n= +OK\na> SHUTDOWN {option}\n= CLOSED"));
        world.power_cycle(2);
        assert_eq!(world.ask(&mut world.client(), "DBSIZE").integer(), keys, "SHUTDOWN {option}, interval {interval}");
    }
}

#[test]
fn writes_acknowledged_during_a_shutdown_are_saved() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3)] {
        let mut world = start(snapshot_only(seed, cores));
        let (mut writer, mut operator, mut acknowledged) = (world.client(), world.client(), 0);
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
        assert_eq!(world.ask(&mut world.client(), "DBSIZE").integer(), 2 * acknowledged, "{cores} cores");
    }
}

#[test]
fn a_failed_save_cancels_the_shutdown_unless_it_is_forced() {
    let mut world = start(snapshot_only(1, 3));
    world.net.disk(0).set_options(DiskOptions { capacity_bytes: 0, ..DiskOptions::default() });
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
    let (mut first, mut second) = (world.client(), world.client());
    first.send("SHUTDOWN FORCE");
    world.pass(std::time::Duration::from_millis(5));
    assert_eq!(world.ask(&mut second, "SHUTDOWN ABORT").to_string(), "+OK");
    assert_eq!(world.reply(&mut first).to_string(), "-ERR Errors trying to SHUTDOWN. Check logs.");
    assert_eq!(world.ask(&mut first, "INCR k").integer(), 1);
}
