//! Logs the parts of cross-shard writes, and runs the protocol of [`persistence::wal::barrier`]
//! that commits them.
//!
//! Suppose that `MSET a 1 b 1` has a part in the WALs of cores 0 and 1, and `INCR a` follows on
//! core 0. That core syncs, and the power fails before core 1 does. Recovery finds the `MSET`
//! incomplete and truncates WAL 0 at its part, which also discards the `INCR`. So a sync alone must
//! not acknowledge either command. Both replies wait for a barrier: a point in the request order up
//! to which every core has synced its parts.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::txn::task::ShardTask;
use base::fault_injection::{Bug, is_injected};
use base::request::TxnId;
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use persistence::wal::barrier::{BarrierProgress, BarrierStep};
use persistence::wal::buffer::{PartTag, WalBuffer};
use shards::wal::{Lsn, PartMode};
use std::sync::Arc;

/// One core's barrier state.
#[derive(Default)]
pub(crate) struct Barriers {
    /// The LSN that this core must sync for the barrier in progress.
    unsynced: Option<Lsn>,
    /// This core has coordinated a logged write since it last started a barrier. It starts one more
    /// before it stops, because the participants cannot complete a barrier without it.
    has_written: bool,
}

impl Barriers {
    /// The tag that links a write's parts in these cores' WALs; `None` if there is only one part.
    pub(super) fn part_tag(
        &mut self,
        wal: &WalBuffer,
        txn: TxnId,
        participants: &[CoreId],
    ) -> Option<PartTag> {
        if participants.len() < 2 {
            return None;
        }
        self.has_written = true;
        let mode = if is_injected(Bug::HoldsReleasedEarly) {
            PartMode::Held
        } else {
            PartMode::Cut
        };
        Some(PartTag {
            joint: txn,
            mode,
            participants: Arc::from(participants),
            line: wal.last_barrier().0,
        })
    }

    /// When [`Core::poll_barriers`] has work; `None` if a message or a sync must come first.
    #[inline]
    pub(crate) fn due(
        &self,
        wal: &WalBuffer,
        shared: &BarrierProgress,
        is_draining: bool,
    ) -> Option<MonotonicNs> {
        // This core has placed the barrier in progress, and must report its sync.
        if let Some(lsn) = self.unsynced {
            return (lsn <= wal.synced()).then_some(MonotonicNs(0));
        }
        // A reply waits for an LSN that only a barrier can commit. At shutdown, all must commit.
        let is_awaited = wal
            .needs_barrier_from()
            .is_some_and(|from| from <= wal.requested() || is_draining);
        let due = if is_awaited || (is_draining && self.has_written) {
            Some(MonotonicNs(0))
        } else {
            wal.barrier_due()
        };
        // One barrier runs at a time. Its last message wakes this core.
        due.filter(|_| !shared.is_running())
    }

    /// Call when all earlier cross-shard writes, and no later ones, have executed on this shard.
    pub(super) fn place(&mut self, wal: &mut WalBuffer, shared: &BarrierProgress) {
        let lsn = wal.place_barrier().unwrap_or_default();
        wal.request_commit(lsn);
        self.unsynced = Some(lsn);
        shared.note_placed();
    }
}

/// Starts this core's part of a cross-shard write.
pub(super) fn begin_part(wal: &mut WalBuffer, tag: PartTag, now: u64) {
    if !is_injected(Bug::ClocksNotMerged) {
        // Recovery recognizes a WAL with unreliable timestamps by a part that advances the clock
        // itself.
        wal.log_clock(now);
    }
    wal.begin_part(tag);
}

impl<K: Kernel> Core<K> {
    /// Whether this core neither needs a barrier nor has one to finish.
    pub(crate) fn barriers_are_settled(&self) -> bool {
        let needs_final_barrier = self.is_draining() && self.txn.barriers.has_written;
        !self.executor.journal.has_open_cut()
            && !needs_final_barrier
            && !self.shared.barrier.is_running()
    }

    /// Reports this core's sync, and starts a barrier if one is due.
    pub(crate) fn poll_barriers(&mut self) {
        let synced = self.executor.journal.synced();
        let has_synced = self
            .txn
            .barriers
            .unsynced
            .take_if(|lsn| *lsn <= synced)
            .is_some();
        // The last core to sync announces that the barrier is complete.
        if has_synced && self.shared.barrier.note_synced() {
            let (number, _) = self.executor.journal.last_barrier();
            for core in self.placement.cores() {
                let message = CoreMessage::Barrier(BarrierStep::Safe(number));
                self.send_message(core, Channel::RESPONSES, message);
            }
        }
        let is_draining = self.is_draining();
        let due = self
            .txn
            .barriers
            .due(&self.executor.journal, &self.shared.barrier, is_draining);
        let is_due = due.is_some_and(|at| at <= self.now.monotonic);
        if is_due && self.shared.barrier.try_start(self.placement.core_count()) {
            self.txn.barriers.has_written = false;
            let (previous, _) = self.executor.journal.last_barrier();
            // This core's own message goes through the mesh too, for its place in the order.
            for core in self.placement.cores() {
                let message = CoreMessage::Barrier(BarrierStep::Draw(previous + 1));
                self.mesh.send(core, Channel::REQUESTS, message);
            }
        }
    }

    pub(crate) fn on_barrier_step(&mut self, step: BarrierStep) {
        match step {
            BarrierStep::Draw(_) => {
                // A new barrier starts only after the previous one is complete, but the `Safe` for
                // that may still be on the other channel.
                self.complete_barrier();
                self.schedule(ShardTask::Barrier);
            }
            BarrierStep::Safe(number) if number == self.executor.journal.last_barrier().0 => {
                self.complete_barrier();
            }
            // A `Safe` that the next `Draw` has overtaken. No other step is sent.
            _ => {}
        }
    }

    /// Commits what the last barrier covers, and sends the replies that waited for it.
    fn complete_barrier(&mut self) {
        self.executor.journal.complete_barrier();
        self.release_committed();
    }
}
