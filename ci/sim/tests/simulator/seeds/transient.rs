//! Reads, slow clients and abandoned work against a half-full cache. No key may be lost, and
//! buffers must return to their budget.

use netio::sim::{DiskOptions, Rng, SimOptions};
use simulation::cold::set_disk_limit;
use simulation::{Client, Recipe, Value, World};
use std::time::Duration;
use wire::put_request;

const MIB: u64 = 1 << 20;
/// What `maxmemory` allows beyond the memory of the idle cores.
const CAPACITY_BYTES: u64 = 8 * MIB;
/// What clients may hold beyond `maxmemory`.
const ALLOWANCE_BYTES: u64 = 64 * MIB;
/// The other buffers that a core may keep after a burst.
const CORE_BYTES_MAX: u64 = MIB;
/// A small value, one that is copied into its reply, and one that is sent from its record.
const VALUE_BYTES: [usize; 3] = [100, 20_000, 200_000];
const LIST_ELEMENTS: usize = 300;

struct Run {
    world: World,
    rng: Rng,
    admin: Client,
    /// The number of strings.
    keys: u64,
    limit_bytes: u64,
    /// Clients that will never read or send again.
    abandoned: Vec<Client>,
}

fn value(key: u64) -> Vec<u8> {
    vec![key as u8; VALUE_BYTES[key as usize % VALUE_BYTES.len()]]
}

impl Run {
    /// Fills half of the memory. With a disk tier, the data is twice as large as the memory.
    fn new(seed: u64, cores: u16, has_disk: bool) -> Run {
        let network = SimOptions {
            delay_ns: 1_000..=20_000,
            ..SimOptions::default()
        };
        let mut recipe = Recipe {
            network,
            ..Recipe::new(seed, cores)
        }
        .set("maxmemory-policy", "allkeys-lru");
        if has_disk {
            recipe = recipe.with_directory("/data").set("durability", "none");
            set_disk_limit(&mut recipe.settings, 1024 * MIB);
        }
        let mut world = World::new(recipe);
        world.recover();
        let data_bytes = if has_disk {
            2 * CAPACITY_BYTES
        } else {
            CAPACITY_BYTES / 2
        };
        let mean_bytes = VALUE_BYTES.iter().sum::<usize>() / VALUE_BYTES.len();
        let keys = data_bytes / mean_bytes as u64;
        let admin = world.client();
        let mut run = Run {
            world,
            rng: Rng::new(seed),
            admin,
            keys,
            limit_bytes: 0,
            abandoned: Vec::new(),
        };
        run.world.pass(Duration::from_millis(200));
        run.limit_bytes =
            run.count("used_memory") - run.count("mem_not_counted_for_evict") + CAPACITY_BYTES;
        run.world.ask(
            &mut run.admin,
            &format!("CONFIG SET maxmemory {}", run.limit_bytes),
        );
        for key in 0..keys {
            run.admin
                .send_words(&[b"SET", key.to_string().as_bytes(), &value(key)]);
            assert_eq!(run.world.reply(&mut run.admin).to_string(), "+OK");
        }
        let elements = format!(" {}", "e".repeat(1000)).repeat(LIST_ELEMENTS);
        assert_eq!(
            run.world
                .ask(&mut run.admin, &format!("RPUSH list{elements}"))
                .integer(),
            LIST_ELEMENTS as i64
        );
        run
    }

    fn count(&mut self, field: &str) -> u64 {
        let text = self.world.ask(&mut self.admin, "INFO").text();
        text.lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
            .expect(field)
    }

    /// A client whose small replies have opened its window of forwarded requests.
    fn warm_client(&mut self, requests: usize) -> Client {
        let mut client = self.world.client();
        let pipeline: String = (0..requests)
            .map(|number| format!("EXISTS absent{number}\r\n"))
            .collect();
        client.send_bytes(pipeline.as_bytes());
        (0..requests).for_each(|_| _ = self.world.reply(&mut client));
        client
    }

    fn random_keys(&mut self, count: usize) -> Vec<u64> {
        (0..count).map(|_| self.rng.below(self.keys)).collect()
    }

    /// Sends as much of `bytes` as the server takes, and leaves the client as it is.
    fn abandon(&mut self, mut client: Client, bytes: &[u8]) {
        client.queue_bytes(bytes);
        let mut unsent_before = usize::MAX;
        while let unsent = client.push()
            && unsent < unsent_before
        {
            unsent_before = unsent;
            self.world.pass(Duration::from_micros(200));
        }
        self.abandoned.push(client);
    }

    /// A pipeline whose replies are read late, and must all be right.
    fn read_late(&mut self) {
        let mut client = self.warm_client(100);
        let keys = self.random_keys(100);
        let pipeline: String = keys.iter().map(|key| format!("GET {key}\r\n")).collect();
        client.send_bytes(pipeline.as_bytes());
        self.world.pass(Duration::from_millis(self.rng.below(300)));
        for key in keys {
            assert!(
                self.world.reply(&mut client).bytes() == value(key),
                "key {key}; seed {}",
                self.world.seed
            );
        }
        client.close();
    }

    fn abandon_reads(&mut self) {
        let keys: Vec<String> = self.random_keys(200).iter().map(u64::to_string).collect();
        let pipeline = match self.rng.below(3) {
            0 => keys.iter().map(|key| format!("GET {key}\r\n")).collect(),
            1 => format!("MGET {}\r\n", keys.join(" ")),
            _ => "LRANGE list 0 -1\r\n".repeat(50),
        };
        let client = self.warm_client(50);
        self.abandon(client, pipeline.as_bytes());
    }

    /// Half of a large request, or a transaction without its `EXEC`.
    fn abandon_write(&mut self) {
        let mut bytes = Vec::new();
        if self.rng.one_in(2) {
            put_request(
                &mut bytes,
                &[b"SET", b"never", &vec![0; CAPACITY_BYTES as usize]],
            );
            bytes.truncate(bytes.len() / 2);
        } else {
            put_request(&mut bytes, &[b"MULTI"]);
            (0..20).for_each(|_| put_request(&mut bytes, &[b"SET", b"never", &value(2)]));
        }
        self.abandon(self.world.client(), &bytes);
    }

    fn abandon_subscription(&mut self) {
        self.abandon(self.world.client(), b"SUBSCRIBE news\r\n");
        for _ in 0..20 {
            self.admin.send_words(&[b"PUBLISH", b"news", &value(2)]);
            self.world.reply(&mut self.admin);
        }
    }

    /// The documented bound, which holds at any time. `single_bytes` is the largest request or
    /// burst of replies.
    fn assert_memory_is_bounded(&mut self, single_bytes: u64) {
        let core_bytes = self.world.cores.len() as u64 * (CORE_BYTES_MAX + single_bytes);
        let bytes_max = self.limit_bytes
            + 2 * ALLOWANCE_BYTES
            + core_bytes
            + self.count("connected_clients") * MIB;
        let used_bytes = self.count("used_memory");
        assert!(
            used_bytes <= bytes_max,
            "{used_bytes} bytes are used, of at most {bytes_max}; seed {}",
            self.world.seed
        );
    }

    fn assert_nothing_is_lost(&mut self) {
        assert_eq!(self.count("evicted_keys"), 0, "seed {}", self.world.seed);
        assert_eq!(
            self.world.ask(&mut self.admin, "DBSIZE").integer(),
            self.keys as i64 + 1,
            "seed {}",
            self.world.seed
        );
    }
}

#[test]
fn buffers_evict_nothing_and_return_to_their_budget() {
    let mut closed = 0;
    for seed in super::seeds() {
        let cores = [1, 2, 5, 16][seed as usize % 4];
        let mut run = Run::new(seed, cores, seed / 4 % 2 == 1);
        for _ in 0..16 {
            match run.rng.below(8) {
                0 => run.read_late(),
                1 => run.abandon_write(),
                2 => run.abandon_subscription(),
                _ => run.abandon_reads(),
            }
            let pause_ms = run.rng.below(100);
            run.world.pass(Duration::from_millis(pause_ms));
        }
        assert!(
            run.count("used_memory_peak") > run.limit_bytes,
            "the buffers never filled the memory; seed {seed}"
        );
        run.world.pass(Duration::from_secs(3));
        let used_bytes = run.count("used_memory");
        let bytes_max = run.limit_bytes + ALLOWANCE_BYTES + u64::from(cores) * CORE_BYTES_MAX;
        assert!(
            used_bytes <= bytes_max,
            "{used_bytes} bytes are used, of at most {bytes_max}; seed {seed}"
        );
        run.assert_nothing_is_lost();
        assert_eq!(
            run.world.ask(&mut run.admin, "SET later value").to_string(),
            "+OK",
            "seed {seed}"
        );
        closed += run.count("evicted_clients");
    }
    assert!(
        closed > 0 || super::seeds().count() < 8,
        "no run exceeded the budget"
    );
}

#[test]
fn only_stalled_clients_over_the_budget_are_closed() {
    let mut run = Run::new(1, 1, false);
    let request = format!("MGET{}\r\n", " 2".repeat(100));
    let mut exempt = run.world.client();
    run.world.ask(&mut exempt, "CLIENT NO-EVICT ON");
    run.abandon(exempt, request.as_bytes());
    run.abandon(run.world.client(), request.as_bytes());
    run.abandon(run.world.client(), b"PING\r\n");
    run.world.pass(Duration::from_secs(5));
    assert_eq!(run.count("evicted_clients"), 0, "these fit in the budget");

    // It takes the clients over their budget, but keeps sending.
    let mut uploader = run.world.client();
    uploader.queue_bytes(b"*2\r\n$4\r\nECHO\r\n$100000000\r\n");
    for _ in 0..60 {
        uploader.queue_bytes(&vec![0; MIB as usize]);
        run.world.run_until("the upload", |_| uploader.push() == 0);
        run.world.pass(Duration::from_millis(50));
    }
    assert!(!uploader.is_closed());
    run.world.closed(&mut run.abandoned[1]);
    assert_eq!(run.count("evicted_clients"), 1);
    run.assert_nothing_is_lost();
}

/// The client's core is random, so the pipeline runs once for a key of each core.
#[test]
fn forwarded_reads_fail_beyond_the_budget_and_shared_values_do_not() {
    const REQUESTS: usize = 80;
    let mut run = Run::new(1, 2, false);
    let mut client = run.warm_client(600);
    let mut refused = Vec::new();
    for key in ["{a}", "{b}"] {
        run.world
            .ask(&mut run.admin, &format!("SETRANGE {key} {} x", MIB - 1));
        for command in ["GET", "MGET"] {
            // The large replies of the last pipeline have closed the window.
            let small = format!("EXISTS {key}\r\n").repeat(2 * REQUESTS);
            client.send_bytes(small.as_bytes());
            (0..2 * REQUESTS).for_each(|_| _ = run.world.reply(&mut client));
            client.send_bytes(format!("{command} {key}\r\n").repeat(REQUESTS).as_bytes());
            let is_refused = |reply: Value| {
                matches!(
                    reply,
                    Value::Error(error) if error.starts_with("OOM the replies")
                )
            };
            refused.push((
                command,
                (0..REQUESTS)
                    .filter(|_| is_refused(run.world.reply(&mut client)))
                    .count(),
            ));
        }
        run.world.ask(&mut run.admin, &format!("DEL {key}"));
    }
    refused.sort_unstable();
    // The 64th reply exceeds 64 MiB. The client's own core waits for it to read instead.
    assert_eq!(
        refused,
        [("GET", 0), ("GET", 0), ("MGET", 0), ("MGET", REQUESTS - 64)]
    );
    run.assert_nothing_is_lost();
}

/// No client is idle for long enough to count as stalled.
#[test]
fn the_replies_of_active_clients_stay_within_the_bound() {
    for (seed, (cores, has_disk)) in super::seeds().zip([(1, false), (2, true), (16, false)]) {
        let mut run = Run::new(seed, cores, has_disk);
        let spilled_before = has_disk.then(|| run.count("spill_live_bytes"));
        let request = format!("MGET{}\r\n", " 2".repeat(20));
        for _ in 0..90 {
            run.abandon(run.world.client(), request.as_bytes());
        }
        run.world.pass(Duration::from_millis(300));
        run.assert_memory_is_bounded(4 * MIB);
        assert!(
            (1..80).contains(&run.count("evicted_clients")),
            "seed {seed}"
        );
        assert!(
            spilled_before.is_none_or(|bytes| run.count("spill_live_bytes") < bytes + MIB),
            "buffers displaced data; seed {seed}"
        );
        run.assert_nothing_is_lost();
    }
}

#[test]
fn the_replies_to_deferred_reads_stay_within_the_bound() {
    let mut run = Run::new(1, 1, true);
    let large_keys = (2..run.keys).step_by(VALUE_BYTES.len());
    let pipeline: String = large_keys
        .take(30)
        .map(|key| format!("MGET{}\r\n", format!(" {key}").repeat(50)))
        .collect();
    run.abandon(run.world.client(), pipeline.as_bytes());
    run.world.pass(Duration::from_millis(500));
    run.assert_memory_is_bounded(ALLOWANCE_BYTES);
    assert_eq!(run.count("evicted_clients"), 1);
    run.assert_nothing_is_lost();
}

#[test]
fn large_requests_wait_for_the_budget_and_all_succeed() {
    const REQUEST_BYTES: usize = 16 << 20;
    let mut run = Run::new(1, 2, false);
    let mut clients: Vec<Client> = (0..14).map(|_| run.world.client()).collect();
    let mut request = Vec::new();
    put_request(&mut request, &[b"LPOS", b"absent", &vec![0; REQUEST_BYTES]]);
    let (body, end) = request.split_at(REQUEST_BYTES);
    clients
        .iter_mut()
        .for_each(|client| client.queue_bytes(body));
    let mut unsent_before = usize::MAX;
    while let unsent = clients.iter_mut().map(Client::push).sum::<usize>()
        && unsent < unsent_before
    {
        unsent_before = unsent;
        run.world.pass(Duration::from_micros(200));
    }
    run.assert_memory_is_bounded(REQUEST_BYTES as u64);
    clients
        .iter_mut()
        .for_each(|client| client.queue_bytes(end));
    run.world.run_until("the uploads", |_| {
        clients.iter_mut().map(Client::push).sum::<usize>() == 0
    });
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(run.world.reply(client), Value::NullBulk));
    assert_eq!(run.count("evicted_clients"), 0);
}

#[test]
fn writers_wait_at_the_wal_budget() {
    const WRITES: usize = 200;
    for (cores, head) in [
        (1, "SET k"),
        (1, "EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 k"),
        (4, "SET k"),
    ] {
        let network = SimOptions {
            delay_ns: 1_000..=20_000,
            ..SimOptions::default()
        };
        let recipe = Recipe {
            network,
            ..Recipe::new(1, cores)
        };
        let mut world = World::new(
            recipe
                .with_directory("/data")
                .set("durability", "periodic:1000")
                .set("maxmemory", "64mb"),
        );
        world.recover();
        world.net.disk(0).set_options(DiskOptions {
            latency_ns: 400_000_000..=400_000_000,
            ..DiskOptions::default()
        });
        let value = value(2);
        let mut request = Vec::new();
        put_request(
            &mut request,
            &head
                .split(' ')
                .map(str::as_bytes)
                .chain([&value[..]])
                .collect::<Vec<_>>(),
        );
        let mut client = world.client();
        let mut sent = 0;
        // A core keeps polling while forwarded requests wait for its WAL, so the clock must be
        // advanced explicitly.
        let step = |world: &mut World| {
            world.turn_all();
            world.net.advance(Duration::from_micros(100));
        };
        for _ in 0..3000 {
            if client.push() == 0 && sent < WRITES {
                client.queue_bytes(&request);
                sent += 1;
            }
            step(&mut world);
        }
        assert!(
            (20..WRITES * 3 / 4).contains(&sent),
            "{sent} writes on {cores} cores"
        );
        world.net.disk(0).set_options(DiskOptions::default());
        for _ in 0..5000 {
            client.pump();
            step(&mut world);
        }
        (0..sent).for_each(|_| assert_eq!(world.reply(&mut client).to_string(), "+OK"));
    }
}
