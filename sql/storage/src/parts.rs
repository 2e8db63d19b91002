//! Encodes a transaction's writes in parts that each fit one store transaction.

use crate::KeyRange;
use crate::resp::{Args, pack};
use crate::write_buffer::Operation;
use crate::write_buffer::spill::Merge;
use sql_types::Result;

/// A transaction with this many writes still commits in one step.
pub(crate) const OPERATIONS_MAX: usize = 512;
/// A part of a larger one occupies the engine's core for under a millisecond.
const STAGED_OPERATIONS_MAX: usize = 128;
/// The engine inserts this many adjacent new rows in the time of one other write.
const LOADED_PER_OPERATION: usize = 4;
pub(crate) const PART_BYTES: usize = 64 * 1024;

/// The most writes in each part of a transaction with at most these numbers of them.
pub(crate) fn operations_per_part(loaded: usize, writes: usize) -> usize {
    if loaded.div_ceil(LOADED_PER_OPERATION) + writes <= OPERATIONS_MAX {
        OPERATIONS_MAX
    } else {
        STAGED_OPERATIONS_MAX
    }
}

/// What is left to encode.
pub(crate) struct Parts<'a> {
    pub(crate) writes: Merge<'a>,
    /// How many of the oldest sources of `writes` are the first contents of a range.
    pub(crate) loaded_sources: usize,
    /// Writes to these are left out.
    pub(crate) dropped: Vec<&'a KeyRange>,
    pub(crate) operations: &'a [Operation],
    pub(crate) operations_max: usize,
}

impl Parts<'_> {
    /// `None` after the last part. Adjacent puts are packed into one argument.
    pub(crate) fn encode_next(&mut self) -> Result<Option<Args>> {
        let mut part = Args::default();
        let mut puts = Vec::new();
        let mut cost = 0;
        while cost < self.operations_max * LOADED_PER_OPERATION
            && part.bytes() + puts.len() < PART_BYTES
        {
            if let Some((key, value)) = self.writes.current() {
                if !self.dropped.iter().any(|range| range.contains(key)) {
                    match value {
                        Some(value) => {
                            pack(&mut puts, key);
                            pack(&mut puts, value);
                        }
                        None => part = end_puts(part, &mut puts).arg("DEL").arg(key),
                    }
                    let is_loaded = self.writes.is_from_oldest(self.loaded_sources);
                    cost += if is_loaded { 1 } else { LOADED_PER_OPERATION };
                }
                self.writes.advance()?;
                continue;
            }
            match self.operations.split_off_first() {
                Some(Operation::DropRange(range)) => {
                    part = part.arg("DROP").arg(&range.start).arg(&range.end)
                }
                Some(Operation::DropSequence(id)) => part = part.arg("DROPSEQUENCE").arg(id),
                Some(Operation::ChangeCatalog) => part = part.arg("CATALOG"),
                Some(Operation::BeforeCommit(_)) => continue,
                None => break,
            }
            cost += LOADED_PER_OPERATION;
        }
        Ok((cost > 0).then(|| end_puts(part, &mut puts)))
    }
}

fn end_puts(part: Args, puts: &mut Vec<u8>) -> Args {
    if puts.is_empty() {
        part
    } else {
        part.arg("PUTS").arg(puts.drain(..))
    }
}
