//! Keeps the changes for a lost region from displacing a cache.
//!
//! Eviction frees the value of an unsent key, but its change stays, so that the other region drops
//! its outdated copy. If those changes are all that is left, writes would fail. The region is
//! expelled before that.

use crate::change_index::{Backlog, partitions};
use crate::evict::Eviction;
use crate::key::{Db, PartitionId};
use crate::shard::Shard;
use std::collections::BTreeMap;

/// A region that is less far behind is only slower than a burst of writes.
const LAG_MS_MIN: u64 = 2000;
/// Memory is nearly full once less than the limit divided by this is free.
const FREE_DIVISOR: usize = 8;
/// The index displaces the cache once it is this many times larger than what can be evicted.
const DISPLACEMENT_FACTOR: usize = 3;
/// Counters and sinks use the index too. They get the blame if it has more than this for each of a
/// region's changes.
const CHANGE_BYTES_MAX: usize = 1024;

impl Shard {
    /// Expels the regions whose `backlogs` are about to stop the writes of a namespace that evicts.
    /// Returns their names.
    pub fn shed_backlogs(
        &mut self,
        backlogs: &BTreeMap<(Db, u64), Backlog>,
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> Vec<(Db, String)> {
        let mut expelled = Vec::new();
        for (&(db, consumer), backlog) in backlogs {
            if backlog.lag_ms < LAG_MS_MIN || !self.displaces_cache(db, backlog) {
                continue;
            }
            let definition = self.change_definitions().get(&db);
            let mut links = definition.into_iter().flat_map(|known| &known.links);
            let Some(link) = links.find(|link| link.id == consumer) else {
                continue;
            };
            expelled.push((db, link.region.clone()));
            for id in partitions().filter(|id| is_served(*id)) {
                self.with_index(db, id, now, |index, _| index.expel_current(consumer));
            }
        }
        expelled
    }

    fn displaces_cache(&self, db: Db, backlog: &Backlog) -> bool {
        let index_bytes = self.stores().bytes_of(db.0);
        let is_shared = self
            .change_definitions()
            .get(&db)
            .is_some_and(|definition| {
                !definition.counters.is_empty() || !definition.sinks.is_empty()
            });
        let is_blameless = is_shared && backlog.changes as usize * CHANGE_BYTES_MAX < index_bytes;
        if is_blameless || self.evictor.policies().of(db) == Eviction::NoEviction {
            return false;
        }
        let quota = self.quotas.of(db).and_then(|bound| bound.bytes_max);
        let fills_quota = quota.is_some_and(|bytes_max| {
            self.bytes_of_db(db) > bytes_max - bytes_max / FREE_DIVISOR
                && index_bytes > DISPLACEMENT_FACTOR * self.estimate_evictable_bytes(Some(db))
        });
        let limit = self.evictor.limit_bytes();
        let fills_server =
            limit
                .zip(self.free_bytes_under_limit())
                .is_some_and(|(limit_bytes, free_bytes)| {
                    // Several namespaces may fill it together.
                    let all_bytes: usize = self
                        .change_definitions()
                        .keys()
                        .map(|db| self.stores().bytes_of(db.0))
                        .sum();
                    free_bytes < (limit_bytes / FREE_DIVISOR) as isize
                        && all_bytes > DISPLACEMENT_FACTOR * self.estimate_evictable_bytes(None)
                });
        fills_quota || fills_server
    }
}
