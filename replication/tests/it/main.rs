//! The replication crate from outside.

/// Nodes on real threads, sockets and files, with a list of values in place of the engine.
mod harness;
/// Elections, membership and catch-up.
mod replica_set;
