//! General SQL queries and system catalogs.
//!
//! `rewrite` turns subqueries into joins and moves conditions toward the scans. `optimizer` then
//! chooses `operator`s by cost, and `run` executes them on batches of Arrow arrays, with
//! DataFusion's hash tables and merges. Values are computed by the kernels in `vector` or by the
//! planner's evaluator, which has PostgreSQL's semantics.

mod batch;
mod cache;
mod catalog;
mod codec;
mod distributed;
mod error;
mod explain;
mod operator;
mod optimizer;
mod rewrite;
mod run;
mod spill;
mod tuning;
mod vector;
mod window;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, Instance, PlanNode, PlanReport, QueryEngine, RowStream};
use sql_planner::metadata::{Oid, Table, TableKind};
use sql_planner::{OutputColumn, Query};
use sql_types::{Datum, Result};
use tokio::sync::Semaphore;

use crate::cache::ColumnCache;
pub use crate::distributed::QUERY_TASKS_MAX;
use crate::operator::Tree;
use crate::optimizer::Feedback;
use crate::run::Execution;

/// Runs the queries that the executor's single-table path does not cover.
pub struct Analytics(Arc<Resources>);

/// What the queries of a process share.
struct Resources {
    cache: Arc<ColumnCache>,
    feedback: Feedback,
    /// The threads that queries may use in addition to their own, and those of them that are free.
    worker_count: usize,
    workers: Arc<Semaphore>,
    network: distributed::Network,
}

/// Locks a mutex whose data stays usable if another session panicked.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_system(table: &Table) -> bool {
    matches!(table.kind, TableKind::System)
}

impl Default for Analytics {
    fn default() -> Self {
        Self::new()
    }
}

impl Analytics {
    /// Creates the engine.
    pub fn new() -> Self {
        let worker_count =
            std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
        Self(Arc::new(Resources {
            cache: Arc::new(ColumnCache::new()),
            feedback: Feedback::default(),
            worker_count,
            workers: Arc::new(Semaphore::new(worker_count)),
            network: distributed::Network::default(),
        }))
    }

    /// Begins to run parts of other nodes' queries.
    pub fn start_worker(&self, instance: &Arc<Instance>) -> std::io::Result<()> {
        distributed::serve(instance.clone(), self.0.clone())
    }

    /// The worker's tasks, the bytes that they have sent, and the distributed queries that ran in
    /// this process instead.
    pub fn metrics(&self) -> [u64; 3] {
        self.0.network.metrics()
    }

    async fn plan(
        &self,
        query: &Query,
        context: &Arc<Context>,
        is_measured: bool,
    ) -> Result<(Tree, Arc<Execution>)> {
        sql_executor::leave_io_thread().await;
        let execution = Arc::new(Execution::new(context.clone(), self.0.clone(), is_measured));
        let mut plan = optimizer::optimize(&query.plan, &execution).await?;
        if execution.tuning.round_trip {
            plan = codec::round_trip(&plan, &**context)?;
        }
        Ok((plan, execution))
    }
}

fn run(query: &Query, plan: &Tree, execution: &Arc<Execution>) -> Result<RowStream> {
    let types = Vec::from_iter(query.columns.iter().map(|column| column.ty));
    let memory = execution.context.memory().clone();
    let batches = execution.run(
        plan,
        &Vec::from_iter(query.columns.iter().map(OutputColumn::reference)),
    )?;
    let pieces = batches
        .map_ok(|batch| stream::iter(batch.split(batch::MAX_ROWS, batch::MAX_BYTES).map(Ok)));
    let rows = pieces
        .try_flatten()
        .map(move |batch: error::Result<batch::Batch>| {
            let batch = batch?;
            memory.check(batch.size())?;
            Ok(batch.to_rows(&types)?)
        });
    Ok(rows.boxed())
}

fn report(query: &Query, plan: Tree, execution: Arc<Execution>) -> PlanReport {
    let outputs = query
        .columns
        .iter()
        .map(|column| (column.id, column.ty))
        .collect();
    Box::new(move || Ok(explain::explain(&plan, outputs, &execution)?))
}

#[async_trait]
impl QueryEngine for Analytics {
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream> {
        let (plan, execution) = self.plan(query, context, false).await?;
        run(query, &plan, &execution)
    }

    async fn describe(&self, query: &Query, context: &Arc<Context>) -> Result<PlanNode> {
        let (plan, execution) = self.plan(query, context, false).await?;
        report(query, plan, execution)()
    }

    async fn measure(
        &self,
        query: &Query,
        context: &Arc<Context>,
    ) -> Result<(RowStream, PlanReport)> {
        let (plan, execution) = self.plan(query, context, true).await?;
        Ok((
            run(query, &plan, &execution)?,
            report(query, plan, execution),
        ))
    }

    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        catalog::table(schema, name)
    }

    fn system_table_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        catalog::table_by_oid(oid)
    }

    fn system_tables(&self, schema: &str) -> Vec<Arc<Table>> {
        catalog::tables_in(schema)
    }

    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum> {
        catalog::call(name, args, context)
    }
}
