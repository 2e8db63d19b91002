//! Roles and their members. Every user of the server is a role, and a database can define more.

use std::collections::BTreeSet;

use sql_planner::metadata::Table;
use sql_types::Result;

use super::Context;
use super::restart::restart;
use crate::foundation::names::{
    DATABASE_OWNER, MONITOR, MONITORING_ROLES, PREDEFINED_ROLES, PUBLIC,
};
use crate::foundation::settings::{Identity, Origin};
use crate::syntax::Role;

impl Context {
    /// Whether `member` has the privileges of `role` without `SET ROLE`.
    pub fn inherits(&self, member: &str, role: &str) -> bool {
        member == role || role == PUBLIC || self.reaches(member, role, true)
    }

    /// Whether `member` was granted `role`, directly or not.
    pub fn is_member(&self, member: &str, role: &str) -> bool {
        member == role || self.reaches(member, role, false)
    }

    fn reaches(&self, member: &str, role: &str, must_inherit: bool) -> bool {
        let mut pending = Vec::from_iter(self.members(role));
        let mut seen = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let is_inert = must_inherit && self.current_role(name).is_some_and(|own| !own.inherits);
            if is_inert || !seen.insert(name) {
                continue;
            }
            if name == member {
                return true;
            }
            pending.extend(self.members(name));
        }
        false
    }

    /// The direct members of a role.
    fn members<'a>(&'a self, role: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let implicit = match role {
            DATABASE_OWNER => Some(self.catalog().database_owner()),
            _ => MONITORING_ROLES.contains(&role).then_some(MONITOR),
        };
        let granted = self
            .current_role(role)
            .into_iter()
            .flat_map(|role| &role.members);
        granted.map(String::as_str).chain(implicit)
    }

    /// A user of the server has none until it needs one.
    pub fn role_definition(&self, name: &str) -> Option<&sql_planner::objects::Role> {
        self.catalog().objects().role(name)?.role()
    }

    /// The same, as privilege checks see it.
    fn current_role(&self, name: &str) -> Option<&sql_planner::objects::Role> {
        let catalog = self.catalog_for(|catalog| Some(catalog.objects().role(name)?.oid));
        catalog.objects().role(name)?.role()
    }

    /// Whether `member`, or a role that it belongs to, may grant `role` to others.
    pub fn administers(&self, member: &str, role: &str) -> bool {
        let mut admins = self
            .current_role(role)
            .into_iter()
            .flat_map(|role| &role.admins);
        self.is_superuser_role(member) || admins.any(|admin| self.is_member(member, admin))
    }

    /// Only users of the server are superusers.
    pub fn is_superuser_role(&self, name: &str) -> bool {
        let session = self.session();
        let is_superuser = if name == session.user.name {
            session.user.is_superuser
        } else {
            session
                .instance
                .storage
                .known_user(name)
                .is_some_and(|user| user.is_superuser)
        };
        // The views and functions of a deleted user must not run with the privileges of the next.
        is_superuser && !self.has_predecessor(name)
    }

    /// Whether the catalog's entries for this name date from before a user with it was deleted.
    pub fn has_predecessor(&self, name: &str) -> bool {
        let generation = self.session().instance.storage.generation(name);
        let recorded = || {
            self.catalog()
                .objects()
                .role(name)
                .and_then(|object| object.role())
                .map_or(0, |role| role.generation)
        };
        generation > 0 && generation > recorded()
    }

    /// Like [`Self::has_predecessor`], and asks the session to retire that predecessor.
    fn note_predecessor(&self, name: &str) -> bool {
        let has_predecessor = self.has_predecessor(name);
        if has_predecessor {
            self.session()
                .variables()
                .predecessors
                .insert(name.to_owned());
        }
        has_predecessor
    }

    pub(crate) fn acts_as(&self, role: &str) -> bool {
        self.is_superuser() || self.inherits(self.user(), role)
    }

    /// Whether the policies of a table apply to a role.
    pub fn is_restricted(&self, role: &str, table: &Table) -> bool {
        let options = self.catalog().objects().options(table.oid);
        let bypasses = self
            .current_role(role)
            .is_some_and(|role| role.bypasses_row_security);
        options.has_row_security
            && !bypasses
            && !self.is_superuser_role(role)
            && (options.forces_row_security || !self.inherits(role, &table.owner))
    }

    /// The server's users are as last listed.
    pub fn role_exists(&self, name: &str) -> bool {
        name == self.session().user.name
            || PREDEFINED_ROLES.contains(&name)
            || self.catalog().objects().role(name).is_some()
            || self.session().instance.storage.known_user(name).is_some()
    }

    /// The name of an existing role, for DDL to store. If the name has a predecessor, the statement
    /// runs again after retiring it.
    pub(crate) async fn role_name(&self, role: &Role) -> Result<String> {
        let name = self.existing_role(role).await?;
        if self.note_predecessor(&name) {
            Err(restart())
        } else {
            Ok(name)
        }
    }

    pub(crate) async fn existing_role(&self, role: &Role) -> Result<String> {
        let name = match role {
            Role::Named(name) => name,
            Role::Current => return Ok(self.user().to_owned()),
            Role::Session => return Ok(self.settings.identity.session.to_string()),
        };
        if *name != self.session().user.name {
            self.users().await?;
        }
        ensure!(
            self.role_exists(name),
            UNDEFINED_OBJECT,
            "role \"{name}\" does not exist"
        );
        Ok(name.clone())
    }

    /// Only superusers may give objects to a role of which they are not a member.
    pub(crate) async fn new_owner(&self, role: &Role) -> Result<String> {
        let name = self.role_name(role).await?;
        ensure!(
            self.is_superuser() || self.is_member(self.user(), &name),
            INSUFFICIENT_PRIVILEGE,
            "must be member of role \"{name}\""
        );
        Ok(name)
    }

    fn identity_of(&self, role: &str) -> Identity {
        Identity {
            session: self.settings.identity.session.clone(),
            role: role.into(),
            is_superuser: self.is_superuser_role(role),
            origin: Origin::Session,
        }
    }

    /// The identity with which an owner's code runs on behalf of another role.
    pub(crate) fn borrowed_identity(&self, owner: &str) -> Identity {
        Identity {
            origin: Origin::Owner,
            ..self.identity_of(owner)
        }
    }

    fn require_own_identity(&self) -> Result<()> {
        ensure!(
            self.settings.identity.origin == Origin::Session,
            INSUFFICIENT_PRIVILEGE,
            "cannot change the role within a security-definer function"
        );
        Ok(())
    }

    /// Only a `SET` statement of the client recovers from this error. The login's predecessor was
    /// retired when it connected.
    fn require_no_predecessor(&self, name: &str) -> Result<()> {
        if name == self.session().user.name || !self.note_predecessor(name) {
            return Ok(());
        }
        let error = error!(
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "role \"{name}\" still has the privileges of a deleted user with that name"
        );
        Err(error.with_hint(
            "They are removed by SET ROLE outside a routine, or when the new user connects.",
        ))
    }

    pub(crate) fn set_role(&self, name: Option<&str>, local: bool) -> Result<()> {
        self.require_own_identity()?;
        let session = &*self.settings.identity.session;
        let name = name.filter(|name| *name != "none").unwrap_or(session);
        ensure!(
            name == session || self.role_exists(name),
            INVALID_PARAMETER_VALUE,
            "role \"{name}\" does not exist"
        );
        ensure!(
            self.is_superuser_role(session) || self.is_member(session, name),
            INSUFFICIENT_PRIVILEGE,
            "permission denied to set role \"{name}\""
        );
        self.require_no_predecessor(name)?;
        self.session()
            .variables()
            .settings
            .set_identity(self.identity_of(name), local)
    }

    pub(crate) fn set_session_user(&self, name: Option<&str>, local: bool) -> Result<()> {
        self.require_own_identity()?;
        let login = &self.session().user;
        let name = name.unwrap_or(&login.name);
        ensure!(
            self.role_exists(name),
            INVALID_PARAMETER_VALUE,
            "role \"{name}\" does not exist"
        );
        ensure!(
            login.is_superuser || name == login.name,
            INSUFFICIENT_PRIVILEGE,
            "permission denied to set session authorization"
        );
        self.require_no_predecessor(name)?;
        self.session().variables().settings.set_identity(
            Identity {
                session: name.into(),
                ..self.identity_of(name)
            },
            local,
        )
    }
}
