//! Finds the uses of an object that is being dropped, and removes them under `CASCADE`.

use sql_planner::definition;
use sql_planner::metadata::{Column, ConstraintKind, IndexValue, Oid, Table};
use sql_planner::objects::{Definition, Object, Objects};
use sql_types::{Dictionary, Result, Type};

use super::Editor;
use crate::catalog::Property;
use crate::catalog::stored::type_reference;

/// The text search configurations that use the dictionary of the extension with this OID.
fn configurations_with_dictionary_of(objects: &Objects, oid: Oid) -> Vec<Oid> {
    if objects
        .extension("unaccent")
        .is_none_or(|extension| extension.oid != oid)
    {
        return Vec::new();
    }
    let is_unaccent = |oid: &Oid| Dictionary::from_oid(*oid) == Some(Dictionary::Unaccent);
    let configurations = objects.all().filter(|object| {
        let mapping = object.search_mapping();
        mapping.is_some_and(|mapping| mapping.values().flatten().any(is_unaccent))
    });
    configurations.map(|object| object.oid).collect()
}

/// Whether a stored expression names an object. Searching for its number first avoids parsing most
/// of them.
pub(super) fn mentions(text: &str, oid: Oid) -> bool {
    text.contains(&oid.to_string()) && definition::references(text).contains_key(&oid)
}

/// A part of a table or type that uses an object.
enum Use {
    Column(usize),
    Default(usize),
    Index(Oid),
    Constraint(usize),
}

fn uses(table: &Table, oid: Oid) -> Vec<Use> {
    let named = |text: &String| mentions(text, oid);
    let columns = table.visible_columns().filter_map(|(position, column)| {
        let has_collation = column.collation.is_some_and(|own| own.oid() == oid);
        if type_reference(column.ty) == Some(oid)
            || has_collation
            || column.generated.iter().any(named)
        {
            Some(Use::Column(position))
        } else {
            column
                .default
                .iter()
                .any(named)
                .then_some(Use::Default(position))
        }
    });
    let indexes = table.indexes.iter().filter(|index| {
        index.predicate.iter().any(named)
            || index
                .keys
                .iter()
                .any(|key| matches!(&key.value, IndexValue::Expression(text) if named(text)))
    });
    let constraints = table
        .constraints
        .iter()
        .enumerate()
        .filter(|(_, constraint)| match &constraint.kind {
            ConstraintKind::Check(text) => named(text),
            ConstraintKind::ForeignKey(key) => key.table == oid,
            _ => false,
        });
    indexes
        .map(|index| Use::Index(index.oid))
        .chain(constraints.map(|(position, _)| Use::Constraint(position)))
        .chain(columns)
        .collect()
}

impl Editor {
    /// Adds the objects that cannot exist without `oid` to `to_drop`, and changes those that can.
    pub(super) async fn drop_dependents(
        &mut self,
        oid: Oid,
        to_drop: &mut Vec<Oid>,
        cascade: bool,
    ) -> Result<()> {
        let catalog = self.catalog();
        let described = self.describe(oid);
        for (table, index) in self
            .indexes_of_extension(oid)?
            .into_iter()
            .chain(self.indexes_of_collation(oid))
            .filter(|(table, _)| !to_drop.contains(&table.oid))
        {
            self.remove_use(&table, Use::Index(index), &described, cascade)
                .await?;
        }
        let heirs = catalog.objects().heirs(oid);
        for dependent in heirs.chain(configurations_with_dictionary_of(catalog.objects(), oid)) {
            if !to_drop.contains(&dependent) {
                self.cascade_to(&self.describe(dependent), &described, cascade)?;
                to_drop.push(dependent);
            }
        }
        let whole = self.parent(oid).filter(|parent| !to_drop.contains(parent));
        for (child, constraint, _) in whole
            .map(|parent| catalog.references_into(parent))
            .unwrap_or_default()
        {
            if !catalog
                .objects()
                .ancestors(child.oid)
                .any(|ancestor| to_drop.contains(&ancestor))
            {
                self.cascade_to(
                    &format!(
                        "constraint {} on {}",
                        constraint.name,
                        self.describe(child.oid)
                    ),
                    &described,
                    cascade,
                )?;
                self.update(child.oid, |table| {
                    table.constraints.retain(|own| own.oid != constraint.oid)
                })
                .await?;
            }
        }
        for table in catalog.tables_with(&Property::Uses(oid)) {
            let found = uses(table, oid);
            let is_read = table.view().is_some_and(|view| {
                view.sources.iter().any(|source| source.oid == oid) || mentions(&view.query, oid)
            });
            if (found.is_empty() && !is_read)
                || to_drop.contains(&table.oid)
                || self.catalog().table(table.oid).is_none()
            {
                continue;
            }
            if is_read
                || (table.view().is_some()
                    && found.iter().any(|part| matches!(part, Use::Column(_))))
            {
                self.cascade_to(&self.describe(table.oid), &described, cascade)?;
                to_drop.push(table.oid);
                continue;
            }
            for part in found {
                self.remove_use(table, part, &described, cascade).await?;
            }
        }
        for object in self.catalog().objects_with(&Property::Uses(oid)) {
            if !to_drop.contains(&object.oid)
                && !object
                    .relation
                    .is_some_and(|relation| to_drop.contains(&relation))
            {
                let whole = object
                    .relation
                    .filter(|_| object.options().is_some())
                    .unwrap_or(object.oid);
                self.cascade_to(&self.describe(whole), &described, cascade)?;
                match without(object, oid) {
                    Some(changed) => self.save_object(changed).await?,
                    None => to_drop.push(whole),
                }
            }
        }
        Ok(())
    }

    async fn remove_use(
        &mut self,
        table: &Table,
        part: Use,
        used: &str,
        cascade: bool,
    ) -> Result<()> {
        let announce = |what: &str, name: &str| {
            self.cascade_to(
                &format!("{what} {name} of {}", self.describe(table.oid)),
                used,
                cascade,
            )
        };
        match part {
            Use::Column(position) => {
                announce("column", &table.columns[position].name)?;
                self.drop_column(table.oid, position, cascade).await
            }
            Use::Default(position) => {
                announce("default value for column", &table.columns[position].name)?;
                self.update(table.oid, |table| table.columns[position].default = None)
                    .await
            }
            Use::Index(index) => {
                table
                    .indexes
                    .iter()
                    .filter(|own| own.oid == index)
                    .try_for_each(|index| announce("index", &index.name))?;
                self.drop_index(table.oid, index, cascade).await
            }
            Use::Constraint(position) => {
                self.drop_dependent_constraint(
                    table.oid,
                    &table.constraints[position],
                    used,
                    cascade,
                )
                .await
            }
        }
    }
}

/// A type without the attributes or constraints that use `oid`, unless the whole object must go.
fn without(object: &Object, oid: Oid) -> Option<Object> {
    let mut changed = object.clone();
    let (Definition::Composite(table) | Definition::Domain(table, _)) = &mut changed.definition
    else {
        return None;
    };
    for part in uses(table, oid).into_iter().rev() {
        match part {
            Use::Column(position) if object.composite().is_some() => {
                table.columns[position] = Column {
                    dropped: true,
                    ..Column::new("", Type::Bytea)
                }
            }
            Use::Constraint(position) => _ = table.constraints.remove(position),
            _ => return None,
        }
    }
    Some(changed)
}
