//! Chooses operators for `UNION`, `INTERSECT`, `EXCEPT` and recursion.

use sql_executor::Estimate;
use sql_planner::{ColumnId, Expr, Plan, SetKind, SetOperation, SortKey};
use sql_types::Type;

use super::estimates::FEW_ROWS;
use super::grouping::plain_call;
use super::{ALL, Goal, Optimizer, cost, operator, streaming};
use crate::batch::Column;
use crate::operator::{Kind, Tree};
use crate::rewrite::new_column;
use crate::run::references;

/// All rows of the inputs, which have the given order if there is one.
pub(super) fn combine(
    columns: Vec<Column>,
    sides: Vec<Vec<Expr>>,
    inputs: Vec<Tree>,
    order: &[SortKey],
) -> Tree {
    let sum = |part: fn(&Estimate) -> f64| {
        inputs
            .iter()
            .map(|input| part(&input.estimate))
            .sum::<f64>()
    };
    let (rows, total) = (sum(|own| own.rows), sum(|own| own.total));
    if order.is_empty() {
        let estimate = Estimate {
            rows,
            startup: inputs[0].estimate.startup,
            total,
        };
        return operator(Kind::Append(columns, sides), inputs, estimate);
    }
    let estimate = Estimate {
        rows,
        startup: sum(|own| own.startup),
        total: total + rows * cost::COMPARISON,
    };
    operator(
        Kind::Merge(columns, sides, order.to_vec()),
        inputs,
        estimate,
    )
}

impl Optimizer<'_> {
    pub(super) fn set_operation(
        &self,
        plan: &Plan,
        operation: &SetOperation,
        goal: &Goal,
    ) -> Option<Tree> {
        let (columns, sides) = (plan.node.defined_columns(), operation.sides.to_vec());
        let inputs = |goal: &Goal| {
            let inputs = plan
                .inputs
                .iter()
                .zip(&operation.sides)
                .map(|(input, side)| {
                    self.search(
                        input,
                        &goal.through(&Vec::from_iter(
                            operation.columns.iter().copied().zip(side.iter().cloned()),
                        ))?,
                    )
                });
            inputs.collect::<Option<Vec<_>>>()
        };
        match operation.kind {
            SetKind::Union => {
                let (inputs, keys) = (inputs(goal)?, references(&columns));
                let all = combine(columns, sides, inputs, &goal.order);
                Some(if operation.all {
                    all
                } else {
                    self.unique(all, keys)
                })
            }
            _ if !goal.is_free() => None,
            SetKind::Recursive(id) => {
                let inputs = inputs(&ALL)?;
                let [seed, step] = [inputs[0].estimate, inputs[1].estimate];
                let estimate = Estimate {
                    rows: seed.rows + FEW_ROWS * step.rows,
                    total: seed.total + FEW_ROWS * step.total,
                    ..seed
                };
                Some(operator(
                    Kind::Recursion(id, operation.all, columns, sides),
                    inputs,
                    estimate,
                ))
            }
            SetKind::Intersect | SetKind::Except => {
                self.compare_counts(operation, &columns, inputs(&ALL)?)
            }
        }
    }

    /// Counts how often each row appears on either side, and repeats it accordingly.
    fn compare_counts(
        &self,
        operation: &SetOperation,
        columns: &[Column],
        inputs: Vec<Tree>,
    ) -> Option<Tree> {
        let rows = inputs[0].estimate.rows;
        let mut both: Vec<Column> = columns.iter().map(|(_, ty)| (new_column(), *ty)).collect();
        let keys: Vec<(ColumnId, Expr)> = operation
            .columns
            .iter()
            .copied()
            .zip(references(&both))
            .collect();
        let markers = [(); 2].map(|()| (new_column(), Type::Bool));
        both.extend(markers);
        let marked = |side: usize| {
            [0, 1].map(|own| Expr::literal((own == side).then_some(true), Type::Bool))
        };
        let sides = [0, 1].map(|side| [&operation.sides[side][..], &marked(side)].concat());
        let calls = references(&markers)
            .into_iter()
            .map(|marker| Some((new_column(), plain_call("count", vec![marker])?)));
        let calls = calls.collect::<Option<Vec<_>>>()?;
        let counts = calls
            .iter()
            .map(|(id, _)| Expr::column(*id, Type::Int8))
            .collect();
        let grouped = self.group(combine(both, sides.into(), inputs, &[]), keys, &calls, 0);
        Some(streaming(
            Kind::Repeat(operation.kind, operation.all, counts),
            grouped,
            rows,
            cost::ROW_BY_ROW,
        ))
    }
}
