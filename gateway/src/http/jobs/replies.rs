//! Response bodies of the job routes.

use crate::answer;
use crate::http::datum::Datum;
use crate::pool::PoolError;
use crate::store::FromReply;
use serde::Serialize;
use std::collections::HashMap;
use utoipa::ToSchema;
use wire::Value;

/// Declares bodies with their conversion: from a `map` reply with the same field names, or from a
/// `single` value.
macro_rules! replies {
    (
        $(
            $(#[$doc:meta])* $shape:ident $name:ident {
                $($(#[$field_doc:meta])* $field:ident: $type:ty,)+
            }
        )+
    ) => {$(
        $(#[$doc])*
        #[derive(Serialize, ToSchema)]
        pub(super) struct $name {
            $($(#[$field_doc])* pub(super) $field: $type,)+
        }

        impl FromReply for $name {
            fn from_reply(reply: Value) -> Result<Self, PoolError> {
                Ok(replies!(@$shape reply $($field)+))
            }
        }
    )+};
    (@single $reply:ident $field:ident) => {
        Self { $field: FromReply::from_reply($reply)? }
    };
    (@map $reply:ident $($field:ident)+) => {{
        let mut fields: HashMap<_, _> = answer::pairs($reply)?.into_iter().collect();
        Self {
            $(
                $field: FromReply::from_reply(
                    fields.remove(stringify!($field)).ok_or(PoolError::Odd)?
                )?,
            )+
        }
    }};
}

replies! {
    /// A job. Times are Unix milliseconds.
    map QueuedJob {
        id: i64,
        /// `delayed`, `ready`, `active`, `completed`, `dead` or `cancelled`.
        state: String,
        payload: Datum,
        priority: i64,
        /// Number of claims so far.
        attempt: i64,
        max_attempts: i64,
        /// For a cron job, the time of its occurrence.
        created_at: i64,
        /// The last state change or heartbeat.
        updated_at: i64,
        /// When the next or latest attempt is due.
        run_at: i64,
        lease_expires_at: Option<i64>,
        /// The deduplication key.
        key: Option<Datum>,
        /// The schedule that added the job.
        schedule: Option<String>,
        result: Option<Datum>,
        /// Why the last failed attempt failed.
        error: Option<String>,
    }
    /// A page of jobs.
    map JobPage {
        jobs: Vec<QueuedJob>,
        /// Null on the last page.
        cursor: Option<String>,
    }
    /// A cron schedule.
    map JobSchedule {
        name: String,
        cron: String,
        time_zone: String,
        /// `all` or `latest`.
        missed: String,
        payload: Datum,
        next_run_at: i64,
    }
    /// A page of schedules.
    map SchedulePage {
        schedules: Vec<JobSchedule>,
        /// Null on the last page.
        cursor: Option<String>,
    }
    /// A queue's job counts by state.
    map QueueStats {
        queue: String,
        delayed: i64,
        ready: i64,
        active: i64,
        completed: i64,
        dead: i64,
        cancelled: i64,
        schedules: i64,
        /// Estimated memory.
        bytes: i64,
    }
    /// The queues of a namespace.
    single QueueList { queues: Vec<QueueStats>, }
    /// The new job, or the one that has the deduplication key.
    single JobId { id: i64, }
    /// The claimed job, or null if none became ready.
    single ClaimOutcome { job: Option<JobAttempt>, }
    /// The end of a lease, in Unix milliseconds.
    single JobLease { lease_expires_at: i64, }
    /// A job's new state.
    single JobState { state: String, }
    /// Whether the request had an effect.
    single QueueChange { changed: bool, }
    /// The number of jobs deleted.
    single PurgedJobs { deleted: i64, }
    /// A schedule's next occurrence, in Unix milliseconds.
    single NextRun { next_run_at: i64, }
}

/// A leased job.
#[derive(Serialize, ToSchema)]
pub(super) struct JobAttempt {
    id: i64,
    /// Identifies this attempt in heartbeats and in its outcome.
    token: i64,
    payload: Datum,
    /// Counts from 1.
    attempt: i64,
}

impl FromReply for JobAttempt {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (id, token, payload, attempt) = FromReply::from_reply(reply)?;
        Ok(Self {
            id,
            token,
            payload,
            attempt,
        })
    }
}
