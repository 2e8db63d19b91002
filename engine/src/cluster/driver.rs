//! Sends the replies to administrative commands, and makes clients follow a change of leader.

use super::topology::Address;
use crate::mesh::slot_map::CoreId;
use crate::net::connection::{Connection, Modes};
use crate::pubsub::Publication;
use crate::runtime::core::Core;
use netio::Kernel;
use replication::Member;
use shards::command::COMMANDS_BY_NUMBER;

impl<K: Kernel> Core<K> {
    /// Runs on every periodic tick and change of the replica set's status.
    pub(crate) fn poll_cluster(&mut self) {
        let Some(status) = self.shared.cluster_status() else { return };
        let (replies, previous) = self.shared.cluster.with_core(self.id, |state| {
            let new_leader = status.leader().filter(|leader| state.leader.as_ref().is_none_or(|known| known.id != leader.id));
            (std::mem::take(&mut state.replies), new_leader.and_then(|leader| state.leader.replace(leader.clone())))
        });
        for (handle, reply) in replies {
            self.set_timeout_reply(handle, reply, true);
        }
        let Some((previous, leader)) = previous.zip(status.leader()) else { return };
        if self.id == CoreId(0) {
            self.announce_leader(&previous, leader);
        }
        if previous.id == status.id {
            self.disconnect_leader_clients();
        }
    }

    fn announce_leader(&mut self, previous: &Member, leader: &Member) {
        let name = &self.executor.settings.sentinel_master_name;
        if !name.is_empty() {
            let [old, new] = [previous, leader].map(|member| Address::of_member(member, false));
            let message = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
            self.publish_on_node(Publication::new(false, b"+switch-master", message.as_bytes()), None);
        }
    }

    /// Many clients and proxies look for the leader only when they reconnect, which is why Sentinel also disconnects them.
    fn disconnect_leader_clients(&mut self) {
        let mut closing = Vec::new();
        for conn in self.clients.iter_mut().filter(|conn| expects_leader(conn)) {
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
            closing.push(conn.id);
        }
        closing.into_iter().for_each(|id| self.clients.mark_dirty(id));
    }
}

/// False for connections that are new, work on a follower, or follow redirects.
fn expects_leader(conn: &Connection) -> bool {
    let is_exempt = [Modes::READONLY, Modes::LISTENS, Modes::DOOR, Modes::CLUSTER_PORT].into_iter().any(|mode| conn.modes.has(mode));
    let last_command = conn.last_command.and_then(|command| COMMANDS_BY_NUMBER[usize::from(command)].full_name.split('|').next());
    !is_exempt && !matches!(last_command, None | Some("sentinel" | "replicaset" | "failover"))
}
