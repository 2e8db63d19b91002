//! Creating and changing the roles of a database, which needs a superuser or `CREATEROLE`.

use sql_planner::objects::{self, Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result};

use super::Editor;
use crate::catalog::Property;
use crate::evaluation::defaults::SharedChange;
use crate::foundation::lock;
use crate::foundation::names::{DATABASE_OWNER, PREDEFINED_ROLES, PUBLIC};
use crate::syntax::Role;

const ACL_HINT: &str = "A superuser is a user of the server whom ACL SETUSER allows everything.";

impl Editor {
    /// `CREATEROLE` does not reach a superuser, or a role that can become one.
    fn require_manager_of(&self, name: &str) -> Result<()> {
        let context = &self.context;
        if context.is_superuser() {
            return Ok(());
        }
        let creates_roles = context
            .role_definition(context.user())
            .is_some_and(|role| role.creates_roles);
        let is_privileged = context.is_superuser_role(name)
            || context.catalog().objects().roles().any(|role| {
                context.is_superuser_role(&role.name) && context.is_member(name, &role.name)
            });
        ensure!(
            creates_roles && !is_privileged,
            INSUFFICIENT_PRIVILEGE,
            "permission denied to manage role \"{name}\""
        );
        Ok(())
    }

    /// A role that the user may change, to change and save.
    pub(super) async fn role(&self, role: &Role) -> Result<Object> {
        let name = self.context.role_name(role).await?;
        self.require_manager_of(&name)?;
        self.role_object(&name).await
    }

    /// A user of the server has no definition until it needs one.
    async fn role_object(&self, name: &str) -> Result<Object> {
        match self.catalog().objects().role(name) {
            Some(known) => Ok(Object::clone(known)),
            None => self.new_role(name, !PREDEFINED_ROLES.contains(&name)).await,
        }
    }

    pub(super) async fn new_role(&self, name: &str, can_login: bool) -> Result<Object> {
        let generation = self.context.session().instance.storage.generation(name);
        let role = objects::Role {
            inherits: true,
            can_login,
            generation,
            ..Default::default()
        };
        Ok(Object {
            owner: String::new(),
            ..self
                .new_object("", name, None, Definition::Role(role))
                .await?
        })
    }

    pub(super) async fn create_role(&mut self, create: &ast::CreateRoleStmt) -> Result<()> {
        let name = &create.role;
        self.require_manager_of(name)?;
        self.require_unused_role_name(name).await?;
        let role = self
            .new_role(name, create.stmt_type == "ROLESTMT_USER")
            .await?;
        self.configure_role(role, &create.options, true).await
    }

    async fn require_unused_role_name(&mut self, name: &str) -> Result<()> {
        ensure!(
            !name.starts_with("pg_") && name != PUBLIC,
            RESERVED_NAME,
            "role name \"{name}\" is reserved"
        );
        let is_user = self
            .context
            .users()
            .await?
            .iter()
            .any(|user| user.name == *name);
        self.context
            .session()
            .instance
            .storage
            .read_generation(name)
            .await?;
        if !is_user && self.context.has_predecessor(name) {
            Box::pin(self.clear_name(name)).await?;
        }
        ensure!(
            !self.context.role_exists(name),
            DUPLICATE_OBJECT,
            "role \"{name}\" already exists"
        );
        Ok(())
    }

    pub(super) async fn rename_role(&mut self, old: &str, new: &str) -> Result<()> {
        let role = self.role(&Role::Named(old.to_owned())).await?;
        self.require_local_role(old).await?;
        ensure!(
            old != self.context.user(),
            FEATURE_NOT_SUPPORTED,
            "current user cannot be renamed"
        );
        self.require_unused_role_name(new).await?;
        self.rename_everywhere(old, new).await?;
        self.change_shared(SharedChange::RoleName {
            old: old.to_owned(),
            new: Some(new.to_owned()),
        })?;
        let mut renamed = Object {
            name: new.to_owned(),
            ..role
        };
        if let Definition::Role(role) = &mut renamed.definition {
            role.generation = self.context.session().instance.storage.generation(new);
        }
        self.save_object(renamed).await
    }

    /// Only a role that this database has created can lose its name.
    async fn require_local_role(&self, name: &str) -> Result<()> {
        let users = self.context.users().await?;
        ensure!(
            users.iter().all(|user| user.name != name),
            OBJECT_IN_USE,
            "role \"{name}\" is a user of the server, which ACL DELUSER deletes"
        );
        ensure!(
            !PREDEFINED_ROLES.contains(&name),
            DEPENDENT_OBJECTS_STILL_EXIST,
            "role \"{name}\" is required by the database system"
        );
        Ok(())
    }

    pub(super) async fn alter_role(&mut self, change: &ast::AlterRoleStmt) -> Result<()> {
        let only_changes_members = change
            .options
            .iter()
            .all(|option| option.defname == "rolemembers");
        let is_reserved = PREDEFINED_ROLES.contains(&change.role.rolename.as_str());
        ensure!(
            only_changes_members || !is_reserved,
            RESERVED_NAME,
            "role name \"{}\" is reserved",
            change.role.rolename
        );
        self.configure_role(
            self.role(&Role::from(&change.role)).await?,
            &change.options,
            change.action >= 0,
        )
        .await
    }

    async fn configure_role(
        &mut self,
        mut object: Object,
        options: &[ast::DefElem],
        adds_members: bool,
    ) -> Result<()> {
        let own = || Role::Named(object.name.clone());
        let mut memberships = Vec::new();
        let mut password = None;
        let Definition::Role(role) = &mut object.definition else {
            return Err(Error::internal("the object is not a role"));
        };
        for option in options {
            let listed = option.arg.items().iter().filter_map(|node| {
                if let Node::RoleSpec(spec) = node {
                    Some(Role::from(&**spec))
                } else {
                    None
                }
            });
            match (option.defname.as_str(), &option.arg) {
                ("inherit", Node::Boolean(flag)) => role.inherits = *flag,
                ("canlogin", Node::Boolean(flag)) => {
                    role.can_login = *flag;
                    // A user of the server could otherwise log in to every other database.
                    let users = self.context.users().await?;
                    if users.iter().any(|user| user.name == object.name) {
                        Box::pin(self.limit_logins(&object.name, option)).await?
                    }
                }
                ("bypassrls", Node::Boolean(flag)) => {
                    ensure!(
                        self.context.is_superuser() || *flag == role.bypasses_row_security,
                        INSUFFICIENT_PRIVILEGE,
                        "only a superuser can change BYPASSRLS"
                    );
                    role.bypasses_row_security = *flag;
                }
                ("createdb", Node::Boolean(flag)) => role.creates_databases = *flag,
                ("createrole", Node::Boolean(flag)) => role.creates_roles = *flag,
                // `pg_dumpall` spells out what is true of every role here.
                ("superuser" | "isreplication", Node::Boolean(false)) => {}
                ("superuser", _) if self.context.is_superuser_role(&object.name) => {}
                ("connectionlimit" | "validUntil", _) => {
                    Box::pin(self.limit_logins(&object.name, option)).await?
                }
                ("password", Node::String(text)) if !text.is_empty() => password = Some(text),
                ("password", _)
                    if self
                        .context
                        .session()
                        .instance
                        .storage
                        .known_user(&object.name)
                        .is_none() => {}
                ("password", _) => {
                    return Err(Error::unsupported("removing a password")
                        .with_hint("Use ACL SETUSER with resetpass."));
                }
                ("addroleto", _) => memberships.extend(listed.map(|group| (group, own(), false))),
                (kind @ ("rolemembers" | "adminmembers"), _) => {
                    memberships.extend(listed.map(|member| (own(), member, kind == "adminmembers")))
                }
                (name, _) => {
                    return Err(Error::unsupported(format!(
                        "the role option {}",
                        name.to_uppercase()
                    ))
                    .with_hint(ACL_HINT));
                }
            }
        }
        if password.is_some() && !role.can_login {
            return Err(Error::unsupported("a password for a role without LOGIN"));
        }
        let name = object.name.clone();
        self.save_object(object).await?;
        for (group, member, is_admin) in memberships {
            self.set_membership(&group, &member, adds_members, is_admin)
                .await?;
        }
        if let Some(password) = password {
            self.set_password(&name, password).await
        } else {
            Ok(())
        }
    }

    /// This changes a user of the server at once, whether or not the transaction commits.
    async fn set_password(&self, name: &str, password: &str) -> Result<()> {
        let session = self.context.session();
        let is_md5 = password.len() == 35 && password.starts_with("md5");
        if is_md5 {
            return Err(Error::unsupported("an MD5 password"));
        }
        let origin = lock(&session.activity)
            .client
            .unwrap_or((std::net::Ipv4Addr::LOCALHOST, 0).into());
        self.transaction().finish_statement().await?;
        session
            .instance
            .storage
            .set_password((&session.user.name, origin), name, password)
            .await?;
        session
            .variables()
            .irreversible_changes
            .insert("the change of a password");
        Ok(())
    }

    pub(super) async fn grant_roles(&mut self, grant: &ast::GrantRoleStmt) -> Result<()> {
        let mut is_admin = false;
        for option in &grant.opt {
            ensure!(
                option.defname == "admin",
                FEATURE_NOT_SUPPORTED,
                "the membership option {} is not supported",
                option.defname.to_uppercase()
            );
            is_admin = !grant.is_grant || option.arg == Node::Boolean(true);
        }
        if let Some(grantor) = &grant.grantor {
            let name = self.context.existing_role(&Role::from(grantor)).await?;
            ensure!(
                self.context.is_superuser() || name == self.context.user(),
                INSUFFICIENT_PRIVILEGE,
                "must be superuser to set grantor"
            );
        }
        for group in &grant.granted_roles {
            for member in &grant.grantee_roles {
                self.set_membership(
                    &Role::Named(group.priv_name.clone()),
                    &Role::from(member),
                    grant.is_grant,
                    is_admin,
                )
                .await?;
            }
        }
        Ok(())
    }

    /// With `is_admin`, granting adds the admin option, and revoking takes only that.
    async fn set_membership(
        &mut self,
        group: &Role,
        member: &Role,
        is_member: bool,
        is_admin: bool,
    ) -> Result<()> {
        let group = self.context.role_name(group).await?;
        if self.context.is_superuser_role(&group)
            || !self.context.administers(self.context.user(), &group)
        {
            self.require_manager_of(&group)?;
        }
        ensure!(
            group != DATABASE_OWNER,
            FEATURE_NOT_SUPPORTED,
            "role \"{group}\" cannot have explicit members"
        );
        let mut object = self.role_object(&group).await?;
        let member = match member {
            // A deleted user of the server can still be listed.
            Role::Named(name)
                if !is_member
                    && object
                        .role()
                        .is_some_and(|role| role.members.contains(name)) =>
            {
                name.clone()
            }
            member => self.context.role_name(member).await?,
        };
        ensure!(
            !(is_member && self.context.is_member(&object.name, &member)),
            INVALID_GRANT_OPERATION,
            "role \"{}\" is a member of role \"{member}\"",
            object.name
        );
        if let Definition::Role(role) = &mut object.definition {
            if is_member {
                role.admins.extend(is_admin.then(|| member.clone()));
                role.members.insert(member);
            } else {
                role.admins.remove(&member);
                role.members.retain(|name| is_admin || *name != member);
            }
        }
        self.save_object(object).await
    }

    pub(super) async fn drop_roles(&mut self, drop: &ast::DropRoleStmt) -> Result<()> {
        for role in &drop.roles {
            let found = self.role(&Role::from(role)).await;
            let Some(Object { oid, name, .. }) = self.skip_if(drop.missing_ok, found)? else {
                continue;
            };
            self.require_local_role(&name).await?;
            ensure!(
                name != self.context.user(),
                OBJECT_IN_USE,
                "current user cannot be dropped"
            );
            ensure!(
                !self.has_dependents(&name),
                DEPENDENT_OBJECTS_STILL_EXIST,
                "role \"{name}\" cannot be dropped because some objects depend on it"
            );
            self.revoke_memberships(&name).await?;
            self.drop_all(vec![oid], false).await?;
            self.change_shared(SharedChange::RoleName {
                old: name,
                new: None,
            })?;
        }
        Ok(())
    }

    /// Removes a role from all that it is a member of.
    pub(super) async fn revoke_memberships(&mut self, name: &str) -> Result<()> {
        let holders: Vec<_> = self
            .context
            .catalog()
            .objects_with(&Property::Role(name.to_owned()))
            .map(|own| Object::clone(own))
            .collect();
        for mut object in holders {
            if let Definition::Role(role) = &mut object.definition
                && role.members.remove(name)
            {
                role.admins.remove(name);
                self.save_object(object).await?;
            }
        }
        Ok(())
    }
}
