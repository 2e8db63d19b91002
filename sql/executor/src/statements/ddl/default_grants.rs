//! `ALTER DEFAULT PRIVILEGES`, and the grants with which objects are created.

use sql_planner::acl::{AccessList, PUBLIC, privileges_of_kind};
use sql_planner::metadata::{Grants, Oid, Privilege};
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::Result;

use super::{Editor, grants};
use crate::syntax::{Role, text};

/// What applies without any `ALTER DEFAULT PRIVILEGES`. Those for a schema are added to the others.
fn initial(kind: char, schema: Option<Oid>) -> Grants {
    let is_public = matches!(kind, 'f' | 'T') && schema.is_none();
    let privileges = privileges_of_kind(kind).iter().copied().collect();
    Grants::from_iter(is_public.then(|| (PUBLIC.to_owned(), privileges)))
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

    /// The privileges on a new relation (`r`), sequence (`S`), routine (`f`), type (`T`) or schema
    /// (`n`).
    pub(super) fn default_access_list(&self, owner: &str, kind: char, schema: &str) -> AccessList {
        let mut list = match self.stored_defaults(owner, kind, None) {
            Some(defaults) => AccessList::of_object(defaults),
            None => AccessList::new(owner, privileges_of_kind(kind), &initial(kind, None), None),
        };
        let schema = self.context.catalog().schema(schema);
        if let Some(added) =
            schema.and_then(|schema| self.stored_defaults(owner, kind, Some(schema.oid)))
        {
            for entry in AccessList::of_object(added).entries() {
                list.grant(entry.clone());
            }
        }
        list
    }

    /// Gives a new relation its privileges.
    pub(super) async fn apply_default_grants(&mut self, oid: Oid, kind: char) -> Result<()> {
        let table = self.table(oid)?;
        let defaults = self.default_access_list(&table.owner, kind, &table.schema);
        self.change_access_list(oid, |list| *list = defaults).await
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
        let grantees = self.grantees(action).await?;
        let kind = match action.objtype.trim_start_matches("OBJECT_") {
            "TABLE" => 'r',
            "SEQUENCE" => 'S',
            "FUNCTION" => 'f',
            "SCHEMA" if schema.is_none() => 'n',
            "TYPE" => 'T',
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
        let requested = grants::requested(action, privileges_of_kind(kind), None)?;
        let mut list = AccessList::of_object(&object);
        grants::apply(action, &mut list, None, &grantees, &requested)?;
        list.store_in(&mut object);
        // The owner starts with every privilege. The defaults for a schema only add to that.
        if schema.is_none() {
            object.grants.remove(owner);
        }
        let oid = object.oid;
        let is_initial = object.grants == initial(kind, schema)
            && object.revoked_from_owner.is_empty()
            && object.detailed_grants.is_empty();
        self.save_object(object).await?;
        if is_initial {
            self.drop_all(vec![oid], false).await
        } else {
            Ok(())
        }
    }
}
