//! The locks that statements and sessions take.
//!
//! Each is a lock on a key of a store, owned by a [`sql_storage::Transaction`]. So all of them hold
//! across nodes, take part in deadlock detection, and end with the lease of a process that crashes.
//!
//! | Lock | Key | Owner |
//! | --- | --- | --- |
//! | [`rows`] | The row's own | The session's transaction |
//! | [`tables`] | The table's catalog record, or its mirror | The session's transaction |
//! | [`advisory`] | One made from the arguments | That, or a transaction for just this lock |
//! | [`database`] | One in the list of databases | A transaction that a process's sessions share |
//!
//! A store keeps its locks in memory, and loses them in a failover. The session's transaction then
//! fails at its next request or at its commit. The other owners never commit, so their modules
//! describe how the loss is noticed.
//!
//! The statements layer also locks the keys of constraints, in `dml/writer.rs`, and the objects and
//! names that DDL changes, in `ddl/locks.rs`.

pub(crate) mod advisory;
pub(crate) mod database;
mod found_rows;
pub(crate) mod rows;
mod tables;
