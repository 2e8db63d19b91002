//! Set operations and recursive queries.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use datafusion::common::Result;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::work_table::WorkTableExec;
use futures::{StreamExt, stream};
use sql_executor::Row;
use sql_planner::{AggregateCall, ColumnId, Expr, Node, Plan, SetKind, SetOperation};
use sql_types::{Datum, Type, resolve_function};

use super::rows::Action;
use super::{Execution, Needed, including};
use crate::batch::{self, Column};
use crate::rewrite::new_column;
use crate::step::{Batches, Operator, Step, external};

/// Whether the plan reads the previous iteration of a recursion that encloses it.
pub(super) fn reads_work_table(plan: &Plan) -> bool {
    let defines = |id| plan.nodes().any(|node| matches!(node, Node::SetOperation(operation) if operation.kind == SetKind::Recursive(id)));
    plan.nodes().any(|node| matches!(node, Node::WorkTable(id, _) if !defines(*id)))
}

fn references(columns: &[Column]) -> Vec<Expr> {
    columns.iter().map(|(id, ty)| Expr::column(*id, *ty)).collect()
}

impl Execution {
    pub(super) fn set_operation(&self, operation: &SetOperation, inputs: &[Plan]) -> Result<Operator> {
        let SetOperation { kind, all, columns, sides } = operation;
        let (left, right) = (self.operand(&inputs[0], &sides[0], columns)?, self.operand(&inputs[1], &sides[1], columns)?);
        match kind {
            SetKind::Union if *all => Ok(self.append(&left, &right)),
            SetKind::Union => self.group(self.append(&left, &right), &references(&left.columns), &[], &columns.iter().copied().collect()),
            SetKind::Intersect | SetKind::Except => self.compare_counts(operation, left, right),
            SetKind::Recursive(id) => {
                let (seed, step) = if *all { (left, right) } else { self.only_new_rows(left, right)? };
                let exec = RecursiveQueryExec::try_new(id.to_string(), seed.exec.schema(), seed.exec.clone(), step.exec.clone(), false)?;
                Ok(self.operator("Recursive Union", Arc::new(exec), seed.columns.clone(), &[&seed, &step]))
            }
        }
    }

    pub(super) fn work_table(&self, id: usize, columns: &[Column]) -> Result<Operator> {
        let exec = WorkTableExec::new(id.to_string(), batch::schema(columns), None)?;
        Ok(self.operator("WorkTable Scan", Arc::new(exec), columns.to_vec(), &[]))
    }

    fn operand(&self, plan: &Plan, values: &[Expr], columns: &[ColumnId]) -> Result<Operator> {
        let (input, ids) = self.materialize(self.lower(plan, &including(&Needed::new(), values), None)?, values.to_vec())?;
        self.select(input, ids.into_iter().zip(columns.iter().copied()).collect())
    }

    fn append(&self, left: &Operator, right: &Operator) -> Operator {
        self.step("Append", left.columns.clone(), &[left, right], Arc::new(|inputs| stream::iter(inputs).flatten().boxed()))
    }

    /// Counts how often each row appears on either side, and repeats it accordingly.
    fn compare_counts(&self, operation: &SetOperation, left: Operator, right: Operator) -> Result<Operator> {
        let (keys, markers, counts) = (references(&left.columns), [new_column(), new_column()], [new_column(), new_column()]);
        let mark =
            |input, own| self.compute(input, markers.map(|id| (id, Expr::literal((id == own).then_some(true), Type::Bool))).into(), false);
        let both = self.append(&mark(left, markers[0])?, &mark(right, markers[1])?);
        let function = resolve_function("count", &[Type::Bool]).map_err(external)?;
        let calls = [0, 1].map(|side| {
            let args = vec![Expr::column(markers[side], Type::Bool)];
            (counts[side], AggregateCall { function: function.clone(), args, distinct: false, order: Vec::new(), filter: None })
        });
        let grouped = self.group(both, &keys, &calls, &operation.columns.iter().copied().collect())?;
        let (kind, most) = (operation.kind, if operation.all { usize::MAX } else { 1 });
        let copies = move |counts: Row| {
            let [left, right] = [&counts[0], &counts[1]].map(|count: &Datum| most.min(count.as_int().unwrap_or(0) as usize));
            Ok(if kind == SetKind::Intersect { left.min(right) } else { left.saturating_sub(right) })
        };
        let counts = counts.map(|id| Expr::column(id, Type::Int8)).into();
        Ok(self.labelled(format!("SetOp {kind:?}"), self.per_row(grouped, counts, Action::Repeat(Box::new(copies)), Vec::new(), None)?))
    }

    /// Drops the rows that either term of a recursion has returned before. DataFusion would compare their encodings instead.
    fn only_new_rows(&self, seed: Operator, step: Operator) -> Result<(Operator, Operator)> {
        let shared = Arc::new((Mutex::new(HashSet::new()), self.reservation()));
        let filter = |input: Operator| {
            let (shared, values) = (shared.clone(), references(&input.columns));
            let copies = move |row: Row| {
                let ((seen, memory), bytes) = (&*shared, batch::row_size(&row));
                let is_new = seen.lock().unwrap_or_else(PoisonError::into_inner).insert(row);
                if is_new { memory.try_grow(bytes).map(|()| 1) } else { Ok(0) }
            };
            self.per_row(input, values, Action::Repeat(Box::new(copies)), Vec::new(), None)
        };
        let (seed, step) = (filter(seed)?, filter(step)?);
        // An enclosing recursion may run this one repeatedly.
        let restart = move |mut inputs: Vec<Batches>| {
            let (seen, memory) = &*shared;
            seen.lock().unwrap_or_else(PoisonError::into_inner).clear();
            memory.free();
            inputs.remove(0)
        };
        Ok((Operator { exec: Step::transparent(seed.exec, Arc::new(restart)), ..seed }, step))
    }
}
