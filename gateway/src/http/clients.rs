//! `/v1/clients`: list and close client connections.

use super::error::{ApiError, Reply};
use super::input::{Name, QueryParams, check_limit};
use super::nodes::{NodeScope, NodeSession};
use crate::answer::{self, Fields};
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Maximum and default value of `limit`.
const CLIENTS_MAX: usize = 10_000;
const CLIENTS_DEFAULT: usize = 1000;

/// A connection.
#[derive(Serialize, ToSchema)]
pub(super) struct Client {
    id: u64,
    /// Peer address. A gateway connection shows the address of its most recent caller.
    address: String,
    /// Name set with `CLIENT SETNAME`.
    name: String,
    user: String,
    namespace: u16,
    age_s: u64,
    /// Seconds since the last command.
    idle_s: u64,
    /// Memory used by the connection, in bytes.
    memory: u64,
    /// The last command.
    command: String,
    /// Client library name, if reported.
    library: String,
    /// Whether it belongs to a gateway, a SQL process or another node. Those serve many callers and
    /// cannot be closed.
    is_internal: bool,
}

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// Maximum number of results.
    #[serde(default = "clients_default")]
    #[param(minimum = 1, maximum = 10_000, default = 1000)]
    limit: usize,
}

fn clients_default() -> usize {
    CLIENTS_DEFAULT
}

/// List client connections, oldest first.
#[utoipa::path(
    get, path = "/v1/clients", tag = "operators", params(Wanted, NodeScope),
    responses((status = 200, description = "Up to `limit` connections.", body = Vec<Client>))
)]
pub(super) async fn list(
    NodeSession { session, .. }: NodeSession,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Reply<Vec<Client>> {
    check_limit(wanted.limit, CLIENTS_MAX)?;
    let lines = answer::text(session.ask(&["CLIENT", "LIST"]).await?)?;
    let clients = lines.lines().take(wanted.limit).map(|line| {
        let fields = Fields::of_line(line, ' ');
        Client {
            id: fields.number("id"),
            address: fields.text("addr"),
            name: fields.text("name"),
            user: fields.text("user"),
            namespace: fields.number("db"),
            age_s: fields.number("age"),
            idle_s: fields.number("idle"),
            memory: fields.number("tot-mem"),
            command: fields.text("cmd"),
            library: fields.text("lib-name"),
            // Only the internal socket has neither an address nor a path.
            is_internal: fields.text("laddr") == "?:0",
        }
    });
    Ok(Json(clients.collect()))
}

/// Close a connection.
#[utoipa::path(
    delete, path = "/v1/clients/{id}", tag = "operators", params(("id" = u64, Path), NodeScope),
    responses((status = 204, description = "The connection was closed."))
)]
pub(super) async fn remove(
    NodeSession { session, .. }: NodeSession,
    Name(id): Name,
) -> Result<StatusCode, ApiError> {
    let killed = session.ask(&[&b"CLIENT"[..], b"KILL", b"ID", &id]).await?;
    match answer::integer(killed)? {
        0 => Err(ApiError::not_found("client")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}
