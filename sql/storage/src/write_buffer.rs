//! A transaction's uncommitted writes. The current statement's are kept apart, because its own
//! scans must not see them.

use crate::Transaction;
use crate::moves::{Move, compose};
use crate::parts::{self, PART_BYTES};
use crate::range::{KEY_BYTES_MAX, whole_tables};
use crate::resp::Args;
use crate::{KeyRange, Place, SortedRows, View};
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

/// The catalog changes that may accompany a drop when the server is out of memory.
const DROP_BYTES_MAX: usize = 1 << 20;

/// The prefix of the front end's catalog.
const CATALOG: &[u8] = &[0; 4];
/// The keys below this are the catalog and its log.
const CATALOG_END: &[u8] = &[0, 0, 0, 3];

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
            None if self.published.is_empty() || pending.len() > 16 + self.published.len() / 8 => {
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

    /// Whether committing drops a table or only deletes, and so must work when the server is out of
    /// memory.
    pub(crate) fn frees_memory(&self) -> bool {
        (self.dropped().next().is_some() && self.bytes <= DROP_BYTES_MAX)
            || (self.loads.is_empty()
                && self
                    .layers(View::Latest)
                    .flat_map(Writes::values)
                    .all(Option::is_none))
    }

    fn dropped(&self) -> impl Iterator<Item = &KeyRange> {
        self.schema_changes.iter().filter_map(|change| {
            if let Operation::DropRange(range) = change {
                Some(range)
            } else {
                None
            }
        })
    }

    /// The tables that the commit changes, and those of `reads` other than the catalog.
    pub(crate) fn tables(&self, reads: &[KeyRange]) -> Vec<KeyRange> {
        let written = self.layers(View::Latest).flat_map(|writes| {
            let in_next_table = |key: &&Bytes| {
                Some(
                    writes
                        .range(KeyRange::prefix(&key[..key.len().min(4)]).end..)
                        .next()?
                        .0,
                )
            };
            std::iter::successors(writes.keys().next(), in_next_table)
        });
        let written = written
            .chain(self.loads.iter().map(|(range, _)| &range.start))
            .map(|key| (&key[..], &key[..]));
        // The engine keeps the catalog version under the empty key.
        let catalog = self.changes_catalog().then_some((&[][..], CATALOG));
        let ranges = self
            .dropped()
            .chain(reads.iter().filter(|range| !range.end.starts_with(CATALOG)));
        whole_tables(
            written
                .chain(catalog)
                .chain(ranges.map(|range| (&range.start[..], range.last_table()))),
        )
    }

    pub(crate) fn changes_catalog(&self) -> bool {
        self.schema_changes
            .iter()
            .any(|change| matches!(change, Operation::ChangeCatalog))
    }

    /// Whether it changes more than the catalog version.
    pub(crate) fn changes_data(&self) -> bool {
        let has_writes =
            !self.loads.is_empty() || self.layers(View::Latest).any(|writes| !writes.is_empty());
        has_writes
            || self
                .schema_changes
                .iter()
                .any(|change| !matches!(change, Operation::ChangeCatalog))
    }

    /// Divides the writes among their stores. The catalog version also changes in `catalog_places`.
    pub(crate) fn split(mut self, catalog_places: &[Place]) -> BTreeMap<Place, WriteBuffer> {
        self.undo = None;
        self.publish();
        let mut all = BTreeMap::<Place, WriteBuffer>::new();
        while let Some(place) = self
            .published
            .last_key_value()
            .map(|(key, _)| Place::of(key))
        {
            let first = place.storage(0).to_be_bytes();
            all.entry(place).or_default().published =
                self.published.split_off(if place == Place::HOME {
                    &first[..0]
                } else {
                    &first[..]
                });
        }
        self.loads.into_iter().for_each(|load| {
            all.entry(Place::of(&load.0.start))
                .or_default()
                .loads
                .push(load)
        });
        self.moves.into_iter().for_each(|moved| {
            all.entry(Place::of(&moved.0))
                .or_default()
                .moves
                .push(moved)
        });
        for change in self.schema_changes {
            let place = if let Operation::DropRange(range) = &change {
                Place::of(&range.start)
            } else {
                Place::HOME
            };
            all.entry(place).or_default().change_schema(change);
        }
        catalog_places.iter().for_each(|place| {
            all.entry(*place)
                .or_default()
                .change_schema(Operation::ChangeCatalog)
        });
        all.values_mut()
            .for_each(|own| (own.bytes, own.budget) = (self.bytes, self.budget.take()));
        all
    }

    /// Removes the published changes to the catalog, if they fit in one part and other writes are
    /// left.
    pub(crate) fn take_catalog_part(&mut self) -> Option<Args> {
        let records = self
            .published
            .iter()
            .take_while(|(key, _)| **key < CATALOG_END)
            .map(|(key, value)| (&key[..], value.as_deref()));
        let [part] = Vec::from_iter(
            parts::encode(
                std::iter::empty(),
                records,
                &[Operation::ChangeCatalog],
                true,
            )
            .take(2),
        )
        .try_into()
        .ok()?;
        let has_others = !self.loads.is_empty()
            || self
                .published
                .last_key_value()
                .is_some_and(|(key, _)| *key >= CATALOG_END);
        (has_others && self.changes_catalog()).then(|| {
            self.published = self.published.split_off(CATALOG_END);
            self.schema_changes
                .retain(|change| !matches!(change, Operation::ChangeCatalog));
            part
        })
    }

    /// Removes the hooks, and returns one. They are all the same.
    pub(crate) fn take_hook(&mut self) -> Option<CommitHook> {
        let hooks = self
            .schema_changes
            .extract_if(.., |change| matches!(change, Operation::BeforeCommit(_)));
        if let Some(Operation::BeforeCommit(hook)) = hooks.last() {
            Some(hook)
        } else {
            None
        }
    }

    /// Call once, when the transaction commits.
    pub(crate) fn compose_moves(&mut self) {
        self.moves = compose(self.take_moves()).collect();
    }

    pub(crate) fn take_moves(&mut self) -> Vec<Move> {
        std::mem::take(&mut self.moves)
    }

    /// See [`parts::encode`]. No key is written twice, because the engine applies the last part
    /// first.
    pub(crate) fn parts(&mut self, packs: bool) -> Box<dyn Iterator<Item = Args> + Send + '_> {
        self.undo = None;
        self.publish();
        let published = &self.published;
        let dropped = Vec::from_iter(self.dropped());
        let is_retained = move |key: &[u8]| !dropped.iter().any(|range| range.contains(key));
        let loads = Vec::from_iter(
            self.loads
                .iter()
                .filter(|(range, _)| is_retained(&range.start)),
        );
        let loaded = loads.into_iter().flat_map(move |(range, rows)| {
            let is_unchanged = published
                .range::<Bytes, _>(&range.start..&range.end)
                .next()
                .is_none();
            rows.iter()
                .filter(move |(key, _)| is_unchanged || !published.contains_key(*key))
                .map(|(key, value)| (key, Some(value)))
        });
        let writes = published
            .iter()
            .map(|(key, value)| (&key[..], value.as_deref()));
        parts::encode(
            loaded,
            writes.filter(move |(key, _)| is_retained(key)),
            &self.schema_changes,
            packs,
        )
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
