//! The statistics of many partitions, for a few requests.
//!
//! A plan counts only the partitions that were counted longest ago. If one of those has changed in
//! size, it counts them all.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use futures::future::try_join_all;
use sql_planner::metadata::{Oid, Table};
use sql_types::Result;

use super::{SAMPLE_LIFETIME, SAMPLE_ROWS, TableStatistics, has_changed};
use crate::evaluation::Context;
use crate::foundation::{layout, lock};

/// How many partitions of a scan are counted for each plan.
pub const COUNTED_PARTITIONS: usize = 4;
/// The samples of one scan's partitions have about this many rows together.
const SAMPLED_ROWS: usize = 8 * SAMPLE_ROWS;
const SAMPLE_ROWS_MIN: usize = 64;

/// The recent sizes of partitions, by database and table.
#[derive(Default)]
pub(super) struct Sizes(Mutex<HashMap<(Oid, Oid), Size>>);

struct Size {
    /// `ANALYZE` and DDL replace it.
    table: Weak<Table>,
    rows: u64,
    counted: Instant,
}

impl Context {
    /// The statistics of each of the partitions that one scan reads.
    pub async fn partition_statistics(
        &self,
        tables: &[&Arc<Table>],
    ) -> Result<Vec<TableStatistics>> {
        let sizes = self.partition_sizes(tables).await?;
        let total = sizes.iter().sum::<u64>().max(1);
        let statistics = tables.iter().zip(sizes).map(|(table, rows)| {
            let share = (SAMPLED_ROWS as u64 * rows / total) as usize;
            let wanted = share.next_power_of_two();
            self.sampled(table, rows, wanted.clamp(SAMPLE_ROWS_MIN, SAMPLE_ROWS))
        });
        try_join_all(statistics.collect::<Vec<_>>()).await
    }

    /// The number of rows in each of them.
    pub(crate) async fn partition_sizes(&self, tables: &[&Arc<Table>]) -> Result<Vec<u64>> {
        let known: Vec<_> = tables.iter().map(|table| self.known_size(table)).collect();
        let mut sizes: Vec<_> = known.iter().map(|own| own.map_or(0, |own| own.1)).collect();
        // The unknown ones sort first.
        let mut by_age: Vec<_> = (0..tables.len()).collect();
        by_age.sort_by_key(|position| known[*position]);
        let unknown = known.iter().filter(|own| own.is_none()).count();
        let (oldest, others) = by_age.split_at(unknown.max(COUNTED_PARTITIONS).min(tables.len()));
        self.count_partitions(tables, oldest, &mut sizes).await?;
        let is_outdated = |position: &usize| {
            known[*position].is_some_and(|(_, before)| has_changed(before, sizes[*position]))
        };
        if oldest.iter().any(is_outdated) {
            self.count_partitions(tables, others, &mut sizes).await?;
        }
        if unknown > 0 {
            let mut all = lock(&self.session().instance.samples.partition_sizes.0);
            all.retain(|_, size| size.counted.elapsed() < SAMPLE_LIFETIME);
        }
        Ok(sizes)
    }

    fn known_size(&self, table: &Arc<Table>) -> Option<(Instant, u64)> {
        let all = lock(&self.session().instance.samples.partition_sizes.0);
        let size = all.get(&(self.catalog().database().oid, table.oid))?;
        let is_same_table = std::ptr::eq(size.table.as_ptr(), Arc::as_ptr(table));
        let is_recent = size.counted.elapsed() < SAMPLE_LIFETIME;
        (is_same_table && is_recent).then_some((size.counted, size.rows))
    }

    /// Sets the `sizes` at some positions.
    async fn count_partitions(
        &self,
        tables: &[&Arc<Table>],
        positions: &[usize],
        sizes: &mut [u64],
    ) -> Result<()> {
        let storages = positions.iter().map(|position| tables[*position].storage);
        let ranges: Vec<_> = storages.map(layout::range).collect();
        let store = &self.session().database.store;
        let counts = try_join_all(ranges.iter().map(|range| store.count(range))).await?;
        let mut all = lock(&self.session().instance.samples.partition_sizes.0);
        for (position, rows) in positions.iter().zip(counts) {
            let table = tables[*position];
            let size = Size {
                table: Arc::downgrade(table),
                rows,
                counted: Instant::now(),
            };
            all.insert((self.catalog().database().oid, table.oid), size);
            sizes[*position] = rows;
        }
        Ok(())
    }
}
