//! Client eviction: closes the largest clients while their total memory exceeds
//! `maxmemory-clients`.
//!
//! If a limit is set, a client is measured when output is sent or input accumulates. Each core
//! closes its own clients, and publishes its total and its largest client, so that the cores agree
//! on the victim.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::clients::Clients;
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};

/// Memory used by one core's clients.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// The last measurement, by connection index.
    weights: Vec<usize>,
    sum: usize,
}

impl ClientMemory {
    /// Measures every client, after a change of the limit. Without a limit, none is measured.
    pub(crate) fn measure_all(
        clients: &Clients,
        bytes_max: u64,
        core: CoreId,
        shared: &SharedState,
    ) -> ClientMemory {
        let mut memory = ClientMemory::default();
        shared.publish_client_bytes(core, 0);
        clients
            .iter()
            .filter(|_| bytes_max > 0)
            .for_each(|conn| memory.measure(clients, conn.id, core, shared));
        memory
    }

    #[inline(never)]
    fn measure(&mut self, clients: &Clients, id: ConnId, core: CoreId, shared: &SharedState) {
        let bytes = clients
            .get(id)
            .filter(|conn| !conn.modes.has(Modes::UNWEIGHED))
            .map_or(0, |conn| conn.weight_bytes());
        let index = id.index as usize;
        if index >= self.weights.len() {
            self.weights.resize(index + 1, 0);
        }
        self.sum -= std::mem::replace(&mut self.weights[index], bytes);
        self.sum += bytes;
        shared.publish_client_bytes(core, self.sum);
        shared.raise_largest_client(core, bytes);
    }

    /// The size and ID of the largest client that may be evicted.
    fn largest(&self, clients: &Clients) -> Option<(usize, ConnId)> {
        let evictable = clients.iter().filter(|conn| conn.may_be_evicted());
        let sizes = evictable.map(|conn| {
            (
                self.weights
                    .get(conn.id.index as usize)
                    .copied()
                    .unwrap_or(0),
                conn.id,
            )
        });
        sizes
            .max_by_key(|(bytes, _)| *bytes)
            .filter(|(bytes, _)| *bytes > 0)
    }
}

impl<K: Kernel> Core<K> {
    /// Measures a client's memory. The client may already be closed.
    #[inline]
    pub(super) fn account_client(&mut self, id: ConnId) {
        if self.executor.settings.client_bytes_max() > 0 {
            self.client_memory
                .measure(&self.clients, id, self.id, &self.shared);
        }
    }

    /// While clients exceed the limit, closes the largest one, or asks the core that owns it to do
    /// so.
    #[inline]
    pub(crate) fn evict_clients(&mut self) {
        if self.executor.settings.client_bytes_max() > 0 {
            self.evict_largest_clients();
        }
    }

    #[inline(never)]
    fn evict_largest_clients(&mut self) {
        let bytes_max = self.executor.settings.client_bytes_max();
        while self.shared.client_bytes() > bytes_max {
            let (bytes, largest) = self.client_memory.largest(&self.clients).unzip();
            self.shared
                .publish_largest_client(self.id, bytes.unwrap_or(0));
            match (self.shared.core_of_largest_client(), largest) {
                (Some(core), Some(id)) if core == self.id => {
                    self.executor.metrics.closed_for_memory += 1;
                    self.close(id);
                }
                (Some(core), _) if core != self.id => {
                    return self
                        .mesh
                        .send(core, Channel::REQUESTS, CoreMessage::ReclaimMemory);
                }
                _ => return,
            }
        }
    }
}
