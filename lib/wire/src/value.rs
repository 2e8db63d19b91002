//! Parsing of replies into owned values, and formatting of replies as one line of text.

use crate::frame::{self, Aggregate, Fault, Frame, Header, Limits, Scanned, Stop};
use std::fmt;

/// The maximum nesting depth of aggregates. A `KV.TXN` reply needs two levels for each of its 16,
/// and `EXEC` and its entries add a few.
const DEPTH_MAX: usize = 128;
const LIMITS: Limits = Limits {
    // `MONITOR` sends a whole request as one status.
    line_bytes_max: 64 << 20,
    // Nothing is allocated before it has arrived, and readers limit the size of a whole reply.
    length_max: usize::MAX,
};
/// How much of a malformed reply its error shows.
const QUOTED_BYTES_MAX: usize = 64;
/// The maximum number of elements to preallocate for an aggregate.
const PREALLOCATED_PARTS_MAX: usize = 1024;

/// One reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A simple string such as `+OK`.
    Status(String),
    /// An error, starting with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// A verbatim string, including its format prefix.
    Verbatim(Vec<u8>),
    /// The RESP2 null bulk string.
    NullBulk,
    /// The RESP2 null array.
    NullArray,
    /// The RESP3 null.
    Null,
    /// A double, as sent.
    Double(String),
    /// A boolean.
    Boolean(bool),
    /// An arbitrary-precision integer, as sent.
    BigNumber(String),
    /// An array.
    Array(Vec<Value>),
    /// An unordered set.
    Set(Vec<Value>),
    /// An out-of-band push message.
    Push(Vec<Value>),
    /// A map, as alternating keys and values.
    Map(Vec<Value>),
}

/// A malformed reply. The receiver has lost its position in the stream and must close the
/// connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Garbled(String);

impl fmt::Display for Garbled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no reply: {}", self.0)
    }
}

impl std::error::Error for Garbled {}

/// Incrementally finds the end of the reply at the start of a buffer. Each byte is examined once,
/// however the reply is fragmented.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The offset parsed so far.
    at: usize,
    /// The number of values still expected.
    remaining: u64,
}

impl Default for Extent {
    fn default() -> Extent {
        Extent {
            at: 0,
            remaining: 1,
        }
    }
}

impl Extent {
    /// The length of the reply at the start of `bytes`, or `None` if it is incomplete. `bytes` must
    /// extend the previous call's input.
    ///
    /// # Errors
    /// If the reply is malformed.
    pub fn find(&mut self, bytes: &[u8]) -> Result<Option<usize>, Garbled> {
        outcome(self.advance(bytes))
    }

    /// Checks only what it needs to find the end, so that a caller can skip an invalid reply.
    fn advance<'a>(&mut self, bytes: &'a [u8]) -> Result<usize, Stop<'a>> {
        while self.remaining > 0 {
            let (Header { kind, text }, mut end) = Header::read(bytes, self.at, &LIMITS)?;
            let length = || frame::length(text, &LIMITS);
            let mut parts = 0;
            match kind {
                b'$' | b'=' | b'!' => {
                    if let Some(length) = length()? {
                        end = end.saturating_add(length).saturating_add(2);
                    }
                }
                b'*' | b'~' | b'>' => parts = length()?.unwrap_or(0) as u64,
                b'%' => parts = 2 * length()?.unwrap_or(0) as u64,
                // The attribute map is followed by the value that it annotates.
                b'|' => parts = 2 * length()?.unwrap_or(0) as u64 + 1,
                _ => {}
            }
            if end > bytes.len() {
                return Err(Stop::Incomplete { bytes_min: end });
            }
            self.at = end;
            self.remaining = (self.remaining - 1)
                .checked_add(parts)
                .ok_or(Stop::Invalid(Fault::Length, text))?;
        }
        Ok(self.at)
    }
}

/// Maps incomplete input to `None`.
fn outcome<T>(result: Result<T, Stop<'_>>) -> Result<Option<T>, Garbled> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Stop::Incomplete { .. }) => Ok(None),
        Err(Stop::Invalid(_, bytes)) => {
            let quoted = &bytes[..bytes.len().min(QUOTED_BYTES_MAX)];
            Err(Garbled(quoted.escape_ascii().to_string()))
        }
    }
}

impl Value {
    /// Parses the reply at the start of `bytes` and returns it with its length, or `None` if it is
    /// incomplete. Attributes are dropped. Each call starts over, so socket readers should use
    /// [`Extent`] to detect a complete reply first.
    ///
    /// # Errors
    /// If the reply is malformed.
    pub fn take(bytes: &[u8]) -> Result<Option<(Value, usize)>, Garbled> {
        outcome(Value::read(bytes, 0, DEPTH_MAX))
    }

    fn read(bytes: &[u8], at: usize, depth_left: usize) -> Scanned<'_, Value> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let (frame, mut end) = Frame::read(bytes, at, &LIMITS)?;
        let value = match frame {
            Frame::Status(status) => Value::Status(text(status)),
            Frame::Error(error) => Value::Error(text(error)),
            Frame::Integer(number) => Value::Integer(number),
            Frame::Bulk(content) => Value::Bulk(content.to_vec()),
            Frame::Verbatim(content) => Value::Verbatim(content.to_vec()),
            Frame::NullBulk => Value::NullBulk,
            Frame::NullArray => Value::NullArray,
            Frame::Null => Value::Null,
            Frame::Double(number) => Value::Double(text(number)),
            Frame::Boolean(value) => Value::Boolean(value),
            Frame::BigNumber(number) => Value::BigNumber(text(number)),
            Frame::Aggregate(..) if depth_left == 0 => {
                let header = &bytes[at..end - 2];
                return Err(Stop::Invalid(Fault::Length, header));
            }
            Frame::Aggregate(aggregate, count) => {
                // The declared count is untrusted, so the vector grows as elements are parsed.
                let mut parts = Vec::with_capacity(count.min(PREALLOCATED_PARTS_MAX));
                for _ in 0..count {
                    let (part, next) = Value::read(bytes, end, depth_left - 1)?;
                    parts.push(part);
                    end = next;
                }
                match aggregate {
                    Aggregate::Array => Value::Array(parts),
                    Aggregate::Set => Value::Set(parts),
                    Aggregate::Push => Value::Push(parts),
                    Aggregate::Map => Value::Map(parts),
                    Aggregate::Attribute => return Value::read(bytes, end, depth_left - 1),
                }
            }
        };
        Ok((value, end))
    }

    /// The text of a bulk string, status, error or verbatim string.
    ///
    /// # Panics
    /// If the value has another type.
    pub fn text(&self) -> String {
        match self {
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Value::Verbatim(bytes) => String::from_utf8_lossy(&bytes[4..]).into_owned(),
            Value::Status(text) | Value::Error(text) => text.clone(),
            other => panic!("not a text: {other}"),
        }
    }

    /// The bytes of a bulk string.
    ///
    /// # Panics
    /// If the value has another type.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Bulk(bytes) => bytes,
            other => panic!("not a bulk: {other}"),
        }
    }

    /// The elements of an array, set, push or map.
    ///
    /// # Panics
    /// If the value has another type.
    pub fn parts(&self) -> &[Value] {
        match self {
            Value::Array(parts) | Value::Set(parts) | Value::Push(parts) | Value::Map(parts) => {
                parts
            }
            other => panic!("not made of parts: {other}"),
        }
    }

    /// The value of an integer.
    ///
    /// # Panics
    /// If the value has another type.
    pub fn integer(&self) -> i64 {
        match self {
            Value::Integer(number) => *number,
            other => panic!("not a number: {other}"),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, open: &str, parts: &[Value], close: &str| {
            let words: Vec<String> = parts.iter().map(Value::to_string).collect();
            write!(f, "{open}{}{close}", words.join(" "))
        };
        match self {
            Value::Status(text) => write!(f, "+{text}"),
            Value::Error(text) => write!(f, "-{text}"),
            Value::Integer(number) => write!(f, ":{number}"),
            Value::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Value::Verbatim(bytes) => write!(f, "={}", bytes.escape_ascii()),
            Value::NullBulk => f.write_str("nil"),
            Value::NullArray => f.write_str("nil[]"),
            Value::Null => f.write_str("null"),
            Value::Double(text) => write!(f, ",{text}"),
            Value::BigNumber(text) => write!(f, "({text}"),
            Value::Boolean(value) => write!(f, "#{value}"),
            Value::Array(parts) => list(f, "[", parts, "]"),
            Value::Set(parts) => list(f, "~[", parts, "]"),
            Value::Push(parts) => list(f, ">[", parts, "]"),
            Value::Map(parts) => list(f, "{", parts, "}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CASES: &[(&[u8], &str)] = &[
        (b"+OK\r\n", "+OK"),
        (b"-ERR no\r\n", "-ERR no"),
        (b"!6\r\nERR no\r\n", "-ERR no"),
        (b":-12\r\n", ":-12"),
        (b"$5\r\nhe\r\no\r\n", "\"he\\r\\no\""),
        (b"$-1\r\n", "nil"),
        (b"*-1\r\n", "nil[]"),
        (b"*0\r\n", "[]"),
        (b"*3\r\n$1\r\na\r\n*1\r\n:1\r\n_\r\n", "[\"a\" [:1] null]"),
        (b"%1\r\n+a\r\n~1\r\n#t\r\n", "{+a ~[#true]}"),
        (b"|1\r\n+ttl\r\n:5\r\n+OK\r\n", "+OK"),
        (b"=7\r\ntxt:abc\r\n", "=txt:abc"),
        (b">2\r\n+a\r\n,1.5\r\n", ">[+a ,1.5]"),
    ];

    #[test]
    fn reply_completes_with_its_last_byte() {
        for (bytes, expected) in CASES {
            let mut extent = Extent::default();
            for end in 0..bytes.len() {
                assert_eq!(
                    Value::take(&bytes[..end]),
                    Ok(None),
                    "{expected} cut at {end}"
                );
                assert_eq!(
                    extent.find(&bytes[..end]),
                    Ok(None),
                    "{expected} cut at {end}"
                );
            }
            let more = [*bytes, b"+next"].concat();
            assert_eq!(extent.find(&more), Ok(Some(bytes.len())), "{expected}");
            let (value, length) = Value::take(&more).unwrap().unwrap();
            assert_eq!(
                (value.to_string().as_str(), length),
                (*expected, bytes.len())
            );
        }
    }

    #[test]
    fn malformed_replies_are_rejected() {
        let deep = b"*1\r\n".repeat(DEPTH_MAX + 1);
        for bytes in [
            &b"hello\r\n"[..],
            b"$x\r\n",
            b"$-2\r\n",
            b"+OK\n",
            b"$1\r\nabc\r\n",
            b"*99999999999999999999\r\n",
            &deep,
        ] {
            assert!(Value::take(bytes).is_err(), "{}", bytes.escape_ascii());
        }
        assert!(
            Extent::default().find(b"$-2\r\n").is_err()
                && Extent::default().find(b"+OK\n").is_err()
        );
        assert!(
            Extent::default()
                .find(&vec![b'+'; LIMITS.line_bytes_max])
                .is_err(),
            "an unterminated line must be rejected"
        );
    }
}
