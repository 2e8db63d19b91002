//! Dropping objects and what depends on them.

use sql_planner::schema::{Column, Constraint, Oid};
use sql_types::{Result, sqlstate};

use super::Editor;
use super::columns::generated_from;
use super::storage::Transform;
use crate::layout::{self, record};
use crate::syntax::{Name, ObjectKind};

impl Editor {
    pub(super) async fn drop_objects(&mut self, kind: ObjectKind, names: &[Name], if_exists: bool, cascade: bool) -> Result<()> {
        let mut relations = Vec::new();
        for name in names {
            if kind == ObjectKind::Schema {
                self.drop_schema(name, if_exists, cascade).await?;
                continue;
            }
            let found = self.owned(name, &[kind]).map_err(|error| match error.code {
                sqlstate::UNDEFINED_TABLE if kind == ObjectKind::Index => error!(UNDEFINED_OBJECT, "index \"{name}\" does not exist"),
                sqlstate::UNDEFINED_TABLE => error!(UNDEFINED_TABLE, "{kind} \"{name}\" does not exist"),
                _ => error,
            });
            let Some((table, index)) = self.skip_if(if_exists, found)? else { continue };
            if let Some(index) = index.map(|position| table.indexes[position].oid) {
                let is_required = table.constraints.iter().any(|constraint| constraint.index() == Some(index));
                ensure!(!is_required, DEPENDENT_OBJECTS_STILL_EXIST, "cannot drop index {name} because a constraint requires it");
                self.drop_index(table.oid, index, cascade).await?;
            } else {
                let is_required = self.is_identity_sequence(&table);
                ensure!(!is_required, DEPENDENT_OBJECTS_STILL_EXIST, "cannot drop sequence {name} because an identity column requires it");
                relations.push(table.oid);
            }
        }
        self.drop_relations(relations, cascade).await
    }

    async fn drop_schema(&mut self, name: &Name, if_exists: bool, cascade: bool) -> Result<()> {
        let Some(schema) = self.skip_if(if_exists, self.owned_schema(name))? else { return Ok(()) };
        self.lock(schema.oid).await?;
        let relations = self.relations_in(&schema.name);
        relations.iter().try_for_each(|oid| self.cascade_to(&self.describe(*oid)?, &format!("schema {name}"), cascade))?;
        self.drop_relations(relations, cascade).await?;
        self.change_catalog(|catalog| catalog.remove_schema(schema.oid));
        self.transaction().delete(layout::catalog_key(record::SCHEMA, schema.oid))
    }

    pub(super) async fn drop_relations(&mut self, mut relations: Vec<Oid>, cascade: bool) -> Result<()> {
        let mut next = 0;
        while let Some(&oid) = relations.get(next) {
            next += 1;
            let catalog = self.catalog();
            let Some(table) = catalog.table(oid) else { continue };
            let object = self.describe(oid)?;
            self.require_no_pending_checks(table)?;
            self.lock(oid).await?;
            relations.extend(self.owned_sequences(oid, None));
            for view in self.dependent_views(oid, None) {
                if !relations.contains(&view) {
                    self.cascade_to(&self.describe(view)?, &object, cascade)?;
                    relations.push(view);
                }
            }
            for (child, constraint, _) in catalog.references_to(oid) {
                if !relations.contains(&child.oid) {
                    self.drop_dependent_constraint(child.oid, constraint, &object, cascade).await?;
                }
            }
            for (user, position) in self.sequence_users(table) {
                if !relations.contains(&user) {
                    self.cascade_to(&format!("a default value of {}", self.describe(user)?), &object, cascade)?;
                    self.update(user, |table| table.columns[position].default = None).await?;
                }
            }
            self.free_storage(table);
            self.transaction().delete(layout::catalog_key(record::TABLE, oid))?;
            self.transaction().delete(layout::catalog_key(record::STATISTICS, oid))?;
            self.change_catalog(|catalog| catalog.remove_table(oid));
        }
        Ok(())
    }

    pub(super) async fn drop_column(&mut self, oid: Oid, position: usize, cascade: bool) -> Result<()> {
        let table = self.table(oid)?;
        let object = format!("column {} of table {}", table.columns[position].name, table.name);
        for generated in generated_from(&table, position)? {
            self.cascade_to(&format!("column {}", table.columns[generated].name), &object, cascade)?;
            self.remove_column(oid, generated, &object, cascade).await?;
        }
        self.remove_column(oid, position, &object, cascade).await
    }

    async fn remove_column(&mut self, oid: Oid, position: usize, object: &str, cascade: bool) -> Result<()> {
        let views = self.dependent_views(oid, Some(position));
        views.iter().try_for_each(|view| self.cascade_to(&self.describe(*view)?, object, cascade))?;
        self.update(oid, |table| table.constraints.retain(|constraint| !constraint.columns.contains(&position))).await?;
        for index in &self.catalog().rules(oid)?.indexes {
            if index.expressions().any(|expr| expr.columns().contains(&position)) {
                self.drop_index(oid, index.definition.oid, cascade).await?;
            }
        }
        let name = format!("........pg.dropped.{}........", position + 1);
        self.update(oid, |table| table.columns[position] = Column { dropped: true, ..Column::new(name, table.columns[position].ty) })
            .await?;
        self.drop_relations([views, self.owned_sequences(oid, Some(position))].concat(), cascade).await
    }

    pub(super) async fn drop_constraint(&mut self, table: Oid, constraint: &Constraint, cascade: bool) -> Result<()> {
        if let Some(index) = constraint.index() {
            self.drop_index(table, index, cascade).await?;
        }
        self.update(table, |table| table.constraints.retain(|other| other.oid != constraint.oid)).await
    }

    async fn drop_index(&mut self, oid: Oid, index: Oid, cascade: bool) -> Result<()> {
        let catalog = self.catalog();
        let Some((_, index)) = catalog.index(index) else { return Ok(()) };
        for (child, constraint, key) in catalog.references_to(oid) {
            if key.index == index.oid {
                self.drop_dependent_constraint(child.oid, constraint, &format!("index {}", index.name), cascade).await?;
            }
        }
        let mut table = self.table(oid)?;
        table.indexes.retain(|other| other.oid != index.oid);
        if index.primary {
            return self.rewrite(table, Transform::Keep).await;
        }
        self.transaction().drop_range(layout::range(index.storage));
        self.save(table).await
    }

    async fn drop_dependent_constraint(&mut self, table: Oid, constraint: &Constraint, object: &str, cascade: bool) -> Result<()> {
        self.cascade_to(&format!("constraint {} on {}", constraint.name, self.describe(table)?), object, cascade)?;
        self.update(table, |table| table.constraints.retain(|other| other.oid != constraint.oid)).await
    }

    /// The views that read a relation, or one of its columns.
    pub(super) fn dependent_views(&self, oid: Oid, column: Option<usize>) -> Vec<Oid> {
        let dependents = self.context.catalog().tables().filter(|table| {
            let mut sources = table.view().into_iter().flat_map(|view| &view.sources);
            sources.any(|source| source.oid == oid && column.is_none_or(|column| source.used_columns.contains(&column)))
        });
        dependents.map(|view| view.oid).collect()
    }

    /// Announces that `dependent` goes with `object`, or fails without `CASCADE`.
    fn cascade_to(&self, dependent: &str, object: &str, cascade: bool) -> Result<()> {
        if !cascade {
            return Err(error!(DEPENDENT_OBJECTS_STILL_EXIST, "cannot drop {object} because other objects depend on it")
                .with_detail(format!("{dependent} depends on {object}"))
                .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        self.notice(format!("drop cascades to {dependent}"));
        Ok(())
    }

    fn describe(&self, oid: Oid) -> Result<String> {
        self.context.catalog().require(oid).map(|table| format!("{} {}", ObjectKind::of(table), table.name))
    }
}
