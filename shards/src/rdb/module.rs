//! The values of Redis modules: an ID, then items that each start with an opcode. They can
//! therefore be skipped without the module.

use super::source::{ReadError, Source};
use super::{Encoder, STRING_BYTES_MAX};
use crate::value::{Type, ValueType, with_type};
use std::io::BufRead;

const OPCODE_END: u64 = 0;
const OPCODE_SIGNED: u64 = 1;
const OPCODE_UNSIGNED: u64 = 2;
const OPCODE_FLOAT: u64 = 3;
const OPCODE_DOUBLE: u64 = 4;
const OPCODE_STRING: u64 = 5;

/// A module ID ends with the version of its encoding.
pub(crate) const MODULE_VERSIONS: u64 = 1 << 10;

/// More than a value of any supported type has, or the search indexes of a server.
const ITEMS_MAX: usize = 1 << 20;

/// The types that Redis and Valkey bundle and this server does not have.
const UNSUPPORTED: [(u64, &str); 7] = [
    (module_id(b"TSDB-TYPE", 0), "time series"),
    (module_id(b"MBbloomCF", 0), "cuckoo filter"),
    (module_id(b"CMSk-TYPE", 0), "count-min sketch"),
    (module_id(b"TopK-TYPE", 0), "top-k sketch"),
    (module_id(b"TDIS-TYPE", 0), "t-digest"),
    (module_id(b"vectorset", 0), "vector set"),
    (module_id(b"bloomfltr", 0), "Valkey Bloom filter"),
];

/// One item of a module's value.
#[derive(Debug, PartialEq)]
pub(crate) enum ModuleItem {
    Unsigned(u64),
    Double(f64),
    String(Vec<u8>),
}

/// A type's name in six bits per character, then the version.
pub(crate) const fn module_id(name: &[u8; 9], version: u64) -> u64 {
    let mut id = 0;
    let mut index = 0;
    while index < name.len() {
        let code = match name[index] {
            letter @ b'A'..=b'Z' => letter - b'A',
            letter @ b'a'..=b'z' => letter - b'a' + 26,
            digit @ b'0'..=b'9' => digit - b'0' + 52,
            b'-' => 62,
            _ => 63,
        };
        id = id << 6 | code as u64;
        index += 1;
    }
    id * MODULE_VERSIONS + version
}

pub(super) fn is_same_type(one: u64, other: u64) -> bool {
    one / MODULE_VERSIONS == other / MODULE_VERSIONS
}

/// What users call a well-known type that is not supported.
pub(super) fn name_of_unsupported(id: u64) -> Option<&'static str> {
    let found = UNSUPPORTED
        .iter()
        .find(|(known, _)| is_same_type(*known, id));
    found.map(|(_, name)| *name)
}

/// Reads the data of the module with this ID. Returns the packed value if it is a valid one of an
/// extension type.
pub(super) fn read<R: BufRead>(
    source: &mut Source<R>,
    id: u64,
) -> Result<Option<(Type, Vec<u8>)>, ReadError> {
    let value_type = Type::ALL.iter().copied().find(|value_type| {
        with_type!(value_type, T => T::RDB_MODULE).is_some_and(|own| is_same_type(own, id))
    });
    let items = read_items(source, value_type.is_some())?;
    Ok(value_type.zip(items).and_then(|(value_type, items)| {
        let version = id % MODULE_VERSIONS;
        let packed = with_type!(value_type, T => T::decode_rdb_module(version, items))?;
        Some((value_type, packed))
    }))
}

pub(super) fn skip<R: BufRead>(source: &mut Source<R>) -> Result<(), ReadError> {
    read_items(source, false).map(drop)
}

/// Reads all items. Returns them if `keeps`, unless no supported type has such items.
pub(super) fn read_items<R: BufRead>(
    source: &mut Source<R>,
    keeps: bool,
) -> Result<Option<Vec<ModuleItem>>, ReadError> {
    let mut items = keeps.then(Vec::new);
    let mut bytes = 0;
    loop {
        let item = match source.length()? {
            OPCODE_END => return Ok(items),
            OPCODE_SIGNED => source.length().map(|_| None)?,
            OPCODE_UNSIGNED => Some(ModuleItem::Unsigned(source.length()?)),
            OPCODE_FLOAT => source.skip(size_of::<f32>() as u64).map(|()| None)?,
            OPCODE_DOUBLE => Some(ModuleItem::Double(f64::from_le_bytes(source.array()?))),
            OPCODE_STRING if items.is_none() => source.skip_string().map(|()| None)?,
            OPCODE_STRING => {
                let mut text = Vec::new();
                let fits = source.string(&mut text)?;
                bytes += text.len();
                fits.then_some(ModuleItem::String(text))
            }
            _ => return source.damaged("unknown module data opcode"),
        };
        match (&mut items, item) {
            (Some(kept), Some(item)) if kept.len() < ITEMS_MAX && bytes <= STRING_BYTES_MAX => {
                kept.push(item)
            }
            _ => items = None,
        }
    }
}

impl Encoder<'_> {
    pub(crate) fn module_unsigned(&mut self, number: u64) {
        self.length(OPCODE_UNSIGNED as usize);
        self.length(number as usize);
    }

    pub(crate) fn module_double(&mut self, number: f64) {
        self.length(OPCODE_DOUBLE as usize);
        self.raw(&number.to_le_bytes());
    }

    pub(crate) fn module_string(&mut self, bytes: &[u8]) {
        self.length(OPCODE_STRING as usize);
        self.string(bytes);
    }

    pub(super) fn module_end(&mut self) {
        self.length(OPCODE_END as usize);
    }
}
