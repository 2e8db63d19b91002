//! The form that a [pack](super::pack) has in its shard's memory, where an element can also be an
//! integer.
//!
//! An integer starts with two bytes that no length does, because they are not a shortest varint. A
//! pack is therefore valid in this form too, and a number may be stored either way.
//!
//! | First byte | Second | Then | Value |
//! | --- | --- | --- | --- |
//! | `11wwwlll` | 0 | `www` + 1 bytes, signed | Those bytes × 8 + `lll` |
//! | `10llllll` | 0 | 3 bytes, unsigned | Those bytes × 64 + `llllll` |
//!
//! The second row saves a byte on nine-digit numbers. This form never reaches a file or another
//! shard: [`expanded`] converts it back.

mod search;

use super::element::{Element, Needle};
use super::pack::{Pack, SCORE_BYTES, take_element, take_score};
use crate::storage::record::{Kind, Tag};
use crate::wal::varint;
use std::ops::Range;

/// The first two bytes of an integer.
const MARKER_BYTES: usize = 2;
const SIGNED: u8 = 0xC0;
const UNSIGNED: u8 = 0x80;
const UNSIGNED_BYTES: usize = 3;
/// The values for which the unsigned form is the shorter one.
const UNSIGNED_VALUES: Range<i64> = 1 << 26..1 << 30;

/// The longest encoding of an integer.
const INTEGER_BYTES_MAX: usize = MARKER_BYTES + size_of::<i64>();

/// Text takes less than this many times the space of the integer form.
pub(crate) const EXPANSION_MAX: usize = 3;

/// What follows each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Nothing: a list or a set.
    Plain,
    /// A second element: a hash.
    Pairs,
    /// A score: a sorted set.
    Scored,
}

impl Layout {
    /// `None` unless records with this tag hold a compact pack. A hash with field TTLs has text.
    #[inline]
    pub(crate) fn of(tag: Tag) -> Option<Layout> {
        const LIST: Tag = Tag::of(Kind::List);
        const SET: Tag = Tag::of(Kind::Set);
        const HASH: Tag = Tag::of(Kind::Hash);
        const SORTED_SET: Tag = Tag::of(Kind::SortedSet);
        match tag {
            LIST | SET => Some(Layout::Plain),
            HASH => Some(Layout::Pairs),
            SORTED_SET => Some(Layout::Scored),
            _ => None,
        }
    }
}

/// Borrowed elements in the compact form.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Compact<'a> {
    count: usize,
    elements: &'a [u8],
}

/// Where a member is among a pack's elements.
pub(crate) struct Found {
    /// The number of members before it.
    pub(crate) index: usize,
    pub(crate) start: usize,
    /// The bytes of its value or score. Empty in a list or a set.
    pub(crate) value: Range<usize>,
}

impl<'a> From<Pack<'a>> for Compact<'a> {
    #[inline]
    fn from(pack: Pack<'a>) -> Compact<'a> {
        Compact::of(pack.len(), pack.elements())
    }
}

impl<'a> Compact<'a> {
    /// Wraps the value of a record in this shard.
    #[inline]
    pub(crate) fn trusted(bytes: &'a [u8]) -> Compact<'a> {
        Pack::trusted(bytes).into()
    }

    /// Wraps `count` members without the count prefix.
    #[inline]
    pub(crate) fn of(count: usize, elements: &'a [u8]) -> Compact<'a> {
        Compact { count, elements }
    }

    /// The number of elements, or of a hash's pairs.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The elements' bytes, without the count prefix.
    #[inline]
    pub(crate) fn elements(&self) -> &'a [u8] {
        self.elements
    }

    /// The elements of a list or a set, or a hash's alternating fields and values.
    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = Element<'a>> + Clone + use<'a> {
        let mut rest = self.elements;
        std::iter::from_fn(
            #[inline(always)]
            move || take(&mut rest),
        )
    }

    /// Fields and their values.
    #[inline]
    pub(crate) fn pairs(
        &self,
    ) -> impl Iterator<Item = (Element<'a>, Element<'a>)> + Clone + use<'a> {
        let mut rest = self.elements;
        std::iter::from_fn(move || Some((take(&mut rest)?, take(&mut rest)?)))
    }

    /// Members and their scores, in order.
    #[inline]
    pub(crate) fn scored(&self) -> impl Iterator<Item = (Element<'a>, f64)> + Clone + use<'a> {
        let mut rest = self.elements;
        std::iter::from_fn(move || Some((take(&mut rest)?, take_score(&mut rest)?)))
    }

    /// The members after the first `count`, which must exist.
    #[inline]
    pub(crate) fn after(&self, layout: Layout, count: usize) -> Compact<'a> {
        let mut at = self.elements.len();
        if count < self.count {
            at = (0..count).fold(0, |at, _| skip_member(self.elements, layout, at));
        }
        Compact::of(self.count - count, &self.elements[at..])
    }

    /// The first occurrence of a member.
    #[inline]
    pub(crate) fn find(&self, layout: Layout, member: &Needle<'_>) -> Option<Found> {
        let elements = self.elements;
        let first_candidate = search::first_candidate(elements, member)?;
        let mut index = 0;
        let mut start = 0;
        while start < first_candidate {
            start = skip_member(elements, layout, start);
            index += 1;
        }
        loop {
            let mut rest = &elements[start..];
            let is_match = member.matches(take(&mut rest)?);
            let value_start = elements.len() - rest.len();
            let value = value_start..skip_value(elements, layout, value_start);
            if is_match {
                return Some(Found {
                    index,
                    start,
                    value,
                });
            }
            start = value.end;
            index += 1;
        }
    }

    /// The indexes at which a list has an element, in order.
    pub(crate) fn occurrences(&self, element: &Needle<'_>) -> impl Iterator<Item = usize> {
        let mut rest = *self;
        std::iter::from_fn(move || {
            let found = rest.find(Layout::Plain, element)?;
            let after = &rest.elements[found.value.end..];
            rest = Compact::of(rest.count - found.index - 1, after);
            Some(self.count - rest.count - 1)
        })
    }

    /// The value of a hash's field that was found.
    #[inline]
    pub(crate) fn value_at(&self, found: &Found) -> Element<'a> {
        take(&mut &self.elements[found.value.start..]).expect("a field has a value")
    }

    /// The score of a sorted set's member that was found.
    #[inline]
    pub(crate) fn score_at(&self, found: &Found) -> f64 {
        take_score(&mut &self.elements[found.value.start..]).expect("a member has a score")
    }

    /// The count and the elements, each in the form that `convert` gives it.
    fn rebuilt(&self, layout: Layout, convert: impl Fn(Element<'_>, &mut Vec<u8>)) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(varint::VARINT_BYTES_MAX + 2 * self.elements.len());
        varint::put(self.count as u64, &mut bytes);
        let mut rest = self.elements;
        while let Some(element) = take(&mut rest) {
            convert(element, &mut bytes);
            if layout == Layout::Scored {
                bytes.extend_from_slice(&rest[..SCORE_BYTES]);
                rest = &rest[SCORE_BYTES..];
            }
        }
        bytes
    }

    /// Whether `test` holds for some member or hash value.
    #[inline]
    fn any(&self, layout: Layout, test: impl Fn(Element<'_>) -> bool) -> bool {
        match layout {
            Layout::Scored => self.scored().any(|(member, _)| test(member)),
            Layout::Plain | Layout::Pairs => self.iter().any(test),
        }
    }

    /// The same elements as a pack, with the count prefix.
    pub(crate) fn to_text(self, layout: Layout) -> Vec<u8> {
        self.rebuilt(layout, |element, bytes| {
            element.read(|text| put(Element::Text(text), bytes))
        })
    }
}

/// The value of a record with this tag as it must be outside its shard. `None` if it already is.
#[inline]
pub(crate) fn expanded(tag: Tag, value: &[u8]) -> Option<Vec<u8>> {
    let layout = Layout::of(tag)?;
    // Every integer contains a zero, and most text does not.
    memchr::memchr(0, value)?;
    let pack = Compact::trusted(value);
    pack.any(layout, |element| matches!(element, Element::Integer(_)))
        .then(|| pack.to_text(layout))
}

/// The smallest form of a valid value of a record with this tag. `None` if it already has it.
#[inline]
pub(crate) fn compacted(tag: Tag, value: &[u8]) -> Option<Vec<u8>> {
    let layout = Layout::of(tag)?;
    let pack = Compact::trusted(value);
    let shrinks = |element: Element<'_>| match element {
        Element::Text(text) => matches!(Element::of(text), Element::Integer(_)),
        Element::Integer(_) => false,
    };
    pack.any(layout, shrinks)
        .then(|| pack.rebuilt(layout, |element, bytes| put(element.smallest(), bytes)))
}

/// Takes an element from the front of compact bytes.
#[inline(always)]
fn take<'a>(rest: &mut &'a [u8]) -> Option<Element<'a>> {
    match **rest {
        [first @ UNSIGNED..=u8::MAX, 0, ..] => {
            let (encoded, after) = rest.split_at(integer_bytes_of(first));
            *rest = after;
            Some(Element::Integer(decode(first, &encoded[MARKER_BYTES..])))
        }
        _ => take_element(rest).map(Element::Text),
    }
}

/// The encoded size of the integer with this first byte.
#[inline(always)]
fn integer_bytes_of(first: u8) -> usize {
    if first >= SIGNED {
        MARKER_BYTES + usize::from(first >> 3 & 7) + 1
    } else {
        MARKER_BYTES + UNSIGNED_BYTES
    }
}

#[inline]
fn decode(first: u8, high: &[u8]) -> i64 {
    let (top, lower) = high.split_last().expect("an integer has a high byte");
    let with_lower = |top: i64| {
        let append = |value: i64, byte: &u8| value << 8 | i64::from(*byte);
        lower.iter().rev().fold(top, append)
    };
    if first >= SIGNED {
        with_lower(i64::from(*top as i8)) << 3 | i64::from(first & 7)
    } else {
        with_lower(i64::from(*top)) << 6 | i64::from(first & 63)
    }
}

/// An integer's encoding, which is the given number of bytes at the front.
#[inline(always)]
fn encode(value: i64) -> ([u8; INTEGER_BYTES_MAX], usize) {
    let (first, high) = if UNSIGNED_VALUES.contains(&value) {
        (UNSIGNED | (value & 63) as u8, value >> 6)
    } else {
        let width = signed_bytes(value >> 3) as u8 - 1;
        (SIGNED | width << 3 | (value & 7) as u8, value >> 3)
    };
    let mut bytes = [0; INTEGER_BYTES_MAX];
    bytes[0] = first;
    bytes[MARKER_BYTES..].copy_from_slice(&high.to_le_bytes());
    (bytes, integer_bytes_of(first))
}

/// The fewest bytes that hold a value in two's complement.
#[inline]
pub(super) fn signed_bytes(value: i64) -> usize {
    let magnitude = if value < 0 { !value } else { value };
    let bits = magnitude.cast_unsigned().bit_width() + 1;
    bits.div_ceil(8) as usize
}

/// The offset after the element at `at`.
#[inline(always)]
fn skip_element(elements: &[u8], at: usize) -> usize {
    let first = elements[at];
    if first < UNSIGNED {
        at + 1 + usize::from(first)
    } else if elements[at + 1] == 0 {
        at + integer_bytes_of(first)
    } else {
        skip_long_text(elements, at)
    }
}

#[cold]
fn skip_long_text(elements: &[u8], at: usize) -> usize {
    let mut rest = &elements[at..];
    take_element(&mut rest).expect("the pack is valid");
    elements.len() - rest.len()
}

#[inline(always)]
fn skip_value(elements: &[u8], layout: Layout, at: usize) -> usize {
    match layout {
        Layout::Plain => at,
        Layout::Pairs => skip_element(elements, at),
        Layout::Scored => at + SCORE_BYTES,
    }
}

#[inline(always)]
fn skip_member(elements: &[u8], layout: Layout, at: usize) -> usize {
    skip_value(elements, layout, skip_element(elements, at))
}

/// The encoded size of an element.
#[inline]
pub(crate) fn bytes_of(element: Element<'_>) -> usize {
    match element {
        Element::Text(text) => varint::len(text.len() as u64) + text.len(),
        Element::Integer(value) => encode(value).1,
    }
}

/// Appends an element.
#[inline(always)]
pub(crate) fn put(element: Element<'_>, bytes: &mut Vec<u8>) {
    match element {
        Element::Text(text) => {
            varint::put(text.len() as u64, bytes);
            bytes.extend_from_slice(text);
        }
        Element::Integer(value) => {
            let (encoded, len) = encode(value);
            let end = bytes.len() + len;
            // A copy of fixed length needs no call.
            bytes.extend_from_slice(&encoded);
            bytes.truncate(end);
        }
    }
}

/// Writes an element that fills `target` exactly.
#[inline]
pub(crate) fn write(element: Element<'_>, target: &mut [u8]) {
    match element {
        Element::Text(text) => {
            let (length, content) = target.split_at_mut(target.len() - text.len());
            write_varint(text.len(), length);
            content.copy_from_slice(text);
        }
        Element::Integer(value) => target.copy_from_slice(&encode(value).0[..target.len()]),
    }
}

/// Writes a varint that fills `target` exactly.
#[inline]
pub(crate) fn write_varint(number: usize, target: &mut [u8]) {
    let len = varint::write(number as u64, target);
    debug_assert_eq!(len, target.len());
}

#[cfg(test)]
mod tests;
