//! Edits a set, or a hash without field TTLs.
//!
//! Packed bytes are edited in the record, or in a copy if more than one element changes. They
//! become [`Members`] when they outgrow the [`PackLimits`](crate::PackLimits).

use crate::collection::compact::{self, Compact, Layout, write_varint};
use crate::collection::element::{Element, Needle, Text};
use crate::collection::elements::{Elements, Form, Sampling};
use crate::collection::members::Members;
use crate::collection::pack::Pack;
use crate::collection::packed_elements::{Packed, bytes_of, write_parts};
use crate::collection::{Large, LargeId, WrongKind};
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::shard::collections::OpenLarge;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{Kind, Tag};
use crate::storage::table::Place;
use crate::wal::varint;
use std::ops::Range;

impl Shard {
    /// Modifies a large set, or a large hash without field TTLs, in place. See
    /// [`Shard::change_large`]. `names` are the elements that `change` sets.
    #[inline]
    pub(crate) fn change_members<'n, R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<(Place, Handle)>,
        (kind, names): (Kind, impl Iterator<Item = &'n [u8]>),
        now: u64,
        change: impl FnOnce(&mut Members, &mut Heap) -> (R, bool),
    ) -> Option<R> {
        let handle = found.map(|(_, handle)| handle);
        if self.captures_elements(db)
            && handle.is_some_and(|handle| self.record(handle).tag() == Tag::large(kind))
        {
            names.for_each(|name| self.capture_element(db, key, (kind, name), now));
        }
        self.change_large(db, key, handle, Tag::large(kind), now, |large, heap| {
            change(large.members_mut(), heap)
        })
    }
}

/// An open edit of a set or a hash. The caller must call [`Editor::close`] after any change.
pub(crate) struct Editor<'s, 'k> {
    shard: &'s mut Shard,
    db: Db,
    key: Key<'k>,
    kind: Kind,
    now: u64,
    state: State,
    has_changed: bool,
}

enum State {
    /// The key does not exist.
    Absent,
    /// Packed in its record, with at most one change applied.
    InRecord(Place, Handle),
    Packed(Packed),
    Large(OpenLarge),
    /// Outgrew the packed form during this edit. Boxed because it is rare.
    Outgrown(Box<Members>),
}

impl<'s, 'k> Editor<'s, 'k> {
    /// Opens a set or a hash for editing. The key need not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn open(
        shard: &'s mut Shard,
        db: Db,
        key: Key<'k>,
        kind: Kind,
        now: u64,
    ) -> Result<Editor<'s, 'k>, WrongKind> {
        let found = shard.locate_live(db, &key, now);
        Editor::of(shard, db, key, kind, found, now)
    }

    /// Like [`Editor::open`], for a key that has already been looked up.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn of(
        shard: &'s mut Shard,
        db: Db,
        key: Key<'k>,
        kind: Kind,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> Result<Editor<'s, 'k>, WrongKind> {
        if found.is_some_and(|(_, handle)| !shard.record(handle).is(kind)) {
            return Err(WrongKind);
        }
        Ok(Editor::at(shard, db, key, kind, found, now))
    }

    /// Like [`Editor::of`], when the type has already been checked.
    #[inline]
    pub(super) fn at(
        shard: &'s mut Shard,
        db: Db,
        key: Key<'k>,
        kind: Kind,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> Editor<'s, 'k> {
        let state = match found {
            None => State::Absent,
            Some((place, handle)) => {
                let record = shard.record(handle);
                debug_assert!(
                    !record.tag().is_timed(),
                    "hashes with field TTLs use TimedEditor"
                );
                match record.tag().is_large() {
                    true => State::Large(OpenLarge {
                        id: LargeId::of(record),
                        record: handle,
                    }),
                    false => State::InRecord(
                        place,
                        shard.make_resident(db, key.partition(), (place, handle)),
                    ),
                }
            }
        };
        Editor {
            shard,
            db,
            key,
            kind,
            now,
            state,
            has_changed: false,
        }
    }

    /// The current contents.
    #[inline]
    pub(crate) fn elements(&self) -> Elements<'_> {
        let form = match &self.state {
            State::Absent => Form::Packed(Compact::of(0, b"")),
            State::InRecord(_, handle) => {
                Form::Packed(Compact::trusted(self.shard.record(*handle).value()))
            }
            State::Packed(packed) => Form::Packed(packed.compact()),
            State::Large(open) => {
                let (large, heap) = self.shard.large(open.id);
                Form::Large(large.members(), heap)
            }
            State::Outgrown(members) => Form::Large(members, &self.shard.heap),
        };
        Elements {
            form,
            is_paired: self.is_paired(),
        }
    }

    /// The value of a member, empty in a set.
    #[inline]
    pub(crate) fn get(&self, member: &[u8]) -> Option<Text<'_>> {
        self.elements().get(member)
    }

    /// Adds a member to a set. Returns whether it is new; if not, nothing changes.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        self.capture(member);
        let is_new = match self.pack() {
            None => self
                .members()
                .is_some_and(|(members, heap)| members.add(heap, member)),
            Some(pack) => {
                let needle = Needle::of(member);
                if pack.find(Layout::Plain, &needle).is_some() {
                    return false;
                }
                if self.shard.pack_limits.admits_member(&pack, member) {
                    let end = pack.elements().len();
                    let count = pack.len() + 1;
                    self.splice(end..end, &[needle.element()], count);
                } else {
                    self.convert_to_large();
                    self.put_large(member, b"");
                }
                true
            }
        };
        self.has_changed |= is_new;
        is_new
    }

    /// Sets a hash field. Returns whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.capture(field);
        let is_new = match self.pack() {
            None => self.put_large(field, value),
            Some(pack) => {
                let needle = Needle::of(field);
                let found = pack.find(Layout::Pairs, &needle);
                let len = pack.len();
                let end = pack.elements().len();
                let is_new = found.is_none();
                if !self
                    .shard
                    .pack_limits
                    .admits_pair(&pack, is_new, field, value)
                {
                    self.convert_to_large();
                    self.put_large(field, value);
                } else if let Some(span) = found {
                    self.splice(span.value, &[Element::of(value)], len);
                } else {
                    self.splice(end..end, &[needle.element(), Element::of(value)], len + 1);
                }
                is_new
            }
        };
        self.has_changed = true;
        is_new
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        // Another region may hold a key that was evicted here.
        if self.shard.captures_elements(self.db)
            && (matches!(self.state, State::Absent) || self.get(member).is_some())
        {
            self.capture(member);
        }
        let was_there = match self.pack() {
            None => self
                .members()
                .is_some_and(|(members, heap)| members.remove(heap, member)),
            Some(pack) => {
                let found = pack.find(self.elements().layout(), &Needle::of(member));
                let len = pack.len();
                found.is_some_and(|span| {
                    self.splice(span.start..span.value.end, &[], len - 1);
                    true
                })
            }
        };
        self.has_changed |= was_there;
        was_there
    }

    /// Removes `count` random members and passes each to `taken`. The set must have more than
    /// `count`.
    pub(crate) fn take(&mut self, count: usize, taken: &mut dyn FnMut(&[u8])) {
        debug_assert!(count < self.elements().len());
        if count == 1 || self.elements().is_large() {
            let mut member = Vec::new();
            for _ in 0..count {
                // Written back on each iteration, because a removal may use the RNG to update the
                // LFU counter.
                let mut rng = self.shard.rng.clone();
                let Some((picked, _)) = self.elements().pick(&mut rng) else {
                    break;
                };
                member.clear();
                member.extend_from_slice(&picked.text());
                taken(&member);
                self.shard.rng = rng;
                self.remove(&member);
            }
        } else {
            let mut rng = self.shard.rng.clone();
            let mut sampling = Sampling::new(count, self.elements().len());
            let mut rest = Vec::new();
            let captures = self.shard.captures_elements(self.db);
            let mut removed = Vec::new();
            varint::put((self.elements().len() - count) as u64, &mut rest);
            self.elements().visit_members(|member| {
                if sampling.takes_next(&mut rng) {
                    if captures {
                        removed.push(member.text().to_vec());
                    }
                    member.read(&mut *taken)
                } else {
                    compact::put(member, &mut rest)
                }
            });
            removed.iter().for_each(|member| self.capture(member));
            self.state = State::Packed(Packed::copy(&rest));
            self.shard.rng = rng;
            self.has_changed |= count > 0;
        }
    }

    /// Stores the changes, deleting the key if it is now empty. Keeps the key's TTL.
    pub(crate) fn close(self) {
        if !self.has_changed {
            return;
        }
        let Editor {
            shard,
            db,
            key,
            kind,
            now,
            state,
            ..
        } = self;
        match state {
            // Changes made in the record are already stored.
            State::Absent | State::InRecord(..) => {}
            State::Packed(packed) => shard.close(db, &key, kind, &packed.finish(), now),
            State::Large(open) => shard.close_large(db, &key, open, now),
            State::Outgrown(members) if members.len() == 0 => {
                shard.delete(db, &key, now);
            }
            State::Outgrown(members) => {
                let large = if kind == Kind::Hash {
                    Large::Hash(*members)
                } else {
                    Large::Set(*members)
                };
                shard.close_as_large(db, &key, kind, large, now);
            }
        }
    }

    /// Call it before an element changes.
    #[inline]
    fn capture(&mut self, name: &[u8]) {
        if self.shard.captures_elements(self.db) {
            self.shard
                .capture_element(self.db, &self.key, (self.kind, name), self.now);
        }
    }

    #[inline]
    fn is_paired(&self) -> bool {
        self.kind == Kind::Hash
    }

    /// The packed elements; `None` if they are not packed.
    #[inline]
    fn pack(&self) -> Option<Compact<'_>> {
        match self.elements().form {
            Form::Packed(pack) => Some(pack),
            Form::Large(..) | Form::Timed(_) => None,
        }
    }

    /// Replaces the byte range `at` of the packed elements with `parts`. `count` is the new element
    /// count.
    fn splice(&mut self, at: Range<usize>, parts: &[Element<'_>], count: usize) {
        match &self.state {
            // Most commands change one element, which is done in place. Further changes go to a
            // copy.
            State::InRecord(place, handle) if !self.has_changed && count > 0 => {
                let place = *place;
                let handle = *handle;
                if self.splice_in_place((place, handle), at.clone(), parts, count) {
                    return;
                }
                self.state = State::Packed(Packed::copy(self.shard.record(handle).value()));
            }
            State::InRecord(_, handle) => {
                self.state = State::Packed(Packed::copy(self.shard.record(*handle).value()))
            }
            State::Absent => self.state = State::Packed(Packed::empty()),
            _ => {}
        }
        if let State::Packed(packed) = &mut self.state {
            packed.splice(at, parts, count);
        }
    }

    /// Splices in the record itself. Returns `false` without changes if the encoded count would
    /// change length.
    fn splice_in_place(
        &mut self,
        found: (Place, Handle),
        at: Range<usize>,
        parts: &[Element<'_>],
        count: usize,
    ) -> bool {
        let value = self.shard.record(found.1).value();
        let head_bytes = varint::len(count as u64);
        if varint::len(Pack::trusted(value).len() as u64) != head_bytes {
            return false;
        }
        let start = head_bytes + at.start;
        let end = head_bytes + at.end;
        let len = value.len();
        let rest = start + bytes_of(parts);
        let new_len = len - end + rest;
        if rest < end {
            // Move the tail before the record shrinks.
            self.shard.before_change(self.db, &self.key);
            self.shard.value_mut(found.1).copy_within(end..len, rest);
        }
        let (handle, value) = self
            .shard
            .resize_at(self.db, &self.key, found, new_len, self.now);
        if rest > end {
            value.copy_within(end..len, rest);
        }
        write_parts(parts, &mut value[start..rest]);
        write_varint(count, &mut value[..head_bytes]);
        self.state = State::InRecord(found.0, handle);
        true
    }

    /// Returns whether the member is new.
    fn put_large(&mut self, member: &[u8], value: &[u8]) -> bool {
        let Some((members, heap)) = self.members() else {
            return false;
        };
        members.set(heap, member, value)
    }

    /// The large form and its heap, for modification.
    fn members(&mut self) -> Option<(&mut Members, &mut Heap)> {
        if let State::Large(_) = self.state {
            // Idempotent, so repeated calls are harmless.
            self.shard.before_change(self.db, &self.key);
        }
        match &mut self.state {
            State::Outgrown(members) => Some((members, &mut self.shard.heap)),
            State::Large(open) => {
                let (large, heap) = self.shard.large_mut(open.id);
                Some((large.members_mut(), heap))
            }
            _ => None,
        }
    }

    /// Converts the packed form to the large form.
    fn convert_to_large(&mut self) {
        let Some(pack) = self.pack() else { return };
        // Copied, because the elements are read while the heap is written.
        let text = pack.to_text(self.elements().layout());
        let pack = Pack::trusted(&text);
        let is_paired = self.is_paired();
        let key_seed = &self.shard.config.key_seed;
        let heap = &mut self.shard.heap;
        let members = if is_paired {
            Members::of(pack.pairs(), key_seed, heap)
        } else {
            Members::of(pack.iter().map(|member| (member, &b""[..])), key_seed, heap)
        };
        self.state = State::Outgrown(Box::new(members));
    }
}
