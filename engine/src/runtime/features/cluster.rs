//! Connects the client view of a replica set to the event loop.

use super::member;
use crate::cluster::{ClusterState, ClusterView, Node, switch_message};
use crate::groups;
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use crate::pubsub::Publication;
use crate::replica_set::ReplicaSet;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::records::cluster_map::View;
use replication::GroupId;
use shards::PartitionId;
use shards::command::properties::{Attribute, properties_of};
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Sends the replies to administrative commands, and makes clients follow a change of leader.
    /// Runs on every periodic tick and change of the replica set's status.
    pub(crate) fn poll_cluster(&mut self) {
        let Some(status) = self.shared.cluster_status() else {
            return;
        };
        member!(self).report_health(
            self.txn
                .running_script(u64::MAX)
                .map(|(_, age_ms)| u64::MAX - age_ms),
        );
        if self.id == CoreId(0) {
            self.report_profile();
        }
        if self
            .shared
            .cluster
            .detect_isolation(self.id, &status, self.now.monotonic)
        {
            disconnect(&mut self.clients, needs_majority);
        }
        let (replies, previous) = self.shared.cluster.poll(self.id, &status);
        for (handle, reply) in replies {
            self.commands.set_timeout_reply(handle, reply, true);
        }
        let Some((previous, leader)) = previous.zip(status.leader()) else {
            return;
        };
        let name = &self.executor.settings.sentinel_master_name;
        if self.id == CoreId(0) && !name.is_empty() {
            let switch = Publication::new(
                false,
                b"+switch-master",
                switch_message(name, &previous, leader).as_bytes(),
            );
            self.with_pubsub(|pubsub| pubsub.publish_on_node(switch, None));
        }
        if previous.id == status.id {
            disconnect(&mut self.clients, expects_leader);
        }
    }
}

/// If this node is isolated, closes the connection after its error reply, so that a reconnected
/// client looks for the leader again.
pub(super) fn disconnect_if_isolated(cluster: &ClusterState, core: CoreId, conn: &mut Connection) {
    if cluster.is_isolated(core) && !conn.modes.has(Modes::DOOR) && !conn.modes.has(Modes::READONLY)
    {
        conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
    }
}

/// Many clients and proxies look for the leader only when they reconnect, which is why Sentinel
/// also disconnects them.
fn disconnect(clients: &mut Clients, is_affected: fn(&Connection) -> bool) {
    let mut closing = Vec::new();
    for conn in clients.iter_mut().filter(|conn| is_affected(conn)) {
        conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        closing.push(conn.id);
    }
    closing.into_iter().for_each(|id| clients.mark_dirty(id));
}

/// False for subscribers and for clients that follow redirects too.
fn expects_leader(conn: &Connection) -> bool {
    needs_majority(conn) && !conn.modes.has(Modes::LISTENS) && !conn.modes.has(Modes::CLUSTER_PORT)
}

/// False for connections that are new, accept stale data, or administer the replica set.
fn needs_majority(conn: &Connection) -> bool {
    let is_exempt = conn.modes.has(Modes::READONLY) || conn.modes.has(Modes::DOOR);
    !is_exempt
        && conn
            .last_command
            .is_some_and(|command| !properties_of(command).has(Attribute::Leadership))
}

impl Node for Arc<SharedState> {
    fn replica_set(&self) -> &ReplicaSet {
        &self.replica_set
    }

    fn view(&self) -> Option<Arc<View>> {
        self.groups.view()
    }

    fn owner(&self, view: &View, partition: PartitionId) -> GroupId {
        self.moves.owner(view, partition)
    }

    fn is_removed(&self) -> bool {
        self.groups.is_removed()
    }

    fn sharding_summary(&self) -> Option<serde_json::Value> {
        self.groups
            .view()
            .map(|view| groups::report::summary(self, &view.map))
    }

    fn sharding_info(&self, text: &mut Vec<u8>) {
        groups::report::info(self, text);
    }
}

impl SharedState {
    /// This node's view of its replica set, or `None` if it is standalone.
    pub(crate) fn cluster_status(&self) -> Option<ClusterView> {
        ClusterView::of(&self.replica_set)
    }
}
