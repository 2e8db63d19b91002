//! Reply parsing for a client that only classifies replies, such as the load generator.
//!
//! It does not copy, allocate or recurse, so a deeply nested or endless reply affects only the
//! connection that sent it.

use crate::frame::{self, Aggregate, Fault, Frame, Limits, Scanned, Stop};

/// The largest string is 512 MiB.
pub const LIMITS: Limits = Limits {
    line_bytes_max: 64 << 10,
    length_max: (512 << 20) + (64 << 10),
};
/// The maximum number of elements in a reply, including nested ones.
pub const ELEMENTS_MAX: usize = 16 << 20;

/// The type and content of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// Success with nothing to inspect: a status, a big number, a boolean or a double.
    Done,
    /// An integer.
    Number(i64),
    /// A string's payload.
    Value(&'a [u8]),
    /// A null of any type.
    Missing,
    /// An aggregate: the bytes of the whole reply, to iterate with [`values`].
    Many(&'a [u8]),
    /// An error's text.
    Error(&'a [u8]),
    /// A RESP3 push, which answers no request.
    Push,
}

/// Parses the reply at the start of `bytes`.
#[inline(always)]
pub fn parse(bytes: &[u8]) -> Scanned<'_, Answer<'_>> {
    // Complete and valid replies to `GET` and `SET` have fast paths.
    if let Some((length, at)) = short_bulk_header(bytes) {
        let end = at + length + 2;
        if let Some([value @ .., b'\r', b'\n']) = bytes.get(at..end) {
            return Ok((Answer::Value(value), end));
        }
    }
    if bytes.first_chunk() == Some(b"+OK\r\n") {
        return Ok((Answer::Done, 5));
    }
    parse_any(bytes)
}

/// Calls `each` for every element of an aggregate reply, in order, with `None` for any element that
/// is not a string.
pub fn values(bytes: &[u8], mut each: impl FnMut(usize, Option<&[u8]>)) {
    let Ok((_, mut at)) = frame::line(bytes, 0, &LIMITS) else {
        return;
    };
    let mut index = 0;
    while let Ok((answer, length)) = parse(&bytes[at..]) {
        match answer {
            Answer::Value(value) => each(index, Some(value)),
            _ => each(index, None),
        }
        index += 1;
        at += length;
    }
}

/// Parses a complete `$` header with at most six digits. Returns the length and the payload's
/// offset.
#[inline(always)]
fn short_bulk_header(bytes: &[u8]) -> Option<(usize, usize)> {
    if bytes.first() != Some(&b'$') {
        return None;
    }
    let mut length = 0;
    let mut at = 1;
    while at < 8 {
        match *bytes.get(at)? {
            digit @ b'0'..=b'9' => length = length * 10 + usize::from(digit - b'0'),
            b'\r' if at > 1 && bytes.get(at + 1) == Some(&b'\n') => return Some((length, at + 2)),
            _ => return None,
        }
        at += 1;
    }
    None
}

fn parse_any(bytes: &[u8]) -> Scanned<'_, Answer<'_>> {
    let (first, mut end) = Frame::read(bytes, 0, &LIMITS)?;
    // Nested aggregates just add to one count, because only the end of the whole reply matters.
    let mut elements = element_count(first);
    let mut elements_read = 0;
    while elements_read < elements {
        if elements > ELEMENTS_MAX {
            return Err(Stop::Invalid(Fault::Length, &bytes[..end]));
        }
        let (frame, next) = Frame::read(bytes, end, &LIMITS)?;
        elements += element_count(frame);
        elements_read += 1;
        end = next;
    }
    let answer = match first {
        Frame::Status(_) | Frame::Double(_) | Frame::BigNumber(_) | Frame::Boolean(_) => {
            Answer::Done
        }
        Frame::Error(text) => Answer::Error(text),
        Frame::Integer(number) => Answer::Number(number),
        Frame::Bulk(value) | Frame::Verbatim(value) => Answer::Value(value),
        Frame::Null | Frame::NullBulk | Frame::NullArray => Answer::Missing,
        Frame::Aggregate(Aggregate::Push, _) => Answer::Push,
        Frame::Aggregate(..) => Answer::Many(&bytes[..end]),
    };
    Ok((answer, end))
}

/// The number of values that follow `frame` as part of the same value.
fn element_count(frame: Frame<'_>) -> usize {
    match frame {
        Frame::Aggregate(Aggregate::Attribute, count) => count + 1,
        Frame::Aggregate(_, count) => count,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CASES: &[(&[u8], &str)] = &[
        (b"+OK\r\n", "Done"),
        (b"+PONG\r\n", "Done"),
        (b"+\r\n", "Done"),
        (b"-ERR no\r\n", "Error"),
        (b":-12\r\n", "Number(-12)"),
        (b"$5\r\nhello\r\n", "Value"),
        (b"$0\r\n\r\n", "Value([])"),
        (b"$-1\r\n", "Missing"),
        (b"$12\r\nab\r\ncd\r\nefgh\r\n", "Value"),
        (b"*-1\r\n", "Missing"),
        (b"*0\r\n", "Many"),
        (b"*3\r\n$1\r\na\r\n$-1\r\n:4\r\n", "Many"),
        (b"*2\r\n*2\r\n+a\r\n*0\r\n-x\r\n", "Many"),
        (b"_\r\n", "Missing"),
        (b"#t\r\n", "Done"),
        (b",3.14\r\n", "Done"),
        (b"(3492890328409238509324850943850943825024385\r\n", "Done"),
        (b"!5\r\nERR x\r\n", "Error"),
        (b"=7\r\ntxt:abc\r\n", "Value"),
        (b"~2\r\n:1\r\n:2\r\n", "Many"),
        (b"%2\r\n+a\r\n:1\r\n+b\r\n*1\r\n:2\r\n", "Many"),
        (b">2\r\n+pubsub\r\n+x\r\n", "Push"),
        (b"|1\r\n+ttl\r\n:3\r\n$2\r\nhi\r\n", "Many"),
    ];

    #[test]
    fn a_reply_completes_with_its_last_byte() {
        for &(bytes, expected) in CASES {
            let shown = bytes.escape_ascii();
            let (answer, length) = parse(bytes).unwrap();
            assert_eq!(length, bytes.len(), "{shown}");
            assert!(format!("{answer:?}").starts_with(expected), "{shown}");
            // Every prefix is incomplete, and never asks for more bytes than the reply has.
            for cut in 0..bytes.len() {
                let Err(Stop::Incomplete { bytes_min }) = parse(&bytes[..cut]) else {
                    panic!("{shown} cut at {cut} must be incomplete");
                };
                assert!((cut + 1..=length).contains(&bytes_min), "{shown} at {cut}");
            }
            let more = [bytes, b"+NEXT\r\n"].concat();
            assert_eq!(parse(&more), Ok((answer, length)), "{shown}");
        }
    }

    #[test]
    fn rejects_malformed_replies() {
        for (bytes, expected) in [
            (&b"hello\r\n"[..], Fault::Type(b'h')),
            (b"$x\r\n", Fault::Number),
            (b"$3\r\nabcde\r\n", Fault::Terminator),
            (b"$-7\r\n", Fault::Length),
            (b"$99999999999\r\n", Fault::Length),
            (b"*99999999999\r\n", Fault::Length),
            (b"*16777216\r\n*1\r\n", Fault::Length),
            (b":1\n", Fault::Terminator),
            (&[b'+'; LIMITS.line_bytes_max + 2], Fault::LineTooLong),
        ] {
            std::assert_matches!(
                parse(bytes),
                Err(Stop::Invalid(fault, _)) if fault == expected,
                "{}",
                bytes.escape_ascii()
            );
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let mut deep = b"*1\r\n".repeat(1_000_000);
        deep.extend_from_slice(b":1\r\n");
        assert_eq!(parse(&deep).unwrap().1, deep.len());
    }

    #[test]
    fn iterates_over_an_aggregate() {
        let mut seen = Vec::new();
        values(b"*3\r\n$1\r\na\r\n$-1\r\n$2\r\nbc\r\n", |index, value| {
            seen.push((index, value.map(<[u8]>::to_vec)))
        });
        assert_eq!(
            seen,
            [
                (0, Some(b"a".to_vec())),
                (1, None),
                (2, Some(b"bc".to_vec()))
            ]
        );
    }

    proptest! {
        #[test]
        fn agrees_with_the_owned_parser(text in "([-+:$*%|_!](-1|[0-3]|x)\r?\n){0,8}") {
            let owned = crate::Value::take(text.as_bytes());
            match parse(text.as_bytes()) {
                Ok((_, length)) => prop_assert_eq!(owned.unwrap().unwrap().1, length),
                Err(Stop::Incomplete { .. }) => prop_assert_eq!(owned, Ok(None)),
                Err(Stop::Invalid(..)) => prop_assert!(owned.is_err()),
            }
        }

        #[test]
        fn stays_within_arbitrary_input(bytes: Vec<u8>) {
            if let Ok((_, length)) = parse(&bytes) {
                prop_assert!(length <= bytes.len());
            }
        }

        #[test]
        fn split_points_do_not_affect_parsing(
            picks in prop::collection::vec(0..CASES.len(), 1..12),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..8),
        ) {
            let stream: Vec<u8> = picks.iter().flat_map(|&pick| CASES[pick].0.to_vec()).collect();
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
            cuts.push(stream.len());
            cuts.sort_unstable();
            let mut lengths = Vec::new();
            let mut start = 0;
            for cut in cuts {
                while let Ok((_, length)) = parse(&stream[start..cut]) {
                    lengths.push(length);
                    start += length;
                }
            }
            let expected: Vec<usize> = picks.iter().map(|&pick| CASES[pick].0.len()).collect();
            prop_assert_eq!(lengths, expected);
        }
    }
}
