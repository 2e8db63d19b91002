//! Timed transitions: delays, lease expiry and retention.
//!
//! The state indexes are already in time order, so each has one store deadline, no later than its
//! first row. A job needs no timer of its own, and leaving a state cancels nothing: a deadline that
//! fires early just moves itself.

use crate::job::{Job, State};
use crate::{layout, schedule};
use store::limits::PAGE_BYTES;
use store::{Context, Result};

/// Transitions per transaction.
const BATCH_JOBS: usize = 32;

/// Makes the deadline of the job's state fire in time for it.
pub(crate) fn arm(ctx: &mut Context<'_>, job: &Job) -> Result<()> {
    let id = [job.state as u8];
    let at = job.index_time();
    if matches!(job.state, State::Ready | State::Dead)
        || ctx.deadline(&id).is_some_and(|armed| armed <= at)
    {
        return Ok(());
    }
    ctx.set_deadline(&id, at)
}

pub(crate) fn fire(ctx: &mut Context<'_>, id: &[u8]) -> Result<()> {
    let Some(state) = State::ALL.into_iter().find(|state| id == [*state as u8]) else {
        return schedule::fire(ctx, id);
    };
    let mut count = 0;
    let bytes = ctx.stats().bytes;
    while let Some(job) = Job::first(ctx, state)? {
        if job.index_time() > ctx.now()
            || count == BATCH_JOBS
            || bytes.abs_diff(ctx.stats().bytes) >= PAGE_BYTES
        {
            return arm(ctx, &job);
        }
        match state {
            State::Delayed => _ = job.update(ctx, |job| job.state = State::Ready)?,
            State::Active => _ = expire_lease(ctx, job)?,
            _ => job.delete(ctx),
        }
        count += 1;
    }
    Ok(())
}

fn expire_lease(ctx: &mut Context<'_>, job: Job) -> Result<Job> {
    match lease_start(ctx, &job)? {
        start if start > job.updated_at => job.update(ctx, |job| job.updated_at = start),
        _ => job.fail(
            ctx,
            b"the lease expired",
            Some(job.policy.backoff(job.attempt)),
        ),
    }
}

/// Workers could not send heartbeats during an outage, so every lease starts anew after it.
pub(crate) fn extend_leases(ctx: &mut Context<'_>) -> Result<()> {
    let now = ctx.now();
    if Job::first(ctx, State::Active)?.is_some() {
        layout::write_number(ctx, layout::RESUMED_AT, now)
    } else {
        Ok(())
    }
}

/// The time of an active job's claim or last heartbeat, or of a later restart.
pub(crate) fn lease_start(ctx: &Context<'_>, job: &Job) -> Result<u64> {
    Ok(layout::read_number(ctx, layout::RESUMED_AT)?
        .unwrap_or(0)
        .max(job.updated_at)
        .max(ctx.renewed_at(job.id)))
}
