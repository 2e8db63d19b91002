//! Key prefix matching for the access log.
//!
//! It runs for every key of every request, so most keys are rejected by their first byte.

use shards::stores::KeyRange;
use std::fmt;

/// A set of key prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter {
    each: Vec<Box<[u8]>>,
    /// A bitmap of the prefixes' first bytes.
    first_bytes: [u64; 4],
}

impl KeyFilter {
    /// Parses whitespace-separated prefixes.
    pub fn of(text: &str) -> KeyFilter {
        let each: Vec<Box<[u8]>> = text
            .split_ascii_whitespace()
            .map(|prefix| prefix.as_bytes().into())
            .collect();
        let mut first_bytes = [0; 4];
        each.iter()
            .for_each(|prefix| first_bytes[usize::from(prefix[0] >> 6)] |= 1 << (prefix[0] & 63));
        KeyFilter { each, first_bytes }
    }

    /// Whether `name` starts with one of the prefixes.
    #[inline]
    pub fn cover(&self, name: &[u8]) -> bool {
        name.first()
            .is_some_and(|first| self.first_bytes[usize::from(first >> 6)] >> (first & 63) & 1 != 0)
            && self.matches_prefix(name)
    }

    /// Whether a key in the range can have one of the prefixes.
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        self.each.iter().any(|prefix| range.overlaps_prefix(prefix))
    }

    #[inline(never)]
    fn matches_prefix(&self, name: &[u8]) -> bool {
        self.each.iter().any(|prefix| name.starts_with(prefix))
    }
}

impl fmt::Display for KeyFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<_> = self
            .each
            .iter()
            .map(|prefix| String::from_utf8_lossy(prefix))
            .collect();
        f.write_str(&each.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_keys_by_prefix() {
        let prefixes = KeyFilter::of(" secret: é  s3");
        assert_eq!(prefixes.to_string(), "secret: é s3");
        for (name, is_covered) in [
            ("secret:1", true),
            ("secret:", true),
            ("secret", false),
            ("s3", true),
            ("s", false),
            ("éa", true),
            ("", false),
        ] {
            assert_eq!(prefixes.cover(name.as_bytes()), is_covered, "{name}");
        }
        assert!(!KeyFilter::default().cover(b"secret:1"));
    }
}
