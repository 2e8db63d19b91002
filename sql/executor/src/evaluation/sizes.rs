//! The sizes of relations and databases: the keys and values of their committed rows and index
//! entries and large values, as the store estimates them.

use sql_planner::metadata::{Oid, Table, TableKind};
use sql_storage::{Database, Isolation};
use sql_types::{Datum, Result};

use super::Context;
use super::databases::unknown_database;
use crate::foundation::layout;
use crate::foundation::names::READ_ALL_STATS;

/// The number of the rows or entries with one key prefix, and their size with their large values.
async fn measure(store: &Database, storage: u32) -> Result<(u64, u64)> {
    let range = layout::range(storage);
    let count = store.count(&range).await?;
    if count == 0 {
        return Ok((0, 0));
    }
    let chunks = layout::large::chunk_range(storage);
    let bytes = store.stored_bytes(&range).await? + store.stored_bytes(&chunks).await?;
    Ok((count, bytes))
}

fn row_storage(table: &Table) -> Option<u32> {
    matches!(
        table.kind,
        TableKind::Table | TableKind::MaterializedView(_)
    )
    .then_some(table.storage)
}

/// Rows are stored under their primary key, so its index has no entries.
fn index_storage(table: &Table) -> impl Iterator<Item = u32> {
    table
        .indexes
        .iter()
        .filter(|index| !index.primary)
        .map(|index| index.storage)
}

impl Context {
    /// The rows of a table, and its size with its indexes.
    pub(crate) async fn stored_size(&self, table: &Table) -> Result<(u64, u64)> {
        let store = &self.session().database.store;
        let (count, bytes) = measure(store, table.storage).await?;
        Ok((
            count,
            bytes
                + self
                    .total_bytes(store, index_storage(table).collect())
                    .await?,
        ))
    }

    async fn total_bytes(&self, store: &Database, prefixes: Vec<u32>) -> Result<u64> {
        let mut bytes = 0;
        for storage in prefixes {
            self.check_interrupt()?;
            bytes += measure(store, storage).await?.1;
        }
        Ok(bytes)
    }

    /// Evaluates `pg_table_size` or a similar function. `None` for an unknown OID.
    pub(crate) async fn relation_size(&self, function: &str, oid: Oid) -> Result<Option<i64>> {
        let has_rows = function != "pg_indexes_size";
        let has_indexes = matches!(function, "pg_indexes_size" | "pg_total_relation_size");
        let mut prefixes = Vec::new();
        if let Some(table) = self.relations().by_oid(oid) {
            prefixes.extend(row_storage(&table).filter(|_| has_rows));
            prefixes.extend(index_storage(&table).filter(|_| has_indexes));
        } else if let Some((_, index)) = self.catalog().index(oid) {
            prefixes.extend((has_rows && !index.primary).then_some(index.storage));
        } else {
            return Ok(None);
        }
        let bytes = self
            .total_bytes(&self.session().database.store, prefixes)
            .await?;
        Ok(Some(bytes as i64))
    }

    /// The only tablespace holds every database.
    pub(crate) async fn tablespace_size(&self, argument: &Datum) -> Result<Option<i64>> {
        const DEFAULT_TABLESPACE: Oid = 1663;
        if let Some(name) = argument.as_str().filter(|name| *name != "pg_default") {
            bail!(UNDEFINED_OBJECT, "tablespace \"{name}\" does not exist");
        }
        if argument
            .as_int()
            .is_some_and(|oid| oid != i64::from(DEFAULT_TABLESPACE))
        {
            return Ok(None);
        }
        let mut total = Some(0);
        for database in self.databases().await? {
            let size = self.database_size(&database.oid.into()).await?;
            total = total.zip(size).map(|(total, size)| total + size);
        }
        Ok(total)
    }

    /// Takes an OID or a name. Only those who may monitor the server see another database's size.
    pub(crate) async fn database_size(&self, argument: &Datum) -> Result<Option<i64>> {
        let mut databases = self.databases().await?.into_iter();
        let Some(database) = databases
            .find(|own| *argument == own.oid.into() || argument.as_str() == Some(&own.name))
        else {
            return argument
                .as_str()
                .map_or(Ok(None), |name| Err(unknown_database(name)));
        };
        if database.oid != self.catalog().database().oid && !self.acts_as(READ_ALL_STATS) {
            return Ok(None);
        }
        let instance = &self.session().instance;
        let open = instance.open_known(database).await?;
        let catalog = instance
            .catalog(&open, &open.store.begin(Isolation::ReadCommitted))
            .await?;
        let prefixes = catalog
            .tables()
            .flat_map(|table| index_storage(table).chain(row_storage(table)));
        Ok(Some(
            self.total_bytes(&open.store, prefixes.collect()).await? as i64,
        ))
    }
}
