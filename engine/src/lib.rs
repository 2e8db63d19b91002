//! The server runtime: worker event loops, networking, cross-shard execution, persistence and configuration.
//!
//! A [`runtime::core::Core`] is the state of one worker thread. It does I/O through `netio::Kernel`, so the same code runs on
//! io_uring, on epoll and in the simulator. It sends requests to other workers through [`mesh::channels::Mesh`].

pub mod auth;
pub mod clock;
pub mod cluster;
mod commands;
mod compat;
pub mod config;
pub mod exec;
pub mod fault_injection;
pub mod groups;
pub mod indexes;
pub mod memory;
pub mod mesh;
pub mod migration;
pub mod moves;
pub mod namespaces;
pub mod net;
pub mod persistence;
pub mod psync;
pub mod pubsub;
pub mod replica_set;
#[doc(hidden)]
pub mod request;
pub mod runtime;
pub mod scripting;
pub mod shared_state;
mod shares;
pub mod system;
pub mod telemetry;
mod text_file;
pub mod txn;

#[doc(hidden)]
pub use compat::*;
