//! `/v1/namespaces`: named databases with quotas and retention rules. `/v1/erasures`: deletion by
//! key prefix.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, Name, Session};
use crate::answer;
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use wire::Value;

/// A namespace with its settings and usage.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Namespace {
    /// Database number.
    namespace: u16,
    /// Name; empty if unnamed.
    name: String,
    keys: u64,
    /// Number of keys with an expiry time.
    expiring: u64,
    /// Mean remaining TTL of those keys.
    ttl_ms_mean: u64,
    /// Memory of keys and their values.
    memory_bytes: u64,
    /// Connections that have selected it.
    clients: u64,
    /// Commands since startup.
    commands: u64,
    /// Times a client was throttled by the rate limit.
    waits: u64,
    /// Writes and connections rejected by a quota.
    refusals: u64,
    /// Settings, as in `NAMESPACE CONFIG`.
    settings: BTreeMap<String, String>,
}

impl Namespace {
    fn of(reply: Value) -> Result<Namespace, ApiError> {
        let mut namespace = Namespace::default();
        for (name, value) in answer::pairs(reply)? {
            let count = if let Value::Integer(count) = value {
                u64::try_from(count).unwrap_or(0)
            } else {
                0
            };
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

/// List namespaces that have a name, limits or keys.
#[utoipa::path(
    get,
    path = "/v1/namespaces",
    tag = "operators",
    responses((status = 200, description = "Namespaces in numeric order.", body = Vec<Namespace>))
)]
pub(super) async fn list(session: Session) -> Reply<Vec<Namespace>> {
    let reply = answer::parts(session.ask(&["NAMESPACE", "LIST"]).await?)?;
    Ok(Json(
        reply
            .into_iter()
            .map(Namespace::of)
            .collect::<Result<_, _>>()?,
    ))
}

/// Definition of a new namespace.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    name: String,
    /// Database number. Defaults to the first unused one.
    #[serde(default)]
    namespace: Option<u16>,
    /// Settings, as in `NAMESPACE CONFIG`.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

/// Create a namespace.
#[utoipa::path(
    post, path = "/v1/namespaces", tag = "operators", request_body = Wanted,
    responses((status = 201, description = "The namespace was created.", body = Namespace))
)]
pub(super) async fn create(
    session: Session,
    JsonBody(wanted): JsonBody<Wanted>,
) -> Result<(StatusCode, Json<Namespace>), ApiError> {
    let number = wanted.namespace.map(|number| number.to_string());
    let place = number.iter().flat_map(|number| ["DB", number]);
    let settings = wanted
        .settings
        .iter()
        .flat_map(|(name, value)| [name.as_str(), value]);
    let args: Vec<&str> = ["NAMESPACE", "CREATE", &wanted.name]
        .into_iter()
        .chain(place)
        .chain(settings)
        .collect();
    let number = answer::integer(session.ask(&args).await?)?.to_string();
    let made = Namespace::of(session.ask(&["NAMESPACE", "INFO", &number]).await?)?;
    Ok((StatusCode::CREATED, Json(made)))
}

/// Get a namespace by name or number.
#[utoipa::path(
    get,
    path = "/v1/namespaces/{*namespace}",
    tag = "operators",
    params(("namespace" = String, Path)),
    responses((status = 200, description = "The namespace.", body = Namespace))
)]
pub(super) async fn read(session: Session, Name(name): Name) -> Reply<Namespace> {
    let reply = session
        .ask(&[&b"NAMESPACE"[..], b"INFO", &name])
        .await
        .map_err(missing)?;
    Ok(Json(Namespace::of(reply)?))
}

/// Change namespace settings atomically.
#[utoipa::path(
    patch,
    path = "/v1/namespaces/{*namespace}",
    tag = "operators",
    params(("namespace" = String, Path)),
    request_body = BTreeMap<String, String>,
    responses((status = 204, description = "The settings were applied on every core."))
)]
pub(super) async fn change(
    session: Session,
    Name(name): Name,
    JsonBody(changes): JsonBody<BTreeMap<String, String>>,
) -> Result<StatusCode, ApiError> {
    if !changes.is_empty() {
        let changes = changes
            .iter()
            .flat_map(|(setting, value)| [setting.as_bytes(), value.as_bytes()]);
        let args: Vec<&[u8]> = [&b"NAMESPACE"[..], b"CONFIG", &name]
            .into_iter()
            .chain(changes)
            .collect();
        session.ask(&args).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a namespace and all its keys.
#[utoipa::path(
    delete,
    path = "/v1/namespaces/{*namespace}",
    tag = "operators",
    params(("namespace" = String, Path)),
    responses((status = 204, description = "The database is now empty and has no name or limits."))
)]
pub(super) async fn remove(session: Session, Name(name): Name) -> Result<StatusCode, ApiError> {
    session
        .ask(&[&b"NAMESPACE"[..], b"DROP", &name])
        .await
        .map_err(missing)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Maps the error for an unknown namespace to 404.
fn missing(error: crate::pool::PoolError) -> ApiError {
    ApiError::from(error).or(StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND)
}

/// Selects the keys to erase.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Erasure {
    /// Key prefix.
    #[schema(min_length = 1)]
    prefix: String,
}

/// Erasure report.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Erased {
    keys: u64,
    /// Memory freed.
    memory_bytes: u64,
    /// Whether nothing with the prefix remains.
    is_complete: bool,
    /// Number of new snapshots after which no retained snapshot contains the keys. Backups are not
    /// affected.
    snapshots_until_gone: u64,
    /// Erased keys by data type.
    kinds: BTreeMap<String, u64>,
    /// The counts for versioned keys, jobs and state machines, as in `NAMESPACE ERASE`. `left`
    /// counts what could not be erased.
    services: BTreeMap<String, u64>,
}

/// Erase the keys, versioned keys, jobs and state machines with a prefix from a namespace.
#[utoipa::path(
    post,
    path = "/v1/erasures",
    tag = "operators",
    params(super::input::Scope),
    request_body = Erasure,
    responses((
        status = 200,
        description = "The keys were erased, at the namespace's durability level.",
        body = Erased,
    ))
)]
pub(super) async fn erase(session: Session, JsonBody(wanted): JsonBody<Erasure>) -> Reply<Erased> {
    let reply = session
        .ask_blocking(&[
            "NAMESPACE",
            "ERASE",
            &session.caller.namespace,
            &wanted.prefix,
        ])
        .await?;
    let mut erased = Erased::default();
    for (name, value) in answer::pairs(reply)? {
        let Value::Integer(count) = value else {
            continue;
        };
        let count = u64::try_from(count).unwrap_or(0);
        match name.as_str() {
            "keys" => erased.keys = count,
            "memory" => erased.memory_bytes = count,
            "complete" => erased.is_complete = count > 0,
            "snapshots-until-gone" => erased.snapshots_until_gone = count,
            "passes" => {}
            "versioned-keys" | "queues" | "jobs" | "instances" | "machines" | "compactions"
            | "left" | "skipped-stores" => {
                erased.services.insert(name, count);
            }
            _ => {
                erased.kinds.insert(name, count);
            }
        }
    }
    Ok(Json(erased))
}
