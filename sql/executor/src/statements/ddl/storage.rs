//! DDL that reads or replaces stored rows. Each scan follows the table lock and reads the newest
//! data.

use std::collections::BTreeSet;

use sql_planner::Expr;
use sql_planner::metadata::{Oid, Privilege, Table};
use sql_planner::objects::Event;
use sql_storage::{Isolation, Place};
use sql_types::{Datum, Result, sqlstate};

use super::Editor;
use crate::catalog::rules::{Link, Rules};
use crate::evaluation::Context;
use crate::evaluation::query::scan::Cursor;
use crate::foundation::layout;
use crate::statements::dml::{TriggerEvent, Writer, default_values};
use crate::syntax::{Name, ObjectKind, SequenceOption};

/// How a rewrite changes each row.
pub(super) enum Transform {
    Keep,
    FillDefault(usize),
    Compute(usize, Expr),
}

impl Transform {
    /// The column that gets new values.
    fn column(&self) -> Option<usize> {
        match self {
            Transform::Keep => None,
            Transform::FillDefault(position) | Transform::Compute(position, _) => Some(*position),
        }
    }
}

impl Editor {
    pub(super) async fn new_storage(&self) -> Result<u32> {
        let storage = self.new_oid().await?;
        self.transaction()
            .assume_empty(layout::whole_range(storage));
        Ok(storage)
    }

    pub(super) fn free_storage(&self, table: &Table) -> Result<()> {
        match ObjectKind::of(table) {
            ObjectKind::View => {}
            ObjectKind::Sequence => self
                .transaction()
                .drop_sequence(&table.storage.to_be_bytes()),
            _ => {
                let secondary = table
                    .indexes
                    .iter()
                    .filter(|index| !index.primary)
                    .map(|index| index.storage);
                secondary.chain([table.storage]).for_each(|storage| {
                    self.transaction().drop_range(layout::whole_range(storage))
                });
            }
        }
        self.mirror(table, false)?;
        self.context.free_continuous(table)
    }

    /// Saves a relation with new, empty storage.
    pub(super) async fn replace_storage(&mut self, table: Table) -> Result<()> {
        self.replace_storage_in(Place::of_storage(table.storage), table)
            .await
    }

    pub(super) async fn replace_storage_in(
        &mut self,
        place: Place,
        mut table: Table,
    ) -> Result<()> {
        self.free_storage(&table)?;
        table.storage = self.new_storage_in(place).await?;
        for index in &mut table.indexes {
            index.storage = if index.primary {
                table.storage
            } else {
                self.new_storage_in(place).await?
            };
        }
        self.save(table).await
    }

    /// Saves a new definition and copies the rows into new storage.
    pub(super) async fn rewrite(&mut self, table: Table, transform: Transform) -> Result<()> {
        self.rewrite_in(Place::of_storage(table.storage), table, transform)
            .await
    }

    /// As in PostgreSQL, the current role computes and checks only the changed column, and the
    /// table's owner builds the indexes.
    pub(super) async fn rewrite_in(
        &mut self,
        place: Place,
        table: Table,
        transform: Transform,
    ) -> Result<()> {
        let oid = table.oid;
        let width = table.columns.len();
        let mut cursor = self.scan(oid).await?;
        let mut next = cursor.next(&self.context).await?;
        // An older snapshot may still have rows in the previous format.
        let is_empty = next.as_ref().is_none_or(Vec::is_empty)
            && self.transaction().isolation() == Isolation::ReadCommitted;
        if is_empty && place == Place::of_storage(table.storage) {
            return self.save(table).await;
        }
        self.replace_storage_in(place, table).await?;
        let rules = self.catalog().rules(oid)?;
        let changed = transform.column();
        let affected = rules
            .table
            .constraints
            .iter()
            .filter(|own| own.validated && changed.is_some_and(|at| own.columns.contains(&at)));
        let affected: BTreeSet<_> = affected
            .map(|constraint| constraint.name.as_str())
            .collect();
        while let Some(mut rows) = next {
            match &transform {
                Transform::Keep => {}
                Transform::FillDefault(position) => {
                    for (value, row) in default_values(&self.context, &rules, *position, rows.len())
                        .await?
                        .into_iter()
                        .zip(&mut rows)
                    {
                        row.resize_with(width, Default::default);
                        row[*position] = value;
                        rules.compute_column(&self.context, row, *position)?;
                    }
                }
                Transform::Compute(position, expr) => {
                    for row in &mut rows {
                        row[*position] = self.context.value(expr, row).await?;
                    }
                }
            }
            for row in &rows {
                changed.map_or(Ok(()), |position| {
                    self.context
                        .check_domains(rules.table.columns[position].ty, &row[position])
                })?;
                rules.check_constraints(&self.context, row, |name| affected.contains(name))?;
            }
            let caller = self.act_as_owner(&rules.table)?;
            let loaded = Writer::load(&self.context, &rules, rows).await;
            self.act_as(caller).and(loaded)?;
            next = cursor.next(&self.context).await?;
        }
        Ok(())
    }

    /// Checks the existing rows against `NOT NULL` and the named constraint.
    pub(super) async fn validate(&mut self, oid: Oid, constraint: Option<&str>) -> Result<()> {
        let rules = self.catalog().rules(oid)?;
        let mut cursor = self.scan(oid).await?;
        let mut link = None;
        let foreign_key = rules
            .table
            .foreign_keys()
            .find(|(candidate, _)| Some(candidate.name.as_str()) == constraint);
        if let Some((constraint, key)) = foreign_key {
            self.lock(key.table).await?;
            link = Some(Link::new(&self.catalog(), &rules.table, constraint)?);
        }
        while let Some(rows) = cursor.next(&self.context).await? {
            if let Some(link) = &link {
                link.validate(&self.context, &rows).await?;
            } else if let Err(mut error) = rows.iter().try_for_each(|row| {
                rules.check_constraints(&self.context, row, |name| Some(name) == constraint)
            }) {
                if let (sqlstate::CHECK_VIOLATION, Some(name)) = (error.code, constraint) {
                    error.message = format!(
                        "check constraint \"{name}\" of relation \"{}\" is violated by some row",
                        rules.table.name
                    );
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Applies a check to each existing row.
    pub(super) async fn check_rows(
        &mut self,
        oid: Oid,
        check: fn(&Rules, &Context, &[Datum]) -> Result<()>,
    ) -> Result<()> {
        let rules = self.catalog().rules(oid)?;
        let mut cursor = self.scan(oid).await?;
        while let Some(rows) = cursor.next(&self.context).await? {
            rows.iter()
                .try_for_each(|row| check(&rules, &self.context, row))?;
        }
        Ok(())
    }

    pub(super) async fn scan(&mut self, oid: Oid) -> Result<Cursor> {
        self.lock(oid).await?;
        self.catalog().rules(oid).map(Cursor::whole_table)
    }

    pub(super) async fn truncate(
        &mut self,
        names: &[(Name, bool)],
        restart_identity: bool,
        cascade: bool,
    ) -> Result<()> {
        let catalog = self.catalog();
        let mut pending = Vec::new();
        // These need no privileges of their own.
        let mut heirs = BTreeSet::new();
        for (name, recurses) in names.iter().rev() {
            let table = self.context.require_relation(name)?;
            ensure!(
                *recurses || !catalog.objects().is_partitioned(table.oid),
                WRONG_OBJECT_TYPE,
                "cannot truncate only a partitioned table"
            );
            for heir in catalog
                .objects()
                .descendants(table.oid)
                .into_iter()
                .filter(|_| *recurses)
            {
                heirs.insert(heir);
                pending.push(catalog.require(heir)?.clone());
            }
            pending.push(table);
        }
        let mut included: BTreeSet<_> = pending
            .iter()
            .flat_map(|table| catalog.family(table.oid))
            .collect();
        let mut emptied = Vec::new();
        while let Some(table) = pending.pop() {
            ensure!(
                ObjectKind::of(&table) == ObjectKind::Table,
                WRONG_OBJECT_TYPE,
                "\"{}\" is not a table",
                table.name
            );
            if !heirs.contains(&table.oid) {
                self.context
                    .require_privilege(&table, &[Privilege::Truncate])?;
            }
            let family = catalog.family(table.oid);
            for (child, ..) in family
                .iter()
                .flat_map(|member| catalog.references_into(*member))
            {
                if !included.contains(&child.oid) {
                    included.extend(catalog.family(child.oid));
                    ensure!(
                        cascade,
                        FEATURE_NOT_SUPPORTED,
                        "cannot truncate a table referenced by a foreign key of \"{}\"",
                        child.name
                    );
                    self.notice(format!("truncate cascades to table \"{}\"", child.name));
                    pending.push(child.clone());
                }
            }
            emptied.extend(
                family
                    .into_iter()
                    .filter(|member| !emptied.contains(member))
                    .collect::<Vec<_>>(),
            );
        }
        let trigger_event = TriggerEvent {
            event: Event::Truncate,
            assigned: &[],
            old: None,
            transitions: None,
        };
        for &oid in &emptied {
            self.lock(oid).await?;
            self.context
                .fire_before(&*catalog.rules(oid)?, trigger_event, None)?;
        }
        for &oid in &emptied {
            let table = self.table(oid)?;
            self.require_no_pending_checks(&table)?;
            for sequence in if restart_identity {
                self.owned_sequences(oid, None)
            } else {
                Vec::new()
            } {
                ensure!(
                    self.context.acts_as(&table.owner),
                    INSUFFICIENT_PRIVILEGE,
                    "must be owner of table {}",
                    table.name
                );
                self.alter_sequence(sequence, &[SequenceOption::Restart(None)])
                    .await?;
            }
            self.replace_storage(table).await?;
        }
        emptied.iter().try_for_each(|oid| {
            self.context
                .queue_after(&*self.catalog().rules(*oid)?, trigger_event, None)
        })?;
        self.context.fire_after()
    }
}
