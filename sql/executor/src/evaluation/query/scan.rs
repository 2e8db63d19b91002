//! Reading the rows of one table.

mod partitions;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use sql_planner::Expr;
use sql_planner::metadata::TableKind;
use sql_storage::{KeyRange, ScanOptions, Search, Transaction, View};
use sql_types::{Budget, Datum, Result};

use self::partitions::PartitionScan;
use super::access::{AccessPath, Keys, Needs};
use super::nearest::NearestRows;
use crate::catalog::rules::Rules;
use crate::evaluation::explain::Stage;
use crate::evaluation::large_values::{RowSource, batch_len};
use crate::evaluation::usage::ScanReport;
use crate::evaluation::{Context, row_numbers};
use crate::foundation::layout::large;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;
use crate::foundation::{Row, layout};

/// The number of rows that are fetched, locked or written together.
pub(crate) const BATCH_ROWS: usize = 1024;
/// A scan ends its batch early at this size.
const BATCH_BYTES: usize = 1 << 20;
/// How many key ranges are opened in one round trip, and the size of their first pages.
const PARALLEL_RANGES: usize = 64;
/// A statement that reads more rows leaves the I/O thread.
const SHORT_SCAN_ROWS: usize = 128;

type Page = Vec<(Bytes, Bytes)>;

/// One execution of an access path.
pub(crate) struct Cursor {
    path: Arc<AccessPath>,
    view: View,
    first_page: usize,
    started: bool,
    rows_read: usize,
    bytes_read: usize,
    /// Whether the keys imply the index conditions, which leaves only the residual filter.
    exact: bool,
    points: VecDeque<Bytes>,
    ranges: VecDeque<KeyRange>,
    /// Ranges being read, each with its first page until that is consumed.
    open: VecDeque<(Option<Page>, sql_storage::Scan)>,
    /// Entries read from a secondary index whose rows have not been fetched.
    entries: VecDeque<(Bytes, Bytes)>,
    /// The rows of the first entries, if one request has read both.
    first_rows: Option<Page>,
    /// The rest of a page whose large values were too many for one batch.
    unexpanded: Page,
    seen: Seen,
    /// Rows that have been read, and for which a filter with side effects has yet to be evaluated.
    untested: VecDeque<Row>,
    partitions: Option<Box<PartitionScan>>,
    report: ScanReport,
    /// How many rows the caller expects to need.
    expected_rows: Option<usize>,
    nearest: Option<Box<NearestRows>>,
}

/// The keys and numbers of the rows found so far, if the path can find one twice. Each starts with
/// the identifier of its table or index.
#[derive(Default)]
struct Seen(Option<(HashSet<Bytes>, Budget)>);

impl Seen {
    /// Returns whether it is new.
    fn insert(&mut self, context: &Context, name: &[u8]) -> Result<bool> {
        let empty = || (HashSet::new(), context.budget());
        let (names, budget) = self.0.get_or_insert_with(empty);
        let is_new = names.insert(Bytes::copy_from_slice(name));
        if is_new {
            budget.charge_bytes(name.len() + 2 * size_of::<Bytes>())?;
        }
        Ok(is_new)
    }
}

impl Cursor {
    /// `expected_rows` sizes the first request.
    pub(crate) fn new(path: Arc<AccessPath>, view: View, expected_rows: Option<usize>) -> Self {
        let first_page = expected_rows.unwrap_or(0).min(BATCH_ROWS);
        Self {
            path,
            view,
            first_page,
            started: false,
            rows_read: 0,
            bytes_read: 0,
            exact: true,
            points: Default::default(),
            ranges: Default::default(),
            open: Default::default(),
            entries: Default::default(),
            first_rows: None,
            unexpanded: Page::new(),
            seen: Default::default(),
            untested: VecDeque::new(),
            partitions: Default::default(),
            report: Default::default(),
            expected_rows,
            nearest: None,
        }
    }

    /// Reads the newest version of every row that the table itself stores.
    pub(crate) fn whole_table(rules: Arc<Rules>) -> Self {
        let columns = 0..=rules.table.key_position();
        Self {
            started: rules.partitions.is_some(),
            ..Self::new(
                Arc::new(AccessPath::new(rules, None, columns)),
                View::Latest,
                None,
            )
        }
    }

    /// Includes those that the filter has rejected.
    pub(crate) fn rows_read(&self) -> usize {
        self.rows_read
    }

    /// The next rows that pass the filter, possibly none, or `None` at the end.
    pub(crate) async fn next(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        let rows = if self.path.rules.partitions.is_some() {
            self.next_of_partitions(context).await
        } else if self.path.nearest().is_some() {
            self.next_nearest(context).await
        } else {
            self.next_own(context).await
        }?;
        context.count_rows(&*self.path, Stage::Scan, rows.as_ref().map_or(0, Vec::len));
        Ok(rows)
    }

    fn next_nearest<'a>(
        &'a mut self,
        context: &'a Context,
    ) -> futures::future::BoxFuture<'a, Result<Option<Vec<Row>>>> {
        // A caller that wants every row gets an exact search.
        let needed = self.expected_rows.unwrap_or(usize::MAX);
        let new = || Box::new(NearestRows::new(context, self.path.clone(), needed));
        Box::pin(self.nearest.get_or_insert_with(new).next(context))
    }

    async fn next_own(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        if !self.untested.is_empty() {
            return Box::pin(self.test_until_match(context)).await.map(Some);
        }
        let Some(mut rows) = self.next_unfiltered(context).await? else {
            return Ok(None);
        };
        if self.filter().is_some_and(Expr::is_row_wise) {
            self.untested = rows.into();
            return Box::pin(self.test_until_match(context)).await.map(Some);
        }
        let rows_read = rows.len();
        if let Some(filter) = self.filter() {
            let needs_io = filter.needs_io();
            for row in std::mem::take(&mut rows) {
                if if needs_io {
                    context.passes(Some(filter), &row).await?
                } else {
                    filter.is_true(&row, &context.eval())?
                } {
                    rows.push(row);
                }
            }
        }
        self.count(context, rows_read, rows.len());
        Ok(Some(rows))
    }

    /// What the keys leave to be tested.
    fn filter(&self) -> Option<&Expr> {
        if self.exact {
            self.path.residual.as_ref()
        } else {
            self.path.filter.as_ref()
        }
    }

    /// The first of the untested rows that passes the filter, if any does.
    async fn test_until_match(&mut self, context: &Context) -> Result<Vec<Row>> {
        while let Some(row) = self.untested.pop_front() {
            let filter = self.filter();
            let passes = context.passes(filter, &row).await?;
            self.count(context, 1, passes.into());
            if passes {
                return Ok(vec![row]);
            }
        }
        Ok(Vec::new())
    }

    /// For index advice. A caller of [`Self::next_unfiltered`] reports how many of its rows it
    /// needed.
    pub(crate) fn count(&mut self, context: &Context, rows_read: usize, rows_returned: usize) {
        self.report
            .add(context, &self.path, rows_read, rows_returned);
    }

    fn next_of_partitions<'a>(
        &'a mut self,
        context: &'a Context,
    ) -> futures::future::BoxFuture<'a, Result<Option<Vec<Row>>>> {
        Box::pin(async move {
            if !std::mem::replace(&mut self.started, true) {
                let scan = PartitionScan::start(&self.path, self.view, self.first_page, context);
                self.partitions = Some(Box::new(scan.await?));
            }
            match &mut self.partitions {
                Some(scan) => scan.next(context).await,
                None => Ok(None),
            }
        })
    }

    /// The next rows within the key ranges.
    pub(crate) async fn next_unfiltered(&mut self, context: &Context) -> Result<Option<Vec<Row>>> {
        if !std::mem::replace(&mut self.started, true) {
            let table = self.path.table();
            match &table.kind {
                TableKind::Sequence(_) => {
                    let (value, is_called) = Box::pin(context.sequence_state(table)).await?;
                    return Ok(Some(vec![vec![
                        value.into(),
                        Datum::Int(0),
                        is_called.into(),
                        Datum::Null,
                    ]]));
                }
                TableKind::MaterializedView(view)
                    if !view.populated && matches!(self.view, View::Statement) =>
                {
                    bail!(
                        OBJECT_NOT_IN_PREREQUISITE_STATE,
                        "materialized view \"{}\" has not been populated",
                        table.name
                    )
                }
                _ => match self.path.keys_in(context, self.view).await? {
                    Keys::Points(keys) => self.points = keys.into(),
                    Keys::Ranges { ranges, exact } => {
                        self.ranges = ranges.into();
                        self.exact = exact;
                    }
                },
            }
            if self.follows_entries() {
                Box::pin(self.find_first_rows(context)).await?;
            }
        }
        if !self.unexpanded.is_empty() {
            return Box::pin(self.next_expanded(context)).await.map(Some);
        }
        let is_indirect = self.path.is_secondary() || self.path.may_repeat();
        let mut page = if let Some(rows) = self.first_rows.take() {
            Some(rows)
        } else if is_indirect {
            Box::pin(self.next_indexed_rows(context)).await?
        } else {
            self.next_page(context).await?
        };
        self.rows_read += page.as_ref().map_or(0, Vec::len);
        self.path.last_rows_read.store(self.rows_read, Relaxed);
        self.bytes_read += page
            .iter()
            .flatten()
            .map(|(_, value)| value.len())
            .sum::<usize>();
        if self.rows_read > SHORT_SCAN_ROWS || self.bytes_read > SHORT_READ_BYTES {
            leave_io_thread().await;
            context.check_interrupt()?;
        }
        if let Some(page) = page.take_if(|page| page.iter().any(|(_, row)| large::is_large(row))) {
            self.unexpanded = page;
            return Box::pin(self.next_expanded(context)).await.map(Some);
        }
        let decode = |(key, value): &(Bytes, Bytes)| {
            layout::decode_row(self.path.table(), key, value, |position| {
                self.path.wanted[position]
            })
        };
        page.map(|page| page.iter().map(decode).collect())
            .transpose()
    }

    fn follows_entries(&self) -> bool {
        self.view == View::Statement
            && self.path.is_secondary()
            && self.path.has_plain_entries()
            && (self.path.needs == Needs::Row || !self.exact)
    }

    /// Reads the first index entries together with their rows, if one request can.
    async fn find_first_rows(&mut self, context: &Context) -> Result<()> {
        let search = match self.ranges.make_contiguous() {
            [] => Search::Keys(self.points.make_contiguous()),
            [range] => Search::Range {
                range,
                reverse: self.path.is_backward(),
                limit: match self.first_page {
                    0 => Transaction::FOUND_KEYS_MAX,
                    expected => expected,
                },
            },
            _ => return Ok(()),
        };
        let table = Some(self.path.table().storage);
        let Some(found) = context.transaction().find(search, table, None).await? else {
            return Ok(());
        };
        self.points.clear();
        self.ranges = found.rest.into_iter().collect();
        match found.rows {
            Some(rows) => self.first_rows = Some(rows),
            None => self.entries = found.entries.into(),
        }
        Ok(())
    }

    async fn next_expanded(&mut self, context: &Context) -> Result<Vec<Row>> {
        let count = batch_len(self.unexpanded.iter().map(|(_, row)| &row[..]));
        let batch = Vec::from_iter(self.unexpanded.drain(..count));
        let stored = Vec::from_iter(batch.iter().map(|(key, row)| (&key[..], &row[..])));
        let table = self.path.table();
        let wanted = |position: usize| self.path.wanted[position];
        let source = RowSource::View(self.view);
        let mut rows = Vec::with_capacity(count);
        for (key, plain) in context.expand_rows(table, &stored, source, &wanted).await? {
            rows.push(layout::decode_row(table, key, &plain, wanted)?);
        }
        Ok(rows)
    }

    async fn next_indexed_rows(&mut self, context: &Context) -> Result<Option<Page>> {
        if self.entries.is_empty() {
            let Some(page) = self.next_page(context).await? else {
                return Ok(None);
            };
            self.entries = page.into();
        }
        let entries: Page = self
            .entries
            .drain(..self.entries.len().min(BATCH_ROWS))
            .collect();
        let entries = self.with_row_keys(context, entries).await?;
        let table = self.path.table();
        let mut rows = Page::new();
        let mut keys = Vec::with_capacity(entries.len());
        // The rows that are fetched come last, so either all are or none.
        let is_covered = self.exact
            && match self.path.needs {
                Needs::Entry => entries
                    .iter()
                    .all(|(_, value)| !layout::covered_columns(value).is_empty()),
                needs => needs == Needs::Key,
            };
        for (key, value) in entries {
            let is_row = key.starts_with(&table.storage.to_be_bytes());
            let key = if is_row {
                key
            } else {
                layout::referenced_key(table, &value)
            };
            if self.path.may_repeat() && !self.seen.insert(context, &key)? {
                continue;
            }
            match () {
                () if is_row => rows.push((key, value)),
                () if is_covered => {
                    rows.push((key, value.slice_ref(layout::covered_columns(&value))))
                }
                () => keys.push(key),
            }
        }
        rows.extend(fetch(context, keys, self.view).await?);
        Ok(Some(rows))
    }

    /// Replaces the entries that name their row by a number with ones that have its key.
    async fn with_row_keys(&mut self, context: &Context, mut entries: Page) -> Result<Page> {
        let indexes = self.path.rules.indexes.iter();
        for index in indexes.filter(|index| index.options.numbers_rows) {
            let storage = index.definition.storage.to_be_bytes();
            let mut numbers = Vec::new();
            for (_, number) in entries.extract_if(.., |(key, _)| key.starts_with(&storage)) {
                if self
                    .seen
                    .insert(context, &[&storage, &number[..]].concat())?
                {
                    numbers.push(row_numbers::decode(&number)?);
                }
            }
            if !numbers.is_empty() {
                let found = row_numbers::find_rows(context, index, numbers, self.view);
                entries.extend(Box::pin(found).await?);
            }
        }
        Ok(entries)
    }

    async fn next_page(&mut self, context: &Context) -> Result<Option<Page>> {
        if !self.points.is_empty() {
            let keys = self
                .points
                .drain(..self.points.len().min(BATCH_ROWS))
                .collect();
            fetch(context, keys, self.view).await.map(Some)
        } else if self.open.is_empty() && self.ranges.is_empty() {
            Ok(None)
        } else {
            Box::pin(self.next_range_page(context)).await.map(Some)
        }
    }

    async fn next_range_page(&mut self, context: &Context) -> Result<Page> {
        context.check_interrupt()?;
        tokio::task::consume_budget().await;
        if self.open.is_empty() {
            let first_page =
                if self.first_page == 0 && (self.ranges.len() > 1 || self.path.uses_index()) {
                    PARALLEL_RANGES
                } else {
                    self.first_page
                };
            let opening = self
                .ranges
                .drain(..self.ranges.len().min(PARALLEL_RANGES))
                .map(|range| {
                    let mut scan = context.transaction().scan(
                        range,
                        ScanOptions {
                            view: self.view,
                            reverse: self.path.is_backward(),
                            first_page,
                        },
                    );
                    async move { scan.next_page().await.map(|page| (page, scan)) }
                });
            self.open = futures::future::try_join_all(opening.collect::<Vec<_>>())
                .await?
                .into();
        }
        let mut page = Page::new();
        let mut bytes = 0;
        while page.len()
            < if self.first_page > 0 {
                self.first_page
            } else {
                BATCH_ROWS
            }
            && bytes < BATCH_BYTES
            && let Some((first, scan)) = self.open.front_mut()
        {
            match if first.is_some() {
                first.take()
            } else {
                scan.next_page().await?
            } {
                Some(entries) => page.extend(
                    entries
                        .into_iter()
                        .inspect(|(_, value)| bytes += value.len()),
                ),
                None => _ = self.open.pop_front(),
            }
        }
        Ok(page)
    }
}

async fn fetch(context: &Context, keys: Vec<Bytes>, view: View) -> Result<Page> {
    let values = context.transaction().get(&keys, view).await?;
    Ok(keys
        .into_iter()
        .zip(values)
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

pub(crate) fn project(row: &[Datum], positions: &[usize]) -> Row {
    positions
        .iter()
        .map(|position| row[*position].clone())
        .collect()
}
