//! An immutable snapshot of one database's definitions.
//!
//! Its maps are persistent, so a changed copy costs time and memory only for what differs.

mod casing;
mod compatibility;
mod index;
pub(crate) mod inheritance;
mod load;
mod log;
pub(crate) mod partitions;
mod placement;
pub(crate) mod rules;
pub(crate) mod stored;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync, RedBlackTreeSetSync};
use sql_planner::acl::{self, AccessList};
use sql_planner::metadata::{
    Constraint, Database, ForeignKey, Index, Oid, Privilege, Schema, Table,
};
use sql_planner::objects::{Object, Objects, Routine, counted};
use sql_types::{ARRAY_OID_OFFSET, Collation, Letters, Locale, Result, Type, TypeArena};

use self::index::Properties;
pub use self::index::Property;
pub(crate) use self::log::announce_change;
use self::log::{Log, RecordId};
use self::rules::{Domain, Rules};
use crate::foundation::names::PUBLIC;
use crate::foundation::settings::ScanMethods;
use crate::foundation::{layout, lock};

const PUBLIC_SCHEMA: Oid = 2200;

/// The schemas, relations and other objects of a database.
pub struct Catalog {
    /// The committed version that this equals, apart from `changed`. `None` before loading.
    pub(crate) version: Option<u64>,
    /// Unique in the process. Cached plans are valid for one generation.
    pub(crate) generation: u64,
    database: Database,
    locale: Arc<Locale>,
    schemas: RedBlackTreeMapSync<Oid, Schema>,
    schema_names: RedBlackTreeMapSync<String, Oid>,
    tables: RedBlackTreeMapSync<Oid, Arc<Table>>,
    /// By schema, the relation that has a name or an index with that name.
    names: HashTrieMapSync<String, HashTrieMapSync<String, Oid>>,
    objects: Objects,
    properties: Properties,
    /// The records of the committed version.
    records: HashTrieMapSync<RecordId, Bytes>,
    log: Log,
    /// Set in a transaction's private copy: what it was made from.
    base: Option<Arc<Catalog>>,
    /// The objects that the transaction has created, changed or dropped.
    changed: RedBlackTreeSetSync<Oid>,
    /// Those that have changed since the last [`Self::link`].
    unlinked: Vec<Oid>,
    types: Arc<CatalogTypes>,
    rules: Mutex<HashMap<Oid, Arc<Rules>>>,
    domains: Mutex<HashMap<Oid, Arc<Domain>>>,
    numbers: Mutex<Numbers>,
    /// What the access paths made from its rules may use.
    pub(crate) scan_methods: ScanMethods,
    variants: Mutex<HashMap<ScanMethods, Arc<Catalog>>>,
}

/// Keeps the types that one snapshot uses.
#[derive(Clone, Default)]
struct CatalogTypes {
    /// Those with which each relation or object is declared, if any is user-defined.
    declared: RedBlackTreeMapSync<Oid, TypeArena>,
    /// Those that binding stored definitions has defined, as for [`Catalog::rules`].
    bound: TypeArena,
}

/// The OIDs that [`Catalog::number`] has handed out, and the owner of each.
#[derive(Default)]
struct Numbers {
    by_part: HashMap<(Oid, usize), Oid>,
    owners: Vec<Oid>,
}

fn next_generation() -> u64 {
    static GENERATION: AtomicU64 = AtomicU64::new(0);
    GENERATION.fetch_add(1, Ordering::Relaxed)
}

impl Catalog {
    /// The catalog of a database on which no DDL has run.
    pub(crate) fn new(database: Database, locale: Arc<Locale>) -> Self {
        let public = Schema {
            oid: PUBLIC_SCHEMA,
            name: "public".to_owned(),
            owner: database.owner.clone(),
            grants: [(PUBLIC.to_owned(), [Privilege::Usage].into())].into(),
            comment: Some("standard public schema".to_owned()),
        };
        let mut catalog = Self {
            version: Default::default(),
            generation: next_generation(),
            database,
            locale,
            schemas: Default::default(),
            schema_names: Default::default(),
            tables: Default::default(),
            names: Default::default(),
            objects: Default::default(),
            properties: Default::default(),
            records: Default::default(),
            log: Default::default(),
            base: Default::default(),
            changed: Default::default(),
            unlinked: Default::default(),
            types: Default::default(),
            rules: Default::default(),
            domains: Default::default(),
            numbers: Default::default(),
            scan_methods: ScanMethods::ALL,
            variants: Mutex::default(),
        };
        catalog.put_schema(public);
        Self {
            changed: Default::default(),
            ..catalog
        }
    }

    /// The locale of the database.
    pub fn locale(&self) -> &Arc<Locale> {
        &self.locale
    }

    /// The same definitions, without what has been computed from them.
    fn copy(&self) -> Self {
        Self {
            version: self.version,
            generation: next_generation(),
            database: self.database.clone(),
            locale: self.locale.clone(),
            schemas: self.schemas.clone(),
            schema_names: self.schema_names.clone(),
            tables: self.tables.clone(),
            names: self.names.clone(),
            objects: self.objects.clone(),
            properties: self.properties.clone(),
            records: self.records.clone(),
            log: self.log.clone(),
            base: None,
            changed: self.changed.clone(),
            unlinked: Vec::new(),
            types: Arc::new(CatalogTypes {
                declared: self.types.declared.clone(),
                bound: TypeArena::default(),
            }),
            rules: Mutex::default(),
            domains: Mutex::default(),
            numbers: Mutex::default(),
            scan_methods: ScanMethods::ALL,
            variants: Mutex::default(),
        }
    }

    /// A copy to which DDL applies its changes.
    pub(crate) fn fork(self: &Arc<Self>) -> Self {
        Self {
            base: Some(self.committed().clone()),
            ..self.copy()
        }
    }

    /// The same definitions, for planning with other scan methods.
    pub(crate) fn with_scan_methods(self: &Arc<Self>, scan_methods: ScanMethods) -> Arc<Self> {
        if scan_methods == self.scan_methods {
            return self.clone();
        }
        let variant = || {
            Arc::new(Self {
                scan_methods,
                generation: self.generation,
                types: self.types.clone(),
                ..self.copy()
            })
        };
        lock(&self.variants)
            .entry(scan_methods)
            .or_insert_with(variant)
            .clone()
    }

    /// Whether the transaction has created, changed or dropped this object.
    pub(crate) fn has_changed(&self, oid: Oid) -> bool {
        self.changed.contains(&oid)
    }

    /// This catalog without the transaction's changes.
    pub(crate) fn committed(self: &Arc<Self>) -> &Arc<Self> {
        self.base.as_ref().unwrap_or(self)
    }

    /// Applies the transaction's changes to another committed version. Its locks have kept other
    /// changes away from those objects.
    pub(crate) fn rebase(self: &Arc<Self>, committed: Arc<Self>) -> Arc<Self> {
        if self.version == committed.version {
            return self.clone();
        } else if self.base.is_none() {
            return committed;
        }
        let mut catalog = committed.fork();
        for &oid in &self.changed {
            catalog.remove_schema(oid);
            catalog.remove_table(oid);
            catalog.remove_object(oid);
        }
        for &oid in &self.changed {
            self.schema_by_oid(oid)
                .into_iter()
                .for_each(|schema| catalog.put_schema(schema.clone()));
            self.table(oid)
                .into_iter()
                .for_each(|table| catalog.put_table(table.clone()));
            self.objects
                .get(oid)
                .into_iter()
                .for_each(|object| catalog.put_object(object.clone()));
        }
        catalog.link();
        Arc::new(catalog)
    }

    /// Gives the declarations that have changed, and those whose types have, the present
    /// definitions of their types.
    pub(crate) fn link(&mut self) {
        let unlinked = std::mem::take(&mut self.unlinked);
        let affected = self.with_type_users(unlinked);
        // Keeps the new definitions until `self.types` does.
        let new_types = TypeArena::default();
        let mut known = HashMap::new();
        let mut relink = |types: Vec<&mut Type>| {
            let mut has_changed = false;
            for ty in types.into_iter().filter(|ty| ty.is_user_defined()) {
                let tables = |oid| self.table(oid).cloned();
                let look_up = || self.objects.current(*ty, &tables, &new_types);
                let current = *known.entry(ty.oid()).or_insert_with(look_up);
                let old = std::mem::replace(ty, current);
                has_changed |= old != current || old.version() != current.version();
            }
            has_changed
        };
        let mut tables = Vec::new();
        let mut objects = Vec::new();
        for &oid in &affected {
            if !self.types_of(oid).into_iter().any(Type::is_user_defined) {
                continue;
            }
            if let Some(table) = self.table(oid) {
                let mut table = Table::clone(table);
                if relink(table.columns.iter_mut().map(|own| &mut own.ty).collect()) {
                    tables.push(table);
                }
            } else if let Some(object) = self.objects.get(oid) {
                let mut object = Object::clone(object);
                if relink(object.types_mut()) {
                    objects.push(object);
                }
            }
        }
        for table in tables {
            self.tables.insert_mut(table.oid, Arc::new(table));
        }
        for object in objects {
            self.objects.insert(Arc::new(object));
        }
        for oid in affected {
            let types = TypeArena::from_iter(self.types_of(oid));
            let declared = &mut Arc::make_mut(&mut self.types).declared;
            if types.is_empty() {
                declared.remove_mut(&oid);
            } else {
                declared.insert_mut(oid, types);
            }
        }
    }

    /// The types with which a relation or object is declared, including those of dropped columns.
    fn types_of(&self, oid: Oid) -> Vec<Type> {
        let object = self.objects.get(oid);
        let table = match object {
            Some(object) => object.composite().or(object.domain()),
            None => self.table(oid).map(Arc::as_ref),
        };
        match table {
            Some(table) => table.columns.iter().map(|column| column.ty).collect(),
            None => object.map(|object| object.types()).unwrap_or_default(),
        }
    }

    /// Makes the types of this snapshot last as long as `arena`, even those that it binds later.
    pub(crate) fn keep_types_in(&self, arena: &TypeArena) {
        arena.keep_shared(&self.types);
    }

    /// Whether any DDL has been committed.
    pub(crate) fn is_stored(&self) -> bool {
        self.version.is_some_and(|version| version > 0)
    }

    pub(crate) fn has_schema_like(&self, schema: &Schema) -> bool {
        self.schema(&schema.name)
            .is_some_and(|own| layout::encode_record(own) == layout::encode_record(schema))
    }

    fn note_change(&mut self, oid: Oid, properties: HashSet<Property>) {
        self.changed.insert_mut(oid);
        self.unlinked.push(oid);
        self.properties.set(oid, properties);
    }

    pub(crate) fn put_object(&mut self, object: Arc<Object>) {
        self.note_change(object.oid, index::of_object(&object));
        self.objects.insert(object);
    }

    pub(crate) fn remove_object(&mut self, oid: Oid) {
        if self.objects.get(oid).is_some() {
            self.note_change(oid, HashSet::new());
            self.objects.remove(oid);
        }
    }

    /// The types, routines, triggers and so on.
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// An OID for a part of a definition that has no stored one, such as a default. It is valid in
    /// this snapshot.
    pub fn number(&self, owner: Oid, part: usize) -> Oid {
        let Numbers { by_part, owners } = &mut *lock(&self.numbers);
        *by_part.entry((owner, part)).or_insert_with(|| {
            owners.push(owner);
            ARRAY_OID_OFFSET + owners.len() as Oid - 1
        })
    }

    /// The definition for which [`Self::number`] returned this OID.
    pub fn numbered_owner(&self, oid: Oid) -> Option<Oid> {
        lock(&self.numbers)
            .owners
            .get(oid.checked_sub(ARRAY_OID_OFFSET)? as usize)
            .copied()
    }

    /// A table and all its partitions, each before its own.
    pub fn family(&self, table: Oid) -> Vec<Oid> {
        std::iter::once(table)
            .chain(
                self.objects
                    .partitions(table)
                    .flat_map(|partition| self.family(partition)),
            )
            .collect()
    }

    pub(crate) fn put_schema(&mut self, schema: Schema) {
        self.remove_schema(schema.oid);
        self.note_change(schema.oid, index::of_schema(&schema));
        self.schema_names
            .insert_mut(schema.name.clone(), schema.oid);
        self.schemas.insert_mut(schema.oid, schema);
    }

    pub(crate) fn remove_schema(&mut self, oid: Oid) {
        let Some(name) = self.schema_by_oid(oid).map(|schema| schema.name.clone()) else {
            return;
        };
        self.note_change(oid, HashSet::new());
        self.schemas.remove_mut(&oid);
        // While several changes are applied, another schema may already have taken the name.
        if self.schema_names.get(&name) == Some(&oid) {
            self.schema_names.remove_mut(&name);
        }
    }

    pub(crate) fn put_table(&mut self, table: Arc<Table>) {
        self.release_names(table.oid);
        self.note_change(table.oid, index::of_table(&table));
        let mut names = self.names.get(&table.schema).cloned().unwrap_or_default();
        relation_names(&table).for_each(|name| names.insert_mut(name.clone(), table.oid));
        self.names.insert_mut(table.schema.clone(), names);
        self.tables.insert_mut(table.oid, table);
    }

    pub(crate) fn remove_table(&mut self, oid: Oid) {
        self.release_names(oid);
        if self.tables.remove_mut(&oid) {
            self.note_change(oid, HashSet::new());
        }
    }

    fn release_names(&mut self, oid: Oid) {
        let Some(table) = self.tables.get(&oid) else {
            return;
        };
        let Some(names) = self.names.get_mut(&table.schema) else {
            return;
        };
        for name in relation_names(table) {
            if names.get(name) == Some(&oid) {
                names.remove_mut(name);
            }
        }
        if names.is_empty() {
            self.names.remove_mut(&table.schema);
        }
    }

    /// The database that this describes.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// The role that owns the database. It differs from the first owner if that user was deleted
    /// and the name used again.
    pub(crate) fn database_owner(&self) -> &str {
        self.objects
            .database()
            .map_or(&self.database.owner, |object| &object.owner)
    }

    /// The privileges on a schema, relation or other object.
    pub fn access_list(&self, oid: Oid) -> Option<AccessList> {
        let holder = self.objects.holder(oid);
        if let Some(schema) = self.schema_by_oid(oid) {
            return Some(AccessList::new(
                &schema.owner,
                acl::SCHEMA_PRIVILEGES,
                &schema.grants,
                holder,
            ));
        }
        let Some(table) = self.table(oid) else {
            return holder.map(AccessList::of_object);
        };
        let all = if table.sequence().is_some() {
            acl::SEQUENCE_PRIVILEGES
        } else {
            acl::TABLE_PRIVILEGES
        };
        Some(AccessList::new(&table.owner, all, &table.grants, holder))
    }

    /// The privileges on the database.
    pub fn database_access_list(&self) -> AccessList {
        let holder = self.objects.database().map(|object| &**object);
        AccessList::new(
            self.database_owner(),
            acl::DATABASE_PRIVILEGES,
            self.objects.database_grants(),
            holder,
        )
    }

    /// Whether any definition names a role.
    pub(crate) fn mentions_role(&self, name: &str) -> bool {
        self.database_owner() == name
            || self.objects.role(name).is_some()
            || self.find(&Property::Role(name.to_owned())).next().is_some()
    }

    /// The user schemas, by name.
    pub fn schemas(&self) -> impl Iterator<Item = &Schema> {
        self.schemas_from("")
    }

    /// The user schemas whose names start with `prefix`.
    pub(crate) fn schemas_from(&self, prefix: &'static str) -> impl Iterator<Item = &Schema> {
        let names = self
            .schema_names
            .range(prefix.to_owned()..)
            .take_while(move |(name, _)| name.starts_with(prefix));
        counted(names).map(|(_, oid)| &self.schemas[oid])
    }

    /// Looks up a user schema.
    pub fn schema_by_oid(&self, oid: Oid) -> Option<&Schema> {
        self.schemas.get(&oid)
    }

    /// The number of user schemas.
    pub fn schema_count(&self) -> usize {
        self.schemas.size()
    }

    /// The number of user relations.
    pub fn table_count(&self) -> usize {
        self.tables.size()
    }

    /// Looks up a user schema.
    pub fn schema(&self, name: &str) -> Option<&Schema> {
        self.schemas.get(self.schema_names.get(name)?)
    }

    /// The user relations, in order of creation.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        counted(self.tables.values())
    }

    /// Looks up a user relation.
    pub fn table(&self, oid: Oid) -> Option<&Arc<Table>> {
        self.tables.get(&oid)
    }

    /// Looks up a user relation by name.
    pub(crate) fn table_named(&self, schema: &str, name: &str) -> Option<&Arc<Table>> {
        self.name_owner(schema, name)
            .filter(|table| table.name == name)
    }

    /// Looks up an index and its table.
    pub fn index(&self, oid: Oid) -> Option<(&Arc<Table>, &Index)> {
        self.tables_with(&Property::Part(oid))
            .find_map(|table| Some((table, table.indexes.iter().find(|index| index.oid == oid)?)))
    }

    /// Looks up an index and its table by the index's name.
    pub fn index_named(&self, schema: &str, name: &str) -> Option<(&Arc<Table>, &Index)> {
        let table = self.name_owner(schema, name)?;
        Some((
            table,
            table.indexes.iter().find(|index| index.name == name)?,
        ))
    }

    /// The relation that has this name, or has an index with it.
    pub(crate) fn name_owner(&self, schema: &str, name: &str) -> Option<&Arc<Table>> {
        self.table(*self.names.get(schema)?.get(name)?)
    }

    pub(crate) fn require(&self, oid: Oid) -> Result<&Arc<Table>> {
        self.table(oid)
            .ok_or_else(|| error!(UNDEFINED_TABLE, "relation with OID {oid} does not exist"))
    }

    pub(crate) fn require_routine(&self, oid: Oid) -> Result<(&Arc<Object>, &Routine)> {
        let found = self
            .objects
            .get(oid)
            .and_then(|object| Some((object, object.routine()?)));
        found.ok_or_else(|| error!(UNDEFINED_FUNCTION, "function with OID {oid} does not exist"))
    }

    /// The foreign keys that point at a table.
    pub(crate) fn references_to(&self, oid: Oid) -> Vec<(&Arc<Table>, &Constraint, &ForeignKey)> {
        let users = self.tables_with(&Property::Uses(oid));
        let all = users.flat_map(|table| {
            table
                .foreign_keys()
                .map(move |(constraint, key)| (table, constraint, key))
        });
        all.filter(|(.., key)| key.table == oid).collect()
    }

    /// The foreign keys that may reference rows of a table: its own, and those of the tables that
    /// it is a partition of.
    pub(crate) fn references_into(&self, oid: Oid) -> Vec<(&Arc<Table>, &Constraint, &ForeignKey)> {
        self.objects()
            .ancestors(oid)
            .flat_map(|ancestor| self.references_to(ancestor))
            .collect()
    }

    pub(crate) fn rules(&self, oid: Oid) -> Result<Arc<Rules>> {
        if let Some(rules) = lock(&self.rules).get(&oid) {
            return Ok(rules.clone());
        }
        let rules = Arc::new(Rules::compile(self, self.require(oid)?.clone())?);
        lock(&self.rules).insert(oid, rules.clone());
        Ok(rules)
    }

    pub(crate) fn domain(&self, oid: Oid) -> Result<Arc<Domain>> {
        if let Some(domain) = lock(&self.domains).get(&oid) {
            return Ok(domain.clone());
        }
        Domain::compile(self, oid)
            .map(Arc::new)
            .inspect(|domain| _ = lock(&self.domains).insert(oid, domain.clone()))
    }
}

fn relation_names(table: &Table) -> impl Iterator<Item = &String> {
    table
        .indexes
        .iter()
        .map(|index| &index.name)
        .chain([&table.name])
}

/// Stored definitions name nothing but OIDs.
impl sql_planner::Catalog for Catalog {
    fn relation(&self, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn relation_in_view(&self, _: &Table, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn relation_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        self.table(oid).cloned()
    }

    fn objects(&self) -> &Objects {
        &self.objects
    }

    fn collation(&self) -> Collation {
        self.locale.collation
    }

    fn ctype_collation(&self) -> Collation {
        self.locale.ctype_collation()
    }

    fn depends_on_casing(&self, routine: Option<Oid>) -> bool {
        let stored = self.locale.letters();
        self.locale.search_letters() != stored
            || routine.is_some_and(|routine| {
                self.locale.default_letters() != stored || self.may_meet_collation(routine)
            })
    }

    fn letters(&self) -> Letters {
        self.locale.letters()
    }

    fn types(&self) -> &TypeArena {
        &self.types.bound
    }
}
