//! `/v1/leases`: keys that live only while their owner renews them.

use super::{Deletion, LeaseId, page_size};
use crate::http::datum::Datum;
use crate::http::error::{ApiError, Reply};
use crate::http::input::{JsonBody, Name, QueryParams, Scope};
use crate::store::{Command, Store};
use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A lease.
#[derive(Serialize, ToSchema)]
pub(super) struct Lease {
    id: LeaseId,
    /// The time to live that a renewal restores.
    ttl_ms: i64,
    /// Time until expiry.
    remaining_ms: i64,
    /// The attached keys, when a single lease is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<Datum>>,
}

/// A request for a lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaseGrant {
    /// Time to live.
    #[schema(minimum = 1)]
    ttl_ms: i64,
    /// By default the server picks the ID.
    id: Option<LeaseId>,
}

/// Grant a lease.
#[utoipa::path(
    post, path = "/v1/leases", tag = "coordination", params(Scope), request_body = LeaseGrant,
    responses((status = 201, description = "The new lease.", body = Lease))
)]
pub(super) async fn grant(
    store: Store,
    JsonBody(grant): JsonBody<LeaseGrant>,
) -> Result<(StatusCode, Json<Lease>), ApiError> {
    let command = Command::new("LEASE.GRANT")
        .number(grant.ttl_ms)
        .option("ID", grant.id.map(|id| id.0));
    let (_, id, ttl_ms): (i64, _, _) = store.call(command).await?;
    Ok((
        StatusCode::CREATED,
        Json(Lease {
            id: LeaseId(id),
            ttl_ms,
            remaining_ms: ttl_ms,
            keys: None,
        }),
    ))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Maximum number of leases.
    #[param(minimum = 1, maximum = 10_000, default = 100)]
    limit: Option<u64>,
    /// Cursor returned with the previous page.
    cursor: Option<LeaseId>,
}

/// A page of leases.
#[derive(Serialize, ToSchema)]
pub(super) struct LeasePage {
    leases: Vec<Lease>,
    /// Cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<LeaseId>,
}

/// List leases.
#[utoipa::path(
    get, path = "/v1/leases", tag = "coordination", params(Paging, Scope),
    responses((status = 200, description = "A page of leases.", body = LeasePage))
)]
pub(super) async fn list(
    store: Store,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<LeasePage> {
    let limit = page_size(paging.limit)? as usize;
    let command = Command::new("LEASE.LIST").option("AFTER", paging.cursor.map(|id| id.0));
    let (_, more, mut ids): (i64, bool, Vec<i64>) = store.call_idempotent(command).await?;
    let more = more || ids.len() > limit;
    ids.truncate(limit);
    let times: Vec<(i64, _, _)> = store
        .pipeline(
            ids.iter()
                .map(|id| Command::new("LEASE.TTL").number(*id))
                .collect(),
        )
        .await?;
    let leases = ids
        .iter()
        .zip(times)
        .map(|(id, (_, remaining_ms, ttl_ms))| Lease {
            id: LeaseId(*id),
            ttl_ms,
            remaining_ms,
            keys: None,
        });
    let cursor = ids.last().filter(|_| more).map(|id| LeaseId(*id));
    Ok(Json(LeasePage {
        leases: leases.filter(|lease| lease.remaining_ms >= 0).collect(),
        cursor,
    }))
}

/// Get a lease and its keys.
#[utoipa::path(
    get,
    path = "/v1/leases/{id}",
    tag = "coordination",
    params(("id" = String, Path, description = "The lease ID."), Scope),
    responses((status = 200, description = "The lease.", body = Lease))
)]
pub(super) async fn read(store: Store, name: Name) -> Reply<Lease> {
    let id = parse_id(name)?;
    match store
        .call_idempotent::<(i64, _, _, Vec<Bytes>)>(
            Command::new("LEASE.TTL").number(id.0).arg("KEYS"),
        )
        .await?
    {
        (_, remaining_ms @ 0.., ttl_ms, keys) => Ok(Json(Lease {
            id,
            ttl_ms,
            remaining_ms,
            keys: Some(keys.into_iter().map(Into::into).collect()),
        })),
        _ => Err(ApiError::new(
            StatusCode::NOT_FOUND,
            "nolease",
            "no such lease",
        )),
    }
}

/// Renew a lease.
#[utoipa::path(
    put,
    path = "/v1/leases/{id}",
    tag = "coordination",
    params(("id" = String, Path, description = "The lease ID."), Scope),
    responses((status = 200, description = "The renewed lease.", body = Lease))
)]
pub(super) async fn renew(store: Store, name: Name) -> Reply<Lease> {
    let id = parse_id(name)?;
    let (_, ttl_ms): (i64, _) = store
        .call_idempotent(Command::new("LEASE.RENEW").number(id.0))
        .await?;
    Ok(Json(Lease {
        id,
        ttl_ms,
        remaining_ms: ttl_ms,
        keys: None,
    }))
}

/// Revoke a lease, which deletes its keys and releases its locks.
#[utoipa::path(
    delete,
    path = "/v1/leases/{id}",
    tag = "coordination",
    params(("id" = String, Path, description = "The lease ID."), Scope),
    responses((status = 200, description = "The lease was revoked.", body = Deletion))
)]
pub(super) async fn revoke(store: Store, name: Name) -> Reply<Deletion> {
    let (revision, deleted) = store
        .call(Command::new("LEASE.REVOKE").number(parse_id(name)?.0))
        .await?;
    Ok(Json(Deletion { revision, deleted }))
}

fn parse_id(Name(id): Name) -> Result<LeaseId, ApiError> {
    String::from_utf8_lossy(&id)
        .into_owned()
        .try_into()
        .map_err(ApiError::malformed)
}
