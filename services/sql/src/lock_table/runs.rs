//! Locks on many ascending keys, held as one entry. A bulk load in key order then costs one lookup
//! for each batch.

use super::Grant;
use crate::layout::take_packed;
use std::collections::BTreeMap;
use std::ops::Bound;
use store::limits::KEY_BYTES_MAX;
use store::{Error, Result};

const KEYS_MAX: usize = 4096;

/// At least one key, in ascending order. The keys between them are not locked.
pub(crate) struct Run {
    packed: Box<[u8]>,
    /// Where each key starts.
    offsets: Vec<u32>,
}

impl Run {
    pub(crate) fn parse(packed: &[u8]) -> Result<Run> {
        let mut rest = packed;
        let mut offsets = Vec::new();
        let mut previous = None;
        while !rest.is_empty() || offsets.is_empty() {
            offsets.push((packed.len() - rest.len()) as u32);
            let key = take_packed(&mut rest);
            let is_valid = key.is_some_and(|key| key.len() <= KEY_BYTES_MAX) && key > previous;
            if !is_valid || offsets.len() > KEYS_MAX {
                return Err(Error::syntax(format!(
                    "a run must have 1 to {KEYS_MAX} packed keys in ascending order"
                )));
            }
            previous = key;
        }
        Ok(Run {
            packed: packed.into(),
            offsets,
        })
    }

    fn key_at(&self, offset: u32) -> &[u8] {
        take_packed(&mut &self.packed[offset as usize..]).expect("the keys were validated")
    }

    pub(crate) fn first(&self) -> &[u8] {
        self.key_at(0)
    }

    pub(crate) fn last(&self) -> &[u8] {
        self.key_at(self.offsets[self.offsets.len() - 1])
    }

    fn contains(&self, key: &[u8]) -> bool {
        let compare = |offset: &u32| self.key_at(*offset).cmp(key);
        self.offsets.binary_search_by(compare).is_ok()
    }

    /// Its estimated memory, with two more copies of the first key.
    pub(super) fn bytes(&self) -> usize {
        self.packed.len() + 2 * self.first().len() + size_of::<u32>() * self.offsets.capacity()
    }
}

/// Runs whose spans do not overlap, by their first keys.
#[derive(Default)]
pub(super) struct Runs(BTreeMap<Box<[u8]>, (Run, Grant)>);

impl Runs {
    fn last_starting_by(&self, key: &[u8]) -> Option<&(Run, Grant)> {
        let through_key = (Bound::Unbounded, Bound::Included(key));
        let (_, entry) = self.0.range::<[u8], _>(through_key).next_back()?;
        Some(entry)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Grant> {
        let (run, grant) = self.last_starting_by(key)?;
        run.contains(key).then_some(grant)
    }

    pub(super) fn overlaps(&self, run: &Run) -> bool {
        self.last_starting_by(run.last())
            .is_some_and(|(other, _)| other.last() >= run.first())
    }

    pub(super) fn insert(&mut self, run: Run, grant: Grant) {
        debug_assert!(!self.overlaps(&run));
        self.0.insert(run.first().into(), (run, grant));
    }

    /// Removes the run that starts with a key, if there is one that is no longer held.
    pub(super) fn remove_unless(
        &mut self,
        first: &[u8],
        is_held: impl Fn(&Grant) -> bool,
    ) -> Option<Run> {
        let (_, grant) = self.0.get(first)?;
        if is_held(grant) {
            return None;
        }
        self.0.remove(first).map(|(run, _)| run)
    }
}
