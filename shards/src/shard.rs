//! The data that one core owns, and the primitive operations that commands are built from.
//!
//! An operation never fails halfway: memory is freed before a command runs (see
//! [`Shard::make_room`]), so nothing can fail after the first change. No operation reads a clock.
//! `now` is the WAL entry's timestamp, so replay produces the same bytes.
//!
//! Export and import are in `transfer`, expiry in `expire`, scans in `scan`, and the memory limit
//! in `evict`.

use crate::cold::stub::{Stub, charged_bytes};
use crate::cold::{Cold, Deferred, Reader};
use crate::collection::{LargeId, Larges, PackLimits};
use crate::defrag::{Defrag, DefragCounts};
use crate::evict::{AccessTracker, Eviction, History, Membership, Pace, Pool, Victims};
use crate::expire::DeadSlots;
use crate::key::{Db, Key, KeySeed, PartitionId};
use crate::keyspace::{ENTRY_BYTES, Keyspace};
use crate::libraries::Libraries;
use crate::modified_keys::{Fate, ModifiedKeys};
use crate::propagation::Propagation;
use crate::quota::Bounds;
use crate::replay::ReplayBuffers;
use crate::rng::Rng;
use crate::snapshot::{NOT_WALKING, Walk};
use crate::storage::arena::Prefaulter;
use crate::storage::heap::{BufferOffer, Handle, Heap, RECORD_BYTES_MAX};
use crate::storage::record::{self, Record, Shape, earlier};
use crate::storage::table::Place;
use crate::wheel::Wheel;
use wire::slot::Slot;

pub use crate::storage::record::{Deadline, Kind, MalformedRecord};
#[doc(hidden)]
pub use short::HashedKey;

mod invariants;
mod put;
mod short;
mod transfer;

/// What happens to a key's TTL when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Clear the TTL.
    Never,
    /// Keep the existing TTL, if any.
    Keep,
    /// Set a new expiry time. The caller has checked that it is in the future.
    At(Deadline),
}

/// The parameters of a new shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// The seed of the key hash, shared by all cores.
    pub key_seed: KeySeed,
    /// The seed of the shard's RNG, used for sampling, `RANDOMKEY` and probabilistic counters.
    pub chance_seed: u64,
    /// The number of databases.
    pub db_count: u16,
}

/// A borrowed view of a live record.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The key's bytes.
    pub key: &'a [u8],
    /// The value's type. A type that [`Kind`] has no variant for is reported as [`Kind::Stream`].
    pub kind: Kind,
    /// The value's bytes: the packed elements of a small collection, and empty for a large one.
    pub value: &'a [u8],
    /// Whether it is a large collection, whose elements are outside the record.
    pub is_large: bool,
    /// The key's expiry time.
    pub deadline: Option<Deadline>,
    /// When the key disappears. A hash whose fields all have TTLs also disappears when the last one
    /// expires.
    pub ends_at: Option<Deadline>,
    /// Whether it is a hash with field TTLs.
    pub is_timed: bool,
}

impl<'a> Found<'a> {
    #[inline]
    pub(crate) fn new(record: Record<'a>) -> Found<'a> {
        let tag = record.tag();
        let value = if tag.is_large() { &[] } else { record.value() };
        Found {
            key: record.key(),
            kind: tag.kind(),
            value,
            is_large: tag.is_large(),
            deadline: record.deadline(),
            ends_at: record.ends_at(),
            is_timed: tag.is_timed(),
        }
    }

    /// Like [`Found::new`], for a raw record. The value of a stub is empty.
    #[inline]
    pub(crate) fn of_raw(record: Record<'a>) -> Found<'a> {
        let Some(stub) = Stub::of(record) else {
            return Found::new(record);
        };
        let deadline = record.deadline();
        Found {
            key: record.key(),
            kind: stub.tag.kind(),
            value: &[],
            is_large: false,
            deadline,
            ends_at: deadline,
            is_timed: false,
        }
    }

    /// Whether the key, or all of its fields, has expired.
    #[inline]
    pub(crate) fn is_over(&self, now: u64) -> bool {
        self.ends_at.is_some_and(|end| end.0 <= now)
    }
}

/// A record's access data. The variant depends on the eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The time since the last access, for all policies except LFU.
    IdleMs(u64),
    /// Redis' logarithmic access counter, for the LFU policies.
    Frequency(u8),
}

/// A live record's metadata, for `OBJECT`, `MEMORY USAGE` and `DEBUG OBJECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// The memory that deleting the record would free, including its share of the table.
    pub memory_bytes: usize,
    /// The access data used by eviction.
    pub usage: Usage,
}

/// A `SCAN` cursor. It follows hash order, so it survives table resizing. Zero is both the start
/// and the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(pub u64);

/// Counts since the last `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Reads that found a key.
    pub hits: u64,
    /// Reads that found no key.
    pub misses: u64,
    /// Expired keys.
    pub expired: u64,
    /// Expired hash fields, excluding those that expired together with their hash.
    pub expired_fields: u64,
    /// Evicted keys.
    pub evicted: u64,
    /// Deleted large values that are freed incrementally by later ticks.
    pub removed_large: u64,
}

/// A deleted collection up to this length is freed almost immediately, and is not counted in
/// [`Counts::removed_large`].
const AT_ONCE_LEN_MAX: usize = 64;

/// A breakdown of a shard's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Record slots and allocations, including dead ones, and versioned stores.
    pub records: usize,
    /// The part of `records` in dead slots, which new records reuse until the timer wheel drops
    /// their entries.
    pub dead: usize,
    /// Hash table buckets.
    pub buckets: usize,
    /// Hash table directories and search indexes.
    pub directories: usize,
    /// The timing wheel.
    pub wheel: usize,
    /// Resident memory, including unused parts of pages and cached free pages.
    pub resident: usize,
}

impl Memory {
    /// The bytes in use, which the budget limits.
    pub fn used(&self) -> usize {
        self.records.saturating_sub(self.dead) + self.buckets + self.directories + self.wheel
    }
}

/// The data that one core owns exclusively.
pub struct Shard {
    pub(crate) config: ShardConfig,
    pub(crate) heap: Heap,
    pub(crate) wheel: Wheel,
    pub(crate) dbs: Vec<Keyspace>,
    /// Flushed databases that are being freed.
    pub(crate) pending_free: Vec<Keyspace>,
    /// Slots of deleted records whose handles are still in the wheel.
    pub(crate) dead: DeadSlots,
    /// Collections that are not packed in their records.
    pub(crate) larges: Larges,
    pub(crate) pack_limits: PackLimits,
    pub(crate) counts: Counts,
    /// See [`Shard::changes`].
    pub(crate) changes: u64,
    /// How many of `changes` were to system records.
    pub(crate) system_changes: u64,
    /// The node's function libraries, if this shard stores them.
    pub(crate) libraries: Libraries,
    pub(crate) system_records: crate::system::Records,
    pub(crate) partitions: crate::partitions::Partitions,
    pub(crate) store_host: crate::stores::StoreHost,
    /// No snapshot or digest is scanning a lower partition. Every change compares its own with it.
    pub(crate) scanned_from: u16,
    pub(crate) walk: Option<Box<Walk>>,
    pub(crate) digests: Vec<crate::snapshot::digest::DigestScan>,
    /// Evicted keys; see [`Shard::drain_victims`].
    pub(crate) victims: Victims,
    pub(crate) expired: Victims,
    /// See [`Shard::drain_expired_fields`].
    pub(crate) expired_fields: Victims,
    pub(crate) touches_noted: bool,
    /// Whether `touches_noted`, `indexing` or the capture of `change_index` is on, so that a write
    /// checks one flag.
    pub(crate) is_observed: bool,
    pub(crate) indexing: crate::indexing::Indexing,
    pub(crate) change_index: crate::change_index::ChangeIndex,
    pub(crate) made_noted: bool,
    pub(crate) missed_noted: bool,
    pub(crate) touched: ModifiedKeys,
    pub(crate) replay_buffers: ReplayBuffers,
    pub(crate) propagation: Propagation,
    pub(crate) rng: Rng,
    pub(crate) eviction: Eviction,
    pub(crate) access: AccessTracker,
    pub(crate) history: History,
    pub(crate) pace: Pace,
    /// See [`Shard::offer_buffer`].
    offer: Option<BufferOffer>,
    /// See [`Shard::set_no_touch`].
    no_touch: bool,
    /// See [`Shard::keep_expired`].
    pub(crate) keeps_expired: bool,
    /// See [`Shard::set_passive`].
    pub(crate) is_passive: bool,
    /// The memory limit, if any.
    pub(crate) budget_bytes: Option<usize>,
    /// Set if the limit is shared. `budget_bytes` is then the usage at which to consult the ledger
    /// again.
    pub(crate) membership: Option<Box<Membership>>,
    /// Set if large writes are admitted by their size.
    pub(crate) headroom: Option<Box<crate::headroom::Headroom>>,
    pub(crate) defrag: Defrag,
    /// Per-database quotas.
    pub(crate) bounds: Bounds,
    pub(crate) pool: Pool,
    /// Set if the shard has a spill log.
    pub(crate) cold: Option<Box<Cold>>,
}

impl Shard {
    /// An empty shard. Reserves addresses, but no memory.
    pub fn new(config: ShardConfig) -> Shard {
        Shard {
            heap: Heap::new(),
            wheel: Wheel::new(),
            dbs: (0..config.db_count).map(|_| Keyspace::default()).collect(),
            pending_free: Vec::new(),
            dead: DeadSlots::default(),
            larges: Larges::default(),
            pack_limits: PackLimits::default(),
            counts: Counts::default(),
            changes: 0,
            system_changes: 0,
            libraries: Libraries::default(),
            system_records: Default::default(),
            partitions: Default::default(),
            store_host: Default::default(),
            scanned_from: NOT_WALKING,
            walk: None,
            digests: Vec::new(),
            victims: Victims::default(),
            expired: Victims::default(),
            expired_fields: Victims::default(),
            touches_noted: false,
            is_observed: false,
            indexing: Default::default(),
            change_index: Default::default(),
            made_noted: false,
            missed_noted: false,
            touched: ModifiedKeys::default(),
            replay_buffers: ReplayBuffers::default(),
            propagation: Propagation::default(),
            rng: Rng::new(config.chance_seed),
            eviction: Eviction::default(),
            access: AccessTracker::default(),
            history: History::default(),
            pace: Pace::default(),
            offer: None,
            no_touch: false,
            keeps_expired: false,
            is_passive: false,
            budget_bytes: None,
            membership: None,
            headroom: None,
            defrag: Defrag::default(),
            bounds: Bounds::default(),
            pool: Pool::default(),
            cold: None,
            config,
        }
    }

    /// The handle that prefaults the memory this shard will use next; see
    /// [`Prefaulter::prepare_next`].
    pub fn ground(&self) -> Prefaulter {
        self.heap.prefaulter()
    }

    /// Hashes a key with this process' seed.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(bytes, &self.config.key_seed)
    }

    /// First prefetch stage before a batch runs: prefetches the key's bucket. Takes the parts of a
    /// [`Key`], because batching callers often keep only those.
    #[inline]
    pub fn prefetch_bucket(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self
            .dbs
            .get(usize::from(db.0))
            .and_then(|keyspace| keyspace.table(PartitionId::of(slot)))
        {
            table.prefetch(hash);
        }
    }

    /// Second stage, a few keys later: prefetches the records that match the key's hash.
    #[inline]
    pub fn prefetch_record(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self
            .dbs
            .get(usize::from(db.0))
            .and_then(|keyspace| keyspace.table(PartitionId::of(slot)))
        {
            table.prefetch_records(hash, &self.heap);
        }
    }

    /// Reads a key for a client: counts a hit or a miss and updates the access data. An expired key
    /// is removed and never returned.
    #[inline]
    pub fn read(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.read_record(db, key, now)
            .map(|(_, record)| Found::new(record))
    }

    /// Like [`Shard::read`], for metadata commands: counts a hit or a miss, but leaves the access
    /// data unchanged. A cold value is not read, and appears empty.
    pub(crate) fn look(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.count_lookup(db, key, now)
            .map(|(_, handle, _)| Found::of_raw(self.raw_record(handle)))
    }

    /// Like [`Shard::read`], but returns the record's handle.
    #[inline]
    pub(crate) fn read_handle(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        self.read_record(db, key, now).map(|(handle, _)| handle)
    }

    /// Like [`Shard::read`], but returns the record undecoded.
    #[inline(always)]
    pub(crate) fn read_record(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<(Handle, Record<'_>)> {
        self.read_or_defer(db, key, now, false).unwrap_or(None)
    }

    /// Like [`Shard::read_record`]. With `may_defer`, a value that has yet to be read from the disk
    /// is only prefetched.
    #[inline(always)]
    pub(crate) fn read_or_defer(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        may_defer: bool,
    ) -> Result<Option<(Handle, Record<'_>)>, Deferred> {
        let Some((place, handle, (access, is_stub))) = self.count_lookup(db, key, now) else {
            return Ok(None);
        };
        if is_stub {
            return self.read_cold(db, key, (place, handle), now, may_defer);
        }
        if !self.no_touch {
            self.update_access(handle, access, now);
        }
        Ok(Some((handle, self.raw_record(handle))))
    }

    #[cold]
    fn read_cold(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: (Place, Handle),
        now: u64,
        may_defer: bool,
    ) -> Result<Option<(Handle, Record<'_>)>, Deferred> {
        if may_defer && !self.prefetch_stub(self.raw_record(found.1), Reader::Request) {
            self.counts.hits -= 1;
            return Err(Deferred);
        }
        self.limit_cold_copies_before(found.1);
        if self.evict_if_unreadable(db, key.partition(), found.1, now) {
            self.counts.hits -= 1;
            self.note_miss(db, key);
            return Ok(None);
        }
        if !self.no_touch {
            self.mark_used(found.1, now);
        }
        let handle = self.note_cold_read(db, key.partition(), found);
        Ok(Some((handle, self.record(handle))))
    }

    /// Counts a hit or a miss. Also returns the live record's access bits, and whether it is a
    /// stub.
    #[inline(always)]
    fn count_lookup(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<(Place, Handle, (u32, bool))> {
        let Some((place, handle)) = self.locate_inlined(db, key) else {
            self.note_miss(db, key);
            return None;
        };
        let record = self.raw_record(handle);
        if record.is_over(now) {
            self.miss_expired(db, key, place, handle);
            return None;
        }
        let head = (record.access(), record.is_stub());
        self.counts.hits += 1;
        Some((place, handle, head))
    }

    #[cold]
    fn miss_expired(&mut self, db: Db, key: &Key<'_>, place: Place, handle: Handle) {
        if !self.keeps_expired {
            self.expire_at(db, key.partition(), place, handle);
        }
        self.note_miss(db, key);
    }

    #[inline]
    fn note_miss(&mut self, db: Db, key: &Key<'_>) {
        self.counts.misses += 1;
        if self.missed_noted {
            self.touch_key(db, key.bytes, Fate::Missed);
        }
    }

    /// Sets whether reads and writes leave access data unchanged, for `CLIENT NO-TOUCH`. New keys
    /// and [`Shard::touch`] still update it.
    pub fn set_no_touch(&mut self, on: bool) {
        self.no_touch = on;
    }

    /// Looks up a key without side effects, for conditions and `OBJECT`.
    #[inline]
    pub fn peek(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| Found::new(self.record(handle)))
    }

    /// Like [`Shard::peek`], but a cold value is not read, and appears empty.
    #[doc(hidden)]
    #[inline]
    pub fn peek_metadata(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| Found::of_raw(self.raw_record(handle)))
    }

    /// A counter that increases with every client-visible change, so a command must be logged
    /// exactly if it advanced the counter. It ignores expiry, which follows from the clock;
    /// eviction, which is reported separately (see [`Shard::note_victims`]); and access data.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Resizes the value to `value_bytes`, zero-filling new bytes, and returns it for writing.
    /// Creates a string if the key is absent, and keeps the TTL. Growth is amortized, so `APPEND`
    /// in a loop is linear.
    ///
    /// The caller must have checked the type.
    pub fn resize(&mut self, db: Db, key: &Key<'_>, value_bytes: usize, now: u64) -> &mut [u8] {
        if self.locate_live(db, key, now).is_none() {
            self.put(db, key, Kind::String, b"", Expiry::Never, now);
            // Creating and resizing count as one change.
            self.changes -= 1;
        }
        let (place, old) = self.locate(db, key).expect("the key was just stored");
        let old = self.make_resident(db, key.partition(), (place, old));
        self.resize_at(db, key, (place, old), value_bytes, now).1
    }

    /// Like [`Shard::resize`], for a live record of any type that has already been looked up. Also
    /// returns the record's handle, which may have changed. Its position in the table does not. The
    /// value must be [resident](Shard::make_resident).
    pub(crate) fn resize_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: (Place, Handle),
        value_bytes: usize,
        now: u64,
    ) -> (Handle, &mut [u8]) {
        let (place, old) = found;
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.before_write(db, key, Some(old));
        }
        if !self.no_touch {
            self.mark_used(old, now);
        }
        let record = self.raw_record(old);
        assert!(!record.is_stub(), "a cold value cannot change in place");
        let (shape, deadline) = (record.shape(), record.deadline());
        let bytes = Shape {
            value_bytes,
            ..shape
        }
        .bytes();
        let (capacity, is_large) = (self.heap.capacity(old), self.heap.is_large(old));
        let is_wasteful = capacity > 2 * bytes.max(RECORD_BYTES_MAX / 16);
        let mut handle = old;
        if !shape.keeps_layout(value_bytes)
            || (!is_large && (bytes > capacity || is_wasteful))
            || (is_large && bytes <= RECORD_BYTES_MAX)
        {
            handle = self.heap.take(capacity_for(bytes, shape.bytes()));
            let (source, target) = self.heap.bytes_pair(old, handle);
            let record = Record::trusted(source);
            let start = record::write_front(
                target,
                record.tag(),
                record.access(),
                deadline,
                record.key(),
                value_bytes,
            );
            let kept = value_bytes.min(shape.value_bytes);
            target[start..start + kept].copy_from_slice(&record.value()[..kept]);
            self.replace(db, key.partition(), place, old, handle, now);
        } else if bytes > capacity || is_wasteful {
            let before = self.heap.bytes_of(handle);
            self.heap
                .resize_large(handle, capacity_for(bytes, shape.bytes()));
            self.dbs[usize::from(db.0)].note_bytes(before, self.heap.bytes_of(handle));
        }
        let value = record::set_value_bytes(self.heap.bytes_mut(handle), value_bytes);
        if let Some(new) = value.get_mut(shape.value_bytes..) {
            new.fill(0);
        }
        (handle, value)
    }

    /// The value of a record for writing, after [`Shard::before_change`].
    pub(crate) fn value_mut(&mut self, handle: Handle) -> &mut [u8] {
        assert!(
            !self.raw_record(handle).is_stub(),
            "a cold value cannot change in place"
        );
        let value_bytes = self.raw_record(handle).shape().value_bytes;
        record::set_value_bytes(self.heap.bytes_mut(handle), value_bytes)
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        // Another region or a sink may hold a key that is missing here.
        if self.change_index.is_capturing {
            self.change_index.capture(db, key.bytes);
        }
        let Some((place, handle)) = self.locate(db, key) else {
            return false;
        };
        if self.raw_record(handle).is_over(now) {
            self.expire_at(db, key.partition(), place, handle);
            return false;
        }
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Removed);
        self.remove_at(db, key.partition(), place, handle);
        true
    }

    /// Sets or clears a live key's expiry time. Returns whether the key exists.
    pub fn set_deadline(
        &mut self,
        db: Db,
        key: &Key<'_>,
        deadline: Option<Deadline>,
        now: u64,
    ) -> bool {
        let Some((place, old)) = self.locate_live(db, key, now) else {
            return false;
        };
        let deadline = deadline.map(Deadline::clamped);
        let record = self.raw_record(old);
        let (old_deadline, old_first_expiry, armed) =
            (record.deadline(), record.first_expiry(), record.is_armed());
        let wake = earlier(deadline, record.field_ends().and_then(|ends| ends.first));
        if old_deadline == deadline {
            return true;
        }
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.before_write(db, key, Some(old));
        }
        self.drop_cold_copy(old);
        let bytes = Shape::new(
            key.bytes.len(),
            self.raw_record(old).shape().value_bytes,
            deadline,
        )
        .bytes();
        self.dbs[usize::from(db.0)].note_deadline(old_deadline, deadline);
        if let (Some(before), Some(later)) = (old_deadline, deadline)
            && before.is_wide() == later.is_wide()
            && may_stay_armed(armed, old_first_expiry, wake)
        {
            record::set_deadline(self.heap.bytes_mut(old), later);
            return true;
        }
        let (new, is_armed) = self.take_slot(bytes, wake, now);
        let (source, target) = self.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        record::write(
            target,
            record.tag(),
            record.access(),
            deadline,
            record.key(),
            record.value(),
        );
        record::set_armed(target, is_armed);
        self.replace(db, key.partition(), place, old, new, now);
        true
    }

    /// Updates a key's access data, for `TOUCH`. Returns whether the key exists.
    pub fn touch(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        let Some((_, handle)) = self.locate_live(db, key, now) else {
            return false;
        };
        self.mark_used(handle, now);
        true
    }

    /// A key's metadata, without side effects. `None` if the key does not exist.
    pub fn inspect(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Inspected> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let record = self.raw_record(handle);
        let usage = self.access.usage(record.access(), now);
        let timer_bytes = if record.is_armed() {
            size_of::<u32>()
        } else {
            0
        };
        let large_bytes = if record.tag().is_large() {
            self.larges.get(LargeId::of(record)).bytes(&self.heap)
        } else {
            0
        };
        Some(Inspected {
            memory_bytes: charged_bytes(record, self.heap.bytes_of(handle))
                + ENTRY_BYTES
                + timer_bytes
                + large_bytes,
            usage,
        })
    }

    /// Sets a live key's access data, for `RESTORE`. Ignored if the policy uses the other variant.
    /// Returns whether the key exists.
    pub fn set_usage(&mut self, db: Db, key: &Key<'_>, usage: Usage, now: u64) -> bool {
        let Some((_, handle)) = self.locate_live(db, key, now) else {
            return false;
        };
        if let Some(access) = self.access.access_for(usage, now) {
            record::set_access(self.heap.head_mut(handle), access);
        }
        true
    }

    /// The number of keys in a database. As in Redis, it includes expired keys that have not been
    /// removed.
    pub fn len(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].len()
    }

    /// The number of keys with a TTL in a database.
    pub fn len_with_deadline(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].timed()
    }

    /// The number of hashes with field TTLs in a database.
    pub fn len_with_field_deadlines(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].hashes_timed()
    }

    /// The mean remaining TTL of a database's keys, for `INFO keyspace`. Zero if no key has one.
    pub fn ttl_ms_mean(&self, db: Db, now: u64) -> u64 {
        self.dbs[usize::from(db.0)]
            .deadline_mean()
            .map_or(0, |mean| mean.saturating_sub(now))
    }

    /// The number of databases.
    pub fn db_count(&self) -> u16 {
        self.config.db_count
    }

    /// Empties a database. Returns immediately; later ticks free the memory.
    pub fn clear(&mut self, db: Db) {
        self.changes += 1;
        self.touch_database(db);
        self.before_replacing_dbs(&[db]);
        self.larges.swap_dbs(db, None);
        let cleared = std::mem::take(&mut self.dbs[usize::from(db.0)]);
        if cleared.has_tables() {
            self.pending_free.push(cleared);
        }
    }

    /// Exchanges two databases' contents.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.changes += 1;
        self.touch_database(a);
        self.touch_database(b);
        self.before_replacing_dbs(&[a, b]);
        self.larges.swap_dbs(a, Some(b));
        self.dbs.swap(usize::from(a.0), usize::from(b.0));
    }

    /// Sets the access bits of an existing key.
    pub(crate) fn set_access(&mut self, db: Db, key: &Key<'_>, access: u32) {
        let (_, handle) = self.locate(db, key).expect("the key was just stored");
        record::set_access(self.heap.head_mut(handle), access);
    }

    /// A breakdown of this shard's memory.
    pub fn memory(&self) -> Memory {
        Memory {
            records: self.heap.bytes_records() + self.stores().resident_bytes(),
            dead: self.dead.bytes,
            buckets: self.heap.bytes_blocks(),
            directories: self.heap.bytes_directories() - self.stores().resident_bytes(),
            wheel: self.wheel.bytes_used(),
            resident: self.heap.bytes_resident() + self.wheel.bytes(),
        }
    }

    /// The bytes in use, which the budget limits.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.heap.bytes_records() - self.dead.bytes
            + self.heap.bytes_blocks()
            + self.heap.bytes_directories()
            + self.wheel.bytes_used()
    }

    /// The statistics counters.
    #[inline]
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset_counts(&mut self) {
        self.counts = Counts::default();
        self.defrag.counts = DefragCounts::default();
    }

    /// A record with its value, which is read from the disk if it is cold.
    #[inline(always)]
    pub(crate) fn record(&self, handle: Handle) -> Record<'_> {
        let record = self.raw_record(handle);
        if record.is_stub() {
            self.resolve(record)
        } else {
            record
        }
    }

    /// A record as it is in memory, which may be a [stub](crate::cold::stub).
    #[inline]
    pub(crate) fn raw_record(&self, handle: Handle) -> Record<'_> {
        Record::trusted(self.heap.bytes(handle))
    }

    #[inline]
    pub(crate) fn locate(&self, db: Db, key: &Key<'_>) -> Option<(Place, Handle)> {
        self.locate_inlined(db, key)
    }

    /// [`Shard::locate`] for the hottest callers.
    #[inline(always)]
    fn locate_inlined(&self, db: Db, key: &Key<'_>) -> Option<(Place, Handle)> {
        let table = self.dbs[usize::from(db.0)].table(key.partition())?;
        table.find(
            key.hash,
            #[inline(always)]
            |handle| self.raw_record(handle).has_key(key.bytes),
        )
    }

    /// A live key's table position, valid until the table changes, and its handle.
    #[inline]
    pub(crate) fn locate_live(&self, db: Db, key: &Key<'_>, now: u64) -> Option<(Place, Handle)> {
        let (place, handle) = self.locate(db, key)?;
        if self.raw_record(handle).is_over(now) {
            None
        } else {
            Some((place, handle))
        }
    }

    #[inline]
    fn mark_used(&mut self, handle: Handle, now: u64) {
        self.update_access(handle, self.raw_record(handle).access(), now);
    }

    #[inline(always)]
    fn update_access(&mut self, handle: Handle, access: u32, now: u64) {
        let used = self.access.used(access, now, &mut self.rng);
        // Reads of a hot key mostly leave the access bits unchanged. Skipping the write keeps the
        // cache line clean.
        if used != access {
            record::set_access(self.heap.head_mut(handle), used);
        }
    }

    /// Points the table entry at `new`, arms it, and releases `old`.
    pub(crate) fn replace(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        old: Handle,
        new: Handle,
        now: u64,
    ) {
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.replace(partition, place, new);
        keyspace.note_bytes(self.heap.bytes_of(old), self.heap.bytes_of(new));
        self.arm(new, now);
        self.release(old);
    }

    /// Removes a record, which invalidates its handle.
    #[inline]
    pub(crate) fn remove_at(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        handle: Handle,
    ) {
        if self.is_scanned(partition) {
            self.before_removal(db, handle);
        }
        self.free_outside_record(Some(db), handle);
        self.unlink_at(db, partition, place, handle);
    }

    /// Like [`Shard::remove_at`], but does not free the record's large collection, which already
    /// has another owner.
    #[inline(always)]
    fn unlink_at(&mut self, db: Db, partition: PartitionId, place: Place, handle: Handle) {
        self.unindex(db, handle);
        let record = self.raw_record(handle);
        let (deadline, had_field_deadlines) = (record.deadline(), record.has_field_deadlines());
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.note_deadline(deadline, None);
        keyspace.note_field_deadlines(had_field_deadlines, false);
        keyspace.remove(&mut self.heap, partition, place, handle);
        self.release(handle);
    }

    /// The record of a live key.
    pub(crate) fn live_record(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Record<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| self.record(handle))
    }

    /// Like [`Shard::live_record`], but it may be a stub.
    pub(crate) fn live_raw_record(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Record<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| self.raw_record(handle))
    }

    /// Call before a key's value changes in place, so that a snapshot or digest in progress gets
    /// the old value.
    #[inline]
    pub(crate) fn before_change(&mut self, db: Db, key: &Key<'_>) {
        if self.is_scanned(key.partition()) {
            let old = self.locate(db, key).map(|(_, handle)| handle);
            self.before_write(db, key, old);
        }
    }

    /// Reports that a live key's value was changed in place.
    pub(crate) fn note_change(&mut self, db: Db, key: &Key<'_>, now: u64) {
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if !self.no_touch
            && let Some((_, handle)) = self.locate_live(db, key, now)
        {
            self.mark_used(handle, now);
        }
    }

    /// Like [`Shard::note_change`], for a record that has already been looked up.
    #[inline]
    pub(crate) fn note_change_at(
        &mut self,
        db: Db,
        key: &Key<'_>,
        handle: Handle,
        fate: Fate,
        now: u64,
    ) {
        self.changes += 1;
        self.touch_key(db, key.bytes, fate);
        if !self.no_touch {
            self.mark_used(handle, now);
        }
    }

    /// The number of deleted large values whose memory has not been freed yet.
    pub fn removed_large_now(&self) -> usize {
        self.larges.removed_len()
    }

    /// Frees a record's cold value, or schedules its large collection to be freed. `db` is `None`
    /// if the database was flushed.
    #[inline(always)]
    pub(crate) fn free_outside_record(&mut self, db: Option<Db>, handle: Handle) {
        let record = self.raw_record(handle);
        if record.tag().is_large() {
            let id = LargeId::of(record);
            self.counts.removed_large += u64::from(self.larges.get(id).len() > AT_ONCE_LEN_MAX);
            self.larges.free_later(id);
        } else if record.is_stub() {
            self.release_value(db, handle);
        }
    }
}

/// Whether a record's existing wheel entry is still usable, which requires that it fires no later
/// than the new expiry time. The scheduled time is unknown, but is never later than any expiry time
/// the record has had since it was armed.
#[inline]
pub(crate) fn may_stay_armed(armed: bool, old: Option<Deadline>, new: Option<Deadline>) -> bool {
    !armed || new.is_none_or(|new| old.is_some_and(|old| new >= old))
}

/// The capacity for a record that grows to `bytes`. A large record gets a quarter extra, unless it
/// at least doubles, which is rarely the start of repeated growth.
fn capacity_for(bytes: usize, bytes_before: usize) -> usize {
    if bytes > RECORD_BYTES_MAX && bytes > bytes_before && bytes < bytes_before * 2 {
        bytes + bytes / 4
    } else {
        bytes
    }
}

#[cfg(test)]
mod tests;
