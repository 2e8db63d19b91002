//! Writers for RDB, JSON Lines and CSV, and a read-back check for each.
//!
//! A record is base64-encoded as a whole if any part is binary or, in CSV, could run as a
//! spreadsheet formula.

use crate::ToolError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use shards::Kind;
use shards::rdb::Value;
use shards::rdb::{Dialect, Item, Reader, Writer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 1024 * 1024;
const CSV_HEAD: &str = "db,key,value,expires_at_ms,encoding,type";

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A snapshot that Redis and Valkey can load.
    Rdb,
    /// One JSON object per line.
    Jsonl,
    /// RFC 4180 CSV with a header row.
    Csv,
}

/// One exported key.
#[derive(Serialize)]
struct Record<'a> {
    db: u32,
    key: Cow<'a, str>,
    value: Shown<'a>,
    /// Unix time in milliseconds.
    expires_at_ms: Option<u64>,
    /// The encoding of the key and of every element of the value.
    encoding: Encoding,
    #[serde(rename = "type")]
    kind: &'static str,
    /// The base64 `DUMP` payload, for values with state that `value` cannot express.
    #[serde(skip_serializing_if = "Option::is_none")]
    dump: Option<String>,
}

/// The part of a record that the read-back check uses.
#[derive(Deserialize)]
struct Counted {
    db: u32,
}

/// How bytes are written as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    /// Unencoded.
    Text,
    Base64,
}

impl Encoding {
    fn of(key: &[u8], value: &Value<'_>) -> Encoding {
        let is_text = |bytes: &[u8]| text(bytes).is_some();
        let all = is_text(key)
            && match value {
                Value::String(value) => is_text(value),
                Value::Item(item) => is_text(item.text),
                Value::Collection(value) if value.kind() == Kind::SortedSet => {
                    value.scored().all(|(member, _)| is_text(member))
                }
                Value::Collection(value) if value.kind() == Kind::Stream => {
                    let mut all = true;
                    value.visit_entries(&mut |_, fields| {
                        fields.for_each(|(name, value)| all &= is_text(name) && is_text(value))
                    });
                    all
                }
                Value::Collection(value) => value.elements().all(is_text),
                Value::Json(_) | Value::Bloom(_) | Value::Other(_) => true,
            };
        if all {
            Encoding::Text
        } else {
            Encoding::Base64
        }
    }

    fn put<'a>(self, bytes: &'a [u8]) -> Cow<'a, str> {
        match (self, text(bytes)) {
            (Encoding::Text, Some(text)) => text.into(),
            _ => STANDARD.encode(bytes).into(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Encoding::Text => "text",
            Encoding::Base64 => "base64",
        }
    }
}

/// A value as JSON. Lists and sets are arrays, hashes are objects, sorted sets are
/// `[member, score]` pairs (with `"inf"` and `"-inf"` as strings), and streams are
/// `[id, [field, value, ...]]` pairs. A document is itself, or a string if it is base64-encoded.
/// A Bloom filter is its `DUMP` payload in base64.
struct Shown<'a> {
    value: &'a Value<'a>,
    encoding: Encoding,
}

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoding = self.encoding;
        match self.value {
            Value::String(value) => serializer.serialize_str(&encoding.put(value)),
            Value::Item(item) => serializer.serialize_str(&encoding.put(item.text)),
            Value::Collection(value) => match value.kind() {
                Kind::Hash => serializer.collect_map(
                    value
                        .pairs()
                        .map(|(field, value)| (encoding.put(field), encoding.put(value))),
                ),
                Kind::SortedSet => serializer.collect_seq(
                    value
                        .scored()
                        .map(|(member, score)| (encoding.put(member), Score(score))),
                ),
                Kind::Stream => {
                    let mut entries = Vec::new();
                    value.visit_entries(&mut |id, fields| {
                        let words = fields.flat_map(|(name, value)| {
                            [
                                encoding.put(name).into_owned(),
                                encoding.put(value).into_owned(),
                            ]
                        });
                        entries.push((
                            String::from_utf8_lossy(id.text().as_bytes()).into_owned(),
                            words.collect::<Vec<_>>(),
                        ));
                    });
                    serializer.collect_seq(entries)
                }
                Kind::String | Kind::Json | Kind::Bloom => unreachable!("not a collection"),
                Kind::List | Kind::Set => {
                    serializer.collect_seq(value.elements().map(|element| encoding.put(element)))
                }
            },
            Value::Json(document) => match encoding {
                Encoding::Text => RawValue::from_string(document.root().to_json())
                    .map_err(serde::ser::Error::custom)?
                    .serialize(serializer),
                Encoding::Base64 => {
                    serializer.serialize_str(&STANDARD.encode(document.root().to_json()))
                }
            },
            Value::Bloom(filter) => serializer.serialize_str(&STANDARD.encode(filter.dump())),
            Value::Other(_) => serializer.serialize_none(),
        }
    }
}

struct Score(f64);

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            f64::INFINITY => serializer.serialize_str("inf"),
            f64::NEG_INFINITY => serializer.serialize_str("-inf"),
            score => serializer.serialize_f64(score),
        }
    }
}

/// The `type` field of a record.
pub(super) fn type_name(value: &Value<'_>) -> &'static str {
    match value {
        Value::String(_) | Value::Item(_) => "string",
        Value::Collection(value) => value.kind().name(),
        Value::Json(_) => "json",
        Value::Bloom(_) => "bloom",
        Value::Other(kind) => kind.name(),
    }
}

impl<'a> Record<'a> {
    fn of(db: u32, key: &'a [u8], value: &'a Value<'a>, expires_at_ms: Option<u64>) -> Record<'a> {
        let encoding = Encoding::of(key, value);
        let dump = match value {
            Value::Collection(value) if value.has_metadata() => {
                let mut payload = Vec::new();
                value.encode(&mut payload);
                Some(STANDARD.encode(payload))
            }
            Value::Item(item) if !item.attributes().is_empty() => {
                let mut payload = Vec::new();
                item.encode(&mut payload);
                Some(STANDARD.encode(payload))
            }
            _ => None,
        };
        Record {
            dump,
            db,
            key: encoding.put(key),
            value: Shown { value, encoding },
            expires_at_ms,
            encoding,
            kind: type_name(value),
        }
    }

    /// The key and value cells. A collection is one cell of JSON.
    fn cells(&self, key: &[u8]) -> io::Result<[String; 2]> {
        let value = match self.value.value {
            Value::String(value) => self.encoding.put(value).into_owned(),
            Value::Item(item) => self.encoding.put(item.text).into_owned(),
            Value::Json(document) if self.encoding == Encoding::Base64 => {
                STANDARD.encode(document.root().to_json())
            }
            Value::Bloom(filter) => STANDARD.encode(filter.dump()),
            _ => serde_json::to_string(&self.value)?,
        };
        Ok([self.encoding.put(key).into_owned(), value])
    }

    fn put_csv(
        mut self,
        key: &[u8],
        dump_column: bool,
        out: &mut csv::Writer<impl Write>,
    ) -> io::Result<()> {
        let mut cells = self.cells(key)?;
        if cells.iter().any(|cell| is_formula(cell)) {
            self.encoding = Encoding::Base64;
            self.value.encoding = Encoding::Base64;
            // Base64 itself starts with a plus sign when the first byte is 0xF8 to 0xFB.
            cells = self.cells(key)?.map(|cell| {
                if cell.starts_with('+') {
                    format!("'{cell}")
                } else {
                    cell
                }
            });
        }
        let db = self.db.to_string();
        let expiry = self
            .expires_at_ms
            .map_or(String::new(), |at_ms| at_ms.to_string());
        let row = [
            &*db,
            &cells[0],
            &cells[1],
            &expiry,
            self.encoding.name(),
            self.kind,
        ];
        Ok(out.write_record(
            row.into_iter()
                .chain(dump_column.then(|| self.dump.as_deref().unwrap_or_default())),
        )?)
    }
}

/// Whether a spreadsheet could evaluate the cell, even one that splits rows at semicolons or tabs.
/// A negative number is no formula.
fn is_formula(cell: &str) -> bool {
    let is_number = cell.strip_prefix('-').is_some_and(|rest| {
        rest.bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
            && rest.parse::<f64>().is_ok()
    });
    let starts_formula = |part: &str| {
        part.trim_start()
            .trim_start_matches('"')
            .starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    };
    !is_number
        && (cell.starts_with(['\t', '\r', '\n'])
            || cell.split([';', '\t', '\r', '\n']).any(starts_formula))
}

fn csv_writer<W: Write>(output: W) -> csv::Writer<W> {
    csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .buffer_capacity(BUFFER_BYTES)
        .from_writer(output)
}

/// Whether two values have the same JSON form.
pub(crate) fn same_elements(a: &Value<'_>, b: &Value<'_>) -> bool {
    let json = |value: &Value<'_>| {
        serde_json::to_value(Shown {
            value,
            encoding: Encoding::Base64,
        })
        .ok()
    };
    json(a) == json(b)
}

/// The bytes as UTF-8 text, unless they contain control characters other than CR, LF and tab.
fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| {
        !text
            .chars()
            .any(|char| char.is_control() && !"\r\n\t".contains(char))
    })
}

/// A file being written.
pub(crate) enum Sink {
    Rdb(Writer<File>),
    Jsonl(BufWriter<File>),
    /// The flag adds the `dump` column.
    Csv(Box<csv::Writer<File>>, bool),
}

impl Sink {
    pub(crate) fn begin(
        format: Format,
        dialect: Dialect,
        dump_column: bool,
        output: File,
    ) -> io::Result<Sink> {
        Ok(match format {
            Format::Rdb => {
                let mut writer = Writer::begin_for(dialect, output);
                writer.about("corewheel-ver", env!("CARGO_PKG_VERSION"))?;
                Sink::Rdb(writer)
            }
            Format::Jsonl => Sink::Jsonl(BufWriter::with_capacity(BUFFER_BYTES, output)),
            Format::Csv => {
                let mut output = csv_writer(output);
                output.write_record(CSV_HEAD.split(',').chain(dump_column.then_some("dump")))?;
                Sink::Csv(Box::new(output), dump_column)
            }
        })
    }

    /// Writes a function library. JSON Lines and CSV omit libraries.
    pub(crate) fn library(&mut self, code: &[u8]) -> io::Result<()> {
        match self {
            Sink::Rdb(writer) => writer.library(code),
            Sink::Jsonl(_) | Sink::Csv(..) => Ok(()),
        }
    }

    /// Writes a command that defines a search index. Only RDB has a place for it.
    pub(crate) fn search_command(&mut self, db: u32, command: &[Vec<u8>]) -> io::Result<()> {
        let Sink::Rdb(writer) = self else {
            return Ok(());
        };
        let db = db.to_string();
        let mut words = vec![db.as_bytes()];
        words.extend(command.iter().map(Vec::as_slice));
        let mut encoded = Vec::new();
        wire::put_request(&mut encoded, &words);
        writer.about(crate::search_indexes::RDB_FIELD, &STANDARD.encode(encoded))
    }

    /// Selects the database of the next values. It has approximately `keys` keys in all.
    pub(crate) fn database(&mut self, db: u32, keys: u64) -> io::Result<()> {
        match self {
            Sink::Rdb(writer) => writer.database(db, keys, 0),
            Sink::Jsonl(_) | Sink::Csv(..) => Ok(()),
        }
    }

    /// Sets the eviction state of the next value. Only RDB has a place for it.
    pub(crate) fn set_usage(&mut self, usage: shards::rdb::KeyUsage) {
        if let Sink::Rdb(writer) = self {
            writer.set_usage(usage);
        }
    }

    pub(crate) fn value(
        &mut self,
        db: u32,
        key: &[u8],
        value: &Value<'_>,
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        match self {
            Sink::Rdb(writer) => match value {
                Value::String(value) => writer.string(key, value, expires_at_ms),
                Value::Item(item) => writer.item(key, *item, expires_at_ms),
                Value::Collection(value) => writer.collection(key, value, expires_at_ms),
                Value::Json(document) => document.write_rdb(writer, key, expires_at_ms),
                Value::Bloom(filter) => filter.write_rdb(writer, key, expires_at_ms),
                Value::Other(_) => Ok(()),
            },
            Sink::Jsonl(output) => {
                serde_json::to_writer(&mut *output, &Record::of(db, key, value, expires_at_ms))?;
                output.write_all(b"\n")
            }
            Sink::Csv(output, dump_column) => {
                Record::of(db, key, value, expires_at_ms).put_csv(key, *dump_column, output)
            }
        }
    }

    /// Finishes the file and flushes all buffers.
    pub(crate) fn end(self) -> io::Result<File> {
        match self {
            Sink::Rdb(writer) => writer.end(),
            Sink::Csv(output, _) => output.into_inner().map_err(csv::IntoInnerError::into_error),
            Sink::Jsonl(output) => output.into_inner().map_err(io::IntoInnerError::into_error),
        }
    }
}

/// Reads a written file back and counts the keys in each database.
pub(crate) fn count_again(format: Format, path: &Path) -> Result<BTreeMap<u32, u64>, ToolError> {
    let failed = |error: &dyn std::fmt::Display| {
        ToolError::new(format!("cannot read {} again: {error}", path.display()))
    };
    let input = BufReader::with_capacity(
        BUFFER_BYTES,
        File::open(path).map_err(|error| failed(&error))?,
    );
    let mut counts = BTreeMap::new();
    match format {
        Format::Rdb => {
            let mut reader = Reader::begin(input).map_err(|error| failed(&error))?;
            loop {
                match reader.next().map_err(|error| failed(&error))? {
                    Item::Key(entry) => *counts.entry(entry.db).or_default() += 1,
                    Item::End => break,
                    _ => {}
                }
            }
        }
        Format::Jsonl => {
            for line in input.lines() {
                let line = line.map_err(|error| failed(&error))?;
                let record: Counted =
                    serde_json::from_str(&line).map_err(|error| failed(&error))?;
                *counts.entry(record.db).or_default() += 1;
            }
        }
        Format::Csv => count_csv(input, &mut counts).map_err(|error| failed(&error))?,
    }
    Ok(counts)
}

fn count_csv(input: impl BufRead, counts: &mut BTreeMap<u32, u64>) -> csv::Result<()> {
    for record in csv::Reader::from_reader(input).deserialize::<Counted>() {
        *counts.entry(record?.db).or_default() += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_text_and_binary_records() {
        let json = |key: &[u8], value: &[u8], at| {
            serde_json::to_string(&Record::of(3, key, &Value::String(value), at)).unwrap()
        };
        assert_eq!(
            json(b"k", "a\"\u{e9}\n".as_bytes(), None),
            "{\"db\":3,\"key\":\"k\",\"value\":\"a\\\"\u{e9}\\n\",\"expires_at_ms\":null,\
             \"encoding\":\"text\",\"type\":\"string\"}"
        );
        assert_eq!(
            json(b"k", b"\xff", Some(5)),
            r#"{"db":3,"key":"aw==","value":"/w==","expires_at_ms":5,"encoding":"base64","type":"string"}"#
        );
        assert_eq!(
            json(b"k\0", b"", None),
            r#"{"db":3,"key":"awA=","value":"","expires_at_ms":null,"encoding":"base64","type":"string"}"#
        );
        let csv = |key: &[u8], value: &[u8], at| csv_of(key, &Value::String(value), at);
        assert_eq!(
            csv(b"k", b"=1+1", None),
            "3,aw==,PTErMQ==,,base64,string\r\n"
        );
        assert_eq!(csv(b"k", b"\xf8", None), "3,aw==,'+A==,,base64,string\r\n");
        assert_eq!(csv(b"k", b"-1.5", None), "3,k,-1.5,,text,string\r\n");
        assert_eq!(csv(b"k", b"v", None), "3,k,v,,text,string\r\n");
        assert_eq!(
            csv(b"a,b", b"say \"hi\"\r\nyou", Some(7)),
            "3,\"a,b\",\"say \"\"hi\"\"\r\nyou\",7,text,string\r\n"
        );
        assert_eq!(csv(b"\x01", b"v", None), "3,AQ==,dg==,,base64,string\r\n");
    }

    fn csv_of(key: &[u8], value: &Value<'_>, at: Option<u64>) -> String {
        let mut out = csv_writer(Vec::new());
        Record::of(3, key, value, at)
            .put_csv(key, false, &mut out)
            .unwrap();
        String::from_utf8(out.into_inner().unwrap()).unwrap()
    }

    #[test]
    fn records_of_collections() {
        let stream = [
            &b"\x13\x01\x10\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01"[..],
            b"\x1d\x1d\0\0\0\x0a\0",
            b"\x01\x01\0\x01\x01\x01\x81f\x02\0\x01",
            b"\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff",
            b"\x01\x05\x01\x05\x01\0\0\x01\0",
        ]
        .concat();
        let cases: [(&[u8], &str, &str); 6] = [
            (&stream, r#"[["5-1",["f","v"]]]"#, "text,stream"),
            (b"\x01\x02\x01a\xc0\x05", r#"["a","5"]"#, "text,list"),
            (b"\x02\x01\x01\xff", r#"["/w=="]"#, "base64,set"),
            (
                b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff",
                r#"[["c","-inf"],["a",1.5],["b","inf"]]"#,
                "text,zset",
            ),
            (
                b"\x04\x02\x01f\x01v\x01g\x00",
                r#"{"f":"v","g":""}"#,
                "text,hash",
            ),
            (
                b"\x04\x01\x01f\x01\x00",
                r#"{"Zg==":"AA=="}"#,
                "base64,hash",
            ),
        ];
        for (body, value, rest) in cases {
            let mut payload = [body, &9u16.to_le_bytes()].concat();
            payload.extend_from_slice(&shards::rdb::crc64(&payload).to_le_bytes());
            let decoded = shards::rdb::decode(&payload).unwrap();
            let (encoding, kind) = rest.split_once(',').unwrap();
            let key = if encoding == "text" { "k" } else { "aw==" };
            assert_eq!(
                serde_json::to_string(&Record::of(3, b"k", &decoded.value(), None)).unwrap(),
                format!(
                    r#"{{"db":3,"key":"{key}","value":{value},"expires_at_ms":null,"encoding":"{encoding}","type":"{kind}"}}"#
                )
            );
            assert_eq!(
                csv_of(b"k", &decoded.value(), None),
                format!("3,{key},\"{}\",,{rest}\r\n", value.replace('"', "\"\""))
            );
        }
    }

    #[test]
    fn csv_count_handles_quotes_and_newlines() {
        let mut text = format!("{CSV_HEAD}\r\n").into_bytes();
        for (db, key) in [(0, "a"), (1, "a\nb"), (1, "\"\r\n\""), (1, ",")] {
            Record::of(db, key.as_bytes(), &Value::String(b"v"), None)
                .put_csv(key.as_bytes(), false, &mut csv_writer(&mut text))
                .unwrap();
        }
        let mut counts = BTreeMap::new();
        count_csv(&text[..], &mut counts).unwrap();
        assert_eq!(counts, BTreeMap::from([(0, 1), (1, 3)]));
        assert!(count_csv(&b"head\r\n0,\"cut"[..], &mut counts).is_err());
    }
}
