//! What differs between PostgreSQL and SQLite. Parameters (`$1`, ...) and result columns are text
//! or bytes, so statements cast integers.

mod postgres;
mod sqlite;

use crate::error::{Error, Result};
use crate::postgres::config::Config;
use percent_encoding::percent_decode_str;
use std::path::{Path, PathBuf};

/// `None` is NULL.
pub(super) type Cell<'a> = Option<&'a [u8]>;
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&[Cell<'_>]) -> Result<()>;
/// Retains the keys of a batch whose rows are to be deleted.
pub(super) type Chooser<'a> = &'a mut dyn FnMut(&mut Vec<Vec<u8>>) -> Result<()>;

const BATCH_KEYS: usize = 1000;

pub(super) struct Dialect {
    /// The type of a binary-safe column that can be compared with a string literal.
    pub(super) bytes_type: &'static str,
    /// The expression of the unique index on keys.
    pub(super) unique_key: &'static str,
    /// Further statements for a new table, given its name.
    pub(super) finish_table: fn(&str) -> String,
    /// The condition that `key` starts with `$1`.
    pub(super) has_prefix: &'static str,
    /// Returns a row if the table `$1` exists.
    pub(super) find_table: &'static str,
}

/// A connection. After an error it must be dropped, which rolls its transaction back.
pub(super) trait Database {
    fn dialect(&self) -> &'static Dialect;

    /// Distinguishes this database from the others that this machine can reach.
    fn identity(&mut self) -> Result<String>;

    fn begin(&mut self) -> Result<()>;

    /// Starts a transaction that only reads, and so waits for no other.
    fn begin_reading(&mut self) -> Result<()>;

    /// Starts a transaction that waits for all others of its kind.
    fn begin_exclusive(&mut self) -> Result<()>;

    fn execute(&mut self, statements: &str) -> Result<()>;

    /// Runs a statement once for each list of parameters, and streams the resulting rows.
    fn run(&mut self, sql: &str, runs: &[Vec<Cell<'_>>], visit: Visitor<'_>) -> Result<()>;

    /// Within a transaction, runs `delete` for each key that `select` returns for `prefix` and that
    /// `choose` retains.
    fn delete_selected(
        &mut self,
        select: &str,
        prefix: &[u8],
        choose: Chooser<'_>,
        delete: &str,
    ) -> Result<()>;

    /// Collects a small result, with NULL as an empty value.
    fn query(&mut self, sql: &str, parameters: &[&[u8]]) -> Result<Vec<Vec<Vec<u8>>>> {
        let mut rows = Vec::new();
        self.run(
            sql,
            &[parameters.iter().copied().map(Some).collect()],
            &mut |row| {
                rows.push(
                    row.iter()
                        .map(|cell| cell.unwrap_or_default().to_vec())
                        .collect(),
                );
                Ok(())
            },
        )?;
        Ok(rows)
    }

    fn has_table(&mut self, name: &str) -> Result<bool> {
        Ok(!self
            .query(self.dialect().find_table, &[name.as_bytes()])?
            .is_empty())
    }
}

/// The parameters of a statement that runs once for each key.
pub(super) fn one_run_each<'a>(keys: &'a [impl AsRef<[u8]>]) -> Vec<Vec<Cell<'a>>> {
    keys.iter().map(|key| vec![Some(key.as_ref())]).collect()
}

pub(super) enum Location {
    Postgres(Box<Config>),
    Sqlite(PathBuf),
}

impl Location {
    pub(super) fn parse(url: &str, password_file: Option<&Path>) -> Result<Location> {
        let invalid = || {
            Error::Usage(
                "invalid URL; expected postgres://user@host:port/database or \
                 sqlite:///absolute/path"
                    .into(),
            )
        };
        match url.split_once(':') {
            Some(("postgres" | "postgresql", _)) => {
                Config::parse(url, password_file).map(|config| Location::Postgres(config.into()))
            }
            Some(("sqlite", path)) if !path.contains('?') && !path.ends_with(":memory:") => {
                let path = percent_decode_str(path.trim_prefix("//"))
                    .decode_utf8()
                    .map_err(|_| invalid())?;
                std::path::absolute(&*path)
                    .map(Location::Sqlite)
                    .map_err(|_| invalid())
            }
            _ => Err(invalid()),
        }
    }

    pub(super) fn open(&self, may_create: bool) -> Result<Box<dyn Database>> {
        Ok(match self {
            Location::Postgres(config) => Box::new(postgres::Postgres::open(config)?),
            Location::Sqlite(path) => Box::new(
                sqlite::open(path, may_create).map_err(|error| error.about(path.display()))?,
            ),
        })
    }
}
