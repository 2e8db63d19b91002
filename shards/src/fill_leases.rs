//! Fill leases: the right of one client to compute a missing value and store it.
//!
//! Leases are neither logged nor replicated, and losing one is always safe: its fill is refused.
//! Keeping one is safe only while this shard sees every write to the key. So a lease also ends when
//! the shard stops being the key's primary.

use crate::key::Db;
use crate::storage::item::TagHash;
use crate::undo::DbKey;
use std::collections::{BTreeMap, VecDeque};

/// The capacity of a shard, in units. A database may use as many as remain free, so half of them if
/// it is alone.
const UNITS_MAX: usize = 2 * 65_536;
/// A lease takes one unit, and another for each this many bytes of its key.
const KEY_BYTES_PER_UNIT: usize = 256;
/// How many invalidated tags a database remembers while it has leases.
const REMEMBERED_TAGS_MAX: usize = 16_384;
/// The most leases that one call of [`FillLeases::take_due`] expires.
const EXPIRED_PER_STEP_MAX: usize = 1024;

/// The time of the grant and 64 random bits, so that no other shard or process repeats it.
pub(crate) type LeaseId = u128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) id: LeaseId,
    /// Unix time in milliseconds.
    pub(crate) expires_ms: u64,
    /// [`FillLeases::invalidations`] at the grant.
    pub(crate) invalidations: u64,
    /// A client is blocked until it ends.
    pub(crate) is_awaited: bool,
}

#[derive(Default)]
struct Database {
    leases: BTreeMap<Box<[u8]>, Lease>,
    units: usize,
    /// Recently invalidated tags with the numbers of their invalidations, oldest first. The tags
    /// of a fill are unknown until it arrives.
    invalidated: VecDeque<(u64, TagHash)>,
    /// Invalidations up to this number may be missing from `invalidated`.
    forgotten: u64,
}

/// The leases of one shard.
pub(crate) struct FillLeases {
    /// Those that have leases.
    databases: BTreeMap<Db, Database>,
    by_expiry: BTreeMap<(u64, LeaseId), DbKey>,
    units: usize,
    /// The keys of awaited leases that have ended. They count toward the capacity.
    ended: Vec<DbKey>,
    due_ms: u64,
    invalidations: u64,
}

impl Default for FillLeases {
    fn default() -> FillLeases {
        FillLeases {
            databases: BTreeMap::new(),
            by_expiry: BTreeMap::new(),
            units: 0,
            ended: Vec::new(),
            due_ms: u64::MAX,
            invalidations: 0,
        }
    }
}

fn units_of(key: &[u8]) -> usize {
    1 + key.len() / KEY_BYTES_PER_UNIT
}

impl FillLeases {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.units == 0
    }

    /// When [`FillLeases::take_due`] must be called next. It may be early.
    #[inline]
    pub(crate) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// The lease of a key, unless it has expired.
    pub(crate) fn get(&mut self, db: Db, key: &[u8], now: u64) -> Option<&mut Lease> {
        let lease = self.databases.get_mut(&db)?.leases.get_mut(key)?;
        (now < lease.expires_ms).then_some(lease)
    }

    pub(crate) fn len(&self, db: Db) -> usize {
        self.databases.get(&db).map_or(0, |of| of.leases.len())
    }

    /// The number of the last invalidation that concerned a lease.
    pub(crate) fn invalidations(&self) -> u64 {
        self.invalidations
    }

    pub(crate) fn note_invalidation(&mut self, db: Db, tags: &[TagHash]) {
        let Some(database) = self.databases.get_mut(&db) else {
            return;
        };
        self.invalidations += 1;
        for tag in tags {
            if database.invalidated.len() == REMEMBERED_TAGS_MAX
                && let Some((number, _)) = database.invalidated.pop_front()
            {
                database.forgotten = number;
            }
            database.invalidated.push_back((self.invalidations, *tag));
        }
    }

    /// Whether one of the sorted `tags` may have been invalidated since a current lease of `db` was
    /// granted. O(n) in the tags invalidated since.
    pub(crate) fn is_invalidated(&self, db: Db, lease: Lease, tags: &[TagHash]) -> bool {
        if tags.is_empty() {
            return false;
        }
        let database = &self.databases[&db];
        let newest_first = database.invalidated.iter().rev();
        let mut later = newest_first.take_while(|(number, _)| *number > lease.invalidations);
        lease.invalidations < database.forgotten
            || later.any(|(_, tag)| tags.binary_search(tag).is_ok())
    }

    pub(crate) fn has_capacity(&self, db: Db, key: &[u8]) -> bool {
        let own = self.databases.get(&db).map_or(0, |database| database.units);
        let free = UNITS_MAX.saturating_sub(self.units + self.ended.len());
        own + 2 * units_of(key) <= free
    }

    /// Ends any earlier lease of the key.
    pub(crate) fn insert(&mut self, db: Db, key: &[u8], lease: Lease) {
        self.end(db, key);
        let database = self.databases.entry(db).or_insert_with(|| Database {
            forgotten: self.invalidations,
            ..Database::default()
        });
        database.leases.insert(key.into(), lease);
        database.units += units_of(key);
        self.units += units_of(key);
        let replaced = self
            .by_expiry
            .insert((lease.expires_ms, lease.id), (db, key.into()));
        assert!(replaced.is_none(), "lease IDs do not repeat");
        self.due_ms = self.due_ms.min(lease.expires_ms);
    }

    /// Ends the lease of a key, if it has one.
    pub(crate) fn end(&mut self, db: Db, key: &[u8]) {
        let Some(database) = self.databases.get_mut(&db) else {
            return;
        };
        let Some(lease) = database.leases.remove(key) else {
            return;
        };
        database.units -= units_of(key);
        if database.leases.is_empty() {
            self.databases.remove(&db);
        }
        self.units -= units_of(key);
        let name = self.by_expiry.remove(&(lease.expires_ms, lease.id));
        let name = name.expect("each lease has an expiry entry");
        if lease.is_awaited {
            self.ended.push(name);
        }
        // After the last lease, the shard can stop observing its writes.
        if lease.is_awaited || self.is_empty() {
            self.due_ms = 0;
        }
    }

    /// O(n) in the leases.
    pub(crate) fn end_where(&mut self, select: impl Fn(Db, &[u8]) -> bool) {
        let selected = self.by_expiry.values().filter(|(db, key)| select(*db, key));
        for (db, key) in Vec::from_iter(selected.cloned()) {
            self.end(db, &key);
        }
    }

    /// Ends expired leases. Returns the keys whose blocked clients must try again.
    pub(crate) fn take_due(&mut self, now: u64) -> Vec<DbKey> {
        let expired = self.by_expiry.range(..=(now, LeaseId::MAX));
        let expired = expired
            .take(EXPIRED_PER_STEP_MAX)
            .map(|(_, name)| name.clone());
        for (db, key) in Vec::from_iter(expired) {
            self.end(db, &key);
        }
        let next = self.by_expiry.keys().next();
        self.due_ms = next.map_or(u64::MAX, |(expires_ms, _)| *expires_ms);
        std::mem::take(&mut self.ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: usize, expires_ms: u64) -> Lease {
        Lease {
            id: id as LeaseId,
            expires_ms,
            invalidations: 0,
            is_awaited: false,
        }
    }

    #[test]
    fn only_awaited_leases_are_reported_when_they_end() {
        let mut leases = FillLeases::default();
        for (id, key) in [b"a", b"b", b"c", b"d"].into_iter().enumerate() {
            leases.insert(Db(0), key, lease(id, 10 + id as u64));
        }
        leases.get(Db(0), b"b", 10).unwrap().is_awaited = true;
        leases.get(Db(0), b"d", 10).unwrap().is_awaited = true;
        assert_eq!(leases.get(Db(0), b"a", 10), None);
        assert_eq!(leases.get(Db(1), b"b", 10), None);
        assert_eq!(leases.take_due(11), [(Db(0), Box::from(&b"b"[..]))]);
        assert_eq!(leases.due_ms(), 12);
        leases.end_where(|_, _| true);
        assert!(leases.is_empty() && leases.due_ms() == 0);
        assert_eq!(leases.take_due(11), [(Db(0), Box::from(&b"d"[..]))]);
        assert!(leases.databases.is_empty() && leases.due_ms() == u64::MAX);
    }

    #[test]
    fn a_lease_that_is_older_than_the_memory_admits_no_tags() {
        let mut leases = FillLeases::default();
        let held = lease(1, 5);
        leases.insert(Db(0), b"k", held);
        leases.note_invalidation(Db(0), &vec![[1; 6]; REMEMBERED_TAGS_MAX]);
        assert!(leases.is_invalidated(Db(0), held, &[[0; 6], [1; 6]]));
        assert!(!leases.is_invalidated(Db(0), held, &[[2; 6]]));
        leases.note_invalidation(Db(0), &[[1; 6]]);
        assert!(leases.is_invalidated(Db(0), held, &[[2; 6]]));
        assert!(!leases.is_invalidated(Db(0), held, &[]));
    }

    #[test]
    fn a_full_database_leaves_capacity_for_the_others() {
        let mut leases = FillLeases::default();
        let mut id = 0_usize;
        let counts = [Db(0), Db(1)].map(|db| {
            let first = id;
            while leases.has_capacity(db, &id.to_le_bytes()) {
                leases.insert(db, &id.to_le_bytes(), lease(id, 5));
                id += 1;
            }
            id - first
        });
        assert_eq!(counts, [65_536, 32_768]);
        assert!(!leases.has_capacity(Db(2), &vec![0; 8 << 20]));
        while leases.due_ms() <= 5 {
            assert_eq!(leases.take_due(5), []);
        }
        assert!(leases.is_empty());
    }
}
