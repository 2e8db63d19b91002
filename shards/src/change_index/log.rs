//! What the index has changed, until the engine has put it in the WAL.

use crate::key::{Db, Key, KeySeed, PartitionId};
use std::ops::Range;
use store::StoreId;

/// The capacity retained between commands.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// A change that the index has made.
pub enum Logged<'a> {
    /// It wrote or deleted a key.
    Key(Db, Key<'a>),
    /// It changed a store.
    Store(&'a StoreId, PartitionId, &'a [u8]),
}

#[derive(Default)]
pub(super) struct Log {
    keys: Vec<(Db, Box<[u8]>)>,
    /// Each with its part of `effects`.
    stores: Vec<(StoreId, PartitionId, Range<usize>)>,
    effects: Vec<u8>,
}

impl Log {
    pub(super) fn push_keys(&mut self, db: Db, keys: Vec<Box<[u8]>>) {
        self.keys.extend(keys.into_iter().map(|key| (db, key)));
    }

    /// Adds the effects that `commit` appends, if there are any.
    pub(super) fn push_store(
        &mut self,
        store: StoreId,
        partition: PartitionId,
        commit: impl FnOnce(&StoreId, &mut Vec<u8>),
    ) {
        let start = self.effects.len();
        commit(&store, &mut self.effects);
        if self.effects.len() > start {
            self.stores
                .push((store, partition, start..self.effects.len()));
        }
    }

    pub(super) fn iter<'a>(&'a self, key_seed: &'a KeySeed) -> impl Iterator<Item = Logged<'a>> {
        let keys = self
            .keys
            .iter()
            .map(|(db, key)| Logged::Key(*db, Key::new(key, key_seed)));
        let stores = self.stores.iter().map(|(id, partition, effects)| {
            Logged::Store(id, *partition, &self.effects[effects.clone()])
        });
        keys.chain(stores)
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.stores.clear();
        self.effects.clear();
        self.effects.shrink_to(RETAINED_BYTES_MAX);
    }
}
