//! `/v1/slowlog`: requests that took long.

use super::datum::Datum;
use super::error::ApiError;
use super::input::Asked;
use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use shards::wire::Value;
use std::collections::HashMap;
use utoipa::{IntoParams, ToSchema};

/// Requests in one answer, and how many if nobody says.
const REQUESTS_MAX: usize = 1000;
const REQUESTS_DEFAULT: usize = 100;

/// A request that took long.
#[derive(Serialize, ToSchema)]
pub(super) struct Slow {
    id: i64,
    /// When: seconds since 1970.
    at: i64,
    /// How long it ran.
    took_us: i64,
    /// Where its time went.
    times: Times,
    /// What was asked, cut where it is long.
    words: Vec<Datum>,
    /// Who asked.
    address: String,
    /// What that client calls itself.
    name: String,
}

/// Microseconds from the arrival of a request until its reply was sent. What comes after it ran is zero until it is known, and where many were slow
/// at once.
#[derive(Serialize, ToSchema)]
struct Times {
    /// All of these.
    total_us: i64,
    /// Reading it, and what came with it.
    parse_us: i64,
    /// In line before it ran, or left for another core.
    queue_us: i64,
    /// To another core, in line there, and back.
    hop_us: i64,
    /// Running.
    apply_us: i64,
    /// Until the log had on the disk what its reply tells of.
    sync_us: i64,
    /// Behind the replies before it, until the socket had it.
    send_us: i64,
}

/// How many.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// At most.
    #[serde(default = "requests_default")]
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: usize,
}

fn requests_default() -> usize {
    REQUESTS_DEFAULT
}

/// Requests that took longer than `slowlog-log-slower-than`, the newest first.
#[utoipa::path(
    get, path = "/v1/slowlog", tag = "operators", params(Wanted),
    responses((status = 200, description = "Some of them.", body = Vec<Slow>))
)]
pub(super) async fn list(State(shards): State<Pool>, caller: Caller, Asked(wanted): Asked<Wanted>) -> Result<Json<Vec<Slow>>, ApiError> {
    if !(1..=REQUESTS_MAX).contains(&wanted.limit) {
        return Err(ApiError::malformed(format!("limit: write a number from 1 to {REQUESTS_MAX}")));
    }
    let found = answer::parts(shards.ask(&caller, &["SLOWLOG", "TIMES", &wanted.limit.to_string()]).await?)?;
    Ok(Json(found.into_iter().map(slow_of).collect::<Result<_, _>>()?))
}

fn slow_of(told: Value) -> Result<Slow, PoolError> {
    let mut fields: HashMap<String, Value> = answer::pairs(told)?.into_iter().collect();
    let mut take = |name: &str| fields.remove(name).ok_or(PoolError::Odd);
    let words = answer::parts(take("command")?)?.into_iter().map(|word| Ok(Datum::from(answer::bytes(word)?.ok_or(PoolError::Odd)?)));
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
        words: words.collect::<Result<_, PoolError>>()?,
        address: answer::text(take("client-address")?)?,
        name: answer::text(take("client-name")?)?,
        id: answer::integer(take("id")?)?,
        at: answer::integer(take("at-ms")?)? / 1000,
        took_us: times.apply_us,
        times,
    })
}

/// Forgets them.
#[utoipa::path(delete, path = "/v1/slowlog", tag = "operators", responses((status = 204, description = "They are forgotten.")))]
pub(super) async fn clear(State(shards): State<Pool>, caller: Caller) -> Result<StatusCode, ApiError> {
    shards.ask(&caller, &["SLOWLOG", "RESET"]).await?;
    Ok(StatusCode::NO_CONTENT)
}
