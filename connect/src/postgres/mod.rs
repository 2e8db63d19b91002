//! A blocking PostgreSQL client, for queries and logical replication.

pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod pgoutput;
