//! `/v1/namespaces`: databases with a name, limits and rules for their keys. `/v1/erasures`: what has to go because somebody asks for it.

use super::error::ApiError;
use super::input::{Name, Sent};
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use shards::wire::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// What one is called, may take and uses.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Namespace {
    /// Its number.
    namespace: u16,
    /// Its name, empty if it has none.
    name: String,
    keys: u64,
    /// Of those, keys with a deadline.
    expiring: u64,
    /// How long those have left, on average.
    ttl_ms_mean: u64,
    /// Memory of keys and their values.
    memory_bytes: u64,
    /// Connections that have selected it.
    clients: u64,
    /// Requests for it since the start.
    commands: u64,
    /// Times that its clients had to wait because it had run as much as it may in a second.
    waits: u64,
    /// Writes and connections that were refused because it is full.
    refusals: u64,
    /// Limits and rules, as `NAMESPACE CONFIG` takes them.
    settings: BTreeMap<String, String>,
}

impl Namespace {
    fn of(told: Value) -> Result<Namespace, ApiError> {
        let mut namespace = Namespace::default();
        for (name, value) in answer::pairs(told)? {
            let count = if let Value::Integer(count) = value { u64::try_from(count).unwrap_or(0) } else { 0 };
            match name.as_str() {
                "number" => namespace.namespace = u16::try_from(count).unwrap_or(0),
                "keys" => namespace.keys = count,
                "expiring" => namespace.expiring = count,
                "ttl-ms-mean" => namespace.ttl_ms_mean = count,
                "memory" => namespace.memory_bytes = count,
                "clients" => namespace.clients = count,
                "commands" => namespace.commands = count,
                "waits" => namespace.waits = count,
                "refusals" => namespace.refusals = count,
                "name" => namespace.name = answer::text(value)?,
                _ => {
                    namespace.settings.insert(name, answer::text(value)?);
                }
            }
        }
        Ok(namespace)
    }
}

/// Namespaces that have a name, limits or keys.
#[utoipa::path(get, path = "/v1/namespaces", tag = "operators", responses((status = 200, description = "By number.", body = Vec<Namespace>)))]
pub(super) async fn list(State(shards): State<Pool>, caller: Caller) -> Result<Json<Vec<Namespace>>, ApiError> {
    let told = answer::parts(shards.ask(&caller, &["NAMESPACE", "LIST"]).await?)?;
    Ok(Json(told.into_iter().map(Namespace::of).collect::<Result<_, _>>()?))
}

/// A namespace to be made.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    name: String,
    /// Which database it is to be; the first that is free if not said.
    #[serde(default)]
    namespace: Option<u16>,
    /// Limits and rules, as `NAMESPACE CONFIG` takes them.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

/// Makes a namespace of a database.
#[utoipa::path(
    post, path = "/v1/namespaces", tag = "operators", request_body = Wanted,
    responses((status = 201, description = "It can be selected by its name on every core.", body = Namespace))
)]
pub(super) async fn create(
    State(shards): State<Pool>,
    caller: Caller,
    Sent(wanted): Sent<Wanted>,
) -> Result<(StatusCode, Json<Namespace>), ApiError> {
    let number = wanted.namespace.map(|number| number.to_string());
    let place = number.iter().flat_map(|number| ["DB", number]);
    let settings = wanted.settings.iter().flat_map(|(name, value)| [name.as_str(), value]);
    let words: Vec<&str> = ["NAMESPACE", "CREATE", &wanted.name].into_iter().chain(place).chain(settings).collect();
    let number = answer::integer(shards.ask(&caller, &words).await?)?.to_string();
    let made = Namespace::of(shards.ask(&caller, &["NAMESPACE", "INFO", &number]).await?)?;
    Ok((StatusCode::CREATED, Json(made)))
}

/// A namespace, by its name or number.
#[utoipa::path(
    get, path = "/v1/namespaces/{*namespace}", tag = "operators", params(("namespace" = String, Path)),
    responses((status = 200, description = "So.", body = Namespace))
)]
pub(super) async fn read(State(shards): State<Pool>, caller: Caller, Name(name): Name) -> Result<Json<Namespace>, ApiError> {
    let told = shards.ask(&caller, &[&b"NAMESPACE"[..], b"INFO", &name]).await.map_err(missing)?;
    Ok(Json(Namespace::of(told)?))
}

/// Changes limits and rules: all of those named, or none.
#[utoipa::path(
    patch, path = "/v1/namespaces/{*namespace}", tag = "operators", params(("namespace" = String, Path)),
    request_body = BTreeMap<String, String>, responses((status = 204, description = "They hold on every core."))
)]
pub(super) async fn change(
    State(shards): State<Pool>,
    caller: Caller,
    Name(name): Name,
    Sent(changes): Sent<BTreeMap<String, String>>,
) -> Result<StatusCode, ApiError> {
    if !changes.is_empty() {
        let changes = changes.iter().flat_map(|(setting, value)| [setting.as_bytes(), value.as_bytes()]);
        let words: Vec<&[u8]> = [&b"NAMESPACE"[..], b"CONFIG", &name].into_iter().chain(changes).collect();
        shards.ask(&caller, &words).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a namespace with all of its keys.
#[utoipa::path(
    delete, path = "/v1/namespaces/{*namespace}", tag = "operators", params(("namespace" = String, Path)),
    responses((status = 204, description = "Its number is an empty database without a name or limits."))
)]
pub(super) async fn remove(State(shards): State<Pool>, caller: Caller, Name(name): Name) -> Result<StatusCode, ApiError> {
    shards.ask(&caller, &[&b"NAMESPACE"[..], b"DROP", &name]).await.map_err(missing)?;
    Ok(StatusCode::NO_CONTENT)
}

/// A name that means none, if that is what was wrong.
fn missing(trouble: crate::pool::PoolError) -> ApiError {
    ApiError::from(trouble).or(StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND)
}

/// Which keys are to go.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Erasure {
    /// How they begin.
    #[schema(min_length = 1)]
    prefix: String,
}

/// What was erased.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Erased {
    keys: u64,
    /// Memory that they took.
    memory_bytes: u64,
    /// Whether a last look at every key found none that begins like this.
    is_complete: bool,
    /// Snapshots that must be made until none shows them any more. Backups are yours to look after.
    snapshots_until_gone: u64,
    /// By kind of value.
    kinds: BTreeMap<String, u64>,
}

/// Removes every key of the namespace that begins in a certain way, and reports.
#[utoipa::path(
    post, path = "/v1/erasures", tag = "operators", params(super::input::Scope), request_body = Erasure,
    responses((status = 200, description = "They are gone, as durably as the namespace wants.", body = Erased))
)]
pub(super) async fn erase(State(shards): State<Pool>, caller: Caller, Sent(wanted): Sent<Erasure>) -> Result<Json<Erased>, ApiError> {
    let told = shards.ask(&caller, &["NAMESPACE", "ERASE", &caller.namespace, &wanted.prefix]).await?;
    let mut erased = Erased::default();
    for (name, value) in answer::pairs(told)? {
        let Value::Integer(count) = value else { continue };
        let count = u64::try_from(count).unwrap_or(0);
        match name.as_str() {
            "keys" => erased.keys = count,
            "memory" => erased.memory_bytes = count,
            "complete" => erased.is_complete = count > 0,
            "snapshots-until-gone" => erased.snapshots_until_gone = count,
            "passes" => {}
            _ => {
                erased.kinds.insert(name, count);
            }
        }
    }
    Ok(Json(erased))
}
