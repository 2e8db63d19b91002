//! Formats rows for COPY TO.

use super::{
    BINARY_SIGNATURE, BINARY_TRAILER, END_MARKER, ESCAPES, Format, Header, Layout, jsonl, parquet,
};
use crate::wire::encode_row;
use sql_types::{Datum, Env, Memory, Result};

/// Each method appends to `out` what is ready to be sent.
pub(crate) enum Encoder<'a> {
    /// One of PostgreSQL's formats.
    Standard(&'a Layout),
    JsonLines(jsonl::Writer),
    Parquet(Box<parquet::Writer>),
}

impl<'a> Encoder<'a> {
    pub(crate) fn start(layout: &'a Layout, memory: &Memory, out: &mut Vec<u8>) -> Result<Self> {
        match layout.format {
            Format::JsonLines => return jsonl::Writer::new(layout).map(Self::JsonLines),
            Format::Parquet => {
                return parquet::Writer::new(layout, memory)
                    .map(Box::new)
                    .map(Self::Parquet);
            }
            Format::Binary => out.extend(BINARY_SIGNATURE.iter().chain(&[0; 8])),
            Format::Text | Format::Csv if layout.header == Header::Absent => {}
            Format::Text | Format::Csv => layout.write_line(
                layout
                    .columns
                    .iter()
                    .map(|column| (Some(column.name.clone()), false)),
                out,
            ),
        }
        Ok(Self::Standard(layout))
    }

    pub(crate) fn write(&mut self, row: &[Datum], env: &dyn Env, out: &mut Vec<u8>) -> Result<()> {
        match self {
            Self::Standard(layout) => layout.encode(row, env, out),
            Self::JsonLines(writer) => writer.write(row, env, out)?,
            Self::Parquet(writer) => writer.write(row, env, out)?,
        }
        Ok(())
    }

    pub(crate) fn finish(self, out: &mut Vec<u8>) -> Result<()> {
        match self {
            Self::Standard(layout) if layout.is_binary() => out.extend_from_slice(BINARY_TRAILER),
            Self::Parquet(writer) => writer.finish(out)?,
            Self::Standard(_) | Self::JsonLines(_) => {}
        }
        Ok(())
    }
}

impl Layout {
    fn encode(&self, row: &[Datum], env: &dyn Env, out: &mut Vec<u8>) {
        if self.is_binary() {
            return encode_row(
                row,
                self.columns.iter().map(|column| (column.ty, true)),
                env,
                out,
            );
        }
        let fields = row.iter().zip(&self.columns);
        self.write_line(
            fields.map(|(value, column)| {
                (
                    (!value.is_null()).then(|| value.to_text(column.ty, env)),
                    column.force_quote,
                )
            }),
            out,
        );
    }

    fn write_line(&self, fields: impl Iterator<Item = (Option<String>, bool)>, out: &mut Vec<u8>) {
        for (index, (text, force_quote)) in fields.enumerate() {
            out.extend((index > 0).then_some(self.delimiter));
            match text {
                None => out.extend_from_slice(&self.null),
                Some(text) if self.format == Format::Csv => {
                    self.write_csv(text.as_bytes(), force_quote, out)
                }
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
        if !(force_quote
            || is_ambiguous
            || text
                .iter()
                .any(|byte| [self.delimiter, self.quote, b'\r', b'\n'].contains(byte)))
        {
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
