//! `ALTER` and `COMMENT`.

use std::collections::HashSet;

use sql_planner::metadata::{Oid, Schema, Table};
use sql_planner::objects::{Definition, Object};
use sql_types::{Error, Result};

use super::columns::require_unused_column_name;
use super::constraints::require_unused_constraint_name;

use super::{Editor, column_position, find_constraint};
use crate::catalog::Property;
use crate::evaluation::Context;
use crate::syntax::{Alteration, ColumnChange, Name, ObjectKind, Rule};

/// As in PostgreSQL, the actions of one statement run in passes, and only within a pass in the
/// order written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pass {
    DropRules,
    /// Dropped columns share this pass, because the `USING` of a new type may read them.
    ChangeColumns,
    Add,
}

impl Pass {
    fn of(action: &Alteration, added_columns: &HashSet<&str>, table: &Table) -> Pass {
        use ColumnChange::{Default, DropExpression, DropIdentity, NotNull, Type};
        match action {
            // These can only mean what the statement itself adds. PostgreSQL refuses them.
            Alteration::Column(name, _) if added_columns.contains(name.as_str()) => Pass::Add,
            Alteration::DropColumn {
                name,
                if_exists: false,
                ..
            } if table.column(name).is_none() => Pass::Add,
            Alteration::DropConstraint {
                name,
                if_exists: false,
                ..
            } if find_constraint(table, name).is_err() => Pass::Add,
            Alteration::DropConstraint { .. } => Pass::DropRules,
            Alteration::Column(
                _,
                NotNull(false) | Default(None) | DropExpression | DropIdentity { .. },
            ) => Pass::DropRules,
            Alteration::DropColumn { .. } | Alteration::Column(_, Type(..)) => Pass::ChangeColumns,
            _ => Pass::Add,
        }
    }
}

fn in_passes<'a>(actions: &'a [Alteration], table: &Table) -> Vec<(Pass, &'a Alteration)> {
    let mut added_columns = HashSet::new();
    let mut ordered = Vec::new();
    for action in actions {
        ordered.push((Pass::of(action, &added_columns, table), action));
        if let Alteration::AddColumn { column, .. } = action {
            added_columns.insert(column.name.as_str());
        }
    }
    ordered.sort_by_key(|(pass, _)| *pass);
    ordered
}

impl Editor {
    pub(super) async fn alter(
        &mut self,
        kind: ObjectKind,
        name: &Name,
        if_exists: bool,
        recurses: bool,
        actions: &[Alteration],
    ) -> Result<()> {
        let found = match kind {
            ObjectKind::Schema => {
                return self.alter_schema(self.owned_schema(name)?, actions).await;
            }
            ObjectKind::Table => self.owned_object(name),
            _ => self.owned(name, &[kind]),
        };
        let Some((table, index)) = self.skip_if(if_exists, found)? else {
            return Ok(());
        };
        self.require_no_pending_checks(&table)?;
        self.lock(table.oid).await?;
        require_independent_conversions(&self.context, &table, actions)?;
        for (_, action) in in_passes(actions, &table) {
            match (index, action) {
                (None, _) => Box::pin(self.alter_family(table.oid, action, recurses)).await?,
                (Some(index), Alteration::Attach(name, _)) => {
                    self.attach_index(&table, &table.indexes[index], name)
                        .await?
                }
                (Some(index), Alteration::Rename(new)) => {
                    self.rename_index(self.table(table.oid)?, table.indexes[index].oid, new)
                        .await?
                }
                (Some(_), _) => bail!(WRONG_OBJECT_TYPE, "an index can only be renamed"),
            }
        }
        // Every stored expression must still bind.
        self.catalog().rules(table.oid).map(drop)
    }

    /// Applies an action to a table, and to its partitions if they share what it changes.
    async fn alter_family(&mut self, oid: Oid, action: &Alteration, recurses: bool) -> Result<()> {
        use ColumnChange::{Default, DropExpression, NotNull, Rename, Type};
        let old = self.table(oid)?;
        let partitions = self.catalog().family(oid).split_off(1);
        let is_structural = matches!(
            action,
            Alteration::AddColumn { .. }
                | Alteration::DropColumn { .. }
                | Alteration::Column(_, Rename(_) | Type(..) | DropExpression)
        );
        ensure!(
            !is_structural || self.parent(oid).is_none(),
            INVALID_TABLE_DEFINITION,
            "the columns of partition \"{}\" can only be changed through its parent",
            old.name
        );
        let is_shared = is_structural
            || matches!(action, Alteration::Column(_, NotNull(_)))
            || matches!(
                action,
                Alteration::AddConstraint(new) if !matches!(new.rule, Rule::Unique(_))
            );
        ensure!(
            recurses || !is_shared || partitions.is_empty(),
            INVALID_TABLE_DEFINITION,
            "the partitions of \"{}\" must be changed too, so ONLY is not allowed",
            old.name
        );
        self.check_inherited_change(&old, action, recurses)?;
        self.alter_relation(old.clone(), action).await?;
        Box::pin(self.alter_heirs(&old, action, recurses)).await?;
        let new = self.table(oid)?;
        let added = new
            .constraints
            .iter()
            .filter(|own| old.constraints.iter().all(|known| known.oid != own.oid));
        let added: Vec<_> = added
            .map(|constraint| constraint.index().unwrap_or(constraint.oid))
            .collect();
        for member in partitions.into_iter().filter(|_| recurses) {
            let partition = self.table(member)?;
            self.require_no_pending_checks(&partition)?;
            match action {
                Alteration::AddColumn { .. } | Alteration::AddConstraint(_) => {
                    self.inherit(oid, member, &|oid| added.contains(&oid))
                        .await?
                }
                Alteration::DropColumn { name, cascade, .. }
                    if let Some(position) = partition.column(name) =>
                {
                    self.drop_column(member, position, *cascade).await?
                }
                Alteration::Column(
                    _,
                    Rename(_) | Type(..) | DropExpression | NotNull(_) | Default(_),
                ) => self.alter_relation(partition, action).await?,
                Alteration::RenameConstraint(name, _) | Alteration::ValidateConstraint(name)
                    if find_constraint(&partition, name).is_ok_and(|own| own.index().is_none()) =>
                {
                    self.alter_relation(partition, action).await?
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) async fn alter_relation(&mut self, table: Table, action: &Alteration) -> Result<()> {
        let oid = table.oid;
        let kind = ObjectKind::of(&table);
        let with_sequences = [vec![oid], self.owned_sequences(oid, None)].concat();
        match action {
            Alteration::Rename(new) => self.move_relation(oid, &table.schema, Some(new)).await?,
            Alteration::SetSchema(schema) if *schema == table.schema => {}
            Alteration::SetSchema(schema) => {
                self.require_movable(&table.schema, schema)?;
                for oid in with_sequences {
                    self.move_relation(oid, schema, None).await?;
                }
            }
            Alteration::SetOwner(role) => {
                let owner = self.context.new_owner(role).await?;
                for oid in with_sequences {
                    self.set_owner(oid, &owner).await?;
                }
            }
            Alteration::Sequence(options) => self.alter_sequence(oid, options).await?,
            Alteration::Unlogged(is_unlogged)
                if matches!(kind, ObjectKind::Table | ObjectKind::Sequence) =>
            {
                self.set_unlogged(oid, *is_unlogged).await?
            }
            Alteration::Column(name, change @ ColumnChange::Rename(_))
                if table.view().is_some() =>
            {
                self.alter_column(table, name, change).await?
            }
            Alteration::Column(name, change @ ColumnChange::Default(_))
                if kind == ObjectKind::View =>
            {
                self.alter_column(table, name, change).await?
            }
            Alteration::ViewOptions(changes) if kind == ObjectKind::View => {
                self.set_view_options(oid, changes).await?
            }
            _ if kind != ObjectKind::Table => {
                bail!(
                    WRONG_OBJECT_TYPE,
                    "this ALTER action cannot be performed on {kind} \"{}\"",
                    table.name
                )
            }
            Alteration::Column(name, change) => self.alter_column(table, name, change).await?,
            Alteration::AddColumn {
                column,
                constraints,
                if_not_exists,
            } => {
                if self
                    .skip_if(
                        *if_not_exists,
                        require_unused_column_name(&table, &column.name),
                    )?
                    .is_some()
                {
                    self.add_column(table, column).await?;
                    // A domain may have a default.
                    let is_all_null =
                        column.source.is_none() && !self.column(column)?.ty.has_domain();
                    for constraint in constraints {
                        self.add_constraint_with(oid, constraint, is_all_null)
                            .await?;
                    }
                }
            }
            Alteration::DropColumn {
                name,
                if_exists,
                cascade,
            } => {
                if let Some(position) = self.skip_if(*if_exists, column_position(&table, name))? {
                    self.require_row_type_unused(oid, true)?;
                    self.drop_column(oid, position, *cascade).await?;
                }
            }
            Alteration::AddConstraint(constraint) => self.add_constraint(oid, constraint).await?,
            Alteration::Inherit(parent) => self.add_parent(&table, parent).await?,
            Alteration::NoInherit(parent) => self.remove_parent(&table, parent).await?,
            Alteration::Unlogged(_) => unreachable!("every kind of relation is handled above"),
            Alteration::ViewOptions(_) => bail!(
                INVALID_PARAMETER_VALUE,
                "table \"{}\" cannot have the options of a view",
                table.name
            ),
            Alteration::ConstraintTiming(name, deferral) => {
                self.set_constraint_timing(&table, name, *deferral).await?
            }
            Alteration::Attach(name, bound) => {
                let Some(bound) = bound else {
                    bail!(WRONG_OBJECT_TYPE, "\"{}\" is not an index", table.name)
                };
                let (partition, _) = self.owned(name, &[ObjectKind::Table])?;
                self.require_no_pending_checks(&partition)?;
                self.require_no_inheritance(partition.oid)?;
                self.attach(oid, partition.oid, bound, false).await?
            }
            Alteration::Detach {
                name,
                is_concurrent,
            } => {
                let (partition, _) = self.owned(name, &[ObjectKind::Table])?;
                self.require_no_pending_checks(&partition)?;
                self.detach(&table, &partition, *is_concurrent).await?
            }
            Alteration::EnableTriggers(name, with_keys, state) => {
                self.enable_triggers(&table, name.as_deref(), *with_keys, *state)
                    .await?
            }
            &Alteration::RowSecurity { is_forced, is_on } => {
                self.update_options(oid, |options| {
                    *if is_forced {
                        &mut options.forces_row_security
                    } else {
                        &mut options.has_row_security
                    } = is_on
                })
                .await?
            }
            Alteration::DropConstraint {
                name,
                if_exists,
                cascade,
            } => {
                if let Some(constraint) = self.skip_if(*if_exists, find_constraint(&table, name))? {
                    self.require_own_constraint(&table, name)?;
                    constraint
                        .index()
                        .map_or(Ok(()), |index| self.require_own_index(oid, index))?;
                    self.drop_constraint(oid, constraint, *cascade).await?;
                }
            }
            Alteration::RenameConstraint(old, new) => {
                self.rename_constraint(table, old, new).await?
            }
            Alteration::ValidateConstraint(name) => {
                let is_index = find_constraint(&table, name)?.index().is_some();
                ensure!(
                    !is_index,
                    WRONG_OBJECT_TYPE,
                    "constraint \"{name}\" is not a foreign key or check constraint"
                );
                Box::pin(self.validate_constraint(oid, name)).await?;
                self.update(oid, |table| {
                    table
                        .constraints
                        .iter_mut()
                        .for_each(|each| each.validated |= each.name == *name)
                })
                .await?;
            }
        }
        Ok(())
    }

    /// The attribute has no effect, but the system catalogs show it.
    pub(super) async fn set_unlogged(&mut self, oid: Oid, is_unlogged: bool) -> Result<()> {
        for oid in [vec![oid], self.owned_sequences(oid, None)].concat() {
            self.update_options(oid, |options| options.is_unlogged = is_unlogged)
                .await?;
        }
        Ok(())
    }

    async fn alter_schema(&mut self, schema: Schema, actions: &[Alteration]) -> Result<()> {
        match actions {
            [Alteration::SetOwner(role)] => {
                let owner = self.context.new_owner(role).await?;
                self.set_owner(schema.oid, &owner).await
            }
            [Alteration::Rename(new)] => {
                ensure!(
                    !new.starts_with("pg_") && !schema.name.starts_with("pg_"),
                    RESERVED_NAME,
                    "unacceptable schema name \"{new}\""
                );
                self.require_new_schema_name(new)?;
                for oid in self.relations_in(&schema.name) {
                    self.move_relation(oid, new, None).await?;
                }
                for object in self
                    .catalog()
                    .objects_with(&Property::Schema(schema.name.clone()))
                {
                    self.save_object(Object {
                        schema: new.clone(),
                        ..Object::clone(object)
                    })
                    .await?;
                }
                self.save_schema(Schema {
                    name: new.clone(),
                    ..schema
                })
                .await
            }
            _ => Err(Error::syntax("ALTER SCHEMA takes RENAME TO or OWNER TO")),
        }
    }

    pub(super) fn relations_in(&self, schema: &str) -> Vec<Oid> {
        self.context
            .catalog()
            .tables_with(&Property::Schema(schema.to_owned()))
            .map(|table| table.oid)
            .collect()
    }

    pub(super) fn objects_in(&self, schema: &str) -> Vec<Oid> {
        self.context
            .catalog()
            .objects_with(&Property::Schema(schema.to_owned()))
            .map(|object| object.oid)
            .collect()
    }

    /// Changes a relation's schema or name.
    async fn move_relation(&mut self, oid: Oid, schema: &str, name: Option<&String>) -> Result<()> {
        let old = self.table(oid)?;
        let new = Table {
            schema: schema.to_owned(),
            name: name.unwrap_or(&old.name).clone(),
            ..old.clone()
        };
        self.require_unused_name(schema, &new.name)?;
        self.require_unused_type_name(schema, &new.name)?;
        if schema != old.schema {
            old.indexes
                .iter()
                .try_for_each(|index| self.require_unused_name(schema, &index.name))?;
        }
        self.save(new).await?;
        // A record without bound definitions has the name of the sequence, so it is stored again.
        for (user, _) in self.sequence_users(&old) {
            self.update(user, |_| {}).await?;
        }
        Ok(())
    }

    async fn rename_constraint(&mut self, mut table: Table, old: &str, new: &str) -> Result<()> {
        if let Some(index) = find_constraint(&table, old)?.index() {
            return self.rename_index(table, index, new).await;
        }
        require_unused_constraint_name(&table, new)?;
        table
            .constraints
            .iter_mut()
            .filter(|constraint| constraint.name == old)
            .for_each(|constraint| constraint.name = new.to_owned());
        self.save(table).await
    }

    async fn rename_index(&mut self, mut table: Table, oid: Oid, new: &str) -> Result<()> {
        self.require_unused_name(&table.schema, new)?;
        if let Some(position) = table
            .constraints
            .iter()
            .position(|constraint| constraint.index() == Some(oid))
        {
            require_unused_constraint_name(&table, new)?;
            table.constraints[position].name = new.to_owned();
        }
        table
            .indexes
            .iter_mut()
            .filter(|index| index.oid == oid)
            .for_each(|index| index.name = new.to_owned());
        self.save(table).await
    }

    pub(super) async fn comment(
        &mut self,
        kind: ObjectKind,
        name: &Name,
        column: Option<&str>,
        comment: Option<String>,
    ) -> Result<()> {
        if kind == ObjectKind::Schema {
            return self
                .save_schema(Schema {
                    comment,
                    ..self.owned_schema(name)?
                })
                .await;
        }
        if let Some(column) = column
            && let Ok(mut object) = self.owned_type(name)
            && let Definition::Composite(attributes) = &mut object.definition
        {
            let position = column_position(attributes, column)?;
            attributes.columns[position].comment = comment;
            return self.save_object(object).await;
        }
        let kinds = if column.is_some() {
            &[kind, ObjectKind::View, ObjectKind::MaterializedView][..]
        } else {
            &[kind]
        };
        let (mut table, index) = self.owned(name, kinds)?;
        match (
            index,
            column
                .map(|column| column_position(&table, column))
                .transpose()?,
        ) {
            (Some(index), _) => table.indexes[index].comment = comment,
            (None, Some(column)) => table.columns[column].comment = comment,
            (None, None) => table.comment = comment,
        }
        self.save(table).await
    }
}

/// Actions run one after another, whereas PostgreSQL evaluates every `USING` on the original row.
fn require_independent_conversions(
    context: &Context,
    table: &Table,
    actions: &[Alteration],
) -> Result<()> {
    let mut converted = std::collections::BTreeSet::new();
    for action in actions {
        if let Alteration::Column(name, ColumnChange::Type(_, _, using)) = action {
            let inputs = using
                .as_ref()
                .map(|expr| sql_planner::binder::bind_scalar(expr, Some(table), None, context))
                .transpose()?;
            if inputs.is_some_and(|expr| !expr.columns().is_disjoint(&converted))
                || !converted.insert(column_position(table, name)?)
            {
                return Err(Error::unsupported(
                    "a type change that reads a column converted by the same statement",
                ));
            }
        }
    }
    Ok(())
}
