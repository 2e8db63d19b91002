//! Code shared by sets and hashes, whose elements are looked up by their bytes.
//!
//! A set member is treated as a field with an empty value, so lookup, random sampling, scanning and
//! mutation are implemented once. [`Elements`] reads a collection in place. [`Editor`] modifies
//! one: it edits packed bytes in the record, or in a copy if more than one element changes, and
//! converts them to [`Members`] when they outgrow [`PackLimits`](super::PackLimits).

use super::field_ttl::{Field, Timed};
use super::members::Members;
use super::pack::{Pack, Packer, take_element};
use super::{Large, LargeId, OpenLarge, View, WrongKind};
use crate::key::{Db, Key};
use crate::rng::Rng;
use crate::shard::Shard;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{Kind, Tag};
use crate::storage::table::Place;
use crate::wal::varint;
use std::collections::BTreeSet;
use std::ops::Range;

/// Home buckets that a scan step visits per requested element. Bounds the work on a sparse table.
const RANGES_PER_COUNT: usize = 10;

/// A large collection with at least this many times the sample size is sampled by random draws;
/// others are scanned.
const SPARSE_SAMPLE_RATIO: usize = 3;

/// Spare capacity in an edited copy of packed bytes, so that adding one element does not
/// reallocate.
const SPARE_BYTES: usize = 144;

/// A borrowed view of a set or a hash.
#[derive(Clone, Copy)]
pub(crate) struct Elements<'a> {
    form: Form<'a>,
    is_paired: bool,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Packed(Pack<'a>),
    Large(&'a Members, &'a Heap),
    /// A hash with field TTLs.
    Timed(Timed<'a>),
}

impl<'a> Elements<'a> {
    /// The elements of a set or a hash.
    #[inline]
    pub(crate) fn of(view: View<'a>, kind: Kind) -> Elements<'a> {
        let form = match view {
            View::Packed(pack) => Form::Packed(pack),
            View::Large(large, heap) => Form::Large(large.members(), heap),
            View::Timed(timed) => Form::Timed(timed),
        };
        Elements {
            form,
            is_paired: kind == Kind::Hash,
        }
    }

    /// The number of members, or of field-value pairs.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self.form {
            Form::Packed(pack) => pack.len(),
            Form::Large(members, _) => members.len(),
            Form::Timed(timed) => timed.len(),
        }
    }

    /// Whether lookups are O(1).
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        match self.form {
            Form::Packed(_) => false,
            Form::Large(..) => true,
            Form::Timed(timed) => timed.is_large(),
        }
    }

    /// The value of a member, empty in a set.
    #[inline]
    pub(crate) fn get(&self, member: &[u8]) -> Option<&'a [u8]> {
        match self.form {
            Form::Packed(pack) if self.is_paired => pack
                .pairs()
                .find(|(field, _)| *field == member)
                .map(|(_, value)| value),
            Form::Packed(pack) => pack.iter().any(|element| element == member).then_some(b""),
            Form::Large(members, heap) => members.get(heap, member),
            Form::Timed(timed) => timed.get(member).map(|field| field.value),
        }
    }

    /// A field of a hash.
    pub(crate) fn field(&self, name: &[u8]) -> Option<Field<'a>> {
        match self.form {
            Form::Timed(timed) => timed.get(name),
            _ => self.get(name).map(|value| Field {
                name: b"",
                value,
                deadline: None,
            }),
        }
    }

    #[inline]
    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        self.get(member).is_some()
    }

    /// Visits every member and its value.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(&'a [u8], &'a [u8])) {
        match self.form {
            Form::Packed(pack) if self.is_paired => {
                pack.pairs().for_each(|(field, value)| visit(field, value))
            }
            Form::Packed(pack) => pack.iter().for_each(|member| visit(member, b"")),
            Form::Large(members, heap) => members.visit(heap, visit),
            Form::Timed(timed) => timed.visit(&mut |field| visit(field.name, field.value)),
        }
    }

    /// Visits members until `visit` returns false. The underlying scan rarely reads more than a few
    /// further members.
    pub(crate) fn visit_until(&self, visit: &mut dyn FnMut(&'a [u8]) -> bool) {
        let (mut cursor, mut continues) = (0, true);
        while continues {
            cursor = self.scan(cursor, 1, &mut |member, _| {
                continues = continues && visit(member)
            });
            continues &= cursor != 0;
        }
    }

    /// A uniformly random member and its value, or `None` if the collection is empty.
    pub(crate) fn pick(&self, rng: &mut Rng) -> Option<(&'a [u8], &'a [u8])> {
        match self.form {
            Form::Large(members, heap) => members.pick(heap, || rng.next()),
            Form::Timed(timed) => timed.pick(rng).map(|field| (field.name, field.value)),
            Form::Packed(pack) if pack.len() == 0 => None,
            Form::Packed(pack) if self.is_paired => pack.pairs().nth(rng.below(pack.len())),
            Form::Packed(pack) => pack
                .iter()
                .nth(rng.below(pack.len()))
                .map(|member| (member, &b""[..])),
        }
    }

    /// Visits `count` distinct random members, or all if there are fewer.
    pub(crate) fn sample(
        &self,
        count: usize,
        rng: &mut Rng,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
    ) {
        if self.is_large() && self.len() / SPARSE_SAMPLE_RATIO >= count {
            let mut seen = BTreeSet::new();
            while seen.len() < count {
                let Some((member, value)) = self.pick(rng) else {
                    return;
                };
                if seen.insert(member) {
                    visit(member, value);
                }
            }
            return;
        }
        let mut sampling = Sampling::new(count, self.len());
        self.visit(&mut |member, value| {
            if sampling.takes_next(rng) {
                visit(member, value);
            }
        });
    }

    /// Visits about `count` members from `cursor`, or all of a packed collection. Returns the next
    /// cursor, or zero at the end.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
    ) -> u64 {
        if !self.is_large() {
            self.visit(visit);
            return 0;
        }
        let Ok(mut at) = u32::try_from(cursor) else {
            return 0;
        };
        let mut left = count;
        for _ in 0..count.saturating_mul(RANGES_PER_COUNT) {
            let mut on_member = |member: &'a [u8], value: &'a [u8]| {
                left = left.saturating_sub(1);
                visit(member, value);
            };
            let next = match self.form {
                Form::Packed(_) => None,
                Form::Large(members, heap) => members.scan(heap, at, &mut on_member),
                Form::Timed(timed) => {
                    timed.scan(at, &mut |field| on_member(field.name, field.value))
                }
            };
            match next {
                None => return 0,
                Some(next) => at = next,
            }
            if left == 0 {
                break;
            }
        }
        u64::from(at)
    }
}

/// Selection sampling: picks a uniformly random subset of a sequence of known length in one pass.
pub(crate) struct Sampling {
    wanted: usize,
    left: usize,
}

impl Sampling {
    pub(crate) fn new(wanted: usize, of: usize) -> Sampling {
        Sampling {
            wanted: wanted.min(of),
            left: of,
        }
    }

    /// Whether to select the next item. Call it at most once per item.
    #[inline]
    pub(crate) fn takes_next(&mut self, rng: &mut Rng) -> bool {
        let takes = self.wanted == self.left || rng.below(self.left) < self.wanted;
        self.left -= 1;
        self.wanted -= usize::from(takes);
        takes
    }
}

impl Shard {
    /// Modifies a large set, or a large hash without field TTLs, in place. See
    /// [`Shard::change_large`].
    #[inline]
    pub(crate) fn change_members<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<(Place, Handle)>,
        kind: Kind,
        now: u64,
        change: impl FnOnce(&mut Members, &mut Heap) -> (R, bool),
    ) -> Option<R> {
        let handle = found.map(|(_, handle)| handle);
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
        if found.is_some_and(|(_, handle)| shard.record(handle).kind() != kind) {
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
            State::Absent => Form::Packed(Pack::of(0, b"")),
            State::InRecord(_, handle) => {
                Form::Packed(Pack::trusted(self.shard.record(*handle).value()))
            }
            State::Packed(packed) => Form::Packed(packed.pack()),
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
    pub(crate) fn get(&self, member: &[u8]) -> Option<&[u8]> {
        self.elements().get(member)
    }

    /// Adds a member to a set. Returns whether it is new; if not, nothing changes.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        let is_new = match self.pack() {
            None => self
                .members()
                .is_some_and(|(members, heap)| members.add(heap, member)),
            Some(pack) if find(&pack, false, member).is_some() => false,
            Some(pack) => {
                if self.shard.pack_limits.admits_member(&pack, member) {
                    let (end, count) = (pack.elements().len(), pack.len() + 1);
                    self.splice(end..end, &[member], count);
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
        let is_new = match self.pack() {
            None => self.put_large(field, value),
            Some(pack) => {
                let (found, len, end) =
                    (find(&pack, true, field), pack.len(), pack.elements().len());
                let is_new = found.is_none();
                if !self
                    .shard
                    .pack_limits
                    .admits_pair(&pack, is_new, field, value)
                {
                    self.convert_to_large();
                    self.put_large(field, value);
                } else if let Some(spot) = found {
                    self.splice(spot.value, &[value], len);
                } else {
                    self.splice(end..end, &[field, value], len + 1);
                }
                is_new
            }
        };
        self.has_changed = true;
        is_new
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let was_there = match self.pack() {
            None => self
                .members()
                .is_some_and(|(members, heap)| members.remove(heap, member)),
            Some(pack) => {
                let (found, len) = (find(&pack, self.is_paired(), member), pack.len());
                found.is_some_and(|spot| {
                    self.splice(spot.start..spot.value.end, &[], len - 1);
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
                taken(picked);
                member.clear();
                member.extend_from_slice(picked);
                self.shard.rng = rng;
                self.remove(&member);
            }
        } else {
            let mut rng = self.shard.rng.clone();
            let mut sampling = Sampling::new(count, self.elements().len());
            let mut rest = Packer::default();
            self.elements().visit(&mut |member, _| {
                if sampling.takes_next(&mut rng) {
                    taken(member)
                } else {
                    rest.push(member)
                }
            });
            self.state = State::Packed(Packed::copy(&rest.finish()));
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

    #[inline]
    fn is_paired(&self) -> bool {
        self.kind == Kind::Hash
    }

    /// The packed elements; `None` if they are not packed.
    #[inline]
    fn pack(&self) -> Option<Pack<'_>> {
        match self.elements().form {
            Form::Packed(pack) => Some(pack),
            Form::Large(..) | Form::Timed(_) => None,
        }
    }

    /// Replaces the byte range `at` of the packed elements with length-prefixed `parts`. `count` is
    /// the new element count.
    fn splice(&mut self, at: Range<usize>, parts: &[&[u8]], count: usize) {
        match &self.state {
            // Most commands change one element, which is done in place. Further changes go to a
            // copy.
            State::InRecord(place, handle) if !self.has_changed && count > 0 => {
                let (place, handle) = (*place, *handle);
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
        parts: &[&[u8]],
        count: usize,
    ) -> bool {
        let value = self.shard.record(found.1).value();
        let head_bytes = varint::len(count as u64);
        if varint::len(Pack::trusted(value).len() as u64) != head_bytes {
            return false;
        }
        let (start, end, len) = (head_bytes + at.start, head_bytes + at.end, value.len());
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
        put_length(count, &mut value[..head_bytes]);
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
        let packed = Packed::with(pack.len(), pack.elements());
        let pack = packed.pack();
        let members = if self.is_paired() {
            Members::of(pack.pairs(), self.shard)
        } else {
            Members::of(pack.iter().map(|member| (member, &b""[..])), self.shard)
        };
        self.state = State::Outgrown(Box::new(members));
    }
}

/// The position of an element in packed bytes.
pub(super) struct Spot {
    pub(super) start: usize,
    /// The length-prefixed value. In a set, the empty range after the member.
    pub(super) value: Range<usize>,
}

#[inline]
pub(super) fn find(pack: &Pack<'_>, is_paired: bool, member: &[u8]) -> Option<Spot> {
    let elements = pack.elements();
    let mut rest = elements;
    loop {
        let start = elements.len() - rest.len();
        let element = take_element(&mut rest)?;
        let value_start = elements.len() - rest.len();
        if is_paired {
            take_element(&mut rest)?;
        }
        if element == member {
            return Some(Spot {
                start,
                value: value_start..elements.len() - rest.len(),
            });
        }
    }
}

/// An editable copy of packed elements.
pub(super) struct Packed {
    /// The original count, then the elements.
    bytes: Vec<u8>,
    count: usize,
    /// Encoded length of the original count.
    head_bytes: usize,
}

impl Packed {
    pub(super) fn empty() -> Packed {
        let mut bytes = Vec::with_capacity(SPARE_BYTES);
        bytes.push(0);
        Packed {
            bytes,
            count: 0,
            head_bytes: 1,
        }
    }

    /// Copies a record's value.
    pub(super) fn copy(value: &[u8]) -> Packed {
        let count = Pack::trusted(value).len();
        let mut bytes = Vec::with_capacity(value.len() + SPARE_BYTES);
        bytes.extend_from_slice(value);
        Packed {
            bytes,
            count,
            head_bytes: varint::len(count as u64),
        }
    }

    /// Copies elements that have no count prefix.
    fn with(count: usize, elements: &[u8]) -> Packed {
        let mut packed = Packed::empty();
        packed.bytes.extend_from_slice(elements);
        Packed { count, ..packed }
    }

    #[inline]
    fn elements(&self) -> &[u8] {
        &self.bytes[self.head_bytes..]
    }

    #[inline]
    pub(super) fn pack(&self) -> Pack<'_> {
        Pack::of(self.count, self.elements())
    }

    /// Replaces the byte range `at` of the elements with length-prefixed `parts`. `count` is the
    /// new element count.
    pub(super) fn splice(&mut self, at: Range<usize>, parts: &[&[u8]], count: usize) {
        let (start, end, len) = (
            self.head_bytes + at.start,
            self.head_bytes + at.end,
            self.bytes.len(),
        );
        let rest = start + bytes_of(parts);
        let new_len = len - end + rest;
        if new_len > len {
            self.bytes.resize(new_len, 0);
        }
        self.bytes.copy_within(end..len, rest);
        self.bytes.truncate(new_len);
        write_parts(parts, &mut self.bytes[start..rest]);
        self.count = count;
    }

    /// The value of a record.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let mut head = [0; varint::VARINT_BYTES_MAX];
        let head = &mut head[..varint::len(self.count as u64)];
        put_length(self.count, head);
        if head.len() == self.head_bytes {
            self.bytes[..head.len()].copy_from_slice(head);
        } else {
            self.bytes.splice(..self.head_bytes, head.iter().copied());
        }
        self.bytes
    }
}

/// The encoded size of `parts`, including length prefixes.
fn bytes_of(parts: &[&[u8]]) -> usize {
    parts
        .iter()
        .map(|part| varint::len(part.len() as u64) + part.len())
        .sum()
}

/// Writes length-prefixed parts, which must fill `target` exactly.
fn write_parts(parts: &[&[u8]], mut target: &mut [u8]) {
    for part in parts {
        let (length, following) = target.split_at_mut(varint::len(part.len() as u64));
        put_length(part.len(), length);
        let (content, following) = following.split_at_mut(part.len());
        content.copy_from_slice(part);
        target = following;
    }
}

/// Writes a varint that fills `target` exactly.
fn put_length(mut number: usize, target: &mut [u8]) {
    let last = target.len() - 1;
    for byte in &mut target[..last] {
        *byte = (number & 0x7F) as u8 | 0x80;
        number >>= 7;
    }
    target[last] = number as u8; // At most seven bits remain.
}

#[cfg(test)]
mod tests;
