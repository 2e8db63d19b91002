//! Zero-copy reply parsers: `wire`'s for RESP, and one for memcached's text protocol.
//!
//! A parser returns either the first reply and its length, or the minimum number of bytes needed
//! before retrying. It does not copy, allocate or recurse, so a deeply nested or endless reply
//! affects only the connection that sent it.

use wire::borrowed::{self, Answer, ELEMENTS_MAX, LIMITS};
use wire::frame::{self, Fault, Stop};

// Every value that a workload writes can be read back.
const _: () = assert!(crate::workload::VALUE_BYTES_MAX <= LIMITS.length_max);

/// A protocol error by the peer. The connection is closed and counted as broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// An invalid line, number or payload.
    Framing(Fault),
    /// An unrecognized memcached line.
    LineUnknown,
    /// A reply without a request: the stream is out of sync.
    Unsolicited,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use Malformed::Framing;
        match self {
            Framing(Fault::Type(byte)) => write!(f, "invalid RESP type byte 0x{byte:02x}"),
            Framing(Fault::Number) => write!(f, "invalid length or integer in a reply"),
            Framing(Fault::LineTooLong) => {
                write!(f, "reply line exceeds {} bytes", LIMITS.line_bytes_max)
            }
            Framing(Fault::Length) => write!(f, "reply exceeds the size limit"),
            Framing(Fault::Terminator) => write!(f, "payload does not match its declared length"),
            Malformed::LineUnknown => write!(f, "invalid memcached reply"),
            Malformed::Unsolicited => write!(f, "unsolicited reply"),
        }
    }
}

/// Why the input does not start with a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unparsed {
    /// `bytes_min` is the input length at which to parse again. It exceeds the current length.
    Incomplete {
        bytes_min: usize,
    },
    Malformed(Malformed),
}

impl From<Stop<'_>> for Unparsed {
    #[inline]
    fn from(stop: Stop<'_>) -> Unparsed {
        match stop {
            Stop::Incomplete { bytes_min } => Unparsed::Incomplete { bytes_min },
            Stop::Invalid(fault, _) => Unparsed::Malformed(Malformed::Framing(fault)),
        }
    }
}

/// The first reply in the input, and its length.
pub(crate) type Parsed<'a> = Result<(Answer<'a>, usize), Unparsed>;

/// Parses the first RESP reply in `bytes`.
#[inline(always)]
pub(crate) fn resp(bytes: &[u8]) -> Parsed<'_> {
    Ok(borrowed::parse(bytes)?)
}

/// Parses the first memcached text reply in `bytes`. A miss is [`Answer::Missing`], and several
/// values are [`Answer::Many`], to iterate with [`memcached_values`].
pub(crate) fn memcached(bytes: &[u8]) -> Parsed<'_> {
    let (text, end) = frame::line(bytes, 0, &LIMITS)?;
    let answer = match text {
        b"END" | b"NOT_FOUND" => Answer::Missing,
        b"STORED" | b"DELETED" | b"TOUCHED" | b"OK" | b"EXISTS" | b"NOT_STORED" => Answer::Done,
        _ if text.starts_with(b"VERSION ") || text.starts_with(b"STAT ") => Answer::Done,
        _ if text.starts_with(b"VALUE ") => return memcached_hits(bytes, text, end),
        _ if text == b"ERROR"
            || text.starts_with(b"CLIENT_ERROR")
            || text.starts_with(b"SERVER_ERROR") =>
        {
            Answer::Error(text)
        }
        _ if !text.is_empty() && text.iter().all(u8::is_ascii_digit) => {
            Answer::Number(frame::integer(text)?)
        }
        _ => return Err(Unparsed::Malformed(Malformed::LineUnknown)),
    };
    Ok((answer, end))
}

/// Parses `VALUE` entries up to `END`. `head` is the first one's line, which ends at offset `at`.
fn memcached_hits<'a>(bytes: &'a [u8], mut head: &'a [u8], mut at: usize) -> Parsed<'a> {
    let mut first = None;
    let mut count = 0;
    while head.starts_with(b"VALUE ") {
        let (value, end) = frame::payload(bytes, at, value_length(head)?)?;
        first.get_or_insert(value);
        count += 1;
        if count > ELEMENTS_MAX {
            return Err(Stop::Invalid(Fault::Length, head).into());
        }
        (head, at) = frame::line(bytes, end, &LIMITS)?;
    }
    if head != b"END" {
        return Err(Unparsed::Malformed(Malformed::LineUnknown));
    }
    let answer = match first {
        Some(value) if count == 1 => Answer::Value(value),
        _ => Answer::Many(&bytes[..at]),
    };
    Ok((answer, at))
}

/// The length in `VALUE key flags length`.
#[inline]
fn value_length(head: &[u8]) -> Result<usize, Stop<'_>> {
    let text = head.split(|&byte| byte == b' ').nth(3).unwrap_or_default();
    frame::length(text, &LIMITS)?.ok_or(Stop::Invalid(Fault::Length, text))
}

/// Calls `each` for every `(key, value)` in a multi-value memcached reply.
pub(crate) fn memcached_values(bytes: &[u8], mut each: impl FnMut(&[u8], &[u8])) {
    let mut at = 0;
    while let Ok((head, next)) = frame::line(bytes, at, &LIMITS)
        && let Some(key) = head.split(|&byte| byte == b' ').nth(1)
        && let Ok(length) = value_length(head)
        && let Ok((value, end)) = frame::payload(bytes, next, length)
    {
        each(key, value);
        at = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MEMCACHED_CASES: &[(&[u8], &str)] = &[
        (b"END\r\n", "Missing"),
        (b"STORED\r\n", "Done"),
        (b"NOT_FOUND\r\n", "Missing"),
        (b"VALUE k 0 5\r\nhello\r\nEND\r\n", "Value"),
        (b"VALUE k 0 9 77\r\nEND\r\nEND\r\r\nEND\r\n", "Value"),
        (b"VALUE a 0 1\r\nx\r\nVALUE b 0 2\r\nyz\r\nEND\r\n", "Many"),
        (b"42\r\n", "Number(42)"),
        (b"ERROR\r\n", "Error"),
        (b"SERVER_ERROR out of memory storing object\r\n", "Error"),
        (b"VERSION 1.6.18\r\n", "Done"),
    ];

    #[test]
    fn memcached_replies_at_every_split() {
        for &(bytes, expected) in MEMCACHED_CASES {
            let shown = bytes.escape_ascii();
            let (answer, length) = memcached(bytes).unwrap();
            assert_eq!(length, bytes.len(), "{shown}");
            assert!(format!("{answer:?}").starts_with(expected), "{shown}");
            // Every prefix is incomplete, and never asks for more bytes than the reply has.
            for cut in 0..bytes.len() {
                let Err(Unparsed::Incomplete { bytes_min }) = memcached(&bytes[..cut]) else {
                    panic!("{shown} cut at {cut} must be incomplete");
                };
                assert!((cut + 1..=length).contains(&bytes_min), "{shown} at {cut}");
            }
            let more = [bytes, b"+NEXT\r\n"].concat();
            assert_eq!(memcached(&more), Ok((answer, length)), "{shown}");
        }
    }

    #[test]
    fn rejects_malformed_replies() {
        for (bytes, expected) in [
            (&b"WHAT\r\n"[..], Malformed::LineUnknown),
            (b"VALUE k 0 1\r\nx\r\nWHAT\r\n", Malformed::LineUnknown),
            (b"VALUE k 0\r\n", Malformed::Framing(Fault::Number)),
            (b"VALUE k 0 -1\r\n", Malformed::Framing(Fault::Length)),
        ] {
            assert_eq!(memcached(bytes), Err(Unparsed::Malformed(expected)));
        }
    }

    #[test]
    fn iterates_multi_value_replies() {
        let mut seen = Vec::new();
        memcached_values(
            b"VALUE a 0 1\r\nx\r\nVALUE b 0 2\r\nyz\r\nEND\r\n",
            |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
            },
        );
        assert_eq!(
            seen,
            [
                (b"a".to_vec(), b"x".to_vec()),
                (b"b".to_vec(), b"yz".to_vec())
            ]
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = memcached(&bytes);
        }
    }
}
