//! Encodes a transaction's writes in parts that each fit one store transaction.

use crate::resp::{Args, pack};
use crate::write_buffer::Operation;

/// A transaction with this many writes still commits in one step.
pub(crate) const OPERATIONS_MAX: usize = 512;
/// A part of a larger one occupies the engine's core for under a millisecond.
const STAGED_OPERATIONS_MAX: usize = 128;
/// The engine inserts this many adjacent new rows in the time of one other write.
const LOADED_PER_OPERATION: usize = 4;
pub(crate) const PART_BYTES: usize = 64 * 1024;

/// A key with its value, or `None` to delete it.
pub(crate) type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// The most writes in each part of a transaction with at most these numbers of them.
pub(crate) fn operations_per_part(loaded: usize, writes: usize) -> usize {
    if loaded.div_ceil(LOADED_PER_OPERATION) + writes <= OPERATIONS_MAX {
        OPERATIONS_MAX
    } else {
        STAGED_OPERATIONS_MAX
    }
}

/// `packs` sends adjacent puts as one argument, which needs feature level 4.
pub(crate) fn encode<'a>(
    mut loaded: impl Iterator<Item = Write<'a>> + Send + 'a,
    mut writes: impl Iterator<Item = Write<'a>> + Send + 'a,
    operations: &'a [Operation],
    operations_max: usize,
    packs: bool,
) -> Box<dyn Iterator<Item = Args> + Send + 'a> {
    let mut operations = operations.iter();
    let mut puts = Vec::new();
    Box::new(std::iter::from_fn(move || {
        let mut part = Args::default();
        let mut count = 0;
        while count < operations_max * LOADED_PER_OPERATION
            && part.bytes() + puts.len() < PART_BYTES
        {
            let (write, cost) = loaded.next().map_or_else(
                || (writes.next(), LOADED_PER_OPERATION),
                |row| (Some(row), 1),
            );
            match write {
                Some((key, Some(value))) if packs => {
                    [key, value].iter().for_each(|bytes| pack(&mut puts, bytes))
                }
                Some((key, Some(value))) => part = part.arg("PUT").arg(key).arg(value),
                Some((key, None)) => part = end_puts(part, &mut puts).arg("DEL").arg(key),
                None => match operations.next() {
                    Some(Operation::DropRange(range)) => {
                        part = part.arg("DROP").arg(&range.start).arg(&range.end)
                    }
                    Some(Operation::DropSequence(id)) => part = part.arg("DROPSEQUENCE").arg(id),
                    Some(Operation::ChangeCatalog) => part = part.arg("CATALOG"),
                    Some(Operation::BeforeCommit(_)) => continue,
                    None => break,
                },
            }
            count += cost;
        }
        (count > 0).then(|| end_puts(part, &mut puts))
    }))
}

fn end_puts(part: Args, puts: &mut Vec<u8>) -> Args {
    if puts.is_empty() {
        part
    } else {
        part.arg("PUTS").arg(puts.drain(..))
    }
}
