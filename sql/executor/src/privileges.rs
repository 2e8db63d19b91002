//! Privilege checks. Superusers and owners hold every privilege.

use sql_planner::schema::{Grants, Privilege, Schema, Table};
use sql_planner::{Access, AccessKind};
use sql_types::{Error, Result};

use crate::context::is_system_schema;
use crate::syntax::{ObjectKind, Role};
use crate::{Context, layout};

/// The grantee that stands for every user.
pub(crate) const PUBLIC: &str = "public";

impl Context {
    /// Whether `user` owns the relation or was granted the privilege. Only the session's own user is recognized as a superuser.
    pub fn has_privilege(&self, user: &str, table: &Table, privilege: Privilege) -> bool {
        if is_system_schema(&table.schema) {
            privilege == Privilege::Select
        } else {
            self.holds(user, &table.owner, &table.grants, privilege)
        }
    }

    fn holds(&self, user: &str, owner: &str, grants: &Grants, privilege: Privilege) -> bool {
        let is_granted = |name| grants.get(name).is_some_and(|granted| granted.contains(&privilege));
        (self.is_superuser() && user == self.user()) || user == owner || is_granted(user) || is_granted(PUBLIC)
    }

    /// Requires at least one of the privileges.
    pub(crate) fn require_privilege(&self, table: &Table, any_of: &[Privilege]) -> Result<()> {
        if any_of.iter().any(|privilege| self.has_privilege(self.user(), table, *privilege)) { Ok(()) } else { Err(denied(table)) }
    }

    pub(crate) fn require_schema(&self, name: &str, privilege: Privilege) -> Result<&Schema> {
        match self.catalog().schema(name) {
            Some(schema) if self.holds(self.user(), &schema.owner, &schema.grants, privilege) => Ok(schema),
            None if !is_system_schema(name) => bail!(INVALID_SCHEMA_NAME, "schema \"{name}\" does not exist"),
            _ => bail!(INSUFFICIENT_PRIVILEGE, "permission denied for schema {name}"),
        }
    }

    pub(crate) fn acts_as(&self, user: &str) -> bool {
        self.is_superuser() || self.user() == user
    }

    pub(crate) fn require_writable(&self, command: &str) -> Result<()> {
        let is_writable = self.session().user.can_write && !self.settings.read_only;
        ensure!(is_writable, READ_ONLY_SQL_TRANSACTION, "cannot execute {command} in a read-only transaction");
        Ok(())
    }

    /// Checks the relations of a bound statement. Those inside a view are accessed with its owner's privileges.
    pub(crate) async fn authorize(&self, accesses: &[Access]) -> Result<()> {
        for access in accesses {
            let (privilege, command) = match access.kind {
                AccessKind::Select => (Privilege::Select, None),
                AccessKind::Insert => (Privilege::Insert, Some("INSERT")),
                AccessKind::Update => (Privilege::Update, Some("UPDATE")),
                AccessKind::Delete => (Privilege::Delete, Some("DELETE")),
            };
            let Some(table) = self.catalog().table(access.relation) else {
                ensure!(command.is_none(), INSUFFICIENT_PRIVILEGE, "permission denied: system catalogs are read-only");
                continue;
            };
            if let Some(view) = access.through_view {
                let owner = &self.catalog().require(view)?.owner;
                if !self.has_privilege(owner, table, privilege)
                    && !Box::pin(self.users()).await?.iter().any(|user| user.is_superuser && user.name == *owner)
                {
                    return Err(denied(table));
                }
            } else if !self.is_superuser() {
                self.require_schema(&table.schema, Privilege::Usage)?;
                self.require_privilege(table, &[privilege])?;
            }
            // After DDL, conflicting writes may go to other key ranges than those that this statement reads.
            self.transaction().note_read(|| layout::catalog_key(layout::record::TABLE, table.oid));
            if let Some(command) = command {
                self.require_writable(command)?;
                self.guard(table.oid);
            }
        }
        Ok(())
    }

    /// The name of an existing user.
    pub(crate) async fn role_name(&self, role: &Role) -> Result<String> {
        let Role::Named(name) = role else { return Ok(self.user().to_owned()) };
        let exists = name == self.user() || self.users().await?.iter().any(|user| user.name == *name);
        ensure!(exists, UNDEFINED_OBJECT, "role \"{name}\" does not exist");
        Ok(name.clone())
    }

    /// Only superusers may give objects away.
    pub(crate) async fn new_owner(&self, role: &Role) -> Result<String> {
        let name = self.role_name(role).await?;
        ensure!(self.acts_as(&name), INSUFFICIENT_PRIVILEGE, "must be member of role \"{name}\"");
        Ok(name)
    }
}

fn denied(table: &Table) -> Error {
    error!(INSUFFICIENT_PRIVILEGE, "permission denied for {} {}", ObjectKind::of(table), table.name)
}
