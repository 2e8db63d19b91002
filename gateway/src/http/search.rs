//! `/v1/indexes`: inspects and queries search indexes.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{JsonBody, Scope, Segments, Session};
use crate::answer;
use crate::pool::PoolError;
use crate::store::{Command, FromReply};
use axum::Json;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use wire::error::SearchError;
use wire::{ServerError, Value};

/// The search indexes of a namespace.
#[derive(Serialize, ToSchema)]
pub(super) struct IndexList {
    /// Their names, in order.
    indexes: Vec<String>,
}

/// A search index.
#[derive(Serialize, ToSchema)]
pub(super) struct SearchIndex {
    /// The prefixes of the keys that it covers.
    prefixes: Vec<Datum>,
    /// Its schema.
    fields: Vec<IndexField>,
    /// The number of indexed documents.
    documents: i64,
    /// Estimated memory.
    memory_bytes: i64,
    /// The completed fraction of the backfill, from 0 to 1.
    progress: f64,
    /// Vectors that are searchable but not in their HNSW graph yet.
    pending_vectors: i64,
    /// How often a document was left out because of an invalid value.
    failures: i64,
}

/// A field of a search index.
#[derive(Serialize, ToSchema)]
pub(super) struct IndexField {
    /// The name in queries.
    name: String,
    /// The name in the hash, or a JSONPath.
    identifier: String,
    /// `TAG`, `TEXT`, `NUMERIC`, `GEO`, `GEOSHAPE` or `VECTOR`.
    #[serde(rename = "type")]
    kind: String,
}

impl FromReply for IndexField {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (_, identifier, _, name, _, kind): (Value, _, Value, _, Value, _) =
            FromReply::from_reply(reply)?;
        Ok(IndexField {
            name,
            identifier,
            kind,
        })
    }
}

/// A search.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchRequest {
    /// In the syntax of `FT.SEARCH`, such as `@color:{$color} @price:[10 50]`.
    query: String,
    /// Values for `$name` in the query. They are never parsed as syntax.
    #[serde(default)]
    params: BTreeMap<String, SearchParam>,
    /// The fields to return; all by default.
    fields: Option<Vec<String>>,
    /// A schema field or distance; by default the distance of a KNN query, the relevance of a text
    /// query, or the key.
    sort_by: Option<String>,
    /// Reverses `sort_by`.
    #[serde(default)]
    descending: bool,
    /// The number of documents to skip.
    #[serde(default)]
    offset: u32,
    /// The most documents to return; 10 by default.
    limit: Option<u32>,
    /// The time limit.
    #[schema(minimum = 1, maximum = 8000)]
    timeout_ms: Option<u32>,
}

/// A query parameter.
#[derive(Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "a parameter must be text, a number or an array of numbers"
)]
pub(super) enum SearchParam {
    Text(Datum),
    #[schema(value_type = f64)]
    Number(serde_json::Number),
    Vector(Vec<f32>),
}

/// A page of matches.
#[derive(Serialize, ToSchema)]
pub(super) struct SearchResults {
    /// The number of matches on all pages.
    total: i64,
    /// This page.
    documents: Vec<SearchDocument>,
}

/// A matching hash or JSON document.
#[derive(Serialize, ToSchema)]
pub(super) struct SearchDocument {
    /// Its key.
    key: Datum,
    /// The requested fields and distances.
    fields: BTreeMap<String, Datum>,
}

/// The server's default. The gateway gives up on a request soon after it.
const TIMEOUT_MS_MAX: u32 = 8000;

/// List the search indexes.
#[utoipa::path(
    get, path = "/v1/indexes", tag = "search", params(Scope),
    responses((status = 200, description = "The names.", body = IndexList))
)]
pub(super) async fn list(session: Session) -> Reply<IndexList> {
    Ok(Json(IndexList {
        indexes: Vec::from_reply(session.ask(&["FT._LIST"]).await?)?,
    }))
}

/// Describe a search index.
#[utoipa::path(
    get,
    path = "/v1/indexes/{name}",
    tag = "search",
    params(("name" = String, Path, description = "The index."), Scope),
    responses((
        status = 200,
        description = "The definition and its statistics.",
        body = SearchIndex,
    ))
)]
pub(super) async fn read(session: Session, Segments(name): Segments<String>) -> Reply<SearchIndex> {
    let mut info = BTreeMap::from_iter(answer::pairs(
        ask(&session, Command::new("FT.INFO").arg(name)).await?,
    )?);
    let mut take = |name: &str| info.remove(name).ok_or(PoolError::Odd);
    let prefixes = answer::pairs(take("index_definition")?)?
        .into_iter()
        .find(|(name, _)| name == "prefixes")
        .ok_or(PoolError::Odd)?
        .1;
    Ok(Json(SearchIndex {
        prefixes: Vec::from_reply(prefixes)?,
        fields: Vec::from_reply(take("attributes")?)?,
        documents: answer::integer(take("num_docs")?)?,
        memory_bytes: answer::integer(take("memory_bytes")?)?,
        progress: answer::text(take("percent_indexed")?)?
            .parse()
            .map_err(|_| PoolError::Odd)?,
        pending_vectors: answer::integer(take("pending_vectors")?)?,
        failures: answer::integer(take("hash_indexing_failures")?)?,
    }))
}

/// Find the documents that match a query or are nearest to a vector.
#[utoipa::path(
    post, path = "/v1/indexes/{name}/search", tag = "search", request_body = SearchRequest,
    params(("name" = String, Path, description = "The index."), Scope),
    responses((
        status = 200,
        description = "The matches that the caller may read.",
        body = SearchResults,
    ))
)]
pub(super) async fn search(
    session: Session,
    Segments(name): Segments<String>,
    JsonBody(body): JsonBody<SearchRequest>,
) -> Reply<SearchResults> {
    let mut items = answer::parts(ask(&session, body.into_command(name)?).await?)?
        .into_iter()
        .peekable();
    let total = answer::integer(items.next().ok_or(PoolError::Odd)?)?;
    let mut documents = Vec::new();
    while let Some(key) = items.next() {
        let fields = items
            .next_if(|item| matches!(item, Value::Array(_)))
            .map(answer::pairs)
            .transpose()?
            .unwrap_or_default();
        let fields = fields
            .into_iter()
            .map(|(name, value)| Ok((name, Datum::from_reply(value)?)))
            .collect::<Result<_, PoolError>>()?;
        documents.push(SearchDocument {
            key: Datum::from_reply(key)?,
            fields,
        });
    }
    Ok(Json(SearchResults { total, documents }))
}

impl SearchRequest {
    fn into_command(self, index: String) -> Result<Command, ApiError> {
        if self.descending && self.sort_by.is_none() {
            return Err(ApiError::malformed("descending needs sort_by"));
        }
        if self
            .timeout_ms
            .is_some_and(|ms| !(1..=TIMEOUT_MS_MAX).contains(&ms))
        {
            return Err(ApiError::malformed(format!(
                "timeout_ms must be from 1 to {TIMEOUT_MS_MAX}"
            )));
        }
        let mut command = Command::new("FT.SEARCH")
            .arg(index)
            .arg(self.query)
            .arg("PARAMS")
            .number(2 * self.params.len() as i64);
        for (name, value) in self.params {
            command = command.arg(name).arg(match value {
                SearchParam::Text(text) => text.into_bytes()?,
                SearchParam::Number(number) => number.to_string().into_bytes(),
                SearchParam::Vector(vector) => {
                    vector.into_iter().flat_map(f32::to_le_bytes).collect()
                }
            });
        }
        if let Some(fields) = self.fields {
            // The `@` keeps a field named "as" from being read as the keyword.
            command = command.arg("RETURN").number(fields.len() as i64);
            command = fields
                .into_iter()
                .fold(command, |command, field| command.arg(format!("@{field}")));
        }
        command = command
            .named("SORTBY", self.sort_by)
            .flag("DESC", self.descending)
            .option("TIMEOUT", self.timeout_ms.map(i64::from));
        Ok(command
            .arg("LIMIT")
            .number(self.offset.into())
            .number(self.limit.unwrap_or(10).into()))
    }
}

/// Uses a dedicated connection, because a long query would delay the other requests on a shared
/// one.
async fn ask(session: &Session, command: Command) -> Result<Value, ApiError> {
    session
        .ask_blocking(command.args())
        .await
        .map_err(|error| match error.server_error() {
            Some(
                ServerError::NoSuchIndex { .. } | ServerError::Search(SearchError::UnknownIndex),
            ) => ApiError::not_found("index"),
            _ => error.into(),
        })
}
