//! Statements that functions and triggers run in the middle of another. The enclosing statement
//! must not use the transaction meanwhile.

use super::{Isolation, Transaction};
use crate::Place;
use crate::write_buffer::Mark;

/// A statement or block inside another. It sees every write so far, while the enclosing statement's
/// scans never see its writes. Dropping it discards them.
pub struct Nested {
    transaction: Transaction,
    /// `None` once the writes are to be kept.
    rollback: Option<Mark>,
    /// Set if the nested statement gets a snapshot of its own.
    enclosing: Option<EnclosingSnapshot>,
    expected_catalog: Option<u64>,
}

struct EnclosingSnapshot {
    snapshot: u64,
    catalog_version: Option<u64>,
    /// Keeps the snapshot from being compacted while the transaction pins a newer one.
    pin: u64,
}

impl Transaction {
    /// Starts a nested statement. At READ COMMITTED it can get a snapshot of its own. The enclosing
    /// one must have [finished](Self::finish_statement) its checks.
    pub fn nest(&self, takes_snapshot: bool) -> Nested {
        let state = &mut *self.state();
        state.is_point_access = false;
        state.assumes_epoch = false;
        let mut enclosing = None;
        if takes_snapshot && state.isolation == Isolation::ReadCommitted {
            let snapshot = std::mem::take(&mut state.snapshot);
            enclosing = Some(EnclosingSnapshot {
                snapshot,
                catalog_version: state.catalog_version,
                pin: self.0.database.pin(Place::HOME, snapshot),
            });
        }
        Nested {
            transaction: self.clone(),
            rollback: Some(state.writes.nest()),
            enclosing,
            expected_catalog: state.expected_catalog.take(),
        }
    }

    /// Starts a nested statement at the snapshot of one of this transaction's
    /// [readers](Self::reader), to lock the rows that it has found.
    pub fn nest_at(&self, reader: &Transaction) -> Nested {
        let snapshot = reader.state().snapshot;
        let nested = self.nest(true);
        self.state().snapshot = snapshot;
        nested
    }
}

impl Nested {
    /// Keeps the writes.
    pub fn finish(mut self) {
        self.rollback = None;
    }
}

impl Drop for Nested {
    fn drop(&mut self) {
        let mut state = self.transaction.state();
        state.writes.unnest(self.rollback);
        // Those guards were for the writes that have just been discarded.
        if self.rollback.is_some() {
            state.pending_guards.clear();
        }
        state.expected_catalog = self.expected_catalog;
        if let Some(enclosing) = &self.enclosing {
            state.snapshot = enclosing.snapshot;
            state.catalog_version = enclosing.catalog_version.or(state.catalog_version);
            self.transaction
                .0
                .database
                .move_pin(enclosing.pin, state.number);
        }
    }
}
