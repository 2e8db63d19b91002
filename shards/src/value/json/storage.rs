//! The JSON value type, and its `DUMP` and RDB forms.

use super::edit::{Edit, Rewriter};
use super::tree::{INLINE_BYTES_MAX, Tree};
use super::{Document, Value, cbor, encoding};
use crate::collection::PackLimits;
use crate::collection::{LargeId, Larges, WrongKind};
use crate::key::PartitionId;
use crate::rdb::{self, Encoder, ModuleItem};
use crate::storage::heap::Heap;
use crate::storage::record::Kind;
use crate::storage::record::{Record, Tag};
use crate::value::{Large, LargeValue, Stored, Type, UnpackContext, ValueType};
use std::io::{self, Write};

/// The extension code, which is also the whole prefix of a record's value.
const CODE: u8 = 1;

pub(crate) struct JsonType;

impl ValueType for JsonType {
    type Large = Box<Tree>;

    const KIND: Kind = Kind::Json;
    const EXTENSION_CODE: Option<u64> = Some(CODE as u64);
    /// Version 3 is the document as JSON text.
    const RDB_MODULE: Option<u64> = Some(rdb::module_id(b"ReJSON-RL", 3));

    fn is_valid(packed: &[u8]) -> bool {
        encoding::is_valid(packed)
    }

    fn fits(packed: &[u8], _: &PackLimits) -> bool {
        packed.len() <= INLINE_BYTES_MAX
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Box<Tree> {
        let tree = Box::new(Tree::build(packed, *cx.key_seed));
        cx.heap.note_directory(0, tree.element_bytes());
        tree
    }

    fn pack(tree: &Box<Tree>, _: &Heap) -> Vec<u8> {
        tree.pack()
    }

    fn encoding(_: Stored<'_>) -> &'static str {
        "raw"
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        let mut text = Vec::new();
        Value::root(packed, None).write(&mut text);
        out.module_string(&text);
    }

    fn decode_rdb_module(version: u64, items: Vec<ModuleItem>) -> Option<Vec<u8>> {
        let Ok([ModuleItem::String(data)]) = <[_; 1]>::try_from(items) else {
            return None;
        };
        let text = match version {
            3 => data,
            4 => cbor::to_text(&data)?,
            _ => return None,
        };
        Document::parse(&text).ok().map(|document| document.packed)
    }
}

impl Document {
    /// `packed` must be valid.
    pub(crate) fn from_packed(packed: Vec<u8>) -> Document {
        Document {
            depth: Value::root(&packed, None).nesting(),
            packed,
        }
    }

    pub(crate) fn packed(&self) -> &[u8] {
        &self.packed
    }

    /// The `DUMP` payload.
    pub fn dump(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        rdb::encode(Type::Json, &self.packed, &mut payload);
        payload
    }

    /// Writes it to an RDB file, with an optional expiry time in Unix milliseconds.
    pub fn write_rdb(
        &self,
        writer: &mut rdb::Writer<impl Write>,
        key: &[u8],
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        writer.key(Type::Json, key, &self.packed, expires_at_ms)
    }
}

/// A live document, read in place.
pub struct JsonView<'a> {
    /// The whole document.
    pub root: Value<'a>,
    /// The key's partition.
    pub partition: PartitionId,
    /// When the key expires.
    pub expires_at: Option<u64>,
}

/// The document that a record holds or refers to.
#[inline]
pub(crate) fn root_of<'a>(record: Record<'a>, larges: &'a Larges) -> Result<Value<'a>, WrongKind> {
    match (record.tag(), record.value()) {
        (tag, [CODE, packed @ ..]) if tag == Tag::EXTENSION => Ok(Value::root(packed, None)),
        (tag, value @ [CODE, ..]) if tag.is_extension() => {
            match larges.get(LargeId::of_value(value)) {
                Large::Json(tree) => Ok(tree.root()),
                _ => unreachable!("the record has the code of a document"),
            }
        }
        _ => Err(WrongKind),
    }
}

/// Applies an edit that keeps its length to the value of a record with a packed document.
#[inline]
pub(crate) fn overwrite(value: &mut [u8], edit: &Edit<'_>) {
    edit.overwrite(&mut value[1..]);
}

/// The value of such a record after any sorted edits, and the number of those that were not inside
/// another.
#[inline]
pub(crate) fn rewrite(value: &[u8], edits: &[Edit<'_>]) -> (Vec<u8>, usize) {
    let Rewriter { out, applied, .. } = Rewriter::run(&[CODE], &value[1..], edits, &mut Vec::new());
    (out, applied)
}
