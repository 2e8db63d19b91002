//! Logs the parts of cross-shard writes, and runs the protocol of [`persistence::wal::barrier`] that commits them.

use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::runtime::core::{Core, Stop};
use crate::txn::locks::Waiter;
use base::fault_injection::{Bug, planted};
use base::request::TxnId;
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use persistence::wal::barrier::BarrierStep;
use persistence::wal::buffer::PartTag;
use shards::wal::{Lsn, PartMode};
use std::sync::Arc;

/// One core's barrier state.
#[derive(Default)]
pub(crate) struct Barriers {
    /// The LSN that this core must sync for the barrier in progress.
    unsynced: Option<Lsn>,
    /// This core has coordinated a logged write since it last started a barrier. It starts one more before it stops, because the
    /// participants cannot complete a barrier without it.
    has_written: bool,
}

impl<K: Kernel> Core<K> {
    /// The tag that links a write's parts in these cores' WALs; `None` if there is only one part.
    pub(super) fn part_tag(&mut self, txn: TxnId, participants: &[CoreId]) -> Option<PartTag> {
        if participants.len() < 2 {
            return None;
        }
        self.txn.barriers.has_written = true;
        let mode = if planted(Bug::HoldsReleasedEarly) { PartMode::Held } else { PartMode::Cut };
        Some(PartTag { joint: txn, mode, participants: Arc::from(participants), line: self.executor.journal.last_barrier().0 })
    }

    /// Starts this core's part of a cross-shard write.
    pub(super) fn begin_part(&mut self, tag: PartTag, now: u64) {
        if !planted(Bug::ClocksNotMerged) {
            // Recovery recognizes a WAL with unreliable timestamps by a part that advances the clock itself.
            self.executor.journal.log_clock(now);
        }
        self.executor.journal.begin_part(tag);
    }

    /// Whether this core neither needs a barrier nor has one to finish.
    pub(crate) fn barriers_are_settled(&self) -> bool {
        !self.executor.journal.has_open_cut() && !self.needs_final_barrier() && !self.shared.barrier.is_running()
    }

    fn needs_final_barrier(&self) -> bool {
        self.stop != Stop::Running && self.txn.barriers.has_written
    }

    /// Reports this core's sync, and starts a barrier if one is due.
    pub(crate) fn poll_barriers(&mut self) {
        let synced = self.executor.journal.synced();
        if self.txn.barriers.unsynced.take_if(|lsn| *lsn <= synced).is_some() && self.shared.barrier.note_synced() {
            let step = BarrierStep::Safe(self.executor.journal.last_barrier().0);
            self.placement.cores().for_each(|core| self.send_message(core, Channel::Answer, MeshMessage::Line(step)));
        }
        if self.barrier_due().is_some_and(|at| at <= self.now.monotonic) && self.shared.barrier.try_start(self.placement.core_count()) {
            self.txn.barriers.has_written = false;
            let step = BarrierStep::Draw(self.executor.journal.last_barrier().0 + 1);
            self.placement.cores().for_each(|core| self.mesh.put(core, Channel::Ask, MeshMessage::Line(step)));
        }
    }

    /// When [`Core::poll_barriers`] has work; `None` if a message or a sync must come first.
    pub(crate) fn barrier_due(&self) -> Option<MonotonicNs> {
        let wal = &self.executor.journal;
        if let Some(lsn) = self.txn.barriers.unsynced {
            return (lsn <= wal.synced()).then_some(MonotonicNs(0));
        }
        let is_awaited = wal.needs_barrier_from().is_some_and(|from| from <= wal.requested() || self.stop != Stop::Running);
        let due = if is_awaited || self.needs_final_barrier() { Some(MonotonicNs(0)) } else { wal.line_due() };
        due.filter(|_| !self.shared.barrier.is_running())
    }

    pub(crate) fn on_barrier_step(&mut self, step: BarrierStep) {
        match step {
            BarrierStep::Draw(_) => {
                // The previous barrier is complete, but its `Safe` may still be on the other channel.
                self.complete_barrier();
                self.schedule(Waiter::Barrier);
            }
            BarrierStep::Safe(number) if number == self.executor.journal.last_barrier().0 => self.complete_barrier(),
            _ => {}
        }
    }

    /// Call when all earlier cross-shard writes, and no later ones, have executed on this shard.
    pub(super) fn place_barrier(&mut self) {
        let lsn = self.executor.journal.draw_line().unwrap_or_default();
        self.executor.journal.request_commit(lsn);
        self.txn.barriers.unsynced = Some(lsn);
        self.shared.barrier.note_placed();
    }

    fn complete_barrier(&mut self) {
        self.executor.journal.pass_line();
        self.release_committed();
    }
}
