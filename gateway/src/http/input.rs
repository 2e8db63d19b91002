//! Request extractors that report failures as problem details.

use super::error::ApiError;
use crate::caller::{Caller, Proof, TlsInfo};
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::traces::parent_of;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use tokio::time::Instant;
use utoipa::IntoParams;
use wire::Value;

/// The namespace query parameter.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Scope {
    /// Namespace (Redis database) number or name.
    #[serde(default = "first")]
    #[param(default = "0")]
    namespace: String,
}

fn first() -> String {
    "0".to_owned()
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Caller, ApiError> {
        let ConnectInfo(origin) = ConnectInfo::<SocketAddr>::from_request_parts(parts, state)
            .await
            .map_err(|_| ApiError::internal())?;
        let QueryParams(Scope { namespace }) =
            QueryParams::from_request_parts(parts, state).await?;
        let proof = match parts.headers.get(AUTHORIZATION) {
            None => parts
                .extensions
                .get::<TlsInfo>()
                .map_or(Proof::None, TlsInfo::proof),
            Some(value) => value.to_str().ok().and_then(Proof::read).ok_or_else(|| {
                ApiError::new(
                    StatusCode::UNAUTHORIZED,
                    "malformed",
                    "Authorization: expected Bearer with a token, or Basic with base64 of \
                     user:password",
                )
            })?,
        };
        let trace = parts
            .headers
            .get("traceparent")
            .and_then(|value| parent_of(value.to_str().ok()?));
        Ok(Caller {
            origin,
            namespace,
            proof,
            trace,
            until: Instant::now() + TIMEOUT,
        })
    }
}

/// Runs commands as the request's caller.
pub(super) struct Session {
    pub(super) pool: Pool,
    pub(super) caller: Caller,
}

impl FromRequestParts<Pool> for Session {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, pool: &Pool) -> Result<Session, ApiError> {
        Ok(Session {
            pool: pool.clone(),
            caller: Caller::from_request_parts(parts, pool).await?,
        })
    }
}

impl Session {
    /// Runs one command. An error reply becomes [`PoolError::Refused`].
    pub(super) fn ask(
        &self,
        args: &[impl AsRef<[u8]>],
    ) -> impl Future<Output = Result<Value, PoolError>> {
        self.pool.ask(&self.caller, args)
    }

    /// Like [`Session::ask`], on a dedicated connection.
    pub(super) fn ask_blocking(
        &self,
        args: &[impl AsRef<[u8]>],
    ) -> impl Future<Output = Result<Value, PoolError>> {
        self.pool.ask_blocking(&self.caller, args)
    }
}

/// Checks that the page size `limit` is from 1 to `max`.
pub(super) fn check_limit(limit: usize, max: usize) -> Result<usize, ApiError> {
    if (1..=max).contains(&limit) {
        Ok(limit)
    } else {
        Err(ApiError::malformed(format!(
            "limit: expected a number from 1 to {max}"
        )))
    }
}

/// Extracts the query string.
pub(super) struct QueryParams<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<QueryParams<T>, ApiError> {
        let Query(asked) = Query::try_from_uri(&parts.uri)
            .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
        Ok(QueryParams(asked))
    }
}

/// Percent-decodes one query parameter, which may be binary.
pub(super) fn query_bytes(query: &str, name: &str) -> Option<Vec<u8>> {
    let value = query
        .split('&')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(percent_decode_str(&value.replace('+', " ")).collect())
}

/// Extracts the percent-decoded path after `/v1/RESOURCE/`, which may be binary.
pub(super) struct Name(pub(super) Vec<u8>);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Name, ApiError> {
        let name = parts
            .uri
            .path()
            .splitn(4, '/')
            .nth(3)
            .ok_or_else(ApiError::internal)?;
        Ok(Name(percent_decode_str(name).collect()))
    }
}

/// Extracts the path parameters.
pub(super) struct Segments<T>(pub(super) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Segments<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Segments<T>, ApiError> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(segments)| Segments(segments))
            .map_err(|rejection| ApiError::malformed(rejection.body_text()))
    }
}

/// Extracts the raw body.
pub(super) struct Body(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for Body {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Body, ApiError> {
        let bytes = Bytes::from_request(request, state).await;
        bytes.map(Body).map_err(|rejection| {
            ApiError::new(rejection.status(), "unreadable_body", rejection.body_text())
        })
    }
}

/// Extracts a JSON body.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<JsonBody<T>, ApiError> {
        let kind = request
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|kind| kind.to_str().ok())
            .unwrap_or_default();
        if !kind
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .eq_ignore_ascii_case("application/json")
        {
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "not_json",
                "expected Content-Type: application/json",
            ));
        }
        let Body(bytes) = Body::from_request(request, state).await?;
        serde_json::from_slice(&bytes)
            .map(JsonBody)
            .map_err(|error| ApiError::malformed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_name_may_be_any_bytes() {
        assert_eq!(
            query_bytes("a=1&prefix=x%ff+y%2B&b", "prefix").as_deref(),
            Some(&b"x\xff y+"[..])
        );
        assert_eq!(
            (
                query_bytes("prefixes=1", "prefix"),
                query_bytes("", "prefix")
            ),
            (None, None)
        );
    }
}
