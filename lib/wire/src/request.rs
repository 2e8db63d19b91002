//! Zero-copy request parsing: arguments are offsets into the receive buffer.
//!
//! The parser yields the same requests however the input is fragmented, reads each byte once
//! regardless of the request's size, never allocates based on a declared length, and never panics.
//! Its behavior and error messages match Redis, even for malformed input.

use crate::number;
use crate::reply::{Proto, Reply};
use memchr::{memchr, memchr2};
use std::borrow::Cow;

/// The location of one argument, relative to the start of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// Offset of its first byte.
    pub start: u32,
    /// Its length.
    pub len: u32,
}

/// A request's arguments, starting with the command name. Cheap to copy; borrows the receive
/// buffer.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Arguments at `spans` of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args { bytes, spans }
    }

    /// The number of arguments, including the command name.
    #[inline]
    #[expect(clippy::len_without_is_empty, reason = "a request is never empty")]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The size of the whole request in bytes, including RESP framing.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The argument at `index`. Panics past the end: arity is checked before a command runs.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        let span = self.spans[index];
        &self.bytes[span.start as usize..][..span.len as usize]
    }

    /// The length of the argument at `index`, which costs less than [`Args::get`].
    #[inline]
    pub fn len_of(&self, index: usize) -> usize {
        self.spans[index].len as usize
    }

    /// The arguments after the first `count`. At least one must remain.
    #[inline]
    pub fn skip(&self, count: usize) -> Args<'a> {
        assert!(count < self.spans.len());
        Args {
            bytes: self.bytes,
            spans: &self.spans[count..],
        }
    }

    /// The arguments from `index` on.
    #[inline]
    pub fn iter_from(&self, index: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let bytes = self.bytes;
        self.spans[index.min(self.spans.len())..]
            .iter()
            .map(move |span| &bytes[span.start as usize..][..span.len as usize])
    }
}

/// The maximum size of a request. Redis disconnects a client whose unparsed input exceeds the same
/// limit (`client-query-buffer-limit`).
pub const REQUEST_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Offsets must fit in a [`Span`].
const _: () = assert!(REQUEST_BYTES_MAX <= u32::MAX as usize / 2);

/// Size limits for one request. They are lower before authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of arguments, including the command name.
    pub args_max: usize,
    /// The maximum size of one argument. [`REQUEST_BYTES_MAX`] applies regardless of this value.
    pub bulk_bytes_max: usize,
    /// The maximum length of an inline command or a header line.
    pub line_bytes_max: usize,
    /// Whether the client is authenticated or needs no authentication. Affects only the error
    /// messages.
    pub authenticated: bool,
}

impl Limits {
    /// The limits for authenticated clients.
    pub const OPEN: Limits = Limits {
        args_max: 16 * 1024 * 1024,
        bulk_bytes_max: 512 * 1024 * 1024,
        line_bytes_max: 64 * 1024,
        authenticated: true,
    };
    /// The limits before authentication, as in Redis.
    pub const UNAUTHENTICATED: Limits = Limits {
        args_max: 10,
        bulk_bytes_max: 16 * 1024,
        line_bytes_max: 64 * 1024,
        authenticated: false,
    };
}

/// The result of parsing the start of a buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete request. Its arguments were appended to `spans`, relative to the start of the
    /// buffer.
    Request {
        /// Length of the request.
        bytes: usize,
    },
    /// Input that is ignored without a reply: an empty line, `*0` or `*-1`.
    Nothing {
        /// The number of bytes to skip.
        bytes: usize,
    },
    /// An inline command. `request` is the same command in the array form, with quotes and escapes
    /// resolved.
    Inline {
        /// Length of the line, including its terminator.
        bytes: usize,
        /// The request to parse instead of the line.
        request: Vec<u8>,
    },
    /// More bytes are needed. Nothing was appended to `spans`. Continue with a [`Partial`].
    Incomplete,
    /// A protocol error. Later input cannot be trusted, so send the error and close the connection.
    Malformed(Malformed),
}

/// A protocol error. The peer causes it, so it is reported and never asserted. The messages match
/// Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The array length is not a number or is out of range.
    ArgCount,
    /// Too many arguments before authentication.
    ArgCountUnauthenticated,
    /// A bulk length is not a number or is out of range.
    BulkLength,
    /// A bulk string is too long for an unauthenticated client.
    BulkLengthUnauthenticated,
    /// A `$` was expected.
    NotBulk {
        /// The byte found instead.
        found: u8,
    },
    /// An array header exceeds the line limit.
    ArgCountLine,
    /// A bulk header exceeds the line limit.
    BulkLengthLine,
    /// An inline command exceeds the line limit.
    InlineLine,
    /// The request exceeds [`REQUEST_BYTES_MAX`].
    RequestLength,
    /// An inline command has unbalanced quotes.
    Quotes,
    /// An HTTP line, which suggests a cross-protocol attack through a browser. Close without
    /// replying.
    CrossProtocol,
}

impl Malformed {
    /// The error to send before closing, starting with its code. `None` where Redis closes
    /// silently.
    pub fn text(&self) -> Option<Cow<'static, str>> {
        Some(Cow::Borrowed(match *self {
            Malformed::ArgCount => "ERR Protocol error: invalid multibulk length",
            Malformed::ArgCountUnauthenticated => {
                "ERR Protocol error: unauthenticated multibulk length"
            }
            Malformed::BulkLength => "ERR Protocol error: invalid bulk length",
            Malformed::BulkLengthUnauthenticated => {
                "ERR Protocol error: unauthenticated bulk length"
            }
            Malformed::ArgCountLine => "ERR Protocol error: too big mbulk count string",
            Malformed::BulkLengthLine => "ERR Protocol error: too big bulk count string",
            Malformed::InlineLine => "ERR Protocol error: too big inline request",
            Malformed::RequestLength => "ERR Protocol error: too big request",
            Malformed::Quotes => "ERR Protocol error: unbalanced quotes in request",
            Malformed::NotBulk { found } => {
                let shown = match found {
                    b'\r' | b'\n' => ' ',
                    1..=0x7f => char::from(found),
                    _ => '?',
                };
                return Some(Cow::Owned(format!(
                    "ERR Protocol error: expected '$', got '{shown}'"
                )));
            }
            Malformed::CrossProtocol => return None,
        }))
    }
}

/// Parses the request at the start of `bytes`. Appends its arguments to `spans`. No allocation,
/// except for inline commands.
#[inline]
pub fn parse(bytes: &[u8], limits: &Limits, spans: &mut Vec<Span>) -> Parsed {
    match bytes.first() {
        Some(b'*') => {}
        Some(_) => return inline(bytes, limits, &mut 0),
        None => return Parsed::Incomplete,
    }
    let (mut missing, mut at) = match arg_count(bytes, limits) {
        Ok(header) => header,
        Err(other) => return other,
    };
    let appended_from = spans.len();
    let parsed = arguments(bytes, limits, &mut at, &mut missing, spans);
    if !matches!(parsed, Parsed::Request { .. }) {
        spans.truncate(appended_from);
    }
    parsed
}

/// Like [`parse`], for a request whose first `begun_bytes` are identical to those of an already
/// parsed one. Only the remaining `missing` arguments are parsed and appended to `spans`.
#[inline]
pub fn parse_rest(
    bytes: &[u8],
    begun_bytes: usize,
    mut missing: usize,
    limits: &Limits,
    spans: &mut Vec<Span>,
) -> Parsed {
    let mut at = begun_bytes;
    let appended_from = spans.len();
    let parsed = arguments(bytes, limits, &mut at, &mut missing, spans);
    if !matches!(parsed, Parsed::Request { .. }) {
        spans.truncate(appended_from);
    }
    parsed
}

/// The parser state of an incomplete request. It lets a fragmented request be read only once,
/// without allocating based on a declared length.
#[derive(Debug, Default)]
pub struct Partial {
    /// The arguments found so far, relative to the request's first byte; all of them once
    /// [`Parsed::Request`] is returned.
    pub spans: Vec<Span>,
    /// Bytes parsed so far.
    at: usize,
    /// Arguments still to come; 0 before the array header was read.
    missing: usize,
    /// Bytes of the current line already searched for a terminator.
    searched: usize,
    /// The input length at the previous call.
    arrived: usize,
}

impl Partial {
    /// Continues parsing. `bytes` is everything received so far, from the start of the request.
    /// After any result other than [`Parsed::Incomplete`], call [`Partial::clear`] before the next
    /// request.
    pub fn advance(&mut self, bytes: &[u8], limits: &Limits) -> Parsed {
        self.arrived = bytes.len();
        match bytes.first() {
            Some(b'*') => {}
            Some(_) => return inline(bytes, limits, &mut self.searched),
            None => return Parsed::Incomplete,
        }
        if self.missing == 0 {
            (self.missing, self.at) = match arg_count(bytes, limits) {
                Ok(header) => header,
                Err(other) => return other,
            };
        }
        arguments(
            bytes,
            limits,
            &mut self.at,
            &mut self.missing,
            &mut self.spans,
        )
    }

    /// Resets the state for the next request. Keeps the allocation of `spans` unless it is
    /// unusually large.
    pub fn clear(&mut self) {
        const RETAINED_SPANS_MAX: usize = 1024;
        self.spans.clear();
        self.spans.shrink_to(RETAINED_SPANS_MAX);
        self.at = 0;
        self.missing = 0;
        self.searched = 0;
        self.arrived = 0;
    }

    /// A lower bound on the bytes still needed, based on the declared length of the current
    /// argument. Always at least 1.
    ///
    /// This is an untrusted hint for sizing a buffer. Grow in proportion to the bytes received, for
    /// example by doubling, and use this value only to cap the growth.
    pub fn missing_bytes_min(&self, bytes: &[u8]) -> usize {
        self.current_argument(bytes).map_or(1, |(start, length)| {
            (start + length + 2).saturating_sub(bytes.len()).max(1)
        })
    }

    /// The number of bytes parsed: everything before the data of the current argument.
    pub fn understood_bytes(&self, bytes: &[u8]) -> usize {
        self.current_argument(bytes)
            .map_or(self.at, |(start, _)| start)
    }

    /// The start and declared length of the argument being received, or `None` if its header is
    /// incomplete.
    fn current_argument(&self, bytes: &[u8]) -> Option<(usize, usize)> {
        let pending = bytes
            .get(self.at..)
            .filter(|pending| self.missing > 0 && pending.first() == Some(&b'$'))?;
        match header(pending, 0) {
            Header::Length { value, end } => Some((self.at + end, value as usize)),
            _ => None,
        }
    }
}

/// Parses the array header. Returns the argument count and the offset of the first argument's
/// header.
#[inline(always)]
fn arg_count(bytes: &[u8], limits: &Limits) -> Result<(usize, usize), Parsed> {
    match header(bytes, 0) {
        Header::Length { value, end } if value as usize <= limits.args_max && value > 0 => {
            Ok((value as usize, end))
        }
        header => Err(unusual_arg_count(header, bytes, limits)),
    }
}

#[cold]
fn unusual_arg_count(header: Header, bytes: &[u8], limits: &Limits) -> Parsed {
    match header {
        Header::Length { value: 0, end } | Header::Negative { end } => {
            Parsed::Nothing { bytes: end }
        }
        Header::Length { .. } if !limits.authenticated => {
            Parsed::Malformed(Malformed::ArgCountUnauthenticated)
        }
        Header::Length { .. } | Header::NotANumber => Parsed::Malformed(Malformed::ArgCount),
        Header::Unterminated => {
            bad_header(bytes, limits, Malformed::ArgCount, Malformed::ArgCountLine)
        }
    }
}

/// Parses the arguments starting at `at`. If more bytes are needed, the progress is saved in `at`,
/// `missing` and `spans`.
#[inline(always)]
fn arguments(
    bytes: &[u8],
    limits: &Limits,
    at: &mut usize,
    missing: &mut usize,
    spans: &mut Vec<Span>,
) -> Parsed {
    // Kept in registers; written back once.
    let mut here = *at;
    let mut left = *missing;
    let bound = bytes.len().min(REQUEST_BYTES_MAX);
    let parsed = loop {
        if left == 0 {
            break Parsed::Request { bytes: here };
        }
        match bytes.get(here) {
            Some(b'$') => {}
            Some(&found) => break not_bulk(found, &bytes[here..], limits),
            None => break Parsed::Incomplete,
        }
        let (value, start) = match header(bytes, here) {
            Header::Length { value, end } if value as usize <= limits.bulk_bytes_max => {
                (value as usize, end)
            }
            header => break bulk_header_error(header, &bytes[here..], limits),
        };
        let end = start + value;
        if end + 2 > bound {
            break if end + 2 > REQUEST_BYTES_MAX {
                Parsed::Malformed(Malformed::RequestLength)
            } else {
                Parsed::Incomplete
            };
        }
        // As in Redis, the CRLF after a bulk string is skipped without being checked.
        spans.push(Span {
            start: start as u32,
            len: value as u32,
        });
        here = end + 2;
        left -= 1;
    };
    *at = here;
    *missing = left;
    parsed
}

#[cold]
fn bulk_header_error(header: Header, line: &[u8], limits: &Limits) -> Parsed {
    match header {
        // A length above the general limit gets the general error, even before authentication.
        Header::Length { value, .. }
            if !limits.authenticated && value as usize <= Limits::OPEN.bulk_bytes_max =>
        {
            Parsed::Malformed(Malformed::BulkLengthUnauthenticated)
        }
        Header::Length { .. } | Header::Negative { .. } | Header::NotANumber => {
            Parsed::Malformed(Malformed::BulkLength)
        }
        Header::Unterminated => bad_header(
            line,
            limits,
            Malformed::BulkLength,
            Malformed::BulkLengthLine,
        ),
    }
}

/// Reports a missing `$`, but only once the line is complete, as Redis does.
#[cold]
fn not_bulk(found: u8, line: &[u8], limits: &Limits) -> Parsed {
    bad_header(
        line,
        limits,
        Malformed::NotBulk { found },
        Malformed::BulkLengthLine,
    )
}

/// The result for an invalid header: `unreadable` once the line is complete, or `too_long` if it
/// exceeds the line limit.
fn bad_header(line: &[u8], limits: &Limits, unreadable: Malformed, too_long: Malformed) -> Parsed {
    let window = &line[..line.len().min(limits.line_bytes_max)];
    match memchr(b'\r', window) {
        Some(len) if len + 1 < line.len() => Parsed::Malformed(unreadable),
        _ if line.len() > limits.line_bytes_max => Parsed::Malformed(too_long),
        _ => Parsed::Incomplete,
    }
}

/// A header line: a type byte, a number and a terminator.
enum Header {
    /// A length, which never exceeds `i32::MAX`. The next line starts at `end`.
    Length { value: u32, end: usize },
    /// A negative number.
    Negative { end: usize },
    /// Not a valid number.
    NotANumber,
    /// No terminator was found within the maximum length of a number.
    Unterminated,
}

/// Parses the header at `at`. The caller has checked its type byte.
#[inline(always)]
fn header(bytes: &[u8], at: usize) -> Header {
    // Fast path for lengths of up to three digits without a leading zero.
    if let Some(&[_, first, second, third, fourth, _]) = bytes.get(at..at + 6) {
        let digit = |byte: u8| u32::from(byte.wrapping_sub(b'0'));
        let mut value = digit(first);
        if value.wrapping_sub(1) < 9 {
            if second == b'\r' {
                return Header::Length { value, end: at + 4 };
            }
            if digit(second) < 10 {
                value = value * 10 + digit(second);
                if third == b'\r' {
                    return Header::Length { value, end: at + 5 };
                }
                if digit(third) < 10 && fourth == b'\r' {
                    return Header::Length {
                        value: value * 10 + digit(third),
                        end: at + 6,
                    };
                }
            }
        }
    }
    header_of_any_length(bytes, at)
}

#[inline(never)]
fn header_of_any_length(bytes: &[u8], at: usize) -> Header {
    const NUMBER_BYTES_MAX: usize = 32;
    let line = &bytes[at + 1..];
    // Redis searches for `\r` and assumes that the next byte is `\n`.
    let len = match memchr(b'\r', &line[..line.len().min(NUMBER_BYTES_MAX)]) {
        Some(len) if len + 1 < line.len() => len,
        _ => return Header::Unterminated,
    };
    let end = at + 1 + len + 2;
    match number::parse_i64(&line[..len]) {
        Some(value) if value < 0 => Header::Negative { end },
        Some(value) if value <= i64::from(i32::MAX) => Header::Length {
            value: value as u32,
            end,
        },
        _ => Header::NotANumber,
    }
}

#[cold]
fn inline(bytes: &[u8], limits: &Limits, searched: &mut usize) -> Parsed {
    let window = &bytes[..bytes.len().min(limits.line_bytes_max)];
    let from = (*searched).min(window.len());
    // Redis searches for the newline in a C string, so it never finds one after a NUL.
    let end = memchr2(b'\n', 0, &window[from..]).map(|offset| from + offset);
    let Some(end) = end.filter(|end| bytes[*end] == b'\n') else {
        *searched = end.unwrap_or(window.len());
        return if bytes.len() > limits.line_bytes_max {
            Parsed::Malformed(Malformed::InlineLine)
        } else {
            Parsed::Incomplete
        };
    };
    let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
    let Some(words) = split_words(line) else {
        return Parsed::Malformed(Malformed::Quotes);
    };
    match words.first() {
        None => Parsed::Nothing { bytes: end + 1 },
        // Sent by a browser that was tricked into contacting a server on a private network.
        Some(name) if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") => {
            Parsed::Malformed(Malformed::CrossProtocol)
        }
        Some(_) => Parsed::Inline {
            bytes: end + 1,
            request: array_form(&words),
        },
    }
}

fn array_form(words: &[Vec<u8>]) -> Vec<u8> {
    let mut request =
        Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum::<usize>() + 16);
    let mut line = |mark: u8, number: usize, body: Option<&[u8]>| {
        request.push(mark);
        number::write_u64(&mut request, number as u64);
        request.extend_from_slice(b"\r\n");
        if let Some(body) = body {
            request.extend_from_slice(body);
            request.extend_from_slice(b"\r\n");
        }
    };
    line(b'*', words.len(), None);
    for word in words {
        line(b'$', word.len(), Some(word));
    }
    request
}

/// Splits a line like a shell, following the rules of `sdssplitargs`: whitespace separates words,
/// `"..."` supports escapes, and `'...'` supports only `\'`. `None` if a quote is unclosed or a
/// closing quote is directly followed by another character.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let ends_word = |byte: u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    // Vertical tabs and form feeds count as whitespace only before a word and after a closing
    // quote.
    let blank = |byte: u8| ends_word(byte) || matches!(byte, 0x0b | 0x0c);
    let mut line = line;
    let mut words = Vec::new();
    loop {
        while let [first, rest @ ..] = line
            && blank(*first)
        {
            line = rest;
        }
        if line.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        loop {
            match line {
                [] => break,
                [b'"', rest @ ..] => {
                    line = double_quoted(rest, &mut word)?;
                    if line.first().is_some_and(|byte| !blank(*byte)) {
                        return None;
                    }
                    break;
                }
                [b'\'', rest @ ..] => {
                    line = single_quoted(rest, &mut word)?;
                    if line.first().is_some_and(|byte| !blank(*byte)) {
                        return None;
                    }
                    break;
                }
                [byte, ..] if ends_word(*byte) => break,
                [byte, rest @ ..] => {
                    word.push(*byte);
                    line = rest;
                }
            }
        }
        words.push(word);
    }
}

/// Unescapes a double-quoted string into `word`. Returns the input after the closing quote.
fn double_quoted<'a>(mut line: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    loop {
        line = match line {
            [] => return None,
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', b'x', high, low, rest @ ..]
                if digit(high).is_some() && digit(low).is_some() =>
            {
                word.push(digit(high)? * 16 + digit(low)?);
                rest
            }
            [b'\\', escaped, rest @ ..] => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                });
                rest
            }
            [byte, rest @ ..] => {
                word.push(*byte);
                rest
            }
        };
    }
}

/// Unescapes a single-quoted string into `word`. Returns the input after the closing quote.
fn single_quoted<'a>(mut line: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        line = match line {
            [] => return None,
            [b'\'', rest @ ..] => return Some(rest),
            [b'\\', b'\'', rest @ ..] => {
                word.push(b'\'');
                rest
            }
            [byte, rest @ ..] => {
                word.push(*byte);
                rest
            }
        };
    }
}

/// Encodes `words` as a RESP request and appends it to `out`.
pub fn put_request(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut request = Reply::new(out, Proto::Resp2);
    request.array(words.len());
    for word in words {
        request.bulk(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Models an engine connection: all input is parsed on arrival, and only an incomplete request
    /// stays buffered.
    #[derive(Default)]
    struct Connection {
        buffer: Vec<u8>,
        partial: Option<Partial>,
        requests: Vec<Vec<Vec<u8>>>,
        failure: Option<Malformed>,
    }

    impl Connection {
        fn receive(&mut self, bytes: &[u8], limits: &Limits) {
            self.buffer.extend_from_slice(bytes);
            while self.failure.is_none() && !self.buffer.is_empty() {
                let mut spans = Vec::new();
                let parsed = match &mut self.partial {
                    Some(partial) => partial.advance(&self.buffer, limits),
                    None => parse(&self.buffer, limits, &mut spans),
                };
                if let Some(partial) = &mut self.partial {
                    spans.clone_from(&partial.spans);
                }
                match parsed {
                    Parsed::Request { bytes } => {
                        self.requests.push(
                            Args::new(&self.buffer[..bytes], &spans)
                                .iter_from(0)
                                .map(<[u8]>::to_vec)
                                .collect(),
                        );
                        self.skip(bytes);
                    }
                    Parsed::Inline { bytes, request } => {
                        let mut spans = Vec::new();
                        match parse(&request, limits, &mut spans) {
                            Parsed::Request { bytes } => assert_eq!(bytes, request.len()),
                            Parsed::Malformed(malformed) => return self.failure = Some(malformed),
                            other => panic!("an inline command became {other:?}"),
                        }
                        self.requests.push(
                            Args::new(&request, &spans)
                                .iter_from(0)
                                .map(<[u8]>::to_vec)
                                .collect(),
                        );
                        self.skip(bytes);
                    }
                    Parsed::Nothing { bytes } => self.skip(bytes),
                    Parsed::Incomplete => {
                        assert!(self.partial.is_some() || spans.is_empty());
                        self.partial.get_or_insert_default();
                        return;
                    }
                    Parsed::Malformed(malformed) => self.failure = Some(malformed),
                }
            }
        }

        fn skip(&mut self, bytes: usize) {
            self.buffer.drain(..bytes);
            self.partial = None;
        }
    }

    fn parse_fragmented(
        stream: &[u8],
        pieces: &[usize],
        limits: &Limits,
    ) -> (Vec<Vec<Vec<u8>>>, Option<Malformed>) {
        let mut connection = Connection::default();
        let mut rest = stream;
        let mut lens = pieces.iter().copied().cycle();
        while !rest.is_empty() {
            let (piece, after) =
                rest.split_at(lens.next().unwrap_or(usize::MAX).clamp(1, rest.len()));
            connection.receive(piece, limits);
            rest = after;
        }
        (connection.requests, connection.failure)
    }

    /// Checks that `stream` parses to `expected` for several fragment sizes. Requests are joined by
    /// `;` and arguments by `,`, followed by any error.
    #[track_caller]
    fn check_within(limits: &Limits, stream: &[u8], expected: &str) {
        for piece in [usize::MAX, 1, 2, 3, 7] {
            let (requests, failure) = parse_fragmented(stream, &[piece], limits);
            let mut actual: Vec<String> = requests
                .iter()
                .map(|words| {
                    words
                        .iter()
                        .map(|word| word.escape_ascii().to_string())
                        .collect::<Vec<_>>()
                        .join(",")
                })
                .collect();
            actual.extend(
                failure.map(|malformed| {
                    format!("! {}", malformed.text().unwrap_or("(no reply)".into()))
                }),
            );
            assert_eq!(
                actual.join(";"),
                expected,
                "{:?} in pieces of {piece}",
                stream.escape_ascii().to_string()
            );
        }
    }

    #[track_caller]
    fn check(stream: &str, expected: &str) {
        check_within(&Limits::OPEN, stream.as_bytes(), expected);
    }

    #[test]
    fn arrays_of_bulks() {
        check("*1\r\n$4\r\nPING\r\n", "PING");
        check(
            "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$0\r\n\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n",
            "SET,a,;GET,a",
        );
        check("*2\r\n$4\r\nECHO\r\n$2\r\n\r\n\r\n", "ECHO,\\r\\n");
        let long = "x".repeat(1234);
        check(
            &format!("*2\r\n$4\r\nECHO\r\n$1234\r\n{long}\r\n"),
            &format!("ECHO,{long}"),
        );
        check("*0\r\n*-1\r\n*-100\r\n*1\r\n$4\r\nPING\r\n", "PING");
        // As in Redis, the bytes in place of a line terminator are not checked.
        check("*1\rx$4\ryPINGab", "PING");
    }

    #[test]
    fn inline_commands() {
        check("PING\r\n\r\n\n   \r\nset a  b\n", "PING;set,a,b");
        check(
            "set a \"b c\\x41\\x6a\\n\\r\\t\\b\\a\\\\\\q\\\"\\x4\" 'd\\'e\\n'\r\n",
            "set,a,b cAj\\n\\r\\t\\x08\\x07\\\\q\\\"x4,d\\'e\\\\n",
        );
        check("get a\"b\"\r\n", "get,ab");
        check("get \"\"\r\n", "get,");
        check("get a\x0bb\r\n\x0bget \x0ca\r\n", "get,a\\x0bb;get,a");
        check("get a\0b\r\nget a\r\n", "");
        check(
            "get \"a\r\n",
            "! ERR Protocol error: unbalanced quotes in request",
        );
        check(
            "get 'a\r\n",
            "! ERR Protocol error: unbalanced quotes in request",
        );
        check(
            "get \"a\"b\r\n",
            "! ERR Protocol error: unbalanced quotes in request",
        );
        check("PING\r\nPOST / HTTP/1.1\r\n", "PING;! (no reply)");
        check(
            "GET / HTTP/1.1\r\nHost: localhost\r\n",
            "GET,/,HTTP/1.1;! (no reply)",
        );
    }

    #[test]
    fn malformed_requests() {
        for count in [
            "",
            "a",
            "+1",
            "01",
            "-0",
            "1 ",
            "2147483648",
            "20000000",
            "9999999999999999999999999",
            &"1".repeat(100),
        ] {
            check(
                &format!("*{count}\r\n"),
                "! ERR Protocol error: invalid multibulk length",
            );
            if count != "20000000" {
                check(
                    &format!("*1\r\n${count}\r\n"),
                    "! ERR Protocol error: invalid bulk length",
                );
            }
        }
        check("*16777216\r\n", "");
        check(
            "*16777217\r\n",
            "! ERR Protocol error: invalid multibulk length",
        );
        check("*1\r\n$-1\r\n", "! ERR Protocol error: invalid bulk length");
        check(
            "*1\r\n$2000000000\r\n",
            "! ERR Protocol error: invalid bulk length",
        );
        check(
            "*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n",
            "! ERR Protocol error: expected '$', got 'f'",
        );
        check("*1\r\n\r\n", "! ERR Protocol error: expected '$', got ' '");
        check(
            "*1\r\n\u{ff}\r\n",
            "! ERR Protocol error: expected '$', got '?'",
        );
        check("*1\r\nfoo", "");
        let endless = "1".repeat(70_000);
        for (stream, error) in [
            (format!("*{endless}"), "too big mbulk count string"),
            (format!("*1\r\n${endless}"), "too big bulk count string"),
            (endless, "too big inline request"),
        ] {
            let expected = format!("! ERR Protocol error: {error}");
            for pieces in [usize::MAX, 1000] {
                let (_, failure) = parse_fragmented(stream.as_bytes(), &[pieces], &Limits::OPEN);
                assert_eq!(format!("! {}", failure.unwrap().text().unwrap()), expected);
            }
        }
    }

    #[test]
    fn limits_are_lower_before_authentication() {
        let limits = &Limits::UNAUTHENTICATED;
        check_within(
            limits,
            b"*11\r\n",
            "! ERR Protocol error: unauthenticated multibulk length",
        );
        check_within(
            limits,
            b"*2147483648\r\n",
            "! ERR Protocol error: invalid multibulk length",
        );
        check_within(
            limits,
            b"*1\r\n$16385\r\n",
            "! ERR Protocol error: unauthenticated bulk length",
        );
        check_within(
            limits,
            b"*1\r\n$536870913\r\n",
            "! ERR Protocol error: invalid bulk length",
        );
        check_within(limits, b"*10\r\n$4\r\nAUTH\r\n", "");
    }

    #[test]
    fn a_declared_length_reserves_nothing() {
        let mut spans = Vec::new();
        assert_eq!(
            parse(b"*1000000\r\n", &Limits::OPEN, &mut spans),
            Parsed::Incomplete
        );
        assert_eq!(spans.capacity(), 0);
        let mut partial = Partial::default();
        let stream = b"*2\r\n$3\r\nGET\r\n$500000000\r\nabc";
        assert_eq!(partial.advance(stream, &Limits::OPEN), Parsed::Incomplete);
        assert!(partial.spans.capacity() <= 8);
        assert_eq!(partial.missing_bytes_min(stream), 500_000_000 + 2 - 3);
        assert_eq!(partial.understood_bytes(stream), stream.len() - 3);
        assert_eq!(Partial::default().missing_bytes_min(b"*2"), 1);
    }

    #[test]
    fn total_size_is_limited_to_one_gibibyte() {
        let limits = Limits {
            bulk_bytes_max: REQUEST_BYTES_MAX,
            ..Limits::OPEN
        };
        let stream = format!("*2\r\n${REQUEST_BYTES_MAX}\r\n");
        assert_eq!(
            parse(stream.as_bytes(), &limits, &mut Vec::new()),
            Parsed::Malformed(Malformed::RequestLength)
        );
    }

    fn any_request() -> impl Strategy<Value = Vec<u8>> {
        let word = prop_oneof![
            8 => prop::collection::vec(any::<u8>(), 0..20),
            1 => prop::collection::vec(any::<u8>(), 95..105),
            1 => prop::collection::vec(any::<u8>(), 995..1005),
        ];
        prop_oneof![
            6 => prop::collection::vec(word, 1..12).prop_map(|words| array_form(&words)),
            1 => Just(b"\r\n".to_vec()),
            1 => Just(b"*0\r\n".to_vec()),
            1 => Just(b"*-1\r\n".to_vec()),
            2 => "[a-z]{1,5}( [a-z0-9]{0,9}){0,4}\r?\n".prop_map(String::into_bytes),
        ]
    }

    proptest! {
        #[test]
        fn fragmentation_does_not_change_requests(
            requests in prop::collection::vec(any_request(), 0..8),
            pieces in prop::collection::vec(1usize..40, 1..20),
        ) {
            let stream = requests.concat();
            let whole = parse_fragmented(&stream, &[usize::MAX], &Limits::OPEN);
            prop_assert_eq!(whole.1, None);
            prop_assert_eq!(&parse_fragmented(&stream, &pieces, &Limits::OPEN), &whole);
            prop_assert_eq!(&parse_fragmented(&stream, &[1], &Limits::OPEN), &whole);
        }

        #[test]
        fn fragmentation_does_not_change_errors(
            requests in prop::collection::vec(any_request(), 1..5),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
            pieces in prop::collection::vec(1usize..40, 1..20),
        ) {
            let mut stream = requests.concat();
            for (index, byte) in damage {
                let index = index.index(stream.len());
                stream[index] = byte;
            }
            for limits in [Limits::OPEN, Limits::UNAUTHENTICATED] {
                let whole = parse_fragmented(&stream, &[usize::MAX], &limits);
                prop_assert_eq!(&parse_fragmented(&stream, &pieces, &limits), &whole);
            }
        }

        #[test]
        fn arguments_round_trip(
            words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..20)
        ) {
            let request = array_form(&words);
            let mut spans = Vec::new();
            prop_assert_eq!(
                parse(&request, &Limits::OPEN, &mut spans),
                Parsed::Request {
                    bytes: request.len()
                }
            );
            prop_assert_eq!(
                Args::new(&request, &spans)
                    .iter_from(0)
                    .map(<[u8]>::to_vec)
                    .collect::<Vec<_>>(),
                words
            );
        }
    }
}
