//! What the parts of a running statement record for its end: `AFTER` triggers and changed keys.
//!
//! The statements layer acts on these records. They are defined here because a [`Context`] owns
//! them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sql_planner::Budget;
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Event, Object};
use sql_types::internal::Datum;

use super::Context;
use crate::catalog::rules::Rules;
use crate::foundation::{Row, lock};

/// The old and the new rows of all changes of one kind.
pub(crate) type Transitions = Arc<Mutex<[Vec<Datum>; 2]>>;

/// One firing of a trigger.
pub(crate) struct TriggerCall {
    pub(crate) trigger: Arc<Object>,
    pub(crate) table: Arc<Table>,
    pub(crate) event: Event,
    pub(crate) old: Option<Row>,
    pub(crate) new: Option<Row>,
    pub(crate) transitions: Option<Transitions>,
}

#[derive(Default)]
pub(crate) struct AfterEvents {
    pub(crate) calls: Vec<TriggerCall>,
    pub(crate) budget: Option<Budget>,
}

/// The key values that a statement changed in one table.
pub(crate) struct KeyChanges {
    pub(crate) rules: Arc<Rules>,
    /// By position in `rules.outgoing`.
    pub(crate) referenced: BTreeMap<usize, BTreeSet<Row>>,
    /// By position in `rules.incoming`: old values and their replacements. `None` stands for a
    /// deletion.
    pub(crate) removed: BTreeMap<usize, BTreeMap<Row, Option<Row>>>,
    /// By position in `rules.indexes`, the keys of the rows to check against a deferrable key or an
    /// exclusion constraint.
    pub(crate) unchecked: BTreeMap<usize, Vec<Bytes>>,
    pub(crate) is_enforced: bool,
    pub(crate) budget: Budget,
}

/// What the parts of a statement with data-modifying `WITH` queries share.
#[derive(Default)]
pub(crate) struct Compound {
    pub(crate) written: Mutex<HashSet<Bytes>>,
    pub(crate) key_changes: Mutex<Vec<KeyChanges>>,
    /// The kinds of change that have begun in each table. Its statement triggers fire once for all
    /// parts, with all their rows.
    pub(crate) begun: Mutex<BTreeMap<(Oid, Event), Option<Transitions>>>,
}

impl Context {
    /// The compound statement, unless it is a foreign key's action that is changing rows.
    pub(crate) fn running_parts(&self) -> Option<&Compound> {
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
