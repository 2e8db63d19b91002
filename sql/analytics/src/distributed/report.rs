//! What a task did, as DataFusion metrics. The library sends those to the coordinator when the task
//! ends.

use std::collections::BTreeMap;
use std::time::Duration;

use datafusion_physical_plan::metrics::{
    ExecutionPlanMetricsSet, Metric, MetricBuilder, MetricsSet,
};
use sql_executor::Measurement;

// The prefix tells these counters from those of the library's own operators.
const KEYS_READ: &str = "sql_keys_read";
const SENT_BYTES: &str = "sql_sent_bytes";
const LOOPS: &str = "sql_loops";
const ROWS: &str = "sql_rows";
const STARTUP_NS: &str = "sql_startup_ns";
const TOTAL_NS: &str = "sql_total_ns";
/// The label of the last four counters. Its value is a key of [`Report::measurements`].
const OPERATOR: &str = "operator";

/// The work of one task, or the sum of several.
#[derive(Default)]
pub(super) struct Report {
    pub(super) keys_read: usize,
    pub(super) sent_bytes: usize,
    /// By the address of the operator in the coordinator. Only `EXPLAIN ANALYZE` has any.
    pub(super) measurements: BTreeMap<usize, Measurement>,
}

impl Report {
    pub(super) fn publish(&self, metrics: &ExecutionPlanMetricsSet) {
        let builder = || MetricBuilder::new(metrics);
        builder().global_counter(KEYS_READ).add(self.keys_read);
        builder().global_counter(SENT_BYTES).add(self.sent_bytes);
        for (operator, measured) in &self.measurements {
            let counter = |name: &'static str| {
                builder()
                    .with_new_label(OPERATOR, operator.to_string())
                    .global_counter(name)
            };
            counter(LOOPS).add(measured.loops as usize);
            counter(ROWS).add(measured.rows as usize);
            counter(STARTUP_NS).add(measured.startup.as_nanos() as usize);
            counter(TOTAL_NS).add(measured.total.as_nanos() as usize);
        }
    }

    /// Adds what a task has published, and ignores other metrics.
    pub(super) fn add(&mut self, metrics: &MetricsSet) {
        for metric in metrics.iter() {
            let name = metric.value().name();
            let amount = metric.value().as_usize();
            let Some(operator) = operator_of(metric) else {
                match name {
                    KEYS_READ => self.keys_read += amount,
                    SENT_BYTES => self.sent_bytes += amount,
                    _ => {}
                }
                continue;
            };
            let measured = self.measurements.entry(operator).or_default();
            match name {
                LOOPS => measured.loops += amount as u64,
                ROWS => measured.rows += amount as u64,
                STARTUP_NS => measured.startup += Duration::from_nanos(amount as u64),
                TOTAL_NS => measured.total += Duration::from_nanos(amount as u64),
                _ => {}
            }
        }
    }
}

fn operator_of(metric: &Metric) -> Option<usize> {
    let mut labels = metric.labels().iter();
    let label = labels.find(|label| label.name() == OPERATOR)?;
    label.value().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_tasks_add_up() {
        let measured = Measurement {
            loops: 1,
            rows: 2,
            startup: Duration::from_millis(3),
            total: Duration::from_millis(4),
        };
        let task = Report {
            keys_read: 5,
            sent_bytes: 6,
            measurements: BTreeMap::from([(7, measured)]),
        };
        let metrics = ExecutionPlanMetricsSet::new();
        MetricBuilder::new(&metrics).output_rows(0).add(100);
        task.publish(&metrics);

        let mut sum = Report::default();
        sum.add(&metrics.clone_inner());
        sum.add(&metrics.clone_inner());
        assert_eq!([sum.keys_read, sum.sent_bytes], [10, 12]);
        assert_eq!(sum.measurements.len(), 1);
        let sum = sum.measurements[&7];
        assert_eq!([sum.loops, sum.rows], [2, 4]);
        assert_eq!([sum.startup.as_millis(), sum.total.as_millis()], [6, 8]);
    }
}
