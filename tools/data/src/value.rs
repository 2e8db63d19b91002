//! The values that import and export handle. They extend those of `shards::rdb`, whose public enums
//! cannot grow, with JSON documents and Bloom filters.

use shards::bloom::OwnedFilter;
use shards::json::Document;
use shards::rdb::{self, Collection, OtherKind, Reader};
use std::io::BufRead;
use upstream::Storing;

/// A key and its value.
pub(crate) struct Entry<'a> {
    pub(crate) db: u32,
    pub(crate) key: &'a [u8],
    pub(crate) value: Value<'a>,
    /// Unix time in milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    String(&'a [u8]),
    Collection(Collection<'a>),
    Json(&'a Document),
    Bloom(&'a OwnedFilter),
    /// A value that is skipped.
    Other(OtherKind),
}

/// An owned [`Value`].
pub(crate) enum Decoded<'a> {
    Basic(rdb::Decoded<'a>),
    Json(Document),
    Bloom(OwnedFilter),
}

impl<'a> Decoded<'a> {
    /// Decodes a `DUMP` payload. `None` if it is corrupt or has an unsupported type.
    pub(crate) fn of(payload: &'a [u8]) -> Option<Decoded<'a>> {
        Document::from_dump(payload)
            .map(Decoded::Json)
            .or_else(|| OwnedFilter::from_dump(payload).map(Decoded::Bloom))
            .or_else(|| rdb::decode(payload).ok().map(Decoded::Basic))
    }

    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Decoded::Basic(value) => value.value().into(),
            Decoded::Json(document) => Value::Json(document),
            Decoded::Bloom(filter) => Value::Bloom(filter),
        }
    }
}

impl<'a> From<rdb::Value<'a>> for Value<'a> {
    fn from(value: rdb::Value<'a>) -> Value<'a> {
        match value {
            rdb::Value::String(text) => Value::String(text),
            rdb::Value::Collection(collection) => Value::Collection(collection),
            rdb::Value::Other(kind) => Value::Other(kind),
        }
    }
}

impl Value<'_> {
    /// Appends a request that stores the value. Appends nothing for a value that is skipped.
    pub(crate) fn put_store(self, out: &mut Vec<u8>, key: &[u8], storing: Storing) {
        match self {
            Value::String(text) => storing.put_value(out, key, &rdb::Value::String(text)),
            Value::Collection(collection) => {
                storing.put_value(out, key, &rdb::Value::Collection(collection))
            }
            Value::Json(document) => storing.put_payload(out, key, &document.dump()),
            Value::Bloom(filter) => storing.put_payload(out, key, &filter.dump()),
            Value::Other(_) => {}
        }
    }
}

impl<'a> From<rdb::Entry<'a>> for Entry<'a> {
    fn from(
        rdb::Entry {
            db,
            key,
            value,
            expires_at_ms,
        }: rdb::Entry<'a>,
    ) -> Entry<'a> {
        Entry {
            db,
            key,
            value: value.into(),
            expires_at_ms,
        }
    }
}

/// The key and the value that a reader has just returned as skipped, if it has an extension type.
pub(crate) fn extension_of<R: BufRead>(reader: &Reader<R>) -> Option<(&[u8], Decoded<'_>)> {
    let (key, payload) = reader.extension_value()?;
    Some((key, Decoded::of(payload)?))
}
