//! Shows the privileges on built-in objects and parameters. An object whose privileges are the
//! initial ones has no access list.

use sql_executor::{Context, Row};
use sql_planner::acl::AccessList;
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Builtin, BuiltinKind, SYSTEM_OWNER};
use sql_types::{Datum, Type};

use super::builtin::{self, PG_PROC, PG_TABLESPACE, PG_TYPE};
use super::names::{BOOTSTRAP_USER, schema_oid};
use super::relations::PG_CLASS;
use super::server::PG_NAMESPACE;
use super::{Declaration, Source, array, privileges};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 6243,
        name: "pg_parameter_acl",
        columns: "oid oid, parname text, paracl _text",
        source: Source::PerObject(|context, object| {
            let builtin = object.builtin()?;
            if builtin.kind != BuiltinKind::Parameter {
                return None;
            }
            Some(row![object.oid, &*builtin.name, of(context, builtin)?])
        }),
    },
    Declaration {
        oid: 3394,
        name: "pg_init_privs",
        columns: "objoid oid, classoid oid, objsubid int4=0, privtype char=i, initprivs _text",
        source: Source::Catalog(initial_privileges),
    },
];

/// The value of an object's `acl` column.
pub(super) fn of(context: &Context, builtin: &Builtin) -> Option<Datum> {
    let list = AccessList::of_object(context.catalog().objects().builtin(builtin)?);
    let is_changed = !list.is_initial(builtin.public_privileges());
    is_changed.then(|| to_value(builtin, list))
}

/// The list of an object that has a record, with the owner that the catalogs show.
pub(super) fn shown_list(context: &Context, builtin: &Builtin) -> Option<AccessList> {
    let mut list = AccessList::of_object(context.catalog().objects().builtin(builtin)?);
    list.replace_role(SYSTEM_OWNER, BOOTSTRAP_USER);
    Some(list)
}

fn to_value(builtin: &Builtin, mut list: AccessList) -> Datum {
    list.replace_role(SYSTEM_OWNER, BOOTSTRAP_USER);
    array(privileges::items(
        &list,
        None,
        is_public_by_default(builtin),
    ))
}

/// Whether `acldefault` gives `PUBLIC` a privilege on this kind of object.
fn is_public_by_default(builtin: &Builtin) -> bool {
    matches!(
        builtin.kind,
        BuiltinKind::Function { .. } | BuiltinKind::Type(_) | BuiltinKind::Language
    )
}

/// `pg_dump` writes the difference between an object's list and the one here, or else that of
/// `acldefault`. Only relations and schemas start with another list than that.
fn initial_privileges(context: &Context) -> Vec<Row> {
    let mut rows = Vec::new();
    for (_, builtin) in context.catalog().objects().builtins() {
        let (oid, class) = match builtin.kind {
            BuiltinKind::Relation(oid) => (oid, PG_CLASS),
            BuiltinKind::Schema => match schema_oid(context, &builtin.name) {
                Some(oid) => (oid, PG_NAMESPACE),
                None => continue,
            },
            _ => continue,
        };
        if of(context, builtin).is_some() {
            let initial = to_value(builtin, AccessList::initial(builtin));
            rows.push(row![oid, class, initial]);
        }
    }
    rows
}

/// Adds the access lists to the built-in rows of a catalog, which all databases share.
pub(super) fn fill_in(context: &Context, catalog: &Table, rows: &mut [Row]) {
    if !context.catalog().objects().has_builtins() {
        return;
    }
    let (column, subject): (_, fn(Oid) -> Option<Builtin>) = match catalog.oid {
        PG_PROC => ("proacl", function),
        PG_TYPE => ("typacl", scalar_type),
        PG_TABLESPACE => ("spcacl", |_| Some(default_tablespace())),
        _ => return,
    };
    let position = catalog.column(column).expect("the column is declared");
    for row in rows {
        let builtin = row[0].as_int().and_then(|oid| subject(oid as Oid));
        row[position] = builtin.and_then(|own| of(context, &own)).into();
    }
}

/// The built-in or extension's function with this OID in `pg_proc`.
pub(super) fn function(oid: Oid) -> Option<Builtin> {
    if let Some(member) = builtin::members::by_oid(oid) {
        return Some(member.subject.clone());
    }
    let name = builtin::field(PG_PROC, oid, "proname");
    let types = builtin::field(PG_PROC, oid, "proargtypes");
    let oids = types.as_array()?.iter().filter_map(Datum::as_int);
    let kind = BuiltinKind::Function {
        parameters: oids.map(|oid| oid as Oid).collect(),
        extension: None,
    };
    Some(Builtin::new(kind, name.as_str()?))
}

pub(super) fn scalar_type(oid: Oid) -> Option<Builtin> {
    let ty = Type::from_oid(oid)?;
    ty.element().is_none().then(|| Builtin::of_type(ty))
}

pub(super) fn default_tablespace() -> Builtin {
    Builtin::new(BuiltinKind::Tablespace, "pg_default")
}
