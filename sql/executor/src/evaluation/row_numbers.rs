//! The numbers by which an index with many entries per row names its rows, if their keys are long.
//!
//! Numbers ascend, so an entry takes about one byte in its posting list. The index also has two
//! entries for each row with terms. Their keys end with their values, so they are postings too:
//!
//! | Entry | Key after the identifier | Value | Used by |
//! | --- | --- | --- | --- |
//! | Row | [`ROW`], number, row's key | The row's key | Searches |
//! | Number | [`NUMBER`], hash of the row's key, number | The number | Updates and deletes |
//!
//! A row gets both together with all its terms, under its lock. One that has a number is therefore
//! complete in an index that is still being built.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use sql_storage::{KeyRange, ScanOptions, View};
use sql_types::index::hash_term;
use sql_types::{Datum, Result};

use super::Context;
use crate::catalog::rules::BoundIndex;

/// These follow the storage identifier, like the number of a key part.
const ROW: u8 = 0x80;
const NUMBER: u8 = 0x81;
/// Keys can share a hash, so a number is confirmed by its row entry.
const HASH_BYTES: usize = 4;
/// Reading this many unwanted entries costs about as much as another request.
const GAP_MAX: u64 = 16;
const PARALLEL_SCANS: usize = 64;
/// Larger pages are not pipelined.
const FIRST_PAGE: usize = 64;

type Entry = (Bytes, Bytes);

/// The numbers of the rows that one batch of changes writes in one index. Rows' keys are without
/// their identifier.
pub(crate) struct RowNumbers<'a> {
    context: &'a Context,
    index: &'a BoundIndex,
    known: HashMap<Bytes, u64>,
    unused: Range<u64>,
}

impl<'a> RowNumbers<'a> {
    /// Finds the numbers of locked rows, and reserves `new_count` more.
    pub(crate) async fn load(
        context: &'a Context,
        index: &'a BoundIndex,
        rows: Vec<Bytes>,
        new_count: usize,
    ) -> Result<Self> {
        let buckets = rows.iter().map(|row| KeyRange::prefix(&bucket(index, row)));
        let buckets = scan_all(context, buckets.collect(), View::Latest).await?;
        let mut candidates = Vec::new();
        for (row, entries) in rows.into_iter().zip(buckets) {
            for (_, number) in entries {
                candidates.push((row.clone(), decode(&number)?));
            }
        }
        let row_entries: Vec<_> = candidates
            .iter()
            .map(|(row, number)| row_entry(index, row, *number).0)
            .collect();
        let confirmations = context.transaction().get(&row_entries, View::Latest);
        let confirmed = candidates.into_iter().zip(confirmations.await?);
        Ok(Self {
            context,
            index,
            known: confirmed
                .filter_map(|(candidate, entry)| entry.and(Some(candidate)))
                .collect(),
            unused: reserve(context, new_count).await?,
        })
    }

    pub(crate) fn has(&self, row: &[u8]) -> bool {
        self.known.contains_key(row)
    }

    /// Given the keys of a row's versions that have terms, updates its two entries. Returns what
    /// the terms of each version end with. The first is `None` if the row has no number yet.
    pub(crate) fn replace(&mut self, [old, new]: [Option<Bytes>; 2]) -> Result<[Option<Bytes>; 2]> {
        let old_number = old.as_ref().and_then(|row| self.known.remove(row));
        let old = old.zip(old_number);
        let new = new.map(|row| {
            let number = old_number.or_else(|| self.unused.next());
            (row, number.expect("the caller has reserved enough numbers"))
        });
        if old != new {
            let transaction = self.context.transaction();
            let entries_of = |(row, number): &(Bytes, u64)| entries(self.index, row, *number);
            for (key, _) in old.iter().flat_map(entries_of) {
                transaction.delete(key)?;
            }
            for (key, value) in new.iter().flat_map(entries_of) {
                transaction.put(key, value)?;
            }
        }
        self.known.extend(new.clone());
        Ok([old, new].map(|version| version.map(|(_, number)| encode(number))))
    }
}

/// Numbers that no row of the database has had.
pub(crate) async fn reserve(context: &Context, count: usize) -> Result<Range<u64>> {
    if count == 0 {
        return Ok(0..0);
    }
    let first = context.transaction().unique_ids(count as u64).await?;
    Ok(first..first + count as u64)
}

/// The row entries for some numbers. Their values are those of an ordinary index's entries.
pub(crate) async fn find_rows(
    context: &Context,
    index: &BoundIndex,
    mut numbers: Vec<u64>,
    view: View,
) -> Result<Vec<Entry>> {
    numbers.sort_unstable();
    let start_of = |number| Bytes::from(index.tagged(ROW, &encode(number)));
    let ranges = numbers
        .chunk_by(|number, next| next - number <= GAP_MAX)
        .map(|nearby| KeyRange {
            start: start_of(nearby[0]),
            end: start_of(nearby[nearby.len() - 1] + 1),
        });
    let pages = scan_all(context, ranges.collect(), view).await?;
    let mut found = Vec::with_capacity(numbers.len());
    for (key, row) in pages.into_iter().flatten() {
        let number = decode(&key[..key.len() - row.len()])?;
        if numbers.binary_search(&number).is_ok() {
            found.push((key, row));
        }
    }
    Ok(found)
}

/// The two entries of a row.
pub(crate) fn entries(index: &BoundIndex, row: &[u8], number: u64) -> [Entry; 2] {
    let value = encode(number);
    let number_key = [&bucket(index, row)[..], &value].concat();
    [row_entry(index, row, number), (number_key.into(), value)]
}

fn row_entry(index: &BoundIndex, row: &[u8], number: u64) -> Entry {
    let key = Bytes::from(index.tagged(ROW, &[&encode(number), row].concat()));
    let value = key.slice(key.len() - row.len()..);
    (key, value)
}

/// What a row's number entry starts with.
fn bucket(index: &BoundIndex, row: &[u8]) -> Vec<u8> {
    let hash = hash_term([&Datum::Bytea(row.into())]);
    index.tagged(NUMBER, &hash[..HASH_BYTES])
}

pub(crate) fn encode(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The number that `bytes` end with.
pub(crate) fn decode(bytes: &[u8]) -> Result<u64> {
    let number = bytes.last_chunk().copied().map(u64::from_be_bytes);
    number.ok_or_else(|| error!(DATA_CORRUPTED, "an index entry has no row number"))
}

/// The entries of each range, which must be short.
async fn scan_all(context: &Context, ranges: Vec<KeyRange>, view: View) -> Result<Vec<Vec<Entry>>> {
    let options = ScanOptions {
        view,
        reverse: false,
        first_page: FIRST_PAGE,
    };
    let scans = ranges.into_iter().map(|range| {
        let mut scan = context.transaction().scan(range, options);
        async move {
            let mut entries = Vec::new();
            while let Some(page) = scan.next_page().await? {
                entries.extend(page);
            }
            Ok(entries)
        }
    });
    let scans = stream::iter(Vec::from_iter(scans));
    scans.buffered(PARALLEL_SCANS).try_collect().await
}
