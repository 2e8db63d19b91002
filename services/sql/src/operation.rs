//! The operations of a commit: its writes, and what it states about itself.
//!
//! Staged parts and prepared transactions store them as the arguments that the client sent, so this
//! syntax is part of the disk format.

use crate::args::{timestamp, too_many_items};
use crate::layout::take_packed;
use crate::timeline::Timestamp;
use crate::validation::Serial;
use store::limits::{Allocation, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use store::{Args, Error, Result};

const OPERATIONS_MAX: usize = 8192;
/// The bounds of a `HOLD` are those of tables. Every request reads them while the commit lasts.
const HOLD_BOUND_BYTES_MAX: usize = 64;

/// A range is its start and its exclusive end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    /// Deletes a range in the background. The client never uses it again.
    DropRange(&'a [u8], &'a [u8]),
    DropSequence(&'a [u8]),
    /// Raises the catalog version.
    ChangeCatalog,
    /// A range that a serializable transaction has read. A request's ranges are sorted and
    /// disjoint.
    Read(&'a [u8], &'a [u8]),
    /// A range that a large commit changes or depends on, likewise sorted and disjoint. Without
    /// any, it holds every key.
    Hold(&'a [u8], &'a [u8]),
    /// A row of a small commit has a new key. If that is empty, the row was deleted and its key
    /// given to another.
    Move(&'a [u8], &'a [u8]),
    /// The commit has no moves beside those that it lists.
    Tracked,
    /// The lowest timestamp that the commit may get.
    At(Timestamp),
    /// Every store of a two-phase commit enters it in its [ledger](crate::ledger).
    Counted,
    /// How a serializable transaction is validated. It is never stored.
    Serial(Serial),
}

impl<'a> Operation<'a> {
    pub(crate) fn as_put(&self) -> Option<(&'a [u8], &'a [u8])> {
        match *self {
            Operation::Put(key, value) => Some((key, value)),
            _ => None,
        }
    }

    pub(crate) fn as_timestamp(&self) -> Option<Timestamp> {
        match *self {
            Operation::At(timestamp) => Some(timestamp),
            _ => None,
        }
    }

    pub(crate) fn is_put(&self) -> bool {
        matches!(self, Operation::Put(..))
    }

    pub(crate) fn is_hold(&self) -> bool {
        matches!(self, Operation::Hold(..))
    }

    /// Whether it describes the whole commit, and so belongs in the request that commits.
    pub(crate) fn is_about_whole_commit(&self) -> bool {
        matches!(
            self,
            Operation::Hold(..)
                | Operation::Move(..)
                | Operation::Tracked
                | Operation::At(_)
                | Operation::Counted
                | Operation::Serial(_)
        )
    }
}

/// Parses all remaining arguments.
pub(crate) fn parse<'a>(mut args: Args<'a>) -> Result<Vec<Operation<'a>>> {
    let args = &mut args;
    let key = |args: &mut Args<'a>| limited(args, "key", KEY_BYTES_MAX);
    let mut operations = Vec::new();
    while !args.is_empty() && operations.len() <= OPERATIONS_MAX {
        let operation = match args.bytes("operation")? {
            b"PUTS" => {
                parse_puts(args.bytes("rows")?, &mut operations)?;
                continue;
            }
            b"PUT" => Operation::Put(key(args)?, limited(args, "value", VALUE_BYTES_MAX)?),
            b"DEL" => Operation::Delete(key(args)?),
            b"DROP" => Operation::DropRange(key(args)?, key(args)?),
            b"DROPSEQUENCE" => Operation::DropSequence(key(args)?),
            b"CATALOG" => Operation::ChangeCatalog,
            b"READ" => Operation::Read(args.bytes("start")?, args.bytes("end")?),
            b"HOLD" => {
                let start = limited(args, "start", HOLD_BOUND_BYTES_MAX)?;
                let end = limited(args, "end", HOLD_BOUND_BYTES_MAX)?;
                Operation::Hold(start, end)
            }
            b"MOVE" => Operation::Move(key(args)?, key(args)?),
            b"TRACKED" => Operation::Tracked,
            b"COUNTED" => Operation::Counted,
            b"SERIAL" => Operation::Serial(Serial::parse(args)?),
            b"AT" => Operation::At(timestamp(args)?),
            _ => return Err(Error::syntax("unknown operation")),
        };
        operations.push(operation);
    }
    if operations.len() > OPERATIONS_MAX {
        return Err(too_many_items(OPERATIONS_MAX));
    }
    Ok(operations)
}

fn limited<'a>(args: &mut Args<'a>, what: &str, bytes_max: usize) -> Result<&'a [u8]> {
    let bytes = args.bytes(what)?;
    if bytes.len() > bytes_max {
        return Err(Error::too_large(format!(
            "the {what} exceeds {bytes_max} bytes"
        )));
    }
    Ok(bytes)
}

/// Reads packed keys and values.
fn parse_puts<'a>(mut packed: &'a [u8], operations: &mut Vec<Operation<'a>>) -> Result<()> {
    while !packed.is_empty() && operations.len() <= OPERATIONS_MAX {
        if let Some(key) = take_packed(&mut packed)
            && let Some(value) = take_packed(&mut packed)
            && key.len() <= KEY_BYTES_MAX
            && value.len() <= VALUE_BYTES_MAX
        {
            operations.push(Operation::Put(key, value));
        } else {
            return Err(Error::syntax("a packed row is truncated or too large"));
        }
    }
    Ok(())
}

/// What the operations of a transaction that frees memory may allocate when memory is exhausted.
/// One that drops a table may also insert rows, and must not fill the server that way.
pub(crate) fn forced_allocation(args: Args<'_>) -> Result<Allocation> {
    if parse(args)?.iter().any(Operation::is_put) {
        Ok(Allocation::Reserve)
    } else {
        Ok(Allocation::None)
    }
}
