//! The standard views. They list the relations on which the user has some privilege.

use sql_executor::{Context, Row};
use sql_planner::schema::{Column, Constraint, ConstraintKind, Identity, Privilege, Table, TableKind};
use sql_types::{NO_TYPMOD, Type};

use super::names::{BOOTSTRAP_USER, SYSTEM_SCHEMAS};
use super::relations::is_identity_sequence;
use super::server::TABLE_PRIVILEGES;
use super::{Declaration, Source, all_relations, definitions, ordinal};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 13_001,
        name: "schemata",
        columns: "catalog_name name, schema_name name, schema_owner name",
        source: Source::Catalog(schemata),
    },
    Declaration {
        oid: 13_002,
        name: "tables",
        columns: "table_catalog name, table_schema name, table_name name, table_type varchar, is_insertable_into varchar,
            is_typed varchar=NO",
        source: Source::Catalog(tables),
    },
    Declaration {
        oid: 13_003,
        name: "views",
        columns: "table_catalog name, table_schema name, table_name name, view_definition varchar, check_option varchar=NONE,
            is_updatable varchar=NO, is_insertable_into varchar=NO",
        source: Source::Catalog(views),
    },
    Declaration {
        oid: 13_004,
        name: "columns",
        columns: "table_catalog name, table_schema name, table_name name, column_name name, ordinal_position int4,
            column_default varchar, is_nullable varchar, data_type varchar, character_maximum_length int4, numeric_precision int4,
            numeric_precision_radix int4, numeric_scale int4, datetime_precision int4, character_set_name name=null,
            collation_name name=null, domain_schema name=null, domain_name name=null, udt_catalog name,
            udt_schema name=pg_catalog, udt_name name, is_identity varchar, identity_generation varchar, is_generated varchar,
            generation_expression varchar",
        source: Source::Catalog(columns),
    },
    Declaration {
        oid: 13_005,
        name: "sequences",
        columns: "sequence_catalog name, sequence_schema name, sequence_name name, data_type varchar, numeric_precision int4,
            numeric_precision_radix int4, numeric_scale int4, start_value varchar, minimum_value varchar, maximum_value varchar,
            increment varchar, cycle_option varchar",
        source: Source::Catalog(sequences),
    },
    Declaration {
        oid: 13_006,
        name: "table_constraints",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, table_catalog name, table_schema name,
            table_name name, constraint_type varchar, is_deferrable varchar, initially_deferred varchar, enforced varchar=YES",
        source: Source::Catalog(table_constraints),
    },
    Declaration {
        oid: 13_007,
        name: "check_constraints",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, check_clause varchar",
        source: Source::Catalog(check_constraints),
    },
    Declaration {
        oid: 13_008,
        name: "referential_constraints",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, unique_constraint_catalog name,
            unique_constraint_schema name, unique_constraint_name name, match_option varchar, update_rule varchar,
            delete_rule varchar",
        source: Source::Catalog(referential_constraints),
    },
    Declaration {
        oid: 13_009,
        name: "key_column_usage",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, table_catalog name, table_schema name,
            table_name name, column_name name, ordinal_position int4, position_in_unique_constraint int4",
        source: Source::Catalog(key_column_usage),
    },
    Declaration {
        oid: 13_010,
        name: "constraint_column_usage",
        columns: "table_catalog name, table_schema name, table_name name, column_name name, constraint_catalog name,
            constraint_schema name, constraint_name name",
        source: Source::Catalog(constraint_column_usage),
    },
];

fn accessible(context: &Context) -> impl Iterator<Item = &Table> {
    let privileges = || TABLE_PRIVILEGES.iter().chain(&[Privilege::Usage]);
    all_relations(context).filter(move |table| privileges().any(|&privilege| context.has_privilege(context.user(), table, privilege)))
}

fn tables_and_views(context: &Context) -> impl Iterator<Item = &Table> {
    accessible(context).filter(|table| matches!(table.kind, TableKind::Table | TableKind::View(_) | TableKind::System))
}

fn constraints(context: &Context) -> impl Iterator<Item = (&Table, &Constraint)> {
    accessible(context).flat_map(|table| table.constraints.iter().map(move |constraint| (table, constraint)))
}

/// The database, schema and name of an object in the same schema as `table`.
fn path(context: &Context, table: &Table, name: &str) -> Row {
    row![&*context.catalog().database().name, &*table.schema, name]
}

fn named(context: &Context, table: &Table, rest: Row) -> Row {
    [path(context, table, &table.name), rest].concat()
}

fn yes_or_no(flag: bool) -> &'static str {
    if flag { "YES" } else { "NO" }
}

fn schemata(context: &Context) -> Vec<Row> {
    let system = SYSTEM_SCHEMAS.map(|(_, name)| (name, BOOTSTRAP_USER));
    let schemas = context.catalog().schemas().map(|schema| (&*schema.name, &*schema.owner)).chain(system);
    schemas.map(|(name, owner)| row![&*context.catalog().database().name, name, owner]).collect()
}

fn tables(context: &Context) -> Vec<Row> {
    let kind = |table: &Table| if matches!(table.kind, TableKind::Table) { row!["BASE TABLE", "YES"] } else { row!["VIEW", "NO"] };
    tables_and_views(context).map(|table| named(context, table, kind(table))).collect()
}

fn views(context: &Context) -> Vec<Row> {
    tables_and_views(context).filter_map(|table| Some(named(context, table, row![definitions::view(context, table, false)?]))).collect()
}

fn columns(context: &Context) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in tables_and_views(context) {
        rows.extend(
            table.visible_columns().map(|(position, column)| named(context, table, describe_column(context, table, position, column))),
        );
    }
    rows
}

fn describe_column(context: &Context, table: &Table, position: usize, column: &Column) -> Row {
    let ty = column.ty;
    let declared = ty.decode_typmod(column.typmod).map(|(size, _)| size);
    let [precision, radix, scale] = numeric_format(ty, column.typmod);
    let fraction_digits = match ty {
        Type::Date => Some(0),
        Type::Time | Type::Timestamp | Type::TimestampTz | Type::Interval => declared.or(Some(6)),
        _ => None,
    };
    row![
        &*column.name,
        ordinal(position),
        definitions::default(column).map(|text| definitions::sql(context, table, text, false)),
        yes_or_no(!column.not_null),
        if ty.element().is_some() { "ARRAY".into() } else { ty.to_string() },
        declared.filter(|_| ty.is_string()),
        precision,
        radix,
        scale,
        fraction_digits,
        &*context.catalog().database().name,
        ty.name(),
        yes_or_no(column.identity.is_some()),
        column.identity.map(|identity| if identity == Identity::Always { "ALWAYS" } else { "BY DEFAULT" }),
        if column.generated.is_some() { "ALWAYS" } else { "NEVER" },
        column.generated.as_ref().map(|text| definitions::sql(context, table, text, false)),
    ]
}

/// The precision, its radix, and the scale.
fn numeric_format(ty: Type, typmod: i32) -> [Option<i32>; 3] {
    let (precision, scale) = ty.decode_typmod(typmod).unzip();
    match ty {
        Type::Numeric => [precision, Some(10), scale],
        Type::Float4 => [Some(f32::MANTISSA_DIGITS as i32), Some(2), None],
        Type::Float8 => [Some(f64::MANTISSA_DIGITS as i32), Some(2), None],
        _ if ty.is_integer() => [Some(i32::from(ty.size()) * 8), Some(2), Some(0)],
        _ => [None; 3],
    }
}

fn sequences(context: &Context) -> Vec<Row> {
    let describe = |table: &Table| {
        let sequence = table.sequence().filter(|_| !is_identity_sequence(context, table))?;
        let [precision, radix, scale] = numeric_format(sequence.ty, NO_TYPMOD);
        let [start, min, max, step] = [sequence.start, sequence.min, sequence.max, sequence.increment].map(|number| number.to_string());
        Some(named(
            context,
            table,
            row![sequence.ty.to_string(), precision, radix, scale, start, min, max, step, yes_or_no(sequence.cycle)],
        ))
    };
    accessible(context).filter_map(describe).collect()
}

fn table_constraints(context: &Context) -> Vec<Row> {
    let rows = constraints(context).map(|(table, constraint)| {
        let (_, kind, key) = definitions::constraint_kind(constraint);
        let [deferrable, deferred] = key.map_or([false; 2], |key| [key.deferrable, key.initially_deferred]).map(yes_or_no);
        [path(context, table, &constraint.name), named(context, table, row![kind, deferrable, deferred])].concat()
    });
    rows.collect()
}

fn check_constraints(context: &Context) -> Vec<Row> {
    let rows = constraints(context).filter_map(|(table, constraint)| {
        let ConstraintKind::Check(text) = &constraint.kind else { return None };
        Some([path(context, table, &constraint.name), row![format!("({})", definitions::sql(context, table, text, false))]].concat())
    });
    rows.collect()
}

fn referential_constraints(context: &Context) -> Vec<Row> {
    let rows = constraints(context).filter_map(|(table, constraint)| {
        let ConstraintKind::ForeignKey(key) = &constraint.kind else { return None };
        let (target, index) = context.catalog().index(key.index)?;
        let rules =
            row![if key.match_full { "FULL" } else { "NONE" }, definitions::action(key.on_update).1, definitions::action(key.on_delete).1];
        Some([path(context, table, &constraint.name), path(context, target, &index.name), rules].concat())
    });
    rows.collect()
}

fn key_column_usage(context: &Context) -> Vec<Row> {
    let mut rows = Vec::new();
    for (table, constraint) in constraints(context).filter(|(_, constraint)| !matches!(constraint.kind, ConstraintKind::Check(_))) {
        let (.., key) = definitions::constraint_kind(constraint);
        for (part, &position) in constraint.columns.iter().enumerate() {
            let referenced_part = key.and_then(|key| {
                let (_, index) = context.catalog().index(key.index)?;
                index.keys.iter().position(|indexed| indexed.column() == Some(key.columns[part]))
            });
            let column = row![&*table.columns[position].name, ordinal(part), referenced_part.map(ordinal)];
            rows.push([path(context, table, &constraint.name), named(context, table, column)].concat());
        }
    }
    rows
}

/// For a foreign key these are the referenced columns.
fn constraint_column_usage(context: &Context) -> Vec<Row> {
    let mut rows = Vec::new();
    for (table, constraint) in constraints(context) {
        let (.., key) = definitions::constraint_kind(constraint);
        let referenced = key.and_then(|key| Some((&**context.catalog().table(key.table)?, &key.columns)));
        let (target, columns) = referenced.unwrap_or((table, &constraint.columns));
        for &position in columns {
            rows.push([named(context, target, row![&*target.columns[position].name]), path(context, table, &constraint.name)].concat());
        }
    }
    rows
}
