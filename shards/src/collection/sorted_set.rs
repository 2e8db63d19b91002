//! A sorted set in either encoding.
//!
//! All order queries use ranks: a [`Point`] lies between two ranks, and a range is the ranks
//! between two points. Packed sets are searched linearly, large ones through their score index.

mod value;

pub(crate) use value::SortedSetType;

use super::compact::{Compact, Layout};
use super::element::{Element, Needle, Text};
use super::order::Direction;
use super::ranked::Ranked;
use super::{Large, View};
use crate::storage::heap::Heap;
use std::ops::{Deref, Range};

/// A point between two members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Point<'a> {
    /// Before all members.
    Start,
    /// After all members.
    End,
    /// Before members with this score or higher.
    BeforeScore(f64),
    /// After members with this score or lower.
    AfterScore(f64),
    /// Before this member, if all have the same score.
    BeforeMember(&'a [u8]),
    /// After this member, if all have the same score.
    AfterMember(&'a [u8]),
    /// The position or insertion point of this score and member.
    At(f64, &'a [u8]),
}

impl Point<'_> {
    /// Whether a member lies before this point. `member` is called only if needed.
    #[inline]
    pub(crate) fn is_past<M: Deref<Target = [u8]>>(
        &self,
        score: f64,
        member: impl FnOnce() -> M,
    ) -> bool {
        match *self {
            Point::Start => false,
            Point::End => true,
            Point::BeforeScore(bound) => score < bound,
            Point::AfterScore(bound) => score <= bound,
            Point::BeforeMember(bound) => *member() < *bound,
            Point::AfterMember(bound) => *member() <= *bound,
            Point::At(bound, other) => score < bound || (score == bound && *member() < *other),
        }
    }
}

/// A borrowed view of a sorted set.
#[derive(Clone, Copy)]
pub(crate) enum SortedSet<'a> {
    Packed(Compact<'a>),
    Large(&'a Ranked, &'a Heap),
}

impl<'a> SortedSet<'a> {
    /// Wraps the view of a sorted set's record.
    pub(crate) fn of(view: View<'a>) -> SortedSet<'a> {
        match view {
            View::Packed(pack) => SortedSet::Packed(pack),
            View::Large(Large::SortedSet(ranked), heap) => SortedSet::Large(ranked, heap),
            _ => unreachable!("the record is tagged as a sorted set"),
        }
    }

    /// The number of members.
    pub(crate) fn len(&self) -> usize {
        match self {
            SortedSet::Packed(pack) => pack.len(),
            SortedSet::Large(ranked, _) => ranked.len(),
        }
    }

    /// The score of a member.
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            SortedSet::Packed(_) => self.find(member).map(|(_, score)| score),
            SortedSet::Large(ranked, heap) => ranked.score(heap, member),
        }
    }

    /// A member's rank and score.
    pub(crate) fn find(&self, member: &[u8]) -> Option<(usize, f64)> {
        match self {
            SortedSet::Packed(pack) => {
                let found = pack.find(Layout::Scored, &Needle::of(member))?;
                Some((found.index, pack.score_at(&found)))
            }
            SortedSet::Large(ranked, heap) => ranked.find(heap, member),
        }
    }

    /// The number of members before a point.
    pub(crate) fn place(&self, point: &Point<'_>) -> usize {
        match self {
            SortedSet::Packed(pack) if *point == Point::End => pack.len(),
            SortedSet::Packed(pack) => pack
                .scored()
                .take_while(|(member, score)| point.is_past(*score, || member.text()))
                .count(),
            SortedSet::Large(ranked, heap) => ranked.place(heap, point),
        }
    }

    /// The ranks between two points. Empty if the points are reversed.
    pub(crate) fn places(&self, points: &[Point<'_>; 2]) -> Range<usize> {
        let start = self.place(&points[0]);
        start..self.place(&points[1]).max(start)
    }

    /// The member and score at a rank, which must exist.
    pub(crate) fn at(&self, place: usize) -> (Text<'a>, f64) {
        match self {
            SortedSet::Packed(pack) => {
                let first = pack.after(Layout::Scored, place).scored().next();
                let (member, score) = first.expect("the rank is in range");
                (member.text(), score)
            }
            SortedSet::Large(ranked, heap) => {
                let (member, score) = ranked.at(heap, place);
                (Text::Borrowed(member), score)
            }
        }
    }

    /// Visits the members and scores in a range of ranks, all of which must exist.
    pub(crate) fn visit(
        &self,
        places: Range<usize>,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], f64),
    ) {
        match self {
            SortedSet::Packed(_) => self.visit_stored(places, direction, |member, score| {
                member.read(|member| visit(member, score))
            }),
            SortedSet::Large(ranked, heap) => ranked.visit(heap, places, direction, visit),
        }
    }

    /// Like [`SortedSet::visit`], with members that can be kept.
    #[inline]
    pub(crate) fn visit_stored(
        &self,
        places: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(Element<'a>, f64),
    ) {
        match self {
            SortedSet::Packed(_) if places.is_empty() => {}
            SortedSet::Packed(pack) => {
                let part = pack.after(Layout::Scored, places.start).scored();
                let part = part.take(places.len());
                // A pack can only be read forwards.
                if direction == Direction::Down && places.len() > 1 {
                    let mut members = Vec::with_capacity(places.len());
                    members.extend(part);
                    let reversed = members.into_iter().rev();
                    reversed.for_each(|(member, score)| visit(member, score));
                } else {
                    part.for_each(|(member, score)| visit(member, score));
                }
            }
            SortedSet::Large(ranked, heap) => {
                ranked.visit(heap, places, direction, &mut |member, score| {
                    visit(Element::Text(member), score)
                })
            }
        }
    }

    /// Visits all members and their scores in ascending order.
    pub(crate) fn visit_all(&self, visit: &mut dyn FnMut(&[u8], f64)) {
        self.visit(0..self.len(), Direction::Up, visit);
    }
}
