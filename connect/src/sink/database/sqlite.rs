//! A sink's connection to SQLite. A BLOB never equals a string literal, so bytes are bound as TEXT
//! unless they are binary.

use super::{BATCH_KEYS, Cell, Chooser, Database, Dialect, Visitor, one_run_each};
use crate::error::{Error, Result};
use crate::sink::value::as_text;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, params_from_iter};
use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// SQLite gives its WAL and its other files the mode of the database.
const OWNER_ONLY: u32 = 0o600;

const DIALECT: Dialect = Dialect {
    bytes_type: "text",
    unique_key: "key",
    finish_table: |_| String::new(),
    has_prefix: "instr(CAST(key AS blob), CAST($1 AS blob)) = 1",
    find_table: "SELECT '' FROM sqlite_schema WHERE lower(name) = $1",
};

pub(super) struct Sqlite {
    connection: Connection,
    path: PathBuf,
    inode: u64,
}

pub(super) fn open(path: &Path, may_create: bool) -> Result<Sqlite> {
    // Closing a file that exists would release the locks of this process's other connections.
    if may_create && !path.exists() {
        let mut options = File::options();
        let created = options
            .create(true)
            .append(true)
            .mode(OWNER_ONLY)
            .open(path);
        created.map_err(|error| Error::Fatal(format!("cannot create the database: {error}")))?;
    }
    let mut database = Sqlite {
        connection: Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?,
        path: path.into(),
        inode: path.metadata()?.ino(),
    };
    if database.query("PRAGMA encoding", &[])? != [[b"UTF-8"]] {
        return Err(Error::Fatal("the database's encoding must be UTF-8".into()));
    }
    if may_create {
        // Readers must not block the sink, and a commit must be durable before its cursor is
        // acknowledged.
        database.execute("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
    }
    Ok(database)
}

impl Database for Sqlite {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn identity(&mut self) -> Result<String> {
        Ok(self.connection.path().unwrap_or_default().into())
    }

    fn begin(&mut self) -> Result<()> {
        self.execute("BEGIN IMMEDIATE")
    }

    fn begin_reading(&mut self) -> Result<()> {
        self.execute("BEGIN DEFERRED")
    }

    /// SQLite has one writer at a time.
    fn begin_exclusive(&mut self) -> Result<()> {
        self.begin()
    }

    /// In WAL mode, SQLite commits to a file that has been deleted. Such a commit must not be
    /// acknowledged.
    fn execute(&mut self, statements: &str) -> Result<()> {
        self.connection.execute_batch(statements)?;
        let is_same_file = self
            .path
            .metadata()
            .is_ok_and(|metadata| metadata.ino() == self.inode);
        if is_same_file {
            Ok(())
        } else {
            Err(Error::Fatal(format!(
                "{} was deleted or replaced",
                self.path.display()
            )))
        }
    }

    fn run(&mut self, sql: &str, runs: &[Vec<Cell<'_>>], visit: Visitor<'_>) -> Result<()> {
        run(&self.connection, sql, runs, visit)
    }

    /// SQLite allows deleting the rows that a running query has returned.
    fn delete_selected(
        &mut self,
        select: &str,
        prefix: &[u8],
        choose: Chooser<'_>,
        delete: &str,
    ) -> Result<()> {
        let connection = &self.connection;
        let mut finish = |mut keys: Vec<Vec<u8>>| {
            choose(&mut keys)?;
            run(connection, delete, &one_run_each(&keys), &mut |_| Ok(()))
        };
        let mut batch = Vec::new();
        run(connection, select, &[vec![Some(prefix)]], &mut |row| {
            batch.extend(row[0].map(Vec::from));
            if batch.len() == BATCH_KEYS {
                finish(std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
        finish(batch)
    }
}

fn run(
    connection: &Connection,
    sql: &str,
    runs: &[Vec<Cell<'_>>],
    visit: Visitor<'_>,
) -> Result<()> {
    let mut statement = connection.prepare_cached(&sql.replace('$', "?"))?;
    let columns = statement.column_count();
    for parameters in runs {
        let mut rows =
            statement.query(params_from_iter(parameters.iter().copied().map(parameter)))?;
        while let Some(row) = rows.next()? {
            let cells: std::result::Result<Vec<_>, _> = (0..columns)
                .map(|column| row.get_ref_unwrap(column).as_bytes_or_null())
                .collect();
            visit(&cells.map_err(|_| {
                Error::Fatal("SQLite returned a number; declare the columns as TEXT".into())
            })?)?;
        }
    }
    Ok(())
}

fn parameter(cell: Cell<'_>) -> ValueRef<'_> {
    cell.map_or(ValueRef::Null, |bytes| {
        as_text(bytes).map_or(ValueRef::Blob(bytes), ValueRef::from)
    })
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Error {
        let kind = match error.sqlite_error_code() {
            Some(
                ErrorCode::DatabaseBusy
                | ErrorCode::FileLockingProtocolFailed
                | ErrorCode::DiskFull,
            ) => Error::Transient,
            _ => Error::Fatal,
        };
        kind(format!("SQLite: {error}"))
    }
}
