//! Turns the operations of committed transactions into versioned writes.
//!
//! Nothing here checks for conflicts. The transaction has committed, and still has its locks or
//! their [substitute](crate::locks) after a leader change.

use crate::large_commit::{self, LargeCommit};
use crate::layout::{CATALOG, DROPPED, HIGHEST_TIMESTAMP, SCRATCH, SEQUENCES, TransactionId};
use crate::lock_table::END_TRANSACTION;
use crate::maintenance::Task;
use crate::operation::Operation;
use crate::pending;
use crate::staging::{consume_part, parts_left};
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use store::{Context, Result};

/// Writes at the store's next revision. Only a distributed database has a `timestamp`.
pub(crate) fn write(
    ctx: &mut Context<'_>,
    operations: &[Operation<'_>],
    timestamp: Option<Timestamp>,
) -> Result<()> {
    // Adjacent puts are faster together.
    for run in operations.chunk_by(|a, b| a.is_put() && b.is_put()) {
        match run[0] {
            Operation::Put(..) => ctx.put_all(run.iter().filter_map(Operation::as_put))?,
            Operation::Delete(key) => _ = ctx.delete(key),
            Operation::DropRange(start, end) => {
                // An earlier range with the same start must not shrink.
                let key = [DROPPED, start].concat();
                let end = ctx.row(&key).unwrap_or(start).max(end).to_vec();
                ctx.put_row(&key, &end)?;
                Task::Delete.schedule(ctx)?;
            }
            Operation::DropSequence(id) => _ = ctx.delete_row(&[SEQUENCES, id].concat()),
            // All stores must report the same catalog version, which a revision cannot be.
            Operation::ChangeCatalog => match timestamp {
                Some(timestamp) => ctx.put(CATALOG, &timestamp.to_be_bytes(), 0)?,
                None => ctx.put(CATALOG, b"", 0)?,
            },
            Operation::Read(..)
            | Operation::Hold(..)
            | Operation::Move(..)
            | Operation::Tracked
            | Operation::At(_)
            | Operation::Counted
            | Operation::Serial(_) => {}
        }
    }
    Task::Compact.schedule(ctx)
}

/// Notes the changes of primary keys. It must run before the writes, while the old keys exist.
pub(crate) fn record_moves(ctx: &mut Context<'_>, operations: &[Operation<'_>]) {
    let revision = ctx.next_revision();
    let mut has_deletes = false;
    let mut lists_all_moves = false;
    for operation in operations {
        match *operation {
            Operation::Move(from, to) => {
                if let Some(created) = ctx.get(from).map(|entry| entry.create_revision) {
                    state(ctx).moves.record(from, to, created, revision);
                }
            }
            Operation::Delete(_) => has_deletes = true,
            Operation::Tracked => lists_all_moves = true,
            _ => {}
        }
    }
    // Any deleted key may have been the old key of an unlisted move.
    if has_deletes && !lists_all_moves {
        state(ctx).moves.forget_through(revision);
    }
}

/// Applies a commit of a distributed database: `operations` now, and any staged parts in the
/// background. Those lie within the `HOLD` ranges, which stay pending until then.
pub(crate) fn commit_at(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
    operations: &[Operation<'_>],
) -> Result<()> {
    record_moves(ctx, operations);
    write_at(ctx, timestamp, operations)?;
    let state = state(ctx);
    if state.locks.contains(id) {
        state.footprints.note_commit_timestamp(timestamp);
        state.footprints.note_end(id, timestamp);
    } else {
        state.footprints.note_unknown_commit(timestamp);
    }
    if !operations.contains(&Operation::Tracked) {
        forget_moves(ctx);
    }
    if !operations.iter().any(Operation::is_hold) {
        pending::end_transaction(ctx, id);
        return Ok(());
    }
    pending::log_applying(ctx, id, timestamp, operations)?;
    Task::Apply.schedule(ctx)
}

/// For a commit that does not list its moves. Even without a delete, a row may have gone to another
/// store while its key stays in use.
fn forget_moves(ctx: &mut Context<'_>) {
    let revision = ctx.revision();
    state(ctx).moves.forget_through(revision);
}

/// Writes, and enters the new revision in the timeline.
fn write_at(
    ctx: &mut Context<'_>,
    timestamp: Timestamp,
    operations: &[Operation<'_>],
) -> Result<()> {
    let revision = ctx.next_revision();
    write(ctx, operations, Some(timestamp))?;
    let has_changed_keys = ctx.revision() == revision;
    if has_changed_keys {
        // With this row, the next leader can refuse the snapshots that must not see the commit.
        if timestamp > state(ctx).timeline.highest_applied() {
            ctx.put_row(HIGHEST_TIMESTAMP, &timestamp.to_be_bytes())?;
        }
        state(ctx).timeline.push(revision, timestamp);
    }
    state(ctx).timeline.observe(timestamp);
    Ok(())
}

/// Applies one staged part, of the commit that has the fewest left, so that a short commit does not
/// wait for a long one.
pub(crate) fn apply_next_part(ctx: &mut Context<'_>) -> Result<()> {
    let large_commits = large_commit::applying(ctx).into_iter();
    if let Some(shortest) = large_commits.min_by_key(|commit| parts_left(ctx, commit.id)) {
        apply_part_of_large_commit(ctx, shortest)?;
        return Task::Apply.schedule(ctx);
    }
    let pending = Vec::from_iter(state(ctx).pending.applying());
    let shortest = pending
        .into_iter()
        .min_by_key(|(id, _)| parts_left(ctx, *id));
    if let Some((id, timestamp)) = shortest {
        apply_part_of_pending_commit(ctx, id, timestamp)?;
        return Task::Apply.schedule(ctx);
    }
    Ok(())
}

fn apply_part_of_large_commit(ctx: &mut Context<'_>, commit: LargeCommit) -> Result<()> {
    let revision = ctx.next_revision();
    consume_part(ctx, commit.id, |ctx, part| write(ctx, part, None))?;
    if parts_left(ctx, commit.id) > 0 {
        return Ok(());
    }
    // Only a new revision tells the snapshots with the commit from those without it.
    if ctx.revision() < revision {
        let no_change = [Operation::Put(SCRATCH, b""), Operation::Delete(SCRATCH)];
        write(ctx, &no_change, None)?;
    }
    assert_eq!(ctx.revision(), revision);
    commit.delete_marker(ctx);
    if !state(ctx).locks.contains(commit.id) {
        state(ctx).footprints.note_unknown_commit(revision);
    }
    release_locks(ctx, commit.id, END_TRANSACTION);
    state(ctx).applied.push(commit, revision);
    Ok(())
}

fn apply_part_of_pending_commit(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
) -> Result<()> {
    consume_part(ctx, id, |ctx, part| write_at(ctx, timestamp, part))?;
    if parts_left(ctx, id) > 0 {
        return Ok(());
    }
    if !state(ctx).pending[id].lists_all_moves {
        forget_moves(ctx);
    }
    pending::end_transaction(ctx, id);
    Ok(())
}
