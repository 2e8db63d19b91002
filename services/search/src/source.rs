//! How an index reads the data that it is derived from.

use crate::Schema;
use crate::query::partial::check_size;
use crate::query::row::{Cell, EXACT_INTEGER_MAX, format_number};
use std::borrow::Cow;
use store::Result;

/// The documents of one database on one shard, at one time. Expired keys and fields are absent.
pub trait Source {
    /// The time in Unix milliseconds. It never decreases.
    fn now(&self) -> u64;
    /// The hash at `key`.
    fn hash(&self, key: &[u8]) -> Option<impl Hash>;
    /// Visits a few keys of a partition, starting at cursor zero. Returns the next cursor, or
    /// `None` at the end.
    fn scan(&self, partition: u8, cursor: u32, visit: &mut dyn FnMut(&[u8])) -> Option<u32>;
    /// The JSON document at `key`.
    fn json(&self, _key: &[u8]) -> Option<Box<dyn Json + '_>> {
        None
    }
    /// The work units that all [`Json::select`] calls have taken so far.
    fn path_units(&self) -> usize {
        0
    }
    /// The address of a hash field's value, if it has one. It is valid until the key is refreshed
    /// or the epoch changes.
    fn address(&self, _key: &[u8], _field: &[u8]) -> Option<u32> {
        None
    }
    /// The value at an address, given the lengths of the field's name and value.
    fn value_at(&self, _address: u32, _name_bytes: usize, _value_bytes: usize) -> Option<&[u8]> {
        None
    }
    /// Changes when the values of unchanged keys may have moved.
    fn address_epoch(&self) -> u32 {
        0
    }
}

/// The part of a [`Source`] that vectors are read through. By default, no value has an address.
pub(crate) trait Addresses {
    fn find(&self, _key: &[u8], _field: &[u8]) -> Option<u32> {
        None
    }
    fn read(&self, _address: u32, _name_bytes: usize, _value_bytes: usize) -> Option<&[u8]> {
        None
    }
    fn epoch(&self) -> u32 {
        0
    }
}

pub(crate) struct NoAddresses;

impl Addresses for NoAddresses {}

impl<S: Source> Addresses for S {
    fn find(&self, key: &[u8], field: &[u8]) -> Option<u32> {
        self.address(key, field)
    }

    fn read(&self, address: u32, name_bytes: usize, value_bytes: usize) -> Option<&[u8]> {
        self.value_at(address, name_bytes, value_bytes)
    }

    fn epoch(&self) -> u32 {
        self.address_epoch()
    }
}

/// A hash, read in place.
pub trait Hash {
    /// The key's partition.
    fn partition(&self) -> u8;
    /// When the whole hash expires.
    fn expires_at(&self) -> Option<u64>;
    /// A field's value and expiry time.
    fn field(&self, name: &[u8]) -> Option<(&[u8], Option<u64>)>;
    /// Visits names and values until `visit` returns false.
    fn each(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool);
}

/// Receives JSON values. An error ends the iteration.
pub type JsonVisitor<'a> = &'a mut dyn FnMut(&dyn JsonValue) -> Result<()>;

/// A JSON document, read in place.
pub trait Json {
    /// The key's partition.
    fn partition(&self) -> u8;
    /// When the key expires.
    fn expires_at(&self) -> Option<u64>;
    /// Visits the values that a JSONPath selects. Fails if the path is invalid or too costly.
    fn select(&self, path: &str, visit: JsonVisitor<'_>) -> Result<()>;
}

/// A part of a JSON document.
pub trait JsonValue {
    /// The type, with the content of a scalar.
    fn kind(&self) -> JsonKind<'_>;
    /// Visits the elements of an array.
    fn each(&self, visit: JsonVisitor<'_>) -> Result<()>;
    /// Appends the compact JSON text.
    fn write(&self, out: &mut Vec<u8>);
}

/// The type of a [`JsonValue`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum JsonKind<'a> {
    Null,
    Bool(bool),
    Number(f64),
    String(&'a [u8]),
    Array,
    Object,
}

/// The value at a key, if it has the index's type.
pub(crate) enum Stored<'a, H> {
    Hash(H),
    Json(Box<dyn Json + 'a>),
}

/// How a query returns what a JSONPath selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum JsonFormat {
    /// The first match. A string is unquoted, a boolean is 0 or 1, and anything else is JSON text.
    First,
    /// Like `First`, but a number compares as a number.
    FirstTyped,
    /// A JSON array of all matches.
    All,
}

pub(crate) fn load<'a>(
    source: &'a impl Source,
    schema: &Schema,
    key: &'a [u8],
) -> Option<Stored<'a, impl Hash>> {
    if schema.is_json {
        source.json(key).map(Stored::Json)
    } else {
        source.hash(key).map(Stored::Hash)
    }
}

impl<H: Hash> Stored<'_, H> {
    /// The value of a hash field or a JSONPath.
    pub(crate) fn value(
        &self,
        identifier: &str,
        format: JsonFormat,
    ) -> Result<Cell<Cow<'_, [u8]>>> {
        match self {
            Stored::Hash(hash) => Ok(hash
                .field(identifier.as_bytes())
                .map_or(Cell::Missing, |(value, _)| Cell::Bytes(value.into()))),
            Stored::Json(json) if format == JsonFormat::All => all_matches(&**json, identifier),
            Stored::Json(json) => {
                let mut first = None;
                json.select(identifier, &mut |value| {
                    first.get_or_insert_with(|| scalar(value, format));
                    Ok(())
                })?;
                Ok(first.unwrap_or(Cell::Missing))
            }
        }
    }
}

fn scalar(value: &dyn JsonValue, format: JsonFormat) -> Cell<Cow<'static, [u8]>> {
    let mut text = Vec::new();
    match value.kind() {
        JsonKind::Null => return Cell::Missing,
        JsonKind::Bool(flag) => return Cell::flag(flag),
        JsonKind::Number(number) if format == JsonFormat::FirstTyped => {
            if number.abs() < EXACT_INTEGER_MAX {
                text = format_number(number).into()
            } else {
                value.write(&mut text)
            }
            return Cell::Digits(text.into());
        }
        JsonKind::String(string) => text.extend_from_slice(string),
        _ => value.write(&mut text),
    }
    Cell::Bytes(text.into())
}

fn all_matches(json: &dyn Json, path: &str) -> Result<Cell<Cow<'static, [u8]>>> {
    let mut text = Vec::new();
    json.select(path, &mut |value| {
        text.push(if text.is_empty() { b'[' } else { b',' });
        value.write(&mut text);
        check_size(text.len())
    })?;
    text.push(b']');
    Ok(if text.len() == 1 {
        Cell::Missing
    } else {
        Cell::Bytes(text.into())
    })
}
