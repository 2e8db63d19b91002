//! The encoding of hashes with per-field expiry times.
//!
//! A hash converts to this encoding when a field first gets a TTL, and does not convert back. Its
//! value starts with [`FieldEnds`]. In the packed form, each field's value has a six-byte expiry
//! prefix (zero for none). In the large form ([`TimedMembers`]), each field's record stores its
//! expiry time as a key's record does.
//!
//! [`Timed`] reads the hash at a given time and hides expired fields, whether or not they have been
//! freed.

use super::compact::{Compact, Layout};
use super::element::Needle;
use super::indexed::indexed_members_methods;
use super::members::{Index, Members};
use super::order::{Direction, Entry, Order};
use super::pack::{Pack, Packer};
use super::snapshot_cursor::Budget;
use super::undo::OldMember;
use crate::key::KeySeed;
use crate::rng::Rng;
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record::{
    DEADLINE_BYTES, Deadline, FieldEnds, Record, put_field_deadline, take_field_deadline,
};
use crate::value::{Large, LargeValue};

/// Random draws before falling back to a scan for a live field. They all fail only while most of a
/// large hash has expired but is not yet freed.
const DRAWS_MAX: usize = 256;

/// Iterates over packed fields with their expiry times and values.
#[inline]
pub(crate) fn fields<'a>(pack: &Pack<'a>) -> impl Iterator<Item = Field<'a>> + Clone + use<'a> {
    pack.pairs().map(|(name, stored)| {
        let (deadline, value) =
            take_field_deadline(stored).expect("each value has an expiry prefix");
        Field {
            name,
            value,
            deadline,
        }
    })
}

/// The expiry bounds of packed fields.
pub(crate) fn ends_of(pack: &Pack<'_>) -> FieldEnds {
    FieldEnds::of(fields(pack).map(|field| field.deadline))
}

/// Encodes a value with its expiry prefix.
pub(crate) fn stored(value: &[u8], deadline: Option<Deadline>) -> Vec<u8> {
    let mut bytes = vec![0; DEADLINE_BYTES + value.len()];
    put_field_deadline(deadline, &mut bytes[..DEADLINE_BYTES]);
    bytes[DEADLINE_BYTES..].copy_from_slice(value);
    bytes
}

/// The value of a record that holds these packed fields.
pub(crate) fn value_of(packed: &[u8]) -> Vec<u8> {
    [&ends_of(&Pack::trusted(packed)).bytes(), packed].concat()
}

/// Converts packed fields to the encoding without TTLs.
pub(crate) fn without_deadlines(packed: &[u8]) -> Vec<u8> {
    let mut packer = Packer::default();
    fields(&Pack::trusted(packed)).for_each(|field| packer.push_pair(field.name, field.value));
    packer.finish()
}

/// A field with its value and expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) deadline: Option<Deadline>,
}

impl Field<'_> {
    #[inline]
    pub(crate) fn is_over(&self, now: u64) -> bool {
        self.deadline.is_some_and(|deadline| deadline.0 <= now)
    }
}

/// A borrowed view of the fields that are live at `now`.
#[derive(Clone, Copy)]
pub(crate) struct Timed<'a> {
    form: Form<'a>,
    now: u64,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Packed(Pack<'a>),
    Large(&'a TimedMembers, &'a Heap),
}

impl<'a> Timed<'a> {
    pub(crate) fn packed(pack: Pack<'a>, now: u64) -> Timed<'a> {
        Timed {
            form: Form::Packed(pack),
            now,
        }
    }

    pub(crate) fn large(members: &'a TimedMembers, heap: &'a Heap, now: u64) -> Timed<'a> {
        Timed {
            form: Form::Large(members, heap),
            now,
        }
    }

    /// Whether lookups are O(1).
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.form, Form::Large(..))
    }

    /// The number of live fields. O(n) if packed.
    pub(crate) fn len(&self) -> usize {
        match self.form {
            Form::Packed(pack) => self.alive(&pack).count(),
            Form::Large(members, _) => members.len() - members.expired_len(self.now),
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'a>> {
        match self.form {
            Form::Packed(pack) => {
                let found = Compact::from(pack).find(Layout::Pairs, &Needle::of(name))?;
                let field = fields(&Pack::of(1, &pack.elements()[found.start..])).next();
                field.filter(|field| !field.is_over(self.now))
            }
            Form::Large(members, heap) => members
                .get(heap, name)
                .filter(|field| !field.is_over(self.now)),
        }
    }

    /// Visits every live field.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(Field<'a>)) {
        match self.form {
            Form::Packed(pack) => self.alive(&pack).for_each(visit),
            Form::Large(members, heap) => members
                .members
                .visit_records(heap, |record| self.visit_if_live(field_of(record), visit)),
        }
    }

    /// A uniformly random live field, or `None` if there is none.
    pub(crate) fn pick(&self, rng: &mut Rng) -> Option<Field<'a>> {
        let len = self.len();
        if len == 0 {
            return None;
        }
        let (members, heap) = match self.form {
            Form::Packed(pack) => return self.alive(&pack).nth(rng.below(len)),
            Form::Large(members, heap) => (members, heap),
        };
        let drawn = (0..DRAWS_MAX).find_map(|_| {
            members
                .members
                .pick_record(heap, || rng.next())
                .map(field_of)
                .filter(|field| !field.is_over(self.now))
        });
        drawn.or_else(|| {
            let mut nth = rng.below(len);
            let mut picked = None;
            self.visit(&mut |field| {
                picked = if nth == 0 { Some(field) } else { picked };
                nth = nth.wrapping_sub(1);
            });
            picked
        })
    }

    /// Visits one hash range from `cursor`, or all fields of a packed hash. Returns the next
    /// cursor, or `None` at the end.
    pub(crate) fn scan(&self, cursor: u32, visit: &mut dyn FnMut(Field<'a>)) -> Option<u32> {
        match self.form {
            Form::Packed(_) => {
                self.visit(visit);
                None
            }
            Form::Large(members, heap) => members.members.scan_records(heap, cursor, |record| {
                self.visit_if_live(field_of(record), visit)
            }),
        }
    }

    fn visit_if_live(&self, field: Field<'a>, visit: &mut dyn FnMut(Field<'a>)) {
        if !field.is_over(self.now) {
            visit(field);
        }
    }

    fn alive(&self, pack: &Pack<'a>) -> impl Iterator<Item = Field<'a>> + use<'a> {
        let now = self.now;
        fields(pack).filter(move |field| !field.is_over(now))
    }
}

/// The fields of a large hash, indexed by name and, for those with a TTL, by expiry time.
pub(crate) struct TimedMembers {
    members: Members,
    /// Ordered by expiry time, then by handle.
    order: Order,
}

impl TimedMembers {
    /// See [`Members::duplicate`].
    pub(super) fn duplicate(&mut self, heap: &mut Heap) -> Option<TimedMembers> {
        Some(TimedMembers {
            members: self.members.duplicate(heap)?,
            order: self.order.clone(),
        })
    }

    #[inline]
    fn member_count(&self) -> usize {
        self.members.len()
    }

    /// A hash defers no removals.
    fn purge(&mut self, _: &mut Heap, _budget: usize) -> usize {
        0
    }

    /// Wraps fields that have no TTL yet. O(1).
    pub(crate) fn of(members: Members) -> TimedMembers {
        TimedMembers {
            members,
            order: Order::default(),
        }
    }

    /// Builds a hash from distinct fields.
    pub(crate) fn of_fields<'f>(
        fields: impl Iterator<Item = Field<'f>> + Clone,
        seed: &KeySeed,
        heap: &mut Heap,
    ) -> TimedMembers {
        let mut members =
            TimedMembers::of(Members::with_capacity(seed, fields.clone().count(), heap));
        for field in fields {
            members.set(heap, field.name, field.value, field.deadline);
        }
        members
    }

    /// The fields without the expiry index, for snapshots; see [`super::snapshot_cursor`].
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Like [`TimedMembers::members`]. The caller must not change the fields themselves.
    pub(crate) fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }

    /// The number of fields, including expired ones that have not been removed.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// The number of expired fields. O(log n).
    fn expired_len(&self, now: u64) -> usize {
        self.order.place(|entry| entry.score <= now as f64)
    }

    /// The expiry bounds. O(log n).
    pub(crate) fn ends(&self) -> FieldEnds {
        let timed = self.order.len();
        let at = |place| Deadline(self.order.at(place).score as u64);
        FieldEnds {
            first: (timed > 0).then(|| at(0)),
            last: (timed > 0 && timed == self.len()).then(|| at(timed - 1)),
        }
    }

    /// Looks up a field, even if it has expired.
    pub(crate) fn get<'h>(&'h self, heap: &'h Heap, name: &[u8]) -> Option<Field<'h>> {
        self.members
            .find(heap, name)
            .map(|handle| field_of(self.members.store.record(heap, handle)))
    }

    /// Sets a field's value and expiry time. Returns whether it is new.
    pub(crate) fn set(
        &mut self,
        heap: &mut Heap,
        name: &[u8],
        value: &[u8],
        deadline: Option<Deadline>,
    ) -> bool {
        self.unindex_deadline(heap, name);
        let (is_new, handle) = self.members.put_until(heap, name, value, deadline);
        if let Some(deadline) = deadline {
            let entry = Entry {
                score: deadline.0 as f64,
                handle,
            };
            let place = self.place(entry);
            self.order
                .change(heap, |order, _| order.insert(place, entry));
        }
        self.members.detach_if_big(
            heap,
            Some(Index {
                order: &mut self.order,
                breaks_ties_by_handle: true,
            }),
        );
        is_new
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, heap: &mut Heap, name: &[u8]) -> bool {
        self.unindex_deadline(heap, name);
        self.members.remove(heap, name)
    }

    /// Removes up to `limit` expired fields, earliest first, and passes each name to `on_removed`.
    /// Returns the number removed.
    pub(crate) fn remove_expired(
        &mut self,
        heap: &mut Heap,
        now: u64,
        limit: usize,
        on_removed: &mut dyn FnMut(&[u8]),
    ) -> usize {
        let count = self.expired_len(now).min(limit);
        let mut name = Vec::new();
        for _ in 0..count {
            let entry = self.order.change(heap, |order, _| order.remove(0));
            name.clear();
            name.extend_from_slice(self.members.store.record(heap, entry.handle).key());
            on_removed(&name);
            self.members.remove(heap, &name);
        }
        count
    }

    /// All fields, packed. O(n).
    pub(crate) fn pack(&self, heap: &Heap) -> Packer {
        let mut packer = Packer::default();
        self.members.visit_records(heap, |record| {
            packer.push_pair(record.key(), &stored(record.value(), record.deadline()))
        });
        packer
    }

    /// Removes a field from the expiry index before its record changes.
    fn unindex_deadline(&mut self, heap: &mut Heap, name: &[u8]) {
        let Some(handle) = self.members.find(heap, name) else {
            return;
        };
        if let Some(deadline) = self.members.store.record(heap, handle).deadline() {
            let place = self.place(Entry {
                score: deadline.0 as f64,
                handle,
            });
            self.order.change(heap, |order, _| order.remove(place));
        }
    }

    /// The rank of an entry, or its insertion point.
    fn place(&self, entry: Entry) -> usize {
        self.order.place(|other| key_of(other) < key_of(entry))
    }
}

impl LargeValue for TimedMembers {
    indexed_members_methods!();

    fn check(&self, heap: &Heap) {
        self.members.check(heap);
        self.order
            .check(&mut |left, right| key_of(left) < key_of(right));
        let mut timed = 0;
        self.members.visit_records(heap, |record| {
            timed += usize::from(record.deadline().is_some())
        });
        assert_eq!(timed, self.order.len(), "number of fields with a TTL");
        self.order.visit(0..timed, Direction::Up, &mut |entry| {
            let deadline = self
                .members
                .store
                .record(heap, entry.handle)
                .deadline()
                .map(|deadline| deadline.0 as f64);
            assert_eq!(
                deadline,
                Some(entry.score),
                "the index and the record disagree on an expiry time"
            );
        });
    }

    fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        self.members.reattach_if_small(
            heap,
            pass,
            Some(Index {
                order: &mut self.order,
                breaks_ties_by_handle: true,
            }),
        );
        let next = self
            .members
            .defrag_with(heap, pass, cursor, |store, heap, old, handle| {
                let Some(deadline) = store.record(heap, handle).deadline() else {
                    return;
                };
                // Handles break ties, so the entry's position changes.
                let score = deadline.0 as f64;
                let before = self.order.bytes();
                self.order
                    .remove_scored(score, |other| other.bits() <= old.bits());
                self.order.insert_scored(Entry { score, handle }, |other| {
                    other.bits() < handle.bits()
                });
                heap.note_directory(before, self.order.bytes());
            });
        next.or_else(|| self.order.defrag(pass, cursor))
    }

    fn undo(&mut self, heap: &mut Heap) {
        for OldMember { name, value } in self.members.undo.take() {
            match value {
                Some((value, deadline)) => self.set(heap, &name, &value, deadline),
                None => self.remove(heap, &name),
            };
        }
    }

    fn emit_next(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        self.members.emit_next(heap, budget, out)
    }

    fn snapshot_saved_bytes(&self) -> Option<usize> {
        self.members.snapshot_saved_bytes()
    }

    fn end_snapshot(&mut self) -> Option<Large> {
        self.members.end_snapshot()
    }
}

/// The sort key. Handles break ties, so comparisons read no records.
#[inline]
fn key_of(entry: Entry) -> (f64, u32) {
    (entry.score, entry.handle.bits())
}

#[inline]
fn field_of(record: Record<'_>) -> Field<'_> {
    Field {
        name: record.key(),
        value: record.value(),
        deadline: record.deadline(),
    }
}

#[cfg(test)]
mod tests;
