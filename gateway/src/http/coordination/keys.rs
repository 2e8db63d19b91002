//! Versioned keys, bounded counters, compaction and the store's status.

use super::{
    Deletion, LeaseId, Revision, Selection, VersionedEntry, encode_cursor, page_size, resume,
    signed,
};
use crate::http::error::{ApiError, Reply};
use crate::http::input::{Body, JsonBody, Name, QueryParams, Scope};
use crate::store::pb::compare::TargetUnion;
use crate::store::pb::request_op::Request;
use crate::store::pb::response_op::Response;
use crate::store::{Command, KeyRange, Store, StoreStatus, pb};
use axum::Json;
use axum::http::StatusCode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct At {
    /// Read as of this revision. Default: the current one.
    revision: Option<u64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Maximum number of keys. A shorter page is not necessarily the last.
    #[param(minimum = 1, maximum = 10_000, default = 100)]
    limit: Option<u64>,
    /// Cursor returned with the previous page.
    cursor: Option<String>,
    /// Return empty values.
    keys_only: Option<bool>,
}

/// A page of versioned keys, in key order.
#[derive(Serialize, ToSchema)]
pub(super) struct EntryPage {
    /// The revision that all pages are read at.
    revision: i64,
    entries: Vec<VersionedEntry>,
    /// Cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// List versioned keys in order.
#[utoipa::path(
    get, path = "/v1/kv", tag = "coordination", params(Selection, At, Paging, Scope),
    responses((status = 200, description = "A page of keys.", body = EntryPage))
)]
pub(super) async fn list(
    store: Store,
    keys: Selection,
    QueryParams(at): QueryParams<At>,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<EntryPage> {
    let request = resume(
        keys.or_all()?,
        signed("revision", at.revision)?,
        paging.cursor,
    )?;
    let page = store
        .page(&pb::RangeRequest {
            limit: page_size(paging.limit)?,
            keys_only: paging.keys_only == Some(true),
            ..request
        })
        .await?;
    let cursor = page.next.map(|key| encode_cursor(page.revision, &key));
    Ok(Json(EntryPage {
        revision: page.revision,
        entries: page.entries.into_iter().map(Into::into).collect(),
        cursor,
    }))
}

/// Delete a range of versioned keys in one revision.
#[utoipa::path(
    delete, path = "/v1/kv", tag = "coordination", params(Selection, Scope),
    responses((status = 200, description = "The keys were deleted.", body = Deletion))
)]
pub(super) async fn remove_range(store: Store, keys: Selection) -> Reply<Deletion> {
    let KeyRange { key, end } = keys.required()?;
    let response = store
        .delete(pb::DeleteRangeRequest {
            key,
            range_end: end,
            prev_kv: false,
        })
        .await?;
    Ok(Json(Deletion {
        revision: pb::revision(response.header),
        deleted: response.deleted,
    }))
}

/// Get a versioned key.
#[utoipa::path(
    get,
    path = "/v1/kv/{*key}",
    tag = "coordination",
    params(("key" = String, Path, description = "The key."), At, Scope),
    responses((status = 200, description = "The value and its revisions.", body = VersionedEntry))
)]
pub(super) async fn read(
    store: Store,
    Name(key): Name,
    QueryParams(at): QueryParams<At>,
) -> Reply<VersionedEntry> {
    let entry: Option<pb::KeyValue> = store
        .call_idempotent(
            Command::new("KV.GET")
                .arg(key)
                .positive("REV", signed("revision", at.revision)?),
        )
        .await?;
    Ok(Json(
        entry.ok_or_else(|| ApiError::not_found("key"))?.into(),
    ))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Guard {
    /// Return 412 unless this is the key's `mod_revision`; 0 requires a missing key.
    if_revision: Option<u64>,
}

impl Guard {
    async fn run(
        &self,
        store: &Store,
        key: Bytes,
        request: Request,
    ) -> Result<pb::TxnResponse, ApiError> {
        let expected = signed("if_revision", self.if_revision)?;
        let condition = self
            .if_revision
            .map(|_| pb::Compare::equals(key, TargetUnion::ModRevision(expected)));
        let unmet = || {
            ApiError::new(
                StatusCode::PRECONDITION_FAILED,
                "unmet",
                "the key is at another revision; nothing was changed",
            )
        };
        Some(
            store
                .txn(pb::TxnRequest::guarded(condition, request))
                .await?,
        )
        .filter(|response| response.succeeded)
        .ok_or_else(unmet)
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Attachment {
    /// Delete the key when this lease ends.
    lease: Option<LeaseId>,
}

/// Set a versioned key to the request body.
#[utoipa::path(
    put,
    path = "/v1/kv/{*key}",
    tag = "coordination",
    params(("key" = String, Path, description = "The key."), Guard, Attachment, Scope),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "The value was stored.", body = Revision))
)]
pub(super) async fn write(
    store: Store,
    Name(key): Name,
    QueryParams(guard): QueryParams<Guard>,
    QueryParams(Attachment { lease }): QueryParams<Attachment>,
    Body(value): Body,
) -> Reply<Revision> {
    let put = pb::PutRequest {
        key: key.into(),
        value,
        lease: lease.map_or(0, |id| id.0),
        ..Default::default()
    };
    Ok(Json(Revision {
        revision: pb::revision(
            guard
                .run(&store, put.key.clone(), Request::RequestPut(put))
                .await?
                .header,
        ),
    }))
}

/// Delete a versioned key.
#[utoipa::path(
    delete,
    path = "/v1/kv/{*key}",
    tag = "coordination",
    params(("key" = String, Path, description = "The key."), Guard, Scope),
    responses((status = 200, description = "The key was deleted.", body = Revision))
)]
pub(super) async fn remove(
    store: Store,
    Name(key): Name,
    QueryParams(guard): QueryParams<Guard>,
) -> Reply<Revision> {
    let delete = pb::DeleteRangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let mut txn = guard
        .run(
            &store,
            delete.key.clone(),
            Request::RequestDeleteRange(delete),
        )
        .await?;
    match txn.responses.pop().and_then(|operation| operation.response) {
        Some(Response::ResponseDeleteRange(response)) if response.deleted > 0 => {
            Ok(Json(Revision {
                revision: pb::revision(txn.header),
            }))
        }
        _ => Err(ApiError::not_found("key")),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Increment {
    /// Amount to add; may be negative.
    #[param(default = 1)]
    by: Option<i64>,
    /// Return 409 if the result would be lower.
    min: Option<i64>,
    /// Return 409 if the result would be higher.
    max: Option<i64>,
    /// Time to live, if this request creates the counter.
    ttl_ms: Option<u64>,
}

/// A counter after an increment.
#[derive(Serialize, ToSchema)]
pub(super) struct VersionedCount {
    revision: i64,
    value: i64,
}

/// Increment a versioned key within bounds. A missing key starts at zero.
#[utoipa::path(
    post,
    path = "/v1/increments/{*key}",
    tag = "coordination",
    params(("key" = String, Path, description = "The key."), Increment, Scope),
    responses((status = 200, description = "The new value.", body = VersionedCount))
)]
pub(super) async fn add(
    store: Store,
    Name(key): Name,
    QueryParams(step): QueryParams<Increment>,
) -> Reply<VersionedCount> {
    let command = Command::new("KV.INCR")
        .arg(key)
        .option("BY", step.by)
        .option("MIN", step.min)
        .option("MAX", step.max);
    let (revision, value) = store
        .call(command.positive("TTL", signed("ttl_ms", step.ttl_ms)?))
        .await?;
    Ok(Json(VersionedCount { revision, value }))
}

/// Get the revision and size of the versioned store.
#[utoipa::path(
    get, path = "/v1/store", tag = "coordination", params(Scope),
    responses((status = 200, description = "The store's status.", body = StoreStatus))
)]
pub(super) async fn describe(store: Store) -> Reply<StoreStatus> {
    Ok(Json(store.status().await?))
}

/// A request to discard history.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Compaction {
    /// The oldest revision to keep.
    revision: i64,
}

/// Discard the history before a revision.
#[utoipa::path(
    post, path = "/v1/compactions", tag = "coordination", params(Scope), request_body = Compaction,
    responses((
        status = 200,
        description = "Older revisions can no longer be read.",
        body = Revision,
    ))
)]
pub(super) async fn compact(
    store: Store,
    JsonBody(Compaction { revision }): JsonBody<Compaction>,
) -> Reply<Revision> {
    Ok(Json(Revision {
        revision: pb::revision(
            store
                .compact(pb::CompactionRequest {
                    revision,
                    physical: false,
                })
                .await?
                .header,
        ),
    }))
}
