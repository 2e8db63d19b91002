//! Keeps the baseline in step with a configuration that is rewritten or reloaded at run time.
//! Otherwise the next start would take the difference for a new edit, and discard the changes made
//! since.

use super::SystemRecords;
use auth::{DEFAULT_USER_RECORD, Password, Users};
use config::ConfigError;
use config::args::{ServerArgs, ServerOptions};
use config::namespaces::Namespaces;
use config::settings::Settings;
use persistence::records::edits::{Edits, Replicated};
use persistence::records::merge::{self, Baseline};
use persistence::records::{SystemRecordError, namespace_records};
use replication::{MemberId, Status};
use shards::system::Records;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Why a rewritten configuration file will not take effect at the next start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RewriteError {
    #[error("a restart with the same flags and environment would fail: {0}")]
    Invalid(#[from] ConfigError),
    #[error(
        "flags or environment variables override its users or roles, so a restart would undo the \
         change to '{}'; remove them first",
        .0.escape_ascii()
    )]
    Overridden(Vec<u8>),
}

/// What has happened to the definitions that this node's own configuration declares.
pub enum ConfigurationChange {
    /// The file was written or loaded. It declares these users and roles, which are in force.
    UsersInForce(Records),
    /// The file was written. It has this `requirepass`, which is in force.
    PasswordInForce(Option<Password>),
    /// These reloaded settings have a new `requirepass`.
    PasswordEdited(Box<Settings>),
    /// The file was written. It declares these namespaces, which are in force.
    NamespacesInForce(Records),
    /// The file was reloaded. It declares these namespaces, which may have been edited.
    NamespacesLoaded(Records),
}

/// On a leader, the names under which each member's first configuration differs from the baseline.
#[derive(Default)]
pub(super) struct Differences {
    /// A member withdraws a report only with the current leader, so reports last for one term.
    term: u64,
    by_member: BTreeMap<MemberId, BTreeSet<Vec<u8>>>,
}

impl SystemRecords {
    /// The changes from now on. Each is the result of an administrator's command or signal.
    pub(crate) fn watch_configuration(&self) -> flume::Receiver<ConfigurationChange> {
        let (sender, changes) = flume::unbounded();
        assert!(self.watcher.set(sender).is_ok(), "there is one watcher");
        changes
    }

    pub(crate) fn notify(&self, change: impl FnOnce() -> ConfigurationChange) {
        if let Some(watcher) = self.watcher.get() {
            // The watcher ends only with the server.
            let _ = watcher.send(change());
        }
    }

    /// What a member compares its edits with.
    pub(crate) fn replicated_access(&self, users: &Users, settings: &Settings) -> Replicated {
        let baseline = self.lock().baseline.clone();
        Replicated::of(&baseline, users, &settings.namespaces)
    }

    /// Replaces a member's report of its differences. Returns those that all members have reported.
    pub(crate) fn report_differences(
        &self,
        status: &Status,
        from: MemberId,
        mut names: BTreeSet<Vec<u8>>,
    ) -> BTreeSet<Vec<u8>> {
        let members = status.members.iter().filter(|each| !each.info.is_witness());
        let members = Vec::from_iter(members.map(|each| each.id));
        if !members.contains(&from) {
            return BTreeSet::new();
        }
        let mut state = self.lock();
        let Differences { term, by_member } = &mut state.differences;
        if std::mem::replace(term, status.term) != status.term {
            by_member.clear();
        }
        by_member.insert(from, names.clone());
        let has_reported =
            |id: &MemberId, name: &[u8]| by_member.get(id).is_some_and(|all| all.contains(name));
        names.retain(|name| members.iter().all(|id| has_reported(id, name)));
        names
    }

    /// Notes that a member's edits have been applied.
    pub(crate) fn note_edits(&self, edits: &Edits) {
        let mut state = self.lock();
        Arc::make_mut(&mut state.baseline).note(edits);
        // Those reports were about the definitions that the edits have replaced.
        for names in state.differences.by_member.values_mut() {
            names.retain(|name| !edits.contains_key(name));
        }
    }

    /// The users and roles that the configuration declared when it was last read or written.
    pub(crate) fn configured_users(&self) -> Records {
        self.lock().baseline.acl.clone()
    }

    /// Records the command line, so that `CONFIG REWRITE` knows which parts of the file it
    /// overrides.
    pub(crate) fn set_arguments(&self, arguments: ServerArgs) {
        self.arguments.get_or_init(|| arguments);
    }

    /// Notes that the `requirepass` of the configuration `loaded` has been applied.
    pub(crate) fn set_configured_password(&self, loaded: &Settings) {
        let hash = loaded
            .password
            .as_ref()
            .map(|password| password.hash(loaded.user_defaults));
        self.notify(|| ConfigurationChange::PasswordInForce(hash.clone()));
        Arc::make_mut(&mut self.lock().baseline).set_password(hash);
    }

    /// The running namespaces with the edits of the configuration `loaded`, merged as at startup.
    pub(crate) fn reloaded_namespaces(
        &self,
        running: &Settings,
        loaded: &Settings,
    ) -> Result<Namespaces, SystemRecordError> {
        let previous = self.lock().baseline.clone();
        let mut current = Baseline::clone(&previous);
        current.namespaces = namespace_records(&loaded.namespaces);
        merge::namespaces(
            namespace_records(&running.namespaces),
            &previous,
            &current,
            running,
        )
    }

    /// Notes that the namespaces of the configuration `loaded` have been applied.
    pub(crate) fn set_configured_namespaces(&self, loaded: &Settings) {
        let definitions = namespace_records(&loaded.namespaces);
        self.notify(|| ConfigurationChange::NamespacesInForce(definitions.clone()));
        Arc::make_mut(&mut self.lock().baseline).namespaces = definitions;
    }

    /// Sets the baseline to what the next start will read, now that `running` and `users` have been
    /// written to the file.
    pub(crate) fn note_config_rewrite(
        &self,
        running: &Settings,
        users: &Users,
    ) -> Result<(), RewriteError> {
        let file_only = || {
            ServerOptions {
                dir: running.dir.clone(),
                ..ServerOptions::default()
            }
            .into()
        };
        let (next, sources) = self
            .arguments
            .get()
            .cloned()
            .unwrap_or_else(file_only)
            .load_definitions(running)?;
        if running.acl_file.is_none() {
            self.set_configured_users(
                next.users
                    .as_deref()
                    .map(Users::declared_definitions)
                    .unwrap_or_default(),
            );
        }
        // A different password is either the one from startup, or an edit that has yet to be
        // applied.
        if next.password == running.password {
            self.set_configured_password(&next);
        }
        if sources.get("namespaces").is_some() {
            self.set_configured_namespaces(&next);
        }
        if running.dir.is_some() || running.acl_file.is_some() {
            return Ok(());
        }
        first_lost_change(running, users, &next)
            .map_or(Ok(()), |name| Err(RewriteError::Overridden(name)))
    }
}

/// The first user or role that the configuration `next` would not recreate as it is now.
fn first_lost_change(running: &Settings, users: &Users, next: &Settings) -> Option<Vec<u8>> {
    let configured = next.users.as_deref()?;
    // The running users have numbers in place of namespace names.
    let current = users.definitions();
    let lines = configured.declared_definitions();
    let mut declared = configured.definitions();
    declared.retain(|name, _| lines.contains_key(name));
    let is_kept = |name: &[u8]| match (current.get(name), declared.get(name)) {
        (Some(current), Some(declared)) => configured.is_same_definition(name, current, declared),
        _ => {
            name == DEFAULT_USER_RECORD
                && [running, next]
                    .iter()
                    .any(|settings| settings.recreates_default_user(users.default_user()))
        }
    };
    current
        .keys()
        .chain(declared.keys())
        .find(|name| !is_kept(name))
        .cloned()
}
