//! Redis-protocol replication (`PSYNC`), as primary and as replica.

pub mod primary;
pub mod replica;
pub mod upstream;
