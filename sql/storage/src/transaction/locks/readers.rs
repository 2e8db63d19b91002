//! The `ACCESS SHARE` lock of a query, which conflicts only with `ACCESS EXCLUSIVE`.
//!
//! A reader normally just notes its table in [`Readers`], and sends no request. Before a
//! transaction asks for `ACCESS EXCLUSIVE`, it *excludes* that shortcut for the table, and
//! *transfers* the noted locks to the home store, each under its own transaction. Until it ends,
//! new readers lock the table there too. So the store alone decides who waits, and finds every
//! deadlock.
//!
//! In a replica set, the exclusive lock may be wanted on another node. There the shortcut also
//! needs a [permit](super::permits).

use super::LockWait;
use super::permits::Permits;
use super::request::{KeyLock, LOCKED_KEYS_MAX, Policy};
use crate::link::Delivery;
use crate::resp::Args;
use crate::store::Position;
use crate::transaction::{Shared, Transaction};
use crate::{Database, Place, TableMode};
use bytes::Bytes;
use futures::future::try_join_all;
use sql_types::{Error, Restart, Result, sqlstate};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

/// Lists the descriptors of a table and of all that are read with it, such as its partitions. It is
/// called only if they must be locked in the store.
pub type Family = Arc<dyn Fn() -> Vec<Bytes> + Send + Sync>;

/// What the transactions of this process read in one database. Tables are named by the keys of
/// their descriptors, and transactions by their numbers.
#[derive(Default)]
pub(crate) struct Readers {
    readers: HashMap<u64, Reader>,
    /// The tables that each transaction excludes, with the savepoint after which it began to.
    exclusions: HashMap<u64, BTreeMap<Bytes, u64>>,
    pub(super) permits: Permits,
}

pub(crate) struct Reader {
    transaction: Weak<Shared>,
    tables: BTreeMap<Bytes, ReadLock>,
    /// Set by the first transfer.
    release: Option<Arc<Release>>,
}

#[derive(Clone)]
struct ReadLock {
    family: Option<Family>,
    /// The savepoint after which it was taken.
    savepoint: u64,
    /// Set once the store has it: the latest savepoint under which the store may have filed it.
    filed_under: Option<u64>,
}

/// A transfer can arrive after its transaction's own release. The transaction and its transfers
/// share this, so the last of them to finish releases again.
struct Release {
    database: Database,
    position: Position,
}

/// One noted lock on its way to the store.
struct Transfer {
    transaction: Weak<Shared>,
    table: Bytes,
    lock: ReadLock,
    release: Arc<Release>,
}

impl Readers {
    /// The caller drops the result once it has unlocked `self`.
    pub(crate) fn end(&mut self, transaction: u64) -> Option<Reader> {
        self.exclusions.remove(&transaction);
        self.readers.remove(&transaction)
    }

    /// Returns the mark from which the stores may release. It is a later one if they would
    /// otherwise release an earlier lock that was transferred after `mark`.
    pub(in crate::transaction) fn release_since(&mut self, transaction: u64, mark: u64) -> u64 {
        if let Some(tables) = self.exclusions.get_mut(&transaction) {
            tables.retain(|_, savepoint| *savepoint < mark);
        }
        let Some(reader) = self.readers.get_mut(&transaction) else {
            return mark;
        };
        reader.tables.retain(|_, lock| lock.savepoint < mark);
        let filed = reader.tables.values().filter_map(|lock| lock.filed_under);
        filed.map(|savepoint| savepoint + 1).fold(mark, u64::max)
    }

    pub(super) fn excluders(&self, table: &Bytes) -> impl Iterator<Item = u64> {
        let exclusions = self.exclusions.iter();
        exclusions.filter_map(move |(number, tables)| tables.contains_key(table).then_some(*number))
    }

    pub(super) fn is_read(&self, table: &Bytes) -> bool {
        let mut readers = self.readers.values();
        readers.any(|reader| reader.tables.contains_key(table))
    }

    fn holds(&self, transaction: u64, table: &Bytes) -> bool {
        let reader = self.readers.get(&transaction);
        reader.is_some_and(|reader| reader.tables.contains_key(table))
    }

    fn note(&mut self, transaction: &Transaction, number: u64, table: &Bytes, lock: ReadLock) {
        let reader = self.readers.entry(number).or_insert_with(|| Reader {
            transaction: Arc::downgrade(&transaction.0),
            tables: BTreeMap::new(),
            release: None,
        });
        reader.tables.insert(table.clone(), lock);
    }

    /// The locks on a table that the store does not have yet.
    fn transfers(&mut self, database: &Database, table: &Bytes) -> Vec<Transfer> {
        let transfers = self.readers.iter_mut().filter_map(|(number, reader)| {
            let lock = reader
                .tables
                .get(table)
                .filter(|lock| lock.filed_under.is_none())?;
            let release = reader.release.get_or_insert_with(|| {
                let position = Position {
                    transaction: *number,
                    ..Position::default()
                };
                let database = database.clone();
                Arc::new(Release { database, position })
            });
            Some(Transfer {
                transaction: reader.transaction.clone(),
                table: table.clone(),
                lock: lock.clone(),
                release: release.clone(),
            })
        });
        transfers.collect()
    }
}

impl ReadLock {
    fn keys(&self, table: &Bytes) -> Vec<Bytes> {
        let family = self.family.as_ref();
        family.map_or_else(|| vec![table.clone()], |list| list())
    }
}

impl Transaction {
    /// Takes `ACCESS SHARE` on a table. Returns whether the statement already had a snapshot and
    /// may have waited, so that its snapshot can lack what the lock's holder wrote.
    pub async fn lock_to_read(&self, table: Bytes, family: Option<Family>) -> Result<bool> {
        let (number, savepoint, has_snapshot) = {
            let state = self.open_state()?;
            // A guard is stronger, but does not cover the partitions.
            let is_guarded = family.is_none() && state.held_guards.contains_key(&table);
            if state.is_reader || is_guarded {
                return Ok(false);
            }
            (state.number, state.savepoints, state.snapshot != 0)
        };
        let mut lock = ReadLock {
            family,
            savepoint,
            filed_under: None,
        };
        let database = &self.0.database;
        if self.try_to_note(number, &table, &lock) {
            return Ok(false);
        }
        if database.is_replica_set() {
            match Box::pin(database.request_permit(&table)).await {
                // A store that refuses writes grants no lock, so there is none to wait for.
                Err(error) if error.code == sqlstate::DISK_FULL => return Ok(false),
                other => other?,
            }
            if self.try_to_note(number, &table, &lock) {
                return Ok(false);
            }
        }

        let keys = lock.keys(&table);
        Box::pin(self.lock_descriptors(&keys, TableMode::AccessShare, LockWait::Block)).await?;
        lock.filed_under = Some(savepoint);
        database.readers().note(self, number, &table, lock);
        Ok(has_snapshot)
    }

    /// Returns whether the transaction now holds the lock.
    fn try_to_note(&self, number: u64, table: &Bytes, lock: &ReadLock) -> bool {
        let database = &self.0.database;
        let epoch = database.epoch();
        let mut readers = database.readers();
        if readers.holds(number, table) {
            return true;
        }
        let excluders = Vec::from_iter(readers.excluders(table));
        let may_note = match excluders[..] {
            [] => !database.is_replica_set() || readers.permits.use_for(table, epoch),
            [only] => only == number,
            _ => false,
        };
        if !may_note {
            return false;
        }
        readers.note(self, number, table, lock.clone());
        drop(readers);
        if database.is_replica_set() {
            let mut state = self.state();
            state.uses_permit = true;
            if state.home.epoch == 0 {
                state.home.epoch = epoch;
                state.assumes_epoch = true;
            }
        }
        true
    }

    /// If the home store has refused the epoch of a permit that only this statement has used, the
    /// statement can take its locks again. Otherwise this returns `error`.
    pub(in crate::transaction) fn restart_after_stale_permit(&self, error: Error) -> Error {
        let mut state = self.state();
        if error.code != sqlstate::SERIALIZATION_FAILURE || !state.assumes_epoch {
            return error;
        }
        state.assumes_epoch = false;
        state.uses_permit = false;
        state.home.epoch = 0;
        if let Some(reader) = self.0.database.readers().readers.get_mut(&state.number) {
            reader.tables.clear();
        }
        Restart::ConcurrentChange.error()
    }

    /// Makes the store see all readers of these tables, until this transaction ends. It must
    /// precede a request for `ACCESS EXCLUSIVE` that is to conflict with them.
    pub async fn exclude_readers(&self, tables: &[Bytes]) -> Result<()> {
        let (number, savepoint) = {
            let state = self.open_state()?;
            (state.number, state.savepoints)
        };
        let database = &self.0.database;
        {
            let mut readers = database.readers();
            let excluded = readers.exclusions.entry(number).or_default();
            for table in tables {
                excluded.entry(table.clone()).or_insert(savepoint);
            }
        }
        for table in tables {
            database.transfer_readers(table).await?;
        }
        if database.is_replica_set() {
            self.recall_permits(tables).await?;
        }
        Ok(())
    }
}

impl Database {
    /// Gives the store the noted locks on a table, and then gives up the table's permit.
    pub(super) async fn transfer_readers(&self, table: &Bytes) -> Result<()> {
        let (transfers, permit) = {
            let mut readers = self.readers();
            (readers.transfers(self, table), readers.permits.take(table))
        };
        try_join_all(transfers.into_iter().map(Transfer::send)).await?;
        if let Some(holder) = permit {
            holder.rollback().await;
        }
        Ok(())
    }
}

impl Transfer {
    async fn send(self) -> Result<()> {
        let Some(transaction) = self.transaction.upgrade().map(Transaction) else {
            return Ok(());
        };
        let is_registered = {
            let mut state = transaction.state();
            state.home.needs_release = true;
            state.home.is_registered
        };
        let Release { database, position } = &*self.release;
        let keys = self.lock.keys(&self.table);
        let mut remaining = &keys[..];
        while !remaining.is_empty() {
            // The holder of a conflicting lock has not excluded readers, and is not waited for.
            let policy = Policy::Table(TableMode::AccessShare, LockWait::SkipLocked);
            let mut args = Args::default()
                .flag(is_registered)
                .number(self.lock.savepoint);
            for key in remaining.iter().take(LOCKED_KEYS_MAX) {
                args = KeyLock { policy, key }.append_to(args);
            }
            let sent = database.call_unpinned("SQL.LOCK", *position, &args, Delivery::Exclusive);
            let response = match sent.await {
                // The transaction has lost its other locks, and will fail.
                Err(error) if error.code == sqlstate::SERIALIZATION_FAILURE => return Ok(()),
                other => other?,
            };
            // A reply ends early if the descriptors are large.
            remaining = &remaining[response.result.list()?.len()..];
        }

        // The store files a lock with the transaction's newest ones. Those that follow get a new
        // mark, so that a rollback can release them without this one.
        let newest_savepoint = transaction.lock_mark() - 1;
        let mut readers = database.readers();
        let reader = readers.readers.get_mut(&position.transaction);
        if let Some(lock) = reader.and_then(|reader| reader.tables.get_mut(&self.table)) {
            lock.filed_under = Some(newest_savepoint);
        }
        Ok(())
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        // Without a runtime, the next lease renewal releases the locks.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let database = self.database.clone();
            let stores = vec![(Place::HOME, self.position)];
            runtime.spawn(async move { database.release_all(stores).await });
        }
    }
}
