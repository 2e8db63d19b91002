//! Chooses the cheapest operators for a logical plan.
//!
//! [`optimize`] takes four steps:
//!
//! 1. `rewrite` simplifies the plan.
//! 2. `estimates` reads the statistics of its tables.
//! 3. `search` goes through the plan top-down. A [`Goal`] states what the operator above can make
//!    use of: an order, an early end, or a restriction to some keys. Each node passes it on as far
//!    as its meaning allows, so that a scan can meet it with an index.
//! 4. `distribution` moves parts of the chosen plan to other nodes, if the tables are there.
//!
//! The search does no I/O. It has a module for each family of operators: `access`, `join_order`,
//! `join_method`, `grouping`, `windows`, `sorting` and `sets`. Among plans of equal cost the first
//! wins, so equal statistics give equal plans. `tests/queries/files/plan_*.test` has examples.

mod access;
mod build;
mod cost;
mod distribution;
mod estimates;
mod feedback;
mod goal;
mod grouping;
mod input_set;
mod join_graph;
mod join_method;
mod join_order;
mod partial_aggregate;
mod relation;
mod search;
mod sets;
mod sorting;
mod windows;

use futures::future::BoxFuture;
use sql_planner::Plan;

use self::distribution::{Distributor, Locations};
use self::estimates::Estimates;
pub(crate) use self::feedback::Feedback;
use self::goal::{Goal, UNKNOWN_FRACTION};
use self::search::Optimizer;
use crate::error::Result;
use crate::operator::Tree;
use crate::rewrite;
use crate::run::Execution;

/// Identifies a node of the plan that is being optimized. That plan is borrowed throughout, so its
/// nodes keep their addresses.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct NodeId(usize);

impl NodeId {
    fn of(plan: &Plan) -> Self {
        Self(std::ptr::from_ref(plan).addr())
    }
}

pub(crate) async fn optimize(plan: &Plan, execution: &Execution) -> Result<Tree> {
    optimize_at(plan, execution, 0).await
}

/// `depth` counts the enclosing queries. They optimize a materialized `WITH` query only to learn
/// its size.
fn optimize_at<'a>(
    plan: &'a Plan,
    execution: &'a Execution,
    depth: usize,
) -> BoxFuture<'a, Result<Tree>> {
    Box::pin(async move {
        let context = &*execution.context;
        let plan = rewrite::simplify(plan.clone(), context, execution.tuning.decorrelation);
        let estimates = Estimates::collect(&plan, execution, depth).await?;
        let locations = if depth == 0 {
            Locations::find(&estimates, execution).await?
        } else {
            None
        };

        // The client of a cursor wants its first rows soon, and may never fetch the rest.
        let goal = if context.is_suspendable() {
            Goal::first_rows(UNKNOWN_FRACTION)
        } else {
            Goal::ALL_ROWS
        };
        let optimizer = Optimizer::new(execution, &estimates);
        let best = optimizer.best_plan(&plan, &goal)?;
        Ok(match &locations {
            Some(locations) => Distributor::new(&optimizer, locations).distribute(&best),
            None => best,
        })
    })
}
