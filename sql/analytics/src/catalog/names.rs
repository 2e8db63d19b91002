//! Maps between the names and OIDs of roles, schemas, relations, types and routines.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Mutex, PoisonError};

use sql_executor::Context;
use sql_planner::Catalog as _;
use sql_planner::binder::{bind_type, find_collation};
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Definition, Object, Routine};
use sql_syntax::ast::{Names, Node, TypeName};
use sql_types::{
    ARRAY_OID_OFFSET, Datum, Error, Result, Type, parse_qualified_name, quote_ident, sqlstate,
};

use super::builtin::members;
use super::{INFORMATION_SCHEMA, PG_CATALOG, builtin, object, text_search};

/// Owns the built-in objects.
pub(super) const BOOTSTRAP_USER: &str = "default";
const BOOTSTRAP_USER_OID: Oid = 10;
pub(super) const SYSTEM_SCHEMAS: [(Oid, &str); 2] =
    [(11, PG_CATALOG), (13_000, INFORMATION_SCHEMA)];

/// The users whose OIDs have been handed out. The engine identifies users by name only.
static USERS: Mutex<BTreeMap<Oid, String>> = Mutex::new(BTreeMap::new());

/// Derives an OID from the name, so that it is the same after a restart.
pub(super) fn user_oid(name: &str) -> Oid {
    if name == BOOTSTRAP_USER {
        return BOOTSTRAP_USER_OID;
    }
    let mut users = USERS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut oid =
        (1 << 30) + (BuildHasherDefault::<DefaultHasher>::new().hash_one(name) % (1 << 29)) as Oid;
    while users.entry(oid).or_insert_with(|| name.into()) != name {
        oid += 1;
    }
    oid
}

pub(super) fn user_name(oid: Oid) -> Option<String> {
    if oid == BOOTSTRAP_USER_OID {
        Some(BOOTSTRAP_USER.into())
    } else {
        USERS
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&oid)
            .cloned()
    }
}

pub(super) fn parse_role(context: &Context, name: &str) -> Result<Oid> {
    let missing = || {
        Error::new(
            sqlstate::UNDEFINED_OBJECT,
            format!("role \"{name}\" does not exist"),
        )
    };
    context
        .role_exists(name)
        .then(|| user_oid(name))
        .ok_or_else(missing)
}

/// A role given by OID or by name.
pub(super) fn role_argument(context: &Context, argument: &Datum) -> Result<Option<String>> {
    let named = argument
        .as_str()
        .map(|name| parse_role(context, name))
        .transpose()?;
    Ok(named
        .or(argument.as_int().map(|oid| oid as Oid))
        .and_then(user_name))
}

pub(super) fn schema_oid(context: &Context, name: &str) -> Option<Oid> {
    let system = || {
        SYSTEM_SCHEMAS
            .into_iter()
            .find(|schema| schema.1 == name)
            .map(|(oid, _)| oid)
    };
    context
        .catalog()
        .schema(name)
        .map(|schema| schema.oid)
        .or_else(system)
}

pub(super) fn schema_name(context: &Context, oid: Oid) -> Option<&str> {
    let system = || {
        SYSTEM_SCHEMAS
            .into_iter()
            .find(|schema| schema.0 == oid)
            .map(|(_, name)| name)
    };
    context
        .catalog()
        .schema_by_oid(oid)
        .map(|schema| &*schema.name)
        .or_else(system)
}

/// The objects with a name in the schemas that are searched for it, in that order.
fn search<'a>(
    context: &'a Context,
    schema: Option<&str>,
    name: &'a str,
) -> impl Iterator<Item = &'a Object> + use<'a> {
    let in_schema = move |schema: String| {
        context
            .catalog()
            .objects()
            .named(name)
            .filter(move |object| object.schema == schema)
    };
    context
        .schemas(schema)
        .into_iter()
        .flatten()
        .flat_map(in_schema)
        .map(|object| &**object)
}

/// Looks up a relation, index or composite type.
fn class_oid(context: &Context, schema: Option<&str>, name: &str) -> Option<Oid> {
    let index = || {
        context
            .schemas(schema)
            .ok()?
            .iter()
            .find_map(|schema| context.catalog().index_named(schema, name))
            .map(|(_, index)| index.oid)
    };
    let composite = || {
        search(context, schema, name)
            .find(|object| object.composite().is_some())
            .map(|object| object.oid)
    };
    context
        .resolve(schema, name)
        .map(|table| table.oid)
        .or_else(index)
        .or_else(composite)
}

/// The schema and name of a relation, index, routine or type that is not built in.
pub(super) fn location(context: &Context, oid: Oid) -> Option<(&str, &str)> {
    let of_extension = || {
        if let Some(member) = members::by_oid(oid) {
            let extension = context.catalog().objects().extension(member.extension)?;
            return Some((&*extension.schema, member.name));
        }
        let ty = Type::from_oid(oid)?;
        let extension = context.catalog().objects().extension(ty.extension()?)?;
        match ty.element().unwrap_or(ty).catalog_name() {
            Cow::Borrowed(name) => Some((&*extension.schema, name)),
            Cow::Owned(_) => unreachable!("the name of an extension's type is a constant"),
        }
    };
    let found = object(context, oid);
    let index = || {
        context
            .catalog()
            .index(oid)
            .map(|(table, index)| (&*table.schema, &*index.name))
    };
    let relation = super::relation(context, oid).map(|table| (&*table.schema, &*table.name));
    relation
        .or(found.map(|object| (&*object.schema, &*object.name)))
        .or_else(of_extension)
        .or_else(index)
}

/// Whether the unqualified name of such an object refers to it.
pub(super) fn is_visible(context: &Context, oid: Oid) -> Option<bool> {
    let member = Type::from_oid(oid).map(|ty| ty.element().unwrap_or(ty).oid());
    let oid = member.unwrap_or(oid % ARRAY_OID_OFFSET);
    let (_, name) = location(context, oid)?;
    if let Some(function) = members::by_oid(oid) {
        return Some(find_routine(context, None, name, Some(&function.parameters)) == Some(oid));
    }
    let found = match object(context, oid).map(|object| &object.definition) {
        Some(Definition::Routine(routine)) => {
            find_routine(context, None, name, Some(&signature(routine)))
        }
        Some(Definition::SearchConfiguration(_)) => {
            return text_search::is_visible(context, oid, Type::RegConfig);
        }
        Some(Definition::Collation(_)) => {
            let found = find_collation(&Names(vec![name.to_owned()]), context);
            found.ok().flatten().map(|collation| collation.oid())
        }
        Some(Definition::Dictionary(_)) => {
            return text_search::is_visible(context, oid, Type::RegDictionary);
        }
        None if member.is_none() => class_oid(context, None, name),
        _ => parse_type(context, &quote_ident(name)).ok(),
    };
    Some(found == Some(oid))
}

pub(super) fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_ident(schema), quote_ident(name))
}

/// The name of such an object, which is qualified only if necessary. For an extension it is what
/// precedes the names of its members.
pub(super) fn format_object(context: &Context, oid: Oid) -> Option<String> {
    let (schema, name) = location(context, oid)?;
    Some(
        match object(context, oid).map(|object| &object.definition) {
            Some(Definition::Extension)
                if context
                    .search_path()
                    .iter()
                    .any(|searched| searched == schema) =>
            {
                String::new()
            }
            Some(Definition::Extension) => quote_ident(schema) + ".",
            _ if is_visible(context, oid)? => quote_ident(name),
            _ => qualified(schema, name),
        },
    )
}

pub(super) fn parse_class(context: &Context, text: &str) -> Result<Oid> {
    let parts = parse_qualified_name(text)?;
    if let [.., schema, _] = &parts[..] {
        context.check_schema_usage(schema)?;
    }
    let oid = match &parts[..] {
        [name] => class_oid(context, None, name),
        [schema, name] => class_oid(context, Some(schema), name),
        [database, schema, name] if *database == context.catalog().database().name => {
            class_oid(context, Some(schema), name)
        }
        _ => return Err(Error::unsupported("a cross-database reference")),
    };
    oid.ok_or_else(|| {
        Error::new(
            sqlstate::UNDEFINED_TABLE,
            format!("relation \"{}\" does not exist", parts.join(".")),
        )
    })
}

pub(super) fn parse_schema(context: &Context, text: &str) -> Result<Oid> {
    require_schema(context, &parse_qualified_name(text)?.join("."))
}

pub(super) fn require_schema(context: &Context, name: &str) -> Result<Oid> {
    schema_oid(context, name).ok_or_else(|| {
        Error::new(
            sqlstate::INVALID_SCHEMA_NAME,
            format!("schema \"{name}\" does not exist"),
        )
    })
}

pub(super) fn require_column(table: &Table, name: &str) -> Result<usize> {
    let missing = || {
        Error::new(
            sqlstate::UNDEFINED_COLUMN,
            format!(
                "column \"{name}\" of relation \"{}\" does not exist",
                table.name
            ),
        )
    };
    table.column(name).ok_or_else(missing)
}

pub(super) fn parse_type(context: &Context, text: &str) -> Result<Oid> {
    type_oid(
        context,
        &*sql_syntax::parse_type(text).map_err(without_position)?,
    )
}

fn type_oid(context: &Context, name: &TypeName) -> Result<Oid> {
    match name.names.name() {
        // Only the signatures of built-in functions have these.
        "cstring" => Ok(builtin::CSTRING),
        "internal" => Ok(builtin::INTERNAL),
        _ => bind_type(name, context)
            .map(|(ty, _)| ty.oid())
            .map_err(without_position),
    }
}

/// A position in a string constant would point at the wrong place in the statement.
fn without_position(mut error: Error) -> Error {
    error.position = None;
    error
}

fn signature(routine: &Routine) -> Vec<Oid> {
    routine.signature().into_iter().map(Type::oid).collect()
}

fn find_routine(
    context: &Context,
    schema: Option<&str>,
    name: &str,
    types: Option<&[Oid]>,
) -> Option<Oid> {
    let fits = |object: &&Object| {
        object
            .routine()
            .is_some_and(|routine| types.is_none_or(|types| signature(routine) == types))
    };
    let builtin =
        builtin::function(name, types).filter(|_| matches!(schema, None | Some(PG_CATALOG)));
    let in_schema = |schema: &str| {
        let declared = search(context, Some(schema), name).find(fits);
        declared.map(|object| object.oid).or_else(|| {
            let (member, _) = members::installed(context).find(|(member, extension)| {
                (member.name, &*extension.schema) == (name, schema)
                    && types.is_none_or(|types| member.parameters == types)
            })?;
            Some(member.oid)
        })
    };
    builtin.or_else(|| {
        let schemas = context.schemas(schema).ok()?;
        schemas.iter().find_map(|schema| in_schema(schema))
    })
}

/// Parses a `regproc`, or with `has_arguments` a `regprocedure`.
pub(super) fn parse_routine(context: &Context, text: &str, has_arguments: bool) -> Result<Oid> {
    let (name, types) = if has_arguments {
        parse_signature(context, text)?
    } else {
        (Names(parse_qualified_name(text)?), Vec::new())
    };
    let (schema, name) = name.split()?;
    let found = find_routine(context, schema, name, has_arguments.then_some(&types));
    found.ok_or_else(|| {
        Error::new(
            sqlstate::UNDEFINED_FUNCTION,
            format!("function \"{text}\" does not exist"),
        )
    })
}

fn parse_signature(context: &Context, text: &str) -> Result<(Names, Vec<Oid>)> {
    // The grammar has signatures only inside statements.
    if let Ok([(_, Node::DropStmt(statement))]) =
        sql_syntax::parse(&format!("DROP FUNCTION {text}")).as_deref()
        && let [Node::ObjectWithArgs(routine)] = &statement.objects[..]
        && !routine.args_unspecified
    {
        let names = routine.objargs.iter().filter_map(|ty| {
            if let Node::TypeName(name) = ty {
                Some(name)
            } else {
                None
            }
        });
        let types = names.map(|name| type_oid(context, name));
        return Ok((routine.objname.clone(), types.collect::<Result<_>>()?));
    }
    Err(Error::new(
        sqlstate::INVALID_TEXT_REPRESENTATION,
        format!("invalid function signature \"{text}\""),
    ))
}
