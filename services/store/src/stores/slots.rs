//! A shard's stores by ID.

use super::{Slot, StoreId};
use std::collections::{BTreeSet, HashMap};
use std::ops::Index;

/// Each request looks its store up several times, and comparing names in a tree costs as much as a
/// short command. Iteration is still in the order of the IDs, so it is the same on every replica.
#[derive(Default)]
pub(super) struct Slots {
    by_id: HashMap<StoreId, Box<Slot>, foldhash::fast::RandomState>,
    ordered: BTreeSet<StoreId>,
}

impl Slots {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn contains_key(&self, id: &StoreId) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn get(&self, id: &StoreId) -> Option<&Slot> {
        self.by_id.get(id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: &StoreId) -> Option<&mut Box<Slot>> {
        self.by_id.get_mut(id)
    }

    pub(super) fn insert(&mut self, id: StoreId, slot: Box<Slot>) -> Option<Box<Slot>> {
        self.ordered.insert(id.clone());
        self.by_id.insert(id, slot)
    }

    pub(super) fn remove(&mut self, id: &StoreId) -> Option<Box<Slot>> {
        self.ordered.remove(id);
        self.by_id.remove(id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &StoreId> {
        self.ordered.iter()
    }

    pub(super) fn ids_from(&self, first: &StoreId) -> impl Iterator<Item = &StoreId> + use<'_> {
        self.ordered.range(first..)
    }

    pub(super) fn first_from(&self, first: &StoreId) -> Option<StoreId> {
        self.ids_from(first).next().cloned()
    }

    pub(super) fn into_ordered(mut self) -> impl Iterator<Item = (StoreId, Box<Slot>)> {
        self.ordered.into_iter().map(move |id| {
            let slot = self.by_id.remove(&id).expect("both have the same IDs");
            (id, slot)
        })
    }
}

impl Index<&StoreId> for Slots {
    type Output = Slot;

    fn index(&self, id: &StoreId) -> &Slot {
        &self.by_id[id]
    }
}
