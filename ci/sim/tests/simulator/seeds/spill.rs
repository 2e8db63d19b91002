//! A server with several times its memory in data, on a disk that is slow, full, failing or
//! corrupting, and that loses power.

mod snapshots;

use crate::detection::{detecting_seed, failure_of};
use base::fault_injection::{Bug, with_bug};
use netio::sim::{DiskOptions, Rng, SimOptions};
use simulation::cold::{set_disk_limit, with_all_cold};
use simulation::{Client, Recipe, Value, World};
use std::collections::BTreeMap;
use std::time::Duration;

const DATA_BYTES: u64 = 2 << 20;
/// Further memory for a server with a WAL. On two cores, its buffers alone can take more than
/// [`DATA_BYTES`].
const WAL_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 16 << 20;
const CLIENTS: usize = 4;
/// With values of 6 KiB on average, the data takes half of the disk limit.
const KEYS: u64 = 1400;

/// A server, and the values that its clients must see. Client `n` uses the keys whose remainder is
/// `n`.
struct Run {
    world: World,
    rng: Rng,
    clients: Vec<Client>,
    values: BTreeMap<u64, Vec<u8>>,
    idle_core_bytes: u64,
    /// What `maxmemory` allows beyond the memory of the idle cores.
    room_bytes: u64,
    refused: usize,
}

/// A request and the key that it names.
enum Request {
    Get,
    Set(Vec<u8>),
    Append(Vec<u8>),
    Delete,
}

impl Run {
    fn new(seed: u64, durability: &str) -> Run {
        let network = SimOptions {
            delay_ns: 1_000..=20_000,
            ..SimOptions::default()
        };
        let mut recipe = Recipe {
            network,
            ..Recipe::new(seed, 1 + seed as u16 % 2)
        }
        .with_directory("/data")
        .set("durability", durability);
        set_disk_limit(&mut recipe.settings, DISK_BYTES);
        let mut world = World::new(recipe);
        world
            .net
            .insert_disk(0, world.net.disk(0).with_alignment(seed / 2));
        world.recover();
        let clients = (0..CLIENTS).map(|_| world.client()).collect();
        let cores = world.cores.len() as u16;
        let room_bytes = DATA_BYTES + if durability == "none" { 0 } else { WAL_BYTES };
        let mut run = Run {
            world,
            rng: Rng::new(seed),
            clients,
            values: BTreeMap::new(),
            idle_core_bytes: 0,
            room_bytes,
            refused: 0,
        };
        run.world.pass(Duration::from_millis(200));
        run.idle_core_bytes = run.count("used_memory") / u64::from(cores);
        let bytes_max = run.limit_memory(cores);
        run.world.ask(
            &mut run.clients[0],
            &format!("CONFIG SET maxmemory {bytes_max}"),
        );
        run
    }

    /// Sets and returns the `maxmemory` of the next start, which leaves the same room on any number
    /// of cores.
    fn limit_memory(&mut self, cores: u16) -> u64 {
        let bytes_max = u64::from(cores) * self.idle_core_bytes + self.room_bytes;
        self.world.settings_mut().memory_bytes_max = bytes_max;
        bytes_max
    }

    fn count(&mut self, field: &str) -> u64 {
        let Value::Bulk(text) = self.world.ask(&mut self.clients[0], "INFO") else {
            panic!("INFO failed")
        };
        String::from_utf8_lossy(&text)
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
            .expect(field)
    }

    fn set_disk(&self, options: DiskOptions) {
        self.world.net.disk(0).set_options(options);
    }

    fn shard_bytes(&self) -> u64 {
        self.world
            .cores
            .iter()
            .map(|core| core.shard().used_bytes() as u64)
            .sum()
    }

    /// Has every client send a pipeline of random requests, `count` times.
    fn work(&mut self, count: usize) {
        for _ in 0..count {
            let mut requests = Vec::new();
            for _ in 0..8 * CLIENTS {
                let key = self.rng.below(KEYS);
                let mark = self.rng.bits().to_le_bytes();
                let len = 32 + self.rng.below(1500) as usize;
                requests.push(match self.rng.below(16) {
                    0..=7 => (key, Request::Set(mark.repeat(len))),
                    8 => (key, Request::Append(mark.to_vec())),
                    9 => (key, Request::Delete),
                    _ => (key, Request::Get),
                });
            }
            self.exchange(requests);
        }
    }

    fn read_all(&mut self) {
        (0..KEYS).step_by(100).for_each(|first| {
            self.exchange(
                (first..first + 100)
                    .map(|key| (key, Request::Get))
                    .collect(),
            )
        });
    }

    fn exchange(&mut self, requests: Vec<(u64, Request)>) {
        for (key, request) in &requests {
            let client = &mut self.clients[*key as usize % CLIENTS];
            let name = key.to_string().into_bytes();
            match request {
                Request::Get => client.send_words(&[b"GET", &name]),
                Request::Set(value) => client.send_words(&[b"SET", &name, value]),
                Request::Append(value) => client.send_words(&[b"APPEND", &name, value]),
                Request::Delete => client.send_words(&[b"DEL", &name]),
            }
        }
        for (key, request) in requests {
            match (
                request,
                self.world.reply(&mut self.clients[key as usize % CLIENTS]),
            ) {
                (Request::Set(_) | Request::Append(_), Value::Error(error))
                    if error.starts_with("OOM") =>
                {
                    self.refused += 1
                }
                (_, Value::Error(error)) => panic!("{error}"),
                (Request::Get, reply) => {
                    let is_right = reply
                        == self
                            .values
                            .get(&key)
                            .cloned()
                            .map_or(Value::NullBulk, Value::Bulk);
                    assert!(
                        is_right,
                        "wrong value of key {key}; seed {}",
                        self.world.seed
                    );
                }
                (Request::Set(value), _) => _ = self.values.insert(key, value),
                (Request::Append(value), _) => self.values.entry(key).or_default().extend(value),
                (Request::Delete, _) => _ = self.values.remove(&key),
            }
        }
    }

    fn spill_files(&self) -> Vec<(std::path::PathBuf, u64)> {
        self.world
            .net
            .disk(0)
            .files()
            .into_iter()
            .filter(|(path, _)| path.starts_with("/data/spill"))
            .collect()
    }
}

fn seeds() -> impl Iterator<Item = u64> {
    super::seeds().step_by(4).map(|seed| seed + seed / 4)
}

/// Other tests run each scenario without a bug.
fn assert_detects(bug: Bug, scenario: fn(u64), symptom: &str) {
    with_bug(bug, || detecting_seed(bug, symptom, 1..=4, scenario));
}

fn slow_disk(seed: u64) {
    let mut run = Run::new(seed, "none");
    run.set_disk(DiskOptions {
        slow_one_in: 20,
        slow_ns: 1_000_000..=80_000_000,
        ..DiskOptions::default()
    });
    for _ in 0..400 {
        run.work(1);
        if run.rng.one_in(50) {
            run.world.ask(&mut run.clients[0], "BGSAVE");
        }
        assert!(
            run.shard_bytes() < DATA_BYTES + DATA_BYTES / 4,
            "memory is over its limit; seed {seed}"
        );
        assert!(
            run.spill_files()
                .iter()
                .map(|(_, bytes)| bytes)
                .sum::<u64>()
                <= DISK_BYTES
        );
    }
    run.read_all();
    assert_eq!(
        (run.refused, run.count("evicted_keys")),
        (0, 0),
        "seed {seed}"
    );
    assert!(
        run.count("spill_compactions") > 0
            && run.count("spill_blocking_reads") < run.count("spill_reads") / 20,
        "seed {seed}"
    );
}

#[test]
fn a_slow_disk_delays_writes_and_loses_nothing() {
    seeds().for_each(slow_disk);
}

fn failing_disk(seed: u64, faults: DiskOptions) {
    let mut run = Run::new(seed, "none");
    run.work(20);
    run.set_disk(faults);
    run.work(120);
    run.read_all();
    assert!(
        run.count("spill_write_errors") > 0 && run.refused > 0,
        "seed {seed}"
    );
    run.set_disk(DiskOptions::default());
    run.world.pass(Duration::from_secs(3));
    run.refused = 0;
    run.work(60);
    run.read_all();
    assert_eq!(run.refused, 0, "seed {seed}");
}

fn torn_writes(seed: u64) {
    failing_disk(
        seed,
        DiskOptions {
            write_error_one_in: 4,
            ..DiskOptions::default()
        },
    );
}

#[test]
fn a_failing_or_full_disk_acts_like_maxmemory_until_it_recovers() {
    for seed in seeds() {
        torn_writes(seed);
        failing_disk(
            seed,
            DiskOptions {
                capacity_bytes: 1 << 20,
                ..DiskOptions::default()
            },
        );
    }
}

fn flipped_bits(seed: u64) {
    let mut run = Run::new(seed, "none");
    run.work(60);
    for (path, bytes) in run.spill_files() {
        run.world
            .net
            .disk(0)
            .flip_bit(&path, run.rng.below(bytes), 3)
            .expect("the file exists");
    }
    let failure = failure_of(|| run.read_all());
    assert!(
        failure
            .as_ref()
            .is_some_and(|why| why.contains("cannot read cold data")),
        "{failure:?}; seed {seed}"
    );
}

#[test]
fn a_flipped_bit_stops_the_server() {
    seeds().for_each(flipped_bits);
}

/// Odd seeds take a snapshot first, so that its scan and the compaction that it causes meet the
/// damage before a client does.
fn flipped_bits_in_a_cache(seed: u64, durability: &str) {
    let mut run = Run::new(seed, durability);
    run.work(120);
    run.world.ask(
        &mut run.clients[0],
        "CONFIG SET maxmemory-policy allkeys-lru",
    );
    run.world.pass(Duration::from_millis(200));
    for (path, bytes) in run.spill_files() {
        run.world
            .net
            .disk(0)
            .flip_bit(&path, run.rng.below(bytes), 3)
            .expect("the file exists");
    }
    if seed % 2 == 1 {
        assert_eq!(
            run.world.ask(&mut run.clients[0], "SAVE").to_string(),
            "+OK",
            "seed {seed}"
        );
    }
    let mut misses = 0;
    for (key, value) in run.values.clone() {
        let reply = run.world.ask(&mut run.clients[0], &format!("GET {key}"));
        if reply == Value::NullBulk {
            run.values.remove(&key);
            misses += 1;
        } else {
            assert!(
                reply == Value::Bulk(value),
                "wrong value of key {key}; seed {seed}"
            );
        }
    }
    run.world.pass(Duration::from_secs(1));
    assert!(misses > 0, "seed {seed}");
    assert_eq!(
        [run.count("spill_damaged_keys"), run.count("evicted_keys")],
        [misses; 2],
        "seed {seed}"
    );
    assert_eq!(run.count("spill_unerased_segments"), 0, "seed {seed}");
    run.work(20);
    if durability != "none" {
        // The evictions were logged, so the keys do not return.
        run.world.power_cycle(run.world.cores.len() as u16);
        run.clients = (0..CLIENTS).map(|_| run.world.client()).collect();
    }
    run.read_all();
}

#[test]
fn a_flipped_bit_costs_a_cache_one_key() {
    for seed in seeds() {
        flipped_bits_in_a_cache(seed, "none");
        flipped_bits_in_a_cache(seed, "batch");
    }
}

/// A script's undeclared keys are not prefetched. On two cores, it is also rolled back and runs
/// cross-shard commands.
#[test]
fn a_script_writes_to_damaged_values_as_to_missing_keys() {
    for (seed, command) in [
        (1, "'APPEND', key, '!'"),
        (2, "'APPEND', key, '!'"),
        (3, "'BITOP', 'OR', 'copy', key"),
    ] {
        let mut run = Run::new(seed, "batch");
        run.work(120);
        run.world.ask(
            &mut run.clients[0],
            "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1gb",
        );
        run.world.pass(Duration::from_millis(200));
        for (path, bytes) in run.spill_files() {
            run.world
                .net
                .disk(0)
                .flip_bit(&path, run.rng.below(bytes), 3)
                .expect("the file exists");
        }
        let keys: Vec<String> = run.values.keys().map(u64::to_string).collect();
        let script = format!(
            "for _, key in ipairs({{{}}}) do redis.call({command}) end return 1",
            keys.join(",")
        );
        run.clients[0].send_words(&[b"EVAL", script.as_bytes(), b"0"]);
        assert_eq!(run.world.reply(&mut run.clients[0]).integer(), 1);
        run.world.pass(Duration::from_millis(200));
        assert!(run.count("spill_damaged_keys") > 0, "seed {seed}");

        let read = format!("MGET {}", keys.join(" "));
        let values = run.world.ask(&mut run.clients[0], &read);
        run.world.power_cycle(run.world.cores.len() as u16);
        assert!(
            run.world.ask(&mut run.world.client(), &read) == values,
            "replay differs; seed {seed}"
        );
    }
}

#[test]
fn a_misdirected_write_gives_no_wrong_value() {
    for seed in seeds() {
        let mut run = Run::new(seed, "none");
        run.set_disk(DiskOptions {
            misdirect_one_in: 3,
            ..DiskOptions::default()
        });
        let failure = failure_of(|| run.work(300));
        assert!(
            failure
                .as_ref()
                .is_some_and(|why| why.contains("cannot read cold data")),
            "{failure:?}; seed {seed}"
        );
    }
}

#[test]
fn a_power_loss_during_compaction_loses_nothing() {
    for seed in seeds() {
        let mut run = Run::new(seed, "batch");
        run.work(80);
        run.world.ask(&mut run.clients[0], "SAVE");
        run.work(40);
        // This has all segments with deleted entries compacted.
        run.world
            .ask(&mut run.clients[0], "NAMESPACE ERASE 0 absent");
        run.world
            .pass(Duration::from_micros(500 + run.rng.below(2000)));
        assert!(run.count("spill_unerased_segments") > 0, "seed {seed}");

        run.world.cores.clear();
        run.world.net.disk(0).lose_power();
        let cores = 2 - seed as u16 % 2;
        run.limit_memory(cores);
        run.world.restart(cores);
        while !run.world.cores.iter().all(|core| core.is_serving()) {
            run.world.pass(Duration::from_micros(100));
            assert!(
                run.shard_bytes() < run.room_bytes + DATA_BYTES / 2,
                "loading is over the memory limit; seed {seed}"
            );
        }
        run.clients = (0..CLIENTS).map(|_| run.world.client()).collect();
        run.read_all();
        // Recovery resumes the erasure.
        run.world.pass(Duration::from_secs(2));
        // The entry that extends a segment is counted before it is written. A leftover file would
        // take at least 128 KiB.
        let file_bytes = run
            .spill_files()
            .iter()
            .map(|(_, bytes)| bytes)
            .sum::<u64>();
        assert!(
            file_bytes.abs_diff(run.count("spill_file_bytes")) < 32 << 10,
            "seed {seed}"
        );
    }
}

#[test]
fn a_script_that_waits_for_the_disk_holds_up_only_its_keys() {
    let recipe = Recipe::new(1, 1)
        .with_directory("/data")
        .set("durability", "none");
    let mut world = with_all_cold(|| World::new(recipe));
    world.recover();
    let [mut script, mut same_key, mut other] = [(); 3].map(|()| world.client());
    world.ask(&mut other, "SET a old");
    world.pass(Duration::from_millis(150));
    world.net.disk(0).set_options(DiskOptions {
        latency_ns: 900_000_000..=900_000_000,
        ..DiskOptions::default()
    });
    script.send_words(&[b"EVAL", b"return redis.call('GET', KEYS[1])", b"1", b"a"]);
    world.pass(Duration::from_millis(50));
    same_key.send("SET a new");
    assert_eq!(world.ask(&mut other, "EXISTS b"), Value::Integer(0));
    script.pump();
    assert_eq!(script.take_reply(), None, "the read takes longer");
    assert_eq!(world.reply(&mut script), Value::Bulk(b"old".to_vec()));
    world.reply(&mut same_key);
    assert_eq!(world.ask(&mut other, "GET a"), Value::Bulk(b"new".to_vec()));
}

/// A key expires while its value is being read, and another value gets its entry's ID.
fn expiry_during_a_read(seed: u64) {
    let mut world = with_all_cold(|| {
        World::new(
            Recipe::new(seed, 1)
                .with_directory("/data")
                .set("durability", "none"),
        )
    });
    world.recover();
    let mut reader = world.client();
    let mut writer = world.client();
    world.ask(&mut writer, "SET a old PX 300");
    world.pass(Duration::from_millis(150));
    world.net.disk(0).set_options(DiskOptions {
        latency_ns: 900_000_000..=900_000_000,
        ..DiskOptions::default()
    });
    reader.send("GET a");
    world.pass(Duration::from_millis(300));
    world.ask(&mut writer, "SET b new");
    assert_eq!(
        world.ask(&mut writer, "GET b"),
        Value::Bulk(b"new".to_vec()),
        "another key's value; seed {seed}"
    );
    assert_eq!(world.reply(&mut reader), Value::NullBulk, "seed {seed}");
}

#[test]
fn a_read_of_a_deleted_value_is_discarded() {
    seeds().for_each(expiry_during_a_read);
}

#[test]
fn injected_spill_bugs_are_found() {
    assert_detects(
        Bug::ReadOutlivesEntry,
        expiry_during_a_read,
        "another key's value",
    );
    assert_detects(Bug::CompactionRevivesEntry, slow_disk, "wrong value of key");
    assert_detects(Bug::DamageIgnored, flipped_bits, "wrong value of key");
    assert_detects(Bug::FailedWriteForgotten, torn_writes, "checksum mismatch");
    assert_detects(
        Bug::WritesOutrunSpilling,
        slow_disk,
        "memory is over its limit",
    );
}
