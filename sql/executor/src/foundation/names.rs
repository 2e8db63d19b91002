//! Names with a fixed meaning: schemas, roles and options.

pub(crate) const NAME_BYTES_MAX: usize = 63;

/// Stands for the session's own temporary schema, whose name is this and a number.
pub(crate) const TEMPORARY_SCHEMA: &str = "pg_temp";

/// The grantee that stands for every user.
pub(crate) const PUBLIC: &str = "public";

/// The only predefined role. Its members see the statements of all sessions.
pub(crate) const MONITOR: &str = "pg_monitor";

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
