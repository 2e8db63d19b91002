//! The window operator. It reads sorted rows, and returns each as soon as the frames of all its
//! calls are complete.
//!
//! Input batches are retained until their rows are returned. The operands of the calls are decoded
//! once into a [`Partition`], which drops the rows that no call can read again.

mod aggregate;
mod call;
mod frame;
mod partition;
mod range;

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, Row};
use sql_planner::{Expr, WindowCall};
use sql_types::{Budget, Datum, Error, Type};

use self::call::Call;
use self::partition::Partition;
use crate::batch::{self, Batch, Batches};
use crate::error::{Failure, Result};

/// Appends one column per call to the input's columns.
///
/// The calls have the same `PARTITION BY` and `ORDER BY`, by which the input is sorted. Their
/// expressions are positions in the input, except for frame offsets, which read no column.
pub(crate) fn run(calls: Vec<WindowCall>, input: Batches, context: Arc<Context>) -> Batches {
    let start = async move { Window::new(calls, input, context).await.map_err(Failure) };
    stream::once(start)
        .map_ok(|window| stream::try_unfold(window, Window::next_batch))
        .try_flatten()
        .boxed()
}

/// The position and type of an input column.
type Source = (usize, Type);

fn source(expr: &Expr) -> sql_types::Result<Source> {
    Ok((
        expr.as_column()
            .ok_or_else(|| Error::internal("a window operand is not a column"))?,
        expr.ty,
    ))
}

struct Window {
    context: Arc<Context>,
    calls: Vec<Call>,
    /// `None` once it has ended.
    input: Option<Batches>,
    /// The input rows that have not been returned, with the bytes that each batch is charged.
    pending: VecDeque<(Batch, usize)>,
    pending_memory: Budget,
    /// The end of the newest batch, which has not been added to a partition.
    unread: Option<Batch>,
    unread_start: usize,
    /// The partition keys, followed by the order keys.
    keys: Vec<Source>,
    partition_keys: usize,
    /// The keys of the newest row of the partition.
    last_keys: Row,
    operands: Vec<Source>,
    partition: Partition,
    /// The partition row whose results are computed next.
    row: usize,
    /// The results of each call for the first pending rows. The first calls may be one row ahead of
    /// the others.
    results: Vec<Vec<Datum>>,
    finished_rows: usize,
    result_bytes: usize,
}

impl Window {
    async fn new(
        windows: Vec<WindowCall>,
        input: Batches,
        context: Arc<Context>,
    ) -> sql_types::Result<Self> {
        let first = windows
            .first()
            .ok_or_else(|| Error::internal("a window operator has no calls"))?;
        let keys = first
            .partition
            .iter()
            .chain(first.order.iter().map(|key| &key.expr))
            .map(source)
            .collect::<sql_types::Result<_>>()?;
        let mut operands = Vec::new();
        let mut calls = Vec::new();
        for window in &windows {
            calls.push(Call::new(window, &mut operands, &context).await?);
        }
        Ok(Self {
            input: Some(input),
            pending: VecDeque::new(),
            pending_memory: context.memory().budget(),
            unread: None,
            unread_start: 0,
            keys,
            partition_keys: first.partition.len(),
            last_keys: Row::new(),
            operands,
            partition: Partition::new(context.memory().budget()),
            row: 0,
            results: vec![Vec::new(); calls.len()],
            finished_rows: 0,
            result_bytes: 0,
            calls,
            context,
        })
    }

    async fn next_batch(mut self) -> Result<Option<(Batch, Self)>> {
        loop {
            let has_ended = self.input.is_none() && self.pending.is_empty();
            let is_full = self
                .pending
                .front()
                .is_some_and(|(batch, _)| batch.rows == self.finished_rows);
            if has_ended {
                return Ok(None);
            } else if is_full || (self.finished_rows > 0 && self.result_bytes >= batch::MAX_BYTES) {
                return Ok(Some((self.take_finished()?, self)));
            } else if self.finish_row()? {
                continue;
            }
            if self.partition.is_complete {
                self.start_partition();
            } else if let Some(batch) = self.unread.take() {
                self.read(batch)?;
            } else if self.finished_rows > 0 {
                return Ok(Some((self.take_finished()?, self)));
            } else {
                self.fetch().await?;
            }
        }
    }

    /// Computes the results of the next row. Returns false if the partition has none, or if a call
    /// needs later rows.
    fn finish_row(&mut self) -> sql_types::Result<bool> {
        if self.row == self.partition.len() {
            return Ok(false);
        }
        self.context.check_interrupt()?;
        for (call, results) in self
            .calls
            .iter_mut()
            .zip(&mut self.results)
            .filter(|(_, results)| results.len() == self.finished_rows)
        {
            let Some(value) = call.value(&self.partition, self.row, &*self.context)? else {
                return Ok(false);
            };
            self.result_bytes += value.memory_size();
            if self.result_bytes > batch::MAX_BYTES {
                self.context.memory().check(self.result_bytes)?;
            }
            results.push(value);
        }
        self.row += 1;
        self.finished_rows += 1;
        Ok(true)
    }

    fn start_partition(&mut self) {
        self.partition.clear();
        self.calls.iter_mut().for_each(Call::reset);
        self.row = 0;
    }

    async fn fetch(&mut self) -> Result<()> {
        let next = match &mut self.input {
            Some(input) => input.try_next().await?,
            None => None,
        };
        match next {
            Some(batch) if batch.rows == 0 => {}
            Some(batch) => {
                let bytes = batch.size();
                self.pending_memory.charge_bytes(bytes)?;
                self.pending.push_back((batch.clone(), bytes));
                self.unread = Some(batch);
                self.unread_start = 0;
            }
            None => (self.input, self.partition.is_complete) = (None, true),
        }
        Ok(())
    }

    /// Adds the unread rows of a batch to the partition, up to the first row of the next partition.
    fn read(&mut self, batch: Batch) -> Result<()> {
        self.partition.drop_before(
            self.calls
                .iter()
                .map(|call| call.first_needed(self.row))
                .fold(self.row, usize::min),
        );
        let mut keys = Row::new();
        for position in self.unread_start..batch.rows {
            let value = |(column, ty): &Source| batch::value(&batch.arrays[*column], *ty, position);
            keys.clear();
            for key in &self.keys {
                keys.push(value(key)?);
            }
            let difference = keys
                .iter()
                .zip(&self.last_keys)
                .position(|(key, last)| key != last)
                .filter(|_| self.partition.len() > 0);
            if difference.is_some_and(|key| key < self.partition_keys) {
                self.partition.is_complete = true;
                self.unread = Some(batch);
                self.unread_start = position;
                break;
            }
            let mut operands = Row::with_capacity(self.operands.len());
            for operand in &self.operands {
                operands.push(value(operand)?);
            }
            self.partition.push(operands, difference.is_some())?;
            std::mem::swap(&mut keys, &mut self.last_keys);
        }
        Ok(())
    }

    /// Returns the finished rows, which all belong to the first pending batch.
    fn take_finished(&mut self) -> Result<Batch> {
        let rows = std::mem::take(&mut self.finished_rows);
        let (first, bytes) = self.pending.pop_front().expect("a finished row is pending");
        let mut arrays = first.slice(0, rows).arrays;
        if rows < first.rows {
            self.pending
                .push_front((first.slice(rows, first.rows - rows), bytes));
        } else {
            self.pending_memory
                .resize(self.pending_memory.bytes() - bytes);
        }
        for (call, results) in self.calls.iter().zip(&mut self.results) {
            arrays.push(batch::to_array(
                &mut results[..rows].iter(),
                call.result_type(),
            ));
            results.drain(..rows);
        }
        self.result_bytes = 0;
        Ok(Batch { arrays, rows })
    }
}
