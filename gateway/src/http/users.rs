//! `/v1/users`: who there is and what each may do. Passwords and what is kept of them are never told.

use super::error::ApiError;
use super::input::{Name, Sent};
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A user.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct User {
    name: String,
    /// Whether anybody may log in as this user.
    is_on: bool,
    /// Whether any password will do.
    needs_no_password: bool,
    /// How many passwords there are.
    passwords: usize,
    /// Rules for commands.
    commands: String,
    /// Patterns of keys.
    keys: String,
    /// Patterns of channels.
    channels: String,
    /// How many further sets of rules there are. `ACL GETUSER` tells them.
    selectors: usize,
}

/// Names of all users.
#[utoipa::path(get, path = "/v1/users", tag = "operators", responses((status = 200, description = "In order.", body = Vec<String>)))]
pub(super) async fn list(State(shards): State<Pool>, caller: Caller) -> Result<Json<Vec<String>>, ApiError> {
    let names = answer::parts(shards.ask(&caller, &["ACL", "USERS"]).await?)?;
    Ok(Json(names.into_iter().map(answer::text).collect::<Result<_, _>>()?))
}

/// A user and its rights.
#[utoipa::path(
    get, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)),
    responses((status = 200, description = "So.", body = User))
)]
pub(super) async fn read(State(shards): State<Pool>, caller: Caller, Name(name): Name) -> Result<Json<User>, ApiError> {
    let told = shards.ask(&caller, &[&b"ACL"[..], b"GETUSER", &name]).await?;
    if matches!(told, shards::wire::Value::NullBulk | shards::wire::Value::NullArray) {
        return Err(ApiError::not_found("user"));
    }
    let mut user = User { name: String::from_utf8_lossy(&name).into_owned(), ..User::default() };
    for (field, value) in answer::pairs(told)? {
        match field.as_str() {
            "flags" => {
                let flags = answer::parts(value)?.into_iter().map(answer::text).collect::<Result<Vec<_>, _>>()?;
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

/// Rules as `ACL SETUSER` takes them, one each: `on`, `>password`, `~cache:*`, `+@read`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rules {
    #[schema(max_items = 1000)]
    rules: Vec<String>,
}

/// Makes a user that has these rules and no others.
#[utoipa::path(
    put, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)), request_body = Rules,
    responses((status = 204, description = "They hold on every core."))
)]
pub(super) async fn replace(shards: State<Pool>, caller: Caller, name: Name, Sent(rules): Sent<Rules>) -> Result<StatusCode, ApiError> {
    set(shards, caller, name, &["reset"], rules).await
}

/// Adds rules to those that a user has; makes the user if there is none.
#[utoipa::path(
    patch, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)), request_body = Rules,
    responses((status = 204, description = "They hold on every core."))
)]
pub(super) async fn change(shards: State<Pool>, caller: Caller, name: Name, Sent(rules): Sent<Rules>) -> Result<StatusCode, ApiError> {
    set(shards, caller, name, &[], rules).await
}

async fn set(
    State(shards): State<Pool>,
    caller: Caller,
    Name(name): Name,
    first: &[&str],
    Rules { rules }: Rules,
) -> Result<StatusCode, ApiError> {
    let rules = first.iter().copied().chain(rules.iter().map(String::as_str)).map(str::as_bytes);
    let words: Vec<&[u8]> = [&b"ACL"[..], b"SETUSER", &name].into_iter().chain(rules).collect();
    shards.ask(&caller, &words).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a user, and closes its connections.
#[utoipa::path(
    delete, path = "/v1/users/{*name}", tag = "operators", params(("name" = String, Path)),
    responses((status = 204, description = "It is gone."))
)]
pub(super) async fn remove(State(shards): State<Pool>, caller: Caller, Name(name): Name) -> Result<StatusCode, ApiError> {
    match answer::integer(shards.ask(&caller, &[&b"ACL"[..], b"DELUSER", &name]).await?)? {
        0 => Err(ApiError::not_found("user")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}
