//! Makes one table's keys equal to its rows, in steps between the stream's transactions. Keys are
//! replaced in place, so those whose rows still exist stay readable.
//!
//! The stream keeps applying the table's changes. A step sees every change that has been streamed,
//! so it never replaces a row by an older one. It may see later changes too. The stream then
//! applies those again, in order, which ends in the same row. The copy is complete once the stream
//! has passed the last step.

use super::definition::Work;
use super::reader::{Chunk, TableReader};
use super::source::Source;
use super::sweep::Sweep;
use super::visibility::Barrier;
use super::writer::Writer;
use crate::corewheel::cluster::Cluster;
use crate::error::Result;
use std::time::{Duration, Instant};

const FIRST_CHUNK_ROWS: usize = 100;
const CHUNK_ROWS_MAX: usize = 2000;
/// Chunks of wide rows are shorter.
const CHUNK_BYTES: usize = 2 << 20;

pub(super) struct Copy {
    work: Work,
    /// It comes first, which frees memory for the new rows.
    sweep: Option<Sweep>,
    /// The primary key of the last copied row.
    last_key: Vec<String>,
    chunk_rows: usize,
    pub(super) rows: usize,
    /// Set after the last step.
    pub(super) end: Option<Barrier>,
    logged: Instant,
}

impl Copy {
    pub(super) fn new(work: Work, cluster: &Cluster) -> Copy {
        Copy {
            sweep: work.needs_sweep.then(|| Sweep::new(cluster.clone())),
            work,
            last_key: Vec::new(),
            chunk_rows: FIRST_CHUNK_ROWS,
            rows: 0,
            end: None,
            logged: Instant::now(),
        }
    }

    pub(super) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// It can be repeated after an error.
    pub(super) fn step(
        &mut self,
        source: &mut Source<'_>,
        reader: &mut TableReader<'_>,
        writer: &mut Writer<'_>,
    ) -> Result<()> {
        let name = &reader.table.name;
        let interval = Duration::from_millis(source.setup.options.checkpoint_ms);
        if self.logged.elapsed() >= interval {
            self.logged = Instant::now();
            match &self.sweep {
                Some(sweep) => log!("{name}: existing keys checked: {}", sweep.checked),
                None => log!("{name}: rows so far: {}", self.rows),
            }
        }
        if let Some(sweep) = &mut self.sweep {
            let is_complete = sweep.step(reader, &mut writer.target)?;
            writer.target.flush()?;
            if is_complete {
                log!("{name}: deleted {} keys without a row", sweep.deleted);
                self.sweep = None;
            }
        } else if self.copy_chunk(source, reader, writer)? {
            self.end = Some(Barrier::behind_queries(&mut source.catalog)?);
        }
        Ok(())
    }

    /// Returns whether it was the last.
    fn copy_chunk(
        &mut self,
        source: &mut Source<'_>,
        reader: &mut TableReader<'_>,
        writer: &mut Writer<'_>,
    ) -> Result<bool> {
        let table = reader.table;
        let condition = if self.work.needs_copy {
            "true".to_owned()
        } else {
            reader.condition_for(&self.work.partitions)?
        };
        let chunk = Chunk {
            condition: &condition,
            after: &self.last_key,
            rows_max: self.chunk_rows,
        };
        let mut last_key = String::new();
        let mut rows = 0;
        let mut bytes = 0;
        reader.read_chunk(&chunk, &mut |row| {
            rows += 1;
            bytes += row
                .iter()
                .filter_map(|value| value.text())
                .map(str::len)
                .sum::<usize>();
            // The primary key has been dropped, which the next check of the schema finds.
            let Some(key) = table.key_of(row) else {
                return Ok(());
            };
            last_key.clone_from(&key);
            source.keep_alive()?;
            writer.put(&mut source.catalog, table, key, row, None)
        })?;
        writer.flush(&mut source.catalog)?;
        let is_last = rows < self.chunk_rows;
        self.rows += rows;
        if let Some(values) = table.primary_key_of(last_key.as_bytes()) {
            self.last_key = values;
        }
        self.chunk_rows = (CHUNK_BYTES * rows / bytes.max(1)).clamp(1, CHUNK_ROWS_MAX);
        Ok(is_last)
    }
}
