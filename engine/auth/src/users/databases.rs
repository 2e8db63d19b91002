//! Keeps the `db=` rules in step with the namespaces.
//!
//! A rule follows a namespace, not its name or number: a name becomes a number as soon as that
//! namespace exists, and dropping the namespace removes the number. A drop is also recorded among
//! the revocations, which are persisted and replicated with the users. That tells every core of
//! every node about it, and keeps an outdated ACL file from granting the database again.

use super::Users;
use super::records::{ROLE, USER};
use crate::NamespaceNames;
use crate::token::{TokenHash, hash_of};
use shards::Db;
use shards::acl::{DbGrant, Permissions};
use shards::system::Records;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What stands for a dropped database or namespace name among the revoked tokens.
fn revocation(grant: &DbGrant) -> TokenHash {
    hash_of(format!("database {grant}").as_bytes())
}

fn resolve(grant: &DbGrant, namespaces: &dyn NamespaceNames) -> DbGrant {
    let DbGrant::Name(name) = grant else {
        return grant.clone();
    };
    namespaces
        .database(name)
        .map_or_else(|| grant.clone(), DbGrant::Number)
}

impl Users {
    /// Replaces the names of existing namespaces with their numbers.
    pub fn resolve_namespaces(&mut self, namespaces: &dyn NamespaceNames) {
        self.map_db_grants(|_, grant| Some(resolve(grant, namespaces)));
    }

    /// The names in `db=` rules that no namespace has had yet.
    pub fn unknown_namespaces(&self) -> BTreeSet<&str> {
        let roles = self
            .roles
            .names()
            .filter_map(|name| self.roles.get(name))
            .map(|permissions| &**permissions);
        let grants = roles
            .chain(self.iter().map(|user| &user.rights))
            .flat_map(Permissions::db_grants);
        grants
            .filter_map(|grant| {
                if let DbGrant::Name(name) = grant {
                    Some(&**name)
                } else {
                    None
                }
            })
            .collect()
    }

    /// Logs a warning for each of [`Users::unknown_namespaces`].
    pub fn warn_of_unknown_namespaces(&self) {
        for name in self.unknown_namespaces() {
            tracing::warn!(
                "an ACL rule names the namespace '{name}', which does not exist; the rule applies \
                 once it is created"
            );
        }
    }

    /// Removes a dropped namespace from the rules of all users and roles, except those whose record
    /// `is_exempt`.
    pub fn revoke_database(
        &mut self,
        db: Db,
        name: Option<&str>,
        is_exempt: impl Fn(&[u8]) -> bool,
    ) {
        let dropped = DbGrant::Number(db);
        let mut was_granted = false;
        self.map_db_grants(|record, grant| {
            if *grant != dropped || is_exempt(record) {
                return Some(grant.clone());
            }
            tracing::warn!(
                "{} loses access to database {}, whose namespace was removed",
                record.escape_ascii(),
                db.0
            );
            was_granted = true;
            None
        });
        let name = name
            .filter(|_| was_granted)
            .map(|name| DbGrant::Name(name.into()));
        self.remember_revoked(name.iter().chain([&dropped]).map(revocation).collect());
    }

    /// The databases that were dropped after `before`.
    pub fn dropped_since(&self, before: &Users, db_count: u16) -> Vec<Db> {
        if self.revoked == before.revoked {
            return Vec::new();
        }
        let is_new = |hash: TokenHash| {
            self.revoked
                .get(&hash)
                .is_some_and(|sequence| before.revoked.get(&hash) != Some(sequence))
        };
        (0..db_count)
            .map(Db)
            .filter(|db| is_new(revocation(&DbGrant::Number(*db))))
            .collect()
    }

    /// In users just parsed from an ACL file, removes what a drop took from `running`, unless the
    /// line differs from `baseline`.
    pub(super) fn withhold_dropped(
        &mut self,
        running: &Users,
        baseline: &Records,
        namespaces: &dyn NamespaceNames,
    ) {
        let unedited = self.unedited_since(baseline);
        self.map_db_grants(|record, grant| {
            let is_granted = |permissions: &Permissions| {
                permissions
                    .db_grants()
                    .any(|held| *held == resolve(grant, namespaces))
            };
            if !unedited.contains(record)
                || !running.revoked.contains_key(&revocation(grant))
                || running.permissions_of(record).is_some_and(is_granted)
            {
                return Some(grant.clone());
            }
            tracing::warn!(
                "ignoring db={grant} of {}: that namespace was dropped; edit the line to grant it \
                 again",
                record.escape_ascii()
            );
            None
        });
    }

    /// The records whose line in the configuration is the same as in `baseline`.
    pub fn unedited_since(&self, baseline: &Records) -> BTreeSet<Vec<u8>> {
        let is_same = |name: &[u8], now: &[u8]| {
            baseline
                .get(name)
                .is_some_and(|before| self.is_same_definition(name, before, now))
        };
        self.source
            .definitions
            .iter()
            .filter(|(name, now)| is_same(name, now))
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn permissions_of(&self, record: &[u8]) -> Option<&Permissions> {
        match record.strip_prefix(ROLE) {
            Some(role) => self.roles.get(role).map(|permissions| &**permissions),
            None => self
                .get(record.strip_prefix(USER)?)
                .map(|user| &user.rights),
        }
    }

    /// Replaces or removes the items of all `db=` rules. `map` also gets the name of the user's or
    /// role's record.
    fn map_db_grants(&mut self, mut map: impl FnMut(&[u8], &DbGrant) -> Option<DbGrant>) {
        let mut changed = |kind: &[u8], name: &[u8], permissions: &Permissions| {
            permissions.db_grants().next()?;
            let record = [kind, name].concat();
            let mapped: Vec<_> = permissions
                .db_grants()
                .map(|grant| map(&record, grant))
                .collect();
            if mapped
                .iter()
                .map(Option::as_ref)
                .eq(permissions.db_grants().map(Some))
            {
                return None;
            }
            let mut next = permissions.clone();
            let mut mapped = mapped.into_iter();
            next.map_db_grants(|_| mapped.next().flatten());
            Some(next)
        };
        let mut has_new_roles = false;
        for (name, permissions) in self.roles.iter_mut() {
            if let Some(next) = changed(ROLE, name, permissions) {
                *permissions = Arc::new(next);
                has_new_roles = true;
            }
        }
        for user in self.by_name.values_mut() {
            if let Some(next) = changed(USER, &user.name, &user.rights) {
                Arc::make_mut(user).rights = next;
            }
        }
        if has_new_roles {
            self.renew_roles();
        }
    }
}
