//! Applies the slot's changes, and confirms them once Corewheel has committed them.
//!
//! Changes are batched while more input is buffered. Nothing is read while a batch is being
//! written, which is the backpressure.

use super::catalog::Table;
use super::row::{Field, Operation};
use super::source::{Schema, Source};
use super::target::{Position, Target};
use crate::error::{Error, Result};
use crate::postgres::pgoutput::{self, Datum, Event, Lsn};
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

/// Well below the shortest `wal_sender_timeout`. PostgreSQL's own requests for a status can be
/// queued behind many changes.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

struct Replay<'a, 's, 't> {
    source: &'a mut Source<'s>,
    target: &'a mut Target<'t>,
    schema: &'a Schema,
    /// By table OID, which of the stream's columns are generated. The mirror stores none, whether
    /// or not the publication has them.
    generated: HashMap<u32, Vec<bool>>,
    /// The position of the last write, while a transaction is being received.
    transaction: Option<Position>,
    /// Every transaction before this has been pushed to the target.
    received: Lsn,
    /// Every partition has committed this position.
    confirmed: Lsn,
    unreported_changes: u64,
}

/// Runs until an error. [`Error::Stale`] asks for a new copy.
pub(super) fn run(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<Infallible> {
    let schema = source.schema()?;
    let from = target.resume_from(schema.digest)?;
    let interval = Duration::from_millis(source.options.checkpoint_ms);
    source.start_replication(from, interval.min(STATUS_INTERVAL))?;
    log!("streaming from {from}");
    let mut replay = Replay {
        source,
        target,
        schema: &schema,
        generated: HashMap::new(),
        transaction: None,
        received: from,
        confirmed: from,
        unreported_changes: 0,
    };
    let Err(error) = replay.stream(interval);
    if matches!(error, Error::Fatal(_)) {
        // A dropped publication or removed WAL first shows as an error in the stream.
        replay.check_schema()?;
        replay.source.check_slot(replay.confirmed)?;
    }
    Err(error)
}

impl Replay<'_, '_, '_> {
    fn stream(&mut self, interval: Duration) -> Result<Infallible> {
        let mut checked = Instant::now();
        let mut reported = checked;
        let mut status_sent = checked;
        loop {
            let data = self.source.replication.buffered_copy_data()?;
            if let Some(data) = &data {
                self.handle(pgoutput::parse(data)?)?;
            }
            if self.transaction.is_none() && checked.elapsed() >= interval {
                self.confirm()?;
                self.target.check_settings()?;
                self.check_schema()?;
                checked = Instant::now();
            }
            if data.is_some() {
                continue;
            }
            if self.transaction.is_none() {
                self.target.flush()?;
            }
            if status_sent.elapsed() >= STATUS_INTERVAL {
                self.send_status()?;
                status_sent = Instant::now();
            }
            if reported.elapsed() >= interval {
                self.report()?;
                reported = Instant::now();
            }
            self.source.replication.fill()?;
        }
    }

    fn handle(&mut self, event: Event<'_>) -> Result<()> {
        // Partitions are announced too, but their changes carry the OID of the published table.
        let table = |oid| self.schema.tables.iter().find(|table| table.oid == oid);
        match event {
            Event::Keepalive { sent, wants_reply } if self.transaction.is_none() => {
                // Otherwise the slot would retain all WAL for as long as the mirrored tables are
                // idle.
                self.received = self.received.max(sent);
                if wants_reply {
                    self.confirm()?;
                }
            }
            Event::Begin { commit } => {
                self.transaction = Some(Position {
                    lsn: commit,
                    step: 0,
                })
            }
            Event::Commit { end } => {
                self.transaction = None;
                self.received = self.received.max(end);
                self.target.reserve()?;
            }
            Event::Relation { oid, columns } => {
                let Some(table) = table(oid) else {
                    return Ok(());
                };
                let is_generated =
                    |name: &str| table.generated_columns.iter().any(|column| column == name);
                self.generated.insert(
                    oid,
                    columns.iter().map(|(name, _)| is_generated(name)).collect(),
                );
                let columns = self.without_generated(oid, columns);
                if !table
                    .columns
                    .iter()
                    .map(|column| (column.name.as_str(), column.type_oid))
                    .eq(columns)
                {
                    return Err(Error::Stale(format!(
                        "the columns of {} have changed",
                        table.name
                    )));
                }
            }
            Event::Change { oid, old, new } => {
                let Some(table) = table(oid) else {
                    return Ok(());
                };
                let old = old.map(|row| self.without_generated(oid, row));
                let new = new.map(|row| self.without_generated(oid, row));
                self.apply(table, old, new)?;
            }
            Event::Truncate => return Err(Error::Stale("a table was truncated".into())),
            Event::Keepalive { .. } | Event::Ignored => {}
        }
        Ok(())
    }

    fn without_generated<T>(&self, oid: u32, mut columns: Vec<T>) -> Vec<T> {
        let mut is_generated = self.generated.get(&oid).into_iter().flatten();
        columns.retain(|_| is_generated.next() != Some(&true));
        columns
    }

    fn apply<'d>(
        &mut self,
        table: &Table,
        old: Option<Vec<Datum<'d>>>,
        new: Option<Vec<Datum<'d>>>,
    ) -> Result<()> {
        self.unreported_changes += 1;
        let mut old_key = old.as_ref().map(|row| table.key_of(row)).transpose()?;
        if let Some(mut row) = new {
            for (new, old) in row.iter_mut().zip(old.into_iter().flatten()) {
                if *new == Datum::Unchanged && old != Datum::Null {
                    *new = old;
                }
            }
            let key = table.key_of(&row)?;
            let position = self.next_position()?;
            let fields = self.target.format.fields(table, &row);
            old_key.take_if(|old_key| *old_key == key);
            match &old_key {
                Some(old_key) if fields.contains(&Field::Unchanged) => {
                    self.carry_over(table, old_key, key, fields, position)?
                }
                _ => self.target.push(
                    key.into(),
                    self.target.format.write(table, &fields),
                    Some(position),
                )?,
            }
        }
        let Some(old_key) = old_key else {
            return Ok(());
        };
        let position = self.next_position()?;
        self.target
            .push(old_key.into(), Operation::delete(), Some(position))
    }

    /// Writes a row under a new key, with the unchanged TOAST values from its old key. The two may
    /// be in different groups, so the write is committed before the caller deletes the old key.
    /// After a crash, either the write is skipped or its source is intact.
    fn carry_over(
        &mut self,
        table: &Table,
        old_key: &str,
        key: String,
        mut fields: Vec<Field<'_>>,
        position: Position,
    ) -> Result<()> {
        if self.target.has_reached(&key, position) {
            return Ok(());
        }
        if self.target.has_reached(old_key, position) {
            return Err(Error::Stale(
                "Corewheel has lost a row whose primary key changed".into(),
            ));
        }
        for (field, column) in fields
            .iter_mut()
            .zip(&table.columns)
            .filter(|(field, _)| **field == Field::Unchanged)
        {
            *field = self.target.read_field(old_key, column)?;
        }
        self.target.push(
            key.into(),
            self.target.format.write(table, &fields),
            Some(position),
        )?;
        self.target.flush()
    }

    fn next_position(&mut self) -> Result<Position> {
        let position = self
            .transaction
            .as_mut()
            .ok_or_else(|| Error::Fatal("PostgreSQL sent a change outside a transaction".into()))?;
        position.step += 1;
        Ok(*position)
    }

    fn confirm(&mut self) -> Result<()> {
        self.target.checkpoint(self.received)?;
        self.confirmed = self.received;
        self.send_status()
    }

    fn send_status(&mut self) -> Result<()> {
        self.source
            .replication
            .send_copy_data(&pgoutput::status_update(self.confirmed))
    }

    /// DDL has no replication message, although it can change every row.
    fn check_schema(&mut self) -> Result<()> {
        let is_same = self.source.schema()?.digest == self.schema.digest;
        if is_same {
            Ok(())
        } else {
            Err(Error::Stale(
                "a table or the publication was altered, rewritten or truncated".into(),
            ))
        }
    }

    fn report(&mut self) -> Result<()> {
        if self.unreported_changes > 0 {
            let behind_kib = self.source.wal_end()?.0.saturating_sub(self.received.0) >> 10;
            log!(
                "{} changes, confirmed {}, {behind_kib} KiB of WAL behind",
                std::mem::take(&mut self.unreported_changes),
                self.confirmed
            );
        }
        Ok(())
    }
}
