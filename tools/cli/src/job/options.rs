//! The arguments of the `corewheel job` subcommands.

use crate::request::Request;
use clap::Args;
use std::time::UNIX_EPOCH;

#[derive(Args)]
pub(super) struct Queue {
    /// Queue name
    queue: String,
}

impl Queue {
    pub(super) fn request(&self, command: &str) -> Request {
        Request::new(&[command, &self.queue])
    }
}

#[derive(Args)]
pub(super) struct Queues {
    /// Queue name
    pub(super) queue: Option<String>,
}

#[derive(Args)]
pub(super) struct JobId {
    #[command(flatten)]
    queue: Queue,
    /// Job ID
    id: u64,
}

impl JobId {
    pub(super) fn request(&self, command: &str) -> Request {
        self.queue.request(command).arg(self.id.to_string())
    }
}

#[derive(Args)]
pub(super) struct InState {
    #[command(flatten)]
    queue: Queue,
    /// Job state
    #[arg(value_parser = ["delayed", "ready", "active", "completed", "dead", "cancelled"])]
    state: String,
}

impl InState {
    pub(super) fn request(&self, command: &str) -> Request {
        self.queue.request(command).arg(&self.state)
    }
}

#[derive(Args)]
pub(super) struct ScheduleName {
    #[command(flatten)]
    queue: Queue,
    /// Schedule name
    name: String,
}

impl ScheduleName {
    pub(super) fn request(&self, command: &str) -> Request {
        self.queue.request(command).arg(&self.name)
    }
}

#[derive(Args)]
pub(super) struct Get {
    #[command(flatten)]
    pub(super) job: JobId,
    /// Wait until the job is completed, dead or cancelled
    #[arg(long)]
    pub(super) wait: bool,
}

#[derive(Args)]
pub(super) struct Add {
    #[command(flatten)]
    pub(super) queue: Queue,
    /// Data for the worker, or - for standard input
    pub(super) payload: String,
    /// Run after this long
    #[arg(long, value_name = "DURATION", value_parser = milliseconds)]
    pub(super) delay: Option<u128>,
    /// Run at this UTC time, such as 2030-01-01T06:00:00Z
    #[arg(long, value_name = "TIME", value_parser = unix_milliseconds, conflicts_with = "delay")]
    pub(super) at: Option<u128>,
    /// Add nothing while a job with this key exists
    #[arg(long, value_name = "KEY")]
    pub(super) dedup_key: Option<String>,
    #[command(flatten)]
    pub(super) policy: Policy,
}

#[derive(Args)]
pub(super) struct Schedule {
    #[command(flatten)]
    pub(super) name: ScheduleName,
    /// Cron expression: minute hour day month weekday, optionally with seconds first
    pub(super) cron: String,
    /// Data for the worker, or - for standard input
    pub(super) payload: String,
    /// IANA time zone [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub(super) tz: Option<String>,
    /// Which overdue occurrences to enqueue after an outage [default: all]
    #[arg(long, value_parser = ["all", "latest"])]
    pub(super) missed: Option<String>,
    #[command(flatten)]
    pub(super) policy: Policy,
}

#[derive(Args)]
pub(super) struct Policy {
    /// Higher runs first [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Attempts before the job is dead [default: 5]
    #[arg(long, value_name = "N")]
    attempts: Option<u32>,
    /// Delay after the first failure; doubles after each further one [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = milliseconds)]
    backoff: Option<u128>,
    /// Where the doubling stops [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = milliseconds)]
    max_backoff: Option<u128>,
    /// Retention after completion or cancellation [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = milliseconds)]
    keep: Option<u128>,
}

impl Policy {
    pub(super) fn append(&self, request: Request) -> Request {
        request
            .option("PRIORITY", self.priority)
            .option("ATTEMPTS", self.attempts)
            .option("BACKOFF", self.backoff)
            .option("MAXBACKOFF", self.max_backoff)
            .option("KEEP", self.keep)
    }
}

fn milliseconds(text: &str) -> Result<u128, humantime::DurationError> {
    humantime::parse_duration(text).map(|duration| duration.as_millis())
}

fn unix_milliseconds(text: &str) -> Result<u128, humantime::TimestampError> {
    humantime::parse_rfc3339(text).map(|time| {
        time.duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis()
    })
}
