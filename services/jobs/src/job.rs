//! A job's record and its state transitions.
//!
//! Every job has one row in the index of its state. The ready index is in claim order, and the
//! others are in time order.

use crate::layout::{self, job_row, named_row};
use crate::policy::Policy;
use crate::timers;
use rkyv::rancor::{Panic, ResultExt};
use rkyv::{Archive, Deserialize, Serialize};
use store::{Args, Context, Error, KeyRange, Result, record};

/// The discriminant is the prefix of the state's index.
#[derive(Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum State {
    Delayed,
    Ready,
    Active,
    Completed,
    Dead,
    Cancelled,
}

impl State {
    pub(crate) const ALL: [State; 6] = [
        State::Delayed,
        State::Ready,
        State::Active,
        State::Completed,
        State::Dead,
        State::Cancelled,
    ];
    const NAMES: [&str; 6] = [
        "delayed",
        "ready",
        "active",
        "completed",
        "dead",
        "cancelled",
    ];

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<State> {
        let state = State::ALL
            .into_iter()
            .find(|state| args.keyword(state.name()));
        state.ok_or_else(|| {
            Error::syntax(format!(
                "the state must be one of {}",
                State::NAMES.join(", ")
            ))
        })
    }

    /// The state of a job that waits to run at `run_at`.
    fn waiting(run_at: u64, now: u64) -> State {
        if run_at > now {
            State::Delayed
        } else {
            State::Ready
        }
    }

    pub(crate) fn name(self) -> &'static str {
        State::NAMES[self as usize]
    }

    pub(crate) fn is_final(self) -> bool {
        matches!(self, State::Completed | State::Dead | State::Cancelled)
    }

    pub(crate) fn index(self) -> KeyRange {
        KeyRange::prefix(&[self as u8])
    }
}

#[derive(Clone, Copy, Archive, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) state: State,
    pub(crate) policy: Policy,
    /// The number of claims since the job was added or manually retried.
    pub(crate) attempt: u32,
    /// Identifies the latest attempt.
    pub(crate) token: u64,
    pub(crate) lease_ms: u64,
    /// For a cron job, the time of its occurrence.
    pub(crate) created_at: u64,
    /// The last transition or logged heartbeat.
    pub(crate) updated_at: u64,
    pub(crate) run_at: u64,
}

impl Job {
    /// Adds a job and returns its ID.
    pub(crate) fn create(
        ctx: &mut Context<'_>,
        payload: &[u8],
        policy: Policy,
        created_at: u64,
        run_at: u64,
    ) -> Result<u64> {
        let id = layout::read_number(ctx, layout::LAST_ID)?
            .unwrap_or(0)
            .max(ctx.counter_floor())
            + 1;
        layout::write_number(ctx, layout::LAST_ID, id)?;
        ctx.put_row(&job_row(layout::PAYLOAD, id), payload)?;
        let state = State::waiting(run_at, ctx.now());
        Job {
            id,
            state,
            policy,
            attempt: 0,
            token: 0,
            lease_ms: 0,
            created_at,
            updated_at: ctx.now(),
            run_at,
        }
        .insert(ctx)?;
        Ok(id)
    }

    pub(crate) fn load(ctx: &Context<'_>, id: u64) -> Result<Option<Job>> {
        let row = ctx.row(&job_row(layout::RECORD, id));
        row.map(|row| Ok(rkyv::deserialize::<Job, Panic>(record::read::<Job>(row)?).always_ok()))
            .transpose()
    }

    pub(crate) fn from_index(ctx: &Context<'_>, index_key: &[u8]) -> Result<Job> {
        let id = index_key
            .last_chunk()
            .map_or(0, |id| u64::from_be_bytes(*id));
        Job::load(ctx, id)?
            .ok_or_else(|| Error::new("CORRUPT", format!("job {id} is indexed but missing")))
    }

    /// The first job in a state's index.
    pub(crate) fn first(ctx: &Context<'_>, state: State) -> Result<Option<Job>> {
        ctx.rows(&state.index())
            .next()
            .map(|(key, _)| Job::from_index(ctx, key))
            .transpose()
    }

    /// The time by which the job is indexed. Unless the job is ready or dead, its state ends then.
    pub(crate) fn index_time(&self) -> u64 {
        match self.state {
            State::Delayed | State::Ready => self.run_at,
            State::Active => self.updated_at + self.lease_ms,
            State::Completed | State::Cancelled => self.updated_at + self.policy.keep_ms,
            State::Dead => self.updated_at,
        }
    }

    /// `state | descending priority, or zero unless ready | time | ID`.
    pub(crate) fn index_key(&self) -> Vec<u8> {
        let rank = if self.state == State::Ready {
            i32::MAX.abs_diff(self.policy.priority)
        } else {
            0
        };
        [
            &[self.state as u8][..],
            &rank.to_be_bytes(),
            &self.index_time().to_be_bytes(),
            &self.id.to_be_bytes(),
        ]
        .concat()
    }

    /// Applies `change` and moves the index row. Returns the changed job.
    pub(crate) fn update(
        mut self,
        ctx: &mut Context<'_>,
        change: impl FnOnce(&mut Job),
    ) -> Result<Job> {
        ctx.delete_row(&self.index_key());
        ctx.end_renewals(self.id);
        self.updated_at = ctx.now();
        change(&mut self);
        self.insert(ctx).map(|()| self)
    }

    /// Completes or cancels the job.
    pub(crate) fn finish(self, ctx: &mut Context<'_>, state: State) -> Result<()> {
        if self.policy.keep_ms > 0 {
            return self.update(ctx, |job| job.state = state).map(drop);
        }
        self.delete(ctx);
        Ok(())
    }

    /// Ends an attempt. The job is retried after `delay_ms`; without a delay or a remaining
    /// attempt, it is dead.
    pub(crate) fn fail(
        self,
        ctx: &mut Context<'_>,
        error: &[u8],
        delay_ms: Option<u64>,
    ) -> Result<Job> {
        ctx.put_row(&job_row(layout::ERROR, self.id), error)?;
        let now = ctx.now();
        self.update(ctx, |job| {
            match delay_ms.filter(|_| job.attempt < job.policy.max_attempts) {
                Some(delay_ms) => {
                    job.state = State::waiting(now + delay_ms, now);
                    job.run_at = now + delay_ms;
                }
                None => job.state = State::Dead,
            }
        })
    }

    pub(crate) fn delete(self, ctx: &mut Context<'_>) {
        ctx.delete_row(&self.index_key());
        ctx.end_renewals(self.id);
        if let Some(row) = ctx
            .row(&job_row(layout::KEY, self.id))
            .map(|key| named_row(layout::JOB_BY_KEY, key))
        {
            ctx.delete_row(&row);
        }
        for prefix in [
            layout::RECORD,
            layout::PAYLOAD,
            layout::KEY,
            layout::SCHEDULE_NAME,
            layout::RESULT,
            layout::ERROR,
        ] {
            ctx.delete_row(&job_row(prefix, self.id));
        }
    }

    fn insert(&self, ctx: &mut Context<'_>) -> Result<()> {
        ctx.put_row(&job_row(layout::RECORD, self.id), &record::encode(self))?;
        ctx.put_row(&self.index_key(), &[])?;
        timers::arm(ctx, self)
    }
}

/// Reads `queue id`.
pub(crate) fn parse_id(args: &mut Args<'_>) -> Result<u64> {
    args.bytes("queue")?;
    args.unsigned("job ID")
}
