//! Keeps a new user from getting the privileges and objects of a deleted one with the same name,
//! its *predecessor*.
//!
//! The catalog names roles, and `ACL DELUSER` can neither fail nor change it. The server instead
//! gives the name a new generation, and the role's record has the one that the catalog means.
//! Before the name is used again, everything under it passes to a new role that cannot log in.
//! Nothing is lost, and the views and functions of the deleted user keep their privileges.

use sql_planner::objects::{Definition, Role};
use sql_types::Result;

use super::Editor;

use crate::foundation::layout;
use crate::foundation::names::retired_role_name;

impl Editor {
    /// Makes a name stand for its present user, unless it does already.
    pub(super) async fn retire_predecessor(&mut self, name: &str) -> Result<()> {
        if !self.context.has_predecessor(name) {
            return Ok(());
        }
        // Created first, so that its generation is not newer than the one for which the name is
        // cleared.
        let successor = self.new_role(name, true).await?;
        self.clear_name(name).await?;
        self.save_object(successor).await
    }

    /// Removes a name from the catalog, together with its role.
    pub(super) async fn clear_name(&mut self, name: &str) -> Result<()> {
        // Sessions that do this at the same time must not lock the tables in turn.
        self.lock_name(layout::name_key("pg_", name)).await?;
        let catalog = self.catalog();
        let owns_database = catalog.database_owner() == name;
        if owns_database {
            // A database that was created for the present user is younger than every deleted one.
            if self
                .context
                .session()
                .instance
                .has_present_owner(catalog.database())
                .await?
            {
                return Ok(());
            }
            let database = self.database_object().await?;
            self.save_object(database).await?;
        }
        let role = catalog.objects().role(name);
        if owns_database || self.has_dependents(name) {
            let retired_role = self
                .create_retired_role(name, role.and_then(|object| object.role()))
                .await?;
            self.rename_everywhere(name, &retired_role).await?;
            self.notice(format!(
                "the objects and privileges of the deleted user \"{name}\" now belong to role \
                 \"{retired_role}\""
            ));
        } else {
            self.revoke_memberships(name).await?;
        }
        self.drop_all(Vec::from_iter(role.map(|role| role.oid)), false)
            .await
    }

    async fn create_retired_role(
        &mut self,
        name: &str,
        predecessor: Option<&Role>,
    ) -> Result<String> {
        let mut number = 1;
        while self.context.role_exists(&retired_role_name(name, number)) {
            number += 1;
        }
        let retired_role = retired_role_name(name, number);
        let mut object = self.new_role(&retired_role, false).await?;
        if let Some(predecessor) = predecessor {
            object.definition = Definition::Role(Role {
                can_login: false,
                generation: 0,
                ..predecessor.clone()
            });
        }
        self.save_object(object).await.map(|()| retired_role)
    }
}
