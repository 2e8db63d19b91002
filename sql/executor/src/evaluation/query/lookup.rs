//! Joins that find the rows of every table through an index, from constants or from the rows of
//! earlier tables. They run from a cached plan without the optimizer, with one round trip for each
//! table.
//!
//! If each row is found by its primary key, there is at most one result and no plan can be better.
//! Any other lookup is a *generic plan*: it is chosen without statistics, and so gives up when it
//! meets many rows. The query engine then runs the query.

mod explain;
mod planning;

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use sql_planner::{Expr, SimpleSelect, row_count};
use sql_storage::View;
use sql_types::{Datum, Result, row_size, sort_interruptibly};

use super::access::AccessPath;
use super::scan::Cursor;
use super::select::compare;
use crate::evaluation::Context;
use crate::evaluation::explain::Stage;
use crate::evaluation::large_values::RowSource;
use crate::foundation::layout::large;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::{SHORT_READ_BYTES, are_short};
use crate::foundation::{Row, layout};

/// Planning a query in the engine costs about as much as reading this many rows here.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;
/// The most rows for which one step searches an index, each with a request of its own.
const SEARCHES_MAX: usize = 32;

/// Its expressions read the columns of all tables, side by side.
pub(crate) struct Lookup {
    steps: Vec<Step>,
    width: usize,
    /// What is done with the joined rows. It has no table, filter or lock.
    select: SimpleSelect,
    needs_sort: bool,
    /// The first step that may find several rows, if a limit can end it early.
    limited_step: Option<usize>,
    is_generic: bool,
}

struct Step {
    path: Arc<AccessPath>,
    /// Those of the table. Its storage key follows them.
    columns: Range<usize>,
    /// The positions in the table of the columns that are read.
    wanted: Vec<usize>,
    wants_storage_key: bool,
    method: Method,
    /// For a left join, the part of its condition that the method leaves.
    optional: Option<Vec<Expr>>,
    /// The other conditions that can be tested from here on.
    filter: Vec<Expr>,
}

enum Method {
    /// The position and the value of each part of the primary key. The path only has placeholders.
    Key(Vec<(usize, Expr)>),
    /// The path applies these conditions.
    Search {
        conditions: Vec<Expr>,
        /// The columns of earlier tables that the path reads as parameters, from `first_parameter`.
        outer: Vec<usize>,
        first_parameter: usize,
    },
}

/// One run of the steps.
struct Join<'a> {
    context: &'a Context,
    rows_read: usize,
    bytes_read: usize,
    may_give_up: bool,
}

impl Lookup {
    pub(crate) fn is_generic(&self) -> bool {
        self.is_generic
    }

    pub(crate) fn has_aggregates(&self) -> bool {
        !self.select.aggregates.is_empty()
    }

    pub(crate) fn is_short(&self) -> bool {
        let mut aggregates = self.select.aggregates.iter();
        let counts = self.select.limit.iter().chain(&self.select.offset);
        let results = self.select.output.iter().filter(|_| self.has_aggregates());
        let searches = self.steps.iter().flat_map(|step| &step.path.filter);
        aggregates.all(|call| matches!(call.function.name, "count" | "sum" | "min" | "max"))
            && are_short(
                self.row_expressions()
                    .chain(counts)
                    .chain(results)
                    .chain(searches),
            )
    }

    /// Returns `None` if a generic plan has met too many rows.
    pub(crate) async fn run(&self, context: &Context) -> Result<Option<Vec<Row>>> {
        let count = |expr: &Option<Expr>, clause| match expr {
            Some(expr) => row_count(expr, &context.eval(), clause),
            None => Ok(None),
        };
        let skip = count(&self.select.offset, "OFFSET")?.unwrap_or(0);
        let limit = count(&self.select.limit, "LIMIT")?;
        if limit == Some(0) {
            return Ok(Some(Vec::new()));
        }
        let mut join = Join {
            context,
            rows_read: 0,
            bytes_read: 0,
            may_give_up: self.is_generic,
        };
        let start = vec![vec![Datum::Null; self.width]];
        let joined = match self.limited_step.zip(limit) {
            None => join.through(&self.steps, start).await?,
            Some((step, limit)) => {
                let needed = skip.saturating_add(limit);
                Box::pin(join.first_rows(self.steps.split_at(step), start, needed)).await?
            }
        };
        joined
            .map(|rows| self.present(context, rows, skip, limit.unwrap_or(usize::MAX)))
            .transpose()
    }

    /// Turns the joined rows into the result.
    fn present(
        &self,
        context: &Context,
        mut rows: Vec<Row>,
        mut skip: usize,
        limit: usize,
    ) -> Result<Vec<Row>> {
        let eval = context.eval();
        if self.has_aggregates() {
            rows = vec![self.aggregate(context, &rows)?];
        } else if self.needs_sort {
            let order = &self.select.order;
            for row in &mut rows {
                for key in order {
                    row.push(key.expr.eval(row, &eval)?);
                }
            }
            sort_interruptibly(&mut rows, context, |a, b| {
                compare(order, &a[self.width..], &b[self.width..])
            })?;
        }
        context.count_rows(self, Stage::Blocking, rows.len());

        let mut seen = self.select.distinct.then(HashSet::new);
        let mut result = Vec::with_capacity(rows.len().min(limit));
        let mut bytes = 0;
        for row in &rows {
            if result.len() == limit {
                break;
            }
            let values = self.select.output.iter().map(|expr| expr.eval(row, &eval));
            let values = values.collect::<Result<Row>>()?;
            if seen
                .as_mut()
                .is_some_and(|seen| !seen.insert(values.clone()))
            {
                continue;
            }
            context.count_rows(self, Stage::Unique, 1);
            bytes += row_size(&values);
            context.memory().check(bytes)?;
            match skip.checked_sub(1) {
                Some(left) => skip = left,
                None => result.push(values),
            }
        }
        context.count_rows(self, Stage::Output, result.len());
        Ok(result)
    }

    fn aggregate(&self, context: &Context, rows: &[Row]) -> Result<Row> {
        let eval = context.eval();
        let mut results = Row::new();
        for call in &self.select.aggregates {
            let mut accumulator = call.function.accumulator();
            for row in rows {
                if all_hold(call.filter.as_slice(), row, context)? {
                    let args = call.args.iter().map(|arg| arg.eval(row, &eval));
                    accumulator.update(&args.collect::<Result<Row>>()?, context)?;
                    context.memory().check(accumulator.memory_size())?;
                }
            }
            results.push(accumulator.finish(context)?);
        }
        Ok(results)
    }
}

impl Join<'_> {
    /// Joins `rows` with the table of each step, and keeps their order.
    async fn through(&mut self, steps: &[Step], mut rows: Vec<Row>) -> Result<Option<Vec<Row>>> {
        for step in steps {
            if rows.is_empty() {
                break;
            }
            match &step.method {
                Method::Key(parts) => self.fetch(step, parts, &mut rows).await?,
                Method::Search { .. } => match Box::pin(self.search(step, rows)).await? {
                    Some(found) => rows = found,
                    None => return Ok(None),
                },
            }
            if self.is_too_large() {
                return Ok(None);
            }
        }
        Ok(Some(rows))
    }

    /// Joins until there are `needed` rows. The steps of `before` find at most one.
    async fn first_rows(
        &mut self,
        (before, steps): (&[Step], &[Step]),
        start: Vec<Row>,
        needed: usize,
    ) -> Result<Option<Vec<Row>>> {
        let (step, after) = steps.split_first().expect("the limited step exists");
        let outer = match self.through(before, start).await? {
            Some(mut rows) if !rows.is_empty() && needed <= ROWS_MAX => rows.remove(0),
            rows => return Ok(rows.filter(Vec::is_empty)),
        };
        let context = step.context_for(self.context, &outer);
        let mut cursor = Cursor::new(step.path.clone(), View::Statement, Some(needed));
        let rows_read_before = self.rows_read;
        let mut joined = Vec::new();
        while joined.len() < needed
            && let Some(found) = cursor.next(&context).await?
        {
            self.rows_read = self.rows_read.max(rows_read_before + cursor.rows_read());
            let mut rows = Vec::new();
            self.add_matches(step, &outer, found, &mut rows)?;
            if self.is_too_large() {
                return Ok(None);
            }
            match self.through(after, rows).await? {
                Some(rows) => joined.extend(rows),
                None => return Ok(None),
            }
        }
        Ok(Some(joined))
    }

    fn is_too_large(&self) -> bool {
        self.may_give_up && (self.rows_read > ROWS_MAX || self.bytes_read > BYTES_MAX)
    }

    /// Adds the columns of the row that each one names by its primary key.
    async fn fetch(
        &mut self,
        step: &Step,
        parts: &[(usize, Expr)],
        rows: &mut Vec<Row>,
    ) -> Result<()> {
        let context = self.context;
        let table = step.path.table();
        let key_of = |row: &Row| {
            // No stored key has a NULL part.
            let mut key = layout::key(table.storage, []);
            for (_, value) in parts {
                layout::push_key(&mut key, &value.eval(row, &context.eval())?);
            }
            Ok(Bytes::from(key))
        };
        let keys = rows.iter().map(key_of).collect::<Result<Vec<_>>>()?;
        let values = context.transaction().get(&keys, View::Statement).await?;
        self.rows_read += keys.len();
        self.bytes_read += values.iter().flatten().map(Bytes::len).sum::<usize>();
        if self.bytes_read > SHORT_READ_BYTES {
            leave_io_thread().await;
        }

        let mut kept = 0;
        for (position, (key, mut value)) in keys.iter().zip(values).enumerate() {
            if let Some(stored) = value.take_if(|value| large::is_large(value)) {
                // The caller gives up too.
                if self.is_too_large() {
                    break;
                }
                value = Box::pin(self.expand(step, key, &stored)).await?;
            }
            let row = &mut rows[position];
            let mut is_match = false;
            if let Some(value) = value {
                let own = &mut row[step.columns.clone()];
                layout::decode_columns(table, &value, &step.wanted, own)?;
                if step.wants_storage_key {
                    row[step.columns.end] = key[..].into();
                }
                is_match = all_hold(step.optional.as_deref().unwrap_or_default(), row, context)?;
            }
            if !is_match {
                row[step.columns.start..=step.columns.end].fill(Datum::Null);
            }
            let is_joined = is_match || step.optional.is_some();
            let passes = is_joined && all_hold(&step.filter, row, context)?;
            context.count_rows(step, Stage::Scan, is_match.into());
            context.count_rows(step, Stage::Output, passes.into());
            if passes {
                rows.swap(kept, position);
                kept += 1;
            }
        }
        rows.truncate(kept);
        Ok(())
    }

    /// The plain form of a row with large values, unless it has just been deleted.
    async fn expand(&mut self, step: &Step, key: &[u8], stored: &[u8]) -> Result<Option<Bytes>> {
        let wanted = |position: usize| step.wanted.contains(&position);
        let rows = [(key, stored)];
        let table = step.path.table();
        let expanded = self
            .context
            .expand_rows(table, &rows, RowSource::STATEMENT, &wanted);
        let plain = expanded.await?.pop().map(|(_, plain)| plain.into_owned());
        self.bytes_read += plain.as_ref().map_or(0, Vec::len);
        Ok(plain.map(Bytes::from))
    }

    /// Joins each row with those that the step's path finds for it.
    async fn search(&mut self, step: &Step, rows: Vec<Row>) -> Result<Option<Vec<Row>>> {
        if rows.len() > SEARCHES_MAX {
            return Ok(None);
        }
        let rows_left = ROWS_MAX.saturating_sub(self.rows_read);
        let searches = rows.iter().map(|outer| async {
            let context = step.context_for(self.context, outer);
            let first_page = Some(sql_storage::Transaction::FOUND_KEYS_MAX);
            let mut cursor = Cursor::new(step.path.clone(), View::Statement, first_page);
            let mut found = Vec::new();
            let mut found_bytes = 0;
            // Beyond either limit, the lookup gives up below.
            while cursor.rows_read() <= rows_left
                && found_bytes <= BYTES_MAX
                && let Some(rows) = cursor.next(&context).await?
            {
                found_bytes += rows.iter().map(|row| row_size(row)).sum::<usize>();
                found.extend(rows);
            }
            Result::<_>::Ok((found, cursor.rows_read()))
        });
        let results = try_join_all(Vec::from_iter(searches)).await?;

        let mut joined = Vec::new();
        for (outer, (found, rows_read)) in rows.iter().zip(results) {
            self.rows_read += rows_read;
            if self.is_too_large() {
                return Ok(None);
            }
            if found.is_empty() && step.optional.is_some() {
                self.add_if_passing(step, outer.clone(), &mut joined)?;
            }
            self.add_matches(step, outer, found, &mut joined)?;
        }
        Ok(Some(joined))
    }

    fn add_matches(
        &mut self,
        step: &Step,
        outer: &Row,
        found: Vec<Row>,
        joined: &mut Vec<Row>,
    ) -> Result<()> {
        self.context.count_rows(step, Stage::Scan, found.len());
        for own in found {
            self.bytes_read += row_size(&own);
            let mut row = outer.clone();
            let slots = &mut row[step.columns.start..=step.columns.end];
            for (slot, value) in slots.iter_mut().zip(own) {
                *slot = value;
            }
            self.add_if_passing(step, row, joined)?;
        }
        Ok(())
    }

    fn add_if_passing(&self, step: &Step, row: Row, joined: &mut Vec<Row>) -> Result<()> {
        let passes = all_hold(&step.filter, &row, self.context)?;
        self.context.count_rows(step, Stage::Output, passes.into());
        joined.extend(passes.then_some(row));
        Ok(())
    }
}

impl Step {
    /// The context in which the path finds the rows that belong to one of the earlier tables.
    fn context_for(&self, context: &Context, row: &[Datum]) -> Arc<Context> {
        match &self.method {
            Method::Search {
                outer,
                first_parameter,
                ..
            } if !outer.is_empty() => {
                let own = context.parameters()[..*first_parameter].iter();
                let parameters = own.chain(outer.iter().map(|position| &row[*position]));
                Context::new(context.scope.clone(), parameters.cloned().collect())
            }
            _ => context.shared(),
        }
    }
}

fn all_hold(tests: &[Expr], row: &[Datum], context: &Context) -> Result<bool> {
    for test in tests {
        if !test.is_true(row, &context.eval())? {
            return Ok(false);
        }
    }
    Ok(true)
}
