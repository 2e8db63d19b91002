//! Guesses what fraction of a table's rows meets a condition, without the values of its operands.

use sql_planner::metadata::Table;
use sql_planner::{Comparison, Expr};
use sql_types::Type;

use super::condition::{Condition, Form};

/// Also the most for an equality, which keeps indexes in use for a table that was analyzed while
/// nearly empty.
pub(super) const DEFAULT_SELECTIVITY: f64 = 0.25;
/// For containment, overlap, text search and similar operators.
pub(super) const MATCH_SELECTIVITY: f64 = 0.01;
const DEFAULT_DISTINCT_VALUES: u64 = 200;

/// For a condition on `key`.
pub(super) fn selectivity(table: &Table, key: &Expr, condition: &Condition) -> f64 {
    let known = table
        .statistics
        .as_ref()
        .and_then(|all| Some((all.columns.get(*key.columns().first()?)?, all.rows)));
    let distinct = known.map_or(
        if key.ty == Type::Bool {
            2
        } else {
            DEFAULT_DISTINCT_VALUES
        },
        |(column, _)| column.distinct,
    );
    let nulls = match known.filter(|(_, rows)| *rows > 0 && key.as_column().is_some()) {
        Some((column, rows)) => (column.nulls.max(1) as f64 / rows as f64).min(0.99),
        None => 1.0 / DEFAULT_DISTINCT_VALUES as f64,
    };
    match (condition.form, condition.comparison) {
        (Form::Null, Comparison::Eq) => nulls.min(DEFAULT_SELECTIVITY),
        (Form::Null, _) => 1.0 - nulls,
        (_, Comparison::Eq) => (1.0 / distinct as f64).min(DEFAULT_SELECTIVITY),
        _ => DEFAULT_SELECTIVITY,
    }
}
