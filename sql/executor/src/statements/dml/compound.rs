//! State shared by the parts of a statement with data-modifying `WITH` queries.
//!
//! All parts read one snapshot. A row that one part has changed is skipped by the others, and
//! foreign keys are checked after the last.

use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sql_planner::objects::Event;
use sql_planner::schema::Oid;
use sql_types::Result;

use super::foreign_keys::{KeyChanges, enforce};
use super::triggers::Transitions;
use crate::evaluation::Context;
use crate::foundation::lock;

#[derive(Default)]
pub(crate) struct Compound {
    pub(super) written: Mutex<HashSet<Bytes>>,
    pub(super) key_changes: Mutex<Vec<KeyChanges>>,
    /// The kinds of change that have begun in each table. Its statement triggers fire once for all
    /// parts, with all their rows.
    pub(super) begun: Mutex<BTreeMap<(Oid, Event), Option<Transitions>>>,
}

impl Compound {
    pub(crate) async fn finish(&self, context: &Context) -> Result<()> {
        let changes = std::mem::take(&mut *lock(&self.key_changes));
        enforce(context, changes).await?;
        context.fire_after()
    }
}

impl Context {
    /// The compound statement, unless it is a foreign key's action that is changing rows.
    pub(super) fn running_parts(&self) -> Option<&Compound> {
        self.compound
            .get()
            .filter(|_| !self.is_cascading.load(Ordering::Relaxed))
    }

    /// Whether a part of a compound statement has changed the row with this key.
    pub(crate) fn has_written(&self, key: &[u8]) -> bool {
        self.compound
            .get()
            .is_some_and(|compound| lock(&compound.written).contains(key))
    }
}
