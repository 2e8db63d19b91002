//! Evicts keys whose cold value is unreadable, if their policy allows eviction. A client then sees
//! a miss.
//!
//! The eviction is an ordinary one: it is logged, propagated and reported to observers.
//! A command evicts its keys before it runs. A reader that cannot change the shard omits the key,
//! and a search then evicts it.

use super::Shard;
use crate::cold::DamageSearch;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::storage::heap::Handle;
use crate::storage::record::Record;
use std::borrow::Cow;

/// Table entries visited per step of a search. Each is a cache miss, so a step takes about 0.1 ms.
const VISITS_PER_STEP: usize = 1024;

impl Shard {
    /// Does a step of a search, and evicts the keys that it finds. Returns whether the search has
    /// ended. An entry that was damaged at its start and still exists then belongs to data that
    /// must not be evicted.
    pub fn search_damaged(&mut self, search: &mut DamageSearch, now: u64) -> bool {
        let Some(log) = self.residency.damage_log().cloned() else {
            return true;
        };
        let mut visits = 0;
        while visits < VISITS_PER_STEP {
            let policies = self.evictor.policies();
            let Some(bucket) = search.next_bucket(&*log, &self.heap, &self.dbs, policies) else {
                // A flushed database keeps its entries until it is freed.
                self.free_pending_dbs(VISITS_PER_STEP);
                return self.pending_free.is_empty();
            };
            visits += bucket.entry_count;
            for key in bucket.damaged_keys {
                self.evict_damaged(bucket.db, &key, now);
            }
        }
        false
    }

    /// Whether the policies allow evicting every lost key, and no link or sink needs one.
    pub fn may_evict_lost_keys(&self) -> bool {
        self.residency.lost_keys().is_none_or(|lost| {
            lost.are_evictable(self.evictor.policies())
                && !lost
                    .keys()
                    .any(|(db, key)| self.change_index.tracks(db, key))
        })
    }

    /// Reports the lost keys as evicted. The caller must log that before any write, so that the
    /// next replay agrees with this one.
    pub fn end_recovery(&mut self) {
        for (db, key) in self.residency.end_recovery().keys() {
            self.report_damage_eviction(db, key);
        }
    }
}

impl Shard {
    /// Reads a key's value if it is cold, and evicts the key if that fails. Returns whether it did.
    pub(crate) fn evict_unreadable_key(&mut self, db: Db, name: &[u8], now: u64) -> bool {
        if !self.residency.evicts_damaged() {
            return false;
        }
        let found = self.locate_live(db, &self.key(name), now);
        found.is_some_and(|(_, handle)| self.evict_if_unreadable(db, handle, now))
    }

    /// Like [`Shard::evict_unreadable_key`], for a record that has been looked up. This covers
    /// blocking reads, which cannot wait for a search.
    pub(super) fn evict_if_unreadable(&mut self, db: Db, handle: Handle, now: u64) -> bool {
        let record = self.raw_record(handle);
        let may_evict =
            self.residency.evicts_damaged() && self.evictor.policies().allow(db, record);
        if !may_evict || self.residency.try_load(record) {
            return false;
        }
        let key = record.key().to_vec();
        self.evict_damaged(db, &key, now)
    }

    /// The handle of a live key, unless its value is unreadable and it will be evicted.
    pub(crate) fn locate_readable(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let record = self.raw_record(handle);
        let is_omitted = self.may_omit(db, record) && !self.residency.try_load(record);
        (!is_omitted).then_some(handle)
    }

    /// The bytes of a raw record with its value, or `None` if that is unreadable and the key will
    /// be evicted.
    pub(super) fn resolve_or_omit<'s>(
        &'s self,
        db: Db,
        record: Record<'s>,
    ) -> Option<Cow<'s, [u8]>> {
        if self.may_omit(db, record) {
            self.residency.try_resolve_once(record)
        } else {
            Some(self.residency.resolve_once(record))
        }
    }

    /// Whether a search would evict this raw record if its value were unreadable.
    fn may_omit(&self, db: Db, record: Record<'_>) -> bool {
        record.is_on_disk()
            && self.evictor.policies().allow(db, record)
            && !self.change_index.tracks(db, record.key())
    }

    /// Returns `false` if the key is a counter, or a sink still needs it.
    fn evict_damaged(&mut self, db: Db, name: &[u8], now: u64) -> bool {
        if self.is_needed_by_change_index(db, name, now) {
            return false;
        }
        let key = self.key(name);
        if self.is_scanned(key.partition()) {
            // A scan cannot get the old value, so it omits the key. The logged eviction has the
            // same result.
            self.before_write(db, &key, None);
        }
        let (place, handle) = self.locate(db, &key).expect("the caller has found the key");
        self.report_damage_eviction(db, name);
        self.remove_at(db, key.partition(), place, handle);
        true
    }

    fn report_damage_eviction(&mut self, db: Db, name: &[u8]) {
        self.counts.evicted += 1;
        self.residency.count_damage_eviction();
        self.evictor.evicted_mut().push(db, name);
        self.touch_key(db, name, Fate::Evicted);
    }
}
