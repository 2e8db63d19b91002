//! An async client for Corewheel's versioned keys, watches, leases, locks, state machines and jobs.
//! It runs on Tokio, and follows the leader of a replica set and the redirects of a sharded
//! cluster.
//!
//! ```no_run
//! # async fn example() -> corewheel::Result<()> {
//! use corewheel::{Client, Write};
//! use std::time::Duration;
//!
//! let client = Client::new("redis://node1:6379,redis://node2:6379,redis://node3:6379")?;
//! let lock = client.lock("locks/deploy", Duration::from_secs(15), None).await?;
//! client.keys().transact(&[lock.guard()], &[Write::put("config/version", "42")]).await?;
//! lock.close().await
//! # }
//! ```
//!
//! Any future may be dropped. A write that is dropped may still be executed.

mod cache;
mod client;
mod connection;
mod error;
mod jobs;
mod keys;
mod leases;
mod machines;
mod nodes;
mod routes;
mod signal;
mod transport;
mod watch;
mod worker;

pub use cache::{Cache, CacheOptions};
pub use client::{Client, Options};
pub use connection::Tls;
pub use error::{Error, Result};
pub use jobs::{Job, JobState, NewJob, Policy, Queue};
pub use keys::{Comparison, Counter, Entry, Keys, Operand, Operator, Write};
pub use leases::{Lease, Lock};
pub use machines::{
    Event, Instance, MachineEvent, MachineFilter, MachineWatch, Machines, NewInstance, Transition,
};
pub use signal::Signal;
pub use tokio_rustls::rustls;
pub use watch::{Change, Mirror, Watch};
pub use worker::{Attempt, WorkOptions};
pub use {redis, serde_json};
