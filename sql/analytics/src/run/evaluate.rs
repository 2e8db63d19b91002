//! Evaluates expressions on batches: with kernels where there are any, and otherwise row by row.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBufferBuilder, NullArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use futures::TryStreamExt;
use sql_executor::Row;
use sql_planner::{Expr, ExprKind, SubqueryKind};
use sql_types::{Datum, Type};

use super::{Execution, Frame, positional, positions, project};
use crate::batch::{self, Batch, Batches, Builder, Column, produce, true_rows};
use crate::error::Result;
use crate::vector;

/// Once fewer than one in this many rows remain, they are copied before the next condition is
/// evaluated.
const SPARSE: usize = 8;

/// Decodes the columns that some expressions read. The others stay NULL.
pub(super) struct RowReader {
    columns: Vec<(usize, Type)>,
    row: Row,
}

impl RowReader {
    pub(super) fn new<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Self {
        let columns = super::columns_of(exprs);
        Self {
            row: vec![Datum::Null; columns.last().map_or(0, |(last, _)| last + 1)],
            columns,
        }
    }

    pub(super) fn read(&mut self, batch: &Batch, row: usize) -> Result<&[Datum]> {
        for (position, ty) in &self.columns {
            self.row[*position] = batch::value(&batch.arrays[*position], *ty, row)?;
        }
        Ok(&self.row)
    }
}

impl Execution {
    fn kernel(&self, expr: &Expr, batch: &Batch) -> Option<ArrayRef> {
        (self.tuning.vectorization || expr.as_column().is_some())
            .then(|| vector::evaluate(expr, batch))?
    }

    pub(super) async fn value(&self, expr: &Expr, needs_io: bool, row: &[Datum]) -> Result<Datum> {
        let context = &*self.context;
        context.check_interrupt()?;
        Ok(if needs_io {
            expr.eval_io(row, &context.eval(), context).await?
        } else {
            expr.eval(row, &context.eval())?
        })
    }

    /// Counts a value toward the size of the batch that is being computed.
    pub(super) fn count(&self, value: &Datum, bytes: &mut usize) -> Result<()> {
        *bytes += value.memory_size();
        if *bytes > batch::MAX_BYTES {
            self.context.memory().check(*bytes)?;
        }
        Ok(())
    }

    /// Replaces batches that have the columns of `layout` with the values of expressions.
    pub(super) fn compute(
        self: &Arc<Self>,
        mut input: Batches,
        layout: &[Column],
        exprs: &[Expr],
    ) -> Batches {
        let execution = self.clone();
        let exprs = positional(exprs, layout);
        if let Some(positions) = exprs.iter().map(Expr::as_column).collect() {
            return project(input, positions);
        }
        if exprs.iter().any(Expr::is_row_wise) {
            input = batch::row_by_row(input);
        }
        produce(|sink| async move {
            while let Some(batch) = input.try_next().await? {
                let arrays: Vec<_> = exprs
                    .iter()
                    .map(|expr| execution.kernel(expr, &batch))
                    .collect();
                let mut start = 0;
                while start < batch.rows {
                    let part = execution.complete(&exprs, &arrays, &batch, start).await?;
                    start += part.rows;
                    sink.send(part).await;
                }
            }
            Ok(())
        })
    }

    /// Computes the missing arrays row by row, from `start` until the batch ends or they are large.
    async fn complete(
        &self,
        exprs: &[Expr],
        arrays: &[Option<ArrayRef>],
        batch: &Batch,
        start: usize,
    ) -> Result<Batch> {
        let missing = exprs
            .iter()
            .zip(arrays)
            .filter(|(_, array)| array.is_none())
            .map(|(expr, _)| expr);
        let mut reader = RowReader::new(missing.clone());
        let mut columns: Vec<_> = missing
            .map(|expr| {
                (
                    expr,
                    expr.needs_io(),
                    Builder::new(expr.ty, batch.rows - start),
                )
            })
            .collect();
        let mut end = if columns.is_empty() {
            batch.rows
        } else {
            start
        };
        let mut bytes = 0;
        while end < batch.rows && bytes < batch::MAX_BYTES {
            let row = reader.read(batch, end)?;
            for (expr, needs_io, values) in &mut columns {
                let value = self.value(expr, *needs_io, row).await?;
                self.count(&value, &mut bytes)?;
                values.push(&value);
            }
            end += 1;
        }
        let mut computed = columns.iter_mut().map(|(.., values)| values.finish());
        let arrays = arrays.iter().filter_map(|array| {
            array
                .as_ref()
                .map(|array| array.slice(start, end - start))
                .or_else(|| computed.next())
        });
        Ok(Batch {
            arrays: arrays.collect(),
            rows: end - start,
        })
    }

    /// The rows that meet all conditions. None is evaluated, except by a kernel, for a row that an
    /// earlier one rejects.
    pub(super) async fn select(
        &self,
        conditions: &mut [Expr],
        batch: &Batch,
    ) -> Result<BooleanBuffer> {
        let mut selected = BooleanBuffer::new_set(batch.rows);
        for condition in conditions {
            let count = selected.count_set_bits();
            if count == 0 {
                break;
            } else if condition.needs_io() {
                self.resolve_subqueries(condition).await?;
            }
            selected = match (count * SPARSE >= batch.rows).then(|| self.kernel(condition, batch)) {
                Some(Some(values)) => &selected & &true_rows(&values),
                tried => {
                    self.select_among(condition, batch, &selected, tried.is_none())
                        .await?
                }
            };
        }
        Ok(selected)
    }

    async fn select_among(
        &self,
        condition: &Expr,
        batch: &Batch,
        candidates: &BooleanBuffer,
        tries_kernel: bool,
    ) -> Result<BooleanBuffer> {
        let rows = UInt32Array::from_iter_values(candidates.set_indices_u32());
        let mut reader = RowReader::new([condition]);
        let mut selected = BooleanBufferBuilder::new(batch.rows);
        let needs_io = condition.needs_io();
        selected.append_n(batch.rows, false);
        if tries_kernel {
            let unread: ArrayRef = Arc::new(NullArray::new(rows.len()));
            let mut arrays = vec![unread; reader.row.len()];
            for (position, _) in &reader.columns {
                arrays[*position] = take(&batch.arrays[*position], &rows, None)?;
            }
            if let Some(values) = self.kernel(
                condition,
                &Batch {
                    arrays,
                    rows: rows.len(),
                },
            ) {
                true_rows(&values)
                    .set_indices()
                    .for_each(|position| selected.set_bit(rows.value(position) as usize, true));
                return Ok(selected.finish());
            }
        }
        for row in rows.values().iter().map(|row| *row as usize) {
            selected.set_bit(
                row,
                self.value(condition, needs_io, reader.read(batch, row)?)
                    .await?
                    .as_bool()
                    == Some(true),
            );
        }
        Ok(selected.finish())
    }

    /// Puts in the values of the uncorrelated scalar subqueries that any row would evaluate, so
    /// that kernels apply.
    async fn resolve_subqueries(&self, condition: &mut Expr) -> Result<()> {
        let mut pending = vec![condition];
        while let Some(expr) = pending.pop() {
            match &expr.kind {
                ExprKind::Subquery(subquery)
                    if subquery.kind == SubqueryKind::Scalar && expr.args.is_empty() =>
                {
                    *expr = Expr::literal(self.value(expr, true, &[]).await?, expr.ty);
                }
                ExprKind::Compare(_)
                | ExprKind::Call(_)
                | ExprKind::Cast { .. }
                | ExprKind::Not => pending.extend(&mut expr.args),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Frame {
    /// Keeps the `outputs` of the rows that meet a condition.
    pub(super) fn filter(
        &self,
        streams: Vec<Batches>,
        layout: &[Column],
        condition: Option<&Expr>,
        outputs: &[Column],
    ) -> Result<Vec<Batches>> {
        let conditions = positional(condition.into_iter().flat_map(Expr::conjuncts), layout);
        let retained = positions(outputs, layout)?;
        let filter = |mut input: Batches| {
            let execution = self.execution.clone();
            let mut conditions = conditions.clone();
            let retained = retained.clone();
            if conditions.is_empty() {
                return project(input, retained);
            }
            if conditions.iter().any(Expr::is_row_wise) {
                input = batch::row_by_row(input);
            }
            produce(|sink| async move {
                while let Some(batch) = input.try_next().await? {
                    execution.pause().await?;
                    let selected = execution.select(&mut conditions, &batch).await?;
                    sink.send(batch.project(retained.iter().copied()).filter(selected)?)
                        .await;
                }
                Ok(())
            })
        };
        Ok(streams.into_iter().map(filter).collect())
    }
}
