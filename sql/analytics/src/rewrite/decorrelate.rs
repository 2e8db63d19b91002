//! Turns correlated aggregates, such as `(SELECT count(*) FROM b WHERE b.a_id = a.id)`, and
//! `EXISTS` outside a plain condition, into left joins with a grouping.
//!
//! The join also computes groups that no row asks for, so nothing in the subquery may be able to
//! fail.

use sql_planner::{
    Comparison, Context, Expr, ExprKind, JoinKind, Node, OutputColumn, Plan, SubqueryKind,
};
use sql_types::{Datum, Type};

use super::semi_join::take_correlated;
use super::{cannot_fail, new_column, split_keys};

/// Rewrites the subqueries of a filter or of computed columns.
pub(super) fn convert(plan: &mut Plan, context: &Context) {
    let mut pending = plan.node.expressions_mut();
    while let Some(expr) = pending.pop() {
        match as_join(expr, context) {
            Some((right, on, value)) => {
                plan.inputs[0] =
                    std::mem::take(&mut plan.inputs[0]).join(JoinKind::Left, right, on);
                *expr = value;
            }
            None => pending.extend(&mut expr.args),
        }
    }
}

fn fold(plan: &mut Plan, context: &Context) {
    plan.node
        .expressions_mut()
        .into_iter()
        .for_each(|expr| expr.fold(context));
    plan.inputs
        .iter_mut()
        .for_each(|input| fold(input, context));
}

/// Whether finding a first match takes a scan. With an index, that is cheaper than reading all
/// matches.
fn is_unindexed(plan: &Plan) -> bool {
    let (
        Node::Filter(condition),
        [
            Plan {
                node: Node::Scan(scan),
                ..
            },
        ],
    ) = (&plan.node, &plan.inputs[..])
    else {
        return false;
    };
    let read = condition.columns();
    scan.table.indexes.iter().all(|index| {
        index.keys[0]
            .column()
            .is_some_and(|position| !read.contains(&(scan.first + position)))
    })
}

fn is_safe(node: &Node) -> bool {
    matches!(node, Node::Scan(_) | Node::Filter(_) | Node::Join(..))
        && node.expressions().into_iter().all(cannot_fail)
}

/// Returns the grouping, the join conditions, and the subquery's value in terms of the join's
/// columns.
fn as_join(expr: &Expr, context: &Context) -> Option<(Plan, Vec<Expr>, Expr)> {
    let ExprKind::Subquery(subquery) = &expr.kind else {
        return None;
    };
    let is_plain = subquery
        .outer
        .iter()
        .copied()
        .map(Some)
        .eq(expr.args.iter().map(Expr::as_column));
    if !matches!(subquery.kind, SubqueryKind::Scalar | SubqueryKind::Exists)
        || subquery.outer.is_empty()
        || !is_plain
        || subquery.is_volatile()
    {
        return None;
    }
    let mut plan = &subquery.query.plan;
    let mut value = subquery
        .query
        .columns
        .first()
        .filter(|_| subquery.kind == SubqueryKind::Scalar)
        .map(OutputColumn::reference);
    if let Node::Map(columns) = &plan.node {
        value.iter_mut().for_each(|value| value.inline(columns));
        plan = &plan.inputs[0];
    }
    // The binder limits a subquery to the rows that decide its value.
    if matches!(
        &plan.node,
        Node::Limit(Some(limit), None) if limit.as_literal().and_then(Datum::as_int) > Some(0)
    ) {
        plan = &plan.inputs[0];
    }
    let (mut input, mut calls) = match (&plan.node, &value) {
        (Node::Aggregate(keys, calls), Some(_)) if keys.is_empty() => {
            (plan.inputs[0].clone(), calls.clone())
        }
        (_, None) if is_unindexed(plan) => (plan.clone(), Vec::new()),
        _ => return None,
    };
    fold(&mut input, context);
    let columns = input.columns();
    let correlated = take_correlated(&mut input);
    let (mut sides, rest) = split_keys(&correlated, &columns);
    if correlated.is_empty()
        || !rest.is_empty()
        || !input.outer_columns().is_empty()
        || !input.nodes().all(is_safe)
    {
        return None;
    }
    for (id, call) in &mut calls {
        call.args
            .iter_mut()
            .chain(&mut call.filter)
            .for_each(|operand| operand.fold(context));
        let is_exact = call
            .args
            .iter()
            .all(|arg| matches!(arg.ty, Type::Int2 | Type::Int4 | Type::Int8 | Type::Numeric));
        let is_known = matches!(call.function.name, "count" | "min" | "max")
            || (matches!(call.function.name, "sum" | "avg") && is_exact);
        let is_own = |operand| cannot_fail(operand) && super::reads_only(operand, &columns);
        if !is_known
            || call.function.routine().is_some()
            || !crate::operator::operands(call).all(is_own)
        {
            return None;
        } else if call.function.name == "count" {
            value.as_mut()?.inline(&[(
                *id,
                Expr::column(*id, Type::Int8).or_else(Expr::literal(0, Type::Int8)),
            )]);
        }
    }
    if !sides.iter().flatten().all(cannot_fail) {
        return None;
    }
    // The same subquery may appear twice, so each join gets columns of its own.
    for (id, call) in &mut calls {
        let old = std::mem::replace(id, new_column());
        value
            .as_mut()?
            .inline(&[(old, Expr::column(*id, call.function.ret))]);
    }
    let groups: Vec<_> = sides
        .remove(1)
        .into_iter()
        .map(|key| (new_column(), key))
        .collect();
    let on = sides
        .remove(0)
        .into_iter()
        .zip(&groups)
        .map(|(outer, (id, key))| outer.compare(Comparison::Eq, Expr::column(*id, key.ty)));
    let on = on.collect();
    let value = value.unwrap_or_else(|| !Expr::column(groups[0].0, groups[0].1.ty).null_test());
    Some((input.then(Node::Aggregate(groups, calls)), on, value))
}
