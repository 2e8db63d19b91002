//! `GRANT` and `REVOKE`.

use std::collections::BTreeSet;

use sql_planner::metadata::{Grants, Oid, Privilege};
use sql_planner::objects::Object;
use sql_syntax::ast;
use sql_types::{Error, Result};

use super::Editor;
use crate::catalog::Property;
use crate::foundation::names::PUBLIC;
use crate::syntax::{Grant, Name, ObjectKind, Role};

/// What `GRANT` or `REVOKE` does to the privileges on one object.
pub(super) struct Change<'a> {
    pub(super) privileges: &'a [Privilege],
    pub(super) users: &'a [String],
    pub(super) is_revoke: bool,
}

impl Change<'_> {
    pub(super) fn apply(&self, grants: &mut Grants) {
        for user in self.users {
            let held = grants.entry(user.clone()).or_default();
            if self.is_revoke {
                held.retain(|privilege| !self.privileges.contains(privilege));
            } else {
                held.extend(self.privileges);
            }
        }
        grants.retain(|_, held| !held.is_empty());
    }

    /// An owner needs no grants, so what it lacks is recorded instead.
    pub(super) fn apply_to_owner(&self, owner: &str, revoked: &mut BTreeSet<Privilege>) {
        if !self.users.iter().any(|user| user == owner) {
            return;
        }
        if self.is_revoke {
            revoked.extend(self.privileges);
        } else {
            revoked.retain(|privilege| !self.privileges.contains(privilege));
        }
    }
}

impl Editor {
    pub(super) async fn grant(&mut self, grant: &Grant) -> Result<()> {
        let users = self.grantees(&grant.roles, grant.revoke).await?;
        let kinds = [
            ObjectKind::Table,
            ObjectKind::View,
            ObjectKind::MaterializedView,
            ObjectKind::Sequence,
        ];
        for name in self.grant_targets(grant)? {
            if grant.kind == ObjectKind::Schema {
                let mut schema = self.owned_schema(&name)?;
                let change = Change {
                    privileges: privileges(grant, grant.kind)?,
                    users: &users,
                    is_revoke: grant.revoke,
                };
                change.apply(&mut schema.grants);
                self.save_schema(schema.clone()).await?;
                self.change_owner_privileges(schema.oid, &schema.owner, &change)
                    .await?;
            } else {
                let (mut table, _) = self.owned(
                    &name,
                    if grant.kind == ObjectKind::Table {
                        &kinds
                    } else {
                        &[ObjectKind::Sequence]
                    },
                )?;
                let change = Change {
                    privileges: privileges(grant, ObjectKind::of(&table))?,
                    users: &users,
                    is_revoke: grant.revoke,
                };
                change.apply(&mut table.grants);
                let oid = table.oid;
                let owner = table.owner.clone();
                self.save(table).await?;
                self.change_owner_privileges(oid, &owner, &change).await?;
            }
        }
        Ok(())
    }

    async fn change_owner_privileges(
        &mut self,
        oid: Oid,
        owner: &str,
        change: &Change<'_>,
    ) -> Result<()> {
        let mut revoked = self.catalog().objects().revoked_from_owner(oid).clone();
        change.apply_to_owner(owner, &mut revoked);
        self.set_revoked_from_owner(oid, revoked).await
    }

    /// For a relation or schema. Stores nothing unless it is a change.
    pub(super) async fn set_revoked_from_owner(
        &mut self,
        oid: Oid,
        revoked: BTreeSet<Privilege>,
    ) -> Result<()> {
        if *self.catalog().objects().revoked_from_owner(oid) == revoked {
            return Ok(());
        }
        let object = Object {
            revoked_from_owner: revoked,
            ..self.options_object(oid).await?
        };
        Box::pin(self.save_object(object)).await
    }

    pub(super) async fn grantees(&self, roles: &[Role], revoke: bool) -> Result<Vec<String>> {
        let mut users = Vec::new();
        for role in roles {
            users.push(match role {
                // Deleting a server user leaves its privileges, which must remain revocable.
                Role::Named(name) if name == PUBLIC || (revoke && self.is_grantee(name)) => {
                    name.clone()
                }
                role => self.context.role_name(role).await?,
            });
        }
        Ok(users)
    }

    /// Privileges on routines, types and the database.
    pub(super) async fn grant_on_objects(&mut self, grant: &ast::GrantStmt) -> Result<()> {
        let kind = grant.objtype.trim_start_matches("OBJECT_");
        let privileges = object_privileges(grant)?;
        let users = self
            .grantees(
                &grant.grantees.iter().map(Role::from).collect::<Vec<_>>(),
                !grant.is_grant,
            )
            .await?;
        let mut targets = Vec::new();
        for object in &grant.objects {
            if grant.targtype == "ACL_TARGET_ALL_IN_SCHEMA" {
                targets.extend(self.owned_routines_in(&Name::of(object)?.name, kind)?);
            } else {
                targets.push(self.owned_of_kind(kind, object).await?);
            }
        }
        for mut object in targets.into_iter().filter(|_| !privileges.is_empty()) {
            let change = Change {
                privileges: &privileges,
                users: &users,
                is_revoke: !grant.is_grant,
            };
            change.apply(&mut object.grants);
            change.apply_to_owner(&object.owner, &mut object.revoked_from_owner);
            self.save_object(object).await?;
        }
        Ok(())
    }

    fn grant_targets(&self, grant: &Grant) -> Result<Vec<Name>> {
        if !grant.all_in_schema {
            return Ok(grant.names.clone());
        }
        grant.names.iter().try_for_each(|schema| {
            self.context
                .require_schema(&schema.name, Privilege::Usage)
                .map(drop)
        })?;
        let members = grant.names.iter().flat_map(|schema| {
            self.context
                .catalog()
                .tables_with(&Property::Schema(schema.name.clone()))
        });
        let of_kind = members
            .filter(|table| table.sequence().is_some() == (grant.kind == ObjectKind::Sequence));
        Ok(of_kind
            .map(|table| Name {
                schema: Some(table.schema.clone()),
                name: table.name.clone(),
            })
            .collect())
    }

    pub(super) fn is_grantee(&self, name: &str) -> bool {
        let catalog = self.context.catalog();
        catalog.find(&Property::Role(name.to_owned())).any(|oid| {
            let of_object = catalog.objects().get(oid).map(|object| &object.grants);
            let grants = of_object
                .or(catalog.table(oid).map(|table| &table.grants))
                .or(catalog.schema_by_oid(oid).map(|own| &own.grants));
            grants.is_some_and(|grants| grants.contains_key(name))
        })
    }
}

/// The privileges to store. There are none for a type, which everyone may use.
pub(super) fn object_privileges(grant: &ast::GrantStmt) -> Result<Vec<Privilege>> {
    let kind = grant.objtype.trim_start_matches("OBJECT_").to_lowercase();
    let is_type = matches!(&*kind, "type" | "domain");
    let known: &[_] = match &*kind {
        "database" => &[
            ("create", Privilege::Create),
            ("connect", Privilege::Connect),
            ("temp", Privilege::Temporary),
            ("temporary", Privilege::Temporary),
        ],
        _ if is_type => &[("usage", Privilege::Usage)],
        _ => &[("execute", Privilege::Execute)],
    };
    let names = grant
        .privileges
        .iter()
        .map(|privilege| privilege.priv_name.as_str());
    if let Some(invalid) = names
        .clone()
        .find(|name| known.iter().all(|(own, _)| own != name))
    {
        bail!(
            INVALID_GRANT_OPERATION,
            "invalid privilege type {invalid} for {kind}"
        );
    } else if is_type
        && !grant.is_grant
        && grant
            .grantees
            .iter()
            .any(|role| matches!(Role::from(role), Role::Named(name) if name == PUBLIC))
    {
        return Err(Error::unsupported("revoking the use of a type from PUBLIC"));
    }
    let listed = known.iter().filter(|(own, _)| {
        !is_type && (grant.privileges.is_empty() || names.clone().any(|name| name == *own))
    });
    Ok(listed.map(|(_, privilege)| *privilege).collect())
}

/// The privileges that a statement names for a relation or schema.
pub(super) fn privileges(grant: &Grant, kind: ObjectKind) -> Result<&[Privilege]> {
    use Privilege::{Create, Delete, Insert, References, Select, Trigger, Truncate, Update, Usage};
    let applicable: &[Privilege] = match kind {
        ObjectKind::Schema => &[Usage, Create],
        ObjectKind::Sequence => &[Usage, Select, Update],
        _ => &[
            Insert, Select, Update, Delete, Truncate, References, Trigger,
        ],
    };
    let named = grant.privileges.as_deref().unwrap_or(applicable);
    for privilege in named {
        ensure!(
            applicable.contains(privilege),
            INVALID_GRANT_OPERATION,
            "invalid privilege type {privilege:?} for {kind}"
        );
    }
    Ok(named)
}

/// Gives an object to another role. What was granted to the old owner as such does not stay with
/// that role.
pub(super) fn transfer(owner: &mut String, grants: &mut Grants, new_owner: &str) {
    if owner != new_owner {
        grants.remove(owner);
        new_owner.clone_into(owner);
    }
}
