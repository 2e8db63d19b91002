//! Metrics, logs, request traces and key statistics.

pub mod capacity_forecast;
pub(crate) mod history;
pub mod hotkeys;
pub mod latency;
pub mod logging;
pub mod metrics;
pub(crate) mod monitor;
pub mod prometheus;
pub mod request_trace;
pub mod slowlog;
pub(crate) mod sql;
