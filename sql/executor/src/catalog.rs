//! An immutable snapshot of one database's definitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sql_planner::schema::{Constraint, Database, ForeignKey, Index, Oid, Privilege, Schema, Table};
use sql_storage::{ScanOptions, Transaction};
use sql_types::Result;

use crate::layout::{self, FORMAT_VERSION, record};
use crate::lock;
use crate::privileges::PUBLIC;
use crate::rules::Rules;

const PUBLIC_SCHEMA: Oid = 2200;

/// The schemas and relations of a database.
pub struct Catalog {
    /// The committed version that this equals. `None` before loading and after local changes.
    pub(crate) version: Option<u64>,
    /// Unique in the process. Cached plans are valid for one generation.
    pub(crate) generation: u64,
    database: Database,
    schemas: BTreeMap<String, Schema>,
    tables: BTreeMap<Oid, Arc<Table>>,
    /// By schema, the relation that has a name or an index with that name.
    names: HashMap<String, HashMap<Arc<str>, Oid>>,
    /// Parsed table records, which the next load reuses.
    records: Arc<HashMap<Bytes, Arc<Table>>>,
    rules: Mutex<HashMap<Oid, Arc<Rules>>>,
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
            rules: Mutex::default(),
        }
    }

    /// Reads the catalog in the snapshot of `transaction`, where it has `version`.
    pub(crate) async fn reload(&self, transaction: &Transaction, version: u64) -> Result<Self> {
        let mut catalog = Self::new(self.database.clone());
        let mut records = HashMap::new();
        let mut scan = transaction.scan(layout::range(layout::CATALOG), ScanOptions::default());
        while let Some(page) = scan.next_page().await? {
            for (key, value) in page {
                match layout::split_catalog_key(&key) {
                    Some((record::FORMAT, _)) => {
                        let format: u32 = layout::decode_record(&value)?;
                        ensure!(format == FORMAT_VERSION, FEATURE_NOT_SUPPORTED, "SQL storage format {format} needs a newer corewheel-sql");
                        catalog.schemas.clear();
                    }
                    Some((record::SCHEMA, _)) => catalog.put_schema(layout::decode_record(&value)?),
                    Some((record::TABLE, _)) => {
                        let table = self.records.get(&value).cloned().map_or_else(|| layout::decode_record(&value), Ok)?;
                        catalog.put_table(table.clone());
                        records.insert(value, table);
                    }
                    Some((record::STATISTICS, oid)) => {
                        if let Some(table) = catalog.tables.get_mut(&oid) {
                            Arc::make_mut(table).statistics = Some(layout::decode_record(&value)?);
                        }
                    }
                    _ => bail!(DATA_CORRUPTED, "invalid catalog key {key:?}"),
                }
            }
        }
        Ok(Self { version: Some(version), records: Arc::new(records), ..catalog })
    }

    /// A copy to which DDL applies its changes.
    pub(crate) fn fork(&self) -> Self {
        let (schemas, tables, names) = (self.schemas.clone(), self.tables.clone(), self.names.clone());
        Self { schemas, tables, names, records: self.records.clone(), ..Self::new(self.database.clone()) }
    }

    pub(crate) fn put_schema(&mut self, schema: Schema) {
        self.remove_schema(schema.oid);
        self.schemas.insert(schema.name.clone(), schema);
    }

    pub(crate) fn remove_schema(&mut self, oid: Oid) {
        self.schemas.retain(|_, schema| schema.oid != oid);
    }

    pub(crate) fn put_table(&mut self, table: Arc<Table>) {
        self.remove_table(table.oid);
        let names = table.indexes.iter().map(|index| &index.name).chain([&table.name]);
        self.names.entry(table.schema.clone()).or_default().extend(names.map(|name| (name.as_str().into(), table.oid)));
        self.tables.insert(table.oid, table);
    }

    pub(crate) fn remove_table(&mut self, oid: Oid) {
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
}
