//! Lets DDL on unrelated objects run concurrently.
//!
//! A statement locks the objects that it changes and the names that it takes, and holds a shared
//! lock on what they depend on. It works on the catalog of its snapshot, so at its end it checks
//! that nothing relevant was committed since. If something was, it runs again, and the locks that
//! it still holds keep that from repeating.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use sql_planner::objects::{Definition, Object};
use sql_planner::schema::{Oid, Table};
use sql_storage::{Isolation, LockMode, LockWait};
use sql_types::Result;

use super::Editor;
use crate::catalog::{self, Catalog, stored};
use crate::evaluation::restart::restart;
use crate::foundation::layout::{self, FIRST_FORMAT, FORMAT_VERSION, FOURTH_FORMAT, record};

/// What a statement has locked.
#[derive(Default)]
pub(super) struct Footprint {
    pub(super) changed: HashSet<Oid>,
    used: HashSet<Oid>,
    names: HashSet<Bytes>,
    has_second_format: bool,
}

/// The relations and the schema that must outlive a relation.
fn dependencies(catalog: &Catalog, table: &Table) -> BTreeSet<Oid> {
    let mut oids = stored::references(table);
    let roles = table
        .grants
        .keys()
        .chain([&table.owner])
        .filter_map(|name| catalog.objects().role(name));
    oids.extend(roles.map(|role| role.oid));
    oids.extend(table.foreign_keys().map(|(_, key)| key.table));
    oids.extend(
        table
            .sequence()
            .and_then(|sequence| sequence.owned_by)
            .map(|(owner, _)| owner),
    );
    oids.extend(catalog.schema(&table.schema).map(|schema| schema.oid));
    oids
}

fn object_dependencies(catalog: &Catalog, object: &Object) -> BTreeSet<Oid> {
    let mut oids = stored::object_references(object);
    oids.extend(
        object
            .relation
            .into_iter()
            .chain(catalog.schema(&object.schema).map(|schema| schema.oid)),
    );
    oids.extend(
        if let Definition::DefaultGrants(_, schema) = object.definition {
            schema
        } else {
            None
        },
    );
    let roles = object
        .grants
        .keys()
        .chain([&object.owner])
        .chain(object.policy().into_iter().flat_map(|policy| &policy.roles));
    oids.extend(
        roles
            .filter_map(|name| catalog.objects().role(name))
            .map(|role| role.oid),
    );
    oids
}

/// A type shares its name with relations. The lock on a relation covers the names of the objects
/// that belong to it.
fn object_name_key(object: &Object) -> Option<Bytes> {
    Some(match object.definition {
        _ if object.is_type() => layout::name_key(&object.schema, &object.name),
        Definition::Routine(_) => layout::name_key(&object.schema, &format!("{}\0", object.name)),
        _ if object.relation.is_none() => layout::name_key("pg_", &object.name),
        _ => return None,
    })
}

fn name_keys(table: &Table) -> impl Iterator<Item = Bytes> {
    table
        .indexes
        .iter()
        .map(|index| &index.name)
        .chain([&table.name])
        .map(|name| layout::name_key(&table.schema, name))
}

impl Editor {
    /// Older releases lock the format record exclusively for all DDL, and notice concurrent DDL by
    /// its being rewritten.
    pub(super) async fn begin(&mut self) -> Result<()> {
        let (catalog, key) = (self.catalog(), layout::catalog_key(record::FORMAT, 0));
        let mode = if catalog.is_stored() {
            LockMode::KeyShare
        } else {
            LockMode::Update
        };
        let locked = self
            .transaction()
            .lock_keys(std::slice::from_ref(&key), mode, LockWait::Block)
            .await?;
        if locked[0].value.is_none() {
            for schema in catalog.schemas() {
                self.save_schema(schema.clone()).await?;
            }
        }
        catalog::announce_change(self.transaction());
        self.transaction()
            .put(key, layout::encode_record(&FIRST_FORMAT)?)
    }

    /// Marks the database as one that older releases cannot open.
    pub(super) async fn use_second_format(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.footprint.has_second_format, true) {
            return Ok(());
        }
        let session = self.context.session();
        Box::pin(session.instance.storage.check_feature_level()).await?;
        ensure!(
            session.database.store.is_level_4(),
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "this definition needs SQL storage format {FORMAT_VERSION}, which is available once \
             every node is upgraded"
        );
        self.transaction().put(
            layout::catalog_key(record::FORMAT, 1),
            layout::encode_record(&FORMAT_VERSION)?,
        )
    }

    /// Release 0.2.0 would ignore the fields of this format, and drop them when it rewrites a
    /// record.
    pub(super) async fn use_fourth_format(&self, feature: &str) -> Result<()> {
        Box::pin(
            self.context
                .session()
                .instance
                .storage
                .check_feature_level(),
        )
        .await?;
        self.context.require_level_6(feature)?;
        self.transaction().put(
            layout::catalog_key(record::FORMAT, 3),
            layout::encode_record(&FOURTH_FORMAT)?,
        )
    }

    /// Like [`Self::lock_definition`], for any other object.
    pub(super) async fn lock_object(&mut self, object: &Object) -> Result<()> {
        // The relation comes first, as in the statements that change it.
        for oid in object.relation.into_iter().chain([object.oid]) {
            self.lock(oid).await?;
        }
        if let Some(key) = object_name_key(object) {
            self.lock_name(key).await?;
        }
        for oid in object_dependencies(&self.catalog(), object) {
            self.depend_on(oid).await?;
        }
        Ok(())
    }

    /// Locks a relation or schema for changing it. This waits for the transactions that have
    /// written to it or depend on it.
    pub(super) async fn lock(&mut self, oid: Oid) -> Result<()> {
        if self.footprint.changed.insert(oid) {
            self.lock_keys(&self.catalog().lock_keys(oid), LockMode::Update)
                .await?;
        }
        Ok(())
    }

    /// Keeps an object from being changed until the transaction ends.
    pub(super) async fn depend_on(&mut self, oid: Oid) -> Result<()> {
        if !self.footprint.changed.contains(&oid) && self.footprint.used.insert(oid) {
            self.lock_keys(
                &[layout::catalog_key(record::TABLE, oid)],
                LockMode::KeyShare,
            )
            .await?;
        }
        Ok(())
    }

    pub(super) async fn lock_name(&mut self, key: Bytes) -> Result<()> {
        if self.footprint.names.insert(key.clone()) {
            self.lock_keys(&[key], LockMode::Update).await
        } else {
            Ok(())
        }
    }

    pub(super) async fn lock_keys(&self, keys: &[Bytes], mode: LockMode) -> Result<()> {
        Box::pin(self.transaction().lock_keys(keys, mode, LockWait::Block))
            .await
            .map(drop)
    }

    /// Takes every lock that saving this version of a relation needs.
    pub(super) async fn lock_definition(&mut self, table: &Table) -> Result<()> {
        let catalog = self.catalog();
        let old = catalog.table(table.oid);
        self.lock(table.oid).await?;
        for key in name_keys(table)
            .filter(|key| {
                !old.iter()
                    .flat_map(|old| name_keys(old))
                    .any(|known| known == key)
            })
            .collect::<Vec<_>>()
        {
            self.lock_name(key).await?;
        }
        for oid in &dependencies(&catalog, table)
            - &old
                .map(|old| dependencies(&catalog, old))
                .unwrap_or_default()
        {
            self.depend_on(oid).await?;
        }
        Ok(())
    }

    /// Fails if a transaction that committed after the snapshot changed what this statement relies
    /// on.
    pub(super) async fn verify(&self) -> Result<()> {
        let (session, own) = (self.context.session(), self.catalog());
        let (
            old,
            Footprint {
                changed,
                used,
                names,
                ..
            },
        ) = (own.committed(), &self.footprint);
        let lookup = session.database.store.begin(Isolation::ReadCommitted);
        let new = Box::pin(session.instance.catalog(&session.database, &lookup)).await?;
        let is_locked = |oid| changed.contains(&oid) || used.contains(&oid);
        let conflicts = |oid: Oid, before: &Catalog, after: &Catalog| {
            after
                .schema_by_oid(oid)
                .filter(|schema| !before.has_schema_like(schema))
                .is_some_and(|schema| {
                    is_locked(oid) || names.contains(&layout::name_key("", &schema.name))
                })
                || after.objects().get(oid).is_some_and(|object| {
                    is_locked(oid)
                        || object_name_key(object).is_some_and(|key| names.contains(&key))
                        || object_dependencies(after, object)
                            .iter()
                            .any(|oid| changed.contains(oid))
                })
                || after.table(oid).is_some_and(|table| {
                    is_locked(oid)
                        || name_keys(table).any(|key| names.contains(&key))
                        || dependencies(after, table)
                            .iter()
                            .any(|oid| changed.contains(oid))
                })
        };
        if new.version == old.version
            || !new
                .differences(old)
                .into_iter()
                .any(|oid| conflicts(oid, old, &new) || conflicts(oid, &new, old))
        {
            Ok(())
        } else if self.transaction().isolation() == Isolation::ReadCommitted {
            Err(restart())
        } else {
            bail!(
                SERIALIZATION_FAILURE,
                "could not serialize access: another transaction changed the same definitions"
            )
        }
    }
}
