//! Formats rows for COPY TO.

use super::{BINARY_SIGNATURE, BINARY_TRAILER, END_MARKER, ESCAPES, Format, Header, Layout};
use crate::wire::encode_row;
use sql_types::{Datum, Env};

impl Layout {
    pub(crate) fn header(&self) -> Vec<u8> {
        let mut out = if self.is_binary() { [BINARY_SIGNATURE, &[0; 8]].concat() } else { Vec::new() };
        if self.header != Header::Absent {
            self.write_line(self.columns.iter().map(|column| (Some(column.name.clone()), false)), &mut out);
        }
        out
    }

    pub(crate) fn trailer(&self) -> &'static [u8] {
        if self.is_binary() { BINARY_TRAILER } else { b"" }
    }

    pub(crate) fn encode(&self, row: &[Datum], env: &dyn Env, out: &mut Vec<u8>) {
        if self.is_binary() {
            return encode_row(row, self.columns.iter().map(|column| (column.ty, true)), env, out);
        }
        let fields = row.iter().zip(&self.columns);
        self.write_line(fields.map(|(value, column)| ((!value.is_null()).then(|| value.to_text(column.ty, env)), column.force_quote)), out);
    }

    fn write_line(&self, fields: impl Iterator<Item = (Option<String>, bool)>, out: &mut Vec<u8>) {
        for (index, (text, force_quote)) in fields.enumerate() {
            out.extend((index > 0).then_some(self.delimiter));
            match text {
                None => out.extend_from_slice(&self.null),
                Some(text) if self.format == Format::Csv => self.write_csv(text.as_bytes(), force_quote, out),
                Some(text) => self.write_text(text.as_bytes(), out),
            }
        }
        out.push(b'\n');
    }

    fn write_text(&self, text: &[u8], out: &mut Vec<u8>) {
        for &byte in text {
            match ESCAPES.iter().find(|(control, _)| *control == byte) {
                Some((_, letter)) => out.extend([b'\\', *letter]),
                None if byte == b'\\' || byte == self.delimiter => out.extend([b'\\', byte]),
                None => out.push(byte),
            }
        }
    }

    fn write_csv(&self, text: &[u8], force_quote: bool, out: &mut Vec<u8>) {
        let is_ambiguous = text == self.null || (self.columns.len() == 1 && text == END_MARKER);
        if !(force_quote || is_ambiguous || text.iter().any(|byte| [self.delimiter, self.quote, b'\r', b'\n'].contains(byte))) {
            return out.extend_from_slice(text);
        }
        out.push(self.quote);
        for &byte in text {
            out.extend((byte == self.quote || byte == self.escape).then_some(self.escape));
            out.push(byte);
        }
        out.push(self.quote);
    }
}
