//! Finds a few rows through an index and locks them in the same request. That is the usual case of
//! [`super::rows`], in which they are free and unchanged, so there is nothing to recheck.

use std::sync::Arc;

use sql_storage::{LockMode, Search, Transaction};
use sql_types::Result;

use crate::evaluation::Context;
use crate::evaluation::explain::Stage;
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::query::access::{AccessPath, Keys};
use crate::foundation::Row;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;

impl AccessPath {
    /// Locks all rows of the path, or the first `limit`. Returns `None` if the caller must scan and
    /// call [`super::rows::lock_and_recheck`] instead, perhaps with some of those rows locked.
    pub(crate) async fn find_and_lock(
        self: &Arc<Self>,
        context: &Context,
        mode: LockMode,
        limit: Option<usize>,
        uses: ColumnUse<'_>,
    ) -> Result<Option<Vec<Row>>> {
        // Every row that the index yields gets locked, so no filter may reject one. The parts of a
        // compound statement leave out each other's rows.
        let is_possible = self.has_plain_entries()
            && self.residual.is_none()
            && context.compound.get().is_none()
            && context.fetcher().is_none()
            && !self.filter.iter().any(|filter| filter.needs_io());
        if !is_possible {
            return Ok(None);
        }
        let keys = self.keys(context).await?;
        let search = match &keys {
            Keys::Points(keys) if limit.is_none_or(|limit| keys.len() <= limit) => {
                Search::Keys(keys)
            }
            Keys::Ranges {
                ranges,
                exact: true,
            } if let [range] = &ranges[..] => Search::Range {
                range,
                reverse: self.is_backward(),
                limit: limit.unwrap_or(Transaction::FOUND_KEYS_MAX),
            },
            _ => return Ok(None),
        };
        let table = self.table();
        let row_table = self.is_secondary().then_some(table.storage);
        let finding = context.transaction().find(search, row_table, Some(mode));
        let Some(found) = finding.await? else {
            return Ok(None);
        };
        let is_enough = found.rest.is_none() || limit == Some(found.entries.len());
        let Some(rows) = found.rows.filter(|_| is_enough) else {
            return Ok(None);
        };

        let bytes: usize = rows.iter().map(|(_, value)| value.len()).sum();
        if bytes > SHORT_READ_BYTES {
            leave_io_thread().await;
        }
        context.count_rows(&**self, Stage::Scan, rows.len());
        let mut decoded = Vec::with_capacity(rows.len());
        for (key, value) in &rows {
            decoded.extend(
                context
                    .decode_locked_row(table, table, (key, value), uses)
                    .await?,
            );
        }
        Ok(Some(decoded))
    }
}
