//! Lets a cursor go on reading what its statement saw, while its transaction runs other statements.

use super::{Isolation, Transaction};
use crate::Place;
use sql_types::Result;

#[doc(hidden)]
impl Transaction {
    /// A transaction that keeps the statement's snapshot and a copy of the published writes, and cannot write.
    pub async fn reader(&self) -> Result<Transaction> {
        self.finish_statement().await?;
        self.take_snapshot().await?;
        let own = self.state();
        let isolation = if own.isolation == Isolation::Serializable { own.isolation } else { Isolation::RepeatableRead };
        let reader = Transaction::new(self.0.database.clone(), self.0.database.pin(Place::HOME, own.snapshot), isolation);
        let mut state = reader.state();
        (state.home.epoch, state.snapshot) = (own.home.epoch, own.snapshot);
        (state.catalog_version, state.is_reader) = (own.catalog_version, true);
        (state.writes, state.empty_ranges) = (own.writes.copy_published(), own.empty_ranges.clone());
        drop(state);
        Ok(reader)
    }

    /// Makes the reads of a [`Transaction::reader`] count as this transaction's.
    pub fn adopt_reads(&self, reader: &Transaction) {
        let (mut own, mut other) = (self.state(), reader.state());
        other.reads.take().iter().for_each(|range| own.reads.add(range));
        own.keys.read += std::mem::take(&mut other.keys.read);
    }
}
