//! The data plane of a sharded cluster: serving only this group's partitions, and moving them
//! between groups.
//!
//! The `coordinator` and the `sender` are tasks on the replication shard. They keep no state that
//! matters after a crash, and call the cores, which log every step as `source` or `target`. See
//! `docs/internals/sharding.md`.

mod assign;
pub(crate) mod coordinator;
mod drain;
mod gate;
mod protocol;
mod sender;
mod source;
mod target;
mod worker;

pub(crate) use gate::{Session, Sessions};
pub(crate) use protocol::SERVICE;
pub(crate) use worker::{Action, Context, Moves};

use persistence::records::cluster_map::{ClusterMap, View};
use replication::GroupId;
use shards::PartitionId;
use shards::key::PARTITION_COUNT;
use shards::partitions::{Ownership, State};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// A message between the cores of one node.
#[derive(Clone, Copy, Debug)]
pub enum MoveMessage {
    /// A partition's status has changed.
    Wake,
    /// Answer with a fence once the requests admitted so far have executed. The number identifies
    /// the attempt.
    Drain(u64),
    /// Follows, in the request order, all the sender's requests for the draining partition.
    Fence(u64),
}

/// The steps of a move, in order, and those that only follow a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The source has accepted a move that the first group recorded.
    Start,
    /// The target has logged an empty hidden copy.
    Begin,
    /// The source has read a chunk.
    Read,
    /// The target has logged a chunk.
    Append,
    /// The source holds new requests.
    Drain,
    /// The source has logged the freeze.
    Freeze,
    /// The target has logged its ownership.
    Adopt,
    /// The source has logged that the partition is gone.
    Release,
    /// The target has decided a move whose outcome the source did not know.
    Resolve,
    /// The source has logged that it keeps the partition.
    Abort,
}

/// A partition's ownership, as its core shows it to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// It belongs here if this is the first group.
    Initial,
    Owned,
    /// New requests wait, and admitted ones finish.
    Draining,
    /// No request may use it.
    Frozen,
    Moved {
        to: u16,
        epoch: u64,
    },
}

impl Status {
    fn of(ownership: Option<Ownership>) -> Status {
        ownership.map_or(Status::Initial, |Ownership { epoch, state }| match state {
            State::Owned => Status::Owned,
            State::Frozen(_) => Status::Frozen,
            State::Moved(to) => Status::Moved { to, epoch },
        })
    }

    /// The map changes after a move, and not at all while the first group is down, so this group's
    /// own record takes precedence.
    fn owner(self, view: &View, partition: PartitionId) -> GroupId {
        let mapped = view.map.owners[usize::from(partition.0)];
        match self {
            _ if view.map.was_removed(view.own) => mapped,
            Status::Owned | Status::Draining => view.own,
            Status::Moved { to, epoch } if mapped == view.own || view.map.epoch <= epoch => {
                GroupId(to)
            }
            Status::Initial | Status::Frozen | Status::Moved { .. } => mapped,
        }
    }

    fn to_bits(self) -> u64 {
        match self {
            Status::Initial => 0,
            Status::Owned => 1,
            Status::Draining => 2,
            Status::Frozen => 3,
            Status::Moved { to, epoch } => 4 | u64::from(to) << 3 | epoch << 19,
        }
    }

    fn from_bits(bits: u64) -> Status {
        let simple = [
            Status::Initial,
            Status::Owned,
            Status::Draining,
            Status::Frozen,
        ]
        .get(bits as usize)
        .copied();
        simple.unwrap_or(Status::Moved {
            to: (bits >> 3) as u16,
            epoch: bits >> 19,
        })
    }
}

/// The status of every partition, and statistics. Only a partition's core changes its status.
pub struct SharedMoves {
    statuses: Box<[AtomicU64]>,
    /// Advances after any status has changed.
    version: AtomicU64,
    steps: [AtomicU64; Step::Abort as usize + 1],
    sent_bytes: AtomicU64,
    frozen_ns_total: AtomicU64,
    frozen_ns_max: AtomicU64,
}

impl Default for SharedMoves {
    fn default() -> SharedMoves {
        let statuses = (0..PARTITION_COUNT)
            .map(|_| AtomicU64::new(Status::Initial.to_bits()))
            .collect();
        SharedMoves {
            statuses,
            version: AtomicU64::new(0),
            steps: Default::default(),
            sent_bytes: AtomicU64::new(0),
            frozen_ns_total: AtomicU64::new(0),
            frozen_ns_max: AtomicU64::new(0),
        }
    }
}

impl SharedMoves {
    /// How often this process has taken a step.
    pub fn count(&self, step: Step) -> u64 {
        self.steps[step as usize].load(Relaxed)
    }

    /// Fields for `INFO`.
    pub(crate) fn info(&self) -> [(&'static str, u64); 6] {
        [
            ("partitions_sent", self.count(Step::Release)),
            ("partitions_received", self.count(Step::Adopt)),
            ("partition_moves_aborted", self.count(Step::Abort)),
            ("partition_bytes_sent", self.sent_bytes.load(Relaxed)),
            (
                "partition_frozen_us_total",
                self.frozen_ns_total.load(Relaxed) / 1000,
            ),
            (
                "partition_frozen_us_max",
                self.frozen_ns_max.load(Relaxed) / 1000,
            ),
        ]
    }

    /// The group that serves a partition, as far as this node knows.
    pub(crate) fn owner(&self, view: &View, partition: PartitionId) -> GroupId {
        self.status(partition).owner(view, partition)
    }

    /// Whether this group, which is not the first, owns what `map` gives it. Partitions that are
    /// moving do not count.
    pub(crate) fn agrees_with(&self, map: &ClusterMap, own: GroupId) -> bool {
        let mut settled = (0..)
            .zip(&map.owners)
            .filter(|(partition, _)| map.active.iter().all(|step| step.partition != *partition));
        settled.all(|(partition, owner)| {
            (*owner == own)
                == matches!(
                    self.status(PartitionId(partition)),
                    Status::Owned | Status::Frozen
                )
        })
    }

    fn record(&self, step: Step) {
        self.steps[step as usize].fetch_add(1, Relaxed);
    }

    fn status(&self, partition: PartitionId) -> Status {
        Status::from_bits(self.statuses[usize::from(partition.0)].load(SeqCst))
    }

    /// Returns whether the status changed.
    fn publish(&self, partition: PartitionId, status: Status) -> bool {
        let has_changed = self.statuses[usize::from(partition.0)].swap(status.to_bits(), SeqCst)
            != status.to_bits();
        self.version.fetch_add(u64::from(has_changed), SeqCst);
        has_changed
    }
}
