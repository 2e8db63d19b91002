//! Durability barriers: consistent cuts across all WALs that split no cross-shard write.
//!
//! Other commands may build on a cross-shard write as soon as it has executed. If a crash loses one
//! of its parts, recovery truncates the other WALs at theirs, which can discard parts of further
//! writes. It never truncates before a completed barrier, so an LSN after a part counts as
//! committed only once a barrier covers that part.
//!
//! Any core may start a barrier, one at a time:
//!
//! 1. It sends [`BarrierStep::Draw`] to all cores. Requests have one global order, so a cross-shard
//!    write precedes the barrier on all of its shards or on none.
//! 2. Each core places the barrier after the earlier writes, and syncs its WAL if it has an
//!    uncommitted part.
//! 3. The last core to finish sends [`BarrierStep::Safe`] to all.

use config::durability::Level;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

/// A barrier protocol message. The number identifies the barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierStep {
    /// No longer sent.
    Want,
    /// No longer sent.
    Pause(u64),
    /// No longer sent.
    Quiet(u64),
    /// Place the barrier at this point of the request order.
    Draw(u64),
    /// No longer sent.
    Durable(u64),
    /// All WALs are durable up to the barrier.
    Safe(u64),
}

/// The progress of the current barrier, shared by all cores.
#[derive(Default)]
#[repr(align(128))]
pub struct BarrierProgress {
    /// Cores that have yet to place it.
    unplaced: AtomicU16,
    /// Cores that have yet to place and sync it. Zero between barriers.
    unsynced: AtomicU16,
    is_abandoned: AtomicBool,
}

impl BarrierProgress {
    /// Starts a barrier. Returns `false` if one is in progress.
    pub fn try_start(&self, core_count: u16) -> bool {
        let started = self
            .unsynced
            .compare_exchange(0, core_count, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok();
        if started {
            self.unplaced.store(core_count, Ordering::SeqCst);
        }
        started
    }

    pub fn is_running(&self) -> bool {
        self.unsynced.load(Ordering::SeqCst) > 0
    }

    /// Whether the barrier still depends on requests being executed.
    pub fn is_being_placed(&self) -> bool {
        self.unplaced.load(Ordering::SeqCst) > 0
    }

    pub fn note_placed(&self) {
        self.unplaced.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns whether this completes the barrier.
    pub fn note_synced(&self) -> bool {
        !self.is_abandoned() && self.unsynced.fetch_sub(1, Ordering::SeqCst) == 1
    }

    /// Records that a shutdown has left a part unexecuted. No further barrier completes, and
    /// recovery truncates the other parts.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::SeqCst)
    }
}

/// How long a part may wait for a barrier if no reply does: 3/8 of the sync period, which leaves
/// time for two slow syncs.
pub(crate) fn barrier_delay_ns(levels: impl Iterator<Item = Level>) -> u64 {
    let periods = levels.filter_map(|level| {
        if let Level::Periodic { ms } = level {
            Some(u64::from(ms) * 375_000)
        } else {
            None
        }
    });
    periods.min().unwrap_or(0)
}
