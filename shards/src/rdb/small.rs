//! Converts the payload of a small list, set, hash or sorted set straight to the form that it has
//! in a record, so that its integers never become digits.
//!
//! Only the plain encodings that `DUMP` writes are read here. Everything else, also an invalid
//! payload, is left to [`super::collection`].

use super::collection::{split_element, take_valid_score};
use super::decode_length;
use crate::collection::PackLimits;
use crate::collection::compact::{self, Compact, Layout};
use crate::collection::element::{Element, Needle};
use crate::number::I64_BYTES_MAX;
use crate::storage::record::Kind;
use crate::wal::varint;
use foldhash::fast::RandomState;
use std::hash::{BuildHasher, Hasher};

/// The record's value for a count and that many members. `None` unless they are valid and fit the
/// limits.
pub(super) fn read(kind: Kind, mut encoded: &[u8], limits: &PackLimits) -> Option<Vec<u8>> {
    let count = decode_length(&mut encoded).ok()?;
    // Each member takes at least a byte, which also bounds the allocations below.
    if count == 0 || count > encoded.len() {
        return None;
    }
    let (layout, (count_max, text_bytes_max)) = match kind {
        Kind::List => return read_list(count, encoded, limits),
        Kind::Set => (Layout::Plain, limits.set),
        Kind::Hash => (Layout::Pairs, limits.hash),
        Kind::SortedSet => (Layout::Scored, limits.sorted_set),
        _ => return None,
    };
    // With such a limit, only text can be too long.
    if count > count_max || text_bytes_max < I64_BYTES_MAX {
        return None;
    }
    let mut value = start_value(count, encoded);
    let members_start = value.len();
    let mut filter = Filter::new(count);
    let mut is_ascending = true;
    let mut last_score = f64::NEG_INFINITY;
    for index in 0..count {
        let start = value.len();
        let member = convert_element(&mut encoded, text_bytes_max, &mut value)?;
        if !filter.insert(&value[start..])
            && contains(
                Compact::of(index, &value[members_start..start]),
                layout,
                member,
            )
        {
            return None;
        }
        match layout {
            Layout::Plain => {}
            Layout::Pairs => _ = convert_element(&mut encoded, text_bytes_max, &mut value)?,
            Layout::Scored => {
                let score = take_valid_score(&mut encoded)?;
                value.extend_from_slice(&score.to_le_bytes());
                is_ascending &= last_score < score;
                last_score = score;
            }
        }
    }
    // Members with equal scores are ordered by their text, which takes a second pass.
    let is_in_order = is_ascending || is_sorted(Compact::trusted(&value));
    (encoded.is_empty() && is_in_order).then_some(value)
}

fn read_list(count: usize, mut encoded: &[u8], limits: &PackLimits) -> Option<Vec<u8>> {
    // Both forms have about the same size, so this saves converting a large list twice.
    if !limits.fits_list(count, encoded.len()) {
        return None;
    }
    let mut value = start_value(count, encoded);
    for _ in 0..count {
        convert_element(&mut encoded, usize::MAX, &mut value)?;
    }
    (encoded.is_empty() && limits.fits_list(count, value.len())).then_some(value)
}

fn start_value(count: usize, encoded: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(2 * (varint::VARINT_BYTES_MAX + encoded.len()));
    varint::put(count as u64, &mut value);
    value
}

/// Takes an element and appends its smallest form to `value`. That form is the same whether the
/// payload has a number as an integer or as digits.
#[inline(always)]
fn convert_element<'a>(
    encoded: &mut &'a [u8],
    text_bytes_max: usize,
    value: &mut Vec<u8>,
) -> Option<Element<'a>> {
    let (element, rest) = split_element(encoded)?;
    *encoded = rest;
    match element {
        Element::Text(text) if text.len() > text_bytes_max => return None,
        _ if element.is_shorter_as_text() => {
            element.read(|text| compact::put(Element::Text(text), value));
        }
        _ => compact::put(element.smallest(), value),
    }
    Some(element)
}

/// A Bloom filter with one hash function and 64 bits per member. It saves nearly all searches for
/// duplicates, and costs less than a hash table.
struct Filter {
    words: Vec<u64>,
    seed: RandomState,
}

impl Filter {
    fn new(count: usize) -> Filter {
        Filter {
            words: vec![0; count.next_power_of_two()],
            seed: RandomState::default(),
        }
    }

    /// Returns `true` if the bytes are certainly new.
    #[inline(always)]
    fn insert(&mut self, bytes: &[u8]) -> bool {
        let mut hasher = self.seed.build_hasher();
        hasher.write(bytes);
        let hash = hasher.finish();
        let index = (hash / 64) as usize & (self.words.len() - 1);
        let bit = 1 << (hash % 64);
        let is_new = self.words[index] & bit == 0;
        self.words[index] |= bit;
        is_new
    }
}

#[cold]
fn contains(members: Compact<'_>, layout: Layout, member: Element<'_>) -> bool {
    member.read(|text| members.find(layout, &Needle::of(text)).is_some())
}

fn is_sorted(members: Compact<'_>) -> bool {
    let keys = members
        .scored()
        .map(|(member, score)| (score, member.text()));
    keys.is_sorted_by(|left, right| (left.0, &*left.1) < (right.0, &*right.1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{Family, decode_collection, encode_length, encode_text_plain};
    use crate::storage::record::Tag;
    use crate::value::{Type, ValueType, with_type};
    use proptest::prelude::*;

    const KINDS: [Kind; 4] = [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet];

    /// The record's value by way of the general decoder, if the collection is small.
    fn read_slowly(kind: Kind, encoded: &[u8], limits: &PackLimits) -> Option<Vec<u8>> {
        let number = with_type!(Type::of_kind(kind), T => T::RDB_TYPE);
        let (value_type, packed) = decode_collection(number, Family::Redis, encoded)?;
        let compacted = compact::compacted(Tag::of(kind), &packed);
        with_type!(value_type, T => T::fits(&packed, limits)).then(|| compacted.unwrap_or(packed))
    }

    /// `is_literal` writes a number as digits, which a server would not.
    fn encode(kind: Kind, members: &[(String, bool, i8)]) -> Vec<u8> {
        let mut encoded = Vec::new();
        encode_length(members.len(), &mut encoded);
        for (text, is_literal, score) in members {
            if *is_literal {
                encode_length(text.len(), &mut encoded);
                encoded.extend_from_slice(text.as_bytes());
            } else {
                encode_text_plain(text.as_bytes(), &mut encoded);
            }
            match kind {
                Kind::Hash => encode_text_plain(score.to_string().as_bytes(), &mut encoded),
                Kind::SortedSet => encoded.extend(f64::from(score / 32).to_le_bytes()),
                _ => {}
            }
        }
        encoded
    }

    fn member() -> impl Strategy<Value = (String, bool, i8)> {
        (
            "-?[0-2]{1,3}|-?[0-9]{1,20}|[a-b]{0,30}",
            any::<bool>(),
            any::<i8>(),
        )
    }

    proptest! {
        #[test]
        fn agrees_with_the_general_decoder(
            mut members in prop::collection::vec(member(), 0..12),
            count_max in 6..20usize,
            bytes_max in I64_BYTES_MAX..40,
        ) {
            let sizes = (count_max, bytes_max);
            let limits = PackLimits {
                set: sizes,
                hash: sizes,
                sorted_set: sizes,
                int_set: 0,
                ..PackLimits::default()
            };
            members.sort_by_key(|(text, _, score)| (score / 32, text.clone()));
            for kind in KINDS {
                let encoded = encode(kind, &members);
                let expected = read_slowly(kind, &encoded, &limits);
                prop_assert_eq!(read(kind, &encoded, &limits), expected, "{:?}", kind);
            }
        }

        #[test]
        fn accepts_no_damage_that_the_general_decoder_rejects(
            members in prop::collection::vec(member(), 1..5),
            at: prop::sample::Index,
            byte: u8,
        ) {
            let limits = PackLimits::default();
            for kind in KINDS {
                let mut encoded = encode(kind, &members);
                *at.get_mut(&mut encoded) = byte;
                if let Some(value) = read(kind, &encoded, &limits) {
                    prop_assert_eq!(Some(value), read_slowly(kind, &encoded, &limits));
                }
            }
        }
    }
}
