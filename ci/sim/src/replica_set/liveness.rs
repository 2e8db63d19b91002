//! Nodes that stay half alive. Unlike the random faults, these last, so the replica set itself must
//! route around them.
//!
//! Each run ends like any other: the node is cured, all members must converge, and the history must
//! be linearizable.

use super::clients::OPAQUE_DB;
use super::process::{Pause, SUPERVISION_STALL_NS};
use super::{HOUR_MS, MS, RECOVERY_NS_MAX, Report, World, peer_address, run_world};
use crate::{Client, MAIN};
use netio::sim::{DiskOptions, SimOptions};
use replication::{Diagnosis, Problem};
use std::sync::Arc;

/// The stall limit, plus an election with the longest simulated timeout.
const FAILOVER_NS_MAX: u64 = SUPERVISION_STALL_NS + 1600 * MS;
/// Involves every core.
const WRITE: &str = "MSET probe:a 1 probe:b 1 probe:c 1 probe:d 1 probe:e 1 probe:f 1";

/// What is wrong with a node.
#[derive(Clone, Copy, Debug)]
pub enum Impairment {
    /// Its log writes do not complete.
    StalledDisk,
    /// One of its cores does not run.
    StuckCore,
    /// Its system clock is an hour ahead.
    ClockAhead,
    /// Its system clock is an hour behind.
    ClockBehind,
}

/// Who is sick, and what must hold.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    /// The leader gives way in time.
    Leader(Impairment),
    /// A follower accepts no transfer, and does not succeed a leader that shuts down.
    Follower(Impairment),
    /// No successor would do better, so the leader stays.
    Everyone(Impairment),
    /// Every disk is slow but makes progress, so the leader stays.
    SlowDisks,
    /// A transfer is forced before a stuck core is even noticed.
    ForcedTransfer,
    /// All clocks were ahead and are corrected. A reset makes expiry right again.
    ShiftedClock,
}

/// Runs one seed and adds to `report`. An error describes the violation.
pub fn run(seed: u64, case: Case, report: &mut Report) -> Result<(), String> {
    run_world(seed, None, report, |world| {
        world
            .nodes
            .iter_mut()
            .for_each(|node| node.config.node.priority = 1);
        world.history.spares_databases = true;
        world.wait_until("readiness", RECOVERY_NS_MAX, |world| {
            world.is_complete()
                && (0..world.nodes.len()).all(|node| world.diagnosis(node).not_ready.is_none())
        })?;
        let leader = world.leader().ok_or("no leader")?;
        world.note(format!("{case:?} with leader {leader}"));
        match case {
            Case::Leader(impairment) => world.replace_impaired_leader(leader, impairment),
            Case::Follower(impairment) => world.avoid_impaired_follower(leader, impairment),
            Case::Everyone(impairment) => {
                world.keep_leader(leader, |world, node| world.impair(node, impairment))
            }
            Case::SlowDisks => world.keep_leader(leader, |world, node| {
                world.nodes[node].disk.set_options(DiskOptions {
                    slow_one_in: 1,
                    slow_ns: 50 * MS..=150 * MS,
                    ..DiskOptions::default()
                });
            }),
            Case::ForcedTransfer => world.force_transfer(leader),
            Case::ShiftedClock => world.reset_shifted_clock(leader),
        }
    })
}

impl World {
    fn replace_impaired_leader(
        &mut self,
        impaired: usize,
        impairment: Impairment,
    ) -> Result<(), String> {
        self.impair(impaired, impairment);
        // An idle disk cannot be seen to stall.
        self.send(impaired, WRITE);
        let successor = self.await_successor(impaired, FAILOVER_NS_MAX)?;
        self.expect_diagnosis(successor, impaired, impairment)?;
        self.check_expiry(successor, "probe:")?;
        self.keep_leader(successor, |_, _| {})
    }

    fn avoid_impaired_follower(
        &mut self,
        leader: usize,
        impairment: Impairment,
    ) -> Result<(), String> {
        let impaired = (leader + 1) % 3;
        self.impair(impaired, impairment);
        self.expect(leader, WRITE, "+OK")?;
        self.expect_diagnosis(leader, impaired, impairment)?;
        for force in ["", " FORCE"] {
            let reply = self.ask(
                leader,
                &format!(
                    "REPLICASET TRANSFER-LEADER {}{force}",
                    peer_address(impaired)
                ),
            )?;
            if !reply.contains("cannot lead") {
                return Err(format!("a transfer to the sick node gave {reply}"));
            }
        }
        // The former leader restarts at once, so a healthy majority exists.
        self.crash(leader, false);
        self.nodes[leader].start_ns = self.network.now_ns();
        let successor = self.await_successor(impaired, 2 * FAILOVER_NS_MAX)?;
        self.check_expiry(successor, "probe:")
    }

    /// Applies `change` to every node, and checks that no election follows.
    fn keep_leader(
        &mut self,
        leader: usize,
        change: impl Fn(&mut World, usize),
    ) -> Result<(), String> {
        let term = |world: &World| world.statuses().map(|status| status.term).max();
        let before = term(self);
        (0..self.nodes.len()).for_each(|node| change(self, node));
        self.send(leader, WRITE);
        self.run_until(self.network.now_ns() + SUPERVISION_STALL_NS * 3 / 2)?;
        if (term(self), self.leader()) == (before, Some(leader)) {
            Ok(())
        } else {
            Err("a needless election".into())
        }
    }

    fn force_transfer(&mut self, impaired: usize) -> Result<(), String> {
        self.impair(impaired, Impairment::StuckCore);
        let asked = (impaired + 1) % 3;
        let target = (impaired + 2) % 3;
        let id = self.statuses().nth(target).unwrap_or_default().id;
        let reply = self.ask(asked, &format!("REPLICASET TRANSFER-LEADER {id} FORCE"))?;
        let successor = self
            .await_successor(impaired, SUPERVISION_STALL_NS / 2)
            .map_err(|why| format!("{why} after {reply}"))?;
        if successor == target && reply.contains(&id.to_string()) {
            Ok(())
        } else {
            Err(format!("node {successor} leads after {reply}"))
        }
    }

    fn reset_shifted_clock(&mut self, leader: usize) -> Result<(), String> {
        self.keep_leader(leader, |world, node| world.set_clock_error(node, HOUR_MS))?;
        // Reads hide these, but followers free them only once a later timestamp is logged.
        self.expect(leader, "SET probe:gone 1 PX 30", "+OK")?;
        self.expect(leader, "HSET probe:hash gone 1 kept 1", ":2")?;
        self.expect(leader, "HPEXPIRE probe:hash 30 FIELDS 1 gone", "[:1]")?;
        self.expect(leader, "SET probe:kept 1 EX 600", "+OK")?;
        self.keep_leader(leader, |world, node| world.set_clock_error(node, 0))?;
        if self.diagnosis(leader).problem != Some(Problem::ShiftedClock)
            || self.check_expiry(leader, "probe:").is_ok()
        {
            return Err("the shifted clock is not reported, or has no effect".into());
        }
        while self
            .ask(leader, "REPLICASET RESET-CLOCK")?
            .contains("snapshot")
        {}
        self.wait_until("the end of the problem", 500 * MS, |world| {
            world.diagnosis(leader).problem.is_none()
        })?;
        self.check_expiry(leader, "probe:")?;
        self.crash(leader, true);
        self.nodes[leader].start_ns = u64::MAX;
        let successor = self.await_successor(leader, FAILOVER_NS_MAX)?;
        self.nodes[leader].start_ns = self.network.now_ns();
        self.check_expiry(successor, "probe:")?;
        self.expect(successor, "MGET probe:gone probe:kept", "[nil \"1\"]")?;
        self.expect(successor, "HLEN probe:hash", ":1")
    }

    fn impair(&mut self, node: usize, impairment: Impairment) {
        let process = self.nodes[node].process.as_mut().expect("the node runs");
        let core = self.rng.below(process.cores().count() as u64) as usize;
        match impairment {
            Impairment::StalledDisk => process.set_pause(Some(Pause::Disk)),
            Impairment::StuckCore => process.set_pause(Some(Pause::Core(core))),
            Impairment::ClockAhead => self.set_clock_error(node, HOUR_MS),
            Impairment::ClockBehind => self.set_clock_error(node, -HOUR_MS),
        }
    }

    /// Waits until a node other than `impaired` acknowledges a write.
    pub(super) fn await_successor(
        &mut self,
        impaired: usize,
        limit_ns: u64,
    ) -> Result<usize, String> {
        let deadline_ns = self.network.now_ns() + limit_ns;
        let serving = |world: &World| {
            let is_serving = |&node: &usize| {
                world.nodes[node]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.shared.replica_set.is_leading())
            };
            world
                .leader()
                .filter(|&node| node != impaired)
                .filter(is_serving)
        };
        self.wait_until("a successor", limit_ns, |world| serving(world).is_some())?;
        let successor = serving(self).expect("it was just found");
        self.expect(successor, WRITE, "+OK")?;
        if self.network.now_ns() <= deadline_ns {
            Ok(successor)
        } else {
            Err("the successor's first write came too late".into())
        }
    }

    /// The sick node must not be ready, and `observer` must know why.
    fn expect_diagnosis(
        &mut self,
        observer: usize,
        impaired: usize,
        impairment: Impairment,
    ) -> Result<(), String> {
        let id = self.statuses().nth(impaired).unwrap_or_default().id;
        let problem = match impairment {
            Impairment::StalledDisk => Problem::DiskStalled,
            Impairment::StuckCore => Problem::CoreStalled,
            Impairment::ClockAhead | Impairment::ClockBehind => Problem::WrongClock,
        };
        self.wait_until(&format!("{problem:?}"), FAILOVER_NS_MAX, |world| {
            world.diagnosis(observer).problems.get(&id) == Some(&problem)
                && world.diagnosis(impaired).not_ready.is_some()
        })
    }

    /// A key that expires in ten minutes of true time must exist, and one that has expired must
    /// not.
    pub(super) fn check_expiry(&mut self, leader: usize, prefix: &str) -> Result<(), String> {
        let now_ms = SimOptions::default().wall_start_ms + self.network.now_ns() / MS;
        self.expect(
            leader,
            &format!("SET {prefix}live 1 PXAT {}", now_ms + 600_000),
            "+OK",
        )?;
        self.expect(
            leader,
            &format!("SET {prefix}dead 1 PXAT {}", now_ms - 600_000),
            "+OK",
        )?;
        self.expect(
            leader,
            &format!("MGET {prefix}live {prefix}dead"),
            "[\"1\" nil]",
        )
    }

    pub(super) fn diagnosis(&self, node: usize) -> Arc<Diagnosis> {
        self.nodes[node]
            .process
            .as_ref()
            .map(|process| process.handle.diagnosis(None))
            .unwrap_or_default()
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        limit_ns: u64,
        is_done: impl Fn(&World) -> bool,
    ) -> Result<(), String> {
        let deadline_ns = self.network.now_ns() + limit_ns;
        while !is_done(self) {
            if self.network.now_ns() > deadline_ns {
                return Err(format!("waited {} ms for {what}", limit_ns / MS));
            }
            self.run_until(self.network.now_ns() + 20 * MS)?;
        }
        Ok(())
    }

    pub(super) fn send(&mut self, node: usize, line: &str) -> Client {
        let process = self.nodes[node].process.as_mut().expect("the node runs");
        let mut client = Client::connect(&process.machine, MAIN.parse().expect("an address"));
        client.send(&format!("SELECT {OPAQUE_DB}"));
        client.send(line);
        process.schedule();
        client
    }

    pub(super) fn ask(&mut self, node: usize, line: &str) -> Result<String, String> {
        let mut client = self.send(node, line);
        let deadline_ns = self.network.now_ns() + FAILOVER_NS_MAX;
        let mut replies = Vec::new();
        while replies.len() < 2 && !client.is_closed() && self.network.now_ns() < deadline_ns {
            self.run_until(self.network.now_ns() + MS)?;
            client.pump();
            replies.extend(std::iter::from_fn(|| client.take_reply()));
        }
        client.close();
        replies
            .get(1)
            .map(ToString::to_string)
            .ok_or_else(|| format!("node {node} did not answer {line}"))
    }

    pub(super) fn expect(&mut self, node: usize, line: &str, expected: &str) -> Result<(), String> {
        let reply = self.ask(node, line)?;
        if reply == expected {
            Ok(())
        } else {
            Err(format!(
                "node {node} answered {line} with {reply}, not {expected}"
            ))
        }
    }
}
