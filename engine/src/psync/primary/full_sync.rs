//! Scans one core's keys for a full sync, partition by partition, between commands and under backpressure from the replica.

use super::{PsyncMessage, ReplicaId, effects::Piece};
use crate::persistence::scan_lock::Scanner;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::rdb::Leaf;
use shards::snapshot::Step;
use shards::{Db, Libraries, PartitionId};
use std::ops::Range;

/// What one step may copy: about 50 microseconds.
const STEP_RECORDS: usize = 256;
const STEP_BYTES: usize = 64 * 1024;

/// Steps of one turn; most partitions of a small server are empty.
const STEPS_MAX: usize = 16;

/// Bytes after which a leaf leaves. A single record may be larger.
const LEAF_BYTES: usize = 64 * 1024;

/// Bytes that may be on their way, or wait for the replica's socket. A single record may be larger.
const IN_FLIGHT_BYTES_MAX: usize = 1024 * 1024;

/// Bytes that the walk may keep because commands change what it has not yet come to, while the replica does not take more.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One core's progress in a full sync.
#[derive(Debug)]
pub(super) struct FullSync {
    number: u64,
    to: ReplicaId,
    partitions: Range<u16>,
    /// The first of them is being walked.
    walks: bool,
    leaf: Leaf,
    in_flight_bytes: usize,
}

impl FullSync {
    pub(super) fn new(number: u64, to: ReplicaId, partitions: Range<u16>) -> FullSync {
        let leaf = if to.defers_streams { Leaf::deferring_streams() } else { Leaf::default() };
        FullSync { number, to, partitions, walks: false, leaf, in_flight_bytes: 0 }
    }

    /// Gives the libraries of functions ahead of the keys.
    pub(super) fn add_libraries(&mut self, libraries: &Libraries) {
        libraries.iter().for_each(|(_, code)| self.leaf.add_library(code));
    }

    /// Whether the next turn can go on with it.
    pub(super) fn has_work(&self) -> bool {
        self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }
}

impl<K: Kernel> Core<K> {
    /// Goes on with this core's share, if it has one.
    pub(super) fn walk_share(&mut self) {
        if !self.transfer.is_at_hand() {
            return;
        }
        let Some(mut share) = self.replication.share.take() else { return };
        if self.executor.shard.snapshot_bytes() > KEPT_BYTES_MAX && share.walks {
            return self.fail_share(&share, "full sync is too slow for the write rate");
        }
        let mut steps = 0;
        while steps < STEPS_MAX && share.has_work() && share.leaf.len() < LEAF_BYTES {
            steps += 1;
            if !share.walks {
                if share.partitions.is_empty() {
                    self.executor.effects.push(Piece::Walked(share.number));
                    self.executor.effects.end_walk();
                    return self.send_leaf(&mut share, true);
                }
                if !self.executor.turnstile.enter(Scanner::Replica) {
                    break;
                }
                let (partition, now) = (share.partitions.start, self.now_ms());
                self.executor.shard.snapshot_begin(PartitionId(partition), now);
                self.executor.effects.note_walked(partition);
                share.walks = true;
            }
            let mut items = Vec::new();
            let step = self.executor.shard.snapshot_step(STEP_RECORDS, STEP_BYTES, &mut items);
            share.leaf.add(&items).expect("what a walk gives is whole");
            let now = self.now_ms();
            for (db, key) in share.leaf.take_timed() {
                // What has become of the hash meanwhile was said, and so what it is now is right.
                self.executor.effects.record_deadlines(&self.executor.shard, db, &key, now);
            }
            for (db, key) in share.leaf.take_deferred() {
                self.executor.effects.record_deferred(&self.executor.shard, db, &key, now);
            }
            if step == Step::More {
                continue;
            }
            self.executor.turnstile.leave(Scanner::Replica);
            share.walks = false;
            share.partitions.start += 1;
            if step == Step::Restart && (share.leaf.is_open() || !self.is_bare()) {
                return self.fail_share(&share, "a database was flushed during full sync");
            }
        }
        if (share.leaf.len() >= LEAF_BYTES && share.has_work()) || (!share.leaf.is_empty() && share.in_flight_bytes == 0) {
            self.send_leaf(&mut share, false);
        }
        self.replication.share = Some(share);
    }

    /// The replica's core has passed on what was sent.
    pub(super) fn take_taken(&mut self, number: u64, bytes: usize) {
        if let Some(share) = self.replication.share.as_mut().filter(|share| share.number == number) {
            share.in_flight_bytes -= bytes;
        }
    }

    /// The synchronisation of this number is over.
    pub(super) fn cancel_share(&mut self) {
        self.executor.effects.end_walk();
        if let Some(share) = self.replication.share.take() {
            self.stop_walk(&share);
        }
    }

    fn fail_share(&mut self, share: &FullSync, why: &'static str) {
        self.stop_walk(share);
        self.executor.effects.push(Piece::Failed(share.number, why));
    }

    fn stop_walk(&mut self, share: &FullSync) {
        if share.walks {
            self.executor.shard.snapshot_abort();
        }
        self.executor.turnstile.leave(Scanner::Replica);
    }

    fn send_leaf(&mut self, share: &mut FullSync, is_last: bool) {
        let bytes = share.leaf.take();
        let is_open = share.leaf.is_open() || !share.leaf.is_empty();
        share.in_flight_bytes += bytes.len();
        let note = PsyncMessage::Leaf { conn: share.to.conn, number: share.number, bytes, is_open, is_last };
        self.send_psync(share.to.home, note);
    }

    /// Whether there is no key at all: what comes now is said, and so need not be shown.
    fn is_bare(&self) -> bool {
        let shard = &self.executor.shard;
        (0..shard.db_count()).all(|db| shard.len(Db(db)) == 0)
    }
}
