//! Client connections, listeners and TLS.

mod client_list;
pub(crate) mod clients;
pub mod connection;
pub mod gateway_socket;
pub mod hot_restart;
pub(crate) mod listeners;
pub mod read_buffer;
pub(crate) mod sockets;
pub mod tls;
