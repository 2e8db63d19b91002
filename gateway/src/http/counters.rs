//! `/v1/counters`: numbers that many may add to at once.

use super::error::ApiError;
use super::input::{Asked, Name, Scope};
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// How much is added.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Step {
    /// May be negative.
    #[serde(default = "one")]
    #[param(default = 1)]
    by: i64,
}

pub(super) fn one() -> i64 {
    1
}

/// A number.
#[derive(Serialize, ToSchema)]
pub(super) struct Count {
    /// After the addition.
    value: i64,
}

/// Adds to the number that a key holds; one that does not exist holds zero.
#[utoipa::path(
    post, path = "/v1/counters/{*key}", tag = "keys",
    params(("key" = String, Path, description = "The key."), Step, Scope),
    responses((status = 200, description = "The sum.", body = Count))
)]
pub(super) async fn add(
    State(shards): State<Pool>,
    caller: Caller,
    Name(key): Name,
    Asked(step): Asked<Step>,
) -> Result<Json<Count>, ApiError> {
    let sum = shards.ask(&caller, &[&b"INCRBY"[..], &key, step.by.to_string().as_bytes()]).await?;
    Ok(Json(Count { value: answer::integer(sum)? }))
}
