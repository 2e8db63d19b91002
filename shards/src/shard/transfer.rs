//! Exports, imports and moves whole records, for renames, cross-shard commands and the WAL.

use super::{Expiry, Shard};
use crate::collection::compact::Layout;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::storage::heap::{BufferOffer, SharedBytes};
use crate::storage::record::{self, Deadline, Kind, MalformedRecord, Record, Shape, Tag};
use std::borrow::Cow;

/// From this length, a string has its own allocation, which is cheaper to move than to copy.
const LONG_STRING_BYTES_MIN: usize = 8 * 1024;

/// The remains of a deleted string.
pub(super) struct LongString {
    pub(super) value: SharedBytes,
    pub(super) access: u32,
    deadline: Option<Deadline>,
}

impl Shard {
    /// The whole record in its canonical layout, for another core, the WAL or a peer. `None` if the
    /// key does not exist.
    pub fn export(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Vec<u8>> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let mut bytes = self.whole(self.raw_record(handle)).into_owned();
        self.access.clock(now).export(&mut bytes);
        Some(bytes)
    }

    /// Stores a record from [`Shard::export`] under `key`, which may differ from its original key,
    /// replacing any existing value. Fails if the bytes are not a valid record.
    pub fn import(
        &mut self,
        db: Db,
        key: &Key<'_>,
        record: &[u8],
        now: u64,
    ) -> Result<(), MalformedRecord> {
        self.import_valid(db, key, Record::check(record)?, now);
        Ok(())
    }

    /// Like [`Shard::import`], for a record that has been checked, or that this shard exported.
    pub(crate) fn import_valid(&mut self, db: Db, key: &Key<'_>, record: Record<'_>, now: u64) {
        if !record.tags().is_empty() {
            self.note_tagged_arrival(db, key);
        }
        let converted = self.convert_for_memory(record.tag(), record.value());
        if converted.is_none() && self.locate(db, key).is_none() && record.key() == key.bytes {
            // The layout is canonical, so the bytes can be copied unchanged.
            return self.insert_copy(db, key, record, now);
        }
        let expiry = record.deadline().map_or(Expiry::Never, Expiry::At);
        let (tag, value) = match &converted {
            Some((tag, value)) => (*tag, &value[..]),
            None => (record.tag(), record.value()),
        };
        self.put_tagged(db, key, tag, value, expiry, now);
        self.set_access(db, key, record.access());
    }

    /// Adds a record whose key does not exist.
    #[inline]
    pub(crate) fn insert_copy(&mut self, db: Db, key: &Key<'_>, record: Record<'_>, now: u64) {
        self.changes += 1;
        if self.records_new_keys {
            self.touch_key(db, key.bytes, Fate::Made);
        }
        self.touch_key(db, key.bytes, Fate::Written);
        if self.is_scanned(key.partition()) {
            self.before_write(db, key, None);
        }
        let handle = self.heap.take(record.bytes().len());
        self.heap.bytes_mut(handle)[..record.bytes().len()].copy_from_slice(record.bytes());
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.insert(&mut self.heap, key.partition(), key.hash, handle);
        keyspace.note_deadline(None, record.deadline());
        keyspace.note_field_deadlines(false, record.has_field_deadlines());
        if let tags @ [_, ..] = record.tags() {
            keyspace.add_tags(&mut self.heap, key, tags);
        }
        self.expirer.arm(&mut self.heap, handle, now);
    }

    /// Deletes a long string, but keeps its allocation. The caller must report the key as removed.
    /// `None`, without changes, for any other value.
    pub(super) fn take_long_string(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<LongString> {
        let (place, handle) = self.locate_live(db, key, now)?;
        let record = self.raw_record(handle);
        if record.tag() != Tag::of(Kind::String) || record.value().len() < LONG_STRING_BYTES_MIN {
            return None;
        }
        let end = record.bytes().len();
        let value_range = end - record.value().len()..end;
        let access = record.access();
        let deadline = record.deadline();
        let value = self.share_bytes(handle, value_range);
        self.changes += 1;
        self.remove_at(db, key.partition(), place, handle);
        Some(LongString {
            value,
            access,
            deadline,
        })
    }

    /// Stores a string in its own allocation, if the key fits before it. Returns the bytes copied.
    pub(super) fn put_long_string(
        &mut self,
        db: Db,
        key: &Key<'_>,
        mut value: SharedBytes,
        deadline: Option<Deadline>,
        now: u64,
    ) -> usize {
        let record_bytes = Shape::new(key.bytes.len(), value.len(), deadline).bytes();
        let header_bytes = record_bytes - key.bytes.len() - value.len();
        self.offer = BufferOffer::with_key(&mut value, key.bytes, header_bytes);
        let copied = if self.offer.is_some() { 0 } else { value.len() };
        let expiry = deadline.map_or(Expiry::Never, Expiry::At);
        self.put(db, key, Kind::String, &value, expiry, now);
        assert!(self.offer.is_none(), "the record has taken the offer");
        copied
    }

    /// Copies a packed collection in the form that it has in memory, with its TTL. Returns `false`
    /// without changes for other values.
    pub(crate) fn copy_packed(
        &mut self,
        source: (Db, &Key<'_>),
        target: (Db, &Key<'_>),
        now: u64,
    ) -> bool {
        let is_packed =
            |record: &Record<'_>| !record.is_stub() && Layout::of(record.tag()).is_some();
        let Some(record) = self
            .live_raw_record(source.0, source.1, now)
            .filter(is_packed)
        else {
            return false;
        };
        let tag = record.tag();
        let value = record.value().to_vec();
        let access = record.access();
        let expiry = record.deadline().map_or(Expiry::Never, Expiry::At);
        self.put_tagged(target.0, target.1, tag, &value, expiry, now);
        self.set_access(target.0, target.1, access);
        true
    }

    /// Moves a long string or a large collection of any size, with its TTL, to another key or
    /// database, replacing any existing value. Returns `false` without changes for other values.
    pub(crate) fn move_large(
        &mut self,
        source: (Db, &Key<'_>),
        target: (Db, &Key<'_>),
        now: u64,
    ) -> bool {
        if let Some(string) = self.take_long_string(source.0, source.1, now) {
            self.put_long_string(target.0, target.1, string.value, string.deadline, now);
            self.set_access(target.0, target.1, string.access);
            self.touch_key(source.0, source.1.bytes, Fate::Removed);
            return true;
        }
        let Some(record) = self
            .live_raw_record(source.0, source.1, now)
            .filter(|record| record.tag().is_large())
        else {
            return false;
        };
        let tag = record.tag();
        let value = record.value().to_vec();
        let access = record.access();
        let deadline = record.deadline();
        self.before_change(source.0, source.1);
        self.put_tagged(
            target.0,
            target.1,
            tag,
            &value,
            deadline.map_or(Expiry::Never, Expiry::At),
            now,
        );
        self.set_access(target.0, target.1, access);
        let (place, handle) = self
            .locate(source.0, source.1)
            .expect("storing the target leaves the source in place");
        self.touch_key(source.0, source.1.bytes, Fate::Removed);
        self.unlink_at(source.0, source.1.partition(), place, handle);
        true
    }

    /// A raw record's bytes with its full value. Reads a cold value, and converts a collection to
    /// its packed form in O(n).
    pub(crate) fn whole<'s>(&'s self, record: Record<'s>) -> Cow<'s, [u8]> {
        let Some(value) = self.value_of(record, 0).flattened() else {
            return self.residency.resolve_once(record);
        };
        let key = record.key();
        let deadline = record.deadline();
        let shape = Shape::new(key.len(), value.len(), deadline);
        let mut bytes = vec![0; shape.bytes()];
        record::write(
            &mut bytes,
            record.tag().with_large(false),
            record.access(),
            deadline,
            key,
            &value,
        );
        Cow::Owned(bytes)
    }
}
