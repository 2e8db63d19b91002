//! `ANALYZE`. `VACUUM` only checks its arguments, because the store reclaims old versions by
//! itself.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use sql_planner::metadata::{ColumnStatistics, Statistics, Table};
use sql_storage::{LockMode, ScanOptions};
use sql_types::{Datum, Result};

use super::Editor;
use crate::foundation::layout::{self, record};
use crate::foundation::names::is_system_schema;
use crate::syntax::{Name, ObjectKind};

/// Gives distinct counts a standard error of about 3%.
const SKETCH_HASHES: usize = 1024;

impl Editor {
    pub(super) async fn maintain(&mut self, names: &[Name], analyze: bool) -> Result<()> {
        let mut tables = names
            .iter()
            // A system table is computed when it is read, so it has nothing to maintain.
            .filter(|name| {
                self.context
                    .resolve(name.schema.as_deref(), &name.name)
                    .is_none_or(|table| !is_system_schema(&table.schema))
            })
            .map(|name| self.context.require_relation(name))
            .collect::<Result<Vec<_>>>()?;
        if names.is_empty() {
            tables.extend(self.catalog().tables().cloned());
        }
        tables.retain(|table| {
            analyze
                && matches!(
                    ObjectKind::of(table),
                    ObjectKind::Table | ObjectKind::MaterializedView
                )
        });
        for table in tables {
            if !self.context.acts_as(&table.owner) {
                self.context.session().notify(
                    "WARNING",
                    error!(
                        WARNING,
                        "skipping \"{}\": only its owner can analyze it", table.name
                    ),
                );
                continue;
            }
            self.depend_on(table.oid).await?;
            self.lock_keys(
                &[layout::catalog_key(record::STATISTICS, table.oid)],
                LockMode::Update,
            )
            .await?;
            let statistics = self.measure(&table).await?;
            self.transaction().put(
                layout::catalog_key(record::STATISTICS, table.oid),
                layout::encode_record(&statistics)?,
            )?;
            self.change_catalog(|catalog| {
                catalog.put_table(Arc::new(Table {
                    statistics: Some(statistics),
                    ..Table::clone(&table)
                }))
            });
        }
        Ok(())
    }

    async fn measure(&self, table: &Table) -> Result<Statistics> {
        let mut rows = 0;
        let mut bytes = 0;
        let mut sketches = vec![Sketch::default(); table.columns.len()];
        let mut scan = self
            .transaction()
            .scan(layout::range(table.storage), ScanOptions::default());
        while let Some(page) = scan.next_page().await? {
            self.context.check_interrupt()?;
            for (key, value) in page {
                rows += 1;
                bytes += (key.len() + value.len()) as u64;
                let (large_values, plain) = layout::large::split(&value)?;
                let mut row = layout::decode_row(table, &key, plain, |position| {
                    position != table.key_position()
                })?;
                // As in PostgreSQL, a large value is taken to be distinct without being read.
                for large in large_values {
                    let value = row.get_mut(large.position);
                    *value.ok_or_else(layout::large::malformed)? = key[..].into();
                }
                sketches
                    .iter_mut()
                    .zip(&row)
                    .for_each(|(sketch, value)| sketch.add(value));
            }
        }
        let columns = sketches.iter().map(|sketch| ColumnStatistics {
            nulls: sketch.nulls,
            distinct: sketch.distinct().min(rows - sketch.nulls),
        });
        Ok(Statistics {
            rows,
            bytes,
            columns: columns.collect(),
        })
    }
}

/// A k-minimum-values sketch: the density of the smallest hashes estimates the number of distinct
/// values.
#[derive(Clone, Default)]
struct Sketch {
    nulls: u64,
    smallest: BTreeSet<u64>,
    /// The smallest hash that was evicted.
    threshold: Option<u64>,
}

impl Sketch {
    fn add(&mut self, value: &Datum) {
        if value.is_null() {
            self.nulls += 1;
            return;
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
        if self.threshold.is_none_or(|threshold| hash < threshold)
            && self.smallest.insert(hash)
            && self.smallest.len() > SKETCH_HASHES
        {
            self.threshold = self.smallest.pop_last();
        }
    }

    fn distinct(&self) -> u64 {
        (self.smallest.len() as f64 * u64::MAX as f64 / self.threshold.unwrap_or(u64::MAX) as f64)
            as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_counts_are_exact_when_small_and_close_when_large() {
        for (distinct, tolerance) in [(1, 0), (1000, 0), (20_000, 3000)] {
            let mut sketch = Sketch::default();
            (0..2 * distinct).for_each(|number| sketch.add(&Datum::Int(number % distinct)));
            sketch.add(&Datum::Null);
            assert!(sketch.distinct().abs_diff(distinct as u64) <= tolerance);
            assert_eq!(sketch.nulls, 1);
        }
    }
}
