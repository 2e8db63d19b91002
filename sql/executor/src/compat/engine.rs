//! The released interface of a query engine, and the scans through which one reads tables.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use sql_planner::internal::Query as InternalQuery;
use sql_planner::schema::Table;
use sql_planner::{Expr, Query, metadata};
use sql_types::compat::{Released, all_from_internal};
use sql_types::internal::Datum as InternalDatum;
use sql_types::{Datum, Result};

use super::context::Context;
use super::{RowStream, stream_from_internal};
use crate::internal;

/// Runs the queries that involve more than one table scan, and provides the system catalogs.
#[async_trait]
pub trait QueryEngine: Send + Sync {
    /// Starts a query.
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream>;

    /// Describes the plan of a query, after running it if `analyze` is set.
    async fn explain(
        &self,
        query: &Query,
        context: &Arc<Context>,
        analyze: bool,
        verbose: bool,
    ) -> Result<Vec<String>>;

    /// Looks up a table of `pg_catalog` or `information_schema`.
    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>>;

    /// Evaluates a function that reads the catalog.
    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum>;

    /// The server's own engine, if this is one. It needs no conversions.
    #[doc(hidden)]
    fn internal_engine(self: Arc<Self>) -> Option<Arc<dyn internal::QueryEngine>> {
        None
    }
}

/// A program's engine as an internal one.
pub(super) struct EngineAdapter(pub(super) Arc<dyn QueryEngine>);

#[async_trait]
impl internal::QueryEngine for EngineAdapter {
    async fn query(
        &self,
        query: &InternalQuery,
        context: &Arc<internal::Context>,
    ) -> Result<internal::RowStream> {
        // A program's engine finds the results of `WITH` queries in the cache of subqueries.
        for (subquery, store) in context.shared_results.export() {
            let rows = internal::Rows::Stream(store.read())
                .collect(context)
                .await?;
            context.subqueries.set_result(&subquery, rows)?;
        }
        let query = Query::from_internal(query);
        let batches = self.0.query(&query, &Context::new(context.clone())).await?;
        Ok(batches.map_ok(|rows| rows.to_internal()).boxed())
    }

    async fn explain(
        &self,
        query: &InternalQuery,
        context: &Arc<internal::Context>,
        analyze: bool,
        verbose: bool,
    ) -> Result<Vec<String>> {
        let query = Query::from_internal(query);
        let context = Context::new(context.clone());
        self.0.explain(&query, &context, analyze, verbose).await
    }

    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<metadata::Table>> {
        self.0.system_table(schema, name).to_internal()
    }

    fn call(
        &self,
        name: &str,
        args: &[InternalDatum],
        context: &internal::Context,
    ) -> Result<InternalDatum> {
        let context = Context::new(context.shared());
        let value = self.0.call(name, &all_from_internal(args), &context)?;
        Ok(value.to_internal())
    }
}

/// A filtered, projected read of a table, for the query engine.
pub struct Scan(Arc<internal::Scan>);

impl Scan {
    /// Chooses an access path. `filter` reads the table's row, and `columns` are positions in it.
    pub fn new(
        context: &Context,
        table: Arc<Table>,
        filter: Option<Expr>,
        columns: Vec<usize>,
    ) -> Result<Self> {
        let table = table.to_internal();
        let scan = internal::Scan::new(&context.internal, table, filter.to_internal(), columns)?;
        Ok(Self(Arc::new(scan)))
    }

    /// Reads at most `limit` rows in the statement's snapshot.
    pub fn stream(self: &Arc<Self>, context: &Arc<Context>, limit: Option<usize>) -> RowStream {
        stream_from_internal(self.0.stream(&context.internal, limit))
    }

    /// The scan's line in `EXPLAIN`.
    pub fn describe(&self) -> String {
        self.0.describe()
    }

    /// Counts the committed keys in range, and applies statistics for the rest of the filter.
    pub async fn estimated_rows(&self, context: &Context) -> Result<u64> {
        self.0.estimated_rows(&context.internal).await
    }

    /// Whether an index would serve additional equalities on `columns`.
    pub fn supports_lookup(&self, columns: &[usize]) -> bool {
        self.0.supports_lookup(columns)
    }
}
