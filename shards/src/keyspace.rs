//! One database of one shard: a table per partition, and running totals.
//!
//! An unused database costs a few machine words. Its tables are allocated with the first key.

use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::storage::heap::{Handle, Heap};
use crate::storage::item::TagHash;
use crate::storage::record::{Deadline, Record};
use crate::storage::stub::{Stub, charged_bytes};
use crate::storage::table::{Entry, Place, Table};
use crate::storage::tag_index::TagIndex;

/// The size of one database's tables, excluding their directories.
const TABLES_BYTES: usize = PARTITION_COUNT as usize * (size_of::<Table>() + size_of::<u32>());

/// The cost of a table entry at the typical load factor.
pub(crate) const ENTRY_BYTES: usize = 10;

/// About what a key whose value is on disk takes in memory, apart from its name.
const DISK_STUB_BYTES: usize = 50;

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
    stubs: StubTotals,
    tags: TagIndex,
}

/// Sums over stubs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StubTotals {
    /// The part of the records' memory that is counted, but not in use.
    saved_bytes: isize,
    /// About the memory of those whose value is on disk.
    disk_stub_bytes: usize,
}

impl StubTotals {
    pub(crate) fn of(record: Record<'_>) -> StubTotals {
        StubTotals {
            saved_bytes: Stub::of(record).map_or(0, |stub| stub.saved_bytes as isize),
            disk_stub_bytes: match record.is_on_disk() {
                true => record.key().len() + DISK_STUB_BYTES,
                false => 0,
            },
        }
    }

    pub(crate) fn add(&mut self, other: StubTotals) {
        self.saved_bytes += other.saved_bytes;
        self.disk_stub_bytes += other.disk_stub_bytes;
    }

    fn subtract(&mut self, other: StubTotals) {
        self.saved_bytes -= other.saved_bytes;
        self.disk_stub_bytes -= other.disk_stub_bytes;
    }
}

/// One table's part of the totals in a [`Keyspace`].
#[derive(Default)]
struct TableTotals {
    len: usize,
    timed: usize,
    hashes_timed: usize,
    deadline_sum: u128,
    record_bytes: usize,
    stubs: StubTotals,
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

    /// Memory used by records, including their share of the tables and of the tag index.
    pub(crate) fn record_bytes(&self) -> usize {
        self.record_bytes + self.len * ENTRY_BYTES + self.tags.bytes()
    }

    /// The part of [`Keyspace::record_bytes`] that is in memory.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.record_bytes()
            .saturating_add_signed(-self.stubs.saved_bytes)
    }

    /// About the memory of the keys whose value is on disk.
    pub(crate) fn disk_stub_bytes(&self) -> usize {
        self.stubs.disk_stub_bytes
    }

    pub(crate) fn stub_totals(&self) -> StubTotals {
        self.stubs
    }

    /// Call when a stub has entered its table. It then counts as much as its original.
    pub(crate) fn add_stub(&mut self, stub: Record<'_>) {
        let totals = StubTotals::of(stub);
        self.record_bytes = self.record_bytes.strict_add_signed(totals.saved_bytes);
        self.stubs.add(totals);
    }

    /// Call before a stub leaves its table.
    pub(crate) fn remove_stub(&mut self, stub: Record<'_>) {
        let totals = StubTotals::of(stub);
        self.record_bytes = self.record_bytes.strict_add_signed(-totals.saved_bytes);
        self.stubs.subtract(totals);
    }

    pub(crate) fn tags(&self) -> &TagIndex {
        &self.tags
    }

    pub(crate) fn add_tags(&mut self, heap: &mut Heap, key: &Key<'_>, tags: &[TagHash]) {
        let before = self.tags.bytes();
        self.tags.insert(key.partition(), key.hash, tags);
        heap.note_directory(before, self.tags.bytes());
    }

    /// Removes the tags of the record at `handle`, whose key is in this partition and has this
    /// hash.
    pub(crate) fn remove_tags(
        &mut self,
        heap: &mut Heap,
        (partition, hash): (PartitionId, u32),
        handle: Handle,
    ) {
        let before = self.tags.bytes();
        self.tags
            .remove(partition, hash, heap.record(handle).tags());
        heap.note_directory(before, self.tags.bytes());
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
        let is_empty = |keyspace: &Keyspace| keyspace.lens.get(index).is_none_or(|len| *len == 0);
        if is_empty(self) && is_empty(other) {
            return;
        }
        self.make_tables(heap);
        other.make_tables(heap);
        let own_totals = self.totals_of(heap, index);
        let other_totals = other.totals_of(heap, index);
        self.exchange_totals(&own_totals, &other_totals);
        other.exchange_totals(&other_totals, &own_totals);
        self.tags.swap_partition(&mut other.tags, partition);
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
        self.tags.swap_partition(&mut other.tags, partition);
        self.len += std::mem::take(&mut other.len);
        self.timed += other.timed;
        self.hashes_timed += other.hashes_timed;
        self.deadline_sum += other.deadline_sum;
        self.record_bytes += other.record_bytes;
        self.stubs.add(other.stubs);
    }

    fn totals_of(&self, heap: &Heap, index: usize) -> TableTotals {
        let mut totals = TableTotals {
            len: self.lens[index] as usize,
            ..TableTotals::default()
        };
        self.tables[index].visit(&mut |entry| {
            let record = heap.record(entry.handle);
            totals.record_bytes += charged_bytes(record, heap.bytes_of(entry.handle));
            totals.stubs.add(StubTotals::of(record));
            totals.hashes_timed += usize::from(record.has_field_deadlines());
            if let Some(deadline) = record.deadline() {
                totals.timed += 1;
                totals.deadline_sum += u128::from(deadline.0);
            }
        });
        totals
    }

    fn exchange_totals(&mut self, removed: &TableTotals, added: &TableTotals) {
        self.len = self.len - removed.len + added.len;
        self.timed = self.timed - removed.timed + added.timed;
        self.hashes_timed = self.hashes_timed - removed.hashes_timed + added.hashes_timed;
        self.deadline_sum = self.deadline_sum - removed.deadline_sum + added.deadline_sum;
        self.record_bytes = self.record_bytes - removed.record_bytes + added.record_bytes;
        self.stubs.subtract(removed.stubs);
        self.stubs.add(added.stubs);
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

    /// Points an entry at the same record in another allocation of the same size.
    #[inline]
    pub(crate) fn relocate(&mut self, partition: PartitionId, place: Place, handle: Handle) {
        self.tables[usize::from(partition.0)].replace(place, handle);
    }

    /// Points an entry at another record of the same key.
    #[inline(always)]
    pub(crate) fn replace(
        &mut self,
        heap: &Heap,
        partition: PartitionId,
        place: Place,
        old: Handle,
        new: Handle,
    ) {
        self.relocate(partition, place, new);
        self.note_bytes(heap.bytes_of(old), heap.bytes_of(new));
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
            nth = rest;
            from += GROUP;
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
            let before = self.tags.bytes();
            self.tags.take(PartitionId(self.tables.len() as u16));
            heap.note_directory(before, self.tags.bytes());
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
            + self.tags.bytes()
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

/// The position of a scan over all tables of a shard, in hash order.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScanPosition {
    db: u16,
    partition: u16,
    hash: u32,
}

impl ScanPosition {
    pub(crate) fn at_start_of(db: Db) -> ScanPosition {
        ScanPosition {
            db: db.0,
            ..ScanPosition::default()
        }
    }

    /// The database that the scan is in, or `None` if it has passed all of them.
    pub(crate) fn db(&self, dbs: &[Keyspace]) -> Option<Db> {
        (usize::from(self.db) < dbs.len()).then_some(Db(self.db))
    }

    pub(crate) fn skip_db(&mut self) {
        *self = ScanPosition {
            db: self.db + 1,
            partition: 0,
            hash: 0,
        };
    }

    /// Visits the next home bucket of the current database, and returns its partition. If there is
    /// none, it moves to the next database instead.
    pub(crate) fn visit_bucket(
        &mut self,
        dbs: &[Keyspace],
        mut visit: impl FnMut(PartitionId, Entry),
    ) -> Option<PartitionId> {
        let keyspace = &dbs[usize::from(self.db)];
        let Some(partition) = keyspace.partition_from(self.partition) else {
            self.skip_db();
            return None;
        };
        if partition.0 != self.partition {
            self.partition = partition.0;
            self.hash = 0;
        }
        let table = &keyspace.tables[usize::from(partition.0)];
        let next_hash = table.visit_range(self.hash, &mut |entry| visit(partition, entry));
        self.hash = next_hash.unwrap_or(0);
        if next_hash.is_none() {
            self.partition += 1;
        }
        Some(partition)
    }
}
