//! A blocking PostgreSQL client, for queries and logical replication.

pub(crate) mod channel_binding;
pub(crate) mod config;
pub(crate) mod connection;
mod login;
pub(crate) mod passfile;
pub(crate) mod pgoutput;
mod pooler;
