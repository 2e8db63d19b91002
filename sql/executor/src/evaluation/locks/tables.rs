//! Table locks.
//!
//! A writer guards a table in one store that it uses anyway. DDL locks it in the home store and in
//! those of all its partitions.

use bytes::Bytes;
use sql_planner::schema::{Oid, Privilege, Table};
use sql_storage::{LockMode, LockWait, Place};
use sql_types::Result;

use crate::evaluation::restart::restart;
use crate::evaluation::{Context, Scope};
use crate::foundation::layout::{self, record};
use crate::syntax::{Name, ObjectKind};

impl Context {
    /// Keeps DDL away from a relation until the transaction ends. The lock travels with the next
    /// request.
    pub(crate) fn guard(&self, relation: Oid) {
        if let Some(fetcher) = self.fetcher() {
            return fetcher.guard(relation);
        }
        let place = if self.session().database.store.is_distributed() {
            self.catalog().place_of(relation)
        } else {
            Place::HOME
        };
        self.transaction()
            .guard_in(place, layout::catalog_key(record::TABLE, relation));
    }

    /// Guards the partitions that have these rows, before those are locked. A split would otherwise
    /// make them look deleted.
    pub(crate) fn guard_holders(&self, table: &Table, keys: &[Bytes]) {
        let others = keys
            .chunk_by(|a, b| a.first_chunk::<4>() == b.first_chunk())
            .filter(|run| !run[0].starts_with(&table.storage.to_be_bytes()));
        others
            .filter_map(|run| self.catalog().table_of_row(&run[0]))
            .for_each(|holder| self.guard(holder.oid));
    }

    /// Guards the target of a statement and the table that has the row, in the store of that row.
    pub(crate) fn guard_through(&self, target: &Table, holder: &Table) {
        for oid in [target.oid]
            .into_iter()
            .chain((holder.oid != target.oid).then_some(holder.oid))
        {
            self.transaction().guard_in(
                Place::of_storage(holder.storage),
                layout::catalog_key(record::TABLE, oid),
            );
        }
    }
}

impl Scope {
    pub(crate) async fn lock_tables(
        &self,
        names: &[Name],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<()> {
        // The transaction's snapshot is taken after the wait.
        let (context, mut keys) = (self.with_latest_catalog().await?.context(), Vec::new());
        for name in names {
            let table = context.require_relation(name)?;
            ensure!(
                ObjectKind::of(&table) == ObjectKind::Table,
                FEATURE_NOT_SUPPORTED,
                "LOCK TABLE on \"{name}\", which is not a table, is not supported"
            );
            let privileges = [
                Privilege::Select,
                Privilege::Insert,
                Privilege::Update,
                Privilege::Delete,
                Privilege::Truncate,
            ];
            context.require_privilege(
                &table,
                if mode == LockMode::KeyShare {
                    &privileges
                } else {
                    &privileges[2..]
                },
            )?;
            if mode != LockMode::KeyShare {
                context.require_writable("LOCK TABLE")?;
            }
            keys.extend(
                context
                    .catalog()
                    .family(table.oid)
                    .into_iter()
                    .flat_map(|oid| context.catalog().lock_keys(oid)),
            );
        }
        let locked = context.transaction().lock_tables(&keys, mode, wait).await?;
        let mut records = keys
            .iter()
            .zip(locked)
            .filter(|(key, _)| key.starts_with(&layout::CATALOG.to_be_bytes()));
        if records.any(|(_, record)| record.value.is_none()) {
            Err(restart())
        } else {
            Ok(())
        }
    }
}
