//! Catalogs of databases, schemas, roles, extensions and settings.

use sql_executor::internal::{Context, Row};

use sql_planner::metadata::Oid;
use sql_planner::metadata::Privilege::{Create, Usage};
use sql_types::internal::{Datum, EXTENSIONS, Result};

use super::names::{BOOTSTRAP_USER, SYSTEM_SCHEMAS, schema_oid, user_oid};
use super::privileges::{AccessList, database_access_list};
use super::{Declaration, PG_CATALOG, Selection, Source};

pub(super) const PG_DATABASE: Oid = 1262;
pub(super) const PG_EXTENSION: Oid = 3079;
pub(super) const PG_NAMESPACE: Oid = 2615;

/// Clients expect PL/pgSQL to be an extension that is always installed.
pub(super) const PLPGSQL_EXTENSION: Oid = 13_601;
const PLPGSQL: (&str, &str) = ("plpgsql", "1.0");

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_DATABASE,
        name: "pg_database",
        columns: "oid oid, datname name, datdba oid, encoding int4=6, datlocprovider char=c, \
            datistemplate bool=f, datallowconn bool=t,
            datconnlimit int4=-1, dattablespace oid=1663, datcollate text=C, datctype text=C, \
            daticulocale text=null,
            datcollversion text=null, datacl _text, datfrozenxid int8=0, datminmxid int8=0",
        source: Source::Engine(|selection| Box::pin(databases(selection.context))),
    },
    Declaration {
        oid: PG_NAMESPACE,
        name: "pg_namespace",
        columns: "oid oid, nspname name, nspowner oid, nspacl _text",
        source: Source::Selected(namespaces),
    },
    Declaration {
        oid: 12_000,
        name: "pg_roles",
        columns: "rolname name, rolsuper bool, rolinherit bool, rolcreaterole bool=f, rolcreatedb \
            bool, rolcanlogin bool,
            rolreplication bool=f, rolconnlimit int4=-1, rolpassword text=********, rolvaliduntil \
            timestamptz=null,
            rolbypassrls bool, rolconfig _text=null, oid oid",
        source: Source::Engine(|selection| Box::pin(roles(selection.context))),
    },
    Declaration {
        oid: 1261,
        name: "pg_auth_members",
        columns: "roleid oid, member oid, grantor oid=10, admin_option bool=f",
        source: Source::Catalog(|context| {
            let roles = context
                .catalog()
                .objects()
                .roles()
                .filter_map(|object| Some((user_oid(&object.name), object.role()?)));
            roles
                .flat_map(|(oid, role)| {
                    role.members
                        .iter()
                        .map(move |member| row![oid, user_oid(member)])
                })
                .collect()
        }),
    },
    Declaration {
        oid: PG_EXTENSION,
        name: "pg_extension",
        columns: "oid oid, extname name, extowner oid, extnamespace oid, extrelocatable bool, \
            extversion text, extconfig _oid=null,
                  extcondition _text=null",
        source: Source::Catalog(extensions),
    },
    Declaration {
        oid: 12_003,
        name: "pg_available_extensions",
        columns: "name name, default_version text, installed_version text, comment text=null",
        source: Source::Catalog(|context| {
            let is_installed =
                |name| name == PLPGSQL.0 || context.catalog().objects().extension(name).is_some();
            EXTENSIONS
                .into_iter()
                .chain([PLPGSQL])
                .map(|(name, version)| row![name, version, is_installed(name).then_some(version)])
                .collect()
        }),
    },
    Declaration {
        oid: 826,
        name: "pg_default_acl",
        columns: "oid oid, defaclrole oid, defaclnamespace oid, defaclobjtype char, defaclacl \
            _text",
        source: Source::PerObject(|_, object| super::privileges::default_grants(object)),
    },
    Declaration {
        oid: 12_001,
        name: "pg_user",
        columns: "usename name, usesysid oid, usecreatedb bool, usesuper bool, userepl bool=f, \
            usebypassrls bool=f,
            passwd text=********, valuntil timestamptz=null, useconfig _text=null",
        source: Source::Engine(|selection| Box::pin(users(selection.context))),
    },
    Declaration {
        oid: 12_002,
        name: "pg_settings",
        columns: "name text, setting text",
        source: Source::Catalog(|context| {
            context
                .settings()
                .into_iter()
                .map(|(name, value)| row![name, value])
                .collect()
        }),
    },
];

async fn databases(context: &Context) -> Result<Vec<Row>> {
    let own = context.catalog().objects().database();
    let rows = context.databases().await?.into_iter().map(|database| {
        let own = own.filter(|_| database.oid == context.catalog().database().oid);
        row![
            database.oid,
            database.name,
            user_oid(&database.owner),
            own.map(|own| database_access_list(&database.owner, own))
        ]
    });
    Ok(rows.collect())
}

/// The server's users, and the roles that this database defines.
async fn roles(context: &Context) -> Result<Vec<Row>> {
    let users = context.users().await?;
    let defined = context
        .catalog()
        .objects()
        .roles()
        .map(|object| &*object.name)
        .chain(["pg_monitor"]);
    let defined: std::collections::BTreeSet<_> = defined
        .filter(|name| users.iter().all(|user| user.name != *name))
        .collect();
    let all = users
        .iter()
        .map(|user| (&*user.name, Some(user.is_superuser)))
        .chain(defined.into_iter().map(|name| (name, None)));
    let rows = all.map(|(name, user)| {
        let role = context
            .catalog()
            .objects()
            .role(name)
            .and_then(|object| object.role());
        let is_superuser = user == Some(true);
        let [inherits, can_login, bypasses] = role.map_or([true, false, false], |role| {
            [role.inherits, role.can_login, role.bypasses_row_security]
        });
        row![
            name,
            is_superuser,
            inherits,
            is_superuser,
            can_login || user.is_some(),
            bypasses || is_superuser,
            user_oid(name)
        ]
    });
    Ok(rows.collect())
}

fn extensions(context: &Context) -> Vec<Row> {
    let installed = EXTENSIONS.into_iter().filter_map(|(name, version)| {
        let extension = context.catalog().objects().extension(name)?;
        Some(row![
            extension.oid,
            name,
            user_oid(&extension.owner),
            schema_oid(context, &extension.schema),
            true,
            version
        ])
    });
    [row![
        PLPGSQL_EXTENSION,
        PLPGSQL.0,
        user_oid(BOOTSTRAP_USER),
        schema_oid(context, PG_CATALOG),
        false,
        PLPGSQL.1
    ]]
    .into_iter()
    .chain(installed)
    .collect()
}

async fn users(context: &Context) -> Result<Vec<Row>> {
    Ok(context
        .users()
        .await?
        .iter()
        .map(|user| {
            row![
                &*user.name,
                user_oid(&user.name),
                user.is_superuser,
                user.is_superuser
            ]
        })
        .collect())
}

fn namespaces(selection: &Selection) -> Vec<Row> {
    let mut rows = SYSTEM_SCHEMAS
        .map(|(oid, name)| row![oid, name, user_oid(BOOTSTRAP_USER), Datum::Null])
        .to_vec();
    for schema in selection.schemas() {
        let privileges =
            AccessList::new(selection.context, schema.oid, &schema.owner, &schema.grants);
        rows.push(row![
            schema.oid,
            &*schema.name,
            user_oid(&schema.owner),
            privileges.to_value(&[Usage, Create])
        ]);
    }
    rows
}
