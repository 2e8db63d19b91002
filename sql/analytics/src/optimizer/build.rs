//! Builds operators whose estimates follow from those of their inputs.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{ColumnId, Expr, SortKey};

use super::cost;
use crate::batch::Column;
use crate::operator::{Kind, Operator, Tree};

pub(super) fn operator(kind: Kind, inputs: Vec<Tree>, estimate: Estimate) -> Tree {
    Arc::new(Operator {
        kind,
        inputs,
        estimate,
        signature: None,
    })
}

/// With a signature, the operator's actual row count can correct later estimates.
pub(super) fn with_signature(mut plan: Tree, signature: Option<u64>) -> Tree {
    Arc::make_mut(&mut plan).signature = signature;
    plan
}

/// An operator that returns `rows` rows, and handles each of its input's as it arrives.
pub(super) fn streaming(kind: Kind, input: Tree, rows: f64, cost_per_input_row: f64) -> Tree {
    let estimate = Estimate {
        rows: rows.max(1.0),
        startup: input.estimate.startup,
        total: input.estimate.total + cost_per_input_row * input.estimate.rows,
    };
    operator(kind, vec![input], estimate)
}

/// Adds computed columns.
pub(super) fn map(input: Tree, columns: Vec<(ColumnId, Expr)>) -> Tree {
    if columns.is_empty() {
        return input;
    }
    let rows = input.estimate.rows;
    let signature = input.signature;
    let cost_per_row = cost::of_all(columns.iter().map(|(_, expr)| expr));
    let output = streaming(Kind::Map(columns), input, rows, cost_per_row);
    with_signature(output, signature)
}

/// All rows of the inputs. `sides` has each input's values of the columns. If there is an `order`,
/// every input must have it, and the result keeps it.
pub(super) fn union_all(
    columns: Vec<Column>,
    sides: Vec<Vec<Expr>>,
    inputs: Vec<Tree>,
    order: &[SortKey],
) -> Tree {
    debug_assert_eq!(sides.len(), inputs.len());
    let rows: f64 = inputs.iter().map(|input| input.estimate.rows).sum();
    let total: f64 = inputs.iter().map(|input| input.estimate.total).sum();
    if order.is_empty() {
        let estimate = Estimate {
            rows,
            startup: inputs[0].estimate.startup,
            total,
        };
        return operator(Kind::Append(columns, sides), inputs, estimate);
    }
    // A merge needs the first row of every input before it can return one.
    let estimate = Estimate {
        rows,
        startup: inputs.iter().map(|input| input.estimate.startup).sum(),
        total: total + rows * cost::COMPARISON,
    };
    let merge = Kind::Merge(columns, sides, order.to_vec());
    operator(merge, inputs, estimate)
}
