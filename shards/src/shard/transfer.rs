//! Exports, imports and moves whole records, for renames, cross-shard commands and the WAL.

use super::{Expiry, Shard};
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::storage::record::{self, MalformedRecord, Record, Shape};
use std::borrow::Cow;

impl Shard {
    /// The whole record as bytes in its one layout, for another core, a log or a peer. `None` when absent.
    pub fn export(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Vec<u8>> {
        let (_, handle) = self.locate_live(db, key, now)?;
        let mut bytes = self.whole(self.record(handle)).into_owned();
        // Whether a wheel holds it is this shard's own affair.
        record::set_armed(&mut bytes, false);
        Some(bytes)
    }

    /// Puts a record that [`Shard::export`] gave, under `key` (which may differ from the one it had). Replaces.
    /// `Err` if the bytes are not a record.
    pub fn import(&mut self, db: Db, key: &Key<'_>, record: &[u8], now: u64) -> Result<(), MalformedRecord> {
        let record = Record::check(record)?;
        let large = self.unpacked_if_collection(record.tag(), record.value());
        if large.is_none() && self.locate(db, key).is_none() && record.key() == key.bytes {
            // The bytes as they are: a record has only one layout.
            self.changes += 1;
            if self.made_noted {
                self.touch_key(db, key.bytes, Fate::Made);
            }
            self.touch_key(db, key.bytes, Fate::Written);
            if self.is_scanned(key.partition()) {
                self.leave_before(db, key, None);
            }
            let handle = self.heap.take(record.bytes().len());
            self.heap.bytes_mut(handle)[..record.bytes().len()].copy_from_slice(record.bytes());
            let keyspace = &mut self.dbs[usize::from(db.0)];
            keyspace.insert(&mut self.heap, key.partition(), key.hash, handle);
            keyspace.note_deadline(None, record.deadline());
            keyspace.note_field_deadlines(false, record.has_field_deadlines());
            self.arm(handle, now);
            return Ok(());
        }
        let expiry = record.deadline().map_or(Expiry::Never, Expiry::At);
        self.put_either(db, key, record.tag(), record.value(), large, expiry, now);
        self.set_access(db, key, record.access());
        Ok(())
    }

    /// The same for a stream whose entries are as they were: who watches it or keeps a copy is not told, as where its groups were changed in
    /// place.
    ///
    /// # Errors
    /// If the bytes are not a record.
    pub fn import_kept(&mut self, db: Db, key: &Key<'_>, record: &[u8], now: u64) -> Result<(), MalformedRecord> {
        let noted = std::mem::replace(&mut self.touches_noted, false);
        let outcome = self.import(db, key, record, now);
        self.touches_noted = noted;
        self.touch_key(db, key.bytes, Fate::Kept);
        outcome
    }

    /// Gives a large collection another key or another database, deadline and all, however long it is; whatever was there is replaced.
    /// `false`, and nothing happens, if the source is anything else.
    pub(crate) fn carry_large(&mut self, source: (Db, &Key<'_>), target: (Db, &Key<'_>), now: u64) -> bool {
        let Some(record) = self.live_record(source.0, source.1, now).filter(|record| record.tag().is_large()) else { return false };
        let (tag, value, access, deadline) = (record.tag(), record.value().to_vec(), record.access(), record.deadline());
        self.leave_before_change(source.0, source.1);
        self.put_tagged(target.0, target.1, tag, &value, deadline.map_or(Expiry::Never, Expiry::At), now);
        self.set_access(target.0, target.1, access);
        let (place, handle) = self.locate(source.0, source.1).expect("another key was put");
        self.touch_key(source.0, source.1.bytes, Fate::Removed);
        self.unlink_at(source.0, source.1.partition(), place, handle);
        true
    }

    /// A record with all of its value: that of a large collection is made now. O(n) then.
    pub(crate) fn whole<'s>(&self, record: Record<'s>) -> Cow<'s, [u8]> {
        let Some(value) = self.flattened(record) else { return Cow::Borrowed(record.bytes()) };
        let (key, deadline) = (record.key(), record.deadline());
        let shape = Shape::new(key.len(), value.len(), deadline);
        let mut bytes = vec![0; shape.bytes()];
        record::write(&mut bytes, record.tag().with_large(false), record.access(), deadline, key, &value);
        Cow::Owned(bytes)
    }
}
