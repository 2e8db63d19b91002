//! Parses the input of COPY FROM, which arrives in arbitrary pieces. Fields are borrowed from the
//! input unless they have escapes.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use memchr::{memchr2, memchr3};
use sql_executor::{Context, Row};
use sql_types::{Budget, Datum, Env, Error, Result, Type, sqlstate, utf8};

use super::jsonl::Members;
use super::{
    BINARY_SIGNATURE, BINARY_TRAILER, Column, END_MARKER, ESCAPES, Format, Header, Layout,
    ROW_BYTES_MAX, parquet,
};
use crate::wire::Body;

/// A buffer that one long row has grown beyond this is freed after that row.
const RETAINED_BYTES_MAX: usize = 16 << 20;

type Field<'a> = Option<Cow<'a, str>>;

pub(crate) struct Decoder {
    table: String,
    layout: Layout,
    env: Arc<Context>,
    members: Members,
    parquet: Option<parquet::Reader>,
    input: BytesMut,
    /// Covers an incomplete row in the input.
    budget: Budget,
    /// Where the next row starts in the input.
    start: usize,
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
    pub(crate) fn new(table: &str, layout: Layout, env: Arc<Context>) -> Decoder {
        Decoder {
            table: table.to_owned(),
            members: Members::new(&layout),
            parquet: (layout.format == Format::Parquet)
                .then(|| parquet::Reader::new(&layout, env.clone(), env.memory())),
            expects_header: layout.format == Format::Binary || layout.header != Header::Absent,
            layout,
            budget: env.memory().budget(),
            env,
            input: BytesMut::new(),
            start: 0,
            scanned: 0,
            is_quoted: false,
            newline: None,
            line: 1,
            saw_end_marker: false,
        }
    }

    pub(crate) fn push(&mut self, data: &[u8]) -> Result<()> {
        if let Some(reader) = &mut self.parquet {
            return reader.push(data);
        } else if !self.saw_end_marker {
            self.input.advance(std::mem::take(&mut self.start));
            self.input.extend_from_slice(data);
        }
        Ok(())
    }

    /// Returns `None` if no whole row is left. `is_done` means that no more input follows.
    pub(crate) fn next_row(&mut self, is_done: bool) -> Result<Option<Row>> {
        let row = match &mut self.parquet {
            Some(reader) if is_done => reader.next_row(),
            Some(_) => Ok(None),
            None if self.layout.format == Format::Binary => self.binary_row(is_done),
            None => self.line_row(is_done),
        };
        let mut error = match row {
            Ok(None) if self.input.len() - self.start > ROW_BYTES_MAX => Error::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("a COPY row exceeds {ROW_BYTES_MAX} bytes"),
            ),
            Ok(None) => match self.charge_input() {
                Ok(()) => return Ok(None),
                Err(error) => error,
            },
            Ok(row) => {
                self.line += 1;
                if self.budget.bytes() > RETAINED_BYTES_MAX {
                    self.input = BytesMut::from(&self.input[std::mem::take(&mut self.start)..]);
                    self.budget.clear();
                }
                return Ok(row);
            }
            Err(error) => error,
        };
        let column = error
            .context
            .take()
            .map_or(String::new(), |column| format!(", {column}"));
        let unit = if self.parquet.is_some() {
            "row"
        } else {
            "line"
        };
        Err(error.with_context(format!("COPY {}, {unit} {}{column}", self.table, self.line)))
    }

    fn charge_input(&mut self) -> Result<()> {
        let pending = self.input.len() - self.start;
        self.budget
            .charge_bytes(pending.saturating_sub(self.budget.bytes()))
    }

    fn binary_row(&mut self, is_done: bool) -> Result<Option<Row>> {
        let mut body = Body(&self.input[self.start..]);
        match self.binary_fields(&mut body) {
            Ok(Some(fields)) => {
                self.start = self.input.len() - body.0.len();
                self.expects_header = false;
                self.layout.convert(fields, Datum::from_binary).map(Some)
            }
            Err(truncated) if truncated.code == sqlstate::PROTOCOL_VIOLATION && is_done => {
                Err(bad_format("unexpected EOF in COPY data"))
            }
            Err(error) if error.code != sqlstate::PROTOCOL_VIOLATION => Err(error),
            _ => Ok(None),
        }
    }

    fn binary_fields<'a>(&self, body: &mut Body<'a>) -> Result<Option<Vec<Option<&'a [u8]>>>> {
        if self.expects_header {
            if body.bytes(BINARY_SIGNATURE.len())? != BINARY_SIGNATURE || body.i32()? >> 16 != 0 {
                return Err(bad_format("COPY file signature not recognized"));
            }
            body.value()?;
        }
        if body.0.is_empty() || body.0 == BINARY_TRAILER {
            return Ok(None);
        }
        let count = body.u16()? as i16;
        let expected = self.layout.columns.len();
        if count as usize != expected {
            return Err(bad_format(&format!(
                "row field count is {count}, expected {expected}"
            )));
        }
        (0..count)
            .map(|_| body.value())
            .collect::<Result<_>>()
            .map(Some)
    }

    fn line_row(&mut self, is_done: bool) -> Result<Option<Row>> {
        while let Some(line) = self.next_line(is_done)? {
            let line = utf8(&self.input[line])?;
            let layout = &self.layout;
            let env: &dyn Env = &*self.env;
            if layout.format == Format::JsonLines {
                let line = line.trim_start_matches('\u{feff}');
                if !line.trim_ascii().is_empty() {
                    return layout
                        .convert(self.members.split(line)?, |json, ty| {
                            self.members.convert(json, ty, env)
                        })
                        .map(Some);
                }
            } else if !std::mem::take(&mut self.expects_header) {
                return layout
                    .convert(layout.split(line)?, |text, ty| {
                        Datum::from_text(&text, ty, env)
                    })
                    .map(Some);
            } else if layout.header == Header::Match {
                let expected: Vec<_> = layout
                    .columns
                    .iter()
                    .map(|column| Some(column.name.as_str()))
                    .collect();
                if !layout
                    .split(line)?
                    .iter()
                    .map(Option::as_deref)
                    .eq(expected.iter().copied())
                {
                    let expected: Vec<_> = expected.into_iter().flatten().collect();
                    return Err(bad_format(&format!(
                        "the header line {line:?} does not match the columns {expected:?}"
                    )));
                }
            }
            self.line += 1;
        }
        Ok(None)
    }

    /// The position of the next line in the input, without its terminator.
    fn next_line(&mut self, is_done: bool) -> Result<Option<Range<usize>>> {
        let quote = self.layout.quote;
        let escape = self.layout.escape;
        let input = &self.input[self.start..];
        let is_csv = self.layout.format == Format::Csv;
        let newline: &[u8] = loop {
            let rest = &input[self.scanned..];
            let special = if self.is_quoted {
                memchr2(quote, escape, rest)
            } else {
                memchr3(if is_csv { quote } else { b'\\' }, b'\r', b'\n', rest)
            };
            self.scanned += special.unwrap_or(rest.len());
            self.scanned += match input[self.scanned..] {
                // Each step looks one byte ahead.
                [] | [_] if !is_done => return Ok(None),
                [] if input.is_empty() => return Ok(None),
                [] => break b"",
                [b'\\', _, ..] if !is_csv => 2,
                [first, second, ..]
                    if self.is_quoted
                        && first == escape
                        && (second == quote || second == escape) =>
                {
                    2
                }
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
        if self.layout.format != Format::JsonLines
            && !newline.is_empty()
            && *self.newline.get_or_insert(newline) != newline
        {
            return Err(
                bad_format("literal newline or carriage return found in data")
                    .with_hint("End all lines in the same way."),
            );
        }
        let line = self.start..self.start + std::mem::take(&mut self.scanned);
        self.saw_end_marker = self.input[line.clone()] == *END_MARKER && !newline.is_empty();
        self.start = if self.saw_end_marker {
            self.input.len()
        } else {
            line.end + newline.len()
        };
        Ok((!self.saw_end_marker).then_some(line))
    }
}

impl Layout {
    /// An error names its column in `context`.
    fn convert<T>(
        &self,
        fields: Vec<Option<T>>,
        parse: impl Fn(T, Type) -> Result<Datum>,
    ) -> Result<Row> {
        if let Some(column) = self.columns.get(fields.len()) {
            return Err(bad_format(&format!(
                "missing data for column \"{}\"",
                column.name
            )));
        }
        // The executor appends the row's key.
        let mut row = Row::with_capacity(fields.len() + 1);
        for (field, column) in fields.into_iter().zip(&self.columns) {
            let value = field.map_or(Ok(Datum::Null), |field| parse(field, column.ty));
            row.push(value.map_err(|error| error.with_context(format!("column {}", column.name)))?);
        }
        Ok(row)
    }

    /// The delimiter, quote and escape are ASCII, so the line is only cut between characters.
    fn split<'a>(&self, mut line: &'a str) -> Result<Vec<Field<'a>>> {
        let mut fields = Vec::with_capacity(self.columns.len());
        let is_csv = self.format == Format::Csv;
        let special = if is_csv { self.quote } else { b'\\' };
        for column in &self.columns {
            if !fields.is_empty() {
                let Some(rest) = line.get(1..) else { break };
                line = rest;
            }
            // Most fields end before a vector search would have started.
            let end = line
                .bytes()
                .take(12)
                .position(|byte| byte == self.delimiter || byte == special);
            let (plain, rest) = line.split_at(
                end.or_else(|| memchr2(self.delimiter, special, line.as_bytes()))
                    .unwrap_or(line.len()),
            );
            fields.push(match rest.as_bytes().first() {
                Some(next) if *next == special && is_csv => self.quoted_field(&mut line, column)?,
                Some(next) if *next == special => self.escaped_field(&mut line)?,
                _ => {
                    line = rest;
                    (plain.as_bytes() != self.null || column.force_not_null).then_some(plain.into())
                }
            });
        }
        if line.is_empty() {
            Ok(fields)
        } else {
            Err(bad_format("extra data after last expected column"))
        }
    }

    /// Reads a field of the text format that has a backslash.
    fn escaped_field<'a>(&self, line: &mut &'a str) -> Result<Field<'a>> {
        let mut rest = line.as_bytes();
        let mut value = Vec::new();
        loop {
            let (byte, len) = match *rest {
                [b'\\'] => (None, 1),
                [b'\\', b'.', ..] => {
                    return Err(bad_format("end-of-copy marker is not alone on its line"));
                }
                [b'\\', b'0'..=b'7', ..] => escaped_number(rest, 1, 8),
                [b'\\', b'x', digit, ..] if digit.is_ascii_hexdigit() => {
                    escaped_number(rest, 2, 16)
                }
                [b'\\', other, ..] => (
                    Some(
                        ESCAPES
                            .iter()
                            .find(|(_, letter)| *letter == other)
                            .map_or(other, |(control, _)| *control),
                    ),
                    2,
                ),
                [byte, ..] if byte != self.delimiter => (Some(byte), 1),
                _ => break,
            };
            value.extend(byte);
            rest = &rest[len..];
        }
        let written;
        (written, *line) = line.split_at(line.len() - rest.len());
        if written.as_bytes() == self.null {
            Ok(None)
        } else {
            Ok(Some(utf8(&value)?.to_owned().into()))
        }
    }

    /// Reads a CSV field that has a quote.
    fn quoted_field<'a>(&self, line: &mut &'a str, column: &Column) -> Result<Field<'a>> {
        let mut value = Cow::from("");
        let mut is_quoted = false;
        loop {
            let stop = memchr2(
                self.quote,
                if is_quoted {
                    self.escape
                } else {
                    self.delimiter
                },
                line.as_bytes(),
            );
            let (plain, rest) = line.split_at(stop.unwrap_or(line.len()));
            // Appending to an empty value only borrows.
            value += plain;
            *line = match *rest.as_bytes() {
                [first, second, ..]
                    if is_quoted
                        && first == self.escape
                        && (second == self.quote || second == self.escape) =>
                {
                    value += &rest[1..2];
                    &rest[2..]
                }
                [byte, ..] if byte == self.quote => {
                    is_quoted = !is_quoted;
                    &rest[1..]
                }
                [_, ..] if is_quoted => {
                    value += &rest[..1];
                    &rest[1..]
                }
                [] if is_quoted => return Err(bad_format("unterminated CSV quoted field")),
                _ => {
                    *line = rest;
                    return Ok(
                        (!column.force_null || value.as_bytes() != self.null).then_some(value)
                    );
                }
            };
        }
    }
}

/// The byte and length of `\ooo` or `\xhh`, whose digits begin at `start`.
fn escaped_number(escape: &[u8], start: usize, radix: u32) -> (Option<u8>, usize) {
    let digits = escape
        .iter()
        .take(4)
        .skip(start)
        .map_while(|digit| char::from(*digit).to_digit(radix));
    let (value, len) = digits.fold((0, start), |(value, len), digit| {
        (value * radix + digit, len + 1)
    });
    (Some(value as u8), len)
}
