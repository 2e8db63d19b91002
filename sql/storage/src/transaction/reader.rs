//! Lets a cursor, or another process, read what a statement sees.

use super::{Isolation, Transaction};
use crate::store::TIMESTAMP_MIN;
use crate::{Database, KeyRange, Place, View};
use bytes::Bytes;
use sql_types::{Error, Result, sqlstate};

impl Transaction {
    /// A transaction that keeps the statement's snapshot and a copy of the published writes, and
    /// cannot write.
    pub async fn reader(&self) -> Result<Transaction> {
        self.finish_statement().await?;
        self.take_snapshot().await?;
        let own = self.state();
        let isolation = if own.isolation == Isolation::Serializable {
            own.isolation
        } else {
            Isolation::RepeatableRead
        };
        let reader = Transaction::new(
            self.0.database.clone(),
            self.0.database.pin(Place::HOME, own.snapshot),
            isolation,
        );
        let mut state = reader.state();
        state.home.epoch = own.home.epoch;
        state.snapshot = own.snapshot;
        state.catalog_version = own.catalog_version;
        state.is_reader = true;
        state.writes = own.writes.copy_published();
        state.empty_ranges = own.empty_ranges.clone();
        drop(state);
        Ok(reader)
    }

    /// Makes the snapshot of a [`Transaction::reader`] that of this transaction, without its
    /// writes.
    pub fn import_snapshot(&self, reader: &Transaction) -> Result<()> {
        let (epoch, snapshot, catalog_version) = {
            let source = reader.state();
            (source.home.epoch, source.snapshot, source.catalog_version)
        };
        let mut state = self.state();
        if state.catalog_version.is_some() {
            return Err(Error::new(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION SNAPSHOT must be called before any query",
            ));
        }
        let database = &self.0.database;
        database.move_pin(database.pin(Place::HOME, snapshot), state.number);
        state.home.epoch = epoch;
        state.snapshot = snapshot;
        state.catalog_version = catalog_version;
        Ok(())
    }

    /// For each transaction whose lock this one is waiting for, its label if it is among `known`.
    pub async fn blockers<T: Copy>(&self, known: &[(T, Transaction)]) -> Vec<Option<T>> {
        let id = |transaction: &Transaction| transaction.0.database.id(transaction.state().number);
        let waits = self.0.database.collect_waits().await;
        let holders = waits.into_iter().filter(|(waiter, _)| *waiter == id(self));
        holders
            .map(|(_, holder)| {
                known
                    .iter()
                    .find(|(_, own)| id(own) == holder)
                    .map(|(label, _)| *label)
            })
            .collect()
    }

    /// About how much memory a [`Transaction::reader`] takes. It shares the keys and values
    /// themselves.
    pub fn reader_bytes(&self) -> usize {
        let keys: usize = self
            .state()
            .writes
            .layers(View::Statement)
            .map(|writes| writes.resident.len())
            .sum();
        keys * size_of::<(Bytes, Option<Bytes>)>()
    }

    /// The statement's timestamp and catalog version for [`Database::reader_at`], if it has a
    /// timestamp. Counts as a read of `ranges`.
    pub async fn share_snapshot(&self, ranges: &[KeyRange]) -> Result<Option<(u64, u64)>> {
        self.take_snapshot().await?;
        self.finish_statement().await?;
        let mut state = self.state();
        ranges
            .iter()
            .for_each(|range| state.note_read(View::Statement, || range.clone()));
        Ok(Some(state.snapshot)
            .filter(|snapshot| *snapshot >= TIMESTAMP_MIN)
            .zip(state.catalog_version))
    }

    /// Makes the reads of a [`Transaction::reader`] count as this transaction's.
    pub fn adopt_reads(&self, reader: &Transaction) {
        let mut own = self.state();
        let mut other = reader.state();
        other
            .reads
            .take()
            .iter()
            .for_each(|range| own.reads.add(range));
        own.keys.read += std::mem::take(&mut other.keys.read);
    }
}

impl Database {
    /// A transaction that reads another process's snapshot, and cannot write.
    pub fn reader_at(&self, (timestamp, catalog_version): (u64, u64)) -> Transaction {
        self.note_distributed();
        let reader = self.begin(Isolation::RepeatableRead);
        let mut state = reader.state();
        state.snapshot = timestamp;
        state.catalog_version = Some(catalog_version);
        state.is_reader = true;
        drop(state);
        reader
    }
}
