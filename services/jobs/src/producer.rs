//! Commands that add, cancel, requeue and delete jobs.

use crate::job::{Job, State, parse_id};
use crate::layout::{self, job_row, named_row};
use crate::limits::{self, DURATION_MS_MAX, KEY_BYTES_MAX, PAGE_ITEMS_MAX, PAYLOAD_BYTES_MAX};
use crate::policy::Policy;
use store::limits::PAGE_BYTES;
use store::{Args, Context, Error, KeyRange, Result, Value};

pub(crate) fn add(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.text("the queue name")?;
    let payload = limits::bytes(args, "payload", PAYLOAD_BYTES_MAX)?;
    let now = ctx.now();
    let mut policy = Policy::default();
    let mut run_at = None;
    let mut key = None;
    while !args.is_empty() {
        match args.one_of(&["KEY", "DELAY", "AT"]) {
            Some("KEY") => key = Some(limits::bytes(args, "deduplication key", KEY_BYTES_MAX)?),
            Some(_) if run_at.is_some() => {
                return Err(Error::syntax("only one DELAY or AT is allowed"));
            }
            Some("DELAY") => run_at = Some(now + limits::duration(args, "DELAY")?),
            Some(_) => run_at = Some(limits::number(args, "AT", 0..=now + DURATION_MS_MAX)?),
            None => policy.parse_option(args)?,
        }
    }
    if let Some(key) = key {
        // An unset variable in the client must not collapse all of its jobs into one.
        if key.is_empty() {
            return Err(Error::syntax("the deduplication key is empty"));
        }
        if let Some(id) = layout::read_number(ctx, &named_row(layout::JOB_BY_KEY, key))? {
            return Ok(id.into());
        }
    }
    let id = Job::create(ctx, payload, policy, now, run_at.unwrap_or(now))?;
    if let Some(key) = key {
        ctx.put_row(&job_row(layout::KEY, id), key)?;
        layout::write_number(ctx, &named_row(layout::JOB_BY_KEY, key), id)?;
    }
    Ok(id.into())
}

pub(crate) fn cancel(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let job = load_existing(ctx, args)?;
    if job.state.is_final() {
        Ok(false.into())
    } else {
        job.finish(ctx, State::Cancelled).map(|()| true.into())
    }
}

pub(crate) fn retry(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let job = load_existing(ctx, args)?;
    let run_at = ctx.now();
    let attempt = match job.state {
        State::Delayed => job.attempt,
        State::Dead | State::Cancelled => 0,
        State::Ready | State::Active | State::Completed => return Ok(false.into()),
    };
    job.update(ctx, |job| {
        *job = Job {
            state: State::Ready,
            attempt,
            run_at,
            ..*job
        }
    })
    .map(|_| true.into())
}

pub(crate) fn delete(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let Some(job) = Job::load(ctx, parse_id(args)?)? else {
        return Ok(false.into());
    };
    job.delete(ctx);
    Ok(true.into())
}

pub(crate) fn purge(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.bytes("queue")?;
    let state = State::parse(args)?;
    let bytes = ctx.stats().bytes;
    let mut deleted = 0;
    while deleted < PAGE_ITEMS_MAX
        && bytes.abs_diff(ctx.stats().bytes) < PAGE_BYTES
        && let Some(job) = Job::first(ctx, state)?
    {
        job.delete(ctx);
        deleted += 1;
    }
    Ok(deleted.into())
}

pub(crate) fn drop_queue(ctx: &mut Context<'_>, _: &mut Args<'_>) -> Result<Value> {
    let exists = has_rows(ctx);
    if exists {
        ctx.destroy();
    }
    Ok(exists.into())
}

/// Whether the queue exists. Once it has had a job, the ID counter remains.
pub(crate) fn has_rows(ctx: &Context<'_>) -> bool {
    ctx.rows(&KeyRange::ALL).next().is_some()
}

fn load_existing(ctx: &Context<'_>, args: &mut Args<'_>) -> Result<Job> {
    let id = parse_id(args)?;
    Job::load(ctx, id)?.ok_or_else(|| Error::new("NOJOB", format!("job {id} does not exist")))
}
