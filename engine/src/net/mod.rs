//! Client connections, listeners and TLS.

mod accept;
pub(crate) mod admission;
mod authorize;
mod budget;
pub(crate) mod census;
pub(crate) mod client_list;
pub(crate) mod clients;
pub mod connection;
pub(crate) mod eviction;
mod gateway_client;
pub mod hot_restart;
pub mod importers;
mod large_buffers;
pub(crate) mod listeners;
pub(crate) mod login;
pub(crate) mod memcached;
pub(crate) mod migration;
mod quota;
pub mod read_buffer;
mod revocation;
pub(crate) mod sessions;
pub(crate) mod shared_output;
mod sockets;
pub mod tls;
