//! Builds the hidden copy of a partition from an [`Export`](super::Export).
//!
//! The copy has its own tables and stores, but shares the shard's heap and timing wheel, so
//! adopting it copies no record. Like a follower's data, it expires only by the clocks of the
//! entries that it replays.

use super::PARTITIONS_DB;
use super::export::{END, ENTRY, ITEMS};
use crate::PackLimits;
use crate::cold::Hand;
use crate::evict::Victims;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::replay::refused;
use crate::shard::Shard;
use crate::snapshot::{NOT_WALKING, SnapshotItem, Tally};
use crate::storage::heap::Handle;
use crate::storage::record::{self, Record};
use crate::stores::Stores;
use crate::wal::{LogError, appended, varint};
use seahash::SeaHasher;
use std::hash::Hasher;
use std::mem::{replace, swap, take};
use wire::slot::Slot;

/// How long the timer of a hidden record that is due waits before it fires again.
const TIMER_RETRY_MS: u64 = 250;

#[derive(Default)]
pub(super) struct Import {
    pub(super) copy: HiddenCopy,
    decoder: Decoder,
    /// The start of an incomplete frame.
    buffer: Vec<u8>,
}

pub(super) struct HiddenCopy {
    pub(super) dbs: Vec<Keyspace>,
    pub(super) stores: Stores,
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

#[derive(Default)]
struct Decoder {
    tally: Tally,
    hasher: SeaHasher,
    /// The last frame was a matching digest.
    is_complete: bool,
}

impl Shard {
    pub(super) fn append_import(
        &mut self,
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let mut import = self
            .partitions
            .imports
            .remove(&partition)
            .ok_or_else(|| refused("the partition has no hidden copy"))?;
        let Import {
            copy,
            decoder,
            buffer,
        } = &mut import;
        buffer.extend_from_slice(bytes);
        let applied = self.in_hidden_copy(copy, |shard| decoder.apply(shard, partition, buffer));
        let applied = applied.map(|length| drop(buffer.drain(..length)));
        self.partitions.imports.insert(partition, import);
        applied
    }

    /// A partition whose hidden copy may have data to spill.
    pub(crate) fn spillable_import(&self) -> Option<PartitionId> {
        let is_spillable = |copy: &HiddenCopy| {
            !copy
                .hand
                .is_exhausted(self.used_bytes(), copy.stores.resident_bytes())
        };
        self.partitions
            .imports
            .iter()
            .find(|(_, import)| is_spillable(&import.copy))
            .map(|(partition, _)| *partition)
    }

    /// Runs `change` with that copy in place of the visible data.
    pub(crate) fn in_spillable_import<T>(
        &mut self,
        change: impl FnOnce(&mut Shard) -> T,
    ) -> Option<T> {
        let (partition, mut import) = self
            .partitions
            .imports
            .remove_entry(&self.spillable_import()?)?;
        let result = self.in_hidden_copy(&mut import.copy, change);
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
            shard.swap_hand(&mut copy.hand);
        };
        let scan = (
            replace(&mut self.scanned_from, NOT_WALKING),
            self.walk.take(),
            take(&mut self.digests),
        );
        let expired: (Victims, Victims) = (take(&mut self.expired), take(&mut self.expired_fields));
        let saved = (take(&mut self.touches_noted), self.counts, self.pack_limits);
        self.heed_retold(false);
        exchange(self);
        let indexing = take(&mut self.indexing);
        let result = change(self);
        self.indexing = indexing;
        exchange(self);
        (self.touches_noted, self.counts, self.pack_limits) = saved;
        (self.expired, self.expired_fields) = expired;
        (self.scanned_from, self.walk, self.digests) = scan;
        result
    }

    pub(super) fn adopt_import(&mut self, partition: PartitionId) -> Result<(), LogError> {
        if !self
            .partitions
            .imports
            .get(&partition)
            .is_some_and(|import| import.decoder.is_complete)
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

    /// Rearms the timer of a record that is in no visible table, if it may be in a hidden one.
    pub(crate) fn postpone_hidden_timer(
        &mut self,
        partition: PartitionId,
        handle: Handle,
        now: u64,
    ) {
        if self.partitions.imports.contains_key(&partition) {
            self.wheel.insert(handle.bits(), now + TIMER_RETRY_MS);
            record::set_armed(self.heap.head_mut(handle), true);
        }
    }
}

impl Decoder {
    /// Applies the complete frames at the start of `bytes`, and returns their length.
    fn apply(
        &mut self,
        shard: &mut Shard,
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<usize, LogError> {
        let mut rest = bytes;
        while let Some((&kind, mut after)) = rest.split_first()
            && let Some(length) = varint::take(&mut after)
            && let Some((mut body, after)) = after.split_at_checked(length as usize)
        {
            match (kind, varint::take(&mut body)) {
                (ITEMS, Some(clock_ms)) => self.load_items(shard, partition, body, clock_ms)?,
                (ENTRY, Some(hll_sparse_bytes)) => {
                    let entry = appended(body, 1, 0)
                        .next()
                        .transpose()?
                        .filter(|(_, entry)| entry.db < PARTITIONS_DB);
                    let (_, entry) =
                        entry.ok_or_else(|| refused("the entry changes no key or store"))?;
                    shard.pack_limits = PackLimits {
                        hyperloglog: hll_sparse_bytes as usize,
                        ..shard.pack_limits
                    };
                    shard.replay(&entry, &|other| other == partition.0)?;
                }
                (END, Some(digest))
                    if digest == self.hasher.finish() ^ shard.stores_digest(partition) => {}
                (END, _) => return Err(refused("the copy's digest differs from the source's")),
                _ => return Err(refused("invalid frame in a partition's copy")),
            }
            self.is_complete = kind == END;
            self.hasher.write(&rest[..rest.len() - after.len()]);
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    fn load_items(
        &mut self,
        shard: &mut Shard,
        partition: PartitionId,
        mut items: &[u8],
        clock_ms: u64,
    ) -> Result<(), LogError> {
        let check = |slot| {
            if PartitionId::of(slot) == partition {
                Ok(())
            } else {
                Err(refused("a key outside the moving partition"))
            }
        };
        while let Some(item) = SnapshotItem::take(&mut items)? {
            if let Some(loaded) = self.tally.add(&item)? {
                let key = shard.key(Record::trusted(loaded.bytes).key());
                check(key.slot)?;
                shard.load(&loaded, Some(key), clock_ms)?;
            } else if let SnapshotItem::Store { db, name, chunk } = item {
                check(Slot::of(name))?;
                shard.load_store(db, name, chunk)?;
            }
        }
        Ok(())
    }
}
