//! Client-side reply parsing, and formatting of replies as one line of text.

use std::fmt;

/// The maximum nesting depth of aggregates. A `KV.TXN` reply needs two levels for each of its 16,
/// and `EXEC` and its entries add a few.
const DEPTH_MAX: usize = 128;
/// The maximum length of a number, error or status line. `MONITOR` sends a whole request as one
/// status.
const LINE_BYTES_MAX: usize = 64 << 20;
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
        while self.remaining > 0 {
            let Some((kind, line, next)) = line_at(bytes, self.at)? else {
                return Ok(None);
            };
            let mut end = next;
            let mut parts = 0;
            match kind {
                b'$' | b'=' | b'!' => {
                    if let Some(length) = length_of(line)? {
                        end = next
                            .checked_add(length)
                            .and_then(|end| end.checked_add(2))
                            .ok_or_else(|| garbled(line))?;
                    }
                }
                b'*' | b'~' | b'>' => parts = length_of(line)?.unwrap_or(0) as u64,
                b'%' => parts = 2 * length_of(line)?.unwrap_or(0) as u64,
                // The attribute map is followed by the value that it annotates.
                b'|' => parts = 2 * length_of(line)?.unwrap_or(0) as u64 + 1,
                _ => {}
            }
            if end > bytes.len() {
                return Ok(None);
            }
            self.at = end;
            self.remaining = (self.remaining - 1)
                .checked_add(parts)
                .ok_or_else(|| garbled(line))?;
        }
        Ok(Some(self.at))
    }
}

/// A protocol line: its type byte, its content, and the offset of the next line.
type Line<'a> = (u8, &'a [u8], usize);

/// The line that begins at `at`.
fn line_at(bytes: &[u8], at: usize) -> Result<Option<Line<'_>>, Garbled> {
    let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) else {
        return Ok(None);
    };
    match memchr::memchr(b'\n', &rest[..rest.len().min(LINE_BYTES_MAX)]) {
        Some(end) if end > 1 && rest[end - 1] == b'\r' => {
            Ok(Some((rest[0], &rest[1..end - 1], at + end + 1)))
        }
        Some(end) => Err(garbled(&rest[..end])),
        None if rest.len() >= LINE_BYTES_MAX => Err(garbled(rest)),
        None => Ok(None),
    }
}

/// Parses a length. `None` for -1, which denotes null.
fn length_of(line: &[u8]) -> Result<Option<usize>, Garbled> {
    let number = std::str::from_utf8(line)
        .ok()
        .and_then(|text| text.parse::<i64>().ok());
    match number {
        Some(-1) => Ok(None),
        Some(length) => usize::try_from(length).map(Some).map_err(|_| garbled(line)),
        None => Err(garbled(line)),
    }
}

fn garbled(bytes: &[u8]) -> Garbled {
    Garbled(bytes[..bytes.len().min(64)].escape_ascii().to_string())
}

impl Value {
    /// Parses the reply at the start of `bytes` and returns it with its length, or `None` if it is
    /// incomplete. Attributes are dropped. Each call starts over, so socket readers should use
    /// [`Extent`] to detect a complete reply first.
    ///
    /// # Errors
    /// If the reply is malformed.
    pub fn take(bytes: &[u8]) -> Result<Option<(Value, usize)>, Garbled> {
        Value::take_within(bytes, 0, DEPTH_MAX)
    }

    fn take_within(
        bytes: &[u8],
        at: usize,
        depth: usize,
    ) -> Result<Option<(Value, usize)>, Garbled> {
        let Some((kind, line, mut at)) = line_at(bytes, at)? else {
            return Ok(None);
        };
        let text = || String::from_utf8_lossy(line).into_owned();
        let value = match kind {
            b'+' => Value::Status(text()),
            b'-' => Value::Error(text()),
            b':' => Value::Integer(
                std::str::from_utf8(line)
                    .ok()
                    .and_then(|text| text.parse().ok())
                    .ok_or_else(|| garbled(line))?,
            ),
            b',' => Value::Double(text()),
            b'(' => Value::BigNumber(text()),
            b'#' => Value::Boolean(line == b"t"),
            b'_' => Value::Null,
            b'$' | b'=' | b'!' => match length_of(line)? {
                None => Value::NullBulk,
                Some(length) => {
                    let Some(body) = bytes.get(at..).and_then(|rest| rest.get(..length)) else {
                        return Ok(None);
                    };
                    let Some(end) = bytes.get(at + length..at + length + 2) else {
                        return Ok(None);
                    };
                    if end != b"\r\n" {
                        return Err(garbled(end));
                    }
                    at += length + 2;
                    match kind {
                        b'$' => Value::Bulk(body.to_vec()),
                        b'=' => Value::Verbatim(body.to_vec()),
                        _ => Value::Error(String::from_utf8_lossy(body).into_owned()),
                    }
                }
            },
            b'*' | b'~' | b'>' | b'%' | b'|' if depth > 0 => {
                let Some(count) = length_of(line)? else {
                    return Ok(Some((Value::NullArray, at)));
                };
                let count = if matches!(kind, b'%' | b'|') {
                    count.checked_mul(2).ok_or_else(|| garbled(line))?
                } else {
                    count
                };
                // The declared count is untrusted, so the vector grows as elements are parsed.
                let mut parts = Vec::with_capacity(count.min(PREALLOCATED_PARTS_MAX));
                for _ in 0..count {
                    let Some((part, end)) = Value::take_within(bytes, at, depth - 1)? else {
                        return Ok(None);
                    };
                    parts.push(part);
                    at = end;
                }
                match kind {
                    b'*' => Value::Array(parts),
                    b'~' => Value::Set(parts),
                    b'>' => Value::Push(parts),
                    b'%' => Value::Map(parts),
                    _ => return Value::take_within(bytes, at, depth - 1),
                }
            }
            _ => return Err(garbled(&[&[kind], line].concat())),
        };
        Ok(Some((value, at)))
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
            Extent::default().find(&vec![b'+'; LINE_BYTES_MAX]).is_err(),
            "an unterminated line must be rejected"
        );
    }
}
