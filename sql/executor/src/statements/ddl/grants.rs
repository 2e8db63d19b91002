//! `GRANT` and `REVOKE`.

use sql_planner::acl::{AccessList, COLUMN_PRIVILEGES, Entry, PUBLIC};
use sql_planner::metadata::{Oid, Privilege, Schema, Table};
use sql_planner::objects::{Builtin, Object};
use sql_syntax::ast::{self, DropBehavior, Node};
use sql_types::{Error, Result, Type, sqlstate};

use super::objects::noun;
use super::{Editor, column_position};
use crate::catalog::Property;
use crate::catalog::stored::type_reference;
use crate::syntax::{Name, ObjectKind, Role, text};

/// The most privileges on one object. Each role, column and kind of privilege counts.
const ENTRIES_MAX: usize = 20_000;

/// A privilege on a column, or with `None` on the whole object.
pub(super) type Requested = (Privilege, Option<usize>);

fn is_undefined(error: &Error) -> bool {
    // The pseudo-types of support functions are refused as unsupported.
    matches!(
        error.code,
        sqlstate::UNDEFINED_FUNCTION | sqlstate::UNDEFINED_OBJECT | sqlstate::FEATURE_NOT_SUPPORTED
    )
}

impl Editor {
    pub(super) async fn grant(&mut self, statement: &ast::GrantStmt) -> Result<()> {
        self.check_grantor(statement.grantor.as_ref()).await?;
        let grantees = self.grantees(statement).await?;
        let mut targets = Vec::new();
        for object in &statement.objects {
            let (declared, builtins) = match self.targets_of(statement, object).await {
                Err(error) if is_undefined(&error) && self.skip_absent_member(object) => continue,
                found => found?,
            };
            targets.extend(declared);
            for builtin in builtins {
                Box::pin(self.grant_on_builtin(statement, builtin, &grantees)).await?;
            }
        }
        for oid in targets {
            let catalog = self.catalog();
            let mut list = self.access_list(oid)?;
            let table = catalog.table(oid).map(|table| &**table);
            let mut requested = requested(statement, list.all, table)?;
            let grantor =
                self.choose_grantor(&self.describe(oid), &list, &mut requested, statement)?;
            apply(statement, &mut list, grantor, &grantees, &requested)?;
            self.save_access_list(oid, list).await?;
        }
        Ok(())
    }

    /// The declared and the built-in objects that one of the items after `ON` stands for.
    async fn targets_of(
        &mut self,
        statement: &ast::GrantStmt,
        object: &Node,
    ) -> Result<(Vec<Oid>, Vec<Builtin>)> {
        let members = self.extension_functions_in(statement, object)?;
        Ok(match self.builtin_targets(statement, object)? {
            Some(builtins) => (Vec::new(), [builtins, members].concat()),
            None => (self.grant_targets(statement, object).await?, members),
        })
    }

    /// `GRANTED BY` exists only for the standard's sake.
    async fn check_grantor(&self, grantor: Option<&ast::RoleSpec>) -> Result<()> {
        let Some(grantor) = grantor else {
            return Ok(());
        };
        let name = self.context.existing_role(&Role::from(grantor)).await?;
        ensure!(
            name == self.context.user(),
            FEATURE_NOT_SUPPORTED,
            "grantor must be current user"
        );
        Ok(())
    }

    pub(super) async fn grantees(&self, statement: &ast::GrantStmt) -> Result<Vec<String>> {
        self.role_names(
            statement.grantees.iter().map(Role::from).collect(),
            !statement.is_grant,
        )
        .await
    }

    /// The roles may include `PUBLIC`.
    pub(super) async fn role_names(
        &self,
        roles: Vec<Role>,
        is_revoke: bool,
    ) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for role in roles {
            names.push(match role {
                // Deleting a server user leaves its privileges, which must remain revocable.
                Role::Named(name)
                    if name == PUBLIC || (is_revoke && self.has_dependents(&name)) =>
                {
                    name
                }
                role => self.context.role_name(&role).await?,
            });
        }
        Ok(names)
    }

    /// The schemas, relations or other objects that one item after `ON` stands for.
    async fn grant_targets(
        &mut self,
        statement: &ast::GrantStmt,
        object: &Node,
    ) -> Result<Vec<Oid>> {
        let kind = statement.objtype.trim_start_matches("OBJECT_");
        let catalog = self.catalog();
        if statement.targtype == "ACL_TARGET_ALL_IN_SCHEMA" {
            let schema = text(object)?;
            self.context.require_schema(&schema, Privilege::Usage)?;
            let in_schema = Property::Schema(schema);
            if matches!(kind, "TABLE" | "SEQUENCE") {
                let of_kind = catalog
                    .tables_with(&in_schema)
                    .filter(|table| table.sequence().is_some() == (kind == "SEQUENCE"));
                return Ok(of_kind.map(|table| table.oid).collect());
            }
            let is_of_kind = |object: &Object| {
                object.routine().is_some()
                    && (kind == "ROUTINE" || (noun(object) == "procedure") == (kind == "PROCEDURE"))
            };
            return Ok(catalog
                .objects_with(&in_schema)
                .filter(|object| is_of_kind(object))
                .map(|object| object.oid)
                .collect());
        }
        let oid = match kind {
            "SCHEMA" => {
                let name = text(object)?;
                let schema = catalog.schema(&name);
                schema
                    .ok_or_else(|| error!(INVALID_SCHEMA_NAME, "schema \"{name}\" does not exist"))?
                    .oid
            }
            "TABLE" | "SEQUENCE" => {
                let name = Name::of(object)?;
                let table = self.context.require_relation(&name)?;
                ensure!(
                    kind == "TABLE" || table.sequence().is_some(),
                    WRONG_OBJECT_TYPE,
                    "\"{name}\" is not a sequence"
                );
                table.oid
            }
            "DATABASE" => {
                ensure!(
                    text(object)? == catalog.database().name,
                    FEATURE_NOT_SUPPORTED,
                    "changing a database other than the current one is not supported"
                );
                self.saved_database_object().await?
            }
            "FUNCTION" | "PROCEDURE" | "ROUTINE" | "TYPE" | "DOMAIN" => {
                self.find_of_kind(kind, object)?.oid
            }
            _ => {
                return Err(Error::unsupported(format_args!(
                    "a privilege on a {}",
                    kind.to_lowercase()
                )));
            }
        };
        Ok(vec![oid])
    }

    /// The role in whose name the user acts, or `None` for the owner. Removes the privileges that
    /// it may not grant.
    pub(super) fn choose_grantor(
        &self,
        object: &str,
        list: &AccessList,
        requested: &mut Vec<Requested>,
        statement: &ast::GrantStmt,
    ) -> Result<Option<String>> {
        let context = &self.context;
        if context.acts_as(&list.owner) {
            return Ok(None);
        }
        let held: Vec<_> = list
            .entries()
            .iter()
            .filter(|entry| context.inherits(context.user(), &entry.grantee))
            .collect();
        let is_relevant = |entry: &&Entry| {
            entry.column.is_none() || requested.iter().any(|(_, column)| *column == entry.column)
        };
        ensure!(
            held.iter().any(is_relevant),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for {object}"
        );

        let option_count = |role: &&str| {
            requested
                .iter()
                .filter(|(privilege, column)| list.may_grant(role, *privilege, *column))
                .count()
        };
        // The user comes last, and so wins a tie.
        let candidates = held
            .iter()
            .map(|entry| entry.grantee.as_str())
            .chain([context.user()]);
        let grantor = candidates
            .max_by_key(option_count)
            .unwrap_or(context.user());

        let requested_count = requested.len();
        // Revoking on a table also reaches the columns on which the grantor has an option.
        let has_granted = |privilege| {
            !statement.is_grant
                && list.entries().iter().any(|entry| {
                    entry.privilege == privilege && entry.grantor.as_deref() == Some(grantor)
                })
        };
        requested.retain(|(privilege, column)| {
            list.may_grant(grantor, *privilege, *column) || has_granted(*privilege)
        });
        let is_partial = requested.len() < requested_count && !statement.privileges.is_empty();
        if requested.is_empty() || is_partial {
            let amount = if requested.is_empty() {
                "no"
            } else {
                "not all"
            };
            let warning = if statement.is_grant {
                Error::new(
                    "01007",
                    format!("{amount} privileges were granted for {object}"),
                )
            } else {
                Error::new(
                    "01006",
                    format!("{amount} privileges could be revoked for {object}"),
                )
            };
            context.session().notify("WARNING", warning);
        }
        Ok(Some(grantor.to_owned()))
    }

    pub(super) fn access_list(&self, oid: Oid) -> Result<AccessList> {
        self.catalog()
            .access_list(oid)
            .ok_or_else(|| Error::internal(format_args!("object {oid} is missing")))
    }

    pub(super) async fn change_access_list(
        &mut self,
        oid: Oid,
        change: impl FnOnce(&mut AccessList),
    ) -> Result<()> {
        let mut list = self.access_list(oid)?;
        change(&mut list);
        if list == self.access_list(oid)? {
            return Ok(());
        }
        self.save_access_list(oid, list).await
    }

    /// Stores the owner and the privileges of a schema, relation or other object.
    pub(super) async fn save_access_list(&mut self, oid: Oid, list: AccessList) -> Result<()> {
        check_size(&list)?;
        let catalog = self.catalog();
        if let Some(object) = catalog.objects().get(oid) {
            let mut object = Object::clone(object);
            list.store_in(&mut object);
            return Box::pin(self.save_object(object)).await;
        }
        let owner = list.owner.clone();
        let parts = list.into_parts();
        let grants = parts.grants;
        match catalog.schema_by_oid(oid) {
            Some(schema) => {
                self.save_schema(Schema {
                    owner,
                    grants,
                    ..schema.clone()
                })
                .await?
            }
            None => {
                Box::pin(self.save(Table {
                    owner,
                    grants,
                    ..self.table(oid)?
                }))
                .await?
            }
        }
        let is_unchanged = match catalog.objects().holder(oid) {
            Some(old) => {
                old.revoked_from_owner == parts.revoked_from_owner
                    && old.detailed_grants == parts.detailed_grants
            }
            None => parts.revoked_from_owner.is_empty() && parts.detailed_grants.is_empty(),
        };
        if is_unchanged {
            return Ok(());
        }
        let holder = Object {
            revoked_from_owner: parts.revoked_from_owner,
            detailed_grants: parts.detailed_grants,
            ..self.options_object(oid).await?
        };
        Box::pin(self.save_object(holder)).await
    }

    /// A definition needs `USAGE` on the types that it gains.
    pub(super) fn require_type_usage(&self, old: &[Type], new: &[Type]) -> Result<()> {
        let gained = new
            .iter()
            .filter(|ty| old.iter().all(|known| known.oid() != ty.oid()));
        for &ty in gained {
            let oid = type_reference(ty).unwrap_or(ty.oid());
            let is_allowed =
                self.context.is_superuser() || self.context.may_use_type(self.context.user(), oid);
            ensure!(
                is_allowed,
                INSUFFICIENT_PRIVILEGE,
                "permission denied for {}",
                self.describe(oid)
            );
        }
        Ok(())
    }
}

pub(super) fn check_size(list: &AccessList) -> Result<()> {
    ensure!(
        list.entries().len() <= ENTRIES_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "an object can have at most {ENTRIES_MAX} privileges"
    );
    Ok(())
}

/// The privileges that a statement names, for an object that has `all`.
pub(super) fn requested(
    statement: &ast::GrantStmt,
    all: &[Privilege],
    table: Option<&Table>,
) -> Result<Vec<Requested>> {
    if statement.privileges.is_empty() {
        return Ok(all.iter().map(|privilege| (*privilege, None)).collect());
    }
    let mut found = Vec::new();
    for ast::AccessPriv {
        priv_name: name,
        cols,
    } in &statement.privileges
    {
        let (applicable, columns) = match table {
            _ if cols.is_empty() => (all, vec![None]),
            Some(table) if ObjectKind::of(table) != ObjectKind::Sequence => {
                let positions = cols
                    .iter()
                    .map(|name| column_position(table, name).map(Some));
                (COLUMN_PRIVILEGES, positions.collect::<Result<_>>()?)
            }
            _ => bail!(
                INVALID_GRANT_OPERATION,
                "column privileges are only valid for tables and views"
            ),
        };
        // `ALL (columns)` has no name.
        let privileges = if name.is_empty() {
            applicable
        } else {
            &[parse_privilege(name)?][..]
        };
        for privilege in privileges {
            ensure!(
                applicable.contains(privilege),
                INVALID_GRANT_OPERATION,
                "invalid privilege type {} for this kind of object",
                name.to_uppercase()
            );
            found.extend(columns.iter().map(|column| (*privilege, *column)));
        }
    }
    Ok(found)
}

fn parse_privilege(name: &str) -> Result<Privilege> {
    Ok(match name {
        "select" => Privilege::Select,
        "insert" => Privilege::Insert,
        "update" => Privilege::Update,
        "delete" => Privilege::Delete,
        "truncate" => Privilege::Truncate,
        "references" => Privilege::References,
        "trigger" => Privilege::Trigger,
        "usage" => Privilege::Usage,
        "create" => Privilege::Create,
        "connect" => Privilege::Connect,
        "execute" => Privilege::Execute,
        "set" => Privilege::Set,
        "alter system" => Privilege::AlterSystem,
        "temp" | "temporary" => Privilege::Temporary,
        _ => bail!(SYNTAX_ERROR, "unrecognized privilege type \"{name}\""),
    })
}

/// Grants or revokes in the name of `grantor`, or else of the owner.
pub(super) fn apply(
    statement: &ast::GrantStmt,
    list: &mut AccessList,
    grantor: Option<String>,
    grantees: &[String],
    requested: &[Requested],
) -> Result<()> {
    for grantee in grantees {
        for &(privilege, column) in requested {
            let entry = Entry {
                grantee: grantee.clone(),
                grantor: grantor.clone(),
                column,
                privilege,
                is_grantable: statement.grant_option,
            };
            if !statement.is_grant {
                list.revoke(&entry);
                continue;
            }
            if entry.is_grantable {
                check_option(list, &entry)?;
            }
            list.grant(entry);
        }
    }
    if list.remove_abandoned() && statement.behavior != DropBehavior::Cascade {
        let error = error!(DEPENDENT_OBJECTS_STILL_EXIST, "dependent privileges exist");
        return Err(error.with_hint("Use CASCADE to revoke them too."));
    }
    Ok(())
}

fn check_option(list: &AccessList, new: &Entry) -> Result<()> {
    ensure!(
        new.grantee != PUBLIC,
        INVALID_GRANT_OPERATION,
        "grant options can only be granted to roles"
    );
    let Some(grantor) = &new.grantor else {
        return Ok(());
    };
    let mut without_grantee = list.clone();
    without_grantee.retain(|entry| entry.grantee != new.grantee);
    without_grantee.remove_abandoned();
    ensure!(
        without_grantee.may_grant(grantor, new.privilege, new.column),
        INVALID_GRANT_OPERATION,
        "grant options cannot be granted back to your own grantor"
    );
    Ok(())
}
