//! Makes Corewheel equal to the snapshot of a new slot. Rows are replaced in place, so those that
//! still exist stay readable.

use super::catalog::Table;
use super::source::{Schema, Source};
use super::sweep;
use super::target::Target;
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::{Datum, Lsn};
use postgres_protocol::escape::escape_literal;
use std::time::{Duration, Instant};

pub(super) fn run(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<()> {
    // From here on, a crash leads to another copy.
    target.reset(Lsn::default(), 0)?;
    let (schema, start, snapshot_name) = source.create_slot()?;
    let result = copy_snapshot(source, target, &schema, &snapshot_name);
    // The connector is about to exit, and its next start replaces the slot. Until then, this one
    // would only retain WAL.
    if matches!(result, Err(Error::Fatal(_)))
        && let Err(error) = source.drop_slot()
    {
        log!("warning: cannot drop the slot, which retains WAL: {error}");
    }
    result?;
    target.reset(start, schema.digest)
}

fn copy_snapshot(
    source: &mut Source<'_>,
    target: &mut Target<'_>,
    schema: &Schema,
    snapshot_name: &str,
) -> Result<()> {
    let mut snapshot = Connection::open(source.config, &[])?;
    snapshot.execute(&format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}",
        escape_literal(snapshot_name)
    ))?;
    for table in &schema.tables {
        snapshot.execute(&format!(
            "LOCK TABLE {} IN ACCESS SHARE MODE",
            table.reference()
        ))?;
    }
    // A table that was rewritten before it was locked would look empty in the snapshot.
    if source.schema()?.digest != schema.digest {
        return Err(Error::Transient(
            "the tables changed at the start of the copy".into(),
        ));
    }
    let interval = Duration::from_millis(source.options.checkpoint_ms);
    // Sweeping first frees memory for the new rows.
    for table in &schema.tables {
        let mut progress =
            Progress::new(format!("{}: existing keys checked", table.name), interval);
        let deleted = sweep::run(&mut snapshot, table, target, |keys| progress.add(keys))?;
        log!("{}: deleted {deleted} keys without a row", table.name);
    }
    for table in &schema.tables {
        copy_table(&mut snapshot, table, target, interval)?;
    }
    Ok(())
}

fn copy_table(
    snapshot: &mut Connection,
    table: &Table,
    target: &mut Target<'_>,
    interval: Duration,
) -> Result<()> {
    let mut progress = Progress::new(format!("{}: rows so far", table.name), interval);
    let select = format!(
        "SELECT {} FROM {}",
        table.column_list(0..table.columns.len()),
        table.reference()
    );
    snapshot.for_each_row(&select, &[], |row| {
        let row: Vec<_> = row
            .iter()
            .map(|value| value.map_or(Datum::Null, Datum::Text))
            .collect();
        progress.add(1);
        target.push(
            table.key_of(&row)?.into(),
            target
                .format
                .write(table, &target.format.fields(table, &row)),
            None,
        )
    })?;
    target.flush()?;
    log!("{}: copied {} rows", table.name, progress.count);
    Ok(())
}

/// A counter that is logged once per interval.
struct Progress {
    label: String,
    count: usize,
    interval: Duration,
    logged: Instant,
}

impl Progress {
    fn new(label: String, interval: Duration) -> Progress {
        Progress {
            label,
            count: 0,
            interval,
            logged: Instant::now(),
        }
    }

    fn add(&mut self, count: usize) {
        self.count += count;
        if self.logged.elapsed() >= self.interval {
            self.logged = Instant::now();
            log!("{}: {}", self.label, self.count);
        }
    }
}
