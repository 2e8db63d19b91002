//! The entries of an index other than a B-tree. Each key part has its own, so a search can use any
//! of the parts.
//!
//! An index with scalar parts and a range, network or geometric part, as in a typical exclusion
//! constraint, has that part's term a second time under the hash of the scalars. A search for both
//! then reads only the entries of that group.

use std::collections::BTreeSet;

use sql_types::index::{Term, hash_term};
use sql_types::{Datum, Letters, Result};

use super::BoundIndex;
use crate::foundation::layout;

/// These follow the storage identifier, like the number of a key part.
const GROUPED: u8 = 0x40;
/// Never stored.
const EXCLUSION_LOCK: u8 = 0xFF;

impl BoundIndex {
    pub(crate) fn has_terms(&self) -> bool {
        !self.classes.is_empty()
    }

    pub(crate) fn scalar_parts(&self) -> impl Iterator<Item = usize> {
        (0..self.classes.len()).filter(|part| self.classes[*part].is_scalar())
    }

    pub(crate) fn grouped_part(&self) -> Option<usize> {
        self.scalar_parts()
            .next()
            .and(self.classes.iter().position(|class| class.is_sparse()))
    }

    pub(crate) fn part_prefix(&self, part: usize) -> Vec<u8> {
        self.tagged(part as u8, &[])
    }

    pub(crate) fn group_prefix<'a>(&self, scalars: impl IntoIterator<Item = &'a Datum>) -> Vec<u8> {
        self.tagged(GROUPED, &hash_term(scalars))
    }

    /// What the locks of an exclusion constraint start with, for these values of its equal parts.
    pub(crate) fn lock_prefix<'a>(&self, values: impl IntoIterator<Item = &'a Datum>) -> Vec<u8> {
        self.tagged(EXCLUSION_LOCK, &hash_term(values))
    }

    pub(crate) fn tagged(&self, tag: u8, rest: &[u8]) -> Vec<u8> {
        let mut key = layout::key(self.definition.storage, []);
        key.push(tag);
        key.extend_from_slice(rest);
        key
    }

    /// The keys of the entries for these values, without the row's key or number.
    pub(crate) fn terms(&self, values: &[Datum], letters: Letters) -> Result<BTreeSet<Term>> {
        let mut all = Vec::new();
        for (part, value) in values.iter().enumerate() {
            let value = self.stored_value(part, value);
            let terms = self.classes[part].terms(&value, self.keys[part].ty.base(), letters)?;
            let group = (self.grouped_part() == Some(part))
                .then(|| self.group_prefix(self.scalar_parts().map(|part| &values[part])));
            for prefix in [self.part_prefix(part)].into_iter().chain(group) {
                all.extend(terms.iter().map(|term| [&prefix[..], term].concat()));
            }
        }
        Ok(all.into_iter().collect())
    }
}
