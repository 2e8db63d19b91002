//! What the parts of a running statement record for its end: `AFTER` triggers and changed keys.
//!
//! The statements layer acts on these records. They are defined here because a [`Context`] owns
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Event, Object};
use sql_storage::KeySet;
use sql_types::{Budget, Datum, Result, Type};

use super::Context;
use super::row_store::RowStore;
use crate::catalog::rules::Rules;
use crate::foundation::spillable::{Encode, Spillable};
use crate::foundation::{Row, lock};

/// The old and the new rows of all changes of one kind.
pub(crate) type Transitions = Arc<Mutex<[TransitionTable; 2]>>;

pub(crate) struct TransitionTable {
    /// Each has the visible columns of the changed table.
    pub(crate) rows: RowStore,
    /// The result of [`Self::as_array`], which a row trigger needs for each call.
    array: Option<Datum>,
}

impl TransitionTable {
    pub(crate) fn new_pair(context: &Context) -> Transitions {
        let new = |_| Self {
            rows: RowStore::new(context),
            array: None,
        };
        Arc::new(Mutex::new(std::array::from_fn(new)))
    }

    pub(crate) fn push(&mut self, row: Row, context: &Context) -> Result<()> {
        self.array = None;
        self.rows.push(row, context)
    }

    /// The rows as values of the table's row type, unless they have spilled.
    pub(crate) fn as_array(&mut self, row_type: Type) -> Option<Datum> {
        let rows = self.rows.resident()?;
        let values = rows.map(|row| row_type.compose(row.iter().cloned()));
        let array = self
            .array
            .get_or_insert_with(|| Datum::Array(values.collect()));
        Some(array.clone())
    }
}

/// One firing of a trigger.
#[derive(Clone)]
pub(crate) struct TriggerCall {
    pub(crate) trigger: Arc<Object>,
    pub(crate) table: Arc<Table>,
    pub(crate) event: Event,
    pub(crate) old: Option<Row>,
    pub(crate) new: Option<Row>,
    pub(crate) transitions: Option<Transitions>,
}

impl TriggerCall {
    pub(crate) fn is_per_row(&self) -> bool {
        let trigger = self.trigger.trigger();
        trigger.is_some_and(|trigger| trigger.is_per_row)
    }

    /// Whether the calls differ only in their rows.
    pub(crate) fn is_like(&self, other: &TriggerCall) -> bool {
        let transitions = |call: &TriggerCall| call.transitions.as_ref().map(Arc::as_ptr);
        Arc::ptr_eq(&self.trigger, &other.trigger)
            && Arc::ptr_eq(&self.table, &other.table)
            && self.event == other.event
            && transitions(self) == transitions(other)
    }
}

#[derive(Default)]
pub(crate) struct AfterEvents {
    /// The calls before `calls`.
    pub(crate) spilled: Vec<SpilledCalls>,
    pub(crate) calls: Vec<TriggerCall>,
    pub(crate) budget: Option<Budget>,
}

/// Consecutive calls of triggers, whose rows are in a file.
pub(crate) struct SpilledCalls {
    /// The distinct calls, without their rows. A statement trigger that was cancelled is `None`.
    pub(crate) templates: Vec<Option<TriggerCall>>,
    pub(crate) calls: Spillable<Vec<CallRows>>,
}

/// The position of a call's template, and its old and new row.
pub(crate) type CallRows = (usize, (Option<Row>, Option<Row>));

/// The key values that a statement changed in one table.
pub(crate) struct KeyChanges {
    pub(crate) rules: Arc<Rules>,
    /// The changes before those in `keys`, oldest first.
    pub(crate) spilled: Vec<Spillable<ChangedKeys>>,
    pub(crate) keys: ChangedKeys,
    pub(crate) is_enforced: bool,
    pub(crate) budget: Budget,
}

/// The key values of consecutive changes.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// By position in `rules.outgoing`.
    pub(crate) referenced: BTreeMap<usize, BTreeSet<Row>>,
    /// By position in `rules.incoming`: old values and their replacements. `None` stands for a
    /// deletion.
    pub(crate) removed: BTreeMap<usize, BTreeMap<Row, Option<Row>>>,
    /// By position in `rules.indexes`, the keys of the rows to check against a deferrable key or an
    /// exclusion constraint.
    pub(crate) unchecked: BTreeMap<usize, Vec<Bytes>>,
}

impl ChangedKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.referenced.is_empty() && self.removed.is_empty() && self.unchecked.is_empty()
    }
}

impl Encode for ChangedKeys {
    fn encode(&self, out: &mut Vec<u8>) {
        self.referenced.encode(out);
        self.removed.encode(out);
        self.unchecked.encode(out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(Self {
            referenced: Encode::decode(input)?,
            removed: Encode::decode(input)?,
            unchecked: Encode::decode(input)?,
        })
    }
}

/// What the parts of a statement with data-modifying `WITH` queries share.
#[derive(Default)]
pub(crate) struct Compound {
    /// The keys of the changed rows, from the first change on.
    pub(crate) written: Mutex<Option<KeySet>>,
    pub(crate) key_changes: Mutex<Vec<KeyChanges>>,
    /// The kinds of change that have begun in each table. Its statement triggers fire once for all
    /// parts, with all their rows.
    pub(crate) begun: Mutex<BTreeMap<(Oid, Event), Option<Transitions>>>,
}

impl Context {
    /// Moves a batch to the session's temporary file.
    pub(crate) fn spill<T: Encode>(&self, batch: &T) -> Result<Spillable<T>> {
        self.session().batch_file.spill(batch, self.memory())
    }

    /// The compound statement, unless it is a foreign key's action that is changing rows.
    pub(crate) fn running_parts(&self) -> Option<&Compound> {
        self.compound
            .get()
            .filter(|_| !self.is_cascading.load(Ordering::Relaxed))
    }

    /// Whether a part of a compound statement has changed the row with this key.
    pub(crate) fn has_written(&self, key: &[u8]) -> Result<bool> {
        let Some(compound) = self.compound.get() else {
            return Ok(false);
        };
        let written = lock(&compound.written);
        written
            .as_ref()
            .map_or(Ok(false), |keys| keys.contains(key))
    }
}
