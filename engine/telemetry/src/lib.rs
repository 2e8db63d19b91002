//! Metrics, logs, request traces and key statistics.
//!
//! This crate is internal and unstable. Released items keep their paths in `engine`.

#![doc(hidden)]

mod compat;
pub mod custom;
pub mod history;
pub mod hotkeys;
#[doc(hidden)]
pub mod key_costs;
#[doc(hidden)]
pub mod large_commands;
pub mod latency;
pub mod logging;
pub mod metrics;
pub mod prometheus;
pub mod redaction;
pub mod request_trace;
pub mod slowlog;
pub mod sql;
pub mod sql_statements;
