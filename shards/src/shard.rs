//! Everything one core owns, and the few verbs that commands are written in.
//!
//! A verb never fails half-way: room is made before a command runs (see [`Shard::make_room`]), so that after the first
//! change nothing can go wrong. No verb reads a clock: `now` is the entry's clock, and so replay gives the same bytes.
//!
//! Records go to other places in `carry`. Time and removal are in `expire`, walks over many records in `scan`, the memory limit in `evict`.

use crate::collection::{LargeId, Larges, PackLimits};
use crate::defrag::{Defrag, DefragCounts};
use crate::evict::{self, Eviction, Lfu, Membership, Pool, Victims};
use crate::key::{Db, Key, KeySeed, PartitionId};
use crate::keyspace::{ENTRY_BYTES, Keyspace};
use crate::libraries::Libraries;
use crate::modified_keys::{Fate, ModifiedKeys};
use crate::propagation::Propagation;
use crate::quota::Bounds;
use crate::replay::Replaying;
use crate::rng::Rng;
use crate::slot::Slot;
use crate::snapshot::{NOT_WALKING, Walk};
use crate::storage::arena::Prefaulter;
use crate::storage::heap::{Handle, Heap, RECORD_BYTES_MAX};
use crate::storage::record::{self, FIELD_ENDS_BYTES, FieldEnds, Record, Shape, Tag, earlier};
use crate::storage::table::Place;
use crate::wheel::Wheel;

pub use crate::storage::record::{Deadline, Kind, MalformedRecord};

mod invariants;
mod transfer;

/// What to do with a key's deadline when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key lives until it is removed.
    Never,
    /// The deadline it had, if any.
    Keep,
    /// A new deadline. The caller has checked that it lies ahead.
    At(Deadline),
}

/// What a shard is made with.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// Of the key hash; the same on every core.
    pub key_seed: KeySeed,
    /// For everything random this shard does: sampling, `RANDOMKEY`, probabilistic counters.
    pub chance_seed: u64,
    /// How many numbered databases there are.
    pub db_count: u16,
}

/// A live record, seen in place.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The key's bytes.
    pub key: &'a [u8],
    /// What the value is.
    pub kind: Kind,
    /// The value's bytes; of a collection, its packed elements, and nothing of a large one.
    pub value: &'a [u8],
    /// It is a large collection, whose elements are not in its record.
    pub is_large: bool,
    /// When it stops existing.
    pub deadline: Option<Deadline>,
    /// When nothing of it is left: a hash also ends with the last of its fields, if all of them have deadlines.
    pub ends_at: Option<Deadline>,
    /// It is a hash some of whose fields have deadlines.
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

    /// Whether nothing of it is left.
    #[inline]
    pub(crate) fn is_over(&self, now: u64) -> bool {
        self.ends_at.is_some_and(|end| end.0 <= now)
    }
}

/// What eviction remembers of a record's use. Which of the two depends on the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Time since it was last used. For every policy that does not count.
    IdleMs(u64),
    /// Redis' logarithmic counter of uses. For the LFU policies.
    Frequency(u8),
}

/// A live record seen from outside, for `OBJECT`, `MEMORY USAGE` and `DEBUG OBJECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// All memory that goes when the record goes, its share of the table included.
    pub memory_bytes: usize,
    /// What eviction remembers.
    pub usage: Usage,
}

/// A position of `SCAN`, in hash order and so independent of how the table grows. Zero starts and zero ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(pub u64);

/// Counts since the last `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Reads that found something.
    pub hits: u64,
    /// Reads that found nothing.
    pub misses: u64,
    /// Keys removed because their time had come.
    pub expired: u64,
    /// Fields of hashes removed because their time had come, those left out that went with their hash.
    pub expired_fields: u64,
    /// Keys removed to make room.
    pub evicted: u64,
    /// Large values that were removed and are taken apart in slices by later ticks.
    pub removed_large: u64,
}

/// A removed collection of so many elements is gone as good as at once.
const AT_ONCE_LEN_MAX: usize = 64;

/// Where a shard's memory is, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Slots and allocations of records, dead ones included, and versioned stores.
    pub records: usize,
    /// Of those, slots that wait for the wheel to forget them.
    pub dead: usize,
    /// Buckets of tables.
    pub buckets: usize,
    /// Directories of tables, and search indexes.
    pub directories: usize,
    /// The timing wheel.
    pub wheel: usize,
    /// All of it as the operating system sees it: holes in pages and pages kept warm included.
    pub resident: usize,
}

impl Memory {
    /// Bytes that hold something: what the budget limits.
    pub fn used(&self) -> usize {
        self.records + self.buckets + self.directories + self.wheel
    }
}

/// Everything one core owns. Belongs to that core alone.
pub struct Shard {
    pub(crate) config: ShardConfig,
    pub(crate) heap: Heap,
    pub(crate) wheel: Wheel,
    pub(crate) dbs: Vec<Keyspace>,
    /// Databases that were cleared and are being taken apart.
    pub(crate) doomed: Vec<Keyspace>,
    /// Slots of records that are gone while the wheel holds their handle, and their bytes.
    pub(crate) dead: Dead,
    /// Collections that are not packed in their records.
    pub(crate) larges: Larges,
    pub(crate) pack_limits: PackLimits,
    pub(crate) counts: Counts,
    /// How often anything changed that a log must know of; see [`Shard::changes`].
    pub(crate) changes: u64,
    /// How many of `changes` were to system records.
    pub(crate) system_changes: u64,
    /// The node's, if it is this shard that keeps them.
    pub(crate) libraries: Libraries,
    pub(crate) system_records: crate::system::Records,
    pub(crate) partitions: crate::partitions::Partitions,
    pub(crate) store_host: crate::stores::StoreHost,
    /// No snapshot or digest is scanning a lower partition. Every change compares its own with it.
    pub(crate) scanned_from: u16,
    pub(crate) walk: Option<Box<Walk>>,
    pub(crate) digests: Vec<crate::snapshot::digest::DigestScan>,
    /// What has come of a long record that is being loaded.
    pub(crate) victims: Victims,
    pub(crate) expired: Victims,
    /// Fields, see [`Shard::drain_expired_fields`].
    pub(crate) expired_fields: Victims,
    pub(crate) touches_noted: bool,
    /// Whether `touches_noted` or `indexing` is on, so that a write checks one flag.
    pub(crate) is_observed: bool,
    pub(crate) indexing: crate::indexing::Indexing,
    pub(crate) made_noted: bool,
    pub(crate) missed_noted: bool,
    pub(crate) touched: ModifiedKeys,
    pub(crate) replaying: Replaying,
    pub(crate) retold: Propagation,
    pub(crate) chance: Rng,
    pub(crate) eviction: Eviction,
    pub(crate) lfu: Lfu,
    /// See [`Shard::set_no_touch`].
    no_touch: bool,
    /// See [`Shard::keep_expired`].
    pub(crate) keeps_expired: bool,
    /// See [`Shard::set_passive`].
    pub(crate) is_passive: bool,
    /// Bytes that may be used, if there is a limit.
    pub(crate) budget_bytes: Option<usize>,
    /// Set if the limit is shared. `budget_bytes` is then the usage at which to consult the ledger again.
    pub(crate) membership: Option<Box<Membership>>,
    pub(crate) defrag: Defrag,
    /// What single databases may hold; none if all may hold everything.
    pub(crate) bounds: Bounds,
    pub(crate) pool: Pool,
}

/// Handles that only the wheel still knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dead {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Shard {
    /// An empty shard. Reserves addresses, but no memory.
    pub fn new(config: ShardConfig) -> Shard {
        Shard {
            heap: Heap::new(),
            wheel: Wheel::new(),
            dbs: (0..config.db_count).map(|_| Keyspace::default()).collect(),
            doomed: Vec::new(),
            dead: Dead::default(),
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
            made_noted: false,
            missed_noted: false,
            touched: ModifiedKeys::default(),
            replaying: Replaying::default(),
            retold: Propagation::default(),
            chance: Rng::new(config.chance_seed),
            eviction: Eviction::default(),
            lfu: Lfu::default(),
            no_touch: false,
            keeps_expired: false,
            is_passive: false,
            budget_bytes: None,
            membership: None,
            defrag: Defrag::default(),
            bounds: Bounds::default(),
            pool: Pool::default(),
            config,
        }
    }

    /// The memory this shard will use next; see [`Prefaulter::keep`].
    pub fn ground(&self) -> Prefaulter {
        self.heap.ground()
    }

    /// Hashes a key with this process' seed.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(bytes, &self.config.key_seed)
    }

    /// First of two steps before a batch runs: asks for the cache line where the table would have this key. Takes what
    /// a [`Key`] is made of, because whoever batches has often kept no more.
    #[inline]
    pub fn prefetch_bucket(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self.dbs.get(usize::from(db.0)).and_then(|keyspace| keyspace.table(PartitionId::of(slot))) {
            table.prefetch(hash);
        }
    }

    /// Second step, a few keys later: asks for the lines of the record that seems to be this key's.
    #[inline]
    pub fn prefetch_record(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self.dbs.get(usize::from(db.0)).and_then(|keyspace| keyspace.table(PartitionId::of(slot))) {
            table.prefetch_records(hash, &self.heap);
        }
    }

    /// Reads for a client: counts a hit or a miss and marks the record as used. Nothing past its deadline is ever found;
    /// it is removed instead.
    #[inline]
    pub fn read(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        let handle = self.read_handle(db, key, now)?;
        Some(Found::new(self.record(handle)))
    }

    /// Looks for a client that asks about a key, not for its value: counts a hit or a miss, and leaves it as it was how recently the key was
    /// used.
    pub(crate) fn look(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        let no_touch = std::mem::replace(&mut self.no_touch, true);
        let handle = self.read_handle(db, key, now);
        self.no_touch = no_touch;
        handle.map(|handle| Found::new(self.record(handle)))
    }

    /// [`Shard::read`], for those who want more than is told of what is found.
    #[inline]
    pub(crate) fn read_handle(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        let Some((place, handle)) = self.locate(db, key) else {
            self.note_miss(db, key);
            return None;
        };
        if self.record(handle).is_over(now) {
            if !self.keeps_expired {
                self.expire_at(db, key.partition(), place, handle);
            }
            self.note_miss(db, key);
            return None;
        }
        self.counts.hits += 1;
        if !self.no_touch {
            self.mark_used(handle, now);
        }
        Some(handle)
    }

    #[inline]
    fn note_miss(&mut self, db: Db, key: &Key<'_>) {
        self.counts.misses += 1;
        if self.missed_noted {
            self.touch_key(db, key.bytes, Fate::Missed);
        }
    }

    /// Whether reads and writes leave it as it was how recently or how often a key was used, for `CLIENT NO-TOUCH`. What is
    /// new counts as used all the same, and so does what [`Shard::touch`] is asked to mark.
    pub fn set_no_touch(&mut self, on: bool) {
        self.no_touch = on;
    }

    /// Looks without a trace: for conditions, `OBJECT`.
    #[inline]
    pub fn peek(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.locate_live(db, key, now).map(|(_, handle)| Found::new(self.record(handle)))
    }

    /// A number that grows whenever a verb changes what a client could read later: so a command is worth a log entry exactly
    /// if it moved meanwhile. Expiry does not move it, because it follows from the clock, nor does eviction, which tells of
    /// its victims (see [`Shard::note_victims`]), nor what is only remembered of a record's use.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Puts a value, replacing whatever was there.
    #[inline]
    pub fn put(&mut self, db: Db, key: &Key<'_>, kind: Kind, value: &[u8], expiry: Expiry, now: u64) {
        self.put_tagged(db, key, Tag::of(kind), value, expiry, now);
    }

    /// The same for a large collection, whose value is its number. What was there is let go, large collections included.
    pub(crate) fn put_tagged(&mut self, db: Db, key: &Key<'_>, tag: Tag, value: &[u8], expiry: Expiry, now: u64) {
        self.changes += 1;
        let located = self.locate(db, key);
        if self.is_scanned(key.partition()) {
            self.leave_before(db, key, located.map(|(_, handle)| handle));
        }
        let old = located.map(|(_, handle)| self.record(handle)).filter(|record| !record.is_over(now));
        let deadline = match expiry {
            Expiry::Never => None,
            Expiry::Keep => old.and_then(Record::deadline),
            Expiry::At(deadline) => Some(deadline.kept()),
        };
        let old_access = old.map(Record::access);
        let access = match old_access {
            Some(access) if self.no_touch => access,
            Some(access) => self.eviction.access_used(access, now, self.lfu, &mut self.chance),
            None => self.eviction.access_new(now),
        };
        if old_access.is_none()
            && let Some((_, handle)) = located
        {
            self.touch_key(db, key.bytes, Shard::fate_of(self.record(handle)));
        }
        if old_access.is_none() && self.made_noted {
            self.touch_key(db, key.bytes, Fate::Made);
        }
        self.touch_key(db, key.bytes, Fate::Written);
        let bytes = Shape::new(key.bytes.len(), value.len(), deadline).bytes();
        let field_end = if tag.is_timed() { FieldEnds::take(value).and_then(|(ends, _)| ends.first) } else { None };
        if tag.is_large() {
            self.larges.settle(LargeId::of_value(value), Some(db));
        }
        let Some((place, handle)) = located else {
            let handle = self.heap.take(bytes);
            record::write(self.heap.bytes_mut(handle), tag, access, deadline, key.bytes, value);
            let keyspace = &mut self.dbs[usize::from(db.0)];
            keyspace.insert(&mut self.heap, key.partition(), key.hash, handle);
            keyspace.note_deadline(None, deadline);
            keyspace.note_field_deadlines(false, field_end.is_some());
            return self.arm(handle, now);
        };
        if old_access.is_none() {
            self.counts.expired += 1;
            self.expired.note(db, key.bytes);
        }
        self.doom_large(handle);
        let record = self.record(handle);
        let (old_deadline, old_wake, armed) = (record.deadline(), record.wakes_at(), record.is_armed());
        let had_field_deadlines = record.has_field_deadlines();
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.note_deadline(old_deadline, deadline);
        keyspace.note_field_deadlines(had_field_deadlines, field_end.is_some());
        let wake = earlier(deadline, field_end);
        if self.heap.fits_exactly(handle, bytes) && may_stay_armed(armed, old_wake, wake) {
            let target = self.heap.bytes_mut(handle);
            record::write(target, tag, access, deadline, key.bytes, value);
            record::set_armed(target, armed);
            return self.arm(handle, now);
        }
        let new = self.heap.take(bytes);
        record::write(self.heap.bytes_mut(new), tag, access, deadline, key.bytes, value);
        self.replace(db, key.partition(), place, handle, new, now);
    }

    /// Puts a value that came from outside: a string's bytes, or packed elements, which become a large collection if they are too
    /// many for a record. The bytes were checked.
    pub(crate) fn put_packed(&mut self, db: Db, key: &Key<'_>, kind: Kind, value: &[u8], expiry: Expiry, now: u64) {
        self.put_packed_as(db, key, Tag::of(kind), value, expiry, now);
    }

    /// The same where the value may be a hash whose fields have deadlines.
    pub(crate) fn put_packed_as(&mut self, db: Db, key: &Key<'_>, tag: Tag, value: &[u8], expiry: Expiry, now: u64) {
        let large = self.unpacked_if_collection(tag, value);
        self.put_either(db, key, tag, value, large, expiry, now);
    }

    fn unpacked_if_collection(&mut self, tag: Tag, value: &[u8]) -> Option<LargeId> {
        match tag.kind() {
            Kind::String => None,
            Kind::Hash if tag.is_timed() => self.unpacked_timed(&value[FIELD_ENDS_BYTES..]),
            kind => self.unpacked(kind, value),
        }
    }

    #[expect(clippy::too_many_arguments, reason = "those of `put`, and the other form")]
    fn put_either(&mut self, db: Db, key: &Key<'_>, tag: Tag, value: &[u8], large: Option<LargeId>, expiry: Expiry, now: u64) {
        match large {
            Some(id) if tag.is_timed() => {
                let value = [&value[..FIELD_ENDS_BYTES], &id.bytes()].concat();
                self.put_tagged(db, key, tag.with_large(true), &value, expiry, now);
            }
            Some(id) => self.put_tagged(db, key, tag.with_large(true), &id.bytes(), expiry, now),
            None => self.put_tagged(db, key, tag, value, expiry, now),
        }
    }

    /// Makes the value exactly `value_bytes` long and lends it for writing; what is new is zero. Creates a string if the
    /// key is absent; keeps the deadline. Growth is amortised, so that `APPEND` in a loop is linear.
    ///
    /// The caller has checked that the kind is right.
    pub fn resize(&mut self, db: Db, key: &Key<'_>, value_bytes: usize, now: u64) -> &mut [u8] {
        if self.locate_live(db, key, now).is_none() {
            self.put(db, key, Kind::String, b"", Expiry::Never, now);
            // It is one change.
            self.changes -= 1;
        }
        let (place, old) = self.locate(db, key).expect("just put");
        self.resize_at(db, key, (place, old), value_bytes, now).1
    }

    /// The same where a live record was found, of whatever kind. Returns its handle as well, which may be another now; its place in
    /// the table stays.
    pub(crate) fn resize_at(&mut self, db: Db, key: &Key<'_>, found: (Place, Handle), value_bytes: usize, now: u64) -> (Handle, &mut [u8]) {
        let (place, old) = found;
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.leave_before(db, key, Some(old));
        }
        if !self.no_touch {
            self.mark_used(old, now);
        }
        let record = self.record(old);
        let (shape, deadline) = (record.shape(), record.deadline());
        let bytes = Shape { value_bytes, ..shape }.bytes();
        let (capacity, is_large) = (self.heap.capacity(old), self.heap.is_large(old));
        let is_wasteful = capacity > 2 * bytes.max(RECORD_BYTES_MAX / 16);
        let mut handle = old;
        if !shape.keeps_layout(value_bytes) || (!is_large && (bytes > capacity || is_wasteful)) || (is_large && bytes <= RECORD_BYTES_MAX) {
            handle = self.heap.take(room_for(bytes, shape.bytes()));
            let (source, target) = self.heap.bytes_pair(old, handle);
            let record = Record::trusted(source);
            let start = record::write_front(target, record.tag(), record.access(), deadline, record.key(), value_bytes);
            let kept = value_bytes.min(shape.value_bytes);
            target[start..start + kept].copy_from_slice(&record.value()[..kept]);
            self.replace(db, key.partition(), place, old, handle, now);
        } else if bytes > capacity || is_wasteful {
            let before = self.heap.bytes_of(handle);
            self.heap.resize_large(handle, room_for(bytes, shape.bytes()));
            self.dbs[usize::from(db.0)].note_bytes(before, self.heap.bytes_of(handle));
        }
        let value = record::set_value_bytes(self.heap.bytes_mut(handle), value_bytes);
        if let Some(new) = value.get_mut(shape.value_bytes..) {
            new.fill(0);
        }
        (handle, value)
    }

    /// The value of a record for writing, after [`Shard::leave_before_change`].
    pub(crate) fn value_mut(&mut self, handle: Handle) -> &mut [u8] {
        let value_bytes = self.record(handle).shape().value_bytes;
        record::set_value_bytes(self.heap.bytes_mut(handle), value_bytes)
    }

    /// Removes a key. Whether it was there.
    pub fn delete(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        let Some((place, handle)) = self.locate(db, key) else { return false };
        if self.record(handle).is_over(now) {
            self.expire_at(db, key.partition(), place, handle);
            return false;
        }
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Removed);
        self.remove_at(db, key.partition(), place, handle);
        true
    }

    /// Sets or clears the deadline of a live key. Whether the key was there.
    pub fn set_deadline(&mut self, db: Db, key: &Key<'_>, deadline: Option<Deadline>, now: u64) -> bool {
        let Some((place, old)) = self.locate_live(db, key, now) else { return false };
        let deadline = deadline.map(Deadline::kept);
        let record = self.record(old);
        let (old_deadline, old_wake, armed) = (record.deadline(), record.wakes_at(), record.is_armed());
        let wake = earlier(deadline, record.field_ends().and_then(|ends| ends.first));
        if old_deadline == deadline {
            return true;
        }
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.leave_before(db, key, Some(old));
        }
        let bytes = Shape::new(key.bytes.len(), self.record(old).shape().value_bytes, deadline).bytes();
        self.dbs[usize::from(db.0)].note_deadline(old_deadline, deadline);
        if let (Some(before), Some(later)) = (old_deadline, deadline)
            && before.is_wide() == later.is_wide()
            && may_stay_armed(armed, old_wake, wake)
        {
            record::set_deadline(self.heap.bytes_mut(old), later);
            return true;
        }
        let new = self.heap.take(bytes);
        let (source, target) = self.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        record::write(target, record.tag(), record.access(), deadline, record.key(), record.value());
        self.replace(db, key.partition(), place, old, new, now);
        true
    }

    /// Marks a record as used, for `TOUCH`. Whether it was there.
    pub fn touch(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        let Some((_, handle)) = self.locate_live(db, key, now) else { return false };
        self.mark_used(handle, now);
        true
    }

    /// Looks at a record from outside, without a trace. `None` if absent.
    pub fn inspect(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Inspected> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let record = self.record(handle);
        let usage = if self.eviction.counts_uses() {
            Usage::Frequency(evict::faded(record.access(), now, self.lfu))
        } else {
            Usage::IdleMs(evict::idle_ms(record.access(), now))
        };
        let timer_bytes = if record.is_armed() { size_of::<u32>() } else { 0 };
        let large_bytes = if record.tag().is_large() { self.larges.get(LargeId::of(record)).bytes(&self.heap) } else { 0 };
        Some(Inspected { memory_bytes: self.heap.bytes_of(handle) + ENTRY_BYTES + timer_bytes + large_bytes, usage })
    }

    /// Makes eviction remember this of a live record, for `RESTORE`; nothing happens if the policy remembers the other
    /// thing. Whether the key was there.
    pub fn set_usage(&mut self, db: Db, key: &Key<'_>, usage: Usage, now: u64) -> bool {
        let Some((_, handle)) = self.locate_live(db, key, now) else { return false };
        let access = match (usage, self.eviction.counts_uses()) {
            (Usage::IdleMs(idle_ms), false) => evict::clock_s(now.saturating_sub(idle_ms)),
            (Usage::Frequency(counter), true) => evict::counted(counter, now),
            _ => return true,
        };
        record::set_access(self.heap.bytes_mut(handle), access);
        true
    }

    /// Keys in a database, those past their deadline but not yet removed included, as Redis counts.
    pub fn len(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].len()
    }

    /// Keys of a database that have a deadline.
    pub fn len_with_deadline(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].timed()
    }

    /// Hashes of a database with fields that have deadlines.
    pub fn len_with_field_deadlines(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].hashes_timed()
    }

    /// The mean time its keys with a deadline have left, for `INFO keyspace`; zero if there are none.
    pub fn ttl_ms_mean(&self, db: Db, now: u64) -> u64 {
        self.dbs[usize::from(db.0)].deadline_mean().map_or(0, |mean| mean.saturating_sub(now))
    }

    /// How many databases there are.
    pub fn db_count(&self) -> u16 {
        self.config.db_count
    }

    /// Empties a database. The memory is given back in slices by later ticks, so that this returns at once.
    pub fn clear(&mut self, db: Db) {
        self.changes += 1;
        self.touch_database(db);
        self.overturn_before(&[db]);
        self.larges.rehouse(db, None);
        let cleared = std::mem::take(&mut self.dbs[usize::from(db.0)]);
        if cleared.has_tables() {
            self.doomed.push(cleared);
        }
    }

    /// Exchanges two databases' contents.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.changes += 1;
        self.touch_database(a);
        self.touch_database(b);
        self.overturn_before(&[a, b]);
        self.larges.rehouse(a, Some(b));
        self.dbs.swap(usize::from(a.0), usize::from(b.0));
    }

    /// Makes a key that is there remember this use.
    pub(crate) fn set_access(&mut self, db: Db, key: &Key<'_>, access: u32) {
        let (_, handle) = self.locate(db, key).expect("just put");
        record::set_access(self.heap.bytes_mut(handle), access);
    }

    /// Where this shard's memory is.
    pub fn memory(&self) -> Memory {
        Memory {
            records: self.heap.bytes_records() + self.stores().bytes(),
            dead: self.dead.bytes,
            buckets: self.heap.bytes_blocks(),
            directories: self.heap.bytes_directories() - self.stores().bytes(),
            wheel: self.wheel.bytes_used(),
            resident: self.heap.bytes_resident() + self.wheel.bytes(),
        }
    }

    /// Bytes that hold something: what the budget limits.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.heap.bytes_records() + self.heap.bytes_blocks() + self.heap.bytes_directories() + self.wheel.bytes_used()
    }

    /// What happened so far.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset_counts(&mut self) {
        self.counts = Counts::default();
        self.defrag.counts = DefragCounts::default();
    }

    #[inline]
    pub(crate) fn record(&self, handle: Handle) -> Record<'_> {
        Record::trusted(self.heap.bytes(handle))
    }

    #[inline]
    pub(crate) fn locate(&self, db: Db, key: &Key<'_>) -> Option<(Place, Handle)> {
        let table = self.dbs[usize::from(db.0)].table(key.partition())?;
        table.find(key.hash, |handle| self.record(handle).key() == key.bytes)
    }

    /// Where the record of a key that is there is: its place in the table, until the table changes, and its handle.
    #[inline]
    pub(crate) fn locate_live(&self, db: Db, key: &Key<'_>, now: u64) -> Option<(Place, Handle)> {
        let (place, handle) = self.locate(db, key)?;
        if self.record(handle).is_over(now) { None } else { Some((place, handle)) }
    }

    #[inline]
    fn mark_used(&mut self, handle: Handle, now: u64) {
        let access = self.record(handle).access();
        let used = self.eviction.access_used(access, now, self.lfu, &mut self.chance);
        // Most reads find the clock where it was; then the line stays clean.
        if used != access {
            record::set_access(self.heap.bytes_mut(handle), used);
        }
    }

    /// Lets the table name `new` instead of `old`, arms the one and lets go of the other.
    pub(crate) fn replace(&mut self, db: Db, partition: PartitionId, place: Place, old: Handle, new: Handle, now: u64) {
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.replace(partition, place, new);
        keyspace.note_bytes(self.heap.bytes_of(old), self.heap.bytes_of(new));
        self.arm(new, now);
        self.release(old);
    }

    /// Removes a record. Its handle is over with.
    pub(crate) fn remove_at(&mut self, db: Db, partition: PartitionId, place: Place, handle: Handle) {
        if self.is_scanned(partition) {
            self.leave_before_removal(db, handle);
        }
        self.doom_large(handle);
        self.unlink_at(db, partition, place, handle);
    }

    /// The same, and what the record names is somebody else's already.
    fn unlink_at(&mut self, db: Db, partition: PartitionId, place: Place, handle: Handle) {
        self.unindex(db, handle);
        let record = self.record(handle);
        let (deadline, had_field_deadlines) = (record.deadline(), record.has_field_deadlines());
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.note_deadline(deadline, None);
        keyspace.note_field_deadlines(had_field_deadlines, false);
        keyspace.remove(&mut self.heap, partition, place, handle);
        self.release(handle);
    }

    /// The record of a key that is there.
    pub(crate) fn live_record(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Record<'_>> {
        self.locate_live(db, key, now).map(|(_, handle)| self.record(handle))
    }

    /// Something is about to happen to what a record of this key names.
    #[inline]
    pub(crate) fn leave_before_change(&mut self, db: Db, key: &Key<'_>) {
        if self.is_scanned(key.partition()) {
            let old = self.locate(db, key).map(|(_, handle)| handle);
            self.leave_before(db, key, old);
        }
    }

    /// What a live record names was changed in place.
    pub(crate) fn note_change(&mut self, db: Db, key: &Key<'_>, now: u64) {
        self.changes += 1;
        self.touch_key(db, key.bytes, Fate::Written);
        if !self.no_touch
            && let Some((_, handle)) = self.locate_live(db, key, now)
        {
            self.mark_used(handle, now);
        }
    }

    /// The same where its record was found.
    #[inline]
    pub(crate) fn note_change_at(&mut self, db: Db, key: &Key<'_>, handle: Handle, fate: Fate, now: u64) {
        self.changes += 1;
        self.touch_key(db, key.bytes, fate);
        if !self.no_touch {
            self.mark_used(handle, now);
        }
    }

    /// Large values that nobody can find any more and whose memory is not free yet.
    pub fn removed_large_now(&self) -> usize {
        self.larges.removed_len()
    }

    /// The large collection that a record names, if it does, will not be found any more.
    pub(crate) fn doom_large(&mut self, handle: Handle) {
        let record = self.record(handle);
        if record.tag().is_large() {
            let id = LargeId::of(record);
            self.counts.removed_large += u64::from(self.larges.get(id).len() > AT_ONCE_LEN_MAX);
            self.larges.doom(id);
        }
    }
}

/// Whether the wheel's one entry for a record still serves: it must not come up later than the deadline. When it was
/// filed nobody knows, but never later than a deadline the record has had since.
pub(crate) fn may_stay_armed(armed: bool, old: Option<Deadline>, new: Option<Deadline>) -> bool {
    !armed || new.is_none_or(|new| old.is_some_and(|old| new >= old))
}

/// Room to take for a record that grows to `bytes`: a quarter more for large ones, unless it more than doubles, which
/// is rarely the first of many.
fn room_for(bytes: usize, bytes_before: usize) -> usize {
    if bytes > RECORD_BYTES_MAX && bytes > bytes_before && bytes < bytes_before * 2 { bytes + bytes / 4 } else { bytes }
}

#[cfg(test)]
mod tests;
