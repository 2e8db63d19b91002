//! Remembers the row counts that estimates have missed, for later plans with the same scans and
//! joins.
//!
//! A *signature* is a hash that identifies a result across statements. A collision can only spoil
//! an estimate.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use sql_planner::metadata::{Oid, Table};
use sql_planner::{ColumnId, Expr, ExprKind};
use sql_types::Volatility;

use crate::lock;

const ENTRIES_MAX: usize = 16_384;
/// A corrected plan may never count those rows again, so an observation cannot last.
const LIFETIME: Duration = Duration::from_secs(600);
/// Closer estimates are not recorded.
const ERROR_FACTOR_MIN: f64 = 2.0;
/// With two size classes for each doubling, an observation holds until its table has grown or
/// shrunk by about a third.
const SIZE_CLASSES_PER_DOUBLING: f64 = 2.0;

struct Observation {
    rows: f64,
    recorded: Instant,
}

/// Observed row counts by signature.
#[derive(Default)]
pub(crate) struct Feedback(Mutex<HashMap<u64, Observation>>);

impl Feedback {
    pub(crate) fn record(&self, signature: u64, estimated: f64, actual: f64) {
        let rows = actual.max(1.0);
        if rows.max(estimated) < ERROR_FACTOR_MIN * rows.min(estimated) {
            return;
        }
        let mut entries = lock(&self.0);
        // Dropping the older half at once makes the cost of each entry constant.
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<_> = entries.values().map(|entry| entry.recorded).collect();
            let (_, median, _) = times.select_nth_unstable(ENTRIES_MAX / 2);
            entries.retain(|_, entry| entry.recorded > *median);
        }
        let recorded = Instant::now();
        entries.insert(signature, Observation { rows, recorded });
    }

    pub(super) fn rows(&self, signature: u64) -> Option<f64> {
        let entries = lock(&self.0);
        let entry = entries.get(&signature)?;
        (entry.recorded.elapsed() < LIFETIME).then_some(entry.rows)
    }
}

/// The signature of a table's rows that pass a filter over its row.
pub(super) fn scan_signature(
    database: Oid,
    table: &Table,
    table_rows: f64,
    filter: Option<&Expr>,
) -> Option<u64> {
    let size_class = (SIZE_CLASSES_PER_DOUBLING * table_rows.log2()) as u32;
    let filter = match filter {
        Some(filter) => Some(fingerprint(filter, &|position| Some(position as u64))?),
        None => None,
    };
    Some(hash((database, table.storage, size_class, filter)))
}

/// Identifies an expression across statements, unless its value can differ for the same rows.
/// `column` does the same for a column, whose identifier belongs to one statement.
pub(super) fn fingerprint(expr: &Expr, column: &dyn Fn(ColumnId) -> Option<u64>) -> Option<u64> {
    let detail = match &expr.kind {
        ExprKind::Column(id) => column(*id)?,
        ExprKind::Literal(value) => hash(value),
        ExprKind::Call(function) => {
            if function.routine().is_some() || function.volatility == Volatility::Volatile {
                return None;
            }
            hash(function)
        }
        ExprKind::Compare(comparison) | ExprKind::CompareAny(comparison) => {
            hash(comparison.symbol())
        }
        ExprKind::Subquery(_) | ExprKind::Parameter(_) | ExprKind::Let(_) | ExprKind::Any(_) => {
            return None;
        }
        _ => 0,
    };
    let mut all = hash((std::mem::discriminant(&expr.kind), detail));
    for arg in &expr.args {
        all = hash((all, fingerprint(arg, column)?));
    }
    Some(all)
}

pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_errors_are_kept_and_only_the_newest() {
        let feedback = Feedback::default();
        feedback.record(0, 100.0, 150.0);
        assert_eq!(feedback.rows(0), None);
        (0..=ENTRIES_MAX as u64).for_each(|signature| feedback.record(signature, 100.0, 0.0));
        assert_eq!(
            [0, ENTRIES_MAX as u64].map(|signature| feedback.rows(signature)),
            [None, Some(1.0)]
        );
        assert!(lock(&feedback.0).len() <= ENTRIES_MAX / 2);
    }
}
