//! Accounts for the memory of transactions in a service that [serves
//! snapshots](crate::Service::serves_snapshots).
//!
//! Its history is kept only for open snapshots, and its unversioned rows are mostly staged writes.
//! Neither is stored data, so neither may evict a key. Each has a budget instead, which the engine
//! renews periodically.

use crate::Store;
use crate::mvcc::Table;
use std::ops::{Add, Sub};

/// The memory of one such store, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransientUsage {
    /// Current keys and staged writes. Applying an insert leaves this about the same.
    pub content_bytes: usize,
    pub history_bytes: usize,
    pub staged_bytes: usize,
    /// The parts of those two that are not on disk.
    pub resident_history_bytes: usize,
    pub resident_staged_bytes: usize,
}

/// What such stores of a shard may use under one limit: the server's or a namespace's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransientBudget {
    /// The history of each store. Beyond it, the oldest snapshots expire.
    pub history_bytes_max: usize,
    /// Staged writes beyond this are charged, which reserves the free memory that they will need.
    pub uncharged_staged_bytes_max: usize,
    /// The [`TransientUsage::content_bytes`] beyond which staged writes could never be applied.
    pub content_bytes_max: usize,
    /// The same figure, beyond which staging waits for the next budget, because other shards may be
    /// taking the rest.
    pub content_bytes_share: usize,
}

/// What is left of the budgets when a transaction begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    pub(crate) history_bytes_max: usize,
    /// How much more may be staged.
    pub staging_bytes: usize,
    /// See [`TransientBudget::content_bytes_share`].
    pub is_staging_paused: bool,
}

impl TransientUsage {
    pub(super) fn of(store: &Store) -> TransientUsage {
        let resident_bytes = |table| {
            store
                .table(table)
                .bytes()
                .saturating_sub(store.table(table).saved_bytes())
        };
        let staged_bytes = store.table(Table::Rows).bytes();
        TransientUsage {
            content_bytes: store.table(Table::Current).bytes() + staged_bytes,
            history_bytes: store.history_bytes(),
            staged_bytes,
            resident_history_bytes: resident_bytes(Table::History) + resident_bytes(Table::Changes),
            resident_staged_bytes: resident_bytes(Table::Rows),
        }
    }

    fn combine(
        self,
        other: TransientUsage,
        operation: fn(usize, usize) -> usize,
    ) -> TransientUsage {
        TransientUsage {
            content_bytes: operation(self.content_bytes, other.content_bytes),
            history_bytes: operation(self.history_bytes, other.history_bytes),
            staged_bytes: operation(self.staged_bytes, other.staged_bytes),
            resident_history_bytes: operation(
                self.resident_history_bytes,
                other.resident_history_bytes,
            ),
            resident_staged_bytes: operation(
                self.resident_staged_bytes,
                other.resident_staged_bytes,
            ),
        }
    }
}

impl Add for TransientUsage {
    type Output = TransientUsage;

    fn add(self, other: TransientUsage) -> TransientUsage {
        self.combine(other, usize::add)
    }
}

impl Sub for TransientUsage {
    type Output = TransientUsage;

    fn sub(self, other: TransientUsage) -> TransientUsage {
        self.combine(other, usize::sub)
    }
}

impl TransientBudget {
    pub const UNLIMITED: TransientBudget = TransientBudget {
        history_bytes_max: usize::MAX,
        uncharged_staged_bytes_max: 0,
        content_bytes_max: usize::MAX,
        content_bytes_share: usize::MAX,
    };

    /// The server's limit counts only what is in memory.
    pub(super) fn uncharged_by_server(&self, usage: TransientUsage) -> usize {
        usage.resident_history_bytes
            + usage
                .resident_staged_bytes
                .min(self.uncharged_staged_bytes_max)
    }

    /// A quota also counts what is on disk.
    pub(super) fn uncharged_by_quota(&self, usage: TransientUsage) -> usize {
        usage.history_bytes + usage.staged_bytes.min(self.uncharged_staged_bytes_max)
    }
}

impl Headroom {
    pub(super) const UNLIMITED: Headroom = Headroom {
        history_bytes_max: usize::MAX,
        staging_bytes: usize::MAX,
        is_staging_paused: false,
    };

    /// Applies a further budget.
    pub(super) fn within(self, budget: &TransientBudget, usage: TransientUsage) -> Headroom {
        Headroom {
            history_bytes_max: self.history_bytes_max.min(budget.history_bytes_max),
            staging_bytes: self
                .staging_bytes
                .min(budget.content_bytes_max.saturating_sub(usage.content_bytes)),
            is_staging_paused: self.is_staging_paused
                || usage.content_bytes > budget.content_bytes_share,
        }
    }

    /// Whether the store's history exceeds its budget.
    pub fn is_history_full(&self, store: &Store) -> bool {
        store.history_bytes() > self.history_bytes_max
    }
}
