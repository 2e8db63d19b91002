//! Measures databases against their quotas, and evicts to enforce those.
//!
//! Quotas are checked before a command executes. Replay skips them, because a logged command has
//! already been admitted.

use super::Shard;
use crate::evict::evict_one;
use crate::key::Db;
use crate::quota::{Bound, Full};

/// Maximum evictions per call. Later calls do the rest.
const EVICTIONS_PER_CALL: usize = 128;

impl Shard {
    /// Sets the quotas, indexed by database. An empty vector removes all quotas.
    pub fn set_bounds(&mut self, each: Vec<Bound>) {
        self.evictor
            .set_db_policies(each.iter().map(|bound| bound.eviction).collect());
        self.track_access_for_policies(self.access.lfu());
        self.quotas.set(each);
        self.weigh_larges();
    }

    /// Whether any quotas are set.
    #[inline]
    pub fn has_bounds(&self) -> bool {
        !self.quotas.is_empty()
    }

    /// Measures the large collections again. Call it periodically while quotas are set. O(n) in
    /// their number.
    pub fn weigh_larges(&mut self) {
        let have_shares = self.spills();
        self.quotas
            .measure_larges(&self.larges, &self.heap, self.dbs.len(), have_shares);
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

    /// A database's usage for its quota: exact record sizes, large collections as last measured,
    /// and none of its stores' [uncharged](crate::stores::Stores::uncharged_bytes) memory.
    pub fn bytes_of_db(&self, db: Db) -> usize {
        let number = usize::from(db.0);
        self.dbs[number].record_bytes()
            + self.stores().charged_bytes_of(db.0)
            + self.indexing.bytes_of(db)
            + self.quotas.large_bytes(db)
    }

    /// Whether any key holds a large collection.
    pub fn has_larges(&self) -> bool {
        !self.larges.is_empty()
    }

    /// The memory of a large collection, or zero for any other key. O(1).
    pub fn large_bytes_of(&self, db: Db, key: &[u8], now: u64) -> usize {
        self.live_raw_record(db, &self.key(key), now)
            .map_or(0, |record| self.large_memory(record))
    }

    /// Corrects a database's usage for a change of [`Shard::large_bytes_of`], until
    /// [`Shard::weigh_larges`] measures it again.
    pub fn note_large_change(&mut self, db: Db, before: usize, after: usize) {
        self.quotas.note_large_change(db, before, after);
    }

    /// [`Shard::bytes_of_db`] if the database has a memory quota. Otherwise its large collections
    /// may not have been measured.
    pub(crate) fn bytes_if_limited(&self, db: Db) -> Option<usize> {
        self.quotas.of(db)?.bytes_max.map(|_| self.bytes_of_db(db))
    }

    /// Frees quota for `keys_new` more keys in a database, evicting only its own keys by its own
    /// policy.
    ///
    /// # Errors
    /// If the quota is reached and nothing can be evicted.
    pub fn make_room_in(&mut self, db: Db, keys_new: usize, now: u64) -> Result<(), Full> {
        let Some(bound) = self.quotas.of(db) else {
            return Ok(());
        };
        // Not even an empty database would fit them.
        if keys_new > 0 && bound.keys_max.is_some_and(|max| keys_new > max) {
            return Err(Full::Keys);
        }
        for _ in 0..EVICTIONS_PER_CALL {
            let Some(full) = self.full_of(db, bound, keys_new) else {
                return Ok(());
            };
            if !evict_one(self, Some(db), now) {
                return Err(full);
            }
        }
        Ok(())
    }

    /// Whether a database exceeds this shard's part of its memory quota.
    pub fn is_over_quota(&self, db: Db) -> bool {
        let bound = self.quotas.of(db);
        bound.is_some_and(|bound| self.full_of(db, bound, 0).is_some())
    }

    fn full_of(&self, db: Db, bound: Bound, keys_new: usize) -> Option<Full> {
        if keys_new > 0
            && bound
                .keys_max
                .is_some_and(|max| self.len(db) + keys_new > max)
        {
            Some(Full::Keys)
        } else if bound
            .bytes_max
            .is_some_and(|max| self.bytes_of_db(db) > max)
        {
            Some(Full::Memory)
        } else {
            None
        }
    }

    /// About how much eviction could free at a database's quota or, given `None`, at the server's
    /// limit. It takes a database's keys to be of one size. O(n) in the databases.
    pub fn estimate_evictable_bytes(&self, db: Option<Db>) -> usize {
        let policies = self.evictor.policies();
        if let Some(db) = db {
            let key_bytes = self.bytes_of_db(db) - self.stores().charged_bytes_of(db.0);
            let keyspace = &self.dbs[usize::from(db.0)];
            let fraction = policies.evictable_fraction(db, keyspace, policies.of(db));
            return (key_bytes as f64 * fraction) as usize;
        }
        let mut record_bytes = 0;
        let mut evictable_record_bytes = 0.0;
        for (keyspace, db) in self.dbs.iter().zip(0..) {
            if keyspace.len() > 0 {
                let fraction = policies.evictable_fraction(Db(db), keyspace, policies.of_shard());
                record_bytes += keyspace.record_bytes();
                evictable_record_bytes += keyspace.record_bytes() as f64 * fraction;
            }
        }
        // Large collections are not measured by database, so they are taken to be spread like the
        // records.
        let key_bytes = self
            .used_bytes()
            .saturating_sub(self.stores().resident_bytes());
        (key_bytes as f64 * evictable_record_bytes / record_bytes.max(1) as f64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evict::Eviction;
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

    /// Fills database 1 to its quota, reads its ten oldest keys three times, and then adds new keys
    /// that are not read. Returns how many of the ten are left.
    fn popular_keys_kept(of_shard: Eviction, of_db: Eviction, new_keys: u64) -> usize {
        let mut shard = shard(Bound {
            keys_max: Some(200),
            eviction: Some(of_db),
            ..Bound::default()
        });
        shard.set_eviction(of_shard, crate::evict::Lfu::default());
        fill(&mut shard, 1, 200).unwrap();
        let popular = Vec::from_iter((0..10).map(|number| format!("key:{number}")));
        let mut now = NOW + 300_000;
        for name in popular.iter().cycle().take(30) {
            let key = shard.key(name.as_bytes());
            assert!(shard.read_key(Db(1), &key, now).is_some());
        }
        for number in 0..new_keys {
            now += 1000;
            shard.make_room_in(Db(1), 1, now).unwrap();
            let name = format!("new:{number}");
            let key = shard.key(name.as_bytes());
            shard.put(Db(1), &key, Kind::String, b"v", Expiry::Never, now);
        }
        let is_kept = |name: &&String| {
            let key = shard.key(name.as_bytes());
            shard.peek_key(Db(1), &key, now).is_some()
        };
        popular.iter().filter(is_kept).count()
    }

    #[test]
    fn a_database_has_its_own_policy_whatever_the_shard_has() {
        use Eviction::{AllKeysAdaptive, AllKeysLrm, AllKeysLru, NoEviction};
        for of_shard in [NoEviction, AllKeysLru, AllKeysLrm, AllKeysAdaptive] {
            let kept = [
                (AllKeysLru, 100),
                (AllKeysLrm, 100),
                (AllKeysLru, 600),
                (AllKeysAdaptive, 600),
            ]
            .map(|(of_db, new_keys)| popular_keys_kept(of_shard, of_db, new_keys));
            assert_eq!(kept, [10, 0, 0, 10], "{of_shard:?}");
        }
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
