//! `ALTER DATABASE`, and the settings that sessions of a database or role start with.

use sql_planner::metadata::Oid;
use sql_syntax::ast;
use sql_types::{Datum, Error, Result, Type};

use super::Editor;
use crate::evaluation::databases::unknown_database;
use crate::evaluation::defaults::{DEFAULTS_MAX, SharedChange};
use crate::foundation::settings::{canonical_name, is_privileged};
use crate::syntax::{Role, setting, text};

/// For one role in one database.
const SETTINGS_MAX: usize = 100;

impl Editor {
    pub(super) async fn alter_database(
        &mut self,
        statement: &ast::AlterDatabaseStmt,
    ) -> Result<()> {
        self.owned_database(&statement.dbname).await?;
        for option in statement
            .options
            .iter()
            .filter(|option| option.arg.given().is_some())
        {
            let value = text(&option.arg)?.to_lowercase();
            match (option.defname.as_str(), value.as_str()) {
                ("connection_limit", "-1")
                | ("allow_connections", "true")
                | ("is_template", "false")
                | ("tablespace", "pg_default") => {}
                (name, _) => {
                    return Err(Error::unsupported(format!(
                        "ALTER DATABASE with {} {value}",
                        name.to_uppercase()
                    )));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn set_database_owner(
        &mut self,
        statement: &ast::AlterOwnerStmt,
    ) -> Result<()> {
        self.owned_of_kind("DATABASE", &statement.object).await?;
        let owner = self
            .context
            .new_owner(&Role::from(&statement.newowner))
            .await?;
        self.give_database_to(&owner).await
    }

    pub(super) async fn give_database_to(&mut self, owner: &str) -> Result<()> {
        let catalog = self.catalog();
        if owner == catalog.database_owner() {
            return Ok(());
        }
        let role = self.context.role_definition(self.context.user());
        ensure!(
            self.context.is_superuser() || role.is_some_and(|role| role.creates_databases),
            INSUFFICIENT_PRIVILEGE,
            "permission denied to change owner of database"
        );
        let oid = self.saved_database_object().await?;
        self.set_owner(oid, owner).await?;
        // In PostgreSQL this schema belongs to the owner of the database.
        if let Some(schema) = catalog
            .schema("public")
            .filter(|schema| schema.owner == catalog.database_owner())
        {
            self.set_owner(schema.oid, owner).await?;
        }
        self.change_shared(SharedChange::DatabaseOwner {
            database: catalog.database().name.clone(),
            owner: owner.to_owned(),
        })
    }

    /// The OID of the object that holds the database's privileges.
    pub(super) async fn saved_database_object(&mut self) -> Result<Oid> {
        let object = self.database_object().await?;
        let oid = object.oid;
        self.save_object(object).await.map(|()| oid)
    }

    async fn owned_database(&self, name: &str) -> Result<Oid> {
        let context = &self.context;
        let mut databases = context.databases().await?.into_iter();
        let database = databases
            .find(|own| own.name == name)
            .ok_or_else(|| unknown_database(name))?;
        // Memberships belong to one database, so they give no right to change another.
        let is_owner = if database.oid == context.catalog().database().oid {
            context.acts_as(context.catalog().database_owner())
        } else {
            context.is_superuser() || self.is_login(&database.owner)
        };
        ensure!(
            is_owner,
            INSUFFICIENT_PRIVILEGE,
            "must be owner of database {name}"
        );
        Ok(database.oid)
    }

    /// Whether a role is the current one, and has also logged in.
    fn is_login(&self, role: &str) -> bool {
        role == self.context.user() && role == self.context.session().user.name
    }

    pub(super) async fn alter_database_settings(
        &mut self,
        statement: &ast::AlterDatabaseSetStmt,
    ) -> Result<()> {
        let database = self.owned_database(&statement.dbname).await?;
        self.change_default(database, String::new(), &statement.setstmt)
            .await
    }

    pub(super) async fn alter_role_settings(
        &mut self,
        statement: &ast::AlterRoleSetStmt,
    ) -> Result<()> {
        let role = match &statement.role {
            Some(role) => self.context.role_name(&Role::from(role)).await?,
            None if statement.database.is_empty() => String::new(),
            None => {
                let database = self.owned_database(&statement.database).await?;
                return self
                    .change_default(database, String::new(), &statement.setstmt)
                    .await;
            }
        };
        ensure!(
            self.context.is_superuser() || self.is_login(&role),
            INSUFFICIENT_PRIVILEGE,
            "permission denied: only a superuser can change the settings of other roles"
        );
        let mut database = 0;
        if !statement.database.is_empty() {
            let mut databases = self.context.databases().await?.into_iter();
            let found = databases.find(|own| own.name == statement.database);
            database = found
                .ok_or_else(|| unknown_database(&statement.database))?
                .oid;
        }
        self.change_default(database, role, &statement.setstmt)
            .await
    }

    /// Applies `CONNECTION LIMIT`, `VALID UNTIL`, `LOGIN` or `NOLOGIN` to a role.
    pub(super) async fn limit_logins(&self, role: &str, option: &ast::DefElem) -> Result<()> {
        let context = &*self.context;
        let all = context.stored_defaults().await?;
        let known = all.iter().find(|own| own.database == 0 && own.role == role);
        let old = known.map(|own| own.limits).unwrap_or_default();
        let mut limits = old;
        if let ast::Node::Boolean(can_login) = option.arg {
            limits.is_locked = !can_login;
        } else if option.defname == "validUntil" {
            let value = crate::syntax::text(&option.arg)?;
            limits.valid_until = match Datum::from_text(&value, Type::TimestampTz, context)? {
                Datum::Timestamp(time) if time < i64::MAX => Some(time),
                _ => None,
            };
        } else {
            let value = crate::syntax::text(&option.arg)?;
            limits.connections = value.parse().ok();
            ensure!(
                limits.connections.is_some() || value == "-1",
                INVALID_PARAMETER_VALUE,
                "invalid connection limit: {value}"
            );
        }
        if limits == old {
            return Ok(());
        }
        // The limits apply in every database.
        ensure!(
            context.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied: only a superuser can limit the logins of a role"
        );
        ensure!(
            known.is_some() || all.len() < DEFAULTS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "at most {DEFAULTS_MAX} databases and roles can have settings"
        );
        self.change_shared(SharedChange::Limits {
            role: role.to_owned(),
            limits,
        })
    }

    async fn change_default(
        &mut self,
        database: Oid,
        role: String,
        assignment: &ast::VariableSetStmt,
    ) -> Result<()> {
        let context = &self.context;
        let all = context.stored_defaults().await?;
        let known = all
            .iter()
            .find(|own| own.database == database && own.role == role)
            .map_or(&[][..], |own| &own.settings);
        let may_change = |name: &str| {
            // A privilege belongs to one database, so it cannot change the settings of others.
            let is_here = database == context.catalog().database().oid;
            let is_granted = is_here && context.require_settable(name).is_ok();
            context.is_superuser() || !is_privileged(name) || is_granted
        };
        let change = |name: &str, value| SharedChange::Setting {
            database,
            role: role.clone(),
            name: name.to_owned(),
            value,
        };

        let name = canonical_name(&assignment.name);
        let value = match assignment.kind.as_str() {
            "VAR_RESET_ALL" => {
                let mut names = known
                    .iter()
                    .map(|(name, _)| name)
                    .filter(|name| may_change(name));
                return names.try_for_each(|name| self.change_shared(change(name, None)));
            }
            "VAR_SET_VALUE" => Some(setting(assignment)?),
            "VAR_SET_CURRENT" => Some(context.settings.get(&name)?.to_owned()),
            "VAR_SET_DEFAULT" | "VAR_RESET" => None,
            _ => {
                return Err(Error::unsupported(
                    "this form of SET for a database or role",
                ));
            }
        };
        ensure!(
            may_change(&name),
            INSUFFICIENT_PRIVILEGE,
            "permission denied to set parameter \"{name}\""
        );
        if let Some(value) = &value {
            let fits =
                known.len() < SETTINGS_MAX && (!known.is_empty() || all.len() < DEFAULTS_MAX);
            ensure!(
                fits || known.iter().any(|(own, _)| *own == name),
                PROGRAM_LIMIT_EXCEEDED,
                "at most {DEFAULTS_MAX} databases and roles can have settings, {SETTINGS_MAX} each"
            );
            // Whether a user may take a role is checked when it connects.
            if name != "role" {
                let mut trial = context.session().variables().settings.clone();
                trial.set(&name, Some(value), true)?;
            }
        }
        self.change_shared(change(&name, value))
    }

    pub(super) fn change_shared(&self, change: SharedChange) -> Result<()> {
        // Another database may have a role with the same name, whose settings these are too.
        if !matches!(change, SharedChange::RoleName { .. }) || self.context.is_superuser() {
            let changes = &mut self.context.session().variables().shared_changes;
            ensure!(
                changes.len() < DEFAULTS_MAX,
                PROGRAM_LIMIT_EXCEEDED,
                "a transaction can change databases and roles at most {DEFAULTS_MAX} times"
            );
            changes.push(change);
        }
        Ok(())
    }
}
