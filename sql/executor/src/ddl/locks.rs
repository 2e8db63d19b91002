//! Lets DDL on unrelated objects run concurrently.
//!
//! A statement locks the objects that it changes and the names that it takes, and holds a shared lock on what they depend on. It works
//! on the catalog of its snapshot, so at its end it checks that nothing relevant was committed since. If something was, it runs again,
//! and the locks that it still holds keep that from repeating.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use sql_planner::schema::{Oid, Table};
use sql_storage::{Isolation, LockMode, LockWait};
use sql_types::Result;

use super::Editor;
use crate::context::restart;
use crate::layout::{self, FORMAT_VERSION, record};
use crate::{Catalog, stored};

/// What a statement has locked.
#[derive(Default)]
pub(super) struct Footprint {
    pub(super) changed: HashSet<Oid>,
    used: HashSet<Oid>,
    names: HashSet<Bytes>,
}

/// The relations and the schema that must outlive a relation.
fn dependencies(catalog: &Catalog, table: &Table) -> BTreeSet<Oid> {
    let mut oids = stored::references(table);
    oids.extend(table.foreign_keys().map(|(_, key)| key.table));
    oids.extend(table.sequence().and_then(|sequence| sequence.owned_by).map(|(owner, _)| owner));
    oids.extend(catalog.schema(&table.schema).map(|schema| schema.oid));
    oids
}

fn name_keys(table: &Table) -> impl Iterator<Item = Bytes> {
    table.indexes.iter().map(|index| &index.name).chain([&table.name]).map(|name| layout::name_key(&table.schema, name))
}

impl Editor {
    /// Older releases lock the format record exclusively for all DDL, and notice concurrent DDL by its being rewritten.
    pub(super) async fn begin(&mut self) -> Result<()> {
        let (catalog, key) = (self.catalog(), layout::catalog_key(record::FORMAT, 0));
        let mode = if catalog.is_stored() { LockMode::KeyShare } else { LockMode::Update };
        let locked = self.transaction().lock_keys(std::slice::from_ref(&key), mode, LockWait::Block).await?;
        if locked[0].value.is_none() {
            for schema in catalog.schemas() {
                self.save_schema(schema.clone()).await?;
            }
        }
        self.transaction().change_catalog();
        self.transaction().put(key, layout::encode_record(&FORMAT_VERSION)?)
    }

    /// Locks a relation or schema for changing it. This waits for the transactions that have written to it or depend on it.
    pub(super) async fn lock(&mut self, oid: Oid) -> Result<()> {
        if self.footprint.changed.insert(oid) {
            self.lock_keys(&[layout::catalog_key(record::TABLE, oid)], LockMode::Update).await?;
        }
        Ok(())
    }

    /// Keeps an object from being changed until the transaction ends.
    pub(super) async fn depend_on(&mut self, oid: Oid) -> Result<()> {
        if !self.footprint.changed.contains(&oid) && self.footprint.used.insert(oid) {
            self.lock_keys(&[layout::catalog_key(record::TABLE, oid)], LockMode::KeyShare).await?;
        }
        Ok(())
    }

    pub(super) async fn lock_name(&mut self, key: Bytes) -> Result<()> {
        if self.footprint.names.insert(key.clone()) { self.lock_keys(&[key], LockMode::Update).await } else { Ok(()) }
    }

    pub(super) async fn lock_keys(&self, keys: &[Bytes], mode: LockMode) -> Result<()> {
        Box::pin(self.transaction().lock_keys(keys, mode, LockWait::Block)).await.map(drop)
    }

    /// Takes every lock that saving this version of a relation needs.
    pub(super) async fn lock_definition(&mut self, table: &Table) -> Result<()> {
        let catalog = self.catalog();
        let old = catalog.table(table.oid);
        self.lock(table.oid).await?;
        for key in name_keys(table).filter(|key| !old.iter().flat_map(|old| name_keys(old)).any(|known| known == key)).collect::<Vec<_>>() {
            self.lock_name(key).await?;
        }
        for oid in &dependencies(&catalog, table) - &old.map(|old| dependencies(&catalog, old)).unwrap_or_default() {
            self.depend_on(oid).await?;
        }
        Ok(())
    }

    /// Fails if a transaction that committed after the snapshot changed what this statement relies on.
    pub(super) async fn verify(&self) -> Result<()> {
        let (session, own) = (self.context.session(), self.catalog());
        let (old, Footprint { changed, used, names }) = (own.committed(), &self.footprint);
        let lookup = session.database.store.begin(Isolation::ReadCommitted);
        let new = Box::pin(session.instance.catalog(&session.database, &lookup)).await?;
        let is_locked = |oid| changed.contains(&oid) || used.contains(&oid);
        let conflicts = |(before, after): (&Catalog, &Catalog)| {
            let mut schemas = after.schemas().filter(|schema| !before.has_schema_like(schema));
            schemas.any(|schema| is_locked(schema.oid) || names.contains(&layout::name_key("", &schema.name)))
                || after.tables_changed_from(before).any(|table| {
                    is_locked(table.oid)
                        || name_keys(table).any(|key| names.contains(&key))
                        || dependencies(after, table).iter().any(|oid| changed.contains(oid))
                })
        };
        if new.version == old.version || !(conflicts((old, &new)) || conflicts((&new, old))) {
            Ok(())
        } else if self.transaction().isolation() == Isolation::ReadCommitted {
            Err(restart())
        } else {
            bail!(SERIALIZATION_FAILURE, "could not serialize access: another transaction changed the same definitions")
        }
    }
}
