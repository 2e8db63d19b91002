//! Table statistics for the optimizer. They come from a random sample of rows, which each process
//! takes when it needs one.

mod column;
mod partitions;
mod selectivity;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use sql_planner::metadata::{Oid, Table};
use sql_types::{Datum, Result, TypeArena};

pub use self::column::ColumnSummary;
pub use self::partitions::COUNTED_PARTITIONS;
use self::partitions::Sizes;
pub use self::selectivity::selectivity;
use super::Context;
use crate::catalog::partitions::is_aligned;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::{layout, lock};

const SAMPLE_ROWS: usize = 2048;
/// A sample of wide rows ends early.
const SAMPLE_BYTES_MAX: usize = 1 << 20;
/// For all samples of the process. Their summaries take about as much again.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// A sample is replaced at this age, or once the number of rows has changed by this fraction.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(60);
const GROWTH_MAX: f64 = 0.1;
/// The assumed number of rows that a transaction has added to a table to which it has written.
const UNCOMMITTED_ROWS: f64 = 500.0;

/// The size of a table and the distributions of its columns.
#[derive(Clone)]
pub struct TableStatistics {
    /// The estimated number of rows.
    pub rows: f64,
    sample: Option<Arc<Sample>>,
}

struct Sample {
    table: Arc<Table>,
    /// Keeps the types of its columns, because a sample outlives its catalog.
    _types: TypeArena,
    table_rows: u64,
    /// How many rows it would have if the table had enough.
    rows_wanted: usize,
    rows: Vec<(Bytes, Bytes)>,
    bytes: usize,
    taken: Instant,
    /// Computed on first use.
    columns: Vec<OnceLock<Option<ColumnSummary>>>,
}

/// What a process has learned about its tables.
#[derive(Default)]
pub(crate) struct Samples {
    /// By database and table.
    by_table: Mutex<HashMap<(Oid, Oid), Arc<Sample>>>,
    partition_sizes: Sizes,
}

/// Whether a table's number of rows has changed enough to make its statistics unreliable.
fn has_changed(rows_before: u64, rows: u64) -> bool {
    rows.abs_diff(rows_before) as f64 > GROWTH_MAX * rows_before as f64
}

impl TableStatistics {
    /// Statistics without distributions.
    pub fn of_size(rows: f64) -> Self {
        Self {
            rows: rows.max(1.0),
            sample: None,
        }
    }

    /// The mean size of a stored row, or zero if it is unknown.
    pub fn row_bytes(&self) -> f64 {
        self.sample.as_ref().map_or(0.0, |sample| {
            sample.bytes as f64 / sample.rows.len().max(1) as f64
        })
    }

    /// The distribution of a column, if it is known.
    pub fn column(&self, position: usize) -> Option<&ColumnSummary> {
        let sample = self.sample.as_ref()?;
        sample
            .columns
            .get(position)?
            .get_or_init(|| sample.summarize(position))
            .as_ref()
    }
}

impl Sample {
    fn new(
        table: &Arc<Table>,
        table_rows: u64,
        rows_wanted: usize,
        rows: Vec<(Bytes, Bytes)>,
    ) -> Arc<Self> {
        let columns = table
            .columns
            .iter()
            .map(|_| OnceLock::new())
            .collect::<Vec<_>>();
        let bytes = rows
            .iter()
            .map(|row| size_of_val(row) + row.0.len() + row.1.len())
            .sum::<usize>()
            + size_of_val(&columns[..]);
        Arc::new(Self {
            table: table.clone(),
            _types: table.columns.iter().map(|column| column.ty).collect(),
            table_rows,
            rows_wanted,
            rows,
            bytes,
            taken: Instant::now(),
            columns,
        })
    }

    fn is_current(&self, table: &Arc<Table>, rows: u64) -> bool {
        let has_grown = has_changed(self.table_rows, rows);
        Arc::ptr_eq(&self.table, table) && !has_grown && self.taken.elapsed() < SAMPLE_LIFETIME
    }

    fn summarize(&self, position: usize) -> Option<ColumnSummary> {
        // Large values are not read, so the distribution of a column that has one is unknown.
        let decode = |(key, value): &(Bytes, Bytes)| {
            let (large, plain) = layout::large::split(value).ok()?;
            if large.iter().any(|value| value.position == position) {
                return None;
            }
            let row = layout::decode_row(&self.table, key, plain, |wanted| wanted == position);
            Some(row.ok()?.swap_remove(position))
        };
        let values: Option<Vec<Datum>> = self.rows.iter().map(decode).collect();
        // `ANALYZE` has seen every row, so its count is better as long as the table has about the
        // same size.
        let analyzed = self
            .table
            .statistics
            .as_ref()
            .filter(|analyzed| analyzed.rows.abs_diff(self.table_rows) <= self.table_rows / 4);
        let distinct = analyzed
            .and_then(|analyzed| analyzed.columns.get(position))
            .map(|column| column.distinct as f64);
        Some(ColumnSummary::new(
            values?,
            self.table_rows as f64,
            distinct,
        ))
    }
}

impl Samples {
    fn insert(&self, key: (Oid, Oid), sample: Arc<Sample>) -> Arc<Sample> {
        let mut samples = lock(&self.by_table);
        samples.insert(key, sample.clone());
        samples.retain(|_, sample| sample.taken.elapsed() < SAMPLE_LIFETIME);
        let mut bytes: usize = samples.values().map(|sample| sample.bytes).sum();
        while bytes > CACHE_BYTES_MAX
            && let Some((&oldest, _)) = samples.iter().min_by_key(|(_, sample)| sample.taken)
        {
            bytes -= samples.remove(&oldest).map_or(0, |sample| sample.bytes);
        }
        sample
    }
}

impl Context {
    /// Combines the statistics of some partitions of a table. Those whose columns are in another
    /// order add only their size.
    pub fn combined_statistics(
        &self,
        table: &Arc<Table>,
        partitions: &[&TableStatistics],
    ) -> TableStatistics {
        let size = TableStatistics::of_size(partitions.iter().map(|own| own.rows).sum());
        let parts = Vec::from_iter(
            partitions
                .iter()
                .filter_map(|own| own.sample.as_ref())
                .filter(|own| is_aligned(&own.table, table)),
        );
        if parts.len() <= 1 {
            return TableStatistics {
                sample: parts.first().copied().cloned(),
                ..size
            };
        }
        // A collision can only spoil an estimate.
        let members = parts.iter().fold(table.oid, |hash, own| {
            hash.wrapping_mul(0x9e37_79b1) ^ own.table.oid
        });
        let key = (self.catalog().database().oid, members);
        let table_rows = parts.iter().map(|own| own.table_rows).sum::<u64>();
        let samples = &self.session().instance.samples;
        let known = lock(&samples.by_table)
            .get(&key)
            .filter(|sample| sample.is_current(table, table_rows))
            .cloned();
        let sample = known.unwrap_or_else(|| {
            let count = parts
                .iter()
                .map(|own| own.rows.len() as u64 * table_rows / own.table_rows)
                .fold(SAMPLE_ROWS as u64, u64::min);
            let rows = parts.iter().flat_map(|own| {
                own.rows
                    .iter()
                    .take((count * own.table_rows).div_ceil(table_rows) as usize)
            });
            let copies = rows
                .map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            samples.insert(
                key,
                Sample::new(table, table_rows, SAMPLE_ROWS, copies.collect()),
            )
        });
        TableStatistics {
            sample: Some(sample),
            ..size
        }
    }

    /// Counts the rows that a table stores itself, and samples them unless a recent sample still
    /// fits.
    pub async fn table_statistics(&self, table: &Arc<Table>) -> Result<TableStatistics> {
        let range = layout::range(table.storage);
        let table_rows = self.session().database.store.count(&range).await?;
        self.sampled(table, table_rows, SAMPLE_ROWS).await
    }

    /// The statistics of a table of known size, from a sample of at least `rows_wanted`.
    async fn sampled(
        &self,
        table: &Arc<Table>,
        table_rows: u64,
        rows_wanted: usize,
    ) -> Result<TableStatistics> {
        let store = &self.session().database.store;
        let samples = &self.session().instance.samples;
        let key = (self.catalog().database().oid, table.oid);
        let range = layout::range(table.storage);
        let uncommitted = if self.transaction().has_written(&range) {
            UNCOMMITTED_ROWS
        } else {
            0.0
        };
        let mut sample = lock(&samples.by_table)
            .get(&key)
            .filter(|sample| sample.is_current(table, table_rows))
            .filter(|sample| sample.rows_wanted >= rows_wanted)
            .cloned();
        if sample.is_none() && table_rows > 0 {
            leave_io_thread().await;
            // The seed is fixed, so that equal data gives equal plans.
            let count = rows_wanted.min(table_rows as usize);
            let positions = rand::seq::index::sample(
                &mut SmallRng::seed_from_u64(0),
                table_rows as usize,
                count,
            );
            let rows = store
                .sample(
                    &range,
                    &Vec::from_iter(positions.iter().map(|position| position as u64)),
                    SAMPLE_BYTES_MAX / SAMPLE_ROWS * rows_wanted,
                )
                .await?;
            sample = Some(samples.insert(key, Sample::new(table, table_rows, rows_wanted, rows)));
        }
        Ok(TableStatistics {
            sample,
            ..TableStatistics::of_size(table_rows as f64 + uncommitted)
        })
    }
}
