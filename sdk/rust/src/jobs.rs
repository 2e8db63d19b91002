//! Adding, reading and scheduling jobs. `worker` runs them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use redis::{FromRedisValue, ParsingError, ToRedisArgs, Value, cmd, from_redis_value};

use crate::Result;
use crate::transport::{Transport, millis, option, poll_intervals};

/// How a job is run. `None` selects the server's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// Higher runs first.
    pub priority: Option<i32>,
    /// Attempts before the job is dead.
    pub max_attempts: Option<u32>,
    /// The delay after the first failure. It doubles after each further one.
    pub backoff: Option<Duration>,
    /// Where the doubling stops.
    pub max_backoff: Option<Duration>,
    /// How long a completed or cancelled job is retained.
    pub keep: Option<Duration>,
}

impl Policy {
    fn options(self) -> impl ToRedisArgs + use<> {
        let backoff = (
            option("BACKOFF", self.backoff.map(millis)),
            option("MAXBACKOFF", self.max_backoff.map(millis)),
        );
        (
            option("PRIORITY", self.priority),
            option("ATTEMPTS", self.max_attempts),
            backoff,
            option("KEEP", self.keep.map(millis)),
        )
    }
}

/// The optional parts of a new job.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewJob<'a> {
    /// A deduplication key, which allows retries.
    pub key: Option<&'a str>,
    /// Runs the job after this time.
    pub delay: Option<Duration>,
    /// Runs the job at this Unix time in milliseconds.
    pub run_at_ms: Option<u64>,
    /// How the job is run.
    pub policy: Policy,
}

/// Where a job is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// Waits for its time or for a retry.
    Delayed,
    /// Waits for a worker.
    Ready,
    /// Leased to a worker.
    Active,
    /// Acknowledged.
    Completed,
    /// Out of attempts.
    Dead,
    /// Cancelled before it finished.
    Cancelled,
}

/// The current state of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job {
    /// The state.
    pub state: JobState,
    /// The payload.
    pub payload: Vec<u8>,
    /// The number of attempts so far.
    pub attempt: u32,
    /// What the worker returned.
    pub result: Option<Vec<u8>>,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

impl FromRedisValue for Job {
    fn from_redis_value(reply: Value) -> std::result::Result<Job, ParsingError> {
        let mut fields: HashMap<String, Value> = from_redis_value(reply)?;
        let mut field = |name| fields.remove(name).unwrap_or(Value::Nil);
        let state = match from_redis_value::<String>(field("state"))?.as_str() {
            "delayed" => JobState::Delayed,
            "ready" => JobState::Ready,
            "active" => JobState::Active,
            "completed" => JobState::Completed,
            "dead" => JobState::Dead,
            "cancelled" => JobState::Cancelled,
            other => return Err(format!("unknown job state {other:?}").into()),
        };
        let error: Option<Vec<u8>> = from_redis_value(field("error"))?;
        Ok(Job {
            state,
            payload: from_redis_value(field("payload"))?,
            attempt: from_redis_value(field("attempt"))?,
            result: from_redis_value(field("result"))?,
            error: error.map(|error| String::from_utf8_lossy(&error).into_owned()),
        })
    }
}

/// A job queue.
#[derive(Clone)]
pub struct Queue {
    pub(crate) transport: Arc<Transport>,
    pub(crate) name: String,
}

impl Queue {
    /// Returns the job's ID.
    pub async fn add(&self, payload: impl AsRef<[u8]>, job: NewJob<'_>) -> Result<u64> {
        let options = (
            option("KEY", job.key),
            option("DELAY", job.delay.map(millis)),
            option("AT", job.run_at_ms),
            job.policy.options(),
        );
        let idempotent = job.key.is_some_and(|key| !key.is_empty());
        self.transport
            .call(
                cmd("JOB.ADD")
                    .arg(&self.name)
                    .arg(payload.as_ref())
                    .arg(options),
                idempotent,
            )
            .await
    }

    /// Reads a job.
    pub async fn get(&self, id: u64) -> Result<Option<Job>> {
        self.transport
            .call(cmd("JOB.GET").arg((&self.name, id)), true)
            .await
    }

    /// Waits up to `wait` (`None`: no limit) for a job to finish, then returns it in any state.
    pub async fn wait(&self, id: u64, wait: Option<Duration>) -> Result<Option<Job>> {
        let mut job: Option<Job> = None;
        for block_ms in poll_intervals(wait) {
            job = self
                .transport
                .request(
                    cmd("JOB.GET").arg((&self.name, id, "BLOCK", block_ms)),
                    true,
                    None,
                )
                .await?;
            if job.as_ref().is_none_or(|job| {
                matches!(
                    job.state,
                    JobState::Completed | JobState::Dead | JobState::Cancelled
                )
            }) {
                break;
            }
        }
        Ok(job)
    }

    /// Cancels a job that has not finished.
    pub async fn cancel(&self, id: u64) -> Result<()> {
        self.transport
            .call(cmd("JOB.CANCEL").arg((&self.name, id)), true)
            .await
    }

    /// Makes a dead, cancelled or delayed job ready. Returns whether it was in one of those states.
    pub async fn retry(&self, id: u64) -> Result<bool> {
        self.transport
            .call(cmd("JOB.RETRY").arg((&self.name, id)), false)
            .await
    }

    /// Creates or replaces a schedule, by default in UTC. Returns the Unix time of its next run in
    /// milliseconds.
    pub async fn schedule(
        &self,
        name: &str,
        cron: &str,
        payload: impl AsRef<[u8]>,
        time_zone: Option<&str>,
        policy: Policy,
    ) -> Result<u64> {
        let arguments = (
            &self.name,
            name,
            cron,
            payload.as_ref(),
            option("TZ", time_zone),
            policy.options(),
        );
        self.transport
            .call(cmd("JOB.SCHEDULE").arg(arguments), true)
            .await
    }

    /// Removes a schedule. Its jobs remain.
    pub async fn unschedule(&self, name: &str) -> Result<()> {
        self.transport
            .call(cmd("JOB.UNSCHEDULE").arg((&self.name, name)), true)
            .await
    }
}
