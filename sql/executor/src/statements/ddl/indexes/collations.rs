//! Decides the collations by which an index orders its text, and records their version.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_planner::binder::{
    collation_over, depends_on_collation, has_nondeterministic_field, require_collatable,
};
use sql_planner::metadata::{Index, IndexKey, Oid, Table};
use sql_planner::objects::IndexOptions;
use sql_syntax::ast::Names;
use sql_types::index::OperatorClass;
use sql_types::{Collation, Error, Result, Type};

use crate::catalog::rules::{BoundIndex, bind_key};
use crate::statements::ddl::Editor;
use crate::syntax::IndexShape;

impl Editor {
    /// The `COLLATE` clauses that differ from their columns'.
    pub(super) fn declared_collations(
        &self,
        table: &Table,
        shape: &IndexShape,
        keys: &[IndexKey],
    ) -> Result<BTreeMap<usize, Collation>> {
        let mut declared = BTreeMap::new();
        for (part, (definition, key)) in shape.keys.iter().zip(keys).enumerate() {
            let collation = self.key_clause(table, key, &definition.collation)?;
            declared.extend(collation.map(|collation| (part, collation)));
        }
        Ok(declared)
    }

    /// The same for one part of an index or partition key.
    pub(in crate::statements::ddl) fn key_clause(
        &self,
        table: &Table,
        key: &IndexKey,
        clause: &Names,
    ) -> Result<Option<Collation>> {
        let catalog = self.catalog();
        let Some(collation) = self.declared_collation(clause)? else {
            return Ok(None);
        };
        let value = bind_key(&catalog, table, key)?;
        require_collatable(value.ty)?;
        let of_column = key
            .column()
            .and_then(|position| table.columns[position].collation);
        let is_redundant = of_column.map(Collation::oid) == Some(collation.oid());
        Ok((!is_redundant).then_some(collation))
    }

    /// The collation of each key part of an index. Other types than text have `C`.
    pub(in crate::statements::ddl) fn key_collations(
        &self,
        table: &Table,
        index: &Index,
        options: &IndexOptions,
    ) -> Result<Vec<Collation>> {
        let catalog = self.catalog();
        let mut collations = Vec::new();
        for (part, key) in index.keys.iter().enumerate() {
            let value = bind_key(&catalog, table, key)?;
            collations.push(match options.declared_collations.get(&part) {
                _ if !value.ty.is_collatable() => Collation::BYTES,
                Some(declared) => *declared,
                None => collation_over(&value, table, catalog.locale().collation)?,
            });
        }
        Ok(collations)
    }

    /// Refuses an index that would have to find equal texts by their bytes.
    fn check_nondeterministic(&self, table: &Table, index: &BoundIndex, part: usize) -> Result<()> {
        let key = &index.definition.keys[part];
        let mut partition_keys = self.options(table.oid).partitioning.iter();
        let is_partition_key =
            partition_keys.any(|(_, parts)| parts.iter().any(|own| own.value == key.value));
        let is_array = index.keys[part].ty.element().is_some();
        if index.definition.primary {
            let error = Error::unsupported("giving a primary key a nondeterministic collation");
            return Err(error.with_hint("Drop the key, change the column, and add the key again."));
        }
        let feature = if is_for_patterns(key) {
            "an operator class for patterns"
        } else if index.is_exclusion() {
            "an exclusion constraint"
        } else if index.is_key() && is_array {
            "a unique array"
        } else if index.is_key() && is_partition_key {
            "a unique partition key"
        } else {
            return Ok(());
        };
        Err(Error::unsupported(format_args!(
            "{feature} with a nondeterministic collation"
        )))
    }

    /// The options for new entries of an index, under today's collations.
    pub(super) fn with_collations(
        &self,
        table: &Table,
        index: &Index,
        mut options: IndexOptions,
    ) -> Result<IndexOptions> {
        options.collations.clear();
        options.collation_version = None;
        let bound = BoundIndex::new(&self.catalog(), table, index, options.clone())?;
        let collations = self.key_collations(table, index, &options)?;
        for (part, collation) in collations.iter().enumerate() {
            if collation.is_nondeterministic() {
                self.check_nondeterministic(table, &bound, part)?;
            } else if bound.is_key() && has_nondeterministic_field(bound.keys[part].ty) {
                return Err(Error::unsupported(
                    "a unique row that has a field with a nondeterministic collation",
                ));
            }
        }
        // Equal queries can differ in their weights, which their stored form has.
        let has_query = |key: &sql_planner::Expr| key.ty.contains(&|ty| ty == Type::TsQuery);
        if (bound.is_key() || bound.is_exclusion()) && bound.keys.iter().any(has_query) {
            let error = Error::unsupported("a tsquery in a unique key or an exclusion constraint");
            return Err(error.with_hint("Store the query as text."));
        }
        // Neither has entries. Rows must stay readable under any version of the rules, so their
        // keys are always in byte order.
        if index.primary || self.catalog().objects().is_partitioned(table.oid) {
            return Ok(options);
        }
        for (part, collation) in collations.into_iter().enumerate() {
            let is_ordered = match bound.classes.get(part) {
                None => !is_for_patterns(&index.keys[part]),
                // These also hash their values, so equal texts must have the same bytes.
                Some(class) => *class == OperatorClass::Ordered && !collation.is_nondeterministic(),
            };
            let is_array = bound.keys[part].ty.element().is_some();
            if is_ordered && !is_array && !collation.is_bytewise() {
                options.collations.insert(part, collation);
            }
        }
        // Without a version, `bound` has the database's casing.
        let needs_casing = bound.in_statements.is_some();
        if needs_casing
            || !options.collations.is_empty()
            || bound.expressions().any(depends_on_collation)
        {
            options.collation_version = Some(match self.context.hint("debug_collation_version") {
                "" if needs_casing => [Collation::VERSION, IndexOptions::CASING_SUFFIX].concat(),
                "" => Collation::VERSION.to_owned(),
                simulated => simulated.to_owned(),
            });
        }
        Ok(options)
    }

    /// The indexes with a `COLLATE` clause that names an object.
    pub(in crate::statements::ddl) fn indexes_of_collation(
        &self,
        oid: Oid,
    ) -> Vec<(Arc<Table>, Oid)> {
        let catalog = self.catalog();
        let mut found = Vec::new();
        if catalog
            .objects()
            .get(oid)
            .is_none_or(|object| object.collation().is_none())
        {
            return found;
        }
        for table in catalog.tables() {
            for (index, options) in &self.options(table.oid).indexes {
                if options
                    .declared_collations
                    .values()
                    .any(|own| own.oid() == oid)
                {
                    found.push((table.clone(), *index));
                }
            }
        }
        found
    }

    /// Rebuilds the indexes whose order a new type or collation of a column has changed.
    pub(in crate::statements::ddl) async fn renew_collations(&mut self, oid: Oid) -> Result<()> {
        let table = self.table(oid)?;
        for index in &table.indexes {
            let stored = self.catalog().objects().index_options(oid, index.oid);
            let wanted = self.with_collations(&table, index, stored.clone())?;
            if wanted != stored {
                self.rebuild(index.oid).await?;
            }
        }
        Ok(())
    }
}

fn is_for_patterns(key: &IndexKey) -> bool {
    let class = key.operator_class.as_deref();
    class.is_some_and(|class| class.contains("_pattern_"))
}
