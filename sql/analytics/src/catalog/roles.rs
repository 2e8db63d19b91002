//! Catalogs of roles, their memberships and their settings.

use std::collections::{BTreeMap, BTreeSet};

use sql_executor::{Context, Defaults, LoginLimits, PREDEFINED_ROLES, Row};
use sql_planner::acl::{Entry, PUBLIC};
use sql_planner::metadata::Oid;
use sql_types::{Datum, Result};

use super::dependencies::{PG_AUTHID, address};
use super::names::{BOOTSTRAP_USER, user_oid};
use super::relations::PG_CLASS;
use super::server::PG_NAMESPACE;
use super::{Declaration, Source, optional_array, ordinal};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_000,
        name: "pg_roles",
        columns: "rolname name, rolsuper bool, rolinherit bool, rolcreaterole bool, rolcreatedb \
                  bool, rolcanlogin bool, rolreplication bool=f, rolconnlimit int4, rolpassword \
                  text=********, rolvaliduntil timestamptz, rolbypassrls bool, rolconfig \
                  _text, oid oid",
        source: Source::Engine(|selection| Box::pin(roles(selection.context))),
    },
    // Unlike other catalogs, this and `pg_shadow` start without `SELECT` for `PUBLIC`.
    Declaration {
        oid: PG_AUTHID,
        name: "pg_authid",
        columns: "oid oid, rolname name, rolsuper bool, rolinherit bool, rolcreaterole bool, \
                  rolcreatedb bool, rolcanlogin bool, rolreplication bool=f, rolbypassrls bool, \
                  rolconnlimit int4, rolpassword text, rolvaliduntil timestamptz",
        source: Source::Engine(|selection| Box::pin(credentials(selection.context))),
    },
    Declaration {
        oid: 12_005,
        name: "pg_shadow",
        columns: "usename name, usesysid oid, usecreatedb bool, usesuper bool, userepl bool=f, \
                  usebypassrls bool, passwd text, valuntil timestamptz, useconfig _text",
        source: Source::Engine(|selection| Box::pin(users(selection.context, true))),
    },
    Declaration {
        oid: 12_001,
        name: "pg_user",
        columns: "usename name, usesysid oid, usecreatedb bool, usesuper bool, userepl bool=f, \
                  usebypassrls bool, passwd text, valuntil timestamptz, useconfig _text",
        source: Source::Engine(|selection| Box::pin(users(selection.context, false))),
    },
    Declaration {
        oid: 12_410,
        name: "pg_group",
        columns: "groname name, grosysid oid, grolist _oid",
        source: Source::View(
            "SELECT rolname, oid, ARRAY(SELECT member FROM pg_auth_members WHERE roleid = \
             pg_roles.oid) FROM pg_roles WHERE NOT rolcanlogin",
        ),
    },
    Declaration {
        oid: 1261,
        name: "pg_auth_members",
        columns: "roleid oid, member oid, grantor oid=10, admin_option bool",
        source: Source::Catalog(memberships),
    },
    Declaration {
        oid: 2964,
        name: "pg_db_role_setting",
        columns: "setdatabase oid, setrole oid, setconfig _text",
        source: Source::Engine(|selection| Box::pin(settings(selection.context))),
    },
    Declaration {
        oid: 1214,
        name: "pg_shdepend",
        columns: "dbid oid, classid oid, objid oid, objsubid int4, refclassid oid=1260, refobjid \
                  oid, deptype char",
        source: Source::Catalog(dependencies),
    },
];

/// A user of the server, or a role that this database defines.
struct Attributes {
    name: String,
    is_user: bool,
    is_superuser: bool,
    inherits: bool,
    creates_roles: bool,
    creates_databases: bool,
    can_login: bool,
    bypasses_row_security: bool,
    limits: LoginLimits,
}

impl Attributes {
    /// The columns from `rolname` to `rolcanlogin`.
    fn row(&self) -> Row {
        row![
            &*self.name,
            self.is_superuser,
            self.inherits,
            self.creates_roles,
            self.creates_databases,
            self.can_login
        ]
    }

    fn connection_limit(&self) -> i64 {
        self.limits.connections.map_or(-1, i64::from)
    }

    fn valid_until(&self) -> Option<Datum> {
        self.limits.valid_until.map(Datum::Timestamp)
    }

    async fn verifier(&self, context: &Context) -> Result<Option<String>> {
        if self.is_user {
            context.password_verifier(&self.name).await
        } else {
            Ok(None)
        }
    }

    /// Its settings for every database.
    fn settings(&self, all: &[Defaults]) -> Datum {
        all.iter()
            .find(|own| own.database == 0 && own.role == self.name && !own.settings.is_empty())
            .map(assignments)
            .into()
    }
}

fn assignments(defaults: &Defaults) -> Datum {
    optional_array(
        defaults
            .settings
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    )
}

async fn all_roles(context: &Context, defaults: &[Defaults]) -> Result<Vec<Attributes>> {
    let users: BTreeMap<_, _> = context
        .users()
        .await?
        .into_iter()
        .map(|user| (user.name, user.is_superuser))
        .collect();
    let defined = context
        .catalog()
        .objects()
        .roles()
        .map(|object| &*object.name);
    let names: BTreeSet<_> = defined
        .chain(PREDEFINED_ROLES)
        .chain(users.keys().map(String::as_str))
        .collect();
    let describe = |name: &str| {
        let role = context.role_definition(name);
        let stored = defaults
            .iter()
            .find(|own| own.database == 0 && own.role == name);
        let is_user = users.contains_key(name);
        let is_superuser = users.get(name) == Some(&true);
        let limits = stored.map(|own| own.limits).unwrap_or_default();
        Attributes {
            name: name.to_owned(),
            is_user,
            limits,
            is_superuser,
            inherits: role.is_none_or(|role| role.inherits),
            creates_roles: is_superuser || role.is_some_and(|role| role.creates_roles),
            creates_databases: is_superuser || role.is_some_and(|role| role.creates_databases),
            can_login: !limits.is_locked && (is_user || role.is_some_and(|role| role.can_login)),
            bypasses_row_security: is_superuser
                || role.is_some_and(|role| role.bypasses_row_security),
        }
    };
    Ok(names.into_iter().map(describe).collect())
}

async fn roles(context: &Context) -> Result<Vec<Row>> {
    let defaults = context.stored_defaults().await?;
    let describe = |role: Attributes| {
        [
            role.row(),
            row![
                role.connection_limit(),
                role.valid_until(),
                role.bypasses_row_security,
                role.settings(&defaults),
                user_oid(&role.name)
            ],
        ]
        .concat()
    };
    Ok(all_roles(context, &defaults)
        .await?
        .into_iter()
        .map(describe)
        .collect())
}

async fn credentials(context: &Context) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for role in all_roles(context, &context.stored_defaults().await?).await? {
        let verifier = role.verifier(context).await?;
        rows.push(
            [
                row![user_oid(&role.name)],
                role.row(),
                row![
                    role.bypasses_row_security,
                    role.connection_limit(),
                    verifier,
                    role.valid_until()
                ],
            ]
            .concat(),
        );
    }
    Ok(rows)
}

async fn users(context: &Context, shows_verifiers: bool) -> Result<Vec<Row>> {
    let defaults = context.stored_defaults().await?;
    let mut rows = Vec::new();
    for role in all_roles(context, &defaults)
        .await?
        .into_iter()
        .filter(|role| role.can_login)
    {
        let password = if shows_verifiers {
            role.verifier(context).await?
        } else {
            Some("********".to_owned())
        };
        rows.push(row![
            &*role.name,
            user_oid(&role.name),
            role.creates_databases,
            role.is_superuser,
            role.bypasses_row_security,
            password,
            role.valid_until(),
            role.settings(&defaults)
        ]);
    }
    Ok(rows)
}

fn memberships(context: &Context) -> Vec<Row> {
    let monitor = "pg_monitor";
    let included = PREDEFINED_ROLES
        .into_iter()
        .filter(|name| *name != monitor && context.is_member(monitor, name));
    let mut rows: Vec<_> = included
        .map(|name| row![user_oid(name), user_oid(monitor), false])
        .collect();
    for object in context.catalog().objects().roles() {
        let Some(role) = object.role() else { continue };
        rows.extend(role.members.iter().map(|member| {
            row![
                user_oid(&object.name),
                user_oid(member),
                role.admins.contains(member)
            ]
        }));
    }
    rows
}

async fn settings(context: &Context) -> Result<Vec<Row>> {
    let describe = |own: Defaults| {
        let role = if own.role.is_empty() {
            0
        } else {
            user_oid(&own.role)
        };
        row![own.database, role, assignments(&own)]
    };
    Ok(context
        .stored_defaults()
        .await?
        .into_iter()
        .filter(|own| !own.settings.is_empty())
        .map(describe)
        .collect())
}

/// What in this database a role owns (`o`), has privileges on (`a`), or is restricted by (`r`).
fn dependencies(context: &Context) -> Vec<Row> {
    let catalog = context.catalog();
    let schemas = catalog.schemas().map(|schema| (PG_NAMESPACE, schema.oid));
    let tables = catalog.tables().map(|table| (PG_CLASS, table.oid));
    let objects = catalog
        .objects()
        .all()
        .filter_map(|object| address(object))
        .map(|(class, oid, _)| (class, oid));
    let mut rows = Vec::new();
    for (class, oid) in schemas.chain(tables).chain(objects) {
        let Some(list) = catalog.access_list(oid) else {
            continue;
        };
        let mut uses: BTreeSet<(&str, i64, &str)> = BTreeSet::from([(&*list.owner, 0, "o")]);
        for entry @ Entry { column, .. } in list.entries() {
            uses.extend(
                entry
                    .roles()
                    .filter(|role| **role != list.owner)
                    .map(|role| (role.as_str(), column.map_or(0, ordinal), "a")),
            );
        }
        let policy = catalog
            .objects()
            .get(oid)
            .and_then(|object| object.policy());
        uses.extend(
            policy
                .iter()
                .flat_map(|policy| &policy.roles)
                .map(|role| (role.as_str(), 0, "r")),
        );
        let database: Oid = catalog.database().oid;
        for (role, part, kind) in uses
            .into_iter()
            .filter(|(role, ..)| !["", PUBLIC, BOOTSTRAP_USER].contains(role))
        {
            rows.push(row![database, class, oid, part, user_oid(role), kind]);
        }
    }
    rows
}
