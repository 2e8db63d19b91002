//! A large sorted set, indexed by member and by score.
//!
//! Members are records whose value is their score ([`Members`]), and the [`Order`] holds their
//! handles. The score is stored in both, so most search steps read no record.
//!
//! Removing a long range only cuts it out of the order. Its members stay in the table as
//! *tombstones* until [`Ranked::purge`] frees them, and meanwhile a lookup checks that the order
//! has the member it found.

use super::indexed::indexed_members_methods;
use super::members::{Index, Lookup, Members};
use super::order::{Direction, Entry, Order};
use super::pack::{Packer, SCORE_BYTES};
use super::snapshot_cursor::{Budget, Early, MARK_MAX};
use super::sorted_set::Point;
use super::undo::OldMember;
use crate::key::KeySeed;
use crate::storage::heap::{Handle, Heap, Relocation};
use crate::storage::record;
use crate::value::{Large, LargeValue};
use std::ops::Range;

/// A range of this many members is freed incrementally.
const DEFERRED_LEN_MIN: usize = 1024;

/// From this many members, cutting a range out of the index costs less than removing each.
const BULK_LEN_MIN: usize = 16;

/// A large sorted set.
pub(crate) struct Ranked {
    members: Members,
    order: Order,
    /// The number of tombstones in `members`.
    tombstones: usize,
    /// The last snapshot mark; see [`super::snapshot_cursor`].
    mark: u32,
    snapshot: Option<Box<SnapshotCursor>>,
}

/// Serialization progress of a sorted set. Members are emitted in order, so that loading rebuilds
/// the set in order.
struct SnapshotCursor {
    next: Next,
    early: Early,
}

/// The position of the first member not yet emitted.
enum Next {
    /// Nothing has been emitted.
    Start,
    /// At this score and member.
    At(f64, Box<[u8]>),
    /// Everything has been emitted.
    End,
}

impl Next {
    /// Whether a member is at or ahead of the cursor.
    fn covers(&self, score: f64, member: &[u8]) -> bool {
        match self {
            Next::Start => true,
            Next::At(first, next) => !Point::At(*first, next).is_past(score, || member),
            Next::End => false,
        }
    }
}

/// The result of looking up a member, with its score if it exists. Valid until the set changes.
#[derive(Clone, Copy)]
pub(crate) struct ScoredLookup {
    lookup: Lookup,
    pub(crate) score: Option<f64>,
}

impl Ranked {
    /// Builds a set from `count` distinct members in sorted order.
    pub(crate) fn of<'e>(
        count: usize,
        scored: impl Iterator<Item = (&'e [u8], f64)>,
        key_seed: &KeySeed,
        heap: &mut Heap,
    ) -> Ranked {
        let mut ranked = Ranked {
            members: Members::with_capacity(key_seed, count, heap),
            ..Ranked::new(key_seed)
        };
        for (place, (member, score)) in scored.enumerate() {
            let handle = ranked.members.put(heap, member, &score.to_le_bytes()).1;
            ranked.order.change(heap, |order, _| {
                order.insert(place, Entry { score, handle })
            });
            ranked.detach_if_big(heap);
        }
        ranked
    }

    /// An empty set.
    pub(crate) fn new(seed: &KeySeed) -> Ranked {
        Ranked {
            members: Members::new(seed),
            order: Order::default(),
            tombstones: 0,
            mark: 0,
            snapshot: None,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.member_count()
    }

    #[inline]
    fn member_count(&self) -> usize {
        self.members.len() - self.tombstones
    }

    /// See [`Members::duplicate`].
    pub(super) fn duplicate(&mut self, heap: &mut Heap) -> Option<Ranked> {
        if self.order.has_cut() {
            return None;
        }
        Some(Ranked {
            members: self.members.duplicate(heap)?,
            order: self.order.clone(),
            tombstones: 0,
            mark: self.mark,
            snapshot: None,
        })
    }

    /// The score in a record of the table, unless it is a tombstone.
    #[inline]
    fn live_score(&self, heap: &Heap, handle: Handle) -> Option<f64> {
        let record = self.members.store.record(heap, handle);
        Some(score_of(record.value()))
            .filter(|score| self.tombstones == 0 || self.is_ranked(heap, record.key(), *score))
    }

    #[cold]
    fn is_ranked(&self, heap: &Heap, member: &[u8], score: f64) -> bool {
        let place = self.place(heap, &Point::At(score, member));
        place < self.len() && self.at(heap, place).0 == member
    }

    /// The score of a member.
    #[inline]
    pub(crate) fn score(&self, heap: &Heap, member: &[u8]) -> Option<f64> {
        self.live_score(heap, self.members.find(heap, member)?)
    }

    /// A member's rank and score.
    pub(crate) fn find(&self, heap: &Heap, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(heap, member)?;
        Some((self.place(heap, &Point::At(score, member)), score))
    }

    /// The number of members before a point.
    pub(crate) fn place(&self, heap: &Heap, point: &Point<'_>) -> usize {
        self.order
            .place(|entry| point.is_past(entry.score, || self.members.name(heap, entry.handle)))
    }

    /// The member and score at a rank, which must exist.
    pub(crate) fn at<'h>(&'h self, heap: &'h Heap, place: usize) -> (&'h [u8], f64) {
        let entry = self.order.at(place);
        (self.members.name(heap, entry.handle), entry.score)
    }

    /// Adds a member that is expected to be new and usually sorts last. Returns whether it was new.
    pub(crate) fn append(&mut self, heap: &mut Heap, member: &[u8], score: f64) -> bool {
        let len = self.len();
        let is_last = len == 0 || {
            let (last, last_score) = self.at(heap, len - 1);
            Point::At(score, member).is_past(last_score, || last)
        };
        if !is_last || self.tombstones > 0 {
            self.set(heap, member, score);
        } else if let (true, handle) = self.members.put(heap, member, &score.to_le_bytes()) {
            self.order
                .change(heap, |order, _| order.insert(len, Entry { score, handle }));
            self.detach_if_big(heap);
        }
        self.len() > len
    }

    /// Inserts a member or updates its score.
    pub(crate) fn set(&mut self, heap: &mut Heap, member: &[u8], score: f64) {
        let found = self.seek(heap, member);
        self.set_at(heap, found, member, score);
    }

    /// Looks up a member for a following [`Ranked::set_at`].
    #[inline]
    pub(crate) fn seek(&self, heap: &Heap, member: &[u8]) -> ScoredLookup {
        let lookup = self.members.seek(heap, member);
        ScoredLookup {
            lookup,
            score: lookup
                .record()
                .and_then(|handle| self.live_score(heap, handle)),
        }
    }

    /// Like [`Ranked::set`], for a member that has already been looked up.
    pub(crate) fn set_at(
        &mut self,
        heap: &mut Heap,
        found: ScoredLookup,
        member: &[u8],
        score: f64,
    ) {
        let mut lookup = found.lookup;
        if let Some(before) = found.score {
            self.unindex(heap, member, before);
        } else if lookup.record().is_some() {
            lookup = self.members.unlink(heap, lookup);
            self.tombstones -= 1;
        }
        let handle = self
            .members
            .put_at(heap, lookup, member, &score.to_le_bytes(), None)
            .1;
        if self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.next.covers(score, member))
        {
            record::set_access(self.members.store.bytes_mut(heap, handle), self.mark);
        }
        self.order.change(heap, |order, heap| {
            order.insert_scored(Entry { score, handle }, |other| {
                self.members.name(heap, other) < member
            })
        });
        self.detach_if_big(heap);
    }

    fn detach_if_big(&mut self, heap: &mut Heap) {
        self.members.detach_if_big(
            heap,
            Some(Index {
                order: &mut self.order,
                breaks_ties_by_handle: false,
            }),
        );
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, heap: &mut Heap, member: &[u8]) -> bool {
        let Some(score) = self.score(heap, member) else {
            return false;
        };
        self.unindex(heap, member, score);
        self.members.remove(heap, member)
    }

    /// Removes an existing member from the score index before it is moved or deleted.
    fn unindex(&mut self, heap: &mut Heap, member: &[u8], score: f64) {
        let entry = self.order.change(heap, |order, heap| {
            order.remove_scored(score, |other| self.members.name(heap, other) <= member)
        });
        debug_assert_eq!(
            self.members.name(heap, entry.handle),
            member,
            "the index entry belongs to another member"
        );
        self.emit_early(heap, entry);
    }

    /// Removes the members in a range of ranks, all of which must exist. With `may_defer`, the
    /// caller must see to [`Ranked::purge`].
    pub(crate) fn remove_places(&mut self, heap: &mut Heap, places: Range<usize>, may_defer: bool) {
        let is_observed = self.snapshot.is_some() || self.is_undo_active();
        if may_defer
            && places.len() >= DEFERRED_LEN_MIN
            && self.members.store.is_detached()
            && !is_observed
        {
            self.tombstones += places.len();
            self.order.change(heap, |order, _| order.cut(places));
        } else if places.len() >= BULK_LEN_MIN && !is_observed && !self.needs_purge() {
            self.tombstones += places.len();
            self.order.change(heap, |order, _| order.cut(places));
            self.purge(heap, usize::MAX);
        } else {
            places
                .clone()
                .for_each(|_| self.remove_at(heap, places.start));
        }
    }

    /// Whether [`Ranked::purge`] has work.
    #[inline]
    pub(crate) fn needs_purge(&self) -> bool {
        self.order.has_cut()
    }

    /// About how much memory that will free.
    pub(super) fn tombstone_bytes(&self) -> usize {
        self.members.element_bytes() / self.members.len().max(1) * self.tombstones
    }

    /// Frees about `budget` members of removed ranges. Returns their number.
    pub(super) fn purge(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let mut freed = 0;
        while freed < budget.max(1) && self.order.has_cut() {
            let handles = self.order.change(heap, |order, _| order.take_cut());
            self.tombstones -= self.members.purge(heap, &handles);
            freed += handles.len();
        }
        freed
    }

    /// Removes the member at a rank, which must exist.
    fn remove_at(&mut self, heap: &mut Heap, place: usize) {
        let entry = self.order.change(heap, |order, _| order.remove(place));
        self.emit_early(heap, entry);
        let member = self.members.name(heap, entry.handle).to_vec();
        self.members.remove(heap, &member);
    }

    /// Visits the members and scores in a range of ranks, all of which must exist.
    pub(crate) fn visit<'h>(
        &'h self,
        heap: &'h Heap,
        places: Range<usize>,
        direction: Direction,
        visit: &mut dyn FnMut(&'h [u8], f64),
    ) {
        self.order.visit(places, direction, &mut |entry| {
            visit(self.members.name(heap, entry.handle), entry.score)
        });
    }

    /// Visits one hash range, like [`Members::scan`].
    pub(crate) fn scan(
        &self,
        heap: &Heap,
        cursor: u32,
        visit: &mut dyn FnMut(&[u8], f64),
    ) -> Option<u32> {
        self.members.scan(heap, cursor, &mut |member, score| {
            if self.tombstones == 0 || self.is_ranked(heap, member, score_of(score)) {
                visit(member, score_of(score));
            }
        })
    }

    /// Starts a snapshot of the current contents; see [`super::snapshot_cursor`]. O(1).
    pub(crate) fn begin_snapshot(&mut self) {
        self.mark = self.mark % MARK_MAX + 1;
        self.snapshot = Some(Box::new(SnapshotCursor {
            next: Next::Start,
            early: Early::default(),
        }));
    }

    /// Call before a member is changed or removed. Emits its old state unless the snapshot already
    /// has it.
    #[inline]
    fn emit_early(&mut self, heap: &Heap, entry: Entry) {
        let Some(snapshot) = &mut self.snapshot else {
            return;
        };
        let record = self.members.store.record(heap, entry.handle);
        if record.access() != self.mark && snapshot.next.covers(entry.score, record.key()) {
            snapshot.early.pack().push_scored(record.key(), entry.score);
        }
    }
}

impl LargeValue for Ranked {
    indexed_members_methods!();

    fn check(&self, heap: &Heap) {
        self.members.check(heap);
        let mut count = 0;
        let key = |entry: Entry| (entry.score, self.members.name(heap, entry.handle));
        self.order.check(&mut |left, right| key(left) < key(right));
        self.order
            .visit(0..self.len(), Direction::Up, &mut |entry| {
                let score = self
                    .score(heap, self.members.name(heap, entry.handle))
                    .map(f64::to_bits);
                assert_eq!(
                    score,
                    Some(entry.score.to_bits()),
                    "the index and the record disagree on a score"
                );
                count += 1;
            });
        assert_eq!(count, self.len());
    }

    fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        if self.needs_purge() {
            return None;
        }
        self.members.reattach_if_small(
            heap,
            pass,
            Some(Index {
                order: &mut self.order,
                breaks_ties_by_handle: false,
            }),
        );
        let next = self
            .members
            .defrag_with(heap, pass, cursor, |store, heap, _, handle| {
                let record = store.record(heap, handle);
                self.order.replace_scored(
                    Entry {
                        score: score_of(record.value()),
                        handle,
                    },
                    |other| store.record(heap, other).key() <= record.key(),
                );
            });
        next.or_else(|| self.order.defrag(pass, cursor))
    }

    fn undo(&mut self, heap: &mut Heap) {
        for OldMember { name, value } in self.members.undo.take() {
            if let Some((score, _)) = value {
                self.set(heap, &name, score_of(&score));
            } else {
                self.remove(heap, &name);
            }
        }
    }

    fn emit_next(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        let Some(mut snapshot) = self.snapshot.take() else {
            return true;
        };
        if snapshot.early.pop_into(out) {
            *out = in_order(out);
        } else {
            let place = match &snapshot.next {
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
                    // Marks behind the cursor are never read. Clearing them here leaves none after
                    // a complete scan.
                    record::set_access(self.members.store.bytes_mut(heap, entry.handle), 0);
                } else {
                    out.push_scored(record.key(), entry.score);
                }
                passed += 1;
            }
            snapshot.next = if place + passed < self.len() {
                let (member, score) = self.at(heap, place + passed);
                Next::At(score, member.into())
            } else {
                Next::End
            };
        }
        let is_done = matches!(snapshot.next, Next::End) && snapshot.early.is_empty();
        self.snapshot = Some(snapshot);
        is_done
    }

    fn snapshot_saved_bytes(&self) -> Option<usize> {
        self.snapshot
            .as_ref()
            .map(|snapshot| snapshot.early.bytes())
    }

    fn end_snapshot(&mut self) -> Option<Large> {
        self.snapshot = None;
        None
    }
}

/// Sorts members by score and then by bytes. No score is NaN, and -0 equals 0.
pub(crate) fn sort_by_score(members: &mut [(&[u8], f64)]) {
    members.sort_unstable_by(|(left, left_score), (right, right_score)| {
        left_score
            .partial_cmp(right_score)
            .expect("scores are never NaN")
            .then_with(|| left.cmp(right))
    });
}

/// The members in the order that the packed encoding requires.
fn in_order(packer: &Packer) -> Packer {
    let mut scored: Vec<(&[u8], f64)> = packer.pack().scored().collect();
    sort_by_score(&mut scored);
    let mut sorted = Packer::default();
    scored
        .into_iter()
        .for_each(|(member, score)| sorted.push_scored(member, score));
    sorted
}

#[inline]
fn score_of(value: &[u8]) -> f64 {
    let bytes: [u8; SCORE_BYTES] = value
        .try_into()
        .expect("the value of a member is its score");
    f64::from_le_bytes(bytes)
}
