//! JSON Merge Patch (RFC 7396), planned as edits so that its cost depends on the patch and not on
//! the document.

use super::encoding::{self, Tag};
use super::{Budget, Document, Error, Kind, Plan, Value};
use std::borrow::Cow;

impl Plan<'_> {
    pub(crate) fn merge(
        &mut self,
        target: Value<'_>,
        patch: Value<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        if patch.kind() != Kind::Object || target.kind() != Kind::Object {
            budget.spend(1 + patch.entry.len() / 16)?;
            return self.replace(target, Cow::Owned(Document::of_patch(patch)));
        }
        let mut added = Vec::new();
        let mut added_depth = 0;
        for (name, change) in patch.members() {
            budget.spend_on(name.len())?;
            match (target.get(name), change.kind()) {
                (Some(old), Kind::Null) => self.remove(old),
                (Some(old), _) => self.merge(old, change, budget)?,
                (None, Kind::Null) => {}
                (None, _) => {
                    budget.spend_on_copy(name.len() + change.entry.len())?;
                    encoding::put(Tag::of_string(name), name, &mut added);
                    added_depth = added_depth.max(put_patched(change, &mut added));
                }
            }
        }
        if added.is_empty() {
            Ok(())
        } else {
            self.insert_entries(target, usize::MAX, added, added_depth)
        }
    }
}

impl Document {
    /// The result of applying a patch to anything but an object.
    pub(crate) fn of_patch(patch: Value<'_>) -> Document {
        let mut packed = Vec::new();
        let depth = put_patched(patch, &mut packed);
        Document { packed, depth }
    }
}

/// Appends a patch without its null members, and returns its nesting. Arrays are copied as they
/// are.
fn put_patched(patch: Value<'_>, out: &mut Vec<u8>) -> usize {
    if patch.kind() != Kind::Object {
        patch.pack(out);
        return patch.nesting();
    }
    let start = out.len();
    let mut depth = 0;
    out.push(0);
    for (name, value) in patch
        .members()
        .filter(|(_, value)| value.kind() != Kind::Null)
    {
        encoding::put(Tag::of_string(name), name, out);
        depth = depth.max(put_patched(value, out));
    }
    encoding::finish(Tag::Object, start, 1, out);
    depth + 1
}
