//! Measures this core's clients and evicts the largest.

use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::net::connection::Modes;
use crate::net::eviction::ClientMemory;
use crate::net::quota::over_quota;
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};

impl<K: Kernel> Core<K> {
    /// Measures a client's memory. The client may already be closed.
    #[inline]
    pub(crate) fn account_client(&mut self, id: ConnId) {
        if self.executor.settings.client_bytes_max() > 0 {
            self.account_client_now(id);
        }
    }

    #[inline(never)]
    fn account_client_now(&mut self, id: ConnId) {
        let bytes = self.connection(id).filter(|conn| !conn.modes.has(Modes::UNWEIGHED)).map_or(0, |conn| conn.weight_bytes());
        self.client_memory.set(id.index as usize, bytes);
        self.shared.publish_client_bytes(self.id, self.client_memory.sum);
        self.shared.raise_largest_client(self.id, bytes);
    }

    /// Applies a new limit by measuring every client again. Without a limit, none is measured.
    pub(crate) fn account_all_clients(&mut self) {
        self.client_memory = ClientMemory::default();
        self.shared.publish_client_bytes(self.id, 0);
        let all: Vec<ConnId> = self.clients.iter().map(|conn| conn.id).collect();
        all.into_iter().for_each(|id| self.account_client(id));
        self.evict_clients();
    }

    /// Closes the clients of users whose connections exceed their [quota](crate::net::quota).
    pub(crate) fn evict_clients_over_quota(&mut self) {
        if self.executor.quotas.rule_writes() {
            for id in over_quota(&self.clients, &self.executor.settings, self.placement.core_count()) {
                self.executor.metrics.closed_for_memory += 1;
                self.close(id);
            }
        }
    }

    /// While clients exceed the limit, closes the largest one, or asks the core that owns it to do so.
    pub(crate) fn evict_clients(&mut self) {
        let bytes_max = self.executor.settings.client_bytes_max();
        while bytes_max > 0 && self.shared.client_bytes() > bytes_max {
            let may_go = self.clients.iter().filter(|conn| !conn.modes.has(Modes::NO_EVICT) && !conn.modes.has(Modes::UNWEIGHED));
            let weighed = may_go.map(|conn| (self.client_memory.weights.get(conn.id.index as usize).copied().unwrap_or(0), conn.id));
            let (bytes, largest) = weighed.max_by_key(|(bytes, _)| *bytes).filter(|(bytes, _)| *bytes > 0).unzip();
            self.shared.publish_largest_client(self.id, bytes.unwrap_or(0));
            match (self.shared.core_of_largest_client(), largest) {
                (Some(core), Some(id)) if core == self.id => {
                    self.executor.metrics.closed_for_memory += 1;
                    self.close(id);
                }
                (Some(core), _) if core != self.id => return self.mesh.put(core, Channel::Ask, MeshMessage::Relieve),
                _ => return,
            }
        }
    }
}
