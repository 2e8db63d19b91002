//! Redis-protocol replication (`PSYNC`), as primary and as replica.

pub(crate) mod notes;
pub mod primary;
pub mod replica;
