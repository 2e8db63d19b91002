//! Writes rows and their index entries.
//!
//! Uniqueness and foreign keys rest on locks on the keys of unique indexes, whether or not the key
//! exists:
//!
//! | Operation | Lock |
//! | --- | --- |
//! | Adding a key, or updating a row in place | `NoKeyUpdate` |
//! | Removing a key, or changing a row's unique columns | `Update` |
//! | Referencing a key | `KeyShare`, which conflicts only with `Update` |
//!
//! Entries of other indexes are covered by their row's lock.
//!
//! While a unique index is built concurrently, some rows lack their entry and may have duplicates.
//! An entry is then removed only if it belongs to the row, and one that is written again is checked
//! like a new one.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::metadata::{Privilege, Table};
use sql_storage::{KeySet, LockMode, LockWait, Locked};
use sql_types::{Datum, Result, Type};

use super::concurrent_update;
use super::deferred::verify_written;
use super::large_values::{Replaced, store_row};
use crate::catalog::rules::{BoundIndex, ColumnDefault, IndexEntry, Rules};
use crate::evaluation::Context;
use crate::evaluation::row_numbers::RowNumbers;
use crate::evaluation::statement_state::KeyChanges;
use crate::foundation::layout::large::PLAIN_BYTES_MAX;
use crate::foundation::{Row, layout, lock};

/// One version of a row, with the keys under which it is stored.
pub(super) struct Version {
    pub(super) row: Row,
    pub(super) key: Bytes,
    /// By index position.
    pub(super) entries: Vec<Option<IndexEntry>>,
}

/// An insert, update or delete.
pub(super) struct Change {
    pub(super) old: Option<Version>,
    pub(super) new: Option<Version>,
}

impl Change {
    pub(super) fn has_moved(&self) -> bool {
        self.old.as_ref().map(|old| &old.key) != self.new.as_ref().map(|new| &new.key)
    }

    pub(super) fn entries(&self, index: usize) -> [Option<&IndexEntry>; 2] {
        [&self.old, &self.new].map(|version| version.as_ref()?.entries[index].as_ref())
    }

    /// Whether the old entry is removed and the new one added.
    fn replaces_entry(&self, position: usize, index: &BoundIndex) -> bool {
        let [old, new] = self.entries(position);
        old != new || (index.options.is_invalid && (self.has_moved() || !index.covered.is_empty()))
    }
}

/// Applies one statement's changes to one table.
pub(crate) struct Writer {
    pub(super) context: Arc<Context>,
    pub(super) rules: Arc<Rules>,
    /// The current state of the unique keys locked for this batch.
    pub(super) claimed: HashMap<Bytes, Locked>,
    pub(super) key_changes: KeyChanges,
    /// The key of the row that was last written.
    pub(super) last_key: Option<Bytes>,
    buffer: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(context: &Context, rules: Arc<Rules>) -> Self {
        let key_changes = KeyChanges::new(context, rules.clone());
        Self {
            context: context.shared(),
            rules,
            claimed: HashMap::new(),
            key_changes,
            last_key: None,
            buffer: Vec::new(),
        }
    }

    /// Fills new storage with rows during DDL, as they are. It evaluates and enforces only the
    /// indexes.
    pub(crate) async fn load(context: &Context, rules: &Arc<Rules>, rows: Vec<Row>) -> Result<()> {
        let mut writer = Self::new(context, rules.clone());
        let changes = writer.with_new_keys(rows, |_| Ok(())).await?;
        writer.write(&changes).await?;
        let keys: Vec<_> = changes
            .into_iter()
            .filter_map(|change| Some(change.new?.key))
            .collect();
        for index in rules
            .indexes
            .iter()
            .filter(|index| index.is_checked_later())
        {
            verify_written(context, rules, index.definition.oid, &keys).await?;
        }
        Ok(())
    }

    /// Validates new rows and assigns their keys.
    pub(super) async fn insertions(&self, rows: Vec<Row>) -> Result<Vec<Change>> {
        self.with_new_keys(rows, |row| self.complete(row)).await
    }

    async fn with_new_keys(
        &self,
        rows: Vec<Row>,
        prepare: impl Fn(&mut [Datum]) -> Result<()>,
    ) -> Result<Vec<Change>> {
        self.context.check_interrupt()?;
        tokio::task::consume_budget().await;
        let table = &self.rules.table;
        let needs_numbers = table.primary_key().is_none() && !rows.is_empty();
        let first = if needs_numbers {
            self.context
                .transaction()
                .unique_ids(rows.len() as u64)
                .await?
        } else {
            0
        };
        let changes = rows.into_iter().zip(first..).map(|(mut row, number)| {
            prepare(&mut row)?;
            let numbered = || layout::key(table.storage, [&Datum::Int(number as i64)]).into();
            Ok(Change {
                old: None,
                new: Some(self.new_version(row, numbered)?),
            })
        });
        changes.collect()
    }

    /// Validates the replacement or removal of a row that the caller has locked.
    pub(super) fn replacement(&self, old: Row, new: Option<Row>) -> Result<Change> {
        let key = layout::row_key(&self.rules.table, &old)?;
        let new = new
            .map(|mut row| {
                self.complete(&mut row)
                    .and_then(|()| self.new_version(row, || key.clone()))
            })
            .transpose()?;
        Ok(Change {
            old: Some(self.version(old, key)?),
            new,
        })
    }

    /// Computes the generated columns of a row, and validates it.
    fn complete(&self, row: &mut [Datum]) -> Result<()> {
        self.rules.compute_generated(&self.context, row)?;
        self.rules.check(&self.context, row)
    }

    fn new_version(&self, row: Row, numbered: impl FnOnce() -> Bytes) -> Result<Version> {
        let key = self
            .rules
            .table
            .primary_key()
            .map_or_else(numbered, |index| {
                layout::key(
                    index.storage,
                    index
                        .keys
                        .iter()
                        .filter_map(|key| Some(&row[key.column()?])),
                )
                .into()
            });
        self.version(row, key)
    }

    fn version(&self, row: Row, key: Bytes) -> Result<Version> {
        let entries = self
            .rules
            .indexes
            .iter()
            .map(|index| index.entry(&self.context, &row, &key))
            .collect::<Result<_>>()?;
        Ok(Version { row, key, entries })
    }

    /// Locks keys and records their state in `claimed`.
    pub(super) async fn claim(&mut self, mut keys: Vec<Bytes>) -> Result<()> {
        keys.retain(|key| !self.claimed.contains_key(key));
        if !keys.is_empty() {
            let locked = self
                .context
                .transaction()
                .lock_keys(&keys, LockMode::NoKeyUpdate, LockWait::Block)
                .await?;
            self.claimed.extend(keys.into_iter().zip(locked));
        }
        Ok(())
    }

    /// Like [`Self::claim`], for keys that are wanted only if they are free.
    pub(super) async fn claim_new(&mut self, mut keys: Vec<Bytes>) -> Result<()> {
        keys.retain(|key| !self.claimed.contains_key(key));
        if !keys.is_empty() {
            let locked = Box::pin(self.context.transaction().lock_new_keys(&keys)).await?;
            self.claimed.extend(keys.into_iter().zip(locked));
        }
        Ok(())
    }

    /// Applies changes in order. Deleted rows must be locked with `Update`.
    pub(super) async fn write(&mut self, changes: &[Change]) -> Result<()> {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for change in changes {
            for (position, bound) in self.rules.indexes.iter().enumerate() {
                let index = &bound.definition;
                let [old, new] = change.entries(position);
                if index.unique
                    && change.replaces_entry(position, bound)
                    && !(index.primary && new.is_none())
                {
                    // FOR KEY SHARE locks only the row, and protects every key that a foreign key
                    // could reference.
                    let is_referable = !index.primary
                        && !bound.options.is_invalid
                        && index.predicate.is_none()
                        && index.columns().is_some();
                    removed.extend(
                        change
                            .old
                            .iter()
                            .filter(|_| is_referable && new.is_some())
                            .map(|version| version.key.clone()),
                    );
                    removed.extend(
                        old.filter(|entry| entry.unique)
                            .map(|entry| entry.key.clone()),
                    );
                    added.extend(
                        new.filter(|entry| entry.unique)
                            .map(|entry| entry.key.clone()),
                    );
                }
            }
        }
        if !removed.is_empty() {
            let locked = Box::pin(self.context.transaction().lock_keys(
                &removed,
                LockMode::Update,
                LockWait::Block,
            ))
            .await?;
            if self
                .rules
                .indexes
                .iter()
                .any(|index| index.options.is_invalid)
            {
                self.claimed.extend(removed.into_iter().zip(locked));
            }
        }
        if self.claimed.is_empty() && added.len() > 1 {
            Box::pin(self.context.transaction().lock_vacant_keys(&mut added)).await?;
        }
        self.claim_new(added).await?;
        for change in changes {
            let stored = self.encode(change).await?;
            self.apply(change, stored)?;
        }
        for (position, index) in self.rules.indexes.iter().enumerate() {
            if index.has_terms() {
                Box::pin(self.write_terms(changes, position, index)).await?;
            }
        }
        Ok(())
    }

    async fn write_terms(
        &self,
        changes: &[Change],
        position: usize,
        index: &BoundIndex,
    ) -> Result<()> {
        let replacements: Vec<_> = changes
            .iter()
            .filter(|change| change.replaces_entry(position, index))
            .map(|change| change.entries(position))
            .collect();
        let mut numbers = None;
        if index.options.numbers_rows {
            let old_entries = replacements.iter().filter_map(|[old, _]| *old);
            let old_rows = old_entries.map(|entry| entry.key.slice(layout::PREFIX_BYTES..));
            let new_count = replacements.iter().filter(|[_, new]| new.is_some()).count();
            let loading = RowNumbers::load(&self.context, index, old_rows.collect(), new_count);
            numbers = Some(loading.await?);
        }
        for versions in replacements {
            index.write_terms(&self.context, versions, numbers.as_mut())?;
        }
        Ok(())
    }

    /// The stored form of the new row, if there is one. It also writes and deletes the chunks of
    /// large values.
    async fn encode(&mut self, change: &Change) -> Result<Option<Bytes>> {
        let context = &*self.context;
        let table = &*self.rules.table;
        let mut old = change
            .old
            .as_ref()
            .map_or_else(Replaced::default, |old| Replaced {
                row: &old.row,
                values: context.old_values.take(&old.key),
            });
        let mut stored = None;
        if let Some(new) = &change.new {
            layout::write_row(table, &new.row, &mut self.buffer);
            stored = Some(
                if self.buffer.len() <= PLAIN_BYTES_MAX && old.values.is_empty() {
                    Bytes::copy_from_slice(&self.buffer)
                } else {
                    Box::pin(store_row(context, table, &self.buffer, &mut old)).await?
                },
            );
        }
        old.delete_chunks(context, table)?;
        Ok(stored)
    }

    fn apply_entry(
        &mut self,
        change: &Change,
        position: usize,
        index: &BoundIndex,
        table: &Table,
    ) -> Result<()> {
        let [old, new] = change.entries(position);
        let is_replaced = change.replaces_entry(position, index);
        if let (Some(entry), Some(version), true) =
            (old, &change.old, is_replaced && !index.definition.primary)
        {
            let holder = || {
                Some(layout::referenced_key(
                    table,
                    self.claimed.get(&entry.key)?.value.as_ref()?,
                ))
            };
            if !(index.options.is_invalid && entry.unique)
                || holder().as_ref() == Some(&version.key)
            {
                self.store(&entry.key, None)?;
            }
        }
        let (Some(entry), Some(version)) = (new, &change.new) else {
            return Ok(());
        };
        if is_replaced
            && let Some(Locked {
                value: Some(_),
                changed,
                ..
            }) = self.claimed.get(&entry.key)
        {
            // A serializable transaction has seen that the key was free.
            let is_invisible = *changed && self.context.transaction().has_read(&entry.key);
            return Err(if is_invisible {
                concurrent_update()
            } else {
                index.duplicate_error(&self.context, table, &version.row)
            });
        }
        let covered = |version: &Version| index.covering_value(table, &version.row, &version.key);
        if !index.definition.primary
            && (is_replaced
                || change.has_moved()
                || change.old.as_ref().and_then(covered) != covered(version))
        {
            self.store(
                &entry.key,
                Some(index.entry_value(table, &version.row, &version.key)),
            )?;
        }
        Ok(())
    }

    fn apply(&mut self, change: &Change, stored: Option<Bytes>) -> Result<()> {
        let rules = self.rules.clone();
        let has_moved = change.has_moved();
        for (position, index) in rules.indexes.iter().enumerate() {
            if !index.has_terms() {
                self.apply_entry(change, position, index, &rules.table)?;
            }
        }
        if let Some(old) = change.old.as_ref().filter(|_| has_moved) {
            self.store(&old.key, None)?;
        }
        if let Some(new) = &change.new {
            if has_moved {
                self.context
                    .transaction()
                    .place_row(change.old.as_ref().map(|old| &old.key), &new.key);
            }
            self.store(&new.key, stored)?;
            self.last_key = Some(new.key.clone());
        }
        if let Some(compound) = self.context.compound.get() {
            let mut written = lock(&compound.written);
            let written = written.get_or_insert_with(|| KeySet::new(self.context.memory()));
            for version in change.old.iter().chain(&change.new) {
                written.insert(version.key.clone())?;
            }
        }
        self.key_changes.record(&self.context, change)
    }

    fn store(&mut self, key: &Bytes, value: Option<Bytes>) -> Result<()> {
        if let Some(claimed) = self.claimed.get_mut(key) {
            claimed.value = value.clone();
            claimed.changed = false;
        }
        match value {
            Some(value) => self.context.transaction().put(key.clone(), value),
            None => self.context.transaction().delete(key.clone()),
        }
    }
}

/// Evaluates a column's default `count` times.
pub(crate) async fn default_values(
    context: &Context,
    rules: &Rules,
    position: usize,
    count: usize,
) -> Result<Vec<Datum>> {
    let column = &rules.table.columns[position];
    match &rules.defaults[position] {
        Some(ColumnDefault::Sequence(sequence)) if count > 0 => {
            if column.identity.is_none() {
                context.require_privilege(sequence, &[Privilege::Usage, Privilege::Update])?;
            }
            let values = context.next_values(sequence, count).await?;
            values
                .into_iter()
                .map(|value| sql_types::cast(value.into(), Type::Int8, column.ty, context))
                .collect()
        }
        Some(ColumnDefault::Expression(expr)) => {
            if count > 0 {
                context.require_calls(expr)?;
            }
            let mut values = Vec::with_capacity(count);
            let mut budget = context.budget();
            for _ in 0..count {
                let value = context.value(expr, &[]).await?;
                budget.charge_bytes(value.memory_size())?;
                values.push(value);
            }
            Ok(values)
        }
        _ => Ok(vec![Datum::Null; count]),
    }
}
