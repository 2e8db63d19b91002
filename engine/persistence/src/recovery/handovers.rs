//! Passes the values of [references](shards::replay::reference) between the cores that replay their
//! two entries.
//!
//! Each pair of partitions has one slot. The source's entry waits until it is free, and the
//! target's until it is filled. Both WALs have the commands that they share in the order in which
//! they ran, so some entry can always proceed, unless one of them is missing.

use base::mesh::core_set::CoreSet;
use base::slot_map::CoreId;
use shards::PartitionId;
use shards::replay::reference::Handover;
use shards::wal::Generation;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

/// A generation, and the partitions of a source and its target.
pub(super) type SlotId = (Generation, [PartitionId; 2]);

/// The slots of one replay.
#[derive(Default)]
pub(crate) struct Handovers(Mutex<State>);

#[derive(Default)]
struct State {
    slots: HashMap<SlotId, Handover>,
    /// How often a slot was filled or emptied.
    version: u64,
    /// The cores whose every WAL waits for the next version.
    waiting: CoreSet,
    finished: u16,
}

impl Handovers {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub(super) fn is_filled(&self, slot: SlotId) -> bool {
        self.state().slots.contains_key(&slot)
    }

    /// Fills a free slot. Only the core that has its source does that.
    pub(super) fn put(&self, slot: SlotId, value: Handover) {
        let mut state = self.state();
        let previous = state.slots.insert(slot, value);
        assert!(previous.is_none(), "the caller waited for the slot");
        state.advance();
    }

    pub(super) fn take(&self, slot: SlotId) -> Option<Handover> {
        let mut state = self.state();
        let value = state.slots.remove(&slot)?;
        state.advance();
        Some(value)
    }

    pub(super) fn version(&self) -> u64 {
        self.state().version
    }

    /// Reports that a core is stuck at `version`. Returns whether all of `core_count` are.
    pub(super) fn is_deadlocked(&self, core: CoreId, version: u64, core_count: u16) -> bool {
        let mut state = self.state();
        if state.version == version {
            state.waiting.insert(core);
        }
        state.waiting.count() + state.finished == core_count
    }

    /// Reports that a core has replayed everything.
    pub(super) fn finish(&self) {
        self.state().finished += 1;
    }
}

impl State {
    fn advance(&mut self) {
        self.version += 1;
        self.waiting = CoreSet::default();
    }
}
