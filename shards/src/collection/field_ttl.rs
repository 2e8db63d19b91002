//! The encoding of hashes with per-field expiry times.
//!
//! A hash converts to this encoding when a field first gets a TTL, and does not convert back. Its value starts with [`FieldEnds`]. In
//! the packed form, each field's value has a six-byte expiry prefix (zero for none). In the large form ([`TimedMembers`]), each
//! field's record stores its expiry time as a key's record does.
//!
//! [`Timed`] reads the hash at a given time and hides expired fields, whether or not they have been freed.

use super::members::{Index, Members};
use super::order::{Direction, Entry, Order};
use super::pack::{Pack, Packer};
use crate::key::KeySeed;
use crate::rng::Rng;
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record::{DEADLINE_BYTES, Deadline, FieldEnds, Kind, Record, put_field_deadline, take_field_deadline};

/// Places drawn by chance until a field that is not over must be looked for. So many are only in vain while the wheel has yet to
/// free most of a large hash.
const DRAWS_MAX: usize = 256;

/// Whether a record's value is a whole hash of this form.
pub(crate) fn check(value: &[u8]) -> bool {
    let Some((ends, packed)) = FieldEnds::take(value) else { return false };
    Pack::check(Kind::Hash, packed)
        && Pack::trusted(packed)
            .pairs()
            .all(|(_, stored)| take_field_deadline(stored).is_some_and(|(at, _)| at.is_none_or(|at| at <= Deadline::MAX)))
        && ends == ends_of(&Pack::trusted(packed))
}

/// Fields with their deadlines and values, packed.
#[inline]
pub(crate) fn fields<'a>(pack: &Pack<'a>) -> impl Iterator<Item = Field<'a>> + Clone + use<'a> {
    pack.pairs().map(|(name, stored)| {
        let (deadline, value) = take_field_deadline(stored).expect("each value has a deadline in front of it");
        Field { name, value, deadline }
    })
}

/// When packed fields end.
pub(crate) fn ends_of(pack: &Pack<'_>) -> FieldEnds {
    FieldEnds::of(fields(pack).map(|field| field.deadline))
}

/// A value with its deadline in front, as it is packed.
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

/// Packed fields as a hash without deadlines has them.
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
        Timed { form: Form::Packed(pack), now }
    }

    pub(crate) fn large(members: &'a TimedMembers, heap: &'a Heap, now: u64) -> Timed<'a> {
        Timed { form: Form::Large(members, heap), now }
    }

    /// Whether looking for a field takes the same time whatever the length.
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.form, Form::Large(..))
    }

    /// How many fields. O(n) if packed.
    pub(crate) fn len(&self) -> usize {
        match self.form {
            Form::Packed(pack) => self.alive(&pack).count(),
            Form::Large(members, _) => members.len() - members.over(self.now),
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'a>> {
        match self.form {
            Form::Packed(pack) => self.alive(&pack).find(|field| field.name == name),
            Form::Large(members, heap) => members.get(heap, name).filter(|field| !field.is_over(self.now)),
        }
    }

    /// Shows every field.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(Field<'a>)) {
        match self.form {
            Form::Packed(pack) => self.alive(&pack).for_each(visit),
            Form::Large(members, heap) => members.members.visit_records(heap, |record| self.show(field_of(record), visit)),
        }
    }

    /// Some field, each as likely as the next. `None` if there are none.
    pub(crate) fn pick(&self, chance: &mut Rng) -> Option<Field<'a>> {
        let len = self.len();
        if len == 0 {
            return None;
        }
        let (members, heap) = match self.form {
            Form::Packed(pack) => return self.alive(&pack).nth(chance.below(len)),
            Form::Large(members, heap) => (members, heap),
        };
        let drawn = (0..DRAWS_MAX)
            .find_map(|_| members.members.pick_record(heap, || chance.next()).map(field_of).filter(|field| !field.is_over(self.now)));
        drawn.or_else(|| {
            let (mut nth, mut picked) = (chance.below(len), None);
            self.visit(&mut |field| {
                picked = if nth == 0 { Some(field) } else { picked };
                nth = nth.wrapping_sub(1);
            });
            picked
        })
    }

    /// Shows the fields of some hashes, from `cursor` on; all of packed ones. Returns where to go on, `None` at the end.
    pub(crate) fn scan(&self, cursor: u32, visit: &mut dyn FnMut(Field<'a>)) -> Option<u32> {
        match self.form {
            Form::Packed(_) => {
                self.visit(visit);
                None
            }
            Form::Large(members, heap) => members.members.scan_records(heap, cursor, |record| self.show(field_of(record), visit)),
        }
    }

    fn show(&self, field: Field<'a>, visit: &mut dyn FnMut(Field<'a>)) {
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
    /// Of fields none of which has a deadline yet. O(1).
    pub(crate) fn of(members: Members) -> TimedMembers {
        TimedMembers { members, order: Order::default() }
    }

    /// Of fields that are all different.
    pub(crate) fn of_fields<'f>(fields: impl Iterator<Item = Field<'f>> + Clone, seed: &KeySeed, heap: &mut Heap) -> TimedMembers {
        let mut members = TimedMembers::of(Members::with_capacity(seed, fields.clone().count(), heap));
        for field in fields {
            members.set(heap, field.name, field.value, field.deadline);
        }
        members
    }

    /// Its fields without their order, to let them leave: see [`super::snapshot_cursor`].
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// The same for changing nothing but that.
    pub(crate) fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }

    /// How many fields, those included that are over and not removed yet.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// How many of them are over. O(log n).
    fn over(&self, now: u64) -> usize {
        self.order.place(|entry| entry.score <= now as f64)
    }

    /// When they end. O(log n).
    pub(crate) fn ends(&self) -> FieldEnds {
        let timed = self.order.len();
        let at = |place| Deadline(self.order.at(place).score as u64);
        FieldEnds { first: (timed > 0).then(|| at(0)), last: (timed > 0 && timed == self.len()).then(|| at(timed - 1)) }
    }

    /// A field, over or not.
    pub(crate) fn get<'h>(&'h self, heap: &'h Heap, name: &[u8]) -> Option<Field<'h>> {
        self.members.find(heap, name).map(|handle| field_of(self.members.store.record(heap, handle)))
    }

    /// Gives a field this value and this deadline. Whether it is new.
    pub(crate) fn set(&mut self, heap: &mut Heap, name: &[u8], value: &[u8], deadline: Option<Deadline>) -> bool {
        self.forget_deadline(heap, name);
        let (is_new, handle) = self.members.put_until(heap, name, value, deadline);
        if let Some(deadline) = deadline {
            let entry = Entry { score: deadline.0 as f64, handle };
            let place = self.place(entry);
            self.change_order(heap, |order| order.insert(place, entry));
        }
        self.members.detach_if_big(heap, Some(Index { order: &mut self.order, breaks_ties_by_handle: true }));
        is_new
    }

    /// Whether it was there.
    pub(crate) fn remove(&mut self, heap: &mut Heap, name: &[u8]) -> bool {
        self.forget_deadline(heap, name);
        self.members.remove(heap, name)
    }

    /// Removes fields that are over, the first ones first, at most so many, and shows the name of each. How many.
    pub(crate) fn remove_over(&mut self, heap: &mut Heap, now: u64, most: usize, gone: &mut dyn FnMut(&[u8])) -> usize {
        let count = self.over(now).min(most);
        let mut name = Vec::new();
        for _ in 0..count {
            let entry = self.change_order(heap, |order| order.remove(0));
            name.clear();
            name.extend_from_slice(self.members.store.record(heap, entry.handle).key());
            gone(&name);
            self.members.remove(heap, &name);
        }
        count
    }

    /// See [`Large::defrag`](crate::collection::Large::defrag).
    pub(super) fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        self.members.reattach_if_small(heap, pass, Some(Index { order: &mut self.order, breaks_ties_by_handle: true }));
        let next = self.members.defrag(heap, pass, cursor, |store, heap, old, handle| {
            let Some(deadline) = store.record(heap, handle).deadline() else { return };
            // Handles break ties, so the entry's position changes.
            let (score, before) = (deadline.0 as f64, self.order.bytes());
            self.order.remove_scored(score, |other| other.bits() <= old.bits());
            self.order.insert_scored(Entry { score, handle }, |other| other.bits() < handle.bits());
            heap.note_directory(before, self.order.bytes());
        });
        next.or_else(|| self.order.defrag(pass, cursor))
    }

    /// All fields, packed. O(n).
    pub(crate) fn pack(&self, heap: &Heap) -> Packer {
        let mut packer = Packer::default();
        self.members.visit_records(heap, |record| packer.push_pair(record.key(), &stored(record.value(), record.deadline())));
        packer
    }

    /// Memory of all fields, of their table and of their order.
    pub(crate) fn bytes(&self, heap: &Heap) -> usize {
        self.members.bytes(heap) + self.order.bytes()
    }

    /// Of that, what is not in the heap.
    pub(crate) fn directory_bytes(&self) -> usize {
        self.members.directory_bytes() + self.order.bytes()
    }

    /// Takes about so many pieces apart. How many; none when nothing is left.
    pub(crate) fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let mut freed = 0;
        // First the order, whose handles would otherwise name what is gone.
        while freed < budget.max(1) {
            if !self.change_order(heap, Order::free_leaf) {
                return freed + self.members.free_some(heap, budget - freed);
            }
            freed += 1;
        }
        freed
    }

    /// Proves that each deadline is in the order, and nothing else.
    ///
    /// # Panics
    /// If that is not so.
    pub(crate) fn check(&self, heap: &Heap) {
        self.members.check(heap);
        self.order.check(&mut |left, right| key_of(left) < key_of(right));
        let mut timed = 0;
        self.members.visit_records(heap, |record| timed += usize::from(record.deadline().is_some()));
        assert_eq!(timed, self.order.len(), "fields with a deadline");
        self.order.visit(0..timed, Direction::Up, &mut |entry| {
            let deadline = self.members.store.record(heap, entry.handle).deadline().map(|deadline| deadline.0 as f64);
            assert_eq!(deadline, Some(entry.score), "a field with two deadlines");
        });
    }

    /// Takes a field's deadline out of the order, before its record changes.
    fn forget_deadline(&mut self, heap: &mut Heap, name: &[u8]) {
        let Some(handle) = self.members.find(heap, name) else { return };
        if let Some(deadline) = self.members.store.record(heap, handle).deadline() {
            let place = self.place(Entry { score: deadline.0 as f64, handle });
            self.change_order(heap, |order| order.remove(place));
        }
    }

    /// Where an entry is, or belongs.
    fn place(&self, entry: Entry) -> usize {
        self.order.place(|other| key_of(other) < key_of(entry))
    }

    /// Does something that may change how much memory the order has.
    fn change_order<T>(&mut self, heap: &mut Heap, change: impl FnOnce(&mut Order) -> T) -> T {
        let before = self.order.bytes();
        let result = change(&mut self.order);
        heap.note_directory(before, self.order.bytes());
        result
    }
}

/// What entries are ordered by: records of the same deadline need not be read for it.
#[inline]
fn key_of(entry: Entry) -> (f64, u32) {
    (entry.score, entry.handle.bits())
}

#[inline]
fn field_of(record: Record<'_>) -> Field<'_> {
    Field { name: record.key(), value: record.value(), deadline: record.deadline() }
}

#[cfg(test)]
mod tests;
