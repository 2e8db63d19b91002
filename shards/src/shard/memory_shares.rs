//! Divides the memory of a shard with a disk tier, once that is full of what cannot be spilled.
//!
//! A key whose value is on disk frees little memory. Evicting in the usual order would therefore
//! remove much cold data for a little resident data, and all of one tenant's for another's.

use super::Shard;
use crate::evict::Preference;
use crate::key::Db;

/// A tenant that cannot evict is refused once less than this fraction of the shard is free.
const RESERVE_DIVISOR: usize = 256;
/// Its last accepted writes may take the server beyond its limit by this fraction of the shard.
const OVERSHOOT_DIVISOR: usize = 16;

impl Shard {
    /// Where eviction looks first. `None` without a disk tier, or if its limit is what was reached:
    /// any key then frees as much as it counts.
    #[inline]
    pub(super) fn eviction_preference(&self) -> Option<Preference> {
        (self.spills() && !self.residency.is_disk_full()).then(|| self.prefer_resident_data())
    }

    #[cold]
    fn prefer_resident_data(&self) -> Preference {
        let policies = self.evictor.policies();
        let evictable = self.tenants().filter(|db| {
            let keyspace = &self.dbs[usize::from(db.0)];
            policies.can_evict_from(*db, keyspace)
        });
        let largest = evictable.max_by_key(|db| self.resident_bytes_of(*db));
        let (key_bytes, stub_bytes) = match largest {
            Some(db) => {
                let keyspace = &self.dbs[usize::from(db.0)];
                let key_bytes = keyspace.resident_bytes() + self.quotas.large_bytes(db);
                (key_bytes, keyspace.disk_stub_bytes())
            }
            None => {
                let other_bytes = self.stores().resident_bytes() + self.indexing.bytes();
                let stubs = self.dbs.iter().map(|keyspace| keyspace.disk_stub_bytes());
                (self.used_bytes().saturating_sub(other_bytes), stubs.sum())
            }
        };
        Preference {
            db: largest,
            // Otherwise the keys themselves fill the memory, and the resident ones are the newest.
            spares_keys_on_disk: stub_bytes < key_bytes / 2,
        }
    }

    /// Whether a write to a database that cannot evict must be refused, because it has more than
    /// an equal share of memory and another tenant's keys would make room.
    #[doc(hidden)]
    pub fn exceeds_memory_share(&self, db: Db) -> bool {
        if !self.spills() || self.residency.has_relief() {
            return false;
        }
        let reserve_bytes = (self.used_bytes() / RESERVE_DIVISOR) as isize;
        let is_full = self
            .free_bytes_under_limit()
            .is_some_and(|free| free < reserve_bytes);
        is_full && self.crowds_out_others(db)
    }

    /// Whether the excess over the limit is that of a tenant whose writes are now refused. Another
    /// tenant would lose a hundred keys on disk for each 8 KB of it, so a small excess stays.
    #[cold]
    pub(super) fn tolerates_excess(&self) -> bool {
        let overshoot_bytes = (self.used_bytes() / OVERSHOOT_DIVISOR) as isize;
        let is_small = self
            .free_bytes_under_limit()
            .is_some_and(|free| -free <= overshoot_bytes);
        let is_refused = |db| self.crowds_out_others(db);
        is_small && !self.residency.is_disk_full() && self.tenants().any(is_refused)
    }

    /// Whether a database that cannot evict has more than an equal share, beside one that can.
    fn crowds_out_others(&self, db: Db) -> bool {
        !self.can_evict(Some(db))
            && self.tenants().any(|other| self.can_evict(Some(other)))
            && self.resident_bytes_of(db) > self.used_bytes() / self.tenants().count()
    }

    /// The databases that have data, if any has rules of its own.
    fn tenants(&self) -> impl Iterator<Item = Db> {
        let count = if self.has_bounds() {
            self.db_count()
        } else {
            0
        };
        let has_data = |db: &Db| self.len(*db) > 0 || self.stores().bytes_of(db.0) > 0;
        (0..count).map(Db).filter(has_data)
    }

    /// The memory of a database's keys and indexes, less what is on disk or saved by compression.
    fn resident_bytes_of(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].resident_bytes()
            + self.quotas.large_bytes(db)
            + self.indexing.bytes_of(db)
    }

    /// About the memory that stays in use however much is spilled: keys, indexes and tables.
    #[doc(hidden)]
    pub fn unspillable_bytes_min(&self) -> usize {
        const KEY_BYTES: usize = 64;
        let of_keys = self.dbs.iter().map(|keyspace| {
            let all_stubs = (keyspace.len() * KEY_BYTES).min(keyspace.resident_bytes());
            keyspace.disk_stub_bytes().max(all_stubs)
        });
        of_keys.sum::<usize>() + self.indexing.bytes()
    }
}
