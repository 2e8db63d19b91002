//! Finds a few rows through an index, and locks them, in one request.

use super::{Effect, Progress};
use crate::range::successor;
use crate::resp::{Args, Reply, malformed};
use crate::transaction::{PIPELINED_KEYS_MAX, State, unpack};
use crate::{KeyRange, LockMode, Transaction, View};
use bytes::Bytes;
use sql_types::Result;

type Page = Vec<(Bytes, Bytes)>;

/// The keys to read, which must belong to one table or index.
#[derive(Clone, Copy)]
pub enum Search<'a> {
    /// These, if they exist.
    Keys(&'a [Bytes]),
    /// The first page of a range.
    Range {
        /// The range.
        range: &'a KeyRange,
        /// Whether it is read backward.
        reverse: bool,
        /// The most keys in the page.
        limit: usize,
    },
}

/// What a [`Search`] has found in [`View::Statement`].
pub struct Found {
    /// The keys and their values.
    pub entries: Page,
    /// The part of the range that has not been read.
    pub rest: Option<KeyRange>,
    /// The row of each entry, if all were read and all that was asked for was locked.
    pub rows: Option<Page>,
}

impl Transaction {
    /// The most keys of a [`Search`].
    pub const FOUND_KEYS_MAX: usize = PIPELINED_KEYS_MAX;

    /// Reads keys. With `table`, they are entries of one of its indexes, whose values are the keys
    /// of their rows without the table's identifier. With `lock`, it locks the rows if all are free
    /// and unchanged since the snapshot.
    ///
    /// Returns `None` if the caller must use ordinary reads instead.
    pub async fn find(
        &self,
        search: Search<'_>,
        table: Option<u32>,
        lock: Option<LockMode>,
    ) -> Result<Option<Found>> {
        let Some(first_key) = self.first_searchable_key(search)? else {
            return Ok(None);
        };
        let place = self.0.database.place_of(first_key);
        let mut steps = search.steps();
        if let Some(table) = table {
            steps = steps.arg("FOLLOW").arg(table.to_be_bytes());
        }
        let mut effect = Effect::None;
        if let Some(mode) = lock {
            steps = steps.arg("LOCK").arg(mode.keyword());
            effect = Effect::RowLocks;
        }
        let Progress::Ran(mut results) = self.run_program(place, &steps, effect).await? else {
            return Ok(None);
        };
        let searches = match search {
            Search::Keys(keys) => keys.len(),
            Search::Range { .. } => 1,
        };
        // Large values have ended the reply early.
        if results.pages.len() < searches {
            return Ok(None);
        }

        let mut entries = Page::new();
        let mut last_key = None;
        for page in results.pages.by_ref().take(searches) {
            last_key = read_page(page, &mut entries)?;
        }
        let mut state = self.state();
        let rest = state.note_search(search, last_key);
        state.keys.read += entries.len() as u64;
        let rows = match table {
            _ if !results.is_complete => None,
            None => Some(entries.clone()),
            Some(_) => {
                let mut rows = Page::with_capacity(entries.len());
                read_page(results.pages.next().ok_or_else(malformed)?, &mut rows)?;
                state.with_own_rows(rows)?
            }
        };
        Ok(Some(Found {
            entries,
            rest,
            rows,
        }))
    }

    /// `None` unless the store alone has the answer to a search, and a program can ask for it.
    fn first_searchable_key<'a>(&self, search: Search<'a>) -> Result<Option<&'a Bytes>> {
        let (first_key, count, has_own_writes) = match search {
            Search::Keys([]) => return Ok(None),
            Search::Keys(keys) => {
                let is_written = |key: &Bytes| self.own_write(key).is_some();
                (&keys[0], keys.len(), keys.iter().any(is_written))
            }
            Search::Range { range, limit, .. } => (&range.start, limit, self.has_written(range)),
        };
        let state = self.open_state()?;
        let is_possible = self.can_run_programs(&state)
            && count <= Self::FOUND_KEYS_MAX
            && !has_own_writes
            && !state.is_known_empty(first_key);
        Ok(is_possible.then_some(first_key))
    }
}

impl Search<'_> {
    fn steps(self) -> Args {
        let steps = Args::of(&[]);
        match self {
            Search::Keys(keys) => keys.iter().fold(steps, |all, key| all.arg("GET").arg(key)),
            Search::Range {
                range,
                reverse,
                limit,
            } => steps
                .arg("SCAN")
                .arg(&range.start)
                .arg(&range.end)
                .flag(reverse)
                .number(limit),
        }
    }
}

impl State {
    /// Notes what has been read, and returns what is left of a range.
    fn note_search(&mut self, search: Search<'_>, last_key: Option<Bytes>) -> Option<KeyRange> {
        let (range, reverse) = match search {
            Search::Range { range, reverse, .. } => (range, reverse),
            Search::Keys(keys) => {
                for key in keys {
                    self.note_read(View::Statement, || KeyRange::key(key));
                }
                return None;
            }
        };
        let Some(last_key) = last_key else {
            self.note_read(View::Statement, || range.clone());
            return None;
        };
        let mut read = range.clone();
        let mut rest = range.clone();
        if reverse {
            read.start = last_key.clone();
            rest.end = last_key;
        } else {
            read.end = successor(&last_key);
            rest.start = read.end.clone();
        }
        self.note_read(View::Statement, || read);
        Some(rest)
    }

    /// An update of other columns leaves a row's index entries as they are stored.
    fn with_own_rows(&mut self, mut rows: Page) -> Result<Option<Page>> {
        self.keys.read += rows.len() as u64;
        for (key, value) in &mut rows {
            self.note_read(View::Statement, || KeyRange::key(key));
            match self.writes.get(key, View::Statement)? {
                None => {}
                Some(Some(own)) => *value = own,
                Some(None) => return Ok(None),
            }
        }
        Ok(Some(rows))
    }
}

/// Appends the rows of a page, and returns its last key unless it has ended its range.
fn read_page(page: Reply, rows: &mut Page) -> Result<Option<Bytes>> {
    let [packed, last_key] = page.fields()?;
    let mut packed = packed.bytes()?;
    while !packed.is_empty() {
        rows.push((unpack(&mut packed)?, unpack(&mut packed)?));
    }
    last_key.optional(Reply::bytes)
}
