//! Row count estimates, which decide the order and the method of joins.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::{Context, Scan};
use sql_planner::schema::{Table, TableKind};
use sql_planner::{ColumnId, Comparison, Expr, ExprKind, JoinKind, Node, Plan, TableScan};
use sql_types::{Datum, Result};

use crate::rewrite::planned_inputs;

/// The assumed size of a system table, function result or materialized `WITH` query.
const UNKNOWN_ROWS: f64 = 100.0;
/// The assumed size of a group, and of one iteration of a recursion.
const FEW_ROWS: f64 = 10.0;
const DEFAULT_DISTINCT_VALUES: f64 = 200.0;
const DEFAULT_SELECTIVITY: f64 = 0.25;
/// The cost of looking up a row in an index, relative to scanning it.
pub(crate) const LOOKUP_COST: f64 = 4.0;

/// The sizes of the stored tables in a plan, by the first column of their scan.
#[derive(Default)]
pub(crate) struct Estimates(BTreeMap<ColumnId, TableSize>);

struct TableSize {
    table: Arc<Table>,
    total: f64,
    filtered: f64,
}

/// The scan and its filter, if the plan is nothing else.
pub(crate) fn as_scan(plan: &Plan) -> Option<(&TableScan, Option<&Expr>)> {
    match (&plan.node, plan.inputs.first().map(|input| &input.node)) {
        (Node::Scan(scan), _) => Some((scan, None)),
        (Node::Filter(filter), Some(Node::Scan(scan))) => Some((scan, Some(filter))),
        _ => None,
    }
}

/// Rewrites an expression to read the row of the scanned table.
pub(crate) fn over_table_row(scan: &TableScan, expr: &Expr) -> Expr {
    let mut expr = expr.clone();
    expr.substitute(&|id, ty| Some(Expr::column(id - scan.first, ty)));
    expr
}

fn scans(plan: &Plan) -> Vec<(&TableScan, Option<&Expr>)> {
    as_scan(plan).map_or_else(|| plan.inputs[..planned_inputs(plan)].iter().flat_map(scans).collect(), |scan| vec![scan])
}

async fn table_size(scan: &TableScan, filter: Option<&Expr>, context: &Context) -> Result<(ColumnId, TableSize)> {
    let count = |filter| async move { Scan::new(context, scan.table.clone(), filter, Vec::new())?.estimated_rows(context).await };
    // Planning must not run subqueries.
    let (deferred, known): (Vec<_>, Vec<_>) = filter.into_iter().flat_map(Expr::conjuncts).cloned().partition(Expr::needs_io);
    let (total, filtered) = if known.is_empty() {
        count(None).await.map(|total| (total, total))?
    } else {
        futures::try_join!(count(None), count(Some(over_table_row(scan, &Expr::and(known)))))?
    };
    let filtered = filtered as f64 * selectivity(&Expr::and(deferred));
    Ok((scan.first, TableSize { table: scan.table.clone(), total: total as f64, filtered }))
}

fn selectivity(filter: &Expr) -> f64 {
    let fraction = |test: &Expr| if test.kind == ExprKind::Compare(Comparison::Eq) { 1.0 / UNKNOWN_ROWS } else { DEFAULT_SELECTIVITY };
    filter.conjuncts().into_iter().map(fraction).product()
}

impl Estimates {
    pub(crate) async fn collect(plan: &Plan, context: &Context) -> Result<Self> {
        let mut sizes = Vec::new();
        for (scan, filter) in scans(plan) {
            if matches!(scan.table.kind, TableKind::Table | TableKind::MaterializedView(_)) {
                sizes.push(table_size(scan, filter, context));
            }
        }
        Ok(Self(try_join_all(sizes).await?.into_iter().collect()))
    }

    /// The unfiltered size of a stored table.
    pub(crate) fn table_rows(&self, scan: &TableScan) -> Option<f64> {
        self.0.get(&scan.first).map(|size| size.total)
    }

    pub(crate) fn rows(&self, plan: &Plan) -> f64 {
        if let Some(size) = as_scan(plan).and_then(|(scan, _)| self.0.get(&scan.first)) {
            return size.filtered.max(1.0);
        }
        let inputs: Vec<_> = plan.inputs.iter().map(|input| self.rows(input)).collect();
        let rows = match &plan.node {
            Node::Scan(_) | Node::Shared(..) => UNKNOWN_ROWS,
            Node::WorkTable(..) => FEW_ROWS,
            Node::Values(_, rows) => rows.len() as f64,
            Node::Filter(filter) => inputs[0] * selectivity(filter),
            Node::Expand(calls, _) => inputs[0] * calls.iter().map(|(_, call)| result_rows(call)).fold(1.0, f64::max),
            Node::Join(JoinKind::Inner, on) => self.join_rows(inputs[0], inputs[1], &on.conjuncts()),
            Node::Join(JoinKind::Left | JoinKind::Full, on) => self.join_rows(inputs[0], inputs[1], &on.conjuncts()).max(inputs[0]),
            Node::Aggregate(keys, _) if keys.is_empty() => 1.0,
            Node::Aggregate(..) => inputs[0] / FEW_ROWS,
            Node::Limit(Some(limit), _) => {
                limit.as_literal().and_then(Datum::as_int).map_or(inputs[0], |limit| inputs[0].min(limit as f64))
            }
            Node::SetOperation(_) => inputs[0] + inputs[1],
            _ => inputs[0],
        };
        rows.max(1.0)
    }

    pub(crate) fn join_rows(&self, left: f64, right: f64, conditions: &[&Expr]) -> f64 {
        let divisor = |test: &&Expr| {
            if test.kind != ExprKind::Compare(Comparison::Eq) {
                return 1.0 / DEFAULT_SELECTIVITY;
            }
            match (self.column(&test.args[0]), self.column(&test.args[1])) {
                (Some((_, Some(first))), Some((_, Some(second)))) => first.max(second),
                // Without statistics, assume a foreign key into the smaller table.
                (Some(first), Some(second)) => {
                    let distinct = |(total, distinct): (f64, Option<f64>)| distinct.unwrap_or(total.min(DEFAULT_DISTINCT_VALUES));
                    first.0.min(second.0).max(distinct(first)).max(distinct(second))
                }
                (Some((total, distinct)), None) | (None, Some((total, distinct))) => distinct.unwrap_or(total),
                (None, None) => left.min(right),
            }
        };
        (left * right / conditions.iter().map(divisor).fold(1.0, f64::max)).max(1.0)
    }

    /// For a column of a stored table, the table's size and, if known, the number of distinct values.
    fn column(&self, expr: &Expr) -> Option<(f64, Option<f64>)> {
        let id = expr.as_column()?;
        let (first, size) = self.0.range(..=id).next_back().filter(|(first, size)| id - **first < size.table.columns.len())?;
        let statistics = size.table.statistics.as_ref().and_then(|statistics| statistics.columns.get(id - first));
        let is_unique = size.table.indexes.iter().any(|index| index.unique && index.columns() == Some(vec![id - first]));
        Some((size.total, is_unique.then_some(size.total).or(statistics.map(|column| column.distinct as f64))))
    }
}

fn result_rows(call: &Expr) -> f64 {
    match call.args.iter().map(Expr::as_literal).collect::<Vec<_>>()[..] {
        [Some(Datum::Int(first)), Some(Datum::Int(last))] => *last as f64 - *first as f64 + 1.0,
        [Some(Datum::Array(elements))] => elements.len() as f64,
        _ => UNKNOWN_ROWS,
    }
}
