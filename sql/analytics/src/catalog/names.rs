//! Maps between the names and OIDs of users, schemas and relations.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Mutex, PoisonError};

use sql_executor::Context;
use sql_planner::schema::Oid;
use sql_types::{Error, Result, parse_qualified_name, quote_ident, sqlstate};

use super::{INFORMATION_SCHEMA, PG_CATALOG};

/// Owns the built-in objects.
pub(super) const BOOTSTRAP_USER: &str = "default";
const BOOTSTRAP_USER_OID: Oid = 10;
pub(super) const SYSTEM_SCHEMAS: [(Oid, &str); 2] = [(11, PG_CATALOG), (13_000, INFORMATION_SCHEMA)];

/// The users whose OIDs have been handed out. The engine identifies users by name only.
static USERS: Mutex<BTreeMap<Oid, String>> = Mutex::new(BTreeMap::new());

/// Derives an OID from the name, so that it is the same after a restart.
pub(super) fn user_oid(name: &str) -> Oid {
    if name == BOOTSTRAP_USER {
        return BOOTSTRAP_USER_OID;
    }
    let mut users = USERS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut oid = (1 << 30) + (BuildHasherDefault::<DefaultHasher>::new().hash_one(name) % (1 << 29)) as Oid;
    while users.entry(oid).or_insert_with(|| name.into()) != name {
        oid += 1;
    }
    oid
}

pub(super) fn user_name(oid: Oid) -> Option<String> {
    if oid == BOOTSTRAP_USER_OID {
        Some(BOOTSTRAP_USER.into())
    } else {
        USERS.lock().unwrap_or_else(PoisonError::into_inner).get(&oid).cloned()
    }
}

fn schemas(context: &Context) -> impl Iterator<Item = (Oid, &str)> {
    context.catalog().schemas().map(|schema| (schema.oid, &*schema.name)).chain(SYSTEM_SCHEMAS)
}

pub(super) fn schema_oid(context: &Context, name: &str) -> Option<Oid> {
    schemas(context).find(|schema| schema.1 == name).map(|(oid, _)| oid)
}

pub(super) fn schema_name(context: &Context, oid: Oid) -> Option<&str> {
    schemas(context).find(|schema| schema.0 == oid).map(|(_, name)| name)
}

/// Looks up a relation or an index.
fn class_oid(context: &Context, schema: Option<&str>, name: &str) -> Option<Oid> {
    let index_in = |schema: &str| context.catalog().index_named(schema, name).map(|(_, index)| index.oid);
    let index = || schema.map_or_else(|| context.search_path().iter().find_map(|schema| index_in(schema)), index_in);
    context.resolve(schema, name).map(|table| table.oid).or_else(index)
}

/// The schema and name of a relation or an index.
fn class_name(context: &Context, oid: Oid) -> Option<(&str, &str)> {
    let index = || context.catalog().index(oid).map(|(table, index)| (&*table.schema, &*index.name));
    super::relation(context, oid).map(|table| (&*table.schema, &*table.name)).or_else(index)
}

/// Whether the unqualified name of a relation or index refers to it.
pub(super) fn is_visible(context: &Context, oid: Oid) -> Option<bool> {
    Some(class_oid(context, None, class_name(context, oid)?.1) == Some(oid))
}

pub(super) fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_ident(schema), quote_ident(name))
}

/// The text form of a `regclass`, which is qualified only if necessary.
pub(super) fn format_class(context: &Context, oid: Oid) -> Option<String> {
    let (schema, name) = class_name(context, oid)?;
    Some(if is_visible(context, oid)? { quote_ident(name) } else { qualified(schema, name) })
}

pub(super) fn parse_class(context: &Context, text: &str) -> Result<Oid> {
    let parts = parse_qualified_name(text)?;
    if let [.., schema, _] = &parts[..] {
        context.check_schema_usage(schema)?;
    }
    let oid = match &parts[..] {
        [name] => class_oid(context, None, name),
        [schema, name] => class_oid(context, Some(schema), name),
        [database, schema, name] if *database == context.catalog().database().name => class_oid(context, Some(schema), name),
        _ => return Err(Error::unsupported("a cross-database reference")),
    };
    oid.ok_or_else(|| Error::new(sqlstate::UNDEFINED_TABLE, format!("relation \"{}\" does not exist", parts.join("."))))
}

pub(super) fn parse_schema(context: &Context, text: &str) -> Result<Oid> {
    let name = parse_qualified_name(text)?.join(".");
    schema_oid(context, &name).ok_or_else(|| Error::new(sqlstate::INVALID_SCHEMA_NAME, format!("schema \"{name}\" does not exist")))
}
