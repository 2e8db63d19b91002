//! Sorted writes that have left memory: a small log-structured merge tree in a temporary file.
//!
//! | Type | What it is |
//! | --- | --- |
//! | `SpillFile` | An unnamed, encrypted file of blocks. Queries spill to one too |
//! | `Segment` | Immutable sorted writes of one table, with an index in memory |
//! | [`Run`] | Segments of one table in ascending order |
//! | [`Layer`] | Writes in memory, above the runs that earlier ones have become |
//! | [`Merge`] | The newest write of each key, from any number of those |
//!
//! A *table* here is the keys that share their first four bytes, so each index is one. Nothing is
//! durable: a crash of the process aborts its transactions, and the kernel frees the file.

mod filter;
mod key_set;
mod layer;
mod merge;
mod run;
mod segment;

pub use key_set::KeySet;
pub(crate) use layer::Layer;
pub(crate) use merge::{Merge, Source, Span};
pub(crate) use run::Run;
pub(crate) use segment::SegmentFile;

use sql_types::Memory;

/// More would not make a load faster, because a larger tree in memory is slower to search.
const RESIDENT_BYTES_MAX: usize = 64 << 20;
/// A collection may keep this fraction of the statement's limit in memory.
const RESIDENT_SHARE: usize = 4;
/// Estimated memory of a write beside its key and value.
pub(crate) const WRITE_BYTES: usize = 128;

/// A key with its value, or `None` to delete it.
pub(crate) type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// The size from which a collection that grows with a statement's rows moves to a temporary file.
pub(crate) fn resident_bytes_max(statement: &Memory) -> usize {
    RESIDENT_BYTES_MAX.min(statement.limit() / RESIDENT_SHARE)
}
