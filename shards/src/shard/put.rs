//! Stores a key's whole value.

use super::write::may_stay_armed;
use super::{Deadline, Expiry, Kind, Shard};
use crate::collection::LargeId;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::storage::heap::{BufferOffer, Handle};
use crate::storage::item::Prefix;
use crate::storage::record::{self, FieldEnds, HEADER_BYTES_MAX, Record, Shape, Tag, earlier};
use crate::storage::table::Place;

/// A record that is about to be written.
#[derive(Clone, Copy)]
struct NewRecord<'a> {
    tag: Tag,
    access: u32,
    deadline: Option<Deadline>,
    /// When its timer must fire.
    first_expiry: Option<Deadline>,
    key: &'a [u8],
    value: &'a [u8],
}

impl NewRecord<'_> {
    #[inline(always)]
    fn bytes(&self) -> usize {
        Shape::new(self.key.len(), self.value.len(), self.deadline).bytes()
    }
}

impl Shard {
    /// Stores a value, replacing any existing one.
    #[inline]
    pub fn put(
        &mut self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        self.put_tagged(db, key, Tag::of(kind), value, expiry, now);
    }

    /// Lets the next [`Shard::put`] of the offered key and value keep their buffer instead of
    /// copying it. `None` withdraws the offer.
    pub fn offer_buffer(&mut self, offer: Option<BufferOffer>) {
        self.offer = offer;
    }

    /// Like [`Shard::put`], with a tag; the value of a large collection is its ID. Frees the old
    /// value, including a large collection.
    pub(crate) fn put_tagged(
        &mut self,
        db: Db,
        key: &Key<'_>,
        tag: Tag,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        self.put_inlined(
            db,
            key,
            self.locate_inlined(db, key),
            (tag, value),
            expiry,
            now,
        );
    }

    /// [`Shard::put`] of a string, without the code for other types.
    #[inline(always)]
    pub(crate) fn put_string(
        &mut self,
        db: Db,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        match self.first_match(db, key) {
            None => self.put_new_string(db, key, value, expiry, now),
            Some(handle)
                if self.overwrite_short(db, key, (Tag::STRING, handle), value, expiry, now) => {}
            Some(_) => self.put_any_string(db, key, value, expiry, now),
        }
    }

    /// For a key that is not in its table.
    #[inline(never)]
    fn put_new_string(&mut self, db: Db, key: &Key<'_>, value: &[u8], expiry: Expiry, now: u64) {
        self.put_inlined(db, key, None, (Tag::of(Kind::String), value), expiry, now);
    }

    /// The same for an item. `value` includes its prefix.
    #[inline(never)]
    pub(super) fn put_new_item(
        &mut self,
        db: Db,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        self.put_inlined(db, key, None, (Tag::ITEM, value), expiry, now);
    }

    #[inline(never)]
    fn put_any_string(&mut self, db: Db, key: &Key<'_>, value: &[u8], expiry: Expiry, now: u64) {
        self.put_inlined(
            db,
            key,
            self.locate_inlined(db, key),
            (Tag::of(Kind::String), value),
            expiry,
            now,
        );
    }

    /// `located` is the key's current entry.
    #[inline(always)]
    fn put_inlined(
        &mut self,
        db: Db,
        key: &Key<'_>,
        located: Option<(Place, Handle)>,
        (tag, value): (Tag, &[u8]),
        expiry: Expiry,
        now: u64,
    ) {
        self.changes += 1;
        if self.is_scanned(key.partition()) {
            self.before_write(db, key, located.map(|(_, handle)| handle));
        }
        let old = located
            .map(|(_, handle)| self.raw_record(handle))
            .filter(|record| !record.is_over(now));
        let deadline = match expiry {
            Expiry::Never => None,
            Expiry::Keep => old.and_then(Record::deadline),
            Expiry::At(deadline) => Some(deadline.clamped()),
        };
        let access = match old.map(Record::access) {
            Some(access) if self.access.no_touch() => access,
            Some(access) => self.access.used(access, now, &mut self.rng),
            None => self.note_new_key(db, key, located, now),
        };
        self.touch_key(db, key.bytes, Fate::Written);
        let field_end = if tag.is_timed() {
            FieldEnds::take(value).and_then(|(ends, _)| ends.first)
        } else {
            None
        };
        if tag.is_large() {
            self.larges.set_db(LargeId::of_value(value), Some(db));
        }
        if tag == Tag::ITEM {
            let (prefix, _) = Prefix::split(value);
            self.dbs[usize::from(db.0)].add_tags(&mut self.heap, key, prefix.tags);
        }
        let new = NewRecord {
            tag,
            access,
            deadline,
            first_expiry: earlier(deadline, field_end),
            key: key.bytes,
            value,
        };
        let Some((place, handle)) = located else {
            let handle = self.allocate(&new, now);
            let keyspace = &mut self.dbs[usize::from(db.0)];
            keyspace.insert(&mut self.heap, key.partition(), key.hash, handle);
            keyspace.note_deadline(None, deadline);
            keyspace.note_field_deadlines(false, field_end.is_some());
            return self.expirer.arm(&mut self.heap, handle, now);
        };
        let record = self.raw_record(handle);
        let old_deadline = record.deadline();
        let old_first_expiry = record.first_expiry();
        let armed = record.is_armed();
        let had_field_deadlines = record.has_field_deadlines();
        self.free_outside_record(Some(db), handle);
        let keyspace = &mut self.dbs[usize::from(db.0)];
        keyspace.note_deadline(old_deadline, deadline);
        keyspace.note_field_deadlines(had_field_deadlines, field_end.is_some());
        if self.heap.fits_exactly(handle, new.bytes())
            && may_stay_armed(armed, old_first_expiry, new.first_expiry)
            && self.offer.is_none()
        {
            let target = self.heap.bytes_mut(handle);
            record::write(target, tag, access, deadline, key.bytes, value);
            if armed {
                record::set_armed(target, true);
            } else if let Some(first_expiry) = new.first_expiry {
                self.expirer
                    .arm_at(&mut self.heap, handle, first_expiry, now);
            }
            return;
        }
        let new = self.allocate(&new, now);
        self.replace(db, key.partition(), place, handle, new, now);
    }

    /// Reports a new key, and the expired record that it replaces, if any. Returns its access bits.
    #[inline(always)]
    fn note_new_key(
        &mut self,
        db: Db,
        key: &Key<'_>,
        expired: Option<(Place, Handle)>,
        now: u64,
    ) -> u32 {
        if let Some((_, handle)) = expired {
            self.touch_key(db, key.bytes, Fate::of_expired(self.raw_record(handle)));
            self.counts.expired += 1;
            self.expirer.reports_mut().push_key(db, key.bytes);
        }
        if self.records_new_keys {
            self.touch_key(db, key.bytes, Fate::Made);
        }
        self.access.created(db, key, now)
    }

    /// Writes a record to the offered buffer, a dead slot or new memory.
    #[inline(always)]
    fn allocate(&mut self, new: &NewRecord<'_>, now: u64) -> Handle {
        let NewRecord {
            tag,
            access,
            deadline,
            first_expiry,
            key,
            value,
        } = *new;
        if let Some(offer) = self.offer.take_if(|offer| offer.holds(key, value)) {
            let mut header = [0; HEADER_BYTES_MAX];
            let len =
                record::write_header(&mut header, tag, access, deadline, key.len(), value.len());
            return self.heap.adopt(offer, &header[..len]);
        }
        let (handle, is_armed) =
            self.expirer
                .allocate(&mut self.heap, new.bytes(), first_expiry, now);
        let target = self.heap.bytes_mut(handle);
        record::write(target, tag, access, deadline, key, value);
        record::set_armed(target, is_armed);
        handle
    }

    /// Stores a validated external value: a string, or packed elements, which become a large
    /// collection if they exceed the pack limits.
    pub(crate) fn put_packed(
        &mut self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        self.put_packed_as(db, key, Tag::of(kind), value, expiry, now);
    }

    /// Like [`Shard::put_packed`], for any type. `value` includes the type's prefix.
    pub(crate) fn put_packed_as(
        &mut self,
        db: Db,
        key: &Key<'_>,
        tag: Tag,
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        match self.convert_for_memory(tag, value) {
            Some((tag, value)) => self.put_tagged(db, key, tag, &value, expiry, now),
            None => self.put_tagged(db, key, tag, value, expiry, now),
        }
    }
}
