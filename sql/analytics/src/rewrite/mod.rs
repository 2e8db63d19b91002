//! Plan rewrites that let scans and joins use indexes.
//!
//! The right input of a lateral join is left alone. It is rewritten each time it runs, with constants for its outer columns.

mod join_order;
mod pushdown;
mod semi_join;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use sql_planner::{ColumnId, Comparison, Context, Expr, ExprKind, Node, Plan};
use sql_types::Type;

pub(crate) use self::join_order::order_joins;
pub(crate) use self::pushdown::push_down;

pub(crate) type Columns = BTreeMap<ColumnId, Type>;

/// Folds constants, turns subqueries into joins and moves conditions toward the scans.
pub(crate) fn simplify(mut plan: Plan, context: &Context) -> Plan {
    prepare(&mut plan, context);
    push_down(plan, Vec::new())
}

fn prepare(plan: &mut Plan, context: &Context) {
    if matches!(plan.node, Node::Filter(_)) {
        *plan = semi_join::convert(std::mem::take(plan));
    }
    plan.node.expressions_mut().into_iter().for_each(|expr| expr.fold(context));
    let rewritten = planned_inputs(plan);
    plan.inputs[..rewritten].iter_mut().for_each(|input| prepare(input, context));
}

/// An identifier that the binder, which counts from zero, never assigns.
pub(crate) fn new_column() -> ColumnId {
    static NEXT: AtomicUsize = AtomicUsize::new(1 << 32);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) fn is_lateral(plan: &Plan) -> bool {
    matches!(plan.node, Node::Join(..)) && !plan.inputs[1].outer_columns().is_empty()
}

/// How many leading inputs are planned along with the operator.
pub(crate) fn planned_inputs(plan: &Plan) -> usize {
    if is_lateral(plan) { 1 } else { plan.inputs.len() }
}

pub(crate) fn reads_only(expr: &Expr, columns: &Columns) -> bool {
    expr.typed_columns().all(|(id, _)| columns.contains_key(&id))
}

fn conjuncts(expr: &Expr) -> Vec<Expr> {
    expr.conjuncts().into_iter().cloned().collect()
}

/// Splits a join condition into equalities of a left and a right value, and the rest.
pub(crate) fn split_keys(condition: &Expr, right: &Columns) -> (Vec<[Expr; 2]>, Vec<Expr>) {
    let is_left = |expr: &Expr| !expr.columns().is_empty() && expr.typed_columns().all(|(id, _)| !right.contains_key(&id));
    let is_right = |expr: &Expr| !expr.columns().is_empty() && reads_only(expr, right);
    let (mut keys, mut rest) = (Vec::new(), Vec::new());
    for test in condition.conjuncts() {
        let is_equality = test.kind == ExprKind::Compare(Comparison::Eq) && !test.is_volatile();
        match &test.args[..] {
            [left, right] | [right, left] if is_equality && is_left(left) && is_right(right) => keys.push([left.clone(), right.clone()]),
            _ => rest.push(test.clone()),
        }
    }
    (keys, rest)
}
