//! Builds executable operators from a plan.
//!
//! Each function gets the columns that its caller needs, and returns an operator that has at least those.

mod aggregate;
mod join;
mod lock;
mod rows;
mod set;
mod source;
mod window;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::{SortOptions, cast};
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::sorts::sort::SortExec;
use futures::{StreamExt, TryStreamExt, future, stream};
use sql_executor::Context;
use sql_planner::{ColumnId, Expr, Node, OutputColumn, Plan, SortKey, row_count};

use crate::batch::{self, Column};
use crate::estimate::{Estimates, as_scan};
use crate::explain::Profile;
use crate::step::{Batches, Exec, Operator, Step, Transform, cooperate, external};

/// A sort keeps only the first rows if at most this many are needed.
const MAX_TOP_ROWS: usize = 100_000;

type Needed = BTreeSet<ColumnId>;

/// What the operators of one query share.
#[derive(Clone)]
pub(crate) struct Execution {
    pub(crate) context: Arc<Context>,
    pub(crate) task: Arc<TaskContext>,
    pub(crate) estimates: Arc<Estimates>,
    pub(crate) explain: bool,
}

/// Adds the columns that expressions read.
fn including<'a>(needed: &Needed, exprs: impl IntoIterator<Item = &'a Expr>) -> Needed {
    exprs.into_iter().flat_map(Expr::columns).chain(needed.iter().copied()).collect()
}

impl Execution {
    pub(crate) fn lower_query(&self, plan: &Plan, columns: &[OutputColumn]) -> Result<Operator> {
        let input = self.lower(plan, &columns.iter().map(|column| column.id).collect(), None)?;
        self.select(input, columns.iter().map(|column| (column.id, column.id)).collect())
    }

    /// `fetch` is the most rows that will be read.
    fn lower(&self, plan: &Plan, needed: &Needed, fetch: Option<usize>) -> Result<Operator> {
        self.context.check_interrupt().map_err(external)?;
        let operator = match as_scan(plan) {
            Some((scan, filter)) => self.scan(scan, filter, needed, fetch)?,
            None => self.lower_node(plan, needed, fetch)?,
        };
        if self.explain {
            operator.profile.set_estimate(self.estimates.rows(plan));
        }
        let kept = operator.columns.iter().filter(|(id, _)| needed.contains(id)).map(|(id, _)| (*id, *id)).collect();
        self.select(operator, kept)
    }

    fn lower_node(&self, plan: &Plan, needed: &Needed, fetch: Option<usize>) -> Result<Operator> {
        let input = || self.lower(&plan.inputs[0], &including(needed, plan.node.expressions()), None);
        match &plan.node {
            Node::Scan(scan) => self.scan(scan, None, needed, fetch),
            Node::Values(_, rows) => Ok(self.values(plan.node.defined_columns(), rows)),
            Node::Shared(columns, subquery) => self.shared(columns, subquery),
            Node::WorkTable(id, columns) => self.work_table(*id, columns),
            Node::Filter(condition) => self.filter(input()?, condition),
            Node::Map(columns) => {
                let columns: Vec<_> = columns.iter().filter(|(id, expr)| needed.contains(id) || expr.is_volatile()).cloned().collect();
                let input = self.lower(&plan.inputs[0], &including(needed, columns.iter().map(|(_, expr)| expr)), fetch)?;
                self.compute(input, columns, false)
            }
            Node::Expand(calls, ordinality) => self.expand(input()?, calls, ordinality.is_some(), plan.node.defined_columns(), needed),
            Node::Join(kind, condition) => self.join(plan, *kind, condition, needed),
            Node::Aggregate(keys, calls) => self.aggregate(&plan.inputs[0], keys, calls, needed),
            Node::Window(_, window) => self.windows(plan, window, needed),
            Node::Distinct(keys, order) => self.group(self.sort(input()?, order, None)?, keys, &[], needed),
            Node::Sort(order) => self.sort(input()?, order, fetch),
            Node::Lock(locks) => self.lock(&plan.inputs[0], locks, needed),
            Node::Limit(limit, offset) => match self.single_table(plan, needed) {
                Some(operator) => Ok(operator),
                None => self.limit(&plan.inputs[0], [limit.clone(), offset.clone()], needed),
            },
            Node::SetOperation(operation) => self.set_operation(operation, &plan.inputs),
        }
    }

    /// Makes a line of `EXPLAIN` out of a plan. Its batches are checked against the statement's limits.
    fn operator(&self, label: impl Into<String>, exec: Exec, columns: Vec<Column>, inputs: &[&Operator]) -> Operator {
        let profile = Profile::new(label, inputs.iter().map(|input| input.profile.clone()).collect());
        let shared = (self.clone(), batch::schema(&columns), profile.clone());
        let transform = move |mut inputs: Vec<Batches>| {
            let (execution, schema, profile) = shared.clone();
            let input = if execution.explain { profile.measure(inputs.remove(0)) } else { inputs.remove(0) };
            let checked = input.map(move |batch| {
                let batch = batch?;
                execution.check_limits(batch.columns().iter().map(batch::content_size).sum())?;
                let arrays = batch.columns().iter().zip(schema.fields()).map(|(array, field)| {
                    if array.data_type() == field.data_type() { batch::compact(array) } else { Ok(cast(array, field.data_type())?) }
                });
                batch::new(&schema, arrays.collect::<Result<_>>()?, batch.num_rows())
            });
            checked.and_then(cooperate).try_filter(|batch| future::ready(batch.num_rows() > 0)).boxed()
        };
        Operator { exec: Step::exec(vec![exec], &columns, Arc::new(transform)), columns, profile }
    }

    /// An operator that runs a function of ours.
    fn step(&self, label: impl Into<String>, columns: Vec<Column>, inputs: &[&Operator], transform: Transform) -> Operator {
        let exec = Step::exec(inputs.iter().map(|input| input.exec.clone()).collect(), &columns, transform);
        self.operator(label, exec, columns, inputs)
    }

    /// Fails if the statement was interrupted, or has no memory for `bytes` more.
    fn check_limits(&self, bytes: usize) -> Result<()> {
        self.context.check_interrupt().map_err(external)?;
        self.context.memory().check(bytes).map_err(external)
    }

    fn reservation(&self) -> MemoryReservation {
        MemoryConsumer::new("rows").register(self.task.memory_pool())
    }

    /// Keeps the given columns, each under a possibly new identifier.
    fn select(&self, input: Operator, renames: Vec<(ColumnId, ColumnId)>) -> Result<Operator> {
        if renames.iter().copied().eq(input.columns.iter().map(|(id, _)| (*id, *id))) {
            return Ok(input);
        }
        let positions = renames.iter().map(|(old, _)| input.position(*old)).collect::<Result<Vec<_>>>()?;
        let columns: Vec<_> = renames.iter().zip(&positions).map(|((_, new), position)| (*new, input.columns[*position].1)).collect();
        let schema = batch::schema(&columns);
        let project = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            batch::new(&schema, positions.iter().map(|position| batch.column(*position).clone()).collect(), batch.num_rows())
        };
        let exec = Step::exec(vec![input.exec], &columns, Arc::new(move |mut inputs| inputs.remove(0).map(project.clone()).boxed()));
        Ok(Operator { exec, columns, profile: input.profile })
    }

    /// Adds the columns by which DataFusion can sort in the given order.
    fn sort_columns(&self, input: Operator, order: &[SortKey]) -> Result<(Operator, Vec<PhysicalSortExpr>)> {
        let (input, ids) = self.keys(input, order.iter().map(|key| key.expr.clone()).collect())?;
        let options = order.iter().map(|key| SortOptions::new(key.descending, key.nulls_first));
        let order = ids.into_iter().zip(options).map(|(id, options)| Ok(PhysicalSortExpr::new(input.reference(id)?, options)));
        let order = order.collect::<Result<_>>()?;
        Ok((input, order))
    }

    fn sort(&self, input: Operator, order: &[SortKey], fetch: Option<usize>) -> Result<Operator> {
        let (input, order) = self.sort_columns(input, order)?;
        let Some(order) = LexOrdering::new(order) else { return Ok(input) };
        let sort = SortExec::new(order, input.exec.clone()).with_fetch(fetch.filter(|rows| (1..=MAX_TOP_ROWS).contains(rows)));
        Ok(self.operator("Sort", Arc::new(sort), input.columns.clone(), &[&input]))
    }

    fn limit(&self, input: &Plan, counts: [Option<Expr>; 2], needed: &Needed) -> Result<Operator> {
        let known = |count: &Expr| usize::try_from(count.as_literal()?.as_int()?).ok();
        let fetch = counts[0].as_ref().and_then(known).zip(counts[1].as_ref().map_or(Some(0), known));
        let input = self.lower(input, needed, fetch.map(|(limit, offset)| limit + offset))?;
        let shared = (self.context.clone(), counts);
        let transform = move |mut inputs: Vec<Batches>| {
            let (context, [limit, offset]) = shared.clone();
            let limited = async move {
                let skip = evaluate_count(offset, &context, "OFFSET").await?.unwrap_or(0);
                Ok(slice(inputs.remove(0), skip, evaluate_count(limit, &context, "LIMIT").await?.unwrap_or(usize::MAX)))
            };
            stream::once(limited).map_err(external).try_flatten().boxed()
        };
        Ok(self.step("Limit", input.columns.clone(), &[&input], Arc::new(transform)))
    }
}

async fn evaluate_count(count: Option<Expr>, context: &Context, clause: &str) -> sql_types::Result<Option<usize>> {
    let Some(count) = count else { return Ok(None) };
    row_count(&Expr::literal(count.eval_io(&[], &context.eval(), context).await?, count.ty), &context.eval(), clause)
}

/// Skips and takes rows. It reads no batch beyond the last row, because reading may lock rows.
fn slice(input: Batches, skip: usize, take: usize) -> Batches {
    let sliced = stream::try_unfold((input, skip, take), |(mut input, skip, take)| async move {
        let Some(batch) = (if take > 0 { input.try_next().await? } else { None }) else { return Ok(None) };
        let skipped = skip.min(batch.num_rows());
        let taken = take.min(batch.num_rows() - skipped);
        Ok(Some((batch.slice(skipped, taken), (input, skip - skipped, take - taken))))
    });
    sliced.boxed()
}
