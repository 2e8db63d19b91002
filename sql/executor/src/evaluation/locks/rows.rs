//! Locking the rows that a statement found in its snapshot, and finding their newest versions.

use std::sync::Arc;

use bytes::Bytes;
use sql_planner::locking::{LockStrength, TableLock};
use sql_planner::schema::Table;
use sql_planner::{Expr, RowLock};
use sql_storage::{Isolation, LockMode, LockWait, LockedRow};
use sql_types::{Datum, Error, Result};

use crate::catalog::partitions::convert;
use crate::evaluation::Context;
use crate::evaluation::explain::Stage;
use crate::evaluation::query::access::{AccessPath, Keys};
use crate::evaluation::restart::restart;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;
use crate::foundation::{Row, layout};

pub(crate) type Request = (LockMode, LockWait);

/// What became of a row.
pub enum Fate {
    /// It is as the snapshot has it.
    Unchanged,
    /// Its newest version, with its storage key.
    Changed(Row),
    /// It was deleted or skipped.
    Absent,
}

pub(crate) fn request(strength: LockStrength, wait: sql_planner::LockWait) -> Request {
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
    (mode, wait)
}

fn storage_key(value: &Datum) -> Result<Bytes> {
    match value {
        Datum::Bytea(key) => Ok(Bytes::copy_from_slice(key)),
        _ => Err(Error::unsupported(
            "locking the nullable side of an outer join",
        )),
    }
}

impl Context {
    /// A row of the table or of one of its partitions. `None` if it has moved to another.
    fn decode(&self, table: &Table, row: &LockedRow) -> Result<Option<Row>> {
        if row.key.starts_with(&table.storage.to_be_bytes()) {
            return layout::decode_row(table, &row.key, &row.value, |_| true).map(Some);
        }
        let holder = self.catalog().table_of_row(&row.key).filter(|holder| {
            self.catalog()
                .objects()
                .ancestors(holder.oid)
                .any(|oid| oid == table.oid)
        });
        holder
            .map(|holder| {
                Ok(convert(
                    layout::decode_row(holder, &row.key, &row.value, |_| true)?,
                    holder,
                    table,
                ))
            })
            .transpose()
    }

    /// `None` for a row that is gone, skipped, or already changed by another part of the statement.
    async fn follow(
        &self,
        keys: &[Bytes],
        (mode, wait): Request,
    ) -> Result<Vec<Option<LockedRow>>> {
        let rows = match self.fetcher() {
            None => self.transaction().follow_rows(keys, mode, wait).await?,
            Some(fetcher) => {
                let nested = fetcher.transaction().nest_at(self.transaction());
                let rows = Box::pin(fetcher.transaction().follow_rows(keys, mode, wait)).await?;
                nested.finish();
                rows
            }
        };
        // A row may have moved to another primary key, where only a new snapshot finds it.
        let rows = rows.ok_or_else(restart)?;
        if rows
            .iter()
            .flatten()
            .map(|row| row.value.len())
            .sum::<usize>()
            > SHORT_READ_BYTES
        {
            leave_io_thread().await;
        }
        Ok(rows
            .into_iter()
            .map(|row| row.filter(|row| !self.has_written(&row.key)))
            .collect())
    }

    /// Whether the transaction has changed a row since the query began. As in PostgreSQL, a locking
    /// clause leaves such a row out.
    pub(crate) fn is_superseded(&self, key: &[u8]) -> bool {
        match self.fetcher() {
            Some(fetcher) => {
                fetcher.transaction().own_write(key) != self.transaction().own_write(key)
            }
            None => self.is_on_demand() && self.transaction().is_pending(key),
        }
    }

    /// Locks rows by storage key, and returns false for each skipped one. The caller must pass an
    /// error on unchanged: if a row has changed, it makes the session run the statement again.
    pub async fn lock_rows(&self, keys: &[Datum], lock: RowLock) -> Result<Vec<bool>> {
        let keys = keys.iter().map(storage_key).collect::<Result<Vec<_>>>()?;
        let rows = self
            .follow(
                &keys,
                request(
                    if lock.exclusive {
                        LockStrength::Update
                    } else {
                        LockStrength::Share
                    },
                    lock.wait,
                ),
            )
            .await?;
        if rows.iter().flatten().any(|row| row.changed) {
            Err(restart())
        } else {
            Ok(rows.iter().map(Option::is_some).collect())
        }
    }

    /// Locks one row by storage key. The caller must pass an error on unchanged.
    #[doc(hidden)]
    pub async fn lock_row(&self, key: &Datum, lock: &TableLock) -> Result<Fate> {
        let keys = [storage_key(key)?];
        if self.is_superseded(&keys[0]) {
            return Ok(Fate::Absent);
        }
        self.guard_holders(&lock.scan.table, &keys);
        Ok(
            match self
                .follow(&keys, request(lock.strength, lock.wait))
                .await?
                .pop()
                .flatten()
            {
                Some(row) if row.changed => self
                    .decode(&lock.scan.table, &row)?
                    .map_or(Fate::Absent, Fate::Changed),
                Some(_) => Fate::Unchanged,
                None => Fate::Absent,
            },
        )
    }
}

impl AccessPath {
    /// Locks and reads the row in one round trip, if the filter only names its key. At higher
    /// isolation levels the snapshot decides whether there is a row to lock, so this returns
    /// `None`.
    pub(crate) async fn lock_directly(
        self: &Arc<Self>,
        context: &Context,
        request: Request,
    ) -> Result<Option<Vec<Row>>> {
        if context.transaction().isolation() != Isolation::ReadCommitted
            || context.compound.get().is_some()
        {
            return Ok(None);
        }
        let Some(path) = self.point_lookup(context).await? else {
            return Ok(None);
        };
        if !Arc::ptr_eq(&path, self) {
            context.guard_through(self.table(), path.table());
        }
        let Keys::Points(keys) = path.keys(context).await? else {
            return Ok(None);
        };
        let rows = context.follow(&keys, request).await?;
        let found = keys
            .iter()
            .zip(&rows)
            .filter_map(|(key, row)| row.as_ref().filter(|row| row.key == key));
        let rows = found
            .filter_map(|row| context.decode(self.table(), row).transpose())
            .collect::<Result<Vec<_>>>()?;
        context.count_rows(&**self, Stage::Partition(path.table().oid), rows.len());
        context.count_rows(&**self, Stage::Scan, rows.len());
        Ok(Some(rows))
    }
}

/// Locks rows that passed `filter` in the snapshot, and returns the newest versions of those that
/// still pass. Values that follow the key, such as joined columns, are kept.
pub(crate) async fn lock_and_recheck(
    context: &Context,
    table: &Table,
    filter: Option<&Expr>,
    candidates: Vec<Row>,
    request: Request,
) -> Result<Vec<Row>> {
    let keys = candidates
        .iter()
        .map(|row| layout::row_key(table, row))
        .collect::<Result<Vec<_>>>()?;
    context.guard_holders(table, &keys);
    let mut rows = Vec::with_capacity(keys.len());
    for (candidate, locked) in candidates
        .into_iter()
        .zip(context.follow(&keys, request).await?)
    {
        let Some(locked) = locked else { continue };
        if request.0 == LockMode::KeyShare && !locked.changed {
            rows.push(candidate);
            continue;
        }
        let Some(mut row) = context.decode(table, &locked)? else {
            continue;
        };
        row.extend(candidate.into_iter().skip(row.len()));
        if !locked.changed || context.passes(filter, &row).await? {
            rows.push(row);
        }
    }
    Ok(rows)
}
