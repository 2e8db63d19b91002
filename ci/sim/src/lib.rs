//! Deterministic simulation of a whole server and its clients, with any number of workers on one
//! thread.
//!
//! Simulated time advances only when there is no work, so tests never sleep and a seed reproduces a
//! failure. A test drives the event loops with [`World::ask`], [`World::run_until`] or
//! [`World::pass`].

pub mod cold;
pub mod collections;
pub mod crash;
pub mod drift;
pub mod history;
pub mod model;
pub mod plan;
pub mod replica_set;
mod streams;
mod workload;

pub use wire::Value;

use base::slot_map::SlotMap;
use config::settings::{LOG_SEGMENT_BYTES_MIN, Settings};
use engine::mesh::channels::Mesh;
use engine::runtime::core::Core;
use engine::shared_state::SharedState;
use netio::sim::{ClientId, ClientView, Rng, Sim, SimNet, SimOptions};
use netio::{Kernel, Listen, Options};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use wire::{put_request, split_words};

/// The server's main address.
const MAIN: &str = "10.0.0.1:6379";
/// The first per-core port.
const CLUSTER_PORT_FIRST: u16 = 7000;
/// Passes over all cores after which a wait counts as stuck.
const PASSES_MAX: usize = 200_000;

/// The configuration of a simulated server.
pub struct Recipe {
    /// Seeds all delays, packet splits and other random choices.
    pub seed: u64,
    /// The number of cores.
    pub cores: u16,
    /// Whether each core also listens on its own port.
    pub cluster_ports: bool,
    /// Network delays and faults.
    pub network: SimOptions,
    /// The server's settings.
    pub settings: Settings,
}

impl Recipe {
    /// A server with `cores` cores and the default network faults.
    pub fn new(seed: u64, cores: u16) -> Recipe {
        let settings = Settings {
            memory_bytes_max: 1 << 30,
            ..Settings::default()
        };
        Recipe {
            seed,
            cores,
            cluster_ports: false,
            network: SimOptions::default(),
            settings,
        }
    }

    /// Changes a setting by its `CONFIG` name.
    pub fn set(mut self, name: &str, value: &str) -> Recipe {
        self.settings = self
            .settings
            .changed(&[(name.to_owned(), value.to_owned())])
            .expect("a valid setting");
        self
    }

    /// Enables persistence in this directory of the simulated disk, with the minimum WAL segment
    /// size.
    pub fn with_directory(mut self, path: &str) -> Recipe {
        self.settings.dir = Some(path.into());
        self.settings.log_segment_bytes = LOG_SEGMENT_BYTES_MIN;
        self
    }

    /// Makes each core also listen on its own port.
    pub fn with_cluster_ports(mut self) -> Recipe {
        self.cluster_ports = true;
        self
    }
}

/// A simulated server and its network, both determined by a seed.
pub struct World {
    /// The network and the clock.
    pub net: SimNet,
    /// The server's cores.
    pub cores: Vec<Core<Sim>>,
    /// Printed on failure, so that the run can be reproduced.
    pub seed: u64,
    /// The settings for the next start.
    settings: Settings,
    starts: u64,
    shared: Arc<SharedState>,
}

impl World {
    /// Starts a listening server without clients.
    pub fn new(recipe: Recipe) -> World {
        let Recipe {
            seed,
            cores,
            cluster_ports,
            network,
            mut settings,
        } = recipe;
        let net = SimNet::new(seed, network);
        settings.cluster_port_first = cluster_ports.then_some(CLUSTER_PORT_FIRST);
        let (cores, shared) = open_cores(
            &net,
            cores,
            settings.clone(),
            Options::default(),
            seed ^ 0x5eed,
        );
        World {
            net,
            cores,
            seed,
            settings,
            starts: 1,
            shared,
        }
    }

    /// Kills the server and restarts it on the same disk with `cores` cores. All connections are
    /// lost.
    pub fn restart(&mut self, cores: u16) {
        self.cores.clear();
        self.starts += 1;
        (self.cores, self.shared) = open_cores(
            &self.net,
            cores,
            self.settings.clone(),
            Options::default(),
            self.seed ^ 0x5eed ^ self.starts << 32,
        );
    }

    /// Runs until recovery has finished, and panics if it fails.
    #[track_caller]
    pub fn recover(&mut self) {
        let shared = self.shared.clone();
        self.run_until("recovery", |_| {
            shared.loading.is_over() || shared.loading.refusal().is_some()
        });
        assert_eq!(shared.loading.refusal(), None, "seed {}", self.seed);
        self.turn_all();
    }

    /// Cuts the power, then restarts on `cores` cores and recovers.
    #[track_caller]
    pub fn power_cycle(&mut self, cores: u16) {
        self.cores.clear();
        self.net.disk(0).lose_power();
        self.restart(cores);
        self.recover();
    }

    /// The settings for the next start.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    /// Connects to the main port. A random core accepts the connection.
    pub fn client(&self) -> Client {
        self.client_at(MAIN.parse().expect("an address"))
    }

    /// Connects to a core's own port.
    pub fn client_of_core(&self, core: u16) -> Client {
        self.client_of_port(CLUSTER_PORT_FIRST + core)
    }

    /// Connects to a port on which the server may be listening.
    pub fn client_of_port(&self, port: u16) -> Client {
        let mut at: SocketAddr = MAIN.parse().expect("an address");
        at.set_port(port);
        self.client_at(at)
    }

    /// Connects as the server's gateway, through the internal socket in [`Settings::door`].
    ///
    /// # Panics
    /// If no gateway socket is configured.
    pub fn gateway(&mut self) -> Client {
        let gateway = self
            .settings
            .door
            .clone()
            .expect("a gateway socket is configured");
        let mut client = Client::of(&self.net, self.net.connect_unix(&gateway.socket));
        assert_eq!(
            self.ask(&mut client, &format!("GATEWAY OPEN {}", gateway.secret()))
                .to_string(),
            "+OK"
        );
        client
    }

    fn client_at(&self, at: SocketAddr) -> Client {
        Client::connect(&self.net, at)
    }

    /// Sends a command line and waits for its reply.
    #[track_caller]
    pub fn ask(&mut self, client: &mut Client, line: &str) -> Value {
        client.send(line);
        self.reply(client)
    }

    /// Waits for the next reply.
    #[track_caller]
    pub fn reply(&mut self, client: &mut Client) -> Value {
        let mut found = None;
        self.run_until("a reply", |_| {
            client.pump();
            found = client.take_reply();
            found.is_some()
        });
        found.expect("the wait ends only with a reply")
    }

    /// Waits until the server has closed the connection. Earlier replies can still be read.
    #[track_caller]
    pub fn closed(&mut self, client: &mut Client) {
        self.run_until("a closed connection", |_| {
            client.pump();
            client.is_closed()
        });
    }

    /// Runs all cores until `done` returns true, advancing time whenever they are idle.
    #[track_caller]
    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&SimNet) -> bool) {
        for _ in 0..PASSES_MAX {
            if done(&self.net) {
                return;
            }
            self.turn_all();
            if !self.net.busy() {
                self.net.advance_to_next_event();
            }
        }
        panic!("stuck waiting for {what}; seed {}", self.seed);
    }

    /// Runs the server for `duration` of simulated time.
    pub fn pass(&mut self, duration: Duration) {
        let until = self.net.now().monotonic.0 + duration.as_nanos() as u64;
        while self.net.now().monotonic.0 < until {
            self.turn_all();
            if !self.net.busy() {
                self.net.advance_to_next_event();
            }
        }
        self.turn_all();
    }

    /// Runs one event-loop iteration on every core.
    pub fn turn_all(&mut self) {
        for core in &mut self.cores {
            let wait = core.wait();
            core.turn(wait)
                .expect("a simulated iteration does not fail");
        }
    }
}

/// Creates the cores of one server and makes them listen.
fn open_cores(
    net: &SimNet,
    cores: u16,
    mut settings: Settings,
    options: Options,
    seed: u64,
) -> (Vec<Core<Sim>>, Arc<SharedState>) {
    let placement = SlotMap::new(cores);
    let main: SocketAddr = MAIN.parse().expect("an address");
    settings.listens = vec![Listen::Tcp(main)];
    settings.port = main.port();
    settings.bind = vec![main.ip().to_string()];
    settings.cpus = (0..usize::from(cores)).collect();
    cold::configure(&mut settings);
    let settings = Arc::new(settings);
    let now = net.now();
    let mut rng = Rng::new(seed);
    let shared = Arc::new(SharedState::new(placement, now.wall, now.monotonic, || {
        rng.bits()
    }));
    let kernels: Vec<Sim> = placement
        .cores()
        .map(|_| net.kernel(options.clone()))
        .collect();
    let wakers: Vec<_> = kernels.iter().map(Kernel::waker).collect();
    let cores = placement
        .cores()
        .zip(kernels)
        .zip(Mesh::all(placement))
        .map(|((id, kernel), mut peers)| {
            peers.set_wakers(&wakers);
            let mut core = Core::new(
                id,
                placement,
                kernel,
                settings.clone(),
                shared.clone(),
                peers,
            );
            core.listen().expect("the simulated ports are free");
            core
        })
        .collect();
    (cores, shared)
}

/// A client connection with its send and receive buffers.
pub struct Client {
    net: SimNet,
    id: ClientId,
    unsent: Vec<u8>,
    received: Vec<u8>,
    /// The length of `received` when it last held only part of a reply. Parsing it again can wait
    /// until that changes.
    partial_bytes: usize,
}

impl Client {
    /// Starts connecting to `at`.
    fn connect(net: &SimNet, at: SocketAddr) -> Client {
        Client::of(net, net.connect(at))
    }

    fn of(net: &SimNet, id: ClientId) -> Client {
        Client {
            net: net.clone(),
            id,
            unsent: Vec::new(),
            received: Vec::new(),
            partial_bytes: 0,
        }
    }

    /// Sends a command line of space-separated arguments, quoted where needed.
    pub fn send(&mut self, line: &str) {
        let args = split_words(line.as_bytes()).expect("balanced quotes");
        let args: Vec<&[u8]> = args.iter().map(|arg| &**arg).collect();
        self.send_words(&args);
    }

    /// Sends a command given as separate arguments.
    pub fn send_words(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        put_request(&mut bytes, args);
        self.send_bytes(&bytes);
    }

    /// Sends raw bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.unsent.extend_from_slice(bytes);
        self.pump();
    }

    /// Queues bytes that [`Client::push`] sends.
    pub fn queue_bytes(&mut self, bytes: &[u8]) {
        self.unsent.extend_from_slice(bytes);
    }

    /// Sends as much as the socket accepts, without reading. Returns the number of unsent bytes.
    pub fn push(&mut self) -> usize {
        let sent = self.net.client_send(self.id, &self.unsent);
        self.unsent.drain(..sent);
        self.unsent.len()
    }

    /// Sends as much as the socket accepts, and reads what has arrived.
    pub fn pump(&mut self) {
        self.push();
        self.received.extend(self.net.client_received(self.id));
    }

    /// Takes the next reply, if it has arrived completely.
    pub fn take_reply(&mut self) -> Option<Value> {
        if self.received.len() == self.partial_bytes {
            return None;
        }
        self.partial_bytes = self.received.len();
        let (value, length) =
            Value::take(&self.received).unwrap_or_else(|garbled| panic!("{garbled}"))?;
        self.received.drain(..length);
        self.partial_bytes = 0;
        Some(value)
    }

    /// Takes all received bytes without parsing them.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        self.partial_bytes = 0;
        std::mem::take(&mut self.received)
    }

    /// Whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.net.client_view(self.id) != ClientView::Open
    }

    /// Half-closes the connection. Replies can still arrive.
    pub fn finish(&mut self) {
        self.net.client_finish(self.id);
    }

    /// Closes the connection.
    pub fn close(self) {
        self.net.client_close(self.id);
    }
}

/// Runs a script on servers with one, two and three cores, with different seeds. See [`play`].
#[track_caller]
pub fn check(script: &str) {
    for (seed, cores) in [(1, 1), (2, 3), (3, 3), (4, 2)] {
        play(&mut World::new(Recipe::new(seed, cores)), script);
    }
}

/// Runs a script of `CLIENT> COMMAND` lines, each followed by `= REPLY`.
///
/// A client connects when it is first named, and `CLIENT@N>` connects to core N's own port. `…` in
/// a reply is a wildcard. A bare `=` expects no reply, and `= CLOSED` expects the connection to
/// close.
#[track_caller]
pub fn play(world: &mut World, script: &str) {
    let mut clients: Vec<(String, Client)> = Vec::new();
    let mut current = 0;
    let lines = script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut last = "";
    for line in lines {
        if let Some(expected) = line.strip_prefix('=') {
            let expected = expected.trim();
            let client = &mut clients[current].1;
            match expected {
                "" => {
                    // Any reply to the last command would arrive before this one's.
                    client.send("ECHO nothing-before-this");
                    assert_eq!(
                        world.reply(client).to_string(),
                        "\"nothing-before-this\"",
                        "{last}; seed {}",
                        world.seed
                    );
                }
                "CLOSED" => world.closed(client),
                _ => {
                    let got = world.reply(client).to_string();
                    assert!(
                        matches_pattern(expected, got.trim_end()),
                        "{last}\n  expected {expected}\n       got {got}\n  seed {}",
                        world.seed
                    );
                }
            }
            continue;
        }
        let (name, command) = line.split_once("> ").expect("CLIENT> COMMAND");
        current = match clients.iter().position(|(known, _)| known == name) {
            Some(index) => index,
            None => {
                let client = match name.split_once('@') {
                    Some((_, core)) => world.client_of_core(core.parse().expect("a core's number")),
                    None => world.client(),
                };
                clients.push((name.to_owned(), client));
                clients.len() - 1
            }
        };
        clients[current].1.send(command);
        last = line;
    }
}

/// Whether `got` matches `expected`, in which `…` is a wildcard.
fn matches_pattern(expected: &str, got: &str) -> bool {
    let parts: Vec<&str> = expected.split('…').collect();
    let [first, middle @ .., last] = &parts[..] else {
        return expected == got;
    };
    let Some(mut rest) = got.strip_prefix(first) else {
        return false;
    };
    for part in middle {
        match rest.find(part) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}
