//! Statements that functions and triggers run in the middle of another. The enclosing statement
//! must not use the transaction meanwhile.

use std::collections::BTreeSet;

use bytes::Bytes;
use sql_types::Result;

use super::{Isolation, Transaction, View};
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use crate::write_buffer::Mark;
use crate::{KeyRange, Place};

/// A statement or block inside another. It sees every write so far, while the enclosing statement's
/// scans never see its writes. Dropping it discards them.
pub struct Nested {
    transaction: Transaction,
    rollback: Option<Mark>,
    /// The enclosing statement's snapshot and catalog version, and what keeps that snapshot from
    /// being compacted.
    enclosing: Option<(u64, Option<u64>, u64)>,
    expected_catalog: Option<u64>,
}

#[doc(hidden)]
impl Transaction {
    /// Starts a nested statement. At READ COMMITTED it can get a snapshot of its own. The enclosing
    /// one must have [finished](Self::finish_statement) its checks.
    pub fn nest(&self, takes_snapshot: bool) -> Nested {
        let state = &mut *self.state();
        state.is_point_access = false;
        let enclosing =
            (takes_snapshot && state.isolation == Isolation::ReadCommitted).then(|| {
                let snapshot = std::mem::take(&mut state.snapshot);
                (
                    snapshot,
                    state.catalog_version,
                    self.0.database.pin(Place::HOME, snapshot),
                )
            });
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

    /// Marks the point after which [`Transaction::release_locks`] releases.
    pub fn lock_mark(&self) -> u64 {
        let mut state = self.state();
        state.savepoints += 1;
        state.savepoints
    }

    /// Releases the locks taken since the mark. What was written under them must have been
    /// discarded.
    pub async fn release_locks(&self, mark: u64) -> Result<()> {
        self.release_since(mark).await
    }

    /// What the transaction has last written to a key. The inner `None` is a deletion.
    pub fn own_write(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.state().writes.get(key, View::Latest)
    }

    /// Whether the current statement, or one inside it, has written to a key.
    pub fn is_pending(&self, key: &[u8]) -> bool {
        self.state()
            .writes
            .layers(View::Latest)
            .next_back()
            .is_some_and(|writes| writes.contains_key(key))
    }

    /// Whether the transaction has written to any key of the range.
    pub fn has_written(&self, range: &KeyRange) -> bool {
        let buffer = &self.state().writes;
        buffer.loaded(&range.start).is_some()
            || buffer.layers(View::Latest).any(|writes| {
                writes
                    .range::<Bytes, _>(&range.start..&range.end)
                    .next()
                    .is_some()
            })
    }

    /// Like [`Transaction::get`], without the transaction's own writes. A serializable commit does
    /// not depend on these keys.
    pub async fn get_committed(&self, keys: &[Bytes], view: View) -> Result<Vec<Option<Bytes>>> {
        self.count_reads(keys.len());
        let mut values = Vec::with_capacity(keys.len());
        while values.len() < keys.len() {
            let (count, place) = self.next_batch(keys[values.len()..].iter());
            let batch = keys[values.len()..].iter().take(count);
            let args = batch.fold(Args::of(&[]).flag(view == View::Latest), |args, key| {
                args.arg(key)
            });
            for value in self
                .request(place, "SQL.GET", &args, Delivery::Pipelined)
                .await?
                .list()?
            {
                values.push(value.optional(Reply::bytes)?);
            }
        }
        Ok(values)
    }

    /// The keys in a range that the transaction has written or deleted.
    pub fn written_keys(&self, range: &KeyRange) -> BTreeSet<Bytes> {
        let state = self.state();
        let written = state
            .writes
            .layers(View::Latest)
            .flat_map(|writes| writes.range::<Bytes, _>(&range.start..&range.end));
        written.map(|(key, _)| key.clone()).collect()
    }

    /// Whether a serializable transaction depends on the key's value in its snapshot.
    pub fn has_read(&self, key: &[u8]) -> bool {
        self.state().reads.contains(key)
    }

    /// Changes when the engine restarts or fails over. It is known once the transaction has a
    /// snapshot.
    pub fn epoch(&self) -> u64 {
        self.state().home.epoch
    }

    /// Whether the engine has restarted or failed over since it granted this transaction's locks,
    /// as far as this process has learned.
    pub fn has_lost_locks(&self) -> bool {
        self.0.database.epoch() != self.state().home.epoch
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
        let (mut state, database) = (self.transaction.state(), &self.transaction.0.database);
        state.writes.unnest(self.rollback);
        if self.rollback.is_some() {
            state.pending_guards.clear();
        }
        state.expected_catalog = self.expected_catalog;
        if let Some((snapshot, catalog_version, pin)) = self.enclosing {
            (state.snapshot, state.catalog_version) =
                (snapshot, catalog_version.or(state.catalog_version));
            database.move_pin(pin, state.number);
        }
    }
}
