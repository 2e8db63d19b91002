//! `/v1/clients`: who is connected, and the way to end that.

use super::error::ApiError;
use super::input::{Asked, Name};
use crate::answer::{self, Fields};
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Clients in one answer, and how many if nobody says.
const CLIENTS_MAX: usize = 10_000;
const CLIENTS_DEFAULT: usize = 1000;

/// A connection.
#[derive(Serialize, ToSchema)]
pub(super) struct Client {
    id: u64,
    /// Where it comes from. Those of the gateway show whom they last asked for.
    address: String,
    /// What it calls itself.
    name: String,
    user: String,
    namespace: u16,
    age_s: u64,
    /// Seconds since it last asked something.
    idle_s: u64,
    /// Bytes that it takes.
    memory: u64,
    /// What it last asked.
    command: String,
    /// Its library, if that says so.
    library: String,
}

/// How many.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// At most.
    #[serde(default = "clients_default")]
    #[param(minimum = 1, maximum = 10_000, default = 1000)]
    limit: usize,
}

fn clients_default() -> usize {
    CLIENTS_DEFAULT
}

/// Who is connected, those first who came first.
#[utoipa::path(
    get, path = "/v1/clients", tag = "operators", params(Wanted),
    responses((status = 200, description = "All, or as many as were wanted.", body = Vec<Client>))
)]
pub(super) async fn list(State(shards): State<Pool>, caller: Caller, Asked(wanted): Asked<Wanted>) -> Result<Json<Vec<Client>>, ApiError> {
    if !(1..=CLIENTS_MAX).contains(&wanted.limit) {
        return Err(ApiError::malformed(format!("limit: write a number from 1 to {CLIENTS_MAX}")));
    }
    let lines = answer::text(shards.ask(&caller, &["CLIENT", "LIST"]).await?)?;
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
        }
    });
    Ok(Json(clients.collect()))
}

/// Closes a connection.
#[utoipa::path(
    delete, path = "/v1/clients/{id}", tag = "operators", params(("id" = u64, Path)),
    responses((status = 204, description = "It is closed."))
)]
pub(super) async fn remove(State(shards): State<Pool>, caller: Caller, Name(id): Name) -> Result<StatusCode, ApiError> {
    let killed = shards.ask(&caller, &[&b"CLIENT"[..], b"KILL", b"ID", &id]).await?;
    match answer::integer(killed)? {
        0 => Err(ApiError::not_found("client")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}
