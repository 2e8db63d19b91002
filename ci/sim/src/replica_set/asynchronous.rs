//! Asynchronous groups. Each [`Case`] checks some invariants of `docs/internals/async-groups.md`
//! under the workload of the other scenarios, and ends with equal digests.

use super::process::Pause;
use super::{MS, RECOVERY_NS_MAX, Report, World, run_world};
use config::replica_set::{ReadMode, ReplicationMode};
use replication::{ASYNC_MODE, AdminRequest, InjectedBug, MODE_KEY, Role, StreamBug, WITNESS_KEY};
use std::collections::BTreeSet;

const WITNESS: usize = 2;
const PLANNED_CHANGES: usize = 6;

/// What happens in a seed, and what must hold.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    /// Any faults. No reader on any member sees half of a cross-shard command.
    Random,
    /// Reads on followers under heavy load see no half of a cross-shard command either.
    BusyFollowers,
    /// Transfers and restarts of one member at a time lose nothing: the history is linearizable.
    Planned,
    /// The leader is cut off. It accepts no write once it has a successor, and later discards what
    /// has diverged.
    LostLeader,
    /// The leader restarts at once, without its data. A write that `WAIT` confirmed survives.
    EmptyRestart,
    /// `WAIT` does not count a follower whose cores stand still.
    StuckFollower,
    /// All members restart. The users survive, and the group waits for an absent member before it
    /// serves empty.
    TotalOutage,
    /// The services are refused by name.
    Refusals,
}

/// A bug that some case must detect.
#[derive(Clone, Copy, Debug)]
pub enum Bug {
    /// In the election.
    Raft(InjectedBug),
    /// In the stream.
    Stream(StreamBug),
}

/// Runs one seed and adds to `report`. An error describes the violation.
pub fn run(seed: u64, case: Case, bug: Option<Bug>, report: &mut Report) -> Result<(), String> {
    let (raft_bug, stream_bug) = match bug {
        Some(Bug::Raft(bug)) => (Some(bug), None),
        Some(Bug::Stream(bug)) => (None, Some(bug)),
        None => (None, None),
    };
    run_world(seed, raft_bug, report, |world| {
        world.stream_bug = stream_bug;
        world.make_asynchronous();
        if matches!(case, Case::Random | Case::BusyFollowers) {
            world.settings.peers.follower_reads = true;
        }
        if matches!(case, Case::Random) {
            return world.run_random_faults();
        }
        for node in &mut world.nodes {
            node.config.node.priority = 1;
        }
        world.history.spares_databases = true;
        let leader = world.await_readiness()?;
        match case {
            Case::Random => unreachable!("it has returned"),
            Case::BusyFollowers => world.read_under_load(),
            Case::Planned => world.make_planned_changes(),
            Case::LostLeader => world.lose_leader(leader),
            Case::EmptyRestart => world.restart_leader_empty(leader),
            Case::StuckFollower => world.wait_for_stuck_followers(leader),
            Case::TotalOutage => world.restart_everything(leader),
            Case::Refusals => world.check_refusals(leader),
        }
    })
}

impl World {
    /// Call it before any node has started.
    fn make_asynchronous(&mut self) {
        self.is_strict = false;
        self.settings.durability = None;
        let backlog_bytes = [0, 4 << 10, 16 << 20, 16 << 20][self.rng.below(4) as usize];
        let peers = &mut self.settings.peers;
        peers.mode = ReplicationMode::Async;
        peers.read_mode = ReadMode::Lease;
        peers.backlog_bytes = backlog_bytes;
        let has_witness = !self.rng.one_in(4);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let metadata = &mut node.config.node.metadata;
            metadata.insert(MODE_KEY.into(), ASYNC_MODE.into());
            if has_witness && index == WITNESS {
                metadata.insert(WITNESS_KEY.into(), "yes".into());
            }
        }
        self.note(format!(
            "asynchronous, backlog {backlog_bytes}, witness: {has_witness}"
        ));
    }

    pub(super) fn data_nodes(&self) -> Vec<usize> {
        let holds_data = |&node: &usize| !self.nodes[node].config.node.is_witness();
        (0..self.nodes.len()).filter(holds_data).collect()
    }

    fn followers_of(&self, leader: usize) -> Vec<usize> {
        let mut followers = self.data_nodes();
        followers.retain(|&node| node != leader);
        followers
    }

    fn serving_leader(&self) -> Option<usize> {
        self.leader().filter(|&node| {
            let process = self.nodes[node].process.as_ref();
            process.is_some_and(|process| process.shared.replica_set.is_leading())
        })
    }

    /// Waits until it is safe to restart any member, and returns the leader.
    fn await_readiness(&mut self) -> Result<usize, String> {
        let is_ready = |world: &World| {
            world.is_complete()
                && world.serving_leader().is_some()
                && (0..world.nodes.len()).all(|node| world.diagnosis(node).not_ready.is_none())
        };
        self.wait_until("readiness", RECOVERY_NS_MAX, is_ready)?;
        Ok(self.serving_leader().expect("it was just found"))
    }

    fn await_leader(&mut self) -> Result<usize, String> {
        self.wait_until("a leader", RECOVERY_NS_MAX, |world| {
            world.serving_leader().is_some()
        })?;
        Ok(self.serving_leader().expect("it was just found"))
    }

    fn run_busily(&mut self, duration_ms: u64) -> Result<(), String> {
        self.history.is_busy = true;
        self.run_until(self.network.now_ns() + duration_ms * MS)?;
        self.history.is_busy = false;
        Ok(())
    }

    fn read_under_load(&mut self) -> Result<(), String> {
        self.history.favors_group = true;
        self.run_busily(600)
    }

    fn make_planned_changes(&mut self) -> Result<(), String> {
        self.is_strict = true;
        for _ in 0..PLANNED_CHANGES {
            let leader = self.await_readiness()?;
            let delay_ms = 20 + self.rng.below(100);
            self.run_busily(delay_ms)?;
            let other = self.rng.below(self.nodes.len() as u64) as usize;
            if self.rng.one_in(2) {
                self.note(format!("node {leader} transfers"));
                let process = self.nodes[leader].process.as_ref().expect("it leads");
                process
                    .handle
                    .admin(AdminRequest::TransferLeader(None), drop);
            } else {
                let node = if self.rng.one_in(2) { leader } else { other };
                self.note(format!("node {node} shuts down"));
                self.send(node, "SHUTDOWN");
                let crashes = self.report.crashes;
                self.wait_until("the shutdown", RECOVERY_NS_MAX, |world| {
                    world.report.crashes > crashes
                })?;
            }
            self.run_busily(100)?;
        }
        Ok(())
    }

    fn lose_leader(&mut self, old: usize) -> Result<(), String> {
        self.cut_off_leader();
        self.expect(old, "SET probe:diverged 1", "+OK")?;
        let successor = self.await_successor(old, RECOVERY_NS_MAX)?;
        let mut client = self.send(old, "SET probe:late 1");
        self.run_busily(100)?;
        client.pump();
        let replies: Vec<_> = std::iter::from_fn(|| client.take_reply()).collect();
        if replies
            .get(1)
            .is_some_and(|reply| reply.to_string() == "+OK")
        {
            return Err(format!("nodes {old} and {successor} both accept writes"));
        }
        // The successor's stream must pass the old leader's position.
        self.run_busily(400)
    }

    fn restart_leader_empty(&mut self, mut leader: usize) -> Result<(), String> {
        for round in 0..3 {
            let count = self.followers_of(leader).len();
            self.expect(leader, &format!("SET probe:kept {round}"), "+OK")?;
            self.expect(leader, &format!("WAIT {count} 0"), &format!(":{count}"))?;
            self.crash(leader, false);
            self.nodes[leader].start_ns = self.network.now_ns();
            let successor = self.await_leader()?;
            let reply = self.ask(successor, "GET probe:kept")?;
            if reply != format!("\"{round}\"") {
                return Err(format!("a confirmed write was lost: {reply}"));
            }
            leader = self.await_readiness()?;
        }
        Ok(())
    }

    fn wait_for_stuck_followers(&mut self, leader: usize) -> Result<(), String> {
        let followers = self.followers_of(leader);
        let count = followers.len();
        self.expect(leader, &format!("WAIT {count} 0"), &format!(":{count}"))?;
        for &node in &followers {
            let process = self.nodes[node].process.as_mut().expect("it is ready");
            process.set_pause(Some(Pause::Cores));
        }
        self.expect(leader, "SET probe:unapplied 1", "+OK")?;
        let reply = self.ask(leader, "WAIT 1 100")?;
        if reply != ":0" {
            return Err(format!("WAIT counted {reply} that applied nothing"));
        }
        self.heal();
        self.expect(leader, &format!("WAIT {count} 0"), &format!(":{count}"))
    }

    fn restart_everything(&mut self, leader: usize) -> Result<(), String> {
        self.expect(leader, "ACL SETUSER probe on >secret +ping", "+OK")?;
        self.expect(leader, "SET probe:lost 1", "+OK")?;
        // Enough changes of users for the log to be compacted.
        let long_pattern = "k".repeat(2000);
        for round in 0..80 {
            let line = format!("ACL SETUSER filler resetkeys ~{long_pattern}{round}");
            self.expect(leader, &line, "+OK")?;
        }
        (0..self.nodes.len()).for_each(|node| self.crash(node, true));
        let absent = self.followers_of(leader)[0];
        let restarted_ns = self.network.now_ns();
        self.nodes[absent].start_ns = u64::MAX;
        self.network.partition(BTreeSet::new());
        let successor = self.await_leader()?;
        let wait_ns = self.nodes[successor].config.timeouts.dead.as_nanos() as u64;
        if self.network.now_ns() < restarted_ns + wait_ns {
            return Err("the group served empty without waiting for a member".into());
        }
        self.expect(successor, "GET probe:lost", "nil")?;
        self.expect(successor, "AUTH probe secret", "+OK")?;
        self.nodes[absent].start_ns = self.network.now_ns();
        Ok(())
    }

    fn check_refusals(&mut self, leader: usize) -> Result<(), String> {
        for line in ["KV.INCR counter", "LOCK.ACQUIRE a b", "WAITAOF 0 1 0"] {
            let name = line.split(' ').next().expect("it has a name");
            let reply = self.ask(leader, line)?;
            if !reply.starts_with(&format!("-ERR {name} is not available with --replication")) {
                return Err(format!("{line} was answered with {reply}"));
            }
        }
        let is_witness_leading = self.statuses().any(|status| {
            status.role == Role::Leader
                && status
                    .members
                    .iter()
                    .any(|member| member.id == status.id && member.info.is_witness())
        });
        if is_witness_leading {
            return Err("a witness leads".into());
        }
        Ok(())
    }
}
