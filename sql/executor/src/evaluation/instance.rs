//! State shared by all sessions of the process.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};

use sql_planner::metadata::{Database, Oid, Table};
use sql_storage::{Storage, Transaction};
use sql_types::{Locale, MemoryPool, Result};

use super::callbacks::Callbacks;
use super::databases::unknown_database;
use super::locks::database::DatabaseLock;
use super::notifications::Listeners;
use super::query::engine::QueryEngine;
use super::query::nearest::Graphs;
use super::session_state::SessionState;
use super::statistics::Samples;
use super::usage::{Advisor, Statements};
use super::wasm::PendingMetrics;
use crate::catalog::Catalog;
use crate::catalog::stored::SystemTables;
use crate::foundation::lock;
use crate::foundation::offload::leave_io_thread;

/// How many databases without a session keep their catalog, so that a short connection does not
/// load all of it.
const IDLE_CATALOGS_MAX: usize = 16;

/// The settings of an [`Instance`].
#[derive(Clone, Debug)]
pub struct InstanceConfig {
    /// The default of `statement_timeout`; 0 disables it.
    pub statement_timeout_ms: u64,
    /// The memory available for rows that a statement holds at once.
    pub statement_memory_bytes: usize,
    /// The same for all sessions together.
    pub total_memory_bytes: usize,
    /// The name of the locale of new databases.
    pub default_locale: Option<String>,
    /// The values of the read-only parameters that describe this server, such as `port`.
    pub presets: Vec<(&'static str, String)>,
}

/// One SQL server process.
pub struct Instance {
    pub(crate) storage: Storage,
    pub(crate) engine: Arc<dyn QueryEngine>,
    pub(crate) callbacks: Callbacks,
    pub(crate) config: InstanceConfig,
    pub(crate) pool: Arc<MemoryPool>,
    /// The most recently opened come last.
    open: Mutex<Vec<KnownDatabase>>,
    /// By process ID.
    pub(crate) sessions: Mutex<BTreeMap<i32, Weak<SessionState>>>,
    pub(crate) start_time: i64,
    pub(crate) samples: Samples,
    pub(crate) graphs: Graphs,
    pub(crate) statements: Mutex<Statements>,
    pub(crate) advisor: Mutex<Advisor>,
    pub(crate) custom_metrics: PendingMetrics,
    /// By database.
    pub(crate) counters: Mutex<BTreeMap<Oid, Arc<DatabaseCounters>>>,
}

/// What the sessions of this process have done in one database.
#[derive(Default)]
pub struct DatabaseCounters {
    /// Transactions that have committed.
    pub commits: AtomicU64,
    /// Transactions that were rolled back.
    pub rollbacks: AtomicU64,
    /// Statements that have failed because of a deadlock.
    pub deadlocks: AtomicU64,
    /// Connections.
    pub sessions: AtomicU64,
}

/// A database with at least one session in this process.
pub(crate) struct OpenDatabase {
    pub(crate) store: sql_storage::Database,
    /// The newest committed catalog that a session has loaded.
    pub(crate) catalog: Arc<Mutex<Arc<Catalog>>>,
    pub(crate) listeners: Listeners,
    pub(crate) counters: Arc<DatabaseCounters>,
    pub(crate) lock: tokio::sync::Mutex<Weak<DatabaseLock>>,
    /// Set once the database is known to have the record of the latest format.
    pub(crate) has_latest_format: tokio::sync::OnceCell<()>,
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
    pub(crate) fn with_callbacks(
        storage: Storage,
        engine: Arc<dyn QueryEngine>,
        callbacks: Callbacks,
        config: InstanceConfig,
    ) -> Arc<Self> {
        Arc::new(Self {
            storage,
            engine,
            callbacks,
            pool: MemoryPool::new(config.total_memory_bytes),
            config,
            open: Mutex::default(),
            sessions: Mutex::default(),
            start_time: sql_types::now(),
            statements: Mutex::default(),
            advisor: Mutex::default(),
            samples: Samples::default(),
            graphs: Graphs::default(),
            custom_metrics: PendingMetrics::default(),
            counters: Mutex::default(),
        })
    }

    /// Passes the metrics that WebAssembly functions have reported since the last call to the
    /// engine.
    pub async fn report_custom_metrics(&self) -> Result<()> {
        for (database, metrics) in self.custom_metrics.take() {
            self.storage
                .report_custom_metrics(&database, metrics)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn open(&self, name: &str) -> Result<Arc<OpenDatabase>> {
        self.open_known(self.database(name).await?).await
    }

    pub(crate) async fn open_known(&self, database: Database) -> Result<Arc<OpenDatabase>> {
        let cached = lock(&self.open)
            .iter()
            .find(|known| known.oid == database.oid)
            .map(|known| lock(&known.catalog).locale().clone());
        let locale = match cached {
            Some(locale) => locale,
            None => Arc::new(Box::pin(self.locale(database.oid)).await?),
        };
        Ok(self.open_with(database, locale))
    }

    fn open_with(&self, database: Database, locale: Arc<Locale>) -> Arc<OpenDatabase> {
        let oid = database.oid;
        let mut all = lock(&self.open);
        let known = all
            .iter()
            .position(|known| known.oid == oid)
            .map(|position| all.remove(position))
            // The catalog of a renamed database has its old name.
            .filter(|known| lock(&known.catalog).database().name == database.name);
        let opened = known
            .as_ref()
            .and_then(|known| known.open.upgrade())
            .unwrap_or_else(|| {
                let catalog = known.map_or_else(
                    || Arc::new(Mutex::new(Arc::new(Catalog::new(database, locale)))),
                    |known| known.catalog,
                );
                Arc::new(OpenDatabase {
                    store: self.store(oid),
                    catalog,
                    listeners: Listeners::default(),
                    counters: lock(&self.counters).entry(oid).or_default().clone(),
                    lock: Default::default(),
                    has_latest_format: Default::default(),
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
        let loaded = Arc::new(cached.reload(transaction, version, self).await?);
        let mut cached = lock(&database.catalog);
        if loaded.is_newer_than(&cached) {
            *cached = loaded.clone();
        }
        Ok(loaded)
    }

    /// Drops the cached catalog of a dropped database.
    pub(super) fn forget(&self, database: Oid) {
        lock(&self.open).retain(|known| known.oid != database);
        lock(&self.counters).remove(&database);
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
}

impl SystemTables for Instance {
    fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        self.engine.system_table(schema, name)
    }

    fn system_table_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        self.engine.system_table_by_oid(oid)
    }
}
