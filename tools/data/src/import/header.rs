//! Finds the header of a CSV file, and decides whether the lines above it are a title.
//!
//! Lines above the header are not imported, so none of them may be a record. `sort` puts records
//! there. Where a line can be either, the user decides with `--header-line`.

use super::rows::{Row, Rows};
use clap::Args;
use csv::ByteRecord;
use std::num::NonZeroU64;

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The flags that resolve ambiguous CSV input.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CsvOptions {
    /// The line of a CSV file that names the columns. The lines above it are not imported.
    #[arg(long, value_name = "N")]
    pub(super) header_line: Option<NonZeroU64>,

    /// Read the quotes in a CSV file as ordinary text, as in many tab-separated files.
    #[arg(long)]
    pub(super) no_quotes: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "line {line} could be a record, but the header is on line {header_line}; move the header to \
     the top, or pass --header-line {header_line} to leave out the lines above it"
)]
pub(super) struct AmbiguousTitle {
    line: u64,
    header_line: u64,
}

pub(super) struct Header {
    pub(super) row: Row,
    /// The offset of its line.
    pub(super) offset: usize,
    pub(super) delimiter: u8,
    /// The indexes of the columns that were searched for.
    columns: Vec<usize>,
    /// The lines above it, unless the user has declared them a title.
    above: Vec<Row>,
}

/// A title that also reads as a record with only a key.
#[derive(Clone, Copy)]
pub(super) struct PaddedTitle {
    line: u64,
    column: usize,
}

/// Each line with its number and offset.
fn lines(text: &[u8]) -> impl Iterator<Item = (u64, usize, &[u8])> {
    let mut offset = 0;
    (1..).map_while(move |number| {
        let start = offset;
        let rest = text.get(start..).filter(|rest| !rest.is_empty())?;
        let len = rest.iter().take_while(|byte| !b"\r\n".contains(byte));
        let (line, ending) = rest.split_at(len.count());
        offset += line.len() + if ending.starts_with(b"\r\n") { 2 } else { 1 };
        Some((number, start, line))
    })
}

/// The cells of one line. Stray quotes stay in them: a title may have any, and those of the header
/// are reported when the file is read.
fn split(line: &[u8], delimiter: u8, number: u64) -> Row {
    let mut row = Row::default();
    for has_quoting in [true, false] {
        let mut rows = Rows::new(line, delimiter, has_quoting, number);
        if rows.read(&mut row).is_ok() {
            break;
        }
    }
    row
}

fn filled_columns(cells: &ByteRecord) -> Vec<usize> {
    let is_filled = |index: &usize| !cells[*index].trim_ascii().is_empty();
    (0..cells.len()).filter(is_filled).collect()
}

fn has_several_words(cell: &[u8]) -> bool {
    cell.trim_ascii().contains(&b' ')
}

fn is_named(cell: &[u8], name: &str) -> bool {
    let cell = String::from_utf8_lossy(cell);
    let cell = cell.trim().trim_matches('"').trim();
    cell.eq_ignore_ascii_case(name)
}

impl Header {
    /// The first line of `head` that names these columns.
    pub(super) fn find(head: &[u8], names: &[&str], options: CsvOptions) -> Option<Header> {
        let given = options.header_line.map(NonZeroU64::get);
        let mut candidates = lines(head)
            .filter(|(number, ..)| given.is_none_or(|given| given == *number))
            .filter_map(|(number, offset, line)| {
                DELIMITERS.into_iter().find_map(|delimiter| {
                    let row = split(line, delimiter, number);
                    let column =
                        |name: &&str| row.cells.iter().position(|cell| is_named(cell, name));
                    Some(Header {
                        columns: names.iter().map(column).collect::<Option<_>>()?,
                        row,
                        offset,
                        delimiter,
                        above: Vec::new(),
                    })
                })
            });
        let mut header = candidates.next()?;
        // A title may be the name of the only column that is searched for.
        if header.named_len() == 1 {
            let wider = candidates.find(|header| header.named_len() > 1);
            header = wider.unwrap_or(header);
        }
        if given.is_none() {
            header.above = lines(&head[..header.offset])
                // Excel's declaration of the delimiter.
                .filter(|line| !matches!(line, (1, _, [b's', b'e', b'p', b'=', _])))
                .map(|(number, _, line)| split(line, header.delimiter, number))
                .collect();
        }
        Some(header)
    }

    fn named_len(&self) -> usize {
        filled_columns(&self.row.cells).len()
    }

    fn ambiguous(&self, line: u64) -> AmbiguousTitle {
        AmbiguousTitle {
            line,
            header_line: self.row.line,
        }
    }

    /// Fails if a line above the header could be a record. The caller must pass a returned title
    /// to [`Header::check_record`] with each record.
    pub(super) fn check_title(&self) -> Result<Option<PaddedTitle>, AmbiguousTitle> {
        let mut padded = None;
        for (index, row) in self.above.iter().enumerate() {
            let cells = &row.cells;
            let is_title = match filled_columns(cells)[..] {
                [] => row.is_blank(),
                [column] if !self.could_be_record(cells, column) => true,
                // A spreadsheet pads its title and the empty row under it with delimiters.
                [_] if self.above[index..].iter().any(is_padding) => true,
                [column] if has_several_words(&cells[column]) => {
                    let line = row.line;
                    padded.get_or_insert(PaddedTitle { line, column });
                    true
                }
                [_] => false,
                // Prose has a space after each comma. Without one, a short line is a damaged
                // record.
                _ => {
                    cells.len() < self.record_len_min()
                        && cells.iter().skip(1).all(|cell| cell.starts_with(b" "))
                }
            };
            if !is_title {
                return Err(self.ambiguous(row.line));
            }
        }
        Ok(padded)
    }

    /// Fails if this record shows that keys may have several words, as the title has.
    pub(super) fn check_record(&self, title: PaddedTitle, row: &Row) -> Result<(), AmbiguousTitle> {
        match row.cells.get(title.column).is_some_and(has_several_words) {
            true => Err(self.ambiguous(title.line)),
            false => Ok(()),
        }
    }

    /// Whether a line could be a record although only the cell in `column` is filled.
    fn could_be_record(&self, cells: &ByteRecord, column: usize) -> bool {
        cells.len() >= self.record_len_min() && self.columns.contains(&column)
    }

    /// A record reaches the columns that were searched for, and the second one if there is any.
    fn record_len_min(&self) -> usize {
        let last = self.columns.iter().max().expect("a header has a column");
        (last + 1).max(self.named_len().min(2))
    }
}

fn is_padding(row: &Row) -> bool {
    row.cells.len() > 1 && row.is_blank()
}
