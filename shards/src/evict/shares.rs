//! The memory of each tenant on all shards of a server with a disk tier, and what follows from it.
//!
//! A key whose value is on disk frees little memory. Evicting in the usual order would therefore
//! remove much cold data for a little resident data, and all of one tenant's for another's. One
//! shard cannot judge that alone, because the resident data may be a single key on another.

use crate::key::Db;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, PoisonError};

/// The totals are off by at most this fraction of the limit, or by the minimum for each shard.
const DRIFT_DIVISOR: usize = 256;
const DRIFT_BYTES_MIN: usize = 16 << 10;

/// A database, or `None` for all of them while none has rules of its own.
pub(crate) type Tenant = Option<Db>;

/// The memory of one tenant, on one shard or on all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TenantUsage {
    /// Its keys and indexes, less what is on disk or saved by compression.
    pub(crate) resident_bytes: usize,
    /// The part of that in keys.
    pub(crate) key_bytes: usize,
    /// The part of that in keys whose value is on disk.
    pub(crate) stub_bytes: usize,
    /// If it cannot evict: what it has added since a write was last known to fit.
    pub(crate) unchecked_bytes: usize,
    /// The shards on which it has a key that may be evicted.
    pub(crate) evicting_shards: usize,
}

impl TenantUsage {
    /// Whether evicting a key on disk is a waste. Otherwise such keys themselves fill the memory,
    /// and the resident ones are the newest.
    pub(crate) fn is_mostly_values(self) -> bool {
        self.stub_bytes < self.key_bytes / 2
    }

    fn differs_from(self, other: TenantUsage, drift_bytes: usize) -> bool {
        self.evicting_shards != other.evicting_shards
            || self.resident_bytes.abs_diff(other.resident_bytes) > drift_bytes
            || self.stub_bytes.abs_diff(other.stub_bytes) > drift_bytes
            || self.unchecked_bytes.abs_diff(other.unchecked_bytes) > drift_bytes
    }

    fn combine(&mut self, other: TenantUsage, operation: fn(usize, usize) -> usize) {
        self.resident_bytes = operation(self.resident_bytes, other.resident_bytes);
        self.key_bytes = operation(self.key_bytes, other.key_bytes);
        self.stub_bytes = operation(self.stub_bytes, other.stub_bytes);
        self.unchecked_bytes = operation(self.unchecked_bytes, other.unchecked_bytes);
        self.evicting_shards = operation(self.evicting_shards, other.evicting_shards);
    }
}

/// The tenants that have data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Census(BTreeMap<Tenant, TenantUsage>);

/// The keys that should be evicted first, on whichever shard they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) tenant: Tenant,
    pub(crate) spares_keys_on_disk: bool,
}

impl FromIterator<(Tenant, TenantUsage)> for Census {
    fn from_iter<I: IntoIterator<Item = (Tenant, TenantUsage)>>(tenants: I) -> Census {
        let has_data = |(_, usage): &(Tenant, TenantUsage)| usage.resident_bytes > 0;
        Census(tenants.into_iter().filter(has_data).collect())
    }
}

impl Census {
    /// Whether `db` cannot evict, another tenant can, and `db` would have more than an equal share
    /// after adding `added_bytes`.
    pub(crate) fn crowds_out_others(&self, db: Db, added_bytes: usize) -> bool {
        let own = self.0.get(&Some(db));
        let tenant_count = self.0.len() + usize::from(own.is_none());
        let own = own.copied().unwrap_or_default();
        let total_bytes: usize = self.0.values().map(|usage| usage.resident_bytes).sum();
        let share_bytes = (total_bytes + added_bytes) / tenant_count;
        own.evicting_shards == 0
            && self.0.values().any(|usage| usage.evicting_shards > 0)
            && own.resident_bytes + added_bytes > share_bytes
    }

    /// What the last accepted writes of the tenants that crowd out others have added. `None` if
    /// there is no such tenant.
    pub(crate) fn overshoot_bytes(&self) -> Option<usize> {
        self.0
            .iter()
            .filter(|(_, usage)| usage.evicting_shards == 0)
            .filter(|(tenant, _)| tenant.is_some_and(|db| self.crowds_out_others(db, 0)))
            .map(|(_, usage)| usage.unchecked_bytes)
            .reduce(|sum, bytes| sum + bytes)
    }

    /// The tenant with the most resident data among those that can evict.
    fn target(&self) -> Target {
        let evictable = self.0.iter().filter(|(_, usage)| usage.evicting_shards > 0);
        let largest = evictable.max_by_key(|(_, usage)| usage.resident_bytes);
        largest.map_or(Target::default(), |(tenant, usage)| Target {
            tenant: *tenant,
            spares_keys_on_disk: usage.is_mostly_values(),
        })
    }

    fn differs_from(&self, other: &Census, drift_bytes: usize) -> bool {
        let mut pairs = self.0.values().zip(other.0.values());
        self.0.keys().ne(other.0.keys())
            || pairs.any(|(one, another)| one.differs_from(*another, drift_bytes))
    }

    fn combine(&mut self, other: &Census, operation: fn(usize, usize) -> usize) {
        for (tenant, usage) in &other.0 {
            let total = self.0.entry(*tenant).or_default();
            total.combine(*usage, operation);
        }
        self.0.retain(|_, usage| usage.resident_bytes > 0);
    }
}

/// The censuses of all shards of a server.
#[derive(Default)]
pub(crate) struct ShareLedger {
    accounts: Mutex<Accounts>,
    /// Counts publications, so that a shard takes the lock only if there is news.
    version: AtomicU64,
}

#[derive(Default)]
struct Accounts {
    by_shard: BTreeMap<usize, Census>,
    total: Census,
}

/// A shard's link to the ledger. By default the shard has one to itself.
#[derive(Default)]
pub(crate) struct Shares {
    ledger: Arc<ShareLedger>,
    index: usize,
    drift_bytes: usize,
    published: Census,
    /// The ledger's total, and what follows from it, as of `version`.
    total: Census,
    target: Target,
    version: u64,
    /// For each database that cannot evict, its resident bytes when a write was last known to fit.
    checked_bytes: BTreeMap<Db, usize>,
}

impl Shares {
    /// Makes this the account of shard number `index` of `shard_count`.
    pub(crate) fn join(
        &mut self,
        ledger: &Arc<ShareLedger>,
        (index, shard_count): (usize, usize),
        limit_bytes: usize,
    ) {
        if !Arc::ptr_eq(&self.ledger, ledger) || self.index != index {
            *self = Shares {
                ledger: ledger.clone(),
                index,
                ..Shares::default()
            };
        }
        self.drift_bytes = (limit_bytes / DRIFT_DIVISOR / shard_count).max(DRIFT_BYTES_MIN);
    }

    /// Publishes the shard's census if it has changed much, and reads those of the others. Returns
    /// whether the [`Target`] has changed.
    pub(crate) fn exchange(&mut self, own: Census) -> bool {
        let must_publish = own.differs_from(&self.published, self.drift_bytes);
        if !must_publish && self.ledger.version.load(Acquire) == self.version {
            return false;
        }
        let accounts = self.ledger.accounts.lock();
        let mut accounts = accounts.unwrap_or_else(PoisonError::into_inner);
        if must_publish {
            let previous = accounts.by_shard.insert(self.index, own.clone());
            let total = &mut accounts.total;
            total.combine(&previous.unwrap_or_default(), |sum, part| sum - part);
            total.combine(&own, |sum, part| sum + part);
            self.ledger.version.fetch_add(1, Release);
            self.published = own;
        }
        self.version = self.ledger.version.load(Acquire);
        self.total = accounts.total.clone();
        drop(accounts);
        let previous_target = std::mem::replace(&mut self.target, self.total.target());
        previous_target != self.target
    }

    /// The census of all shards, as of the last [`Shares::exchange`].
    pub(crate) fn total(&self) -> &Census {
        &self.total
    }

    pub(crate) fn target(&self) -> Target {
        self.target
    }

    /// Notes that a database had `resident_bytes` when a write was known to fit.
    pub(crate) fn note_checked(&mut self, db: Db, resident_bytes: usize) {
        self.checked_bytes.insert(db, resident_bytes);
    }

    /// See [`TenantUsage::unchecked_bytes`]. Data that was loaded or replicated counts as checked.
    pub(crate) fn unchecked_bytes(&self, db: Db, resident_bytes: usize) -> usize {
        let checked_bytes = self.checked_bytes.get(&db);
        checked_bytes.map_or(0, |checked| resident_bytes.saturating_sub(*checked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;
    const PAGES: Db = Db(1);
    const EVENTS: Db = Db(2);

    fn cold_pages() -> (Tenant, TenantUsage) {
        let usage = TenantUsage {
            resident_bytes: MB,
            key_bytes: MB,
            stub_bytes: MB,
            unchecked_bytes: 0,
            evicting_shards: 1,
        };
        (Some(PAGES), usage)
    }

    fn events(bytes: usize, can_evict: bool) -> (Tenant, TenantUsage) {
        let usage = TenantUsage {
            resident_bytes: bytes,
            key_bytes: bytes,
            stub_bytes: 0,
            unchecked_bytes: MB,
            evicting_shards: usize::from(can_evict),
        };
        (Some(EVENTS), usage)
    }

    fn two_shards() -> [Shares; 2] {
        let ledger = Arc::default();
        [0, 1].map(|index| {
            let mut shares = Shares::default();
            shares.join(&ledger, (index, 2), 16 * MB);
            shares
        })
    }

    #[test]
    fn a_shard_targets_a_tenant_whose_data_is_on_another() {
        let [mut first, mut second] = two_shards();
        first.exchange(Census::from_iter([cold_pages(), events(10 * MB, true)]));
        assert!(second.exchange(Census::from_iter([cold_pages()])));
        assert_eq!(second.target().tenant, Some(EVENTS));
        assert!(!second.exchange(Census::from_iter([cold_pages()])));

        first.exchange(Census::from_iter([cold_pages()]));
        assert!(second.exchange(Census::from_iter([cold_pages()])));
        let cold_keys = Target {
            tenant: Some(PAGES),
            spares_keys_on_disk: false,
        };
        assert_eq!(second.target(), cold_keys);
    }

    #[test]
    fn a_share_counts_all_shards_and_the_write() {
        let [mut first, mut second] = two_shards();
        first.exchange(Census::from_iter([cold_pages(), events(3 * MB / 2, false)]));
        second.exchange(Census::from_iter([cold_pages()]));
        assert!(!second.total().crowds_out_others(EVENTS, 0));
        assert!(second.total().crowds_out_others(EVENTS, MB));
        assert!(!second.total().crowds_out_others(PAGES, 10 * MB));
        assert_eq!(second.total().overshoot_bytes(), None);

        second.exchange(Census::from_iter([cold_pages(), events(MB, false)]));
        assert_eq!(second.total().overshoot_bytes(), Some(2 * MB));
    }
}
