//! The interface of `sql/analytics`, which runs the queries that this crate does not.

use std::sync::Arc;

use async_trait::async_trait;
use sql_planner::Query;
use sql_planner::metadata::{Oid, Table};
use sql_types::{Datum, Result};

use crate::evaluation::Context;
use crate::evaluation::explain::{PlanNode, PlanReport};
use crate::foundation::RowStream;

/// Runs the queries that involve more than one table scan, and provides the system catalogs.
#[async_trait]
pub trait QueryEngine: Send + Sync {
    /// Starts a query.
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream>;

    /// The plan of a query, which is not run.
    async fn describe(&self, query: &Query, context: &Arc<Context>) -> Result<PlanNode>;

    /// Like [`Self::query`], and measures the operators.
    async fn measure(
        &self,
        query: &Query,
        context: &Arc<Context>,
    ) -> Result<(RowStream, PlanReport)>;

    /// Looks up a table of `pg_catalog` or `information_schema`.
    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>>;

    /// Looks up a system table that a stored view refers to.
    fn system_table_by_oid(&self, oid: Oid) -> Option<Arc<Table>>;

    /// All tables of one of those schemas.
    fn system_tables(&self, schema: &str) -> Vec<Arc<Table>>;

    /// Evaluates a function that reads the catalog.
    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum>;
}
