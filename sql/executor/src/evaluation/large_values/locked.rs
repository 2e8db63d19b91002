//! Decodes locked rows, and remembers the large values of those that the statement will change.
//!
//! A row is a list of values, with no place for their stored form. The writer therefore finds here,
//! by the row's key, which chunks to keep and which to delete. A large value that the statement
//! does not read is NULL in both versions of the row.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use sql_planner::Expr;
use sql_planner::metadata::Table;
use sql_types::{Budget, Datum, Result};

use super::{RowSource, StoredRow};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::foundation::layout::large::{self, LargeValue};
use crate::foundation::{Row, layout, lock};

/// What a statement does with the columns of the rows that it locks.
#[derive(Clone, Copy)]
pub(crate) enum ColumnUse<'a> {
    /// Reads all.
    ReadAll,
    /// Reads those that are set, by position.
    Read(&'a [bool]),
    /// May read all, and may change the row.
    ChangeAll,
    /// Updates or deletes the row. Whatever its indexes and constraints need is read too.
    Change {
        read: &'a [usize],
        assigned: &'a [usize],
    },
}

/// A large value of a row that is about to change.
#[derive(Clone)]
pub(crate) struct OldValue {
    pub(crate) stored: LargeValue,
    pub(crate) state: OldState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OldState {
    /// The old row has it, so comparing the versions shows whether it changes.
    Read,
    /// It was not read, and no assignment names it.
    Unchanged,
    /// It was not read, and is assigned or belongs to a dropped column.
    Replaced,
}

/// By the key of their row.
#[derive(Default)]
pub(crate) struct OldValues(Mutex<BTreeMap<Bytes, (Vec<OldValue>, Budget)>>);

impl OldValues {
    pub(crate) fn take(&self, key: &[u8]) -> Vec<OldValue> {
        lock(&self.0)
            .remove(key)
            .map_or_else(Vec::new, |(values, _)| values)
    }

    fn get(&self, key: &[u8]) -> Vec<OldValue> {
        lock(&self.0)
            .get(key)
            .map_or_else(Vec::new, |(values, _)| values.clone())
    }
}

impl Context {
    /// Decodes a row of `holder`, which is the table that `uses` refers to or a partition of it.
    /// `None` if the lock allows updates, and the row has since been deleted.
    pub(crate) async fn decode_locked_row(
        &self,
        named: &Table,
        holder: &Table,
        row: StoredRow<'_>,
        uses: ColumnUse<'_>,
    ) -> Result<Option<Row>> {
        let (key, value) = row;
        if large::is_large(value) {
            return Box::pin(self.decode_large_row(named, holder, row, uses)).await;
        }
        // The statement may have locked an earlier version without changing it.
        self.old_values.take(key);
        layout::decode_row(holder, key, value, |_| true).map(Some)
    }

    async fn decode_large_row(
        &self,
        named: &Table,
        holder: &Table,
        row: StoredRow<'_>,
        uses: ColumnUse<'_>,
    ) -> Result<Option<Row>> {
        let (key, value) = row;
        let in_holder = |position: &usize| holder.column(&named.columns.get(*position)?.name);
        let mut assigned_here = Vec::new();
        let read: Option<Vec<usize>> = match uses {
            ColumnUse::ReadAll | ColumnUse::ChangeAll => None,
            ColumnUse::Read(wanted) => {
                let positions = (0..wanted.len()).filter(|position| wanted[*position]);
                Some(positions.filter_map(|own| in_holder(&own)).collect())
            }
            ColumnUse::Change { read, assigned } => {
                assigned_here.extend(assigned.iter().filter_map(in_holder));
                let mut needed = self.columns_for_writing(named, holder, &assigned_here)?;
                if let Some(needed) = &mut needed {
                    needed.extend(read.iter().filter_map(in_holder));
                }
                needed
            }
        };
        let is_read = |position: usize| read.as_ref().is_none_or(|read| read.contains(&position));

        if matches!(uses, ColumnUse::ChangeAll | ColumnUse::Change { .. }) {
            let mut budget = self.budget();
            budget.charge_bytes(key.len() + value.len())?;
            let with_state = |stored: LargeValue| {
                let position = stored.position;
                let is_dropped = holder.columns.get(position).is_none_or(|own| own.dropped);
                let state = match (is_dropped, is_read(position)) {
                    (true, _) => OldState::Replaced,
                    (false, true) => OldState::Read,
                    (false, false) if assigned_here.contains(&position) => OldState::Replaced,
                    (false, false) => OldState::Unchanged,
                };
                OldValue { stored, state }
            };
            let values = large::split(value)?.0.into_iter().map(with_state).collect();
            lock(&self.old_values.0).insert(Bytes::copy_from_slice(key), (values, budget));
        }

        let rows = [row];
        let expanded = self.expand_rows(holder, &rows, RowSource::Lock, &is_read);
        let Some((_, plain)) = expanded.await?.pop() else {
            return Ok(None);
        };
        layout::decode_row(holder, key, &plain, |_| true).map(Some)
    }

    /// The columns that changing a row reads, apart from the statement's expressions. `None` stands
    /// for all.
    fn columns_for_writing(
        &self,
        named: &Table,
        holder: &Table,
        assigned: &[usize],
    ) -> Result<Option<Vec<usize>>> {
        let catalog = self.catalog();
        let rules = catalog.rules(holder.oid)?;
        let has_triggers =
            !rules.triggers.is_empty() || !catalog.rules(named.oid)?.triggers.is_empty();
        // Two parts of a compound statement may lock one row, and must then agree on its values.
        if has_triggers || self.compound.get().is_some() {
            return Ok(None);
        }
        let mut columns = rules.constrained_columns();
        for ancestor in catalog.objects().ancestors(holder.oid) {
            let Some((_, keys)) = &catalog.objects().options(ancestor).partitioning else {
                continue;
            };
            let parent = catalog.require(ancestor)?;
            for key in keys {
                let name = key.column().map(|position| &parent.columns[position].name);
                // A row that may move to another partition takes its values along.
                match name.and_then(|name| holder.column(name)) {
                    Some(own) if !assigned.contains(&own) => columns.push(own),
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some(columns))
    }

    /// Whether a NULL in the new version of a locked row stands for a value that was not read.
    pub(crate) fn is_unread(&self, table: &Table, row: &[Datum], position: usize) -> bool {
        let Some(Datum::Bytea(key)) = row.get(table.key_position()) else {
            return false;
        };
        let is_match =
            |old: &OldValue| old.stored.position == position && old.state == OldState::Unchanged;
        self.old_values.get(key).iter().any(is_match)
    }

    /// Whether a stored row is the version that the statement has locked and decoded as `old`.
    pub(crate) fn is_locked_version(
        &self,
        table: &Table,
        (key, value): StoredRow<'_>,
        old: &[Datum],
    ) -> Result<bool> {
        let (values, plain) = large::split(value)?;
        let old_values = self.old_values.get(key);
        let mut old = old.to_vec();
        for own in &old_values {
            old[own.stored.position] = Datum::Null;
        }
        let encoded = |row: &[Datum]| layout::encode_row(table, row, &mut Vec::new());
        let stored = layout::decode_row(table, key, plain, |_| true)?;
        let has_same_values = old_values.iter().map(|own| &own.stored).eq(&values);
        Ok(has_same_values && encoded(&stored) == encoded(&old))
    }
}

impl Rules {
    /// The columns that the table's indexes, constraints and generated columns depend on, except
    /// `NOT NULL` and partition bounds.
    fn constrained_columns(&self) -> Vec<usize> {
        let mut columns = Vec::from_iter(self.row_expressions().flat_map(Expr::columns));
        columns.extend(self.indexes.iter().flat_map(|index| &index.covered));
        columns.extend(self.generated.iter().map(|(position, _)| position));
        columns.extend(self.outgoing.iter().flat_map(|link| &link.columns));
        columns.extend(&self.constrained);
        columns
    }
}
