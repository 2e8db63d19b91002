//! A transaction's uncommitted writes. The current statement's are kept apart, because its own
//! scans must not see them.
//!
//! When the writes in memory reach their limit, all of them [spill] at once. So if a
//! layer has runs, no older layer has writes in memory, and layers are combined without I/O.

mod commit;
pub(crate) mod spill;
#[cfg(test)]
mod tests;
mod undo;

use crate::Transaction;
use crate::moves::Move;
use crate::parts::PART_BYTES;
use crate::range::KEY_BYTES_MAX;
use crate::{KeyRange, SortedRows, View};
use bytes::Bytes;
use spill::{Layer, Merge, SegmentFile, Span, WRITE_BYTES, resident_bytes_max};
use sql_types::{Budget, Error, Memory, Result, sqlstate};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use undo::{UndoLog, UndoPosition};

/// Leaves space for the rest of a staged part within the store's 2 MiB.
const VALUE_BYTES_MAX: usize = 2_000_000;
/// For a transaction without a statement's limits, which never spills.
const BUFFER_BYTES_MAX: usize = 8 << 30;
/// The engine follows only the rows of small commits, so a longer list would be of no use.
const MOVES_MAX: usize = 4096;

/// Adds a transaction's last writes.
pub(crate) type CommitHook =
    for<'a> fn(&'a Transaction) -> Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

pub(crate) enum Operation {
    DropRange(KeyRange),
    DropSequence(Vec<u8>),
    ChangeCatalog,
    /// Runs in this process, and is not sent.
    BeforeCommit(CommitHook),
}

/// A state to which the buffer can return.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    undo: UndoPosition,
    schema_changes: usize,
    moves: usize,
    loads: usize,
    bytes: usize,
    spilled_bytes: usize,
}

#[derive(Default)]
pub(crate) struct WriteBuffer {
    published: Layer,
    pending: Layer,
    /// The pending writes of the statements that enclose the current one, outermost first.
    enclosing: Vec<Layer>,
    schema_changes: Vec<Operation>,
    /// With [`MOVES_MAX`] of them, later ones may be missing.
    moves: Vec<Move>,
    /// Set from that when the transaction commits.
    has_unlisted_moves: bool,
    /// The first contents of new ranges. Every view sees them, below the other writes.
    loads: Vec<(KeyRange, Arc<SortedRows>)>,
    /// Stays set after a rollback.
    has_deleted: bool,
    undo: UndoLog,
    statement_start: Mark,
    /// The estimated memory of all writes so far, and its value at the last spill.
    bytes: usize,
    spilled_bytes: usize,
    /// The reservation for the difference in the limit of the process.
    budget: Option<Budget>,
    /// The limits of the running statement.
    statement: Option<Memory>,
    /// From the first spill on.
    file: Option<Arc<SegmentFile>>,
    /// See [`WriteBuffer::peek`]. It stays set after a rollback.
    read_error: OnceLock<Error>,
}

pub(crate) fn check_key(key: &[u8]) -> Result<()> {
    check_size("index row", key.len(), KEY_BYTES_MAX)
}

pub(crate) fn check_sizes(key: &[u8], value: &[u8]) -> Result<()> {
    check_key(key)?;
    check_size("row or definition", value.len(), VALUE_BYTES_MAX)
}

fn check_size(what: &str, size: usize, max: usize) -> Result<()> {
    if size <= max {
        Ok(())
    } else {
        Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("{what} size {size} exceeds maximum {max}"),
        ))
    }
}

impl WriteBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.published.is_empty()
            && self.pending.is_empty()
            && self.schema_changes.is_empty()
            && self.loads.is_empty()
    }

    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        check_sizes(&key, value.as_deref().unwrap_or_default())?;
        self.reserve(WRITE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len))?;
        self.has_deleted |= value.is_none();
        self.pending.resident.insert(key, value);
        Ok(())
    }

    pub(crate) fn load(&mut self, range: KeyRange, rows: SortedRows) -> Result<()> {
        // The floor keeps `is_large` true for rows that need several parts.
        self.reserve(rows.bytes().max(PART_BYTES.min(WRITE_BYTES * rows.len())))?;
        if rows.len() > 0 {
            self.loads.push((range, Arc::new(rows)));
        }
        Ok(())
    }

    /// The first contents of the range that has `key`.
    fn loaded(&self, key: &[u8]) -> Option<&SortedRows> {
        self.loads
            .iter()
            .find(|(range, _)| range.contains(key))
            .map(|(_, rows)| &**rows)
    }

    pub(crate) fn copy_published(&self) -> WriteBuffer {
        let mut published = self.published.clone();
        // A nested statement also sees what the statements around it have written.
        for layer in &self.enclosing {
            published.absorb(layer.clone());
        }
        WriteBuffer {
            published,
            loads: self.loads.clone(),
            ..WriteBuffer::default()
        }
    }

    /// Accounts for a write that is about to be added, and first spills the others if it would not
    /// fit beside them.
    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.check_readable()?;
        let resident_bytes = self.resident_bytes() + bytes;
        if let Some(statement) = &self.statement {
            let budget = self
                .budget
                .get_or_insert_with(|| statement.sibling(usize::MAX, 0).budget());
            let fits = resident_bytes <= resident_bytes_max(statement)
                && budget.charge_bytes(resident_bytes - budget.bytes()).is_ok();
            if !fits {
                self.spill(&statement.clone())?;
                let budget = self.budget.as_mut().expect("it was just inserted");
                budget.clear();
                budget.charge_bytes(bytes)?;
            }
        } else {
            check_size("transaction", resident_bytes, BUFFER_BYTES_MAX)?;
        }
        self.bytes += bytes;
        Ok(())
    }

    fn resident_bytes(&self) -> usize {
        self.bytes - self.spilled_bytes
    }

    /// The oldest layer goes first, so that the module's invariant also holds after an error.
    #[cold]
    fn spill(&mut self, statement: &Memory) -> Result<()> {
        if self.resident_bytes() == 0 {
            return Ok(());
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(SegmentFile::new(statement)?),
        };
        for (_, rows) in &mut self.loads {
            if rows.bytes() > 0 {
                *rows = Arc::new(rows.spilled(file)?);
            }
        }
        self.undo.spill(&mut self.published, file)?;
        for layer in self.enclosing.iter_mut().chain([&mut self.pending]) {
            layer.spill(file)?;
        }
        self.spilled_bytes = self.bytes;
        Ok(())
    }

    pub(crate) fn limit_statement(&mut self, memory: &Memory) {
        self.statement = Some(memory.clone());
    }

    /// True for every buffer that needs more than one part.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes + WRITE_BYTES * self.schema_changes.len() >= PART_BYTES / 2
    }

    /// Records that a row is about to be written under a new key, from another one or from nowhere.
    pub(crate) fn place_row(&mut self, from: Option<&Bytes>, to: &Bytes) {
        if self.moves.len() >= MOVES_MAX {
            return;
        }
        if self.has_deleted && self.peek(to) == Some(None) {
            self.bytes += WRITE_BYTES;
            self.moves.push((to.clone(), None));
        }
        if let Some(from) = from {
            self.bytes += WRITE_BYTES;
            self.moves.push((from.clone(), Some(to.clone())));
        }
    }

    pub(crate) fn change_schema(&mut self, operation: Operation) {
        self.schema_changes.push(operation);
    }

    /// The writes in a view, oldest first.
    pub(crate) fn layers(&self, view: View) -> impl DoubleEndedIterator<Item = &Layer> {
        std::iter::once(&self.published)
            .chain(&self.enclosing)
            .chain((view == View::Latest).then_some(&self.pending))
    }

    /// The last write of a key, for a caller that is about to write. If the temporary file cannot
    /// be read, this finds none, and every later read, write and commit returns the error.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.defer_error(self.get(key, View::Latest))
    }

    /// Like [`WriteBuffer::peek`], among the writes of the current statement.
    pub(crate) fn is_pending(&self, key: &[u8]) -> bool {
        self.defer_error(self.pending.get(key)).is_some()
    }

    fn defer_error<T>(&self, result: Result<Option<T>>) -> Option<T> {
        result.unwrap_or_else(|error| {
            _ = self.read_error.set(error);
            None
        })
    }

    pub(crate) fn check_readable(&self) -> Result<()> {
        self.read_error.get().cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn get(&self, key: &[u8], view: View) -> Result<Option<Option<Bytes>>> {
        self.check_readable()?;
        for layer in self.layers(view).rev() {
            if let Some(value) = layer.get(key)? {
                return Ok(Some(value));
            }
        }
        match self.loaded(key) {
            Some(rows) => Ok(rows.get(key)?.map(Some)),
            None => Ok(None),
        }
    }

    /// See [`Layer::overlaps`].
    pub(crate) fn overlaps(&self, range: &KeyRange) -> bool {
        self.loaded(&range.start).is_some()
            || self.layers(View::Latest).any(|layer| layer.overlaps(range))
    }

    /// Adds the writes of a view as the newest of a merge. A span with a range must lie within one
    /// table to include its first contents.
    pub(crate) fn add_to<'a>(
        &'a self,
        merge: &mut Merge<'a>,
        span: Span<'a>,
        view: View,
    ) -> Result<()> {
        self.check_readable()?;
        if let Some(rows) = span.range.and_then(|range| self.loaded(&range.start)) {
            rows.add_to(merge, span)?;
        }
        self.layers(view)
            .try_for_each(|layer| layer.add_to(merge, span))
    }

    /// Starts a statement inside the current one, which sees all writes so far.
    pub(crate) fn nest(&mut self) -> Mark {
        self.enclosing
            .extend([std::mem::take(&mut self.pending), Layer::default()]);
        self.mark()
    }

    /// Ends a nested statement. Its writes become those of the enclosing one, unless they are
    /// rolled back to the mark.
    pub(crate) fn unnest(&mut self, rollback: Option<Mark>) {
        let pending = std::mem::take(&mut self.pending);
        let published = self.enclosing.pop().unwrap_or_default();
        self.pending = self.enclosing.pop().unwrap_or_default();
        if let Some(mark) = rollback {
            self.forget_since(mark);
        } else {
            self.pending.absorb(published);
            self.pending.absorb(pending);
        }
    }

    pub(crate) fn publish(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        if let Some(published) = self.enclosing.last_mut() {
            return published.absorb(pending);
        }
        self.undo.publish(&mut self.published, pending);
        self.statement_start = self.mark();
    }

    /// Only a savepoint sets the position in the undo log.
    fn mark(&self) -> Mark {
        Mark {
            undo: UndoPosition::default(),
            schema_changes: self.schema_changes.len(),
            moves: self.moves.len(),
            loads: self.loads.len(),
            bytes: self.bytes,
            spilled_bytes: self.spilled_bytes,
        }
    }

    pub(crate) fn savepoint(&mut self) -> Mark {
        self.publish();
        Mark {
            undo: self.undo.savepoint(),
            ..self.statement_start
        }
    }

    pub(crate) fn undo_statement(&mut self) {
        self.pending = Layer::default();
        self.forget_since(self.statement_start);
    }

    fn forget_since(&mut self, mark: Mark) {
        self.schema_changes.truncate(mark.schema_changes);
        self.moves.truncate(mark.moves);
        self.loads.truncate(mark.loads);
        self.bytes = mark.bytes;
        // A spill since the mark has also taken all earlier writes out of memory.
        self.spilled_bytes = self.spilled_bytes.min(mark.bytes);
        let resident_bytes = self.resident_bytes();
        if let Some(budget) = &mut self.budget {
            budget.resize(resident_bytes);
        }
    }

    /// Returns to a savepoint. Changes nothing if it fails.
    pub(crate) fn roll_back(&mut self, savepoint: Mark) -> Result<()> {
        self.undo.roll_back(&mut self.published, savepoint.undo)?;
        // What was in memory then is there again.
        self.spilled_bytes = savepoint.spilled_bytes;
        self.statement_start = savepoint;
        self.undo_statement();
        Ok(())
    }
}
