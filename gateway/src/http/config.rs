//! `/v1/config`: read and change settings at runtime. Secrets are redacted.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, QueryParams, Session};
use crate::answer;
use axum::Json;
use axum::http::StatusCode;
use serde::Deserialize;
use std::collections::BTreeMap;
use utoipa::IntoParams;

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// A setting name or a glob pattern such as `maxmemory*`.
    #[serde(default = "every")]
    #[param(default = "*")]
    name: String,
}

fn every() -> String {
    "*".to_owned()
}

/// Get settings.
#[utoipa::path(
    get, path = "/v1/config", tag = "operators", params(Wanted),
    responses(
        (
            status = 200,
            description = "Names and values, as in `CONFIG GET`.",
            body = BTreeMap<String, String>
        )
    )
)]
pub(super) async fn read(
    session: Session,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Reply<BTreeMap<String, String>> {
    let pairs = answer::pairs(session.ask(&["CONFIG", "GET", &wanted.name]).await?)?;
    Ok(Json(
        pairs
            .into_iter()
            .map(|(name, value)| Ok((name, answer::text(value)?)))
            .collect::<Result<_, ApiError>>()?,
    ))
}

/// Change settings atomically.
#[utoipa::path(
    patch, path = "/v1/config", tag = "operators", request_body = BTreeMap<String, String>,
    responses((status = 204, description = "The settings were applied on every core."))
)]
pub(super) async fn change(
    session: Session,
    JsonBody(changes): JsonBody<BTreeMap<String, String>>,
) -> Result<StatusCode, ApiError> {
    if changes.is_empty() {
        return Ok(StatusCode::NO_CONTENT);
    }
    let args = ["CONFIG", "SET"].into_iter().chain(
        changes
            .iter()
            .flat_map(|(name, value)| [name.as_str(), value]),
    );
    session.ask(&args.collect::<Vec<&str>>()).await?;
    Ok(StatusCode::NO_CONTENT)
}
