//! Limits on client resources: input that arrives faster than it is executed, unread output, and
//! the number of connections.

mod large_writes;
mod memory_limits;
mod repetition;

use netio::sim::SimOptions;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// The most input that can still arrive in the iteration that pauses receiving.
const RECEIVE_BUFFER_BYTES: u64 = 16 * 1024;

/// The memory that a client's input occupies on the server.
#[derive(Debug)]
struct InputUsage {
    /// Bytes received but not yet executed.
    input_bytes: u64,
    /// Allocated bytes, including spare capacity.
    input_capacity_bytes: u64,
}

impl InputUsage {
    /// Whether at most `buffered_max` bytes are buffered, allowing for one more receive and for
    /// capacity doubling.
    fn is_within(&self, buffered_max: u64) -> bool {
        self.input_bytes <= buffered_max + RECEIVE_BUFFER_BYTES
            && self.input_capacity_bytes <= 2 * (buffered_max + RECEIVE_BUFFER_BYTES)
    }
}

/// The input buffer usage of every client except `admin`, from `CLIENT LIST`.
fn input_usage(world: &mut World, admin: &mut Client) -> Vec<InputUsage> {
    let own = world.ask(admin, "CLIENT ID").integer();
    let list = world.ask(admin, "CLIENT LIST").text();
    let number = |line: &str, name: &str| -> u64 {
        let word = line
            .split(' ')
            .find_map(|word| word.strip_prefix(name))
            .expect("every client has this field");
        word.parse().expect("a number")
    };
    list.lines()
        .filter(|line| !line.starts_with(&format!("id={own} ")))
        .map(|line| {
            let input_bytes = number(line, "qbuf=");
            let free = number(line, "qbuf-free=");
            InputUsage {
                input_bytes,
                input_capacity_bytes: input_bytes + free,
            }
        })
        .collect()
}

#[test]
fn monitor_does_not_show_earlier_commands() {
    for cores in [1, 2] {
        let mut world = World::new(Recipe::new(1, cores));
        let mut first = world.client();
        let mut second = world.client();
        let mut other = world.client();
        assert_eq!(world.ask(&mut first, "MONITOR").to_string(), "+OK");
        second.send_bytes(b"SET k v\r\nSET k w\r\nMONITOR\r\n");
        for _ in 0..3 {
            assert_eq!(world.reply(&mut second).to_string(), "+OK");
        }
        world.ask(&mut other, "GET k");
        assert!(
            world.reply(&mut second).text().ends_with("\"GET\" \"k\""),
            "{cores} cores"
        );
        assert!(
            world
                .reply(&mut first)
                .text()
                .ends_with("\"SET\" \"k\" \"v\"")
        );
    }
}

#[test]
fn unauthenticated_flood_has_bounded_input_buffers() {
    let mut world = World::new(Recipe::new(51, 1).set("requirepass", "sesame"));
    let mut admin = world.client();
    assert_eq!(world.ask(&mut admin, "AUTH sesame").to_string(), "+OK");
    let mut unauthenticated: Vec<Client> = (0..5).map(|_| world.client()).collect();
    for flooder in &mut unauthenticated {
        flooder.queue_bytes(&b"GET x\r\n".repeat(100_000));
    }
    for _ in 0..200 {
        for flooder in &mut unauthenticated {
            flooder.push();
        }
        let usages = input_usage(&mut world, &mut admin);
        assert!(
            usages.iter().all(|usage| usage.is_within(32 * 1024)),
            "{usages:?}"
        );
    }
    for flooder in &mut unauthenticated {
        assert!(flooder.push() > 0, "the server accepted the whole flood");
    }
}

#[test]
fn fast_sender_is_paused_without_losing_requests() {
    const COUNT: usize = 50_000;
    // With low latency, more input arrives per iteration than the server can execute.
    let network = SimOptions {
        delay_ns: 100..=1_000,
        ..SimOptions::default()
    };
    let mut world = World::new(Recipe {
        network,
        ..Recipe::new(52, 1)
    });
    let mut admin = world.client();
    let mut streamer = world.client();
    // One batch executes a thousand lines, including empty ones, and one receive buffer holds
    // several thousand.
    streamer.queue_bytes(&b"\r\n\r\n\r\n\r\n\r\n\r\n\r\n\r\n\r\nPING\r\n".repeat(COUNT));
    let mut replies = 0;
    let mut peak = 0;
    while replies < COUNT * b"+PONG\r\n".len() {
        streamer.pump();
        let received = streamer.take_bytes();
        assert!(
            received
                .iter()
                .enumerate()
                .all(|(index, byte)| *byte == b"+PONG\r\n"[(replies + index) % 7]),
            "a reply is corrupt"
        );
        replies += received.len();
        for usage in input_usage(&mut world, &mut admin) {
            assert!(usage.is_within(256 * 1024), "{usage:?}");
            peak = peak.max(usage.input_bytes);
        }
    }
    assert!(
        peak + RECEIVE_BUFFER_BYTES > 256 * 1024,
        "the limit was never reached: the peak was {peak} bytes"
    );
    assert_eq!(world.ask(&mut streamer, "PING").to_string(), "+PONG");
}

#[test]
fn long_pipeline_can_be_sent_before_reading() {
    const COUNT: usize = 60_000;
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(53, cores));
        let mut writer = world.client();
        writer.queue_bytes(&b"SET key a-value-of-some-length\r\n".repeat(COUNT));
        let is_sent = (0..1000).any(|_| {
            world.pass(Duration::from_millis(10));
            writer.push() == 0
        });
        assert!(is_sent, "{cores} cores: both sides wait for each other");
        let mut replies = 0;
        while replies < COUNT * b"+OK\r\n".len() {
            world.pass(Duration::from_millis(1));
            writer.pump();
            replies += writer.take_bytes().len();
        }
        assert_eq!(world.ask(&mut writer, "PING").to_string(), "+PONG");
    }
}

#[test]
fn unread_output_is_bounded() {
    const BOUND: usize = 12 << 20;
    let mut world = World::new(Recipe::new(54, 1));
    let mut admin = world.client();
    let mut slow = world.client();
    world.ask(&mut admin, &format!("SET large {}", "x".repeat(500_000)));
    slow.queue_bytes(&b"GET large\r\n".repeat(100));
    assert_eq!(slow.push(), 0);
    world.pass(Duration::from_secs(2));
    let list = world.ask(&mut admin, "CLIENT LIST").text();
    let buffered = list
        .lines()
        .filter_map(|line| {
            line.split(' ')
                .find_map(|word| word.strip_prefix("omem=")?.parse::<usize>().ok())
        })
        .max();
    let buffered = buffered.expect("there are clients");
    assert!((BOUND..BOUND + 1_000_000).contains(&buffered), "{buffered}");
    for _ in 0..100 {
        assert_eq!(world.reply(&mut slow).text().len(), 500_000);
    }
}

/// A numeric `INFO` field.
fn info(world: &mut World, admin: &mut Client, name: &str) -> u64 {
    let text = world.ask(admin, "INFO everything").text();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name}:")))
        .unwrap_or_else(|| panic!("no {name} in {text}"));
    line.trim_end().parse().expect("a number")
}

/// A `MONITOR` client that reads everything, one that reads nothing, and a worker whose commands
/// produce 40 KB lines.
struct Monitored {
    world: World,
    fast: Client,
    slow: Client,
    worker: Client,
}

impl Monitored {
    fn new(recipe: Recipe) -> Monitored {
        let mut world = World::new(recipe);
        let mut fast = world.client();
        let mut slow = world.client();
        let worker = world.client();
        for monitor in [&mut fast, &mut slow] {
            assert_eq!(world.ask(monitor, "MONITOR").to_string(), "+OK");
        }
        Monitored {
            world,
            fast,
            slow,
            worker,
        }
    }

    /// Runs one command. Returns the size of the largest output buffer, normally the slow
    /// monitor's.
    fn work(&mut self) -> usize {
        let Monitored {
            world,
            fast,
            worker,
            ..
        } = self;
        // Each of these bytes is escaped to four.
        worker.send_words(&[b"GET", &[1; 10_000]]);
        assert_eq!(world.reply(worker).to_string(), "nil");
        assert!(world.reply(fast).text().len() > 40_000);
        let list = world.ask(worker, "CLIENT LIST").text();
        let buffered = list
            .lines()
            .filter_map(|line| line.split(' ').find_map(|word| word.strip_prefix("omem=")));
        buffered
            .map(|bytes| bytes.parse().expect("a number"))
            .max()
            .expect("there are clients")
    }
}

#[test]
fn slow_monitor_is_closed_at_its_hard_limit() {
    for (seed, cores) in [(53, 1), (54, 3)] {
        let mut monitored = Monitored::new(
            Recipe::new(seed, cores).set("client-output-buffer-limit", "replica 1mb 0 0"),
        );
        let buffered: Vec<usize> = (0..60).map(|_| monitored.work()).collect();
        let peak = *buffered.iter().max().expect("there are samples");
        assert!(
            (900_000..=1 << 20).contains(&peak),
            "{peak} bytes buffered; seed {seed}"
        );
        assert!(
            buffered.last().is_some_and(|last| *last < 100_000),
            "{buffered:?}; seed {seed}"
        );
        let Monitored {
            mut world,
            mut fast,
            mut slow,
            mut worker,
        } = monitored;
        assert_eq!(
            info(&mut world, &mut worker, "clients_closed_over_limit"),
            1
        );
        assert_eq!(info(&mut world, &mut worker, "clients_monitoring"), 1);
        world.closed(&mut slow);
        for expected in ["INFO", "INFO"] {
            assert!(
                world
                    .reply(&mut fast)
                    .text()
                    .contains(&format!("] \"{expected}\""))
            );
        }
        assert_eq!(world.ask(&mut fast, "RESET").to_string(), "+RESET");
    }
}

#[test]
fn monitor_is_closed_after_its_soft_limit_period() {
    let mut monitored =
        Monitored::new(Recipe::new(55, 3).set("client-output-buffer-limit", "replica 0 200kb 5"));
    for _ in 0..10 {
        monitored.work();
    }
    monitored.world.pass(Duration::from_secs(4));
    assert!(
        monitored.work() > 200 << 10,
        "the grace period has not ended"
    );
    monitored.world.pass(Duration::from_secs(4));
    assert!(monitored.work() < 100_000, "the grace period has ended");
    let Monitored {
        mut world,
        mut slow,
        mut worker,
        ..
    } = monitored;
    assert_eq!(
        info(&mut world, &mut worker, "clients_closed_over_limit"),
        1
    );
    world.closed(&mut slow);
}

#[test]
fn excess_monitor_lines_are_dropped_and_counted() {
    const PINGS: usize = 50;
    let mut world = World::new(Recipe::new(56, 1));
    let mut monitor = world.client();
    let mut worker = world.client();
    assert_eq!(world.ask(&mut monitor, "MONITOR").to_string(), "+OK");
    // The first command's line exceeds the budget of one iteration. It is shown in full, and the
    // rest of that iteration's lines are dropped.
    let mut bytes = b"*41\r\n$4\r\nMGET\r\n".to_vec();
    for _ in 0..40 {
        bytes.extend_from_slice(b"$8000\r\n");
        bytes.resize(bytes.len() + 8_000, 1);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes.extend_from_slice(&b"*1\r\n$4\r\nPING\r\n".repeat(PINGS));
    worker.send_bytes(&bytes);
    assert_eq!(world.reply(&mut worker).parts().len(), 40);
    for _ in 0..PINGS {
        assert_eq!(world.reply(&mut worker).to_string(), "+PONG");
    }
    assert!(world.reply(&mut monitor).text().len() > 40 * 4 * 8_000);
    let dropped = info(&mut world, &mut worker, "monitor_lines_dropped");
    assert!(
        dropped > 0,
        "the commands did not arrive in the same iteration"
    );
    for _ in dropped..PINGS as u64 {
        assert!(world.reply(&mut monitor).text().ends_with("] \"PING\""));
    }
    world.ask(&mut worker, "ECHO later");
    let next = std::iter::repeat_with(|| world.reply(&mut monitor).text())
        .find(|line| !line.contains("\"INFO\""));
    assert!(
        next.is_some_and(|line| line.ends_with("\"ECHO\" \"later\"")),
        "later ones are shown again"
    );
}

#[test]
fn backpressure_applies_to_monitored_clients() {
    let Monitored {
        mut world,
        fast: _fast,
        slow: _slow,
        mut worker,
    } = Monitored::new(Recipe::new(56, 3));
    // For at least two of the three keys, all requests go to one core that is not the client's.
    for number in 0..3 {
        for _ in 0..2_000 {
            worker.send(&format!("GET k:{number}"));
        }
    }
    (0..6_000).for_each(|_| assert_eq!(world.reply(&mut worker).to_string(), "nil"));
    assert!(info(&mut world, &mut worker, "mesh_pushbacks") > 0);
}

#[test]
fn maxclients_rejects_connections_until_slots_free_up() {
    for (seed, cores) in [(57, 1), (58, 3)] {
        let mut recipe = Recipe::new(seed, cores).set("maxclients", "5");
        // A real socket with an empty buffer accepts such a short line whole. The simulated one may
        // not, and the server does not retry.
        recipe.network.short_one_in = 0;
        let mut world = World::new(recipe);
        let mut inside: Vec<Client> = (0..5).map(|_| world.client()).collect();
        for client in &mut inside {
            assert_eq!(world.ask(client, "PING").to_string(), "+PONG");
        }
        for _ in 0..3 {
            let mut refused = world.client();
            assert_eq!(
                world.reply(&mut refused).to_string(),
                "-ERR max number of clients reached"
            );
            world.closed(&mut refused);
        }
        assert_eq!(info(&mut world, &mut inside[0], "rejected_connections"), 3);
        assert_eq!(info(&mut world, &mut inside[0], "connected_clients"), 5);
        assert_eq!(
            world
                .ask(&mut inside[0], "CONFIG SET maxclients 2")
                .to_string(),
            "+OK"
        );
        for client in &mut inside {
            assert_eq!(
                world.ask(client, "PING").to_string(),
                "+PONG",
                "existing clients stay connected"
            );
        }
        for client in inside.drain(1..) {
            client.close();
        }
        world.pass(Duration::from_millis(10));
        let mut late = world.client();
        assert_eq!(
            world.ask(&mut late, "PING").to_string(),
            "+PONG",
            "a slot is free again; seed {seed}"
        );
        let mut refused = world.client();
        assert_eq!(
            world.reply(&mut refused).to_string(),
            "-ERR max number of clients reached"
        );
    }
}

#[test]
fn oversized_reply_closes_the_client_before_sending() {
    for (seed, cores) in [(61, 1), (62, 3)] {
        let mut world = World::new(
            Recipe::new(seed, cores).set("client-output-buffer-limit", "normal 100000 0 0"),
        );
        let mut admin = world.client();
        let mut greedy = world.client();
        let mut modest = world.client();
        world.ask(&mut admin, &format!("SET large {}", "x".repeat(60_000)));
        assert_eq!(world.ask(&mut modest, "GET large").text().len(), 60_000);
        // A transaction has a single reply: it executes completely, but none of the reply is sent.
        for line in ["MULTI", "SET before 1", "MGET large large", "SET after 2"] {
            world.ask(&mut greedy, line);
        }
        greedy.send("EXEC");
        world.closed(&mut greedy);
        assert!(greedy.take_bytes().is_empty(), "seed {seed}");
        assert_eq!(
            world.ask(&mut admin, "MGET before after").to_string(),
            "[\"1\" \"2\"]"
        );
        assert_eq!(
            info(
                &mut world,
                &mut admin,
                "client_output_buffer_limit_disconnections"
            ),
            1
        );
        assert_eq!(
            world
                .ask(
                    &mut admin,
                    "CONFIG SET client-output-buffer-limit \"normal 0 0 0\""
                )
                .to_string(),
            "+OK"
        );
        assert_eq!(
            world
                .ask(&mut modest, "MGET large large large")
                .parts()
                .len(),
            3
        );
    }
}

#[test]
fn normal_client_has_a_soft_limit_grace_period() {
    let mut world =
        World::new(Recipe::new(63, 1).set("client-output-buffer-limit", "normal 0 100000 5"));
    let mut admin = world.client();
    let mut slow = world.client();
    world.ask(&mut admin, &format!("SET large {}", "x".repeat(1_000_000)));
    slow.queue_bytes(&b"GET large\r\n".repeat(10));
    slow.push();
    world.pass(Duration::from_secs(4));
    assert!(!slow.is_closed());
    world.pass(Duration::from_secs(4));
    // If the client were still connected, reading now would bring it below the limit.
    world.closed(&mut slow);
}

/// Connects one client per size, each of which sends that many bytes of an incomplete request.
fn clients_with_partial_requests(world: &mut World, sizes: &[usize]) -> Vec<Client> {
    let clients = sizes.iter().map(|size| {
        let mut client = world.client();
        client.send_bytes(format!("*2\r\n${}\r\n{}", 2 * size, "x".repeat(*size)).as_bytes());
        world.run_until("all bytes to be sent", |_| client.push() == 0);
        client
    });
    clients.collect()
}

#[test]
fn maxmemory_clients_evicts_the_largest_first() {
    for (seed, cores) in [(64, 1), (65, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut admin = world.client();
        assert_eq!(
            world.ask(&mut admin, "CLIENT NO-EVICT ON").to_string(),
            "+OK"
        );
        // A buffer's capacity is up to twice its length.
        let sizes = [60_000, 500_000, 200_000, 3_000_000, 60_000];
        let mut clients = clients_with_partial_requests(&mut world, &sizes);
        world.pass(Duration::from_millis(200));
        assert_eq!(
            world
                .ask(&mut admin, "CONFIG SET maxmemory-clients 3000000")
                .to_string(),
            "+OK"
        );
        world.pass(Duration::from_millis(200));
        let closed: Vec<bool> = clients.iter().map(Client::is_closed).collect();
        assert_eq!(closed, [false, false, false, true, false], "seed {seed}");
        // A client with `NO-EVICT` is skipped.
        let mut exempt = world.client();
        assert_eq!(
            world.ask(&mut exempt, "CLIENT NO-EVICT ON").to_string(),
            "+OK"
        );
        exempt.send_bytes(format!("*2\r\n$9000000\r\n{}", "x".repeat(2_900_000)).as_bytes());
        world.run_until("all bytes to be sent", |_| exempt.push() == 0);
        world.pass(Duration::from_millis(200));
        assert!(
            !exempt.is_closed() && clients.remove(1).is_closed(),
            "seed {seed}"
        );
        assert!(info(&mut world, &mut admin, "evicted_clients") >= 2);
        assert_eq!(
            world
                .ask(&mut admin, "CONFIG GET maxmemory-clients")
                .to_string(),
            "[\"maxmemory-clients\" \"3000000\"]"
        );
    }
}
