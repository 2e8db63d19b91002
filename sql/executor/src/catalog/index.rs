//! Finds schemas, relations and other objects by their properties, so that no statement has to look
//! at all of them.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use rpds::HashTrieMapSync;
use sql_planner::definition;
use sql_planner::metadata::{IndexValue, Oid, Schema, Table, TableKind};
use sql_planner::objects::{Definition, Groups, Object, counted};

use super::Catalog;
use super::stored::{object_definitions, object_references, references, type_reference};

/// Something that is true of a schema, relation or other object.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Property {
    /// It, or one of its indexes or constraints, has this name.
    Name(String),
    /// It is in this schema.
    Schema(String),
    /// It has this index or constraint.
    Part(Oid),
    /// Its rows have this key prefix.
    Storage(u32),
    /// It names this object in a type, expression, query or foreign key, or it is a sequence that
    /// this table owns.
    Uses(Oid),
    /// The planner matches queries with an expression of it that names this object: an index key
    /// or predicate, a partition key, or the query of a materialized view.
    Matches(Oid),
    /// It is declared with this type.
    Type(Oid),
    /// It names this role as its owner, as a grantee or as a member, or in a policy.
    Role(String),
}

#[derive(Clone, Default)]
pub(super) struct Properties {
    holders: Groups<Property>,
    by_holder: HashTrieMapSync<Oid, Vec<Property>>,
}

impl Properties {
    pub(super) fn set(&mut self, oid: Oid, properties: HashSet<Property>) {
        let old: HashSet<_> = self
            .by_holder
            .get(&oid)
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        old.difference(&properties)
            .for_each(|property| self.holders.remove(property, oid));
        properties
            .difference(&old)
            .for_each(|property| self.holders.insert(property.clone(), oid));
        if properties.is_empty() {
            self.by_holder.remove_mut(&oid);
        } else {
            self.by_holder
                .insert_mut(oid, properties.into_iter().collect());
        }
    }
}

pub(super) fn of_schema(schema: &Schema) -> HashSet<Property> {
    schema
        .grants
        .keys()
        .chain([&schema.owner])
        .cloned()
        .map(Property::Role)
        .chain([Property::Name(schema.name.clone())])
        .collect()
}

pub(super) fn of_table(table: &Table) -> HashSet<Property> {
    let sources = table
        .view()
        .into_iter()
        .flat_map(|view| &view.sources)
        .map(|source| source.oid);
    let owner = table
        .sequence()
        .and_then(|sequence| sequence.owned_by)
        .map(|(owner, _)| owner);
    let used = references(table)
        .into_iter()
        .chain(table.foreign_keys().map(|(_, key)| key.table))
        .chain(sources)
        .chain(owner);
    let types = table
        .visible_columns()
        .filter_map(|(_, column)| type_reference(column.ty));
    let roles = table.grants.keys().chain([&table.owner]).cloned();
    let own = [
        Property::Name(table.name.clone()),
        Property::Schema(table.schema.clone()),
        Property::Storage(table.storage),
    ];
    parts(table)
        .chain(used.map(Property::Uses))
        .chain(matched_definitions(table).flat_map(matches))
        .chain(types.map(Property::Type))
        .chain(roles.map(Property::Role))
        .chain(own)
        .collect()
}

pub(super) fn of_object(object: &Object) -> HashSet<Property> {
    let members = object.role().into_iter().flat_map(|role| &role.members);
    let roles = object.dependent_roles().chain(members);
    let mut properties = HashSet::from([
        Property::Name(object.name.clone()),
        Property::Schema(object.schema.clone()),
    ]);
    properties.extend(roles.cloned().map(Property::Role));
    properties.extend(object.domain().into_iter().flat_map(parts));
    properties.extend(object_references(object).into_iter().map(Property::Uses));
    if matches!(object.definition, Definition::Options(_)) {
        properties.extend(object_definitions(object).into_iter().flat_map(matches));
    }
    properties.extend(
        object
            .types()
            .into_iter()
            .filter_map(type_reference)
            .map(Property::Type),
    );
    properties
}

fn matched_definitions(table: &Table) -> impl Iterator<Item = &String> {
    let keys = table.indexes.iter().flat_map(|index| &index.keys);
    let expressions = keys.filter_map(|key| match &key.value {
        IndexValue::Expression(text) => Some(text),
        IndexValue::Column(_) => None,
    });
    let predicates = table.indexes.iter().flat_map(|index| &index.predicate);
    let query = match &table.kind {
        TableKind::MaterializedView(_) => table.view().map(|view| &view.query),
        _ => None,
    };
    expressions.chain(predicates).chain(query)
}

fn matches(stored: &(impl AsRef<str> + ?Sized)) -> Vec<Property> {
    let objects = definition::references(stored.as_ref()).into_keys();
    objects.map(Property::Matches).collect()
}

fn parts(table: &Table) -> impl Iterator<Item = Property> {
    let indexes = table.indexes.iter().map(|index| (index.oid, &index.name));
    let all = indexes.chain(
        table
            .constraints
            .iter()
            .map(|constraint| (constraint.oid, &constraint.name)),
    );
    all.flat_map(|(oid, name)| [Property::Part(oid), Property::Name(name.clone())])
}

impl Catalog {
    /// The schemas, relations and other objects with a property, in order of creation.
    pub fn find(&self, property: &Property) -> impl Iterator<Item = Oid> + use<'_> {
        counted(self.properties.holders.get(property))
    }

    /// The relations with a property, in order of creation.
    pub fn tables_with(&self, property: &Property) -> impl Iterator<Item = &Arc<Table>> + use<'_> {
        self.find(property).filter_map(|oid| self.table(oid))
    }

    /// The types, routines and so on with a property, in order of creation.
    pub(crate) fn objects_with(
        &self,
        property: &Property,
    ) -> impl Iterator<Item = &Arc<Object>> + use<'_> {
        self.find(property).filter_map(|oid| self.objects.get(oid))
    }

    /// The table that stores the row with this key.
    pub(crate) fn table_of_row(&self, key: &[u8]) -> Option<&Arc<Table>> {
        self.table(
            self.properties
                .holders
                .get(&Property::Storage(u32::from_be_bytes(*key.first_chunk()?)))
                .next()?,
        )
    }

    /// These objects, and those that are declared with a type that contains one of them.
    pub(crate) fn with_type_users(&self, mut pending: Vec<Oid>) -> BTreeSet<Oid> {
        let mut found = BTreeSet::new();
        while let Some(oid) = pending.pop() {
            if found.insert(oid) {
                pending.extend(self.find(&Property::Type(oid)));
            }
        }
        found
    }
}
