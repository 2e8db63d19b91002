//! Scans this core's shard for a full sync, one slice per iteration.

use super::{FullSync, KEPT_BYTES_MAX, LEAF_BYTES, STEP_BYTES, STEP_RECORDS, STEPS_MAX};
use crate::persistence::scan_lock::Scanner;
use crate::psync::primary::PsyncMessage;
use crate::psync::primary::effects::Piece;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::snapshot::Step;
use shards::{Db, PartitionId};

impl<K: Kernel> Core<K> {
    /// Goes on with this core's share, if it has one.
    pub(crate) fn walk_share(&mut self) {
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
    pub(crate) fn take_taken(&mut self, number: u64, bytes: usize) {
        if let Some(share) = self.replication.share.as_mut().filter(|share| share.number == number) {
            share.in_flight_bytes -= bytes;
        }
    }

    /// The synchronisation of this number is over.
    pub(crate) fn cancel_share(&mut self) {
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
        self.send_psync_after_commit(share.to.home, note);
    }

    /// Whether there is no key at all: what comes now is said, and so need not be shown.
    fn is_bare(&self) -> bool {
        let shard = &self.executor.shard;
        (0..shard.db_count()).all(|db| shard.len(Db(db)) == 0)
    }
}
