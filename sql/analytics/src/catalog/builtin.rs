//! Catalogs of built-in objects. The rows come from `datafusion-pg-catalog`, less the types, collations and methods that we lack.
//! A column that is declared with a value has it in every built-in row.

use std::collections::HashMap;
use std::sync::LazyLock;

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion_pg_catalog::pg_catalog::{ArrowTable, PgCatalogStaticTables};
use sql_executor::{Context, Row};
use sql_planner::schema::{Column, Oid};
use sql_types::{Datum, DefaultEnv, Type};

use super::names::SYSTEM_SCHEMAS;
use super::{Declaration, Source, SystemTable, routines, types};

pub(super) const PG_TYPE: Oid = 1247;
pub(super) const PG_PROC: Oid = 1255;
pub(super) const PG_COLLATION: Oid = 3456;
pub(super) const PG_OPCLASS: Oid = 2616;
const PG_AM: Oid = 2601;
pub(super) const HEAP: Oid = 2;
pub(super) const BTREE: Oid = 403;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_TYPE,
        name: "pg_type",
        columns: "oid oid, typname name, typnamespace oid, typowner oid, typlen int2, typbyval bool, typtype char, typcategory char,
            typispreferred bool, typisdefined bool, typdelim char, typrelid oid, typelem oid, typarray oid, typinput regproc,
            typoutput regproc, typreceive regproc, typsend regproc, typalign char, typstorage char, typnotnull bool,
            typbasetype oid, typtypmod int4, typndims int4, typcollation oid, typdefault text, typacl _text, typdefaultbin text=null, typsubscript regproc=0,
                  typmodin regproc=0, typmodout regproc=0, typanalyze regproc=0",
        source: Source::Builtin(Export { table: |all| &all.pg_type, key: "typname", keep: |name| Type::from_name(name).is_some(), added: types::rows }),
    },
    Declaration {
        oid: PG_PROC,
        name: "pg_proc",
        columns: "oid oid, proname name, pronamespace oid, proowner oid, prokind char, proisstrict bool, proretset bool,
            provolatile char, pronargs int2, prorettype oid, proargtypes oidvector, prolang oid=12, procost float4,
                  prorows float4, provariadic oid, prosupport regproc=0, prosecdef bool=f, proleakproof bool=f, proparallel char,
                  pronargdefaults int2, proallargtypes _oid=null, proargmodes _char=null, proargnames _text=null,
                  proargdefaults text=null, protrftypes _oid=null, prosrc text, probin text=null, prosqlbody text=null,
                  proconfig _text=null, proacl _text=null",
        source: Source::Builtin(Export { table: |all| &all.pg_proc, key: "proname", keep: is_listed_function, added: routines::rows }),
    },
    Declaration {
        oid: PG_COLLATION,
        name: "pg_collation",
        columns: "oid oid, collname name, collnamespace oid, collowner oid, collprovider char, collisdeterministic bool,
            collencoding int4, collcollate text, collctype text, collversion text=null",
        source: Source::Builtin(Export {
            table: |all| &all.pg_collation,
            key: "collname",
            keep: |name| matches!(name, "default" | "C" | "POSIX"), added: none,
        }),
    },
    Declaration {
        oid: PG_OPCLASS,
        name: "pg_opclass",
        columns: "oid oid, opcmethod oid, opcname name, opcnamespace oid, opcowner oid, opcfamily oid, opcintype oid, opcdefault bool,
            opckeytype oid",
        source: Source::Builtin(Export { table: |all| &all.pg_opclass, key: "opcmethod", keep: |_| true, added: none }),
    },
    Declaration {
        oid: PG_AM,
        name: "pg_am",
        columns: "oid oid, amname name, amtype char, amhandler regproc=0",
        source: Source::Builtin(Export { table: |all| &all.pg_am, key: "amname", keep: |_| true, added: none }),
    },
    Declaration {
        oid: 1213,
        name: "pg_tablespace",
        columns: "oid oid, spcname name, spcowner oid, spcacl _text, spcoptions _text",
        source: Source::Builtin(Export { table: |all| &all.pg_tablespace, key: "spcname", keep: |name| name == "pg_default", added: none }), },
 Declaration { oid: 3541, name: "pg_range", columns: "rngtypid oid, rngsubtype oid, rngmultitypid oid, rngcollation oid, rngsubopc oid",
 source: Source::Builtin(Export { table: |all| &all.pg_range, key: "rngtypid", keep: |_| true, added: none }), },
];

/// The rows of a library table for which `keep` accepts the column `key`.
#[derive(Clone, Copy)]
pub(super) struct Export {
    table: fn(&PgCatalogStaticTables) -> &ArrowTable,
    key: &'static str,
    keep: fn(&str) -> bool,
    /// The rows of the objects that users have created, made with [`derive`].
    pub(super) added: fn(&Context) -> Vec<Row>,
}

fn none(_: &Context) -> Vec<Row> {
    Vec::new()
}

/// Callable functions, and the input and output functions that `pg_type` refers to.
fn is_listed_function(name: &str) -> bool {
    let subject = ["in", "out", "recv", "send"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or("").trim_end_matches('_');
    sql_types::function_kind(name).is_some()
        || matches!(subject, "array" | "domain" | "enum" | "range")
        || (!subject.is_empty() && Type::from_name(subject).is_some())
}

/// Rows by table, in the order of their OIDs.
static ROWS: LazyLock<HashMap<Oid, Vec<Row>>> = LazyLock::new(|| {
    let all = PgCatalogStaticTables::try_new().expect("the embedded catalogs are valid");
    let functions = load(&all, &super::TABLES[&PG_PROC], &[]);
    TABLES.iter().map(|table| (table.oid, load(&all, &super::TABLES[&table.oid], &functions))).collect()
});

fn load(all: &PgCatalogStaticTables, system: &SystemTable, functions: &[Row]) -> Vec<Row> {
    let Source::Builtin(export) = system.source else { return Vec::new() };
    let value = |column: &Column, text: String| match column.ty {
        // The library has another OID for `information_schema`.
        Type::Oid if column.name.ends_with("namespace") && text.parse() != Ok(SYSTEM_SCHEMAS[0].0) => SYSTEM_SCHEMAS[1].0.into(),
        Type::RegProc => find_named(functions, &text).unwrap_or(Datum::Int(0)),
        ty => Datum::from_text(&text, ty, &DefaultEnv).expect("the embedded catalogs have the declared types"),
    };
    let mut rows: Vec<Row> = Vec::new();
    for batch in (export.table)(all).data() {
        for row in (0..batch.num_rows()).filter(|&row| cell(batch, row, export.key).is_some_and(|key| (export.keep)(&key))) {
            let columns = system.table.columns.iter().zip(&system.constants);
            let read = |column: &Column| cell(batch, row, &column.name).map(|text| value(column, text)).into();
            rows.push(columns.map(|(column, constant)| constant.clone().unwrap_or_else(|| read(column))).collect());
        }
    }
    rows.sort();
    rows
}

/// The rows of `pg_get_keywords`, each as an array.
pub(super) static KEYWORDS: LazyLock<Datum> = LazyLock::new(|| {
    let all = PgCatalogStaticTables::try_new().expect("the embedded catalogs are valid");
    let rows = all.pg_get_keywords.data().iter().flat_map(|batch| (0..batch.num_rows()).map(move |row| (batch, row)));
    super::array(rows.map(|(batch, row)| super::array(["word", "catcode", "catdesc"].map(|column| cell(batch, row, column)))))
});

fn cell(batch: &RecordBatch, row: usize, column: &str) -> Option<String> {
    array_value_to_string(batch.column_by_name(column).filter(|values| values.is_valid(row))?, row).ok()
}

pub(super) fn rows(table: Oid) -> &'static [Row] {
    &ROWS[&table]
}

fn find(table: Oid, oid: Oid) -> Option<&'static Row> {
    rows(table).binary_search_by(|row| row[0].cmp(&oid.into())).ok().map(|position| &rows(table)[position])
}

/// One column of the row with this OID, or NULL.
pub(super) fn field(table: Oid, oid: Oid, column: &str) -> Datum {
    find(table, oid).zip(super::TABLES[&table].table.column(column)).map(|(row, column)| row[column].clone()).into()
}

/// A copy of the built-in row `template` with other values in some columns.
pub(super) fn derive(table: Oid, template: Oid, values: impl IntoIterator<Item = (&'static str, Datum)>) -> Row {
    let mut row = find(table, template).expect("the template is built in").clone();
    for (name, value) in values {
        row[super::TABLES[&table].table.column(name).expect("the column is declared")] = value;
    }
    row
}

/// Built-in objects are always on the search path.
pub(super) fn is_visible(table: Oid, oid: Oid) -> Option<bool> {
    find(table, oid).map(|_| true)
}

fn find_named(rows: &[Row], name: &str) -> Option<Datum> {
    rows.iter().find(|row| row[1].as_str() == Some(name)).map(|row| row[0].clone())
}

/// The OID of the first function with this name and, if they are given, these argument types.
pub(super) fn function(name: &str, types: Option<&[Oid]>) -> Option<Oid> {
    let types = types.map(|types| super::array(types.iter().copied()));
    let found = rows(PG_PROC).iter().find(|row| row[1].as_str() == Some(name) && types.as_ref().is_none_or(|types| row[10] == *types));
    Some(found?[0].as_int()? as Oid)
}

pub(super) fn access_method(name: &str) -> Oid {
    find_named(rows(PG_AM), name).and_then(|oid| oid.as_int()).map_or(BTREE, |oid| oid as Oid)
}

/// The OID of the declared operator class, or else of the type's default one.
pub(super) fn operator_class(method: Oid, declared: Option<&str>, ty: Type) -> Datum {
    let family = match ty.base() {
        Type::Varchar | Type::Citext => "text",
        Type::Array(_) => "array",
        ty if ty.labels().is_some() => "enum",
        ty if ty.subtype().is_some() => "range",
        ty if ty.is_row() => "record",
        ty => ty.name(),
    };
    let name = Datum::from(declared.map_or_else(|| format!("{family}_ops"), String::from));
    rows(PG_OPCLASS).iter().find(|row| row[1] == method.into() && row[2] == name).map_or(Datum::Int(0), |row| row[0].clone())
}
