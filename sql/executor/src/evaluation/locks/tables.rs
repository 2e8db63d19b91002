//! Table locks, which are locks on the key of a table's catalog record.
//!
//! A writer takes a *guard*: a shared lock that conflicts only with DDL and `LOCK TABLE`. A reader
//! takes none, because its snapshot has the table as it was.
//!
//! In a database of several stores, the key has a *mirror* in each. A writer guards the table in
//! one store that it uses anyway, so a transaction within one partition stays within one store. DDL
//! locks the table in the home store and in those of all its partitions, and so meets every guard.

use bytes::Bytes;
use sql_planner::metadata::{Oid, Privilege, Table};
use sql_storage::{LockMode, LockWait, Place};
use sql_types::Result;

use crate::evaluation::restart::restart;
use crate::evaluation::{Context, Scope};
use crate::foundation::layout::{self, record};
use crate::syntax::{Name, ObjectKind};

/// Any of these allows `LOCK TABLE` in a mode that does not block writers.
const WEAK_LOCK_PRIVILEGES: &[Privilege] = &[
    Privilege::Select,
    Privilege::Insert,
    Privilege::Update,
    Privilege::Delete,
    Privilege::Truncate,
];
/// The same for the other modes.
const STRONG_LOCK_PRIVILEGES: &[Privilege] =
    &[Privilege::Update, Privilege::Delete, Privilege::Truncate];

impl Context {
    /// Keeps DDL away from a relation until the transaction ends. The lock travels with the next
    /// request.
    pub(crate) fn guard(&self, relation: Oid) {
        // A suspended query's own transaction ends with its cursor, which would be too early.
        if let Some(fetcher) = self.fetcher() {
            return fetcher.guard(relation);
        }
        let place = if self.session().database.store.is_distributed() {
            self.catalog().place_of(relation)
        } else {
            Place::HOME
        };
        self.guard_in(place, relation);
    }

    /// Guards the partitions that have these rows, before those are locked. A split would otherwise
    /// make them look deleted.
    pub(crate) fn guard_partitions_of(&self, table: &Table, keys: &[Bytes]) {
        let own_prefix = table.storage.to_be_bytes();
        let has_same_table =
            |a: &Bytes, b: &Bytes| a.first_chunk::<{ layout::PREFIX_BYTES }>() == b.first_chunk();
        for run in keys.chunk_by(has_same_table) {
            // The statement has guarded the table itself when it was authorized.
            if !run[0].starts_with(&own_prefix)
                && let Some(partition) = self.catalog().table_of_row(&run[0])
            {
                self.guard(partition.oid);
            }
        }
    }

    /// Guards the target of a statement and the table that has the row, in the store of that row.
    pub(crate) fn guard_through(&self, target: &Table, holder: &Table) {
        let place = Place::of_storage(holder.storage);
        self.guard_in(place, target.oid);
        if holder.oid != target.oid {
            self.guard_in(place, holder.oid);
        }
    }

    fn guard_in(&self, place: Place, relation: Oid) {
        let key = layout::catalog_key(record::TABLE, relation);
        self.transaction().guard_in(place, key);
    }
}

impl Scope {
    /// Runs `LOCK TABLE`, which includes the partitions.
    pub(crate) async fn lock_tables(
        &self,
        names: &[Name],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<()> {
        // This leaves the transaction without a snapshot, which it takes after the wait.
        let context = self.with_latest_catalog().await?.context();
        let catalog = context.catalog();
        let mut keys = Vec::new();
        for name in names {
            let table = context.require_relation(name)?;
            ensure!(
                ObjectKind::of(&table) == ObjectKind::Table,
                FEATURE_NOT_SUPPORTED,
                "LOCK TABLE on \"{name}\", which is not a table, is not supported"
            );
            if mode == LockMode::KeyShare {
                context.require_privilege(&table, WEAK_LOCK_PRIVILEGES)?;
            } else {
                context.require_privilege(&table, STRONG_LOCK_PRIVILEGES)?;
                context.require_writable("LOCK TABLE")?;
            }
            for member in [
                catalog.family(table.oid),
                catalog.objects().descendants(table.oid),
            ]
            .concat()
            {
                keys.extend(catalog.lock_keys(member));
            }
        }

        let locked = context.transaction().lock_tables(&keys, mode, wait).await?;
        for (key, locked) in keys.iter().zip(locked) {
            // A mirror never has a value. A missing record was dropped during the wait, and its
            // name may now mean another table.
            let is_record = key.starts_with(&layout::CATALOG.to_be_bytes());
            if is_record && locked.value.is_none() {
                return Err(restart());
            }
        }
        Ok(())
    }
}
