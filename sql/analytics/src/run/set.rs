//! `UNION ALL` and recursive queries.

use futures::{StreamExt, TryStreamExt, stream};
use sql_planner::Expr;

use super::groups::Groups;
use super::{Frame, project};
use crate::batch::{self, Batches, produce};
use crate::error::{Failure, Result};
use crate::operator::{Kind, Tree};

impl Frame {
    pub(super) fn append(
        &self,
        inputs: &[Tree],
        sides: &[Vec<Expr>],
        positions: Vec<usize>,
    ) -> Result<Vec<Batches>> {
        let mut outputs = Vec::from_iter((0..self.streams).map(|_| Vec::new()));
        for (input, side) in inputs.iter().zip(sides) {
            let is_needed =
                |position: &usize| positions.contains(position) || side[*position].is_volatile();
            let computed: Vec<_> = (0..side.len()).filter(is_needed).collect();
            let streams = self.values(
                input,
                &Vec::from_iter(computed.iter().map(|position| side[*position].clone())),
            )?;
            let places = Vec::from_iter(
                positions
                    .iter()
                    .map(|position| computed.partition_point(|own| own < position)),
            );
            outputs
                .iter_mut()
                .zip(streams)
                .for_each(|(output, values)| output.push(project(values, places.clone())));
        }
        Ok(outputs
            .into_iter()
            .map(|parts| stream::iter(parts).flatten().boxed())
            .collect())
    }

    pub(super) fn recursion(&self, operator: &Tree) -> Batches {
        let frame = self.clone();
        let operator = operator.clone();
        produce(|sink| async move {
            let Kind::Recursion(id, all, columns, sides) = &operator.kind else {
                return Err(Failure::internal("not a recursion"));
            };
            let memory = frame.execution.context.memory();
            let mut seen = if *all {
                None
            } else {
                Some(Groups::new(batch::types(columns), true, memory)?)
            };
            let mut input = frame.stream(&operator.inputs[0], &sides[0])?;
            let mut _previous = memory.budget();
            loop {
                let mut found = Vec::new();
                let mut budget = memory.budget();
                while let Some(mut batch) = input.try_next().await? {
                    if let Some(seen) = &mut seen {
                        batch = batch.take(&seen.assign(&batch.arrays, batch.rows)?)?;
                    }
                    budget.charge_bytes(batch.size())?;
                    found.extend((batch.rows > 0).then(|| batch.compact()).transpose()?);
                    sink.send(batch).await;
                }
                if found.is_empty() {
                    return Ok(());
                }
                let mut next = frame.clone();
                next.work_tables.push((*id, found.into()));
                input = next.stream(&operator.inputs[1], &sides[1])?;
                _previous = budget;
            }
        })
    }
}
