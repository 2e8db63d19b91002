//! Faults and operator actions. Most of them target the leader.

use super::platform::peer_address;
use super::process::Pause;
use super::{DELAY_NS_MAX, HOUR_MS, MS, World};
use crate::{Client, MAIN};
use netio::sim::DiskOptions;
use replication::{AdminRequest, Role};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Isolate,
    BlockIncoming,
    BlockOutgoing,
    RandomPartition,
    SlowNetwork,
    ResetConnections,
    Pause(Pause),
    Crash,
    CrashInDiskRequest,
    PowerLossEverywhere,
    SlowDisk,
    FailingDisk,
    FullDisk,
    WallClockJump,
    WrongClock,
    AllClocksAhead,
    Command(&'static str),
    Transfer,
    Verify,
    Remove,
    Wipe,
}

const FAULTS: &[Fault] = &[
    Fault::Isolate,
    Fault::Isolate,
    Fault::BlockIncoming,
    Fault::BlockOutgoing,
    Fault::RandomPartition,
    Fault::SlowNetwork,
    Fault::ResetConnections,
    Fault::Pause(Pause::Process),
    Fault::Pause(Pause::Shard),
    Fault::Pause(Pause::Cores),
    Fault::Pause(Pause::Core(0)),
    Fault::Pause(Pause::Core(1)),
    Fault::Pause(Pause::Disk),
    Fault::Crash,
    Fault::CrashInDiskRequest,
    Fault::CrashInDiskRequest,
    Fault::PowerLossEverywhere,
    Fault::SlowDisk,
    Fault::FailingDisk,
    Fault::FullDisk,
    Fault::WallClockJump,
    Fault::WrongClock,
    Fault::AllClocksAhead,
    Fault::Command("REPLICASET RESET-CLOCK"),
    Fault::Command("REPLICASET TRANSFER-LEADER FORCE"),
    Fault::Command("BGSAVE"),
    Fault::Command("BGSAVE"),
    Fault::Command("SHUTDOWN"),
    Fault::Transfer,
    Fault::Transfer,
    Fault::Verify,
    Fault::Remove,
    Fault::Wipe,
];

impl World {
    pub(super) fn inject_random_fault(&mut self) {
        let fault = FAULTS[self.rng.below(FAULTS.len() as u64) as usize];
        let any = self.rng.below(self.nodes.len() as u64) as usize;
        let target = self.leader().filter(|_| !self.rng.one_in(3)).unwrap_or(any);
        self.inject(fault, target);
    }

    pub(super) fn inject_any_fault(&mut self, target: usize) {
        // Groups whose clocks differ by an hour refuse to move partitions until an operator resets
        // them.
        let fault = match FAULTS[self.rng.below(FAULTS.len() as u64) as usize] {
            Fault::WrongClock | Fault::AllClocksAhead => Fault::WallClockJump,
            fault => fault,
        };
        self.inject(fault, target);
    }

    pub(super) fn cut_off_leader(&mut self) {
        let fault = if self.rng.one_in(2) {
            Fault::Isolate
        } else {
            Fault::Pause(Pause::Shard)
        };
        self.inject(fault, self.leader().unwrap_or(0));
    }

    /// Injects a fault that costs a leader its office if it lasts.
    pub(super) fn depose(&mut self, leader: usize) {
        const DEPOSING: [Fault; 7] = [
            Fault::Isolate,
            Fault::Isolate,
            Fault::BlockIncoming,
            Fault::BlockOutgoing,
            Fault::Crash,
            Fault::Pause(Pause::Shard),
            Fault::Command("REPLICASET TRANSFER-LEADER FORCE"),
        ];
        let fault = DEPOSING[self.rng.below(DEPOSING.len() as u64) as usize];
        self.inject(fault, leader);
    }

    fn inject(&mut self, fault: Fault, target: usize) {
        let count = self.nodes.len();
        let other = self.rng.below(count as u64) as usize;
        self.note(format!("{fault:?} on node {target}"));
        let routes = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let node = &mut self.nodes[target];
        let healthy = DiskOptions::default();
        self.has_saved |= matches!(fault, Fault::Command("BGSAVE"));
        node.may_fail |= matches!(fault, Fault::FailingDisk | Fault::FullDisk);
        match (fault, &mut node.process) {
            (Fault::Isolate, _) => self.network.partition(
                routes
                    .filter(|&(from, to)| from == target || to == target)
                    .collect(),
            ),
            (Fault::BlockIncoming, _) => self
                .network
                .partition(routes.filter(|&(_, to)| to == target).collect()),
            (Fault::BlockOutgoing, _) => self
                .network
                .partition(routes.filter(|&(from, _)| from == target).collect()),
            (Fault::RandomPartition, _) => self
                .network
                .partition(routes.filter(|_| self.rng.one_in(3)).collect()),
            (Fault::SlowNetwork, _) => self
                .network
                .delay_ns_max
                .set(self.rng.within(&(10..=150)) * MS),
            (Fault::ResetConnections, _) => self.network.reset_some_connections(),
            (Fault::PowerLossEverywhere, _) => (0..count).for_each(|node| self.crash(node, true)),
            (Fault::SlowDisk, _) => node.disk.set_options(DiskOptions {
                slow_one_in: 3,
                slow_ns: 5 * MS..=400 * MS,
                ..healthy
            }),
            (Fault::FailingDisk, _) => node.disk.set_options(DiskOptions {
                write_error_one_in: 12,
                sync_error_one_in: 12,
                ..healthy
            }),
            (Fault::FullDisk, _) => node.disk.set_options(DiskOptions {
                full_one_in: 1,
                ..healthy
            }),
            (Fault::CrashInDiskRequest, _) => node.disk.crash_at(1 + self.rng.below(60)),
            (Fault::WrongClock, _) => self.set_clock_error(
                target,
                if other.is_multiple_of(2) {
                    HOUR_MS
                } else {
                    -HOUR_MS
                },
            ),
            (Fault::AllClocksAhead, _) => {
                (0..count).for_each(|node| self.set_clock_error(node, HOUR_MS))
            }
            (_, None) => {}
            (Fault::Crash, _) => self.crash(target, other.is_multiple_of(2)),
            (Fault::Pause(pause), Some(process)) => process.set_pause(Some(pause)),
            (Fault::WallClockJump, Some(process)) => process
                .machine
                .move_wall_clock(self.rng.below(4000) as i64 - 2000),
            (Fault::Command(line), Some(process)) => {
                Client::connect(&process.machine, MAIN.parse().expect("an address")).send(line)
            }
            (Fault::Transfer, Some(process)) => {
                process.handle.admin(
                    AdminRequest::TransferLeader((other != target).then(|| peer_address(other))),
                    drop,
                );
            }
            (Fault::Verify, _) => self.verify(target),
            (Fault::Remove | Fault::Wipe, Some(process)) => {
                // Losing two members' disks may cost the majority for good.
                let handle = process.handle.clone();
                if self.is_complete() && !std::mem::replace(&mut self.has_lost_member, true) {
                    match fault {
                        Fault::Remove => {
                            handle.admin(AdminRequest::Remove(peer_address(target)), drop)
                        }
                        _ => self.wipe(target),
                    }
                }
            }
        }
    }

    /// Sets how far a node's system clock is off. The error outlasts a restart.
    pub(super) fn set_clock_error(&mut self, node: usize, error_ms: i64) {
        let change_ms = error_ms - self.clock_errors_ms.insert(node, error_ms).unwrap_or(0);
        if let Some(process) = self.nodes[node].process.as_ref().filter(|_| change_ms != 0) {
            process.machine.move_wall_clock(change_ms);
        }
    }

    fn wipe(&mut self, node: usize) {
        self.crash(node, true);
        self.note(format!("node {node} gets an empty disk"));
        self.nodes[node].disk = self.empty_disk();
        self.report.replaced_nodes += 1;
    }

    /// Ends every fault that lasts, and lets removed nodes join again.
    pub(super) fn heal(&mut self) {
        self.network.partition(BTreeSet::new());
        self.network.delay_ns_max.set(DELAY_NS_MAX);
        for index in 0..self.nodes.len() {
            self.set_clock_error(index, 0);
            let node = &mut self.nodes[index];
            node.disk.set_options(DiskOptions::default());
            let Some(process) = &mut node.process else {
                continue;
            };
            process.set_pause(None);
            if process.handle.status().role == Role::Removed {
                self.wipe(index);
            }
        }
    }
}
