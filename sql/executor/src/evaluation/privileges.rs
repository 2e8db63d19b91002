//! Privilege checks. Superusers hold every privilege, and owners all that they have not revoked
//! from themselves.

use sql_planner::metadata::{Grants, Oid, Privilege, Schema, Table};
use sql_planner::{Access, AccessKind};
use sql_types::{Error, Result};

use super::Context;
use crate::foundation::layout;
use crate::foundation::names::{is_system_schema, is_temporary_schema};
use crate::syntax::ObjectKind;

impl Context {
    /// Whether `user` owns the relation or was granted the privilege.
    pub fn has_privilege(&self, user: &str, table: &Table, privilege: Privilege) -> bool {
        if is_system_schema(&table.schema) {
            privilege == Privilege::Select
        } else {
            self.holds(user, table.oid, &table.owner, &table.grants, privilege)
        }
    }

    /// Whether `user` has a privilege on the object with this OID, this owner and these grants.
    pub fn holds(
        &self,
        user: &str,
        oid: Oid,
        owner: &str,
        grants: &Grants,
        privilege: Privilege,
    ) -> bool {
        (self.inherits(user, owner)
            && !self
                .catalog()
                .objects()
                .revoked_from_owner(oid)
                .contains(&privilege))
            || self.is_superuser_role(user)
            || grants
                .iter()
                .any(|(role, granted)| granted.contains(&privilege) && self.inherits(user, role))
    }

    /// Whether `user` has a privilege on the database.
    pub fn has_database_privilege(&self, user: &str, privilege: Privilege) -> bool {
        let objects = self.catalog().objects();
        let oid = objects.database().map_or(0, |object| object.oid);
        self.holds(
            user,
            oid,
            self.catalog().database_owner(),
            objects.database_grants(),
            privilege,
        )
    }

    pub(crate) fn require_database_privilege(&self, privilege: Privilege) -> Result<()> {
        let is_allowed = self.is_superuser() || self.has_database_privilege(self.user(), privilege);
        let name = &self.catalog().database().name;
        ensure!(
            is_allowed,
            INSUFFICIENT_PRIVILEGE,
            "permission denied for database {name}"
        );
        Ok(())
    }

    /// Requires at least one of the privileges.
    pub(crate) fn require_privilege(&self, table: &Table, any_of: &[Privilege]) -> Result<()> {
        if any_of
            .iter()
            .any(|privilege| self.has_privilege(self.user(), table, *privilege))
        {
            Ok(())
        } else {
            Err(denied(table))
        }
    }

    /// A foreign key's action runs with the privileges of the owner of the table that it changes.
    pub(crate) fn require_owner_privilege(&self, table: Oid, privilege: Privilege) -> Result<()> {
        let catalog = self.catalog();
        let mut tables = catalog
            .objects()
            .ancestors(table)
            .filter_map(|oid| catalog.table(oid));
        tables
            .find(|table| !self.has_privilege(&table.owner, table, privilege))
            .map_or(Ok(()), |table| Err(denied(table)))
    }

    pub(crate) fn require_schema(&self, name: &str, privilege: Privilege) -> Result<&Schema> {
        match self.catalog().schema(name) {
            Some(schema) if is_temporary_schema(name) => {
                ensure!(
                    self.temporary_schema() == Some(name),
                    FEATURE_NOT_SUPPORTED,
                    "cannot access temporary objects of other sessions"
                );
                Ok(schema)
            }
            Some(schema)
                if self.holds(
                    self.user(),
                    schema.oid,
                    &schema.owner,
                    &schema.grants,
                    privilege,
                ) =>
            {
                Ok(schema)
            }
            None if !is_system_schema(name) => {
                bail!(INVALID_SCHEMA_NAME, "schema \"{name}\" does not exist")
            }
            _ => bail!(
                INSUFFICIENT_PRIVILEGE,
                "permission denied for schema {name}"
            ),
        }
    }

    pub(crate) fn require_writable(&self, command: &str) -> Result<()> {
        let is_writable = self.session().user.can_write && !self.settings.read_only;
        ensure!(
            is_writable,
            READ_ONLY_SQL_TRANSACTION,
            "cannot execute {command} in a read-only transaction"
        );
        Ok(())
    }

    /// Checks the relations of a bound statement. Those inside a view are accessed with its owner's
    /// privileges.
    pub(crate) async fn authorize(&self, accesses: &[Access]) -> Result<()> {
        for access in accesses {
            let (privilege, command) = match access.kind {
                AccessKind::Select => (Privilege::Select, None),
                AccessKind::Insert => (Privilege::Insert, Some("INSERT")),
                AccessKind::Update => (Privilege::Update, Some("UPDATE")),
                AccessKind::Delete => (Privilege::Delete, Some("DELETE")),
            };
            let Some(table) = self.catalog().table(access.relation) else {
                ensure!(
                    command.is_none(),
                    INSUFFICIENT_PRIVILEGE,
                    "permission denied: system catalogs are read-only"
                );
                continue;
            };
            if let Some(view) = access.through_view {
                let owner = &self.catalog().require(view)?.owner;
                if !self.has_privilege(owner, table, privilege) {
                    return Err(denied(table));
                }
            } else if !self.is_superuser() || is_temporary_schema(&table.schema) {
                self.require_schema(&table.schema, Privilege::Usage)?;
                self.require_privilege(table, &[privilege])?;
            }
            // After DDL, conflicting writes may go to other key ranges than those that this
            // statement reads.
            self.transaction()
                .note_read(|| layout::catalog_key(layout::record::TABLE, table.oid));
            if let Some(command) = command {
                if !(is_temporary_schema(&table.schema) && self.session().user.can_write) {
                    self.require_writable(command)?;
                }
                self.guard(table.oid);
            }
        }
        self.require_maintained_views(accesses).await
    }
}

fn denied(table: &Table) -> Error {
    error!(
        INSUFFICIENT_PRIVILEGE,
        "permission denied for {} {}",
        ObjectKind::of(table),
        table.name
    )
}
