//! Request limits: body size, timeouts, and protection against cross-origin requests and DNS
//! rebinding.

use super::error::ApiError;
use crate::admission::Admission;
use crate::body_timeout::pace;
use crate::caller::{Caller, TlsInfo};
use crate::pool::{Pool, PoolError};
use crate::tenants::Resource;
use axum::body::HttpBody;
use axum::extract::{ConnectInfo, FromRequestParts, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use shards::share::{Limit, Tenant};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use wire::{Code, Value};

/// Size limit for one request body.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Total size of the bodies in flight. Further requests wait. The reserve lets another tenant send
/// a body of any size.
const BODY_BYTES: Limit = Limit::with_reserve(4 * BODY_BYTES_MAX, 2 * BODY_BYTES_MAX);

/// Larger bodies require authentication first, so that they are charged to their user.
const ANONYMOUS_BODY_BYTES_MAX: usize = 64 * 1024;

/// How long a request may take, its body included.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

/// State of the limiting middleware.
#[derive(Clone)]
pub(super) struct Limiter {
    body_bytes: Resource,
    pool: Pool,
}

impl Limiter {
    pub(super) fn new(pool: Pool) -> Limiter {
        Limiter {
            body_bytes: pool.tenants().resource("http-body-bytes", BODY_BYTES),
            pool,
        }
    }

    /// Admits a small or authenticated request, and returns its tenant.
    async fn admit(&self, parts: &mut Parts, bytes: usize) -> Result<Tenant, ApiError> {
        let caller = match Caller::from_request_parts(parts, &()).await {
            Ok(caller) => caller,
            Err(rejection) if bytes > ANONYMOUS_BODY_BYTES_MAX => return Err(rejection),
            // The handler reports it, unless its route ignores credentials.
            Err(_) => return Ok(self.pool.tenants().of_request(None, &parts.extensions)),
        };
        // Only authentication matters here. Permissions are checked when the command runs.
        if bytes > ANONYMOUS_BODY_BYTES_MAX
            && let Some(Value::Error(why)) = self.pool.ask_all(&caller, &[["PING"]]).await?.pop()
            && Code::of(&why) == Code::NoAuth
        {
            return Err(PoolError::Refused(why).into());
        }
        let tenant = self.pool.tenants().of(&caller);
        Admission::charge_request(&parts.extensions, &tenant).await?;
        Ok(tenant)
    }
}

/// Middleware that enforces the limits.
pub(super) async fn enforce_limits(
    State(limiter): State<Limiter>,
    mut request: Request,
    next: Next,
) -> Response {
    // HTTP/2, which browsers use with TLS, sends the authority instead of a Host header.
    if let Some(host) = request
        .uri()
        .authority()
        .and_then(|authority| authority.as_str().parse().ok())
    {
        request.headers_mut().entry(HOST).or_insert(host);
    }
    if is_cross_origin(request.headers()) {
        let why = "cross-origin requests are not allowed";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_origin", why).into_response();
    }
    if may_be_dns_rebinding(&request) {
        let why = "unauthenticated requests must use an IP address or localhost as Host, to \
            prevent DNS rebinding";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_name", why).into_response();
    }
    let bytes = body_bytes(&request);
    if bytes > BODY_BYTES_MAX {
        return ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too_large",
            format!("the request body exceeds {BODY_BYTES_MAX} bytes"),
        )
        .into_response();
    }
    let (request, late) = pace(request);
    let served = timeout(REQUEST_WITHIN, async {
        let (mut parts, body) = request.into_parts();
        let tenant = match limiter.admit(&mut parts, bytes).await {
            Ok(tenant) => tenant,
            Err(rejection) => {
                // Drained, so that the client receives the error.
                let mut unread = body.into_data_stream();
                while let Some(Ok(_)) = unread.next().await {}
                return rejection.into_response();
            }
        };
        let _permit = if bytes > 0 {
            Some(limiter.body_bytes.take(&tenant, bytes).await)
        } else {
            None
        };
        next.run(Request::from_parts(parts, body)).await
    });
    match served.await {
        Ok(response) if !late.is_set() => response,
        _ => ApiError::new(
            StatusCode::REQUEST_TIMEOUT,
            "slow",
            "timed out receiving the request",
        )
        .into_response(),
    }
}

/// Detects cross-origin requests. Otherwise any web page could write to a local server that has no
/// password.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else {
        return false;
    };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let authority = origin
        .to_str()
        .ok()
        .and_then(|origin| origin.split_once("://"))
        .map(|(_, authority)| authority);
    authority.is_none() || authority != host
}

/// Detects possible DNS rebinding: a loopback client that uses a foreign host name. Requests with
/// credentials or TLS are exempt, as are the public health and metrics routes.
pub(crate) fn may_be_dns_rebinding(request: &Request) -> bool {
    let is_near = request
        .extensions()
        .get::<ConnectInfo<SocketAddr>>()
        .is_some_and(|peer| peer.0.ip().to_canonical().is_loopback());
    let is_open = ["/livez", "/readyz", "/leaderz", "/metrics"].contains(&request.uri().path());
    let is_tls = request
        .extensions()
        .get::<TlsInfo>()
        .is_some_and(|shown| shown.is_tls);
    if !is_near || is_open || is_tls || request.headers().contains_key(AUTHORIZATION) {
        return false;
    }
    let named = request
        .headers()
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .or_else(|| {
            request
                .uri()
                .authority()
                .map(|authority| authority.as_str())
        });
    !named.is_some_and(is_own_name)
}

/// Whether `host` is an IP address or `localhost`, with an optional port.
fn is_own_name(host: &str) -> bool {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
        .map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// The declared body size, or the maximum if it is unknown.
fn body_bytes(request: &Request) -> usize {
    match request.headers().get(CONTENT_LENGTH) {
        Some(length) => length
            .to_str()
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(usize::MAX),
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
        for own in [
            "localhost",
            "LOCALHOST:8379",
            "127.0.0.1:8379",
            "127.0.0.1",
            "[::1]:8379",
            "[::1]",
        ] {
            assert!(is_own_name(own), "{own}");
        }
        for other in [
            "evil.example",
            "evil.example:8379",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "",
        ] {
            assert!(!is_own_name(other), "{other}");
        }
    }

    #[test]
    fn pages_of_others_are_foreign() {
        let is_cross_origin = |origin: Option<&'static str>| {
            let mut headers =
                HeaderMap::from_iter([(HOST, HeaderValue::from_static("localhost:8379"))]);
            headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
            super::is_cross_origin(&headers)
        };
        assert!(!is_cross_origin(None) && !is_cross_origin(Some("http://localhost:8379")));
        assert!(
            is_cross_origin(Some("http://evil.example"))
                && is_cross_origin(Some("null"))
                && is_cross_origin(Some("http://localhost:8380"))
        );
    }
}
