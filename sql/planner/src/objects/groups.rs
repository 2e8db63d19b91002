//! The persistent index from which catalogs are built, and the count of the entries that are read
//! through them.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering};

use rpds::{HashTrieMapSync, RedBlackTreeSetSync};

use crate::metadata::Oid;

static VISITED: AtomicU64 = AtomicU64::new(0);

/// Sets of OIDs by key. A clone shares its memory with the original.
#[derive(Clone)]
pub struct Groups<K: Eq + Hash>(HashTrieMapSync<K, RedBlackTreeSetSync<Oid>>);

impl<K: Eq + Hash> Default for Groups<K> {
    fn default() -> Self {
        Self(HashTrieMapSync::new_sync())
    }
}

impl<K: Eq + Hash + Clone> Groups<K> {
    /// Adds an OID to the group of `key`.
    pub fn insert(&mut self, key: K, oid: Oid) {
        match self.0.get_mut(&key) {
            Some(group) => group.insert_mut(oid),
            None => self
                .0
                .insert_mut(key, RedBlackTreeSetSync::new_sync().insert(oid)),
        }
    }

    /// Removes an OID, and its group if that becomes empty.
    pub fn remove(&mut self, key: &K, oid: Oid) {
        if self
            .0
            .get_mut(key)
            .is_some_and(|group| group.remove_mut(&oid) && group.is_empty())
        {
            self.0.remove_mut(key);
        }
    }

    /// In ascending order.
    pub fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> impl Iterator<Item = Oid> + use<'_, K, Q>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).into_iter().flatten().copied()
    }
}

/// Adds the entries that are consumed to [`entries_visited`].
pub fn counted<I: Iterator>(entries: I) -> impl Iterator<Item = I::Item> {
    entries.inspect(|_| _ = VISITED.fetch_add(1, Ordering::Relaxed))
}

/// How many definitions this process has listed, searched or loaded. Lookups of one definition are
/// not counted.
pub fn entries_visited() -> u64 {
    VISITED.load(Ordering::Relaxed)
}
