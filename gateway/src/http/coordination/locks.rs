//! `/v1/locks` and `/v1/elections`. An election is a lock whose owner publishes a value.

use super::{LeaseId, Revision, Selection, encode_cursor, resume};
use crate::http::datum::Datum;
use crate::http::error::{ApiError, Reply};
use crate::http::input::{JsonBody, Name, QueryParams, Scope};
use crate::store::{Command, Store, pb};
use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};

/// Leaves time to reply within the request timeout.
const WAIT_MS_MAX: u64 = 50_000;

/// A lease's place in the queue of a lock or election.
#[derive(Serialize, ToSchema)]
pub(super) struct Claim {
    /// The versioned key that represents the claim.
    key: Datum,
    lease: LeaseId,
    /// Fencing token. Each owner has a higher one than the last.
    token: i64,
    /// The candidate's value; empty for a lock.
    value: Datum,
}

impl From<pb::KeyValue> for Claim {
    fn from(entry: pb::KeyValue) -> Claim {
        Claim {
            key: entry.key.into(),
            lease: LeaseId(entry.lease),
            token: entry.create_revision,
            value: entry.value.into(),
        }
    }
}

/// A lock or election.
#[derive(Serialize, ToSchema)]
struct LockQueue {
    name: Datum,
    /// The owner, then the waiters in order.
    claims: Vec<Claim>,
}

/// A page of locks and elections.
#[derive(Serialize, ToSchema)]
pub(super) struct LockPage {
    locks: Vec<LockQueue>,
    /// Cursor for the next page; absent on the last page. An empty page is not necessarily the
    /// last.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Cursor returned with the previous page.
    cursor: Option<String>,
}

/// List the locks and elections in a key range, with their queues.
#[utoipa::path(
    get, path = "/v1/locks", tag = "coordination", params(Selection, Paging, Scope),
    responses((status = 200, description = "A page of locks.", body = LockPage))
)]
pub(super) async fn list(
    store: Store,
    keys: Selection,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<LockPage> {
    let mut page = store
        .page(&resume(keys.or_all()?, 0, paging.cursor)?)
        .await?;
    // Leave a queue that may continue to the next page.
    if let Some(name) = page
        .entries
        .last()
        .filter(|_| page.next.is_some())
        .and_then(lock_name)
        && let Some(first @ 1..) = page
            .entries
            .iter()
            .position(|entry| lock_name(entry).as_ref() == Some(&name))
    {
        page.next = page.entries.drain(first..).next().map(|entry| entry.key);
    }
    page.entries.sort_by_key(|entry| entry.create_revision);
    let mut queues = BTreeMap::<Bytes, Vec<Claim>>::new();
    for (name, entry) in page
        .entries
        .into_iter()
        .filter_map(|entry| Some((lock_name(&entry)?, entry)))
    {
        queues.entry(name).or_default().push(entry.into());
    }
    let locks = queues
        .into_iter()
        .map(|(name, claims)| LockQueue {
            name: name.into(),
            claims,
        })
        .collect();
    Ok(Json(LockPage {
        locks,
        cursor: page.next.map(|key| encode_cursor(page.revision, &key)),
    }))
}

/// A claim's key is the lock's name, a slash, and the key's own lease ID in hexadecimal.
fn lock_name(entry: &pb::KeyValue) -> Option<Bytes> {
    let suffix = (entry.lease != 0).then(|| {
        format!(
            "/{}{:x}",
            if entry.lease < 0 { "-" } else { "" },
            entry.lease.unsigned_abs()
        )
    })?;
    Some(
        entry
            .key
            .slice_ref(entry.key.strip_suffix(suffix.as_bytes())?),
    )
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Owner {
    /// The lease that the claim belongs to.
    lease: LeaseId,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Attempt {
    /// The lease that the claim belongs to.
    lease: LeaseId,
    /// How long to wait in the queue before returning 409.
    #[serde(default)]
    #[param(maximum = 50_000, default = 0)]
    wait_ms: u64,
}

impl Attempt {
    async fn run(self, store: Store, name: Vec<u8>, value: Option<Bytes>) -> Reply<Claim> {
        if self.wait_ms > WAIT_MS_MAX {
            return Err(ApiError::malformed(format!(
                "wait_ms: expected at most {WAIT_MS_MAX}"
            )));
        }
        let owned = store
            .acquire(
                name.into(),
                self.lease.0,
                value.clone(),
                Duration::from_millis(self.wait_ms),
            )
            .await?;
        let owned = owned.ok_or_else(|| {
            ApiError::new(StatusCode::CONFLICT, "held", "another lease is the owner")
        })?;
        Ok(Json(Claim {
            key: owned.key.into(),
            lease: self.lease,
            token: owned.token,
            value: value.unwrap_or_default().into(),
        }))
    }
}

/// Get the holder of a lock.
#[utoipa::path(
    get,
    path = "/v1/locks/{*name}",
    tag = "coordination",
    params(("name" = String, Path, description = "The lock."), Scope),
    responses((status = 200, description = "The holder.", body = Claim))
)]
pub(super) async fn holder(store: Store, Name(name): Name) -> Reply<Claim> {
    Ok(Json(
        store
            .leader(name.into())
            .await?
            .1
            .ok_or_else(|| ApiError::not_found("lock"))?
            .into(),
    ))
}

/// Acquire a lock. Safe to repeat with the same lease.
#[utoipa::path(
    post,
    path = "/v1/locks/{*name}",
    tag = "coordination",
    params(("name" = String, Path, description = "The lock."), Attempt, Scope),
    responses((status = 200, description = "The lease holds the lock.", body = Claim))
)]
pub(super) async fn acquire(
    store: Store,
    Name(name): Name,
    QueryParams(attempt): QueryParams<Attempt>,
) -> Reply<Claim> {
    attempt.run(store, name, None).await
}

/// Release a lock.
#[utoipa::path(
    delete,
    path = "/v1/locks/{*name}",
    tag = "coordination",
    params(("name" = String, Path, description = "The lock."), Owner, Scope),
    responses((status = 200, description = "The lock was released.", body = Revision))
)]
pub(super) async fn release(
    store: Store,
    Name(name): Name,
    QueryParams(owner): QueryParams<Owner>,
) -> Reply<Revision> {
    withdraw(
        store,
        Command::new("LOCK.RELEASE").arg(name).number(owner.lease.0),
    )
    .await
}

/// Get the leader of an election.
#[utoipa::path(
    get,
    path = "/v1/elections/{*name}",
    tag = "coordination",
    params(("name" = String, Path, description = "The election."), Scope),
    responses((status = 200, description = "The leader.", body = Claim))
)]
pub(super) async fn leader(store: Store, Name(name): Name) -> Reply<Claim> {
    Ok(Json(
        store
            .leader(name.into())
            .await?
            .1
            .ok_or_else(|| ApiError::not_found("election"))?
            .into(),
    ))
}

/// What a leader publishes, such as its address.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Proclamation {
    value: Datum,
}

/// Campaign in an election.
#[utoipa::path(
    post, path = "/v1/elections/{*name}", tag = "coordination", request_body = Proclamation,
    params(("name" = String, Path, description = "The election."), Attempt, Scope),
    responses((status = 200, description = "The lease is the leader.", body = Claim))
)]
pub(super) async fn campaign(
    store: Store,
    Name(name): Name,
    attempt: Result<QueryParams<Attempt>, ApiError>,
    JsonBody(body): JsonBody<Proclamation>,
) -> Reply<Claim> {
    attempt?
        .0
        .run(store, name, Some(body.value.into_bytes()?.into()))
        .await
}

/// Change the leader's value.
#[utoipa::path(
    put, path = "/v1/elections/{*name}", tag = "coordination", request_body = Proclamation,
    params(("name" = String, Path, description = "The election."), Owner, Scope),
    responses((status = 200, description = "The value was changed.", body = Revision))
)]
pub(super) async fn proclaim(
    store: Store,
    Name(name): Name,
    owner: Result<QueryParams<Owner>, ApiError>,
    JsonBody(body): JsonBody<Proclamation>,
) -> Reply<Revision> {
    let command = Command::new("ELECTION.PROCLAIM")
        .arg(name)
        .number(owner?.0.lease.0)
        .arg(body.value.into_bytes()?);
    Ok(Json(Revision {
        revision: store.call(command).await?,
    }))
}

/// Resign from an election.
#[utoipa::path(
    delete, path = "/v1/elections/{*name}", tag = "coordination",
    params(("name" = String, Path, description = "The election."), Owner, Scope),
    responses((status = 200, description = "The lease left the election.", body = Revision))
)]
pub(super) async fn resign(
    store: Store,
    Name(name): Name,
    QueryParams(owner): QueryParams<Owner>,
) -> Reply<Revision> {
    withdraw(
        store,
        Command::new("ELECTION.RESIGN")
            .arg(name)
            .number(owner.lease.0),
    )
    .await
}

async fn withdraw(store: Store, command: Command) -> Reply<Revision> {
    match store.call(command).await? {
        (revision, true) => Ok(Json(Revision { revision })),
        (_, false) => Err(ApiError::not_found("claim")),
    }
}
