//! Changes and removes existing keys. [`super::put`] stores whole values.

use super::{Expiry, Shard};
use crate::collection::LargeId;
use crate::key::{Db, Key, PartitionId};
use crate::modified_keys::Fate;
use crate::storage::heap::{Handle, RECORD_BYTES_MAX};
use crate::storage::item::Prefix;
use crate::storage::record::{self, Deadline, Kind, Record, Shape, Tag, earlier};
use crate::storage::table::Place;
use crate::wheel::BATCH;

/// A deleted collection up to this length is freed almost immediately, and is not counted in
/// [`super::Counts::removed_large`].
const AT_ONCE_LEN_MAX: usize = 64;

impl Shard {
    /// Resizes the value to `value_bytes`, zero-filling new bytes, and returns it for writing.
    /// Creates a string if the key is absent, and keeps the TTL and an item's prefix, apart from
    /// its token. Growth is amortized, so `APPEND` in a loop is linear.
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
        let prefix_bytes = self.raw_record(old).encoded_prefix().len();
        let (_, value) = self.resize_at(db, key, (place, old), prefix_bytes + value_bytes, now);
        let (prefix, text) = value.split_at_mut(prefix_bytes);
        Prefix::void_token(prefix);
        text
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
        if !self.access.no_touch() {
            self.mark_used(old, now);
        }
        let record = self.raw_record(old);
        assert!(!record.is_stub(), "a cold value cannot change in place");
        let shape = record.shape();
        let deadline = record.deadline();
        let bytes = Shape {
            value_bytes,
            ..shape
        }
        .bytes();
        let capacity = self.heap.capacity(old);
        let is_large = self.heap.is_large(old);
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
            let retained = value_bytes.min(shape.value_bytes);
            target[start..start + retained].copy_from_slice(&record.value()[..retained]);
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
        if self.change_index.is_capturing() {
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
        let old_deadline = record.deadline();
        let old_first_expiry = record.first_expiry();
        let armed = record.is_armed();
        let new_first_expiry = earlier(deadline, record.field_ends().and_then(|ends| ends.first));
        if old_deadline == deadline {
            return true;
        }
        self.changes += 1;
        if self.change_index.is_capturing() {
            self.change_index.announce_expiry(db, key.bytes);
        }
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.before_write(db, key, Some(old));
        }
        self.residency.drop_copy(self.heap.record(old));
        let bytes = Shape::new(
            key.bytes.len(),
            self.raw_record(old).shape().value_bytes,
            deadline,
        )
        .bytes();
        self.dbs[usize::from(db.0)].note_deadline(old_deadline, deadline);
        if let (Some(before), Some(later)) = (old_deadline, deadline)
            && before.is_wide() == later.is_wide()
            && may_stay_armed(armed, old_first_expiry, new_first_expiry)
        {
            record::set_deadline(self.heap.bytes_mut(old), later);
            return true;
        }
        let (new, is_armed) = self
            .expirer
            .allocate(&mut self.heap, bytes, new_first_expiry, now);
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

    /// Empties a database. Returns immediately; later ticks free the memory.
    pub fn clear(&mut self, db: Db) {
        self.changes += 1;
        self.touch_database(db);
        self.before_replacing_dbs(&[db]);
        self.larges.swap_dbs(db, None);
        self.retire_dictionaries(Some(db));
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
        if self.compresses() {
            self.residency.compressor_mut().swap_databases(a, b);
        }
        self.dbs.swap(usize::from(a.0), usize::from(b.0));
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
        if !self.access.no_touch()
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
        if !self.access.no_touch() {
            self.mark_used(handle, now);
        }
    }

    /// Points the table entry at `new`, arms it, and releases `old`.
    pub(super) fn replace(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        old: Handle,
        new: Handle,
        now: u64,
    ) {
        self.dbs[usize::from(db.0)].replace(&self.heap, partition, place, old, new);
        self.expirer.replace(&mut self.heap, old, new, now);
    }

    /// Removes a record, which invalidates its handle.
    #[inline]
    pub(super) fn remove_at(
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
    pub(super) fn unlink_at(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        handle: Handle,
    ) {
        self.unindex(db, handle);
        let record = self.raw_record(handle);
        let deadline = record.deadline();
        let had_field_deadlines = record.has_field_deadlines();
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.note_deadline(deadline, None);
        keyspace.note_field_deadlines(had_field_deadlines, false);
        keyspace.remove(&mut self.heap, partition, place, handle);
        self.expirer.release(&mut self.heap, handle);
    }

    /// Frees a record's cold value and its entries in the tag index, or schedules its large
    /// collection to be freed. `db` is `None` if the database was flushed.
    #[inline(always)]
    pub(super) fn free_outside_record(&mut self, db: Option<Db>, handle: Handle) {
        let record = self.raw_record(handle);
        if record.tag().is_large() {
            let id = LargeId::of(record);
            self.counts.removed_large += u64::from(self.larges.get(id).len() > AT_ONCE_LEN_MAX);
            self.larges.free_later(id);
        } else if record.is_stub() {
            self.remove_tags(db, handle);
            self.release_cold_value(db, handle);
        } else if record.tag() == Tag::ITEM {
            self.remove_tags(db, handle);
        }
    }

    /// Frees flushed databases incrementally. Returns the number of records processed.
    pub(super) fn free_pending_dbs(&mut self, budget: usize) -> usize {
        let mut handles = Vec::new();
        let mut done = 0;
        while done < budget {
            let Some(keyspace) = self.pending_free.last_mut() else {
                break;
            };
            if !keyspace.take_segment(&mut self.heap, &mut handles) {
                self.pending_free.pop();
                continue;
            }
            done += handles.len().max(1);
            for index in 0..handles.len() {
                if let Some(ahead) = handles.get(index + BATCH) {
                    self.heap.prefetch(*ahead);
                }
                self.free_outside_record(None, handles[index]);
                self.expirer.release(&mut self.heap, handles[index]);
            }
            handles.clear();
        }
        done
    }
}

/// Whether a record's existing wheel entry is still usable, which requires that it fires no later
/// than the new expiry time. The scheduled time is unknown, but is never later than any expiry time
/// the record has had since it was armed.
#[inline]
pub(super) fn may_stay_armed(armed: bool, old: Option<Deadline>, new: Option<Deadline>) -> bool {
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
