//! Edits of the users, roles, password and namespaces in a member's configuration.
//!
//! The members' files may differ: one is outdated during a rolling change, and `ACL SAVE` writes
//! only one. An edit is therefore a difference from the *same member's* previous configuration,
//! which it keeps in an [access file](crate::access_file). The first group's leader applies the
//! edit, with the effect that [`merge`] gives it on a standalone server.
//!
//! A first start has no previous configuration. A difference from the replicated baseline may then
//! be an edit or an outdated file, so it counts as an edit only once every member has it.

use super::merge::{self, ACL_FILE, Baseline, REQUIREPASS};
use super::{NAMESPACE, SystemRecordError, namespace_records};
use auth::{DEFAULT_USER_RECORD, Password, Secret, Users};
use config::namespaces::Namespaces;
use config::settings::Settings;
use shards::system::Records;
use std::collections::BTreeMap;
use std::sync::Arc;

/// New definitions by their name in the baseline. `None` is a removal.
pub type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// What a member's configuration declares now.
pub struct Declared {
    pub baseline: Baseline,
    /// These two have the cleartext passwords, without which salted hashes cannot be compared.
    users: Arc<Users>,
    password: Option<Secret>,
}

/// What the leader knows.
pub struct Replicated {
    /// The latest edits of all members.
    pub baseline: Records,
    /// The definitions and password in force, under their names in the baseline.
    pub in_force: Records,
}

impl Declared {
    pub fn of(settings: &Settings, previous: &Baseline) -> Declared {
        let users = settings.users.clone();
        let users = users.unwrap_or_else(|| Arc::new(Users::new(settings)));
        Declared {
            baseline: Baseline::of(settings, &users).retaining(previous, settings),
            users,
            password: settings.password.clone(),
        }
    }

    /// Adopts a reloaded `requirepass`. Like `CONFIG SET`, it overrides a `user default` line.
    pub fn set_password(&mut self, loaded: &Settings) {
        self.password.clone_from(&loaded.password);
        if let Some(password) = &self.password {
            let hash = password.hash(loaded.user_defaults).text().into_bytes();
            self.baseline.sources.insert(REQUIREPASS.to_vec(), hash);
        }
    }

    pub fn edits_since(&self, previous: &Records) -> Edits {
        let current = self.baseline.records();
        // An empty or absent setting removes nothing.
        let has_namespaces = !self.baseline.namespaces.is_empty();
        let removed = previous
            .keys()
            .filter(|name| !current.contains_key(*name))
            .filter(|name| has_namespaces || !name.starts_with(NAMESPACE))
            .map(|name| (name.clone(), None));
        let mut edits: Edits = removed.collect();
        for (name, definition) in current {
            if !self.is_same(&name, previous.get(&name), Some(&definition)) {
                edits.insert(name, Some(definition));
            }
        }
        edits.remove(ACL_FILE);
        edits
    }

    /// The definitions of the replicated `baseline` that this configuration would edit.
    pub fn differences(&self, baseline: &Records) -> Edits {
        let has_users =
            !self.baseline.acl.is_empty() || self.baseline.sources.contains_key(ACL_FILE);
        // As on a standalone server, omitting a whole source removes nothing.
        let is_omitted = |name: &[u8]| {
            name == REQUIREPASS
                || (!name.starts_with(NAMESPACE) && !has_users && baseline.contains_key(ACL_FILE))
        };
        let mut edits = self.edits_since(baseline);
        edits.retain(|name, edit| edit.is_some() || !is_omitted(name));
        definitions_in(baseline, edits)
    }

    /// Keeps the definitions that this configuration does not declare.
    pub fn retain_differences(&self, definitions: &mut Edits) {
        let own = self.baseline.records();
        definitions.retain(|name, other| !self.is_same(name, other.as_ref(), own.get(name)));
    }

    /// The edits since `previous` that the leader has yet to apply.
    pub fn pending_edits(&self, previous: &Records, leader: &Replicated) -> Edits {
        let mut edits = self.edits_since(previous);
        edits.retain(|name, edit| {
            // Repeating another member's edit would discard the run-time changes made since.
            let is_repeated = self.is_same(name, leader.baseline.get(name), edit.as_ref());
            // The baseline misses an edit that a command made under release 0.3.0.
            let old_is_in_force = previous
                .get(name)
                .is_some_and(|old| leader.in_force.get(name) == Some(old));
            !is_repeated || old_is_in_force
        });
        edits
    }

    fn is_same(&self, name: &[u8], other: Option<&Vec<u8>>, own: Option<&Vec<u8>>) -> bool {
        match other.zip(own) {
            _ if other == own => true,
            _ if name.starts_with(NAMESPACE) => false,
            Some((other, _)) if name == REQUIREPASS => Password::parse(other)
                .zip(self.password.as_ref())
                .is_some_and(|(hash, password)| hash.is_of(password.bytes())),
            Some((other, own)) => self.users.is_same_definition(name, other, own),
            None => false,
        }
    }
}

impl Replicated {
    pub fn of(baseline: &Baseline, users: &Users, namespaces: &Namespaces) -> Replicated {
        let mut in_force = users.definitions();
        in_force.extend(namespace_records(namespaces));
        let password = users.default_user().passwords.keys().next();
        in_force.extend(password.map(|hash| (REQUIREPASS.to_vec(), hash.text().into_bytes())));
        Replicated {
            baseline: baseline.records(),
            in_force,
        }
    }
}

/// What `records` has under the names of `edits`.
pub fn definitions_in(records: &Records, mut edits: Edits) -> Edits {
    for (name, definition) in &mut edits {
        *definition = records.get(name).cloned();
    }
    edits
}

/// Splits edits into those of the default user, of the other users and roles, and of namespaces.
/// Each part is valid or not as a whole.
pub fn parts(mut edits: Edits) -> [Edits; 3] {
    let namespaces = edits
        .extract_if(.., |name, _| name.starts_with(NAMESPACE))
        .collect();
    let default = edits
        .extract_if(.., |name, _| {
            name == REQUIREPASS || name == DEFAULT_USER_RECORD
        })
        .collect();
    [default, edits, namespaces]
}

/// The namespaces of `settings` with the edits. A removal leaves the data.
///
/// # Errors
/// If a definition is invalid.
pub fn namespaces(edits: &Edits, settings: &Settings) -> Result<Namespaces, SystemRecordError> {
    let mut unedited = namespace_records(&settings.namespaces);
    unedited.retain(|name, _| !edits.contains_key(name));
    let mut edited = Baseline::default();
    edited.note(edits);
    merge::namespaces(unedited, &Baseline::default(), &edited, settings)
}

/// `users` with the edits.
///
/// # Errors
/// If a definition is invalid.
pub fn users(edits: &Edits, users: &Users) -> Result<Users, SystemRecordError> {
    let password = edits.get(REQUIREPASS).and_then(Option::as_deref);
    let mut stored = users.records(None);
    for (name, edit) in edits {
        match edit {
            _ if name == REQUIREPASS || name.starts_with(NAMESPACE) => None,
            Some(definition) => stored.insert(name.clone(), definition.clone()),
            // The default user outlives its line, unless `requirepass` replaces that.
            None if name == DEFAULT_USER_RECORD && password.is_none() => None,
            None => stored.remove(name),
        };
    }
    let mut edited = users
        .with_records(&stored)
        .map_err(|(name, why)| SystemRecordError::Invalid(name, why.to_string()))?;
    if let Some(text) = password {
        let invalid = || SystemRecordError::Invalid(REQUIREPASS.to_vec(), "not a hash".to_owned());
        edited.set_default_password(Some(Password::parse(text).ok_or_else(invalid)?));
    }
    Ok(edited)
}

impl Baseline {
    pub fn records(&self) -> Records {
        self.iter()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    pub fn note(&mut self, edits: &Edits) {
        for (name, edit) in edits {
            let records = if name == REQUIREPASS {
                &mut self.sources
            } else if name.starts_with(NAMESPACE) {
                &mut self.namespaces
            } else {
                &mut self.acl
            };
            match edit {
                Some(value) => records.insert(name.clone(), value.clone()),
                None => records.remove(name),
            };
        }
    }
}
