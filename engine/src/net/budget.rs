//! Enforces the [default budget](crate::memory::transient) of client buffers, which applies unless
//! `maxmemory-clients` is set.
//!
//! Only stalled clients are closed. Active ones are bounded [where their buffers
//! grow](super::large_buffers).

use crate::net::connection::{Connection, Modes};
use crate::net::sessions::Sessions;
use netio::{ConnId, MonotonicNs};

/// A client that has neither sent nor read anything for this long is stalled.
const STALLED_NS: u64 = 2_000_000_000;
/// Closing a smaller client would gain little. This spares the idle connections of a pool.
const VICTIM_BYTES_MIN: usize = 64 << 10;

impl<K> Sessions<'_, K> {
    /// Counts and returns the connections to close: this core's largest stalled ones, while all
    /// clients exceed their budget.
    pub(crate) fn over_budget(&mut self) -> Vec<ConnId> {
        let settings = &self.cx.executor.settings;
        let accounts = &self.cx.shared.memory_accounts;
        let excess_bytes = accounts.client_excess_bytes(settings.memory_bytes_max);
        if excess_bytes == 0 || settings.client_bytes_max() > 0 {
            return Vec::new();
        }
        let now = self.cx.now.monotonic;
        let stalled = self
            .clients
            .iter()
            .filter(|conn| conn.may_be_evicted() && conn.is_stalled(now));
        let mut candidates: Vec<_> = stalled.map(|conn| (conn.weight_bytes(), conn.id)).collect();
        candidates.retain(|(bytes, _)| *bytes >= VICTIM_BYTES_MIN);
        candidates.sort_by_key(|(bytes, _)| *bytes);

        let mut victims = Vec::new();
        let mut freed_bytes = 0;
        while freed_bytes < excess_bytes
            && let Some((bytes, id)) = candidates.pop()
        {
            freed_bytes += bytes;
            victims.push(id);
        }
        if !victims.is_empty() {
            accounts.release_clients(self.cx.id, freed_bytes);
            self.cx.executor.metrics.closed_for_memory += victims.len() as u64;
            tracing::warn!(
                clients = victims.len(),
                freed_bytes,
                "client buffers exceed their budget; closing the largest stalled clients"
            );
        }
        victims
    }
}

impl Connection {
    /// Whether a limit on the memory of clients may close this one.
    pub(super) fn may_be_evicted(&self) -> bool {
        !self.modes.has(Modes::NO_EVICT) && !self.modes.has(Modes::UNWEIGHED)
    }

    /// Whether the server has been waiting for this client, and not the client for the server.
    fn is_stalled(&self, now: MonotonicNs) -> bool {
        let awaits_server = !self.sending
            && (self.stalls.any() || !self.pending.is_empty() || self.output_bytes() > 0);
        !awaits_server && now.since(self.active.max(self.progress)) > STALLED_NS
    }
}
