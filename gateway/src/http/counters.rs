//! `/v1/counters`: atomic counters.

use super::error::Reply;
use super::input::{Name, QueryParams, Scope, Session};
use crate::answer;
use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Step {
    /// Amount to add; may be negative.
    #[serde(default = "one")]
    #[param(default = 1)]
    by: i64,
}

pub(super) fn one() -> i64 {
    1
}

/// A counter value.
#[derive(Serialize, ToSchema)]
pub(super) struct Count {
    /// The value after the increment.
    value: i64,
}

/// Increment a counter. A missing key starts at zero.
#[utoipa::path(
    post, path = "/v1/counters/{*key}", tag = "keys",
    params(("key" = String, Path, description = "The key."), Step, Scope),
    responses((status = 200, description = "The new value.", body = Count))
)]
pub(super) async fn add(
    session: Session,
    Name(key): Name,
    QueryParams(step): QueryParams<Step>,
) -> Reply<Count> {
    let sum = session
        .ask(&[&b"INCRBY"[..], &key, step.by.to_string().as_bytes()])
        .await?;
    Ok(Json(Count {
        value: answer::integer(sum)?,
    }))
}
