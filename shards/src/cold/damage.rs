//! Reads cold values that may be damaged, and finds the keys of those that are.
//!
//! The shard evicts such a key if its policy allows that; see `shard/damage.rs`.

use super::{LostKeys, Residency, SpillId, with_value};
use crate::evict::{Eviction, Policies};
use crate::key::Db;
use crate::keyspace::{Keyspace, ScanPosition};
use crate::storage::heap::Heap;
use crate::storage::record::Record;
use crate::storage::stub::Stub;
use std::borrow::Cow;
use std::sync::Arc;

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
    position: ScanPosition,
}

/// What a search has found in one bucket.
pub(crate) struct SearchedBucket {
    pub(crate) db: Db,
    pub(crate) entry_count: usize,
    /// Those whose policy allows evicting them.
    pub(crate) damaged_keys: Vec<Vec<u8>>,
}

impl DamageSearch {
    /// Searches the next bucket, or returns `None` after the last.
    pub(crate) fn next_bucket(
        &mut self,
        log: &dyn DamageLog,
        heap: &Heap,
        dbs: &[Keyspace],
        policies: &Policies,
    ) -> Option<SearchedBucket> {
        loop {
            let db = self.position.db(dbs)?;
            if policies.of(db) == Eviction::NoEviction {
                self.position.skip_db();
                continue;
            }
            let mut bucket = SearchedBucket {
                db,
                entry_count: 0,
                damaged_keys: Vec::new(),
            };
            let partition = self.position.visit_bucket(dbs, |_, entry| {
                bucket.entry_count += 1;
                let record = heap.record(entry.handle);
                let is_damaged = Stub::spill_id(record).is_some_and(|id| log.is_damaged(id));
                if is_damaged && policies.allow(db, record) {
                    bucket.damaged_keys.push(record.key().to_vec());
                }
            });
            if partition.is_some() {
                return Some(bucket);
            }
        }
    }
}

impl Residency {
    /// Starts or stops tolerating damaged values. Pass `None` unless this server decides which keys
    /// exist. While it `is_recovering`, evictions wait for [`crate::Shard::end_recovery`].
    pub fn set_damage_log(&mut self, log: Option<Arc<dyn DamageLog>>, is_recovering: bool) {
        let tier = self.tier_mut();
        tier.is_recovering = is_recovering && log.is_some();
        tier.damage_log = log;
    }

    /// `None` unless damaged values are tolerated.
    pub(crate) fn damage_log(&self) -> Option<&Arc<dyn DamageLog>> {
        self.tier().damage_log.as_ref()
    }

    /// Whether a key is evicted as soon as its value turns out to be unreadable.
    #[inline]
    pub fn evicts_damaged(&self) -> bool {
        self.tier
            .as_ref()
            .is_some_and(|tier| tier.damage_log.is_some() && !tier.is_recovering)
    }

    /// Whether such keys become [lost](LostKeys) instead.
    #[inline]
    pub(crate) fn is_recovering(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.is_recovering)
    }

    /// Whether replay has lost keys that are not evicted yet.
    pub fn has_lost_keys(&self) -> bool {
        self.lost_keys().is_some()
    }

    /// `None` if there are none.
    #[inline]
    pub(crate) fn lost_keys(&self) -> Option<&LostKeys> {
        let lost = &self.tier.as_ref()?.lost;
        (!lost.is_empty()).then_some(lost)
    }

    /// `None` without a spill log.
    #[inline]
    pub(crate) fn lost_keys_mut(&mut self) -> Option<&mut LostKeys> {
        self.tier.as_mut().map(|tier| &mut tier.lost)
    }

    /// Returns the lost keys, which the caller must report as evicted.
    pub(crate) fn end_recovery(&mut self) -> LostKeys {
        let tier = self.tier_mut();
        tier.is_recovering = false;
        std::mem::take(&mut tier.lost)
    }

    /// The number of keys that were evicted because their value was unreadable.
    pub fn damage_evictions(&self) -> u64 {
        self.tier().damage_evictions
    }

    pub(crate) fn count_damage_eviction(&mut self) {
        self.tier_mut().damage_evictions += 1;
    }

    /// Reads a raw record's value if it is cold, and keeps a copy for [`Residency::resolve`].
    /// Returns `false` if it is unreadable. It reads nothing unless damage is tolerated.
    pub(crate) fn try_load(&self, record: Record<'_>) -> bool {
        let Some(id) = Stub::spill_id(record) else {
            return true;
        };
        let Some(log) = self.log_to_try(id) else {
            return true;
        };
        let Some(value) = log.try_read(id) else {
            return false;
        };
        let whole = || with_value(record, Stub::expect(record).tag, &value);
        self.tier().copies.get_or_insert_with(id, whole);
        true
    }

    /// Like [`Residency::resolve_once`], but `None` if the value is unreadable and damage is
    /// tolerated.
    pub(crate) fn try_resolve_once<'s>(&'s self, record: Record<'s>) -> Option<Cow<'s, [u8]>> {
        if let Some(id) = Stub::spill_id(record)
            && let Some(log) = self.log_to_try(id)
        {
            let value = log.try_read(id)?;
            return Some(with_value(record, Stub::expect(record).tag, &value).into());
        }
        Some(self.resolve_once(record))
    }

    /// The damage log, unless the entry has already been read.
    fn log_to_try(&self, id: SpillId) -> Option<&Arc<dyn DamageLog>> {
        let log = self.damage_log()?;
        self.tier().copies.get(id).is_none().then_some(log)
    }
}
