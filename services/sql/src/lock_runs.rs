//! Locks on many ascending keys, held as one entry. A bulk load in key order then costs one lookup
//! for each batch.

use crate::layout::take_packed;
use std::collections::BTreeMap;
use std::ops::Bound;
use store::limits::KEY_BYTES_MAX;
use store::{Error, Result};

const KEYS_MAX: usize = 4096;

/// At least one key, in ascending order.
pub(crate) struct Run {
    packed: Box<[u8]>,
    offsets: Vec<u32>,
}

impl Run {
    pub(crate) fn parse(packed: &[u8]) -> Result<Run> {
        let (mut rest, mut offsets, mut previous) = (packed, Vec::new(), None);
        while !rest.is_empty() || offsets.is_empty() {
            offsets.push((packed.len() - rest.len()) as u32);
            previous = take_packed(&mut rest)
                .filter(|key| Some(*key) > previous && key.len() <= KEY_BYTES_MAX);
            if previous.is_none() || offsets.len() > KEYS_MAX {
                return Err(Error::syntax(format!(
                    "a run must have 1 to {KEYS_MAX} packed keys in ascending order"
                )));
            }
        }
        Ok(Run {
            packed: packed.into(),
            offsets,
        })
    }

    fn key(&self, offset: u32) -> &[u8] {
        take_packed(&mut &self.packed[offset as usize..]).expect("the keys were validated")
    }

    pub(crate) fn first(&self) -> &[u8] {
        self.key(0)
    }

    pub(crate) fn last(&self) -> &[u8] {
        self.key(self.offsets[self.offsets.len() - 1])
    }

    pub(crate) fn bytes(&self) -> usize {
        self.packed.len() + 2 * self.first().len() + size_of::<u32>() * self.offsets.capacity()
    }
}

/// Runs that do not overlap, by their first keys, each with its grant.
pub(crate) struct Runs<T>(BTreeMap<Box<[u8]>, (Run, T)>);

impl<T> Default for Runs<T> {
    fn default() -> Self {
        Runs(BTreeMap::new())
    }
}

impl<T> Runs<T> {
    fn last_starting_by(&self, key: &[u8]) -> Option<&(Run, T)> {
        self.0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
            .map(|(_, entry)| entry)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&T> {
        let (run, grant) = self.last_starting_by(key)?;
        run.offsets
            .binary_search_by(|offset| run.key(*offset).cmp(key))
            .is_ok()
            .then_some(grant)
    }

    pub(crate) fn overlaps(&self, run: &Run) -> bool {
        self.last_starting_by(run.last())
            .is_some_and(|(other, _)| other.last() >= run.first())
    }

    pub(crate) fn insert(&mut self, run: Run, grant: T) {
        self.0.insert(run.first().into(), (run, grant));
    }

    /// Removes the run that starts with a key, if its grant passes a test.
    pub(crate) fn remove_if(&mut self, first: &[u8], test: impl Fn(&T) -> bool) -> Option<Run> {
        self.0.get(first).filter(|(_, grant)| test(grant))?;
        self.0.remove(first).map(|(run, _)| run)
    }
}
