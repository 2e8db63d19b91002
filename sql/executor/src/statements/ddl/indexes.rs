//! Creating indexes.

mod backfill;
mod build;
mod collations;
mod concurrent;
mod reindex;

use std::sync::Arc;

use sql_planner::binder::{Place, column_name, define_scalar};
use sql_planner::metadata::{Index, IndexKey, IndexValue, Oid, Table};
use sql_planner::objects::{Definition, IndexOptions};
use sql_types::index::{OperatorClass, names_default_class};
use sql_types::{Result, Type};

pub(crate) use self::concurrent::run_concurrently;
use super::immutability::require_immutable;
use super::storage::Transform;
use super::{Editor, column_positions};
use crate::catalog::rules::{BoundIndex, CONDITION};
use crate::syntax::{IndexDefinition, IndexShape, KeyDefinition, ObjectKind};

const INDEX_KEYS_MAX: usize = 32;

/// Whether to store the declared order, because ascending entries would yield it in neither
/// direction.
fn needs_directions(keys: &[IndexKey]) -> bool {
    keys.iter()
        .any(|key| key.descending != keys[0].descending || key.nulls_first != key.descending)
}

impl Editor {
    pub(super) async fn create_index(&mut self, definition: &IndexDefinition) -> Result<()> {
        let (table, _) = self.owned(
            &definition.table,
            &[ObjectKind::Table, ObjectKind::MaterializedView],
        )?;
        self.require_no_pending_checks(&table)?;
        ensure!(
            !(definition.is_concurrent && self.catalog().objects().is_partitioned(table.oid)),
            FEATURE_NOT_SUPPORTED,
            "cannot create index on partitioned table \"{}\" concurrently",
            table.name
        );
        let (index, options) = self
            .define_index(&table, &definition.shape, definition.name.as_deref(), "idx")
            .await?;
        if self
            .skip_if(
                definition.if_not_exists,
                self.require_unused_name(&table.schema, &index.name),
            )?
            .is_none()
        {
            return Ok(());
        }
        let is_invalid = definition.is_concurrent && concurrent::supports_concurrent_build(&table);
        let options = IndexOptions {
            nulls_not_distinct: definition.nulls_not_distinct,
            is_invalid,
            ..options
        };
        let catalog = self.catalog();
        let oid = table.oid;
        let added = index.oid;
        self.add_index(
            table,
            Index {
                unique: definition.unique,
                ..index
            },
            options,
        )
        .await?;
        for partition in catalog
            .family(oid)
            .into_iter()
            .skip(1)
            .filter(|_| definition.recurses)
        {
            self.inherit(oid, partition, &|inherited| inherited == added)
                .await?;
        }
        Ok(())
    }

    /// A generated name ends with `label`.
    pub(super) async fn define_index(
        &self,
        table: &Table,
        shape: &IndexShape,
        name: Option<&str>,
        label: &str,
    ) -> Result<(Index, IndexOptions)> {
        let (keys, mut labels): (Vec<_>, Vec<_>) = shape
            .keys
            .iter()
            .map(|key| self.index_key(table, key, &shape.method))
            .collect::<Result<_>>()?;
        let mut predicate = None;
        if let Some(condition) = &shape.predicate {
            let (text, bound) =
                define_scalar(condition, table, CONDITION, Place::Row, &*self.context)?;
            require_immutable(&self.context, &bound, "an index predicate")?;
            predicate = Some(text);
        }
        labels.extend_from_slice(&shape.included);
        let options = IndexOptions {
            method: Some(shape.method.clone()).filter(|method| method != "btree"),
            included: column_positions(table, &shape.included)?,
            is_directed: needs_directions(&keys),
            parameters: shape.parameters.clone(),
            declared_collations: self.declared_collations(table, shape, &keys)?,
            ..IndexOptions::default()
        };
        let name = name.map_or_else(|| self.generate_name(table, &labels, label), str::to_owned);
        Ok((
            Index {
                predicate,
                ..self.new_index(name, keys).await?
            },
            options,
        ))
    }

    /// Decides how the entries of an index that is about to be built are stored.
    fn for_new_entries(
        &self,
        table: &Table,
        index: &Index,
        options: IndexOptions,
    ) -> Result<IndexOptions> {
        let options = self.with_collations(table, index, options)?;
        let bound = BoundIndex::new(&self.catalog(), table, index, options.clone())?;
        let has_many_terms = bound.classes.iter().any(|class| class.has_many_terms());
        Ok(IndexOptions {
            numbers_rows: has_many_terms && has_long_keys(table),
            ..options
        })
    }

    async fn set_index_options(
        &mut self,
        table: Oid,
        index: Oid,
        options: IndexOptions,
    ) -> Result<()> {
        self.update_options(table, |all| {
            _ = if options == IndexOptions::default() {
                all.indexes.remove(&index)
            } else {
                all.indexes.insert(index, options)
            };
        })
        .await
    }

    pub(super) async fn new_index(&self, name: String, keys: Vec<IndexKey>) -> Result<Index> {
        ensure!(
            keys.len() <= INDEX_KEYS_MAX,
            TOO_MANY_COLUMNS,
            "cannot use more than {INDEX_KEYS_MAX} columns in an index"
        );
        let oid = self.new_storage().await?;
        Ok(Index {
            oid,
            name,
            keys,
            unique: true,
            primary: false,
            predicate: None,
            storage: oid,
            comment: None,
        })
    }

    /// An invalid index is left empty.
    pub(super) async fn add_index(
        &mut self,
        mut table: Table,
        mut index: Index,
        options: IndexOptions,
    ) -> Result<()> {
        if let Some((_, keys)) = &self.options(table.oid).partitioning {
            ensure!(
                options.exclusion.is_empty(),
                FEATURE_NOT_SUPPORTED,
                "exclusion constraints are not supported on partitioned tables"
            );
            let is_covered = !(index.unique || options.deferral.is_some())
                || keys.iter().all(|key| {
                    key.column().is_some() && index.keys.iter().any(|own| own.value == key.value)
                });
            ensure!(
                is_covered,
                FEATURE_NOT_SUPPORTED,
                "unique constraint on partitioned table must include all partitioning columns"
            );
        }
        self.list_attachments_around(table.oid).await?;
        let store = sql_storage::Place::of_storage(table.storage);
        if store != sql_storage::Place::HOME && !index.primary {
            index.storage = self.new_storage_in(store).await?;
        }
        let oid = table.oid;
        let added = index.oid;
        let is_exclusion = !options.exclusion.is_empty();
        let options = self.for_new_entries(&table, &index, options)?;
        if options != IndexOptions::default() {
            self.set_index_options(oid, added, options.clone()).await?;
        }
        if index.primary {
            table.indexes.push(Index {
                storage: table.storage,
                ..index
            });
            return self.rewrite(table, Transform::Keep).await;
        } else if options.is_invalid {
            BoundIndex::new(&self.catalog(), &table, &index, options)?;
        } else {
            self.build_index(&table, &index, options).await?;
        }
        table.indexes.push(index);
        self.save(table).await?;
        if is_exclusion {
            self.validate_exclusion(oid, added).await
        } else {
            Ok(())
        }
    }

    /// Returns a key part and its contribution to a generated index name.
    pub(super) fn index_key(
        &self,
        table: &Table,
        definition: &KeyDefinition,
        method: &str,
    ) -> Result<(IndexKey, String)> {
        let &KeyDefinition {
            ref expr,
            ref operator_class,
            descending,
            nulls_first,
            ..
        } = definition;
        let (text, bound) = define_scalar(expr, table, None, Place::Row, &*self.context)?;
        require_immutable(&self.context, &bound, "an index expression")?;
        self.check_operator_class(method, operator_class.as_deref(), bound.ty)?;
        let (value, label) = match bound
            .as_column()
            .filter(|position| *position < table.key_position())
        {
            Some(position) => (
                IndexValue::Column(position),
                table.columns[position].name.clone(),
            ),
            None => (
                IndexValue::Expression(text),
                column_name(expr, &bound).unwrap_or_else(|| "expr".to_owned()),
            ),
        };
        let operator_class = operator_class
            .clone()
            .filter(|class| !is_default_class(method, class, bound.ty));
        Ok((
            IndexKey {
                value,
                descending,
                nulls_first,
                operator_class,
            },
            label,
        ))
    }

    /// If the object is an extension, the indexes that use its operator classes, each after its
    /// table.
    pub(super) fn indexes_of_extension(&self, oid: Oid) -> Result<Vec<(Arc<Table>, Oid)>> {
        let catalog = self.catalog();
        let mut found = Vec::new();
        let Some(extension) = catalog
            .objects()
            .get(oid)
            .filter(|object| matches!(object.definition, Definition::Extension))
        else {
            return Ok(found);
        };
        for table in catalog
            .tables()
            .filter(|table| !self.options(table.oid).indexes.is_empty())
        {
            for index in &catalog.rules(table.oid)?.indexes {
                let Some(method) = &index.options.method else {
                    continue;
                };
                let keys = index.definition.keys.iter().zip(&index.keys);
                let mut classes = keys.flat_map(|(key, bound)| {
                    OperatorClass::resolve(method, key.operator_class.as_deref(), bound.ty)
                });
                if classes.any(|(_, provider)| provider == Some(&extension.name)) {
                    found.push((table.clone(), index.definition.oid));
                }
            }
        }
        Ok(found)
    }

    /// After a column's type has changed, its indexes may need other classes.
    pub(super) fn check_operator_classes(&self, table: Oid) -> Result<()> {
        for index in &self.catalog().rules(table)?.indexes {
            for ((key, bound), method) in index
                .definition
                .keys
                .iter()
                .zip(&index.keys)
                .zip(index.options.method.iter().cycle())
            {
                self.check_operator_class(method, key.operator_class.as_deref(), bound.ty)?;
            }
        }
        Ok(())
    }

    /// The pattern classes of a B-tree are the default class in byte order.
    fn check_operator_class(&self, method: &str, class: Option<&str>, ty: Type) -> Result<()> {
        if method == "btree" {
            let unknown = class.filter(|class| !names_default_class(class, ty));
            return unknown.map_or(Ok(()), |class| {
                let error = error!(
                    FEATURE_NOT_SUPPORTED,
                    "operator class {class} for type {ty} is not supported in a B-tree"
                );
                Err(error.with_hint("For another method, add a clause such as USING gin."))
            });
        }
        match OperatorClass::resolve(method, class, ty)?
            .1
            .filter(|name| self.catalog().objects().extension(name).is_none())
        {
            Some(extension) => bail!(
                UNDEFINED_OBJECT,
                "this {method} index on data type {ty} needs the extension {extension}"
            ),
            None => Ok(()),
        }
    }
}

/// A definition does not name the default class.
fn is_default_class(method: &str, class: &str, ty: Type) -> bool {
    let is_alternative = ["_pattern_", "_multi_", "_bloom_", "kd_", "varchar_"]
        .iter()
        .any(|part| class.contains(part));
    names_default_class(class, ty) && !is_alternative && (method, class) != ("gist", "inet_ops")
}

/// Whether a posting list must repeat most of each row's key. Of a key that ends with an integer,
/// it stores only the difference from the previous one.
fn has_long_keys(table: &Table) -> bool {
    let last_part = table.primary_key().and_then(|key| key.keys.last());
    let last_column = last_part.and_then(IndexKey::column);
    last_column.is_some_and(|position| !table.columns[position].ty.base().is_integer())
}
