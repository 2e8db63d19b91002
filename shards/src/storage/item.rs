//! The prefix of an *item*: a string with metadata for caches. Redis commands see only the string.
//!
//! `presence byte | fresh until (6) | tag count - 1 | tags (6 each, ascending)`
//!
//! Each part is there only if its bit is set in the presence byte. A string without any part is
//! stored as a plain one.

use super::record::{DEADLINE_BYTES, Deadline, Record, Tag, short_deadline};
use super::stub::STUB_VALUE_BYTES;

const HAS_FRESH_UNTIL: u8 = 1 << 0;
const HAS_TAGS: u8 = 1 << 1;
const KNOWN_PARTS: u8 = HAS_FRESH_UNTIL | HAS_TAGS;

/// The most tags of one item.
pub const TAGS_MAX: usize = 256;

/// Stands for a tag. Two tags with the same hash are invalidated together, which is harmless.
pub type TagHash = [u8; 6];

/// The sorted, distinct hashes of tags. They are stored in files, so the function cannot change.
pub fn hash_tags<'a>(tags: impl Iterator<Item = &'a [u8]>) -> Vec<TagHash> {
    let hash = |tag| {
        let [hash @ .., _, _] = seahash::hash(tag).to_le_bytes();
        hash
    };
    let mut hashes: Vec<TagHash> = tags.map(hash).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefix<'a> {
    /// From then on, the item is stale until it expires.
    pub(crate) fresh_until: Option<Deadline>,
    pub(crate) tags: &'a [TagHash],
}

impl<'a> Prefix<'a> {
    /// Splits untrusted bytes into a prefix and what follows. `None` unless it is canonical.
    pub(crate) fn check(value: &'a [u8]) -> Option<(Prefix<'a>, &'a [u8])> {
        let (prefix, rest) = Prefix::take(value)?;
        let is_canonical = value[0] & !KNOWN_PARTS == 0
            && !prefix.is_empty()
            && prefix.fresh_until.is_none_or(|at| at <= Deadline::MAX)
            && prefix.tags.is_sorted_by(|tag, next| tag < next);
        is_canonical.then_some((prefix, rest))
    }

    /// Splits the value of a stored item into its prefix and its string.
    #[inline]
    pub(crate) fn split(value: &'a [u8]) -> (Prefix<'a>, &'a [u8]) {
        Prefix::take(value).expect("a stored item is valid")
    }

    #[inline]
    fn take(value: &'a [u8]) -> Option<(Prefix<'a>, &'a [u8])> {
        let (presence, mut rest) = value.split_first()?;
        let mut prefix = Prefix::default();
        if presence & HAS_FRESH_UNTIL != 0 {
            let time;
            (time, rest) = rest.split_first_chunk::<DEADLINE_BYTES>()?;
            prefix.fresh_until = Some(short_deadline(time));
        }
        if presence & HAS_TAGS != 0 {
            let (last, after) = rest.split_first()?;
            let tags;
            (tags, rest) =
                after.split_at_checked((usize::from(*last) + 1) * size_of::<TagHash>())?;
            prefix.tags = tags.as_chunks().0;
        }
        Some((prefix, rest))
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Prefix::default()
    }

    pub(crate) fn is_stale(&self, now: u64) -> bool {
        self.fresh_until.is_some_and(|at| at.0 <= now)
    }

    /// The value of an item with this prefix, which must not be empty.
    pub(crate) fn followed_by(&self, text: &[u8]) -> Vec<u8> {
        assert!(!self.is_empty());
        let tags = self.tags.as_flattened();
        let mut value = Vec::with_capacity(size_of::<Prefix<'_>>() + tags.len() + text.len());
        value.push(0);
        if let Some(at) = self.fresh_until {
            value[0] |= HAS_FRESH_UNTIL;
            value.extend(&at.min(Deadline::MAX).0.to_le_bytes()[..DEADLINE_BYTES]);
        }
        if let Some(last) = self.tags.len().checked_sub(1) {
            value[0] |= HAS_TAGS;
            value.push(u8::try_from(last).expect("commands limit the tags"));
            value.extend(tags);
        }
        value.extend(text);
        value
    }
}

impl<'a> Record<'a> {
    /// The value without an item's prefix.
    #[inline]
    pub(crate) fn bare_value(self) -> &'a [u8] {
        match self.tag() {
            Tag::ITEM => Prefix::split(self.value()).1,
            _ => self.value(),
        }
    }

    /// The encoded prefix of an item, and otherwise nothing.
    pub(crate) fn encoded_prefix(self) -> &'a [u8] {
        let value = self.value();
        &value[..value.len() - self.bare_value().len()]
    }

    /// The tags of an item, even if this is its stub.
    #[inline]
    pub(crate) fn tags(self) -> &'a [TagHash] {
        match self.tag() {
            Tag::ITEM => Prefix::split(self.value()).0.tags,
            Tag::STUB => self.value()[STUB_VALUE_BYTES..].as_chunks().0,
            _ => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_layout_is_stable() {
        let prefix = Prefix {
            fresh_until: Some(Deadline(0x0102)),
            tags: &hash_tags([&b"to be or not to be"[..]; 2].into_iter()),
        };
        let tag = &1_988_685_042_348_123_509_u64.to_le_bytes()[..6];
        let value = [&[3, 2, 1, 0, 0, 0, 0, 0], tag, b"text"].concat();
        assert_eq!(prefix.followed_by(b"text"), value);
        assert_eq!(Prefix::check(&value), Some((prefix, &b"text"[..])));
    }

    proptest! {
        #[test]
        fn only_canonical_prefixes_are_accepted(value in prop::collection::vec(0..5u8, 0..40)) {
            if let Some((prefix, text)) = Prefix::check(&value) {
                prop_assert_eq!(&prefix.followed_by(text), &value);
                prop_assert!(prefix.tags.windows(2).all(|pair| pair[0] < pair[1]));
            }
        }
    }
}
