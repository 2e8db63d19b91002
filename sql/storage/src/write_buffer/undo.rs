//! What a rollback to a savepoint needs in order to restore the published writes.
//!
//! Between two spills, that is a log of the entries that were replaced in memory. A spill moves the
//! log to the file too, and keeps the runs as they were. A rollback past it reads back what was in
//! memory then, which is bounded, and continues with the log.

use crate::write_buffer::spill::{Layer, Run, SegmentFile, Span};
use bytes::Bytes;
use sql_types::Result;
use std::sync::Arc;

/// A key, and the write that it had before, if any.
type Replaced = (Bytes, Option<Option<Bytes>>);

/// The first byte of a spilled entry's value, which the replaced value follows. An entry for a key
/// that had no write has no value.
const WAS_PUT: u8 = 1;
const WAS_DELETED: u8 = 0;
/// A spilled entry's key starts with its position in the log.
const POSITION_BYTES: usize = size_of::<u64>();

#[derive(Default)]
pub(super) struct UndoLog {
    /// From the first savepoint since the last spill on.
    replaced: Option<Vec<Replaced>>,
    /// One for each spill that followed a savepoint.
    spills: Vec<Spill>,
}

/// The state just before a spill.
struct Spill {
    older_runs: Layer,
    resident: Layer,
    /// `None` if the log was empty.
    replaced: Option<Run>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UndoPosition {
    spills: usize,
    replaced: usize,
}

impl UndoLog {
    pub(super) fn savepoint(&mut self) -> UndoPosition {
        UndoPosition {
            spills: self.spills.len(),
            replaced: self.replaced.get_or_insert_default().len(),
        }
    }

    /// Adds a statement's writes to the published ones.
    pub(super) fn publish(&mut self, published: &mut Layer, pending: Layer) {
        let Some(replaced) = &mut self.replaced else {
            return published.absorb(pending);
        };
        assert!(!pending.has_runs(), "a spill ends the log");
        for (key, value) in pending.resident {
            replaced.push((key.clone(), published.resident.insert(key, value)));
        }
    }

    /// Like [`Layer::spill`].
    pub(super) fn spill(&mut self, published: &mut Layer, file: &Arc<SegmentFile>) -> Result<()> {
        let Some(replaced) = &self.replaced else {
            return published.spill(file);
        };
        let spill = Spill {
            older_runs: published.clone_runs(),
            resident: published.resident_as_runs(file)?,
            replaced: write_log(replaced, file)?,
        };
        published.replace_resident(spill.resident.clone());
        self.spills.push(spill);
        self.replaced = None;
        published.compact(file)
    }

    /// Changes nothing if it fails.
    pub(super) fn roll_back(&mut self, published: &mut Layer, to: UndoPosition) -> Result<()> {
        if let Some(spill) = self.spills.get(to.spills) {
            let mut restored = spill.older_runs.clone();
            restored.resident = spill.resident.read(Span::ALL)?;
            self.replaced = Some(read_log(spill.replaced.as_ref())?);
            self.spills.truncate(to.spills);
            *published = restored;
        }
        // Without a log, the transaction has ended and has no writes.
        let Some(replaced) = &mut self.replaced else {
            return Ok(());
        };
        for (key, old) in replaced.drain(to.replaced.min(replaced.len())..).rev() {
            match old {
                Some(value) => published.resident.insert(key, value),
                None => published.resident.remove(&key),
            };
        }
        Ok(())
    }
}

fn write_log(replaced: &[Replaced], file: &Arc<SegmentFile>) -> Result<Option<Run>> {
    if replaced.is_empty() {
        return Ok(None);
    }
    let mut entries = Vec::with_capacity(replaced.len());
    for (position, (key, old)) in (0_u64..).zip(replaced) {
        let value = old.as_ref().map(|old| match old {
            Some(value) => [&[WAS_PUT], &value[..]].concat(),
            None => vec![WAS_DELETED],
        });
        entries.push(([&position.to_be_bytes(), &key[..]].concat(), value));
    }
    let writes = entries
        .iter()
        .map(|(key, value)| (&key[..], value.as_deref()));
    Run::write(file, writes).map(Some)
}

fn read_log(run: Option<&Run>) -> Result<Vec<Replaced>> {
    let mut replaced = Vec::new();
    let Some(run) = run else {
        return Ok(replaced);
    };
    let mut entries = run.source(Span::ALL)?;
    while let Some((key, value)) = entries.current() {
        let old = value.map(|value| value.strip_prefix(&[WAS_PUT]).map(Bytes::copy_from_slice));
        replaced.push((Bytes::copy_from_slice(&key[POSITION_BYTES..]), old));
        entries.advance()?;
    }
    Ok(replaced)
}
