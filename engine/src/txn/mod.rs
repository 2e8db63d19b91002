//! Transactions and commands whose keys span several shards.

mod barrier;
pub(crate) mod coordinator;
mod dependent;
pub(crate) mod lock_table;
pub mod locks;
pub mod multi;
pub(crate) mod one_hop;
mod reply_limit;
mod runner;
pub(crate) mod scheduler;
pub(crate) mod scratch_shard;
pub mod shard_transfer;
pub(crate) mod split;
mod timing;
pub mod watch;

use crate::exec::admission::shard::{Demand, Owner};
use crate::mesh::scatter_gather::Killed;
use crate::runtime::core::{Core, context};
use crate::scripting::host::{ScriptScope, is_function};
use crate::txn::multi::Suspended;
use crate::txn::scratch_shard::ScratchShard;
use barrier::Barriers;
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::CoreId;
use coordinator::CrossShardOp;
use multi::session::{RunningExec, script_owner};
use netio::{ConnId, Kernel, MonotonicNs};
use one_hop::{OneHop, OneHopTxn};
use shard_transfer::CoreShard;
use shards::wal::Lsn;
use shards::wire::Reply;
use std::collections::HashMap;
use std::sync::Arc;
use telemetry::metrics::CommandCount;

/// The transactions that one core coordinates or has suspended.
#[derive(Default)]
pub(crate) struct Transactions {
    /// Cross-shard operations under locks, by number.
    operations: HashMap<u64, CrossShardOp>,
    number_next: u64,
    /// Transactions whose script has yielded to the event loop.
    suspended: Vec<Suspended>,
    interrupted: multi::session::InterruptedPipelines,
    pub(crate) barriers: Barriers,
    scratch: ScratchShard,
    one_hop: OneHop,
    /// Receives the statistics of a command's further parts, so that it counts once.
    discarded_counts: CommandCount,
    /// Empty buffers for replies.
    buffers: Vec<Vec<u8>>,
}

impl Transactions {
    /// A transaction number that this core has not used before.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.number_next += 1;
        self.number_next - 1
    }

    /// Whether a cross-shard operation of this core is in progress.
    pub(crate) fn is_coordinating(&self) -> bool {
        !self.operations.is_empty() || !self.one_hop.is_idle()
    }

    /// The reply slots of the operations under locks, including those of closed connections.
    pub(crate) fn operation_handles(&self) -> impl Iterator<Item = ReplyHandle> {
        self.operations.values().map(|operation| operation.handle)
    }

    /// An empty buffer, to be returned with [`Transactions::recycle_buffer`].
    #[inline]
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn recycle_buffer(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= 16 * 1024 {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// Whether a script is waiting for its next time slice.
    pub(crate) fn has_suspended(&self) -> bool {
        !self.suspended.is_empty()
    }

    /// Kills the suspended scripts, or functions, that have not written yet.
    pub(crate) fn kill_scripts(&mut self, functions: bool) -> Killed {
        let mut killed = Killed::None;
        for progress in self.suspended.iter_mut().map(|suspended| &mut suspended.progress) {
            let is_target = progress.running().is_some_and(|request| is_function(request) == functions);
            let scope = &mut progress.scope;
            scope.is_killed |= is_target && !scope.has_written;
            let this = match (is_target, scope.is_killed) {
                (false, _) => Killed::Other,
                (true, true) => Killed::Yes,
                (true, false) => Killed::HasWritten,
            };
            killed = if killed == Killed::Yes { killed } else { this };
        }
        killed
    }

    /// Kills the suspended scripts, even those that have written. The caller must discard their writes.
    pub(crate) fn abort_scripts(&mut self) {
        self.suspended.iter_mut().for_each(|suspended| suspended.progress.scope.is_killed = true);
    }

    /// The suspended script's request, and its run time in milliseconds.
    pub(crate) fn running_script(&self, now_ms: u64) -> Option<(Request, u64)> {
        let progress = self.suspended.iter().map(|suspended| &suspended.progress).find(|progress| progress.running().is_some())?;
        Some((progress.running()?.clone(), now_ms.saturating_sub(progress.now)))
    }
}

// FORWARDERS
impl<K: Kernel> Core<K> {
    pub(crate) fn barriers_are_settled(&self) -> bool {
        self.txn.barriers.are_settled(&self.executor.journal, &self.shared.barrier, self.is_draining())
    }

    pub(crate) fn barrier_due(&self) -> Option<MonotonicNs> {
        self.txn.barriers.due(&self.executor.journal, &self.shared.barrier, self.is_draining())
    }

    pub(crate) fn publish_write_admission(&mut self) {
        self.txn.publish_write_admission(&self.executor, &self.transfer, &self.shared.write_admission);
    }

    pub(crate) fn on_part(&mut self, txn: Arc<OneHopTxn>) {
        self.schedule(txn.arrive(self.id, self.now_ms()));
    }

    pub(crate) fn expiry_clock_ms(&self) -> u64 {
        self.executor.holds.expiry_clock_ms(self.now_ms())
    }

    pub(crate) fn reply_lsn(&mut self, keys: &[DbKey]) -> Lsn {
        self.executor.reply_lsn(keys, self.now.wall.0)
    }

    pub(crate) fn run_timed_part(&mut self, request: &Request, is_counted: bool, now: u64, out: &mut Vec<u8>) -> u64 {
        self.runner().run_timed_part(request, is_counted, now, out)
    }

    pub(crate) fn report_gathered(&mut self, id: ConnId, request: &Request, ns: u64, has_failed: bool) {
        context!(self).report_gathered(&self.clients, id, request, ns, has_failed);
    }

    pub(crate) fn run_on_transferred(&mut self, request: &Request, shards: &mut [CoreShard], now: u64, granted: bool, out: &mut Vec<u8>) {
        self.runner().run_on_transferred(request, shards, now, granted, out);
    }

    pub(crate) fn admit_on_shards<'r>(
        &mut self,
        request: &'r Request,
        demand: impl Fn(&'r Request, Owner) -> Demand<'r>,
        shards: &mut [CoreShard],
        now: u64,
    ) -> Result<(), &'static [u8]> {
        self.executor.admit_on_shards(self.placement, request, demand, shards, now)
    }

    pub(crate) fn prepare_undo(&mut self, scope: &mut ScriptScope, shards: &mut [CoreShard], request: &Request, now: u64) -> bool {
        self.executor.prepare_undo(&mut scope.undo, shards, request, now)
    }

    pub(crate) fn begin_with_undeclared_keys(&mut self, id: ConnId, request: Request, out: &mut Vec<u8>) {
        self.begin_transaction(id, RunningExec::with_undeclared_keys(request), out);
    }

    pub(crate) fn queue_in_multi(&mut self, id: ConnId, request: &Request, reply: &mut Reply<'_>) -> bool {
        self.clients.queue_in_multi(id, &mut self.executor, request, self.now.wall.0, reply)
    }

    pub(crate) fn queued_by(&self, id: ConnId, request: &Request) -> Vec<Request> {
        self.clients.queued_by(id, request)
    }

    pub(crate) fn mark_multi_aborted(&mut self, id: ConnId) {
        self.clients.mark_multi_aborted(id);
    }

    pub(crate) fn begin_aborted_multi(&mut self, id: ConnId) {
        self.clients.begin_aborted_multi(id);
    }

    pub(crate) fn end_reply(&mut self, id: ConnId) {
        self.clients.end_reply(id);
    }

    pub(crate) fn script_owner(&self, request: &Request) -> Option<CoreId> {
        script_owner(request, self.placement)
    }

    pub(crate) fn script_pipeline(&self, id: ConnId) -> Option<CoreId> {
        self.clients.script_pipeline(id)
    }
}
