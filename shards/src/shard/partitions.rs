//! Operations on whole partitions: their ownership, their removal, and their part in a flush or
//! swap.

use super::Shard;
use super::hidden_copy::Import;
use crate::collection::LargeId;
use crate::key::{Db, PARTITION_COUNT, PartitionId};
use crate::keyspace::Keyspace;
use crate::ownership::{Ownership, State};
use crate::storage::record::Record;
use crate::store_host::partition_of;
use std::collections::BTreeMap;

/// The error reply for a request that [`Shard::has_released`] applies to.
pub const RELEASED: &[u8] = b"-TRYAGAIN the partition has just moved to another group\r\n";

/// Keys per database that [`Shard::partition_usage`] samples.
const USAGE_SAMPLES: usize = 64;

/// The size of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Keys in all databases.
    pub keys: u64,
    /// Estimated memory, including versioned stores and its share of the search indexes.
    pub bytes: u64,
}

/// A shard's ownership records and hidden copies. Empty until a partition moves.
#[derive(Default)]
pub struct Partitions {
    ownership: BTreeMap<PartitionId, Ownership>,
    pub(super) imports: BTreeMap<PartitionId, Import>,
    replaced_at: BTreeMap<PartitionId, u64>,
    version: u64,
}

impl Partitions {
    /// `None` if the partition has never moved to or from this group. It then belongs here only if
    /// this is the first group.
    pub fn ownership(&self, partition: PartitionId) -> Option<Ownership> {
        self.ownership.get(&partition).copied()
    }

    /// The partitions with a hidden copy. A snapshot cannot represent one, so their sections must
    /// not start.
    pub fn importing(&self) -> impl Iterator<Item = PartitionId> {
        self.imports.keys().copied()
    }

    /// A counter that advances whenever an ownership changes.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// [`Partitions::version`] after the partition last arrived or left, or 0.
    pub fn replaced_at(&self, partition: PartitionId) -> u64 {
        self.replaced_at.get(&partition).copied().unwrap_or(0)
    }

    /// A digest of the ownership records. Those of several shards combine by wrapping addition.
    pub fn digest(&self) -> u64 {
        let records = self.ownership.iter().map(|(partition, ownership)| {
            [&partition.0.to_le_bytes()[..], &ownership.to_bytes()].concat()
        });
        records
            .map(|record| seahash::hash(&record))
            .fold(0, u64::wrapping_add)
    }
}

impl Shard {
    /// The ownership records and hidden copies.
    #[inline]
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Whether [`Shard::has_released`] can be true.
    #[inline]
    pub fn may_have_released(&self) -> bool {
        self.is_passive && !self.partitions.ownership.is_empty()
    }

    /// Whether this follower has deleted a partition that moved away. A request for it must fail,
    /// or it would find its keys missing.
    ///
    /// A leader waits for the requests that it has admitted before it gives up a partition, but
    /// replay cannot.
    pub fn has_released(&self, partition: PartitionId) -> bool {
        self.is_passive
            && matches!(
                self.partitions.ownership(partition),
                Some(Ownership {
                    state: State::Moved(_),
                    ..
                })
            )
    }

    /// Loads a [`crate::snapshot::SnapshotItem::Ownership`].
    pub fn set_ownership(&mut self, partition: PartitionId, ownership: Ownership) {
        self.partitions.ownership.insert(partition, ownership);
        self.partitions.version += 1;
        self.changes += 1;
    }

    /// Discards all ownership records and hidden copies, so that recovery can start over.
    pub fn clear_ownership(&mut self) {
        (0..PARTITION_COUNT).for_each(|partition| self.discard_import(PartitionId(partition)));
        self.partitions.ownership.clear();
        self.partitions.version += 1;
    }

    /// Estimates a partition's size from a sample of its keys.
    pub fn partition_usage(&self, partition: PartitionId) -> Usage {
        let stores = self
            .stores()
            .iter()
            .filter(|(id, _)| partition_of(id) == partition);
        let mut usage = Usage {
            keys: 0,
            bytes: stores.map(|(_, store)| store.stats().bytes as u64).sum(),
        };
        for (table, db) in self
            .dbs
            .iter()
            .zip(0..)
            .filter_map(|(keyspace, db)| Some((keyspace.table(partition)?, Db(db))))
        {
            let mut samples = 0;
            let mut bytes = 0;
            let mut cursor = Some(0);
            while let Some(hash) = cursor.filter(|_| samples < USAGE_SAMPLES.min(table.len())) {
                cursor = table.visit_range(hash, &mut |entry| {
                    samples += 1;
                    bytes += self
                        .inspect(db, &self.key(self.raw_record(entry.handle).key()), 0)
                        .map_or(0, |found| found.memory_bytes);
                });
            }
            usage.keys += table.len() as u64;
            let bytes_per_key =
                bytes / samples.max(1) + self.indexing.bytes_of(db) / self.len(db).max(1);
            usage.bytes += (bytes_per_key * table.len()) as u64;
        }
        usage
    }

    /// Deletes a partition's keys and stores before they are loaded again. It is not logged.
    pub fn clear_partition(&mut self, partition: PartitionId) {
        self.remove_partition(partition);
    }

    /// Unlinks a partition's keys and stores, reading each key's header once. Later ticks free the
    /// memory.
    pub(crate) fn remove_partition(&mut self, partition: PartitionId) {
        self.end_fill_leases_in(partition);
        self.digest_before_replacing(|scanned, _| scanned == partition);
        self.cuts_before_removing(partition);
        if self.snapshot_partition() == Some(partition) {
            self.snapshot_abort();
        }
        for db in 0..self.dbs.len() {
            let mut removed = Keyspace::default();
            self.dbs[db].swap_partition(&mut removed, &mut self.heap, partition);
            self.free_later(removed);
        }
        self.change_stores(|stores| stores.remove(|id| partition_of(id) == partition));
    }

    /// Later ticks free a keyspace that is no longer visible.
    pub(super) fn free_later(&mut self, keyspace: Keyspace) {
        if keyspace.has_tables() {
            self.assign_larges(&keyspace, None);
            self.pending_free.push(keyspace);
        }
    }

    /// All keys of a partition have appeared or disappeared, without being reported to the
    /// key-change observers.
    pub(crate) fn on_partition_replaced(&mut self, partition: PartitionId) {
        self.partitions
            .replaced_at
            .insert(partition, self.partitions.version);
    }

    /// Empties the selected partitions of a database. Later ticks free the memory.
    pub(crate) fn clear_partitions(&mut self, db: Db, partitions: &dyn Fn(u16) -> bool) {
        self.before_replacing_dbs(&[db]);
        if let Some(lost) = self.residency.lost_keys_mut() {
            lost.move_dbs(partitions, |of| (of != db).then_some(of));
        }
        let mut cleared = Keyspace::default();
        for partition in (0..PARTITION_COUNT).filter(|partition| partitions(*partition)) {
            self.dbs[usize::from(db.0)].swap_partition(
                &mut cleared,
                &mut self.heap,
                PartitionId(partition),
            );
        }
        self.free_later(cleared);
    }

    /// Exchanges two databases' contents in some partitions.
    pub(crate) fn swap_partitions(&mut self, a: Db, b: Db, partitions: &dyn Fn(u16) -> bool) {
        self.before_replacing_dbs(&[a, b]);
        if let Some(lost) = self.residency.lost_keys_mut() {
            lost.move_dbs(partitions, |of| match of {
                _ if of == a => Some(b),
                _ if of == b => Some(a),
                _ => Some(of),
            });
        }
        let Ok([one, other]) = self
            .dbs
            .get_disjoint_mut([a, b].map(|db| usize::from(db.0)))
        else {
            return;
        };
        for partition in (0..PARTITION_COUNT).filter(|partition| partitions(*partition)) {
            one.swap_partition(other, &mut self.heap, PartitionId(partition));
        }
        for db in [a, b] {
            let keyspace = std::mem::take(&mut self.dbs[usize::from(db.0)]);
            self.assign_larges(&keyspace, Some(db));
            self.dbs[usize::from(db.0)] = keyspace;
        }
    }

    /// Assigns a keyspace's large collections to a database, or to none.
    pub(super) fn assign_larges(&mut self, keyspace: &Keyspace, db: Option<Db>) {
        if self.larges.is_empty() {
            return;
        }
        let Shard { heap, larges, .. } = self;
        keyspace.visit(&mut |_, entry| {
            let record = Record::trusted(heap.bytes(entry.handle));
            if record.tag().is_large() {
                larges.set_db(LargeId::of(record), db);
            }
        });
    }
}
