//! Privilege checks on built-in objects and run-time parameters.
//!
//! Calls of built-in functions are checked when a statement is bound, because its plan is valid for
//! only one role and catalog. The expressions of a table or domain are bound once for all roles, so
//! they are checked where they are used.

use sql_planner::metadata::Privilege;
use sql_planner::objects::{Builtin, BuiltinKind, Language, Objects};
use sql_planner::{Access, Expr, ExprKind};
use sql_types::{Datum, Function, Result, SPREAD_CALL, signatures_named};

use super::Context;
use super::privileges::denied;
use crate::foundation::names::READ_ALL_DATA;
use crate::foundation::settings::is_privileged;

impl Context {
    /// The objects with the current privileges on a built-in one.
    pub(super) fn objects_for(&self, builtin: &Builtin) -> &Objects {
        let catalog = self.catalog_for(|catalog| Some(catalog.objects().builtin(builtin)?.oid));
        catalog.objects()
    }

    /// Whether `user` has a privilege on the whole of a built-in object.
    pub fn holds_builtin(&self, user: &str, builtin: &Builtin, privilege: Privilege) -> bool {
        let objects = self.objects_for(builtin);
        let is_granted = match objects.builtin(builtin) {
            None => builtin.public_privileges().contains(&privilege),
            Some(_) => {
                let list = objects.builtin_access_list(builtin);
                let mut entries = list.entries().iter();
                entries.any(|own| own.covers(privilege, None) && self.inherits(user, &own.grantee))
            }
        };
        let is_for_reading = match builtin.kind {
            // Passwords belong to the whole server, and that role to one database.
            BuiltinKind::Relation(_) => privilege == Privilege::Select && !builtin.is_secret(),
            BuiltinKind::Schema => privilege == Privilege::Usage,
            _ => false,
        };
        is_granted
            || self.is_superuser_role(user)
            || (is_for_reading && self.inherits(user, READ_ALL_DATA))
    }

    fn may_use_builtin(&self, builtin: &Builtin, privilege: Privilege) -> bool {
        self.is_superuser() || self.holds_builtin(self.user(), builtin, privilege)
    }

    pub(crate) fn require_builtin(&self, builtin: &Builtin, privilege: Privilege) -> Result<()> {
        ensure!(
            self.may_use_builtin(builtin, privilege),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for {} {}",
            builtin.noun(),
            builtin.name
        );
        Ok(())
    }

    /// Whether the user may lack a privilege that every role has at first.
    pub(crate) fn has_builtin_restrictions(&self) -> bool {
        let mut catalogs = self
            .scope
            .newer_catalog()
            .into_iter()
            .chain([&**self.catalog()]);
        catalogs.any(|catalog| catalog.objects().has_builtins()) && !self.is_superuser()
    }

    pub(crate) fn require_system_schema(&self, name: &str) -> Result<()> {
        if !self.has_builtin_restrictions() {
            return Ok(());
        }
        self.require_builtin(&Builtin::new(BuiltinKind::Schema, name), Privilege::Usage)
    }

    pub(crate) fn require_language(&self, language: Language) -> Result<()> {
        let builtin = Builtin::new(BuiltinKind::Language, language.name());
        self.require_builtin(&builtin, Privilege::Usage)
    }

    pub(crate) fn require_settable(&self, name: &str) -> Result<()> {
        let builtin = Builtin::parameter(name);
        ensure!(
            !is_privileged(&builtin.name) || self.may_use_builtin(&builtin, Privilege::Set),
            INSUFFICIENT_PRIVILEGE,
            "permission denied to set parameter \"{name}\""
        );
        Ok(())
    }

    /// A user-defined function is checked when it runs.
    pub(crate) fn require_callable(&self, function: &Function, args: &[Expr]) -> Result<()> {
        if !self.has_builtin_restrictions() || function.routine().is_some() {
            return Ok(());
        }
        if function.name != SPREAD_CALL {
            return self.require_builtin(&Builtin::function(function), Privilege::Execute);
        }
        let callee = args.first().and_then(Expr::as_literal);
        let Some(name) = callee.and_then(Datum::as_str) else {
            bail!(
                INSUFFICIENT_PRIVILEGE,
                "permission denied to call a function whose name is computed"
            );
        };
        for (signature, extension) in signatures_named(name) {
            if signature.is_variadic {
                let builtin = Builtin::of_signature(signature, extension);
                self.require_builtin(&builtin, Privilege::Execute)?;
            }
        }
        Ok(())
    }

    /// Checks the calls in an expression that was bound without a user.
    pub(crate) fn require_calls(&self, expr: &Expr) -> Result<()> {
        if !self.has_builtin_restrictions() {
            return Ok(());
        }
        expr.descendants().try_for_each(|node| match &node.kind {
            ExprKind::Call(function) => self.require_callable(function, &node.args),
            ExprKind::Let(body) | ExprKind::Any(body) => self.require_calls(body),
            _ => Ok(()),
        })
    }

    /// Checks the reading of a system table or view.
    pub(super) fn authorize_system_table(&self, access: &Access) -> Result<()> {
        let reader = match access.through_view {
            None if self.is_superuser() => return Ok(()),
            None => self.user(),
            Some(oid) => match self.catalog().table(oid) {
                Some(view) => &view.owner,
                // A system view reads with every privilege.
                None => return Ok(()),
            },
        };
        match self.relations().by_oid(access.relation) {
            Some(table)
                if !self.has_column_privilege(
                    reader,
                    &table,
                    Privilege::Select,
                    &access.columns,
                ) =>
            {
                Err(denied(&table))
            }
            _ => Ok(()),
        }
    }
}
