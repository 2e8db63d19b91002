//! Evicts keys whose cold value is unreadable, if their policy allows eviction. A client then sees a miss.
//!
//! The eviction is an ordinary one: it is logged, propagated and reported to observers.

use super::stub::Stub;
use super::{SpillId, with_value};
use crate::evict::Eviction;
use crate::key::{Db, PartitionId};
use crate::modified_keys::Fate;
use crate::shard::Shard;
use crate::storage::heap::Handle;
use std::sync::Arc;

/// Table entries visited per step of a search. Each is a cache miss, so a step takes about 0.1 ms.
const VISITS_PER_STEP: usize = 1024;

/// The side of a spill log that reports damage instead of panicking.
pub trait DamageLog: Send + Sync {
    /// Like [`Spill::read`](super::Spill::read), but `None` if the entry is unreadable.
    fn try_read(&self, id: SpillId) -> Option<Vec<u8>>;

    /// Whether a read of the entry has failed.
    fn is_damaged(&self, id: SpillId) -> bool;
}

/// The position of a scan for the keys of damaged entries. The log does not know the owner of an entry.
#[derive(Default)]
pub struct DamageSearch {
    db: u16,
    partition: u16,
    hash: u32,
}

#[doc(hidden)]
impl Shard {
    /// Starts or stops evicting damaged values. Pass `None` unless this server decides which keys exist, and can log an eviction.
    pub fn set_damage_log(&mut self, log: Option<Arc<dyn DamageLog>>) {
        self.cold_mut().damage_log = log;
    }

    /// Whether it has a [damage log](Shard::set_damage_log).
    pub fn evicts_damaged(&self) -> bool {
        self.cold().damage_log.is_some()
    }

    /// The number of keys that were evicted because their value was unreadable.
    pub fn damage_evictions(&self) -> u64 {
        self.cold().damage_evictions
    }

    /// Does a step of a search, and evicts the keys that it finds. Returns whether the search has ended. An entry that was damaged at
    /// its start and still exists then belongs to data that must not be evicted.
    pub fn search_damaged(&mut self, search: &mut DamageSearch, now: u64) -> bool {
        let Some(log) = self.cold().damage_log.clone() else { return true };
        let mut visits = 0;
        while visits < VISITS_PER_STEP {
            let db = Db(search.db);
            let Some(keyspace) = self.dbs.get(usize::from(db.0)) else {
                // A flushed database keeps its entries until it is freed.
                self.free_pending_dbs(VISITS_PER_STEP);
                return self.pending_free.is_empty();
            };
            let may_evict = self.eviction_of(db) != Eviction::NoEviction;
            let Some(partition) = keyspace.partition_from(search.partition).filter(|_| may_evict) else {
                *search = DamageSearch { db: db.0 + 1, partition: 0, hash: 0 };
                continue;
            };
            let table = keyspace.table(partition).expect("a partition with keys has a table");
            let first_hash = if partition.0 == search.partition { search.hash } else { 0 };
            let mut damaged = Vec::new();
            let next_hash = table.visit_range(first_hash, &mut |entry| {
                visits += 1;
                let record = self.raw_record(entry.handle);
                if Stub::of(record).is_some_and(|stub| log.is_damaged(stub.id)) && self.is_evictable(db, record) {
                    damaged.push(record.key().to_vec());
                }
            });
            (search.partition, search.hash) = next_hash.map_or((partition.0 + 1, 0), |hash| (partition.0, hash));
            for key in damaged {
                self.evict_damaged(db, partition, &key, now);
            }
        }
        false
    }
}

impl Shard {
    /// Reads the value of a stub for a client, and evicts the key if that fails. Returns whether it did.
    ///
    /// This covers blocking reads, which cannot wait for a search.
    pub(crate) fn evict_if_unreadable(&mut self, db: Db, partition: PartitionId, handle: Handle, now: u64) -> bool {
        let cold = self.cold();
        let record = self.raw_record(handle);
        let stub = Stub::of(record).expect("the caller checked the tag");
        let Some(log) = &cold.damage_log else { return false };
        if cold.copies.get(stub.id).is_some() || !self.is_evictable(db, record) {
            return false;
        }
        if let Some(value) = log.try_read(stub.id) {
            // The command finds it there.
            cold.copies.get_or_insert_with(stub.id, || with_value(record, stub.tag, &value));
            return false;
        }
        let key = record.key().to_vec();
        self.evict_damaged(db, partition, &key, now)
    }

    /// Returns `false` if a region link or a sink still needs the key.
    fn evict_damaged(&mut self, db: Db, partition: PartitionId, name: &[u8], now: u64) -> bool {
        if self.is_pinned(db, name, now) {
            return false;
        }
        let key = self.key(name);
        if self.is_scanned(partition) {
            // A scan cannot get the old value, so it omits the key. The logged eviction has the same result.
            self.before_write(db, &key, None);
        }
        let (place, handle) = self.locate(db, &key).expect("the caller has found the key");
        self.counts.evicted += 1;
        self.cold_mut().damage_evictions += 1;
        self.victims.note(db, name);
        self.touch_key(db, name, Fate::Evicted);
        self.remove_at(db, partition, place, handle);
        true
    }
}
