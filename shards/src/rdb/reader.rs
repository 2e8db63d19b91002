//! A streaming reader for RDB snapshots, full syncs and AOF preambles.
//!
//! Unsupported values are skipped and reported. Memory is bounded by the largest value. The reader
//! consumes exactly the file's bytes.

use super::Decoded;
use super::collection::{self, Collection, Read};
use super::functions::OPCODE_FUNCTION;
use super::item::{self, ItemValue};
use super::source::{RETAINED_BYTES_MAX, ReadError, Source};
use super::structure::{
    Family, OPCODE_KEY_METADATA, OtherKind, TYPE_ARRAY, skip_key_metadata, skip_value,
};
use super::template::{self, OPCODE_TEMPLATE, Templates};
use super::usage::{KeyUsage, OPCODE_FREQUENCY, OPCODE_IDLE};
use super::{TYPE_MODULE, TYPE_STRING, indexes, module};
use crate::value::bloom::OwnedFilter;
use crate::value::json::Document;
use std::io::{BufRead, Seek, SeekFrom};

/// An item of the file, valid until the next one is read.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// An auxiliary field, such as the writer's version or the creation time.
    About {
        /// The field's name.
        name: &'a [u8],
        /// The field's value.
        value: &'a [u8],
    },
    /// An unverified hint of the size of database `db`.
    Sizes {
        /// The database.
        db: u32,
        /// The number of keys.
        keys: u64,
        /// The number of keys with a TTL.
        expires: u64,
    },
    /// A key and its value.
    Key(Entry<'a>),
    /// The source code of a function library.
    Library(&'a [u8]),
    /// Auxiliary module data. It was skipped, unless it defines search indexes.
    ModuleData,
    /// The end of the file. The checksum is correct or was omitted by the writer.
    End,
}

/// A key in an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Its database.
    pub db: u32,
    /// The key. If it exceeds 512 MiB, this is empty and the value is [`Value::Other`].
    pub key: &'a [u8],
    /// Its value.
    pub value: Value<'a>,
    /// When it expires, as Unix time in milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// A key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// A string.
    String(&'a [u8]),
    /// A string with memcached flags, tags or a stale period.
    Item(ItemValue<'a>),
    /// A list, set, sorted set, hash or stream.
    Collection(Collection<'a>),
    Json(&'a Document),
    Bloom(&'a OwnedFilter),
    /// A value that was skipped.
    Other(OtherKind),
}

/// A position between two items, from which reading can resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Bytes from the file's start.
    pub at: u64,
    /// The checksum of all preceding bytes.
    pub crc: u64,
    /// The database of the keys that follow.
    pub db: u32,
    /// The file's version; Valkey's is 80.
    pub version: u16,
}

/// The oldest version that has a checksum.
const VERSION_CHECKSUM: u16 = 5;
const MAGIC_BYTES: usize = 9;

/// Value types count up from 0, and are far from this. Higher numbers are opcodes.
const OPCODE_MIN: u8 = 100;
/// Redis Enterprise: the recency of a key in RAM, and a hash slot. Each has one number.
const OPCODE_RAM_LRU: u8 = 107;
const OPCODE_SLOT_NUMBER: u8 = 121;
const OPCODE_SLOT_IMPORT: u8 = 243;
const OPCODE_SLOT_INFO: u8 = 244;
const OPCODE_FUNCTION_EARLY: u8 = 246;
const OPCODE_MODULE_AUX: u8 = 247;
const OPCODE_AUX: u8 = 250;
const OPCODE_RESIZE_DB: u8 = 251;
const OPCODE_EXPIRE_MS: u8 = 252;
const OPCODE_EXPIRE: u8 = 253;
const OPCODE_SELECT_DB: u8 = 254;
const OPCODE_END: u8 = 255;

/// Reads one file.
pub struct Reader<R> {
    source: Source<R>,
    family: Family,
    version: u16,
    db: u32,
    /// The expiry time of the next key.
    expires_at_ms: Option<u64>,
    /// The item prefix of the current key, if it has one.
    item_prefix: Option<Vec<u8>>,
    /// The type byte of the key in `name`, if the current item is a key.
    key_type: Option<u8>,
    /// The module of the last key that had one.
    module_id: u64,
    /// The commands in the current item, if that is the search module's data.
    search_definitions: Option<Vec<indexes::Command>>,
    templates: Templates,
    ended: bool,
    name: Vec<u8>,
    text: Vec<u8>,
    packed: Vec<u8>,
    /// The last value, if it has an extension type.
    extension: Option<Decoded<'static>>,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header at the start of a file.
    pub fn begin(input: R) -> Result<Reader<R>, ReadError> {
        let mut source = Source::new(input, 0, 0);
        let magic = source.array::<MAGIC_BYTES>().map_err(|error| match error {
            ReadError::Ended { .. } => ReadError::NotRdb,
            other => other,
        })?;
        let (family, digits) = match (magic.strip_prefix(b"REDIS"), magic.strip_prefix(b"VALKEY")) {
            (Some(digits), _) => (Family::Redis, digits),
            (_, Some(digits)) => (Family::Valkey, digits),
            _ => return Err(ReadError::NotRdb),
        };
        if !digits.iter().all(u8::is_ascii_digit) {
            return Err(ReadError::NotRdb);
        }
        let version = digits
            .iter()
            .fold(0, |number, digit| number * 10 + u16::from(digit - b'0'));
        let known = match family {
            Family::Redis => (1..=super::VERSION_REDIS_MAX).contains(&version),
            Family::Valkey => version == super::VERSION_VALKEY,
        };
        if !known {
            return Err(ReadError::Version {
                family: family.name(),
                version,
            });
        }
        Ok(Reader::at(source, family, version, 0))
    }

    /// Resumes reading at `position`, where `input` must be positioned. A later hash that refers to
    /// one of the file's templates is an error.
    pub fn resume(input: R, position: Position) -> Reader<R> {
        let family = if position.version == super::VERSION_VALKEY {
            Family::Valkey
        } else {
            Family::Redis
        };
        Reader::at(
            Source::new(input, position.at, position.crc),
            family,
            position.version,
            position.db,
        )
    }

    /// Like [`Reader::resume`], but first reads the templates at the start of the file.
    pub fn resume_in_file(mut input: R, position: Position) -> Result<Reader<R>, ReadError>
    where
        R: Seek,
    {
        input.rewind().map_err(ReadError::Input)?;
        let mut head = Reader::begin(input)?;
        while head.source.at < position.at && !matches!(head.next()?, Item::Key(_) | Item::End) {}
        let mut input = head.source.input;
        input
            .seek(SeekFrom::Start(position.at))
            .map_err(ReadError::Input)?;
        Ok(Reader {
            templates: head.templates,
            ..Reader::resume(input, position)
        })
    }

    fn at(source: Source<R>, family: Family, version: u16, db: u32) -> Reader<R> {
        Reader {
            source,
            family,
            version,
            db,
            expires_at_ms: None,
            item_prefix: None,
            key_type: None,
            module_id: 0,
            search_definitions: None,
            templates: Templates::default(),
            ended: false,
            name: Vec::new(),
            text: Vec::new(),
            packed: Vec::new(),
            extension: None,
        }
    }

    /// Where the next item begins.
    pub fn position(&self) -> Position {
        Position {
            at: self.source.at,
            crc: self.source.crc,
            db: self.db,
            version: self.version,
        }
    }

    /// The most recent key and its database, for messages. Long keys are truncated.
    pub fn key_label(&self) -> String {
        format!(
            "key \"{}\" in database {}",
            self.name[..self.name.len().min(128)].escape_ascii(),
            self.db
        )
    }

    /// The type name of the value that was just returned as [`Value::Other`].
    pub fn type_name(&self, kind: OtherKind) -> &'static str {
        match self.key_type {
            Some(TYPE_ARRAY) => "array",
            Some(TYPE_MODULE) => module::name_of_unsupported(self.module_id).unwrap_or(kind.name()),
            _ => kind.name(),
        }
    }

    /// The `FT.*` commands that recreate what was just returned as [`Item::ModuleData`]. `None` if
    /// that belongs to another module, or has an unknown encoding.
    pub fn search_definitions(&self) -> Option<&[Vec<Vec<u8>>]> {
        self.search_definitions.as_deref()
    }

    /// Formats an error from [`Reader::next`] with the key and type that were being read.
    pub fn describe(&self, error: &ReadError) -> String {
        self.key_type.map_or_else(
            || error.to_string(),
            |number| format!("{error} ({}, RDB type {number})", self.key_label()),
        )
    }

    /// Whether [`Item::End`] has been returned.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns the input, with any bytes that follow the file.
    pub fn into_input(self) -> R {
        self.source.input
    }

    /// Reads the next item. Keeps returning [`Item::End`] at the end. The reader is unusable after
    /// an error.
    #[expect(
        clippy::should_implement_trait,
        reason = "an item borrows from the reader"
    )]
    pub fn next(&mut self) -> Result<Item<'_>, ReadError> {
        self.read_item(&mut KeyUsage::default())
    }

    /// Like [`Reader::next`]. For a key, it also returns the eviction state.
    pub fn next_with_usage(&mut self) -> Result<(Item<'_>, KeyUsage), ReadError> {
        let mut usage = KeyUsage::default();
        let item = self.read_item(&mut usage)?;
        Ok((item, usage))
    }

    fn read_item(&mut self, usage: &mut KeyUsage) -> Result<Item<'_>, ReadError> {
        if self.ended {
            return Ok(Item::End);
        }
        self.name.shrink_to(RETAINED_BYTES_MAX);
        self.text.shrink_to(RETAINED_BYTES_MAX);
        self.packed = Vec::new();
        self.extension = None;
        self.item_prefix = None;
        self.key_type = None;
        loop {
            match self.source.byte()? {
                OPCODE_SELECT_DB => self.db = self.database()?,
                OPCODE_EXPIRE_MS => {
                    let at_ms = i64::from_le_bytes(self.source.array()?);
                    self.expires_at_ms = Some(u64::try_from(at_ms).unwrap_or(0));
                }
                OPCODE_EXPIRE => {
                    let at = i32::from_le_bytes(self.source.array()?);
                    self.expires_at_ms = Some(u64::try_from(at).unwrap_or(0) * 1000);
                }
                OPCODE_FREQUENCY => usage.frequency = Some(self.source.byte()?),
                OPCODE_IDLE => usage.idle_seconds = Some(self.source.length()?),
                OPCODE_RAM_LRU | OPCODE_SLOT_NUMBER => self.skip_lengths(1)?,
                OPCODE_SLOT_INFO => self.skip_lengths(3)?,
                OPCODE_SLOT_IMPORT if self.family == Family::Valkey => {
                    self.source.skip_string()?;
                    for _ in 0..self.source.length()? {
                        self.skip_lengths(2)?;
                    }
                }
                OPCODE_KEY_METADATA if self.version >= 13 => skip_key_metadata(&mut self.source)?,
                OPCODE_TEMPLATE
                    if self.family == Family::Redis && self.version >= template::VERSION =>
                {
                    self.templates.define(&mut self.source)?
                }
                OPCODE_RESIZE_DB => {
                    let keys = self.source.length()?;
                    let expires = self.source.length()?;
                    return Ok(Item::Sizes {
                        db: self.db,
                        keys,
                        expires,
                    });
                }
                OPCODE_AUX => {
                    self.read_aux_field()?;
                    if self.name != item::FIELD {
                        return Ok(Item::About {
                            name: &self.name,
                            value: &self.text,
                        });
                    }
                    // It is read with its key, so no resumable position lies between the two.
                    self.item_prefix = Some(self.text.clone());
                }
                OPCODE_FUNCTION => return self.library(),
                OPCODE_FUNCTION_EARLY => {
                    return self
                        .source
                        .damaged("the function format of Redis 7.0 RC is not supported");
                }
                OPCODE_MODULE_AUX => {
                    let id = self.source.length()?;
                    // Whether the data precedes or follows the keys.
                    self.skip_lengths(2)?;
                    let items = module::read_items(&mut self.source, indexes::is_known(id))?;
                    self.search_definitions = items.and_then(|items| indexes::commands(id, &items));
                    return Ok(Item::ModuleData);
                }
                OPCODE_END => return self.end(),
                // No key name need follow, and reading one could run past the end of the input.
                OPCODE_MIN.. => {
                    return self.source.damaged(
                        "unknown opcode; a newer server or another product may have written it",
                    );
                }
                kind => return self.key(kind),
            }
        }
    }

    fn library(&mut self) -> Result<Item<'_>, ReadError> {
        if self.source.string(&mut self.text)? {
            return Ok(Item::Library(&self.text));
        }
        self.source.damaged("function library exceeds 512 MiB")
    }

    fn skip_lengths(&mut self, count: usize) -> Result<(), ReadError> {
        for _ in 0..count {
            self.source.length()?;
        }
        Ok(())
    }

    fn database(&mut self) -> Result<u32, ReadError> {
        let number = self.source.length()?;
        u32::try_from(number).or_else(|_| self.source.damaged("database number out of range"))
    }

    fn read_aux_field(&mut self) -> Result<(), ReadError> {
        if self.source.string(&mut self.name)? && self.source.string(&mut self.text)? {
            Ok(())
        } else {
            self.source.damaged("auxiliary field exceeds 512 MiB")
        }
    }

    fn key(&mut self, kind: u8) -> Result<Item<'_>, ReadError> {
        let key_fits = self.source.string(&mut self.name)?;
        self.key_type = Some(kind);
        let expires_at_ms = self.expires_at_ms.take();
        let value = match (kind, collection::form_of(kind, self.family)) {
            (TYPE_STRING, _) if self.source.string(&mut self.text)? && key_fits => {
                match self
                    .item_prefix
                    .as_ref()
                    .map(|prefix| ItemValue::new(prefix, &self.text))
                {
                    None => Value::String(&self.text),
                    Some(Some(item)) => Value::Item(item),
                    Some(None) => return self.source.damaged("invalid item prefix"),
                }
            }
            (TYPE_STRING, _) => Value::Other(OtherKind::LongString),
            (TYPE_MODULE, _) => {
                self.extension = self.module_value()?.filter(|_| key_fits);
                let value = self.extension.as_ref().map(Decoded::value);
                value.unwrap_or(Value::Other(OtherKind::Module))
            }
            (_, Some((kind, form))) => {
                match collection::read(
                    &mut self.source,
                    kind,
                    form,
                    &self.templates,
                    &mut self.text,
                )? {
                    _ if !key_fits => Value::Other(OtherKind::LongString),
                    Read::Empty => Value::Other(OtherKind::EmptyCollection),
                    Read::TooLong => Value::Other(OtherKind::LongCollection),
                    Read::Packed(packed) => {
                        self.packed = packed;
                        Value::Collection(Collection::trusted(kind, &self.packed))
                    }
                    Read::Timed(packed) => {
                        self.packed = packed;
                        Value::Collection(Collection::timed(&self.packed))
                    }
                }
            }
            (_, None) => Value::Other(skip_value(&mut self.source, kind, self.family)?),
        };
        Ok(Item::Key(Entry {
            db: self.db,
            key: &self.name,
            value,
            expires_at_ms,
        }))
    }

    /// Reads a module value. `None` unless it has one of this server's extension types.
    fn module_value(&mut self) -> Result<Option<Decoded<'static>>, ReadError> {
        self.module_id = self.source.length()?;
        let value = module::read(&mut self.source, self.module_id)?;
        Ok(value.and_then(|(value_type, packed)| Decoded::from_packed(value_type, packed.into())))
    }

    fn end(&mut self) -> Result<Item<'_>, ReadError> {
        let computed = self.source.crc;
        let written = if self.version < VERSION_CHECKSUM {
            0
        } else {
            u64::from_le_bytes(self.source.array()?)
        };
        // Zero means that the writer had checksums disabled.
        if written != 0 && written != computed {
            return self.source.damaged("checksum mismatch");
        }
        self.ended = true;
        Ok(Item::End)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(opcode: &[u8]) -> Vec<u8> {
        [b"REDIS0011", opcode, b"\x00\x01k\x01v\xff", &[0; 8]].concat()
    }

    #[test]
    fn redis_enterprise_opcodes_are_skipped() {
        let file = file(b"\x79\x7f\xff\x6b\x40\x43");
        let mut reader = Reader::begin(&file[..]).unwrap();
        assert!(matches!(reader.next(), Ok(Item::Key(entry)) if entry.key == b"k"));
        assert_eq!(reader.next().unwrap(), Item::End);
    }

    #[test]
    fn an_unknown_opcode_is_not_taken_for_truncation() {
        let file = file(b"\x6c\x40\x43");
        let mut reader = Reader::begin(&file[..]).unwrap();
        let error = reader.next().unwrap_err().to_string();
        assert!(error.contains("byte 10: unknown opcode"), "{error}");
    }
}
