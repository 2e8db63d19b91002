//! Chooses operators for window functions.

use sql_planner::{ColumnId, Expr, Node, Plan, SortKey, WindowCall};

use super::build::{map, streaming};
use super::cost;
use super::goal::Goal;
use super::grouping::guard_filtered_calls;
use super::search::Optimizer;
use super::sorting::ascending;
use crate::operator::{Kind, Tree};
use crate::rewrite::{Columns, new_column};

impl Optimizer<'_> {
    /// Runs the windows at the top of the plan that sort like `top` in one pass, so that they agree
    /// on the order of ties.
    pub(super) fn windows(&self, plan: &Plan, top: &WindowCall, goal: &Goal) -> Option<Tree> {
        let mut order: Vec<SortKey> = top.partition.iter().map(ascending).collect();
        order.extend_from_slice(&top.order);
        // A lookup would hide rows from the windows. The result has only their own order.
        if goal.is_lookup() || !order.starts_with(&goal.order) {
            return None;
        }

        let mut windows = Vec::new();
        let mut read_columns = Columns::new();
        let mut input = plan;
        // The windows of a subquery can be adjacent to those that read their results, and need a
        // pass of their own.
        while let Node::Window(id, window) = &input.node
            && window.sorts_like(top)
            && !read_columns.contains_key(id)
        {
            windows.push((*id, WindowCall::clone(window)));
            for expr in input.node.expressions() {
                read_columns.extend(expr.typed_columns());
            }
            input = &input.inputs[0];
        }

        let sorted = if order.iter().any(|key| key.expr.is_volatile()) {
            self.sort_by_computed_keys(input, order, &mut windows)?
        } else {
            self.sorted(input, &order, goal.fraction)?
        };
        let calls = windows.iter_mut().map(|(_, window)| &mut window.call);
        let input = guard_filtered_calls(sorted, calls);
        let rows = input.estimate.rows;
        let cost_per_row = cost::WINDOW_CALL * windows.len() as f64;
        Some(streaming(Kind::Window(windows), input, rows, cost_per_row))
    }

    /// Computes volatile keys once, as columns, so that the sort and the windows see equal values.
    fn sort_by_computed_keys(
        &self,
        input: &Plan,
        mut order: Vec<SortKey>,
        windows: &mut [(ColumnId, WindowCall)],
    ) -> Option<Tree> {
        let mut columns = Vec::new();
        for key in &mut order {
            let id = new_column();
            let reference = Expr::column(id, key.expr.ty);
            columns.push((id, std::mem::replace(&mut key.expr, reference)));
        }
        for (_, window) in windows {
            debug_assert_eq!(window.partition.len() + window.order.len(), order.len());
            let sort_values = window.order.iter_mut().map(|key| &mut key.expr);
            for (value, key) in window.partition.iter_mut().chain(sort_values).zip(&order) {
                *value = key.expr.clone();
            }
        }
        let input = map(self.search(input, &Goal::ALL_ROWS)?, columns);
        Some(self.sort(input, &order, 0, 1.0))
    }
}
