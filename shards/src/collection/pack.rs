//! The packed encoding of a small collection, stored in its record's value.
//!
//! `count (varint) | element | element ...`, where each element is `length (varint) | bytes`. A
//! sorted set's members are each followed by an eight-byte score. Large collections use the same
//! encoding, at any size, outside their shard: in the WAL, in snapshots and between cores.
//!
//! | kind | elements |
//! | --- | --- |
//! | list | in order |
//! | set | in any order, each once |
//! | sorted set | by score, then by bytes, each member once |
//! | hash | field, value, field, value; each field once. The count is that of the pairs |
//!
//! Streams have their own encoding, which also starts with a count; see [`super::stream`].

use crate::storage::record::Kind;
use crate::value::Type;
use crate::wal::varint;
use foldhash::fast::RandomState;
use std::collections::HashSet;

/// The size of a score: a little-endian double that is never NaN.
pub(crate) const SCORE_BYTES: usize = 8;

/// Validation allocates for at most this many elements before it has seen them.
const PRESIZED_LEN_MAX: usize = 1 << 16;

/// Borrowed packed elements. Bytes from outside the shard's heap must first pass [`Pack::check`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pack<'a> {
    count: usize,
    elements: &'a [u8],
}

impl<'a> Pack<'a> {
    /// Wraps bytes produced by a [`Packer`].
    #[inline]
    pub(crate) fn trusted(bytes: &'a [u8]) -> Pack<'a> {
        let mut elements = bytes;
        let count = varint::take(&mut elements).expect("a pack begins with its count") as usize;
        Pack { count, elements }
    }

    /// Wraps `count` elements produced by a [`Packer`], without the count prefix.
    #[inline]
    pub(crate) fn of(count: usize, elements: &'a [u8]) -> Pack<'a> {
        Pack { count, elements }
    }

    /// Whether `bytes` are a complete, canonical collection of this kind.
    pub(crate) fn check(kind: Kind, bytes: &[u8]) -> bool {
        Type::of_kind(kind).is_valid(bytes)
    }

    /// Whether `bytes` are a count and that many elements, at least one. `check` gets each element,
    /// and must take whatever follows it.
    pub(crate) fn check_each(
        mut bytes: &'a [u8],
        mut check: impl FnMut(&'a [u8], &mut &'a [u8]) -> Option<()>,
    ) -> bool {
        let Some(count @ 1..) = varint::take(&mut bytes) else {
            return false;
        };
        (0..count)
            .try_for_each(|_| check(take_element(&mut bytes)?, &mut bytes))
            .is_some()
            && bytes.is_empty()
    }

    /// Like [`Pack::check_each`], for elements that must be distinct.
    pub(crate) fn check_unique(
        bytes: &'a [u8],
        mut check: impl FnMut(&'a [u8], &mut &'a [u8]) -> Option<()>,
    ) -> bool {
        // The count is not trusted yet, but each element takes at least a byte.
        let count = varint::take(&mut { bytes }).map_or(0, |count| count.min(bytes.len() as u64));
        let capacity = (count as usize).min(PRESIZED_LEN_MAX);
        let mut seen = HashSet::with_capacity_and_hasher(capacity, RandomState::default());
        Pack::check_each(bytes, |element, rest| {
            check(element, rest)?;
            seen.insert(element).then_some(())
        })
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
    pub(crate) fn iter(&self) -> Elements<'a> {
        Elements(self.elements)
    }

    /// Fields and their values.
    #[inline]
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        let mut rest = self.elements;
        std::iter::from_fn(move || Some((take_element(&mut rest)?, take_element(&mut rest)?)))
    }

    /// Members and their scores, in order.
    #[inline]
    pub(crate) fn scored(&self) -> impl Iterator<Item = (&'a [u8], f64)> + Clone + use<'a> {
        let mut rest = self.elements;
        std::iter::from_fn(move || Some((take_element(&mut rest)?, take_score(&mut rest)?)))
    }
}

/// See [`Pack::iter`].
#[derive(Clone, Debug)]
pub(crate) struct Elements<'a>(&'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        take_element(&mut self.0)
    }
}

/// Takes an element from the front of packed bytes.
#[inline]
pub(crate) fn take_element<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut after = *rest;
    let length = match after {
        // Most elements are short, with a one-byte length.
        [length @ ..0x80, following @ ..] => {
            after = following;
            usize::from(*length)
        }
        _ => usize::try_from(varint::take(&mut after)?).ok()?,
    };
    let (element, after) = after.split_at_checked(length)?;
    *rest = after;
    Some(element)
}

/// Takes a score from the front of packed bytes.
#[inline]
pub(crate) fn take_score(rest: &mut &[u8]) -> Option<f64> {
    let (score, after) = rest.split_first_chunk::<SCORE_BYTES>()?;
    *rest = after;
    Some(f64::from_le_bytes(*score))
}

/// Builds a packed collection incrementally.
#[derive(Debug, Default)]
pub(crate) struct Packer {
    count: usize,
    elements: Vec<u8>,
}

impl Packer {
    /// An empty packer with space for `bytes` of elements.
    pub(crate) fn with_capacity(bytes: usize) -> Packer {
        Packer {
            count: 0,
            elements: Vec::with_capacity(bytes),
        }
    }

    /// Packs the elements that `fill` pushes.
    pub(crate) fn build(fill: impl FnOnce(&mut Packer)) -> Vec<u8> {
        let mut packer = Packer::default();
        fill(&mut packer);
        packer.finish()
    }

    /// Appends an element of a list or a set.
    #[inline]
    pub(crate) fn push(&mut self, element: &[u8]) {
        self.count += 1;
        self.put(element);
    }

    /// Appends a field and its value.
    #[inline]
    pub(crate) fn push_pair(&mut self, field: &[u8], value: &[u8]) {
        self.count += 1;
        self.put(field);
        self.put(value);
    }

    /// Appends the value of a field that [`Packer::push`] has just appended.
    #[inline]
    pub(crate) fn push_value(&mut self, value: &[u8]) {
        self.put(value);
    }

    /// Appends a member and its score. The caller must append in order.
    #[inline]
    pub(crate) fn push_scored(&mut self, member: &[u8], score: f64) {
        self.count += 1;
        self.put(member);
        self.elements.extend_from_slice(&score.to_le_bytes());
    }

    /// Appends elements that are already packed.
    pub(crate) fn append(&mut self, pack: Pack<'_>) {
        self.count += pack.count;
        self.elements.extend_from_slice(pack.elements);
    }

    /// The number of elements so far, or of a hash's pairs.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The size of the elements so far.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.elements.len()
    }

    /// The elements so far.
    pub(crate) fn pack(&self) -> Pack<'_> {
        Pack::of(self.count, &self.elements)
    }

    /// The value of a record.
    pub(crate) fn finish(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(varint::len(self.count as u64) + self.elements.len());
        varint::put(self.count as u64, &mut bytes);
        bytes.extend_from_slice(&self.elements);
        bytes
    }

    #[inline]
    fn put(&mut self, element: &[u8]) {
        varint::put(element.len() as u64, &mut self.elements);
        self.elements.extend_from_slice(element);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn layout_is_stable() {
        let mut packer = Packer::default();
        packer.push(b"a");
        packer.push(b"");
        assert_eq!(packer.finish(), b"\x02\x01a\x00");
        let mut packer = Packer::default();
        packer.push_pair(b"f", b"value");
        assert_eq!(packer.finish(), b"\x01\x01f\x05value");
        let mut packer = Packer::default();
        packer.push_scored(b"m", 1.5);
        assert_eq!(packer.finish(), b"\x01\x01m\0\0\0\0\0\0\xF8\x3F");
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        let good: [(Kind, &[u8]); 4] = [
            (Kind::List, b"\x02\x01a\x01a"),
            (Kind::Set, b"\x02\x01b\x01a"),
            (Kind::Hash, b"\x02\x01b\x00\x01a\x01x"),
            (
                Kind::SortedSet,
                b"\x02\x01a\0\0\0\0\0\0\0\0\x01b\0\0\0\0\0\0\0\0",
            ),
        ];
        for (kind, bytes) in good {
            assert!(Pack::check(kind, bytes), "{kind:?}");
            assert!(
                (0..bytes.len()).all(|length| !Pack::check(kind, &bytes[..length])),
                "truncated {kind:?}"
            );
            assert!(
                !Pack::check(kind, &[bytes, b"\0"].concat()),
                "{kind:?} with trailing bytes"
            );
        }
        let bad: [(Kind, &[u8], &str); 7] = [
            (Kind::List, b"\x00", "empty"),
            (Kind::List, b"\xFF\xFF\xFF\xFF\x0F\x01a", "wrong count"),
            (Kind::Set, b"\x02\x01a\x01a", "duplicate member"),
            (Kind::Hash, b"\x02\x01a\x00\x01a\x01x", "duplicate field"),
            (
                Kind::SortedSet,
                b"\x02\x01b\0\0\0\0\0\0\0\0\x01a\0\0\0\0\0\0\0\0",
                "members out of order",
            ),
            (
                Kind::SortedSet,
                b"\x02\x01a\0\0\0\0\0\0\xF0\x3F\x01b\0\0\0\0\0\0\0\0",
                "scores out of order",
            ),
            (
                Kind::SortedSet,
                b"\x01\x01a\0\0\0\0\0\0\xF8\x7F",
                "not a number",
            ),
        ];
        for (kind, bytes, why) in bad {
            assert!(!Pack::check(kind, bytes), "{why}");
        }
    }

    proptest! {
        #[test]
        fn packing_round_trips(
            elements in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..40)
        ) {
            let mut packer = Packer::default();
            elements.iter().for_each(|element| packer.push(element));
            let bytes = packer.finish();
            prop_assert!(Pack::check(Kind::List, &bytes));
            let pack = Pack::trusted(&bytes);
            prop_assert_eq!(pack.len(), elements.len());
            prop_assert!(pack.iter().eq(elements.iter().map(|element| &element[..])));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            for kind in [Kind::List, Kind::Set, Kind::SortedSet, Kind::Hash] {
                if Pack::check(kind, &bytes) {
                    let pack = Pack::trusted(&bytes);
                    let _ = (
                        pack.iter().count(),
                        pack.pairs().count(),
                        pack.scored().count(),
                    );
                }
            }
        }
    }
}
