//! Client connections, listeners and TLS.

pub(crate) mod clients;
pub mod connection;
pub mod driver;
pub(crate) mod eviction;
mod gateway_client;
pub mod hot_restart;
pub(crate) mod listeners;
mod quota;
pub mod read_buffer;
pub(crate) mod session;
pub mod tls;

#[doc(hidden)]
pub use crate::compat::moved::in_net::*;
