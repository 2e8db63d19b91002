//! Queries over at most one table, which run from a cached plan without the query engine.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use futures::{StreamExt, stream};
use sql_planner::locking::TableLock;
use sql_planner::{Budget, Expr, Node, Query, SimpleSelect, SortKey, row_count};
use sql_storage::View;
use sql_types::{Datum, Result, sort_interruptibly};

use crate::access::AccessPath;
use crate::row_locks::{self, Request, lock_and_recheck};
use crate::scan::{BATCH_ROWS, Cursor};
use crate::short::are_short;
use crate::{Catalog, Context, Row, Rows};

pub(crate) struct Select {
    query: SimpleSelect,
    path: Option<Arc<AccessPath>>,
    lock: Option<Request>,
    /// The only aggregate is `min` or `max`, and the path yields that value first.
    reads_extreme: bool,
}

impl Select {
    pub(crate) fn new(catalog: &Catalog, query: SimpleSelect, whole: &Query) -> Result<Self> {
        let locks = whole.plan.nodes().find_map(|node| if let Node::Lock(locks) = node { TableLock::decode(locks).pop() } else { None });
        let lock = locks.map(|lock| row_locks::request(lock.strength, lock.wait));
        let Some(table) = &query.table else { return Ok(Self { query, path: None, lock, reads_extreme: false }) };
        let mut columns: BTreeSet<_> = if query.aggregates.is_empty() {
            query.output.iter().chain(query.order.iter().map(|key| &key.expr)).flat_map(Expr::columns).collect()
        } else {
            query.aggregates.iter().flat_map(|call| call.args.iter().chain(&call.filter)).flat_map(Expr::columns).collect()
        };
        columns.extend(query.lock.map(|_| table.key_position()));
        let extreme = match &query.aggregates[..] {
            [call] if matches!(call.function.name, "min" | "max") => {
                let descending = call.function.name == "max";
                Some(SortKey { expr: call.args[0].clone(), descending, nulls_first: descending })
            }
            _ => None,
        };
        let (order, limited) = if extreme.is_some() { (extreme.as_slice(), true) } else { (&query.order[..], query.limit.is_some()) };
        let path = AccessPath::ordered(catalog.rules(table.oid)?, query.filter.clone(), columns, order, limited);
        Ok(Self { reads_extreme: extreme.is_some() && path.is_ordered(), path: Some(Arc::new(path)), lock, query })
    }

    /// Whether the query returns columns of one row, found by its primary key.
    pub(crate) fn is_plain_lookup(&self) -> bool {
        self.path.as_ref().is_some_and(|path| path.is_primary_key_lookup())
            && self.query.filter.iter().all(|filter| !filter.needs_io())
            && self.query.output.iter().all(|expr| expr.as_column().is_some())
    }

    pub(crate) fn as_expression(&self) -> Option<&Expr> {
        let SimpleSelect { table: None, filter: None, limit: None, offset: None, aggregates, output, .. } = &self.query else {
            return None;
        };
        if let ([], [only]) = (&aggregates[..], &output[..]) { Some(only).filter(|only| !only.needs_io()) } else { None }
    }

    pub(crate) fn is_short(&self) -> bool {
        let SimpleSelect { filter, aggregates, order, limit, offset, output, .. } = &self.query;
        let operands = aggregates.iter().flat_map(|call| call.args.iter().chain(&call.filter)).chain(order.iter().map(|key| &key.expr));
        aggregates.iter().all(|call| matches!(call.function.name, "count" | "sum" | "min" | "max"))
            && are_short(operands.chain(filter).chain(limit).chain(offset).chain(output))
    }

    fn needs_sort(&self) -> bool {
        !self.query.order.is_empty() && self.path.as_ref().is_some_and(|path| !path.is_ordered())
    }

    /// The operators, outermost first.
    pub(crate) fn describe(&self) -> Vec<String> {
        let query = &self.query;
        let steps = [
            ("Limit", query.limit.is_some() || query.offset.is_some()),
            ("Unique", query.distinct),
            ("LockRows", query.lock.is_some()),
            ("Sort", self.needs_sort()),
            ("Aggregate", !query.aggregates.is_empty()),
        ];
        let source = self.path.as_ref().map_or_else(|| "Result".to_owned(), |path| path.describe());
        steps.iter().filter(|(_, used)| *used).map(|(name, _)| (*name).to_owned()).chain([source]).collect()
    }

    /// Computes the first batch at once, and streams the rest.
    pub(crate) async fn run(self: &Arc<Self>, context: &Context) -> Result<Rows> {
        let count = |expr: &Option<Expr>, clause| expr.as_ref().map_or(Ok(None), |expr| row_count(expr, &context.eval(), clause));
        let mut execution = Execution {
            select: self.clone(),
            cursor: None,
            pending: VecDeque::new(),
            sorted: context.budget(),
            must_lock: false,
            skip: count(&self.query.offset, "OFFSET")?.unwrap_or(0),
            remaining: count(&self.query.limit, "LIMIT")?.unwrap_or(usize::MAX),
            seen: self.query.distinct.then(|| (HashSet::new(), context.budget())),
        };
        if execution.remaining > 0 {
            execution.start(context).await?;
        }
        let first = execution.next_batch(context).await?;
        if execution.remaining == 0 {
            return Ok(Rows::Ready(first));
        }
        let rest = stream::try_unfold((execution, context.shared()), |(mut execution, context)| async move {
            let rows = execution.next_batch(&context).await?;
            Ok((!rows.is_empty()).then_some((rows, (execution, context))))
        });
        Ok(Rows::Stream(stream::iter([Ok(first)]).chain(rest).boxed()))
    }

    async fn aggregate(&self, context: &Context, mut rows: Vec<Row>, mut cursor: Option<Cursor>) -> Result<Row> {
        let mut accumulators: Vec<_> = self.query.aggregates.iter().map(|call| call.function.accumulator()).collect();
        let mut budget = context.budget();
        loop {
            for row in &rows {
                for (call, accumulator) in self.query.aggregates.iter().zip(&mut accumulators) {
                    if context.passes(call.filter.as_ref(), row).await? {
                        let args = context.values(&call.args, row).await?;
                        accumulator.update(&args, context)?;
                        cursor.take_if(|_| self.reads_extreme && !args[0].is_null());
                    }
                }
            }
            budget.clear();
            budget.charge_bytes(accumulators.iter().map(|accumulator| accumulator.memory_size()).sum())?;
            match next_rows(&mut cursor, context).await? {
                Some(next) => rows = next,
                None => return accumulators.iter().map(|accumulator| accumulator.finish(context)).collect(),
            }
        }
    }

    /// Returns the first `keep` rows in order, holding at most about twice as many.
    async fn sort(&self, context: &Context, mut cursor: Option<Cursor>, keep: usize, budget: &mut Budget) -> Result<VecDeque<Row>> {
        let order = &self.query.order;
        let trim = |rows: &mut Vec<Row>| {
            sort_interruptibly(rows, context, |a, b| compare(order, &a[a.len() - order.len()..], &b[b.len() - order.len()..]))?;
            rows.truncate(keep);
            Result::<()>::Ok(())
        };
        let mut rows = Vec::new();
        while let Some(batch) = next_rows(&mut cursor, context).await? {
            for mut row in batch {
                row.reserve_exact(order.len());
                for key in order {
                    row.push(context.value(&key.expr, &row).await?);
                }
                budget.charge(&row)?;
                rows.push(row);
            }
            if rows.len() / 2 > keep {
                trim(&mut rows)?;
                budget.clear();
                rows.iter().try_for_each(|row| budget.charge(row))?;
            }
        }
        trim(&mut rows)?;
        Ok(rows.into())
    }
}

struct Execution {
    select: Arc<Select>,
    cursor: Option<Cursor>,
    /// Input rows in their final order. The cursor supplies more.
    pending: VecDeque<Row>,
    /// The memory of the pending rows, if they come from a sort.
    sorted: Budget,
    must_lock: bool,
    skip: usize,
    /// Zero once the result is complete.
    remaining: usize,
    /// The output so far, for `DISTINCT`.
    seen: Option<(HashSet<Row>, Budget)>,
}

impl Execution {
    async fn start(&mut self, context: &Context) -> Result<()> {
        let (select, query) = (&self.select, &self.select.query);
        let needed = self.skip.saturating_add(self.remaining);
        if let Some(path) = &select.path {
            if let Some(request) = select.lock
                && let Some(rows) = Box::pin(path.lock_directly(context, request)).await?
            {
                self.pending = rows.into();
                return Ok(());
            }
            let stops_early = query.limit.is_some() && query.aggregates.is_empty() && !select.needs_sort();
            let expected_rows = if select.reads_extreme { Some(1) } else { stops_early.then_some(needed) };
            self.cursor = Some(Cursor::new(path.clone(), View::Statement, expected_rows));
            self.must_lock = query.lock.is_some();
        } else if context.passes(query.filter.as_ref(), &[]).await? {
            self.pending.push_back(Row::new());
        }
        if !query.aggregates.is_empty() {
            self.pending =
                [Box::pin(select.aggregate(context, std::mem::take(&mut self.pending).into(), self.cursor.take())).await?].into();
        } else if select.needs_sort() {
            let keep = if query.distinct || self.must_lock { usize::MAX } else { needed };
            self.pending = Box::pin(select.sort(context, self.cursor.take(), keep, &mut self.sorted)).await?;
        }
        Ok(())
    }

    async fn next_batch(&mut self, context: &Context) -> Result<Vec<Row>> {
        let query = &self.select.query;
        let (mut output, mut budget) = (Vec::new(), context.budget());
        while self.remaining > 0 && output.len() < BATCH_ROWS {
            if self.pending.is_empty() {
                match next_rows(&mut self.cursor, context).await? {
                    Some(rows) => self.pending = rows.into(),
                    None => self.remaining = 0,
                }
                continue;
            }
            // Rows beyond the limit must be neither locked nor evaluated.
            let count = self.skip.saturating_add(self.remaining).min(self.pending.len()).min(BATCH_ROWS);
            let mut rows: Vec<_> = self.pending.drain(..count).collect();
            if let (true, Some(lock), Some(table)) = (self.must_lock, self.select.lock, &query.table) {
                rows = Box::pin(lock_and_recheck(context, table, query.filter.as_ref(), rows, lock)).await?;
            }
            for row in rows {
                self.sorted.release(&row);
                let row = context.values(&query.output, &row).await?;
                if let Some((seen, seen_budget)) = &mut self.seen {
                    if !seen.insert(row.clone()) {
                        continue;
                    }
                    seen_budget.charge(&row)?;
                }
                if self.skip > 0 {
                    self.skip -= 1;
                } else {
                    self.remaining -= 1;
                    budget.charge(&row)?;
                    output.push(row);
                }
            }
        }
        Ok(output)
    }
}

async fn next_rows(cursor: &mut Option<Cursor>, context: &Context) -> Result<Option<Vec<Row>>> {
    match cursor {
        Some(cursor) => cursor.next(context).await,
        None => Ok(None),
    }
}

fn compare(order: &[SortKey], a: &[Datum], b: &[Datum]) -> Ordering {
    let orderings = order.iter().zip(a.iter().zip(b)).map(|(key, (a, b))| {
        let reverse = if a.is_null() || b.is_null() { key.nulls_first } else { key.descending };
        if reverse { b.cmp(a) } else { a.cmp(b) }
    });
    orderings.into_iter().find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
}
