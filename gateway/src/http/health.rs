//! Liveness, readiness and metrics endpoints.

use super::error::ApiError;
use crate::pool::Pool;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use wire::Value;

/// Liveness probe. Also succeeds while the data set is loading.
#[utoipa::path(
    get,
    path = "/livez",
    tag = "health",
    responses((status = 200, description = "The server is responding.", body = String))
)]
pub(super) async fn live(State(pool): State<Pool>) -> Result<&'static str, ApiError> {
    pool.ask_as_gateway(&["GATEWAY", "STATE"]).await?;
    Ok("ok\n")
}

/// Readiness probe. Returns 503 with the reason if the server is not ready.
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "health",
    responses((status = 200, description = "The server is ready.", body = String))
)]
pub(super) async fn ready(State(pool): State<Pool>) -> Result<&'static str, ApiError> {
    match pool.ask_as_gateway(&["GATEWAY", "STATE"]).await? {
        Value::Status(state) if state == "OK" => Ok("ok\n"),
        Value::Status(why) => Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "not_ready",
            why,
        )),
        _ => Err(ApiError::internal()),
    }
}

/// Get Prometheus metrics.
#[utoipa::path(
    get, path = "/metrics", tag = "health",
    responses((
        status = 200,
        description = "Prometheus text format, or OpenMetrics if the Accept header lists it.",
        body = String,
    ))
)]
pub(crate) async fn metrics(
    State(pool): State<Pool>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, ApiError> {
    let mut accepted = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let (command, content_type): (&[&str], _) =
        if accepted.any(|value| value.contains("application/openmetrics-text")) {
            (
                &["GATEWAY", "METRICS", "OPENMETRICS"],
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
            )
        } else {
            (
                &["GATEWAY", "METRICS"],
                "text/plain; version=0.0.4; charset=utf-8",
            )
        };
    let shares = pool.tenants().metrics();
    let command: Vec<&str> = command
        .iter()
        .copied()
        .chain(shares.iter().map(String::as_str))
        .collect();
    Ok((
        [(CONTENT_TYPE, content_type)],
        crate::answer::text(pool.ask_as_gateway(&command).await?)?,
    ))
}
