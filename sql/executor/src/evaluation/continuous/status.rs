//! What `pg_stat_continuous_views` shows.

use sql_planner::metadata::Oid;
use sql_storage::View;
use sql_types::Result;

use super::{Maintainers, positions};
use crate::evaluation::Context;

/// How far a continuous view is behind the statement's snapshot.
pub struct ViewStatus {
    /// The view.
    pub view: Oid,
    /// Its table.
    pub source: Oid,
    /// The changed rows of the table that it does not reflect. `None` if it must be computed from
    /// the whole table.
    pub pending_rows: Option<usize>,
    /// How long ago it was last known to be current.
    pub lag_micros: i64,
    /// How often its maintainer has computed it from the whole table.
    pub recomputations: u64,
    /// Whether the last attempt to advance it failed.
    pub has_failed: bool,
    /// The cause, which can quote data, if the user owns the view.
    pub error: Option<String>,
}

impl Context {
    /// The status of each populated continuous view.
    pub async fn continuous_views(&self) -> Result<Vec<ViewStatus>> {
        let catalog = self.catalog();
        let mut all = Vec::new();
        for position in positions(self.transaction(), View::Statement).await? {
            let (_, keys) = position
                .changes(catalog, self.transaction(), self.memory().limit() / 8)
                .await?;
            let view = catalog.require(position.view)?;
            let pending_rows = keys.map(|keys| keys.len());
            let current_at =
                Maintainers::current_at(&self.session().instance, catalog.database().oid, view.oid)
                    .unwrap_or(0)
                    .max(position.time);
            let failure = self.failure_at(&position);
            all.push(ViewStatus {
                view: view.oid,
                source: position.source,
                pending_rows,
                lag_micros: if pending_rows == Some(0) {
                    0
                } else {
                    (sql_types::now() - current_at).max(0)
                },
                recomputations: position.recomputations,
                has_failed: failure.is_some(),
                error: failure.filter(|_| self.acts_as(&view.owner)),
            });
        }
        Ok(all)
    }
}
