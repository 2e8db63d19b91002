//! `/v1/permissions`: checks commands against the caller's ACL without running them.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{JsonBody, Scope, Session};
use crate::answer;
use crate::connection::Route;
use crate::pool::PoolError;
use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use wire::Value;

const COMMANDS_MAX: usize = 100;

/// Commands to check.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PermissionRequest {
    /// Each is a name, then its arguments.
    #[schema(min_items = 1, max_items = 100)]
    commands: Vec<Vec<Datum>>,
}

/// The results of the checks.
#[derive(Serialize, ToSchema)]
pub(super) struct Permissions {
    /// For each command, why the caller may not run it, or null if it is permitted.
    denials: Vec<Option<String>>,
}

/// Check whether the caller may run commands. Any user can ask, and nothing is added to `ACL LOG`.
#[utoipa::path(
    post,
    path = "/v1/permissions",
    tag = "operators",
    params(Scope),
    request_body = PermissionRequest,
    responses((status = 200, description = "One result per command.", body = Permissions))
)]
pub(super) async fn check(
    session: Session,
    JsonBody(body): JsonBody<PermissionRequest>,
) -> Reply<Permissions> {
    if !(1..=COMMANDS_MAX).contains(&body.commands.len()) || body.commands.iter().any(Vec::is_empty)
    {
        return Err(ApiError::malformed(format!(
            "commands: expected 1 to {COMMANDS_MAX} items, each with a command name"
        )));
    }
    let commands = body
        .commands
        .into_iter()
        .map(|args| args.into_iter().map(Datum::into_bytes).collect())
        .collect::<Result<_, _>>()?;
    Ok(Json(Permissions {
        denials: denials(&session, commands).await?,
    }))
}

/// Authenticates the caller, and returns why it may not run each command.
pub(super) async fn denials(
    Session { pool, caller }: &Session,
    commands: Vec<Vec<Vec<u8>>>,
) -> Result<Vec<Option<String>>, PoolError> {
    let user = pool.user_name(caller).await?;
    // `ACL DRYRUN` is administrative, so the gateway takes full access, on a connection that runs
    // nothing else and is then closed.
    let mut requests = vec![["GATEWAY", "SQL", "ATTACH", ""].map(Vec::from).to_vec()];
    requests.extend(commands.into_iter().map(|args| {
        [b"ACL".to_vec(), b"DRYRUN".to_vec(), user.clone()]
            .into_iter()
            .chain(args)
            .collect()
    }));
    let (replies, _) = pool.open(Route::Local, caller, &requests).await?;
    let denial = |reply| match reply {
        Value::Status(_) => Ok(None),
        Value::Error(error) => Err(PoolError::Refused(error)),
        reason => answer::text(reason).map(Some),
    };
    replies.into_iter().skip(1).map(denial).collect()
}
