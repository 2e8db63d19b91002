//! A large sorted set: its members by their bytes, and by score.
//!
//! Members are records whose value is their score ([`Members`]); the [`Order`] holds their handles. The same score is in both
//! places, so that most steps of a search need no record.

use super::members::{Index, Members, Seat};
use super::order::{Direction, Entry, Order};
use super::pack::{Packer, SCORE_BYTES};
use super::snapshot_cursor::{Budget, Early, MARK_MAX};
use super::sorted_set::Point;
use super::undo::{OldMember, UndoLog};
use crate::key::KeySeed;
use crate::shard::Shard;
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record;
use std::ops::Range;

/// See the head of this file.
pub(crate) struct Ranked {
    members: Members,
    order: Order,
    /// The last mark that was used, see [`super::snapshot_cursor`].
    mark: u32,
    leaving: Option<Box<Leaving>>,
}

/// What is still to leave of a sorted set. It leaves in order, because then it is made again in order.
struct Leaving {
    next: Next,
    early: Early,
}

/// Where the members begin that have not left.
enum Next {
    /// None has.
    Start,
    /// At this score and member.
    At(f64, Box<[u8]>),
    /// All have.
    End,
}

impl Next {
    /// Whether a member is one of them.
    fn covers(&self, score: f64, member: &[u8]) -> bool {
        match self {
            Next::Start => true,
            Next::At(first, next) => !Point::At(*first, next).is_past(score, || member),
            Next::End => false,
        }
    }
}

/// Where a member of a sorted set is, or would be, and its score if it is there. Good until the set changes.
#[derive(Clone, Copy)]
pub(crate) struct Standing {
    seat: Seat,
    pub(crate) score: Option<f64>,
}

impl Ranked {
    /// Of members that are all different, in order.
    pub(crate) fn of<'e>(scored: impl Iterator<Item = (&'e [u8], f64)>, shard: &mut Shard) -> Ranked {
        let mut ranked = Ranked::new(&shard.config.key_seed);
        for (place, (member, score)) in scored.enumerate() {
            let handle = ranked.members.put(&mut shard.heap, member, &score.to_le_bytes()).1;
            ranked.change_order(&mut shard.heap, |order| order.insert(place, Entry { score, handle }));
            ranked.detach_if_big(&mut shard.heap);
        }
        ranked
    }

    /// None yet.
    pub(crate) fn new(seed: &KeySeed) -> Ranked {
        Ranked { members: Members::new(seed), order: Order::default(), mark: 0, leaving: None }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Its members by their bytes.
    #[inline]
    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    pub(super) fn undo_log(&mut self) -> &mut UndoLog<OldMember> {
        &mut self.members.undo
    }

    /// The score of a member.
    #[inline]
    pub(crate) fn score(&self, heap: &Heap, member: &[u8]) -> Option<f64> {
        self.members.get(heap, member).map(score_of)
    }

    /// The place of a member, and its score.
    pub(crate) fn find(&self, heap: &Heap, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(heap, member)?;
        Some((self.place(heap, &Point::At(score, member)), score))
    }

    /// How many members lie before a point.
    pub(crate) fn place(&self, heap: &Heap, point: &Point<'_>) -> usize {
        self.order.place(|entry| point.is_past(entry.score, || self.members.name(heap, entry.handle)))
    }

    /// The member at a place that there is, and its score.
    pub(crate) fn at<'h>(&'h self, heap: &'h Heap, place: usize) -> (&'h [u8], f64) {
        let entry = self.order.at(place);
        (self.members.name(heap, entry.handle), entry.score)
    }

    /// Adds a member that is most likely the last one, and certainly new. Whether it was.
    pub(crate) fn append(&mut self, heap: &mut Heap, member: &[u8], score: f64) -> bool {
        let len = self.len();
        let is_last = len == 0 || {
            let (last, last_score) = self.at(heap, len - 1);
            Point::At(score, member).is_past(last_score, || last)
        };
        if !is_last {
            self.set(heap, member, score);
        } else if let (true, handle) = self.members.put(heap, member, &score.to_le_bytes()) {
            self.change_order(heap, |order| order.insert(len, Entry { score, handle }));
            self.detach_if_big(heap);
        }
        self.len() > len
    }

    /// Puts a member, or gives it another score.
    pub(crate) fn set(&mut self, heap: &mut Heap, member: &[u8], score: f64) {
        let standing = self.standing(heap, member);
        self.set_at(heap, standing, member, score);
    }

    /// What a member has, and where, so that it can be changed at once.
    #[inline]
    pub(crate) fn standing(&self, heap: &Heap, member: &[u8]) -> Standing {
        let seat = self.members.seek(heap, member);
        Standing { seat, score: seat.record().map(|handle| score_of(self.members.store.record(heap, handle).value())) }
    }

    /// Puts a member, or gives it another score, where it was found.
    pub(crate) fn set_at(&mut self, heap: &mut Heap, standing: Standing, member: &[u8], score: f64) {
        if let Some(before) = standing.score {
            self.take_out(heap, member, before);
        }
        let handle = self.members.put_at(heap, standing.seat, member, &score.to_le_bytes(), None).1;
        if self.leaving.as_ref().is_some_and(|leaving| leaving.next.covers(score, member)) {
            record::set_access(self.members.store.bytes_mut(heap, handle), self.mark);
        }
        let before = self.order.bytes();
        self.order.insert_scored(Entry { score, handle }, |other| self.members.name(heap, other) < member);
        heap.note_directory(before, self.order.bytes());
        self.detach_if_big(heap);
    }

    fn detach_if_big(&mut self, heap: &mut Heap) {
        self.members.detach_if_big(heap, Some(Index { order: &mut self.order, breaks_ties_by_handle: false }));
    }

    /// Whether it was there.
    pub(crate) fn remove(&mut self, heap: &mut Heap, member: &[u8]) -> bool {
        let Some(score) = self.score(heap, member) else { return false };
        self.take_out(heap, member, score);
        self.members.remove(heap, member)
    }

    /// Takes a member that is there out of the order, before it gets another place or goes.
    fn take_out(&mut self, heap: &mut Heap, member: &[u8], score: f64) {
        let before = self.order.bytes();
        let entry = self.order.remove_scored(score, |other| self.members.name(heap, other) <= member);
        heap.note_directory(before, self.order.bytes());
        debug_assert_eq!(self.members.name(heap, entry.handle), member, "a member whose place is another's");
        self.leave_early(heap, entry);
    }

    /// Removes the member at a place that there is.
    pub(crate) fn remove_at(&mut self, heap: &mut Heap, place: usize) {
        let entry = self.change_order(heap, |order| order.remove(place));
        self.leave_early(heap, entry);
        let member = self.members.name(heap, entry.handle).to_vec();
        self.members.remove(heap, &member);
    }

    /// Shows the members at some places, all of which there are, and their scores.
    pub(crate) fn visit<'h>(&'h self, heap: &'h Heap, places: Range<usize>, direction: Direction, visit: &mut dyn FnMut(&'h [u8], f64)) {
        self.order.visit(places, direction, &mut |entry| visit(self.members.name(heap, entry.handle), entry.score));
    }

    /// Shows the members of some hashes, as [`Members::scan`] does.
    pub(crate) fn scan(&self, heap: &Heap, cursor: u32, visit: &mut dyn FnMut(&[u8], f64)) -> Option<u32> {
        self.members.scan(heap, cursor, &mut |member, score| visit(member, score_of(score)))
    }

    /// See [`Large::defrag`](crate::collection::Large::defrag).
    pub(super) fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        self.members.reattach_if_small(heap, pass, Some(Index { order: &mut self.order, breaks_ties_by_handle: false }));
        let next = self.members.defrag(heap, pass, cursor, |store, heap, _, handle| {
            let record = store.record(heap, handle);
            self.order
                .replace_scored(Entry { score: score_of(record.value()), handle }, |other| store.record(heap, other).key() <= record.key());
        });
        next.or_else(|| self.order.defrag(pass, cursor))
    }

    /// Begins to leave as it is now, see [`super::snapshot_cursor`]. O(1).
    pub(crate) fn begin_leaving(&mut self) {
        self.mark = self.mark % MARK_MAX + 1;
        self.leaving = Some(Box::new(Leaving { next: Next::Start, early: Early::default() }));
    }

    /// Ends that, whatever has left.
    pub(crate) fn end_leaving(&mut self) {
        self.leaving = None;
    }

    /// Bytes that wait to leave beside the members themselves; `None` if it does not leave.
    pub(crate) fn early_bytes(&self) -> Option<usize> {
        self.leaving.as_ref().map(|leaving| leaving.early.bytes())
    }

    /// Gives the next members that leave. Whether those were the last.
    pub(crate) fn leave(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        let Some(mut leaving) = self.leaving.take() else { return true };
        if leaving.early.give(out) {
            *out = in_order(out);
        } else {
            let place = match &leaving.next {
                Next::Start => 0,
                Next::At(score, member) => self.place(heap, &Point::At(*score, member)),
                Next::End => self.len(),
            };
            let mut entries = Vec::new();
            let end = self.len().min(place.saturating_add(budget.len.max(1)));
            self.order.visit(place..end, Direction::Up, &mut |entry| {
                self.members.store.prefetch(heap, entry.handle);
                entries.push(entry);
            });
            let mut passed = 0;
            for entry in entries {
                if budget.is_spent(out) {
                    break;
                }
                let record = self.members.store.record(heap, entry.handle);
                if record.access() == self.mark {
                    // Nobody asks for marks behind the walk, and so none stays when it is through.
                    record::set_access(self.members.store.bytes_mut(heap, entry.handle), 0);
                } else {
                    out.push_scored(record.key(), entry.score);
                }
                passed += 1;
            }
            leaving.next = if place + passed < self.len() {
                let (member, score) = self.at(heap, place + passed);
                Next::At(score, member.into())
            } else {
                Next::End
            };
        }
        let is_over = matches!(leaving.next, Next::End) && leaving.early.is_empty();
        self.leaving = Some(leaving);
        is_over
    }

    /// A member is about to change or to go: as it was it leaves now, unless it has.
    #[inline]
    fn leave_early(&mut self, heap: &Heap, entry: Entry) {
        let Some(leaving) = &mut self.leaving else { return };
        let record = self.members.store.record(heap, entry.handle);
        if record.access() != self.mark && leaving.next.covers(entry.score, record.key()) {
            leaving.early.pack().push_scored(record.key(), entry.score);
        }
    }

    /// Memory of all members' records.
    pub(crate) fn record_bytes(&self) -> usize {
        self.members.record_bytes()
    }

    /// Memory of all members, of their table and of their order.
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
            if !self.change_order(heap, |order| order.free_leaf()) {
                return freed + self.members.free_some(heap, budget - freed);
            }
            freed += 1;
        }
        freed
    }

    /// Proves that both sides hold the same.
    ///
    /// # Panics
    /// If they do not.
    pub(crate) fn check(&self, heap: &Heap) {
        self.members.check(heap);
        let mut count = 0;
        let key = |entry: Entry| (entry.score, self.members.name(heap, entry.handle));
        self.order.check(&mut |left, right| key(left) < key(right));
        self.order.visit(0..self.len(), Direction::Up, &mut |entry| {
            let score = self.score(heap, self.members.name(heap, entry.handle)).map(f64::to_bits);
            assert_eq!(score, Some(entry.score.to_bits()), "a member with two scores");
            count += 1;
        });
        assert_eq!(count, self.len());
    }

    /// Does something that may change how much memory the order has.
    fn change_order<T>(&mut self, heap: &mut Heap, change: impl FnOnce(&mut Order) -> T) -> T {
        let before = self.order.bytes();
        let result = change(&mut self.order);
        heap.note_directory(before, self.order.bytes());
        result
    }
}

/// The same members by score, then by bytes, as a pack must have them.
fn in_order(packer: &Packer) -> Packer {
    let mut scored: Vec<(f64, &[u8])> = packer.pack().scored().map(|(member, score)| (score, member)).collect();
    scored.sort_by(|left, right| left.partial_cmp(right).expect("a score is a number"));
    let mut sorted = Packer::default();
    scored.into_iter().for_each(|(score, member)| sorted.push_scored(member, score));
    sorted
}

#[inline]
pub(super) fn score_of(value: &[u8]) -> f64 {
    let bytes: [u8; SCORE_BYTES] = value.try_into().expect("the value of a member is its score");
    f64::from_le_bytes(bytes)
}
