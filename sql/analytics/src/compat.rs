//! The released interface of the engine, for a program that calls it or wraps it in its own.

use std::sync::Arc;

use async_trait::async_trait;
use sql_executor::{Context, QueryEngine, RowStream, internal};
use sql_planner::Query;
use sql_planner::schema::Table;
use sql_types::compat::{Released, all_to_internal};
use sql_types::{Datum, Result};

use crate::Analytics;

#[async_trait]
impl QueryEngine for Analytics {
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream> {
        let query = query.to_internal();
        let batches = internal::QueryEngine::query(self, &query, &context.internal).await?;
        Ok(sql_executor::stream_from_internal(batches))
    }

    async fn explain(
        &self,
        query: &Query,
        context: &Arc<Context>,
        analyze: bool,
        verbose: bool,
    ) -> Result<Vec<String>> {
        let query = query.to_internal();
        internal::QueryEngine::explain(self, &query, &context.internal, analyze, verbose).await
    }

    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        Released::from_internal(&internal::QueryEngine::system_table(self, schema, name))
    }

    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum> {
        let args = all_to_internal(args);
        let value = internal::QueryEngine::call(self, name, &args, &context.internal)?;
        Ok(Datum::from_internal(&value))
    }

    fn internal_engine(self: Arc<Self>) -> Option<Arc<dyn internal::QueryEngine>> {
        Some(self)
    }
}
