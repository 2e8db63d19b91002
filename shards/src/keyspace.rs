//! One database of one shard: a table per partition, and running totals.
//!
//! An unused database costs a few machine words. Its tables are allocated with the first key.

use crate::cold::stub::charged_bytes;
use crate::key::{PARTITION_COUNT, PartitionId};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{Deadline, Record};
use crate::storage::table::{Entry, Place, Table};

/// The size of one database's tables, excluding their directories.
const TABLES_BYTES: usize = PARTITION_COUNT as usize * (size_of::<Table>() + size_of::<u32>());

/// The cost of a table entry at the typical load factor.
pub(crate) const ENTRY_BYTES: usize = 10;

/// A database.
#[derive(Default)]
pub(crate) struct Keyspace {
    /// One per partition, or none yet.
    tables: Vec<Table>,
    /// The entry count of each table, stored contiguously because sampling sums them.
    lens: Vec<u32>,
    len: usize,
    timed: usize,
    /// The number of hashes with field TTLs.
    hashes_timed: usize,
    /// Sum of all expiry times, for the mean that `INFO` reports.
    deadline_sum: u128,
    /// Memory used by records, excluding the elements of large collections. A cold value counts as
    /// if it were in memory.
    record_bytes: usize,
}

impl Keyspace {
    #[inline]
    pub(crate) fn table(&self, partition: PartitionId) -> Option<&Table> {
        self.tables.get(usize::from(partition.0))
    }

    /// For defragmentation, which must not add or remove entries.
    pub(crate) fn table_mut(&mut self, partition: PartitionId) -> Option<&mut Table> {
        self.tables.get_mut(usize::from(partition.0))
    }

    /// Whether it was ever used, and so holds memory.
    pub(crate) fn has_tables(&self) -> bool {
        !self.tables.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of keys with a TTL.
    pub(crate) fn timed(&self) -> usize {
        self.timed
    }

    /// The number of hashes with field TTLs.
    pub(crate) fn hashes_timed(&self) -> usize {
        self.hashes_timed
    }

    /// Memory used by records, including their share of the tables.
    pub(crate) fn record_bytes(&self) -> usize {
        self.record_bytes + self.len * ENTRY_BYTES
    }

    /// Accounts for a record's change in size.
    #[inline]
    pub(crate) fn note_bytes(&mut self, before: usize, after: usize) {
        self.record_bytes = self.record_bytes + after - before;
    }

    /// The mean expiry time.
    pub(crate) fn deadline_mean(&self) -> Option<u64> {
        let timed = self.timed as u128;
        (timed > 0).then(|| (self.deadline_sum / timed) as u64)
    }

    #[inline]
    fn make_tables(&mut self, heap: &mut Heap) {
        if self.tables.is_empty() {
            self.tables = (0..PARTITION_COUNT).map(Table::new).collect();
            self.lens = vec![0; usize::from(PARTITION_COUNT)];
            heap.note_directory(0, TABLES_BYTES);
        }
    }

    /// Swaps one partition's entries with another database. Reads every record to update the
    /// totals.
    pub(crate) fn swap_partition(
        &mut self,
        other: &mut Keyspace,
        heap: &mut Heap,
        partition: PartitionId,
    ) {
        let index = usize::from(partition.0);
        let len =
            |keyspace: &Keyspace| keyspace.lens.get(index).copied().unwrap_or_default() as usize;
        if len(self) + len(other) == 0 {
            return;
        }
        self.make_tables(heap);
        other.make_tables(heap);
        let (own, others) = (self.sums_of(heap, index), other.sums_of(heap, index));
        (self.timed, other.timed) = (
            self.timed - own.0 + others.0,
            other.timed - others.0 + own.0,
        );
        (self.deadline_sum, other.deadline_sum) = (
            self.deadline_sum - own.1 + others.1,
            other.deadline_sum - others.1 + own.1,
        );
        (self.record_bytes, other.record_bytes) = (
            self.record_bytes - own.2 + others.2,
            other.record_bytes - others.2 + own.2,
        );
        (self.hashes_timed, other.hashes_timed) = (
            self.hashes_timed - own.3 + others.3,
            other.hashes_timed - others.3 + own.3,
        );
        let (own, others) = (len(self), len(other));
        (self.len, other.len) = (self.len - own + others, other.len - others + own);
        std::mem::swap(&mut self.tables[index], &mut other.tables[index]);
        std::mem::swap(&mut self.lens[index], &mut other.lens[index]);
    }

    /// Takes a partition that is empty here from a keyspace that has no other, and is about to be
    /// freed. O(1).
    pub(crate) fn take_partition(
        &mut self,
        other: &mut Keyspace,
        heap: &mut Heap,
        partition: PartitionId,
    ) {
        if other.len == 0 {
            return;
        }
        self.make_tables(heap);
        let index = usize::from(partition.0);
        assert_eq!(
            (self.lens[index], other.lens[index] as usize),
            (0, other.len)
        );
        std::mem::swap(&mut self.tables[index], &mut other.tables[index]);
        std::mem::swap(&mut self.lens[index], &mut other.lens[index]);
        self.len += std::mem::take(&mut other.len);
        self.timed += other.timed;
        self.hashes_timed += other.hashes_timed;
        self.deadline_sum += other.deadline_sum;
        self.record_bytes += other.record_bytes;
    }

    /// A table's totals: keys with a TTL, the sum of their expiry times, record memory, and hashes
    /// with field TTLs.
    fn sums_of(&self, heap: &Heap, index: usize) -> (usize, u128, usize, usize) {
        let (mut timed, mut sum, mut bytes, mut hashes_timed) = (0, 0, 0, 0);
        self.tables[index].visit(&mut |entry| {
            let record = Record::trusted(heap.bytes(entry.handle));
            bytes += charged_bytes(record, heap.bytes_of(entry.handle));
            hashes_timed += usize::from(record.has_field_deadlines());
            if let Some(deadline) = record.deadline() {
                timed += 1;
                sum += u128::from(deadline.0);
            }
        });
        (timed, sum, bytes, hashes_timed)
    }

    /// Reserves capacity for `entries` in an empty partition.
    pub(crate) fn reserve(&mut self, heap: &mut Heap, partition: PartitionId, entries: usize) {
        self.make_tables(heap);
        self.resize_table(heap, partition, |table, heap| table.reserve(heap, entries));
    }

    /// Releases a partition's unused capacity.
    pub(crate) fn fit(&mut self, heap: &mut Heap, partition: PartitionId) {
        if self.has_tables() {
            self.resize_table(heap, partition, Table::fit);
        }
    }

    fn resize_table(
        &mut self,
        heap: &mut Heap,
        partition: PartitionId,
        resize_table: impl FnOnce(&mut Table, &mut Heap),
    ) {
        let table = &mut self.tables[usize::from(partition.0)];
        let before = table.directory_bytes();
        resize_table(table, heap);
        heap.note_directory(before, table.directory_bytes());
    }

    #[inline(always)]
    pub(crate) fn insert(
        &mut self,
        heap: &mut Heap,
        partition: PartitionId,
        hash: u32,
        handle: Handle,
    ) {
        self.make_tables(heap);
        let index = usize::from(partition.0);
        let table = &mut self.tables[index];
        let before = table.directory_bytes();
        table.insert(heap, hash, handle);
        heap.note_directory(before, table.directory_bytes());
        self.lens[index] += 1;
        self.len += 1;
        self.record_bytes += heap.bytes_of(handle);
    }

    #[inline(always)]
    pub(crate) fn remove(
        &mut self,
        heap: &mut Heap,
        partition: PartitionId,
        place: Place,
        handle: Handle,
    ) {
        let index = usize::from(partition.0);
        let table = &mut self.tables[index];
        let before = table.directory_bytes();
        table.remove(heap, place);
        heap.note_directory(before, table.directory_bytes());
        self.lens[index] -= 1;
        self.len -= 1;
        self.record_bytes -= heap.bytes_of(handle);
    }

    #[inline]
    pub(crate) fn replace(&mut self, partition: PartitionId, place: Place, handle: Handle) {
        self.tables[usize::from(partition.0)].replace(place, handle);
    }

    /// Updates the totals when a record's expiry time is set, changed or cleared.
    #[inline]
    pub(crate) fn note_deadline(&mut self, old: Option<Deadline>, new: Option<Deadline>) {
        if let Some(old) = old {
            self.timed -= 1;
            self.deadline_sum -= u128::from(old.0);
        }
        if let Some(new) = new {
            self.timed += 1;
            self.deadline_sum += u128::from(new.0);
        }
    }

    /// Updates the totals when a hash gets its first field TTL or loses its last.
    #[inline]
    pub(crate) fn note_field_deadlines(&mut self, had: bool, has: bool) {
        self.hashes_timed = self.hashes_timed + usize::from(has) - usize::from(had);
    }

    /// The first non-empty partition at or after `from`.
    pub(crate) fn partition_from(&self, from: u16) -> Option<PartitionId> {
        let lens = self.lens.get(usize::from(from)..)?;
        lens.iter()
            .position(|len| *len > 0)
            .map(|ahead| PartitionId(from + ahead as u16))
    }

    /// The partition that holds the `nth` key. A random `nth` below `len` picks each partition in
    /// proportion to its size.
    pub(crate) fn partition_of_nth(&self, mut nth: usize) -> Option<PartitionId> {
        // Skips whole groups first, whose sums compile to vector instructions.
        const GROUP: usize = 16;
        let sum = |group: &[u32; GROUP]| {
            (0..4)
                .map(|lane| (0..4).map(|row| group[4 * row + lane]).sum::<u32>())
                .sum::<u32>()
        };
        let mut from = 0;
        for group in self.lens.as_chunks::<GROUP>().0 {
            let Some(rest) = nth.checked_sub(sum(group) as usize) else {
                break;
            };
            (nth, from) = (rest, from + GROUP);
        }
        for (index, len) in self.lens.iter().enumerate().skip(from) {
            match nth.checked_sub(*len as usize) {
                None => return Some(PartitionId(index as u16)),
                Some(rest) => nth = rest,
            }
        }
        None
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter()
    }

    /// Removes one segment of a database that is being freed; see [`Table::take_segment`]. Returns
    /// `false` when nothing is left.
    pub(crate) fn take_segment(&mut self, heap: &mut Heap, handles: &mut Vec<Handle>) -> bool {
        while let Some(table) = self.tables.last_mut() {
            if table.take_segment(heap, handles) {
                self.len -= handles.len();
                return true;
            }
            heap.note_directory(table.directory_bytes(), 0);
            self.tables.pop();
            if self.tables.is_empty() {
                heap.note_directory(TABLES_BYTES, 0);
            }
        }
        false
    }

    /// Visits every entry.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(PartitionId, Entry)) {
        for (index, table) in self.tables.iter().enumerate() {
            table.visit(&mut |entry| visit(PartitionId(index as u16), entry));
        }
    }

    /// Memory outside the heap's blocks.
    pub(crate) fn directory_bytes(&self) -> usize {
        self.tables().map(Table::directory_bytes).sum::<usize>()
            + if self.tables.is_empty() {
                0
            } else {
                TABLES_BYTES
            }
    }

    /// Asserts that the totals are correct.
    ///
    /// # Panics
    /// If they are not.
    pub(crate) fn check(&self) {
        self.tables().for_each(Table::check);
        assert!(
            self.tables()
                .zip(&self.lens)
                .all(|(table, len)| table.len() == *len as usize)
        );
        assert_eq!(
            self.lens.iter().map(|len| *len as usize).sum::<usize>(),
            self.len
        );
    }
}
