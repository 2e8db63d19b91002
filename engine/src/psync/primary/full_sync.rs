//! Scans one core's keys for a full sync, partition by partition, between commands and under
//! backpressure from the replica.

use super::effects::Piece;
use super::{Connections, Context, Message, RdbContents, ReplicaId};
use netio::Kernel;
use persistence::scan_lock::Scanner;
use shards::change_index::is_index;
use shards::rdb::Leaf;
use shards::snapshot::Step;
use shards::{Db, PartitionId};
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

/// Maximum bytes of old values that the snapshot retains for concurrent writes while the replica
/// applies backpressure.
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
    /// Whether the next iteration can continue the scan.
    pub(super) fn has_work(&self) -> bool {
        self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }
}

impl<K: Kernel, C: Connections> Context<'_, K, C> {
    /// Starts this core's part of a full sync.
    pub(super) fn begin_full_sync(
        &mut self,
        number: u64,
        to: ReplicaId,
        has_keys: bool,
        has_libraries: bool,
    ) {
        self.effects.note_stream_started();
        let mut partitions = self.placement.partitions_of(self.id);
        if !has_keys {
            partitions.start = partitions.end;
        }
        if has_keys && self.shard.stores().iter().any(|(id, _)| !is_index(id)) {
            tracing::warn!(
                "a replica or RDB file gets only Redis keys, not this server's SQL tables, \
                 versioned keys, locks, jobs or state machines; use a replica set or `corewheel \
                 backup` for those"
            );
        }
        let mut leaf = match to.rdb {
            RdbContents::Everything => Leaf::with_field_ttls(),
            RdbContents::WithoutFieldTtls => Leaf::default(),
            RdbContents::WithoutFieldTtlsAndAmbiguousStreams => Leaf::deferring_streams(),
        };
        if has_libraries {
            // Only one core holds libraries. They precede its keys, and later changes to them are
            // propagated.
            self.shard
                .libraries()
                .iter()
                .for_each(|(_, code)| leaf.add_library(code));
        }
        self.state.full_sync = Some(FullSync {
            number,
            to,
            partitions,
            is_scanning: false,
            leaf,
            in_flight_bytes: 0,
        });
    }

    /// Advances this core's part of a full sync, if any.
    pub(super) fn step_full_sync(&mut self) {
        if !self.is_shard_available {
            return;
        }
        let Some(mut full_sync) = self.state.full_sync.take() else {
            return;
        };
        if self.shard.snapshot_bytes() > KEPT_BYTES_MAX && full_sync.is_scanning {
            return self.fail_full_sync(&full_sync, "full sync is too slow for the write rate");
        }
        let mut steps = 0;
        while steps < STEPS_MAX && full_sync.has_work() && full_sync.leaf.len() < LEAF_BYTES {
            steps += 1;
            if !full_sync.is_scanning {
                if full_sync.partitions.is_empty() {
                    self.effects.push(Piece::Walked(full_sync.number));
                    self.effects.end_scan();
                    return self.send_fragment(&mut full_sync, true);
                }
                if !self.scan_lock.enter(Scanner::Replica) {
                    break;
                }
                let partition = full_sync.partitions.start;
                let now = self.now.wall.0;
                self.shard.snapshot_begin(PartitionId(partition), now);
                self.effects.note_scanned(partition);
                full_sync.is_scanning = true;
            }
            let mut items = Vec::new();
            let step = self
                .shard
                .snapshot_step(STEP_RECORDS, STEP_BYTES, &mut items);
            let now = self.now.wall.0;
            full_sync
                .leaf
                .add_with_usage(&items, &self.shard.usage_decoder(now))
                .expect("a scan yields complete records");
            for (db, key) in full_sync.leaf.take_timed() {
                // Changes since the snapshot have been propagated, so the current expiry times are
                // correct.
                self.effects.record_deadlines(self.shard, db, &key, now);
            }
            for (db, key) in full_sync.leaf.take_deferred() {
                self.effects.record_deferred(self.shard, db, &key, now);
            }
            if step == Step::More {
                continue;
            }
            self.scan_lock.leave(Scanner::Replica);
            full_sync.is_scanning = false;
            full_sync.partitions.start += 1;
            if step == Step::Restart && (full_sync.leaf.is_open() || !self.is_shard_empty()) {
                return self.fail_full_sync(&full_sync, "a database was flushed during full sync");
            }
        }
        if (full_sync.leaf.len() >= LEAF_BYTES && full_sync.has_work())
            || (!full_sync.leaf.is_empty() && full_sync.in_flight_bytes == 0)
        {
            self.send_fragment(&mut full_sync, false);
        }
        self.state.full_sync = Some(full_sync);
    }

    /// Releases in-flight bytes that the replica's core has written out.
    pub(super) fn on_fragment_written(&mut self, number: u64, bytes: usize) {
        if let Some(full_sync) = self
            .state
            .full_sync
            .as_mut()
            .filter(|full_sync| full_sync.number == number)
        {
            full_sync.in_flight_bytes -= bytes;
        }
    }

    /// Cancels this core's part of the full sync.
    pub(crate) fn cancel_full_sync(&mut self) {
        self.effects.end_scan();
        if let Some(full_sync) = self.state.full_sync.take() {
            self.stop_scan(&full_sync);
        }
    }

    fn fail_full_sync(&mut self, full_sync: &FullSync, why: &'static str) {
        self.stop_scan(full_sync);
        self.effects.push(Piece::Failed(full_sync.number, why));
    }

    fn stop_scan(&mut self, full_sync: &FullSync) {
        if full_sync.is_scanning {
            self.shard.snapshot_abort();
        }
        self.scan_lock.leave(Scanner::Replica);
    }

    fn send_fragment(&mut self, full_sync: &mut FullSync, is_last: bool) {
        let bytes = full_sync.leaf.take();
        let is_open = full_sync.leaf.is_open() || !full_sync.leaf.is_empty();
        full_sync.in_flight_bytes += bytes.len();
        let message = Message::Leaf {
            conn: full_sync.to.conn,
            number: full_sync.number,
            bytes,
            is_open,
            is_last,
        };
        self.send_after_commit(full_sync.to.home, message);
    }

    /// Whether the shard is empty. New keys are propagated, so the scan need not include them.
    fn is_shard_empty(&self) -> bool {
        (0..self.shard.db_count()).all(|db| self.shard.len(Db(db)) == 0)
    }
}
