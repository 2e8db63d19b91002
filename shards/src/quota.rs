//! Per-database quotas within a shard, and the eviction that enforces them.
//!
//! Quotas are checked before a command executes. Replay skips them, because a logged command has
//! already been admitted.

use crate::evict::Eviction;
use crate::key::Db;
use crate::shard::Shard;

/// The quota of one database on one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bound {
    /// Maximum number of keys, or `None` for no limit.
    pub keys_max: Option<usize>,
    /// Maximum memory, as counted by [`Shard::bytes_by_db`].
    pub bytes_max: Option<usize>,
    /// Eviction policy for this database, at its quota and when the whole shard is full. `None`
    /// uses the shard's policy.
    pub eviction: Option<Eviction>,
}

/// The quota that a database has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The key limit.
    Keys,
    /// The memory limit.
    Memory,
}

/// The quotas of all databases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bounds {
    /// Indexed by database; empty if no database has a quota.
    each: Vec<Bound>,
    /// Most recently measured memory of large collections, by database.
    large_bytes: Vec<usize>,
}

impl Bounds {
    /// The databases' own eviction policies.
    pub(crate) fn policies(&self) -> impl Iterator<Item = Eviction> {
        self.each.iter().filter_map(|bound| bound.eviction)
    }
}

/// Maximum evictions per call. Later calls do the rest.
const EVICTIONS_PER_CALL: usize = 128;

impl Shard {
    /// Sets the quotas, indexed by database. An empty vector removes all quotas.
    pub fn set_bounds(&mut self, each: Vec<Bound>) {
        self.bounds.each = each;
        self.weigh_larges();
    }

    /// Whether any quotas are set.
    pub fn has_bounds(&self) -> bool {
        !self.bounds.each.is_empty()
    }

    /// Memory used by each database: records, their table entries and large collections. This
    /// equals the sum of `MEMORY USAGE` over its keys, excluding timers. O(n) in the number of
    /// large collections.
    pub fn bytes_by_db(&self) -> Vec<usize> {
        let mut totals: Vec<usize> = self
            .dbs
            .iter()
            .zip(0..)
            .map(|(keyspace, db)| {
                keyspace.record_bytes()
                    + self.stores().bytes_of(db)
                    + self.indexing.bytes_of(Db(db))
            })
            .collect();
        self.larges.add_bytes_by_db(&self.heap, &mut totals);
        totals
    }

    /// Measures the large collections again. Call it periodically while quotas are set. O(n) in
    /// their number.
    pub fn weigh_larges(&mut self) {
        self.bounds.large_bytes.clear();
        if self
            .bounds
            .each
            .iter()
            .any(|bound| bound.bytes_max.is_some())
        {
            self.bounds.large_bytes.resize(self.dbs.len(), 0);
            self.larges
                .add_bytes_by_db(&self.heap, &mut self.bounds.large_bytes);
        }
    }

    /// A database's usage for its quota: exact record sizes, large collections as last measured,
    /// and none of its stores' [uncharged](crate::stores::Stores::uncharged_bytes) memory.
    pub fn bytes_of_db(&self, db: Db) -> usize {
        let number = usize::from(db.0);
        self.dbs[number].record_bytes()
            + self.stores().charged_bytes_of(db.0)
            + self.indexing.bytes_of(db)
            + self.bounds.large_bytes.get(number).copied().unwrap_or(0)
    }

    /// [`Shard::bytes_of_db`] if the database has a memory quota. Otherwise its large collections
    /// may not have been measured.
    pub(crate) fn bytes_if_limited(&self, db: Db) -> Option<usize> {
        self.bounds
            .each
            .get(usize::from(db.0))?
            .bytes_max
            .map(|_| self.bytes_of_db(db))
    }

    /// Frees quota for `keys_new` more keys in a database, evicting only its own keys by its own
    /// policy.
    ///
    /// # Errors
    /// If the quota is reached and nothing can be evicted.
    pub fn make_room_in(&mut self, db: Db, keys_new: usize, now: u64) -> Result<(), Full> {
        let Some(bound) = self.bounds.each.get(usize::from(db.0)).copied() else {
            return Ok(());
        };
        if keys_new > 0 && bound.keys_max.is_some_and(|max| keys_new > max) {
            return Err(Full::Keys);
        }
        for _ in 0..EVICTIONS_PER_CALL {
            let Some(full) = self.full_of(db, bound, keys_new) else {
                return Ok(());
            };
            if !self.evict_one(Some(db), now) {
                return Err(full);
            }
        }
        Ok(())
    }

    fn full_of(&self, db: Db, bound: Bound, keys_new: usize) -> Option<Full> {
        if keys_new > 0
            && bound
                .keys_max
                .is_some_and(|max| self.len(db) + keys_new > max)
        {
            return Some(Full::Keys);
        }
        bound
            .bytes_max
            .is_some_and(|max| self.bytes_of_db(db) > max)
            .then_some(Full::Memory)
    }

    /// A database's effective eviction policy. Records store access data in the shard's format, so
    /// an LRU policy becomes LFU if the shard's is LFU, and vice versa.
    #[inline]
    pub(crate) fn eviction_of(&self, db: Db) -> Eviction {
        let own = self
            .bounds
            .each
            .get(usize::from(db.0))
            .and_then(|bound| bound.eviction);
        own.map_or(self.eviction, |own| own.compatible_with(self.eviction))
    }

    /// About how much eviction could free at a database's quota or, given `None`, at the server's
    /// limit. It takes a database's keys to be of one size. O(n) in the databases.
    #[doc(hidden)]
    pub fn estimate_evictable_bytes(&self, db: Option<Db>) -> usize {
        if let Some(db) = db {
            let key_bytes = self.bytes_of_db(db) - self.stores().charged_bytes_of(db.0);
            return (key_bytes as f64 * self.evictable_fraction(db, self.eviction_of(db))) as usize;
        }
        let mut record_bytes = 0;
        let mut evictable_record_bytes = 0.0;
        for (keyspace, db) in self
            .dbs
            .iter()
            .zip(0..)
            .filter(|(keyspace, _)| keyspace.len() > 0)
        {
            record_bytes += keyspace.record_bytes();
            evictable_record_bytes +=
                keyspace.record_bytes() as f64 * self.evictable_fraction(Db(db), self.eviction);
        }
        // Large collections are not measured by database, so they are taken to be spread like the
        // records.
        let key_bytes = self
            .used_bytes()
            .saturating_sub(self.stores().resident_bytes());
        (key_bytes as f64 * evictable_record_bytes / record_bytes.max(1) as f64) as usize
    }

    /// The fraction of a database's keys that both its own policy and `policy` may evict.
    fn evictable_fraction(&self, db: Db, policy: Eviction) -> f64 {
        let keyspace = &self.dbs[usize::from(db.0)];
        let policies = [self.eviction_of(db), policy];
        if keyspace.len() == 0 || policies.contains(&Eviction::NoEviction) {
            0.0
        } else if policies.iter().any(|policy| policy.spares_lasting()) {
            keyspace.timed() as f64 / keyspace.len() as f64
        } else {
            1.0
        }
    }

    /// Whether a database exceeds this shard's part of its memory quota.
    #[doc(hidden)]
    pub fn is_over_quota(&self, db: Db) -> bool {
        self.bounds
            .each
            .get(usize::from(db.0))
            .is_some_and(|bound| self.full_of(db, *bound, 0).is_some())
    }

    /// Whether any key holds a large collection.
    #[doc(hidden)]
    pub fn has_larges(&self) -> bool {
        !self.larges.is_empty()
    }

    /// The memory of a large collection, or zero for any other key. O(1).
    #[doc(hidden)]
    pub fn large_bytes_of(&self, db: Db, key: &[u8], now: u64) -> usize {
        self.live_raw_record(db, &self.key(key), now)
            .map_or(0, |record| self.large_memory(record))
    }

    /// Corrects a database's usage for a change of [`Shard::large_bytes_of`], until
    /// [`Shard::weigh_larges`] measures it again.
    #[doc(hidden)]
    pub fn note_large_change(&mut self, db: Db, before: usize, after: usize) {
        if let Some(held) = self.bounds.large_bytes.get_mut(usize::from(db.0)) {
            *held = (*held + after).saturating_sub(before);
        }
    }

    /// Subtracts a large collection that is about to be removed from its database's usage.
    pub(crate) fn note_large_removed(&mut self, db: Db, bytes: usize) {
        if let Some(held) = self.bounds.large_bytes.get_mut(usize::from(db.0)) {
            *held = held.saturating_sub(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeySeed;
    use crate::shard::{Expiry, Kind, ShardConfig};

    const NOW: u64 = 1_000_000;

    fn shard(bound: Bound) -> Shard {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 2,
            db_count: 3,
        });
        shard.set_bounds(vec![Bound::default(), bound, Bound::default()]);
        shard
    }

    fn fill(shard: &mut Shard, db: u16, count: usize) -> Result<(), Full> {
        for number in 0..count {
            shard.make_room_in(Db(db), 1, NOW)?;
            let name = format!("key:{number}");
            let key = crate::key::Key::new(name.as_bytes(), &KeySeed::new(1));
            shard.put(
                Db(db),
                &key,
                Kind::String,
                &[7; 100],
                Expiry::Never,
                NOW + number as u64 * 1000,
            );
        }
        shard.check();
        Ok(())
    }

    #[test]
    fn quota_limits_only_its_own_database() {
        let mut shard = shard(Bound {
            keys_max: Some(10),
            ..Bound::default()
        });
        assert_eq!(
            (fill(&mut shard, 0, 50), fill(&mut shard, 1, 11)),
            (Ok(()), Err(Full::Keys))
        );
        assert_eq!((shard.len(Db(0)), shard.len(Db(1))), (50, 10));
        assert_eq!(
            shard.make_room_in(Db(1), 0, NOW),
            Ok(()),
            "existing keys can be written"
        );
    }

    #[test]
    fn quota_evicts_own_keys_by_own_policy() {
        let mut shard = shard(Bound {
            keys_max: Some(40),
            eviction: Some(Eviction::AllKeysLru),
            ..Bound::default()
        });
        assert_eq!(
            (fill(&mut shard, 0, 50), fill(&mut shard, 1, 500)),
            (Ok(()), Ok(()))
        );
        assert_eq!(
            (shard.len(Db(0)), shard.len(Db(1)), shard.counts().evicted),
            (50, 40, 460)
        );
        shard.set_bounds(vec![
            Bound::default(),
            Bound {
                keys_max: Some(40),
                eviction: Some(Eviction::VolatileLru),
                ..Bound::default()
            },
        ]);
        assert_eq!(
            shard.make_room_in(Db(1), 1, NOW),
            Err(Full::Keys),
            "none of its keys has a TTL"
        );
    }

    #[test]
    fn memory_quota_covers_all_keys() {
        let bytes_max = Some(20_000);
        let mut shard = shard(Bound {
            bytes_max,
            ..Bound::default()
        });
        assert_eq!(fill(&mut shard, 1, 1000), Err(Full::Memory));
        let held = shard.bytes_by_db()[1];
        assert!(
            (20_000..20_300).contains(&held) && shard.len(Db(1)) > 100,
            "{held}"
        );
        shard.set_bounds(vec![
            Bound::default(),
            Bound {
                bytes_max,
                eviction: Some(Eviction::AllKeysRandom),
                ..Bound::default()
            },
        ]);
        assert_eq!(fill(&mut shard, 1, 1000), Ok(()));
        assert!(shard.bytes_by_db()[1] < 20_300);
    }

    #[test]
    fn shard_eviction_spares_noeviction_database() {
        let mut shard = shard(Bound {
            eviction: Some(Eviction::NoEviction),
            ..Bound::default()
        });
        shard.set_eviction(Eviction::AllKeysLru, crate::evict::Lfu::default());
        assert_eq!(
            (fill(&mut shard, 1, 300), fill(&mut shard, 0, 300)),
            (Ok(()), Ok(()))
        );
        shard.set_memory_budget(Some(shard.used_bytes() - 10_000));
        assert!(shard.make_room(NOW) && shard.len(Db(1)) == 300 && shard.len(Db(0)) < 300);
        shard.set_memory_budget(Some(0));
        while shard.make_room(NOW) && shard.len(Db(0)) > 0 {}
        assert_eq!((shard.len(Db(0)), shard.len(Db(1))), (0, 300));
    }
}
