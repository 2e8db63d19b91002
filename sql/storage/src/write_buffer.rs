//! A transaction's uncommitted writes. The current statement's are kept apart, because its own
//! scans must not see them.

mod commit;

use crate::Transaction;
use crate::moves::Move;
use crate::parts::PART_BYTES;
use crate::range::KEY_BYTES_MAX;
use crate::{KeyRange, SortedRows, View};
use bytes::Bytes;
use sql_types::{Budget, Error, Memory, Result, sqlstate};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

/// Leaves space for the rest of a staged part within the store's 2 MiB.
const VALUE_BYTES_MAX: usize = 2_000_000;
const BUFFER_BYTES_MAX: usize = 8 << 30;
/// Estimated memory of a write beside its key and value.
const WRITE_BYTES: usize = 128;

/// `None` deletes the key.
type Writes = BTreeMap<Bytes, Option<Bytes>>;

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
    undo: usize,
    schema_changes: usize,
    moves: usize,
    loads: usize,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct WriteBuffer {
    published: Writes,
    pending: Writes,
    /// The pending writes of the statements that enclose the current one, outermost first.
    enclosing: Vec<Writes>,
    schema_changes: Vec<Operation>,
    moves: Vec<Move>,
    /// The first contents of new ranges. Every view sees them, below the other writes.
    loads: Vec<(KeyRange, Arc<SortedRows>)>,
    /// Stays set after a rollback.
    has_deleted: bool,
    /// The replaced entries of `published`, from the first savepoint on.
    undo: Option<Vec<(Bytes, Option<Option<Bytes>>)>>,
    statement_start: Mark,
    bytes: usize,
    /// The reservation for `bytes` in the limit of the process.
    budget: Option<Budget>,
    /// The limit of the running statement, and `bytes` when it began.
    statement: Option<(Memory, usize)>,
}

pub(crate) fn check_key(key: &[u8]) -> Result<()> {
    check_size("index row", key.len(), KEY_BYTES_MAX)
}

pub(crate) fn check_sizes(key: &[u8], value: &[u8]) -> Result<()> {
    check_key(key)?;
    check_size("row", value.len(), VALUE_BYTES_MAX)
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

/// Merging two maps takes time for all entries of both, and inserting only for the new ones.
fn is_worth_merging(published: &Writes, pending: &Writes) -> bool {
    const MERGED_WRITES_MIN: usize = 16;
    const INSERT_COST_RATIO: usize = 8;
    published.is_empty() || pending.len() > MERGED_WRITES_MIN + published.len() / INSERT_COST_RATIO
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
        self.charge(WRITE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len))?;
        self.has_deleted |= value.is_none();
        self.pending.insert(key, value);
        Ok(())
    }

    pub(crate) fn load(&mut self, range: KeyRange, rows: SortedRows) -> Result<()> {
        // The floor keeps `is_large` true for rows that need several parts.
        self.charge(rows.bytes().max(PART_BYTES.min(WRITE_BYTES * rows.len())))?;
        self.loads
            .extend((rows.len() > 0).then(|| (range, Arc::new(rows))));
        Ok(())
    }

    /// The first contents of the range that has `key`.
    pub(crate) fn loaded(&self, key: &[u8]) -> Option<&SortedRows> {
        self.loads
            .iter()
            .find(|(range, _)| range.contains(key))
            .map(|(_, rows)| &**rows)
    }

    pub(crate) fn copy_published(&self) -> WriteBuffer {
        let mut published = self.published.clone();
        // A nested statement also sees what the statements around it have written.
        published.extend(
            self.enclosing
                .iter()
                .flatten()
                .map(|(key, value)| (key.clone(), value.clone())),
        );
        WriteBuffer {
            published,
            loads: self.loads.clone(),
            ..WriteBuffer::default()
        }
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        check_size("transaction", self.bytes, BUFFER_BYTES_MAX)?;
        if let Some((memory, start)) = &self.statement {
            if memory.used() + self.bytes.saturating_sub(*start) > memory.limit() {
                return Err(memory.exhausted().with_detail(
                    "The rows that a statement writes are held in memory until they are committed.",
                ));
            }
            let budget = self
                .budget
                .get_or_insert_with(|| memory.sibling(usize::MAX, 0).budget());
            budget.charge_bytes(self.bytes - budget.bytes())?;
        }
        Ok(())
    }

    pub(crate) fn limit_statement(&mut self, memory: &Memory) {
        self.statement = Some((memory.clone(), self.bytes));
    }

    /// True for every buffer that needs more than one part.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes + WRITE_BYTES * self.schema_changes.len() >= PART_BYTES / 2
    }

    /// Records that a row is about to be written under a new key, from another one or from nowhere.
    pub(crate) fn place_row(&mut self, from: Option<&Bytes>, to: &Bytes) {
        let replaced = (self.has_deleted && self.get(to, View::Latest) == Some(None))
            .then(|| (to.clone(), None));
        for change in replaced
            .into_iter()
            .chain(from.map(|from| (from.clone(), Some(to.clone()))))
        {
            self.bytes += WRITE_BYTES;
            self.moves.push(change);
        }
    }

    pub(crate) fn change_schema(&mut self, operation: Operation) {
        self.schema_changes.push(operation);
    }

    /// The writes in a view, oldest first.
    pub(crate) fn layers(&self, view: View) -> impl DoubleEndedIterator<Item = &Writes> {
        std::iter::once(&self.published)
            .chain(&self.enclosing)
            .chain((view == View::Latest).then_some(&self.pending))
    }

    pub(crate) fn get(&self, key: &[u8], view: View) -> Option<Option<Bytes>> {
        let written = self
            .layers(view)
            .rev()
            .find_map(|writes| writes.get(key))
            .cloned();
        written.or_else(|| Some(Some(Bytes::copy_from_slice(self.loaded(key)?.get(key)?))))
    }

    /// Starts a statement inside the current one, which sees all writes so far.
    pub(crate) fn nest(&mut self) -> Mark {
        self.enclosing
            .extend([std::mem::take(&mut self.pending), Writes::new()]);
        Mark {
            undo: 0,
            schema_changes: self.schema_changes.len(),
            moves: self.moves.len(),
            loads: self.loads.len(),
            bytes: self.bytes,
        }
    }

    /// Ends a nested statement. Its writes become those of the enclosing one, unless they are
    /// rolled back to the mark.
    pub(crate) fn unnest(&mut self, rollback: Option<Mark>) {
        let pending = std::mem::take(&mut self.pending);
        let published = self.enclosing.pop().unwrap_or_default();
        self.pending = self.enclosing.pop().unwrap_or_default();
        match rollback {
            Some(mark) => self.forget_since(mark),
            None => self.pending.extend(published.into_iter().chain(pending)),
        }
    }

    pub(crate) fn publish(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        if let Some(published) = self.enclosing.last_mut() {
            return published.extend(pending);
        }
        match &mut self.undo {
            Some(undo) => undo.extend(
                pending
                    .into_iter()
                    .map(|(key, value)| (key.clone(), self.published.insert(key, value))),
            ),
            None if is_worth_merging(&self.published, &pending) => {
                self.published.append(&mut pending)
            }
            None => self.published.extend(pending),
        }
        self.statement_start = Mark {
            undo: self.undo.as_ref().map_or(0, Vec::len),
            schema_changes: self.schema_changes.len(),
            moves: self.moves.len(),
            loads: self.loads.len(),
            bytes: self.bytes,
        };
    }

    pub(crate) fn savepoint(&mut self) -> Mark {
        self.publish();
        self.undo.get_or_insert_default();
        self.statement_start
    }

    pub(crate) fn undo_statement(&mut self) {
        self.roll_back(self.statement_start);
    }

    fn forget_since(&mut self, mark: Mark) {
        self.schema_changes.truncate(mark.schema_changes);
        self.moves.truncate(mark.moves);
        self.loads.truncate(mark.loads);
        self.budget
            .iter_mut()
            .for_each(|budget| budget.resize(mark.bytes));
        self.bytes = mark.bytes;
    }

    pub(crate) fn roll_back(&mut self, mark: Mark) {
        self.pending.clear();
        self.forget_since(mark);
        while let Some((key, old)) = self
            .undo
            .as_mut()
            .filter(|undo| undo.len() > mark.undo)
            .and_then(Vec::pop)
        {
            match old {
                Some(value) => self.published.insert(key, value),
                None => self.published.remove(&key),
            };
        }
        self.statement_start = mark;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(buffer: &mut WriteBuffer, key: &'static str, value: Option<&'static str>) {
        buffer.write(key.into(), value.map(Bytes::from)).unwrap();
    }

    #[test]
    fn a_statement_does_not_see_its_own_writes() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", Some("1"));
        buffer.publish();
        put(&mut buffer, "a", None);
        assert_eq!(
            [View::Statement, View::Latest].map(|view| buffer.get(b"a", view)),
            [Some(Some("1".into())), Some(None)]
        );
        buffer.undo_statement();
        assert_eq!(buffer.get(b"a", View::Latest), Some(Some("1".into())));
    }

    #[test]
    fn a_savepoint_can_be_restored_repeatedly() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", Some("1"));
        let mark = buffer.savepoint();
        for _ in 0..2 {
            ["a", "b"]
                .into_iter()
                .for_each(|key| put(&mut buffer, key, Some("2")));
            buffer.publish();
            buffer.roll_back(mark);
            assert_eq!(
                [b"a", b"b"].map(|key| buffer.get(key, View::Latest)),
                [Some(Some("1".into())), None]
            );
        }
    }
}
