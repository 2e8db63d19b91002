//! Logs the parts of cross-shard writes, and runs the protocol of [`persistence::wal::barrier`]
//! that commits them.
//!
//! Suppose that `MSET a 1 b 1` has a part in the WALs of cores 0 and 1, and `INCR a` follows on
//! core 0. That core syncs, and the power fails before core 1 does. Recovery finds the `MSET`
//! incomplete and truncates WAL 0 at its part, which also discards the `INCR`. So a sync alone must
//! not acknowledge either command. Both replies wait for a barrier: a point in the request order up
//! to which both cores have synced their parts.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::txn::task::ShardTask;
use base::fault_injection::{Bug, is_injected};
use base::request::TxnId;
use base::slot_map::{CoreId, SlotMap};
use netio::{Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use persistence::wal::barrier::{BarrierProgress, BarrierStep, Parts, Started};
use persistence::wal::buffer::{PartTag, WalBuffer};
use persistence::wal::cut::WalCut;
use shards::wal::{Lsn, PartMode};
use std::sync::Arc;

/// One core's barrier state.
#[derive(Default)]
pub(crate) struct Barriers {
    /// This core's uncommitted parts before the last barrier that it has placed.
    covered: Parts,
    /// Its parts after that barrier.
    uncovered: Parts,
    /// That barrier's number.
    placed: u64,
    /// The LSN that this core must sync for it.
    unsynced: Option<Lsn>,
    /// A barrier will reach this core without another request.
    has_requested: bool,
    /// This core has coordinated a logged write. It starts a barrier of all cores before it stops,
    /// because any later one might need a core that has stopped.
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

    /// Starts the part of `core`, which must be this one, of a cross-shard write.
    pub(super) fn begin_part(&mut self, core: CoreId, wal: &mut WalBuffer, tag: PartTag, now: u64) {
        if !is_injected(Bug::ClocksNotMerged) {
            // Recovery recognizes a WAL with unreliable timestamps by a part that advances the
            // clock itself.
            wal.log_clock(now);
        }
        if tag.mode == PartMode::Cut {
            self.uncovered.add(core, &tag);
        }
        wal.begin_part(tag);
    }

    /// What the next barrier must cover.
    fn uncovered(&mut self, wal: &WalBuffer, placement: SlotMap) -> &mut Parts {
        if wal.needs_barrier_with_cut() {
            self.uncovered.require_cut(placement);
        }
        &mut self.uncovered
    }

    /// When [`Core::poll_barriers`] has work; `None` if a message or a sync must come first.
    #[inline]
    pub(crate) fn due(
        &self,
        wal: &WalBuffer,
        shared: &BarrierProgress,
        is_draining: bool,
    ) -> Option<MonotonicNs> {
        let has_synced = self.unsynced.is_some_and(|lsn| lsn <= wal.synced());
        let may_start_last = is_draining && self.has_written && !shared.is_running();
        if has_synced || may_start_last {
            return Some(MonotonicNs(0));
        }
        self.request_due(wal, is_draining)
    }

    /// When this core must request a barrier.
    #[inline]
    fn request_due(&self, wal: &WalBuffer, is_draining: bool) -> Option<MonotonicNs> {
        let first_part = wal.needs_barrier_from().filter(|_| !self.has_requested)?;
        // A reply waits for an LSN that only a barrier can commit. At shutdown, all must commit.
        if first_part <= wal.requested() || is_draining {
            Some(MonotonicNs(0))
        } else {
            wal.barrier_due()
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Whether this core neither needs a barrier nor has one to finish.
    pub(crate) fn barriers_are_settled(&self) -> bool {
        let needs_final_barrier = self.is_draining() && self.txn.barriers.has_written;
        !self.executor.journal.has_open_cut()
            && !needs_final_barrier
            && !self.shared.barrier.is_running()
    }

    /// Requests a barrier or a cut if one is due, and reports this core's sync.
    #[inline]
    pub(crate) fn poll_barriers(&mut self) {
        let wal = &self.executor.journal;
        let barriers = &self.txn.barriers;
        let due = barriers.due(wal, &self.shared.barrier, self.is_draining());
        if due.is_some_and(|at| at <= self.now.monotonic) {
            // In this order, so that the request can join the barrier that the report starts.
            self.request_barrier();
            self.report_sync();
        }
        if self
            .executor
            .journal
            .cut_due()
            .is_some_and(|at| at <= self.now.monotonic)
        {
            self.start_wal_cut();
        }
    }

    #[inline(never)]
    fn request_barrier(&mut self) {
        let is_draining = self.is_draining();
        if is_draining
            && self.txn.barriers.has_written
            && let Some(last) = self.shared.barrier.try_start_all(self.placement)
        {
            self.txn.barriers.has_written = false;
            self.draw_barrier(last);
        }
        let barriers = &mut self.txn.barriers;
        let due = barriers.request_due(&self.executor.journal, is_draining);
        if due.is_some_and(|at| at <= self.now.monotonic) {
            barriers.has_requested = true;
            let parts = barriers.uncovered(&self.executor.journal, self.placement);
            if let Some(started) = self.shared.barrier.request(self.id, parts) {
                self.draw_barrier(started);
            }
        }
    }

    /// The last core to sync announces that the barrier is complete, and starts the next.
    #[inline(never)]
    fn report_sync(&mut self) {
        let synced = self.executor.journal.synced();
        let barriers = &mut self.txn.barriers;
        if barriers.unsynced.take_if(|lsn| *lsn <= synced).is_none() {
            return;
        }
        let number = barriers.placed;
        let Some((cores, next)) = self.shared.barrier.note_synced(self.id, number) else {
            return;
        };
        if let Some(next) = next {
            self.draw_barrier(next);
        }
        for core in cores.iter() {
            let message = CoreMessage::Barrier(BarrierStep::Safe(number));
            self.send_message(core, Channel::RESPONSES, message);
        }
    }

    fn draw_barrier(&mut self, barrier: Started) {
        let cut = barrier.has_cut.then(|| WalCut::new(self.placement));
        // This core's own message goes through the mesh too, for its place in the order.
        for core in barrier.cores.iter() {
            let message = CoreMessage::Barrier(BarrierStep::Draw(cut.clone()));
            self.mesh.send(core, Channel::REQUESTS, message);
        }
    }

    pub(crate) fn on_barrier_step(&mut self, step: BarrierStep) {
        let placed = self.txn.barriers.placed;
        match step {
            BarrierStep::Draw(cut) => {
                // The `Safe` for the previous barrier may still be on the other channel. If that
                // barrier was too narrow, this one replaces it.
                if self.shared.barrier.is_complete(placed) {
                    self.complete_barrier();
                }
                self.schedule(ShardTask::Barrier(cut));
            }
            BarrierStep::Safe(number) if number == placed => self.complete_barrier(),
            // A `Safe` that the next `Draw` has overtaken.
            BarrierStep::Safe(_) => {}
        }
    }

    /// Call when all earlier cross-shard writes, and no later ones, have executed on this shard.
    pub(super) fn place_barrier(&mut self, cut: Option<&WalCut>) {
        let wal = &mut self.executor.journal;
        let barriers = &mut self.txn.barriers;
        let uncovered = std::mem::take(barriers.uncovered(wal, self.placement));
        if let Some(cut) = cut {
            wal.place_cut(self.id, cut);
        }
        // Recovery uses a cut only if all WALs reach it, also those that have nothing to commit.
        let lsn = wal
            .place_barrier()
            .or(cut.map(|_| wal.last()))
            .unwrap_or_default();
        wal.request_commit(lsn);
        barriers.covered.merge(uncovered);
        let progress = &self.shared.barrier;
        let (scope, wider) = progress.note_placed(self.id, barriers.covered, self.placement);
        barriers.placed = scope.number;
        barriers.unsynced = Some(lsn);
        barriers.has_requested = false;
        self.wal.note_barrier(scope, &mut self.executor.journal);
        if let Some(wider) = wider {
            self.draw_barrier(wider);
        }
    }

    /// Commits what the last barrier covers, and sends the replies that waited for it.
    fn complete_barrier(&mut self) {
        self.txn.barriers.covered = Parts::default();
        self.executor.journal.complete_barrier();
        self.release_committed();
    }
}
