//! Transactions and commands whose keys span several shards.

mod barrier;
pub(crate) mod coordinator;
pub mod locks;
pub mod multi;
pub(crate) mod scratch_shard;
pub mod shard_transfer;
pub(crate) mod split;
pub mod watch;

use crate::mesh::scatter_gather::Killed;
use crate::scripting::host::is_function;
use crate::txn::locks::Request;
use crate::txn::multi::Suspended;
use crate::txn::scratch_shard::ScratchShard;
use barrier::Barriers;
use coordinator::CrossShardOp;
use std::collections::HashMap;

/// The transactions that one core coordinates or has suspended.
#[derive(Default)]
pub(crate) struct Transactions {
    /// Cross-shard operations in progress, by number.
    operations: HashMap<u64, CrossShardOp>,
    number_next: u64,
    /// Transactions whose script has yielded to the event loop.
    suspended: Vec<Suspended>,
    interrupted: multi::session::InterruptedPipelines,
    barriers: Barriers,
    scratch: ScratchShard,
}

impl Transactions {
    /// A transaction number that this core has not used before.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.number_next += 1;
        self.number_next - 1
    }

    /// Whether a cross-shard operation of this core is in progress.
    pub(crate) fn is_coordinating(&self) -> bool {
        !self.operations.is_empty()
    }

    /// Whether a script is waiting for its next time slice.
    pub(crate) fn has_suspended(&self) -> bool {
        !self.suspended.is_empty()
    }

    /// Whether a durability barrier is waiting for cross-shard work to finish.
    pub(crate) fn is_at_barrier(&self) -> bool {
        self.barriers.is_paused()
    }

    /// Ends the scripts that take long here, or the functions, as far as that is possible.
    pub(crate) fn kill_scripts(&mut self, functions: bool) -> Killed {
        let mut killed = Killed::None;
        for progress in self.suspended.iter_mut().map(|suspended| &mut suspended.progress) {
            let is_meant = progress.running().is_some_and(|request| is_function(request) == functions);
            let footing = &mut progress.footing;
            footing.is_killed |= is_meant && !footing.has_written;
            let this = match (is_meant, footing.is_killed) {
                (false, _) => Killed::Other,
                (true, true) => Killed::Yes,
                (true, false) => Killed::HasWritten,
            };
            killed = if killed == Killed::Yes { killed } else { this };
        }
        killed
    }

    /// What takes long here: the command that began it, and for how many milliseconds it has run.
    pub(crate) fn running_script(&self, now_ms: u64) -> Option<(Request, u64)> {
        let progress = self.suspended.iter().map(|suspended| &suspended.progress).find(|progress| progress.running().is_some())?;
        Some((progress.running()?.clone(), now_ms.saturating_sub(progress.now)))
    }
}
