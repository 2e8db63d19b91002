//! Turns the `IN`, `EXISTS` and `NOT EXISTS` conditions of a filter into semi and anti joins.
//!
//! `NOT IN` is no anti join, because of NULL. It stays a subquery, like every form that is not
//! handled here.

use sql_planner::{Comparison, Expr, ExprKind, JoinKind, Node, Plan, SubqueryKind};
use sql_types::Datum;

use super::{conjuncts, reads_only, split_keys};

pub(super) fn convert(mut filter: Plan) -> Plan {
    let Node::Filter(condition) = &filter.node else {
        return filter;
    };
    let mut plan = filter.inputs.remove(0);
    let mut rest = Vec::new();
    for test in condition.conjuncts() {
        match as_join(test) {
            Some((kind, right, on)) => plan = plan.join(kind, right, vec![on]),
            None => rest.push(test.clone()),
        }
    }
    plan.filter(rest)
}

/// Moves conditions between a join and its right input, so that fewer of them need a query for each
/// row.
pub(super) fn separate(join: &mut Plan) {
    let (Node::Join(JoinKind::Inner | JoinKind::Left, on), [_, right]) =
        (&mut join.node, &mut join.inputs[..])
    else {
        return;
    };
    let mut tests = conjuncts(on);
    if matches!(right.node, Node::Filter(_))
        && !right.is_volatile()
        && !right.outer_columns().is_empty()
    {
        let mut plain = right.clone();
        let correlated = take_correlated(&mut plain);
        if plain.outer_columns().is_empty() {
            *right = plain;
            tests.splice(..0, correlated);
        }
    }
    if tests.iter().any(Expr::needs_io) {
        let columns = right.columns();
        let own: Vec<_> = tests
            .extract_if(.., |test| {
                reads_only(test, &columns) && as_join(test).is_some()
            })
            .collect();
        *right = std::mem::take(right).filter(own);
    }
    *on = Expr::and(tests);
}

fn as_join(test: &Expr) -> Option<(JoinKind, Plan, Expr)> {
    let (kind, test) = if test.kind == ExprKind::Not {
        (JoinKind::Anti, &test.args[0])
    } else {
        (JoinKind::Semi, test)
    };
    let ExprKind::Subquery(subquery) = &test.kind else {
        return None;
    };
    let (operands, outer) = test.args.split_at(test.args.len() - subquery.outer.len());
    let plan = &subquery.query.plan;
    let mut right = match (&subquery.kind, &plan.node) {
        // Side effects, such as row locks, must happen once, even if the executor checks the
        // condition again.
        (SubqueryKind::In, _)
            if kind == JoinKind::Semi && subquery.is_volatile() && outer.is_empty() =>
        {
            let columns = subquery
                .query
                .columns
                .iter()
                .map(|column| (column.id, column.ty))
                .collect();
            Plan::leaf(Node::Shared(
                columns,
                Expr::new(test.kind.clone(), Vec::new(), test.ty),
            ))
        }
        _ if subquery.is_volatile() => return None,
        (SubqueryKind::In, _) if kind == JoinKind::Semi => plan.clone(),
        (SubqueryKind::Exists, Node::Limit(Some(limit), None))
            if limit.as_literal() == Some(&Datum::Int(1)) =>
        {
            plan.inputs[0].clone()
        }
        _ => return None,
    };
    let mut on = take_correlated(&mut right);
    let actual: Vec<_> = subquery
        .outer
        .iter()
        .copied()
        .zip(outer.iter().cloned())
        .collect();
    on.iter_mut().for_each(|test| test.inline(&actual));
    on.extend(
        operands
            .iter()
            .zip(&subquery.query.columns)
            .map(|(operand, column)| operand.clone().compare(Comparison::Eq, column.reference())),
    );
    let on = Expr::and(on);
    let is_hash_join = right.outer_columns().is_empty()
        && !split_keys(on.conjuncts(), &right.columns()).0[0].is_empty();
    (is_hash_join && !on.needs_io() && !on.is_volatile()).then_some((kind, right, on))
}

/// Removes the conditions of the plan's final filter that read outer columns.
pub(super) fn take_correlated(plan: &mut Plan) -> Vec<Expr> {
    let Node::Filter(condition) = &plan.node else {
        return Vec::new();
    };
    let columns = plan.columns();
    let (local, correlated): (Vec<_>, _) = conjuncts(condition)
        .into_iter()
        .partition(|test| reads_only(test, &columns));
    *plan = plan.inputs.remove(0).filter(local);
    correlated
}
