//! The WAL and its durability levels on a simulated disk: when replies are sent, and what survives
//! a power loss.

use engine::runtime::core::FatalError;
use netio::SimDisk;
use netio::sim::DiskOptions;
use simulation::{Client, Recipe, World};
use std::path::PathBuf;
use std::time::Duration;

const DIR: &str = "/data";

/// A disk that takes 20 ms per request, so that tests can observe the server while a request is
/// pending.
pub(crate) const SLOW: DiskOptions = DiskOptions {
    latency_ns: 20_000_000..=20_000_000,
    ..DISK
};

/// A disk without faults.
pub(crate) const DISK: DiskOptions = DiskOptions {
    latency_ns: 20_000..=400_000,
    slow_one_in: 0,
    slow_ns: 0..=0,
    capacity_bytes: 1 << 30,
    full_one_in: 0,
    write_error_one_in: 0,
    sync_error_one_in: 0,
    misdirect_one_in: 0,
    rot_one_in: 0,
    lies: false,
};

/// Starts a server with this durability policy, and waits until it is serving.
pub(crate) fn world(seed: u64, cores: u16, durability: &str) -> World {
    let mut world = World::new(
        Recipe::new(seed, cores)
            .with_directory(DIR)
            .set("durability", durability),
    );
    wait_for_recovery(&mut world);
    world
}

/// Polls until recovery has finished.
fn wait_for_recovery(world: &mut World) {
    let mut client = world.client();
    for _ in 0..10_000 {
        let reply = world.ask(&mut client, "DBSIZE").to_string();
        if !reply.contains("LOADING") {
            return;
        }
    }
    panic!("recovery does not end; seed {}", world.seed);
}

/// Returns whether all cores stop after the client's request. As in a real process, a stopped core
/// runs no more iterations.
fn wait_for_stop(world: &mut World, client: &mut Client) -> bool {
    for _ in 0..100_000 {
        client.pump();
        for core in world.cores.iter_mut().filter(|core| !core.is_stopped()) {
            let wait = core.wait();
            core.turn(wait)
                .expect("a simulated iteration does not fail");
        }
        if world.cores.iter().all(|core| core.is_stopped()) {
            return true;
        }
        // Events for a stopped core are never consumed, so the network would stay busy.
        if !world.net.busy() || world.cores.iter().any(|core| core.is_stopped()) {
            world.net.advance_to_next_event();
        }
    }
    false
}

pub(crate) fn disk(world: &World) -> SimDisk {
    world.net.disk(0)
}

/// Runs long enough for a scheduled crash to happen.
pub(crate) fn until_crashed(world: &mut World) {
    for _ in 0..400 {
        world.turn_all();
        if !world.net.busy() {
            world.net.advance(Duration::from_micros(100));
        }
    }
}

/// Cuts the power, restarts on `cores` cores, and waits for recovery.
pub(crate) fn lose_power(world: &mut World, cores: u16) {
    world.cores.clear();
    disk(world).lose_power();
    world.restart(cores);
    wait_for_recovery(world);
}

/// Sends a command, and returns its reply if it arrives within `ms` milliseconds.
pub(crate) fn answered_within(
    world: &mut World,
    client: &mut Client,
    line: &str,
    ms: u64,
) -> Option<String> {
    let until = world.net.now().monotonic.0 + ms * 1_000_000;
    client.send(line);
    loop {
        world.turn_all();
        if !world.net.busy() {
            world.net.advance(Duration::from_micros(100));
        }
        if world.net.now().monotonic.0 > until {
            return None;
        }
        client.pump();
        if let Some(reply) = client.take_reply() {
            return Some(reply.to_string());
        }
    }
}

#[test]
fn batch_writes_survive_power_loss() {
    for seed in 1..=12 {
        let cores = 1 + seed as u16 % 3;
        let mut world = world(seed, cores, "batch");
        let mut client = world.client();
        for number in 0..20 {
            assert_eq!(
                world
                    .ask(&mut client, &format!("SET k:{number} {number}"))
                    .to_string(),
                "+OK"
            );
            assert!(
                world
                    .ask(&mut client, &format!("APPEND k:{} x", number / 2))
                    .integer()
                    > 0
            );
        }
        assert_eq!(
            world
                .ask(&mut client, "MSET k:1 a k:2 b k:3 c k:4 d")
                .to_string(),
            "+OK"
        );
        assert_eq!(world.ask(&mut client, "RENAME k:1 k:99").to_string(), "+OK");
        assert_eq!(world.ask(&mut client, "COPY k:2 k:98").to_string(), ":1");
        assert_eq!(world.ask(&mut client, "DEL k:3 k:4 k:0").to_string(), ":3");
        let digest = world.ask(&mut client, "DEBUG DIGEST").to_string();
        // Restart with a different core count.
        lose_power(&mut world, 1 + (seed as u16 + 1) % 3);
        let mut client = world.client();
        assert_eq!(
            world
                .ask(&mut client, "MGET k:1 k:99 k:2 k:98 k:3 k:5")
                .to_string(),
            "[nil \"a\" \"b\" \"b\" nil \"5xx\"]",
            "seed {seed}"
        );
        assert_eq!(
            world.ask(&mut client, "DEBUG DIGEST").to_string(),
            digest,
            "seed {seed}"
        );
        assert_eq!(
            world.ask(&mut client, "DBSIZE").integer(),
            18,
            "seed {seed}"
        );
    }
}

#[test]
fn flushdb_and_swapdb_recover_on_all_cores() {
    for seed in 1..=6 {
        let mut world = world(seed, 3, "batch");
        let mut client = world.client();
        for number in 0..10 {
            world.ask(&mut client, &format!("SET k:{number} x"));
        }
        assert_eq!(world.ask(&mut client, "SWAPDB 0 1").to_string(), "+OK");
        world.ask(&mut client, "SET kept y");
        assert_eq!(world.ask(&mut client, "SWAPDB 0 1").to_string(), "+OK");
        assert_eq!(world.ask(&mut client, "FLUSHDB").to_string(), "+OK");
        world.ask(&mut client, "SET after z");
        lose_power(&mut world, 2);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "KEYS *").to_string(),
            "[\"after\"]",
            "seed {seed}"
        );
        world.ask(&mut client, "SELECT 1");
        assert_eq!(
            world.ask(&mut client, "KEYS *").to_string(),
            "[\"kept\"]",
            "seed {seed}"
        );
    }
}

#[test]
fn batch_reply_waits_for_fsync_unlike_unrelated_reads() {
    for cores in [1, 3] {
        let mut world = world(3, cores, "batch");
        let mut writer = world.client();
        let mut reader = world.client();
        world.ask(&mut writer, "SET old 1");
        disk(&world).set_options(SLOW);
        assert_eq!(
            answered_within(&mut world, &mut writer, "SET new 2", 8),
            None,
            "the disk takes 20 ms"
        );
        // Other clients must not observe the write before it is durable, not even through a write
        // that fails because of it.
        assert_eq!(
            answered_within(&mut world, &mut reader, "GET old", 4).as_deref(),
            Some("\"1\"")
        );
        assert_eq!(answered_within(&mut world, &mut reader, "GET new", 4), None);
        assert_eq!(world.reply(&mut writer).to_string(), "+OK");
        assert_eq!(world.reply(&mut reader).to_string(), "\"2\"");
        assert_eq!(
            answered_within(&mut world, &mut reader, "GET new", 4).as_deref(),
            Some("\"2\"")
        );
        assert_eq!(
            answered_within(&mut world, &mut writer, "SETNX new 3", 4).as_deref(),
            Some(":0"),
            "nothing was written"
        );
    }
}

#[test]
fn replies_stay_ordered_while_awaiting_fsync() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 4)] {
        let mut world = world(seed, cores, "batch");
        let mut client = world.client();
        for number in 0..400 {
            match number % 4 {
                0 => client.send(&format!("SET k:{number} {number}")),
                1 => client.send(&format!("ECHO {number}")),
                2 => client.send(&format!("GET k:{}", number - 2)),
                _ => client.send(&format!("MSET a:{number} 1 b:{number} 2 c:{number} 3")),
            }
        }
        for number in 0..400 {
            let expected = match number % 4 {
                0 | 3 => "+OK".to_owned(),
                1 => format!("\"{number}\""),
                _ => format!("\"{}\"", number - 2),
            };
            assert_eq!(
                world.reply(&mut client).to_string(),
                expected,
                "reply {number}; seed {seed}"
            );
        }
    }
}

#[test]
fn group_commit_shares_syncs_with_bounded_delay() {
    let mut world = world(14, 1, "batch");
    let mut admin = world.client();
    let syncs = |world: &mut World, admin: &mut Client| -> u64 {
        let info = world.ask(admin, "INFO persistence").text();
        info.lines()
            .find_map(|line| line.strip_prefix("log_syncs:"))
            .expect("the WAL is enabled")
            .trim()
            .parse()
            .expect("a number")
    };
    disk(&world).set_options(DiskOptions {
        latency_ns: 1..=1,
        ..DISK
    });
    let before = syncs(&mut world, &mut admin);
    // Writes arrive in every iteration.
    let mut clients: Vec<Client> = (0..30).map(|_| world.client()).collect();
    let step = |world: &mut World, clients: &mut [Client]| {
        clients.iter_mut().for_each(|client| client.send("INCR k"));
        world.turn_all();
        world.net.advance(Duration::from_micros(20));
        clients.iter_mut().for_each(Client::pump);
    };
    (0..50).for_each(|_| step(&mut world, &mut clients));
    for client in &mut clients {
        (0..50).for_each(|_| assert!(world.reply(client).integer() > 0));
    }
    let shared = syncs(&mut world, &mut admin) - before;
    assert!(
        shared <= 45,
        "{shared} syncs for the writes of 50 iterations"
    );
    // A lone write does not wait for others.
    let alone = world.net.now().monotonic;
    world.ask(&mut admin, "SET alone x");
    assert!(world.net.now().monotonic.since(alone) < 1_000_000);
    // A continuous stream of writes does not postpone its sync indefinitely.
    (0..500).for_each(|_| step(&mut world, &mut clients));
    for client in &mut clients {
        let answered = std::iter::from_fn(|| client.take_reply()).count();
        assert!(answered >= 300, "{answered} of 500 in 10 ms");
    }
}

#[test]
fn every_n_bounds_lost_writes() {
    let mut world = world(5, 1, "every:4");
    // Lets the record of the feature level be synced.
    world.pass(Duration::from_millis(10));
    let mut client = world.client();
    disk(&world).set_options(SLOW);
    for number in 0..3 {
        assert_eq!(
            answered_within(&mut world, &mut client, &format!("SET k:{number} x"), 4).as_deref(),
            Some("+OK")
        );
    }
    assert_eq!(
        answered_within(&mut world, &mut client, "SET k:3 x", 8),
        None,
        "four writes would be unsynced"
    );
    assert_eq!(world.reply(&mut client).to_string(), "+OK");
    for number in 0..50 {
        world.ask(&mut client, &format!("SET n:{number} x"));
    }
    lose_power(&mut world, 1);
    let mut client = world.client();
    let kept = world.ask(&mut client, "KEYS n:*").parts().len();
    assert!((47..=50).contains(&kept), "{kept} of 50 were kept");
}

#[test]
fn periodic_bounds_loss_even_on_a_slow_disk() {
    let mut world = world(6, 1, "periodic:100");
    let mut client = world.client();
    for number in 0..40 {
        assert_eq!(
            answered_within(&mut world, &mut client, &format!("SET k:{number} x"), 3).as_deref(),
            Some("+OK"),
            "no reply waits for fsync"
        );
        world.pass(Duration::from_millis(10));
    }
    world.cores.clear();
    disk(&world).lose_power();
    world.restart(1);
    wait_for_recovery(&mut world);
    let mut client = world.client();
    let kept = world.ask(&mut client, "DBSIZE").integer();
    assert!(
        (28..=40).contains(&kept),
        "{kept} of 40 were kept, one was written every 10 ms"
    );
    // If a sync takes longer than the period, replies wait.
    disk(&world).set_options(DiskOptions {
        latency_ns: 400_000_000..=400_000_000,
        ..DISK
    });
    world.ask(&mut client, "SET slow 1");
    world.pass(Duration::from_millis(120));
    assert_eq!(
        answered_within(&mut world, &mut client, "SET slow 2", 50),
        None,
        "an unsynced write is older than the period"
    );
    let mut reader = world.client();
    assert_eq!(
        answered_within(&mut world, &mut reader, "GET slow", 50).as_deref(),
        Some("\"2\""),
        "reads continue"
    );
}

#[test]
fn kill_loses_only_recent_writes_at_any_level() {
    for level in ["periodic:60000", "every:100000"] {
        let mut world = world(7, 2, level);
        let mut client = world.client();
        for number in 0..30 {
            world.ask(&mut client, &format!("SET k:{number} x"));
        }
        world.pass(Duration::from_millis(50));
        world.cores.clear();
        disk(&world).kill();
        world.restart(2);
        wait_for_recovery(&mut world);
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 30, "{level}");
    }
}

#[test]
fn each_namespace_has_its_own_level() {
    let mut world = world(8, 2, "none 1=batch");
    let mut client = world.client();
    world.ask(&mut client, "SET gone x");
    for line in ["SELECT 1", "SET kept y", "SET moved z", "SET copied w"] {
        world.ask(&mut client, line);
    }
    assert_eq!(
        world
            .ask(&mut client, "SWAPDB 0 1")
            .to_string()
            .split(' ')
            .next(),
        Some("-ERR")
    );
    assert_eq!(world.ask(&mut client, "MOVE moved 0").to_string(), ":1");
    assert_eq!(
        world.ask(&mut client, "COPY copied other DB 0").to_string(),
        ":1"
    );
    world.ask(&mut client, "SELECT 0");
    assert_eq!(
        world.ask(&mut client, "COPY gone here DB 1").to_string(),
        ":1"
    );
    lose_power(&mut world, 1);
    let mut client = world.client();
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 0);
    world.ask(&mut client, "SELECT 1");
    assert_eq!(
        world
            .ask(&mut client, "MGET kept copied here moved")
            .to_string(),
        "[\"y\" \"w\" \"x\" nil]"
    );
}

#[test]
fn failed_sync_stops_the_core_without_acknowledging() {
    let mut world = world(9, 1, "batch");
    let mut client = world.client();
    world.ask(&mut client, "SET a 1");
    disk(&world).set_options(DiskOptions {
        sync_error_one_in: 1,
        ..DISK
    });
    client.send("SET b 2");
    let halt = loop {
        let core = &mut world.cores[0];
        let wait = core.wait();
        if let Err(halt) = core.turn(wait) {
            break halt;
        }
        if !world.net.busy() {
            world.net.advance_to_next_event();
        }
    };
    let FatalError::Log(why) = halt else {
        panic!("{halt}")
    };
    assert!(why.contains("sync") && why.contains("/data/log/"), "{why}");
    client.pump();
    assert!(
        client.take_reply().is_none(),
        "the failed write is not acknowledged"
    );
}

#[test]
fn a_full_disk_refuses_writes_and_recovers() {
    for cores in [1, 2] {
        let mut world = world(10, cores, "batch");
        let mut client = world.client();
        disk(&world).set_options(DiskOptions {
            capacity_bytes: 512 * 1024,
            ..DISK
        });
        let value = "v".repeat(2000);
        let mut written = 0;
        let refused = loop {
            let reply = world
                .ask(&mut client, &format!("SET k:{written} {value}"))
                .to_string();
            if reply != "+OK" {
                break reply;
            }
            written += 1;
            assert!(written < 2000, "never full");
        };
        assert!(
            refused.starts_with("-MISCONF the WAL disk is full"),
            "{refused}"
        );
        assert_eq!(
            world.ask(&mut client, "STRLEN k:0").integer(),
            2000,
            "reads continue"
        );
        assert_eq!(world.ask(&mut client, "GET none").to_string(), "nil");
        let info = world.ask(&mut client, "INFO persistence").to_string();
        assert!(
            info.contains("log_refuses_writes:1") && info.contains("aof_last_write_status:err"),
            "{info}"
        );
        disk(&world).set_options(DISK);
        world.pass(Duration::from_millis(500));
        assert_eq!(world.ask(&mut client, "SET back 1").to_string(), "+OK");
        let keys = world.ask(&mut client, "DBSIZE").integer();
        lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "DBSIZE").integer(),
            keys,
            "exactly the acknowledged writes survive"
        );
    }
}

#[test]
fn expired_keys_stay_expired_after_recovery() {
    let mut world = world(11, 1, "batch");
    let mut client = world.client();
    world.ask(&mut client, "SET brief x PX 50");
    world.ask(&mut client, "SET long y PX 600000");
    world.pass(Duration::from_millis(300));
    assert_eq!(world.ask(&mut client, "GET brief").to_string(), "nil");
    lose_power(&mut world, 1);
    let mut client = world.client();
    assert_eq!(
        world.ask(&mut client, "MGET brief long").to_string(),
        "[nil \"y\"]"
    );
    let left = world.ask(&mut client, "PTTL long").integer();
    assert!((1..=599_700).contains(&left), "{left}");
}

#[test]
fn clean_shutdown_loses_nothing_at_any_level() {
    for level in ["periodic:3600000", "every:1000000", "batch"] {
        let mut world = world(12, 2, level);
        let mut client = world.client();
        for number in 0..30 {
            world.ask(&mut client, &format!("SET k:{number} x"));
        }
        client.send("SHUTDOWN NOSAVE");
        assert!(wait_for_stop(&mut world, &mut client), "{level}");
        lose_power(&mut world, 1);
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 30, "{level}");
    }
}

/// One core learns of the shutdown first and the other 100 ms later, at any stage of their
/// recovery.
#[test]
fn shutdown_during_recovery_stops_every_core() {
    for step in 0..16 {
        for core in 0..2 {
            let mut world = World::new(
                Recipe::new(step, 2)
                    .with_directory(DIR)
                    .with_cluster_ports(),
            );
            disk(&world).set_options(SLOW);
            let mut client = world.client_of_core(core);
            world.pass(Duration::from_millis(step * 20));
            client.send("SHUTDOWN NOSAVE");
            assert!(
                wait_for_stop(&mut world, &mut client),
                "{step}, core {core}"
            );
            world.restart(2);
            wait_for_recovery(&mut world);
        }
    }
}

#[test]
fn waitaof_waits_for_all_cores() {
    for cores in [1, 3] {
        let mut world = world(13, cores, "periodic:2000");
        let mut client = world.client();
        for number in 0..9 {
            world.ask(&mut client, &format!("SET k:{number} x"));
        }
        assert_eq!(
            world.ask(&mut client, "WAITAOF 0 0 0").to_string(),
            "[:0 :0]"
        );
        disk(&world).set_options(SLOW);
        assert_eq!(
            answered_within(&mut world, &mut client, "WAITAOF 1 0 0", 10),
            None
        );
        assert_eq!(world.reply(&mut client).to_string(), "[:1 :0]");
        assert_eq!(
            world.ask(&mut client, "WAITAOF 0 0 0").to_string(),
            "[:1 :0]"
        );
        disk(&world).set_options(DiskOptions {
            latency_ns: 3_000_000_000..=3_000_000_000,
            ..DISK
        });
        world.ask(&mut client, "SET k:0 y");
        assert_eq!(
            answered_within(&mut world, &mut client, "WAITAOF 1 0 500", 2000).as_deref(),
            Some("[:0 :0]"),
            "the wait times out"
        );
        assert_eq!(
            world.ask(&mut client, "GET k:0").to_string(),
            "\"y\"",
            "the connection remains usable"
        );
        disk(&world).set_options(DISK);
        lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 9);
    }
}

#[test]
fn raising_durability_syncs_before_replying() {
    for seed in 1..=4 {
        let mut world = world(seed, 2, "periodic:60000");
        let mut client = world.client();
        for number in 0..20 {
            world.ask(&mut client, &format!("SET k:{number} x"));
        }
        assert!(
            world
                .ask(&mut client, "CLIENT INFO")
                .to_string()
                .contains(" durability=periodic:60000")
        );
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET appendfsync always")
                .to_string(),
            "+OK"
        );
        assert_eq!(
            world.ask(&mut client, "CONFIG GET durability").to_string(),
            "[\"durability\" \"batch\"]"
        );
        lose_power(&mut world, 2);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "DBSIZE").integer(),
            20,
            "seed {seed}"
        );
    }
}

#[test]
fn cross_shard_write_is_atomic_across_a_crash() {
    for seed in 1..=40 {
        let mut world = world(seed, 3, "batch");
        let mut client = world.client();
        world.ask(&mut client, "MSET a 0 b 0 c 0 d 0 e 0 f 0");
        // The machine crashes partway through the write.
        let requests = disk(&world).requests();
        disk(&world).crash_at(requests + 1 + seed % 7);
        client.send("MSET a 1 b 1 c 1 d 1 e 1 f 1");
        until_crashed(&mut world);
        client.pump();
        let acknowledged = client.take_reply().is_some();
        lose_power(&mut world, 1 + seed as u16 % 4);
        let mut client = world.client();
        let after = world.ask(&mut client, "MGET a b c d e f").to_string();
        let whole = |value: &str| format!("[{}]", vec![format!("\"{value}\""); 6].join(" "));
        assert!(
            after == whole("1") || (!acknowledged && after == whole("0")),
            "{after}; seed {seed}, acknowledged: {acknowledged}"
        );
    }
}

/// Whether the WAL is still waiting for its base snapshot.
fn base_is_pending(world: &mut World, client: &mut Client) -> bool {
    world
        .ask(client, "INFO persistence")
        .text()
        .contains("log_base_pending:1")
}

#[test]
fn enabling_the_wal_requires_a_base_snapshot() {
    for (seed, cores) in [(15, 1), (16, 2), (17, 3)] {
        let mut world = world(seed, cores, "none");
        let mut client = world.client();
        world.ask(&mut client, "MSET n 10 a 1 b 2 c 3 d 4 e 5");
        // If the power fails before the base snapshot exists, the result is the same as without a
        // WAL: nothing survives.
        disk(&world).set_options(SLOW);
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET appendonly yes")
                .to_string(),
            "+OK"
        );
        assert_eq!(world.ask(&mut client, "INCR n").to_string(), ":11");
        world.ask(&mut client, "MSET a 9 b 9 c 9 d 9 e 9");
        assert!(base_is_pending(&mut world, &mut client));
        assert!(
            world
                .ask(&mut client, "WAITAOF 1 0 0")
                .to_string()
                .starts_with("-ERR the WAL is not durable")
        );
        disk(&world).set_options(DISK);
        lose_power(&mut world, 1 + cores % 3);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "DBSIZE").to_string(),
            ":0",
            "neither old nor new writes survive; {cores} cores"
        );
        // Repeat, but let the base snapshot finish.
        world.ask(&mut client, "MSET n 20 a 1 b 2 c 3 d 4 e 5");
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET durability batch")
                .to_string(),
            "+OK"
        );
        world.ask(&mut client, "INCR n");
        world.pass(Duration::from_secs(3));
        assert!(!base_is_pending(&mut world, &mut client));
        world.ask(&mut client, "INCR n");
        lose_power(&mut world, 1 + cores % 3);
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut client, "MGET n a b c d e").to_string(),
            "[\"22\" \"1\" \"2\" \"3\" \"4\" \"5\"]"
        );
    }
}

#[test]
fn wal_without_its_base_snapshot_prevents_startup() {
    let cases = [
        (1, "manifest"),
        (3, "manifest"),
        (1, "c0000.snap"),
        (3, "c0000.snap"),
    ];
    // Either the whole WAL or a single namespace depends on the snapshot.
    let cases = ["none", "batch 0=none"]
        .iter()
        .flat_map(|policy| cases.map(|(cores, file)| (policy, cores, file)));
    for (policy, cores, file) in cases {
        let mut world = world(18, cores, policy);
        let mut client = world.client();
        world.ask(&mut client, "SET n 10");
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET durability batch")
                .to_string(),
            "+OK"
        );
        world.pass(Duration::from_secs(3));
        assert!(!base_is_pending(&mut world, &mut client));
        world.ask(&mut client, "INCR n");
        world.pass(Duration::from_secs(1));
        world.cores.clear();
        disk(&world).lose_power();
        let file = PathBuf::from(DIR).join("snap/00000001").join(file);
        // Corrupt both copies of the header, or the first block.
        for at in if file.ends_with("manifest") {
            [20, 20 + 4096]
        } else {
            [4096 + 70, 4096 + 90]
        } {
            disk(&world)
                .flip_bit(&file, at, 1)
                .expect("the file exists");
        }
        world.restart(cores);
        let refusal = loop {
            if let Some(refusal) = world.cores[0].refusal() {
                break refusal.to_string();
            }
            assert!(
                !world.cores[0].is_serving(),
                "it must not serve n=1 instead of n=11"
            );
            world.turn_all();
            if !world.net.busy() {
                world.net.advance_to_next_event();
            }
        };
        assert!(refusal.contains("/data/snap"), "{refusal}");
    }
}

#[test]
fn wal_can_be_enabled_for_one_namespace() {
    for (seed, cores) in [(14, 1), (19, 2), (20, 3)] {
        let mut world = world(seed, cores, "batch 3=none");
        let mut logged = world.client();
        let mut client = world.client();
        world.ask(&mut client, "SELECT 3");
        world.ask(&mut client, "MSET a 1 b 2 c 3 d 4 n 10");
        // If the power fails before the base snapshot exists, this namespace loses everything, as
        // it would without a WAL. The others lose nothing.
        disk(&world).set_options(SLOW);
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET durability batch")
                .to_string(),
            "+OK"
        );
        assert_eq!(world.ask(&mut client, "INCR n").to_string(), ":11");
        assert_eq!(world.ask(&mut client, "MOVE a 0").to_string(), ":1");
        assert_eq!(world.ask(&mut client, "COPY b b DB 0").to_string(), ":1");
        assert_eq!(
            world.ask(&mut logged, "MSET x 1 y 2 z 3").to_string(),
            "+OK"
        );
        assert_eq!(world.ask(&mut logged, "MOVE z 3").to_string(), ":1");
        assert!(base_is_pending(&mut world, &mut client));
        assert!(
            world
                .ask(&mut client, "WAITAOF 1 0 0")
                .to_string()
                .starts_with("-ERR the WAL is not durable")
        );
        assert_eq!(
            world.ask(&mut logged, "WAITAOF 1 0 0").to_string(),
            "[:1 :0]",
            "the other namespaces are still durable"
        );
        assert!(
            world
                .ask(&mut logged, "SWAPDB 0 3")
                .to_string()
                .contains("a base snapshot is pending")
        );
        disk(&world).set_options(DISK);
        lose_power(&mut world, 1 + cores % 3);
        let mut logged = world.client();
        let mut client = world.client();
        assert_eq!(
            world.ask(&mut logged, "MGET a b x y z").to_string(),
            "[\"1\" \"2\" \"1\" \"2\" nil]",
            "{cores} cores"
        );
        world.ask(&mut client, "SELECT 3");
        assert_eq!(
            world.ask(&mut client, "DBSIZE").to_string(),
            ":0",
            "neither old nor new writes survive; {cores} cores"
        );
        // Repeat, but let the base snapshot finish. The data survives, although the namespace is
        // unlogged again after the restart.
        world.ask(&mut client, "MSET a 1 b 2 c 3 n 20");
        assert_eq!(
            world
                .ask(&mut client, "CONFIG SET durability batch")
                .to_string(),
            "+OK"
        );
        world.ask(&mut client, "INCR n");
        world.pass(Duration::from_secs(3));
        assert!(!base_is_pending(&mut world, &mut client));
        world.ask(&mut client, "INCR n");
        world.ask(&mut client, "MOVE c 0");
        lose_power(&mut world, 1 + cores % 3);
        let mut logged = world.client();
        let mut client = world.client();
        world.ask(&mut client, "SELECT 3");
        assert_eq!(
            world.ask(&mut client, "MGET n a b c").to_string(),
            "[\"22\" \"1\" \"2\" nil]"
        );
        assert_eq!(
            world.ask(&mut logged, "MGET a b c").to_string(),
            "[\"1\" \"2\" \"3\"]"
        );
    }
}

#[test]
fn entries_without_a_base_snapshot_stay_dropped() {
    let mut world = world(21, 2, "batch 3=none");
    let mut client = world.client();
    world.ask(&mut client, "SELECT 3");
    world.ask(&mut client, "SET kept old");
    assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
    disk(&world).set_options(SLOW);
    assert_eq!(
        world
            .ask(&mut client, "CONFIG SET durability batch")
            .to_string(),
        "+OK"
    );
    world.ask(&mut client, "APPEND kept -new");
    disk(&world).set_options(DISK);
    // The first restart skips the new entries. So must every later one, although newer entries now
    // follow them.
    for start in 0..3 {
        lose_power(&mut world, 1 + start);
        let mut client = world.client();
        world.ask(&mut client, &format!("RPUSH starts {start}"));
        assert_eq!(
            world.ask(&mut client, "LLEN starts").integer(),
            i64::from(start) + 1
        );
        world.ask(&mut client, "SELECT 3");
        assert_eq!(world.ask(&mut client, "GET kept").to_string(), "\"old\"");
    }
}

#[test]
fn far_expiry_times_are_exact_after_recovery() {
    let mut world = world(1, 3, "batch");
    let mut client = world.client();
    for line in [
        "RPUSH a x",
        "EXPIREAT a 1800000000000",
        "SAVE",
        "COPY a b",
        "RPUSH b y",
        "SET c v EXAT 1800000000000",
    ] {
        world.ask(&mut client, line);
    }
    lose_power(&mut world, 2);
    let mut client = world.client();
    for key in ["a", "b", "c"] {
        assert_eq!(
            world
                .ask(&mut client, &format!("PEXPIRETIME {key}"))
                .to_string(),
            ":1800000000000000",
            "{key}"
        );
    }
}
