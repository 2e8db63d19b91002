//! The encoded rows of a table, for the columnar cache.

use std::borrow::Cow;

use sql_planner::metadata::Table;
use sql_storage::{Database, KeyRange, Transaction};
use sql_types::{Datum, Memory, Result};

use crate::evaluation::Context;
use crate::evaluation::large_values::{RowSource, StoredRow, Wanted, expansion_batches};
use crate::foundation::layout;

/// The cache may take this fraction of the process's memory limit.
const CACHE_SHARE: usize = 4;
/// No user has this name.
const CACHE_ACCOUNT: &str = "\0cache";

/// Where a statement finds the rows of a table.
pub struct StoredRows {
    /// The database's store.
    pub store: Database,
    /// The statement's transaction.
    pub transaction: Transaction,
    /// The keys of the rows.
    pub range: KeyRange,
    /// Whether the statement sees exactly the committed rows and definition.
    pub is_committed: bool,
}

impl StoredRows {
    /// Cuts a page into the batches for [`Context::plain_rows`].
    pub fn batches<'p, 'r>(page: &'p [StoredRow<'r>]) -> impl Iterator<Item = &'p [StoredRow<'r>]> {
        expansion_batches(page)
    }
}

impl Context {
    /// Some rows of the snapshot in their plain form, with the large values that are wanted. Only a
    /// row that has any is copied.
    pub async fn plain_rows<'r>(
        &self,
        table: &Table,
        batch: &[StoredRow<'r>],
        wanted: Wanted<'_>,
    ) -> Result<Vec<(&'r [u8], Cow<'r, [u8]>)>> {
        self.expand_rows(table, batch, RowSource::STATEMENT, wanted)
            .await
    }

    /// Where the statement finds the rows of a table.
    pub fn stored_rows(&self, table: &Table) -> StoredRows {
        let store = self.session().database.store.clone();
        let range = layout::range(table.storage);
        let is_committed = std::sync::Arc::ptr_eq(self.catalog().committed(), self.catalog())
            && !self.transaction().has_written(&range);
        StoredRows {
            store,
            transaction: self.transaction().clone(),
            range,
            is_committed,
        }
    }

    /// The value of a column in the rows that were stored before it was added.
    pub fn missing_value(&self, table: &Table, position: usize) -> Datum {
        layout::missing_value(table, position)
    }

    /// A new counter for a cache of the whole process.
    pub fn cache_memory(&self) -> Memory {
        let pool = &self.session().instance.pool;
        pool.memory(CACHE_ACCOUNT, pool.limit() / CACHE_SHARE)
    }

    /// The value of a planner setting, or an empty string.
    pub fn hint(&self, name: &str) -> &str {
        self.settings.get(name).unwrap_or_default()
    }

    /// The fewest rows for which a table is read as columns.
    pub fn min_columnar_rows(&self) -> f64 {
        self.hint("min_columnar_table_rows")
            .parse()
            .unwrap_or(f64::INFINITY)
    }

    /// The user who logged in.
    pub fn login(&self) -> &str {
        &self.session().user.name
    }
}
