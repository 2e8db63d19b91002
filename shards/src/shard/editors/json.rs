//! Reads, stores and edits a JSON document.

use crate::collection::WrongKind;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::shard::{Expiry, Shard};
use crate::storage::heap::Handle;
use crate::storage::record::Tag;
use crate::value::json;
use crate::value::json::{Document, JsonView, Plan, Value};
use crate::value::{Large, LargeValue, Type};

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
        json::root_of(self.record(handle), &self.larges)
    }

    /// Stores a whole document. Keeps the key's TTL.
    pub(crate) fn put_json(&mut self, db: Db, key: &Key<'_>, document: &Document, now: u64) {
        self.put_value(
            db,
            key,
            (Type::Json, document.packed().into()),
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
                let before = tree.element_bytes();
                let applied = tree.apply(edits);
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
                json::overwrite(self.value_mut(handle), edit);
                self.note_change_at(db, key, handle, Fate::Written, now);
                1
            }
            _ => {
                let (out, applied) = json::rewrite(self.record(handle).value(), edits);
                self.put_packed_as(db, key, Tag::EXTENSION, &out, Expiry::Keep, now);
                applied
            }
        })
    }
}
