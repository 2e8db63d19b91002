//! Durability barriers: consistent cuts across all WALs that split no cross-shard write. Recovery never truncates before the last
//! completed barrier.
//!
//! If `periodic` is the strongest durability level, key locks are released before all parts of a write are durable. When a crash
//! loses some parts, recovery truncates the other WALs at that write. This can discard parts of other cross-shard writes and
//! force further truncation. Only barriers bound that cascade (see `docs/internals/persistence.md`).
//!
//! Core 0 runs a barrier on request:
//!
//! 1. All cores finish the cross-shard writes they are committing and start no more ([`BarrierStep::Pause`],
//!    [`BarrierStep::Quiet`]).
//! 2. Each core records its LSN and resumes ([`BarrierStep::Draw`]), then reports when that LSN is durable
//!    ([`BarrierStep::Durable`]).
//! 3. Once all have reported, everything before the barrier is committed ([`BarrierStep::Safe`]).
//!
//! The pause costs two messages in each direction and delays only cross-shard writes. It occurs at most once per 3/8 of the sync
//! period, and only while there are such writes.

use crate::persistence::wal::policy::Level;

/// A barrier protocol message to or from core 0. The number identifies the barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierStep {
    /// To core 0: requests a barrier.
    Want,
    /// From core 0: start no cross-shard writes.
    Pause(u64),
    /// To core 0: no cross-shard write is being committed.
    Quiet(u64),
    /// From core 0: record the current LSN and resume.
    Draw(u64),
    /// To core 0: the WAL is durable up to the barrier.
    Durable(u64),
    /// From core 0: all WALs are durable up to the barrier.
    Safe(u64),
}

/// How long after an entry that a crash could cut at a line should be drawn, in nanoseconds: early enough that two syncs which take a
/// quarter of the period each do not make anybody wait.
pub(crate) fn barrier_delay_ns(levels: impl Iterator<Item = Level>) -> u64 {
    let periods = levels.filter_map(|level| if let Level::Periodic { ms } = level { Some(u64::from(ms) * 375_000) } else { None });
    // Where no period is promised any more, whoever waits asks for it.
    periods.min().unwrap_or(0)
}
