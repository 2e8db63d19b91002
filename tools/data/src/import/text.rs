//! Reads CSV and JSON Lines: files from `corewheel export`, tables with `key` and `value` columns
//! from elsewhere, and [other tables](super::table).

use super::header::{AmbiguousTitle, CsvOptions, Header};
use super::rows::{RECORD_BYTES_MAX, Row, RowError, Rows};
use super::table::{self, KeyTemplate};
use crate::export::formats::Format;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use shards::json::Document;
use shards::rdb;
use shards::rdb::{Decoded, Entry};
use shards::{EntryId, Kind};
use std::io::{self, BufRead, Read};
use std::path::Path;
use wire::error::without_generic_code;

/// The CSV header must be within this many bytes of the start.
const HEAD_BYTES: usize = 64 * 1024;
const COLUMNS: [&str; 7] = [
    "db",
    "key",
    "value",
    "expires_at_ms",
    "encoding",
    "type",
    "dump",
];

const KEY_AND_VALUE: [&str; 2] = ["key", "value"];
pub(super) const NOT_UTF8: &str = "the text is not UTF-8; save the file as UTF-8";
pub(super) const TOO_MANY_CELLS: &str =
    "more cells than the header has; quote values that contain the delimiter";

/// How the records of a text file become keys.
#[derive(Clone, Copy)]
pub(super) enum Layout<'a> {
    Keys(Format, CsvOptions),
    Table(&'a KeyTemplate, CsvOptions),
}

/// The cells of a record in the order of [`COLUMNS`].
type Cells = [Option<String>; 7];

/// Detects a text format from the first bytes of a file or its extension. `None` for RDB and AOF.
pub(super) fn detect(path: &Path, head: &[u8]) -> Option<Format> {
    let extension = super::files::extension(path);
    let head = &read_head(decoding::reader(head)).ok()?;
    if super::files::is_redis_data(head) {
        None
    } else if head.trim_ascii_start().starts_with(b"{") {
        Some(Format::Jsonl)
    } else if extension != "aof"
        && Header::find(head, &KEY_AND_VALUE, CsvOptions::default()).is_some()
    {
        Some(Format::Csv)
    } else {
        match &*extension {
            "csv" | "tsv" => Some(Format::Csv),
            "jsonl" | "ndjson" | "json" => Some(Format::Jsonl),
            _ => None,
        }
    }
}

fn column_index(name: &[u8]) -> Option<usize> {
    let name = String::from_utf8_lossy(name)
        .trim()
        .to_lowercase()
        .replace([' ', '-'], "_");
    COLUMNS.iter().position(|column| *column == name)
}

/// Why reading stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum TextError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Title(#[from] AmbiguousTitle),
    #[error("the file is UTF-32, or UTF-16 without a byte-order mark; save it as UTF-8")]
    WideEncoding,
    #[error(
        "no header row with the columns \"key\" and \"value\" in the first 64 KiB; to load each \
         row of another table as a hash, pass --hash-key 'user:{{id}}'"
    )]
    NoHeader,
    #[error("no header row with the columns of --hash-key ({0}) in the first 64 KiB")]
    NoKeyColumns(String),
    #[error("line {0}, which --header-line names, does not have the columns {1}")]
    NotHeader(u64, String),
    #[error("line {0}: {1}")]
    Record(u64, String),
}

fn read_head(text: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    text.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Receives a record and returns whether to continue.
type Visit<'v> = dyn FnMut(Entry<'_>) -> Result<bool, String> + 'v;

/// Visits each record. Returns false if the visitor stopped early.
pub(super) fn read(
    layout: Layout<'_>,
    input: impl Read,
    visit: &mut Visit<'_>,
) -> Result<bool, TextError> {
    let mut text = decoding::reader(input);
    let head = read_head(&mut text)?;
    if let [0, ..] | [_, 0, ..] = head[..] {
        return Err(TextError::WideEncoding);
    }
    // The first `fill_buf` returns the whole head.
    let mut input = head
        .as_slice()
        .chain(io::BufReader::with_capacity(HEAD_BYTES, text));
    match layout {
        Layout::Keys(Format::Csv, options) => return read_csv(options, input, visit),
        Layout::Table(template, options) => return read_table(template, options, input, visit),
        Layout::Keys(..) => {}
    }
    let mut line = Vec::new();
    let mut number = 0;
    while input
        .by_ref()
        .take(RECORD_BYTES_MAX as u64)
        .read_until(b'\n', &mut line)?
        > 0
    {
        number += 1;
        if !line.trim_ascii().is_empty()
            && !json_cells(&line)
                .and_then(|cells| decode(cells, visit))
                .map_err(|error| TextError::Record(number, error))?
        {
            return Ok(false);
        }
        line.clear();
    }
    Ok(true)
}

/// The header that names `columns`. `None` if no line does, and the user has named none.
fn find_header(
    input: &mut impl BufRead,
    columns: &[&str],
    options: CsvOptions,
) -> Result<Option<Header>, TextError> {
    let header = Header::find(input.fill_buf()?, columns, options);
    match (&header, options.header_line) {
        (None, Some(line)) => Err(TextError::NotHeader(line.get(), columns.join(", "))),
        _ => Ok(header),
    }
}

fn read_csv(
    options: CsvOptions,
    mut input: impl BufRead,
    visit: &mut Visit<'_>,
) -> Result<bool, TextError> {
    let header = find_header(&mut input, &KEY_AND_VALUE, options)?.ok_or(TextError::NoHeader)?;
    let mut columns = None;
    read_rows(input, &header, options, |header, row| {
        let columns =
            columns.get_or_insert_with(|| Vec::from_iter(header.iter().map(column_index)));
        decode(csv_cells(header, columns, row)?, visit)
    })
}

fn read_table(
    template: &KeyTemplate,
    options: CsvOptions,
    mut input: impl BufRead,
    visit: &mut Visit<'_>,
) -> Result<bool, TextError> {
    let columns = template.columns();
    let header = find_header(&mut input, &columns, options)?;
    let header = header.ok_or_else(|| TextError::NoKeyColumns(columns.join(", ")))?;
    let mut is_header_checked = false;
    read_rows(input, &header, options, |header, row| {
        if !std::mem::replace(&mut is_header_checked, true) {
            table::check_header(header)?;
        }
        let (key, hash) = template.hash_of(header, row)?;
        visit(Entry {
            db: 0,
            key: key.as_bytes(),
            value: hash.value(),
            expires_at_ms: None,
        })
    })
}

/// Visits each row that is not blank, with the names of the columns.
fn read_rows(
    mut input: impl BufRead,
    header: &Header,
    options: CsvOptions,
    mut visit: impl FnMut(&csv::ByteRecord, &csv::ByteRecord) -> Result<bool, String>,
) -> Result<bool, TextError> {
    let padded_title = header.check_title()?;
    input.consume(header.offset);
    let mut rows = Rows::new(input, header.delimiter, !options.no_quotes, header.row.line);
    let mut row = Row::default();
    // The search saw one line, but a quoted name may have several.
    rows.read(&mut row)?;
    let names = row.cells.clone();
    if names.len() > 1 && names.iter().skip(1).all(|name| name.starts_with(b" ")) {
        return Err(TextError::Record(
            row.line,
            "spaces follow the delimiters and would become part of the keys and values; remove them"
                .into(),
        ));
    }
    while rows.read(&mut row)? {
        if row.is_blank() {
            continue;
        }
        if let Some(title) = padded_title {
            header.check_record(title, &row)?;
        }
        let failed = |error| TextError::Record(row.line, error);
        if row.cells == names {
            return Err(failed("the header row is repeated".into()));
        }
        if row.cells[0].starts_with("\u{feff}".as_bytes()) {
            return Err(failed(
                "a byte-order mark begins another file here; import the files one by one".into(),
            ));
        }
        if !visit(&names, &row.cells).map_err(failed)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn csv_cells(
    header: &csv::ByteRecord,
    columns: &[Option<usize>],
    row: &csv::ByteRecord,
) -> Result<Cells, String> {
    let mut cells = Cells::default();
    for (index, cell) in row.iter().enumerate() {
        let cell = std::str::from_utf8(cell).map_err(|_| NOT_UTF8)?;
        match columns.get(index) {
            None | Some(None) if cell.is_empty() => {}
            None => return Err(TOO_MANY_CELLS.into()),
            Some(column) => set_cell(&mut cells, *column, &header[index], cell.to_owned())?,
        }
    }
    // A lost `encoding` or `type` cell would change the meaning of the value.
    if columns
        .iter()
        .flatten()
        .any(|column| matches!(COLUMNS[*column], "encoding" | "type") && cells[*column].is_none())
    {
        return Err("fewer cells than the header has".into());
    }
    Ok(cells)
}

fn set_cell(
    cells: &mut Cells,
    column: Option<usize>,
    name: &[u8],
    text: String,
) -> Result<(), String> {
    let column = column.ok_or_else(|| {
        format!(
            "unknown column \"{}\"; the columns are {}",
            name.escape_ascii(),
            COLUMNS.join(", ")
        )
    })?;
    cells[column].replace(text).map_or(Ok(()), |_| {
        Err(format!("column \"{}\" appears twice", COLUMNS[column]))
    })
}

/// The members of a JSON object, in order and with any duplicates.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// The contents of a JSON string, or the exact text of any other value.
fn json_text(value: &RawValue) -> Result<String, String> {
    match value.get() {
        "null" => Err(
            "a collection cannot hold null; remove that element, or replace it with a string"
                .into(),
        ),
        text if text.starts_with('"') => {
            serde_json::from_str(text).map_err(|_| "invalid string escape".into())
        }
        text => Ok(text.to_owned()),
    }
}

fn json_cells(line: &[u8]) -> Result<Cells, String> {
    let line = std::str::from_utf8(line).map_err(|_| NOT_UTF8)?;
    let Members(members) = serde_json::from_str(line).map_err(|error| {
        format!(
            "expected one JSON object per line (column {})",
            error.column()
        )
    })?;
    let mut cells = Cells::default();
    let mut is_nested = false;
    let mut raw_value = None;
    for (name, value) in members {
        let column = column_index(name.as_bytes());
        if column.is_some_and(|column| COLUMNS[column] == "value") {
            raw_value = Some(value);
        }
        if value.get() != "null" {
            is_nested |= value.get().starts_with(['[', '{']);
            set_cell(&mut cells, column, name.as_bytes(), json_text(value)?)?;
        }
    }
    // A document may be null or a string, so it is taken as it was written.
    if let [_, _, value, _, encoding, Some(kind), _] = &mut cells
        && is_document_type(kind)
        && encoding
            .as_ref()
            .is_none_or(|encoding| !encoding.trim().eq_ignore_ascii_case("base64"))
    {
        *value = raw_value.map(|value| value.get().to_owned());
    }
    if is_nested && matches!(cells, [.., None, _]) {
        return Err("an array or object needs a \"type\"".into());
    }
    Ok(cells)
}

/// Accepts the name that `export` writes, and the one that `TYPE` reports.
fn is_document_type(kind: &str) -> bool {
    ["json", "ReJSON-RL"]
        .iter()
        .any(|name| kind.trim().eq_ignore_ascii_case(name))
}

/// Builds the key that a record describes and visits it.
fn decode(
    [db, key, value, expiry, encoding, kind, dump]: Cells,
    visit: &mut Visit<'_>,
) -> Result<bool, String> {
    let [db, expiry, encoding, kind] =
        [db, expiry, encoding, kind].map(|cell| cell.unwrap_or_default().trim().to_lowercase());
    // Data frame libraries write an integer column with gaps as floats.
    let [db, expiry] = [&db, &expiry].map(|number| number.trim_suffix(".0"));
    let db = if db.is_empty() {
        0
    } else {
        db.parse()
            .map_err(|_| format!("db {db:?} is not a database number"))?
    };
    let expires_at_ms = match expiry.parse::<i64>() {
        _ if expiry.is_empty() => None,
        // Smaller numbers are durations or seconds.
        Ok(at_ms @ 100_000_000_000..) => Some(at_ms as u64),
        _ => {
            return Err(format!(
                "expires_at_ms {expiry:?} is not a Unix time in milliseconds, such as 1900000000000"
            ));
        }
    };
    let bytes = |text: String| match &*encoding {
        "" | "text" => Ok(text.into_bytes()),
        "base64" => from_base64(&text),
        _ => Err(format!("encoding {encoding:?} is neither text nor base64")),
    };
    let key = bytes(
        key.filter(|key| !key.is_empty() || !encoding.is_empty())
            .ok_or("the key is missing")?,
    )?;
    let payload = dump
        .filter(|dump| !dump.is_empty())
        .map(|dump| from_base64(&dump))
        .transpose()?;
    let mut value = decode_value(&kind, value.ok_or("the value is missing")?, &bytes)?;
    if let Some(payload) = &payload {
        let full = rdb::decode(payload).map_err(|_| "the dump column is corrupt")?;
        if !crate::export::formats::same_elements(&full.value(), &value.value()) {
            return Err(
                "the value differs from the dump column; clear the dump to import the edited value"
                    .into(),
            );
        }
        value = full;
    }
    visit(Entry {
        db,
        key: &key,
        value: value.value(),
        expires_at_ms,
    })
}

fn from_base64(text: &str) -> Result<Vec<u8>, String> {
    STANDARD
        .decode(text.trim().trim_start_matches('\''))
        .map_err(|_| "invalid base64".into())
}

fn decode_value(
    kind: &str,
    text: String,
    bytes: &dyn Fn(String) -> Result<Vec<u8>, String>,
) -> Result<Decoded<'static>, String> {
    let malformed = |_| format!("the value is not the JSON form of a {kind}");
    let all = |items: Vec<&RawValue>| {
        items
            .into_iter()
            .map(|item| bytes(json_text(item)?))
            .collect::<Result<Vec<_>, String>>()
    };
    let mut elements = Vec::new();
    let kind = match kind {
        "" | "string" => return Ok(Decoded::String(bytes(text)?.into())),
        _ if is_document_type(kind) => {
            let describe = |error: shards::json::Error| {
                format!("{} of the value", without_generic_code(&error.to_string()))
            };
            return Document::parse(&bytes(text)?)
                .map(Decoded::Json)
                .map_err(describe);
        }
        "bloom" => {
            return match rdb::decode(&from_base64(&text)?) {
                Ok(Decoded::Bloom(filter)) => Ok(Decoded::Bloom(filter)),
                _ => Err("the value is not the dump of a Bloom filter".into()),
            };
        }
        "list" | "set" => {
            elements = all(serde_json::from_str(&text).map_err(malformed)?)?;
            if kind == "list" {
                Kind::List
            } else {
                Kind::Set
            }
        }
        "hash" => {
            for (field, value) in serde_json::from_str::<Members<'_>>(&text)
                .map_err(malformed)?
                .0
            {
                elements.extend([bytes(field)?, bytes(json_text(value)?)?]);
            }
            Kind::Hash
        }
        "zset" => {
            for [member, score] in
                serde_json::from_str::<Vec<[&RawValue; 2]>>(&text).map_err(malformed)?
            {
                elements.extend([bytes(json_text(member)?)?, json_text(score)?.into_bytes()]);
            }
            Kind::SortedSet
        }
        "stream" => {
            let mut entries = Vec::new();
            for (id, fields) in
                serde_json::from_str::<Vec<(String, Vec<&RawValue>)>>(&text).map_err(malformed)?
            {
                entries.push((
                    EntryId::parse(id.as_bytes(), 0).ok_or("invalid stream ID")?,
                    all(fields)?,
                ));
            }
            return Ok(Decoded::stream(&entries)?);
        }
        _ => {
            return Err(format!(
                "type {kind:?} is not string, list, set, zset, hash, stream, json or bloom"
            ));
        }
    };
    Ok(Decoded::from_elements(kind, &elements)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::rdb::Value;

    fn strings(format: Format, text: &[u8]) -> Result<Vec<String>, TextError> {
        let mut found = Vec::new();
        read(
            Layout::Keys(format, CsvOptions::default()),
            text,
            &mut |entry| {
                match entry.value {
                    Value::String(value) => found.push(format!(
                        "{}={}",
                        entry.key.escape_ascii(),
                        value.escape_ascii()
                    )),
                    Value::Json(document) => found.push(document.root().to_json()),
                    _ => {}
                }
                Ok(true)
            },
        )?;
        Ok(found)
    }

    #[test]
    fn spreadsheet_dialects_give_the_same_keys() {
        for text in [
            "key,value,expires_at_ms\na,\"1,5\",1900000000000.0\nb,007,",
            "key,value\na,\"1,5\"\nb,007",
            "\u{feff}My keys;;\r\n\r\nKey;Value;\r\na;1,5;\r\n;;\r\nb;007;\r\n",
            "\"value\"\t\"key\"\r1,5\ta\r007\tb\r",
        ] {
            assert_eq!(
                strings(Format::Csv, text.as_bytes()).unwrap(),
                ["a=1,5", "b=007"],
                "{text}"
            );
        }
    }

    #[test]
    fn ambiguous_input_names_the_line_and_cause() {
        for (text, message) in [
            ("a,b\n", "no header row"),
            ("title\nkey,value\n\na,1,5\n", "line 4: more cells"),
            ("key,value\r\na,1\r\nb\r\n", "line 3: the value is missing"),
            ("key,value\na,\"1\nb,2\n", "line 2: a quote"),
            ("key,value,ttl\na,1,5\n", "line 2: unknown column \"ttl\""),
            (
                "key,value,expires_at_ms\na,1,1.9E+12\n",
                "line 2: expires_at_ms",
            ),
        ] {
            let error = strings(Format::Csv, text.as_bytes())
                .unwrap_err()
                .to_string();
            assert!(error.starts_with(message), "{text}: {error}");
        }
    }

    /// The number of hashes of a table with the column `id`.
    fn table_len(text: &str, options: CsvOptions) -> Result<usize, String> {
        let template = KeyTemplate::parse("{id}").unwrap();
        let mut len = 0;
        let layout = Layout::Table(&template, options);
        let whole = read(layout, text.as_bytes(), &mut |_| {
            len += 1;
            Ok(true)
        });
        whole.map(|_| len).map_err(|error| error.to_string())
    }

    #[test]
    fn a_title_is_skipped() {
        for title in [
            "Keys\n",
            "# exported on Monday\n\n",
            "\"Dune\" and others\n",
            "\"Keys, all of them\"\n",
            "My keys,\n",
            "Keys,\n,\n",
            "sep=,\n",
            "ID\n",
        ] {
            let keys = strings(Format::Csv, format!("{title}key,value\na,1\n").as_bytes());
            assert_eq!(keys.unwrap(), ["a=1"], "{title}");
            let table = format!("{title}id,name\n1,Ada\n");
            assert_eq!(table_len(&table, CsvOptions::default()), Ok(1), "{title}");
        }
        let text = b"Keys, all of them\ndb,key,value\n0,a,1\n";
        assert_eq!(strings(Format::Csv, text).unwrap(), ["a=1"]);
    }

    #[test]
    fn a_possible_record_above_the_header_needs_a_flag() {
        for (text, line, header_line) in [
            ("0,Al\nid,name\n1,Ada\n", 1, 2),
            ("Title\r\n0,Al\r\n\r\nid,name\r\n1,Ada\r\n", 2, 4),
            ("0,\n\nid,name\n1,Ada\n", 1, 3),
            ("0,Al\nname,zip,id\nAda,,1\n", 1, 2),
            ("0,\"A\nl\"\nid,name\n1,Ada\n", 1, 3),
            ("0\nid\n1\n", 1, 2),
            ("New York,\nid,name\nSan Jose,Ada\n", 1, 2),
            ("Sales, March\nid,name\n1,Ada\n", 1, 2),
        ] {
            let error = table_len(text, CsvOptions::default()).unwrap_err();
            assert!(
                error.starts_with(&format!("line {line} could be")),
                "{error}"
            );
            assert!(
                error.contains(&format!("--header-line {header_line} ")),
                "{error}"
            );
            let at = |line| CsvOptions {
                header_line: std::num::NonZeroU64::new(line),
                no_quotes: false,
            };
            assert_eq!(table_len(text, at(header_line)), Ok(1), "{text}");
            assert!(
                table_len(text, at(1))
                    .unwrap_err()
                    .contains("does not have")
            );
        }
    }

    #[test]
    fn records_in_any_order_are_all_read_or_refused() {
        let lines = [
            "key,value",
            "a,1",
            "b,",
            "c d,2",
            "\"e\",\"3\n4\"",
            "\" \",\" \"",
            "",
        ];
        let mut accepted = 0;
        for seed in 0..2000u64 {
            let mut lines = lines;
            lines.sort_by_key(|line| super::super::verify::hash((seed, line)));
            if let Ok(keys) = strings(Format::Csv, lines.join("\n").as_bytes()) {
                assert_eq!(keys.len(), 5, "{lines:?}");
                accepted += 1;
            }
        }
        assert!((1..2000).contains(&accepted));
    }

    #[test]
    fn null_in_a_collection_is_rejected() {
        for (kind, value) in [
            ("hash", r#"{"f":null}"#),
            ("list", "[null]"),
            ("set", "[null]"),
            ("zset", "[[null,1]]"),
            ("stream", r#"[["1-1",["f",null]]]"#),
        ] {
            let line = format!(r#"{{"key":"k","type":"{kind}","value":{value}}}"#);
            let error = strings(Format::Jsonl, line.as_bytes())
                .unwrap_err()
                .to_string();
            assert!(
                error.starts_with("line 1: a collection cannot hold null"),
                "{error}"
            );
            assert!(strings(Format::Jsonl, line.replace("null", "\"null\"").as_bytes()).is_ok());
        }
    }

    #[test]
    fn documents_are_read_as_written() {
        for document in [
            "null",
            r#""null""#,
            r#""{}""#,
            "1.10",
            r#"{"a":[null,12345678901234567890123]}"#,
        ] {
            let line = format!(r#"{{"value": {document} ,"key":"k","type":"json"}}"#);
            assert_eq!(strings(Format::Jsonl, line.as_bytes()).unwrap(), [document]);
            let rows = format!(
                "key,value,type\nk,\"{}\",ReJSON-RL",
                document.replace('"', "\"\"")
            );
            assert_eq!(strings(Format::Csv, rows.as_bytes()).unwrap(), [document]);
        }
        let error = strings(Format::Csv, b"key,value,type\nk,[1 2],json")
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "line 2: invalid JSON: expected `,` or `]` at line 1 column 4 of the value"
        );
    }

    #[test]
    fn mutated_input_is_read_or_rejected() {
        for (format, sample) in [
            (
                Format::Csv,
                "key,value,type\nz,\"[[\"\"a\"\",1]]\",zset\nk,v,\n",
            ),
            (
                Format::Jsonl,
                r#"{"key":"s","value":[["1-1",["f","v"]]],"type":"stream"}"#,
            ),
        ] {
            let accepted = (0..3000u64).filter(|seed| {
                let mut text = sample.as_bytes().to_vec();
                for round in 0..=seed % 3 {
                    let random = super::super::verify::hash((seed, round)) as usize;
                    text[random % sample.len()] = b"\",;\n\r[]{}0-\\\xff a\0"[random >> 60];
                }
                strings(format, &text).is_ok()
            });
            assert!((1..3000).contains(&accepted.count()));
        }
    }
}
