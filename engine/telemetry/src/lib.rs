//! Metrics, logs, request traces and key statistics.

pub mod custom;
pub mod history;
pub mod hotkeys;
pub mod key_costs;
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
