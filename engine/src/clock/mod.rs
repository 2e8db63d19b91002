//! Clocks and timestamps.

pub(crate) mod boot;
pub mod entry;
pub mod timestamp;
