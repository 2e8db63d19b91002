//! A store's unlogged state.
//!
//! A restart, a failover, a move or a failed write loses it, and starts a new *epoch*. Requests
//! name their epoch, so no transaction goes on without its locks. None keeps its snapshot either,
//! because a new leader may reuse the numbers of uncommitted revisions.

use crate::home::{self, Clock};
use crate::large_commit::{self, AppliedCommits};
use crate::layout::{HIGHEST_TIMESTAMP, TransactionId, number};
use crate::leases::Leases;
use crate::lock_table::{END_TRANSACTION, LockTable};
use crate::moves::Moves;
use crate::overlay::PartIndexes;
use crate::pending::PendingTable;
use crate::recovery::AbortedTransactions;
use crate::timeline::Timeline;
use crate::validation::Footprints;
use store::{Context, Result};

#[derive(Default)]
pub(crate) struct State {
    /// Zero until the first request.
    pub(crate) epoch: u64,
    pub(crate) locks: LockTable,
    pub(crate) leases: Leases,
    pub(crate) moves: Moves,
    pub(crate) applied: AppliedCommits,
    pub(crate) timeline: Timeline,
    pub(crate) pending: PendingTable,
    pub(crate) footprints: Footprints,
    pub(crate) part_indexes: PartIndexes,
    pub(crate) aborted: AbortedTransactions,
    /// Only the home store of a distributed database has one.
    pub(crate) clock: Option<Clock>,
    is_loaded: bool,
}

/// Every command and deadline calls [`load`] first.
pub(crate) fn state<'a>(ctx: &'a mut Context<'_>) -> &'a mut State {
    let state: &mut State = ctx.cache();
    debug_assert!(state.is_loaded, "pending commits would be overlooked");
    state
}

/// Restores the parts of a new state that follow from the store's rows.
pub(crate) fn load(ctx: &mut Context<'_>) -> Result<()> {
    if ctx.cache::<State>().is_loaded {
        return Ok(());
    }
    let loaded = State {
        pending: PendingTable::load(ctx)?,
        timeline: Timeline::starting_at(ctx.row(HIGHEST_TIMESTAMP).map_or(0, number)),
        clock: home::is_home(ctx).then(Clock::default),
        is_loaded: true,
        ..State::default()
    };
    *ctx.cache() = loaded;
    Ok(())
}

/// Runs when this node starts to lead again. Another leader may have served reads at timestamps
/// that this state has not seen, without logging anything.
pub(crate) fn resume(ctx: &mut Context<'_>) -> Result<()> {
    let revision = ctx.revision();
    let state: &mut State = ctx.cache();
    // It may also have validated read-only transactions.
    state.footprints.note_unknown_readers(revision);
    if state.timeline.highest_seen() > 0 {
        *state = State::default();
        ctx.wake_waiters();
    }
    Ok(())
}

/// Releases the locks taken since a savepoint, or with zero all of them.
pub(crate) fn release_locks(ctx: &mut Context<'_>, id: TransactionId, savepoint: u64) {
    // The primary has promised nothing yet. Without the mark, it will refuse to decide.
    if state(ctx).pending.unmark(id) {
        ctx.raise(id.signal());
    }
    // A commit that is logged keeps its locks until it is applied, whatever its client does.
    if state(ctx).pending.contains(id) {
        return;
    }
    if large_commit::applying(ctx)
        .iter()
        .any(|large| large.id == id)
    {
        return;
    }
    if savepoint == END_TRANSACTION {
        let now = ctx.revision().max(state(ctx).timeline.highest_seen());
        state(ctx).footprints.note_end(id, now);
        state(ctx).part_indexes.take(id);
    }
    state(ctx).locks.release(id, savepoint);
    ctx.raise(id.signal());
}
