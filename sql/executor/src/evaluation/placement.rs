//! Where tables are stored, and table locks in a database of several stores.
//!
//! A writer guards a table in one store that it uses anyway. DDL locks it in the home store and in
//! those of all its partitions.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sql_planner::schema::{Oid, Privilege, Table, TableKind};
use sql_storage::Place;
use sql_types::{Datum, Result, quote_ident};

use super::Context;
use crate::catalog::Catalog;
use crate::foundation::layout::{self, record};
use crate::statements::outcome::Row;

/// The size of a table or index is estimated from this many entries.
const SAMPLE_ROWS: u64 = 32;
const SAMPLE_BYTES_MAX: usize = 1 << 20;

impl Catalog {
    pub(crate) fn place_of(&self, relation: Oid) -> Place {
        self.table(relation)
            .map_or(Place::HOME, |table| Place::of_storage(table.storage))
    }

    /// Every key on which a relation may be guarded. The first is its record.
    pub(crate) fn lock_keys(&self, relation: Oid) -> Vec<Bytes> {
        let places = BTreeSet::from_iter(
            self.family(relation)
                .into_iter()
                .map(|member| self.place_of(member))
                .chain([Place::HOME]),
        );
        places
            .into_iter()
            .map(|place| place.mirror(&layout::catalog_key(record::TABLE, relation)))
            .collect()
    }
}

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

    /// The committed rows of a table, and about the size of their keys and values with its indexes.
    pub(crate) async fn stored_size(&self, table: &Table) -> Result<(u64, u64)> {
        let (store, mut count, mut bytes) = (&self.session().database.store, 0, 0);
        for storage in table
            .indexes
            .iter()
            .filter(|index| !index.primary)
            .map(|index| index.storage)
            .chain([table.storage])
        {
            count = store.count(&layout::range(storage)).await?;
            let wanted = if store.is_level_4() {
                count.min(SAMPLE_ROWS)
            } else {
                0
            };
            let positions = Vec::from_iter((0..wanted).map(|number| number * count / wanted));
            let sample = store
                .sample(&layout::range(storage), &positions, SAMPLE_BYTES_MAX)
                .await?;
            bytes += sample
                .iter()
                .map(|(key, value)| (key.len() + value.len()) as u64)
                .sum::<u64>()
                * count
                / sample.len().max(1) as u64;
        }
        Ok((count, bytes))
    }

    /// The rows of `corewheel.placement`. The size of a table is shown only to those who may read
    /// it or a table that it is part of.
    #[doc(hidden)]
    pub async fn placement(&self) -> Result<Vec<Row>> {
        let (catalog, store, mut locations, mut rows) = (
            self.catalog(),
            &self.session().database.store,
            BTreeMap::new(),
            Vec::new(),
        );
        ensure!(
            store.is_level_4(),
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "corewheel.placement is available once every node is upgraded"
        );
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
