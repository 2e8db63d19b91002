//! An immutable snapshot of one database's definitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use sql_planner::objects::{Object, Objects};
use sql_planner::schema::{Constraint, Database, ForeignKey, Index, Oid, Privilege, Schema, Table};
use sql_storage::Transaction;
use sql_types::{Result, Type};

use crate::access::ScanMethods;
use crate::layout::{self, FORMAT_VERSION, record};
use crate::privileges::PUBLIC;
use crate::rules::{Domain, Rules};
use crate::stored::{self, Relations};
use crate::{QueryEngine, lock};

const PUBLIC_SCHEMA: Oid = 2200;

/// The schemas, relations and other objects of a database.
pub struct Catalog {
    /// The committed version that this equals, apart from `changed`. `None` before loading.
    pub(crate) version: Option<u64>,
    /// Unique in the process. Cached plans are valid for one generation.
    pub(crate) generation: u64,
    database: Database,
    schemas: BTreeMap<String, Schema>,
    tables: BTreeMap<Oid, Arc<Table>>,
    /// By schema, the relation that has a name or an index with that name.
    names: HashMap<String, HashMap<Arc<str>, Oid>>,
    /// The committed table records with their parsed form, which the next load reuses.
    records: Arc<HashMap<Oid, (Bytes, Arc<Table>)>>,
    objects: Arc<Objects>,
    /// The committed records of `objects`.
    object_records: HashMap<Oid, Bytes>,
    /// Whether any definition may be declared with a user-defined type.
    pub(crate) uses_types: bool,
    /// Set in a transaction's private copy: what it was made from.
    base: Option<Arc<Catalog>>,
    /// The objects that the transaction has created, changed or dropped.
    changed: BTreeSet<Oid>,
    rules: Mutex<HashMap<Oid, Arc<Rules>>>,
    domains: Mutex<HashMap<Oid, Arc<Domain>>>,
    by_storage: OnceLock<HashMap<u32, Oid>>,
    /// What the access paths made from its rules may use.
    pub(crate) scan_methods: ScanMethods,
    variants: Mutex<HashMap<ScanMethods, Arc<Catalog>>>,
}

impl Catalog {
    /// The catalog of a database on which no DDL has run.
    pub(crate) fn new(database: Database) -> Self {
        static GENERATION: AtomicU64 = AtomicU64::new(0);
        let public = Schema {
            oid: PUBLIC_SCHEMA,
            name: "public".to_owned(),
            owner: database.owner.clone(),
            grants: [(PUBLIC.to_owned(), [Privilege::Usage].into())].into(),
            comment: Some("standard public schema".to_owned()),
        };
        Self {
            version: None,
            generation: GENERATION.fetch_add(1, Ordering::Relaxed),
            database,
            schemas: [(public.name.clone(), public)].into(),
            tables: BTreeMap::new(),
            names: HashMap::new(),
            records: Arc::default(),
            base: None,
            changed: BTreeSet::new(),
            rules: Mutex::default(),
            objects: Arc::default(),
            object_records: HashMap::new(),
            uses_types: false,
            domains: Mutex::default(),
            by_storage: OnceLock::new(),
            scan_methods: ScanMethods::ALL,
            variants: Mutex::default(),
        }
    }

    /// Reads the committed catalog in the snapshot of `transaction`, where it has `version`.
    pub(crate) async fn reload(&self, transaction: &Transaction, version: u64, engine: &dyn QueryEngine) -> Result<Self> {
        let mut catalog = Self::new(self.database.clone());
        let (mut records, mut decoded, mut statistics) = (HashMap::new(), Vec::new(), Vec::new());
        let mut scan = transaction.scan_committed(layout::range(layout::CATALOG));
        while let Some(page) = scan.next_page().await? {
            for (key, value) in page {
                match layout::split_catalog_key(&key) {
                    Some((record::FORMAT, _)) => {
                        let format: u32 = layout::decode_record(&value)?;
                        ensure!(
                            (layout::FIRST_FORMAT..=FORMAT_VERSION).contains(&format),
                            FEATURE_NOT_SUPPORTED,
                            "SQL storage format {format} needs a newer corewheel-sql"
                        );
                        catalog.schemas.clear();
                    }
                    Some((record::SCHEMA, _)) => catalog.put_schema(layout::decode_record(&value)?),
                    Some((record::TABLE, oid)) => {
                        let known = self.records.get(&oid).filter(|(record, _)| *record == value).map(|(_, table)| table.clone());
                        decoded.extend(known.is_none().then_some(oid));
                        let table = known.map_or_else(|| stored::decode(&value).map(Arc::new), Ok)?;
                        catalog.put_table(table.clone());
                        records.insert(oid, (value, table));
                    }
                    Some((record::OBJECT, oid)) => {
                        let known = self.objects.get(oid).filter(|_| self.object_records.get(&oid) == Some(&value)).cloned();
                        catalog.put_object(known.map_or_else(|| layout::decode_record(&value).map(Arc::new), Ok)?);
                        catalog.object_records.insert(oid, value);
                    }
                    Some((record::STATISTICS, oid)) => statistics.push((oid, layout::decode_record(&value)?)),
                    _ => bail!(DATA_CORRUPTED, "invalid catalog key {key:?}"),
                }
            }
        }
        catalog.link();
        for oid in decoded {
            if let Some(table) = (Relations { catalog: &catalog, engine }).upgrade(&catalog.tables[&oid]).map(Arc::new) {
                records.entry(oid).and_modify(|record| record.1 = table.clone());
                catalog.tables.insert(oid, table);
            }
        }
        for (oid, statistics) in statistics {
            catalog.tables.entry(oid).and_modify(|table| Arc::make_mut(table).statistics = Some(statistics));
        }
        Ok(Self { version: Some(version), records: Arc::new(records), changed: BTreeSet::new(), ..catalog })
    }

    /// A copy to which DDL applies its changes.
    pub(crate) fn fork(self: &Arc<Self>) -> Self {
        let (schemas, tables, names, changed) = (self.schemas.clone(), self.tables.clone(), self.names.clone(), self.changed.clone());
        let base = Some(self.committed().clone());
        let (objects, uses_types) = (self.objects.clone(), self.uses_types);
        Self { version: self.version, schemas, tables, names, base, changed, objects, uses_types, ..Self::new(self.database.clone()) }
    }

    /// The same definitions, for planning with other scan methods.
    pub(crate) fn with_scan_methods(self: &Arc<Self>, scan_methods: ScanMethods) -> Arc<Self> {
        if scan_methods == self.scan_methods {
            return self.clone();
        }
        let variant = || Arc::new(Self { scan_methods, generation: self.generation, base: None, ..self.fork() });
        lock(&self.variants).entry(scan_methods).or_insert_with(variant).clone()
    }

    /// This catalog without the transaction's changes.
    pub(crate) fn committed(self: &Arc<Self>) -> &Arc<Self> {
        self.base.as_ref().unwrap_or(self)
    }

    /// Applies the transaction's changes to another committed version. Its locks have kept other changes away from those objects.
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
        self.schemas().filter(|schema| self.changed.contains(&schema.oid)).for_each(|schema| catalog.put_schema(schema.clone()));
        self.changed.iter().filter_map(|oid| self.table(*oid)).for_each(|table| catalog.put_table(table.clone()));
        self.changed.iter().filter_map(|oid| self.objects.get(*oid)).for_each(|object| catalog.put_object(object.clone()));
        catalog.link();
        Arc::new(catalog)
    }

    /// Gives every declaration the present definition of its type.
    pub(crate) fn link(&mut self) {
        if !self.uses_types {
            return;
        }
        let mut known = HashMap::new();
        let mut relink = |types: Vec<&mut Type>| {
            let mut has_changed = false;
            for ty in types.into_iter().filter(|ty| ty.user_type().is_some()) {
                let current = *known.entry(ty.oid()).or_insert_with(|| self.objects.current(*ty, &|oid| self.tables.get(&oid).cloned()));
                has_changed |= std::mem::replace(ty, current).version() != current.version();
            }
            has_changed
        };
        let typed = self
            .tables
            .values()
            .filter(|table| table.columns.iter().any(|column| column.ty.user_type().is_some()))
            .map(|table| Table::clone(table));
        let tables: Vec<_> = typed
            .filter_map(|mut table| relink(table.columns.iter_mut().map(|column| &mut column.ty).collect()).then_some(table))
            .collect();
        let typed = self
            .objects
            .all()
            .filter(|object| object.types().iter().any(|ty| ty.user_type().is_some()))
            .map(|object| Object::clone(object));
        let objects: Vec<_> = typed.filter_map(|mut object| relink(object.types_mut()).then_some(object)).collect();
        self.tables.extend(tables.into_iter().map(|table| (table.oid, Arc::new(table))));
        objects.into_iter().for_each(|object| Arc::make_mut(&mut self.objects).insert(Arc::new(object)));
    }

    /// Whether any DDL has been committed.
    pub(crate) fn is_stored(&self) -> bool {
        self.version.is_some_and(|version| version > 0)
    }

    pub(crate) fn has_schema_like(&self, schema: &Schema) -> bool {
        self.schema(&schema.name).is_some_and(|own| layout::encode_record(own) == layout::encode_record(schema))
    }

    /// Of two committed versions, the relations that this one has and the other lacks or defines differently.
    pub(crate) fn tables_changed_from<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<Table>> {
        let changed = self.records.iter().filter(|(oid, (record, _))| other.records.get(oid).is_none_or(|(known, _)| known != record));
        changed.map(|(_, (_, table))| table)
    }

    /// Like [`Self::tables_changed_from`], for the other objects.
    pub(crate) fn objects_changed_from<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<Object>> {
        self.objects.all().filter(|object| self.object_records.get(&object.oid) != other.object_records.get(&object.oid))
    }

    pub(crate) fn put_object(&mut self, object: Arc<Object>) {
        self.changed.insert(object.oid);
        self.uses_types |= object.types().iter().any(|ty| ty.user_type().is_some());
        Arc::make_mut(&mut self.objects).insert(object);
    }

    pub(crate) fn remove_object(&mut self, oid: Oid) {
        if self.objects.get(oid).is_some() {
            self.changed.insert(oid);
            Arc::make_mut(&mut self.objects).remove(oid);
        }
    }

    /// The types, routines, triggers and so on.
    #[doc(hidden)]
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// The table that stores the row with this key.
    pub(crate) fn table_of_row(&self, key: &[u8]) -> Option<&Arc<Table>> {
        let tables = self.by_storage.get_or_init(|| self.tables().map(|table| (table.storage, table.oid)).collect());
        self.table(*tables.get(&u32::from_be_bytes(*key.first_chunk()?))?)
    }

    /// A table and all its partitions, each before its own.
    pub(crate) fn family(&self, table: Oid) -> Vec<Oid> {
        std::iter::once(table).chain(self.objects.partitions(table).flat_map(|partition| self.family(partition))).collect()
    }

    pub(crate) fn put_schema(&mut self, schema: Schema) {
        self.remove_schema(schema.oid);
        self.schemas.insert(schema.name.clone(), schema);
    }

    pub(crate) fn remove_schema(&mut self, oid: Oid) {
        self.changed.insert(oid);
        self.schemas.retain(|_, schema| schema.oid != oid);
    }

    pub(crate) fn put_table(&mut self, table: Arc<Table>) {
        self.remove_table(table.oid);
        self.uses_types |= table.columns.iter().any(|column| column.ty.user_type().is_some());
        let names = table.indexes.iter().map(|index| &index.name).chain([&table.name]);
        self.names.entry(table.schema.clone()).or_default().extend(names.map(|name| (name.as_str().into(), table.oid)));
        self.tables.insert(table.oid, table);
    }

    pub(crate) fn remove_table(&mut self, oid: Oid) {
        self.changed.insert(oid);
        if let Some(names) = self.tables.remove(&oid).and_then(|table| self.names.get_mut(&table.schema)) {
            names.retain(|_, owner| *owner != oid);
        }
    }

    /// The database that this describes.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// The user schemas, by name.
    pub fn schemas(&self) -> impl Iterator<Item = &Schema> {
        self.schemas.values()
    }

    /// Looks up a user schema.
    pub fn schema(&self, name: &str) -> Option<&Schema> {
        self.schemas.get(name)
    }

    /// The user relations, in order of creation.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values()
    }

    /// Looks up a user relation.
    pub fn table(&self, oid: Oid) -> Option<&Arc<Table>> {
        self.tables.get(&oid)
    }

    /// Looks up a user relation by name.
    pub fn table_named(&self, schema: &str, name: &str) -> Option<&Arc<Table>> {
        self.name_owner(schema, name).filter(|table| table.name == name)
    }

    /// Looks up an index and its table.
    pub fn index(&self, oid: Oid) -> Option<(&Arc<Table>, &Index)> {
        self.tables().find_map(|table| Some((table, table.indexes.iter().find(|index| index.oid == oid)?)))
    }

    /// Looks up an index and its table by the index's name.
    pub fn index_named(&self, schema: &str, name: &str) -> Option<(&Arc<Table>, &Index)> {
        let table = self.name_owner(schema, name)?;
        Some((table, table.indexes.iter().find(|index| index.name == name)?))
    }

    /// The relation that has this name, or has an index with it.
    pub(crate) fn name_owner(&self, schema: &str, name: &str) -> Option<&Arc<Table>> {
        self.table(*self.names.get(schema)?.get(name)?)
    }

    pub(crate) fn require(&self, oid: Oid) -> Result<&Arc<Table>> {
        self.table(oid).ok_or_else(|| error!(UNDEFINED_TABLE, "relation with OID {oid} does not exist"))
    }

    /// The foreign keys that point at a table.
    pub(crate) fn references_to(&self, oid: Oid) -> Vec<(&Arc<Table>, &Constraint, &ForeignKey)> {
        let all = self.tables().flat_map(|table| table.foreign_keys().map(move |(constraint, key)| (table, constraint, key)));
        all.filter(|(.., key)| key.table == oid).collect()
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
        Domain::compile(self, oid).map(Arc::new).inspect(|domain| _ = lock(&self.domains).insert(oid, domain.clone()))
    }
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
}
