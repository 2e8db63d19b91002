//! A stable sort. Runs are sorted as rows arrive, written to the temporary file if they exceed
//! `work_mem`, and merged by DataFusion.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryPool, UnboundedMemoryPool};
use datafusion_physical_expr::{LexOrdering, PhysicalSortExpr, expressions};
use datafusion_physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion_physical_plan::sorts::streaming_merge::StreamingMergeBuilder;
use datafusion_physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, TryStreamExt, stream};
use sql_planner::{Expr, SortKey};
use sql_types::{Budget, Type};

use super::groups::Runs;
use super::{Execution, Frame, project, references};
use crate::batch::{self, Batch, Batches, Column, Sink, key_array, produce, sorted_positions};
use crate::error::{Failure, Result};
use crate::operator::{Sort, Tree};
use crate::spill::{self, Run};

/// The most rows that are sorted in one step, which cannot be interrupted.
const RUN_ROWS: usize = 1 << 15;
/// The most files that are merged at once.
const FAN_IN: usize = 32;

/// The size of the batches of a `Merge`, which is small because a `LIMIT` may need few rows.
const MERGED_ROWS: usize = 64;

pub(super) fn options(order: &[SortKey]) -> Vec<SortOptions> {
    order
        .iter()
        .map(|key| SortOptions::new(key.descending, key.nulls_first))
        .collect()
}

/// Replaces the values of keys with their comparable form.
fn keyed(mut batch: Batch, keys: &[(usize, Type)]) -> Result<Batch> {
    for (position, ty) in keys {
        batch.arrays[*position] = key_array(&batch.arrays[*position], *ty)?;
    }
    Ok(batch)
}

/// Merges sorted streams whose batches end with the keys. Of equal rows, that of the earlier stream
/// comes first.
pub(super) fn merge(
    mut runs: Vec<Batches>,
    schema: SchemaRef,
    options: &[SortOptions],
    batch_rows: usize,
) -> Result<Batches> {
    if runs.len() <= 1 {
        return Ok(runs.pop().unwrap_or_else(|| stream::empty().boxed()));
    }
    let keys = (schema.fields.len() - options.len()..).zip(options);
    let order = LexOrdering::new(keys.map(|(key, options)| {
        PhysicalSortExpr::new(Arc::new(expressions::Column::new("", key)), *options)
    }));
    let order = order.ok_or_else(|| Failure::internal("a sort has no keys"))?;
    let streams = runs.into_iter().map(|run| {
        let own = schema.clone();
        Box::pin(RecordBatchStreamAdapter::new(
            schema.clone(),
            run.map(move |batch| Ok(batch?.into_record_batch(&own)?)),
        )) as _
    });
    // The runs are charged to the statement already.
    let pool: Arc<dyn MemoryPool> = Arc::new(UnboundedMemoryPool::default());
    let merge = StreamingMergeBuilder::new()
        .with_streams(streams.collect())
        .with_schema(schema.clone())
        .with_expressions(&order)
        .with_metrics(BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), 0))
        .with_batch_size(batch_rows)
        .with_reservation(MemoryConsumer::new("merge").register(&pool))
        .with_round_robin_tie_breaker(false);
    Ok(merge.build()?.map_ok(Batch::from).err_into().boxed())
}

/// Its batches end with the sort keys.
pub(super) struct Sorter {
    execution: Arc<Execution>,
    options: Vec<SortOptions>,
    fetch: Option<usize>,
    unsorted: Vec<Batch>,
    unsorted_rows: usize,
    sorted: Vec<Batch>,
    /// In the order of the input, each with the number of times that its rows have been merged.
    spilled: Vec<(u32, Run)>,
    /// An empty batch of the input.
    sample: Batch,
    /// The largest average size of a row in a batch.
    row_bytes: usize,
    budget: Budget,
}

impl Sorter {
    /// With `fetch`, it may drop all but that many first rows.
    pub(super) fn new(
        execution: &Arc<Execution>,
        options: Vec<SortOptions>,
        fetch: Option<usize>,
    ) -> Self {
        Self {
            execution: execution.clone(),
            options,
            fetch,
            unsorted: Vec::new(),
            unsorted_rows: 0,
            sorted: Vec::new(),
            spilled: Vec::new(),
            sample: Batch::default(),
            row_bytes: 0,
            budget: execution.context.memory().budget(),
        }
    }

    pub(super) async fn push(&mut self, batch: Batch) -> Result<()> {
        let Some(row_bytes) = batch.size().checked_div(batch.rows) else {
            return Ok(());
        };
        self.budget.charge_bytes(row_bytes * batch.rows)?;
        self.row_bytes = self.row_bytes.max(row_bytes);
        self.sample = batch.slice(0, 0);
        self.unsorted_rows += batch.rows;
        self.unsorted.push(batch.compact()?);
        let is_full = |sorter: &Self| sorter.budget.bytes() > sorter.execution.tuning.work_bytes;
        if self.unsorted_rows
            >= self.fetch.map_or(RUN_ROWS, |fetch| {
                fetch.saturating_mul(2).clamp(batch::MAX_ROWS, RUN_ROWS)
            })
            || is_full(self)
        {
            self.sort_run()?;
        }
        if is_full(self) {
            self.spill().await
        } else {
            Ok(())
        }
    }

    fn sort_run(&mut self) -> Result<()> {
        // A few leading rows are cheaper to sort again than to merge later.
        let leading = self
            .sorted
            .pop_if(|_| self.fetch.is_some_and(|fetch| fetch <= RUN_ROWS));
        let rows = Batch::concat(&Vec::from_iter(
            leading.into_iter().chain(self.unsorted.drain(..)),
        ))?;
        self.unsorted_rows = 0;
        if rows.rows == 0 {
            return Ok(());
        }
        let order = sorted_positions(
            &rows.arrays[rows.arrays.len() - self.options.len()..],
            &self.options,
            rows.rows,
            self.fetch,
        );
        let mut run = rows.take(&order)?;
        if run.rows < rows.rows {
            run = run.compact()?;
            self.budget
                .resize(self.budget.bytes().saturating_sub(rows.size() - run.size()));
        }
        self.sorted.push(run);
        Ok(())
    }

    fn take_sorted(&mut self) -> Vec<Batches> {
        let pieces = |run: Batch| {
            stream::iter(run.split(4 * batch::MAX_ROWS, batch::MAX_BYTES).map(Ok)).boxed()
        };
        self.sorted.drain(..).map(pieces).collect()
    }

    async fn spill(&mut self) -> Result<()> {
        let mut runs = self.take_sorted();
        let mut level = 0;
        loop {
            let mut merged = self.merge(runs)?;
            let mut run = Run::new(&self.execution.spill_file()?);
            while let Some(batch) = merged.try_next().await? {
                self.execution.pause().await?;
                run.push(batch)?;
            }
            self.spilled.push((level, run));
            self.budget.clear();
            let Some(first) = self
                .spilled
                .len()
                .checked_sub(FAN_IN)
                .filter(|first| self.spilled[*first].0 == level)
            else {
                return Ok(());
            };
            runs = self.read_spilled(first)?;
            level += 1;
        }
    }

    fn read_spilled(&mut self, first: usize) -> Result<Vec<Batches>> {
        self.budget.charge_bytes(
            (self.spilled.len() - first) * 2 * spill::BLOCK_BYTES.max(self.row_bytes),
        )?;
        Ok(self
            .spilled
            .drain(first..)
            .map(|(_, run)| run.read())
            .collect())
    }

    fn merge(&self, runs: Vec<Batches>) -> Result<Batches> {
        merge(
            runs,
            self.sample.schema(),
            &self.options,
            (batch::MAX_BYTES / 4 / self.row_bytes.max(1)).clamp(1, batch::MAX_ROWS),
        )
    }

    /// Writes the rows in memory to the temporary file.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if !self.unsorted.is_empty() {
            self.sort_run()?;
        }
        if self.sorted.is_empty() {
            return Ok(());
        }
        self.spill().await
    }

    /// The rows so far, in order. Their memory stays charged to the sorter.
    pub(super) fn take_merged(&mut self) -> Result<Batches> {
        if !self.unsorted.is_empty() {
            self.sort_run()?;
        }
        let mut runs = self.read_spilled(0)?;
        runs.extend(self.take_sorted());
        self.merge(runs)
    }

    /// Sends the rows so far, and starts again.
    async fn finish(&mut self, sink: &Sink) -> Result<()> {
        sink.send_all(self.take_merged()?).await?;
        self.budget.clear();
        Ok(())
    }
}

impl Frame {
    pub(super) fn merge(
        &self,
        inputs: &[Tree],
        columns: &[Column],
        sides: &[Vec<Expr>],
        order: &[SortKey],
        outputs: &[Column],
    ) -> Result<Batches> {
        let exprs: Vec<_> = references(outputs)
            .into_iter()
            .chain(order.iter().map(|key| key.expr.clone()))
            .collect();
        let keys: Vec<_> = (outputs.len()..)
            .zip(order.iter().map(|key| key.expr.ty))
            .collect();
        let streams = inputs.iter().zip(sides).map(|(input, side)| {
            let mut exprs = exprs.clone();
            let keys = keys.clone();
            let definitions: Vec<_> = columns
                .iter()
                .map(|(id, _)| *id)
                .zip(side.iter().cloned())
                .collect();
            exprs.iter_mut().for_each(|expr| expr.inline(&definitions));
            Ok(self
                .stream(input, &exprs)?
                .map(move |batch| keyed(batch?, &keys))
                .boxed())
        });
        let schema = keyed(
            Batch::from_rows(&[], &Vec::from_iter(exprs.iter().map(|expr| expr.ty))),
            &keys,
        )?
        .schema();
        Ok(project(
            merge(
                streams.collect::<Result<_>>()?,
                schema,
                &options(order),
                MERGED_ROWS,
            )?,
            (0..outputs.len()).collect(),
        ))
    }

    pub(super) fn sort(&self, sort: &Sort, input: &Tree, outputs: &[Column]) -> Result<Batches> {
        let exprs: Vec<_> = references(outputs)
            .into_iter()
            .chain(sort.order.iter().map(|key| key.expr.clone()))
            .collect();
        let keys: Vec<_> = (outputs.len()..)
            .zip(sort.order.iter().map(|key| key.expr.ty))
            .collect();
        let mut input = self.stream(input, &exprs)?;
        let mut runs = Runs::new(keys[..sort.presorted].iter().copied());
        let mut sorter = Sorter::new(&self.execution, options(&sort.order), sort.fetch);
        let output = produce(|sink| async move {
            while let Some(batch) = input.try_next().await? {
                let (complete, rest) = runs.split(batch)?;
                if let Some(complete) = complete {
                    sorter.push(keyed(complete, &keys)?).await?;
                    sorter.finish(&sink).await?;
                }
                sorter.push(keyed(rest, &keys)?).await?;
            }
            sorter.finish(&sink).await
        });
        Ok(project(output, (0..outputs.len()).collect()))
    }
}
