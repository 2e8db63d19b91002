//! `/v1/keys`: raw values with conditional requests, and listing by prefix or pattern.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{Body, Name, QueryParams, Scope, Session, check_limit, query_bytes};
use super::values::DOCUMENT_TYPE;
use crate::answer;
use crate::pool::PoolError;
use crate::scan::{self, KeyScan, pattern_of, start_of};
use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use wire::{Code, Value};

/// Maximum and default value of `limit`.
const KEYS_MAX: usize = 10_000;
const KEYS_DEFAULT: usize = 100;

/// Get a value.
#[utoipa::path(
    get, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, percent-encoded."),
        (
            "If-None-Match" = Option<String>,
            Header,
            description = "Return 304 if the value has this ETag."
        ),
        Scope,
    ),
    responses(
        (
            status = 200,
            description = "A string, or a JSON document as `application/json`.",
            body = String,
            content_type = "application/octet-stream",
            headers(("ETag" = String, description = "Digest of the value."))
        ),
        (status = 304, description = "The value has not changed."),
    )
)]
pub(super) async fn read(
    session: Session,
    Name(key): Name,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (reply, content_type) = match session.ask(&[&b"GET"[..], &key]).await {
        Err(PoolError::Refused(why))
            if Code::of(&why) == Code::WrongType && is_document(&session, &key).await =>
        {
            (
                session.ask(&[&b"JSON.GET"[..], &key]).await?,
                "application/json",
            )
        }
        reply => (reply?, "application/octet-stream"),
    };
    let value = answer::bytes(reply)?.ok_or_else(|| ApiError::not_found("key"))?;
    let tag = tag_of(&value);
    let known = headers
        .get(IF_NONE_MATCH)
        .and_then(|tags| tags.to_str().ok())
        .unwrap_or_default();
    if known.split(',').any(|known| {
        matches!(
            known.trim().trim_start_matches("W/"),
            known if known == "*" || known == tag
        )
    }) {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, tag)]).into_response());
    }
    Ok((
        [(CONTENT_TYPE, content_type.to_owned()), (ETAG, tag)],
        value,
    )
        .into_response())
}

async fn is_document(session: &Session, key: &[u8]) -> bool {
    session
        .ask(&[&b"TYPE"[..], key])
        .await
        .and_then(answer::text)
        .is_ok_and(|kind| kind == DOCUMENT_TYPE)
}

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Terms {
    /// Time to live in seconds. By default the key does not expire.
    #[param(minimum = 1, maximum = 1_000_000_000)]
    ttl: Option<u64>,
}

/// Maximum time to live.
const TTL_SECONDS_MAX: u64 = 1_000_000_000;

/// Validates a TTL and formats it as a command argument.
pub(super) fn seconds(ttl: Option<u64>) -> Result<Option<String>, ApiError> {
    match ttl {
        Some(seconds) if !(1..=TTL_SECONDS_MAX).contains(&seconds) => Err(ApiError::malformed(
            format!("ttl: expected 1 to {TTL_SECONDS_MAX} seconds"),
        )),
        ttl => Ok(ttl.map(|seconds| seconds.to_string())),
    }
}

/// Set a key to the request body.
#[utoipa::path(
    put, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key."),
        (
            "If-Match" = Option<String>,
            Header,
            description = "Write only if the value has this ETag; `*` if the key exists."
        ),
        (
            "If-None-Match" = Option<String>,
            Header,
            description = "Write only if the ETag differs; `*` if the key is missing."
        ),
        Terms, Scope,
    ),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((
        status = 204,
        description = "The value was stored.",
        headers(("ETag" = String, description = "Digest of the new value.")),
    ))
)]
pub(super) async fn write(
    session: Session,
    Name(key): Name,
    QueryParams(terms): QueryParams<Terms>,
    headers: HeaderMap,
    Body(value): Body,
) -> Result<impl IntoResponse, ApiError> {
    let ttl = seconds(terms.ttl)?;
    let condition = condition_of(&headers)?;
    let mut args: Vec<&[u8]> = vec![b"SET", &key, &value];
    match &condition {
        Some(Condition::Absent) => args.push(b"NX"),
        Some(Condition::Present) => args.push(b"XX"),
        Some(Condition::Is(digest)) => args.extend([&b"IFDEQ"[..], digest.as_bytes()]),
        Some(Condition::IsNot(digest)) => args.extend([&b"IFDNE"[..], digest.as_bytes()]),
        None => {}
    }
    if let Some(ttl) = &ttl {
        args.extend([&b"EX"[..], ttl.as_bytes()]);
    }
    match session.ask(&args).await? {
        Value::Status(_) => Ok((StatusCode::NO_CONTENT, [(ETAG, tag_of(&value))])),
        _ => Err(unmet()),
    }
}

/// Delete a key.
#[utoipa::path(
    delete, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key."),
        (
            "If-Match" = Option<String>,
            Header,
            description = "Delete only if the value has this ETag."
        ),
        Scope,
    ),
    responses((status = 204, description = "The key was deleted."))
)]
pub(super) async fn remove(
    session: Session,
    Name(key): Name,
    headers: HeaderMap,
) -> Result<StatusCode, ApiError> {
    let digest = match condition_of(&headers)? {
        Some(Condition::Is(digest)) => Some(digest),
        None | Some(Condition::Present) => None,
        Some(_) => {
            return Err(ApiError::malformed(
                "If-None-Match is not supported with DELETE",
            ));
        }
    };
    let removed = match &digest {
        Some(digest) => {
            session
                .ask(&[&b"DELEX"[..], &key, b"IFDEQ", digest.as_bytes()])
                .await?
        }
        None => session.ask(&[&b"DEL"[..], &key]).await?,
    };
    match answer::integer(removed)? {
        0 if digest.is_some() => Err(unmet()),
        0 => Err(ApiError::not_found("key")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// Maximum number of keys. A shorter page is not necessarily the last.
    #[serde(default = "keys_default")]
    #[param(minimum = 1, maximum = 10_000, default = 100)]
    limit: usize,
    /// Cursor returned with the previous page.
    #[serde(default)]
    cursor: String,
}

fn keys_default() -> usize {
    KEYS_DEFAULT
}

/// Which keys to list.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct KeyFilter {
    /// Key prefix. By default all keys are listed.
    #[param(value_type = Option<String>)]
    prefix: Vec<u8>,
    /// A glob pattern, as in `SCAN`, for the part of a key that follows `prefix`.
    #[param(value_type = Option<String>)]
    pattern: Option<Vec<u8>>,
    /// List only keys of this type: `string`, `hash`, `list`, `set`, `zset`, `stream`, or `json`,
    /// which is also called `ReJSON-RL`.
    #[param(value_type = Option<String>)]
    r#type: Option<&'static str>,
}

/// Converts the `type` parameter to the name that `SCAN` takes. `SCAN` answers an unknown name
/// with an empty list, which would look like an empty database.
fn type_named(name: &[u8]) -> Result<&'static str, ApiError> {
    const REDIS_TYPES: [&str; 6] = ["string", "hash", "list", "set", "zset", "stream"];
    const FILTER_TYPE: &str = "MBbloom--";
    let is_named = |known: &str| known.as_bytes().eq_ignore_ascii_case(name);
    if is_named("json") || is_named(DOCUMENT_TYPE) {
        return Ok(DOCUMENT_TYPE);
    }
    if is_named("bloom") || is_named(FILTER_TYPE) {
        return Ok(FILTER_TYPE);
    }
    let known = REDIS_TYPES.into_iter().find(|known| is_named(known));
    known.ok_or_else(|| {
        ApiError::malformed(format!(
            "type: expected {}, bloom or json",
            REDIS_TYPES.join(", ")
        ))
    })
}

impl<S: Send + Sync> FromRequestParts<S> for KeyFilter {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<KeyFilter, ApiError> {
        let [prefix, pattern, kind] = ["prefix", "pattern", "type"]
            .map(|name| query_bytes(parts.uri.query().unwrap_or_default(), name));
        Ok(KeyFilter {
            prefix: prefix.unwrap_or_default(),
            pattern,
            r#type: kind.as_deref().map(type_named).transpose()?,
        })
    }
}

impl KeyFilter {
    pub(super) async fn scan(
        &self,
        session: &Session,
        cursor: &str,
        keys_max: usize,
    ) -> Result<scan::Page, ApiError> {
        let start = start_of(cursor).ok_or_else(ApiError::bad_cursor)?;
        let mut pattern = pattern_of(&self.prefix);
        if let Some(rest) = &self.pattern {
            // It replaces the final `*`.
            pattern.pop();
            pattern.extend(rest);
        }
        Ok(session
            .pool
            .scan_page(
                &session.caller,
                &KeyScan {
                    pattern: &pattern,
                    kind: self.r#type,
                    keys_max,
                },
                start,
            )
            .await?)
    }
}

/// A page of key names.
#[derive(Serialize, ToSchema)]
pub(super) struct Page {
    /// Unordered. A key that exists for the whole scan appears on some page.
    keys: Vec<Datum>,
    /// Cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// List keys by prefix or pattern, with pagination.
#[utoipa::path(
    get, path = "/v1/keys", tag = "keys",
    params(KeyFilter, Wanted, Scope),
    responses((status = 200, description = "A page of keys.", body = Page))
)]
pub(super) async fn list(
    session: Session,
    QueryParams(wanted): QueryParams<Wanted>,
    filter: KeyFilter,
) -> Reply<Page> {
    check_limit(wanted.limit, KEYS_MAX)?;
    let page = filter.scan(&session, &wanted.cursor, wanted.limit).await?;
    Ok(Json(Page {
        keys: page.keys.into_iter().map(Datum::from).collect(),
        cursor: page.next,
    }))
}

/// Precondition from the `If-Match` or `If-None-Match` header.
enum Condition {
    Absent,
    Present,
    /// The value has this digest.
    Is(String),
    /// The value has a different digest, or the key is missing.
    IsNot(String),
}

fn condition_of(headers: &HeaderMap) -> Result<Option<Condition>, ApiError> {
    let tag = |name: HeaderName| {
        headers
            .get(name)
            .map(|tag| tag.to_str().unwrap_or_default().trim())
    };
    let digest = |tag: &str| {
        let digest = tag.strip_circumfix('"', '"');
        let digest = digest.filter(|digest| {
            digest.len() == 16 && digest.bytes().all(|digit| digit.is_ascii_hexdigit())
        });
        digest
            .map(str::to_owned)
            .ok_or_else(|| ApiError::malformed("expected one quoted ETag or *"))
    };
    match (tag(IF_MATCH), tag(IF_NONE_MATCH)) {
        (None, None) => Ok(None),
        (Some("*"), None) => Ok(Some(Condition::Present)),
        (None, Some("*")) => Ok(Some(Condition::Absent)),
        (Some(tag), None) => digest(tag).map(|digest| Some(Condition::Is(digest))),
        (None, Some(tag)) => digest(tag).map(|digest| Some(Condition::IsNot(digest))),
        (Some(_), Some(_)) => Err(ApiError::malformed(
            "If-Match and If-None-Match cannot be used together",
        )),
    }
}

fn unmet() -> ApiError {
    ApiError::new(
        StatusCode::PRECONDITION_FAILED,
        "unmet",
        "the precondition failed; nothing was changed",
    )
}

/// The ETag equals the server's `DIGEST`, so the server can compare it atomically.
fn tag_of(value: &[u8]) -> String {
    format!("\"{:016x}\"", twox_hash::XxHash3_64::oneshot(value))
}
