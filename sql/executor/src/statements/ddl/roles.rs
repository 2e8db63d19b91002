//! Creating and changing the roles of a database, which only superusers may do.

use sql_planner::objects::{self, Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result};

use super::Editor;
use crate::catalog::Property;
use crate::foundation::lock;
use crate::foundation::names::{MONITOR, PUBLIC};
use crate::syntax::Role;

const ACL_HINT: &str = "A superuser is a user of the server whom ACL SETUSER allows everything.";

impl Editor {
    fn require_superuser(&self) -> Result<()> {
        ensure!(
            self.context.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied: only a superuser can manage roles"
        );
        Ok(())
    }

    /// A role to change and save. A user of the server has no definition until it needs one.
    pub(super) async fn role(&self, role: &Role) -> Result<Object> {
        self.require_superuser()?;
        let name = self.context.role_name(role).await?;
        match self.catalog().objects().role(&name) {
            Some(known) => Ok(Object::clone(known)),
            None => self.new_role(&name, name != MONITOR).await,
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
        self.require_superuser()?;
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
        self.configure_role(
            self.new_role(name, create.stmt_type == "ROLESTMT_USER")
                .await?,
            &create.options,
            true,
        )
        .await
    }

    pub(super) async fn alter_role(&mut self, change: &ast::AlterRoleStmt) -> Result<()> {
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
                ("canlogin", Node::Boolean(flag)) => role.can_login = *flag,
                ("bypassrls", Node::Boolean(flag)) => role.bypasses_row_security = *flag,
                (
                    "superuser" | "createdb" | "createrole" | "isreplication",
                    Node::Boolean(false),
                ) => {}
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
                ("addroleto", _) => memberships.extend(listed.map(|group| (group, own()))),
                ("rolemembers", _) => memberships.extend(listed.map(|member| (own(), member))),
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
        for (group, member) in memberships {
            self.set_membership(&group, &member, adds_members).await?;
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
        for group in &grant.granted_roles {
            for member in &grant.grantee_roles {
                self.set_membership(
                    &Role::Named(group.priv_name.clone()),
                    &Role::from(member),
                    grant.is_grant,
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn set_membership(&mut self, group: &Role, member: &Role, is_member: bool) -> Result<()> {
        let mut object = self.role(group).await?;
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
            _ = if is_member {
                role.members.insert(member)
            } else {
                role.members.remove(&member)
            };
        }
        self.save_object(object).await
    }

    pub(super) async fn drop_roles(&mut self, drop: &ast::DropRoleStmt) -> Result<()> {
        for role in &drop.roles {
            let found = self.role(&Role::from(role)).await;
            let Some(Object { oid, name, .. }) = self.skip_if(drop.missing_ok, found)? else {
                continue;
            };
            let users = self.context.users().await?;
            ensure!(
                users.iter().all(|user| user.name != name),
                OBJECT_IN_USE,
                "role \"{name}\" is a user of the server, which ACL DELUSER deletes"
            );
            ensure!(
                !self.has_dependents(&name),
                DEPENDENT_OBJECTS_STILL_EXIST,
                "role \"{name}\" cannot be dropped because some objects depend on it"
            );
            self.revoke_memberships(&name).await?;
            self.drop_all(vec![oid], false).await?;
        }
        Ok(())
    }

    /// Whether a role owns anything, has privileges or is named in a policy.
    pub(super) fn has_dependents(&self, name: &str) -> bool {
        let catalog = self.context.catalog();
        let naming = Property::Role(name.to_owned());
        let is_named = |object: &Object| {
            object.owner == name
                || object
                    .policy()
                    .is_some_and(|own| own.roles.iter().any(|role| role == name))
        };
        self.is_grantee(name)
            || catalog
                .tables_with(&naming)
                .any(|table| table.owner == name)
            || catalog
                .find(&naming)
                .filter_map(|oid| catalog.schema_by_oid(oid))
                .any(|schema| schema.owner == name)
            || catalog.objects_with(&naming).any(|object| is_named(object))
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
                self.save_object(object).await?;
            }
        }
        Ok(())
    }
}
