//! The keys whose value WAL replay could not read. `replay/lost.rs` decides which those are.

use crate::evict::{Eviction, Policies};
use crate::key::{Db, PartitionId};
use std::collections::BTreeMap;
use wire::slot::Slot;

/// Each entry stands for a key that an intact replay would hold, which bounds their number.
#[derive(Default)]
pub(crate) struct LostKeys {
    /// The time until which each key is known to have a TTL. `None` if it may have none.
    ttl_until: BTreeMap<(Db, Vec<u8>), Option<u64>>,
}

impl LostKeys {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ttl_until.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = (Db, &[u8])> {
        self.ttl_until.keys().map(|(db, key)| (*db, key.as_slice()))
    }

    pub(crate) fn contains(&self, db: Db, key: &[u8]) -> bool {
        self.ttl_until.contains_key(&(db, key.to_vec()))
    }

    /// `None` if the key is not lost, or may have no TTL.
    pub(crate) fn ttl_until(&self, db: Db, key: &[u8]) -> Option<u64> {
        *self.ttl_until.get(&(db, key.to_vec()))?
    }

    /// Whether the policy of each key's database allows evicting it.
    pub(crate) fn are_evictable(&self, policies: &Policies) -> bool {
        self.ttl_until.iter().all(|((db, _), ttl_until)| {
            let eviction = policies.of(*db);
            eviction != Eviction::NoEviction && (ttl_until.is_some() || !eviction.spares_lasting())
        })
    }

    pub(crate) fn insert(&mut self, db: Db, key: &[u8], ttl_until: Option<u64>) {
        self.ttl_until.insert((db, key.to_vec()), ttl_until);
    }

    pub(crate) fn remove(&mut self, db: Db, key: &[u8]) {
        if !self.is_empty() {
            self.ttl_until.remove(&(db, key.to_vec()));
        }
    }

    /// Follows a flush or swap of the selected `partitions`. `target` gives the new database of a
    /// key, if it has one.
    pub(crate) fn move_dbs(
        &mut self,
        partitions: &dyn Fn(u16) -> bool,
        target: impl Fn(Db) -> Option<Db>,
    ) {
        for ((db, key), ttl_until) in std::mem::take(&mut self.ttl_until) {
            let is_selected = partitions(PartitionId::of(Slot::of(&key)).0);
            let new_db = if is_selected { target(db) } else { Some(db) };
            if let Some(db) = new_db {
                self.ttl_until.insert((db, key), ttl_until);
            }
        }
    }
}
