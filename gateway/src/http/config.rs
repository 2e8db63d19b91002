//! `/v1/config`: settings, read and changed while the server runs. Those that are secrets are never told.

use super::error::ApiError;
use super::input::{Asked, Sent};
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use std::collections::BTreeMap;
use utoipa::IntoParams;

/// Which settings.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// A name, or a pattern such as `maxmemory*`; all if not said.
    #[serde(default = "every")]
    #[param(default = "*")]
    name: String,
}

fn every() -> String {
    "*".to_owned()
}

/// Settings by name.
#[utoipa::path(
    get, path = "/v1/config", tag = "operators", params(Wanted),
    responses((status = 200, description = "As `CONFIG GET` tells them.", body = BTreeMap<String, String>))
)]
pub(super) async fn read(
    State(shards): State<Pool>,
    caller: Caller,
    Asked(wanted): Asked<Wanted>,
) -> Result<Json<BTreeMap<String, String>>, ApiError> {
    let pairs = answer::pairs(shards.ask(&caller, &["CONFIG", "GET", &wanted.name]).await?)?;
    Ok(Json(pairs.into_iter().map(|(name, value)| Ok((name, answer::text(value)?))).collect::<Result<_, ApiError>>()?))
}

/// Changes settings: all of those named, or none.
#[utoipa::path(
    patch, path = "/v1/config", tag = "operators", request_body = BTreeMap<String, String>,
    responses((status = 204, description = "They hold on every core."))
)]
pub(super) async fn change(
    State(shards): State<Pool>,
    caller: Caller,
    Sent(changes): Sent<BTreeMap<String, String>>,
) -> Result<StatusCode, ApiError> {
    if changes.is_empty() {
        return Ok(StatusCode::NO_CONTENT);
    }
    let words = ["CONFIG", "SET"].into_iter().chain(changes.iter().flat_map(|(name, value)| [name.as_str(), value]));
    shards.ask(&caller, &words.collect::<Vec<&str>>()).await?;
    Ok(StatusCode::NO_CONTENT)
}
