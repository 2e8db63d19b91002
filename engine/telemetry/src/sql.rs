//! What the SQL process reports: its metrics once a second, and the spans of its statements.

use super::prometheus::catalog::{self, Metric};
use super::prometheus::{Sample, Scrape};
use super::sql_statements::Spans;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// In the order of the report. Times are in nanoseconds.
const METRICS: [Metric; 9] = [
    catalog::SQL_CONNECTIONS,
    catalog::SQL_STATEMENTS_TOTAL,
    catalog::SQL_STATEMENT_SECONDS_TOTAL,
    catalog::SQL_ERRORS_TOTAL,
    catalog::SQL_SERIALIZATION_FAILURES_TOTAL,
    catalog::SQL_DEADLOCKS_TOTAL,
    catalog::SQL_QUERY_TASKS,
    catalog::SQL_QUERY_SENT_BYTES_TOTAL,
    catalog::SQL_QUERY_FALLBACKS_TOTAL,
];

#[derive(Default)]
pub struct SqlMetrics {
    /// The last report, if there was one.
    values: OnceLock<[AtomicU64; METRICS.len()]>,
    pub spans: Spans,
}

impl SqlMetrics {
    pub fn set(&self, values: impl Iterator<Item = u64>) {
        self.values
            .get_or_init(Default::default)
            .iter()
            .zip(values)
            .for_each(|(stored, value)| stored.store(value, Ordering::Relaxed));
    }

    pub fn collect(&self, out: &mut Scrape) {
        for (metric, value) in METRICS
            .into_iter()
            .zip(self.values.get().into_iter().flatten())
        {
            let value = value.load(Ordering::Relaxed);
            out.add(
                metric,
                if metric.name.contains("_seconds") {
                    Sample::seconds(value)
                } else {
                    value.into()
                },
            );
        }
    }
}
