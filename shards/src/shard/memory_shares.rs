//! Divides the memory of a server with a disk tier, once that is full of what cannot be spilled.
//!
//! This file measures a shard's tenants. [`Shares`](crate::evict::Shares) adds up the shards.

use super::Shard;
use super::headroom::SPILLED_WRITE_BYTES_MAX;
use crate::evict::{Census, Preference, Tenant, TenantUsage};
use crate::key::Db;

/// A tenant that cannot evict is refused if a write would leave less than this fraction of the
/// limit free.
const RESERVE_DIVISOR: usize = 256;
/// Memory may then stay above the limit by its last accepted writes and this fraction.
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
        let target = self.shares.target();
        Preference {
            target,
            seeks_resident_keys: self.usage_of_tenant(target.tenant).is_mostly_values(),
        }
    }

    /// Exchanges the usage of each tenant with the other shards. That must precede any publication
    /// of a total that could make them evict.
    #[inline]
    pub(super) fn sync_shares(&mut self) {
        if self.spills() {
            self.exchange_census();
        }
    }

    #[cold]
    fn exchange_census(&mut self) {
        let usage = |tenant| (tenant, self.usage_of_tenant(tenant));
        let census: Census = if self.has_bounds() {
            let dbs = (0..self.db_count()).map(Db);
            let has_data = |db: &Db| self.len(*db) > 0 || self.stores().bytes_of(db.0) > 0;
            dbs.filter(has_data).map(Some).map(usage).collect()
        } else {
            Census::from_iter([usage(None)])
        };
        if self.shares.exchange(census) {
            self.evictor.note_new_target();
        }
    }

    /// Whether a write of `write_bytes` may run. It may not if its database cannot evict, would
    /// have more than an equal share of memory, and another tenant's keys would have to make room.
    pub fn admit_to_memory_share(&mut self, db: Db, write_bytes: usize) -> bool {
        if !self.spills() || self.evicts_any_key(Some(db), db) || self.can_evict(Some(db)) {
            return true;
        }
        if self.residency.has_relief() && write_bytes <= SPILLED_WRITE_BYTES_MAX {
            // Whether this write fits shows only once all else has been spilled. The earlier ones
            // did, unless spilling is still behind.
            if self.is_spill_behind() {
                return true;
            }
        } else if self.lacks_room_for(write_bytes) {
            self.exchange_census();
            if self.shares.total().crowds_out_others(db, write_bytes) {
                return false;
            }
        }
        let resident_bytes = self.usage_of_tenant(Some(db)).resident_bytes;
        self.shares.note_checked(db, resident_bytes);
        true
    }

    fn lacks_room_for(&self, write_bytes: usize) -> bool {
        let reserve_bytes = self.evictor.limit_bytes().unwrap_or(0) / RESERVE_DIVISOR;
        let needed_bytes = (reserve_bytes + write_bytes) as isize;
        self.free_bytes_under_limit()
            .is_some_and(|free_bytes| free_bytes < needed_bytes)
    }

    /// Whether the excess over the limit is that of a tenant whose writes are now refused. Another
    /// tenant would lose a hundred keys on disk for each 8 KB of it, so it stays.
    #[cold]
    pub(super) fn tolerates_excess(&self) -> bool {
        let Some(overshoot_bytes) = self.shares.total().overshoot_bytes() else {
            return false;
        };
        let slack_bytes = self.evictor.limit_bytes().unwrap_or(0) / OVERSHOOT_DIVISOR;
        let tolerated_bytes = (overshoot_bytes + slack_bytes) as isize;
        let is_tolerated = self
            .free_bytes_under_limit()
            .is_some_and(|free_bytes| -free_bytes <= tolerated_bytes);
        is_tolerated && !self.residency.is_disk_full()
    }

    fn usage_of_tenant(&self, tenant: Tenant) -> TenantUsage {
        let Some(db) = tenant else {
            let other_bytes = self.stores().resident_bytes() + self.indexing.bytes();
            let stubs = self.dbs.iter().map(|keyspace| keyspace.disk_stub_bytes());
            return TenantUsage {
                resident_bytes: self.retained_bytes(),
                key_bytes: self.retained_bytes().saturating_sub(other_bytes),
                stub_bytes: stubs.sum(),
                unchecked_bytes: 0,
                evicting_shards: 1,
            };
        };
        let keyspace = &self.dbs[usize::from(db.0)];
        let key_bytes = keyspace.resident_bytes() + self.quotas.large_bytes(db);
        // A tenant that has only stores counts too.
        let resident_bytes = (key_bytes + self.indexing.bytes_of(db)).max(1);
        let can_evict = self.can_evict(Some(db));
        TenantUsage {
            resident_bytes,
            key_bytes,
            stub_bytes: keyspace.disk_stub_bytes(),
            unchecked_bytes: if can_evict {
                0
            } else {
                self.shares.unchecked_bytes(db, resident_bytes)
            },
            evicting_shards: usize::from(can_evict),
        }
    }

    /// About the memory that stays in use however much is spilled: keys, indexes and tables.
    pub fn unspillable_bytes_min(&self) -> usize {
        const KEY_BYTES: usize = 64;
        let of_keys = self.dbs.iter().map(|keyspace| {
            let all_stubs = (keyspace.len() * KEY_BYTES).min(keyspace.resident_bytes());
            keyspace.disk_stub_bytes().max(all_stubs)
        });
        of_keys.sum::<usize>() + self.indexing.bytes()
    }
}
