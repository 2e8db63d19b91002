//! Reads rows that have [large values](crate::foundation::layout::large).
//!
//! A stored row is *expanded* to a plain row with the columns that its reader wants, before it is
//! decoded. Its other large values read as NULL, and are neither fetched nor decompressed.

mod locked;

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;
use sql_planner::metadata::Table;
use sql_storage::View;
use sql_types::{Result, codec};

pub(crate) use self::locked::{ColumnUse, OldState, OldValue, OldValues};
use super::Context;
use crate::foundation::layout::large::{self, LargeValue, Location};
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;
use crate::foundation::{Row, layout};

/// A batch of rows ends once their large values have this size.
const BATCH_BYTES: usize = 4 << 20;
/// The chunks that are requested together.
const FETCHED_CHUNKS: usize = 32;

/// A storage key, and the row that it has.
pub(crate) type StoredRow<'a> = (&'a [u8], &'a [u8]);
/// Whether the column at a position is read.
pub(crate) type Wanted<'a> = &'a (dyn Fn(usize) -> bool + Sync);

/// How a row was read. Its chunks must be read in the same way.
#[derive(Clone, Copy)]
pub(crate) enum RowSource {
    /// By a scan or a point read.
    View(View),
    /// From the snapshot, without the transaction's own writes.
    Committed,
    /// At an earlier revision.
    Revision(u64),
    /// With its lock.
    Lock,
}

impl RowSource {
    /// The statement's snapshot and the writes before it.
    pub(crate) const STATEMENT: Self = Self::View(View::Statement);
    /// The newest data and all own writes.
    pub(crate) const LATEST: Self = Self::View(View::Latest);
}

/// Cuts a page into the batches that may be expanded together.
pub(crate) fn expansion_batches<'p, 'r>(
    mut rows: &'p [StoredRow<'r>],
) -> impl Iterator<Item = &'p [StoredRow<'r>]> {
    std::iter::from_fn(move || {
        let count = batch_len(rows.iter().map(|(_, row)| *row));
        rows.split_off(..count).filter(|batch| !batch.is_empty())
    })
}

/// The number of leading rows in the first batch. Columns that are not wanted count too, because a
/// statement may go on to lock the batch and read them.
pub(crate) fn batch_len<'a>(rows: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut bytes = 0;
    let fits = |row: &&[u8]| {
        let has_room = bytes < BATCH_BYTES;
        // Expanding a malformed row reports it.
        if large::is_large(row)
            && let Ok((values, _)) = large::split(row)
        {
            bytes += values.iter().map(|value| value.size).sum::<usize>();
        }
        has_room
    };
    rows.take_while(fits).count()
}

/// A row with only the large values that are wanted.
struct Parts<'a> {
    values: Vec<LargeValue>,
    plain: &'a [u8],
}

impl<'a> Parts<'a> {
    fn new(table: &Table, row: &'a [u8], wanted: Wanted<'_>) -> Result<Self> {
        let (mut values, plain) = large::split(row)?;
        let is_live = |position: usize| table.columns.get(position).is_some_and(|own| !own.dropped);
        values.retain(|value| is_live(value.position) && wanted(value.position));
        Ok(Self { values, plain })
    }

    fn large_bytes(&self) -> usize {
        self.values.iter().map(|value| value.size).sum()
    }

    /// The plain row, or `None` if a chunk is gone. It takes all its chunks in either case.
    async fn assemble(self, chunks: &mut Chunks<'_>) -> Result<Option<Cow<'a, [u8]>>> {
        if self.values.is_empty() {
            return Ok(Some(Cow::Borrowed(self.plain)));
        }
        let mut row = Vec::with_capacity(self.plain.len() + self.large_bytes());
        let mut rest = self.plain;
        let mut next_position = 0;
        let mut is_complete = true;
        for value in &self.values {
            let before = rest;
            for _ in next_position..value.position {
                codec::skip_value(&mut rest)?;
            }
            row.extend_from_slice(&before[..before.len() - rest.len()]);
            // The NULL in its place.
            codec::skip_value(&mut rest)?;
            next_position = value.position + 1;

            if let Location::Inline(frame) = &value.location {
                large::decompress(frame, value.size, &mut row)?;
                continue;
            }
            for size in value.chunk_sizes() {
                match chunks.next().await? {
                    Some(chunk) => large::decode_chunk(&chunk, size, &mut row)?,
                    None => is_complete = false,
                }
            }
        }
        row.extend_from_slice(rest);
        Ok(is_complete.then_some(Cow::Owned(row)))
    }
}

/// The chunks of some rows in order, fetched a few at a time.
struct Chunks<'a> {
    context: &'a Context,
    source: RowSource,
    unread: VecDeque<Bytes>,
    fetched: VecDeque<Option<Bytes>>,
}

impl<'a> Chunks<'a> {
    /// Fails if the expanded rows would not fit in the statement's memory.
    async fn of(
        context: &'a Context,
        table: &Table,
        rows: &[Parts<'_>],
        source: RowSource,
    ) -> Result<Self> {
        let bytes: usize = rows.iter().map(Parts::large_bytes).sum();
        if bytes > SHORT_READ_BYTES {
            leave_io_thread().await;
            context.check_interrupt()?;
            context.memory().check(bytes)?;
        }
        let mut unread = VecDeque::new();
        for value in rows.iter().flat_map(|row| &row.values) {
            unread.extend(value.chunk_keys(table.storage));
        }
        Ok(Self {
            context,
            source,
            unread,
            fetched: VecDeque::new(),
        })
    }

    /// `None` if the chunk is gone.
    async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.fetched.is_empty() {
            self.context.check_interrupt()?;
            let keys = Vec::from_iter(self.unread.iter().take(FETCHED_CHUNKS).cloned());
            self.fetched = self.context.get_from(self.source, &keys).await?.into();
            self.unread.drain(..self.fetched.len());
        }
        self.fetched.pop_front().ok_or_else(large::malformed)
    }
}

impl Context {
    /// Expands and decodes one row, as [`layout::decode_row`] does. See [`Self::expand_rows`].
    pub(crate) async fn read_row(
        &self,
        table: &Table,
        row: StoredRow<'_>,
        source: RowSource,
        wanted: Wanted<'_>,
    ) -> Result<Option<Row>> {
        let (key, value) = row;
        if !large::is_large(value) {
            return layout::decode_row(table, key, value, wanted).map(Some);
        }
        let expanded = Box::pin(self.expand_rows(table, &[row], source, wanted)).await?;
        let decode =
            |(_, value): &(_, Cow<'_, [u8]>)| layout::decode_row(table, key, value, wanted);
        expanded.first().map(decode).transpose()
    }

    /// The plain forms of one [batch](expansion_batches) of a table's rows.
    ///
    /// A source without a snapshot may have lost a row's chunks since it returned the row, unless
    /// the row is locked against updates. The result then has the newest version, or lacks the row.
    pub(crate) async fn expand_rows<'r>(
        &self,
        table: &Table,
        rows: &[StoredRow<'r>],
        source: RowSource,
        wanted: Wanted<'_>,
    ) -> Result<Vec<(&'r [u8], Cow<'r, [u8]>)>> {
        let mut expanded = Vec::with_capacity(rows.len());
        if !rows.iter().any(|(_, row)| large::is_large(row)) {
            expanded.extend(rows.iter().map(|&(key, row)| (key, Cow::Borrowed(row))));
            return Ok(expanded);
        }
        let mut all_parts = Vec::with_capacity(rows.len());
        for (_, row) in rows {
            all_parts.push(Parts::new(table, row, wanted)?);
        }
        let mut chunks = Chunks::of(self, table, &all_parts, source).await?;
        for (&(key, row), parts) in rows.iter().zip(all_parts) {
            let plain = match parts.assemble(&mut chunks).await? {
                Some(plain) => Some(plain),
                None => {
                    let newest = self.expand_newest(table, (key, row), source, wanted);
                    Box::pin(newest).await?.map(Cow::Owned)
                }
            };
            expanded.extend(plain.map(|plain| (key, plain)));
        }
        Ok(expanded)
    }

    /// Reads a row again until it finds a version with all its chunks.
    async fn expand_newest(
        &self,
        table: &Table,
        (key, incomplete): StoredRow<'_>,
        source: RowSource,
        wanted: Wanted<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let keys = [Bytes::copy_from_slice(key)];
        let mut incomplete = Bytes::copy_from_slice(incomplete);
        while let Some(row) = self.get_from(source, &keys).await?.pop().flatten() {
            ensure!(
                row != incomplete,
                DATA_CORRUPTED,
                "a part of a large value in \"{}\" is missing",
                table.name
            );
            let parts = Parts::new(table, &row, wanted)?;
            let mut chunks = Chunks::of(self, table, std::slice::from_ref(&parts), source).await?;
            if let Some(plain) = parts.assemble(&mut chunks).await? {
                return Ok(Some(plain.into_owned()));
            }
            incomplete = row;
        }
        Ok(None)
    }

    /// The values of at least one leading key.
    async fn get_from(&self, source: RowSource, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let transaction = self.transaction();
        match source {
            RowSource::View(view) => transaction.get(keys, view).await,
            RowSource::Committed => transaction.get_committed(keys, View::Statement).await,
            RowSource::Revision(revision) => transaction.get_at(keys, revision).await,
            RowSource::Lock => {
                // The locks of a suspended query belong to the statement that fetches its rows.
                let holder = self.fetcher().unwrap_or_else(|| self.shared());
                holder.transaction().get(keys, View::Latest).await
            }
        }
    }
}
