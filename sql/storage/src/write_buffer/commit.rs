//! Turns a transaction's buffered writes into what its commit sends to each store.

use super::undo::UndoLog;
use super::{CommitHook, MOVES_MAX, Operation, WriteBuffer};
use crate::moves::{Move, compose};
use crate::parts::{self, Parts};
use crate::range::whole_tables;
use crate::resp::Args;
use crate::write_buffer::spill::{Layer, Merge, Span};
use crate::{KeyRange, Place, View};
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeMap;

/// The catalog changes that may accompany a drop when the server is out of memory.
const DROP_BYTES_MAX: usize = 1 << 20;
/// The prefix of the front end's catalog.
const CATALOG: &[u8] = &[0; 4];
/// The keys below this are the catalog and its log.
const CATALOG_END: &[u8] = &[0, 0, 0, 3];

impl WriteBuffer {
    /// Removes the hooks, and returns one. They are all the same.
    pub(crate) fn take_hook(&mut self) -> Option<CommitHook> {
        let is_hook = |change: &mut Operation| matches!(change, Operation::BeforeCommit(_));
        match self.schema_changes.extract_if(.., is_hook).last() {
            Some(Operation::BeforeCommit(hook)) => Some(hook),
            _ => None,
        }
    }

    /// Call once, when the transaction commits.
    pub(crate) fn compose_moves(&mut self) {
        self.has_unlisted_moves = self.moves.len() >= MOVES_MAX;
        self.moves = compose(std::mem::take(&mut self.moves)).collect();
    }

    /// `None` if there were too many to list.
    pub(crate) fn take_moves(&mut self) -> Option<Vec<Move>> {
        (!self.has_unlisted_moves).then(|| std::mem::take(&mut self.moves))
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

    /// Whether committing drops a table or only deletes, and so must work when the server is out of
    /// memory.
    pub(crate) fn frees_memory(&self) -> bool {
        let drops_table = self.dropped().next().is_some();
        if drops_table && self.bytes <= DROP_BYTES_MAX {
            return true;
        }
        self.loads.is_empty() && !self.layers(View::Latest).any(Layer::may_have_puts)
    }

    /// Divides the writes among their stores. The catalog version also changes in `catalog_places`.
    pub(crate) fn split(mut self, catalog_places: &[Place]) -> BTreeMap<Place, WriteBuffer> {
        self.publish_for_commit();
        let mut by_store = BTreeMap::<Place, WriteBuffer>::new();

        // The keys of a store are adjacent, so each step cuts those of the last one off the end.
        while let Some(last_table) = self.published.last_table() {
            let place = Place::of(last_table);
            let writes = if place == Place::HOME {
                std::mem::take(&mut self.published)
            } else {
                self.published
                    .split_off(&place.storage(0).to_be_bytes()[..])
            };
            by_store.entry(place).or_default().published = writes;
        }
        for (range, rows) in self.loads {
            let place = Place::of(&range.start);
            by_store.entry(place).or_default().loads.push((range, rows));
        }
        // The statements that wait for a row do so in the store that it has left.
        for (from, to) in self.moves {
            by_store
                .entry(Place::of(&from))
                .or_default()
                .moves
                .push((from, to));
        }
        for change in self.schema_changes {
            let place = match &change {
                Operation::DropRange(range) => Place::of(&range.start),
                _ => Place::HOME,
            };
            by_store.entry(place).or_default().change_schema(change);
        }
        for place in catalog_places {
            by_store
                .entry(*place)
                .or_default()
                .change_schema(Operation::ChangeCatalog);
        }

        // The size per store is not known. With the total, `is_large` errs on the safe side. The
        // first buffer takes over the whole reservation.
        for buffer in by_store.values_mut() {
            buffer.bytes = self.bytes;
            buffer.has_unlisted_moves = self.has_unlisted_moves;
            buffer.read_error = self.read_error.clone();
            buffer.budget = self.budget.take();
        }
        by_store
    }

    /// The tables that the commit changes, and those of `reads` other than the catalog.
    pub(crate) fn tables(&self, reads: &[KeyRange]) -> Vec<KeyRange> {
        let written = self.layers(View::Latest).flat_map(Layer::tables);
        let loaded = self.loads.iter().map(|(range, _)| &range.start);
        // Each item has a key of the first and of the last table that it covers.
        let of_keys = written.chain(loaded).map(|key| (&key[..], &key[..]));
        // The engine keeps the catalog version under the empty key.
        let catalog = self.changes_catalog().then_some((&[][..], CATALOG));
        let table_reads = reads.iter().filter(|range| !range.end.starts_with(CATALOG));
        let ranges = self.dropped().chain(table_reads);
        let of_ranges = ranges.map(|range| (&range.start[..], range.last_table()));
        whole_tables(of_keys.chain(catalog).chain(of_ranges))
    }

    /// Removes the published changes to the catalog, if they fit in one part and other writes are
    /// left.
    pub(crate) fn take_catalog_part(&mut self) -> Result<Option<Args>> {
        let last_table = self.published.last_table();
        let has_others =
            !self.loads.is_empty() || last_table.is_some_and(|key| *key >= CATALOG_END);
        if !has_others || !self.changes_catalog() {
            return Ok(None);
        }
        let part = {
            let catalog = KeyRange {
                start: Bytes::new(),
                end: Bytes::from_static(CATALOG_END),
            };
            let span = Span::new(&catalog, false);
            let mut records = Merge::new(span);
            self.published.add_to(&mut records, span)?;
            let mut parts = Parts {
                writes: records,
                loaded_sources: 0,
                dropped: Vec::new(),
                operations: &[Operation::ChangeCatalog],
                operations_max: parts::OPERATIONS_MAX,
            };
            let first = parts.encode_next()?;
            if parts.encode_next()?.is_some() {
                return Ok(None);
            }
            first
        };
        self.published = self.published.split_off(CATALOG_END);
        self.schema_changes
            .retain(|change| !matches!(change, Operation::ChangeCatalog));
        Ok(part)
    }

    /// No key is written twice, because the engine applies the last part first.
    pub(crate) fn parts(&mut self) -> Result<Parts<'_>> {
        self.check_readable()?;
        self.publish_for_commit();
        for change in &self.schema_changes {
            if let Operation::DropRange(range) = change {
                self.published.discard_runs(range);
                self.loads.retain(|(own, _)| !range.contains(&own.start));
            }
        }
        let mut writes = Merge::new(Span::ALL);
        let mut loaded_count = 0;
        for (_, rows) in &self.loads {
            rows.add_to(&mut writes, Span::ALL)?;
            loaded_count += rows.len();
        }
        let loaded_sources = writes.source_count();
        self.published.add_to(&mut writes, Span::ALL)?;
        Ok(Parts {
            writes,
            loaded_sources,
            dropped: self.dropped().collect(),
            operations: &self.schema_changes,
            operations_max: parts::operations_per_part(loaded_count, self.published.len_max()),
        })
    }

    /// No savepoint is needed any more, so this records nothing to undo.
    fn publish_for_commit(&mut self) {
        self.undo = UndoLog::default();
        self.publish();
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
}
