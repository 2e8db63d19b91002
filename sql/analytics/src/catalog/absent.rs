//! Catalogs of objects that cannot be created here. They are empty, but clients join them when they
//! describe or dump a database.

use sql_planner::metadata::Oid;

/// The OID, name and columns of each.
pub(super) const TABLES: &[(Oid, &str, &str)] = &[
    (
        2602,
        "pg_amop",
        "oid oid, amopfamily oid, amoplefttype oid, amoprighttype oid, amopstrategy int2, amopopr \
         oid, amopmethod oid, amoppurpose char, amopsortfamily oid",
    ),
    (
        2603,
        "pg_amproc",
        "oid oid, amprocfamily oid, amproclefttype oid, amprocrighttype oid, amprocnum int2, \
         amproc regproc",
    ),
    (
        2607,
        "pg_conversion",
        "oid oid, conname name, connamespace oid, conowner oid, conforencoding int4, contoencoding \
         int4, conproc regproc, condefault bool",
    ),
    (
        3466,
        "pg_event_trigger",
        "oid oid, evtname name, evtevent name, evtowner oid, evtfoid oid, evtenabled char, evttags \
         _text",
    ),
    (
        2328,
        "pg_foreign_data_wrapper",
        "oid oid, fdwname name, fdwowner oid, fdwhandler oid, fdwvalidator oid, fdwacl _text, \
         fdwoptions _text",
    ),
    (
        1417,
        "pg_foreign_server",
        "oid oid, srvname name, srvowner oid, srvfdw oid, srvtype text, srvversion text, srvacl \
         _text, srvoptions _text",
    ),
    (
        3118,
        "pg_foreign_table",
        "ftrelid oid, ftserver oid, ftoptions _text",
    ),
    (
        2995,
        "pg_largeobject_metadata",
        "oid oid, lomowner oid, lomacl _text",
    ),
    (
        6104,
        "pg_publication",
        "oid oid, pubname name, pubowner oid, puballtables bool, pubinsert bool, pubupdate bool, \
         pubdelete bool, pubtruncate bool, pubviaroot bool",
    ),
    (
        6237,
        "pg_publication_namespace",
        "oid oid, pnpubid oid, pnnspid oid",
    ),
    (
        6106,
        "pg_publication_rel",
        "oid oid, prpubid oid, prrelid oid, prqual text, prattrs int2vector",
    ),
    (
        12030,
        "pg_seclabels",
        "objoid oid, classoid oid, objsubid int4, objtype text, objnamespace oid, objname text, \
         provider text, label text",
    ),
    (
        3592,
        "pg_shseclabel",
        "objoid oid, classoid oid, provider text, label text",
    ),
    (
        3381,
        "pg_statistic_ext",
        "oid oid, stxrelid oid, stxname name, stxnamespace oid, stxowner oid, stxstattarget int4, \
         stxkeys int2vector, stxkind _char, stxexprs text",
    ),
    (
        6100,
        "pg_subscription",
        "oid oid, subdbid oid, subname name, subowner oid, subenabled bool, subbinary bool, \
         substream bool, subtwophasestate char, subdisableonerr bool, subconninfo text, \
         subslotname name, subsynccommit text, subpublications _text, subskiplsn text",
    ),
    (
        3576,
        "pg_transform",
        "oid oid, trftype oid, trflang oid, trffromsql regproc, trftosql regproc",
    ),
    (2613, "pg_largeobject", "loid oid, pageno int4, data bytea"),
    (
        12490,
        "pg_prepared_xacts",
        "transaction int8, gid text, prepared timestamptz, owner name, database name",
    ),
    (
        12468,
        "pg_publication_tables",
        "pubname name, schemaname name, tablename name, attnames _name, rowfilter text",
    ),
    (6000, "pg_replication_origin", "roident oid, roname text"),
    (
        12257,
        "pg_replication_slots",
        "slot_name name, plugin name, slot_type text, datoid oid, database name, temporary bool, \
         active bool, active_pid int4, xmin int8, catalog_xmin int8, restart_lsn text, \
         confirmed_flush_lsn text, wal_status text, safe_wal_size int8, two_phase bool",
    ),
    (
        12423,
        "pg_rules",
        "schemaname name, tablename name, rulename name, definition text",
    ),
    (
        3596,
        "pg_seclabel",
        "objoid oid, classoid oid, objsubid int4, provider text, label text",
    ),
    (
        12463,
        "pg_stats_ext_exprs",
        "schemaname name, tablename name, statistics_schemaname name, statistics_name name, \
         statistics_owner name, expr text, inherited bool, null_frac float4, avg_width int4, \
         n_distinct float4, most_common_vals _text, most_common_freqs _float4, histogram_bounds \
         _text, correlation float4, most_common_elems _text, most_common_elem_freqs _float4, \
         elem_count_histogram _float4",
    ),
    (
        6102,
        "pg_subscription_rel",
        "srsubid oid, srrelid oid, srsubstate char, srsublsn text",
    ),
    (
        1418,
        "pg_user_mapping",
        "oid oid, umuser oid, umserver oid, umoptions _text",
    ),
    (
        12327,
        "pg_user_mappings",
        "umid oid, srvid oid, srvname name, umuser oid, usename name, umoptions _text",
    ),
];

/// The same in `information_schema`.
pub(super) const STANDARD_TABLES: &[(Oid, &str, &str)] = &[
    (
        13703,
        "column_options",
        "table_catalog name, table_schema name, table_name name, column_name name, option_name \
         name, option_value varchar",
    ),
    (
        13711,
        "foreign_data_wrapper_options",
        "foreign_data_wrapper_catalog name, foreign_data_wrapper_name name, option_name name, \
         option_value varchar",
    ),
    (
        13715,
        "foreign_data_wrappers",
        "foreign_data_wrapper_catalog name, foreign_data_wrapper_name name, \
         authorization_identifier name, library_name varchar, foreign_data_wrapper_language \
         varchar",
    ),
    (
        13724,
        "foreign_server_options",
        "foreign_server_catalog name, foreign_server_name name, option_name name, option_value \
         varchar",
    ),
    (
        13728,
        "foreign_servers",
        "foreign_server_catalog name, foreign_server_name name, foreign_data_wrapper_catalog \
         name, foreign_data_wrapper_name name, foreign_server_type varchar, \
         foreign_server_version varchar, authorization_identifier name",
    ),
    (
        13737,
        "foreign_table_options",
        "foreign_table_catalog name, foreign_table_schema name, foreign_table_name name, \
         option_name name, option_value varchar",
    ),
    (
        13741,
        "foreign_tables",
        "foreign_table_catalog name, foreign_table_schema name, foreign_table_name name, \
         foreign_server_catalog name, foreign_server_name name",
    ),
    (
        13348,
        "routine_column_usage",
        "specific_catalog name, specific_schema name, specific_name name, routine_catalog name, \
         routine_schema name, routine_name name, table_catalog name, table_schema name, \
         table_name name, column_name name",
    ),
    (
        13362,
        "routine_routine_usage",
        "specific_catalog name, specific_schema name, specific_name name, routine_catalog name, \
         routine_schema name, routine_name name",
    ),
    (
        13367,
        "routine_sequence_usage",
        "specific_catalog name, specific_schema name, specific_name name, routine_catalog name, \
         routine_schema name, routine_name name, sequence_catalog name, sequence_schema name, \
         sequence_name name",
    ),
    (
        13372,
        "routine_table_usage",
        "specific_catalog name, specific_schema name, specific_name name, routine_catalog name, \
         routine_schema name, routine_name name, table_catalog name, table_schema name, \
         table_name name",
    ),
    (
        13430,
        "transforms",
        "udt_catalog name, udt_schema name, udt_name name, specific_catalog name, specific_schema \
         name, specific_name name, group_name name, transform_type varchar",
    ),
    (
        13750,
        "user_mapping_options",
        "authorization_identifier name, foreign_server_catalog name, foreign_server_name name, \
         option_name name, option_value varchar",
    ),
    (
        13755,
        "user_mappings",
        "authorization_identifier name, foreign_server_catalog name, foreign_server_name name",
    ),
];
