//! The statistics views. Accesses are not counted, so those columns are NULL. Clients also use the
//! views to list tables and indexes.

use sql_executor::internal::{Context, Row};
use sql_planner::metadata::{Table, TableKind};
use sql_types::{Interval, Result};

use super::{Declaration, Source};

const TABLE_COLUMNS: &str = "relid oid, schemaname name, relname name, seq_scan int8=null, \
    seq_tup_read int8=null, idx_scan int8=null,
    idx_tup_fetch int8=null, n_tup_ins int8=null, n_tup_upd int8=null, n_tup_del int8=null, \
    n_live_tup int8, n_dead_tup int8=null,
    last_vacuum timestamptz=null, last_autovacuum timestamptz=null, last_analyze timestamptz=null, \
    last_autoanalyze timestamptz=null";
const BLOCK_COLUMNS: &str = "relid oid, schemaname name, relname name, heap_blks_read int8=null, \
    heap_blks_hit int8=null, idx_blks_read int8=null, idx_blks_hit int8=null";
const INDEX_COLUMNS: &str = "relid oid, indexrelid oid, schemaname name, relname name, \
    indexrelname name, idx_scan int8=null,
    idx_tup_read int8=null, idx_tup_fetch int8=null";

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_040,
        name: "pg_stat_all_tables",
        columns: TABLE_COLUMNS,
        source: Source::PerRelation(tables),
    },
    Declaration {
        oid: 12_041,
        name: "pg_stat_user_tables",
        columns: TABLE_COLUMNS,
        source: Source::PerRelation(tables),
    },
    Declaration {
        oid: 12_042,
        name: "pg_statio_all_tables",
        columns: BLOCK_COLUMNS,
        source: Source::PerRelation(blocks),
    },
    Declaration {
        oid: 12_043,
        name: "pg_statio_user_tables",
        columns: BLOCK_COLUMNS,
        source: Source::PerRelation(blocks),
    },
    Declaration {
        oid: 12_044,
        name: "pg_stat_all_indexes",
        columns: INDEX_COLUMNS,
        source: Source::PerRelation(indexes),
    },
    Declaration {
        oid: 12_045,
        name: "pg_stat_user_indexes",
        columns: INDEX_COLUMNS,
        source: Source::PerRelation(indexes),
    },
    Declaration {
        oid: 12_059,
        name: "pg_stat_continuous_views",
        columns: "relid oid, schemaname name, viewname name, source_relid oid, state text, \
            pending_rows int8, lag interval,
            recomputations int8, last_error text",
        source: Source::Engine(|selection| Box::pin(continuous_views(selection.context))),
    },
    Declaration {
        oid: 12_099,
        name: "pg_placement",
        columns: "table_name text, group_name text, core int4, rows int8, bytes int8",
        source: Source::Engine(|selection| Box::pin(selection.context.placement())),
    },
];

async fn continuous_views(context: &Context) -> Result<Vec<Row>> {
    let rows = context
        .continuous_views()
        .await?
        .into_iter()
        .filter_map(|status| {
            let view = context.catalog().table(status.view)?;
            let state = match status.pending_rows {
                _ if status.has_failed => "failed",
                Some(0) => "current",
                _ => "behind",
            };
            let pending = status.pending_rows.map(|rows| rows as i64);
            let lag = Interval {
                months: 0,
                days: 0,
                micros: status.lag_micros,
            };
            Some(row![
                view.oid,
                &*view.schema,
                &*view.name,
                status.source,
                state,
                pending,
                lag,
                status.recomputations as i64,
                status.error
            ])
        });
    Ok(rows.collect())
}

fn blocks(_: &Context, table: &Table) -> Vec<Row> {
    let is_stored = matches!(
        table.kind,
        TableKind::Table | TableKind::MaterializedView(_)
    );
    Vec::from_iter(is_stored.then(|| row![table.oid, &*table.schema, &*table.name]))
}

fn tables(context: &Context, table: &Table) -> Vec<Row> {
    let count = table
        .statistics
        .as_ref()
        .map(|statistics| statistics.rows as i64);
    blocks(context, table)
        .into_iter()
        .map(|names| [names, row![count]].concat())
        .collect()
}

fn indexes(_: &Context, table: &Table) -> Vec<Row> {
    table
        .indexes
        .iter()
        .map(|index| {
            row![
                table.oid,
                index.oid,
                &*table.schema,
                &*table.name,
                &*index.name
            ]
        })
        .collect()
}
