//! Evicts keys whose cold value is unreadable, if their policy allows eviction. A client then sees
//! a miss.
//!
//! The eviction is an ordinary one: it is logged, propagated and reported to observers.
//! A command evicts its keys before it runs. A reader that cannot change the shard omits the key,
//! and a search then evicts it.

use super::stub::Stub;
use super::{SpillId, with_value};
use crate::command::{Command, Spread, keys_of};
use crate::evict::Eviction;
use crate::key::{Db, Key, PartitionId};
use crate::modified_keys::Fate;
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::Record;
use std::borrow::Cow;
use std::sync::Arc;
use wire::Args;

/// Table entries visited per step of a search. Each is a cache miss, so a step takes about 0.1 ms.
const VISITS_PER_STEP: usize = 1024;

/// The side of a spill log that reports damage instead of panicking.
pub trait DamageLog: Send + Sync {
    /// Like [`Spill::read`](super::Spill::read), but `None` if the entry is unreadable.
    fn try_read(&self, id: SpillId) -> Option<Vec<u8>>;

    /// Whether a read of the entry has failed.
    fn is_damaged(&self, id: SpillId) -> bool;
}

/// The position of a scan for the keys of damaged entries. The log does not know the owner of an
/// entry.
#[derive(Default)]
pub struct DamageSearch {
    db: u16,
    partition: u16,
    hash: u32,
}

#[doc(hidden)]
impl Shard {
    /// Starts or stops tolerating damaged values. Pass `None` unless this server decides which keys
    /// exist. While it `is_recovering`, evictions are [postponed](super::lost).
    pub fn set_damage_log(&mut self, log: Option<Arc<dyn DamageLog>>, is_recovering: bool) {
        let cold = self.cold_mut();
        cold.is_recovering = is_recovering && log.is_some();
        cold.damage_log = log;
    }

    /// Whether it evicts a key as soon as its value turns out to be unreadable.
    pub fn evicts_damaged(&self) -> bool {
        self.cold
            .as_ref()
            .is_some_and(|cold| cold.damage_log.is_some() && !cold.is_recovering)
    }

    /// Reads the cold values that a command uses, and evicts the keys of those that are unreadable.
    pub fn evict_unreadable_keys(&mut self, command: &Command, args: Args<'_>, db: Db, now: u64) {
        // A gathering read evicts as it goes, so that it never holds all of its values.
        if !self.evicts_damaged()
            || command.spread == Spread::Gather
            || !(command.properties().uses_value)(args)
        {
            return;
        }
        self.limit_cold_copies();
        keys_of(command, args)
            .for_each(|index| _ = self.evict_unreadable_key(db, args.get(index), now));
    }

    /// Like [`Shard::evict_unreadable_keys`], for one key. Returns whether it was evicted.
    pub(crate) fn evict_unreadable_key(&mut self, db: Db, name: &[u8], now: u64) -> bool {
        if !self.evicts_damaged() {
            return false;
        }
        let key = self.key(name);
        self.locate_live(db, &key, now)
            .is_some_and(|(_, handle)| self.evict_if_unreadable(db, key.partition(), handle, now))
    }

    /// The number of keys that were evicted because their value was unreadable.
    pub fn damage_evictions(&self) -> u64 {
        self.cold().damage_evictions
    }

    /// Does a step of a search, and evicts the keys that it finds. Returns whether the search has
    /// ended. An entry that was damaged at its start and still exists then belongs to data that
    /// must not be evicted.
    pub fn search_damaged(&mut self, search: &mut DamageSearch, now: u64) -> bool {
        let Some(log) = self.cold().damage_log.clone() else {
            return true;
        };
        let mut visits = 0;
        while visits < VISITS_PER_STEP {
            let db = Db(search.db);
            let Some(keyspace) = self.dbs.get(usize::from(db.0)) else {
                // A flushed database keeps its entries until it is freed.
                self.free_pending_dbs(VISITS_PER_STEP);
                return self.pending_free.is_empty();
            };
            let may_evict = self.eviction_of(db) != Eviction::NoEviction;
            let Some(partition) = keyspace
                .partition_from(search.partition)
                .filter(|_| may_evict)
            else {
                *search = DamageSearch {
                    db: db.0 + 1,
                    partition: 0,
                    hash: 0,
                };
                continue;
            };
            let table = keyspace
                .table(partition)
                .expect("a partition with keys has a table");
            let first_hash = if partition.0 == search.partition {
                search.hash
            } else {
                0
            };
            let mut damaged = Vec::new();
            let next_hash = table.visit_range(first_hash, &mut |entry| {
                visits += 1;
                let record = self.raw_record(entry.handle);
                if Stub::of(record).is_some_and(|stub| log.is_damaged(stub.id))
                    && self.is_evictable(db, record)
                {
                    damaged.push(record.key().to_vec());
                }
            });
            (search.partition, search.hash) =
                next_hash.map_or((partition.0 + 1, 0), |hash| (partition.0, hash));
            for key in damaged {
                self.evict_damaged(db, partition, &key, now);
            }
        }
        false
    }
}

impl Shard {
    /// Reads the value of a stub for a client, and evicts the key if that fails. Returns whether it
    /// did.
    ///
    /// This covers blocking reads, which cannot wait for a search.
    pub(crate) fn evict_if_unreadable(
        &mut self,
        db: Db,
        partition: PartitionId,
        handle: Handle,
        now: u64,
    ) -> bool {
        let record = self.raw_record(handle);
        if !self.evicts_damaged() || !self.is_evictable(db, record) || self.try_load(record) {
            return false;
        }
        let key = record.key().to_vec();
        self.evict_damaged(db, partition, &key, now)
    }

    /// Reads a raw record's value if it is cold, and keeps a copy for [`Shard::record`]. Returns
    /// `false` if it is unreadable.
    pub(super) fn try_load(&self, record: Record<'_>) -> bool {
        let cold = self.cold();
        let Some((stub, log)) = Stub::of(record).zip(cold.damage_log.as_ref()) else {
            return true;
        };
        if cold.copies.get(stub.id).is_some() {
            return true;
        }
        let Some(value) = log.try_read(stub.id) else {
            return false;
        };
        cold.copies
            .get_or_insert_with(stub.id, || with_value(record, stub.tag, &value));
        true
    }

    /// The handle of a live key, unless its value is unreadable and it will be evicted.
    pub(crate) fn locate_readable(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let record = self.raw_record(handle);
        (!self.may_omit(db, record) || self.try_load(record)).then_some(handle)
    }

    /// Like [`Shard::resolve_once`], but `None` if the value is unreadable and its key will be
    /// evicted.
    pub(crate) fn resolve_or_omit<'s>(
        &'s self,
        db: Db,
        record: Record<'s>,
    ) -> Option<Cow<'s, [u8]>> {
        if let Some(stub) = Stub::of(record)
            && let Some(log) = &self.cold().damage_log
            && self.cold().copies.get(stub.id).is_none()
            && self.may_omit(db, record)
        {
            return Some(with_value(record, stub.tag, &log.try_read(stub.id)?).into());
        }
        Some(self.resolve_once(record))
    }

    /// Whether a search would evict this raw record if its value were unreadable.
    fn may_omit(&self, db: Db, record: Record<'_>) -> bool {
        record.is_stub() && self.is_evictable(db, record) && !self.is_tracked(db, record.key())
    }

    /// Whether a region link or a sink may still need the key.
    pub(super) fn is_tracked(&self, db: Db, name: &[u8]) -> bool {
        self.change_definitions()
            .get(&db)
            .is_some_and(|definition| definition.tracks(name))
    }

    pub(super) fn count_damage_eviction(&mut self, db: Db, name: &[u8]) {
        self.counts.evicted += 1;
        self.cold_mut().damage_evictions += 1;
        self.victims.note(db, name);
        self.touch_key(db, name, Fate::Evicted);
    }

    /// Returns `false` if a region link or a sink still needs the key.
    fn evict_damaged(&mut self, db: Db, partition: PartitionId, name: &[u8], now: u64) -> bool {
        if self.is_pinned(db, name, now) {
            return false;
        }
        let key = self.key(name);
        if self.is_scanned(partition) {
            // A scan cannot get the old value, so it omits the key. The logged eviction has the
            // same result.
            self.before_write(db, &key, None);
        }
        let (place, handle) = self.locate(db, &key).expect("the caller has found the key");
        self.count_damage_eviction(db, name);
        self.remove_at(db, partition, place, handle);
        true
    }
}
