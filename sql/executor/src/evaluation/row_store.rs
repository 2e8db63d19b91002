//! A result that is computed in full before it is read, and that continues in a temporary file.

use std::sync::Arc;

use futures::{StreamExt, stream};
use sql_types::{Budget, Result, row_size};

use super::{Context, Rows};
use crate::foundation::offload::leave_io_thread;
use crate::foundation::spillable::{Spillable, is_batch_full, is_result_full};
use crate::foundation::{Row, RowStream};

/// The most rows that one read copies from memory.
const READ_ROWS_MAX: usize = 1024;

/// Rows in the order in which they were added: `head`, `spilled`, then `tail`.
///
/// Its reader must hold an arena that keeps the types of the rows.
pub(crate) struct RowStore {
    /// The first rows, which stay in memory.
    head: Vec<Row>,
    /// Each batch with the position of its first row.
    spilled: Vec<(usize, Spillable<Vec<Row>>)>,
    file_bytes: usize,
    /// The next batch to spill.
    tail: Vec<Row>,
    tail_bytes: usize,
    len: usize,
    budget: Budget,
}

impl RowStore {
    pub(crate) fn new(context: &Context) -> Self {
        Self {
            head: Vec::new(),
            spilled: Vec::new(),
            file_bytes: 0,
            tail: Vec::new(),
            tail_bytes: 0,
            len: 0,
            budget: context.budget(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    pub(crate) fn push(&mut self, row: Row, context: &Context) -> Result<()> {
        if is_batch_full(self.tail_bytes, context.memory()) {
            self.spill_tail(context)?;
        }
        let is_head_full =
            self.head.len() < self.len || is_result_full(self.budget.bytes(), context.memory());
        let bytes = row_size(&row);
        self.budget.charge_bytes(bytes)?;
        if is_head_full {
            self.tail_bytes += bytes;
            self.tail.push(row);
        } else {
            self.head.push(row);
        }
        self.len += 1;
        Ok(())
    }

    fn spill_tail(&mut self, context: &Context) -> Result<()> {
        let batch = context.spill(&self.tail)?;
        self.file_bytes += batch.file_bytes();
        let limit = context.temp_file_limit();
        if self.file_bytes > limit {
            let error = error!(
                CONFIGURATION_LIMIT_EXCEEDED,
                "temporary file size exceeds the limit of {} kB",
                limit >> 10
            );
            return Err(error.with_hint("See temp_file_limit and sql-query-memory-mb."));
        }
        self.spilled.push((self.len - self.tail.len(), batch));
        self.tail.clear();
        self.budget.resize(self.budget.bytes() - self.tail_bytes);
        self.tail_bytes = 0;
        Ok(())
    }

    /// Adds all rows of a result.
    pub(crate) async fn append(&mut self, mut rows: Rows, context: &Context) -> Result<()> {
        while let Some(batch) = rows.next_batch().await? {
            for row in batch {
                self.push(row, context)?;
            }
        }
        Ok(())
    }

    /// Copies some rows from `position` on. Returns none at the end.
    pub(crate) fn rows_from(&self, position: usize) -> Result<Vec<Row>> {
        let copy = |rows: &[Row]| rows.iter().take(READ_ROWS_MAX).cloned().collect();
        let tail_start = self.len - self.tail.len();
        if position < self.head.len() {
            return Ok(copy(&self.head[position..]));
        } else if position >= tail_start {
            return Ok(copy(&self.tail[position - tail_start..]));
        }
        let later = self.spilled.partition_point(|(own, _)| *own <= position);
        let (start, batch) = &self.spilled[later - 1];
        Ok(batch.load()?.into_owned().split_off(position - start))
    }

    /// All rows, if they are in memory.
    pub(crate) fn resident(&self) -> Option<impl Iterator<Item = &Row>> {
        (!self.is_spilled()).then(|| self.head.iter().chain(&self.tail))
    }

    /// One of any number of readers.
    pub(crate) fn read(self: Arc<Self>) -> RowStream {
        read_batches(move |position| self.rows_from(position))
    }

    /// The only reader, which frees each batch that it has read. It needs no transaction.
    pub(crate) fn into_rows(mut self, context: &Context) -> Rows {
        if !self.is_spilled() {
            self.head.append(&mut self.tail);
            return Rows::Ready(self.head);
        }
        let budget = self.budget;
        let batches = std::iter::once(Spillable::Resident(self.head))
            .chain(self.spilled.into_iter().map(|(_, batch)| batch))
            .chain([Spillable::Resident(self.tail)]);
        let batches = stream::iter(batches).then(move |batch| {
            let _reserved = &budget;
            async {
                leave_io_thread().await;
                batch.into_loaded()
            }
        });
        // A cursor or a portal is read by later statements, each with its own timeout.
        let mut interrupt = context.scope.interrupt.clone();
        interrupt.is_resumed = true;
        Rows::Stream(interrupt.stream(batches.boxed()))
    }
}

/// Calls `rows_from` with the number of rows so far, until it returns none.
pub(super) fn read_batches(
    rows_from: impl Fn(usize) -> Result<Vec<Row>> + Send + 'static,
) -> RowStream {
    let mut position = 0;
    let batches = std::iter::from_fn(move || {
        let batch = rows_from(position).inspect(|rows| position += rows.len());
        let is_end = batch.as_ref().is_ok_and(Vec::is_empty);
        (!is_end).then_some(batch)
    });
    stream::iter(batches).boxed()
}

impl Rows {
    /// Computes all rows now. What is left to read has no side effects and needs no transaction.
    pub(crate) async fn complete(self, context: &Context) -> Result<Self> {
        if matches!(self, Self::Ready(_)) {
            return Ok(self);
        }
        let mut store = RowStore::new(context);
        store.append(self, context).await?;
        Ok(store.into_rows(context))
    }
}
