//! Clocks and timestamps.

pub mod boot;
pub mod entry;
pub mod stopwatch;
pub mod timestamp;

use netio::MonotonicNs;

/// A deadline that is never reached.
pub const NEVER: MonotonicNs = MonotonicNs(u64::MAX);
