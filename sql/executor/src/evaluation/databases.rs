//! The list of databases, and `CREATE DATABASE` and `DROP DATABASE`.
//!
//! Each database is one store, named after its OID. The store `databases` maps names to records;
//! `postgres` always exists and has none.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_planner::metadata::{Database, Oid};
use sql_storage::{
    Isolation, LockMode, LockWait, ScanOptions, SequenceOptions, Storage, Transaction, User, View,
};
use sql_types::Result;

use super::defaults::SharedChange;
use super::locales::locale_key;
use super::locks::database::exclude_sessions;
use super::{Context, Instance};
use crate::foundation::layout;
use crate::foundation::names::retired_role_name;
use crate::syntax::LocaleOptions;

const DEFAULT_DATABASE: &str = "postgres";

pub(crate) const DEFAULT_DATABASE_OID: Oid = 5;

const FIRST_USER_OID: i64 = 16384;

const DATABASES_MAX: usize = 1024;

/// How long `DROP DATABASE` waits for sessions that are disconnecting.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it waits for the sessions that `FORCE` ends. That covers the lease of a node that has
/// disappeared.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(15);

/// An entry in the list of databases.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    database: Database,
    /// The [generation](Storage::generation) of the owner's name, unless that is zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner_generation: Option<NonZeroU64>,
}

impl Record {
    /// Whether no user with the owner's name was deleted since the database was created.
    fn has_present_owner(&self, storage: &Storage) -> bool {
        storage.generation(&self.database.owner) <= self.owner_generation.map_or(0, NonZeroU64::get)
    }
}

impl Instance {
    pub(super) async fn database(&self, name: &str) -> Result<Database> {
        self.record(name)
            .await?
            .map(|record| record.database)
            .ok_or_else(|| unknown_database(name))
    }

    async fn record(&self, name: &str) -> Result<Option<Record>> {
        if name == DEFAULT_DATABASE {
            return Ok(Some(Record {
                database: default_database(),
                owner_generation: None,
            }));
        }
        let transaction = self.directory();
        let value = transaction
            .get(&[name_key(name)], View::Statement)
            .await?
            .pop()
            .flatten();
        transaction.rollback().await;
        value.map(|value| layout::decode_record(&value)).transpose()
    }

    /// False for a dropped database, even if another has its name.
    pub(crate) async fn exists(&self, database: &Database) -> Result<bool> {
        Ok(self
            .record(&database.name)
            .await?
            .is_some_and(|record| record.database.oid == database.oid))
    }

    /// Whether the name of a database's first owner still stands for that user.
    pub(crate) async fn has_present_owner(&self, database: &Database) -> Result<bool> {
        Ok(self
            .record(&database.name)
            .await?
            .is_some_and(|record| record.has_present_owner(&self.storage)))
    }

    pub(crate) async fn databases(&self) -> Result<Vec<Database>> {
        let mut databases = vec![default_database()];
        let transaction = self.directory();
        let mut scan = transaction.scan(layout::range(layout::CATALOG), ScanOptions::default());
        while let Some(page) = scan.next_page().await? {
            for (_, value) in page {
                let mut record: Record = layout::decode_record(&value)?;
                if !record.has_present_owner(&self.storage) {
                    record.database.owner = retired_role_name(&record.database.owner, 1);
                }
                databases.push(record.database);
            }
        }
        transaction.rollback().await;
        Ok(databases)
    }

    pub(crate) async fn create_database(
        &self,
        context: &Context,
        name: &str,
        owner: String,
        locale: &LocaleOptions,
        template: Option<&str>,
    ) -> Result<()> {
        let (transaction, key, existing) = self.lock_name(name).await?;
        ensure!(
            existing.is_none() && name != DEFAULT_DATABASE,
            DUPLICATE_DATABASE,
            "database \"{name}\" already exists"
        );
        ensure!(
            self.databases().await?.len() < DATABASES_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "there can be at most {DATABASES_MAX} databases"
        );
        let owner_generation = NonZeroU64::new(self.storage.read_generation(&owner).await?);
        let database = Database {
            oid: next_oid(&transaction).await?,
            name: name.to_owned(),
            owner,
        };
        let oid = database.oid;
        match template {
            Some(template) => {
                let template = self.template(template, &context.session().user).await?;
                self.copy_locale(&transaction, template.oid, oid, locale)
                    .await?;
                if let Err(error) = Box::pin(self.copy_database(context, template, oid)).await {
                    _ = self.store(oid).destroy().await;
                    return Err(error);
                }
            }
            None => _ = self.choose_locale(&transaction, oid, locale).await?,
        }
        transaction.put(
            key,
            layout::encode_record(&Record {
                database,
                owner_generation,
            })?,
        )?;
        transaction.commit().await
    }

    /// A database that the user may copy.
    async fn template(&self, name: &str, user: &User) -> Result<Database> {
        let record = self
            .record(name)
            .await?
            .ok_or_else(|| unknown_database(name))?;
        let is_owner =
            user.name == record.database.owner && record.has_present_owner(&self.storage);
        ensure!(
            user.is_superuser || is_owner,
            INSUFFICIENT_PRIVILEGE,
            "permission denied to copy database \"{name}\""
        );
        Ok(record.database)
    }

    /// `postgres` has no record, so only its own catalog has its owner.
    pub(super) async fn set_database_owner(
        &self,
        transaction: &Transaction,
        name: &str,
        owner: &str,
    ) -> Result<()> {
        let key = name_key(name);
        if let Some(value) = lock_record(transaction, &key).await? {
            let mut record: Record = layout::decode_record(&value)?;
            owner.clone_into(&mut record.database.owner);
            record.owner_generation = NonZeroU64::new(self.storage.read_generation(owner).await?);
            transaction.put(key, layout::encode_record(&record)?)?;
        }
        Ok(())
    }

    pub(crate) async fn rename_database(&self, old: &str, new: &str, user: &User) -> Result<()> {
        ensure!(
            old != DEFAULT_DATABASE,
            FEATURE_NOT_SUPPORTED,
            "renaming the database \"{old}\" is not supported"
        );
        let (transaction, key, existing) = self.lock_name(old).await?;
        let mut record: Record =
            layout::decode_record(&existing.ok_or_else(|| unknown_database(old))?)?;
        let is_owner =
            user.name == record.database.owner && record.has_present_owner(&self.storage);
        ensure!(
            user.is_superuser || is_owner,
            INSUFFICIENT_PRIVILEGE,
            "must be owner of database {old}"
        );
        let is_taken =
            new == DEFAULT_DATABASE || lock_record(&transaction, &name_key(new)).await?.is_some();
        ensure!(
            !is_taken,
            DUPLICATE_DATABASE,
            "database \"{new}\" already exists"
        );
        let is_unused =
            exclude_sessions(&transaction, record.database.oid, DISCONNECT_TIMEOUT).await?;
        ensure!(
            is_unused,
            OBJECT_IN_USE,
            "database \"{old}\" is being accessed by other users"
        );
        new.clone_into(&mut record.database.name);
        transaction.delete(key)?;
        transaction.put(name_key(new), layout::encode_record(&record)?)?;
        transaction.commit().await
    }

    pub(crate) async fn drop_database(
        self: &Arc<Self>,
        name: &str,
        user: &User,
        force: bool,
    ) -> Result<()> {
        ensure!(
            name != DEFAULT_DATABASE,
            FEATURE_NOT_SUPPORTED,
            "dropping the database \"{name}\" is not supported"
        );
        let (transaction, key, existing) = self.lock_name(name).await?;
        let record: Record =
            layout::decode_record(&existing.ok_or_else(|| unknown_database(name))?)?;
        let is_owner =
            user.name == record.database.owner && record.has_present_owner(&self.storage);
        ensure!(
            user.is_superuser || is_owner,
            INSUFFICIENT_PRIVILEGE,
            "must be owner of database {name}"
        );
        let is_allowed = user.is_superuser || self.storage.may_drop_databases(&user.name).await?;
        ensure!(
            is_allowed,
            INSUFFICIENT_PRIVILEGE,
            "permission denied to drop database {name}: the ACL does not allow sql.destroy"
        );
        let oid = record.database.oid;
        if !force && !exclude_sessions(&transaction, oid, DISCONNECT_TIMEOUT).await? {
            transaction.rollback().await;
            bail!(
                OBJECT_IN_USE,
                "database \"{name}\" is being accessed by other users"
            );
        }
        transaction.delete(key)?;
        transaction.delete(locale_key(oid))?;
        // A cancellation must not leave the data of a database that is no longer listed.
        let instance = self.clone();
        let deletion = tokio::spawn(async move {
            transaction.commit().await?;
            instance.destroy(oid).await
        });
        deletion.await.map_err(sql_types::Error::internal)?
    }

    /// Deletes the data of a database that is no longer listed.
    async fn destroy(&self, oid: Oid) -> Result<()> {
        self.end_sessions(oid);
        // Other nodes end theirs when they notice. If one does not in time, its sessions fail at
        // their next request.
        let waiter = self.directory();
        _ = exclude_sessions(&waiter, oid, TERMINATION_TIMEOUT).await;
        waiter.rollback().await;
        self.forget(oid);
        self.store(oid).destroy().await?;
        self.commit_shared(&[SharedChange::DroppedDatabase(oid)])
            .await
    }

    async fn lock_name(&self, name: &str) -> Result<(Transaction, Bytes, Option<Bytes>)> {
        let transaction = self.directory();
        let key = name_key(name);
        let value = lock_record(&transaction, &key).await?;
        Ok((transaction, key, value))
    }

    pub(crate) fn directory(&self) -> Transaction {
        self.storage
            .database("databases")
            .begin(Isolation::ReadCommitted)
    }

    pub(super) fn store(&self, database: Oid) -> sql_storage::Database {
        self.storage.database(&database.to_string())
    }
}

async fn lock_record(transaction: &Transaction, key: &Bytes) -> Result<Option<Bytes>> {
    let mut locked = transaction
        .lock_keys(std::slice::from_ref(key), LockMode::Update, LockWait::Block)
        .await?;
    Ok(locked.pop().and_then(|locked| locked.value))
}

/// Allocates an object or storage identifier.
pub(crate) async fn next_oid(transaction: &Transaction) -> Result<Oid> {
    let options = SequenceOptions {
        start: FIRST_USER_OID,
        increment: 1,
        min: FIRST_USER_OID,
        max: (sql_types::ARRAY_OID_OFFSET - 1).into(),
        cycle: false,
    };
    let allocated = transaction.next_values(b"oid", &options, 1).await?;
    allocated
        .map(|(oid, _)| oid as Oid)
        .ok_or_else(|| error!(PROGRAM_LIMIT_EXCEEDED, "out of object identifiers"))
}

fn default_database() -> Database {
    Database {
        oid: DEFAULT_DATABASE_OID,
        name: DEFAULT_DATABASE.to_owned(),
        owner: "default".to_owned(),
    }
}

fn name_key(name: &str) -> Bytes {
    layout::key(layout::CATALOG, [&name.into()]).into()
}

pub(crate) fn unknown_database(name: &str) -> sql_types::Error {
    error!(INVALID_CATALOG_NAME, "database \"{name}\" does not exist")
}
