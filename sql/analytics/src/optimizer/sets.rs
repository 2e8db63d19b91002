//! Chooses operators for `UNION`, `INTERSECT`, `EXCEPT` and recursion.

use sql_executor::Estimate;
use sql_planner::{ColumnId, Expr, Plan, SetKind, SetOperation};
use sql_types::{Datum, Type};

use super::build::{operator, streaming, union_all};
use super::cost;
use super::goal::Goal;
use super::grouping::plain_call;
use super::search::Optimizer;
use crate::batch::Column;
use crate::operator::{Kind, Tree};
use crate::rewrite::new_column;
use crate::run::references;

/// How often the second input of a recursion is assumed to run.
const RECURSION_ITERATIONS: f64 = 10.0;

impl Optimizer<'_> {
    pub(super) fn set_operation(
        &self,
        plan: &Plan,
        operation: &SetOperation,
        goal: &Goal,
    ) -> Option<Tree> {
        let columns = plan.node.defined_columns();
        let sides = operation.sides.to_vec();
        match operation.kind {
            SetKind::Union => {
                let inputs = self.set_inputs(plan, operation, goal)?;
                let keys = references(&columns);
                let all = union_all(columns, sides, inputs, &goal.order);
                if operation.all {
                    Some(all)
                } else {
                    Some(self.unique(all, keys))
                }
            }
            // The others read all of their inputs, and keep no order.
            _ if goal.has_requirements() => None,
            SetKind::Recursive(id) => {
                let inputs = self.set_inputs(plan, operation, &Goal::ALL_ROWS)?;
                let seed = inputs[0].estimate;
                let iteration = inputs[1].estimate;
                let estimate = Estimate {
                    rows: seed.rows + RECURSION_ITERATIONS * iteration.rows,
                    startup: seed.startup,
                    total: seed.total + RECURSION_ITERATIONS * iteration.total,
                };
                let recursion = Kind::Recursion(id, operation.all, columns, sides);
                Some(operator(recursion, inputs, estimate))
            }
            SetKind::Intersect | SetKind::Except => {
                let inputs = self.set_inputs(plan, operation, &Goal::ALL_ROWS)?;
                self.intersect_or_except(operation, &columns, inputs)
            }
        }
    }

    /// Plans for both inputs, each of which meets the goal.
    fn set_inputs(&self, plan: &Plan, operation: &SetOperation, goal: &Goal) -> Option<Vec<Tree>> {
        let mut inputs = Vec::new();
        for (input, values) in plan.inputs.iter().zip(&operation.sides) {
            let ids = operation.columns.iter().copied();
            let definitions: Vec<_> = ids.zip(values.iter().cloned()).collect();
            inputs.push(self.search(input, &goal.through(&definitions)?)?);
        }
        Some(inputs)
    }

    /// Counts how often each row appears on either side, and repeats it accordingly.
    fn intersect_or_except(
        &self,
        operation: &SetOperation,
        columns: &[Column],
        inputs: Vec<Tree>,
    ) -> Option<Tree> {
        let left_rows = inputs[0].estimate.rows;
        let mut appended: Vec<Column> = columns.iter().map(|(_, ty)| (new_column(), *ty)).collect();
        let ids = operation.columns.iter().copied();
        let keys: Vec<(ColumnId, Expr)> = ids.zip(references(&appended)).collect();

        // Each side has a marker column that is NULL in the other side's rows, so that `count`
        // sees only its own.
        let markers = [(new_column(), Type::Bool), (new_column(), Type::Bool)];
        appended.extend(markers);
        let set = Expr::literal(true, Type::Bool);
        let null = Expr::literal(Datum::Null, Type::Bool);
        let mut sides = operation.sides.to_vec();
        sides[0].extend([set.clone(), null.clone()]);
        sides[1].extend([null, set]);

        let mut calls = Vec::new();
        let mut counts = Vec::new();
        for marker in references(&markers) {
            let id = new_column();
            calls.push((id, plain_call("count", vec![marker])?));
            counts.push(Expr::column(id, Type::Int8));
        }
        let counted = self.group(union_all(appended, sides, inputs, &[]), keys, &calls, 0);
        let repeat = Kind::Repeat(operation.kind, operation.all, counts);
        Some(streaming(repeat, counted, left_rows, cost::ROW_BY_ROW))
    }
}
