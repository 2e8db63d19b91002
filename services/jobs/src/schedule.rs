//! Cron schedules.
//!
//! One transaction enqueues an occurrence and advances `next_run_at`. A crash or failover keeps
//! both changes or neither, and the next time is computed from the occurrence rather than from the
//! clock. So each occurrence is enqueued once.

use crate::cron::Cron;
use crate::job::{Job, State};
use crate::layout::{self, job_row, named_row};
use crate::limits::{self, SCHEDULE_PAYLOAD_BYTES_MAX, SCHEDULES_MAX};
use crate::policy::Policy;
use crate::producer::has_rows;
use crate::queries::Fields;
use rkyv::rancor::{Panic, ResultExt};
use rkyv::{Archive, Deserialize, Serialize};
use store::{Args, Context, Error, KeyRange, Result, Value, record};

/// Backpressure, so that a schedule without workers does not fill the memory: it starts its next
/// window of this many jobs only after the first job of the current one has been claimed.
const WINDOW_JOBS: u64 = 1000;
const BACKPRESSURE_RETRY_MS: u64 = 1000;

#[derive(Default, Archive, Serialize, Deserialize)]
struct Schedule {
    expression: String,
    zone: String,
    /// Whether only the latest of several overdue occurrences is enqueued.
    skips_missed: bool,
    policy: Policy,
    last_run_at: u64,
    next_run_at: u64,
    enqueued: u64,
    window_first_job: u64,
}

impl Schedule {
    fn decode(row: &[u8]) -> Result<Schedule> {
        Ok(rkyv::deserialize::<Schedule, Panic>(record::read::<Schedule>(row)?).always_ok())
    }

    fn save(&self, ctx: &mut Context<'_>, key: &[u8]) -> Result<()> {
        ctx.put_row(key, &record::encode(self))?;
        ctx.set_deadline(key, self.next_run_at)
    }
}

pub(crate) fn put(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.text("the queue name")?;
    let name = limits::text(args, "schedule name")?.as_bytes();
    let expression = limits::text(args, "cron expression")?;
    if name.is_empty() {
        return Err(Error::syntax("the schedule name is empty"));
    }
    let payload = limits::bytes(args, "payload", SCHEDULE_PAYLOAD_BYTES_MAX)?;
    let mut zone = "UTC";
    let mut missed = "ALL";
    let mut policy = Policy::default();
    while !args.is_empty() {
        match args.one_of(&["TZ", "MISSED"]) {
            Some("TZ") => zone = limits::text(args, "time zone")?,
            Some(_) => {
                missed = args
                    .one_of(&["ALL", "LATEST"])
                    .ok_or_else(|| Error::syntax("MISSED must be ALL or LATEST"))?
            }
            None => policy.parse_option(args)?,
        }
    }
    let key = named_row(layout::SCHEDULE, name);
    let mut schedule = match ctx.row(&key) {
        Some(row) => Schedule::decode(row)?,
        None if count(ctx) < SCHEDULES_MAX => Schedule::default(),
        None => {
            return Err(Error::too_large(format!(
                "a queue holds at most {SCHEDULES_MAX} schedules"
            )));
        }
    };
    let cron = Cron::parse(expression, zone)?;
    // Applications declare their schedules at every start, which must not skip an overdue
    // occurrence.
    if schedule.expression != expression || schedule.zone != zone {
        cron.check_recurs()?;
        schedule.next_run_at = cron.after(ctx.now().max(schedule.last_run_at))?;
    }
    let schedule = Schedule {
        expression: expression.into(),
        zone: zone.into(),
        skips_missed: missed == "LATEST",
        policy,
        ..schedule
    };
    ctx.put_row(&named_row(layout::SCHEDULE_PAYLOAD, name), payload)?;
    schedule
        .save(ctx, &key)
        .map(|()| schedule.next_run_at.into())
}

pub(crate) fn delete(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.bytes("queue")?;
    let name = args.bytes("schedule name")?;
    let key = named_row(layout::SCHEDULE, name);
    ctx.clear_deadline(&key);
    ctx.delete_row(&named_row(layout::SCHEDULE_PAYLOAD, name));
    let existed = ctx.delete_row(&key);
    if existed && !has_rows(ctx) {
        ctx.destroy();
    }
    Ok(existed.into())
}

/// Enqueues one occurrence. If the next is overdue too, its deadline fires at once.
pub(crate) fn fire(ctx: &mut Context<'_>, key: &[u8]) -> Result<()> {
    let mut schedule = Schedule::decode(ctx.row(key).unwrap_or_default())?;
    let name = &key[1..];
    let now = ctx.now();
    let starts_window = schedule.enqueued.is_multiple_of(WINDOW_JOBS);
    if starts_window
        && Job::load(ctx, schedule.window_first_job)?
            .is_some_and(|job| job.state == State::Ready && job.token == 0)
    {
        return ctx.set_deadline(key, now + BACKPRESSURE_RETRY_MS);
    }
    let cron = Cron::parse(&schedule.expression, &schedule.zone)?;
    let occurrence = if schedule.skips_missed {
        cron.latest(now)?.max(schedule.next_run_at)
    } else {
        schedule.next_run_at
    };
    let payload = ctx
        .row(&named_row(layout::SCHEDULE_PAYLOAD, name))
        .unwrap_or_default()
        .to_vec();
    let id = Job::create(ctx, &payload, schedule.policy, occurrence, occurrence)?;
    ctx.put_row(&job_row(layout::SCHEDULE_NAME, id), name)?;
    schedule.next_run_at = cron.after(occurrence)?;
    schedule.last_run_at = occurrence;
    schedule.enqueued += 1;
    if starts_window {
        schedule.window_first_job = id;
    }
    schedule.save(ctx, key)
}

pub(crate) fn count(ctx: &Context<'_>) -> usize {
    ctx.rows(&KeyRange::prefix(&[layout::SCHEDULE])).len()
}

pub(crate) fn describe(ctx: &Context<'_>, name: &[u8], row: &[u8]) -> Result<Fields> {
    let schedule = Schedule::decode(row)?;
    Ok(vec![
        ("name", name.into()),
        ("cron", schedule.expression.into()),
        ("time_zone", schedule.zone.into()),
        (
            "missed",
            if schedule.skips_missed {
                "latest"
            } else {
                "all"
            }
            .into(),
        ),
        (
            "payload",
            ctx.row(&named_row(layout::SCHEDULE_PAYLOAD, name)).into(),
        ),
        ("next_run_at", schedule.next_run_at.into()),
    ])
}
