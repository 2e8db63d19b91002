//! The budget of client buffers, and the usage of all cores from which it follows.
//!
//! Only data and fixed overhead are *charged* to `maxmemory`, and so cause evictions. Buffers and
//! queues are *transient*: each kind has a limit of its own. Clients may use the memory that data
//! leaves free, plus an allowance. `docs/internals/memory.md` lists all kinds.

use base::slot_map::CoreId;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// On a full server, clients may hold this fraction of `maxmemory`.
const ALLOWANCE_DIVISOR: usize = 16;
/// The smallest allowance, so that a small cache can serve large replies.
pub(crate) const ALLOWANCE_BYTES_MIN: usize = 64 << 20;

/// The usage of each core, as of its last periodic tick. The values are hints, with relaxed
/// ordering.
pub(crate) struct MemoryAccounts(Box<[Account]>);

#[derive(Default)]
#[repr(align(128))]
struct Account {
    shard_bytes: AtomicUsize,
    fixed_bytes: AtomicUsize,
    client_bytes: AtomicUsize,
    /// Updated whenever one of them grows.
    large_buffer_bytes: AtomicUsize,
}

impl MemoryAccounts {
    pub(crate) fn new(core_count: u16) -> MemoryAccounts {
        MemoryAccounts((0..core_count).map(|_| Account::default()).collect())
    }

    /// Publishes what a core is charged for: its shard and its fixed overhead.
    pub(crate) fn publish_charged(&self, core: CoreId, shard_bytes: usize, fixed_bytes: usize) {
        let account = &self.0[usize::from(core.0)];
        account.shard_bytes.store(shard_bytes, Relaxed);
        account.fixed_bytes.store(fixed_bytes, Relaxed);
    }

    /// Publishes the memory of a core's clients.
    pub(crate) fn publish_clients(&self, core: CoreId, bytes: usize) {
        self.0[usize::from(core.0)]
            .client_bytes
            .store(bytes, Relaxed);
    }

    /// Deducts the memory of closed clients, so that other cores close no more for it.
    pub(crate) fn release_clients(&self, core: CoreId, bytes: usize) {
        let held_bytes = self.0[usize::from(core.0)].client_bytes.load(Relaxed);
        self.publish_clients(core, held_bytes.saturating_sub(bytes));
    }

    /// The charged memory outside the shards.
    pub(crate) fn fixed_bytes(&self) -> usize {
        self.sum(|account| &account.fixed_bytes)
    }

    /// All that counts toward `maxmemory`.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.sum(|account| &account.shard_bytes) + self.fixed_bytes()
    }

    /// What all clients together may hold. A `limit_bytes` of zero means no limit.
    pub(crate) fn client_budget_bytes(&self, limit_bytes: u64) -> usize {
        if limit_bytes == 0 {
            return usize::MAX;
        }
        let limit_bytes = limit_bytes as usize;
        let free_bytes = limit_bytes.saturating_sub(self.charged_bytes());
        free_bytes.saturating_add(allowance_bytes(limit_bytes))
    }

    /// What even active clients may not exceed. The second allowance lets replies be sent while
    /// uploads fill the budget.
    pub(crate) fn client_ceiling_bytes(&self, limit_bytes: u64) -> usize {
        self.client_budget_bytes(limit_bytes)
            .saturating_add(allowance_bytes(limit_bytes as usize))
    }

    /// Publishes the memory of a core's large client buffers, and returns that of all cores.
    pub(crate) fn exchange_large_buffers(&self, core: CoreId, bytes: usize) -> usize {
        self.0[usize::from(core.0)]
            .large_buffer_bytes
            .store(bytes, Relaxed);
        self.sum(|account| &account.large_buffer_bytes)
    }

    /// By how much the clients exceed their budget.
    pub(crate) fn client_excess_bytes(&self, limit_bytes: u64) -> usize {
        self.sum(|account| &account.client_bytes)
            .saturating_sub(self.client_budget_bytes(limit_bytes))
    }

    /// What one shard may add to one client's replies at once: its part of the budget, but at least
    /// the smallest allowance.
    pub(crate) fn burst_bytes_max(&self, limit_bytes: u64) -> usize {
        (self.client_budget_bytes(limit_bytes) / self.0.len()).max(ALLOWANCE_BYTES_MIN)
    }

    fn sum(&self, field: impl Fn(&Account) -> &AtomicUsize) -> usize {
        self.0
            .iter()
            .map(|account| field(account).load(Relaxed))
            .sum()
    }
}

fn allowance_bytes(limit_bytes: usize) -> usize {
    (limit_bytes / ALLOWANCE_DIVISOR).max(ALLOWANCE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn clients_get_free_memory_and_an_allowance() {
        let accounts = MemoryAccounts::new(2);
        accounts.publish_charged(CoreId(0), 1000 * MIB, 24 * MIB);
        accounts.publish_charged(CoreId(1), 1000 * MIB, 24 * MIB);
        let budget_mib =
            |limit_mib: usize| accounts.client_budget_bytes((limit_mib * MIB) as u64) / MIB;
        assert_eq!([4096, 2048, 100].map(budget_mib), [2048 + 256, 128, 64]);

        accounts.publish_clients(CoreId(0), 100 * MIB);
        accounts.publish_clients(CoreId(1), 100 * MIB);
        assert_eq!(
            [0, 2048 << 20].map(|limit| accounts.client_excess_bytes(limit)),
            [0, 72 * MIB]
        );
        accounts.release_clients(CoreId(1), 80 * MIB);
        assert_eq!(accounts.client_excess_bytes(2048 << 20), 0);
    }
}
