//! Scans this core's shard for a full sync, one slice per iteration.

use super::{FullSync, KEPT_BYTES_MAX, LEAF_BYTES, STEP_BYTES, STEP_RECORDS, STEPS_MAX};
use crate::psync::primary::PsyncMessage;
use crate::psync::primary::effects::Piece;
use crate::runtime::core::Core;
use netio::Kernel;
use persistence::scan_lock::Scanner;
use shards::snapshot::Step;
use shards::{Db, PartitionId};

impl<K: Kernel> Core<K> {
    /// Advances this core's part of a full sync, if any.
    pub(crate) fn step_full_sync(&mut self) {
        if !self.transfer.is_available() {
            return;
        }
        let Some(mut full_sync) = self.replication.full_sync.take() else { return };
        if self.executor.shard.snapshot_bytes() > KEPT_BYTES_MAX && full_sync.is_scanning {
            return self.fail_full_sync(&full_sync, "full sync is too slow for the write rate");
        }
        let mut steps = 0;
        while steps < STEPS_MAX && full_sync.has_work() && full_sync.leaf.len() < LEAF_BYTES {
            steps += 1;
            if !full_sync.is_scanning {
                if full_sync.partitions.is_empty() {
                    self.executor.effects.push(Piece::Walked(full_sync.number));
                    self.executor.effects.end_scan();
                    return self.send_fragment(&mut full_sync, true);
                }
                if !self.executor.turnstile.enter(Scanner::Replica) {
                    break;
                }
                let (partition, now) = (full_sync.partitions.start, self.now_ms());
                self.executor.shard.snapshot_begin(PartitionId(partition), now);
                self.executor.effects.note_scanned(partition);
                full_sync.is_scanning = true;
            }
            let mut items = Vec::new();
            let step = self.executor.shard.snapshot_step(STEP_RECORDS, STEP_BYTES, &mut items);
            full_sync.leaf.add(&items).expect("a scan yields complete records");
            let now = self.now_ms();
            for (db, key) in full_sync.leaf.take_timed() {
                // Changes since the snapshot have been propagated, so the current expiry times are correct.
                self.executor.effects.record_deadlines(&self.executor.shard, db, &key, now);
            }
            for (db, key) in full_sync.leaf.take_deferred() {
                self.executor.effects.record_deferred(&self.executor.shard, db, &key, now);
            }
            if step == Step::More {
                continue;
            }
            self.executor.turnstile.leave(Scanner::Replica);
            full_sync.is_scanning = false;
            full_sync.partitions.start += 1;
            if step == Step::Restart && (full_sync.leaf.is_open() || !self.is_shard_empty()) {
                return self.fail_full_sync(&full_sync, "a database was flushed during full sync");
            }
        }
        if (full_sync.leaf.len() >= LEAF_BYTES && full_sync.has_work()) || (!full_sync.leaf.is_empty() && full_sync.in_flight_bytes == 0) {
            self.send_fragment(&mut full_sync, false);
        }
        self.replication.full_sync = Some(full_sync);
    }

    /// Releases in-flight bytes that the replica's core has written out.
    pub(crate) fn on_fragment_written(&mut self, number: u64, bytes: usize) {
        if let Some(full_sync) = self.replication.full_sync.as_mut().filter(|full_sync| full_sync.number == number) {
            full_sync.in_flight_bytes -= bytes;
        }
    }

    /// Cancels this core's part of the full sync.
    pub(crate) fn cancel_share(&mut self) {
        self.executor.effects.end_scan();
        if let Some(full_sync) = self.replication.full_sync.take() {
            self.stop_scan(&full_sync);
        }
    }

    fn fail_full_sync(&mut self, full_sync: &FullSync, why: &'static str) {
        self.stop_scan(full_sync);
        self.executor.effects.push(Piece::Failed(full_sync.number, why));
    }

    fn stop_scan(&mut self, full_sync: &FullSync) {
        if full_sync.is_scanning {
            self.executor.shard.snapshot_abort();
        }
        self.executor.turnstile.leave(Scanner::Replica);
    }

    fn send_fragment(&mut self, full_sync: &mut FullSync, is_last: bool) {
        let bytes = full_sync.leaf.take();
        let is_open = full_sync.leaf.is_open() || !full_sync.leaf.is_empty();
        full_sync.in_flight_bytes += bytes.len();
        let message = PsyncMessage::Leaf { conn: full_sync.to.conn, number: full_sync.number, bytes, is_open, is_last };
        self.send_psync_after_commit(full_sync.to.home, message);
    }

    /// Whether the shard is empty. New keys are propagated, so the scan need not include them.
    fn is_shard_empty(&self) -> bool {
        let shard = &self.executor.shard;
        (0..shard.db_count()).all(|db| shard.len(Db(db)) == 0)
    }
}
