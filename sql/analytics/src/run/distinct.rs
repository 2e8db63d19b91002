//! `DISTINCT`: the first of the rows with equal keys, in the order of the input.
//!
//! Rows that [overflow](super::overflow) are numbered, so that the results of all parts can be
//! merged into that order again.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::SortOptions;
use futures::TryStreamExt;
use sql_planner::Expr;
use sql_types::Type;

use super::groups::Groups;
use super::overflow::Overflow;
use super::{Execution, Frame, place, project, references, sort};
use crate::batch::{self, Batch, Batches, Column, Sink, produce};
use crate::error::Result;
use crate::operator::Tree;
use crate::spill::Run;

/// The input's columns are those of the result, followed by the keys that are not among them.
struct Spec {
    execution: Arc<Execution>,
    /// The number of columns in the result.
    width: usize,
    /// The number of columns in the input, without the row's number.
    input_width: usize,
    keys: Vec<Type>,
    key_positions: Vec<usize>,
}

impl Frame {
    pub(super) fn distinct(
        &self,
        input: &Tree,
        keys: &[Expr],
        outputs: &[Column],
    ) -> Result<Batches> {
        let mut exprs = references(outputs);
        let key_positions = keys.iter().map(|key| place(&mut exprs, key)).collect();
        let input = self.stream(input, &exprs)?;
        let spec = Arc::new(Spec {
            execution: self.execution.clone(),
            width: outputs.len(),
            input_width: exprs.len(),
            keys: keys.iter().map(|key| key.ty).collect(),
            key_positions,
        });
        Ok(spec.first_rows(input, false))
    }
}

impl Spec {
    /// If the input `is_numbered`, it and the result have a last column with the row's number.
    fn first_rows(self: Arc<Self>, input: Batches, is_numbered: bool) -> Batches {
        let input = self.execution.in_small_batches(input);
        produce(move |sink| self.run(input, is_numbered, sink))
    }

    async fn run(self: Arc<Self>, mut input: Batches, is_numbered: bool, sink: Sink) -> Result<()> {
        let mut seen = Groups::new(self.keys.clone(), true, self.execution.context.memory())?;
        while self.keys.is_empty() || !self.execution.is_table_full(seen.bytes()) || seen.count == 0
        {
            let Some(batch) = input.try_next().await? else {
                return Ok(());
            };
            sink.send(self.new_rows(&mut seen, &batch)?).await;
        }

        let merged = self
            .clone()
            .finish_in_parts(seen, input, is_numbered)
            .await?;
        let columns = 0..self.width + usize::from(is_numbered);
        sink.send_all(project(merged, columns.collect())).await
    }

    /// Returns numbered rows.
    async fn finish_in_parts(
        self: Arc<Self>,
        mut seen: Groups,
        mut input: Batches,
        is_numbered: bool,
    ) -> Result<Batches> {
        let file = self.execution.spill_file()?;
        let mut overflow = Overflow::new(&self.execution, &self.keys, [seen.copy_keys()])?;
        // The groups that only share a hash with an earlier one.
        let mut collisions = Run::new(&file);
        let mut schema = None;
        let mut next_number = 0;
        while let Some(mut batch) = input.try_next().await? {
            self.execution.pause().await?;
            if !is_numbered {
                let numbers = next_number..next_number + batch.rows as i64;
                next_number = numbers.end;
                let numbers = Int64Array::from_iter_values(numbers);
                batch.arrays.push(Arc::new(numbers));
            }
            let resident = overflow.divert(&batch, &self.keys_of(&batch))?;
            let new_rows = self.new_rows(&mut seen, &resident)?;
            schema.get_or_insert_with(|| new_rows.schema());
            collisions.push(new_rows)?;
        }
        drop(seen);
        let Some(schema) = schema else {
            return Ok(collisions.read());
        };

        let mut results = vec![collisions.read()];
        for part in overflow.into_parts() {
            let mut result = Run::new(&file);
            let mut rows = self.clone().first_rows(part.read(), true);
            while let Some(batch) = rows.try_next().await? {
                self.execution.pause().await?;
                result.push(batch)?;
            }
            results.push(result.read());
        }
        sort::merge(results, schema, &[SortOptions::default()], batch::MAX_ROWS)
    }

    fn keys_of(&self, batch: &Batch) -> Vec<ArrayRef> {
        batch.project(self.key_positions.iter().copied()).arrays
    }

    /// The rows whose keys have not been seen, without the columns that are only keys.
    fn new_rows(&self, seen: &mut Groups, batch: &Batch) -> Result<Batch> {
        let new_rows = seen.assign(&self.keys_of(batch), batch.rows)?;
        let others = (0..self.width).chain(self.input_width..batch.arrays.len());
        batch.project(others).take(&new_rows)
    }
}
