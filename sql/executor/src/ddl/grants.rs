//! `GRANT` and `REVOKE`.

use sql_planner::schema::{Grants, Privilege};
use sql_types::Result;

use super::Editor;
use crate::privileges::PUBLIC;
use crate::syntax::{Grant, Name, ObjectKind, Role};

impl Editor {
    pub(super) async fn grant(&mut self, grant: &Grant) -> Result<()> {
        let mut users = Vec::new();
        for role in &grant.roles {
            users.push(match role {
                // Deleting a server user leaves its privileges, which must remain revocable.
                Role::Named(name) if name == PUBLIC || (grant.revoke && self.is_grantee(name)) => name.clone(),
                role => self.context.role_name(role).await?,
            });
        }
        let kinds = [ObjectKind::Table, ObjectKind::View, ObjectKind::MaterializedView, ObjectKind::Sequence];
        for name in self.grant_targets(grant)? {
            if grant.kind == ObjectKind::Schema {
                let mut schema = self.owned_schema(&name)?;
                apply(grant, grant.kind, &users, &mut schema.grants)?;
                self.save_schema(schema).await?;
            } else {
                let (mut table, _) = self.owned(&name, if grant.kind == ObjectKind::Table { &kinds } else { &[ObjectKind::Sequence] })?;
                apply(grant, ObjectKind::of(&table), &users, &mut table.grants)?;
                self.save(table).await?;
            }
        }
        Ok(())
    }

    fn grant_targets(&self, grant: &Grant) -> Result<Vec<Name>> {
        if !grant.all_in_schema {
            return Ok(grant.names.clone());
        }
        grant.names.iter().try_for_each(|schema| self.context.require_schema(&schema.name, Privilege::Usage).map(drop))?;
        let of_kind = self.context.catalog().tables().filter(|table| table.sequence().is_some() == (grant.kind == ObjectKind::Sequence));
        let in_schemas = of_kind.filter(|table| grant.names.iter().any(|schema| schema.name == table.schema));
        Ok(in_schemas.map(|table| Name { schema: Some(table.schema.clone()), name: table.name.clone() }).collect())
    }

    fn is_grantee(&self, name: &str) -> bool {
        let catalog = self.context.catalog();
        catalog.tables().any(|table| table.grants.contains_key(name)) || catalog.schemas().any(|schema| schema.grants.contains_key(name))
    }
}

fn apply(grant: &Grant, kind: ObjectKind, users: &[String], grants: &mut Grants) -> Result<()> {
    use Privilege::{Create, Delete, Insert, References, Select, Trigger, Truncate, Update, Usage};
    let applicable: &[Privilege] = match kind {
        ObjectKind::Schema => &[Usage, Create],
        ObjectKind::Sequence => &[Usage, Select, Update],
        _ => &[Insert, Select, Update, Delete, Truncate, References, Trigger],
    };
    for privilege in grant.privileges.as_deref().unwrap_or(applicable) {
        ensure!(applicable.contains(privilege), INVALID_GRANT_OPERATION, "invalid privilege type {privilege:?} for {kind}");
        for user in users {
            let held = grants.entry(user.clone()).or_default();
            _ = if grant.revoke { held.remove(privilege) } else { held.insert(*privilege) };
        }
    }
    grants.retain(|_, held| !held.is_empty());
    Ok(())
}
