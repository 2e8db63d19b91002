//! The cost model. A unit is about a microsecond of an optimized build. The costs of reading rows
//! are in the executor.

use sql_planner::{Expr, ExprKind};

/// Reading a row of a table as columns, from the cache.
pub(super) const CACHED_ROW: f64 = 0.002;
/// The same, from the engine.
pub(super) const UNCACHED_ROW: f64 = 0.4;
/// Computing a row of a system table.
pub(super) const SYSTEM_ROW: f64 = 2.0;
/// One operation of a kernel, which works on whole columns.
const KERNEL: f64 = 0.002;
/// A kernel that matches a pattern.
const PATTERN: f64 = 10.0 * KERNEL;
/// One operation of the evaluator.
pub(super) const ROW_BY_ROW: f64 = 0.1;
/// Comparing two rows in a sort or a merge.
pub(super) const COMPARISON: f64 = 0.015;
/// Adding a row to a hash table.
pub(super) const BUILD: f64 = 0.03;
/// Searching a hash table for a row.
pub(super) const PROBE: f64 = 0.01;
/// Checking or returning a pair of a join.
pub(super) const PAIR: f64 = 0.015;
/// Adding a row to one aggregate.
pub(super) const ACCUMULATE: f64 = 0.005;
/// One window function for one row.
pub(super) const WINDOW_CALL: f64 = 2.0 * ROW_BY_ROW;
/// Planning a query for one row.
pub(super) const SUBQUERY: f64 = 15.0;
/// Running a query whose cost is unknown.
pub(super) const UNKNOWN_QUERY: f64 = 100.0;
/// Starting the workers of a `Gather`.
pub(super) const GATHER: f64 = 100.0;
const DISABLED: f64 = 1e10;

/// As in PostgreSQL, a method that is switched off is only very expensive, because there may be no
/// other.
pub(super) fn penalty(is_disabled: bool) -> f64 {
    if is_disabled { DISABLED } else { 0.0 }
}

/// The startup cost of an operator that returns rows after each of several equal runs of its input.
pub(super) fn of_first_run(input_startup: f64, total: f64, runs: f64) -> f64 {
    input_startup + (total - input_startup) / runs
}

/// The cost of expressions for one row.
pub(super) fn of_all<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> f64 {
    let operations = exprs.into_iter().flat_map(Expr::descendants);
    operations.map(of_operation).sum()
}

/// Without the cost of its operands.
fn of_operation(expr: &Expr) -> f64 {
    match &expr.kind {
        ExprKind::Column(_) | ExprKind::Literal(_) => 0.0,
        // An uncorrelated subquery runs only once.
        ExprKind::Subquery(subquery) if !subquery.outer.is_empty() => UNKNOWN_QUERY,
        ExprKind::Call(function) if function.routine().is_some() => SUBQUERY,
        // Operators are assumed to have a kernel, and named functions to have none.
        ExprKind::Call(function) if function.name.contains(char::is_alphabetic) => ROW_BY_ROW,
        ExprKind::Call(function) if function.name.contains('~') => PATTERN,
        _ => KERNEL,
    }
}
