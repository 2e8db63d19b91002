//! The table `corewheel_sinks`, which holds each sink's name and cursor, and keeps two sinks from
//! writing the same rows.

use super::table::Table;
use crate::error::{Error, Result};
use crc::{CRC_64_XZ, Crc};

const OWN_ROW: &str = "table_name = $1 AND prefix = $2";
/// The cursor while `--discard-keys` is unfinished. No cursor of the server is this short.
const FENCE: &[u8] = b"reset";

/// Starts a transaction in which no other connector adds or removes a sink. Returns the name of
/// this one, if it is registered.
pub(super) fn lock(
    table: &mut Table<'_>,
    namespace: &str,
    wanted_name: Option<&str>,
) -> Result<Option<String>> {
    let dialect = table.database.dialect();
    table.database.begin_exclusive()?;
    // PostgreSQL's IF NOT EXISTS would require the CREATE privilege at every start.
    if !table.database.has_table("corewheel_sinks")? {
        table.database.execute(&format!(
            "CREATE TABLE corewheel_sinks (table_name text, prefix text, namespace text NOT NULL, \
             name text NOT NULL, cursor {} NOT NULL,
            PRIMARY KEY (table_name, prefix), UNIQUE (namespace, name))",
            dialect.bytes_type
        ))?;
    }
    let mut found = None;
    for row in table.database.query(
        "SELECT name, namespace, prefix FROM corewheel_sinks WHERE table_name = $1",
        &[table.name.as_bytes()],
    )? {
        let [name, owner, prefix] =
            std::array::from_fn(|column| String::from_utf8_lossy(&row[column]).into_owned());
        if owner == namespace
            && prefix == table.prefix
            && wanted_name.is_none_or(|wanted| wanted == name)
        {
            found = Some(name);
        } else if owner != namespace
            || prefix.starts_with(table.prefix)
            || table.prefix.starts_with(&prefix)
        {
            let conflict = format!(
                "sink {name} already writes the prefix {prefix:?} of namespace {owner} to {}",
                table.name
            );
            return Err(Error::Fatal(format!(
                "{conflict}; use another --table, or --drop that sink"
            )));
        }
    }
    Ok(found)
}

/// A database that is deleted and created again gets the same name, and so leaves no abandoned
/// sink.
pub(super) fn default_name(table: &mut Table<'_>) -> Result<String> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let identity = [&host, &table.database.identity()?, table.prefix].join("\0");
    Ok(format!(
        "{}-{:016x}",
        table.name,
        Crc::<u64>::new(&CRC_64_XZ).checksum(identity.as_bytes())
    ))
}

pub(super) fn insert(table: &mut Table<'_>, namespace: &str, name: &str) -> Result<()> {
    query(
        table,
        "INSERT INTO corewheel_sinks VALUES ($1, $2, $3, $4, '')",
        &[namespace.as_bytes(), name.as_bytes()],
    )
    .map(drop)
}

pub(super) fn remove(table: &mut Table<'_>) -> Result<()> {
    query(
        table,
        &format!("DELETE FROM corewheel_sinks WHERE {OWN_ROW}"),
        &[],
    )
    .map(drop)
}

/// Makes all sinks of the table copy their keys again.
pub(super) fn reset_cursors(table: &mut Table<'_>) -> Result<()> {
    table
        .database
        .query(
            "UPDATE corewheel_sinks SET cursor = '' WHERE table_name = $1",
            &[table.name.as_bytes()],
        )
        .map(drop)
}

pub(super) fn cursor(table: &mut Table<'_>) -> Result<Vec<u8>> {
    let select = format!("SELECT cursor FROM corewheel_sinks WHERE {OWN_ROW}");
    let cursor = query(table, &select, &[])?.ok_or_else(dropped)?;
    if cursor == FENCE {
        return Err(Error::Fatal(
            "a reset of the sink is unfinished; unless it is still running, pass --reset \
             --discard-keys again"
                .into(),
        ));
    }
    Ok(cursor)
}

/// Keeps all connectors from committing a page, until the sink is registered again.
pub(super) fn fence(table: &mut Table<'_>) -> Result<()> {
    let update = format!("UPDATE corewheel_sinks SET cursor = $3 WHERE {OWN_ROW}");
    query(table, &update, &[FENCE]).map(drop)
}

/// False only if this is certainly not the name of one of the table's sinks.
pub(super) fn may_list(table: &mut Table<'_>, name: &str) -> Result<bool> {
    if !table.database.has_table("corewheel_sinks")? {
        return Ok(false);
    }
    let select = "SELECT name FROM corewheel_sinks WHERE table_name = $1 AND name = $2";
    let parameters = [table.name.as_bytes(), name.as_bytes()];
    match table.database.query(select, &parameters) {
        // The role of a load needs no access to the registry.
        Err(Error::Fatal(_)) => Ok(true),
        rows => Ok(!rows?.is_empty()),
    }
}

/// Returns false, and writes nothing, unless the stored cursor is `old`.
pub(super) fn swap_cursor(table: &mut Table<'_>, old: &[u8], new: &[u8]) -> Result<bool> {
    let swap = format!(
        "UPDATE corewheel_sinks SET cursor = $4 WHERE {OWN_ROW} AND cursor = $3 RETURNING name"
    );
    Ok(query(table, &swap, &[old, new])?.is_some())
}

pub(super) fn dropped() -> Error {
    Error::Fatal("the sink was dropped: its row in corewheel_sinks is gone".into())
}

/// Binds the table's name and prefix before `parameters`, and returns a single value.
fn query(table: &mut Table<'_>, sql: &str, parameters: &[&[u8]]) -> Result<Option<Vec<u8>>> {
    let parameters = [
        &[table.name.as_bytes(), table.prefix.as_bytes()],
        parameters,
    ]
    .concat();
    Ok(table
        .database
        .query(sql, &parameters)?
        .into_iter()
        .flatten()
        .next())
}
