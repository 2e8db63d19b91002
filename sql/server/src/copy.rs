//! COPY's options. Its CSV dialect distinguishes a quoted empty string from NULL, which general
//! CSV libraries do not.

mod decode;
mod encode;
mod jsonl;
mod parquet;

pub(crate) use decode::Decoder;
pub(crate) use encode::Encoder;

use ::parquet::basic::Compression;
use sql_executor::CopyOptions;
use sql_planner::OutputColumn;
use sql_types::{Error, Result, Type, sqlstate};
use std::collections::{BTreeMap, BTreeSet};

/// A row must also fit the statement's memory.
const ROW_BYTES_MAX: usize = 1 << 30;
const BINARY_SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
const BINARY_TRAILER: &[u8] = b"\xff\xff";
const END_MARKER: &[u8] = b"\\.";
/// The option that lets a format with names have data for which the COPY has no column.
const IGNORE_EXTRA_COLUMNS: &str = "ignore_extra_columns";
/// Control characters with their letters in the text format.
const ESCAPES: [(u8, u8); 6] = [
    (8, b'b'),
    (b'\t', b't'),
    (b'\n', b'n'),
    (11, b'v'),
    (12, b'f'),
    (b'\r', b'r'),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    From,
    To,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Csv,
    Binary,
    JsonLines,
    Parquet,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Header {
    Absent,
    Present,
    /// Present, and checked against the column names.
    Match,
}

struct Column {
    name: String,
    ty: Type,
    typmod: i32,
    force_quote: bool,
    force_null: bool,
    force_not_null: bool,
}

/// The columns and format of one COPY.
pub(crate) struct Layout {
    columns: Vec<Column>,
    format: Format,
    header: Header,
    null: Vec<u8>,
    delimiter: u8,
    quote: u8,
    escape: u8,
    compression: Compression,
    ignores_extra_columns: bool,
}

struct Options<'a>(BTreeMap<&'a str, &'a [String]>);

impl Options<'_> {
    fn text(&self, name: &str) -> Result<Option<&str>> {
        match self.0.get(name) {
            None => Ok(None),
            Some([value]) => Ok(Some(value)),
            Some([]) if matches!(name, "header" | IGNORE_EXTRA_COLUMNS) => Ok(Some("true")),
            Some(_) => Err(Error::syntax(format!("{name} requires a parameter"))),
        }
    }

    fn flag(&self, name: &str) -> Result<bool> {
        match self
            .text(name)?
            .unwrap_or("false")
            .to_ascii_lowercase()
            .as_str()
        {
            "false" | "off" | "0" => Ok(false),
            "true" | "on" | "1" => Ok(true),
            _ => Err(Error::syntax(format!("{name} requires a Boolean value"))),
        }
    }

    fn byte(&self, name: &str, default: u8) -> Result<u8> {
        match self.text(name)?.map(str::as_bytes) {
            None => Ok(default),
            Some([byte]) => Ok(*byte),
            Some(_) => Err(Error::unsupported(format!(
                "a COPY {name} other than a single one-byte character"
            ))),
        }
    }

    fn selects(&self, name: &str, column: &str) -> bool {
        self.0.get(name).is_some_and(|columns| {
            columns
                .iter()
                .any(|listed| listed == "*" || listed == column)
        })
    }
}

impl Layout {
    pub(crate) fn new(
        columns: &[OutputColumn],
        given: &CopyOptions,
        direction: Direction,
    ) -> Result<Layout> {
        let options = Options(
            given
                .iter()
                .map(|(name, values)| (name.as_str(), values.as_slice()))
                .collect(),
        );
        if options.0.len() < given.len() {
            return Err(Error::syntax("conflicting or redundant options"));
        }
        let (format, delimiter, null) = match options.text("format")?.unwrap_or("text") {
            "text" => (Format::Text, b'\t', "\\N"),
            "csv" => (Format::Csv, b',', ""),
            "binary" => (Format::Binary, b'\t', ""),
            "jsonl" => (Format::JsonLines, b'\t', ""),
            "parquet" => (Format::Parquet, b'\t', ""),
            other => {
                return Err(Error::new(
                    sqlstate::INVALID_PARAMETER_VALUE,
                    format!("COPY format \"{other}\" not recognized"),
                ));
            }
        };
        let compression = match options.text("compression")?.unwrap_or("snappy") {
            "none" => Compression::UNCOMPRESSED,
            "snappy" => Compression::SNAPPY,
            "zstd" => Compression::ZSTD(Default::default()),
            other => {
                return Err(Error::new(
                    sqlstate::INVALID_PARAMETER_VALUE,
                    format!("COPY compression \"{other}\" not recognized"),
                ));
            }
        };
        let header = match options
            .text("header")?
            .unwrap_or("false")
            .to_ascii_lowercase()
            .as_str()
        {
            "false" | "off" | "0" => Header::Absent,
            "true" | "on" | "1" => Header::Present,
            "match" => Header::Match,
            _ => {
                return Err(Error::syntax(
                    "header requires a Boolean value or \"match\"",
                ));
            }
        };
        let columns = columns.iter().map(
            |OutputColumn {
                 name, ty, typmod, ..
             }| {
                let [force_quote, force_null, force_not_null] =
                    ["force_quote", "force_null", "force_not_null"]
                        .map(|list| options.selects(list, name));
                Column {
                    name: name.clone(),
                    ty: *ty,
                    typmod: *typmod,
                    force_quote,
                    force_null,
                    force_not_null,
                }
            },
        );
        let null = options.text("null")?.unwrap_or(null).into();
        let delimiter = options.byte("delimiter", delimiter)?;
        let quote = options.byte("quote", b'"')?;
        let escape = options.byte("escape", quote)?;
        let ignores_extra_columns = options.flag(IGNORE_EXTRA_COLUMNS)?;
        let layout = Layout {
            columns: columns.collect(),
            format,
            header,
            null,
            delimiter,
            quote,
            escape,
            compression,
            ignores_extra_columns,
        };
        given
            .iter()
            .try_for_each(|(name, values)| layout.check_option(name, values, direction))?;
        layout.check_names()?;
        layout.check_characters().map(|()| layout)
    }

    pub(crate) fn is_binary(&self) -> bool {
        matches!(self.format, Format::Binary | Format::Parquet)
    }

    /// Whether the data identifies columns by name rather than by position.
    fn has_names(&self) -> bool {
        matches!(self.format, Format::JsonLines | Format::Parquet)
    }

    /// Builds the message that announces the format.
    pub(crate) fn response<T>(&self, new: fn(i8, i16, Vec<i16>) -> T) -> T {
        new(
            self.is_binary().into(),
            self.columns.len() as i16,
            vec![self.is_binary().into(); self.columns.len()],
        )
    }

    fn check_option(&self, name: &str, values: &[String], direction: Direction) -> Result<()> {
        let is_csv = self.format == Format::Csv;
        let applies = match name {
            "delimiter" | "null" | "header" if self.has_names() => false,
            IGNORE_EXTRA_COLUMNS => self.has_names() && direction == Direction::From,
            "compression" => self.format == Format::Parquet && direction == Direction::To,
            "delimiter" | "null" if self.is_binary() => {
                return Err(Error::syntax(format!(
                    "cannot specify {name} in BINARY mode"
                )));
            }

            "format" | "freeze" | "delimiter" | "null" | "encoding" => true,
            "header" if self.is_binary() => self.header == Header::Absent,
            "header" => self.header != Header::Match || direction == Direction::From,
            "quote" | "escape" => is_csv,
            "force_quote" => is_csv && direction == Direction::To,
            "force_null" | "force_not_null" => is_csv && direction == Direction::From,
            _ => return Err(Error::syntax(format!("option \"{name}\" not recognized"))),
        };
        if !applies {
            return Err(Error::unsupported(format!(
                "COPY option {name} with this format and direction"
            )));
        }
        let is_unknown = |value: &&String| {
            name.starts_with("force_")
                && *value != "*"
                && self.columns.iter().all(|column| column.name != **value)
        };
        values.iter().find(is_unknown).map_or(Ok(()), |column| {
            Err(Error::new(
                sqlstate::INVALID_COLUMN_REFERENCE,
                format!("{name} column \"{column}\" not referenced by COPY"),
            ))
        })
    }

    fn check_names(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        match self
            .columns
            .iter()
            .find(|column| self.has_names() && !names.insert(&column.name))
        {
            Some(Column { name, .. }) => Err(Error::new(
                sqlstate::DUPLICATE_COLUMN,
                format!("column \"{name}\" specified more than once"),
            )),
            None if self.format == Format::Parquet && self.columns.is_empty() => {
                Err(Error::unsupported("a Parquet file without columns"))
            }
            None => Ok(()),
        }
    }

    fn check_characters(&self) -> Result<()> {
        let is_csv = self.format == Format::Csv;
        let is_ambiguous = if is_csv {
            self.delimiter == self.quote
        } else {
            matches!(self.delimiter, b'\\' | b'.' | b'a'..=b'z' | b'0'..=b'9')
        };
        if self
            .null
            .iter()
            .chain([&self.delimiter])
            .any(|byte| b"\r\n".contains(byte))
        {
            Err(Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                "COPY delimiter and null representation cannot use newline or carriage return",
            ))
        } else if is_ambiguous {
            Err(Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!(
                    "COPY delimiter cannot be \"{}\"",
                    char::from(self.delimiter)
                ),
            ))
        } else if self.null.contains(&self.delimiter) || (is_csv && self.null.contains(&self.quote))
        {
            Err(Error::unsupported(
                "a delimiter or quote in the NULL specification",
            ))
        } else {
            Ok(())
        }
    }
}

/// Refuses input that would be dropped.
fn extra_data(message: String) -> Error {
    Error::new(sqlstate::BAD_COPY_FILE_FORMAT, message)
        .with_hint("To leave it out, add the option IGNORE_EXTRA_COLUMNS.")
}
