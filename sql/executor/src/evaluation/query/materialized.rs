//! The relations that a query can read several times without computing them again: materialized
//! `WITH` queries, and transition tables that have spilled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sql_planner::Subquery;
use sql_types::{Datum, Result};

use super::QueryPlan;
use crate::evaluation::row_store::{RowStore, read_batches};
use crate::evaluation::statement_state::Transitions;
use crate::evaluation::{Context, Rows};
use crate::foundation::{RowStream, lock};

/// The results of a statement's uncorrelated `WITH` queries, by the address of the subquery.
#[derive(Default)]
pub(crate) struct SharedResults(Mutex<BTreeMap<usize, SharedResult>>);

struct SharedResult {
    /// Keeps its address from being reused.
    _subquery: Arc<Subquery>,
    rows: Arc<RowStore>,
}

impl SharedResults {
    fn get(&self, subquery: &Arc<Subquery>) -> Option<Arc<RowStore>> {
        let results = lock(&self.0);
        let result = results.get(&Arc::as_ptr(subquery).addr())?;
        Some(result.rows.clone())
    }
}

impl Context {
    /// The rows of a shared relation for these outer values. `None` if it is correlated and has no
    /// side effects, so that it is evaluated like any other subquery.
    pub async fn shared_rows(
        &self,
        subquery: &Arc<Subquery>,
        outer: &[Datum],
    ) -> Result<Option<RowStream>> {
        if let Some(name) = subquery.transition_table() {
            let (tables, side) = self.transition_table(name)?;
            let ty = subquery.query.columns[0].ty;
            return Ok(Some(read_batches(move |position| {
                let rows = lock(&tables)[side].rows.rows_from(position)?;
                Ok(rows.into_iter().map(|row| vec![ty.compose(row)]).collect())
            })));
        }
        if let Some(rows) = self.rows_on_demand(subquery, outer) {
            return Ok(Some(rows));
        } else if !outer.is_empty() {
            return Ok(None);
        } else if let Some(rows) = self.shared_results.get(subquery) {
            return Ok(Some(rows.read()));
        }
        self.check_interrupt()?;
        let plan = QueryPlan::new(self.catalog(), &subquery.query)?;
        let rows = self.share_result(subquery, plan.run(self).await?).await?;
        Ok(Some(rows.read()))
    }

    /// The number of rows of a shared relation that has been computed.
    pub fn shared_row_count(&self, subquery: &Arc<Subquery>) -> Option<usize> {
        let Some(name) = subquery.transition_table() else {
            return self.shared_results.get(subquery).map(|rows| rows.len());
        };
        let (tables, side) = self.transition_table(name).ok()?;
        Some(lock(&tables)[side].rows.len())
    }

    /// Makes `rows` the result of a `WITH` query. If two readers have computed it at once, both get
    /// the first result.
    pub(crate) async fn share_result(
        &self,
        subquery: &Arc<Subquery>,
        rows: Rows,
    ) -> Result<Arc<RowStore>> {
        let mut store = RowStore::new(self);
        store.append(rows, self).await?;
        let mut results = lock(&self.shared_results.0);
        let first = results
            .entry(Arc::as_ptr(subquery).addr())
            .or_insert_with(|| SharedResult {
                _subquery: subquery.clone(),
                rows: Arc::new(store),
            });
        Ok(first.rows.clone())
    }

    /// The tables of the running trigger, and the position of the one with this name.
    fn transition_table(&self, name: &str) -> Result<(Transitions, usize)> {
        let found = self.scope.trigger_call.as_ref().and_then(|call| {
            let mut names = call.trigger.trigger()?.transition_tables.iter();
            let side = names.position(|own| own.as_deref() == Some(name))?;
            Some((call.transitions.clone()?, side))
        });
        found.ok_or_else(|| error!(UNDEFINED_TABLE, "relation \"{name}\" does not exist"))
    }
}
