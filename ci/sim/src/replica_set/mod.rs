//! Simulates a replica set: production cores and replication shards on machines with separate
//! clocks and disks.
//!
//! A seed injects faults under a client workload, then ends them. The replica set must recover with
//! all its members and equal digests, and the clients' history must be linearizable.

pub mod asynchronous;
mod clients;
mod differences;
mod faults;
pub mod fills;
pub mod linearizability;
pub mod liveness;
mod network;
mod platform;
mod process;
pub mod sharding;
mod tunnel;

use crate::MAIN;
use clients::{History, Mix, Session};
use config::keyring::Keyring;
use config::replica_set::ReadMode;
use config::settings::Settings;
use netio::Listen;
use netio::sim::{DiskOptions, Rng, SimDisk};
use network::Network;
use platform::peer_address;
use process::Process;
use replication::{
    AdminReply, AdminRequest, Config, Health, InjectedBug, Limits, PeerSource, Role, Status,
    StreamBug, Timeouts,
};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tracing_subscriber::filter::LevelFilter;

const MS: u64 = 1_000_000;
const HOUR_MS: i64 = 3_600_000;
/// The least time between steps.
const STEP_NS: u64 = 50_000;
const DELAY_NS_MAX: u64 = MS / 2;
const BURST_INTERVAL_NS: u64 = 40 * MS;
/// New nodes listen for about this long before they found a replica set.
const LISTEN_NS: u64 = 500 * MS;
const FAULTS_PER_SEED: usize = 9;
const VERIFICATIONS_PER_SEED: usize = 20;
/// How long the replica set may take to recover once the faults have ended.
const RECOVERY_NS_MAX: u64 = 20_000 * MS;

/// Which faults a seed injects.
#[derive(Clone, Copy, Debug)]
pub enum Scenario {
    /// Any, at any time.
    Random,
    /// The leader is cut off once, for long enough to be replaced. This finds the injected bugs
    /// quickly.
    LostLeader,
}

/// Totals over the seeds that ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Operations that got a reply other than a refusal.
    pub replies: u64,
    /// Terms in which a leader served.
    pub leaders: u64,
    /// Processes that ended before their seed did.
    pub crashes: u64,
    /// Demotions with uncommitted writes.
    pub reloads: u64,
    /// Snapshots received from a leader.
    pub snapshot_transfers: u64,
    /// Nodes that rejoined with an empty disk.
    pub replaced_nodes: u64,
    /// Scheduler steps, which differ if two runs diverge.
    pub steps: u64,
}

struct Node {
    config: Config,
    disk: SimDisk,
    process: Option<Process>,
    start_ns: u64,
    sessions: [Session; 3],
    /// The disk has been set to return errors during this run.
    may_fail: bool,
}

impl Node {
    fn next_event_ns(&self) -> u64 {
        let Some(process) = &self.process else {
            return self.start_ns;
        };
        self.sessions
            .iter()
            .map(|session| session.next_ns)
            .fold(process.next_event_ns(), u64::min)
    }
}

struct World {
    seed: u64,
    rng: Rng,
    network: Rc<Network>,
    settings: Settings,
    is_strict: bool,
    /// For measurements: every node has two cores and the default Raft settings.
    is_uniform: bool,
    /// See [`Process::preempt_one_in`].
    preempt_one_in: u32,
    /// The first nodes run in [`Process::measured_step`].
    measured_nodes: usize,
    stream_bug: Option<StreamBug>,
    nodes: Vec<Node>,
    has_lost_member: bool,
    has_saved: bool,
    /// How far each node's system clock is off, if it is.
    clock_errors_ms: BTreeMap<usize, i64>,
    history: History,
    verifications: (mpsc::Sender<AdminReply>, mpsc::Receiver<AdminReply>),
    trace: Vec<String>,
    report: Report,
}

/// Runs one seed and adds to `report`. An error describes the violation and the faults before it.
pub fn run(
    seed: u64,
    scenario: Scenario,
    bug: Option<InjectedBug>,
    report: &mut Report,
) -> Result<(), String> {
    run_world(seed, bug, report, |world| world.run_scenario(scenario))
}

/// Runs one seed that compares the members' digests repeatedly, under heavy load and with cores
/// that are often preempted.
pub fn run_verifications(seed: u64, report: &mut Report) -> Result<(), String> {
    run_world(seed, None, report, |world| {
        world.preempt_one_in = 3;
        world.run_until(LISTEN_NS + 600 * MS)?;
        world.history.is_busy = true;
        for _ in 0..VERIFICATIONS_PER_SEED {
            world
                .leader()
                .into_iter()
                .for_each(|leader| world.verify(leader));
            world.run_until(world.network.now_ns() + 50 * MS)?;
            world.check_digests()?;
        }
        world.history.is_busy = false;
        Ok(())
    })
}

fn run_world(
    seed: u64,
    bug: Option<InjectedBug>,
    report: &mut Report,
    faults: impl FnOnce(&mut World) -> Result<(), String>,
) -> Result<(), String> {
    let mut world = World::new(seed, bug, *report);
    let result = catch_unwind(AssertUnwindSafe(|| {
        faults(&mut world).and_then(|()| world.finish())
    }))
    .unwrap_or_else(|_| Err("panicked".into()));
    let result =
        result.map_err(|why| format!("COREWHEEL_SIM_SEED={seed}: {why}\n{}", world.describe()));
    (0..world.nodes.len()).for_each(|node| world.stop(node));
    *report = world.report;
    result
}

fn node_config(node: usize, founders: usize, total: usize, rng: &mut Rng) -> Config {
    let mut config = Config::new("/data".into(), 1, peer_address(node));
    let ms = Duration::from_millis;
    config.discovery.sources = (0..founders)
        .map(peer_address)
        .map(PeerSource::Address)
        .collect();
    config.discovery.join_only = node >= founders;
    config.node.permanent_learner = node == 3 && total == 4 && rng.one_in(2);
    config.node.priority += u32::from(rng.one_in(8));
    config.timeouts = Timeouts {
        heartbeat: ms(50),
        election: ms(if rng.one_in(8) { 400 } else { 200 }),
        suspect: ms(800),
        dead: ms(1500),
    };
    config.limits = Limits {
        fragment_bytes: 256 << rng.below(6),
        segment_bytes: 16 << 10 << rng.below(3),
        cache_bytes: 1 << rng.below(20),
        apply_window_bytes: 1 << rng.below(20),
        snapshot_after_bytes: 8 << 10 << rng.below(5),
        catch_up_bytes: rng.below(2) << 15,
    };
    config
}

/// Prints the nodes' logs if `COREWHEEL_SIM_LOG` names a level.
fn enable_logs() {
    let Ok(level) = std::env::var("COREWHEEL_SIM_LOG") else {
        return;
    };
    let level: LevelFilter = level
        .parse()
        .unwrap_or_else(|_| panic!("COREWHEEL_SIM_LOG={level} is not a log level"));
    // Only the first world of a process installs the subscriber.
    let _ = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_ansi(false)
        .without_time()
        .with_test_writer()
        .try_init();
}

impl World {
    /// All disks have one alignment, because a received snapshot is written without padding.
    fn empty_disk(&mut self) -> SimDisk {
        SimDisk::new(self.rng.bits(), DiskOptions::default()).with_alignment(self.seed)
    }

    fn new(seed: u64, bug: Option<InjectedBug>, report: Report) -> World {
        enable_logs();
        let mut rng = Rng::new(seed);
        let (founders, total) = [
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 4),
            (3, 5),
            (5, 5),
        ][rng.below(8) as usize];
        let is_strict = !rng.one_in(8);
        let options = [
            (
                "durability",
                if is_strict {
                    "batch"
                } else {
                    ["periodic:100", "every:4"][rng.below(2) as usize]
                },
            ),
            (
                "log-compression",
                if rng.one_in(4) { "lz4" } else { "none" },
            ),
        ];
        let listens = vec![Listen::Tcp(MAIN.parse().expect("an address"))];
        let settings = Settings {
            memory_bytes_max: 1 << 30,
            db_count: 4,
            dir: Some("/data".into()),
            listens,
            ..Settings::default()
        };
        let mut settings = settings
            .changed(&options.map(|(name, value)| (name.into(), value.into())))
            .expect("valid settings");
        crate::cold::configure(&mut settings);
        if rng.one_in(4) {
            settings.peers.read_mode = ReadMode::ReadIndex;
        }
        let read_mode = settings.peers.read_mode;
        settings.peers.listen = "10.0.0.1:7379".into();
        let has_secret = rng.one_in(4);
        if has_secret {
            settings.keys = Keyring::parse(&format!("1 {:064x}\n", 1)).expect("a numbered key");
        }
        let nodes = (0..total).map(|node| Node {
            config: Config {
                secrets: has_secret.then(|| Arc::new([1_u8; 32]) as _),
                injected_bug: bug,
                ..node_config(node, founders, total, &mut rng)
            },
            disk: SimDisk::new(rng.bits(), DiskOptions::default()).with_alignment(seed),
            process: None,
            start_ns: rng.below(if node < founders { 20 } else { 1500 } * MS),
            sessions: [Mix::Reads, Mix::Everything, Mix::Everything].map(Session::new),
            may_fail: false,
        });
        World {
            seed,
            nodes: nodes.collect(),
            network: Rc::new(Network::new(rng.fork(), DELAY_NS_MAX)),
            preempt_one_in: [0, 0, 8, 64][rng.below(4) as usize],
            rng,
            settings,
            is_strict,
            is_uniform: false,
            measured_nodes: 0,
            stream_bug: None,
            has_lost_member: false,
            has_saved: false,
            clock_errors_ms: BTreeMap::new(),
            history: History::default(),
            verifications: mpsc::channel(),
            trace: vec![format!("{options:?}, {read_mode:?}")],
            report,
        }
    }

    /// Call before any node starts.
    fn require_strict_durability(&mut self) {
        let durability = [("durability".into(), "batch".into())];
        self.settings = self.settings.changed(&durability).expect("it is valid");
        self.is_strict = true;
    }

    fn run_scenario(&mut self, scenario: Scenario) -> Result<(), String> {
        match scenario {
            Scenario::Random => self.run_random_faults(),
            Scenario::LostLeader => {
                self.run_until(LISTEN_NS + 300 * MS)?;
                self.cut_off_leader();
                self.run_until(LISTEN_NS + 1100 * MS)
            }
        }
    }

    fn run_random_faults(&mut self) -> Result<(), String> {
        self.run_until(LISTEN_NS)?;
        for _ in 0..FAULTS_PER_SEED {
            let delay_ns = if self.rng.one_in(4) {
                0
            } else {
                self.rng.below(700 * MS)
            };
            let at_ns = self.network.now_ns() + delay_ns;
            let at_ns = if delay_ns == 0 {
                at_ns
            } else {
                at_ns.next_multiple_of(BURST_INTERVAL_NS)
            } + self.rng.below(3 * MS);
            self.run_until(at_ns)?;
            if delay_ns > 0 && !self.rng.one_in(3) {
                self.note("faults end".into());
                self.heal();
            }
            self.inject_random_fault();
        }
        self.run_until(self.network.now_ns() + 400 * MS)
    }

    /// Ends the faults, and checks the outcome.
    fn finish(&mut self) -> Result<(), String> {
        self.recover()?;
        self.report.leaders += self
            .statuses()
            .map(|status| status.history.len() as u64)
            .max()
            .unwrap_or(0);
        (0..self.nodes.len()).for_each(|node| self.stop(node));
        self.report.replies += self.history.replies().count() as u64;
        // A group that restarts from a snapshot has its partitions from different moments.
        if !self.has_saved || !self.settings.is_async_group() {
            self.history.check_atomicity()?;
        }
        if self.is_strict {
            self.history.check_linearizability()
        } else {
            Ok(())
        }
    }

    /// Runs without faults until all members have equal digests, no client is left waiting, and the
    /// final state has been read.
    fn recover(&mut self) -> Result<(), String> {
        self.note("recovery begins".into());
        self.history.is_ending = true;
        self.check_digests()?;
        let start_ns = self.network.now_ns();
        let mut verified = false;
        while self.network.now_ns() < start_ns + RECOVERY_NS_MAX {
            self.heal();
            if let Some(leader) = self.leader().filter(|_| !verified && self.is_complete()) {
                self.verify(leader);
            }
            self.run_until(self.network.now_ns() + 100 * MS)?;
            verified |= self.check_digests()?;
            let mut waiting = self
                .nodes
                .iter()
                .flat_map(|node| &node.sessions)
                .filter_map(Session::waiting_since_ms);
            let is_late = |time_ms| time_ms > start_ns / MS;
            if verified
                && waiting.all(is_late)
                && self
                    .history
                    .replies()
                    .any(|(op, _)| op.db == 0 && is_late(op.time_ms))
            {
                return Ok(());
            }
        }
        Err(format!(
            "no recovery after the faults ended (digests compared: {verified})"
        ))
    }

    fn verify(&self, node: usize) {
        let sender = self.verifications.0.clone();
        let process = self.nodes[node].process.as_ref().expect("the node runs");
        process.handle.admin(AdminRequest::Verify, move |reply| {
            reply.into_iter().for_each(|reply| drop(sender.send(reply)))
        });
    }

    /// Returns whether some verification covered every node.
    fn check_digests(&self) -> Result<bool, String> {
        let mut is_complete = false;
        while let Ok(AdminReply::Digests { index, members }) = self.verifications.1.try_recv() {
            let digests: Vec<_> = members.iter().filter_map(|member| member.1).collect();
            if digests.windows(2).any(|pair| pair[0] != pair[1]) {
                let differences = self.differences();
                return Err(format!(
                    "digests differ at index {index}: {members:x?}{differences}"
                ));
            }
            is_complete |= digests.len() == self.data_nodes().len();
        }
        Ok(is_complete)
    }

    fn run_until(&mut self, until_ns: u64) -> Result<(), String> {
        while self.network.now_ns() < until_ns {
            self.run_next(until_ns)?;
        }
        Ok(())
    }

    /// Runs the next events, or all nodes if there is none before `until_ns`.
    fn run_next(&mut self, until_ns: u64) -> Result<(), String> {
        let next_ns = self
            .nodes
            .iter()
            .map(Node::next_event_ns)
            .fold(self.network.next_event_ns().min(until_ns), u64::min);
        let now_ns = next_ns.max(self.network.now_ns() + STEP_NS);
        self.network.advance_to(now_ns);
        for node in 0..self.nodes.len() {
            if self.nodes[node].next_event_ns() <= now_ns
                || now_ns >= until_ns && self.nodes[node].process.is_some()
            {
                self.step(node, now_ns)?;
            }
        }
        Ok(())
    }

    fn step(&mut self, index: usize, now_ns: u64) -> Result<(), String> {
        self.report.steps += 1;
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else {
            self.start(index);
            return Ok(());
        };
        let step = if index < self.measured_nodes {
            Process::measured_step
        } else {
            Process::step
        };
        let result = step(process, now_ns, self.rng.one_in(2));
        let power_loss = self.rng.one_in(2);
        for session in &mut node.sessions {
            session.step(
                index,
                &process.machine,
                now_ns,
                &mut self.history,
                &mut self.rng,
            );
        }
        process.schedule();
        match result {
            Ok(()) if node.disk.crashed() || process.has_stopped() => self.crash(index, power_loss),
            Ok(()) if process.was_promoted() => {
                // Writes on the new leader, and requests to the others soon after, would reveal a
                // second leader.
                for (other, node) in self.nodes.iter_mut().enumerate() {
                    let at_ns = now_ns
                        + if other == index {
                            0
                        } else {
                            self.rng.below(20 * MS)
                        };
                    node.sessions
                        .iter_mut()
                        .for_each(|session| session.resume_by(at_ns));
                }
            }
            Ok(()) => {}
            Err(error)
                if node.may_fail
                    && ["os error 5)", "os error 28)"]
                        .iter()
                        .any(|injected| error.contains(injected)) =>
            {
                self.note(error);
                self.crash(index, power_loss);
            }
            Err(error) => return Err(format!("node {index} failed: {error}")),
        }
        Ok(())
    }

    fn start(&mut self, index: usize) {
        let cores = if self.rng.one_in(24) {
            8
        } else {
            1 + self.rng.below(3) as u16
        };
        let cores = if self.is_uniform { 2 } else { cores };
        self.note(format!("node {index} starts with {cores} cores"));
        let node = &mut self.nodes[index];
        node.may_fail = node.disk.options() != DiskOptions::default();
        let config = Config {
            cores,
            ..node.config.clone()
        };
        let mut settings = self.settings.clone();
        if let Some(group) = &config.discovery.group {
            settings.peers.join = peer_address(0);
            settings.peers.group.clone_from(group);
        }
        settings.peers.is_witness = config.node.is_witness();
        self.network.set_listening(index, true);
        let clock_error_ms = self.clock_errors_ms.get(&index).copied().unwrap_or(0);
        let process = node.process.insert(Process::start(
            index,
            &self.network,
            &node.disk,
            settings,
            config,
            clock_error_ms,
            &mut self.rng,
        ));
        if let (Some(stream), Some(bug)) = (process.handle.stream(), self.stream_bug) {
            stream.inject(bug);
        }
        process.preempt_one_in = if self.is_uniform {
            0
        } else {
            self.preempt_one_in
        };
    }

    fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(process) = node.process.take() else {
            return;
        };
        let counters = process.handle.status().counters;
        self.report.reloads += counters.reloads;
        self.report.snapshot_transfers += counters.snapshots_received;
        node.sessions
            .iter_mut()
            .for_each(|session| session.disconnect(&mut self.history));
        self.network.set_listening(index, false);
    }

    fn crash(&mut self, index: usize, power_loss: bool) {
        self.note(format!(
            "node {index} {}",
            if power_loss { "loses power" } else { "exits" }
        ));
        self.report.crashes += u64::from(self.nodes[index].process.is_some());
        self.stop(index);
        let node = &mut self.nodes[index];
        let down_ms = if self.rng.one_in(2) { 30 } else { 900 };
        node.start_ns = self.network.now_ns() + self.rng.below(down_ms * MS);
        if power_loss {
            node.disk.lose_power()
        } else {
            node.disk.kill()
        }
    }

    fn statuses(&self) -> impl Iterator<Item = Arc<Status>> {
        self.nodes.iter().map(|node| {
            node.process
                .as_ref()
                .map(|process| process.handle.status())
                .unwrap_or_default()
        })
    }

    fn leader(&self) -> Option<usize> {
        let leaders = self
            .statuses()
            .enumerate()
            .filter(|(_, status)| status.role == Role::Leader);
        leaders
            .max_by_key(|(_, status)| status.term)
            .map(|(node, _)| node)
    }

    /// Whether every node lists exactly the running nodes, alive and in their final roles.
    fn is_complete(&self) -> bool {
        let mut ids: Vec<_> = self
            .statuses()
            .map(|status| (status.id, true, Health::Alive))
            .collect();
        ids.sort_by_key(|entry| entry.0);
        self.statuses().all(|status| {
            let members = status.members.iter().map(|m| {
                (
                    m.id,
                    (m.role == Role::Learner) == m.info.permanent_learner,
                    m.health,
                )
            });
            status.commit_index > 1 && members.eq(ids.iter().copied())
        })
    }

    fn note(&mut self, event: String) {
        self.trace
            .push(format!("{} ms: {event}", self.network.now_ns() / MS));
    }

    fn describe(&self) -> String {
        let nodes = self
            .statuses()
            .zip(&self.nodes)
            .enumerate()
            .filter(|(_, (_, node))| node.process.is_some())
            .map(|(index, (status, node))| {
                let Status {
                    id,
                    role,
                    term,
                    last_index,
                    commit_index,
                    applied_index,
                    problem,
                    ..
                } = &*status;
                let members: Vec<_> = status
                    .members
                    .iter()
                    .map(|member| (member.role, member.health))
                    .collect();
                let waiting: Vec<_> = node
                    .sessions
                    .iter()
                    .filter_map(Session::waiting_since_ms)
                    .collect();
                let log = format!(
                    "term {term}, last {last_index}, commit {commit_index}, applied {applied_index}"
                );
                format!(
                    "\n  node {index}: {id} {role:?}, {log}, {members:?}, clients waiting since \
                     {waiting:?}, {problem:?}"
                )
            });
        format!(
            "  {}; now {} ms{}",
            self.trace.join("; "),
            self.network.now_ns() / MS,
            nodes.collect::<String>()
        )
    }
}
