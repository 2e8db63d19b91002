//! `/v1/backups`: what is in the store that the operator has named, and the way to put more into it. For those who may make snapshots.

use super::error::ApiError;
use super::input::Name;
use crate::backups::{Backup, Backups, Trouble};
use crate::caller::Caller;
use crate::pool::Pool;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use std::sync::Arc;
use utoipa::ToSchema;

/// What is in the store.
#[derive(Serialize, ToSchema)]
pub(super) struct Stored {
    /// Whether one is being made or verified for a client of HTTP.
    is_under_way: bool,
    /// Why the last of those was not made, or is not whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    /// What is wrong with backups that cannot be read, and are not among these.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<String>,
    /// The oldest first, by server.
    backups: Vec<Backup>,
}

impl From<Trouble> for ApiError {
    fn from(trouble: Trouble) -> ApiError {
        match trouble {
            Trouble::NoStore => ApiError::new(
                StatusCode::CONFLICT,
                "no_store",
                "this server has no store for backups: its operator names one with --backup-to",
            ),
            Trouble::UnderWay => {
                ApiError::new(StatusCode::CONFLICT, "under_way", "a backup is being made or verified; try again when it is done")
            }
            Trouble::Failed(why) => ApiError::new(StatusCode::BAD_GATEWAY, "backup_failed", why),
        }
    }
}

/// All backups in the store.
#[utoipa::path(get, path = "/v1/backups", tag = "operators", responses((status = 200, description = "So.", body = Stored)))]
pub(super) async fn list(
    State(shards): State<Pool>,
    Extension(all): Extension<Arc<Backups>>,
    caller: Caller,
) -> Result<Json<Stored>, ApiError> {
    shards.ask(&caller, &["GATEWAY", "BACKUP", "list"]).await?;
    let (backups, unreadable) = all.list().await?;
    Ok(Json(Stored { is_under_way: all.is_under_way(), failure: all.failure(), unreadable, backups }))
}

/// Makes one now, of everything that was acknowledged until now.
#[utoipa::path(
    post, path = "/v1/backups", tag = "operators",
    responses(
        (status = 201, description = "It is in the store.", body = Backup),
        (status = 202, description = "It takes longer, and goes on; GET tells when it is there."),
    )
)]
pub(super) async fn create(
    State(shards): State<Pool>,
    Extension(all): Extension<Arc<Backups>>,
    caller: Caller,
) -> Result<Response, ApiError> {
    shards.ask(&caller, &["GATEWAY", "BACKUP", "create"]).await?;
    Ok(done(StatusCode::CREATED, all.create().await?))
}

/// Reads a backup again and compares it with what was written: whole if no file is damaged.
#[utoipa::path(
    post, path = "/v1/backups/{id}/verify", tag = "operators", params(("id" = String, Path)),
    responses(
        (status = 200, description = "It was read to its end.", body = Backup),
        (status = 202, description = "It takes longer, and goes on; GET tells if something is wrong."),
    )
)]
pub(super) async fn verify(
    State(shards): State<Pool>,
    Extension(all): Extension<Arc<Backups>>,
    caller: Caller,
    Name(name): Name,
) -> Result<Response, ApiError> {
    shards.ask(&caller, &["GATEWAY", "BACKUP", "verify"]).await?;
    let id = name.strip_suffix(b"/verify").unwrap_or(&name);
    // Only what the store itself has named becomes a word of a command.
    let (known, _) = all.list().await?;
    let found = known.into_iter().find(|backup| backup.id.as_bytes() == id).ok_or_else(|| ApiError::not_found("backup"))?;
    Ok(done(StatusCode::OK, all.verify(&found.id).await?))
}

fn done(status: StatusCode, backup: Option<Backup>) -> Response {
    match backup {
        Some(backup) => (status, Json(backup)).into_response(),
        None => StatusCode::ACCEPTED.into_response(),
    }
}
