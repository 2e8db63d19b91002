//! Measures a statement for `EXPLAIN ANALYZE`. The parts of a cached plan run as one loop, so their
//! times count from the statement's start.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Instant;

use sql_types::Result;

use super::{Measurement, PlanNode};
use crate::evaluation::Context;
use crate::foundation::lock;

/// Describes a query of the query engine, with what has been measured so far.
pub type PlanReport = Box<dyn FnOnce() -> Result<PlanNode> + Send>;

/// What produces rows within a part of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    Scan,
    Partition(sql_planner::metadata::Oid),
    /// A sort or an aggregate.
    Blocking,
    Lock,
    Unique,
    Output,
}

/// Its keys are the addresses of the plan's parts.
pub(crate) struct Meter {
    started: Instant,
    measurements: Mutex<HashMap<(usize, Stage), Measurement>>,
    reports: Mutex<HashMap<usize, PlanReport>>,
}

fn address<T>(part: &T) -> usize {
    std::ptr::from_ref(part).addr()
}

impl Meter {
    pub(crate) fn add_report<T>(&self, part: &T, report: PlanReport) {
        lock(&self.reports).insert(address(part), report);
    }

    pub(crate) fn take_report<T>(&self, part: &T) -> Option<PlanReport> {
        lock(&self.reports).remove(&address(part))
    }

    #[cold]
    fn count(&self, key: (usize, Stage), rows: usize) {
        let now = self.started.elapsed();
        let mut measurements = lock(&self.measurements);
        let measured = measurements.entry(key).or_insert(Measurement {
            loops: 1,
            rows: 0,
            startup: now,
            total: now,
        });
        measured.rows += rows as u64;
        measured.total = now;
    }
}

/// Drops the reports that were not taken, because they refer to the context that holds them.
pub(crate) struct Measuring<'a>(&'a Meter);

impl Drop for Measuring<'_> {
    fn drop(&mut self) {
        let _reports = std::mem::take(&mut *lock(&self.0.reports));
    }
}

impl Context {
    pub(crate) fn start_measuring(&self) -> Measuring<'_> {
        Measuring(self.meter.get_or_init(|| Meter {
            started: Instant::now(),
            measurements: Mutex::default(),
            reports: Mutex::default(),
        }))
    }

    /// Counts rows if the statement is measured.
    pub(crate) fn count_rows<T>(&self, part: &T, stage: Stage, rows: usize) {
        if let Some(meter) = self.meter.get() {
            meter.count((address(part), stage), rows);
        }
    }

    /// Adds what was counted to a node, if the statement is measured.
    pub(crate) fn measured<T>(&self, part: &T, stage: Stage, node: PlanNode) -> PlanNode {
        let find = |meter: &Meter| {
            lock(&meter.measurements)
                .get(&(address(part), stage))
                .copied()
                .unwrap_or_default()
        };
        PlanNode {
            actual: self.meter.get().map(find),
            ..node
        }
    }
}
