//! The logical digest of a shard at one point in time, computed in steps while commands run.
//!
//! It is a sum over records, so it depends neither on the number of cores nor on how values are
//! encoded. Each record is added once: when the scan reaches it, or just before it changes. Keys
//! that changed early are remembered until their table is finished. A table that is about to be
//! flushed, swapped or moved is finished at once.
//!
//! Members of different releases compare these digests, so the formula is part of the peer
//! protocol.

#[cfg(test)]
mod tests;

use super::{KeyView, Shard};
use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::libraries::LIBRARIES;
use crate::snapshot::digest::Digest;
use crate::storage::heap::Handle;
use crate::storage::record::Tag;
use crate::system::SYSTEM_DB;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Once the remembered keys take this much memory, the next step finishes the digest.
const CHANGED_BYTES_MAX: usize = 64 << 20;

/// A value on disk counts as this many records, because it is read with a blocking call.
const COLD_RECORD_COST: usize = 128;
const COMPRESSED_RECORD_COST: usize = 8;

/// What the formula adds for every extension type. The value's own digest covers its type.
const EXTENSION_TYPE_CODE: u64 = 5;

/// A digest in progress.
pub(super) struct DigestScan {
    digest: Digest,
    cutoff_ms: u64,
    /// The tables that had records at the start and are not finished.
    pending: BTreeMap<(PartitionId, Db), TableScan>,
    changed_bytes: usize,
}

#[derive(Default)]
struct TableScan {
    /// Records with a lower hash have been added.
    hash: u32,
    /// Keys ahead of the scan whose old record has been added, or that had none.
    changed: BTreeSet<Box<[u8]>>,
}

fn add_record(digest: &mut Digest, shard: &Shard, db: Db, handle: Handle, cutoff_ms: u64) {
    let record = KeyView::of_raw(shard.raw_record(handle));
    if !record.is_over(cutoff_ms)
        && let Some(value) = shard.digest_of_raw(db, shard.raw_record(handle), b"", cutoff_ms)
    {
        let type_code = match record.kind() {
            kind if kind.is_core() => kind as u64,
            _ => EXTENSION_TYPE_CODE,
        };
        let value = value.wrapping_add(type_code);
        digest.add(db, record.key, &value.to_le_bytes());
        digest.keys += 1;
    }
}

impl DigestScan {
    pub(super) fn first_partition(&self) -> Option<PartitionId> {
        self.pending.keys().next().map(|(partition, _)| *partition)
    }

    /// Visits about `budget` records of a pending table. Returns the rest of the budget, which is 0
    /// if the table is not finished.
    fn scan(
        &mut self,
        shard: &Shard,
        (partition, db): (PartitionId, Db),
        mut budget: usize,
    ) -> usize {
        let DigestScan {
            digest,
            cutoff_ms,
            pending,
            changed_bytes,
        } = self;
        let scan = pending
            .get_mut(&(partition, db))
            .expect("the table is pending");
        while let Some(table) = shard.dbs[usize::from(db.0)].table(partition) {
            if budget == 0 {
                return 0;
            }
            let mut visited = 0;
            let next = table.visit_range(scan.hash, &mut |entry| {
                visited += match shard.raw_record(entry.handle).tag() {
                    Tag::STUB => COLD_RECORD_COST,
                    Tag::COMPRESSED => COMPRESSED_RECORD_COST,
                    _ => 1,
                };
                if !scan.changed.contains(shard.raw_record(entry.handle).key()) {
                    add_record(digest, shard, db, entry.handle, *cutoff_ms);
                }
            });
            budget = budget.saturating_sub(visited.max(1));
            let Some(next) = next else { break };
            scan.hash = next;
        }
        *changed_bytes -= scan
            .changed
            .iter()
            .map(|key| remembered_bytes(key))
            .sum::<usize>();
        pending.remove(&(partition, db));
        budget
    }
}

fn remembered_bytes(key: &[u8]) -> usize {
    key.len() + 2 * size_of::<Box<[u8]>>()
}

impl Shard {
    /// Starts a digest of the data as it is now, without the keys and fields that expire by
    /// `cutoff_ms`. It reads no key yet.
    pub fn begin_digest(&mut self, id: u64, cutoff_ms: u64) {
        let partitions = || (0..PARTITION_COUNT).map(PartitionId);
        let stores = partitions().map(|partition| self.stores_digest(partition));
        let mut digest = Digest {
            id,
            sum: stores.fold(self.partitions().digest(), u64::wrapping_add),
            keys: 0,
        };
        self.libraries()
            .iter()
            .for_each(|(name, code)| digest.add(LIBRARIES, name, code));
        self.system_records()
            .iter()
            .for_each(|(name, value)| digest.add(SYSTEM_DB, name, value));
        let mut pending = BTreeMap::new();
        for (keyspace, db) in self
            .dbs
            .iter()
            .zip(0..)
            .filter(|(keyspace, _)| keyspace.len() > 0)
        {
            let used = partitions().filter(|partition| keyspace.table(*partition).is_some());
            pending.extend(used.map(|partition| ((partition, Db(db)), TableScan::default())));
        }
        self.digests.push(DigestScan {
            digest,
            cutoff_ms,
            pending,
            changed_bytes: 0,
        });
        self.update_scanned_from();
    }

    /// The number of digests that [`Shard::step_digests`] has yet to return.
    #[inline]
    pub fn digests_in_progress(&self) -> usize {
        self.digests.len()
    }

    /// Advances the oldest digest by about `records`, and returns it if that completes it.
    pub fn step_digests(&mut self, records: usize) -> Option<Digest> {
        let mut digests = take(&mut self.digests);
        let is_too_large =
            digests.iter().map(|scan| scan.changed_bytes).sum::<usize>() > CHANGED_BYTES_MAX;
        let scan = digests.first_mut()?;
        let mut budget = if is_too_large { usize::MAX } else { records };
        while let Some(&table) = scan.pending.keys().next().filter(|_| budget > 0) {
            budget = scan.scan(self, table, budget);
        }
        let finished = scan.pending.is_empty().then(|| digests.remove(0).digest);
        self.digests = digests;
        self.update_scanned_from();
        finished
    }

    /// Adds a key's record, if it has one, before it changes.
    pub(super) fn digest_before_change(&mut self, db: Db, key: &Key<'_>, old: Option<Handle>) {
        let mut digests = take(&mut self.digests);
        for DigestScan {
            digest,
            cutoff_ms,
            pending,
            changed_bytes,
        } in &mut digests
        {
            if let Some(scan) = pending
                .get_mut(&(key.partition(), db))
                .filter(|scan| key.hash >= scan.hash)
                && !scan.changed.contains(key.bytes)
            {
                scan.changed.insert(key.bytes.into());
                *changed_bytes += remembered_bytes(key.bytes);
                old.into_iter()
                    .for_each(|handle| add_record(digest, self, db, handle, *cutoff_ms));
            }
        }
        self.digests = digests;
    }

    /// Finishes the selected tables, before they are replaced as a whole. O(n) in their keys while
    /// a digest is in progress.
    pub(super) fn digest_before_replacing(
        &mut self,
        is_selected: impl Fn(PartitionId, Db) -> bool,
    ) {
        let mut digests = take(&mut self.digests);
        for scan in &mut digests {
            let tables: Vec<_> = scan
                .pending
                .keys()
                .copied()
                .filter(|(partition, db)| is_selected(*partition, *db))
                .collect();
            tables
                .into_iter()
                .for_each(|table| _ = scan.scan(self, table, usize::MAX));
        }
        self.digests = digests;
    }
}
