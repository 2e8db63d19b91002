//! Background work, in slices. Deadlines drive it, so it continues after a restart or failover and
//! stops on an idle database.

use crate::layout::{DROPPED, STAGED, TransactionId};
use crate::pending::Phase;
use crate::request::Request;
use crate::state::{expire_leases, load, state};
use crate::{REPLY_BYTES, commit, holds};
use store::{Args, Context, KeyRange, Result, Value};

/// Nobody waits for a dropped range, so its deletion is paced to leave the core to clients.
const DELETE_KEYS_MAX: usize = 256;
const DELETE_INTERVAL_MS: u64 = 2;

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
    pub(crate) fn schedule(self, ctx: &mut Context<'_>) -> Result<()> {
        let delay_ms = match self {
            Task::Apply => 0,
            Task::Delete => DELETE_INTERVAL_MS,
            Task::Compact => 1000,
        };
        if ctx.deadline(&[self as u8]).is_some() {
            Ok(())
        } else {
            ctx.set_deadline(&[self as u8], ctx.now() + delay_ms)
        }
    }
}

pub(crate) fn run(ctx: &mut Context<'_>, id: &[u8]) -> Result<()> {
    load(ctx)?;
    if id == [Task::Apply as u8] {
        commit::apply_staged(ctx)
    } else if id == [Task::Delete as u8] {
        delete_slice(ctx)
    } else {
        compact(ctx)
    }
}

fn delete_slice(ctx: &mut Context<'_>) -> Result<()> {
    Task::Compact.schedule(ctx)?;
    // A large commit may still write to a range that it drops. `compact` restarts this task.
    if !holds::active(ctx).is_empty()
        || state(ctx)
            .pending
            .values()
            .any(|pending| matches!(pending.phase, Phase::Applying(_)))
    {
        return Ok(());
    }
    if let Some(key) = abandoned_part(ctx) {
        ctx.delete_row(&key);
        return Task::Delete.schedule(ctx);
    }
    let Some((row, end)) = ctx.rows(&KeyRange::prefix(DROPPED)).next() else {
        return Ok(());
    };
    let (row, mut bytes) = (row.to_vec(), 0);
    let entries = ctx
        .range(&KeyRange {
            start: row[DROPPED.len()..].to_vec(),
            end: Some(end.to_vec()),
        })
        .take(DELETE_KEYS_MAX);
    let slice = entries.take_while(|entry| {
        let fits = bytes < REPLY_BYTES;
        bytes += entry.key.len() + entry.value.len();
        fits
    });
    let keys: Vec<_> = slice.map(|entry| entry.key.to_vec()).collect();
    if keys.is_empty() {
        ctx.delete_row(&row);
    }
    keys.iter().for_each(|key| _ = ctx.delete(key));
    Task::Delete.schedule(ctx)
}

fn abandoned_part(ctx: &mut Context<'_>) -> Option<Vec<u8>> {
    let key = ctx.rows(&KeyRange::prefix(STAGED)).next()?.0.to_vec();
    TransactionId::decode(&key[STAGED.len()..])
        .is_none_or(|id| !state(ctx).locks.contains(id) && state(ctx).phase_of(id).is_none())
        .then_some(key)
}

fn compact(ctx: &mut Context<'_>) -> Result<()> {
    expire_leases(ctx);
    let (now, latest, active) = (ctx.now(), ctx.revision(), holds::active(ctx));
    let horizon = state(ctx).horizon(now, latest);
    let horizon = state(ctx).finished.oldest_needed(&active, horizon);
    if horizon > ctx.compacted() {
        ctx.compact(horizon)?;
    }
    let compacted = ctx.compacted();
    state(ctx).finished.forget_through(compacted);
    state(ctx).moves.forget_through(compacted);
    state(ctx).timeline.forget_through(compacted);
    if [STAGED, DROPPED]
        .iter()
        .any(|prefix| ctx.rows(&KeyRange::prefix(prefix)).next().is_some())
    {
        Task::Delete.schedule(ctx)?;
    }
    if ctx.compacted() < ctx.revision() {
        Task::Compact.schedule(ctx)
    } else {
        Ok(())
    }
}

pub(crate) fn destroy(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    ctx.destroy();
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}
