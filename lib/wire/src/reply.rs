//! Reply encoding into a connection's output buffer.
//!
//! Every method appends one complete reply, or the header of an aggregate whose elements follow.
//! Only the output buffer allocates. RESP3 types are written as their documented RESP2 substitutes
//! where needed, so commands need not check the protocol version.

use crate::number::{self, Digits};
use crate::short_copy::{Piece, append_line, append_pieces};
use memchr::memchr2;

/// The headers of short bulk strings. The last byte of each is its length.
static BULK_HEADERS: [[u8; 8]; 256] = {
    let mut headers = [[0; 8]; 256];
    let mut len = 0;
    while len < headers.len() {
        let hundreds = b'0' + (len / 100) as u8;
        let tens = b'0' + (len / 10 % 10) as u8;
        let ones = b'0' + (len % 10) as u8;
        headers[len] = match len {
            0..10 => [b'$', ones, b'\r', b'\n', 0, 0, 0, 4],
            10..100 => [b'$', tens, ones, b'\r', b'\n', 0, 0, 5],
            _ => [b'$', hundreds, tens, ones, b'\r', b'\n', 0, 6],
        };
        len += 1;
    }
    headers
};

/// A client's protocol version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proto {
    /// The default for new connections.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// Writes one reply.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    proto: Proto,
}

impl<'a> Reply<'a> {
    /// A reply that will be appended to `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, proto: Proto) -> Reply<'a> {
        Reply { out, proto }
    }

    /// The protocol version.
    #[inline]
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// The same reply, for a shorter lifetime.
    #[inline(always)]
    pub fn reborrow(&mut self) -> Reply<'_> {
        Reply {
            out: self.out,
            proto: self.proto,
        }
    }

    /// The length of the output buffer.
    #[inline]
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// Discards what was written since `position`, and frees its memory.
    #[cold]
    pub fn rewind(&mut self, position: usize) {
        self.out.truncate(position);
        self.out.shrink_to_fit();
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// A simple string such as `PONG`. Must not contain CR or LF.
    #[inline]
    pub fn status(&mut self, text: &str) {
        debug_assert!(memchr2(b'\r', b'\n', text.as_bytes()).is_none());
        self.line(b'+', text.as_bytes());
    }

    /// An error that starts with its code: `ERR syntax error`. CR and LF in `text` become spaces.
    #[inline]
    pub fn error(&mut self, text: &str) {
        self.error_bytes(text.as_bytes());
    }

    /// An error that echoes client input, which may be binary. CR and LF become spaces, and
    /// authentication tokens are redacted.
    #[cold]
    pub fn error_bytes(&mut self, text: &[u8]) {
        self.out.reserve(text.len() + 3);
        self.out.push(b'-');
        let from = self.out.len();
        self.out
            .extend_from_slice(&super::tokens::redact_tokens(text));
        for byte in &mut self.out[from..] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// An error whose text is known not to contain CR or LF.
    #[inline]
    pub fn error_static(&mut self, text: &'static str) {
        debug_assert!(memchr2(b'\r', b'\n', text.as_bytes()).is_none());
        self.line(b'-', text.as_bytes());
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        // Fast path: most integer replies are small counts or booleans.
        if (0..10).contains(&value) {
            self.out
                .extend_from_slice(&[b':', b'0' + value as u8, b'\r', b'\n']);
        } else {
            self.integer_of_any_length(value);
        }
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if bytes.len() < BULK_HEADERS.len() {
            self.short_bulk(bytes)
        } else {
            self.long_bulk(bytes)
        }
    }

    /// A bulk string of at most 255 bytes.
    #[inline(always)]
    pub fn short_bulk(&mut self, bytes: &[u8]) {
        let header = BULK_HEADERS[bytes.len()];
        append_line(self.out, header, usize::from(header[7] % 8), bytes);
    }

    /// Ten encoded bytes, then a bulk string of at most 255 bytes and a null.
    #[inline(always)]
    pub fn short_bulk_and_null(&mut self, before: &[u8; 10], bytes: &[u8]) {
        let [first @ .., ninth, tenth] = *before;
        let header = &BULK_HEADERS[bytes.len()];
        let (ending, ending_len) = match self.proto {
            Proto::Resp2 => (b"\r\n$-1\r\n\0", 7),
            Proto::Resp3 => (b"\r\n_\r\n\0\0\0", 5),
        };
        self.pieces([
            (&first, 8, b""),
            (&[ninth, tenth, 0, 0, 0, 0, 0, 0], 2, b""),
            (header, usize::from(header[7] % 8), bytes),
            (ending, ending_len, b""),
        ]);
    }

    fn long_bulk(&mut self, bytes: &[u8]) {
        const FRAME_BYTES_MAX: usize = 32;
        self.out.reserve(bytes.len() + FRAME_BYTES_MAX);
        self.bulk_header(bytes.len());
        append_line(self.out, [0; 8], 0, bytes);
    }

    /// The header of a bulk string, whose bytes and line ending the caller sends.
    #[inline]
    pub fn bulk_header(&mut self, len: usize) {
        self.length(b'$', len);
    }

    /// An integer as a bulk string, as `GET` returns a counter.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(Digits::of_i64(value).as_bytes());
    }

    /// A null: `$-1` or `_`.
    #[inline]
    pub fn null(&mut self) {
        match self.proto {
            Proto::Resp2 => self.out.extend_from_slice(b"$-1\r\n"),
            Proto::Resp3 => self.out.extend_from_slice(b"_\r\n"),
        }
    }

    /// A null array: `*-1` or `_`.
    #[inline]
    pub fn null_array(&mut self) {
        match self.proto {
            Proto::Resp2 => self.out.extend_from_slice(b"*-1\r\n"),
            Proto::Resp3 => self.out.extend_from_slice(b"_\r\n"),
        }
    }

    /// The header of an array; `count` replies follow.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.length(b'*', count);
    }

    /// An aggregate whose length is not known in advance. `write` writes the elements and returns
    /// their count, and `head` writes the header, which is then moved in front. This moves the
    /// elements once.
    #[inline]
    pub fn counted(
        &mut self,
        head: fn(&mut Reply<'a>, usize),
        write: impl FnOnce(&mut Reply<'a>) -> usize,
    ) {
        let from = self.out.len();
        let count = write(self);
        let end = self.out.len();
        head(self, count);
        let head_bytes = self.out.len() - end;
        self.out[from..].rotate_right(head_bytes);
    }

    /// The header of a map; `pairs` times two replies follow.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.proto {
            Proto::Resp2 => self.length(b'*', pairs * 2),
            Proto::Resp3 => self.length(b'%', pairs),
        }
    }

    /// The header of a set; `count` replies follow.
    #[inline]
    pub fn set(&mut self, count: usize) {
        match self.proto {
            Proto::Resp2 => self.length(b'*', count),
            Proto::Resp3 => self.length(b'~', count),
        }
    }

    /// The header of an out-of-band push message; `count` replies follow.
    pub fn push(&mut self, count: usize) {
        match self.proto {
            Proto::Resp2 => self.length(b'*', count),
            Proto::Resp3 => self.length(b'>', count),
        }
    }

    /// The header of an attribute map: `pairs` times two replies follow, then the reply that they
    /// annotate. RESP2 has no attributes, so this returns `false` and the caller must not write the
    /// pairs.
    pub fn attribute(&mut self, pairs: usize) -> bool {
        match self.proto {
            Proto::Resp2 => false,
            Proto::Resp3 => {
                self.length(b'|', pairs);
                true
            }
        }
    }

    /// A double, in the shortest form that round-trips.
    pub fn double(&mut self, value: f64) {
        match self.proto {
            Proto::Resp2 => {
                // The length is known only after formatting. It has one or two digits.
                let length_at = self.out.len() + 1;
                self.out.extend_from_slice(b"$0\r\n");
                let text_at = self.out.len();
                number::write_f64(self.out, value);
                let text_bytes = (self.out.len() - text_at) as u8;
                self.out[length_at] += text_bytes % 10;
                if text_bytes >= 10 {
                    self.out.insert(length_at, b'0' + text_bytes / 10);
                }
                self.out.extend_from_slice(b"\r\n");
            }
            Proto::Resp3 => {
                self.out.push(b',');
                number::write_f64(self.out, value);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// An arbitrary-precision decimal integer.
    pub fn big_number(&mut self, digits: &str) {
        match self.proto {
            Proto::Resp2 => self.bulk(digits.as_bytes()),
            Proto::Resp3 => self.line(b'(', digits.as_bytes()),
        }
    }

    /// A boolean: `1`/`0` or `#t`/`#f`.
    #[inline]
    pub fn boolean(&mut self, value: bool) {
        match self.proto {
            Proto::Resp2 => self.integer(i64::from(value)),
            Proto::Resp3 => self
                .out
                .extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" }),
        }
    }

    /// Human-readable text such as `INFO` output: a bulk string, or a verbatim string of format
    /// `txt`.
    pub fn verbatim(&mut self, text: &[u8]) {
        self.verbatim_as(*b"txt", text);
    }

    /// Human-readable text with a three-letter format, such as `txt` or `mkd`.
    pub fn verbatim_as(&mut self, format: [u8; 3], text: &[u8]) {
        match self.proto {
            Proto::Resp2 => self.bulk(text),
            Proto::Resp3 => {
                self.length(b'=', text.len() + 4);
                self.out.extend_from_slice(&format);
                self.out.push(b':');
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Bytes that are already encoded in this protocol version.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Like [`Reply::raw`], for short pieces.
    #[inline(always)]
    pub fn pieces<const N: usize>(&mut self, pieces: [Piece<'_>; N]) {
        append_pieces(self.out, pieces);
    }

    #[inline(never)]
    fn integer_of_any_length(&mut self, value: i64) {
        if value < 0 {
            number::write_between(self.out, b":-", value.unsigned_abs(), b"\r\n");
        } else {
            number::write_between(self.out, b":", value as u64, b"\r\n");
        }
    }

    /// Writes a type byte and a count. Fixed-size arrays compile to single stores, whereas a slice
    /// would need a call.
    #[inline]
    fn length(&mut self, kind: u8, count: usize) {
        let digit = |value: usize| b'0' + (value % 10) as u8;
        match count {
            0..10 => self
                .out
                .extend_from_slice(&[kind, digit(count), b'\r', b'\n']),
            10..100 => {
                self.out
                    .extend_from_slice(&[kind, digit(count / 10), digit(count), b'\r', b'\n'])
            }
            100..1000 => self.out.extend_from_slice(&[
                kind,
                digit(count / 100),
                digit(count / 10),
                digit(count),
                b'\r',
                b'\n',
            ]),
            _ => self.length_of_any_length(kind, count),
        }
    }

    #[inline(never)]
    fn length_of_any_length(&mut self, kind: u8, count: usize) {
        number::write_between(self.out, &[kind], count as u64, b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.reserve(text.len() + 3);
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the output of `write` in both protocol versions, with `|` for CRLF.
    #[track_caller]
    fn check(write: impl Fn(&mut Reply<'_>), resp2: &str, resp3: &str) {
        for (proto, expected) in [(Proto::Resp2, resp2), (Proto::Resp3, resp3)] {
            let mut out = Vec::new();
            write(&mut Reply::new(&mut out, proto));
            assert_eq!(
                String::from_utf8(out).unwrap().replace("\r\n", "|"),
                expected,
                "{proto:?}"
            );
        }
    }

    #[test]
    fn encodes_every_type_in_both_protocols() {
        check(|reply| reply.ok(), "+OK|", "+OK|");
        check(|reply| reply.status("PONG"), "+PONG|", "+PONG|");
        check(
            |reply| reply.error("ERR a\r\nb"),
            "-ERR a  b|",
            "-ERR a  b|",
        );
        check(
            |reply| reply.error_static("ERR syntax error"),
            "-ERR syntax error|",
            "-ERR syntax error|",
        );
        for (value, text) in [
            (0, "0"),
            (9, "9"),
            (10, "10"),
            (-1, "-1"),
            (i64::MAX, "9223372036854775807"),
            (i64::MIN, "-9223372036854775808"),
        ] {
            check(
                |reply| reply.integer(value),
                &format!(":{text}|"),
                &format!(":{text}|"),
            );
            check(
                |reply| reply.bulk_integer(value),
                &format!("${}|{text}|", text.len()),
                &format!("${}|{text}|", text.len()),
            );
        }
        for len in [0, 1, 9, 10, 99, 100, 999, 1000, 123_456] {
            let body = "x".repeat(len);
            check(
                |reply| reply.bulk(body.as_bytes()),
                &format!("${len}|{body}|"),
                &format!("${len}|{body}|"),
            );
        }
        check(|reply| reply.null(), "$-1|", "_|");
        check(|reply| reply.null_array(), "*-1|", "_|");
        check(|reply| reply.array(12), "*12|", "*12|");
        check(
            |reply| {
                reply.counted(Reply::array, |reply| {
                    (0..12).for_each(|number| reply.integer(number));
                    12
                })
            },
            "*12|:0|:1|:2|:3|:4|:5|:6|:7|:8|:9|:10|:11|",
            "*12|:0|:1|:2|:3|:4|:5|:6|:7|:8|:9|:10|:11|",
        );
        check(|reply| reply.map(6), "*12|", "%6|");
        check(|reply| reply.set(3), "*3|", "~3|");
        check(|reply| reply.push(3), "*3|", ">3|");
        check(
            |reply| assert_eq!(reply.attribute(1), reply.proto() == Proto::Resp3),
            "",
            "|1|",
        );
        check(|reply| reply.double(1.5), "$3|1.5|", ",1.5|");
        check(|reply| reply.double(1e8), "$9|100000000|", ",100000000|");
        check(|reply| reply.double(1e9), "$10|1000000000|", ",1000000000|");
        check(
            |reply| reply.double(f64::MIN),
            "$24|-1.7976931348623157e+308|",
            ",-1.7976931348623157e+308|",
        );
        check(
            |reply| reply.double(f64::NEG_INFINITY),
            "$4|-inf|",
            ",-inf|",
        );
        check(
            |reply| reply.big_number("12345678901234567890"),
            "$20|12345678901234567890|",
            "(12345678901234567890|",
        );
        check(|reply| reply.boolean(true), ":1|", "#t|");
        check(|reply| reply.boolean(false), ":0|", "#f|");
        check(
            |reply| reply.verbatim(b"hello"),
            "$5|hello|",
            "=9|txt:hello|",
        );
        check(
            |reply| reply.verbatim_as(*b"mkd", b"*a*"),
            "$3|*a*|",
            "=7|mkd:*a*|",
        );
        check(|reply| reply.raw(b"+x\r\n"), "+x|", "+x|");
    }
}
