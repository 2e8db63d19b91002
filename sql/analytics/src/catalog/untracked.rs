//! Statistics views about work that is not tracked here, or that only PostgreSQL does. They are
//! empty, but monitoring tools read them.

use sql_planner::metadata::Oid;

/// The OID, name and columns of each.
pub(super) const TABLES: &[(Oid, &str, &str)] = &[
    (
        12253,
        "pg_stat_gssapi",
        "pid int4, gss_authenticated bool, principal text, encrypted bool",
    ),
    (
        12297,
        "pg_stat_progress_analyze",
        "pid int4, datid oid, datname name, relid oid, phase text, sample_blks_total int8, \
         sample_blks_scanned int8, ext_stats_total int8, ext_stats_computed int8, \
         child_tables_total int8, child_tables_done int8, current_child_table_relid oid",
    ),
    (
        12317,
        "pg_stat_progress_basebackup",
        "pid int4, phase text, backup_total int8, backup_streamed int8, tablespaces_total int8, \
         tablespaces_streamed int8",
    ),
    (
        12307,
        "pg_stat_progress_cluster",
        "pid int4, datid oid, datname name, relid oid, command text, phase text, \
         cluster_index_relid oid, heap_tuples_scanned int8, heap_tuples_written int8, \
         heap_blks_total int8, heap_blks_scanned int8, index_rebuild_count int8",
    ),
    (
        12322,
        "pg_stat_progress_copy",
        "pid int4, datid oid, datname name, relid oid, command text, type text, bytes_processed \
         int8, bytes_total int8, tuples_processed int8, tuples_excluded int8",
    ),
    (
        12312,
        "pg_stat_progress_create_index",
        "pid int4, datid oid, datname name, relid oid, index_relid oid, command text, phase text, \
         lockers_total int8, lockers_done int8, current_locker_pid int8, blocks_total int8, \
         blocks_done int8, tuples_total int8, tuples_done int8, partitions_total int8, \
         partitions_done int8",
    ),
    (
        12302,
        "pg_stat_progress_vacuum",
        "pid int4, datid oid, datname name, relid oid, phase text, heap_blks_total int8, \
         heap_blks_scanned int8, heap_blks_vacuumed int8, index_vacuum_count int8, \
         max_dead_tuples int8, num_dead_tuples int8",
    ),
    (
        12227,
        "pg_stat_replication",
        "pid int4, usesysid oid, usename name, application_name text, client_addr inet, \
         client_hostname text, client_port int4, backend_start timestamptz, backend_xmin int8, \
         state text, sent_lsn text, write_lsn text, flush_lsn text, replay_lsn text, write_lag \
         interval, flush_lag interval, replay_lag interval, sync_priority int4, sync_state text, \
         reply_time timestamptz",
    ),
    (
        12262,
        "pg_stat_replication_slots",
        "slot_name text, spill_txns int8, spill_count int8, spill_bytes int8, stream_txns int8, \
         stream_count int8, stream_bytes int8, total_txns int8, total_bytes int8, stats_reset \
         timestamptz",
    ),
    (
        12244,
        "pg_stat_subscription",
        "subid oid, subname name, pid int4, relid oid, received_lsn text, last_msg_send_time \
         timestamptz, last_msg_receipt_time timestamptz, latest_end_lsn text, latest_end_time \
         timestamptz",
    ),
    (
        12275,
        "pg_stat_user_functions",
        "funcid oid, schemaname name, funcname name, calls int8, total_time float8, self_time \
         float8",
    ),
    (
        12236,
        "pg_stat_wal_receiver",
        "pid int4, status text, receive_start_lsn text, receive_start_tli int4, written_lsn text, \
         flushed_lsn text, received_tli int4, last_msg_send_time timestamptz, \
         last_msg_receipt_time timestamptz, latest_end_lsn text, latest_end_time timestamptz, \
         slot_name text, sender_host text, sender_port int4, conninfo text",
    ),
    (
        12280,
        "pg_stat_xact_user_functions",
        "funcid oid, schemaname name, funcname name, calls int8, total_time float8, self_time \
         float8",
    ),
];
