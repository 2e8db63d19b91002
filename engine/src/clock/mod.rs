//! Clocks and timestamps.

pub(crate) mod boot;
pub mod entry;
pub mod timestamp;

use netio::MonotonicNs;

/// A deadline that is never reached.
pub(crate) const NEVER: MonotonicNs = MonotonicNs(u64::MAX);
