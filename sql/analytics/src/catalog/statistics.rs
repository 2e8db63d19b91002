//! The statistics views. Accesses are not counted, so those columns are NULL. Clients also use the
//! views to list tables and indexes.

use sql_executor::{Context, Row};
use sql_planner::metadata::{Oid, Table, TableKind};
use sql_types::{Interval, Result};

use super::Source::{Empty, PerRelation};
use super::{Declaration, Source};

const ONE_ROW: Source = Source::Catalog(|_| vec![Vec::new()]);

const TABLE_COLUMNS: &str = "relid oid, schemaname name, relname name, seq_scan int8=null, \
    seq_tup_read int8=null, idx_scan int8=null,
    idx_tup_fetch int8=null, n_tup_ins int8=null, n_tup_upd int8=null, n_tup_del int8=null, \
    n_live_tup int8, n_dead_tup int8=null,
    last_vacuum timestamptz=null, last_autovacuum timestamptz=null, last_analyze timestamptz=null, \
    last_autoanalyze timestamptz=null, n_tup_hot_upd int8=null, n_mod_since_analyze int8=null, \
    n_ins_since_vacuum int8=null, vacuum_count int8=null, autovacuum_count int8=null, \
    analyze_count int8=null, autoanalyze_count int8=null";
const TRANSACTION_COLUMNS: &str = "relid oid, schemaname name, relname name, seq_scan int8=null, \
    seq_tup_read int8=null, idx_scan int8=null, idx_tup_fetch int8=null, n_tup_ins int8=null, \
    n_tup_upd int8=null, n_tup_del int8=null, n_tup_hot_upd int8=null";
const INDEX_BLOCK_COLUMNS: &str = "relid oid, indexrelid oid, schemaname name, relname name, \
    indexrelname name, idx_blks_read int8=null, idx_blks_hit int8=null";
const SEQUENCE_COLUMNS: &str =
    "relid oid, schemaname name, relname name, blks_read int8=null, blks_hit int8=null";
const BLOCK_COLUMNS: &str = "relid oid, schemaname name, relname name, heap_blks_read int8=null, \
    heap_blks_hit int8=null, idx_blks_read int8=null, idx_blks_hit int8=null, toast_blks_read \
    int8=null, toast_blks_hit int8=null, tidx_blks_read int8=null, tidx_blks_hit int8=null";
const INDEX_COLUMNS: &str = "relid oid, indexrelid oid, schemaname name, relname name, \
    indexrelname name, idx_scan int8=null,
    idx_tup_read int8=null, idx_tup_fetch int8=null";

const fn view(oid: Oid, name: &'static str, columns: &'static str, source: Source) -> Declaration {
    Declaration {
        oid,
        name,
        columns,
        source,
    }
}

// System tables are not stored, so the views about them are empty.
#[rustfmt::skip]
pub(super) const PER_RELATION: &[Declaration] = &[
    view(12_040, "pg_stat_all_tables", TABLE_COLUMNS, PerRelation(tables)),
    view(12_041, "pg_stat_user_tables", TABLE_COLUMNS, PerRelation(tables)),
    view(12_152, "pg_stat_sys_tables", TABLE_COLUMNS, Empty),
    view(12_042, "pg_statio_all_tables", BLOCK_COLUMNS, PerRelation(blocks)),
    view(12_043, "pg_statio_user_tables", BLOCK_COLUMNS, PerRelation(blocks)),
    view(12_175, "pg_statio_sys_tables", BLOCK_COLUMNS, Empty),
    view(12_044, "pg_stat_all_indexes", INDEX_COLUMNS, PerRelation(indexes)),
    view(12_045, "pg_stat_user_indexes", INDEX_COLUMNS, PerRelation(indexes)),
    view(12_188, "pg_stat_sys_indexes", INDEX_COLUMNS, Empty),
    view(12_147, "pg_stat_xact_all_tables", TRANSACTION_COLUMNS, PerRelation(blocks)),
    view(12_166, "pg_stat_xact_user_tables", TRANSACTION_COLUMNS, PerRelation(blocks)),
    view(12_157, "pg_stat_xact_sys_tables", TRANSACTION_COLUMNS, Empty),
    view(12_196, "pg_statio_all_indexes", INDEX_BLOCK_COLUMNS, PerRelation(indexes)),
    view(12_205, "pg_statio_user_indexes", INDEX_BLOCK_COLUMNS, PerRelation(indexes)),
    view(12_201, "pg_statio_sys_indexes", INDEX_BLOCK_COLUMNS, Empty),
    view(12_209, "pg_statio_all_sequences", SEQUENCE_COLUMNS, PerRelation(sequences)),
    view(12_218, "pg_statio_user_sequences", SEQUENCE_COLUMNS, PerRelation(sequences)),
    view(12_214, "pg_statio_sys_sequences", SEQUENCE_COLUMNS, Empty),
];

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_266,
        name: "pg_stat_database",
        columns: "datid oid, datname name, numbackends int4, xact_commit int8, xact_rollback int8, \
                  blks_read int8=null, blks_hit int8=null, tup_returned int8=null, tup_fetched \
                  int8=null, tup_inserted int8=null, tup_updated int8=null, tup_deleted int8=null, \
                  conflicts int8=null, temp_files int8=null, temp_bytes int8=null, deadlocks int8, \
                  checksum_failures int8=null, checksum_last_failure timestamptz=null, \
                  blk_read_time float8=null, blk_write_time float8=null, session_time float8=null, \
                  active_time float8=null, idle_in_transaction_time float8=null, sessions int8, \
                  sessions_abandoned int8=null, sessions_fatal int8=null, sessions_killed \
                  int8=null, stats_reset timestamptz=null",
        source: Source::Engine(|selection| Box::pin(databases(selection.context))),
    },
    Declaration {
        oid: 12_271,
        name: "pg_stat_database_conflicts",
        columns: "datid oid, datname name, confl_tablespace int8=null, confl_lock int8=null, \
                  confl_snapshot int8=null, confl_bufferpin int8=null, confl_deadlock int8=null",
        source: Source::View("SELECT oid, datname FROM pg_database"),
    },
    Declaration {
        oid: 12_285,
        name: "pg_stat_archiver",
        columns: "archived_count int8=null, last_archived_wal text=null, last_archived_time \
                  timestamptz=null, failed_count int8=null, last_failed_wal text=null, \
                  last_failed_time timestamptz=null, stats_reset timestamptz=null",
        source: ONE_ROW,
    },
    Declaration {
        oid: 12_289,
        name: "pg_stat_bgwriter",
        // There is no buffer pool, so no page is ever allocated, written or checkpointed.
        columns: "checkpoints_timed int8=0, checkpoints_req int8=0, checkpoint_write_time \
                  float8=0, checkpoint_sync_time float8=0, buffers_checkpoint int8=0, \
                  buffers_clean int8=0, maxwritten_clean int8=0, buffers_backend int8=0, \
                  buffers_backend_fsync int8=0, buffers_alloc int8=0, stats_reset timestamptz",
        source: Source::View("SELECT pg_postmaster_start_time()"),
    },
    Declaration {
        oid: 12_293,
        name: "pg_stat_wal",
        columns: "wal_records int8=null, wal_fpi int8=null, wal_bytes numeric=null, \
                  wal_buffers_full int8=null, wal_write int8=null, wal_sync int8=null, \
                  wal_write_time float8=null, wal_sync_time float8=null, stats_reset \
                  timestamptz=null",
        source: ONE_ROW,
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

/// The counters cover the sessions of this node since its SQL process started.
async fn databases(context: &Context) -> Result<Vec<Row>> {
    let sessions = context.activity();
    let rows = context.databases().await?.into_iter().map(|database| {
        let own = context.database_counters(database.oid);
        let [commits, rollbacks, deadlocks, connections] =
            [&own.commits, &own.rollbacks, &own.deadlocks, &own.sessions]
                .map(|counter| counter.load(std::sync::atomic::Ordering::Relaxed) as i64);
        let open = sessions
            .iter()
            .filter(|session| session.database.0 == database.oid)
            .count();
        row![
            database.oid,
            database.name,
            open as i64,
            commits,
            rollbacks,
            deadlocks,
            connections
        ]
    });
    Ok(rows.collect())
}

fn sequences(_: &Context, table: &Table) -> Vec<Row> {
    Vec::from_iter(
        table
            .sequence()
            .map(|_| row![table.oid, &*table.schema, &*table.name]),
    )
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
