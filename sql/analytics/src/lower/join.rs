//! Chooses between DataFusion's hash and nested-loop joins, and feeds a hash join from an index when the left input is small.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ColumnarValue;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, PartitionMode};
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, Scan};
use sql_planner::{ColumnId, Comparison, Expr, ExprKind, JoinKind, Node, Plan};
use sql_types::{Datum, Type};

use super::set::reads_work_table;
use super::{Execution, Needed, including};
use crate::batch::{self, Column};
use crate::estimate::{LOOKUP_COST, as_scan, over_table_row};
use crate::rewrite::{is_lateral, push_down, split_keys};
use crate::step::{Batches, Exec, Operator, Step, blocking, compare_by_address, external, start};

/// A join condition, split for a hash join.
struct JoinSpec {
    kind: JoinKind,
    /// The values of the left and the right input that must be equal.
    keys: [Vec<Expr>; 2],
    residual: Vec<Expr>,
}

impl JoinSpec {
    fn label(&self, method: &str) -> String {
        if self.kind == JoinKind::Inner { format!("{method} Join") } else { format!("{method} {:?} Join", self.kind) }
    }
}

impl Execution {
    pub(super) fn join(&self, plan: &Plan, kind: JoinKind, condition: &Expr, needed: &Needed) -> Result<Operator> {
        let (keys, mut residual) = split_keys(condition, &plan.inputs[1].columns());
        let deferred: Vec<_> = residual.extract_if(.., |test| test.needs_io()).collect();
        if is_lateral(plan) || (kind != JoinKind::Inner && !deferred.is_empty()) {
            return self.lateral_join(plan, kind, condition, needed);
        }
        let spec = JoinSpec { kind, keys: keys.into_iter().map(<(Expr, Expr)>::from).unzip().into(), residual };
        let needed = including(needed, [condition]);
        let (left, right) = (self.lower(&plan.inputs[0], &needed, None)?, &plan.inputs[1]);
        let left_rows = self.estimates.rows(&plan.inputs[0]);
        let repeatable = kind != JoinKind::Full && !right.is_volatile() && !reads_work_table(right);
        let joined = match self.lookup_keys(right, &spec.keys[1], left_rows).filter(|_| repeatable) {
            Some(lookup) => self.index_join(left, IndexJoin { execution: self.clone(), spec, right: right.clone(), lookup, needed })?,
            None => {
                let (build_left, right) = (left_rows < self.estimates.rows(right), self.lower(right, &needed, None)?);
                let (exec, columns) = self.join_exec(&spec, left.clone(), right.clone(), build_left)?;
                self.operator(spec.label(if spec.keys[0].is_empty() { "Nested Loop" } else { "Hash" }), exec, columns, &[&left, &right])
            }
        };
        if deferred.is_empty() { Ok(joined) } else { self.filter(joined, &Expr::and(deferred)) }
    }

    /// The positions of the keys by which an index finds rows of `plan`, if that many lookups cost less than a scan.
    fn lookup_keys(&self, plan: &Plan, keys: &[Expr], lookups: f64) -> Option<Vec<usize>> {
        let Some((scan, filter)) = as_scan(plan) else {
            let passes_keys =
                matches!(plan.node, Node::Map(_) | Node::Filter(_) | Node::Join(JoinKind::Left | JoinKind::Semi | JoinKind::Anti, _));
            return if passes_keys { self.lookup_keys(&plan.inputs[0], keys, lookups) } else { None };
        };
        self.estimates.table_rows(scan).filter(|rows| lookups * LOOKUP_COST <= *rows)?;
        let column = |key: &Expr| key.as_column()?.checked_sub(scan.first).filter(|column| *column < scan.table.columns.len());
        let (positions, columns): (Vec<_>, Vec<_>) =
            keys.iter().enumerate().filter_map(|(position, key)| Some((position, column(key)?))).unzip();
        let access = Scan::new(&self.context, scan.table.clone(), filter.map(|filter| over_table_row(scan, filter)), Vec::new()).ok()?;
        access.supports_lookup(&columns).then_some(positions)
    }

    fn index_join(&self, left: Operator, mut join: IndexJoin) -> Result<Operator> {
        let (left, ids) = self.materialize(left, join.spec.keys[0].clone())?;
        join.spec.keys[0].iter_mut().zip(&ids).for_each(|(key, id)| *key = Expr::column(*id, key.ty));
        let (right, _, columns) = join.for_batch(&left, &ids, RecordBatch::new_empty(left.exec.schema()))?;
        // The estimate is for the whole input, of which only a part is read.
        right.profile.set_estimate(0.0);
        let (label, shared) = (join.spec.label("Index Lookup"), Arc::new((join, left.clone(), ids, right.profile.clone())));
        let run = move |batch: Result<RecordBatch>| -> Result<Batches> {
            let (join, left, ids, profile) = &*shared;
            let (right, exec, _) = join.for_batch(left, ids, batch?)?;
            right.profile.report_to(profile);
            Ok(start(&exec, &join.execution.task))
        };
        let exec = Step::exec(
            vec![left.exec.clone()],
            &columns,
            Arc::new(move |mut inputs| inputs.remove(0).map(run.clone()).try_flatten().boxed()),
        );
        Ok(self.operator(label, exec, columns, &[&left, &right]))
    }

    /// DataFusion holds its first input in memory and streams the second.
    fn join_exec(&self, spec: &JoinSpec, left: Operator, right: Operator, build_left: bool) -> Result<(Exec, Vec<Column>)> {
        let mut sides = [self.keys(left, spec.keys[0].clone())?, self.keys(right, spec.keys[1].clone())?];
        let mut join_type = match spec.kind {
            JoinKind::Inner => JoinType::Inner,
            JoinKind::Left => JoinType::Left,
            JoinKind::Full => JoinType::Full,
            JoinKind::Semi => JoinType::LeftSemi,
            JoinKind::Anti => JoinType::LeftAnti,
        };
        if !build_left {
            sides.reverse();
            join_type = join_type.swap();
        }
        let [(build, build_keys), (probe, probe_keys)] = sides;
        let columns = match join_type {
            JoinType::LeftSemi | JoinType::LeftAnti => build.columns.clone(),
            JoinType::RightSemi | JoinType::RightAnti => probe.columns.clone(),
            _ => [&build.columns[..], &probe.columns].concat(),
        };
        let filter = (!spec.residual.is_empty()).then(|| self.join_filter(Expr::and(spec.residual.clone()), &build, &probe));
        let on = build_keys.into_iter().zip(probe_keys).map(|(first, second)| Ok((build.reference(first)?, probe.reference(second)?)));
        let on = on.collect::<Result<Vec<_>>>()?;
        let exec: Exec = if on.is_empty() {
            Arc::new(NestedLoopJoinExec::try_new(build.exec, probe.exec, filter, &join_type, None)?)
        } else {
            let (mode, nulls) = (PartitionMode::CollectLeft, NullEquality::NullEqualsNothing);
            Arc::new(HashJoinExec::try_new(build.exec, probe.exec, on, filter, &join_type, None, mode, nulls, false)?)
        };
        // A condition that rejects every pair keeps the join from returning.
        Ok((if spec.residual.is_empty() { exec } else { blocking(exec) }, columns))
    }

    fn join_filter(&self, mut condition: Expr, build: &Operator, probe: &Operator) -> JoinFilter {
        let (read, mut sources, mut columns) = (condition.columns(), Vec::new(), Vec::new());
        for (side, input) in [(JoinSide::Left, build), (JoinSide::Right, probe)] {
            for (index, column) in input.columns.iter().enumerate().filter(|(_, (id, _))| read.contains(id)) {
                sources.push(ColumnIndex { index, side });
                columns.push(*column);
            }
        }
        condition.reposition(&columns.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        let schema = batch::schema(&columns);
        JoinFilter::new(Arc::new(Predicate { condition, columns, context: self.context.clone() }), sources, schema)
    }
}

/// A join that reads, for each batch of the left input, only the right rows with that batch's keys.
struct IndexJoin {
    execution: Execution,
    spec: JoinSpec,
    right: Plan,
    /// The positions of the keys that are looked up.
    lookup: Vec<usize>,
    needed: Needed,
}

impl IndexJoin {
    /// Returns the restricted right input, the join and the join's columns.
    fn for_batch(&self, left: &Operator, keys: &[ColumnId], rows: RecordBatch) -> Result<(Operator, Exec, Vec<Column>)> {
        let mut conditions = Vec::new();
        for position in &self.lookup {
            let (key, array) = (&self.spec.keys[1][*position], rows.column(left.position(keys[*position])?));
            let values = (0..rows.num_rows()).map(|row| batch::value(array, key.ty, row)).collect::<Result<BTreeSet<_>>>()?;
            let list = Expr::literal(Datum::Array(values.into_iter().collect()), key.ty.array().unwrap_or(key.ty));
            conditions.push(Expr::new(ExprKind::CompareAny(Comparison::Eq), vec![key.clone(), list], Type::Bool));
        }
        let right = self.execution.lower(&push_down(self.right.clone(), conditions), &self.needed, None)?;
        let exec = Step::exec(Vec::new(), &left.columns, Arc::new(move |_| stream::iter([Ok(rows.clone())]).boxed()));
        let (exec, columns) = self.execution.join_exec(&self.spec, Operator { exec, ..left.clone() }, right.clone(), true)?;
        Ok((right, exec, columns))
    }
}

/// Evaluates a condition on the candidate pairs of a join.
struct Predicate {
    condition: Expr,
    columns: Vec<Column>,
    context: Arc<Context>,
}

compare_by_address!(Predicate);

impl fmt::Display for Predicate {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

impl PhysicalExpr for Predicate {
    fn return_field(&self, _: &Schema) -> Result<FieldRef> {
        Ok(Arc::new(Field::new("matches", DataType::Boolean, false)))
    }

    fn evaluate(&self, pairs: &RecordBatch) -> Result<ColumnarValue> {
        self.context.check_interrupt().map_err(external)?;
        let test = |row| self.condition.is_true(&batch::row(pairs.columns(), &self.columns, row)?, &self.context.eval()).map_err(external);
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::from((0..pairs.num_rows()).map(test).collect::<Result<Vec<_>>>()?))))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        Vec::new()
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(self)
    }

    fn fmt_sql(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}
