//! Background work, in slices. Deadlines drive it, so it continues after a restart or failover and
//! stops on an idle database.

use crate::layout::{DROPPED, STAGED, TransactionId};
use crate::leases::expire_leases;
use crate::request::Request;
use crate::state::{load, state};
use crate::{REPLY_BYTES, apply, large_commit};
use store::{Args, Context, KeyRange, Result, Value};

/// Nobody waits for a dropped range, so its deletion is paced to leave the core to clients.
const DELETE_KEYS_MAX: usize = 256;
const DELETE_BYTES: usize = REPLY_BYTES;
const DELETE_INTERVAL_MS: u64 = 2;
const COMPACT_INTERVAL_MS: u64 = 1000;

/// The discriminant is the deadline's ID on disk.
#[derive(Clone, Copy)]
pub(crate) enum Task {
    /// Applies a large commit.
    Apply = 0,
    /// Deletes dropped ranges and abandoned staged parts.
    Delete = 1,
    /// Discards history that no snapshot needs.
    Compact = 2,
}

impl Task {
    /// Does not postpone a task that is already scheduled.
    pub(crate) fn schedule(self, ctx: &mut Context<'_>) -> Result<()> {
        let id = [self as u8];
        if ctx.deadline(&id).is_some() {
            return Ok(());
        }
        let delay_ms = match self {
            Task::Apply => 0,
            Task::Delete => DELETE_INTERVAL_MS,
            Task::Compact => COMPACT_INTERVAL_MS,
        };
        ctx.set_deadline(&id, ctx.now() + delay_ms)
    }
}

/// Runs the task of a deadline, which schedules itself again if it has more to do.
pub(crate) fn run(ctx: &mut Context<'_>, id: &[u8]) -> Result<()> {
    load(ctx)?;
    if id == [Task::Apply as u8] {
        apply::apply_next_part(ctx)
    } else if id == [Task::Delete as u8] {
        delete_slice(ctx)
    } else {
        compact(ctx)
    }
}

fn delete_slice(ctx: &mut Context<'_>) -> Result<()> {
    Task::Compact.schedule(ctx)?;
    // A large commit may still write to a range that it drops. `compact` restarts this task.
    let has_large_commit = !large_commit::applying(ctx).is_empty();
    if has_large_commit || state(ctx).pending.applying().next().is_some() {
        return Ok(());
    }
    if let Some(key) = abandoned_part(ctx) {
        ctx.delete_row(&key);
        return Task::Delete.schedule(ctx);
    }

    let Some((row_key, end)) = ctx.rows(&KeyRange::prefix(DROPPED)).next() else {
        return Ok(());
    };
    let row_key = row_key.to_vec();
    let dropped = KeyRange {
        start: row_key[DROPPED.len()..].to_vec(),
        end: Some(end.to_vec()),
    };
    let mut keys = Vec::new();
    let mut bytes = 0;
    for entry in ctx.range(&dropped).take(DELETE_KEYS_MAX) {
        if bytes >= DELETE_BYTES {
            break;
        }
        bytes += entry.key.len() + entry.value.len();
        keys.push(entry.key.to_vec());
    }
    if keys.is_empty() {
        ctx.delete_row(&row_key);
    }
    for key in &keys {
        ctx.delete(key);
    }
    Task::Delete.schedule(ctx)
}

/// The key of the first staged part, if its transaction can no longer commit.
fn abandoned_part(ctx: &mut Context<'_>) -> Option<Vec<u8>> {
    let (key, _) = ctx.rows(&KeyRange::prefix(STAGED)).next()?;
    let key = key.to_vec();
    if let Some(id) = TransactionId::decode(&key[STAGED.len()..]) {
        // A transaction that was prepared under an earlier leader is not in the lock table.
        let state = state(ctx);
        if state.locks.contains(id) || state.pending.contains(id) {
            return None;
        }
    }
    Some(key)
}

fn compact(ctx: &mut Context<'_>) -> Result<()> {
    expire_leases(ctx);
    let now = ctx.now();
    let latest = ctx.revision();
    let applying = large_commit::applying(ctx);
    let oldest_snapshot = state(ctx).leases.oldest_snapshot(now, latest);
    let horizon = state(ctx).applied.oldest_needed(&applying, oldest_snapshot);
    // New snapshots read the ranges of a large commit at its base.
    assert!(applying.iter().all(|large| horizon <= large.base()));
    if horizon > ctx.compacted() {
        ctx.compact(horizon)?;
    }

    // The store may have compacted further by itself, to stay within its budget.
    let compacted = ctx.compacted();
    let state = state(ctx);
    state.applied.forget_through(compacted);
    state.moves.forget_through(compacted);
    state.timeline.forget_through(compacted);

    let has_rows = |prefix| ctx.rows(&KeyRange::prefix(prefix)).next().is_some();
    if has_rows(STAGED) || has_rows(DROPPED) {
        Task::Delete.schedule(ctx)?;
    }
    if ctx.compacted() < ctx.revision() {
        Task::Compact.schedule(ctx)?;
    }
    Ok(())
}

/// `SQL.DESTROY`.
pub(crate) fn destroy(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    ctx.destroy();
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}
