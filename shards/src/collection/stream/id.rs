//! Stream entry IDs: a millisecond timestamp and a sequence number.

use crate::number::{self, Digits};

/// The ID of a stream entry. Ordered by time, then by sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// Unix milliseconds if the server generated the ID. Clients may supply any number.
    pub ms: u64,
    /// Distinguishes entries within one millisecond.
    pub seq: u64,
}

/// The longest argument that is parsed as an ID, as in Redis.
const ARGUMENT_BYTES_MAX: usize = 127;

/// The length of the longest formatted ID.
const TEXT_BYTES_MAX: usize = 41;

impl EntryId {
    /// Less than every entry's ID.
    pub const MIN: EntryId = EntryId { ms: 0, seq: 0 };
    /// The highest possible ID.
    pub const MAX: EntryId = EntryId {
        ms: u64::MAX,
        seq: u64::MAX,
    };

    /// The next ID, or `None` after the highest.
    #[inline]
    pub fn next(self) -> Option<EntryId> {
        match (self.ms.checked_add(1), self.seq.checked_add(1)) {
            (_, Some(seq)) => Some(EntryId { seq, ..self }),
            (Some(ms), None) => Some(EntryId { ms, seq: 0 }),
            (None, None) => None,
        }
    }

    /// The previous ID, or `None` before the lowest.
    pub fn previous(self) -> Option<EntryId> {
        match (self.ms.checked_sub(1), self.seq.checked_sub(1)) {
            (_, Some(seq)) => Some(EntryId { seq, ..self }),
            (Some(ms), None) => Some(EntryId { ms, seq: u64::MAX }),
            (None, None) => None,
        }
    }

    /// Parses `ms` or `ms-seq`. A missing sequence number defaults to `seq_missing`.
    pub fn parse(text: &[u8], seq_missing: u64) -> Option<EntryId> {
        let (ms, seq) = split(text)?;
        Some(EntryId {
            ms: parse_number(ms)?,
            seq: seq.map_or(Some(seq_missing), parse_number)?,
        })
    }

    /// Parses the `ms` of `ms-*`.
    pub(crate) fn parse_open(text: &[u8]) -> Option<u64> {
        match split(text)? {
            (ms, Some(b"*")) => parse_number(ms),
            _ => None,
        }
    }

    /// Formats the ID as `ms-seq`.
    #[inline]
    pub fn text(self) -> IdText {
        let mut text = IdText {
            bytes: [0; TEXT_BYTES_MAX],
            len: 0,
        };
        text.put(Digits::of_u64(self.ms).as_bytes());
        text.put(b"-");
        text.put(Digits::of_u64(self.seq).as_bytes());
        text
    }
}

/// The text of an [`EntryId`].
#[derive(Clone, Copy, Debug)]
pub struct IdText {
    bytes: [u8; TEXT_BYTES_MAX],
    len: usize,
}

impl IdText {
    /// The text as bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    #[inline]
    fn put(&mut self, part: &[u8]) {
        self.bytes[self.len..self.len + part.len()].copy_from_slice(part);
        self.len += part.len();
    }
}

/// Splits an argument into its two parts. As in C, it ends at the first NUL.
fn split(text: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    if text.len() > ARGUMENT_BYTES_MAX {
        return None;
    }
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    if text == b"-" || text == b"+" {
        return None;
    }
    Some(match memchr::memchr(b'-', text) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    })
}

/// Parses an ID component as Redis does. Non-canonical input follows C's `strtoull`: leading
/// whitespace, a sign and leading zeros are allowed, and a negative number wraps around 2^64.
fn parse_number(text: &[u8]) -> Option<u64> {
    if let Some(number) = number::parse_i64(text) {
        return u64::try_from(number).ok();
    }
    let blanks = text
        .iter()
        .take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'))
        .count();
    let (is_negative, digits) = match &text[blanks..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    let number = digits.iter().try_fold(0u64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    })?;
    Some(if is_negative {
        number.wrapping_neg()
    } else {
        number
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ids_parse_as_in_redis() {
        let id = |ms, seq| Some(EntryId { ms, seq });
        for (text, expected) in [
            ("5", id(5, 9)),
            ("5-7", id(5, 7)),
            ("0-0", id(0, 0)),
            (
                "18446744073709551615-18446744073709551615",
                Some(EntryId::MAX),
            ),
            ("18446744073709551616", None),
            ("", None),
            ("5-", None),
            ("-5", None),
            ("007-+8", id(7, 8)),
            ("1--5", None),
            ("1--05", id(1, u64::MAX - 4)),
            ("-", None),
            ("+", None),
            ("5-*", None),
            ("5-7-1", None),
            ("abc", None),
            (" \t5", id(5, 9)),
            ("5 ", None),
            (" ", None),
            ("5\0x", id(5, 9)),
        ] {
            assert_eq!(EntryId::parse(text.as_bytes(), 9), expected, "{text:?}");
        }
        assert_eq!(EntryId::parse(&[b'0'; 128], 0), None);
        assert_eq!(EntryId::parse_open(b"17-*"), Some(17));
        assert_eq!(EntryId::parse_open(b"17-1"), None);
        assert_eq!(EntryId::parse_open(b"17"), None);
    }

    proptest! {
        #[test]
        fn text_and_neighbours(ms: u64, seq: u64, edge in 0..3u64) {
            for id in [
                EntryId { ms, seq },
                EntryId {
                    ms: ms.min(edge),
                    seq: edge,
                },
                EntryId {
                    ms,
                    seq: u64::MAX - edge,
                },
            ] {
                prop_assert_eq!(EntryId::parse(id.text().as_bytes(), 0), Some(id));
                prop_assert!(
                    id.next()
                        .is_none_or(|next| next > id && next.previous() == Some(id))
                );
                prop_assert!(
                    id.previous()
                        .is_none_or(|previous| previous < id && previous.next() == Some(id))
                );
            }
            prop_assert_eq!((EntryId::MAX.next(), EntryId::MIN.previous()), (None, None));
        }
    }
}
