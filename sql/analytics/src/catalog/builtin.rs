//! Catalogs of built-in objects. The rows come from `datafusion-pg-catalog`, less the types, collations and methods that we lack.

use std::collections::HashMap;
use std::sync::LazyLock;

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion_pg_catalog::pg_catalog::{ArrowTable, PgCatalogStaticTables};
use sql_executor::Row;
use sql_planner::schema::{Column, Oid};
use sql_types::{Datum, DefaultEnv, Error, Result, Type, sqlstate};

use super::{Declaration, Source, SystemTable};

pub(super) const PG_TYPE: Oid = 1247;
pub(super) const PG_PROC: Oid = 1255;
pub(super) const PG_COLLATION: Oid = 3456;
const PG_OPCLASS: Oid = 2616;
pub(super) const HEAP: Oid = 2;
pub(super) const BTREE: Oid = 403;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_TYPE,
        name: "pg_type",
        columns: "oid oid, typname name, typnamespace oid, typowner oid, typlen int2, typbyval bool, typtype char, typcategory char,
            typispreferred bool, typisdefined bool, typdelim char, typrelid oid, typelem oid, typarray oid, typinput regproc,
            typoutput regproc, typreceive regproc, typsend regproc, typalign char, typstorage char, typnotnull bool,
            typbasetype oid, typtypmod int4, typndims int4, typcollation oid, typdefault text, typacl _text",
        source: Source::Builtin(Export { table: |all| &all.pg_type, key: "typname", keep: |name| Type::from_name(name).is_some() }),
    },
    Declaration {
        oid: PG_PROC,
        name: "pg_proc",
        columns: "oid oid, proname name, pronamespace oid, proowner oid, prokind char, proisstrict bool, proretset bool,
            provolatile char, pronargs int2, prorettype oid, proargtypes oidvector",
        source: Source::Builtin(Export { table: |all| &all.pg_proc, key: "proname", keep: is_listed_function }),
    },
    Declaration {
        oid: PG_COLLATION,
        name: "pg_collation",
        columns: "oid oid, collname name, collnamespace oid, collowner oid, collprovider char, collisdeterministic bool,
            collencoding int4, collcollate text, collctype text",
        source: Source::Builtin(Export {
            table: |all| &all.pg_collation,
            key: "collname",
            keep: |name| matches!(name, "default" | "C" | "POSIX"),
        }),
    },
    Declaration {
        oid: PG_OPCLASS,
        name: "pg_opclass",
        columns: "oid oid, opcmethod oid, opcname name, opcnamespace oid, opcowner oid, opcfamily oid, opcintype oid, opcdefault bool,
            opckeytype oid",
        source: Source::Builtin(Export { table: |all| &all.pg_opclass, key: "opcmethod", keep: |method| method.parse() == Ok(BTREE) }),
    },
    Declaration {
        oid: 2601,
        name: "pg_am",
        columns: "oid oid, amname name, amtype char",
        source: Source::Builtin(Export { table: |all| &all.pg_am, key: "amname", keep: |name| matches!(name, "heap" | "btree") }),
    },
    Declaration {
        oid: 1213,
        name: "pg_tablespace",
        columns: "oid oid, spcname name, spcowner oid, spcacl _text, spcoptions _text",
        source: Source::Builtin(Export { table: |all| &all.pg_tablespace, key: "spcname", keep: |name| name == "pg_default" }),
    },
];

/// The rows of a library table for which `keep` accepts the column `key`.
#[derive(Clone, Copy)]
pub(super) struct Export {
    table: fn(&PgCatalogStaticTables) -> &ArrowTable,
    key: &'static str,
    keep: fn(&str) -> bool,
}

/// Callable functions, and the input and output functions that `pg_type` refers to.
fn is_listed_function(name: &str) -> bool {
    let subject = ["in", "out", "recv", "send"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or("").trim_end_matches('_');
    sql_types::function_kind(name).is_some() || subject == "array" || (!subject.is_empty() && Type::from_name(subject).is_some())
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
        Type::RegProc => find_function(functions, &text).unwrap_or(Datum::Int(0)),
        ty => Datum::from_text(&text, ty, &DefaultEnv).expect("the embedded catalogs have the declared types"),
    };
    let mut rows: Vec<Row> = Vec::new();
    for batch in (export.table)(all).data() {
        for row in (0..batch.num_rows()).filter(|&row| cell(batch, row, export.key).is_some_and(|key| (export.keep)(&key))) {
            rows.push(
                system.table.columns.iter().map(|column| cell(batch, row, &column.name).map(|text| value(column, text)).into()).collect(),
            );
        }
    }
    rows.sort();
    rows
}

fn cell(batch: &RecordBatch, row: usize, column: &str) -> Option<String> {
    array_value_to_string(batch.column_by_name(column).filter(|values| values.is_valid(row))?, row).ok()
}

pub(super) fn rows(table: Oid) -> &'static [Row] {
    &ROWS[&table]
}

/// One column of the row with this OID, or NULL.
pub(super) fn field(table: Oid, oid: Oid, column: &str) -> Datum {
    let row = rows(table).binary_search_by(|row| row[0].cmp(&oid.into())).ok();
    row.zip(super::TABLES[&table].table.column(column)).map(|(row, column)| rows(table)[row][column].clone()).into()
}

/// Built-in objects are always on the search path.
pub(super) fn is_visible(table: Oid, oid: Oid) -> Datum {
    field(table, oid, "oid").as_int().map(|_| true).into()
}

fn find_function(functions: &[Row], name: &str) -> Option<Datum> {
    functions.iter().find(|row| row[1].as_str() == Some(name)).map(|row| row[0].clone())
}

pub(super) fn parse_function(name: &str) -> Result<Datum> {
    let oid = find_function(rows(PG_PROC), name.trim_start_matches("pg_catalog."));
    oid.ok_or_else(|| Error::new(sqlstate::UNDEFINED_FUNCTION, format!("function \"{name}\" does not exist")))
}

/// The OID of the declared operator class, or else of the type's default one.
pub(super) fn operator_class(declared: Option<&str>, ty: Type) -> Datum {
    let family = match ty {
        Type::Varchar => "text",
        Type::Array(_) => "array",
        _ => ty.name(),
    };
    let name = Datum::from(declared.map_or_else(|| format!("{family}_ops"), String::from));
    rows(PG_OPCLASS).iter().find(|row| row.contains(&name)).map_or(Datum::Int(0), |row| row[0].clone())
}
