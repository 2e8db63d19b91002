//! Decides the collations by which an index orders its text, and records their version.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_planner::binder::{collation_over, depends_on_collation, require_collatable};
use sql_planner::metadata::{Index, IndexKey, Oid, Table};
use sql_planner::objects::IndexOptions;
use sql_types::Result;
use sql_types::internal::Collation;

use crate::catalog::rules::{BoundIndex, bind_key};
use crate::statements::ddl::Editor;
use crate::syntax::IndexShape;

impl Editor {
    /// The `COLLATE` clauses that differ from their columns'. Until every node can store them, only
    /// those that change the order count.
    pub(super) fn declared_collations(
        &self,
        table: &Table,
        shape: &IndexShape,
        keys: &[IndexKey],
    ) -> Result<BTreeMap<usize, Collation>> {
        let catalog = self.catalog();
        let mut declared = BTreeMap::new();
        for (part, (definition, key)) in shape.keys.iter().zip(keys).enumerate() {
            let Some(collation) = self.declared_collation(&definition.collation)? else {
                continue;
            };
            let value = bind_key(&catalog, table, key)?;
            require_collatable(value.ty)?;
            let of_column = key
                .column()
                .and_then(|position| table.columns[position].collation);
            let is_redundant = if self.context.session().database.store.is_level_6() {
                of_column.map(Collation::oid) == Some(collation.oid())
            } else {
                let own = collation_over(&value, table, catalog.locale().collation);
                collation.is_bytewise() && own.is_ok_and(Collation::is_bytewise)
            };
            if !is_redundant {
                declared.insert(part, collation);
            }
        }
        Ok(declared)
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
        // Neither has entries. Rows must stay readable under any version of the rules, so their
        // keys are always in byte order.
        if index.primary || self.catalog().objects().is_partitioned(table.oid) {
            return Ok(options);
        }
        let bound = BoundIndex::new(&self.catalog(), table, index, options.clone())?;
        let default = self.catalog().locale().collation;
        for (part, key) in bound.keys.iter().enumerate() {
            let class = index.keys[part].operator_class.as_deref();
            let is_for_patterns = class.is_some_and(|class| class.contains("_pattern_"));
            let is_text = key.ty.is_collatable() && key.ty.element().is_none();
            if bound.has_terms() || is_for_patterns || !is_text {
                continue;
            }
            let collation = match options.declared_collations.get(&part) {
                Some(declared) => *declared,
                None => collation_over(key, table, default)?,
            };
            if !collation.is_bytewise() {
                options.collations.insert(part, collation);
            }
        }
        if !options.collations.is_empty() || bound.expressions().any(depends_on_collation) {
            let version = match self.context.hint("debug_collation_version") {
                "" => Collation::VERSION,
                simulated => simulated,
            };
            options.collation_version = Some(version.to_owned());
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
