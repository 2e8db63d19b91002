//! Decides whether a routine may meet a collation that its arguments do not have.
//!
//! The text of a body is bound only when it runs. So each of its words counts as the name of every
//! object and relation that has it, in any schema.

use std::collections::BTreeSet;

use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Definition, Language, Object};
use sql_types::Type;

use super::{Catalog, stored};

const OPERATOR_CHARACTERS: &str = "+-*/<>=~!@#%^&|`?";

impl Catalog {
    /// Whether the routine, or anything that it may use, has or names a collation.
    pub(super) fn may_meet_collation(&self, routine: Oid) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = vec![routine];
        while let Some(oid) = pending.pop() {
            if !seen.insert(oid) {
                continue;
            }
            if let Some(table) = self.table(oid) {
                if table.view().is_some() || has_collated_column(table) {
                    return true;
                }
                pending.extend(stored::references(table));
            }
            let Some(object) = self.objects.get(oid) else {
                continue;
            };
            if let Definition::Composite(table) | Definition::Domain(table, _) = &object.definition
                && has_collated_column(table)
            {
                return true;
            }
            pending.extend(stored::object_references(object));
            for word in words_of(object) {
                // A dynamic statement can name anything.
                if matches!(word.as_str(), "collate" | "execute") {
                    return true;
                }
                pending.extend(self.objects.named(&word).map(|named| named.oid));
                pending.extend(self.names.values().filter_map(|names| names.get(&word)));
            }
        }
        false
    }
}

fn has_collated_column(table: &Table) -> bool {
    let mut columns = table.visible_columns();
    columns.any(|(_, column)| column.collation.is_some() || column.ty == Type::Name)
}

/// Everything in a routine's source and defaults that could be a name or an operator.
fn words_of(object: &Object) -> BTreeSet<String> {
    let routine = object
        .routine()
        .filter(|own| own.language != Language::Wasm);
    let texts = routine.map(|own| &own.body).into_iter();
    let mut words = BTreeSet::new();
    for text in texts.chain(stored::object_definitions(object)) {
        let is_plain =
            |next: char| !next.is_ascii() || next.is_alphanumeric() || "_$".contains(next);
        let plain = text.split(|next| !is_plain(next));
        words.extend(plain.map(str::to_ascii_lowercase));
        let operators = text.split(|next| !OPERATOR_CHARACTERS.contains(next));
        words.extend(text.split('"').chain(operators).map(str::to_owned));
    }
    // Some objects have no name.
    words.remove("");
    words
}
