//! Grouping. Each stream is aggregated by itself, so below a `Gather` the results are partial.

use std::sync::Arc;

use futures::TryStreamExt;
use sql_planner::{AggregateCall, Expr};
use sql_types::{Budget, Type};

use super::accumulators::{Accumulators, accumulators};
use super::distinct_call::DistinctCall;
use super::groups::{Groups, Runs};
use super::overflow::{Overflow, comparable};
use super::{Execution, Frame, place, positions, project};
use crate::batch::{self, Batch, Batches, Column, Sink, produce};
use crate::error::Result;
use crate::operator::{Aggregate, Tree, operands};

/// The most groups in a batch of the result.
const OUTPUT_ROWS: usize = 4096;

/// The input's columns are the keys, followed by the operands.
struct Spec {
    execution: Arc<Execution>,
    keys: Vec<Type>,
    presorted: usize,
    calls: Vec<AggregateCall>,
    /// The position of each operand of each call. Equal operands share one.
    operands: Vec<Vec<usize>>,
}

struct State {
    groups: Groups,
    /// The keys of each group's first row.
    keys: Vec<Batch>,
    key_bytes: usize,
    accumulators: Vec<Box<dyn Accumulators>>,
    budget: Budget,
    /// Set once it takes no new groups.
    overflow: Option<Overflow>,
}

impl State {
    fn charge(&mut self) -> Result<()> {
        let call_bytes: usize = self.accumulators.iter().map(|call| call.size()).sum();
        let growth = (self.key_bytes + call_bytes).saturating_sub(self.budget.bytes());
        Ok(self.budget.charge_bytes(growth)?)
    }

    async fn spill_calls(&mut self, is_due: fn(&DistinctCall) -> bool) -> Result<()> {
        for call in &mut self.accumulators {
            if let Some(call) = call.as_distinct().filter(|call| is_due(call)) {
                // The call's sort charges the rows again as it takes them.
                let others = self.budget.bytes().saturating_sub(call.size());
                self.budget.resize(others);
                call.spill().await?;
            }
        }
        self.charge()
    }

    async fn merge_spilled_calls(&mut self) -> Result<()> {
        self.spill_calls(DistinctCall::has_spilled).await?;
        for call in &mut self.accumulators {
            if let Some(call) = call.as_distinct().filter(|call| call.has_spilled()) {
                call.merge_spilled().await?;
            }
        }
        Ok(())
    }
}

impl Spec {
    fn state(&self) -> Result<State> {
        let context = &self.execution.context;
        Ok(State {
            groups: Groups::new(self.keys.clone(), self.presorted > 0, context.memory())?,
            keys: Vec::new(),
            key_bytes: 0,
            accumulators: self
                .calls
                .iter()
                .map(|call| accumulators(call, &self.execution))
                .collect(),
            budget: context.memory().budget(),
            overflow: None,
        })
    }

    async fn add(&self, state: &mut State, batch: &Batch) -> Result<()> {
        let keys = batch.project(0..self.keys.len());
        let first_rows = state.groups.assign(&keys.arrays, batch.rows)?;
        if !first_rows.is_empty() {
            let keys = keys.take(&first_rows)?.compact()?;
            state.key_bytes += keys.size();
            state.keys.push(keys);
        }
        for (accumulators, operands) in state.accumulators.iter_mut().zip(&self.operands) {
            self.execution.context.check_interrupt()?;
            accumulators.update(
                &batch.project(operands.iter().copied()),
                &state.groups.ids,
                state.groups.count,
            )?;
        }
        state.charge()?;
        state.spill_calls(DistinctCall::is_full).await
    }

    /// Ends the groups in memory, and then those that have overflowed.
    async fn finish(self: &Arc<Self>, mut state: State, sink: &Sink) -> Result<()> {
        let parts = state.overflow.take().map(Overflow::into_parts);
        state.merge_spilled_calls().await?;
        self.send_groups(state, sink).await?;
        for part in parts.into_iter().flatten() {
            sink.send_all(self.clone().groups(part.read())).await?;
        }
        Ok(())
    }

    async fn send_groups(&self, state: State, sink: &Sink) -> Result<()> {
        let State {
            groups,
            keys,
            mut accumulators,
            budget,
            ..
        } = state;
        // Without keys, there is a result even if there are no rows.
        let keys = if self.keys.is_empty() {
            vec![Batch {
                arrays: Vec::new(),
                rows: 1,
            }]
        } else {
            keys
        };
        drop(groups);
        let mut next = 0;
        for parts in keys.chunks(OUTPUT_ROWS / 64) {
            for mut batch in Batch::concat(parts)?.split(OUTPUT_ROWS, batch::MAX_BYTES) {
                let range = next..next + batch.rows;
                next = range.end;
                for accumulators in &mut accumulators {
                    batch.arrays.push(accumulators.finish(range.clone())?);
                }
                sink.send(batch).await;
            }
        }
        drop(budget);
        Ok(())
    }

    fn groups(self: Arc<Self>, input: Batches) -> Batches {
        let input = self.execution.in_small_batches(input);
        produce(|sink| self.run(input, sink))
    }

    async fn run(self: Arc<Self>, mut input: Batches, sink: Sink) -> Result<()> {
        let mut state = self.state()?;
        let mut runs = Runs::new(self.keys[..self.presorted].iter().copied().enumerate());
        while let Some(mut batch) = input.try_next().await? {
            // Groups that overflow lose their order, so they must all be of one run.
            if let Some(overflow) = &mut state.overflow {
                self.execution.pause().await?;
                let rows = runs.continuing_rows(&batch)?;
                let of_run = batch.slice(0, rows);
                let resident = overflow.divert(&of_run, &of_run.arrays[..self.keys.len()])?;
                self.add(&mut state, &resident).await?;
                if rows == batch.rows {
                    continue;
                }
                batch = batch.slice(rows, batch.rows - rows);
                self.finish(std::mem::replace(&mut state, self.state()?), &sink)
                    .await?;
            }
            let (complete, rest) = runs.split(batch)?;
            if let Some(complete) = complete {
                self.add(&mut state, &complete).await?;
                self.finish(std::mem::replace(&mut state, self.state()?), &sink)
                    .await?;
            }
            self.add(&mut state, &rest).await?;
            self.start_overflow_if_full(&mut state)?;
        }
        self.finish(state, &sink).await
    }

    fn start_overflow_if_full(&self, state: &mut State) -> Result<()> {
        let bytes = state.groups.bytes() + state.budget.bytes();
        let has_groups = !self.keys.is_empty() && state.groups.count > 0;
        if has_groups && self.execution.is_table_full(bytes) {
            let keys = state.keys.iter();
            let keys = keys.map(|batch| comparable(&batch.arrays, &self.keys));
            state.overflow = Some(Overflow::new(&self.execution, &self.keys, keys)?);
        }
        Ok(())
    }
}

impl Frame {
    pub(super) fn aggregate(
        &self,
        aggregate: &Aggregate,
        input: &Tree,
        outputs: &[Column],
    ) -> Result<Vec<Batches>> {
        let Aggregate {
            keys,
            calls,
            presorted,
            is_partial,
        } = aggregate;
        let mut columns: Vec<_> = keys.iter().map(|(id, key)| (*id, key.ty)).collect();
        let mut exprs: Vec<_> = keys.iter().map(|(_, key)| key.clone()).collect();
        let mut spec = Spec {
            execution: self.execution.clone(),
            keys: batch::types(&columns),
            presorted: *presorted,
            calls: Vec::new(),
            operands: Vec::new(),
        };
        for (id, call) in calls.iter().filter(|(id, call)| {
            outputs.iter().any(|(wanted, _)| wanted == id) || operands(call).any(Expr::is_volatile)
        }) {
            let places = operands(call).map(|operand| place(&mut exprs, operand));
            spec.operands.push(places.collect());
            spec.calls.push(call.clone());
            columns.push((*id, call.function.ret));
        }
        let spec = Arc::new(spec);
        let places = positions(outputs, &columns)?;
        let inputs = if columns.is_empty() {
            vec![Box::pin(futures::stream::empty()) as Batches]
        } else {
            self.with_streams(if *is_partial { self.streams } else { 1 })
                .values(input, &exprs)?
        };
        let mut streams: Vec<_> = inputs
            .into_iter()
            .map(|input| project(spec.clone().groups(input), places.clone()))
            .collect();
        Ok(if streams.len() == self.streams {
            streams
        } else {
            super::parallel::share(streams.remove(0), self.streams)
        })
    }
}
