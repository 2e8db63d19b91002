//! The index definitions, which all cores share and which are persisted as system records.

use crate::records::SystemRecordError;
use search::limits::INDEXES_MAX;
use search::{Error, Schema};
use shards::Db;
use shards::system::Records;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The start of a definition's record name.
pub(crate) const RECORD_PREFIX: &[u8] = b"index/";

/// Definitions by database and name.
#[derive(Clone, Default)]
pub struct Catalog(BTreeMap<(Db, Vec<u8>), Arc<Schema>>);

/// Clients match these words.
pub fn unknown_index(name: &[u8]) -> Error {
    Error::syntax(format!("Unknown index name '{}': no such index", name[..name.len().min(64)].escape_ascii()))
}

impl Catalog {
    pub fn get(&self, db: Db, name: &[u8]) -> Option<&Arc<Schema>> {
        self.0.get(&(db, name.to_vec()))
    }

    /// The definitions, ordered by database and name.
    pub fn iter(&self) -> impl Iterator<Item = (Db, &Arc<Schema>)> {
        self.0.iter().map(|((db, _), schema)| (*db, schema))
    }

    pub fn insert(&mut self, db: Db, schema: Schema) -> Result<(), Error> {
        if self.get(db, schema.name().as_bytes()).is_some() {
            return Err(Error::syntax("Index already exists"));
        }
        if self.iter().filter(|(other, _)| *other == db).count() >= INDEXES_MAX {
            return Err(Error::too_large(format!("more than {INDEXES_MAX} indexes in a namespace")));
        }
        self.0.insert((db, schema.name().into()), Arc::new(schema));
        Ok(())
    }

    pub fn remove(&mut self, db: Db, name: &str) {
        self.0.remove(&(db, name.into()));
    }

    pub fn clear(&mut self, db: Db) {
        self.0.retain(|(other, _), _| *other != db);
    }

    /// The system records, without their version byte.
    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.0.iter().map(|((db, name), schema)| ([RECORD_PREFIX, format!("{}/", db.0).as_bytes(), name].concat(), schema.encoded().into()))
    }

    /// Reads the definitions among `stored`, whose version bytes the caller has checked.
    pub fn from_records(stored: &Records) -> Result<Catalog, SystemRecordError> {
        let mut catalog = Catalog::default();
        for (name, value) in stored.iter().filter(|(name, _)| name.starts_with(RECORD_PREFIX)) {
            let invalid = |why: String| SystemRecordError::Invalid(name.clone(), why);
            let db = name.split(|byte| *byte == b'/').nth(1).and_then(|number| str::from_utf8(number).ok()?.parse().ok());
            let db = Db(db.ok_or_else(|| invalid("invalid database number".into()))?);
            Schema::decode(&value[1..]).and_then(|schema| catalog.insert(db, schema)).map_err(|error| invalid(error.message))?;
        }
        Ok(catalog)
    }
}

/// The current catalog. Cores poll its version.
#[derive(Default)]
pub struct SharedCatalog {
    catalog: Mutex<Arc<Catalog>>,
    version: AtomicU64,
}

impl SharedCatalog {
    pub fn get(&self) -> Arc<Catalog> {
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Zero until the first index is defined.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut Catalog) -> T) -> T {
        let mut current = self.catalog.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = Catalog::clone(&current);
        let result = change(&mut next);
        if next.0 != current.0 {
            *current = Arc::new(next);
            self.version.fetch_add(1, Ordering::Release);
        }
        result
    }

    pub fn replace(&self, catalog: Catalog) {
        self.change(|current| *current = catalog);
    }
}
