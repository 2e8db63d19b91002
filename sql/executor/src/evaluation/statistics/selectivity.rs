//! Estimates the fraction of rows that meet conditions.
//!
//! Only built-in comparisons and `LIKE` are applied to sampled values, so an estimate runs no user
//! code and raises no error.

use std::collections::BTreeMap;

use sql_planner::{ColumnId, Comparison, Expr, ExprKind};
use sql_types::{Datum, DefaultEnv, Type, cast};

use super::ColumnSummary;

/// The fractions for conditions on which there are no statistics.
const EQUALITY: f64 = 0.005;
const INEQUALITY: f64 = 0.33;
const SEARCH: f64 = 0.01;
const OTHER: f64 = 0.25;
/// The rest of a longer list is assumed to be like its start.
const LIST_VALUES_MAX: usize = 100;
/// A longer pattern is not tried on the sample.
const PATTERN_BYTES_MAX: usize = 256;

type Summaries<'a> = &'a dyn Fn(ColumnId) -> Option<&'a ColumnSummary>;

/// The fraction of rows that meet all the conditions, which are assumed to be independent unless
/// they bound the same column.
pub fn selectivity<'a>(conditions: &[&Expr], summaries: Summaries<'a>) -> f64 {
    let mut fraction = 1.0;
    let mut ranges = BTreeMap::new();
    for condition in conditions {
        match compared(condition, summaries) {
            Some((id, summary, comparison, value))
                if !matches!(comparison, Comparison::Eq | Comparison::NotEq) =>
            {
                let (low, high, _) =
                    ranges
                        .entry(id)
                        .or_insert((0.0_f64, 1.0 - summary.nulls, summary.distinct));
                let below = summary.below(
                    &value,
                    matches!(comparison, Comparison::Gt | Comparison::LtEq),
                );
                if matches!(comparison, Comparison::Gt | Comparison::GtEq) {
                    *low = low.max(below)
                } else {
                    *high = high.min(below)
                }
            }
            _ => fraction *= single(condition, summaries).clamp(0.0, 1.0),
        }
    }
    fraction
        * ranges
            .values()
            .map(|(low, high, distinct)| (high - low).max(0.5 / distinct))
            .product::<f64>()
}

fn column<'a>(expr: &Expr, summaries: Summaries<'a>) -> Option<(ColumnId, &'a ColumnSummary)> {
    let id = expr.uncast().as_column()?;
    Some((id, summaries(id)?))
}

/// A comparison of a column with a constant.
fn compared<'a>(
    condition: &Expr,
    summaries: Summaries<'a>,
) -> Option<(ColumnId, &'a ColumnSummary, Comparison, Datum)> {
    let (ExprKind::Compare(comparison), [left, right]) = (&condition.kind, &condition.args[..])
    else {
        return None;
    };
    let (comparison, mut operand, mut value) = match (left.as_literal(), right.as_literal()) {
        (_, Some(value)) => (*comparison, left, value.clone()),
        (Some(value), _) => (comparison.flip(), right, value.clone()),
        _ => return None,
    };
    // Such a conversion keeps the order, so the constant can be converted instead.
    if let (ExprKind::Cast { .. }, [inner]) = (&operand.kind, &operand.args[..])
        && matches!(
            (inner.ty, operand.ty),
            (Type::Date, Type::Timestamp) | (Type::Int4 | Type::Int8, Type::Numeric)
        )
    {
        value = cast(value, operand.ty, inner.ty, &DefaultEnv).ok()?;
        operand = inner;
    }
    column(operand, summaries).map(|(id, summary)| (id, summary, comparison, value))
}

fn single<'a>(condition: &Expr, summaries: Summaries<'a>) -> f64 {
    let summary = condition
        .args
        .first()
        .and_then(|operand| column(operand, summaries))
        .map(|(_, summary)| summary);
    let constant = condition.args.get(1).and_then(Expr::as_literal);
    let any_value = || {
        let columns = condition
            .args
            .iter()
            .filter_map(|operand| column(operand, summaries));
        columns
            .map(|(_, summary)| (1.0 - summary.nulls) / summary.distinct)
            .reduce(f64::min)
            .unwrap_or(EQUALITY)
    };
    let equal = || {
        compared(condition, summaries)
            .map_or_else(any_value, |(_, summary, _, value)| summary.equal(&value))
    };
    match &condition.kind {
        ExprKind::Literal(value) => f64::from(value.as_bool() == Some(true)),
        ExprKind::Column(id) => {
            summaries(*id).map_or(0.5, |summary| summary.equal(&Datum::Bool(true)))
        }
        ExprKind::And => selectivity(&condition.conjuncts(), summaries),
        ExprKind::Or => {
            1.0 - condition
                .args
                .iter()
                .map(|either| 1.0 - selectivity(&[either], summaries))
                .product::<f64>()
        }
        ExprKind::Not => 1.0 - selectivity(&[&condition.args[0]], summaries),
        ExprKind::IsNull => summary.map_or(EQUALITY, |summary| summary.nulls),
        ExprKind::Compare(Comparison::Eq) => equal(),
        ExprKind::Compare(Comparison::NotEq) => {
            1.0 - summary.map_or(0.0, |summary| summary.nulls) - equal()
        }
        ExprKind::Compare(_) => INEQUALITY,
        ExprKind::CompareAny(Comparison::Eq) => match (summary, constant.and_then(Datum::as_array))
        {
            (Some(summary), Some(list)) => {
                let start = &list[..list.len().min(LIST_VALUES_MAX)];
                start.iter().map(|value| summary.equal(value)).sum::<f64>() * list.len() as f64
                    / start.len().max(1) as f64
            }
            (_, list) => any_value() * list.map_or(10, <[_]>::len) as f64,
        },
        ExprKind::Call(function)
            if function.routine().is_none() && function.name.contains("~~") =>
        {
            let Some((summary, pattern)) = summary
                .zip(constant)
                .filter(|(_, pattern)| pattern.memory_size() <= PATTERN_BYTES_MAX)
            else {
                return if function.name.starts_with('!') {
                    1.0 - SEARCH
                } else {
                    SEARCH
                };
            };
            let matches = |value: &&Datum| {
                function.call(&[(*value).clone(), pattern.clone()], &DefaultEnv)
                    == Ok(Datum::Bool(true))
            };
            (summary.histogram.iter().filter(matches).count() as f64 + 0.1)
                / (summary.histogram.len() as f64 + 0.2)
                * (1.0 - summary.nulls)
        }
        ExprKind::Call(function)
            if matches!(function.name, "@>" | "<@" | "&&" | "@@" | "?" | "%") =>
        {
            SEARCH
        }
        _ => OTHER,
    }
}
