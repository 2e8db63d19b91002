//! The query engine's view of a table.

use std::sync::Arc;

use futures::StreamExt;
use sql_planner::Expr;
use sql_planner::schema::Table;
use sql_storage::View;
use sql_types::Result;

use crate::access::{AccessPath, Keys, column_in};
use crate::scan::{Cursor, project};
use crate::{Context, Row, RowStream};

/// How many key ranges an estimate counts.
const SAMPLED_RANGES: usize = 4;

/// A filtered, projected read of a table, for the query engine.
pub struct Scan {
    path: Arc<AccessPath>,
    columns: Vec<usize>,
}

impl Scan {
    /// Chooses an index for `filter`, which is applied exactly. The rows consist of `columns`.
    pub fn new(context: &Context, table: Arc<Table>, filter: Option<Expr>, columns: Vec<usize>) -> Result<Self> {
        Ok(Self { path: Arc::new(AccessPath::new(context.planning_catalog().rules(table.oid)?, filter, columns.iter().copied())), columns })
    }

    /// Reads at most `limit` rows in the statement's snapshot.
    pub fn stream(self: &Arc<Self>, context: &Arc<Context>, limit: Option<usize>) -> RowStream {
        let cursor = Cursor::new(self.path.clone(), View::Statement, limit);
        let state = (self.clone(), context.clone(), cursor, limit.unwrap_or(usize::MAX));
        let batches = futures::stream::try_unfold(state, |(scan, context, mut cursor, remaining)| async move {
            let Some(rows) = (if remaining > 0 { cursor.next(&context).await? } else { None }) else { return Ok(None) };
            let rows: Vec<Row> = rows.iter().take(remaining).map(|row| project(row, &scan.columns)).collect();
            let remaining = remaining - rows.len();
            Ok(Some((rows, (scan, context, cursor, remaining))))
        });
        batches.boxed()
    }

    /// The scan's line in `EXPLAIN`.
    pub fn describe(&self) -> String {
        self.path.describe()
    }

    /// Counts the committed keys in range, and applies statistics for the rest of the filter.
    pub async fn estimated_rows(&self, context: &Context) -> Result<u64> {
        if self.path.rules.partitions.is_some() {
            let mut rows = 0;
            for path in self.path.partitions(context).await? {
                rows += Box::pin(Self { path, columns: Vec::new() }.estimated_rows(context)).await?;
            }
            return Ok(rows.max(1));
        }
        let keys = match self.path.keys(context).await? {
            Keys::Points(keys) => keys.len() as f64,
            Keys::Ranges { ranges, .. } => {
                let sample = &ranges[..ranges.len().min(SAMPLED_RANGES)];
                let mut count = 0;
                for range in sample {
                    count += context.session().database.store.count(range).await?;
                }
                count as f64 * ranges.len() as f64 / sample.len().max(1) as f64
            }
        };
        Ok((keys * self.path.residual_selectivity()).max(1.0) as u64)
    }

    /// Whether an index would serve additional equalities on `columns`.
    pub fn supports_lookup(&self, columns: &[usize]) -> bool {
        let conditions = columns.iter().map(|position| column_in(self.path.table(), *position, Vec::new())).chain(self.path.filter.clone());
        AccessPath::new(self.path.rules.clone(), Some(Expr::and(conditions.collect::<Vec<_>>())), []).searches_any(columns)
    }
}
