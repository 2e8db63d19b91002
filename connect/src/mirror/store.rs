//! The destination that keeps each row in a key.

use super::catalog::Table;
use super::copy::Copy;
use super::deferred;
use super::options::Setup;
use super::reader::{Reader, TableReader};
use super::replay::{Activity, Change, Destination};
use super::row::Operation;
use super::source::Source;
use super::target::{Position, Target};
use super::tracker::Tracker;
use super::visibility::Barrier;
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::postgres::pgoutput::{Datum, Lsn};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a table is left alone after it could not be read. Each lock timeout is a line in
/// PostgreSQL's log.
const POSTPONEMENT: Duration = Duration::from_secs(1);

pub(super) struct Store<'a> {
    writer: Writer<'a>,
    reader: Reader,
    tables: Vec<TableState>,
    /// Tables take turns, so that a small one does not wait for a large one.
    last_copied: usize,
    deferred: deferred::Scan,
    rejected_rows_max: u64,
}

struct TableState {
    copy: Option<Copy>,
    /// For the rows that an earlier session deferred, because their transactions are unknown.
    resumed: Barrier,
    /// When and why it could last not be read.
    postponed: Option<(Instant, String)>,
}

impl TableState {
    fn is_readable(&self) -> bool {
        self.postponed
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= POSTPONEMENT)
    }
}

impl<'a> Store<'a> {
    pub(super) fn open(mut target: Target<'a>, setup: &Setup<'_>) -> Result<Store<'a>> {
        // A limit may have been raised.
        target.retry_rejected()?;
        let has_deferred = deferred::exist(&target);
        let new_state = |_| TableState {
            copy: None,
            resumed: if has_deferred {
                Barrier::New
            } else {
                Barrier::Passed
            },
            postponed: None,
        };
        Ok(Store {
            writer: Writer::new(target, setup.options.format),
            reader: Reader::default(),
            tables: setup.mappings.iter().map(new_state).collect(),
            last_copied: 0,
            deferred: deferred::Scan::default(),
            rejected_rows_max: setup.options.rejected_rows_max,
        })
    }

    fn finish_copies(
        &mut self,
        source: &mut Source<'_>,
        trackers: &mut [Tracker],
        received: Lsn,
    ) -> Result<()> {
        for (state, tracker) in self.tables.iter_mut().zip(trackers) {
            let Some(copy) = &mut state.copy else {
                continue;
            };
            let Some(end) = &mut copy.end else { continue };
            if !end.poll(&mut source.catalog, &tracker.table, received)? {
                continue;
            }
            log!("{}: copied {} rows", tracker.table.name, copy.rows);
            // A rejected row has no key for the sweep to find.
            if tracker.running.needs_sweep {
                self.writer.target.retry_rejected()?;
            }
            tracker.finish_work();
            state.copy = None;
        }
        Ok(())
    }

    fn step_copy(&mut self, source: &mut Source<'_>, trackers: &mut [Tracker]) -> Result<Activity> {
        let count = self.tables.len();
        let in_turn = (1..=count).map(|offset| (self.last_copied + offset) % count);
        let ready = in_turn.filter_map(|index| {
            let state = &self.tables[index];
            let copy = state.copy.as_ref().filter(|copy| copy.end.is_none())?;
            (state.is_readable() && trackers[index].is_working()).then_some((index, copy))
        });
        let Some((index, _)) = ready.min_by_key(|(_, copy)| !copy.is_sweeping()) else {
            return Ok(Activity::Idle);
        };
        self.last_copied = index;
        self.read(
            source,
            index,
            &mut trackers[index],
            |source, reader, writer, copy| {
                copy.expect("the table has a copy")
                    .step(source, reader, writer)
            },
        )
    }

    fn refresh_deferred(
        &mut self,
        source: &mut Source<'_>,
        trackers: &mut [Tracker],
        received: Lsn,
    ) -> Result<Activity> {
        let mut can_read = Vec::new();
        for (state, tracker) in self.tables.iter_mut().zip(&*trackers) {
            let is_visible = state
                .resumed
                .poll(&mut source.catalog, &tracker.table, received)?;
            can_read.push(is_visible && state.is_readable());
        }
        // The stream needs the time to reach the barriers.
        if !can_read.contains(&true) {
            return Ok(Activity::Waiting);
        }
        let mut keys = self.deferred.next_keys(&mut self.writer.target)?;
        let mut activity = Activity::Waiting;
        for (index, tracker) in trackers.iter_mut().enumerate() {
            let has_prefix = |key: &String| key.starts_with(&tracker.table.prefix);
            let own: BTreeSet<_> = keys.extract_if(.., has_prefix).collect();
            if can_read[index] && !own.is_empty() {
                let step = self.read(source, index, tracker, |source, reader, writer, _| {
                    deferred::refresh(source, reader, writer, own)
                });
                activity = activity.max(step?);
            }
        }
        // Their table is no longer mirrored.
        for key in keys {
            self.writer
                .push(&mut source.catalog, key, Operation::discard(), None)?;
        }
        self.writer.flush(&mut source.catalog)?;
        Ok(activity)
    }

    /// Runs a step that reads a table. If that is not possible now, the stream goes on without it.
    fn read(
        &mut self,
        source: &mut Source<'_>,
        index: usize,
        tracker: &mut Tracker,
        step: impl FnOnce(
            &mut Source<'_>,
            &mut TableReader<'_>,
            &mut Writer<'a>,
            Option<&mut Copy>,
        ) -> Result<()>,
    ) -> Result<Activity> {
        let state = &mut self.tables[index];
        let outcome = self.reader.open(source, tracker).and_then(|mut reader| {
            step(source, &mut reader, &mut self.writer, state.copy.as_mut())
        });
        let previous = state.postponed.take();
        match outcome.inspect_err(|_| self.reader.close()) {
            Err(Error::Transient(cause)) => {
                if previous.is_none_or(|(_, logged)| logged != cause) {
                    log!("{}: waiting to read it: {cause}", tracker.table.name);
                }
                state.postponed = Some((Instant::now(), cause));
                Ok(Activity::Waiting)
            }
            outcome => outcome.map(|()| Activity::Busy),
        }
    }
}

impl Destination for Store<'_> {
    fn apply(
        &mut self,
        source: &mut Source<'_>,
        _index: usize,
        table: &Table,
        change: Change<'_>,
    ) -> Result<()> {
        let Change { old, new, position } = change;
        let catalog = &mut source.catalog;
        let key_of = |row: &[Datum<'_>]| table.key_of(row).expect("a change has a primary key");
        let mut old_key = old.as_deref().map(key_of);
        if let Some(row) = new {
            let key = key_of(&row);
            old_key.take_if(|old_key| *old_key == key);
            if old_key.is_some() && row.contains(&Datum::Unchanged) {
                // The omitted values are under the old key, which may be in another group.
                self.writer
                    .push(catalog, key, Operation::defer(), Some(position))?;
            } else {
                self.writer.put(catalog, table, key, &row, Some(position))?;
            }
        }
        let Some(old_key) = old_key else {
            return Ok(());
        };
        // The key of a row outside the filter may be another client's.
        let operation = if table.filter.is_some() {
            Operation::discard()
        } else {
            Operation::delete()
        };
        let position = Position {
            step: position.step + 1,
            ..position
        };
        self.writer
            .push(catalog, old_key, operation, Some(position))
    }

    fn end_transaction(&mut self) {
        self.writer.end_transaction();
    }

    /// The target ends its batches by itself, preferably between transactions.
    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self, source: &mut Source<'_>, _trackers: &mut [Tracker]) -> Result<()> {
        self.writer.flush(&mut source.catalog)?;
        let target = &self.writer.target;
        match &target.last_rejection {
            Some(last) if target.rejected_rows() > self.rejected_rows_max => {
                Err(Error::Fatal(format!(
                    "more than --rejected-rows-max {} rows are set aside; the last was that of \
                     {last}",
                    self.rejected_rows_max
                )))
            }
            _ => Ok(()),
        }
    }

    fn checkpoint(&mut self, lsn: Lsn) -> Result<()> {
        self.writer.target.checkpoint(lsn)?;
        self.writer.target.check_settings()?;
        let has_reads = self.tables.iter().any(|state| state.copy.is_some())
            || deferred::exist(&self.writer.target);
        if !has_reads {
            self.reader.close();
        }
        Ok(())
    }

    fn save_manifest(&mut self, text: &str) -> Result<()> {
        self.writer.target.save_manifest(text)
    }

    fn start_work(&mut self, index: usize, tracker: &Tracker) {
        let copy = Copy::new(tracker.running.clone(), &self.writer.target.cluster);
        self.tables[index].copy = Some(copy);
    }

    fn work(
        &mut self,
        source: &mut Source<'_>,
        trackers: &mut [Tracker],
        received: Lsn,
    ) -> Result<Activity> {
        let mut activity = self.step_copy(source, trackers)?;
        if deferred::exist(&self.writer.target) {
            activity = activity.max(self.refresh_deferred(source, trackers, received)?);
        }
        // It comes last, so that no error can separate it from the caller's checkpoint.
        self.finish_copies(source, trackers, received)?;
        Ok(activity)
    }

    fn rejected_rows(&self) -> u64 {
        self.writer.target.rejected_rows()
    }
}
