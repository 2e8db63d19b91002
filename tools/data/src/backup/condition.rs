//! Which objects of a store a new backup may share with earlier ones.
//!
//! Reading them all would make every backup cost as much as a full one. Instead, `verify` leaves an
//! empty `OBJECT.damaged` beside each damaged object.

use super::catalog::{Catalog, StoredFile};
use super::store::Store;
use crate::ToolError;
use std::collections::BTreeMap;

/// The suffix of a marker.
pub(super) const DAMAGED: &str = ".damaged";

/// What a listing shows about a store's objects.
pub(super) struct Condition {
    bytes: BTreeMap<String, u64>,
}

impl Condition {
    pub(super) fn of(store: &Store) -> Result<Condition, ToolError> {
        let objects = store.objects()?.into_iter();
        Ok(Condition {
            bytes: objects.map(|object| (object.name, object.bytes)).collect(),
        })
    }

    /// In ascending order.
    pub(super) fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.bytes.keys().map(String::as_str)
    }

    /// Whether the file's object exists, has its length and is not known to be damaged.
    pub(super) fn is_sound(&self, catalog: &Catalog, file: &StoredFile) -> bool {
        let name = catalog.place(file);
        self.bytes.get(&name) == Some(&file.stored_bytes)
            && !self.bytes.contains_key(&marker(&name))
    }

    pub(super) fn note_damaged(&mut self, store: &Store, name: &str) -> Result<(), ToolError> {
        store.write(&marker(name), 0, |_| Ok(()))?;
        self.bytes.insert(marker(name), 0);
        Ok(())
    }

    /// Call for an object that has just been verified or written.
    pub(super) fn note_sound(
        &mut self,
        store: &Store,
        name: &str,
        bytes: u64,
    ) -> Result<(), ToolError> {
        self.bytes.insert(name.to_owned(), bytes);
        match self.bytes.remove(&marker(name)) {
            Some(_) => store.delete(&marker(name)),
            None => Ok(()),
        }
    }
}

fn marker(name: &str) -> String {
    format!("{name}{DAMAGED}")
}
