//! The framing of RESP2 and RESP3 replies, on which all reply parsers are built.
//!
//! A reply is a sequence of frames: a scalar, or an aggregate's header followed by its elements.
//! Nothing here copies, allocates or keeps state. Each function takes an offset, and returns what
//! it has read with the offset that follows it.

/// A line is searched byte by byte up to this length. Most lines hold only a small number, and
/// `memchr` takes longer than that to start.
const SHORT_LINE_BYTES: usize = 16;
const CRLF: &[u8] = b"\r\n";

/// What a client accepts from a server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The length of a status, error or number, with its type byte and terminator.
    pub line_bytes_max: usize,
    /// The declared length of a string, and the declared count of an aggregate.
    pub length_max: usize,
}

/// Why a parser has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop<'a> {
    /// More input is needed.
    Incomplete {
        /// The least input length at which another call can succeed. It exceeds the current length.
        bytes_min: usize,
    },
    /// The input is invalid, and the position in the stream is lost. Holds the offending bytes.
    Invalid(Fault, &'a [u8]),
}

/// A violation of the protocol or of the [`Limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A frame starts with this byte, which is no RESP type.
    Type(u8),
    /// A length or integer is not a decimal 64-bit number.
    Number,
    /// A line is too long.
    LineTooLong,
    /// A length or count is out of range.
    Length,
    /// A line or string does not end with CRLF.
    Terminator,
}

/// A value, and the offset of the first byte after it.
pub type Scanned<'a, T> = Result<(T, usize), Stop<'a>>;

/// A scalar, or the header of an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A simple string.
    Status(&'a [u8]),
    /// A simple or bulk error.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(&'a [u8]),
    /// A verbatim string, including its format prefix.
    Verbatim(&'a [u8]),
    /// The RESP2 null bulk string.
    NullBulk,
    /// The RESP2 null array.
    NullArray,
    /// The RESP3 null.
    Null,
    /// A double, as sent.
    Double(&'a [u8]),
    /// A boolean.
    Boolean(bool),
    /// An arbitrary-precision integer, as sent.
    BigNumber(&'a [u8]),
    /// This many values follow. A pair counts as two.
    Aggregate(Aggregate, usize),
}

/// The type of an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// An array.
    Array,
    /// An unordered set.
    Set,
    /// An out-of-band push message.
    Push,
    /// Alternating keys and values.
    Map,
    /// A map that annotates the value after it. That value is not included in the count.
    Attribute,
}

impl<'a> Frame<'a> {
    /// Reads the frame at offset `at`. It is always inlined, so that its dispatch on the type
    /// merges with the caller's.
    #[inline(always)]
    pub fn read(bytes: &'a [u8], at: usize, limits: &Limits) -> Scanned<'a, Frame<'a>> {
        let (Header { kind, text }, next) = Header::read(bytes, at, limits)?;
        let string = |frame: fn(&'a [u8]) -> Frame<'a>| {
            let Some(length) = length(text, limits)? else {
                return Ok((Frame::NullBulk, next));
            };
            let (content, end) = payload(bytes, next, length)?;
            Ok((frame(content), end))
        };
        let aggregate = |aggregate, values_per_item: usize| {
            let Some(items) = length(text, limits)? else {
                return Ok(Frame::NullArray);
            };
            match items.checked_mul(values_per_item) {
                Some(values) => Ok(Frame::Aggregate(aggregate, values)),
                None => Err(Stop::Invalid(Fault::Length, text)),
            }
        };
        let frame = match kind {
            b'$' => return string(Frame::Bulk),
            b'=' => return string(Frame::Verbatim),
            b'!' => return string(Frame::Error),
            b'+' => Frame::Status(text),
            b'-' => Frame::Error(text),
            b':' => Frame::Integer(integer(text)?),
            b',' => Frame::Double(text),
            b'(' => Frame::BigNumber(text),
            b'#' => Frame::Boolean(text == b"t"),
            b'_' => Frame::Null,
            b'*' => aggregate(Aggregate::Array, 1)?,
            b'~' => aggregate(Aggregate::Set, 1)?,
            b'>' => aggregate(Aggregate::Push, 1)?,
            b'%' => aggregate(Aggregate::Map, 2)?,
            b'|' => aggregate(Aggregate::Attribute, 2)?,
            _ => {
                let line = &bytes[at..next - CRLF.len()];
                return Err(Stop::Invalid(Fault::Type(kind), line));
            }
        };
        Ok((frame, next))
    }
}

/// The first line of a frame.
pub(crate) struct Header<'a> {
    pub(crate) kind: u8,
    pub(crate) text: &'a [u8],
}

impl<'a> Header<'a> {
    #[inline]
    pub(crate) fn read(bytes: &'a [u8], at: usize, limits: &Limits) -> Scanned<'a, Header<'a>> {
        let (line, next) = line(bytes, at, limits)?;
        match line.split_first() {
            Some((&kind, text)) => Ok((Header { kind, text }, next)),
            None => Err(Stop::Invalid(Fault::Terminator, b"\r")),
        }
    }
}

/// Reads the line at offset `at`, without its terminator.
#[inline]
pub fn line<'a>(bytes: &'a [u8], at: usize, limits: &Limits) -> Scanned<'a, &'a [u8]> {
    let rest = bytes.get(at..).unwrap_or_default();
    let window = &rest[..rest.len().min(limits.line_bytes_max)];
    let start = &window[..window.len().min(SHORT_LINE_BYTES)];
    let end = start
        .iter()
        .position(|byte| *byte == b'\n')
        .or_else(|| memchr::memchr(b'\n', window));
    match end {
        Some(end) => match &window[..end] {
            [line @ .., b'\r'] => Ok((line, at + end + 1)),
            line => Err(Stop::Invalid(Fault::Terminator, line)),
        },
        None if window.len() == limits.line_bytes_max => {
            Err(Stop::Invalid(Fault::LineTooLong, window))
        }
        None => Err(Stop::Incomplete {
            bytes_min: at + rest.len() + 1,
        }),
    }
}

/// Reads `length` bytes at offset `at`, and their terminator.
#[inline]
pub fn payload(bytes: &[u8], at: usize, length: usize) -> Scanned<'_, &[u8]> {
    // No input reaches a saturated length.
    let end = at.saturating_add(length).saturating_add(CRLF.len());
    let Some(terminated) = bytes.get(at..end) else {
        return Err(Stop::Incomplete { bytes_min: end });
    };
    match terminated {
        [content @ .., b'\r', b'\n'] => Ok((content, end)),
        _ => Err(Stop::Invalid(Fault::Terminator, &terminated[length..])),
    }
}

/// Parses a length or count. `None` for -1, which denotes null.
#[inline]
pub fn length<'a>(text: &'a [u8], limits: &Limits) -> Result<Option<usize>, Stop<'a>> {
    let number = integer(text)?;
    if number == -1 {
        return Ok(None);
    }
    match usize::try_from(number) {
        Ok(length) if length <= limits.length_max => Ok(Some(length)),
        _ => Err(Stop::Invalid(Fault::Length, text)),
    }
}

/// Parses an integer. Unlike in a command's arguments, RESP allows a plus sign and leading zeros.
#[inline]
pub fn integer(text: &[u8]) -> Result<i64, Stop<'_>> {
    /// No number of this many digits overflows.
    const SHORT_DIGITS_MAX: usize = 18;
    let invalid = Stop::Invalid(Fault::Number, text);
    let (sign, digits) = match text {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] | digits => (1, digits),
    };
    if !(1..=SHORT_DIGITS_MAX).contains(&digits.len()) {
        return long_integer(text).ok_or(invalid);
    }
    let mut number = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return Err(invalid);
        }
        number = number * 10 + i64::from(digit - b'0');
    }
    Ok(sign * number)
}

#[cold]
fn long_integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        line_bytes_max: 32,
        length_max: 5,
    };

    #[test]
    fn limits_are_inclusive() {
        let read = |bytes| Frame::read(bytes, 0, &LIMITS);
        assert_eq!(read(b"$5\r\nhello\r\n"), Ok((Frame::Bulk(b"hello"), 11)));
        assert_eq!(read(b"$6\r\n"), Err(Stop::Invalid(Fault::Length, b"6")));
        assert_eq!(
            read(b"%5\r\n"),
            Ok((Frame::Aggregate(Aggregate::Map, 10), 4))
        );
        let longest = [&[b'+'; 30][..], CRLF].concat();
        assert_eq!(read(&longest), Ok((Frame::Status(&[b'+'; 29]), 32)));
        let too_long = [&[b'+'; 31][..], CRLF].concat();
        std::assert_matches!(read(&too_long), Err(Stop::Invalid(Fault::LineTooLong, _)));
    }

    #[test]
    fn integers_match_the_standard_parser() {
        let numbers = [
            "",
            "0",
            "007",
            "1x",
            " 1",
            "-1",
            "999999999999999999",
            "9223372036854775807",
            "9223372036854775808",
            "9223372036854775809",
            "18446744073709551616",
        ];
        for sign in ["", "+", "-"] {
            for number in numbers {
                let text = format!("{sign}{number}");
                assert_eq!(integer(text.as_bytes()).ok(), text.parse().ok(), "{text}");
            }
        }
    }
}
