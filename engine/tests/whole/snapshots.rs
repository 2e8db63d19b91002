//! Snapshots on a simulated disk: their contents, WAL truncation, and failures to write or read
//! them.

use netio::SimDisk;
use netio::sim::Rng;
use persistence::recovery::RecoveryError;
use shards::wal::{segment_of, snapshot_id};
use simulation::{Client, Recipe, World};
use std::path::PathBuf;
use std::time::Duration;

const DIR: &str = "/data";

fn recipe(seed: u64, cores: u16) -> Recipe {
    Recipe::new(seed, cores)
        .with_directory(DIR)
        .set("log-segment-bytes", "65536")
}

fn world(recipe: Recipe) -> World {
    let mut world = World::new(recipe);
    wait_for_recovery(&mut world);
    world
}

/// Waits until recovery is over.
fn wait_for_recovery(world: &mut World) {
    for _ in 0..20_000 {
        assert_eq!(world.cores[0].refusal(), None);
        if !world.cores.iter().any(|core| core.is_loading()) {
            return;
        }
        world.turn_all();
        if !world.net.busy() {
            world.net.advance_to_next_event();
        }
    }
    panic!("recovery does not end; seed {}", world.seed);
}

fn disk(world: &World) -> SimDisk {
    world.net.disk(0)
}

fn lose_power(world: &mut World, cores: u16) {
    world.cores.clear();
    disk(world).lose_power();
    world.restart(cores);
    wait_for_recovery(world);
}

/// IDs of the snapshots that have a manifest.
fn snapshot_ids(world: &World) -> Vec<u64> {
    let manifests = disk(world)
        .files()
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.ends_with("manifest"));
    manifests
        .filter_map(|path| snapshot_id(path.parent()?.file_name()?.to_str()?))
        .collect()
}

/// The WAL segments and their sizes.
fn log_files(world: &World) -> Vec<(PathBuf, u64)> {
    let is_log = |path: &PathBuf| {
        path.file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| segment_of(name).is_some())
    };
    disk(world)
        .files()
        .into_iter()
        .filter(|(path, _)| is_log(path))
        .collect()
}

fn info(world: &mut World, client: &mut Client, field: &str) -> String {
    let text = world.ask(client, "INFO persistence").to_string();
    let from = text
        .find(&format!("{field}:"))
        .unwrap_or_else(|| panic!("no {field} in {text}"))
        + field.len()
        + 1;
    text[from..]
        .split("\\r\\n")
        .next()
        .expect("a value")
        .to_owned()
}

/// A digest of all databases that does not depend on the number of cores.
fn digest(world: &mut World, client: &mut Client) -> String {
    world.ask(client, "DEBUG DIGEST").to_string()
}

#[test]
fn snapshot_truncates_wal_and_loads_on_any_cores() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3)] {
        let mut world = world(recipe(seed, cores));
        let mut client = world.client();
        let value = "v".repeat(300);
        for number in 0..1500 {
            world.ask(&mut client, &format!("SET k:{number} {value}{number}"));
        }
        assert!(
            log_files(&world).len() > 4 * usize::from(cores),
            "several segments each"
        );
        assert_eq!(
            info(&mut world, &mut client, "rdb_changes_since_last_save"),
            "1501",
            "with the record of the feature level"
        );
        let before = world.ask(&mut client, "LASTSAVE").integer();
        world.pass(Duration::from_secs(2));
        assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        assert!(world.ask(&mut client, "LASTSAVE").integer() >= before + 2);
        assert_eq!(
            info(&mut world, &mut client, "rdb_changes_since_last_save"),
            "0"
        );
        assert_eq!(
            (
                snapshot_ids(&world),
                info(&mut world, &mut client, "rdb_saves")
            ),
            (vec![1], "1".to_owned())
        );
        assert!(
            log_files(&world).len() <= 2 * usize::from(cores),
            "{:?}",
            log_files(&world)
        );
        world.ask(&mut client, "APPEND k:7 +");
        world.ask(&mut client, "DEL k:8");
        let expected = digest(&mut world, &mut client);
        for cores in [cores, 4, 1] {
            lose_power(&mut world, cores);
            let mut client = world.client();
            assert_eq!(
                digest(&mut world, &mut client),
                expected,
                "seed {seed}, now {cores} cores"
            );
            assert_eq!(world.ask(&mut client, "STRLEN k:7").integer(), 302);
        }
        // The second snapshot of this generation deletes the files of earlier generations.
        let mut client = world.client();
        for _ in 0..2 {
            assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        }
        assert!(log_files(&world).len() <= 2, "{:?}", log_files(&world));
        assert_eq!(snapshot_ids(&world).len(), 2);
        lose_power(&mut world, 2);
        let mut client = world.client();
        assert_eq!(digest(&mut world, &mut client), expected);
    }
}

/// Clients send random writes during consecutive snapshots.
#[test]
fn writes_during_snapshots_apply_exactly_once() {
    for seed in 1..=8 {
        let mut rng = Rng::new(seed);
        let cores = 1 + (seed % 4) as u16;
        let mut world = world(recipe(seed, cores).set(
            "durability",
            if seed % 3 == 0 {
                "periodic:50"
            } else {
                "batch"
            },
        ));
        let mut client = world.client();
        for number in 0..400 {
            world.ask(&mut client, &format!("SET k:{number} 1"));
        }
        let mut writers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        for round in 0..6 {
            assert_eq!(
                world.ask(&mut client, "BGSAVE").to_string(),
                "+Background saving started"
            );
            while info(&mut world, &mut client, "rdb_bgsave_in_progress") == "1"
                || info(&mut world, &mut client, "rdb_saves") != (round + 1).to_string()
            {
                for writer in &mut writers {
                    let a = rng.below(400);
                    let b = rng.below(400);
                    let line = match rng.below(12) {
                        0 => format!("MSET k:{a} {round} k:{b} {round}"),
                        1 => format!("RENAME k:{a} k:{b}"),
                        2 => format!("COPY k:{a} k:{b} REPLACE"),
                        3 => format!("DEL k:{a} k:{b}"),
                        4 => format!("SET k:{a} t PX {}", 1 + rng.below(30)),
                        5 if rng.one_in(20) => "FLUSHDB".to_owned(),
                        6 if rng.one_in(10) => "SWAPDB 0 1".to_owned(),
                        7 => format!("SET k:{a} {}", "x".repeat(1000)),
                        _ => format!("APPEND k:{a} {round}"),
                    };
                    world.ask(writer, &line);
                }
            }
        }
        assert_eq!(
            info(&mut world, &mut client, "rdb_last_bgsave_status"),
            "ok"
        );
        // Let all TTLs expire, so that the digest is stable.
        world.pass(Duration::from_millis(100));
        let expected = digest(&mut world, &mut client);
        assert_eq!(
            world.ask(&mut client, "WAITAOF 1 0 0").to_string(),
            "[:1 :0]"
        );
        for cores in [cores % 3 + 1, cores] {
            lose_power(&mut world, cores);
            let mut client = world.client();
            assert_eq!(
                digest(&mut world, &mut client),
                expected,
                "seed {seed}, {cores} cores"
            );
        }
    }
}

/// These collections take many iterations to serialize, and change in each of them.
#[test]
fn large_collections_are_saved_while_changing() {
    for seed in 1..=4 {
        let mut rng = Rng::new(seed);
        let cores = 1 + (seed % 3) as u16;
        let mut world = world(recipe(seed, cores));
        let mut client = world.client();
        for from in (0..3000).step_by(250) {
            let args = |of: &dyn Fn(u64) -> String| (from..from + 250).map(of).collect::<String>();
            for line in [
                format!(
                    "RPUSH list{}",
                    args(&|number| format!(" e{number}{}", "-".repeat(number as usize % 50)))
                ),
                format!("SADD set{}", args(&|number| format!(" e{number}"))),
                format!(
                    "HSET hash{}",
                    args(&|number| format!(" e{number} {number}"))
                ),
                format!(
                    "ZADD sorted{}",
                    args(&|number| format!(" {} e{number}", number * 7 % 100))
                ),
            ] {
                world.ask(&mut client, &line);
            }
            (from..from + 250).for_each(|number| {
                client.send(&format!("XADD stream {}-0 f v{number}", number + 1))
            });
            (0..250).for_each(|_| drop(world.reply(&mut client)));
        }
        for line in [
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group one COUNT 1500 STREAMS stream >",
        ] {
            world.ask(&mut client, line);
        }
        let mut writer = world.client();
        for round in 0..3 {
            assert_eq!(
                world.ask(&mut client, "BGSAVE").to_string(),
                "+Background saving started"
            );
            let mut changes = 0;
            while info(&mut world, &mut client, "rdb_bgsave_in_progress") == "1"
                || info(&mut world, &mut client, "rdb_saves") != (round + 1).to_string()
            {
                const PIPELINE_DEPTH: usize = 12;
                for _ in 0..PIPELINE_DEPTH {
                    let number = rng.below(3000);
                    let other = rng.below(3000);
                    let line = match rng.below(26) {
                        0..3 => format!("LSET list {} s{round}", number / 2),
                        3 => format!("LPOP list {}", number / 500),
                        4 => format!("RPUSH list p{number}"),
                        5 => format!("LREM list 0 e{number}"),
                        6..8 => format!("SREM set e{number}"),
                        8 => format!("SADD set n{number}"),
                        9..12 => format!("HSET hash e{number} {round}"),
                        12 => format!("HDEL hash e{number} e{other}"),
                        13..16 => format!("ZADD sorted {other} e{number}"),
                        16 => format!("ZREM sorted e{number}"),
                        17 => format!("COPY hash {{hash}}{}", number % 3),
                        18 => format!("RENAME {{hash}}{} {{hash}}other", number % 3),
                        19 | 20 => format!("XDEL stream {number}-0"),
                        21 | 22 => format!("XACK stream group {number}-0 {other}-0"),
                        23 => "XREADGROUP GROUP group two COUNT 9 STREAMS stream >".to_owned(),
                        24 => format!("XADD stream * f new{number}"),
                        _ => "DEL {hash}other".to_owned(),
                    };
                    writer.send(&line);
                }
                (0..PIPELINE_DEPTH).for_each(|_| drop(world.reply(&mut writer)));
                changes += PIPELINE_DEPTH;
            }
            assert!(changes > 20, "{changes} changes while {cores} cores saved");
        }
        let expected = digest(&mut world, &mut client);
        for cores in [cores % 3 + 1, cores] {
            lose_power(&mut world, cores);
            let mut client = world.client();
            assert_eq!(
                digest(&mut world, &mut client),
                expected,
                "seed {seed}, {cores} cores"
            );
        }
    }
}

#[test]
fn corrupt_snapshot_falls_back_to_the_previous() {
    for seed in 1..=6 {
        let mut world = world(recipe(seed, 2));
        let mut client = world.client();
        for round in 0..3 {
            for number in 0..200 {
                world.ask(&mut client, &format!("APPEND k:{number} {round}"));
            }
            assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        }
        let expected = digest(&mut world, &mut client);
        assert_eq!(snapshot_ids(&world), [2, 3]);
        let files: Vec<(PathBuf, u64)> = disk(&world)
            .files()
            .into_iter()
            .filter(|(path, bytes)| path.starts_with("/data/snap/00000003") && *bytes > 0)
            .collect();
        let (path, _) = &files[seed as usize % files.len()];
        // Corrupt the first block, after the two copies of the header.
        disk(&world)
            .flip_bit(path, 4096 + 100, 3)
            .expect("the file exists");
        lose_power(&mut world, 1 + seed as u16 % 3);
        let mut client = world.client();
        assert_eq!(
            digest(&mut world, &mut client),
            expected,
            "seed {seed}: {}",
            path.display()
        );
        // New snapshots replace the corrupt one.
        assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        assert_eq!(snapshot_ids(&world), [4, 5]);
        // With no usable snapshot and a truncated WAL, the server refuses to start.
        world.cores.clear();
        for snapshot in [4, 5] {
            disk(&world)
                .flip_bit(
                    &PathBuf::from(format!("/data/snap/{snapshot:08}/c0000.snap")),
                    4096 + 70,
                    1,
                )
                .expect("the file exists");
        }
        world.restart(2);
        let refusal = loop {
            if let Some(refusal) = world.cores[0].refusal() {
                break refusal;
            }
            world.turn_all();
            if !world.net.busy() {
                world.net.advance_to_next_event();
            }
        };
        let RecoveryError::Damaged(damage) = refusal else {
            panic!("{refusal:?}")
        };
        assert!(damage.file.starts_with("/data/snap"), "{damage:?}");
    }
}

#[test]
fn wal_size_and_interval_trigger_snapshots() {
    let mut world = world(
        recipe(1, 2)
            .set("snapshot-log-bytes", "200000")
            .set("snapshot-interval-s", "60"),
    );
    let mut client = world.client();
    assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
    world.pass(Duration::from_secs(100));
    assert_eq!(
        info(&mut world, &mut client, "rdb_saves"),
        "1",
        "nothing was written"
    );
    world.ask(&mut client, "SET a 1");
    world.pass(Duration::from_secs(1));
    assert_eq!(
        info(&mut world, &mut client, "rdb_saves"),
        "2",
        "the interval has passed and there is a change"
    );
    world.pass(Duration::from_secs(100));
    assert_eq!(info(&mut world, &mut client, "rdb_saves"), "2");
    assert_eq!(
        world
            .ask(&mut client, "CONFIG SET snapshot-interval-s 0")
            .to_string(),
        "+OK"
    );
    for number in 0..150 {
        world.ask(&mut client, &format!("SET k:{number} {}", "v".repeat(1000)));
    }
    world.pass(Duration::from_secs(1));
    assert_eq!(
        info(&mut world, &mut client, "rdb_saves"),
        "3",
        "the WAL exceeded its size threshold"
    );
    // WAL bytes from before a restart count too.
    for number in 0..60 {
        world.ask(&mut client, &format!("SET k:{number} {}", "w".repeat(1000)));
    }
    lose_power(&mut world, 1);
    let mut client = world.client();
    for number in 0..100 {
        world.ask(&mut client, &format!("SET k:{number} {}", "x".repeat(1000)));
    }
    world.pass(Duration::from_secs(1));
    assert_eq!(info(&mut world, &mut client, "rdb_saves"), "1");
}

#[test]
fn snapshot_persists_data_without_a_wal() {
    for (seed, cores) in [(1, 1), (2, 3)] {
        let mut world = world(recipe(seed, cores).set("durability", "none"));
        let mut client = world.client();
        for number in 0..100 {
            world.ask(&mut client, &format!("SET k:{number} saved"));
        }
        assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        world.ask(&mut client, "SET k:5 lost");
        lose_power(&mut world, 2);
        let mut client = world.client();
        assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 100);
        assert_eq!(world.ask(&mut client, "GET k:5").to_string(), "\"saved\"");
    }
}

#[test]
fn full_disk_fails_only_the_snapshot() {
    let mut world = world(recipe(4, 2).set("durability", "none"));
    let mut client = world.client();
    for number in 0..300 {
        world.ask(&mut client, &format!("SET k:{number} {}", "v".repeat(1000)));
    }
    let used: u64 = disk(&world).files().iter().map(|(_, bytes)| bytes).sum();
    let options = disk(&world).options();
    disk(&world).set_options(netio::sim::DiskOptions {
        capacity_bytes: used + 100_000,
        ..options.clone()
    });
    let error = world.ask(&mut client, "SAVE").to_string();
    assert!(
        error.starts_with("-ERR snapshot failed: cannot "),
        "{error}"
    );
    assert_eq!(
        info(&mut world, &mut client, "rdb_last_bgsave_status"),
        "err"
    );
    assert_eq!(
        (
            snapshot_ids(&world),
            world.ask(&mut client, "GET k:1").to_string().len()
        ),
        (vec![], 1002)
    );
    assert!(
        !disk(&world)
            .files()
            .iter()
            .any(|(path, _)| path.starts_with("/data/snap")),
        "the partial snapshot was deleted"
    );
    disk(&world).set_options(options);
    assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
    assert_eq!(
        info(&mut world, &mut client, "rdb_last_bgsave_status"),
        "ok"
    );
    lose_power(&mut world, 1);
    let mut client = world.client();
    assert_eq!(world.ask(&mut client, "DBSIZE").integer(), 300);
}

/// Fills the disk, so that `SAVE` fails. Returns the options that free it again.
fn fail_snapshot(world: &mut World, client: &mut Client) -> netio::sim::DiskOptions {
    let options = disk(world).options();
    let used = disk(world).files().iter().map(|(_, bytes)| bytes).sum();
    disk(world).set_options(netio::sim::DiskOptions {
        capacity_bytes: used,
        ..options.clone()
    });
    assert!(
        world
            .ask(client, "SAVE")
            .to_string()
            .starts_with("-ERR snapshot failed")
    );
    options
}

#[test]
fn failed_snapshot_stops_writes_until_retry_succeeds() {
    for cores in [1, 3] {
        let mut world = world(
            recipe(4, cores)
                .set("durability", "none")
                .set("save", "3600 1")
                .set("stop-writes-on-bgsave-error", "yes"),
        );
        let mut client = world.client();
        let mut queued = world.client();
        for line in ["SET a 1", "SAVE", "MULTI", "SET a 2"] {
            world.ask(&mut queued, line);
        }
        let options = fail_snapshot(&mut world, &mut client);
        let scripts = [
            r#"EVAL "return redis.call('set', 'a', 2)" 1 a"#,
            r##"EVAL "#!lua\nreturn 1" 1 a"##,
        ];
        for line in [
            "SET a 2",
            "SET b 2",
            "SET c 2",
            "MSET a 2 b 2 c 2",
            "BLPOP l 1",
            "FLUSHALL",
        ]
        .into_iter()
        .chain(scripts)
        {
            let reply = world.ask(&mut client, line).to_string();
            assert!(
                reply.starts_with("-MISCONF the last snapshot failed"),
                "{line}: {reply}"
            );
        }
        for (line, expected) in [
            (
                "EXEC",
                "-EXECABORT Transaction discarded because of: MISCONF",
            ),
            ("MULTI", "+OK"),
            ("SET a 2", "-MISCONF"),
            ("EXEC", "-EXECABORT"),
            ("MULTI", "+OK"),
            ("GET a", "+QUEUED"),
            ("EXEC", "[\"1\"]"),
            (r#"EVAL "return redis.call('get', 'a')" 1 a"#, "\"1\""),
        ] {
            let reply = world.ask(&mut queued, line).to_string();
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
        // The retry needs neither unsaved changes nor the snapshot interval.
        disk(&world).set_options(options);
        world.pass(Duration::from_secs(7));
        assert_eq!(world.ask(&mut client, "SET a 2").to_string(), "+OK");
    }
}

#[test]
fn failed_snapshot_allows_writes_by_default_or_with_wal() {
    for (name, value) in [
        ("durability", "none"),
        ("stop-writes-on-bgsave-error", "yes"),
    ] {
        let mut world = world(recipe(4, 2).set("save", "3600 1").set(name, value));
        let mut client = world.client();
        world.ask(&mut client, "SET a 1");
        let options = fail_snapshot(&mut world, &mut client);
        disk(&world).set_options(options);
        assert_eq!(
            world.ask(&mut client, "SET a 2").to_string(),
            "+OK",
            "{name}"
        );
    }
}

#[test]
fn shutdown_cancels_a_pending_save() {
    for cores in [1, 3] {
        let mut world = world(recipe(7, cores));
        let mut client = world.client();
        for number in 0..300 {
            world.ask(&mut client, &format!("SET k:{number} {}", "v".repeat(1000)));
        }
        let mut saver = world.client();
        let mut stopper = world.client();
        saver.send("SAVE");
        stopper.send("SHUTDOWN NOSAVE");
        assert_eq!(
            world.reply(&mut saver).to_string(),
            "-ERR the server is stopping: snapshot cancelled"
        );
        world.closed(&mut saver);
    }
}

#[test]
fn power_loss_during_a_snapshot_loses_nothing() {
    for seed in 1..=30 {
        let cores = 1 + (seed % 3) as u16;
        let mut world = world(recipe(seed, cores));
        let mut client = world.client();
        for number in 0..60 {
            world.ask(&mut client, &format!("SET k:{number} {seed}"));
        }
        if seed % 2 == 0 {
            assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
            assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
            world.ask(&mut client, "APPEND k:1 +");
        }
        let expected = digest(&mut world, &mut client);
        let requests = disk(&world).requests();
        disk(&world).crash_at(requests + seed);
        client.send("BGSAVE");
        for _ in 0..3000 {
            world.turn_all();
            if !world.net.busy() {
                world.net.advance(Duration::from_micros(300));
            }
        }
        lose_power(&mut world, cores % 3 + 1);
        let mut client = world.client();
        assert_eq!(digest(&mut world, &mut client), expected, "seed {seed}");
        assert_eq!(world.ask(&mut client, "SAVE").to_string(), "+OK");
        lose_power(&mut world, cores);
        let mut client = world.client();
        assert_eq!(
            digest(&mut world, &mut client),
            expected,
            "seed {seed}, from the next snapshot"
        );
    }
}

#[test]
fn snapshots_are_exclusive_and_need_a_directory() {
    let mut world = world(recipe(6, 2));
    let mut client = world.client();
    for number in 0..500 {
        world.ask(&mut client, &format!("SET k:{number} v"));
    }
    assert_eq!(
        world.ask(&mut client, "BGREWRITEAOF").to_string(),
        "+Background append only file rewriting started"
    );
    while info(&mut world, &mut client, "aof_rewrite_in_progress") == "0" {}
    assert_eq!(
        world.ask(&mut client, "BGSAVE").to_string(),
        "-ERR Background save already in progress"
    );
    assert_eq!(
        world.ask(&mut client, "SAVE").to_string(),
        "-ERR Background save already in progress"
    );
    assert_eq!(
        world.ask(&mut client, "BGSAVE NONSENSE").to_string(),
        "-ERR syntax error"
    );
    while info(&mut world, &mut client, "aof_rewrite_in_progress") == "1" {}
    let mut other = world.client();
    client.send("SAVE");
    assert_eq!(
        world.ask(&mut other, "SET during save").to_string(),
        "+OK",
        "other clients are still served"
    );
    assert_eq!(world.reply(&mut client).to_string(), "+OK");
    // Each command is rejected while one of its own kind is running, and is scheduled after one of
    // the other kind.
    for (line, answer) in [
        ("BGSAVE", "+Background saving started"),
        ("BGSAVE", "-ERR Background save already in progress"),
        (
            "BGSAVE SCHEDULE",
            "-ERR Background save already in progress",
        ),
        (
            "BGREWRITEAOF",
            "+Background append only file rewriting scheduled",
        ),
    ] {
        assert_eq!(world.ask(&mut client, line).to_string(), answer, "{line}");
    }
    while info(&mut world, &mut client, "aof_rewrite_in_progress") == "1" {}
    let mut world = World::new(Recipe::new(7, 2));
    let mut client = world.client();
    for line in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        assert!(
            world
                .ask(&mut client, line)
                .to_string()
                .starts_with("-ERR cannot save without a data directory"),
            "{line}"
        );
    }
}
