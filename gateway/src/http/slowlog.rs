//! `/v1/slowlog`: the slow log.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{QueryParams, check_limit};
use super::nodes::{NodeScope, NodeSession};
use crate::answer;
use crate::pool::PoolError;
use crate::store::FromReply;
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use utoipa::{IntoParams, ToSchema};
use wire::Value;

/// Maximum and default value of `limit`.
const REQUESTS_MAX: usize = 1000;
const REQUESTS_DEFAULT: usize = 100;

/// A slow log entry.
#[derive(Serialize, ToSchema)]
pub(super) struct Slow {
    id: i64,
    /// Unix time in seconds.
    at: i64,
    /// Execution time.
    took_us: i64,
    /// Latency breakdown.
    times: Times,
    /// The command and its arguments, truncated if long.
    words: Vec<Datum>,
    /// Client address.
    address: String,
    /// Name set with `CLIENT SETNAME`.
    name: String,
}

/// Latency from request arrival to reply, in microseconds. Phases after execution are zero until
/// they are measured, and stay zero if many requests were slow at once.
#[derive(Serialize, ToSchema)]
struct Times {
    /// Sum of all phases.
    total_us: i64,
    /// Parsing the request and its pipeline batch.
    parse_us: i64,
    /// Queued before execution or forwarding.
    queue_us: i64,
    /// Round trip to another core, including queueing there.
    hop_us: i64,
    /// Execution.
    apply_us: i64,
    /// Waiting for the WAL to be durable.
    sync_us: i64,
    /// Waiting for earlier replies and the socket write.
    send_us: i64,
}

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// Maximum number of results.
    #[serde(default = "requests_default")]
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: usize,
}

fn requests_default() -> usize {
    REQUESTS_DEFAULT
}

/// List commands slower than `slowlog-log-slower-than`, newest first.
#[utoipa::path(
    get, path = "/v1/slowlog", tag = "operators", params(Wanted, NodeScope),
    responses((status = 200, description = "Up to `limit` entries.", body = Vec<Slow>))
)]
pub(super) async fn list(
    NodeSession { session, .. }: NodeSession,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Reply<Vec<Slow>> {
    check_limit(wanted.limit, REQUESTS_MAX)?;
    let found = answer::parts(
        session
            .ask(&["SLOWLOG", "TIMES", &wanted.limit.to_string()])
            .await?,
    )?;
    Ok(Json(
        found.into_iter().map(slow_of).collect::<Result<_, _>>()?,
    ))
}

fn slow_of(reply: Value) -> Result<Slow, PoolError> {
    let mut fields: HashMap<String, Value> = answer::pairs(reply)?.into_iter().collect();
    let mut take = |name: &str| fields.remove(name).ok_or(PoolError::Odd);
    let words = Vec::from_reply(take("command")?)?;
    let mut us = |name: &str| answer::integer(take(name)?);
    let times = Times {
        total_us: us("total-us")?,
        parse_us: us("parse-us")?,
        queue_us: us("queue-us")?,
        hop_us: us("hop-us")?,
        apply_us: us("apply-us")?,
        sync_us: us("sync-us")?,
        send_us: us("send-us")?,
    };
    Ok(Slow {
        words,
        address: answer::text(take("client-address")?)?,
        name: answer::text(take("client-name")?)?,
        id: answer::integer(take("id")?)?,
        at: answer::integer(take("at-ms")?)? / 1000,
        took_us: times.apply_us,
        times,
    })
}

/// Clear the slow log.
#[utoipa::path(
    delete,
    path = "/v1/slowlog",
    tag = "operators",
    params(NodeScope),
    responses((status = 204, description = "The slow log was cleared."))
)]
pub(super) async fn clear(
    NodeSession { session, .. }: NodeSession,
) -> Result<StatusCode, ApiError> {
    session.ask(&["SLOWLOG", "RESET"]).await?;
    Ok(StatusCode::NO_CONTENT)
}
