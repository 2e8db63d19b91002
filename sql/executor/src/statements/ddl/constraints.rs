//! Creating constraints.

use std::collections::BTreeSet;

use sql_planner::Expr;
use sql_planner::binder::{Place, define_scalar};
use sql_planner::metadata::{
    Constraint, ConstraintKind, ForeignKey, Index, IndexKey, IndexValue, Oid, Privilege,
    ReferentialAction, Table,
};
use sql_planner::objects::{Deferral, IndexOptions};
use sql_syntax::ast::Node;
use sql_types::{CastContext, Error, Result, Type, can_cast};

use super::{Editor, column_positions, find_constraint};
use crate::catalog::inheritance::inherited_constraint;
use crate::catalog::rules::{BoundIndex, CONDITION};
use crate::foundation::names::is_temporary_schema;
use crate::syntax::{
    ConstraintDefinition, ExclusionDefinition, ObjectKind, Reference, Rule, UniqueKey,
};

impl Editor {
    pub(super) async fn add_constraint(
        &mut self,
        oid: Oid,
        definition: &ConstraintDefinition,
    ) -> Result<()> {
        self.add_constraint_with(oid, definition, false).await
    }

    /// `is_all_null` means that its columns are NULL in every row, which satisfies a foreign key.
    pub(super) async fn add_constraint_with(
        &mut self,
        oid: Oid,
        definition: &ConstraintDefinition,
        is_all_null: bool,
    ) -> Result<()> {
        if !matches!(definition.rule, Rule::Check(_)) {
            self.list_attachments_around(oid).await?;
        }
        let table = self.table(oid)?;
        let mut columns = column_positions(&table, &definition.columns)?;
        let choose_name = |generated: String| match &definition.name {
            Some(name) => require_unused_constraint_name(&table, name).map(|()| name.clone()),
            None => Ok(generated),
        };
        let (name, kind) = match &definition.rule {
            Rule::Unique(key) => {
                return self
                    .add_key(table, definition.name.as_deref(), columns, key)
                    .await;
            }
            Rule::Exclusion(exclusion) => {
                return Box::pin(self.add_exclusion(table, definition.name.as_deref(), exclusion))
                    .await;
            }
            Rule::Check(condition) => {
                let (text, bound) = self.define_check(condition, &table)?;
                columns.extend(bound.columns());
                (
                    choose_name(self.check_name(&table, &columns))?,
                    ConstraintKind::Check(text),
                )
            }
            Rule::References(reference) => {
                let name = choose_name(self.generate_name(&table, &definition.columns, "fkey"))?;
                let key = self.foreign_key(&table, &columns, reference)?;
                self.touch(Some(key.table)).await?;
                (name, ConstraintKind::ForeignKey(key))
            }
        };
        let constraint = Constraint {
            oid: self.new_oid().await?,
            name: name.clone(),
            columns,
            kind,
            validated: definition.validate,
        };

        if let Rule::References(reference) = &definition.rule
            && !reference.delete_set_columns.is_empty()
        {
            self.limit_delete_action(&table, &constraint, &reference.delete_set_columns)
                .await?;
        }
        if definition.is_private {
            ensure!(
                !self.catalog().objects().is_partitioned(oid),
                INVALID_TABLE_DEFINITION,
                "cannot add NO INHERIT constraint to partitioned table \"{}\"",
                table.name
            );
            self.update_options(oid, |options| {
                _ = options.inheritance.private_checks.insert(constraint.oid)
            })
            .await?;
        }
        self.update(oid, |table| table.constraints.push(constraint))
            .await?;
        let is_satisfied = is_all_null && matches!(definition.rule, Rule::References(_));
        if definition.validate && !is_satisfied {
            self.validate(oid, Some(&name)).await
        } else {
            Ok(())
        }
    }

    /// Generates the name of a check that reads these columns.
    pub(super) fn check_name(&self, table: &Table, columns: &[usize]) -> String {
        let only = if let [only] = columns {
            table.columns.get(*only)
        } else {
            None
        };
        self.generate_name(
            table,
            &Vec::from_iter(only.map(|column| column.name.clone())),
            "check",
        )
    }

    pub(super) fn define_check(&self, condition: &Node, table: &Table) -> Result<(String, Expr)> {
        let (text, bound) = define_scalar(condition, table, CONDITION, Place::Row, &*self.context)?;
        if bound.needs_io() {
            return Err(Error::unsupported("a check constraint with side effects"));
        }
        Ok((text, bound))
    }

    /// Adds a primary key or a unique constraint.
    async fn add_key(
        &mut self,
        mut table: Table,
        name: Option<&str>,
        mut columns: Vec<usize>,
        key: &UniqueKey,
    ) -> Result<()> {
        let deferral = Some(key.deferral).filter(|deferral| deferral.deferrable);
        let mut options = IndexOptions {
            included: column_positions(&table, &key.included)?,
            nulls_not_distinct: key.nulls_not_distinct,
            deferral,
            parameters: key.parameters.clone(),
            ..IndexOptions::default()
        };
        let given_name = name;
        let mut replaced = None;
        if let Some(name) = &key.index {
            let index = table
                .indexes
                .iter()
                .find(|index| index.name == *name)
                .ok_or_else(|| error!(UNDEFINED_OBJECT, "index \"{name}\" does not exist"))?;
            let is_free = table
                .constraints
                .iter()
                .all(|constraint| constraint.index() != Some(index.oid));
            ensure!(
                is_free,
                OBJECT_NOT_IN_PREREQUISITE_STATE,
                "index \"{name}\" is already associated with a constraint"
            );
            let is_valid = !self
                .catalog()
                .objects()
                .index_options(table.oid, index.oid)
                .is_invalid;
            ensure!(
                is_valid,
                OBJECT_NOT_IN_PREREQUISITE_STATE,
                "index \"{name}\" is not valid"
            );
            let found = index
                .columns()
                .filter(|_| index.unique && index.predicate.is_none());
            columns = found.ok_or_else(|| {
                error!(
                    WRONG_OBJECT_TYPE,
                    "\"{name}\" is not a unique index on columns of the whole table"
                )
            })?;
            let is_ascending = index
                .keys
                .iter()
                .all(|key| !key.descending && !key.nulls_first);
            // Rows are stored under their primary key, and a deferrable key has entries of another
            // form.
            if is_ascending
                && !key.primary
                && deferral.is_none()
                && !self.catalog().objects().is_partitioned(table.oid)
            {
                return self
                    .adopt_index(&table, index, given_name.unwrap_or(name), columns)
                    .await;
            }
            options = IndexOptions {
                deferral,
                is_directed: false,
                ..self.catalog().objects().index_options(table.oid, index.oid)
            };
            replaced = Some(index.oid);
            self.drop_index(table.oid, index.oid, false).await?;
            table = self.table(table.oid)?;
        }
        let name = match name.or(key.index.as_deref()) {
            Some(name) => self
                .require_unused_name(&table.schema, name)
                .and_then(|()| require_unused_constraint_name(&table, name))
                .map(|()| name.to_owned())?,
            None if key.primary => self.generate_name(&table, &[], "pkey"),
            None => self.generate_name(
                &table,
                &columns
                    .iter()
                    .chain(&options.included)
                    .map(|position| table.columns[*position].name.clone())
                    .collect::<Vec<_>>(),
                "key",
            ),
        };
        let part = |position: &usize| IndexKey {
            value: IndexValue::Column(*position),
            descending: false,
            nulls_first: false,
            operator_class: None,
        };
        let index = self
            .new_index(name, columns.iter().map(part).collect())
            .await?;
        if let Some(old) = replaced {
            self.replace_attachment(table.oid, old, index.oid).await?;
        }
        self.add_key_index(table, index, options, key.primary).await
    }

    /// Makes a unique index the one of a new constraint, whose name it takes.
    async fn adopt_index(
        &mut self,
        table: &Table,
        index: &Index,
        name: &str,
        columns: Vec<usize>,
    ) -> Result<()> {
        if name != index.name {
            self.require_unused_name(&table.schema, name)?;
        }
        require_unused_constraint_name(table, name)?;
        let oid = self.new_oid().await?;
        let kind = ConstraintKind::Unique(index.oid);
        self.update(table.oid, |table| {
            table
                .indexes
                .iter_mut()
                .filter(|own| own.oid == index.oid)
                .for_each(|own| name.clone_into(&mut own.name));
            table.constraints.push(Constraint {
                oid,
                name: name.to_owned(),
                columns,
                kind,
                validated: true,
            });
        })
        .await
    }

    async fn add_exclusion(
        &mut self,
        table: Table,
        name: Option<&str>,
        exclusion: &ExclusionDefinition,
    ) -> Result<()> {
        let (index, options) = self
            .define_index(&table, &exclusion.shape, name, "excl")
            .await?;
        self.require_unused_name(&table.schema, &index.name)
            .and_then(|()| require_unused_constraint_name(&table, &index.name))?;
        let deferral = Some(exclusion.deferral).filter(|deferral| deferral.deferrable);
        let options = IndexOptions {
            exclusion: exclusion.operators.clone(),
            deferral,
            ..options
        };
        let bound = BoundIndex::new(&self.catalog(), &table, &index, options.clone())?;
        for (part, (key, operator)) in bound.keys.iter().zip(&exclusion.operators).enumerate() {
            sql_types::resolve_operator(operator, &[key.ty; 2])?;
            let is_usable = match (bound.classes.get(part), operator.as_str()) {
                (Some(class), "<>") => {
                    exclusion.shape.method == "gist"
                        && (class.is_scalar() || matches!(key.ty, Type::Inet | Type::Cidr))
                }
                (Some(class), "=" | "&&" | "-|-" | "~=") => class.supports(operator, key.ty),
                (class, operator) => class.is_none() && operator == "=",
            };
            ensure!(
                is_usable,
                WRONG_OBJECT_TYPE,
                "operator {operator} is not a commutative operator of the index's class for {}",
                key.ty
            );
        }
        self.add_key_index(table, index, options, false).await
    }

    /// Adds a constraint together with the index that enforces it.
    pub(super) async fn add_key_index(
        &mut self,
        mut table: Table,
        index: Index,
        options: IndexOptions,
        primary: bool,
    ) -> Result<()> {
        let oid = table.oid;
        let columns = Vec::from_iter(index.keys.iter().filter_map(IndexKey::column));
        let is_immediate = options.deferral.is_none() && options.exclusion.is_empty();
        // Rows are stored under the bytes of their key, which equal texts may not share.
        let collations = self.key_collations(&table, &index, &options)?;
        let is_row_key =
            primary && is_immediate && !collations.iter().any(|own| own.is_nondeterministic());
        if primary {
            let is_first = !table
                .constraints
                .iter()
                .any(|constraint| matches!(constraint.kind, ConstraintKind::PrimaryKey(_)));
            ensure!(
                is_first,
                INVALID_TABLE_DEFINITION,
                "multiple primary keys for table \"{}\" are not allowed",
                table.name
            );
            columns
                .iter()
                .for_each(|position| table.columns[*position].not_null = true);
        }
        let kind = if primary {
            ConstraintKind::PrimaryKey(index.oid)
        } else {
            ConstraintKind::Unique(index.oid)
        };
        let constraint = Constraint {
            oid: self.new_oid().await?,
            name: index.name.clone(),
            columns,
            kind,
            validated: true,
        };
        self.add_index(
            table,
            Index {
                unique: is_immediate,
                primary: is_row_key,
                ..index
            },
            options,
        )
        .await?;
        self.update(oid, |table| table.constraints.push(constraint))
            .await?;
        if primary && !is_row_key {
            self.validate(oid, None).await
        } else {
            Ok(())
        }
    }

    pub(super) async fn set_constraint_timing(
        &mut self,
        table: &Table,
        name: &str,
        deferral: Deferral,
    ) -> Result<()> {
        let catalog = self.catalog();
        let constraint = find_constraint(table, name)?;
        ensure!(
            matches!(constraint.kind, ConstraintKind::ForeignKey(_)),
            WRONG_OBJECT_TYPE,
            "constraint \"{name}\" is not a foreign key constraint"
        );
        for member in catalog.family(table.oid) {
            let copy = inherited_constraint(&catalog, table, constraint, catalog.require(member)?)
                .map(|copy| copy.oid);
            self.update(member, |table| {
                for own in table
                    .constraints
                    .iter_mut()
                    .filter(|own| Some(own.oid) == copy)
                {
                    if let ConstraintKind::ForeignKey(key) = &mut own.kind {
                        key.deferrable = deferral.deferrable;
                        key.initially_deferred = deferral.initially_deferred;
                    }
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Records the column list of `ON DELETE SET NULL` or `SET DEFAULT`.
    async fn limit_delete_action(
        &mut self,
        table: &Table,
        key: &Constraint,
        names: &[String],
    ) -> Result<()> {
        ensure!(
            !self.catalog().objects().is_partitioned(table.oid),
            FEATURE_NOT_SUPPORTED,
            "a referential action with a column list is not supported on partitioned tables"
        );
        let mut positions = Vec::new();
        for name in names {
            let position = super::column_position(table, name)?;
            ensure!(
                key.columns.contains(&position),
                INVALID_COLUMN_REFERENCE,
                "column \"{name}\" referenced in ON DELETE SET action must be part of foreign key"
            );
            if !positions.contains(&position) {
                positions.push(position);
            }
        }
        self.update_options(table.oid, |options| {
            _ = options.delete_set_columns.insert(key.oid, positions)
        })
        .await
    }

    fn foreign_key(
        &self,
        table: &Table,
        own_columns: &[usize],
        reference: &Reference,
    ) -> Result<ForeignKey> {
        let &Reference {
            table: ref name,
            ref columns,
            on_delete,
            on_update,
            match_full,
            deferrable,
            initially_deferred,
            ..
        } = reference;
        let parent = self.context.require_relation(name)?;
        ensure!(
            ObjectKind::of(&parent) == ObjectKind::Table,
            WRONG_OBJECT_TYPE,
            "referenced relation \"{name}\" is not a table"
        );

        ensure!(
            is_temporary_schema(&table.schema) == is_temporary_schema(&parent.schema),
            INVALID_TABLE_DEFINITION,
            "a foreign key cannot join a temporary and a permanent table"
        );

        let columns = match parent.declared_primary_key().and_then(Index::columns) {
            _ if !columns.is_empty() => column_positions(&parent, columns)?,
            Some(key) => key,
            None => bail!(
                UNDEFINED_OBJECT,
                "there is no primary key for referenced table \"{name}\""
            ),
        };
        self.context
            .require_column_privilege(&parent, Privilege::References, &columns)?;
        let wanted = Some(BTreeSet::from_iter(columns.iter().copied()));
        let is_valid = |index: &Index| {
            !self
                .catalog()
                .objects()
                .index_options(parent.oid, index.oid)
                .is_invalid
        };
        let mut unique = parent
            .indexes
            .iter()
            .filter(|index| index.unique && index.predicate.is_none() && is_valid(index));
        let Some(index) = unique.find(|index| index.columns().map(BTreeSet::from_iter) == wanted)
        else {
            bail!(
                INVALID_FOREIGN_KEY,
                "there is no unique constraint matching given keys for referenced table \"{name}\""
            );
        };
        ensure!(
            columns.len() == own_columns.len(),
            INVALID_FOREIGN_KEY,
            "number of referencing and referenced columns for foreign key disagree"
        );
        require_comparable(table, own_columns, &parent, &columns)?;
        let assigns = matches!(
            on_delete,
            ReferentialAction::SetNull | ReferentialAction::SetDefault
        ) || !matches!(
            on_update,
            ReferentialAction::NoAction | ReferentialAction::Restrict
        );
        let is_generated = own_columns
            .iter()
            .any(|position| table.columns[*position].generated.is_some());
        ensure!(
            !(assigns && is_generated),
            SYNTAX_ERROR,
            "invalid action for foreign key constraint containing generated column"
        );
        Ok(ForeignKey {
            table: parent.oid,
            columns,
            index: index.oid,
            on_delete,
            on_update,
            match_full,
            deferrable,
            initially_deferred,
        })
    }
}

pub(super) fn require_unused_constraint_name(table: &Table, name: &str) -> Result<()> {
    ensure!(
        find_constraint(table, name).is_err(),
        DUPLICATE_OBJECT,
        "constraint \"{name}\" for relation \"{}\" already exists",
        table.name
    );
    Ok(())
}

/// A foreign key looks up values without conversion, so both sides must have the same
/// representation.
pub(super) fn require_comparable(
    child: &Table,
    columns: &[usize],
    parent: &Table,
    referenced: &[usize],
) -> Result<()> {
    let family = |ty| match ty {
        Type::Int2 | Type::Int4 => Type::Int8,
        Type::Varchar => Type::Text,
        other => other,
    };
    for (from, to) in columns.iter().zip(referenced).map(|(from, to)| {
        (
            child.columns[*from].ty.base(),
            parent.columns[*to].ty.base(),
        )
    }) {
        let is_text = |ty| matches!(family(ty), Type::Text | Type::Bpchar);
        if family(from) != family(to) && !(is_text(from) && is_text(to)) {
            ensure!(
                can_cast(from, to, CastContext::Implicit),
                DATATYPE_MISMATCH,
                "foreign key columns have incompatible types {from} and {to}"
            );
            return Err(Error::unsupported(format!(
                "a foreign key from {from} to {to}"
            )));
        }
    }
    Ok(())
}
