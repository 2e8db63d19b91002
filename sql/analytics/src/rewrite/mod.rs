//! Plan rewrites that let scans and joins use indexes.
//!
//! The right input of a lateral join is left alone. It is rewritten each time it runs, with
//! constants for its outer columns.

mod decorrelate;
mod partition_keys;
mod pushdown;
mod semi_join;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use sql_executor::Context;
use sql_planner::{ColumnId, Comparison, Expr, ExprKind, Node, Plan, SetKind, ctid};
use sql_types::{NO_TYPMOD, Type};

pub(crate) use self::pushdown::can_inline;
use self::pushdown::push_down;

/// A condition that moves down into a join reaches that join's other input in the next pass.
const IMPLICATION_PASSES_MAX: usize = 3;

pub(crate) type Columns = BTreeMap<ColumnId, Type>;

/// Folds constants, turns subqueries into joins and moves conditions toward the scans.
pub(crate) fn simplify(mut plan: Plan, context: &Context, decorrelation: bool) -> Plan {
    // The recheck of a locked row must run its subqueries again, and a policy's subquery must stay
    // below the query's own conditions.
    let prevents_decorrelation = |node: &Node| match node {
        Node::Scan(scan) => {
            context
                .catalog()
                .objects()
                .options(scan.table.oid)
                .has_row_security
        }
        other => matches!(other, Node::Lock(_)),
    };
    let decorrelation = decorrelation && !plan.nodes().any(prevents_decorrelation);
    prepare(
        &mut plan,
        context,
        decorrelation.then_some(&prevents_decorrelation),
    );
    plan = push_down(plan, Vec::new());
    let partition_keys = partition_keys::key_columns(&plan, context);
    for _ in 0..IMPLICATION_PASSES_MAX {
        if partition_keys.is_empty() || !partition_keys::add_implied(&mut plan, &partition_keys) {
            break;
        }
        plan = push_down(plan, Vec::new());
    }
    plan
}

fn prepare(
    plan: &mut Plan,
    context: &Context,
    prevents_decorrelation: Option<&dyn Fn(&Node) -> bool>,
) {
    if matches!(plan.node, Node::Join(..)) {
        semi_join::separate(plan);
    }
    if matches!(plan.node, Node::Filter(_)) {
        *plan = semi_join::convert(std::mem::take(plan));
    }
    plan.node
        .expressions_mut()
        .into_iter()
        .for_each(|expr| expr.fold(&context.eval()));
    let is_false = |test: &&Expr| {
        test.as_literal()
            .is_some_and(|value| value.as_bool() != Some(true))
    };
    if matches!(&plan.node, Node::Filter(condition) if condition.conjuncts().iter().any(is_false)) {
        plan.node = Node::Limit(Some(Expr::literal(0, Type::Int8)), None);
    }
    let has_subquery = matches!(plan.node, Node::Filter(_) | Node::Map(_))
        && plan.node.expressions().into_iter().any(Expr::needs_io);
    // A join would change the order of a function's rows, which queries such as
    // `ARRAY(SELECT ... FROM unnest(...))` rely on.
    let reads_table = || {
        plan.nodes()
            .any(|node| matches!(node, Node::Scan(_) | Node::Shared(..) | Node::WorkTable(..)))
    };
    if prevents_decorrelation.is_some_and(|prevents_decorrelation| {
        has_subquery && reads_table() && !plan.nodes().any(prevents_decorrelation)
    }) {
        decorrelate::convert(plan, &context.eval());
    }
    let rewritten = planned_inputs(plan);
    plan.inputs[..rewritten]
        .iter_mut()
        .for_each(|input| prepare(input, context, prevents_decorrelation));
}

/// Whether evaluating an expression on any row is harmless: it has no effect and raises no error.
pub(crate) fn cannot_fail(expr: &Expr) -> bool {
    expr.descendants()
        .all(|expr| match (&expr.kind, &expr.args[..]) {
            (
                ExprKind::Cast {
                    typmod: NO_TYPMOD, ..
                },
                [inner],
            ) => {
                sql_types::cast_is_noop(inner.ty, expr.ty)
                    || matches!(
                        (inner.ty, expr.ty),
                        (Type::Date, Type::Timestamp)
                            | (Type::Bpchar, Type::Text)
                            | (Type::Int4 | Type::Int8, Type::Numeric)
                    )
            }
            (kind, _) => {
                use ExprKind::{And, Column, Compare, CompareAny, IsNull, Literal, Not, Or};
                matches!(
                    kind,
                    Column(_) | Literal(_) | Compare(_) | CompareAny(_) | And | Or | Not | IsNull
                )
            }
        })
}

/// Whether the plan reads the previous iteration of a recursion that encloses it.
pub(crate) fn reads_work_table(plan: &Plan) -> bool {
    let defines = |id| {
        plan.nodes().any(|node| {
            matches!(
                node,
                Node::SetOperation(operation) if operation.kind == SetKind::Recursive(id)
            )
        })
    };
    plan.nodes()
        .any(|node| matches!(node, Node::WorkTable(id, _) if !defines(*id)))
}

/// An identifier that the binder, which counts from zero, never assigns.
pub(crate) fn new_column() -> ColumnId {
    new_columns(1)
}

/// The first of some consecutive new identifiers.
pub(crate) fn new_columns(count: usize) -> ColumnId {
    static NEXT: AtomicUsize = AtomicUsize::new(1 << 32);
    NEXT.fetch_add(count, Ordering::Relaxed)
}

pub(crate) fn is_lateral(plan: &Plan) -> bool {
    matches!(plan.node, Node::Join(..)) && !plan.inputs[1].outer_columns().is_empty()
}

/// How many leading inputs are planned along with the operator.
pub(crate) fn planned_inputs(plan: &Plan) -> usize {
    if is_lateral(plan) {
        1
    } else {
        plan.inputs.len()
    }
}

pub(crate) fn reads_only(expr: &Expr, columns: &Columns) -> bool {
    expr.typed_columns()
        .all(|(id, _)| columns.contains_key(&id))
}

fn conjuncts(expr: &Expr) -> Vec<Expr> {
    expr.conjuncts().into_iter().cloned().collect()
}

/// Splits join conditions into the left and the right values of equalities, and the rest.
pub(crate) fn split_keys<'a>(
    conditions: impl IntoIterator<Item = &'a Expr>,
    right: &Columns,
) -> (Vec<Vec<Expr>>, Vec<Expr>) {
    let reads_any = |expr: &Expr| expr.typed_columns().next().is_some();
    let is_left = |expr: &Expr| {
        reads_any(expr) && expr.typed_columns().all(|(id, _)| !right.contains_key(&id))
    };
    let is_right = |expr: &Expr| reads_any(expr) && reads_only(expr, right);
    let mut keys = vec![Vec::new(); 2];
    let mut rest = Vec::new();
    for test in conditions {
        let is_equality = test.kind == ExprKind::Compare(Comparison::Eq) && !test.is_volatile();
        match &test.args[..] {
            [left, right] | [right, left] if is_equality && is_left(left) && is_right(right) => {
                // A `ctid` digests its whole row, so it is computed only for the rows whose storage
                // keys match.
                let cheaper = ctid::storage_keys(left, right)
                    .or_else(|| ctid::storage_keys(right, left).map(|[right, left]| [left, right]));
                rest.extend(cheaper.is_some().then(|| test.clone()));
                let [left, right] = cheaper.unwrap_or_else(|| [left.clone(), right.clone()]);
                keys[0].push(left);
                keys[1].push(right);
            }
            _ => rest.push(test.clone()),
        }
    }
    (keys, rest)
}
