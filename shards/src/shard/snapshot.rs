//! An incremental, point-in-time scan of one partition, interleaved with commands.
//!
//! Each record is emitted once: when the scan reaches it, or just before a command modifies or
//! deletes it. Keys emitted early are remembered until the partition is done, so that their new
//! values are skipped. Extra memory is proportional to the changes during one partition's scan.
//!
//! Long records are emitted in slices, and large collections in parts by the same algorithm over
//! their elements ([`crate::collection::snapshot_cursor`]). A collection modified before the scan
//! reaches it starts its cursor then and is queued.
//!
//! A cold value is queued while it is read from the disk, and stays cold. An incremental scan emits
//! its location instead, if it can.
//!
//! The scans of all partitions can also begin together; see [`super::cut`].

use super::Shard;
use super::digest::DigestScan;
use crate::cold::Reader;
use crate::collection::pack::Packer;
use crate::collection::snapshot_cursor::Budget;
use crate::collection::stream::Part;
use crate::collection::{LargeId, Larges, field_ttl};
use crate::evict::AccessClock;
use crate::key::{Db, Key, PartitionId};
use crate::snapshot::incremental::put_location;
use crate::snapshot::{
    RECORD_BYTES_WHOLE_MAX, SLICE_BYTES, SnapshotItem, Step, digest_of_part, place_of, put_record,
};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{self, Deadline, Kind, Record, Shape, Tag};
use crate::storage::table::Entry;
use crate::value::RecordDigest;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The value of `Shard::scanned_from` while no scan is running. It is above every partition number.
pub(super) const NO_SCAN: u16 = u16::MAX;

/// Entries per batch, so that their records are prefetched before the first is read.
const ENTRIES_AHEAD: usize = 16;
/// Cold values that are read at once.
const COLD_AHEAD: usize = 96;

/// The state of a scan in progress.
pub(super) struct SnapshotScan {
    partition: PartitionId,
    /// Records that expire by this time are omitted.
    clock_ms: u64,
    /// The scan position: the first database and hash not yet visited.
    db: u16,
    hash: u32,
    /// Keys ahead of the scan whose old record has been emitted, or that had none.
    changed: BTreeMap<u16, BTreeSet<Box<[u8]>>>,
    changed_bytes: usize,
    /// Items emitted between steps.
    out: Vec<u8>,
    /// Long records that the scan has reached. The first may be partly emitted.
    long: VecDeque<LongRecord>,
    /// Large collections that the scan has reached, or that were modified ahead of it. They are
    /// emitted one at a time, after the long records.
    collections: VecDeque<QueuedCollection>,
    /// Keys that the scan has reached, and whose values are being read.
    cold: VecDeque<(Db, Box<[u8]>)>,
    /// The last step could not continue without one of those.
    awaits_disk: bool,
    count: u64,
    digest: u64,
    is_invalidated: bool,
    is_incremental: bool,
    /// Databases from which nothing, or nothing more, is emitted.
    skipped: Vec<Db>,
}

/// A long record that is being emitted in slices.
struct LongRecord {
    db: Db,
    key: Box<[u8]>,
    hash: u32,
    /// The number of bytes emitted.
    offset: usize,
    digest: RecordDigest,
}

/// A large collection that is being emitted in parts, unaffected by later changes to it or its key.
struct QueuedCollection {
    db: Db,
    id: LargeId,
    /// The metadata of its record when its snapshot began.
    tag: Tag,
    access: u32,
    deadline: Option<Deadline>,
    key: Box<[u8]>,
    /// Its original number of elements, and the number emitted. For a stream, `offset` counts
    /// parts.
    total: usize,
    offset: usize,
}

impl LongRecord {
    fn record<'s>(&self, shard: &'s Shard, partition: PartitionId) -> Record<'s> {
        let has_key = |handle| shard.raw_record(handle).key() == &*self.key;
        let table = shard.dbs[usize::from(self.db.0)].table(partition);
        let found = table.and_then(|table| table.find(self.hash, has_key));
        let (_, handle) = found.expect("the record is unchanged since the scan reached it");
        shard.raw_record(handle)
    }
}

impl QueuedCollection {
    /// Appends some of its elements as a record. Returns their digest.
    fn emit(&mut self, packer: Packer, out: &mut Vec<u8>) -> u64 {
        let len = packer.len();
        let packed = packer.finish();
        let bytes = self.record_of(&if self.tag.is_timed() {
            field_ttl::value_of(&packed)
        } else {
            packed
        });
        let total = self.total as u64;
        let offset = self.offset as u64;
        SnapshotItem::Part {
            db: self.db,
            total,
            offset,
            bytes: &bytes,
        }
        .encode(out);
        self.offset += len;
        digest_of_part(Record::trusted(&bytes), &[offset])
    }

    /// Like [`QueuedCollection::emit`], for a part of a stream.
    fn emit_stream(&mut self, part: &Part, out: &mut Vec<u8>) -> u64 {
        let bytes = self.record_of(&part.packed);
        SnapshotItem::StreamPart {
            db: self.db,
            rest: part.rest,
            bytes: &bytes,
        }
        .encode(out);
        self.offset += 1;
        digest_of_part(Record::trusted(&bytes), &place_of(part.rest))
    }

    /// Wraps a part's value in a record.
    fn record_of(&self, value: &[u8]) -> Vec<u8> {
        let shape = Shape::new(self.key.len(), value.len(), self.deadline);
        let mut bytes = vec![0; shape.bytes()];
        record::write(
            &mut bytes,
            self.tag,
            self.access,
            self.deadline,
            &self.key,
            value,
        );
        bytes
    }
}

impl SnapshotScan {
    pub(super) fn new(partition: PartitionId, clock_ms: u64, is_incremental: bool) -> SnapshotScan {
        SnapshotScan {
            partition,
            clock_ms,
            db: 0,
            hash: 0,
            changed: BTreeMap::new(),
            changed_bytes: 0,
            out: Vec::new(),
            long: VecDeque::new(),
            collections: VecDeque::new(),
            cold: VecDeque::new(),
            awaits_disk: false,
            count: 0,
            digest: 0,
            is_invalidated: false,
            is_incremental,
            skipped: Vec::new(),
        }
    }

    pub(super) fn is_incremental(&self) -> bool {
        self.is_incremental
    }

    pub(super) fn awaits_disk(&self) -> bool {
        self.awaits_disk
    }

    /// The items that commands have emitted since the last step.
    pub(super) fn early_items(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Roughly the data that has changed since the scan began and is not yet written out.
    pub(super) fn memory_bytes(&self, larges: &Larges) -> usize {
        let collections = self.collections.iter();
        let saved_bytes = collections.map(|collection| larges.snapshot_saved_bytes(collection.id));
        self.changed_bytes + self.out.capacity() + saved_bytes.sum::<usize>()
    }

    /// Whether it is emitting this key's record in slices, for which that must stay in memory.
    pub(super) fn is_slicing(&self, db: Db, key: &[u8]) -> bool {
        self.long
            .iter()
            .any(|long| long.db == db && *long.key == *key)
    }

    /// Emits a record, unless it has expired.
    fn emit(&mut self, db: Db, record: Record<'_>, clock: AccessClock) {
        if !record.is_over(self.clock_ms) {
            self.count += 1;
            self.digest ^= RecordDigest::of_record(record);
            put_record(db, record.bytes(), &mut self.out);
            let from = self.out.len() - record.bytes().len();
            clock.export(&mut self.out[from..]);
        }
    }

    fn has_changed(&self, db: u16, key: &[u8]) -> bool {
        self.changed
            .get(&db)
            .is_some_and(|changed| changed.contains(key))
    }

    /// Emits the next slice of the first long record, up to `bytes_max`.
    fn emit_slice(&mut self, record: Record<'_>, bytes_max: usize, clock: AccessClock) {
        let Some(long) = self.long.front_mut() else {
            return;
        };
        let bytes = record.bytes();
        let piece = &bytes[long.offset..bytes.len().min(long.offset.saturating_add(bytes_max))];
        let item = SnapshotItem::Slice {
            db: long.db,
            total: bytes.len() as u64,
            offset: long.offset as u64,
            bytes: piece,
        };
        item.encode(&mut self.out);
        if long.offset == 0 {
            let first = self.out.len() - piece.len();
            clock.export(&mut self.out[first..]);
        }
        let value_at = bytes.len() - record.value().len();
        let value_from = value_at.max(long.offset).min(long.offset + piece.len());
        long.digest.value(&piece[value_from - long.offset..]);
        long.offset += piece.len();
        if long.offset == bytes.len() {
            self.count += 1;
            self.digest ^= long.digest.finish(record.deadline());
            self.long.pop_front();
        }
    }

    /// Starts an incremental snapshot of a record's collection. Returns `false` without starting
    /// one if the record can be emitted at once.
    fn begin_collection(&mut self, shard: &mut Shard, db: Db, handle: Handle) -> bool {
        let record = Record::trusted(shard.heap.bytes(handle));
        if !record.tag().is_large() {
            return false;
        }
        if record.is_over(self.clock_ms) {
            return true; // Expired, so nothing is emitted.
        }
        let id = LargeId::of(record);
        // A collection has one cursor, and another scan is using it.
        if shard.larges.is_in_snapshot(id) {
            return false;
        }
        let Some(total) = shard.larges.begin_snapshot(id) else {
            return false;
        };
        let tag = record.tag().with_large(false);
        let access = shard.access.latest_clock().coarse(record.access());
        let deadline = record.deadline();
        self.collections.push_back(QueuedCollection {
            db,
            id,
            tag,
            access,
            deadline,
            key: record.key().into(),
            total,
            offset: 0,
        });
        true
    }

    /// Emits the next part of the first queued collection. Returns the number of elements emitted.
    fn step_collection(&mut self, shard: &mut Shard, budget: Budget) -> usize {
        let Some(collection) = self.collections.front_mut() else {
            return 0;
        };
        let was_first = collection.offset == 0;
        let (len, digest, is_over) = if collection.tag.is(Kind::Stream) {
            let Some(part) = shard
                .larges
                .emit_stream_part(&mut shard.heap, collection.id, budget)
            else {
                return 0;
            };
            (
                part.len,
                collection.emit_stream(&part, &mut self.out),
                part.rest.is_over(),
            )
        } else {
            let mut packer = Packer::default();
            let is_over =
                shard
                    .larges
                    .emit_next(&mut shard.heap, collection.id, budget, &mut packer);
            let len = packer.len();
            (
                len,
                if len > 0 {
                    collection.emit(packer, &mut self.out)
                } else {
                    0
                },
                is_over,
            )
        };
        self.count += u64::from(was_first && collection.offset > 0);
        self.digest ^= digest;
        if is_over {
            // Each part of a stream carries its own count of what remains.
            let is_complete =
                collection.tag.is(Kind::Stream) || collection.offset == collection.total;
            assert!(
                is_complete,
                "a snapshot emits exactly the original elements"
            );
            shard.larges.end_snapshot(&mut shard.heap, collection.id);
            self.collections.pop_front();
        }
        len
    }

    fn emit_whole(&mut self, shard: &Shard, db: Db, handle: Handle) {
        let record = shard.raw_record(handle);
        if record.is_over(self.clock_ms) || self.emit_location(shard, db, record) {
            return;
        }
        let whole = if record.is_stub() {
            shard.resolve_or_omit(db, record)
        } else {
            Some(shard.whole(record))
        };
        if let Some(whole) = whole {
            self.emit(db, Record::trusted(&whole), shard.access.latest_clock());
        }
    }

    /// Emits an unexpired record by its location, if it has one in a linked segment. Returns
    /// whether it did.
    fn emit_location(&mut self, shard: &Shard, db: Db, record: Record<'_>) -> bool {
        let Some((location, placeholder)) = self
            .is_incremental
            .then(|| shard.residency.placeholder(record))
            .flatten()
        else {
            return false;
        };
        put_location(location, &mut self.out);
        self.emit(
            db,
            Record::trusted(&placeholder.encode()),
            shard.access.latest_clock(),
        );
        true
    }

    /// Emits the first queued cold value if it has been read. Returns whether it did.
    fn step_cold(&mut self, shard: &Shard) -> bool {
        let Some(&(db, ref key)) = self.cold.front() else {
            return false;
        };
        let (_, handle) = shard
            .locate(db, &shard.key(key))
            .expect("the key is unchanged since the scan reached it");
        let is_ready = shard
            .residency
            .prefetch(shard.raw_record(handle), Reader::Background);
        if is_ready {
            self.cold.pop_front();
            self.emit_whole(shard, db, handle);
        }
        is_ready
    }

    /// Emits the rest of a long record that is about to change.
    fn finish_long(&mut self, shard: &Shard, index: usize) {
        if index == 0 {
            self.step_long(shard, usize::MAX);
        } else if let Some(long) = self.long.remove(index) {
            let record = long.record(shard, self.partition);
            self.emit(long.db, record, shard.access.latest_clock());
        }
    }

    /// Emits the next slice of the first long record.
    fn step_long(&mut self, shard: &Shard, bytes_max: usize) {
        let Some(long) = self.long.front() else {
            return;
        };
        let record = long.record(shard, self.partition);
        self.emit_slice(record, bytes_max, shard.access.latest_clock());
    }

    /// Scans about `limit` records. Returns the number visited, and whether the scan reached the
    /// end.
    fn step_entries(&mut self, shard: &mut Shard, limit: usize) -> (usize, bool) {
        let mut entries: Vec<(Db, Entry)> = Vec::with_capacity(2 * ENTRIES_AHEAD);
        while entries.len() < limit {
            let Some(keyspace) = shard.dbs.get(usize::from(self.db)) else {
                break;
            };
            let db = Db(self.db);
            let table = keyspace
                .table(self.partition)
                .filter(|_| !self.skipped.contains(&db));
            let next = table.and_then(|table| {
                table.visit_range(self.hash, &mut |entry| {
                    shard.heap.prefetch(entry.handle);
                    entries.push((db, entry));
                })
            });
            match next {
                Some(next) => self.hash = next,
                None => {
                    self.db += 1;
                    self.hash = 0;
                }
            }
        }
        for (db, Entry { hash, handle }) in &entries {
            let record = shard.raw_record(*handle);
            if self.has_changed(db.0, record.key()) {
                continue;
            }
            if record.is_over(self.clock_ms) || self.begin_collection(shard, *db, *handle) {
                continue;
            }
            let record = shard.raw_record(*handle);
            if record.is_on_disk() {
                if !self.emit_location(shard, *db, record) {
                    shard.residency.prefetch(record, Reader::Background);
                    self.cold.push_back((*db, record.key().into()));
                }
                continue;
            }
            let whole = shard.whole(record);
            // Slices are read from the record, so it must be what is written.
            if whole.len() <= RECORD_BYTES_WHOLE_MAX || matches!(whole, Cow::Owned(_)) {
                self.emit(*db, Record::trusted(&whole), shard.access.latest_clock());
            } else {
                let digest = RecordDigest::new(record.key(), record.value().len());
                self.long.push_back(LongRecord {
                    db: *db,
                    key: record.key().into(),
                    hash: *hash,
                    offset: 0,
                    digest,
                });
            }
        }
        (entries.len(), usize::from(self.db) == shard.dbs.len())
    }

    /// See [`Shard::snapshot_step`].
    pub(super) fn step(
        &mut self,
        shard: &mut Shard,
        records: usize,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Step {
        out.append(&mut self.out);
        // A step writes to the caller's buffer. Items emitted between steps wait in the scan's own.
        std::mem::swap(&mut self.out, out);
        let from = self.out.len();
        let mut left = records.max(1);
        self.awaits_disk = false;
        let is_done = loop {
            if !self.long.is_empty() {
                self.step_long(shard, SLICE_BYTES);
            } else if !self.collections.is_empty() {
                let budget = Budget {
                    len: left,
                    bytes: bytes.saturating_sub(self.out.len() - from),
                };
                left = left.saturating_sub(self.step_collection(shard, budget).max(1));
            } else if self.step_cold(shard) {
                left -= 1;
            } else if self.cold.len() >= COLD_AHEAD
                || (!self.cold.is_empty() && usize::from(self.db) == shard.dbs.len())
            {
                self.awaits_disk = true;
                break false;
            } else {
                let (seen, is_end) = self.step_entries(shard, left.min(ENTRIES_AHEAD));
                left = left.saturating_sub(seen.max(1));
                if is_end
                    && self.long.is_empty()
                    && self.collections.is_empty()
                    && self.cold.is_empty()
                {
                    break true;
                }
            }
            if left == 0 || self.out.len() - from >= bytes {
                break false;
            }
        };
        std::mem::swap(&mut self.out, out);
        match is_done {
            true => Step::Done {
                count: self.count,
                digest: self.digest,
            },
            false => Step::More,
        }
    }

    /// See [`Shard::before_write`].
    pub(super) fn before_write(
        &mut self,
        shard: &mut Shard,
        db: Db,
        key: &Key<'_>,
        old: Option<Handle>,
    ) {
        if self.skipped.contains(&db) {
            return;
        }
        let hash = key.hash;
        let key = key.bytes;
        if (db.0, hash) < (self.db, self.hash) {
            if let Some(index) = self
                .long
                .iter()
                .position(|long| long.db == db && *long.key == *key)
            {
                self.finish_long(shard, index);
            } else if let Some(index) = self
                .cold
                .iter()
                .position(|cold| cold.0 == db && *cold.1 == *key)
            {
                self.cold.remove(index);
                if let Some(old) = old {
                    self.emit_whole(shard, db, old);
                }
            }
        } else if !self.has_changed(db.0, key) {
            if let Some(old) = old
                && !self.begin_collection(shard, db, old)
            {
                self.emit_whole(shard, db, old);
            }
            self.changed.entry(db.0).or_default().insert(key.into());
            self.changed_bytes += key.len() + size_of::<Box<[u8]>>();
        }
    }

    /// Emits the rest of a database at once, so that it can be replaced. Returns the memory that
    /// this took, or `None` as soon as that exceeds `bytes_max`.
    pub(super) fn finish_db(
        &mut self,
        shard: &mut Shard,
        db: Db,
        bytes_max: usize,
    ) -> Option<usize> {
        let from = self.out.len();
        let mut next = Some(0);
        while let Some(hash) = next {
            let mut handles = Vec::new();
            let table = shard.dbs[usize::from(db.0)].table(self.partition);
            next = table
                .and_then(|table| table.visit_range(hash, &mut |entry| handles.push(entry.handle)));
            for handle in handles {
                let key = shard.raw_record(handle).key().to_vec();
                let key = shard.key(&key);
                self.before_write(shard, db, &key, Some(handle));
                if self.out.len() - from > bytes_max {
                    return None;
                }
            }
        }
        if !self.skipped.contains(&db) {
            self.skipped.push(db);
        }
        Some(self.out.len() - from)
    }

    /// Ends the snapshots of the queued collections.
    pub(super) fn end_collections(&mut self, larges: &mut Larges, heap: &mut Heap) {
        for collection in std::mem::take(&mut self.collections) {
            larges.end_snapshot(heap, collection.id);
        }
    }
}

impl Shard {
    /// Starts a point-in-time scan of one partition in all databases, aborting any previous scan.
    /// Records that expire by `clock_ms`, the entry clock, are omitted. The shard may change freely
    /// between steps. O(1).
    pub fn snapshot_begin(&mut self, partition: PartitionId, clock_ms: u64) {
        self.snapshot_abort();
        self.snapshot = Some(Box::new(SnapshotScan::new(partition, clock_ms, false)));
        self.update_scanned_from();
    }

    /// Appends whole items to `out`: first those emitted by commands since the last step, then up
    /// to about `records` records or `bytes` bytes, and at least one if any remain. Returns
    /// [`Step::Restart`] if no scan is in progress.
    pub fn snapshot_step(&mut self, records: usize, bytes: usize, out: &mut Vec<u8>) -> Step {
        let Some(mut scan) = self.snapshot.take() else {
            return Step::Restart;
        };
        if scan.is_invalidated {
            self.update_scanned_from();
            return Step::Restart;
        }
        let step = scan.step(self, records, bytes, out);
        match step {
            Step::More => self.snapshot = Some(scan),
            _ => self.update_scanned_from(),
        }
        step
    }

    /// Makes the scan that has just begun leave out these databases.
    pub fn snapshot_skip(&mut self, dbs: Vec<Db>) {
        if let Some(scan) = &mut self.snapshot {
            scan.skipped = dbs;
        }
    }

    /// Makes the scan that has just begun refer to the cold values in linked segments instead of
    /// reading them.
    pub fn snapshot_set_incremental(&mut self) {
        self.snapshot
            .iter_mut()
            .for_each(|scan| scan.is_incremental = true);
    }

    /// Whether a scan may need this key's value before it changes.
    pub(crate) fn scans_value(&self, db: Db, key: &Key<'_>) -> bool {
        let is_linked = || {
            self.locate(db, key).is_some_and(|(_, handle)| {
                self.residency
                    .placeholder(self.raw_record(handle))
                    .is_some()
            })
        };
        let is_incremental = self.digests.is_empty()
            && self
                .scans_of(key.partition())
                .all(SnapshotScan::is_incremental);
        self.is_scanned(key.partition()) && !(is_incremental && is_linked())
    }

    /// Whether the next step of the scan needs a read from the spill log to complete.
    pub fn snapshot_awaits_disk(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|scan| scan.awaits_disk)
    }

    /// Whether a snapshot or a digest is in progress.
    #[inline]
    pub(crate) fn has_scan(&self) -> bool {
        self.scanned_from != NO_SCAN
    }

    /// Ends the scan, finished or not.
    pub fn snapshot_abort(&mut self) {
        if let Some(mut scan) = self.snapshot.take() {
            scan.end_collections(&mut self.larges, &mut self.heap);
        }
        self.update_scanned_from();
    }

    /// Whether a change in this partition must first call [`Shard::before_write`]. One comparison
    /// while nothing is scanned.
    #[inline]
    pub(super) fn is_scanned(&self, partition: PartitionId) -> bool {
        partition.0 >= self.scanned_from && self.has_scan_of(partition)
    }

    #[cold]
    fn has_scan_of(&self, partition: PartitionId) -> bool {
        !self.digests.is_empty() || self.scans_of(partition).next().is_some()
    }

    fn scans_of(&self, partition: PartitionId) -> impl Iterator<Item = &SnapshotScan> {
        let single = self
            .snapshot
            .as_deref()
            .filter(|_| self.snapshot_partition() == Some(partition));
        single.into_iter().chain(self.cuts.scans_of(partition))
    }

    /// The partition of the snapshot scan.
    pub(super) fn snapshot_partition(&self) -> Option<PartitionId> {
        self.snapshot
            .as_ref()
            .filter(|scan| !scan.is_invalidated)
            .map(|scan| scan.partition)
    }

    pub(super) fn update_scanned_from(&mut self) {
        let partitions = self
            .digests
            .iter()
            .filter_map(DigestScan::first_partition)
            .chain(self.snapshot_partition())
            .chain(self.cuts.first_partition());
        self.scanned_from = partitions.min().map_or(NO_SCAN, |partition| partition.0);
    }

    /// Extra memory held by the current scan.
    pub fn snapshot_bytes(&self) -> usize {
        self.snapshot
            .as_ref()
            .map_or(0, |scan| scan.memory_bytes(&self.larges))
    }

    /// Call before a key in a scanned partition changes, so that its old value is emitted first.
    /// `old` is its record, unless it has none or the value is lost.
    #[cold]
    pub(super) fn before_write(&mut self, db: Db, key: &Key<'_>, old: Option<Handle>) {
        self.digest_before_change(db, key, old);
        self.cuts_before_write(db, key, old);
        let is_concerned = |scan: &mut Box<SnapshotScan>| {
            scan.partition == key.partition() && !scan.is_invalidated
        };
        if let Some(mut scan) = self.snapshot.take_if(is_concerned) {
            scan.before_write(self, db, key, old);
            self.snapshot = Some(scan);
        }
    }

    /// Like [`Shard::before_write`], for a record that is about to be removed.
    #[cold]
    pub(super) fn before_removal(&mut self, db: Db, handle: Handle) {
        let key = self.raw_record(handle).key().to_vec();
        self.before_write(db, &self.key(&key), Some(handle));
    }

    /// Call before databases are flushed or swapped. This invalidates the scan, unless it has
    /// finished all of them or all are empty in its partition.
    pub(super) fn before_replacing_dbs(&mut self, dbs: &[Db]) {
        self.indexing.note_databases(dbs);
        if let Some(headroom) = &mut self.headroom {
            headroom.invalidate();
        }
        self.digest_before_replacing(|_, db| dbs.contains(&db));
        self.cuts_before_replacing(dbs);
        let Some(scan) = &mut self.snapshot else {
            return;
        };
        let is_finished = |db: &Db| {
            (db.0 < scan.db || scan.skipped.contains(db))
                && scan.long.iter().all(|long| long.db != *db)
                && scan.cold.iter().all(|cold| cold.0 != *db)
        };
        // An empty table may have had records when the scan began, but all have been emitted by
        // now.
        let is_empty = |db: &Db| {
            self.dbs[usize::from(db.0)]
                .table(scan.partition)
                .is_none_or(|table| table.len() == 0)
        };
        if !dbs.iter().all(is_finished) && !dbs.iter().all(is_empty) {
            scan.is_invalidated = true;
            scan.changed = BTreeMap::new();
            scan.changed_bytes = 0;
            scan.out = Vec::new();
            scan.long = VecDeque::new();
            scan.cold = VecDeque::new();
            scan.end_collections(&mut self.larges, &mut self.heap);
            self.update_scanned_from();
        }
    }
}

#[cfg(test)]
mod tests;
