//! Locks the rows that a statement has found in its snapshot, and finds their newest versions.
//!
//! At READ COMMITTED, another transaction may have changed such a row in between. As in PostgreSQL,
//! the statement then *rechecks* its filter on the newest version. For example:
//!
//! 1. Session A runs `UPDATE jobs SET worker = 'a' WHERE worker IS NULL`, and finds row 7.
//! 2. Session B has already locked row 7, so A's lock request waits.
//! 3. B sets `worker = 'b'` and commits. A gets the lock, together with B's version.
//! 4. That version fails the filter, so A leaves the row alone. It keeps the lock.
//!
//! If B had changed the primary key, the store would have followed the row to its new key. Where it
//! cannot, the statement [restarts](crate::evaluation::restart). At the higher isolation levels,
//! `sql_storage` fails step 3 instead.

use std::sync::Arc;

use bytes::Bytes;
use sql_planner::Expr;
use sql_planner::locking::{LockStrength, TableLock};
use sql_planner::metadata::Table;
use sql_storage::{Isolation, LockMode, LockWait, LockedRow};
use sql_types::{Datum, Error, Result};

use crate::catalog::partitions::convert;
use crate::evaluation::Context;
use crate::evaluation::explain::Stage;
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::query::access::{AccessPath, Keys};
use crate::evaluation::restart::restart;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;
use crate::foundation::{Row, layout};

/// How to lock rows.
#[derive(Clone, Copy)]
pub(crate) struct LockRequest {
    mode: LockMode,
    wait: LockWait,
}

/// The newest version of a row that a statement has tried to lock.
pub enum LockedVersion {
    /// It is as the snapshot has it.
    Unchanged,
    /// Its newest version, with its storage key.
    Changed(Row),
    /// It was deleted or skipped.
    Absent,
}

impl LockRequest {
    /// For DML, which always waits.
    pub(crate) fn blocking(mode: LockMode) -> Self {
        let wait = LockWait::Block;
        Self { mode, wait }
    }

    pub(crate) fn mode(self) -> LockMode {
        self.mode
    }

    /// For a clause such as `FOR SHARE NOWAIT`.
    pub(crate) fn of_clause(strength: LockStrength, wait: sql_planner::LockWait) -> Self {
        let mode = match strength {
            LockStrength::KeyShare => LockMode::KeyShare,
            LockStrength::Share => LockMode::Share,
            LockStrength::NoKeyUpdate => LockMode::NoKeyUpdate,
            LockStrength::Update => LockMode::Update,
        };
        let wait = match wait {
            sql_planner::LockWait::Block => LockWait::Block,
            sql_planner::LockWait::SkipLocked => LockWait::SkipLocked,
            sql_planner::LockWait::NoWait => LockWait::NoWait,
        };
        Self { mode, wait }
    }
}

/// Locks rows that passed `filter` in the snapshot, and returns the newest versions of those that
/// still pass. Values that follow the key, such as joined columns, are kept.
pub(crate) async fn lock_and_recheck(
    context: &Context,
    table: &Table,
    filter: Option<&Expr>,
    candidates: Vec<Row>,
    request: LockRequest,
    uses: ColumnUse<'_>,
) -> Result<Vec<Row>> {
    let keys = candidates.iter().map(|row| layout::row_key(table, row));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    context.guard_partitions_of(table, &keys);
    let newest = context.lock_newest(&keys, request).await?;

    let mut rows = Vec::with_capacity(keys.len());
    for (candidate, locked) in candidates.into_iter().zip(newest) {
        let Some(locked) = locked else { continue };
        // This lock lets others change everything but the key. As in PostgreSQL, the statement
        // then keeps the version of its snapshot.
        if request.mode == LockMode::KeyShare && !locked.changed {
            rows.push(candidate);
            continue;
        }
        // Even an unchanged row is decoded again, because the scan may have left out columns.
        let Some(mut row) = context.decode_locked(table, &locked, uses).await? else {
            continue;
        };
        let joined_values = candidate.into_iter().skip(row.len());
        row.extend(joined_values);
        if !locked.changed || context.passes(filter, &row).await? {
            rows.push(row);
        }
    }
    Ok(rows)
}

impl AccessPath {
    /// Locks and reads the row in one round trip, if the filter only names its key. Returns `None`
    /// if the caller must scan and call [`lock_and_recheck`] instead.
    pub(crate) async fn lock_directly(
        self: &Arc<Self>,
        context: &Context,
        request: LockRequest,
        uses: ColumnUse<'_>,
    ) -> Result<Option<Vec<Row>>> {
        // At the higher levels, the snapshot decides whether there is a row to lock. The parts of a
        // compound statement must all read that snapshot too.
        let is_read_committed = context.transaction().isolation() == Isolation::ReadCommitted;
        if !is_read_committed || context.compound.get().is_some() {
            return Ok(None);
        }
        let Some(path) = self.point_lookup(context).await? else {
            return Ok(None);
        };
        let is_in_partition = !Arc::ptr_eq(&path, self);
        if is_in_partition {
            context.guard_to_lock_through(self.table(), path.table());
        }
        let Keys::Points(keys) = path.keys(context).await? else {
            return Ok(None);
        };

        let newest = context.lock_newest(&keys, request).await?;
        let mut rows = Vec::new();
        for (key, locked) in keys.iter().zip(&newest) {
            // The filter names only the key, so this comparison is the whole recheck.
            if let Some(locked) = locked
                && locked.key == key
                && let Some(row) = context.decode_locked(self.table(), locked, uses).await?
            {
                rows.push(row);
            }
        }
        context.count_rows(&**self, Stage::Partition(path.table().oid), rows.len());
        context.count_rows(&**self, Stage::Scan, rows.len());
        Ok(Some(rows))
    }
}

impl Context {
    /// Locks one row by storage key. The caller must pass an error on unchanged.
    pub async fn lock_row(&self, key: &Datum, lock: &TableLock) -> Result<LockedVersion> {
        let keys = [storage_key(key)?];
        if self.is_superseded(&keys[0]) {
            return Ok(LockedVersion::Absent);
        }
        let table = &lock.scan.table;
        self.guard_partitions_of(table, &keys);
        let request = LockRequest::of_clause(lock.strength, lock.wait);
        let Some(locked) = self.lock_newest(&keys, request).await?.pop().flatten() else {
            return Ok(LockedVersion::Absent);
        };
        if !locked.changed {
            return Ok(LockedVersion::Unchanged);
        }
        let newest = self
            .decode_locked(table, &locked, ColumnUse::ReadAll)
            .await?;
        Ok(newest.map_or(LockedVersion::Absent, LockedVersion::Changed))
    }

    /// Whether the transaction has changed a row since the query began. As in PostgreSQL, a locking
    /// clause leaves such a row out.
    pub(crate) fn is_superseded(&self, key: &[u8]) -> bool {
        match self.fetcher() {
            // A suspended query has a copy of the writes from before it began.
            Some(fetcher) => {
                fetcher.transaction().own_write(key) != self.transaction().own_write(key)
            }
            // Only a statement that runs on demand writes while its query is still being read.
            None => self.is_on_demand() && self.transaction().is_pending(key),
        }
    }

    /// Returns one item for each key. It is `None` for a row that is gone, skipped, or already
    /// changed by another part of the statement.
    pub(crate) async fn lock_newest(
        &self,
        keys: &[Bytes],
        LockRequest { mode, wait }: LockRequest,
    ) -> Result<Vec<Option<LockedRow>>> {
        let rows = match self.fetcher() {
            None => self.transaction().follow_rows(keys, mode, wait).await?,
            // A suspended query reads through a transaction that never commits. Its locks must
            // belong to the session's, which names the rows by the query's snapshot.
            Some(fetcher) => {
                let nested = fetcher.transaction().nest_at(self.transaction());
                let rows = Box::pin(fetcher.transaction().follow_rows(keys, mode, wait)).await?;
                nested.finish();
                rows
            }
        };
        // A row may have moved to another primary key, where only a new snapshot finds it.
        let mut rows = rows.ok_or_else(restart)?;

        let bytes: usize = rows.iter().flatten().map(|row| row.value.len()).sum();
        if bytes > SHORT_READ_BYTES {
            leave_io_thread().await;
        }
        for row in &mut rows {
            if let Some(locked) = row
                && self.has_written(&locked.key)?
            {
                *row = None;
            }
        }
        Ok(rows)
    }

    /// Returns a row in the column order of `table`. `None` if it has moved to a table that is
    /// neither that nor one of its partitions.
    async fn decode_locked(
        &self,
        table: &Table,
        row: &LockedRow,
        uses: ColumnUse<'_>,
    ) -> Result<Option<Row>> {
        let stored = (&row.key[..], &row.value[..]);
        if row.key.starts_with(&table.storage.to_be_bytes()) {
            return self.decode_locked_row(table, table, stored, uses).await;
        }
        let catalog = self.catalog();
        let Some(partition) = catalog.table_of_row(&row.key) else {
            return Ok(None);
        };
        if !catalog
            .objects()
            .ancestors(partition.oid)
            .any(|oid| oid == table.oid)
        {
            return Ok(None);
        }
        let values = Box::pin(self.decode_locked_row(table, partition, stored, uses)).await?;
        Ok(values.map(|values| convert(values, partition, table)))
    }
}

pub(crate) fn storage_key(value: &Datum) -> Result<Bytes> {
    match value {
        Datum::Bytea(key) => Ok(Bytes::copy_from_slice(key)),
        _ => Err(Error::unsupported(
            "locking the nullable side of an outer join",
        )),
    }
}
