//! `/v1/backups`: list, create and verify backups in the configured store. Requires permission to
//! take snapshots.

use super::error::{ApiError, Reply};
use super::input::{Name, Session};
use crate::answer;
use crate::backups::{Backup, BackupError, Backups};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use std::sync::Arc;
use utoipa::ToSchema;

/// Contents of the backup store.
#[derive(Serialize, ToSchema)]
pub(super) struct Stored {
    /// Whether a backup or verification requested over HTTP is in progress.
    is_under_way: bool,
    /// Error from the last backup or verification, if it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    /// Error for unreadable backups, which are omitted from the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<String>,
    /// Backups grouped by server, oldest first.
    backups: Vec<Backup>,
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> ApiError {
        match error {
            BackupError::NoStore => ApiError::new(
                StatusCode::CONFLICT,
                "no_store",
                "no backup store is configured; start the server with --backup-to",
            ),
            BackupError::UnderWay => ApiError::new(
                StatusCode::CONFLICT,
                "under_way",
                "a backup or verification is already in progress",
            ),
            BackupError::Failed(why) => {
                ApiError::new(StatusCode::BAD_GATEWAY, "backup_failed", why)
            }
            BackupError::Denied(error) => error.into(),
        }
    }
}

/// List backups.
#[utoipa::path(
    get,
    path = "/v1/backups",
    tag = "operators",
    responses((status = 200, description = "The contents of the store.", body = Stored))
)]
pub(super) async fn list(
    session: Session,
    Extension(all): Extension<Arc<Backups>>,
) -> Reply<Stored> {
    session.ask(&["GATEWAY", "BACKUP", "list"]).await?;
    let (backups, unreadable) = all.list().await?;
    Ok(Json(Stored {
        is_under_way: all.is_under_way(),
        failure: all.failure(),
        unreadable,
        backups,
    }))
}

/// Create a backup of all writes acknowledged so far. In a sharded cluster, it covers all groups.
#[utoipa::path(
    post, path = "/v1/backups", tag = "operators",
    responses(
        (status = 201, description = "The backup was created.", body = Backup),
        (status = 202, description = "The backup is still running; poll GET /v1/backups."),
    )
)]
pub(super) async fn create(
    session: Session,
    Extension(all): Extension<Arc<Backups>>,
) -> Result<Response, ApiError> {
    session.ask(&["GATEWAY", "BACKUP", "create"]).await?;
    let backup = if is_sharded(&session).await? {
        all.create_for_cluster(session.pool, session.caller).await?
    } else {
        all.create().await?
    };
    Ok(done(StatusCode::CREATED, backup))
}

/// The pool's cached partition map would not do: it is empty if the server has not answered.
async fn is_sharded(session: &Session) -> Result<bool, ApiError> {
    let Some(json) = answer::bytes(
        session
            .pool
            .ask_as_gateway(&["GATEWAY", "REPLICASET"])
            .await?,
    )?
    else {
        return Ok(false);
    };
    let status: serde_json::Value =
        serde_json::from_slice(&json).map_err(|_| ApiError::internal())?;
    Ok(status["sharding"]["groups"]
        .as_array()
        .is_some_and(|groups| groups.len() > 1))
}

/// Verify the checksums of a backup.
#[utoipa::path(
    post, path = "/v1/backups/{id}/verify", tag = "operators", params(("id" = String, Path)),
    responses(
        (status = 200, description = "Verification finished; see `files_damaged`.", body = Backup),
        (status = 202, description = "Verification is still running; poll GET /v1/backups."),
    )
)]
pub(super) async fn verify(
    session: Session,
    Extension(all): Extension<Arc<Backups>>,
    Name(name): Name,
) -> Result<Response, ApiError> {
    session.ask(&["GATEWAY", "BACKUP", "verify"]).await?;
    let id = name.trim_suffix(b"/verify");
    // Only an ID listed by the store is passed to the subprocess.
    let (known, _) = all.list().await?;
    let found = known
        .into_iter()
        .find(|backup| backup.id.as_bytes() == id)
        .ok_or_else(|| ApiError::not_found("backup"))?;
    Ok(done(StatusCode::OK, all.verify(&found.id).await?))
}

fn done(status: StatusCode, backup: Option<Backup>) -> Response {
    match backup {
        Some(backup) => (status, Json(backup)).into_response(),
        None => StatusCode::ACCEPTED.into_response(),
    }
}
