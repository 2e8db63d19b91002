//! Reports where tables are stored, and their sizes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use sql_planner::metadata::{Privilege, TableKind};
use sql_storage::Place;
use sql_types::{Datum, Result, quote_ident};

use super::Context;
use crate::foundation::Row;

impl Context {
    /// The rows of `corewheel.placement`. The size of a table is shown only to those who may read
    /// it or a table that it is part of.
    pub async fn placement(&self) -> Result<Vec<Row>> {
        let catalog = self.catalog();
        let store = &self.session().database.store;
        let mut locations = BTreeMap::new();
        let mut rows = Vec::new();
        let stored = catalog.tables().filter(|table| {
            matches!(
                table.kind,
                TableKind::Table | TableKind::MaterializedView(_)
            )
        });
        for table in
            Vec::from_iter(stored.filter(|table| !catalog.objects().is_partitioned(table.oid)))
        {
            self.check_interrupt()?;
            let (worker, core) = match locations.entry(Place::of_storage(table.storage)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(store.locate(Place::of_storage(table.storage)).await?)
                }
            };
            let may_read = |oid| {
                catalog
                    .table(oid)
                    .is_some_and(|table| self.has_privilege(self.user(), table, Privilege::Select))
            };
            let is_readable = catalog.objects().ancestors(table.oid).any(may_read);
            let size = if is_readable {
                Some(self.stored_size(table).await?)
            } else {
                None
            };
            let [count, bytes] = size.map_or([Datum::Null, Datum::Null], |(count, bytes)| {
                [count, bytes].map(|n| Datum::Int(n as i64))
            });
            let is_visible = self
                .resolve(None, &table.name)
                .is_some_and(|found| found.oid == table.oid);
            let schema = if is_visible {
                String::new()
            } else {
                quote_ident(&table.schema) + "."
            };
            rows.push(vec![
                (schema + &quote_ident(&table.name)).into(),
                worker.group.clone().into(),
                Datum::Int(*core as i64),
                count,
                bytes,
            ]);
        }
        Ok(rows)
    }
}
