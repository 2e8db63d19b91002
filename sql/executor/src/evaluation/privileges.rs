//! Privilege checks. Superusers hold every privilege, and owners all that they have not revoked
//! from themselves.

use sql_planner::metadata::{Grants, Oid, Privilege, Schema, Table};
use sql_planner::objects::{Builtin, Object};
use sql_planner::{Access, AccessKind};
use sql_types::{Error, Result, Type};

use super::Context;
use crate::catalog::Catalog;
use crate::foundation::layout;
use crate::foundation::names::{
    READ_ALL_DATA, WRITE_ALL_DATA, is_system_schema, is_temporary_schema,
};
use crate::syntax::ObjectKind;

impl Context {
    /// The catalog that has the current state of an object with privileges or members. That is the
    /// [newer](super::Scope::newer_catalog) one, unless this transaction has changed the object.
    pub(super) fn catalog_for(&self, find: impl Fn(&Catalog) -> Option<Oid>) -> &Catalog {
        let own = &**self.catalog();
        let is_changed = |catalog: &Catalog| find(catalog).is_some_and(|oid| own.has_changed(oid));
        let newer = self.scope.newer_catalog();
        newer
            .filter(|newer| !is_changed(own) && !is_changed(newer))
            .unwrap_or(own)
    }

    /// The current state of the object that [holds](sql_planner::objects::Objects::holder) further
    /// privileges on this one.
    fn current_holder(&self, oid: Oid) -> Option<&Object> {
        let catalog = self.catalog_for(|catalog| Some(catalog.objects().holder(oid)?.oid));
        catalog.objects().holder(oid)
    }

    /// The owner and the grants of an object, if they may differ from those in the snapshot.
    fn newer_access(&self, oid: Oid) -> Option<(&str, &Grants)> {
        let newer = self.scope.newer_catalog()?;
        if self.catalog().has_changed(oid) {
            None
        } else if let Some(table) = newer.table(oid) {
            Some((table.owner.as_str(), &table.grants))
        } else if let Some(schema) = newer.schema_by_oid(oid) {
            Some((schema.owner.as_str(), &schema.grants))
        } else {
            let object = newer.objects().get(oid)?;
            Some((object.owner.as_str(), &object.grants))
        }
    }

    /// A statement is bound with the policies of its snapshot, so they must not have changed.
    fn require_current_policies(&self, table: &Table) -> Result<()> {
        let own = self.catalog().committed();
        let newer = self.scope.newer_catalog();
        ensure!(
            newer.is_none_or(|newer| newer.row_security(table.oid) == own.row_security(table.oid)),
            SERIALIZATION_FAILURE,
            "could not serialize access due to a concurrent change of the row-level security of \
             table \"{}\"",
            table.name
        );
        Ok(())
    }

    /// Whether `user` owns the relation or was granted the privilege.
    pub fn has_privilege(&self, user: &str, table: &Table, privilege: Privilege) -> bool {
        if is_system_schema(&table.schema) {
            // No privilege makes a system table writable.
            privilege == Privilege::Select
                && self.holds_builtin(user, &Builtin::relation(table), privilege)
        } else {
            self.holds(user, table.oid, &table.owner, &table.grants, privilege)
        }
    }

    /// Whether `user` has a privilege on each of these columns, or on any column if none is given.
    pub fn has_column_privilege(
        &self,
        user: &str,
        table: &Table,
        privilege: Privilege,
        columns: &[usize],
    ) -> bool {
        if self.has_privilege(user, table, privilege) {
            return true;
        }
        let holder = if is_system_schema(&table.schema) {
            let builtin = Builtin::relation(table);
            let record = self.objects_for(&builtin).builtin(&builtin);
            record.map(|object| &**object)
        } else {
            self.current_holder(table.oid)
        };
        let entries = holder.iter().flat_map(|holder| &holder.detailed_grants);
        let granted: Vec<_> = entries
            .filter(|entry| entry.privilege == privilege && self.inherits(user, &entry.grantee))
            .filter_map(|entry| entry.column)
            .collect();
        !granted.is_empty() && columns.iter().all(|column| granted.contains(column))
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
        let (owner, grants) = self.newer_access(oid).unwrap_or((owner, grants));
        let holder = self.current_holder(oid);
        let is_revoked =
            holder.is_some_and(|holder| holder.revoked_from_owner.contains(&privilege));
        if (!is_revoked && self.inherits(user, owner)) || self.is_superuser_role(user) {
            return true;
        }
        let mut detailed = holder.iter().flat_map(|holder| &holder.detailed_grants);
        grants
            .iter()
            .any(|(role, granted)| granted.contains(&privilege) && self.inherits(user, role))
            || detailed
                .any(|entry| entry.covers(privilege, None) && self.inherits(user, &entry.grantee))
            || self.holds_on_all_data(user, oid, privilege)
    }

    pub(crate) fn require_executable(&self, routine: &Object) -> Result<()> {
        let Object {
            oid, owner, grants, ..
        } = routine;
        ensure!(
            self.holds(self.user(), *oid, owner, grants, Privilege::Execute),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for function {}",
            routine.name
        );
        Ok(())
    }

    /// What the members of two predefined roles may do with every relation and schema.
    fn holds_on_all_data(&self, user: &str, oid: Oid, privilege: Privilege) -> bool {
        let roles: &[&str] = match privilege {
            Privilege::Select => &[READ_ALL_DATA],
            Privilege::Insert | Privilege::Update | Privilege::Delete => &[WRITE_ALL_DATA],
            Privilege::Usage if self.catalog().schema_by_oid(oid).is_some() => {
                &[READ_ALL_DATA, WRITE_ALL_DATA]
            }
            _ => &[],
        };
        roles.iter().any(|role| self.inherits(user, role))
    }

    /// Whether `user` may declare columns and routines with the type that has this OID.
    pub fn may_use_type(&self, user: &str, oid: Oid) -> bool {
        if let Some(ty) = Type::from_oid(oid) {
            return self.holds_builtin(user, &Builtin::of_type(ty), Privilege::Usage);
        }
        self.current_holder(oid).is_none_or(|ty| {
            !ty.is_private_type || self.holds(user, oid, &ty.owner, &ty.grants, Privilege::Usage)
        })
    }

    pub(crate) fn require_column_privilege(
        &self,
        table: &Table,
        privilege: Privilege,
        columns: &[usize],
    ) -> Result<()> {
        if self.has_column_privilege(self.user(), table, privilege, columns) {
            Ok(())
        } else {
            Err(denied(table))
        }
    }

    /// Whether `user` has a privilege on the database.
    pub fn has_database_privilege(&self, user: &str, privilege: Privilege) -> bool {
        let catalog = self.catalog_for(|catalog| Some(catalog.objects().database()?.oid));
        let objects = catalog.objects();
        let oid = objects.database().map_or(0, |object| object.oid);
        self.holds(
            user,
            oid,
            catalog.database_owner(),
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
                if let Some(inlined) = self.catalog().objects().get(access.relation) {
                    self.require_executable(inlined)?;
                    continue;
                }
                ensure!(
                    command.is_none(),
                    INSUFFICIENT_PRIVILEGE,
                    "permission denied: system catalogs are read-only"
                );
                self.authorize_system_table(access)?;
                continue;
            };
            self.require_current_policies(table)?;
            if let Some(view) = access.through_view {
                let owner = match self.newer_access(view) {
                    Some((owner, _)) => owner,
                    None => self.catalog().require(view)?.owner.as_str(),
                };
                if !self.has_column_privilege(owner, table, privilege, &access.columns) {
                    return Err(denied(table));
                }
            } else if !self.is_superuser() || is_temporary_schema(&table.schema) {
                self.require_schema(&table.schema, Privilege::Usage)?;
                self.require_column_privilege(table, privilege, &access.columns)?;
            }
            // After DDL, conflicting writes may go to other key ranges than those that this
            // statement reads.
            self.transaction()
                .note_read(|| layout::catalog_key(layout::record::TABLE, table.oid));
            if let Some(command) = command {
                if !(is_temporary_schema(&table.schema) && self.session().user.can_write) {
                    self.require_writable(command)?;
                }
                // An update assigns some column, unlike `FOR UPDATE`.
                if access.kind == AccessKind::Update && access.columns.is_empty() {
                    self.guard_to_lock(table.oid);
                } else {
                    self.guard(table.oid);
                }
            }
        }
        self.require_maintained_views(accesses).await
    }
}

pub(super) fn denied(table: &Table) -> Error {
    error!(
        INSUFFICIENT_PRIVILEGE,
        "permission denied for {} {}",
        ObjectKind::of(table),
        table.name
    )
}
