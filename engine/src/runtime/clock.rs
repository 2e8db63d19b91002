//! Clock merging for cross-shard operations.
//!
//! Each core reads the system clock once per event-loop iteration, so the cores' clocks differ. Expiry is not logged: replay derives it
//! from the timestamps of WAL entries. That reproduces execution only if time never goes backwards on a shard, for reads and active
//! expiry as well as for writes. A core therefore merges every timestamp it receives into its own clock before touching its shard, and
//! a transferred shard carries its owner's clock to the coordinator.

use crate::fault_injection::{Bug, planted};
use crate::runtime::core::Core;
use netio::Kernel;

impl<K: Kernel> Core<K> {
    /// Ignores the system clock while it is past `ceiling_ms`.
    pub(crate) fn limit_clock(&mut self, ceiling_ms: u64) {
        self.entry_clock.set_ceiling(ceiling_ms);
    }

    /// Returns to the system clock. The caller ensures that no expired key comes back.
    pub(crate) fn rewind_clock(&mut self) {
        self.now = self.kernel.now();
        self.entry_clock.rewind(self.now);
    }

    /// Advances this core's clock to at least `remote_ms` and returns the time to execute with.
    pub(crate) fn merge_clock(&mut self, remote_ms: u64) -> u64 {
        if planted(Bug::ClocksNotMerged) {
            return remote_ms.max(self.now_ms());
        }
        self.now = self.entry_clock.observe(remote_ms, self.now);
        self.now_ms()
    }
}
