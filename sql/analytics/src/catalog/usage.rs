//! The views and functions of statement statistics and index advice.

use sql_executor::{Context, Row, StatementKey};
use sql_types::{Datum, Result};

use super::names::user_oid;
use super::{Declaration, Source};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_060,
        name: "pg_stat_statements",
        columns: "userid oid, dbid oid, toplevel bool=t, queryid int8, query text, plans int8=0, \
            total_plan_time float8=0,
            min_plan_time float8=0, max_plan_time float8=0, mean_plan_time float8=0, \
            stddev_plan_time float8=0, calls int8,
            total_exec_time float8, min_exec_time float8, max_exec_time float8, mean_exec_time \
            float8, stddev_exec_time float8, rows int8,
            shared_blks_hit int8, shared_blks_read int8=0, shared_blks_dirtied int8, \
            shared_blks_written int8=0, local_blks_hit int8=0,
            local_blks_read int8=0, local_blks_dirtied int8=0, local_blks_written int8=0, \
            temp_blks_read int8=0, temp_blks_written int8=0,
            blk_read_time float8=0, blk_write_time float8=0, temp_blk_read_time float8=0, \
            temp_blk_write_time float8=0, wal_records int8=0,
            wal_fpi int8=0, wal_bytes numeric=0, jit_functions int8=0, jit_generation_time \
            float8=0, jit_inlining_count int8=0,
            jit_inlining_time float8=0, jit_optimization_count int8=0, jit_optimization_time \
            float8=0, jit_emission_count int8=0,
            jit_emission_time float8=0",
        source: Source::Catalog(statements),
    },
    Declaration {
        oid: 12_061,
        name: "pg_stat_statements_info",
        columns: "dealloc int8, stats_reset timestamptz",
        source: Source::Catalog(|context| {
            let (evictions, since) = context.statement_evictions();
            vec![row![evictions as i64, Datum::Timestamp(since)]]
        }),
    },
    Declaration {
        oid: 12_062,
        name: "pg_index_advice",
        columns: "relid oid, schemaname name, relname name, indexdef text, scans int8, rows_read \
            int8, rows_returned int8,
            last_scan timestamptz",
        source: Source::Catalog(advice),
    },
];

fn statements(context: &Context) -> Vec<Row> {
    let rows = context
        .statement_totals()
        .into_iter()
        .map(|(key, text, totals)| {
            row![
                user_oid(&key.role),
                key.database,
                text.is_some().then_some(key.query),
                text.as_deref().unwrap_or("<insufficient privilege>"),
                totals.calls as i64,
                totals.total_time,
                totals.min_time,
                totals.max_time,
                totals.mean_time,
                (totals.squared_error / totals.calls as f64).sqrt(),
                totals.rows as i64,
                totals.keys_read as i64,
                totals.keys_written as i64,
            ]
        });
    rows.collect()
}

fn advice(context: &Context) -> Vec<Row> {
    let rows = context.index_advice().into_iter().map(|advice| {
        let table = advice.table;
        let [scans, read, returned] =
            [advice.scans, advice.rows_read, advice.rows_returned].map(|count| count as i64);
        row![
            table.oid,
            &*table.schema,
            &*table.name,
            advice.definition,
            scans,
            read,
            returned,
            Datum::Timestamp(advice.last_scan)
        ]
    });
    rows.collect()
}

/// The arguments are a role, a database and a query. Zero stands for any.
pub(super) fn reset_statements(context: &Context, args: &[Datum]) -> Result<()> {
    let chosen: Vec<_> = args.iter().filter_map(Datum::as_int).collect();
    let matches = |key: &StatementKey| {
        chosen
            .iter()
            .zip([user_oid(&key.role).into(), key.database.into(), key.query])
            .all(|(chosen, own)| [0, own].contains(chosen))
    };
    context.reset_statements(if chosen.iter().all(|value| *value == 0) {
        None
    } else {
        Some(&matches)
    })
}
