//! Operators that evaluate expressions row by row: computed columns, filters, set-returning functions, lateral joins and row locks.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, UInt32Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, Row};
use sql_planner::{ColumnId, Expr, ExprKind, JoinKind, OutputColumn, Plan, Query, Subquery, SubqueryKind};
use sql_types::encoding::encode_key;
use sql_types::{Datum, Error, Function, Rows, Type};

use super::lock::RowLocker;
use super::{Execution, Needed, including};
use crate::batch::{self, Column};
use crate::rewrite::new_column;
use crate::step::{Batches, Operator, Step, external, unsupported};

/// Turns the values computed for an input row into the new columns of any number of output rows.
pub(super) enum Action {
    /// One row of the values.
    Append,
    /// One row of their index keys, except for the types that Arrow compares correctly.
    AppendKeys,
    /// One row if the value is true.
    Filter,
    /// As many rows as the function returns.
    Repeat(Box<dyn Fn(Row) -> Result<usize> + Send + Sync>),
    /// The results of functions, side by side and optionally numbered. `None` takes one value as it is.
    Expand(Vec<Option<Function>>, bool),
    /// The rows of a subquery for these outer values.
    Lateral(Arc<Subquery>, JoinKind),
    /// The values, as they are once their table rows are locked. No row is locked before it is requested.
    Lock(RowLocker),
}

struct Program {
    execution: Execution,
    /// The position and type of each input column that `exprs` read.
    operands: Vec<(usize, Type)>,
    exprs: Vec<Expr>,
    needs_io: bool,
    action: Action,
    /// The positions of the input columns that are passed on.
    kept: Vec<usize>,
    added: Vec<Column>,
    schema: SchemaRef,
}

/// The progress of a program through one input batch.
struct Cursor {
    program: Arc<Program>,
    input: RecordBatch,
    next_row: usize,
    /// The remaining output for the previous row.
    pending: Option<Rows>,
}

impl Program {
    async fn evaluate(&self, input: &RecordBatch, position: usize) -> Result<Row> {
        let context = &*self.execution.context;
        context.check_interrupt().map_err(external)?;
        let mut row = Vec::with_capacity(self.operands.len());
        for (column, ty) in &self.operands {
            row.push(batch::value(input.column(*column), *ty, position)?);
        }
        let (mut values, mut bytes) = (Vec::with_capacity(self.exprs.len()), 0);
        for expr in &self.exprs {
            let value = if self.needs_io { expr.eval_io(&row, &context.eval(), context).await } else { expr.eval(&row, &context.eval()) };
            let value = value.map_err(external)?;
            bytes += value.memory_size();
            if bytes > batch::MAX_BYTES {
                self.execution.check_limits(bytes)?;
            }
            values.push(value);
        }
        Ok(values)
    }

    async fn act(&self, mut values: Row) -> Result<Rows> {
        let context = &*self.execution.context;
        let repeat = |row: Row, count: usize| Ok(Box::new(std::iter::repeat_n(Ok(row), count)) as Rows);
        match &self.action {
            Action::Append => repeat(values, 1),
            Action::AppendKeys => {
                for (value, expr) in values.iter_mut().zip(&self.exprs) {
                    if !value.is_null() && !batch::compares_natively(expr.ty) {
                        let mut key = Vec::new();
                        encode_key(value, false, false, &mut key);
                        *value = Datum::Bytea(key.into());
                    }
                }
                repeat(values, 1)
            }
            Action::Filter => repeat(Row::new(), usize::from(values[0].as_bool() == Some(true))),
            Action::Repeat(count) => repeat(Row::new(), count(values)?),
            Action::Expand(functions, numbered) => expand(functions, *numbered, &values, context).map_err(external),
            Action::Lateral(subquery, kind) => {
                let rows = subquery.rows(&values, context).await.map_err(external)?;
                match kind {
                    JoinKind::Semi | JoinKind::Anti => repeat(Row::new(), usize::from(rows.is_empty() == (*kind == JoinKind::Anti))),
                    JoinKind::Left if rows.is_empty() => repeat(vec![Datum::Null; self.added.len()], 1),
                    _ => Ok(Box::new((0..rows.len()).map(move |position| Ok(rows[position].clone())))),
                }
            }
            Action::Lock(locker) => {
                let passes = locker.lock(&mut values, context).await.map_err(external)?;
                repeat(values, passes.into())
            }
        }
    }
}

/// Runs functions in lockstep until all have ended, with NULLs for those that end early.
fn expand(functions: &[Option<Function>], numbered: bool, mut args: &[Datum], context: &Context) -> Result<Rows, Error> {
    let mut sets = Vec::new();
    for function in functions {
        let own;
        (own, args) = args.split_at(function.as_ref().map_or(1, |function| function.args.len()));
        let (rows, width): (Rows, _) = match function {
            Some(function) => (function.rows(own, context)?, function.columns().len()),
            None => (Box::new(std::iter::once(Ok(own.to_vec()))), 1),
        };
        sets.push((rows.fuse(), width));
    }
    Ok(Box::new((1..).map_while(move |number| {
        let (mut row, mut found) = (Row::new(), false);
        for (rows, width) in &mut sets {
            match rows.next().inspect(|_| found = true) {
                Some(Ok(mut values)) => row.append(&mut values),
                Some(error) => return Some(error),
                None => row.resize(row.len() + *width, Datum::Null),
            }
        }
        row.extend(numbered.then_some(Datum::Int(number)));
        found.then_some(Ok(row))
    })))
}

impl Cursor {
    async fn next_batch(mut self) -> Result<Option<(RecordBatch, Self)>> {
        let program = self.program.clone();
        let max_rows = if matches!(program.action, Action::Lock(_)) { 1 } else { batch::MAX_ROWS };
        let (mut sources, mut rows, mut bytes) = (Vec::new(), Vec::new(), 0);
        while rows.len() < max_rows && bytes < batch::MAX_BYTES {
            if let Some(row) = self.pending.as_mut().and_then(Iterator::next).transpose().map_err(external)? {
                bytes += batch::row_size(&row);
                rows.push(row);
                sources.push(self.next_row as u32 - 1);
            } else if self.next_row < self.input.num_rows() {
                let values = program.evaluate(&self.input, self.next_row).await?;
                self.pending = Some(program.act(values).await?);
                self.next_row += 1;
            } else if rows.is_empty() {
                return Ok(None);
            } else {
                break;
            }
        }
        let sources = UInt32Array::from(sources);
        let mut arrays =
            program.kept.iter().map(|column| take(self.input.column(*column), &sources, None)).collect::<Result<Vec<_>, _>>()?;
        arrays.extend(batch::to_arrays(&rows, &program.added));
        Ok(Some((batch::new(&program.schema, arrays, rows.len())?, self)))
    }
}

impl Execution {
    /// Evaluates `exprs` on each row and acts on their values. Input columns are kept unless `needed` leaves them out.
    pub(super) fn per_row(
        &self,
        input: Operator,
        mut exprs: Vec<Expr>,
        action: Action,
        added: Vec<Column>,
        needed: Option<&Needed>,
    ) -> Result<Operator> {
        let layout = Vec::from_iter(including(&Needed::new(), &exprs));
        exprs.iter_mut().for_each(|expr| expr.reposition(&layout));
        let operands =
            layout.iter().map(|id| input.position(*id).map(|position| (position, input.columns[position].1))).collect::<Result<_>>()?;
        let kept: Vec<_> =
            (0..input.columns.len()).filter(|column| needed.is_none_or(|ids| ids.contains(&input.columns[*column].0))).collect();
        let columns: Vec<_> = kept.iter().map(|column| input.columns[*column]).chain(added.iter().copied()).collect();
        let (needs_io, schema) = (exprs.iter().any(Expr::needs_io), batch::schema(&columns));
        let program = Arc::new(Program { execution: self.clone(), operands, exprs, needs_io, action, kept, added, schema });
        let run =
            move |input| stream::try_unfold(Cursor { program: program.clone(), input, next_row: 0, pending: None }, Cursor::next_batch);
        let transform = move |mut inputs: Vec<Batches>| inputs.remove(0).map_ok(run.clone()).try_flatten().boxed();
        Ok(Operator { exec: Step::exec(vec![input.exec], &columns, Arc::new(transform)), columns, profile: input.profile })
    }

    /// Gives the result of [`Self::per_row`] its own line in `EXPLAIN`.
    pub(super) fn labelled(&self, label: impl Into<String>, operator: Operator) -> Operator {
        self.operator(label, operator.exec.clone(), operator.columns.clone(), &[&operator])
    }

    /// Adds computed columns, optionally in the form that DataFusion can compare.
    pub(super) fn compute(&self, input: Operator, columns: Vec<(ColumnId, Expr)>, as_keys: bool) -> Result<Operator> {
        if columns.is_empty() {
            return Ok(input);
        }
        let stored = |ty| if as_keys && !batch::compares_natively(ty) { Type::Bytea } else { ty };
        let (added, exprs): (_, Vec<_>) = columns.into_iter().map(|(id, expr)| ((id, stored(expr.ty)), expr)).unzip();
        let has_subquery = exprs.iter().flat_map(Expr::descendants).any(|expr| matches!(expr.kind, ExprKind::Subquery(_)));
        let output = self.per_row(input, exprs, if as_keys { Action::AppendKeys } else { Action::Append }, added, None)?;
        Ok(if has_subquery { self.labelled("SubPlan", output) } else { output })
    }

    /// Provides a column for each value.
    pub(super) fn materialize(&self, input: Operator, exprs: Vec<Expr>) -> Result<(Operator, Vec<ColumnId>)> {
        self.provide(input, exprs, false)
    }

    /// Provides a column for each value that DataFusion compares as SQL compares the value.
    pub(super) fn keys(&self, input: Operator, exprs: Vec<Expr>) -> Result<(Operator, Vec<ColumnId>)> {
        self.provide(input, exprs, true)
    }

    fn provide(&self, input: Operator, exprs: Vec<Expr>, as_keys: bool) -> Result<(Operator, Vec<ColumnId>)> {
        let (mut ids, mut computed) = (Vec::new(), Vec::new());
        for expr in exprs {
            let existing = expr.as_column().filter(|id| !as_keys || (batch::compares_natively(expr.ty) && !ids.contains(id)));
            let id = existing.unwrap_or_else(new_column);
            computed.extend(existing.is_none().then_some((id, expr)));
            ids.push(id);
        }
        Ok((self.compute(input, computed, as_keys)?, ids))
    }

    pub(super) fn filter(&self, input: Operator, condition: &Expr) -> Result<Operator> {
        // Unlike AND, a filter stops at the first NULL.
        let tests = condition.conjuncts().into_iter().map(|test| test.clone().or_else(Expr::literal(false, Type::Bool)));
        Ok(self.labelled("Filter", self.per_row(input, vec![Expr::and(tests.collect())], Action::Filter, Vec::new(), None)?))
    }

    pub(super) fn expand(
        &self,
        input: Operator,
        calls: &[(Vec<ColumnId>, Expr)],
        numbered: bool,
        added: Vec<Column>,
        needed: &Needed,
    ) -> Result<Operator> {
        let functions = calls.iter().map(|(_, call)| call.as_set_function().cloned()).collect();
        let args = calls.iter().flat_map(|(_, call)| if call.as_set_function().is_some() { call.args.clone() } else { vec![call.clone()] });
        Ok(self.labelled("ProjectSet", self.per_row(input, args.collect(), Action::Expand(functions, numbered), added, Some(needed))?))
    }

    /// Joins by running the right input, with the condition, for each left row.
    pub(super) fn lateral_join(&self, join: &Plan, kind: JoinKind, condition: &Expr, needed: &Needed) -> Result<Operator> {
        if kind == JoinKind::Full {
            return unsupported("a subquery in the condition of a FULL JOIN");
        }
        if super::set::reads_work_table(&join.inputs[1]) {
            return unsupported("a recursive reference inside a LATERAL subquery");
        }
        let plan = join.inputs[1].clone().filter(condition.conjuncts().into_iter().cloned());
        let added: Vec<_> = plan.columns().into_iter().filter(|(id, _)| needed.contains(id)).collect();
        let columns = added.iter().map(|(id, ty)| OutputColumn::new(*id, "", *ty)).collect();
        let (subquery, outer) = Subquery::new(SubqueryKind::Rows, Query { plan, columns });
        let left = self.lower(&join.inputs[0], &including(needed, &outer), None)?;
        Ok(self.labelled("Lateral Join", self.per_row(left, outer, Action::Lateral(subquery, kind), added, Some(needed))?))
    }
}
