//! Partition keys and bounds, and attaching and detaching partitions.

use std::collections::{BTreeMap, BTreeSet};

use sql_planner::binder::{bind_scalar, bind_stored, collation_over};
use sql_planner::definition::{Purpose, move_columns, of_partition_bounds, own_columns};
use sql_planner::metadata::{Column, Constraint, ConstraintKind, IndexValue, Oid, Table};
use sql_planner::objects::{Constant, PartitionBound, RangeLimit, Strategy};
use sql_syntax::ast::{self, Node};
use sql_types::{Casing, Collation, Error, NO_TYPMOD, Result, Type, has_equal_legacy_hash};

use super::{Editor, proofs};
use crate::catalog::partitions::{KeyOrder, position_in};
use crate::catalog::rules::{CONDITION, Rules, bind_key, bind_key_with, casing_error};
use crate::foundation::names::is_temporary_schema;
use crate::syntax::{KeyDefinition, Name, ObjectKind, column_reference};

const KEYS_MAX: usize = 32;
const LEVELS_MAX: usize = 16;

/// A parent's column as its partitions have it.
pub(super) fn inherited_column(parent: &Table, column: &Column, partition: &Table) -> Column {
    let generated = column
        .generated
        .as_deref()
        .map(|text| move_columns(text, |position| position_in(partition, parent, position)));
    Column {
        default: column.default.clone().filter(|_| column.identity.is_none()),
        generated,
        identity: None,
        comment: None,
        stored_missing_value: None,
        ..column.clone()
    }
}

impl Editor {
    pub(super) fn parent(&self, table: Oid) -> Option<Oid> {
        self.options(table)
            .partition_of
            .as_ref()
            .map(|(parent, _)| *parent)
    }

    pub(super) async fn set_partition_key(
        &mut self,
        oid: Oid,
        spec: &ast::PartitionSpec,
    ) -> Result<()> {
        let table = self.table(oid)?;
        let strategy = match spec.strategy.trim_start_matches("PARTITION_STRATEGY_") {
            "LIST" => Strategy::List,
            "HASH" => Strategy::Hash,
            _ => Strategy::Range,
        };
        ensure!(
            spec.part_params.len() <= KEYS_MAX,
            TOO_MANY_COLUMNS,
            "cannot partition using more than {KEYS_MAX} columns"
        );
        ensure!(
            strategy != Strategy::List || spec.part_params.len() == 1,
            INVALID_OBJECT_DEFINITION,
            "cannot use \"list\" partition strategy with more than one column"
        );
        let mut keys = Vec::new();
        let mut collations = BTreeMap::new();
        let mut has_postgres_hash = false;
        for part in &spec.part_params {
            let expr = if part.name.is_empty() {
                part.expr.clone()
            } else {
                column_reference(&part.name)
            };
            let (key, _) = self.index_key(
                &table,
                &KeyDefinition {
                    expr,
                    collation: ast::Names::default(),
                    operator_class: part.opclass.last().cloned(),
                    descending: false,
                    nulls_first: false,
                },
                "btree",
            )?;
            let bound = bind_key(&self.catalog(), &table, &key)?;
            if bound != bind_key_with(&self.catalog(), &table, &key, Casing::OfDatabase)? {
                return Err(casing_error(&self.catalog(), "a partition key"));
            }
            let is_stored = |position: &usize| {
                table
                    .columns
                    .get(*position)
                    .is_some_and(|column| column.generated.is_none())
            };
            ensure!(
                bound.ty.is_ordered(),
                UNDEFINED_OBJECT,
                "data type {} has no default operator class",
                bound.ty
            );
            ensure!(
                !bound.columns().is_empty() && bound.columns().iter().all(is_stored),
                INVALID_OBJECT_DEFINITION,
                "a partition key cannot be a constant or use a generated column"
            );
            // Bounds compare the stored text, which has neither type's order.
            let compares_otherwise =
                |ty| ty == Type::TsQuery || (ty == Type::TsVector && strategy != Strategy::List);
            if bound.ty.contains(&compares_otherwise) {
                let feature = format!("this partition key of type {}", bound.ty);
                return Err(Error::unsupported(feature));
            }
            let declared = self.key_clause(&table, &key, &part.collation)?;
            if bound.ty.is_collatable() {
                let default = self.catalog().locale().collation;
                let own = || collation_over(&bound, &table, default);
                check_key_collation(strategy, bound.ty, declared.map_or_else(own, Ok)?)?;
            }
            collations.extend(declared.map(|collation| (keys.len(), collation)));
            has_postgres_hash |= strategy == Strategy::Hash && !has_equal_legacy_hash(bound.ty);
            keys.push(key);
        }
        self.update_options(oid, |options| {
            options.partitioning = Some((strategy, keys));
            options.partition_collations = collations;
            options.has_postgres_hash = has_postgres_hash;
        })
        .await
    }

    pub(super) fn require_outside_partition_key(
        &self,
        table: &Table,
        position: usize,
        verb: &str,
    ) -> Result<()> {
        let is_key = self
            .options(table.oid)
            .partitioning
            .iter()
            .flat_map(|(_, keys)| keys)
            .any(|key| match &key.value {
                IndexValue::Column(own) => *own == position,
                IndexValue::Expression(text) => own_columns(text).contains(&position),
            });
        ensure!(
            !is_key,
            INVALID_TABLE_DEFINITION,
            "cannot {verb} column \"{}\" because it is part of the partition key of relation \
             \"{}\"",
            table.columns[position].name,
            table.name
        );
        Ok(())
    }

    pub(super) fn partitioned_table(&self, name: &Name) -> Result<Table> {
        let (table, _) = self.owned(name, &[ObjectKind::Table])?;
        ensure!(
            self.options(table.oid).partitioning.is_some(),
            INVALID_OBJECT_DEFINITION,
            "table \"{name}\" is not partitioned"
        );
        Ok(table)
    }

    /// After a split, the default partition has no rows within the bounds.
    pub(super) async fn attach(
        &mut self,
        parent: Oid,
        oid: Oid,
        spec: &ast::PartitionBoundSpec,
        is_split: bool,
    ) -> Result<()> {
        let catalog = self.catalog();
        let objects = catalog.objects();
        let parent = catalog.require(parent)?;
        let table = catalog.require(oid)?;
        ensure!(
            self.parent(oid).is_none(),
            WRONG_OBJECT_TYPE,
            "\"{}\" is already a partition",
            table.name
        );
        ensure!(
            objects
                .ancestors(parent.oid)
                .all(|ancestor| ancestor != oid),
            DUPLICATE_TABLE,
            "circular inheritance not allowed"
        );
        ensure!(
            is_temporary_schema(&parent.schema) == is_temporary_schema(&table.schema),
            WRONG_OBJECT_TYPE,
            "a partition must be temporary if and only if its parent is"
        );
        let depth = catalog
            .family(oid)
            .into_iter()
            .map(|member| objects.ancestors(member).count())
            .max()
            .unwrap_or(0);
        ensure!(
            depth + objects.ancestors(parent.oid).count() <= LEVELS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "partitions can be nested at most {LEVELS_MAX} deep"
        );
        self.require_no_pending_checks(parent)?;
        require_same_columns(parent, table)?;
        let bound = self.bound(parent, spec)?;
        let order = KeyOrder::of(&catalog, parent)?;
        let comparable = order.bound(&bound);
        let mut affected = catalog.family(oid);
        for sibling in objects.partitions(parent.oid) {
            let Some((_, other)) = &objects.options(sibling).partition_of else {
                continue;
            };
            let name = &catalog.require(sibling)?.name;
            ensure!(
                !conflicts(&comparable, &order.bound(other)),
                INVALID_OBJECT_DEFINITION,
                "partition \"{}\" would overlap partition \"{name}\"",
                table.name
            );
            if matches!(other, PartitionBound::Default) && !is_split {
                affected.extend(catalog.family(sibling));
            }
        }
        self.update(parent.oid, |_| {}).await?;
        self.update_options(oid, |options| {
            options.partition_of = Some((parent.oid, bound));
            options.attachments = Some(BTreeMap::new());
        })
        .await?;
        for member in affected {
            self.update(member, |_| {}).await?;
            self.check_rows(member, Rules::check_bounds).await?;
        }
        for member in catalog.family(oid) {
            Box::pin(self.place(member)).await?;
            self.inherit(parent.oid, member, &|_| true).await?;
        }
        Ok(())
    }

    pub(super) async fn detach(
        &mut self,
        parent: &Table,
        table: &Table,
        is_concurrent: bool,
    ) -> Result<()> {
        ensure!(
            self.parent(table.oid) == Some(parent.oid),
            UNDEFINED_TABLE,
            "relation \"{}\" is not a partition of relation \"{}\"",
            table.name,
            parent.name
        );
        // PostgreSQL gives a hash partition no check, not even for the bounds of its ancestors.
        let is_hash = matches!(
            self.options(table.oid).partition_of,
            Some((_, PartitionBound::Hash { .. }))
        );
        let bounds = if is_concurrent && !is_hash {
            of_partition_bounds(table, &*self.context, Purpose::Check)?
        } else {
            None
        };
        self.update_options(table.oid, |options| {
            options.partition_of = None;
            options.attachments = None;
        })
        .await?;
        if let Some(condition) = bounds {
            self.add_bounds_check(table.oid, condition).await?;
        }
        let catalog = self.catalog();
        for (child, constraint, _) in catalog
            .references_into(parent.oid)
            .into_iter()
            .filter(|(_, constraint, _)| constraint.validated)
        {
            self.validate(child.oid, Some(&constraint.name)).await?;
        }
        Ok(())
    }

    /// Keeps the bounds of a detached table as a check constraint, unless its constraints imply
    /// them.
    async fn add_bounds_check(&mut self, oid: Oid, condition: String) -> Result<()> {
        let table = self.table(oid)?;
        let bound = bind_stored(&condition, &table, CONDITION, &*self.context)?;
        if proofs::is_implied(&self.context, &table, &bound)? {
            return Ok(());
        }
        let columns = Vec::from_iter(bound.columns());
        let name = self.check_name(&table, &columns);
        let check = Constraint {
            oid: self.new_oid().await?,
            name,
            columns,
            kind: ConstraintKind::Check(condition),
            validated: true,
        };
        let added = check.oid;
        self.update(oid, |table| table.constraints.push(check))
            .await?;
        for member in self.catalog().family(oid).into_iter().skip(1) {
            self.inherit(oid, member, &|inherited| inherited == added)
                .await?;
        }
        Ok(())
    }

    pub(super) fn bound(
        &self,
        parent: &Table,
        spec: &ast::PartitionBoundSpec,
    ) -> Result<PartitionBound> {
        let Some((strategy, keys)) = &self.options(parent.oid).partitioning else {
            bail!(
                INVALID_OBJECT_DEFINITION,
                "table \"{}\" is not partitioned",
                parent.name
            )
        };
        let constant = |value: &Node, number: usize| {
            let key = &keys[number];
            let target = match key.column() {
                Some(position) => (parent.columns[position].ty, parent.columns[position].typmod),
                None => (bind_key(&self.catalog(), parent, key)?.ty, NO_TYPMOD),
            };
            bind_scalar(value, None, Some(target), &*self.context)?
                .eval(&[], &self.context.eval())
                .map(|value| Constant(value.without_user_types()))
        };
        let limits = |values: &[Node]| {
            ensure!(
                values.len() == keys.len(),
                INVALID_TABLE_DEFINITION,
                "FROM and TO must specify exactly one value per partitioning column"
            );
            let mut limits = Vec::new();
            for (number, value) in values.iter().enumerate() {
                let limit = match value {
                    _ if *value == column_reference("minvalue") => RangeLimit::Min,
                    _ if *value == column_reference("maxvalue") => RangeLimit::Max,
                    _ => RangeLimit::Value(constant(value, number)?),
                };
                ensure!(
                    !matches!(&limit, RangeLimit::Value(value) if value.0.is_null()),
                    INVALID_OBJECT_DEFINITION,
                    "cannot specify NULL in range bound"
                );
                ensure!(
                    limits
                        .last()
                        .is_none_or(|last| matches!(last, RangeLimit::Value(_)) || *last == limit),
                    DATATYPE_MISMATCH,
                    "every bound following MINVALUE or MAXVALUE must be the same"
                );
                limits.push(limit);
            }
            Ok(limits)
        };
        Ok(match (strategy, spec.strategy.as_str()) {
            (Strategy::List | Strategy::Range, _) if spec.is_default => PartitionBound::Default,
            (Strategy::List, "l") => {
                let mut values = spec
                    .listdatums
                    .iter()
                    .map(|value| constant(value, 0))
                    .collect::<Result<Vec<_>>>()?;
                let mut seen = BTreeSet::new();
                values.retain(|value| seen.insert(value.clone()));
                PartitionBound::List(values)
            }
            (Strategy::Range, "r") => {
                let lower = limits(&spec.lowerdatums)?;
                let upper = limits(&spec.upperdatums)?;
                let order = KeyOrder::of(&self.catalog(), parent)?;
                ensure!(
                    order.limits(&lower) < order.limits(&upper),
                    INVALID_OBJECT_DEFINITION,
                    "empty range bound specified for partition"
                );
                PartitionBound::Range([lower, upper])
            }
            (Strategy::Hash, "h") => {
                ensure!(
                    (0..spec.modulus).contains(&spec.remainder),
                    INVALID_TABLE_DEFINITION,
                    "remainder for hash partition must be less than modulus"
                );
                PartitionBound::Hash {
                    modulus: spec.modulus as u64,
                    remainder: spec.remainder as u64,
                }
            }
            _ => bail!(
                INVALID_TABLE_DEFINITION,
                "invalid bound specification for a {} partition",
                format!("{strategy:?}").to_lowercase()
            ),
        })
    }
}

fn check_key_collation(strategy: Strategy, ty: Type, collation: Collation) -> Result<()> {
    let is_array_range = strategy == Strategy::Range && ty.element().is_some();
    let feature = if collation.is_nondeterministic() {
        "a partition key with a nondeterministic collation"
    } else if is_array_range && !collation.is_bytewise() {
        "a range of arrays with a linguistic collation"
    } else {
        return Ok(());
    };
    Err(Error::unsupported(feature).with_hint("Give the key COLLATE \"C\"."))
}

/// Both bounds must have their [comparable](KeyOrder::bound) form.
pub(super) fn conflicts(a: &PartitionBound, b: &PartitionBound) -> bool {
    match (a, b) {
        (PartitionBound::Default, PartitionBound::Default) => true,
        (PartitionBound::List(a), PartitionBound::List(b)) => {
            !BTreeSet::from_iter(a).is_disjoint(&BTreeSet::from_iter(b))
        }
        (PartitionBound::Range([from, to]), PartitionBound::Range([lower, upper])) => {
            from < upper && lower < to
        }
        // Every modulus must divide the next larger one.
        (
            &PartitionBound::Hash {
                modulus: m,
                remainder: r,
            },
            &PartitionBound::Hash {
                modulus: n,
                remainder: s,
            },
        ) => m.max(n) % m.min(n) != 0 || r % m.min(n) == s % m.min(n),
        _ => false,
    }
}

fn require_same_columns(parent: &Table, table: &Table) -> Result<()> {
    if let Some((_, extra)) = table
        .visible_columns()
        .find(|(_, column)| parent.column(&column.name).is_none())
    {
        bail!(
            DATATYPE_MISMATCH,
            "table \"{}\" contains column \"{}\" not found in parent \"{}\"",
            table.name,
            extra.name,
            parent.name
        );
    }
    for (
        _,
        Column {
            name,
            ty,
            typmod,
            not_null,
            generated,
            collation,
            ..
        },
    ) in parent.visible_columns()
    {
        let own = &table.columns[table.column(name).ok_or_else(|| {
            error!(
                DATATYPE_MISMATCH,
                "child table is missing column \"{name}\""
            )
        })?];
        ensure!(
            (own.ty, own.typmod, own.generated.is_some()) == (*ty, *typmod, generated.is_some()),
            DATATYPE_MISMATCH,
            "child table \"{}\" has different type for column \"{name}\"",
            table.name
        );
        ensure!(
            own.collation == *collation,
            COLLATION_MISMATCH,
            "child table \"{}\" has different collation for column \"{name}\"",
            table.name
        );
        ensure!(
            own.not_null || !not_null,
            DATATYPE_MISMATCH,
            "column \"{name}\" in child table must be marked NOT NULL"
        );
    }
    Ok(())
}
