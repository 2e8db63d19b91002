//! Parses JSON text (RFC 8259) straight into the packed form. Numbers keep their text.

use super::encoding::{self, Tag, needs_escape};
use super::{DEPTH_MAX, Error, SIZE_MAX, Value};
use std::collections::BTreeMap;

/// Enough for the exact decimal expansion of any double of ordinary magnitude.
const NUMBER_BYTES_MAX: usize = 1000;

/// A JSON value outside a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    pub(super) packed: Vec<u8>,
    /// The nesting of its containers; zero for a scalar.
    pub(super) depth: usize,
}

impl Document {
    /// Parses a complete JSON text. Of an object's members with one name, the first gives the
    /// position and the last the value.
    ///
    /// # Errors
    /// If the text is invalid or exceeds a limit. The message has the line and the column, in
    /// bytes.
    pub fn parse(text: &[u8]) -> Result<Document, Error> {
        let mut parser = Parser::new(text, 0, text.len().min(SIZE_MAX) + 4);
        match parser.value(0).and_then(|()| parser.end()) {
            Ok(()) => Ok(Document {
                packed: parser.out,
                depth: parser.depth,
            }),
            Err(problem) => Err(describe(problem, &text[..parser.at])),
        }
    }

    /// Parses the value at `text[*at..]`, and advances `at` to its end or to the error.
    pub(super) fn parse_at(text: &[u8], at: &mut usize) -> Result<Document, Problem> {
        let mut parser = Parser::new(text, *at, 0);
        let result = parser.value(0);
        *at = parser.at;
        result.map(|()| Document {
            packed: parser.out,
            depth: parser.depth,
        })
    }

    /// The whole value.
    pub fn root(&self) -> Value<'_> {
        Value::root(&self.packed, None)
    }

    pub(crate) fn packed_bytes(&self) -> usize {
        self.packed.len()
    }

    pub(super) fn of(tag: Tag, payload: &[u8]) -> Document {
        let mut packed = Vec::with_capacity(payload.len() + 5);
        encoding::put(tag, payload, &mut packed);
        Document {
            packed,
            depth: usize::from(tag.is_container()),
        }
    }
}

#[cold]
fn describe(problem: Problem, before: &[u8]) -> Error {
    let line = 1 + memchr::memchr_iter(b'\n', before).count();
    let column = before.len() - memchr::memrchr(b'\n', before).map_or(0, |at| at + 1) + 1;
    format!("ERR invalid JSON: {problem} at line {line} column {column}").into()
}

/// What is wrong at the parser's position.
pub(super) type Problem = &'static str;

struct Parser<'t> {
    text: &'t [u8],
    at: usize,
    out: Vec<u8>,
    depth: usize,
    /// See [`encoding::size`].
    size: usize,
    /// The offsets in `out` of the open objects' names.
    names: Vec<usize>,
}

impl<'t> Parser<'t> {
    #[inline]
    fn new(text: &'t [u8], at: usize, capacity: usize) -> Parser<'t> {
        Parser {
            text,
            at,
            out: Vec::with_capacity(capacity),
            depth: 0,
            size: 0,
            names: Vec::new(),
        }
    }

    /// Skips whitespace and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    #[inline]
    fn end(&mut self) -> Result<(), Problem> {
        self.peek().map_or(Ok(()), |_| Err("trailing characters"))
    }

    #[inline]
    fn grow(&mut self, size: usize) -> Result<(), Problem> {
        self.size += size;
        if self.size > SIZE_MAX {
            Err("the document is larger than 64 MiB")
        } else {
            Ok(())
        }
    }

    fn value(&mut self, depth: usize) -> Result<(), Problem> {
        let first = self.peek();
        let rest = &self.text[self.at..];
        let (tag, len) = match first {
            Some(b'"') => return self.string(),
            Some(b'[') => return self.container(Tag::Array, b']', depth + 1),
            Some(b'{') => return self.container(Tag::Object, b'}', depth + 1),
            Some(b'-' | b'0'..=b'9') => (Tag::Number, number_len(rest)?),
            _ if rest.starts_with(b"null") || rest.starts_with(b"true") => (Tag::Literal, 4),
            _ if rest.starts_with(b"false") => (Tag::Literal, 5),
            _ => return Err("expected value"),
        };
        self.grow(len + 1)?;
        encoding::put(tag, &rest[..len], &mut self.out);
        self.at += len;
        Ok(())
    }

    #[inline(never)]
    fn container(&mut self, tag: Tag, closer: u8, depth: usize) -> Result<(), Problem> {
        if depth > DEPTH_MAX {
            return Err("more than 128 levels of nesting");
        }
        self.grow(2)?;
        let start = self.out.len();
        let outer_names = self.names.len();
        self.at += 1;
        self.depth = self.depth.max(depth);
        self.out.push(0);
        let mut is_closed = self.take(closer);
        while !is_closed {
            if tag == Tag::Object {
                self.name()?;
            }
            self.value(depth)?;
            is_closed = self.take(closer);
            if !is_closed && !self.take(b',') {
                return Err(if tag == Tag::Object {
                    "expected `,` or `}`"
                } else {
                    "expected `,` or `]`"
                });
            }
        }
        if !encoding::are_distinct(&mut self.names[outer_names..], |at| {
            encoding::payload(&self.out[at..])
        }) {
            self.drop_repeated_names(start + 1);
        }
        self.names.truncate(outer_names);
        encoding::finish(tag, start, 1, &mut self.out);
        Ok(())
    }

    fn name(&mut self) -> Result<(), Problem> {
        if self.peek() != Some(b'"') {
            return Err("expected a name in double quotes");
        }
        self.names.push(self.out.len());
        self.string()?;
        if self.take(b':') {
            Ok(())
        } else {
            Err("expected `:`")
        }
    }

    #[cold]
    fn drop_repeated_names(&mut self, start: usize) {
        let members = self.out.split_off(start);
        let values = encoding::entries(&members).skip(1).step_by(2);
        let mut last = BTreeMap::new();
        last.extend(encoding::entries(&members).step_by(2).zip(values));
        for name in encoding::entries(&members).step_by(2) {
            last.remove(name)
                .into_iter()
                .for_each(|value| self.out.extend(name.iter().chain(value)));
        }
    }

    fn string(&mut self) -> Result<(), Problem> {
        self.at += 1;
        let plain = self.plain_text()?;
        if self.text.get(self.at) != Some(&b'"') {
            return self.escaped_string(plain);
        }
        self.at += 1;
        encoding::put(Tag::String, plain, &mut self.out);
        self.grow(1)
    }

    #[inline(never)]
    fn escaped_string(&mut self, plain: &[u8]) -> Result<(), Problem> {
        let start = self.out.len();
        self.out.push(0);
        self.out.extend_from_slice(plain);
        loop {
            match self.text.get(self.at) {
                Some(b'"') => break,
                Some(b'\\') => {
                    let character = unescape(self.text, &mut self.at)?;
                    self.grow(character.len_utf8())?;
                    self.out
                        .extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Some(_) => return Err("control character in a string"),
                None => return Err("unterminated string"),
            }
            let plain = self.plain_text()?;
            self.out.extend_from_slice(plain);
        }
        self.at += 1;
        encoding::finish(
            Tag::of_string(&self.out[start + 1..]),
            start,
            1,
            &mut self.out,
        );
        self.grow(1)
    }

    /// Takes the bytes up to the next quote, backslash or control character.
    #[inline(always)]
    fn plain_text(&mut self) -> Result<&'t [u8], Problem> {
        let rest = &self.text[self.at..];
        let skipped = 8 * rest
            .as_chunks()
            .0
            .iter()
            .position(|word| !is_plain_ascii(*word))
            .unwrap_or(rest.len() / 8);
        let plain = &rest[..rest[skipped..]
            .iter()
            .position(|byte| needs_escape(*byte))
            .map_or(rest.len(), |len| skipped + len)];
        self.grow(plain.len())?;
        if !plain[skipped..].is_ascii()
            && let Err(error) = str::from_utf8(plain)
        {
            self.at += error.valid_up_to();
            return Err("invalid UTF-8");
        }
        self.at += plain.len();
        Ok(plain)
    }
}

/// Whether eight bytes are all ASCII that needs no escape.
#[inline(always)]
fn is_plain_ascii(bytes: [u8; 8]) -> bool {
    let word = u64::from_le_bytes(bytes);
    let each = |byte: u8| u64::from_ne_bytes([byte; 8]);
    // Subtraction sets the high bit of the first ASCII byte that is below the subtrahend.
    let is_equal = |byte: u8| (word ^ each(byte)).wrapping_sub(each(1));
    (word | word.wrapping_sub(each(b' ')) | is_equal(b'"') | is_equal(b'\\')) & each(0x80) == 0
}

/// Decodes the escape at `text[*at..]`, and advances `at` past it.
pub(super) fn unescape(text: &[u8], at: &mut usize) -> Result<char, Problem> {
    let unit = |at: usize| match text.get(at..at + 6) {
        Some([b'\\', b'u', digits @ ..]) => digits.iter().try_fold(0, |unit, digit| {
            Some(unit << 4 | char::from(*digit).to_digit(16)? as u16)
        }),
        _ => None,
    };
    let (character, len) = match text.get(*at + 1) {
        Some(byte @ (b'"' | b'\\' | b'/')) => (char::from(*byte), 2),
        Some(b'b') => ('\x08', 2),
        Some(b'f') => ('\x0c', 2),
        Some(b'n') => ('\n', 2),
        Some(b'r') => ('\r', 2),
        Some(b't') => ('\t', 2),
        _ => {
            let units = std::iter::once(unit(*at).ok_or("invalid escape")?).chain(unit(*at + 6));
            let character = char::decode_utf16(units)
                .next()
                .and_then(Result::ok)
                .ok_or("unpaired surrogate in an escape")?;
            (character, 6 * character.len_utf16())
        }
    };
    *at += len;
    Ok(character)
}

pub(super) fn is_number(text: &[u8]) -> bool {
    number_len(text) == Ok(text.len())
}

/// The length of the number with which `text` starts. It must be within the range of a double.
fn number_len(text: &[u8]) -> Result<usize, Problem> {
    let skip_digits = |at: usize| match text[at..]
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count()
    {
        0 => Err("invalid number"),
        count => Ok(at + count),
    };
    let sign = usize::from(text.first() == Some(&b'-'));
    let mut len = skip_digits(sign)?;
    if text[sign] == b'0' && len > sign + 1 {
        return Err("invalid number");
    }
    if text.get(len) == Some(&b'.') {
        len = skip_digits(len + 1)?;
    }
    let has_exponent = matches!(text.get(len), Some(b'e' | b'E'));
    if has_exponent {
        len = skip_digits(len + 1 + usize::from(matches!(text.get(len + 1), Some(b'+' | b'-'))))?;
    }
    if len > NUMBER_BYTES_MAX {
        return Err("number of more than 1000 characters");
    }
    let may_overflow = has_exponent || len > f64::MAX_10_EXP as usize;
    if may_overflow && !super::number::to_f64(&text[..len]).is_finite() {
        Err("number out of range")
    } else {
        Ok(len)
    }
}
