//! Persistence of users, roles, tokens and namespace definitions as system records.
//!
//! Commands change the in-memory definitions, which all workers share. Worker 0 then appends the
//! difference to its WAL as one atomic group, at every durability level, and the reply waits for
//! the commit.
//! Changed users take effect only then. Snapshots carry the records with partition 0.
//!
//! [`persistence::records`] describes their format.

mod configuration;
mod level;
mod log;
mod replicated;

pub use configuration::ConfigurationChange;
pub(crate) use log::{Action, Context, is_owner, waits_for_users};

use auth::{Access, Users};
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::args::ServerArgs;
use config::protection::Protection;
use config::settings::{LatestSettings, Settings};
use persistence::records;
pub use persistence::records::SystemRecordError;
use persistence::records::catalog::{Catalog, SharedCatalog};
use persistence::records::merge::Baseline;
use persistence::records::{
    CONFIGURED, FORMAT_VERSION, NAMESPACE, decode, merge, namespace_records, read_through,
};
use replication::Handle;
use shards::system::Records;
use shards::wal::{FeatureLevel, Lsn, SharedLevel};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Tracks which definitions have been logged. Shared by all workers.
#[derive(Default)]
pub(crate) struct SystemRecords {
    is_restored: AtomicBool,
    /// The startup settings of a server without a data directory.
    in_memory: OnceLock<Arc<Settings>>,
    /// The command line, which the next start is assumed to repeat.
    arguments: OnceLock<ServerArgs>,
    /// On a member, the thread that keeps track of its own configuration.
    watcher: OnceLock<flume::Sender<ConfigurationChange>>,
    /// Always the latest. A member's level is shared with its replication shard instead.
    standalone_level: SharedLevel,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    baseline: Arc<Baseline>,
    /// The feature level to log, which may not be committed yet. `None` without a data directory.
    level: Option<FeatureLevel>,
    /// The definitions as last restored or logged.
    seen: Option<Definitions>,
    /// The users in force: the newest whose records are committed. `None` without a data directory.
    committed_users: Option<Arc<Users>>,
    /// Whether the shard holds `seen`. False until the result of the startup merge is logged.
    is_logged: bool,
    /// The newest system record in worker 0's WAL.
    lsn: Lsn,
    /// Whether that record follows a gap, where recovery would truncate the WAL.
    is_after_gap: bool,
    /// Queries whose change cannot be made durable yet. At most one per connection.
    deferred: Vec<(CoreId, ReplyHandle)>,
    differences: configuration::Differences,
}

/// The shared state that system records are made from and restored to.
#[derive(Clone, Copy)]
pub(crate) struct SharedDefinitions<'a> {
    pub(crate) records: &'a SystemRecords,
    pub(crate) access: &'a Access,
    pub(crate) settings: &'a LatestSettings,
    pub(crate) catalog: &'a SharedCatalog,
    /// The replication shard of a member.
    pub(crate) raft: Option<&'a Handle>,
}

/// Everything that is persisted, at one point in time.
struct Definitions {
    users: Arc<Users>,
    catalog: Arc<Catalog>,
    settings: Arc<Settings>,
    baseline: Arc<Baseline>,
    level: Option<FeatureLevel>,
    is_replicated: bool,
}

impl Definitions {
    fn is_same(&self, other: &Definitions) -> bool {
        Arc::ptr_eq(&self.users, &other.users)
            && Arc::ptr_eq(&self.catalog, &other.catalog)
            && Arc::ptr_eq(&self.baseline, &other.baseline)
            && self.level == other.level
            && self.settings.namespaces == other.settings.namespaces
            && (!self.is_replicated || self.settings.pack_limits == other.settings.pack_limits)
    }

    /// Encodes the definitions. Parts shared with `except` are skipped, so that changing one user
    /// does not encode all users.
    fn encode(&self, except: Option<&Definitions>) -> Records {
        let mut records = self.users.records(except.map(|other| &*other.users));
        records.extend(namespace_records(&self.settings.namespaces));
        records.extend(self.catalog.records());
        records.extend(self.catalog.fork().records());
        if self.is_replicated {
            records.extend(replicated::setting_records(&self.settings));
        }
        if !except.is_some_and(|other| Arc::ptr_eq(&self.baseline, &other.baseline)) {
            records.extend(
                self.baseline
                    .iter()
                    .map(|(name, value)| ([CONFIGURED, name].concat(), value.clone())),
            );
        }
        records
            .values_mut()
            .for_each(|value| value.insert(0, FORMAT_VERSION));
        records.extend(
            self.level
                .and_then(records::level::encode)
                .map(|value| (records::level::RECORD.to_vec(), value)),
        );
        records
    }
}

/// Only a standalone start fails. A member or replica may yet receive the namespace, and in a hot
/// restart the previous process has already stopped.
fn check_memcached_namespace(settings: &Settings) -> Result<(), SystemRecordError> {
    let Err(error) = settings.check_memcached_namespace() else {
        return Ok(());
    };
    if settings.is_replica_set() || settings.origin.is_some() || settings.stands_aside {
        tracing::warn!("{error}; until then, the port refuses its clients");
        return Ok(());
    }
    Err(SystemRecordError::Undefined(error.to_string()))
}

/// The writes and deletions that turn `before` into `after`.
pub(crate) fn difference(before: &Records, after: Records) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let mut changes: Vec<_> = before
        .keys()
        .filter(|name| !after.contains_key(*name))
        .map(|name| (name.clone(), None))
        .collect();
    changes.extend(
        after
            .into_iter()
            .filter(|(name, value)| before.get(name) != Some(value))
            .map(|(name, value)| (name, Some(value))),
    );
    changes
}

impl SystemRecords {
    /// Whether the stored definitions are in force. Until then, a server with a data directory
    /// cannot authenticate clients.
    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored.load(Ordering::Acquire)
    }

    /// Sets the baseline of a server without a data directory, which needs it only for a hot
    /// restart.
    pub(crate) fn start_in_memory(&self, settings: &Arc<Settings>, users: &Users) {
        if self.in_memory.set(settings.clone()).is_ok() {
            users.warn_of_unknown_namespaces();
            self.lock().baseline = Arc::new(Baseline::of(settings, users));
        }
    }

    /// Notes that the configuration now declares these users and roles, because it was just loaded
    /// or saved.
    pub(crate) fn set_configured_users(&self, definitions: Records) {
        self.notify(|| ConfigurationChange::UsersInForce(definitions.clone()));
        Arc::make_mut(&mut self.lock().baseline).acl = definitions;
    }

    /// Puts users in force whose records are committed.
    pub(crate) fn commit_users(&self, users: Arc<Users>) {
        self.lock().committed_users = Some(users);
    }

    /// The newest system record in worker 0's WAL.
    pub(crate) fn last_lsn(&self) -> Lsn {
        self.lock().lsn
    }

    /// Notes a query whose change cannot be made durable yet. [`Context::flush`] releases its
    /// response.
    pub(crate) fn defer(&self, from: CoreId, handle: ReplyHandle) {
        self.lock().deferred.push((from, handle));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedDefinitions<'_> {
    /// The users to authorize with. A change takes effect only once no crash or failover can undo
    /// it.
    pub(crate) fn committed_users(&self, settings: &Settings) -> Arc<Users> {
        let committed = self.records.lock().committed_users.clone();
        committed.unwrap_or_else(|| self.access.users(settings))
    }

    fn current(&self, known: &Arc<Settings>) -> Definitions {
        // Read first, so that it is never newer than the definitions it is logged with.
        let baseline = self.records.lock().baseline.clone();
        let level = self.records.lock().level;
        // A namespace and the ACL rules that name it change together.
        let (users, settings) = self.settings.hold(known, |settings| {
            (self.access.users(known), settings.clone())
        });
        Definitions {
            users,
            catalog: self.catalog.get(),
            settings,
            baseline,
            level,
            is_replicated: self.raft.is_some(),
        }
    }

    /// Merges `stored` with the startup configuration and publishes the result. Workers adopt it
    /// when they next apply settings.
    pub(crate) fn restore(
        &self,
        stored: &Records,
        settings: &Arc<Settings>,
    ) -> Result<(), SystemRecordError> {
        let (definitions, previous) = decode(stored)?;
        let (namespaces, acl) = definitions
            .into_iter()
            .partition(|(name, _)| name.starts_with(NAMESPACE));
        let configured = self.access.users(settings);
        let baseline = Baseline::of(settings, &configured).retaining(&previous, settings);
        let mut users = merge::users(acl, &previous, &baseline, &configured, settings)?;
        let stored_namespaces = merge::namespaces(
            Records::clone(&namespaces),
            &previous,
            &Baseline::default(),
            settings,
        )?;
        let namespaces = merge::namespaces(namespaces, &previous, &baseline, settings)?;
        let declared = configured.declared_definitions();
        let unedited = configured.unedited_since(&previous.acl);
        let is_edited = |record: &[u8]| declared.contains_key(record) && !unedited.contains(record);
        merge::db_rules(&mut users, &stored_namespaces, &namespaces, is_edited);
        let protection = Protection::of(&users, settings);
        tracing::info!("users and namespaces loaded; password {protection}");
        protection
            .warnings()
            .iter()
            .for_each(|warning| tracing::warn!("{warning}"));
        let catalog = Catalog::from_records(stored)?;
        self.settings.change(settings, |now| {
            let mut next = Settings::clone(now);
            next.set_namespaces(namespaces)
                .map_err(|why| SystemRecordError::Invalid(NAMESPACE.to_vec(), why))?;
            read_through::check(catalog.changes(), &next)
                .map_err(|why| SystemRecordError::Invalid(b"changes".to_vec(), why))?;
            check_memcached_namespace(&next)?;
            Ok(Arc::new(next))
        })?;
        self.catalog.replace(catalog);
        self.access.replace(settings, users);
        self.records.lock().baseline = Arc::new(baseline);
        self.records.lock().level = settings.dir.is_some().then(|| self.feature_level());
        let restored = self.current(settings);
        self.records.lock().committed_users =
            settings.dir.is_some().then(|| restored.users.clone());
        self.records.lock().seen = Some(restored);
        self.records.is_restored.store(true, Ordering::Release);
        Ok(())
    }

    /// Serializes the records as snapshot items, unless the data directory carries them.
    pub(crate) fn export(&self) -> Option<Vec<u8>> {
        let settings = self.records.in_memory.get()?;
        Some(records::serialize(&self.current(settings).encode(None)))
    }

    /// Restores the output of [`SharedDefinitions::export`].
    pub(crate) fn import(
        &self,
        bytes: &[u8],
        settings: &Arc<Settings>,
    ) -> Result<(), SystemRecordError> {
        let records = records::deserialize(bytes).ok_or(SystemRecordError::Truncated)?;
        self.restore(&records, settings)?;
        // This process may have a data directory, which the previous one did not.
        self.records.lock().is_logged = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
