//! Saves and restores a shard's keys for a [savepoint](crate::savepoint).

use super::{Expiry, Shard};
use crate::collection::LargeId;
use crate::fill_leases::Lease;
use crate::modified_keys::{Fate, Touch};
use crate::storage::record::Record;
use crate::undo::{BeforeImages, DbKey};
use std::collections::BTreeMap;
use std::ops::Range;

/// The state to return to. A shard has at most one, which must end with [`Savepoint::release`] or
/// [`Savepoint::roll_back`]. Until then only commands and eviction may change the shard, all with
/// the same `now`.
#[derive(Debug)]
pub struct Savepoint {
    images: BeforeImages,
    /// The earlier fill leases of the keys whose leases a command has used. Those that other
    /// writes have ended stay ended, which is safe.
    fill_leases: BTreeMap<DbKey, Option<Lease>>,
    hits: u64,
    misses: u64,
}

impl Savepoint {
    /// A savepoint at the shard's current state.
    pub fn new(shard: &Shard) -> Savepoint {
        Savepoint {
            images: BeforeImages::default(),
            fill_leases: BTreeMap::new(),
            hits: shard.counts.hits,
            misses: shard.counts.misses,
        }
    }

    /// Call before a command that may write. Its changes stay out of the change index until the
    /// savepoint ends, so that no other region sees a write that is rolled back.
    pub(crate) fn begin_write(&self, shard: &mut Shard) {
        shard.change_index.defer_captured(true);
    }

    /// Call before a key may change; see [`BeforeImages::save`].
    pub(crate) fn save(
        &mut self,
        shard: &mut Shard,
        key: DbKey,
        overwritten: impl FnOnce(Record<'_>) -> Option<Vec<Range<usize>>>,
        now: u64,
    ) {
        if self.images.covers(&key) {
            return;
        }
        let (db, name) = &key;
        shard.evict_unreadable_key(*db, name, now);
        shard.restore_large(*db, &shard.key(name), 0, now);
        let record = shard.live_record(*db, &shard.key(name), now);
        if let Some(id) = self.images.save(key, record, overwritten) {
            shard.larges.begin_undo(id);
        }
    }

    /// Call before a command takes, checks or ends a key's fill lease.
    pub(crate) fn save_fill_lease(&mut self, shard: &mut Shard, key: DbKey, now: u64) {
        let lease = shard.fill_lease(key.0, &key.1, now).copied();
        self.fill_leases.entry(key).or_insert(lease);
    }

    /// Keeps the changes.
    pub fn release(self, shard: &mut Shard) {
        shard.change_index.defer_captured(false);
        self.images.discard(&mut shard.larges);
    }

    /// Reverts the changes, and drops them from the shard's modified keys. Keys that expired or
    /// were evicted may stay absent.
    pub fn roll_back(self, shard: &mut Shard, now: u64) {
        self.restore_records(shard, now);
        self.restore_patches(shard, now);
        // Observers must still learn of the removals that the rollback has not reverted.
        for touch in shard.key_events.take_unkept().iter() {
            if let Touch::Key(db, key, fate @ (Fate::Expired | Fate::Withered | Fate::Evicted)) =
                touch
                && shard.locate_live(db, &shard.key(key), now).is_none()
            {
                shard.touch_key(db, key, fate);
            }
        }
        // Last, because restoring a record ends its lease.
        for ((db, key), lease) in &self.fill_leases {
            shard.set_fill_lease(*db, key, *lease);
        }
        shard.counts.hits = self.hits;
        shard.counts.misses = self.misses;
        shard.change_index.discard_captured();
        self.release(shard);
    }

    fn restore_records(&self, shard: &mut Shard, now: u64) {
        // Delete first: a collection may have been renamed to another saved key.
        for (db, name, _) in self.images.records() {
            shard.delete(db, &shard.key(name), now);
        }
        for (db, name, record) in self.images.records() {
            let Some(record) = record else {
                continue;
            };
            if record.tag().is_large() {
                shard
                    .larges
                    .undo(&mut shard.heap, LargeId::of(record), record.tag());
            }
            let key = shard.key(name);
            let expiry = record.deadline().map_or(Expiry::Never, Expiry::At);
            shard.put_tagged(db, &key, record.tag(), record.value(), expiry, now);
            shard.set_access(db, &key, record.access());
        }
    }

    fn restore_patches(&self, shard: &mut Shard, now: u64) {
        for patch in self.images.patches_newest_first() {
            let (db, name) = &patch.key;
            let key = shard.key(name);
            // A patch cannot bring back a string that was evicted.
            if shard.live_record(*db, &key, now).is_some() {
                patch.restore(shard.resize(*db, &key, patch.len, now));
                shard.set_deadline(*db, &key, patch.deadline, now);
            }
        }
    }
}
