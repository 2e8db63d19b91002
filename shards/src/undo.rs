//! The before-images from which a [savepoint](crate::savepoint) is rolled back.
//!
//! A record is copied before its first write. The record of a large collection holds only an ID,
//! and the collection [logs](crate::collection::undo) the elements that change. Partial writes to a
//! long string or Bloom filter save only the bytes that they replace. The cost is therefore
//! proportional to what the commands change, whatever the size of the values.

use crate::collection::{LargeId, Larges};
use crate::key::Db;
use crate::storage::record::{Deadline, Record};
use crate::value::Type;
use std::collections::BTreeMap;
use std::ops::Range;

/// Strings up to this length are always copied whole.
const COPIED_STRING_BYTES_MAX: usize = 4096;

/// A key with its database.
pub(crate) type DbKey = (Db, Box<[u8]>);

/// The keys that have changed since a savepoint, as they were.
#[derive(Debug, Default)]
pub(crate) struct BeforeImages {
    /// `None` if the key did not exist.
    records: BTreeMap<DbKey, Option<Box<[u8]>>>,
    /// Oldest first. A key's patches all precede its entry in `records`.
    patches: Vec<Patch>,
}

/// A long string before a partial write.
#[derive(Debug)]
pub(crate) struct Patch {
    pub(crate) key: DbKey,
    pub(crate) len: usize,
    pub(crate) deadline: Option<Deadline>,
    /// Offsets and the bytes that were there.
    parts: Vec<(usize, Box<[u8]>)>,
}

impl BeforeImages {
    /// Whether the key's whole record is saved, so that later writes need nothing more.
    pub(crate) fn covers(&self, key: &DbKey) -> bool {
        self.records.contains_key(key)
    }

    /// Saves a key before a write. `overwritten` gives the bytes of a string that the write may
    /// change, or `None` for all. Returns the large collection that must now start its undo log.
    #[must_use]
    pub(crate) fn save(
        &mut self,
        key: DbKey,
        record: Option<Record<'_>>,
        overwritten: impl FnOnce(Record<'_>) -> Option<Vec<Range<usize>>>,
    ) -> Option<LargeId> {
        let Some(record) = record else {
            self.records.insert(key, None);
            return None;
        };
        let may_patch = record.value().len() > COPIED_STRING_BYTES_MAX
            && matches!(Type::of(record), Type::String | Type::Bloom);
        if may_patch && let Some(ranges) = overwritten(record) {
            self.patches.push(Patch::new(key, record, ranges));
            return None;
        }
        self.records.insert(key, Some(record.bytes().into()));
        record.tag().is_large().then(|| LargeId::of(record))
    }

    /// The keys that were saved whole, each with its record if it existed.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Db, &[u8], Option<Record<'_>>)> {
        self.records
            .iter()
            .map(|((db, key), bytes)| (*db, &**key, bytes.as_deref().map(Record::trusted)))
    }

    /// Apply them after [`BeforeImages::records`], in this order.
    pub(crate) fn patches_newest_first(&self) -> impl Iterator<Item = &Patch> {
        self.patches.iter().rev()
    }

    /// Ends the undo logs of the saved collections.
    pub(crate) fn discard(self, larges: &mut Larges) {
        let records = self.records().filter_map(|(.., record)| record);
        larges.end_undo(
            records
                .filter(|record| record.tag().is_large())
                .map(LargeId::of),
        );
    }
}

impl Patch {
    fn new(key: DbKey, record: Record<'_>, ranges: Vec<Range<usize>>) -> Patch {
        let value = record.value();
        // Bytes past the end need no copy, because restoring the length removes them.
        let parts = ranges.into_iter().filter_map(|range| {
            let bytes = value.get(range.start..range.end.min(value.len()))?;
            Some((range.start, bytes.into()))
        });
        Patch {
            key,
            len: value.len(),
            deadline: record.deadline(),
            parts: parts.collect(),
        }
    }

    /// Writes the old bytes back into a value of the old length.
    pub(crate) fn restore(&self, value: &mut [u8]) {
        for (start, bytes) in &self.parts {
            value[*start..][..bytes.len()].copy_from_slice(bytes);
        }
    }
}
