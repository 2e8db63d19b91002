//! Scans one core's keys for a full sync, partition by partition, between commands and under backpressure from the replica.

mod driver;

use super::ReplicaId;
use shards::Libraries;
use shards::rdb::Leaf;
use std::ops::Range;

/// The limits of one scan step, which takes about 50 microseconds.
const STEP_RECORDS: usize = 256;
const STEP_BYTES: usize = 64 * 1024;

/// Maximum steps per event-loop iteration. Most partitions of a small server are empty.
const STEPS_MAX: usize = 16;

/// The size at which an RDB fragment is sent. A single record may be larger.
const LEAF_BYTES: usize = 64 * 1024;

/// Maximum bytes in transit or waiting for the replica's socket. A single record may be larger.
const IN_FLIGHT_BYTES_MAX: usize = 1024 * 1024;

/// Maximum bytes of old values that the snapshot retains for concurrent writes while the replica applies backpressure.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One core's progress in a full sync.
#[derive(Debug)]
pub(super) struct FullSync {
    number: u64,
    to: ReplicaId,
    partitions: Range<u16>,
    /// The first of `partitions` is being scanned.
    is_scanning: bool,
    leaf: Leaf,
    in_flight_bytes: usize,
}

impl FullSync {
    pub(super) fn new(number: u64, to: ReplicaId, partitions: Range<u16>) -> FullSync {
        let leaf = if to.defers_streams { Leaf::deferring_streams() } else { Leaf::default() };
        FullSync { number, to, partitions, is_scanning: false, leaf, in_flight_bytes: 0 }
    }

    /// Adds the function libraries ahead of the keys.
    pub(super) fn add_libraries(&mut self, libraries: &Libraries) {
        libraries.iter().for_each(|(_, code)| self.leaf.add_library(code));
    }

    /// Whether the next iteration can continue the scan.
    pub(super) fn has_work(&self) -> bool {
        self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }
}
