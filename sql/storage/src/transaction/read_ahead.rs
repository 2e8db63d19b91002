//! Serves a routine's point reads from one scan, while their keys ascend.
//!
//! Each such statement then has the scan's snapshot instead of a newer one. The caller
//! [forgets](Transaction::forget_read_ahead) the page before it does anything else, so the result
//! is as if the reads had run without a pause. A key is never served twice, so a loop that polls a
//! row still sees it change.

use super::{PIPELINED_KEYS_MAX, State, Transaction, View, unpack};
use crate::link::Delivery;
use crate::place::STORAGE_ID_BYTES;
use crate::range::successor;
use crate::resp::{Args, Reply};
use crate::{Database, KeyRange, Place};
use bytes::Bytes;
use sql_types::Result;
use std::collections::VecDeque;

/// The ascending reads before the first scan. Random keys rarely get this far.
const STREAK_MIN: u32 = 4;
const FIRST_PAGE_KEYS: usize = 8;
/// A page was worth its cost if one in this many of its rows was used.
const ROWS_PER_HIT_MAX: usize = 4;

/// See [`Transaction::read_ahead`].
pub struct ReadingAhead<'a>(&'a Transaction);

#[derive(Default)]
pub(super) struct ReadAhead {
    pub(super) is_allowed: bool,
    last_key: Bytes,
    streak: u32,
    /// Each doubles the streak that the next scan needs.
    wasted_pages: u32,
    page: Option<Page>,
}

struct Page {
    /// Those after the last key that was served.
    rows: VecDeque<(Bytes, Bytes)>,
    /// The scan has covered the keys before this one.
    end: Bytes,
    /// How many rows the scan has asked for.
    limit: usize,
    hits: usize,
    snapshot: u64,
    catalog_version: Option<u64>,
    /// A row's large values are read at the same snapshot.
    pin: (Database, u64),
}

impl Transaction {
    /// Until the result is dropped, a read of one key may come from an earlier statement's scan.
    /// The statement must read nothing else, and change nothing.
    pub fn read_ahead(&self) -> ReadingAhead<'_> {
        let mut state = self.state();
        state.read_ahead.is_allowed = self.can_run_programs(&state);
        ReadingAhead(self)
    }

    /// Makes the next read see what has been committed by now.
    pub fn forget_read_ahead(&self) {
        self.state().read_ahead = ReadAhead::default();
    }
}

impl Transaction {
    /// The stored value of a key, or `None` if that needs an ordinary read.
    pub(super) async fn get_ahead(&self, key: &Bytes) -> Result<Option<Option<Bytes>>> {
        let limit = {
            let state = &mut *self.state();
            let ahead = &mut state.read_ahead;
            let is_same_table =
                key.first_chunk::<STORAGE_ID_BYTES>() == ahead.last_key.first_chunk();
            let is_ascending = is_same_table && *key > ahead.last_key;
            ahead.last_key = key.clone();
            let covers = |page: &Page| {
                *key < page.end && (state.snapshot == 0 || state.snapshot == page.snapshot)
            };
            if is_ascending && ahead.page.as_ref().is_some_and(covers) {
                return state.take_from_page(key).map(Some);
            }
            ahead.next_limit(is_ascending)
        };
        // Another store would need a request for the snapshot as well.
        let Some(limit) = limit.filter(|_| self.0.database.place_of(key) == Place::HOME) else {
            return Ok(None);
        };
        let page = self.scan_ahead(key, limit).await?;
        let mut state = self.state();
        // A scan that stops among deleted rows may not have reached the key.
        if *key >= page.end {
            return Ok(None);
        }
        state.read_ahead.page = Some(page);
        state.take_from_page(key).map(Some)
    }

    async fn scan_ahead(&self, first_key: &Bytes, limit: usize) -> Result<Page> {
        let table = KeyRange::prefix(&first_key[..STORAGE_ID_BYTES]);
        let is_latest = false;
        let is_reverse = false;
        let args = Args::of(&[])
            .flag(is_latest)
            .arg(first_key)
            .arg(&table.end)
            .flag(is_reverse)
            .number(limit);
        let reply = self.request(Place::HOME, "SQL.SCAN", &args, Delivery::Immediate);
        let [packed, last_key] = reply.await?.fields()?;
        let mut packed = packed.bytes()?;
        let mut rows = VecDeque::with_capacity(limit);
        while !packed.is_empty() {
            rows.push_back((unpack(&mut packed)?, unpack(&mut packed)?));
        }
        let last_key = last_key.optional(Reply::bytes)?;
        let state = self.state();
        let database = &self.0.database;
        Ok(Page {
            rows,
            end: last_key.map_or(table.end, |last| successor(&last)),
            limit,
            hits: 0,
            snapshot: state.snapshot,
            catalog_version: state.catalog_version,
            pin: (database.clone(), database.pin(Place::HOME, state.snapshot)),
        })
    }
}

impl ReadAhead {
    /// Drops the page, and returns the size of the next if there is to be one.
    fn next_limit(&mut self, is_ascending: bool) -> Option<usize> {
        if let Some(page) = self.page.take() {
            if is_ascending && page.hits * ROWS_PER_HIT_MAX >= page.limit {
                return Some((page.limit * 2).min(PIPELINED_KEYS_MAX));
            }
            self.wasted_pages += 1;
            self.streak = 0;
        }
        self.streak = if is_ascending { self.streak + 1 } else { 0 };
        let needed = STREAK_MIN.saturating_mul(2u32.saturating_pow(self.wasted_pages));
        (self.streak >= needed).then_some(FIRST_PAGE_KEYS)
    }
}

impl State {
    /// The page covers the key.
    fn take_from_page(&mut self, key: &Bytes) -> Result<Option<Bytes>> {
        let page = self.read_ahead.page.as_mut().expect("there is a page");
        page.hits += 1;
        let skipped = page.rows.partition_point(|(other, _)| other < key);
        page.rows.drain(..skipped);
        let row = page.rows.pop_front_if(|(other, _)| other == key);
        self.snapshot = page.snapshot;
        self.catalog_version = page.catalog_version;
        self.check_catalog()?;
        self.note_read(View::Statement, || KeyRange::key(key));
        Ok(row.map(|(_, value)| value))
    }
}

impl Drop for ReadingAhead<'_> {
    fn drop(&mut self) {
        self.0.state().read_ahead.is_allowed = false;
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let (database, number) = &self.pin;
        database.end(*number);
    }
}
