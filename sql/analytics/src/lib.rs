//! General SQL queries and system catalogs.
//!
//! `rewrite` moves the conditions of a bound plan toward its scans and orders its joins. `lower` then builds DataFusion's join,
//! aggregation, sort, window and recursion operators from it. DataFusion only moves and compares values: they are computed by
//! the planner's evaluator, which has PostgreSQL's semantics.

mod batch;
mod catalog;
mod estimate;
mod explain;
mod lower;
mod pool;
mod rewrite;
mod step;
mod window;

use std::sync::Arc;

use async_trait::async_trait;
use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::prelude::SessionConfig;
use futures::{StreamExt, TryStreamExt};
use sql_executor::{Context, QueryEngine, RowStream};
pub use sql_planner::STACK_SIZE;
use sql_planner::schema::{Oid, Table};
use sql_planner::{Node, Query};
use sql_types::{Datum, Result};

use crate::estimate::Estimates;
use crate::lower::Execution;
use crate::pool::StatementPool;
use crate::step::{Operator, from_datafusion};

/// Runs the queries that the executor's single-table path does not cover.
pub struct Analytics {
    config: SessionConfig,
    runtime: RuntimeEnv,
}

impl Default for Analytics {
    fn default() -> Self {
        Self::new()
    }
}

impl Analytics {
    /// Creates the engine. It never spills to disk.
    pub fn new() -> Self {
        let disk = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
        let runtime =
            RuntimeEnvBuilder::new().with_disk_manager_builder(disk).build().expect("a runtime without a disk needs no resources");
        Self { config: SessionConfig::new().with_batch_size(batch::MAX_ROWS).with_target_partitions(1), runtime }
    }

    async fn plan(&self, query: &Query, context: &Arc<Context>, explain: bool) -> Result<(Operator, Arc<TaskContext>)> {
        let plan = rewrite::simplify(query.plan.clone(), &context.eval());
        let needs_estimates = explain || plan.nodes().any(|node| matches!(node, Node::Join(..)));
        let estimates = if needs_estimates { Estimates::collect(&plan, context).await? } else { Estimates::default() };
        let plan = rewrite::order_joins(plan, &estimates);
        let runtime = RuntimeEnv { memory_pool: Arc::new(StatementPool(context.memory().clone())), ..self.runtime.clone() };
        let (session, scalar, higher_order, aggregate, window) = Default::default();
        let task =
            Arc::new(TaskContext::new(None, session, self.config.clone(), scalar, higher_order, aggregate, window, Arc::new(runtime)));
        let execution = Execution { context: context.clone(), task: task.clone(), estimates: Arc::new(estimates), explain };
        Ok((execution.lower_query(&plan, &query.columns).map_err(|error| from_datafusion(&error, context))?, task))
    }
}

fn run(operator: &Operator, task: &Arc<TaskContext>, context: &Arc<Context>) -> RowStream {
    let (context, columns) = (context.clone(), operator.columns.clone());
    let rows = step::start(&operator.exec, task).map(move |batch| batch::to_rows(&batch?, &columns));
    rows.map_err(move |error| from_datafusion(&error, &context)).boxed()
}

#[async_trait]
impl QueryEngine for Analytics {
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream> {
        let (operator, task) = self.plan(query, context, false).await?;
        Ok(run(&operator, &task, context))
    }

    async fn explain(&self, query: &Query, context: &Arc<Context>, analyze: bool, _verbose: bool) -> Result<Vec<String>> {
        let (operator, task) = self.plan(query, context, true).await?;
        if analyze {
            run(&operator, &task, context).try_for_each(|_| async { Ok(()) }).await?;
        }
        Ok(operator.profile.lines(analyze))
    }

    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        catalog::table(schema, name)
    }

    fn system_table_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        catalog::table_by_oid(oid)
    }

    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum> {
        catalog::call(name, args, context)
    }
}
