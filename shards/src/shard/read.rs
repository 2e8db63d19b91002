//! Looks up keys: for clients, which counts a hit or a miss and marks the key as used, and without
//! side effects.

use super::Shard;
use super::Usage;
use super::residency::Deferred;
use crate::collection::LargeId;
use crate::key::{Db, Key};
use crate::keyspace::ENTRY_BYTES;
use crate::modified_keys::Fate;
use crate::storage::heap::{Handle, SharedBytes};
use crate::storage::item::Prefix;
use crate::storage::record::{self, Deadline, Kind, Record, Tag};
use crate::storage::stub::{Stub, charged_bytes};
use crate::storage::table::Place;
use crate::value::Type;
use std::ops::Range;

/// A borrowed view of a live key.
#[derive(Clone, Copy)]
pub struct KeyView<'a> {
    /// The key's bytes.
    pub key: &'a [u8],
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
    /// That of the value, even if `record` is a stub.
    tag: Tag,
    record: Record<'a>,
}

impl<'a> KeyView<'a> {
    #[inline]
    pub(super) fn new(record: Record<'a>) -> KeyView<'a> {
        let tag = record.tag();
        let value = if tag.is_large() {
            &[]
        } else {
            record.bare_value()
        };
        KeyView {
            key: record.key(),
            value,
            is_large: tag.is_large(),
            deadline: record.deadline(),
            ends_at: record.ends_at(),
            is_timed: tag.is_timed(),
            tag,
            record,
        }
    }

    /// Like [`KeyView::new`], for a raw record. The value of a stub is empty.
    #[inline]
    pub(super) fn of_raw(record: Record<'a>) -> KeyView<'a> {
        let Some(stub) = Stub::of(record) else {
            return KeyView::new(record);
        };
        let deadline = record.deadline();
        KeyView {
            key: record.key(),
            value: &[],
            is_large: false,
            deadline,
            ends_at: deadline,
            is_timed: false,
            tag: stub.tag,
            record,
        }
    }

    /// Whether it is a string with the prefix of an item.
    #[inline]
    pub fn is_item(&self) -> bool {
        self.tag == Tag::ITEM
    }

    /// The prefix of an item. It is empty for other values, and for one that was not read.
    #[inline]
    pub(crate) fn prefix(&self) -> Prefix<'a> {
        match self.record.tag() {
            Tag::ITEM => Prefix::split(self.record.value()).0,
            _ => Prefix::default(),
        }
    }

    /// The value's type.
    #[inline]
    pub fn kind(&self) -> Kind {
        let core_kind = self.tag.core_kind();
        core_kind.unwrap_or_else(|| Type::of(self.record).kind())
    }

    /// Whether the value is of this core type.
    #[inline]
    pub fn is(&self, kind: Kind) -> bool {
        self.tag.is(kind)
    }

    /// Whether the key, or all of its fields, has expired.
    #[inline]
    pub(super) fn is_over(&self, now: u64) -> bool {
        self.ends_at.is_some_and(|end| end.0 <= now)
    }
}

/// A live record's metadata, for `OBJECT`, `MEMORY USAGE` and `DEBUG OBJECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// The memory that deleting the record would free, including its share of the table.
    pub memory_bytes: usize,
    /// The access data used by eviction.
    pub usage: Usage,
}

impl Shard {
    /// Reads a key for a client: counts a hit or a miss and updates the access data. An expired key
    /// is removed and never returned.
    #[inline]
    pub fn read_key(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<KeyView<'_>> {
        self.read_record(db, key, now)
            .map(|(_, record)| KeyView::new(record))
    }

    /// Like [`Shard::read_key`]; see [`Shard::read_or_defer`].
    #[inline]
    pub(crate) fn read_key_or_defer(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        may_defer: bool,
    ) -> Result<Option<KeyView<'_>>, Deferred> {
        let found = self.read_or_defer(db, key, now, may_defer)?;
        Ok(found.map(|(_, record)| KeyView::new(record)))
    }

    /// Like [`Shard::read_key`], for metadata commands: counts a hit or a miss, but leaves the
    /// access data unchanged. A cold value is not read, and appears empty.
    pub(crate) fn read_metadata(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<KeyView<'_>> {
        self.count_found(db, key, self.locate_inlined(db, key), now)
            .map(|(_, handle, _)| KeyView::of_raw(self.raw_record(handle)))
    }

    /// Like [`Shard::read_key`], but returns the record's handle.
    #[inline]
    pub(crate) fn read_handle(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        self.read_record(db, key, now).map(|(handle, _)| handle)
    }

    /// Like [`Shard::read_key`], but returns the record undecoded.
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
    /// is only prefetched, and a key that may need a [load](crate::read_through) is not looked up.
    #[inline(always)]
    pub(crate) fn read_or_defer(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        may_defer: bool,
    ) -> Result<Option<(Handle, Record<'_>)>, Deferred> {
        let found = self.locate_inlined(db, key);
        if may_defer && found.is_none() && self.has_source(db, key.bytes) {
            return Err(Deferred);
        }
        let Some((place, handle, (access, is_stub))) = self.count_found(db, key, found, now) else {
            return Ok(None);
        };
        if is_stub {
            return self.read_cold(db, key, (place, handle), now, may_defer);
        }
        if self.read_is_use(db) {
            self.update_access(handle, access, now);
        }
        Ok(Some((handle, self.raw_record(handle))))
    }

    /// Counts a hit or a miss. Also returns the live record's access bits, and whether it is a
    /// stub.
    #[inline(always)]
    fn count_found(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> Option<(Place, Handle, (u32, bool))> {
        let Some((place, handle)) = found else {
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

    /// Call for a read that will be repeated, and counted then.
    pub(crate) fn uncount_hit(&mut self) {
        self.counts.hits -= 1;
    }

    #[cold]
    fn miss_expired(&mut self, db: Db, key: &Key<'_>, place: Place, handle: Handle) {
        if !self.expirer.keeps_expired() {
            self.expire_at(db, key.partition(), place, handle);
        }
        self.note_miss(db, key);
    }

    #[inline]
    pub(crate) fn note_miss(&mut self, db: Db, key: &Key<'_>) {
        self.counts.misses += 1;
        if self.records_misses {
            self.touch_key(db, key.bytes, Fate::Missed);
        }
    }

    /// Sets whether reads and writes leave access data unchanged, for `CLIENT NO-TOUCH`. New keys
    /// and [`Shard::touch`] still update it.
    pub fn set_no_touch(&mut self, on: bool) {
        self.access.set_no_touch(on);
    }

    /// Whether a read of a key of `db` updates its access data.
    #[inline(always)]
    pub(super) fn read_is_use(&self, db: Db) -> bool {
        !self.access.may_ignore_reads()
            || !(self.access.no_touch() || self.evictor.policies().ignores_reads(db))
    }

    /// Looks up a key without side effects, for conditions and `OBJECT`.
    #[inline]
    pub fn peek_key(&self, db: Db, key: &Key<'_>, now: u64) -> Option<KeyView<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| KeyView::new(self.record(handle)))
    }

    /// Like [`Shard::peek_key`], but a cold value is not read, and appears empty.
    #[inline]
    pub fn peek_metadata(&self, db: Db, key: &Key<'_>, now: u64) -> Option<KeyView<'_>> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| KeyView::of_raw(self.raw_record(handle)))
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

    /// Sets a live key's use count, for `RESTORE`. Ignored unless the policy is adaptive.
    pub(crate) fn set_use_count(&mut self, db: Db, key: &Key<'_>, uses: u64, now: u64) {
        if let Some((_, handle)) = self.locate_live(db, key, now) {
            let access = self
                .access
                .with_use_count(self.raw_record(handle).access(), uses);
            record::set_access(self.heap.head_mut(handle), access);
        }
    }

    /// Sets the access bits of an existing key.
    pub(crate) fn set_access(&mut self, db: Db, key: &Key<'_>, access: u32) {
        let (_, handle) = self.locate(db, key).expect("the key was just stored");
        record::set_access(self.heap.head_mut(handle), access);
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

    /// A record with its value, which is read from the disk if it is cold.
    #[inline(always)]
    pub(crate) fn record(&self, handle: Handle) -> Record<'_> {
        let record = self.raw_record(handle);
        if record.is_stub() {
            self.residency.resolve(record)
        } else {
            record
        }
    }

    /// A record as it is in memory, which may be a [stub](crate::storage::stub).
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
    pub(super) fn locate_inlined(&self, db: Db, key: &Key<'_>) -> Option<(Place, Handle)> {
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
    pub(super) fn mark_used(&mut self, handle: Handle, now: u64) {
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

    /// A part of a resident record that a reply may refer to, even after the key has changed.
    #[inline]
    pub(crate) fn share_bytes(&mut self, handle: Handle, range: Range<usize>) -> SharedBytes {
        self.heap.share(handle, range)
    }
}
