//! Queries over at most one table, which run from a cached plan without the query engine.
//!
//! One that turns out to filter, sort or aggregate many rows is passed to the engine after all.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::{StreamExt, stream};
use sql_planner::side_effects::SideEffects;
use sql_planner::{Expr, ExprKind, Query, SimpleSelect, SortKey, row_count};
use sql_storage::View;
use sql_types::{Budget, Datum, Result, quote_ident, sort_interruptibly};

use super::access::AccessPath;
use super::lookup::Lookup;
use super::scan::{BATCH_ROWS, Cursor};
use super::table_scan::Scan;
use crate::catalog::Catalog;
use crate::evaluation::explain::{Estimate, PlanNode, Stage, sort_key_text};
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::locks::rows::{LockRequest, lock_and_recheck};
use crate::evaluation::{Context, Rows};
use crate::foundation::short::are_short;
use crate::foundation::{Row, layout};

/// The most rows that are sorted or aggregated here, if the query engine can take over.
const BLOCKING_ROWS_MAX: usize = 2048;

pub(crate) enum Attempt<'a, T> {
    Done(T),
    /// The query engine must run this query instead.
    TooLarge(&'a Query),
}

pub(crate) struct Select {
    query: SimpleSelect,
    path: Option<Arc<AccessPath>>,
    lock: Option<LockRequest>,
    effects: SideEffects,
    /// The only aggregate is `min` or `max`, and the path yields that value first.
    reads_extreme: bool,
    /// Set if it may read many rows before it returns any, and can be started again.
    whole: Option<Box<Query>>,
    /// A faster way to run it.
    pub(crate) lookup: Option<Lookup>,
}

impl Select {
    pub(crate) fn new(catalog: &Catalog, query: SimpleSelect, whole: &Query) -> Result<Self> {
        let clause = query.lock.as_ref();
        let lock = clause.map(|lock| LockRequest::of_clause(lock.strength, lock.wait));
        let effects = whole.plan.side_effects();
        let Some(table) = &query.table else {
            return Ok(Self {
                query,
                path: None,
                lock,
                effects,
                reads_extreme: false,
                whole: None,
                lookup: None,
            });
        };
        let mut columns: BTreeSet<_> = if query.aggregates.is_empty() {
            query
                .output
                .iter()
                .chain(query.order.iter().map(|key| &key.expr))
                .flat_map(Expr::columns)
                .collect()
        } else {
            query
                .aggregates
                .iter()
                .flat_map(|call| call.args.iter().chain(&call.filter))
                .flat_map(Expr::columns)
                .collect()
        };
        columns.extend(lock.map(|_| table.key_position()));
        let extreme = match &query.aggregates[..] {
            [call] if matches!(call.function.name, "min" | "max") => {
                let descending = call.function.name == "max";
                Some(SortKey {
                    expr: call.args[0].clone(),
                    descending,
                    nulls_first: descending,
                })
            }
            _ => None,
        };
        let (order, limited) = if extreme.is_some() {
            (extreme.as_slice(), true)
        } else {
            (&query.order[..], query.limit.is_some())
        };
        let mut path = AccessPath::ordered(
            catalog.rules(table.oid)?,
            query.filter.clone(),
            columns.clone(),
            order,
            limited,
        );
        // The least distance is an exact question.
        if extreme.is_some() && path.nearest().is_some() {
            path = AccessPath::new(path.rules.clone(), query.filter.clone(), columns);
        }
        let reads_extreme = extreme.is_some() && path.is_ordered();
        let blocks = (!query.aggregates.is_empty() && !reads_extreme)
            || (!query.order.is_empty() && !path.is_ordered());
        let filters_all = !path.uses_index()
            && query.limit.is_none()
            && (query.filter.is_some()
                || query.distinct
                || query.output.iter().any(Expr::needs_io));
        let lookup = path
            .is_primary_key_lookup()
            .then(|| Lookup::new(catalog, whole))
            .flatten()
            .filter(|lookup| !lookup.is_generic());
        let whole =
            ((blocks || filters_all) && !whole.plan.is_volatile()).then(|| Box::new(whole.clone()));
        Ok(Self {
            reads_extreme,
            path: Some(Arc::new(path)),
            lock,
            effects,
            query,
            whole,
            lookup,
        })
    }

    /// Whether the query returns columns of one row, found by its primary key.
    pub(crate) fn is_plain_lookup(&self) -> bool {
        self.path
            .as_ref()
            .is_some_and(|path| path.is_primary_key_lookup())
            && self.returns_columns()
    }

    /// Whether the query returns columns of its table, and reads no other.
    pub(crate) fn returns_columns(&self) -> bool {
        self.query.filter.iter().all(|filter| !filter.needs_io())
            && self
                .query
                .output
                .iter()
                .all(|expr| expr.as_column().is_some())
    }

    pub(crate) fn returns_single_row(&self) -> bool {
        !self.query.aggregates.is_empty()
            || self
                .path
                .as_ref()
                .is_none_or(|path| path.is_primary_key_lookup())
    }

    /// Whether it returns one row of constants and parameters.
    pub(crate) fn is_constant(&self) -> bool {
        let is_given =
            |expr: &Expr| matches!(expr.kind, ExprKind::Literal(_) | ExprKind::Parameter(_));
        let query = &self.query;
        query.table.is_none()
            && query.filter.is_none()
            && query.aggregates.is_empty()
            && query.order.is_empty()
            && query.limit.is_none()
            && query.offset.is_none()
            && query.output.iter().all(is_given)
    }

    pub(crate) fn as_expression(&self) -> Option<&Expr> {
        let SimpleSelect {
            table: None,
            filter: None,
            limit: None,
            offset: None,
            aggregates,
            output,
            ..
        } = &self.query
        else {
            return None;
        };
        if let ([], [only]) = (&aggregates[..], &output[..]) {
            Some(only).filter(|only| !only.needs_io())
        } else {
            None
        }
    }

    pub(crate) fn is_short(&self) -> bool {
        let SimpleSelect {
            filter,
            aggregates,
            order,
            limit,
            offset,
            output,
            ..
        } = &self.query;
        let operands = aggregates
            .iter()
            .flat_map(|call| call.args.iter().chain(&call.filter))
            .chain(order.iter().map(|key| &key.expr));
        aggregates
            .iter()
            .all(|call| matches!(call.function.name, "count" | "sum" | "min" | "max"))
            && are_short(
                operands
                    .chain(filter)
                    .chain(limit)
                    .chain(offset)
                    .chain(output),
            )
    }

    pub(crate) fn path(&self) -> Option<&Arc<AccessPath>> {
        self.path.as_ref()
    }

    fn needs_sort(&self) -> bool {
        !self.query.order.is_empty() && self.path.as_ref().is_some_and(|path| !path.is_ordered())
    }

    /// Whether the last execution has read too few rows for the query engine. This one then needs
    /// no request to count them. If the table has grown, the next one does.
    fn was_small(&self, context: &Context) -> bool {
        self.path.as_ref().is_some_and(|path| {
            path.uses_index()
                || (path.last_rows_read.load(Relaxed) as f64) < context.min_columnar_rows()
        })
    }

    /// The query, if it would scan a table that is large enough for the query engine.
    async fn large_scan(&self, context: &Context) -> Result<Option<&Query>> {
        let Some((path, whole)) = self
            .path
            .as_ref()
            .filter(|path| !path.uses_index())
            .zip(self.whole.as_deref())
        else {
            return Ok(None);
        };
        let scan = Scan {
            path: path.clone(),
            columns: Vec::new(),
        };
        let rows = match path.rules.partitions {
            None => {
                context
                    .stores()
                    .count(&layout::range(path.table().storage))
                    .await? as f64
            }
            Some(_) if scan.index_conditions(context).is_empty() => {
                Box::pin(scan.statistics(context)).await?.rows
            }
            Some(_) => return Ok(None),
        };
        Ok((rows >= context.min_columnar_rows()).then_some(whole))
    }

    pub(crate) async fn describe(&self, context: &Context) -> Result<Attempt<'_, PlanNode>> {
        let query = &self.query;
        let one_row = Estimate {
            rows: 1.0,
            ..Estimate::default()
        };
        let mut node = match &self.path {
            Some(path) => path.explain(context).await?,
            None => context.measured(
                self,
                Stage::Scan,
                PlanNode::new("Result", one_row, Vec::new()),
            ),
        };
        let is_large = node.estimate.rows > BLOCKING_ROWS_MAX as f64
            && (self.needs_sort() || !query.aggregates.is_empty());
        // After a measured run, it is known that the query engine did not take over.
        if context.meter.get().is_none()
            && let Some(whole) = self
                .large_scan(context)
                .await?
                .or(self.whole.as_deref().filter(|_| is_large))
        {
            return Ok(Attempt::TooLarge(whole));
        }
        let blocking = Estimate {
            startup: node.estimate.total,
            ..node.estimate
        };
        if !query.aggregates.is_empty() {
            let total = if self.reads_extreme {
                node.estimate.startup
            } else {
                blocking.total
            };
            node = PlanNode::new(
                "Aggregate",
                Estimate {
                    startup: total,
                    total,
                    ..one_row
                },
                vec![node],
            );
            node = context.measured(self, Stage::Blocking, node);
        } else if let (true, Some(table)) = (self.needs_sort(), &query.table) {
            let name = |position: usize| {
                table
                    .columns
                    .get(position)
                    .map(|column| quote_ident(&column.name))
                    .unwrap_or_default()
            };
            let keys = query
                .order
                .iter()
                .map(|key| sort_key_text(key, &name, context))
                .collect();
            node = PlanNode {
                details: vec![("Sort Key", keys)],
                ..PlanNode::new("Sort", blocking, vec![node])
            };
            node = context.measured(self, Stage::Blocking, node);
        }
        for (is_used, title, stage) in [
            (query.lock.is_some(), "LockRows", Stage::Lock),
            (query.distinct, "Unique", Stage::Unique),
        ] {
            if is_used {
                node =
                    context.measured(self, stage, PlanNode::new(title, node.estimate, vec![node]));
            }
        }
        if query.limit.is_some() || query.offset.is_some() {
            let count = |expr: &Option<Expr>| {
                expr.as_ref()?
                    .eval(&[], &context.eval())
                    .ok()?
                    .as_int()
                    .map(|count| count as f64)
            };
            let Estimate {
                rows,
                startup,
                total,
            } = node.estimate;
            let limit = count(&query.limit).unwrap_or(rows);
            let offset = count(&query.offset).unwrap_or(0.0);
            let total = startup + (total - startup) * ((limit + offset) / rows).clamp(0.0, 1.0);
            node = PlanNode::new(
                "Limit",
                Estimate {
                    rows: limit.min(rows - offset).max(1.0),
                    startup,
                    total,
                },
                vec![node],
            );
            node = context.measured(self, Stage::Output, node);
        }
        Ok(Attempt::Done(node))
    }

    /// Computes the first batch at once, and streams the rest.
    pub(crate) async fn run<'a>(
        self: &'a Arc<Self>,
        context: &Context,
    ) -> Result<Attempt<'a, Rows>> {
        if self.whole.is_some()
            && !self.was_small(context)
            && let Some(whole) = Box::pin(self.large_scan(context)).await?
        {
            return Ok(Attempt::TooLarge(whole));
        }
        let count = |expr: &Option<Expr>, clause| {
            expr.as_ref()
                .map_or(Ok(None), |expr| row_count(expr, &context.eval(), clause))
        };
        let is_row_wise =
            self.effects.forbid_batches() || (self.effects.locks && context.is_on_demand());
        let mut execution = Execution {
            select: self.clone(),
            is_row_wise,
            cursor: None,
            pending: VecDeque::new(),
            sorted: context.budget(),
            must_lock: false,
            skip: count(&self.query.offset, "OFFSET")?.unwrap_or(0),
            remaining: count(&self.query.limit, "LIMIT")?.unwrap_or(usize::MAX),
            seen: self
                .query
                .distinct
                .then(|| (HashSet::new(), context.budget())),
        };
        if execution.remaining > 0
            && let (false, Some(whole)) = (execution.start(context).await?, &self.whole)
        {
            return Ok(Attempt::TooLarge(whole));
        }
        let first = execution.next_batch(context).await?;
        if execution.remaining == 0 {
            return Ok(Attempt::Done(Rows::Ready(first)));
        }
        let rest = stream::try_unfold(
            (execution, context.shared()),
            |(mut execution, context)| async move {
                let rows = execution.next_batch(&context).await?;
                Ok((!rows.is_empty()).then_some((rows, (execution, context))))
            },
        );
        Ok(Attempt::Done(Rows::preceded_by(first, rest.boxed())))
    }

    fn is_too_large(&self, rows: usize) -> bool {
        rows > BLOCKING_ROWS_MAX && self.whole.is_some()
    }

    /// Returns `None` if there are too many rows, as does [`Self::sort`].
    async fn aggregate(
        &self,
        context: &Context,
        mut rows: Vec<Row>,
        mut cursor: Option<Cursor>,
    ) -> Result<Option<Row>> {
        let mut accumulators: Vec<_> = self
            .query
            .aggregates
            .iter()
            .map(|call| call.function.accumulator())
            .collect();
        let mut budget = context.budget();
        let mut count = 0;
        loop {
            count += rows.len();
            if self.is_too_large(count) {
                return Ok(None);
            }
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
            budget.charge_bytes(
                accumulators
                    .iter()
                    .map(|accumulator| accumulator.memory_size())
                    .sum(),
            )?;
            match next_rows(&mut cursor, context).await? {
                Some(next) => rows = next,
                None => {
                    return accumulators
                        .iter()
                        .map(|accumulator| accumulator.finish(context))
                        .collect::<Result<_>>()
                        .map(Some);
                }
            }
        }
    }

    /// Returns the first `keep` rows in order, holding at most about twice as many.
    async fn sort(
        &self,
        context: &Context,
        mut cursor: Option<Cursor>,
        keep: usize,
        budget: &mut Budget,
    ) -> Result<Option<VecDeque<Row>>> {
        let order = &self.query.order;
        let trim = |rows: &mut Vec<Row>| {
            sort_interruptibly(rows, context, |a, b| {
                compare(
                    order,
                    &a[a.len() - order.len()..],
                    &b[b.len() - order.len()..],
                )
            })?;
            rows.truncate(keep);
            Result::<()>::Ok(())
        };
        let mut rows = Vec::new();
        let mut count = 0;
        while let Some(batch) = next_rows(&mut cursor, context).await? {
            count += batch.len();
            if self.is_too_large(count) {
                return Ok(None);
            }
            for mut row in batch {
                row.reserve_exact(order.len());
                for key in order {
                    row.push(context.value(&key.expr, &row).await?);
                }
                budget.charge_row(&row)?;
                rows.push(row);
            }
            if rows.len() / 2 > keep {
                trim(&mut rows)?;
                budget.clear();
                rows.iter().try_for_each(|row| budget.charge_row(row))?;
            }
        }
        trim(&mut rows)?;
        Ok(Some(rows.into()))
    }
}

struct Execution {
    select: Arc<Select>,
    /// Whether no row may be locked or computed before the consumer asks for it.
    is_row_wise: bool,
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
    /// Returns false if there are too many rows.
    async fn start(&mut self, context: &Context) -> Result<bool> {
        let select = &self.select;
        let query = &self.select.query;
        let needed = self.skip.saturating_add(self.remaining);
        if let Some(path) = &select.path {
            let stops_early =
                query.limit.is_some() && query.aggregates.is_empty() && !select.needs_sort();
            if let Some(request) = select.lock {
                let uses = ColumnUse::Read(&path.wanted);
                let mut rows = Box::pin(path.lock_directly(context, request, uses)).await?;
                if rows.is_none() && !self.is_row_wise && !select.needs_sort() {
                    let limit = stops_early.then_some(needed);
                    let mode = request.mode();
                    rows = Box::pin(path.find_and_lock(context, mode, limit, uses)).await?;
                }
                if let Some(rows) = rows {
                    self.pending = rows.into();
                    return Ok(true);
                }
            }
            let expected_rows = if select.reads_extreme {
                Some(1)
            } else {
                stops_early.then_some(needed)
            };
            self.cursor = Some(Cursor::new(path.clone(), View::Statement, expected_rows));
            self.must_lock = query.lock.is_some();
        } else {
            self.pending.extend(
                context
                    .passes(query.filter.as_ref(), &[])
                    .await?
                    .then(Row::new),
            );
            context.count_rows(&**select, Stage::Scan, self.pending.len());
        }
        let rows = if !query.aggregates.is_empty() {
            Box::pin(select.aggregate(
                context,
                std::mem::take(&mut self.pending).into(),
                self.cursor.take(),
            ))
            .await?
            .map(|row| [row].into())
        } else if select.needs_sort() {
            let keep = if query.distinct || self.must_lock {
                usize::MAX
            } else {
                needed
            };
            Box::pin(select.sort(context, self.cursor.take(), keep, &mut self.sorted)).await?
        } else {
            return Ok(true);
        };
        Ok(rows.map(|rows| self.pending = rows).is_some())
    }

    async fn next_batch(&mut self, context: &Context) -> Result<Vec<Row>> {
        let select = &*self.select;
        let query = &self.select.query;
        let mut output = Vec::new();
        let mut budget = context.budget();
        let batch_rows = if self.is_row_wise { 1 } else { BATCH_ROWS };
        while self.remaining > 0 && output.len() < batch_rows {
            if self.pending.is_empty() {
                match next_rows(&mut self.cursor, context).await? {
                    Some(rows) => self.pending = rows.into(),
                    None => self.remaining = 0,
                }
                continue;
            }
            // Rows beyond the limit must be neither locked nor evaluated.
            let count = self
                .skip
                .saturating_add(self.remaining)
                .min(self.pending.len())
                .min(batch_rows);
            let mut rows: Vec<_> = self.pending.drain(..count).collect();
            context.count_rows(select, Stage::Blocking, rows.len());
            if let (true, Some(lock), Some(table)) =
                (self.must_lock, self.select.lock, &query.table)
            {
                if self.is_row_wise && context.is_superseded(&layout::row_key(table, &rows[0])?) {
                    continue;
                }
                rows = Box::pin(lock_and_recheck(
                    context,
                    table,
                    query.filter.as_ref(),
                    rows,
                    lock,
                    select
                        .path
                        .as_ref()
                        .map_or(ColumnUse::ReadAll, |path| ColumnUse::Read(&path.wanted)),
                ))
                .await?;
            }
            context.count_rows(select, Stage::Lock, rows.len());
            for row in rows {
                self.sorted.release_row(&row);
                let row = context.values(&query.output, &row).await?;
                if let Some((seen, seen_budget)) = &mut self.seen {
                    if !seen.insert(row.clone()) {
                        continue;
                    }
                    seen_budget.charge_row(&row)?;
                    context.count_rows(select, Stage::Unique, 1);
                }
                if self.skip > 0 {
                    self.skip -= 1;
                } else {
                    self.remaining -= 1;
                    budget.charge_row(&row)?;
                    output.push(row);
                }
            }
        }
        if self.pending.is_empty() && self.cursor.is_none() {
            self.remaining = 0;
        }
        for stage in [Stage::Blocking, Stage::Lock, Stage::Unique] {
            // They have run, even if no row reached them.
            context.count_rows(select, stage, 0);
        }
        context.count_rows(select, Stage::Output, output.len());
        Ok(output)
    }
}

async fn next_rows(cursor: &mut Option<Cursor>, context: &Context) -> Result<Option<Vec<Row>>> {
    match cursor {
        Some(cursor) => cursor.next(context).await,
        None => Ok(None),
    }
}

pub(super) fn compare(order: &[SortKey], a: &[Datum], b: &[Datum]) -> Ordering {
    let orderings = order.iter().zip(a.iter().zip(b)).map(|(key, (a, b))| {
        let reverse = if a.is_null() || b.is_null() {
            key.nulls_first
        } else {
            key.descending
        };
        if reverse { b.cmp(a) } else { a.cmp(b) }
    });
    orderings
        .into_iter()
        .find(|ordering| ordering.is_ne())
        .unwrap_or(Ordering::Equal)
}
