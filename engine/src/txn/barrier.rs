//! Logs the parts of cross-shard writes, and runs the protocol of [`persistence::wal::barrier`]
//! that commits them.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::txn::locks::ShardTask;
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
        if let Some(lsn) = self.unsynced {
            return (lsn <= wal.synced()).then_some(MonotonicNs(0));
        }
        let is_awaited = wal
            .needs_barrier_from()
            .is_some_and(|from| from <= wal.requested() || is_draining);
        let due = if is_awaited || (is_draining && self.has_written) {
            Some(MonotonicNs(0))
        } else {
            wal.line_due()
        };
        due.filter(|_| !shared.is_running())
    }

    /// Call when all earlier cross-shard writes, and no later ones, have executed on this shard.
    pub(super) fn place(&mut self, wal: &mut WalBuffer, shared: &BarrierProgress) {
        let lsn = wal.draw_line().unwrap_or_default();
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
        if self
            .txn
            .barriers
            .unsynced
            .take_if(|lsn| *lsn <= synced)
            .is_some()
            && self.shared.barrier.note_synced()
        {
            let step = BarrierStep::Safe(self.executor.journal.last_barrier().0);
            self.placement.cores().for_each(|core| {
                self.send_message(core, Channel::RESPONSES, CoreMessage::Barrier(step))
            });
        }
        let due = self.txn.barriers.due(
            &self.executor.journal,
            &self.shared.barrier,
            self.is_draining(),
        );
        if due.is_some_and(|at| at <= self.now.monotonic)
            && self.shared.barrier.try_start(self.placement.core_count())
        {
            self.txn.barriers.has_written = false;
            let step = BarrierStep::Draw(self.executor.journal.last_barrier().0 + 1);
            self.placement.cores().for_each(|core| {
                self.mesh
                    .send(core, Channel::REQUESTS, CoreMessage::Barrier(step))
            });
        }
    }

    pub(crate) fn on_barrier_step(&mut self, step: BarrierStep) {
        let is_draw = matches!(step, BarrierStep::Draw(_));
        // At a `Draw`, the previous barrier is complete, but its `Safe` may still be on the other
        // channel.
        if is_draw
            || matches!(
                step,
                BarrierStep::Safe(number) if number == self.executor.journal.last_barrier().0
            )
        {
            self.executor.journal.pass_line();
            self.release_committed();
        }
        if is_draw {
            self.schedule(ShardTask::Barrier);
        }
    }
}
