//! Catalogs of databases, schemas, users and settings.

use sql_executor::{Context, Row};
use sql_planner::schema::Privilege::{self, Create, Delete, Insert, References, Select, Trigger, Truncate, Update, Usage};
use sql_planner::schema::{Grants, Oid};
use sql_types::{Datum, Result};

use super::names::{BOOTSTRAP_USER, SYSTEM_SCHEMAS, user_oid};
use super::{Declaration, Source, array};

pub(super) const PG_NAMESPACE: Oid = 2615;
pub(super) const TABLE_PRIVILEGES: &[Privilege] = &[Insert, Select, Update, Delete, Truncate, References, Trigger];
pub(super) const SEQUENCE_PRIVILEGES: &[Privilege] = &[Select, Update, Usage];

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 1262,
        name: "pg_database",
        columns: "oid oid, datname name, datdba oid, encoding int4=6, datlocprovider char=c, datistemplate bool=f, datallowconn bool=t,
            datconnlimit int4=-1, dattablespace oid=1663, datcollate text=C, datctype text=C, daticulocale text=null,
            datcollversion text=null, datacl _text=null",
        source: Source::Engine(|context| Box::pin(databases(context))),
    },
    Declaration {
        oid: PG_NAMESPACE,
        name: "pg_namespace",
        columns: "oid oid, nspname name, nspowner oid, nspacl _text",
        source: Source::Catalog(namespaces),
    },
    Declaration {
        oid: 12_000,
        name: "pg_roles",
        columns: "rolname name, rolsuper bool, rolinherit bool=t, rolcreaterole bool=f, rolcreatedb bool, rolcanlogin bool=t,
            rolreplication bool=f, rolconnlimit int4=-1, rolpassword text=********, rolvaliduntil timestamptz=null,
            rolbypassrls bool=f, rolconfig _text=null, oid oid",
        source: Source::Engine(|context| Box::pin(roles(context))),
    },
    Declaration {
        oid: 12_001,
        name: "pg_user",
        columns: "usename name, usesysid oid, usecreatedb bool, usesuper bool, userepl bool=f, usebypassrls bool=f,
            passwd text=********, valuntil timestamptz=null, useconfig _text=null",
        source: Source::Engine(|context| Box::pin(users(context))),
    },
    Declaration {
        oid: 12_002,
        name: "pg_settings",
        columns: "name text, setting text",
        source: Source::Catalog(|context| context.settings().into_iter().map(|(name, value)| row![name, value]).collect()),
    },
];

async fn databases(context: &Context) -> Result<Vec<Row>> {
    Ok(context.databases().await?.into_iter().map(|database| row![database.oid, database.name, user_oid(&database.owner)]).collect())
}

async fn roles(context: &Context) -> Result<Vec<Row>> {
    Ok(context.users().await?.iter().map(|user| row![&*user.name, user.is_superuser, user.is_superuser, user_oid(&user.name)]).collect())
}

async fn users(context: &Context) -> Result<Vec<Row>> {
    Ok(context.users().await?.iter().map(|user| row![&*user.name, user_oid(&user.name), user.is_superuser, user.is_superuser]).collect())
}

fn namespaces(context: &Context) -> Vec<Row> {
    let mut rows = SYSTEM_SCHEMAS.map(|(oid, name)| row![oid, name, user_oid(BOOTSTRAP_USER), Datum::Null]).to_vec();
    for schema in context.catalog().schemas() {
        rows.push(row![schema.oid, &*schema.name, user_oid(&schema.owner), access_list(&schema.owner, &schema.grants, &[Usage, Create])]);
    }
    rows
}

/// Items of the form `grantee=privileges/grantor`, starting with the owner's. An object without grants has no list.
pub(super) fn access_list(owner: &str, grants: &Grants, all: &[Privilege]) -> Option<Datum> {
    let item = |user: &str, letters: String| format!("{}={letters}/{owner}", if user == "public" { "" } else { user });
    let granted = grants.iter().filter(|(user, privileges)| *user != owner && !privileges.is_empty());
    let items = granted.map(|(user, privileges)| item(user, privileges.iter().map(letter).collect()));
    (!grants.is_empty()).then(|| array([item(owner, all.iter().map(letter).collect())].into_iter().chain(items)))
}

fn letter(privilege: &Privilege) -> char {
    match privilege {
        Insert => 'a',
        Select => 'r',
        Update => 'w',
        Delete => 'd',
        Truncate => 'D',
        References => 'x',
        Trigger => 't',
        Usage => 'U',
        Create => 'C',
    }
}
