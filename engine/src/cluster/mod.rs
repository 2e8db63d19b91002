//! What clients and operators see of a replica set: its topology, failover notifications, reports
//! and gateway forwarding.
//!
//! Everything here derives from the replication shard's [`Status`]. The data path is in
//! [`crate::replica_set`].

mod differences;
mod failover;
pub mod forward;
pub(crate) mod report;

pub(crate) use failover::switch_message;

use crate::replica_set::ReplicaSet;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::MonotonicNs;
use persistence::records::cluster_map::View;
use persistence::timeline::Counters;
use replication::{CopyState, Diagnosis, GroupId, Member, Problem, Role, Status};
use shards::PartitionId;
use shards::wal::FeatureLevel;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// What reports and the forwarding threads read from the rest of the server.
pub trait Node {
    fn replica_set(&self) -> &ReplicaSet;

    /// The map of a sharded cluster.
    fn view(&self) -> Option<Arc<View>>;

    /// The group that serves a partition, as far as this node knows.
    fn owner(&self, view: &View, partition: PartitionId) -> GroupId;

    /// Whether this node's group has left the cluster.
    fn is_removed(&self) -> bool;

    /// The JSON description of a sharded cluster.
    fn sharding_summary(&self) -> Option<serde_json::Value>;

    /// Appends the `INFO` fields of a sharded cluster.
    fn sharding_info(&self, text: &mut Vec<u8>);
}

/// State shared by the cores and the replication shard's callbacks.
#[derive(Default)]
pub struct ClusterState {
    cores: Mutex<BTreeMap<CoreId, PerCore>>,
    /// Set once a forced recovery is confirmed.
    recovery: OnceLock<Counters>,
}

#[derive(Default)]
struct PerCore {
    /// The last leader that this core has seen.
    leader: Option<Member>,
    /// Since when this node, which led last, has known no leader.
    leaderless_since: Option<MonotonicNs>,
    /// Whether that has lasted longer than an election, so that it is probably cut off from its
    /// successor.
    is_isolated: bool,
    /// Replies to administrative commands, which the core has yet to send.
    replies: Vec<(ReplyHandle, Vec<u8>)>,
}

impl ClusterState {
    /// Whether the server stopped in order to restart as the only member.
    pub fn is_recovery_requested(&self) -> bool {
        self.recovery.get().is_some()
    }

    /// What the requested recovery does with the counters.
    pub fn recovery_counters(&self) -> Option<Counters> {
        self.recovery.get().copied()
    }

    /// Returns the choice in force, which is that of the first request.
    pub(crate) fn request_recovery(&self, counters: Counters) -> Counters {
        *self.recovery.get_or_init(|| counters)
    }

    /// Queues a reply from any thread. The core sends it by its next periodic tick.
    pub(crate) fn complete(&self, core: CoreId, handle: ReplyHandle, reply: Vec<u8>) {
        self.with_core(core, |state| state.replies.push((handle, reply)));
    }

    fn with_core<T>(&self, core: CoreId, change: impl FnOnce(&mut PerCore) -> T) -> T {
        change(
            self.cores
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(core)
                .or_default(),
        )
    }
}

/// One node's view of its replica set: the status, and the members' health.
pub(crate) struct ClusterView {
    status: Arc<Status>,
    pub(crate) diagnosis: Arc<Diagnosis>,
    feature_level: FeatureLevel,
    /// In an asynchronous group, the bytes of the stream that this node has.
    stream_offset: Option<u64>,
}

impl ClusterView {
    /// `None` on a standalone server. The role is `Leader` only once all cores serve.
    pub(crate) fn of(set: &ReplicaSet) -> Option<ClusterView> {
        let mut status = set.handle()?.status();
        if status.role == Role::Leader && !set.is_leading() {
            Arc::make_mut(&mut status).role = Role::Candidate;
        }
        Some(ClusterView {
            status,
            diagnosis: set.diagnosis()?,
            feature_level: set.raft().feature_level().get(),
            stream_offset: set.stream().map(|stream| stream.position().offset),
        })
    }

    fn is_async(&self) -> bool {
        self.stream_offset.is_some()
    }

    /// The value of `--replication`.
    fn mode(&self) -> &'static str {
        if self.is_async() { "async" } else { "sync" }
    }

    /// This node's replication offset, as Redis clients see it: a log index, or in an asynchronous
    /// group a byte count.
    pub(crate) fn offset(&self) -> u64 {
        self.stream_offset.unwrap_or(self.commit_index)
    }

    /// Like [`ClusterView::offset`], for what this follower has applied.
    pub(crate) fn applied_offset(&self) -> u64 {
        self.stream_offset.unwrap_or(self.applied_index)
    }

    /// Like [`ClusterView::offset`], for a follower. `None` until it has a whole copy.
    pub(crate) fn offset_of(&self, follower: &Member) -> Option<u64> {
        let offset = if self.is_async() {
            let copy = self.diagnosis.copies.get(&follower.id);
            copy.filter(|copy| copy.state == CopyState::Whole)?.offset
        } else {
            Some(follower.synced_index).filter(|index| *index > 0)?
        };
        Some(offset.min(self.offset()))
    }

    /// Like [`ClusterView::offset`], for what any member has applied. In an asynchronous group, it
    /// is 0 for the members of other groups.
    pub(crate) fn applied_offset_of(&self, member: &Member) -> u64 {
        if !self.is_async() {
            return member.applied_index;
        }
        let copy = self.diagnosis.copies.get(&member.id);
        copy.map_or(0, |copy| copy.offset)
    }

    /// Whether this node leads and answers requests. With a full disk, it stays only if it has no
    /// successor, and then serves reads.
    pub(crate) fn is_serving(&self) -> bool {
        self.role == Role::Leader
            && !self
                .diagnosis
                .problem
                .is_some_and(|problem| problem.stops_writes() && problem != Problem::DiskFull)
    }
}

impl Deref for ClusterView {
    type Target = Status;

    fn deref(&self) -> &Status {
        &self.status
    }
}
