//! Reports the columnar scans and hash joins that read many rows of a table to use few, for index
//! advice.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures::{StreamExt, TryStreamExt};
use sql_executor::Context;
use sql_planner::metadata::Table;
use sql_planner::{Expr, ExprKind, JoinKind};
use sql_types::Datum;

use super::is_listed;
use crate::batch::Batches;
use crate::operator::{Join, Kind, TableRead, Tree};

/// What the rows of a stream count as.
#[derive(Clone, Copy)]
pub(super) enum Count {
    Read,
    Returned,
    /// The rows of a join's other input, each of which would be looked up in an index.
    Sought,
}

/// The row counts of one read of a table. They are reported when its last stream is dropped.
pub(super) struct ScanCounts {
    context: Arc<Context>,
    table: Arc<Table>,
    filter: Expr,
    counts: [AtomicUsize; 3],
}

impl ScanCounts {
    pub(super) fn of_scan(context: &Arc<Context>, read: &TableRead) -> Option<Arc<Self>> {
        Some(Self::new(context, read, read.filter.clone()?))
    }

    /// For an input of a hash join that is a scan, and whose unmatched rows the join does not
    /// return.
    pub(super) fn of_join(
        context: &Arc<Context>,
        join: &Join,
        inputs: &[Tree],
        side: usize,
    ) -> Option<Arc<Self>> {
        let Kind::Scan(read) = &inputs[side].kind else {
            return None;
        };
        let needs_all = join.kind == JoinKind::Full
            || (side == 0 && matches!(join.kind, JoinKind::Left | JoinKind::Anti));
        let condition = |key: &Expr| {
            let mut key = key.clone();
            key.substitute(&|id, ty| Some(Expr::column(id.checked_sub(read.scan.first)?, ty)));
            is_listed(&key, ExprKind::Literal(Datum::Null))
        };
        let keys = Some(&join.keys[side]).filter(|keys| !needs_all && !keys.is_empty())?;
        Some(Self::new(
            context,
            read,
            Expr::and(keys.iter().map(condition).collect()),
        ))
    }

    fn new(context: &Arc<Context>, read: &TableRead, filter: Expr) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: read.scan.table.clone(),
            filter,
            counts: Default::default(),
        })
    }
}

impl Drop for ScanCounts {
    fn drop(&mut self) {
        let [read, returned, sought] = self
            .counts
            .each_ref()
            .map(|count| count.load(Relaxed) as u64);
        self.context
            .record_scan(&self.table, Some(&self.filter), read, returned.max(sought));
    }
}

pub(super) fn count(
    batches: Batches,
    scan_counts: &Option<Arc<ScanCounts>>,
    kind: Count,
) -> Batches {
    match scan_counts.clone() {
        Some(scan_counts) => batches
            .inspect_ok(move |batch| {
                _ = scan_counts.counts[kind as usize].fetch_add(batch.rows, Relaxed)
            })
            .boxed(),
        None => batches,
    }
}
