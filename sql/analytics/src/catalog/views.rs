//! The views of `pg_catalog` that list relations by name.

use sql_executor::{Context, Row};
use sql_planner::metadata::{Index, Privilege, Table, TableKind};
use sql_types::Result;

use super::relations::has_triggers;
use super::{Declaration, Selection, Source, definitions};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_010,
        name: "pg_tables",
        columns: "schemaname name, tablename name, tableowner name, tablespace name=null, \
            hasindexes bool, hasrules bool=f,
            hastriggers bool, rowsecurity bool",
        source: Source::Selected(tables),
    },
    Declaration {
        oid: 12_011,
        name: "pg_views",
        columns: "schemaname name, viewname name, viewowner name, definition text",
        source: Source::PerRelation(views),
    },
    Declaration {
        oid: 12_012,
        name: "pg_matviews",
        columns: "schemaname name, matviewname name, matviewowner name, tablespace name=null, \
            hasindexes bool, ispopulated bool,
            definition text",
        source: Source::PerRelation(materialized_views),
    },
    Declaration {
        oid: 12_013,
        name: "pg_indexes",
        columns: "schemaname name, tablename name, indexname name, tablespace name=null, indexdef \
            text",
        source: Source::PerRelation(indexes),
    },
    Declaration {
        oid: 12_014,
        name: "pg_sequences",
        columns: "schemaname name, sequencename name, sequenceowner name, data_type regtype, \
            start_value int8, min_value int8,
            max_value int8, increment_by int8, cycle bool, cache_size int8, last_value int8",
        source: Source::Engine(|selection| Box::pin(sequences(selection))),
    },
];

/// Puts the relation's schema, name and owner before the other values.
fn named(table: &Table, rest: Row) -> Row {
    [row![&*table.schema, &*table.name, &*table.owner], rest].concat()
}

fn tables(selection: &Selection) -> Vec<Row> {
    let context = selection.context;
    let tables = selection
        .relations()
        .filter(|table| matches!(table.kind, TableKind::Table | TableKind::System));
    let is_secured = |table: &Table| {
        context
            .catalog()
            .objects()
            .options(table.oid)
            .has_row_security
    };
    tables
        .map(|table| {
            named(
                table,
                row![
                    !table.indexes.is_empty(),
                    has_triggers(context, table),
                    is_secured(table)
                ],
            )
        })
        .collect()
}

fn views(context: &Context, table: &Table) -> Vec<Row> {
    let TableKind::View(_) = table.kind else {
        return Vec::new();
    };
    vec![named(table, row![definitions::view(context, table, false)])]
}

fn materialized_views(context: &Context, table: &Table) -> Vec<Row> {
    let TableKind::MaterializedView(view) = &table.kind else {
        return Vec::new();
    };
    vec![named(
        table,
        row![
            !table.indexes.is_empty(),
            view.populated,
            definitions::view(context, table, false)
        ],
    )]
}

fn indexes(context: &Context, table: &Table) -> Vec<Row> {
    let row = |index: &Index| {
        row![
            &*table.schema,
            &*table.name,
            &*index.name,
            definitions::index(context, table, index, false)
        ]
    };
    table.indexes.iter().map(row).collect()
}

async fn sequences(selection: &Selection<'_>) -> Result<Vec<Row>> {
    let context = selection.context;
    let mut rows = Vec::new();
    for table in selection.tables() {
        let Some(sequence) = table.sequence() else {
            continue;
        };
        let (value, is_called) = context.sequence_state(table).await?;
        let may_read = [Privilege::Select, Privilege::Usage]
            .into_iter()
            .any(|privilege| context.has_privilege(context.user(), table, privilege));
        let last = (is_called && may_read).then_some(value);
        rows.push(named(
            table,
            row![
                sequence.ty.oid(),
                sequence.start,
                sequence.min,
                sequence.max,
                sequence.increment,
                sequence.cycle,
                sequence.cache,
                last
            ],
        ));
    }
    Ok(rows)
}
