//! Worker threads and the event loop that drives every subsystem.

pub mod banner;
pub mod core;
pub(crate) mod fatal;
pub mod server;
