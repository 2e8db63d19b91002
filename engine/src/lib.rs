//! The machine that turns: cores, lanes, the turn loop, and what holds a server together.
//!
//! A [`runtime::core::Core`] is everything one thread owns. It talks to the machine through `netio::Kernel` only, so that the same
//! core runs on io_uring, on epoll and in the simulator; and to other cores through [`mesh::channels::Mesh`] only.

pub mod auth;
pub mod clock;
mod commands;
mod compat;
pub mod config;
pub mod exec;
pub mod fault_injection;
pub mod memory;
pub mod mesh;
pub mod migration;
pub mod namespaces;
pub mod net;
pub mod persistence;
pub mod psync;
pub mod pubsub;
pub mod runtime;
pub mod scripting;
pub mod shared_state;
pub mod system;
pub mod telemetry;
pub mod txn;

#[doc(hidden)]
pub use compat::*;
