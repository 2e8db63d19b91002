//! The hidden copy of a partition that is arriving from another group.
//!
//! The copy has its own tables and stores, but shares the shard's heap and timing wheel, so
//! adopting it copies no record. Like a follower's data, it expires only by the clocks of the
//! entries that it replays. [`crate::partitions`] fills it.

use super::Shard;
use super::partitions::Partitions;
use super::snapshot::NO_SCAN;
use crate::cold::Hand;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::snapshot::Tally;
use crate::wal::{LogError, refused};
use seahash::SeaHasher;
use std::mem::{replace, swap, take};
use store::Stores;

#[derive(Default)]
pub(super) struct Import {
    copy: HiddenCopy,
    progress: ImportProgress,
}

struct HiddenCopy {
    dbs: Vec<Keyspace>,
    stores: Stores,
    hand: Hand,
}

impl Default for HiddenCopy {
    fn default() -> HiddenCopy {
        HiddenCopy {
            dbs: Vec::new(),
            stores: Stores::new(services::SERVICES),
            hand: Hand::default(),
        }
    }
}

/// How much of its export a hidden copy has received.
#[derive(Default)]
pub(crate) struct ImportProgress {
    /// The start of an incomplete frame.
    pub(crate) buffer: Vec<u8>,
    pub(crate) tally: Tally,
    pub(crate) hasher: SeaHasher,
    /// The last frame was a matching digest.
    pub(crate) is_complete: bool,
}

impl Partitions {
    pub(super) fn is_importing(&self, partition: PartitionId) -> bool {
        self.imports.contains_key(&partition)
    }

    /// A partition whose hidden copy may have data to spill, on a shard that uses `used_bytes`.
    pub(super) fn spillable_import(&self, used_bytes: usize) -> Option<PartitionId> {
        let (partition, _) = self.imports.iter().find(|(_, Import { copy, .. })| {
            !copy
                .hand
                .is_exhausted(used_bytes, copy.stores.resident_bytes())
        })?;
        Some(*partition)
    }

    pub(super) fn hidden_keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.imports.values().flat_map(|import| &import.copy.dbs)
    }

    pub(super) fn hidden_store_bytes(&self) -> usize {
        self.imports
            .values()
            .map(|import| import.copy.stores.resident_bytes())
            .sum()
    }
}

impl Shard {
    /// Starts an empty hidden copy, replacing any other.
    pub(crate) fn begin_import(&mut self, partition: PartitionId) {
        self.discard_import(partition);
        self.partitions.imports.insert(partition, Import::default());
    }

    /// Runs `change` with a partition's hidden copy in place of the visible data. `None` if it has
    /// none.
    pub(crate) fn in_import<T>(
        &mut self,
        partition: PartitionId,
        change: impl FnOnce(&mut Shard, &mut ImportProgress) -> T,
    ) -> Option<T> {
        let mut import = self.partitions.imports.remove(&partition)?;
        let result = self.in_hidden_copy(&mut import.copy, |shard| {
            change(shard, &mut import.progress)
        });
        self.partitions.imports.insert(partition, import);
        Some(result)
    }

    /// Runs `change` with `copy` in place of the visible data, unseen by observers, statistics and
    /// a scan in progress.
    fn in_hidden_copy<T>(
        &mut self,
        copy: &mut HiddenCopy,
        change: impl FnOnce(&mut Shard) -> T,
    ) -> T {
        let mut exchange = |shard: &mut Shard| {
            copy.dbs.resize_with(shard.dbs.len(), Keyspace::default);
            swap(&mut shard.dbs, &mut copy.dbs);
            swap(&mut shard.store_host.stores, &mut copy.stores);
            shard.residency.swap_hand(&mut copy.hand);
        };
        let scanned_from = replace(&mut self.scanned_from, NO_SCAN);
        let snapshot = self.snapshot.take();
        let cuts = take(&mut self.cuts);
        let digests = take(&mut self.digests);
        let expiry_reports = take(self.expirer.reports_mut());
        let records_key_events = take(&mut self.records_key_events);
        let indexing = take(&mut self.indexing);
        let counts = self.counts;
        let pack_limits = self.pack_limits;
        self.record_propagation(false);

        exchange(self);
        let result = change(self);
        exchange(self);

        self.pack_limits = pack_limits;
        self.counts = counts;
        self.indexing = indexing;
        self.records_key_events = records_key_events;
        *self.expirer.reports_mut() = expiry_reports;
        self.digests = digests;
        self.cuts = cuts;
        self.snapshot = snapshot;
        self.scanned_from = scanned_from;
        result
    }

    /// Makes a complete hidden copy visible.
    pub(crate) fn adopt_import(&mut self, partition: PartitionId) -> Result<(), LogError> {
        if !self
            .partitions
            .imports
            .get(&partition)
            .is_some_and(|import| import.progress.is_complete)
        {
            return Err(refused("the partition's hidden copy is incomplete"));
        }
        self.remove_partition(partition);
        let HiddenCopy { dbs, stores, .. } = self
            .partitions
            .imports
            .remove(&partition)
            .expect("checked above")
            .copy;
        for (mut hidden, db) in dbs.into_iter().zip(0..) {
            // A flush or swap of the visible databases may have reassigned them.
            self.assign_larges(&hidden, Some(Db(db)));
            self.dbs[usize::from(db)].take_partition(&mut hidden, &mut self.heap, partition);
            self.free_later(hidden);
        }
        self.merge_stores(stores);
        Ok(())
    }

    /// Deletes a hidden copy, if there is one. Later ticks free the memory.
    pub fn discard_import(&mut self, partition: PartitionId) {
        let Some(Import { mut copy, .. }) = self.partitions.imports.remove(&partition) else {
            return;
        };
        self.in_hidden_copy(&mut copy, Shard::clear_stores);
        copy.dbs
            .into_iter()
            .for_each(|hidden| self.free_later(hidden));
        self.merge_stores(copy.stores);
    }

    fn merge_stores(&mut self, hidden: Stores) {
        self.heap.note_directory(hidden.resident_bytes(), 0);
        self.change_stores(|stores| stores.merge(hidden));
    }
}
