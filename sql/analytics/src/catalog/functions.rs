//! Functions that read the catalog. `sql_types` declares their signatures. Most return NULL for an unknown OID.

use std::sync::Arc;

use sql_executor::Context;
use sql_planner::schema::{Oid, Table, TableKind};
use sql_types::{Datum, Error, Result, quote_ident, sqlstate};

use super::server::TABLE_PRIVILEGES;
use super::{builtin, definitions, names, relation};

/// Evaluates a catalog function. No argument is NULL.
pub(crate) fn call(name: &str, args: &[Datum], context: &Context) -> Result<Datum> {
    Ok(match (name, args) {
        ("regclassin", [Datum::Text(text)]) => names::parse_class(context, text)?.into(),
        ("to_regclass", [Datum::Text(text)]) => match names::parse_class(context, text) {
            Err(error) if error.code == sqlstate::UNDEFINED_TABLE => Datum::Null,
            found => found?.into(),
        },
        ("regnamespacein", [Datum::Text(text)]) => names::parse_schema(context, text)?.into(),
        ("to_regnamespace", [Datum::Text(text)]) => names::parse_schema(context, text).ok().into(),
        ("regprocin", [Datum::Text(text)]) => builtin::parse_function(text)?,
        ("pg_get_expr", [Datum::Text(stored), table, pretty @ ..]) => {
            let table = relation_argument(context, table)?.cloned().unwrap_or_default();
            definitions::sql(context, &table, stored, pretty == [true.into()]).into()
        }
        ("pg_get_viewdef", [view, pretty @ ..]) => {
            relation_argument(context, view)?.and_then(|view| definitions::view(context, view, pretty == [true.into()])).into()
        }
        ("pg_get_serial_sequence", [table, Datum::Text(column)]) => serial_sequence(context, table, column)?.into(),
        ("has_table_privilege", [table, Datum::Text(privileges)]) => has_privilege(context, table, privileges)?.into(),
        (_, [Datum::Int(oid), options @ ..]) => describe(context, name, *oid as Oid, options)?,
        _ => return Err(unsupported(name)),
    })
}

fn unsupported(name: &str) -> Error {
    Error::unsupported(format_args!("function {name}"))
}

/// Evaluates a function whose first argument is an OID.
fn describe(context: &Context, name: &str, oid: Oid, options: &[Datum]) -> Result<Datum> {
    let pretty = options.last().and_then(Datum::as_bool).unwrap_or(false);
    let position = options.first().and_then(Datum::as_int).and_then(|number| (number as usize).checked_sub(1));
    Ok(match name {
        "regclassout" => names::format_class(context, oid).into(),
        "regnamespaceout" => names::schema_name(context, oid).map(quote_ident).into(),
        "regroleout" => names::user_name(oid).as_deref().map(quote_ident).into(),
        "regprocout" => builtin::field(builtin::PG_PROC, oid, "proname"),
        "pg_get_userbyid" => names::user_name(oid).unwrap_or_else(|| format!("unknown (OID={oid})")).into(),
        "pg_table_is_visible" => names::is_visible(context, oid).into(),
        "pg_type_is_visible" => builtin::is_visible(builtin::PG_TYPE, oid),
        "pg_function_is_visible" => builtin::is_visible(builtin::PG_PROC, oid),
        "pg_collation_is_visible" => builtin::is_visible(builtin::PG_COLLATION, oid),
        "pg_get_indexdef" => index_definition(context, oid, position, pretty).into(),
        "pg_get_constraintdef" => constraint_definition(context, oid, pretty).into(),
        "obj_description" => comment(context, oid).into(),
        "col_description" => relation(context, oid).and_then(|table| table.columns.get(position?)?.comment.as_deref()).into(),
        "pg_relation_is_publishable" => relation(context, oid).map(|table| matches!(table.kind, TableKind::Table)).into(),
        "pg_table_size" => relation(context, oid).and_then(|table| Some(table.statistics.as_ref()?.bytes as i64)).into(),
        // These describe objects that cannot be created, so every OID is unknown.
        "pg_get_triggerdef" | "pg_get_ruledef" | "pg_get_partkeydef" | "pg_get_statisticsobjdef_columns" | "shobj_description" => {
            Datum::Null
        }
        _ => return Err(unsupported(name)),
    })
}

/// A relation given by OID or by name.
fn relation_argument<'a>(context: &'a Context, argument: &Datum) -> Result<Option<&'a Arc<Table>>> {
    let named = argument.as_str().map(|name| names::parse_class(context, name)).transpose()?;
    Ok(named.or(argument.as_int().map(|oid| oid as Oid)).and_then(|oid| relation(context, oid)))
}

fn index_definition(context: &Context, oid: Oid, key: Option<usize>, pretty: bool) -> Option<String> {
    let (table, index) = context.catalog().index(oid)?;
    Some(match key {
        None => definitions::index(context, table, index, pretty),
        Some(key) => index.keys.get(key).map(|key| definitions::key_value(context, table, key, pretty)).unwrap_or_default(),
    })
}

fn constraint_definition(context: &Context, oid: Oid, pretty: bool) -> Option<String> {
    context.catalog().tables().find_map(|table| {
        let constraint = table.constraints.iter().find(|constraint| constraint.oid == oid)?;
        definitions::constraint(context, table, constraint, pretty)
    })
}

fn comment(context: &Context, oid: Oid) -> Option<&str> {
    let catalog = context.catalog();
    let comment = catalog.table(oid).map(|table| &table.comment).or_else(|| catalog.index(oid).map(|(_, index)| &index.comment));
    comment.or_else(|| catalog.schemas().find(|schema| schema.oid == oid).map(|schema| &schema.comment))?.as_deref()
}

fn serial_sequence(context: &Context, table: &Datum, column: &str) -> Result<Option<String>> {
    let Some(table) = relation_argument(context, table)? else { return Ok(None) };
    let missing = || Error::new(sqlstate::UNDEFINED_COLUMN, format!("column \"{column}\" of relation \"{}\" does not exist", table.name));
    let owner = Some((table.oid, table.column(column).ok_or_else(missing)?));
    let sequence = context.catalog().tables().find(|table| table.sequence().is_some_and(|sequence| sequence.owned_by == owner));
    Ok(sequence.map(|sequence| names::qualified(&sequence.schema, &sequence.name)))
}

/// Whether the session's user holds any privilege of a comma-separated list.
fn has_privilege(context: &Context, table: &Datum, privileges: &str) -> Result<Option<bool>> {
    let Some(table) = relation_argument(context, table)? else { return Ok(None) };
    let mut holds_any = false;
    for name in privileges.split(',').map(str::trim) {
        let known = TABLE_PRIVILEGES.iter().find(|privilege| format!("{privilege:?}").eq_ignore_ascii_case(name));
        let privilege =
            known.ok_or_else(|| Error::new(sqlstate::INVALID_PARAMETER_VALUE, format!("unrecognized privilege type: \"{name}\"")))?;
        holds_any |= context.has_privilege(context.user(), table, *privilege);
    }
    Ok(Some(holds_any))
}
