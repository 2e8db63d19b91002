//! What belongs to the whole server but is changed by DDL: the settings with which sessions start,
//! and the owners in the list of databases.
//!
//! These are in another store than the transaction's database. A transaction therefore collects its
//! changes, and they are written just after it has committed.

use std::collections::BTreeMap;
use std::sync::Weak;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sql_planner::metadata::Oid;
use sql_storage::{LockMode, LockWait, ScanOptions, Transaction, User, View};
use sql_types::Result;

use super::{Context, Instance};
use crate::foundation::{layout, lock};

/// The key prefix of the settings in the store `databases`. Its first key is their lock.
const STORAGE: u32 = 1;
/// The most pairs of a database and a role that have settings.
pub(crate) const DEFAULTS_MAX: usize = 10_000;

/// The settings of one role in one database.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Defaults {
    /// Zero for every database.
    pub database: Oid,
    /// Empty for every role.
    pub role: String,
    /// Names and values, in the order in which they were first set.
    pub settings: Vec<(String, String)>,
    /// Only a role's record for every database has any.
    #[serde(default)]
    pub limits: LoginLimits,
    /// The [generation](sql_storage::Storage::generation) of the role's name. A new user with that
    /// name does not get the settings.
    generation: u64,
}

/// When a user may log in to SQL.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LoginLimits {
    /// `CONNECTION LIMIT`, which counts the sessions of one node.
    pub connections: Option<u32>,
    /// `VALID UNTIL`.
    pub valid_until: Option<i64>,
    /// `NOLOGIN` for a user of the server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_locked: bool,
}

#[derive(Clone)]
pub(crate) enum SharedChange {
    Limits {
        role: String,
        limits: LoginLimits,
    },
    /// Without a value, the parameter is reset.
    Setting {
        database: Oid,
        role: String,
        name: String,
        value: Option<String>,
    },
    /// Without a new name, the role was dropped.
    RoleName {
        old: String,
        new: Option<String>,
    },
    DatabaseOwner {
        database: String,
        owner: String,
    },
    DroppedDatabase(Oid),
}

type AllDefaults = BTreeMap<Bytes, Defaults>;

fn key(database: Oid, role: &str) -> Bytes {
    layout::key(STORAGE, [&database.into(), &role.into()]).into()
}

impl Instance {
    /// The settings of a new session with the source of each, from the lowest precedence.
    pub(crate) async fn login_defaults(
        &self,
        database: Oid,
        user: &str,
    ) -> Result<Vec<(&'static str, Defaults)>> {
        let sources = ["global", "database", "user", "database user"];
        let keys = [
            key(0, ""),
            key(database, ""),
            key(0, user),
            key(database, user),
        ];
        let transaction = self.directory();
        let values = transaction.get(&keys, View::Statement).await?;
        transaction.rollback().await;
        let mut found = Vec::new();
        for (source, value) in sources.into_iter().zip(values) {
            let defaults = value
                .map(|value| layout::decode_record(&value))
                .transpose()?;
            found.extend(
                defaults
                    .filter(|own| self.is_current(own))
                    .map(|own| (source, own)),
            );
        }
        Ok(found)
    }

    fn is_current(&self, defaults: &Defaults) -> bool {
        self.storage.generation(&defaults.role) <= defaults.generation
    }

    pub(crate) async fn commit_shared(&self, changes: &[SharedChange]) -> Result<()> {
        let transaction = self.directory();
        let lock_key = Bytes::from(layout::key(STORAGE, []));
        transaction
            .lock_keys(&[lock_key], LockMode::Update, LockWait::Block)
            .await?;
        // The snapshot must include what the previous holder of the lock wrote.
        transaction.start_statement();
        let old = read_all(&transaction).await?;
        let mut new = old.clone();
        for change in changes {
            self.apply(change, &mut new);
            if let SharedChange::DatabaseOwner { database, owner } = change {
                self.set_database_owner(&transaction, database, owner)
                    .await?;
            }
        }
        for key in old.keys().filter(|key| !new.contains_key(*key)) {
            transaction.delete(key.clone())?;
        }
        for (key, defaults) in new
            .into_iter()
            .filter(|(key, own)| old.get(key) != Some(own))
        {
            transaction.put(key, layout::encode_record(&defaults)?)?;
        }
        transaction.commit().await
    }

    fn apply(&self, change: &SharedChange, all: &mut AllDefaults) {
        all.retain(|_, defaults| self.is_current(defaults));
        match change {
            SharedChange::Setting {
                database,
                role,
                name,
                value,
            } => {
                let settings = &mut self.entry(all, *database, role).settings;
                match (settings.iter().position(|(known, _)| known == name), value) {
                    (Some(position), Some(value)) => settings[position].1.clone_from(value),
                    (Some(position), None) => _ = settings.remove(position),
                    (None, value) => {
                        settings.extend(value.clone().map(|value| (name.clone(), value)))
                    }
                }
            }
            SharedChange::Limits { role, limits } => self.entry(all, 0, role).limits = *limits,
            SharedChange::RoleName { old, new } => {
                let removed: Vec<_> = all.extract_if(.., |_, own| own.role == *old).collect();
                let Some(new) = new else { return };
                for (_, defaults) in removed {
                    let renamed = Defaults {
                        role: new.clone(),
                        generation: self.storage.generation(new),
                        ..defaults
                    };
                    all.insert(key(renamed.database, new), renamed);
                }
            }
            SharedChange::DroppedDatabase(oid) => all.retain(|_, own| own.database != *oid),
            SharedChange::DatabaseOwner { .. } => {}
        }
        all.retain(|_, defaults| {
            !defaults.settings.is_empty() || defaults.limits != LoginLimits::default()
        });
    }

    fn entry<'a>(&self, all: &'a mut AllDefaults, database: Oid, role: &str) -> &'a mut Defaults {
        all.entry(key(database, role)).or_insert_with(|| Defaults {
            database,
            role: role.to_owned(),
            generation: self.storage.generation(role),
            ..Defaults::default()
        })
    }

    /// Checks a new session, which is already listed.
    pub(crate) fn check_login(&self, user: &User, limits: LoginLimits) -> Result<()> {
        let name = &user.name;
        ensure!(
            !limits.is_locked,
            INVALID_AUTHORIZATION_SPECIFICATION,
            "role \"{name}\" is not permitted to log in"
        );
        ensure!(
            limits.valid_until.is_none_or(|end| sql_types::now() <= end),
            INVALID_PASSWORD,
            "the password of user \"{name}\" has expired"
        );
        if let Some(limit) = limits.connections.filter(|_| !user.is_superuser) {
            let sessions = Vec::from_iter(lock(&self.sessions).values().filter_map(Weak::upgrade));
            let own = sessions.iter().filter(|session| session.user.name == *name);
            ensure!(
                own.count() <= limit as usize,
                TOO_MANY_CONNECTIONS,
                "too many connections for role \"{name}\""
            );
        }
        Ok(())
    }
}

async fn read_all(transaction: &Transaction) -> Result<AllDefaults> {
    let mut all = AllDefaults::new();
    let mut scan = transaction.scan(layout::range(STORAGE), ScanOptions::default());
    while let Some(page) = scan.next_page().await? {
        for (key, value) in page {
            all.insert(key, layout::decode_record(&value)?);
        }
    }
    Ok(all)
}

impl Context {
    /// The settings of all databases and roles, with the transaction's own changes.
    pub async fn stored_defaults(&self) -> Result<Vec<Defaults>> {
        let instance = &self.session().instance;
        let transaction = instance.directory();
        let mut all = read_all(&transaction).await?;
        transaction.rollback().await;
        all.retain(|_, defaults| instance.is_current(defaults));
        for change in &self.session().variables().shared_changes {
            instance.apply(change, &mut all);
        }
        Ok(all.into_values().collect())
    }
}
