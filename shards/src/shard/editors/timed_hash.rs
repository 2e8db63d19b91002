//! Mutation of hashes that have, or are about to have, field TTLs.
//!
//! A packed hash is small, so it is edited in a copy with expired fields removed. In a large hash,
//! an expired field is removed when accessed. Both report removals through
//! [`Shard::drain_expired_fields`], and closing the editor updates the expiry bounds in the record.

use crate::collection::compact::{Compact, Layout};
use crate::collection::element::{Element, Needle};
use crate::collection::field_ttl::{self, Field, Timed, TimedMembers};
use crate::collection::pack::{Pack, Packer};
use crate::collection::packed_elements::Packed;
use crate::collection::{Large, LargeId};
use crate::key::{Db, Key, PartitionId};
use crate::modified_keys::Fate;
use crate::shard::write::may_stay_armed;
use crate::shard::{Expiry, Shard};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{
    self, DEADLINE_BYTES, Deadline, FIELD_ENDS_BYTES, FieldEnds, Kind, Record, Shape, Tag, earlier,
};
use crate::storage::table::Place;

/// An open edit of a hash with field TTLs. The caller must call [`TimedEditor::close`] after any
/// change.
pub(crate) struct TimedEditor<'s, 'k> {
    shard: &'s mut Shard,
    db: Db,
    key: Key<'k>,
    now: u64,
    state: State,
    /// Whether the hash used the field-TTL encoding before this edit.
    was_timed: bool,
    has_changed: bool,
    /// Whether an expired field was removed. Clients see no change, but the record's expiry bounds
    /// may need updating.
    has_removed_expired: bool,
}

enum State {
    /// Each value is prefixed with its expiry time.
    Packed(Packed),
    Large(LargeId),
    /// Outgrew the packed form during this edit; no record refers to it yet.
    Outgrown(Box<TimedMembers>),
}

impl<'s, 'k> TimedEditor<'s, 'k> {
    /// Opens the live hash that was found, or a new one, for editing.
    pub(super) fn open(
        shard: &'s mut Shard,
        db: Db,
        key: Key<'k>,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> TimedEditor<'s, 'k> {
        let mut was_timed = false;
        let state = match found {
            None => State::Packed(Packed::empty()),
            Some((place, handle)) => {
                let tag = shard.record(handle).tag();
                was_timed = tag.is_timed();
                if tag.is_large() {
                    State::Large(LargeId::of(shard.record(handle)))
                } else if was_timed {
                    let handle =
                        shard.expire_packed_fields(db, key.partition(), (place, handle), now);
                    State::Packed(Packed::copy(
                        &shard.record(handle).value()[FIELD_ENDS_BYTES..],
                    ))
                } else {
                    let mut packer = Packer::default();
                    let mut stored = Vec::new();
                    for (name, value) in Compact::trusted(shard.record(handle).value()).pairs() {
                        stored.clear();
                        stored.resize(DEADLINE_BYTES, 0);
                        stored.extend_from_slice(&value.text());
                        packer.push_pair(&name.text(), &stored);
                    }
                    State::Packed(Packed::copy(&packer.finish()))
                }
            }
        };
        TimedEditor {
            shard,
            db,
            key,
            now,
            state,
            was_timed,
            has_changed: false,
            has_removed_expired: false,
        }
    }

    /// Looks up a live field.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        let timed = match &self.state {
            State::Packed(packed) => Timed::packed(packed.pack(), self.now),
            State::Outgrown(members) => Timed::large(members, &self.shard.heap, self.now),
            State::Large(id) => match self.shard.large(*id) {
                (Large::TimedHash(members), heap) => Timed::large(members, heap, self.now),
                (large, heap) => {
                    let members = large.members();
                    let record = members.record(heap, members.find(heap, name)?);
                    return Some(Field {
                        name: record.key(),
                        value: record.value(),
                        deadline: None,
                    });
                }
            },
        };
        timed.get(name)
    }

    /// Sets a field's value and expiry time, which must be in the future. Returns whether the field
    /// is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8], deadline: Option<Deadline>) -> bool {
        if self.shard.captures_elements(self.db) {
            self.shard
                .capture_element(self.db, &self.key, (Kind::Hash, name), self.now);
        }
        self.has_changed = true;
        if let State::Packed(packed) = &mut self.state {
            let pack = packed.compact();
            let found = pack.find(Layout::Pairs, &Needle::of(name));
            let len = pack.len();
            let end = pack.elements().len();
            if self
                .shard
                .pack_limits
                .admits_pair(&pack, found.is_none(), name, value)
            {
                let stored = field_ttl::stored(value, deadline);
                let [name, stored] = [name, &stored].map(Element::Text);
                match &found {
                    Some(span) => packed.splice(span.value.clone(), &[stored], len),
                    None => packed.splice(end..end, &[name, stored], len + 1),
                }
                return found.is_none();
            }
            let members = TimedMembers::of_fields(
                field_ttl::fields(&packed.pack()),
                &self.shard.config.key_seed,
                &mut self.shard.heap,
            );
            self.state = State::Outgrown(Box::new(members));
        }
        self.remove_if_expired(name);
        let (members, heap) = self.members();
        members.set(heap, name, value, deadline)
    }

    /// Sets or clears the expiry time of an existing field. The time must be in the future.
    pub(crate) fn set_deadline(&mut self, name: &[u8], deadline: Option<Deadline>) {
        if let Some(value) = self.get(name).map(|field| field.value.to_vec()) {
            self.set(name, &value, deadline);
        }
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let was_there = if let State::Packed(packed) = &mut self.state {
            let found = packed.compact().find(Layout::Pairs, &Needle::of(name));
            let len = packed.pack().len();
            if let Some(span) = &found {
                packed.splice(span.start..span.value.end, &[], len - 1);
            }
            found.is_some()
        } else {
            self.remove_if_expired(name);
            // Check first: removing a missing field must have no side effects.
            self.get(name).is_some() && {
                let (members, heap) = self.members();
                members.remove(heap, name)
            }
        };
        if was_there && self.shard.captures_elements(self.db) {
            self.shard
                .capture_element(self.db, &self.key, (Kind::Hash, name), self.now);
        }
        self.has_changed |= was_there;
        was_there
    }

    /// Stores the changes, deleting the key if it is now empty. Keeps the key's TTL.
    pub(crate) fn close(self) {
        if !self.has_changed && !self.has_removed_expired {
            return;
        }
        let TimedEditor {
            shard,
            db,
            key,
            now,
            state,
            was_timed,
            has_changed,
            ..
        } = self;
        match state {
            State::Packed(packed) if packed.pack().len() == 0 => {
                shard.delete(db, &key, now);
            }
            State::Packed(packed) => {
                let value = field_ttl::value_of(&packed.finish());
                if !was_timed
                    && FieldEnds::take(&value).is_some_and(|(ends, _)| ends.first.is_none())
                {
                    let packed = field_ttl::without_deadlines(&value[FIELD_ENDS_BYTES..]);
                    return shard.put_packed(db, &key, Kind::Hash, &packed, Expiry::Keep, now);
                }
                shard.put_packed_as(db, &key, Tag::TIMED_HASH, &value, Expiry::Keep, now);
            }
            State::Outgrown(members) => {
                let ends = members.ends();
                let id = shard.larges.insert(Large::TimedHash(*members));
                let value = [&ends.bytes()[..], &id.bytes()].concat();
                shard.put_tagged(
                    db,
                    &key,
                    Tag::TIMED_HASH.with_large(true),
                    &value,
                    Expiry::Keep,
                    now,
                );
            }
            State::Large(id) if shard.large(id).0.len() == 0 => {
                shard.delete(db, &key, now);
            }
            State::Large(id) => {
                if let Some(found) = shard.locate(db, &key) {
                    shard.update_field_ends(db, key.partition(), found, id, now);
                }
                if has_changed {
                    shard.note_change(db, &key, now);
                }
            }
        }
    }

    /// Removes a field of a large hash if it has expired, so that it is not mistaken for a live
    /// one.
    fn remove_if_expired(&mut self, name: &[u8]) {
        let (large, heap) = match &self.state {
            State::Large(id) => self.shard.large(*id),
            _ => return,
        };
        let Large::TimedHash(members) = large else {
            return;
        };
        if members
            .get(heap, name)
            .is_some_and(|field| field.is_over(self.now))
        {
            let (members, heap) = self.members();
            members.remove(heap, name);
            self.shard.note_expired_field(self.db, self.key.bytes, name);
            self.shard
                .touch_key(self.db, self.key.bytes, Fate::FieldsExpired);
            self.has_removed_expired = true;
        }
    }

    /// The large form and its heap, for modification.
    fn members(&mut self) -> (&mut TimedMembers, &mut Heap) {
        if let State::Large(_) = self.state {
            // Idempotent, so repeated calls are harmless.
            self.shard.before_change(self.db, &self.key);
        }
        match &mut self.state {
            State::Outgrown(members) => (members, &mut self.shard.heap),
            State::Large(id) => {
                let (large, heap) = self.shard.large_mut(*id);
                (large.timed_mut(), heap)
            }
            State::Packed(_) => unreachable!("packed fields are changed in their copy"),
        }
    }
}

impl Shard {
    /// Removes expired fields from a hash that still has live ones: all of them if it is packed,
    /// otherwise up to about `budget`. Returns the number examined. The hash's record may move.
    pub(crate) fn expire_fields(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
        budget: usize,
        now: u64,
    ) -> usize {
        let record = self.record(found.1);
        if !record.tag().is_large() {
            let examined = Pack::trusted(&record.value()[FIELD_ENDS_BYTES..]).len();
            self.expire_packed_fields(db, partition, found, now);
            return examined;
        }
        let id = LargeId::of(record);
        let key = record.key().to_vec();
        if self.is_scanned(partition) {
            self.before_removal(db, found.1);
        }
        let Shard {
            larges,
            heap,
            expirer,
            expired_field_names,
            ..
        } = self;
        let count = larges
            .get_mut(id)
            .timed_mut()
            .remove_expired(heap, now, budget, &mut |name| {
                expirer.reports_mut().push_field(db, &key, name);
                if let Some(names) = expired_field_names {
                    names.push((db, key[..].into(), name.into()));
                }
            });
        self.counts.expired_fields += count as u64;
        self.touch_key(db, &key, Fate::FieldsExpired);
        self.update_field_ends(db, partition, found, id, now);
        count
    }

    /// Keeps the field names of a hash that is about to be removed because all have expired.
    pub(crate) fn note_withered_fields(&mut self, db: Db, handle: Handle) {
        if self.expired_field_names.is_none()
            || Fate::of_expired(self.raw_record(handle)) != Fate::Withered
        {
            return;
        }
        let record = self.record(handle);
        // No field had expired at time zero.
        let all = match record.tag().is_large() {
            false => Timed::packed(Pack::trusted(&record.value()[FIELD_ENDS_BYTES..]), 0),
            true => match self.large(LargeId::of(record)) {
                (Large::TimedHash(members), heap) => Timed::large(members, heap, 0),
                _ => unreachable!("only a hash with field TTLs withers"),
            },
        };
        let mut fields = Vec::new();
        all.visit(&mut |field| fields.push((db, record.key().into(), field.name.into())));
        self.expired_field_names
            .get_or_insert_default()
            .extend(fields);
    }

    /// Removes the expired fields of a packed hash. Returns the record's new handle.
    fn expire_packed_fields(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
        now: u64,
    ) -> Handle {
        let record = self.record(found.1);
        if record
            .field_ends()
            .and_then(|ends| ends.first)
            .is_none_or(|first| first.0 > now)
        {
            return found.1;
        }
        if self.is_scanned(partition) {
            self.before_removal(db, found.1);
        }
        let value = self.record(found.1).value().to_vec();
        let key = self.record(found.1).key().to_vec();
        let mut packer = Packer::default();
        for field in field_ttl::fields(&Pack::trusted(&value[FIELD_ENDS_BYTES..])) {
            if field.is_over(now) {
                self.note_expired_field(db, &key, field.name);
            } else {
                packer.push_pair(field.name, &field_ttl::stored(field.value, field.deadline));
            }
        }
        self.touch_key(db, &key, Fate::FieldsExpired);
        self.rewrite_record(
            db,
            partition,
            found,
            &field_ttl::value_of(&packer.finish()),
            now,
        )
    }

    /// Updates the expiry bounds in the record of a large hash.
    pub(crate) fn update_field_ends(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
        id: LargeId,
        now: u64,
    ) {
        let Large::TimedHash(members) = self.large(id).0 else {
            return;
        };
        let value = [&members.ends().bytes()[..], &id.bytes()].concat();
        self.rewrite_record(db, partition, found, &value, now);
    }

    /// Replaces the record value of a hash with field TTLs and rearms its timer. A large collection
    /// that the record refers to is kept. Returns the record's new handle.
    fn rewrite_record(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
        value: &[u8],
        now: u64,
    ) -> Handle {
        let (place, old) = found;
        let record = self.record(old);
        let deadline = record.deadline();
        let access = record.access();
        let is_armed = record.is_armed();
        let old_first_expiry = record.first_expiry();
        let tag = Tag::TIMED_HASH.with_large(record.tag().is_large());
        let key = record.key().to_vec();
        let field_end = FieldEnds::take(value).and_then(|(ends, _)| ends.first);
        let had_field_deadlines = record.has_field_deadlines();
        self.dbs[usize::from(db.0)].note_field_deadlines(had_field_deadlines, field_end.is_some());
        let new_first_expiry = earlier(deadline, field_end);
        let bytes = Shape::new(key.len(), value.len(), deadline).bytes();
        if self.heap.fits_exactly(old, bytes)
            && may_stay_armed(is_armed, old_first_expiry, new_first_expiry)
        {
            let target = self.heap.bytes_mut(old);
            record::write(target, tag, access, deadline, &key, value);
            record::set_armed(target, is_armed);
            self.expirer.arm(&mut self.heap, old, now);
            return old;
        }
        let new = self.heap.take(bytes);
        record::write(self.heap.bytes_mut(new), tag, access, deadline, &key, value);
        self.replace(db, partition, place, old, new, now);
        new
    }

    /// Asserts that a record's expiry bounds match its fields.
    ///
    /// # Panics
    /// If they do not.
    pub(crate) fn check_timed(&self, record: Record<'_>) {
        let ends = match record.tag().is_large() {
            false => field_ttl::ends_of(&Pack::trusted(&record.value()[FIELD_ENDS_BYTES..])),
            true => match self.larges.get(LargeId::of(record)) {
                Large::TimedHash(members) => members.ends(),
                _ => panic!("the record is tagged with field TTLs but its collection is not"),
            },
        };
        assert_eq!(record.field_ends(), Some(ends), "expiry bounds of a hash");
    }
}
