//! The event loop's work on client connections.

pub(crate) mod admission;
pub(crate) mod client_list;
mod eviction;
pub(crate) mod sockets;
