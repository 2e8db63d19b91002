//! Limits on requests and replies. The manual lists them.

use std::ops::RangeInclusive;

/// Applies to the names of machines, states and events, and to IDs and idempotency keys.
pub(crate) const NAME_BYTES_MAX: usize = 512;
pub(crate) const DEFINITION_BYTES_MAX: usize = 256 * 1024;
pub(crate) const CONTEXT_BYTES_MAX: usize = 1024 * 1024;
pub(crate) const PAYLOAD_BYTES_MAX: usize = 512 * 1024;
pub(crate) const JSON_DEPTH_MAX: usize = 64;
pub(crate) const YAML_DEPTH_MAX: usize = 16;
pub(crate) const GUARD_BYTES_MAX: usize = 1024;
pub(crate) const GUARD_DEPTH_MAX: usize = 32;
/// Transitions for one state and event.
pub(crate) const ALTERNATIVES_MAX: usize = 32;
/// Transitions of a definition, counting each `from` state.
pub(crate) const EDGES_MAX: usize = 10_000;
pub(crate) const VERSIONS_MAX: u64 = 10_000;
pub(crate) const DURATION_MS: RangeInclusive<u64> = 10..=100 * 366 * DAY_MS;
pub(crate) const BATCH_OPS_MAX: usize = 100;
pub(crate) const BATCH_REPLY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Arguments of one request, which bounds the filters of a watch.
pub(crate) const FIELDS_MAX: usize = 256;
/// A page ends with the item that reaches this size.
pub(crate) const PAGE_BYTES: usize = 1024 * 1024;

pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1000;

const _: () = assert!(
    CONTEXT_BYTES_MAX + PAYLOAD_BYTES_MAX + 16 * NAME_BYTES_MAX <= store::limits::VALUE_BYTES_MAX
);
