//! A blocking client for a Corewheel server, replica set or sharded cluster.

pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod dump;
pub(crate) mod lock;
pub(crate) mod namespace;
pub(crate) mod partition;
pub(crate) mod resp;
pub(crate) mod scan;
