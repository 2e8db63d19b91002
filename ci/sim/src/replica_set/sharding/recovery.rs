//! An operator's procedures in a sharded cluster: replacing a group that was lost during a move,
//! and resetting a clock.

use super::{Cluster, MS, Mix, Report, Step, Victim, run_cluster, workload};
use crate::replica_set::platform::peer_address;
use crate::replica_set::{HOUR_MS, RECOVERY_NS_MAX};
use persistence::records::cluster_map::{ClusterMap, GroupState};
use replication::{GroupId, PeerSource};
use shards::{PartitionId, Slot};

/// Loses `victim` right after `step` of a move between the groups `route`, and replaces it with an
/// empty node.
///
/// Each partition must then have one owner, which the map names, and a surviving owner must have
/// its data. The lost nodes then return, and must accept no write.
pub fn run_replacement(
    seed: u64,
    route: [u16; 2],
    victim: u16,
    step: Step,
    report: &mut Report,
) -> Result<(), String> {
    run_cluster(
        seed,
        &format!("{route:?}, group {victim} lost after {step:?}"),
        report,
        |cluster| {
            cluster.start_idle_groups()?;
            let [from, to] = route;
            let partitions = cluster.partitions.clone();
            cluster.complete_move(from, &partitions)?;
            for tag in workload::TAGS {
                cluster.retry_on_leader(from, &format!("SET {{{tag}}} kept"), "+OK")?;
            }
            // Lets followers receive the writes at any durability level.
            cluster.run_for(50 * MS)?;
            let adoptions = cluster.totals[Step::Adopt as usize];
            cluster.plan(to, &partitions);
            cluster.wait_for_step(step)?;
            let delay_ns = cluster.world.rng.below(3) * cluster.world.rng.below(MS);
            cluster.run_for(delay_ns)?;
            let lost = cluster.lose(victim);
            let may_lose_data = victim == from
                || (victim == to && cluster.totals[Step::Adopt as usize] > adoptions);
            let name = if victim == Victim::Coordinator as u16 {
                "main".to_owned()
            } else {
                format!("g{victim}")
            };
            cluster.replace(victim, &name)?;
            cluster.check_owners(victim, may_lose_data)?;
            cluster.check_lost_nodes_refuse_writes(&lost)
        },
    )
}

/// A group whose clocks were ahead cannot give partitions away until its clock is reset.
pub fn run_clock_reset(seed: u64, report: &mut Report) -> Result<(), String> {
    run_cluster(seed, "a clock reset", report, |cluster| {
        cluster.start_idle_groups()?;
        let partitions = cluster.partitions.clone();
        let key = workload::TAGS[0];
        for error_ms in [HOUR_MS, 0] {
            cluster
                .members(0)
                .into_iter()
                .for_each(|node| cluster.world.set_clock_error(node, error_ms));
            cluster.run_for(2000 * MS)?;
            cluster.retry_on_leader(0, &format!("SET {key} kept"), "+OK")?;
        }
        if !cluster
            .complete_move(1, &partitions)
            .is_err_and(|error| error.contains("ahead of the target's"))
        {
            return Err("the move was not refused".to_owned());
        }
        cluster.retry_on_leader(0, "REPLICASET RESET-CLOCK", "\"")?;
        cluster.plan(1, &partitions);
        cluster.wait_for("the new plan", |cluster| {
            cluster.map().is_some_and(|map| map.error.is_none())
        })?;
        cluster.complete_move(1, &partitions)?;
        cluster.retry_on_leader(1, &format!("GET {key}"), "\"kept\"")?;
        let (leader, _) = cluster.leader(1).ok_or("no leader")?;
        cluster.world.check_expiry(leader, &format!("{{{key}}}"))?;
        (0..3).try_for_each(|group| cluster.verify(group))
    })
}

impl Cluster {
    fn start_idle_groups(&mut self) -> Result<(), String> {
        for _ in 0..3 {
            let size = if self.world.rng.one_in(2) { 1 } else { 3 };
            self.add_group(size, Mix::Idle)?;
        }
        self.partitions = workload::TAGS
            .map(|tag| PartitionId::of(Slot::of(tag.as_bytes())))
            .into();
        Ok(())
    }

    pub(super) fn members(&self, group: u16) -> Vec<usize> {
        (0..self.groups.len())
            .filter(|node| self.groups[*node] == group)
            .collect()
    }

    /// Repeats a command until the reply of the node that `choose` returns begins with `expected`.
    fn retry_until(
        &mut self,
        choose: impl Fn(&Cluster) -> Option<usize>,
        line: &str,
        expected: &str,
    ) -> Result<(), String> {
        let until_ns = self.now_ns() + RECOVERY_NS_MAX;
        let mut reply = None;
        while self.now_ns() < until_ns {
            reply =
                choose(self).map(|node| self.world.ask(node, line).unwrap_or_else(|error| error));
            if reply
                .as_ref()
                .is_some_and(|reply| reply.starts_with(expected))
            {
                return Ok(());
            }
            self.run_for(100 * MS)?;
        }
        Err(format!("the last reply to {line} was {reply:?}"))
    }

    pub(super) fn retry_on_leader(
        &mut self,
        group: u16,
        line: &str,
        expected: &str,
    ) -> Result<(), String> {
        self.retry_until(
            |cluster| cluster.leader(group).map(|(node, _)| node),
            line,
            expected,
        )
    }

    pub(super) fn lose(&mut self, group: u16) -> Vec<usize> {
        let nodes = self.members(group);
        self.power_off(&nodes);
        nodes
    }

    pub(super) fn power_off(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.world.crash(node, true);
            self.world.nodes[node].start_ns = u64::MAX;
        }
    }

    /// Founds the group again on a new node, which may restart before it has taken over.
    pub(super) fn replace(&mut self, group: u16, name: &str) -> Result<(), String> {
        let seeds = self
            .processes()
            .map(|(node, _)| PeerSource::Address(peer_address(node)))
            .collect();
        let node = self.add_node(group, 1, Mix::Idle);
        let discovery = &mut self.world.nodes[node].config.discovery;
        discovery.sources = seeds;
        discovery.join_only = true;
        discovery.group = Some(name.to_owned());
        self.run_for(200 * MS)?;
        let id = self.world.statuses().nth(node).unwrap_or_default().id;
        self.retry_until(
            |_| Some(node),
            &format!("REPLICASET FORCE-RECOVER {id}"),
            "\"{",
        )?;
        if self.world.rng.one_in(2) {
            let delay_ns = self.world.rng.below(300 * MS);
            self.run_for(delay_ns)?;
            self.world.crash(node, true);
        }
        let is_settled = |map: ClusterMap| {
            !map.is_moving()
                && map.groups.iter().any(|group| {
                    group.name == name
                        && group.peers == [peer_address(node)]
                        && group.state == GroupState::Serving
                })
        };
        self.wait_for("the replacement to serve", |cluster| {
            cluster.map().is_some_and(is_settled)
        })?;
        self.run_for(500 * MS)
    }

    fn check_owners(&mut self, victim: u16, may_lose_data: bool) -> Result<(), String> {
        let map = self.map().ok_or("the first group has no leader")?;
        for (tag, partition) in workload::TAGS.into_iter().zip(self.partitions.clone()) {
            // Only the replacement of another group than the first has a new number.
            let owner = Some(map.owners[usize::from(partition.0)])
                .filter(|id| *id < GroupId(3))
                .map_or(victim, |id| id.0);
            if owner == victim && !may_lose_data {
                return Err(format!(
                    "the replacement took {partition:?} from a surviving group"
                ));
            }
            for group in 0..3 {
                let expected = if group != owner {
                    "-MOVED"
                } else if owner == victim {
                    "nil"
                } else {
                    "\"kept\""
                };
                self.retry_on_leader(group, &format!("GET {{{tag}}}"), expected)?;
            }
        }
        // The cluster can move partitions again.
        let survivor = (victim + 1) % 3;
        let partitions = self.partitions.clone();
        self.plan(survivor, &partitions);
        self.wait_for("the new plan", |cluster| {
            cluster.map().is_some_and(|map| map.error.is_none())
        })?;
        self.complete_move(survivor, &partitions)
    }

    fn check_lost_nodes_refuse_writes(&mut self, lost: &[usize]) -> Result<(), String> {
        lost.iter().for_each(|node| self.world.start(*node));
        for _ in 0..20 {
            for (&node, key) in lost
                .iter()
                .flat_map(|node| ["{kv}", "{a}", "other"].map(|key| (node, key)))
            {
                if self
                    .world
                    .ask(node, &format!("SET {key} stale"))
                    .is_ok_and(|reply| reply == "+OK")
                {
                    return Err(format!("lost node {node} accepted a write of {key}"));
                }
            }
            self.run_for(50 * MS)?;
        }
        Ok(())
    }
}
