//! `/v1/snapshots`: snapshot status and background saves.

use super::error::{ApiError, Reply};
use super::input::Session;
use crate::answer::{self, Fields};
use axum::Json;
use axum::http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

/// Snapshot status.
#[derive(Serialize, ToSchema)]
pub(super) struct Snapshots {
    /// Whether a snapshot is in progress.
    is_under_way: bool,
    /// Snapshots completed since startup.
    made: u64,
    /// Unix time in seconds of the last snapshot, or of startup if there is none.
    last_at: u64,
    /// Whether the last attempt succeeded.
    last_is_whole: bool,
}

/// Get the snapshot status.
#[utoipa::path(
    get,
    path = "/v1/snapshots",
    tag = "operators",
    responses((status = 200, description = "The snapshot status.", body = Snapshots))
)]
pub(super) async fn read(session: Session) -> Reply<Snapshots> {
    let text = answer::text(session.ask(&["INFO", "persistence"]).await?)?;
    let info = Fields::of_info(&text);
    Ok(Json(Snapshots {
        is_under_way: info.text("rdb_bgsave_in_progress") == "1",
        made: info.number("rdb_saves"),
        last_at: info.number("rdb_last_save_time"),
        last_is_whole: info.text("rdb_last_bgsave_status") == "ok",
    }))
}

/// Start a background snapshot.
#[utoipa::path(
    post,
    path = "/v1/snapshots",
    tag = "operators",
    responses((status = 202, description = "The snapshot was started."))
)]
pub(super) async fn begin(session: Session) -> Result<StatusCode, ApiError> {
    match session.ask(&["BGSAVE"]).await {
        Ok(_) => Ok(StatusCode::ACCEPTED),
        // The request is valid, but a snapshot is in progress or there is no data directory.
        Err(error) => Err(ApiError::from(error).or(StatusCode::BAD_REQUEST, StatusCode::CONFLICT)),
    }
}
