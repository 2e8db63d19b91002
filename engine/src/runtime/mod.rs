//! Worker threads and the event loop that drives every subsystem.

pub mod banner;
mod commit;
pub mod core;
mod event_loop;
pub(crate) mod fatal;
mod persistence;
mod queries;
pub mod server;
mod telemetry;
