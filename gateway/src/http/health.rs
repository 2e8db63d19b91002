//! Whether the server is well: for those who restart it, send it clients, and draw curves.

use super::error::ApiError;
use super::openmetrics;
use crate::pool::Pool;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use shards::wire::Value;

/// Whether the cores answer at all. One that loads its data lives.
#[utoipa::path(get, path = "/livez", tag = "health", responses((status = 200, description = "They do.", body = String)))]
pub(super) async fn live(State(shards): State<Pool>) -> Result<&'static str, ApiError> {
    shards.ask_as_gateway(&["GATEWAY", "STATE"]).await?;
    Ok("ok\n")
}

/// Whether clients are served; if not, why.
#[utoipa::path(get, path = "/readyz", tag = "health", responses((status = 200, description = "They are.", body = String)))]
pub(super) async fn ready(State(shards): State<Pool>) -> Result<&'static str, ApiError> {
    match shards.ask_as_gateway(&["GATEWAY", "STATE"]).await? {
        Value::Status(state) if state == "OK" => Ok("ok\n"),
        Value::Status(why) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", why)),
        _ => Err(ApiError::internal()),
    }
}

/// Everything that is counted, for Prometheus.
#[utoipa::path(
    get, path = "/metrics", tag = "health",
    responses((status = 200, description = "Its text format, or that of OpenMetrics for those who accept it.", body = String))
)]
pub(super) async fn metrics(State(shards): State<Pool>, headers: HeaderMap) -> Result<impl IntoResponse, ApiError> {
    let accepts = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok()).any(|value| value.contains(openmetrics::TYPE));
    match shards.ask_as_gateway(&["GATEWAY", "METRICS"]).await? {
        Value::Bulk(text) if accepts => {
            let text = openmetrics::of_text(&String::from_utf8_lossy(&text));
            Ok(([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text.into_bytes()))
        }
        Value::Bulk(text) => Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)),
        _ => Err(ApiError::internal()),
    }
}
