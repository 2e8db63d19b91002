//! Request bodies and query parameters of the job routes. The server checks the ranges of their
//! values.

use crate::http::datum::Datum;
use crate::store::Command;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

/// Adds the options that jobs and schedules share. With `#[serde(flatten)]`, a missing field would
/// hide a misspelled one.
macro_rules! with_policy {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)+ }) => {
        $(#[$doc])*
        #[derive(Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            $($fields)+
            /// Higher runs first. Default: 0.
            priority: Option<i64>,
            /// Attempts before the job is dead. Default: 5.
            max_attempts: Option<i64>,
            /// Delay after the first failure; it doubles after each further one. Default: 1000.
            backoff_ms: Option<i64>,
            /// Where the doubling stops. Default: one hour.
            max_backoff_ms: Option<i64>,
            /// Retention after completion or cancellation. Default: one hour.
            keep_ms: Option<i64>,
        }

        impl $name {
            pub(super) fn append_policy(&self, command: Command) -> Command {
                command
                    .option("PRIORITY", self.priority)
                    .option("ATTEMPTS", self.max_attempts)
                    .option("BACKOFF", self.backoff_ms)
                    .option("MAXBACKOFF", self.max_backoff_ms)
                    .option("KEEP", self.keep_ms)
            }
        }
    };
}

with_policy! {
    /// A job to add.
    NewJob {
        pub(super) payload: Datum,
        /// Time until the job is ready.
        pub(super) delay_ms: Option<i64>,
        /// Instead of `delay_ms`: a time in Unix milliseconds.
        pub(super) run_at: Option<i64>,
        /// Deduplication key: nothing is added while a job with this key exists.
        pub(super) key: Option<Datum>,
    }
}

with_policy! {
    /// A cron schedule to create or replace.
    NewSchedule {
        /// `[second] minute hour day month weekday`.
        pub(super) cron: String,
        pub(super) payload: Datum,
        /// An IANA name. Default: UTC.
        pub(super) time_zone: Option<String>,
        /// Which overdue occurrences to enqueue after an outage: `all` (default) or `latest`.
        pub(super) missed: Option<String>,
    }
}

/// A worker's request for a job.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobClaim {
    /// The attempt fails after this long without a heartbeat.
    pub(super) lease_ms: i64,
    /// How long to wait for a job, up to 30000. Default: 0.
    #[schema(format = "uint64")]
    pub(super) wait_ms: Option<u64>,
}

/// A lease renewal.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobHeartbeat {
    pub(super) token: i64,
    /// Default: the previous length.
    pub(super) lease_ms: Option<i64>,
}

/// A successful attempt.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobSuccess {
    pub(super) token: i64,
    pub(super) result: Option<Datum>,
}

/// A failed attempt.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobFailure {
    pub(super) token: i64,
    pub(super) error: Option<String>,
    /// Replaces the backoff for this retry.
    pub(super) delay_ms: Option<i64>,
    /// Skips the remaining attempts.
    pub(super) dead: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct QueuePath {
    /// The queue's name.
    queue: String,
}

impl QueuePath {
    pub(super) fn command(self, name: &'static str) -> Command {
        Command::new(name).arg(self.queue)
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct JobPath {
    /// The queue's name.
    queue: String,
    /// The job's ID.
    #[param(value_type = u64)]
    id: String,
}

impl JobPath {
    pub(super) fn command(self, name: &'static str) -> Command {
        Command::new(name).arg(self.queue).arg(self.id)
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct SchedulePath {
    /// The queue's name.
    queue: String,
    /// The schedule's name.
    name: String,
}

impl SchedulePath {
    pub(super) fn command(self, name: &'static str) -> Command {
        Command::new(name).arg(self.queue).arg(self.name)
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct StateFilter {
    /// `delayed`, `ready`, `active`, `completed`, `dead` or `cancelled`.
    pub(super) state: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<i64>,
    /// Cursor returned with the previous page.
    cursor: Option<String>,
}

impl Paging {
    pub(super) fn append(self, command: Command) -> Command {
        command
            .option("LIMIT", self.limit)
            .named("CURSOR", self.cursor)
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Waiting {
    /// How long to wait for the job to finish, up to 30000.
    #[param(format = "uint64")]
    pub(super) wait_ms: Option<u64>,
}
