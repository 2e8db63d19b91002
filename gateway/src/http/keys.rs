//! `/v1/keys`: values as they are, with conditions as HTTP has them, and names by prefix.

use super::datum::Datum;
use super::error::ApiError;
use super::input::{Asked, Body, Name, Scope, asked_bytes};
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use crate::scan::{KeyScan, start_of};
use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use shards::wire::Value;
use utoipa::{IntoParams, ToSchema};

/// Names on one page, and how many if nobody says.
const KEYS_MAX: usize = 10_000;
const KEYS_DEFAULT: usize = 100;

/// A key's value.
#[utoipa::path(
    get, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key. Bytes that may not stand in an address are written as %XX."),
        ("If-None-Match" = Option<String>, Header, description = "An ETag: a value that still has it is not sent again."),
        Scope,
    ),
    responses(
        (status = 200, description = "The value.", body = String, content_type = "application/octet-stream",
            headers(("ETag" = String, description = "Changes with the value."))),
        (status = 304, description = "The value is the one with that ETag."),
    )
)]
pub(super) async fn read(State(shards): State<Pool>, caller: Caller, Name(key): Name, headers: HeaderMap) -> Result<Response, ApiError> {
    let value = answer::bytes(shards.ask(&caller, &[&b"GET"[..], &key]).await?)?.ok_or_else(|| ApiError::not_found("key"))?;
    let tag = tag_of(&value);
    let known = headers.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).unwrap_or_default();
    if known.split(',').any(|known| matches!(known.trim().trim_start_matches("W/"), known if known == "*" || known == tag)) {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, tag)]).into_response());
    }
    Ok(([(CONTENT_TYPE, "application/octet-stream".to_owned()), (ETAG, tag)], value).into_response())
}

/// What is said of a value beside it.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Terms {
    /// Seconds until the key is gone; for ever if not said.
    #[param(minimum = 1, maximum = 1_000_000_000)]
    ttl: Option<u64>,
}

/// The longest time that a key may be given, in seconds.
const TTL_SECONDS_MAX: u64 = 1_000_000_000;

/// How long a key is to live, as the cores want it.
pub(super) fn seconds(ttl: Option<u64>) -> Result<Option<String>, ApiError> {
    match ttl {
        Some(seconds) if !(1..=TTL_SECONDS_MAX).contains(&seconds) => {
            Err(ApiError::malformed(format!("ttl: write 1 to {TTL_SECONDS_MAX} seconds")))
        }
        ttl => Ok(ttl.map(|seconds| seconds.to_string())),
    }
}

/// Gives a key a value: the body, whatever it is.
#[utoipa::path(
    put, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key."),
        ("If-Match" = Option<String>, Header, description = "An ETag: only if the value still has it. `*`: only if there is one."),
        ("If-None-Match" = Option<String>, Header, description = "`*`: only if there is no value. An ETag: only if the value has another."),
        Terms, Scope,
    ),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 204, description = "It has it.", headers(("ETag" = String, description = "That of the new value."))))
)]
pub(super) async fn write(
    State(shards): State<Pool>,
    caller: Caller,
    Name(key): Name,
    Asked(terms): Asked<Terms>,
    headers: HeaderMap,
    Body(value): Body,
) -> Result<impl IntoResponse, ApiError> {
    let ttl = seconds(terms.ttl)?;
    let condition = condition_of(&headers)?;
    let mut words: Vec<&[u8]> = vec![b"SET", &key, &value];
    match &condition {
        Some(Condition::Absent) => words.push(b"NX"),
        Some(Condition::Present) => words.push(b"XX"),
        Some(Condition::Is(digest)) => words.extend([&b"IFDEQ"[..], digest.as_bytes()]),
        Some(Condition::IsNot(digest)) => words.extend([&b"IFDNE"[..], digest.as_bytes()]),
        None => {}
    }
    if let Some(ttl) = &ttl {
        words.extend([&b"EX"[..], ttl.as_bytes()]);
    }
    match shards.ask(&caller, &words).await? {
        Value::Status(_) => Ok((StatusCode::NO_CONTENT, [(ETAG, tag_of(&value))])),
        _ => Err(unmet()),
    }
}

/// Removes a key.
#[utoipa::path(
    delete, path = "/v1/keys/{*key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key."),
        ("If-Match" = Option<String>, Header, description = "An ETag: only if the value still has it."),
        Scope,
    ),
    responses((status = 204, description = "It is gone."))
)]
pub(super) async fn remove(
    State(shards): State<Pool>,
    caller: Caller,
    Name(key): Name,
    headers: HeaderMap,
) -> Result<StatusCode, ApiError> {
    let digest = match condition_of(&headers)? {
        Some(Condition::Is(digest)) => Some(digest),
        None | Some(Condition::Present) => None,
        Some(_) => return Err(ApiError::malformed("If-None-Match: what is removed is there")),
    };
    let removed = match &digest {
        Some(digest) => shards.ask(&caller, &[&b"DELEX"[..], &key, b"IFDEQ", digest.as_bytes()]).await?,
        None => shards.ask(&caller, &[&b"DEL"[..], &key]).await?,
    };
    match answer::integer(removed)? {
        0 if digest.is_some() => Err(unmet()),
        0 => Err(ApiError::not_found("key")),
        _ => Ok(StatusCode::NO_CONTENT),
    }
}

/// Which names are wanted.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// How many at most. A page may have fewer and not be the last.
    #[serde(default = "keys_default")]
    #[param(minimum = 1, maximum = 10_000, default = 100)]
    limit: usize,
    /// Where the page before this one says to go on.
    #[serde(default)]
    cursor: String,
}

fn keys_default() -> usize {
    KEYS_DEFAULT
}

/// Names of keys.
#[derive(Serialize, ToSchema)]
pub(super) struct Page {
    /// In no order. One that is there throughout is on one of the pages.
    keys: Vec<Datum>,
    /// Where to go on; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// Names of keys by how they begin, a page at a time.
#[utoipa::path(
    get, path = "/v1/keys", tag = "keys",
    params(("prefix" = Option<String>, Query, description = "How they begin; all if not said."), Wanted, Scope),
    responses((status = 200, description = "Some of them.", body = Page))
)]
pub(super) async fn list(
    State(shards): State<Pool>,
    caller: Caller,
    Asked(wanted): Asked<Wanted>,
    RawQuery(query): RawQuery,
) -> Result<Json<Page>, ApiError> {
    if !(1..=KEYS_MAX).contains(&wanted.limit) {
        return Err(ApiError::malformed(format!("limit: write a number from 1 to {KEYS_MAX}")));
    }
    let prefix = asked_bytes(query.as_deref().unwrap_or_default(), "prefix").unwrap_or_default();
    let start = start_of(&wanted.cursor).ok_or_else(|| ApiError::malformed("cursor: this is none that a page has named"))?;
    let page = shards.walk(&caller, &KeyScan { prefix: &prefix, kind: None, keys_max: wanted.limit }, start).await?;
    Ok(Json(Page { keys: page.keys.into_iter().map(Datum::from).collect(), cursor: page.next }))
}

/// On what a change depends.
enum Condition {
    Absent,
    Present,
    /// The value has this digest.
    Is(String),
    /// It has another, or there is none.
    IsNot(String),
}

fn condition_of(headers: &HeaderMap) -> Result<Option<Condition>, ApiError> {
    let tag = |name: HeaderName| headers.get(name).map(|tag| tag.to_str().unwrap_or_default().trim());
    let digest = |tag: &str| {
        let digest = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
        let digest = digest.filter(|digest| digest.len() == 16 && digest.bytes().all(|digit| digit.is_ascii_hexdigit()));
        digest.map(str::to_owned).ok_or_else(|| ApiError::malformed("write one ETag as it was answered, with its quotes, or *"))
    };
    match (tag(IF_MATCH), tag(IF_NONE_MATCH)) {
        (None, None) => Ok(None),
        (Some("*"), None) => Ok(Some(Condition::Present)),
        (None, Some("*")) => Ok(Some(Condition::Absent)),
        (Some(tag), None) => digest(tag).map(|digest| Some(Condition::Is(digest))),
        (None, Some(tag)) => digest(tag).map(|digest| Some(Condition::IsNot(digest))),
        (Some(_), Some(_)) => Err(ApiError::malformed("If-Match and If-None-Match: one of the two must go")),
    }
}

fn unmet() -> ApiError {
    ApiError::new(StatusCode::PRECONDITION_FAILED, "unmet", "the value is not what the condition asks for; nothing was done")
}

/// A value's ETag: the server's own digest of it (`DIGEST`), so that the server compares it.
fn tag_of(value: &[u8]) -> String {
    format!("\"{:016x}\"", twox_hash::XxHash3_64::oneshot(value))
}
