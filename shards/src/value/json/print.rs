//! Writes values as JSON text.

use super::Value;
use super::encoding::{Tag, needs_escape};

/// The whitespace of the output. The default is none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Format<'f> {
    /// Repeated once per level, after `newline`.
    pub(crate) indent: &'f [u8],
    pub(crate) newline: &'f [u8],
    /// Follows the colon of a member.
    pub(crate) space: &'f [u8],
}

/// Appends JSON text to a buffer. Once the buffer exceeds a limit, it adds little more, and the
/// text is incomplete.
pub(crate) struct Printer<'p> {
    out: &'p mut Vec<u8>,
    format: Format<'p>,
    bytes_max: usize,
    level: usize,
}

impl<'a> Value<'a> {
    /// Appends its compact JSON text.
    pub fn write(self, out: &mut Vec<u8>) {
        Printer::new(out, Format::default(), usize::MAX).value(self);
    }

    /// Its compact JSON text.
    pub fn to_json(self) -> String {
        let mut text = Vec::new();
        self.write(&mut text);
        String::from_utf8(text).expect("the strings of a document are UTF-8")
    }

    /// For a scalar that needs no escapes, whether it needs quotes, and its text.
    #[inline]
    pub(crate) fn as_plain(self) -> Option<(bool, &'a [u8])> {
        matches!(self.tag(), Tag::Literal | Tag::Number | Tag::String)
            .then(|| (self.tag() == Tag::String, self.text()))
    }
}

impl<'p> Printer<'p> {
    pub(crate) fn new(out: &'p mut Vec<u8>, format: Format<'p>, bytes_max: usize) -> Printer<'p> {
        Printer {
            out,
            format,
            bytes_max,
            level: 0,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.out.len() > self.bytes_max
    }

    pub(crate) fn value(&mut self, value: Value<'_>) {
        match value.tag() {
            Tag::Array => self.array(value.children(), Printer::value),
            Tag::Object => self.object(value.members(), Printer::value),
            Tag::Escaped => self.string(value.text()),
            Tag::String => {
                self.out.push(b'"');
                self.out.extend_from_slice(value.text());
                self.out.push(b'"');
            }
            _ => self.out.extend_from_slice(value.text()),
        }
    }

    pub(crate) fn array<T>(
        &mut self,
        elements: impl Iterator<Item = T>,
        write: impl FnMut(&mut Self, T),
    ) {
        self.sequence(*b"[]", elements, write);
    }

    pub(crate) fn object<'n, T>(
        &mut self,
        members: impl Iterator<Item = (&'n [u8], T)>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.sequence(*b"{}", members, |printer, (name, value)| {
            printer.string(name);
            printer.out.push(b':');
            printer.out.extend_from_slice(printer.format.space);
            write(printer, value);
        });
    }

    fn sequence<T>(
        &mut self,
        [opener, closer]: [u8; 2],
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.out.push(opener);
        self.level += 1;
        let mut is_empty = true;
        for item in items {
            if self.is_full() {
                break;
            }
            if !std::mem::take(&mut is_empty) {
                self.out.push(b',');
            }
            self.break_line();
            write(self, item);
        }
        self.level -= 1;
        if !is_empty {
            self.break_line();
        }
        self.out.push(closer);
    }

    #[inline]
    fn break_line(&mut self) {
        let Format {
            indent, newline, ..
        } = self.format;
        if indent.len() + newline.len() > 0 {
            for part in std::iter::once(newline).chain(std::iter::repeat_n(indent, self.level)) {
                self.out
                    .extend_from_slice(if self.is_full() { &[] } else { part });
            }
        }
    }

    fn string(&mut self, mut text: &[u8]) {
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|byte| needs_escape(*byte)) {
            self.out.extend_from_slice(&text[..at]);
            let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
            match text[at] {
                byte @ (b'"' | b'\\') => self.out.extend([b'\\', byte]),
                b'\x08' => self.out.extend(b"\\b"),
                b'\x0c' => self.out.extend(b"\\f"),
                b'\n' => self.out.extend(b"\\n"),
                b'\r' => self.out.extend(b"\\r"),
                b'\t' => self.out.extend(b"\\t"),
                byte => self
                    .out
                    .extend([b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]),
            }
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
    }
}
