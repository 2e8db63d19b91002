//! The contents of a replica set's Raft log: decoding, replay, and conversion to a standalone WAL.

mod apply;
mod codec;
mod standalone_wal;
#[cfg(test)]
mod tests;

pub use apply::{ApplyError, Changed, apply, apply_streamed, prefetch};
pub(crate) use apply::{Replayer, resets_clock, shared_partitions};
pub use codec::LogCodec;
pub use standalone_wal::StandaloneWal;
