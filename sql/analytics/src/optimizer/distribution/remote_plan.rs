//! A plan as the workers run it, and the operators that can be added to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_planner::Expr;
use sql_types::{Datum, Type};

use super::partitioning::Partitioning;
use crate::operator::{Exchange, Kind, Operator, Tree};
use crate::optimizer::build::{operator, streaming};

/// A plan whose results on some workers add up to an unordered whole. On any other worker it has no
/// rows, unless it shuffles.
#[derive(Clone)]
pub(super) struct RemotePlan {
    pub(super) plan: Tree,
    pub(super) workers: BTreeSet<usize>,
    pub(super) partitioning: Option<Partitioning>,
    /// About how many rows it reads on other nodes than the client's.
    pub(super) remote_rows: f64,
    pub(super) exchanges: usize,
}

/// A copy of the top operator of `plan`, over other inputs.
pub(super) fn with_inputs(plan: &Operator, inputs: Vec<Tree>) -> Tree {
    debug_assert_eq!(inputs.len(), plan.inputs.len());
    Arc::new(Operator {
        kind: plan.kind.clone(),
        inputs,
        ..*plan
    })
}

impl RemotePlan {
    /// Runs all of `plan` on one worker.
    pub(super) fn on_worker(worker: usize, plan: &Tree) -> Self {
        Self {
            plan: operator(Kind::OnWorker(worker), vec![plan.clone()], plan.estimate),
            workers: BTreeSet::from([worker]),
            partitioning: None,
            remote_rows: 0.0,
            exchanges: 0,
        }
    }

    /// Runs the top operator of `plan` over these inputs, on the workers of all of them.
    pub(super) fn over(
        plan: &Operator,
        inputs: &[&Self],
        partitioning: Option<Partitioning>,
    ) -> Self {
        let plans = inputs.iter().map(|input| input.plan.clone());
        let workers = inputs.iter().flat_map(|input| &input.workers);
        Self {
            plan: with_inputs(plan, plans.collect()),
            workers: workers.copied().collect(),
            partitioning,
            remote_rows: inputs.iter().map(|input| input.remote_rows).sum(),
            exchanges: inputs.iter().map(|input| input.exchanges).sum(),
        }
    }

    /// `plan` must read the present one, and leave its rows on their workers.
    pub(super) fn extended_to(&self, plan: Tree) -> Self {
        Self {
            plan,
            ..self.clone()
        }
    }

    /// Runs the top operator of `plan` on each worker's rows.
    pub(super) fn followed_by(&self, plan: &Operator) -> Self {
        self.extended_to(with_inputs(plan, vec![self.plan.clone()]))
    }

    /// Keeps the first rows of each worker.
    pub(super) fn limited(&self, rows_per_worker: usize) -> Self {
        let count = i64::try_from(rows_per_worker).unwrap_or(i64::MAX);
        let limit = Kind::Limit(Some(Expr::literal(Datum::Int(count), Type::Int8)), None);
        let rows_max = rows_per_worker as f64 * self.workers.len() as f64;
        let rows = self.plan.estimate.rows.min(rows_max);
        self.extended_to(streaming(limit, self.plan.clone(), rows, 0.0))
    }

    /// Ends a stage, and returns its rows as the next stage receives them.
    pub(super) fn send(&self, exchange: Exchange) -> Self {
        // A broadcast goes to the workers that the other input of its join brings.
        let receivers = match exchange {
            Exchange::Broadcast => BTreeSet::new(),
            Exchange::Collect(_) | Exchange::Shuffle(_) => self.workers.clone(),
        };
        let senders = self.workers.iter().copied().collect();
        let kind = Kind::Exchange(exchange, senders);
        Self {
            plan: operator(kind, vec![self.plan.clone()], self.plan.estimate),
            workers: receivers,
            // A shuffle's hash has nothing to do with the bounds of partitions.
            partitioning: None,
            remote_rows: self.remote_rows,
            exchanges: self.exchanges + 1,
        }
    }

    /// Whether rows with equal values of these keys are on one worker.
    pub(super) fn is_grouped_by(&self, keys: &[&Expr]) -> bool {
        let partitioning = self.partitioning.as_ref();
        self.workers.len() == 1 || partitioning.is_some_and(|by| by.is_determined_by(keys))
    }
}
