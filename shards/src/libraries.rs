//! Storage for the source code of function libraries.
//!
//! Libraries belong to the whole server but are stored with partition [`LIBRARIES_AT`], in its
//! owner's shard, WAL and snapshot section.

use crate::key::{Db, PartitionId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The partition that stores the libraries.
pub const LIBRARIES_AT: PartitionId = PartitionId(0);

/// The reserved database number of their WAL entries.
pub const LIBRARIES: Db = Db(u16::MAX);

/// A library name with its new source, or `None` to delete it.
pub type LibraryStep<'a> = (Box<[u8]>, Option<&'a [u8]>);

/// Library source code by name.
#[derive(Clone, Debug, Default)]
pub struct Libraries(BTreeMap<Box<[u8]>, Arc<[u8]>>);

impl Libraries {
    /// Every library's name and source, in the order of names.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Arc<[u8]>)> {
        self.0.iter().map(|(name, code)| (&**name, code))
    }

    /// The deletions and insertions that turn these libraries into `wanted`. O(n) in their size.
    pub fn steps_to<'a>(&self, wanted: &BTreeMap<&'a [u8], &'a [u8]>) -> Vec<LibraryStep<'a>> {
        let deleted = self
            .0
            .keys()
            .filter(|name| !wanted.contains_key(&***name))
            .map(|name| (name.clone(), None));
        let put = wanted
            .iter()
            .filter(|(name, code)| self.0.get(**name).is_none_or(|known| **known != ***code));
        deleted
            .chain(put.map(|(name, code)| ((*name).into(), Some(*code))))
            .collect()
    }

    /// Stores or replaces a library, or deletes it if `code` is `None`.
    pub(crate) fn set(&mut self, name: &[u8], code: Option<&[u8]>) {
        match code {
            Some(code) => self.0.insert(name.into(), code.into()),
            None => self.0.remove(name),
        };
    }
}
