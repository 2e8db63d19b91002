//! The JSON value type, and access to the documents of a shard.

use super::edit::Rewriter;
use super::tree::{INLINE_BYTES_MAX, Tree};
use super::{Document, Plan, Value, cbor, encoding};
use crate::collection::{LargeId, PackLimits, WrongKind};
use crate::key::{Db, Key, PartitionId};
use crate::modified_keys::Fate;
use crate::rdb::{self, Encoder};
use crate::shard::{Expiry, Shard};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::Tag;
use crate::value::{Large, LargeValue, Stored, Type, ValueType};
use std::io::{self, Write};
use store::FeatureLevel;

/// The extension code, which is also the whole prefix of a record's value.
const CODE: u8 = 1;

pub(crate) struct JsonType;

impl ValueType for JsonType {
    type Large = Box<Tree>;

    const NAME: &'static str = "ReJSON-RL";
    const EXTENSION_CODE: Option<u64> = Some(CODE as u64);
    const LEVEL: FeatureLevel = FeatureLevel::V4;
    /// The name, and encoding version 3: the document as JSON text.
    const RDB_MODULE: Option<u64> = Some(0x45E2_5238_DF91_2C03);

    fn is_valid(packed: &[u8]) -> bool {
        encoding::is_valid(packed)
    }

    fn fits(packed: &[u8], _: &PackLimits) -> bool {
        packed.len() <= INLINE_BYTES_MAX
    }

    fn unpack(packed: &[u8], shard: &mut Shard) -> Box<Tree> {
        let tree = Box::new(Tree::build(packed, shard.config.key_seed));
        shard.heap.note_directory(0, tree.element_bytes());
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
        out.string(&text);
    }

    fn decode_rdb_module(version: u64, data: Vec<u8>) -> Option<Vec<u8>> {
        let text = match version {
            3 => data,
            4 => cbor::to_text(&data)?,
            _ => return None,
        };
        Document::parse(&text).ok().map(|document| document.packed)
    }
}

impl Document {
    /// Decodes a `DUMP` payload. `None` if it is corrupt or holds another type.
    pub fn from_dump(payload: &[u8]) -> Option<Document> {
        let (_, packed) = rdb::is_module_value(payload)
            .then(|| rdb::decode_packed(payload).ok())?
            .filter(|value| value.0 == Type::Json)?;
        Some(Document {
            depth: Value::root(&packed, None).nesting(),
            packed: packed.into_owned(),
        })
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
#[non_exhaustive]
pub struct JsonView<'a> {
    /// The whole document.
    pub root: Value<'a>,
    /// The key's partition.
    pub partition: PartitionId,
    /// When the key expires.
    pub expires_at: Option<u64>,
}

#[doc(hidden)]
impl Shard {
    /// Looks up a document without counting an access. `None` if the key is missing or has another
    /// type.
    pub fn json_view(&self, db: Db, key: &[u8], now: u64) -> Option<JsonView<'_>> {
        let key = self.key(key);
        let handle = self.locate_readable(db, &key, now)?;
        let expires_at = self.record(handle).deadline().map(|at| at.0);
        Some(JsonView {
            root: self.json_at(handle).ok()?,
            partition: key.partition(),
            expires_at,
        })
    }

    /// The document in a record.
    #[inline]
    pub(crate) fn json_at(&self, handle: Handle) -> Result<Value<'_>, WrongKind> {
        let record = self.record(handle);
        match (record.tag(), record.value()) {
            (tag, [CODE, packed @ ..]) if tag == Tag::EXTENSION => Ok(Value::root(packed, None)),
            (tag, value @ [CODE, ..]) if tag.is_extension() => {
                match self.larges.get(LargeId::of_value(value)) {
                    Large::Json(tree) => Ok(tree.root()),
                    _ => unreachable!("the record has the code of a document"),
                }
            }
            _ => Err(WrongKind),
        }
    }

    /// Stores a whole document. Keeps the key's TTL.
    pub(crate) fn put_json(&mut self, db: Db, key: &Key<'_>, document: &Document, now: u64) {
        self.put_value(
            db,
            key,
            (Type::Json, (&document.packed).into()),
            Expiry::Keep,
            now,
        );
    }

    /// Applies a plan to the document for which it was made. Returns the number of edits that were
    /// not inside another.
    pub(crate) fn edit_json(
        &mut self,
        db: Db,
        key: &Key<'_>,
        handle: Handle,
        plan: &mut Plan<'_>,
        now: u64,
    ) -> usize {
        let edits = plan.sorted_edits();
        if edits.is_empty() {
            return 0;
        }
        let applied = self.change_large(
            db,
            key,
            Some(handle),
            Tag::EXTENSION.with_large(true),
            now,
            |large, heap| {
                let Large::Json(tree) = large else {
                    unreachable!("the plan was made for a document")
                };
                let (before, applied) = (tree.element_bytes(), tree.apply(edits));
                heap.note_directory(before, tree.element_bytes());
                (applied, true)
            },
        );
        applied.unwrap_or_else(|| match edits {
            [edit] if edit.is_overwrite => {
                let found = self
                    .locate(db, key)
                    .expect("the plan was made for this key");
                let handle = self.make_resident(db, key.partition(), found);
                self.before_change(db, key);
                edit.overwrite(&mut self.value_mut(handle)[1..]);
                self.note_change_at(db, key, handle, Fate::Written, now);
                1
            }
            _ => {
                let Rewriter { out, applied, .. } = Rewriter::run(
                    &[CODE],
                    &self.record(handle).value()[1..],
                    edits,
                    &mut Vec::new(),
                );
                self.put_packed_as(db, key, Tag::EXTENSION, &out, Expiry::Keep, now);
                applied
            }
        })
    }
}
