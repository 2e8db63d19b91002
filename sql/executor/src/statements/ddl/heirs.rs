//! `INHERITS`: keeps the columns and checks of a table's *heirs* in step with its own.
//!
//! They match by name. An heir records which of them it did not declare itself, because only those
//! are dropped with the parent's.

use sql_planner::definition::move_columns;
use sql_planner::metadata::{Column, Constraint, ConstraintKind, Oid, Table};
use sql_planner::objects::Inheritance;
use sql_types::Result;

use super::columns::push_column;
use super::partitions::inherited_column;
use super::{Editor, find_constraint};
use crate::catalog::partitions::position_in;
use crate::foundation::names::{CONTINUOUS_OPTION, is_temporary_schema};
use crate::syntax::{Alteration, ColumnChange, Name, ObjectKind, Rule};

const PARENTS_MAX: usize = 32;

pub(super) fn require_same_type(own: &Column, other: &Column) -> Result<()> {
    ensure!(
        (own.ty.oid(), own.typmod) == (other.ty.oid(), other.typmod),
        DATATYPE_MISMATCH,
        "inherited column \"{}\" has a type conflict",
        own.name
    );
    Ok(())
}

/// Gives a new table the columns of its parents. `has_own_default` takes the name of a column.
pub(super) fn inherit_columns(
    table: &mut Table,
    parents: &[Table],
    has_own_default: impl Fn(&str) -> bool,
) -> Result<()> {
    for (_, column) in parents.iter().flat_map(Table::visible_columns) {
        if table.column(&column.name).is_none() {
            push_column(
                table,
                Column {
                    typmod: column.typmod,
                    collation: column.collation,
                    ..Column::new(&column.name, column.ty)
                },
            )?;
        }
    }
    // Expressions can be translated only now that every column has its position.
    for parent in parents {
        for (position, column) in parent.visible_columns() {
            let copy = inherited_column(parent, column, table);
            let position = position_in(table, parent, position);
            let own = &mut table.columns[position];
            require_same_type(own, column)?;
            let conflicts =
                own.default.is_some() && copy.default.is_some() && own.default != copy.default;
            ensure!(
                !conflicts || has_own_default(&own.name),
                INVALID_COLUMN_DEFINITION,
                "column \"{}\" inherits conflicting default values",
                own.name
            );
            own.not_null |= copy.not_null;
            own.default = own.default.take().or(copy.default);
            own.generated = own.generated.take().or(copy.generated);
        }
    }
    Ok(())
}

impl Editor {
    fn inheritance(&self, oid: Oid) -> &Inheritance {
        &self.options(oid).inheritance
    }

    pub(super) async fn update_inheritance(
        &mut self,
        oid: Oid,
        change: impl FnOnce(&mut Inheritance),
    ) -> Result<()> {
        self.update_options(oid, |options| change(&mut options.inheritance))
            .await
    }

    fn heirs(&self, oid: Oid) -> Vec<Oid> {
        self.context.catalog().objects().heirs(oid).collect()
    }

    fn parents(&self, oid: Oid) -> impl Iterator<Item = &Table> {
        self.inheritance(oid)
            .parents
            .iter()
            .filter_map(|oid| self.context.catalog().table(*oid))
            .map(|table| &**table)
    }

    /// The checks that a table passes on, with their conditions.
    fn public_checks<'a>(
        &'a self,
        table: &'a Table,
    ) -> impl Iterator<Item = (&'a Constraint, &'a String)> {
        table
            .constraints
            .iter()
            .filter_map(|constraint| match &constraint.kind {
                ConstraintKind::Check(text)
                    if !self
                        .inheritance(table.oid)
                        .private_checks
                        .contains(&constraint.oid) =>
                {
                    Some((constraint, text))
                }
                _ => None,
            })
    }

    fn inherits_column(&self, oid: Oid, name: &str) -> bool {
        self.parents(oid)
            .any(|parent| parent.column(name).is_some())
    }

    fn inherits_check(&self, oid: Oid, name: &str) -> bool {
        self.parents(oid)
            .any(|parent| self.public_checks(parent).any(|(own, _)| own.name == name))
    }

    /// Partitioning and inheritance cannot be combined.
    pub(super) fn require_no_inheritance(&self, oid: Oid) -> Result<()> {
        ensure!(
            self.inheritance(oid).parents.is_empty() && self.heirs(oid).is_empty(),
            WRONG_OBJECT_TYPE,
            "{} has inheritance parents or children, so it cannot be partitioned or a partition",
            self.describe(oid)
        );
        Ok(())
    }

    fn require_no_partitioning(&self, oid: Oid) -> Result<()> {
        let options = self.options(oid);
        ensure!(
            options.partitioning.is_none() && options.partition_of.is_none(),
            WRONG_OBJECT_TYPE,
            "{} is partitioned or a partition, so it cannot take part in inheritance",
            self.describe(oid)
        );
        Ok(())
    }

    /// The tables that `heir` may add to its parents.
    pub(super) fn new_parents(&self, heir: &Table, names: &[Name]) -> Result<Vec<Table>> {
        let known = &self.inheritance(heir.oid).parents;
        ensure!(
            known.len() + names.len() <= PARENTS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a table can inherit from at most {PARENTS_MAX} tables"
        );
        let mut parents: Vec<Table> = Vec::new();
        for name in names {
            let (parent, _) = self.owned(name, &[ObjectKind::Table])?;
            self.require_no_partitioning(parent.oid)?;
            let is_repeated =
                known.contains(&parent.oid) || parents.iter().any(|other| other.oid == parent.oid);
            ensure!(
                !is_repeated,
                DUPLICATE_TABLE,
                "relation \"{name}\" would be inherited from more than once"
            );
            let is_circular = parent.oid == heir.oid
                || self
                    .catalog()
                    .objects()
                    .descendants(heir.oid)
                    .contains(&parent.oid);
            ensure!(
                !is_circular,
                DUPLICATE_TABLE,
                "circular inheritance not allowed"
            );
            match [&parent.schema, &heir.schema].map(|schema| is_temporary_schema(schema)) {
                [true, false] => bail!(
                    WRONG_OBJECT_TYPE,
                    "cannot inherit from temporary relation \"{name}\""
                ),
                [false, true] => bail!(
                    FEATURE_NOT_SUPPORTED,
                    "a temporary table cannot inherit from a permanent one"
                ),
                _ => {}
            }
            let is_continuous = |view: &Oid| {
                self.options(*view)
                    .view
                    .get(CONTINUOUS_OPTION)
                    .is_some_and(|value| value == "true")
            };
            ensure!(
                !self
                    .dependent_views(parent.oid, None)
                    .iter()
                    .any(is_continuous),
                FEATURE_NOT_SUPPORTED,
                "cannot inherit from \"{name}\", which a continuous view reads"
            );
            parents.push(parent);
        }
        Ok(parents)
    }

    pub(super) async fn add_parent(&mut self, heir: &Table, name: &Name) -> Result<()> {
        self.require_no_partitioning(heir.oid)?;
        let parent = self
            .new_parents(heir, std::slice::from_ref(name))?
            .remove(0);
        for (_, column) in parent.visible_columns() {
            let name = &column.name;
            let own = heir.column(name).map(|position| &heir.columns[position]);
            let own = own.ok_or_else(|| {
                error!(
                    DATATYPE_MISMATCH,
                    "child table is missing column \"{name}\""
                )
            })?;
            require_same_type(own, column)?;
            ensure!(
                own.not_null || !column.not_null,
                DATATYPE_MISMATCH,
                "column \"{name}\" in child table must be marked NOT NULL"
            );
            ensure!(
                own.generated.is_some() || column.generated.is_none(),
                DATATYPE_MISMATCH,
                "column \"{name}\" in child table must be a generated column"
            );
        }
        for (check, _) in self.public_checks(&parent) {
            ensure!(
                find_constraint(heir, &check.name).is_ok(),
                DATATYPE_MISMATCH,
                "child table is missing constraint \"{}\"",
                check.name
            );
        }
        self.inherit_checks(parent.oid, heir.oid).await?;
        self.touch(Some(parent.oid)).await?;
        self.update_inheritance(heir.oid, |own| own.parents.push(parent.oid))
            .await
    }

    pub(super) async fn remove_parent(&mut self, heir: &Table, name: &Name) -> Result<()> {
        let parent = self.context.require_relation(name)?.oid;
        ensure!(
            self.inheritance(heir.oid).parents.contains(&parent),
            UNDEFINED_TABLE,
            "relation \"{name}\" is not a parent of relation \"{}\"",
            heir.name
        );
        self.update_inheritance(heir.oid, |own| own.parents.retain(|oid| *oid != parent))
            .await?;
        self.release_checks(heir.oid, false).await?;
        self.release_columns(heir.oid, false, false).await
    }

    /// Copies the checks that an heir lacks.
    pub(super) async fn inherit_checks(&mut self, parent: Oid, heir: Oid) -> Result<()> {
        let parent = self.table(parent)?;
        let checks: Vec<_> = self
            .public_checks(&parent)
            .map(|(check, text)| (check.clone(), text.clone()))
            .collect();
        for (check, text) in checks {
            let table = self.table(heir)?;
            let moved = |position| position_in(&table, &parent, position);
            let text = move_columns(&text, moved);
            if let Ok(own) = find_constraint(&table, &check.name) {
                let is_same = matches!(&own.kind, ConstraintKind::Check(own)
                    if move_columns(own, |position| position) == text);
                ensure!(
                    is_same,
                    DUPLICATE_OBJECT,
                    "constraint \"{}\" for relation \"{}\" already exists",
                    check.name,
                    table.name
                );
                continue;
            }
            let oid = self.new_oid().await?;
            let columns = check.columns.iter().copied().map(moved).collect();
            let copy = Constraint {
                oid,
                columns,
                kind: ConstraintKind::Check(text),
                ..check.clone()
            };
            self.update(heir, |table| table.constraints.push(copy))
                .await?;
            self.update_inheritance(heir, |own| _ = own.checks.insert(oid))
                .await?;
            if check.validated {
                self.validate(heir, Some(&check.name)).await?;
            }
        }
        Ok(())
    }

    /// Drops the checks that no parent has any longer, or else makes them the table's own.
    async fn release_checks(&mut self, oid: Oid, drops: bool) -> Result<()> {
        let table = self.table(oid)?;
        let inherited = self.inheritance(oid).clone();
        for check in &table.constraints {
            if inherited.checks.contains(&check.oid) && !self.inherits_check(oid, &check.name) {
                self.update_inheritance(oid, |own| _ = own.checks.remove(&check.oid))
                    .await?;
                if drops {
                    self.drop_constraint(oid, check, false).await?;
                }
            }
        }
        Ok(())
    }

    /// The same for columns.
    async fn release_columns(&mut self, oid: Oid, drops: bool, cascade: bool) -> Result<()> {
        let table = self.table(oid)?;
        let inherited = self.inheritance(oid).clone();
        for (position, column) in table.visible_columns() {
            if inherited.columns.contains(&position) && !self.inherits_column(oid, &column.name) {
                self.update_inheritance(oid, |own| _ = own.columns.remove(&position))
                    .await?;
                if drops {
                    self.drop_column(oid, position, cascade).await?;
                }
            }
        }
        Ok(())
    }

    /// Refuses an action that would make a table differ from its parents or heirs.
    pub(super) fn check_inherited_change(
        &self,
        table: &Table,
        action: &Alteration,
        recurses: bool,
    ) -> Result<()> {
        let is_inherited = match action {
            Alteration::DropColumn { name, .. }
            | Alteration::Column(name, ColumnChange::Rename(_) | ColumnChange::Type(..)) => {
                self.inherits_column(table.oid, name)
            }
            Alteration::DropConstraint { name, .. } | Alteration::RenameConstraint(name, _) => {
                self.inherits_check(table.oid, name)
            }
            _ => false,
        };
        ensure!(
            !is_inherited,
            INVALID_TABLE_DEFINITION,
            "cannot change what \"{}\" has inherited",
            table.name
        );
        let is_shared = match action {
            Alteration::AddColumn { .. }
            | Alteration::Column(_, ColumnChange::Rename(_) | ColumnChange::Type(..)) => true,
            Alteration::AddConstraint(new) => matches!(new.rule, Rule::Check(_)) && !new.is_private,
            Alteration::RenameConstraint(name, _) => {
                self.public_checks(table).any(|(own, _)| own.name == *name)
            }
            _ => false,
        };
        ensure!(
            recurses || !is_shared || self.heirs(table.oid).is_empty(),
            INVALID_TABLE_DEFINITION,
            "the child tables of \"{}\" must be changed too, so ONLY is not allowed",
            table.name
        );
        Ok(())
    }

    /// Repeats an action, which has been applied to `old`, on its descendants.
    pub(super) async fn alter_heirs(
        &mut self,
        old: &Table,
        action: &Alteration,
        recurses: bool,
    ) -> Result<()> {
        use ColumnChange::{Default, DropExpression, NotNull, Rename, Type};
        let is_passed_on = |name: &str| self.public_checks(old).any(|(own, _)| own.name == name);
        let is_repeated = match action {
            Alteration::Column(
                _,
                Rename(_) | Type(..) | DropExpression | NotNull(_) | Default(_),
            ) => recurses,
            Alteration::RenameConstraint(name, _) | Alteration::ValidateConstraint(name) => {
                recurses && is_passed_on(name)
            }
            _ => false,
        };
        if !is_repeated {
            return self.synchronize_heirs(old.oid, action, recurses).await;
        }
        let descendants = self.catalog().objects().descendants(old.oid);
        for &oid in &descendants {
            let heir = self.table(oid)?;
            self.require_no_pending_checks(&heir)?;
            if let Alteration::Column(name, Rename(_) | Type(..)) = action {
                let mut others = self
                    .parents(oid)
                    .filter(|parent| parent.oid != old.oid && !descendants.contains(&parent.oid));
                ensure!(
                    others.all(|parent| parent.column(name).is_none()),
                    INVALID_TABLE_DEFINITION,
                    "\"{}\" also inherits column \"{name}\" from another table",
                    heir.name
                );
            }
            self.alter_relation(heir, action).await?;
        }
        Ok(())
    }

    /// Passes added and dropped checks, and dropped columns, down one generation at a time.
    async fn synchronize_heirs(
        &mut self,
        oid: Oid,
        action: &Alteration,
        recurses: bool,
    ) -> Result<()> {
        let mut pending = vec![oid];
        while let Some(parent) = pending.pop() {
            for heir in self.heirs(parent) {
                self.context.check_interrupt()?;
                match action {
                    Alteration::AddColumn { .. } | Alteration::AddConstraint(_) => {
                        self.inherit_checks(parent, heir).await?
                    }
                    Alteration::DropColumn { cascade, .. } => {
                        // An heir that keeps the column keeps the checks on it.
                        self.release_checks(heir, false).await?;
                        self.release_columns(heir, recurses, *cascade).await?
                    }
                    Alteration::DropConstraint { .. } => {
                        self.release_checks(heir, recurses).await?
                    }
                    _ => return Ok(()),
                }
                pending.push(heir);
            }
        }
        Ok(())
    }
}
