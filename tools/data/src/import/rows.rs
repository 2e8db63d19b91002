//! Splits CSV text into rows, and refuses quotes that RFC 4180 does not allow.
//!
//! The `csv` crate's reader accepts every input: it drops the quotes of `"a" b`, and lets an
//! unclosed quote take the rest of the file.

use csv::ByteRecord;
use std::io::{self, BufRead};

pub(super) const RECORD_BYTES_MAX: usize = 2 << 30;

#[derive(Debug, thiserror::Error)]
pub(super) enum RowError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "line {0}: text follows a closing quote; write a quote within quotes as \"\", or pass \
         --no-quotes if quotes are ordinary text in this file"
    )]
    TextAfterQuote(u64),
    #[error(
        "line {0}: a quote is not closed; pass --no-quotes if quotes are ordinary text in this file"
    )]
    UnclosedQuote(u64),
    #[error("line {0}: a quote is not closed, or the record exceeds 2 GiB")]
    TooLong(u64),
}

#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) cells: ByteRecord,
    /// The line on which it starts.
    pub(super) line: u64,
    has_quotes: bool,
}

impl Row {
    /// White space is data only in a row that has quotes.
    pub(super) fn is_blank(&self) -> bool {
        let text = self.cells.as_slice();
        text.is_empty() || (!self.has_quotes && text.trim_ascii().is_empty())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    /// A quote within a quoted cell closes it, unless a second one follows.
    AfterQuote,
}

/// Lines end with LF, CRLF or CR.
pub(super) struct Rows<R> {
    input: R,
    delimiter: u8,
    has_quoting: bool,
    /// The line of the next byte.
    line: u64,
    is_after_cr: bool,
    cell: Vec<u8>,
}

impl<R: BufRead> Rows<R> {
    /// `line` is the number of the first line of `input`.
    pub(super) fn new(input: R, delimiter: u8, has_quoting: bool, line: u64) -> Rows<R> {
        Rows {
            input,
            delimiter,
            has_quoting,
            line,
            is_after_cr: false,
            cell: Vec::new(),
        }
    }

    /// Reads the next row, which may be blank. Returns false at the end of the input.
    pub(super) fn read(&mut self, row: &mut Row) -> Result<bool, RowError> {
        row.cells.clear();
        row.line = self.line;
        row.has_quotes = false;
        self.cell.clear();
        let mut state = State::CellStart;
        loop {
            let chunk = self.input.fill_buf()?;
            if chunk.is_empty() {
                break;
            }
            let mut taken = 0;
            let mut is_complete = false;
            while !is_complete && let Some(&byte) = chunk.get(taken) {
                taken += 1;
                let ends_crlf = self.is_after_cr && byte == b'\n';
                self.is_after_cr = byte == b'\r';
                let is_break = matches!(byte, b'\r' | b'\n') && !ends_crlf;
                self.line += u64::from(is_break);
                state = match (state, byte) {
                    (State::Quoted, b'"') => State::AfterQuote,
                    (State::Quoted, _) | (State::AfterQuote, b'"') => {
                        self.cell.push(byte);
                        State::Quoted
                    }
                    // The CR has ended the previous row.
                    _ if ends_crlf => state,
                    _ if is_break || byte == self.delimiter => {
                        row.cells.push_field(&self.cell);
                        self.cell.clear();
                        is_complete = is_break;
                        State::CellStart
                    }
                    (State::AfterQuote, _) => return Err(RowError::TextAfterQuote(self.line)),
                    (State::CellStart, b'"') if self.has_quoting => {
                        row.has_quotes = true;
                        State::Quoted
                    }
                    (State::CellStart | State::Unquoted, _) => {
                        self.cell.push(byte);
                        State::Unquoted
                    }
                };
            }
            self.input.consume(taken);
            if is_complete {
                return Ok(true);
            }
            if row.cells.len() + row.cells.as_slice().len() + self.cell.len() > RECORD_BYTES_MAX {
                return Err(RowError::TooLong(row.line));
            }
        }
        match state {
            State::Quoted => Err(RowError::UnclosedQuote(row.line)),
            State::CellStart if row.cells.is_empty() => Ok(false),
            _ => {
                row.cells.push_field(&self.cell);
                Ok(true)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::verify::hash;

    /// The rows with their lines. A small buffer splits the input at every kind of place.
    fn parse(text: &[u8], has_quoting: bool) -> Result<Vec<(u64, ByteRecord)>, RowError> {
        let input = io::BufReader::with_capacity(3, text);
        let mut rows = Rows::new(input, b',', has_quoting, 1);
        let mut row = Row::default();
        let mut found = Vec::new();
        while rows.read(&mut row)? {
            found.push((row.line, row.cells.clone()));
        }
        Ok(found)
    }

    fn random_text(seed: impl std::hash::Hash + Copy, len_max: u64) -> Vec<u8> {
        let byte = |index| b"ab ,,\"\r\n"[hash((seed, index)) as usize % 8];
        (0..hash(seed) % len_max).map(byte).collect()
    }

    #[test]
    fn written_rows_are_read_with_their_lines() {
        for seed in 0..2000u64 {
            let cell = |row: u8, column: u8| random_text((seed, row, column), 5);
            let ending = ["\n", "\r\n", "\r"][seed as usize % 3];
            let mut text = Vec::new();
            let mut expected = Vec::new();
            for row in 0..3 {
                let cells = ByteRecord::from(vec![cell(row, 0), cell(row, 1)]);
                let breaks = String::from_utf8_lossy(&text).replace("\r\n", "\n");
                let line = 1 + breaks.matches(['\r', '\n']).count() as u64;
                let mut writer = csv::Writer::from_writer(Vec::new());
                writer.write_byte_record(&cells).unwrap();
                text.extend(writer.into_inner().unwrap().strip_suffix(b"\n").unwrap());
                text.extend(ending.as_bytes());
                expected.push((line, cells));
            }
            assert_eq!(parse(&text, true).unwrap(), expected, "{seed}");
        }
    }

    #[test]
    fn accepted_text_has_the_cells_that_the_csv_crate_finds() {
        let mut refused = 0;
        for seed in 0..5000u64 {
            let text = random_text(seed, 14);
            let has_quoting = seed % 4 > 0;
            let Ok(rows) = parse(&text, has_quoting) else {
                assert!(has_quoting, "{seed}");
                refused += 1;
                continue;
            };
            let mut builder = csv::ReaderBuilder::new();
            builder
                .has_headers(false)
                .flexible(true)
                .quoting(has_quoting);
            let theirs = builder.from_reader(&text[..]).into_byte_records().flatten();
            let ours = rows.into_iter().map(|(_, cells)| cells);
            // The crate skips empty lines.
            let has_data = |cells: &ByteRecord| cells.len() > 1 || !cells[0].is_empty();
            assert!(ours.filter(has_data).eq(theirs.filter(has_data)), "{seed}");
        }
        assert!((100..2500).contains(&refused), "{refused}");
    }

    #[test]
    fn stray_quotes_are_refused_with_their_line() {
        for (text, message) in [
            ("a\n\"Dune\" in paperback\n", "line 2: text follows"),
            ("a\r\n\"b\r\nthe \\\"new\\\" one\"", "line 3: text follows"),
            ("\"a\" ,b", "line 1: text follows"),
            ("a\r\"b\rc\r", "line 2: a quote is not closed"),
        ] {
            let error = parse(text.as_bytes(), true).unwrap_err().to_string();
            assert!(error.starts_with(message), "{text}: {error}");
        }
    }
}
