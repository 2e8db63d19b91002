//! Disks that are copied, rolled back, wiped or moved to other addresses. No acknowledged write may
//! be lost or shadowed.

use super::{Cluster, MS, Mix, Report, run_cluster};
use crate::replica_set::platform::peer_address;
use replication::PeerSource;
use shards::{PartitionId, Slot};

/// Long enough for an election after a restart.
const ELECTION_NS: u64 = 2500 * MS;
/// Long enough for another group to see a commit and to save its watermark.
const WATERMARK_NS: u64 = 3500 * MS;
/// A key of each group. Only the first exists without other groups.
const KEYS: [&str; 3] = ["first", "second", "third"];

/// What an operator does.
#[derive(Clone, Copy, Debug)]
pub enum Incident {
    /// A copy of a running follower starts at another address.
    LiveCopy,
    /// The same, but the copy cannot reach the original.
    IsolatedCopy,
    /// The copy still advertises the original's address.
    CopyWithSameAddress,
    /// An older copy of a stopped follower starts beside a member that lags.
    StaleCopy {
        /// Whether it has another address than the original.
        has_moved: bool,
    },
    /// A follower is rolled back before any other member has stored how far it had come, and all
    /// restart.
    UnseenRollback,
    /// A follower moves with a copy of its disk, and the original returns later.
    OriginalReturns,
    /// The same, but the original returns before the other members have all reached the new
    /// address.
    OriginalReturnsAtOnce,
    /// A copy of this group's only node starts beside it.
    CopiedGroup(u16),
    /// All nodes of this group return with older disks, after the whole cluster was down.
    RolledBackGroup(u16),
    /// The first group loses all its disks.
    WipedFirstGroup {
        /// Its number of nodes.
        size: usize,
        /// Whether the other group runs when it starts again.
        is_watched: bool,
    },
    /// Every node of three groups gets another address.
    NewAddresses,
}

/// Runs one seed and adds to `report`. An error describes the violation.
pub fn run_incident(seed: u64, incident: Incident, report: &mut Report) -> Result<(), String> {
    run_cluster(seed, &format!("{incident:?}"), report, |cluster| {
        cluster.world.settings = cluster
            .world
            .settings
            .changed(&[("durability".into(), "batch".into())])
            .expect("a valid setting");
        match incident {
            Incident::LiveCopy | Incident::IsolatedCopy | Incident::CopyWithSameAddress => {
                cluster.copy_running_member(incident)
            }
            Incident::StaleCopy { has_moved } => cluster.start_stale_copy(has_moved),
            Incident::UnseenRollback => cluster.roll_back_unseen(),
            Incident::OriginalReturns => cluster.return_original(),
            Incident::OriginalReturnsAtOnce => cluster.return_original_at_once(),
            Incident::CopiedGroup(group) => cluster.copy_group(group),
            Incident::RolledBackGroup(group) => cluster.roll_back_group(group),
            Incident::WipedFirstGroup { size, is_watched } => {
                cluster.wipe_first_group(size, is_watched)
            }
            Incident::NewAddresses => cluster.change_all_addresses(),
        }
    })
}

/// Scenarios.
impl Cluster {
    fn copy_running_member(&mut self, incident: Incident) -> Result<(), String> {
        let [leader, original, lagging] = self.start_three()?;
        let copy = self.copy_node(original);
        match incident {
            Incident::IsolatedCopy => self.world.network.partition([(copy, original)].into()),
            Incident::CopyWithSameAddress => {
                self.world.nodes[copy].config.node.peer_address = peer_address(original)
            }
            _ => {}
        }
        self.power_on(&[copy]);
        self.wait_for_problem(copy, "a copy of")?;
        self.power_off(&[lagging]);
        self.write(0, "new")?;
        self.power_off(&[leader, original]);
        self.power_on(&[lagging]);
        self.check_rejections(&[lagging, copy], KEYS[0])?;
        self.power_on(&[leader, original]);
        self.check_value(0, "new")
    }

    fn start_stale_copy(&mut self, has_moved: bool) -> Result<(), String> {
        let [leader, original, lagging] = self.start_three()?;
        let mut copy = self.copy_node(original);
        if !has_moved {
            // At the same address, only a watermark gives the copy away.
            self.write(0, "seen")?;
            self.run_for(WATERMARK_NS)?;
        }
        self.power_off(&[lagging]);
        self.write(0, "new")?;
        self.power_off(&[leader, original]);
        if !has_moved {
            self.roll_back(original, copy);
            copy = original;
        }
        self.power_on(&[lagging, copy]);
        self.check_rejections(&[lagging, copy], KEYS[0])?;
        self.wait_for_problem(copy, "waits for the other members")?;
        self.power_on(&[leader]);
        self.check_value(0, "new")?;
        // The copy has caught up, and now counts as the member.
        self.power_off(&[leader]);
        self.write(0, "newer")
    }

    fn roll_back_unseen(&mut self) -> Result<(), String> {
        let nodes @ [leader, original, lagging] = self.start_three()?;
        let copy = self.copy_node(original);
        self.power_off(&[lagging]);
        self.write(0, "new")?;
        self.power_off(&[leader, original]);
        self.roll_back(original, copy);
        self.power_on(&nodes);
        self.check_value(0, "new")
    }

    fn return_original(&mut self) -> Result<(), String> {
        let [_, original, other] = self.start_three()?;
        self.move_node(original)?;
        // A member keeps an ID at its new address only once that has answered its pings.
        self.run_for(ELECTION_NS)?;
        self.power_on(&[original]);
        self.wait_for_problem(original, "is a copy of")?;
        self.power_off(&[other]);
        self.write(0, "new")
    }

    /// Either copy may become the member, but only one.
    fn return_original_at_once(&mut self) -> Result<(), String> {
        let [_, original, other] = self.start_three()?;
        let moved = self.move_node(original)?;
        self.power_on(&[original]);
        self.wait_for("one copy to be refused", |cluster| {
            [original, moved]
                .iter()
                .any(|&node| cluster.has_problem(node, "is a copy of"))
        })?;
        self.check_value(0, "old")?;
        // The remaining copy may have met the other one, and must confirm its identity again.
        self.run_for(ELECTION_NS)?;
        self.power_off(&[other]);
        self.write(0, "new")
    }

    fn copy_group(&mut self, group: u16) -> Result<(), String> {
        self.start_groups(&[1, 1])?;
        let before = self.map();
        let copy = self.copy_node(usize::from(group));
        self.power_on(&[copy]);
        self.check_rejections(&[copy], KEYS[usize::from(group)])?;
        self.wait_for_problem(copy, "is a copy of")?;
        if self.map() != before {
            return Err("the copy changed the map".into());
        }
        self.check_value(group, "old")
    }

    fn roll_back_group(&mut self, group: u16) -> Result<(), String> {
        let mut sizes = [1, 1];
        sizes[usize::from(group)] = if self.world.rng.one_in(2) { 1 } else { 3 };
        self.start_groups(&sizes)?;
        let members = self.members(group);
        let others = self.members(1 - group);
        let copies: Vec<usize> = members.iter().map(|&node| self.copy_node(node)).collect();
        self.write(group, "new")?;
        self.run_for(WATERMARK_NS)?;
        self.power_off(&members);
        self.power_off(&others);
        members
            .iter()
            .zip(copies)
            .for_each(|(&node, copy)| self.roll_back(node, copy));
        self.power_on(&others);
        self.check_value(1 - group, "old")?;
        self.power_on(&members);
        self.check_rejections(&members, KEYS[usize::from(group)])?;
        self.wait_for_problem(members[0], "lacks committed writes")?;
        self.power_off(&members);
        self.replace(group, if group == 0 { "main" } else { "g1" })?;
        self.write(group, "newer")
    }

    fn wipe_first_group(&mut self, size: usize, is_watched: bool) -> Result<(), String> {
        self.start_groups(&[size, 1])?;
        let wiped = self.lose(0);
        for &node in &wiped {
            self.world.nodes[node].disk = self.world.empty_disk();
        }
        self.power_on(&wiped);
        if !is_watched {
            let others = self.lose(1);
            self.write(0, "split")?;
            self.power_on(&others);
        }
        let problem = if is_watched {
            "expects its first group here"
        } else {
            "another replica set"
        };
        wiped
            .iter()
            .try_for_each(|&node| self.wait_for_problem(node, problem))?;
        self.check_rejections(&wiped, KEYS[1])?;
        self.power_off(&wiped);
        self.replace(0, "main")?;
        self.check_value(1, "old")
    }

    fn change_all_addresses(&mut self) -> Result<(), String> {
        let first_size = if self.world.rng.one_in(2) { 1 } else { 3 };
        self.start_groups(&[first_size, 3, 1])?;
        let old = [0, 1, 2].map(|group| self.lose(group));
        let new = old.map(|nodes| {
            nodes
                .into_iter()
                .map(|node| self.copy_node(node))
                .collect::<Vec<_>>()
        });
        // The last group knows only the second one.
        for (nodes, seeds) in new.iter().zip([&new[0], &new[0], &new[1]]) {
            for &node in nodes {
                self.world.nodes[node].config.discovery.sources = seeds
                    .iter()
                    .copied()
                    .map(peer_address)
                    .map(PeerSource::Address)
                    .collect();
            }
            self.power_on(nodes);
        }
        let addresses: Vec<String> = new.concat().into_iter().map(peer_address).collect();
        self.wait_for("the map to have the new addresses", |cluster| {
            cluster.map().is_some_and(|map| {
                map.groups
                    .iter()
                    .flat_map(|group| &group.peers)
                    .all(|peer| addresses.contains(peer))
            })
        })?;
        (0..3).try_for_each(|group| self.check_value(group, "old"))?;
        self.complete_move(2, &[partition_of(KEYS[1])])
    }
}

/// Steps.
impl Cluster {
    /// Each group's key has the value `old`.
    fn start_groups(&mut self, sizes: &[usize]) -> Result<(), String> {
        for (group, &size) in (0..).zip(sizes) {
            self.add_group(size, Mix::Idle)?;
            if group > 0 {
                self.complete_move(group, &[partition_of(KEYS[usize::from(group)])])?;
            }
            self.write(group, "old")?;
        }
        // Lets every node store the commit index.
        self.run_for(500 * MS)
    }

    /// Returns the leader first.
    fn start_three(&mut self) -> Result<[usize; 3], String> {
        self.start_groups(&[3])?;
        self.wait_for("a leader", |cluster| cluster.leader(0).is_some())?;
        let (leader, _) = self.leader(0).expect("it was just found");
        Ok([0, 1, 2].map(|offset| (leader + offset) % 3))
    }

    /// Adds a stopped node at a new address, with a snapshot of the original's disk and its other
    /// settings.
    fn copy_node(&mut self, original: usize) -> usize {
        let copy = self.add_node(self.groups[original], 0, Mix::Idle);
        let mut config = self.world.nodes[original].config.clone();
        config.node.peer_address = peer_address(copy);
        self.world.nodes[copy].config = config;
        self.world.nodes[copy].disk = self.world.nodes[original].disk.copy(self.world.rng.bits());
        self.power_off(&[copy]);
        copy
    }

    /// Stops a member of the first group, and returns the copy that has taken its place.
    fn move_node(&mut self, original: usize) -> Result<usize, String> {
        self.power_off(&[original]);
        let moved = self.copy_node(original);
        self.power_on(&[moved]);
        self.check_value(0, "old")?;
        Ok(moved)
    }

    fn roll_back(&mut self, node: usize, copy: usize) {
        self.world.nodes[node].disk = self.world.nodes[copy].disk.clone();
    }

    fn power_on(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|&node| self.world.start(node));
    }

    fn write(&mut self, group: u16, value: &str) -> Result<(), String> {
        self.retry_on_leader(
            group,
            &format!("SET {} {value}", KEYS[usize::from(group)]),
            "+OK",
        )
    }

    /// All members of the group must have the value.
    fn check_value(&mut self, group: u16, value: &str) -> Result<(), String> {
        self.retry_on_leader(
            group,
            &format!("GET {}", KEYS[usize::from(group)]),
            &format!("\"{value}\""),
        )?;
        self.verify(group)
    }

    fn check_rejections(&mut self, nodes: &[usize], key: &str) -> Result<(), String> {
        let until_ns = self.now_ns() + ELECTION_NS;
        while self.now_ns() < until_ns {
            for &node in nodes {
                if self
                    .world
                    .ask(node, &format!("SET {key} stale"))
                    .is_ok_and(|reply| reply == "+OK")
                {
                    return Err(format!("node {node} accepted a write"));
                }
            }
            self.run_for(50 * MS)?;
        }
        Ok(())
    }

    fn wait_for_problem(&mut self, node: usize, text: &str) -> Result<(), String> {
        self.wait_for(&format!("node {node} to report {text:?}"), |cluster| {
            cluster.has_problem(node, text)
        })
    }

    fn has_problem(&self, node: usize, text: &str) -> bool {
        let status = self.world.statuses().nth(node).unwrap_or_default();
        status
            .problem
            .as_ref()
            .is_some_and(|problem| problem.contains(text))
    }
}

fn partition_of(key: &str) -> PartitionId {
    PartitionId::of(Slot::of(key.as_bytes()))
}
