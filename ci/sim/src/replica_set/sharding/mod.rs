//! Simulates a sharded cluster whose partitions move between three groups while their leaders fail.
//!
//! After every scheduler step, at most one group may serve a partition. When the faults end, every
//! move must complete, the members of each group must have equal digests, no copy may be left
//! behind, and the clients' history must be linearizable.

mod identity;
mod recovery;
pub(super) mod regions;
mod scaling;
mod sql;
pub(super) mod workload;

pub use identity::{Incident, run_incident};
pub use recovery::{run_clock_reset, run_replacement};
pub use regions::run_regions;
pub use scaling::{Cost, measure_cost};
pub use sql::serve_sql;

use super::clients::{Mix, Session};
use super::fills::{self, Coverage};
use super::platform::peer_address;
use super::process::Process;
use super::{MS, Node, RECOVERY_NS_MAX, Report, STEP_NS, World, node_config};
use config::gateway_socket::GatewaySocket;
use engine::groups::update_map;
use engine::moves::Step;
use persistence::records::cluster_map::{ClusterMap, GroupState, Planned};
use replication::{AdminReply, GroupId, PeerSource, Role};
use shards::{PartitionId, Slot};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Every step of a move.
pub const STEPS: [Step; 10] = [
    Step::Start,
    Step::Begin,
    Step::Read,
    Step::Append,
    Step::Drain,
    Step::Freeze,
    Step::Adopt,
    Step::Release,
    Step::Resolve,
    Step::Abort,
];

/// Clients do not pause for this long after any step.
const BUSY_NS: u64 = 6 * MS;

/// Whose leader crashes. The value is the number of its group.
#[derive(Clone, Copy, Debug)]
pub enum Victim {
    /// The first group, which stores the map.
    Coordinator = 0,
    /// The group that gives up the partition.
    Source = 1,
    /// The group that receives it.
    Target = 2,
}

/// Which faults a seed injects.
#[derive(Clone, Copy, Debug)]
pub enum Faults {
    /// A crash right after a step.
    Crash(Victim, Step),
    /// Any faults, around random steps of several moves.
    Random,
}

struct Cluster {
    world: World,
    /// The group of each node.
    groups: Vec<u16>,
    /// The partitions whose owners are checked.
    partitions: Vec<PartitionId>,
    /// How often each node had taken each step when it was last looked at, and the totals over all
    /// processes.
    seen: Vec<[u64; STEPS.len()]>,
    totals: [u64; STEPS.len()],
    busy_until_ns: u64,
}

/// Runs one seed and adds to `report`. An error describes the violation and the faults before it.
pub fn run(seed: u64, faults: Faults, report: &mut Report) -> Result<(), String> {
    run_cluster(seed, &format!("{faults:?}"), report, |cluster| {
        cluster.run(faults, Mix::Sharded)
    })
}

/// Like [`run`], with the clients and the check of [`fills`].
pub fn run_fills(seed: u64, faults: Faults, coverage: &mut Coverage) -> Result<(), String> {
    let name = format!("{faults:?}");
    run_cluster(seed, &name, &mut Report::default(), |cluster| {
        cluster.world.require_strict_durability();
        cluster.world.settings.door = Some(GatewaySocket::new());
        cluster.run(faults, Mix::Fills)?;
        fills::check(&cluster.world.history, coverage)
    })
}

fn run_cluster(
    seed: u64,
    name: &str,
    report: &mut Report,
    scenario: impl FnOnce(&mut Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let mut cluster = Cluster::new(seed, *report);
    let result = catch_unwind(AssertUnwindSafe(|| scenario(&mut cluster)))
        .unwrap_or_else(|_| Err("panicked".into()));
    *report = cluster.world.report;
    result.map_err(|why| {
        format!(
            "COREWHEEL_SIM_SEED={seed}, {name}: {why}\n  groups {:?}\n{}",
            cluster.groups,
            cluster.world.describe()
        )
    })
}

impl Cluster {
    fn new(seed: u64, report: Report) -> Cluster {
        let mut world = World::new(seed, None, report);
        world.nodes.clear();
        Cluster {
            world,
            groups: Vec::new(),
            partitions: Vec::new(),
            seen: Vec::new(),
            totals: Default::default(),
            busy_until_ns: 0,
        }
    }

    fn run(&mut self, faults: Faults, mix: Mix) -> Result<(), String> {
        for group in 0..3 {
            let is_spared = matches!(faults, Faults::Crash(victim, _) if victim as u16 != group);
            let size = if is_spared || self.world.rng.one_in(3) {
                1
            } else {
                3
            };
            self.add_group(size, mix)?;
        }
        self.partitions = workload::TAGS
            .map(|tag| PartitionId::of(Slot::of(tag.as_bytes())))
            .into();
        match faults {
            Faults::Crash(victim, step) => self.crash_during_move(victim, step)?,
            Faults::Random => [1, 2, 0, 2]
                .into_iter()
                .try_for_each(|to| self.move_under_faults(to))?,
        }
        self.check_final_state(2)?;
        let world = &mut self.world;
        (0..world.nodes.len()).for_each(|node| world.stop(node));
        world.report.replies += world.history.replies().count() as u64;
        world.history.check_atomicity()?;
        if world.is_strict {
            world.history.check_linearizability()
        } else {
            Ok(())
        }
    }

    /// Adds a node of a group of `size`, and returns its index.
    fn add_node(&mut self, group: u16, size: usize, mix: Mix) -> usize {
        let node = self.groups.len();
        let world = &mut self.world;
        let mut config = node_config(node, size, 0, &mut world.rng);
        if group > 0 {
            let first = self.groups.iter().take_while(|group| **group == 0).count();
            config.discovery.sources = (0..first)
                .map(peer_address)
                .map(PeerSource::Address)
                .collect();
            config.discovery.join_only = true;
            config.discovery.group = Some(format!("g{group}"));
        }
        if world.is_uniform {
            config.timeouts = Default::default();
            config.limits = Default::default();
            config.node.priority = 1;
        }
        config.node.client_address = format!("node{node}:6379");
        let disk = world.empty_disk();
        let sessions = [mix; 3].map(Session::new);
        world.nodes.push(Node {
            config,
            disk,
            process: None,
            start_ns: 0,
            sessions,
            may_fail: false,
        });
        self.groups.push(group);
        self.seen.push(Default::default());
        node
    }

    /// Starts a group, and waits until all its nodes vote.
    fn add_group(&mut self, size: usize, mix: Mix) -> Result<(), String> {
        let group = self.groups.last().map_or(0, |last| last + 1);
        (0..size).for_each(|_| _ = self.add_node(group, size, mix));
        self.wait_for("a new group", |cluster| {
            let voters = |(_, leader): (_, &Process)| {
                leader
                    .handle
                    .status()
                    .members
                    .iter()
                    .filter(|m| m.role != Role::Learner)
                    .count()
            };
            let is_listed = |map: ClusterMap| {
                map.group(GroupId(group))
                    .is_some_and(|g| g.state == GroupState::Serving && g.peers.len() == size)
            };
            cluster.leader(group).map(voters) == Some(size)
                && (group == 0 || cluster.map().is_some_and(is_listed))
        })
    }

    fn crash_during_move(&mut self, victim: Victim, step: Step) -> Result<(), String> {
        self.complete_move(1, &self.partitions.clone())?;
        self.plan(2, &self.partitions.clone());
        if matches!(step, Step::Resolve | Step::Abort) {
            // These steps need a failure: the target loses its copy just as the source freezes the
            // partition.
            self.wait_for_step(Step::Freeze)?;
            self.crash_leader(Victim::Target);
        }
        self.wait_for_step(step)?;
        // The step may or may not have reached a disk or a follower.
        let delay_ns = self.world.rng.below(3) * self.world.rng.below(MS);
        self.run_for(delay_ns)?;
        self.crash_leader(victim);
        self.complete_move(2, &self.partitions.clone())
    }

    fn move_under_faults(&mut self, to: u16) -> Result<(), String> {
        self.plan(to, &self.partitions.clone());
        for _ in 0..2 {
            let steps = self.totals.iter().sum::<u64>() + 1 + self.world.rng.below(12);
            let until_ns = self.now_ns() + 600 * MS;
            self.wait_for("some steps", |cluster| {
                cluster.totals.iter().sum::<u64>() >= steps || cluster.now_ns() >= until_ns
            })?;
            let group = self.world.rng.below(4) as u16;
            let any = self.world.rng.below(self.groups.len() as u64) as usize;
            self.world
                .inject_any_fault(self.leader(group).map_or(any, |(node, _)| node));
        }
        let duration_ns = self.world.rng.below(900 * MS);
        self.run_for(duration_ns)?;
        self.world.note("faults end".into());
        self.world.heal();
        self.complete_move(to, &self.partitions.clone())
    }

    fn crash_leader(&mut self, victim: Victim) {
        if let Some((node, _)) = self.leader(victim as u16) {
            let power_loss = self.world.rng.one_in(2);
            self.world.crash(node, power_loss);
        }
    }

    /// Asks the first group to plan moves. The request is lost if its leader fails.
    fn plan(&mut self, to: u16, partitions: &[PartitionId]) {
        self.world.note(format!("move to group {to}"));
        let (Some((_, leader)), Some(ClusterMap { epoch, .. })) = (self.leader(0), self.map())
        else {
            return;
        };
        let moves: Vec<Planned> = partitions
            .iter()
            .map(|partition| Planned {
                partition: partition.0,
                to: GroupId(to),
            })
            .collect();
        leader.handle.spawn(move |network| async move {
            let planned = update_map(&network, |map| {
                map.planned = moves.len() as u32;
                map.pending = moves.clone();
                map.error = None;
                if map.epoch == epoch + 1 {
                    Ok(())
                } else {
                    Err("the plan is outdated".into())
                }
            });
            drop(planned.await);
        });
    }

    fn complete_move(&mut self, to: u16, partitions: &[PartitionId]) -> Result<(), String> {
        for _ in 0..RECOVERY_NS_MAX / (20 * MS) {
            match self.map().filter(|map| !map.is_moving()) {
                Some(ClusterMap {
                    error: Some(error), ..
                }) => return Err(error),
                Some(map)
                    if partitions
                        .iter()
                        .all(|partition| map.owners[usize::from(partition.0)] == GroupId(to)) =>
                {
                    return Ok(());
                }
                Some(_) => self.plan(to, partitions),
                None => {}
            }
            self.run_for(20 * MS)?;
        }
        Err(format!(
            "the move did not complete: {:?}",
            self.map().map(|map| (map.active, map.pending))
        ))
    }

    fn check_final_state(&mut self, owner: u16) -> Result<(), String> {
        let start_ms = self.now_ns() / MS;
        self.world.history.is_ending = true;
        self.wait_for("the copies to be deleted", |cluster| {
            let mut shards = cluster
                .processes()
                .flat_map(|(node, process)| process.cores().map(move |core| (node, core.shard())));
            shards.all(|(node, shard)| {
                let is_empty = || {
                    cluster
                        .partitions
                        .iter()
                        .all(|partition| shard.partition_usage(*partition).bytes == 0)
                };
                shard.partitions().importing().next().is_none()
                    && (cluster.groups[node] == owner || is_empty())
            })
        })?;
        self.wait_for("the clients to read the final state", |cluster| {
            let mut waiting = cluster
                .world
                .nodes
                .iter()
                .flat_map(|node| &node.sessions)
                .filter_map(Session::waiting_since_ms);
            waiting.all(|since_ms| since_ms > start_ms)
                && cluster
                    .world
                    .history
                    .replies()
                    .any(|(op, _)| op.time_ms > start_ms)
        })?;
        self.processes()
            .flat_map(|(_, process)| process.cores())
            .for_each(|core| core.shard().check());
        (0..3).try_for_each(|group| self.verify(group))
    }

    fn verify(&mut self, group: u16) -> Result<(), String> {
        self.world.check_digests()?;
        self.world.verifications = std::sync::mpsc::channel();
        for _ in 0..RECOVERY_NS_MAX / (50 * MS) {
            self.leader(group)
                .into_iter()
                .for_each(|(node, _)| self.world.verify(node));
            self.run_for(50 * MS)?;
            while let Ok(AdminReply::Digests { members, .. }) =
                self.world.verifications.1.try_recv()
            {
                if members.iter().all(|member| member.1.is_some()) {
                    let are_equal = members.iter().all(|member| member.1 == members[0].1);
                    return if are_equal {
                        Ok(())
                    } else {
                        Err(format!("digests differ in group {group}: {members:x?}"))
                    };
                }
            }
        }
        Err(format!("group {group} did not recover"))
    }

    fn wait_for_step(&mut self, step: Step) -> Result<(), String> {
        let before = self.totals[step as usize];
        self.wait_for(&format!("{step:?}"), |cluster| {
            cluster.totals[step as usize] > before
        })
    }

    fn run_for(&mut self, duration_ns: u64) -> Result<(), String> {
        let until_ns = self.now_ns() + duration_ns;
        while self.now_ns() < until_ns {
            self.advance(until_ns)?;
        }
        Ok(())
    }

    fn wait_for(&mut self, what: &str, is_met: impl Fn(&Cluster) -> bool) -> Result<(), String> {
        let until_ns = self.now_ns() + RECOVERY_NS_MAX;
        while !is_met(self) {
            if self.now_ns() >= until_ns {
                return Err(format!("timed out waiting for {what}"));
            }
            self.advance(until_ns)?;
        }
        Ok(())
    }

    /// Runs one scheduler step and checks the owners.
    fn advance(&mut self, until_ns: u64) -> Result<(), String> {
        self.world.run_next(until_ns)?;
        if self.partitions.is_empty() {
            return Ok(());
        }
        let now_ns = self.now_ns();
        let before = self.totals;
        for (node, seen) in self.world.nodes.iter().zip(&mut self.seen) {
            for step in STEPS {
                let count = node
                    .process
                    .as_ref()
                    .map_or(0, |process| process.shared.moves.count(step));
                self.totals[step as usize] +=
                    count.saturating_sub(std::mem::replace(&mut seen[step as usize], count));
            }
        }
        if self.totals != before {
            self.busy_until_ns = now_ns + BUSY_NS;
            let leads = |node: &&mut Node| {
                node.process
                    .as_ref()
                    .is_some_and(|process| process.shared.replica_set.is_leading())
            };
            self.world
                .nodes
                .iter_mut()
                .filter(leads)
                .flat_map(|node| &mut node.sessions)
                .for_each(|each| each.resume_by(now_ns + STEP_NS));
        }
        self.world.history.is_busy = now_ns < self.busy_until_ns;
        for &partition in &self.partitions {
            let serves = |process: &Process| {
                process.has_lease(now_ns)
                    && process.cores().any(|core| core.serves_partition(partition))
            };
            let owners: BTreeSet<u16> = self
                .processes()
                .filter(|(_, process)| serves(process))
                .map(|(node, _)| self.groups[node])
                .collect();
            if owners.len() > 1 {
                return Err(format!("{partition:?} has two owners: {owners:?}"));
            }
        }
        Ok(())
    }

    fn now_ns(&self) -> u64 {
        self.world.network.now_ns()
    }

    fn processes(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.world
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(index, node)| Some((index, node.process.as_ref()?)))
    }

    fn leader(&self, group: u16) -> Option<(usize, &Process)> {
        let leaders = self.processes().filter(|(node, process)| {
            self.groups[*node] == group && process.shared.replica_set.is_leading()
        });
        leaders.max_by_key(|(_, process)| process.handle.status().term)
    }

    fn map(&self) -> Option<ClusterMap> {
        Some(self.leader(0)?.1.shared.groups.view()?.map.clone())
    }
}
