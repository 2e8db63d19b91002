//! Reads the rows of a table in the order of their distance from a vector.
//!
//! The [graph](graph) of an index only proposes rows. Each is then read in the statement's
//! snapshot, filtered and measured, so a search can miss a near row but never returns a wrong one.
//! It widens until enough rows pass the filter, and at last reads the whole table.

mod graph;
mod graphs;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::Expr;
use sql_storage::View;
use sql_types::{Budget, Datum, Result, vector_elements};

pub(crate) use self::graphs::Graphs;
use super::access::AccessPath;
use super::scan::{BATCH_ROWS, Cursor};
use crate::catalog::rules::BoundIndex;
use crate::evaluation::Context;
use crate::evaluation::large_values::RowSource;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::{Row, layout};

/// Each further attempt considers this many times as many rows.
const GROWTH: usize = 4;

/// `ORDER BY key <-> target`
pub(crate) struct NearestSearch {
    pub(super) distance: Expr,
    pub(super) target: Expr,
}

/// One execution of a [`NearestSearch`].
pub(super) struct NearestRows {
    path: Arc<AccessPath>,
    /// The size of the next batch.
    batch_rows: usize,
    /// How many rows the graph is asked for. Zero before the first batch.
    breadth: usize,
    /// The keys of the rows that have been returned, and the greatest of their distances.
    returned: HashSet<Bytes>,
    reached: Option<Datum>,
    is_finished: bool,
    budget: Budget,
}

/// The nearest of the rows that it has been given.
struct Ranking {
    rows: Vec<(Datum, Row)>,
    capacity: usize,
    budget: Budget,
}

impl NearestRows {
    /// The first batch has `needed` rows, if that many pass the filter.
    pub(super) fn new(context: &Context, path: Arc<AccessPath>, needed: usize) -> Self {
        Self {
            path,
            batch_rows: needed.max(1),
            breadth: 0,
            returned: HashSet::new(),
            reached: None,
            is_finished: false,
            budget: context.budget(),
        }
    }

    pub(super) async fn next(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        if self.is_finished {
            return Ok(None);
        }
        leave_io_thread().await;
        let path = self.path.clone();
        let (index, search) = path.nearest().expect("the path searches for neighbors");
        let ranking = match self.search_graph(context, index, search).await? {
            Some(ranking) => ranking,
            None => self.search_table(context, search).await?,
        };
        self.is_finished = !ranking.is_full();
        self.batch_rows = self.batch_rows.saturating_mul(GROWTH);
        let mut rows = Vec::new();
        for (distance, row) in ranking.rows {
            let key = layout::row_key(path.table(), &row)?;
            self.budget.charge_bytes(key.len() + size_of::<Bytes>())?;
            self.returned.insert(key);
            self.reached = Some(distance);
            rows.push(row);
        }
        Ok(Some(rows))
    }

    /// A full batch, unless the graph cannot supply one.
    async fn search_graph(
        &mut self,
        context: &Context,
        index: &BoundIndex,
        search: &NearestSearch,
    ) -> Result<Option<Ranking>> {
        let setting = |name| context.hint(name).parse::<usize>().unwrap_or(1);
        let target = context.value(&search.target, &[]).await?;
        // Probing every list is the way to ask IVFFlat for an exact answer.
        let probes_all = index.options.method.as_deref() == Some("ivfflat")
            && setting("ivfflat.probes") >= index.parameter("lists", 100);
        if target.is_null() || probes_all {
            return Ok(None);
        }
        let target = Vec::from_iter(vector_elements(&target));
        let table = self.path.table();
        let graphs = &context.session().instance.graphs;
        let needed = self.returned.len().saturating_add(self.batch_rows);
        self.breadth = self.breadth.max(needed).max(setting("hnsw.ef_search"));
        while self.breadth <= setting("hnsw.max_scan_tuples") {
            let found = graphs.candidates(context, table, index, &target, self.breadth);
            let Some(keys) = found.await? else { break };
            let mut ranking = Ranking::new(context, self.batch_rows);
            self.rank_candidates(context, search, &keys, &mut ranking)
                .await?;
            ranking.trim();
            if ranking.is_full() {
                return Ok(Some(ranking));
            }
            // The graph has no more.
            if keys.len() < self.breadth {
                break;
            }
            self.breadth = self.breadth.saturating_mul(GROWTH);
        }
        Ok(None)
    }

    async fn rank_candidates(
        &self,
        context: &Context,
        search: &NearestSearch,
        keys: &BTreeSet<Bytes>,
        ranking: &mut Ranking,
    ) -> Result<()> {
        let path = &self.path;
        for keys in Vec::from_iter(keys.iter().cloned()).chunks(BATCH_ROWS) {
            context.check_interrupt()?;
            let values = context.transaction().get(keys, View::Statement).await?;
            for (key, value) in keys.iter().zip(values) {
                let Some(value) = value else { continue };
                let wanted = |position: usize| path.wanted[position];
                let row =
                    context.read_row(path.table(), (key, &value), RowSource::STATEMENT, &wanted);
                let Some(row) = row.await? else { continue };
                if context.passes(path.filter.as_ref(), &row).await? {
                    self.rank(context, search, row, ranking).await?;
                }
            }
        }
        Ok(())
    }

    /// An exact search, which also finds the rows without a vector.
    async fn search_table(&self, context: &Context, search: &NearestSearch) -> Result<Ranking> {
        let path = &self.path;
        let columns = (0..path.wanted.len()).filter(|position| path.wanted[*position]);
        let unordered = AccessPath::new(path.rules.clone(), path.filter.clone(), columns);
        let mut cursor = Cursor::new(Arc::new(unordered), View::Statement, None);
        let mut ranking = Ranking::new(context, self.batch_rows);
        while let Some(rows) = cursor.next(context).await? {
            for row in rows {
                self.rank(context, search, row, &mut ranking).await?;
            }
        }
        ranking.trim();
        Ok(ranking)
    }

    async fn rank(
        &self,
        context: &Context,
        search: &NearestSearch,
        row: Row,
        ranking: &mut Ranking,
    ) -> Result<()> {
        let distance = context.value(&search.distance, &row).await?;
        // An earlier batch has missed such a row, which would now break the order.
        let is_passed = self.reached.as_ref().is_some_and(|last| distance < *last);
        let key = layout::row_key(self.path.table(), &row)?;
        if is_passed || self.returned.contains(&key) {
            return Ok(());
        }
        ranking.push(distance, row)
    }
}

impl Ranking {
    fn new(context: &Context, capacity: usize) -> Self {
        Self {
            rows: Vec::new(),
            capacity,
            budget: context.budget(),
        }
    }

    fn push(&mut self, distance: Datum, row: Row) -> Result<()> {
        self.budget.charge_row(&row)?;
        self.rows.push((distance, row));
        if self.rows.len() / 2 > self.capacity {
            self.trim();
        }
        Ok(())
    }

    /// Sorts the rows, with NULL last, and drops the excess.
    fn trim(&mut self) {
        self.rows.sort_by(|a, b| a.0.cmp(&b.0));
        for (_, row) in self.rows.drain(self.capacity.min(self.rows.len())..) {
            self.budget.release_row(&row);
        }
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= self.capacity
    }
}
