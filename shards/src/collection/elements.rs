//! Reads sets and hashes, whose elements are looked up by their bytes.
//!
//! A set member is treated as a field with an empty value, so lookup, random sampling and scanning
//! are implemented once.

use super::View;
use super::compact::{Compact, Layout};
use super::element::{Element, Needle, Text};
use super::field_ttl::Timed;
use super::members::Members;
use crate::rng::Rng;
use crate::storage::heap::Heap;
use crate::storage::record::{Deadline, Kind};
use foldhash::fast::FixedState;
use std::collections::HashSet;

/// Home buckets that a scan step visits per requested element. Bounds the work on a sparse table.
const RANGES_PER_COUNT: usize = 10;

/// A large collection with at least this many times the sample size is sampled by random draws;
/// others are scanned.
const SPARSE_SAMPLE_RATIO: usize = 3;

/// A borrowed view of a set or a hash.
#[derive(Clone, Copy)]
pub(crate) struct Elements<'a> {
    pub(crate) form: Form<'a>,
    pub(crate) is_paired: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Form<'a> {
    Packed(Compact<'a>),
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

    /// The layout of the packed form.
    #[inline]
    pub(crate) fn layout(&self) -> Layout {
        if self.is_paired {
            Layout::Pairs
        } else {
            Layout::Plain
        }
    }

    /// The value of a member as it is stored, empty in a set.
    #[inline]
    pub(crate) fn value(&self, member: &[u8]) -> Option<Element<'a>> {
        let text = match self.form {
            Form::Packed(pack) if self.is_paired => {
                let found = pack.find(Layout::Pairs, &Needle::of(member))?;
                return Some(pack.value_at(&found));
            }
            Form::Packed(pack) => {
                pack.find(Layout::Plain, &Needle::of(member))?;
                b""
            }
            Form::Large(members, heap) => members.get(heap, member)?,
            Form::Timed(timed) => timed.get(member)?.value,
        };
        Some(Element::Text(text))
    }

    /// The value of a member, empty in a set.
    #[inline]
    pub(crate) fn get(&self, member: &[u8]) -> Option<Text<'a>> {
        self.value(member).map(Element::text)
    }

    /// The expiry time of a hash's field, if it has one. The outer `None` means that the field does
    /// not exist.
    pub(crate) fn field_deadline(&self, name: &[u8]) -> Option<Option<Deadline>> {
        match self.form {
            Form::Timed(timed) => timed.get(name).map(|field| field.deadline),
            _ => self.contains(name).then_some(None),
        }
    }

    #[inline]
    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        self.value(member).is_some()
    }

    /// Visits every member and its value.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        match self.form {
            Form::Packed(pack) if self.is_paired => pack.pairs().for_each(|(field, value)| {
                field.read(|field| value.read(|value| visit(field, value)))
            }),
            Form::Packed(pack) => pack
                .iter()
                .for_each(|member| member.read(|member| visit(member, b""))),
            Form::Large(members, heap) => members.visit(heap, visit),
            Form::Timed(timed) => timed.visit(&mut |field| visit(field.name, field.value)),
        }
    }

    /// Visits every member of a set as it is stored.
    #[inline]
    pub(crate) fn visit_members(&self, mut visit: impl FnMut(Element<'a>)) {
        match self.form {
            Form::Packed(pack) => pack.iter().for_each(visit),
            Form::Large(members, heap) => {
                members.visit(heap, &mut |member, _| visit(Element::Text(member)))
            }
            Form::Timed(_) => unreachable!("only a hash has field TTLs"),
        }
    }

    /// Visits members until `visit` returns false. The underlying scan rarely reads more than a few
    /// further members.
    pub(crate) fn visit_until(&self, visit: &mut dyn FnMut(&[u8]) -> bool) {
        let mut cursor = 0;
        let mut continues = true;
        while continues {
            cursor = self.scan(cursor, 1, &mut |member, _| {
                continues = continues && visit(member)
            });
            continues &= cursor != 0;
        }
    }

    /// A uniformly random member and its value, or `None` if the collection is empty.
    pub(crate) fn pick(&self, rng: &mut Rng) -> Option<(Element<'a>, Element<'a>)> {
        let (member, value) = match self.form {
            Form::Large(members, heap) => members.pick(heap, || rng.next())?,
            Form::Timed(timed) => timed.pick(rng).map(|field| (field.name, field.value))?,
            Form::Packed(pack) if pack.len() == 0 => return None,
            Form::Packed(pack) => {
                let mut picked = pack.after(self.layout(), rng.below(pack.len())).iter();
                let member = picked.next()?;
                let value = if self.is_paired { picked.next() } else { None };
                return Some((member, value.unwrap_or(Element::Text(b""))));
            }
        };
        Some((Element::Text(member), Element::Text(value)))
    }

    /// Visits `count` distinct random members, or all if there are fewer.
    pub(crate) fn sample(&self, count: usize, rng: &mut Rng, visit: &mut dyn FnMut(&[u8], &[u8])) {
        if self.is_large() && self.len() / SPARSE_SAMPLE_RATIO >= count {
            // Each member of a large collection has its own address.
            let mut seen = HashSet::with_capacity_and_hasher(count, FixedState::default());
            while seen.len() < count {
                let Some((member, value)) = self.pick(rng) else {
                    return;
                };
                let member = member.text();
                if seen.insert(member.as_ptr()) {
                    visit(&member, &value.text());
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
        visit: &mut dyn FnMut(&[u8], &[u8]),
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

#[cfg(test)]
mod tests;
