//! Worker threads and the event loop that drives every subsystem.

pub mod banner;
mod clock;
mod commit;
pub mod core;
mod event_loop;
pub(crate) mod fatal;
mod features;
mod long_iterations;
mod persistence;
mod queries;
mod replication_shard;
pub mod server;
mod shutdown;
mod telemetry;
