//! Sends the replies to administrative commands, and makes clients follow a change of leader.

use crate::net::connection::{Connection, Modes};
use crate::pubsub::Publication;
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use config::replica_set::topology::Address;
use netio::{ConnId, Kernel};
use replication::{Member, Status};
use shards::command::properties::{Attribute, properties_of};

/// How long a former leader waits to learn of a successor. A transfer takes far less.
const ISOLATED_NS: u64 = 1_000_000_000;

impl<K: Kernel> Core<K> {
    /// Runs on every periodic tick and change of the replica set's status.
    pub(crate) fn poll_cluster(&mut self) {
        let Some(status) = self.shared.cluster_status() else { return };
        self.report_health();
        self.detect_isolation(&status);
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
            self.disconnect_clients(expects_leader);
        }
    }

    /// A former leader that knows no successor can neither redirect clients nor deliver messages to subscribers.
    fn detect_isolation(&mut self, status: &Status) {
        let now = self.now.monotonic;
        let has_begun = self.shared.cluster.with_core(self.id, |state| {
            let is_deposed = status.leader.is_none() && state.leader.as_ref().is_some_and(|leader| leader.id == status.id);
            state.leaderless_since = is_deposed.then(|| state.leaderless_since.unwrap_or(now));
            let is_isolated = state.leaderless_since.is_some_and(|since| now.since(since) >= ISOLATED_NS);
            !std::mem::replace(&mut state.is_isolated, is_isolated) && is_isolated
        });
        if has_begun {
            self.disconnect_clients(needs_majority);
        }
    }

    /// If this node is isolated, closes the connection after its error reply, so that a reconnected client looks for the leader again.
    pub(crate) fn disconnect_if_isolated(&mut self, id: ConnId) {
        if self.shared.cluster.with_core(self.id, |state| state.is_isolated)
            && let Some(conn) = self.clients.get_mut(id).filter(|conn| !conn.modes.has(Modes::DOOR) && !conn.modes.has(Modes::READONLY))
        {
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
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
    fn disconnect_clients(&mut self, is_affected: fn(&Connection) -> bool) {
        let mut closing = Vec::new();
        for conn in self.clients.iter_mut().filter(|conn| is_affected(conn)) {
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
            closing.push(conn.id);
        }
        closing.into_iter().for_each(|id| self.clients.mark_dirty(id));
    }
}

/// False for subscribers and for clients that follow redirects too.
fn expects_leader(conn: &Connection) -> bool {
    needs_majority(conn) && !conn.modes.has(Modes::LISTENS) && !conn.modes.has(Modes::CLUSTER_PORT)
}

/// False for connections that are new, accept stale data, or administer the replica set.
fn needs_majority(conn: &Connection) -> bool {
    let is_exempt = conn.modes.has(Modes::READONLY) || conn.modes.has(Modes::DOOR);
    !is_exempt && conn.last_command.is_some_and(|command| !properties_of(command).has(Attribute::Leadership))
}
