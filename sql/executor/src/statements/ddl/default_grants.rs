//! `ALTER DEFAULT PRIVILEGES`, and the grants with which objects are created.

use std::collections::BTreeSet;

use sql_planner::metadata::{Grants, Oid, Privilege};
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::Result;

use super::Editor;
use super::grants::{Change, object_privileges, privileges};
use crate::foundation::names::PUBLIC;
use crate::syntax::{self, Role, text};

/// What applies without any `ALTER DEFAULT PRIVILEGES`. Those for a schema are added to the others.
fn initial(kind: char, schema: Option<Oid>) -> Grants {
    Grants::from_iter(
        (kind == 'f' && schema.is_none()).then(|| (PUBLIC.to_owned(), [Privilege::Execute].into())),
    )
}

impl Editor {
    fn stored_defaults(&self, owner: &str, kind: char, schema: Option<Oid>) -> Option<&Object> {
        let mut all = self
            .context
            .catalog()
            .objects()
            .named("")
            .map(|object| &**object);
        all.find(|object| {
            object.owner == owner
                && matches!(
                    object.definition,
                    Definition::DefaultGrants(own, within) if (own, within) == (kind, schema)
                )
        })
    }

    /// The grants of a new relation (`r`), sequence (`S`), routine (`f`) or schema (`n`).
    pub(super) fn default_grants(&self, owner: &str, kind: char, schema: &str) -> Grants {
        let mut grants = self
            .stored_defaults(owner, kind, None)
            .map_or_else(|| initial(kind, None), |object| object.grants.clone());
        let added = self
            .context
            .catalog()
            .schema(schema)
            .and_then(|schema| self.stored_defaults(owner, kind, Some(schema.oid)));
        for (role, privileges) in added.iter().flat_map(|object| &object.grants) {
            grants.entry(role.clone()).or_default().extend(privileges);
        }
        grants
    }

    /// The privileges that the owner of a new object starts without.
    pub(super) fn default_revocations(&self, owner: &str, kind: char) -> BTreeSet<Privilege> {
        self.stored_defaults(owner, kind, None)
            .map(|object| object.revoked_from_owner.clone())
            .unwrap_or_default()
    }

    pub(super) fn default_grants_in(&self, schema: Oid) -> Vec<Oid> {
        let all = self.context.catalog().objects().named("");
        all.filter(|object| {
            matches!(
                object.definition,
                Definition::DefaultGrants(_, within) if within == Some(schema)
            )
        })
        .map(|object| object.oid)
        .collect()
    }

    pub(super) async fn alter_default_grants(
        &mut self,
        statement: &ast::AlterDefaultPrivilegesStmt,
    ) -> Result<()> {
        let mut owners = Vec::new();
        let mut schemas = Vec::new();
        for item in statement
            .options
            .iter()
            .flat_map(|option| option.arg.items())
        {
            match item {
                Node::RoleSpec(role) => {
                    owners.push(self.context.new_owner(&Role::from(&**role)).await?)
                }
                name => schemas.push(Some(
                    self.context
                        .require_schema(&text(name)?, Privilege::Usage)?
                        .oid,
                )),
            }
        }
        owners.extend(owners.is_empty().then(|| self.context.user().to_owned()));
        schemas.extend(schemas.is_empty().then_some(None));
        for owner in &owners {
            for schema in &schemas {
                self.change_defaults(owner, *schema, &statement.action)
                    .await?;
            }
        }
        Ok(())
    }

    async fn change_defaults(
        &mut self,
        owner: &str,
        schema: Option<Oid>,
        action: &ast::GrantStmt,
    ) -> Result<()> {
        let users = self
            .grantees(
                &Vec::from_iter(action.grantees.iter().map(Role::from)),
                !action.is_grant,
            )
            .await?;
        let kind = match action.objtype.trim_start_matches("OBJECT_") {
            "TABLE" => 'r',
            "SEQUENCE" => 'S',
            "FUNCTION" => 'f',
            "SCHEMA" if schema.is_none() => 'n',
            "TYPE" => return object_privileges(action).map(drop),
            _ => bail!(
                INVALID_GRANT_OPERATION,
                "default privileges cannot be set for this kind of object here"
            ),
        };
        let mut object = match self.stored_defaults(owner, kind, schema) {
            Some(known) => known.clone(),
            None => {
                let new = self
                    .new_object("", "", None, Definition::DefaultGrants(kind, schema))
                    .await?;
                Object {
                    owner: owner.to_owned(),
                    grants: initial(kind, schema),
                    ..new
                }
            }
        };
        let named = if kind == 'f' {
            object_privileges(action)?
        } else {
            let grant = syntax::grant(action)?;
            privileges(&grant, grant.kind)?.to_vec()
        };
        let change = Change {
            privileges: &named,
            users: &users,
            is_revoke: !action.is_grant,
        };
        change.apply(&mut object.grants);
        // The defaults for a schema only add to the others.
        if schema.is_none() {
            change.apply_to_owner(owner, &mut object.revoked_from_owner);
            object.grants.remove(owner);
        }
        let oid = object.oid;
        let is_initial =
            object.grants == initial(kind, schema) && object.revoked_from_owner.is_empty();
        self.save_object(object).await?;
        if is_initial {
            self.drop_all(vec![oid], false).await
        } else {
            Ok(())
        }
    }
}
