//! Changes to everything that names a role: new owners, `REASSIGN OWNED`, `DROP OWNED` and
//! renaming.

use std::collections::BTreeSet;

use sql_planner::metadata::Oid;
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, DropBehavior};
use sql_types::Result;

use super::Editor;
use crate::catalog::Property;
use crate::syntax::Role;

impl Editor {
    /// The new owner takes the place of the old one in the privileges too.
    pub(super) async fn set_owner(&mut self, oid: Oid, owner: &str) -> Result<()> {
        let mut list = self.access_list(oid)?;
        list.replace_role(&list.owner.clone(), owner);
        self.save_access_list(oid, list).await
    }

    /// The schemas, relations and other objects that name a role in any way.
    fn naming_role(&self, name: &str) -> BTreeSet<Oid> {
        let catalog = self.context.catalog();
        // Options hold a part of the privileges on their relation or schema.
        let subject = |oid| {
            let options = catalog
                .objects()
                .get(oid)
                .filter(|object| object.options().is_some());
            options.and_then(|object| object.relation).unwrap_or(oid)
        };
        catalog
            .find(&Property::Role(name.to_owned()))
            .map(subject)
            .collect()
    }

    /// Whether a role owns anything, has or has granted privileges, or is named in a policy.
    pub(super) fn has_dependents(&self, name: &str) -> bool {
        let objects = self.context.catalog().objects();
        self.naming_role(name).into_iter().any(|oid| {
            objects
                .get(oid)
                .is_none_or(|object| object.role().is_none())
        })
    }

    pub(super) async fn rename_everywhere(&mut self, old: &str, new: &str) -> Result<()> {
        for oid in self.naming_role(old) {
            self.change_access_list(oid, |list| list.replace_role(old, new))
                .await?;
            let Some(mut object) = self
                .catalog()
                .objects()
                .get(oid)
                .map(|object| Object::clone(object))
            else {
                continue;
            };
            match &mut object.definition {
                Definition::Policy(policy) => {
                    for role in policy.roles.iter_mut().filter(|role| *role == old) {
                        new.clone_into(role);
                    }
                }
                Definition::Role(role) => {
                    for names in [&mut role.members, &mut role.admins] {
                        if names.remove(old) {
                            names.insert(new.to_owned());
                        }
                    }
                }
                _ => continue,
            }
            self.save_object(object).await?;
        }
        Ok(())
    }

    /// The names of roles whose privileges the user has. They may be those of deleted users.
    async fn controlled_roles(&self, roles: &[ast::RoleSpec]) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for role in roles.iter().map(Role::from) {
            let name = match role {
                Role::Named(name)
                    if name != sql_planner::acl::PUBLIC && self.has_dependents(&name) =>
                {
                    name
                }
                role => self.context.role_name(&role).await?,
            };
            ensure!(
                self.context.acts_as(&name),
                INSUFFICIENT_PRIVILEGE,
                "permission denied for the objects of role \"{name}\""
            );
            names.push(name);
        }
        Ok(names)
    }

    pub(super) async fn reassign_owned(
        &mut self,
        statement: &ast::ReassignOwnedStmt,
    ) -> Result<()> {
        let new = self
            .context
            .new_owner(&Role::from(&statement.newrole))
            .await?;
        for old in self.controlled_roles(&statement.roles).await? {
            if self.catalog().database_owner() == old {
                self.give_database_to(&new).await?;
            }
            for oid in self.naming_role(&old) {
                let is_default = self.catalog().objects().get(oid).is_some_and(|object| {
                    matches!(object.definition, Definition::DefaultGrants(..))
                });
                if !is_default && self.access_list(oid)?.owner == old {
                    self.set_owner(oid, &new).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn drop_owned(&mut self, statement: &ast::DropOwnedStmt) -> Result<()> {
        let mut to_drop = Vec::new();
        let mut schemas = Vec::new();
        for name in self.controlled_roles(&statement.roles).await? {
            for oid in self.naming_role(&name) {
                let catalog = self.catalog();
                let object = catalog.objects().get(oid);
                if let Some(object) = object.filter(|object| object.policy().is_some()) {
                    to_drop.extend(self.remove_from_policy(object, &name).await?);
                } else if self.access_list(oid)?.owner != name {
                    self.change_access_list(oid, |list| {
                        list.retain(|entry| entry.grantee != name);
                        list.remove_abandoned();
                    })
                    .await?;
                } else if let Some(schema) = catalog.schema_by_oid(oid) {
                    schemas.push(schema.clone());
                } else if object
                    .is_none_or(|object| !matches!(object.definition, Definition::Database))
                {
                    to_drop.push(oid);
                }
            }
        }
        to_drop.sort_unstable();
        to_drop.dedup();
        let cascade = statement.behavior == DropBehavior::Cascade;
        self.drop_all(to_drop, cascade).await?;
        for schema in schemas {
            self.remove_schema(&schema, cascade).await?;
        }
        Ok(())
    }

    /// Returns the policy's OID instead if it names no other role, and so must be dropped.
    async fn remove_from_policy(&mut self, policy: &Object, name: &str) -> Result<Option<Oid>> {
        let mut object = policy.clone();
        if let Definition::Policy(policy) = &mut object.definition {
            policy.roles.retain(|role| role != name);
            if policy.roles.is_empty() {
                return Ok(Some(object.oid));
            }
        }
        self.save_object(object).await.map(|()| None)
    }
}
