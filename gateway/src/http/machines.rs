//! REST routes of state machines. Each returns the JSON reply of its `SM.*` command unchanged.

use super::error::ApiError;
use super::input::{JsonBody, QueryParams, Scope, Segments, Session};
use crate::answer;
use crate::machines::{self, Dialect, MachineOperation, Params};
use crate::pool::{Pool, TIMEOUT};
use axum::extract::DefaultBodyLimit;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::{UtoipaMethodRouter, UtoipaMethodRouterExt};
use utoipa_axum::routes;

const WAIT_MS_MAX: u64 = 30_000;

type Reply = Result<Response, ApiError>;

pub(super) fn routes() -> Vec<UtoipaMethodRouter<Pool>> {
    let large_bodies = DefaultBodyLimit::max(client::rcp::PAYLOAD_BYTES_MAX);
    vec![
        routes!(list),
        routes!(describe),
        routes!(define),
        routes!(validate),
        routes!(count),
        routes!(draw),
        routes!(find, create).layer(large_bodies),
        routes!(read, remove),
        routes!(apply),
        routes!(migrate),
        routes!(history),
        routes!(log),
        routes!(poll),
        routes!(batch).layer(large_bodies),
        routes!(status),
    ]
}

fn params_of(input: &impl Serialize) -> Result<Params, ApiError> {
    serde_json::to_string(input)
        .and_then(|text| serde_json::from_str(&text))
        .map_err(|_| ApiError::internal())
}

fn respond(json: wire::Value) -> Reply {
    Ok(([(CONTENT_TYPE, "application/json")], answer::text(json)?).into_response())
}

async fn run(session: &Session, op: &str, params: Params) -> Reply {
    respond(
        session
            .ask(&machines::command(op, params, Dialect::Rest)?)
            .await?,
    )
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct MachinePage {
    /// Start after this name.
    after: Option<String>,
}

/// List state machines.
#[utoipa::path(
    get, path = "/v1/machines", tag = "machines",
    params(MachinePage, Scope),
    responses((
        status = 200,
        description = "`items` with `machine`, `versions` and `instances`; `has_more`.",
        body = Object,
    ))
)]
async fn list(session: Session, QueryParams(input): QueryParams<MachinePage>) -> Reply {
    run(&session, "LIST_MACHINES", params_of(&input)?).await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Version {
    /// The machine's version. Default: the highest.
    #[param(format = "uint32")]
    version: Option<u32>,
}

/// Get a machine's definition.
#[utoipa::path(
    get, path = "/v1/machines/{machine}", tag = "machines",
    params(("machine" = String, Path, description = "The machine's name."), Version, Scope),
    responses((
        status = 200,
        description = "`machine`, `version`, `definition` and `checksum`.",
        body = Object,
    ))
)]
async fn describe(
    session: Session,
    Segments(machine): Segments<String>,
    QueryParams(input): QueryParams<Version>,
) -> Reply {
    run(
        &session,
        "GET_MACHINE",
        params_of(&input)?.with("machine", machine),
    )
    .await
}

/// A machine definition.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MachineSource {
    /// An object, or a string that holds JSON or YAML.
    #[schema(value_type = Value)]
    definition: Box<RawValue>,
}

/// Store an immutable version of a machine.
#[utoipa::path(
    put,
    path = "/v1/machines/{machine}/versions/{version}",
    tag = "machines",
    request_body = MachineSource,
    params(
        ("machine" = String, Path, description = "The machine's name."),
        ("version" = u32, Path, description = "The version.", format = "uint32"),
        Scope
    ),
    responses((
        status = 200,
        description = "`created`, `stored_checksum` and any `warnings`.",
        body = Object,
    ))
)]
async fn define(
    session: Session,
    Segments((machine, version)): Segments<(String, u32)>,
    JsonBody(input): JsonBody<MachineSource>,
) -> Reply {
    run(
        &session,
        "PUT_MACHINE",
        params_of(&input)?
            .with("machine", machine)
            .with("version", version),
    )
    .await
}

/// Check a definition without storing it.
#[utoipa::path(
    post, path = "/v1/machine-validations", tag = "machines", request_body = MachineSource,
    params(Scope),
    responses((
        status = 200,
        description = "`valid`, and `problems` with their positions.",
        body = Object,
    ))
)]
async fn validate(session: Session, JsonBody(input): JsonBody<MachineSource>) -> Reply {
    run(&session, "VALIDATE_MACHINE", params_of(&input)?).await
}

/// Count a machine's instances by state.
#[utoipa::path(
    get, path = "/v1/machines/{machine}/counts", tag = "machines",
    params(("machine" = String, Path, description = "The machine's name."), Scope),
    responses((status = 200, description = "`total` and `states`.", body = Object))
)]
async fn count(session: Session, Segments(machine): Segments<String>) -> Reply {
    run(
        &session,
        "COUNT_INSTANCES",
        Params::default().with("machine", machine),
    )
    .await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Drawing {
    /// The machine's version. Default: the highest.
    #[param(format = "uint32")]
    version: Option<u32>,
    /// `mermaid` (the default) or `dot`.
    format: Option<String>,
}

/// Draw a machine.
#[utoipa::path(
    get, path = "/v1/machines/{machine}/graph", tag = "machines",
    params(("machine" = String, Path, description = "The machine's name."), Drawing, Scope),
    responses((status = 200, description = "`graph`, the diagram's source.", body = Object))
)]
async fn draw(
    session: Session,
    Segments(machine): Segments<String>,
    QueryParams(input): QueryParams<Drawing>,
) -> Reply {
    run(
        &session,
        "GRAPH_MACHINE",
        params_of(&input)?.with("machine", machine),
    )
    .await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct InstancePage {
    /// Only instances of this machine.
    machine: Option<String>,
    /// Only instances in this state.
    state: Option<String>,
    /// Start after this ID.
    after: Option<String>,
    /// Number of instances to skip.
    #[param(format = "uint64")]
    offset: Option<u64>,
    /// Maximum number of items.
    #[param(format = "uint64")]
    limit: Option<u64>,
}

/// List instances in ID order.
#[utoipa::path(
    get, path = "/v1/instances", tag = "machines",
    params(InstancePage, Scope),
    responses((status = 200, description = "`instances`, `total` and `has_more`.", body = Object))
)]
async fn find(session: Session, QueryParams(input): QueryParams<InstancePage>) -> Reply {
    run(&session, "LIST_INSTANCES", params_of(&input)?).await
}

/// An instance to create.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewInstance {
    /// The machine's name.
    machine: String,
    /// The machine's version. Default: the highest.
    #[schema(format = "uint32")]
    version: Option<u32>,
    /// Default: a generated UUID.
    instance_id: Option<String>,
    /// The context. Default: an empty object.
    #[schema(value_type = Option<Value>)]
    initial_ctx: Option<Box<RawValue>>,
    /// A repeat of the request with this key returns the first result.
    idempotency_key: Option<String>,
}

/// Create an instance.
#[utoipa::path(
    post, path = "/v1/instances", tag = "machines", request_body = NewInstance,
    params(Scope),
    responses((
        status = 200,
        description = "`instance_id`, `state` and `wal_offset`.",
        body = Object,
    ))
)]
async fn create(session: Session, JsonBody(input): JsonBody<NewInstance>) -> Reply {
    run(&session, "CREATE_INSTANCE", params_of(&input)?).await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PointInTime {
    /// Read at this offset.
    #[param(format = "uint64")]
    at_offset: Option<u64>,
    /// Read at this Unix time in milliseconds.
    #[param(format = "uint64")]
    at_time: Option<u64>,
}

/// Get an instance, now or in the past.
#[utoipa::path(
    get, path = "/v1/instances/{id}", tag = "machines",
    params(("id" = String, Path, description = "The instance ID."), PointInTime, Scope),
    responses((
        status = 200,
        description = "`machine`, `version`, `state`, `ctx`, `last_wal_offset` and times.",
        body = Object,
    ))
)]
async fn read(
    session: Session,
    Segments(id): Segments<String>,
    QueryParams(input): QueryParams<PointInTime>,
) -> Reply {
    run(
        &session,
        "GET_INSTANCE",
        params_of(&input)?.with("instance_id", id),
    )
    .await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Deletion {
    /// Fail with 409 unless the instance is in this state.
    expected_state: Option<String>,
    /// Fail with 409 unless this is the offset of the instance's last change.
    #[param(format = "uint64")]
    expected_wal_offset: Option<u64>,
    /// A repeat of the request with this key returns the first result.
    idempotency_key: Option<String>,
}

/// Delete an instance.
#[utoipa::path(
    delete, path = "/v1/instances/{id}", tag = "machines",
    params(("id" = String, Path, description = "The instance ID."), Deletion, Scope),
    responses((
        status = 200,
        description = "`instance_id`, `deleted` and `wal_offset`.",
        body = Object,
    ))
)]
async fn remove(
    session: Session,
    Segments(id): Segments<String>,
    QueryParams(input): QueryParams<Deletion>,
) -> Reply {
    run(
        &session,
        "DELETE_INSTANCE",
        params_of(&input)?.with("instance_id", id),
    )
    .await
}

/// An event to apply.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct InstanceEvent {
    /// The event's name.
    event: String,
    /// Its top-level members are merged into the context.
    #[schema(value_type = Option<Value>)]
    payload: Option<Box<RawValue>>,
    /// A label that is stored in the history.
    event_id: Option<String>,
    /// Fail with 409 unless the instance is in this state.
    expected_state: Option<String>,
    /// Fail with 409 unless this is the offset of the instance's last change.
    #[schema(format = "uint64")]
    expected_wal_offset: Option<u64>,
    /// A repeat of the request with this key returns the first result.
    idempotency_key: Option<String>,
}

/// Apply an event to an instance.
#[utoipa::path(
    post, path = "/v1/instances/{id}/events", tag = "machines", request_body = InstanceEvent,
    params(("id" = String, Path, description = "The instance ID."), Scope),
    responses((
        status = 200,
        description = "`from_state`, `to_state`, `ctx` and `wal_offset`.",
        body = Object,
    ))
)]
async fn apply(
    session: Session,
    Segments(id): Segments<String>,
    JsonBody(input): JsonBody<InstanceEvent>,
) -> Reply {
    run(
        &session,
        "APPLY_EVENT",
        params_of(&input)?.with("instance_id", id),
    )
    .await
}

/// The target of a migration.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct InstanceMigration {
    /// The new version.
    #[schema(format = "uint32")]
    version: u32,
    /// The new state. Default: the current one.
    state: Option<String>,
    /// Its top-level members are merged into the context.
    #[schema(value_type = Option<Value>)]
    payload: Option<Box<RawValue>>,
    /// Fail with 409 unless the instance is in this state.
    expected_state: Option<String>,
    /// Fail with 409 unless this is the offset of the instance's last change.
    #[schema(format = "uint64")]
    expected_wal_offset: Option<u64>,
    /// A repeat of the request with this key returns the first result.
    idempotency_key: Option<String>,
}

/// Move an instance to another version of its machine.
#[utoipa::path(
    post,
    path = "/v1/instances/{id}/migrations",
    tag = "machines",
    request_body = InstanceMigration,
    params(("id" = String, Path, description = "The instance ID."), Scope),
    responses((
        status = 200,
        description = "`from_version`, `version`, `state` and `wal_offset`.",
        body = Object,
    ))
)]
async fn migrate(
    session: Session,
    Segments(id): Segments<String>,
    JsonBody(input): JsonBody<InstanceMigration>,
) -> Reply {
    run(
        &session,
        "MIGRATE_INSTANCE",
        params_of(&input)?.with("instance_id", id),
    )
    .await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RecordPage {
    /// The first offset. Default: the oldest retained.
    #[param(format = "uint64")]
    from_offset: Option<u64>,
    /// Maximum number of items.
    #[param(format = "uint64")]
    limit: Option<u64>,
}

/// List an instance's changes, oldest first.
#[utoipa::path(
    get, path = "/v1/instances/{id}/history", tag = "machines",
    params(("id" = String, Path, description = "The instance ID."), RecordPage, Scope),
    responses((
        status = 200,
        description = "`records`, `next_offset` and `has_more`.",
        body = Object,
    ))
)]
async fn history(
    session: Session,
    Segments(id): Segments<String>,
    QueryParams(input): QueryParams<RecordPage>,
) -> Reply {
    run(
        &session,
        "INSTANCE_HISTORY",
        params_of(&input)?.with("instance_id", id),
    )
    .await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LogPage {
    /// The first offset. Default: the oldest retained.
    #[param(format = "uint64")]
    from_offset: Option<u64>,
    /// In a namespace with several stores, the `next_offset` of the previous page.
    cursor: Option<String>,
    /// Maximum number of items.
    #[param(format = "uint64")]
    limit: Option<u64>,
}

/// List the changes to all machines and instances.
#[utoipa::path(
    get, path = "/v1/machine-log", tag = "machines",
    params(LogPage, Scope),
    responses((
        status = 200,
        description = "`records`, `next_offset` and `has_more`.",
        body = Object,
    ))
)]
async fn log(session: Session, QueryParams(input): QueryParams<LogPage>) -> Reply {
    run(&session, "WAL_READ", params_of(&input)?).await
}

#[derive(Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct EventPage {
    /// Only events of this instance.
    instance_id: Option<String>,
    /// Only events of this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    /// Only events with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<String>,
    /// The first offset, or 0 for the oldest retained. Default: the next one.
    #[param(format = "uint64")]
    from_offset: Option<u64>,
    /// In a namespace with several stores, the `next_offset` of the previous page.
    cursor: Option<String>,
    /// Maximum number of items.
    #[param(format = "uint64")]
    limit: Option<u64>,
    /// How long to wait for an event, up to 30,000 ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[param(format = "uint64")]
    wait_ms: Option<u64>,
}

/// Read events, optionally waiting for one.
#[utoipa::path(
    get, path = "/v1/machine-events", tag = "machines",
    params(EventPage, Scope),
    responses((status = 200, description = "`events` and `next_offset`.", body = Object))
)]
async fn poll(session: Session, QueryParams(mut input): QueryParams<EventPage>) -> Reply {
    // These are not operation parameters, but `skip_serializing` would also hide them from the
    // OpenAPI description.
    let machine = input.machine.take();
    let event = input.event.take();
    let wait_ms = input.wait_ms.take().unwrap_or(0).min(WAIT_MS_MAX);
    let params = params_of(&input)?
        .with("machines", machine.as_slice())
        .with("events", event.as_slice());
    if wait_ms == 0 {
        return run(&session, "READ_EVENTS", params).await;
    }
    let mut command = machines::command("READ_EVENTS", params, Dialect::Rest)?;
    command.extend(["BLOCK".to_owned(), wait_ms.to_string()]);
    let caller = session
        .caller
        .renewed(TIMEOUT + Duration::from_millis(wait_ms));
    respond(session.pool.ask_blocking(&caller, &command).await?)
}

/// An atomic batch.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MachineBatch {
    /// Up to 100 operations.
    ops: Vec<MachineOperation>,
}

/// Run state machine operations atomically.
#[utoipa::path(
    post, path = "/v1/machine-batches", tag = "machines", request_body = MachineBatch,
    params(Scope),
    responses((status = 200, description = "`results`, one for each operation.", body = Object))
)]
async fn batch(session: Session, JsonBody(input): JsonBody<MachineBatch>) -> Reply {
    respond(
        session
            .ask(&machines::atomic_batch(input.ops, Dialect::Rest)?)
            .await?,
    )
}

/// Get the size and settings of the state machine store.
#[utoipa::path(
    get, path = "/v1/machine-status", tag = "machines",
    params(Scope),
    responses((status = 200, description = "Counts, offsets, `bytes` and `config`.", body = Object))
)]
async fn status(session: Session) -> Reply {
    respond(session.ask(&["SM.STATUS"]).await?)
}
