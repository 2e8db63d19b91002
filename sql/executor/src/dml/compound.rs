//! State shared by the parts of a statement with data-modifying `WITH` queries.
//!
//! All parts read one snapshot. A row that one part has changed is skipped by the others, and foreign keys are checked after the last.

use std::collections::HashSet;
use std::sync::Mutex;

use bytes::Bytes;
use sql_planner::BoundStatement;
use sql_types::Result;

use super::foreign_keys::{KeyChanges, enforce};
use crate::{Catalog, Context, lock};

#[derive(Default)]
pub(crate) struct Compound {
    pub(super) written: Mutex<HashSet<Bytes>>,
    pub(super) key_changes: Mutex<Vec<KeyChanges>>,
}

impl Compound {
    /// Whether a part must change each row only when a later one reads it, because a call in the reader could observe the order.
    pub(crate) fn must_interleave<'a>(catalog: &Catalog, parts: impl Iterator<Item = &'a BoundStatement> + Clone) -> bool {
        if !parts.clone().skip(1).any(|part| part.side_effects().calls) {
            return false;
        }
        let mut targets = parts.filter_map(|part| match part {
            BoundStatement::Query(_) => None,
            BoundStatement::Insert(insert) => Some(insert.table.oid),
            BoundStatement::Update(update) => Some(update.target.table.oid),
            BoundStatement::Delete(delete) => Some(delete.target.table.oid),
        });
        // In one table, a part could replace a row between the moments at which another reads and writes it.
        let mut roots = HashSet::new();
        targets.all(|table| roots.insert(catalog.objects().ancestors(table).last()))
    }

    pub(crate) async fn finish(&self, context: &Context) -> Result<()> {
        let changes = std::mem::take(&mut *lock(&self.key_changes));
        enforce(context, changes).await?;
        context.fire_after()
    }
}

impl Context {
    /// Whether a part of a compound statement has changed the row with this key.
    pub(crate) fn has_written(&self, key: &[u8]) -> bool {
        self.compound.get().is_some_and(|compound| lock(&compound.written).contains(key))
    }
}
