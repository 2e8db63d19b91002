//! Operators that turn each row into any number of rows: set-returning functions, lateral joins,
//! row locks and `INTERSECT`.

use std::sync::Arc;

use arrow::array::UInt32Array;
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, LockedVersion, Row, RowStream};
use sql_planner::locking::{Recheck, TableLock};
use sql_planner::{
    ColumnId, Expr, JoinKind, OutputColumn, Plan, Query, SetKind, Subquery, SubqueryKind,
};
use sql_types::{Datum, Error, Function, Rows, Volatility, row_size};

use super::evaluate::RowReader;
use super::{Frame, columns_of, positional, positions, project, references};
use crate::batch::{self, Batch, Batches, Column, produce};
use crate::error::Result;
use crate::operator::{Locks, Tree};

/// Turns the values computed for an input row into the new columns of its output rows.
enum Action {
    /// As many rows as the two counts call for, with or without `ALL`.
    Repeat(SetKind, bool),
    /// The results of functions, side by side and optionally numbered. `None` takes one value as it
    /// is.
    Expand(Vec<Option<Function>>, bool),
    /// The rows of a subquery for these outer values.
    Lateral(Arc<Subquery>, JoinKind),
    /// The values, as they are once their table rows are locked. No row is locked before it is
    /// requested.
    Lock(RowLocker),
}

struct RowLocker {
    locks: Vec<TableLock>,
    steps: Vec<Recheck>,
    /// The columns of a row, in ascending order.
    layout: Vec<ColumnId>,
}

fn key_column(lock: &TableLock) -> ColumnId {
    lock.scan.first + lock.scan.table.key_position()
}

impl RowLocker {
    fn store(&self, row: &mut Row, id: ColumnId, value: Datum) {
        if let Ok(position) = self.layout.binary_search(&id) {
            row[position] = value;
        }
    }

    /// Returns whether the row stays in the result. If a locked row has changed, the result row is
    /// derived again from its newest version.
    async fn lock(&self, row: &mut Row, context: &Context) -> Result<bool> {
        let mut has_changed = false;
        for lock in &self.locks {
            match context
                .lock_row(
                    &row[self.layout.partition_point(|id| *id < key_column(lock))],
                    lock,
                )
                .await?
            {
                LockedVersion::Absent => return Ok(false),
                LockedVersion::Unchanged => {}
                LockedVersion::Changed(values) => {
                    (lock.scan.first..)
                        .zip(values)
                        .for_each(|(id, value)| self.store(row, id, value));
                    has_changed = true;
                }
            }
        }
        for step in self.steps.iter().filter(|_| has_changed) {
            let (Recheck::Require(expr) | Recheck::Assign(_, expr)) = step;
            let value = expr.eval_io(row, &context.eval(), context).await?;
            match step {
                Recheck::Assign(id, _) => self.store(row, *id, value),
                Recheck::Require(_) if value.as_bool() == Some(true) => {}
                Recheck::Require(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl Action {
    /// Whether acting on a row has side effects.
    fn is_row_wise(&self) -> bool {
        match self {
            Self::Repeat(..) => false,
            Self::Expand(functions, _) => functions
                .iter()
                .flatten()
                .any(|function| function.volatility == Volatility::Volatile),
            Self::Lateral(subquery, _) => subquery.side_effects().any(),
            Self::Lock(_) => true,
        }
    }

    /// Like [`Self::act`], for a lateral subquery whose rows must not be computed before they are
    /// read.
    fn act_on_demand(&self, values: &[Datum], context: &Context) -> Option<RowStream> {
        let Self::Lateral(subquery, kind @ (JoinKind::Inner | JoinKind::Left)) = self else {
            return None;
        };
        let batches = context.rows_on_demand(subquery, values)?;
        let padding =
            (*kind == JoinKind::Left).then(|| vec![Datum::Null; subquery.query.columns.len()]);
        let padded =
            stream::try_unfold((Some(batches), padding), |(batches, padding)| async move {
                let Some(mut batches) = batches else {
                    return Ok(None);
                };
                Ok(match batches.try_next().await? {
                    Some(rows) => {
                        let padding = padding.filter(|_| rows.is_empty());
                        Some((rows, (Some(batches), padding)))
                    }
                    None => padding.map(|row| (vec![row], (None, None))),
                })
            });
        Some(padded.boxed())
    }

    async fn act(&self, mut values: Row, context: &Context) -> Result<Rows> {
        let repeat =
            |row: Row, count: usize| Ok(Box::new(std::iter::repeat_n(Ok(row), count)) as Rows);
        match self {
            Self::Repeat(kind, all) => {
                let [left, right] = [0, 1].map(|side| {
                    (values[side].as_int().unwrap_or(0) as usize).min(if *all {
                        usize::MAX
                    } else {
                        1
                    })
                });
                repeat(
                    Row::new(),
                    if *kind == SetKind::Intersect {
                        left.min(right)
                    } else {
                        left.saturating_sub(right)
                    },
                )
            }
            Self::Expand(functions, is_numbered) => {
                Ok(expand(functions, *is_numbered, &values, context)?)
            }
            Self::Lateral(subquery, kind) => {
                let rows = subquery.rows(&values, context).await?;
                match kind {
                    JoinKind::Semi | JoinKind::Anti => repeat(
                        Row::new(),
                        usize::from(rows.is_empty() == (*kind == JoinKind::Anti)),
                    ),
                    JoinKind::Left if rows.is_empty() => {
                        repeat(vec![Datum::Null; subquery.query.columns.len()], 1)
                    }
                    _ => Ok(Box::new(
                        (0..rows.len()).map(move |position| Ok(rows[position].clone())),
                    )),
                }
            }
            Self::Lock(locker) => {
                let passes = locker.lock(&mut values, context).await?;
                repeat(values, passes.into())
            }
        }
    }
}

/// Runs functions in lockstep until all have ended, with NULLs for those that end early.
fn expand(
    functions: &[Option<Function>],
    is_numbered: bool,
    mut args: &[Datum],
    context: &Context,
) -> Result<Rows, Error> {
    let mut sets = Vec::new();
    for function in functions {
        let own;
        (own, args) = args.split_at(function.as_ref().map_or(1, |function| function.args.len()));
        let (rows, width): (Rows, _) = match function {
            Some(function) => (
                context.rows_of_call(function, own)?,
                function.columns().len(),
            ),
            None => (Box::new(std::iter::once(Ok(own.to_vec()))), 1),
        };
        sets.push((rows.fuse(), width));
    }
    Ok(Box::new((1..).map_while(move |number| {
        let mut row = Row::new();
        let mut found = false;
        for (rows, width) in &mut sets {
            match rows.next().inspect(|_| found = true) {
                Some(Ok(mut values)) => row.append(&mut values),
                Some(error) => return Some(error),
                None => row.resize(row.len() + *width, Datum::Null),
            }
        }
        row.extend(is_numbered.then_some(Datum::Int(number)));
        found.then_some(Ok(row))
    })))
}

/// Output rows, each with the position of its input row.
#[derive(Default)]
struct Pending {
    sources: Vec<u32>,
    rows: Vec<Row>,
    bytes: usize,
}

impl Pending {
    fn take(&mut self, retained: &Batch, added: &[Column]) -> Result<Batch> {
        let Self { sources, rows, .. } = std::mem::take(self);
        let mut batch = retained.take(&UInt32Array::from(sources))?;
        batch
            .arrays
            .extend(Batch::from_rows(&rows, &batch::types(added)).arrays);
        Ok(batch)
    }
}

impl Frame {
    /// Evaluates `exprs` on each row and acts on their values, which gives the `added` columns.
    fn per_row(
        &self,
        input: &Tree,
        exprs: &[Expr],
        action: Action,
        added: Vec<Column>,
        outputs: &[Column],
    ) -> Result<Batches> {
        let retained: Vec<_> = outputs
            .iter()
            .copied()
            .filter(|(id, _)| added.iter().all(|(own, _)| own != id))
            .collect();
        let layout = columns_of(references(&retained).iter().chain(exprs));
        let places = positions(outputs, &[&retained[..], &added].concat())?;
        let mut input = self.start(input, &layout)?.remove(0);
        let retained = positions(&retained, &layout)?;
        let exprs = positional(exprs, &layout);
        let execution = self.execution.clone();
        if action.is_row_wise() || exprs.iter().any(Expr::is_row_wise) {
            input = batch::row_by_row(input);
        }
        // Small batches at first, because a `LIMIT` may need few rows and each may take a query.
        let mut max_rows = if matches!(action, Action::Lateral(..)) {
            1
        } else {
            batch::MAX_ROWS
        };
        let is_lazy = matches!(
            &action,
            Action::Expand(functions, _) if functions.iter().flatten().any(Function::is_lazy)
        );
        let output = produce(|sink| async move {
            let mut reader = RowReader::new(&exprs);
            let mut pending = Pending::default();
            let needs_io = exprs.iter().any(Expr::needs_io);
            while let Some(batch) = input.try_next().await? {
                let retained = batch.project(retained.iter().copied());
                for source in 0..batch.rows {
                    let row = reader.read(&batch, source)?;
                    let mut values = Vec::with_capacity(exprs.len());
                    let mut bytes = 0;
                    for expr in &exprs {
                        values.push(execution.value(expr, needs_io, row).await?);
                        execution.count(&values[values.len() - 1], &mut bytes)?;
                    }
                    if let Some(mut batches) = action.act_on_demand(&values, &execution.context) {
                        while let Some(rows) = batches.try_next().await? {
                            let mut piece = Pending {
                                sources: vec![source as u32; rows.len()],
                                rows,
                                bytes: 0,
                            };
                            sink.send(piece.take(&retained, &added)?).await;
                        }
                        continue;
                    }
                    for row in action.act(values, &execution.context).await? {
                        pending.bytes += row.as_deref().map_or(0, row_size);
                        pending.rows.push(row?);
                        pending.sources.push(source as u32);
                        if is_lazy
                            || pending.rows.len() >= max_rows
                            || pending.bytes >= batch::MAX_BYTES
                        {
                            sink.send(pending.take(&retained, &added)?).await;
                            max_rows = batch::MAX_ROWS.min(2 * max_rows);
                        }
                    }
                }
                sink.send(pending.take(&retained, &added)?).await;
            }
            Ok(())
        });
        Ok(project(output, places))
    }

    pub(super) fn expand(
        &self,
        input: &Tree,
        calls: &[Expr],
        added: &[Column],
        is_numbered: bool,
        outputs: &[Column],
    ) -> Result<Batches> {
        let functions = calls
            .iter()
            .map(|call| call.as_set_function().cloned())
            .collect();
        let args = calls.iter().flat_map(|call| {
            if call.as_set_function().is_some() {
                call.args.clone()
            } else {
                vec![call.clone()]
            }
        });
        self.per_row(
            input,
            &Vec::from_iter(args),
            Action::Expand(functions, is_numbered),
            added.to_vec(),
            outputs,
        )
    }

    pub(super) fn lateral(
        &self,
        input: &Tree,
        kind: JoinKind,
        plan: &Plan,
        outputs: &[Column],
    ) -> Result<Batches> {
        if kind == JoinKind::Full {
            return Err(Error::unsupported("a LATERAL reference in a FULL JOIN").into());
        } else if crate::rewrite::reads_work_table(plan) {
            return Err(
                Error::unsupported("a recursive reference inside a LATERAL subquery").into(),
            );
        }
        let added: Vec<_> = plan
            .columns()
            .into_iter()
            .filter(|(id, _)| outputs.iter().any(|(wanted, _)| wanted == id))
            .collect();
        let columns = added
            .iter()
            .map(|(id, ty)| OutputColumn::new(*id, "", *ty))
            .collect();
        let (subquery, outer) = Subquery::new(
            SubqueryKind::Rows,
            Query {
                plan: plan.clone(),
                columns,
            },
        );
        self.per_row(
            input,
            &outer,
            Action::Lateral(subquery, kind),
            added,
            outputs,
        )
    }

    pub(super) fn repeat(
        &self,
        input: &Tree,
        kind: SetKind,
        all: bool,
        counts: &[Expr],
        outputs: &[Column],
    ) -> Result<Batches> {
        self.per_row(
            input,
            counts,
            Action::Repeat(kind, all),
            Vec::new(),
            outputs,
        )
    }

    pub(super) fn lock(&self, input: &Tree, locks: &Locks, outputs: &[Column]) -> Result<Batches> {
        let checked = locks
            .steps
            .iter()
            .map(|(Recheck::Require(expr) | Recheck::Assign(_, expr))| expr);
        let keys: Vec<_> = locks
            .tables
            .iter()
            .map(|lock| Expr::column(key_column(lock), sql_types::Type::Bytea))
            .collect();
        let mut columns = columns_of(references(outputs).iter().chain(&keys).chain(checked));
        columns.retain(|(id, _)| locks.columns.contains_key(id));
        let steps = locks.steps.iter().map(|step| match step {
            Recheck::Require(expr) => Recheck::Require(positional([expr], &columns).remove(0)),
            Recheck::Assign(id, expr) => {
                Recheck::Assign(*id, positional([expr], &columns).remove(0))
            }
        });
        let locker = RowLocker {
            locks: locks.tables.clone(),
            steps: steps.collect(),
            layout: columns.iter().map(|(id, _)| *id).collect(),
        };
        self.per_row(
            input,
            &references(&columns),
            Action::Lock(locker),
            columns,
            outputs,
        )
    }
}
