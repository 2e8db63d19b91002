//! gRPC: `kvstore.v1.KVStore` of `proto/kvstore.proto`, with the services by which clients learn what there is and whether it is well.

mod health;
mod store;

use crate::body_timeout::{Late, pace};
use crate::caller::{Caller, Proof, Shown};
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::traces::parent_of;
use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use health::Wellbeing;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{Store, wire};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Code, Request, Status};
use tonic_health::pb::health_server::HealthServer;

/// Bytes of one message to the server.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Requests under way. More wait.
const REQUESTS_MAX: usize = 128;

/// How long a request may take to arrive and begin to be answered.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

/// Everything that is served by gRPC.
pub(crate) fn router(shards: Pool) -> Router {
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::FILES)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let store = wire::kv_store_server::KvStoreServer::new(Store(shards.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX);
    Routes::new(store)
        .add_service(HealthServer::new(Wellbeing(shards)))
        .add_service(describe().build_v1().expect("the descriptions are our own"))
        // Most tools still ask by the older name.
        .add_service(describe().build_v1alpha().expect("the descriptions are our own"))
        .into_axum_router()
        .layer(from_fn_with_state(Arc::new(Semaphore::new(REQUESTS_MAX)), keep))
}

/// Keeps a request within its bounds.
async fn keep(State(places): State<Arc<Semaphore>>, request: axum::extract::Request, next: Next) -> Response {
    // Whoever asks what there is may go on asking when they like.
    let is_store = request.uri().path().starts_with("/kvstore.");
    let (request, late) = if is_store { pace(request) } else { (request, Late::default()) };
    let served = timeout(REQUEST_WITHIN, async {
        let _place = places.acquire().await;
        next.run(request).await
    });
    match served.await {
        Ok(response) if !late.is_so() => response,
        _ => Status::deadline_exceeded("the request took too long to arrive").into_http(),
    }
}

/// Who asks, and until when.
fn caller_of<T>(request: &Request<T>) -> Result<Caller, Status> {
    let Some(ConnectInfo(origin)) = request.extensions().get::<ConnectInfo<SocketAddr>>() else { return Err(PoolError::Odd.into()) };
    let said = |name| said(request.metadata(), name);
    let proof = match said("authorization")? {
        None => request.extensions().get::<Shown>().map_or(Proof::None, Shown::proof),
        Some(word) => Proof::read(word)
            .ok_or_else(|| Status::unauthenticated("authorization: write Bearer and a token, or Basic and user:password in base64"))?,
    };
    let namespace = said("namespace")?.unwrap_or("0").to_owned();
    let patience = match said("grpc-timeout")? {
        None => TIMEOUT,
        Some(word) => patience_of(word).ok_or_else(|| Status::invalid_argument("grpc-timeout: write up to 8 digits and a unit"))?,
    };
    let trace = said("traceparent").ok().flatten().and_then(parent_of);
    Ok(Caller { origin: *origin, namespace, proof, trace, until: Instant::now() + patience.min(REQUEST_WITHIN) })
}

fn said<'a>(metadata: &'a MetadataMap, name: &'static str) -> Result<Option<&'a str>, Status> {
    metadata.get(name).map(|value| value.to_str().map_err(|_| Status::invalid_argument(format!("{name}: this is no text")))).transpose()
}

/// What `grpc-timeout` says: digits and a unit.
fn patience_of(word: &str) -> Option<Duration> {
    let (digits, unit) = word.split_at_checked(word.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

impl From<PoolError> for Status {
    fn from(trouble: PoolError) -> Status {
        let code = match &trouble {
            PoolError::Refused(why) => match why.split(' ').next().unwrap_or_default() {
                "NOAUTH" | "WRONGPASS" => Code::Unauthenticated,
                "NOPERM" | "DENIED" => Code::PermissionDenied,
                "WRONGTYPE" | "READONLY" => Code::FailedPrecondition,
                "OOM" | "MISCONF" | "LIMIT" | "LOCKED" => Code::ResourceExhausted,
                "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" | "TRYAGAIN" => Code::Unavailable,
                _ => Code::InvalidArgument,
            },
            PoolError::Busy | PoolError::Away => Code::Unavailable,
            PoolError::Late => Code::DeadlineExceeded,
            // It may have happened: whoever tries again must know that it may happen twice.
            PoolError::Lost => Code::Unknown,
            PoolError::Large => Code::ResourceExhausted,
            PoolError::Odd => Code::Internal,
        };
        Status::new(code, trouble.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_is_digits_and_a_unit() {
        assert_eq!((patience_of("250m"), patience_of("2M")), (Some(Duration::from_millis(250)), Some(Duration::from_secs(120))));
        for wrong in ["", "m", "5", "5x", "-5S", "123456789S", "5µ"] {
            assert_eq!(patience_of(wrong), None, "{wrong}");
        }
    }
}
