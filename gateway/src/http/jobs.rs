//! `/v1/queues`: job queues and cron schedules. Each route is one `JOB.*` command.

mod replies;
mod requests;

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{JsonBody, QueryParams, Scope, Segments, Session};
use crate::pool::{Pool, TIMEOUT};
use crate::store::{Command, FromReply};
use axum::Json;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use replies::{
    ClaimOutcome, JobId, JobLease, JobPage, JobState, NextRun, PurgedJobs, QueueChange, QueueList,
    QueueStats, QueuedJob, SchedulePage,
};
use requests::{
    JobClaim, JobFailure, JobHeartbeat, JobPath, JobSuccess, NewJob, NewSchedule, Paging,
    QueuePath, SchedulePath, StateFilter, Waiting,
};
use std::time::Duration;
use utoipa_axum::router::{UtoipaMethodRouter, UtoipaMethodRouterExt};
use utoipa_axum::routes;

const WAIT_MS_MAX: u64 = 30_000;
/// Fits the largest payload even if JSON escapes every byte.
const BODY_BYTES_MAX: usize = 7 * 1024 * 1024;

pub(super) fn routes() -> Vec<UtoipaMethodRouter<Pool>> {
    let large_bodies = DefaultBodyLimit::max(BODY_BYTES_MAX);
    vec![
        routes!(list),
        routes!(read, remove),
        routes!(list_jobs, add_job, purge).layer(large_bodies),
        routes!(read_job, remove_job),
        routes!(claim),
        routes!(heartbeat),
        routes!(acknowledge).layer(large_bodies),
        routes!(fail),
        routes!(cancel),
        routes!(retry),
        routes!(list_schedules),
        routes!(schedule, unschedule),
    ]
}

impl Session {
    async fn run<T: FromReply>(&self, command: Command) -> Reply<T> {
        self.run_waiting(command, None).await
    }

    async fn run_waiting<T: FromReply>(&self, command: Command, wait_ms: Option<u64>) -> Reply<T> {
        let reply = match wait_ms.unwrap_or(0).min(WAIT_MS_MAX) {
            0 => self.ask(command.args()).await?,
            wait_ms => {
                let caller = self
                    .caller
                    .renewed(TIMEOUT + Duration::from_millis(wait_ms));
                self.pool
                    .ask_blocking(&caller, command.positive("BLOCK", wait_ms as i64).args())
                    .await?
            }
        };
        Ok(Json(T::from_reply(reply)?))
    }
}

/// List job queues.
#[utoipa::path(
    get, path = "/v1/queues", tag = "jobs", params(Scope),
    responses((status = 200, description = "The queues by name.", body = QueueList))
)]
async fn list(session: Session) -> Reply<QueueList> {
    let mut list = session.run::<QueueList>(Command::new("JOB.QUEUES")).await?;
    list.queues.sort_by(|a, b| a.queue.cmp(&b.queue));
    Ok(list)
}

/// Count a queue's jobs.
#[utoipa::path(
    get, path = "/v1/queues/{queue}", tag = "jobs", params(QueuePath, Scope),
    responses((
        status = 200,
        description = "The counts; all zero for an unknown queue.",
        body = QueueStats,
    ))
)]
async fn read(session: Session, Segments(path): Segments<QueuePath>) -> Reply<QueueStats> {
    session.run(path.command("JOB.STATS")).await
}

/// Delete a queue with its jobs and schedules.
#[utoipa::path(
    delete, path = "/v1/queues/{queue}", tag = "jobs", params(QueuePath, Scope),
    responses((status = 200, description = "Whether the queue existed.", body = QueueChange))
)]
async fn remove(session: Session, Segments(path): Segments<QueuePath>) -> Reply<QueueChange> {
    session.run(path.command("JOB.DROP")).await
}

/// List the jobs in a state.
#[utoipa::path(
    get,
    path = "/v1/queues/{queue}/jobs",
    tag = "jobs",
    params(QueuePath, StateFilter, Paging, Scope),
    responses((status = 200, description = "A page of jobs.", body = JobPage))
)]
async fn list_jobs(
    session: Session,
    Segments(path): Segments<QueuePath>,
    QueryParams(filter): QueryParams<StateFilter>,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<JobPage> {
    session
        .run(paging.append(path.command("JOB.LIST").arg(filter.state)))
        .await
}

/// Add a job.
#[utoipa::path(
    post,
    path = "/v1/queues/{queue}/jobs",
    tag = "jobs",
    params(QueuePath, Scope),
    request_body = NewJob,
    responses((status = 200, description = "The job's ID.", body = JobId))
)]
async fn add_job(
    session: Session,
    Segments(path): Segments<QueuePath>,
    JsonBody(body): JsonBody<NewJob>,
) -> Reply<JobId> {
    let command = body.append_policy(
        path.command("JOB.ADD")
            .arg(body.payload.clone().into_bytes()?),
    );
    let key = body.key.map(Datum::into_bytes).transpose()?;
    session
        .run(
            command
                .option("DELAY", body.delay_ms)
                .option("AT", body.run_at)
                .named("KEY", key),
        )
        .await
}

/// Delete up to 1000 jobs in a state.
#[utoipa::path(
    delete, path = "/v1/queues/{queue}/jobs", tag = "jobs", params(QueuePath, StateFilter, Scope),
    responses((status = 200, description = "Repeat until none is deleted.", body = PurgedJobs))
)]
async fn purge(
    session: Session,
    Segments(path): Segments<QueuePath>,
    QueryParams(filter): QueryParams<StateFilter>,
) -> Reply<PurgedJobs> {
    session
        .run(path.command("JOB.PURGE").arg(filter.state))
        .await
}

/// Get a job, or wait for its result.
#[utoipa::path(
    get, path = "/v1/queues/{queue}/jobs/{id}", tag = "jobs", params(JobPath, Waiting, Scope),
    responses((status = 200, description = "The job.", body = QueuedJob))
)]
async fn read_job(
    session: Session,
    Segments(path): Segments<JobPath>,
    QueryParams(waiting): QueryParams<Waiting>,
) -> Reply<QueuedJob> {
    let Json(job) = session
        .run_waiting::<Option<QueuedJob>>(path.command("JOB.GET"), waiting.wait_ms)
        .await?;
    job.map(Json)
        .ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "nojob", "no such job"))
}

/// Delete a job.
#[utoipa::path(
    delete, path = "/v1/queues/{queue}/jobs/{id}", tag = "jobs", params(JobPath, Scope),
    responses((status = 200, description = "Whether the job existed.", body = QueueChange))
)]
async fn remove_job(session: Session, Segments(path): Segments<JobPath>) -> Reply<QueueChange> {
    session.run(path.command("JOB.DEL")).await
}

/// Lease the next ready job.
#[utoipa::path(
    post,
    path = "/v1/queues/{queue}/claims",
    tag = "jobs",
    params(QueuePath, Scope),
    request_body = JobClaim,
    responses((status = 200, description = "The job, if any.", body = ClaimOutcome))
)]
async fn claim(
    session: Session,
    Segments(path): Segments<QueuePath>,
    JsonBody(body): JsonBody<JobClaim>,
) -> Reply<ClaimOutcome> {
    session
        .run_waiting(
            path.command("JOB.CLAIM").arg("LEASE").number(body.lease_ms),
            body.wait_ms,
        )
        .await
}

/// Renew a job's lease.
#[utoipa::path(
    post,
    path = "/v1/queues/{queue}/jobs/{id}/heartbeat",
    tag = "jobs",
    params(JobPath, Scope),
    request_body = JobHeartbeat,
    responses((status = 200, description = "The renewed lease.", body = JobLease))
)]
async fn heartbeat(
    session: Session,
    Segments(path): Segments<JobPath>,
    JsonBody(body): JsonBody<JobHeartbeat>,
) -> Reply<JobLease> {
    session
        .run(
            path.command("JOB.HEARTBEAT")
                .number(body.token)
                .option("LEASE", body.lease_ms),
        )
        .await
}

/// Complete a job.
#[utoipa::path(
    post,
    path = "/v1/queues/{queue}/jobs/{id}/ack",
    tag = "jobs",
    params(JobPath, Scope),
    request_body = JobSuccess,
    responses((
        status = 200,
        description = "Unchanged if this attempt had already completed it.",
        body = QueueChange,
    ))
)]
async fn acknowledge(
    session: Session,
    Segments(path): Segments<JobPath>,
    JsonBody(body): JsonBody<JobSuccess>,
) -> Reply<QueueChange> {
    session
        .run(
            path.command("JOB.ACK")
                .number(body.token)
                .named("RESULT", body.result.map(Datum::into_bytes).transpose()?),
        )
        .await
}

/// Report a failed attempt.
#[utoipa::path(
    post,
    path = "/v1/queues/{queue}/jobs/{id}/fail",
    tag = "jobs",
    params(JobPath, Scope),
    request_body = JobFailure,
    responses((status = 200, description = "The job's new state.", body = JobState))
)]
async fn fail(
    session: Session,
    Segments(path): Segments<JobPath>,
    JsonBody(body): JsonBody<JobFailure>,
) -> Reply<JobState> {
    let command = path
        .command("JOB.FAIL")
        .number(body.token)
        .named("ERROR", body.error);
    session
        .run(
            command
                .option("DELAY", body.delay_ms)
                .flag("DEAD", body.dead == Some(true)),
        )
        .await
}

/// Cancel a job.
#[utoipa::path(
    post, path = "/v1/queues/{queue}/jobs/{id}/cancel", tag = "jobs", params(JobPath, Scope),
    responses((
        status = 200,
        description = "Unchanged if the job had finished.",
        body = QueueChange,
    ))
)]
async fn cancel(session: Session, Segments(path): Segments<JobPath>) -> Reply<QueueChange> {
    session.run(path.command("JOB.CANCEL")).await
}

/// Make a dead, cancelled or delayed job ready.
#[utoipa::path(
    post, path = "/v1/queues/{queue}/jobs/{id}/retry", tag = "jobs", params(JobPath, Scope),
    responses((status = 200, description = "Unchanged in any other state.", body = QueueChange))
)]
async fn retry(session: Session, Segments(path): Segments<JobPath>) -> Reply<QueueChange> {
    session.run(path.command("JOB.RETRY")).await
}

/// List a queue's cron schedules.
#[utoipa::path(
    get, path = "/v1/queues/{queue}/schedules", tag = "jobs", params(QueuePath, Paging, Scope),
    responses((status = 200, description = "A page of schedules.", body = SchedulePage))
)]
async fn list_schedules(
    session: Session,
    Segments(path): Segments<QueuePath>,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<SchedulePage> {
    session
        .run(paging.append(path.command("JOB.SCHEDULES")))
        .await
}

/// Create or replace a cron schedule.
#[utoipa::path(
    put,
    path = "/v1/queues/{queue}/schedules/{name}",
    tag = "jobs",
    params(SchedulePath, Scope),
    request_body = NewSchedule,
    responses((status = 200, description = "The next occurrence.", body = NextRun))
)]
async fn schedule(
    session: Session,
    Segments(path): Segments<SchedulePath>,
    JsonBody(body): JsonBody<NewSchedule>,
) -> Reply<NextRun> {
    let command = path
        .command("JOB.SCHEDULE")
        .arg(body.cron.clone())
        .arg(body.payload.clone().into_bytes()?);
    session
        .run(
            body.append_policy(command)
                .named("TZ", body.time_zone)
                .named("MISSED", body.missed),
        )
        .await
}

/// Delete a cron schedule.
#[utoipa::path(
    delete, path = "/v1/queues/{queue}/schedules/{name}", tag = "jobs", params(SchedulePath, Scope),
    responses((status = 200, description = "Whether the schedule existed.", body = QueueChange))
)]
async fn unschedule(
    session: Session,
    Segments(path): Segments<SchedulePath>,
) -> Reply<QueueChange> {
    session.run(path.command("JOB.UNSCHEDULE")).await
}
