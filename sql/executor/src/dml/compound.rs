//! State shared by the parts of a statement with data-modifying `WITH` queries.
//!
//! All parts read one snapshot. A row that one part has changed is skipped by the others, and foreign keys are checked after the last.

use std::collections::HashSet;
use std::sync::Mutex;

use bytes::Bytes;
use sql_types::Result;

use super::foreign_keys::{KeyChanges, enforce};
use crate::{Context, lock};

#[derive(Default)]
pub(crate) struct Compound {
    pub(super) written: Mutex<HashSet<Bytes>>,
    pub(super) key_changes: Mutex<Vec<KeyChanges>>,
}

impl Compound {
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
