//! `/v1/values`: pages of a value of any type. `/v1/key-summaries`: a key listing with types and
//! TTLs.
//!
//! The key is a query parameter, because browsers rewrite a path segment such as `..`.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{QueryParams, Scope, Session, check_limit, query_bytes};
use super::keys::KeyFilter;
use crate::answer;
use crate::pool::PoolError;
use axum::Json;
use axum::extract::RawQuery;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use wire::Value;

/// The size of a page of a string, and the length at which elements and keys are truncated.
const EXCERPT_BYTES_MAX: usize = 64 * 1024;

/// What `TYPE` reports for a JSON document.
pub(super) const DOCUMENT_TYPE: &str = "ReJSON-RL";

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Approximate page size. A shorter page is not necessarily the last.
    #[param(minimum = 1, maximum = 1000, default = 50)]
    limit: Option<usize>,
    /// Cursor returned with the previous page.
    cursor: Option<String>,
}

impl Paging {
    fn limit(&self) -> Result<usize, ApiError> {
        check_limit(self.limit.unwrap_or(50), 1000)
    }

    fn offset(&self) -> Result<usize, ApiError> {
        self.cursor
            .as_deref()
            .unwrap_or("0")
            .parse::<u32>()
            .map(|offset| offset as usize)
            .map_err(|_| ApiError::bad_cursor())
    }
}

/// The first 64 KiB of a key or element.
#[derive(Serialize, ToSchema)]
pub(super) struct Excerpt {
    data: Datum,
    /// Number of bytes that follow `data`.
    omitted_bytes: usize,
}

impl Excerpt {
    /// The size of `data` as text.
    pub(super) fn len(&self) -> usize {
        let (Datum::Text(text) | Datum::Bytes { base64: text }) = &self.data;
        text.len()
    }
}

impl From<Vec<u8>> for Excerpt {
    fn from(mut bytes: Vec<u8>) -> Excerpt {
        let length = bytes.len();
        truncate(&mut bytes);
        Excerpt {
            omitted_bytes: length - bytes.len(),
            data: bytes.into(),
        }
    }
}

/// Truncates to the excerpt size without splitting a character of UTF-8 text.
fn truncate(bytes: &mut Vec<u8>) {
    if bytes.len() > EXCERPT_BYTES_MAX {
        let split = str::from_utf8(&bytes[..EXCERPT_BYTES_MAX])
            .err()
            .filter(|error| error.error_len().is_none());
        bytes.truncate(split.map_or(EXCERPT_BYTES_MAX, |error| error.valid_up_to()));
    }
}

/// A key with its type and TTL.
#[derive(Serialize, ToSchema)]
struct KeySummary {
    key: Excerpt,
    /// Null if the caller may not read it.
    r#type: Option<String>,
    /// Null if the key does not expire or the caller may not read it.
    ttl_ms: Option<i64>,
    /// As reported by `MEMORY USAGE`. Present with `sizes=true`, if the caller may read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_bytes: Option<i64>,
}

/// A page of keys, unordered.
#[derive(Serialize, ToSchema)]
pub(super) struct KeySummaries {
    keys: Vec<KeySummary>,
    /// The number of keys in the namespace. Present with `total=true`, if the caller may run
    /// `DBSIZE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<i64>,
    /// Cursor for the next page; null on the last page.
    cursor: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Details {
    /// Add each key's memory usage.
    #[serde(default)]
    sizes: bool,
    /// Count the namespace's keys.
    #[serde(default)]
    total: bool,
}

/// List keys by prefix or pattern, with their types and TTLs.
#[utoipa::path(
    get, path = "/v1/key-summaries", tag = "keys", params(KeyFilter, Details, Paging, Scope),
    responses((status = 200, description = "A page of keys.", body = KeySummaries))
)]
pub(super) async fn list(
    session: Session,
    filter: KeyFilter,
    QueryParams(details): QueryParams<Details>,
    QueryParams(paging): QueryParams<Paging>,
) -> Reply<KeySummaries> {
    let page = filter
        .scan(
            &session,
            paging.cursor.as_deref().unwrap_or_default(),
            paging.limit()?,
        )
        .await?;
    let Session { pool, caller } = &session;
    let mut requests: Vec<Vec<&[u8]>> = Vec::new();
    for key in &page.keys {
        requests.extend([vec![&b"TYPE"[..], key], vec![b"PTTL", key]]);
        requests.extend(details.sizes.then(|| vec![&b"MEMORY"[..], b"USAGE", key]));
    }
    let mut replies = pool.ask_all(caller, &requests).await?.into_iter();
    let summary = |key: Vec<u8>| KeySummary {
        key: key.into(),
        r#type: replies.next().and_then(|kind| answer::text(kind).ok()),
        ttl_ms: replies.next().and_then(ttl_ms),
        memory_bytes: details
            .sizes
            .then(|| answer::integer(replies.next()?).ok())
            .flatten(),
    };
    let keys = page.keys.into_iter().map(summary).collect();
    let total = if details.total {
        pool.count_keys(caller).await.ok()
    } else {
        None
    };
    Ok(Json(KeySummaries {
        keys,
        total,
        cursor: page.next,
    }))
}

fn ttl_ms(reply: Value) -> Option<i64> {
    answer::integer(reply).ok().filter(|ms| *ms >= 0)
}

/// A page of a value. Pages are not a snapshot.
#[derive(Serialize, ToSchema)]
pub(super) struct ValuePage {
    /// As reported by `TYPE`.
    r#type: String,
    /// Null if the key does not expire.
    ttl_ms: Option<i64>,
    /// Bytes of a string or of a JSON document's text, or elements of a collection.
    length: usize,
    /// By type: one `[chunk]` of a string or JSON document, `[field, value]`, `[index, element]`,
    /// `[member]`, `[member, score]` or `[id, field, value, …]`.
    rows: Vec<Vec<Excerpt>>,
    /// Cursor for the next page; null on the last page.
    cursor: Option<String>,
}

/// Read a page of a value of any type.
#[utoipa::path(
    get,
    path = "/v1/values",
    tag = "keys",
    params(("key" = String, Query, description = "The key."), Paging, Scope),
    responses((status = 200, description = "A page of the value.", body = ValuePage))
)]
pub(super) async fn read(
    session: Session,
    QueryParams(paging): QueryParams<Paging>,
    RawQuery(query): RawQuery,
) -> Reply<ValuePage> {
    let key = query_bytes(query.as_deref().unwrap_or_default(), "key")
        .ok_or_else(|| ApiError::malformed("missing query parameter `key`"))?;
    let reader = Reader {
        session,
        key,
        limit: paging.limit()?,
    };
    let kind = answer::text(reader.call("TYPE", &[]).await?)?;
    let cursor = paging.cursor.as_deref();
    let (length, (rows, cursor)) = match kind.as_str() {
        "none" => return Err(ApiError::not_found("key")),
        "string" => (
            reader.length("STRLEN").await?,
            reader.string(paging.offset()?).await?,
        ),
        "hash" => (
            reader.length("HLEN").await?,
            reader.scan("HSCAN", cursor, 2).await?,
        ),
        "set" => (
            reader.length("SCARD").await?,
            reader.scan("SSCAN", cursor, 1).await?,
        ),
        "list" => (
            reader.length("LLEN").await?,
            reader.list(paging.offset()?).await?,
        ),
        "zset" => (
            reader.length("ZCARD").await?,
            reader.sorted_set(paging.offset()?).await?,
        ),
        "stream" => (reader.length("XLEN").await?, reader.stream(cursor).await?),
        DOCUMENT_TYPE => reader.document(paging.offset()?).await?,
        _ => {
            return Err(ApiError::malformed(format!(
                "a value of type {kind} can only be read with its own commands"
            )));
        }
    };
    Ok(Json(ValuePage {
        r#type: kind,
        ttl_ms: ttl_ms(reader.call("PTTL", &[]).await?),
        length,
        rows: rows
            .into_iter()
            .map(|row| row.into_iter().map(Excerpt::from).collect())
            .collect(),
        cursor,
    }))
}

type Row = Vec<Vec<u8>>;

/// Rows and the next cursor.
type Page = (Vec<Row>, Option<String>);

/// Reads one key. Range reads fetch one extra item to learn whether another page follows.
struct Reader {
    session: Session,
    key: Vec<u8>,
    limit: usize,
}

impl Reader {
    async fn string(&self, offset: usize) -> Result<Page, PoolError> {
        let reply = self
            .call(
                "GETRANGE",
                &[
                    &offset.to_string(),
                    &(offset + EXCERPT_BYTES_MAX).to_string(),
                ],
            )
            .await?;
        Ok(text_page(offset, answer::bytes(reply)?.unwrap_or_default()))
    }

    /// The length of a document's compact text, and a page of it.
    async fn document(&self, offset: usize) -> Result<(usize, Page), PoolError> {
        let text = answer::bytes(self.call("JSON.GET", &[]).await?)?.unwrap_or_default();
        Ok((
            text.len(),
            text_page(
                offset,
                text.iter()
                    .skip(offset)
                    .take(EXCERPT_BYTES_MAX + 1)
                    .copied()
                    .collect(),
            ),
        ))
    }

    async fn length(&self, command: &str) -> Result<usize, PoolError> {
        Ok(answer::integer(self.call(command, &[]).await?)? as usize)
    }

    async fn scan(
        &self,
        command: &str,
        cursor: Option<&str>,
        width: usize,
    ) -> Result<Page, PoolError> {
        let items = flatten(
            self.call(
                command,
                &[cursor.unwrap_or("0"), "COUNT", &self.limit.to_string()],
            )
            .await?,
        );
        let (next, items) = items.split_first().ok_or(PoolError::Odd)?;
        Ok((
            items.chunks(width).map(Vec::from).collect(),
            (next != b"0").then(|| next.escape_ascii().to_string()),
        ))
    }

    async fn list(&self, offset: usize) -> Result<Page, PoolError> {
        let end = (offset + self.limit).to_string();
        let items = flatten(self.call("LRANGE", &[&offset.to_string(), &end]).await?);
        Ok(self.page(
            (offset..)
                .zip(items)
                .map(|(index, item)| vec![index.to_string().into_bytes(), item]),
            |_| end,
        ))
    }

    async fn sorted_set(&self, offset: usize) -> Result<Page, PoolError> {
        let end = (offset + self.limit).to_string();
        let items = flatten(
            self.call("ZRANGE", &[&offset.to_string(), &end, "WITHSCORES"])
                .await?,
        );
        Ok(self.page(items.chunks(2).map(Vec::from), |_| end))
    }

    /// Newest entries first.
    async fn stream(&self, cursor: Option<&str>) -> Result<Page, PoolError> {
        let entries = answer::parts(
            self.call(
                "XREVRANGE",
                &[
                    cursor.unwrap_or("+"),
                    "-",
                    "COUNT",
                    &(self.limit + 1).to_string(),
                ],
            )
            .await?,
        )?;
        Ok(self.page(entries.into_iter().map(flatten), |next| {
            next.first()
                .map(|id| id.escape_ascii().to_string())
                .unwrap_or_default()
        }))
    }

    fn page(
        &self,
        mut rows: impl Iterator<Item = Row>,
        cursor_of: impl FnOnce(Row) -> String,
    ) -> Page {
        (
            rows.by_ref().take(self.limit).collect(),
            rows.next().map(cursor_of),
        )
    }

    async fn call(&self, command: &str, args: &[&str]) -> Result<Value, PoolError> {
        let mut request = vec![command.as_bytes(), &self.key];
        request.extend(args.iter().map(|arg| arg.as_bytes()));
        self.session.ask(&request).await
    }
}

/// `chunk` starts at `offset`, and has one byte more than a page if another follows.
fn text_page(offset: usize, mut chunk: Vec<u8>) -> Page {
    let has_more = chunk.len() > EXCERPT_BYTES_MAX;
    truncate(&mut chunk);
    let cursor = has_more.then(|| (offset + chunk.len()).to_string());
    (vec![vec![chunk]], cursor)
}

/// The strings of a nested reply, in order.
fn flatten(value: Value) -> Row {
    match value {
        Value::Array(items) => items.into_iter().flat_map(flatten).collect(),
        Value::Bulk(bytes) => vec![bytes],
        _ => Vec::new(),
    }
}
