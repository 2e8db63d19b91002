//! Reads a table's rows in short statements, which hold no snapshot and no lock for long.

use super::catalog::{self, Table};
use super::source::{self, Source};
use super::tracker::Tracker;
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Datum;
use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

const SETTINGS: [(&str, &str); 2] = [
    // The stream waits for each statement, so none may wait for DDL.
    ("lock_timeout", "20ms"),
    // Without statistics, the planner could sort the whole table for each chunk.
    ("enable_sort", "off"),
];
/// Together, they cover the usual round trip to a synchronous standby.
const VISIBILITY_ATTEMPTS: usize = 25;
const VISIBILITY_PAUSE: Duration = Duration::from_millis(2);
/// With more partitions, the whole table is read.
const CONDITIONS_MAX: usize = 100;

const PARTITION_CONDITIONS: &str = "
    SELECT string_agg(coalesce(pg_get_partition_constraintdef(oid), 'true'), ' OR ')
    FROM pg_catalog.unnest($1::oid[]) oid";

pub(super) type Visitor<'a> = &'a mut dyn FnMut(&[Datum<'_>]) -> Result<()>;

/// Some consecutive rows, in the order of the primary key.
pub(super) struct Chunk<'a> {
    /// In SQL syntax.
    pub(super) condition: &'a str,
    /// The primary key of the row before the first. Empty at the table's start.
    pub(super) after: &'a [String],
    pub(super) rows_max: usize,
}

/// It connects when it is needed.
#[derive(Default)]
pub(super) struct Reader(Option<Connection>);

/// Reads one table, and sees every change of it that has been streamed.
pub(super) struct TableReader<'a> {
    connection: &'a mut Connection,
    pub(super) table: &'a Table,
}

impl Reader {
    /// Fails with [`Error::Transient`] if a query would return an older row than the stream has.
    pub(super) fn open<'a>(
        &'a mut self,
        source: &mut Source<'_>,
        tracker: &'a mut Tracker,
    ) -> Result<TableReader<'a>> {
        let mut attempts = 1;
        while !tracker.unseen.prune(&mut source.catalog)? {
            if attempts == VISIBILITY_ATTEMPTS {
                return Err(Error::Transient(
                    "a commit is waiting for a synchronous standby".into(),
                ));
            }
            attempts += 1;
            sleep(VISIBILITY_PAUSE);
        }
        let connection = match self.0.take() {
            Some(connection) => connection,
            None => source::connect(&source.setup.postgres, &SETTINGS)?,
        };
        let connection = self.0.insert(connection);
        let table = &tracker.table;
        connection.query::<1>(
            "SELECT set_config('search_path', $1, false)",
            &[&table.search_path],
        )?;
        Ok(TableReader { connection, table })
    }

    /// Call it after any error, which can leave rows unread.
    pub(super) fn close(&mut self) {
        self.0 = None;
    }
}

impl TableReader<'_> {
    /// A condition that includes the rows of these partitions. The role need not have access to a
    /// partition itself, so it is read through the table.
    pub(super) fn condition_for(&mut self, partitions: &BTreeSet<u32>) -> Result<String> {
        let existing: Vec<_> = partitions.intersection(&self.table.relation_oids).collect();
        if existing.is_empty() || existing.len() > CONDITIONS_MAX {
            return Ok((!existing.is_empty()).to_string());
        }
        let [condition] = self
            .connection
            .query_one(PARTITION_CONDITIONS, &[&catalog::array(existing)])?;
        Ok(condition)
    }

    pub(super) fn read_chunk(&mut self, chunk: &Chunk<'_>, visit: Visitor<'_>) -> Result<()> {
        let table = self.table;
        let key = table.column_list(table.primary_key.iter().copied());
        let mut condition = format!("({})", chunk.condition);
        if !chunk.after.is_empty() {
            condition += &format!(" AND ({key}) > {}", self.key_parameters(0));
        }
        let select = format!(
            "SELECT {} FROM {} WHERE {condition} ORDER BY {key} LIMIT {}",
            table.column_list(0..table.columns.len()),
            table.reference(),
            chunk.rows_max
        );
        let parameters: Vec<_> = chunk.after.iter().map(String::as_str).collect();
        self.select(&select, &parameters, visit)
    }

    /// Reads `columns` of the rows with these primary keys. A value that is invalid for its type
    /// fails the query before any row, and is found by bisection.
    pub(super) fn look_up(
        &mut self,
        columns: &str,
        primary_keys: &[Vec<String>],
        visit: Visitor<'_>,
    ) -> Result<()> {
        if primary_keys.is_empty() {
            return Ok(());
        }
        let table = self.table;
        let tuples: Vec<_> = (0..primary_keys.len())
            .map(|row| self.key_parameters(row))
            .collect();
        let select = format!(
            "SELECT {columns} FROM {} WHERE ({}) IN (VALUES {})",
            table.reference(),
            table.column_list(table.primary_key.iter().copied()),
            tuples.join(", ")
        );
        let parameters: Vec<_> = primary_keys.iter().flatten().map(String::as_str).collect();
        match self.select(&select, &parameters, visit) {
            Err(Error::InvalidValue(_)) if primary_keys.len() == 1 => Ok(()),
            Err(Error::InvalidValue(_)) => primary_keys
                .chunks(primary_keys.len().div_ceil(2))
                .try_for_each(|half| self.look_up(columns, half, visit)),
            outcome => outcome,
        }
    }

    /// The placeholders for one of a statement's primary keys, such as `($3::int, $4::text)`.
    fn key_parameters(&self, row: usize) -> String {
        let numbers = row * self.table.primary_key.len() + 1..;
        let placeholders: Vec<_> = numbers
            .zip(self.table.key_columns())
            .map(|(number, column)| format!("${number}::{}", column.type_name))
            .collect();
        format!("({})", placeholders.join(", "))
    }

    fn select(&mut self, statement: &str, parameters: &[&str], visit: Visitor<'_>) -> Result<()> {
        self.connection
            .for_each_row(statement, parameters, |values| {
                let row: Vec<_> = values
                    .iter()
                    .map(|value| value.map_or(Datum::Null, Datum::Text))
                    .collect();
                visit(&row)
            })
    }
}
