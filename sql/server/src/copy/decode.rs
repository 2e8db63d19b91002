//! Parses the input of COPY FROM, which arrives in arbitrary pieces.

use super::{BINARY_SIGNATURE, BINARY_TRAILER, Column, END_MARKER, ESCAPES, Format, Header, Layout};
use crate::wire::{Body, decode_value};
use bytes::{Buf, BytesMut};
use sql_executor::Row;
use sql_types::{Env, Error, Result, sqlstate, utf8};

const LINE_BYTES_MAX: usize = 16 << 20;

type Field = Option<Vec<u8>>;

pub(crate) struct Decoder {
    table: String,
    layout: Layout,
    input: BytesMut,
    /// Progress of the search for the end of the line.
    scanned: usize,
    is_quoted: bool,
    /// The first line's terminator, which all lines must share.
    newline: Option<&'static [u8]>,
    line: u64,
    expects_header: bool,
    saw_end_marker: bool,
}

fn bad_format(message: &str) -> Error {
    Error::new(sqlstate::BAD_COPY_FILE_FORMAT, message)
}

impl Decoder {
    pub(crate) fn new(table: &str, layout: Layout) -> Decoder {
        let expects_header = layout.is_binary() || layout.header != Header::Absent;
        Decoder {
            table: table.to_owned(),
            layout,
            input: BytesMut::new(),
            scanned: 0,
            is_quoted: false,
            newline: None,
            line: 1,
            expects_header,
            saw_end_marker: false,
        }
    }

    pub(crate) fn push(&mut self, data: &[u8]) {
        if !self.saw_end_marker {
            self.input.extend_from_slice(data);
        }
    }

    /// Returns `None` if no whole row is left. `is_done` says that no more input follows.
    pub(crate) fn next_row(&mut self, is_done: bool, env: &dyn Env) -> Result<Option<Row>> {
        let fields = if self.layout.is_binary() { self.binary_fields(is_done) } else { self.line_fields(is_done) };
        let at_line = |error: Error| error.with_context(format!("COPY {}, line {}", self.table, self.line));
        let Some(fields) = fields.map_err(at_line)? else {
            let too_long = || Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, format!("a COPY row exceeds {LINE_BYTES_MAX} bytes"));
            return if self.input.len() > LINE_BYTES_MAX { Err(at_line(too_long())) } else { Ok(None) };
        };
        if let Some(column) = self.layout.columns.get(fields.len()) {
            return Err(at_line(bad_format(&format!("missing data for column \"{}\"", column.name))));
        }
        let values = fields.iter().zip(&self.layout.columns).map(|(field, column)| {
            let value = decode_value(field.as_deref(), column.ty, self.layout.is_binary(), env);
            value.map_err(|error| error.with_context(format!("COPY {}, line {}, column {}", self.table, self.line, column.name)))
        });
        let row = values.collect::<Result<_>>()?;
        self.line += 1;
        Ok(Some(row))
    }

    fn binary_fields(&mut self, is_done: bool) -> Result<Option<Vec<Field>>> {
        let mut body = Body(&self.input);
        match self.binary_row(&mut body) {
            Ok(Some(fields)) => {
                self.input.advance(self.input.len() - body.0.len());
                self.expects_header = false;
                Ok(Some(fields))
            }
            Err(truncated) if truncated.code == sqlstate::PROTOCOL_VIOLATION => {
                if is_done {
                    Err(bad_format("unexpected EOF in COPY data"))
                } else {
                    Ok(None)
                }
            }
            other => other,
        }
    }

    fn binary_row(&self, body: &mut Body<'_>) -> Result<Option<Vec<Field>>> {
        if self.expects_header {
            if body.bytes(BINARY_SIGNATURE.len())? != BINARY_SIGNATURE || body.i32()? >> 16 != 0 {
                return Err(bad_format("COPY file signature not recognized"));
            }
            body.value()?;
        }
        if body.0.is_empty() || body.0 == BINARY_TRAILER {
            return Ok(None);
        }
        let (count, expected) = (body.u16()? as i16, self.layout.columns.len());
        if count as usize != expected {
            return Err(bad_format(&format!("row field count is {count}, expected {expected}")));
        }
        let values = (0..count).map(|_| body.value()).collect::<Result<Vec<_>>>()?;
        Ok(Some(values.into_iter().map(|value| value.map(Vec::from)).collect()))
    }

    fn line_fields(&mut self, is_done: bool) -> Result<Option<Vec<Field>>> {
        while let Some(line) = self.next_line(is_done)? {
            utf8(&line)?;
            if !std::mem::take(&mut self.expects_header) {
                return self.layout.split(&line).map(Some);
            }
            let names = self.layout.columns.iter().map(|column| Some(column.name.as_bytes()));
            if self.layout.header == Header::Match && !self.layout.split(&line)?.iter().map(Option::as_deref).eq(names) {
                let expected: Vec<_> = self.layout.columns.iter().map(|column| &column.name).collect();
                return Err(bad_format(&format!("the header line {:?} does not match the columns {expected:?}", utf8(&line)?)));
            }
            self.line += 1;
        }
        Ok(None)
    }

    fn next_line(&mut self, is_done: bool) -> Result<Option<BytesMut>> {
        let (quote, escape, input) = (self.layout.quote, self.layout.escape, &self.input[..]);
        let is_csv = self.layout.format == Format::Csv;
        let newline: &[u8] = loop {
            self.scanned += match input[self.scanned..] {
                // Each step looks one byte ahead.
                [] | [_] if !is_done => return Ok(None),
                [] if input.is_empty() => return Ok(None),
                [] => break b"",
                [b'\\', _, ..] if !is_csv => 2,
                [first, second, ..] if self.is_quoted && first == escape && (second == quote || second == escape) => 2,
                [first, ..] if is_csv && first == quote => {
                    self.is_quoted = !self.is_quoted;
                    1
                }
                _ if self.is_quoted => 1,
                [b'\r', b'\n', ..] => break b"\r\n",
                [b'\r', ..] => break b"\r",
                [b'\n', ..] => break b"\n",
                _ => 1,
            };
        };
        if !newline.is_empty() && *self.newline.get_or_insert(newline) != newline {
            return Err(bad_format("literal newline or carriage return found in data").with_hint("End all lines in the same way."));
        }
        let line = self.input.split_to(std::mem::take(&mut self.scanned));
        self.saw_end_marker = line == END_MARKER && !newline.is_empty();
        self.input.advance(if self.saw_end_marker { self.input.len() } else { newline.len() });
        Ok((!self.saw_end_marker).then_some(line))
    }
}

impl Layout {
    fn split(&self, mut line: &[u8]) -> Result<Vec<Field>> {
        let mut fields = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            if !fields.is_empty() && line.split_off_first().is_none() {
                break;
            }
            fields.push(if self.format == Format::Csv { self.csv_field(&mut line, column) } else { self.text_field(&mut line) }?);
        }
        if line.is_empty() { Ok(fields) } else { Err(bad_format("extra data after last expected column")) }
    }

    /// Reads up to the next delimiter.
    fn text_field(&self, line: &mut &[u8]) -> Result<Field> {
        let (start, mut value) = (*line, Vec::new());
        loop {
            let (byte, len) = match **line {
                [b'\\'] => (None, 1),
                [b'\\', b'.', ..] => return Err(bad_format("end-of-copy marker is not alone on its line")),
                [b'\\', b'0'..=b'7', ..] => escaped_number(line, 1, 8),
                [b'\\', b'x', digit, ..] if digit.is_ascii_hexdigit() => escaped_number(line, 2, 16),
                [b'\\', other, ..] => (Some(ESCAPES.iter().find(|(_, letter)| *letter == other).map_or(other, |(control, _)| *control)), 2),
                [byte, ..] if byte != self.delimiter => (Some(byte), 1),
                _ => return Ok((start[..start.len() - line.len()] != self.null).then_some(value)),
            };
            value.extend_from_slice(byte.as_slice());
            *line = &line[len..];
        }
    }

    fn csv_field(&self, line: &mut &[u8], column: &Column) -> Result<Field> {
        let (mut value, mut is_quoted, mut saw_quote) = (Vec::new(), false, false);
        loop {
            match **line {
                [first, second, ..] if is_quoted && first == self.escape && (second == self.quote || second == self.escape) => {
                    value.push(second);
                    line.advance(1);
                }
                [byte, ..] if byte == self.quote => (is_quoted, saw_quote) = (!is_quoted, true),
                [byte, ..] if is_quoted || byte != self.delimiter => value.push(byte),
                [] if is_quoted => return Err(bad_format("unterminated CSV quoted field")),
                _ => break,
            }
            line.advance(1);
        }
        let is_null = value == self.null && if saw_quote { column.force_null } else { !column.force_not_null };
        Ok((!is_null).then_some(value))
    }
}

/// The byte and length of `\ooo` or `\xhh`, whose digits begin at `start`.
fn escaped_number(escape: &[u8], start: usize, radix: u32) -> (Option<u8>, usize) {
    let digits = escape.iter().take(4).skip(start).map_while(|digit| char::from(*digit).to_digit(radix));
    let (value, len) = digits.fold((0, start), |(value, len), digit| (value * radix + digit, len + 1));
    (Some(value as u8), len)
}
