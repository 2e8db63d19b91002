//! Grants and ends the shard's [fill leases](crate::fill_leases).

use super::Shard;
use crate::fill_leases::{Lease, LeaseId};
use crate::key::{Db, PartitionId};
use crate::storage::item::TagHash;
use wire::slot::Slot;

impl Shard {
    #[inline]
    pub fn has_fill_leases(&self) -> bool {
        !self.fill_leases.is_empty()
    }

    pub(crate) fn fill_lease(&mut self, db: Db, key: &[u8], now: u64) -> Option<&mut Lease> {
        self.fill_leases.get(db, key, now)
    }

    /// `None` if the database has used its share of the leases.
    pub(crate) fn grant_fill_lease(
        &mut self,
        db: Db,
        key: &[u8],
        ms: u64,
        now: u64,
    ) -> Option<LeaseId> {
        if !self.fill_leases.has_capacity(db, key) {
            return None;
        }
        let lease = Lease {
            id: LeaseId::from(now) << u64::BITS | LeaseId::from(self.rng.next()),
            expires_ms: now + ms,
            invalidations: self.fill_leases.invalidations(),
            is_awaited: false,
        };
        self.set_fill_lease(db, key, Some(lease));
        Some(lease.id)
    }

    pub(crate) fn set_fill_lease(&mut self, db: Db, key: &[u8], lease: Option<Lease>) {
        // A rollback may follow a change of role.
        let Some(lease) = lease.filter(|_| !self.keeps_expired()) else {
            return self.fill_leases.end(db, key);
        };
        self.fill_leases.insert(db, key, lease);
        self.is_observed = true;
    }

    /// The number of leases in a database.
    pub fn fill_lease_count(&self, db: Db) -> usize {
        self.fill_leases.len(db)
    }

    /// Makes the fills of the current leases fail if they have one of these tags.
    pub fn invalidate_fills(&mut self, db: Db, tags: &[TagHash]) {
        self.fill_leases.note_invalidation(db, tags);
    }

    /// See [`FillLeases::is_invalidated`](crate::fill_leases::FillLeases::is_invalidated).
    pub(crate) fn is_fill_invalidated(&self, db: Db, lease: Lease, tags: &[TagHash]) -> bool {
        self.fill_leases.is_invalidated(db, lease, tags)
    }

    /// Ends the leases of the keys with a prefix.
    pub fn end_fill_leases_under(&mut self, db: Db, prefix: &[u8]) {
        self.fill_leases
            .end_where(|of, key| of == db && key.starts_with(prefix));
    }

    pub(super) fn end_fill_leases_in(&mut self, partition: PartitionId) {
        self.fill_leases
            .end_where(|_, key| PartitionId::of(Slot::of(key)) == partition);
    }

    /// Ends expired leases, and returns the keys whose blocked clients must try again. Call it
    /// between commands, at [`Shard::next_work_ms`].
    pub fn take_ended_fill_leases(&mut self, now: u64) -> Vec<(Db, Box<[u8]>)> {
        if now < self.fill_leases.due_ms() {
            return Vec::new();
        }
        let ended = self.fill_leases.take_due(now);
        self.update_is_observed();
        ended
    }
}
