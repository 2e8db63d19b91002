//! The cost model. A unit is about a microsecond of an optimized build. The costs of reading rows
//! are in the executor.

use sql_planner::{Expr, ExprKind};

/// Reading a row of a table as columns, from the cache or from the engine.
pub(super) const CACHED_ROW: f64 = 0.002;
pub(super) const UNCACHED_ROW: f64 = 0.4;
/// Computing a row of a system table.
pub(super) const SYSTEM_ROW: f64 = 2.0;
/// One operation of a kernel, and one of the evaluator.
const KERNEL: f64 = 0.002;
pub(super) const ROW_BY_ROW: f64 = 0.1;
pub(super) const COMPARISON: f64 = 0.015;
/// Adding a row to a hash table, searching for one, and checking or returning a pair.
pub(super) const BUILD: f64 = 0.03;
pub(super) const PROBE: f64 = 0.01;
pub(super) const PAIR: f64 = 0.015;
pub(super) const ACCUMULATE: f64 = 0.005;
/// Planning a query for one row, and running one whose cost is unknown.
pub(super) const SUBQUERY: f64 = 15.0;
pub(super) const UNKNOWN_QUERY: f64 = 100.0;
/// Starting the workers of a `Gather`.
pub(super) const GATHER: f64 = 100.0;

/// As in PostgreSQL, a method that is switched off is only very expensive, because there may be no
/// other.
pub(super) fn penalty(is_disabled: bool) -> f64 {
    if is_disabled { 1e10 } else { 0.0 }
}

/// The cost of expressions for one row.
pub(super) fn of_all<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> f64 {
    let own = |expr: &Expr| match &expr.kind {
        ExprKind::Column(_) | ExprKind::Literal(_) => 0.0,
        ExprKind::Subquery(subquery) if !subquery.outer.is_empty() => UNKNOWN_QUERY,
        ExprKind::Call(function) if function.routine().is_some() => SUBQUERY,
        ExprKind::Call(function) if function.name.contains(char::is_alphabetic) => ROW_BY_ROW,
        ExprKind::Call(function) if function.name.contains('~') => 10.0 * KERNEL,
        _ => KERNEL,
    };
    exprs.into_iter().flat_map(Expr::descendants).map(own).sum()
}
