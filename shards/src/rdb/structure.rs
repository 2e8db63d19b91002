//! Skips RDB values of unsupported types.

use super::source::{ReadError, Source};
use std::io::BufRead;

/// Why a value was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OtherKind {
    /// A module value or a Redis array. [`super::Reader::type_name`] tells them apart.
    Module,
    /// A string, or a key, longer than 512 MiB.
    LongString,
    /// A list, set, sorted set, hash or stream longer than 512 MiB.
    LongCollection,
    /// An empty list, set, sorted set or hash, which no server stores.
    EmptyCollection,
}

impl OtherKind {
    /// A human-readable name.
    pub fn name(self) -> &'static str {
        match self {
            OtherKind::Module => "module value",
            OtherKind::LongString => "string longer than 512 MiB",
            OtherKind::LongCollection => "collection longer than 512 MiB",
            OtherKind::EmptyCollection => "empty collection",
        }
    }

    /// A human-readable reason for skipping the value.
    pub fn reason(self) -> &'static str {
        match self {
            OtherKind::Module => "unsupported value type",
            OtherKind::LongString | OtherKind::LongCollection => "exceeds the size limit",
            OtherKind::EmptyCollection => "it has no elements",
        }
    }
}

/// Which server wrote the file. Type numbers diverge after RDB 11.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Redis,
    Valkey,
}

impl Family {
    pub(super) fn name(self) -> &'static str {
        match self {
            Family::Redis => "Redis",
            Family::Valkey => "Valkey",
        }
    }
}

/// The sparse array of Redis 8.8.
pub(super) const TYPE_ARRAY: u8 = 28;
/// Module metadata that precedes a key, since Redis 8.6.
pub(super) const OPCODE_KEY_METADATA: u8 = 243;

/// Skips a value whose type byte `kind` has been read. Not for modules, or the types that
/// [`super::collection::form_of`] knows.
pub(super) fn skip_value<R: BufRead>(
    source: &mut Source<R>,
    kind: u8,
    family: Family,
) -> Result<OtherKind, ReadError> {
    match kind {
        TYPE_ARRAY if family == Family::Redis => skip_array(source).map(|()| OtherKind::Module),
        6 => source.damaged("a module value from before Redis 4.0 cannot be skipped"),
        _ => source.damaged("unknown value type"),
    }
}

/// Skips an array: its length, an optional insert position, then an index, a tag and a value per
/// element.
fn skip_array<R: BufRead>(source: &mut Source<R>) -> Result<(), ReadError> {
    let count = source.length()?;
    if source.length()? != 0 {
        source.length()?;
    }
    for _ in 0..count {
        source.length()?;
        match source.length()? {
            0 | 3 => source.skip_string()?,
            1 | 2 => source.skip(8)?,
            _ => return source.damaged("unknown array element type"),
        }
    }
    Ok(())
}

/// Skips key metadata: a count, then a four-byte class and module data per item.
pub(super) fn skip_key_metadata<R: BufRead>(source: &mut Source<R>) -> Result<(), ReadError> {
    for _ in 0..source.length()? {
        source.skip(4)?;
        super::module::skip(source)?;
    }
    Ok(())
}
