//! Names with a fixed meaning: schemas, roles and options.

pub(crate) const NAME_BYTES_MAX: usize = 63;

/// Stands for the session's own temporary schema, whose name is this and a number.
pub(crate) const TEMPORARY_SCHEMA: &str = "pg_temp";

pub(crate) use sql_planner::acl::PUBLIC;

/// Its only member is the owner of the database.
pub(crate) const DATABASE_OWNER: &str = "pg_database_owner";
pub(crate) const MONITOR: &str = "pg_monitor";
pub(crate) const READ_ALL_DATA: &str = "pg_read_all_data";
/// Its members see the statements of all sessions.
pub(crate) const READ_ALL_STATS: &str = "pg_read_all_stats";
pub(crate) const SIGNAL_BACKEND: &str = "pg_signal_backend";
pub(crate) const WRITE_ALL_DATA: &str = "pg_write_all_data";

/// The roles of which [`MONITOR`] is a member.
pub(crate) const MONITORING_ROLES: [&str; 3] = [
    "pg_read_all_settings",
    READ_ALL_STATS,
    "pg_stat_scan_tables",
];

/// The roles that every database has.
pub const PREDEFINED_ROLES: [&str; 8] = [
    DATABASE_OWNER,
    MONITOR,
    READ_ALL_DATA,
    SIGNAL_BACKEND,
    WRITE_ALL_DATA,
    MONITORING_ROLES[0],
    MONITORING_ROLES[1],
    MONITORING_ROLES[2],
];

/// The storage parameter that makes a materialized view continuous.
pub(crate) const CONTINUOUS_OPTION: &str = "continuous";

pub(crate) fn is_temporary_schema(name: &str) -> bool {
    name.starts_with(TEMPORARY_SCHEMA)
}

pub(crate) fn is_system_schema(name: &str) -> bool {
    matches!(name, "pg_catalog" | "information_schema")
}

/// No user of the server can have this name, because it contains a space.
pub(crate) fn retired_role_name(name: &str, number: usize) -> String {
    let suffix = if number == 1 {
        " (deleted)".to_owned()
    } else {
        format!(" (deleted {number})")
    };
    format!(
        "{}{suffix}",
        &name[..name.floor_char_boundary(NAME_BYTES_MAX - suffix.len())]
    )
}
