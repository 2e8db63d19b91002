//! The state of an aggregate call with `DISTINCT`, for all groups.
//!
//! Each group has a set of its rows. When the sets are too large, they are emptied into an external
//! sort by group and value. That brings the copies of a row from different sets together.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::SortOptions;
use futures::TryStreamExt;
use sql_executor::Row;
use sql_planner::AggregateCall;
use sql_types::{Budget, Datum, Type, row_size};

use super::Execution;
use super::accumulators::{Accumulators, ordered_result, passing_rows, row_types};
use super::sort::{self, Sorter};
use crate::batch::{self, Batch, Builder, key_array};
use crate::error::Result;
use crate::spill::BLOCK_BYTES;

pub(super) struct DistinctCall {
    execution: Arc<Execution>,
    call: AggregateCall,
    /// Those of the arguments, followed by those of the sort keys.
    types: Vec<Type>,
    /// By group. PostgreSQL also aggregates the rows in ascending order.
    sets: Vec<BTreeSet<Row>>,
    row_bytes: usize,
    /// Has the rows that were in the sets, each followed by its group.
    sorter: Option<Sorter>,
    /// The results of the first groups, once the spilled rows have been merged.
    results: Vec<Datum>,
    results_budget: Budget,
}

impl DistinctCall {
    pub(super) fn new(call: &AggregateCall, execution: &Arc<Execution>) -> Self {
        Self {
            execution: execution.clone(),
            call: call.clone(),
            types: row_types(call),
            sets: Vec::new(),
            row_bytes: 0,
            sorter: None,
            results: Vec::new(),
            results_budget: execution.context.memory().budget(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.execution.is_table_full(self.row_bytes)
    }

    /// Empties the sets into the temporary file. Their memory must no longer be charged, because
    /// the sort charges the rows that it takes.
    pub(super) async fn spill(&mut self) -> Result<()> {
        let mut sorter = self.sorter.take().unwrap_or_else(|| self.new_sorter());
        let mut rows = Vec::new();
        let mut bytes = 0;
        for group in 0..self.sets.len() {
            for mut row in std::mem::take(&mut self.sets[group]) {
                bytes += row_size(&row);
                row.push(Datum::Int(group as i64));
                rows.push(row);
                if bytes >= BLOCK_BYTES {
                    self.execution.pause().await?;
                    sorter.push(self.with_keys(&rows)?).await?;
                    rows.clear();
                    bytes = 0;
                }
            }
        }
        sorter.push(self.with_keys(&rows)?).await?;
        sorter.flush().await?;
        self.row_bytes = 0;
        self.sorter = Some(sorter);
        Ok(())
    }

    /// It orders by group, then as the call asks, and then by the whole row.
    fn new_sorter(&self) -> Sorter {
        let ascending = SortOptions::new(false, false);
        let mut options = vec![ascending];
        options.extend(sort::options(&self.call.order));
        options.extend(self.call.args.iter().map(|_| ascending));
        Sorter::new(&self.execution, options, None)
    }

    fn spilled_types(&self) -> Vec<Type> {
        [&self.types[..], &[Type::Int8]].concat()
    }

    /// Rows end with their group, which is the first key of [`Self::new_sorter`]. Appends the rest.
    fn with_keys(&self, rows: &[Row]) -> Result<Batch> {
        let mut batch = Batch::from_rows(rows, &self.spilled_types());
        let width = self.call.args.len();
        for position in (width..self.types.len()).chain(0..width) {
            let key = key_array(&batch.arrays[position], self.types[position])?;
            batch.arrays.push(key);
        }
        Ok(batch)
    }

    pub(super) fn has_spilled(&self) -> bool {
        self.sorter.is_some()
    }

    /// Computes the results of all groups that have rows. The sets must have been spilled.
    pub(super) async fn merge_spilled(&mut self) -> Result<()> {
        assert_eq!(self.row_bytes, 0);
        let mut sorter = self.sorter.take().expect("it has spilled");
        let mut batches = sorter.take_merged()?;
        let context = self.execution.context.clone();
        let types = self.spilled_types();
        let width = self.call.args.len();
        let mut accumulator = self.call.function.accumulator();
        let mut previous = Row::new();
        while let Some(batch) = batches.try_next().await? {
            self.execution.pause().await?;
            for row in batch.to_rows(&types)? {
                if row == previous {
                    continue;
                }
                // This also ends the groups whose rows were all filtered out.
                while Datum::Int(self.results.len() as i64) < row[self.types.len()] {
                    let next = self.call.function.accumulator();
                    let complete = std::mem::replace(&mut accumulator, next);
                    self.add_result(complete.finish(&*context)?)?;
                }
                accumulator.update(&row[..width], &*context)?;
                previous = row;
            }
            context.memory().check(accumulator.memory_size())?;
        }
        self.add_result(accumulator.finish(&*context)?)
    }

    fn add_result(&mut self, result: Datum) -> Result<()> {
        self.results_budget.charge_bytes(result.memory_size())?;
        self.results.push(result);
        Ok(())
    }

    fn extend(&mut self, count: usize) {
        let count = count.max(self.sets.len());
        self.sets.resize_with(count, BTreeSet::new);
    }
}

impl Accumulators for DistinctCall {
    fn update(&mut self, batch: &Batch, groups: &[usize], count: usize) -> Result<()> {
        self.extend(count);
        let counted = self.row_bytes;
        for (position, group) in passing_rows(&self.call, batch, groups) {
            let row = batch.row(&self.types, position)?;
            let bytes = row_size(&row);
            if self.sets[group].insert(row) {
                self.row_bytes += bytes;
            }
            if self.row_bytes > counted + batch::MAX_BYTES {
                let memory = self.execution.context.memory();
                memory.check(self.row_bytes - counted)?;
            }
        }
        Ok(())
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        assert!(!self.has_spilled(), "the spilled rows must be merged first");
        self.extend(groups.end);
        let mut results = Builder::new(self.call.function.ret, groups.len());
        for group in groups {
            if let Some(result) = self.results.get(group) {
                results.push(result);
                continue;
            }
            let rows = Vec::from_iter(std::mem::take(&mut self.sets[group]));
            results.push(&ordered_result(&self.call, rows, &self.execution.context)?);
        }
        Ok(results.finish())
    }

    fn size(&self) -> usize {
        self.row_bytes + size_of_val(&self.sets[..])
    }

    fn as_distinct(&mut self) -> Option<&mut DistinctCall> {
        Some(self)
    }
}
