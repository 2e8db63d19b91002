//! The control plane of a sharded cluster: its groups, the partition map and the cluster-wide
//! definitions.
//!
//! The first group stores them as system records, and the leader of every other group copies them
//! into its own log. Cores answer [`control`] requests; the logic that sends them runs as async
//! tasks on the replication shard. See `docs/internals/sharding.md`.

pub(crate) mod admin;
pub mod backup;
mod control;
pub(crate) mod forward;
mod operations;
pub(crate) mod pins;
mod plan;
pub(crate) mod replace;
pub(crate) mod replace_first;
pub(crate) mod report;
mod requests;
mod restore_point;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;
mod weights;

pub use control::{read_map, update_map};
pub(crate) use operations::{CoreReply, Profile};
pub(crate) use requests::{Action, Context, GroupRequests, encoded, publish_view};

use crate::replica_set::ReplicaSet;
use base::slot_map::CoreId;
use config::replica_set::topology;
use config::replica_set::topology::Address;
use config::settings::Settings;
use netio::ConnId;
use persistence::records::cluster_map::View;
use replication::{GroupId, Handle, Topology};
use shards::Slot;
use shards::wal::FeatureLevel;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

/// This node's committed copy of the map, shared by all threads.
#[derive(Default)]
pub struct Groups {
    view: Mutex<Option<Arc<View>>>,
    /// Counts the changes of `view`.
    version: AtomicU64,
    is_sharded: AtomicBool,
    /// Whether this process has asked the other groups if its own was removed, and their answer.
    is_checked: AtomicBool,
    was_removed: AtomicBool,
    /// The connections that have a task, each with a channel that closes when its latest one ends.
    tasks: Mutex<Vec<(CoreId, ConnId, flume::Receiver<()>)>>,
    /// This node's part in cluster backups.
    pub backups: backup::Backups,
}

impl Groups {
    /// `None` on a standalone server, and in a replica set that no group has joined.
    pub fn view(&self) -> Option<Arc<View>> {
        self.view
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Whether there is another group.
    pub fn is_sharded(&self) -> bool {
        self.is_sharded.load(SeqCst)
    }

    /// Whether this node's group has left the cluster. Another group may know that before `view`
    /// shows it.
    pub(crate) fn has_left(&self, view: &View) -> bool {
        view.map.was_removed(view.own) || self.was_removed.load(SeqCst)
    }

    /// [`Groups::has_left`] with the current view.
    pub(crate) fn is_removed(&self) -> bool {
        self.view().is_some_and(|view| self.has_left(&view))
    }

    /// Orders a task after the connection's earlier ones, which `EXEC` starts all at once if its
    /// client has disconnected. The task awaits the future, and holds its result until it ends.
    pub(crate) fn enqueue_task(
        &self,
        core: CoreId,
        conn: ConnId,
    ) -> impl Future<Output = flume::Sender<()>> + use<> {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        let (running, ended) = flume::bounded(0);
        tasks.retain(|(.., ended)| !ended.is_disconnected());
        let previous = tasks
            .iter()
            .position(|task| (task.0, task.1) == (core, conn))
            .map(|position| tasks.swap_remove(position).2);
        tasks.push((core, conn, ended));
        async move {
            if let Some(previous) = previous {
                let _ = previous.recv_async().await;
            }
            running
        }
    }

    /// The members of any group, including this node's. Empty if the group has never answered.
    pub(crate) fn topology(&self, set: &ReplicaSet, group: GroupId) -> Arc<Topology> {
        let Some(handle) = set.handle() else {
            return Arc::default();
        };
        if group == self.view().map_or(GroupId::FIRST, |view| view.own) {
            Arc::new(Topology::of(&handle.status()))
        } else {
            handle.topology(group).unwrap_or_default()
        }
    }

    /// Returns the previous view.
    fn publish(&self, view: View) -> Option<Arc<View>> {
        let is_sharded = view.map.groups.iter().any(|group| group.id != view.own);
        let previous = self
            .view
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(Arc::new(view));
        self.is_sharded.store(is_sharded, SeqCst);
        self.version.fetch_add(1, SeqCst);
        previous
    }
}

/// The process-wide state that the control plane needs, on the cores and in its tasks.
pub(crate) trait Node: Send + Sync + 'static {
    fn groups(&self) -> &Groups;

    fn replica_set(&self) -> &ReplicaSet;

    /// The newest settings, or `known` if they have never changed.
    fn latest_settings(&self, known: &Arc<Settings>) -> Arc<Settings>;

    /// Whether this node archives its WAL.
    fn is_archiving(&self) -> bool;

    /// When the data last [forked](persistence::timeline), or zero.
    fn forked_ms(&self) -> u64;

    /// The replication shard of a member.
    fn handle(&self) -> &Handle {
        self.replica_set().raft()
    }

    /// The feature level of a member.
    fn feature_level(&self) -> FeatureLevel {
        self.handle().feature_level().get()
    }

    /// See [`Groups::topology`].
    fn topology(&self, group: GroupId) -> Arc<Topology> {
        self.groups().topology(self.replica_set(), group)
    }
}

/// The host and port at which the last known leader of a group serves `slot`.
pub(crate) fn leader_address(
    group: &Topology,
    slot: Slot,
    per_core_port: bool,
    is_tls: bool,
) -> Option<(String, u16)> {
    let leader = group.last_leader()?;
    let Address { host, port } = if per_core_port {
        Address::of_core(leader, topology::slot_map(leader).core_of(slot))
    } else {
        Address::of_member(leader, is_tls)
    };
    Some((host, port))
}
