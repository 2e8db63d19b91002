//! Row locking clauses, and what is evaluated again when a locked row turns out to have changed.

use std::collections::BTreeSet;

pub use sql_syntax::ast::LockStrength;
use sql_types::{Datum, Type};

use crate::{
    ColumnId, Expr, ExprKind, JoinKind, LockWait, Node, Plan, Query, SubqueryKind, TableScan,
};

/// The lock that a query takes on the rows of one table.
#[derive(Clone, Debug)]
pub struct TableLock {
    /// The table.
    pub scan: TableScan,
    /// The lock mode.
    pub strength: LockStrength,
    /// What to do about a row that another transaction has locked.
    pub wait: LockWait,
}

/// One step in deriving a result row again, from newer versions of the locked rows and the same
/// rows of all other inputs.
pub enum Recheck {
    /// The row is left out unless this is true.
    Require(Expr),
    /// A column gets a new value.
    Assign(ColumnId, Expr),
}

/// The steps for the rows of `plan`, in order.
pub fn recheck(plan: &Plan, locks: &[TableLock]) -> Vec<Recheck> {
    let mut changing = locks
        .iter()
        .flat_map(|lock| lock.scan.columns())
        .map(|(id, _)| id)
        .collect();
    let mut steps = Vec::new();
    add_steps(plan, &mut changing, &mut steps);
    steps
}

fn add_steps(plan: &Plan, changing: &mut BTreeSet<ColumnId>, steps: &mut Vec<Recheck>) {
    for input in &plan.inputs {
        if input.columns().keys().any(|id| changing.contains(id)) {
            add_steps(input, changing, steps);
        }
    }
    let changes =
        |expr: &Expr, changing: &BTreeSet<ColumnId>| !expr.columns().is_disjoint(changing);
    match &plan.node {
        Node::Filter(condition) | Node::Join(JoinKind::Inner, condition) => {
            steps.extend(
                condition
                    .conjuncts()
                    .into_iter()
                    .filter(|test| changes(test, changing))
                    .cloned()
                    .map(Recheck::Require),
            );
        }
        Node::Join(kind @ (JoinKind::Semi | JoinKind::Anti), condition) => {
            let matches = Query {
                plan: plan.inputs[1].clone().filter([condition.clone()]),
                columns: Vec::new(),
            };
            let exists = Expr::subquery(SubqueryKind::Exists, matches, Vec::new(), Type::Bool);
            steps.extend(changes(&exists, changing).then(|| {
                Recheck::Require(if *kind == JoinKind::Semi {
                    exists
                } else {
                    !exists
                })
            }));
        }
        Node::Join(JoinKind::Left, condition) if changes(condition, changing) => {
            for (id, ty) in plan.inputs[1].columns() {
                let arms = vec![
                    condition.clone(),
                    Expr::column(id, ty),
                    Expr::literal(Datum::Null, ty),
                ];
                steps.push(Recheck::Assign(id, Expr::new(ExprKind::Case, arms, ty)));
                changing.insert(id);
            }
        }
        Node::Map(columns) => {
            for (id, value) in columns {
                if changes(value, changing) {
                    steps.push(Recheck::Assign(*id, value.clone()));
                    changing.insert(*id);
                }
            }
        }
        _ => {}
    }
}
