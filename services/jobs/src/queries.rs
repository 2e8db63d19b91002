//! Commands that read jobs and queues.

use crate::job::{Job, State, parse_id};
use crate::layout::{self, job_row, named_row};
use crate::limits::{self, PAGE_ITEMS_MAX};
use crate::{schedule, timers};
use store::limits::PAGE_BYTES;
use store::{Args, Context, Error, KeyRange, Result, Value, Wake};

pub(crate) type Fields = Vec<(&'static str, Value)>;

pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let id = parse_id(args)?;
    let block_ms = args
        .keyword("BLOCK")
        .then(|| limits::duration(args, "BLOCK"))
        .transpose()?;
    args.finish()?;
    let Some(job) = Job::load(ctx, id)? else {
        return Ok(Value::Null);
    };
    if let Some(block_ms) = block_ms.filter(|_| !job.state.is_final()) {
        ctx.wait(block_ms, Wake::RowDeleted(job.index_key()));
    }
    describe(ctx, &job).map(Value::Map)
}

pub(crate) fn list(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.bytes("queue")?;
    let state = State::parse(args)?;
    page(ctx, args, "jobs", state as u8, |key, _| {
        describe(ctx, &Job::from_index(ctx, key)?)
    })
}

pub(crate) fn schedules(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.bytes("queue")?;
    page(ctx, args, "schedules", layout::SCHEDULE, |key, row| {
        schedule::describe(ctx, &key[1..], row)
    })
}

pub(crate) fn stats(ctx: &mut Context<'_>, _: &mut Args<'_>) -> Result<Value> {
    let mut fields = vec![("queue", ctx.name().into())];
    fields.extend(State::ALL.map(|state| (state.name(), ctx.rows(&state.index()).len().into())));
    fields.extend([
        ("schedules", schedule::count(ctx).into()),
        ("bytes", ctx.stats().bytes.into()),
    ]);
    Ok(Value::Map(fields))
}

fn describe(ctx: &Context<'_>, job: &Job) -> Result<Fields> {
    let row = |prefix| Value::from(ctx.row(&job_row(prefix, job.id)));
    let lease_start = (job.state == State::Active)
        .then(|| timers::lease_start(ctx, job))
        .transpose()?;
    Ok(vec![
        ("id", job.id.into()),
        ("state", job.state.name().into()),
        ("payload", row(layout::PAYLOAD)),
        ("priority", job.policy.priority.into()),
        ("attempt", job.attempt.into()),
        ("max_attempts", job.policy.max_attempts.into()),
        ("created_at", job.created_at.into()),
        (
            "updated_at",
            job.updated_at.max(ctx.renewed_at(job.id)).into(),
        ),
        ("run_at", job.run_at.into()),
        (
            "lease_expires_at",
            lease_start.map(|start| start + job.lease_ms).into(),
        ),
        ("key", row(layout::KEY)),
        ("schedule", row(layout::SCHEDULE_NAME)),
        ("result", row(layout::RESULT)),
        ("error", row(layout::ERROR)),
    ])
}

/// Lists the rows with a prefix. A cursor is the next row's key in hexadecimal, without the prefix.
fn page(
    ctx: &Context<'_>,
    args: &mut Args<'_>,
    name: &'static str,
    prefix: u8,
    describe: impl Fn(&[u8], &[u8]) -> Result<Fields>,
) -> Result<Value> {
    let mut range = KeyRange::prefix(&[prefix]);
    let mut limit = 100;
    while let Some(option) = args.one_of(&["CURSOR", "LIMIT"]) {
        match option {
            "CURSOR" => range.start = named_row(prefix, &parse_cursor(args.text(option)?)?),
            _ => limit = limits::number(args, option, 1..=PAGE_ITEMS_MAX)? as usize,
        }
    }
    args.finish()?;
    let mut rows = ctx.rows(&range);
    let mut items = Vec::new();
    let mut bytes = 0;
    while items.len() < limit
        && bytes < PAGE_BYTES
        && let Some((key, row)) = rows.next()
    {
        let fields = describe(key, row)?;
        bytes += fields
            .iter()
            .map(|(_, value)| {
                if let Value::Bytes(bytes) = value {
                    bytes.len()
                } else {
                    0
                }
            })
            .sum::<usize>();
        items.push(Value::Map(fields));
    }
    let cursor = rows.next().map(|(key, _)| {
        key[1..]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    });
    Ok(Value::Map(vec![
        (name, items.into()),
        ("cursor", cursor.into()),
    ]))
}

fn parse_cursor(hex: &str) -> Result<Vec<u8>> {
    let bytes: Option<_> = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok())
        .collect();
    bytes.ok_or_else(|| Error::syntax("invalid cursor"))
}
