//! `VALIDATE CONSTRAINT`, during which the table's writers continue.
//!
//! Since the constraint was added, every writer has enforced it. So only rows that existed then can
//! violate it, and any snapshot has those that are left.

use sql_planner::metadata::{Oid, Table};
use sql_storage::{LockMode, TableMode};
use sql_types::{Result, sqlstate};

use super::{Editor, find_constraint};
use crate::catalog::rules::Link;
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::locks::rows::{LockRequest, lock_and_recheck};
use crate::foundation::Row;

impl Editor {
    pub(super) async fn validate_constraint(&mut self, oid: Oid, name: &str) -> Result<()> {
        let catalog = self.catalog();
        let table = catalog.require(oid)?;
        let constraint = find_constraint(table, name)?;
        let committed = catalog.committed().table(oid);
        let is_enforced = committed.is_some_and(|table| {
            let mut constraints = table.constraints.iter();
            constraints.any(|known| known.oid == constraint.oid)
        });
        let has_own_rows = !catalog.objects().is_partitioned(oid);
        let mut foreign_keys = table.foreign_keys();
        let foreign_key = foreign_keys.find(|(candidate, _)| candidate.oid == constraint.oid);
        // Every update obeys a check constraint, so a scan of the newest rows misses nothing.
        // A constraint that this transaction has added keeps the writers away.
        let Some((_, key)) = foreign_key.filter(|_| is_enforced && has_own_rows) else {
            return self.validate(oid, Some(name)).await;
        };

        self.lock(oid).await?;
        self.depend_on(key.table).await?;
        self.lock_in(&catalog.lock_keys(key.table), TableMode::RowShare)
            .await?;
        let link = Link::new(&catalog, table, constraint)?;
        let mut cursor = super::snapshot_scan(catalog.rules(oid)?);
        while let Some(rows) = cursor.next(&self.context).await? {
            if !self.have_parents(&link, &rows).await? {
                self.recheck(&link, table, rows).await?;
            }
        }
        Ok(())
    }

    async fn have_parents(&self, link: &Link, rows: &[Row]) -> Result<bool> {
        match link.validate(&self.context, rows).await {
            Ok(()) => Ok(true),
            Err(error) if error.code == sqlstate::FOREIGN_KEY_VIOLATION => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Parents are read in their newest versions, so one may have been deleted together with its
    /// children since the snapshot. A row is an orphan only if it still is one while it is locked.
    async fn recheck(&self, link: &Link, table: &Table, rows: Vec<Row>) -> Result<()> {
        for row in rows {
            let row = vec![row];
            if !self.have_parents(link, &row).await? {
                let request = LockRequest::blocking(LockMode::Share);
                let newest =
                    lock_and_recheck(&self.context, table, None, row, request, ColumnUse::ReadAll)
                        .await?;
                link.validate(&self.context, &newest).await?;
            }
        }
        Ok(())
    }
}
