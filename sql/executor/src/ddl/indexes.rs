//! Creating indexes.

use sql_planner::binder::{Place, column_name, define_scalar};
use sql_planner::objects::IndexOptions;
use sql_planner::schema::{Index, IndexKey, IndexValue, Table};
use sql_types::{Result, Type};

use super::constraints::require_immutable;
use super::storage::Transform;
use super::{Editor, column_positions};
use crate::rules::CONDITION;
use crate::syntax::{IndexDefinition, KeyDefinition, ObjectKind};

const INDEX_KEYS_MAX: usize = 32;

impl Editor {
    pub(super) async fn create_index(&mut self, definition: &IndexDefinition) -> Result<()> {
        let (table, _) = self.owned(&definition.table, &[ObjectKind::Table, ObjectKind::MaterializedView])?;
        self.require_no_pending_checks(&table)?;
        let (keys, mut labels): (Vec<_>, Vec<_>) =
            definition.keys.iter().map(|key| self.index_key(&table, key, &definition.method)).collect::<Result<_>>()?;
        let mut predicate = None;
        if let Some(condition) = &definition.predicate {
            let (text, bound) = define_scalar(condition, &table, CONDITION, Place::Row, &*self.context)?;
            require_immutable(&bound, "an index predicate")?;
            predicate = Some(text);
        }
        labels.extend_from_slice(&definition.included);
        let name = definition.name.clone().unwrap_or_else(|| self.generate_name(&table, &labels, "idx"));
        if self.skip_if(definition.if_not_exists, self.require_unused_name(&table.schema, &name))?.is_none() {
            return Ok(());
        }
        let (oid, method) = (table.oid, Some(definition.method.clone()).filter(|method| method != "btree"));
        let options = IndexOptions {
            method,
            included: column_positions(&table, &definition.included)?,
            nulls_not_distinct: definition.nulls_not_distinct,
            is_directed: definition.method == "btree" && has_mixed_order(&keys) && self.has_second_format().await?,
            ..IndexOptions::default()
        };
        let index = Index { unique: definition.unique, predicate, ..self.new_index(name, keys).await? };
        let (catalog, added) = (self.catalog(), index.oid);
        self.add_index(table, index, options).await?;
        for partition in catalog.family(oid).into_iter().skip(1).filter(|_| definition.recurses) {
            self.inherit(oid, partition, &|inherited| inherited == added).await?;
        }
        Ok(())
    }

    /// Whether every node can read the second storage format.
    async fn has_second_format(&self) -> Result<bool> {
        let session = self.context.session();
        Box::pin(session.instance.storage.check_feature_level()).await.map(|()| session.database.store.is_level_4())
    }

    pub(super) async fn new_index(&self, name: String, keys: Vec<IndexKey>) -> Result<Index> {
        ensure!(keys.len() <= INDEX_KEYS_MAX, TOO_MANY_COLUMNS, "cannot use more than {INDEX_KEYS_MAX} columns in an index");
        let oid = self.new_storage().await?;
        Ok(Index { oid, name, keys, unique: true, primary: false, predicate: None, storage: oid, comment: None })
    }

    pub(super) async fn add_index(&mut self, mut table: Table, index: Index, options: IndexOptions) -> Result<()> {
        if let Some((_, keys)) = self.options(table.oid).partitioning.as_ref().filter(|_| index.unique || options.deferral.is_some()) {
            let is_covered = keys.iter().all(|key| key.column().is_some() && index.keys.iter().any(|own| own.value == key.value));
            ensure!(is_covered, FEATURE_NOT_SUPPORTED, "unique constraint on partitioned table must include all partitioning columns");
        }
        if options != IndexOptions::default() {
            self.update_options(table.oid, |all| _ = all.indexes.insert(index.oid, options.clone())).await?;
        }
        if index.primary {
            table.indexes.push(Index { storage: table.storage, ..index });
            return self.rewrite(table, Transform::Keep).await;
        }
        self.build_index(&table, &index, options).await?;
        table.indexes.push(index);
        self.save(table).await
    }

    /// Returns a key part and its contribution to a generated index name.
    pub(super) fn index_key(&self, table: &Table, definition: &KeyDefinition, method: &str) -> Result<(IndexKey, String)> {
        let &KeyDefinition { ref expr, ref operator_class, descending, nulls_first } = definition;
        let (text, bound) = define_scalar(expr, table, None, Place::Row, &*self.context)?;
        require_immutable(&bound, "an index expression")?;
        if let Some(class) = operator_class {
            ensure!(
                self.accepts(class, method, bound.ty),
                FEATURE_NOT_SUPPORTED,
                "operator class {class} for type {} is not supported",
                bound.ty
            );
        }
        let (value, label) = match bound.as_column().filter(|position| *position < table.key_position()) {
            Some(position) => (IndexValue::Column(position), table.columns[position].name.clone()),
            None => (IndexValue::Expression(text), column_name(expr, &bound).unwrap_or_else(|| "expr".to_owned())),
        };
        Ok((IndexKey { value, descending, nulls_first, operator_class: operator_class.clone() }, label))
    }

    /// With C collation, the pattern classes order strings as the default class does.
    fn accepts(&self, class: &str, method: &str, ty: Type) -> bool {
        match (class.strip_suffix("_pattern_ops").or_else(|| class.strip_suffix("_ops")), method) {
            (Some("text" | "varchar"), _) => ty.is_string(),
            (Some("gin_trgm"), "gin") | (Some("gist_trgm"), "gist") => {
                ty.is_string() && self.catalog().objects().extension("pg_trgm").is_some()
            }
            (Some("jsonb_path"), "gin") => ty == Type::Jsonb,
            (Some("array"), _) => ty.element().is_some(),
            (Some("inet"), _) => matches!(ty, Type::Inet | Type::Cidr),
            (name, _) => name == Some(ty.name()),
        }
    }
}

/// Whether ascending entries yield the declared order in neither direction.
fn has_mixed_order(keys: &[IndexKey]) -> bool {
    keys.iter().any(|key| key.descending != keys[0].descending || key.nulls_first != key.descending)
}
