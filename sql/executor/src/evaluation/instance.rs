//! State shared by all sessions of the process, and the list of databases.
//!
//! Each database is one store, named after its OID. The store `databases` maps names to records;
//! `postgres` always exists and has none.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_planner::Query;
use sql_planner::schema::{Database, Oid, Table};
use sql_storage::{
    Isolation, LockMode, LockWait, ScanOptions, SequenceOptions, Storage, Transaction, User, View,
};
use sql_types::{Datum, MemoryPool, Result};

use super::Context;
use super::explain::{PlanNode, PlanReport};
use super::locks::database::{DatabaseLock, exclude_sessions};
use super::notifications::Listeners;
use super::scope::SessionState;
use super::statistics::Samples;
use super::usage::{Advisor, Statements};
use crate::catalog::Catalog;
use crate::foundation::offload::leave_io_thread;
use crate::foundation::{layout, lock};
use crate::statements::ddl;
use crate::statements::outcome::RowStream;
use crate::statements::routines::wasm::PendingMetrics;

const DEFAULT_DATABASE: &str = "postgres";
pub(crate) const DEFAULT_DATABASE_OID: Oid = 5;
const FIRST_USER_OID: i64 = 16384;
const DATABASES_MAX: usize = 1024;
/// How many databases without a session keep their catalog, so that a short connection does not
/// load all of it.
const IDLE_CATALOGS_MAX: usize = 16;
/// How long `DROP DATABASE` waits for sessions that are disconnecting.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for the sessions that `FORCE` ends. That covers the lease of a node that has
/// disappeared.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the queries that involve more than one table scan, and provides the system catalogs.
#[async_trait]
pub trait QueryEngine: Send + Sync {
    /// Starts a query.
    async fn query(&self, query: &Query, context: &Arc<Context>) -> Result<RowStream>;

    /// Describes the plan of a query, after running it if `analyze` is set.
    async fn explain(
        &self,
        query: &Query,
        context: &Arc<Context>,
        analyze: bool,
        verbose: bool,
    ) -> Result<Vec<String>>;

    /// Like [`Self::explain`] without running the query, as a tree.
    #[doc(hidden)]
    async fn describe(&self, query: &Query, context: &Arc<Context>) -> Result<PlanNode> {
        Ok(PlanNode::new(
            &self.explain(query, context, false, false).await?.join("\n"),
            Default::default(),
            Vec::new(),
        ))
    }

    /// Like [`Self::query`], and measures the operators.
    #[doc(hidden)]
    async fn measure(
        &self,
        query: &Query,
        context: &Arc<Context>,
    ) -> Result<(RowStream, PlanReport)> {
        let plan = self.describe(query, context).await?;
        Ok((self.query(query, context).await?, Box::new(|| Ok(plan))))
    }

    /// Looks up a table of `pg_catalog` or `information_schema`.
    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>>;

    /// Looks up a system table that a stored view refers to.
    #[doc(hidden)]
    fn system_table_by_oid(&self, _oid: Oid) -> Option<Arc<Table>> {
        None
    }

    /// Evaluates a function that reads the catalog.
    fn call(&self, name: &str, args: &[Datum], context: &Context) -> Result<Datum>;
}

/// Resource limits of a statement.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The default of `statement_timeout`; 0 disables it.
    pub statement_timeout_ms: u64,
    /// The memory available for rows that a statement holds at once.
    pub memory_bytes: usize,
}

/// One SQL server process.
pub struct Instance {
    pub(crate) storage: Storage,
    pub(crate) engine: Arc<dyn QueryEngine>,
    pub(crate) limits: Limits,
    pub(crate) pool: Arc<MemoryPool>,
    /// The most recently opened come last.
    open: Mutex<Vec<KnownDatabase>>,
    /// By process ID.
    pub(crate) sessions: Mutex<BTreeMap<i32, Weak<SessionState>>>,
    pub(crate) start_time: i64,
    pub(crate) samples: Samples,
    pub(crate) statements: Mutex<Statements>,
    pub(crate) advisor: Mutex<Advisor>,
    pub(crate) custom_metrics: PendingMetrics,
}

/// A database with at least one session in this process.
pub(crate) struct OpenDatabase {
    pub(crate) store: sql_storage::Database,
    /// The newest committed catalog that a session has loaded.
    pub(crate) catalog: Arc<Mutex<Arc<Catalog>>>,
    pub(crate) listeners: Listeners,
    pub(crate) lock: tokio::sync::Mutex<Weak<DatabaseLock>>,
}

/// An entry in the list of databases.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    database: Database,
    /// The [generation](Storage::generation) of the owner's name, unless that is zero. It needs
    /// feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner_generation: Option<NonZeroU64>,
}

impl Record {
    /// Whether no user with the owner's name was deleted since the database was created.
    fn has_present_owner(&self, storage: &Storage) -> bool {
        storage.generation(&self.database.owner) <= self.owner_generation.map_or(0, NonZeroU64::get)
    }
}

struct KnownDatabase {
    oid: Oid,
    open: Weak<OpenDatabase>,
    catalog: Arc<Mutex<Arc<Catalog>>>,
}

impl KnownDatabase {
    fn is_open(&self) -> bool {
        self.open.strong_count() > 0
    }
}

impl Instance {
    /// Does no I/O.
    pub fn new(storage: Storage, engine: Arc<dyn QueryEngine>, limits: Limits) -> Arc<Self> {
        Self::with_pool(storage, engine, limits, MemoryPool::new(usize::MAX / 2))
    }

    /// Also limits the memory of all sessions together.
    #[doc(hidden)]
    pub fn with_pool(
        storage: Storage,
        engine: Arc<dyn QueryEngine>,
        limits: Limits,
        pool: Arc<MemoryPool>,
    ) -> Arc<Self> {
        let (open, sessions, statements, advisor, samples, custom_metrics) = Default::default();
        Arc::new(Self {
            storage,
            engine,
            limits,
            pool,
            open,
            sessions,
            start_time: sql_types::now(),
            statements,
            advisor,
            samples,
            custom_metrics,
        })
    }

    /// Passes the metrics that WebAssembly functions have reported since the last call to the
    /// engine.
    #[doc(hidden)]
    pub async fn report_custom_metrics(&self) -> Result<()> {
        for (database, metrics) in self.custom_metrics.take() {
            self.storage
                .report_custom_metrics(&database, metrics)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn open(&self, name: &str) -> Result<Arc<OpenDatabase>> {
        Ok(self.open_known(self.database(name).await?))
    }

    pub(crate) fn open_known(&self, database: Database) -> Arc<OpenDatabase> {
        let (oid, mut all) = (database.oid, lock(&self.open));
        let known = all
            .iter()
            .position(|known| known.oid == oid)
            .map(|position| all.remove(position));
        let opened = known
            .as_ref()
            .and_then(|known| known.open.upgrade())
            .unwrap_or_else(|| {
                let catalog = known.map_or_else(
                    || Arc::new(Mutex::new(Arc::new(Catalog::new(database)))),
                    |known| known.catalog,
                );
                Arc::new(OpenDatabase {
                    store: self.store(oid),
                    catalog,
                    listeners: Listeners::default(),
                    lock: Default::default(),
                })
            });
        let excess = all
            .iter()
            .filter(|known| !known.is_open())
            .count()
            .saturating_sub(IDLE_CATALOGS_MAX);
        all.extract_if(.., |known| !known.is_open())
            .take(excess)
            .for_each(drop);
        all.push(KnownDatabase {
            oid,
            open: Arc::downgrade(&opened),
            catalog: opened.catalog.clone(),
        });
        opened
    }

    /// Returns the committed catalog in the snapshot of `transaction`.
    pub(crate) async fn catalog(
        &self,
        database: &OpenDatabase,
        transaction: &Transaction,
    ) -> Result<Arc<Catalog>> {
        let version = transaction.catalog_version().await?;
        let cached = lock(&database.catalog).clone();
        // The store of a dropped database looks like a new one.
        if version == 0
            && self.database(&cached.database().name).await?.oid != cached.database().oid
        {
            return Err(unknown_database(&cached.database().name));
        }
        if cached.version == Some(version) {
            return Ok(cached);
        }
        leave_io_thread().await;
        let loaded = Arc::new(cached.reload(transaction, version, &*self.engine).await?);
        let mut cached = lock(&database.catalog);
        if loaded.is_newer_than(&cached) {
            *cached = loaded.clone();
        }
        Ok(loaded)
    }

    async fn database(&self, name: &str) -> Result<Database> {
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
                    record.database.owner = ddl::heir_name(&record.database.owner, 1);
                }
                databases.push(record.database);
            }
        }
        transaction.rollback().await;
        Ok(databases)
    }

    pub(crate) async fn create_database(&self, name: &str, owner: String) -> Result<()> {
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
        transaction.put(
            key,
            layout::encode_record(&Record {
                database,
                owner_generation,
            })?,
        )?;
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
        lock(&self.open).retain(|known| known.oid != oid);
        self.store(oid).destroy().await
    }

    /// Disconnects the sessions of this process from a dropped database.
    pub(crate) fn end_sessions(&self, database: Oid) {
        let sessions: Vec<_> = lock(&self.sessions)
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        for session in sessions
            .iter()
            .filter(|session| lock(&session.activity).database.0 == database)
        {
            session.events.end("its database was dropped");
            session.canceller.cancel();
        }
    }

    async fn lock_name(&self, name: &str) -> Result<(Transaction, Bytes, Option<Bytes>)> {
        let (transaction, key) = (self.directory(), name_key(name));
        let mut locked = transaction
            .lock_keys(
                std::slice::from_ref(&key),
                LockMode::Update,
                LockWait::Block,
            )
            .await?;
        Ok((
            transaction,
            key,
            locked.pop().and_then(|locked| locked.value),
        ))
    }

    pub(crate) fn directory(&self) -> Transaction {
        self.storage
            .database("databases")
            .begin(Isolation::ReadCommitted)
    }

    fn store(&self, database: Oid) -> sql_storage::Database {
        self.storage.database(&database.to_string())
    }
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
