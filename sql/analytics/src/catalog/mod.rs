//! `pg_catalog` and `information_schema`, as virtual tables that are computed from the statement's
//! catalog snapshot.
//!
//! Clients' introspection queries run like any other query. The tables have the names, types and
//! OIDs of PostgreSQL 15.

/// Builds a row from values that convert to [`Datum`].
macro_rules! row {
    ($($value:expr),* $(,)?) => { vec![$(sql_types::Datum::from($value)),*] };
}

/// Builds pairs of a column name and a value, for [`builtin::derive`].
macro_rules! fields {
    ($($name:ident: $value:expr),* $(,)?) => {
        [$((stringify!($name), sql_types::Datum::from($value))),*]
    };
}

mod absent;
mod acl_functions;
mod activity;
mod builtin;
mod builtin_privileges;
mod constraints;
mod definitions;
mod dependencies;
mod distributions;
mod functions;
mod identification;
mod information_schema;
mod names;
mod partitions;
mod privileges;
mod relations;
mod roles;
mod routines;
mod search;
mod server;
mod standard_views;
mod statistics;
mod text_search;
mod triggers;
mod types;
mod untracked;
mod usage;
mod views;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use futures::future::BoxFuture;
use sql_executor::{Context, Row};
use sql_planner::Expr;
use sql_planner::metadata::{Column, Oid, Table, TableKind, View};
use sql_planner::objects::Object;
use sql_types::{Datum, DefaultEnv, Error, Result, Type, quote_ident, quote_literal};

pub(crate) use self::functions::call;
use self::search::{Key, Selection};

const PG_CATALOG: &str = "pg_catalog";
const INFORMATION_SCHEMA: &str = "information_schema";

/// The declaration of a system table.
struct Declaration {
    oid: Oid,
    name: &'static str,
    /// A list of `name type`, or `name type=value` for a column that is the same in every row.
    /// Sources leave those out.
    columns: &'static str,
    source: Source,
}

#[derive(Clone, Copy)]
enum Source {
    /// Describes a kind of object that cannot be created.
    Empty,
    Catalog(fn(&Context) -> Vec<Row>),
    /// Describes the definitions that the scan has selected.
    Selected(fn(&Selection) -> Vec<Row>),
    /// The same, with a row for each column of a relation.
    PerColumn(fn(&Selection) -> Vec<Row>),
    /// Called for each relation that users have created.
    PerRelation(fn(&Context, &Table) -> Vec<Row>),
    /// Called for each type, routine, trigger and so on.
    PerObject(fn(&Context, &Object) -> Option<Row>),
    /// A query over other system tables, which returns the columns that are not constant.
    View(&'static str),
    /// Needs a request to the engine.
    Engine(for<'a> fn(&'a Selection<'a>) -> BoxFuture<'a, Result<Vec<Row>>>),
    /// The rows of built-in objects, and those of the users' objects, which are made with
    /// [`builtin::derive`].
    Builtin(fn() -> Vec<Row>, Option<fn(&Selection) -> Vec<Row>>),
}

struct SystemTable {
    table: Arc<Table>,
    constants: Vec<Option<Datum>>,
    source: Source,
    keys: search::Keys,
    builtin: OnceLock<Vec<Row>>,
}

static TABLES: LazyLock<BTreeMap<Oid, SystemTable>> = LazyLock::new(|| {
    let catalogs = [
        activity::TABLES,
        builtin::TABLES,
        builtin_privileges::TABLES,
        constraints::TABLES,
        dependencies::TABLES,
        distributions::TABLES,
        partitions::TABLES,
        relations::TABLES,
        roles::TABLES,
        routines::TABLES,
        server::TABLES,
        statistics::TABLES,
        statistics::PER_RELATION,
        text_search::TABLES,
        triggers::TABLES,
        types::TABLES,
        usage::TABLES,
        views::TABLES,
    ];
    let empty = [
        (absent::TABLES, PG_CATALOG),
        (untracked::TABLES, PG_CATALOG),
        (absent::STANDARD_TABLES, INFORMATION_SCHEMA),
    ];
    let empty = empty.into_iter().flat_map(|(tables, schema)| {
        tables.iter().map(move |&(oid, name, columns)| {
            Declaration {
                oid,
                name,
                columns,
                source: Source::Empty,
            }
            .build(schema)
        })
    });
    let standard = information_schema::TABLES
        .iter()
        .chain(standard_views::TABLES)
        .map(|table| table.build(INFORMATION_SCHEMA));
    catalogs
        .into_iter()
        .flatten()
        .map(|table| table.build(PG_CATALOG))
        .chain(empty)
        .chain(standard)
        .fold(BTreeMap::new(), |mut all, system| {
            assert!(
                all.insert(system.table.oid, system).is_none(),
                "two system tables have the same OID"
            );
            all
        })
});

impl Declaration {
    fn build(&self, schema: &str) -> SystemTable {
        let (columns, constants): (Vec<_>, Vec<_>) = self
            .columns
            .split(',')
            .map(|column| parse_column(column).expect("a valid column declaration"))
            .unzip();
        let schema = schema.into();
        let name = self.name.into();
        let owner = names::BOOTSTRAP_USER.into();
        let kind = match self.source {
            Source::View(query) => TableKind::View(View {
                query: complete_query(query, &columns, &constants),
                sources: Vec::new(),
                populated: true,
            }),
            _ => TableKind::System,
        };
        let table = Table {
            oid: self.oid,
            schema,
            name,
            owner,
            kind,
            columns,
            ..Table::default()
        };
        SystemTable {
            keys: search::keys(&table),
            table: Arc::new(table),
            constants,
            source: self.source,
            builtin: OnceLock::new(),
        }
    }
}

impl SystemTable {
    /// Adds the constant columns to a row of the source.
    fn complete(&self, row: Row) -> Result<Row> {
        let mut values = row.into_iter();
        let row: Option<Row> = self
            .constants
            .iter()
            .map(|constant| constant.clone().or_else(|| values.next()))
            .collect();
        let wrong_width = || {
            Error::internal(format_args!(
                "a row of {} has the wrong width",
                self.table.name
            ))
        };
        row.filter(|_| values.next().is_none())
            .ok_or_else(wrong_width)
    }
}

/// Adds the constant columns to the query of a view, and gives all of them their declared types.
fn complete_query(query: &str, columns: &[Column], constants: &[Option<Datum>]) -> String {
    let mut computed = Vec::new();
    let mut outputs = Vec::new();
    for (column, constant) in columns.iter().zip(constants) {
        let name = quote_ident(&column.name);
        let value = match constant {
            Some(Datum::Null) => "NULL".to_owned(),
            Some(value) => quote_literal(&value.to_text(column.ty, &DefaultEnv)),
            None => {
                computed.push(name.clone());
                name.clone()
            }
        };
        outputs.push(format!(
            "{value}::\"{}\" AS {name}",
            column.ty.catalog_name()
        ));
    }
    format!(
        "SELECT {} FROM ({query}) source ({})",
        outputs.join(", "),
        computed.join(", ")
    )
}

fn parse_column(declaration: &str) -> Option<(Column, Option<Datum>)> {
    let mut words = declaration.trim().split([' ', '=']);
    let column = Column::new(words.next()?, Type::from_name(words.next()?)?);
    let constant = match words.next() {
        None => None,
        Some("null") => Some(Datum::Null),
        Some(text) => Some(Datum::from_text(text, column.ty, &DefaultEnv).ok()?),
    };
    Some((column, constant))
}

/// Looks up a system table.
pub(crate) fn table(schema: &str, name: &str) -> Option<Arc<Table>> {
    TABLES
        .values()
        .map(|system| &system.table)
        .find(|table| table.name == name && table.schema == schema)
        .cloned()
}

pub(crate) fn tables_in(schema: &str) -> Vec<Arc<Table>> {
    let tables = TABLES.values().map(|system| &system.table);
    let in_schema = tables.filter(|table| table.schema == schema);
    in_schema.cloned().collect()
}

/// Stored views refer to system tables by OID and to their columns by position, so neither may
/// change.
pub(crate) fn table_by_oid(oid: Oid) -> Option<Arc<Table>> {
    TABLES.get(&oid).map(|system| system.table.clone())
}

/// Whether [`rows`] finds the rows that have given values in this column without computing the
/// others.
pub(crate) fn can_search(table: &Table, position: usize) -> bool {
    let Some(system) = TABLES.get(&table.oid) else {
        return false;
    };
    // One schema can hold every definition.
    matches!(system.source, Source::Empty)
        || system
            .keys
            .get(position)
            .copied()
            .flatten()
            .is_some_and(|(key, _)| key != Key::Schema)
}

/// About how many rows a system table has.
pub(crate) fn estimated_rows(table: &Table, context: &Context) -> f64 {
    let catalog = context.catalog();
    let relations = TABLES.len() + catalog.table_count();
    let objects = catalog.objects().count();
    let defined = match (
        &*table.name,
        TABLES.get(&table.oid).map(|system| system.source),
    ) {
        (_, None | Some(Source::Empty | Source::Builtin(_, None))) => 0,
        ("pg_namespace" | "schemata", _) => names::SYSTEM_SCHEMAS.len() + catalog.schema_count(),
        ("pg_depend", _) | (_, Some(Source::PerColumn(_))) => 10 * relations,
        ("pg_proc", _) | (_, Some(Source::PerObject(_))) => objects,
        ("pg_class" | "pg_type", _) => 2 * relations + objects,
        (_, Some(Source::Selected(_) | Source::PerRelation(_))) => relations,
        _ => 10,
    };
    (defined + builtin::rows(table.oid).len()) as f64
}

/// The rows of a system table that pass `filter`, which reads the table's row, and possibly others.
pub(crate) async fn rows(
    table: &Table,
    filter: Option<&Expr>,
    context: &Context,
) -> Result<Arc<[Row]>> {
    let system = TABLES
        .get(&table.oid)
        .ok_or_else(|| Error::internal(format_args!("{} is not a system table", table.name)))?;
    match filter.and_then(|filter| search::terms(filter, &system.keys, context)) {
        Some(terms) => compute_rows(system, &Selection::new(context, terms))
            .await
            .map(Arc::from),
        None => {
            context
                .system_rows(table.oid, compute_rows(system, &Selection::all(context)))
                .await
        }
    }
}

/// Whether [`rows`] computes only a part of the table for this condition.
pub(crate) fn narrows(table: &Table, test: &Expr, context: &Context) -> bool {
    TABLES
        .get(&table.oid)
        .is_some_and(|system| search::terms(test, &system.keys, context).is_some())
}

async fn compute_rows(system: &SystemTable, selection: &Selection<'_>) -> Result<Vec<Row>> {
    let context = selection.context;
    let rows = match system.source {
        // The binder expands a view.
        Source::Empty | Source::View(_) => Vec::new(),
        Source::Catalog(rows) => rows(context),
        Source::Selected(rows) => rows(selection),
        Source::PerColumn(rows) => {
            let count: usize = selection
                .relations()
                .map(|relation| relation.columns.len())
                .sum();
            // About half of a row's memory is its strings.
            context
                .memory()
                .check(2 * count * system.table.columns.len() * size_of::<Datum>())?;
            rows(selection)
        }
        Source::PerRelation(rows) => selection
            .tables()
            .flat_map(|relation| rows(context, relation))
            .collect(),
        Source::Engine(rows) => rows(selection).await?,
        Source::PerObject(row) => selection
            .objects()
            .filter_map(|object| row(context, object))
            .collect(),
        Source::Builtin(_, added) => {
            let mut rows = selection.matching(builtin::rows(system.table.oid));
            builtin_privileges::fill_in(context, &system.table, &mut rows);
            rows.extend(added.into_iter().flat_map(|added| added(selection)));
            return Ok(rows);
        }
    };
    rows.into_iter().map(|row| system.complete(row)).collect()
}

fn object(context: &Context, oid: Oid) -> Option<&Object> {
    context.catalog().objects().get(oid).map(|object| &**object)
}

/// NULL if there are no items.
fn optional_array(items: impl IntoIterator<Item: Into<Datum>>) -> Datum {
    let mut items = items.into_iter().peekable();
    if items.peek().is_some() {
        array(items)
    } else {
        Datum::Null
    }
}

fn relation(context: &Context, oid: Oid) -> Option<&Arc<Table>> {
    context
        .catalog()
        .table(oid)
        .or_else(|| TABLES.get(&oid).map(|system| &system.table))
}

fn array(items: impl IntoIterator<Item: Into<Datum>>) -> Datum {
    Datum::Array(items.into_iter().map(Into::into).collect())
}

/// Catalogs count columns from 1.
fn ordinal(position: usize) -> i64 {
    position as i64 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_type_is_listed() {
        let is_listed = |ty: &Type| {
            builtin::field(builtin::PG_TYPE, ty.oid(), "typname") == ty.catalog_name().into()
        };
        assert_eq!(
            Vec::from_iter(Type::all().filter(|ty| !ty.is_extension() && !is_listed(ty))),
            []
        );
    }

    #[test]
    fn built_in_rows_have_distinct_oids() {
        for table in builtin::TABLES {
            assert!(
                builtin::rows(table.oid)
                    .windows(2)
                    .all(|pair| pair[0][0] < pair[1][0]),
                "{}",
                table.name
            );
        }
    }

    #[test]
    fn function_oids_do_not_depend_on_the_build() {
        assert_eq!(
            ["now", "md5"].map(|name| builtin::function(name, None)),
            [Some(11139), Some(9767)]
        );
    }

    #[test]
    fn system_tables_have_distinct_names() {
        assert!(TABLES.values().all(|system| {
            table(&system.table.schema, &system.table.name).unwrap().oid == system.table.oid
        }));
        assert!(
            absent::TABLES
                .iter()
                .all(|(oid, name, _)| table_by_oid(*oid).unwrap().name == *name)
        );
    }
}
