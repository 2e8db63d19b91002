//! The stored format of a database.
//!
//! Every key starts with a 4-byte big-endian storage identifier, which is never reused. Identifier
//! 0 is the catalog, 1 holds recent notifications, 2 the log of catalog changes, and 4 the stores
//! of partition bounds. A partition's identifiers name its [store](sql_storage::Place), where its
//! catalog key is mirrored with an empty value.
//!
//! The key after the identifier → its value:
//!
//! - Catalog: record kind, OID → JSON
//! - Catalog log: nothing; entry number → The last entry's number; the kinds and OIDs of the
//!   changed records, as JSON
//! - Bounds: 16 bytes of the SHA-256 of their JSON, innermost first → The first identifier of their
//!   store, as JSON
//! - Row: primary key, or a generated row number → The column values; columns added later are
//!   absent, and read as their [`missing_value`]. A row with [`large`] values starts with 0xFF
//! - Chunk of a large value: 0xFF, the value's ID, a number → A part of the value
//! - Unique index entry without NULLs: indexed values → The row's key without its identifier
//! - Other index entry: indexed values, row's key → The same
//! - In either, an indexed text with a language's collation is its sort key
//! - Either entry, with `INCLUDE` → 0xFF, the length of that key in 2 bytes, the key, and the row
//!   with NULL for other columns
//! - Entry of another method than B-tree: key part, [term](sql_types::index), row's key → The row's
//!   key without its identifier
//! - The same in an index that numbers its rows: key part, term, row's number → That number. Its
//!   other entries are described in `evaluation/row_numbers.rs`

pub(crate) mod large;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sql_planner::metadata::{Column, Oid, Table};
use sql_storage::KeyRange;
use sql_types::{Datum, Error, Result, codec};

use super::Row;

/// The format of the catalog records and of the key and row encodings. Each format only adds to the
/// previous ones, which `docs/internals/sql.md` lists. A database is in the highest format that has
/// a [record](format_key), and DDL and the first writer of a [`large`] value record this one.
pub(crate) const LATEST_FORMAT: u32 = 7;
/// Every database with a catalog has the record of this format.
pub(crate) const FIRST_FORMAT: u32 = 1;

pub(crate) const CATALOG: u32 = 0;
pub(crate) const NOTIFICATIONS: u32 = 1;
pub(crate) const CATALOG_LOG: u32 = 2;
/// The state of continuous views.
pub(crate) const CONTINUOUS: u32 = 3;
pub(crate) const PLACEMENT: u32 = 4;
/// In the list of databases.
pub(crate) const LOCALES: u32 = 6;
pub(crate) const PREFIX_BYTES: usize = 4;
/// Starts the value of an index entry that has columns. No encoded key starts with it.
const COVERING: u8 = 0xFF;
const COVERED_BYTES_MAX: usize = 2048;

/// The kinds of catalog record, in key order.
pub(crate) mod record {
    /// The number of a format that the database uses. All DDL locks the first format's key.
    pub(crate) const FORMAT: u8 = 0;
    pub(crate) const SCHEMA: u8 = 1;
    /// A relation. Its key is also the table lock. A schema is locked under this kind too.
    pub(crate) const TABLE: u8 = 2;
    /// Separate from the table's record, so that `ANALYZE` does not conflict with writers.
    pub(crate) const STATISTICS: u8 = 3;
    /// Any other object. It is locked under `TABLE`.
    pub(crate) const OBJECT: u8 = 4;
    /// Never stored. In the list of databases, each process that has sessions in one locks its key.
    pub(crate) const SESSIONS: u8 = 0xfc;
    /// Never stored. A session locks the key of its temporary schema for as long as it lives.
    pub(crate) const TEMPORARY: u8 = 0xfd;
    /// Never stored.
    pub(crate) const ADVISORY_LOCK: u8 = 0xfe;
    /// Never stored. Its keys lock the names of new objects.
    pub(crate) const NAME: u8 = 0xff;
}

pub(crate) fn catalog_key(kind: u8, oid: Oid) -> Bytes {
    [&CATALOG.to_be_bytes()[..], &[kind], &oid.to_be_bytes()]
        .concat()
        .into()
}

/// The key of the record that holds the number of a format.
pub(crate) fn format_key(format: u32) -> Bytes {
    catalog_key(record::FORMAT, format - FIRST_FORMAT)
}

/// The name of a relation or index, or with an empty `schema`, of a schema.
pub(crate) fn name_key(schema: &str, name: &str) -> Bytes {
    [
        &CATALOG.to_be_bytes()[..],
        &[record::NAME],
        schema.as_bytes(),
        &[0],
        name.as_bytes(),
    ]
    .concat()
    .into()
}

pub(crate) fn split_catalog_key(key: &[u8]) -> Option<(u8, Oid)> {
    let (kind, oid) = key.get(PREFIX_BYTES..)?.split_first()?;
    Some((*kind, Oid::from_be_bytes(oid.try_into().ok()?)))
}

pub(crate) fn encode_record(record: &impl Serialize) -> Result<Bytes> {
    serde_json::to_vec(record)
        .map(Bytes::from)
        .map_err(|error| Error::internal(error.to_string()))
}

pub(crate) fn decode_record<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| error!(DATA_CORRUPTED, "invalid catalog record: {error}"))
}

/// The rows, entries or records with an identifier, without the chunks of large values.
pub(crate) fn range(storage: u32) -> KeyRange {
    let [a, b, c, d] = storage.to_be_bytes();
    KeyRange {
        start: Bytes::copy_from_slice(&[a, b, c, d]),
        end: Bytes::copy_from_slice(&[a, b, c, d, large::CHUNKS]),
    }
}

/// Every key with an identifier, for creating, copying and dropping a table.
pub(crate) fn whole_range(storage: u32) -> KeyRange {
    KeyRange::prefix(&storage.to_be_bytes())
}

pub(crate) fn key<'a>(storage: u32, values: impl IntoIterator<Item = &'a Datum>) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.extend_from_slice(&storage.to_be_bytes());
    values
        .into_iter()
        .for_each(|value| push_key(&mut key, value));
    key
}

pub(crate) fn push_key(key: &mut Vec<u8>, value: &Datum) {
    codec::encode_key(value, false, false, key);
}

/// The key of the row that an index entry's value points to.
pub(crate) fn referenced_key(table: &Table, entry: &[u8]) -> Bytes {
    [&table.storage.to_be_bytes(), split_entry(entry).0]
        .concat()
        .into()
}

/// The row encoding of the columns in an index entry's value. It is empty if the entry has none.
pub(crate) fn covered_columns(entry: &[u8]) -> &[u8] {
    split_entry(entry).1
}

fn split_entry(entry: &[u8]) -> (&[u8], &[u8]) {
    match entry {
        [COVERING, high, low, rest @ ..] => {
            rest.split_at(rest.len().min(u16::from_be_bytes([*high, *low]).into()))
        }
        key => (key, &[]),
    }
}

/// The value of an index entry that has these first columns of a row, unless they are too large.
pub(crate) fn covering_entry(table: &Table, row_key: &[u8], columns: &[Datum]) -> Option<Bytes> {
    let key = &row_key[PREFIX_BYTES..];
    let columns = encode_row(table, columns, &mut Vec::new());
    let length = u16::try_from(key.len())
        .ok()
        .filter(|_| columns.len() <= COVERED_BYTES_MAX)?;
    Some(
        [&[COVERING][..], &length.to_be_bytes(), key, &columns]
            .concat()
            .into(),
    )
}

/// The storage key in a row's pseudo-column.
pub(crate) fn row_key(table: &Table, row: &[Datum]) -> Result<Bytes> {
    match row.get(table.key_position()) {
        Some(Datum::Bytea(key)) => Ok(Bytes::copy_from_slice(key)),
        _ => Err(Error::internal("the row was read without its key")),
    }
}

pub(crate) fn encode_row(table: &Table, row: &[Datum], buffer: &mut Vec<u8>) -> Bytes {
    write_row(table, row, buffer);
    Bytes::copy_from_slice(buffer)
}

/// Replaces the contents of `buffer` with the plain form of a row.
pub(crate) fn write_row(table: &Table, row: &[Datum], buffer: &mut Vec<u8>) {
    buffer.clear();
    for (column, value) in table.columns.iter().zip(row) {
        put_value(column, value, buffer);
    }
}

#[inline]
pub(crate) fn put_value(column: &Column, value: &Datum, out: &mut Vec<u8>) {
    match column.ty.user_type() {
        _ if column.dropped => codec::encode_value(&Datum::Null, out),
        Some(_) => codec::encode_value(&column.ty.to_stored(value), out),
        None => codec::encode_value(value, out),
    }
}

/// The value of a column in the rows that were stored before it was added.
pub(crate) fn missing_value(table: &Table, position: usize) -> Datum {
    table.columns[position]
        .missing_value()
        .unwrap_or(Datum::Null)
}

/// Overwrites the columns at some ascending positions of a row, from a plain stored row.
pub(crate) fn decode_columns(
    table: &Table,
    mut value: &[u8],
    positions: &[usize],
    row: &mut [Datum],
) -> Result<()> {
    let mut next = 0;
    for &position in positions {
        while next < position && !value.is_empty() {
            codec::skip_value(&mut value)?;
            next += 1;
        }
        next += 1;
        row[position] = match table.columns[position].ty {
            _ if value.is_empty() => missing_value(table, position),
            ty if ty.user_type().is_some() => ty.restore(&codec::decode_value(&mut value)?),
            _ => codec::decode_value(&mut value)?,
        };
    }
    Ok(())
}

/// Returns the table's columns followed by the key. Positions that are not `wanted` are NULL. A row
/// with [`large`] values must be expanded first.
pub(crate) fn decode_row(
    table: &Table,
    key: &[u8],
    mut value: &[u8],
    wanted: impl Fn(usize) -> bool,
) -> Result<Row> {
    let mut row = Vec::with_capacity(table.columns.len() + 1);
    while !value.is_empty() {
        let is_wanted = wanted(row.len());
        row.push(if is_wanted {
            codec::decode_value(&mut value)?
        } else {
            codec::skip_value(&mut value).map(|()| Datum::Null)?
        });
    }
    let stored = row.len();
    row.resize(table.columns.len(), Datum::Null);
    for (value, column) in row
        .iter_mut()
        .zip(&table.columns)
        .filter(|(_, column)| column.ty.user_type().is_some())
    {
        *value = column.ty.restore(value);
    }
    (stored..row.len())
        .filter(|position| wanted(*position))
        .for_each(|position| row[position] = missing_value(table, position));
    row.push(if wanted(row.len()) {
        Datum::Bytea(key.into())
    } else {
        Datum::Null
    });
    Ok(row)
}
