//! `/v1/snapshots`: when the last was made, and the way to make one.

use super::error::ApiError;
use crate::answer::{self, Fields};
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

/// What is known of snapshots.
#[derive(Serialize, ToSchema)]
pub(super) struct Snapshots {
    /// Whether one is being made.
    is_under_way: bool,
    /// How many were made since the server was started.
    made: u64,
    /// When the last was made, or else when the server was started: seconds since 1970.
    last_at: u64,
    /// Whether the last attempt succeeded.
    last_is_whole: bool,
}

/// How it stands with snapshots.
#[utoipa::path(get, path = "/v1/snapshots", tag = "operators", responses((status = 200, description = "So.", body = Snapshots)))]
pub(super) async fn read(State(shards): State<Pool>, caller: Caller) -> Result<Json<Snapshots>, ApiError> {
    let text = answer::text(shards.ask(&caller, &["INFO", "persistence"]).await?)?;
    let info = Fields::of_info(&text);
    Ok(Json(Snapshots {
        is_under_way: info.text("rdb_bgsave_in_progress") == "1",
        made: info.number("rdb_saves"),
        last_at: info.number("rdb_last_save_time"),
        last_is_whole: info.text("rdb_last_bgsave_status") == "ok",
    }))
}

/// Begins to make one. Nobody waits for it.
#[utoipa::path(post, path = "/v1/snapshots", tag = "operators", responses((status = 202, description = "It is being made.")))]
pub(super) async fn begin(State(shards): State<Pool>, caller: Caller) -> Result<StatusCode, ApiError> {
    match shards.ask(&caller, &["BGSAVE"]).await {
        Ok(_) => Ok(StatusCode::ACCEPTED),
        // One is being made, or there is nowhere to put it: nothing is wrong with the request.
        Err(trouble) => Err(ApiError::from(trouble).or(StatusCode::BAD_REQUEST, StatusCode::CONFLICT)),
    }
}
