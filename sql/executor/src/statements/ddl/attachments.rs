//! Gives partitions the indexes and constraints of their parent, and records which of their own are
//! [attached](crate::catalog::inheritance) to those.

use std::collections::{BTreeMap, BTreeSet};

use sql_planner::definition::move_columns;
use sql_planner::metadata::{Constraint, ConstraintKind, Index, Oid, Table};
use sql_types::Result;

use super::constraints::require_unused_constraint_name;
use super::{Editor, find_constraint};
use crate::catalog::inheritance::{
    constraint_of, foreign_key_fits, index_fits, inherited_constraint, inherited_index,
    is_valid_index,
};
use crate::catalog::partitions::position_in;
use crate::syntax::{ColumnChange, Name, ObjectKind};

impl Editor {
    /// Gives a partition the `selected` indexes and constraints of an ancestor. Its parent must
    /// have them already.
    pub(super) async fn inherit(
        &mut self,
        ancestor: Oid,
        oid: Oid,
        selected: &(dyn Fn(Oid) -> bool + Sync),
    ) -> Result<()> {
        let Some(parent) = self.parent(oid) else {
            return Ok(());
        };
        self.list_attachments_around(oid).await?;
        let catalog = self.catalog();
        let ancestor = catalog.require(ancestor)?;
        let parent = catalog.require(parent)?;
        for index in ancestor.indexes.iter().filter(|index| selected(index.oid)) {
            if let Some(index) = inherited_index(&catalog, ancestor, index, parent) {
                Box::pin(self.inherit_index(parent, index, oid)).await?;
            }
        }
        for constraint in ancestor
            .constraints
            .iter()
            .filter(|constraint| constraint.index().is_none() && selected(constraint.oid))
        {
            if let Some(constraint) = inherited_constraint(&catalog, ancestor, constraint, parent) {
                Box::pin(self.inherit_constraint(parent, constraint, oid)).await?;
            }
        }
        Ok(())
    }

    async fn inherit_index(&mut self, parent: &Table, index: &Index, oid: Oid) -> Result<()> {
        let catalog = self.catalog();
        let table = catalog.require(oid)?;
        if inherited_index(&catalog, parent, index, table).is_none() {
            let fits = |own: &&Index| {
                self.is_free(parent, oid, own.oid)
                    && index_fits(&catalog, parent, index, table, own)
                    && is_valid_index(&catalog, table, own)
            };
            let own = match table.indexes.iter().find(fits) {
                Some(own) => own.oid,
                None => {
                    self.copy_index(
                        oid,
                        parent,
                        index,
                        &|position| position_in(table, parent, position),
                        false,
                    )
                    .await?
                }
            };
            self.record_attachment(oid, index.oid, own).await?;
        }
        // A unique constraint can stand for the parent's primary key, but it allows NULL.
        let primary_key = constraint_of(parent, index)
            .filter(|constraint| matches!(constraint.kind, ConstraintKind::PrimaryKey(_)));
        for position in primary_key.map_or(&[][..], |key| &key.columns) {
            let name = &parent.columns[*position].name;
            let table = self.table(oid)?;
            if table
                .column(name)
                .is_some_and(|position| !table.columns[position].not_null)
            {
                self.alter_column(table, name, &ColumnChange::NotNull(true))
                    .await?;
            }
        }
        Ok(())
    }

    /// For a check or a foreign key.
    async fn inherit_constraint(
        &mut self,
        parent: &Table,
        constraint: &Constraint,
        oid: Oid,
    ) -> Result<()> {
        let table = self.table(oid)?;
        let moved = |position| position_in(&table, parent, position);
        let mut copy = Constraint {
            columns: constraint.columns.iter().copied().map(moved).collect(),
            ..constraint.clone()
        };
        let attached = inherited_constraint(&self.catalog(), parent, constraint, &table);
        match (&mut copy.kind, attached.map(|own| &own.kind)) {
            (ConstraintKind::Check(text), Some(ConstraintKind::Check(own))) => {
                ensure!(
                    move_columns(own, |position| position) == move_columns(text, moved),
                    DATATYPE_MISMATCH,
                    "child table \"{}\" has different definition for check constraint \"{}\"",
                    table.name,
                    constraint.name
                );
                return Ok(());
            }
            (_, Some(_)) => return Ok(()),
            (ConstraintKind::Check(text), None) => *text = move_columns(text, moved),
            (ConstraintKind::ForeignKey(key), None) => {
                let fits = |own: &&Constraint| {
                    self.is_free(parent, oid, own.oid)
                        && foreign_key_fits(parent, constraint, &table, own)
                };
                if let Some(own) = table.constraints.iter().find(fits) {
                    return self.record_attachment(oid, constraint.oid, own.oid).await;
                }
                if find_constraint(&table, &copy.name).is_ok() {
                    let labels: Vec<_> = copy
                        .columns
                        .iter()
                        .map(|position| table.columns[*position].name.clone())
                        .collect();
                    copy.name = self.generate_name(&table, &labels, "fkey");
                }
                self.touch(Some(key.table)).await?;
            }
            (_, None) => {}
        }
        require_unused_constraint_name(&table, &copy.name)?;
        copy.oid = self.new_oid().await?;
        self.update(oid, |table| table.constraints.push(copy.clone()))
            .await?;
        if matches!(copy.kind, ConstraintKind::ForeignKey(_)) {
            self.record_attachment(oid, constraint.oid, copy.oid)
                .await?;
        }
        if copy.validated {
            self.validate(oid, Some(&copy.name)).await
        } else {
            Ok(())
        }
    }

    /// `ALTER INDEX ... ATTACH PARTITION`.
    pub(super) async fn attach_index(
        &mut self,
        parent: &Table,
        index: &Index,
        name: &Name,
    ) -> Result<()> {
        let (partition, position) = self.owned(name, &[ObjectKind::Index])?;
        let own = &partition.indexes[position.expect("an index has a position")];
        let message = format!(
            "cannot attach index \"{name}\" as a partition of index \"{}\"",
            index.name
        );
        let refuse = |detail: String| {
            Err(error!(OBJECT_NOT_IN_PREREQUISITE_STATE, "{message}").with_detail(detail))
        };
        if self.parent(partition.oid) != Some(parent.oid) {
            return refuse(format!(
                "It is not an index of a partition of \"{}\".",
                parent.name
            ));
        }
        let attached = inherited_index(&self.catalog(), parent, index, &partition);
        match attached {
            Some(attached) if attached.oid == own.oid => return Ok(()),
            Some(attached) => {
                return refuse(format!("Index \"{}\" is attached already.", attached.name));
            }
            None => {}
        }
        let fits = index_fits(&self.catalog(), parent, index, &partition, own);
        ensure!(
            fits,
            INVALID_OBJECT_DEFINITION,
            "{message}: their definitions differ"
        );
        self.list_attachments(partition.oid).await?;
        if !self.is_free(parent, partition.oid, own.oid) {
            return refuse("It is attached to another index.".to_owned());
        }
        self.record_attachment(partition.oid, index.oid, own.oid)
            .await
    }

    /// Must precede each new index or foreign key of a table, which would otherwise count as
    /// attached to an equal one.
    pub(super) async fn list_attachments_around(&mut self, oid: Oid) -> Result<()> {
        let partitions: Vec<_> = self.context.catalog().objects().partitions(oid).collect();
        for member in std::iter::once(oid).chain(partitions) {
            self.list_attachments(member).await?;
        }
        Ok(())
    }

    /// Gives a partition from before format 4 the list of what counts as attached.
    async fn list_attachments(&mut self, oid: Oid) -> Result<()> {
        let Some(parent) = self.parent(oid) else {
            return Ok(());
        };
        if self.options(oid).attachments.is_some() {
            return Ok(());
        }
        let catalog = self.catalog();
        let parent = catalog.require(parent)?;
        let table = catalog.require(oid)?;
        let indexes = parent.indexes.iter().filter_map(|index| {
            Some((
                index.oid,
                inherited_index(&catalog, parent, index, table)?.oid,
            ))
        });
        let keys = parent.foreign_keys().filter_map(|(key, _)| {
            Some((
                key.oid,
                inherited_constraint(&catalog, parent, key, table)?.oid,
            ))
        });
        let attachments: BTreeMap<_, _> = indexes.chain(keys).collect();
        Box::pin(self.update_options(oid, |options| options.attachments = Some(attachments))).await
    }

    /// Whether an index or foreign key of a partition can be recorded as attached, and is not yet.
    fn is_free(&self, parent: &Table, partition: Oid, own: Oid) -> bool {
        let Some(attachments) = &self.options(partition).attachments else {
            return false;
        };
        parts(parent).all(|source| attachments.get(&source) != Some(&own))
    }

    /// Also forgets the attachments of dropped definitions.
    async fn record_attachment(&mut self, partition: Oid, source: Oid, own: Oid) -> Result<()> {
        let existing: BTreeSet<_> = parts(self.context.catalog().require(partition)?).collect();
        self.update_options(partition, |options| {
            if let Some(attachments) = &mut options.attachments {
                attachments.retain(|_, attached| existing.contains(attached));
                attachments.insert(source, own);
            }
        })
        .await
    }

    /// Lets an index that was built again take the place of the `old` one under the parent's.
    pub(super) async fn replace_attachment(
        &mut self,
        partition: Oid,
        old: Oid,
        new: Oid,
    ) -> Result<()> {
        self.update_options(partition, |options| {
            let attached = options
                .attachments
                .iter_mut()
                .flat_map(BTreeMap::values_mut);
            attached
                .filter(|own| **own == old)
                .for_each(|own| *own = new);
        })
        .await
    }

    pub(super) fn require_own_index(&self, table: Oid, index: Oid) -> Result<()> {
        let catalog = self.catalog();
        let parent = self.parent(table).and_then(|oid| catalog.table(oid));
        let table = catalog.require(table)?;
        let Some(parent) = parent else {
            return Ok(());
        };
        match parent.indexes.iter().find(|own| {
            inherited_index(&catalog, parent, own, table).is_some_and(|copy| copy.oid == index)
        }) {
            Some(own) => {
                bail!(
                    DEPENDENT_OBJECTS_STILL_EXIST,
                    "cannot drop the index of a partition because index {} requires it",
                    own.name
                )
            }
            None => Ok(()),
        }
    }

    pub(super) fn require_own_constraint(&self, table: &Table, name: &str) -> Result<()> {
        let catalog = self.catalog();
        let oid = find_constraint(table, name)?.oid;
        let is_inherited = |parent: &Table| {
            parent.constraints.iter().any(|own| {
                inherited_constraint(&catalog, parent, own, table)
                    .is_some_and(|copy| copy.oid == oid)
            })
        };
        let parent = self
            .parent(table.oid)
            .and_then(|parent| catalog.table(parent));
        ensure!(
            !parent.is_some_and(|parent| is_inherited(parent)),
            INVALID_TABLE_DEFINITION,
            "cannot change inherited constraint \"{name}\" of relation \"{}\"",
            table.name
        );
        Ok(())
    }
}

/// The OIDs of a table's indexes and constraints.
fn parts(table: &Table) -> impl Iterator<Item = Oid> {
    table
        .indexes
        .iter()
        .map(|index| index.oid)
        .chain(table.constraints.iter().map(|constraint| constraint.oid))
}
