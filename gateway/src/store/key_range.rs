//! Key ranges in etcd's notation.

use bytes::Bytes;

/// The smallest key. As the end of a range, it means that there is no upper bound.
const ZERO: &[u8] = b"\0";

/// The keys from `key` up to but excluding `end`. An empty `end` selects `key` alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) key: Bytes,
    pub(crate) end: Bytes,
}

impl KeyRange {
    pub(crate) fn new(key: Bytes, end: Bytes) -> KeyRange {
        KeyRange {
            key: if key.is_empty() { ZERO.into() } else { key },
            end,
        }
    }

    pub(crate) fn single(key: impl Into<Bytes>) -> KeyRange {
        KeyRange {
            key: key.into(),
            end: Bytes::new(),
        }
    }

    pub(crate) fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let prefix = prefix.into();
        let end = prefix
            .iter()
            .rposition(|byte| *byte != u8::MAX)
            .map_or(ZERO.into(), |last| {
                [&prefix[..last], &[prefix[last] + 1]].concat().into()
            });
        KeyRange::new(prefix, end)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &*self.end {
            [] => *key == *self.key,
            [0] => *key >= *self.key,
            end => *key >= *self.key && key < end,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.contains(&self.key)
    }

    /// Whether every key of `other` is in this range.
    pub(super) fn covers(&self, other: &KeyRange) -> bool {
        self.contains(&other.key)
            && match (&*self.end, &*other.end) {
                ([0], _) | (_, []) => true,
                ([], _) | (_, [0]) => false,
                (end, other_end) => other_end <= end,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ranges_match_starts_with() {
        let keys: [&[u8]; 9] = [
            b"",
            b"\0",
            b"a",
            b"a\0",
            b"a\xff",
            b"a\xff\xff",
            b"b",
            b"\xff",
            b"\xff\x01",
        ];
        for prefix in keys {
            let range = KeyRange::prefix(prefix);
            for key in &keys[1..] {
                let expected = key.starts_with(prefix);
                assert_eq!(range.contains(key), expected, "{prefix:?} {key:?}");
                assert_eq!(
                    range.covers(&KeyRange::prefix(*key)),
                    expected,
                    "{prefix:?} {key:?}"
                );
                assert_eq!(
                    range.covers(&KeyRange::single(*key)),
                    expected,
                    "{prefix:?} {key:?}"
                );
                assert!(!KeyRange::single(*key).covers(&range));
            }
        }
    }
}
