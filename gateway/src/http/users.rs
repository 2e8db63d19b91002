//! `/v1/users`: ACL users. Passwords and their hashes are never returned.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, Name, Session};
use crate::answer;
use crate::store::FromReply;
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A user.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct User {
    name: String,
    /// Whether the user is enabled.
    is_on: bool,
    /// Whether any password is accepted.
    needs_no_password: bool,
    /// Number of passwords.
    passwords: usize,
    /// Command rules.
    commands: String,
    /// Key patterns.
    keys: String,
    /// Channel patterns.
    channels: String,
    /// Number of additional selectors; see `ACL GETUSER`.
    selectors: usize,
}

/// List user names.
#[utoipa::path(
    get,
    path = "/v1/users",
    tag = "operators",
    responses((status = 200, description = "Sorted user names.", body = Vec<String>))
)]
pub(super) async fn list(session: Session) -> Reply<Vec<String>> {
    Ok(Json(Vec::from_reply(
        session.ask(&["ACL", "USERS"]).await?,
    )?))
}

/// Get a user and its permissions.
#[utoipa::path(
    get, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)),
    responses((status = 200, description = "The user.", body = User))
)]
pub(super) async fn read(session: Session, Name(name): Name) -> Reply<User> {
    let reply = session.ask(&[&b"ACL"[..], b"GETUSER", &name]).await?;
    if matches!(reply, wire::Value::NullBulk | wire::Value::NullArray) {
        return Err(ApiError::not_found("user"));
    }
    let mut user = User {
        name: String::from_utf8_lossy(&name).into_owned(),
        ..User::default()
    };
    for (field, value) in answer::pairs(reply)? {
        match field.as_str() {
            "flags" => {
                let flags = Vec::<String>::from_reply(value)?;
                user.is_on = flags.iter().any(|flag| flag == "on");
                user.needs_no_password = flags.iter().any(|flag| flag == "nopass");
            }
            "passwords" => user.passwords = answer::parts(value)?.len(),
            "commands" => user.commands = answer::text(value)?,
            "keys" => user.keys = answer::text(value)?,
            "channels" => user.channels = answer::text(value)?,
            "selectors" => user.selectors = answer::parts(value)?.len(),
            _ => {}
        }
    }
    Ok(Json(user))
}

/// `ACL SETUSER` rules, one per element: `on`, `>password`, `~cache:*`, `+@read`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rules {
    #[schema(max_items = 1000)]
    rules: Vec<String>,
}

/// Create or replace a user.
#[utoipa::path(
    put,
    path = "/v1/users/{*name}",
    tag = "operators",
    params(("name" = String, Path)),
    request_body = Rules,
    responses((status = 204, description = "The rules were applied on every core."))
)]
pub(super) async fn replace(
    session: Session,
    name: Name,
    JsonBody(rules): JsonBody<Rules>,
) -> Result<StatusCode, ApiError> {
    set(session, name, &["reset"], rules).await
}

/// Add rules to a user, creating the user if necessary.
#[utoipa::path(
    patch,
    path = "/v1/users/{*name}",
    tag = "operators",
    params(("name" = String, Path)),
    request_body = Rules,
    responses((status = 204, description = "The rules were applied on every core."))
)]
pub(super) async fn change(
    session: Session,
    name: Name,
    JsonBody(rules): JsonBody<Rules>,
) -> Result<StatusCode, ApiError> {
    set(session, name, &[], rules).await
}

async fn set(
    session: Session,
    Name(name): Name,
    first: &[&str],
    Rules { rules }: Rules,
) -> Result<StatusCode, ApiError> {
    let rules = first
        .iter()
        .copied()
        .chain(rules.iter().map(String::as_str))
        .map(str::as_bytes);
    let args: Vec<&[u8]> = [&b"ACL"[..], b"SETUSER", &name]
        .into_iter()
        .chain(rules)
        .collect();
    session.ask(&args).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a user and close its connections.
#[utoipa::path(
    delete, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)),
    responses((status = 204, description = "The user was deleted."))
)]
pub(super) async fn remove(session: Session, Name(name): Name) -> Result<StatusCode, ApiError> {
    match answer::integer(session.ask(&[&b"ACL"[..], b"DELUSER", &name]).await?)? {
        0 => Err(ApiError::not_found("user")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}
