//! A sorted map of writes, of which the older ones may be in runs.

use super::Write;
use super::merge::{Merge, Source, Span};
use super::run::Run;
use super::segment::{SegmentFile, Value};
use crate::KeyRange;
use crate::place::STORAGE_ID_BYTES;
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Cloning copies only what is in memory.
#[derive(Clone, Default)]
pub(crate) struct Layer {
    /// Newer than all runs. `None` deletes the key.
    pub(crate) resident: BTreeMap<Bytes, Value>,
    /// By table, oldest first.
    runs: BTreeMap<Bytes, Vec<Run>>,
}

fn table_of(key: &[u8]) -> &[u8] {
    &key[..key.len().min(STORAGE_ID_BYTES)]
}

fn as_write<'a>((key, value): (&'a Bytes, &'a Value)) -> Write<'a> {
    (key, value.as_deref())
}

impl Layer {
    pub(crate) fn is_empty(&self) -> bool {
        self.resident.is_empty() && self.runs.is_empty()
    }

    pub(crate) fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    /// A key counts once for each run that has it.
    pub(crate) fn len_max(&self) -> usize {
        self.resident.len() + self.runs.values().flatten().map(Run::len).sum::<usize>()
    }

    /// True also for a put that a later deletion hides.
    pub(crate) fn may_have_puts(&self) -> bool {
        self.resident.values().any(Option::is_some)
            || self.runs.values().flatten().any(Run::has_puts)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Value>> {
        if let Some(value) = self.resident.get(key) {
            return Ok(Some(value.clone()));
        }
        match self.runs.get(table_of(key)) {
            Some(runs) => Run::get(runs, key),
            None => Ok(None),
        }
    }

    /// Whether the range may have a write. This reads nothing, and is exact for whole tables.
    pub(crate) fn overlaps(&self, range: &KeyRange) -> bool {
        let mut resident = self.resident.range::<Bytes, _>(&range.start..&range.end);
        resident.next().is_some() || self.runs_in(Some(range)).any(|run| run.overlaps(range))
    }

    /// Adds the writes in a span as the newest of a merge.
    pub(crate) fn add_to<'a>(&'a self, merge: &mut Merge<'a>, span: Span<'a>) -> Result<()> {
        for run in self.runs_in(span.range) {
            merge.add(run.source(span)?);
        }
        let resident = match span.range {
            Some(range) => self.resident.range::<Bytes, _>(&range.start..&range.end),
            None => self.resident.range::<Bytes, _>(..),
        };
        // Most scans meet no own write, and then allocate nothing.
        if resident.clone().next().is_some() {
            merge.add(Source::of(span.in_order(resident.map(as_write))));
        }
        Ok(())
    }

    fn runs_in(&self, range: Option<&KeyRange>) -> impl Iterator<Item = &Run> + use<'_> {
        let tables = match range {
            Some(range) => (
                Bound::Included(table_of(&range.start)),
                Bound::Included(table_of(&range.end)),
            ),
            None => (Bound::Unbounded, Bound::Unbounded),
        };
        let runs = self.runs.range::<[u8], _>(tables);
        runs.flat_map(|(_, runs)| runs)
    }

    /// A key or the prefix of each table that has writes. The time does not depend on their number.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Bytes> {
        let resident = std::iter::successors(self.resident.keys().next(), |key| {
            let table = KeyRange::prefix(table_of(key));
            let (next_key, _) = self.resident.range(table.end..).next()?;
            Some(next_key)
        });
        resident.chain(self.runs.keys())
    }

    /// A key or the prefix of the highest table that has writes.
    pub(crate) fn last_table(&self) -> Option<&Bytes> {
        let last_resident = self.resident.keys().next_back();
        last_resident.max(self.runs.keys().next_back())
    }

    /// Removes and returns the tables from the one with this prefix on.
    pub(crate) fn split_off(&mut self, table: &[u8]) -> Layer {
        debug_assert_eq!(table, table_of(table));
        Layer {
            resident: self.resident.split_off(table),
            runs: self.runs.split_off(table),
        }
    }

    /// Drops the runs of the tables that lie within the range.
    pub(crate) fn discard_runs(&mut self, range: &KeyRange) {
        self.runs.retain(|table, _| {
            let keys = KeyRange::prefix(table);
            keys.start < range.start || range.end < keys.end
        });
    }

    /// Adds newer writes. If any of them are in runs, none of this layer's may be in memory.
    pub(crate) fn absorb(&mut self, mut newer: Layer) {
        const MERGED_WRITES_MIN: usize = 16;
        const INSERT_COST_RATIO: usize = 8;
        assert!(
            !newer.has_runs() || self.resident.is_empty(),
            "the writes in memory would hide newer ones"
        );
        for (table, runs) in newer.runs {
            let own = self.runs.entry(table).or_default();
            runs.into_iter().for_each(|run| run.add_to(own));
        }
        // Merging two maps takes time for all entries of both, and inserting only for the new ones.
        let inserted_max = MERGED_WRITES_MIN + self.resident.len() / INSERT_COST_RATIO;
        if self.resident.is_empty() || newer.resident.len() > inserted_max {
            self.resident.append(&mut newer.resident);
        } else {
            self.resident.extend(newer.resident);
        }
    }

    /// Moves the writes in memory to runs. After an error, the layer still has the same contents.
    pub(crate) fn spill(&mut self, file: &Arc<SegmentFile>) -> Result<()> {
        let spilled = self.resident_as_runs(file)?;
        self.replace_resident(spilled);
        self.compact(file)
    }

    /// A copy of the writes in memory, in the file.
    pub(crate) fn resident_as_runs(&self, file: &Arc<SegmentFile>) -> Result<Layer> {
        let mut runs = BTreeMap::new();
        let mut writes = self.resident.iter().map(as_write).peekable();
        while let Some(&(first_key, _)) = writes.peek() {
            let table = table_of(first_key);
            let of_table = std::iter::from_fn(|| writes.next_if(|(key, _)| table_of(key) == table));
            let run = Run::write(file, of_table)?;
            runs.insert(Bytes::copy_from_slice(table), vec![run]);
        }
        Ok(Layer {
            resident: BTreeMap::new(),
            runs,
        })
    }

    /// `spilled` is the result of [`Layer::resident_as_runs`].
    pub(crate) fn replace_resident(&mut self, spilled: Layer) {
        self.resident.clear();
        self.absorb(spilled);
    }

    pub(crate) fn compact(&mut self, file: &Arc<SegmentFile>) -> Result<()> {
        let mut tables = self.runs.values_mut();
        tables.try_for_each(|runs| Run::compact(runs, file))
    }

    /// The layer without the writes in memory.
    pub(crate) fn clone_runs(&self) -> Layer {
        Layer {
            resident: BTreeMap::new(),
            runs: self.runs.clone(),
        }
    }

    /// Copies the newest write of each key in a span to memory.
    pub(crate) fn read(&self, span: Span<'_>) -> Result<BTreeMap<Bytes, Value>> {
        let mut merge = Merge::new(span);
        self.add_to(&mut merge, span)?;
        let mut writes = BTreeMap::new();
        while let Some((key, value)) = merge.current() {
            let value = value.map(Bytes::copy_from_slice);
            writes.insert(Bytes::copy_from_slice(key), value);
            merge.advance()?;
        }
        Ok(writes)
    }
}
