//! Partition ownership in a sharded cluster, and the hidden copies of partitions that are arriving.
//!
//! Both change only through a [`Change`], which is logged in the partition that it concerns.
//! Followers and recovery therefore reach the same state on any number of cores. See
//! `docs/internals/sharding.md`.

mod export;
mod import;
#[cfg(test)]
mod tests;

pub use export::{Export, Flushed, Tail};

use crate::key::{Db, PARTITION_COUNT, PartitionId};
use crate::keyspace::Keyspace;
use crate::replay::refused;
use crate::shard::Shard;
use crate::stores::partition_of;
use crate::wal::{Body, Entry, LogError};
use import::Import;
use std::collections::BTreeMap;

/// The reserved database number of a [`Change`]'s WAL entry.
pub const PARTITIONS_DB: Db = Db(u16::MAX - 2);

/// The error reply for a request that [`Shard::has_released`] applies to.
#[doc(hidden)]
pub const RELEASED: &[u8] = b"-TRYAGAIN the partition has just moved to another group\r\n";

/// Keys per database that [`Shard::partition_usage`] samples.
const USAGE_SAMPLES: usize = 64;

/// This group's claim to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The epoch of the last move that changed or confirmed it.
    pub epoch: u64,
    /// Who may serve the partition.
    pub state: State,
}

/// Who may serve a partition. The numbers are group IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// This group.
    Owned,
    /// That group may have adopted it. This one still has the data.
    Frozen(u16),
    /// That group has adopted it.
    Moved(u16),
}

impl Ownership {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let (state, group) = match self.state {
            State::Owned => (0, 0),
            State::Frozen(group) => (1, group),
            State::Moved(group) => (2, group),
        };
        [
            &[state][..],
            &group.to_le_bytes(),
            &self.epoch.to_le_bytes(),
        ]
        .concat()
    }

    pub(crate) fn from_bytes([state, low, high, epoch @ ..]: [u8; 11]) -> Option<Ownership> {
        let group = u16::from_le_bytes([low, high]);
        let state =
            *[State::Owned, State::Frozen(group), State::Moved(group)].get(usize::from(state))?;
        Some(Ownership {
            epoch: u64::from_le_bytes(epoch),
            state,
        })
    }
}

/// A logged step of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Sets the ownership. [`State::Moved`] also deletes the data.
    Set(Ownership),
    /// Starts an empty hidden copy, replacing any other.
    Begin,
    /// Applies the next bytes of an [`Export`] to the hidden copy.
    Append(&'a [u8]),
    /// Deletes the hidden copy, if there is one.
    Discard,
    /// Makes the complete hidden copy visible, and owns it with this epoch.
    Adopt(u64),
}

impl<'a> Change<'a> {
    /// Calls `write` with the body of its WAL entry.
    pub fn encode(self, write: impl FnOnce(Body<'_>)) {
        let write = |key: &[u8], record: &[u8]| {
            write(Body::Store {
                key,
                record: Some(record),
            })
        };
        match self {
            Change::Set(ownership) => write(b"set", &ownership.to_bytes()),
            Change::Begin => write(b"begin", &[export::VERSION]),
            Change::Append(bytes) => write(b"append", bytes),
            Change::Discard => write(b"discard", &[]),
            Change::Adopt(epoch) => write(b"adopt", &epoch.to_le_bytes()),
        }
    }

    fn decode(body: Body<'a>) -> Option<Change<'a>> {
        let Body::Store {
            key,
            record: Some(record),
        } = body
        else {
            return None;
        };
        Some(match key {
            b"set" => Change::Set(Ownership::from_bytes(record.try_into().ok()?)?),
            b"begin" if record == [export::VERSION] => Change::Begin,
            b"append" => Change::Append(record),
            b"discard" => Change::Discard,
            b"adopt" => Change::Adopt(u64::from_le_bytes(record.try_into().ok()?)),
            _ => return None,
        })
    }
}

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
    imports: BTreeMap<PartitionId, Import>,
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

    pub(crate) fn hidden_keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.imports.values().flat_map(|import| &import.copy.dbs)
    }

    pub(crate) fn hidden_store_bytes(&self) -> usize {
        self.imports
            .values()
            .map(|import| import.copy.stores.resident_bytes())
            .sum()
    }
}

impl Shard {
    /// The ownership records and hidden copies.
    #[inline]
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Whether [`Shard::has_released`] can be true.
    #[doc(hidden)]
    #[inline]
    pub fn may_have_released(&self) -> bool {
        self.is_passive && !self.partitions.ownership.is_empty()
    }

    /// Whether this follower has deleted a partition that moved away. A request for it must fail,
    /// or it would find its keys missing.
    ///
    /// A leader waits for the requests that it has admitted before it gives up a partition, but
    /// replay cannot.
    #[doc(hidden)]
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

    /// Applies a step of a move. The caller logs it.
    ///
    /// # Errors
    /// If the hidden copy is missing, invalid or incomplete. Only [`Change::Discard`] or
    /// [`Change::Begin`] may follow.
    pub fn change_partition(
        &mut self,
        partition: PartitionId,
        change: Change<'_>,
    ) -> Result<(), LogError> {
        match change {
            Change::Set(ownership) => {
                self.set_ownership(partition, ownership);
                if matches!(ownership.state, State::Moved(_)) {
                    self.remove_partition(partition);
                    self.on_partition_replaced(partition);
                }
            }
            Change::Begin => {
                self.discard_import(partition);
                self.partitions.imports.insert(partition, Import::default());
            }
            Change::Append(bytes) => self.append_import(partition, bytes)?,
            Change::Discard => self.discard_import(partition),
            Change::Adopt(epoch) => {
                self.adopt_import(partition)?;
                self.set_ownership(
                    partition,
                    Ownership {
                        epoch,
                        state: State::Owned,
                    },
                );
                self.on_partition_replaced(partition);
            }
        }
        Ok(())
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
            let (mut samples, mut bytes, mut cursor) = (0, 0, Some(0));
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

    /// Applies a WAL entry of [`PARTITIONS_DB`].
    pub(crate) fn replay_partition_change(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<(), LogError> {
        let change = Change::decode(entry.body).filter(|_| entry.partition < PARTITION_COUNT);
        let change = change.ok_or_else(|| refused("invalid partition move entry"))?;
        if partitions(entry.partition) {
            self.change_partition(PartitionId(entry.partition), change)
        } else {
            Ok(())
        }
    }

    /// Unlinks a partition's keys and stores, reading each key's header once. Later ticks free the
    /// memory.
    fn remove_partition(&mut self, partition: PartitionId) {
        self.digest_before_replacing(|scanned, _| scanned == partition);
        if self.walked() == Some(partition) {
            self.snapshot_abort();
        }
        for db in 0..self.dbs.len() {
            let mut removed = Keyspace::default();
            self.dbs[db].swap_partition(&mut removed, &mut self.heap, partition);
            self.free_later(removed);
        }
        self.change_stores(|stores| stores.remove(|id| partition_of(id) == partition));
    }

    fn free_later(&mut self, keyspace: Keyspace) {
        if keyspace.has_tables() {
            self.assign_larges(&keyspace, None);
            self.pending_free.push(keyspace);
        }
    }

    /// All keys of a partition have appeared or disappeared, without being reported to the
    /// key-change observers.
    fn on_partition_replaced(&mut self, partition: PartitionId) {
        self.partitions
            .replaced_at
            .insert(partition, self.partitions.version);
    }
}
