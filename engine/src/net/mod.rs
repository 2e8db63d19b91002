//! Client connections, listeners and TLS.

pub(crate) mod admission;
mod authorize;
mod client_list;
pub(crate) mod clients;
pub mod connection;
mod evict;
pub(crate) mod eviction;
mod gateway_client;
pub mod hot_restart;
pub(crate) mod listeners;
mod quota;
pub mod read_buffer;
mod revocation;
pub(crate) mod session;
mod sockets;
pub mod tls;

#[doc(hidden)]
pub use crate::compat::moved::in_net::*;
