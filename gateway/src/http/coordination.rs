//! REST routes of the versioned store, and the types that they share.

mod keys;
mod leases;
mod locks;
mod transactions;
mod watch;

use super::datum::Datum;
use super::error::ApiError;
use super::input::{check_limit, query_bytes};
use crate::caller::Caller;
use crate::pool::Pool;
use crate::store::{KeyRange, Store, Stores, pb};
use axum::extract::{DefaultBodyLimit, FromRequestParts};
use axum::http::request::Parts;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::{UtoipaMethodRouter, UtoipaMethodRouterExt};
use utoipa_axum::routes;

/// Size limit for the body of a write.
const WRITE_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(super) fn routes() -> Vec<UtoipaMethodRouter<Pool>> {
    vec![
        routes!(keys::list, keys::remove_range),
        routes!(keys::read, keys::write, keys::remove)
            .layer(DefaultBodyLimit::max(WRITE_BYTES_MAX)),
        routes!(keys::add),
        routes!(keys::describe),
        routes!(keys::compact),
        routes!(transactions::run).layer(DefaultBodyLimit::max(WRITE_BYTES_MAX)),
        routes!(watch::list),
        routes!(watch::read),
        routes!(watch::stream),
        routes!(leases::list, leases::grant),
        routes!(leases::read, leases::renew, leases::revoke),
        routes!(locks::list),
        routes!(locks::holder, locks::acquire, locks::release),
        routes!(
            locks::leader,
            locks::campaign,
            locks::proclaim,
            locks::resign
        ),
    ]
}

impl<S: Send + Sync> FromRequestParts<S> for Store {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Store, ApiError> {
        let caller = Caller::from_request_parts(parts, state).await?;
        Ok(parts
            .extensions
            .get::<Arc<Stores>>()
            .ok_or_else(ApiError::internal)?
            .open(caller))
    }
}

/// The query parameters that select keys.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// One key, or the first key of a range.
    #[param(value_type = Option<String>)]
    key: Option<Vec<u8>>,
    /// With `key`: the exclusive end of the range.
    #[param(value_type = Option<String>)]
    end: Option<Vec<u8>>,
    /// Instead of `key`: all keys with this prefix.
    #[param(value_type = Option<String>)]
    prefix: Option<Vec<u8>>,
}

impl<S: Send + Sync> FromRequestParts<S> for Selection {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Selection, ApiError> {
        let [key, end, prefix] = ["key", "end", "prefix"]
            .map(|name| query_bytes(parts.uri.query().unwrap_or_default(), name));
        Ok(Selection { key, end, prefix })
    }
}

impl Selection {
    fn required(self) -> Result<KeyRange, ApiError> {
        match (self.key, self.end, self.prefix) {
            (Some(key), None, None) => Ok(KeyRange::single(key)),
            (Some(key), Some(end), None) => Ok(KeyRange::new(key.into(), end.into())),
            (None, None, Some(prefix)) => Ok(KeyRange::prefix(prefix)),
            _ => Err(ApiError::malformed(
                "expected either `prefix`, or `key` with an optional `end`",
            )),
        }
    }

    fn or_all(self) -> Result<KeyRange, ApiError> {
        if matches!(
            self,
            Selection {
                key: None,
                end: None,
                prefix: None
            }
        ) {
            Ok(KeyRange::prefix(""))
        } else {
            self.required()
        }
    }
}

/// A lease ID: a 64-bit integer in a string, because JavaScript would round a number.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String)]
struct LeaseId(i64);

impl TryFrom<String> for LeaseId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<LeaseId, Self::Error> {
        text.parse()
            .map(LeaseId)
            .map_err(|_| "expected a lease ID in decimal")
    }
}

impl From<LeaseId> for String {
    fn from(id: LeaseId) -> String {
        id.0.to_string()
    }
}

/// One version of a key.
#[derive(Serialize, ToSchema)]
struct VersionedEntry {
    key: Datum,
    value: Datum,
    /// Revision that created the key.
    create_revision: i64,
    /// Revision of this version.
    mod_revision: i64,
    /// Number of writes since the key was created.
    version: i64,
    /// The lease that the key is attached to.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseId>,
}

impl From<pb::KeyValue> for VersionedEntry {
    fn from(
        pb::KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        }: pb::KeyValue,
    ) -> VersionedEntry {
        VersionedEntry {
            key: key.into(),
            value: value.into(),
            create_revision,
            mod_revision,
            version,
            lease: (lease != 0).then_some(LeaseId(lease)),
        }
    }
}

impl From<Bytes> for Datum {
    fn from(bytes: Bytes) -> Datum {
        Vec::from(bytes).into()
    }
}

/// The result of a write.
#[derive(Serialize, ToSchema)]
struct Revision {
    /// The store's revision after the request.
    revision: i64,
}

/// The result of a deletion.
#[derive(Serialize, ToSchema)]
struct Deletion {
    /// The store's revision after the request.
    revision: i64,
    /// Number of keys deleted.
    deleted: i64,
}

/// Converts an optional unsigned parameter; absent is zero.
fn signed(name: &str, number: Option<u64>) -> Result<i64, ApiError> {
    number
        .unwrap_or(0)
        .try_into()
        .map_err(|_| ApiError::malformed(format!("{name}: expected at most {}", i64::MAX)))
}

fn page_size(limit: Option<u64>) -> Result<i64, ApiError> {
    check_limit(limit.unwrap_or(100) as usize, 10_000).map(|limit| limit as i64)
}

/// A cursor holds the revision of a listing and its next key, so that all pages are from one
/// snapshot.
fn encode_cursor(revision: i64, key: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode([&revision.to_be_bytes(), key].concat())
}

/// The request for the page of `range` that starts at `cursor`.
fn resume(
    range: KeyRange,
    revision: i64,
    cursor: Option<String>,
) -> Result<pb::RangeRequest, ApiError> {
    let mut request = pb::RangeRequest {
        key: range.key.clone(),
        range_end: range.end.clone(),
        revision,
        ..Default::default()
    };
    if let Some(cursor) = cursor {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
        let position = bytes
            .split_first_chunk()
            .filter(|(_, key)| range.contains(key));
        let (revision, key) = position.ok_or_else(ApiError::bad_cursor)?;
        request.revision = i64::from_be_bytes(*revision);
        request.key = Bytes::copy_from_slice(key);
    }
    Ok(request)
}
