//! The event loop's work on client connections.

pub(crate) mod admission;
pub(crate) mod client_list;
pub(crate) mod sockets;
