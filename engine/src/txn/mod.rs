//! Transactions and commands whose keys span several shards.

mod barrier;
pub(crate) mod coordinator;
mod dependent;
pub(crate) mod lock_table;
pub mod locks;
pub mod multi;
pub(crate) mod one_hop;
mod reply_limit;
pub(crate) mod runner;
pub(crate) mod scheduler;
pub(crate) mod scratch_shard;
pub mod shard_transfer;
pub(crate) mod split;
mod timing;
pub mod watch;

use crate::mesh::scatter_gather::Killed;
use crate::scripting::host::is_function;
use crate::txn::multi::Suspended;
use crate::txn::scratch_shard::ScratchShard;
use barrier::Barriers;
use base::request::{ReplyHandle, Request};
use coordinator::CrossShardOp;
use one_hop::OneHop;
use std::collections::HashMap;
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
        for progress in self
            .suspended
            .iter_mut()
            .map(|suspended| &mut suspended.progress)
        {
            let is_target = progress
                .running()
                .is_some_and(|request| is_function(request) == functions);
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

    /// Kills the suspended scripts, even those that have written. The caller must discard their
    /// writes.
    pub(crate) fn abort_scripts(&mut self) {
        self.suspended
            .iter_mut()
            .for_each(|suspended| suspended.progress.scope.is_killed = true);
    }

    /// The suspended script's request, and its run time in milliseconds.
    pub(crate) fn running_script(&self, now_ms: u64) -> Option<(Request, u64)> {
        let progress = self
            .suspended
            .iter()
            .map(|suspended| &suspended.progress)
            .find(|progress| progress.running().is_some())?;
        Some((
            progress.running()?.clone(),
            now_ms.saturating_sub(progress.now),
        ))
    }
}
