//! Reads the partitions of a table, one after another or merged in the order of their path. A
//! partition gets no request until its rows are needed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use sql_planner::{Expr, ExprKind};
use sql_storage::View;
use sql_types::{Budget, Result, sort_interruptibly};

use super::{Cursor, PARALLEL_RANGES};
use crate::catalog::partitions::convert;
use crate::evaluation::Context;
use crate::evaluation::explain::Stage;
use crate::evaluation::query::access::AccessPath;
use crate::evaluation::query::select::compare;
use crate::foundation::Row;

/// The pages of all the partitions of a merge have about this many rows together.
const MERGED_ROWS: usize = 8192;
const MERGED_PAGE_MIN: usize = 16;

pub(super) struct PartitionScan {
    /// That of the partitioned table.
    path: Arc<AccessPath>,
    /// The partitions that have rows left.
    inputs: VecDeque<Input>,
    must_merge: bool,
}

struct Input {
    path: Arc<AccessPath>,
    /// `None` once it has been read to its end.
    cursor: Option<Cursor>,
    /// Rows of the partitioned table that wait for their place in the order, after their sort keys.
    waiting: VecDeque<(Row, Row)>,
    budget: Budget,
}

impl PartitionScan {
    /// `expected_rows` is zero if it is not known.
    pub(super) async fn start(
        path: &Arc<AccessPath>,
        view: View,
        expected_rows: usize,
        context: &Context,
    ) -> Result<Self> {
        let chosen = path.partitions(context).await?;
        let mut page_rows = expected_rows;
        if chosen.must_merge {
            let share = (MERGED_ROWS / chosen.paths.len()).max(MERGED_PAGE_MIN);
            if !(1..share).contains(&page_rows) {
                page_rows = share;
            }
        }
        let inputs = chosen.paths.into_iter().map(|path| Input {
            cursor: Some(Cursor::new(path.clone(), view, Some(page_rows))),
            path,
            waiting: VecDeque::new(),
            budget: context.budget(),
        });
        Ok(Self {
            path: path.clone(),
            inputs: inputs.collect(),
            must_merge: chosen.must_merge,
        })
    }

    /// The next rows, possibly none, or `None` at the end.
    pub(super) async fn next(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        if self.must_merge {
            return self.next_merged(context).await;
        }
        while let Some(input) = self.inputs.front_mut() {
            let rows = if self.path.is_ordered() && !input.path.is_ordered() {
                input.fill(&self.path, context).await?;
                let sorted = input.waiting.drain(..).map(|(_, row)| row);
                Some(Vec::from_iter(sorted)).filter(|rows| !rows.is_empty())
            } else {
                input.read(&self.path, context).await?
            };
            if rows.is_some() {
                return Ok(rows);
            }
            self.inputs.pop_front();
        }
        Ok(None)
    }

    /// The waiting rows before which no unread row can sort.
    async fn next_merged(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        let path = &*self.path;
        let order = path.partition_order();
        // Nothing else may use the transaction while a routine runs. A subquery should run once.
        let is_exclusive = path.filter.iter().any(runs_statements);
        let concurrency = if is_exclusive { 1 } else { PARALLEL_RANGES };
        let inputs = self.inputs.iter_mut();
        let mut empty: Vec<_> = inputs.filter(|own| own.waiting.is_empty()).collect();
        for inputs in empty.chunks_mut(concurrency) {
            let fills: Vec<_> = inputs
                .iter_mut()
                .map(|own| own.fill(path, context))
                .collect();
            try_join_all(fills).await?;
        }
        self.inputs.retain(|input| !input.waiting.is_empty());

        let unfinished = self.inputs.iter().filter(|input| input.cursor.is_some());
        let last_keys = unfinished.filter_map(|input| Some(&input.waiting.back()?.0));
        let boundary = last_keys.min_by(|a, b| compare(order, a, b)).cloned();
        let mut ready = Vec::new();
        for input in &mut self.inputs {
            let count = input.waiting.partition_point(|(keys, _)| {
                let boundary = boundary.as_ref();
                boundary.is_none_or(|boundary| compare(order, keys, boundary).is_le())
            });
            for (keys, row) in input.waiting.drain(..count) {
                input.budget.release_row(&row);
                ready.push((keys, row));
            }
        }
        sort_interruptibly(&mut ready, context, |a, b| compare(order, &a.0, &b.0))?;
        let rows: Vec<_> = ready.into_iter().map(|(_, row)| row).collect();
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    }
}

impl Input {
    /// The next rows, with the columns of `parent`.
    fn read<'a>(
        &'a mut self,
        parent: &'a AccessPath,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<Option<Vec<Row>>>> {
        Box::pin(async move {
            let Some(cursor) = &mut self.cursor else {
                return Ok(None);
            };
            let table = self.path.table();
            let rows = cursor.next(context).await?;
            let count = rows.as_ref().map_or(0, Vec::len);
            context.count_rows(parent, Stage::Partition(table.oid), count);
            let Some(rows) = rows else {
                self.cursor = None;
                return Ok(None);
            };
            let converted = rows
                .into_iter()
                .map(|row| convert(row, table, parent.table()));
            Ok(Some(converted.collect()))
        })
    }

    /// Reads until some rows are waiting in order, or to the end. A partition that lacks its
    /// table's index, as it may after `CREATE INDEX ON ONLY`, is read whole and sorted.
    async fn fill(&mut self, parent: &AccessPath, context: &Context) -> Result<()> {
        let order = parent.partition_order();
        let is_ordered = self.path.is_ordered();
        let mut keyed = Vec::new();
        while (keyed.is_empty() || !is_ordered)
            && let Some(rows) = self.read(parent, context).await?
        {
            for row in rows {
                self.budget.charge_row(&row)?;
                let keys = order.iter().map(|key| key.expr.eval(&row, &context.eval()));
                keyed.push((keys.collect::<Result<Row>>()?, row));
            }
        }
        if !is_ordered {
            sort_interruptibly(&mut keyed, context, |a, b| compare(order, &a.0, &b.0))?;
        }
        self.waiting = keyed.into();
        Ok(())
    }
}

fn runs_statements(filter: &Expr) -> bool {
    filter.descendants().any(|node| match &node.kind {
        ExprKind::Call(function) => function.routine().is_some(),
        ExprKind::Subquery(_) => true,
        ExprKind::Let(body) | ExprKind::Any(body) => runs_statements(body),
        _ => false,
    })
}
