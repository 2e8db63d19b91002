//! Moves filter conditions as close to the scans as their meaning allows.

use sql_planner::{ColumnId, Expr, ExprKind, JoinKind, Node, Plan, SetKind};
use sql_types::Datum;

use super::{Columns, cannot_fail, conjuncts, is_lateral, reads_only};

/// A condition is not moved through a column definition with more nodes than this, nor once it has
/// grown beyond it.
const MAX_INLINED_NODES: usize = 100;
/// The most conditions that are searched for in every alternative of an `OR`.
const MAX_FACTORS: usize = 32;

/// Returns `plan` filtered by `conditions`, none of which may be volatile.
pub(super) fn push_down(mut plan: Plan, mut conditions: Vec<Expr>) -> Plan {
    let below = match &plan.node {
        Node::Filter(filter) => {
            let (fixed, mut movable): (Vec<_>, Vec<_>) = conjuncts(filter)
                .into_iter()
                .flat_map(factor)
                .partition(is_fixed);
            if fixed.is_empty() {
                movable.append(&mut conditions);
            } else {
                // A condition that can fail might rely on the fixed ones to remove rows first.
                movable.extend(conditions.extract_if(.., |test| cannot_fail(test)));
            }
            movable.retain(|test| test.as_literal() != Some(&Datum::Bool(true)));
            // Separate filters keep their order when the plan is rewritten again, which a security
            // policy relies on.
            return push_down(plan.inputs.remove(0), movable)
                .filter(fixed)
                .filter(conditions);
        }
        Node::Join(kind, on) => return push_into_join(*kind, conjuncts(on), plan, conditions),
        Node::SetOperation(operation) if operation.kind == SetKind::Union => {
            let sides = operation.sides.each_ref().map(|side| {
                operation
                    .columns
                    .iter()
                    .copied()
                    .zip(side.iter().cloned())
                    .collect::<Vec<_>>()
            });
            let moved: Vec<_> = conditions
                .extract_if(.., |test| sides.iter().all(|side| can_inline(test, side)))
                .collect();
            plan.inputs = plan
                .inputs
                .into_iter()
                .zip(&sides)
                .map(|(input, side)| push_down(input, inlined(moved.clone(), side)))
                .collect();
            return plan.filter(conditions);
        }
        Node::Map(columns) if columns.iter().all(|(_, expr)| !expr.is_volatile()) => inlined(
            conditions
                .extract_if(.., |test| can_inline(test, columns))
                .collect(),
            columns,
        ),
        Node::Aggregate(keys, _) if !keys.is_empty() => {
            let grouped = keys.iter().map(|(id, key)| (*id, key.ty)).collect();
            inlined(
                conditions
                    .extract_if(.., |test| {
                        reads_only(test, &grouped) && can_inline(test, keys)
                    })
                    .collect(),
                keys,
            )
        }
        // As in PostgreSQL, a row that an enclosing query rejects is not locked.
        Node::Sort(_) | Node::Lock(_) => std::mem::take(&mut conditions),
        Node::Expand(..) => take_within(&mut conditions, &plan.inputs[0].columns()),
        Node::Distinct(keys, _) => take_within(&mut conditions, &plain_columns(keys)),
        Node::Window(_, window) => take_within(&mut conditions, &plain_columns(&window.partition)),
        _ => Vec::new(),
    };
    plan.inputs = plan
        .inputs
        .into_iter()
        .map(|input| push_down(input, below.clone()))
        .collect();
    plan.filter(conditions)
}

fn push_into_join(mut kind: JoinKind, on: Vec<Expr>, mut plan: Plan, mut above: Vec<Expr>) -> Plan {
    let lateral = is_lateral(&plan);
    let mut right = plan.inputs.remove(1);
    let left = plan.inputs.remove(0);
    let left_columns = left.columns();
    let right_columns = right.columns();
    if kind == JoinKind::Left && above.iter().any(|test| rejects_null(test, &right_columns)) {
        kind = JoinKind::Inner;
    }
    if lateral
        && kind == JoinKind::Inner
        && matches!(right.node, Node::Expand(..))
        && right.inputs[0].is_unit()
    {
        return push_down(left.then(right.node).filter(on), above);
    }
    let (mut fixed, mut on): (Vec<_>, Vec<_>) = on.into_iter().flat_map(factor).partition(is_fixed);
    on.retain(|test| test.as_literal() != Some(&Datum::Bool(true)));
    let (to_left, to_right) = match kind {
        JoinKind::Inner => {
            on.append(&mut above);
            above = std::mem::take(&mut fixed);
            let mut sides =
                [&left_columns, &right_columns].map(|columns| take_within(&mut on, columns));
            for (side, columns) in sides.iter_mut().zip([&left_columns, &right_columns]) {
                side.extend(on.iter().filter_map(|test| implied(test, columns)));
            }
            sides.into()
        }
        JoinKind::Full => Default::default(),
        _ => (
            take_within(&mut above, &left_columns),
            take_within(&mut on, &right_columns),
        ),
    };
    right = if lateral {
        right.filter(to_right)
    } else {
        push_down(right, to_right)
    };
    on.append(&mut fixed);
    push_down(left, to_left).join(kind, right, on).filter(above)
}

/// Volatile conditions must run once per row where they are. Correlated subqueries are best run on
/// the fewest rows.
fn is_fixed(test: &Expr) -> bool {
    test.is_volatile()
        || test.descendants().any(
            |expr| matches!(&expr.kind, ExprKind::Subquery(subquery) if !subquery.outer.is_empty()),
        )
}

/// Splits `(a AND b) OR (a AND c)` into `a` and the whole, so that `a` can serve as a join or index
/// condition.
fn factor(test: Expr) -> Vec<Expr> {
    let (ExprKind::Or, [first, others @ ..]) = (&test.kind, &test.args[..]) else {
        return vec![test];
    };
    let mut common = conjuncts(first);
    common.truncate(MAX_FACTORS);
    common.retain(|part| {
        cannot_fail(part) && others.iter().all(|other| other.conjuncts().contains(&part))
    });
    common.push(test);
    common
}

/// What `(a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)` requires of some columns alone:
/// `a.x = 1 OR a.x = 3`.
fn implied(test: &Expr, columns: &Columns) -> Option<Expr> {
    let own = |either: &Expr| {
        let mut parts = conjuncts(either);
        parts.retain(|part| cannot_fail(part) && reads_only(part, columns));
        (!parts.is_empty()).then(|| Expr::and(parts))
    };
    (test.kind == ExprKind::Or && !test.args.is_empty()).then(|| {
        test.args
            .iter()
            .map(own)
            .collect::<Option<_>>()
            .map(Expr::or)
    })?
}

/// Whether the condition cannot be true when all of `columns` are NULL.
fn rejects_null(test: &Expr, columns: &Columns) -> bool {
    let is_null = |expr: &Expr| expr.as_column().is_some_and(|id| columns.contains_key(&id));
    matches!(test.kind, ExprKind::Compare(_) | ExprKind::CompareAny(_))
        && test.args.iter().any(is_null)
}

fn take_within(conditions: &mut Vec<Expr>, columns: &Columns) -> Vec<Expr> {
    conditions
        .extract_if(.., |test| reads_only(test, columns))
        .collect()
}

fn plain_columns(exprs: &[Expr]) -> Columns {
    exprs
        .iter()
        .filter_map(|expr| Some((expr.as_column()?, expr.ty)))
        .collect()
}

/// Whether an expression may read the definitions of columns instead of their values.
pub(crate) fn can_inline(test: &Expr, definitions: &[(ColumnId, Expr)]) -> bool {
    let is_small = |expr: &Expr| expr.descendants().nth(MAX_INLINED_NODES).is_none();
    let read = test.columns();
    let mut used = definitions.iter().filter(|(id, _)| read.contains(id));
    used.all(|(_, expr)| {
        !is_fixed(expr) && (expr.args.is_empty() || (is_small(test) && is_small(expr)))
    })
}

fn inlined(mut conditions: Vec<Expr>, definitions: &[(ColumnId, Expr)]) -> Vec<Expr> {
    conditions
        .iter_mut()
        .for_each(|test| test.inline(definitions));
    conditions
}
