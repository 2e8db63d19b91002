//! What requests may take: bytes, time, and orders from other people's pages.

use super::error::ApiError;
use crate::body_timeout::pace;
use crate::caller::{Caller, Shown};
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

/// Bytes of one request's body.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes of the bodies of all requests under way. More wait.
const BODIES_BYTES_MAX: usize = 256 * 1024 * 1024;
const _: () = assert!(BODY_BYTES_MAX <= BODIES_BYTES_MAX);

/// Bytes of a body that anybody may send. For more they have to have said who they are, so that no stranger takes the room of others.
const STRANGER_BYTES_MAX: usize = 64 * KIB;

/// How long a request may take, its body included.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

const KIB: usize = 1024;

/// Who keeps requests within their bounds.
#[derive(Clone)]
pub(super) struct Keeper {
    /// Room for bodies, in KiB.
    room: Arc<Semaphore>,
    shards: Pool,
}

impl Keeper {
    pub(super) fn new(shards: Pool) -> Keeper {
        Keeper { room: Arc::new(Semaphore::new(BODIES_BYTES_MAX / KIB)), shards }
    }

    /// Lets a request go on if it is small, or the cores know who sends it. What is refused is read to its end, so that its sender hears why.
    async fn admit(&self, request: Request, bytes: usize) -> Result<Request, ApiError> {
        if bytes <= STRANGER_BYTES_MAX {
            return Ok(request);
        }
        let (mut parts, body) = request.into_parts();
        let asked = async {
            let caller = Caller::from_request_parts(&mut parts, &()).await?;
            // Whoever has not said who they are may ask nothing; what others may is not the question here.
            match self.shards.ask_all(&caller, &[["PING"]]).await?.pop() {
                Some(Value::Error(why)) if why.starts_with("NOAUTH") => Err(ApiError::from(PoolError::Refused(why))),
                _ => Ok(()),
            }
        };
        match asked.await {
            Ok(()) => Ok(Request::from_parts(parts, body)),
            Err(refusal) => {
                let mut unread = body.into_data_stream();
                while let Some(Ok(_)) = unread.next().await {}
                Err(refusal)
            }
        }
    }
}

/// Keeps a request within them.
pub(super) async fn keep(State(keeper): State<Keeper>, request: Request, next: Next) -> Response {
    if is_foreign(request.headers()) {
        let why = "the request comes from a page of another origin; a browser may only be told to ask by this server's own";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_origin", why).into_response();
    }
    if is_misled(&request) {
        let why =
            "without a password this server is asked by an address or as localhost: a page could have given its own name to this machine";
        return ApiError::new(StatusCode::FORBIDDEN, "foreign_name", why).into_response();
    }
    let bytes = body_bytes(&request);
    if bytes > BODY_BYTES_MAX {
        return ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", format!("a body may have {BODY_BYTES_MAX} bytes"))
            .into_response();
    }
    let (request, late) = pace(request);
    let served = timeout(REQUEST_WITHIN, async {
        let request = match keeper.admit(request, bytes).await {
            Ok(request) => request,
            Err(refusal) => return refusal.into_response(),
        };
        let _taken = keeper.room.acquire_many(bytes.div_ceil(KIB) as u32).await;
        next.run(request).await
    });
    match served.await {
        Ok(response) if !late.is_so() => response,
        _ => ApiError::new(StatusCode::REQUEST_TIMEOUT, "slow", "the request took too long to arrive").into_response(),
    }
}

/// Whether a browser asks at the bidding of somebody else's page: whoever has the server on their own machine, without a password, would
/// otherwise have it written to by any page that they look at.
fn is_foreign(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, authority)| authority);
    authority.is_none() || authority != host
}

/// Whether a browser on this machine may have been led here by a name that is somebody else's: then a page of that name may read what it is
/// answered. Who says a password or speaks TLS knows whom it speaks to; what health and metrics tell is for everybody.
fn is_misled(request: &Request) -> bool {
    let is_near = request.extensions().get::<ConnectInfo<SocketAddr>>().is_some_and(|peer| peer.0.ip().to_canonical().is_loopback());
    let is_open = ["/livez", "/readyz", "/metrics"].contains(&request.uri().path());
    let is_sealed = request.extensions().get::<Shown>().is_some_and(|shown| shown.is_sealed);
    if !is_near || is_open || is_sealed || request.headers().contains_key(AUTHORIZATION) {
        return false;
    }
    let named = request
        .headers()
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    !named.is_some_and(is_own_name)
}

/// An address, or a name that is always this machine's; with a port or without.
fn is_own_name(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit())).map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// How large the body is; as large as it may be if that is not said.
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
        let is_foreign = |origin: Option<&'static str>| {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("localhost:8379"))]);
            headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
            super::is_foreign(&headers)
        };
        assert!(!is_foreign(None) && !is_foreign(Some("http://localhost:8379")));
        assert!(is_foreign(Some("http://evil.example")) && is_foreign(Some("null")) && is_foreign(Some("http://localhost:8380")));
    }
}
