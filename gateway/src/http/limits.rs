//! Request limits: body size, timeouts, and protection against cross-origin requests and DNS rebinding.

use super::error::ApiError;
use crate::body_timeout::pace;
use crate::caller::{Caller, TlsInfo};
use crate::pool::{Pool, PoolError};
use axum::body::HttpBody;
use axum::extract::{ConnectInfo, FromRequestParts, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use shards::wire::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_stream::StreamExt;

/// Size limit for one request body.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Total size of the bodies in flight. Further requests wait.
const BODIES_BYTES_MAX: usize = 256 * 1024 * 1024;
const _: () = assert!(BODY_BYTES_MAX <= BODIES_BYTES_MAX);

/// Larger bodies require authentication first, so that anonymous clients cannot exhaust the shared budget.
const ANONYMOUS_BODY_BYTES_MAX: usize = 64 * KIB;

/// How long a request may take, its body included.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

const KIB: usize = 1024;

/// State of the limiting middleware.
#[derive(Clone)]
pub(super) struct Limiter {
    /// Remaining body budget, in KiB.
    body_budget: Arc<Semaphore>,
    pool: Pool,
}

impl Limiter {
    pub(super) fn new(pool: Pool) -> Limiter {
        Limiter { body_budget: Arc::new(Semaphore::new(BODIES_BYTES_MAX / KIB)), pool }
    }

    /// Admits a small or authenticated request. A rejected body is drained so that the client receives the error.
    async fn admit(&self, request: Request, bytes: usize) -> Result<Request, ApiError> {
        if bytes <= ANONYMOUS_BODY_BYTES_MAX {
            return Ok(request);
        }
        let (mut parts, body) = request.into_parts();
        let asked = async {
            let caller = Caller::from_request_parts(&mut parts, &()).await?;
            // Only authentication matters here. Permissions are checked when the command runs.
            match self.pool.ask_all(&caller, &[["PING"]]).await?.pop() {
                Some(Value::Error(why)) if why.starts_with("NOAUTH") => Err(ApiError::from(PoolError::Refused(why))),
                _ => Ok(()),
            }
        };
        match asked.await {
            Ok(()) => Ok(Request::from_parts(parts, body)),
            Err(rejection) => {
                let mut unread = body.into_data_stream();
                while let Some(Ok(_)) = unread.next().await {}
                Err(rejection)
            }
        }
    }
}

/// Middleware that enforces the limits.
pub(super) async fn enforce_limits(State(limiter): State<Limiter>, mut request: Request, next: Next) -> Response {
    // HTTP/2, which browsers use with TLS, sends the authority instead of a Host header.
    if let Some(host) = request.uri().authority().and_then(|authority| authority.as_str().parse().ok()) {
        request.headers_mut().entry(HOST).or_insert(host);
    }
    if is_cross_origin(request.headers()) {
        let why = "cross-origin requests are not allowed";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_origin", why).into_response();
    }
    if may_be_dns_rebinding(&request) {
        let why = "unauthenticated requests must use an IP address or localhost as Host, to prevent DNS rebinding";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_name", why).into_response();
    }
    let bytes = body_bytes(&request);
    if bytes > BODY_BYTES_MAX {
        return ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", format!("the request body exceeds {BODY_BYTES_MAX} bytes"))
            .into_response();
    }
    let (request, late) = pace(request);
    let served = timeout(REQUEST_WITHIN, async {
        let request = match limiter.admit(request, bytes).await {
            Ok(request) => request,
            Err(rejection) => return rejection.into_response(),
        };
        let _taken = limiter.body_budget.acquire_many(bytes.div_ceil(KIB) as u32).await;
        next.run(request).await
    });
    match served.await {
        Ok(response) if !late.is_set() => response,
        _ => ApiError::new(StatusCode::REQUEST_TIMEOUT, "slow", "timed out receiving the request").into_response(),
    }
}

/// Detects cross-origin requests. Otherwise any web page could write to a local server that has no password.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, authority)| authority);
    authority.is_none() || authority != host
}

/// Detects possible DNS rebinding: a loopback client that uses a foreign host name. Requests with credentials or TLS are exempt, as are the
/// public health and metrics routes.
pub(crate) fn may_be_dns_rebinding(request: &Request) -> bool {
    let is_near = request.extensions().get::<ConnectInfo<SocketAddr>>().is_some_and(|peer| peer.0.ip().to_canonical().is_loopback());
    let is_open = ["/livez", "/readyz", "/leaderz", "/metrics"].contains(&request.uri().path());
    let is_tls = request.extensions().get::<TlsInfo>().is_some_and(|shown| shown.is_tls);
    if !is_near || is_open || is_tls || request.headers().contains_key(AUTHORIZATION) {
        return false;
    }
    let named = request
        .headers()
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    !named.is_some_and(is_own_name)
}

/// Whether `host` is an IP address or `localhost`, with an optional port.
fn is_own_name(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit())).map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// The declared body size, or the maximum if it is unknown.
fn body_bytes(request: &Request) -> usize {
    match request.headers().get(CONTENT_LENGTH) {
        Some(length) => length.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(usize::MAX),
        None if request.body().is_end_stream() => 0,
        None => BODY_BYTES_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn only_names_that_are_always_ours_are_own() {
        for own in ["localhost", "LOCALHOST:8379", "127.0.0.1:8379", "127.0.0.1", "[::1]:8379", "[::1]"] {
            assert!(is_own_name(own), "{own}");
        }
        for other in ["evil.example", "evil.example:8379", "localhost.evil.example", "127.0.0.1.evil.example", ""] {
            assert!(!is_own_name(other), "{other}");
        }
    }

    #[test]
    fn pages_of_others_are_foreign() {
        let is_cross_origin = |origin: Option<&'static str>| {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("localhost:8379"))]);
            headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
            super::is_cross_origin(&headers)
        };
        assert!(!is_cross_origin(None) && !is_cross_origin(Some("http://localhost:8379")));
        assert!(
            is_cross_origin(Some("http://evil.example")) && is_cross_origin(Some("null")) && is_cross_origin(Some("http://localhost:8380"))
        );
    }
}
