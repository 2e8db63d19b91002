//! Foreign key enforcement.
//!
//! A statement records the key values that it starts to reference and those that it removes. At its
//! end, or at commit for a deferred constraint, a value is a violation if a child row has it and no
//! parent row does. Checks read the newest committed data, and the locks described in
//! [`super::writer`] keep their results true until commit.
//!
//! A large statement spills those values in batches, and enforces those in their order.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sql_planner::Expr;
use sql_planner::binder::sort_key;
use sql_planner::metadata::{Index, Privilege, ReferentialAction, Table};
use sql_planner::objects::{self, Deferral, IndexOptions};
use sql_storage::{Isolation, LockMode, LockWait, View};
use sql_types::codec::encode_row;
use sql_types::{Collation, Datum, Error, Result, Type};

use super::deferred::verify_written;
use super::writer::Change;
use super::{Returning, Target, concurrent_update, default_values, format_values};
use crate::catalog::Catalog;
use crate::catalog::inheritance::inherited_index;
use crate::catalog::partitions::position_in;
use crate::catalog::rules::{Link, Rules, index_key, require_current_collations};
use crate::evaluation::Context;
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::query::access::{AccessPath, column_in};
use crate::evaluation::query::scan::{Cursor, project};
use crate::evaluation::session_state::deferred::{KeyEvent, Pending, Work};
use crate::evaluation::statement_state::{ChangedKeys, KeyChanges};
use crate::foundation::offload::leave_io_thread;
use crate::foundation::spillable::{Encode, Spillable, is_batch_full};
use crate::foundation::{Row, layout};

/// The index entries that some values reference, and the tables of those that are not rows
/// themselves.
type ParentKeys = (Vec<Bytes>, Vec<Option<Arc<Table>>>);

impl KeyChanges {
    pub(super) fn new(context: &Context, rules: Arc<Rules>) -> Self {
        let is_enforced = !rules.skips_foreign_keys && !context.settings.is_replica;
        Self {
            rules,
            spilled: Vec::new(),
            keys: ChangedKeys::default(),
            is_enforced,
            budget: context.budget(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spilled.is_empty() && self.keys.is_empty()
    }

    fn spill(&mut self, context: &Context) -> Result<()> {
        self.spilled.push(context.spill(&self.keys)?);
        self.keys = ChangedKeys::default();
        self.budget.clear();
        Ok(())
    }

    pub(super) fn record(&mut self, context: &Context, change: &Change) -> Result<()> {
        // Not afterwards, because `record_move` amends the last change.
        if is_batch_full(self.budget.bytes(), context.memory()) {
            self.spill(context)?;
        }
        for (position, _) in self
            .rules
            .indexes
            .iter()
            .enumerate()
            .filter(|(_, index)| index.is_checked_later())
        {
            if let ([old, new], Some(version)) = (change.entries(position), &change.new)
                && old != new
            {
                self.budget
                    .charge_bytes(size_of::<Bytes>() + version.key.len())?;
                self.keys
                    .unchecked
                    .entry(position)
                    .or_default()
                    .push(version.key.clone());
            }
        }
        if !self.is_enforced {
            return Ok(());
        }
        let values = |columns: &[usize]| {
            [&change.old, &change.new].map(|version| {
                version
                    .as_ref()
                    .map(|version| project(&version.row, columns))
            })
        };
        for (position, link) in self.rules.outgoing.iter().enumerate() {
            // A row that moves in the table or in an index could escape the scan of a transaction
            // that is removing its parent.
            let has_moved = change.has_moved()
                || self
                    .rules
                    .indexes
                    .iter()
                    .enumerate()
                    .any(|(number, index)| {
                        let [old, new] = change.entries(number);
                        let searchable = &index.definition.keys[..if index.has_terms() {
                            index.keys.len()
                        } else {
                            1
                        }];
                        old != new
                            && searchable.iter().any(|key| {
                                key.column()
                                    .is_some_and(|column| link.columns.contains(&column))
                            })
                    });
            if let [old, Some(new)] =
                values(&link.columns).map(|value| value.map(|value| link.in_parent_types(value)))
                && (has_moved || old.as_ref() != Some(&new))
                && link.needs_parent(&new)
                && self
                    .keys
                    .referenced
                    .entry(position)
                    .or_default()
                    .insert(new.clone())
            {
                self.budget.charge_row(&new)?;
            }
        }
        for (position, link) in self.rules.incoming.iter().enumerate() {
            if let [Some(old), new] = values(&link.columns_in(&self.rules.table))
                && new.as_ref().is_none_or(|new| !is_identical(new, &old))
                && !old.iter().any(Datum::is_null)
            {
                self.budget.charge_row(&old)?;
                self.keys
                    .removed
                    .entry(position)
                    .or_default()
                    .insert(old, new);
            }
        }
        Ok(())
    }

    /// Turns a recorded deletion into an update, for the foreign keys that also reference the row's
    /// new partition.
    pub(super) fn record_move(
        &mut self,
        old: &[Datum],
        new: &[Datum],
        to: &Rules,
        catalog: &Catalog,
    ) {
        for (position, removed) in &mut self.keys.removed {
            let link = &self.rules.incoming[*position];
            if catalog
                .objects()
                .ancestors(to.table.oid)
                .any(|oid| oid == link.parent.oid)
            {
                let columns = link.columns_in(&self.rules.table);
                removed
                    .entry(project(old, &columns))
                    .and_modify(|replacement| *replacement = Some(project(new, &columns)));
            }
        }
    }
}

/// Converts between `character` and the other string types, as their casts do.
fn padded_as(value: Datum, ty: Type) -> Datum {
    match value {
        Datum::Text(text) if ty.base() == Type::Bpchar => Datum::Bpchar(text),
        Datum::Bpchar(text) if ty.base() != Type::Bpchar => text.trim_end_matches(' ').into(),
        other => other,
    }
}

/// A row that has only these columns.
fn sparse_row(table: &Table, positions: &[usize], value: &[Datum]) -> Row {
    let mut row = vec![Datum::Null; table.key_position() + 1];
    positions
        .iter()
        .zip(value)
        .for_each(|(position, value)| row[*position] = value.clone());
    row
}

/// Stricter than equality, so that a change from 1.0 to 1.00 cascades.
fn is_identical(a: &[Datum], b: &[Datum]) -> bool {
    let mut left = Vec::new();
    let mut right = Vec::new();
    encode_row(a, &mut left);
    encode_row(b, &mut right);
    left == right
}

/// Runs referential actions until no more keys change, then verifies or defers the checks.
pub(super) async fn enforce(context: &Context, changes: Vec<KeyChanges>) -> Result<()> {
    let mut enforcement = Enforcement {
        context,
        queue: VecDeque::from(changes),
        checks: Vec::new(),
        is_large: false,
    };
    while let Some(changes) = enforcement.queue.pop_front() {
        enforcement.is_large |= !changes.spilled.is_empty();
        for keys in changes.spilled {
            enforcement.act(&changes.rules, keys.into_loaded()?).await?;
        }
        enforcement.act(&changes.rules, changes.keys).await?;
    }
    verify_or_defer(context, enforcement.checks).await
}

/// Key values that must have a parent or no child, once all actions have run.
type Check = (Arc<Link>, KeyEvent, Spillable<BTreeSet<Row>>);

struct Enforcement<'a> {
    context: &'a Context,
    queue: VecDeque<KeyChanges>,
    checks: Vec<Check>,
    /// Set once changes have spilled. All that they cause then spills too, or what is left of each
    /// batch would add up.
    is_large: bool,
}

impl Enforcement<'_> {
    fn keep<T: Encode>(&self, batch: T) -> Result<Spillable<T>> {
        if self.is_large {
            self.context.spill(&batch)
        } else {
            Ok(Spillable::Resident(batch))
        }
    }

    fn add_check(
        &mut self,
        link: &Arc<Link>,
        event: KeyEvent,
        values: BTreeSet<Row>,
    ) -> Result<()> {
        let values = self.keep(values)?;
        self.checks.push((link.clone(), event, values));
        Ok(())
    }

    /// Runs the actions of one batch.
    async fn act(&mut self, rules: &Arc<Rules>, keys: ChangedKeys) -> Result<()> {
        let context = self.context;
        let ChangedKeys {
            referenced,
            removed,
            unchecked,
        } = keys;
        context.check_interrupt()?;
        for (position, keys) in unchecked {
            let index = &rules.indexes[position];
            let source = rules.table.oid;
            let constraint = rules
                .table
                .constraints
                .iter()
                .find(|own| own.index() == Some(index.definition.oid))
                .map_or(0, |own| own.oid);
            let pending = Pending {
                constraint,
                deferral: index.options.deferral.unwrap_or_default(),
                source,
                work: Work::Index(index.definition.oid, self.keep(keys)?),
            };
            let due = context
                .session()
                .variables()
                .deferred
                .postpone(pending, context)?;
            if let Some(Work::Index(index, keys)) = due {
                verify_written(context, rules, index, &keys.into_loaded()?).await?;
            }
        }
        for (position, mut changed) in removed {
            let link = &rules.incoming[position];
            link.keep_possible(context, &mut changed)?;
            if changed.is_empty() {
                continue;
            }
            context.guard(link.child.oid);
            let (deleted, updated): (BTreeMap<_, _>, BTreeMap<_, _>) =
                changed.into_iter().partition(|(_, new)| new.is_none());
            for (action, replacements) in
                [(link.key.on_delete, deleted), (link.key.on_update, updated)]
                    .into_iter()
                    .filter(|(_, all)| !all.is_empty())
            {
                let values = replacements.keys().cloned().collect();
                if !matches!(
                    action,
                    ReferentialAction::NoAction | ReferentialAction::Restrict
                ) {
                    context.is_cascading.store(true, Ordering::Relaxed);
                    let caused = link
                        .propagate(context, action, &values, &replacements)
                        .await;
                    context.is_cascading.store(false, Ordering::Relaxed);
                    for mut changes in caused? {
                        if self.is_large {
                            changes.spill(context)?;
                        }
                        self.queue.push_back(changes);
                    }
                }
                match action {
                    ReferentialAction::NoAction | ReferentialAction::SetDefault => {
                        self.add_check(link, KeyEvent::Removed, values)?
                    }
                    ReferentialAction::Restrict => {
                        self.add_check(link, KeyEvent::Restricted, values)?
                    }
                    ReferentialAction::Cascade | ReferentialAction::SetNull => {}
                }
            }
        }
        for (position, values) in referenced {
            context.guard_to_lock(rules.outgoing[position].parent.oid);
            self.add_check(&rules.outgoing[position], KeyEvent::Referenced, values)?;
        }
        Ok(())
    }
}

async fn verify_or_defer(context: &Context, checks: Vec<Check>) -> Result<()> {
    for (link, event, values) in checks {
        let source = if event == KeyEvent::Referenced {
            link.child.oid
        } else {
            link.parent.oid
        };
        let deferral = Deferral {
            deferrable: link.key.deferrable && event != KeyEvent::Restricted,
            initially_deferred: link.key.initially_deferred,
        };
        let pending = Pending {
            constraint: link.oid,
            deferral,
            source,
            work: Work::ForeignKey(link.child.oid, event, values),
        };
        let due = context
            .session()
            .variables()
            .deferred
            .postpone(pending, context)?;
        if let Some(Work::ForeignKey(.., values)) = due {
            link.verify(context, event, values.into_loaded()?).await?;
        }
    }
    Ok(())
}

impl Link {
    /// Checks existing child rows during DDL, against the newest parents.
    pub(in crate::statements) async fn validate(
        &self,
        context: &Context,
        rows: &[Row],
    ) -> Result<()> {
        let values: BTreeSet<_> = rows
            .iter()
            .map(|row| self.referenced_by(row))
            .filter(|value| self.needs_parent(value))
            .collect();
        let parents = context
            .transaction()
            .get(&self.parent_keys(context, &values)?.0, View::Latest)
            .await?;
        let orphan = values
            .iter()
            .zip(parents)
            .find(|(_, parent)| parent.is_none());
        orphan.map_or(Ok(()), |(value, _)| {
            Err(self.violation(context, KeyEvent::Referenced, value))
        })
    }

    /// The key that a child's row references.
    fn referenced_by(&self, row: &[Datum]) -> Row {
        self.in_parent_types(project(row, &self.columns))
    }

    /// Keys are compared in the parent's types.
    fn in_parent_types(&self, mut value: Row) -> Row {
        for (field, position) in value.iter_mut().zip(&self.key.columns) {
            *field = padded_as(std::mem::take(field), self.parent.columns[*position].ty);
        }
        value
    }

    /// The collation of a part of a key, if it makes texts with different bytes equal.
    fn nondeterministic_collation(&self, part: usize) -> Option<Collation> {
        let (_, options) = &self.index;
        let position = self.index_order.iter().position(|own| *own == part)?;
        // The index of a partitioned table has no entries, and so only its declared collations.
        let declared = options.declared_collations.get(&position).copied();
        let of_column = self.parent.columns[self.key.columns[part]].collation;
        declared
            .or(of_column)
            .filter(|own| own.is_nondeterministic())
    }

    /// A form of a key that is the same for all equal ones.
    fn comparable(&self, mut value: Row) -> Row {
        for (part, field) in value.iter_mut().enumerate() {
            if let Some(collation) = self.nondeterministic_collation(part) {
                *field = collation.comparable(field);
            }
        }
        value
    }

    fn all_comparable<'a>(&self, values: &'a BTreeSet<Row>) -> Cow<'a, BTreeSet<Row>> {
        if self.compares_bytes() {
            return Cow::Borrowed(values);
        }
        let keys = values.iter().map(|value| self.comparable(value.clone()));
        Cow::Owned(keys.collect())
    }

    fn compares_bytes(&self) -> bool {
        (0..self.columns.len()).all(|part| self.nondeterministic_collation(part).is_none())
    }

    /// Whether exactly one of a pair of columns has the type `character`.
    fn mixes_padding(&self, part: usize) -> bool {
        let [own, referenced] = [
            &self.child.columns[self.columns[part]],
            &self.parent.columns[self.key.columns[part]],
        ];
        (own.ty.base() == Type::Bpchar) != (referenced.ty.base() == Type::Bpchar)
    }

    /// Under `MATCH FULL` a partly NULL value needs a parent, and can never have one.
    fn needs_parent(&self, value: &[Datum]) -> bool {
        if self.key.match_full {
            !value.iter().all(Datum::is_null)
        } else {
            !value.iter().any(Datum::is_null)
        }
    }

    /// The referenced columns in the parent or one of its partitions.
    fn columns_in(&self, table: &Table) -> Cow<'_, [usize]> {
        let moved = self
            .key
            .columns
            .iter()
            .map(|position| position_in(table, &self.parent, *position));
        if table.oid == self.parent.oid {
            Cow::Borrowed(&self.key.columns)
        } else {
            moved.collect()
        }
    }

    /// Drops the values that are outside the bounds of the child, if it is a partition by the
    /// foreign key's columns.
    fn keep_possible(
        &self,
        context: &Context,
        values: &mut BTreeMap<Row, Option<Row>>,
    ) -> Result<()> {
        let catalog = context.catalog();
        let mut is_bounded = None;
        for ancestor in catalog
            .objects()
            .ancestors(self.child.oid)
            .skip(1)
            .filter_map(|oid| catalog.table(oid))
        {
            let mut keys = catalog
                .objects()
                .options(ancestor.oid)
                .partitioning
                .iter()
                .flat_map(|(_, keys)| keys);
            *is_bounded.get_or_insert(true) &= keys.all(|key| {
                key.column().is_some_and(|column| {
                    self.columns
                        .contains(&position_in(&self.child, ancestor, column))
                })
            });
        }
        let has_same_padding = (0..self.columns.len()).all(|part| !self.mixes_padding(part));
        if is_bounded == Some(true) && has_same_padding && self.compares_bytes() {
            let rules = catalog.rules(self.child.oid)?;
            values.retain(|value, _| {
                context
                    .is_within_bounds(&rules, &sparse_row(&self.child, &self.columns, value))
                    .unwrap_or(true)
            });
        }
        Ok(())
    }

    fn parent_keys(&self, context: &Context, values: &BTreeSet<Row>) -> Result<ParentKeys> {
        let catalog = context.catalog();
        let partitioned = catalog
            .objects()
            .is_partitioned(self.parent.oid)
            .then(|| catalog.rules(self.parent.oid))
            .transpose()?;
        let entries = values.iter().map(|value| {
            let entry = |table: &Arc<Table>, index: &Index, options: &IndexOptions| {
                require_current_collations(index, options)?;
                Ok((
                    index_key(
                        index,
                        options,
                        self.index_order.iter().map(|part| &value[*part]),
                    )
                    .into(),
                    (!index.primary).then(|| table.clone()),
                ))
            };
            // A value that no partition takes is looked up in the parent, which has no rows.
            let routed = partitioned.clone().and_then(|rules| {
                context
                    .route(rules, sparse_row(&self.parent, &self.key.columns, value))
                    .ok()
            });
            let Some((holder, _)) = routed else {
                return entry(&self.parent, &self.index.0, &self.index.1);
            };
            let index = inherited_index(catalog, &self.parent, &self.index.0, &holder.table);
            let index = index.ok_or_else(|| {
                error!(
                    INVALID_FOREIGN_KEY,
                    "partition \"{}\" lacks the referenced key", holder.table.name
                )
            })?;
            context.guard_to_lock(self.parent.oid);
            context.guard_to_lock_through(&self.parent, &holder.table);
            let options = catalog.objects().index_options(holder.table.oid, index.oid);
            entry(&holder.table, index, &options)
        });
        entries.collect()
    }

    pub(super) async fn verify(
        &self,
        context: &Context,
        event: KeyEvent,
        mut values: BTreeSet<Row>,
    ) -> Result<()> {
        let transaction = context.transaction();
        let (keys, tables) = self.parent_keys(context, &values)?;
        let row_tables = tables.iter().map(|table| Some(table.as_ref()?.storage));
        if event == KeyEvent::Referenced
            && transaction.assume_present(keys.iter().zip(row_tables))?
        {
            return Ok(());
        }
        if event == KeyEvent::Referenced && tables.iter().any(Option::is_some) {
            // FOR UPDATE locks only the parent's row, not its index entries.
            let entries = transaction.get(&keys, View::Latest).await?;
            let rows: Vec<_> = tables
                .iter()
                .zip(entries)
                .filter_map(|(table, entry)| Some(layout::referenced_key(table.as_ref()?, &entry?)))
                .collect();
            transaction.lock_referenced_keys(&rows).await?;
        }
        if event != KeyEvent::Restricted {
            let parents = transaction.lock_referenced_keys(&keys).await?;
            if transaction.isolation() != Isolation::ReadCommitted
                && parents
                    .iter()
                    .any(|parent| parent.changed && parent.value.is_none())
            {
                return Err(concurrent_update());
            }
            values = values
                .into_iter()
                .zip(parents)
                .filter(|(_, parent)| parent.value.is_none())
                .map(|(value, _)| value)
                .collect();
        }
        if values.is_empty() {
            return Ok(());
        }
        let mut cursor = self.children(context, &values)?;
        let values = self.all_comparable(&values);
        while let Some(rows) = cursor.next_unfiltered(context).await? {
            cursor.count(context, rows.len(), 0);
            if let Some((row, _)) = self
                .lock_children(context, rows, &values, LockMode::KeyShare)
                .await?
                .first()
            {
                return Err(self.violation(context, event, &project(row, &self.columns)));
            }
        }
        Ok(())
    }

    /// Applies `CASCADE`, `SET NULL` or `SET DEFAULT`, and returns the key changes that this causes
    /// in turn.
    async fn propagate(
        &self,
        context: &Context,
        action: ReferentialAction,
        values: &BTreeSet<Row>,
        replacements: &BTreeMap<Row, Option<Row>>,
    ) -> Result<Vec<KeyChanges>> {
        leave_io_thread().await;
        let rules = context.catalog().rules(self.child.oid)?;
        let deletes =
            action == ReferentialAction::Cascade && replacements.values().all(Option::is_none);
        context.require_owner_privilege(
            self.child.oid,
            if deletes {
                Privilege::Delete
            } else {
                Privilege::Update
            },
        )?;
        let event = if deletes {
            objects::Event::Delete
        } else {
            objects::Event::Update
        };
        let mut target = Target::new(
            context,
            rules.clone(),
            Arc::default(),
            &[event],
            self.columns.clone(),
        )?;
        let mode = if deletes {
            LockMode::Update
        } else {
            LockMode::NoKeyUpdate
        };
        // The cursor sees this statement's writes, so nothing is written until it ends.
        let mut cursor = self.children(context, values)?;
        let values = self.all_comparable(values);
        let replacements: BTreeMap<_, _> = replacements
            .iter()
            .map(|(old, new)| (self.comparable(old.clone()), new.as_ref()))
            .collect();
        let mut batches = Vec::new();
        let mut changes = Vec::new();
        let mut budget = context.budget();
        while let Some(rows) = cursor.next_unfiltered(context).await? {
            let rows_read = rows.len();
            let children = self.lock_children(context, rows, &values, mode).await?;
            cursor.count(context, rows_read, children.len());
            for (old, changed) in children {
                if changed && context.transaction().isolation() != Isolation::ReadCommitted {
                    return Err(concurrent_update());
                }
                budget.charge_row(&old)?;
                let replacement = replacements[&self.comparable(self.referenced_by(&old))];
                let new = if deletes {
                    None
                } else {
                    Some(
                        self.redirect(context, &rules, action, old.clone(), replacement)
                            .await?,
                    )
                };
                changes.push((old, new));
                if is_batch_full(budget.bytes(), context.memory()) {
                    batches.push(context.spill(&std::mem::take(&mut changes))?);
                    budget.clear();
                }
            }
        }
        batches.push(Spillable::Resident(changes));
        let mut returning = Returning::new(context, &[]);
        for batch in batches {
            target.change(batch.into_loaded()?, &mut returning).await?;
        }
        target.end()
    }

    async fn redirect(
        &self,
        context: &Context,
        rules: &Rules,
        action: ReferentialAction,
        mut row: Row,
        replacement: Option<&Row>,
    ) -> Result<Row> {
        let options = context.catalog().objects().options(self.child.oid);
        let listed = options
            .delete_set_columns
            .get(&self.oid)
            .filter(|_| replacement.is_none());
        for (part, &position) in self.columns.iter().enumerate() {
            if listed.is_some_and(|listed| !listed.contains(&position)) {
                continue;
            }
            let from = &self.parent.columns[self.key.columns[part]];
            let to = &self.child.columns[position];
            row[position] = match (action, replacement) {
                (ReferentialAction::Cascade, Some(value)) => {
                    sql_types::cast(value[part].clone(), from.ty, to.ty, context)?
                        .apply_typmod(to.ty, to.typmod, false)?
                }
                (ReferentialAction::SetDefault, _) => {
                    default_values(context, rules, position, 1).await?.remove(0)
                }
                _ => Datum::Null,
            };
        }
        Ok(row)
    }

    /// A cursor whose key ranges contain every child row with one of the values.
    fn children(&self, context: &Context, values: &BTreeSet<Row>) -> Result<Cursor> {
        let mut conditions = Vec::new();
        for (part, position) in self.columns.iter().enumerate() {
            let ty = self.child.columns[*position].ty;
            // Any number of spaces may follow the value of a `character` parent.
            if self.mixes_padding(part) && ty.base() != Type::Bpchar {
                continue;
            }
            let list: Vec<_> = values
                .iter()
                .map(|value| padded_as(value[part].clone(), ty))
                .collect();
            if list.contains(&Datum::Null) {
                continue;
            }
            let mut condition = column_in(&self.child, *position, list);
            if let Some(collation) = self.nondeterministic_collation(part) {
                for operand in &mut condition.args {
                    *operand = sort_key(operand, collation)?;
                }
            }
            conditions.push(condition);
        }
        let filter = Expr::and(conditions);
        let columns = self
            .columns
            .iter()
            .copied()
            .chain([self.child.key_position()]);
        Ok(Cursor::new(
            Arc::new(AccessPath::new(
                context.catalog().rules(self.child.oid)?,
                Some(filter),
                columns,
            )),
            View::Latest,
            None,
        ))
    }

    /// Locks the rows that have one of the [comparable](Self::comparable) values.
    /// Returns those that still do, and whether each is
    /// newer than the snapshot.
    async fn lock_children(
        &self,
        context: &Context,
        rows: Vec<Row>,
        values: &BTreeSet<Row>,
        mode: LockMode,
    ) -> Result<Vec<(Row, bool)>> {
        let matches = |row: &Row| values.contains(&self.comparable(self.referenced_by(row)));
        let keys = rows
            .iter()
            .filter(|row| matches(row))
            .map(|row| layout::row_key(&self.child, row))
            .collect::<Result<Vec<_>>>()?;
        let wanted = (0..self.child.columns.len()).map(|own| self.columns.contains(&own));
        let wanted = Vec::from_iter(wanted);
        let uses = match mode {
            LockMode::KeyShare => ColumnUse::Read(&wanted),
            _ => ColumnUse::Change {
                read: &self.columns,
                assigned: &self.columns,
            },
        };
        let mut children = Vec::new();
        for (key, locked) in keys.iter().zip(
            context
                .transaction()
                .lock_keys(&keys, mode, LockWait::Block)
                .await?,
        ) {
            let Some(value) = locked.value else { continue };
            let row = context
                .decode_locked_row(&self.child, &self.child, (key, &value), uses)
                .await?;
            children.extend(row.filter(matches).map(|row| (row, locked.changed)));
        }
        Ok(children)
    }

    fn violation(&self, context: &Context, event: KeyEvent, value: &[Datum]) -> Error {
        let name = &self.name;
        let child = &self.child.name;
        let parent = &self.parent.name;
        let (table, columns, message, problem) = if event == KeyEvent::Referenced {
            let message = format!(
                "insert or update on table \"{child}\" violates foreign key constraint \"{name}\""
            );
            (
                &self.child,
                &self.columns,
                message,
                format!("is not present in table \"{parent}\""),
            )
        } else {
            let message = format!(
                "update or delete on table \"{parent}\" violates foreign key constraint \"{name}\" \
                 on table \"{child}\""
            );
            (
                &self.parent,
                &self.key.columns,
                message,
                format!("is still referenced from table \"{child}\""),
            )
        };
        let columns = columns.iter().map(|position| &table.columns[*position]);
        let values = format_values(
            context,
            value.iter().zip(columns.clone().map(|column| column.ty)),
        );
        let names = columns
            .map(|column| column.name.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        let error = context.violation(
            error!(FOREIGN_KEY_VIOLATION, "{message}"),
            table,
            format!("Key ({names})=({values}) {problem}."),
        );
        error
            .with_schema(&self.child.schema)
            .with_table(child)
            .with_constraint(name)
    }
}
