//! Lets the processes of a replica set [note](super::readers) their readers' locks.
//!
//! A *permit* is a `SHARE` lock on a key beside a table's descriptor, which a process holds for all
//! its readers of that table. A transaction that excludes readers takes `ROW EXCLUSIVE` on that
//! key, which conflicts with permits and not with itself. The store cannot call a process, so each
//! polls for waiters while it has permits, and gives one up after transferring its readers.
//!
//! A failover ends every permit before its process knows. So a reader's requests name the epoch of
//! its permit, and the next leader refuses them.

use super::LockWait;
use crate::{Database, Isolation, Place, TableMode, Transaction};
use bytes::Bytes;
use sql_types::Result;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A permit is given up after this long without a new reader, or without a reply from the store. It
/// is less than the lease, so no permit is used that the store has let expire.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The readers of further tables lock them in the store.
const PERMITS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Permits {
    by_table: HashMap<Bytes, Permit>,
    is_polling: bool,
}

struct Permit {
    /// A transaction that does nothing but hold the lock.
    holder: Transaction,
    number: u64,
    epoch: u64,
    used_at: Instant,
}

fn permit_key(table: &Bytes) -> Bytes {
    [table, &b"readers"[..]].concat().into()
}

impl Permits {
    /// Whether the process has the table's permit from this epoch.
    pub(super) fn use_for(&mut self, table: &Bytes, epoch: u64) -> bool {
        let permit = self
            .by_table
            .get_mut(table)
            .filter(|own| own.epoch == epoch);
        permit.map(|own| own.used_at = Instant::now()).is_some()
    }

    /// The permit's lock lasts as long as the result.
    pub(super) fn take(&mut self, table: &Bytes) -> Option<Transaction> {
        self.by_table.remove(table).map(|permit| permit.holder)
    }
}

impl Transaction {
    /// Waits until no process has a permit for these tables, and keeps them from getting one.
    pub(super) async fn recall_permits(&self, tables: &[Bytes]) -> Result<()> {
        let keys = Vec::from_iter(tables.iter().map(permit_key));
        // This waits for other processes and not for their sessions, which is no lock wait to the
        // client. It blocks no session meanwhile.
        let timeout = self.state().lock_timeout.take();
        let locking = self.lock_tables(&keys, TableMode::RowExclusive, LockWait::Block);
        let result = locking.await;
        self.set_lock_timeout(timeout);
        result.map(drop)
    }
}

impl Database {
    /// Gets a table's permit, unless some transaction excludes its readers.
    pub(super) async fn request_permit(&self, table: &Bytes) -> Result<()> {
        let is_wanted = |readers: &super::readers::Readers| {
            let permits = &readers.permits.by_table;
            readers.excluders(table).next().is_none()
                && !permits.contains_key(table)
                && permits.len() < PERMITS_MAX
        };
        if !is_wanted(&self.readers()) {
            return Ok(());
        }
        let holder = self.begin(Isolation::ReadCommitted);
        let keys = [permit_key(table)];
        let locking = holder.lock_descriptors(&keys, TableMode::Share, LockWait::SkipLocked);
        if locking.await?[0].skipped {
            return Ok(());
        }
        // The request took a snapshot, which would stop compaction.
        holder.release_snapshot();
        let number = holder.state().number;
        let permit = Permit {
            number,
            epoch: holder.epoch(),
            used_at: Instant::now(),
            holder,
        };

        // Declared after the permit, so that an unwanted one is dropped when this is unlocked.
        let mut readers = self.readers();
        if is_wanted(&readers) {
            readers.permits.by_table.insert(table.clone(), permit);
            if !std::mem::replace(&mut readers.permits.is_polling, true) {
                tokio::spawn(self.clone().poll_for_waiters());
            }
        }
        Ok(())
    }

    /// Runs until the process has no permit.
    async fn poll_for_waiters(self) {
        let mut polled_at = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let waits = tokio::time::timeout(TIMEOUT, self.waits_in(Place::HOME)).await;
            let waits = waits.ok().and_then(Result::ok);
            let is_in_doubt = waits.is_none() || polled_at.elapsed() > TIMEOUT;
            polled_at = Instant::now();
            let awaited = Vec::from_iter(waits.into_iter().flatten().map(|(_, holder)| holder));
            let epoch = self.epoch();

            let ended = {
                let mut readers = self.readers();
                if readers.permits.by_table.is_empty() {
                    readers.permits.is_polling = false;
                    return;
                }
                let permits = &readers.permits.by_table;
                let is_awaited = |permit: &Permit| awaited.contains(&self.id(permit.number));
                // DDL often goes on to further tables, and would wait one interval for each.
                let expects_ddl = permits.values().any(is_awaited);
                let ended = permits.iter().filter(|(table, permit)| {
                    is_in_doubt
                        || is_awaited(permit)
                        || permit.epoch != epoch
                        || permit.used_at.elapsed() > TIMEOUT
                        || (expects_ddl && !readers.is_read(table))
                });
                Vec::from_iter(ended.map(|(table, _)| table.clone()))
            };
            for table in ended {
                // This fails only without a leader, and the next leader refuses those readers.
                _ = self.transfer_readers(&table).await;
            }
        }
    }
}
